"""Tests the status of Patroni clusters in the API, in `explain` and in the web UI. test_explain.py
shows the web UI with real Patroni, and test_alerts.py tests the metrics."""
import json

import pytest

from browser import Browser
from cluster import Cluster, wait_for
from patroni_records import Member
from test_journal import ACL, grant, hold, put


def clusters(server, token=None):
    status, _, text = server.request("GET", "/v1/operator/patroni", token=token)
    assert status == 200, text
    return {cluster["LeaderKey"]: cluster for cluster in json.loads(text)}


def status_of(member, token=None):
    """Returns the status of the member's cluster, and the nodes that are reported as named by DNS."""
    cluster = clusters(member.server, token)[member.prefix + "/leader"]
    return cluster["Status"], sorted(instance["Node"] for instance in cluster["Instances"] if instance["Primary"])


def wait_ties(server):
    """Waits until the new cluster has turned the rule on."""
    member = Member(server, "probe", 1, "primary")
    wait_for("a tie", lambda: status_of(member)[1], 60)
    put(server, "catalog/deregister", {"Node": member.node})
    assert not clusters(server)


@pytest.fixture(name="one", scope="module")
def start_one():
    with Cluster(1, ACL) as cluster:
        cluster.wait_members()
        wait_ties(cluster.servers[0])
        yield cluster.servers[0]


def test_the_status_follows_a_failover_and_agrees_with_lookups(one):
    old, new = Member(one, "pg", 1, "primary"), Member(one, "pg", 2)

    def expect(status, *nodes):
        assert status_of(old) == (status, list(nodes))
        assert [entry["Node"]["Node"] for entry in one.get_json("/v1/health/service/pg?passing&tag=primary")] == list(nodes)

    old.lead()
    expect("ok", "pg-1")
    old.expire()
    expect("no-primary", "pg-1")
    new.lead()
    expect("not-in-dns")
    new.register("primary", "connection refused")
    expect("not-in-dns")
    new.register("primary")
    expect("stale-claim", "pg-2")
    old.register("primary", "connection refused")
    expect("ok", "pg-2")
    old.register("primary", ID="by-hand")
    expect("wrong-name", "pg-1", "pg-2")
    for subject in ([old.prefix + "/leader"], ["node", "pg-1"], ["service", "pg"]):
        event, = [event for event in json.loads(one.cli("explain", "-format=json", *subject).stdout)["Events"] if event["Cause"] == "not-lock-holder"]
        assert "pg/pg1 on pg-1 was omitted" in event["Summary"] and "pg2 holds service/pg/leader" in event["Summary"] and event["Advice"]


def test_services_from_files_are_omitted_on_replicas_without_an_alarm(one):
    members = [Member(one, "files", number, register=False) for number in (1, 2)]
    for member, failure in zip(members, [None, "503"]):
        member.register("", failure, Service="postgresql", ID="postgresql", Tags=[],
                        Meta={"patroni-leader-key": "service/files/leader", "patroni-member": member.name})
    members[0].lead()
    assert status_of(members[0]) == ("ok", ["files-1"])


def test_clusters_are_found_without_services_and_without_members(one):
    session = hold(one, "club/members/ann", Name="not Patroni")
    # Enough locks for the search to take several steps.
    for at in range(0, 4480, 64):
        put(one, "txn", [{"KV": {"Verb": "lock", "Key": "lock/%d" % number, "Session": session}} for number in range(at, at + 64)])
    keys_only = Member(one, "bare", 1, register=False, namespace="a/b")
    assert status_of(keys_only) == ("no-primary", [])
    keys_only.lead()
    assert status_of(keys_only) == ("ok", [])
    for key in ["down", "down-too/config", "down-too/initialize", "down/config", "down/initialize", "other/config", ""]:
        assert one.put("service/" + key, "{}")
    found = clusters(one)
    assert found["service/down/leader"]["Status"] == found["service/down-too/leader"]["Status"] == "no-primary"
    assert not {"club/leader", "service/other/leader"} & set(found)


def test_a_token_sees_only_what_it_may_read(one):
    member = Member(one, "secret", 1, "primary")
    member.lead()
    catalog = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } session_prefix "" { policy = "read" }'
    leader = 'key "service/secret/leader" { policy = "read" }'
    assert clusters(one, grant(one, "catalog", catalog)) == {}
    assert list(clusters(one, grant(one, "leader", leader)).values()) == [
        {"LeaderKey": "service/secret/leader", "Holder": "pg1", "Members": [], "Instances": [], "Status": "unknown"}]
    keys = 'key_prefix "service/secret/" { policy = "read" }'
    for kind in "node", "service":
        cluster, = clusters(one, grant(one, kind, keys + ' %s_prefix "" { policy = "read" }' % kind)).values()
        assert (cluster["Members"], cluster["Instances"]) == ([{"Name": "pg1", "Role": "primary", "State": "running"}], [])
    assert status_of(member, grant(one, "all", keys + catalog)) == ("ok", ["secret-1"])


def test_the_web_ui_names_the_cluster_and_gives_each_reason():
    with Cluster(1, {"ui": True}) as cluster:
        cluster.wait_members()
        server = cluster.servers[0]
        wait_ties(server)
        old, new, third = Member(server, "billing", 1, "primary"), Member(server, "billing", 2, "primary"), Member(server, "billing", 3)
        with Browser(server) as page:
            page.sees("Patroni cluster billing has no primary.")
            assert "The cluster is healthy" not in page.texts("main")[0]
            old.expire()
            new.lead()
            third.register("replica", "dial tcp 10.0.0.3:8008: connect: connection refused")
            page.sees("the catalog still lists pg1 as primary")
            page.sees("pg2 at 10.0.0.2 port 5432, as primary.billing.service.consul", "dd")
            page.sees("Omitted from the primary's name, because pg2 holds service/billing/leader.", "td")
            page.sees("1 critical check")
            page.picture("omitted")
            page.screen(390, 844)
            assert page.execute_script("return document.documentElement.scrollWidth <= innerWidth")
            page.screen(1200, 800)
            third.write("catalog/register", Node=third.node, SkipNodeUpdate=True, Check={"Name": "_node_maintenance", "Notes": "new disks"})
            page.click("Nodes")
            page.sees("_node_maintenance on billing-3: new disks", "td")
            page.click("Services")
            page.sees("new disks", "td")
            page.click("billing")
            page.sees("because pg2 holds", "td")
            assert [" ".join(row.split()) for row in page.texts("tr") if row.startswith("master.")] == ["master.billing.service.consul 10.0.0.2 port 5432"]
            page.sees("was omitted from the primary's name", "article")
            # Converting these values to text throws an exception.
            third.write("kv/%s/members/%s" % (third.prefix, third.name), **dict.fromkeys(("role", "state", "timeline"), {"toString": 1}))
            page.click("Locks")
            page.sees("pg3", "td")
            assert not page.faults()
