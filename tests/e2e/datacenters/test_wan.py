"""Tests the WAN gossip pool: joining, the list of datacenters, outages, keys, metrics and the web
UI. tests/conformance/test_datacenters.py covers what Consul does in the same way."""
import base64
import json
import os
import pathlib
import socket

import pytest

from harness import HTTP_PORT, SERF_PORT, Site, wait_for
from harness.topics.browser import Browser
from harness.topics.federation import (
    ALIVE,
    FAILED,
    LEFT,
    QUICK_GOSSIP,
    WAN_PORT,
    Federation,
    wan_members,
)
from harness.topics.name_server import use_resolv_conf
from harness.topics.wire import Caller, Refused
from harness.waiting import timed

KEYS = [base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2, 3)]


def datacenters(server):
    return server.get_json("/v1/catalog/datacenters")


def keyring(server, method, key):
    return server.request(method, "/v1/operator/keyring", json.dumps({"Key": key}))[::2]


def rings(server):
    return {
        "WAN" if ring["WAN"] else ring["Datacenter"]: sorted(ring["Keys"])
        for ring in server.get_json("/v1/operator/keyring")
    }


def gauges(server, name):
    """Returns {datacenter: value} of one gauge."""
    return {
        gauge["Labels"]["datacenter"]: gauge["Value"]
        for gauge in server.get_json("/v1/agent/metrics")["Gauges"]
        if gauge["Name"].endswith("wan.datacenter." + name)
    }


def test_a_single_datacenter_only_listens_and_can_still_be_joined():
    with Federation(
        {"dc1": 2, "dc2": 1},
        extra={"encrypt": KEYS[0]},
        each={"dc2": {"encrypt": KEYS[1]}},
        join=False,
    ) as sites:
        one, two = sites["dc1"].servers
        far = sites["dc2"].servers[0]
        # The WAN port follows a key rotation although it takes no part in it.
        for method, key in (("POST", KEYS[1]), ("PUT", KEYS[1]), ("DELETE", KEYS[0])):
            assert keyring(one, method, key)[0] == 200
        assert rings(one) == {"dc1": [KEYS[1]]}
        assert wan_members(one) == {"server-1.dc1": ALIVE, "server-2.dc1": ALIVE}
        for server in (one, two):
            assert "serf.wan" not in server.log()
            assert not [
                name for name in os.listdir(server.data_dir + "/serf") if name.startswith("remote")
            ]

        # The LAN port is not a way into the WAN pool.
        assert far.request("PUT", "/v1/agent/join/%s:%d?wan=1" % (one.address, SERF_PORT))[0] == 500
        assert far.cli("join", "-wan", one.address).returncode == 0
        sites.wait_federated()
        assert rings(two) == {"WAN": [KEYS[1]], "dc1": [KEYS[1]], "dc2": [KEYS[1]]}
        # Nothing of the WAN pool reaches Raft or the catalog.
        assert [node["Address"] for node in far.get_json("/v1/catalog/nodes")] == [far.address]
        assert len(far.get_json("/v1/status/peers")) == 1


def test_a_server_starts_although_its_wan_port_is_taken():
    cluster = Site(1, {"ports": {"serf_wan": WAN_PORT}})
    with socket.create_server((cluster.servers[0].address, WAN_PORT)), cluster:
        server = cluster.servers[0]
        status, _, body = server.request("PUT", "/v1/agent/join/127.0.0.1?wan=1")
        assert status == 500 and b"address already in use" in body
        assert "wan_join_port" not in server.get_json("/v1/agent/self")["Member"]["Tags"]


def test_a_refused_or_failing_join_does_not_stop_the_server():
    sites = Federation(
        each={"dc1": {"serf_wan_allowed_cidrs": ["192.0.2.0/24"]}, "dc2": {"retry_max_wan": 1}}
    )
    sites.joins = False
    with sites:
        near, far = sites.servers()
        wait_for("the last attempt", lambda: "max join retry exhausted" in far.log(), 30)
        assert "not allowed by serf_wan_allowed_cidrs" in near.log()
        assert (datacenters(near), datacenters(far)) == (["dc1"], ["dc2"])
        far.store("still", "running")


@pytest.mark.parametrize(
    "keys, host",
    [(["retry_join_wan"], "localhost"), (["retry_join_wan", "retry_join"], "127.0.0.1")],
)
def test_a_name_server_behind_a_failed_link_does_not_delay_health_checks(keys, host):
    names = ["server-%d.far.example" % number for number in range(3)]
    sites = Federation({"dc1": 1})
    server = sites["dc1"].servers[0]
    resolver = "nameserver 127.0.0.53\noptions timeout:30 attempts:5\n"
    pathlib.Path(server.site.dir, "resolv.conf").write_text(resolver)
    use_resolv_conf(server)
    with socket.socket(type=socket.SOCK_DGRAM) as silent, socket.create_server(
        ("127.0.0.1", HTTP_PORT)
    ):
        silent.bind(("127.0.0.53", 53))
        silent.settimeout(30)
        with sites:
            # An empty server would not bootstrap while its join addresses are silent.
            server.stop()
            sites["dc1"].extra.update(dict.fromkeys(keys, names))
            sites.start()
            assert b"example" in silent.recv(512)
            check = {"Name": "near", "TCP": "%s:%d" % (host, HTTP_PORT), "Interval": "1s"}
            assert server.request("PUT", "/v1/agent/check/register", json.dumps(check))[0] == 200
            wait_for(
                "the check",
                lambda: server.get_json("/v1/agent/checks")["near"]["Status"] == "passing",
                20,
            )


