#!/bin/sh
# A replica of Patroni 4.0.7 (Debian 13's package) waits for its next cycle with a blocking query on
# Consul's leader key. If that query fails, Patroni repeats it without a pause and logs a traceback each
# time, until less than a second of the wait remains. An ordinary read backs off after the same error.
#
# The script runs Patroni's client alone. A small HTTP server responds to reads with status 500, as a
# Consul agent does when it cannot connect to the Raft leader. Each call returns within about 3 s.
#
# Observed (the numbers vary):
#   read: requests: 4, tracebacks: 1
#   watch: requests: 1975, tracebacks: 1975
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
import contextlib, http.server, logging, sys, threading

from patroni.dcs.consul import Consul, ConsulError
from patroni.postgresql.mpp import get_mpp
from patroni.version import __version__

counts = {"requests": 0, "tracebacks": 0}


class Agent(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        """Creates a session."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200, b'{"ID": "00000000-0000-4000-8000-000000000001"}')

    def do_GET(self):
        counts["requests"] += 1
        self.respond(500, b"the leader is unreachable")

    def respond(self, status, body):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class TracebackCounter(logging.Handler):
    def emit(self, record):
        counts["tracebacks"] += bool(record.exc_info)


def measure(name, call):
    """Runs the call, and returns the numbers of its requests and of its logged tracebacks."""
    counts.update(requests=0, tracebacks=0)
    with contextlib.suppress(ConsulError):
        call()
    print(f"{name}: requests: {counts['requests']}, tracebacks: {counts['tracebacks']}")
    return counts["requests"], counts["tracebacks"]


server = http.server.HTTPServer(("127.77.4.1", 0), Agent)
threading.Thread(target=server.serve_forever, daemon=True).start()
logging.getLogger().addHandler(TracebackCounter())
client = Consul({"host": "%s:%d" % server.server_address, "scope": "example", "name": "db-1",
                 "ttl": 30, "loop_wait": 10, "retry_timeout": 3}, get_mpp({}))
client.watch(None, 0)  # The first watch of a new client returns without a request.

print("Patroni", __version__)
reads, _ = measure("read", client.get_cluster)
watches, tracebacks = measure("watch", lambda: client.watch(1, 3))
sys.exit(not (1 < reads < 10 and watches > 5 * reads and tracebacks == watches))
PYTHON
