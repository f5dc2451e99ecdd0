"""The keys and the catalog that several parts of the benchmark `wide` share."""
import random

from growth_records import address_of, check, uuid_of
from wide_site import SMALL

FOLDERS = 20
APP_KEYS = {f"app/{number}": SMALL for number in range(10)}


def under(prefix, keys):
    return {name: value for name, value in keys.items() if name.startswith(prefix)}


def fill_keys(bench):
    """Writes 20,000 keys of 100 bytes into the folders of data/, and returns them."""
    generator = random.Random(0)
    keys = {
        f"data/{number % FOLDERS}/{number:05}": b"%032x" % generator.getrandbits(128) * 3 + b"...."
        for number in range(bench.scaled(20000))
    }
    bench.prepare("keys", lambda client: client.put_many((keys | APP_KEYS).items()))
    return keys


def host_records(node, number, services, tags=("prod", "http")):
    meta = {"rack": f"r{number // 10}"}
    record = {"Node": node, "ID": uuid_of(node), "Address": address_of(number), "Meta": meta}
    yield "Node", {"Node": record}
    yield "Check", {"Check": check(node)}
    for name in services:
        service = {"ID": name, "Service": name, "Port": 8080, "Tags": list(tags)}
        yield "Service", {"Node": node, "Service": service | {"Meta": {"version": "1.2.3"}}}
        yield "Check", {"Check": check(node, name)}


def host_names(numbers):
    return {f"host-{number}" for number in numbers}


class Catalog:
    """1,000 hosts in racks of ten. Three share each service app-N, and 300 also have `web`. The
    attributes hold the numbers of hosts."""

    def __init__(self, bench):
        self.hosts, self.web = range(bench.scaled(1000)), range(bench.scaled(300))
        self.app_1, self.rack_1 = range(3, 6), range(10, 20)
        self.services = {"web"} | {f"app-{number // 3}" for number in self.hosts}
        bench.prepare("catalog", self._fill, etcd=False)

    def _records(self):
        for number in self.hosts:
            services = [f"app-{number // 3}"] + (["web"] if number in self.web else [])
            yield from host_records(f"host-{number}", number, services)

    def _fill(self, client):
        client.transact(self._records())
        client("POST", "/query", {"Name": "prepared", "Service": {"Service": "app-1"}})
