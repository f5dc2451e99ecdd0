"""Tests in Chromium what the web UI shows during an outage, on a large site and in many windows."""
import pytest

from harness import Site, wait_for
from harness.topics.browser import Browser
from harness.topics.patroni_records import MIB, REPLICA, healthy, wait_ties

pytestmark = pytest.mark.system

SETTINGS = {"loop_wait": 600, "ttl": 900, "failsafe_mode": True}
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
        assert not page.faults()


@pytest.mark.deep
def test_a_server_without_a_leader_shows_nothing_green():
    with Site(3, {"ui": True}) as site:
        leader = site.wait_leader()
        for scope in "billing", "search", "shop":
            healthy(leader, scope, **SETTINGS)
        last, other = [server for server in site.servers if server is not leader]
        with Browser(last) as page:
            page.sees("The site is healthy")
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
        assert page.execute_script("return document.body.scrollHeight") < 3000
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
        page.sees("Runbook: docs/runbooks/former-primary.md")
        page.picture("cluster")
        assert not page.faults()


@pytest.mark.deep
def test_keys_are_browsed_by_folder(server):
    for key in "app/", "app/name", "app/a%20%3F/deep", "top":
        server.store(key, "value of " + key)
    with Browser(server) as page:

        def lists(*names):
            wait_for(str(names), lambda: tuple(page.texts("td:first-child a")) == names, 90)

        page.click("Keys")
        lists("app/", "top")
        page.click("app/")
        lists("(the folder's own value)", "a ?/", "name")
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
            page.sees("The site is healthy")
            assert page.execute_script(longest) < 10000
