#!/bin/sh
# The Consul client of Patroni 4.0.7 (Debian 13's package) retries status 500, but not 503 or 429, even
# with Retry-After. One such response fails the read of the cluster with ConsulError, which Patroni
# treats as an unreachable DCS. According to the manual (Dynamic Configuration Settings), a DCS problem
# that is shorter than retry_timeout does not demote the leader.
#
# The script runs Patroni's client alone. A small HTTP server fails one request and accepts the next.
#
# Observed, with retry_timeout = 10:
#   500: read succeeded, requests: 2
#   503: ConsulError, requests: 1
#   429: ConsulError, requests: 1
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download Patroni and its Consul library from Debian 13, and their dependencies from Debian 12. Unpack
# them without installing them.
mkdir -p lists/partial partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main" >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{
    $apt update && $apt download patroni=4.0.7-3~deb13u1 python3-consul=1.5.5-1 &&
        apt-get install -qq --yes --download-only --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
            python3-dateutil python3-psutil python3-psycopg2 python3-requests python3-urllib3 python3-yaml
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -B -s - <<'PYTHON'
import http.server, logging, sys, threading

from patroni.dcs.consul import Consul, ConsulError
from patroni.postgresql.mpp import get_mpp
from patroni.version import __version__


class Agent(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        """Creates a session."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200, b'{"ID": "00000000-0000-4000-8000-000000000001"}')

    def do_GET(self):
        """Fails the first read, and then returns the keys of a cluster."""
        server.reads += 1
        if server.reads == 1:
            self.respond(server.failure, b"try again")
        else:
            self.respond(200, b'[{"Key": "service/example/initialize", "Value": "MQ==", "ModifyIndex": 1}]')

    def respond(self, status, body):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header(*(("X-Consul-Index", "1") if status == 200 else ("Retry-After", "1")))
        self.end_headers()
        self.wfile.write(body)


server = http.server.HTTPServer(("127.77.3.1", 0), Agent)
threading.Thread(target=server.serve_forever, daemon=True).start()
logging.disable()
client = Consul({"host": "%s:%d" % server.server_address, "scope": "example", "name": "db-1",
                 "ttl": 30, "loop_wait": 10, "retry_timeout": 10}, get_mpp({}))

print("Patroni", __version__)
results = []
for status in 500, 503, 429:
    server.failure, server.reads = status, 0
    try:
        result = "read succeeded" if client.get_cluster().initialize == "1" else "wrong data"
    except ConsulError:
        result = "ConsulError"
    print(f"{status}: {result}, requests: {server.reads}")
    results.append((result, server.reads))
sys.exit(results != [("read succeeded", 2), ("ConsulError", 1), ("ConsulError", 1)])
PYTHON
