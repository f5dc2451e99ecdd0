"""The events. Each listed function does to one agent what operators and machines do.

An agent has one event at a time. If the event leaves it stopped, Swarm.disturb() starts it."""
import asyncio
import collections
import contextlib
import pathlib
import resource
import shutil
import signal
import socket
import time

from harness.topics import descriptors, shims

from . import api, evidence, settings, sites
from .dice import listed
from .request import BROKEN, connection, get, put, read_response

EVENTS = {}


async def affect(swarm, dice, agent, targets, event):
    """Lets the event of `agent` cause another on each of the targets that has no event already."""
    for target in set(targets) - swarm.busy:
        swarm.disturb(dice.fork(), target, event)
    if agent in targets:
        await event(swarm, dice, agent)


# --- Configuration ---


def request_reload(dice, agent):
    if dice.chance(0.7):
        agent.process.send_signal(signal.SIGHUP)
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:  # as systemd's unit does
        link.sendto(b"r", socket.MSG_DONTWAIT, agent.options["env"]["PROCONSUL_RELOAD_SOCKET"])


@listed(EVENTS, 6)
async def reload(swarm, dice, agent):
    settings.write(swarm, agent, settings.any_settings(swarm, dice, agent))
    request_reload(dice, agent)


@listed(EVENTS)
async def invalid_reload(swarm, dice, agent):
    mistake = dice.one(
        {"no_such_key": 1},
        {"tls.https.cert_file": "/missing", "tls.https.key_file": "/missing"},
        {"services": [{"name": "web", "check": {"http": "http://a.example"}}]},
        {"domain": "other"},  # This needs a restart.
    )
    chosen = settings.harmless_settings(swarm, dice, agent)
    settings.write(swarm, agent, chosen | mistake)
    agent.process.send_signal(signal.SIGHUP)
    await asyncio.sleep(1)
    settings.write(swarm, agent, chosen)


# --- Processes ---


@listed(EVENTS, 5)
async def freeze(swarm, dice, agent):
    """Whatever arrives meanwhile then meets in one iteration of the event loop."""
    agent.process.send_signal(signal.SIGSTOP)
    swarm.burst(dice, agent, 10)
    await asyncio.sleep(dice.one(0.05, 0.3, 1.5, 4))
    agent.resume()


@listed(EVENTS)
async def stutter(swarm, dice, agent):
    """A leader that is paused again and again hands over."""
    for _ in range(8):
        agent.process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(dice.one(0.6, 0.9))
        agent.resume()
        await asyncio.sleep(0.2)


@listed(EVENTS, 4)
async def restart(swarm, dice, agent):
    swarm.burst(dice, agent, 15)
    await dice.pause(0.3)
    await swarm.stop(agent)
    await dice.pause(8)


@listed(EVENTS)
async def second_signal(swarm, dice, agent):
    """An impatient operator does not wait for the shutdown."""
    swarm.burst(dice, agent, 15)
    agent.process.terminate()
    await dice.pause(2)
    agent.process.expect_exit(-signal.SIGINT)  # The agent may have removed its handler already.
    agent.process.send_signal(signal.SIGINT)
    await swarm.wait_exit(agent, reloads=False)


@listed(EVENTS, 3)
async def stop_with_patroni(swarm, dice, agent):
    """A primary's Patroni and its agent get SIGTERM together. The agent keeps serving until the
    lock is released, or until it gives up a Patroni that is frozen."""

    async def release(seconds, process):
        await asyncio.sleep(seconds)
        is_waiting = "Waiting to see whether Patroni stops" in evidence.current_log(member.agent)
        if await member.release() and is_waiting and member.agent.process is process:
            swarm.confirm("lock released through a stopping agent")

    async def stop_both(swarm, dice, host):
        member.is_stopping = True
        if dice.chance(0.8):
            # With socket activation, a late request waits for the next start, after this event.
            swarm.spawn(release(dice.one(0.2, 2, 4), host.process))
        await swarm.stop(host)
        member.is_stopping = False

    hosts = [one for one in swarm.agents if one is agent or one not in swarm.busy]
    primaries = [x for host in hosts for x in swarm.members_of[host] if x.role == "primary"]
    if primaries:
        member = dice.choice(primaries)
        await affect(swarm, dice, agent, [member.agent], stop_both)


@listed(EVENTS, 3)
async def fence_fault(swarm, dice, agent):
    """The host's fence is frozen, reloaded, stopped or killed, and then runs again."""
    if not agent.host.runs("fence"):
        return
    database = swarm.members_of[agent][0].database
    fence = database.fence
    await asyncio.to_thread(dice.one(fence.pause, fence.reload, fence.stop, fence.kill))
    await dice.pause(10)
    if fence.alive():
        fence.resume()
    else:
        database.start_fence()


