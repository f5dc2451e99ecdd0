"""Tests that a reload ignores no change silently. The cases come from the table of configuration
keys: a reload must name each changed key as needing a restart, or else the key needs a probe here
that shows its effect."""
import concurrent.futures
import http.client
import json
import os
import re
import socket
import ssl

import pytest

from harness import ROOT, SERVER_PORT, Site, wait_for
from harness.acl import MASTER, settings, status
from harness.tls import GOSSIP_KEY, CertificateAuthority, https

with open(os.path.join(ROOT, "server", "config", "config_keys.c"), encoding="utf-8") as source:
    KEYS = re.findall(
        r'\{\s*"([^"]+)",\s*CONFIG_(\w+),\s*CONFIG_(\w+)',
        source.read().partition("config_key_count")[0],
    )

# A reload applies these keys, which do not control access. Other tests check their effect.
NOT_SECURITY = (
    r"services?|checks?|watches|recursors|log_level|dns_config\..*|limits\..*|raft_snapshot_.*"
    r"|raft_trailing_logs|check_update_interval|check_output_max_size|discard_check_output"
    r"|session_check_grace|leave_ends_sessions|backup\..*|http_config\.(.*_timeout"
    r"|max_header_bytes)"
)
SECURITY = (
    r"auto_encrypt\.(allow_tls|.*_san)|acl.*|tls.*|verify_.*|encrypt.*|.*_cidrs|http_config\..*"
    r"|.*_script_checks"
)
BY_KIND = {
    "BOOL": True,
    "INT": 7,
    "NUMBER": 7,
    "STRING": "changed",
    "DURATION": "9h",
    "STRINGS": ["10.0.0.0/8"],
    "MAP": {"a": "b"},
    "ANY": {"a": "b"},
}
VALUES = {
    "encrypt": GOSSIP_KEY,
    "acl.enabled": False,
    "acl.default_policy": "allow",
    "acl_default_policy": "allow",
    "acl.down_policy": "deny",
    "acl_down_policy": "deny",
    "auto_encrypt.ip_san": ["10.0.0.1"],
    "acl.tokens.site_key": "3f6c1b0e-8d52-4c7a-9e14-5b2a7d90c6f3",
}


@pytest.fixture(scope="module")
def authorities(tmp_path_factory):
    return [CertificateAuthority(tmp_path_factory.mktemp(name)) for name in ("ours", "theirs")]


@pytest.fixture(scope="module")
def server(authorities):
    base = {
        **settings({"initial_management": MASTER}),
        **authorities[0].files("server"),
        "ports": {"https": 8501},
    }
    with Site(1, base) as cluster:
        cluster.base, (cluster.ours, cluster.theirs) = base, authorities
        yield cluster.servers[0]


def reload(server, changes):
    """Reloads the initial configuration with these changes. Returns the status and the new log
    lines."""
    config = json.loads(json.dumps({**type(server).config(server), **server.site.base}))
    for path, value in changes.items():
        *sections, name = path.split(".")
        parent = config
        for section in sections:
            parent = parent.setdefault(section, {})
        parent[name] = (not parent[name]) if value is True and name in parent else value
    start = len(server.log())
    with open(server.write_config(), "w", encoding="utf-8") as file:
        json.dump(config, file)
    return server.request("PUT", "/v1/agent/reload")[0], server.log()[start:]


# --- Probes: preparatory settings, the changes to them, and a function whose result must change ---


def succeeds(action):
    try:
        action()
        return True
    except OSError:
        return False


def handshake(server, port, files=None, context=None):
    """Returns whether the port keeps a TLS connection, or on the server port also a plain one."""

    def attempt():
        if port == "https":
            https(server, context or server.site.ours.context(files))
            return
        with socket.create_connection((server.address, SERVER_PORT), 30) as plain:
            secured = plain
            if port == "rpc":
                plain.sendall(b"\x03")
                secured = (context or server.site.ours.context(files)).wrap_socket(plain)
            with secured:
                # Consul's RPC: a request header and an empty body for Status.Ping.
                secured.sendall(b"\x00\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping\x80")
                if not secured.recv(1):
                    raise ConnectionResetError

    return succeeds(attempt)


