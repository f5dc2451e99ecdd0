"""Tests HTTPS, and access control on the server port."""
import http.client
import json
import os
import shutil
import socket
import ssl
import struct
import subprocess
import uuid

import pytest

from cluster import BINARY, PATIENT, SERVER_PORT, Cluster, Server, blocks, wait_for

KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
STRICT = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}
HTTPS = {"ports": {"https": 8501}}
FRAME_TYPES = (1, 2, *range(16, 32))  # hello, refusal, and all types in server/replica/message.h


class CertificateAuthority:
    """A CA and certificates, created with the commands in docs/how-to/security.md."""

    def __init__(self, directory):
        self.directory, self.ca = directory, str(directory / "consul-agent-ca.pem")
        self.run(blocks("how-to/security.md")["certificates"])

    def run(self, script):
        subprocess.run(
            ["sh", "-ec", script.replace("proconsul ", BINARY + " ")],
            cwd=self.directory,
            check=True,
            capture_output=True,
        )

    def files(self, kind, number=0):
        name = str(self.directory / ("dc1-%s-consul-%d" % (kind, number)))
        return {"ca_file": self.ca, "cert_file": name + ".pem", "key_file": name + "-key.pem"}

    def context(self, files=None):
        """Returns a client TLS context that trusts this CA and presents the certificate in
        `files`."""
        context = ssl.create_default_context(cafile=self.ca)
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if files:
            context.load_cert_chain(files["cert_file"], files["key_file"])
        return context


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    ca = CertificateAuthority(tmp_path_factory.mktemp("ours"))
    ca.run("proconsul tls cert create -server -days 10; proconsul tls cert create -server -days 0")
    return ca


@pytest.fixture(scope="module")
def theirs(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("theirs"))


@pytest.fixture(scope="module")
def strict(ours):
    with Cluster(
        3,
        {
            **ours.files("server"),
            **STRICT,
            **HTTPS,
            **PATIENT,
            "enable_agent_tls_for_checks": True,
            "server_name": "localhost",
            "limits": {"https_handshake_timeout": "3s"},
        },
    ) as cluster:
        yield cluster


def https(server, context, method="GET", path="/v1/status/leader", body=None):
    connection = http.client.HTTPSConnection(server.address, 8501, context=context, timeout=30)
    try:
        connection.request(method, path, body, {"Connection": "close"})
        return connection.getresponse().read()
    finally:
        connection.close()


def gauge(server, name):
    return next(
        one["Value"]
        for one in server.get_json("/v1/agent/metrics")["Gauges"]
        if one["Name"].endswith(name)
    )


# --- HTTPS ---


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_https_requires_a_client_certificate(strict, ours, theirs, version):
    server = strict.servers[0]
    good, *bad = contexts = [
        ours.context(files)
        for files in (ours.files("cli"), None, theirs.files("cli"), ours.files("server", 2))
    ]
    for context in contexts:
        context.minimum_version = context.maximum_version = version
    for number in range(8):
        assert (
            https(server, good, "PUT", "/v1/kv/large/%d" % number, os.urandom(500_000)) == b"true"
        )
    assert json.loads(https(server, good, "GET", "/v1/kv/large/?recurse")) == server.get_json(
        "/v1/kv/large/?recurse"
    )
    for context in bad:
        with pytest.raises(OSError):
            https(server, context)


def test_a_client_without_tls_gets_an_error_or_times_out(strict):
    for sent, response in (
        (
            b"GET / HTTP/1.1\r\n\r\n",
            b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n",
        ),
        (b"\x16\x03", b""),
    ):
        with socket.create_connection((strict.servers[0].address, 8501), 30) as client:
            client.sendall(sent)
            assert client.makefile("rb").read() == response


def test_the_command_line_and_checks_present_client_certificates(strict, ours):
    server, files = strict.servers[0], ours.files("cli")
    url = "https://%s:8501" % server.address
    options = [
        "-http-addr",
        url,
        "-ca-file",
        ours.ca,
        "-client-cert",
        files["cert_file"],
        "-client-key",
        files["key_file"],
    ]
    assert "x509" in server.cli("members", *options).stderr
    for verb in ("save", "restore"):
        assert (
            server.cli(
                "snapshot", verb, *options, "-tls-server-name", "server.dc1.consul", "backup.snap"
            ).returncode
            == 0
        )
    server.request(
        "PUT",
        "/v1/agent/check/register",
        json.dumps({"Name": "own", "HTTP": url + "/v1/status/leader", "Interval": "1s"}),
    )
    wait_for(
        "a passing check",
        lambda: server.get_json("/v1/agent/checks")["own"]["Status"] == "passing",
        60,
    )
    assert os.stat(files["key_file"]).st_mode & 0o777 == 0o600


