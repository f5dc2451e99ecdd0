"""Tests in Chromium that the web UI's pages are current and complete, and that the search and the
keyboard work. The tests share one site and one browser."""
import datetime
import re
import urllib.parse
import zoneinfo

import pytest
from selenium.webdriver import Keys

from harness import PATIENT, Site, wait_for
from harness.topics.browser import Browser
from harness.topics.patroni_records import (
    LEADER,
    REPLICA,
    MemberRecords,
    clusters,
    healthy,
    incidents,
    wait_ties,
    write_check,
)

pytestmark = pytest.mark.system

SETTINGS = {"loop_wait": 600, "ttl": 900, "failsafe_mode": True}
IN_VIEW = """const element = document.querySelector(arguments[0]) ?? document.activeElement;
    const { top, bottom } = element.getBoundingClientRect();
    const banner = document.getElementById("trouble");
    return top >= banner.offsetHeight - 1 && bottom <= innerHeight + 1"""


@pytest.fixture(name="server", scope="module")
def start_server():
    config = {"ui": True, "dns_config": {"udp_answer_limit": 8}}
    with Site(1, PATIENT | config) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


@pytest.fixture(name="browser", scope="module")
def start_browser(server):
    with Browser(server) as browser:
        yield browser


@pytest.fixture(name="page")
def empty_site(server, browser):
    browser.get("about:blank")
    for node in server.get_json("/v1/catalog/nodes"):
        if node["Node"] != server.name:
            server.call("PUT", "/v1/catalog/deregister", {"Node": node["Node"]})
    server.call("DELETE", "/v1/kv/?recurse")
    browser.get(browser.home + "ui/#/runbooks")
    browser.sees("Handle an incident")
    yield browser
    assert not browser.faults()


def hold_requests(page, part):
    """Makes the page's requests whose address contains `part` wait until it calls `release()`."""
    page.execute_script(
        """const real = fetch;
        const { promise, resolve } = Promise.withResolvers();
        window.release = resolve;
        fetch = async (url, options) => {
          if (url.includes(arguments[0])) await promise;
          return real(url, options);
        };""",
        part,
    )


def test_each_part_appears_when_its_own_data_arrives(server, page):
    def shows(text):
        wait_for(text, lambda: text in page.texts("main")[0], 90)

    healthy(server, "parts", **SETTINGS)
    hold_requests(page, "operator/journal")
    page.visit("overview")
    shows("master.parts")
    shows("Applied index")
    assert "Locks lost" not in page.texts("main")[0]
    page.execute_script("release()")
    page.sees("Locks lost")

    hold_requests(page, "operator/explain")
    page.visit("clusters/service/parts/leader")
    shows("Lock holder")
    assert "History" not in page.texts("h2")
    page.execute_script("release()")
    page.sees("History", "h2")


def test_every_name_is_listed_with_the_addresses_in_dns(server, page):
    def agrees(*names):
        shown = {row.split()[0]: re.findall(r"10\.0\.0\.\d+", row) for row in page.texts(".lookup")}
        names = [name + ".service.consul" for name in names]
        return shown == {name: sorted(server.addresses(name)) for name in names}

    def sees_all(*tags):
        principal = "master.names", "replica.names", "db-replica"
        page.visit("overview")
        wait_for("the principal names", lambda: agrees(*principal), 90)
        page.picture("names-%d" % len(tags))
        page.visit("clusters/service/names/leader")
        more = ["names"] + [tag + ".names" for tag in tags]
        wait_for("all names", lambda: agrees(*principal, *more), 90)

    primary, second = healthy(server, "names", **SETTINGS)
    third = MemberRecords(server, "names", 3)
    third.report("replica", **REPLICA)
    third.register("replica", Tags=["replica", "zone-a"])
    readers = {"Service": "db-replica", "ID": "db-replica", "Tags": []}
    readers["Meta"] = {"patroni-readers": "stale"}
    primary.register("", "HTTP GET http://127.0.0.1:8008/replica: 503 Output: {}", **readers)
    for replica in second, third:
        replica.register("", **readers)
    sees_all("primary", "zone-a")
    page.sees("db-replica.service.consul 10.0.0.2, 10.0.0.3")
    page.picture("names-cluster")

    for replica in second, third:
        replica.expire()
        replica.write("catalog/deregister", Node=replica.node)
    sees_all("primary")
    for name in "replica.names", "db-replica":
        page.sees(name + ".service.consul does not resolve")


