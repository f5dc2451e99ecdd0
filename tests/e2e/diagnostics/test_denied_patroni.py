"""Tests that doctor names the permission that Patroni's token lacks."""
import pytest

from harness import Site, wait_for
from harness.acl import grant
from harness.patroni import SCOPE, PatroniCluster
from harness.topics.doctor import acl, run_doctor

PATRONI = {"User-Agent": "Patroni/4.0.6 Python"}
NEEDED = {"session": "write", "key": "write", "service": "write"}


@pytest.fixture(name="agent")
def start_agent():
    with Site(1, acl()) as site:
        yield site.start_agent()


def rules(levels):
    return "".join('%s_prefix "" { policy = "%s" }\n' % rule for rule in levels.items())


def denials(agent, token=None):
    found = run_doctor(agent, token=token)["Findings"]
    return [one["Summary"] for one in found if one["Code"] == "patroni-denied"]


def test_the_permission_is_named_and_its_resource_only_to_those_who_may_read_it(agent):
    weak = grant(agent, 'operator = "read"\n' + rules({"node": "read"}))
    start = "Requests that Patroni sends to the agent on " + agent.name
    for path, body, lack, name in [
        ("session/create", "{}", 'session:write on "%s"' % agent.name, ""),
        ("catalog/register", '{"Node": "n", "Address": "10.0.0.1"}', 'node:write on "n"', ""),
        ("kv/service/shop/leader", "", "key:write", ' on "service/shop/leader"'),
        ("agent/service/register", '{"Name": "shop"}', "service:write", ' on "shop"'),
    ]:
        code, _, text = agent.request("PUT", "/v1/" + path, body, token=weak, headers=PATRONI)
        assert code == 403 and lack.split()[0] in text.decode().removeprefix("Permission denied: ")
        summary = "%s with a token that lacks %s%%s are denied." % (start, lack)
        assert summary % name in denials(agent)
        assert summary % "" in denials(agent, weak)
        assert all("lacks" in one and "shop" not in one for one in denials(agent, weak))
    for token, words in (("", " without a token"), ("unknown", "")):
        assert agent.request("PUT", "/v1/kv/a", token=token, headers=PATRONI)[0] == 403
        assert start + words + " are denied." in denials(agent)
    path = "/v1/kv/%22" + "%c3%a4" * 200  # The name is cut off within a character.
    assert agent.request("PUT", path, token=weak, headers=PATRONI)[0] == 403
    output = agent.cli("doctor", "-settle=0s").stdout
    assert "key:write" in output


@pytest.mark.deep
@pytest.mark.parametrize("level", ["read", "deny"])
@pytest.mark.parametrize("resource", NEEDED)
def test_real_patroni_lacks_one_permission(agent, resource, level):
    member = PatroniCluster(agent.site, [agent], pgbouncer=False).members[0]
    member.consul_settings["token"] = grant(agent, rules(NEEDED | {resource: level}))
    member.start()
    name = {"session": agent.name, "key": "service/" + SCOPE, "service": SCOPE}[resource]
    for summary in wait_for("the finding", lambda: denials(agent), 120):
        assert 'lacks %s:write on "%s' % (resource, name) in summary


@pytest.mark.deep
def test_real_patroni_needs_no_permission_on_its_node(agent):
    cluster = PatroniCluster(agent.site, [agent], pgbouncer=False)
    cluster.members[0].consul_settings["token"] = grant(agent, rules(NEEDED))
    cluster.members[0].start()
    wait_for("its service", lambda: agent.get_json("/v1/health/service/%s?passing" % SCOPE), 120)
    assert denials(agent) == []
