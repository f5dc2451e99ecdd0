"""The part `cli` of the benchmark `wide`: the command line, through the client agent."""
import base64
import json
import os
import pathlib
import re
import select
import signal
import time

import wide_floors
from wide_bench import Job, Timed, new_value, now, require, serial
from wide_data import Catalog, fill_keys, host_names, under
from wide_floors import Floor, writes
from wide_site import SMALL, until


def prints(*words):
    """Returns a test for an output that has all these words."""
    return lambda _, output: set(words) <= set(output.decode().split())


def shows_servers(product, output):
    return all(server.address.encode() in output for server in product.site.servers)


def leaves_free(prefix):
    """Returns a test for a command that takes a lock."""
    return lambda product, _: not product.client().is_locked(prefix)


def lists(keys):
    """Consul prints a colon between a key and its value, and etcd a line break."""
    expected = [part for name in sorted(keys) for part in (name.encode(), keys[name])]
    return lambda _, output: re.split(b"[:\n]", output.strip()) == expected


def exports(keys):
    def is_right(product, output):
        entries = json.loads(output)["kvs"] if product.etcd else json.loads(output)
        found = {
            base64.b64decode(one["key"]).decode() if product.etcd else one["key"]: one["value"]
            for one in entries
        }
        return {name: base64.b64decode(value) for name, value in found.items()} == keys

    return is_right


def import_row(bench, name, count):
    def before(product):
        value = base64.b64encode(SMALL).decode()
        entries = [{"key": key, "flags": 0, "value": value} for key in keys]
        (product.dir / "import.json").write_text(json.dumps(entries))
        with product.client() as client:
            client.delete("imported/", tree=True)

    keys = {f"imported/{number}": SMALL for number in range(bench.scaled(count))}
    bench.command(
        name,
        "kv import @{dir}/import.json",
        lambda product, _: product.read_tree("imported/") == keys,
        rounds=3,
        before=before,
        floor=writes(len(keys), hops=len(keys), client="command", requests=1),
    )


def key_commands(bench, keys):
    def listing(name, line, etcd_options, prefix, is_right):
        etcd_line = f"get --prefix {etcd_options} {prefix}"
        rounds = 3 if prefix == "data/" else 5
        bench.command(name, f"kv {line} {prefix}", is_right, etcd_line, rounds=rounds)

    def has_number(product, _):
        return (product.read("one") or b"").isdigit()

    def is_deleted(product, _):
        return product.read("one") is None

    def has_names(_, output):
        return output.decode().split() == sorted(keys)

    write = writes(hops=1, client="command")
    bench.command("cli_kv_put", "kv put one {n}", has_number, "put one {n}", write)
    bench.command("cli_kv_get", "kv get app/1", prints(SMALL.decode()), "get app/1")
    listing("cli_kv_get_1000", "get -recurse", "", "data/1/", lists(under("data/1/", keys)))
    listing("cli_kv_get_20000", "get -recurse", "", "data/", lists(keys))
    listing("cli_kv_keys_20000", "get -keys -separator=", "--keys-only", "data/", has_names)
    listing("cli_kv_export_20000", "export", "-w json", "data/", exports(keys))
    bench.command("cli_kv_delete", "kv delete one", is_deleted, "del one", write)
    import_row(bench, "cli_kv_import_500", 500)


def other_commands(bench, catalog):
    def has_version(_, output):
        return re.search(rb"\d+\.\d+\.\d+", output)

    def is_registered(product, _):
        return "cli" in product.get_json("/agent/services", product.agent)

    def is_fired(product, output):
        def is_listed():
            events = product.get_json("/event/list", product.agent)
            return output.split()[-1].decode() in [event["ID"] for event in events]

        return until("the event", is_listed)

    def has_web(_, output):
        return {one["Node"]["Node"] for one in json.loads(output)} == host_names(catalog.web)

    local, lock = Floor("process"), writes(5, hops=5, client="command", requests=1)
    bench.command("cli_version", "version", has_version, "version", local)
    bench.command("cli_catalog_nodes", "catalog nodes", prints(*host_names(catalog.hosts)))
    bench.command("cli_catalog_services", "catalog services -tags", prints(*catalog.services))
    bench.command("cli_members", "members", shows_servers, "member list")
    peers = "operator raft list-peers"
    bench.command("cli_raft_peers", peers, shows_servers, "endpoint status --cluster")
    bench.command("cli_info", "info", prints("agent:", "serf_lan:"))
    bench.command("cli_services_register", "services register -name=cli -meta=n={n}", is_registered)
    bench.command("cli_event", "event -name=deploy", is_fired)
    bench.command("cli_watch_once", "watch -type=service -service=web", has_web)
    bench.command("cli_lock", "lock job true", leaves_free("job"), "lock job true", lock)
    bench.command("cli_semaphore", "lock -n=2 jobs true", leaves_free("jobs"), floor=lock)
    bench.command("cli_validate", "validate {dir}/server-1.json", prints("valid!"), floor=local)


def read_pipe(descriptor):
    require(select.select([descriptor], [], [], 60)[0], "a command's child has not run")
    return os.read(descriptor, 4096)


def lock_hand_over_job(product):
    """Two commands want one lock. This times the end of the first child until the start of the
    second."""

    def work():
        (ours, theirs), fifo = os.pipe(), product.dir / f"fifo-{next(serial)}"
        os.mkfifo(fifo)
        lock = ["lock", "turn", *(["--", "sh", "-c"] if product.etcd else [])]
        holder = product.spawn(*lock, f"echo; read x <{fifo}", stdout=theirs)
        read_pipe(ours)
        waiter = product.spawn(*lock, "echo second", stdout=theirs)
        time.sleep(0.1 if product.ours else 0.6)
        require(not select.select([ours], [], [], 0)[0], "two commands hold one lock")
        began = now()
        pathlib.Path(fifo).write_text("\n")
        response = read_pipe(ours)
        took = now() - began
        require(product.reap(holder) == 0, "the first command has failed")
        product.reap(waiter)
        os.close(ours)
        os.close(theirs)
        return Timed(took, response)

    return Job(work, lambda response: response == b"second\n")


def handler_job(product):
    """Times a write until the handler of a watch runs. The watch ends with the site."""

    def work():
        time.sleep(0.02)
        require(not select.select([ours], [], [], 0)[0], "the handler has run without a change")
        began = now()
        writer.put("handled", new_value())
        while b"+" not in (response := read_pipe(ours)):
            pass  # etcdctl prints the event first.
        return Timed(now() - began, response)

    def stop():
        os.kill(pid, signal.SIGKILL)
        product.reap(pid)
        os.close(ours)
        os.close(theirs)

    (ours, theirs), writer = os.pipe(), product.client()
    writer.put("handled", SMALL)
    watch = ["handled", "--", "sh", "-c"] if product.etcd else ["-type=key", "-key=handled"]
    pid = product.spawn("watch", *watch, "echo +", stdout=theirs)
    product.site.cleanup.callback(stop)
    time.sleep(1)
    if not product.etcd:
        read_pipe(ours)  # The handler also runs for the present value.
    return Job(work, lambda response: response.count(b"+") == 1)


def measure(bench):
    keys, catalog = fill_keys(bench), Catalog(bench)
    bench.row("floor_command", lambda _: Job(wide_floors.run_true, lambda status: status == 0))
    key_commands(bench, keys)
    other_commands(bench, catalog)
    floor = writes(2, hops=2, client="process", requests=1)
    bench.row("cli_lock_hand_over", lock_hand_over_job, rounds=3, floor=floor)
    bench.row("cli_watch_handler", handler_job, floor=writes(hops=1, client="process"))
