"""Tests Proconsul with third-party clients: python-consul, the npm package consul, curl and
Prometheus."""
import base64
import functools
import json
import os
import random
import shutil
import subprocess
import threading
import time

import consul
import pytest

from harness import HTTP_PORT, Site, run_program, wait_for
from harness.sandbox import online

CLIENTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "clients")
HOLD_SECONDS = 0.1


def connect(server):
    client = consul.Consul(host=server.address, port=HTTP_PORT)
    client.http.session.request = functools.partial(client.http.session.request, timeout=60)
    return client


@pytest.fixture(scope="module", name="one")
def fixture_one():
    """A single server, shared by the tests that do not disrupt it."""
    telemetry = {"telemetry": {"prometheus_retention_time": "60s"}}
    with Site(size=1, extra=telemetry) as cluster:
        yield cluster.servers[0]


@pytest.fixture(scope="module", name="node")
def fixture_node(tmp_path_factory):
    """A directory with the JavaScript test clients and the npm package that they use."""
    directory = str(tmp_path_factory.mktemp("node"))
    for name in os.listdir(CLIENTS):
        shutil.copy(os.path.join(CLIENTS, name), directory)
    with online():
        subprocess.run(
            ["npm", "install", "--no-audit", "--no-fund", "--no-package-lock", "--loglevel=error"],
            cwd=directory,
            check=True,
            timeout=300,
        )
    return directory


# --- python-consul ---


def test_python_consul_reads_writes_and_waits(one):
    client = connect(one)
    assert client.kv.put("py/key", "value", flags=42) is True
    index, entry = client.kv.get("py/key")
    assert (entry["Value"], entry["Flags"], entry["LockIndex"]) == (b"value", 42, 0)
    assert client.kv.get("py/none")[1] is None
    assert client.kv.put("py/key", "2", cas=entry["ModifyIndex"]) is True
    assert client.kv.put("py/key", "3", cas=entry["ModifyIndex"]) is False

    index = client.kv.get("py/key")[0]
    threading.Timer(0.3, lambda: connect(one).kv.put("py/key", "woken")).start()
    newer, entry = client.kv.get("py/key", index=index, wait="20s")
    assert int(newer) > int(index)
    assert entry["Value"] == b"woken"
    began = time.monotonic()
    assert client.kv.get("py/key", index=newer, wait="300ms")[0] == newer
    assert time.monotonic() - began >= 0.3

    client.kv.put("py/a/b", "")
    assert client.kv.get("py/", keys=True, separator="/")[1] == ["py/a/", "py/key"]
    assert {item["Key"] for item in client.kv.get("py/", recurse=True)[1]} == {"py/a/b", "py/key"}
    assert client.kv.delete("py/", recurse=True) is True
    assert client.kv.get("py/", recurse=True)[1] is None


def test_python_consul_locks_with_sessions(one):
    client = connect(one)
    first = client.session.create("first", behavior="delete", ttl=600, lock_delay=0)
    second = client.session.create("second", ttl=600, lock_delay=0)
    assert client.kv.put("pylock", "1", acquire=first) is True
    assert client.kv.put("pylock", "2", acquire=second) is False
    assert client.kv.get("pylock")[1]["Session"] == first
    assert client.session.renew(first)["Name"] == "first"
    assert {item["Name"] for item in client.session.list()[1]} >= {"first", "second"}
    assert client.session.info(first)[1]["Behavior"] == "delete"
    assert client.session.destroy(first) is True
    assert client.kv.get("pylock")[1] is None  # deleted together with its session
    assert client.kv.put("pylock", "2", acquire=second) is True
    assert client.kv.put("pylock", "2", release=second) is True
    client.session.destroy(second)
    with pytest.raises(consul.NotFound):
        client.session.renew(second)