@listed(EVENTS)
async def crash(swarm, dice, agent):
    await asyncio.to_thread(agent.kill)
    if not agent.is_server and dice.chance(0.3):
        for name in ("services", "checks", "dns"):
            shutil.rmtree(pathlib.Path(agent.data_dir, name), ignore_errors=True)
    await dice.pause(10)


@listed(EVENTS)
async def power_cut(swarm, dice, agent):
    """All servers start at the same time, and elect a leader early. A client agent that has lost
    its power too returns later."""

    async def cut(swarm, dice, host):
        await asyncio.to_thread(host.kill)
        await asyncio.sleep(1 if host.is_server else dice.one(1, 10))

    await affect(swarm, dice, agent, [*swarm.sites[0].servers, agent], cut)


@listed(EVENTS, 3)
async def end_of_trial(swarm, dice, agent):
    """The server that holds the feature level down restarts without that setting."""

    async def restart_without_limit(swarm, dice, server):
        await swarm.stop(server)
        del server.extra["feature_level_max"], swarm.initial_config[server]["feature_level_max"]

    holders = [one for one in swarm.agents if "feature_level_max" in one.extra]
    await affect(swarm, dice, agent, holders, restart_without_limit)


@listed(EVENTS)
async def failed_start(swarm, dice, agent):
    """Another program has one of the ports, so the agent stops when it is partly started."""
    await swarm.stop(agent)
    ports = ["https", "serf_lan"] + ([] if agent.sockets else ["http", "dns"])
    with socket.create_server(agent.endpoint(dice.choice(ports))):
        agent.start()
        agent.process.expect_exit(1)
        await swarm.wait_exit(agent, reloads=False)


@listed(EVENTS)
async def slow_child(swarm, dice, agent):
    """On a busy machine, a starting script holds its copies of the descriptors for long."""
    swarm.burst(dice, agent, 15)
    await dice.pause(0.3)
    with descriptors.copied(agent.process.pid):
        await asyncio.sleep(dice.one(0.1, 1))


@listed(EVENTS)
async def few_descriptors(swarm, dice, agent):
    pid = agent.process.pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    allowed = len(descriptors.targets(pid)) + dice.one(0, 5)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (allowed, limits[1]))
    swarm.burst(dice, agent, 20)
    await asyncio.sleep(dice.one(0.3, 3))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


@listed(EVENTS)
async def memory_flood(swarm, dice, agent):
    """Unfinished bodies exceed the 96 MiB that clients without a token may hold. Half of them use
    the Unix socket, because one address may have only 200 connections."""
    request = put("agent/check/update/missing", bytes(510_000))
    data = memoryview(request.wire())
    statuses = collections.Counter()

    async def hold(endpoint, finishes):
        with contextlib.suppress(*BROKEN):
            async with swarm.must_end(agent, request), connection(endpoint) as (reader, writer):
                swarm.counts["http"] += 1
                writer.write(data[:-1])
                await asyncio.sleep(5)
                if finishes:
                    writer.write(data[-1:])
                    statuses[(await read_response(reader))[0]] += 1

    endpoints = [agent.endpoint(), agent.data_dir + ".http"] * 130
    flood = asyncio.gather(*(hold(endpoint, dice.chance(0.3)) for endpoint in endpoints))
    await asyncio.sleep(3)
    swarm.burst(dice, agent, 20)
    await flood
    swarm.note(agent, "FLOOD statuses %s" % dict(statuses))


# --- Networks and disks ---


@contextlib.asynccontextmanager
async def filtered(swarm, agent, others, action):
    """Applies an action of nftables to the packets between the agent and the `others`."""
    table = "t%d" % swarm.agents.index(agent)
    ends = agent.address, "{%s}" % ",".join(one.address for one in others if one is not agent)
    rules = ["ip saddr %s ip daddr %s %s" % (*pair, action) for pair in (ends, ends[::-1])]
    await asyncio.to_thread(agent.host.filter, "tcp flags rst accept", *rules, table=table)
    try:
        yield
    finally:
        await asyncio.to_thread(agent.host.filter, table=table)


@listed(EVENTS, 2)
async def partition(swarm, dice, agent):
    """Cuts the agent off from some or all others. Its clients still reach it."""
    others = dice.one(swarm.agents, dice.sample(swarm.agents, 2))
    action = dice.one("drop", "meta l4proto tcp reject with tcp reset")
    async with filtered(swarm, agent, others, action):
        await asyncio.sleep(dice.one(0.3, 2, 9))
        if dice.chance(0.3):
            await restart(swarm, dice, agent)