def tls_probe(server, path):
    ours, theirs = server.site.ours, server.site.theirs
    section, name = path[: path.rfind(".") + 1], path.rpartition(".")[2]
    port = "rpc" if "rpc" in path else "https"
    old = ours.context()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    old.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
    if name.startswith("verify_incoming"):
        return {}, {path: True}, lambda: handshake(server, port)
    if name in ("ca_file", "ca_path"):
        directory = theirs.directory / "trusted"
        directory.mkdir(exist_ok=True)
        (directory / "ca.pem").write_text((theirs.directory / "consul-agent-ca.pem").read_text())
        change = (
            {path: theirs.ca}
            if name == "ca_file"
            else {path: str(directory), section + "ca_file": ""}
        )
        return (
            {"verify_incoming": True},
            change,
            lambda: handshake(server, port, theirs.files("server")),
        )
    if name in ("cert_file", "key_file"):
        return (
            {},
            {section + key: theirs.files("server")[key] for key in ("cert_file", "key_file")},
            lambda: handshake(server, port),
        )
    if name in ("tls_min_version", "tls_cipher_suites"):
        value = "tls13" if name == "tls_min_version" else "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
        return {}, {path: value}, lambda: handshake(server, port, context=old)
    return None


def probe(server, path):
    """Returns the probe for a key, or None."""

    def registers(name):
        return status(
            server,
            "/v1/agent/check/register",
            None,
            "PUT",
            json.dumps({"Name": name, "Args": ["true"], "Interval": "1h", "Status": "passing"}),
        )

    def has_service(name):
        return bool(server.get_json("/v1/catalog/service/" + name))

    strays = [{"Node": server.name, "SkipNodeUpdate": True, "Service": {"Service": "stray"}}]

    def has_stray():
        """An agent needs its own token to remove a service that it does not know."""
        if strays:
            server.call("PUT", "/v1/catalog/register", strays.pop())
        return has_service("stray")

    def host_is_accepted():
        connection = http.client.HTTPConnection(server.address, 8500, timeout=30)
        connection.request("GET", "/v1/status/leader", headers={"Host": "a.example"})
        with connection.getresponse() as response:
            return response.status

    if path in ("acl_token", "acl.tokens.default"):
        return {}, {path: MASTER}, lambda: status(server, "/v1/kv/a", "")
    if path in ("acl_agent_token", "acl.tokens.agent"):
        return {}, {path: MASTER}, has_stray
    if re.search("agent_(master|recovery)", path):
        return {}, {path: "rescue"}, lambda: status(server, "/v1/agent/self", "rescue")
    if re.search(r"\bverify_(outgoing|server_hostname)", path):
        # Either setting makes the server report a certificate that other agents would refuse.
        wrong = (
            server.site.ours.files("client")
            if "hostname" in path
            else {"cert_file": "", "key_file": ""}
        )
        return (
            wrong,
            {path: True},
            lambda: json.dumps(
                [
                    gauge
                    for gauge in server.get_json("/v1/agent/metrics")["Gauges"]
                    if "tls.faults" in gauge["Name"]
                ]
            ),
        )

    def rack():
        return server.get_json("/v1/catalog/nodes?node-meta=rack:r2")

    def keeps_token():
        """Sets the default token that is in use anyway, and looks for it in data_dir."""
        server.call("PUT", "/v1/agent/token/default", {"Token": ""})
        return os.path.exists(os.path.join(server.config()["data_dir"], "acl-tokens.json"))

    def check_of_own_port():
        """The system's CAs do not know this agent's certificate."""
        url = "https://%s:8501/v1/status/leader" % server.address
        service = {"Name": "tls", "Check": {"HTTP": url, "Interval": "1s"}}
        if path == "check_ca_file":
            service["Check"]["TLSServerName"] = "localhost"
        if "tls" not in server.get_json("/v1/agent/services"):
            server.call("PUT", "/v1/agent/service/register", service)
        return server.get_json("/v1/agent/checks")["service:tls"]["Status"]

    return {
        "node_meta": ({"acl.tokens.agent": MASTER}, {path: {"rack": "r2"}}, rack),
        "telemetry.prefix_filter": (
            {},
            {path: ["-consul.raft"]},
            lambda: server.gauge("consul.raft.term") is None,
        ),
        "server_name": ({}, {path: "a.example"}, host_is_accepted),
        "acl.enable_token_persistence": ({path: False}, {path: True}, keeps_token),
        "enable_agent_tls_for_checks": (
            {"server_name": "localhost"},
            {path: True},
            check_of_own_port,
        ),
        "check_ca_file": ({}, {path: server.site.ours.ca}, check_of_own_port),
        "acl.tokens.dns": ({}, {path: MASTER}, lambda: server.rcode("consul.service.consul")),
        "acl.tokens.config_file_service_registration": (
            {"service.name": "filed"},
            {path: MASTER},
            lambda: has_service("filed"),
        ),
        "rpc_allowed_cidrs": ({}, {path: ["10.0.0.0/8"]}, lambda: handshake(server, "plain")),
        "http_config.allowed_hosts": ({}, {path: ["a.example"]}, host_is_accepted),
        "http_config.authenticate_first": (
            {},
            {path: True},
            lambda: status(server, "/v1/catalog/nodes", ""),
        ),
        "enable_script_checks": ({}, {path: True}, lambda: registers("remote")),
    }.get(path) or tls_probe(server, path)


