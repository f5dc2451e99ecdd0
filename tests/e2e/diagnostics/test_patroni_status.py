"""Tests the status of Patroni clusters in the API, in `explain` and in the web UI. test_explain.py
shows the web UI with real Patroni, and test_alerts.py tests the metrics."""
import json
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest

from harness import Site, wait_for
from harness.acl import grant
from harness.topics.browser import Browser
from harness.topics.catalog import hold
from harness.topics.patroni_records import MemberRecords, clusters, wait_ties

pytestmark = pytest.mark.default


def status_of(member, token=None):
    """Returns the status of the member's cluster, and the nodes that are reported as named by
    DNS."""
    cluster = clusters(member.server, token)[member.prefix + "/leader"]
    return cluster["Status"], sorted(
        instance["Node"] for instance in cluster["Instances"] if instance["Primary"]
    )


def problems_of(member):
    """Returns the cluster's problems, each with its reason if it has one. A lost member is
    omitted, because it counts only after a delay."""
    problems = clusters(member.server)[member.prefix + "/leader"]["Problems"]
    assert all(problem["Summary"] and problem["Advice"] for problem in problems)
    names = [problem.get("Reason", problem["Status"]) for problem in problems]
    return " ".join(name for name in names if name != "member-lost")


def primary(*arguments, **options):
    member = MemberRecords(*arguments, role="primary", **options)
    member.lead()
    return member


def history(member):
    return " ".join(
        member.server.cli("explain", "-verbose", member.prefix + "/leader").stdout.split()
    )


@pytest.fixture(name="one", scope="module")
def start_one():
    with Site(1, acl=True) as cluster:
        wait_ties(cluster.servers[0])
        yield cluster.servers[0]


def test_the_status_follows_a_failover_and_agrees_with_lookups(one):
    old, new = MemberRecords(one, "pg", 1, "primary"), MemberRecords(one, "pg", 2)

    def expect(status, *nodes):
        assert status_of(old) == (status, list(nodes))
        assert [
            entry["Node"]["Node"]
            for entry in one.get_json("/v1/health/service/pg?passing&tag=primary")
        ] == list(nodes)

    old.lead()
    expect("ok", "pg-1")
    old.expire()
    expect("no-primary", "pg-1")
    new.lead()
    expect("former-primary")
    assert problems_of(old) == "former-primary stale-claim no-replica primary-down"
    old.start("replica")
    expect("not-in-dns")
    new.register("primary", "connection refused")
    expect("not-in-dns")
    new.register("primary")
    expect("stale-claim", "pg-2")
    old.register("primary", "503 Service Unavailable")
    expect("ok", "pg-2")
    old.register("primary", ID="by-hand")
    expect("wrong-name", "pg-1", "pg-2")
    for subject in ([old.prefix + "/leader"], ["node", "pg-1"], ["service", "pg"]):
        (event,) = [
            event
            for event in json.loads(one.cli("explain", "-format=json", *subject).stdout)["Events"]
            if event["Cause"] == "not-lock-holder"
        ]
        assert (
            "pg/pg1 on pg-1 was omitted" in event["Summary"]
            and "pg2 holds service/pg/leader" in event["Summary"]
            and event["Advice"]
        )


def test_services_from_files_are_omitted_on_replicas_without_an_alarm(one):
    members = [MemberRecords(one, "files", number, register=False) for number in (1, 2)]
    for member, failure in zip(members, [None, "503"]):
        member.register(
            "",
            failure,
            Service="postgresql",
            ID="postgresql",
            Tags=[],
            Meta={"patroni-leader-key": "service/files/leader", "patroni-member": member.name},
        )
    members[0].lead()
    assert status_of(members[0]) == ("ok", ["files-1"])


