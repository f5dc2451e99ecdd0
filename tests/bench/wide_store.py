"""The part `store` of the benchmark `wide`: snapshots, restarts and a new server with a large
store, and the longest wait of Patroni meanwhile. The values are random, as Vault's are."""
import contextlib
import random
import threading
import time

import wide_life
from growth_records import uuid_of
from wide_bench import Job, command_job, new_value, now, require
from wide_floors import Floor, restart, writes
from wide_site import ETCD_PEER_PORT, SMALL, until

SAVE = "snapshot save {dir}/backup"
COMPACTION_S = 7  # Proconsul compacts its store within this time after a restore.
WAIT_FLOORS = {"renewal": Floor(hops=1), "read": Floor(hops=1), "write": writes(hops=1)}


class Store:
    """40,000 keys in the two folders of vault/, and one Patroni cluster."""

    def __init__(self, bench):
        self.largest = bench.options.value_bytes
        self.names = [f"vault/{n % 2}/{uuid_of(n)}" for n in range(bench.scaled(40000))]
        self.bytes = sum(len(name) + len(value) for name, value in self.entries())
        bench.prepare("store", lambda client: client.put_many(self.entries()))
        self.sessions = {product: self._start_cluster(product) for product in bench.products}

    def entries(self):
        generator = random.Random(0)
        for name in self.names:
            yield name, generator.randbytes(generator.randint(self.largest // 8, self.largest))

    @staticmethod
    def _start_cluster(product):
        keys = {"initialize": b"7290000000000000000", "config": b'{"ttl": 30}'}
        with product.client() as client:
            session = client.session()
            client.put_many(("service/shop/" + name, value) for name, value in keys.items())
            client.lock("service/shop/leader", session)
        return session

    def has_names(self, product, prefix):
        """Tells whether the store has exactly those of its keys that begin with the prefix."""
        with product.client() as client:
            found = client.names(client.list("vault/", "keys"))
        return found == sorted(name for name in self.names if name.startswith(prefix))

    def is_whole(self, product):
        name, value = next(self.entries())
        return self.has_names(product, "vault/") and product.read(name) == value

    def is_saved(self, product, _output):
        """Random values cannot be compressed."""
        return (product.dir / "backup").stat().st_size > len(self.names) * self.largest // 2

    def is_inspected(self, product, output):
        """etcd prints the number of keys, which includes its own. The others print the size."""
        if product.etcd:
            return int(output.split(b",")[2]) >= len(self.names)
        words = output.split()
        return int(words[words.index(b"Size") + 1]) > len(self.names) * self.largest // 2


@contextlib.contextmanager
def patroni_running(product, session):
    """Repeats Patroni's requests on the agent, and yields {kind: [ms]}. The write is that of
    another cluster."""

    def repeat(request, pause_s, times):
        with product.client(product.agent) as client:
            while not over.wait(pause_s):
                began = now()
                with contextlib.suppress(ValueError):
                    request(client)
                times.append((now() - began) * 1e3)

    requests = {
        "renewal": (lambda client: client.renew(session), 0.005),
        "read": (lambda client: client.list("service/shop/"), 0.005),
        "write": (lambda client: client.put("service/other/status", new_value()), 0.02),
    }
    over, times = threading.Event(), {kind: [] for kind in requests}
    threads = [threading.Thread(target=repeat, args=(*requests[k], times[k])) for k in requests]
    for thread in threads:
        thread.start()
    try:
        yield times
        time.sleep(0.3)
    finally:
        over.set()
        for thread in threads:
            thread.join()


def wait_rows(bench, store, name, make, floor=None):
    """Times the longest request of each kind during a job, and the job too if it has a floor."""
    walls, cpus, longest = {}, {}, {}
    for product in bench.rotated():
        if not bench.wants(name) or not (job := make(product)):
            continue
        with patroni_running(product, store.sessions[product]) as times:
            start, began = product.cpu_ms(), now()
            response = job.work()
            walls[product], cpus[product] = (now() - began) * 1e3, product.cpu_ms() - start
        require(job.is_right(response), f"{name}: {product.program} has the wrong keys")
        has_lock = product.client().is_locked("service/shop/leader")
        require(has_lock, f"{name}: {product.program} has lost Patroni's lock")
        for kind, own in times.items():
            longest.setdefault(kind, {})[product] = max(own)
    if walls and floor:
        bench.show(name, walls, cpus, floor)
    for kind, figures in longest.items():
        bench.show(f"{name}_{kind}_wait", figures, floor=WAIT_FLOORS[kind])


def slow_commands(bench, store):
    def delete_job(product):
        return Job(
            lambda: product.client().delete("vault/0/", tree=True),
            lambda _: store.has_names(product, "vault/1/"),
        )

    def restore_job(product):
        line = None if product.etcd else "snapshot restore {dir}/backup"
        return command_job(product, line, lambda *_: store.is_whole(product))

    def compaction_job(product):
        seconds = COMPACTION_S + len(store.names) / 100000
        return product.ours and Job(lambda: time.sleep(seconds), lambda _: store.is_whole(product))

    wait_rows(bench, store, "delete_half", delete_job, writes())
    bench.settle()
    wait_rows(bench, store, "restore", restore_job, writes(client="command", sent=store.bytes))
    wait_rows(bench, store, "after_restore", compaction_job)
    bench.settle()


def new_server_job(product):
    def add_member():
        with product.client() as client:
            return client("Cluster/MemberAdd", {1: product.url(server, ETCD_PEER_PORT)})

    def work():
        product.start(server, "existing")
        product.wait_state(server, name, index)

    name, index = wide_life.mark(product)
    server = product.site.add_server(product.leader.extra | {"bootstrap_expect": 0})
    if product.etcd:
        until("a new member", add_member, 0.5)
    return Job(work, lambda _: until("a read", lambda: product.read(name, server)) == SMALL)


def measure(bench):
    store = Store(bench)
    floor = Floor("command", syncs=1, sent=store.bytes)
    bench.command("snapshot_save", SAVE, store.is_saved, SAVE, rounds=2, floor=floor)
    for product in bench.products:
        if not (product.dir / "backup").exists():
            command_job(product, SAVE, store.is_saved).work()
    inspect, status = "snapshot inspect {dir}/backup", "snapshot status {dir}/backup"
    floor = Floor("checksum", sent=store.bytes)
    bench.command("snapshot_inspect", inspect, store.is_inspected, status, rounds=2, floor=floor)
    wide_life.restarts(bench, "_large")
    for product in bench.products:
        require(store.is_whole(product), f"{product.program} has lost keys")
    slow_commands(bench, store)
    floor = restart(syncs=1, sent=store.bytes)
    bench.row("new_server", new_server_job, rounds=1, most=1, floor=floor)
