#!/bin/sh
# Installs what is missing (Debian 12 or 13), builds the program and runs it until Ctrl-C:
#   sh server/run.sh             five servers on 127.0.0.1 .. 127.0.0.5, with Consul's ports
#   sh server/run.sh --demo      the same, and a Patroni cluster that fails over
#   sh server/run.sh --install   only installs the packages for both; nothing else needs root
# PROCONSUL_NETWORK replaces 127.0.0 in all addresses. PROCONSUL_BINARY is the absolute path of a
# program to run instead of building one. The servers' data and all logs stay in build/run until the
# next start.
set -u

root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root" || exit 1
. server/package/debian.sh
servers="1 2 3 4 5"
network=${PROCONSUL_NETWORK:-127.0.0}
run=build/run
binary=${PROCONSUL_BINARY:-build/demo/proconsul}
# In its own session a program does not receive Ctrl-C. This script stops it instead, and the kernel
# does so if this script is killed.
detached="setsid setpriv --pdeathsig TERM"
demo_pid=
min_uptime_s=10 # A server that exits sooner is not restarted, and its log is shown.
killed=137      # the exit status after `kill -9`

say() {
    printf '%s\n' "$*"
}

fail() {
    printf 'run.sh: %s\n' "$*" >&2
    exit 1
}

