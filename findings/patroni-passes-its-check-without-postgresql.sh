#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with Consul 1.8.7 (Debian 11's): GET /primary keeps returning
# status 200 after PostgreSQL has stopped, although the body shows that Patroni cannot reach it.
# Patroni registers this URL as the primary's health check, so the check cannot date an outage.
#
# The script stops PostgreSQL cleanly between two cycles of Patroni's loop.
#
# Observed:
#   /primary: (200, 'unknown')
#   /health: (503, 'unknown')
set -eu

directory=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Patroni and Consul come from other releases, and the rest from Debian 12. Nothing is installed.
mkdir -p lists/partial partial
for release in trixie bullseye; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main"
done >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.0.7-3~deb13u1 python3-consul=1.5.5-1 consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --reinstall --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" postgresql-15 postgresql-client-15 \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PYTHONPATH="$directory/usr/lib/python3/dist-packages"
PATH=$directory/usr/lib/postgresql/15/bin:/usr/bin:/bin

usr/bin/consul agent -dev -node example -bind 127.77.11.1 -client 127.77.11.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

cat >patroni.yml <<YAML
scope: example
name: db-1
consul: {host: "127.77.11.1:8500"}
restapi: {listen: "127.77.11.1:8008", connect_address: "db-1.example:8008"}
bootstrap: {dcs: {ttl: 120, loop_wait: 30}}
postgresql:
  listen: 127.77.11.1:15432
  connect_address: db-1.example:15432
  data_dir: $directory/data
  pgpass: $directory/pgpass
  pg_hba: [host all all all trust]
  parameters: {unix_socket_directories: $directory}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
YAML

# PostgreSQL does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi

${user:-} timeout 180 python3 -B -s - <<'PYTHON'
import http.client, json, subprocess, sys

from patroni.version import __version__


def get(path):
    connection = http.client.HTTPConnection("127.77.11.1", 8008)
    connection.request("GET", path)
    response = connection.getresponse()
    return response.status, json.load(response)["state"]


command = [sys.executable, "-m", "patroni", "patroni.yml"]
with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as patroni:
    try:
        assert any(b"the leader with the lock" in line for line in patroni.stderr)
        assert get("/primary") == get("/health") == (200, "running")
        subprocess.run(["pg_ctl", "-sD", "data", "stop"], check=True)
        primary, health = get("/primary"), get("/health")
    finally:
        patroni.terminate()
        patroni.communicate()

print("Patroni", __version__)
print("/primary:", primary)
print("/health:", health)
sys.exit((primary, health) != ((200, "unknown"), (503, "unknown")))
PYTHON
