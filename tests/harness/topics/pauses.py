"""Pauses agents, and imitates a Patroni member whose timing a test controls."""
import contextlib
import http.server
import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

from harness.agent import Agent
from harness.topics.names import record
from harness.waiting import TRANSIENT_ERRORS, wait_for

NAME = "master.shop.service.consul"


@contextlib.contextmanager
def paused(*agents: Agent) -> Iterator[None]:
    for agent in agents:
        agent.pause()
    try:
        yield
    finally:
        for agent in agents:
            agent.resume()


@contextlib.contextmanager
def retrying(action: Callable[[], object], seconds: float) -> Iterator[None]:
    """Calls `action` at that interval in a thread during the block, and ignores failed requests."""
    over = threading.Event()

    def repeat() -> None:
        while not over.is_set():
            with contextlib.suppress(*TRANSIENT_ERRORS):
                action()
            over.wait(seconds)

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


class StandIn:
    """The session, the keys, the service and the REST API of a member of the cluster `shop`.
    `on_request` runs before each response of that API, and `paths` lists the requests."""

    def __init__(self, agent: Agent, role: str, ttl: str = "600s") -> None:
        self.agent, self.name, self.address = agent, "pg%d" % agent.number, agent.address
        self.role, self.timeline = role, 1
        self.paths: list[str] = []
        self.on_request: Callable[[], object] = lambda: None
        respond = self._respond

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                respond(self)

            def log_message(self, *_: Any) -> None:
                pass

        with agent.host.inside():
            self.api = http.server.ThreadingHTTPServer((self.address, 8008), Handler)
        threading.Thread(target=self.api.serve_forever, daemon=True).start()
        agent.site.cleanup.callback(self.close_api)
        self.session = agent.create_session(
            Name="shop-" + self.name, TTL=ttl, Checks=[], Behavior="delete", LockDelay="1ms"
        )
        self.become(role)

    def _respond(self, request: http.server.BaseHTTPRequestHandler) -> None:
        self.paths.append(request.path)
        self.on_request()
        body = {"state": "running", "role": self.role, "timeline": self.timeline}
        body["patroni"] = {"scope": "shop", "name": self.name}
        passes = (request.path == "/replica") == (self.role == "replica")
        with contextlib.suppress(OSError):
            request.send_response(200 if passes else 503)
            request.end_headers()
            request.wfile.write(json.dumps(body).encode())

    def close_api(self) -> None:
        self.api.shutdown()
        self.api.server_close()

    def become(self, role: str) -> None:
        self.role, url, lock = role, "http://%s:8008/" % self.address, "?acquire=" + self.session
        if role == "primary":
            wait_for("the lock", lambda: self.agent.put("service/shop/leader", self.name, lock))
        value = {"role": role, "state": "running", "timeline": self.timeline}
        value["conn_url"] = "postgres://%s:5432/postgres" % self.address
        value["api_url"] = url + "patroni"
        assert self.agent.put("service/shop/members/" + self.name, json.dumps(value), lock)
        service = {"Name": "shop", "ID": "shop/" + self.name, "Address": self.address, "Port": 5432}
        service["Tags"] = ["primary", "master"] if role == "primary" else [role]
        service["Check"] = {"HTTP": url + role, "Interval": "1s"}
        self.agent.call("PUT", "/v1/agent/service/register", service)

    def hand_over(self, successor: "StandIn") -> None:
        self.agent.call("DELETE", "/v1/kv/service/shop/leader")
        self.timeline = successor.timeline = self.timeline + 1
        self.become("replica")
        successor.become("primary")

    def renew(self) -> None:
        self.agent.call("PUT", "/v1/session/renew/" + self.session, timeout=3.3)

    def wait_named(self, agent: Agent) -> None:
        wait_for("the name of " + self.name, lambda: agent.addresses(NAME) == [self.address])

    def stays_named(self, agent: Agent, seconds: float) -> bool:
        """Returns true if each of the agent's answers in that time has only this member."""
        changes = record(seconds, lambda: agent.addresses(NAME, 30), 0.05)
        return [found for _, found in changes] == [[self.address]]
