"""Tests that a registration through the API is used as it is written, or is rejected."""
import copy
import json
import pathlib
import random

import pytest

from harness import PATIENT, Site, wait_for

pytestmark = pytest.mark.default

SERVICE, CHECK = "/v1/agent/service/register", "/v1/agent/check/register"
CATALOG = "/v1/catalog/register"
NODE = {"Node": "other", "Address": "127.0.0.1"}
TTL = {"TTL": "1h"}
# The fields whose own members are data. Each has two that differ only in case.
DATA = {"Meta": {"a": "1", "A": "2"}}
VALID = {
    SERVICE: {
        "Name": "web",
        "Port": 80,
        "Tags": ["a"],
        "Token": "t",
        "Weights": {"Passing": 2, "Warning": 1},
        "Check": {"TTL": "1h", "Timeout": "1s", "DeregisterCriticalServiceAfter": "9h"},
        "Checks": [{"TTL": "2h", "Notes": "second"}],
        **DATA,
    },
    CHECK: {"Name": "disk", "TTL": "1h", "Interval": "0s", "Notes": "n", "Shell": "sh"},
    CATALOG: NODE
    | {
        "Service": {"Service": "db", "Port": 5432, "CreateIndex": 1, **DATA},
        "Check": {"CheckID": "a", "Definition": {"Interval": "1s", "Timeout": "2s"}},
        "Checks": [{"CheckID": "b", "Interval": "1s", "Namespace": "default"}],
    },
}


@pytest.fixture(scope="module", name="server")
def start_server():
    with Site(1, PATIENT) as site:
        yield site.servers[0]


def register(server, path, body):
    code, _, text = server.request("PUT", path, body)
    return code, text.decode()


def http_check(server, **fields):
    url = "http://%s:%d/v1/status/leader" % server.endpoint()
    return {"Name": "probe", "HTTP": url, "Interval": "1s", **fields}


@pytest.mark.parametrize(
    "path, body, message",
    [
        (SERVICE, b'{"Name": "a", "Check": {"TTL": "1h"}, "Check": {}}', "duplicate object key"),
        (SERVICE, b'{"Name": "a"} {"Name": "b"}', "1:15: end of file expected"),
        (SERVICE, b'{"Name": "caf\xe9"}', "not UTF-8"),
        (SERVICE, '{"Name": "a"}'.encode("utf-16"), "UTF-16"),
        (SERVICE, {"Name": "a", "Port": 1, "port": 2}, "port is also given"),
        (SERVICE, {"Name": "a", "TaggedAddresses": {"lan": {"Port": 1, "port": 2}}}, "also given"),
        (
            SERVICE,
            {"Name": "a", "Check": TTL | {"CheckID": "c"}, "Checks": [{"CheckID": "c", "TTL": 9}]},
            "two checks have",
        ),
        (CHECK, TTL | {"Name": "a", "ServiceID": "web", "service_id": ""}, "also given"),
        (CHECK, {"Name": "a", "Args": ["a"], "ScriptArgs": ["b"]}, "also given"),
        (CATALOG, b'{"Node": "a", "Address": "127.0.0.1", "Node": "b"}', "duplicate object key"),
        (
            CATALOG,
            NODE | {"Checks": [{"CheckID": "c", "Status": "a", "status": "b"}]},
            "also given",
        ),
    ],
)
def test_a_registration_that_would_lose_a_part_is_rejected(server, path, body, message):
    code, text = register(server, path, body)
    assert code == 400 and message in text


@pytest.mark.parametrize(
    "fields",
    [
        {"Header": {"Authorization": ["Bearer secret\n"]}},
        {"Header": {"Authorization: Bearer secret": [""]}},
        {"Header": {"X Name": ["a"]}},
        {"Header": {"Host": ["a", "b"]}},
        {"Header": {"Content-Length": ["2"]}, "Body": "abc"},
        {"Header": {"Transfer-Encoding": ["chunked"]}},
        {"Method": "POST "},
    ],
)
def test_a_request_that_cannot_be_sent_is_rejected(server, fields):
    check = http_check(server, **fields)
    for path, body in ((CHECK, check), (SERVICE, {"Name": "a", "Checks": [TTL, check]})):
        code, text = register(server, path, body)
        assert code == 400 and "cannot be sent as it is written" in text and "secret" not in text


