#!/bin/sh
# Replays the cases recorded from Consul 1.8.7 against Proconsul:
#   sh tests/conformance/run.sh [-v] [--quick] build/release/proconsul
# The script starts and stops its own servers on free loopback ports. The last line of its output
# is the total, "N passed, M failed".
set -u

here=$(cd "$(dirname "$0")" && pwd)
quick=no
verbose=
while [ $# -gt 1 ]; do
    case $1 in
    -v) verbose=-v ;;
    --quick) quick=yes ;;
    *) echo "usage: run.sh [-v] [--quick] BINARY" >&2; exit 2 ;;
    esac
    shift
done
binary=${1:?usage: run.sh [-v] [--quick] BINARY}

work=$(mktemp -d "${TMPDIR:-/tmp}/conformance.XXXXXX")
server_pid=
stop_server() {
    if [ -n "$server_pid" ]; then
        kill "$server_pid" 2>/dev/null
        wait "$server_pid" 2>/dev/null
        server_pid=
    fi
}
clean_up() {
    stop_server
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# start_server NAME JSON: starts a server with the extra configuration JSON, and sets $addr.
start_server() {
    addr=$(python3 - "$work" "$1" "$2" <<'PY'
import json, random, socket, sys
work, name, extra = sys.argv[1:]

def free_port():
    """Returns a free port below the ephemeral range, so that no client socket can take it first."""
    while True:
        port = random.randint(20000, 28000)
        tcp, udp = socket.socket(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            continue
        sockets.append((tcp, udp))
        return port

sockets = []
http, dns, server, serf = (free_port() for _ in range(4))
config = {"server": True, "bootstrap": True, "bind_addr": "127.0.0.1", "log_level": "debug",
          "data_dir": "%s/%s" % (work, name),
          "ports": {"http": http, "dns": dns, "server": server, "serf_lan": serf}}
config.update(json.loads(extra))
with open("%s/%s.json" % (work, name), "w") as f:
    json.dump(config, f)
print("127.0.0.1:%d" % http)
PY
    )
    "$binary" agent -config-file "$work/$1.json" >"$work/$1.log" 2>&1 &
    server_pid=$!
}

passed=0
failed=0
# replay RUNNER ARGUMENT...: runs a runner, prints its output and adds its counts to the totals.
# A failed case is retried once, alone.
replay() {
    python3 "$here/../tally.py" cases "$@" $verbose >"$work/out" 2>&1
    cat "$work/out"
    set -- $(tail -n 1 "$work/out")
    passed=$((passed + $1))
    failed=$((failed + $3))
}

# check_server NAME: if the server has died, counts a failure and prints the end of its log.
check_server() {
    if ! kill -0 "$server_pid" 2>/dev/null; then
        echo "FAIL the server exited unexpectedly:"
        tail -n 20 "$work/$1.log"
        failed=$((failed + 1))
    fi
}

# replay_acl NAME MEMBERS ARGUMENT...: runs the ACL cases on a server whose "acl" block has MEMBERS.
replay_acl() {
    name=$1
    start_server "$name" '{"session_ttl_min": "5s", "acl": {"enabled": true, '"$2"'}}'
    shift 2
    replay "$here/run-http" --addr "$addr" --wait 60 -j 1 "$@" "$here/http-acl"
    check_server "$name"
    stop_server
}

# --- HTTP ---
start_server main '{"session_ttl_min": "5s"}'
replay "$here/run-http" --addr "$addr" --wait 60 -j 8 "$here/http" "$here/http-query"
check_server main
stop_server

if [ $quick = no ]; then
    # The cases that need other settings share one server.
    profile=$(python3 -c 'import json, sys; print(json.dumps(json.load(open(sys.argv[1]))["config"]))' \
        "$here/http/kv/config-kv-limit.json")
    start_server profile "$profile"
    replay "$here/run-http" --config-cases --addr "$addr" --wait 60 "$here/http"
    check_server profile
    stop_server

    # --- with ACLs ---
    token=00000000-0000-4000-8000-0000000000aa
    tokens='"tokens": {"master": "'$token'", "agent": "'$token'", "agent_master": "'${token%aa}bb'"}'
    replay_acl deny '"default_policy": "deny", '"$tokens" --token $token "$here/http-query-acl"
    replay_acl allow '"enable_key_list_policy": true, '"$tokens" --token $token --config-cases --section allow
    replay_acl bootstrap '"default_policy": "deny"' --config-cases --section bootstrap
    replay "$here/run-dns" --binary "$binary" --dir "$here/dns-acl"

    # --- DNS: the runner starts its servers itself ---
    replay "$here/run-dns" --binary "$binary"
    replay "$here/run-dns" --binary "$binary" --dir "$here/dns-query"

    # --- several datacenters ---
    replay "$here/run-datacenters" --binary "$binary"

    # --- command line ---
    replay "$here/run-cli" --binary "$binary"
fi

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
