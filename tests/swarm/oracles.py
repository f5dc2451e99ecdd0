"""What must hold after the storm. Each oracle returns what is still wrong, or a false value."""
import collections
import contextlib
import functools
import glob
import json
import os
import re
import time

import dns.message
import dns.query
import dns.rdatatype
import psutil

from harness import wait_for
from harness.topics import descriptors
from harness.topics.releases import NEW_LEVEL

from . import settings
from .dice import Dice
from .names import SERVICES

STATE_PATHS = ("kv/?recurse&", "session/list?", "health/state/any?", "catalog/nodes?", "query?")
IDLE_CLIENT_BYTES_MAX = 17 << 20  # Up to 16 MiB of watched responses are kept.
COMPACT_FREE_BYTES = 16 << 20  # A store may keep this much, and half of its data's size.


def cpu_seconds(pid):
    """Returns the CPU time of a process and of its children that have ended."""
    with contextlib.suppress(psutil.Error):
        return sum(psutil.Process(pid).cpu_times()[:4])
    return 0


def open_files(agent):
    """Counts the agent's descriptors by kind, which is the target's name without its numbers."""
    names = map(os.path.basename, descriptors.targets(agent.process.pid).values())
    return collections.Counter(re.sub(r"\[?[\da-f]*\d[\da-f]*\]?", "", name) for name in names)


def servers_are_missing(swarm):
    for site in swarm.sites:
        health = site.servers[0].get_json("/v1/operator/autopilot/health")
        if sum(server["Voter"] for server in health["Servers"]) != len(site.servers):
            return health
        site.wait_members(1)
    return [agent.name for agent in swarm.agents if not agent.put("probe", "")]


def states_differ(swarm):
    for path in STATE_PATHS:
        states = [server.get_json("/v1/%sstale" % path) for server in swarm.sites[0].servers]
        if any(state != states[0] for state in states):
            return path


def listings_differ(swarm):
    """Compares the listings that use a server's derived keys with those that read every record."""
    selections = [("state/", "Status", status) for status in ("warning", "critical")]
    selections += [("checks/", "ServiceName", name) for name in SERVICES]
    for server in swarm.sites[0].servers:
        checks = server.get_json("/v1/health/state/any?stale")
        for route, field, value in selections:
            listed = server.get_json("/v1/health/%s%s?stale" % (route, value))
            expected = [check for check in checks if check[field] == value]
            if sorted(listed, key=str) != sorted(expected, key=str):
                return server.name, route + value, listed, expected
        tags = collections.defaultdict(set)
        for node in server.get_json("/v1/catalog/nodes?stale"):
            path = "/v1/catalog/node/%s?stale" % node["Node"]
            for service in server.get_json(path)["Services"].values():
                tags[service["Service"]].update(service["Tags"])
        listed = server.get_json("/v1/catalog/services?stale")
        if {name: set(listed[name]) for name in listed} != tags:
            return server.name, listed, tags


def catalog_differs_from_agent(swarm):
    if "acl" in swarm.variants:
        return None  # The token of a registration may have lost its permissions.
    for agent in swarm.agents:
        checks = agent.get_json("/v1/health/node/" + agent.name)
        stored = {(check["CheckID"], check["Status"]) for check in checks}
        stored |= {*agent.get_json("/v1/catalog/node/" + agent.name)["Services"]}
        checks = agent.get_json("/v1/agent/checks").values()
        local = {(check["CheckID"], check["Status"]) for check in checks}
        local |= {*agent.get_json("/v1/agent/services"), ("serfHealth", "passing")}
        # The servers keep the instance of a running Patroni member, whose ID has a slash.
        surplus = [item for item in stored - local - {"consul"} if "/" not in str(item)]
        if surplus or local - stored:
            return agent.name, surplus, local - stored


def has_passing_server(site):
    """The storm can leave a critical check on every server's node, which DNS must then omit."""
    return site.servers[0].get_json("/v1/health/service/consul?passing")


def dns_differs(swarm):
    names = [tag + name + ".service" for name in SERVICES for tag in ("", "primary.", "replica.")]
    for site in swarm.sites:
        for name in names + ["consul.service", "q1.query", "q2.query", "geo-web.query"]:
            query = dns.message.make_query("%s.%s.consul" % (name, site.extra["datacenter"]), "SRV")
            responses = {}
            for agent in swarm.agents:
                response = dns.query.tcp(query, agent.address, 15, agent.ports["dns"])
                records = [str(record) for rrset in response.answer for record in rrset]
                responses[agent.name] = response.rcode(), tuple(sorted(records))
                if name == "consul.service" and not records and has_passing_server(site):
                    return agent.name, "does not list the servers"
            if len(set(responses.values())) > 1:
                return str(query.question[0]), responses


