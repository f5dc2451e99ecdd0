"""Tests what root can do on a host of a generated site, with only the files of that host."""
import concurrent.futures
import json
import os
import socket
import subprocess

import pytest

from generated import generated_site
from harness import BINARY, run_program, setting_up, wait_for
from harness.topics.patroni_records import MemberRecords, clusters, healthy

pytestmark = pytest.mark.default


def run(host, words, status=0, directory=None):
    env = {"CONSUL_HTTP_ADDR": "%s:%d" % host.endpoint()}
    env["PROCONSUL_CONFIG_DIR"] = directory or host.config_dir
    done = run_program([BINARY, *words.split()], env=env, stderr=subprocess.STDOUT)
    assert done.returncode == status, done.stdout
    return " ".join(done.stdout.split())


@pytest.fixture(name="site")
def build_site():
    with generated_site() as site:
        for agent in site.agents:
            agent.start()
        with setting_up():
            for agent in site.agents:
                wait_for("a node", lambda: site.server.get_json("/v1/health/node/" + agent.name))
                wait_for("a server", agent.leader)
        site.primary = MemberRecords(site.server, "shop", 1, "primary")
        site.primary.lead()
        yield site


def test_the_everyday_commands_need_no_options(site):
    for host in site.agents[0], site.server:
        assert "shop ok pg1" in run(host, "status")
        assert "pg1" in run(host, "explain shop")
        assert "1 Patroni cluster" in run(host, "doctor")
        run(host, "reload")
        assert "(ok)" in run(host, "status shop")
        assert "pg1" in run(host, "explain service/shop/leader")
        assert "pg1" in run(host, "explain -token-file=%s shop" % (site.path / "monitoring.token"))
    run(site.agents[0], "leave")
    site.agents[0].process.wait_exit(0)
    assert "Permission denied" not in site.agents[0].log() + site.server.log()


def test_the_token_serves_the_reads_that_it_permits_and_nothing_else(site):
    host = site.agents[0]
    for words in "members", "catalog nodes", "watch -type=nodes":
        assert "server-1" in run(host, words)
    assert "shop" in run(host, "catalog services")
    host.call("PUT", "/v1/agent/maintenance?enable=true&reason=repairs")
    assert "repairs" in run(host, "maint")
    for words in "maint -disable", "operator raft list-peers", "kv get service/shop/leader":
        assert "403" in run(host, words, 1)
    # The host's token must not displace a default token that permits more.
    host.call("PUT", "/v1/agent/token/default", {"Token": site.read("monitoring.token")})
    assert run(host, "kv get service/shop/leader") == "pg1"


def test_a_token_from_a_pipe_serves_all_requests_of_a_command(site):
    """The option takes precedence over the invalid token in the environment."""
    host, token = site.agents[0], site.read("monitoring.token")
    host.call("PUT", "/v1/agent/maintenance?enable=true&reason=repairs")
    assert "repairs" in host.cli("maint", "-token-file=/dev/stdin", token="x", input=token).stdout


def test_the_support_bundle_has_the_status_the_findings_and_the_journal(site, tmp_path):
    options = {"root": "", "monitoring": "-token-file=%s" % (site.path / "monitoring.token")}
    for name, option in options.items():
        bundle = tmp_path / name
        output = run(site.agents[0], f"debug -duration=1s -archive=false -output={bundle} {option}")
        assert ("monitoring.token" in output) == (name == "root")
        assert json.loads((bundle / "status.json").read_text())["Clusters"][0]["Holder"] == "pg1"
        assert json.loads((bundle / "doctor.json").read_text())["Clusters"] == 1
        assert "shop-1" in str(json.loads((bundle / "journal.json").read_text()))
        assert not [file for file in bundle.iterdir() if site.primary.session in file.read_text()]
    assert "lock-acquired" in (tmp_path / "monitoring/journal.json").read_text()
    assert "403" in run(site.agents[0], "debug -capture=logs", 1)


def test_the_operators_token_sets_an_alias_and_a_hosts_does_not(site):
    assert site.server.put("app/hidden", "from that token")
    run(site.agents[0], "alias set orders shop", 1)
    command = "alias set orders shop -token-file=%s" % (site.path / "operator.token")
    assert "leads to master.shop.service.consul" in run(site.agents[0], command)


def test_dismiss_accepts_a_scope_that_names_one_cluster(site):
    wait_for(
        "the tie", lambda: clusters(site.server)["service/shop/leader"]["Instances"][0]["Tied"], 60
    )
    dismiss = "operator patroni dismiss -token-file=%s " % (site.path / "operator.token")
    old, new = healthy(site.server, "billing")
    old.expire()
    new.lead()
    assert "operator patroni dismiss service/billing/leader" in run(site.server, "status", 2)
    assert "no cluster bill," in run(site.server, dismiss + "bill pg1", 1)
    MemberRecords(site.server, "billing", 3, "primary", register=False, namespace="other").lead()
    done = site.server.cli("operator", "patroni", "dismiss", "billing", "pg1")
    assert done.returncode == 1 and "several clusters" in done.stderr
    run(site.server, dismiss + "billing pg1")  # This token sees only one of the two.
    assert "Former primary" not in site.server.cli("status", "service/billing/leader").stdout


