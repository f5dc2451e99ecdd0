"""Tests the names for readers with simulated Patroni members. test_patroni_lag.c tests the evidence
on a virtual clock, and test_readers_patroni.py uses real Patroni."""
import concurrent.futures
import json
import re

import pytest

from harness import Site, wait_for
from harness.sources import CONSUL
from harness.topics.browser import Browser
from harness.topics.doctor import finds
from harness.topics.patroni_records import LEADER, MIB, REPLICA, MemberRecords, clusters, wait_ties
from harness.topics.peers import needs_consul
from harness.topics.releases import former

CONFIG = {"ui": True, "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
PORTS = (6432, 6433)


class Cluster:
    """The primary pg1 and the replicas from pg2 on. The limit is 1 s."""

    def __init__(self, server, scope, replicas=2, group=None, role="primary", **config):
        self.server, self.scope, self.role = server, scope, role
        first = 1 + 10 * (group or 0)
        self.primary = MemberRecords(server, scope, first, role, group=group)
        self.primary.lead()
        self.primary.report(role, **LEADER)
        self.replicas = [
            MemberRecords(server, scope, first + 1 + i, group=group) for i in range(replicas)
        ]
        self.position = 100 * MIB
        self.name = "replica.%s.service.consul" % scope
        self.configure("1s", **config)
        self.advance(*self.replicas)

    def configure(self, limit, **more):
        key = "kv/%s/config" % self.primary.prefix
        self.primary.write(key, loop_wait=1, proconsul={"max_replica_lag": limit}, **more)

    def advance(self, *followers):
        """The primary writes WAL, which only the followers receive."""
        self.position += MIB
        for member in followers:
            member.report("replica", **REPLICA | {"xlog_location": self.position})
        self.primary.write("kv/%s/status" % self.primary.prefix, optime=self.position)

    def diverge(self, member):
        """The member stays on an old timeline, but nothing shows that it has abandoned commits."""
        ahead = LEADER | {"xlog_location": 2 * self.position}
        self.primary.report(self.role, **ahead)
        member.report("replica", **ahead | {"timeline": 1})

    def define(self, member, service, mode, status="passing"):
        """Registers a service from a file on two ports. Its checks have Patroni's response."""
        sender = {"scope": self.scope, "name": member.name}
        body = json.dumps({"state": "running", "role": "replica", "patroni": sender})
        for port in PORTS:
            name = "%s-%d" % (service, port)
            member.write(
                "catalog/register",
                Node=member.node,
                SkipNodeUpdate=True,
                Service={
                    "Service": service,
                    "ID": name,
                    "Port": port,
                    "Meta": {"patroni-readers": mode},
                },
                Check={
                    "Name": name,
                    "ServiceID": name,
                    "Status": status,
                    "Output": "HTTP GET http://127.0.0.1:8008/replica: 200 OK Output: " + body,
                },
            )

    def status(self):
        return clusters(self.server)[self.primary.prefix + "/leader"]

    def warnings(self):
        """Returns the warnings about late replicas."""
        found = {problem.get("Reason") for problem in self.status()["Problems"]}
        return found & {"replica-late", "replica-omitted"}

    def report_replay(self, member, replayed):
        """The member has received everything, and its key has the fields of Patroni 4.1."""
        positions = {"xlog_location": self.position, "receive_lsn": self.position}
        member.report("replica", **REPLICA | positions, replay_lsn=replayed)

    def wait_reasons(self, **wanted):
        def reasons():
            return {one["Name"]: one["Reason"] for one in self.status().get("LaggingReplicas", [])}

        wait_for("the reasons %s" % wanted, lambda: reasons() == wanted, 60)


def addresses(members):
    return sorted(member.address for member in members)


def named(agent, name):
    return sorted(set(agent.addresses(name)))


def listed(agent, path):
    found = agent.get_json(path)
    return sorted({one.get("Address") or one["Node"]["Address"] for one in found})


def wait_named(agent, name, members):
    wanted = addresses(members)
    wait_for("%s under %s" % (wanted, name), lambda: named(agent, name) == wanted, 60)


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, CONFIG) as site:
        wait_ties(site.servers[0])
        site.start_agent()
        yield site


@pytest.fixture(name="made", scope="module")
def make_clusters(site):
    """No level changes during a cluster's first cycle, so all tests share that wait."""
    server = site.servers[0]
    made = {scope: Cluster(server, scope) for scope in ("asked", "modes", "shown", "off", "moved")}
    made |= {scope: Cluster(server, scope) for scope in ("late", "newer", "gone", "promoted")}
    made["recovered"] = Cluster(server, "recovered")
    made["half"] = Cluster(server, "half", replicas=4)
    made["paused"] = Cluster(server, "paused", pause=True)
    source = {"host": "10.9.0.1"}
    made["standby"] = Cluster(server, "standby", role="standby_leader", standby_cluster=source)
    made["citus"] = [Cluster(server, "citus", 2 - group, group) for group in (0, 1)]
    return made


