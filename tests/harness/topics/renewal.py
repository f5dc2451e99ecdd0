"""A site whose certificates renew themselves, and whose clocks a test can move by years."""
import datetime
import math
import pathlib
import re
import socket
import ssl
from typing import Any

from cryptography import x509

from harness.agent import PATIENT, SERVER_PORT, Agent
from harness.process import run_program
from harness.site import Site
from harness.sources import BINARY
from harness.tls import GOSSIP_KEY
from harness.topics.shims import clock_days, preload_clock, set_clock
from harness.waiting import wait_for

CaFiles = tuple[pathlib.Path, pathlib.Path]  # the certificates and the key


def create_ca(directory: pathlib.Path, *options: str) -> CaFiles:
    directory.mkdir()
    command = [BINARY, "tls", "ca", "create", "-common-name", directory.name, *options]
    run_program(command, cwd=directory, check=True)
    return directory / "consul-agent-ca.pem", directory / "consul-agent-ca-key.pem"


def renewing_site(size: int, ca: CaFiles, agent_days: int = 365, **more: Any) -> Site:
    """Returns a site with the settings of docs/how-to/by-hand.md."""
    extra = {
        "encrypt": GOSSIP_KEY,
        "verify_incoming": True,
        "verify_server_hostname": True,
        "connect": {"ca_config": {"leaf_cert_ttl": "%dh" % (agent_days * 24)}},
    }
    site = Site(size, PATIENT | extra | more, prepare=preload_clock)
    use_ca(site, *ca)
    return site


def use_ca(site: Site, certificates: pathlib.Path, key: pathlib.Path) -> None:
    site.extra["ca_file"] = str(certificates)
    site.extra["auto_encrypt"] = {"allow_tls": True, "ca_key_file": str(key)}


def enroll_agent(site: Site, **extra: Any) -> Agent:
    """Starts a client agent, and waits until it works with a certificate from the servers."""
    agent = site.start_agent({"auto_encrypt": {"tls": True}, **extra})
    agent.store("ready", "")
    return agent


def set_clocks(site: Site, days: float) -> None:
    for host in site.servers + site.agents:
        set_clock(host, days)


def restart(host: Agent) -> None:
    """Kills an agent, and waits until it works again. Its connections are all new."""
    host.kill()
    host.start()
    host.store("restarted", host.name)


def renewals(host: Agent) -> int:
    return len(re.findall("received a certificate|issued a new certificate", host.log()))


def states(server: Agent) -> list[str]:
    """Returns the states of the server port's certificate and CA."""
    server.gauge("tls.faults")  # This makes the server look at them now.
    own = next(one for one in server.get_json("/v1/operator/vitals") if one["Name"] == server.name)
    return [one["State"] for one in own["Certificates"]]


def certificate_of(server: Agent) -> x509.Certificate:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with socket.create_connection((server.address, SERVER_PORT), 20) as plain:
        plain.sendall(b"\7")
        with context.wrap_socket(plain) as connection:
            return x509.load_der_x509_certificate(connection.getpeercert(True))


def days_left(server: Agent) -> float:
    left = certificate_of(server).not_valid_after - datetime.datetime.utcnow()
    return left.days - clock_days(server)


class Lock:
    """A lock that is held through `agent`, as Patroni holds its leader key."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.session = agent.create_session(TTL="120s", Checks=[])
        assert agent.put("leader", "", "?acquire=" + self.session)

    def check(self) -> None:
        assert self.agent.request("PUT", "/v1/session/renew/" + self.session)[0] == 200
        assert self.agent.get_json("/v1/kv/leader")[0]["Session"] == self.session


def run_for_three_years(site: Site, step_days: int, steps_between_restarts: int) -> None:
    """Each step is so long that both agents renew. One server and one agent are off for a while."""
    holder, other = enroll_agent(site), enroll_agent(site)
    lock, absent = Lock(holder), (site.servers[2], other)
    steps = math.ceil(3 * 365 / step_days)
    leaves, returns = steps // 2, steps // 2 + math.ceil(31 / step_days)
    for step in range(1, steps + 1):
        counts = {agent: renewals(agent) for agent in site.agents if agent.alive()}
        set_clocks(site, step * step_days)
        wait_for(
            "the agents' renewals",
            lambda: all(renewals(agent) > count for agent, count in counts.items()),
        )
        wait_for(
            "the servers' renewals", lambda: all(days_left(server) > 180 for server in site.live())
        )
        if step == leaves:
            for host in absent:
                host.kill()
        elif step == returns:
            for host in absent:
                restart(host)
        elif step % steps_between_restarts == 0 and not leaves < step < returns:
            # The other servers must accept it with what they have renewed.
            restart(site.servers[0])
        lock.check()
    assert site.servers[1].log().count("---- started") == 1 and renewals(site.servers[1]) > 3
    wait_for(
        "no faults",
        lambda: all(host.gauge("tls.faults") == 0 for host in site.servers + site.agents),
    )
