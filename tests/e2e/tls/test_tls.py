"""Tests HTTPS, and access control on the server port."""
import contextlib
import datetime
import http.client
import json
import os
import re
import select
import shutil
import socket
import ssl
import subprocess
import uuid

import pytest
from cryptography import x509

from harness import BINARY, PATIENT, Site, run_program, wait_for
from harness.acl import settings
from harness.tls import GOSSIP_KEY, HTTPS, STRICT, CertificateAuthority, https
from harness.topics.server_port import as_agent, as_server, knock
from harness.topics.shims import days_ago, preload_clock, set_clock, set_host_clock

FRAME_TYPES = (1, 2, *range(16, 32))  # hello, refusal, and all types in server/consensus/message.h


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    ca = CertificateAuthority(tmp_path_factory.mktemp("ours"))
    with days_ago(355):
        ca.run("proconsul tls cert create -server")
    ca.run("proconsul tls cert create -server -days 0")
    return ca


@pytest.fixture(scope="module")
def theirs(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("theirs"))


@pytest.fixture(scope="module")
def strict(ours):
    extra = {
        "enable_agent_tls_for_checks": True,
        "server_name": "localhost",
        "limits": {"https_handshake_timeout": "3s"},
    }
    with Site(3, ours.settings(is_server=True) | HTTPS | PATIENT | extra) as cluster:
        yield cluster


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


def client_hello():
    output = ssl.MemoryBIO()
    tls = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), output, server_hostname="server")
    with contextlib.suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    return output.read()


def test_a_connected_client_goes_before_new_handshakes(ours):
    """Regression test: 190 handshakes on the HTTPS port held the event loop for up to 1.6 s. The
    test counts handshakes, so the load of the machine does not matter."""
    extra = ours.files("server") | HTTPS | {"limits": {"https_handshake_timeout": "10m"}}
    with Site(1, extra) as site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        guests = [
            stack.enter_context(socket.create_connection((server.address, 8501), 30))
            for _ in range(120)
        ]
        assert https(server, ours.context())  # The server has accepted the earlier connections.
        client = http.client.HTTPConnection(*server.endpoint())
        stack.callback(client.close)
        client.request("GET", "/v1/status/leader")
        client.getresponse().read()

        # The pause makes everything arrive in one iteration, as it does on a busy server.
        server.pause()
        hello = client_hello()
        for guest in guests:
            guest.sendall(hello)
        client.request("GET", "/v1/status/leader")
        # The kernel reports the sockets in the order in which they became readable.
        poller = stack.enter_context(select.epoll())
        for one in (*guests, client.sock):
            poller.register(one, select.EPOLLIN | select.EPOLLONESHOT)
        server.resume()

        order = []
        while len(order) <= len(guests):
            events = poller.poll(60)
            assert events, "the server does not respond"
            order += [descriptor for descriptor, _ in events]
        assert order.index(client.sock.fileno()) < len(guests) * 0.9
        assert {guest.recv(1) for guest in guests} == {b"\x16"}  # a TLS handshake record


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


@pytest.mark.parametrize("command", ["status", "doctor", "members"])
def test_a_command_with_wrong_tls_settings_names_them(strict, ours, command):
    server = strict.servers[0]
    for address, options, advice in (
        ("%s:8501", [], "Set CONSUL_HTTP_SSL=true"),
        ("https://%s:8300", [], "Check that this port serves HTTPS"),
        ("https://%s:8501", [], "-ca-file"),
        ("https://%s:8501", ["-ca-file", ours.ca], "-tls-server-name"),
    ):
        error = server.cli(command, "-http-addr", address % server.address, *options).stderr
        assert error.count(advice) == 1 and "recovery" not in error, error


