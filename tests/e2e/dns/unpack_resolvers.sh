#!/bin/sh
# Unpacks the resolvers that dns_recipes.py needs but that must not be installed:
#   sh tests/e2e/dns/unpack_resolvers.sh build/unpacked
# Installing systemd-resolved would replace /etc/resolv.conf, and an installed nscd would cache this
# machine's lookups. systemd-resolved needs the matching version of its library.
set -eu

packages="systemd-resolved libsystemd-shared nscd"
mkdir -p "$1"
cd "$1"
if [ -x lib/systemd/systemd-resolved ] && [ -x usr/sbin/nscd ]; then
    exit 0
fi
if ! apt-get download -q $packages; then
    apt-get update -q
    apt-get download -q $packages
fi
for file in *.deb; do
    dpkg-deb -x "$file" .
    rm "$file"
done
[ -e lib ] || ln -s usr/lib lib # Debian 13 has moved /lib to /usr/lib.
