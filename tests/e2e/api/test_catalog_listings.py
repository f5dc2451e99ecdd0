"""Tests the listings that the store's derived keys serve. After random catalog commands, each must
equal the result of a full scan, and its blocking query must miss no change."""
import contextlib
import json
import select
import uuid

import pytest

from harness import PATIENT, Site, acl, wait_for
from harness.topics import watchers
from harness.topics.releases import FORMER, former, restart, wait_identical
from harness.topics.watchers import Watcher, host_name, set_check, wait_idle

HOSTS = 50
DENSE = host_name(20)  # It has more checks than a reader would scan.
NODES = (host_name(0), DENSE, DENSE.upper(), host_name(41), "a", "z")
NAMES = ("web", "Web", "db", "critical")
STATUSES = ("passing", "passing", "critical", "warning")
TAGS = ("a", "A", "b", "", "a\0b", "long" * 200)
WATCHED = (
    "health/state/critical?",
    "health/state/warning?",
    "health/checks/web?",
    "health/checks/DB?",
    "health/service/web?",
    "catalog/services?",
    "catalog/services?node-meta=rack:r1",
    "catalog/services?filter=ServicePort==1",
    "catalog/nodes?node-meta=rack:r1",
)
OTHERS = (
    "health/state/any?",
    "health/state/passing?",
    "health/state/Critical?",
    "health/state/critical?node-meta=rack:r1",
    "health/state/critical?near=_agent",
    "catalog/nodes?node-meta=rack:r0&near=_agent",
    "health/checks/critical?near=_agent",
    "health/service/db?passing",
    "health/node/%s?" % DENSE,
    "catalog/services?node-meta=rack:r0&filter=ServicePort!=1",
)


def fill(server):
    watchers.register_hosts(server, HOSTS, {})
    watchers.transact(server, list(watchers.host_operations(20, map("task-{}".format, range(150)))))


def random_registration(dice):
    node, service_id = dice.choice(NODES), dice.choice(NAMES)
    body = {"Node": node, "Address": "192.0.2.1", "NodeMeta": {"rack": dice.choice(("r0", "r1"))}}
    if dice.random() < 0.1:  # The same ID under another name renames a node.
        body |= {"Node": dice.choice("az"), "ID": str(uuid.UUID(int=1))}
    if dice.random() < 0.6:
        body["Service"] = {
            "ID": service_id,
            "Service": dice.choice(NAMES),
            "Port": dice.choice((1, 2)),
            "Tags": dice.choices(TAGS, k=dice.randrange(3)),
        }
    body["Checks"] = [
        {
            "CheckID": dice.choice("abcZ"),
            "Name": "check",
            "Status": dice.choice(STATUSES),
            "Output": dice.choice("12"),
            **dice.choice(({}, {"ServiceName": "web"}, *[{"ServiceID": service_id}] * 3)),
        }
        for _ in range(dice.randrange(3))
    ]
    return body


def change_randomly(server, dice):
    """Sends one command, which the server may refuse."""
    node, kind = dice.choice(NODES), dice.randrange(20)
    if kind == 0:
        path, body = "catalog/deregister", {"Node": dice.choice(NODES[3:])}
    elif kind < 3:
        path, body = "catalog/deregister", {"Node": node, "ServiceID": dice.choice(NAMES)}
    elif kind < 5:
        path, body = "catalog/deregister", {"Node": node, "CheckID": dice.choice("abcz")}
    elif kind < 7:
        check = {"Node": node, "CheckID": "a", "Name": "check", "Status": dice.choice(STATUSES)}
        failure = [{"KV": {"Verb": "get", "Key": "missing"}}] * dice.randrange(2)
        path, body = "txn", [{"Check": {"Verb": "set", "Check": check}}, *failure]
    elif kind == 7:
        path, body = "session/create", {"Node": node, "NodeChecks": [dice.choice("abc")]}
    else:
        path, body = "catalog/register", random_registration(dice)
    server.request("PUT", "/v1/" + path, body)


@contextlib.contextmanager
def watching(server):
    """Yields a function that waits until the blocking query of each listing has returned that
    listing's current content. The function returns {path: content}."""
    clients = {path: Watcher(server, "/v1/" + path) for path in WATCHED}
    known = {}

    def catch_up():
        for path, client in clients.items():
            current = server.request("GET", "/v1/" + path)[2]
            socket = client.connection.sock
            while known[path] != current or select.select([socket], [], [], 0)[0]:
                assert select.select([socket], [], [], 30)[0], path + " has missed a change"
                known[path] = client.receive()
                client.watch()
        return {path: json.loads(body) for path, body in known.items()}

    with contextlib.ExitStack() as stack:
        for path, client in clients.items():
            stack.callback(client.close)
            known[path] = client.get()
            client.watch()
        yield catch_up


def tags_by_name(services):
    tags = {}
    for service in services:
        tags.setdefault(service["Service"], set()).update(service["Tags"])
    return [(name, sorted(tags[name])) for name in sorted(tags)]