def test_nothing_on_a_failed_host_is_green(server, page):
    primary, _ = healthy(server, "dead", **SETTINGS)
    page.visit("clusters/service/dead/leader")
    page.sees("primary, running", "td .passing")
    write_check(primary, "Agent not live or unreachable", "critical", "serfHealth")
    page.sees("not responding", "tbody tr:first-child")
    wait_for("no green primary", lambda: not page.texts(".passing"), 90)
    page.picture("dead-primary")
    page.visit("overview")
    page.sees("dead", ".clusters a")
    wait_for("no green cluster", lambda: not page.texts(".clusters .passing"), 90)
    for path in "nodes?q=dead-1", "nodes/dead-1", "services/dead?q=dead-1":
        page.visit(path)
        page.sees("", "td .unknown")
        assert not page.texts("td .passing")


@pytest.mark.deep
def test_a_repaired_finding_of_doctor_ends_by_itself(server, page):
    finding = ".problem:has(.note)"
    primary, _ = healthy(server, "examined", **SETTINGS | {"ttl": 20, "retry_timeout": 30})
    page.visit("overview")

    def is_reported():
        page.execute_script("document.querySelector('section > p > button')?.click()")
        return any("retry_timeout" in text for text in page.texts(finding))

    wait_for("the finding", is_reported, 120)
    page.sees("The audit saw this ", finding)
    page.picture("examined")
    primary.write("kv/service/examined/config", **SETTINGS)
    wait_for("its end", lambda: not any("retry_timeout" in one for one in page.texts(finding)), 240)


def hold_locks(server, name, keys):
    session = server.call("PUT", "/v1/session/create", {"Name": name, "Checks": []})["ID"]
    for key in keys:
        assert server.put(key, "", "?acquire=" + session)
    return session


def test_a_search_is_only_text_and_keeps_the_address(server, page, dice):
    _, replica = healthy(server, "found", **SETTINGS)
    replica.register("replica", '{"state":"stopped"}')
    page.visit("services?q=" + urllib.parse.quote('"state":"stopped"'))
    page.sees("found", "td a")
    # Only the server's filter finds an instance without a check.
    for _ in range(2):
        name = "".join(dice.sample('"\\/`()[]*É%&#+X', 15))
        replica.write(
            "catalog/register",
            Node=replica.node,
            SkipNodeUpdate=True,
            Service={"Service": "odd", "ID": name},
        )
        page.visit("services?q=" + urllib.parse.quote(name, safe=""))
        page.sees("odd", "td a")
    healthy(server, 'quo"te', **SETTINGS)
    page.visit("clusters/service/quo%22te/leader")
    page.sees('Patroni cluster quo"te', "h2")

    hold_locks(server, "cron", ["jobs/nightly"])
    for path, found in (
        ("sessions?q=jobs/nightly", "cron"),
        ("locks?q=service/found/members/pg2", "service/found/leader"),
        ("keys/jobs/?q=jobs/nightly", "nightly"),
    ):
        page.visit(path)
        page.sees(found, "section a")

    page.get(page.home + "ui/?dc=dc1&more=1")
    page.fill("[type=search]", "found")
    address = page.home + "ui/?dc=dc1&more=1#/overview?q=found"
    wait_for("the search in the address", lambda: page.current_url == address, 90)


def test_long_lists_are_counted_and_failures_come_first(server, page):
    session = hold_locks(server, "many", ["many/%02d" % number for number in range(25)])
    page.visit("sessions?q=many")
    page.sees("and 5 more", "td")
    page.visit("sessions/" + session)
    page.sees("25 locks", "td")
    assert len(page.texts("section > div > a")) == 25

    for number in range(30):
        name = "web-%02d" % number
        check = {"Name": name, "ServiceID": name, "Output": "output of " + name}
        check["Status"] = "critical" if number == 29 else "passing"
        service = {"Service": "web", "ID": name, "Tags": ["a", "b", "c"]}
        body = {"Node": "app", "Address": "10.0.1.1", "Service": service, "Check": check}
        server.call("PUT", "/v1/catalog/register", body)
    page.visit("services/web")
    page.sees("Failing instances: 1 of 30", "h2")
    page.sees("and 21 more", "[data-head=Answer]")
    assert page.texts("[data-head=Output]") == ["output of web-29"]
    wait_for("the failure in view", lambda: page.execute_script(IN_VIEW, "[data-head=Output]"), 90)
    page.picture("failing-instance")


