#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with PostgreSQL 18.6: a failover slot is lost at a switchover,
# although PostgreSQL has synchronized it to the standby. Patroni treats it like any other slot that
# its configuration does not list, and drops it on both members.
#
# Observed:
#   before the switchover: [[('orders', False)], [('orders', True)]]
#   after the switchover:  [[], []]
set -eu

directory=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Patroni and Consul come from other releases, and PostgreSQL from conda-forge. Nothing is installed.
mkdir -p lists/partial partial
for release in trixie bullseye; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main"
done >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.0.7-3~deb13u1 python3-consul=1.5.5-1 consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --reinstall --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml &&
        CONDA_PKGS_DIRS="$directory/pkgs" micromamba create -qy -p "$directory/pg" -c conda-forge --always-copy postgresql=18.6
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PYTHONPATH="$directory/usr/lib/python3/dist-packages"
PATH=$directory/pg/bin:/usr/bin:/bin

usr/bin/consul agent -dev -node example -bind 127.77.13.1 -client 127.77.13.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

for n in 1 2; do
    cat >db-$n.yml <<YAML
scope: example
name: db-$n
consul: {host: "127.77.13.1:8500"}
restapi: {listen: "127.77.13.$n:8008", connect_address: "127.77.13.$n:8008"}
bootstrap:
  dcs:
    loop_wait: 2
    postgresql:
      parameters: {wal_level: logical, hot_standby_feedback: "on", sync_replication_slots: "on"}
postgresql:
  listen: 127.77.13.$n:15432
  connect_address: 127.77.13.$n:15432
  data_dir: $directory/data-$n
  pgpass: $directory/pgpass-$n
  pg_hba: ["host all,replication all all trust"]
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: ""}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
YAML
done

# PostgreSQL does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi

${user:-} timeout 400 python3 -B -s - <<'PYTHON'
import contextlib, json, subprocess, sys, time, urllib.request

import psycopg2
from patroni.version import __version__

SLOTS = "SELECT slot_name, synced FROM pg_replication_slots WHERE failover AND NOT temporary"


def sql(member, statement):
    """Returns the rows, or None if the database is not available."""
    with contextlib.suppress(psycopg2.OperationalError):
        connection = psycopg2.connect(host="127.77.13.%d" % member, port=15432, user="postgres")
        with contextlib.closing(connection):
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()


def wait(member, statement):
    deadline = time.monotonic() + 90
    while not sql(member, statement):
        assert time.monotonic() < deadline, statement
        time.sleep(0.2)


def start(stack, member):
    command = [sys.executable, "-m", "patroni", "db-%d.yml" % member]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.terminate)


with contextlib.ExitStack() as stack:
    start(stack, 1)
    wait(1, "SELECT FROM pg_roles WHERE rolname = 'replicator'")
    start(stack, 2)
    wait(1, "SELECT FROM pg_stat_replication WHERE state = 'streaming'")
    time.sleep(10)  # Patroni also reads the list of slots just after it has created a member's.
    sql(1, "SELECT pg_create_logical_replication_slot('orders', 'test_decoding', failover => true)")
    for _ in range(90):  # The copy becomes permanent only while the slot is in use.
        sql(1, "SELECT pg_log_standby_snapshot(), pg_logical_slot_get_changes('orders', NULL, NULL)")
        if sql(2, SLOTS):
            break
        time.sleep(1)
    time.sleep(5)  # Patroni publishes the state of the standby.
    before = [sql(member, SLOTS) for member in (1, 2)]
    body = json.dumps({"leader": "db-1", "candidate": "db-2"}).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open("http://127.77.13.1:8008/switchover", body)
    wait(2, "SELECT FROM pg_stat_replication WHERE state = 'streaming'")
    time.sleep(10)
    after = [sql(member, SLOTS) for member in (1, 2)]

print("Patroni", __version__)
print("before the switchover:", before)
print("after the switchover: ", after)
sys.exit((before, after) != ([[("orders", False)], [("orders", True)]], [[], []]))
PYTHON
