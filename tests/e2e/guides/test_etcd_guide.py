"""Follows docs/how-to/from-etcd.md in both directions, with Debian's etcd and a continuous writer.
Each of three hosts runs Patroni and a server that `proconsul site create` has configured."""
import json
import os
import pathlib

import pytest
import yaml

from harness import BINARY, HTTP_PORT, PATIENT, Site, blocks, run_program, setting_up, wait_for
from harness.database import CREATE_TABLE, Inserter
from harness.patroni import SCOPE, PatroniCluster, require
from harness.topics.recent_patroni import recent_patroni

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/from-etcd.md")
ETCD_PORT = 12379  # An installed etcd may have the usual port.


class MovingCluster:
    """A Patroni cluster that starts in etcd. `settings` are added to its dynamic configuration."""

    def __init__(self, site, settings):
        self.site, self.synchronous = site, settings["synchronous_mode"]
        self.group = PatroniCluster(site, site.servers, pgbouncer=False)
        self.nodes, app = self.group.members, self.group.app
        self.etcd = "%s1:%d" % (site.network, ETCD_PORT)
        for node in self.nodes:
            node.dcs_settings |= settings
            self.configure(node, "etcd")
        url = "http://" + self.etcd
        command = ["etcd", "--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", "http://%s1:%d" % (site.network, ETCD_PORT + 1)]
        with setting_up():
            app.start("etcd", *command, cwd=app.directory)
            self.group.start()
            self.primary = self.group.wait_primary()
            self.primary.sql(CREATE_TABLE)
            self.wait_standby()

    def configure(self, node, store):
        if store == "etcd":
            node.extra = {"consul": None, "etcd3": {"hosts": self.etcd}}
        else:
            written = yaml.safe_load((node.agent.config_dir / "patroni-patroni.yml").read_text())
            node.extra = {"consul": written["consul"] | {"host": node.consul_settings["host"]}}

    def move_to(self, node, store):
        """Restarts only Patroni, as systemd does with KillMode=process."""
        node.stop()
        self.configure(node, store)
        start = len(node.log())
        node.start()
        line = "PAUSE: no action. I am (%s)" % node.name
        wait_for(line, lambda: line in node.log()[start:], 120)

    def connect(self):
        """Connects the writer, which cannot use a DNS name while the cluster is in etcd."""
        return self.primary.connect()

    def shell(self, script, node=None):
        """Runs commands in the guide's environment, by default on the primary's host."""
        node = node or self.primary
        exports = GUIDE["environment"].replace("10.0.0.1:2379", self.etcd)
        exports = exports.replace("/etc/patroni/config", node.directory + "/patroni")
        return run_program(
            ["bash", "-euo", "pipefail", "-c", exports + script],
            cwd=os.path.join(self.site.dir, "site"),
            env={
                "PATH": os.path.dirname(BINARY) + ":/usr/bin:/bin",
                "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
                "CONSUL_HTTP_ADDR": "%s:%d" % (node.agent.address, HTTP_PORT),
            },
            check=True,
        ).stdout

    def wait_standby(self):
        """Waits until both replicas stream, and returns the name of one that can be promoted."""
        role, states = "Replica", ["async", "async"]
        if self.synchronous:
            role, states = "Sync Standby", ["async", "sync"]

        def standby():
            if self.primary.streaming() != states:
                return None
            members = json.loads(self.shell("patronictl list -f json"))
            if any(member["State"] not in ("running", "streaming") for member in members):
                return None
            return next((member["Member"] for member in members if member["Role"] == role), None)

        return require("a " + role, standby)

    def switch_over(self):
        self.shell("patronictl switchover --force --candidate " + self.wait_standby())
        self.primary = self.group.wait_primary(120, other_than=self.primary)
        self.wait_standby()

    def state(self):
        """Returns what a move must not change."""
        return {
            "primaries": [node.name for node in self.group.primaries(30)],
            "postmasters": [node.postmaster() for node in self.nodes],
            "slots": self.primary.sql("SELECT slot_name FROM pg_replication_slots ORDER BY 1"),
            "configuration": self.shell("patronictl show-config"),
            "history": self.shell("patronictl history"),
        }

    def held_keys(self, store):
        return {os.path.basename(key) for key in self.shell(GUIDE["held-in-" + store]).split()}

    def run_until_all_log(self, script, text):
        starts = [len(node.log()) for node in self.nodes]
        self.shell(script)
        for node, start in zip(self.nodes, starts):
            wait_for(text, lambda: text in node.log()[start:], 120)

    def follow_guide(self, source, target):
        self.run_until_all_log(GUIDE["pause"], "INFO: PAUSE:")
        assert self.shell(GUIDE["copy-to-" + target]).endswith("\ntrue\n")
        version = self.shell("patroni --version").split()[1]
        if self.synchronous and [int(part) for part in version.split(".")] < [3, 1, 2]:
            self.shell(GUIDE["delete-sync-in-" + target])

        self.move_to(self.primary, target)
        assert self.held_keys(target) == {"leader", self.primary.name}
        # The operator need not hurry, so the replicas must see the old lock expire.
        wait_for("the old lock to expire", lambda: "leader" not in self.held_keys(source), 120)
        self.wait_standby()  # Replication must be synchronous in the meantime too.
        for node in self.nodes:
            if node is not self.primary:
                self.move_to(node, target)
        assert self.held_keys(target) == {"leader", *(node.name for node in self.nodes)}
        self.wait_standby()
        self.run_until_all_log(GUIDE["resume"], "INFO: no action")

    def move(self, source, target):
        self.primary.sql("TRUNCATE t")
        before = self.state()
        with Inserter(self.nodes, self.connect) as writer:
            self.follow_guide(source, target)
            self.wait_standby()
            writer.wait_progress(60)
        assert writer.errors == 0
        assert self.state() == before
        times = [commit.time for commit in writer.commits]
        longest_s = max(later - earlier for earlier, later in zip(times, times[1:]))
        print("to %s: %d commits, at most %.2f s apart" % (target, len(times), longest_s))
        # The new store must be in charge, and the replica must have every row.
        self.switch_over()
        writer.check(self.primary)


