"""The part `life` of the benchmark `wide`: starts, stops, reloads and a change of leader."""
import time

import machine
from wide_bench import Job, Timed, now, serial
from wide_floors import Floor, restart, writes
from wide_site import SMALL, until


# An election needs a round trip and a sync for the votes, and the same for the first write.
SITE_START = restart(hops=2, syncs=2)


def wait_agent(product, interval=0.003):
    return until("a read on the agent", lambda: product.read("first", product.agent), interval)


def kill_agent(product):
    product.agent.kill()


def agent_start_job(product):
    def work():
        product.agent.start()
        return wait_agent(product)

    return Job(work, lambda value: value == SMALL)


def agent_stop_job(product):
    def work():
        product.agent.process.terminate()
        until("the agent's exit", lambda: not product.agent.alive(), 0.003)

    def has_left():
        members = product.get_json("/agent/members")
        return [one["Status"] for one in members if one["Name"] == product.agent.name] != [1]

    return Job(work, lambda _: until("the agent's departure", has_left))


def transfer_job(product):
    """A transfer can end with the same leader. It is then repeated, and all attempts count."""

    def attempt():
        began = now()
        with product.client() as client:
            if product.etcd:
                client("Maintenance/MoveLeader", {1: product.members[product.follower]})
            else:
                client("POST", "/operator/raft/transfer-leader")
        product.wait_write(product.follower, "one", 0.003)
        return now() - began

    def work():
        former, seconds = product.leader, 0
        for _ in range(5):
            seconds += attempt()
            rest(product)
            if product.leader is not former:
                break
            machine.progress(f"{product.program}: a transfer has ended with the same leader")
        return Timed(seconds, former)

    if not product.etcd and machine.consul_is_before(product.program, 1, 15):
        return None
    return Job(work, lambda former: product.leader is not former)


def rest(product):
    time.sleep(0.5)
    product.find_leader()


def mark(product):
    """Writes a new key. Returns its name, and an index at which it exists."""
    product.find_leader()
    name = f"mark-{next(serial)}"
    product.write(name)
    return name, product.applied_index(product.leader)


def restarts(bench, suffix=""):
    marks = {}

    def kill(product, everyone):
        marks[product] = mark(product)
        time.sleep(0.3)
        for server in product.site.servers if everyone else [product.follower]:
            server.kill()

    def start_one(product):
        product.start(product.follower)
        product.wait_state(product.follower, *marks[product])
        return marks[product][0]

    def start_all(product):
        for server in product.site.servers:
            product.start(server)
        product.wait_write(product.follower, "one")
        return until("a read", lambda: product.read(marks[product][0], product.follower))

    bench.row(
        "server_restart" + suffix,
        lambda one: Job(lambda: start_one(one), lambda name: one.read(name) == SMALL),
        rounds=2,
        before=lambda product: kill(product, everyone=False),
        floor=restart(),
    )
    bench.row(
        "site_restart" + suffix,
        lambda one: Job(lambda: start_all(one), lambda value: value == SMALL),
        rounds=1,
        before=lambda product: kill(product, everyone=True),
        floor=SITE_START,
    )
    for product in bench.products:
        product.find_leader()
        wait_agent(product, 0.05)
    bench.settle()


def measure(bench):
    if bench.wants("site_start"):
        walls = {product: product.start_ms for product in bench.products}
        bench.show("site_start", walls, floor=SITE_START)
    bench.calls(
        "reload",
        lambda client: client("PUT", "/agent/reload"),
        lambda client, _: client.entries(client.get("first")) == {"first": SMALL},
        "agent",
        etcd=False,
        most=5,
        floor=Floor(),
    )
    options = {"etcd": False, "most": 1}
    bench.row(
        "agent_restart", agent_start_job, rounds=3, before=kill_agent, floor=restart(), **options
    )
    bench.row("agent_stop", agent_stop_job, rounds=1, floor=Floor(hops=1), **options)
    for product in bench.products:
        if not product.agent.alive():
            agent_start_job(product).work()
    floor = writes(2, hops=1, client="connection")
    bench.row("leader_transfer", transfer_job, rounds=3, before=rest, floor=floor)
    restarts(bench)
