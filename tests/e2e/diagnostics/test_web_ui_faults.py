"""Opens every page of the web UI in Chromium, under each fault and on each kind of site."""
import re

import pytest

from harness import BINARY, PATIENT, Site, wait_for
from harness.acl import MASTER, grant, known, revoke, token_of
from harness.topics import releases, site_files
from harness.topics.browser import Browser
from harness.topics.federation import Federation
from harness.topics.patroni_records import MemberRecords, healthy, wait_ties

pytestmark = pytest.mark.system

SETTINGS = {"loop_wait": 600, "ttl": 900, "failsafe_mode": True}
HIDDEN = "does not exist, or the token may not read it."
NONE = "None visible to this token."
# Maps each page to what it shows of the cluster shop, and to what it says if the token is denied.
PAGES = {
    "overview": ("pg1", "does not have permission"),
    "clusters/service/shop/leader": ("Patroni cluster shop", HIDDEN),
    "locks?q=shop": ("service/shop/leader", NONE),
    "locks/service/shop/leader": ("shop-pg1", HIDDEN),
    "services?q=shop": ("master", NONE),
    "services/shop": ("10.0.0.1 port 5432", HIDDEN),
    "nodes?q=shop": ("shop-2", NONE),
    "nodes/shop-1": ("Services at 10.0.0.1", HIDDEN),
    "keys": ("service/", NONE),
    "keys/service/shop/": ("members/", NONE),
    "keys/service/shop/config": ("Modified at index", HIDDEN),
    "sessions?q=shop": ("shop-pg2", NONE),
    "sessions/{session}": ("shop-pg1", HIDDEN),
}
RUNBOOKS = {"runbooks": "Handle an incident", "runbooks/no-leader": "Repair"}
# What a page may say only if it has current data that the token may read.
CLAIMS = (
    "Every cluster has a primary|The site is healthy|No obstacle|may fail|One more server failure"
    "|force-leave|no healthy instances|not in the catalog|has ended|Not held|Failed to fetch"
)


def start_shop(server):
    """Creates the cluster that PAGES expects, and returns its primary's session."""
    wait_ties(server)
    return healthy(server, "shop", **SETTINGS)[0].session


def open_each(page, session):
    """Opens each page with data, and yields its two texts."""
    for path, texts in PAGES.items():
        print(path)
        page.visit(path.format(session=session))
        yield texts


def sees_no_banner(page):
    wait_for("no banner", lambda: page.texts("#trouble") == [""], 60)


def sees_every_page(page, session):
    for shown, _ in open_each(page, session):
        page.sees(shown, "main section")
        sees_no_banner(page)
        assert page.execute_script("return document.documentElement.scrollWidth <= innerWidth")
    opens_runbooks(page)
    assert not page.faults()


def opens_runbooks(page):
    for path, text in RUNBOOKS.items():
        page.visit(path)
        page.sees(text, ".manual")


def claims_nothing(page):
    assert not re.findall(CLAIMS, page.texts("body")[0]) and not page.texts(".passing")


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(3, {"ui": True}, acl=True) as site:
        site.session = start_shop(site.servers[0])
        site.start_agent()
        yield site


@pytest.fixture(name="browser", scope="module")
def start_browser(site):
    with Browser(site.agents[0]) as browser:
        yield browser


@pytest.fixture(name="page")
def sign_in(browser):
    browser.visit("overview")
    browser.sign_in(MASTER)
    browser.sees("Every cluster has a primary")
    yield browser
    assert not browser.faults()


def deny(site, page):
    page.sign_in(grant(site.servers[0], 'key "other" { policy = "read" }'))
    return lambda: page.sign_in(MASTER)


def freeze_agent(site, _):
    site.agents[0].pause()
    return site.agents[0].resume


def stop_majority(site, _):
    leader = site.wait_leader()
    stopped = [leader, next(server for server in site.servers if server is not leader)]
    for server in stopped:
        server.kill()
    return lambda: [server.start() for server in stopped]


def is_denied(page, _, denial):
    page.sees(denial, "main")


def names_agent(page, *_):
    page.sees("The agent agent-100 at %s has not responded since 2" % page.home[7:-1], "#trouble")
    page.sees("The present state is unknown", ".age")


def lacks_leader(page, shown, _):
    page.sees("no contact with a leader", "#trouble")
    page.sees(shown, "main section")
    page.sees("The present state is unknown", ".age")


