"""Tests what tests/e2e/acl/attacks.md says about an outsider and a local user, on a site that is
set up as in the deployment guide: with the files of `site create`, and under the shipped units.

The test's own network namespace is the outsider's host."""
import contextlib
import http.client
import json
import pathlib
import re
import resource
import socket
import ssl
import uuid

import pytest

from harness import DNS_PORT, HTTP_PORT, SERF_PORT, SERVER_PORT, Site, blocks, setting_up, wait_for
from harness.topics import auto_encrypt, floods, site_files
from harness.topics.access import REUSE_ADDRESS, bind_as_nobody, open_ports, ways_to_bind
from harness.topics.doctor import findings, finds
from harness.topics.server_port import as_agent, as_server, knock
from harness.topics.wire import Refused
from secured import routes

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
HTTPS_PORT = 8501
GUIDE = blocks("how-to/deploy.md")
AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups "
PATRONI_KEY = "/v1/kv/service/shop/status"


@pytest.fixture(scope="module", name="site")
def shipped_site():
    """Yields a site with the server s1, and the client agent db1 of the cluster `shop`."""
    with Site(0, systemd=True) as site:
        agents = server, db = site.add_server(name="s1"), site.add_agent(name="db1")
        with setting_up():
            hosts = site_files.listed([server]), site_files.listed([db])
            site_files.succeed(site.dir, "create -server %s -database %s -scope shop" % hosts)
            site.token = generated(site, "management.token").strip()
            for agent in agents:
                agent.client_address = "127.0.0.1"
                agent.host.boot()
                script = "mkdir -p /etc/proconsul.d; cd %s/site/hosts/%s\n" % (site.dir, agent.name)
                agent.host.shell(script + GUIDE["install"])
            db.store("hidden", "classified")
            wait_for("the name", lambda: db.addresses("db1.node.consul") == [db.address])
        yield site


def generated(site, name):
    return pathlib.Path(site.dir, "site", name).read_text(encoding="utf-8")


def token_in(site, name):
    return re.search(r'"(site:.*)"', generated(site, name))[1]


def patronis_token(site):
    return token_in(site, "hosts/db1/patroni-shop.yml")


def outsiders_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.fixture(name="https")
def outsiders_client(site):
    """Yields a function that sends a request without a certificate, and returns (status, body)."""
    address, context = site.servers[0].address, outsiders_context()
    connection = http.client.HTTPSConnection(address, HTTPS_PORT, timeout=60, context=context)

    def send(method, path, body=None, headers=None):
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()

    with contextlib.closing(connection):
        yield send


def test_an_outsider_reaches_https_but_neither_http_nor_dns(site, https):
    server = site.servers[0]
    status, text = https("GET", "/v1/status/leader")
    assert status == 200 and server.address.encode() in text
    exposed = {"s1": {SERVER_PORT, SERF_PORT, 8302, HTTPS_PORT}, "db1": {SERF_PORT}}
    for host in server.host, site.agents[0].host:
        with host.inside():
            assert {port for _, ip, port in open_ports() if ip != "127.0.0.1"} == exposed[host.name]
        for port in HTTP_PORT, DNS_PORT:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((host.address, port), 30)


def test_an_outsider_cannot_act_as_a_server_or_an_agent(site):
    server, context = site.servers[0], outsiders_context()
    for sent in (as_server(str(uuid.uuid4())), as_agent(b"PUT /v1/kv/stranger")):
        assert knock(server, None, sent) == knock(server, context, sent) == b""
        assert knock(server, context, b"K" + bytes(32) + sent) == b""
    # A new agent asks for its certificate in this way.
    with socket.create_connection((server.address, SERVER_PORT), 30) as plain:
        plain.sendall(b"\7")
        with context.wrap_socket(plain) as link, pytest.raises(Refused, match="Permission denied"):
            auto_encrypt.call(link, "AutoEncrypt.Sign", CSR=auto_encrypt.request()[0], Token="")
    stranger = site.add_agent({"retry_join": [server.address]}, "stranger")
    stranger.start()
    wait_for("its HTTP port", lambda: stranger.request("GET", "/v1/agent/self")[0] == 200)
    assert stranger.request("PUT", "/v1/agent/join/" + server.address)[0] == 500
    stranger.stop()
    assert {member["Name"] for member in server.get_json("/v1/agent/members")} == {"s1", "db1"}
    assert server.get_json("/v1/kv/stranger") is None


