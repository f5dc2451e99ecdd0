"""Tests doctor's warning of a REST API without a password, and the steps that add one."""
import contextlib
import http.server
import json
import os
import threading

import pytest
import yaml

from harness import Site, blocks, run_program, wait_for
from harness.patroni import API_LOGIN, PatroniCluster, require
from harness.topics.doctor import findings, finds
from harness.topics.recent_patroni import recent_patroni

CODE = "patroni-open-api"


def open_nodes(site):
    return findings(site.servers[0]).get(CODE, {"Nodes": []})["Nodes"]


def start_open_cluster(site, count):
    cluster = PatroniCluster(site, [site.start_agent() for _ in range(count)], pgbouncer=False)
    for member in cluster.members:
        member.api_settings = {}
        member.dcs_settings |= {
            "failsafe_mode": True,
            "retry_timeout": 3,
            "synchronous_mode": False,
        }
        member.start()
    require("a healthy cluster", cluster.healthy)
    return cluster


def test_doctor_warns_of_an_open_api_and_changes_nothing():
    with Site(1, namespaces=True) as site:
        cluster = start_open_cluster(site, 1)
        (member,), server = cluster.members, site.servers[0]
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=api"
        run_program(command.split(), cwd=site.dir, check=True)
        os.chmod(site.dir + "/key", 0o644)
        tls = {"certfile": site.dir + "/crt", "keyfile": site.dir + "/key"}
        config = server.get_json("/v1/kv/service/patroni/config")
        finding = finds(server, "patroni-open-api", exactly=False)[CODE]
        assert finding["Severity"] == "warning" and server.name in finding["Advice"]

        # Each row changes the result, so that the wait shows that Patroni has reloaded.
        for settings, is_open in [
            ({"authentication": API_LOGIN}, False),
            (tls, True),
            (tls | {"cafile": tls["certfile"], "verify_client": "optional"}, False),
            ({}, True),
            ({"allowlist": [member.address]}, False),
        ]:
            member.api_settings = settings
            member.reload()
            expected = [member.agent.name] * is_open
            wait_for(str(settings), lambda nodes=expected: open_nodes(site) == nodes)
        assert server.get_json("/v1/kv/service/patroni/config") == config
        assert "Bad request" not in member.log()


@pytest.mark.default
def test_a_member_key_cannot_direct_the_request_to_another_host():
    requests = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_PATCH(self):
            requests.append(self.connection.getsockname()[0])
            self.send_error(411)

    with Site(1) as site, contextlib.ExitStack() as stack:
        server, other = site.servers[0], site.add_host("other", 90).address
        for address in server.address, other:
            api = stack.enter_context(http.server.HTTPServer((address, 8008), Handler))
            threading.Thread(target=api.serve_forever, args=[0.05]).start()
            stack.callback(api.shutdown)
        server.call("PUT", "/v1/catalog/register", {"Node": "other", "Address": other})
        urls = {"conn_url": "postgres://%s:5432/" % other, "api_url": "http://%s:8008/" % other}
        value = json.dumps(urls | {"role": "replica", "state": "running"})
        for node in server.name, "other":
            body = {"Name": "shop-" + node, "Node": node, "Checks": [], "Behavior": "delete"}
            session = server.call("PUT", "/v1/session/create", body)["ID"]
            path = "/v1/kv/service/shop/%s?acquire=" + session
            assert server.request("PUT", path % ("members/" + node), value)[0] == 200
        assert server.request("PUT", path % "leader", "other")[0] == 200
        assert wait_for("the warning", lambda: open_nodes(site)) == [server.name]
        assert set(requests) == {server.address}


@pytest.mark.deep
@pytest.mark.parametrize("patroni", [contextlib.nullcontext, recent_patroni])
def test_the_guides_steps_add_a_password_while_failsafe_mode_keeps_the_primary(patroni):
    """This is the worst moment, because one rejected POST /failsafe would demote the primary."""
    settings = yaml.safe_load(blocks("how-to/patroni-settings.md")["password"])["restapi"]
    with patroni(), Site(1, namespaces=True) as site:
        cluster = start_open_cluster(site, 3)
        primary = cluster.holder()
        wait_for("the list of members", lambda: cluster.key("failsafe").count("http") == 3)
        assert len(open_nodes(site)) == 3
        site.servers[0].kill()

        def refuses_changes(member):
            with pytest.raises(OSError) as error:
                member.request("PATCH", "/config")
            return "status 401" in str(error.value)

        def count_cycles():
            return primary.log().count("continue to run as a leader because failsafe mode")

        for member in sorted(cluster.members, key=lambda member: member is not primary):
            member.api_settings = settings
            member.reload()
            wait_for("the reload", lambda member=member: refuses_changes(member))
            cycles = count_cycles()
            wait_for("two more cycles", lambda cycles=cycles: count_cycles() >= cycles + 2)
        site.servers[0].start()
        assert require("a healthy cluster", cluster.healthy) is primary
        assert "demot" not in primary.log().lower() and open_nodes(site) == []
