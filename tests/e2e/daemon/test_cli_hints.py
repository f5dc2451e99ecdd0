"""Tests the hints about a missing or weak token, the exit status of a monitor, and the
completion of the names of clusters."""
import json
import os
import re
import socket
import urllib.parse

import pytest

from harness import BINARY, Site, run_program, wait_for
from harness.acl import MASTER, grant, settings
from harness.topics.doctor import pair

LISTINGS = [
    ("kv get -recurse", ""),
    ("kv get -keys service/", ""),
    ("kv export", "[]\n"),
    ("session list", "ID  Node  Name  TTL  Behavior\n"),
    ("catalog nodes", ""),
    ("catalog services", ""),
    ("watch -type=nodes", "[]\n"),
    ("watch -type=keyprefix -prefix=service/", "null\n"),
]


@pytest.fixture(name="agent", scope="module")
def start_agent():
    with Site(1, acl=True) as site:
        pair(site.servers[0], "shop")
        yield site.start_agent()


def run(endpoint, line, token="", **variables):
    variables |= {"CONSUL_HTTP_ADDR": "%s:%d" % endpoint, "CONSUL_HTTP_TOKEN": token}
    return run_program(line.split(), executable=BINARY, env=os.environ | variables, timeout=20)


def complete(endpoint, line, token=MASTER):
    done = run(endpoint, "proconsul", token, COMP_LINE="proconsul " + line)
    assert (done.returncode, done.stderr) == (0, "")
    return sorted(done.stdout.splitlines())


@pytest.mark.parametrize("command, output", LISTINGS)
def test_an_empty_listing_without_a_token_gets_a_hint(agent, command, output):
    done = run(agent.endpoint(), "proconsul " + command)
    assert (done.returncode, done.stdout) == (0, output)
    assert "no ACL token" in done.stderr and "monitoring.token" in done.stderr


def test_there_is_no_hint_with_a_token_or_under_consuls_name_or_if_all_is_allowed(agent):
    assert run(agent.endpoint(), "proconsul kv get -recurse none/", MASTER).stderr == ""
    assert run(agent.endpoint(), "consul kv get -recurse").stderr == ""
    for config in ({}, settings(enabled=False), settings(default_policy="allow")):
        with Site(1, config) as site:
            for command, _ in LISTINGS:
                assert run(site.servers[0].endpoint(), "proconsul " + command).stderr == ""


def rules_for(access):
    """Returns the rules of a generated site's monitoring.token or operator.token."""
    named = {"agent": "", "node": "", "service": "", "session": "", "key": "service/"}
    rules = ['%s_prefix "%s" { policy = "%s" }' % (*one, access) for one in named.items()]
    return "\n".join(
        rules + ['operator = "%s"' % access] + ['keyring = "write"'] * (access != "read")
    )


@pytest.mark.parametrize(
    "command",
    [
        "lock jobs/nightly true",
        "event -name=deploy",
        "info",
        "kv put service/shop/note x",
        "maint -disable",
        "operator autopilot set-config -max-trailing-logs=250",
        "operator raft list-peers",
        "snapshot save -append-filename=dc DIRECTORY/backup.snap",
    ],
)
def test_a_denial_names_the_permission_and_a_token_that_can_do_the_whole_command(
    agent, command, tmp_path
):
    line = "proconsul " + command.replace("DIRECTORY", str(tmp_path))
    tokens = {"monitoring": rules_for("read"), "operator": rules_for("write")}
    done = run(agent.endpoint(), line, grant(agent, 'key "unrelated" { policy = "read" }'))
    assert re.search(r"Permission denied: (the token lacks|Missing) \w+:\w+", done.stderr)
    name = re.search(r"-token-file with (\w+)\.token", done.stderr)[1]
    done = run(agent.endpoint(), line, grant(agent, tokens[name]) if name in tokens else MASTER)
    assert done.returncode == 0, done.stderr


