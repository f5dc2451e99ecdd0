"""Tests agent features such as events, log streaming, metrics and health checks."""
import json
import os
import re
import signal
import socket
import time
import urllib.parse

import pytest

from harness import HTTP_PORT, Site, wait_for

NAME = re.compile(r"^[a-zA-Z_:][a-zA-Z0-9_:]*$")
# A label can be empty, such as the path of a recent request for /.
SAMPLE = re.compile(
    r'^([a-zA-Z_:][a-zA-Z0-9_:]*)(\{\w+="[^"]*"(?:,\w+="[^"]*")*\})? (NaN|[-+0-9.e]+)$'
)


@pytest.fixture(scope="module")
def cluster():
    extra = {
        "enable_script_checks": True,
        "check_update_interval": "0s",
        "telemetry": {
            "prometheus_retention_time": "1m",
            "disable_hostname": True,
            "prefix_filter": ["-consul.dns", "+consul.dns.staleness"],
        },
    }
    with Site(size=3, extra=extra) as started:
        yield started


def check(server, check_id):
    return server.get_json("/v1/agent/checks").get(check_id)


def names(server, query=""):
    return [event["Name"] for event in server.get_json("/v1/event/list" + query)]


def test_an_event_reaches_every_server_that_its_filters_name(cluster):
    first, second, third = cluster.servers
    second.call("PUT", "/v1/agent/service/register", {"Name": "pooler", "Tags": ["blue"]})
    fired = first.call("PUT", "/v1/event/fire/deploy")
    assert fired["LTime"] == 0 and fired["Payload"] is None
    for server in cluster.servers:
        wait_for("the event at " + server.name, lambda: "deploy" in names(server), 60)
        event = server.get_json("/v1/event/list?name=deploy")[0]
        assert event["ID"] == fired["ID"] and event["LTime"] > 0
    third.call("PUT", "/v1/event/fire/blue?service=pooler&tag=blue")
    third.call("PUT", "/v1/event/fire/node?node=server-1")
    third.call("PUT", "/v1/event/fire/last")
    for server in cluster.servers:
        wait_for("the last event at " + server.name, lambda: "last" in names(server), 60)
    # Gossip may deliver the events out of order.
    wait_for("the first server's event", lambda: "node" in names(first), 60)
    wait_for("the second server's event", lambda: "blue" in names(second), 60)
    assert sorted(names(first)) == ["deploy", "last", "node"]
    assert sorted(names(second)) == ["blue", "deploy", "last"]
    assert sorted(names(third)) == ["deploy", "last"]


@pytest.mark.parametrize("changed_id", ["shop/A", "shop/a"])
def test_a_pipelined_request_does_not_run_inside_another_registration(changed_id):
    """The registration ends a blocking query, whose connection has a further request waiting. That
    request removes the service that is being registered, or registers its twin."""
    service = {"ID": "shop/A", "Name": "shop", "Tags": ["replica"]}
    body = json.dumps(service)
    following = {
        "shop/A": "PUT /v1/agent/service/deregister/shop/A HTTP/1.1\r\n%s\r\n",
        "shop/a": "PUT /v1/agent/service/register HTTP/1.1\r\n%%sContent-Length: %d\r\n\r\n%s"
        % (len(body), body),
    }[changed_id] % "Host: a\r\nConnection: close\r\n"
    with Site(1) as site:
        server = site.servers[0]
        server.call("PUT", "/v1/agent/service/register", service)
        known = server.get_json("/v1/agent/service/shop/A")["ContentHash"]
        blocking = "GET /v1/agent/service/shop/A?hash=%s HTTP/1.1\r\nHost: a\r\n\r\n" % known
        with socket.create_connection((server.address, HTTP_PORT), 60) as connection:
            # The first response shows that the agent has received all three requests.
            first = "GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n"
            connection.sendall((first + blocking + following).encode())
            received = connection.recv(65536)
            server.call(
                "PUT", "/v1/agent/service/register", service | {"ID": changed_id, "Port": 1}
            )
            received += b"".join(iter(lambda: connection.recv(65536), b""))
        assert received.count(b"HTTP/1.1 ") == 3
        expected = {"shop/A": [], "shop/a": ["shop/A"]}[changed_id]
        assert list(server.get_json("/v1/agent/services")) == expected


