#!/bin/sh
# HAProxy 2.6.12 does not apply `on-marked-down shutdown-sessions` when the A record of a server
# changes. It gives the server the new address without marking it down, so open sessions stay at an
# address that it no longer checks. If the target of an SRV record changes, it closes them.
#
# Observed, after both names have moved from 127.77.12.1 to 127.77.12.2:
#   A: the old session reaches 127.77.12.1
#   SRV: the old session reaches nothing
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
    haproxy=2.6.12-1+deb12u4 dnsmasq-base >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH
PATH=$directory/usr/sbin:/usr/bin:/bin

cat >haproxy.cfg <<'CONFIG'
global
    maxconn 20
resolvers dns
    nameserver one 127.77.12.9:5353
defaults
    mode tcp
    timeout connect 5s
    timeout client 5m
    timeout server 5m
    default-server check on-marked-down shutdown-sessions resolvers dns resolve-prefer ipv4 init-addr none
listen a
    bind 127.77.12.9:5001
    server-template db 1 primary.example:5000
listen srv
    bind 127.77.12.9:5002
    server-template db 1 _db._tcp.example
CONFIG

haproxy -v | head -n 1
timeout 180 python3 - <<'PYTHON'
import contextlib, socket, socketserver, subprocess, sys, threading, time

OLD, NEW, PROXY = "127.77.12.1", "127.77.12.2", "127.77.12.9"
PORTS = {"A": 5001, "SRV": 5002}


class Backend(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError):
            while self.request.recv(1):
                self.request.sendall(self.request.getsockname()[0].encode())


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def name_server(host, address):
    return running(
        "dnsmasq", "-dC/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces", "--port=5353",
        "--listen-address=" + PROXY, "--local=/example/", "--host-record=primary.example," + address,
        "--host-record=%s,%s" % (host, address), "--srv-host=_db._tcp.example,%s,5000,1,1" % host,
    )


def reaches(session):
    with contextlib.suppress(OSError):
        session.sendall(b"?")
        return session.recv(100).decode() or "nothing"
    return "nothing"


def session_at(address, port):
    while True:
        time.sleep(0.5)
        with contextlib.suppress(OSError):
            session = socket.create_connection((PROXY, port))
            if reaches(session) == address:
                return session


socketserver.ThreadingTCPServer.daemon_threads = socketserver.TCPServer.allow_reuse_address = True
for address in (OLD, NEW):
    server = socketserver.ThreadingTCPServer((address, 5000), Backend)
    threading.Thread(target=server.serve_forever, daemon=True).start()

with running("haproxy", "-db", "-f", "haproxy.cfg"):
    with name_server("db-1.example", OLD):
        sessions = {kind: session_at(OLD, port) for kind, port in PORTS.items()}
    with name_server("db-2.example", NEW):
        for port in PORTS.values():
            session_at(NEW, port)
        time.sleep(10)
        found = {kind: reaches(session) for kind, session in sessions.items()}

for kind, address in found.items():
    print("%s: the old session reaches %s" % (kind, address))
sys.exit(found != {"A": OLD, "SRV": "nothing"})
PYTHON