def test_a_denial_reveals_no_name_that_the_request_lacks(agent):
    service = {"ID": "id", "Name": "hidden", "Check": {"CheckID": "check", "TTL": "1h"}}
    agent.call("PUT", "/v1/agent/service/register", service)
    wait_for("the service", lambda: agent.get_json("/v1/catalog/service/hidden"))
    session = agent.create_session()
    query = agent.call("POST", "/v1/query", {"Name": "hidden", "Service": {"Service": "a"}})["ID"]
    weak = grant(agent, 'key "a" { policy = "write" }')
    for method, path, body, lacks in [
        ("PUT", "kv/b", "", 'the token lacks key:write on "b"'),
        (
            "DELETE",
            "kv/a?recurse",
            None,
            'the token lacks key:write on some keys that start with "a"',
        ),
        ("GET", "agent/self", None, "the token lacks agent:read"),
        ("GET", "acl/tokens", None, "the token lacks acl:read"),
        ("PUT", "session/destroy/" + session, "hidden", "the token lacks session:write"),
        ("DELETE", "query/" + query, None, "the token lacks query:write"),
        ("GET", "agent/service/id?guess=hidden", None, "the token lacks service:read"),
        ("PUT", "agent/service/deregister/id", None, "Missing service:write"),
        ("PUT", "agent/check/pass/check", None, "Missing service:write"),
        (
            "PUT",
            "catalog/deregister",
            {"Node": agent.name, "ServiceID": "id"},
            "the token lacks service:write",
        ),
    ]:
        code, _, text = agent.request(method, "/v1/" + path, body, token=weak)
        assert (code, text.decode()) == (403, "Permission denied: " + lacks)
        assert b"lacks" not in agent.request(method, "/v1/" + path, body, token="")[2]
        assert agent.request(method, "/v1/" + path, body, token="unknown")[2] != text
    operations = [{"KV": {"Verb": "set", "Key": key}} for key in "ab"]
    errors = json.loads(agent.request("PUT", "/v1/txn", operations, token=weak)[2])["Errors"]
    assert errors == [{"OpIndex": 1, "What": 'Permission denied: the token lacks key:write on "b"'}]


@pytest.mark.parametrize("command", ["status", "doctor", "operator patroni status"])
def test_a_monitor_that_has_checked_nothing_exits_with_3(agent, command):
    for words in "-unknown", "-format=xml", "one two", "-token-file=/missing", "-http-addr=x://":
        assert run(agent.endpoint(), "proconsul %s %s" % (command, words)).returncode == 3, words
    assert run(agent.endpoint(), "proconsul " + command, "unknown").returncode == 3
    assert run(agent.endpoint(), "proconsul " + command, CONSUL_HTTP_SSL="yes").returncode == 3
    assert run(agent.endpoint(), "proconsul explain -unknown").returncode == 1


def test_completion_offers_only_the_plain_names_of_clusters(agent):
    hostile = ["s$(id)", "s`id`", "s;id", "s b", "s*", "s>f", "s'", "-token"]
    many = ["c%02d" % number for number in range(50)]  # The status then has two pages.
    member = '{"conn_url": "postgres://10.0.0.1/postgres", "role": "master", "state": "running"}'
    for name in ["stock", *hostile, *many]:
        prefix = "service/" + urllib.parse.quote(name)
        query = "?acquire=" + agent.create_session(Name=name + "-a", Behavior="delete")
        assert agent.put(prefix + "/members/a", member, query)
        assert agent.put(prefix + "/leader", "a", query)
    count = len(hostile + many) + 2
    wait_for("the clusters", lambda: agent.get_json("/v1/operator/status")["ClusterCount"] == count)
    for line, expected in {
        "status ": [*many, "shop", "stock"],
        "explain -verbose  st": ["stock"],
        "operator patroni dismiss sh": ["shop"],
        "status -for": ["-format"],
    }.items():
        # An overloaded agent can miss the completion's time limit.
        assert wait_for(line, lambda line=line: complete(agent.endpoint(), line)) == expected
    for line in ("status shop s", "explain node s", "kv get s"):
        assert complete(agent.endpoint(), line) == []
    assert complete(agent.endpoint(), "status ", token="") == []


def test_completion_is_silent_if_the_agent_is_down_or_hangs():
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        assert complete(port.getsockname(), "status ") == []
        port.listen()
        assert complete(port.getsockname(), "status ") == []
