"""Observes and steers the servers' leadership, snapshots and replicated state."""
import contextlib
import json
import os

from harness.agent import Agent
from harness.site import Site
from harness.waiting import wait_for

SNAPSHOTS = {"raft_snapshot_threshold": 40, "raft_snapshot_interval": "100ms"}
DELEGATES = "this server is behind, so it relays requests to another server"
RETURNS = "this server serves requests from its own data again"


def voters(server: Agent) -> set[str]:
    servers = server.get_json("/v1/operator/raft/configuration")["Servers"]
    return {one["ID"] for one in servers if one["Voter"]}


def raft_stat(server: Agent, name: str) -> int:
    """Returns a number such as "term" or "last_log_index"."""
    return int(server.get_json("/v1/agent/self")["Stats"]["raft"][name])


def leads(server: Agent) -> bool:
    return server.get_json("/v1/agent/self")["Stats"]["raft"]["state"] == "Leader"


def another_leads(site: Site, server: Agent) -> Agent:
    """Waits until a server other than `server` reports itself as leader, and returns it."""

    def leader() -> Agent | None:
        for other in site.others(server):
            state = other.get_json("/v1/agent/self?stale")
            if state and state["Stats"]["raft"]["state"] == "Leader":
                return other
        return None

    return wait_for("another leader", leader)


def leader_besides(site: Site, server: Agent) -> Agent:
    """Returns a leader other than `server`, transferring leadership if necessary."""
    leader = site.wait_leader()
    if leader is not server:
        return leader
    # Retry, because the transfer can time out on a busy machine.
    path = "/v1/operator/raft/transfer-leader"
    wait_for("a hand-over", lambda: server.request("PUT", path)[0] == 200)
    return another_leads(site, server)


def take_snapshot(server: Agent) -> None:
    """Writes until the server has taken a snapshot. The site needs the settings SNAPSHOTS."""
    before = server.log().count("snapshot taken")
    wait_for(
        "a snapshot", lambda: server.put("k", "v") and server.log().count("snapshot taken") > before
    )


def register(server: Agent, address: str) -> None:
    body = {"Node": "db", "Address": address}
    wait_for("the node", lambda: server.call("PUT", "/v1/catalog/register", body))


def lookups(server: Agent) -> tuple[str | None, str | None]:
    """Returns the address of register()'s node according to DNS and to a stale read. None is a
    failure."""
    records = server.resolve("db.node.consul", seconds=30)
    status, _, body = server.request("GET", "/v1/catalog/node/db?stale")
    return (
        None if records == "SERVFAIL" else "".join(records),
        None if status == 500 else json.loads(body)["Node"]["Address"],
    )


def store_mib(server: Agent) -> float:
    """Returns the size of the server's files in memory, which its resident size shows only in
    part."""
    blocks = {}
    for entry in os.scandir("/proc/%d/fd" % server.process.pid):
        with contextlib.suppress(FileNotFoundError):
            if "memfd:" in os.readlink(entry.path):
                blocks[entry.stat().st_ino] = entry.stat().st_blocks
    return sum(blocks.values()) / 2048
