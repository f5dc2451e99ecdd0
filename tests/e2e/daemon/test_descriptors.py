"""Tests file descriptor limits. The server raises its limit as far as the system allows. When
descriptors run out, it closes new connections, keeps serving existing ones, and recovers once
descriptors are free again."""
import http.client
import json
import os
import select
import socket

from harness import HTTP_PORT, Site, wait_for

SOFT, HARD = 64, 120


def limit_open_files(server):
    server.wrapper = ["prlimit", "--nofile=%d:%d" % (SOFT, HARD)]


def request_succeeds(connection):
    connection.request("GET", "/v1/status/leader")
    response = connection.getresponse()
    return response.status == 200 and response.read()


def test_running_out_of_descriptors_refuses_new_connections_and_recovers():
    with Site(size=1, prepare=limit_open_files) as cluster:
        server = cluster.servers[0]
        assert "raised the limit of open files from %d to %d" % (SOFT, HARD) in server.log()
        early = http.client.HTTPConnection(server.address, HTTP_PORT, timeout=60)
        assert request_succeeds(early)
        crowd = []
        for _ in range(2 * HARD):
            crowd.append(socket.create_connection((server.address, HTTP_PORT), 60))

        def shed():
            """Returns the connections that the server has closed. They sent no request, so only a
            close makes them readable."""
            return select.select(crowd, [], [], 1)[0]

        wait_for("connections that are shed", shed, 60)
        # The server reserves a quarter of its descriptors for the next log segment, other servers
        # and DNS. Poll, because those uses and a connection that is being rejected can briefly take
        # part of the reserve.
        wait_for(
            "a quarter to be free",
            lambda: len(os.listdir("/proc/%d/fd" % server.process.pid)) <= HARD - HARD // 4,
            60,
        )
        assert request_succeeds(early)
        early.request("PUT", "/v1/kv/key", "value")  # Writes to the Raft log still work too.
        assert early.getresponse().read() == b"true"
        for client in crowd:
            client.close()
        wait_for("a new connection", lambda: server.put("key", "2"), 60)
        assert server.alive()


def test_script_checks_get_the_original_descriptor_limit():
    """Scripts must get the original limit. Some systems allow a billion descriptors, and some
    programs try to close every possible one."""
    with Site(size=1, prepare=limit_open_files, extra={"enable_script_checks": True}) as cluster:
        server = cluster.servers[0]
        script = "until [ $(ulimit -n) = %d ]; do sleep 0.1; done" % SOFT
        check = {"Name": "limit", "Args": ["sh", "-c", script], "Interval": "1s"}
        status, _, body = server.request("PUT", "/v1/agent/check/register", json.dumps(check))
        assert status == 200, body
        wait_for(
            "a script with the limit",
            lambda: server.get_json("/v1/agent/checks")["limit"]["Status"] == "passing",
            60,
        )
