"""Tests gRPC, HTTP/2 ping, UDP and TLS checks against independent servers, and the checks that an
agent loads from data_dir but cannot run (docs/reference/agent.md)."""
import concurrent.futures
import contextlib
import http.server
import json
import pathlib
import socket
import socketserver
import ssl
import threading
import time

import grpc
import h2.config
import h2.connection
import h2.events
import pytest

from harness import Site, run_program, wait_for
from harness.tls import CertificateAuthority

pytestmark = pytest.mark.default

SERVING = b"\0\0\0\0\x02\x08\x01"
OK = [("grpc-status", "0")]
# What the HTTP/2 server sends for each service name: (HTTP status, body, trailers).
FAULTY = {
    b"no-status": ("200", SERVING, None),
    b"late-error": ("200", SERVING, [("grpc-status", "13"), ("grpc-message", "oops")]),
    b"proxy": ("503", SERVING, OK),
    b"large": ("200", SERVING * 1000, OK),
    b"cut": ("200", SERVING[:-1], OK),
    b"empty": ("200", b"", OK),
}


class Http2(socketserver.BaseRequestHandler):
    """Acknowledges pings and sends the responses in FAULTY. It ignores any other request."""

    def handle(self):
        with contextlib.suppress(OSError):
            peer = (
                self.server.tls.wrap_socket(self.request, server_side=True)
                if self.server.tls
                else self.request
            )
            session = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
            session.initiate_connection()
            with peer:
                peer.sendall(session.data_to_send())
                while data := peer.recv(65536):
                    for event in session.receive_data(data):
                        if isinstance(event, h2.events.DataReceived) and event.data[7:] in FAULTY:
                            status, body, trailers = FAULTY[event.data[7:]]
                            session.send_headers(
                                event.stream_id,
                                [(":status", status), ("content-type", "application/grpc")],
                            )
                            session.send_data(event.stream_id, body, end_stream=not trailers)
                            if trailers:
                                session.send_headers(event.stream_id, trailers, end_stream=True)
                    peer.sendall(session.data_to_send())


class Http1(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(65536):
            self.request.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        self.request[1].sendto(self.request[0], self.client_address)


def health(request, context):
    """Implements grpc.health.v1.Health/Check on encoded messages."""
    statuses = {b"": b"\x08\x01", b"a/b": b"\x08\x01", b"down": b"\x08\x02", b"unknown": b""}
    return (
        statuses[request[2:]]
        if request[2:] in statuses
        else context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
    )


@pytest.fixture(scope="module", name="ca")
def create_ca(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module", name="targets")
def start_targets(ca):
    """Starts the servers that are checked. Returns their addresses by name."""
    files = ca.files("server")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files["cert_file"], files["key_file"])
    tls.set_alpn_protocols(["h2"])
    with contextlib.ExitStack() as stack:

        def serve(kind, handler, context=None):
            server = stack.enter_context(kind(("127.0.0.1", 0), handler, False))
            server.tls, server.daemon_threads, server.request_queue_size = context, True, 64
            server.server_bind()
            server.server_activate()
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(server.shutdown)
            return server.server_address[1]

        def bind(kind):
            bound = stack.enter_context(socket.socket(type=kind))
            bound.bind(("127.0.0.1", 0))
            return bound

        real = grpc.server(
            concurrent.futures.ThreadPoolExecutor(2),
            [
                grpc.method_handlers_generic_handler(
                    "grpc.health.v1.Health", {"Check": grpc.unary_unary_rpc_method_handler(health)}
                )
            ],
        )
        pair = [pathlib.Path(files[name]).read_bytes() for name in ("key_file", "cert_file")]
        silent, rejecting = bind(socket.SOCK_STREAM), bind(socket.SOCK_DGRAM)
        silent.listen(64)
        # The kernel now rejects datagrams from all other senders.
        rejecting.connect(("127.0.0.1", 9))
        ports = {
            "grpc": real.add_insecure_port("127.0.0.1:0"),
            "grpcs": real.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair])),
            "h2c": serve(socketserver.ThreadingTCPServer, Http2),
            "h2": serve(socketserver.ThreadingTCPServer, Http2, tls),
            "http1": serve(socketserver.ThreadingTCPServer, Http1),
            "echo": serve(socketserver.UDPServer, Echo),
            "silent": silent.getsockname()[1],
            "closed": bind(socket.SOCK_STREAM).getsockname()[1],
            "udp_silent": bind(socket.SOCK_DGRAM).getsockname()[1],
            "udp_closed": rejecting.getsockname()[1],
        }
        real.start()
        stack.callback(real.stop, 0)
        yield {name: "127.0.0.1:%d" % port for name, port in ports.items()}