@pytest.mark.parametrize("attacker", ["outsider", "s1", "db1"])
def test_no_route_reveals_or_changes_data_without_a_token(site, https, attacker):
    """The attacker is the outsider, or a local user of the named host."""
    server = site.servers[0]

    def send(method, target, body):
        if attacker == "outsider":
            return https(method, target, body)
        (agent,) = (one for one in (server, *site.agents) if one.name == attacker)
        return agent.request(method, target, body, token="")[::2]

    record = {"Node": "classified", "Address": "10.9.9.9", "Service": {"Service": "hidden"}}
    server.call("PUT", "/v1/catalog/register", record)
    body = json.dumps({"Node": "classified", "Address": "10.9.9.8", "Name": "hidden"})
    for path in routes():
        target = path + "hidden?raw" if path.endswith("/") else path
        text = send("GET", target, None)[1]
        # A random UUID can contain "db1", but not as a word.
        assert not re.search(rb"classified|\bdb1\b|site:|" + site.token.encode(), text), path
        for method in "PUT", "POST", "DELETE":
            status, text = send(method, target, body)
            assert status >= 400 or path == "/v1/internal/acl/authorize", (method, path, text)
    assert server.request("GET", "/v1/kv/hidden?raw")[2] == b"classified"
    assert server.get_json("/v1/catalog/node/classified")["Node"]["Address"] == "10.9.9.9"
    server.call("PUT", "/v1/catalog/deregister", {"Node": "classified"})


@pytest.mark.deep
def test_an_outsiders_http_2_connections_hold_bounded_memory_and_lock_nobody_out(site):
    server, context = site.servers[0], outsiders_context()
    context.set_alpn_protocols(["h2"])
    head = floods.head(b"PUT", b"/v1/kv/a") + floods.field(b"content-length", b"1")
    requests = [floods.frame(1, 4, one, head + floods.padding(one)) for one in range(1, 2000, 2)]
    flood = floods.preface(0) + b"".join(requests) + floods.frame(6, 0, 0, bytes(8))
    with contextlib.ExitStack() as stack:
        for number in range(200):  # limits.http_max_conns_per_client
            # The server may close a connection once this address has exceeded its budget.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                plain = socket.create_connection((server.address, HTTPS_PORT), 120)
                link = stack.enter_context(context.wrap_socket(plain))
                if number < 6:
                    link.sendall(flood)
                    with link.makefile("rb") as file:
                        while floods.read_frame(file)[0] != 6:  # the response to the ping
                            pass
        for agent in server, site.agents[0]:
            assert agent.call("PUT", PATRONI_KEY, "", token=patronis_token(site))
    script = "cd /proc/$(systemctl show --value -p MainPID proconsul); cat status maps"
    process = server.host.shell(script).stdout
    # AddressSanitizer keeps freed memory in quarantine.
    assert "asan" in process or int(re.search(r"VmHWM:\s+(\d+)", process)[1]) < 256 * 1024


def test_another_web_site_cannot_use_a_browser(site, https):
    db, token = site.agents[0], {"X-Consul-Token": site.token}
    for headers, status in ({}, 200), ({"Origin": "https://other.example"}, 403):
        assert https("PUT", "/v1/kv/page", "", token | headers)[0] == status
        assert db.request("PUT", "/v1/kv/page", "", headers=headers)[0] == status
    assert db.request("GET", "/v1/kv/page", headers={"Host": "other.example"})[0] == 403


def test_a_local_user_looks_up_names_without_a_token(site):
    server, db = site.servers[0], site.agents[0]
    assert db.addresses("s1.node.consul") == db.addresses("consul.service.consul")
    assert db.addresses("s1.node.consul") == [server.address]


