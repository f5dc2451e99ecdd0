#!/bin/sh
# Checks the C sources:
#   sh tests/lint/c.sh format                the layout, with clang-format
#   sh tests/lint/c.sh ages                  arithmetic on timestamps
#   sh tests/lint/c.sh tidy BUILD STATES     clang-tidy, with the compile commands in BUILD
# STATES limits the analyzer's work for each function. Clang's default of 225,000 takes too long.
set -eu

cd "$(dirname "$0")/../.."
program="raft kv session dns server"

case ${1:-} in
format)
    find $program tests -name '*.[ch]' -exec clang-format-19 --dry-run -Werror {} +
    ;;
ages)
    # Subtracting timestamps directly can wrap around; see duration_since_ms. If its arguments are
    # swapped, that function always returns 0.
    ! {
        grep -rnE '\bnow_ms - \w+->' server | sed 's/^/FAIL use duration_since_ms: /'
        grep -rnE '\bduration_(since|until)_ms\((\w+(->|\.))*(\w*now\w*|uv_hrtime)\b' server |
            sed 's/^/FAIL the current time must be the last argument: /'
    } | grep .
    ;;
tidy)
    # The compile commands are gcc's, so the options that only clang needs are added here.
    # _FORTIFY_SOURCE is off, because it hides the C library's functions from the checks.
    # Each file gets its own process, because version 14 has crashed in a run with several.
    find $program -name '*.c' | xargs -P "$(nproc)" -n 1 clang-tidy --quiet -p "$2" \
        --extra-arg=-Wno-ignored-optimization-argument --extra-arg=-Wno-enum-float-conversion \
        --extra-arg=-U_FORTIFY_SOURCE --extra-arg=-Xclang --extra-arg=-analyzer-config \
        --extra-arg=-Xclang --extra-arg=max-nodes="$3"
    ;;
*)
    echo "usage: c.sh format | ages | tidy BUILD STATES" >&2
    exit 2
    ;;
esac
