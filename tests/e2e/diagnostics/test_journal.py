"""Tests the journal API and the web UI. test_explain.py tests both with Patroni."""
import base64
import concurrent.futures
import datetime
import gzip
import json
import os

import pytest
from selenium.webdriver.common.keys import Keys

from harness import PATIENT, ROOT, Site, wait_for
from harness.acl import MASTER, grant, settings
from harness.topics.browser import Browser
from harness.topics.catalog import hold
from harness.topics.shims import preload_clock, set_host_clock


@pytest.fixture(name="one")
def start_one(request):
    with Site(
        1, {"ui_config": {"enabled": True}, **getattr(request, "param", {})}, acl=True
    ) as cluster:
        yield cluster.servers[0]


def journal(server, query="", token=None):
    status, _, text = server.request("GET", "/v1/operator/journal?" + query, token=token)
    assert status == 200, text
    return json.loads(text)


def recorded(server, query):
    return [
        (entry["Kind"] + " " + entry.get("Cause", "")).strip() for entry in journal(server, query)
    ]


def test_each_way_to_lose_a_lock_is_recorded(one):
    one.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": "n",
            "Address": "10.0.0.1",
            "Checks": [{"Name": name, "Status": "passing"} for name in "ab"],
        },
    )
    ways = [
        ("lock-released", [], lambda key, id: one.put(key, "", "?release=" + id)),
        ("lock-lost deleted", [], lambda key, id: one.request("DELETE", "/v1/kv/%s?recurse" % key)),
        (
            "lock-lost deleted",
            [],
            lambda key, id: one.request(
                "DELETE",
                "/v1/kv/%s?cas=%d" % (key, one.get_json("/v1/kv/" + key)[0]["ModifyIndex"]),
            ),
        ),
        (
            "lock-lost deleted",
            [],
            lambda key, id: one.call("PUT", "/v1/txn", [{"KV": {"Verb": "delete", "Key": key}}]),
        ),
        ("lock-lost destroyed", [], lambda key, id: one.call("PUT", "/v1/session/destroy/" + id)),
        (
            "lock-lost check-critical",
            ["a"],
            lambda key, id: one.call(
                "PUT",
                "/v1/catalog/register",
                {"Node": "n", "SkipNodeUpdate": True, "Check": {"Name": "a"}},
            ),
        ),
        (
            "lock-lost check-removed",
            ["b"],
            lambda key, id: one.call(
                "PUT", "/v1/catalog/deregister", {"Node": "n", "CheckID": "b"}
            ),
        ),
        (
            "lock-lost node-removed",
            [],
            lambda key, id: one.call("PUT", "/v1/catalog/deregister", {"Node": "n"}),
        ),
    ]
    for key, (expected, checks, lose) in zip("stuvwxyz", ways):
        session = hold(one, key, Node="n", NodeChecks=checks)
        undone = [{"KV": {"Verb": "delete", "Key": key}}, {"KV": {"Verb": "get", "Key": "missing"}}]
        assert one.request("PUT", "/v1/txn", json.dumps(undone))[0] == 409
        assert one.put(key, "again", "?acquire=" + session)
        lose(key, session)
        assert recorded(one, "key=" + key) == ["lock-acquired", expected]


def test_a_failed_acquisition_is_recorded_once_for_each_reason(one):
    first, second = hold(one, "k", LockDelay="60s"), hold(one, "other")
    for _ in range(2):
        assert not any(one.put("k", "", "?acquire=" + second) for _ in range(5))
        one.call("PUT", "/v1/session/destroy/" + first)
    assert recorded(one, "key=k&session=" + second) == [
        "lock-refused held",
        "lock-refused lock-delay",
    ]


def test_a_blocking_query_waits_for_a_matching_entry(one):
    session = hold(one, "k")
    (entry,) = journal(one, "key=k")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        waiting = pool.submit(recorded, one, "key=k&after=%(ID)d&index=%(Index)d" % entry)
        hold(one, "other")
        assert not concurrent.futures.wait([waiting], 0.3).done
        one.call("PUT", "/v1/session/destroy/" + session)
        assert waiting.result(30) == ["lock-lost destroyed"]
    assert journal(one, "key=k&since=%(Time)s&until=%(Time)s" % entry) == [entry]
    assert (
        recorded(one, "until=1h")
        == recorded(one, "node=nobody")
        == recorded(one, "after=18446744073709551615")
        == []
    )
    assert recorded(one, "service=CONSUL") == ["service-registered"]
    assert one.request("GET", "/v1/operator/journal?since=yesterday")[0] == 400


