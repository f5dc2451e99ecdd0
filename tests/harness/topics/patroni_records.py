"""Writes the sessions, keys and services of a Patroni member, for tests that do not need the real
program."""
import base64
import json
import time
from typing import Any

from harness.agent import Agent
from harness.waiting import wait_for

MIB = 1 << 20
LEADER: dict[str, Any] = {"version": "4.0.7", "timeline": 2, "xlog_location": 100 * MIB}
REPLICA = LEADER | {"replication_state": "streaming"}
# The settings of a cluster that needs a fence.
EARLY_FAILOVER: dict[str, Any] = {
    "failsafe_mode": True,
    "synchronous_mode": True,
    "proconsul": {"early_failover": 18},
}


class MemberRecords:
    """The member pgNUMBER of the cluster SCOPE, on the node SCOPE-NUMBER at 10.0.0.NUMBER."""

    def __init__(
        self,
        server: Agent,
        scope: str,
        number: int,
        role: str = "replica",
        register: bool = True,
        namespace: str = "service",
        group: int | None = None,
        ttl: str = "",
    ) -> None:
        self.server, self.scope, self.ttl = server, scope, ttl
        self.prefix = "%s/%s" % (namespace, scope) + ("" if group is None else "/%d" % group)
        self.name, self.node = "pg%d" % number, "%s-%d" % (scope, number)
        self.address = "10.0.0.%d" % number
        self.write("catalog/register", Node=self.node, Address=self.address)
        self.start(role)
        if register:
            self.register(role)

    def start(self, role: str) -> None:
        self.session = self.write(
            "session/create",
            Name="%s-%s" % (self.scope, self.name),
            Node=self.node,
            Checks=[],
            Behavior="delete",
            LockDelay="0s",
            TTL=self.ttl,
        )["ID"]
        self.report(role)

    def report(self, role: str, state: str = "running", **more: Any) -> None:
        """Writes the member key."""
        assert self.write(
            "kv/%s/members/%s?acquire=%s" % (self.prefix, self.name, self.session),
            conn_url="postgres://%s:5432/postgres" % self.address,
            role=role,
            state=state,
            **more
        )

    def write(self, path: str, **body: Any) -> Any:
        return self.server.call("PUT", "/v1/" + path, body)

    def register(self, role: str, failure: str | None = None, **service: Any) -> None:
        """Registers the member's service. Its check is critical if `failure` gives an output."""
        service = {
            "Service": self.scope.replace("_", "-"),
            "ID": "%s/%s" % (self.scope, self.name),
            "Address": self.address,
            "Port": 5432,
            "Tags": ["primary", "master"] if role == "primary" else [role],
            **service,
        }
        self.write(
            "catalog/register",
            Node=self.node,
            SkipNodeUpdate=True,
            Service=service,
            Check={
                "Name": "service:" + service["ID"],
                "ServiceID": service["ID"],
                "Status": "critical" if failure else "passing",
                "Output": failure or "",
            },
        )

    def lead(self) -> None:
        assert self.server.put(self.prefix + "/leader", self.name, "?acquire=" + self.session)

    def own_fence(self, listed: list[str], **more: Any) -> None:
        """Writes the record of this member's fence."""
        record = {"member": self.name, "tenure": 7, "stamp": 1, "delay_ms": 18000, "early": True}
        self.write("kv/%s/fence" % self.prefix, **record | {"listed": listed, "silent": []} | more)

    def end_fence(self, reason: str, **more: Any) -> None:
        """Writes the report of this member's fence, in a transaction as the fence does."""
        report = {"tenure": 7, "reason": reason, "time_ms": int(time.time() * 1000) + 1}
        value = base64.b64encode(json.dumps(report | more).encode()).decode()
        key = "%s/fenced/%s" % (self.prefix, self.name)
        self.server.call("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key, "Value": value}}])

    def expire(self) -> None:
        self.write("session/destroy/" + self.session)

    def dismiss_loss(self) -> None:
        """Keeps the member's absence from becoming a warning. The lock must be held."""
        done = self.server.cli(
            "operator", "patroni", "dismiss", "-lost-member", self.scope, self.name
        )
        assert done.returncode == 0, done.stderr


def clusters(server: Agent, token: str | None = None) -> dict[str, Any]:
    found = server.call("GET", "/v1/operator/patroni", token=token)
    return {cluster["LeaderKey"]: cluster for cluster in found}


def incidents(server: Agent, scope: str) -> list[Any]:
    """Returns the incidents that `proconsul explain` has for a cluster, the oldest first."""
    events = json.loads(server.cli("explain", scope, "-format=json").stdout)["Events"]
    return [event["Incident"] for event in events if "Incident" in event]


def wait_ties(server: Agent) -> None:
    """Waits until the new cluster has turned the rule on."""
    member = MemberRecords(server, "probe", 1, "primary")
    wait_for(
        "a tie", lambda: clusters(server)[member.prefix + "/leader"]["Instances"][0]["Tied"], 60
    )
    server.call("PUT", "/v1/catalog/deregister", {"Node": member.node})
    assert not clusters(server)


def write_check(
    member: MemberRecords, output: str, status: str = "passing", check: str = "service:"
) -> None:
    service = "%s/%s" % (member.scope, member.name) if check == "service:" else ""
    record = {"Name": check + service, "ServiceID": service, "Status": status, "Output": output}
    member.write("catalog/register", Node=member.node, SkipNodeUpdate=True, Check=record)


def response(*standbys: str, position: int = 100 * MIB, **more: Any) -> str:
    """Returns the response of a primary's REST API."""
    rows = [{"application_name": s, "state": "streaming", "sync_state": "sync"} for s in standbys]
    body = {"state": "running", "role": "primary", "xlog": {"location": position}}
    return json.dumps(body | {"replication": rows} | more)


def healthy(server: Agent, scope: str, **config: Any) -> tuple[MemberRecords, MemberRecords]:
    primary = MemberRecords(server, scope, 1, "primary")
    primary.lead()
    primary.report("primary", **LEADER)
    primary.write("kv/%s/config" % primary.prefix, **{"loop_wait": 1} | config)
    primary.write("kv/%s/status" % primary.prefix, optime=100 * MIB)
    replica = MemberRecords(server, scope, 2)
    replica.report("replica", **REPLICA)
    return primary, replica
