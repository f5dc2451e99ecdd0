"""Tests the health subscriptions of Consul 1.10 and later, with gRPC's own client and with frames
recorded from Consul 1.10.11."""
import contextlib
import json
import os
import socket
import time

import grpc
import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest
from google.protobuf import json_format

from harness import PATIENT, SERVER_PORT, Site, StallMeter, wait_for
from harness.acl import MASTER, READ_CATALOG, create_policy, grant, revoke, token_of
from harness.tls import GOSSIP_KEY, STRICT, CertificateAuthority
from harness.topics.primary_name import ACL, Patroni, wait_rule
from harness.topics.streaming import PATH, UNAVAILABLE, Peer, Request, Subscriber
from harness.topics.streaming import connect, greets, messages, sends_away
from harness.topics.wire import WIRE

VECTORS = WIRE / "streaming-vectors"


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    settings = {
        **PATIENT,
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
        "acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}},
    }
    with Site(3, settings) as cluster:
        wait_for(
            "the management token",
            lambda: cluster.servers[0].request("GET", "/v1/acl/tokens")[0] == 200,
            60,
        )
        wait_rule(cluster, 1)
        yield cluster


@pytest.fixture(name="agent")
def start_agent(cluster):
    with Subscriber(cluster.servers[1]) as agent:
        yield agent


def register(server, node, service, **more):
    server.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": node,
            "Address": "192.0.2.1",
            "Service": service if isinstance(service, dict) else {"Service": service},
            **more,
        },
    )


def test_the_recorded_agent_gets_what_consul_sent(cluster):
    server = cluster.servers[0]
    with open(os.path.join(VECTORS, "subscribe.json"), encoding="ascii") as file:
        frames = [frame for frame in json.load(file)["frames"] if "hex" in frame]
    server.call(
        "PUT",
        "/v1/acl/token",
        {
            "SecretID": frames[6]["message"]["Token"],
            "Policies": [{"ID": create_policy(server, READ_CATALOG)}],
        },
    )

    def instance(number, name, tag, status="passing"):
        register(
            server,
            "db%d" % number,
            {"Service": "pg", "ID": name, "Tags": [tag], "Port": 5432},
            Address="192.0.2.%d" % number,
            Check={"CheckID": "c" + name, "Name": "c", "Status": status, "ServiceID": name},
        )

    def content(event):
        """Leaves out the indexes, and the details of a deregistration, which an agent ignores."""
        return event.End, [
            (one.Instance.Node.Node, one.Instance.Service.ID)
            if one.Op
            else json_format.MessageToDict(one.Instance)
            for one in (
                one.Update for one in (event, *event.Batch.Events) if one.HasField("Update")
            )
        ]

    instance(1, "pg", "master")
    instance(2, "pg", "replica")
    steps = {
        3: lambda: instance(1, "pg", "master", "critical"),
        4: lambda: instance(2, "pg2", "replica"),
        5: lambda: server.call("PUT", "/v1/catalog/deregister", {"Node": "db2"}),
    }
    recorded = [frame for frame in frames if (frame["from"], frame["type"]) == ("server", "DATA")]
    with socket.create_connection((server.address, SERVER_PORT), 60) as link, link.makefile(
        "rb"
    ) as reader:
        link.sendall(
            b"".join(bytes.fromhex(frame["hex"]) for frame in frames if frame["from"] == "agent")
        )
        body = b""
        for position, frame in enumerate(recorded):
            steps.get(position, lambda: None)()
            while len(events := list(messages(body))) <= position:
                head = reader.read(9)
                payload = reader.read(int.from_bytes(head[:3], "big"))
                body += payload if head[3] == 0 else b""
            assert content(events[position]) == content(
                next(messages(bytes.fromhex(frame["hex"])[9:]))
            )
    assert (
        len(recorded) == 6
        and events[-1].Index > events[-2].Index > events[-3].Index > events[-4].Index
    )


