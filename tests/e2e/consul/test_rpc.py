"""Tests the RPC that Consul's agents use on the server port. Replays every recorded call, and
covers behavior that recordings cannot show."""
import json
import re
import socket
import threading
import time

import pytest

from harness import PATIENT, SERVER_PORT, Site, wait_for
from harness.topics.wire import Caller, Refused, archive, rpc, vector

MASTER = "aaaaaaaa-0000-0000-0000-000000000001"
ACLS = {
    "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": MASTER}}
}
UUID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
CLIENT = {"Node": "client1", "ID": "a2af8849-d774-490d-47a4-a3732265a1b2", "Address": "127.0.0.3"}
# These fields depend on the time or the server, so only their types are compared.
MOMENTARY = {"Index", "KnownLeader", "Hash", "$time", "LastIndex", "LastTerm", "ConsistencyLevel"}
# Methods for which Proconsul deliberately differs from Consul: pattern -> expected error or reply.
OTHERWISE = {
    (
        r"Intention\.(Apply|Get)|ConfigEntry\..*|FederationState\..*|Catalog\.ServiceList"
        r"|ACL\.(List|Get|Apply)"
    ): "not supported by Proconsul",
    r"ConnectCA\.(Conf.*|Sign)|DiscoveryChain\.Get": "Connect must be enabled",
    r"ConnectCA\.Roots": {"Roots": None},
}


@pytest.fixture(name="server", scope="module")
def one_server():
    with Site(1, {"autopilot": {}}) as cluster:
        yield cluster.servers[0]


def walk(value):
    if isinstance(value, dict):
        yield value
    for inner in (
        value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    ):
        yield from walk(inner)


def state_for(request, reply):
    """Returns the snapshot records that one recorded call needs. The recordings are excerpts, so
    the state is reconstructed from the call's reply and from the objects that it refers to."""
    nodes, parts, others, owner = {}, {}, [], None
    for record in walk([reply] if "MinQueryIndex" in request else []):
        owner = (
            record["Node"]["Node"]
            if isinstance(record.get("Node"), dict)
            else record.get("Node", owner)
        )
        if "Template" in record:
            others.append((7, record))
        elif "CheckID" in record:
            parts[owner, "Check", record["CheckID"]] = record
            if record["ServiceID"]:
                parts.setdefault(
                    (owner, "Service", record["ServiceID"]),
                    {
                        "ID": record["ServiceID"],
                        "Service": record["ServiceName"],
                        "Tags": record["ServiceTags"],
                    },
                )
        elif "ServicePort" in record:
            nodes[owner] = record
            service = {
                name.removeprefix("Service"): value
                for name, value in record.items()
                if re.match("Service(?!Name)|.*Index", name)
            }
            parts[owner, "Service", service["ID"]] = {**service, "Service": record["ServiceName"]}
        elif "Weights" in record:
            parts[owner, "Service", record["ID"]] = record
        elif "Meta" in record:
            nodes[owner] = {**record, "NodeMeta": record["Meta"]}
        elif record.keys() & {"LockIndex", "Behavior", "Coord"}:
            others.append(
                (2, record)
                if "Key" in record
                else (3, record)
                if "Behavior" in record
                else (6, [record])
            )
        if owner:
            nodes.setdefault(owner, {"Node": owner, "Address": "127.0.0.9"})
    if "MinQueryIndex" in request and isinstance(reply, dict):
        others += [(2, {"Key": key}) for key in reply.get("Keys") or ()]
        parts.update(
            {
                ("client1", "Service", name): {"ID": name, "Service": name, "Tags": tags}
                for name, tags in dict(reply.get("Services") or {}).items()
            }
        )
    elif "MinQueryIndex" not in request:
        parts["client1", "Check", "serfHealth"] = {"CheckID": "serfHealth", "Status": "passing"}
        nodes["client1"] = {
            **CLIENT,
            "ID": request.get("ID", "")
            if reply == {} and request.get("Node") == "client1"
            else CLIENT["ID"],
        }
        for check in (one for one in walk(request) if one.get("ServiceName")):
            parts["client1", "Service", check["ServiceID"]] = {
                "ID": check["ServiceID"],
                "Service": check["ServiceName"],
            }
        if "Coord" in request:
            nodes.setdefault(request["Node"], {"Node": request["Node"], "Address": "127.0.0.9"})
        entry = request.get("DirEnt", {})
        if reply is not None and (entry.get("ModifyIndex") or entry.get("Session")):
            others.append((2, {**entry, "ModifyIndex": entry["ModifyIndex"] + (not reply)}))
    if isinstance(reply, dict) and "Failovers" in reply:
        others.append(
            (
                7,
                {
                    "ID": CLIENT["ID"],
                    "Name": request["QueryIDOrName"],
                    "Service": {"Service": reply["Service"]},
                },
            )
        )
    elif request.get("Op") == "delete" and "Query" in request:
        others.append(
            (7, {"ID": request["Query"]["ID"], "Name": "old", "Service": {"Service": "old"}})
        )
    others += [
        (3, {"ID": held, "Node": "client1"})
        for held in {record.get("Session") for kind, record in others if kind == 2}
        if held
    ]
    if any(kind == 3 for kind, _ in others) or any(key[0] == "client1" for key in parts):
        nodes.setdefault("client1", CLIENT)
    return [
        (0, {**node, **part})
        for name, node in nodes.items()
        for part in [{}] + [{key[1]: one} for key, one in parts.items() if key[0] == name]
    ] + others


