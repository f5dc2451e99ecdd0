"""The part `secure` of the benchmark `wide`: a site with TLS, client certificates and ACLs. etcd
has only TLS."""
import json
import os

from harness import acl
from wide_bench import Job, serial
from wide_cli import import_row, leaves_free, prints
from wide_floors import Floor, writes
from wide_http import LARGE_BYTES, new_connection_job, put
from wide_site import SMALL

RULES = 'key_prefix "app/" { policy = "write" }'


def requests(bench, tokens):
    def get_row(name, key, value, target, floor):
        def make(product):
            client = product.client(getattr(product, target), token=tokens.get(product))
            return Job(lambda: client.get(key), lambda got: client.entries(got) == {key: value})

        bench.row(name, make, floor=floor)

    def put_job(product):
        client, written = product.client(token=tokens.get(product)), {}
        return Job(
            lambda: written.update(put(client, "app/one")),
            lambda _: product.read("app/one") == written["app/one"],
        )

    def resumed_job(product):
        """A product that does not resume sessions shakes hands in full."""
        with product.client() as client:
            client.get("app/1")
            return new_connection_job(product, client.sock.session)

    large = os.urandom(LARGE_BYTES)
    bench.prepare("secure", lambda client: client.put_many([("app/1", SMALL)]))
    bench.for_each(lambda client: client.put("app/large", large))
    get_row("tls_get", "app/1", SMALL, "leader", Floor())
    get_row("tls_get_on_agent", "app/1", SMALL, "agent", Floor(hops=1))
    bench.row("tls_put", put_job, floor=writes())
    get_row("tls_get_500kib_on_agent", "app/large", large, "agent", Floor(hops=1))
    bench.row("tls_new_connection", new_connection_job, floor=Floor("connection"))
    bench.row("tls_resumed_connection", resumed_job, floor=Floor("resumption"))


def new_token_job(product):
    def work():
        user.token = issuer.json("PUT", "/acl/token", {"Policies": [{"ID": policy}]})["SecretID"]
        return user.get("app/1")

    policy = acl.create_policy(product.leader, RULES)
    issuer, user = product.client(), product.client(product.agent)
    return Job(work, lambda response: user.entries(response) == {"app/1": SMALL})


def create_policy(client, name=""):
    return client("PUT", "/acl/policy", {"Name": name or f"p{next(serial)}", "Rules": RULES})


def has_policy(client, response):
    return client.json("GET", "/acl/policy/" + json.loads(response)["ID"])["Rules"] == RULES


def has_created_token(product, output):
    words = output.decode().split()
    token = acl.token_of(product.leader, words[words.index("SecretID:") + 1])
    return [policy["Name"] for policy in token["Policies"]] == ["app"]


def lists_tokens(product, output):
    return output.count(b"AccessorID:") == len(product.get_json("/acl/tokens"))


def commands(bench):
    lock, write = (writes(count, hops=count, client="command", requests=1) for count in (5, 1))
    bench.command("cli_tls_kv_get", "kv get app/1", prints(SMALL.decode()), "get app/1")
    bench.command("cli_tls_lock", "lock job true", leaves_free("job"), "lock job true", lock)
    import_row(bench, "cli_tls_kv_import_200", 200)
    bench.for_each(lambda client: create_policy(client, "app"), etcd=False)
    line = "acl token create -policy-name app"
    bench.command("cli_token_create", line, has_created_token, floor=write)
    bench.command("cli_token_list", "acl token list", lists_tokens)


def measure(bench):
    tokens = {one: acl.grant(one.leader, RULES) for one in bench.products if not one.etcd}
    requests(bench, tokens)
    floor = writes(hops=1, requests=2)
    bench.row("token_create_and_use", new_token_job, etcd=False, most=50, floor=floor)
    bench.calls("policy_create", create_policy, has_policy, etcd=False, most=20, floor=writes())
    commands(bench)
