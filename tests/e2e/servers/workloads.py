"""Clients that load a cluster and record what it has acknowledged, and the checks of their
records. Also waits for changes of the Raft configuration."""
import base64
import contextlib
import json
import random
import threading
import time

from harness import SERVER_PORT, wait_for
from linearizable import Operation


class Writer(threading.Thread):
    """Writes increasing numbers to its own keys through random servers, and records the
    acknowledged writes."""

    def __init__(self, cluster, name):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.prefix = "load/%s/" % name
        self.acknowledged = {}
        self.failures = 0
        self.ending = threading.Event()

    def run(self):
        number = 0
        while not self.ending.is_set():
            number += 1
            key = self.prefix + "%02d" % (number % 50)
            server = random.choice(self.cluster.servers)
            try:
                if server.put(key, str(number), timeout=10) is True:
                    self.acknowledged[key] = number
            except Exception:  # Any failure means that the write was not acknowledged.
                self.failures += 1
                # The outcome is unknown, so stop checking this key until a later write to it is
                # acknowledged.
                self.acknowledged.pop(key, None)
                time.sleep(0.05)


def check_acknowledged(server, writers):
    listing = wait_for(
        "a consistent answer", lambda: [server.get_json("/v1/kv/load/?recurse&consistent")]
    )[0]
    entries = {entry["Key"]: base64.b64decode(entry["Value"]) for entry in listing}
    for writer in writers:
        for key, number in writer.acknowledged.items():
            assert entries.get(key) == str(number).encode(), "%s: acknowledged %d, found %r" % (
                key,
                number,
                entries.get(key),
            )


def acknowledged(writers):
    return sum(len(writer.acknowledged) for writer in writers)


class Locker(threading.Thread):
    """Repeatedly acquires a lock with its own session, holds it briefly and releases it.

    Records the intervals in which it certainly held the lock. Each starts after the grant, and ends
    before the release or when the session's TTL could have expired."""

    def __init__(self, cluster, name, ending):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.name_text = name
        self.ending = ending
        self.session = None
        self.held = []  # (from, to)
        self.ttl = 10.0

    def send_request(self, method, path, body=None):
        server = random.choice(self.cluster.live() or self.cluster.servers)
        return server.call(method, path, body, timeout=8)

    def new_session(self):
        fields = {"Name": self.name_text, "Checks": [], "TTL": "10s", "LockDelay": "0.001s"}
        fields["Behavior"] = "release"
        self.session = self.send_request("PUT", "/v1/session/create", fields)["ID"]

    def run(self):
        while not self.ending.is_set():
            try:
                if self.session is None:
                    self.new_session()
                renewed = time.monotonic()
                self.send_request("PUT", "/v1/session/renew/" + self.session)
                if (
                    self.send_request("PUT", "/v1/kv/lock?acquire=" + self.session, self.name_text)
                    is not True
                ):
                    time.sleep(random.uniform(0.01, 0.05))
                    continue
                start = time.monotonic()
                time.sleep(random.uniform(0.01, 0.1))
                # Like a careful client, rely on the lock only within the TTL.
                self.held.append((start, min(time.monotonic(), renewed + self.ttl)))
                self.send_request("PUT", "/v1/kv/lock?release=" + self.session, self.name_text)
            except Exception:  # The server died or has no leader, so replace the session.
                self.end_session()
                time.sleep(0.1)

    def end_session(self):
        try:
            if self.session is not None:
                self.send_request("PUT", "/v1/session/destroy/" + self.session)
        except Exception:  # noqa: BLE001 - the session will expire by its TTL
            pass
        self.session = None


def assert_never_held_twice(lockers):
    """Asserts that the two clients never held the lock at once. Returns all intervals in order."""
    spans = sorted((span + (locker.name_text,)) for locker in lockers for span in locker.held)
    assert len({name for _, _, name in spans}) == 2, "both must have had the lock"
    for before, after in zip(spans, spans[1:]):
        assert before[2] == after[2] or before[1] <= after[0], "held twice: %r and %r" % (
            before,
            after,
        )
    return spans


# Promote a new server to voter after one healthy second instead of ten.
GROWING = {"autopilot": {"server_stabilization_time": "1s"}}


def configuration(cluster):
    """Returns the Raft configuration as {address: server}."""
    servers = cluster.live()[0].get_json("/v1/operator/raft/configuration")["Servers"]
    return {one["Address"]: one for one in servers}


def wait_voters(cluster, servers):
    """Waits until the Raft configuration has exactly these servers, and all of them vote."""
    wanted = {"%s:%d" % (server.address, SERVER_PORT): True for server in servers}
    wait_for(
        "%d voters" % len(wanted),
        lambda: {address: one["Voter"] for address, one in configuration(cluster).items()}
        == wanted,
        120,
    )


def join_all(threads):
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()


def stop_all(threads):
    """Ends Writers, Lockers and Clients."""
    for thread in threads:
        thread.ending.set()
    join_all(threads)


