#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with Consul 1.8.7 (Debian 11's): a new Patroni process that
# finds its own name in the leader key deletes that key, and acquires it in a second request. The
# lock is free in between, although the primary is healthy and its TTL has not expired. If another
# member takes the lock at that moment, update_leader() still reports success.
#
# The script runs Patroni's clients alone, and lets the replica try directly after the deletion.
#
# Observed:
#   the replica takes the lock: [True]
#   the primary's update succeeds: True
#   holder: db-2
set -eu

directory=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download Patroni and its Consul library from Debian 13, and their dependencies from Debian 12. Unpack
# them without installing them.
mkdir -p lists/partial partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main" >sources.list
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bullseye main" >>sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.0.7-3~deb13u1 python3-consul=1.5.5-1 consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

usr/bin/consul agent -dev -node example -bind 127.77.10.1 -client 127.77.10.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

PYTHONPATH=usr/lib/python3/dist-packages timeout 120 /usr/bin/python3 -B -s - <<'PYTHON'
import logging, sys

from patroni.dcs.consul import Consul
from patroni.postgresql.mpp import get_mpp
from patroni.version import __version__


def start(name):
    """Waits for the agent, and creates a session."""
    timing = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
    return Consul({"scope": "example", "name": name, "host": "127.77.10.1:8500", **timing}, get_mpp({}))


def delete_and_compete(*arguments, **options):
    result = delete(*arguments, **options)
    taken.append(replica.attempt_to_acquire_leader())
    return result


logging.disable()
assert start("db-1").attempt_to_acquire_leader()
restarted, replica, taken = start("db-1"), start("db-2"), []
delete, restarted._client.kv.delete = restarted._client.kv.delete, delete_and_compete
updated = restarted.update_leader(restarted.get_cluster(), None)
holder = replica.get_cluster().leader.name

print("Patroni", __version__)
print("the replica takes the lock:", taken)
print("the primary's update succeeds:", updated)
print("holder:", holder)
sys.exit((taken, updated, holder) != ([True], True, "db-2"))
PYTHON
