#!/bin/sh
# Runs all tests that a release needs on one commit, in a clean clone. Needs root and many hours.
#   run_all.sh [COMMIT]               runs the steps that have not passed on that commit
#   run_all.sh --step STEP [COMMIT]   runs only that step, unless it has passed
#   run_all.sh --status [COMMIT]      only prints the results so far
# COMMIT defaults to HEAD. The exit status is 0 if every step has passed, 1 if one has not, 2 if the
# script could not run, and 3 if every step has passed but one had failed before.
# See docs/internals/releasing.md.
set -eu

cd "$(dirname "$0")/../.."
directory=$PWD/build/release-check
clone=$directory/clone
# Lines are only appended to this file. An attempt at a step writes "COMMIT STEP NUMBER started
# TIME", and at its end "COMMIT STEP NUMBER passed|failed SECONDS LAST-LINE-OF-OUTPUT".
results=$directory/results

# A step has a name, the number of times that it must pass in a row, and a command.
steps="default 5 sh tests/run.sh
system 1 sh tests/run.sh --system
debian-12-demo 1 sh tests/platforms/readme.sh bookworm demo
debian-13-demo 1 sh tests/platforms/readme.sh trixie demo
debian-12-tests 1 sh tests/platforms/readme.sh bookworm tests
debian-13-tests 1 sh tests/platforms/readme.sh trixie tests
current 1 sh tests/run.sh --current
release 1 sh tests/run.sh --release
deep 1 sh tests/run.sh --deep
analysis 1 sh tests/run.sh --analysis
swarm-asan 1 sh tests/swarm/series.sh asan
swarm-tsan 1 sh tests/swarm/series.sh tsan
dist 1 sh tests/run.sh --dist"

fail() {
    echo "run_all.sh: $*" >&2
    exit 2
}

record() {
    printf '%s\n' "$commit $*" >>"$results"
    sync "$results"
}

# records STEP: prints the step's lines for this commit. Nothing else reads the results.
records() {
    [ ! -e "$results" ] || awk -v prefix="$commit $1 " 'index($0, prefix) == 1' "$results"
}

# has_passed STEP TIMES: succeeds if the step has passed that often since its last failure.
has_passed() {
    records "$1" | awk -v times="$2" '$4 == "passed" { count++ } $4 == "failed" { count = 0 }
        END { exit count < times }'
}

# changes_in REPOSITORY: prints the files that differ from its commit, except the ignored ones.
changes_in() {
    git -C "$1" status --porcelain --untracked-files=normal || echo "git status has failed"
}

# Makes the clone equal to the commit. It keeps what earlier steps on that commit have built.
prepare_clone() {
    if [ ! -e "$clone.commit" ] || [ "$(cat "$clone.commit")" != "$commit" ]; then
        rm -rf "$clone.commit" "$clone"
        git clone --quiet --no-checkout . "$clone"
        echo "$commit" >"$clone.commit"
    fi
    rm -f "$clone/.git/index.lock" # A git that was killed leaves it behind.
    git -C "$clone" checkout --quiet --force --detach "$commit"
    git -C "$clone" clean --quiet --force -d
}

# run_in_clone COMMAND...: runs the command in a process group that ends with this script, even
# after `kill -9`. An orphaned step would otherwise disturb its own repetition. The shell in between
# keeps the lock until then. The command gets back the signals that a background job ignores.
run_in_clone() {
    setsid setpriv --pdeathsig TERM sh -c 'trap "kill -KILL 0" TERM; "$@" 9>&- & wait $!' \
        sh env --default-signal --chdir="$clone" "$@" </dev/null &
    group=$! command_status=0
    wait $group || command_status=$?
    kill -KILL -$group 2>/dev/null || true
    return $command_status
}

# attempt STEP COMMAND...: runs the command once, and sets `result` to "passed" or "failed".
attempt() {
    step=$1
    shift
    number=$(records "$step" | awk '$4 == "started" { count++ } END { print count + 1 }')
    log=$directory/$commit/$step.$number.log
    prepare_clone
    echo "Running $step; $log shows the progress."
    record "$step $number started $(date -u +%FT%TZ)"
    start=$(date +%s) result=passed
    run_in_clone "$@" >"$log" 2>&1 || result=failed
    changes=$(changes_in "$clone")
    if [ -n "$changes" ] || [ "$(git -C "$clone" rev-parse HEAD)" != "$commit" ]; then
        printf '%s\n' "$changes" "The step has changed the sources." >>"$log"
        result=failed
    fi
    record "$step $number $result $(($(date +%s) - start)) $(tail -n 1 "$log" | tr -cd ' -~')"
    echo "$step has $result."
}

# A failure ends only its own step, so that one round finds the problems of all steps.
run_steps() {
    [ "$(id -u)" -eq 0 ] || fail "the tests need root"
    changes=$(changes_in .)
    [ -z "$changes" ] || fail "commit or remove these changes, which would not be tested:
$changes"
    mkdir -p "$directory/$commit"
    exec 9>"$directory/lock"
    flock --wait "${RELEASE_LOCK_WAIT_S:-10}" 9 || fail "another run_all.sh is using $directory"
    # With these variables, the tests would run another program, or overwrite what they expect.
    unset PROCONSUL_BINARY RECORD
    while read -r name times command; do
        [ "${selected:-$name}" = "$name" ] || continue
        result=passed
        while [ $result = passed ] && ! has_passed "$name" "$times"; do
            attempt "$name" $command
        done
    done <<STEPS
$steps
STEPS
}

# print_attempts STEP: prints one line for each attempt, also for those that failed or never ended.
print_attempts() {
    records "$1" | awk -v step="$1" '
        { count = $3 }
        $4 == "started" { began[count] = $5; outcome[count] = "unfinished" }
        $4 != "started" {
            text = $0
            sub(/^[^ ]+ [^ ]+ [^ ]+ [^ ]+ [^ ]+ ?/, "", text)
            outcome[count] = sprintf("%s %6d s  %s", $4 == "failed" ? "FAILED" : $4, $5, text)
        }
        END {
            for (i = 1; i <= count; i++) printf "%-18s %s  %s\n", step "." i, began[i], outcome[i]
            if (!count) printf "%-18s not run\n", step
        }'
}

report() {
    echo "Results for commit $commit:"
    open= failed=
    while read -r name times _; do
        print_attempts "$name"
        has_passed "$name" "$times" || open="$open $name"
        if records "$name" | awk '$4 == "failed" { found = 1 } END { exit !found }'; then
            failed="$failed $name"
        fi
    done <<STEPS
$steps
STEPS
    # A step passes despite these, so somebody must read them.
    grep -ahs -e '^RETRIED ' -e '^NOT TESTED: ' "$directory/$commit"/*.log | sort -u
    echo "The logs are in $directory/$commit."
    if [ -n "$open" ]; then
        echo "These steps have not passed:$open"
        exit 1
    fi
    if [ -n "$failed" ]; then
        echo "Every step has passed, but these had failed before:$failed"
        exit 3
    fi
    echo "Every step has passed."
}

action=run_steps selected=
if [ "${1:-}" = --status ]; then
    action=true
    shift
elif [ "${1:-}" = --step ]; then
    selected=${2:-}
    names=$(echo "$steps" | cut -d ' ' -f 1)
    echo "$names" | grep -qxF -e "$selected" || fail "--step needs one of these names:" $names
    shift 2
fi
[ $# -le 1 ] && commit=$(git rev-parse --verify --quiet --end-of-options "${1:-HEAD}^{commit}") ||
    fail "usage: run_all.sh [--status | --step STEP] [COMMIT], in a git repository"
$action
report
