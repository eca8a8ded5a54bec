#!/bin/sh
# Usage: tools/licenses.sh DIR
#
# Copies to DIR the licenses and notices of Go, and of every module that the command with S3 links for
# GOOS and GOARCH.
set -eu
target=${1:?name a directory}
s3backend=$(dirname "$0")/../s3backend
core=github.com/locker/locker

modules=$(go -C "$s3backend" list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' ./cmd/locker)
# Debian and Homebrew move Go's license out of GOROOT. This module of the Go project has the same text.
go_source=$(go -C "$s3backend" list -f '{{.Module.Dir}}' golang.org/x/sys/unix)

printf '%s\n' "go $go_source" "$modules" | sort -u | while read -r module source; do
	case $module in "" | "$core") continue ;; esac
	mkdir -p "$target/$module"
	find "$source/" -maxdepth 1 -type f \( -iname 'LICEN[CS]E*' -o -iname 'COPYING*' -o -iname 'NOTICE*' \) \
		-exec cp {} "$target/$module" \;
	if [ -z "$(ls "$target/$module")" ]; then
		echo "licenses: found no license in $source" >&2
		exit 1
	fi
done
# The MySQL driver's license requires saying where its source is.
echo 'Each directory is the path of a Go module, where its source is published. "go version -m locker" prints the versions.' >"$target/README"
