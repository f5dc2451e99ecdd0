"""Tests gossip interoperability over real sockets.

The members are Proconsul's gossip library (tests/sim/gossip/gossip_member.c), an independent
implementation (tests/conformance/gossip/gossip-tool), and Consul 1.8.7 agents if that binary is
available."""
import contextlib
import os
import sys
import time

import pytest

from harness import BINARY, CONSUL, Site, run_program, wait_for
from harness.tls import GOSSIP_KEY
from harness.topics.peers import BOTH_PROGRAMS, TOOL, needs_consul
from harness.topics.simulated_members import large_cluster
import cryptography  # noqa: F401 (fail early: without it, gossip-tool would just time out)

MEMBER = os.path.join(os.path.dirname(BINARY), "tests", "gossip_member")


@pytest.fixture
def pool():
    """A site without servers."""
    with contextlib.closing(Site(0)) as site:
        yield site


def ours(site, name, number, join, key=""):
    """Starts a member with Proconsul's library. `number` and `join` select addresses."""
    host = site.add_host(name, number)
    arguments = [name, host.address, "8301", site.address_of(join), *([key] if key else [])]
    return host.start("member", MEMBER, *arguments, stop_statuses=[0])


def foreign(site, name, number, join, key=""):
    """Like ours(), with the independent implementation."""
    host = site.add_host(name, number)
    options = ["--bind", host.address, "--name", name, *(["--key", key] if key else [])]
    return host.start("member", sys.executable, TOOL, "join", site.address_of(join), *options)


def wait_log(process, text, seconds=30):
    wait_for("%s says %r" % (process.name, text), lambda: text in process.log(), seconds)


def run_command(program, agent, command, *arguments):
    return run_program([program, command, "-http-addr", agent.address + ":8500", *arguments])


@pytest.mark.parametrize("key", ["", GOSSIP_KEY], ids=["plain", "sealed"])
def test_a_foreign_member_joins_fails_and_leaves(pool, key):
    a, b = ours(pool, "a", 1, join=2, key=key), ours(pool, "b", 2, join=1, key=key)
    wait_log(a, "joined b")
    wait_log(b, "joined a")
    f, g = foreign(pool, "f", 3, join=1, key=key), foreign(pool, "g", 4, join=2, key=key)
    for member in (a, b):
        wait_log(member, "joined f")
        wait_log(member, "joined g")
    wait_log(f, "alive: b")
    f.stop()
    g.kill()
    for member in (a, b):
        wait_log(member, "left f")
        wait_log(member, "failed g")
    b.stop()
    wait_log(b, "gone b")
    wait_log(a, "left b")


def test_a_member_without_the_key_is_refused_on_both_sides(pool):
    a, b = ours(pool, "a", 1, join=9, key=GOSSIP_KEY), ours(pool, "b", 2, join=1)
    wait_log(a, "Encryption is configured but remote state is not encrypted")
    wait_log(b, "Remote state is encrypted and encryption is not configured")


@pytest.mark.parametrize("program", BOTH_PROGRAMS)
def test_membership_commands_work_with_foreign_members(program):
    """Runs the membership commands against a Proconsul server and client agent. Consul's own CLI is
    tested too if it is available."""

    def consul(agent, *command, status=0):
        done = run_command(program, agent, *command)
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def members(agent):
        return [
            line.split()[::2][:2] + line.split()[3:4]
            for line in consul(agent, "members").splitlines()[1:]
        ]

    with Site(1, {"encrypt": GOSSIP_KEY}) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        both = [[server.name, "alive", "server"], [agent.name, "alive", "client"]]
        wait_for("both members", lambda: members(server) == both, 60)
        assert "%s [2/2]" % GOSSIP_KEY in consul(server, "keyring", "-list")

        with foreign(cluster, "fake", 9, join=1, key=GOSSIP_KEY) as fake:
            for one in (server, agent):
                wait_for(
                    "the foreign member",
                    lambda: members(one) == both + [["fake", "alive", "client"]],
                )
            consul(agent, "event", "-name", "deploy", "now")
            wait_log(fake, "consul:event:deploy", 60)
            # The fake member does not respond to keyring queries.
            assert "2/3 nodes reported success" in consul(server, "keyring", "-list", status=1)
            fake.kill()
        wait_for("its failure", lambda: members(agent)[-1] == ["fake", "failed", "client"], 60)
        consul(server, "force-leave", "fake")
        wait_for("its leave", lambda: members(agent)[-1] == ["fake", "left", "client"], 60)
        consul(agent, "force-leave", "-prune", "fake")
        for one in (server, agent):
            wait_for("the member to be pruned", lambda: members(one) == both, 60)
        assert "No node found with name 'fake'" in consul(agent, "force-leave", "fake", status=1)
        consul(agent, "leave")
        agent.process.wait_exit(0)
        wait_for("the agent's leave", lambda: members(server)[-1] == [agent.name, "left", "client"])


