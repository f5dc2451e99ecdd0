"""Gives the agents of a Deployment TLS and ACLs, for Proconsul or for Consul."""
import base64
import os
import pathlib
import re
import uuid

import yaml

from harness import acl
from harness.agent import Agent
from harness.patroni import Member, require
from harness.process import run_program
from harness.site import Site
from harness.sources import is_proconsul
from harness.topics.deployment import Deployment

# Consul's configurations in the comparisons, and their descriptions. By default, autopilot removes
# a failed server, which ends the sessions on that host. min_quorum prevents that.
MIN_QUORUM = "consul"
CONSULS = {MIN_QUORUM: "with `min_quorum`", "consul-defaults": "without `min_quorum`"}

# These policies give Consul's tokens the permissions in docs/reference/site.md.
HOST_POLICY = """
node "%s" { policy = "write" }
service "patroni" { policy = "write" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
"""
PATRONI_POLICY = """
session "%s" { policy = "write" }
key_prefix "service/%s/" { policy = "write" }
service "%s" { policy = "write" }
"""


def run_binary(site: Site, arguments: str) -> None:
    run_program([site.binary, *arguments.split()], cwd=site.dir, check=True)


def listed(*hosts: Agent | Member) -> str:
    return ",".join("%s=%s" % (host.name, host.address) for host in hosts)


def secured_proconsul(deployment: Deployment) -> None:
    """Installs the files of `proconsul site create`, with only their paths changed."""
    site = deployment.site
    arguments = "site create -scope db -service patroni -server %s -database %s -app %s"
    hosts = (listed(*site.servers), listed(*deployment.databases), listed(deployment.app))
    run_binary(site, arguments % hosts)
    if deployment.second:
        run_binary(site, "site add -scope second -database " + listed(deployment.second))
    created = pathlib.Path(site.dir, "site")
    site.token = (created / "management.token").read_text().strip()
    deployment.socket_activation = True
    for host, agent in deployment.agents.items():
        files = created / "hosts" / host.name
        agent.config_dir = host.directory + "/conf"
        for path in [*files.glob("*.hcl"), *files.glob("*.pem")]:
            text = path.read_text().replace("/etc/proconsul.d", agent.config_dir)
            host.write("conf/" + path.name, text.replace("/var/lib/proconsul", agent.data_dir))
        if member := deployment.members.get(host):
            text = (files / ("patroni-%s.yml" % member.scope)).read_text()
            member.consul_settings = yaml.safe_load(text)["consul"]


def create_token(server: Agent, secret: str, rules: str) -> None:
    policy = {"Name": secret, "Rules": rules}
    require("a policy", lambda: server.call("PUT", "/v1/acl/policy", policy))
    server.call("PUT", "/v1/acl/token", {"SecretID": secret, "Policies": [{"Name": secret}]})


def secured_consul(deployment: Deployment, configuration: str) -> None:
    """Gives Consul the equivalent of those files, and starts its servers to create the tokens.
    `configuration` is one of CONSULS."""
    site = deployment.site
    run_binary(site, "tls ca create")
    run_binary(site, "tls cert create -server")
    for path in pathlib.Path(site.dir).glob("*.pem"):
        path.chmod(0o644)
    site.token = str(uuid.uuid4())
    site.extra.update(
        encrypt=base64.b64encode(os.urandom(32)).decode(),
        ca_file=site.dir + "/consul-agent-ca.pem",
        cert_file=site.dir + "/dc1-server-consul-0.pem",
        key_file=site.dir + "/dc1-server-consul-0-key.pem",
        verify_outgoing=True,
        verify_server_hostname=True,
        leave_on_terminate=False,  # Otherwise a restart would end Patroni's session.
    )
    policies = {}
    for agent in deployment.agents.values():
        token = str(uuid.uuid4())
        policies[token] = HOST_POLICY % agent.name
        agent.extra |= acl.settings({"default": token})
    for server in site.servers:
        server.extra["acl"]["tokens"]["master"] = site.token
        server.extra["verify_incoming_rpc"] = True
        if configuration == MIN_QUORUM:
            server.extra["autopilot"] = {"min_quorum": len(site.servers)}
    for member in deployment.members.values():
        token = str(uuid.uuid4())
        policies[token] = PATRONI_POLICY % (member.name, member.scope, member.scope)
        member.consul_settings.update(token=token, service_check_interval="2s")
    deployment.start_agents(site.servers)
    for token, rules in policies.items():
        create_token(site.servers[0], token, rules)


def streaming_agent(deployment: Deployment, consul: str) -> None:
    """Makes the application host's agent the program `consul`, which answers DNS from
    subscriptions. Call it after one of the functions above."""
    site, agent = deployment.site, deployment.app
    agent.binary = deployment.install(consul)
    agent.extra["dns_config"] = {"use_cache": True}
    if not is_proconsul(site.binary):
        return
    # Consul rejects some of the generated keys. With auto_encrypt, it could not start in an outage.
    files = pathlib.Path(site.dir, "site", "hosts", agent.name)
    generated = "".join(path.read_text() for path in files.glob("*.hcl"))
    values = dict(re.findall(r'(\w+) += "(.*)"', generated))
    run_binary(site, "tls cert create -client -ca site/ca.pem -key site/ca-key.pem")
    for key, name in (("cert_file", "0.pem"), ("key_file", "0-key.pem")):
        text = pathlib.Path(site.dir, "dc1-client-consul-" + name).read_text()
        agent.extra[key] = agent.host.write("conf/" + name, text)
    agent.config_dir = None
    agent.extra |= acl.settings({"default": values["agent"]}) | {
        "encrypt": values["encrypt"],
        "ca_file": agent.host.directory + "/conf/ca.pem",
        "verify_outgoing": True,
        "verify_server_hostname": True,
        "leave_on_terminate": False,
    }
