"""Builds and starts the site of one seed: three or four servers, two client agents, and perhaps a
server in a second datacenter. All of them run the program under test."""
import base64
import os
import shutil

import yaml

from harness import ROOT, Site, acl, wait_for
from harness.agent import Agent, Sockets
from harness.topics import federation, shims, site_files

from . import settings
from .database import ImitatedDatabase
from .definitions import rules
from .names import GOSSIP_KEYS, HTTPS_PORT, LISTING, SCOPES, TOKENS
from .patroni import ImitatedMember

# The variants of the site. A seed can have several.
VARIANTS = "tls acl encrypt dc2 auto-encrypt generated".split()
VARIANTS += "tight-limits activation auto-reload statsd backups quiet cloud surplus trial".split()
VARIANTS += ["fence"]

ENVIRONMENT = {
    "ASAN_OPTIONS": "handle_abort=1:quarantine_size_mb=64",
    "TSAN_OPTIONS": "suppressions=%s/tests/tools/tsan.supp" % ROOT,
    # Without sanitizers, the C library at least overwrites all freed memory.
    "GLIBC_TUNABLES": "glibc.malloc.perturb=165:glibc.malloc.tcache_count=0",
}

COMMON = {
    "datacenter": "dc1",
    "primary_datacenter": "dc1",
    "enable_script_checks": True,
    "enable_local_script_checks": True,
    "session_ttl_min": "1s",
    "rejoin_after_leave": True,
    "retry_interval": "1s",
    "ui": True,
    "raft_snapshot_interval": "2s",  # The servers then compare their hashes every 5 s.
    "autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s"},
    "telemetry": {"prometheus_retention_time": "1m"},
}


def consistent(variants):
    """Returns the variants that are in effect. A generated site brings its own security."""
    if "generated" in variants:
        return set(variants) - {"dc2", "surplus"} | {"tls", "acl", "encrypt", "auto-encrypt"}
    return set(variants)


def add_site(swarm, stack, size, extra, **options):
    site = Site(size, extra, **options)
    stack.callback(site.close)
    swarm.sites.append(site)
    return site


def build_generated(swarm, stack):
    site = add_site(swarm, stack, 3, COMMON)
    databases = site_files.listed([site.add_agent(), site.add_agent()])
    path = site_files.create(site, "-database %s -scope %s" % (databases, ",".join(SCOPES)))
    swarm.management_token = site.token
    for name in ("operator.token", "monitoring.token"):
        swarm.tokens.append((path / name).read_text().strip())


def use_site_token(swarm, member):
    path = member.agent.config_dir / ("patroni-%s.yml" % member.scope)
    member.token = yaml.safe_load(path.read_text())["consul"]["token"]
    swarm.tokens.append(member.token)
    swarm.revocable.append(member.token.split(":")[-2])


def build_by_hand(swarm, stack):
    secure = bool(swarm.variants & {"tls", "auto-encrypt"})
    extra = COMMON | {"verify_incoming": None, "verify_server_hostname": None}
    extra |= {"verify_incoming_rpc": secure, "verify_outgoing": secure}
    if "acl" in swarm.variants:
        uses = "initial_management", "agent", "default", "replication"
        extra |= acl.settings(dict.fromkeys(uses, acl.MASTER), enable_token_replication=True)
    if "encrypt" in swarm.variants:
        extra["encrypt"] = GOSSIP_KEYS[0]
    site = add_site(swarm, stack, 3, extra, tls=True, prepare=federation.enable_wan)
    site.add_agent()
    site.add_agent()
    if "surplus" in swarm.variants:
        # bootstrap_expect stays 3, so the leader removes the first server that stops.
        site.add_server()
        for server in site.servers:
            server.extra["leave_on_terminate"] = True
    swarm.ca_path = site.dir + "/trusted"
    os.mkdir(swarm.ca_path)
    shutil.copy(site.ca.ca, swarm.ca_path)
    if "auto-encrypt" in swarm.variants:
        for server in site.servers:
            server.extra["auto_encrypt"] = {"allow_tls": True}
        for agent in site.agents:
            agent.extra["auto_encrypt"] = {"tls": True}
            agent.extra |= dict.fromkeys(("cert_file", "key_file", "verify_incoming_rpc"))
    if "dc2" in swarm.variants:
        extra = extra | {"datacenter": "dc2"}
        remote = add_site(swarm, stack, 0, extra, prepare=federation.enable_wan)
        remote.size = 1
        site.ca.run("proconsul tls cert create -server -dc dc2")
        files = {key: path.replace("dc1-", "dc2-") for key, path in site.ca.files("server").items()}
        joins = {"retry_join_wan": [server.address for server in site.servers]}
        remote.add_server(joins | files, "remote")


