"""Makes the socket unit listen on the addresses that the agent's files configure."""
import pathlib
import re

from ansible.module_utils import proconsul
from ansible.module_utils.proconsul import Failure

# The name comes after override.conf, which `systemctl edit` writes, so this file has the last word.
DROP_IN = pathlib.Path("/etc/systemd/system/proconsul.socket.d/site.conf")
PACKAGED = [("http", "127.0.0.1", "8500"), ("dns", "127.0.0.1", "8600")]
HEADER = """# The Ansible role writes this file from the addresses in /etc/proconsul.d.
[Socket]
# The unit starts before the network does.
FreeBind=yes
BindIPv6Only=%s
ListenStream=
"""
LISTENER = re.compile(r"(?:http|dns) [0-9A-Fa-f.:]+ ([1-9][0-9]{0,4})")
UNPRIVILEGED_PORT_MIN = 1024


def check_listing(listing, settings):
    """Raises Failure unless root may open what `proconsul validate -addresses` has listed. The
    agent's user controls that output. systemd would create a socket at any path, and open any port,
    so a privileged port must also be in `settings`, which is the text of root's own files."""
    for line in listing.splitlines():
        listener = LISTENER.fullmatch(line)
        if not listener:
            raise Failure("The new files were not kept, because %r is not an IP listener." % line)
        setting = r'\b(?:http|dns)"?\s*[=:]\s*"?%s\b' % listener[1]
        if int(listener[1]) < UNPRIVILEGED_PORT_MIN and not re.search(setting, settings):
            raise Failure(
                "The new files were not kept, because the privileged port %s comes from a file "
                "that the agent's user can edit. Set it in the site directory." % listener[1]
            )


def drop_in_for(listing):
    """Returns the drop-in for the output of `proconsul validate -addresses`, or None if the
    package's unit fits. Raises Failure if the agent would be out of Patroni's reach."""
    listeners = [tuple(line.split()) for line in listing.splitlines()]
    if not any(("http", ip, "8500") in listeners for ip in ("127.0.0.1", "0.0.0.0", "::")):
        raise Failure(
            "The new files were not kept, because Patroni and the role need HTTP on "
            "127.0.0.1:8500. Add that address to client_addr or addresses.http."
        )
    if listeners == PACKAGED:
        return None
    # A socket on :: also takes IPv4, unless that has a socket of its own.
    ipv4_ports = {port for _, ip, port in listeners if ":" not in ip}
    ipv6_only = any(ip == "::" and port in ipv4_ports for _, ip, port in listeners)
    text = HEADER % ("ipv6-only" if ipv6_only else "both")
    for protocol, ip, port in listeners:
        address = ("[%s]:%s" if ":" in ip else "%s:%s") % (ip, port)
        text += "ListenStream=%s\n" % address
        if protocol == "dns":
            text += "ListenDatagram=%s\n" % address
    return text


def read():
    return DROP_IN.read_text("utf-8") if DROP_IN.exists() else None


def write(text):
    """Replaces the drop-in, or deletes it if `text` is None. Returns whether it has changed."""
    if text == read():
        return False
    proconsul.replace_file(DROP_IN, text, "root", 0o644)
    return True
