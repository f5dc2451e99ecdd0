"""Tests the long values of a transaction, which bypass the JSON parser."""
import base64
import json

import pytest

from harness import Site

pytestmark = pytest.mark.default

LONG = base64.b64encode(bytes(range(255))).decode()
SET = '{"KV":{"Verb":"set","Key":"k",@}}'
GET = '{"KV":{"Verb":"get","Key":"k"}}'
MEMBERS = [
    '"Value":"LONG"',
    '"Value":"LONG","Value":"eA=="',
    '"Value":"eA==","Value":"LONGeA=="',
    '"Value":"LONG","value":"\\u00005"',
    '"Value":"\\u00005","Namespace":"LONG"',
    '"Value":"LONG\\n"',
    '"Value":"LONG\n"',
    '"Value":"LONG\u00e4"',
    '"Value":"LONG!"',
    '"Value":"LONG" "LONG"',
    '"Value":"LONG',
    '"x\\"Value":"LONG"',
]
SERVICE = {"Verb": "set", "Node": "server-1", "Service": {"Service": "s", "Meta": {"Value": LONG}}}


def test_a_value_means_the_same_after_a_blank_which_prevents_the_bypass():
    def result(body):
        status, _, text = server.request("PUT", "/v1/txn", body.encode())
        return json.loads(text)["Results"][-1]["KV"]["Value"] if status == 200 else text

    with Site(1) as site:
        server = site.servers[0]
        bodies = ["[%s,%s]" % (SET.replace("@", one.replace("LONG", LONG)), GET) for one in MEMBERS]
        for body in [*bodies, bodies[0] + "rest"]:
            assert result(body) == result(body.replace('Value":', 'Value": ')), body
        service = json.dumps({"Service": SERVICE}, separators=(",", ":"))
        assert result("[%s,%s" % (service, bodies[0][1:])) == LONG
        assert server.get_json("/v1/catalog/service/s")[0]["ServiceMeta"] == {"Value": LONG}
