"""Sites with ACLs, and requests that several of the ACL tests send."""
import glob
import os
import re

from harness import ROOT, Site, blocks
from harness.acl import grant, settings


POLICIES = blocks("how-to/security.md")


def start_agent(cluster, tokens=None, **more):
    """Starts a client agent whose agent token has only its own node identity."""
    identity = {"NodeName": "agent-%d" % (100 + len(cluster.agents)), "Datacenter": "dc1"}
    own = cluster.servers[0].call("PUT", "/v1/acl/token", {"NodeIdentities": [identity]})[
        "SecretID"
    ]
    return cluster.start_agent(settings({"agent": own, **(tokens or {})}, **more))


def closed(size, **more):
    return Site(size, {"log_level": "trace", **more}, acl=True)


BODIES = {
    "/v1/catalog/register": {"Node": "new", "Address": "10.0.0.1"},
    "/v1/catalog/deregister": {"Node": "hidden"},
    "/v1/agent/service/register": {"Name": "new"},
    "/v1/agent/check/register": {"Name": "new", "TTL": "1h"},
    "/v1/agent/check/update/": {"Status": "passing"},
    "/v1/coordinate/update": {"Node": "hidden", "Coord": {"Vec": [0] * 8}},
    "/v1/query": {"Name": "hidden", "Service": {"Service": "hidden"}},
    "/v1/query/": {"Name": "new", "Service": {"Service": "new"}},
    "/v1/txn": [{"KV": {"Verb": "delete", "Key": "hidden"}}],
    "/v1/operator/keyring": {"Key": "A" * 22 + "=="},
}


def routes():
    """Returns the path of every endpoint."""
    paths = set()
    for source in glob.glob(os.path.join(ROOT, "server", "api", "v1", "*.c")):
        with open(source, encoding="utf-8") as file:
            for table in re.findall(
                r"struct http_route v1_routes_\w+\[\] = \{(.*?)\n\};", file.read(), re.S
            ):
                paths.update(re.findall(r'"(/[^"]*)"', table))
    assert len(paths) > 120
    return sorted(paths)


def server_with_two_teams():
    """Yields a server whose tokens `web` and `db` may each write one service."""
    with closed(1) as cluster:
        server = cluster.servers[0]
        server.web, server.db = (
            grant(
                server,
                'service "%s" { policy = "write" } node_prefix "" { policy = "read" }' % name,
            )
            for name in ("web", "db")
        )
        server.call("PUT", "/v1/catalog/register", {"Node": "n", "Address": "10.0.0.1"})
        yield server


def instance(name, service_id, **more):
    return {
        "Node": "n",
        "SkipNodeUpdate": True,
        "Service": {"ID": service_id, "Service": name},
        **more,
    }