def test_the_journal_shows_only_what_the_token_may_read(one):
    hold(one, "open", Name="holder\x1b[2J\x9b")
    hold(one, "secret")
    hold(one, "open/" + "x" * 300)
    carol = grant(
        one,
        'key_prefix "open" { policy = "write" } session_prefix "" { policy = "read" }',
        Description="carol",
    )
    assert one.request("DELETE", "/v1/kv/open", token=carol)[0] == 200
    seen = journal(one, token=carol)
    assert {entry.get("Key") for entry in seen} == {None, "open"} and all(
        "Session" in entry for entry in seen
    )
    assert not {"Token", "Accessor", "Address"} & {name for entry in seen for name in entry}
    assert not journal(one, token=grant(one, 'key_prefix "" { policy = "read" }'))
    assert "403" in one.cli("explain", "secret", token=carol).stderr
    printed = one.cli("explain", "open").stdout
    assert "(carol)" in printed and carol not in printed and not set("\x1b\x9b") & set(printed)


def test_explain_accepts_a_scope(one):
    for key in ("service/pg/leader", "sites/pg/leader", "service/both/leader", "both"):
        hold(one, key)
    narrow = grant(
        one, 'key_prefix "service/pg/" { policy = "read" } session_prefix "" { policy = "read" }'
    )
    assert "acquired service/pg/leader" in one.cli("explain", "pg", token=narrow).stdout
    assert "acquired sites/pg/leader" in one.cli("explain", "sites/pg").stdout
    assert "acquired service/both/leader" in one.cli("explain", "both").stdout
    assert "acquired both" in one.cli("explain", "key", "both").stdout
    assert "no history of key other" in one.cli("explain", "other").stdout


def test_the_journal_lists_no_keys_without_list_permission():
    with Site(
        1, settings({"initial_management": MASTER, "agent": MASTER}, enable_key_list_policy=True)
    ) as cluster:
        one = cluster.servers[0]
        hold(one, "unlisted")
        reader = grant(
            one,
            " ".join(
                '%s_prefix "" { policy = "read" }' % kind for kind in ("key", "node", "session")
            ),
        )
        assert journal(one, "key=unlisted", reader)
        for path in ("operator/journal", "operator/explain/node/server-1", "internal/ui/locks"):
            assert [
                b"unlisted" in one.request("GET", "/v1/" + path, token=token)[2]
                for token in (MASTER, reader)
            ] == [True, False]


def test_a_busy_client_is_muted_but_its_lost_locks_are_recorded(one):
    session, busy = hold(one, "k"), hold(one, "busy")
    wait_for(
        "the muting",
        lambda: [
            one.put("busy", "", "?%s=%s" % (verb, busy)) for verb in ("release", "acquire") * 200
        ]
        and recorded(one, "kind=sender"),
        120,
    )
    hold(one, "unseen")
    one.call("PUT", "/v1/session/destroy/" + session)
    assert recorded(one, "key=k")[-1] == "lock-lost destroyed" and not recorded(one, "key=unseen")
    (span,) = one.get_json("/v1/operator/explain/key/unseen")["Spans"]
    assert span["Current"] and "From" not in span


def test_the_journal_is_replicated_and_survives_a_restore():
    with Site(3, {**PATIENT, "session_ttl_min": "1s"}) as cluster, Site(1) as other:
        leader = cluster.wait_leader()
        follower = next(server for server in cluster.servers if server is not leader)
        follower.call("PUT", "/v1/session/renew/" + hold(leader, "k", TTL="2s"))
        (lost,) = wait_for("the expiry", lambda: journal(leader, "kind=lock-lost"), 60)
        assert (lost["Cause"], lost["Server"]) == ("ttl-expired", follower.name) and lost[
            "Since"
        ] < lost["Time"]
        snapshot = leader.request("GET", "/v1/snapshot")[2]
        hold(leader, "later")
        for server in (leader, other.servers[0]):
            assert server.request("PUT", "/v1/snapshot", snapshot)[0] == 200
            assert recorded(server, "key=k") == [
                "lock-acquired",
                "lock-lost ttl-expired",
            ] and recorded(server, "kind=state")
        assert recorded(leader, "key=later") == ["lock-acquired"]
        follower.kill()
        follower.start()
        wait_for("equal journals", lambda: journal(follower, "stale") == journal(leader), 60)


