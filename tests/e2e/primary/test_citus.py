"""Tests the name of a Citus coordinator. Neither Debian nor conda-forge has Citus, so the tests
write the records that Patroni would write."""
import contextlib
import json

import pytest

from harness import Site, wait_for
from harness.topics import site_files
from harness.topics.doctor import findings, finds
from harness.topics.patroni_api import Port
from harness.topics.patroni_records import MemberRecords, clusters, wait_ties

FINDING = "citus-no-coordinator-name"


def group_primary(server, group):
    member = MemberRecords(server, "demo", 1 + group, "primary", group=group)
    member.lead()
    return member


def declare_coordinator(member):
    meta = {"patroni-leader-key": member.prefix + "/leader", "patroni-member": member.name}
    member.register("primary", Service="demo-coordinator", ID="demo-coordinator", Meta=meta)


@pytest.mark.default
def test_doctor_recommends_a_name_for_the_coordinator_and_explain_covers_all_groups():
    with Site(1) as site:
        server = site.servers[0]
        wait_ties(server)
        groups = [group_primary(server, 0)]
        assert FINDING not in findings(server)
        groups += [group_primary(server, group) for group in (1, 12)]
        found = finds(server, "citus-no-coordinator-name", exactly=False)[FINDING]
        assert "demo/0" in found["Summary"] and "service demo also" in found["Advice"]

        declare_coordinator(groups[0])
        assert FINDING not in findings(server)
        assert server.addresses("master.demo-coordinator.service.consul") == [groups[0].address]
        assert len(server.addresses("master.demo.service.consul")) == len(groups)
        declare_coordinator(groups[1])
        finds(server, FINDING, exactly=False)

        MemberRecords(server, "demo-2", 1, "primary").lead()
        keys = [member.prefix + "/leader" for member in groups]
        listed = json.loads(server.cli("status", "-format=json", "demo").stdout)["Clusters"]
        assert sorted(one["LeaderKey"] for one in listed) == keys
        printed = server.cli("explain", "demo").stdout
        assert [line[4:] for line in printed.splitlines() if line.startswith("==> ")] == keys
        assert set(json.loads(server.cli("explain", "-format=json", "demo").stdout)) == set(keys)
        one = json.loads(server.cli("explain", "-format=json", "demo/1").stdout)
        assert one["Spans"][-1]["Holder"] == "demo-pg2"


class Coordinator(MemberRecords):
    """A member of group 0 beside `agent`, with a REST API that claims to be the primary's."""

    def __init__(self, agent, number):
        super().__init__(agent.site.servers[0], "demo", number, register=False, group=0)
        self.expire()
        self.node, self.address = agent.name, agent.address
        self.start("replica")
        self.report("primary", api_url="http://%s:8008/patroni" % agent.address)
        body = {"state": "running", "role": "primary"}
        body["patroni"] = {"scope": "demo", "name": self.name}
        with agent.host.inside():
            self.api = Port("127.0.0.1", lambda path: (200, body), port=8008)


@pytest.mark.system
def test_the_generated_name_follows_the_lock_of_the_coordinator():
    site = Site(1, namespaces=True)
    agents = [site.add_agent(name=name) for name in ("c1", "c2")]
    options = "-database %s,w1 -coordinator c1,c2 -scope demo" % site_files.listed(agents)
    site_files.create(site, options)
    with site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        for agent in agents:
            agent.start()
        site.settle()
        wait_ties(server)
        group_primary(server, 1)
        members = [Coordinator(agent, 10 + number) for number, agent in enumerate(agents)]
        for member in members:
            stack.callback(member.api.close)
        for member in members:
            server.call("DELETE", "/v1/kv/service/demo/0/leader")
            member.lead()
            wait_for(
                "the name of " + member.name,
                lambda: server.addresses("master.demo-coordinator.service.consul")
                == [member.address],
            )

        def tied():
            return [one["Tied"] for one in clusters(server)["service/demo/0/leader"]["Instances"]]

        # An agent polls for its members, so a check can pass one run before its service is tied.
        wait_for("both ties", lambda: tied() == [True, True])
        assert FINDING not in findings(server)
