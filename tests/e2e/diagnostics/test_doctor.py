"""Tests `proconsul doctor` by causing its findings. The tests share one site, and each leaves it
healthy. tests/release/test_doctor_faults.py causes the findings that take longer."""
import base64
import concurrent.futures
import contextlib
import json
import pathlib
import re
import uuid

import pytest

from check_docs import finding_codes
from harness import ROOT, Site, blocks, wait_for
from harness.acl import MASTER, grant
from harness.tls import CertificateAuthority
from harness.topics.browser import Browser
from harness.topics.doctor import EXPECTED, acl, findings, finds, pair, remove, run_doctor
from harness.topics.patroni_records import MemberRecords, wait_ties
from harness.topics.shims import days_ago

KEY, SECOND_KEY, THIRD_KEY = (
    base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2, 3)
)


@pytest.fixture(name="site", scope="module")
def start_site():
    extra = {**acl(), "encrypt": KEY, "ui": True, "performance": {"raft_multiplier": 5}}
    with Site(3, extra) as site:
        site.start_agent()
        site.start_agent({"ports": {"http": -1}})  # Doctor must not depend on HTTP ports.
        wait_ties(site.servers[0])
        site.main = pair(site.servers[0], "main")
        wait_for("all reports", lambda: run_doctor(site.agents[0])["Hosts"] == 5, 60)
        finds(site.agents[0], "")
        yield site


@contextlib.contextmanager
def reloaded(host, **settings):
    """Reloads one host with other settings during the `with` block."""

    def reload(extra):
        shared, host.site.extra = host.site.extra, {**host.site.extra, **extra}
        assert host.reload()[0] == 200
        host.site.extra = shared

    reload(settings)
    try:
        yield
    finally:
        reload({})


def test_every_finding_is_caused_by_a_test():
    codes = finding_codes()
    tests = "".join(path.read_text() for path in pathlib.Path(ROOT, "tests").rglob("test_*.py"))
    assert (
        codes - set(" ".join(re.findall(r'finds\(\s*[^"\n]*\s*"([a-z -]+)"', tests)).split())
        == set()
    )


def test_a_healthy_site_has_no_findings_and_doctor_changes_nothing(site):
    agent = site.agents[0]

    def counters():
        return [
            {
                one["Name"]
                for one in host.get_json("/v1/agent/metrics")["Counters"]
                if ".dns." in one["Name"] and one["Sum"]
            }
            for host in (agent, site.servers[0])
        ]

    # As in the tutorial, the service for replicas fails its check on the primary.
    site.main[0].register(
        "",
        "HTTP GET http://127.0.0.1:8008/replica: 503 Service Unavailable Output: {}",
        Service="readers",
        ID="readers",
        Tags=[],
    )
    # The catalog can still have the output from before Patroni started.
    site.main[0].register(
        "",
        'Get "http://127.0.0.1:8008/replica": dial tcp: connection refused',
        Service="early",
        ID="early",
        Tags=[],
    )
    doctor = ["doctor", *("-ignore=" + code for code in EXPECTED)]
    result = agent.cli(*doctor)
    assert (result.returncode, result.stdout) == (
        0,
        "No problems found. Audited 5 hosts and 1 Patroni cluster.\n",
    )
    assert json.loads(agent.cli(*doctor, "-format=json").stdout)["Status"] == "ok"
    assert counters() == [set(), set()]
    for query in ("settle=soon", "max_age=-1s"):
        assert agent.request("GET", "/v1/operator/doctor?" + query)[0] == 400
    for method, path in (("GET", "check"), ("PUT", "report")):
        assert (
            site.servers[0].request(
                method, "/v1/operator/doctor/%s?use=dns&ticket=%s" % (path, uuid.uuid4())
            )[0]
            == 404
        )


