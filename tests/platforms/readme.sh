#!/bin/sh
# Runs the commands of README.md as written, in a new minimal Debian system. Needs root.
#   readme.sh CODENAME demo    the demo, the commands to try beside it, and the plain build
#   readme.sh CODENAME tests   the tests
# Each part gets its own system, so that neither can rely on a package that the other installs. The
# system uses this machine's network, on which the demo's ports must be free. It is kept in
# build/readme-CODENAME-PART only after a failure.
set -eu

cd "$(dirname "$0")/../.."
demo_seconds_max=3600 # This includes installing the packages and building the program.

fail() {
    echo "readme.sh: $*" >&2
    exit 1
}

# block NAME: prints a named block of commands, and fails if the README has none.
block() {
    sed -n "/^\`\`\`sh $1\$/,/^\`\`\`/p" README.md | sed '1d;$d' | grep . ||
        fail "README.md has no block called $1"
}

# first_command TEXT: prints the line of the first block that contains TEXT, without its comment.
first_command() {
    block start | sed 's/ *#.*//' | grep -F "$1" || fail "README.md does not begin with $1"
}

# expect_output BLOCK PATTERN: runs a block, whose output must match as one line.
expect_output() {
    commands=$(block "$1")
    output=$(sh -ec "$commands")
    echo "$output"
    echo $output | grep -qxE "$2" || fail "the block $1 has an unexpected output"
}

run_demo() {
    command=$(first_command server/run.sh)
    log=build/demo.log
    : >$log
    env --default-signal $command >$log 2>&1 &
    demo=$!
    trap 'cat $log' EXIT
    deadline=$(($(date +%s) + demo_seconds_max))
    until grep -q 'Ctrl-C stops everything' $log; do
        kill -0 $demo 2>/dev/null || fail "the demo has exited"
        [ "$(date +%s)" -lt $deadline ] || fail "the demo has not finished"
        sleep 1
    done
    [ "$(grep -c 'Rows lost: 0 of' $log)" -eq 2 ] || fail "the demo has not kept its rows twice"
    expect_output lock 'true ?db-1'
    expect_output names '127\.0\.0\.1[123]( 1 1 15432 db-[123]\.node\.dc1\.consul\.){2}'
    kill -INT $demo
    status=0
    wait $demo || status=$?
    [ $status -eq 130 ] || fail "the demo has exited with status $status after Ctrl-C"
    trap - EXIT
    cat $log

    commands=$(block build)
    sh -ec "$commands"
    build/plain/proconsul version
    echo "The demo, its commands and the build work on Debian $(cat /etc/debian_version)."
}

case ${1:-}/${2:-} in
--in-root/demo) run_demo ;;
--in-root/tests)
    command=$(first_command tests/run.sh)
    exec $command
    ;;
[a-z]*/demo | [a-z]*/tests)
    root=build/readme-$1-$2
    . server/package/debian.sh
    mkdir -p build
    install_packages "$root.log" debootstrap
    rm -rf "$root"
    sh tests/tools/root.sh create "$root" "$1"
    sh tests/tools/root.sh run "$root" sh tests/platforms/readme.sh --in-root "$2"
    rm -rf "$root"
    ;;
*) fail "usage: readme.sh bookworm|trixie demo|tests" ;;
esac
