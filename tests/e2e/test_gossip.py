"""Tests gossip interoperability over real sockets.

The members are Proconsul's gossip library (tests/gossip/gossip_member.c), an independent
implementation (tests/gossip/gossip-tool), and Consul 1.8.7 agents if that binary is available."""
import os
import signal
import subprocess
import sys
import time

import cryptography  # noqa: F401 (fail early: without it, gossip-tool would just time out)
import pytest

from cluster import BINARY, ROOT, Cluster, free_network, wait_for
from simulated_members import large_cluster

MEMBER = os.path.join(os.path.dirname(BINARY), "tests", "gossip_member")
TOOL = os.path.join(ROOT, "tests", "gossip", "gossip-tool")
# Do not fall back to `consul` in the PATH, which may be Proconsul.
CONSUL = os.environ.get("CONSUL_BINARY")
needs_consul = pytest.mark.consul
# Runs a test with each of the two programs.
BOTH_PROGRAMS = [
    pytest.param(BINARY, id="proconsul"),
    pytest.param(CONSUL, id="consul", marks=needs_consul),
]
KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="


class Pool:
    """A set of gossip member processes, each with its own address and log file."""

    def __init__(self, directory):
        self.directory, self.processes, self.logs = directory, {}, {}
        self.prefix, self.claim = free_network()

    def start(self, name, *command):
        self.logs[name] = os.path.join(self.directory, name + ".log")
        with open(self.logs[name], "w") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)

    def ours(self, name, number, join="", key=""):
        self.start(
            name,
            MEMBER,
            name,
            self.prefix + str(number),
            "8301",
            *([self.prefix + join] if join else []),
            *([key] if key else [])
        )

    def fake(self, name, number, join, *options):
        self.start(
            name,
            sys.executable,
            TOOL,
            "join",
            self.prefix + join,
            "--bind",
            self.prefix + str(number),
            "--name",
            name,
            *options
        )

    def wait(self, name, text, seconds=30):
        """Waits until the log of member `name` contains `text`."""

        def reported():
            with open(self.logs[name]) as log:
                return text in log.read()

        wait_for("%s says %r" % (name, text), reported, seconds)

    def stop(self, name, number=signal.SIGTERM):
        self.processes[name].send_signal(number)
        self.processes[name].wait(30)

    def close(self):
        for process in self.processes.values():
            if process.poll() is None:
                process.kill()
                process.wait()
        self.claim.close()


@pytest.fixture
def pool(tmp_path):
    pool = Pool(str(tmp_path))
    yield pool
    pool.close()


@pytest.mark.parametrize("key", ["", KEY], ids=["plain", "sealed"])
def test_a_foreign_member_joins_fails_and_leaves(pool, key):
    options = ["--key", key] if key else []
    pool.ours("a", 1, join="2", key=key)
    pool.ours("b", 2, join="1", key=key)
    pool.wait("a", "joined b")
    pool.wait("b", "joined a")
    pool.fake("f", 3, "1", *options)
    pool.fake("g", 4, "2", *options)
    for name in "ab":
        pool.wait(name, "joined f")
        pool.wait(name, "joined g")
    pool.wait("f", "alive: b")
    pool.stop("f")
    pool.stop("g", signal.SIGKILL)
    for name in "ab":
        pool.wait(name, "left f")
        pool.wait(name, "failed g")
    pool.stop("b")
    pool.wait("b", "gone b")
    pool.wait("a", "left b")


def test_a_member_without_the_key_is_refused_on_both_sides(pool):
    pool.ours("a", 1, join="9", key=KEY)
    pool.ours("b", 2, join="1")
    pool.wait("a", "Encryption is configured but remote state is not encrypted")
    pool.wait("b", "Remote state is encrypted and encryption is not configured")


