"""Runs audits for the tests of `proconsul doctor`."""
import json

from cluster import wait_for
from patroni_records import Member


def audit(host, query="settle=0s", token=None):
    status, _, text = host.request(
        "GET",
        "/v1/operator/doctor?stale&" + query,
        timeout=180,
        **({"token": token} if token else {})
    )
    if status != 200:
        raise ValueError("%d %r" % (status, text))
    return json.loads(text)


def findings(host, omitted="disk-slow", **options):
    """Returns {code: finding}. By default, a slow disk is left out, because a busy test machine has
    one."""
    return {
        one["Code"]: one for one in audit(host, **options)["Findings"] if one["Code"] != omitted
    }


def finds(host, codes, seconds=60, exactly=True, token=None):
    """Waits until an audit has the findings with the space-separated `codes`, and returns them."""
    found = {}

    def has():
        found.clear()
        found.update(findings(host, "disk-slow" if exactly else None, token=token))
        return set(codes.split()) == set(found) if exactly else set(codes.split()) <= set(found)

    try:
        wait_for("the findings %r" % codes, has, seconds)
    except AssertionError:
        print(json.dumps(found, indent=1))
        raise
    assert all(one["Summary"].endswith(".") and one["Advice"] for one in found.values())
    return found


def pair(server, scope):
    """Returns the primary and the replica of a new, healthy Patroni cluster."""
    primary = Member(server, scope, 1, "primary")
    primary.lead()
    return primary, Member(server, scope, 2)


def remove(*members):
    """Removes the cluster of these members, as `patronictl remove` does."""
    members[0].write("kv/%s/initialize" % members[0].prefix)
    assert members[0].server.request("DELETE", "/v1/kv/%s/?recurse" % members[0].prefix)[0] == 200
    for member in members:
        member.write("catalog/deregister", Node=member.node)