def test_clusters_are_found_without_services_and_without_members(one):
    session = hold(one, "club/members/ann", Name="not Patroni")
    # Enough locks for the search to take several steps.
    for at in range(0, 4480, 64):
        one.call(
            "PUT",
            "/v1/txn",
            [
                {"KV": {"Verb": "lock", "Key": "lock/%d" % number, "Session": session}}
                for number in range(at, at + 64)
            ],
        )
    keys_only = MemberRecords(one, "bare", 1, register=False, namespace="a/b")
    assert status_of(keys_only) == ("no-primary", [])
    keys_only.lead()
    assert status_of(keys_only) == ("unprotected", []) and problems_of(keys_only) == "no-service"
    members = [MemberRecords(one, scope, 1, register=False) for scope in ("down", "down-too")]
    for key in [
        "down",
        "down-too/config",
        "down-too/initialize",
        "down/config",
        "down/initialize",
        "other/config",
        "",
    ]:
        assert one.put("service/" + key, "{}")
    for member in members:
        member.expire()
    found = clusters(one)
    assert (
        found["service/down/leader"]["Status"]
        == found["service/down-too/leader"]["Status"]
        == "no-primary"
    )
    assert not {"club/leader", "service/other/leader"} & set(found)


def test_a_token_sees_only_what_it_may_read(one):
    member = MemberRecords(one, "secret", 1, "primary")
    member.lead()
    catalog = (
        'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } '
        'session_prefix "" { policy = "read" }'
    )
    leader = 'key "service/secret/leader" { policy = "read" }'
    assert clusters(one, grant(one, catalog)) == {}
    member.write("kv/service/secret/config", pause=True)
    (cluster,) = clusters(one, grant(one, leader)).values()
    assert [problem["Status"] for problem in cluster.pop("Problems")] == ["unknown"]
    assert {one["Reason"] for one in cluster.pop("Prediction").values()} == {"hidden"}
    assert cluster.pop("Fence")["State"] == "unknown"
    assert cluster == {
        "LeaderKey": "service/secret/leader",
        "Holder": "pg1",
        "HasPrimary": False,
        "FormerPrimaries": [],
        "Members": [],
        "LostMembers": [],
        "Instances": [],
        "Severity": "unknown",
        "Status": "unknown",
    }
    keys = 'key_prefix "service/secret/" { policy = "read" }'
    for kind in "node", "service":
        (cluster,) = clusters(
            one, grant(one, keys + ' %s_prefix "" { policy = "read" }' % kind)
        ).values()
        assert (cluster["Members"], cluster["Instances"]) == (
            [{"Name": "pg1", "Role": "primary", "State": "running"}],
            [],
        )
    assert status_of(member, grant(one, keys + catalog)) == ("ok", ["secret-1"])


def test_a_silent_former_primary_is_shown_until_it_is_dismissed(one):
    old, new = primary(one, "frozen", 1, namespace="other"), MemberRecords(
        one, "frozen", 2, namespace="other"
    )
    key = old.prefix + "/leader"
    old.register("primary", "timeout")
    old.expire()
    new.lead()
    new.register("primary")
    one.call("PUT", "/v1/catalog/deregister", {"Node": old.node, "ServiceID": "frozen/pg1"})
    assert status_of(old) == ("former-primary", ["frozen-2"])
    assert (
        "deregistered while it was omitted from the primary's name: "
        "pg1 had not reported its demotion" in history(old)
    )
    assert "pg1 has NOT reported" in history(old) and "no longer omitted" not in history(old)
    status = one.cli("operator", "patroni", "status", key)
    assert status.returncode == 2 and "(former-primary)" in status.stdout
    # Nothing else is left of the cluster.
    one.call("PUT", "/v1/catalog/deregister", {"Node": new.node})
    (former,) = clusters(one)[key]["FormerPrimaries"]
    assert former.pop("Since") and former == {
        "Name": "pg1",
        "Reporting": False,
        "Address": "10.0.0.1:5432",
        "Node": "frozen-1",
    }

    reader = grant(one, 'key "%s" { policy = "read" } operator = "write"' % key)
    assert set(clusters(one, reader)[key]["FormerPrimaries"][0]) == {"Name", "Reporting", "Since"}
    assert (
        b"former-primary"
        not in one.request(
            "GET",
            "/v1/operator/journal",
            token=grant(one, 'node_prefix "" { policy = "read" }'),
        )[2]
    )
    for query, token, expected in [
        ("member=pg1", reader, 403),
        ("member=pg2", None, 404),
        ("", None, 400),
        ("member=pg1&no-replica", None, 400),
    ]:
        assert (
            one.request(
                "PUT", "/v1/operator/patroni/dismiss?key=%s&%s" % (key, query), token=token
            )[0]
            == expected
        )
    writer = grant(one, 'key "%s" { policy = "write" }' % key)
    assert [
        one.cli("operator", "patroni", "dismiss", "-token=" + writer, key, "pg1").returncode
        for _ in range(2)
    ] == [0, 1]
    assert key not in clusters(one)
    assert "pg1 was dismissed. - The request came from" in history(old)