SHORT = {"timeout": "500ms"}
WRONG_NAME = {"tls_server_name": "other.example"}
PLAIN = {"h2ping_use_tls": False}
# name: (type, target, other fields, status, part of the output)
CASES = {
    "grpc": ("grpc", "{grpc}", {}, "passing", "gRPC check {grpc}: success"),
    "grpc-service": ("grpc", "{grpc}/a/b", {}, "passing", "gRPC check {grpc}/a/b: success"),
    "grpc-down": (
        "grpc",
        "{grpc}/down",
        {},
        "critical",
        "gRPC {grpc}/down serving status: NOT_SERVING",
    ),
    "grpc-unknown": ("grpc", "{grpc}/unknown", {}, "critical", "serving status: UNKNOWN"),
    "grpc-missing": (
        "grpc",
        "{grpc}/x",
        {},
        "critical",
        "rpc error: code = NotFound desc = unknown service",
    ),
    "grpc-tls": ("grpc", "{grpcs}", {"grpc_use_tls": True}, "passing", "success"),
    "grpc-wrong-name": (
        "grpc",
        "{grpcs}",
        {"grpc_use_tls": True, **WRONG_NAME},
        "critical",
        "x509",
    ),
    "grpc-unverified": (
        "grpc",
        "{grpcs}",
        {"grpc_use_tls": True, "tls_skip_verify": True, **WRONG_NAME},
        "passing",
        "success",
    ),
    "grpc-without-tls": ("grpc", "{grpcs}", {}, "critical", "code = Unavailable"),
    "grpc-closed": (
        "grpc",
        "{closed}",
        {},
        "critical",
        "code = Unavailable desc = dial tcp {closed}: connect: connection refused",
    ),
    "grpc-hangs": ("grpc", "{h2c}/hangs", SHORT, "critical", "code = DeadlineExceeded"),
    "grpc-no-status": ("grpc", "{h2c}/no-status", {}, "critical", "without a gRPC status"),
    "grpc-late-error": ("grpc", "{h2c}/late-error", {}, "critical", "code = Internal desc = oops"),
    "grpc-proxy": ("grpc", "{h2c}/proxy", {}, "critical", "503"),
    "grpc-large": ("grpc", "{h2c}/large", {}, "critical", "too large"),
    "grpc-cut": ("grpc", "{h2c}/cut", {}, "critical", "malformed"),
    "grpc-empty": ("grpc", "{h2c}/empty", {}, "critical", "malformed"),
    "grpc-no-port": ("grpc", "host/a:1", {}, "critical", "missing port"),
    "ping": ("h2ping", "{h2}", {}, "passing", "HTTP2 ping was successful"),
    "ping-grpc": ("h2ping", "{grpcs}", {}, "passing", "HTTP2 ping was successful"),
    "ping-plain": ("h2ping", "{h2c}", PLAIN, "passing", "HTTP2 ping was successful"),
    "ping-wrong-name": ("h2ping", "{h2}", WRONG_NAME, "critical", "Failed to dial to {h2}"),
    "ping-http1": ("h2ping", "{http1}", PLAIN, "critical", "HTTP2 ping failed"),
    "ping-silent": (
        "h2ping",
        "{silent}",
        {**PLAIN, **SHORT},
        "critical",
        "HTTP2 ping failed: context deadline exceeded",
    ),
    "tls": ("tcp", "{h2}", {"tcp_use_tls": True}, "passing", "TCP+TLS connect {h2}: Success"),
    "tls-wrong-name": ("tcp", "{h2}", {"tcp_use_tls": True, **WRONG_NAME}, "critical", "x509"),
    "tls-silent": ("tcp", "{silent}", {"tcp_use_tls": True, **SHORT}, "critical", "i/o timeout"),
    "udp": ("udp", "{echo}", {"timeout": "1h"}, "passing", "UDP connect {echo}: Success"),
    "udp-silent": ("udp", "{udp_silent}", SHORT, "passing", "UDP connect {udp_silent}: Success"),
    "udp-closed": ("udp", "{udp_closed}", {}, "critical", "connection refused"),
}


