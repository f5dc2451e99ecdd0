#!/bin/sh
# Creates the disk of a newly installed Debian host, for tests/e2e/guides/test_ansible_apply.py:
#   sh tests/platforms/fresh_root.sh DIRECTORY CODENAME   does nothing if that has been done
# The hosts cannot reach a mirror, so the disk has a small one. apt has not read its lists yet.
set -eu

root=$1 tool="sh $(dirname "$0")/../tools/root.sh"
[ ! -e "$root/srv/mirror/Packages" ] || exit 0
$tool create "$root" "$2"
$tool run "$root" sh -ec '
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -q
    apt-get install -qy --no-install-recommends adduser iproute2 openssh-server procps python3 \
        sudo systemd
    apt-get clean
    # The libraries are those of a program that is not linked statically.
    apt-get install -qy --no-install-recommends --download-only ansible-core dnsmasq patroni \
        pgbouncer postgresql python3-consul libc-ares2 libjansson4 liblmdb0 \
        libnghttp2-14 libuv1
    mkdir -p /srv/mirror
    mv /var/cache/apt/archives/*.deb /srv/mirror
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /etc/apt/sources.list.d/*
    echo "deb [trusted=yes] file:/srv/mirror ./" >/etc/apt/sources.list'
cd "$root/srv/mirror"
# This library has another name in each release, and the program needs that of this system.
apt-get download $(dpkg -S '*/libmsgpack*c.so.2' | cut -d: -f1)
dpkg-scanpackages . >Packages.new
mv Packages.new Packages
