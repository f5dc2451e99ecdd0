"""A generated site with two clusters, on which one database host can misuse its own token."""
import contextlib
import http.server
import re
import threading
from collections.abc import Iterator
from typing import Any

from harness.agent import PATIENT, Agent
from harness.site import Site
from harness.topics import site_files
from harness.waiting import setting_up, wait_for


@contextlib.contextmanager
def two_clusters(**options: Any) -> Iterator[tuple[Site, Agent, str]]:
    """Yields a site with the clusters `shop` on db1 and `billing` on db2, the running agent of an
    application host that uses both, and the token of billing's Patroni. `options` go to Site."""
    site = Site(1, PATIENT, **options)
    app = site.add_agent(PATIENT, "app1", 21)
    path = site_files.create(site, "-database db1 -scope shop")
    for words in ("-database db2 -scope billing", "-app app1"):
        site_files.succeed(site.dir, "add " + words)
    token = re.findall(r'"(site:.*)"', (path / "hosts/db2/patroni-billing.yml").read_text())[0]
    with site:
        with setting_up():
            node = {"Node": "db2", "Address": site.address_of(12)}
            wait_for("db2", lambda: site.servers[0].call("PUT", "/v1/catalog/register", node))
            app.start()
            site.settle()
        yield site, app, token


def add_billing_member(
    server: Agent, token: str, name: str, address: str, api_port: int = 8008, scheme: str = "http"
) -> None:
    """Writes the service and the key of a member of `billing`, with that cluster's own token."""

    def put(path: str, body: dict[str, Any]) -> Any:
        return server.call("PUT", "/v1/" + path, body, token=token)

    service = {
        "Service": "billing",
        "ID": "billing/" + name,
        "Tags": ["master"],
        "Address": address,
        "Port": 5432,
    }
    put("catalog/register", {"Node": "db2", "SkipNodeUpdate": True, "Service": service})
    session = put("session/create", {"Name": "billing-" + name, "Node": "db2", "Checks": []})["ID"]
    host = "[%s]" % address if ":" in address else address
    value = {
        "conn_url": "postgres://%s:5432/postgres" % host,
        "api_url": "%s://%s:%d/patroni" % (scheme, host, api_port),
    }
    assert put("kv/service/billing/members/%s?acquire=%s" % (name, session), value)


class Listener(http.server.ThreadingHTTPServer):
    """An HTTP server that refuses each request, and appends (path, headers) to `requests`."""

    request_queue_size = 256

    def __init__(self, address: str, port: int) -> None:
        requests: list[tuple[str, dict[str, str]]] = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                requests.append((self.path, dict(self.headers)))
                self.send_error(503)

            do_PUT = do_DELETE = do_GET

            def log_message(self, *_: Any) -> None:
                pass

        super().__init__((address, port), Handler)
        self.requests = requests


@contextlib.contextmanager
def listener(address: str, port: int = 0) -> Iterator[Listener]:
    with Listener(address, port) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
