"""The part `catalog` of the benchmark `wide`: listings, registrations and watches of services.

All requests go to the client agent. etcd has no catalog."""
import itertools
import json

from growth_records import check
from wide_bench import Job, serial, wake_up_job
from wide_consul import GZIP
from wide_data import Catalog, host_names
from wide_floors import Floor, writes
from wide_site import until


def fetch_row(bench, name, path, is_right, headers=""):
    """is_right(value) gets the decoded response."""
    is_local = "cached" in path or path.startswith("/agent/")
    bench.calls(
        name,
        lambda client: client("GET", path, headers=headers),
        lambda _, response: is_right(json.loads(response)),
        "agent",
        etcd=False,
        floor=Floor("gzip" if headers else "http", hops=0 if is_local else 1),
    )


def healthy_on(numbers):
    """Returns a test for a listing of instances."""

    def is_right(instances):
        nodes = sorted(instance["Node"]["Node"] for instance in instances)
        statuses = {tuple(one["Status"] for one in instance["Checks"]) for instance in instances}
        return nodes == sorted(host_names(numbers)) and statuses == {("passing", "passing")}

    return is_right


def on_hosts(numbers):
    """Returns a test for a listing of nodes or checks, which ignores those of the agents."""
    expected = sorted(f"host-{number}" for number in numbers)
    return lambda records: expected == sorted(
        record["Node"] for record in records if record["Node"].startswith("host-")
    )


def listings(bench, catalog):
    def also_cached(name, path, is_right):
        fetch_row(bench, name, path, is_right)
        separator = "&" if "?" in path else "?"
        fetch_row(bench, name + "_cached", path + separator + "cached", is_right)

    def has_services(tags):
        return catalog.services <= set(tags) and sorted(tags["web"]) == ["http", "prod"]

    small, web = healthy_on(catalog.app_1), "/health/service/web?"
    also_cached("health_3", "/health/service/app-1?passing", small)
    also_cached("health_300", web + "passing", healthy_on(catalog.web))
    fetch_row(bench, "health_300_gzip", web + "passing", healthy_on(catalog.web), GZIP)
    also_cached("health_300_filter", web + "filter=Node.Meta.rack==r1", healthy_on(catalog.rack_1))
    fetch_row(bench, "nodes_1000", "/catalog/nodes", on_hosts(catalog.hosts))
    fetch_row(bench, "nodes_by_meta", "/catalog/nodes?node-meta=rack:r1", on_hosts(catalog.rack_1))
    also_cached("services", "/catalog/services", has_services)
    checked = [*catalog.hosts, *catalog.hosts, *catalog.web]
    fetch_row(bench, "checks_2300", "/health/state/any", on_hosts(checked))
    also_cached("query", "/query/prepared/execute", lambda result: small(result["Nodes"]))
    fetch_row(bench, "agent_self", "/agent/self", lambda own: own["Member"]["Name"] == "agent-100")
    fetch_row(bench, "agent_members", "/agent/members", lambda members: len(members) == 4)
    fetch_row(bench, "agent_metrics", "/agent/metrics", lambda metrics: "Gauges" in metrics)


def register_and_deregister(client):
    node = {"Node": "new", "Address": "10.9.9.9", "Service": {"Service": "new"}}
    registered = client("PUT", "/catalog/register", node)
    return registered + client("PUT", "/catalog/deregister", {"Node": "new"})


def register_local(client):
    """Returns the new port of the agent's service `local`."""
    port = 1 + next(serial) % 60000
    service = {"Name": "local", "Port": port, "Check": {"TTL": "1h", "Status": "passing"}}
    client("PUT", "/agent/service/register", service)
    return port


def agent_register_job(product):
    def is_registered():
        instances = product.get_json("/catalog/service/local")
        return [instance["ServicePort"] for instance in instances] == ports[-1:]

    client, ports = product.client(product.agent), []
    return Job(
        lambda: ports.append(register_local(client)),
        lambda _: until("the service in the catalog", is_registered),
    )


def ttl_pass_job(product):
    client = product.client(product.agent)
    register_local(client)
    client("PUT", "/agent/check/warn/service:local")
    return Job(
        lambda: client("PUT", "/agent/check/pass/service:local"),
        lambda _: client.json("GET", "/agent/checks")["service:local"]["Status"] == "passing",
    )


def registrations(bench):
    def is_gone(client, response):
        return response.count(b"true") == 2 and not client.json("GET", "/catalog/service/new")

    name, floor = "register_and_deregister", writes(2, hops=2)
    bench.calls(name, register_and_deregister, is_gone, "agent", etcd=False, floor=floor)
    bench.row("agent_register", agent_register_job, etcd=False, floor=Floor(syncs=1))
    bench.row("agent_ttl_pass", ttl_pass_job, etcd=False, floor=Floor())


def checks_in(response):
    return [one for instance in json.loads(response) for one in instance["Checks"]]


def own_check_job(product):
    def change():
        verb, status = next(changes)
        return ("PUT", f"/agent/check/{verb}/service:local"), lambda response: any(
            (one["ServiceID"], one["Status"]) == ("local", status) for one in checks_in(response)
        )

    def park(watcher):
        watcher.watch_path("/health/service/local?")

    writer = product.client(product.agent)
    changes = itertools.cycle([("fail", "critical"), ("pass", "passing")])
    register_local(writer)
    return wake_up_job([product.client(product.agent)], park, writer, change)


def check_request(record):
    return "PUT", "/catalog/register", {"Node": "host-9", "SkipNodeUpdate": True, "Check": record}


def web_watch_job(product, count, catalog):
    def change():
        def shows_change(response):
            outputs = [one["Output"] for one in checks_in(response)]
            return len(outputs) == 2 * len(catalog.web) and record["Output"] in outputs

        record = check("host-9", "web", next(statuses)) | {"Output": str(next(serial))}
        return check_request(record), shows_change

    def park(watcher):
        watcher.watch_path("/health/service/web?stale", GZIP)

    statuses = itertools.cycle(("critical", "passing"))
    watchers = [product.client(product.agent) for _ in range(count)]
    return wake_up_job(watchers, park, product.client(), change, 0.005 + count / 1000)


def watches(bench, catalog):
    bench.row("watch_own_check", own_check_job, etcd=False, floor=writes(hops=2, pause_s=0.002))
    for name, count in ("watch_health_300", 1), ("watch_health_300_by_20", 20):
        floor = writes(hops=1, requests=count, pause_s=0.002)
        bench.row(name, lambda one: web_watch_job(one, count, catalog), etcd=False, floor=floor)
    bench.for_each(lambda client: client(*check_request(check("host-9", "web"))), etcd=False)


def measure(bench):
    catalog = Catalog(bench)
    listings(bench, catalog)
    registrations(bench)
    watches(bench, catalog)