def dns_lets_a_client_miss_a_failover(swarm):
    """Expects settings.final(), which has a TTL for all services and otherwise the defaults."""
    names = [tag + name for name in SERVICES for tag in ("master.", "primary.")]
    for agent, name in ((agent, name) for agent in swarm.agents for name in names):
        for kind in ("A", "SRV", "SOA"):
            query = dns.message.make_query(name + ".service.consul", kind)
            response = dns.query.tcp(query, agent.address, 15, agent.ports["dns"])
            owners = [records.name for records in response.answer[:1]]
            kinds = [records.rdtype for records in response.authority]
            cached = any(records.ttl for records in response.answer + response.additional)
            if cached or (
                owners != [query.question[0].name] and (owners or dns.rdatatype.NS not in kinds)
            ):
                return agent.name, response.to_text()


def failed_handler_is_not_repeated(swarm):
    return [agent.name for agent in swarm.agents if not os.path.exists(agent.data_dir + ".handled")]


def default_backup_is_missing(swarm):
    """A generated site names its own directory."""
    for agent in swarm.agents:
        expected = agent.is_server and "generated" not in swarm.variants
        if bool(glob.glob(agent.data_dir + "-default/*.snap")) != expected:
            return agent.name


def feature_level_is_wrong(swarm):
    """The level may have risen during a trial, while the server that holds it was removed."""
    levels = {server.gauge("server.feature_level") for server in swarm.sites[0].servers}
    is_held = "feature_level_max" in swarm.agents[0].extra
    if len(levels) > 1 or not (is_held or levels == {NEW_LEVEL}):
        return levels
    if "trial" in swarm.variants:
        swarm.confirm("level %d after a trial" % min(levels))


def alias_checks_stall(swarm):
    """Each agent must evaluate more aliases than may read the catalog at once."""

    def all_follow(agent):
        checks = agent.get_json("/v1/agent/checks").values()
        return [x["Status"] for x in checks if x["ServiceID"] == "followers"] == ["warning"] * 24

    node = {"Node": "aliased", "Address": "10.0.0.5", "Check": {"Name": "c", "Status": "warning"}}
    service = {"Name": "followers", "Checks": [{"AliasNode": "aliased"}] * 24}
    for site in swarm.sites:
        site.servers[0].call("PUT", "/v1/catalog/register", node)
    for agent in swarm.agents:
        agent.call("PUT", "/v1/agent/service/register", service, token=swarm.management_token)
    for agent in swarm.agents:
        wait_for("the aliases of " + agent.name, functools.partial(all_follow, agent), 30)
        agent.call("PUT", "/v1/agent/service/deregister/followers")
        swarm.confirm("agent whose aliases follow")


def saved_token_is_lost_or_outlives_a_change(swarm, agent, seed):
    """Returns the steps that have led to a wrong recovery token."""
    if "acl" not in swarm.variants:
        return None
    steps, dice = [], Dice(seed)
    for _ in range(8):
        source = dice.one("file", "api", "reload") if steps else "file"
        if source != "reload":
            expected = os.urandom(8).hex()
        if source == "api":
            agent.call("PUT", "/v1/agent/token/agent_recovery", {"Token": expected})
        if source == "file":
            settings.write(swarm, agent, {"acl.tokens.agent_recovery": expected})
        steps.append(source)
        agent.call("PUT", "/v1/agent/reload")
        if agent.request("GET", "/v1/agent/self", token=expected)[0] != 200:
            return agent.name, steps


def blocking_query_missed_a_change(swarm):
    for (agent, target), (index, value) in list(swarm.watched.items()):
        _, headers, body = agent.request("GET", target)
        if json.loads(body or "null") != value:
            return agent.name, target, index, headers["X-Consul-Index"], value, body


def descriptors_leak(swarm, baseline):
    """`baseline` has the open_files() of each agent before the storm."""
    for agent in swarm.agents:
        growth = open_files(agent) - baseline[agent]
        del growth["memfd:proconsul-store (deleted)"]  # Each mirror has a store.
        if growth["socket:"] > 8 or growth.total() - growth["socket:"] > 3:
            return agent.name, growth


def client_memory_leaks(swarm):
    """An account that is not settled would refuse more and more requests."""
    used = {agent.name: agent.gauge("http.client_bytes") for agent in swarm.agents}
    return {name: size for name, size in used.items() if size > IDLE_CLIENT_BYTES_MAX}


def store_is_not_compacted(swarm):
    for server in swarm.sites[0].servers:
        pid = server.process.pid
        stores = [fd for fd, name in descriptors.targets(pid).items() if "proconsul-store" in name]
        taken = max(os.stat("/proc/%d/fd/%d" % (pid, fd)).st_blocks * 512 for fd in stores)
        if taken > server.gauge("state.bytes") * 1.5 + COMPACT_FREE_BYTES:
            return server.name, taken


def idle_agent_spins(swarm):
    before = {agent: cpu_seconds(agent.process.pid) for agent in swarm.agents}
    time.sleep(2)
    return [one.name for one in swarm.agents if cpu_seconds(one.process.pid) - before[one] > 0.3]
