"""Runs one seed: it starts a site, overlaps operations in a storm, and checks that the site then
converges. series.py starts this module as a process, with the path of a file of options.

A seed chooses a variant of the site, and a random subset of the operations, because some faults
need one operation to be frequent, or another to be absent. All names come from small sets, so that
the operations collide. The storm lasts a minute, and any HTTP status is acceptable. A seed fails in
these cases:
- A process crashes, leaks memory, has a data race, stalls in its shutdown, or exits with a wrong
  status.
- A request never ends, or a read of a key gets the response for another key.
- A scenario gets a result that contradicts its earlier ones, or invalid input is accepted.
- Two servers lead in the same term.
- After the storm, the servers, the catalog, the agents, DNS and the blocking queries do not come to
  agree. With ACLs, an agent is not compared with the catalog, because its registrations may have
  lost their permissions.
- A listing that uses derived keys differs from the complete catalog.
- A default fails: a primary's name can be cached, a failed handler does not run again, a server has
  no backup, or a reload chooses the wrong one of a saved and a configured token.
- The feature level stays low without a reason, or alias checks are no longer evaluated.
- An idle agent has leaked descriptors, keeps the memory of deleted data or of former clients, or
  keeps using the CPU.
"""
import argparse
import asyncio
import contextlib
import faulthandler
import json
import logging
import os
import pathlib
import signal
import sys
import time

from harness import network, process, sandbox

from . import evidence, oracles, settings, sites
from .names import LISTING, SCRATCH, SCRATCH_NODE, SERVICES, TARGET_PORT
from .outside import Outside, serve
from .request import BROKEN, get
from .state import Swarm, response_seconds

CONVERGE_S = 90  # A removed server is banned for 60 s.
IDLE_S = CONVERGE_S + 120  # A server reviews each change of a leader lock for two minutes.
TASKS_MAX = 250
WATCHED_PATHS = ["kv/a", "kv/lock", "session/list", "catalog/services", "catalog/service/web"]
WATCHED_PATHS += ["health/state/critical", *("health/service/" + name for name in SERVICES)]
WATCHED_PATHS += ["health/state/warning", "health/checks/web"]


async def watch(swarm, agent, path, query):
    """Follows a path with blocking queries. A lost wake-up leaves an old value in swarm.watched."""
    index = 0
    target = get(path, **query).target()
    while True:
        with contextlib.suppress(*BROKEN):
            request = get(path, **query, index=index, wait="10m")
            status, headers, body = await swarm.exchange(agent, request)
            if status in (200, 404):
                new = int(headers["x-consul-index"])
                index = new if new >= index else 0
                swarm.watched[agent, target] = index, json.loads(body or "null")
        await asyncio.sleep(0.5)


def start_lasting_tasks(swarm):
    """Starts the watches and the Patroni members, and returns their tasks."""
    dice = swarm.dice
    for agent in swarm.agents:
        for path in dice.sample(WATCHED_PATHS, 2):
            swarm.spawn(watch(swarm, agent, path, dice.fields(stale="", passing="", tag="primary")))
        swarm.spawn(watch(swarm, agent, "kv/" + LISTING, {"recurse": ""} | dice.fields(stale="")))
        if "quiet" in swarm.variants:
            continue
        for member in swarm.members_of[agent]:
            if dice.chance(0.8 if member.database else 0.4):
                swarm.spawn(member.run(dice.fork()))
    return set(swarm.tasks)


