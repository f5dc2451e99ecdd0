"""The parts of the benchmark `growth` that fill the catalog."""
import contextlib
import ipaddress
import itertools
import statistics
import time

from growth_records import address_of, check, host, instance_records, node_records, where
from growth_run import (
    REACTION_S,
    Client,
    Part,
    bytes_each,
    describe,
    fill_us_each,
    filled_mib,
    get,
    idle,
    only_proconsul,
    repeat,
    watched,
)
from harness import wait_for

LARGE = "node-exporter"  # This service has an instance on every node.
SYNC = "k8s-sync"
QUERIES = {
    "near": {"Service": "small", "Near": "_ip"},
    "tagged": {"Service": LARGE, "Tags": ["canary"]},
}


def host_records(number):
    name, tag, service = host(number), "stable", "web-%d" % (number % 20)
    if number < 10:
        tag, service = "canary", "small"
    yield from node_records(name, number)
    yield from instance_records(name, LARGE, tags=("prod", tag))
    yield from instance_records(name, service)
    yield from instance_records(name, "job-%d" % (number % 80))


def fill_catalog(run):
    run.transact(record for number in run.added(1000) for record in host_records(number))
    if not run.before:
        run.transact([("Check", {"Check": check(host(50), "job-50", "critical")})])
        for name, service in QUERIES.items():
            run.call("POST", "/query", {"Name": name, "Service": service})