def test_an_agent_change_is_in_the_catalog_when_the_request_returns(cluster):
    """A change through the agent API is in the catalog by the time the request returns. Consul
    behaves this way, and the tests of its Go client rely on it."""
    for iteration in range(30):
        server = cluster.servers[iteration % 3]
        name = "seen-%d" % iteration

        def checks():
            return {
                entry["CheckID"]: entry["Status"]
                for entry in server.get_json("/v1/health/checks/" + name)
            }

        server.call("PUT", "/v1/agent/service/register", {"Name": name, "Check": {"TTL": "1h"}})
        assert [entry["ServiceID"] for entry in server.get_json("/v1/catalog/service/" + name)] == [
            name
        ]
        assert checks() == {"service:" + name: "critical"}
        server.call("PUT", "/v1/agent/check/pass/service:" + name)
        assert checks() == {"service:" + name: "passing"}
        server.call("PUT", "/v1/agent/service/maintenance/%s?enable=true" % name)
        assert checks() == {
            "service:" + name: "passing",
            "_service_maintenance:" + name: "critical",
        }
        server.call("PUT", "/v1/agent/service/deregister/" + name)
        assert server.get_json("/v1/catalog/service/" + name) == []


@pytest.mark.parametrize("name", ["http://host/api", "a/./b", "../x"])
def test_ids_that_consul_redirects_can_be_requested(cluster, name):
    """Regression test: such ids could be registered, but URLs that contained them were redirected,
    so the services and checks could never be deregistered."""
    server = cluster.servers[0]
    server.call(
        "PUT", "/v1/agent/service/register", {"Name": name, "Check": {"TTL": "1h", "CheckID": name}}
    )
    for path in (name, urllib.parse.quote(name, safe="")):
        server.call("PUT", "/v1/agent/check/pass/" + path)
        server.call("PUT", "/v1/agent/service/maintenance/%s?enable=false" % path)
        assert server.get_json("/v1/agent/service/" + path)["ID"] == name
        assert [entry["Status"] for entry in server.get_json("/v1/health/checks/" + path)] == [
            "passing"
        ]
    server.call("PUT", "/v1/agent/check/deregister/" + name)
    assert check(server, name) is None
    server.call("PUT", "/v1/agent/service/deregister/" + name)
    assert name not in server.get_json("/v1/agent/services")
    status, headers, _ = server.request("GET", "/v1/agent/service/" + name)
    assert status == 301 and headers["Location"].startswith(
        "/v1/agent/"
    ), "what nothing is called is redirected"

    server.call("PUT", "/v1/catalog/register", {"Node": name, "Address": "10.0.0.9"})
    assert server.get_json("/v1/catalog/node/" + name)["Node"]["Node"] == name
    server.call("PUT", "/v1/catalog/deregister", {"Node": name})
    server.call("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": name, "Value": ""}}])
    assert server.get_json("/v1/kv/" + name)[0]["Key"] == name
    assert server.request("DELETE", "/v1/kv/" + name)[0] == 200
    assert server.request("GET", "/v1/kv/" + name)[0] == 301


def test_a_burst_of_registrations_does_not_scan_the_nodes_each_time():
    """Every change of a node used to make each server read all nodes. The last change of a burst
    must still be noticed without waiting for the periodic comparisons."""
    with Site(size=1, extra={"telemetry": {"prometheus_retention_time": "1m"}}) as single:
        server = single.wait_leader()

        def scans():
            page = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
            return int(re.search(r"^consul_leader_reconcile_count (\d+)", page, re.M)[1])

        server.call("PUT", "/v1/agent/service/register", {"Name": "local"})
        wait_for("the service", lambda: server.get_json("/v1/catalog/service/local"), 30)
        before, began = scans(), time.monotonic()
        for number in range(300):
            server.call(
                "PUT", "/v1/catalog/register", {"Node": "burst-%d" % number, "Address": "10.0.0.9"}
            )
        assert scans() - before <= 5 + 20 * (time.monotonic() - began)
        server.call("PUT", "/v1/catalog/deregister", {"Node": server.name})
        wait_for("the service's return", lambda: server.get_json("/v1/catalog/service/local"), 30)


def test_a_returning_server_receives_recent_events(cluster):
    first, _, third = cluster.servers
    third.kill()
    first.call("PUT", "/v1/event/fire/while-away")
    third.start()
    wait_for("the event", lambda: "while-away" in names(third), 60)
    assert names(third).count("while-away") == 1
    cluster.wait_leader(60)


def test_all_nodes_report_their_coordinates(cluster):
    """Agents compute their coordinates from gossip round-trip times, and ?near sorts by them."""

    def reported():
        return {entry["Node"] for entry in cluster.servers[0].get_json("/v1/coordinate/nodes")}

    wait_for(
        "all coordinates", lambda: reported() == {server.name for server in cluster.servers}, 60
    )
    for server in cluster.servers:
        assert server.get_json("/v1/catalog/nodes?near=_agent")[0]["Node"] == server.name
        # A node also reports its initial coordinate, before it has measured a round trip.
        wait_for("a measurement", lambda: any(server.get_json("/v1/agent/self")["Coord"]["Vec"]))


