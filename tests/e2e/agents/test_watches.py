"""Tests that the last value which a watch's handler gets is the current one, and that a replica's
replay does not keep the handlers busy."""
import base64
import http.server
import itertools
import json
import operator
import os
import pathlib
import random
import signal
import socket
import threading
import time

import pytest

from harness import Site, wait_for
from harness.topics.doctor import findings, finds
from harness.topics.guides import guide
from harness.topics.names import real_cluster


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def is_running(pid):
    try:
        return ") Z " not in pathlib.Path("/proc/%s/stat" % pid).read_text(encoding="utf-8")
    except OSError:
        return False


class Watch:
    """A watch of one key. Its handler runs `before` in its own directory, and then records its
    input. It holds a lock meanwhile, by which the next run would notice an overlap."""

    def __init__(self, site, name, before=":", key="leader"):
        self.dir = pathlib.Path(site.dir, name)
        self.dir.mkdir()
        script = "cd $0; exec 9>lock; flock -w 0.1 9 || touch overlap; %s; cat >>inputs" % before
        self.plan = {"type": "key", "key": key, "args": ["sh", "-c", script, str(self.dir)]}

    def applied(self):
        assert not (self.dir / "overlap").exists()
        entries = map(json.loads, lines(self.dir / "inputs"))
        return [base64.b64decode(entry["Value"]).decode() for entry in entries if entry]

    def wait(self, value, seconds=60):
        wait_for("the value " + value, lambda: self.applied()[-1:] == [value], seconds)


def configure(agent, *plans):
    agent.extra["watches"] = list(plans)
    assert agent.reload()[0] == 200


@pytest.fixture(name="site")
def start_site():
    with Site(1, parent_dir="/dev/shm") as site:
        site.servers[0].store("leader", "pg1")
        yield site


def test_the_handler_runs_while_tmp_is_full(site):
    watch = Watch(site, "watch")
    agent = site.add_agent({"watches": [watch.plan]})
    # The program is opened first, because it may be in /tmp.
    script = 'exec 3<"$0"; mount -t tmpfs -o size=64k none /tmp; exec /proc/self/fd/3 "$@"'
    agent.wrapper = ["unshare", "--mount", "sh", "-ec", script]
    agent.start()
    watch.wait("pg1")
    with pytest.raises(OSError, match="No space"):
        pathlib.Path("/proc/%d/root/tmp/dump" % agent.process.pid).write_bytes(bytes(1 << 20))
    agent.store("leader", "pg2")
    watch.wait("pg2")


@pytest.mark.deep
def test_the_handler_follows_rebuilt_servers(site):
    """The new site has lower indexes. One watch sees no error, because its handler is running."""
    server = site.servers[0]
    for number in range(200):
        server.store("leader", str(number))
    idle = Watch(site, "idle")
    busy = Watch(site, "busy", "until test -e go; do sleep 0.1; done")
    agent = site.start_agent({"watches": [idle.plan, busy.plan]})
    idle.wait("199")
    wait_for("the slow run", (busy.dir / "lock").exists)
    server.kill()
    wait_for("a failed query", lambda: "Watch errored" in agent.log())
    server.replace()
    agent.store("leader", "pg2", seconds=120)
    (busy.dir / "go").touch()
    idle.wait("pg2")
    busy.wait("pg2")


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.deep) for n in (2, 3))])
def test_runs_never_overlap_and_end_on_the_current_value(site, seed):
    """Writes alternate with reloads that reorder, edit, remove and restore slow watches."""
    server, chance = site.servers[0], random.Random(seed)
    watches = [Watch(site, "watch-%d" % n, "sleep 0.%d" % (3 + 2 * n), "k%d" % n) for n in range(3)]
    for step in range(30):
        chance.shuffle(watches)
        plan = watches[0].plan
        server.store(plan["key"], str(step))
        plan |= chance.choice([{}, {"stale": step % 2 == 0}, {"args": plan["args"] + ["more"]}])
        configure(server, *(watch.plan for watch in watches[: chance.randint(2, 3)]))
        time.sleep(chance.random() / 4)
    configure(server, *(watch.plan for watch in watches))
    for watch in watches:
        server.store(watch.plan["key"], "99")
        watch.wait("99")
        assert watch.applied() == sorted(watch.applied(), key=int)


HANGS_ONCE = "if mkdir once; then trap '' TERM; sleep 300 & echo $PPID $! >pids; wait; fi"


@pytest.mark.deep
def test_a_run_that_outlasts_a_reload_is_killed_and_delays_no_other_watch(site):
    server = site.servers[0]
    slow, other = Watch(site, "slow", HANGS_ONCE), Watch(site, "other")
    configure(server, slow.plan, other.plan)
    child = wait_for("the slow run", lambda: lines(slow.dir / "pids"))[0].split()[1]
    start = time.monotonic()
    configure(server, other.plan, slow.plan)
    server.store("leader", "pg2")
    other.wait("pg2")
    assert is_running(child)
    # Further reloads do not extend the time.
    wait_for("the kill", lambda: server.reload() and not is_running(child), interval=2)
    assert time.monotonic() - start > 29
    slow.wait("pg2")
    assert "pg1" not in slow.applied()


