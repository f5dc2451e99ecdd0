#!/bin/sh
# Runs a fuzz target over its corpus, and then on generated input:
#   sh tests/fuzz/run.sh build/fuzz/tests/fuzz_NAME SECONDS
# An input that causes a failure is saved beside the program.
set -eu

corpus=$(dirname "$0")/corpus/${1##*/fuzz_}
[ -d "$corpus" ] || corpus=
# libFuzzer adds new inputs to the first directory, which therefore must not be the corpus.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"$1" -max_total_time="$2" -timeout=60 -rss_limit_mb=2048 -artifact_prefix="$1-" "$scratch" \
    ${corpus:+"$corpus"}