def sync_records(number, **fields):
    name = "app-%d" % (number // 5)
    instance = "%s-%04x" % (name, number)
    return instance_records(SYNC, name, instance, Address=address_of(number), **fields)


def fill_dense(run):
    names = [host(number) for number in range(100)]
    if not run.before:
        for number, name in enumerate(names + [SYNC]):
            run.transact(node_records(name, number))
    for number in run.added(10):
        service = "task-%d" % number
        run.transact(record for name in names for record in instance_records(name, service))
    run.transact(record for number in run.added(500) for record in sync_records(number))


def register_check(run, record):
    body = {"Node": record["Node"], "SkipNodeUpdate": True, "Check": record}
    run.call("PUT", "/catalog/register", body)


def flip(node, instance=""):
    """Returns work that lets a check fail and pass again."""

    def work(run):
        for status in ("critical", "passing"):
            register_check(run, check(node, instance, status))

    return work


def come_and_go(node):
    """Returns work that registers an instance with its check, and removes it again."""

    def work(run):
        body = {"SkipNodeUpdate": True}
        for _, record in instance_records(node, "passer-by"):
            body |= record
        run.call("PUT", "/catalog/register", body)
        run.call("PUT", "/catalog/deregister", {"Node": node, "ServiceID": "passer-by"})

    return work


def node_comes_and_goes(run):
    body = {"Node": "new", "Address": "10.9.9.9", "Service": {"Service": LARGE}}
    run.call("PUT", "/catalog/register", body)
    run.call("PUT", "/catalog/deregister", {"Node": "new"})


def node_with_meta_comes_and_goes(run):
    meta = {"name%d" % number: "value%d" % number for number in range(5)}
    run.call("PUT", "/catalog/register", {"Node": "new", "Address": "10.9.9.9", "NodeMeta": meta})
    run.call("PUT", "/catalog/deregister", {"Node": "new"})


def filtered_watchers(run):
    """100 watchers of one service have different filters, and one change concerns them all."""
    expression = "Node.Meta.rack == r1 and Service.Port != %d"
    paths = {
        Client(run.agent): "/health/service/web-15?stale&passing&" + where(expression % number)
        for number in range(100)
    }
    statuses = itertools.cycle((("critical", 0), ("passing", 1)))

    def change():
        status, length = next(statuses)
        register_check(run, check(host(15), "web-15", status))
        for client, path in paths.items():
            assert len(client.receive()) == length
            client.send("GET", "%s&index=%s" % (path, client.index))
        time.sleep(REACTION_S)

    with contextlib.ExitStack() as stack:
        for client, path in paths.items():
            stack.callback(client.connection.close)
            client("GET", path)
            client.send("GET", "%s&index=%s" % (path, client.index))
        time.sleep(REACTION_S)
        while True:
            yield statistics.mean(run.cost(change, run.server, run.agent) for _ in range(2))


def change_output(run):
    register_check(run, check(host(21), LARGE) | {"Output": "ok %d" % next(run.serial)})


def change_port(run):
    run.transact(instance_records(host(22), LARGE, tags=("prod", "stable"), Port=next(run.serial)))


def change_dense_port(run):
    run.transact(instance_records(host(0), "task-0", Port=next(run.serial)))


def change_sync_port(run):
    run.transact(sync_records(5, Port=next(run.serial)))


def sync_session_comes_and_goes(run):
    run.call("PUT", "/session/destroy/" + run.session(Node=SYNC))


def look_up(service):
    def work(run, agent=None):
        run.resolve(agent or run.server, service + ".service.consul")

    return work


def look_up_address(run, agent=None):
    name = ipaddress.ip_address(address_of(500 * run.size)).reverse_pointer
    run.resolve(agent or run.server, name, "PTR")


def after(change, lookup):
    """Returns a row for a change and a lookup, as during a deployment."""

    def work(run):
        change(run)
        lookup(run)

    return repeat(work)


def on_new_agent(figures):
    """Returns a row that yields figures(run, agent), and then removes the agent."""

    def row(run):
        agent = run.site.start_agent()
        run.take_step_ms()
        try:
            yield from figures(run, agent)
        finally:
            agent.leave()
            path = "/health/node/" + agent.name
            wait_for("the agent's node to go", lambda: not run.call("GET", path), 90)

    return row


def first_on_agent(lookup):
    def figures(run, agent):
        with run.recording():
            figure = run.cost(lambda: lookup(run, agent))
        yield figure

    return on_new_agent(figures)


def changing_on_agent(run, agent):
    """Yields the CPU time of the agent, and not of the server."""

    def work():
        node_comes_and_goes(run)
        time.sleep(0.03)
        look_up(LARGE)(run, agent)

    with run.recording():
        work()
    while True:
        yield run.cost(work, agent)


CATALOG_ROWS = {
    "catalog_mib": filled_mib,
    "instance_bytes": bytes_each(3000),
    "catalog_fill_us_each": fill_us_each(3000),
    "catalog_idle_ms_per_s": idle(),
    "node": get("/catalog/node/" + host(5), 2),
    "node_checks": get("/health/node/" + host(5), 4),
    "service_catalog": get("/catalog/service/small", 10),
    "service_checks": get("/health/checks/small", 10),
    "critical_checks": get("/health/state/critical", 1),
    "service_names": get("/catalog/services", 103),
    "service_names_by_meta": get("/catalog/services?node-meta=rack:r0", 12, with_agent=True),
    "nodes_by_meta": get("/catalog/nodes?node-meta=rack:r0", 10, with_agent=True),
    "service_names_by_filter": get("/catalog/services?" + where("canary in ServiceTags"), 1),
    "nodes_by_filter": get("/catalog/nodes?" + where("Meta.rack == r0"), 10),
    "large_by_tag": get("/health/service/%s?tag=canary" % LARGE, 10),
    "large_by_filter": get("/health/service/%s?%s" % (LARGE, where("Node.Meta.rack == r0")), 10),
    "query_near_ip": get("/query/near/execute", 10),
    "query_by_tag": get("/query/tagged/execute", 10),
    "medium_us_each": get("/health/service/web-15", each=50),
    "large_us_each": get("/health/service/" + LARGE, each=1000),
    "large_catalog_us_each": get("/catalog/service/" + LARGE, each=1000),
    "large_checks_us_each": get("/health/checks/" + LARGE, each=1000),
    "all_checks_us_each": get("/health/state/any", 2, each=4000),
    "passing_checks_us_each": get("/health/state/passing", 1, each=4000),
    "nodes_us_each": get("/catalog/nodes", 2, each=1000),
    "status": only_proconsul(describe("/operator/status?stale")),
    "overview": only_proconsul(describe("/internal/ui/catalog-overview")),
    "node_comes_and_goes": repeat(node_comes_and_goes),
    "node_with_meta_comes_and_goes": repeat(node_with_meta_comes_and_goes),
    "instance_comes_and_goes": repeat(come_and_go(host(30))),
    "instance_changes": repeat(change_port),
    "check_changes": repeat(flip(host(20), LARGE), 2),
    "check_output_changes": repeat(change_output),
    "critical_checks_watched": watched("/health/state/critical", change_output),
    "service_names_watched": watched("/catalog/services", change_port),
    "filtered_watchers": filtered_watchers,
    "dns_tag": repeat(look_up("canary." + LARGE)),
    "dns_large_changing": after(node_comes_and_goes, look_up(LARGE)),
    "dns_reverse_changing": after(come_and_go(host(30)), look_up_address),
    "dns_large_first_on_agent": first_on_agent(look_up(LARGE)),
    "dns_reverse_first_on_agent": first_on_agent(look_up_address),
    "dns_large_changing_on_agent": on_new_agent(changing_on_agent),
}
DENSE_ROWS = {
    "dense_mib": filled_mib,
    "dense_fill_us_each": fill_us_each(1500),
    "dense_service": get("/health/service/task-0", 100),
    "dense_dns_changing": after(change_dense_port, look_up("task-0")),
    "dense_instance_comes_and_goes": repeat(come_and_go(host(1))),
    "dense_node_fails_us_each": repeat(flip(host(2)), 2, each=10),
    "sync_service": get("/health/service/app-0", 5),
    "sync_dns_changing": after(change_sync_port, look_up("app-1")),
    "sync_check_changes": repeat(flip(SYNC, "app-2-000a"), 2),
    "sync_instance_comes_and_goes": repeat(come_and_go(SYNC)),
    "sync_session_comes_and_goes": repeat(sync_session_comes_and_goes),
    "sync_node_fails_us_each": repeat(flip(SYNC), 2, each=500, most=1),
}
PARTS = {
    "catalog": Part(
        "1,000 nodes, each with three instances and four checks. There are always 103 names.",
        fill_catalog,
        CATALOG_ROWS,
    ),
    "dense": Part(
        "100 nodes with 10 instances each, as with Nomad, and one node with 500, as with the"
        " catalog sync of consul-k8s. Each instance has a check.",
        fill_dense,
        DENSE_ROWS,
    ),
}
