#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with Consul 1.8.7 (Debian 11's): a primary can stay writable
# for longer than its ttl, although ttl >= loop_wait + 2 * retry_timeout, as the manual requires.
# If Consul falls silent while Patroni drops a synchronous standby, Patroni retries three
# requests in turn: the write of the sync key, the renewal, and the next cycle's read.
#
# A proxy stops responding at the first write of the sync key after the standby has stopped.
#
# Observed, with a ttl of 30, a loop_wait of 3 and a retry_timeout of 10:
#   writable for 33.2 s after the last renewal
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

usr/bin/consul agent -dev -node example -bind 127.77.14.1 -client 127.77.14.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

for n in 1 2; do
    cat >db-$n.yml <<YAML
scope: example
name: db-$n
consul: {host: "127.77.14.$n:8501", register_service: true}
restapi: {listen: "127.77.14.$n:8008", connect_address: "127.77.14.$n:8008"}
bootstrap:
  dcs: {ttl: 30, loop_wait: 3, retry_timeout: 10, synchronous_mode: true}
postgresql:
  listen: 127.77.14.$n:15432
  connect_address: 127.77.14.$n:15432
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
import contextlib, select, socket, socketserver, subprocess, sys, threading, time

import psycopg2
from patroni.version import __version__

armed, silent, renewals = threading.Event(), threading.Event(), []


class Proxy(socketserver.BaseRequestHandler):
    def handle(self):
        client = self.request
        from_primary = client.getsockname()[0] == "127.77.14.1"
        with contextlib.suppress(OSError), socket.create_connection(("127.77.14.1", 8500)) as consul:
            while data := (source := select.select([client, consul], [], [])[0][0]).recv(65536):
                if armed.is_set() and data.startswith(b"PUT /v1/kv/service/example/sync"):
                    silent.set()
                if from_primary and silent.is_set():
                    continue
                if from_primary and data.startswith(b"PUT /v1/session/renew/"):
                    renewals.append(time.monotonic())
                (consul if source is client else client).sendall(data)


def sql(member, statement):
    """Returns the rows, or None if the database is not available."""
    with contextlib.suppress(psycopg2.OperationalError):
        connection = psycopg2.connect(host="127.77.14.%d" % member, port=15432, user="postgres")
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
    return process


socketserver.ThreadingTCPServer.daemon_threads = socketserver.TCPServer.allow_reuse_address = True
for member in (1, 2):
    server = socketserver.ThreadingTCPServer(("127.77.14.%d" % member, 8501), Proxy)
    threading.Thread(target=server.serve_forever, daemon=True).start()

with contextlib.ExitStack() as stack:
    start(stack, 1)
    wait(1, "SELECT FROM pg_roles WHERE rolname = 'replicator'")
    standby = start(stack, 2)
    wait(1, "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'")
    time.sleep(10)  # Patroni records the standby in the sync key.
    armed.set()
    standby.terminate()
    assert silent.wait(60)
    while sql(1, "SELECT WHERE NOT pg_is_in_recovery()"):
        time.sleep(0.2)
    seconds = time.monotonic() - renewals[-1]
    silent.clear()
    armed.clear()

print("Patroni", __version__)
print("writable for %.1f s after the last renewal" % seconds)
sys.exit(seconds <= 30)
PYTHON
