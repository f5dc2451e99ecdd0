"""The part `patroni` of the benchmark `wide`: status, doctor and explain with 1,000 clusters. No
peer has these commands."""
from growth_records import key
from wide_bench import command_job
from wide_data import host_records

CLUSTERS_MAX = 8000  # The servers keep track of about CLAIMS_MAX clusters.
ROLES = ("primary", "replica", "replica")
SESSION = {"TTL": "1h", "NodeChecks": [], "LockDelay": "0s", "Behavior": "delete"}


def member_value(name, role):
    return {
        "conn_url": f"postgres://{name}:8080/postgres",
        "state": "running",
        "role": role,
        "version": "4.0.7",
        "xlog_location": 1000,
        "timeline": 1,
    }


def add_cluster(client, number):
    scope, prefix = f"pg{number}", f"service/pg{number}/"
    records = [
        key(prefix + "initialize", b"729%016d" % number),
        key(prefix + "config", {"ttl": 30, "loop_wait": 10}),
        key(prefix + "status", {"optime": 1000}),
    ]
    for member, role in enumerate(ROLES):
        name = f"db-{number}-{member}"
        client.transact(host_records(name, 3 * number + member, [scope], [role]))
        body = SESSION | {"Node": name, "Name": f"{scope}-{name}"}
        lock = {"verb": "lock", "Session": client.json("PUT", "/session/create", body)["ID"]}
        records.append(key(f"{prefix}members/{name}", member_value(name, role), **lock))
        if role == "primary":
            records.append(key(prefix + "leader", name.encode(), **lock))
    client.transact(records)


def measure(bench):
    def row(name, line, word):
        def make(product):
            """These commands also report their findings in the exit status."""
            own = line if product.ours else None
            return command_job(product, own, lambda _, output: word in output, (0, 1, 2))

        bench.row(name, make, rounds=3)

    count = min(bench.scaled(1000), CLUSTERS_MAX)
    for product in bench.products:
        with product.client() as client:
            for number in range(count if product.ours else 0):
                add_cluster(client, number)
    bench.settle()
    row("cli_status", "status", b"of %d clusters" % count)
    row("cli_status_of_one", "status pg5", b"db-5-0")
    row("cli_explain", "explain pg5", b"db-5-0")
    row("cli_doctor", "doctor -settle=0s", b"pg0")