def move_and_go_back(**settings):
    cluster = Site(3, {**PATIENT, "ports": None})
    hosts = ",".join("%s=%s" % (server.name, server.address) for server in cluster.servers)
    create = ["site", "create", "-server", hosts, "-database", hosts, "-scope", SCOPE]
    create += ["-config-dir", cluster.dir + "/site", "-data-dir", cluster.dir + "/data"]
    cluster.servers[0].cli(*create).check_returncode()
    for server in cluster.servers:
        server.config_dir = pathlib.Path(cluster.dir, "site", "hosts", server.name)
    with cluster:
        site = MovingCluster(cluster, settings)
        site.move("etcd", "proconsul")
        site.group.wait_dns(site.primary, 60)
        status = GUIDE["status"].strip() + " || true"
        wait_for("the status", lambda: "patroni (ok)" in site.shell(status), 60)

        # The old keys in etcd lack this change, and the switchover.
        site.shell("patronictl edit-config --force --pg work_mem=5MB")
        site.move("proconsul", "etcd")
        for node in site.nodes:
            site.shell(GUIDE["deregister"].replace("NAME", node.name), node)
        wait_for("the service to go", lambda: SCOPE not in site.shell("proconsul catalog services"))


@pytest.mark.parametrize("synchronous", [False, True])
def test_a_cluster_moves_from_etcd_and_back(synchronous):
    move_and_go_back(synchronous_mode=synchronous)


def test_the_same_with_a_recent_patroni_and_its_default_timing():
    with recent_patroni():
        move_and_go_back(synchronous_mode=True, ttl=30, loop_wait=10, retry_timeout=10)
