"""Tests how a command chooses among several addresses."""
import contextlib
import http.server
import os
import socket
import ssl
import threading

import pytest

from harness import BINARY, run_program, wait_for

pytestmark = pytest.mark.default


@pytest.fixture(name="stack")
def stack_fixture():
    with contextlib.ExitStack() as stack:
        yield stack


def serve(stack, status=200, context=None):
    """Returns an address and the list of the paths that it has been sent. Without a `status`, it
    closes the connection in place of a response."""
    paths = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_PUT(self):
            paths.append(self.path)
            self.rfile.read(int(self.headers["Content-Length"]))
            if status:
                self.send_response_only(status)
                self.send_header("Content-Length", "4")
                self.end_headers()
                self.wfile.write(b"true")

    server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Handler))
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    stack.callback(server.shutdown)
    return "127.0.0.1:%d" % server.server_port, paths


def unserved(stack, fault):
    """Returns an address that refuses a connection, or lets it or its handshake hang."""
    port = stack.enter_context(socket.socket())
    port.bind(("127.0.0.1", 0))
    if fault != "refusal":
        port.listen(0)
    if fault == "connection":
        # The kernel ignores further attempts once the queue is full.
        stack.enter_context(socket.create_connection(port.getsockname()))
    return "127.0.0.1:%d" % port.getsockname()[1]


def put(*addresses, words="kv put", **variables):
    env = os.environ | {"CONSUL_HTTP_ADDR": ", ".join(addresses)} | variables
    arguments = ["key", "value"] if words == "kv put" else []
    return run_program([BINARY, *words.split(), *arguments], env=env)


@pytest.mark.parametrize("fault", ["refusal", "connection", "handshake"])
def test_the_next_address_is_tried_if_no_connection_is_made(stack, tmp_path, fault):
    for words in "tls ca create", "tls cert create -server":
        run_program([BINARY, *words.split()], cwd=tmp_path, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    stem = str(tmp_path / "dc1-server-consul-0")
    context.load_cert_chain(stem + ".pem", stem + "-key.pem")
    address, paths = serve(stack, context=context)
    # The first scheme also applies to the later addresses.
    first, ca = "https://" + unserved(stack, fault), str(tmp_path / "consul-agent-ca.pem")
    # On a busy machine, the second handshake can time out too.
    wait_for("the write", lambda: put(first, address, CONSUL_CACERT=ca).returncode == 0, 120)
    assert paths == ["/v1/kv/key"]


@pytest.mark.parametrize("status", [None, 500])
def test_a_write_that_has_been_sent_is_not_repeated(stack, status):
    (first, received), (second, repeated) = serve(stack, status), serve(stack)
    assert put(unserved(stack, "refusal"), first, second).returncode == 1
    assert received == ["/v1/kv/key"] and not repeated


def test_a_path_keeps_its_commas(stack):
    address, paths = serve(stack)
    assert (
        put("http://%s/a,b" % unserved(stack, "refusal"), "http://%s/c,d" % address).returncode == 0
    )
    assert paths == ["/c,d/v1/kv/key"]


def test_a_faulty_list_is_reported(stack):
    (address, paths), dead = serve(stack), unserved(stack, "refusal")
    assert "all 2 addresses have failed" in put(dead, dead).stderr
    assert "empty item" in put(address, "", address).stderr
    assert "Unknown protocol scheme" in put(address, "ftp://" + address).stderr
    assert "applies to one agent" in put(address, dead, words="leave").stderr
    assert not paths