def is_zero(value):
    """Returns whether `value` is equivalent to a missing member, which Go decodes as the zero
    value. An empty list or map is not."""
    return value in (None, 0, "") or (
        isinstance(value, dict) and bool(value) and all(map(is_zero, value.values()))
    )


def differences(theirs, ours, path, loose, ids):
    name = path.rpartition(".")[2]
    if name in loose:
        same = type(theirs) is type(ours) or is_zero(theirs) or ours is None
    elif isinstance(theirs, dict) and isinstance(ours, dict):
        return [
            one
            for key in theirs
            for one in differences(theirs[key], ours.get(key), path + "." + key, loose, ids)
        ]
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        theirs, ours = (
            sorted(
                side,
                key=lambda one: str(one.get("Description") if name == "Tokens" else one)
                if name == "Tokens" or path.startswith(".Services.")
                else "",
            )
            for side in (theirs, ours)
        )
        return [
            one for pair in zip(theirs, ours) for one in differences(*pair, path + "[]", loose, ids)
        ]
    elif ids is not None and all(re.fullmatch(UUID, str(one)) for one in (theirs, ours)):
        same = ids.setdefault(theirs, ours) == ours
    else:
        # In these fields, agents treat nil and empty alike.
        alike = (
            path.count(".") == 1
            or path.endswith((".Sessions[].Checks", ".ServiceTaggedAddresses"))
            or ".ServiceNodes[].Service" in path
            or ".Results" in path
        )
        same = (
            theirs == ours
            or (ours is None and is_zero(theirs))
            or (alike and not theirs and not ours)
        )
    return [] if same else ["%s: %.150r, not %.150r" % (path, ours, theirs)]


def wait_for_coordinate(server, request):
    """The leader stores coordinates in batches, seconds after its reply. An update that is still
    waiting would change the state that a later call has restored."""

    def is_stored():
        entries = server.get_json("/v1/coordinate/node/" + request["Node"])
        return entries and entries[0]["Coord"]["Error"] == request["Coord"]["Error"]

    wait_for("the coordinate of " + request["Node"], is_stored)