@contextlib.contextmanager
def writes_never_fail(servers):
    """Writes through each server during the block. Yields a function that waits for more than
    `count` further writes."""
    ending, failures, done = threading.Event(), [], []

    def write(server):
        while not ending.is_set():
            try:
                assert server.put("k/" + server.name, str(len(done))) is True
                done.append(server)
            except Exception as error:
                failures.append(error)

    def wait_writes(count):
        before = len(done)
        wait_for("more writes", lambda: len(done) > before + count or failures)

    threads = [threading.Thread(target=write, args=(server,), daemon=True) for server in servers]
    for thread in threads:
        thread.start()
    try:
        yield wait_writes
    finally:
        ending.set()
    join_all(threads)
    assert not failures, failures[0]


# Clients switch to new keys this often, because short histories are fast to check.
EPOCH_SECONDS = 4
KEYS = 3
TIMEOUT = 4
BALLAST_KEYS = 4000


class Client(threading.Thread):
    """Sends reads, blocking listings, writes and compare-and-sets to random servers, and records
    their results. Half of the writes go through the client agent `agent`, if there is one."""

    def __init__(self, cluster, number, ending, agent=None):
        super().__init__(daemon=True)
        self.agent = agent
        self.cluster, self.number, self.ending = cluster, number, ending
        self.history = {}  # key -> operations
        self.last = 0
        self.started = time.monotonic()
        self.responded = 0
        self.index = 1  # of the last response

    def run(self):
        while not self.ending.is_set():
            epoch = int((time.monotonic() - self.started) / EPOCH_SECONDS)
            key = "register/%d/%d" % (epoch, random.randrange(KEYS))
            random.choice((self.read, self.read, self.write, self.cas))(key)
            time.sleep(random.uniform(0, 0.05))

    def value(self):
        self.last += 1
        return "%d-%d" % (self.number, self.last)

    def note(self, key, start, kind, outcome, **fields):
        """Records an operation. `outcome` is None if there was no response."""
        now = time.monotonic()
        end, failed = (now, None) if outcome is not None else (None, now)
        self.responded += outcome is not None
        self.history.setdefault(key, []).append(
            Operation(start, end, kind, done=bool(outcome), failed=failed, **fields)
        )

    def server(self):
        return random.choice(self.cluster.servers)

    def fetch(self, key):
        target = key + "?"
        if random.random() < 0.5:
            # The clients' listings are equal, so a server may share their responses.
            index = random.choice((1, self.index))
            target = "%s/?recurse&wait=20ms&index=%s&" % (key.rpartition("/")[0], index)
        target += random.choice(("", "consistent"))
        try:
            status, headers, body = self.server().request(
                "GET", "/v1/kv/" + target.rstrip("?&"), timeout=TIMEOUT
            )
        except Exception:  # noqa: BLE001 - refused, reset or timed out
            return None
        if status == 404:
            return (None, 0)
        if status != 200:
            return None
        self.index = headers["X-Consul-Index"]
        for entry in json.loads(body):
            if entry["Key"] == key:
                return (base64.b64decode(entry["Value"]).decode(), entry["ModifyIndex"])
        return (None, 0)

    def read(self, key):
        start = time.monotonic()
        found = self.fetch(key)
        if found is not None:
            self.note(key, start, "read", True, value=found[0])
        return found

    def put(self, key, kind, query="", **fields):
        via = random.choice((self.agent, None))
        # An impatient client leaves writes behind in paused servers and cut links.
        timeout = random.choice((0.3, TIMEOUT)) if via else TIMEOUT
        value, start = self.value(), time.monotonic()
        try:
            outcome = (via or self.server()).put(key, value, query, timeout=timeout)
        except Exception:  # noqa: BLE001 - unknown outcome
            outcome = None
        self.note(key, start, kind, outcome, value=value, via=via and via.name, **fields)

    def write(self, key):
        self.put(key, "write")

    def cas(self, key):
        found = self.read(key)
        if found is not None:
            self.put(key, "cas", "?cas=%d" % found[1], expected=found[0])


class SlowClient(Client):
    """Each of its writes also deletes so many keys that a worker applies it. The reads of other
    registers may pass such an entry. A server that lags must not let those of its own pass."""

    def transact(self, operations):
        try:
            body = [{"KV": operation} for operation in operations]
            return self.server().request("PUT", "/v1/txn", body, timeout=TIMEOUT)[0] == 200 or None
        except Exception:  # noqa: BLE001 - unknown outcome
            return None

    def write(self, key):
        tree = "ballast/%d/" % self.number
        for first in range(0, BALLAST_KEYS, 125):
            if not self.transact({"Verb": "set", "Key": tree + str(first + n)} for n in range(125)):
                return
        value, start = self.value(), time.monotonic()
        setting = {"Verb": "set", "Key": key, "Value": base64.b64encode(value.encode()).decode()}
        outcome = self.transact([{"Verb": "delete-tree", "Key": tree}, setting])
        self.note(key, start, "write", outcome, value=value)
        self.read(key)


def histories_of(clients):
    """Returns the operations of all clients on each key."""
    histories = {}
    for client in clients:
        for key, operations in client.history.items():
            histories.setdefault(key, []).extend(operations)
    return histories
