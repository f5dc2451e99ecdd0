"""Tests in Chromium that the web UI shows what the server has decided, and the runbooks. Also tests
it during an outage, on a large site and in many windows."""
import datetime
import html
import pathlib
import re
import zoneinfo

import pytest
from markdown_it import MarkdownIt

from harness import ROOT, Site, wait_for
from harness.topics.browser import Browser
from harness.topics.patroni_records import (
    LEADER,
    MIB,
    REPLICA,
    MemberRecords,
    clusters,
    healthy,
    wait_ties,
    write_check,
)

pytestmark = pytest.mark.system

SETTINGS = {"loop_wait": 600, "ttl": 900, "failsafe_mode": True}
READERS = "replica.shop.service.consul"
NOT_A_REPLICA = "HTTP GET http://127.0.0.1:8008/replica: 503 Service Unavailable Output: {}"


@pytest.fixture(name="server")
def start_server():
    with Site(1, {"ui": True}) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def visit(page, path):
    page.get(page.home + "ui/#/" + path)
    page.refresh()  # The next check must not see the previous page.


def sees_no_verdict(page):
    page.sees("The present state is unknown. The last data is ", ".age")
    claims = "Every cluster has a primary", "The site is healthy", "No obstacle"
    wait_for("nothing green", lambda: not page.texts(".passing"), 60)
    wait_for("no claim", lambda: not any(one in page.texts("main")[0] for one in claims), 60)


def test_a_page_without_current_data_withdraws_its_verdict(server):
    agent = server.site.start_agent()
    healthy(server, "shop", **SETTINGS)
    with Browser(agent) as page:
        page.open_cluster("shop")
        page.sees("No obstacle")
        agent.pause()  # A frozen agent causes no error.
        try:
            sees_no_verdict(page)
            page.picture("unknown-cluster")
        finally:
            agent.resume()
        page.sees("No obstacle")
        page.click("Overview")
        page.sees("Every cluster has a primary")
        server.kill()
        sees_no_verdict(page)
        page.sees("Site dc1: unknown", "h2")
        page.picture("unknown")
        page.click("Nodes")
        page.sees("No current data has arrived")
        page.sees("proconsul runbook no-server", ".problem a")
        assert not page.faults()


@pytest.mark.deep
def test_a_server_without_a_leader_shows_nothing_green():
    with Site(3, {"ui": True}) as site:
        leader = site.wait_leader()
        for scope in "billing", "search", "shop":
            healthy(leader, scope, **SETTINGS)[0].own_fence(["pg2"], delay_ms=300000, early=False)
        last, other = [server for server in site.servers if server is not leader]
        with Browser(last) as page:
            page.sees("The site is healthy")
            page.sees("master.shop.service.consul 10.0.0.1")
            page.picture("healthy")
            leader.kill()
            other.kill()
            page.sees("no leader")
            sees_no_verdict(page)
            page.picture("leaderless")
            for path in "nodes", "services", "locks", "clusters/service/shop/leader":
                visit(page, path)
                page.sees("shop", "section")
                sees_no_verdict(page)


def test_a_healthy_primary_is_never_red(server):
    primary, replica = healthy(server, "shop", **SETTINGS)
    readers = {"Service": "db-replica", "ID": "db-replica", "Tags": []}
    primary.register("", NOT_A_REPLICA, **readers)
    replica.register("", **readers)
    with Browser(server) as page:
        for path in "nodes", "nodes/shop-1", "services", "services/db-replica":
            visit(page, path)
            page.sees("not for this role")
            assert not page.texts(".critical")
            page.picture(path.replace("/", "-"))
        for path in "overview", "clusters/service/shop/leader":
            visit(page, path)
            page.sees("pg1")
            assert not page.texts(".critical")
        replica.register("", NOT_A_REPLICA, **readers)
        visit(page, "nodes")
        page.sees("1 critical", ".critical")
        # The primary's host also becomes a replica, so the failure may now be that member's.
        other = healthy(server, "billing", **SETTINGS)[1]
        other.expire()
        other.node = primary.node
        other.start("replica")
        page.sees("db-replica on shop-1")
        body = '{"state": "running", "role": "primary"}'
        primary.register("", NOT_A_REPLICA.replace("{}", body), **readers)
        page.sees("not for this role")
        assert not page.faults()


