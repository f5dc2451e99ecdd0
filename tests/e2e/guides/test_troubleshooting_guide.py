"""Runs the commands of "A host is missing from DNS" against each cause that the section lists.

The fixtures only cause the faults. The reader's part consists of the page's blocks alone, which
run in an empty environment, beside the site directory's monitoring.token."""
import os
import pathlib
import re
import subprocess

import pytest

from harness import BINARY, ROOT, Site, acl, wait_for
from harness.sources import blocks
from harness.topics.patroni_records import REPLICA, MemberRecords, healthy, wait_ties, write_check

PAGE = "how-to/trace-name.md"
BLOCKS = blocks(PAGE)
STEPS = ("ask-agent", "ask-status", "ask-checks", "ask-doctor")
# What docs/reference/site.md says that monitoring.token may read.
MONITORING = acl.READ_CATALOG + (
    ' agent_prefix "" { policy = "read" } session_prefix "" { policy = "read" }'
    ' key_prefix "service/" { policy = "read" } operator = "read"'
)
TOKENS = dict.fromkeys(("initial_management", "agent", "dns"), acl.MASTER)
CONFIG = acl.settings(TOKENS) | {"dns_config": {"only_passing": True}}
UNAVAILABLE = "HTTP GET http://10.0.0.3:8008/replica: 503 Service Unavailable Output: "
REFUSED = "dial tcp 10.0.0.3:8008: connect: connection refused"


def signs_of(step):
    """Returns the code spans before each colon in the list after a step's block."""
    text = pathlib.Path(ROOT, "docs", PAGE).read_text(encoding="utf-8")
    items = re.search(r"(?m)^ +- .*\n(.+\n)*", text.partition("```sh " + step)[2])[0]
    return re.findall("`([^`]+)`", "".join(re.findall(r"(?m)^ +- (.*?): ", items)))


class Reader:
    """Somebody on the host of `agent` who misses an address under TAG.SERVICE.service.consul."""

    def __init__(self, agent, scope, tag="replica", service=None, domain="consul"):
        self.agent = agent
        self.words = {
            "SCOPE": scope,
            "TAG.": tag + "." if tag else "",
            "SERVICE": service or scope,
            ".consul": "." + domain,
            "127.0.0.1:8500": "%s:%d" % agent.endpoint(),
            "127.0.0.1 -p 8600": "%s -p %d" % agent.endpoint("dns"),
        }

    def run(self, step):
        pattern = "|".join(map(re.escape, self.words))
        script = re.sub(pattern, lambda word: self.words[word[0]], BLOCKS["token"] + BLOCKS[step])
        env = {
            "PATH": "%s/bin:%s" % (self.agent.site.dir, os.defpath),
            "CONSUL_HTTP_ADDR": self.words["127.0.0.1:8500"],
        }
        done = subprocess.run(
            ["sh", "-c", "exec 2>&1\n" + script],
            cwd=self.agent.site.dir,
            env=env,
            stdout=subprocess.PIPE,
            text=True,
            timeout=120,
            check=False,
        )
        return done.stdout

    def wait_output(self, step, what, shows):
        def output():
            text = self.run(step)
            if not shows(text):
                raise ValueError(text)
            return text

        return wait_for("%s in the output of %s" % (what, step), output, 90, interval=0.5)

    def sees(self, step, sign):
        """Waits until the step prints `sign`, which its table must explain. Returns the output."""
        assert sign in signs_of(step)
        return self.wait_output(step, sign, lambda text: sign in " ".join(text.split()))

    def finds(self, address):
        self.wait_output("ask-agent", address, lambda text: address in text.split())

    def misses(self, address):
        """Waits until step 1 sends the reader on to step 2."""

        def lacks(text):
            return re.search("status: (NOERROR|NXDOMAIN)", text) and address not in text.split()

        self.wait_output("ask-agent", "no " + address, lacks)


def entry_of(node, listing):
    """Returns the lines that step 3 prints for a node."""
    return "".join(re.findall(r"(?m)^%s .*\n(?: .*\n)*" % node, listing))


