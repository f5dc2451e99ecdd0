"""Tests restoring Consul's snapshot archives. If CONSUL_BINARY is set, also tests the procedure in
docs/how-to/migration.md against real servers. test_migration.py tests it against a fake one."""
import collections
import json
import os
import pathlib
import re
import subprocess
import sys
import threading
import time

import pytest

from harness import BINARY, CONSUL, HTTP_PORT, Site, wait_for
from harness.database import CREATE_TABLE, Inserter
from harness.patroni import PatroniCluster
from harness.tls import GOSSIP_KEY
from harness.topics.peers import BOTH_PROGRAMS, needs_consul
from harness.topics.wire import WIRE, archive, vector
from migration import new_server, step

pytestmark = pytest.mark.default

ARCHIVES = sorted(path.stem for path in WIRE.glob("snapshot-vectors/*.snap"))
LEFT_OUT = {"mesh": "intentions", "acl": "auth methods"}


def recorded(name):
    """Returns {path: Consul's response}, recorded before the archive was saved or, failing that,
    after it was restored."""
    data = vector("snapshot-vectors/" + name)
    return {
        response["path"]: response for response in data.get("before_save") or data["after_restore"]
    }


def saved(name):
    return (WIRE / "snapshot-vectors" / (name + ".snap")).read_bytes()


