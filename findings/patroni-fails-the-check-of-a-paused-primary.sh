#!/bin/sh
# Patroni 4.1.5 (Debian testing's package) with PostgreSQL 15: if standby_cluster is set during a
# pause, the primary keeps its lock and accepts writes, but GET /primary returns status 503.
# /standby-leader does so too, so a load balancer finds the member in neither role. The check
# follows the configuration, while the pause holds back the demotion.
#
# Patroni's page "Patroni REST API" describes /primary as the check for a primary that has the
# leader lock. Neither that page nor the one about pausing mentions this exception.
#
# Observed (role, inserted row, and status of /leader, /primary and /standby-leader):
#   paused:                  ('primary', 1, 200, 200, 503)
#   standby_cluster set:     ('primary', 2, 200, 503, 503)
#   standby_cluster removed: ('primary', 3, 200, 200, 503)
set -eu

directory=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Patroni and Consul come from other releases, and the rest from Debian 12. Nothing is installed.
mkdir -p lists/partial partial
for release in forky trixie bullseye; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main"
done >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.1.5-2 python3-consul=1.5.5-1 consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --reinstall --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" postgresql-15 postgresql-client-15 \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PYTHONPATH="$directory/usr/lib/python3/dist-packages"
PATH=$directory/usr/lib/postgresql/15/bin:/usr/bin:/bin

usr/bin/consul agent -dev -node example -bind 127.77.41.1 -client 127.77.41.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

cat >patroni.yml <<YAML
scope: example
name: db-1
consul: {host: "127.77.41.1:8500"}
restapi: {listen: "127.77.41.1:8008", connect_address: "127.77.41.1:8008"}
bootstrap: {dcs: {ttl: 120, loop_wait: 2}}
postgresql:
  listen: 127.77.41.1:15432
  connect_address: 127.77.41.1:15432
  data_dir: $directory/data
  pgpass: $directory/pgpass
  pg_hba: ["host all,replication all all trust"]
  parameters: {unix_socket_directories: ""}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
YAML

# PostgreSQL does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi

${user:-} timeout 240 python3 -B -s - <<'PYTHON'
import contextlib, http.client, json, subprocess, sys

import psycopg2
from patroni.version import __version__


def request(method, path, body=None):
    connection = http.client.HTTPConnection("127.77.41.1", 8008)
    connection.request(method, path, body)
    response = connection.getresponse()
    return response.status, json.load(response)


def observe(change):
    """Changes the dynamic configuration, and looks at the member after five paused cycles."""
    assert request("PATCH", "/config", json.dumps(change))[0] == 200
    for _ in range(5):
        assert any(b"PAUSE: " in line for line in patroni.stderr)
    connection = psycopg2.connect(host="127.77.41.1", port=15432, user="postgres")
    with contextlib.closing(connection), connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS orders (n serial)")
        cursor.execute("INSERT INTO orders DEFAULT VALUES RETURNING n")
        (row,) = cursor.fetchone()
    checks = [request("GET", path)[0] for path in ("/leader", "/primary", "/standby-leader")]
    return request("GET", "/patroni")[1]["role"], row, *checks


command = [sys.executable, "-m", "patroni", "patroni.yml"]
with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as patroni:
    try:
        assert any(b"the leader with the lock" in line for line in patroni.stderr)
        paused = observe({"pause": True})
        standby = observe({"standby_cluster": {"host": "127.77.41.2", "port": 15432}})
        removed = observe({"standby_cluster": None})
    finally:
        patroni.terminate()
        patroni.wait()
        subprocess.run(["pg_ctl", "-sD", "data", "stop"])  # A paused Patroni leaves it running.

print("Patroni", __version__)
print("paused:                 ", paused)
print("standby_cluster set:    ", standby)
print("standby_cluster removed:", removed)
expected = [("primary", 1, 200, 200, 503), ("primary", 2, 200, 503, 503), ("primary", 3, 200, 200, 503)]
sys.exit([paused, standby, removed] != expected)
PYTHON