def test_a_reload_takes_both_files_or_none(ours, theirs, tmp_path):
    files = {
        key: shutil.copy(path, tmp_path / key) and str(tmp_path / key)
        for key, path in ours.files("server", 1).items()
    }
    with Cluster(
        1, {"tls": {"https": {**files, "tls_min_version": "TLSv1_3"}}, **HTTPS}
    ) as cluster:
        server = cluster.servers[0]
        assert (
            "the certificate expires soon" in server.log()
            and "anybody may act as a server" in server.log()
        )
        assert (
            gauge(server, "tls.faults") == 1 and 9 < gauge(server, "tls.cert.expiry") / 86400 <= 10
        )
        shutil.copy(theirs.files("server")["cert_file"], files["cert_file"])
        assert b"Failed to load cert/key pair" in server.reload()[1]
        assert https(server, ours.context())
        shutil.copy(theirs.files("server")["key_file"], files["key_file"])
        assert server.reload()[0] == 200
        assert https(server, theirs.context()) and gauge(server, "tls.faults") == 0
        old = theirs.context()
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            https(server, old)


def test_only_the_configured_cipher_suites_are_accepted(ours):
    with Cluster(
        1,
        {
            **ours.files("server"),
            **HTTPS,
            "tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        },
    ) as cluster:
        context = ours.context()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        with context.wrap_socket(
            socket.create_connection((cluster.servers[0].address, 8501), 30)
        ) as client:
            assert client.cipher()[0] == "ECDHE-ECDSA-CHACHA20-POLY1305"
        cluster.extra["tls_cipher_suites"] = "AES128"
        assert b'unsupported cipher "AES128"' in cluster.servers[0].reload()[1]


# --- untrusted clients on the server port ---


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def frame(kind, payload):
    head = struct.pack("<IBBHI", len(payload), 1, kind, 0, crc32c(payload))
    return head + struct.pack("<I", crc32c(head)) + payload


def as_server(node_id, kind=None):
    """Returns a hello that claims to be the server `node_id`, optionally followed by a frame of
    type `kind`."""
    texts = b"".join(
        struct.pack("<I", len(text)) + text for text in (b"stranger", b"dc1", b"127.0.0.99")
    )
    any_cluster, any_feature_level = bytes(16), b"\xff"
    hello = frame(
        1,
        struct.pack("<H", 1)
        + uuid.UUID(node_id).bytes
        + texts
        + struct.pack("<HH", 8301, 8300)
        + any_cluster
        + any_feature_level,
    )
    return b"P" + hello + (frame(kind, bytes(32)) if kind else b"")


def as_agent(line):
    request = b"\x04\x7f\0\0\1" + line + b" HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
    return b"A\x01\x03dc1\x08stranger" + struct.pack(">BBHII", 0, 0, 1, 1, len(request)) + request


def knock(server, context, sent, first=b"\x03", until=b""):
    """Sends `sent` to the server port, over TLS if `context` is given. Returns the response, which
    is empty if the server closes the connection."""
    client, heard = socket.create_connection((server.address, SERVER_PORT), 30), b""
    try:
        if context:
            client.sendall(first)
            client = context.wrap_socket(client)
        client.sendall(sent)
        while (not heard or until not in heard) and (more := client.recv(65536)):
            heard += more
    except (ssl.SSLError, ConnectionError):
        pass
    finally:
        client.close()
    return heard


def test_an_untrusted_client_gets_no_frame_through(strict, ours, theirs):
    leader = strict.wait_leader()
    voter = next(server for server in strict.servers if server is not leader).get_json(
        "/v1/agent/self"
    )["Config"]["NodeID"]
    untrusted = [
        None,
        ours.context(),
        ours.context(theirs.files("server")),
        ours.context(ours.files("server", 2)),
    ]
    agents = [ours.context(ours.files(kind)) for kind in ("client", "cli")]
    for context in untrusted + agents:
        for kind in (None, *FRAME_TYPES):
            assert knock(leader, context, as_server(voter, kind)) == b"", kind
    for context in untrusted:
        assert knock(leader, context, as_agent(b"PUT /v1/kv/stranger")) == b""
    assert leader.get_json("/v1/kv/stranger") is None
    assert "Non-TLS connection attempted" in leader.log()
    # As a control, the same messages succeed with valid certificates.
    assert leader.name.encode() in knock(
        leader, ours.context(ours.files("server")), as_server(str(uuid.uuid4()))
    )
    assert b"200 OK" in knock(leader, agents[0], as_agent(b"PUT /v1/kv/agent"), until=b"\r\n\r\n")
    assert b"404 Not" in knock(
        leader, agents[0], as_agent(b"PUT /v1/agent/leave"), until=b"\r\n\r\n"
    )


def test_an_agent_without_a_token_receives_no_data():
    with Cluster(
        1,
        {
            "acl": {
                "enabled": True,
                "default_policy": "deny",
                "tokens": {"initial_management": "m", "default": "m"},
            }
        },
    ) as cluster:
        cluster.wait_members()
        for path in (b"node/server-1", b"service/consul"):
            for query, empty in ((b"", True), (b"?token=unknown", True), (b"?token=m", False)):
                response = knock(
                    cluster.servers[0],
                    None,
                    as_agent(b"GET /v1/internal/" + path + query),
                    until=b"\r\n\r\n",
                )
                assert b"200 OK" in response and (b"Content-Length: 0\r" in response) == empty


def test_the_gossip_key_authenticates_with_and_without_certificates(ours):
    with Cluster(1, {"encrypt": KEY, **ours.files("server")}) as cluster:
        server, anybody = cluster.servers[0], ours.context()
        for sent in [as_server(str(uuid.uuid4()), kind) for kind in (None, *FRAME_TYPES)] + [
            as_agent(b"PUT /v1/kv/a")
        ]:
            assert (
                knock(server, None, sent)
                == knock(server, anybody, sent)
                == knock(server, anybody, sent, b"K")
                == b""
            )
            assert knock(server, anybody, b"K" + bytes(32) + sent) == b""
        for outgoing in (False, True):
            cluster.start_agent(
                {"cert_file": "", "key_file": "", "verify_outgoing": outgoing}
            ).store("a", "1")


def test_a_list_of_networks_keeps_others_out():
    with Cluster(1, {"rpc_allowed_cidrs": ["10.0.0.0/8"]}) as cluster:
        server = cluster.servers[0]
        assert knock(server, None, as_server(str(uuid.uuid4()))) == b""
        cluster.extra["rpc_allowed_cidrs"].append("127.0.0.0/8")
        assert server.reload()[0] == 200 and knock(server, None, as_server(str(uuid.uuid4())))


def test_a_client_certificate_cannot_act_as_a_server(strict, ours, theirs):
    leader = strict.wait_leader()
    impostor = Server(strict, 50)
    config = {**impostor.config(), **ours.files("client")}
    impostor.config = lambda: config
    strict.agents.append(impostor)
    impostor.start()
    foreign = strict.start_agent(theirs.files("client"))
    wait_for(
        "the impostor to join gossip",
        lambda: impostor.name
        in [member["Name"] for member in leader.get_json("/v1/agent/members")],
        60,
    )
    wait_for("the agent's refusal", lambda: b"x509" in foreign.request("GET", "/v1/kv/a")[2], 60)
    assert "the certificate is not valid for server.dc1.consul" in impostor.log()
    assert (
        len(leader.get_json("/v1/operator/raft/configuration")["Servers"]) == 3
        and "adding a server" not in leader.log()
    )


@pytest.mark.parametrize("key", [{}, {"encrypt": KEY}], ids=["no key", "key"])
def test_a_clients_certificate_opens_no_link_without_verify_server_hostname(ours, key):
    with Cluster(
        1, {**ours.files("server"), "verify_incoming": True, "verify_outgoing": True, **key}
    ) as cluster:
        server = cluster.servers[0]
        for kind in ("cli", "client", "server"):
            assert bool(
                knock(server, ours.context(ours.files(kind)), as_server(str(uuid.uuid4())))
            ) == (kind == "server")
        assert bool(
            knock(server, ours.context(ours.files("cli")), as_agent(b"GET /v1/status/leader"))
        ) == (not key)
        cluster.start_agent(ours.files("client")).store("a", "1")
        # This server has the gossip key. Neither its own connections nor the leader's become links.
        impostor = Server(cluster, 50)
        # It must not bootstrap, or it would be refused as a server of another cluster instead.
        config = {**impostor.config(), **ours.files("client"), "bootstrap_expect": 0}
        impostor.config = lambda: config
        cluster.agents.append(impostor)
        before = len(server.log())
        impostor.start()
        wait_for("the refusal", lambda: "not a server certificate" in server.log()[before:], 60)
        assert len(server.get_json("/v1/operator/raft/configuration")["Servers"]) == 1


def test_a_client_cannot_reach_the_endpoints_for_agents():
    with Cluster(1) as cluster:
        agent = cluster.start_agent()
        agent.store("a", "1")
        assert b"200 OK" in knock(
            cluster.servers[0], None, as_agent(b"GET /v1/internal/service/x"), until=b"\r\n\r\n"
        )
        for line in (
            b"GET /v1/internal/service/x",
            b"GET /v1/%69nternal%2fservice/x",
            b"GET http://localhost/v1/internal/rights",
            b"GET /v1/internal/node/x",
            b"GET /v1/internal/acl/policies/",
            b"PUT /v1/internal/catalog",
            b"PUT /v1/internal/note",
        ):
            for header in (
                b"",
                b"X-Proconsul-Relayed:\r\n",
                b"Connection: X-Proconsul-Relayed\r\n",
            ):
                with socket.create_connection((agent.address, 8500), 30) as client:
                    client.sendall(
                        line
                        + b" HTTP/1.1\r\n"
                        + header
                        + b"Host: localhost\r\nContent-Length: 0\r\n\r\n"
                    )
                    assert client.recv(4096).startswith(b"HTTP/1.1 404 "), line


def test_a_running_cluster_is_switched_to_tls_by_reloads(ours):
    with Cluster(3, dict(PATIENT)) as cluster:
        agent, forgotten = cluster.start_agent(), cluster.start_agent()
        agent.extra = ours.files("client")
        for step in (ours.files("server"), {"verify_server_hostname": True}, STRICT):
            forgotten.store("a", "0")
            cluster.extra.update(step)
            for member in (agent, *cluster.servers):
                assert wait_for("a reload", member.reload, 60)[0] == 200
                for other in (agent, *cluster.servers):
                    other.store("a", member.name)
        assert forgotten.request("GET", "/v1/kv/a")[0] == 500


# --- certificates from other CAs than `proconsul tls` ---


def issue(directory, name, issuer=None, extensions=(), key="ec -pkeyopt ec_paramgen_curve:P-256"):
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            *key.split(),
            "-nodes",
            "-subj",
            "/CN=" + name,
            "-keyout",
            name + ".key",
            "-out",
            name + ".pem",
            *(["-CA", issuer + ".pem", "-CAkey", issuer + ".key"] if issuer else []),
            *(word for extension in extensions for word in ("-addext", extension)),
        ],
        cwd=directory,
        check=True,
        capture_output=True,
    )
    return {
        "cert_file": str(directory / (name + ".pem")),
        "key_file": str(directory / (name + ".key")),
    }