def test_an_outage_does_not_use_up_the_request_rate_and_is_remembered_after_a_leave():
    limits = {"limits": {"request_limits": {"mode": "enforcing", "read_rate": 20}}}
    with Federation(each={"dc2": limits}) as sites:
        near = sites["dc2"].servers[0]
        sites["dc1"].servers[0].kill()
        wait_for("the outage", lambda: near.request("GET", "/v1/kv/a?dc=dc1")[0] == 500, 30)
        assert {near.request("GET", "/v1/kv/a?dc=dc1")[0] for _ in range(500)} == {500}
        assert near.request("GET", "/v1/kv/a")[0] == 404
        assert near.cli("leave").returncode == 0
        near.process.wait_exit(0)
        near.start()
        assert wait_for("the list", lambda: datacenters(near), 30) == ["dc2", "dc1"]


def test_an_outage_is_remembered_until_the_link_returns_or_the_servers_are_removed():
    impatient = {**QUICK_GOSSIP, "probe_interval": "400ms", "probe_timeout": "300ms"}
    with Federation(
        {"dc1": 1, "dc2": 2, "dc3": 1},
        extra={"encrypt": KEYS[0]},
        each={"dc1": {"gossip_wan": impatient}},
    ) as sites:
        near = sites["dc1"].servers[0]
        for name in ("dc2", "dc3"):
            # Only what the servers remember can bring them together again.
            sites.join_wan(name, [])
        assert keyring(near, "POST", KEYS[1])[0] == 200

        sites.cut("dc1")
        wait_for("failed servers", lambda: list(wan_members(near).values()).count(FAILED) == 3, 60)
        for method, key in (("PUT", KEYS[1]), ("DELETE", KEYS[1])):
            status, body = keyring(near, method, key)
            assert status == 500 and b"no key was changed" in body
        assert near.get_json("/v1/operator/keyring?local-only=true")[0]["PrimaryKeys"] == {
            KEYS[0]: 1
        }

        for server in sites.servers():
            server.stop()
            server.start()
        sites["dc1"].wait_leader()
        assert datacenters(near) == ["dc1", "dc2", "dc3"]
        assert wan_members(near)["server-2.dc2"] == FAILED
        assert b"no server currently reachable" in near.request("GET", "/v1/kv/a?dc=dc2")[2]

        sites.heal()
        sites.wait_federated(30)
        wait_for(
            "the keys of all pools",
            lambda: rings(near) == dict.fromkeys(("WAN", "dc1", "dc2", "dc3"), KEYS[:2]),
            30,
        )

        # A lost datacenter is removed by the names of its servers, with or without -wan.
        for server in sites["dc2"].servers:
            server.kill()
        wait_for("failed servers", lambda: list(wan_members(near).values()).count(FAILED) == 2, 60)
        assert near.cli("force-leave", "-wan", "server-1").returncode == 1
        assert near.cli("force-leave", "-wan", "server-1.dc2").returncode == 0
        assert "dc2" in datacenters(near)
        assert near.cli("force-leave", "server-2.dc2").returncode == 0
        third = sites["dc3"].servers[0]
        wait_for(
            "dc2 to be unknown",
            lambda: (datacenters(near), datacenters(third)) == (["dc1", "dc3"], ["dc3", "dc1"]),
            30,
        )
        assert wan_members(near)["server-1.dc2"] == LEFT
        near.stop()
        sites.cut()
        near.start()
        assert wait_for("the list", lambda: datacenters(near), 30) == ["dc1", "dc3"]


@pytest.fixture(name="sites", scope="module")
def three_datacenters():
    with Federation({"dc1": 1, "dc2": 1, "dc3": 1}, extra={"ui": True}) as sites:
        yield sites


def test_a_keyring_call_that_consul_forwarded_stays_in_the_lan_pool(sites):
    call = Caller(sites["dc1"].servers[0])
    # This federation has no keys, so every pool fails.
    with pytest.raises(Refused, match="WAN error(?s:.*)dc2"):
        call("Internal.KeyringOperation", Operation="list", Datacenter="", Forwarded=False)
    with pytest.raises(Refused, match="dc1") as refused:
        call("Internal.KeyringOperation", Operation="list", Datacenter="", Forwarded=True)
    assert "WAN" not in str(refused.value) and "dc2" not in str(refused.value)


def test_the_web_ui_shows_the_selected_datacenter(sites):
    near, far = sites.servers()[:2]
    near.store("near-key", "a")
    far.store("far-key", "b")
    with Browser(near) as browser:
        browser.click("Keys")
        browser.sees("near-key")
        browser.click("dc2", "#datacenters option")
        browser.sees("far-key")
        assert "near-key" not in browser.texts("main")[0] and "?dc=dc2#/keys" in browser.current_url
        browser.click("Overview")
        browser.sees(far.address, "main")
        browser.click("dc1", "#datacenters option")
        browser.sees(near.address, "main")
        assert not browser.faults()


def test_distances_order_the_datacenters_and_metrics_follow_the_link(sites):
    near = sites["dc1"].servers[0]
    sites.delay(0.2, "dc1", "dc2")
    wait_for(
        "dc3 to be nearer",
        lambda: datacenters(near) == ["dc1", "dc3", "dc2"]
        and gauges(near, "rtt").get("dc2", 0) >= 200,
        60,
    )
    assert gauges(near, "reachable") == gauges(near, "servers") == {"dc2": 1, "dc3": 1}
    sites.cut("dc2")
    wait_for("the gauge", lambda: gauges(near, "reachable") == {"dc2": 0, "dc3": 1}, 60)
    sites.heal()
    assert timed(wait_for, "a request to dc2", lambda: near.put("back", "yes", "?dc=dc2"))[1] < 15
    assert sites["dc3"].servers[0].cli("leave").returncode == 0
    sites["dc3"].servers[0].process.wait_exit(0)
    wait_for("dc3 to leave", lambda: gauges(near, "reachable") == {"dc2": 1}, 60)
