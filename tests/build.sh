#!/bin/sh
# Builds the program and its tests in build/PRESET, with tests/tools/presets/PRESET.cmake:
#   sh tests/build.sh dev|debug|release|asan|tsan|coverage|fuzz|current [TARGET...]
set -eu

cd "$(dirname "$0")/.."
preset=${1:-}
if [ ! -f "tests/tools/presets/$preset.cmake" ]; then
    echo "usage: build.sh dev|debug|release|asan|tsan|coverage|fuzz|current [TARGET...]" >&2
    exit 2
fi
shift

if command -v ninja >/dev/null; then
    export CMAKE_GENERATOR=Ninja
fi
cmake -S . -B "build/$preset" -C "tests/tools/presets/$preset.cmake"
cmake --build "build/$preset" --parallel "$(nproc)" ${1:+--target} "$@"
