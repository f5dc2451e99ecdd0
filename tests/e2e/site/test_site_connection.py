"""Tests where `site remove`, `revoke` and `reissue` send the directory's management token. Unless
the operator names a token, only a server with a server's certificate from the site's CA gets it."""
import contextlib
import errno
import http.server
import os
import ssl
import threading

import pytest

from generated import generated_site
from harness import BINARY, run_program, wait_for
from harness.acl import known
from harness.topics.site_files import succeed, tree

pytestmark = pytest.mark.default

SERVER, STRANGER, HTTPS_PORT = "127.0.0.2", "127.0.0.9", 8501
COMMANDS = ["remove -dry-run db2", "reissue monitoring", "revoke -unused"]


def run(directory, words, **variables):
    env = {name: value for name, value in os.environ.items() if "CONSUL_" not in name}
    return run_program([BINARY, "site", *words.split()], cwd=directory, env=env | variables)


@contextlib.contextmanager
def impostor(address, port, context=None):
    """Claims to be a server with a leader. Yields the list of the tokens that it has received."""
    tokens = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            tokens.append(self.headers.get("X-Consul-Token"))
            body = b'"127.0.0.2:8300"'
            self.send_response_only(200 if self.path == "/v1/status/leader" else 500)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_PUT = do_DELETE = do_GET

    with http.server.HTTPServer((address, port), Handler) as server:
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield tokens
        finally:
            server.shutdown()


def create(directory):
    """Creates a site directory, and returns its management token."""
    succeed(directory, "create -server s1=%s -database db1,db2 -scope shop" % SERVER)
    return (directory / "site/management.token").read_text().strip()


def certified(directory, name):
    """Returns a TLS context with a certificate for `name` and the server's address, which the CA of
    the site in `directory` has signed."""
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        " -out cert.pem -CA site/ca.pem -CAkey site/ca-key.pem -subj /CN=%s"
        " -addext subjectAltName=DNS:%s,IP:%s" % (name, name, SERVER)
    )
    run_program(command.split(), cwd=directory, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    return context


def expect_refusals(directory, words):
    """Runs the command with each way to give a plain address. Each run must ask for a token."""
    address = STRANGER + ":8500"
    for done in (
        run(directory, words),
        run(directory, words, CONSUL_HTTP_ADDR=address),
        run(directory, words + " -http-addr=" + address),
        run(directory, words + " -http-addr=http://" + address),
    ):
        assert done.returncode == 1 and "-token-file" in done.stderr


@pytest.mark.parametrize("words", COMMANDS)
def test_the_token_is_never_sent_without_tls(tmp_path, words):
    token, address = create(tmp_path), STRANGER + ":8500"
    before = tree(tmp_path)
    with impostor(STRANGER, 8500) as configured:
        with impostor(SERVER, HTTPS_PORT) as plain:
            expect_refusals(tmp_path, words)
        assert not configured + plain and tree(tmp_path) == before

        assert "Error loading token file" in run(tmp_path, words + " -token-file=none").stderr
        run(tmp_path, words + " -token-file=site/management.token", CONSUL_HTTP_ADDR=address)
        assert configured == [token]


def test_the_token_is_never_sent_to_the_default_address(tmp_path):
    create(tmp_path)
    try:
        with impostor("127.0.0.1", 8500) as tokens:
            for words in COMMANDS:
                expect_refusals(tmp_path, words)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        pytest.skip("because another program, such as the demo, uses 127.0.0.1:8500")
    assert not tokens


def test_only_a_servers_certificate_from_the_sites_ca_gets_the_token(tmp_path):
    token, other = create(tmp_path), tmp_path / "other"
    other.mkdir()
    create(other)
    other_ca = str(other / "site/ca.pem")
    lax = {"CONSUL_HTTP_SSL_VERIFY": "false", "CONSUL_CACERT": other_ca, "SSL_CERT_FILE": other_ca}
    for signer, name in (
        (other, "server.dc1.consul"),
        (tmp_path, "client.dc1.consul"),
        (tmp_path, "server.dc2.consul"),
    ):
        with impostor(SERVER, HTTPS_PORT, certified(signer, name)) as tokens:
            for options in ("", "-ca-file=" + other_ca, "-tls-server-name=" + name):
                words = "reissue operator " + options
                assert run(tmp_path, words, CONSUL_TLS_SERVER_NAME=name, **lax).returncode == 1
        assert not tokens

    with impostor(SERVER, HTTPS_PORT, certified(tmp_path, "server.dc1.example")) as tokens:
        run(tmp_path, "reissue operator -tls-server-name=server.dc1.example")
    assert tokens == [None, token]


def test_the_commands_find_a_server_by_themselves():
    with generated_site(3) as site:
        dead, site.server, _ = site.servers
        directory, old = site.path.parent, site.read("monitoring.token")
        dead.kill()
        (site.path / "ca.pem").unlink()

        def reissue():
            done = run(directory, "reissue monitoring", CONSUL_HTTP_ADDR=STRANGER + ":8500")
            return done.returncode == 0

        wait_for("the new token", reissue, 60)
        wait_for("the revocation", lambda: not known(site.server, old))
        assert known(site.server, site.read("monitoring.token"))


def test_a_server_is_removed_through_another_one():
    with generated_site(3) as site:
        first, site.server, _ = site.servers
        words = "remove " + first.name
        wait_for("a quorum", lambda: run(site.path.parent, words + " -dry-run").returncode == 0, 60)
        done = run(site.path.parent, words)
        assert done.returncode == 0, done.stderr
        assert first.name not in site.run("operator raft list-peers")