def create_cluster(server, scope):
    """Creates a cluster with two current replicas, and returns pg1, pg2 and pg3."""
    primary, replica = healthy(server, scope, proconsul={"max_replica_lag": "1s"})
    member = MemberRecords(server, scope, 3)
    member.report("replica", **REPLICA)
    return primary, replica, member


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, CONFIG) as site:
        wait_ties(site.servers[0])
        directory = pathlib.Path(site.dir)
        (directory / "monitoring.token").write_text(acl.grant(site.servers[0], MONITORING) + "\n")
        (directory / "bin").mkdir()
        (directory / "bin/proconsul").symlink_to(BINARY)
        yield site


@pytest.fixture(name="server")
def first_server(site):
    return site.servers[0]


def test_the_section_has_no_other_block():
    text = pathlib.Path(ROOT, "docs", PAGE).read_text(encoding="utf-8")
    section = text.partition("## A host is missing from DNS\n")[2].partition("\n## ")[0]
    assert re.findall(r"```\w+ ?(.*)", section) == list(STEPS)


def test_a_healthy_cluster_shows_no_cause(server):
    _, _, member = create_cluster(server, "well")
    reader = Reader(server, "well")
    reader.finds(member.address)
    assert entry_of(member.node, reader.run("ask-checks")) == 'well-3 well/pg3 tags=["replica"]\n'
    output = reader.wait_output("ask-status", "the primary", lambda text: "Primary: pg1" in text)
    status = " ".join(output.split())
    assert not [sign for sign in signs_of("ask-status") if sign in status]


def test_a_lagging_replica(server):
    primary, current, member = create_cluster(server, "late")
    body = '{"state": "running", "role": "replica", "patroni": {"scope": "late", "name": "pg3"}}'
    member.write(
        "catalog/register",
        Node=member.node,
        SkipNodeUpdate=True,
        Service={"Service": "own", "Meta": {"patroni-readers": "none"}},
        Check={
            "Name": "own",
            "ServiceID": "own",
            "Status": "passing",
            "Output": "HTTP GET http://127.0.0.1:8008/replica: 200 OK Output: " + body,
        },
    )
    reader, of_own = Reader(server, "late"), Reader(server, "late", "", "own")
    reader.finds(member.address)
    of_own.finds(member.address)

    position = 2 * REPLICA["xlog_location"]
    current.report("replica", **REPLICA | {"xlog_location": position})
    primary.write("kv/service/late/status", optime=position)
    reader.misses(member.address)
    status = reader.sees("ask-status", "It is omitted for readers")
    assert "pg3 has not been current" in " ".join(status.split())
    assert "critical" not in reader.run("ask-checks"), "the checks alone do not show this cause"
    of_own.misses(member.address)
    of_own.sees("ask-checks", "_patroni_readers")


def test_a_member_without_the_lock(server):
    primary, _, member = create_cluster(server, "stale")
    member.register("primary")
    declared = {"patroni-leader-key": "service/stale/leader", "patroni-member": member.name}
    member.register("primary", Service="writer", ID="writer", Meta=declared)
    reader, of_own = Reader(server, "stale", "master"), Reader(server, "stale", "", "writer")
    reader.finds(primary.address)
    reader.misses(member.address)
    reader.sees("ask-status", "DNS omits that member")
    of_own.misses(member.address)
    of_own.sees("ask-checks", "_patroni_leader_lock")


def test_a_cluster_without_a_primary(server):
    primary, _, _ = create_cluster(server, "headless")
    primary.report("replica")
    primary.register("replica")
    server.call("DELETE", "/v1/kv/service/headless/leader")
    reader = Reader(server, "headless", "master")
    reader.sees("ask-agent", "NXDOMAIN")
    reader.sees("ask-status", "no-primary")


