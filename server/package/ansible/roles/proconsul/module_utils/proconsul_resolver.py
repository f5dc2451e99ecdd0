"""Makes the host's resolver send the domain `consul` to the agent, and all other names where it
has sent them before."""
import os
import re
import socket
import time

from ansible.module_utils.proconsul import Failure
from ansible.module_utils.proconsul_path import read

RESOLV_CONF = "/etc/resolv.conf"
ORIGINAL = RESOLV_CONF + ".before-proconsul"
HEADER = "# Written by the Ansible role of Proconsul.\n"
LOOKUP_ATTEMPTS = 3

DNSMASQ, DNSMASQ_ADDRESS = "dnsmasq", "127.0.0.1"
DNSMASQ_CONF, DNSMASQ_UPSTREAM = "/etc/dnsmasq.d/proconsul", "/etc/dnsmasq.d/proconsul-upstream"
DHCLIENT_HOOK = "/etc/dhcp/dhclient-enter-hooks.d/proconsul"
NETWORK_MANAGER_CONF = "/etc/NetworkManager/conf.d/proconsul.conf"

RESOLVED_ADDRESS = "127.0.0.53"
RESOLVED_STUB = "/run/systemd/resolve/stub-resolv.conf"
RESOLVED_UPLINK = "/run/systemd/resolve/resolv.conf"  # This file bypasses systemd-resolved.
INTERFACE_UNIT = "proconsul-dns.service"
INTERFACE_UNIT_FILE = "/etc/systemd/system/" + INTERFACE_UNIT
INTERFACE_UNIT_TEXT = """
# systemd-resolved expects the same answers from all servers in resolved.conf, so the agent needs an
# interface of its own. The interface carries no traffic. It needs an address to count as usable.
[Unit]
Description=Route of the domain consul from systemd-resolved to Proconsul
After=systemd-resolved.service
PartOf=systemd-resolved.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link add proconsul0 up type veth peer name proconsul1
ExecStart=ip link set proconsul1 up
ExecStart=ip address add 169.254.86.1/32 scope global dev proconsul0
ExecStart=resolvectl default-route proconsul0 no
ExecStart=resolvectl dnssec proconsul0 no
ExecStart=resolvectl dnsovertls proconsul0 no
ExecStart=resolvectl domain proconsul0 ~consul
ExecStart=resolvectl dns proconsul0 127.0.0.1:8600
ExecStopPost=-ip link delete proconsul0

[Install]
WantedBy=systemd-resolved.service
"""

# The results of a lookup, from the worst to the best.
NO_RESPONSE, NO_SUCH_NAME, FOUND = range(3)


def resolv_conf(keyword):
    """Returns the values of a setting in /etc/resolv.conf."""
    lines = re.findall(r"(?m)^(?:%s)[ \t]+([^#;\n]*)" % keyword, read(RESOLV_CONF) or "")
    return " ".join(lines).split()


def look_up(name):
    try:
        socket.getaddrinfo(name.encode(), None)
    except socket.gaierror as error:
        if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA):
            return NO_SUCH_NAME
        return NO_RESPONSE
    return FOUND


class Change:
    """A change of the resolver `unit` that can be undone. A host that needs no change makes no
    lookups."""

    def __init__(self, system, unit):
        self.system, self.unit = system, unit
        self.was_enabled, self.was_active = system.is_enabled(unit), system.is_active(unit)
        self.results = {}  # for each ordinary name, from before the change
        self.restorers = []

    def begin(self):
        """Looks up the ordinary names. A host without access to the Internet may know none of
        them, but the response that a name does not exist also shows a working server."""
        if self.results or self.system.module.check_mode:
            return
        names = self.system.module.params["ordinary_names"] + resolv_conf("search|domain")
        names = [name.rstrip(".") + "." for name in names if name != "."] + [socket.gethostname()]
        self.results = {name: look_up(name) for name in names}

    def protect(self, path):
        self.begin()
        self.restorers.append(self.system.save(path))

    def write(self, path, text, unit=None):
        if read(path) != text:
            self.protect(path)
            self.system.write(path, text, unit)

    def start(self):
        """Makes the resolver run with its present files."""
        if self.system.is_unapplied(self.unit):
            self.begin()
        self.system.apply(self.unit, "restart")
        self.system.start(self.unit)

    def check(self):
        """Raises Failure if an ordinary name has a worse result than before."""
        for name, result in self.results.items():
            for _ in range(LOOKUP_ATTEMPTS):
                if look_up(name) >= result:
                    break
                time.sleep(1)
            else:
                raise Failure("the ordinary name %s no longer resolves" % name)

    def undo(self):
        """Restores the files and the state of the unit. An installed package stays."""
        if not self.restorers:
            return
        # These commands fail if the change has not got as far as installing the unit.
        attempt = self.system.module.run_command
        attempt(["systemctl", "stop", self.unit])
        attempt(["systemctl", "reset-failed", self.unit])
        if not self.was_enabled:
            attempt(["systemctl", "disable", self.unit])
        for restore in reversed(self.restorers):
            restore()
        self.system.run("systemctl", "daemon-reload")
        if self.was_active:
            self.system.run("systemctl", "start", self.unit)


