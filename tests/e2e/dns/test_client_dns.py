"""Tests DNS on a client agent. The agent responds from memory, stays as current as a server, and
keeps responding when all servers are down."""
import glob
import os
import pathlib
import re
import shutil
import socket
import threading
import time

import dns.message
import dns.rcode
import pytest

from harness import DNS_PORT, PATIENT, Site, wait_for
from harness.topics.catalog import create, register, wait_serving
from harness.topics.shims import preload_clock, set_clock
from harness.waiting import timed

MASTER = "master.patroni.service.consul"


@pytest.fixture(scope="module")
def cluster():
    with Site(size=3, extra=PATIENT) as started:
        started.start_agent()
        yield started


@pytest.fixture
def agent(cluster):
    wait_serving(cluster.agents[0])
    yield cluster.agents[0]
    for server in cluster.servers + cluster.agents:
        if not server.alive():
            server.start()
    cluster.wait_leader()


def test_an_agent_responds_like_a_server(cluster, agent):
    server = cluster.servers[0]
    register(server, "db1", "10.1.0.1")
    register(server, "db2", "10.1.0.2", tags=["replica"])
    register(server, "db3", "db1.node.consul", "alias", [])
    wait_for(
        "the agent in the catalog",
        lambda: server.resolve(agent.name + ".node.consul") == [agent.address],
        60,
    )
    for name, kind in (
        (MASTER, "A"),
        ("patroni.service.consul", "A"),
        ("patroni.service.consul", "SRV"),
        ("db2.node.consul", "ANY"),
        ("alias.service.consul", "A"),
        ("consul.service.consul", "A"),
        ("nobody.service.consul", "A"),
        ("nobody.node.consul", "A"),
        ("consul", "NS"),
        ("0a010001.addr.dc1.consul", "A"),
        ("2.0.1.10.in-addr.arpa", "PTR"),
        (agent.name + ".node.dc1.consul", "A"),
        ("patroni.service.other.consul", "A"),
    ):
        # The first query fetches the entry from a server; the second uses the mirror.
        for _ in range(2):
            assert agent.resolve(name, kind) == server.resolve(name, kind), (name, kind)
        own, other = agent.query(name, kind), server.query(name, kind)
        assert own.flags == other.flags and len(own.additional) == len(other.additional), (
            name,
            kind,
        )


def test_the_ttl_for_all_services_does_not_apply_to_a_primarys_name():
    ttls = {"*": "30s", "exact": "5s", "pre*": "7s"}
    with Site(1, {"dns_config": {"service_ttl": ttls}}) as site:
        server, agent = site.servers[0], site.start_agent()
        for service in ("pg", "exact", "prefixed"):
            register(server, "db1", "10.1.0.1", service, ["master", "primary", "standby-leader"])
        register(server, "db2", "10.1.0.2", "pg", ["replica"])
        register(server, "db3", "2001:db8::3", "six")
        register(server, "aliases", "master.pg.service.consul", "alias", [])
        meta = {"patroni-leader-key": "service/pg/leader", "patroni-member": "db1"}
        declared = {"Node": "db1", "Address": "10.1.0.1"}
        declared["Service"] = {"Service": "declared", "Meta": meta}
        server.call("PUT", "/v1/catalog/register", declared)
        create(server, "writer", "pg", Tags=["master"])
        create(server, "reader", "pg", Tags=["!master"])
        create(server, "tied", "declared")
        create(server, "chosen", "pg", {"DNS": {"TTL": "9s"}}, Tags=["master"])
        for name, kind, expected in (
            ("master.pg.service", "A", [0]),
            ("PRIMARY.pg.service.dc1", "ANY", [0]),
            ("standby-leader.pg.service", "A", [0]),
            ("master.six.service", "AAAA", [0]),
            ("_pg._master.service", "SRV", [0, 0]),
            ("declared.service", "A", [0]),
            ("alias.service", "A", [30, 0]),
            ("aliases.node", "A", [0, 0]),
            ("writer.query", "A", [0]),
            ("tied.query", "A", [0]),
            ("pg.service", "A", [30]),
            ("replica.pg.service", "A", [30]),
            ("reader.query", "A", [30]),
            ("master.exact.service", "A", [5]),
            ("master.prefixed.service", "A", [7]),
            ("chosen.query", "A", [9]),
        ):
            for one in (server, agent):
                response = one.query(name + ".consul", kind)
                found = [records.ttl for records in response.answer + response.additional]
                assert found == expected, (one.name, name, response)