def test_the_headers_that_the_agent_sends_itself_may_be_repeated(server):
    header = {"Content-Length": ["0"], "Connection": ["keep-alive"], "Host": ["a", "a"]}
    assert register(server, CHECK, http_check(server, Header=header))[0] == 200
    wait_for("a result", lambda: server.get_json("/v1/agent/checks")["probe"]["Output"])
    assert server.get_json("/v1/agent/checks")["probe"]["Status"] == "passing"
    assert register(server, "/v1/agent/check/deregister/probe", None)[0] == 200


def test_such_a_header_in_a_file_or_a_saved_check_only_gets_a_warning(tmp_path):
    with Site(1, PATIENT) as site:
        server = site.servers[0]
        assert register(server, CHECK, http_check(server, Header={"X-Saved": ["a"]}))[0] == 200
        server.stop()
        (saved,) = (
            path for path in pathlib.Path(server.data_dir, "checks").iterdir() if path.is_file()
        )
        saved.write_text(saved.read_text().replace("X-Saved", "X Saved"))
        check = {"http": http_check(server)["HTTP"], "interval": "1s", "header": {"X": ["a\n"]}}
        server.extra["service"] = {"name": "web", "check": check}
        server.start()
        site.wait_leader()
        assert set(server.get_json("/v1/agent/checks")) == {"probe", "service:web"}
        for name in ("X", "X Saved"):
            wait_for("a warning", lambda name=name: f'header "{name}" cannot be' in server.log())
        (tmp_path / "web.json").write_text(
            json.dumps(
                {
                    "data_dir": str(tmp_path),
                    "bind_addr": "127.0.0.1",
                    "service": server.extra["service"],
                }
            )
        )
        done = server.cli("validate", str(tmp_path / "web.json"))
        assert done.returncode == 0 and "web.json:1:" in done.stderr and "cannot be" in done.stderr


def respell(rng, value):
    """Changes the case and order of the fields, and repeats some as null or with their value."""
    if isinstance(value, list):
        return [respell(rng, item) for item in value]
    if not isinstance(value, dict):
        return value
    fields = {}
    for name in rng.sample(list(value), len(value)):
        item = value[name] if name in DATA else respell(rng, value[name])
        if rng.random() < 0.2:
            fields[name.swapcase()] = rng.choice([None, item])
        fields[rng.choice([name, name.lower(), name.upper()])] = item
    return fields


def registered(server):
    checks = server.get_json("/v1/health/node/other")
    node = server.get_json("/v1/catalog/node/other")
    return [server.get_json("/v1/agent/" + name) for name in ("services", "checks")], checks, node


def test_a_respelled_registration_means_the_same(server):
    for path, body in VALID.items():
        assert register(server, path, body)[0] == 200
    clean = registered(server)
    assert {"service:web:1", "service:web:2", "disk"} == set(clean[0][1]) and len(clean[1]) == 2
    for seed in range(30):
        rng = random.Random(seed)
        path = rng.choice(list(VALID))
        text = json.dumps(respell(rng, VALID[path]), indent=rng.choice([None, 2, "\t"]))
        text = text.replace("\n", rng.choice(["\n", "\r\n"]))
        assert register(server, path, text.encode(rng.choice(["utf-8", "utf-8-sig"])))[0] == 200
        assert registered(server) == clean, text


def slots(value):
    """Yields each container in a document with each of its keys."""
    for key in value if isinstance(value, dict) else range(len(value)):
        yield value, key
        if isinstance(value[key], (dict, list)):
            yield from slots(value[key])


@pytest.mark.parametrize("path", VALID)
def test_no_value_of_another_type_is_accepted(server, path):
    body = copy.deepcopy(VALID[path])
    for container, key in list(slots(body)):
        right = container[key]
        for wrong in (True, "x", ["x"], {"x": "y"}):
            container[key] = wrong
            assert type(wrong) is type(right) or register(server, path, body)[0] == 400, body
        container[key] = right
