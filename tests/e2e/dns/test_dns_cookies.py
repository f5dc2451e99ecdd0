"""A client that has received a DNS cookie from an address discards that address's responses without
one. These tests show that an agent relays no cookie, and that the remedies in
docs/how-to/dns-forwarding.md let PgBouncer with c-ares 1.34 resolve all of its databases."""
import contextlib
import os
import random
import re
import shutil
import socket

import dns.edns
import dns.message
import dns.query
import dns.rrset
import pytest

from harness import BINARY, DNS_PORT, ROOT, Site, run_program
from harness.database import DNSMASQ, PASSWORD, connect, start_dnsmasq
from harness.patroni import require
from harness.sandbox import online
from harness.sources import blocks
from harness.topics.deployment import Deployment, poll
from harness.topics.isolation import launch
from harness.topics.site_files import start_generated_pgbouncer

GUIDE = blocks("how-to/dns-forwarding.md")
COOKIE = 10
ZONE = "$TTL 300\n@ SOA reports root 1 60 60 60 60\n@ NS reports\nreports A %s\n"
BIND = """options {
    directory "%s"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; %s
};
controls { };
zone "example.test" { type primary; file "zone"; };
"""
SEARCH = "search example.test\noptions ndots:5\n"


def random_options(source):
    codes = source.choices([COOKIE, 65001, 65002], k=source.randrange(5))
    return [dns.edns.GenericOption(one, source.randbytes(source.choice([8, 24]))) for one in codes]


def without_cookies(message):
    return [option for option in message.options if option.otype != COOKIE]


def relay_over_udp(agent, recursor, query, respond):
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        client.sendto(query.to_wire(), (agent.address, DNS_PORT))
        wire, sender = recursor.recvfrom(4096)
        recursor.sendto(respond(dns.message.from_wire(wire)).to_wire(), sender)
        return dns.message.from_wire(client.recv(4096))


def relay_over_tcp(agent, recursor, query, respond):
    recursor.listen()
    with socket.create_connection((agent.address, DNS_PORT), 30) as client:
        dns.query.send_tcp(client, query)
        with recursor.accept()[0] as upstream:
            upstream.settimeout(30)
            dns.query.send_tcp(upstream, respond(dns.query.receive_tcp(upstream)[0]))
        return dns.query.receive_tcp(client)[0]


@pytest.mark.parametrize(
    "kind, relay", [(socket.SOCK_DGRAM, relay_over_udp), (socket.SOCK_STREAM, relay_over_tcp)]
)
def test_an_agent_relays_all_options_except_cookies(kind, relay):
    """The recursor also sends cookies that the query has not asked for."""
    source, responses = random.Random(1), []

    def respond(forwarded):
        assert list(forwarded.options) == without_cookies(query)
        response = dns.message.make_response(forwarded)
        response.use_edns(options=random_options(source))
        for section in source.sample(response.sections[1:], source.randrange(4)):
            section.append(dns.rrset.from_text("a.example.", 5, "IN", "CNAME", "b.example."))
        responses.append(response)
        return response

    with contextlib.ExitStack() as stack:
        recursor = stack.enter_context(socket.socket(type=kind))
        recursor.bind(("127.0.0.1", 0))
        recursor.settimeout(30)
        extra = {
            "recursors": ["%s:%d" % recursor.getsockname()],
            "dns_config": {"recursor_timeout": "30s"},
        }
        (agent,) = stack.enter_context(Site(1, extra)).servers
        for _ in range(100):
            query = dns.message.make_query("a.example", "A", options=random_options(source))
            received = relay(agent, recursor, query, respond)
            assert list(received.options) == without_cookies(responses[-1])
            assert received.sections == responses[-1].sections
        cookie = dns.edns.GenericOption(COOKIE, b"12345678")
        own = dns.message.make_query("consul.service.consul", "A", options=[cookie])
        assert not dns.query.udp(own, agent.address, 30, DNS_PORT).options


@pytest.fixture(name="c_ares", scope="module")
def recent_c_ares():
    """Returns the library to preload, or None if PgBouncer's own is recent enough."""
    version = run_program([os.environ.get("PGBOUNCER", "pgbouncer"), "--version"]).stdout
    if int(re.search(r"c-ares 1\.(\d+)", version)[1]) >= 34:
        return None
    directory = ROOT + "/build/c-ares"
    command = ["sh", ROOT + "/tests/tools/get_conda.sh", directory, directory, "c-ares=1.34"]
    with online():
        run_program(command, check=True, timeout=900)
    return directory + "/lib/libcares.so.2"


def apply_the_recipe(agent, search):
    """Returns the setting for PgBouncer."""
    (recursor,) = re.fullmatch(r'recursors = \["(.*)"\]\n', GUIDE["recursors"]).groups()
    agent.extra["recursors"] = [recursor]
    path = "/etc/pgbouncer/resolv.conf"
    return GUIDE["resolv_conf"].replace(path, agent.host.write("own.conf", GUIDE[path] + search))


def use_two_databases(job):
    """Uses a database whose name BIND serves. Returns whether the same PgBouncer then reaches the
    database at the primary's name."""
    site = Deployment(job, {}, servers=0)
    member, app, bind = site.databases[0], site.app.host, site.site.add_host("bind", 53)
    bind.write("zone", ZONE % member.address)
    config = bind.write("named.conf", BIND % (bind.directory, job.get("bind", "")))
    named = bind.start("named", "named", "-gn1", "-c", config)
    start_dnsmasq(app, DNSMASQ + "server=%s\n" % bind.address)
    settings = "[databases]\nreports = host=reports.example.test dbname=postgres\n"
    if job.get("recipe"):
        settings = apply_the_recipe(site.app, job.get("search", "")) + settings
    site.start_agents()
    member.start()
    require("BIND", lambda: " running\n" in named.log())
    require("the primary's name", lambda: site.resolve() == [member.host])
    if job["c_ares"]:
        app.environment["LD_PRELOAD"] = shutil.copy(job["c_ares"], app.directory)
    start_generated_pgbouncer(app, {"postgres": PASSWORD}, settings)
    require("the other database", lambda: connect(app, "127.0.0.1", port=6432, dbname="reports"))
    return bool(poll(lambda: connect(app, "127.0.0.1", port=6432), 30))


@pytest.mark.deep
@pytest.mark.parametrize(
    "setup, resolves",
    [
        pytest.param({}, False, id="no remedy"),
        pytest.param({"recipe": True}, True, id="recipe"),
        pytest.param({"recipe": True, "search": SEARCH}, True, id="recipe with a search domain"),
        pytest.param({"bind": "answer-cookie no;"}, True, id="BIND without cookies"),
    ],
)
def test_pgbouncer_resolves_the_primary_after_an_ordinary_name(c_ares, setup, resolves):
    assert launch(use_two_databases, {"binary": BINARY, "c_ares": c_ares, **setup}) is resolves
