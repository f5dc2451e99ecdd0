#!/bin/sh
# Replays the cases recorded from Consul 1.8.7 against Proconsul:
#   sh tests/conformance/run.sh [-v] [--quick] build/release/proconsul
# Each runner starts and stops its own servers with launcher.py. The last line of the output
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

output=$(mktemp "${TMPDIR:-/tmp}/conformance.XXXXXX")
trap 'rm -rf "$output" "$output".*' EXIT
trap 'exit 130' INT TERM

passed=0
failed=0
# count ARGUMENT...: runs tests/tally.py, prints its output and adds its counts to the totals.
# A failed case is retried once, alone.
count() {
    /usr/bin/python3 "$here/../tally.py" "$@" $verbose >"$output" 2>&1
    cat "$output"
    set -- $(tail -n 1 "$output")
    passed=$((passed + $1))
    failed=$((failed + $3))
}

# replay RUNNER ARGUMENT...
replay() {
    runner=$1
    shift
    count cases "$here/$runner" --binary "$binary" "$@"
}

# replay_acl MEMBERS ARGUMENT...: runs the ACL cases on a server whose "acl" block has MEMBERS.
replay_acl() {
    config='{"session_ttl_min": "5s", "acl": {"enabled": true, '"$1"'}}'
    shift
    replay run-http --config "$config" --wait 60 -j 1 "$@" "$here/http-acl"
}

replay run-http --config '{"session_ttl_min": "5s"}' --wait 60 -j 8 "$here/http" "$here/http-query"

if [ $quick = yes ]; then
    echo "NOT TESTED: other settings, ACLs, DNS, datacenters and the command line, because --quick leaves them out"
else
    # The cases that need other settings share one server.
    profile=$(python3 -c 'import json, sys; print(json.dumps(json.load(open(sys.argv[1]))["config"]))' \
        "$here/http/kv/config-kv-limit.json")
    replay run-http --config "$profile" --config-cases --wait 60 "$here/http"

    token=00000000-0000-4000-8000-0000000000aa
    tokens='"tokens": {"master": "'$token'", "agent": "'$token'", "agent_master": "'${token%aa}bb'"}'
    replay_acl '"default_policy": "deny", '"$tokens" --token $token "$here/http-query-acl"
    replay_acl '"enable_key_list_policy": true, '"$tokens" --token $token --config-cases --section allow
    replay_acl '"default_policy": "deny"' --config-cases --section bootstrap

    replay run-dns --dir "$here/dns-acl"
    replay run-dns
    replay run-dns --dir "$here/dns-query"
    replay run-cli

    # The tests mostly wait, so every class gets a process of its own.
    export PROCONSUL_BINARY="$binary"
    count pytest "$output.xml" -n 8 --dist loadscope "$here/test_datacenters.py"
fi

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
