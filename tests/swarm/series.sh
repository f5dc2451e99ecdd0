#!/bin/sh
# Builds the program with a sanitizer, and runs or continues the full series of the swarm test:
#   sh tests/swarm/series.sh asan|tsan [OPTION...]
# The options go to tests/swarm/run. The first seed is derived from the commit, so that each
# correction gets new seeds.
set -eu

cd "$(dirname "$0")/../.."
preset=${1:-}
case $preset in
asan) limits="--operations 600000 --minutes 90 --jobs $((2 * $(nproc)))" ;;
tsan) limits="--operations 100000 --minutes 15 --jobs $(nproc)" ;;
*)
    echo "usage: series.sh asan|tsan [OPTION...]" >&2
    exit 2
    ;;
esac
shift
commit=$(git rev-parse HEAD)
seed=$(echo "$commit $preset" | cksum | cut -d ' ' -f 1)

sh tests/build.sh "$preset" proconsul
export PROCONSUL_BINARY="$PWD/build/$preset/proconsul"
exec tests/swarm/run --resume --seed "$seed" $limits "$@"