@pytest.mark.default
def test_lag_omits_at_most_half_and_never_all(made):
    cluster = made["half"]
    server, (pg2, pg3, pg4, pg5) = cluster.server, cluster.replicas
    cluster.advance(pg2, pg3)
    cluster.wait_reasons(pg4="behind", pg5="behind")
    assert named(server, cluster.name) == addresses([pg2, pg3])

    pg3.register("replica", failure="connection refused")
    assert named(server, cluster.name) == addresses([pg2, pg4, pg5]), "lag omits more than half"

    cluster.diverge(pg5)
    cluster.wait_reasons(pg4="behind", pg5="old-timeline")
    assert named(server, cluster.name) == addresses([pg2])
    pg2.register("replica", failure="connection refused")
    assert named(server, cluster.name) == addresses([pg4])
    pg4.register("replica", failure="connection refused")
    assert named(server, cluster.name) == addresses([pg5])
    assert named(server, "master.half.service.consul") == [cluster.primary.address]


def assert_all_ways_agree(agent, cluster, members):
    """Asks for the tag and for the service from a file, which is called SCOPE-file."""
    scope, wanted = cluster.scope, addresses(members)
    for name in (cluster.name, "%s-file.service.consul" % scope, "%s.query.consul" % scope):
        wait_named(agent, name, members)
        targets = {record.split()[3].split(".")[0] for record in agent.resolve(name, "SRV")}
        assert len(targets) == len(members)
    for path in (
        "health/service/%s?tag=replica",
        "catalog/service/%s?tag=replica",
        "catalog/service/%s?filter=replica+in+ServiceTags",
        "health/service/%s-file?passing",
    ):
        assert listed(agent, "/v1/" + path % scope) == wanted
    assert listed(agent, "/v1/catalog/service/%s-file" % scope) == addresses(cluster.replicas)
    everyone = addresses([cluster.primary, *cluster.replicas])
    assert listed(agent, "/v1/health/service/%s?passing" % scope) == everyone


def prepare_all_ways(cluster):
    query = {"Name": cluster.scope, "Service": {"Service": cluster.scope, "Tags": ["replica"]}}
    cluster.server.call("POST", "/v1/query", query)
    for member in cluster.replicas:
        cluster.define(member, cluster.scope + "-file", "stale")


@pytest.mark.default
def test_every_way_of_asking_agrees(site, made):
    cluster = made["asked"]
    server, agent, (current, broken) = cluster.server, site.agents[0], cluster.replicas
    prepare_all_ways(cluster)
    assert_all_ways_agree(agent, cluster, cluster.replicas)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        watches = []
        for path in ("asked?tag=replica", "asked-file?passing"):
            path = "/v1/health/service/" + path
            index = server.request("GET", path)[1]["X-Consul-Index"]
            watches.append(pool.submit(listed, agent, "%s&index=%s" % (path, index)))
        cluster.diverge(broken)
        assert [watch.result() for watch in watches] == [[current.address]] * 2
    for asked in (server, agent):
        assert_all_ways_agree(asked, cluster, [current])

    query = {"Name": "not", "Service": {"Service": "asked", "Tags": ["!replica"]}}
    server.call("POST", "/v1/query", query)
    assert named(server, "not.query.consul") == [cluster.primary.address]


def test_the_mode_chooses_the_last_resort(made):
    cluster = made["modes"]
    server, primary, replicas = cluster.server, cluster.primary, cluster.replicas

    def responses():
        modes = ("stale", "none", "primary", "typo", "off")
        return [named(server, "mode-%s.service.consul" % mode) for mode in modes]

    for mode in ("stale", "none", "primary", "typo", "off"):
        for member in (primary, *replicas):
            cluster.define(member, "mode-" + mode, mode)
    everyone = addresses([primary, *replicas])
    assert responses() == [addresses(replicas)] * 3 + [everyone] * 2
    found = finds(server, "readers-unfiltered", exactly=False)
    assert found["readers-unfiltered"]["Summary"].startswith("The service mode-typo on")
    assert "mode-off" not in server.cli("doctor", "-format=json").stdout

    for member in replicas:
        cluster.diverge(member)
    cluster.wait_reasons(pg2="old-timeline", pg3="old-timeline")
    assert responses() == [addresses(replicas), [], [primary.address], everyone, everyone]

    cluster.define(primary, "mode-primary", "primary", "critical")
    assert responses()[2] == addresses(replicas)


