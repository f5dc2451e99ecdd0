#!/bin/sh
# Checks early_failover.pml exhaustively with Spin. The model must keep its invariant, and each of
# its two unsafe variants must break it.
set -eu
model=$(cd "$(dirname "$0")" && pwd)/early_failover.pml
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

# check VARIANT PATTERN: the verifier's output must match PATTERN.
check() {
    spin "-D$1" -a "$model" >/dev/null
    cc -w -DSAFETY -o pan pan.c
    ./pan -m200000 >output || true
    if ! grep -q "$2" output || grep -q 'max search depth too small' output; then
        cat output
        echo "FAIL $1: expected \"$2\""
        exit 1
    fi
    if [ "$1" = SAFE ] && grep 'Search not completed' output; then
        exit 1
    fi
    echo "ok $1:$(grep 'states, stored' output)"
}

check SAFE 'errors: 0$'
check KEEP_INDEX '^pan:1: assertion violated ((promoted==2)'
check QUORUM '^pan:1: assertion violated ((promoted==2)'
