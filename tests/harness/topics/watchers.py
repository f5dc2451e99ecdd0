"""A large catalog, and clients that watch it as consul-template does."""
import gzip
import http.client
import re
import time
import uuid
from collections.abc import Iterable, Iterator
from typing import Any

from harness.agent import SERVER_PORT, Agent
from harness.waiting import wait_for

MANY_CONNECTIONS = {"limits": {"http_max_conns_per_client": 2000}}
PATRONI_HEADERS = {"User-Agent": "Patroni/4.0.7 Python/3.11.2 Linux", "Accept-Encoding": "identity"}


class Watcher:
    """Repeats one query on one connection, with the headers of Go's client. `path` must have a
    question mark. `token` defaults to the site's management token."""

    def __init__(self, agent: Agent, path: str, token: str | None = None) -> None:
        self.connection = http.client.HTTPConnection(*agent.endpoint(), timeout=200)
        self.path = path
        if token is None:
            token = agent.site.token or ""
        self.headers = {"X-Consul-Token": token, "Accept-Encoding": "gzip"}
        self.index = 0

    def send(self, more: str = "") -> None:
        self.connection.request("GET", self.path + more, headers=self.headers)

    def watch(self) -> None:
        self.send("&index=%d" % self.index)

    def receive(self) -> bytes:
        """Returns the decompressed body, and sets `response`, `index` and `compressed`."""
        self.response = self.connection.getresponse()
        body = self.response.read()
        self.index = int(self.response.getheader("X-Consul-Index", "0"))
        self.compressed = self.response.getheader("Content-Encoding") == "gzip"
        if self.compressed:
            assert self.headers["Accept-Encoding"] == "gzip"
            return gzip.decompress(body)
        return body

    def get(self, more: str = "") -> bytes:
        self.send(more)
        return self.receive()

    def close(self) -> None:
        self.connection.close()


def cpu_ms(*agents: Agent) -> float:
    clocks = (~agent.process.pid << 3 | 2 for agent in agents)  # as clock_getcpuclockid(3)
    return sum(map(time.clock_gettime, clocks)) * 1e3


def sent_bytes(*servers: Agent) -> int:
    """Returns what the servers have written to the open connections to their server ports."""
    total = 0
    for server in servers:
        sockets = server.host.run("ss", "-Hti", "src", "%s:%d" % (server.address, SERVER_PORT))
        total += sum(map(int, re.findall(r"bytes_sent:(\d+)", sockets)))
        total -= sum(map(int, re.findall(r"bytes_retrans:(\d+)", sockets)))
    return total


def wait_idle(*agents: Agent, seconds: float = 0.1) -> None:
    """Waits until the agents have had almost nothing to do for `seconds`."""

    def is_idle() -> bool:
        before = cpu_ms(*agents)
        time.sleep(seconds)
        return cpu_ms(*agents) - before < 60 * seconds

    wait_for("idle agents", is_idle, 200)


def transact(server: Agent, operations: list[Any]) -> None:
    for at in range(0, len(operations), 60):
        server.call("PUT", "/v1/txn", operations[at : at + 60])


def host_name(number: int) -> str:
    return "host-%04d" % number


def service_check(number: int, service: str, status: str = "passing") -> dict[str, str]:
    return {
        "Node": host_name(number),
        "CheckID": "service:" + service,
        "Name": "Service '%s' check" % service,
        "ServiceID": service,
        "Status": status,
        "Type": "http",
        "Output": "HTTP GET http://%s:8080/health: 200 OK Output: ok" % host_name(number),
    }


def set_check(server: Agent, number: int, service: str, status: str) -> None:
    check = service_check(number, service, status)
    body = {"Node": host_name(number), "SkipNodeUpdate": True, "Check": check}
    server.call("PUT", "/v1/catalog/register", body)


def host_operations(number: int, services: Iterable[str]) -> Iterator[Any]:
    """Yields the operations of a transaction that registers a node with these services."""
    name, address = host_name(number), "10.1.%d.%d" % (number // 250, number % 250 + 1)
    node = {
        "Node": name,
        "ID": str(uuid.uuid5(uuid.NAMESPACE_DNS, address)),
        "Address": address,
        "TaggedAddresses": dict.fromkeys(("lan", "lan_ipv4", "wan", "wan_ipv4"), address),
        "Meta": {"rack": "r%d" % (number // 40)},
    }
    # The leader would remove a node that has a real serfHealth check but no agent.
    alive = {"Node": name, "CheckID": "alive", "Name": "Serf Health Status", "Status": "passing"}
    yield {"Node": {"Verb": "set", "Node": node}}
    yield {"Check": {"Verb": "set", "Check": alive | {"Output": "Agent alive and reachable"}}}
    for service in services:
        instance = {
            "ID": service,
            "Service": service,
            "Port": 8080,
            "Meta": {"version": "1.2.3"},
            "Tags": ["prod", "zone-%d" % (number % 3)],
            "Weights": {"Passing": 1, "Warning": 1},
        }
        yield {"Service": {"Verb": "set", "Node": name, "Service": instance}}
        yield {"Check": {"Verb": "set", "Check": service_check(number, service)}}


def register_hosts(server: Agent, count: int, sizes: dict[str, int]) -> None:
    """Registers `count` nodes. The first `sizes[name]` have the service `name`, and each ten have
    a service app-N of their own."""
    operations: list[Any] = []
    for number in range(count):
        services = [name for name, size in sizes.items() if number < size]
        operations += host_operations(number, ["app-%d" % (number // 10), *services])
    transact(server, operations)


def service_tokens(server: Agent, count: int) -> list[str]:
    """Returns one token for each application. All of them may read every node and service."""
    bodies = ({"ServiceIdentities": [{"ServiceName": "app-%d" % n}]} for n in range(count))
    return [server.call("PUT", "/v1/acl/token", body)["SecretID"] for body in bodies]
