#!/bin/sh
# Consul 1.8.7 (Debian 11's package): a new server syncs its Raft log before it acknowledges a write,
# but never syncs the file node-id. A power failure soon after the first start can therefore leave
# that file empty beside an intact log, and the server then exits with an error at every start.
#
# The script traces the system calls, and then empties the file in place of a power failure.
#
# Observed:
#   synced: raft.db
#   next start: failed to setup node ID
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

agent="usr/bin/consul agent -server -bootstrap -node example -bind 127.77.9.1 -client 127.77.9.1"
agent="$agent -data-dir data -hcl disable_update_check=true"
strace -Dfqqy -o calls -e signal=none -e trace=fsync,fdatasync,sync,syncfs $agent >log 2>&1 &
pid=$!
curl -fs --retry 60 --retry-all-errors --retry-delay 1 -X PUT -d value http://127.77.9.1:8500/v1/kv/key >/dev/null
kill -9 $pid
wait $pid 2>/dev/null || pid=
synced=$(grep -E 'sync(fs)?\(' calls | sed 's|>.*||; s|.*/||' | sort -u | xargs)

[ -s data/node-id ]
: >data/node-id
error=$(timeout 20 $agent 2>&1 | grep -o 'failed to setup node ID' || true)
echo "synced: $synced"
echo "next start: $error"
[ "$synced" = raft.db ] && [ -n "$error" ]
