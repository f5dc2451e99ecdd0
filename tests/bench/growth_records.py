"""Builds the records of the benchmark `growth`, as (kind, record) pairs for Run.transact()."""
import base64
import json
import urllib.parse
import uuid


def address_of(number):
    return "10.%d.%d.%d" % (1 + number // 62500, number // 250 % 250, number % 250 + 1)


def host(number):
    return "host-%05d" % number


def uuid_of(name):
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, str(name)))


def check(node, instance="", status="passing"):
    # The leader would remove a node that has a real serfHealth check but no agent.
    return {
        "Node": node,
        "CheckID": "service:" + instance if instance else "alive",
        "Name": "Service '%s' check" % instance,
        "ServiceID": instance,
        "Status": status,
        "Type": "http",
        "Output": "HTTP GET http://%s:8080/health: 200 OK Output: ok" % node,
    }


def node_records(name, number):
    address = address_of(number)
    node = {
        "Node": name,
        "ID": uuid_of(name),
        "Address": address,
        "Meta": {"rack": "r%d" % (number // 10)},
        "TaggedAddresses": dict.fromkeys(("lan", "lan_ipv4", "wan", "wan_ipv4"), address),
    }
    return [("Node", {"Node": node}), ("Check", {"Check": check(name)})]


def instance_records(node, name, instance="", tags=("prod", "http"), **fields):
    service = {
        "ID": instance or name,
        "Service": name,
        "Port": 8080,
        "Meta": {"version": "1.2.3"},
        "Tags": list(tags),
        "Weights": {"Passing": 1, "Warning": 1},
    }
    return [
        ("Service", {"Node": node, "Service": service | fields}),
        ("Check", {"Check": check(node, instance or name)}),
    ]


def key(name, value=b"1", verb="set", **fields):
    if isinstance(value, dict):
        value = json.dumps(value).encode()
    return "KV", {"Verb": verb, "Key": name, "Value": base64.b64encode(value).decode(), **fields}


def where(expression):
    return "filter=" + urllib.parse.quote(expression)