def assert_match_full_scans(server, listings, services):
    """`services` maps each node's lower-case name to its services."""
    checks = server.get_json("/v1/health/state/any")
    for status in ("critical", "warning"):
        expected = [check for check in checks if check["Status"] == status]
        assert listings["health/state/%s?" % status] == expected
    for name in ("web", "DB"):
        expected = [check for check in checks if check["ServiceName"].lower() == name.lower()]
        assert listings["health/checks/%s?" % name] == expected
    for entry in listings["health/service/web?"]:
        node = entry["Node"]["Node"].lower()
        assert entry["Checks"] == [
            check
            for service_id in ("", entry["Service"]["ID"].lower())
            for check in checks
            if (check["Node"].lower(), check["ServiceID"].lower()) == (node, service_id)
        ]
    nodes = server.get_json("/v1/catalog/nodes")
    expected = [node for node in nodes if node["Meta"].get("rack") == "r1"]
    assert listings["catalog/nodes?node-meta=rack:r1"] == expected
    instances = [(node, service) for node in nodes for service in services[node["Node"].lower()]]
    for query, selected in {
        "": [one for _, one in instances],
        "node-meta=rack:r1": [one for node, one in instances if node["Meta"].get("rack") == "r1"],
        "filter=ServicePort==1": [one for _, one in instances if one["Port"] == 1],
    }.items():
        assert list(listings["catalog/services?" + query].items()) == tags_by_name(selected)


def services_of(server, nodes):
    return {
        node.lower(): server.get_json("/v1/catalog/node-services/" + node)["Services"] or []
        for node in nodes
    }


def test_listings_match_full_scans_and_their_watches_miss_nothing(dice):
    with Site(1) as site:
        server = site.servers[0]
        fill(server)
        services = services_of(server, [server.node_name(), *map(host_name, range(HOSTS))])
        with watching(server) as catch_up:
            for _ in range(120):
                change_randomly(server, dice)
                services |= services_of(server, set(map(str.lower, NODES)))
                assert_match_full_scans(server, catch_up(), services)


@pytest.mark.deep
def test_states_and_listings_equal_those_of_the_former_release(dice):
    settings = {**PATIENT, "leave_on_terminate": False, "feature_level_max": FORMER.level}
    with Site(3, settings, acl=True) as site:
        new, _, old = site.servers
        restart(old, former())
        site.settle()
        denied = 'node "z" { policy = "deny" } service "db" { policy = "deny" }'
        tokens = None, acl.grant(new, acl.READ_CATALOG + denied)
        fill(new)
        backup = new.request("GET", "/v1/snapshot")[2]

        def listing(server, path, token):
            status, headers, body = server.request("GET", "/v1/%s&consistent" % path, token=token)
            assert status == 200
            return headers["X-Consul-Index"], headers["X-Consul-Results-Filtered-By-ACLs"], body

        with watching(new) as catch_up:
            for step in range(1, 301):
                change_randomly(new, dice)
                if step == 100:
                    backup = new.request("GET", "/v1/snapshot")[2]
                elif step == 200:
                    assert new.request("PUT", "/v1/snapshot", backup)[0] == 200
                catch_up()
                for path in dice.sample(WATCHED + OTHERS, 6):
                    token = dice.choice(tokens)
                    # The servers themselves may change the catalog between the two requests.
                    wait_for(
                        "equal results of " + path,
                        lambda: listing(new, path, token) == listing(old, path, token),
                    )
                if step % 25 == 0:
                    wait_identical(site.servers)


def test_only_a_check_that_is_or_was_critical_wakes_a_watch_of_critical_checks():
    """`consul watch -type=checks -state=critical` sends this query. If every check woke it, its
    cost would grow with the square of the site."""
    with Site(1) as site:
        server = site.servers[0]
        watchers.register_hosts(server, 2, {"web": 2})
        set_check(server, 0, "web", "critical")
        with contextlib.closing(Watcher(server, "/v1/health/state/critical?")) as watcher:
            watcher.get()
            for status, count in ("critical", 2), ("passing", 1):
                watcher.watch()
                wait_idle(server)
                if status == "critical":
                    for other in ("warning", "passing"):
                        set_check(server, 1, "web", other)
                    assert not select.select([watcher.connection.sock], [], [], 1)[0]
                set_check(server, 1, "web", status)
                assert len(json.loads(watcher.receive())) == count


@pytest.mark.deep
def test_a_mirror_holds_as_many_tags_as_its_limit_allows():
    """The limit is 64 MiB of pages. These tags take 38 MiB, and derived keys would repeat them."""
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        tags = ["%095d" % number for number in range(5000)]
        names = "a" * 63, "b" * 63
        for name in names:
            for number in range(40):
                service = {"Service": name, "Tags": ["own-%d" % number, *tags]}
                node = {"Node": host_name(number), "Address": "192.0.2.%d" % (number + 1)}
                server.call("PUT", "/v1/catalog/register", node | {"Service": service})

        def resolves(name):
            return agent.resolve("own-0.%s.service.consul" % name) == ["192.0.2.1"]

        for name in names:
            wait_for("the instance", lambda: resolves(name), 120)
        server.kill()
        assert all(map(resolves, names))
