"""The worst clients that are known for each token of a generated site; see `intruders`.

A scene stores what it needs with its own token, and then repeats its requests. The records stay for
the later scenes. A transaction that ends with a failing operation is rolled back, so it can be
repeated without storing the records again."""
import base64
import concurrent.futures
import contextlib
import functools
import http.client
import json
import socket
import struct
import urllib.parse
from collections.abc import Callable
from typing import NamedTuple

import dns.exception

from harness import wait_for

OTHER = "service/other/"
TXN_OPS = 128
LARGE_VALUE = "x" * 500_000
SLOW_FILTER = urllib.parse.quote('Notes matches "a(?:.?){500}[0-9]"')


class Scene(NamedTuple):
    token: str
    name: str
    requests: list  # the method, the path and the body of each
    prepare: Callable = lambda stage, token: None
    reaches_servers: bool = True  # Otherwise it uses only Patroni's agent.


class Connection(http.client.HTTPConnection):
    """Ends with a reset. Its request would otherwise keep waiting, and the later scenes would find
    the agent's connections used up."""

    def connect(self):
        super().connect()
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def key_op(verb, key, **fields):
    return {"KV": {"Verb": verb, "Key": OTHER + key, **fields}}


def check_op(name, verb="set", **fields):
    check = {"Node": "app1", "CheckID": name, "Status": "passing", **fields}
    return {"Check": {"Verb": verb, "Check": check}}


def service_op(name, verb="set", **fields):
    service = {"ID": name, "Service": "web", **fields}
    return {"Service": {"Verb": verb, "Node": "app1", "Service": service}}


def node_op(verb, **fields):
    return {"Node": {"Verb": verb, "Node": {"Node": "app1", **fields}}}


def txn(*operations):
    return ("PUT", "/v1/txn", list(operations))


def get(path):
    return ("GET", "/v1/" + path, None)


def store(stage, token, count, operation, together=TXN_OPS):
    """Applies operation(number) for each number below the scaled `count`."""
    count = max(1, int(count * stage.options.scale))
    for first in range(0, count, together):
        operations = [operation(number) for number in range(first, min(first + together, count))]
        # The previous scene may have left the token's share full.
        write = functools.partial(stage.site.servers[0].call, "PUT", "/v1/txn", operations)
        wait_for("the records", functools.partial(write, token=token))


# --- the token of another cluster on Patroni's host ---


def store_tree(stage, token):
    value = base64.b64encode(b"x" * 100).decode()
    store(stage, token, 65_000, lambda number: key_op("set", "tree/%d" % number, Value=value))


def store_large_value(stage, token):
    stage.db.call("PUT", "/v1/kv/" + OTHER + "large", LARGE_VALUE, token=token)


def end_a_session_with_many_locks(stage, token):
    session = stage.db.create_session(token, Checks=[])
    store(stage, token, 65_000, lambda n: key_op("lock", "locks/%d" % n, Session=session))
    stage.db.call("PUT", "/v1/session/destroy/" + session, token=token)


def registration(name, checks):
    return ("PUT", "/v1/agent/service/register", {"Name": "other", "ID": name, "Checks": checks})


def change_agent(stage, token, requests):
    """Sends the requests together. A change takes effect at once, although its response waits for
    the catalog and the disk, which can take a minute."""

    def send(request):
        method, path, body = request
        with contextlib.closing(Connection(*stage.db.endpoint(), timeout=5)) as connection:
            connection.request(method, path, body and json.dumps(body), {"X-Consul-Token": token})
            with contextlib.suppress(TimeoutError):
                connection.getresponse()

    with concurrent.futures.ThreadPoolExecutor(len(requests)) as pool:
        list(pool.map(send, requests))


def instance_names(stage):
    return ["other-%d" % number for number in range(max(1, int(75 * stage.options.scale)))]


def register(check, stage, token):
    """Fills the agent with 15,000 checks, in 75 instances."""
    checks = [check(stage)] * 200
    change_agent(stage, token, [registration(name, checks) for name in instance_names(stage)])


def ttl_check(_):
    return {"TTL": "1h", "Notes": "a" * 1000}


def alias_check(_):
    return {"AliasService": "other-0"}


def http_check(stage):
    return {"HTTP": "http://%s:%d/v1/status/leader" % stage.app.endpoint(), "Interval": "1s"}


def deregister(stage, token):
    paths = ["/v1/agent/service/deregister/" + name for name in instance_names(stage)]
    change_agent(stage, token, [("PUT", path, None) for path in paths])
    listing = functools.partial(stage.db.get_json, "/v1/agent/services", token=token)
    wait_for("the deregistrations", lambda: listing().keys().isdisjoint(instance_names(stage)))


