"""Tests with real Patroni a primary whose volume for WAL is full. Patroni keeps the lock, so
/primary passes, while PostgreSQL loops through start, promotion and crash."""
import contextlib
import errno
import os
import shutil
import time

import psycopg2
import pytest
from harness import Site, network, setting_up, wait_for
from harness.patroni import MASTER_NAME, PatroniCluster, require
from harness.topics.patroni_records import clusters

pytestmark = pytest.mark.deep


def move_wal_to_small_volume(member):
    """Returns the mount point. PostgreSQL must be stopped."""
    volume, wal = member.directory + "/volume", member.directory + "/pg/pg_wal"
    os.mkdir(volume)
    network.run("mount", "-t", "tmpfs", "-o", "size=128m", "none", volume)
    member.agent.site.cleanup.callback(network.run, "umount", "--lazy", volume)
    network.run("cp", "-a", wal, volume)
    shutil.rmtree(wal)
    os.symlink(volume + "/pg_wal", wal)
    return volume


def fill(path):
    with open(path, "ab", buffering=0) as file:
        try:
            for _ in range(256):
                file.write(bytes(1 << 20))
        except OSError as error:
            assert error.errno == errno.ENOSPC


def has_crashed(member):
    with contextlib.suppress(psycopg2.Error):
        member.sql("SELECT pg_switch_wal()")
        member.sql("CREATE TABLE t (n int); DROP TABLE t")
        return False
    return True


@pytest.mark.parametrize("service", ["file", "registered"])
def test_the_name_stays_away_and_the_loop_is_one_outage(service):
    with Site(1, namespaces=True) as site:
        server, agent = site.servers[0], site.add_agent()

        def problems():
            found = clusters(server)["service/patroni/leader"]["Problems"]
            return {one["Status"] for one in found if one["Severity"] == "critical"}

        def count(kind):
            return len(server.get_json("/v1/operator/journal?kind=" + kind))

        with setting_up():
            cluster = PatroniCluster(site, [agent], pgbouncer=False)
            (member,) = cluster.members
            member.dcs_settings["synchronous_mode"] = False
            if service == "file":
                member.consul_settings["register_service"] = False
                check = {"http": "http://%s:8008/primary" % member.address, "interval": "1s"}
                agent.extra["services"] = [
                    {"name": "patroni", "tags": ["master"], "port": 5432, "check": check}
                ]
            agent.start()
            site.settle()
            member.start()
            require("a primary", member.is_primary)
            member.stop()
            filler = move_wal_to_small_volume(member) + "/filler"
            member.start()
            require("the name", lambda: member.is_primary() and server.addresses(MASTER_NAME))
            require("a healthy cluster", lambda: not problems())
            before = count("problem-began"), count("commits-blocked")
            fill(filler)
            wait_for("the crash", lambda: has_crashed(member))

        wait_for("the name to go away", lambda: not server.addresses(MASTER_NAME), 30)
        wait_for("a critical status", problems, 30)
        end = time.monotonic() + 25
        while time.monotonic() < end:
            assert not server.addresses(MASTER_NAME)
            assert problems() == {"not-in-dns", "no-commits"}
            time.sleep(0.2)
        assert cluster.holder() is member
        assert (count("problem-began"), count("commits-blocked")) == (before[0] + 1, before[1] + 1)

        os.unlink(filler)
        wait_for("the name", lambda: server.addresses(MASTER_NAME) and not problems(), 60)
        assert member.is_primary(10)