def keep_original(change):
    """Keeps the first /etc/resolv.conf for an uninstallation."""
    if not os.path.lexists(ORIGINAL) and change.system.record("changed: " + ORIGINAL):
        change.protect(ORIGINAL)
        change.system.run("cp", "--no-dereference", RESOLV_CONF, ORIGINAL)


def use_dnsmasq(change, settings):
    # The package starts dnsmasq, which without these settings would listen on all addresses.
    change.write(DNSMASQ_CONF, settings, DNSMASQ)
    change.system.install(DNSMASQ)
    change.start()
    # The program resolvconf, if the host has it, has now made the remaining changes itself.
    servers = [address for address in resolv_conf("nameserver") if address != DNSMASQ_ADDRESS]
    if not servers:
        return
    # The C library also tries its servers in order. A later one may not know the internal names.
    upstream = "strict-order\n" + "".join("server=%s\n" % address for address in servers)
    change.write(DNSMASQ_UPSTREAM, HEADER + upstream, DNSMASQ)
    change.start()
    keep_original(change)
    kept = re.findall(r"(?m)^(?:search|domain|options|sortlist)\b.*", read(RESOLV_CONF))
    lines = ["nameserver " + DNSMASQ_ADDRESS] + kept
    change.write(RESOLV_CONF, HEADER + "\n".join(lines) + "\n")


def defend_resolv_conf(system):
    """Keeps dhclient and NetworkManager from replacing /etc/resolv.conf."""
    if os.path.isdir(os.path.dirname(DHCLIENT_HOOK)):
        system.write(DHCLIENT_HOOK, HEADER + "make_resolv_conf() { :; }\n")
    if os.path.isdir(os.path.dirname(NETWORK_MANAGER_CONF)):
        system.write(NETWORK_MANAGER_CONF, HEADER + "[main]\ndns=none\n", "NetworkManager")
        system.apply("NetworkManager", "reload")


def bypasses_resolved():
    return os.path.realpath(RESOLV_CONF) == RESOLVED_UPLINK


def use_resolved(change):
    system = change.system
    change.write(INTERFACE_UNIT_FILE, HEADER + INTERFACE_UNIT_TEXT, INTERFACE_UNIT)
    if system.is_unapplied(INTERFACE_UNIT) and not system.module.check_mode:
        system.run("systemctl", "daemon-reload")
    change.start()
    if bypasses_resolved():
        keep_original(change)
        change.protect(RESOLV_CONF)
        system.link(RESOLV_CONF, RESOLVED_STUB)


def set_up(system, dnsmasq_settings):
    """Sets up systemd-resolved if the host uses it, and otherwise dnsmasq. If that fails, it undoes
    the change and raises Failure."""
    servers = resolv_conf("nameserver")
    resolved = RESOLVED_ADDRESS in servers or bypasses_resolved()
    change = Change(system, INTERFACE_UNIT if resolved else DNSMASQ)
    try:
        if resolved:
            use_resolved(change)
        else:
            use_dnsmasq(change, dnsmasq_settings)
        change.check()
    except (Failure, OSError) as error:
        failure = "Failed to set up name resolution with %s: %s." % (change.unit, error)
        try:
            change.undo()
        except (Failure, OSError) as second:
            raise Failure("%s The undo also failed: %s. Check %s." % (failure, second, RESOLV_CONF))
        raise Failure(failure + " The host has its previous settings.")
    if not resolved and os.path.exists(DNSMASQ_UPSTREAM):
        defend_resolv_conf(system)
    if resolv_conf("nameserver") != servers:
        system.module.warn(
            "%s has changed. Restart the programs that were already running and read it only once, "
            "such as PgBouncer." % RESOLV_CONF
        )