def test_tokens_are_checked_on_every_host(site):
    server, other, agent = site.servers[0], site.servers[2], site.agents[0]
    with reloaded(other, **acl(dns="")), reloaded(agent, **acl(dns="", agent="")):
        found = finds(server, "dns-denied token-denied")
        assert found["dns-denied"]["Nodes"] == [agent.name, other.name] and found["token-denied"][
            "Nodes"
        ] == [agent.name]
        assert (
            agent.addresses("master.main.service.consul")
            == other.addresses("master.main.service.consul")
            == []
        )
        result = server.cli("doctor", "-settle=0s")
        assert (
            result.returncode == 2
            and "CRITICAL: DNS on agent-100 and server-3 does not resolve "
            "master.main.service.consul." in result.stdout
        )
        result = server.cli("doctor", "-settle=0s", "-ignore=dns-denied", "-format=json")
        assert (result.returncode, json.loads(result.stdout)["Status"]) == (
            1,
            "warning",
        ) and "dns-denied" not in result.stdout
    with reloaded(
        agent,
        **acl(default="revoked-secret"),
        services=[{"name": "web", "token": "revoked-secret"}]
    ):
        found = finds(server, "token-unknown registration-rejected")
        assert (
            "The default token of agent-100" in found["token-unknown"]["Summary"]
            and " web " in found["registration-rejected"]["Summary"]
        )
        assert not re.search("|".join(("revoked-secret", MASTER)), json.dumps(found))
    finds(server, "")


def test_each_agents_responses_are_compared(site):
    server, agent = site.servers[0], site.agents[0]
    primary = site.main[0]
    assert agent.addresses("master.main.service.consul") == [primary.address]
    with reloaded(agent, dns_config={"service_ttl": {"main": "60s"}}):
        assert "for 60 seconds" in finds(server, "dns-ttl")["dns-ttl"]["Summary"]
    primary.write(
        "catalog/register",
        Node=primary.node,
        SkipNodeUpdate=True,
        Check={"Name": "load", "Status": "warning"},
    )
    with reloaded(agent, dns_config={"only_passing": True}), reloaded(
        site.servers[1], dns_config={"only_passing": True}
    ):
        for host in (agent, site.servers[1]):
            wait_for("the warning", lambda: not host.addresses("master.main.service.consul"))
        found = finds(server, "dns-wrong setting-differs")
        assert (
            found["dns-wrong"]["Summary"]
            == "DNS on agent-100 and server-2 answers master.main.service.consul with NXDOMAIN "
            "instead of 10.0.0.1."
        )
        assert (
            found["setting-differs"]["Nodes"] == ["server-2"]
            and "only_passing (true instead of false)" in found["setting-differs"]["Summary"]
        )
    with reloaded(agent, domain="example"):
        assert "domain" in finds(server, "restart-pending")["restart-pending"]["Advice"]
    finds(server, "")
    primary.write("catalog/deregister", Node=primary.node, CheckID="load")


def test_the_findings_respect_the_callers_permissions(site):
    server = site.servers[0]
    operator = grant(server, 'operator = "read"')
    monitor = grant(server, blocks("how-to/monitoring.md")["doctor.hcl"])
    result = server.cli(
        "doctor",
        "-format=json",
        token=grant(server, 'node_prefix "" { policy = "read" }'),
    )
    assert (result.returncode, json.loads(result.stdout)["Status"]) == (
        3,
        "unknown",
    ) and "operator:read" in result.stderr
    members = MemberRecords(server, "payroll", 1), MemberRecords(server, "payroll", 2)
    with reloaded(site.agents[0], **acl(dns="")):
        finds(server, "patroni-no-primary dns-denied")
        assert set(findings(server, token=monitor)) == {"patroni-no-primary", "dns-denied"}
        result = run_doctor(server, token=operator)
        assert result["Status"] == "critical" and not re.search(
            "payroll|main|agent-100", json.dumps(result)
        )
        assert "may not see 2 of" in finds(server, "hidden", token=operator)["hidden"]["Summary"]
    remove(*members)