def test_the_focus_stays_and_is_visible_when_a_problem_appears(server, page):
    def focus(selector):
        page.type(Keys.TAB)  # The browser then takes the focus for that of the keyboard.
        page.execute_script(
            "document.querySelector(arguments[0]).focus();"
            "document.activeElement.scrollIntoView({ block: 'center' })",
            selector,
        )

    def keeps(target):
        assert page.execute_script("return document.activeElement.hash") == target
        assert page.execute_script(IN_VIEW, None)

    healthy(server, "first", **SETTINGS)
    primary, _ = healthy(server, "second", **SETTINGS)
    page.screen(1200, 400)
    try:
        page.visit("overview")
        page.sees("second", ".clusters a")
        target = "#/clusters/service/first/leader"
        focus(".clusters a[href='%s']" % target)
        primary.register("primary", "connection refused")
        page.sees("second", ".clusters tbody tr:first-child")
        page.sees("connection refused", "td")
        keeps(target)

        page.execute_script(
            "document.activeElement.scrollIntoView({ block: 'start' });"
            "fetch = () => Promise.reject(new TypeError())"
        )
        page.sees("has not responded since", "#trouble")
        keeps(target)
        page.picture("focus")
    finally:
        page.screen(1200, 800)


def test_every_time_is_in_the_browsers_zone(server, page):
    def down():
        return clusters(server)["service/zoned/leader"].get("DownReplicas")

    def shows_due_time():
        """The time moves when the server learns that the replica was stopped on purpose."""
        due = datetime.datetime.fromisoformat(wait_for("the notice", down)[0]["WarningAt"])
        local = due.astimezone(zoneinfo.ZoneInfo("Asia/Kolkata"))
        return local.strftime("a warning by %F %T UTC+05:30") in "".join(page.texts(".problem"))

    healthy(server, "zoned", **SETTINGS)
    stopped = MemberRecords(server, "zoned", 3)
    stopped.report("replica", **REPLICA)
    assert not down()
    stopped.report("replica", "stopped")
    stopped.expire()
    page.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kolkata"})
    try:
        page.refresh()
        page.sees("Handle an incident")
        page.visit("clusters/service/zoned/leader")
        wait_for("the time of the warning", shows_due_time, 90)
        page.sees("History", "h2")
        times = re.findall(r"\d\d:\d\d:\d\d\S*(?: UTC\S*\d)?", page.texts("main")[0])
        assert times and all(time.endswith(" UTC+05:30") for time in times), times
    finally:
        page.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})


def test_an_outage_is_shown_with_its_bounds(server, page):
    old, new = healthy(server, "bounded", **SETTINGS)
    old.expire()
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")

    def agrees():
        (incident,) = incidents(server, "bounded")
        return "MinSeconds" in incident and incident["Summary"] in page.texts(".event strong")

    page.visit("clusters/service/bounded/leader")
    wait_for("the incident", agrees, 90)
    page.picture("bounds")


@pytest.mark.deep
def test_the_warning_about_a_copy_of_a_database_can_be_dismissed(server, page):
    def is_reported():
        for member in primaries:
            member.write("session/renew/" + member.session)
        problems = clusters(server)["service/copy/leader"]["Problems"]
        return any(one["Status"] == "shared-system-id" for one in problems)

    primaries = [MemberRecords(server, name, 1, "primary", ttl="1h") for name in ("source", "copy")]
    for member in primaries:
        member.lead()
        member.report("primary", **LEADER)
        server.store(member.prefix + "/initialize", "7000000000000000001")
    wait_for("the warning", is_reported, 180, interval=1)
    page.visit("clusters/service/copy/leader")
    page.sees("shared-system-id", ".runbook a")
    page.picture("clone")
    page.execute_script("document.querySelector('button[data-path*=clone]').click()")
    page.sees("Is copy an intended copy", "dialog")
    page.click("Dismiss", "dialog button")
    page.lacks("system identifier", "main")
    assert "service/copy/clone-dismissed" in server.get_json("/v1/kv/?keys")