def shown_addresses(page):
    rows = [row for row in page.texts("tr:has([data-head=Answer])") if ".consul" in row]
    return {row.split()[0]: sorted(re.findall(r"10\.0\.0\.\d+", row)) for row in rows}


def as_shown(sentence):
    """Writes the times in a server's sentence as a browser in UTC does."""
    return re.sub(r"T(\d\d:\d\d:\d\d)[.\d]*Z", r" \1 UTC", sentence).strip()


def diverge(member):
    member.report("replica", **LEADER | {"timeline": 1, "xlog_location": 200 * MIB})


def test_a_diverged_replica_is_neither_named_nor_green(server):
    primary, current = healthy(server, "shop", proconsul={"max_replica_lag": "1s"})
    # A replica that is beyond the primary would lose the name without a tag too.
    for member, role, report in ((primary, "primary", LEADER), (current, "replica", REPLICA)):
        member.report(role, **report | {"xlog_location": 200 * MIB})
    diverge(MemberRecords(server, "shop", 3))
    wait_for("the omission", lambda: server.addresses(READERS) == [current.address], 90)
    with Browser(server) as page:
        visit(page, "services/shop")
        page.sees("not as replica")
        assert shown_addresses(page)[READERS] == [current.address]
        page.picture("diverged-service")

        visit(page, "clusters/service/shop/leader")
        page.sees("as master.shop.service.consul")
        page.sees("Effect: ", ".effect")
        page.sees("no", "[data-head=Streaming] .warning")
        page.picture("diverged")
        assert page.texts("[data-head=Timeline]") == ["1", "2", "2"]
        assert page.texts("[data-head=Streaming]") == ["no", "", "yes"]
        assert page.texts("[data-head=Lag]") == ["unknown", "", "0 B"]
        assert not page.texts("tr:first-child .passing")

        def shows_one_cause():
            cause, *effects = clusters(server)["service/shop/leader"]["Problems"]
            links = page.texts(".problem:has(.effect) .runbook a")
            return links == [pathlib.Path(cause["Runbook"]).stem] and page.texts(".effect") == [
                as_shown("Effect: %s %s" % (one["Summary"], one.get("Detail", "")))
                for one in effects
            ]

        wait_for("one cause", shows_one_cause, 60)
        wait_for("no other problem", lambda: len(page.texts(".problem")) == 1, 60)
        visit(page, "overview")
        wait_for("one cause in the overview", shows_one_cause, 60)
        page.picture("diverged-overview")
        page.execute_script("document.querySelector('.problem:has(.effect) .runbook a').click()")
        page.sees("Repair", ".manual h2")
        assert not page.faults()


def fail_over_at_random(dice, members):
    """Leaves one primary, one current replica and one that DNS omits. The omission takes seconds,
    so random changes alone would rarely reach it."""
    primary, current, diverged = chosen = dice.sample(members, 3)
    server = primary.server
    server.call("DELETE", "/v1/kv/%s/leader" % primary.prefix)
    primary.lead()
    primary.report("primary", **LEADER)
    current.report("replica", **REPLICA)
    diverge(diverged)
    for member in chosen:
        member.register("primary" if member is primary else "replica")
        write_check(member, "", "passing", "serfHealth")
    wait_for("the omission", lambda: diverged.address not in server.addresses(READERS), 90)


def change_at_random(dice, members):
    member = dice.choice(members)
    role = dice.choice(["primary", "replica", "replica"])
    status = dice.choice(["passing", "passing", "warning", "critical"])
    meta = dice.choice(
        [{}, {"patroni-readers": "stale"}, {"patroni-leader-key": member.prefix + "/leader"}]
    )

    dice.choice(
        [
            lambda: diverge(member),
            lambda: member.report("replica", **REPLICA),
            lambda: member.register(role, Meta=meta),
            lambda: member.register(role, Tags=[role.title(), "zone-a"]),
            lambda: write_check(member, "context deadline exceeded", status),
            lambda: write_check(member, "", status, "serfHealth"),
        ]
    )()