def replay(server, call, staged, ids):
    """Replays one recorded call and returns a list of differences."""
    method, request = call["method"], call["request"]["body"]
    error, expected = call["reply"]["header"]["Error"], call["reply"]["body"]
    for pattern, response in OTHERWISE.items():
        if re.fullmatch(pattern, method):
            error, expected = (response, None) if isinstance(response, str) else ("", response)
    if request.get("Connect") or request.get("Name") == "_rexec":
        error, expected = "" if "Connect" in request else "Remote execution", dict.fromkeys(
            expected.keys() & {"Nodes", "ServiceNodes"}
        )
    if re.fullmatch(r"ACL\.\w+Delete", method):
        expected = ""  # Agents ignore the name in the reply.
    of_server = re.match(r"Status|Operator|Coordinate\.ListDatacenters", method)
    if of_server:
        expected = json.loads(
            json.dumps(expected)
            .replace("127.0.0.2", server.address)
            .replace("server1", server.name)
            .replace("1.8.7", server.get_json("/v1/agent/self")["Config"]["Version"])
        )
    elif staged:
        # Only a site without sessions gets those of a snapshot. Deleted keys get no lock-delay.
        server.call("DELETE", "/v1/kv/?recurse")
        for session in server.get_json("/v1/session/list"):
            server.call("PUT", "/v1/session/destroy/" + session["ID"])
        status, _, text = server.request(
            "PUT", "/v1/snapshot", archive(state_for(request, None if error else expected))
        )
        assert status == 200, (method, text)
    caller, data = Caller(server), bytes.fromhex(call["request"]["hex"])
    if request.get("MinQueryIndex"):
        data = rpc.encode(call["request"]["header"], {**request, "MaxQueryTime": 10**6})
    for theirs, ours in ids.items():
        data = data.replace(theirs.encode(), ours.encode())
    caller.send(data)
    try:
        reply = caller.reply()
    except Refused as refusal:
        return (
            []
            if error
            and re.split(r"(?<=decoder:)|(?<=evaluator:)|\(reset", error)[0] in str(refusal)
            else ["refused: %s" % refusal]
        )
    if error:
        return ["not refused: " + error]
    if method == "Coordinate.Update":
        wait_for_coordinate(server, request)
    # Ignore the test server, which registers itself again after a restore.
    if isinstance(reply, dict) and not of_server:
        reply = {
            name: [one for one in value if server.name not in str(one)]
            if isinstance(value, list)
            else value
            for name, value in reply.items()
        }
    if method == "ACL.PolicyList":  # Consul 1.16 added this policy.
        reply["Policies"] = [
            one for one in reply["Policies"] if one["Name"] != "builtin/global-read-only"
        ]
    exact = staged and not of_server and method not in ("Session.Apply", "PreparedQuery.Apply")
    return differences(
        expected,
        reply,
        "",
        MOMENTARY | (set() if exact else {"CreateIndex", "ModifyIndex", "Coord"}),
        None if exact else {} if staged else ids,
    )


def replay_all(server, calls, staged):
    ids = {}
    found = [
        "%d %s %s" % (number, call["method"], one)
        for number, call in enumerate(calls)
        for one in replay(server, call, staged, ids)
    ]
    assert calls and not found, "\n".join(found)


@pytest.mark.parametrize(
    "name",
    (
        "start sync patroni dns kv sessions txn catalog health errors events-coordinates operator "
        "left-out command-line"
    ).split(),
)
def test_recorded_calls_get_the_recorded_replies(server, name):
    wait_for("health", lambda: server.get_json("/v1/operator/autopilot/health"), 60)
    replay_all(server, vector("rpc-vectors/" + name)["calls"], name != "txn")


def test_recorded_calls_with_acls_get_the_recorded_replies(server):
    calls = vector("rpc-vectors/acl")["calls"]
    del calls[0]["reply"]["body"]["Token"]["Type"]  # belongs to the ACL API before Consul 1.4
    with Site(1, ACLS) as cluster:
        replay_all(cluster.servers[0], calls[:-3], False)
    replay_all(server, calls[-3:], True)  # In these recordings, only the agent had ACLs enabled.


def test_recorded_calls_without_a_leader_get_the_recorded_replies():
    cluster = Site(3, {"performance": {"rpc_hold_timeout": "100ms"}})
    try:
        cluster.servers[0].start()
        wait_for("the server to start", lambda: cluster.servers[0].leader() == "", 60)
        replay_all(cluster.servers[0], vector("rpc-vectors/no-leader")["calls"], False)
    finally:
        cluster.close()


def snapshot(server, request, data=b"", first=b"\5"):
    with socket.create_connection((server.address, SERVER_PORT), 60) as connection:
        connection.sendall(first + bytes.fromhex(request["hex"]) + data)
        connection.shutdown(socket.SHUT_WR)
        response = connection.makefile("rb").read()
    head, raw = next(rpc.Values().feed(response[:1000]), ({}, b""))
    return head.get("Error"), response[len(raw) :]


def test_values_and_snapshots_larger_than_a_window_are_transferred(server):
    save, stale, restore, damaged = vector("rpc-vectors/snapshot")["calls"]
    call = Caller(server)
    with open("/dev/urandom", "rb") as source:
        entries = [
            {
                "Key": "big//?%% %d" % number,
                "Flags": 2**64 - 1,
                "Value": {"$hex": source.read(500000).hex()},
            }
            for number in range(8)
        ]
    for entry in entries:
        call("KVS.Apply", Op="set", DirEnt=entry)
    assert snapshot(server, stale["request"])[0] == ""
    error, saved = snapshot(server, save["request"])
    call("KVS.Apply", Op="delete-tree", DirEnt={"Key": "big/"})
    assert snapshot(server, damaged["request"], saved[:5])[0] == damaged["reply"]["body"]["Error"]
    assert snapshot(server, restore["request"], saved) == (error, b"") == ("", b"")
    for caller in (call, Caller(server, plain=True)):
        assert not differences(entries, caller("KVS.List", Key="big/")["Entries"], "", (), None)
    with pytest.raises(Refused, match="too large"):
        call("KVS.Apply", Op="set", DirEnt={"Key": "a", "Value": "v" * 900000})
    # First byte 7 is auto_encrypt, which this server has not enabled.
    assert snapshot(server, {"hex": ""}, first=b"\7") == (None, b"")


