"""Tests `proconsul status`, the summary of `proconsul explain`, and the metrics of each cluster."""
import concurrent.futures
import contextlib
import http.server
import json
import os
import pathlib
import pty
import re
import subprocess
import termios
import threading
import time

import pytest

from harness import BINARY, HTTP_PORT, Site, run_program, wait_for
from harness.topics import shims
from harness.topics.doctor import findings, finds
from harness.topics.names import record
from harness.topics.patroni_records import LEADER, MIB, REPLICA, MemberRecords, healthy, incidents

TELEMETRY = {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}


def pair(server, scope, node=None, **more):
    members = MemberRecords(server, scope, 1, "primary", **more), MemberRecords(
        server, scope, 2, **more
    )
    server.store(members[0].prefix + "/config", '{"ttl": 30}')
    for member in members if node else ():
        member.expire()
        member.write("catalog/deregister", Node=member.node)
        member.node, role = node, "primary" if member is members[0] else "replica"
        member.start(role)
        member.register(role)
    members[0].lead()
    return members


def promote(member):
    member.lead()
    member.report("primary")
    member.register("primary")


def step_down(member, switchover):
    """Releases the lock as Patroni does, from the member's own node."""
    server, key = member.server, "/v1/kv/%s/leader" % member.prefix
    server.store(
        member.prefix + "/failover", json.dumps({"leader": member.name} if switchover else {})
    )
    server.request("DELETE", "%s?cas=%d" % (key, server.get_json(key)[0]["ModifyIndex"]))
    member.report("replica")
    member.register("replica")


