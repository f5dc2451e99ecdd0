"""The part of the benchmark `growth` for the commands that work on a site directory."""
import base64
import hashlib
import hmac
import http.server
import json
import pathlib
import shutil
import threading

from growth_records import address_of, host
from growth_run import Part, with_command


def description(size):
    lines = []
    for number in range(100 * size):
        lines.append('host "%s" {\naddress = "%s"' % (host(number), address_of(number)))
        if number < 3:
            lines.append("server = true")
        elif number >= 3 + 60 * size:
            lines.append(
                'uses = ["pg%d", "pg%d"]' % tuple((number + n) % (20 * size) for n in (0, 1))
            )
        lines.append("}")
    for number in range(20 * size):
        hosts = json.dumps([host(3 + 3 * number + member) for member in range(3)])
        lines.append('cluster "pg%d" {\nhosts = %s\ndatabases = ["pg%d"]' % (number, hosts, number))
        lines.append('port = 5432\nconfigure_patroni = true\ntls = "required"\nfence = true\n}')
    return "\n".join(lines)


def create(run):
    """Returns the CPU time for a new site directory, with all its certificates."""
    directory = run.kept["directory"] = pathlib.Path(run.site.dir, "generated")
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    (directory / "description.hcl").write_text(description(run.size))
    figure = run.command_ms("site", "create", "-dir", directory)
    assert len(list(directory.glob("hosts/*/server-*.crt"))) == 60 * run.size
    return figure


def site_create(run):
    while True:
        yield create(run)


def site_generate(run):
    create(run)
    while True:
        yield run.command_ms("site", "generate", "-dir", run.kept["directory"])


def reports_of(directory):
    """Returns what doctor collects from hosts that have installed all their files."""
    key = base64.b64decode(json.loads((directory / "secrets.json").read_text())["gossip_key"])

    def digest(text):
        return hmac.new(key, text.encode(), "sha256").hexdigest()[:24]

    reports = {}
    for files in (directory / "hosts").iterdir():
        loaded, recorded = {}, []
        for path in files.iterdir():
            value = digest(hashlib.sha256(path.read_bytes()).hexdigest())
            recorded.append({"Path": path.name, "Digest": value, "State": "unchanged"})
            if path.suffix in (".hcl", ".pem"):
                loaded[path.name] = value
        reports[files.name] = {
            "Key": digest("key"),
            "Loaded": loaded,
            "Present": loaded,
            "Recorded": recorded,
        }
    return reports


def site_status(run):
    """A stand-in for the server sends the reports, because a thousand agents do not fit here."""
    create(run)
    body = json.dumps({"Files": reports_of(run.kept["directory"])}).encode()

    class Doctor(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with http.server.HTTPServer(("127.0.0.1", 0), Doctor) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = "-dir", run.kept["directory"], "-http-addr=%s:%d" % server.server_address
        try:
            while True:
                yield run.command_ms("site", "status", *options)
        finally:
            server.shutdown()


SITE_ROWS = {"site_create": site_create, "site_generate": site_generate, "site_status": site_status}
PARTS = {
    "site": Part(
        "A site directory with 100 hosts: three servers, 20 clusters with certificates and fences,"
        " and applications that use two clusters each. The CPU time is that of the command.",
        lambda run: None,
        # Releases without this command also lack the certificates.
        {name: with_command("site status", row) for name, row in SITE_ROWS.items()},
    ),
}
