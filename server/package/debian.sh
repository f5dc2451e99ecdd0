# Shell functions that install Debian packages. server/run.sh and tests/run.sh read this file
# with `.`.

# is_installed PACKAGE
is_installed() {
    dpkg-query -W -f '${Status}\n' "$1" 2>/dev/null | grep -q ' ok installed$'
}

# is_offered PACKAGE: succeeds if apt's package lists have a version that can be installed.
is_offered() {
    LC_ALL=C apt-cache policy "$1" 2>/dev/null | grep -q 'Candidate: [0-9]'
}

# Prints the packages that a build of the program needs. Virtual packages do not belong in any of
# these lists, because dpkg never reports them as installed.
build_packages() {
    # Debian 12 has no llhttp library, only the sources.
    echo build-essential cmake ninja-build pkg-config libuv1-dev liblmdb-dev libjansson-dev \
        zlib1g-dev libc-ares-dev libssl-dev libnghttp2-dev 'libmsgpack-c-dev|libmsgpack-dev' \
        'libllhttp-dev|node-llhttp'
}

# missing_packages PACKAGE...: prints those that are not installed, each after a space. "A|B" means
# A if that is installed or apt offers it, and otherwise B.
missing_packages() {
    for choice; do
        package=${choice%|*}
        is_installed "$package" && continue
        if [ "$package" != "$choice" ] && ! is_offered "$package"; then
            package=${choice#*|}
        fi
        is_installed "$package" || printf ' %s' "$package"
    done
}

# install_packages LOG PACKAGE...: installs the packages that are missing and writes apt's output
# to LOG. If that fails, or the user is not root, it names them on stderr and returns 1. On a system
# without apt it returns 0, because CMake reports any library that is missing. The variable
# install_command replaces the command that is suggested to an ordinary user.
install_packages() (
    log=$1
    shift
    if ! command -v apt-get >/dev/null; then
        echo "This system has no apt. Assuming that it has the equivalents of: $*" >&2
        return 0
    fi
    missing=$(missing_packages "$@")
    [ -n "$missing" ] || return 0
    if [ "$(id -u)" -ne 0 ]; then
        echo "Packages are missing. Run as root: ${install_command:-apt-get install$missing}" >&2
        return 1
    fi
    # A fresh system has no package lists, so the choice between alternatives is made again. If an
    # unrelated source fails to update, the installation can still succeed.
    apt-get update -q >"$log" 2>&1 || true
    missing=$(missing_packages "$@")
    echo "Installing:$missing"
    temporary_files=
    trap 'rm -f $temporary_files' EXIT
    trap 'exit 130' INT TERM HUP
    # Keep the packages' services from starting: they would occupy ports that the tests need.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        temporary_files=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
    fi
    # PostgreSQL's package would create a cluster, which would then start at every boot.
    case "$missing " in *" postgresql "*)
        setting=/etc/postgresql-common/createcluster.d/proconsul.conf
        temporary_files="$temporary_files $setting"
        install -d ${setting%/*}
        echo "create_main_cluster = false" >$setting
        ;;
    esac
    # If a library is upgraded, needrestart could restart a running database.
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    apt-get install -q -y --no-install-recommends $missing >>"$log" 2>&1 && return 0
    tail -n 20 "$log" >&2
    echo "apt-get failed to install:$missing (see $log)" >&2
    return 1
)
