"""Makes the socket unit listen on the addresses that the agent's files configure."""
import pathlib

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
    DROP_IN.parent.mkdir(parents=True, exist_ok=True)
    proconsul.replace_file(DROP_IN, text, "root", 0o644)
    return True
