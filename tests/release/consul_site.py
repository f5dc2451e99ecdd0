"""A Consul site as its users run it, and the steps of docs/how-to/migration.md.

The site has Consul's and Patroni's default timing, gossip encryption, TLS, and ACLs that deny by
default."""
import base64
import concurrent.futures
import contextlib
import os
import pathlib
import re
import subprocess
import threading
import time

from harness import BINARY, CONSUL, HTTP_PORT, Site, acl, blocks, run_program, setting_up, wait_for
from harness.acl import MASTER
from harness.logs import LOGS
from harness.patroni import SCOPE, PatroniCluster
from harness.tls import GOSSIP_KEY
from harness.topics.guides import lookup

HOST = "aaaaaaaa-0000-0000-0000-000000000002"  # the token of the agents and of Patroni
HOST_RULES = " ".join(
    '%s_prefix "" { policy = "write" }' % kind for kind in ("node", "service", "session", "key")
)
GUIDE = blocks("how-to/migration.md")


@contextlib.contextmanager
def repeating(action, pause_s):
    """Calls `action` repeatedly in a thread until the block ends. An exception in `action` is
    raised at that point."""

    def repeat():
        while not done.wait(pause_s):
            action()

    done = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
            thread.result()


class Writer:
    """Increments a counter with check-and-set. `longest` is the longest time between two
    acknowledged writes."""

    def __init__(self, agent):
        agent.store("count", "")
        self.agent, self.errors, self.last = agent, [], time.monotonic()
        self.longest = self.count = 0

    def write(self):
        try:
            entry = self.agent.get_json("/v1/kv/count")
            assert (
                entry and entry[0]["Flags"] >= self.count
            ), "the site was disturbed: write %d is lost: %r" % (self.count, entry)
            count = entry[0]["Flags"] + 1
            if self.agent.put("count", "", "?flags=%d&cas=%d" % (count, entry[0]["ModifyIndex"])):
                now = time.monotonic()
                self.count, self.longest, self.last = count, max(self.longest, now - self.last), now
        except (ValueError, OSError) as error:
            self.errors.append(str(error))

    @contextlib.contextmanager
    def running(self):
        """Writes throughout the block, and until a write that began after it has been
        acknowledged."""
        with repeating(self.write, 0.05):
            yield
            count = self.count
            wait_for("another write", lambda: self.count > count + 1, 60)


