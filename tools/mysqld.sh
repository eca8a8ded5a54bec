#!/usr/bin/env bash
# Usage: tools/mysqld.sh IMAGE DIRECTORY
#
# Unpacks a MySQL image from make images, and writes DIRECTORY/mysqld, which runs its server as an ordinary
# process on Linux. MySQL's packages cannot be installed beside MariaDB's.
set -euo pipefail
image=$1 directory=$2

container=$(docker create "$image")
trap 'docker rm "$container" >/dev/null' EXIT
mkdir -p "$directory"
docker export "$container" | tar -x -C "$directory" usr

cat >"$directory/mysqld" <<'END'
#!/bin/sh
usr=$(cd "$(dirname "$0")/usr" && pwd)
lib=$usr/lib/$(uname -m)-linux-gnu
exec "$lib"/ld-linux-*.so.? --library-path "$lib:$usr/lib/mysql/private" "$usr/sbin/mysqld" "$@" --basedir="$usr"
END
chmod +x "$directory/mysqld"
