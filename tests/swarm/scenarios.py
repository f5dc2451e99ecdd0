"""The clients that know what a correct response is. Each has keys or a node of its own, and checks
only what follows from the requests that have succeeded. It reports a completed check with
Swarm.confirm()."""
import asyncio
import base64
import contextlib
import functools
import json
import os
import ssl

from harness import BINARY, run_program

from . import api
from .clients import CLIENTS
from .dice import listed
from .names import ALIAS, LISTING, PATRONI_USER_AGENT, SCOPES, SCRATCH, SCRATCH_NODE
from .request import BROKEN, connection, delete, get, plain_body, put, read_response

NODE_SERVICES_MAX = 10_000
STEP_KEYS_MAX = 65_536  # A larger tree is deleted in several steps.


class Scratch:
    """A new directory of keys for one run of a scenario, which uses it through one agent."""

    def __init__(self, swarm, dice, agent):
        self.swarm, self.agent = swarm, agent
        self.prefix = "%s%s/" % (SCRATCH, dice.randbytes(8).hex())
        self.path = "kv/" + self.prefix
        self.marker = self.path + "marker"  # It is written first.
        self.older_backups = list(swarm.pools["snapshot"])
        self.older_restores = len(swarm.restores)

    async def may_be_restored(self):
        """Returns False if no restore has taken effect since the marker was written. That of an
        older backup would have deleted the marker."""
        is_marked = await self.swarm.call(self.agent, get(self.marker, consistent=""))
        restores = self.swarm.restores[self.older_restores :]
        return not is_marked or any(one.body not in self.older_backups for one in restores)

    async def expect(self, holds, what):
        """Checks a result that only a restore can excuse."""
        if holds:
            self.swarm.confirm(what)
        elif not await self.may_be_restored():
            self.swarm.fail("expected: " + what, (self.agent.name, self.prefix))

    async def transact(self, operations, size=127):
        """Sends `size` operations at a time while the storm lasts, and returns how many have
        succeeded. An attempt that has timed out can take effect later, but not without the key
        "tree/", which a delete of that directory removes first."""
        guard = {"KV": {"Verb": "get", "Key": self.prefix + "tree/"}}
        if not await self.swarm.call(self.agent, put(self.path + "tree/")):
            return 0
        for first in range(0, len(operations), size):
            request = put("txn", [guard, *operations[first : first + size]])
            if not self.swarm.storming or not await self.swarm.insist(self.agent, request):
                return first
        return len(operations)

    async def keys(self, directory):
        """Returns the paths of the current keys in a subdirectory, or None after an error."""
        request = get(self.path + directory, keys="", consistent="")
        status, _, body = await self.swarm.fetch(self.agent, request)
        return {"kv/" + key for key in json.loads(body or "[]")} if status in (200, 404) else None


def alone(scenario):
    """Runs a costly scenario only during the storm, and only once at a time. The scenario also
    receives a Scratch, whose keys are deleted afterwards."""

    @functools.wraps(scenario)
    async def run(swarm, dice, agent):
        if scenario in swarm.scenarios or not swarm.storming:
            return
        scratch = Scratch(swarm, dice, agent)
        swarm.scenarios.add(scenario)
        try:
            if await swarm.call(agent, put(scratch.marker)):
                await scenario(swarm, dice, agent, scratch)
        finally:
            await swarm.insist(agent, delete(scratch.path, recurse=""))
            swarm.scenarios.remove(scenario)

    return run


# --- Equal responses ---


def expect_equal(swarm, what, responses):
    """Responses to one query must have equal bodies if they have the same index."""
    bodies = {}
    for status, headers, body in responses:
        index = headers.get("x-consul-index")
        if status == 200 and index in bodies:
            assert plain_body(headers, body) == bodies[index], "%s at index %s" % (what, index)
            swarm.confirm(what)
        elif status == 200:
            bodies[index] = plain_body(headers, body)