def test_a_run_does_not_outlive_the_process_of_its_watch(site):
    watch = Watch(site, "watch", HANGS_ONCE)
    configure(site.servers[0], watch.plan)
    process, child = wait_for("the run", lambda: lines(watch.dir / "pids"))[0].split()
    # On a busy machine, the handler can get this far before its parent has recorded its group.
    stat = pathlib.Path("/proc", process, "stat")
    wait_for("the wait for the handler", lambda: ") S " in stat.read_text(encoding="utf-8"))
    os.kill(int(process), signal.SIGKILL)
    watch.wait("pg1")
    assert not is_running(child)


def test_a_handler_that_has_not_started_is_tried_again(site):
    server, posts = site.servers[0], []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posts.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")

    failing = Watch(site, "failing", "echo >>runs; test -e repaired || exit 127")
    missing, events = Watch(site, "missing"), Watch(site, "events")
    missing.plan["args"][0] = str(missing.dir / "sh")
    events.plan = {"type": "event", "args": missing.plan["args"][:3] + [str(events.dir)]}
    event = server.call("PUT", "/v1/event/fire/deploy")["ID"]
    with http.server.HTTPServer(("127.0.0.1", 0), Receiver, bind_and_activate=False) as receiver:
        receiver.server_bind()
        posting = {"type": "key", "key": "leader", "handler_type": "http"}
        posting["http_handler_config"] = {"path": "http://%s:%d/" % receiver.server_address}
        configure(server, failing.plan, missing.plan, events.plan, posting)

        def reported():
            advice = finds(server, "watch-failed", exactly=False)["watch-failed"]["Advice"]
            return [number for number in range(4) if "watch=%d" % number in advice]

        wait_for("all failures", lambda: reported() == [0, 1, 2, 3])
        (missing.dir / "sh").symlink_to("/bin/sh")
        receiver.server_activate()
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        wait_for("the retries", lambda: reported() == [0])
        assert missing.applied() == ["pg1"] and event in (events.dir / "inputs").read_text()
        assert len(posts) == 1

        (failing.dir / "repaired").touch()
        wait_for("the end of the finding", lambda: "watch-failed" not in findings(server), 90)
        assert failing.applied() == ["pg1"]
        receiver.shutdown()


def test_a_failed_handler_runs_again_unless_it_handles_events(site):
    """At a failover, a handler fails because its proxy is restarting. The key may then stay the
    same for months."""
    server, posts = site.servers[0], []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posts.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.wfile.write(
                [b"HTTP/1.0 503 Busy\r\n\r\n", b"", b"HTTP/1.0 200 OK\r\n\r\n"][len(posts) - 1]
            )

    script = Watch(site, "script", "date +%s.%N >>runs; test $(wc -l <runs) -gt 3 || exit 1")
    events = Watch(site, "events", "echo >>runs; exit 1")
    events.plan = {"type": "event", "args": events.plan["args"]}
    server.call("PUT", "/v1/event/fire/deploy")
    with http.server.HTTPServer(("127.0.0.1", 0), Receiver) as receiver:
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        posting = {"type": "key", "key": "leader", "handler_type": "http"}
        posting["http_handler_config"] = {"path": "http://%s:%d/" % receiver.server_address}
        configure(server, script.plan, events.plan, posting)
        script.wait("pg1")
        wait_for("the third request", lambda: len(posts) >= 3)
        receiver.shutdown()
    times = [float(line) for line in lines(script.dir / "runs")]
    pauses = [after - before for before, after in itertools.pairwise(times)]
    assert len(pauses) == 3 and all(map(operator.gt, pauses, (1.9, 3.9, 7.9))), pauses
    assert posts == 3 * posts[:1] and len(lines(events.dir / "runs")) == 1


@pytest.mark.deep
def test_a_new_value_does_not_wait_for_the_repetition_of_a_failed_run(site):
    watch = Watch(site, "watch", "echo >>runs; test -e repaired || exit 1")
    configure(site.servers[0], watch.plan)
    wait_for("a pause of a minute", lambda: len(lines(watch.dir / "runs")) == 6, 120)
    wait_for("the end of that run", lambda: site.servers[0].log().count("exit status 1") == 6)
    (watch.dir / "repaired").touch()
    site.servers[0].store("leader", "pg2")
    watch.wait("pg2", 40)
    assert watch.applied() == ["pg2"]


def test_an_http_handler_is_tried_again_if_its_handshake_times_out(site):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        handler = {"path": "https://%s:%d/" % silent.getsockname(), "timeout": "1s"}
        plan = {"type": "key", "key": "leader", "handler_type": "http"}
        configure(site.servers[0], plan | {"http_handler_config": handler})
        with silent.accept()[0]:
            silent.accept()[0].close()


