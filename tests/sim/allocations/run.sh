#!/bin/sh
# Runs a test whose program is proconsul_recording, and then makes each allocation of each command
# that its servers have applied fail once. See replay.c.
#   run.sh REPLAY_PROGRAM COMMAND...
set -eu

replay=$1
shift
PROCONSUL_RECORD_DIR=$(mktemp -d)
export PROCONSUL_RECORD_DIR
trap 'rm -rf "$PROCONSUL_RECORD_DIR"' EXIT

"$@"
# The servers of a site apply the same log, so a file that is a prefix of another adds nothing.
for file in "$PROCONSUL_RECORD_DIR"/*; do
    size=$(stat -c %s "$file")
    for other in "$PROCONSUL_RECORD_DIR"/*; do
        if [ "$other" != "$file" ] && cmp -s -n "$size" "$file" "$other"; then
            rm "$file"
            break
        fi
    done
done
nice -n 10 "$replay" "$PROCONSUL_RECORD_DIR"/*
