"""The parts of the benchmark `growth` that add client agents, or services on one of them."""
import contextlib
import socket
import statistics
import threading
import time

from growth_records import instance_records, node_records, where
from growth_run import REACTION_S, Client, Part, bytes_each, get, idle, only_proconsul, repeat
from harness import wait_for
from harness.topics.watchers import cpu_ms

CHECK_INTERVAL_S = 4
SERVICES = [
    {"name": "task-%d" % number, "port": 80, "check": {"ttl": "1h", "status": "passing"}}
    for number in range(20)
]


def fill_agents(run):
    if not run.before:
        run.transact(node_records("db", 1) + instance_records("db", "db"))
    agents = [run.site.start_agent({"services": SERVICES}, settled=False) for _ in run.added(3)]
    run.site.settle(agents, 120)
    for agent in run.site.agents:
        run.resolve(agent, "db.service.consul")


def agents_token_write(run):
    """The agents' heartbeats cost as much as the write, so each round also measures pauses."""

    def pause():
        time.sleep(REACTION_S)

    def write():
        run.call("PUT", "/acl/token", {})
        pause()

    run.idle = {}
    with run.recording():
        write()
    while True:
        costs = [run.cost(write) - run.cost(pause) for _ in range(5)]
        yield max(statistics.median(costs), 0.001)


def register(run, name):
    body = {"Name": name, "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}
    run.call("PUT", "/agent/service/register", body)


def fill_local(run):
    for number in run.added(100):
        register(run, "task-%d" % number)
    path = "/health/node/" + run.agent.name
    wait_for("the catalog", lambda: len(run.call("GET", path)) == 100 * run.size + 1, 120)


def service_comes_and_goes(run):
    register(run, "new")
    run.call("PUT", "/agent/service/deregister/new")


def ttl_heartbeat(run):
    run.call("PUT", "/agent/check/pass/service:task-1")


def ttl_changes(run):
    for verb in ("fail", "pass"):
        run.call("PUT", "/agent/check/%s/service:task-2" % verb)


def full_sync_us_each(run):
    """The agent restores a service that another client has removed. Consul's takes minutes."""

    def is_repaired():
        time.sleep(0.2)
        return run.call("GET", "/catalog/service/task-0")

    def repair():
        body = {"Node": run.agent.name, "ServiceID": "task-0"}
        Client(run.server)("PUT", "/catalog/deregister", body)
        wait_for("the repair", is_repaired, 120)

    yield run.cost(repair, run.server, run.agent) * 1000 / (100 * run.size)


def count_connections(listener, kept):
    with contextlib.suppress(OSError):
        while True:
            listener.accept()[0].close()
            kept["connections"] += 1


def fill_checks(run):
    if not run.before:
        listener = run.stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=4096))
        run.stack.callback(listener.shutdown, socket.SHUT_RDWR)
        run.kept |= {"target": "%s:%d" % listener.getsockname(), "connections": 0}
        threading.Thread(target=count_connections, args=(listener, run.kept), daemon=True).start()
    check = {"TCP": run.kept["target"], "Interval": "%ds" % CHECK_INTERVAL_S}
    for number in run.added(100):
        run.call("PUT", "/agent/service/register", {"Name": "task-%d" % number, "Check": check})
    path = "/health/node/" + run.agent.name

    def have_run():
        time.sleep(1)
        return sum(one["Status"] == "passing" for one in run.call("GET", path)) > 100 * run.size

    wait_for("the checks", have_run, 120)


def tcp_check_us_each(run):
    """Yields the client agent's CPU time for each connection, including its idle cost."""
    while True:
        start, connections = cpu_ms(run.agent), run.kept["connections"]
        time.sleep(CHECK_INTERVAL_S)
        yield (cpu_ms(run.agent) - start) * 1000 / (run.kept["connections"] - connections)


AGENT_ROWS = {
    "agent_bytes": bytes_each(3),
    "agents_idle_ms_per_s": idle(5),
    "agents_token_write": agents_token_write,
}
LOCAL_ROWS = {
    "local_service_comes_and_goes": repeat(service_comes_and_goes, with_agent=True),
    "local_ttl_heartbeat": repeat(ttl_heartbeat, with_agent=True),
    "local_ttl_changes": repeat(ttl_changes, 2, with_agent=True),
    "local_health": get("/agent/health/service/name/task-1", 1, with_agent=True),
    "local_services_by_filter": get(
        "/agent/services?" + where('Service == "task-1"'), 1, with_agent=True
    ),
    "local_full_sync_us_each": only_proconsul(full_sync_us_each),
}
PARTS = {
    "agents": Part(
        "3 further client agents with 20 services each, which have resolved a name. They do not"
        " use the written tokens.",
        fill_agents,
        AGENT_ROWS,
    ),
    "local": Part(
        "100 services with a TTL check on the client agent. The CPU time includes that agent's.",
        fill_local,
        LOCAL_ROWS,
    ),
    "checks": Part(
        "100 services with a TCP check on the client agent.",
        fill_checks,
        {"tcp_check_us_each": tcp_check_us_each},
    ),
}