# The tests at the end of this file, test_acl_replication.py and test_renewal.py show the effect of
# these keys.
ELSEWHERE = (
    "encrypt_rotation",  # test_encryption.py
    "auto_encrypt.ca_key_file",
    "consul_agent_cidrs",
    "enable_local_script_checks",
    "acl.tokens.replication",
    "acl_replication_token",
    "revoked_tokens",
)


def test_a_reload_without_check_ca_file_ends_the_trust(server):
    _, changes, observe = probe(server, "check_ca_file")
    assert reload(server, changes)[0] == 200
    wait_for("a passing check", lambda: observe() == "passing")
    assert reload(server, {})[0] == 200
    wait_for("a failing check", lambda: observe() == "critical")
    server.call("PUT", "/v1/agent/service/deregister/tls")


@pytest.mark.parametrize(
    "path, kind, use",
    [key for key in KEYS if not re.fullmatch(NOT_SECURITY, key[0]) and key[0] not in ELSEWHERE],
)
def test_a_changed_key_is_applied_or_reported(server, path, kind, use):
    found = probe(server, path) if use == "HONOURED" else None
    if found:
        preparation, changes, observe = found
        assert reload(server, preparation)[0] == 200
        before = observe()
        code, log = reload(server, {**preparation, **changes})
        assert code == 200 and "after a restart" not in log, log
        wait_for("%s to change %r" % (path, before), lambda: observe() != before, 30)
        return
    code, log = reload(
        server, {path: VALUES.get(path, False if use == "ALWAYS" else BY_KIND[kind])}
    )
    if code != 200:
        # The generic value is invalid for this key, or the key is refused. Neither is silent.
        assert "Reload failed" in log and (
            use == "REFUSED" or not re.fullmatch(SECURITY, path)
        ), "Add a valid value for %s to VALUES in this file. The log:\n%s" % (path, log)
    else:
        what = "only after a restart" if use == "HONOURED" else "without effect"
        assert re.search(r"\[WARN\].*%s.* %s( |$)" % (what, re.escape(path)), log, re.M), (
            "The reload did not warn that it ignores %s. If a reload applies this key, add a row to"
            " probe() in this file, or add the key to ELSEWHERE and name the test that shows its"
            " effect. The log:\n%s" % (path, log)
        )