@pytest.mark.deep
def test_a_snapshot_in_consuls_format_has_no_journal(one):
    one.call("PUT", "/v1/session/destroy/" + hold(one, "k"))
    with Site(1, acl=True) as other:
        for query, entries in (("?format=consul", 0), ("", 2)):
            snapshot = one.request("GET", "/v1/snapshot" + query)[2]
            assert other.servers[0].request("PUT", "/v1/snapshot", snapshot)[0] == 200
            assert len(journal(other.servers[0], "key=k")) == entries


@pytest.mark.deep
def test_elections_and_changes_of_the_servers_are_recorded():
    with Site(3, PATIENT) as cluster:

        def expect(cause, old):
            server = cluster.others(old)[0]

            def last_election():
                entry = journal(server, "kind=leader-elected")[-1]
                return entry.get("Cause"), entry.get("Detail")

            wait_for("an election after " + cause, lambda: last_election() == (cause, old.name))

        old = cluster.wait_leader()
        old.call("PUT", "/v1/operator/raft/transfer-leader")
        expect("handed-over", old)
        old = cluster.wait_leader()
        old.pause()
        expect("silence", old)
        old.resume()
        old = cluster.wait_leader()
        old.kill()
        expect("connection-lost", old)
        leader = cluster.wait_leader()
        leader.call("DELETE", "/v1/operator/raft/peer?id=" + old.node_id())
        wait_for("the removal", lambda: recorded(leader, "kind=servers-changed"))


def test_jumps_of_the_leaders_clock_are_recorded():
    with Site(3, PATIENT, prepare=preload_clock) as cluster:

        def jumps():
            for entry in journal(cluster.wait_leader(), "kind=clock-jumped"):
                time, since = map(datetime.datetime.fromisoformat, (entry["Time"], entry["Since"]))
                yield entry["Node"], round((time - since).total_seconds(), -2)

        old = cluster.wait_leader()
        assert not list(jumps())
        set_host_clock(old.host, -600)
        wait_for("the step", lambda: (old.name, -600) in jumps())

        # A follower learns the leader's clock from two reports, so an early handover shows nothing.
        def is_noticed_after_handover():
            if any(jump == 600 and name != old.name for name, jump in jumps()):
                return True
            leader = cluster.wait_leader()
            target = cluster.others(old)[0] if leader is old else old
            leader.request("PUT", "/v1/operator/raft/transfer-leader?id=" + target.node_id())

        wait_for("the difference", is_noticed_after_handover, 180, interval=8)


@pytest.mark.parametrize("form", [[], ["-format=consul"]])
def test_a_dry_run_of_a_restore_lists_the_locks_that_would_change_hands(one, tmp_path, form):
    path = str(tmp_path / "backup.snap")
    # This token cannot read keys or sessions.
    backup = "-token=" + grant(one, 'acl = "write"')
    old, gone, _ = (
        hold(one, key, Name=name)
        for key, name in [("moved", "pg1"), ("freed", "pg\x1b"), ("same", "pg3")]
    )
    assert one.cli("snapshot", "save", backup, *form, path).returncode == 0
    assert "No lock would change" in one.cli("snapshot", "restore", backup, "-dry-run", path).stdout
    for session in old, gone:
        one.call("PUT", "/v1/session/destroy/" + session)
    new, added = hold(one, "moved", Name="pg2"), hold(one, "added")
    assert "No lock would change" in one.cli("snapshot", "restore", backup, "-dry-run", path).stdout
    assert one.get_json("/v1/kv/moved")[0]["Session"] == new and not recorded(one, "kind=state")
    for arguments, error in [
        ([backup, __file__], "Error verifying snapshot"),
        (["-token=" + grant(one, 'operator = "read"'), path], "403"),
    ]:
        done = one.cli("snapshot", "restore", "-dry-run", *arguments)
        assert done.returncode == 1 and error in done.stderr and not done.stdout

    # Only during a migration does a site that has sessions lose them in a restore.
    assert one.call("PUT", "/v1/operator/takeover?cas=0&phase=standby") is True
    done = one.cli("snapshot", "restore", "-dry-run", path)
    acls, _, *rows, _ = done.stdout[done.stdout.index("The snapshot's tokens") :].splitlines()
    assert [" ".join(row.split()) for row in rows] == [
        "added session on server-1 (%.8s) nobody" % added,
        "moved pg2 on server-1 (%.8s) pg1 on server-1 (%.8s)" % (new, old),
        "freed nobody pg\\x1b on server-1 (%.8s)" % gone,
    ]
    assert done.returncode == 0 and "replace the site's" in acls