@listed(CLIENTS, 0.5)
async def listing_watcher(swarm, dice, agent):
    """Follows small changes of a listing, of which a client agent receives only the changed part.
    A query without an index always gets the whole response."""
    path = "kv/" + LISTING
    query = {"recurse": ""} | dice.fields(pretty="")
    for _ in range(dice.one(2, 5)):
        watch = get(path, **query, **dice.fields(cached=""))
        swarm.make_blocking(dice, agent, watch)
        watched, _ = await asyncio.gather(
            swarm.fetch(agent, watch), swarm.call(agent, api.listing_write(swarm, dice))
        )
        plain = await swarm.fetch(agent, get(path, **query))
        expect_equal(swarm, "watched listing", [watched, plain])
        swarm.learn(agent, watch, *plain)


@listed(CLIENTS, 0.5)
async def compressed_reader(swarm, dice, agent):
    """A local client gets no gzip for a large response, unless a server has compressed that for all
    equal blocking queries."""
    request = get("kv/" + LISTING, recurse="", **dice.fields(index=1))
    plain = await swarm.fetch(agent, request)
    request.headers["accept-encoding"] = "gzip"
    is_remote = dice.chance(0.7)
    status, headers, body = await swarm.fetch(agent, request, remote=is_remote)
    if status == 200 and len(plain_body(headers, body)) > 4096:
        is_compressed = "content-encoding" in headers
        assert is_remote or "index" in request.query or not is_compressed, "gzip for a local client"
        what = "gzip body" if is_compressed else "body without gzip"
        expect_equal(swarm, what, [plain, (status, headers, body)])


@listed(CLIENTS, 0.03)
@alone
async def unread_responses(swarm, dice, agent, scratch):
    """The responses exceed the 96 MiB of one address, so the later ones wait for memory. They share
    no body, because their tags differ. The Unix socket takes only a small part of each. The
    agent closes the connections that read nothing for over 5 s."""
    for number in range(4):
        if not await swarm.insist(agent, put(scratch.path + str(number), bytes(500_000))):
            return
    requests = [get(scratch.path, recurse="", tag=number) for number in range(45)]
    seconds = dice.one(3, 5, 9)

    async def read_late(request, abandons):
        with contextlib.suppress(*BROKEN):
            async with swarm.must_end(agent, request):
                async with connection(agent.data_dir + ".http") as (reader, writer):
                    swarm.prepare(agent, request)
                    writer.write(request.wire())
                    await asyncio.sleep(seconds)
                    return None if abandons else await read_response(reader)

    responses = await asyncio.gather(*(read_late(one, dice.chance(0.5)) for one in requests))
    expect_equal(swarm, "late response", filter(None, responses))


# --- TLS ---


class ResumingContext(ssl.SSLContext):
    """Offers a session, for which asyncio has no argument."""

    session = None

    def wrap_bio(self, *arguments, **options):
        return super().wrap_bio(*arguments, **options, session=self.session)


@listed(CLIENTS, 0.5)
async def resuming(swarm, dice, agent):
    """Resumes a TLS session, which must outlast neither a reload nor a restart."""
    context = ResumingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    is_void = False
    for _ in range(3):
        request = get("agent/version")
        swarm.prepare(agent, request)
        async with swarm.must_end(agent, request):
            async with connection(agent.endpoint("https"), context) as (reader, writer):
                issuer, link = agent.process, writer.get_extra_info("ssl_object")
                writer.write(request.wire())
                await read_response(reader)
                assert not (is_void and link.session_reused), "a void session was resumed"
                if is_void or link.session_reused:
                    swarm.confirm("void TLS session" if is_void else "resumed TLS session")
                context.session = link.session
        await dice.pause(5)
        is_void = not issuer.alive()
        if dice.chance(0.1):
            is_void |= (await swarm.fetch(agent, put("agent/reload")))[0] == 200


# --- Slow entries ---


