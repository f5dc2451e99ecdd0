#!/bin/sh
# Builds the Debian package of proconsul-discover, and an archive for other systems:
#   sh server/package/discover/package.sh DIRECTORY
# It needs dpkg-dev, and what build.sh needs. GOARCH may be amd64 or arm64.
#
# The package's `copyright` file has the terms and the version of each Go module. Before a release,
# update them with `go get -u .` and `go mod tidy` in this directory, and run
# `sh tests/run.sh --release -R cloud`. Keep the version of aliyungo, because go-discover does not
# compile with later ones.
set -eu
umask 022

if [ $# -ne 1 ]; then
    echo "usage: package.sh DIRECTORY" >&2
    exit 2
fi
here=$(dirname "$0")
version=$(dpkg-parsechangelog -l "$here/../changelog" -S Version)
SOURCE_DATE_EPOCH=$(dpkg-parsechangelog -l "$here/../changelog" -S Timestamp)
export SOURCE_DATE_EPOCH
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

sh "$here/build.sh" "$root"
architecture=$(go env GOARCH)
mkdir -p "$1" "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<EOF
Package: proconsul-discover
Source: proconsul
Version: $version
Architecture: $architecture
Maintainer: $(dpkg-parsechangelog -l "$here/../changelog" -S Maintainer)
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f 1)
Depends: ca-certificates
Enhances: proconsul
Section: database
Priority: optional
Description: cloud auto-join for Proconsul
 This program asks a cloud or Kubernetes for the addresses of the servers.
 Proconsul needs it only for the provider= entries of retry_join.
EOF
dpkg-deb --build --root-owner-group -Zgzip -z6 "$root" "$1"
tar -cz --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
    -f "$1/proconsul-discover-$version-linux-$architecture.tar.gz" \
    -C "$root/usr" bin/proconsul-discover share/doc/proconsul-discover/copyright