@pytest.mark.deep
@pytest.mark.parametrize("only_passing", [False, True])
def test_the_addresses_are_those_of_dns_in_random_states(dice, only_passing):
    dns = {"only_passing": only_passing, "udp_answer_limit": 8}
    with Site(1, {"ui": True, "dns_config": dns}) as site, Browser(site.servers[0]) as page:
        server = site.servers[0]
        wait_ties(server)
        members = list(healthy(server, "shop", proconsul={"max_replica_lag": "1s"}))
        members += [MemberRecords(server, "shop", number, ttl="600s") for number in (3, 4, 5)]
        unchecked = {"Service": "shop", "Tags": ["zone-a"]}
        members[0].write("catalog/register", Node="other", Address="10.0.0.9", Service=unchecked)
        visit(page, "services/shop")

        def agrees():
            tags = server.get_json("/v1/catalog/services?stored-tags")["shop"]
            names = ["shop.service.consul"] + [tag + ".shop.service.consul" for tag in tags]
            return shown_addresses(page) == {name: sorted(server.addresses(name)) for name in names}

        for step in range(45):
            if step % 15 == 0:
                fail_over_at_random(dice, members)
            else:
                change_at_random(dice, members)
                change_at_random(dice, members)
            wait_for("the answers of DNS in step %d" % step, agrees, 60)
        assert not page.faults()


def test_locks_begins_with_those_that_have_changed_hands(server):
    old, new = healthy(server, "moved", **SETTINGS)
    old.expire()
    new.lead()
    same, _ = healthy(server, "regained", **SETTINGS)
    same.expire()
    same.start("primary")
    same.lead()
    healthy(server, "created", **SETTINGS)
    with Browser(server) as page:
        visit(page, "locks")
        page.sees("service/created/leader")
        scopes = re.findall(r"service/(\w+)/leader", page.texts("main")[0])
        assert scopes == ["moved", "regained", "created"]


def test_a_stopped_replica_is_shown_before_it_becomes_a_warning(server):
    for scope, listed in ("billing", ["pg2"]), ("shop", ["pg2", "pg3"]):
        healthy(server, scope, **SETTINGS)[0].own_fence(listed, delay_ms=300000, early=False)
    stopped = MemberRecords(server, "shop", 3)
    stopped.report("replica", **REPLICA)
    with Browser(server) as page:
        page.sees("The site is healthy")
        stopped.report("replica", "stopped")
        stopped.expire()
        (down,) = wait_for(
            "the notice", lambda: clusters(server)["service/shop/leader"].get("DownReplicas")
        )
        page.sees("pg3", ".clusters tbody tr:first-child .warning")
        for path in "overview", "clusters/service/shop/leader":
            page.visit(path)
            page.sees("the replica pg3 is down", ".problem")
            page.sees("a warning by %s UTC" % down["WarningAt"][:19].replace("T", " "), ".problem")
            assert page.texts(".problem:has(.notice) .runbook a") == ["replica-down"]
            assert "The site is healthy" not in page.texts("main")[0]
            page.picture("down-" + path[:8])
        assert page.texts("[data-head=Member]") == ["pg3", "pg1", "pg2"]
        assert not page.faults()


def add_instances(server, count):
    """Registers instances of web on one node. Only the last one has a check that warns."""
    server.call("PUT", "/v1/catalog/register", {"Node": "app", "Address": "10.0.1.1"})
    operations = []
    for name in ("web-%03d" % number for number in range(count)):
        check = {"Node": "app", "CheckID": "alive-" + name[4:], "ServiceID": name}
        service = {"ID": name, "Service": "web", "Port": 80}
        operations.append({"Service": {"Verb": "set", "Node": "app", "Service": service}})
        operations.append({"Check": {"Verb": "set", "Check": check | {"Status": "passing"}}})
    operations[-1]["Check"]["Check"].update(Status="warning", Output="<b>queue</b> is long")
    for at in range(0, len(operations), 100):
        server.call("PUT", "/v1/txn", operations[at : at + 100])


