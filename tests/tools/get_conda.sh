#!/bin/sh
# Installs packages from conda-forge into a directory and prints its path, or fails with the reason:
#   sh tests/tools/get_conda.sh DIRECTORY [PREFIX PACKAGE...]
# The script needs micromamba, and does nothing if DIRECTORY exists. The programs work where the
# directory is mounted at PREFIX. The default is PostgreSQL 17 and c-ares 1.34, which Debian 12 lacks,
# for /usr/lib/postgresql/17.
set -u

fail() {
    echo "get_conda.sh: $*" >&2
    exit 1
}

[ $# -ne 1 ] || set -- "$1" /usr/lib/postgresql/17 postgresql=17 c-ares=1.34
[ $# -ge 3 ] || fail "usage: get_conda.sh DIRECTORY [PREFIX PACKAGE...]"
directory=$(realpath -m "$1")
prefix=$(realpath -m "$2")
shift 2
if [ ! -d "$directory" ]; then
    command -v micromamba >/dev/null ||
        fail "micromamba is missing; install it from https://mamba.readthedocs.io"
    # The directory appears only when it is complete.
    rm -rf "$directory.new"
    umask 022
    micromamba create --yes --quiet --prefix "$directory.new" --relocate-prefix "$prefix" \
        --override-channels --channel conda-forge "$@" >&2 ||
        fail "failed to install from conda-forge: $*"
    mv -T "$directory.new" "$directory" || fail "failed to create $directory"
fi
echo "$directory"