def test_the_status_and_the_settings_of_patroni_clusters(site):
    server = site.servers[0]
    old, new = pair(server, "pg")
    finds(server, "")
    old.write("kv/service/pg/config", ttl=20, loop_wait="10", pause=True)
    new.report("replica", tags={"nofailover": True})
    third = MemberRecords(server, "pg", 3, register=False)
    third.expire()
    third.write(
        "catalog/register",
        Node=third.node,
        SkipNodeUpdate=True,
        Check={"Name": "serfHealth", "Status": "passing"},
    )
    third.session = third.write(
        "session/create", Name="pg-pg3", Node=third.node, Behavior="delete", LockDelay="0s"
    )["ID"]
    third.report("replica", "stopped")
    found = finds(server, "patroni-timing patroni-paused patroni-no-replica patroni-serf-health")
    assert (
        "at least 30 " in found["patroni-timing"]["Advice"]
        and " on pg3." in found["patroni-serf-health"]["Advice"]
    )
    third.expire()
    third.dismiss_loss()
    old.write("kv/service/pg/config", ttl="20s")
    new.report("replica")
    found = finds(server, "patroni-config-rejected")
    assert "its value for ttl" in found["patroni-config-rejected"]["Summary"]
    old.write("kv/service/pg/config")
    old.register("primary", "connection refused")
    assert (
        finds(server, "patroni-not-in-dns check-critical")["patroni-not-in-dns"]["LeaderKey"]
        == "service/pg/leader"
    )
    gone = {"Address": "gone.node.consul", "Port": 5432}
    old.register("primary", TaggedAddresses={"lan_ipv4": gone})
    assert "only a CNAME" in finds(server, "patroni-bare-cname")["patroni-bare-cname"]["Advice"]
    old.register("primary")
    new.register("replica", '{"patroni": {"scope": "staging"}}')
    finds(server, "patroni-other-cluster check-critical")
    new.register("replica")
    twin = MemberRecords(server, "pg", 4, "primary", namespace="other")
    twin.lead()
    finds(server, "patroni-shared-name")
    remove(twin)
    third.register("primary", ID="stray")
    finds(server, "patroni-wrong-name patroni-unprotected")
    old.expire()
    new.lead()
    new.register("primary")
    old.dismiss_loss()
    finds(
        server, "patroni-former-primary patroni-stale-claim patroni-no-replica patroni-unprotected"
    )
    remove(old, new, third)
    finds(server, "")


@pytest.mark.parametrize(
    "section, value, version, reported",
    [
        ("parameters", {"fsync": "off"}, "4.0.7", True),
        ("parameters", {"FSync": False}, "4.0.7", True),
        ("parameters", {"fsync": "f"}, "4.0.7", True),
        ("parameters", {"fsync": "on"}, "4.0.7", False),
        ("parameters_replica", {"fsync": 0}, "5.0.0", True),
        ("parameters_replica", {"fsync": 0}, "4.0.7", False),
    ],
)
def test_fsync_off_is_reported_if_a_member_would_use_it(site, section, value, version, reported):
    server = site.servers[0]
    members = pair(server, "unsafe")
    members[0].report("primary", version=version)
    members[0].write("kv/service/unsafe/config", postgresql={section: value})
    if reported:
        finds(server, "patroni-fsync-off")
    else:
        finds(server, "")
    remove(*members)


def test_a_check_that_waits_for_its_service_is_reported(site):
    server, agent = site.servers[0], site.agents[0]
    check = {"name": "pool", "service_id": "shop/pg-1", "ttl": "1h", "status": "passing"}
    check["token"] = MASTER
    with reloaded(agent, checks=[check | {"name": "load", "service_id": ""}, check]):
        assert finds(server, "check-without-service")["check-without-service"]["Summary"] == (
            "The check pool waits for the service shop/pg-1, which is not registered on agent-100."
        )
        agent.call("PUT", "/v1/agent/service/register", {"Name": "shop", "ID": "shop/pg-1"})
        finds(server, "")
    agent.call("PUT", "/v1/agent/service/deregister/shop/pg-1")
    finds(server, "")


