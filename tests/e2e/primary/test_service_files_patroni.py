"""Tests the primary's name with real Patroni, whose service is defined in a file as at GitLab."""
import time

import pytest

from harness import setting_up, wait_for
from harness.patroni import MASTER_NAME, require
from harness.topics.names import cluster_with_service_files, lose_servers, real_cluster, wait_named

pytestmark = pytest.mark.deep


def test_an_agent_without_servers_follows_a_switchover():
    """The replica's check of 0.0.0.0 fails. It asks the REST API, so a response replaces it."""
    with cluster_with_service_files(2, "0.0.0.0") as cluster:
        old, new = cluster.members
        with setting_up():
            app = cluster.site.start_agent()
            wait_named(app, old)
        time.sleep(3)  # An agent reads the members' api_url once a second.

        lose_servers(app)
        old.request("POST", "/switchover", {"leader": old.name, "candidate": new.name}, 120)
        require("the promotion", new.is_primary)
        wait_named(app, new)
        app.host.filter()


def test_a_former_primary_stays_omitted_when_the_holders_agent_leaves():
    """The former primary's agent cannot reach the servers, so its check stays passing."""
    with cluster_with_service_files(2, "127.0.0.1") as cluster:
        (old, new), server = cluster.members, cluster.site.servers[0]
        with setting_up():
            server.host.filter("ip saddr %s th dport 8300 drop" % old.address)
            require("the failover", new.is_primary)
            wait_named(server, new)

        def listed(query=""):
            entries = server.get_json("/v1/health/service/patroni" + query)
            return [one["Node"]["Node"] for one in entries]

        assert listed("?tag=master&passing") == [new.agent.name]
        new.agent.leave()
        wait_for("the leave", lambda: new.agent.name not in listed())
        assert listed("?tag=master&passing") == []
        assert cluster.holder() is new and not old.is_primary()
        server.host.filter()


def test_a_member_with_a_host_name_keeps_its_name_while_patroni_is_upgraded():
    """connect_address has a name that nobody resolves, and the check has the node's address."""

    def prepare(member):
        member.consul_settings["register_service"] = False
        member.extra["restapi"] = {"listen": "0.0.0.0:8008", "connect_address": "db.test:8008"}
        check = {"http": "http://%s:8008/master" % member.address, "interval": "1s"}
        service = {"name": "patroni", "tags": ["master"], "port": 5432, "check": check}
        member.agent.extra["services"] = [service]

    with real_cluster(1, prepare=prepare, synchronous_mode=False, ttl=120) as cluster:
        (member,), server = cluster.members, cluster.site.servers[0]

        def status():
            return server.get_json("/v1/health/checks/patroni")[0]["Status"]

        with setting_up():
            wait_named(server, member)
            member.request("PATCH", "/config", {"pause": True})
            require("the pause", lambda: member.request("GET", "/patroni").get("pause"))
        wait_for(
            "the tie", lambda: server.get_json("/v1/catalog/service/patroni")[0]["ServiceMeta"]
        )
        member.stop()
        require("the failure", lambda: status() == "critical")
        assert server.addresses(MASTER_NAME) == [member.address]
        member.sql("CREATE TABLE written_without_patroni ()")
        member.start()
        require("the check", lambda: status() == "passing")
        wait_named(server, member)
