"""Tests in Chromium that the web UI announces each harmful change of a key, reports what has become
of it, and loses no text."""
import base64
import json
import urllib.parse

import pytest
from patroni.utils import parse_bool
from selenium.webdriver import ActionChains, Keys

from harness import PATIENT, Site, wait_for
from harness.acl import MASTER, grant, revoke
from harness.topics.browser import Browser
from harness.topics.patroni_records import healthy, wait_ties

pytestmark = pytest.mark.system

SETTINGS = {"loop_wait": 600, "ttl": 900, "synchronous_mode": True}
STATUS = "main [role=status]"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, PATIENT | {"ui": True}, acl=True) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


@pytest.fixture(name="browser", scope="module")
def start_browser(server):
    with Browser(server) as browser:
        yield browser


@pytest.fixture(name="page")
def sign_in(browser):
    browser.visit("runbooks")
    browser.sees("Handle an incident")
    browser.sign_in(MASTER)  # This also discards the previous test's unsaved text.
    yield browser
    assert not browser.faults()


def value_of(server, key):
    status, _, body = server.request("GET", "/v1/kv/%s?raw" % key)
    return body.decode() if status == 200 else None


def keys_of(server, prefix=""):
    return {key for key in server.get_json("/v1/kv/?keys") if key.startswith(prefix)}


