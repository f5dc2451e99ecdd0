#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with Consul 1.8.7 (Debian 11's): `patronictl pause --wait`
# announces that it waits for all nodes. When its time is up, it complains only about members that
# have rewritten their key since the request. It reports success if a member has written nothing,
# although that member's key says that it is not paused.
#
# The script runs the command's waiting step alone, and writes the keys with Patroni's client.
#
# Observed:
#   silent member: Success: cluster management is paused
#   active member: db-1 members didn't recognized pause state after 1 seconds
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
    $apt update && $apt download patroni=4.0.7-3~deb13u1 python3-consul=1.5.5-1 python3-ydiff consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
            python3-click python3-prettytable \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

usr/bin/consul agent -dev -node example -bind 127.77.31.1 -client 127.77.31.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

PYTHONPATH=usr/lib/python3/dist-packages timeout 120 /usr/bin/python3 -B -s - <<'PYTHON'
import contextlib, io, logging, sys

from patroni.ctl import wait_until_pause_is_applied
from patroni.dcs.consul import Consul
from patroni.postgresql.mpp import get_mpp
from patroni.version import __version__


def verdict():
    with contextlib.redirect_stdout(io.StringIO()) as output:
        wait_until_pause_is_applied(store, True, before)
    assert [member.data.get("pause") for member in store.get_cluster().members] == [None]
    return output.getvalue().splitlines()[-1]


logging.disable()
timing = {"ttl": 60, "loop_wait": 1, "retry_timeout": 10}
store = Consul({"scope": "example", "name": "db-1", "host": "127.77.31.1:8500", **timing}, get_mpp({}))
status = {"api_url": "http://192.0.2.1:8008/patroni", "role": "replica", "state": "running"}
assert store.set_config_value('{"loop_wait": 1}') and store.touch_member(status)
before = store.get_cluster()
assert store.set_config_value('{"loop_wait": 1, "pause": true}')
silent = verdict()
assert store.touch_member({**status, "xlog_location": 1000})
active = verdict()

print("Patroni", __version__)
print("silent member:", silent)
print("active member:", active)
sys.exit(not (silent.startswith("Success") and active.startswith("db-1")))
PYTHON