def test_an_intermediate_ca_in_a_subdirectory_and_rsa_key_encipherment_work(ours, tmp_path):
    encipher = ["basicConstraints=CA:FALSE", "keyUsage=critical,keyEncipherment"]
    issue(tmp_path, "root")
    issue(tmp_path, "issuing", "root")
    good = issue(tmp_path, "good", "issuing", encipher, "rsa:2048")
    bad = [
        issue(tmp_path, "sibling", "root", encipher, "rsa:2048"),
        issue(tmp_path, "elliptic", "issuing", encipher),
        issue(tmp_path, "web", "issuing", [*encipher, "extendedKeyUsage=serverAuth"], "rsa:2048"),
    ]
    (tmp_path / "cas/a/b").mkdir(parents=True)
    (tmp_path / "cas/a/loop").symlink_to("..")
    (tmp_path / "cas/.hidden").mkdir()
    shutil.copy(tmp_path / "root.pem", tmp_path / "cas/.hidden")
    shutil.copy(tmp_path / "issuing.pem", tmp_path / "cas/a/b")
    with Cluster(
        1,
        {
            "ca_path": str(tmp_path / "cas"),
            **good,
            "verify_incoming": True,
            "verify_outgoing": True,
        },
    ) as cluster:
        cluster.start_agent().store("a", "1")
        for files in (good, *bad):
            context = ours.context(files)
            context.verify_mode = ssl.CERT_NONE
            assert (
                b"200 OK"
                in knock(
                    cluster.servers[0],
                    context,
                    as_agent(b"GET /v1/status/leader"),
                    until=b"\r\n\r\n",
                )
            ) == (files is good)