async def storm(swarm, seconds, cores):
    """Starts clients and events at random. It starts fewer clients while the site and the test
    together use more CPU time than `cores`."""

    def cpu_seconds():
        pids = [os.getpid(), *(agent.process.pid for agent in swarm.agents)]
        return sum(map(oracles.cpu_seconds, pids))

    dice = swarm.dice.fork()
    share_of_events, overlap = dice.one(0.03, 0.1, 0.2), dice.one(1, 2, 3)
    start, used_before = time.monotonic(), cpu_seconds()
    swarm.storming, swarm.storm_end = True, start + seconds
    while time.monotonic() < swarm.storm_end:
        await asyncio.sleep(0.05)
        swarm.position += 1
        agent = dice.choice(swarm.agents)
        has_time = cpu_seconds() - used_before < (time.monotonic() - start) * cores
        if (has_time or dice.chance(0.2)) and len(swarm.tasks) < TASKS_MAX:
            swarm.burst(dice, agent, 12)
        if agent in swarm.busy:
            continue
        if not agent.alive():
            break  # It has crashed, and further operations would only bury the cause.
        if swarm.events and len(swarm.busy) < overlap and dice.chance(share_of_events):
            swarm.disturb(dice.fork(), agent, dice.weighted(swarm.events))
    swarm.storming = False


def patience(swarm):
    """Returns the seconds within which any operation or shutdown must end."""
    return max(response_seconds(), *map(swarm.stop_seconds, swarm.agents)) + 10


def all_alive(swarm):
    return all(agent.alive() or agent in swarm.busy for agent in swarm.agents)


async def operations_end(swarm, lasting):
    """Waits for the operations of the storm. Returns False after a crash or a hang."""
    while all_alive(swarm) and (running := swarm.tasks - lasting):
        done, stuck = await asyncio.wait(
            running, timeout=patience(swarm), return_when=asyncio.FIRST_COMPLETED
        )
        if not done:
            for task in stuck:
                task.print_stack()
            swarm.fail_with_stacks("operations never end", [task.get_name() for task in stuck])
            return False
    return all_alive(swarm)


def settings_remain(swarm):
    """Undoes the tokens with which a site cannot converge, and ends the checks that flap or keep an
    agent busy. Like an oracle, it is repeated until it succeeds."""
    for agent in swarm.agents:
        if "acl" in swarm.variants:
            # A wrong agent token outlasts a restart. With auto_encrypt, the agent then gets no
            # certificate, cannot reach the servers, and accepts only its recovery token.
            for use in settings.TOKEN_USES:
                body = {"Token": swarm.management_token}
                agent.call("PUT", "/v1/agent/token/" + use, body, token=settings.RECOVERY_TOKEN)
        agent.request("PUT", "/v1/agent/service/deregister/aliases")
        for name, check in agent.get_json("/v1/agent/checks").items():
            if "/" not in name and check["Type"] not in ("ttl", "alias"):
                agent.request("PUT", "/v1/agent/check/deregister/" + name)


def scratch_remains(swarm):
    """Deletes the large data that a restore or a failed request has left behind."""
    for site in swarm.sites:
        site.servers[0].call("DELETE", "/v1/kv/%s?recurse" % SCRATCH)
        site.servers[0].call("PUT", "/v1/catalog/deregister", {"Node": SCRATCH_NODE})


async def expect_no(swarm, oracle, *arguments, seconds=CONVERGE_S):
    """Repeats an oracle until it finds nothing. Returns whether that has happened in time."""
    deadline = time.monotonic() + seconds
    while all_alive(swarm):
        try:
            wrong = await asyncio.to_thread(oracle, swarm, *arguments)
        except Exception as error:  # Any request can fail until the site has recovered.
            wrong = repr(error)
        swarm.note(None, "ORACLE %s: %.3000s" % (oracle.__name__, wrong))
        if not wrong:
            return True
        if time.monotonic() > deadline:
            swarm.fail_with_stacks(oracle.__name__.replace("_", " "), wrong)
            break
        await asyncio.sleep(1)
    return False


def reload_all(swarm, changes_of):
    for agent in swarm.agents:
        settings.write(swarm, agent, changes_of(agent))
        agent.process.send_signal(signal.SIGHUP)


