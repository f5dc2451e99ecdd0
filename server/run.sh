#!/bin/sh
# Installs what is missing (Debian 12 or 13), builds a release and runs five servers on
# 127.0.0.1 .. 127.0.0.5 with Consul's default ports until Ctrl-C:
#   sh server/run.sh
# Only installing packages needs root. The servers' data and logs stay in build/run until the next
# start.
set -u

root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root" || exit 1
. server/package/debian.sh
servers="1 2 3 4 5"
ports="8300 8301 8500 8600"
run=$root/build/run
binary=$root/build/release/proconsul
min_uptime_s=10 # A server that exits sooner is not restarted, and its log is shown.
killed=137      # the exit status after `kill -9`

say() {
    printf '%s\n' "$*"
}

fail() {
    printf 'run.sh: %s\n' "$*" >&2
    exit 1
}

build() {
    say "Building (build/release) ..."
    if command -v ninja >/dev/null; then
        export CMAKE_GENERATOR=Ninja
    fi
    { cmake -S . -B build/release -DCMAKE_BUILD_TYPE=Release -DPROCONSUL_TESTS=OFF &&
        cmake --build build/release --parallel "$(nproc)"; } \
        >"$run.build.log" 2>&1 || {
        tail -n 40 "$run.build.log" >&2
        fail "the build failed (see $run.build.log)"
    }
}

# Fails if another program listens on a port that a server needs.
check_ports() {
    for server in $servers; do
        for port in $ports; do
            taken=$(ss -Hlntu "src 127.0.0.$server or src 0.0.0.0 or src [::]" 2>/dev/null |
                awk -v port=":$port" '{ at = $5; if (substr(at, length(at) - 4) == port) print at }' |
                head -n 1)
            [ -z "$taken" ] ||
                fail "port $port of 127.0.0.$server is in use ($taken); stop the program that listens there" \
                    "(ss -lntup 'sport = :$port' shows it)"
        done
    done
}

# Stops the servers and waits until they have exited.
stop_servers() {
    trap '' INT TERM
    pids=
    for server in $servers; do
        eval "pid=\${pid_$server:-}"
        pids="$pids${pid:+ $pid}"
    done
    [ -n "$pids" ] || return
    say ""
    say "Stopping ..."
    kill $pids 2>/dev/null
    wait $pids 2>/dev/null
    say "All servers are stopped. Their logs are in build/run."
}

# start_server NUMBER: stores the process id in pid_NUMBER and the start time in started_NUMBER.
start_server() {
    join=
    for other in $servers; do
        join="$join -retry-join 127.0.0.$other"
    done
    # In its own session the server does not receive Ctrl-C. This script stops it instead.
    setsid "$binary" agent -server -ui -bootstrap-expect 5 -node "server-$1" -bind "127.0.0.$1" \
        -client "127.0.0.$1" -data-dir "$run/server-$1" $join >>"$run/server-$1.log" 2>&1 &
    eval "pid_$1=$! started_$1=$(date +%s)"
}

start_servers() {
    for server in $servers; do
        start_server "$server"
    done
    say "Started five servers on 127.0.0.1 .. 127.0.0.5, waiting for a leader ..."
}

# Restarts servers that have exited, as a service manager would, so that a user can try killing
# one. Fails and shows the log if a server exits by itself right after its start.
check_servers() {
    for server in $servers; do
        eval "pid=\$pid_$server started=\$started_$server"
        kill -0 "$pid" 2>/dev/null && continue
        wait "$pid"
        if [ $? -ne $killed ] && [ $(($(date +%s) - started)) -lt $min_uptime_s ]; then
            tail -n 20 "$run/server-$server.log" >&2
            fail "server $server exited (see $run/server-$server.log)"
        fi
        say "Server $server exited; restarting it."
        start_server "$server"
    done
}

wait_for_leader() {
    for _ in $(seq 120); do
        check_servers
        leader=$(curl -s -m 2 http://127.0.0.1:8500/v1/status/leader | tr -d '"')
        [ -n "$leader" ] && case $leader in [0-9]*) return ;; esac
        sleep 0.5
    done
    fail "no leader after a minute; see the logs in $run"
}

{ rm -rf "$run" && mkdir -p "$run"; } ||
    fail "cannot write to $root/build; if root created it, remove it or change its owner"
install_packages "$run.install.log" $(build_packages) curl bind9-dnsutils iproute2 || exit 1
build
check_ports
trap stop_servers EXIT
trap 'exit 130' INT TERM HUP
start_servers
wait_for_leader

cat <<TEXT

${leader%:*} leads. Try, in another terminal:

  http://127.0.0.1:8500/ui/ in a browser
  curl http://127.0.0.1:8500/v1/status/peers
  curl -X PUT -d 'hello' http://127.0.0.2:8500/v1/kv/greeting
  curl http://127.0.0.3:8500/v1/kv/greeting?raw
  curl http://127.0.0.4:8500/v1/health/service/consul?pretty
  dig @127.0.0.5 -p 8600 consul.service.consul SRV

Ctrl-C stops everything.
TEXT

# Run until Ctrl-C, or until a server fails to start.
while :; do
    sleep 1 &
    wait $!
    check_servers
done
