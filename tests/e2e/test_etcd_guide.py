"""Follows docs/how-to/from-etcd.md in both directions, with Debian's etcd and a continuous writer.
Each of three hosts runs Patroni and a server that `proconsul site create` has configured."""
import json
import os
import pathlib
import subprocess

import pytest
import yaml

from cluster import BINARY, HTTP_PORT, PATIENT, Cluster, Server, blocks, wait_for
from patroni_host import CREATE_TABLE, Inserter
from patroni_site import SCOPE, Group, Node, require
from recent_patroni import recent_patroni

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/from-etcd.md")
ETCD_PORT = 12379  # An installed etcd may have the usual port.


class SiteServer(Server):
    def files(self):
        return pathlib.Path(self.cluster.dir, "site", "hosts", self.name)

    def config(self):
        return {"client_addr": self.address, "data_dir": self.data_dir, **PATIENT}

    def command(self, path):
        return [BINARY, "agent", "-config-dir", self.files(), "-config-file", path]


class Member(Node):
    store = "etcd"

    def patroni_config(self):
        config = super().patroni_config()
        config["bootstrap"]["dcs"].update(self.group.settings)
        if self.store == "etcd":
            del config["consul"]
            config["etcd3"] = {"hosts": self.group.etcd}
        else:
            written = yaml.safe_load((self.server.files() / "patroni-patroni.yml").read_text())
            config["consul"] = {**written["consul"], "host": config["consul"]["host"]}
        return config

    def move_to(self, store):
        """Restarts only Patroni, as systemd does with KillMode=process."""
        self.stop("patroni")
        self.store = store
        start = len(self.log("patroni"))
        self.start_patroni()
        line = "PAUSE: no action. I am (%s)" % self.name
        wait_for(line, lambda: line in self.log("patroni")[start:], 120)


class Site(Group):
    def __init__(self, cluster, settings):
        super().__init__(cluster, cluster.servers, pgbouncer=False, node_class=Member)
        self.primary = self.nodes[0]
        self.settings = settings
        self.synchronous = settings["synchronous_mode"]
        self.etcd = "%s1:%d" % (self.cluster.network, ETCD_PORT)

    def start(self):
        url = "http://" + self.etcd
        command = ["etcd", "--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", "http://%s1:%d" % (self.cluster.network, ETCD_PORT + 1)]
        self.app.start("etcd", *command)
        super().start()
        self.primary = self.wait_primary(180)
        self.primary.sql(CREATE_TABLE)

    def connect(self):
        """Connects the writer, which cannot use a DNS name while the cluster is in etcd."""
        return self.primary.connect()

    def shell(self, script, node=None):
        """Runs commands in the guide's environment, by default on the primary's host."""
        node = node or self.primary
        exports = GUIDE["environment"].replace("10.0.0.1:2379", self.etcd)
        exports = exports.replace("/etc/patroni/config", node.directory + "/patroni")
        return subprocess.check_output(
            ["bash", "-euo", "pipefail", "-c", exports + script],
            cwd=os.path.join(self.cluster.dir, "site"),
            env={
                "PATH": os.path.dirname(os.path.abspath(BINARY)) + ":/usr/bin:/bin",
                "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
                "CONSUL_HTTP_ADDR": "%s:%d" % (node.server.address, HTTP_PORT),
            },
            text=True,
            timeout=120,
        )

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
        self.primary = self.wait_primary(120, other_than=self.primary)
        self.wait_standby()

    def state(self):
        """Returns what a move must not change."""
        return {
            "primaries": [node.name for node in self.primaries(30)],
            "postmasters": [node.postmaster() for node in self.nodes],
            "slots": self.primary.sql("SELECT slot_name FROM pg_replication_slots ORDER BY 1"),
            "configuration": self.shell("patronictl show-config"),
            "history": self.shell("patronictl history"),
        }

    def held_keys(self, store):
        return {os.path.basename(key) for key in self.shell(GUIDE["held-in-" + store]).split()}

    def run_until_all_log(self, script, text):
        starts = [len(node.log("patroni")) for node in self.nodes]
        self.shell(script)
        for node, start in zip(self.nodes, starts):
            wait_for(text, lambda: text in node.log("patroni")[start:], 120)

    def follow_guide(self, source, target):
        self.run_until_all_log(GUIDE["pause"], "INFO: PAUSE:")
        assert self.shell(GUIDE["copy-to-" + target]).endswith("\ntrue\n")
        version = self.shell("patroni --version").split()[1]
        if self.synchronous and [int(part) for part in version.split(".")] < [3, 1, 2]:
            self.shell(GUIDE["delete-sync-in-" + target])

        self.primary.move_to(target)
        assert self.held_keys(target) == {"leader", self.primary.name}
        # The operator need not hurry, so the replicas must see the old lock expire.
        wait_for("the old lock to expire", lambda: "leader" not in self.held_keys(source), 120)
        self.wait_standby()  # Replication must be synchronous in the meantime too.
        for node in self.nodes:
            if node is not self.primary:
                node.move_to(target)
        assert self.held_keys(target) == {"leader", *(node.name for node in self.nodes)}
        self.wait_standby()
        self.run_until_all_log(GUIDE["resume"], "INFO: no action")

    def move(self, source, target):
        self.primary.sql("TRUNCATE t")
        before = self.state()
        writer = Inserter(self.nodes, self.connect)
        writer.start()
        try:
            writer.wait_progress(60)
            self.follow_guide(source, target)
            self.wait_standby()
            writer.wait_progress(60)
        finally:
            writer.stop()
        assert writer.errors == 0
        assert self.state() == before
        times = [commit.time for commit in writer.commits]
        longest_s = max(later - earlier for earlier, later in zip(times, times[1:]))
        print("to %s: %d commits, at most %.2f s apart" % (target, len(times), longest_s))
        # The new store must be in charge, and the replica must have every row.
        self.switch_over()
        writer.check(self.primary)


def move_and_go_back(**settings):
    cluster = Cluster(3, server_class=SiteServer)
    hosts = ",".join("%s=%s" % (server.name, server.address) for server in cluster.servers)
    create = ["site", "create", "-server", hosts, "-database", hosts, "-scope", SCOPE]
    create += ["-config-dir", cluster.dir + "/site", "-data-dir", cluster.dir + "/data"]
    cluster.servers[0].cli(*create).check_returncode()
    with cluster:
        site = Site(cluster, settings)
        try:
            site.start()
            site.wait_standby()
            site.move("etcd", "proconsul")
            site.wait_dns(site.primary, 60)
            status = GUIDE["status"].strip() + " || true"
            wait_for("the status", lambda: "patroni (ok)" in site.shell(status), 60)

            # The old keys in etcd lack this change, and the switchover.
            site.shell("patronictl edit-config --force --pg work_mem=5MB")
            site.move("proconsul", "etcd")
            for node in site.nodes:
                site.shell(GUIDE["deregister"].replace("NAME", node.name), node)
            services = "proconsul catalog services"
            wait_for("the service to go", lambda: SCOPE not in site.shell(services), 60)
        finally:
            site.close(failed=True)  # pytest shows the logs only after a failure.


@pytest.mark.parametrize("synchronous", [False, True])
def test_a_cluster_moves_from_etcd_and_back(synchronous):
    move_and_go_back(synchronous_mode=synchronous)


def test_the_same_with_a_recent_patroni_and_its_default_timing():
    with recent_patroni():
        move_and_go_back(synchronous_mode=True, ttl=30, loop_wait=10, retry_timeout=10)
