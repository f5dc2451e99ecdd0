#!/bin/sh
# Builds the unit tests from the object files of the arm64 release, and runs them under qemu-user.
# CTest calls this script inside the root in which server/package/release.sh has built them:
#   sh tests/platforms/dist/arm64.sh build|unit
# The tests replace functions of the libraries, so they link the shared versions of the same packages.
set -eu

. server/package/debian.sh

case ${1:-} in
build)
    install_packages build/install.log libcmocka-dev:arm64 python3
    PKG_CONFIG_LIBDIR=/usr/lib/aarch64-linux-gnu/pkgconfig cmake -B build/arm64 -DPROCONSUL_TESTS=ON
    cmake --build build/arm64 --target $(find tests/unit -name 'test_*.c' | xargs basename -s .c)
    ;;
unit)
    # With all of their rounds, the longest tests would exceed their time limit in the emulator.
    FEW_ROUNDS=1 python3 tests/tools/tally.py build/arm64 -j "$(nproc)" -R '^test_'
    ;;
*)
    echo "usage: arm64.sh build|unit" >&2
    exit 2
    ;;
esac