def test_both_request_forms_get_every_field(cluster, agent):
    server = cluster.servers[0]
    register(
        server,
        "full",
        {
            "Service": "Full",
            "Tags": ["a", ""],
            "Meta": {"k": "ü" * 200},
            "Address": "192.0.2.7",
            "Weights": {"Passing": 3, "Warning": 2},
            "TaggedAddresses": {"wan": {"Address": "192.0.2.8", "Port": 300}},
        },
        NodeMeta={"rack": "1"},
        TaggedAddresses={"lan": "192.0.2.9"},
        Check={"Name": "disk", "Status": "warning", "Output": "o", "Notes": "n"},
    )
    index = int(server.request("GET", "/v1/health/service/full")[1]["X-Consul-Index"])
    resumed = agent.subscribe(
        Subject={"Key": "FULL", "Namespace": "default"}, Index=index, Datacenter="dc1"
    )
    assert resumed.next().New
    for view in (agent.subscribe(Key="full").snapshot(), resumed.snapshot()):
        assert view.index == index
        assert json_format.MessageToDict(view.instances["full/Full"]) == {
            "Node": {
                "Node": "full",
                "Address": "192.0.2.1",
                "Datacenter": "dc1",
                "Meta": [{"key": "rack", "value": "1"}],
                "TaggedAddresses": [{"key": "lan", "value": "192.0.2.9"}],
            },
            "Service": {
                "ID": "Full",
                "Service": "Full",
                "Tags": ["a", ""],
                "Address": "192.0.2.7",
                "Meta": [{"key": "k", "value": "ü" * 200}],
                "Weights": {"Passing": 3, "Warning": 2},
                "TaggedAddresses": [{"key": "wan", "value": {"Address": "192.0.2.8", "Port": 300}}],
            },
            "Checks": [
                {
                    "Node": "full",
                    "CheckID": "disk",
                    "Name": "disk",
                    "Status": "warning",
                    "Output": "o",
                    "Notes": "n",
                }
            ],
        }
    # To an agent, another spelling is another instance.
    register(server, "full", {"Service": "full", "ID": "FULL"})
    resumed.next()
    assert list(resumed.instances) == ["full/FULL"]
    assert not agent.subscribe(Key="full", Topic=2).snapshot().instances


def test_the_fields_of_later_releases_are_streamed(cluster, agent):
    register(
        cluster.servers[0],
        "placed",
        "placed",
        Locality={"Region": "r", "Zone": "z"},
        Check={"Name": "c", "Interval": "5s", "Timeout": "1s"},
    )
    instance = agent.subscribe(Key="placed").snapshot().instances["placed/placed"]
    assert (
        instance.Node.Locality.Region,
        instance.Node.Locality.Zone,
        instance.Checks[0].Interval,
        instance.Checks[0].Timeout,
    ) == ("r", "z", "5s", "1s")


def test_unsupported_requests_get_an_error(agent):
    for request, code in (
        (
            {"path": "/hashicorp.consul.internal.peering.PeeringService/PeeringList"},
            "UNIMPLEMENTED",
        ),
        ({"Key": "a", "Topic": 3}, "UNIMPLEMENTED"),
        ({}, "INVALID_ARGUMENT"),
        ({"Key": "a" * 9000}, "RESOURCE_EXHAUSTED"),
        ({"Subject": {"Key": "a", "Peer": "p"}}, "INVALID_ARGUMENT"),
        ({"Key": "a", "Datacenter": "dc2"}, "UNKNOWN"),
    ):
        assert agent.subscribe(**request).error()[0] == code
    assert agent.subscribe(Key="a", Token="cccccccc-0000-0000-0000-000000000003").error() == (
        "UNKNOWN",
        "ACL not found",
    )
    assert not agent.subscribe(Key="a" * 2000).snapshot().instances


@pytest.mark.parametrize("declared", [False, True])
def test_only_the_holder_of_the_lock_is_the_primary(cluster, agent, declared):
    pg = Patroni(cluster, "streamed%d" % declared, declared)
    own = {"Name": "own", "ServiceID": "leader" if declared else pg.scope + "/m2"}
    pg.register(2, Check=own | {"Status": "passing"})
    pg.lead(1)
    view = agent.subscribe(Key=pg.scope).snapshot()
    assert view.primaries() == [1] and len(view.instances) == 2
    statuses = {check.Status for one in view.instances.values() for check in one.Checks}
    assert statuses == {"critical" if declared else "passing"}
    before = view.index
    pg.expire(1)  # m2 stays omitted, so this sends no event.
    pg.lead(2)
    assert view.next().Index > before and view.primaries() == [2]