def test_python_consul_registers_and_finds_services(one):
    client = connect(one)
    assert client.agent.service.register(
        "py-db", service_id="py-db-1", port=5432, tags=["master"], check=consul.Check.ttl("1h")
    )
    # python-consul's ttl_pass and deregister send GET, which Consul has rejected since 1.0.
    assert one.request("PUT", "/v1/agent/check/pass/service:py-db-1")[0] == 200
    found = wait_for(
        "the service in the catalog",
        lambda: client.health.service("py-db", passing=True, tag="master")[1],
        60,
    )
    assert found[0]["Service"]["Port"] == 5432
    assert "py-db" in client.catalog.services()[1]
    assert one.request("PUT", "/v1/agent/service/deregister/py-db-1")[0] == 200
    assert client.status.leader().startswith(one.address)
    assert client.agent.self()["Config"]["NodeName"] == one.name


# --- npm's consul ---


def test_npm_consul_calls(one, node):
    response = run_program(["node", "calls.js", one.address, str(HTTP_PORT)], cwd=node)
    assert response.returncode == 0, response.stderr
    seen = json.loads(response.stdout)
    assert seen["leader"].startswith(one.address)
    del seen["leader"]
    assert seen == {
        "set": True,
        "get": ["node/key", "value"],
        "cas": [True, False],
        "acquire": True,
        "refused": False,
        "holder": True,
        "renew": "600s",
        "release": True,
        "sessions": ["js", "other"],
        "destroyed": True,
        "keys": ["node/key", "node/lock"],
        "txn": "t",
        "services": ["js-service"],
        "peers": 1,
        "members": 1,
        "datacenters": ["dc1"],
        "health": 1,
        "nodes": 1,
    }


def test_npm_consul_watch_sees_changes_across_a_restart(node):
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        command = ["node", "watch.js", server.address, str(HTTP_PORT), "w"]
        watch = server.host.start("watch", *command, cwd=node)

        def prints(*lines):
            wait_for(lines[-1], lambda: len(watch.log().split()) >= len(lines), 180)
            assert watch.log().split() == list(lines)

        prints("none")
        server.put("w", "1")
        prints("none", "1")
        server.put("elsewhere", "1")
        server.put("w", "2")
        prints("none", "1", "2")
        server.kill()
        server.start()
        cluster.wait_leader(60)
        server.store("w", "end")
        prints("none", "1", "2", "end")
        watch.wait_exit(0)


# --- curl, with the requests that operators and Patroni send ---


def curl(server, *arguments):
    target = arguments[-1].replace("LOCAL", "http://%s:%d" % (server.address, HTTP_PORT))
    response = run_program(
        ["curl", "-s", "--max-time", "60"] + list(arguments[:-1]) + [target], timeout=90
    )
    assert response.returncode == 0, (arguments, response)
    return response.stdout