# Each function causes the fault and returns its repair. The second one checks a page.
FAULTS = {
    "denied": (deny, is_denied),
    "frozen-agent": (freeze_agent, names_agent),
    "no-leader": (stop_majority, lacks_leader),
}


@pytest.mark.deep
@pytest.mark.parametrize("fault", FAULTS)
def test_every_page_explains_a_fault_and_recovers(site, page, fault):
    cause, check = FAULTS[fault]
    repair = cause(site, page)
    try:
        check(page, *PAGES["overview"])  # It has been open since before the fault.
        claims_nothing(page)
        page.picture("fault-" + fault)
        for texts in open_each(page, site.session):
            check(page, *texts)
            claims_nothing(page)
        opens_runbooks(page)
        page.visit("overview")
    finally:
        repair()
    page.sees("Every cluster has a primary")
    sees_every_page(page, site.session)


@pytest.mark.deep
def test_every_open_page_withdraws_its_claims_when_the_agent_freezes(site, page):
    for shown, _ in open_each(page, site.session):
        page.sees(shown, "main section")
        resume = freeze_agent(site, page)
        try:
            names_agent(page)
            claims_nothing(page)
        finally:
            resume()
        sees_no_banner(page)


def test_no_frame_claims_a_quorum_that_has_just_been_lost(site, page):
    leader = site.wait_leader()
    followers = [server for server in site.servers if server is not leader]
    record = """window.drawn = new Set();
        const main = document.querySelector("main");
        new MutationObserver(() => drawn.add(main.innerText)).observe(main, {
          subtree: true, childList: true, characterData: true });"""
    page.sees("1 may fail")
    page.execute_script(record)
    for server in followers:
        server.kill()
    try:
        page.sees("Servers: 1 of 3")
        page.sees("no leader", "main")
        claims_nothing(page)
        page.picture("majority")
    finally:
        for server in followers:
            server.start()
    lost = [text for text in page.execute_script("return [...drawn]") if "Servers: 1 of" in text]
    assert lost and not re.findall(CLAIMS, "".join(lost))


@pytest.mark.deep
def test_every_page_says_what_the_command_says_without_a_quorum():
    def words(text):
        return " ".join(text.replace("`", "").split())

    def shows_advice():
        """The agent's error, and with it the advice, changes as it notices the failures."""
        advice = re.search(r"(?s)The agent is running.*?no-server`", agent.cli("status").stderr)
        return advice and words(advice[0]) in words(page.texts("main")[0])

    with Site(5, {"ui": True}) as site:
        agent = site.start_agent()
        start_shop(site.servers[0])
        with Browser(agent) as page:
            for server in site.servers:
                server.kill()
            page.visit("keys")
            page.sees("Site dc1: unknown", "h2")
            wait_for("the command's advice", shows_advice, 120)
            page.sees("Servers in gossip: server-")
            page.picture("no-servers")
            assert page.texts(".problem a") == ["proconsul runbook no-server"]

            for server in site.servers[:2]:
                server.start()
            for path in "nodes", "overview":
                page.visit(path)
                page.sees("Site dc1: critical", "h2")
                page.sees("Servers: 2 of 5 up")
                page.sees("no-leader", ".problem:has(.critical) .runbook a")
                claims_nothing(page)
                page.picture("minority-" + path)
            assert agent.cli("status").returncode == 2
            assert not page.faults()


def test_no_error_outlasts_a_restart_of_the_agent(site, page):
    site.agents[0].stop()
    try:
        page.execute_script("document.querySelector('section > p > button')?.click()")  # Audit now
        names_agent(page)
        page.click("agent-down", "#trouble a")
        page.sees("The agent does not start", "h1")
        page.visit("overview")
    finally:
        site.agents[0].start()
    page.sees("were audited at")
    page.sees("Every cluster has a primary")
    wait_for("no error", lambda: "audit failed" not in page.texts("main")[0], 60)
    sees_no_banner(page)


def test_a_hidden_name_looks_like_a_missing_one(site, page):
    def current_text():
        (text,) = page.texts("body")
        return not re.search("The present state is unknown|Error reading the status", text) and text

    page.sign_in(grant(site.servers[0], 'key_prefix "" { policy = "read" }'))
    for path, hidden, missing in (
        ("services/", "shop", "none"),
        ("nodes/", "shop-1", "none-1"),
        ("sessions/", site.session, "00000000-0000-0000-0000-000000000001"),
    ):
        texts = set()
        for name in hidden, missing:
            page.visit(path + name)
            page.sees(HIDDEN, "main")
            page.sees("Some data on this page is hidden")
            texts.add(wait_for("current data", current_text, 60).replace(name, "NAME"))
        assert len(texts) == 1
    page.visit("locks/service/shop/leader")
    page.sees("Held by", "section.lock")


