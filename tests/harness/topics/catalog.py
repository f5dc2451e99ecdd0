"""Registers and finds services, prepared queries and locks."""
import time
from collections.abc import Iterable
from typing import Any

import dns.exception

from harness.agent import Agent
from harness.waiting import wait_for


def wait_serving(agent: Agent) -> float:
    """Waits until the agent responds to DNS, and returns how long that took. Queries sent before
    its socket is open are lost."""
    begin, name = time.monotonic(), "0a000001.addr.consul"
    wait_for("DNS", lambda: agent.query(name, seconds=0.2), 30, (OSError, dns.exception.Timeout))
    return time.monotonic() - begin


def register(
    server: Agent,
    node: str,
    address: str,
    service: str = "patroni",
    tags: Iterable[str] = ("master",),
    status: str = "passing",
) -> None:
    body = {
        "Node": node,
        "Address": address,
        "Service": {"Service": service, "Tags": list(tags), "Port": 5432},
        "Check": {"Name": "pg", "ServiceID": service, "Status": status},
    }
    server.call("PUT", "/v1/catalog/register", body)


def named(server: Agent, service: str) -> set[str]:
    """Returns the nodes that have a passing instance of the service."""
    instances = server.get_json("/v1/health/service/%s?passing" % service)
    return {one["Node"]["Node"] for one in instances}


def create(agent: Agent, name: str, service: str, more: Any = None, **selection: Any) -> str:
    """Creates a prepared query, and returns its ID. `more` has further fields of the query."""
    body = {"Name": name, "Service": {"Service": service, **selection}, **(more or {})}
    return str(agent.call("POST", "/v1/query", body)["ID"])


def hold(server: Agent, key: str, **fields: Any) -> str:
    """Locks the key with a new session that has these fields, and returns the session's ID."""
    session = server.create_session(**{"LockDelay": "0s", **fields})
    assert server.put(key, "x", "?acquire=" + session)
    return session
