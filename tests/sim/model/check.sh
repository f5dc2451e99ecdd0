#!/bin/sh
# Checks the models exhaustively with Spin. Each model must keep its invariant, and each of
# its unsafe variants must break it. Most variants run only with the argument "all".
set -eu
models=$(cd "$(dirname "$0")" && pwd)
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

safe='errors: 0$'

# check MACROS PATTERN: the verifier's output must match PATTERN.
check() {
    # shellcheck disable=SC2046,SC2086
    spin $(printf -- '-D%s ' $1) -a "$models/$model.pml" >/dev/null
    cc -w -DSAFETY -o pan pan.c
    ./pan -m200000 >output || true
    if ! grep -q "$2" output || grep -q 'max search depth too small' output; then
        cat output
        echo "FAIL $model $1: expected \"$2\""
        exit 1
    fi
    if [ "$2" = "$safe" ] && grep 'Search not completed' output; then
        exit 1
    fi
    echo "ok $model $1:$(grep 'states, stored' output)"
}

model=leader_change
unsafe='^pan:1: assertion violated (renewed<='
check DEFAULT "$safe"
check FORGET "$unsafe"
check OWN_POLLS "$unsafe"
check SAME_TERM "$unsafe"
check RESTART_ARMS "$unsafe"
check LATE_RECORD "$unsafe"

model=early_failover
unsafe='^pan:1: assertion violated ((promoted==2)'
check DEFAULT "$safe"
check KEEP_INDEX "$unsafe"
[ "${1:-}" = all ] || exit 0
check QUORUM "$unsafe"
check OLD_PATRONI "$unsafe"
check NO_WAIT "$unsafe"
check ANY_LOCK "$unsafe"
# A late write that adds a standby loses commits without early failover too.
check TTL_ONLY "$safe"
check 'TTL_ONLY LATE_ADDITION' "$unsafe"
