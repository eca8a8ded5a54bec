#!/bin/sh
# Runs go mod tidy against the core in the working tree. go mod tidy itself ignores go.work, and would
# download the core that go.mod names, which may not be published yet.
#
#	tidy.sh              update go.mod and go.sum
#	tidy.sh -diff        only show what would change, and fail if there is anything
#	tidy.sh -pin COMMIT  also make go.mod require the core at that commit; fetch the tags first
set -eu
cd "$(dirname "$0")"
export GOWORK=off
core=github.com/locker/locker
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp go.mod go.sum "$copy"

# version_of prints the core's version at a commit: its tag, or a pseudo-version just above the highest
# tag in its history. See https://go.dev/ref/mod#pseudo-versions.
version_of() {
	tag=$(git -c versionsort.suffix=- tag --no-column --merged "$1" --sort=version:refname |
		grep -E '^v[01](\.(0|[1-9][0-9]*)){2}(-[0-9A-Za-z.-]+)?$' | tail -n 1)
	if [ -n "$tag" ] && [ "$(git rev-parse "refs/tags/$tag^{commit}")" = "$1" ]; then
		echo "$tag"
		return
	fi
	stamp=$(TZ=UTC git show -s --date=format-local:%Y%m%d%H%M%S --format=%cd "$1")
	revision=$stamp-$(printf %.12s "$1")
	case $tag in
	"") echo "v0.0.0-$revision" ;;
	*-*) echo "$tag.0.$revision" ;;
	*) echo "${tag%.*}.$((${tag##*.} + 1))-0.$revision" ;;
	esac
}

if [ "${1:-}" = -pin ]; then
	commit=$(git rev-parse --verify "${2:?name a commit}^{commit}")
	version=$(version_of "$commit")
	go mod edit -require="$core@$version" "$copy/go.mod"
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