@pytest.mark.parametrize(
    "lists",
    (
        {},
        {"Tags": [], "Meta": {}, "TaggedAddresses": {}},
        {"Tags": [""], "Meta": {"Value": "", "Timeout": "1s"}},
    ),
)
def test_nil_and_empty_come_back_as_they_were_sent(server, lists):
    call = Caller(server)
    call(
        "Catalog.Register",
        Node="n",
        Address="a",
        Service={"Service": "s", "Locality": None, "Unheard": "", **lists},
        Check={"Name": "c", "ServiceID": "s"},
    )
    service = call("Catalog.NodeServiceList", Node="n")["NodeServices"]["Services"][0]
    assert all(service.get(name) == lists.get(name) for name in ("Tags", "Meta", "TaggedAddresses"))
    assert call("Health.NodeChecks", Node="n")["HealthChecks"][0]["ServiceTags"] == lists.get(
        "Tags"
    )


def test_the_server_selects_by_health_tag_and_address(server):
    call = Caller(server)
    for status in ("critical", "passing", "warning"):
        call(
            "Catalog.Register",
            Node=status,
            Address="a",
            NodeMeta={"is": status},
            Service={"Service": "pg", "Tags": [status], "Address": status},
            Check={"Name": "c", "Status": status},
        )
    for requested, found in [
        ({"HealthFilterType": 1}, "pw"),
        ({"HealthFilterType": 2}, "p"),
        ({"ServiceTags": [""]}, "cpw"),
        ({"NodeMetaFilters": {"is": "critical"}}, "c"),
        ({"TagFilter": True, "ServiceTags": ["WARNING"]}, "w"),
        ({"Filter": "Node.Node != passing"}, "cw"),
    ]:
        assert (
            "".join(
                one["Node"]["Node"][0]
                for one in call("Health.ServiceNodes", ServiceName="pg", **requested)["Nodes"]
            )
            == found
        )
    assert [
        one["Node"]
        for one in call("Catalog.ServiceNodes", ServiceAddress="warning")["ServiceNodes"]
    ] == ["warning"]


def parked(server):
    return int(
        float(
            re.search(
                rb"(?m)^consul_rpc_queries_blocking (.*)",
                server.request("GET", "/v1/agent/metrics?format=prometheus")[2],
            )[1]
        )
    )


