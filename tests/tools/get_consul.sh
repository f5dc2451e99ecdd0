#!/bin/sh
# Prints the path of HashiCorp Consul, or fails with the reason:
#   sh tests/tools/get_consul.sh DIRECTORY
# The program is CONSUL_BINARY if that is set, and may be any release. Otherwise the script unpacks
# 1.8.7 from Debian 11 into DIRECTORY, unless it is already there. It installs nothing, and leaves the
# machine's apt state alone.
set -u

fail() {
    echo "get_consul.sh: $*" >&2
    exit 1
}

[ $# -eq 1 ] || fail "usage: get_consul.sh DIRECTORY"
directory=$(realpath -m "$1")
binary=${CONSUL_BINARY:-$directory/usr/bin/consul}
if [ -z "${CONSUL_BINARY:-}" ] && [ ! -x "$binary" ]; then
    sh "$(dirname "$0")/get_debian.sh" "$directory" bullseye consul ||
        fail "failed to download Debian 11's package consul; set CONSUL_BINARY"
fi
# Proconsul can be installed as consul, and then reports a version of Consul as well.
version=$("$binary" version 2>&1)
case $version in
*Proconsul*) fail "$binary is Proconsul; set CONSUL_BINARY to HashiCorp Consul" ;;
"Consul v"*) realpath "$(command -v "$binary")" ;;
*) fail "$binary is not Consul: $version" ;;
esac
