"""Records the files that other programs have applied, which the agent may not read. `proconsul site
status` compares the record with the site directory. See docs/reference/site-status.md."""
import hashlib
import os
import time
from typing import Dict, Optional

from ansible.module_utils import (
    proconsul_fence,
    proconsul_path,
    proconsul_patroni,
    proconsul_pgbouncer,
    proconsul_resolver,
)
from ansible.module_utils.proconsul import CONFIG_DIR
from ansible.module_utils.proconsul_path import read
from ansible.module_utils.proconsul_system import MARK, System


def _patroni_path(system: System, name: str, text: str) -> Optional[str]:
    kind, _, scope = os.path.splitext(name)[0].partition("-")
    if kind == "config":
        # The role adapts this file, so its content differs from `text`.
        member = proconsul_patroni.Member(system.module.params, scope)
        return member.whole if member.is_ours else None
    if kind == "patroni":
        path = proconsul_patroni.Member(system.module.params, scope).part
    elif kind == "fence":
        path = proconsul_fence.PATH % scope
    else:
        path = os.path.join(proconsul_patroni.TLS_DIR, name)
    return path if read(path) in (text, MARK + text) else None


def _has_restarted(system: System, unit: str, path: str) -> bool:
    started_s = int(system.show(unit, "ActiveEnterTimestampMonotonic") or 0) / 1e6
    return time.time() - (time.monotonic() - started_s) > os.stat(path).st_mtime


def _application_path(system: System, name: str, text: str) -> Optional[str]:
    path = {
        "database-ca.pem": proconsul_pgbouncer.CA,
        "dnsmasq.conf": proconsul_resolver.DNSMASQ_CONF,
        "pgbouncer.ini": proconsul_pgbouncer.INI,
        "pgbouncer-dns.conf": proconsul_pgbouncer.DROP_IN,
    }.get(name)
    if path is None or read(path) != text:
        # The users are merged into a list, and systemd-resolved takes the place of dnsmasq.
        return name if name in ("pgbouncer-users.txt", "dnsmasq.conf") else None
    if path == proconsul_pgbouncer.DROP_IN:
        return path if _has_restarted(system, proconsul_pgbouncer.PGBOUNCER, path) else None
    return path


def write(system: System, files: Dict[str, str]) -> None:
    """Call it once the programs have applied `files`. Raises Failure or OSError."""
    of_patroni = bool(system.module.params["patroni_dir"])
    record = CONFIG_DIR / "installed" / ("patroni.sha256" if of_patroni else "applications.sha256")
    find = _patroni_path if of_patroni else _application_path
    text, changed_ns = "", 0
    for name, content in sorted(files.items()):
        path = find(system, name, content)
        if path:
            checksum = hashlib.sha256(content.encode("utf-8", "surrogateescape")).hexdigest()
            text += "%s  %s\n" % (checksum, path)
        if path and os.path.isabs(path):
            changed_ns = max(changed_ns, os.stat(path).st_ctime_ns)
    if text and (read(record) != text or os.stat(record).st_mtime_ns < changed_ns):
        proconsul_path.write(record, text, "root", 0o644)
    elif not text and of_patroni:
        proconsul_path.remove(record)