@pytest.mark.deep
def test_failures_come_first_and_the_search_finds_them(server):
    healthy(server, "shop", **SETTINGS)
    add_instances(server, 300)
    unchecked = {"ID": "cache(7)", "Service": "memcached"}
    server.call(
        "PUT", "/v1/catalog/register", {"Node": "zoo", "Address": "10.0.1.2", "Service": unchecked}
    )
    first = "section:has([data-head=Checks], [data-head=Check]) tbody tr:first-child"
    with Browser(server) as page:
        for path in "overview", "services", "services/web", "nodes", "nodes/app":
            page.visit(path)
            page.sees("<b>queue</b> is long", first)
            assert "The site is healthy" not in page.texts("main")[0]
            page.picture("warning-" + path.replace("/", "-"))
            for words in "web", "WEB-299", "warning", "<b>queue long":
                page.visit(path + "?q=" + words)
                page.sees("<b>queue</b> is long", first)
            page.fill("[type=search]", "absent")
            page.sees("Nothing here matches the search.")
            assert not page.texts(first)
        page.visit("overview?q=web-017")
        page.sees("alive-017", first)
        page.visit("services?q=Cache(7")
        page.sees("memcached", first)
        assert not page.texts("main b") and not page.faults()


@pytest.mark.deep
def test_names_and_times_are_complete(server):
    old, new = healthy(server, "shop", **SETTINGS)
    with Browser(server) as page:
        page.sees(READERS, ".clusters")
        assert page.texts(".clusters code") == ["master.shop.service.consul", READERS]
        page.open_cluster("shop")
        page.sees(READERS, "dd")
        old.expire()
        new.lead()
        (lost,) = server.get_json("/v1/operator/journal?kind=lock-lost&key=service/shop/leader")
        for zone, name in ("UTC", "UTC"), ("Asia/Kolkata", "UTC+05:30"):
            page.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": zone})
            visit(page, "locks/service/shop/leader")
            time = datetime.datetime.fromisoformat(lost["Time"]).astimezone(zoneinfo.ZoneInfo(zone))
            page.sees(time.strftime("%F %T ") + name, "article time")
            assert all(text.endswith(name) for text in page.texts("time"))
        for path in "locks/service/shop/leader", "locks":
            page.visit(path)
            page.sees("lock lost", ".legend")
            page.picture("legend-%d" % len(path))
        assert not page.faults()


def test_every_runbook_is_drawn_as_by_a_full_markdown_parser(server):
    docs = pathlib.Path(ROOT, "docs")
    others = docs / "reference/doctor.md", docs / "how-to/troubleshooting.md"
    paths = {path.stem: path for path in [*docs.glob("runbooks/*.md"), *others]}
    each = "return [...document.querySelectorAll('.manual %s')].map(one => one.%s)"
    links, targets = set(), set()

    def plain(markup):
        return html.unescape(re.sub(r"<[^>]*>", "", markup))

    with Browser(server) as page:
        for name, path in paths.items():
            wanted = MarkdownIt().enable("table").render(path.read_text())
            page.get(page.home + "ui/#/runbooks/" + name)
            wait_for(name, lambda: page.texts("h1") == [plain(wanted).splitlines()[0]], 60)
            page.execute_script(each % (":is(.hint, .elsewhere)", "remove()"))
            assert "".join(page.texts(".manual")[0].split()) == "".join(plain(wanted).split()), name
            commands = re.findall(r"(?s)<pre>(.*?)\n</code>", wanted)
            assert page.texts("pre") == [plain(one) for one in commands], name
            for tag in "h2", "ol", "li", "td", "strong":
                assert len(page.texts(".manual " + tag)) == wanted.count("<" + tag), (name, tag)
            links.update(page.execute_script(each % ("a", "hash")))
            anchors = page.execute_script(each % ("[data-anchor]", "dataset.anchor"))
            targets.update("#/runbooks/%s?at=%s" % (name, anchor) for anchor in anchors)
            targets.add("#/runbooks/" + name)
        assert len(links) >= len(paths) and not links - targets

        visit(page, "runbooks/doctor?at=patroni-unprotected")
        page.sees("patroni-unprotected", "h3[aria-current]")
        assert page.execute_script("return scrollY") > 0
        visit(page, "runbooks/missing")
        page.sees("There is no runbook of this name")
        visit(page, "runbooks/replica-down")
        page.sees("Repair")
        page.screen(1200, 1800)
        page.picture("runbook")
        page.screen(390, 844, "dark")
        page.picture("runbook-phone")
        assert not page.faults()


