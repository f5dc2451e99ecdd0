"""A site with one record of every kind, and clients whose results a Sweep can compare."""
import contextlib
import http.client
import io
import json
import re
import socket
import struct
from typing import Any

import dns.message
import dns.query
import dns.rcode

from harness.acl import MASTER, create_policy, grant, token_of
from harness.agent import SERVER_PORT, Agent, Config
from harness.topics import catalog
from harness.topics.patroni_records import MemberRecords, healthy, response, wait_ties, write_check
from harness.topics.primary_name import SESSIONS, let_anyone_read_the_catalog
from harness.topics.store_faults import FAILED
from harness.topics.wire import rpc
from harness.waiting import wait_for

# One thread has one cache. The agents send no coordinates, which would change the results.
SETTINGS: Config = {
    "dns_config": {"threads": 1},
    "disable_coordinates": True,
}
# As in Consul, these refusals have the status 500.
REFUSALS = rb"Connect must be enabled|already exists|[Kk]eyring|encryption"
NODE_ID = "11111111-2222-4333-8444-555555555555"
LONG_KEY = "app/" + "k" * 600  # The store splits such a key into chunks.
KEYS = 'key_prefix "service/" { policy = "write" }'
COORDINATE = {"Vec": [0.001] * 8, "Error": 1.5, "Adjustment": 0, "Height": 0.001}


class Records:
    """Creates the records. `shop` is a Patroni cluster, and `web` is an ordinary service."""

    def __init__(self, server: Agent) -> None:
        self.server, self.changes = server, 0
        let_anyone_read_the_catalog(server)
        wait_ties(server)
        self.primary, self.replica = healthy(server, "shop", loop_wait=600, ttl=1800)
        write_check(self.primary, response("pg2"))
        # Only its tie keeps this former primary out of the primary's name.
        self.former = MemberRecords(server, "shop", 3, "primary")
        self.touch_web()
        for node in ("web-1", "shop-1"):
            server.call("PUT", "/v1/coordinate/update", {"Node": node, "Coord": COORDINATE})
        for key in ("app/a", "app/b/c", "app/secret", LONG_KEY, "app/gone"):
            server.put(key, "x")
        server.call("DELETE", "/v1/kv/app/gone")
        self.session = catalog.hold(server, "app/lock", Node="web-1", Checks=[], TTL="3600s")
        self.query = catalog.create(server, "writer", "shop", Tags=["primary"])
        template = {"Template": {"Type": "name_prefix_match"}}
        catalog.create(server, "any-", "${name.suffix}", template)
        self._create_tokens()
        # The server collects coordinates for a few seconds before it writes them.
        wait_for("the coordinates", lambda: len(server.get_json("/v1/coordinate/nodes")) == 2)

    def _create_tokens(self) -> None:
        server = self.server
        self.policy = create_policy(server, 'key_prefix "app/" { policy = "write" }')
        denial = create_policy(server, 'key "app/secret" { policy = "deny" }')
        role = {"Name": "careful", "Policies": [{"ID": denial}]}
        self.role = server.call("PUT", "/v1/acl/role", role)["ID"]
        # This token would get more than it should if its role or the role's policy were missed.
        token = {"Policies": [{"ID": self.policy}], "Roles": [{"ID": self.role}]}
        self.limited = server.call("PUT", "/v1/acl/token", token)["SecretID"]
        self.accessor = token_of(server, self.limited)["AccessorID"]
        self.patroni = grant(server, SESSIONS + KEYS + 'service "shop" { policy = "write" }')
        self.keys_only = grant(server, SESSIONS + KEYS)
        self.spare_policy = create_policy(server, "")

    def touch_web(self, port: int = 80) -> None:
        """Registers `web` with a change that no DNS answer shows, which outdates cached answers."""
        self.changes += 1
        service = {"Service": "web", "Tags": ["v1"], "Port": port, "Address": "10.1.0.2"}
        body = {
            "Node": "web-1",
            "ID": NODE_ID,
            "Address": "10.1.0.1",
            "NodeMeta": {"rack": "a"},
            "Service": service | {"Meta": {"change": str(self.changes)}},
            "Checks": [{"Name": "http", "ServiceID": "web", "Status": "passing"}],
        }
        self.server.call("PUT", "/v1/catalog/register", body)

    def touch_shop(self) -> None:
        """Like touch_web(), for the Patroni cluster."""
        self.changes += 1
        self.primary.register("primary", Meta={"change": str(self.changes)})

    def touch_keys(self) -> None:
        """Outdates the shared responses."""
        self.server.put("other", "x", "?flags=%d" % self.changes)
        self.changes += 1

    def forget_tokens(self) -> None:
        """Empties the cache of tokens."""
        self.changes += 1
        body = {"Name": "spare", "Description": str(self.changes)}
        self.server.call("PUT", "/v1/acl/policy/" + self.spare_policy, body)