class ConsulSite:
    """`old` are the Consul servers, and `new` the Proconsul servers. `servers` are those that serve
    the site. The file `transcript` has the commands that were run. With `auto_encrypt`, the client
    agents get their certificates from the servers, and Patroni uses their HTTPS ports."""

    def __init__(self, size=3, datacenter="dc1", primary=None, auto_encrypt=False):
        tokens = {"agent": HOST, "default": HOST, "replication" if primary else "master": MASTER}
        extra = {
            "datacenter": datacenter,
            "primary_datacenter": "dc1",
            "encrypt": GOSSIP_KEY,
            "verify_incoming_rpc": True,
            "verify_outgoing": True,
            "verify_server_hostname": True,
            **acl.settings(tokens, enable_token_replication=bool(primary)),
        }
        # The servers cannot sync until __enter__() has created their token.
        self.site = site = Site(size, extra, CONSUL, settled=False)
        site.token, self.extra, self.agents = MASTER, site.extra, site.agents
        self.old, self.new, self.primary, self.group = list(site.servers), [], primary, None
        self.servers, self.auto_encrypt = self.old, auto_encrypt
        self.transcript = pathlib.Path(site.dir, "transcript.log")
        LOGS.paths.add(str(self.transcript))
        self.source = None  # Consul's leader
        self.key = GOSSIP_KEY  # the gossip key that is in use
        self.pki = primary.pki if primary else site.dir
        if primary:
            self.extra["retry_join_wan"] = [primary.old[0].address]
        else:
            run_program([CONSUL, "tls", "ca", "create"], cwd=self.pki, check=True)
        for kind in ("-server", "-client"):
            command = [CONSUL, "tls", "cert", "create", kind, "-dc", datacenter]
            run_program(command, cwd=self.pki, check=True)
        for server in self.old:
            server.extra = self.server_settings([one.address for one in self.old])

    def __enter__(self):
        with contextlib.ExitStack() as stack, setting_up():
            stack.enter_context(self.site)
            if not self.primary:
                for path, body in (
                    ("/v1/acl/policy", {"Name": "host", "Rules": HOST_RULES}),
                    ("/v1/acl/token", {"SecretID": HOST, "Policies": [{"Name": "host"}]}),
                ):
                    wait_for(path, lambda: self.old[0].call("PUT", path, body), 120)
            self.site.wait_members(120)
            stack.pop_all()
        return self

    def __exit__(self, kind, *_):
        self.site.close(failed=kind is not None)

    def certificate(self, kind):
        stem = "%s/%s-%s-consul-0" % (self.pki, self.extra["datacenter"], kind)
        return {
            "ca_file": self.pki + "/consul-agent-ca.pem",
            "cert_file": stem + ".pem",
            "key_file": stem + "-key.pem",
        }

    def server_settings(self, peers):
        defaults = dict.fromkeys(("performance", "autopilot", "ports"))
        if self.auto_encrypt:
            defaults["auto_encrypt"] = {"allow_tls": True}
        return defaults | self.certificate("server") | {"retry_join": peers}

    def start_agents(self, count, extra=None):
        settings = {**self.extra["acl"], "tokens": {"agent": HOST, "default": HOST}}
        for number in range(101, 101 + count):
            own = {**self.certificate("client"), "acl": settings, **(extra or {})}
            agent = self.site.add_agent(own, number=number)
            if self.auto_encrypt:
                agent.extra |= dict.fromkeys(("cert_file", "key_file", "verify_incoming_rpc"))
                agent.extra["auto_encrypt"] = {"tls": True, "ip_san": [agent.address]}
                agent.ports["https"] = 8501
            agent.start()
        with setting_up():
            for agent in self.agents:
                wait_for("its node", lambda: agent.get_json("/v1/health/node/" + agent.name), 120)
        return self.agents

    def root_ca(self):
        """Returns the active root CA of auto_encrypt in PEM format."""
        roots = self.servers[0].get_json("/v1/connect/ca/roots")["Roots"]
        return next(root["RootCert"] for root in roots if root["Active"])

    def start_patroni(self, agents, synchronous=False):
        """Starts one Patroni for each agent, and returns the primary, which is the first."""
        self.group = group = PatroniCluster(self.site, agents)
        for node in group.members:
            node.consul_settings["token"] = HOST
            del node.consul_settings["service_check_interval"]
            for name in ("ttl", "loop_wait", "retry_timeout"):
                del node.dcs_settings[name]
            node.dcs_settings["synchronous_mode"] = synchronous
            if self.auto_encrypt:
                node.use_https(node.host.write("agent-ca.pem", self.root_ca()))
        with setting_up():
            group.members[0].start()
            wait_for("the primary", lambda: self.locks(agents[0]).get("leader"), 240)
            for node in group.members[1:]:
                node.start()
            self.wait_patroni(agents[0])
            return group.wait_primary(60)

    def wait_patroni(self, agent):
        def passing():
            return len(agent.get_json("/v1/health/service/%s?passing" % SCOPE)) == len(
                self.group.members
            ) and self.locks(agent).get("leader")

        wait_for("all Patroni members", passing, 300)

    def locks(self, agent):
        return {
            one["Key"].rpartition("/")[2]: (one["Session"], one["LockIndex"])
            for one in agent.get_json("/v1/kv/service/?recurse") or []
            if "Session" in one
        }

    def lookup(self, datacenter=None):
        """Returns the addresses of the primary according to the last agent, "SERVFAIL", or None if
        that agent does not respond."""
        name = "master.%s.service.%s.consul" % (SCOPE, datacenter or self.extra["datacenter"])
        return lookup(self.agents[-1].address, name, 2)

    def rotate_key(self):
        old, self.key = self.key, base64.b64encode(os.urandom(32)).decode()
        for option in ("-install=" + self.key, "-use=" + self.key, "-remove=" + old):
            wait_for(
                option,
                lambda: self.shell("consul keyring " + option, (self.new or self.old)[0]).returncode
                == 0,
                60,
            )

    # --- the guide ---

    def command(self, script, host):
        """Returns the command that runs a script of the guide on a host, and its options. The
        command leads its own POSIX session and process group; see Host.start()."""
        script = re.sub(r"(?m)^(pro)?consul", lambda word: BINARY if word[1] else CONSUL, script)
        script = (
            script.replace("127.0.0.1", host.address)
            .replace("patronictl", "patronictl -c pg1/patroni.yml")
            .replace("/opt/consul", host.data_dir)
        )
        script = re.sub(r"\b10\.0\.0\.1\b", lambda _: self.source.address, script)
        env = {"CONSUL_HTTP_ADDR": "%s:%d" % (host.address, HTTP_PORT), "CONSUL_HTTP_TOKEN": MASTER}
        if "patronictl" in script:
            del env["CONSUL_HTTP_ADDR"]  # It would override Patroni's configuration.
        options = {"cwd": self.site.dir, "env": os.environ | env, "start_new_session": True}
        return ["sh", "-ec", script], options

    def shell(self, script, host):
        command, options = self.command(script, host)
        done = run_program(command, stderr=subprocess.STDOUT, timeout=240, **options)
        with self.transcript.open("a") as file:
            file.write("%s$ %s\n%s" % (host.name, command[-1].strip(), done.stdout))
        return done

    def run(self, name, host, guide=GUIDE):
        """Runs a block of the guide, which must succeed. Returns its output."""
        done = self.shell(guide[name], host)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def find_leader_and_key(self):
        """Follows "Before you begin". Sets `source` to Consul's leader, and returns the gossip
        key."""
        name = re.search(r"(?m)^(\S+) .* leader ", self.run("leader", self.old[0]))[1]
        self.source = next(one for one in self.old if one.name == name)
        (key,) = set(re.findall(r"(\S+=) \[", self.run("key", self.old[0])))
        return key

    def add_new_servers(self, key, numbers, *more):
        """Configures Proconsul's servers as step 1 says. `more` are further blocks of HCL."""
        tokens = {**self.extra["acl"]["tokens"], "initial_management": MASTER}
        tokens.pop("master", None)
        extra = {"acl": {**self.extra["acl"], "tokens": tokens}, "encrypt": key}
        extra |= self.server_settings([self.site.address_of(number) for number in numbers])
        self.new = [self.site.add_server(extra, number=number) for number in numbers]
        takeover = GUIDE["takeover.hcl"].replace("10.0.0.0/24", "127.0.0.0/8")
        for server in self.new:
            server.binary = BINARY
            server.arguments = [word for block in (takeover, *more) for word in ("-hcl", block)]

    def start_new_servers(self, *more):
        """Follows step 1."""
        self.add_new_servers(self.find_leader_and_key(), range(11, 11 + len(self.old)), *more)
        for server in self.new:
            server.start()
        wait_for(
            "a leader",
            lambda: " leader "
            in self.shell("proconsul operator raft list-peers", self.new[0]).stdout,
            120,
        )
        self.run("join", self.new[0])

    def remove_followers(self):
        """Follows steps 2 and 3."""
        while "Ready" not in (output := self.run("rehearse", self.new[0])):
            if failed := re.search("Next: run `(consul force-leave .*)`", output):
                assert self.shell(failed[1], self.source).returncode == 0
            else:
                leave = re.search(r"Next: run `consul leave` on (\S+)", output)
                assert leave, "the rehearsal asks for an unexpected step:\n" + output
                follower = next(one for one in self.old if one.name == leave[1])
                follower.process.expect_exit(0)
                self.run("shrink", follower)


