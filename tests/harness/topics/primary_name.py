"""Imitates the writes of a Patroni cluster, and checks which members get the primary's name."""
from collections.abc import Callable
from typing import Any

import dns.exception

from harness.acl import MASTER, READ_CATALOG, grant, token_of
from harness.agent import Agent
from harness.site import Site
from harness.waiting import wait_for

ACL = {"enabled": True, "default_policy": "deny", "tokens": {"agent": MASTER}}
SESSIONS = 'session_prefix "" { policy = "write" }'


def let_anyone_read_the_catalog(server: Agent) -> None:
    """DNS uses the anonymous token, which still may not read any key afterwards."""
    policies = token_of(server, grant(server, READ_CATALOG))["Policies"]
    server.call("PUT", "/v1/acl/token/00000000-0000-0000-0000-000000000002", {"Policies": policies})


def gauges(server: Agent) -> dict[str, float]:
    lines = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("consul_primary_"))
    return {name: float(value) for name, value in pairs}


def wait_rule(cluster: Site, on: int) -> None:
    for server in cluster.servers:
        wait_for(
            "the rule to be on or off",
            lambda: gauges(server).get("consul_primary_follows_lock") == on,
        )


class Patroni:
    """Writes the keys and services of a cluster, without running Patroni. Member N is on node
    SCOPE-nN at 10.0.0.N. Every member claims to be the primary."""

    def __init__(self, site: Site, scope: str, declared: bool = False, ttl: str = "600s") -> None:
        self.site, self.server, self.scope = site, site.servers[0], scope
        self.key = "service/%s/leader" % scope
        rules = '%s key_prefix "service/%s/" { policy = "write" } service "%s" { policy = "write" }'
        self.token = site.token and grant(self.server, rules % (SESSIONS, scope, scope))
        self.sessions = {}
        for member, member_ttl in ((1, ttl), (2, "600s")):
            service: dict[str, Any] = {
                "Service": scope,
                "ID": "%s/m%d" % (scope, member),
                "Meta": {},
                "Address": "10.0.0.%d" % member,
                "Port": 5432,
                "Tags": ["primary", "master"],
            }
            if declared:
                meta = {"patroni-leader-key": self.key, "patroni-member": "m%d" % member}
                service.update(ID="leader", Meta=meta)
            self.register(member, Service=service)
            self.sessions[member] = self.join(member, "service", self.token, member_ttl)

    def register(self, member: int, **what: Any) -> None:
        node = {"Node": "%s-n%d" % (self.scope, member), "Address": "10.0.0.%d" % member}
        self.server.call("PUT", "/v1/catalog/register", node | what)

    def session(self, member: int, token: str | None, ttl: str = "600s") -> str:
        name, node = "%s-m%d" % (self.scope, member), "%s-n%d" % (self.scope, member)
        return self.server.create_session(
            token, Name=name, Node=node, TTL=ttl, Checks=[], Behavior="delete", LockDelay="0s"
        )

    def join(self, member: int, namespace: str, token: str | None, ttl: str = "600s") -> str:
        session = self.session(member, token, ttl)
        path = "/v1/kv/%s/%s/members/m%d?acquire=%s" % (namespace, self.scope, member, session)
        url = "postgres://10.0.0.%d:5432/postgres" % member
        value = {"conn_url": url, "state": "running", "role": "primary"}
        assert self.server.call("PUT", path, value, token=token)
        return session

    def lead(self, member: int) -> None:
        path = "/v1/kv/%s?acquire=%s" % (self.key, self.sessions[member])
        assert self.server.call("PUT", path, "m%d" % member, token=self.token)

    def expire(self, member: int) -> None:
        self.server.call("PUT", "/v1/session/destroy/" + self.sessions[member])

    def resolve(self, agent: Agent, tag: str) -> list[int] | None:
        try:
            addresses = agent.addresses("%s%s.service.consul" % (tag, self.scope), 2)
        except dns.exception.Timeout:
            return None
        return sorted(int(address.rpartition(".")[2]) for address in addresses)

    def listed(self, agent: Agent, path: str) -> list[int]:
        entries = agent.get_json(path % self.scope)
        return sorted(
            int((entry["Node"]["Node"] if "Checks" in entry else entry["Node"])[-1])
            for entry in entries
        )

    def expect(
        self,
        members: list[int],
        tag: str = "master.",
        meanwhile: Callable[[], object] = lambda: None,
    ) -> None:
        """Waits until every server and agent names exactly these members, in DNS and over HTTP."""
        path = "/v1/health/service/%s?passing" + ("&tag=" + tag[:-1] if tag else "")

        def names(agent: Agent) -> bool:
            meanwhile()
            return self.resolve(agent, tag) == members == self.listed(agent, path)

        for agent in self.site.servers + self.site.agents:
            wait_for("%s to name %s" % (agent.name, members), lambda: names(agent))