def store(server, *keys):
    """Unlike /v1/kv/, a transaction accepts any name."""
    value = base64.b64encode(b"old").decode()
    operations = [{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys]
    for at in range(0, len(operations), 128):
        server.call("PUT", "/v1/txn", operations[at : at + 128])


def open_key(page, key):
    page.visit("keys/" + urllib.parse.quote(key))
    page.sees("Lock history")
    wait_for("the editor", lambda: page.find_element("tag name", "textarea").is_displayed(), 90)


def save(page, text):
    page.fill("textarea", text)
    page.click("Save", "main button")


def press(page, button):
    page.click(button, "dialog button")
    wait_for("the end of the question", lambda: not page.texts("dialog"))


def intercept(page, method, script):
    """Runs `script` around the page's next write with that method. It can call `send`."""
    page.execute_script(
        """const real = fetch;
        fetch = async (url, options) => {
          if (options?.method !== arguments[0]) return real(url, options);
          fetch = real;
          const send = () => real(url, options);
          %s
        }"""
        % script,
        method,
    )


def asks_before_leaving(page):
    """The driver would answer the browser's own question at once."""
    return not page.execute_script(
        "return dispatchEvent(new Event('beforeunload', { cancelable: true }))"
    )


def test_a_change_of_a_clusters_key_is_shown_first(server, page):
    healthy(server, "shop", **SETTINGS)
    key = "service/shop/config"
    open_key(page, key)
    for change, effect, row in (
        ({"synchronous_mode": False}, "replication off. Commits on the primary pg1", "true false"),
        ({"pause": "on"}, "does not fail over if the primary pg1 fails", '(none) "on"'),
        ({"ttl": "<b>1</b>"}, "belongs to the Patroni cluster shop", '900 "<b>1</b>"'),
    ):
        save(page, json.dumps(SETTINGS | change))
        page.sees(effect, "dialog")
        assert [one.split() for one in page.texts("dialog tbody tr")] == [[*change, *row.split()]]
        page.picture("question-" + next(iter(change)))
        press(page, "Cancel")
        assert json.loads(value_of(server, key)) == SETTINGS
    for text, refusal in ('{"ttl": 30,}', "not valid JSON"), ("[]", "must be a JSON object"):
        save(page, text)
        page.sees(refusal, STATUS)
        assert json.loads(value_of(server, key)) == SETTINGS
    page.picture("refused")
    save(page, '{"ttl": 30}')
    press(page, "Save")
    page.sees("Saved.", STATUS)
    assert value_of(server, key) == '{"ttl": 30}'

    open_key(page, "service/shop/leader")
    save(page, "pg2")
    page.sees("changes the name of the primary pg1", "dialog")
    press(page, "Cancel")
    page.click("Delete", "main button")
    page.sees("takes the leader lock from the primary pg1", "dialog")
    assert value_of(server, "service/shop/leader") == "pg1"
    press(page, "Delete")
    page.sees("Deleted.", STATUS)
    assert value_of(server, "service/shop/leader") is None


def rows_of(page, selector):
    return [" ".join(row.split()) for row in page.texts(selector + " tbody tr")]


def test_the_question_shows_the_parts_that_differ_and_their_effect(server, page):
    rules = ["hostssl shop application 10.1.%d.0/24 scram-sha-256" % n for n in range(45)]
    config = SETTINGS | {"postgresql": {"pg_hba": rules}}
    healthy(server, "hba", **config)
    open_key(page, "service/hba/config")
    save(page, json.dumps(config | {"postgresql": {"pg_hba": [*rules[1:], "local all all trust"]}}))
    page.sees("trust", "dialog")
    assert rows_of(page, "dialog") == [
        'postgresql.pg_hba, item 1 "%s" (none)' % rules[0],
        'postgresql.pg_hba, item 45 (none) "local all all trust"',
    ]
    page.picture("question-pg-hba")
    press(page, "Cancel")
    for key, text, effect in (
        ("config", json.dumps(config | {"standby_cluster": {"host": "a"}}), "standby"),
        ("config", json.dumps(config | {"ttl": "20s"}), "rejects"),
        ("initialize", "7000000000000000001", "Patroni exits"),
        ("sync", '{"leader": "pg1", "sync_standby": "pg9"}', "lose commits"),
    ):
        open_key(page, "service/hba/" + key)
        save(page, text)
        page.sees(effect, "dialog .warning")
        press(page, "Cancel")


def test_the_differences_of_random_texts_lead_from_one_to_the_other(page, dice):
    script = """const [pairs, done] = arguments;
        import("./diff.js").then(({ drawChange }) => done(pairs.map((pair) =>
          [...drawChange(...pair).tBodies[0].rows].map((row) =>
            [...row.cells].map((cell) => cell.textContent)))));"""

    def lines():
        return ["first", *dice.choices("abcd", k=dice.randint(1, 12))]

    pairs = [pair for pair in ((lines(), lines()) for _ in range(200)) if pair[0] != pair[1]]
    long = "x" * 5000
    texts = [["\n".join(one) for one in pair] for pair in pairs] + [[long + "a", long + "b"]]
    *tables, ((before, after),) = page.execute_async_script(script, texts)
    assert before.endswith("xa") and after.endswith("xb")
    for (old, new), rows in zip(pairs, tables, strict=True):
        for line, *cells in rows:
            removed, added = ([] if cell == "(none)" else cell.split("\n") for cell in cells)
            span = slice(int(line) - 1, int(line) - 1 + len(removed))
            assert old[span] == removed and not set(removed) & set(added)
            old[span] = added
        assert old == new


def test_a_mistake_with_an_ordinary_key_can_be_undone(server, page):
    def undo():
        page.click("Undo", "main button")

    def stored():
        (entry,) = server.get_json("/v1/kv/undo")
        return base64.b64decode(entry["Value"]), entry["Flags"]

    server.put("undo", "right", "?flags=7")
    open_key(page, "undo")
    save(page, "wrong")
    page.sees("Undo", "main button")
    page.picture("undo")
    open_key(page, "elsewhere")
    open_key(page, "undo")
    undo()
    page.sees("Restored.", STATUS)
    page.sees("right", "textarea")
    assert stored() == (b"right", 7)

    binary = b"\xff\r\n\x00", 2**64 - 1
    server.put("undo", binary[0], "?flags=%d" % binary[1])
    page.sees("The value is binary")
    page.click("Delete", "main button")
    press(page, "Delete")
    page.sees("This key does not exist.")
    undo()
    page.sees("Restored.", STATUS)
    assert stored() == binary

    # The undo must not destroy a later value of another client.
    server.put("undo", "right")
    page.sees("right", "textarea")
    save(page, "wrong")
    page.sees("Undo", "main button")
    intercept(page, "PUT", "await new Promise((go) => (window.resume = go)); return send()")
    undo()
    wait_for("the write", lambda: page.execute_script("return Boolean(window.resume)"), 90)
    server.put("undo", "theirs")
    page.execute_script("resume()")
    page.sees("Nothing was restored. Another client", STATUS)
    page.lacks("Undo", "main button")
    assert value_of(server, "undo") == "theirs"

    healthy(server, "final", **SETTINGS)
    open_key(page, "service/final/sync")
    save(page, "{}")
    press(page, "Save")
    page.sees("Modified at index")
    assert "Undo" not in page.texts("main")[0]


def test_a_conflict_shows_both_values_and_loses_neither(server, page):
    store(server, "both")
    open_key(page, "both")
    page.fill("textarea", "mine")
    server.put("both", "theirs")
    page.click("Save", "main button")
    page.sees("Nothing was saved. Another client has modified the key.", STATUS)
    assert rows_of(page, ".conflict") == ["theirs mine"] and page.texts("textarea") == ["mine"]
    page.picture("conflict")
    page.click("Replace it", "main button")
    page.sees("Saved.", STATUS)
    assert value_of(server, "both") == "mine"
    page.lacks("", ".conflict")
    server.put("both", "later")
    page.sees("later", "textarea")
    assert page.texts(STATUS) == ["Another client has modified the key after you."]


def test_a_draft_outlasts_its_token(server, page):
    store(server, "outlasts")
    token = grant(server, 'key_prefix "" { policy = "write" }')
    page.sign_in(token)
    open_key(page, "outlasts")
    page.fill("textarea", "an hour of work")
    revoke(server, token)
    page.sees("The token is no longer valid", "#identity")
    page.picture("token-expired")
    page.fill("#token", MASTER)
    page.type(Keys.ENTER)
    page.sees("Signed in as", "#identity")
    page.sees("Modified at index")
    page.click("Save", "main button")
    wait_for("the write", lambda: value_of(server, "outlasts") == "an hour of work", 90)


def test_a_new_key_is_created_in_the_open_directory(server, page):
    store(server, "fresh/old")
    page.visit("keys/fresh/")
    page.click("New key")
    page.picture("new-key")
    page.type("a b?#%", Keys.ENTER)
    page.sees("This key does not exist.")
    save(page, "value")
    page.sees("Saved.", STATUS)
    assert keys_of(server, "fresh/") == {"fresh/old", "fresh/a b?#%"}


def test_an_earlier_setting_is_shown_restored_and_erased(server, page):
    def restore(row):
        page.click("Restore", "article:nth-of-type(%d) button" % row)

    healthy(server, "past", **SETTINGS)
    key = "service/past/config"
    rules = 'key_prefix "service/past/" { policy = "%s" }'
    writer = grant(server, rules % "write", Description="<b>Ann</b>")
    for change in {"standby_cluster": {"host": "a"}}, {"ttl": 40}:
        server.call("PUT", "/v1/kv/" + key, SETTINGS | change, token=writer)
    open_key(page, key)
    page.sees("(current) from server-1 with the token “<b>Ann</b>”", "article")
    assert rows_of(page, "article:first-of-type") == [
        "ttl 900 40",
        'standby_cluster.host "a" (none)',
    ]
    page.picture("key-history")
    restore(2)
    page.sees("standby", "dialog .warning")
    server.store(key, json.dumps(SETTINGS | {"ttl": 50}))
    press(page, "Restore")
    page.sees("Nothing was restored. Another client", STATUS)
    page.sees("50", "article:first-of-type td")
    restore(4)
    press(page, "Restore")
    page.sees("Restored.", STATUS)
    assert json.loads(value_of(server, key)) == SETTINGS

    for identifier in "7000000000000000001", "7000000000000000002":
        server.store("service/past/initialize", identifier)
    open_key(page, "service/past/initialize")
    restore(2)
    page.sees("Patroni exits", "dialog .warning")
    press(page, "Cancel")

    page.sign_in(grant(server, rules % "read"))
    open_key(page, key)
    page.sees("standby_cluster", "article")
    assert not page.texts("article button") and "Erase" not in page.texts("main")[0]
    page.sign_in(writer)
    page.click("Erase history")
    press(page, "Erase")
    page.sees("The history is erased.", STATUS)
    page.lacks("standby_cluster", "main")
    assert len(server.get_json("/v1/operator/key-history/" + key)["Versions"]) == 1


def test_a_token_for_some_keys_causes_no_alarm(server, page):
    def is_calm():
        wait_for("no banner", lambda: page.texts("#trouble") == [""], 60)
        assert not page.texts("main .critical")

    store(server, "team/app/setting", "team/secret")
    page.visit("overview")
    page.sign_in(grant(server, 'key_prefix "team/app/" { policy = "write" }'))
    page.sees("Some data on this page is hidden from this token.")
    is_calm()
    page.picture("restricted")
    page.click("Keys")
    for name in "team/", "app/", "setting":
        page.sees(name, "td a")
        is_calm()
        page.click(name, "td a")
    page.sees("old", "textarea")
    is_calm()

    healthy(server, "veiled", **SETTINGS)
    page.sign_in(grant(server, 'key_prefix "" { policy = "read" }'))
    page.visit("clusters/service/veiled/leader")
    page.sees("hidden from this token", "dd .concealed")
    for column in "Node", "DNS":
        assert page.texts("[data-head=%s]" % column) == ["hidden from this token"] * 2
    is_calm()
    assert "10.0.0." not in page.texts("main")[0]
    page.picture("restricted-cluster")
    assert server.call("POST", "/v1/internal/ui/names", b"service/veiled/leader", token="") == []


def test_the_review_agrees_with_patronis_reading_of_random_values(server, dice):
    def review(key, text, token=None):
        status, _, body = server.request("POST", "/v1/internal/ui/review/" + key, text, token=token)
        assert status == 200, body
        return json.loads(body)

    def config():
        values = [True, False, "on", "OFF", "Yes", "false", 1, 0, None, "maybe"]
        names = dice.sample(["synchronous_mode", "pause", "ttl"], dice.randint(0, 3))
        return {name: dice.choice(values) for name in names}

    healthy(server, "random", **SETTINGS)
    for _ in range(100):
        old, new = config(), config()
        server.store("service/random/config", json.dumps(old))
        text = json.dumps(new, indent=dice.choice([None, 2]))
        effects = review("service/random/config", text)["Effects"]
        assert all("pg1" in effect["Summary"] for effect in effects)
        for name, word in ("synchronous_mode", "synchronous"), ("pause", "pause"):
            changes = bool(parse_bool(old.get(name))) != bool(parse_bool(new.get(name)))
            assert any(word in effect["Summary"] for effect in effects) == changes, (old, new)
        broken = dice.choice([text[: dice.randrange(1, len(text))], "\ufeff" + text, text + ","])
        for name in "config", "sync", "status", "history", "failover", "failsafe", "members/pg1":
            assert "Refusal" in review("service/random/" + name, broken.encode()), (name, broken)
        for key in "service/random/leader", "service/random/initialize", "app/config":
            assert "Refusal" not in review(key, broken.encode())
    costly = "[%s{}]" % ("{}," * 300000)
    assert server.request("POST", "/v1/internal/ui/review/service/random/sync", costly)[0] == 413
    assert review("app/large", costly) == {}
    # The name of the primary is the value of a key that this token may not read.
    narrow = grant(server, 'key "service/random/config" { policy = "write" }')
    server.store("service/random/config", "{}")
    (effect,) = review("service/random/config", '{"pause": true}', narrow)["Effects"]
    assert "pg1" not in effect["Summary"]


def test_the_outcome_is_that_of_the_latest_attempt(server, page):
    open_key(page, "attempts")
    save(page, "first")
    page.sees("Saved.", STATUS)
    # The test lets the time limits expire, so that it need not wait for them.
    page.execute_script(
        """const limits = [];
        const real = AbortSignal.timeout;
        AbortSignal.timeout = () => limits[limits.push(new AbortController()) - 1].signal;
        window.expire = () => {
          AbortSignal.timeout = real;
          for (const limit of limits) limit.abort(new DOMException("", "TimeoutError"));
        };"""
    )
    server.pause()
    try:
        save(page, "second")
        assert page.texts(STATUS) == ["Saving…"]
        page.execute_script("expire()")
        page.sees("Nothing was saved. No response has arrived", STATUS)
    finally:
        server.resume()
    assert value_of(server, "attempts") == "first"

    # The connection breaks, and the write arrives later.
    intercept(page, "PUT", "window.deliver = send; throw new TypeError()")
    page.click("Save", "main button")
    page.sees("The outcome is unknown", STATUS)
    page.picture("outcome-unknown")
    page.execute_script("deliver()")
    page.sees("Saved.", STATUS)
    save(page, "third")
    wait_for("the next write", lambda: value_of(server, "attempts") == "third")


def test_unsaved_text_is_kept_in_memory_until_the_sign_out(server, page):
    store(server, "draft")
    open_key(page, "draft")
    assert not asks_before_leaving(page)
    page.fill("textarea", "typed")
    page.click("Nodes")
    page.sees("server-1", "td")
    assert asks_before_leaving(page)
    assert "typed" not in page.execute_script(
        "return JSON.stringify([localStorage, sessionStorage, history.state, location, "
        "document.cookie])"
    )
    page.click("draft", "#drafts a")
    page.sees("typed", "textarea")

    intercept(page, "PUT", "await new Promise((go) => (window.go = go)); return send()")
    page.click("Save", "main button")
    wait_for("the write", lambda: page.execute_script("return Boolean(window.go)"))
    page.fill("textarea", "typed on")
    page.execute_script("go()")
    page.sees("Saved. Your later changes are not saved.", STATUS)
    page.sees("index %d." % server.get_json("/v1/kv/draft")[0]["ModifyIndex"])
    assert page.texts("textarea") == ["typed on"] and value_of(server, "draft") == "typed"
    page.click("Save", "main button")
    wait_for("the second write", lambda: value_of(server, "draft") == "typed on")

    page.fill("textarea", "a secret")
    page.click("Sign out")
    page.sees("discard the unsaved text?", "dialog")
    press(page, "Cancel")
    assert page.texts("textarea") == ["a secret"]
    page.sign_out()
    page.sees("This key does not exist, or the token may not read it.")
    assert not asks_before_leaving(page)
    page.sign_in(MASTER)
    page.sees("typed on", "textarea")


def test_a_double_click_writes_once(server, page):
    open_key(page, "double")
    button = page.find_element("xpath", "//button[.='Save']")
    writes = "return performance.getEntries().filter(one => one.name.includes('?cas=')).length"
    for number, click_twice in enumerate(
        (
            ActionChains(page).double_click(button).perform,
            lambda: page.execute_script("arguments[0].click(); arguments[0].click()", button),
        )
    ):
        page.fill("textarea", "value %d" % number)
        page.execute_script("performance.clearResourceTimings()")
        click_twice()
        page.sees("Saved.", STATUS)
        page.sees("index %d." % server.get_json("/v1/kv/double")[0]["ModifyIndex"])
        assert page.execute_script(writes) == 1 and page.texts(STATUS) == ["Saved."]


def test_no_key_is_written_under_another_name_or_reported_as_deleted(server, page):
    store(server, "x/y", "x//y")
    before = keys_of(server)
    for name in "/lead", "a//b":
        page.visit("keys/" + name)
        page.sees("a leading or a repeated slash", "#trouble")
        assert not page.find_element("tag name", "textarea").is_displayed()
    open_key(page, "nothing")
    page.click("Delete", "main button")
    page.sees("Nothing was deleted.", STATUS)
    assert keys_of(server) == before
    open_key(page, "x//y")
    save(page, "new")
    page.sees("Saved.", STATUS)
    assert (value_of(server, "x/y"), value_of(server, "x//y")) == ("old", "new")
    page.click("Delete", "main button")
    page.sees("new", "dialog td")
    server.call("DELETE", "/v1/kv/x//y")
    press(page, "Delete")
    page.sees("Nothing was deleted. Another client", STATUS)


def test_a_directory_loses_only_the_keys_that_the_question_counted(server, page, dice):
    def name():
        return "".join(dice.choices(["a", "b", "/", " ", "%2F", "?", "é", "<i>"], k=6))

    for directory in "one", "two/":
        stem = directory.rstrip("/")
        below = {stem + "/" + name() for _ in range(dice.randint(40, 200))}
        others = {stem + dice.choice("-.0a") + name() for _ in range(20)}
        store(server, *below, *others)
        page.visit("keys/" + directory)
        page.click("Delete", "main button")
        page.sees("Delete %d keys below %s/?" % (len(below), stem), "dialog")
        page.picture("question-directory")
        store(server, stem + "/later")
        press(page, "Delete")
        page.sees("Deleted %d keys." % len(below), STATUS)
        assert keys_of(server, stem) == others | {stem + "/later"}

    page.click("Delete directory")
    page.sees("Delete 1 key below", "dialog")
    server.store("two/later", "changed")
    press(page, "Delete")
    page.sees("Nothing was deleted. Another client", STATUS)
    store(server, *("long/%d" % number for number in range(5000)))
    assert len(server.get_json("/v1/internal/ui/directory/long/")) == 5000


def test_a_directory_with_keys_of_a_running_cluster_is_kept(server, page):
    primary, replica = healthy(server, "kept", **SETTINGS)
    primary.expire()
    before = keys_of(server, "service/")
    for directory in "service/", "service/kept", "service/kept/members/":
        page.visit("keys/" + directory)
        page.click("Delete", "main button")
        # The clusters of other tests are in service/ too, and the page names the first.
        name = "kept" if "kept" in directory else ""
        page.sees("holds keys of the running cluster " + name, STATUS)
    assert keys_of(server, "service/") == before
    replica.expire()
    page.visit("keys/service/kept/")
    page.click("Delete directory")
    page.sees("These Patroni clusters lose their keys: kept.", "dialog")
    replica.start("replica")  # This changes none of the counted keys.
    press(page, "Delete")
    page.sees("Nothing was deleted. service/kept/ holds keys of the running cluster", STATUS)
    replica.expire()
    page.click("Delete directory")
    press(page, "Delete")
    page.sees("Deleted 2 keys.", STATUS)


def test_a_directory_does_not_tell_whether_a_hidden_cluster_runs(server, page):
    members = healthy(server, "hidden", **SETTINGS)
    reader, writer = (
        grant(server, 'key_prefix "service/hidden/config" { policy = "%s" }' % policy)
        for policy in ("read", "write")
    )
    path = "/v1/internal/ui/directory/service/hidden/config"
    while_running = server.call("GET", path, token=writer)
    assert set(server.call("GET", path, token=reader)[0]) == {"Key", "ModifyIndex", "Locked"}
    for member in members:
        member.expire()
    assert server.call("GET", path, token=writer) == while_running

    rules = 'key_prefix "" { policy = "write" } key "service/hidden/leader" { policy = "deny" }'
    page.sign_in(grant(server, rules))
    page.visit("keys/service/hidden/")
    page.click("Delete directory")
    page.sees("the cluster hidden, which may be running", STATUS)


def test_nothing_is_saved_without_a_review(server, page):
    open_key(page, "unreviewed")
    intercept(page, "POST", "return new Response('', { status: 404 })")
    save(page, "text")
    page.sees("Nothing was saved. Upgrade the servers", STATUS)
    assert value_of(server, "unreviewed") is None


@pytest.mark.deep
def test_real_patroni_does_what_the_question_has_announced():
    with Site(1, PATIENT | {"ui": True}) as site:
        cluster = site.start_patroni(3)
        primary = cluster.wait_primary()
        with Browser(primary.agent) as page:
            open_key(page, "service/patroni/config")
            save(page, json.dumps(json.loads(cluster.key("config")) | {"synchronous_mode": False}))
            page.sees("replication off. Commits on the primary " + primary.name, "dialog")
            assert "sync" in primary.streaming()
            press(page, "Save")
            wait_for("the change", lambda: primary.streaming() == ["async", "async"], 120)

            page.click("Delete", "main button")
            page.sees("has written the configuration again", "dialog")
            press(page, "Delete")
            page.sees("Another client has modified the key after you.", STATUS)
            wait_for("the configuration", lambda: "loop_wait" in cluster.key("config"), 120)

            replica = next(member for member in cluster.members if member is not primary)
            page.visit("overview")
            replica.stop()
            page.sees("the replica %s is down" % replica.name, ".problem")
            page.picture("down-real")
            assert not page.faults()