# Prints the directory of the newest PostgreSQL server that is installed, if there is one.
postgres_directory() {
    ls -v /usr/lib/postgresql/*/bin/initdb 2>/dev/null | sed -n '$s,/initdb$,,p'
}

needed_packages() {
    [ -n "${PROCONSUL_BINARY:-}" ] || build_packages
    echo curl bind9-dnsutils iproute2
    [ "$mode" != servers ] || return 0
    echo patroni python3-consul python3-dnspython python3-psutil python3-psycopg2 python3-yaml
    echo procps
    # Any installed version will do. The package could add a second one beside it.
    [ -n "$(postgres_directory)" ] || echo postgresql
}

# This build is less optimized than a release, so that a newcomer waits less. Packages and
# benchmarks must not use its directory.
build() {
    say "Building in build/demo; $run.build.log shows the progress."
    if command -v ninja >/dev/null; then
        export CMAKE_GENERATOR=Ninja
    fi
    { cmake -S . -B build/demo -DCMAKE_BUILD_TYPE=Demo -DPROCONSUL_TESTS=OFF &&
        cmake --build build/demo --parallel "$(nproc)"; } \
        >"$run.build.log" 2>&1 || {
        tail -n 40 "$run.build.log" >&2
        fail "the build failed (see $run.build.log)"
    }
}

# check_ports HOSTS PORTS: fails if another program listens on one of the ports of one of the hosts.
check_ports() {
    listeners=$(ss -Hlntu | awk '{ print $5 }')
    for host in $1; do
        for port in $2; do
            remedy="Stop the program that listens there (ss -lntup 'sport = :$port' shows it)"
            if say "$listeners" | grep -qxF -e "0.0.0.0:$port" -e "*:$port"; then
                fail "port $port is in use on all addresses. $remedy."
            elif say "$listeners" | grep -qxF "$network.$host:$port"; then
                fail "port $port of $network.$host is in use. $remedy," \
                    "or choose other addresses, as in PROCONSUL_NETWORK=127.0.9."
            fi
        done
    done
}

# Stops the demo and then the servers, and waits until they have exited.
stop_all() {
    trap '' INT TERM HUP PIPE
    printf '\nStopping ...\n' 2>/dev/null
    if [ -n "$demo_pid" ]; then
        kill "$demo_pid" 2>/dev/null
        wait "$demo_pid"
    fi
    pids=
    for server in $servers; do
        eval "pid=\${pid_$server:-}"
        pids="$pids${pid:+ $pid}"
    done
    [ -n "$pids" ] || return
    kill $pids 2>/dev/null
    wait $pids 2>/dev/null
    say "Everything has stopped. The logs are in $run." 2>/dev/null
}

# The demo's databases run under the user's account, and Patroni's keys can make them run commands.
# Other local users may therefore read, and use other keys with the servers' sessions, but no more.
# The gossip key closes the servers' own ports, on which ACLs do not apply.
write_access_settings() {
    key=$("$binary" keygen) || fail "cannot generate a gossip key"
    token=$(cat /proc/sys/kernel/random/uuid)
    cat >"$run/common/access.json" <<TEXT
{
  "encrypt": "$key",
  "acl": {
    "enabled": true,
    "default_policy": "deny",
    "tokens": {"initial_management": "$token", "agent": "$token"}
  }
}
TEXT
}

# start_server NUMBER: stores the process id in pid_NUMBER and the start time in started_NUMBER.
start_server() {
    join=
    for other in $servers; do
        join="$join -retry-join $network.$other"
    done
    $detached "$binary" agent -server -ui -bootstrap-expect 5 -node "server-$1" $join \
        -bind "$network.$1" -client "$network.$1" -data-dir "$run/server-$1" \
        -config-dir "$run/common" -pid-file "$run/server-$1.pid" >>"$run/server-$1.log" 2>&1 &
    eval "pid_$1=$! started_$1=$(date +%s)"
}

start_servers() {
    for server in $servers; do
        start_server "$server"
    done
    say "Started five servers on $network.1 .. $network.5."
}

# Restarts servers that have exited, as a service manager would, so that a user can try killing
# one. Fails and shows the log if a server exits by itself right after its start.
check_servers() {
    for server in $servers; do
        eval "pid=\$pid_$server started=\$started_$server"
        kill -0 "$pid" 2>/dev/null && continue
        wait "$pid" 2>/dev/null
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
        leader=$(curl -s -m 2 --noproxy '*' "http://$network.1:8500/v1/status/leader" | tr -d '"')
        [ -n "$leader" ] && case $leader in [0-9]*) return ;; esac
        sleep 0.5
    done
    fail "no leader after a minute; see the logs in $run"
}

# The environment is cleared, because PGHOST, CONSUL_HTTP_ADDR or PATRONI_* could lead the demo's
# commands to a real cluster.
start_demo() {
    $detached env -i PATH=/usr/bin:/bin LC_ALL=C.UTF-8 \
        python3 -Iu server/demo.py "$binary" "$(postgres_directory)" "$network" "$run" &
    demo_pid=$!
}

suggest_commands() {
    cat <<TEXT

${leader%:*} leads. Try, in another terminal:

  http://$network.1:8500/ui/ in a browser
  curl http://$network.1:8500/v1/status/peers
  curl -X PUT -d 'hello' http://$network.2:8500/v1/kv/greeting
  curl http://$network.3:8500/v1/kv/greeting?raw
  curl http://$network.4:8500/v1/health/service/consul?pretty
  dig @$network.5 -p 8600 consul.service.consul SRV

Ctrl-C stops everything.
TEXT
}

case $* in
'') mode=servers ;;
--demo | --install) mode=${1#--} ;;
*) fail "usage: run.sh [--demo | --install]" ;;
esac
say "$network" | grep -qxE '127(\.[0-9]{1,3}){2}' ||
    fail "PROCONSUL_NETWORK must be the first three numbers of a loopback address, such as 127.0.9"

# The log is not in build/, so that --install leaves nothing there that belongs to root.
install_log=$(mktemp) || exit 1
[ "$mode" = servers ] || install_command="sh server/run.sh --install"
install_packages "$install_log" $(needed_packages) || {
    [ -s "$install_log" ] || rm "$install_log"
    exit 1
}
rm "$install_log"
[ "$mode" != install ] || exit 0

check_ports "$servers" "8300 8301 8302 8500 8600"
if [ "$mode" = demo ]; then
    [ -n "$(postgres_directory)" ] || fail "the demo needs PostgreSQL in /usr/lib/postgresql"
    check_ports "11 12 13 21" "8301 8500 8600"
    check_ports "11 12 13" "15432 18008"
fi
{ mkdir -p "$run" && [ -w "$run" ]; } ||
    fail "cannot write to $root/$run; if root created build, remove it or change its owner"
exec 9<"$run"
flock -n 9 || fail "another run.sh is using $root/$run; stop it first"
rm -rf "${run:?}"/*
{ chmod 700 "$run" && mkdir "$run/common"; } || fail "cannot make $root/$run private"
[ -n "${PROCONSUL_BINARY:-}" ] || build
[ "$mode" != demo ] || write_access_settings

trap stop_all EXIT
trap 'exit 130' INT TERM HUP PIPE
start_servers
wait_for_leader
if [ "$mode" = demo ]; then
    start_demo
else
    suggest_commands
fi

# Run until Ctrl-C, or until a server or the demo fails.
while [ -z "$demo_pid" ] || kill -0 "$demo_pid" 2>/dev/null; do
    sleep 0.5
    check_servers
done
exit 1