def test_curl_works_for_operator_requests(one):
    scope = "LOCAL/v1/kv/service/pg-ha-cluster/"
    session = json.loads(
        curl(
            one,
            "-X",
            "PUT",
            "-d",
            json.dumps(
                {
                    "Name": "pg-ha-cluster-patroni-03",
                    "TTL": "15s",
                    "LockDelay": "1s",
                    "Behavior": "delete",
                    "Checks": ["serfHealth"],
                }
            ),
            "LOCAL/v1/session/create",
        )
    )["ID"]
    assert (
        json.loads(curl(one, "-X", "PUT", "LOCAL/v1/session/renew/" + session))[0]["TTL"] == "15s"
    )
    member = '{"conn_url":"postgres://10.0.0.1:5432/postgres","state":"running"}'
    assert (
        curl(one, "-X", "PUT", "-d", member, scope + "members/patroni-03?acquire=" + session)
        == "true"
    )
    assert curl(one, "-X", "PUT", "-d", "patroni-03", scope + "leader?acquire=" + session) == "true"
    assert curl(one, "-X", "PUT", "-d", "50331648", scope + "optime/leader") == "true"

    leader = json.loads(curl(one, scope + "leader"))[0]
    assert base64.b64decode(leader["Value"]) == b"patroni-03"
    assert leader["Session"] == session
    assert [
        entry["Key"].rpartition("pg-ha-cluster/")[2]
        for entry in json.loads(curl(one, scope + "?recurse=1"))
    ] == ["leader", "members/patroni-03", "optime/leader"]
    assert curl(one, scope + "optime/leader?raw") == "50331648"
    waited = json.loads(curl(one, scope + "leader?wait=0.350981s&index=%d" % leader["ModifyIndex"]))
    assert waited[0]["ModifyIndex"] == leader["ModifyIndex"]
    listed = json.loads(curl(one, "LOCAL/v1/session/list"))
    assert [
        (entry["Name"], entry["TTL"], entry["NodeChecks"])
        for entry in listed
        if entry["ID"] == session
    ] == [("pg-ha-cluster-patroni-03", "15s", ["serfHealth"])]
    assert session in {
        entry["ID"] for entry in json.loads(curl(one, "LOCAL/v1/session/node/" + one.name))
    }
    assert curl(one, "-X", "DELETE", scope + "leader?cas=%d" % leader["ModifyIndex"]) == "true"
    assert curl(one, "-X", "PUT", "LOCAL/v1/session/destroy/" + session) == "true"
    assert [entry["Key"] for entry in json.loads(curl(one, scope + "?recurse=1"))] == [
        "service/pg-ha-cluster/optime/leader"
    ]
    assert curl(one, "-X", "DELETE", scope + "?recurse=1") == "true"
    assert curl(one, "--http1.0", scope + "leader") == ""
    assert (
        curl(
            one,
            "-d",
            "x" * 100,
            "-X",
            "PUT",
            "-H",
            "Transfer-Encoding: chunked",
            "LOCAL/v1/kv/chunked",
        )
        == "true"
    )
    assert (
        curl(one, "-d", "x" * 2000, "-X", "PUT", "-H", "Expect: 100-continue", "LOCAL/v1/kv/expect")
        == "true"
    )
    assert curl(one, "LOCAL/v1/kv/expect?raw") == "x" * 2000


# --- Prometheus ---


def test_promtool_accepts_the_metrics_page(one):
    one.put("metrics", "1")
    status, headers, page = one.request("GET", "/v1/agent/metrics?format=prometheus")
    assert status == 200, page
    assert headers["Content-Type"].startswith("text/plain")
    check = subprocess.run(
        ["promtool", "check", "metrics"], input=page, capture_output=True, timeout=60, check=False
    )
    # Status 3 means that the page parses but promtool dislikes some names. The names must match
    # Consul's.
    assert check.returncode in (0, 3), check.stderr
    assert b"error while linting" not in check.stderr, check.stderr


# --- lock recipes while servers are killed ---


class Candidate(threading.Thread):
    """Repeats `recipe(client, session)` with python-consul until stopped, and picks a new random
    server after an error.

    The recipe returns the interval in which it held the lock, or None. After an error the session's
    state is unknown, so it is destroyed before a new one is created. Sessions have only a TTL and
    no checks, so that a briefly stalled holder does not lose its lock when a server dies."""

    def __init__(self, cluster, recipe):
        super().__init__(daemon=True)
        self.cluster, self.recipe = cluster, recipe
        self.held, self.over = [], threading.Event()

    def client(self):
        return connect(random.choice(self.cluster.servers))

    def forget(self, session):
        deadline = time.monotonic() + 30
        while session and time.monotonic() < deadline:
            try:
                self.client().session.destroy(session)
                return
            except Exception:  # pylint: disable=broad-except
                time.sleep(0.1)

    def run(self):
        client, session = self.client(), None
        while not self.over.is_set():
            try:
                if session is None:
                    session = client.session.create("candidate", checks=[], ttl=30, lock_delay=0)
                client.session.renew(session)
                held = self.recipe(client, session)
                if held:
                    self.held.append(held)
                else:
                    time.sleep(0.02)
            except Exception:  # pylint: disable=broad-except
                self.forget(session)
                client, session = self.client(), None
                time.sleep(0.05)
        self.forget(session)


def elect(client, session):
    if not client.kv.put("recipe/leader", session, acquire=session):
        return None
    began = time.monotonic_ns()
    time.sleep(HOLD_SECONDS)
    ended = time.monotonic_ns()  # Take the time before requesting the release.
    client.kv.put("recipe/leader", "", release=session)
    return began, ended