def wait_cycles(sites, count):
    nodes = [node for site in sites for node in site.group.members]
    before = [node.log().count("INFO: no action") for node in nodes]
    wait_for(
        "Patroni's cycles",
        lambda: all(
            node.log().count("INFO: no action") >= one + count for node, one in zip(nodes, before)
        ),
        120,
    )


@contextlib.contextmanager
def same_primary(*sites):
    """Fails if the primary of a site moves, is demoted or is restarted in the block.

    Afterwards, each Patroni must be active, and the primary must have the lock and its name."""

    def state():
        return [
            (
                [node.name for node in site.group.primaries(30)],
                [node.postmaster() for node in site.group.members],
                re.findall("(?i).*demot.*", site.group.members[0].log()),
            )
            for site in sites
        ]

    before = state()
    try:
        yield
        # Four cycles of each Patroni last longer than a session that is not renewed.
        wait_cycles(sites, 4)
    finally:  # A step that fails after a failover must not hide the failover.
        after = state()
        assert after == before, "the primary was disturbed: %r became %r" % (before, after)
    for site in sites:
        primary = site.group.members[0]
        found = (
            site.agents[0].request("GET", "/v1/kv/service/%s/leader?raw" % SCOPE)[2].decode(),
            site.lookup(),
        )
        assert found == (
            primary.name,
            [primary.address],
        ), "the primary was disturbed: its lock and its name are %r" % (found,)


def same_name(*sites, tolerated=(None,)):
    """Fails if a lookup in the block has a result other than the primary's address or one of
    `tolerated`."""

    def look():
        for site in sites:
            found = site.lookup()
            assert found in ([site.group.members[0].address], *tolerated), (
                "the primary was disturbed: its name resolved to %r" % found
            )

    return repeating(look, 0.1)


@contextlib.contextmanager
def undisturbed(*sites):
    """Combines `same_primary` and `same_name`, and also fails if a lock or its session changes."""
    before = [site.locks(site.agents[0]) for site in sites]
    assert [len(locks) for locks in before] == [len(site.group.members) + 1 for site in sites]
    with same_name(*sites), same_primary(*sites):
        yield
    after = [site.locks(site.agents[0]) for site in sites]
    assert after == before, "the primary was disturbed: the locks %r became %r" % (before, after)


def migrate_under_patroni(switch=lambda site: site.run("switch", site.new[0])):
    """Migrates a site with a Patroni cluster, and checks that Patroni has not noticed. Returns the
    Writer that ran meanwhile."""
    with ConsulSite() as site:
        agents = site.start_agents(2)
        site.rotate_key()
        site.start_patroni(agents)
        writer = Writer(agents[0])
        with writer.running(), undisturbed(site):
            site.start_new_servers()
            site.remove_followers()
            switch(site)
            site.source.process.wait_exit(0)
        assert site.new[0].get_json("/v1/operator/takeover")["Phase"] == "switched"
        return writer
