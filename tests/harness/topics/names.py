"""Runs a cluster of real Patroni, and observes which of its members the agents name."""
import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from harness.agent import Agent
from harness.host import Host
from harness.patroni import MASTER_NAME, Member, PatroniCluster, require
from harness.site import Site
from harness.topics.recent_patroni import recent_patroni
from harness.waiting import Value, setting_up, wait_for


@contextlib.contextmanager
def real_cluster(
    count: int,
    recent: bool = True,
    prepare: Callable[[Member], object] = lambda member: None,
    **dcs: Any,
) -> Iterator[PatroniCluster]:
    """Yields a healthy cluster on a site with one server. Its first member is the primary, and has
    the table `t`. `recent` selects Debian 13's Patroni, and `dcs` overrides Patroni's dynamic
    settings. `prepare` is called with each member before the member and its agent start."""
    with contextlib.ExitStack() as stack:
        if recent:
            stack.enter_context(recent_patroni())
        site = stack.enter_context(Site(1, namespaces=True))
        cluster = PatroniCluster(site, [site.add_agent() for _ in range(count)], pgbouncer=False)
        with setting_up():
            for member in cluster.members:
                member.dcs_settings.update(dcs)
                prepare(member)
                member.agent.start()
            site.settle()
            cluster.members[0].start()
            primary = cluster.wait_primary()
            replicas = cluster.members[1:]
            for member in replicas:
                member.start()
            require("the replicas", lambda: len(primary.streaming()) == len(replicas))
            require("running replicas", lambda: all(m.request("GET", "/replica") for m in replicas))
            if primary.consul_settings["register_service"]:
                require("a healthy cluster", cluster.healthy)
            require("the table", lambda: not primary.sql("CREATE TABLE t (writer text, n int)"))
        yield cluster


@contextlib.contextmanager
def cluster_with_service_files(count: int, check_host: str, **dcs: Any) -> Iterator[PatroniCluster]:
    """Yields a cluster whose service is defined as at GitLab. Patroni listens on all addresses, and
    the check asks `check_host` for /master. The agents have tied all instances automatically."""

    def prepare(member: Member) -> None:
        member.consul_settings["register_service"] = False
        member.api_listens_everywhere = True
        check = {"http": "http://%s:8008/master" % check_host, "interval": "2s"}
        service = {"name": "patroni", "id": "patroni-master", "tags": ["master"], "port": 5432}
        member.agent.extra["services"] = [{**service, "check": check}]

    with real_cluster(count, prepare=prepare, synchronous_mode=False, **dcs) as cluster:
        server = cluster.site.servers[0]

        def tied() -> bool:
            instances = server.get_json("/v1/catalog/service/patroni")
            return sum("patroni-member" in (one["ServiceMeta"] or {}) for one in instances) == count

        with setting_up():
            wait_for("the ties", tied)
            wait_for("the name", lambda: server.addresses(MASTER_NAME))
        yield cluster


def named(cluster: PatroniCluster, agent: Agent) -> list[str]:
    """Returns the names of the members whose addresses the agent gives for the primary."""
    addresses = agent.addresses(MASTER_NAME)
    return [member.name for member in cluster.members if member.address in addresses]


def wait_named(agent: Agent, member: Member, seconds: float = 60) -> None:
    """Waits until the agent names only this member as the primary."""
    what = "%s to name %s" % (agent.name, member.name)
    wait_for(what, lambda: agent.addresses(MASTER_NAME) == [member.address], seconds)


def record(
    seconds: float, sample: Callable[[], Value], interval: float = 0.25
) -> list[tuple[float, Value]]:
    """Calls `sample` for that long. Returns and prints (second, value) for each change."""
    start = time.monotonic()
    changes: list[tuple[float, Value]] = []
    while (elapsed := time.monotonic() - start) < seconds:
        value = sample()
        if not changes or changes[-1][1] != value:
            changes.append((round(elapsed, 1), value))
            print("%5.1f s: %s" % changes[-1])
        time.sleep(interval)
    return changes


def lose_servers(*agents: Agent) -> None:
    """Cuts the agents' hosts off from the servers, but not from other hosts."""
    for agent in agents:
        agent.host.filter(*("ip saddr %s drop" % one.address for one in agent.site.servers))


def start_other_site(host: Host) -> None:
    """Starts an unrelated site of one server, which listens on the host's loopback address."""
    host.start("other-site", host.site.binary, "agent", "-dev", "-node=other", "-bind=127.0.0.1")