def test_an_outdated_gossip_key_is_reported_until_a_reload():
    with Site(1, {"encrypt": KEY}) as cluster:
        server = cluster.servers[0]
        for option, key in ("-install", SECOND_KEY), ("-use", SECOND_KEY):
            server.cli("keyring", option, key, check=True)
        assert "encrypt-outdated" not in findings(server)
        server.cli("keyring", "-remove", KEY, check=True)
        assert KEY not in json.dumps(finds(server, "encrypt-outdated"))
        with reloaded(server, encrypt=SECOND_KEY):
            finds(server, "")


def test_a_switchover_is_no_alarm_but_a_lasting_failure_is(site):
    server = site.servers[0]
    old, new = pair(server, "shop")
    stuck = MemberRecords(server, "stuck", 1, "primary")
    stuck.lead()
    stuck.register("primary", "connection refused")

    def rounds():
        """Returns the number of runs. In each, the server requests its own report through a
        connection that it then closes."""
        return server.log().count("client agent disconnected: node=" + server.name)

    with reloaded(server, log_level="debug"), concurrent.futures.ThreadPoolExecutor() as pool:
        old.write("kv/service/shop/failover", leader=old.name)
        old.report("primary", "stopping")
        old.register("primary", "connection refused")
        before = rounds()
        result = pool.submit(findings, server, query="settle=5s")
        wait_for("the first round", lambda: rounds() > before, 60)
        # One critical status follows another.
        assert server.request("DELETE", "/v1/kv/service/stuck/leader")[0] == 200
        old.report("replica")
        assert server.request("DELETE", "/v1/kv/service/shop/leader")[0] == 200
        new.lead()
        for member, role in ((new, "primary"), (old, "replica")):
            member.report(role)
            member.register(role)
        found = result.result()
    assert set(found) == {"patroni-no-primary", "check-critical"} and "shop" not in json.dumps(
        found
    )
    remove(old, new)
    remove(stuck)


def test_gossip_keys_and_a_host_that_cannot_connect(site, tmp_path):
    server, agent = site.servers[0], site.agents[1]
    assert server.cli("keyring", "-install", SECOND_KEY).returncode == 0
    assert len(finds(server, "keyring-rotation")["keyring-rotation"]["Nodes"]) == 5
    # Gossip may still deliver the second key to a new agent, so it gets one that no other member
    # has.
    keyring = pathlib.Path(site.dir, "agent-%d" % (100 + len(site.agents)), "serf", "local.keyring")
    keyring.parent.mkdir(parents=True)
    keyring.write_text(json.dumps([KEY, THIRD_KEY]))
    late = site.start_agent(
        {"leave_on_terminate": True, "encrypt_verify_incoming": False, "domain": "example"}
    )
    found = finds(server, "keyring-rotation keyring-differs gossip-unverified dns-wrong")
    assert (
        found["keyring-differs"]["Nodes"] == found["gossip-unverified"]["Nodes"] == [late.name]
        and "REFUSED" in found["dns-wrong"]["Summary"]
    )
    assert KEY not in json.dumps(found) and SECOND_KEY not in json.dumps(found)
    late.extra.update(ca_file=CertificateAuthority(tmp_path).ca, verify_outgoing=True)
    assert late.reload()[0] == 200
    # The removal of a key makes all agents connect again. The others briefly have no server too.
    assert server.cli("keyring", "-remove", SECOND_KEY).returncode == 0

    def only_the_late_agent_is_reported():
        found = finds(server, "host-cannot-connect no-server", exactly=False)
        return found["host-cannot-connect"]["Nodes"] == found["no-server"]["Nodes"] == [late.name]

    wait_for("the other agents to connect", only_the_late_agent_is_reported)
    lasting = json.dumps(findings(server, query="settle=5s"))
    assert late.name in lasting and agent.name not in lasting
    late.stop()
    finds(server, "")