def test_a_former_primary_survives_a_new_leader_a_restart_and_a_restore(tmp_path):
    with Site(3, {"primary_follows_lock": False}) as cluster:
        leader = cluster.wait_leader()
        old, new = primary(leader, "pg", 1), MemberRecords(leader, "pg", 2)
        assert problems_of(old) == "rule-off"
        old.expire()
        new.lead()
        new.register("primary")
        assert problems_of(old) == "former-primary no-replica wrong-name rule-off"
        formers = clusters(leader)["service/pg/leader"]["FormerPrimaries"]
        assert leader.cli("snapshot", "save", str(tmp_path / "backup")).returncode == 0
        leader.stop()
        heir = cluster.wait_leader()
        leader.start()
        wait_for(
            "the gauge",
            lambda: any(
                gauge["Name"].endswith("patroni.former_primary") and gauge["Value"] == 1
                for gauge in heir.get_json("/v1/agent/metrics")["Gauges"]
            ),
            60,
        )
        assert (
            wait_for("the restarted server", lambda: clusters(leader), 60)["service/pg/leader"][
                "FormerPrimaries"
            ]
            == formers
        )
        old.start("replica")
        assert problems_of(old) == "wrong-name rule-off"
        assert heir.cli("snapshot", "restore", str(tmp_path / "backup")).returncode == 0
        assert clusters(heir)["service/pg/leader"]["FormerPrimaries"] == []  # It has rejoined.
    with Site(1, {"primary_follows_lock": False}) as rebuilt:
        server = rebuilt.servers[0]
        assert server.cli("snapshot", "restore", str(tmp_path / "backup")).returncode == 0
        assert clusters(server)["service/pg/leader"]["FormerPrimaries"] == formers


def test_clusters_that_share_a_name_are_not_ok_unless_they_are_citus_groups(one):
    for first, second in [
        (primary(one, "db_main", 1), primary(one, "db-main", 2)),
        (primary(one, "twice", 1), primary(one, "twice", 2, namespace="eu")),
        (primary(one, "7", 1), primary(one, "7", 2, namespace="eu")),
    ]:
        assert (
            status_of(first)
            == status_of(second)
            == ("shared-name", sorted([first.node, second.node]))
        )
    groups = [primary(one, "citus", group + 1, group=group) for group in (0, 1, 12)]
    assert [status_of(group) for group in groups] == [("ok", [group.node]) for group in groups]
    primary(one, "citus", 9, namespace="eu", group=0)
    assert problems_of(groups[0]) == "shared-name"
    source, standby = primary(one, "copied", 1), MemberRecords(
        one, "copied", 2, "standby_leader", register=False, namespace="dr"
    )
    standby.register("standby-leader")
    standby.lead()
    assert (status_of(source), status_of(standby)) == (
        ("ok", [source.node]),
        ("ok", [standby.node]),
    )


def test_a_cluster_without_ties_is_unprotected_and_its_name_is_still_judged(one):
    holder, other = primary(one, "moved", 1, register=False), MemberRecords(
        one, "moved", 2, register=False
    )
    holder.register("primary", Address="10.9.9.1")
    assert problems_of(holder) == "address-mismatch"
    other.register("primary", Address="10.9.9.2")
    assert status_of(holder) == ("wrong-name", ["moved-1", "moved-2"])
    other.register("replica", Address="10.9.9.2")
    holder.register("primary", "connection refused", Address="10.9.9.1")
    assert problems_of(holder) == "primary-down address-mismatch"
    holder.register("primary")
    assert problems_of(holder) == "address-mismatch"
    other.register("replica")
    assert problems_of(holder) == ""

    by_file = primary(one, "plain", 1, register=False)
    by_file.register("primary", ID="db")
    assert problems_of(by_file) == "not-declared"
    by_file.register(
        "primary",
        ID="db",
        Meta={"patroni-leader-key": "service/plain/leader", "patroni-member": "typo"},
    )
    assert "unknown-holder" in problems_of(by_file)