def screen(server, status, *words, **more):
    done = server.cli("status", *words, **more)
    assert done.returncode == status, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def on_terminal(server, words, columns=80):
    """Returns the output of a command on a terminal of 24 lines, after checking its width. Only a
    command may be wider, because it must stay on one line."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, columns))
    output = bytearray()

    def read():
        with contextlib.suppress(OSError):  # A terminal reports its end as an error.
            while chunk := os.read(ours, 4096):
                output.extend(chunk)

    with open(ours, "rb"), concurrent.futures.ThreadPoolExecutor() as pool, open(theirs, "wb"):
        pool.submit(read)
        env = os.environ | {"CONSUL_HTTP_ADDR": "%s:%d" % server.endpoint(), "NO_COLOR": "1"}
        run_program([BINARY, *words.split()], stdout=theirs, stderr=theirs, env=env)
    text = output.decode().replace("\r", "")
    wide = [line for line in text.splitlines() if len(line) > columns]
    assert all(re.fullmatch(r" *`[^`]*`[.,]?", line) for line in wide), text
    return text


def outages(server, scope):
    """Omits former primaries, of which the leader may or may not notice a brief one."""
    return [one for one in incidents(server, scope) if one["Kind"] != "former-primary"]


def series(server, name):
    text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    return re.findall(r"^consul_%s\b ?(.*)" % name, text, re.M)


@pytest.fixture(name="one")
def start_server():
    with Site(1, {"ui": True, **TELEMETRY}) as cluster:
        server = cluster.servers[0]
        wait_for("the rule", lambda: series(server, "primary_follows_lock") == ["1"], 60)
        yield server


@pytest.mark.default
def test_a_healthy_site_and_one_cluster_are_shown(one):
    pair(one, "shop", namespace="other")
    assert re.search(
        r"OK\..* other/shop ok pg1 \S+ s pg2 .*none Servers: 1 of 1 up", screen(one, 0)
    )
    assert "Commits: yes" in screen(one, 0, "shop")
    (predicted,) = wait_for(
        "the metric",
        lambda: [line for line in series(one, "patroni_prediction") if 'commits="yes"' in line],
        60,
    )
    assert 'scope="/other/shop"' in predicted
    assert "no such cluster" in screen(one, 3, "hop")
    assert "no change of the primary" in one.cli("explain", "shop").stdout
    one.store("other/shop/config", "{")
    assert "UNKNOWN" in screen(one, 3) and "(unknown)" in screen(one, 3, "/other/shop")


@pytest.mark.default
def test_a_large_site_fits_the_screen_with_the_worst_first(one):
    clusters = [pair(one, "a-rather-long-name-of-a-cluster-%02d" % number) for number in range(60)]
    clusters[-1][0].expire()

    def one_screen():
        text = on_terminal(one, "status")
        assert sum(max(len(line) + 79, 80) // 80 for line in text.splitlines()) <= 24, text
        return " ".join(text.split())

    assert re.search(
        r"-59 has no primary.* LAST CHANGE \S+-59 warning none .* (\d+) more, of which \1 are ok",
        one_screen(),
    )
    rows = re.findall(r"(?m)^a-rather-long-name-of-a-cluster-(\d+)  ", one.cli("status").stdout)
    assert list(map(int, rows)) == [59, *range(59)], "a pipe gets every cluster"
    assert len(json.loads(one.cli("status", "-format=json").stdout)["Clusters"]) == 60
    for old, new in clusters:
        old.expire()
        promote(new)
    assert re.search("60 of 60 .* of which 0 are ok.* more problems", one_screen())
    assert screen(one, 2).count("operator patroni dismiss service/") == 60
    assert one.get_json("/v1/operator/status?index=99999&wait=1ms")["ClusterCount"] == 60


@pytest.mark.default
def test_the_first_line_can_name_a_cluster_whose_key_is_not_utf8(one):
    MemberRecords(one, "pg", 1, "primary", register=False, namespace="a%FFb").lead()
    assert "WARNING. a\ufffdb/pg " in screen(one, 1)


@pytest.mark.default
def test_one_cluster_shows_what_patronictl_list_does(one):
    primary, replica = healthy(one, "shop")
    primary.report("primary", **LEADER, pending_restart=True)
    tags = {"nofailover": "false", "nosync": True}
    replica.report("replica", **REPLICA | {"xlog_location": 97 * MIB, "tags": tags})
    MemberRecords(one, "shop", 3).report("replica", "stopped")
    text = " ".join(one.cli("status", "shop").stdout.split())
    assert "Primary: pg1 on shop-1: primary, running, timeline 2, pending restart Member" in text
    assert "pg2 on shop-2: replica, streaming, timeline 2, lag 3 MB" in text
    assert 'tags nofailover="false" nosync=true Member: pg3 on shop-3: replica, stopped' in text


@pytest.mark.default
def test_the_replicas_are_shortened_between_members(one):
    healthy(one, "shop")
    for number in range(3, 12):
        MemberRecords(one, "shop", number).report("replica", **REPLICA)
    _, replica = pair(one, "long")
    replica.expire()
    replica.dismiss_loss()
    replica.name = "x" * 50
    replica.start("replica")
    rows = {line.split()[0]: line for line in on_terminal(one, "status", 83).splitlines() if line}
    assert "  pg10 0 B, pg11 0 B, pg2 0 B, +7  " in rows["shop"] and "  1 replica  " in rows["long"]


@pytest.mark.system
def test_every_server_says_when_the_lock_of_a_silent_holder_expires():
    with Site(3) as cluster:
        leader = cluster.wait_leader()
        holder = MemberRecords(leader, "shop", 1, "primary")
        holder.expire()
        holder.session = holder.write(
            "session/create", Name="shop-pg1", Node=holder.node, Checks=[], TTL="80s"
        )["ID"]
        holder.report("primary")
        holder.lead()
        assert "expires" not in leader.cli("status", "shop").stdout
        begun = time.monotonic()
        holder.write("session/renew/" + holder.session)
        holder.register("primary", failure="i/o timeout")

        def remaining(server):
            text = server.cli("status", "shop").stdout
            return re.search(r"Lock: +It expires in (\d+) s, unless pg1 renews it", text)

        for server in cluster.servers:
            seconds = int(wait_for("the expiry", lambda: remaining(server), 60)[1])
            assert 155 - (time.monotonic() - begun) <= seconds <= 160


@pytest.mark.default
def test_the_commands_fit_the_width_of_the_terminal(one):
    old, new = pair(one, "the-billing-department")
    old.expire()
    promote(new)
    for columns in 72, 80, 132:
        for words in "status", "status %s", "explain %s -verbose", "doctor -settle=0s":
            words = words.replace("%s", "the-billing-department")
            assert "pg1" in on_terminal(one, words, columns)
        for words in "status none", "explain none", "doctor -http-addr=127.0.0.1:1", "status -h":
            on_terminal(one, words, columns)


@pytest.mark.default
@pytest.mark.parametrize(
    "code, price, remedy",
    [
        ("patroni-no-failsafe", "is not replaced", '{"failsafe_mode": true}'),
        ("patroni-asynchronous", "waits for a replica", '{"synchronous_mode": "quorum"}'),
        ("patroni-asynchronous", "waits for a replica", '{"standby_cluster": {"host": "dc1"}}'),
    ],
)
def test_doctor_notes_the_unsafe_defaults_of_patroni(one, code, price, remedy):
    pair(one, "shop")
    note = finds(one, "patroni-no-failsafe patroni-asynchronous", exactly=False)[code]
    assert note["Severity"] == "info" and price in note["Advice"]
    assert note["Runbook"] == "docs/reference/doctor.md#" + code
    one.store("service/shop/config", remedy)
    wait_for("its end", lambda: code not in findings(one, omitted=()), 60)


@pytest.mark.default
def test_only_a_terminal_gets_colour(one):
    pair(one, "shop")
    assert "\033" not in screen(one, 0)
    for no_color in "", "1":
        ours, theirs = pty.openpty()
        command = [BINARY, "status", "-http-addr=%s:%d" % (one.address, HTTP_PORT)]
        subprocess.run(
            command, stdout=theirs, env={"TERM": "xterm", "NO_COLOR": no_color}, check=True
        )
        with open(ours, "rb") as terminal, open(theirs, "wb"):
            row = next(line for line in terminal if line.startswith(b"shop"))
        assert (b"\033[1;32mok" in row) == (not no_color)


@pytest.mark.default
def test_a_response_that_acls_have_emptied_is_no_success():
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
    cluster = Site(1, {"acl": acl})
    cluster.token = "root"
    with cluster:
        server = cluster.servers[0]
        wait_for("the token", lambda: server.request("GET", "/v1/acl/tokens")[0] == 200, 60)
        old, _ = pair(server, "shop")
        old.write("acl/policy", Name="servers", Rules='operator = "read"')
        token = old.write("acl/token", Policies=[{"Name": "servers"}])["SecretID"]
        for weak in token, "anonymous":
            output = screen(server, 3, token=weak)
            assert "monitoring.token" in output and "shop" not in output


@pytest.mark.default
def test_the_outage_lasts_from_before_the_first_symptom_to_the_new_primary(one):
    old, new = pair(one, "shop", one.name)
    begun = time.time()
    old.register("primary", failure="connection refused")
    step_down(old, switchover=False)
    assert outages(one, "shop")[0]["Kind"] == "ongoing"
    promote(new)
    lasted = time.time() - begun
    step_down(new, switchover=True)
    promote(old)
    crash, planned = outages(one, "shop")
    assert (crash["Kind"], planned["Kind"]) == ("failover", "switchover")
    assert crash["MinSeconds"] <= min(lasted, crash["OutageSeconds"]) + 0.01
    assert crash["OutageSeconds"] <= crash["MaxSeconds"] <= lasted + 15.1
    assert [step["Text"] for step in crash["Steps"][1:4]] == [
        "pg1 failed its health check",
        "pg1 gave up the lock",
        "pg2 took the lock",
    ]
    assert crash["Steps"][-1]["Text"] == "pg2 was published as the primary"
    brief = one.cli("explain", "shop").stdout
    assert "pg2 -> pg1: " in next(line for line in brief.splitlines() if "->" in line)
    assert "acquired" not in brief
    assert "acquired" in one.cli("explain", "shop", "-verbose").stdout
    assert "switchover, " in one.cli("status").stdout


@pytest.mark.default
def test_an_acquisition_that_the_journal_omits_is_no_lasting_outage(one):
    old, new = pair(one, "shop")
    old.expire()
    assert "no primary for" in screen(one, 1)

    def flood():
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(new.report, ["replica"] * 100))
        return one.get_json("/v1/operator/journal?kind=sender-muted")

    wait_for("the limit of the journal", flood, 120)
    promote(new)
    assert "no primary for" not in screen(one, 2) and not outages(one, "shop")


@pytest.mark.deep
def test_flapping_checks_of_other_services_do_not_erase_a_failover(one):
    old, new = pair(one, "shop", one.name)
    old.register("primary", failure="connection refused")
    step_down(old, switchover=False)
    promote(new)
    before, kept = outages(one, "shop"), one.cli("explain", "shop").stdout
    assert "reaches back to 20" in kept
    name = "x" * 250  # With three long texts, 9000 entries fill the journal.
    for status in ["passing", "critical"] * 20:
        checks = [{"Name": name + str(i), "Status": status, "Output": name} for i in range(250)]
        old.write("catalog/register", Node=name, Address="10.0.0.9", Checks=checks)
    assert not one.get_json("/v1/operator/journal?kind=session-created")
    assert outages(one, "shop") == before and one.cli("explain", "shop").stdout == kept
    node = one.get_json("/v1/operator/explain/node/" + one.name)
    assert node["JournalBegins"] > before[0]["Published"]


@pytest.mark.system
def test_periods_without_commits_or_a_quorum_are_in_the_history():
    with Site(3, {"autopilot": {"min_quorum": 3}}) as cluster:
        leader = cluster.wait_leader()
        holder, brief = healthy(leader, "shop")[0], healthy(leader, "brief")[0]

        def change(server, scope="shop"):
            clusters = server.get_json("/v1/operator/status?stale&cluster=" + scope)["Clusters"]
            return clusters and clusters[0]["Row"]["LastChange"]

        begun = time.time()
        for member in holder, brief:
            member.report("primary", "stopped")
        brief.report("primary", **LEADER)
        wait_for("the entry", lambda: change(leader).startswith("no commits for"), 90)
        assert " so far" in leader.cli("explain", "shop").stdout

        # The next leader ends the period that its predecessor has begun.
        leader.stop()
        successor = holder.server = cluster.wait_leader()
        holder.report("primary", **LEADER)
        wait_for("the end", lambda: change(successor).startswith("no commits, ~"), 60)
        (block,) = [one for one in outages(successor, "shop") if one["Kind"] != "servers"]
        assert block["Cause"] == "primary-down" and "on pg1" in block["Reason"]
        assert 15 <= block["OutageSeconds"] <= time.time() - begun + 1
        assert "No commits for about" in successor.cli("explain", "shop").stdout
        assert not change(successor, "brief").startswith("no commits")

        (last,) = [server for server in cluster.live() if server is not successor]
        begun = time.time()
        successor.kill()
        wait_for(
            "old data", lambda: re.search(r"age: ([89]|\d\d) s", last.cli("status").stdout), 60
        )
        for status in last.get_json("/v1/operator/status?stale")["Clusters"]:
            outcomes = {one["Answer"] for one in status["Prediction"].values()}
            assert outcomes | {status["Severity"]} == {"unknown"}, "old data gave a verdict"
        leader.start()
        wait_for("the outage", lambda: change(last).startswith("no quorum, <"), 90)
        outage = outages(last, "shop")[-1]
        assert (
            outage["Kind"] == "servers" and 7 <= outage["OutageSeconds"] <= time.time() - begun + 3
        )
        holder.server = last
        holder.expire()
        holder.start("primary")
        holder.lead()
        wait_for("the change", lambda: change(last) == "lock regained", 60)


@pytest.mark.parametrize("leader_too", [False, True])
def test_no_cluster_is_ok_while_changes_cannot_be_stored(leader_too):
    """The servers keep their leader and have no lag, but they cannot record a primary's death."""
    pool = concurrent.futures.ThreadPoolExecutor()
    with Site(3, prepare=shims.preload_disk) as site, pool:
        leader = site.wait_leader()
        healthy(leader, "shop")

        def set_disks(fault):
            for server in site.servers if leader_too else site.others(leader):
                shims.set_disk(server, fault)
            return pool.submit(leader.request, "PUT", "/v1/kv/probe", b"1")

        def reports():
            return [server.get_json("/v1/operator/status?stale") for server in site.servers]

        def severities():
            return {one["Severity"] for report in reports() for one in report["Clusters"]}

        wait_for("a healthy cluster", lambda: severities() == {"ok"})
        set_disks("delay 3000")
        assert [found for _, found in record(8, severities)] == [{"ok"}]
        set_disks("stall")
        wait_for("outdated data", lambda: severities() == {"unknown"})
        for report in reports():
            assert "state is unknown" in report["Summary"] and "demotes" not in report["Summary"]
        set_disks(None)
        wait_for("the recovery", lambda: severities() == {"ok"})