def settings_for(name):
    secrets = (
        [
            record["value"]["SecretID"]
            for record in vector("snapshot-vectors/" + name)["content"]["records"]
            if "'management'" in str(record)
        ]
        if name == "acl"
        else []
    )
    return (
        {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": secrets[0]}}}
        if secrets
        else {}
    )


def restore(server, data, query=""):
    status, _, text = server.request("PUT", "/v1/snapshot" + query, data)
    if status != 200:
        raise ValueError(text.decode())
    return text.decode() or "done"


def essence(value, without):
    if isinstance(value, dict):
        return {
            name: inner[:19] if name.endswith("Time") else essence(inner, without)
            for name, inner in value.items()
            if name not in without
        }
    # Ignore the server's own node, which it registers again, the policy that is built in since
    # Consul 1.16, and also legacy (pre-1.4) and expiring tokens.
    if isinstance(value, list):
        return sorted(
            (
                essence(one, without)
                for one in value
                if not re.search(
                    "server-1|builtin/global-read-only|'Legacy': True|ExpirationTime", str(one)
                )
            ),
            key=lambda one: json.dumps(one, sort_keys=True),
        )
    return value


def assert_responses(server, name, paths):
    for path, response in recorded(name).items():
        if re.match("/v1/(%s)" % paths, path) and response["status"] in (200, 404):
            without = {"Hash", "consul", "Proxy", "ServiceProxy"} | (
                {"CreateIndex", "ModifyIndex"} if "autopilot" in path else set()
            )
            # Consul lists secrets since 1.10.
            without |= {"SecretID"} if path == "/v1/acl/tokens" else set()
            if server.binary == CONSUL:
                # Later releases add empty fields to a query, and rewrite the built-in policy.
                without |= {"Peer", "SamenessGroup", "Targets"}
                without |= {"ModifyIndex"} if path == "/v1/acl/policies" else set()
            expected = response["body"] if response["status"] == 200 else None
            if "autopilot" in path:  # A restore sets no minimum above the site's voters.
                expected = {**expected, "MinQuorum": min(expected["MinQuorum"], 1)}
            assert essence(server.get_json(path), without) == essence(expected, without), path


@pytest.mark.parametrize("name", ARCHIVES)
@pytest.mark.parametrize("reader", BOTH_PROGRAMS)
def test_recorded_consul_archives_are_imported_and_exported(name, reader):
    data, settings = saved(name), settings_for(name)
    for iteration, binary in enumerate((BINARY, reader)):
        with Site(1, {**settings, "autopilot": {}}, binary) as cluster:
            server = cluster.servers[0]
            cluster.token = settings and settings["acl"]["tokens"]["master"]
            cluster.wait_members()
            report = restore(server, data)
            assert_responses(
                server,
                name,
                "kv|session|query$|acl/(tok|pol|rol)|operator/auto"
                + (
                    "|catalog/(nod|ser)|health/(sta|ser|nod|che)|coord"
                    if iteration == 0
                    else "|catalog/services"
                ),
            )
            if settings:
                assert (
                    server.request("PUT", "/v1/acl/bootstrap")[0]
                    == server.request("GET", "/v1/kv/secret", token="")[0]
                    == 403
                )
            if iteration == 0:
                assert LEFT_OUT[name] in report if name in LEFT_OUT else "Left out" not in report
                assert (
                    report
                    in server.cli(
                        "snapshot", "inspect", WIRE / "snapshot-vectors" / (name + ".snap")
                    ).stdout
                )
                assert server.cli("snapshot", "save", "-format=consul", "back").returncode == 0
                data = pathlib.Path(cluster.dir, "back").read_bytes()
                subprocess.run(
                    [sys.executable, WIRE / "snapshot-tool", "decode", cluster.dir + "/back"],
                    stdout=subprocess.DEVNULL,
                    check=True,
                )


def test_indexes_continue_above_consuls_on_every_server_and_after_a_crash():
    with Site(3) as cluster:
        one = cluster.servers[0]
        restore(
            one, archive([(2, {"Key": "a", "CreateIndex": 5, "ModifyIndex": 11000000})], 12000000)
        )
        for server in cluster.servers:
            server.kill()
        cluster.start()
        assert one.put("a", "new", "?cas=11000000")
        entry = cluster.wait_equal()["/v1/kv/?recurse&stale"][0]
        assert entry["CreateIndex"] == 5 and 12000000 < entry["ModifyIndex"] < 12001000


def test_an_overlong_key_or_name_is_left_out_and_named():
    node, long = {"Node": "db", "Address": "10.0.0.1"}, "x" * 1025
    far = {**node, "Node": long}
    with Site(1) as cluster:
        server = cluster.servers[0]
        report = restore(
            server,
            archive(
                [
                    (0, far),
                    (0, {**far, "Service": {"ID": "s", "Service": "s"}}),
                    (0, {**far, "Check": {"CheckID": "c"}}),
                    (0, node),
                    (0, {**node, "Service": {"ID": long, "Service": "s"}}),
                    (0, {**node, "Service": {"ID": "named", "Service": long}}),
                    (0, {**node, "Service": {"ID": "pg", "Service": "pg"}}),
                    (0, {**node, "Check": {"CheckID": long}}),
                    (0, {**node, "Check": {"CheckID": "c", "ServiceID": "named"}}),
                    (6, [{"Node": long}]),
                    (2, {"Key": "x" * 65537}),
                    (2, {"Key": "a"}),
                ]
            ),
        )
        cut = '"%s"... (%%d bytes)' % long[:100]
        assert re.findall("Left out: the invalid (.*)", report) == [
            "node %s, with its services and checks" % (cut % 1025),
            'service %s on node "db", with its checks' % (cut % 1025),
            'service "named" on node "db", with its checks',
            'check %s on node "db"' % (cut % 1025),
            "key " + cut % 65537,
        ]
        assert list(server.get_json("/v1/catalog/node/db")["Services"]) == [
            "pg"
        ] and server.get_json("/v1/kv/?keys") == ["a"]
        # A session may hold a lock, so it is not left out.
        with pytest.raises(ValueError, match="patroni.*too long"):
            restore(
                server,
                archive(
                    [
                        (0, far),
                        (
                            3,
                            {
                                "ID": "aaaaaaaa-0000-0000-0000-000000000001",
                                "Name": "patroni",
                                "Node": long,
                            },
                        ),
                    ]
                ),
            )


def test_later_records_are_counted_and_dangerous_ones_refused():
    node = {"Node": "db", "Address": "10.0.0.1", "Locality": {"Region": "r"}}
    with Site(1) as cluster:
        server = cluster.servers[0]
        report = restore(
            server,
            archive(
                [
                    (32, {}),
                    (42, {"$hex": "00ff"}),
                    (99, {}),
                    (0, node),
                    (0, {**node, "Address": "other", "PeerName": "far"}),
                    (
                        0,
                        {
                            **node,
                            "Service": {
                                "ID": "pg",
                                "Service": "pg",
                                "Ports": [{"Name": "sql", "Port": 5432, "Default": True}],
                            },
                        },
                    ),
                    (
                        0,
                        {
                            **node,
                            "Check": {
                                "CheckID": "c",
                                "Interval": "5s",
                                "Definition": {"H2PING": "a"},
                            },
                        },
                    ),
                ]
            ),
        )
        assert re.findall("Left out: (.*)", report) == [
            "1 registrations of peered clusters",
            "1 resources",
            "1 records of type 99",
        ]
        for data, why in (
            (archive([(2, {"Key": "a", "Namespace": "team"})]), "Enterprise"),
            (saved("acl"), "-without-acls"),
            (saved("keys")[:-99], "EOF"),
        ):
            with pytest.raises(ValueError, match=why):
                restore(server, data)
        assert [
            (one["Address"], one["ServicePort"])
            for one in server.get_json("/v1/catalog/service/pg")
        ] == [("10.0.0.1", 5432)]
        restore(server, saved("acl"), "?without-acls")
        server.kill()
        server.data_dir += ".consul"
        pathlib.Path(server.data_dir, "raft").mkdir(parents=True)
        pathlib.Path(server.data_dir, "raft", "raft.db").touch()
        server.start()
        server.process.wait_exit(1)
        assert "proconsul migrate" in server.log()


def test_an_agent_takes_over_the_data_directory_of_a_consul_agent():
    files = {
        "services/1": {
            "Token": "",
            "Service": {
                "ID": "pg/1",
                "Service": "pg",
                "Tags": ["master"],
                "Meta": None,
                "CreateIndex": 0,
            },
            "Source": "remote",
        },
        "checks/2": {
            "Check": {"Node": "n", "CheckID": "c", "Name": "c", "ServiceID": "pg/1", "Type": "ttl"},
            "ChkType": {"CheckID": "", "HTTP": "", "TTL": 10**12},
        },
        "checks/3": {
            "Check": {
                "CheckID": "_node_maintenance",
                "Name": "m",
                "Notes": "why",
                "Type": "maintenance",
            },
            "ChkType": None,
        },
    }
    with Site(1) as cluster:
        server = cluster.servers[0]
        server.stop()
        for name, content in files.items():
            pathlib.Path(server.data_dir, name).write_text(json.dumps(content))
        cluster.start()
        assert server.get_json("/v1/agent/services")["pg/1"]["Service"] == "pg"
        assert {
            (one["Type"], one["ServiceID"], one["Notes"])
            for one in server.get_json("/v1/agent/checks").values()
        } == {("ttl", "pg/1", ""), ("maintenance", "", "why")}
        assert server.request("PUT", "/v1/agent/service/deregister/pg/1")[0] == 200
        wait_for(
            "the service file to be removed",
            lambda: not os.listdir(server.data_dir + "/services"),
            60,
        )


class Writer(threading.Thread):
    """Increments a counter through an agent with check-and-set, and records failures and lost
    updates."""

    def __init__(self, agent):
        super().__init__(daemon=True)
        self.agent, self.failures, self.longest, self.count, self.over = agent, [], 0, 0, False
        agent.store("count", "")

    def run(self):
        while not self.over:
            began = time.monotonic()
            try:
                entry = self.agent.get_json("/v1/kv/count")[0]
                if entry["Flags"] < self.count or not self.agent.put(
                    "count", "", "?flags=%d&cas=%d" % (self.count + 1, entry["ModifyIndex"])
                ):
                    self.failures.append("lost")
                self.count += 1
            except (ValueError, TypeError, OSError) as error:
                self.failures.append(str(error))
            self.longest = max(self.longest, time.monotonic() - began)
            time.sleep(0.02)


def take_over(cluster, group, holder):
    old, agents = list(cluster.servers), cluster.agents
    primary = group.wait_primary(120)
    group.wait_replicas(2, 120)
    primary.sql(CREATE_TABLE)
    inserter, writer = Inserter(group.members, group.connect), Writer(agents[4])
    inserter.start()

    def locks():
        return [
            (one["Key"], one["Session"], one["LockIndex"])
            for one in agents[4].get_json("/v1/kv/?recurse")
            if "Session" in one
        ]

    held = locks()
    inserter.wait_progress(60)
    inserter.errors = 0
    new = [cluster.add_server(name="server-1%d" % number, number=number) for number in (1, 2, 3)]
    for server in new:
        new_server(server)
        server.start()
    for server in old:
        server.process.expect_exit(0)  # Each one leaves.
    wait_for("the new servers", new[0].leader, 60)
    assert step("join", new[0]).returncode == 0
    last = next(server for server in old if old[0].leader().startswith(server.address + ":"))
    source = " -from %s:%d" % (last.address, HTTP_PORT)
    for name in re.findall(r"`consul leave` on (\S+)", step("rehearse", new[0], source).stdout):
        assert step("shrink", next(server for server in old if server.name == name)).returncode == 0
    writer.start()
    assert step("switch", new[0], source).returncode == 0
    last.process.wait(60)
    cluster.servers[:] = new
    for server in new:  # Make each server leave and rejoin once.
        server.cli("leave")
        server.process.wait_exit(0)
        server.start()
        wait_for(
            "the server to become a voter",
            lambda: server.get_json("/v1/operator/autopilot/health")["FailureTolerance"] == 1,
            60,
        )
    writer.over = True
    print(
        "%d writes, the longest %.2f s; %d inserts, %d failed"
        % (writer.count, writer.longest, len(inserter.commits), inserter.errors)
    )
    assert (writer.failures, inserter.errors, locks(), group.primaries(), holder.alive()) == (
        [],
        0,
        held,
        [primary],
        True,
    )
    print(
        collections.Counter(
            re.sub(r"(from|method)=\S+|\?\S+|server=\S+(?=.*No cluster)", "", line)
            for agent in agents
            for line in re.findall(r"\[(?:WARN|ERROR)\].*", agent.log())
        )
    )

    holder.stop()
    primary.die()
    primary.agent.kill()
    heir = group.wait_primary(120, primary)
    group.wait_dns(heir, 60)
    inserter.wait_progress(60)
    held = locks()
    for binary in (BINARY, CONSUL):  # Switch the agents to Proconsul, then back to Consul.
        for agent in (agent for agent in agents if agent.alive()):
            agent.kill()
            agent.binary = binary
            agent.start()
            agent.store("any", agent.name)
        assert locks() == held and wait_for(
            "its service", lambda: heir.agent.get_json("/v1/agent/services"), 10
        )
        group.wait_dns(heir, 60)
    cluster.servers[:] = old
    for server in old:
        server.kill()
        server.data_dir += ".new"
        server.start()
    cluster.wait_members(only_servers=True)  # The client agents still use the new servers.
    cluster.servers += new
    assert step("back", new[0]).returncode == 0
    for server in new:
        server.stop()
    assert wait_for("Consul's answer", locks, 60) == held and group.primaries() == [heir]
    inserter.wait_progress(60)
    inserter.stop()
    inserter.check(heir)


@needs_consul
def test_real_servers_are_replaced_under_real_agents_and_patroni():
    token = "aaaaaaaa-0000-0000-0000-000000000001"
    with Site(
        3,
        {
            "encrypt": GOSSIP_KEY,
            "acl": {
                "enabled": True,
                "default_policy": "deny",
                "tokens": {"master": token, "default": token},
            },
        },
        CONSUL,
    ) as cluster:
        cluster.token = token
        agents = [cluster.start_agent() for _ in range(5)]
        group = PatroniCluster(cluster, agents[:3], agents[3:])
        command = [CONSUL, "lock", "-http-addr", agents[3].address + ":8500", "-shell=false"]
        holder = agents[3].host.start("lock", *command, "job", "sleep", "900")
        group.start()
        take_over(cluster, group, holder)
