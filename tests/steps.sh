# Runs the steps of a test run and counts their results. A script sets $logs to a directory and
# then reads this file with `.`. Results are kept in files, so steps may also run in the background.
#
# The script may set $estimates to "NAME=SECONDS ...", in the order of its foreground steps. A long
# step then reports how much time is left.

progress_interval=30 # seconds
background_pids=
rm -rf "$logs/results" "$logs/unsteady" "$logs/not-tested"
mkdir -p "$logs/results"

# minutes SECONDS: prints M:SS.
minutes() {
    printf '%d:%02d' $(($1 / 60)) $(($1 % 60))
}

# progress_line NAME ELAPSED: prints how far a step has come and how long the run will still take.
progress_line() {
    expected= left=0
    for estimate in ${estimates:-}; do
        [ -z "$expected" ] || left=$((left + ${estimate#*=}))
        [ "${estimate%=*}" != "$1" ] || expected=${estimate#*=}
    done
    # The counters of ninja, ctest and pytest.
    position=$(grep -aoE '^\[[0-9]+/[0-9]+\]|^ *[0-9]+/[0-9]+ Test|\[ *[0-9]+%\]$' "$logs/$1.log" 2>/dev/null |
        tail -n 1 | tr -cd '0-9/%')
    line="    $1: $(minutes "$2")${expected:+ of about $(minutes "$expected")}${position:+, at $position}"
    if [ -n "$expected" ]; then
        [ "$2" -ge "$expected" ] || left=$((left + expected - $2))
        line="$line; about $((left / 60 + 1)) min left in all"
    fi
    echo "$line"
}

# report_progress NAME PID: prints progress lines until the step has a result or the process that
# runs it has exited.
report_progress() {
    since=$(date +%s) due=$progress_interval
    while [ ! -s "$logs/results/$1" ] && kill -0 "$2" 2>/dev/null; do
        elapsed=$(($(date +%s) - since))
        if [ $elapsed -ge $due ]; then
            progress_line "$1" $elapsed
            due=$((elapsed + progress_interval))
        fi
        sleep 1
    done
}

# step NAME KIND COMMAND...: runs the command with its output in $logs/NAME.log, and prints its
# time and result. If KIND is "status", the exit status counts as one test. If it is "runner", the
# command's last line "N passed, M failed" counts.
step() {
    name=$1 kind=$2 log=$logs/$1.log
    shift 2
    started=$(date +%s)
    : >"$log"
    [ -n "${in_background:-}" ] || report_progress "$name" $$ &
    ("$@") >"$log" 2>&1
    status=$?
    result="$((status == 0)) passed, $((status != 0)) failed"
    [ "$kind" = status ] || result=$(grep -aE '^[0-9]+ passed, [0-9]+ failed$' "$log" | tail -n 1)
    set -- ${result:-0 passed, 0 failed}
    # A command that exits with an error or runs no test has failed, whatever it reports.
    if [ "$3" -eq 0 ] && { [ $status -ne 0 ] || [ "$1" -eq 0 ]; }; then
        set -- "$1" passed, 1 failed
    fi
    printf '=== %-24s %4ds  %s\n' "$name" $(($(date +%s) - started)) \
        "$1 passed, $3 failed${in_background:+ (in the background)}"
    sed -n "s/^UNSTEADY /$name: /p" "$log" >>"$logs/unsteady"
    grep -a '^NOT TESTED: ' "$log" | tee -a "$logs/not-tested"
    if [ "$3" -ne 0 ]; then
        grep -a '^FAIL ' "$log" | cut -c1-400 | head -n 60
        grep -aq '^FAIL ' "$log" || tail -n 15 "$log" | cut -c1-400 | sed 's/^/    | /'
    fi
    echo "$1 $3" >"$logs/results/$name"
}

# not_tested WHAT WHY: reports tests that do not run. A step reports its own by printing such a line.
not_tested() {
    echo "NOT TESTED: $1, because $2" | tee -a "$logs/not-tested"
}

# suite NAME KIND ARGUMENT...: a step that tests/tally.py runs with ctest or pytest.
suite() {
    name=$1 kind=$2
    shift 2
    step "$name" runner /usr/bin/python3 tests/tally.py "$kind" "$logs/$name.xml" "$@"
}

# background COMMAND...: starts a command that runs steps, and returns at once.
background() {
    (
        in_background=yes
        "$@"
        exit 0
    ) &
    background_pids="$background_pids $!"
}

# Gives the calling subshell and its children only the CPU time that nothing else wants. Unlike a
# high nice value, SCHED_IDLE yields as soon as a process under test wakes up.
become_idle() {
    sh -c 'chrt --idle -p 0 $PPID; ionice -c 2 -n 7 -p $PPID'
}

# await NAME: waits until the background step NAME has finished, or no background job is left.
await() {
    for pid in $background_pids; do
        report_progress "$1" "$pid"
    done
}

# Waits for all background jobs. A job that was killed counts as a failure, because some of its
# steps did not run.
join_background() {
    for pid in $background_pids; do
        wait "$pid" && continue
        echo "FAIL a background job ended before its last step"
        echo "0 1" >>"$logs/results/background"
    done
    background_pids=
}

# stop_descendants PID: terminates the children of a process, and their children. Background jobs
# of a script ignore Ctrl-C.
stop_descendants() {
    for child in $(grep -ls "^PPid:[[:space:]]*$1\$" /proc/[0-9]*/status | cut -d / -f 3); do
        (
            kill -STOP "$child" || exit # Keep it from starting its next command.
            (stop_descendants "$child")
            kill "$child"
            kill -CONT "$child"
        ) 2>/dev/null
    done
}
trap 'stop_descendants $$; exit 130' INT TERM HUP

# Ends the run: lists the tests that needed a retry and those that did not run, and prints
# "N passed, M failed" as the last line. Returns 0 if something passed and nothing failed.
conclude() {
    join_background
    wait # No progress line may follow the last line.
    if [ -s "$logs/unsteady" ]; then
        echo "=== unsteady: these tests failed, then passed when run alone"
        cut -c1-400 "$logs/unsteady"
    fi
    if [ -s "$logs/not-tested" ]; then
        echo "=== these tests did not run"
        sort -u "$logs/not-tested"
    fi
    cat "$logs"/results/* | awk '{ passed += $1; failed += $2 }
        END { printf "%d passed, %d failed\n", passed, failed; exit failed > 0 || passed == 0 }'
}