def test_tagged_replicas_and_copies_behind_a_load_balancer_are_ok(one):
    leader, replica = primary(one, "spread", 1), MemberRecords(one, "spread", 2)
    replica.register("replica", Tags=["Primary", "replica"])
    assert status_of(leader) == ("ok", ["spread-1"])
    # A member's registrations reach other nodes than its session, and an earlier one stays behind.
    one.call("PUT", "/v1/catalog/register", {"Node": "balanced", "Address": "10.0.9.9"})
    leader.node = replica.node = "balanced"
    leader.register("primary")
    replica.register("primary")
    assert status_of(leader) == ("ok", ["balanced", "spread-1"])


def test_replication_and_pause_are_shown_and_the_loss_of_the_last_replica_is_a_warning(one):
    leader = primary(one, "repl", 1)
    assert problems_of(leader) == ""
    near, far = MemberRecords(one, "repl", 2), MemberRecords(one, "repl", 3)
    near.report("replica", xlog_location=(5 << 32) + 8)
    far.report("replica", xlog_location=4 << 32)
    leader.write("kv/service/repl/status", optime=5 << 32)
    leader.write("kv/service/repl/sync", leader="pg1", sync_standby="PG2")
    leader.write("kv/service/repl/config", pause=True, synchronous_mode=True)
    cluster = clusters(one)["service/repl/leader"]
    assert (cluster["Status"], cluster["Paused"], cluster["SynchronousMode"]) == ("ok", True, True)
    assert [
        (member.get("Synchronous"), member.get("LagBytes")) for member in cluster["Members"]
    ] == [(None, None), (True, 0), (None, 1 << 32)]
    far.expire()
    assert problems_of(leader) == ""
    near.report("replica", "stopped")
    assert problems_of(leader) == "replica-down standby-lost"
    leader.write("kv/service/repl/sync", leader="pg1", sync_standby=None)
    assert problems_of(leader) == "replica-down"
    near.expire()
    assert problems_of(leader) == "no-replica"
    assert (
        one.cli("operator", "patroni", "dismiss", "-no-replica", "service/repl/leader").returncode
        == 0
    )
    assert problems_of(leader) == ""


def test_the_list_can_be_filtered_paged_and_waited_for(one):
    members = [primary(one, "page%d" % number, 1, namespace="paged") for number in range(4)]
    one.put(members[3].prefix + "/config", "{}")
    catalog = (
        'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } '
        'key_prefix "paged/" { policy = "read" }'
    )
    token = grant(one, catalog + ' key_prefix "paged/page1/" { policy = "deny" }')

    def get(**query):
        status, headers, text = one.request(
            "GET", "/v1/operator/patroni?" + urlencode(query), token=token, timeout=90
        )
        assert status == 200, text
        return "".join(
            cluster["LeaderKey"][len("paged/page")] for cluster in json.loads(text)
        ), int(headers["X-Consul-Index"])

    assert (get(limit=2)[0], get(limit=2, after="paged/page2/leader")[0]) == ("02", "3")
    assert (
        get(
            filter="Members.Name == pg1 and Instances.Service != page0 and Paused == false", limit=1
        )[0]
        == "2"
    )
    # A filter must not reveal what the token may not read.
    assert get(filter='HolderNode == "page0-1" or LeaderKey contains page1')[0] == ""
    troubled, index = get(filter="Status != ok")
    assert troubled == ""
    assert one.put("unrelated", "1") and get(index=index, wait="50ms") == ("023", index)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(get, filter="Status != ok", index=index, wait="5m")
        members[3].expire()
        troubled, later = waiting.result()
    assert troubled == "3" and later > index
    assert get(sort="status", limit=2)[0] == "30"
    for query in (
        "limit=0",
        "limit=-1",
        "limit=99999999999999999999",
        "sort=name",
        "sort=status&after=a",
    ):
        assert one.request("GET", "/v1/operator/patroni?" + query)[0] == 400, query
    assert one.request("GET", "/v1/operator/patroni?filter=Nothing==1")[0] == 500