def test_metrics_are_consuls_json_and_prometheus_text(cluster):
    server = cluster.servers[0]

    def interval():
        """Returns the current metrics interval if it has timed a KV write and counts all servers as
        alive. An earlier test may have just restarted a server."""
        server.put("some/key", b"value")
        shown = server.get_json("/v1/agent/metrics")
        gauges = {gauge["Name"]: gauge["Value"] for gauge in shown["Gauges"]}
        samples = {sample["Name"]: sample for sample in shown["Samples"]}
        return (
            "consul.kvs.apply" in samples
            and gauges.get("consul.members.alive") == 3
            and (shown, gauges, samples)
        )

    shown, gauges, samples = wait_for("an interval with the request's time", interval, 60)
    assert set(shown) == {"Timestamp", "Gauges", "Points", "Counters", "Samples"}
    sample = samples["consul.kvs.apply"]
    assert set(sample) == {"Name", "Count", "Rate", "Sum", "Min", "Max", "Mean", "Stddev", "Labels"}
    assert sample["Count"] >= 1 and 0 < sample["Min"] <= sample["Mean"] <= sample["Max"]
    assert gauges["consul.raft.peers"] == 3
    assert server.get_json("/v1/agent/self")["Stats"]["raft"]["num_peers"] == "2"

    def page():
        """Returns the Prometheus response if it has the DNS metrics, which are updated only
        periodically, and the metrics of a read and a write. The requests are repeated because
        unused metrics expire after a minute."""
        server.put("some/key", b"value")
        server.get_json("/v1/kv/some/key")
        found = server.request("GET", "/v1/agent/metrics?format=prometheus")
        return (
            all(
                name in found[2]
                for name in (
                    b"\nconsul_dns_staleness ",
                    b"\nconsul_kvs_apply_count ",
                    b"\nconsul_http_GET_v1_kv",
                )
            )
            and found
        )

    status, headers, body = wait_for("the age of DNS answers", page, 60)
    assert status == 200 and headers["Content-Type"].startswith("text/plain; version=0.0.4")
    values, types = {}, {}
    for line in body.decode().splitlines():
        if line.startswith("# TYPE "):
            name, kind = line.split()[2:]
            assert (
                NAME.match(name) and name not in types and kind in ("counter", "gauge", "summary")
            )
            types[name] = kind
        elif not line.startswith("# HELP "):
            match = SAMPLE.match(line)
            assert match, line
            values[match.group(1) + (match.group(2) or "")] = float(match.group(3))
    assert values["consul_kvs_apply_count"] >= 1
    assert values["consul_raft_peers"] == 3
    assert any(name.startswith("consul_http_GET_v1_kv") for name in types)
    # The prefix_filter setting hides all DNS metrics except the staleness.
    assert "consul_dns_staleness" in types and "consul_dns_queries" not in types


def read_until(client, text, wanted):
    """Appends data from the socket to `text` until it contains `wanted`, and returns the result."""
    while wanted not in text:
        more = client.recv(4096)
        assert more, "the stream ended: %r" % text
        text += more
    return text


def follow(server, query):
    """Opens a /v1/agent/monitor stream. Returns the socket and the data received so far."""
    client = socket.create_connection((server.address, HTTP_PORT), timeout=60)
    client.sendall(b"GET /v1/agent/monitor%s HTTP/1.1\r\nHost: x\r\n\r\n" % query)
    text = read_until(client, b"", b"\r\n\r\n")
    assert b"200 OK" in text and b"Transfer-Encoding: chunked" in text
    return client, text


def test_the_log_is_streamed_as_lines_and_as_json(cluster):
    server = cluster.servers[1]
    (lines, text), (objects, other) = follow(server, b"?loglevel=debug"), follow(
        server, b"?loglevel=debug&logjson"
    )
    with lines, objects:
        server.call("PUT", "/v1/agent/check/register", {"Name": "logged", "TTL": "1h"})
        text = read_until(lines, text, b"check=logged")
        assert re.search(rb"\d{4}-\d\d-\d\dT\S+ \[(INFO|DEBUG)\] +agent: ", text)
        before, word, behind = read_until(objects, other, b'"logged"').partition(b'"logged"')
        reported = json.loads(
            before.rpartition(b"\n")[2]
            + word
            + read_until(objects, behind, b"\n").partition(b"\n")[0]
        )
        assert reported["check"] == "logged"
        assert {"@level", "@message", "@module", "@timestamp"} <= set(reported)
    server.call("PUT", "/v1/agent/check/deregister/logged")
    assert server.request("GET", "/v1/agent/monitor?loglevel=loud")[0] == 400


