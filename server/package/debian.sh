# Shell functions that install Debian packages. server/run.sh and tests/run.sh read this file
# with `.`.

# is_installed PACKAGE
is_installed() {
    dpkg-query -W -f '${Status}\n' "$1" 2>/dev/null | grep -q ' ok installed$'
}

# Prints the packages that a build of the program needs. Virtual packages do not belong in any of
# these lists, because dpkg never reports them as installed.
build_packages() {
    # Debian 12 has no llhttp library, only the sources.
    llhttp=libllhttp-dev
    ! grep -qx VERSION_CODENAME=bookworm /etc/os-release || llhttp=node-llhttp
    echo build-essential cmake ninja-build pkg-config libuv1-dev liblmdb-dev libjansson-dev \
        libmsgpack-dev zlib1g-dev libc-ares-dev libssl-dev libnghttp2-dev $llhttp
}

# install_packages LOG PACKAGE...: installs the packages that are missing and writes apt's output
# to LOG. If that fails, or the user is not root, it names them on stderr and returns 1.
install_packages() (
    log=$1
    shift
    if ! command -v dpkg-query >/dev/null; then
        echo "This system is not Debian. Install the equivalents of these packages: $*" >&2
        return 1
    fi
    missing=
    for package; do
        is_installed "$package" || missing="$missing $package"
    done
    [ -n "$missing" ] || return 0
    if [ "$(id -u)" -ne 0 ]; then
        echo "Packages are missing. Run as root: apt-get install$missing" >&2
        return 1
    fi
    echo "Installing:$missing"
    # Keep the packages' services from starting: they would occupy ports that the tests need.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        trap 'rm -f /usr/sbin/policy-rc.d' EXIT
        trap 'exit 130' INT TERM HUP
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
    fi
    export DEBIAN_FRONTEND=noninteractive
    { apt-get update -q && apt-get install -q -y --no-install-recommends $missing; } >"$log" 2>&1 &&
        return 0
    tail -n 20 "$log" >&2
    echo "apt-get failed to install:$missing (see $log)" >&2
    return 1
)