@pytest.fixture(scope="module", name="server")
def start_server(ca, targets):
    checks = [
        {"name": name, kind: target.format(**targets), "interval": "1s", **more}
        for name, (kind, target, more, _, _) in CASES.items()
    ]
    with Site(
        1, {"ca_file": ca.ca, "enable_agent_tls_for_checks": True, "checks": checks}
    ) as cluster:
        yield cluster.wait_leader()


def wait_check(server, name, status, output):
    def reached():
        check = server.get_json("/v1/agent/checks")[name]
        print(check)
        return check["Status"] == status and output in check["Output"] and check

    return wait_for("%s to be %s with %r" % (name, status, output), reached, 30)


@pytest.mark.parametrize("name", CASES)
def test_each_check_type_reports_its_result(server, targets, name):
    kind, _, _, status, output = CASES[name]
    assert wait_check(server, name, status, output.format(**targets))["Type"] == kind


def test_checks_use_tls_without_the_agents_own_settings(targets):
    """Regression test: the system's CAs were never loaded, so every check with TLS failed."""
    check = {"tcp": targets["h2"], "tcp_use_tls": True, "interval": "1s"}
    checks = [{"name": "unverified", "tls_skip_verify": True, **check}, {"name": "strict", **check}]
    with Site(1, {"checks": checks}) as cluster:
        wait_check(cluster.servers[0], "unverified", "passing", "Success")
        wait_check(cluster.servers[0], "strict", "critical", "x509")


class Redirector(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302 if self.server.location else 200)
        self.send_header("Location", self.server.location)
        self.end_headers()


EC_KEY = "ec -pkeyopt ec_paramgen_curve:P-256"
SERVER_AUTH = "extendedKeyUsage=serverAuth"
# The name that the check expects, the certificate's name, its extension, its key, and the error.
CERTIFICATES = {
    "ordinary": ("db.site.example", "db.site.example", SERVER_AUTH, EC_KEY, None),
    "final-dot": ("db.site.example.", "db.site.example", SERVER_AUTH, EC_KEY, None),
    "short-domain": ("DB.internal", "*.internal", SERVER_AUTH, EC_KEY, None),
    "underscore": ("pg_1.site.example", "*.site.example", SERVER_AUTH, EC_KEY, None),
    "any-purpose": ("db", "db", "extendedKeyUsage=anyExtendedKeyUsage", EC_KEY, None),
    "key-usage": ("db", "db", "keyUsage=nonRepudiation", EC_KEY, None),
    "netscape": ("db", "db", "nsCertType=client", EC_KEY, None),
    "small-key": ("db", "db", SERVER_AUTH, "rsa:1024", None),
    "two-labels": ("a.db.internal", "*.internal", SERVER_AUTH, EC_KEY, "hostname mismatch"),
    "no-label": ("internal", "*.internal", SERVER_AUTH, EC_KEY, "hostname mismatch"),
    "client": ("db", "db", "extendedKeyUsage=clientAuth", EC_KEY, "certificate purpose"),
    "sha1": ("db", "db", SERVER_AUTH, EC_KEY + " -sha1", "too weak"),
    "issued-by-a-leaf": ("db", "db", SERVER_AUTH, EC_KEY, "invalid CA"),
}