def test_a_critical_check_sends_its_replay_position_only_if_the_status_needs_it(site):
    server, sent = site.servers[0], set()
    xlog = {"received_location": 100, "replayed_location": 1}
    body = {"state": "running", "role": "replica", "tags": {"nofailover": True}, "xlog": xlog}

    class Api(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            xlog["received_location"] += 1
            self.wfile.write(b"HTTP/1.0 503 Unavailable\r\n\r\n" + json.dumps(body).encode())

    def output():
        text = "".join(check["Output"] for check in server.get_json("/v1/health/state/critical"))
        sent.add(text)
        return text

    def updates_in(runs):
        sent.clear()
        end = xlog["received_location"] + runs
        wait_for("the runs", lambda: output() and xlog["received_location"] >= end)
        return len(sent) - 1

    with http.server.HTTPServer((server.address, 0), Api) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        url = "http://%s:%d/replica" % api.server_address
        server.call("PUT", "/v1/agent/check/register", {"Name": "a", "HTTP": url, "Interval": "1s"})
        wait_for("the first output", output)
        assert updates_in(3) == 0
        body["role"] = "standby_leader"
        wait_for("the role", lambda: "standby_leader" in output())
        for name in "pg1", "pg2":
            body["patroni"] = {"scope": "shop", "name": name}
            wait_for("the sender", lambda: name in output())

        body["tags"] = {}  # The blocked replay of a candidate would delay a failover.
        first = wait_for("the blocked replay", lambda: "nofailover" not in output() and output())
        wait_for("its confirmation", lambda: output() != first)
        assert updates_in(3) == 0
        xlog["replayed_location"] = 2
        wait_for("its end", lambda: '"replayed_location": 2' in output())
        api.shutdown()
    wait_for("the silence", lambda: "xlog" not in output())


@pytest.mark.deep
def test_a_delayed_replica_runs_no_handler_but_blocked_replay_is_reported():
    with real_cluster(2, recent=False, synchronous_mode=False) as cluster:
        (primary, replica), server = cluster.members, cluster.site.servers[0]
        runs = pathlib.Path(cluster.site.dir, "runs")
        args = ["sh", "-c", "echo >>%s" % runs]
        configure(server, {"type": "service", "service": "patroni", "args": args})

        def write_until(what, condition):
            def write():
                primary.sql("INSERT INTO t VALUES ('app', 1)")
                return condition()

            wait_for(what, write, interval=0.5)

        def is_reported():
            return "candidate-replaying" in json.dumps(server.get_json("/v1/operator/patroni"))

        def set_delay(delay, **tags):
            replica.postgresql_settings["recovery_conf"] = {"recovery_min_apply_delay": delay}
            replica.set_tags(noloadbalance=True, **tags)
            show = "SHOW recovery_min_apply_delay"
            wait_for("the delay", lambda: delay in str(replica.sql(show)))

        set_delay("1h")
        wait_for("the failed check", lambda: server.get_json("/v1/health/state/critical"))
        write_until("the blocked replay", is_reported)
        set_delay("1ms")
        write_until("its end", lambda: not is_reported())

        set_delay("1h", nofailover=True)
        before, end = len(lines(runs)), time.monotonic() + 20
        write_until("ten runs of the check", lambda: time.monotonic() > end)
        assert len(lines(runs)) - before <= 2


@pytest.mark.deep
def test_the_guides_tie_hides_a_former_primary_from_a_watch():
    """The script keeps passing on a former primary, as a real one does until its next run. Like
    GitLab's handler, the test looks only at the status of that check."""

    def prepare(member):
        script = member.host.write("check-leader", "#!/bin/sh\ntest -e $0.passes || exit 2\n")
        os.chmod(script, 0o755)
        scripts[member] = script
        names = {"/usr/local/bin/check-leader": script, "SCOPE": "patroni", "MEMBER": member.name}
        path = member.host.write("service.hcl", guide("other-clients", "postgresql.hcl", **names))
        member.agent.arguments += ["-config-file", path]

    scripts = {}
    with real_cluster(2, recent=False, prepare=prepare, synchronous_mode=False) as cluster:
        old, new = cluster.members
        agent, inputs = cluster.site.add_agent(), pathlib.Path(cluster.site.dir, "inputs")
        handler = agent.host.write("handler", "#!/bin/sh\ncat >>%s\n" % inputs)
        os.chmod(handler, 0o755)
        text = guide("other-clients", "watch.hcl", **{"/usr/local/bin/repoint-pgbouncer": handler})
        agent.arguments += ["-config-file", agent.host.write("watch.hcl", text)]
        agent.start()

        def primaries(line):
            return [
                instance["Node"]["Address"]
                for instance in json.loads(line)
                for check in instance["Checks"]
                if (check["CheckID"], check["Status"]) == ("service:postgresql", "passing")
            ]

        def wait_watched(member):
            pathlib.Path(scripts[member] + ".passes").touch()
            wait_for("a run", lambda: lines(inputs))
            wait_for(member.name, lambda: primaries(lines(inputs)[-1]) == [member.address])

        wait_watched(old)
        old.stop()
        cluster.wait_primary(other_than=old)
        wait_watched(new)
        assert old.agent.get_json("/v1/agent/checks")["service:postgresql"]["Status"] == "passing"
        assert all(len(primaries(line)) <= 1 for line in lines(inputs))
