"""A Consul site as its users run it, and the steps of docs/how-to/migration.md.

The site has Consul's and Patroni's default timing, gossip encryption, TLS, and ACLs that deny by default."""
import base64
import contextlib
import json
import os
import re
import socket
import subprocess
import threading
import time

from cluster import BINARY, HTTP_PORT, Agent, Cluster, Server, blocks, wait_for
from patroni_nodes import SCOPE, Group, Node
from test_gossip import CONSUL, KEY

MASTER = "aaaaaaaa-0000-0000-0000-000000000001"
HOST = "aaaaaaaa-0000-0000-0000-000000000002"  # the token of the agents and of Patroni
HOST_RULES = " ".join('%s_prefix "" { policy = "write" }' % kind for kind in ("node", "service", "session", "key"))
GUIDE = blocks("how-to/migration.md")


class ConsulServer(Server):
    def config(self):
        config = {name: value for name, value in super().config().items() if name not in ("performance", "autopilot", "ports")}
        return {**config, **self.cluster.certificate("server"), "retry_join": [one.address for one in self.cluster.old]}


class ConsulAgent(Agent):
    def config(self):
        return {**super().config(), **self.cluster.certificate("client"), "acl": {**self.cluster.extra["acl"], "tokens": {"agent": HOST, "default": HOST}}}


class NewServer(ConsulServer):
    """A Proconsul server that is configured as step 1 says."""

    def __init__(self, cluster, number, key):
        super().__init__(cluster, number)
        self.key, self.blocks = key, [GUIDE["takeover.hcl"].replace("10.0.0.0/24", "127.0.0.0/8")]

    def config(self):
        config = super().config()
        acl = {**config["acl"], "tokens": {**config["acl"]["tokens"], "initial_management": MASTER}}
        acl["tokens"].pop("master", None)
        return {**config, "acl": acl, "encrypt": self.key, "retry_join": [one.gossip_address() for one in self.cluster.new]}

    def gossip_address(self):
        return self.address

    def command(self, path):
        return [BINARY, "agent", "-config-file", path, *(word for block in self.blocks for word in ("-hcl", block))]


class Patroni(Node):
    def config(self):
        config = super().config()
        config["consul"] = {"host": config["consul"]["host"], "register_service": True, "token": HOST}
        for name in ("ttl", "loop_wait", "retry_timeout", "synchronous_mode"):
            del config["bootstrap"]["dcs"][name]
        config["bootstrap"]["initdb"].append("no-sync")
        return config


class Writer(threading.Thread):
    """Increments a counter with check-and-set. `longest` is the longest time between two acknowledged writes."""

    def __init__(self, agent):
        super().__init__(daemon=True)
        self.agent, self.longest, self.count, self.lost, self.errors, self.over = agent, 0, 0, 0, [], False
        agent.store("count", "")
        self.start()

    def run(self):
        last = time.monotonic()
        while not self.over:
            time.sleep(0.05)
            try:
                entry = self.agent.get_json("/v1/kv/count")[0]
                self.lost += entry["Flags"] < self.count
                if self.agent.put("count", "", "?flags=%d&cas=%d" % (entry["Flags"] + 1, entry["ModifyIndex"])):
                    self.count, self.longest, last = entry["Flags"] + 1, max(self.longest, time.monotonic() - last), time.monotonic()
            except (ValueError, OSError) as error:
                self.errors.append(str(error))

    def stop(self):
        count = self.count
        wait_for("another write", lambda: self.count > count, 60)
        self.over = True
        self.join()


def tunnel(listener, target, delay_s):
    """Passes the connections to `listener` on to `target()`, and delays everything that they send."""
    def carry(source, sink, delay):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                time.sleep(delay)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
    while True:
        near = listener.accept()[0]
        with contextlib.suppress(ConnectionError):
            far = socket.create_connection(target())
            for ends in (near, far, delay_s), (far, near, 0):
                threading.Thread(target=carry, args=ends, daemon=True).start()


