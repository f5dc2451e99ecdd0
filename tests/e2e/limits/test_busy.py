"""Tests that a healthy cluster rejects no request, however the requests are spread over event loop
iterations."""
import concurrent.futures
import json
import os
import re
import socket
import time

from harness import HTTP_PORT, PATIENT, Site

SECONDS = float(os.environ.get("BUSY_SECONDS", 5))


def round_of(name, session, mark):
    """Returns one round of steps, each (request, body, text that the response must contain)."""
    key, renewal = "/v1/kv/" + name, ("PUT /v1/session/renew/" + session, "", session)
    node = json.dumps(
        {"Node": name, "Address": "10.0.0.1", "Service": {"Service": name, "Tags": [mark]}}
    )
    return [
        ("PUT %s?acquire=%s" % (key, session), mark, "true"),
        ("GET %s?raw" % key, "", mark),
        renewal,
        ("GET %s?consistent" % key, "", session),
        renewal,
        ("PUT /v1/catalog/register", node, "true"),
        ("GET /v1/health/service/" + name, "", mark),
        ("PUT /v1/txn", json.dumps([{"KV": {"Verb": "set", "Key": name + "/" + mark}}]), mark),
        ("GET %s/?keys" % key, "", mark),
        ("DELETE %s/?recurse" % key, "", "true"),
        ("PUT %s?release=%s" % (key, session), "", "true"),
    ]


def pipeline(number, server):
    """Sends each round in a single write, so the server starts a request while it is still
    responding to the previous one."""
    session = server.create_session(TTL="600s", Checks=[])
    end = time.monotonic() + SECONDS
    with socket.create_connection(
        (server.address, HTTP_PORT), 60
    ) as connection, connection.makefile("rb") as responses:
        while time.monotonic() < end:
            steps = round_of("client-%d" % number, session, "at-%d" % time.monotonic_ns())
            connection.sendall(
                "".join(
                    "%s HTTP/1.1\r\nHost: a\r\nX-Consul-Token: %s\r\nContent-Length: %d\r\n\r\n%s"
                    % (request, server.site.token, len(body), body)
                    for request, body, _ in steps
                ).encode()
            )
            for request, _, expected in steps:
                head = b"".join(iter(lambda: responses.readline() or b"\r\n", b"\r\n")).decode()
                body = responses.read(int(re.search(r"Content-Length: (\d+)", head)[1])).decode()
                assert head.startswith("HTTP/1.1 200") and expected in body, (
                    server.name,
                    request,
                    body,
                )


def test_pipelined_requests_all_succeed_and_see_their_own_writes():
    with Site(3, {**PATIENT, "log_level": "warn"}, acl=True) as cluster:
        hosts = cluster.servers + [cluster.start_agent()]
        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            list(pool.map(pipeline, range(32), hosts * 8))