@listed(EVENTS)
async def packet_loss(swarm, dice, agent):
    action = "numgen random mod 100 < %d drop" % dice.one(5, 25)
    async with filtered(swarm, agent, swarm.agents, action):
        await asyncio.sleep(dice.one(4, 12))


@listed(EVENTS)
async def outage(swarm, dice, agent):
    """Takes the majority away."""
    for server in set(dice.sample(swarm.sites[0].servers, 2)) - swarm.busy:
        swarm.disturb(dice.fork(), server, dice.one(restart, crash, partition))
    await asyncio.sleep(10)


@listed(EVENTS, 2)
async def disk_stall(swarm, dice, agent):
    shims.set_disk(agent, dice.one("stall", "snapshots", "delay 700"))
    await asyncio.sleep(dice.one(1, 3, 8))
    if dice.chance(0.4):
        shims.set_disk(agent, "delay 150")
        await restart(swarm, dice, agent)
    shims.set_disk(agent, swarm.disk)


@listed(EVENTS)
async def cut_in_storage_stall(swarm, dice, agent):
    """No server can store a vote, so a leader that has stepped down resumes its term."""

    async def stall_and_cut(swarm, dice, server):
        shims.set_disk(server, "stall")
        async with filtered(swarm, server, swarm.agents, "drop"):
            await asyncio.sleep(4)
        await asyncio.sleep(dice.one(2, 4))
        shims.set_disk(server, swarm.disk)

    await affect(swarm, dice, agent, [*swarm.sites[0].servers, agent], stall_and_cut)


# --- Membership ---


async def begin_removal(swarm, agent):
    """Returns whether the agent may be removed. A careful operator removes a server only while the
    site can lose a voter."""
    if not agent.is_server:
        return True
    health = await swarm.call(agent, get("operator/autopilot/health"))
    if not health or not health["FailureTolerance"] or time.monotonic() < swarm.next_removal:
        return False
    swarm.next_removal = time.monotonic() + 20
    return True


@listed(EVENTS, 2)
async def leave(swarm, dice, agent):
    if await begin_removal(swarm, agent):
        swarm.burst(dice, agent, 10)
        agent.process.expect_exit(0)
        await swarm.call(agent, api.leave_request())
        await swarm.stop(agent)


@listed(EVENTS, 2)
async def repeated_leaves(swarm, dice, agent):
    """A server leaves and returns several times. Each round changes the Raft configuration,
    which the other events do too rarely to meet any periodic work."""
    if not agent.is_server or not await begin_removal(swarm, agent):
        return
    end = min(swarm.storm_end, time.monotonic() + 30)
    swarm.next_removal = end + 20
    while time.monotonic() < end and agent.alive():
        health = await swarm.call(agent, get("operator/autopilot/health"))
        if health and health["FailureTolerance"]:
            agent.process.expect_exit(0)
            await swarm.call(agent, api.leave_request())
            await swarm.stop(agent)
            await swarm.start(agent)
        await asyncio.sleep(0.5)


@listed(EVENTS)
async def removal(swarm, dice, agent):
    if await begin_removal(swarm, agent):
        await swarm.stop(agent)
        await asyncio.sleep(dice.one(0, 7))
        request = api.force_leave_request(dice, agent.name)
        # A server that was removed from Raft is banned for 60 s, which must end in time.
        if agent.is_server and time.monotonic() < swarm.storm_end - 30:
            request = api.remove_peer_request(agent.node_id())
        await swarm.call(dice.choice(agent.site.others(agent)), request)


@listed(EVENTS, 2)
async def cloned_agent(swarm, dice, agent):
    """A copy of a client agent's host runs beside it. The operator stops the copy, and restarts the
    original, whose entries in the catalog the copy has overwritten."""
    if agent.is_server:
        return
    agent.pause()
    clone = sites.add_clone(swarm, agent)
    agent.resume()
    await swarm.start(clone)
    await asyncio.sleep(dice.one(1, 6, 12))
    await swarm.call(dice.choice(agent.site.servers), get("operator/status"))
    await asyncio.to_thread(dice.one(clone.stop, clone.kill))
    await swarm.stop(agent)


@listed(EVENTS, 2)
async def emptied_server(swarm, dice, agent):
    """The server gets a new disk. Its operator restores the gossip keys, and perhaps its ID."""
    if agent.is_server and await begin_removal(swarm, agent):
        await dice.one(crash, restart)(swarm, dice, agent)
        directory = pathlib.Path(agent.data_dir)
        paths = [*directory.rglob("*.keyring"), *dice.some([directory / "node-id"])]
        restored = {path: path.read_bytes() for path in paths}
        shutil.rmtree(directory)
        for path, content in restored.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
