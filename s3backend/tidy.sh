#!/bin/sh
# Runs go mod tidy against the core in the working tree. go mod tidy itself ignores go.work, and would
# download the core that go.mod names, which may not be published yet.
#
#	tidy.sh              update go.mod and go.sum
#	tidy.sh -diff        only show what would change, and fail if there is anything
#	tidy.sh -pin COMMIT  also make go.mod require the core at that commit
set -eu
cd "$(dirname "$0")"
export GOWORK=off
core=github.com/locker/locker
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp go.mod go.sum "$copy"

if [ "${1:-}" = -pin ]; then
	commit=$(git rev-parse --verify "${2:?name a commit}^{commit}")
	stamp=$(TZ=UTC git show -s --date=format-local:%Y%m%d%H%M%S --format=%cd "$commit")
	go mod edit -require="$core@v0.0.0-$stamp-$(printf %.12s "$commit")" "$copy/go.mod"
fi
go mod edit -replace="$core=../" "$copy/go.mod"
go mod tidy -modfile="$copy/go.mod"
go mod edit -dropreplace="$core" "$copy/go.mod"

if [ "${1:-}" = -diff ]; then
	diff -u go.mod "$copy/go.mod"
	diff -u go.sum "$copy/go.sum"
else
	cp "$copy/go.mod" "$copy/go.sum" .
fi