@pytest.mark.default
def test_an_outage_of_all_servers_is_reported(one):
    """The log's files are written during the outage, as by a start that finds no leader."""
    one.stop()
    shims.preload_clock(one)
    one.start()
    one.site.wait_leader()
    old, _ = pair(one, "shop", one.name)
    one.kill()
    shims.set_clock(one, 5.01 / 24)
    for segment in pathlib.Path(one.data_dir).glob("raft/*.wal"):
        os.utime(segment, (time.time() + 5 * 3600,) * 2)
    one.start()
    wait_for(
        "the outage",
        lambda: "All servers were down for up to 5 h" in one.cli("explain", "shop").stdout,
        60,
    )
    step_down(old, switchover=False)
    promote(old)
    restart = outages(one, "shop")[-1]
    assert restart["Cause"] == "site-down" and restart["OutageSeconds"] > 5 * 3600
    assert restart["AtMost"] and restart["MinSeconds"] < 3600
    step_down(old, switchover=False)
    promote(old)
    assert outages(one, "shop")[-1]["Cause"] != "site-down", "the outage was counted twice"


@pytest.mark.default
@pytest.mark.parametrize("leader_survives", [True, False])
def test_no_server_claims_a_quorum_that_it_has_just_lost(leader_survives):
    """A server remembers its leader for a moment after a majority has stopped."""
    with Site(5) as site:
        leader = site.wait_leader()
        followers = [server for server in site.servers if server is not leader]
        asked = leader if leader_survives else followers[3]
        wait_for("all servers", lambda: "2 may fail" in asked.cli("status").stdout, 60)
        for server in followers[:3]:
            server.pause()
        for server in followers[:3]:
            server.kill()

        def knows_no_leader():
            status = asked.get_json("/v1/operator/status?stale")
            if int(status["Servers"].split()[0]) < 3:
                assert not re.search("lose quorum|force-leave|may fail", json.dumps(status))
                assert not status["Current"] and status["Status"] == "critical"
            return status["Servers"].endswith("no leader.")

        wait_for("the loss of the leader", knows_no_leader, interval=0.02)


