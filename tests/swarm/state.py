"""The state of one seed, which all of its operations share."""
import asyncio
import collections
import contextlib
import datetime
import functools
import json
import os
import pathlib
import signal
import ssl
import time
import traceback

from harness import BINARY, acl

from . import evidence, scenarios, sites  # noqa: F401 (The scenarios add themselves to CLIENTS.)
from .api import REQUESTS
from .clients import CLIENTS
from .dice import Dice
from .events import EVENTS
from .names import IDS, PATRONI_USER_AGENT, SCOPES, TOKENS, UUIDS
from .request import BROKEN, connection, plain_body, read_response

HANG_S = 50  # Every timeout that a request can meet is shorter.
# An agent repeats a read whenever it moves to another server, so no timeout limits the total. Under
# TSan, the servers can need over a minute for the restores and listings that a storm has left.
TSAN_RESPONSE_S = 150
SURPLUS_STOP_S = 90  # The manual allows a surplus server this time to stop.
SLOW_SHUTDOWN_S = 3  # The agent itself gives up a little later, and its stacks would be lost.
READ_HEADERS = {"accept-encoding": "gzip;q=0.5", "cache-control": "max-age=1, stale-if-error=9"}
READ_HEADERS["accept"] = "application/openmetrics-text"


@functools.cache
def response_seconds() -> int:
    return TSAN_RESPONSE_S if b"__tsan_init" in pathlib.Path(BINARY).read_bytes() else HANG_S


def name_of(item):
    """Returns the name of a variant or an operation."""
    return getattr(item, "__name__", item)


def tls_context(protocol):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context


