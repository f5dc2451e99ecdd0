"""Tests the primary's name with real Patroni, whose service is defined in a file as at GitLab."""
import time

import pytest

from harness import setting_up, wait_for
from harness.patroni import require
from harness.topics.names import cluster_with_service_files, lose_servers, wait_named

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