@pytest.mark.deep
def test_a_lost_registration(server):
    """The servers report the loss only after 15 s."""
    _, _, member = create_cluster(server, "lost")
    member.write("catalog/deregister", Node=member.node, ServiceID="lost/pg3")
    reader = Reader(server, "lost")
    reader.misses(member.address)
    reader.sees("ask-status", "make Patroni register again")
    listing = reader.run("ask-checks")
    assert entry_of("lost-2", listing) and not entry_of(member.node, listing)


@pytest.mark.parametrize(
    "scope, status, output, sign",
    [
        ("down", "critical", REFUSED, "critical"),
        ("tagged", "critical", UNAVAILABLE + '{"tags": {"noloadbalance": true}}', "noloadbalance"),
        ("warned", "warning", "429 Too Many Requests", "warning"),
    ],
    ids=["down", "tagged", "warned"],
)
def test_a_failing_check(server, scope, status, output, sign):
    _, _, member = create_cluster(server, scope)
    write_check(member, output, status)
    reader = Reader(server, scope)
    reader.misses(member.address)
    assert output in entry_of(member.node, reader.sees("ask-checks", sign))


def test_another_role(server):
    primary, _, _ = create_cluster(server, "standby")
    primary.report("standby_leader")
    primary.register("standby-leader")
    reader = Reader(server, "standby", "master")
    reader.sees("ask-agent", "NXDOMAIN")
    assert "standby-leader" in entry_of(primary.node, reader.sees("ask-checks", "tags="))


def test_maintenance_mode_and_a_failed_host(site, server):
    agent = site.start_agent()
    agent.call("PUT", "/v1/agent/service/register", {"Name": "pool"})
    reader = Reader(server, "", "", "pool")
    for sign, option in ("_node_maintenance", []), ("_service_maintenance", ["-service", "pool"]):
        reader.finds(agent.address)
        assert agent.cli("maint", "-enable", "-reason", "new disk", *option).returncode == 0
        reader.misses(agent.address)
        assert "new disk" in entry_of(agent.name, reader.sees("ask-checks", sign))
        assert agent.cli("maint", "-disable", *option).returncode == 0
    reader.finds(agent.address)

    agent.kill()
    Reader(agent, "", "", "pool").sees("ask-agent", "refused")
    reader.misses(agent.address)
    assert "critical serfHealth" in entry_of(agent.name, reader.sees("ask-checks", "serfHealth"))


def test_a_wrong_domain(server):
    Reader(server, "well", domain="example").sees("ask-agent", "REFUSED")


def test_an_agent_without_servers(site):
    config = {"retry_join": [], "performance": {"rpc_hold_timeout": "1s"}}
    agent = site.start_agent(config, settled=False)
    Reader(agent, "well").sees("ask-agent", "SERVFAIL")
    agent.stop()


def test_tokens_that_lack_a_permission(site, server):
    primary, _, _ = create_cluster(server, "denied")
    weak = acl.grant(server, 'node_prefix "" { policy = "read" }')
    service = {"name": "rejected", "token": weak}
    config = acl.settings(TOKENS | {"dns": weak}) | {"service": service}
    agent = site.start_agent(config, settled=False)
    reader = Reader(agent, "denied", "master")
    reader.misses(primary.address)
    reader.sees("ask-doctor", "dns-denied")
    Reader(agent, "", "", "rejected").misses(agent.address)
    reader.sees("ask-doctor", "registration-rejected")
    agent.stop()


def test_names_that_lead_to_no_address(server):
    alias = {"Service": "shop", "Tags": ["master"], "Address": "master.gone.service.consul"}
    entry = {"Node": "aliases", "Address": "127.0.0.1", "Service": alias}
    server.call("PUT", "/v1/catalog/register", entry)
    primary, _, _ = create_cluster(server, "named")
    primary.register("primary", Address="gone.node.consul")
    reader = Reader(server, "named", "master")
    reader.misses(primary.address)
    reader.sees("ask-doctor", "patroni-bare-cname")
    Reader(server, "", "master", "shop").sees("ask-doctor", "alias-unresolved")