def test_a_failover_is_seen_within_milliseconds(cluster, agent):
    server = cluster.servers[0]
    register(server, "db1", "10.2.1.1")
    wait_for("the first address", lambda: agent.resolve(MASTER) == ["10.2.1.1"], 30)

    def await_answer(address):
        deadline = time.monotonic() + 60
        while agent.resolve(MASTER) != [address]:
            assert time.monotonic() < deadline

    delays = []
    for number in range(40):
        address = "10.2.0.%d" % (number + 1)
        register(server, "db1", address)
        delays.append(timed(await_answer, address)[1])
        time.sleep(0.11)  # Changes that follow each other more closely are sent together.
    delays.sort()
    print(
        "ms until the new address is told: median %.1f, most %.1f"
        % (delays[20] * 1e3, delays[-1] * 1e3)
    )
    # A busy machine delays some changes, but an agent that polled would be late for nearly all.
    assert delays[10] < 0.05


def test_a_burst_of_new_names_is_resolved(cluster, agent):
    """The mirror fetches 64 new names at a time. The other queries must wait their turn instead of
    failing."""
    names = ["burst%d" % number for number in range(100)]
    for name in names:
        register(cluster.servers[0], "burst", "10.6.0.1", name)
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(30)
        queries = [
            dns.message.make_query(name + ".service.consul", "A").to_wire() for name in names
        ]
        agent.pause()  # All queries arrive together.
        try:
            for query in queries:
                udp.sendto(query, (agent.address, DNS_PORT))
        finally:
            agent.resume()
        codes = [dns.message.from_wire(udp.recv(4096)).rcode() for _ in names]
    assert codes == [dns.rcode.NOERROR] * len(names)


def test_the_mirror_follows_a_rebuilt_cluster():
    """The new cluster's indexes are lower, so a blocking query that is resent there would wait for
    a minute."""
    with Site(size=1, extra=PATIENT) as small:
        server, agent = small.servers[0], small.start_agent()
        for number in range(50):
            server.store("filler", str(number))
        register(server, "db1", "10.7.0.1")
        wait_for("the first address", lambda: agent.resolve(MASTER) == ["10.7.0.1"], 30)
        server.kill()
        for name in ("raft", "snapshots"):
            shutil.rmtree(os.path.join(server.data_dir, name), ignore_errors=True)
        server.start()
        small.wait_leader()
        register(server, "db2", "10.7.0.2")
        wait_for("the new address", lambda: agent.resolve(MASTER) == ["10.7.0.2"], 30)


def test_an_agent_keeps_its_mirrors_until_a_changed_retry_join_leads_to_another_site():
    with Site(size=1, extra=PATIENT) as small:
        server = small.servers[0]
        agent = small.start_agent({"performance": {"rpc_hold_timeout": "1s"}})
        mirror = os.path.join(agent.data_dir, "dns")
        wait_serving(agent)
        register(server, "db1", "10.8.0.1")
        wait_for("the address", lambda: agent.resolve(MASTER) == ["10.8.0.1"], 30)
        members = pathlib.Path(agent.data_dir, "serf", "local.snapshot")
        wait_for(
            "the saved cluster ID",
            lambda: members.exists() and "# cluster:" in members.read_text(),
            30,
        )
        agent.stop()
        server.kill()
        shutil.copytree(mirror, mirror + ".dc2")
        agent.start()
        wait_serving(agent)
        wait_for("the saved address", lambda: agent.resolve(MASTER) == ["10.8.0.1"], 30)
        agent.kill()

        other = small.add_server({"retry_join": [], "bootstrap_expect": 1})
        agent.extra["retry_join"] = [other.address]
        agent.start()
        wait_serving(agent)
        wait_for("the saved address", lambda: agent.resolve(MASTER) == ["10.8.0.1"], 30)

        other.start()
        wait_for("the move", lambda: agent.resolve(MASTER) == "NXDOMAIN", 60)
        wait_for("the removal", lambda: not glob.glob(mirror + ".dc2/*.snapshot"))


def test_dns_keeps_working_without_servers(cluster, agent):
    """DNS keeps returning the primary while the servers are killed one by one, and after the agent
    itself is killed and restarted."""
    server = cluster.servers[0]
    register(server, "db1", "10.3.0.1")
    wait_for("the answer", lambda: agent.resolve(MASTER) == ["10.3.0.1"], 10)
    failures, stop = [], threading.Event()

    def keep_querying():
        while not stop.is_set():
            response = agent.resolve(MASTER, seconds=5)
            if response != ["10.3.0.1"]:
                failures.append(response)
                return
            time.sleep(0.002)

    thread = threading.Thread(target=keep_querying)
    thread.start()
    try:
        cluster.wait_leader().kill()
        time.sleep(1)
        for one in cluster.servers:
            if one.alive():
                one.kill()
        time.sleep(2)
    finally:
        stop.set()
        thread.join()
    assert not failures
    agent.kill()
    agent.start()
    wait_serving(agent)
    assert agent.resolve(MASTER) == ["10.3.0.1"]
    assert agent.resolve("never.service.consul") == "SERVFAIL"
    # The servers return and a failover happens. DNS must return the old or the new primary
    # throughout, never an empty response.
    for one in cluster.servers:
        one.start()
    cluster.wait_leader()
    register(server, "db1", "10.3.0.2")
    seen = set()
    wait_for(
        "the new address",
        lambda: seen.add(str(agent.resolve(MASTER))) or "['10.3.0.2']" in seen,
        60,
    )
    assert seen <= {"['10.3.0.1']", "['10.3.0.2']"}


