#!/bin/sh
# Compares the keys in a copy of a server's old files with the site's keys. Run it as root in that
# copy, as "Lost writes" in recovery.md describes. It starts a server without a network there.
#
# The commands change the directory, so never run them on the original.

echo '[{"id": "'$(runuser -u consul -- cat node-id)'", "address": "127.0.0.1:8300"}]' |
  runuser -u consul -- tee raft/peers.json
env -i PATH="$PATH" unshare --net sh -c 'ip link set lo up; runuser -u consul -- sh -c "$0"' '
  proconsul agent -server -bind 127.0.0.1 -data-dir . > agent.log 2>&1 &
  timeout 60 sh -c "until proconsul kv export > old.json; do sleep 1; done"; kill $!; wait'
proconsul kv export | runuser -u consul -- diff old.json -
