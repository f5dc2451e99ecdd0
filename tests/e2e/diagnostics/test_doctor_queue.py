"""Tests that the token of a host cannot keep an operator from running doctor."""
import contextlib
import pathlib
import re
import select
import socket

from harness import BINARY, Site, run_program, wait_for


def test_an_operator_is_served_before_the_requests_of_a_host():
    site = Site(1)
    server, files = site.servers[0], pathlib.Path(site.dir, "site")
    words = f"create -server {server.name}={server.address} -database db1 -scope pg"
    words += f" -config-dir {files} -data-dir {site.dir}/data"
    run_program([BINARY, "site", *words.split()], cwd=site.dir, check=True)
    server.config_dir = files / "hosts" / server.name
    site.token = (files / "management.token").read_text().strip()
    token = re.search(r'agent += "(.*)"', (files / "hosts/db1/host.hcl").read_text())[1]
    with site, contextlib.ExitStack() as stack:
        wait_for("the token", lambda: server.call("GET", "/v1/operator/doctor?quick", token=token))
        # A problem that must last makes each run take seconds.
        check = {"Name": "broken", "TTL": "1h"}
        wait_for(
            "a check", lambda: server.request("PUT", "/v1/agent/check/register", check)[0] == 200
        )
        connections = []
        for number in range(100):  # Each value of `settle` needs a run of its own.
            connections.append(stack.enter_context(socket.create_connection(server.endpoint())))
            connections[-1].sendall(
                b"GET /v1/operator/doctor?settle=%dms HTTP/1.1\r\n" % (10000 + number)
                + b"Host: localhost\r\nX-Consul-Token: %s\r\n\r\n" % token.encode()
            )

        def responses():
            return len(select.select(connections, [], [], 0)[0])

        wait_for("a full queue", lambda: responses() >= len(connections) - 64)
        assert server.request("GET", "/v1/operator/doctor?settle=0s", timeout=60)[0] == 200
        assert responses() < len(connections), "the host's requests have gone first"