def without(pattern: str, value: Any) -> Any:
    """Returns decoded JSON without the members whose names match."""
    if isinstance(value, dict):
        names = (name for name in value if not re.fullmatch(pattern, name))
        return {name: without(pattern, value[name]) for name in names}
    if isinstance(value, list):
        return [without(pattern, one) for one in value]
    return value


def over_http(
    agent: Agent, method: str, path: str, body: Any = None, token: str = MASTER, varying: str = ""
) -> Any:
    """Returns (status, body) or FAILED. `varying` matches the JSON members to leave out."""
    try:
        status, _, text = agent.request(method, path, body, token=token)
    except (http.client.IncompleteRead, ConnectionResetError) as error:
        if isinstance(error, http.client.RemoteDisconnected):
            return "closed without a response"
        return FAILED
    if status == 500 and not re.search(REFUSALS, text):
        return FAILED
    if varying and text.startswith((b"{", b"[")):
        return status, without(varying, json.loads(text))
    return status, text


def over_dns(agent: Agent, query: dns.message.Message, tcp: bool = False) -> Any:
    """Returns the response code and the sorted records of all sections, or FAILED."""
    address, port = agent.endpoint("dns")
    reply = (dns.query.tcp if tcp else dns.query.udp)(query, address, 30, port)
    if reply.rcode() == dns.rcode.SERVFAIL:
        return FAILED
    sections = []
    for section in (reply.answer, reply.authority, reply.additional):
        lines = [line for records in section for line in records.to_text().splitlines()]
        # The serial number is the time.
        sections.append(sorted(re.sub(r"(SOA \S+ \S+) \d+", r"\1", line) for line in lines))
    return dns.rcode.to_text(reply.rcode()), sections


class Received(io.BytesIO):
    """Lets http.client parse a response that has already arrived."""

    def makefile(self, _: str) -> "Received":
        return self


class AgentLink:
    """Sends requests to the server port as a client agent does."""

    def __init__(self, server: Agent) -> None:
        self.socket = socket.create_connection((server.address, SERVER_PORT), 30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"A\x09\x03dc1\x06shop-1")
        self.frames, self.channel = rpc.Frames(), -1
        self.received: dict[int, bytes] = {}
        self.ended: set[int] = set()  # the channels whose responses are complete

    def request(self, method: str, path: str, body: Any = None, token: str = MASTER) -> Any:
        """Returns (status, body) or FAILED."""
        reply = self.response(self.send(method, path, body, token))
        with contextlib.suppress(http.client.IncompleteRead):
            if reply.status != 500:
                return reply.status, reply.read()
        return FAILED

    def send(self, method: str, path: str, body: Any = None, token: str = MASTER) -> int:
        """Sends a request, and returns its channel."""
        text = "" if body is None else json.dumps(body)
        head = "%s %s HTTP/1.1\r\nHost: x\r\nX-Consul-Token: %s\r\nContent-Length: %d\r\n\r\n"
        data = b"\x04\x7f\0\0\1" + (head % (method, path, token, len(text)) + text).encode()
        self.channel += 2
        self.received[self.channel] = b""
        self.socket.sendall(rpc.FRAME.pack(0, rpc.DATA, rpc.SYN, self.channel, len(data)) + data)
        return self.channel

    def response(self, channel: int) -> http.client.HTTPResponse:
        """Waits for the response on a channel, and closes the channel."""
        while channel not in self.ended:
            self._receive()
        self.ended.remove(channel)
        self.socket.sendall(rpc.FRAME.pack(0, rpc.WINDOW, rpc.FIN, channel, 0))
        received: Any = Received(self.received.pop(channel))
        reply = http.client.HTTPResponse(received)
        reply.begin()
        return reply

    def _receive(self) -> None:
        data = self.socket.recv(65536)
        assert data, "the server has closed the connection"
        for kind, flags, channel, length, payload in self.frames.feed(data):
            if kind == rpc.PING and flags & rpc.SYN:
                self.socket.sendall(rpc.FRAME.pack(0, rpc.PING, rpc.ACK, 0, length))
            elif channel in self.received:
                self.received[channel] += payload or b""
                if flags & (rpc.FIN | rpc.RST):
                    self.ended.add(channel)


class Subscription:
    """Follows names in the change feed, as a mirror does."""

    SERVICE, NODE, ADDRESSES = range(3)
    HEAD = struct.Struct("<QQQB")

    def __init__(self, link: AgentLink, *names: tuple[int, str]) -> None:
        self.link, self.id, self.position = link, 0, 0
        edits = b"".join(bytes([kind, len(name)]) + name.encode() for kind, name in names)
        self.edits = "&edits=" + "".join("%%%02X" % byte for byte in edits)

    def poll(self, more: str = "") -> Any:
        """Returns (status, sections) or FAILED. The first poll subscribes."""
        path = "/v1/internal/feed?subscription=%d&position=%d" % (self.id, self.position)
        result = self.link.request("GET", path + more + ("" if self.id else self.edits))
        if result == FAILED or result[0] != 200:
            return result
        self.id, self.position, _, _ = self.HEAD.unpack_from(result[1])
        return 200, result[1][self.HEAD.size :]
