#!/bin/sh
# Builds the command with every backend into dist/: an archive for each platform, and SHA256SUMS.
# The same commit and Go version give the same bytes. Needs git, GNU tar and sha256sum.
set -eu
cd "$(dirname "$0")/.."

platforms="linux/amd64 linux/arm64 darwin/amd64 darwin/arm64"
host=$(go env GOHOSTOS)/$(go env GOHOSTARCH)
core=github.com/locker/locker

# The root module's tag, or else the commit. The tags of nested modules do not match.
version=$(git describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null || git rev-parse HEAD | cut -c 1-12)
if [ -n "$(git status --porcelain)" ]; then
	version=$version-dirty
fi
committed=$(git log -1 --no-show-signature --format=%ct)

# The caller's settings must not change the result. The workspace selects the working tree's core.
export LC_ALL=C CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 GOWORK="$PWD/s3backend/go.work"
export GOFLAGS="-trimpath -buildvcs=false"
unset TAR_OPTIONS GZIP

rm -rf dist
for platform in $platforms; do
	export GOOS="${platform%/*}" GOARCH="${platform#*/}"
	name=locker-$version-$GOOS-$GOARCH
	mkdir -p "dist/$name"
	cp LICENSE "dist/$name"
	tools/licenses.sh "dist/$name/licenses"
	go -C s3backend build -o "../dist/$name/locker" -gcflags=all=-dwarf=false \
		-ldflags "-s -w -X $core/internal/command.distVersion=$version" ./cmd/locker
	# The linker ignores -X for a variable that does not exist.
	if [ "$platform" = "$host" ] && ! "dist/$name/locker" version | grep -qF "locker $version "; then
		echo "dist: the command does not report the version $version" >&2
		exit 1
	fi
	tar -C dist -cf "dist/$name.tar" --format=gnu --sort=name --mtime="@$committed" \
		--owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX,a-s "$name"
	gzip -n "dist/$name.tar"
	rm -rf "dist/$name"
done

cd dist
sha256sum -- *.tar.gz >SHA256SUMS
cat SHA256SUMS