@pytest.mark.system
def test_the_web_ui_names_the_cluster_and_gives_each_reason():
    with Site(1, {"ui": True}) as cluster:
        server = cluster.servers[0]
        wait_ties(server)
        old, new, third = (
            MemberRecords(server, "billing", 1, "primary"),
            MemberRecords(server, "billing", 2, "primary"),
            MemberRecords(server, "billing", 3),
        )
        with Browser(server) as page:
            page.sees("Patroni cluster billing has no primary that holds the lock.")
            # As in the tutorial, the service for replicas fails its check on the primary.
            new.register(
                "",
                "HTTP GET http://127.0.0.1:8008/replica: 503 Service Unavailable Output: {}",
                Service="readers",
                ID="readers",
                Tags=[],
            )
            page.sees("1 critical check")
            assert "The site is healthy" not in page.texts("main")[0]
            old.expire()
            new.lead()
            third.register("replica", "dial tcp 10.0.0.3:8008: connect: connection refused")
            page.sees(
                "billing may have two primaries: pg1 has not reported", "p:first-child strong"
            )
            page.sees("connection refused", "td")
            wait_for("the primary's check", lambda: "readers" not in page.texts("main")[0], 60)
            page.open_cluster("billing")
            page.sees("the catalog still lists pg1 as primary")
            third.report("replica", xlog_location=1 << 20)
            third.write("kv/service/billing/status", optime=4 << 20)
            third.write("kv/service/billing/sync", leader="pg2", sync_standby="pg3")
            third.write("kv/service/billing/config", pause=True, synchronous_mode=True)
            page.sees("paused Patroni does not fail over", "dd")
            page.sees("pg3", "dd")
            page.sees("3 MB", "td")
            page.sees("pg2 at 10.0.0.2 port 5432, as master.billing.service.consul", "dd")
            page.sees(
                "Omitted from the primary's name, because pg2 holds service/billing/leader.", "td"
            )
            page.picture("omitted")
            page.screen(390, 844)
            assert page.execute_script("return document.documentElement.scrollWidth <= innerWidth")
            page.screen(1200, 800)
            # The page has just been resized and can still move, so a click at a position may miss.
            page.execute_script("document.querySelector('button[data-path*=member]').click()")
            page.click("Dismiss", "dialog button")
            wait_for(
                "the warning to end", lambda: "two primaries" not in page.texts("section")[0], 60
            )
            third.write(
                "catalog/register",
                Node=third.node,
                SkipNodeUpdate=True,
                Check={"Name": "_node_maintenance", "Notes": "new disks"},
            )
            page.click("Nodes")
            page.sees("_node_maintenance on billing-3: new disks", "td")
            page.screen(360, 800)
            assert page.execute_script(
                """return [...document.querySelectorAll('td[data-head=Address] > div')]
                .every(cell =>
                    cell.offsetHeight < 2 * parseFloat(getComputedStyle(cell).lineHeight) - 1)"""
            )
            page.screen(1200, 800)
            page.click("Services")
            page.sees("new disks", "td")
            page.click("billing")
            page.sees("because pg2 holds", "td")
            assert [
                " ".join(row.split()) for row in page.texts("tr") if row.startswith("master.")
            ] == ["master.billing.service.consul 10.0.0.2 port 5432"]
            page.sees("was omitted from the primary's name", "article")
            # Converting these values to text throws an exception.
            third.write(
                "kv/%s/members/%s" % (third.prefix, third.name),
                **dict.fromkeys(("role", "state", "timeline"), {"toString": 1})
            )
            page.click("Locks")
            page.click("service/billing/leader")
            page.sees("pg3", "td")
            assert not page.faults()
            # More clusters than fit on the page: the one with a problem is shown, and a search
            # finds any other.
            for number in range(101):
                primary(server, "many%03d" % number, 1)
            MemberRecords(server, "zulu", 1)
            page.click("Overview")
            page.sees("100 of 103")
            page.sees("zulu", ".clusters tr:nth-child(-n+2)")
            assert "many100" not in page.texts("main")[0]
            page.type("/", "many100-1")
            wait_for(
                "the search",
                lambda: page.texts(".clusters a") == ["many100"],
                60,
            )
