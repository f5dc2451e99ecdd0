#!/bin/sh
# Builds the program and its tests into build/KIND, with warnings as errors:
#   sh tests/build.sh release|debug|asan|tsan|coverage|fuzz [TARGET...]
# asan includes UBSan. coverage counts executed lines for tests/coverage. fuzz needs clang.
set -eu

usage() {
    echo "usage: build.sh release|debug|asan|tsan|coverage|fuzz [TARGET...]" >&2
    exit 2
}

[ $# -gt 0 ] || usage
kind=$1
shift
cd "$(dirname "$0")/.."

case $kind in
release) set -- "$@" -- -DCMAKE_BUILD_TYPE=Release ;;
debug) set -- "$@" -- ;;
asan) set -- "$@" -- -DPROCONSUL_SANITIZE=address,undefined ;;
tsan) set -- "$@" -- -DPROCONSUL_SANITIZE=thread ;;
coverage) set -- "$@" -- -DPROCONSUL_COVERAGE=ON ;;
fuzz)
    set -- "$@" -- -DCMAKE_C_COMPILER=clang -DPROCONSUL_SANITIZE=address,undefined \
        -DPROCONSUL_FUZZ=ON
    ;;
*) usage ;;
esac
# With the default linker, linking takes a third of a sanitizer build.
case $kind in
asan | tsan | fuzz)
    if command -v mold >/dev/null; then
        set -- "$@" -DCMAKE_EXE_LINKER_FLAGS=-fuse-ld=mold
    fi
    ;;
esac
targets=
while [ "$1" != -- ]; do
    targets="$targets $1"
    shift
done
shift

cmake -S . -B "build/$kind" -G Ninja -DPROCONSUL_TESTS=ON -DPROCONSUL_WERROR=ON \
    -DCMAKE_BUILD_TYPE=Debug "$@"
cmake --build "build/$kind" ${targets:+--target $targets}
