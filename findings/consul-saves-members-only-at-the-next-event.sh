#!/bin/sh
# Consul 1.8.7 (Debian 11's package): an agent saves the members in serf/local.snapshot, to rejoin
# them after a restart. No timer flushes that file. In a quiet pool, the members that an agent has
# found at its start are therefore missing from the file until some later event.
#
# Observed, for the member that the agent has joined:
#   listed by the agent: yes
#   saved after 20 s: no
#   saved after an unrelated user event: yes
set -eu
dir=$(mktemp -d)
trap 'kill -9 ${pids:-} 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
mkdir -p lists/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bullseye main" >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$dir/sources.list -o Dir::Etc::sourceparts=- -o Dir::State::lists=$dir/lists -o Dir::Cache=$dir"
$apt update 2>/dev/null
$apt download consul=1.8.7+dfsg1-2+b3 2>/dev/null
dpkg-deb -x consul_*.deb .
usr/bin/consul version | head -n 1

# start NAME ADDRESS OPTION...
start() {
    name=$1 address=$2
    shift 2
    usr/bin/consul agent -node $name -bind $address -client $address -data-dir $name "$@" \
        -hcl 'disable_update_check = true' >$name.log 2>&1 &
    pids="${pids:-} $!"
    curl -fs --retry 60 --retry-all-errors --retry-delay 1 -X PUT $address:8500/v1/kv/up >/dev/null
}

has_first() {
    if grep -q first; then echo yes; else echo no; fi
}

start first 127.77.1.1 -server -bootstrap
sleep 5 # The event that announces the leader must be over.
start second 127.77.1.2 -retry-join 127.77.1.1
sleep 20
listed=$(curl -fs 127.77.1.2:8500/v1/agent/members | has_first)
before=$(has_first <second/serf/local.snapshot)
curl -fs -X PUT 127.77.1.1:8500/v1/event/fire/unrelated >/dev/null
sleep 2
after=$(has_first <second/serf/local.snapshot)
echo "listed by the agent: $listed"
echo "saved after 20 s: $before"
echo "saved after an unrelated user event: $after"
[ "$listed $before $after" = "yes no yes" ]