def test_subscriptions_follow_acl_changes(cluster, agent):
    server = cluster.servers[0]
    rules = 'service "secret" { policy = "read" } node "%s" { policy = "read" }'
    token = grant(server, rules % "seen")
    policy = token_of(server, token)["Policies"][0]["ID"]
    for node in ("seen", "hidden"):
        register(server, node, "secret")
    views = [
        agent.subscribe(Key="secret", Token=one).snapshot() for one in (token, token, "", MASTER)
    ]
    assert [sorted(view.instances) for view in views] == [
        ["seen/secret"],
        ["seen/secret"],
        [],
        ["hidden/secret", "seen/secret"],
    ]
    grant(server, READ_CATALOG)  # This concerns no subscriber.
    register(server, "hidden", {"Service": "secret", "Port": 1})
    register(server, "seen", {"Service": "secret", "Port": 2})
    for view in views[:2]:
        assert [one.Update.Instance.Service.Port for one in view.next().Batch.Events] == [2]
    name = server.get_json("/v1/acl/policy/" + policy)["Name"]
    server.call("PUT", "/v1/acl/policy/" + policy, {"Name": name, "Rules": rules % "hidden"})
    assert views[0].error()[0] == views[1].error()[0] == "ABORTED"
    view = agent.subscribe(Key="secret", Token=token).snapshot()
    assert list(view.instances) == ["hidden/secret"]
    revoke(server, token)
    assert view.error()[0] == "ABORTED" and views[2].events.empty()


def test_a_slow_agent_gets_the_latest_state_and_delays_nobody(cluster, agent):
    server = cluster.servers[0]

    def write(node, text):
        register(server, node, "bulky", Check={"Name": "c", "Output": text * 4000})

    for number in range(40):
        write("bulky%d" % number, "a")
    slow = h2.connection.H2Connection(h2.config.H2Configuration())
    slow.initiate_connection()
    slow.send_headers(
        1, [(":method", "POST"), (":scheme", "http"), (":authority", "server"), (":path", PATH)]
    )
    request = Request(Topic=1, Key="bulky", Token=MASTER).SerializeToString()
    slow.send_data(1, len(request).to_bytes(5, "big") + request, end_stream=True)
    body = b""
    with connect(cluster.servers[1]) as link:

        def read():
            link.sendall(slow.data_to_send())
            return b"".join(
                event.data
                for event in slow.receive_data(link.recv(65536))
                if isinstance(event, h2.events.DataReceived)
            )

        while len(body) < 65535:
            body += read()
        view = agent.subscribe(Key="bulky").snapshot()
        for text in "bcdef":
            write("bulky0", text)
            assert view.next().Batch.Events[0].Update.Instance.Checks[0].Output[0] == text
        for stream in (None, 1):
            slow.increment_flow_control_window(1 << 20, stream)
        while len(events := list(messages(body))) < 42:
            body += read()
    assert events[40].End and [
        one.Update.Instance.Checks[0].Output[0] for one in events[41].Batch.Events
    ] == ["f"]


def test_a_restore_resets_the_subscriptions(cluster, agent):
    server = cluster.servers[0]
    archive = server.request("GET", "/v1/snapshot")[2]
    register(server, "later", "undone")
    view = agent.subscribe(Key="undone").snapshot()
    assert view.instances and server.request("PUT", "/v1/snapshot", archive)[0] == 200
    assert view.error()[0] == "ABORTED"
    assert not agent.subscribe(Key="undone").snapshot().instances


def test_a_subscription_ends_when_the_cluster_enables_acls():
    with Site(3) as cluster:
        leader = cluster.wait_leader()
        weak, strict = (server for server in cluster.servers if server is not leader)
        register(leader, "db", "closed")
        strict.stop()
        strict.extra["acl"] = {**ACL, "tokens": {"initial_management": MASTER}}
        strict.start()
        cluster.wait_leader()
        peers = leader.get_json("/v1/operator/raft/configuration")["Servers"]
        path = "/v1/operator/raft/transfer-leader?id=" + next(
            peer["ID"] for peer in peers if peer["Node"] == strict.name
        )
        with Subscriber(weak) as agent:
            view = agent.subscribe(Key="closed", Token="").snapshot()
            assert view.instances
            wait_for(
                "ACLs",
                lambda: leader.request("POST", path)
                and weak.request("GET", "/v1/kv/a?stale")[0] == 403,
                60,
            )
            assert view.error()[0] == "ABORTED"
            assert not agent.subscribe(Key="closed", Token="").snapshot().instances


