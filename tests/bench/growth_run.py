"""One program's site in the benchmark `growth`, and the kinds of rows that measure it.

A row is a generator function that takes a Run. It yields one figure for each round, and ends early
if its work cannot be repeated. A row with several figures yields {name: (figure, step)}."""
import collections
import contextlib
import http.client
import itertools
import json
import mmap
import os
import pathlib
import resource
import select
import socket
import statistics
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import dns.message

import machine
from growth_report import comparable_length
from harness import PATIENT, Site, acl, run_program, sandbox
from harness.sources import is_proconsul
from harness.topics.watchers import cpu_ms

SETTINGS = acl.settings(dict.fromkeys(("master", "agent", "default"), acl.MASTER)) | {
    "limits": {"http_max_conns_per_client": 4000},
    "log_level": "warn",
    "disable_coordinates": True,
    "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
}
ROUND_S = 0.15  # A round repeats its work for about this time.
REACTION_S = 0.3  # Reactions to changes that are this far apart do not merge.
TRANSACTION_OPERATIONS = 60  # Consul 1.8 allows 64.

# `store` describes the size 1. fill(run) grows the store from run.before to run.size.
# With `restarts`, a row kills the server and starts it again.
Part = collections.namedtuple("Part", "store fill rows restarts", defaults=[False])


class Client:
    """One connection. Calling it sends a request and returns the decoded response."""

    def __init__(self, agent):
        self.connection = http.client.HTTPConnection(*agent.endpoint(), timeout=300)
        self.body = self.index = None

    def send(self, method, path, body=None, token=acl.MASTER):
        if isinstance(body, (dict, list)):
            body = json.dumps(body).encode()
        self.connection.request(method, "/v1" + path, body, {"X-Consul-Token": token})

    def receive(self):
        response = self.connection.getresponse()
        self.body, self.index = response.read(), response.getheader("X-Consul-Index")
        assert response.status in (200, 404), (response.status, self.body[:300])
        if self.body and "json" in response.getheader("Content-Type", ""):
            return json.loads(self.body)
        return self.body

    def __call__(self, *request, **options):
        self.send(*request, **options)
        return self.receive()


def memory_mib(agent):
    """Returns the anonymous memory plus the store's file, of which VmRSS misses a part."""
    files_kib = {}
    for link in pathlib.Path("/proc/%d/fd" % agent.process.pid).iterdir():
        with contextlib.suppress(OSError):
            if "memfd:" in os.readlink(link):
                files_kib[link.stat().st_ino] = link.stat().st_blocks / 2
    return (int(agent.process.status("RssAnon")) + sum(files_kib.values())) / 1024


class Run:
    """A server and a client agent, which end with the ExitStack."""

    def __init__(self, program, shim, stack, restarts):
        self.is_proconsul, self.stack = is_proconsul(program), stack
        self.site = Site(1, SETTINGS | PATIENT, program, sandbox.fast_storage_dir())
        self.server = self.site.servers[0]
        if not restarts:
            machine.use_fast_log_store(self.server)
        record = pathlib.Path(self.site.dir, "longest")
        record.write_bytes(bytes(8))
        with record.open("r+b") as file:
            self.longest = mmap.mmap(file.fileno(), 8)
        if self.is_proconsul:
            self.server.preload(shim, STEP_SHIM_FILE=str(record))
        stack.enter_context(self.site)
        stack.callback(self.kill)
        self.agent = self.site.start_agent(settled=False)
        self.site.settle()
        self.serial = itertools.count(10000)  # Equally long numbers give equally long responses.
        self.kept = {}  # what a part's filling leaves for its rows
        self.idle = {}  # {agent: CPU time in ms/s}
        self.before = self.size = self.fill_ms = 0
        self.empty_mib = self.filled_mib = memory_mib(self.server)
        self.begin_row()

    def kill(self):
        """Consul's agents would take seconds to leave."""
        for agent in self.site.agents + self.site.servers:
            agent.kill()

    def begin_row(self):
        self.client = Client(self.agent)
        self.lengths = None  # of the responses, once the row has recorded them
        self.exact = True  # whether another version's responses must have the same lengths
        self.is_recording = False

    def grow(self, fill, size):
        self.before, self.size = self.size, size
        self.begin_row()
        start = cpu_ms(self.server)
        fill(self)
        self.fill_ms += cpu_ms(self.server) - start
        self.settle()
        self.filled_mib = memory_mib(self.server)

    def added(self, count):
        """Returns the numbers of the items to add, if the size 1 has `count` of them."""
        return range(count * self.before, count * self.size)

    def settle(self):
        """Waits until the server has little to do, and notes the idle cost."""
        agents, samples = (self.server, self.agent), []
        while len(samples) < 3 or (samples[-1][0] > 30 and len(samples) < 30):
            samples.append(idle_rates(agents, 0.2))
        self.idle = dict(zip(agents, map(min, zip(*samples))))

    def cost(self, work, *agents):
        """Returns the CPU time in ms that work() costs the agents, by default the server."""
        agents = agents or (self.server,)
        start, began = cpu_ms(*agents), time.monotonic()
        work()
        idle = sum(self.idle.get(agent, 0) for agent in agents) * (time.monotonic() - began)
        return max(cpu_ms(*agents) - start - idle, 0.001)

    def command_ms(self, *words):
        """Runs a command of the program against the client agent, and returns its CPU time."""
        address = "%s:%d" % self.agent.endpoint()
        env = os.environ | {"CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": acl.MASTER}
        start = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        done = run_program([self.site.binary, *words], env=env)
        assert done.returncode == 0, (words, done.stdout[-300:], done.stderr[-300:])
        return 1000 * (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - start)

    def take_step_ms(self):
        """Returns the longest step since the last call, or None for Consul."""
        if not self.is_proconsul:
            return None
        (nanoseconds,) = struct.unpack("Q", self.longest)
        self.longest[:] = bytes(8)
        return nanoseconds / 1e6

    @contextlib.contextmanager
    def recording(self):
        """Records the lengths of the responses to call() and resolve() during the block."""
        self.lengths, self.is_recording = [], True
        yield
        self.is_recording = False

    def call(self, *request, client=None, **options):
        """Sends a request, by default through the client agent."""
        client = client or self.client
        result = client(*request, **options)
        if self.is_recording:
            self.lengths.append(comparable_length(client.body))
        return result

    def resolve(self, agent, name, kind="A"):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(60)
            client.sendto(dns.message.make_query(name, kind).to_wire(), agent.endpoint("dns"))
            records = dns.message.from_wire(client.recv(4096), ignore_trailing=True).answer
        assert records, name
        if self.is_recording:
            self.lengths.append(sum(map(len, records)))

    def transact(self, records):
        """Writes (kind, record) pairs to the server. The default verb is "set"."""
        operations = ({kind: {"Verb": "set", **record}} for kind, record in records)
        client = Client(self.server)
        while batch := list(itertools.islice(operations, TRANSACTION_OPERATIONS)):
            client("PUT", "/txn", batch)

    def put_all(self, path, bodies):
        """Sends the bodies on eight connections to the server, and returns the responses."""
        local = threading.local()

        def connect():
            local.client = Client(self.server)

        with ThreadPoolExecutor(8, initializer=connect) as pool:
            return list(pool.map(lambda body: local.client("PUT", path, body), bodies))

    def session(self, **fields):
        body = {"Name": "s", "NodeChecks": [], "LockDelay": "0s", **fields}
        return self.call("PUT", "/session/create", body)["ID"]


