"""Tests what differs on RHEL and its relatives, with stand-ins on Debian."""
import socket

import pytest

from harness import PATIENT, Process, Site, wait_for
from harness.tls import CertificateAuthority
from harness.topics.backups import backups, scheduled, status
from harness.topics.platforms import (
    RHEL_8,
    RHEL_9_BUNDLE,
    RHEL_10_BUNDLE,
    with_trust_store_of_rhel_10,
)
from harness.topics.site_files import succeed

# An application host with PGDG's package, whose user can write only to /run/pgbouncer. The user
# nobody stands for it. $0 is the owner of userlist.txt.
PGBOUNCER_HOST = """
mount -t tmpfs none /run
install -d -o nobody -m 0700 /run/pgbouncer
mount -t tmpfs -o mode=0755 none /etc/pgbouncer
install -m 0644 site/hosts/app/pgbouncer.ini site/hosts/app/database-ca.pem /etc/pgbouncer/
echo '"app" "secret"' | install -o "$0" -m 0600 /dev/stdin /etc/pgbouncer/userlist.txt
cd /
exec setpriv --reuid nobody --regid nogroup --clear-groups "${PGBOUNCER:-pgbouncer}" \\
    /etc/pgbouncer/pgbouncer.ini
"""


def first_result(server, check):
    server.call("PUT", "/v1/agent/check/register", {"Name": "one", "Interval": "1s", **check})
    wait_for("a result", lambda: server.get_json("/v1/agent/checks")["one"]["Output"], 60)
    return server.get_json("/v1/agent/checks")["one"]


def test_backups_and_script_checks_need_only_the_system_calls_of_rhel_8(tmp_path):
    site = scheduled(tmp_path)
    site.extra["enable_script_checks"] = True
    server = site.servers[0]
    server.wrapper = list(RHEL_8)
    with site:
        result = first_result(server, {"Args": ["sh", "-c", "sleep 0.1; echo done"]})
        assert (result["Status"], result["Output"]) == ("passing", "done\n")
        wait_for("a backup", lambda: status(server)["Last"], 120)
        wait_for("a file", lambda: backups(tmp_path, server), 60)


@pytest.mark.parametrize("bundle", [RHEL_9_BUNDLE, RHEL_10_BUNDLE], ids=["RHEL 9", "RHEL 10"])
def test_an_https_check_trusts_the_hosts_ca(tmp_path, bundle):
    """Otherwise the check of Patroni's REST API fails, and the primary loses its name."""
    files = CertificateAuthority(tmp_path).files("server")
    site = Site(1, PATIENT | {key: files[key] for key in ("cert_file", "key_file")})
    server = site.servers[0]
    server.extra["ports"] = {**server.ports, "https": 8501}
    server.wrapper = with_trust_store_of_rhel_10(files["ca_file"], tmp_path, bundle)
    url = "https://%s:8501/v1/status/leader" % server.address
    with site:
        result = first_result(server, {"HTTP": url, "TLSServerName": "localhost"})
        assert result["Status"] == "passing", result["Output"]


@pytest.mark.parametrize("owner", ["nobody", "root"])
def test_pgbouncer_starts_as_any_user(tmp_path, owner):
    """userlist.txt is the only path in the file, and even that need not be readable. PgBouncer 1.24
    exits if it cannot create a socket, but 1.18 only warns. PGBOUNCER names another program."""
    succeed(tmp_path, "create -server db=10.0.0.1 -database db -scope pg -dbname postgres -app app")
    command = ["unshare", "--mount", "sh", "-ec", PGBOUNCER_HOST, owner]
    with Process("pgbouncer", command, tmp_path / "log", cwd=tmp_path) as process:
        wait_for("the start", lambda: not process.alive() or "process up" in process.log(), 60)
        assert process.alive() and "cannot listen" not in process.log(), process.log()
        socket.create_connection(("127.0.0.1", 6432), 30).close()
