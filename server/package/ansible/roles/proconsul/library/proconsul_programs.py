#!/usr/bin/python
"""Sets up the programs that use the agent, and then checks that they can. `files` maps the names of
the host's generated files to their contents. The module handles a program only if it gets its file.

A failed check undoes nothing, because its cause is usually not on this host."""
import ipaddress
import re
import signal
import socket
import urllib.parse

from ansible.module_utils import (
    proconsul,
    proconsul_patroni,
    proconsul_pgbouncer,
    proconsul_record,
    proconsul_resolver,
)
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import Failure, NotReady
from ansible.module_utils.proconsul_system import System

SERVERS_NAME = "consul.service.consul"


def check_token(module, scope, settings):
    """The leader must let Patroni's token read the leader key, which need not exist yet."""
    path = "/v1/kv/%s?consistent" % urllib.parse.quote(proconsul_patroni.leader_key(settings))
    try:
        proconsul.get(module, path, token=proconsul_patroni.setting(settings, "token"))
    except NotReady as error:
        if error.status == 403:
            raise Failure(
                "The servers reject Patroni's token for %s: %s. Run `proconsul site rotate tokens` "
                "and the playbook." % (scope, error)
            )
        if error.status != 404:
            raise NotReady("Failed to check Patroni's token for %s: %s" % (scope, error))
    return "Patroni's token for %s works." % scope


def primary_addresses(module, name):
    """Returns the addresses that the servers have for a name such as master.shop.service.consul."""
    tag, service = name.split(".")[0], ".".join(name.split(".")[1:-2])
    instances = proconsul.get(module, "/v1/health/service/%s?consistent&tag=%s" % (service, tag))
    return [
        instance["Service"]["Address"] or instance["Node"]["Address"]
        for instance in instances
        if all(check["Status"] != "critical" for check in instance["Checks"])
    ]


def is_address(text):
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def resolve(name):
    """Returns the addresses that the system's resolver finds, or raises NotReady."""
    try:
        return sorted({found[4][0] for found in socket.getaddrinfo(name, None)})
    except OSError as error:
        raise NotReady("The system's resolver does not find %s: %s" % (name, error.strerror))


def check_name(module, name):
    """The system's resolver must find the primary, or the servers if there is no primary."""
    expected = primary_addresses(module, name)
    if not expected:
        resolve(SERVERS_NAME)
        return "%s resolves. The servers have no primary for %s." % (SERVERS_NAME, name)
    found = resolve(name)
    # Only the agent may be able to resolve an address that is a host name.
    if all(map(is_address, expected)):
        if set(map(ipaddress.ip_address, expected)).isdisjoint(map(ipaddress.ip_address, found)):
            raise NotReady(
                "The system's resolver finds %s at %s, but the primary is at %s"
                % (name, ", ".join(found), ", ".join(expected))
            )
    return "%s resolves to %s." % (name, ", ".join(found))


def main():
    module = AnsibleModule(
        {
            "files": {"required": True, "type": "dict", "no_log": True},
            "patroni_dir": {"required": True},
            "patroni_unit": {"required": True},
            "patroni_instances": {"required": True, "type": "list", "elements": "str"},
            "links_patroni": {"required": True, "type": "bool"},
            "replaces_pgbouncer": {"required": True, "type": "bool"},
            "foreign_scopes": {"required": True, "type": "list", "elements": "str"},
            "ordinary_names": {"required": True, "type": "list", "elements": "str"},
            "token": {"required": True, "no_log": True},
            "timeout": {"required": True, "type": "int"},
        },
        supports_check_mode=True,
    )
    # A lost connection must not end the module between a change and its undo.
    signal.signal(signal.SIGHUP, lambda number, frame: None)
    system, files, checked = System(module), module.params["files"], []
    patroni = {
        re.sub(r"^patroni-|\.yml$", "", name): text
        for name, text in files.items()
        if name.startswith("patroni-")
    }
    try:
        if module.params["patroni_dir"]:
            proconsul_patroni.set_up(system, patroni, files)
        if "pgbouncer.ini" in files and not module.params["replaces_pgbouncer"]:
            proconsul_pgbouncer.check_not_foreign(system)
        # PgBouncer reads /etc/resolv.conf when it starts.
        if "dnsmasq.conf" in files:
            proconsul_resolver.set_up(system, files["dnsmasq.conf"])
        if "pgbouncer.ini" in files:
            proconsul_pgbouncer.set_up(system, files)
        if not module.check_mode:
            proconsul_record.write(system, files)
            for scope, settings in sorted(patroni.items()):
                checked.append(proconsul.wait(module, check_token, scope, settings))
            for name in files.get("primary-names", "").split():
                checked.append(proconsul.wait(module, check_name, name))
    except NotReady as error:
        module.fail_json(msg="%s. The check has undone nothing." % error, **system.result())
    except (Failure, OSError) as error:
        module.fail_json(msg=str(error), changed=bool(system.changes))
    module.exit_json(**system.result(), checked=checked, pooling="pgbouncer.ini" in files)


if __name__ == "__main__":
    main()
