#!/bin/sh
# Prints the path of HashiCorp Consul, or fails with the reason:
#   sh tests/get_consul.sh DIRECTORY
# The program is CONSUL_BINARY if that is set, and may be any release. Otherwise the script unpacks
# 1.8.7 from Debian 11 into DIRECTORY, unless it is already there. It installs nothing, and leaves the
# machine's apt state alone.
set -u

fail() {
    echo "get_consul.sh: $*" >&2
    exit 1
}

# download MIRROR: fetches the package into the current directory. apt verifies Debian's signature.
download() {
    mkdir -p lists/partial cache/archives/partial
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $1 bullseye main" >sources.list
    set -- -q -o Dir::Etc::sourcelist="$PWD/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$PWD/lists" -o Dir::Cache="$PWD/cache" -o APT::Sandbox::User="$(id -un)"
    apt-get "$@" update && apt-get "$@" download consul
}

# unpack DIRECTORY: the directory appears only when it is complete.
unpack() (
    rm -rf "$1.new" && mkdir -p "$1.new" && cd "$1.new" || exit 1
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | grep -m 1 ^http)
    # The mirrors drop a release some time after its support has ended.
    download "${mirror:-http://deb.debian.org/debian}" || download http://archive.debian.org/debian || exit 1
    dpkg-deb -x consul_*.deb root && mv -T root "$1" && rm -rf "$1.new"
)

[ $# -eq 1 ] || fail "usage: get_consul.sh DIRECTORY"
directory=$(realpath -m "$1")
binary=${CONSUL_BINARY:-$directory/usr/bin/consul}
if [ -z "${CONSUL_BINARY:-}" ] && [ ! -x "$binary" ]; then
    unpack "$directory" >&2 ||
        fail "failed to download Debian 11's package consul; set CONSUL_BINARY"
fi
# Proconsul can be installed as consul, and then reports a version of Consul as well.
version=$("$binary" version 2>&1)
case $version in
*Proconsul*) fail "$binary is Proconsul; set CONSUL_BINARY to HashiCorp Consul" ;;
"Consul v"*) realpath "$(command -v "$binary")" ;;
*) fail "$binary is not Consul: $version" ;;
esac
