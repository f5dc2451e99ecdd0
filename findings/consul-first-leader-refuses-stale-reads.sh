#!/bin/sh
# Consul 1.8.7 (Debian 11's package): ?stale reads are documented to work without a leader. However,
# a server that has always been the leader rejects them as soon as it stops accepting writes, for
# example while it leaves. It still has all the data, and serves a stale snapshot at the same time.
#
# Observed:
#   stale read: 500 No cluster leader
#   stale snapshot: 200
set -eu
dir=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
mkdir -p lists/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bullseye main" >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$dir/sources.list -o Dir::Etc::sourceparts=- -o Dir::State::lists=$dir/lists -o Dir::Cache=$dir"
$apt update 2>/dev/null
$apt download consul=1.8.7+dfsg1-2+b3 2>/dev/null
dpkg-deb -x consul_*.deb .
usr/bin/consul version | head -n 1

api=http://127.77.0.1:8500/v1
usr/bin/consul agent -server -bootstrap -node example -bind 127.77.0.1 -client 127.77.0.1 -data-dir data \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!
curl -fs --retry 30 --retry-all-errors --retry-delay 1 -X PUT -d value $api/kv/key >/dev/null
curl -s -X PUT $api/agent/leave &
timeout 60 sh -c "while curl -fs $api/kv/key >/dev/null; do sleep 0.1; done"
read="$(curl -s -o answer -w '%{http_code}' "$api/kv/key?stale") $(cat answer)"
snapshot=$(curl -s -o /dev/null -w '%{http_code}' "$api/snapshot?stale")
echo "stale read: $read"
echo "stale snapshot: $snapshot"
[ "$read" = "500 No cluster leader" ] && [ "$snapshot" = 200 ]