def test_certificates_and_backups(site, tmp_path):
    server = site.servers[0]
    ca = CertificateAuthority(tmp_path)
    with days_ago(355):
        ca.run("proconsul tls cert create -client")
    files = ca.files("client", len(list(tmp_path.glob("dc1-client-*-key.pem"))) - 1)
    late = site.start_agent(
        {"leave_on_terminate": True, "ports": {"https": 8501}, "tls": {"https": {"ca_file": ca.ca}}}
    )
    assert "https port" in finds(server, "certificate-invalid")["certificate-invalid"]["Advice"]
    late.extra["tls"] = {"https": files}
    assert late.reload()[0] == 200
    with reloaded(server, backup={"directory": str(tmp_path / "missing" / "backups")}):
        found = finds(server, "certificate-expiring backup-failed")
        # The certificate still has ten days in the second in which it was made.
        assert re.search(" (9|10) full days left", found["certificate-expiring"]["Advice"])
        assert found["backup-failed"]["Nodes"] == [server.name]
    late.stop()
    finds(server, "")


def test_the_web_ui_shows_the_findings_without_polling_the_run(site):
    server = site.servers[1]
    with reloaded(site.agents[0], **acl(dns="")), Browser(server) as page:
        finds(server, "dns-denied")  # The page shows the server's last run if it is recent.
        page.sees("does not have permission")
        page.execute_script(
            "sessionStorage.setItem('token', arguments[0]); location.reload()", MASTER
        )
        page.sees("DNS on agent-100 does not resolve master.main.service.consul.")
        assert "The site is healthy" not in page.texts("main")[0]
        page.execute_script(
            """const real = fetch;
            window.runs = [];
            fetch = (url, options) => {
              if (url.includes("operator/doctor")) runs.push(Date.now());
              return real(url, options);
            };"""
        )
        page.click("Nodes")
        page.click("Overview")
        site.servers[2].kill()
        page.sees("One more server failure would lose quorum.")
        # While a finding stands, the page runs doctor again, but not with each poll or visit.
        runs = page.execute_script("return runs")
        assert all(later - earlier >= 5000 for earlier, later in zip(runs, runs[1:]))
        site.servers[2].start()
        assert site.agents[0].reload()[0] == 200
        finds(site.servers[0], "")
        page.click("Audit now")
        page.sees("The site is healthy.")
        assert not page.faults()


def test_the_loss_of_servers(site):
    leader = site.wait_leader()
    first, second = (server for server in site.servers if server is not leader)
    first.kill()
    assert finds(leader, "server-down no-tolerance")["server-down"]["Nodes"] == [first.name]
    second.kill()
    finds(leader, "no-leader server-down incomplete")
    assert site.agents[0].cli("doctor", "-settle=0s").returncode == 2
    leader.kill()
    assert leader.cli("doctor").returncode == 3


def test_a_stalled_server_is_not_reported_as_a_failure_to_connect():
    with Site(1) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        server, agent = cluster.servers[0], cluster.start_agent()
        agent.pause()
        found = pool.submit(findings, server)
        concurrent.futures.wait([found], 0.3)  # The server calls the agent.
        server.pause()
        agent.resume()
        concurrent.futures.wait([found], 2)  # The agent's attempt to connect times out.
        server.resume()
        assert "host-cannot-connect" not in found.result()


def test_a_slow_connection_is_no_failure_to_connect_but_a_firewall_is():
    with Site(1, namespaces=True) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        connects = "ip saddr %s tcp dport 8300 tcp flags == syn" % agent.address
        # The third SYN arrives after two or three seconds, as if the server's backlog were full.
        server.host.filter(connects + " numgen inc mod 1000000 < 2 drop")
        assert "host-cannot-connect" not in findings(server)

        server.host.filter(connects + " drop")
        found = finds(server, "host-cannot-connect")["host-cannot-connect"]
        assert found["Nodes"] == [agent.name] and "timed out" in found["Advice"]