def test_a_script_check_reports_its_exit_status_and_times_out(cluster):
    server = cluster.servers[0]
    marker = os.path.join(cluster.dir, "child")
    scripts = {
        "good": ["sh", "-c", "echo fine; echo too >&2"],
        "warn": ["sh", "-c", "exit 1"],
        "bad": ["sh", "-c", "exit 2"],
        "gone": ["/nonexistent/program"],
        # The timeout must kill the whole process group, including this child.
        "slow": ["sh", "-c", "sleep 600 & echo $! > %s; wait" % marker],
    }
    for name, args in scripts.items():
        server.call(
            "PUT",
            "/v1/agent/check/register",
            {
                "ID": name,
                "Name": name,
                "Args": args,
                "Interval": "1s",
                "Timeout": "500ms" if name == "slow" else "30s",
                "Status": "passing",
            },
        )

    def expect(name, status, output):
        found = wait_for(
            "%s to be %s" % (name, status),
            lambda: [
                one
                for one in [check(server, name)]
                if one["Status"] == status and output in one["Output"]
            ],
            60,
        )[0]
        assert found["Type"] == "script"

    expect("good", "passing", "fine\ntoo\n")
    expect("warn", "warning", "")
    expect("bad", "critical", "")
    expect("gone", "critical", "fork/exec /nonexistent/program: no such file or directory")
    expect("slow", "critical", "Timed out (500ms) running check")

    def child():
        """Returns the pid of the latest child. Raises an exception until a script has written the
        file."""
        with open(marker, encoding="utf-8") as file:
            return int(file.read())

    wait_for("the script's child", child, 60)
    server.call("PUT", "/v1/agent/check/deregister/slow")

    def child_is_dead():
        state = "/proc/%d/stat" % child()
        try:
            with open(state, encoding="utf-8") as file:
                return file.read().rpartition(")")[2].split()[0] == "Z"
        except FileNotFoundError:
            return True

    wait_for("the script's child to be killed", child_is_dead, 60)
    for name in scripts.keys() - {"slow"}:
        server.call("PUT", "/v1/agent/check/deregister/" + name)


def test_empty_args_do_not_override_script_args_or_vice_versa(cluster):
    """Regression test: the order of Args and ScriptArgs in the request decided which was used, and
    running an empty list failed with "out of memory"."""
    server = cluster.servers[0]
    both = {"Name": "both", "Interval": "1s", "Args": ["echo", "a"], "ScriptArgs": ["echo", "b"]}
    status, _, text = server.request("PUT", "/v1/agent/check/register", both)
    assert status == 400 and b"another spelling" in text
    for name, words in (
        ("first", {"ScriptArgs": ["echo", "script"], "Args": []}),
        ("second", {"ScriptArgs": [], "Args": ["echo", "script"]}),
    ):
        server.call(
            "PUT", "/v1/agent/check/register", dict(words, ID=name, Name=name, Interval="1s")
        )
        wait_for(name, lambda: check(server, name)["Output"] == "script\n", 60)
        server.call("PUT", "/v1/agent/check/deregister/" + name)


def test_mesh_settings_are_refused_and_newer_fields_are_stored(cluster):
    server = cluster.servers[0]
    for body in (
        {"Name": "p", "Kind": "connect-proxy", "Port": 1},
        {"Name": "p", "Connect": {"SidecarService": {}}},
    ):
        status, _, text = server.request("PUT", "/v1/agent/service/register", json.dumps(body))
        assert status == 400 and b"not part of Proconsul" in text
    server.call(
        "PUT",
        "/v1/agent/service/register",
        {
            "Name": "many",
            "Ports": [{"Name": "a", "Port": 1}, {"Name": "b", "Port": 2, "Default": True}],
        },
    )
    found = server.get_json("/v1/agent/service/many")
    assert found["Port"] == 2 and len(found["Ports"]) == 2


