"""Runs `proconsul doctor` for its tests."""
import json
from typing import Any

from harness.acl import MASTER, settings
from harness.agent import Agent, Config
from harness.topics.patroni_records import MemberRecords
from harness.waiting import wait_for

# A busy test machine causes these findings in a healthy site.
OF_LOAD = ("host-starved", "packet-loss")
# Most tests also keep Patroni's defaults for failsafe_mode and synchronous_mode, and run no fence.
# A generated cluster has a note instead.
EXPECTED = (
    *OF_LOAD,
    "patroni-no-failsafe",
    "patroni-asynchronous",
    "patroni-unfenced",
    "early-failover-armed",
)
IGNORE_LOAD = "".join(" -ignore=" + code for code in EXPECTED)  # to append to a command


def acl(**tokens: str) -> Config:
    """Returns ACL settings about which doctor has no complaint."""
    return settings(dict.fromkeys(("initial_management", "agent", "dns"), MASTER) | tokens)


def run_doctor(host: Agent, query: str = "settle=0s", token: str | None = None) -> Any:
    return host.call("GET", "/v1/operator/doctor?stale&" + query, timeout=180, token=token)


def findings(host: Agent, omitted: tuple[str, ...] = EXPECTED, **options: Any) -> dict[str, Any]:
    """Returns {code: finding}. The `omitted` codes are left out."""
    return {
        one["Code"]: one
        for one in run_doctor(host, **options)["Findings"]
        if one["Code"] not in omitted
    }


def finds(
    host: Agent, codes: str, seconds: float = 60, exactly: bool = True, token: str | None = None
) -> dict[str, Any]:
    """Waits until doctor has the findings with the space-separated `codes`, and returns them."""
    found: dict[str, Any] = {}

    def has() -> bool:
        found.clear()
        found.update(findings(host, EXPECTED if exactly else (), token=token))
        return set(codes.split()) == set(found) if exactly else set(codes.split()) <= set(found)

    try:
        wait_for("the findings %r" % codes, has, seconds)
    except AssertionError:
        print(json.dumps(found, indent=1))
        raise
    assert all(one["Summary"].endswith(".") and one["Advice"] for one in found.values())
    return found


def pair(server: Agent, scope: str) -> tuple[MemberRecords, MemberRecords]:
    """Returns the primary and the replica of a new, healthy Patroni cluster."""
    primary = MemberRecords(server, scope, 1, "primary")
    primary.lead()
    return primary, MemberRecords(server, scope, 2)


def remove(*members: MemberRecords) -> None:
    """Removes the cluster of these members, as `patronictl remove` does."""
    members[0].write("kv/%s/initialize" % members[0].prefix)
    assert members[0].server.request("DELETE", "/v1/kv/%s/?recurse" % members[0].prefix)[0] == 200
    for member in members:
        member.write("catalog/deregister", Node=member.node)