def test_no_name_leads_to_an_abandoned_timeline(made):
    cluster = made["recovered"]
    server, primary, (rebuilt, stray) = cluster.server, cluster.primary, cluster.replicas
    cluster.configure(False)
    for member in (primary, rebuilt, stray):
        for mode in ("stale", "primary"):
            cluster.define(member, "after-" + mode, mode)
    for member in cluster.replicas:
        member.report("replica", **LEADER | {"timeline": 1})
    names = ("replica.recovered", "recovered", "after-stale", "after-primary")

    def responses():
        return [named(server, name + ".service.consul") for name in names]

    assert responses()[0] == addresses(cluster.replicas)
    assert server.put(primary.prefix + "/history", json.dumps([[1, MIB, "before 2027-01-09"]]))
    assert responses() == [[], *[[primary.address]] * 3], "an abandoned replica is named"
    assert listed(server, "/v1/health/service/recovered?passing") == [primary.address]
    cluster.wait_reasons(pg2="abandoned-timeline", pg3="abandoned-timeline")
    assert "a recovery or a failover has abandoned" in " ".join(
        server.cli("status", "recovered", check=False).stdout.split()
    )

    cluster.advance(rebuilt)
    cluster.wait_reasons(pg3="abandoned-timeline")
    wait_named(server, cluster.name, [rebuilt])
    alone = [rebuilt.address]
    assert responses() == [alone, addresses([primary, rebuilt]), alone, alone]


def test_operators_see_who_is_omitted_why_and_since_when(made):
    cluster = made["shown"]
    server = cluster.server
    cluster.diverge(cluster.replicas[1])
    cluster.wait_reasons(pg3="old-timeline")
    (lagging,) = cluster.status()["LaggingReplicas"]
    sentence = "pg3 has not been current since %s: it is on an old timeline" % lagging["Since"]
    assert (lagging["Level"], lagging["Omitted"]) == ("broken", True)
    assert "replica-omitted" in [problem.get("Reason") for problem in cluster.status()["Problems"]]
    assert sentence in " ".join(server.cli("status", "shown").stdout.split())

    def has_metric():
        text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        labels = '{scope="shown",member="pg3",reason="old-timeline"}'
        return re.search(r"patroni_replica_omitted_time_seconds%s \d{10}" % labels, text)

    wait_for("the metric", has_metric, 60)
    entries = server.get_json("/v1/operator/journal")
    assert [
        (entry["Kind"], entry["Status"], entry["Detail"])
        for entry in entries
        if entry["Kind"].startswith("reader-") and entry["Service"] == "shown"
    ] == [("reader-omitted", "pg3", "old-timeline")]


def test_the_warning_follows_the_state_of_the_replicas(made):
    """The positions are at page boundaries, as during a bulk load."""
    cluster = made["late"]
    pg2, pg3 = cluster.replicas
    for member in cluster.replicas:
        cluster.report_replay(member, cluster.position - MIB)
    cluster.wait_reasons(pg2="replay-late", pg3="replay-late")
    assert named(cluster.server, cluster.name) == addresses([pg2, pg3])
    assert cluster.warnings() == {"replica-late"}

    # The levels stay for a cycle, which is now too long for this test.
    key = "kv/%s/config" % cluster.primary.prefix
    cluster.primary.write(key, loop_wait=3600, proconsul={"max_replica_lag": "1s"})
    for member in cluster.replicas:
        cluster.report_replay(member, cluster.position)
    status = cluster.status()
    assert not status["Problems"]
    assert ["has yet to prove" in one["Summary"] for one in status["LaggingReplicas"]] == [True] * 2


def test_a_disconnected_replica_is_named_beside_an_older_one(made):
    cluster = made["newer"]
    older, newer = cluster.replicas
    cluster.advance(newer)
    newer.report("replica", **LEADER | {"xlog_location": cluster.position})
    cluster.advance()
    cluster.wait_reasons(pg2="behind", pg3="behind")
    assert named(cluster.server, cluster.name) == addresses([older, newer])

    cluster.advance(older)
    wait_named(cluster.server, cluster.name, [older])


def test_the_status_says_nothing_about_the_readers_of_a_dead_member(made):
    cluster = made["gone"]
    cluster.diverge(cluster.replicas[0])
    cluster.wait_reasons(pg2="old-timeline")
    for member in cluster.replicas:
        member.register("replica", failure="connection refused")
        assert not cluster.status()["LaggingReplicas"] and not cluster.warnings()
    assert "has not been current" not in cluster.server.cli("status", "gone", check=False).stdout


def test_the_status_says_nothing_about_the_level_of_a_new_primary(made):
    cluster = made["promoted"]
    new, other = cluster.replicas
    cluster.advance(other)
    cluster.wait_reasons(pg2="behind")
    cluster.primary.expire()
    new.lead()
    assert not cluster.status().get("LaggingReplicas") and not cluster.warnings()