class Site(Cluster):
    """`old` are the Consul servers, `new` the Proconsul servers, and `transcript` has the commands that were run."""

    def __init__(self, size=3, datacenter="dc1", primary=None):
        tokens = {"agent": HOST, "default": HOST, **({"replication": MASTER} if primary else {"master": MASTER})}
        super().__init__(size, {"datacenter": datacenter, "primary_datacenter": "dc1", "encrypt": KEY, "verify_incoming_rpc": True, "verify_outgoing": True,
                                "verify_server_hostname": True,
                                "acl": {"enabled": True, "default_policy": "deny", "enable_token_replication": bool(primary), "tokens": tokens}},
                         CONSUL, server_class=ConsulServer)
        self.token, self.old, self.new, self.group, self.transcript, self.primary = MASTER, list(self.servers), [], None, "", primary
        self.source = self.entrance = None  # Consul's leader, and the address of a tunnel to its HTTP port
        self.pki = primary.pki if primary else self.dir
        if primary:
            self.extra["retry_join_wan"] = [primary.old[0].address]
        for words in ["ca create"] * (not primary) + ["cert create -%s -dc %s" % (kind, datacenter) for kind in ("server", "client")]:
            subprocess.run([CONSUL, "tls", *words.split()], cwd=self.pki, capture_output=True, check=True)

    def certificate(self, kind):
        stem = "%s/%s-%s-consul-0" % (self.pki, self.extra["datacenter"], kind)
        return {"ca_file": self.pki + "/consul-agent-ca.pem", "cert_file": stem + ".pem", "key_file": stem + "-key.pem"}

    def start(self):
        super().start()
        if not self.primary:
            for path, body in (("policy", {"Name": "host", "Rules": HOST_RULES}), ("token", {"SecretID": HOST, "Policies": [{"Name": "host"}]})):
                wait_for("the " + path, lambda: self.old[0].request("PUT", "/v1/acl/" + path, json.dumps(body))[0] == 200, 120)
        self.wait_members(120)

    def close(self, failed=False):
        if self.group:
            self.group.close(failed)
        self.servers = self.old + self.new
        super().close(failed)
        if failed:
            print(self.transcript)

    def start_agents(self, count):
        self.agents = [ConsulAgent(self, 100 + number) for number in range(1, count + 1)]
        for agent in self.agents:
            agent.start()
        for agent in self.agents:
            wait_for("its node", lambda: agent.get_json("/v1/health/node/" + agent.name), 120)
        return self.agents

    def start_patroni(self, agents):
        """Starts one Patroni for each agent, and returns the primary, which is the first."""
        self.group = group = Group(self, agents)
        group.nodes = [Patroni(group, number + 1, agent) for number, agent in enumerate(agents)]
        group.nodes[0].start()
        wait_for("the primary", lambda: self.locks(agents[0]).get("leader"), 240)
        for node in group.nodes[1:]:
            node.start()
        self.wait_patroni(agents[0])
        return group.wait_primary(60)

    def wait_patroni(self, agent):
        def passing():
            return len(agent.get_json("/v1/health/service/%s?passing" % SCOPE)) == len(self.group.nodes) and self.locks(agent).get("leader")
        wait_for("all Patroni members", passing, 300)

    def locks(self, agent):
        return {one["Key"].rpartition("/")[2]: (one["Session"], one["LockIndex"]) for one in agent.get_json("/v1/kv/service/?recurse") or [] if "Session" in one}

    def rotate_key(self):
        key = base64.b64encode(os.urandom(32)).decode()
        for option in ("-install=" + key, "-use=" + key, "-remove=" + KEY):
            wait_for(option, lambda: self.shell("consul keyring " + option, self.old[0]).returncode == 0, 60)

    def register_services(self, count):
        for number in range(count):
            body = {"Node": "external", "Address": "192.0.2.1", "Service": {"Service": "s%d" % number}}
            assert self.old[0].request("PUT", "/v1/catalog/register", json.dumps(body))[0] == 200

    def open_tunnel(self, delay_s):
        self.entrance = self.network + "200:8500"
        listener = socket.create_server((self.network + "200", HTTP_PORT))
        threading.Thread(target=tunnel, args=(listener, lambda: (self.source.address, HTTP_PORT), delay_s), daemon=True).start()

    # --- the guide ---

    def spawn(self, script, host):
        script = re.sub(r"(?m)^(pro)?consul", lambda word: BINARY if word[1] else CONSUL, script)
        script = script.replace("10.0.0.1:8500", self.entrance or "10.0.0.1:8500")
        script = script.replace("127.0.0.1", host.address).replace("patronictl", "patronictl -c pg1.yml")
        script = re.sub(r"\b10\.0\.0\.1\b", lambda _: self.source.address, script)
        self.transcript += "%s$ %s\n" % (host.name, script.strip())
        return subprocess.Popen(["sh", "-ec", script], cwd=self.dir, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True,
                                env={**os.environ, "CONSUL_HTTP_ADDR": "%s:%d" % (host.address, HTTP_PORT), "CONSUL_HTTP_TOKEN": MASTER})

    def shell(self, script, host):
        process = self.spawn(script, host)
        process.output = process.communicate(timeout=240)[0]
        self.transcript += process.output
        return process

    def run(self, name, host):
        """Runs a block of the guide, which must succeed. Returns its output."""
        done = self.shell(GUIDE[name], host)
        assert done.returncode == 0, done.output
        return done.output

    def find_leader_and_key(self):
        """Follows "Before you begin". Sets `source` to Consul's leader, and returns the gossip key."""
        name = re.search(r"(?m)^(\S+) .* leader ", self.run("leader", self.old[0]))[1]
        self.source = next(one for one in self.old if one.name == name)
        key, = set(re.findall(r"(\S+=) \[", self.run("key", self.old[0])))
        return key

    def start_new_servers(self):
        """Follows step 1."""
        key = self.find_leader_and_key()
        self.new = [NewServer(self, 11 + number, key) for number in range(self.size)]
        for server in self.new:
            server.start()
        wait_for("a leader", lambda: " leader " in self.shell("proconsul operator raft list-peers", self.new[0]).output, 120)
        self.run("join", self.new[0])

    def remove_followers(self, rehearsal="rehearse", host=None):
        """Follows steps 2 and 3."""
        while "Ready" not in (output := self.run(rehearsal, host or self.new[0])):
            if failed := re.search("Next: run `(consul force-leave .*)`", output):
                assert self.shell(failed[1], self.source).returncode == 0
            else:
                name = re.search(r"Next: run `consul leave` on (\S+)", output)[1]
                self.run("shrink", next(one for one in self.old if one.name == name))