async def converge(swarm, lasting, baseline):
    reload_all(swarm, lambda agent: settings.final(swarm, swarm.dice, agent))
    for step in (settings_remain, oracles.servers_are_missing, scratch_remains):
        if not await expect_no(swarm, step):
            return
    await asyncio.gather(
        expect_no(swarm, oracles.states_differ),
        expect_no(swarm, oracles.catalog_differs_from_agent),
        expect_no(swarm, oracles.listings_differ),
        expect_no(swarm, oracles.dns_differs),
        expect_no(swarm, oracles.dns_lets_a_client_miss_a_failover),
        expect_no(swarm, oracles.blocking_query_missed_a_change),
        expect_no(swarm, oracles.failed_handler_is_not_repeated),
        expect_no(swarm, oracles.default_backup_is_missing),
        expect_no(swarm, oracles.feature_level_is_wrong),
    )
    # Each attempt has the same steps, so that a lucky one cannot hide a failure.
    agent, seed = swarm.dice.choice(swarm.agents), swarm.dice.getrandbits(32)
    await expect_no(swarm, oracles.saved_token_is_lost_or_outlives_a_change, agent, seed)
    await expect_no(swarm, oracles.alias_checks_stall)
    for task in lasting:
        task.cancel()
    # With the site's short interval, the servers verify all their data every 5 s, and are not idle.
    reload_all(swarm, lambda _: {"raft_snapshot_interval": "1h"})
    await asyncio.gather(
        expect_no(swarm, oracles.descriptors_leak, baseline),
        expect_no(swarm, oracles.client_memory_leaks),
        expect_no(swarm, oracles.store_is_not_compacted, seconds=IDLE_S),
        expect_no(swarm, oracles.idle_agent_spins, seconds=IDLE_S),
    )


async def play(swarm, options):
    logging.getLogger("asyncio").disabled = True  # Connections break on purpose.
    outside = Outside(swarm)
    await asyncio.get_running_loop().create_datagram_endpoint(lambda: outside, (swarm.outside, 53))
    await serve(outside.resolve_over_tcp, swarm.outside, 53)
    await serve(outside.respond, "0.0.0.0", TARGET_PORT)
    try:
        await asyncio.to_thread(sites.start, swarm)
    except (AssertionError, OSError, ValueError) as error:
        swarm.fail_with_stacks("the site did not start", error)
        return
    baseline = {agent: oracles.open_files(agent) for agent in swarm.agents}
    lasting = start_lasting_tasks(swarm)
    await storm(swarm, options.seconds, options.cores)
    if await operations_end(swarm, lasting):
        await converge(swarm, lasting, baseline)


def finish(swarm):
    """Stops all agents at once, and examines their logs."""
    for agent in swarm.agents:
        # After a crash, the events of the other agents have not run to their end.
        if agent in swarm.busy:
            agent.kill()
            agent.host.kill("fence")
    for clone in swarm.clones:
        clone.kill()
    programs = [one for agent in swarm.agents for one in agent.host.programs.values()]
    process.close_processes(programs, patience(swarm))
    evidence.examine_logs(swarm)
    evidence.examine_terms(swarm)


def main():
    path = pathlib.Path(sys.argv[1])
    options = argparse.Namespace(**json.loads(path.read_text()))
    faulthandler.register(signal.SIGUSR1)  # series.py sends it if this process hangs.
    sandbox.isolate()
    if sandbox.MACHINE_NETWORK not in os.environ:
        sys.exit("cannot create a network namespace; run the test as root")
    sandbox.select_storage(real_disk=False)
    swarm = Swarm(options.seed, path.parent, options.include, options.exclude)
    with contextlib.ExitStack() as stack:
        sites.build(swarm, stack)
        resolver = swarm.agents[0].host.write("resolv.conf", "nameserver %s\n" % swarm.outside)
        network.run("mount", "--bind", resolver, "/etc/resolv.conf")  # only in this namespace
        # Not asyncio.run(): at its end, it waits for tasks that may ignore their cancellation.
        asyncio.new_event_loop().run_until_complete(play(swarm, options))
        finish(swarm)
    result = dict(variants=sorted(swarm.variants), counts=swarm.counts, failures=swarm.failures)
    result["confirmed"] = swarm.confirmed
    path.with_name("result.json").write_text(json.dumps(result))


if __name__ == "__main__":
    main()