def test_an_agent_without_servers_accepts_its_own_token(site):
    site.server.kill()
    assert "Servers in gossip: server-1 is" in run(site.agents[0], "status", 3)
    run(site.agents[0], "reload")
    assert "403" in run(site.agents[0], "reload -token=" + site.secret("db2"), 1)


def test_a_revoked_token_does_not_control_its_agent(site):
    site.run("acl token delete -force -id " + site.accessor(site.secret("db1")))
    assert "ACL not found" in run(site.agents[0], "reload", 1)


def test_the_token_gains_nothing_else(site):
    own, other = site.agents
    token, session = site.secret(own.name), site.primary.session
    assert site.server.put("app/leader", "secret", "?acquire=" + session)
    for host, method, path in (
        (own, "GET", "kv/service/shop/leader"),
        (own, "GET", "operator/key-history/service/shop/config"),
        (own, "GET", "operator/explain/key/app/leader"),
        (own, "GET", "operator/explain/key/service/shop/members/pg1"),
        (own, "GET", "operator/raft/configuration"),
        (own, "GET", "agent/self"),
        (own, "PUT", "agent/token/default"),
        (own, "PUT", "operator/patroni/dismiss?key=service/shop/leader&no-replica"),
        (other, "PUT", "agent/reload"),
        (other, "PUT", "agent/leave"),
        (site.server, "PUT", "agent/leave"),
    ):
        assert host.request(method, "/v1/" + path, token=token)[0] == 403, path
    for path in (
        "explain/key/service/shop/leader",
        "explain/node/shop-1",
        "journal",
        "patroni",
        "status",
    ):
        status, _, body = own.request("GET", "/v1/operator/" + path, token=token)
        assert status == 200 and b"shop" in body
        assert session.encode() not in body and b"Accessor" not in body and b"app/" not in body
    assert own.request("PUT", "/v1/agent/leave", token=site.secret(own.name, "pg"))[0] == 403
    own.call("PUT", "/v1/agent/token/default", {"Token": token})
    assert "403" in run(own, "leave", 1, "/nonexistent")


def test_the_token_serves_the_ansible_role_on_a_client_agent(site):
    def get(path):
        status, _, body = site.agents[0].request("GET", "/v1/" + path, token=site.secret("db1"))
        assert status == 200, path
        return json.loads(body)

    assert get("health/node/db1?consistent")[0]["CheckID"] == "serfHealth"
    assert get("health/service/shop?consistent")
    assert [cluster["HolderNode"] for cluster in get("operator/patroni")] == ["shop-1"]
    assert "Findings" in get("operator/doctor?settle=0s")


def test_doctor_only_counts_the_reports_of_other_hosts(site):
    (site.path / "hosts/db2/broken.hcl").write_text("{{")
    run(site.agents[1], "reload", 1)
    for host, code in zip(site.agents, ("hidden", "reload-failed")):
        findings = json.loads(run(host, "doctor -format=json", 1))["Findings"]
        assert [finding["Code"] for finding in findings] == [code]


def test_the_token_needs_a_readable_file_and_the_local_agent(site, tmp_path):
    host = site.agents[0]
    assert "monitoring.token" in run(host, "doctor", 3, tmp_path)
    # The agent's user can replace the file.
    (tmp_path / "host.hcl").symlink_to(site.path / "hosts/db2/host.hcl")
    assert "monitoring.token" in run(host, "doctor", 3, tmp_path)
    (tmp_path / "host.hcl").unlink()
    os.mkfifo(tmp_path / "host.hcl")
    assert "monitoring.token" in run(host, "doctor", 3, tmp_path)
    (tmp_path / "host.hcl").unlink()
    (tmp_path / "host.hcl").write_text('acl { tokens { agent = "%s" } }' % site.cluster.token)
    assert "operator.token" in run(host, "reload", 1, tmp_path)
    assert "management.token" in run(host, "acl token list", 1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with concurrent.futures.ThreadPoolExecutor() as pool:
            for words in "reload", "members":
                words += " -http-addr=%s:%d" % listener.getsockname()
                done = pool.submit(run, host, words, 1)
                with listener.accept()[0] as connection:
                    assert b"Token" not in connection.recv(4096)
                done.result()


@pytest.mark.deep
def test_a_reissued_token_controls_a_client_agent_until_its_cache_expires(site):
    old, agent = site.read("operator.token"), site.agents[0]

    def status(path):
        return agent.request("GET", "/v1/" + path, token=old)[0]

    assert status("agent/self") == 200
    site.run("site reissue operator")
    assert status("kv/service/a") == 403
    wait_for("the end of acl.token_ttl", lambda: status("agent/self") == 403, 90)