def test_an_agent_fetches_the_members_of_a_large_pool_once():
    with large_cluster(200) as cluster:
        agent = cluster.start_agent(
            {"retry_join": [server.address for server in cluster.servers], "log_level": "debug"},
            settled=False,
        )
        wait_for("all members", lambda: len(agent.get_json("/v1/agent/members")) == 204, 60)
        wait_for("a connection", lambda: agent.request("GET", "/v1/kv/none")[0] == 404, 60)
        wait_for("two skipped servers", lambda: agent.log().count("not joining through") == 2, 60)
        assert agent.log().count("[INFO]  agent.serf.lan: serf: EventMemberJoin") < 100


@needs_consul
def test_gossip_works_with_consul_agents():
    def consul(*command):
        return run_command(CONSUL, cluster.servers[0], *command).stdout

    def shown(name, status):
        return any(
            line.split()[:1] == [name] and line.split()[2] == status
            for line in consul("members").splitlines()
        )

    with Site(1, {"encrypt": GOSSIP_KEY}, CONSUL) as cluster:
        client, a = cluster.start_agent(), ours(cluster, "a", 3, join=1, key=GOSSIP_KEY)
        wait_log(a, "joined " + client.name, 60)
        wait_for("the server shows a", lambda: shown("a", "alive"), 30)
        wait_for("all members have the key", lambda: "[3/3]" in consul("keyring", "-list"), 30)
        consul("event", "-name", "deploy", "now")
        wait_log(a, "user-event consul:event:deploy")
        client.kill()
        wait_log(a, "failed " + client.name)
        a.stop()
        assert shown("a", "left")


@needs_consul
def test_consul_clients_and_proconsul_servers_see_the_same_members():
    def shown(agent):
        """Returns the output lines of Consul's `consul members`."""
        lines = run_command(CONSUL, agent, "members").stdout.splitlines()
        return sorted(" ".join(line.split()) for line in lines)

    with Site(size=3, extra={"encrypt": GOSSIP_KEY}) as cluster:
        cluster.start_agent()
        cluster.binary = CONSUL
        cluster.settled = False  # Consul's agents cannot prove the gossip key, so they cannot sync.
        leaving, failing = cluster.start_agent(), cluster.start_agent()
        everybody = cluster.servers + cluster.agents
        wait_for(
            "six alive for all",
            lambda: all(sum(" alive " in line for line in shown(one)) == 6 for one in everybody),
        )
        assert len({tuple(shown(one)) for one in everybody}) == 1
        failing.kill()
        everybody.remove(failing)
        cluster.servers[2].kill()
        everybody.remove(cluster.servers[2])
        wait_for(
            "two failed for all",
            lambda: all(sum(" failed " in line for line in shown(one)) == 2 for one in everybody),
        )
        cluster.servers[2].start()
        leaving.stop()
        everybody.remove(leaving)
        wait_for(
            "one left for all", lambda: all(" left " in " ".join(shown(one)) for one in everybody)
        )
        wait_for(
            "one failed",
            lambda: all(sum(" failed " in line for line in shown(one)) == 1 for one in everybody),
        )


@needs_consul
def test_a_mixed_pool_agrees_for_ten_minutes_of_kills():
    with Site(3, {"encrypt": GOSSIP_KEY}, settled=False) as cluster:
        for cluster.binary in (BINARY, CONSUL) * 3:
            cluster.start_agent()
        programs = cluster.servers + cluster.agents

        def all_see_the_truth():
            truth = {one.name: 1 if one.alive() else 4 for one in programs}
            return all(
                {member["Name"]: member["Status"] for member in one.get_json("/v1/agent/members")}
                == truth
                for one in programs
                if one.alive()
            )

        end, kills = time.monotonic() + 600, 0
        while wait_for("all alive", all_see_the_truth, 60) and time.monotonic() < end:
            victim = programs[kills % len(programs)]
            victim.kill()
            kills += 1
            wait_for(victim.name + " failed", all_see_the_truth, 60)
            victim.start()
        print(
            kills,
            "kills;",
            sum(one.log().count("EventMemberFailed") for one in programs),
            "lines tell of a failure",
        )