async def write_and_delete_tree(swarm, dice, agent, scratch, count, size):
    """Writes `count` keys with `size` bytes each. A worker deletes them while reads pass it. No
    read may show the last key once another has not, or once the delete is over."""
    keys = ["%stree/%05d" % (scratch.prefix, number) for number in range(count)]
    value = base64.b64encode(bytes(size)).decode()
    writes = [{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys]
    count = await scratch.transact(writes, 1 if size > 0 else 127)
    if count == 0:
        return
    deletion = asyncio.create_task(swarm.call(agent, delete(scratch.path + "tree/", recurse="")))
    is_gone = is_over = False
    while not is_over:
        is_over = deletion.done()
        is_gone |= is_over and bool(deletion.result())
        reader = dice.choice(agent.site.servers + agent.site.agents)
        with contextlib.suppress(*BROKEN):
            await swarm.call(reader, get(scratch.marker, consistent=""))
            status, _, _ = await swarm.fetch(reader, get("kv/" + keys[count - 1], consistent=""))
            if is_gone and status in (200, 404):
                await scratch.expect(status == 404, "key that stays deleted")
            is_gone |= status == 404
        await dice.pause(0.1)
    if deletion.result() and (left := await scratch.keys("tree/")) is not None:
        kind = "in several steps" if count > STEP_KEYS_MAX else "in one step"
        await scratch.expect(not left, "tree deleted " + kind)


@listed(CLIENTS, 0.05)
@alone
async def large_tree(swarm, dice, agent, scratch):
    count = dice.one(9000, 9000, STEP_KEYS_MAX + 1000)
    await write_and_delete_tree(swarm, dice, agent, scratch, count, 0)


@listed(CLIENTS, 0.05)
@alone
async def large_values(swarm, dice, agent, scratch):
    """Frees so much memory that the servers compact their stores, which they do after 5 s."""
    await write_and_delete_tree(swarm, dice, agent, scratch, 80, 380_000)
    await asyncio.sleep(10)


@listed(CLIENTS, 0.02)
@alone
async def full_node(swarm, dice, agent, scratch):
    """Fills a node with services, and removes it in one slow entry."""

    def register(number):
        service = {"ID": str(number), "Service": "filler"}
        return {"Service": {"Verb": "set", "Node": SCRATCH_NODE, "Service": service}}

    node = {"Node": {"Verb": "set", "Node": {"Node": SCRATCH_NODE, "Address": "10.0.0.3"}}}
    removal = put("catalog/deregister", {"Node": SCRATCH_NODE})
    writes = [node, *map(register, range(NODE_SERVICES_MAX))]
    if await scratch.transact(writes) == len(writes):
        status, _, body = await swarm.fetch(agent, put("txn", [register(NODE_SERVICES_MAX)]))
        if status == 200 or b"%d" % NODE_SERVICES_MAX in body:
            await scratch.expect(status != 200, "refusal of a service on a full node")
    await swarm.insist(agent, removal)


@listed(CLIENTS, 0.05)
@alone
async def write_flood(swarm, dice, agent, scratch):
    """Exceeds one token's share of the writes in progress, beside a write of Patroni. A write that
    is refused for that reason has not been performed."""
    requests = [put(scratch.path + str(number), bytes(400_000)) for number in range(24)]
    requests[-1].headers["user-agent"] = PATRONI_USER_AGENT

    async def write(request, seconds):
        with contextlib.suppress(*BROKEN):
            return (await asyncio.wait_for(swarm.fetch(agent, request), seconds))[2]

    patience = [dice.one(None, None, None, 0.1) for _ in requests]
    bodies = await asyncio.gather(*map(write, requests, patience))
    stored = await scratch.keys("")
    for request, body in zip(requests, bodies if stored is not None else ()):
        if body and b"too many writes are waiting" in body:
            assert request.path not in stored, "a refused write was performed"
            swarm.confirm("write refused in a flood")
        elif body == b"true":
            await scratch.expect(request.path in stored, "write stored in a flood")


@listed(CLIENTS, 0.3)
@alone
async def failed_writes(swarm, dice, agent, scratch):
    """A write that has failed or was abandoned takes no effect after a later one has succeeded."""
    if "trial" in swarm.variants:  # The rule needs feature level 11.
        return
    absent = set()
    for number in range(10):
        write = put("%sfailed/%d" % (scratch.path, number))
        with contextlib.suppress(*BROKEN):
            await asyncio.wait_for(swarm.exchange(agent, write), dice.one(0.002, 0.02, 1))
        if not swarm.storming:
            break
        if await swarm.call(agent, put(scratch.path + "later")):
            if (stored := await scratch.keys("failed/")) is not None:
                absent |= {write.path} - stored
    await dice.pause(10)
    if absent and (stored := await scratch.keys("failed/")) is not None:
        await scratch.expect(not absent & stored, "failed write that stays without effect")


# --- Restores ---


@listed(CLIENTS, 0.02)
@alone
async def restore_beside_lock(swarm, dice, agent, scratch):
    """A restore keeps a newer lock and a newer policy."""
    if agent.site is not swarm.sites[0]:
        return
    await swarm.call(agent, put("catalog/register", {"Node": "holder", "Address": "10.0.0.4"}))
    session = await swarm.call(agent, put("session/create", {"Node": "holder", "Checks": []}))
    lock, name = scratch.path + "lock", dice.randbytes(8).hex()
    if not session or not await swarm.call(agent, put(lock, acquire=session["ID"])):
        return
    has_policy = await swarm.call(agent, put("acl/policy", {"Name": name}))
    status, _, _ = await swarm.fetch(agent, put("snapshot", dice.choice(scratch.older_backups)))
    if status != 200:
        return
    status, _, body = await swarm.fetch(agent, get(lock, consistent=""))
    if status in (200, 404):
        assert session["ID"].encode() in body, "a restore has ended a lock"
        swarm.confirm("lock kept by a restore")
    status, _, _ = await swarm.fetch(agent, get("acl/policy/name/" + name, consistent=""))
    if has_policy and status in (200, 404):
        if not any("replace-acls" in restore.query for restore in swarm.restores):
            assert status == 200, "a restore has deleted a policy"
            swarm.confirm("policy kept by a restore")
    await swarm.call(agent, put("session/destroy/" + session["ID"]))


# --- Commands ---


async def run_command(swarm, agent, *arguments, **options):
    """Returns the command's output if it has succeeded, and otherwise None."""
    environment = os.environ | {
        "CONSUL_HTTP_ADDR": "https://%s:%d" % agent.endpoint("https"),
        "CONSUL_HTTP_SSL_VERIFY": "false",
        "CONSUL_HTTP_TOKEN": swarm.management_token,
    }
    swarm.counts["other"] += 1
    swarm.note(agent, "COMMAND " + " ".join(arguments))
    command = [BINARY, *arguments]
    done = await asyncio.to_thread(run_program, command, env=environment, timeout=None, **options)
    swarm.note(agent, "STATUS %d of %s: %.2000s" % (done.returncode, arguments[0], done.stderr))
    return done.stdout if done.returncode == 0 else None


@listed(CLIENTS, 0.1)
@alone
async def import_command(swarm, dice, agent, scratch):
    """The command sends all its requests on one connection, which the agent may close."""
    prefix = scratch.prefix + "imported/"
    values = {prefix + str(i): base64.b64encode(dice.randbytes(9)).decode() for i in range(8)}
    entries = [{"key": key, "flags": 0, "value": value} for key, value in values.items()]
    if await run_command(swarm, agent, "kv", "import", "-", input=json.dumps(entries)):
        if exported := await run_command(swarm, agent, "kv", "export", prefix):
            await scratch.expect(json.loads(exported) == entries, "export that equals the import")


@listed(CLIENTS, 0.1)
@alone
async def lock_command(swarm, dice, agent, scratch):
    """The command keeps its connection while it forks its helpers and the job."""
    job = "sleep %s; echo done" % dice.one(0, 0, 1.5)
    options = ["-timeout=3s", "-child-exit-code", "-n=%d" % dice.one(1, 2)]
    output = await run_command(swarm, agent, "lock", *options, scratch.prefix + "lock", job)
    if output is not None:
        assert output == "done\n", "the job has not run exactly once"
        swarm.confirm("lock command")


@listed(CLIENTS, 0.05)
@alone
async def snapshot_commands(swarm, dice, agent, _):
    """A backup that the command has saved is complete, whatever has happened to the transfer."""
    path = str(swarm.directory / "backup.snap")
    if await run_command(swarm, agent, "snapshot", "save", *dice.some(["-stale"]), path):
        assert await run_command(swarm, agent, "snapshot", "inspect", path), "a damaged backup"
        swarm.confirm("snapshot save")
        options = ["-dry-run", *dice.some(["-replace-acls"])]
        if await run_command(swarm, agent, "snapshot", "restore", *options, path):
            swarm.confirm("dry run of a restore")


@listed(CLIENTS, 0.05)
@alone
async def key_restore_command(swarm, dice, agent, scratch):
    path, key = str(swarm.directory / "key.snap"), scratch.prefix + "single"
    if not await swarm.call(agent, put("kv/" + key)):
        return
    if await run_command(swarm, agent, "snapshot", "save", path):
        await swarm.call(agent, dice.one(delete, put)("kv/" + key))
        if await run_command(swarm, agent, "snapshot", "restore", "-key=" + key, path):
            if (stored := await scratch.keys("")) is not None:
                await scratch.expect("kv/" + key in stored, "key restored alone")


@listed(CLIENTS, 0.5)
@alone
async def cluster_command(swarm, dice, agent, _):
    """Any result is correct, because the cluster may stop or begin to run at any time."""
    scope = dice.choice(SCOPES)
    config, leader = "service/%s/config" % scope, "service/%s/leader" % scope
    # Nothing listens on the first port, so the command turns to the second.
    addresses = "-http-addr=https://%s:1,%s:%d" % (agent.address, *agent.endpoint("https"))
    until = "-until=" + dice.one("ok", "servers", "fenced", "primary", "replica=" + agent.name)
    command, *arguments = dice.one(
        ("kv history", *dice.some([addresses, "-erase"]), config),
        ("kv history", "-restore=%d" % dice.randint(1, 4), *dice.some(["-force"]), config),
        ("kv put", addresses, leader, agent.name),
        ("kv delete", *dice.one([leader], ["-recurse", "service/" + scope])),
        ("maint", dice.one("-enable", "-disable"), "-service=%s/%s" % (scope, agent.name)),
        ("services deregister", "-id=%s/%s" % (scope, agent.name)),
        ("alias set", *dice.some(["-force"]), ALIAS, scope),
        ("status", addresses, "-timeout=3s", until, scope),
    )
    if await run_command(swarm, agent, *command.split(), *arguments) is not None:
        swarm.confirm(command + " command")


@listed(CLIENTS, 0.2)
@alone
async def installed_files(swarm, dice, agent, _):
    """A host's record of installed files is replaced while the agents report their digests."""
    if "generated" not in swarm.variants:
        return
    record = agent.config_dir / "installed/patroni.sha256"
    record.parent.mkdir(exist_ok=True)
    names = dice.some([record, agent.config_dir / "site.hcl", "/missing", "patroni-pg.yml"])
    text = "".join(
        "%s  %s\n" % (dice.randbytes(32).hex(), name) for name in names * dice.one(1, 99)
    )
    record.write_text(text[: dice.one(None, None, 70)])
    await run_command(swarm, agent, "site", "status", "-dir=%s" % agent.config_dir.parents[1])