def test_the_names_of_services_count_against_the_memory_limit():
    def frame(kind, flags, stream, payload):
        return (
            len(payload).to_bytes(3, "big")
            + bytes([kind, flags])
            + stream.to_bytes(4, "big")
            + payload
        )

    head = b"\x83\x86\x01\x01s\x04" + bytes([len(PATH)]) + PATH.encode()
    with Site(1) as cluster, connect(cluster.servers[0]) as link:
        link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b""))
        for stream in range(1, 19_000, 2):
            request = Request(Topic=1, Key="%08000d" % stream).SerializeToString()
            link.sendall(
                frame(1, 4, stream, head)
                + frame(0, 1, stream, len(request).to_bytes(5, "big") + request)
            )
            # Wait for the server, so that the connection's window stays open.
            if stream % 100 == 1:
                link.sendall(frame(6, 0, 0, stream.to_bytes(8, "big")))
                received = b""
                while frame(6, 1, 0, stream.to_bytes(8, "big")) not in received:
                    received += link.recv(1 << 20) or pytest.fail(
                        "the server has closed the connection"
                    )
        wait_for("the refusal", lambda: "they hold too much memory" in cluster.servers[0].log(), 10)


def test_unread_output_is_charged_to_its_address_until_the_connection_closes():
    with Site(1) as cluster:
        server = cluster.wait_leader()
        register(server, "db", "bulky", Check={"Name": "c", "Output": "a" * 500_000})
        greedy = Peer(server, cluster.network + "101")
        # The server closes a connection that exceeds its budget while its socket is full. These
        # responses never fill the socket, however slowly the test reads.
        greedy.session.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1})
        greedy.ping()
        streams = [greedy.subscribe("bulky") for _ in range(600)]
        wait_for(
            "all responses", lambda: {*greedy.ping().bodies, *greedy.statuses} == set(streams), 60
        )
        # 96 MiB hold about 200 of these responses.
        assert (
            set(greedy.statuses.values()) == {grpc.StatusCode.RESOURCE_EXHAUSTED.value[0]}
            and 50 < len(greedy.bodies) < 250
        )
        same, other = Peer(server, cluster.network + "101"), Peer(server, cluster.network + "102")
        with greedy.link, same.link, other.link:
            # The refused streams have freed a little memory, which can be enough for one more
            # response.
            assert not all(same.is_served("bulky") for _ in range(4)) and other.is_served("bulky")
            greedy.link.close()
            wait_for("the memory to be released", lambda: same.is_served("bulky"), 20)


def test_stalled_peers_time_out_and_a_quiet_subscription_does_not():
    with Site(1) as cluster, StallMeter() as stalls:
        server = cluster.wait_leader()
        register(server, "db", "bulky", Check={"Name": "c", "Output": "a" * 100_000})
        peer, began = Peer(server), time.monotonic()
        unread, incomplete, quiet = (
            peer.subscribe("bulky"),
            peer.subscribe("bulky", complete=False),
            peer.subscribe("quiet"),
        )
        with peer.ping().link, connect(server) as without_preface:
            while without_preface.recv(65536):
                pass
            assert 9 < time.monotonic() - began < 29 + stalls.seconds
            wait_for("a reset", lambda: peer.ping().resets, 60)
            assert time.monotonic() - began > 29
            wait_for("both resets", lambda: set(peer.ping().resets) == {unread, incomplete}, 30)
            register(server, "other", "quiet")
            wait_for("the change", lambda: len(list(messages(peer.ping().bodies[quiet]))) == 2, 30)


def carries_data(events):
    return any(event.New or event.End or event.HasField("Update") for event in events)


def stay_until_tolerated(peer, key, index=0):
    """Repeats a call on one connection, as an agent does that knows no other server. Returns the
    stream of the first call that the server keeps."""

    def kept():
        stream = peer.subscribe(key, index=index, repeated=True)
        # A refusal has been sent by the time that a second ping is answered.
        return stream not in peer.ping().ping().statuses and stream

    return wait_for("the server to keep a call", kept, 30)


def check_an_agent_that_moves_by_itself(server):
    """Consul 1.15 and later close the connection after a refusal, and try their other servers."""
    source, refusals = server.site.network + "101", []

    def visit():
        with Peer(server, source) as peer:
            # However many calls an agent sends at once, they are one attempt.
            streams = [peer.subscribe("outage", repeated=True) for _ in range(4)]
            if all(carries_data(peer.wait_response(stream)) for stream in streams):
                return True
            refusals.append({peer.wait_status(stream) for stream in streams})
            assert not peer.bodies
            return False

    wait_for("the old state", visit, 30)
    assert len(refusals) >= 2 and all(one == {UNAVAILABLE} for one in refusals)
    assert not visit(), "The agent must try the other servers again."


