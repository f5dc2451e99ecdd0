#!/bin/sh
# Patroni 4.0.7 with python3-consul 1.5.5 (Debian 13's packages) sends the token in CONSUL_HTTP_TOKEN,
# because the library reads that variable. However, it does not send the token when it creates its
# session, and stops sending it at all once it has reloaded an unchanged configuration. Patroni's
# manual does not mention the variable. A token in the setting consul.token is always sent.
#
# The script runs Patroni's client alone. A small HTTP server records the token of each request.
#
# Observed, for the session, a read, and a read after the reload:
#   consul.token: ['example', 'example', 'example']
#   CONSUL_HTTP_TOKEN: [None, 'example', None]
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
import http.server, os, sys, threading

from patroni.dcs.consul import Consul
from patroni.postgresql.mpp import get_mpp
from patroni.version import __version__


class Agent(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        """Creates a session."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(b'{"ID": "00000000-0000-4000-8000-000000000001"}')

    def do_GET(self):
        self.respond(b'[{"Key": "service/example/initialize", "Value": "MQ==", "ModifyIndex": 1}]')

    def respond(self, body):
        server.tokens.append(self.headers["X-Consul-Token"])
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Consul-Index", "1")
        self.end_headers()
        self.wfile.write(body)


def tokens_sent(**section):
    server.tokens = []
    section["host"] = "%s:%d" % server.server_address
    common = {"scope": "example", "name": "db-1", "ttl": 30, "loop_wait": 10, "retry_timeout": 10}
    client = Consul({**common, **section}, get_mpp({}))
    client.get_cluster()
    client.reload_config({**common, "consul": section})
    client.get_cluster()
    return server.tokens


server = http.server.HTTPServer(("127.77.4.1", 0), Agent)
threading.Thread(target=server.serve_forever, daemon=True).start()
os.environ.clear()
from_setting = tokens_sent(token="example")
os.environ["CONSUL_HTTP_TOKEN"] = "example"
from_environment = tokens_sent()

print("Patroni", __version__)
print("consul.token:", from_setting)
print("CONSUL_HTTP_TOKEN:", from_environment)
sys.exit((from_setting, from_environment) != (["example"] * 3, [None, "example", None]))
PYTHON