def test_a_row_shows_the_lag_that_its_warning_is_about(one):
    primary, replica = healthy(one, "shop")
    replica.report("replica", **REPLICA, receive_lsn=100 * MIB, replay_lsn=60 * MIB)
    wait_for("a healthy cluster", lambda: "pg2 0 B" in one.cli("status").stdout)
    primary.write("kv/service/shop/config", proconsul={"max_replica_lag": "soon"})
    wait_for("a warning", lambda: one.cli("status").returncode == 1)
    assert "pg2 40 MB to replay" in screen(one, 1)
    assert "lag 0 B, replay lag 40 MB" in screen(one, 1, "shop")


def test_a_dead_host_hides_no_remedy_and_a_new_leader_keeps_the_metrics():
    with Site(3, {**TELEMETRY, "autopilot": {"min_quorum": 3}}) as cluster:
        leader = cluster.wait_leader()
        old, new = pair(leader, "shop")
        old.expire()
        old.node = leader.name
        old.start("primary")
        old.lead()
        old.expire()
        promote(new)

        def change(server):
            return [
                one for one in series(server, "patroni_change_time_seconds") if "failover" in one
            ]

        before = wait_for("the metric", lambda: change(leader), 60)
        assert before[0].startswith('{scope="shop",kind="failover",cause="destroyed"}')
        assert sorted(series(one, "server_isLeader") for one in cluster.servers) == [
            ["0"],
            ["0"],
            ["1"],
        ]
        for name, value in ("members_servers", "3"), ("state_nodes", "5"), ("state_services", "2"):
            assert series(leader, name) == ['{datacenter="dc1"} ' + value]
        leader.kill()
        successor = cluster.wait_leader()
        assert wait_for("the metric", lambda: change(successor), 60) == before
        wait_for("the failure", lambda: "has been unreachable" in screen(successor, 2), 90)
        status = successor.get_json("/v1/operator/status")
        former = status["Problems"][0]
        (host,) = [one for one in status["Problems"] if one.get("Code") == "server-down"]
        assert status["Summary"].startswith("shop may have two primaries.")
        assert "stopped or read-only" in former["Advice"]
        assert former["Runbook"] == "docs/runbooks/former-primary.md"
        assert host["Nodes"] == [leader.name] and "force-leave" in host["Advice"]
        successor.kill()
        output = wait_for(
            "the end of the verdict",
            lambda: re.search(
                r".*is unknown.* failsafe_mode: 0 of 1.*age: \d.* shop unknown .* no leader.*",
                screen(cluster.live()[0], 2),
            ),
            60,
        )[0]
        assert "force-leave" not in output and "dismiss" not in output
        assert "Commits: unknown" in screen(cluster.live()[0], 3, "shop")
        last = cluster.live()[0]
        last.kill()
        last.start()
        wait_for("the restart", lambda: "1 of 3 up, no leader" in last.cli("status").stdout, 60)


@pytest.mark.default
@pytest.mark.parametrize("command", ["status", "doctor"])
def test_an_agent_without_the_endpoint_is_said_to_run_consul(command):
    class Consul(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(404)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Consul) as agent:
        threading.Thread(target=agent.serve_forever, args=[0.01], daemon=True).start()
        address = "-http-addr=127.0.0.1:%d" % agent.server_port
        done = run_program([BINARY, command, address, "-format=json"])
        agent.shutdown()
    assert done.returncode == 3
    assert json.loads(done.stdout)["Error"] == "the agent or server that responded runs Consul"
