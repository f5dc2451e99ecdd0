"""Three ways to configure the agents of a patroni_site.Site."""
import base64
import os
import pathlib
import subprocess
import uuid

import yaml

from patroni_site import require

# These policies give Consul's tokens the permissions in docs/reference/site.md.
HOST_POLICY = """
node "%s" { policy = "write" }
service "patroni" { policy = "write" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
"""
PATRONI_POLICY = """
session "%s" { policy = "write" }
key_prefix "service/db/" { policy = "write" }
service "db" { policy = "write" }
"""


def unsecured(site, default_timing=False):
    """Gives either product the same minimal settings. Consul's default Raft timing is five times
    slower than the one that it recommends for production."""
    for host in site.hosts:
        host.agent_settings.update(
            node_name=host.name,
            bind_addr=host.address,
            data_dir=host.volume + "/data",
            disable_update_check=True,
            retry_join=[server.address for server in site.servers],
            retry_interval="1s",
        )
    for host in site.servers:
        host.agent_settings.update(server=True, bootstrap_expect=len(site.servers))
        if not default_timing:
            host.agent_settings["performance"] = {"raft_multiplier": 1}


def run_program(site, arguments):
    command = [site.binary, *arguments.split()]
    subprocess.run(command, cwd=site.directory, stdout=subprocess.DEVNULL, check=True)


def secured_proconsul(site):
    """Installs the files of `proconsul site create`, with only their paths changed."""

    def listed(hosts):
        return ",".join("%s=%s" % (host.name, host.address) for host in hosts)

    run_program(
        site,
        "site create -scope db -service patroni -server %s -database %s -app %s"
        % (listed(site.servers), listed(site.databases), listed([site.app])),
    )
    if site.second:
        run_program(site, "site add -scope second -database " + listed([site.second]))
    created = pathlib.Path(site.directory, "site")
    site.token = (created / "management.token").read_text().strip()
    site.socket_activation = True
    for host in site.hosts:
        files = created / "hosts" / host.name
        for path in [*files.glob("*.hcl"), *files.glob("*.pem")]:
            text = path.read_text().replace("/etc/proconsul.d", host.directory + "/conf")
            text = text.replace("/var/lib/proconsul", host.volume + "/data")
            host.write("conf/" + path.name, text)
        if host in (*site.databases, site.second):
            text = (files / ("patroni-%s.yml" % host.scope)).read_text()
            host.consul_settings = yaml.safe_load(text)["consul"]


def create_token(site, secret, rules):
    policy = {"Name": secret, "Rules": rules}
    require("a policy", lambda: site.request("/v1/acl/policy", "PUT", policy))
    site.request("/v1/acl/token", "PUT", {"SecretID": secret, "Policies": [{"Name": secret}]})


def secured_consul(site):
    """Gives Consul the equivalent of those files, and starts its servers to create the tokens."""
    unsecured(site, default_timing=True)
    run_program(site, "tls ca create")
    run_program(site, "tls cert create -server")
    for path in pathlib.Path(site.directory).glob("*.pem"):
        path.chmod(0o644)
    site.token, gossip_key = str(uuid.uuid4()), base64.b64encode(os.urandom(32)).decode()
    policies = {}
    for host in site.hosts:
        token = str(uuid.uuid4())
        policies[token] = HOST_POLICY % host.name
        host.agent_settings.update(
            encrypt=gossip_key,
            ca_file=site.directory + "/consul-agent-ca.pem",
            cert_file=site.directory + "/dc1-server-consul-0.pem",
            key_file=site.directory + "/dc1-server-consul-0-key.pem",
            verify_outgoing=True,
            verify_server_hostname=True,
            leave_on_terminate=False,  # Otherwise a restart would end Patroni's session.
            acl={"enabled": True, "default_policy": "deny", "tokens": {"default": token}},
        )
    for host in site.servers:
        host.agent_settings["acl"]["tokens"]["master"] = site.token
        host.agent_settings["verify_incoming_rpc"] = True
        host.agent_settings["autopilot"] = {"min_quorum": len(site.servers)}
    for host in site.databases:
        token = str(uuid.uuid4())
        policies[token] = PATRONI_POLICY % host.name
        host.consul_settings.update(token=token, service_check_interval="2s")
    site.start_agents(site.servers)
    for token, rules in policies.items():
        create_token(site, token, rules)