def check_an_agent_that_stays_with_its_connection(server, handshakes):
    """Consul 1.10 moves to the first server that completes a handshake."""
    source = server.site.network + "102"
    with Peer(server, source) as peer:
        assert peer.wait_status(peer.subscribe("outage")) == UNAVAILABLE and not peer.bodies
        peer.wait_closed()
    assert [greets(server, source=source) for _ in handshakes] == handshakes
    return source


def test_a_server_without_a_leader_is_the_last_resort(cluster):
    alone, *others = cluster.servers
    register(alone, "kept", "outage")
    with Subscriber(alone) as agent, contextlib.ExitStack() as paused:
        view = agent.subscribe(Key="outage").snapshot()
        for server in others:
            server.pause()
            paused.callback(server.resume)
        assert view.error()[0] == "UNAVAILABLE"
        check_an_agent_that_moves_by_itself(alone)
        source = check_an_agent_that_stays_with_its_connection(alone, [False, False, True])
        with Peer(alone, source) as peer:
            assert peer.is_served("outage")
        with Peer(alone, cluster.network + "103") as peer:
            served = stay_until_tolerated(peer, "outage")
            newer = stay_until_tolerated(peer, "outage", view.index + 1)
            assert peer.wait_status(served) == peer.wait_status(newer) == UNAVAILABLE
            assert carries_data(peer.wait_response(served))
            assert not carries_data(peer.wait_response(newer))

    def serves():
        """Only a server with a leader serves an agent whose index is higher than its own."""
        with Peer(alone) as peer:
            stream = peer.subscribe("outage", index=view.index + 1, repeated=True)
            return carries_data(peer.wait_response(stream))

    wait_for("the server to serve again", serves, 60)
    with Subscriber(alone, *others) as agent:
        view = agent.subscribe(Key="outage").snapshot()
        alone.stop()
        assert view.error()[0] == "UNAVAILABLE"
        assert agent.subscribe(Key="outage", Index=view.index).snapshot().instances


def test_a_server_that_has_had_no_leader_sends_no_state_and_keeps_the_agents_pauses_short():
    with Site(3) as cluster:
        first, *others = cluster.servers
        register(cluster.wait_leader(), "former", "outage")
        cluster.wait_equal()
        for server in cluster.servers:
            server.kill()
        first.start()
        wait_for("the server to start", lambda: greets(first), 60)
        check_an_agent_that_stays_with_its_connection(first, [False] * 4)
        with Peer(first, cluster.network + "101") as peer:
            filled = stay_until_tolerated(peer, "outage", index=1)
            empty = stay_until_tolerated(peer, "outage")
            for server in others:
                server.start()
            assert peer.wait_status(filled) == peer.wait_status(empty) == UNAVAILABLE
            (event,) = peer.wait_response(filled)
            assert (event.Index, event.HasField("Batch"), len(event.Batch.Events)) == (1, True, 0)
            assert not peer.wait_response(empty)
            wait_for(
                "the state",
                lambda: carries_data(peer.wait_response(peer.subscribe("outage", repeated=True))),
                60,
            )


def test_a_server_in_standby_sends_agents_away_even_if_it_does_not_know_their_ca(tmp_path):
    stranger = CertificateAuthority(tmp_path)
    with Site(1, {"takeover": True}, tls=True, settled=False) as cluster:
        server, ca = cluster.servers[0], cluster.ca
        for files in (ca.files("client"), stranger.files("client")):
            assert sends_away(server, ca.context(files))
        with Peer(server, context=ca.context(stranger.files("client"))) as peer:
            serial = server.get_json("/v1/operator/takeover")["Serial"]
            server.call("PUT", "/v1/operator/takeover?phase=switched&cas=%d" % serial)
            peer.wait_closed()  # The agent must authenticate again.


def test_the_server_port_authenticates_subscribers(tmp_path):
    ca = CertificateAuthority(tmp_path)
    with Site(1, {**ca.files("server"), **STRICT, "encrypt": GOSSIP_KEY}) as cluster:
        server = cluster.servers[0]
        with Subscriber(server, context=ca.context(ca.files("cli"))) as agent:
            view = agent.subscribe(Key="secured").snapshot()
            register(server, "db", "secured")
            assert view.next() and list(view.instances) == ["db/secured"]
        assert not greets(server) and not greets(server, ca.context())
    for allowed in ([], ["127.0.0.0/8"]):
        with Site(1, {"encrypt": GOSSIP_KEY, "consul_agent_cidrs": allowed}) as cluster:
            assert greets(cluster.servers[0]) == bool(allowed)