def test_a_saved_mirror_is_used_for_30_days_after_its_last_contact():
    """Regression test: a host that had been off for a year named the primary of that time."""

    def saved():
        return {pathlib.Path(path).name for path in glob.glob(agent.data_dir + "/dns/*.snapshot")}

    def restart(days):
        agent.kill()
        set_clock(agent, days)
        agent.start()
        wait_serving(agent)

    def wait_answer():
        wait_for("the answer", lambda: agent.resolve(MASTER) == ["10.9.0.1"])

    with Site(1, PATIENT, prepare=preload_clock) as site:
        server, agent = site.servers[0], site.start_agent(
            {"performance": {"rpc_hold_timeout": "1s"}}
        )
        register(server, "db1", "10.9.0.1")
        wait_answer()
        wait_for("the first save", saved)

        # Nothing changes for 100 days. The save after the first step may have begun before it.
        for days in (99, 100):
            earlier = saved()
            set_clock(agent, days)
            wait_for("a save", lambda: saved() - earlier)
        server.kill()
        for days in (50, 128):
            restart(days)
            wait_answer()

        # A running agent keeps answering. Neither that nor a restart counts as a contact.
        set_clock(agent, 131)
        wait_answer()
        agent.stop()
        earlier = saved()
        restart(131)
        assert agent.resolve(MASTER) == "SERVFAIL"
        assert "more than 30 days ago" in agent.log()

        # The discarded copy does not displace the next one.
        assert not saved() & earlier
        server.start()
        wait_answer()
        agent.stop()
        server.kill()
        restart(132)
        wait_answer()


def test_a_damaged_mirror_file_does_not_prevent_a_start(cluster, agent):
    """Damages the files in which the agent saves its DNS mirror for a restart."""
    directory = agent.data_dir + "/dns/"
    register(cluster.servers[0], "db1", "10.4.0.1")
    wait_for("the answer", lambda: agent.resolve(MASTER) == ["10.4.0.1"], 30)
    for damage in (b"\xff" * 10000, b"\x00" * 100, b""):
        wait_for("a file", lambda: os.listdir(directory), 30)
        agent.kill()
        for name in os.listdir(directory):
            with open(directory + name, "r+b") as file:
                file.write(damage)
                file.truncate(max(len(damage), 200) if damage else 0)
        agent.start()
        wait_serving(agent)
        wait_for("the answer", lambda: agent.resolve(MASTER) == ["10.4.0.1"], 30)


def test_without_allow_stale_the_leader_confirms_each_response(
    cluster, agent
):  # pylint: disable=unused-argument
    """With allow_stale disabled, a response reflects every write that preceded the query. Without a
    leader, the query fails."""
    strict = cluster.start_agent({"dns_config": {"allow_stale": False}})
    for number in range(30):
        address = "10.5.0.%d" % (number + 1)
        register(cluster.servers[number % 3], "db1", address)
        assert strict.resolve(MASTER) == [address]
    wait_for("the other agent", lambda: agent.resolve(MASTER) == [address], 10)
    for one in cluster.servers[1:]:
        one.kill()
    # The remaining server may stay leader briefly. After that, the query waits for a new leader
    # before it fails.
    wait_for("SERVFAIL", lambda: strict.resolve(MASTER, seconds=60) == "SERVFAIL", 60)
    assert agent.resolve(MASTER) == [address]


@pytest.mark.deep
@pytest.mark.parametrize("lost", [1, 2], ids=["leader", "servers"])
def test_max_stale_ends_the_old_answers_of_an_agent(lost):
    with Site(size=2) as small:
        agent = small.start_agent({"dns_config": {"max_stale": "2s"}})
        register(small.servers[0], "db1", "10.9.0.1")
        wait_for("the address", lambda: agent.resolve(MASTER) == ["10.9.0.1"])
        used = re.findall(r"using server: name=(\S+)", agent.log())[-1]
        stopped = sorted(small.servers, key=lambda server: server.name == used)[:lost]
        for server in stopped:
            server.kill()
        wait_for("SERVFAIL", lambda: agent.resolve(MASTER, seconds=60) == "SERVFAIL", 120)
        for server in stopped:
            server.start()
        wait_for("the address", lambda: agent.resolve(MASTER, seconds=60) == ["10.9.0.1"], 120)