@pytest.mark.deep
def test_fifty_clusters_are_one_sortable_table_with_the_problems_first(server):
    # The failover comes first, because the journal ignores a sender of so many writes.
    old, new = healthy(server, "shop33", **SETTINGS)
    old.expire()
    new.lead()
    new.report("primary")
    new.register("primary")
    others = [healthy(server, "shop%d" % n, **SETTINGS) for n in range(50) if n != 33]
    others[7][1].report("replica", **REPLICA | {"xlog_location": 100 * MIB - 9000})
    first = ".clusters tbody tr:first-child"
    with Browser(server) as page:
        page.screen(1366, 768)
        page.sees("failover, ", first)
        assert len(page.texts(".clusters tbody tr")) == 50
        in_view = "return document.querySelector(arguments[0]).getBoundingClientRect().bottom < 768"
        for part in ".servers", "strong.critical", first:
            wait_for(part + " in view", lambda: page.execute_script(in_view, part), 60)
        page.sees("were audited at")  # The audit adds a finding for each cluster.
        assert page.execute_script("return document.body.scrollHeight") < 3300
        page.picture("fifty")
        for column, name in ("Replicas", "shop7"), ("Cluster", "shop0"), ("Cluster", "shop49"):
            # A click at a position could miss, because new findings move the table.
            button = page.find_element("xpath", "//th/button[starts-with(., '%s')]" % column)
            page.execute_script("arguments[0].click()", button)
            page.sees(name, first)
        page.screen(390, 844, "dark")
        page.picture("fifty-phone")
        page.screen(1366, 768)
        visit(page, "overview?q=shop33")
        page.open_cluster("shop33")
        page.sees("Patroni cluster shop33: critical", "h2")
        page.sees("pg1 -> pg2")
        page.sees("Runbook: former-primary")
        page.picture("cluster")
        page.click("Locks")
        page.sees("service/shop33/leader", "section.lock")
        assert page.execute_script("return document.body.scrollHeight") < 3000
        page.picture("fifty-locks")
        assert not page.faults()


@pytest.mark.deep
def test_keys_are_browsed_by_directory(server):
    for key in "app/", "app/name", "app/a%20%3F/deep", "top":
        server.store(key, "value of " + key)
    with Browser(server) as page:

        def lists(*names):
            wait_for(str(names), lambda: tuple(page.texts("td:first-child a")) == names, 90)

        page.click("Keys")
        lists("app/", "top")
        page.click("app/")
        lists("(the directory's own value)", "a ?/", "name")
        page.picture("keys")
        page.click("a ?/")
        lists("deep")
        page.click("app", ".breadcrumbs a")
        page.click("own value")
        page.sees("value of app/", "textarea")
        visit(page, "keys?q=deep")
        lists("app/a ?/deep")
        assert not page.faults()


@pytest.mark.deep
def test_six_visible_windows_all_stay_current(server):
    """The windows share six connections, which blocking queries would occupy on a quiet site."""
    healthy(server, "shop", **SETTINGS)
    longest = "return Math.max(...performance.getEntriesByType('resource').map(r => r.duration))"
    with Browser(server) as page:
        for _ in range(5):
            page.sees("Every cluster has a primary")
            page.switch_to.new_window("window")
            page.get(page.home)
        page.sees("Every cluster has a primary")
        healthy(server, "billing", **SETTINGS)
        for window in page.window_handles:
            page.switch_to.window(window)
            page.sees("billing", ".clusters")
            page.sees("were audited at")
            assert page.execute_script(longest) < 10000