def configure(swarm, stack, agent):
    # The logs are outside the site's directory, so that they survive any end of the test.
    agent.log_path = str(swarm.directory / (agent.name + ".log"))
    agent.ports["https"] = HTTPS_PORT
    agent.extra["addresses"] = {"http": "%s unix://%s.http" % (agent.address, agent.data_dir)}
    agent.extra["dns_config"] = {"threads": 1 + agent.number % 2}
    agent.extra["pid_file"] = agent.data_dir + ".pid"
    if "cloud" in swarm.variants:
        addresses = " ".join(server.address for server in agent.site.servers)
        agent.extra["retry_join"] = ["exec=/bin/echo " + addresses]
        agent.extra["leave_on_terminate"] = agent.is_server
    if "statsd" in swarm.variants:
        agent.extra["telemetry"] = COMMON["telemetry"] | {"statsd_address": "a.example:8125"}
    agent.extra["auto_reload_config"] = "auto-reload" in swarm.variants
    agent.options["env"] = ENVIRONMENT | {"PROCONSUL_RELOAD_SOCKET": agent.data_dir + ".reload"}
    agent.options["env"]["PROCONSUL_BACKUP_DIRECTORY"] = agent.data_dir + "-default"
    if "activation" in swarm.variants and not agent.is_server:
        agent.sockets = Sockets(agent.address)
        stack.callback(agent.sockets.close)
    shims.preload_disk(agent)
    shims.set_disk(agent, swarm.disk)
    swarm.initial_config[agent] = agent.config() | agent.extra
    swarm.members_of[agent] = [ImitatedMember(swarm, agent, scope) for scope in SCOPES]
    if "generated" in swarm.variants and not agent.is_server:
        for member in swarm.members_of[agent]:
            use_site_token(swarm, member)
    if "fence" in swarm.variants:  # The harness has one fence for each host.
        member = swarm.members_of[agent][0]
        member.database = ImitatedDatabase(member, ENVIRONMENT)


def add_clone(swarm, agent):
    """Returns a stopped copy of a client agent at a new address. Its files must not be changing."""
    number = 201 + len(swarm.clones)
    clone = Agent(agent.site, agent.site.add_host("clone-%d" % number, number), number, False)
    clone.log_path = str(swarm.directory / (clone.name + ".log"))
    clone.config_dir = agent.config_dir
    clone.options["env"] = ENVIRONMENT
    clone.extra = swarm.initial_config[agent] | dict.fromkeys(("addresses", "pid_file"))
    clone.extra |= dict.fromkeys(("bind_addr", "advertise_addr", "client_addr"), clone.address)
    clone.extra["data_dir"] = shutil.copytree(agent.data_dir, clone.data_dir)
    swarm.clones.append(clone)
    return clone


def build(swarm, stack):
    """Creates the sites and their files, which `stack` removes. It starts no agent."""
    if "generated" in swarm.variants:
        build_generated(swarm, stack)
    else:
        build_by_hand(swarm, stack)
    swarm.outside = swarm.sites[0].address_of(200)
    swarm.agents = [agent for site in swarm.sites for agent in site.servers + site.agents]
    swarm.addresses = {agent.name: agent.address for agent in swarm.agents}
    if "trial" in swarm.variants:
        swarm.agents[0].extra["feature_level_max"] = swarm.dice.one(9, 10, 10)  # 9 counts as 10.
    for agent in swarm.agents:
        configure(swarm, stack, agent)


def start(swarm):
    """Starts all agents, and creates the tokens, keys and backup that the operations expect."""

    def insist(agent, method, path, body):
        return wait_for(path, lambda: [agent.call(method, path, body)])[0]

    for agent in swarm.agents:
        settings.write(swarm, agent, settings.harmless_settings(swarm, swarm.dice, agent))
        agent.start()
    for site in swarm.sites:
        site.wait_leader()
        site.settle()
    swarm.pools["server"].extend(server.node_id() for server in swarm.sites[0].servers)
    server = swarm.agents[0]
    if "acl" in swarm.variants:
        policy = insist(server, "PUT", "/v1/acl/policy", {"Name": "n1", "Rules": rules(swarm.dice)})
        swarm.pools["policyn1"].append(policy["ID"])
        for accessor, secret in TOKENS.items():
            token = {"AccessorID": accessor, "SecretID": secret, "Policies": [{"Name": "n1"}]}
            insist(server, "PUT", "/v1/acl/token", token)
    if "encrypt" in swarm.variants:
        for site in swarm.sites:
            for key in GOSSIP_KEYS[:2]:
                insist(site.servers[0], "POST", "/v1/operator/keyring", {"Key": key})
    value = base64.b64encode(bytes(200)).decode()
    keys = [{"Verb": "set", "Key": LISTING + str(i), "Value": value} for i in range(40)]
    for site in swarm.sites:
        insist(site.servers[0], "PUT", "/v1/txn", [{"KV": key} for key in keys])
    swarm.pools["snapshot"].append(server.request("GET", "/v1/snapshot")[2])