def idle_rates(agents, seconds):
    """Sleeps, and returns each agent's CPU time meanwhile in ms/s."""
    starts, began = [cpu_ms(agent) for agent in agents], time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    return [(cpu_ms(agent) - start) / elapsed for agent, start in zip(agents, starts)]


def repeat(work, operations=1, each=0, with_agent=False, most=100):
    """Returns a row for work(run), which does so many `operations`.

    With `each`, the work handles so many items at the size 1, and the figure is in µs for each.
    `with_agent` adds the client agent's CPU time. A round calls the work at `most` so often."""

    def row(run):
        agents = [run.server]
        if with_agent:
            agents.append(run.agent)
        divisor = operations
        if each:
            divisor *= each * run.size / 1000
        began = time.monotonic()
        with run.recording():
            work(run)
        count = max(1, min(most, int(ROUND_S / (time.monotonic() - began))))
        run.take_step_ms()
        while True:
            yield run.cost(lambda: [work(run) for _ in range(count)], *agents) / count / divisor

    return row


def get(path, length=0, each=0, **options):
    """Returns a row for a read. The result must have `length` items, and `each` for each size."""

    def work(run):
        result = run.call("GET", path)
        if isinstance(result, dict) and "Failovers" in result:  # a prepared query
            result = result["Nodes"]
        assert len(result) == length + each * run.size, (path, len(result))

    return repeat(work, each=each, **options)


def describe(path, each=0):
    """Returns a row for a read from the server whose response differs between processes."""

    def work(run):
        run.exact = False
        assert run.call("GET", path, client=Client(run.server)), path

    return repeat(work, each=each)


def only_proconsul(row):
    def wrapped(run):
        if run.is_proconsul:
            yield from row(run)

    return wrapped


def with_command(command, row):
    """Returns a row that only the releases of Proconsul with this command have."""

    def wrapped(run):
        if " %s " % command in run_program([run.site.binary, *command.split(), "-h"]).stdout:
            yield from row(run)

    return only_proconsul(wrapped)


def watched(path, change):
    """Returns a row for change(run), which leaves the result of one blocking query as it is."""

    def row(run):
        watcher = Client(run.agent)
        with run.recording():
            length = len(run.call("GET", path, client=watcher))

        def park():
            watcher.send("GET", "%s?index=%s" % (path, watcher.index))

        def work():
            change(run)
            until = time.monotonic() + REACTION_S
            while (left := until - time.monotonic()) > 0:
                if select.select([watcher.connection.sock], [], [], left)[0]:
                    assert len(watcher.receive()) == length, path
                    park()

        with contextlib.closing(watcher.connection):
            park()
            work()
            while True:
                yield statistics.median(run.cost(work) for _ in range(3))

    return row


def idle(seconds=10.5):
    """Returns a row for the idle cost. The default time includes one comparison of the catalog."""

    def row(run):
        yield idle_rates([run.server], seconds)[0]

    return row


def filled_mib(run):
    yield run.filled_mib


def bytes_each(count):
    """Returns a row for the memory that an item adds, if the size 1 has `count` of them."""

    def row(run):
        yield (run.filled_mib - run.empty_mib) * 2**20 / (count * run.size)

    return row


def fill_us_each(count):
    """Returns a row for the CPU time of the filling, if the size 1 has `count` items."""

    def row(run):
        yield run.fill_ms * 1000 / (count * run.size)

    return row