@pytest.mark.parametrize("program", BOTH_PROGRAMS)
def test_membership_commands_work_with_foreign_members(program, tmp_path):
    """Runs the membership commands against a Proconsul server and client agent. Consul's own CLI is
    tested too if it is available."""

    def consul(agent, *command, status=0):
        done = subprocess.run(
            [program, command[0], "-http-addr", agent.address + ":8500", *command[1:]],
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def members(agent):
        return [
            line.split()[::2][:2] + line.split()[3:4]
            for line in consul(agent, "members").splitlines()[1:]
        ]

    with Cluster(1, {"encrypt": KEY}) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        ours = [[server.name, "alive", "server"], [agent.name, "alive", "client"]]
        wait_for("both members", lambda: members(server) == ours, 60)
        assert "%s [2/2]" % KEY in consul(server, "keyring", "-list")

        log = str(tmp_path / "fake.log")
        with open(log, "w", encoding="utf-8") as out:
            fake = subprocess.Popen(
                [
                    sys.executable,
                    TOOL,
                    "join",
                    server.address,
                    "--bind",
                    cluster.network + "9",
                    "--name",
                    "fake",
                    "--key",
                    KEY,
                ],
                stdout=out,
                stderr=out,
            )
        try:
            for one in (server, agent):
                wait_for(
                    "the foreign member",
                    lambda: members(one) == ours + [["fake", "alive", "client"]],
                    60,
                )
            consul(agent, "event", "-name", "deploy", "now")

            def heard():
                with open(log, encoding="utf-8") as reported:
                    return "consul:event:deploy" in reported.read()

            wait_for("the event there", heard, 60)
            # The fake member does not respond to keyring queries.
            assert "2/3 nodes reported success" in consul(server, "keyring", "-list", status=1)
        finally:
            fake.kill()
            fake.wait()
        wait_for("its failure", lambda: members(agent)[-1] == ["fake", "failed", "client"], 60)
        consul(server, "force-leave", "fake")
        wait_for("its leave", lambda: members(agent)[-1] == ["fake", "left", "client"], 60)
        consul(agent, "force-leave", "-prune", "fake")
        for one in (server, agent):
            wait_for("the member to be pruned", lambda: members(one) == ours, 60)
        assert "No node found with name 'fake'" in consul(agent, "force-leave", "fake", status=1)
        consul(agent, "leave")
        wait_for(
            "the agent's leave", lambda: members(server)[-1] == [agent.name, "left", "client"], 60
        )


def test_an_agent_fetches_the_members_of_a_large_pool_once():
    with large_cluster(200) as cluster:
        agent = cluster.start_agent(
            {"retry_join": [server.address for server in cluster.servers], "log_level": "debug"}
        )
        wait_for("all members", lambda: len(agent.get_json("/v1/agent/members")) == 204, 60)
        wait_for("a connection", lambda: agent.request("GET", "/v1/kv/none")[0] == 404, 60)
        wait_for("two skipped servers", lambda: agent.log().count("not joining through") == 2, 60)
        assert agent.log().count("[INFO]  agent.serf.lan: serf: EventMemberJoin") < 100


@needs_consul
def test_gossip_works_with_consul_agents(pool):
    def consul(*command):
        return subprocess.run(
            [CONSUL, command[0], "-http-addr", pool.prefix + "1:8500", *command[1:]],
            capture_output=True,
            text=True,
        ).stdout

    def shown(name, status):
        return any(
            line.split()[:1] == [name] and line.split()[2] == status
            for line in consul("members").splitlines()
        )

    for name, number, *options in (
        ("s", 1, "-server", "-bootstrap-expect", "1"),
        ("c", 2, "-retry-join", pool.prefix + "1"),
    ):
        address = pool.prefix + str(number)
        pool.start(
            name,
            CONSUL,
            "agent",
            "-node",
            name,
            "-bind",
            address,
            "-client",
            address,
            "-encrypt",
            KEY,
            "-data-dir",
            os.path.join(pool.directory, name),
            *options
        )
    pool.ours("a", 3, join="1", key=KEY)
    pool.wait("a", "joined c", 60)
    wait_for("the server shows a", lambda: shown("a", "alive"), 30)
    wait_for("all members have the key", lambda: "[3/3]" in consul("keyring", "-list"), 30)
    consul("event", "-name", "deploy", "now")
    pool.wait("a", "user-event consul:event:deploy")
    pool.stop("c", signal.SIGKILL)
    pool.wait("a", "failed c")
    pool.stop("a")
    assert shown("a", "left")


@needs_consul
def test_consul_clients_and_proconsul_servers_see_the_same_members(pool):
    def shown(number):
        """Returns the output lines of Consul's `consul members` for the agent with this address
        number."""
        lines = subprocess.run(
            [CONSUL, "members", "-http-addr", "%s%d:8500" % (pool.prefix, number)],
            capture_output=True,
            text=True,
        ).stdout.splitlines()
        return sorted(" ".join(line.split()) for line in lines)

    with Cluster(size=3, extra={"encrypt": KEY}) as cluster:
        pool.prefix = cluster.network
        cluster.start_agent()
        for number in (20, 21):
            address = pool.prefix + str(number)
            pool.start(
                "c%d" % number,
                CONSUL,
                "agent",
                "-node",
                "c%d" % number,
                "-bind",
                address,
                "-client",
                address,
                "-encrypt",
                KEY,
                "-data-dir",
                os.path.join(pool.directory, str(number)),
                "-retry-join",
                pool.prefix + "1",
            )
        everybody = [1, 2, 3, 100, 20, 21]
        wait_for(
            "six alive for all",
            lambda: all(sum(" alive " in line for line in shown(one)) == 6 for one in everybody),
            60,
        )
        assert len({tuple(shown(one)) for one in everybody}) == 1
        pool.stop("c21", signal.SIGKILL)
        everybody.remove(21)
        cluster.servers[2].kill()
        everybody.remove(3)
        wait_for(
            "two failed for all",
            lambda: all(sum(" failed " in line for line in shown(one)) == 2 for one in everybody),
            60,
        )
        cluster.servers[2].start()
        pool.stop("c20")
        everybody.remove(20)
        wait_for(
            "one left for all",
            lambda: all(" left " in " ".join(shown(one)) for one in everybody),
            60,
        )
        wait_for(
            "one failed",
            lambda: all(sum(" failed " in line for line in shown(one)) == 1 for one in everybody),
            60,
        )


@needs_consul
def test_a_mixed_pool_agrees_for_ten_minutes_of_kills():
    with Cluster(3, {"encrypt": KEY}) as cluster:
        programs = dict.fromkeys(cluster.servers, BINARY)
        for cluster.binary in (BINARY, CONSUL) * 3:
            programs[cluster.start_agent()] = cluster.binary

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
            victim = list(programs)[kills % len(programs)]
            victim.kill()
            kills += 1
            wait_for(victim.name + " failed", all_see_the_truth, 60)
            cluster.binary = programs[victim]
            victim.start()
        print(
            kills,
            "kills;",
            sum(one.log().count("EventMemberFailed") for one in programs),
            "lines tell of a failure",
        )
