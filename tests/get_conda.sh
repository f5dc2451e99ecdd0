#!/bin/sh
# Prints a directory with PostgreSQL 17 and c-ares 1.34, which Debian 12 lacks, or fails with the reason:
#   sh tests/get_conda.sh DIRECTORY
# The script installs conda-forge's builds into DIRECTORY with micromamba, unless they are already
# there. They work where the directory is mounted at /usr/lib/postgresql/17.
set -u

fail() {
    echo "get_conda.sh: $*" >&2
    exit 1
}

[ $# -eq 1 ] || fail "usage: get_conda.sh DIRECTORY"
directory=$(realpath -m "$1")
if [ ! -d "$directory" ]; then
    command -v micromamba >/dev/null ||
        fail "micromamba is missing; install it from https://mamba.readthedocs.io"
    # The directory appears only when it is complete.
    rm -rf "$directory.new"
    umask 022
    micromamba create --yes --quiet --prefix "$directory.new" --relocate-prefix /usr/lib/postgresql/17 \
        --override-channels --channel conda-forge postgresql=17 c-ares=1.34 >&2 ||
        fail "failed to install PostgreSQL 17 and c-ares 1.34 from conda-forge"
    mv -T "$directory.new" "$directory" || fail "failed to create $directory"
fi
echo "$directory"