def test_a_local_user_finds_no_secret(site):
    paths = "/etc/proconsul.d /var/lib/proconsul* /var/log/proconsul /run/proconsul"
    for agent in site.servers[0], site.agents[0]:
        host, secrets = agent.host, [site.token, token_in(site, "hosts/%s/host.hcl" % agent.name)]
        pid = host.shell("systemctl show --value -p MainPID proconsul").stdout.strip()
        search = "grep -rlsF -D skip -e %s -e %s " % tuple(secrets)
        search += "%s /proc/%s/cmdline /proc/%s/environ" % (paths, pid, pid)
        assert "host.hcl" in host.shell(search, check=False).stdout
        assert host.shell(AS_NOBODY + search, check=False).stdout == ""
        assert "s1" in host.shell("proconsul members").stdout
        assert "s1" not in host.shell(AS_NOBODY + "proconsul members", check=False).stdout
        assert re.search(r"core file size +0 +0 ", host.shell("cat /proc/%s/limits" % pid).stdout)
        metrics = agent.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        assert not any(secret in host.unit_log() + metrics for secret in secrets)


def test_connections_without_a_token_do_not_lock_patroni_out(site):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    db, token = site.agents[0], patronis_token(site)
    for text in (
        b"",
        b"GET /v1/catalog/nodes?index=999999 HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"PUT /v1/kv/a?token=x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n",
    ):
        with contextlib.ExitStack() as stack, db.host.inside():
            for _ in range(600):  # three times limits.http_max_conns_per_client
                stack.enter_context(socket.create_connection(db.endpoint(), 30)).sendall(text)
            assert db.call("PUT", PATRONI_KEY, "", token=token)
            assert db.call("GET", PATRONI_KEY + "?index=1&wait=1s", token=token)


def test_a_secret_in_a_checks_url_is_not_in_its_output(site):
    server, db = site.servers[0], site.agents[0]
    url = "http://127.0.0.1:%d/v1/status/leader?password=in-query" % HTTP_PORT
    check = {"HTTP": url, "Header": {"X-Password": ["in-header"]}, "Interval": "1s"}
    db.call("PUT", "/v1/agent/service/register", {"Name": "web", "Check": check})
    token = token_in(site, "hosts/s1/host.hcl")

    def passing():
        checks = server.get_json("/v1/health/checks/web", token=token)
        return checks and checks[0]["Status"] == "passing" and checks[0]

    seen = wait_for("the check", passing)
    assert "/v1/status/leader?***: 200" in seen["Output"]
    assert "in-query" not in json.dumps(seen) and "in-header" not in json.dumps(seen)
    db.call("PUT", "/v1/agent/service/deregister/web")


def test_a_local_user_cannot_bind_the_agents_ports(site):
    for host in site.servers[0].host, site.agents[0].host:
        host.shell("systemctl daemon-reload")
        with host.inside():
            ports = open_ports()
            assert (UDP, "127.0.0.1", DNS_PORT) in ports
            for kind, ip, port in ports:
                assert not ways_to_bind(kind, ip, port), (kind, ip, port)


def test_a_local_user_can_bind_what_nobody_holds(site):
    db = site.agents[0]
    with db.host.inside():
        for ip in "::1", "127.0.0.2":
            bind_as_nobody(TCP, ip, HTTP_PORT, []).close()
            bind_as_nobody(UDP, ip, DNS_PORT, []).close()
        db.host.shell("systemctl stop proconsul.service")
        for kind, port in (TCP, HTTP_PORT), (TCP, DNS_PORT), (UDP, DNS_PORT):
            assert not ways_to_bind(kind, "127.0.0.1", port)
        with db.host.systemd.agent_may_exit(1):
            with bind_as_nobody(UDP, db.address, SERF_PORT, []):
                assert db.host.shell("systemctl start proconsul", check=False).returncode != 0
                assert "address already in use" in db.host.unit_log().lower()
                db.host.shell("systemctl stop proconsul.service")
    db.host.shell("systemctl start proconsul")
    db.store("restarted", "")


def test_doctor_reports_a_user_who_came_before_the_agent(site):
    server, db = site.servers[0], site.agents[0]
    db.host.shell("systemctl stop proconsul.socket proconsul; systemctl start proconsul.socket")
    with db.host.inside(), bind_as_nobody(UDP, "127.0.0.1", DNS_PORT, [REUSE_ADDRESS]):
        db.host.shell("systemctl start proconsul")
        assert finds(server, "port-shared", exactly=False)["port-shared"]["Nodes"] == ["db1"]
        assert "port-shared" in db.host.shell("proconsul doctor -settle=0s", check=False).stdout
    assert "port-shared" not in findings(server)
    wait_for("the name", lambda: db.addresses("s1.node.consul") == [server.address])