def test_settings_that_cannot_take_effect_are_reported(server):
    assert "after a restart" not in reload(server, {})[1]
    assert (
        "takes effect only after a restart: port=https"
        in reload(server, {"ca_file": "", "cert_file": "", "key_file": ""})[1]
    )
    assert "acl.default_policy has no effect" in reload(server, {"acl.enabled": False})[1]


def test_consul_agents_are_admitted_by_a_reload():
    with Site(1, {"encrypt": GOSSIP_KEY}) as cluster:
        server = cluster.servers[0]
        for networks in (["127.0.0.0/8"], []):
            cluster.extra["consul_agent_cidrs"] = networks
            assert server.reload()[0] == 200 and handshake(server, "plain") == bool(networks)


def test_disabling_script_checks_stops_them(server):
    def check():
        return server.get_json("/v1/agent/checks")["running"]

    local = {"check": {"name": "local", "args": ["true"], "interval": "1h"}}
    assert [
        reload(server, {**local, "enable_local_script_checks": value})[0] for value in (False, True)
    ] == [500, 200]
    assert reload(server, {"enable_script_checks": True})[0] == 200
    server.call(
        "PUT", "/v1/agent/check/register", {"Name": "running", "Args": ["true"], "Interval": "1s"}
    )
    wait_for("the script to pass", lambda: check()["Status"] == "passing", 30)
    assert reload(server, {"enable_local_script_checks": True})[0] == 200
    wait_for(
        "the script to stop",
        lambda: check()["Status"] == "critical" and "enable_script_checks" in check()["Output"],
        30,
    )


def test_verify_incoming_closes_open_http2_connections(server):
    context = server.site.ours.context()
    context.set_alpn_protocols(["h2"])
    assert reload(server, {})[0] == 200
    with context.wrap_socket(socket.create_connection((server.address, 8501), 10)) as client:
        # the preface and empty settings
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
        assert client.selected_alpn_protocol() == "h2" and client.recv(4096)
        assert reload(server, {"verify_incoming_https": True})[0] == 200
        while client.recv(4096):  # This times out unless the server closes the connection.
            pass


def test_verify_incoming_closes_open_https_connections(server):
    def leader(connection):
        connection.request("GET", "/v1/status/leader")
        return connection.getresponse().read()

    ours = server.site.ours
    without, certified = (
        http.client.HTTPSConnection(server.address, 8501, context=ours.context(files), timeout=30)
        for files in (None, ours.files("cli"))
    )
    assert reload(server, {})[0] == 200 and leader(without)
    assert reload(server, {"verify_incoming_https": True})[0] == 200 and leader(certified)
    # Python 3.13 leaves this failure in OpenSSL's error queue, and raises it again for the thread's
    # next read on any connection.
    with concurrent.futures.ThreadPoolExecutor() as other_thread, pytest.raises(OSError):
        other_thread.submit(leader, without).result()
    assert reload(server, {"verify_incoming_https": True})[0] == 200 and leader(certified)


def test_a_reload_with_an_invalid_definition_changes_nothing():
    with Site(1, {"services": [{"name": "old"}], "node_meta": {"rack": "old"}}) as site:
        server = site.servers[0]
        site.extra |= {
            "services": [{"name": "new"}],
            "node_meta": {"rack": "new"},
            "dns_config": {"node_ttl": "7s"},
            "checks": [{"name": "serfHealth", "ttl": "1s"}],
        }
        assert server.reload()[0] == 500
        assert list(server.get_json("/v1/agent/services")) == ["old"]
        assert server.get_json("/v1/agent/self")["Meta"]["rack"] == "old"
        assert server.query(server.name + ".node.consul").answer[0].ttl == 0