def create_certificate(directory, name, issuer, options):
    """Writes NAME.pem and NAME.key. The certificate is self-signed if `issuer` is None."""
    command = "openssl req -x509 -nodes -days 2 -subj /CN={0} -keyout {0}.key -out {0}.pem "
    if issuer:
        command += "-CA {1}.pem -CAkey {1}.key -addext basicConstraints=CA:FALSE "
    run_program((command.format(name, issuer) + options).split(), cwd=directory, check=True)


def test_a_check_accepts_the_certificates_that_go_accepts(tmp_path):
    """OpenSSL's own rules are stricter for each row without an error, except the first."""
    create_certificate(tmp_path, "ca", None, "-newkey " + EC_KEY)
    checks = []
    with contextlib.ExitStack() as stack:
        for case, (expected, name, extension, key, _) in CERTIFICATES.items():
            issuer = "ordinary" if case == "issued-by-a-leaf" else "ca"
            options = "-newkey %s -addext subjectAltName=DNS:%s -addext %s" % (key, name, extension)
            create_certificate(tmp_path, case, issuer, options)
            chain = [(tmp_path / (one + ".pem")).read_text() for one in (case, issuer)]
            (tmp_path / "chain.pem").write_text("".join(chain))
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.set_ciphers("DEFAULT:@SECLEVEL=0")
            tls.load_cert_chain(tmp_path / "chain.pem", tmp_path / (case + ".key"))
            api = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Redirector))
            api.socket, api.location = tls.wrap_socket(api.socket, server_side=True), ""
            threading.Thread(target=api.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(api.shutdown)
            url = "https://127.0.0.1:%d/" % api.server_port
            checks.append(
                {"name": case, "http": url, "interval": "1s", "tls_server_name": expected}
            )
        settings = {"ca_file": str(tmp_path / "ca.pem"), "enable_agent_tls_for_checks": True}
        server = stack.enter_context(Site(1, {**settings, "checks": checks})).wait_leader()
        for case, (*_, error) in CERTIFICATES.items():
            wait_check(server, case, "critical" if error else "passing", error or "200 OK")


def test_the_system_cas_are_loaded_only_when_a_check_needs_them(ca, tmp_path, monkeypatch):
    """They take more memory than the rest of a client agent. The CA file appears only after the
    plain check has run, so the redirect succeeds only if the agent reads the file then."""
    files = ca.files("server")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files["cert_file"], files["key_file"])
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with contextlib.ExitStack() as stack:
        plain, secure = [
            stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Redirector))
            for _ in range(2)
        ]
        secure.socket = tls.wrap_socket(secure.socket, server_side=True)
        for one in (plain, secure):
            one.location = ""
            threading.Thread(target=one.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(one.shutdown)
        url = "http://127.0.0.1:%d/" % plain.server_port
        server = stack.enter_context(
            Site(1, {"checks": [{"name": "plain", "http": url, "interval": "1s"}]})
        ).wait_leader()
        wait_check(server, "plain", "passing", "200 OK")

        (tmp_path / "ca.pem").write_bytes(pathlib.Path(ca.ca).read_bytes())
        plain.location = "https://127.0.0.1:%d/" % secure.server_port
        assert (
            server.request(
                "PUT",
                "/v1/agent/check/register",
                json.dumps({"Name": "redirected", "HTTP": url, "Interval": "1s"}),
            )[0]
            == 200
        )
        wait_check(server, "redirected", "passing", "200 OK")
        assert "Check is now critical" not in server.log()


def test_a_reload_cancels_running_checks_and_leaks_no_socket(server):
    def sockets():
        return len(list(pathlib.Path("/proc/%d/fd" % server.process.pid).iterdir()))

    checks = server.site.extra.pop("checks")
    try:
        assert server.reload()[0] == 200
        # The sockets of the cancelled checks and of the request close after the response.
        counts = []
        wait_for(
            "the sockets to be closed",
            lambda: counts.append(sockets()) or counts[-5:] == [counts[-1]] * 5,
            30,
        )
        idle = counts[-1]
        server.site.extra["checks"] = [
            {**check, "timeout": "1h"}
            for check in checks
            if "silent" in check["name"] or "hangs" in check["name"]
        ]
        assert server.reload()[0] == 200
        wait_for("four checks to hang", lambda: sockets() >= idle + 4, 30)
        del server.site.extra["checks"]
        assert server.reload()[0] == 200
        wait_for("the sockets to be closed", lambda: sockets() <= idle, 30)
    finally:
        server.site.extra["checks"] = checks
        server.reload()


def test_a_saved_check_that_cannot_run_keeps_its_service_critical(targets):
    """The files are in Consul's format, which includes every field that its release knows."""
    unset = {
        "HTTP": "",
        "TTL": 0,
        "TCPUseTLS": False,
        "H2PingUseTLS": False,
        "Header": None,
        "FieldOfALaterRelease": "",
    }
    every = {"Interval": 10**9, "DeregisterCriticalServiceAfter": 60 * 10**9}
    saved = {
        "docker": (
            {"DockerContainerID": "a", "ScriptArgs": ["true"], **every},
            "critical",
            "Docker checks are not part of Proconsul",
        ),
        "os": ({"OSService": "a", **every}, "critical", "Operating system service"),
        "script": ({"ScriptArgs": ["true"], **every}, "critical", "Scripts are disabled"),
        "later": (
            {"FieldOfALaterRelease": "a", "TCP": targets["h2c"], **every},
            "critical",
            "FieldOfALaterRelease",
        ),
        "invalid": ({}, "critical", "TTL must be > 0"),
        "grpc": ({"GRPC": targets["grpc"], **every}, "passing", "success"),
        "ping": ({"H2PING": targets["h2c"], **every}, "passing", "successful"),
        "untrusted": ({"TCP": targets["h2"], "TCPUseTLS": True, **every}, "critical", "x509"),
        "ttl": ({"TTL": 3600 * 10**9}, "passing", "from Consul"),
    }
    with Site(1) as cluster:
        server = cluster.wait_leader()
        server.stop()
        data_dir = pathlib.Path(server.data_dir)
        for name, (definition, _, _) in saved.items():
            (data_dir / "services" / name).write_text(
                json.dumps(
                    {
                        "Service": {
                            "ID": name,
                            "Service": "s",
                            "Port": 0,
                            "FieldOfALaterRelease": None,
                        }
                    }
                )
            )
            (data_dir / "checks" / name).write_text(
                json.dumps(
                    {
                        "Check": {
                            "CheckID": name,
                            "Name": name,
                            "ServiceID": name,
                            "Status": "passing",
                        },
                        "ChkType": {**unset, "Status": "passing", **definition},
                    }
                )
            )
        (data_dir / "checks/state").mkdir()
        (data_dir / "checks/state/1").write_text(
            json.dumps(
                {
                    "CheckID": "ttl",
                    "Status": "passing",
                    "Output": "from Consul",
                    "Expires": int(time.time()) + 3600,
                }
            )
        )
        for _ in range(2):
            server.start()
            cluster.wait_leader()
            for name, (_, status, output) in saved.items():
                wait_check(server, name, status, output)
            wait_for(
                "the catalog",
                lambda: {
                    one["ServiceID"]: one["Status"]
                    for one in server.get_json("/v1/health/checks/s")
                }
                == {name: status for name, (_, status, _) in saved.items()},
                30,
            )
            server.kill()
        cluster.extra["enable_script_checks"] = True
        server.start()
        cluster.wait_leader()
        wait_check(server, "script", "passing", "")
        assert server.request("PUT", "/v1/agent/check/deregister/docker")[0] == 200
        wait_for(
            "the file to be removed",
            lambda: len(list((data_dir / "checks").iterdir())) == len(saved),
            30,
        )