def test_an_invalid_limit_warns_and_off_ends_all_omissions(made):
    cluster = made["off"]
    cluster.configure("soon")
    cluster.diverge(cluster.replicas[1])
    wait_named(cluster.server, cluster.name, cluster.replicas[:1])
    advice = [problem["Advice"] for problem in cluster.status()["Problems"]]
    assert any("proconsul.max_replica_lag is invalid" in text for text in advice)

    cluster.configure(False)
    wait_named(cluster.server, cluster.name, cluster.replicas)
    assert "LaggingReplicas" not in cluster.status()


@pytest.mark.parametrize("kind", ["paused", "standby"])
def test_a_paused_cluster_and_a_standby_cluster_follow_the_rule(made, kind):
    cluster = made[kind]
    for member in cluster.replicas:
        cluster.define(member, kind + "-file", "stale")
    cluster.diverge(cluster.replicas[0])
    for name in (cluster.name, kind + "-file.service.consul"):
        wait_named(cluster.server, name, cluster.replicas[1:])


def test_each_citus_group_keeps_a_replica(made):
    first, second = made["citus"]
    first.diverge(first.replicas[1])
    second.diverge(second.replicas[0])
    first.wait_reasons(pg3="old-timeline")
    second.wait_reasons(pg12="old-timeline")
    assert named(first.server, first.name) == addresses([first.replicas[0], second.replicas[0]])


def test_an_instance_outlasts_its_member_key_but_not_another_sender(made):
    cluster = made["moved"]
    current, broken = cluster.replicas
    name = "moved-file.service.consul"
    for member in cluster.replicas:
        cluster.define(member, "moved-file", "stale")
    cluster.diverge(broken)
    wait_named(cluster.server, name, [current])
    broken.expire()
    assert named(cluster.server, name) == [current.address]

    cluster.scope = "staging"
    cluster.define(broken, "moved-file", "stale")
    assert named(cluster.server, name) == addresses(cluster.replicas)


@pytest.mark.deep
def test_the_web_ui_shows_an_omitted_replica(site):
    cluster = Cluster(site.servers[0], "browsed")
    cluster.diverge(cluster.replicas[1])
    cluster.wait_reasons(pg3="old-timeline")
    with Browser(cluster.server) as page:
        page.open_cluster("browsed")
        page.sees("pg3 has not been current since")


@pytest.mark.deep
def test_levels_outlast_an_election_and_a_restart_and_return_after_a_restore():
    with Site(3) as site:
        wait_ties(site.wait_leader())
        leader = site.wait_leader()
        cluster = Cluster(site.others(leader)[0], "shop")
        server, (current, behind) = cluster.server, cluster.replicas
        prepare_all_ways(cluster)
        cluster.advance(current)
        cluster.wait_reasons(pg3="behind")
        lagging = cluster.status()["LaggingReplicas"]

        leader.kill()
        site.wait_leader()
        for one in site.live():
            one.kill()
        for one in site.servers:
            one.start()
        site.wait_leader()
        # A second cluster shows when the new leader has begun to change levels again.
        witness = Cluster(server, "witness")
        witness.advance()
        witness.wait_reasons(pg2="behind", pg3="behind")
        wait_for("the same report", lambda: cluster.status()["LaggingReplicas"] == lagging, 60)
        entries = server.get_json("/v1/operator/journal")
        assert "reader-admitted" not in [entry["Kind"] for entry in entries]

        backup = server.request("GET", "/v1/snapshot")[2]
        assert server.request("PUT", "/v1/snapshot", backup)[0] == 200
        assert_all_ways_agree(server, cluster, [current])
        cluster.advance(current, behind)
        assert_all_ways_agree(server, cluster, cluster.replicas)
        site.wait_equal()


@pytest.mark.deep
def test_agents_of_the_last_release_agree():
    with Site(1) as site:
        server, agent = site.servers[0], site.add_agent()
        agent.binary = former()
        agent.start()
        wait_ties(server)
        cluster = Cluster(server, "shop")
        prepare_all_ways(cluster)
        assert_all_ways_agree(agent, cluster, cluster.replicas)
        cluster.diverge(cluster.replicas[1])
        assert_all_ways_agree(agent, cluster, cluster.replicas[:1])


@needs_consul
@pytest.mark.parametrize("streaming", [False, True])
def test_consuls_agents_agree(streaming):
    with Site(1) as site:
        # With use_cache, Consul streams services, but keeps prepared queries for cache_max_age.
        settings = {"use_cache": streaming, "cache_max_age": "1s"}
        server, agent = site.servers[0], site.add_agent({"dns_config": settings})
        agent.binary = CONSUL
        agent.start()
        site.wait_members()
        wait_ties(server)
        cluster = Cluster(server, "shop")
        prepare_all_ways(cluster)
        assert_all_ways_agree(agent, cluster, cluster.replicas)
        cluster.diverge(cluster.replicas[1])
        assert_all_ways_agree(agent, cluster, cluster.replicas[:1])
