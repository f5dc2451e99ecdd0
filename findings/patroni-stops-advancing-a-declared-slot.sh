#!/bin/sh
# Patroni 4.1.5 (Debian testing's package) with PostgreSQL 17.10: a replica's copy of a logical slot
# that is declared in "slots" stops advancing once the subscription has failover = true. The copy
# itself lacks that option. A switchover therefore leaves a subscription with the option on a slot
# without it.
#
# Patroni's page "Dynamic Configuration Settings" says that the copies of declared slots advance
# every loop_wait seconds. The release notes of 4.1.0 say that Patroni leaves slots alone that were
# created with the option. Neither says what becomes of a declared slot that gains it later.
#
# Observed:
#   the copy advances with failover = false: True
#   the copy advances with failover = true:  False
#   option of (subscription, primary's slot) before the switchover: [(True, True)]
#   option of (subscription, primary's slot) after the switchover:  [(True, False)]
#   option of (subscription, primary's slot) when set again:        [(True, True)]
set -eu

directory=$(mktemp -d)
trap 'kill -9 ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Patroni and Consul come from other releases, and PostgreSQL from conda-forge. Nothing is installed.
mkdir -p lists/partial partial
for release in forky trixie bullseye; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main"
done >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.1.5-2 python3-consul=1.5.5-1 consul=1.8.7+dfsg1-2+b3 &&
        apt-get install -qq --yes --download-only --reinstall --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml &&
        CONDA_PKGS_DIRS="$directory/pkgs" micromamba create -qy -p "$directory/pg" -c conda-forge --always-copy postgresql=17.10
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PYTHONPATH="$directory/usr/lib/python3/dist-packages"
PATH=$directory/pg/bin:/usr/bin:/bin

usr/bin/consul agent -dev -node example -bind 127.77.42.1 -client 127.77.42.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

for n in 1 2; do
    cat >db-$n.yml <<YAML
scope: example
name: db-$n
consul: {host: "127.77.42.1:8500"}
restapi: {listen: "127.77.42.$n:8008", connect_address: "127.77.42.$n:8008"}
bootstrap:
  dcs:
    ttl: 120
    loop_wait: 2
    retry_timeout: 30
    slots: {orders: {type: logical, database: postgres, plugin: pgoutput}}
    postgresql: {parameters: {wal_level: logical}}
postgresql:
  listen: 127.77.42.$n:15432
  connect_address: 127.77.42.$n:15432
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

${user:-} timeout 600 python3 -B -s - <<'PYTHON'
import contextlib, json, subprocess, sys, time, urllib.request

import psycopg2
from patroni.version import __version__

SOURCE = "host=127.77.42.1,127.77.42.2 port=15432 user=postgres dbname=postgres target_session_attrs=primary"
SLOT = "SELECT FROM pg_replication_slots WHERE slot_name = 'orders'"
OPTIONS = "SELECT subfailover, failover FROM pg_subscription JOIN pg_replication_slots ON slot_name = subslotname"
STREAMING = "SELECT FROM pg_stat_replication WHERE application_name LIKE 'db-_' AND state = 'streaming'"


def sql(member, statement, database="postgres"):
    connection = psycopg2.connect(host="127.77.42.%d" % member, port=15432, user="postgres", dbname=database)
    with contextlib.closing(connection):
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description is not None else None


def within(seconds, member, statement):
    """Returns whether the statement finds a row in time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(psycopg2.OperationalError):
            if sql(member, statement):
                return True
        time.sleep(1)
    return False


def start(stack, member):
    command = [sys.executable, "-m", "patroni", "db-%d.yml" % member]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.terminate)


def copy_advances():
    """Moves the primary's slot, and gives the replica 15 cycles to follow."""
    ((position,),) = sql(1, "INSERT INTO orders VALUES (1) RETURNING pg_current_wal_insert_lsn()")
    passed = SLOT + " AND confirmed_flush_lsn > '%s'" % position
    assert within(90, 1, passed)
    assert within(90, 2, "SELECT WHERE pg_last_wal_replay_lsn() > '%s'" % position)
    return within(30, 2, passed)


def set_failover(member):
    sql(member, "ALTER SUBSCRIPTION orders DISABLE", "subscriber")
    assert within(90, member, SLOT + " AND NOT active")
    assert within(90, member, "SELECT FROM pg_stat_subscription WHERE pid IS NULL")
    sql(member, "ALTER SUBSCRIPTION orders SET (failover = true)", "subscriber")
    sql(member, "ALTER SUBSCRIPTION orders ENABLE", "subscriber")


with contextlib.ExitStack() as stack:
    start(stack, 1)
    assert within(90, 1, "SELECT FROM pg_roles WHERE rolname = 'replicator'")
    sql(1, "CREATE TABLE orders (n int); CREATE PUBLICATION orders FOR TABLE orders")
    sql(1, "CREATE DATABASE subscriber")
    sql(1, "CREATE TABLE orders (n int)", "subscriber")
    assert within(90, 1, SLOT)
    options = "WITH (create_slot = false, copy_data = false)"
    sql(1, "CREATE SUBSCRIPTION orders CONNECTION '%s' PUBLICATION orders %s" % (SOURCE, options), "subscriber")
    start(stack, 2)
    assert within(120, 2, SLOT) and within(90, 1, STREAMING)

    without_option = copy_advances()
    set_failover(1)
    with_option = copy_advances()
    before = sql(1, OPTIONS)

    body = json.dumps({"leader": "db-1", "candidate": "db-2"}).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open("http://127.77.42.1:8008/switchover", body)
    assert within(90, 2, STREAMING) and within(90, 2, SLOT + " AND active")
    after = sql(2, OPTIONS)
    set_failover(2)
    again = sql(2, OPTIONS)

print("Patroni", __version__)
print("the copy advances with failover = false:", without_option)
print("the copy advances with failover = true: ", with_option)
print("option of (subscription, primary's slot) before the switchover:", before)
print("option of (subscription, primary's slot) after the switchover: ", after)
print("option of (subscription, primary's slot) when set again:       ", again)
expected = (True, False, [(True, True)], [(True, False)], [(True, True)])
sys.exit((without_option, with_option, before, after, again) != expected)
PYTHON
