#!/bin/sh
# Patroni 4.0.7 (Debian 13's package) with Consul 1.8.7 (Debian 11's): in failsafe_mode, a replica
# does not take a free leader lock while any primary responds at the former primary's address. That
# primary may belong to another cluster, as when a container receives a reused address. Its response
# states its own scope and name, which the replica ignores.
#
# Observed:
#   promoted within 20 s of a free lock: False
#   the replica logged: Primary (db-1) is still alive
#   promoted after the other cluster had stopped: True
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

usr/bin/consul agent -dev -node example -bind 127.77.31.1 -client 127.77.31.1 \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!

# configure SCOPE NAME NUMBER
configure() {
    cat >"$2.yml" <<YAML
scope: $1
name: $2
consul: {host: "127.77.31.1:8500"}
restapi: {listen: "127.77.31.$3:8008", connect_address: "127.77.31.$3:8008"}
bootstrap:
  dcs: {ttl: 30, loop_wait: 3, retry_timeout: 10, failsafe_mode: true}
  initdb: [no-sync]
postgresql:
  listen: 127.77.31.$3:15432
  connect_address: 127.77.31.$3:15432
  data_dir: $directory/data-$2
  pgpass: $directory/pgpass-$2
  pg_hba: ["host all,replication all all trust"]
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: ""}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
YAML
}
configure example db-1 1
configure example db-2 2
configure unrelated other-1 1

# PostgreSQL does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi

${user:-} timeout 600 python3 -B -s - <<'PYTHON'
import contextlib, pathlib, signal, subprocess, sys, time, urllib.request

from patroni.version import __version__

KEYS = "1:8500/v1/kv/service/example/"


def get(url):
    """Returns the body of a successful response, and otherwise an empty string."""
    with contextlib.suppress(OSError):
        return urllib.request.urlopen("http://127.77.31." + url, timeout=2).read().decode()
    return ""


def within(seconds, condition):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True


def start(stack, name):
    log = stack.enter_context(open(name + ".log", "w"))
    command = [sys.executable, "-m", "patroni", name + ".yml"]
    process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
    stack.callback(process.terminate)
    stack.callback(process.send_signal, signal.SIGCONT)
    return process


with contextlib.ExitStack() as stack:
    primary = start(stack, "db-1")
    assert within(90, lambda: get("1:8008/primary"))
    replica = start(stack, "db-2")
    assert within(90, lambda: get("2:8008/replica") and "db-2" in get(KEYS + "failsafe?raw"))

    # The replica is paused only so that the address changes hands before it looks at the lock.
    replica.send_signal(signal.SIGSTOP)
    primary.terminate()
    primary.wait()
    other = start(stack, "other-1")
    assert within(90, lambda: '"unrelated"' in get("1:8008/primary"))
    assert within(90, lambda: not get(KEYS + "leader?raw"))
    replica.send_signal(signal.SIGCONT)

    promoted_beside_other = within(20, lambda: get("2:8008/primary"))
    deferred = "Primary (db-1) is still alive" in pathlib.Path("db-2.log").read_text()
    other.terminate()
    other.wait()
    promoted_afterwards = within(60, lambda: get("2:8008/primary"))

print("Patroni", __version__)
print("promoted within 20 s of a free lock:", promoted_beside_other)
if deferred:
    print("the replica logged: Primary (db-1) is still alive")
print("promoted after the other cluster had stopped:", promoted_afterwards)
sys.exit((promoted_beside_other, deferred, promoted_afterwards) != (False, True, True))
PYTHON