def test_the_command_line_and_checks_present_client_certificates(strict, ours, tmp_path):
    server, files = strict.servers[0], ours.files("cli")
    url = "https://%s:8501" % server.address
    options = ["-http-addr", url, "-ca-file", ours.ca]
    options += ["-client-cert", files["cert_file"], "-client-key", files["key_file"]]
    assert "x509" in server.cli("members", *options).stderr
    for verb in ("save", "restore"):
        arguments = [*options, "-tls-server-name", "server.dc1.consul", "backup.snap"]
        server.cli("snapshot", verb, *arguments, check=True)
    # A CA in the environment is not trusted in addition to those of an option.
    others = tmp_path / "others"
    others.mkdir()
    shutil.copy(CertificateAuthority(tmp_path).ca, others)
    command = [
        BINARY,
        "members",
        "-tls-server-name",
        "server.dc1.consul",
        *options[:2],
        *options[4:],
    ]
    environment = os.environ | {"CONSUL_CACERT": ours.ca}
    assert run_program(command, env=environment).returncode == 0
    assert "x509" in run_program([*command, "-ca-path", others], env=environment).stderr
    check = {"Name": "own", "HTTP": url + "/v1/status/leader", "Interval": "1s"}
    server.call("PUT", "/v1/agent/check/register", check)
    wait_for(
        "a passing check", lambda: server.get_json("/v1/agent/checks")["own"]["Status"] == "passing"
    )
    assert os.stat(files["key_file"]).st_mode & 0o777 == 0o600


def test_a_reload_takes_both_files_or_none(ours, theirs, tmp_path):
    files = {
        key: shutil.copy(path, tmp_path / key) and str(tmp_path / key)
        for key, path in ours.files("server", 1).items()
    }
    with Site(1, {"tls": {"https": {**files, "tls_min_version": "TLSv1_3"}}, **HTTPS}) as cluster:
        server = cluster.servers[0]
        assert (
            "the certificate expires soon" in server.log()
            and "anybody may act as a server" in server.log()
        )
        assert server.gauge("tls.faults") == 1 and 9 < server.gauge("tls.cert.expiry") / 86400 <= 10
        shutil.copy(theirs.files("server")["cert_file"], files["cert_file"])
        assert b"Failed to load cert/key pair" in server.reload()[1]
        assert https(server, ours.context())
        shutil.copy(theirs.files("server")["key_file"], files["key_file"])
        assert server.reload()[0] == 200
        assert https(server, theirs.context()) and server.gauge("tls.faults") == 0
        old = theirs.context()
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            https(server, old)


def test_only_the_configured_cipher_suites_are_accepted(ours):
    suites = {"tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"}
    with Site(1, ours.files("server") | HTTPS | suites) as cluster:
        context = ours.context()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        with context.wrap_socket(
            socket.create_connection((cluster.servers[0].address, 8501), 30)
        ) as client:
            assert client.cipher()[0] == "ECDHE-ECDSA-CHACHA20-POLY1305"
        cluster.extra["tls_cipher_suites"] = "AES128"
        assert b'unsupported cipher "AES128"' in cluster.servers[0].reload()[1]


# --- untrusted clients on the server port ---


def test_an_untrusted_client_gets_no_frame_through(strict, ours, theirs):
    leader = strict.wait_leader()
    voter = strict.others(leader)[0].node_id()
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
    with Site(1, settings({"initial_management": "m", "default": "m"})) as cluster:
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
    with Site(1, {"encrypt": GOSSIP_KEY, **ours.files("server")}) as cluster:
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
    with Site(1, {"rpc_allowed_cidrs": ["10.0.0.0/8"]}) as cluster:
        server = cluster.servers[0]
        assert knock(server, None, as_server(str(uuid.uuid4()))) == b""
        cluster.extra["rpc_allowed_cidrs"].append("127.0.0.0/8")
        assert server.reload()[0] == 200 and knock(server, None, as_server(str(uuid.uuid4())))


def test_a_client_certificate_cannot_act_as_a_server(strict, ours, theirs):
    leader = strict.wait_leader()
    impostor = strict.add_server(ours.files("client"), number=50)
    strict.servers.remove(impostor)  # It never learns of the leader.
    impostor.start()
    foreign = strict.start_agent(theirs.files("client"), settled=False)
    wait_for(
        "the impostor to join gossip",
        lambda: impostor.name
        in [member["Name"] for member in leader.get_json("/v1/agent/members")],
    )
    wait_for("the agent's refusal", lambda: b"x509" in foreign.request("GET", "/v1/kv/a")[2], 60)
    assert "the certificate is not valid for server.dc1.consul" in impostor.log()
    assert (
        len(leader.get_json("/v1/operator/raft/configuration")["Servers"]) == 3
        and "adding a server" not in leader.log()
    )