def semaphore(client, session, limit=2):
    """The semaphore recipe from Consul's guide. Each contender locks its own key, and then adds
    itself to a list of holders with check-and-set. Holders whose key is no longer locked are
    ignored."""
    mine = "recipe/semaphore/" + session
    if not client.kv.put(mine, "", acquire=session):
        return None
    while True:
        _, entries = client.kv.get("recipe/semaphore/", recurse=True, consistency="consistent")
        alive = {entry["Key"].rpartition("/")[2] for entry in entries if entry.get("Session")}
        lock = next((entry for entry in entries if entry["Key"].endswith("/.lock")), None)
        holders = set(json.loads(lock["Value"])) & alive if lock else set()
        if len(holders) >= limit:
            return None
        if client.kv.put(
            "recipe/semaphore/.lock",
            json.dumps(sorted(holders | {session})),
            cas=lock["ModifyIndex"] if lock else 0,
        ):
            break
    began = time.monotonic_ns()
    time.sleep(HOLD_SECONDS)
    ended = time.monotonic_ns()
    while True:
        _, lock = client.kv.get("recipe/semaphore/.lock", consistency="consistent")
        holders = set(json.loads(lock["Value"])) - {session}
        if client.kv.put(
            "recipe/semaphore/.lock", json.dumps(sorted(holders)), cas=lock["ModifyIndex"]
        ):
            break
    client.kv.delete(mine)
    return began, ended


def most_at_once(intervals):
    """Returns the highest number of simultaneous holders."""
    steps = sorted([(began, 1) for began, _ in intervals] + [(ended, -1) for _, ended in intervals])
    highest = now = 0
    for _, step in steps:
        now += step
        highest = max(highest, now)
    return highest


def kill_one_by_one(cluster, rounds, pause):
    """Kills and restarts one server per round, alternating between the leader and a random
    follower."""
    for number in range(rounds):
        time.sleep(pause)
        leader = cluster.wait_leader(60)
        victim = (
            leader
            if number % 2 == 0
            else random.choice([server for server in cluster.live() if server is not leader])
        )
        victim.kill()
        time.sleep(pause)
        victim.start()
    cluster.wait_leader(60)


def test_locks_and_semaphores_never_exceed_their_limit_while_servers_die(node):
    with Site(size=5) as cluster:
        addresses = [server.address for server in cluster.servers]
        scripts = []
        for number in range(2):
            command = ["node", "elect.js", "recipe/leader", str(HTTP_PORT)]
            command += addresses[number:] + addresses[:number]
            host = cluster.add_host("elector-%d" % number, 200 + number)
            scripts.append(host.start("node", *command, cwd=node, stdin=subprocess.PIPE))
        electors = [Candidate(cluster, elect) for _ in range(3)]
        permits = [Candidate(cluster, semaphore) for _ in range(4)]
        try:
            for thread in electors + permits:
                thread.start()
            kill_one_by_one(cluster, 4, 1.5)
            after = time.monotonic_ns()

            def again():
                return any(script.log() for script in scripts) and all(
                    any(began > after for one in kind for began, _ in one.held)
                    for kind in (electors, permits)
                )

            wait_for("holders after the last one died", again, 120)
            for candidate in electors + permits:
                candidate.over.set()
            for candidate in electors + permits:
                candidate.join(120)
            for script in scripts:
                script.popen.stdin.close()
                script.wait_exit(0)
            printed = [script.log().splitlines() for script in scripts]
        finally:
            for candidate in electors + permits:
                candidate.over.set()
            for script in scripts:
                script.kill()
                script.wait(60)
        ours = [interval for one in electors for interval in one.held]
        theirs = [tuple(map(int, line.split())) for lines in printed for line in lines]
        assert ours
        assert theirs
        assert most_at_once(ours + theirs) == 1
        assert most_at_once([interval for one in permits for interval in one.held]) in (1, 2)