def test_queries_block_and_a_stopping_server_redirects_its_agents():
    with Site(
        1, {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
    ) as cluster:
        server = cluster.servers[0]
        server.store("a", "1")
        key, roots, vanishing = Caller(server), Caller(server), Caller(server)
        key.begin("KVS.Get", Key="a", MinQueryIndex=key("KVS.Get", Key="a")["Index"])
        for caller in (roots, vanishing):
            caller.begin("ConnectCA.Roots", MinQueryIndex=1)
        wait_for("three blocking queries", lambda: parked(server) == 3, 60)
        vanishing.socket.close()
        server.store("a", "2")
        assert key.reply()["Entries"][0]["Value"] == "2"
        wait_for("one remaining blocking query", lambda: parked(server) == 1, 60)
        server.process.terminate()
        assert roots.reply()["Index"] == 1
        with pytest.raises(Refused, match="^No cluster leader.*session shutdown"):
            key("KVS.Apply", Op="set", DirEnt={"Key": "a"})
        assert server.process.wait(60) == 1


def test_the_cache_of_an_agent_does_not_wait_for_an_index_of_a_former_cluster(server):
    """The cache is the only part of a Consul agent that always reads with AllowStale."""
    arguments = {"ServiceName": "pg", "MinQueryIndex": 10**9, "MaxQueryTime": 600 * 10**9}
    assert Caller(server)("Health.ServiceNodes", AllowStale=True, **arguments)["Index"] < 10**9


def test_calls_need_the_gossip_key_or_an_allowed_network_and_permissions():
    with Site(1, {"encrypt": "A" * 43 + "=", **ACLS}) as cluster:
        server = cluster.servers[0]
        for networks in ([], ["10.0.0.0/8"], ["127.0.0.0/8"]):
            with pytest.raises(ConnectionError):
                Caller(server)("Status.Ping")
            cluster.extra["consul_agent_cidrs"] = networks
            wait_for("a reload", lambda: server.reload()[0] == 200, 60)
        cluster.wait_members()
        call = Caller(server)
        for method, member in (("Internal.NodeDump", "Dump"), ("Internal.ServiceDump", "Nodes")):
            assert call(method, Token=MASTER)[member] and not call(method)[member]
        with pytest.raises(Refused, match="Permission denied"):
            call("ACL.PolicyResolve", PolicyIDs=["00000000-0000-0000-0000-000000000001"])
        assert snapshot(server, vector("rpc-vectors/snapshot")["calls"][0]["request"]) == (
            "Permission denied",
            b"",
        )


def test_an_agent_keeps_patronis_lock_for_a_minute_while_servers_die():
    with Site(5, PATIENT) as cluster:
        servers, connection, end = list(cluster.servers), [], time.monotonic() + 60

        def call(method, **body):
            """Makes a call as an agent does, moving to the next server after an error."""

            def once():
                try:
                    connection[:] = connection or [Caller(servers[0])]
                    return [connection[0](method, **body)]
                except (Refused, OSError):
                    servers.append(servers.pop(0))
                    connection.clear()
                    raise

            return wait_for(method, once, 60)[0]

        assert call("Catalog.NodeServiceList", Node="host")["NodeServices"]["Node"] is None
        call(
            "Catalog.Register",
            Node="host",
            Address="10.0.0.1",
            Service={"Service": "pg", "Tags": ["master"]},
        )
        session = call(
            "Session.Apply",
            Op="create",
            Session={"Node": "host", "TTL": "15s", "Behavior": "delete"},
        )
        assert call("KVS.Apply", Op="lock", DirEnt={"Key": "pg/leader", "Session": session})
        deaths = 0
        while time.monotonic() < end or deaths < 4:
            victim = cluster.wait_leader() if deaths % 2 else servers[0]
            killer = threading.Timer(0.1, victim.kill)
            killer.start()
            deaths += 1
            for iteration in range(20):
                assert call("Session.Renew", SessionID=session)["Sessions"]
                call("KVS.Apply", Op="set", DirEnt={"Key": "pg/status", "Value": str(iteration)})
                leader, status = call("KVS.List", Key="pg/")["Entries"]
                assert (leader["Session"], leader["LockIndex"], status["Value"]) == (
                    session,
                    1,
                    str(iteration),
                )
                assert call(
                    "Health.ServiceNodes",
                    ServiceName="pg",
                    TagFilter=True,
                    ServiceTags=["master"],
                    AllowStale=True,
                )["Nodes"]
                call(
                    "KVS.Get",
                    Key="pg/leader",
                    MinQueryIndex=leader["ModifyIndex"],
                    MaxQueryTime=10**8,
                )
            killer.join()
            victim.start()


def write_on_new_channel(channel):
    body = {"Datacenter": "dc1", "Op": "set", "DirEnt": {"Key": str(channel)}}
    call = rpc.encode({"Seq": 1, "ServiceMethod": "KVS.Apply"}, body)
    return rpc.FRAME.pack(0, rpc.DATA, rpc.SYN, channel, len(call)) + call


@pytest.mark.deep
def test_a_write_that_waits_too_long_is_reset_and_has_no_effect():
    """HTTP_HEADER_TIMEOUT_MS also runs while a complete call waits in the server's queue. The
    number of calls that are there during the pause varies."""
    calls = b"\4" + b"".join(write_on_new_channel(2 * number + 1) for number in range(5000))
    with Site(1) as site:
        slow = site.servers[0]
        with socket.create_connection((slow.address, SERVER_PORT), 120) as link:
            sender = threading.Thread(target=link.sendall, args=[calls])
            sender.start()
            link.recv(1, socket.MSG_PEEK)
            slow.pause()
            time.sleep(12)
            slow.resume()
            frames, replied, reset = rpc.Frames(), set(), set()
            while len(replied | reset) < 5000:
                data = link.recv(65536)
                assert data, "the server has closed the whole connection"
                for _, flags, channel, _, payload in frames.feed(data):
                    if payload:
                        replied.add(channel)
                    elif flags & rpc.RST:
                        reset.add(channel)
            sender.join()
        assert reset
        assert set(map(int, slow.get_json("/v1/kv/?keys"))) == replied