def migrate_under_patroni(switch=lambda site: site.run("switch", site.new[0]), services=0, delay_ms=0):
    """Migrates a site with a Patroni cluster, and checks that Patroni has not noticed. Returns the Writer that ran meanwhile."""
    with Site() as site:
        agents = site.start_agents(2)
        site.rotate_key()
        site.register_services(services)
        if delay_ms:
            site.open_tunnel(delay_ms / 1000)
        primary = site.start_patroni(agents)
        held, postmaster, writer = site.locks(agents[0]), primary.postmaster(), Writer(agents[0])
        site.start_new_servers()
        site.remove_followers()
        switch(site)
        site.source.process.wait(60)
        # Four cycles of each Patroni last longer than a session that is not renewed.
        cycles = [node.log().count("no action") for node in site.group.nodes]
        wait_for("Patroni's cycles", lambda: all(node.log().count("no action") >= count + 4 for node, count in zip(site.group.nodes, cycles)), 120)
        writer.stop()
        assert site.new[0].get_json("/v1/operator/takeover")["Phase"] == "switched"
        assert (site.locks(agents[0]), site.group.primaries(30), primary.postmaster(), writer.lost) == (held, [primary], postmaster, 0)
        assert not re.search("(?i)demot", primary.log()) and len(held) == 3
        assert site.group.resolve(server=agents[1]) == [primary.address]
        return writer