# --- the token of an application's host ---


def stop_agent(stage):
    """The host's agent would remove the records."""
    if stage.app.alive():
        stage.app.kill()


def fill_node(stage, token):
    stop_agent(stage)

    def tied(number):
        meta = {"patroni-leader-key": "service/d%d/leader" % (number // 64), "patroni-member": "m"}
        return service_op("web-%d" % number, Meta=meta)

    store(stage, token, 9_900, tied)
    store(stage, token, 32_000, lambda number: check_op("check-%d" % number))
    wait_for("the instances", lambda: stage.db.get_json("/v1/catalog/service/web"))


def tagged_check_op(number, **fields):
    return check_op("tagged-%d" % number, ServiceID="tags-%d" % number, **fields)


def store_tags(stage, token):
    stop_agent(stage)
    tags = ["t" * 54] * 8192
    store(stage, token, 8, lambda number: service_op("tags-%d" % number, Tags=tags), 1)
    # Only a large check may get a copy of so many tags, but it keeps that when it shrinks.
    store(stage, token, 8, functools.partial(tagged_check_op, Notes="n" * 16_000), 1)


def store_definition(stage, token):
    """A response parses the definition, which has as many strings as fit into a request."""
    stop_agent(stage)
    store(
        stage, token, 1, lambda _: check_op("dense", Definition={"Header": {"a": [""] * 120_000}})
    )


def ask_dns(stage, _):
    """Makes a server read the feed, in which each instance repeats the checks of its node."""
    with contextlib.suppress(dns.exception.Timeout):
        stage.db.query("web.service.consul", seconds=1)


def on_agent(name, requests, prepare=lambda stage, token: None):
    return Scene("other", name, requests, prepare, reaches_servers=False)


SMALL_WRITE = ("PUT", "/v1/kv/" + OTHER + "small", "x")
ALL_TREE = txn(*[key_op("get-tree", "tree/")] * 8)
SCENES = [
    Scene("other", "small-writes", [SMALL_WRITE]),
    Scene("other", "large-writes", [("PUT", "/v1/kv/" + OTHER + "large", LARGE_VALUE)]),
    Scene("other", "large-reads", [get("kv/" + OTHER + "large")], store_large_value),
    Scene("other", "listings", [get("kv/" + OTHER + "?recurse")], store_tree),
    Scene("other", "deletes", [txn(key_op("delete-tree", "tree/"), key_op("get", "absent"))]),
    Scene("other", "locks", [SMALL_WRITE], end_a_session_with_many_locks),
    Scene("monitoring", "read-transactions", [ALL_TREE]),
    Scene("monitoring", "reports", [get("operator/patroni"), get("agent/metrics")]),
    Scene("none", "denied-requests", [ALL_TREE, ("PUT", "/v1/txn", [{"KV": {}}] * 40_000)]),
    on_agent("registrations", [registration("other-0", [{"TTL": "1h"}] * 1024)]),
    on_agent(
        "agent-listings",
        [get("agent/checks"), get("agent/health/service/name/other")],
        functools.partial(register, ttl_check),
    ),
    on_agent("agent-filters", [get("agent/checks?filter=" + SLOW_FILTER)]),
    on_agent("aliases", [SMALL_WRITE], functools.partial(register, alias_check)),
    on_agent("probes", [SMALL_WRITE], functools.partial(register, http_check)),
    on_agent("deregistrations", [SMALL_WRITE], deregister),
    Scene(
        "app1",
        "node-checks",
        [txn(*[check_op("load", Output=str(n)) for n in range(TXN_OPS)])],
        fill_node,
    ),
    Scene(
        "app1",
        "node-addresses",
        [txn(node_op("set", Address="10.0.0.%d" % n)) for n in range(1, 8)],
    ),
    Scene("app1", "node-deletes", [txn(node_op("delete"), service_op("absent", "get"))]),
    Scene(
        "app1", "health", [get("health/service/web"), get("health/service/web?passing")], ask_dns
    ),
    Scene(
        "app1",
        "tags",
        [txn(*[tagged_check_op(n % 8, verb="set" if n < 8 else "get") for n in range(TXN_OPS)])],
        store_tags,
    ),
    Scene(
        "app1",
        "results",
        [txn(service_op("web-0"), *[check_op("dense", "get")] * (TXN_OPS - 1))],
        store_definition,
    ),
]