class Swarm:
    """`directory` receives the logs. `include` and `exclude` name the variants and operations that
    the seed must or must not have."""

    def __init__(self, seed, directory, include=(), exclude=()):
        self.dice = Dice(seed)
        self.directory = directory
        self.include, self.exclude = include, exclude

        # What the seed has chosen
        self.variants = sites.consistent(self.choose(dict.fromkeys(sites.VARIANTS, 1), 0.25))
        self.request_kinds = self.choose(REQUESTS, 0.55)
        self.clients = self.choose(CLIENTS, 0.7)
        self.events = self.choose(EVENTS, 0.6)
        self.disk = "delay %d" % self.dice.one(0, 2, 10, 60)

        # What sites.build() provides
        self.sites = []
        self.agents = []  # of all sites, including the servers
        self.addresses = {}  # by node name
        self.initial_config = {}  # by agent
        self.members_of = {}  # the Patroni members, by agent
        self.outside = ""  # the address of the recursor and of the checks' target
        self.ca_path = ""
        self.management_token = acl.MASTER
        self.tokens = list(TOKENS.values())  # with fewer permissions
        self.revocable = []  # the accessor IDs of site tokens
        self.tls = {protocol: tls_context(protocol) for protocol in ("h2", "http/1.1")}

        # What the responses have shown
        self.indexes = collections.Counter()  # by path
        self.hashes = {}  # by agent and path
        self.pools = collections.defaultdict(lambda: collections.deque(maxlen=4))  # recent IDs
        self.watched = {}  # the last value of each lasting blocking query, by agent and target

        # The progress
        self.storming = False
        self.storm_end = 0
        self.next_removal = 0
        self.position = 1  # of the primaries' WAL, in MiB
        self.timelines = collections.Counter()  # by scope
        self.tasks = set()
        self.busy = set()  # the agents that have an event
        self.clones = []  # They run only during their event.
        self.scenarios = set()  # the costly ones that are running
        self.restores = []  # the requests that have begun; each may take effect much later
        self.counts = collections.Counter()  # of the operations, by protocol
        self.confirmed = collections.Counter()  # of the results that were checked, by kind
        self.failures = {}
        self.trace = (directory / "operations.log").open("w", buffering=1)

    def choose(self, table, share):
        """Returns a random part of the table, with distorted weights."""
        chosen = {}
        certain = self.dice.choice(list(table))
        for item, weight in table.items():
            factor = self.dice.one(1, 1, 1, 5)
            wanted = self.dice.chance(share) or item == certain or name_of(item) in self.include
            if wanted and name_of(item) not in self.exclude:
                chosen[item] = weight * factor
        return chosen

    def note(self, agent, text):
        now = datetime.datetime.now().time().isoformat("milliseconds")
        self.trace.write("%s %s %s\n" % (now, agent.name if agent else "-", text))

    def fail(self, what, detail):
        """Records a failure. `what` is the same text whenever that fault occurs."""
        self.note(None, "FAIL %s: %s" % (what, detail))
        self.failures.setdefault(what, "%.600s" % (detail,))

    def confirm(self, what):
        """Counts a correct result. The counts show that an operation does not merely fail."""
        self.confirmed[what] += 1

    def fail_with_stacks(self, what, detail):
        if not self.failures:
            evidence.save_stacks(self.directory, evidence.process_tree(os.getpid())[1:])
        self.fail(what, detail)

    # --- Names ---

    def node(self, dice):
        return dice.one(dice.choice(self.agents).name, dice.one("external-1", "external-2"))

    def instance(self, dice):
        return dice.one(*IDS, "%s/%s" % (dice.choice(SCOPES), dice.choice(self.agents).name))

    def token(self, dice):
        return dice.choice(self.tokens) if dice.chance(0.3) else self.management_token

    def known(self, dice, pool):
        """Returns an ID that a response has named, and mostly the newest."""
        values = self.pools[pool] or UUIDS
        return dice.one(values[-1], dice.choice(values))

    # --- Requests ---

    def prepare(self, agent, request, finishes=True):
        """Counts and logs a request, and gives it the management token unless it has a token."""
        request.headers.setdefault("x-consul-token", self.management_token)
        if agent.alive():
            self.counts["http"] += 1
        if (request.method, request.path) == ("PUT", "snapshot") and finishes:
            self.restores.append(request)
        self.note(agent, "%s %s %s" % (request.method, request.target(), request.payload()[:400]))

    def make_blocking(self, dice, agent, request):
        request.query.setdefault("wait", dice.one("20ms", "1s", "6s"))
        request.query.setdefault("index", self.indexes[request.path])
        if (agent, request.path) in self.hashes:
            request.query["hash"] = self.hashes[agent, request.path]

    def requests(self, dice, agent, most):
        """Returns between one and `most` requests, with random tokens and modes."""
        count = dice.randint(1, most)
        requests = [dice.weighted(self.request_kinds)(self, dice) for _ in range(count)]
        for request in requests:
            request.headers["x-consul-token"] = self.token(dice)
            if dice.chance(0.05):
                request.headers["x-consul-token"] = dice.one("", "unknown")
            if dice.chance(0.1):
                request.query["token"] = self.token(dice)
            if dice.chance(0.1):
                request.headers["user-agent"] = PATRONI_USER_AGENT
            if "dc2" in self.variants and dice.chance(0.25):
                request.query.setdefault("dc", dice.one("dc1", "dc2"))
            if request.method == "GET":
                request.headers |= dice.fields(**READ_HEADERS)
                if mode := dice.one("", "stale", "consistent", "cached", "pretty"):
                    request.query[mode] = ""
                if dice.chance(0.5):
                    self.make_blocking(dice, agent, request)
            self.prepare(agent, request)
        return requests

    def connect(self, dice, agent, **options):
        """Connects to the agent's HTTP API: mostly with plain TCP."""
        options["reset"] = dice.chance(0.5)
        if dice.chance(0.1):
            return connection(agent.endpoint("https"), self.tls["http/1.1"], **options)
        if dice.chance(0.1):
            return connection(agent.data_dir + ".http", **options)
        return connection(agent.endpoint(), remote=dice.chance(0.3), **options)

    @contextlib.asynccontextmanager
    async def must_end(self, agent, request):
        """The limit begins when the storm has ended. Until then, a slow machine can keep a large
        request behind hundreds of others."""
        deadline = max(time.monotonic(), self.storm_end) + response_seconds()
        try:
            async with asyncio.timeout_at(deadline):
                yield
        except TimeoutError:
            route = "/".join(request.path.split("/")[:2])
            what = "no response to %s %s" % (request.method, route)
            self.fail_with_stacks(what, (agent.name, request.target()))
            raise

    def learn(self, agent, request, status, headers, body):
        """Checks a response, remembers its IDs and its index, and returns its value."""
        self.indexes[request.path] = headers.get("x-consul-index", self.indexes[request.path])
        if "x-consul-contenthash" in headers:
            self.hashes[agent, request.path] = headers["x-consul-contenthash"]
        body = plain_body(headers, body)
        if request.refusal:
            assert status != 200, "accepted in spite of: %s" % request.refusal
            if request.refusal in body:
                self.confirm("refusal with " + request.refusal.decode())
        if status != 200 or not body:
            return None
        if (request.method, request.path) == ("GET", "snapshot"):
            if request.query.get("dc", agent.site.extra["datacenter"]) == "dc1":
                self.pools["snapshot"].append(body)
        if "json" not in headers.get("content-type", ""):
            return None
        value = json.loads(body)
        if request.keep and "ID" in value:
            self.pools[request.keep].append(value["ID"])
        if request.method == "GET" and request.path.startswith("kv/"):
            keys = [entry if "keys" in request.query else entry["Key"] for entry in value]
            assert all(key.startswith(request.path[3:]) for key in keys), "another's response"
        return value

    async def exchange(self, agent, request, remote=False):
        self.prepare(agent, request)
        async with connection(agent.endpoint(), remote=remote) as (reader, writer):
            writer.write(request.wire())
            return await read_response(reader)

    async def fetch(self, agent, request, remote=False):
        """Returns the status, the headers and the body of a response, which must come in time."""
        async with self.must_end(agent, request):
            return await self.exchange(agent, request, remote)

    async def call(self, agent, request):
        """Returns the value of a successful response, and otherwise None."""
        with contextlib.suppress(*BROKEN):
            return self.learn(agent, request, *await self.fetch(agent, request))

    async def insist(self, agent, request):
        """Like call(), but repeats a failed request for a while, as long as the storm lasts."""
        for _ in range(20):
            if (value := await self.call(agent, request)) or not self.storming:
                break
            await asyncio.sleep(0.5)
        return value

    # --- Tasks ---

    def spawn(self, coroutine):
        """Runs an operation beside the others. Any error but a broken connection is a failure."""

        async def guarded():
            try:
                await coroutine
            except BROKEN:
                pass
            except Exception as error:
                what = "%s raised %s" % (coroutine.__name__, type(error).__name__)
                self.fail(what, traceback.format_exc(-2))

        task = asyncio.create_task(guarded(), name=coroutine.__name__)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def burst(self, dice, agent, most):
        """Starts between one and `most` clients. A quiet site has few, because each read makes a
        server finish its pending work, which hides the faults of its timers."""
        if "quiet" in self.variants and dice.chance(0.95):
            return
        for _ in range(dice.randint(1, most)):
            self.spawn(dice.weighted(self.clients)(self, dice.fork(), agent))

    async def start(self, agent):
        self.note(agent, "EVENT start")
        agent.start()
        while agent.alive() and not evidence.is_running(agent):
            await asyncio.sleep(0.2)

    async def stop(self, agent):
        await asyncio.to_thread(agent.process.terminate)
        await self.wait_exit(agent, reloads=self.dice.chance(0.2))

    def stop_seconds(self, agent):
        if agent.is_server and "surplus" in self.variants:
            return SURPLUS_STOP_S
        return HANG_S

    async def wait_exit(self, agent, reloads):
        """Requests, and perhaps reloads, keep coming while the agent stops."""
        deadline = time.monotonic() + self.stop_seconds(agent)
        slow_at = time.monotonic() + SLOW_SHUTDOWN_S
        while agent.alive():
            self.burst(self.dice, agent, 2)
            if reloads:
                agent.process.send_signal(signal.SIGHUP)
            await asyncio.sleep(0.15)
            if time.monotonic() > deadline:
                self.fail_with_stacks("a process does not exit", agent.name)
                agent.kill()
            elif not evidence.is_shutting_down(agent):
                slow_at = time.monotonic() + SLOW_SHUTDOWN_S
            elif time.monotonic() > slow_at:
                slow_at = deadline
                # A debugger would disturb the check for leaks, if the agent does finish.
                evidence.save_kernel_stacks(self.directory, evidence.process_tree(os.getpid()))

    def disturb(self, dice, agent, event):
        """Runs an event, if any, and then starts the agent if it is down. Returns the task."""
        self.busy.add(agent)
        return self.spawn(self.run_event(dice, agent, event))

    async def run_event(self, dice, agent, event):
        if event and agent.alive():
            self.counts["events"] += 1
            self.note(agent, "EVENT " + event.__name__)
            try:
                await event(self, dice, agent)
            except OSError as error:
                self.fail("cannot cause " + event.__name__, error)
        if not agent.alive():
            await self.start(agent)
            self.burst(dice, agent, 10)
        self.busy.remove(agent)