def test_an_alias_follows_a_local_and_a_remote_service(cluster):
    here, there = cluster.servers[0], cluster.servers[1]
    for server in (here, there):
        server.call(
            "PUT",
            "/v1/agent/service/register",
            {"Name": "db", "Check": {"TTL": "1h", "Status": "passing", "CheckID": "db-ttl"}},
        )
    here.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "side", "Check": {"AliasService": "db", "CheckID": "near"}},
    )
    here.call(
        "PUT",
        "/v1/agent/check/register",
        {"ID": "far", "Name": "far", "AliasNode": there.name, "AliasService": "db"},
    )
    for server, alias in ((here, "near"), (there, "far")):
        wait_for(alias + " to pass", lambda: check(here, alias)["Status"] == "passing", 60)
        server.call("PUT", "/v1/agent/check/fail/db-ttl")
        wait_for(alias + " to fail", lambda: check(here, alias)["Status"] == "critical", 60)
        server.call("PUT", "/v1/agent/check/pass/db-ttl")
        wait_for(alias + " to pass", lambda: check(here, alias)["Status"] == "passing", 60)
    there.call("PUT", "/v1/agent/service/deregister/db")
    here.call("PUT", "/v1/agent/service/deregister/db")
    for alias in ("near", "far"):
        wait_for(
            "the alias of nothing",
            lambda alias=alias: "could not be found" in check(here, alias)["Output"],
            60,
        )
    here.call("PUT", "/v1/agent/service/register", {"Name": "db"})
    wait_for(
        "the service to be there again", lambda: check(here, "near")["Status"] == "passing", 60
    )


def test_a_reload_by_signal_takes_checks_and_limits_of_the_new_configuration(cluster):
    server = cluster.servers[2]
    path = os.path.join(cluster.dir, server.name + ".json")
    config = server.config()
    config["service"] = {"name": "reloaded", "check": {"args": ["true"], "interval": "1s"}}
    config["limits"] = {"kv_max_value_size": 100}
    with open(path, "w", encoding="utf-8") as file:
        json.dump(config, file)
    server.process.send_signal(signal.SIGHUP)
    wait_for(
        "the script of the new configuration",
        lambda: (check(server, "service:reloaded") or {}).get("Status") == "passing",
        60,
    )
    assert server.request("PUT", "/v1/kv/large", b"x" * 101)[0] == 413
    config["enable_script_checks"] = False
    with open(path, "w", encoding="utf-8") as file:
        json.dump(config, file)
    status, _, text = server.request("PUT", "/v1/agent/reload")
    assert status == 500 and b"Scripts are disabled on this agent" in text
    # A failed reload changes nothing.
    assert check(server, "service:reloaded")["Status"] == "passing"


def test_a_graceful_stop_ends_log_streams(cluster):
    server = cluster.servers[2]
    client, text = follow(server, b"")
    with client:
        server.stop(60)
        while True:
            more = client.recv(4096)
            if not more:
                break
            text += more
        assert text.endswith(b"0\r\n\r\n")
    server.start()
    cluster.wait_leader(60)


def test_a_ttl_check_keeps_its_status_across_a_restart_until_it_expires():
    """Regression test: after a restart, TTL checks were critical until their next update, even
    though their TTL had not expired. Also, their output was kept despite discard_check_output."""
    with Site(size=1, extra={"discard_check_output": True}) as single:
        server = single.servers[0]
        single.wait_leader(60)
        for name, ttl in (("long", "1h"), ("short", "1s"), ("silent", "1h")):
            server.call(
                "PUT",
                "/v1/agent/check/register",
                {"ID": name, "Name": name, "TTL": ttl, "Status": "warning"},
            )
        server.call("PUT", "/v1/agent/check/pass/long?note=fine")
        server.call("PUT", "/v1/agent/check/pass/short?note=fine")
        assert (check(server, "long")["Status"], check(server, "long")["Output"]) == ("passing", "")
        wait_for(
            "the short TTL to expire", lambda: check(server, "short")["Status"] == "critical", 60
        )
        assert check(server, "short")["Output"] == ""

        single.extra = {}
        server.stop()
        server.start()
        single.wait_leader(60)
        # An output that was discarded does not return, as it would not after a reload.
        assert (check(server, "long")["Status"], check(server, "long")["Output"]) == ("passing", "")
        server.call("PUT", "/v1/agent/check/pass/long?note=fine")
        server.stop()
        server.start()
        single.wait_leader(60)
        assert check(server, "long")["Output"] == "fine"
        assert check(server, "short")["Status"] == "critical"
        wait_for(
            "the silent one's last status",
            lambda: check(server, "silent")["Status"] == "warning",
            60,
        )
        wait_for(
            "the catalog",
            lambda: any(
                one["CheckID"] == "long" and one["Status"] == "passing"
                for one in server.get_json("/v1/health/node/" + server.name)
            ),
            60,
        )

        # A check that is deregistered and registered again must not inherit the saved status.
        server.call("PUT", "/v1/agent/check/deregister/long")
        server.call("PUT", "/v1/agent/check/register", {"ID": "long", "Name": "long", "TTL": "1h"})
        server.stop()
        server.start()
        single.wait_leader(60)
        assert check(server, "long")["Status"] == "critical"
