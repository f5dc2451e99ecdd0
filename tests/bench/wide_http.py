"""The part `http` of the benchmark `wide`: keys, transactions, large values and listings. Its rows
about sessions, locks and watches are in wide_waiting.py."""
import itertools
import json
import os

import wide_waiting
from growth_records import check
from wide_bench import Job, new_value
from wide_consul import GZIP
from wide_data import APP_KEYS, FOLDERS, fill_keys, under
from wide_floors import Floor, writes
from wide_site import SMALL

LARGE_BYTES = 500 * 1024


def get_row(bench, name, key, value, mode="", headers="", **options):
    def is_right(client, response):
        return (mode == "raw" and response == value) or client.entries(response) == {key: value}

    bench.calls(name, lambda client: client.get(key, mode, headers), is_right, **options)


def new_connection_job(product, session=None):
    def work():
        with product.client(session=session) as client:
            return client.get("app/1")

    decoder = product.client()
    return Job(work, lambda response: decoder.entries(response) == {"app/1": SMALL})


def put(client, key="one", padding=b""):
    value = padding + new_value()
    client.put(key, value)
    return {key: value}


def cas(client):
    value = new_value()
    client.cas("cas", value)
    return {"cas": value}


def put_and_delete(client):
    client.put("gone", SMALL)
    client.delete("gone")
    return {"gone": None}


def put_two(client):
    keys = {"txn/0": new_value(), "txn/1": new_value()}
    client.put_many(keys.items())
    return keys


def single_keys(bench):
    bench.calls(
        "floor_request",
        lambda client: client("GET", "/status/leader"),
        lambda _, response: json.loads(response).endswith(":8300"),
        etcd=False,
        floor=Floor(),
    )
    for target, hops in ("leader", 0), ("follower", 1), ("agent", 1):
        suffix = "" if target == "leader" else "_on_" + target
        bench.writes("put" + suffix, put, target, floor=writes(hops=hops))
        for name, mode, rounds in ("get", "", 0), ("get_consistent", "consistent", 1):
            floor = Floor(hops=hops + rounds)
            get_row(bench, name + suffix, "app/1", SMALL, mode, target=target, floor=floor)
    name = "get_stale_on_follower"
    get_row(bench, name, "app/1", SMALL, "stale", target="follower", floor=Floor())
    bench.row("get_new_connection", new_connection_job, floor=Floor("connection"))
    bench.writes("get_and_cas", cas, floor=writes(requests=2))
    bench.writes("put_and_delete", put_and_delete, floor=writes(2))


def transaction_row(bench, name, size, separators, most):
    """Two prepared requests take turns, so that their encoding is not measured."""

    def make(product):
        def work():
            keys, request = next(requests)
            client.send(*request)
            client.receive()
            written.update(keys)

        client, written = product.client(), {}
        versions = [{f"txn/{n}": os.urandom(size) for n in range(64)} for _ in range(2)]
        requests = itertools.cycle(
            [(keys, client.txn_request(keys.items(), separators)) for keys in versions]
        )
        return Job(work, lambda _: product.read_tree("txn/") == written)

    bench.row(name, make, most=most, floor=writes(sent=64 * size))


def transactions(bench):
    bench.writes("txn_of_2", put_two, floor=writes())
    transaction_row(bench, "txn_of_64", 100, (",", ":"), 200)
    transaction_row(bench, "txn_of_64_4kib", 4096, (",", ":"), 10)
    transaction_row(bench, "txn_of_64_4kib_from_python", 4096, (", ", ": "), 10)


def large_values(bench):
    large = os.urandom(LARGE_BYTES)
    text = json.dumps([check(f"host-{n}", "web") for n in range(2600)]).encode()[:LARGE_BYTES]
    floor = writes(sent=LARGE_BYTES)
    bench.writes("put_500kib", lambda client: put(client, "large", large), most=10, floor=floor)
    bench.prepare("large", lambda client: client.put("large", large))
    bench.prepare("text", lambda client: client.put("text", text))
    get_row(bench, "get_500kib", "large", large, floor=Floor())
    get_row(bench, "get_500kib_raw", "large", large, "raw", floor=Floor())
    get_row(bench, "get_500kib_gzip", "text", text, headers=GZIP, floor=Floor("gzip"))
    get_row(bench, "get_500kib_on_agent", "large", large, target="agent", floor=Floor(hops=1))


def listings(bench, keys):
    def entries_row(name, prefix, headers=""):
        expected = under(prefix, keys | APP_KEYS)
        bench.calls(
            name,
            lambda client: client.list(prefix, headers=headers),
            lambda client, response: client.entries(response) == expected,
            floor=Floor("gzip" if headers else "http"),
        )

    def names_row(name, mode, expected, **options):
        bench.calls(
            name,
            lambda client: client.list("data/", mode),
            lambda client, response: client.names(response) == sorted(expected),
            floor=Floor(),
            **options,
        )

    entries_row("list_10", "app/")
    entries_row("list_1000", "data/1/")
    entries_row("list_1000_gzip", "data/1/", GZIP)
    entries_row("list_20000", "data/")
    entries_row("list_20000_gzip", "data/", GZIP)
    names_row("keys_20000", "keys", keys)
    folders = [f"data/{number}/" for number in range(FOLDERS)]
    names_row("keys_folders", "keys&separator=/", folders, etcd=False)


def delete_tree(bench):
    def plant(product):
        with product.client() as client:
            client.put_many((f"tree/{number}", SMALL) for number in range(bench.scaled(1000)))

    bench.calls(
        "delete_1000",
        lambda client: client.delete("tree/", tree=True),
        lambda client, _: not client.entries(client.list("tree/")),
        before=plant,
        floor=writes(),
    )


def concurrent_puts_job(product):
    def work():
        for key, client in clients.items():
            written[key] = new_value()
            client.send(*client.put_request(key, written[key]))
        for client in clients.values():
            client.receive()

    clients, written = {f"p/{number}": product.client() for number in range(32)}, {}
    return Job(work, lambda _: product.read_tree("p/") == written)


def measure(bench):
    keys = fill_keys(bench)
    bench.for_each(lambda client: client.put("cas", SMALL))
    single_keys(bench)
    transactions(bench)
    large_values(bench)
    listings(bench, keys)
    delete_tree(bench)
    wide_waiting.sessions(bench)
    wide_waiting.locks(bench)
    wide_waiting.watches(bench, keys)
    bench.row("put_32_clients", concurrent_puts_job, floor=writes())
