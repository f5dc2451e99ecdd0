#!/bin/sh
# Checks that a seed of the site simulator always produces the same run, with or without a trace.
# The digest covers the time of every line of the trace, which includes the agents' logs.
#
#   test_replay.sh SITE_SIM
set -eu
runs() {
    "$@" --seeds 2
    "$@" --seeds 2 --fault restore
}
quiet=$(runs "$1")
verbose=$(runs "$1" -v | grep '^seed ')
echo "$quiet"
if [ "$quiet" != "$verbose" ]; then
    printf 'FAIL the same seeds gave other results:\n%s\n' "$verbose"
    exit 1
fi