@pytest.mark.parametrize("key", [{}, {"encrypt": GOSSIP_KEY}], ids=["no key", "key"])
def test_a_clients_certificate_opens_no_link_without_verify_server_hostname(ours, key):
    with Site(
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
        # It must not bootstrap, or it would be refused as a server of another cluster instead.
        impostor = cluster.add_server({**ours.files("client"), "bootstrap_expect": 0})
        before = len(server.log())
        impostor.start()
        wait_for("the refusal", lambda: "not a server certificate" in server.log()[before:], 60)
        assert len(server.get_json("/v1/operator/raft/configuration")["Servers"]) == 1


def test_a_client_cannot_reach_the_endpoints_for_agents():
    with Site(1) as cluster:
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
    with Site(3, PATIENT) as cluster:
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


def test_a_server_with_a_certificate_advertises_tls_in_both_pools(ours):
    """Without the tag, Consul's agents send their subscriptions and tokens in plain text."""

    def tags():
        pools = [server.get_json("/v1/agent/members" + query) for query in ("", "?wan=1")]
        return [pool[0]["Tags"].get("use_tls") for pool in pools]

    with Site(1, prepare=lambda agent: agent.ports.update(serf_wan=8302)) as cluster:
        server = cluster.servers[0]
        assert tags() == [None, None]
        server.extra |= ours.files("server")
        assert server.reload()[0] == 200
        wait_for("the tag after a reload", lambda: tags() == ["1", "1"])
        server.stop()
        cluster.start()
        assert tags() == ["1", "1"]


# --- certificates from other CAs than `proconsul tls` ---


def issue(directory, name, issuer=None, extensions=(), key="ec -pkeyopt ec_paramgen_curve:P-256"):
    command = f"openssl req -x509 -newkey {key} -nodes -subj /CN={name}"
    command += f" -keyout {name}.key -out {name}.pem"
    if issuer:
        command += f" -CA {issuer}.pem -CAkey {issuer}.key"
    command += "".join(" -addext " + extension for extension in extensions)
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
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
    with Site(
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


def sent_chain(server):
    """Returns the certificates that the HTTPS port sends."""
    command = ["openssl", "s_client", "-showcerts", "-connect", server.address + ":8501"]
    text = run_program(command, input="").stdout
    pattern = "-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----"
    return [x509.load_pem_x509_certificate(pem.encode()) for pem in re.findall(pattern, text, re.S)]


def test_the_chain_comes_from_the_trusted_cas_and_follows_expiry_and_reloads(tmp_path):
    def names():
        return [one.subject.rfc4514_string() for one in sent_chain(server)]

    def trust(*cas):
        (tmp_path / "cas").write_text("".join((tmp_path / (ca + ".pem")).read_text() for ca in cas))

    issue(tmp_path, "root")
    issue(tmp_path, "issuing", "root")  # It is valid for 30 days.
    renew = "openssl req -x509 -key issuing.key -subj /CN=issuing -days 90 -out renewed.pem"
    renew += " -CA root.pem -CAkey root.key"
    run_program(renew.split(), cwd=tmp_path, check=True)
    files = issue(tmp_path, "leaf", "issuing") | {"ca_file": str(tmp_path / "cas")}
    trust("root", "issuing", "renewed")
    with Site(1, {"tls": {"https": files}, **HTTPS}, prepare=preload_clock) as site:
        server = site.servers[0]
        assert names() == ["CN=leaf", "CN=issuing"]
        first = sent_chain(server)[1]

        set_clock(server, 45)
        assert sent_chain(server)[1].not_valid_after > first.not_valid_after
        set_clock(server, 0)

        issue(tmp_path, "other", "root")
        issue(tmp_path, "leaf", "other")
        trust("root", "other")
        assert server.reload()[0] == 200
        assert names() == ["CN=leaf", "CN=other"]

        # A chain in the certificate's file is sent as it is.
        with open(files["cert_file"], "a", encoding="ascii") as file:
            file.write((tmp_path / "root.pem").read_text())
        assert server.reload()[0] == 200
        assert names() == ["CN=leaf", "CN=root"]


def visit(server, context, session=None):
    """Makes one request. Returns whether it has resumed `session`, and its own session."""
    with socket.create_connection((server.address, 8501), 30) as plain:
        with context.wrap_socket(plain, session=session) as sock:
            sock.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: server\r\n\r\n")
            if not sock.recv(4096).startswith(b"HTTP/1.1 200"):
                raise ConnectionError("no response")
            return sock.session_reused, sock.session


def test_a_resumed_session_outlasts_neither_a_certificate_nor_a_reload(tmp_path):
    def client(version=ssl.TLSVersion.TLSv1_3):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.maximum_version = version
        context.load_cert_chain(*certificate.values())
        return context

    def set_time(seconds_before_expiry):
        now = datetime.datetime.now(datetime.timezone.utc).replace(tzinfo=None)
        set_host_clock(server.host, (expiry - now).total_seconds() - seconds_before_expiry)

    issue(tmp_path, "root")
    issue(tmp_path, "other")
    certificate = issue(tmp_path, "client", "root")
    expiry = x509.load_pem_x509_certificate((tmp_path / "root.pem").read_bytes()).not_valid_after
    trusted = shutil.copy(tmp_path / "root.pem", tmp_path / "cas")
    files = issue(tmp_path, "leaf", "root") | {"ca_file": str(trusted), "verify_incoming": True}
    with Site(1, {"tls": {"https": files}, **HTTPS}, prepare=preload_clock) as site:
        server, context, old = site.servers[0], client(), client(ssl.TLSVersion.TLSv1_2)
        assert not visit(server, old, visit(server, old)[1])[0]

        session = visit(server, context)[1]
        assert visit(server, context, session)[0] and visit(server, context, session)[0]
        set_time(3600)
        assert not visit(server, context, session)[0]

        set_time(200)
        session = visit(server, context)[1]
        assert session.ticket_lifetime_hint < 200
        resumed, session = visit(server, context, session)
        assert resumed
        set_time(-10)
        with pytest.raises(OSError):
            visit(server, context, session)

        set_clock(server, 0)
        session = visit(server, context)[1]
        shutil.copy(tmp_path / "other.pem", trusted)
        assert server.reload()[0] == 200
        with pytest.raises(OSError):
            visit(server, context, session)


def test_old_protocols_and_cbc_suites_are_refused_by_default(ours):
    def connects(*options):
        command = ["openssl", "s_client", "-connect", cluster.servers[0].address + ":8501"]
        return run_program([*command, *options], stdin=subprocess.DEVNULL).returncode == 0

    cbc = ("-tls1_2", "-cipher", "ECDHE-ECDSA-AES128-SHA")
    old = ("-tls1_1", "-cipher", "ECDHE-ECDSA-AES128-SHA:@SECLEVEL=0")
    with Site(1, ours.files("server") | HTTPS) as cluster:
        assert connects("-tls1_2") and not connects(*cbc)
        cluster.extra["tls_cipher_suites"] = "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"
        assert cluster.servers[0].reload()[0] == 200
        assert connects(*cbc) and not connects(*old)


def test_the_networks_of_consuls_agents_cannot_act_as_servers():
    with Site(1, {"encrypt": GOSSIP_KEY, "consul_agent_cidrs": ["127.0.0.0/8"]}) as cluster:
        for kind in (None, *FRAME_TYPES):
            assert knock(cluster.servers[0], None, as_server(str(uuid.uuid4()), kind)) == b""


def test_a_certificate_without_its_key_stops_the_start(ours):
    with Site(1) as cluster:
        agent = cluster.start_agent(ours.files("client") | {"key_file": None}, settled=False)
        agent.process.expect_exit(1, 78)
        agent.process.wait()
        assert "key_file" in agent.log()