def test_signing_in_and_out(site, page):
    server = site.servers[0]
    token = grant(server, 'node_prefix "" { policy = "read" }', Description="<i>Ann</i>")
    page.visit("nodes")
    page.click("Sign out")
    for wrong, message in (
        ("wrong", "The servers do not know this token"),
        ("“%s”" % token, "That is not a token"),
        (token_of(server, token)["AccessorID"], "accessor ID instead of the secret"),
    ):
        page.fill("#token", wrong)
        page.click("Sign in")
        page.sees(message, "#login-notice")
        assert page.execute_script("return sessionStorage.length") == 0
    page.picture("wrong-token")
    page.sign_in("\ufeff %s " % token)
    page.refresh()
    page.sees("Signed in as <i>Ann</i>")
    page.sees("shop-1", "td")
    page.click("Sign out")
    assert "shop-1" not in page.texts("main")[0]
    page.refresh()
    page.sees(NONE)
    assert page.texts("#token") == [""] and "Ann" not in page.texts("header")[0]
    page.sign_in(token)
    revoke(server, token)
    page.sees("The servers do not know this token", "#trouble")


@pytest.mark.deep
def test_every_page_of_a_generated_site_over_tls():
    site = Site(1, PATIENT | {"ui": True})
    path = site_files.create(site, "-database server-1 -scope shop")
    with site:
        server = site.servers[0]
        wait_for("the management token", lambda: known(server, site.token))
        session = start_shop(server)
        with Browser(server, 8501, "https") as page:
            page.sign_in((path / "monitoring.token").read_text().strip())
            page.sees("were audited at")
            page.picture("generated")
            sees_every_page(page, session)
            page.visit("keys/service/shop/config")
            page.sees("Read-only")


@pytest.mark.deep
def test_every_page_of_another_datacenter():
    with Federation({"dc1": 1, "dc2": 1}, extra={"ui": True}, links=False) as sites:
        near, far = sites.servers()
        session = start_shop(far)
        with Browser(near) as page:
            page.click("dc2", "#datacenters option")
            page.sees("master.shop.service.dc2.consul 10.0.0.1")
            sees_every_page(page, session)
            page.visit("keys/service/shop/config")
            page.sees("loop_wait", "textarea")
            page.fill("textarea", '{"pause": true}')
            page.click("Save", "main button")
            page.sees("the primary pg1", "dialog")
            page.click("Save", "dialog button")
            page.sees("Saved.")
            assert far.get_json("/v1/kv/service/shop/config?raw") == {"pause": True}
            assert near.get_json("/v1/kv/?keys") == []
            page.visit("overview")
            page.sees("shop", ".clusters")
            far.pause()
            try:
                page.sees("The present state is unknown", ".age")
                page.sees("Retrying.", "#trouble")  # The page's own agent is not to blame.
                page.picture("remote-frozen")
                claims_nothing(page)
            finally:
                far.resume()


@pytest.mark.deep
def test_every_page_with_200_clusters():
    with Site(1, PATIENT | {"ui": True}) as site:
        server = site.servers[0]
        session = start_shop(server)
        for number in range(198):
            healthy(server, "tenant%03d" % number, **SETTINGS)
        MemberRecords(server, "zulu", 1)
        with Browser(server) as page:
            page.sees("100 of 200")
            page.sees("zulu", ".clusters tbody tr:first-child")
            page.picture("two-hundred")
            page.fill("[type=search]", "replica.tenant197")
            wait_for("the search", lambda: page.texts(".clusters a") == ["tenant197"], 60)
            sees_every_page(page, session)
            page.visit("keys/service/")
            page.click("Delete directory")
            page.sees("holds keys of the running cluster")


@pytest.mark.deep
@releases.each_release
def test_the_servers_of_an_earlier_release_show_every_page(release):
    with Site(1, PATIENT | {"ui": True}, release.program()) as site:
        session = start_shop(site.servers[0])
        site.binary = BINARY
        with Browser(site.start_agent()) as page:
            sees_every_page(page, session)
