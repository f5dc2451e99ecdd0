#!/bin/sh
# Creates minimal Debian systems in directories, and runs commands in them. Needs root.
#   sh tests/tools/root.sh create DIRECTORY CODENAME   does nothing if DIRECTORY exists
#   sh tests/tools/root.sh run DIRECTORY COMMAND...
# The command starts in /src, which shows this source tree. /src/build belongs to the root, so
# builds for different releases do not mix. No mount or process outlives the command.
set -eu

sources=$(cd "$(dirname "$0")/../.." && pwd)

usage() {
    echo "usage: root.sh create DIRECTORY CODENAME | run DIRECTORY COMMAND..." >&2
    exit 2
}

# Uses this machine's Debian mirror and proxy. Without a mirror, debootstrap uses its default.
create() {
    [ ! -d "$1" ] || return 0
    rm -rf "$1.new"
    mkdir -p "$1.new"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' |
        grep -m 1 ^http || true)
    unshare --mount debootstrap --variant=minbase "$2" "$1.new" $mirror
    apt-config dump --no-empty Acquire::http Acquire::https Acquire::Check-Valid-Until \
        Acquire::Check-Date >"$1.new/etc/apt/apt.conf.d/50proxy"
    # The root is disposable, and dpkg's fsync calls would delay the tests that run beside it.
    echo force-unsafe-io >"$1.new/etc/dpkg/dpkg.cfg.d/unsafe-io"
    rm -f "$1.new"/var/cache/apt/archives/*.deb
    echo "127.0.0.1 localhost" >"$1.new/etc/hosts"
    mv "$1.new" "$1"
}

run() {
    root=$(cd "$1" && pwd)
    shift
    mkdir -p "$root/src" "$root/var/tmp/build" "$sources/build"
    cp -L --remove-destination /etc/resolv.conf "$root/etc/resolv.conf"
    # The shell stays as process 1, to reap the orphans of the command.
    exec unshare --mount --pid --kill-child sh -ec '
        sources=$1 root=$2
        shift 2
        mount --bind "$root" "$root" # "unshare --mount" fails unless / is a mount point.
        mount --bind "$sources" "$root/src"
        mount --bind "$root/var/tmp/build" "$root/src/build"
        mount --rbind /dev "$root/dev"
        mount -t proc proc "$root/proc"
        chroot "$root" env -i -C /src HOME=/root LC_ALL=C.UTF-8 PYTHONDONTWRITEBYTECODE=1 \
            PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
        exit' sh "$sources" "$root" "$@"
}

[ $# -ge 3 ] || usage
case $1 in
create | run)
    action=$1
    shift
    $action "$@"
    ;;
*) usage ;;
esac