def test_an_agent_reports_that_it_is_back_after_a_restart():
    with Site(1) as cluster:
        agent, server = cluster.start_agent(), cluster.servers[0]
        assert "restarted" not in server.cli("explain", "node", agent.name).stdout
        agent.stop()
        agent.start()
        wait_for(
            "the note",
            lambda: "The agent on %s restarted." % agent.name
            in server.cli("explain", "node", agent.name).stdout,
            60,
        )


# --- web UI ---


def test_the_web_ui_is_small_and_served_at_the_configured_path():
    with Site(1, {"disable_journal": True}) as cluster:
        agent = cluster.start_agent({"ui": True, "ui_content_path": "/a/b"})
        assert cluster.servers[0].request("GET", "/ui/")[0] == 404
        assert (
            wait_for("the agent", lambda: agent.request("GET", "/"), 60)[1]["Location"]
            == agent.request("GET", "/a/b")[1]["Location"]
            == "/a/b/"
        )
        responses = [
            agent.request("GET", "/a/b/" + name)
            for name in os.listdir(os.path.join(ROOT, "server", "api", "ui"))
        ]
        assert all(
            status == 200 and "default-src 'none'" in headers["Content-Security-Policy"]
            for status, headers, _ in responses
        )
        assert sum(len(gzip.compress(body)) for _, _, body in responses) <= 150 * 1024
        assert "journal is empty" in cluster.servers[0].cli("explain", "k").stdout


def test_the_web_ui_handles_many_nodes_and_keys(one):
    operations = [
        {"KV": {"Verb": "set", "Key": "many/%d" % n, "Value": "b2xk", "Flags": 2**63 - 1}}
        for n in range(10000)
    ]
    for n in range(300):
        operations += [
            {"Node": {"Verb": "set", "Node": {"Node": "db-%d" % n, "Address": "10.0.0.1"}}}
        ]
        operations += [
            {
                "Check": {
                    "Verb": "set",
                    "Check": {"Node": "db-%d" % n, "CheckID": "c%d" % k, "Status": "passing"},
                }
            }
            for k in range(20)
        ]
    for at in range(0, len(operations), 64):
        one.call("PUT", "/v1/txn", operations[at : at + 64])
    # Large enough to be sent in several chunks.
    assert len({entry["ID"] for entry in journal(one, "kind=check")}) == 6000
    hold(one, "many/9999%20%3F%23", Name="<b>bold</b>")
    reader = grant(
        one,
        " ".join(
            '%s_prefix "" { policy = "read" }' % kind
            for kind in ("key", "node", "session", "service")
        ),
    )
    with Browser(one) as page:
        page.sees("Enter a token")
        page.sign_in(reader)
        page.click("Nodes")
        page.sees("100 of 301")
        one.call(
            "PUT",
            "/v1/catalog/register",
            {
                "Node": "db-299",
                "SkipNodeUpdate": True,
                "Check": {"Name": "c0", "Output": "<i>broken</i>"},
            },
        )
        page.click("db-299", "tr:first-child a")
        page.sees("<i>broken</i>", "article")
        one.call(
            "PUT",
            "/v1/catalog/register",
            {
                "Node": "db-299",
                "SkipNodeUpdate": True,
                "Check": {"Name": "c0", "Status": "warning"},
            },
        )
        page.sees("changed to warning", "article")
        page.click("Sessions")
        page.click("<b>bold</b>")
        page.sees("lock-acquired")
        page.click("many/9999 ?#")
        page.sees("Held by <b>bold</b>")
        page.click("Keys")
        page.sees("Keys", "h1")
        page.click("many/", "td a")
        page.sees("100 of 10,001")
        page.type("/", "9999")
        page.sees("<b>bold</b> on server-1")
        page.type(Keys.TAB, Keys.ENTER)
        page.sees("Read-only")
        assert "Save" not in page.texts("main")[0]
        page.sign_in(MASTER)
        page.sees("Save")
        page.click(selector="textarea")
        page.type(" änew", Keys.TAB, Keys.ENTER)
        page.sees("Saved.")
        (entry,) = one.get_json("/v1/kv/many/9999")
        assert (base64.b64decode(entry["Value"]).decode(), entry["Flags"]) == (
            "old änew",
            2**63 - 1,
        )
        page.click(selector="textarea")
        page.type(" mine")
        one.put("many/9999", "theirs")
        page.sees("Flags 0")
        page.click("Save")
        page.sees("Another client has modified the key")
        page.click("Discard")
        page.sees("theirs", "textarea")
        page.click("Delete")
        page.click("Delete", "dialog button")
        page.sees("This key does not exist")
        one.kill()
        page.sees("has not responded since")
        one.start()
        one.store("many/9999", "back")
        page.sees("back", "textarea")
        assert not page.faults()
