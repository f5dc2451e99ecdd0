"""Runs a cluster and an application's PgBouncer with their generated files, and records the packets
on their links. Only the paths differ from a real site, and settings that save memory and time."""
import base64
import contextlib
import json
import os
import pathlib
import re
import socket
import struct
import sys
import threading
import types
from typing import Any

import yaml

from harness import BINARY, Site, database, run_program, setting_up
from harness.host import Host, run_as_owner
from harness.patroni import Member, PatroniCluster, require
from harness.topics import site_files

ROW = "a row that only the database may see"
ETH_P_ALL, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 3, 33, 263, 6
LOCAL = {
    "bootstrap": {"dcs": {"ttl": 24, "loop_wait": 2, "retry_timeout": 10}},
    "postgresql": {
        "parameters": {"shared_buffers": "16MB", "dynamic_shared_memory_type": "mmap"},
        "basebackup": {"checkpoint": "fast"},
    },
}


class Capture:
    """Searches every packet on the links of the test's `hosts` for the values of `secrets`."""

    def __init__(self, hosts: list[Host], secrets: dict[str, bytes]) -> None:
        self.secrets, self.size, self.dropped = secrets, 0, 0
        self.seen: set[str] = set()
        self.ending = threading.Event()
        self.threads = [threading.Thread(target=self._read, args=[self._open(h)]) for h in hosts]

    def __enter__(self) -> "Capture":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.ending.set()
        for thread in self.threads:
            thread.join()
        print("captured %d bytes, with %s" % (self.size, sorted(self.seen) or "no secret"))
        assert kind or (self.size and not self.dropped), "the capture has missed packets"

    @staticmethod
    def _open(host: Host) -> socket.socket:
        with host.inside():
            link = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)
        link.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
        link.bind(("eth0", ETH_P_ALL))
        link.settimeout(0.2)
        return link

    def _read(self, link: socket.socket) -> None:
        with link:
            while not self.ending.is_set():
                with contextlib.suppress(TimeoutError):
                    packet = link.recv(1 << 17)
                    self.size += len(packet)
                    self.seen.update(name for name, one in self.secrets.items() if one in packet)
            self.dropped += struct.unpack("II", link.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))[
                1
            ]


class EncryptedSite:
    """One server, the members db1 to db`size`, and `apps` application hosts, of which the first has
    PgBouncer. `creator` is the program that creates the site directory."""

    def __init__(self, size: int, apps: int = 1, creator: str = BINARY) -> None:
        self.site = Site(1, namespaces=True)
        agents = [self.site.add_agent(name="db%d" % number) for number in range(1, size + 1)]
        self.apps = [self.site.add_agent(name="app%d" % number) for number in range(1, apps + 1)]
        self.app = self.apps[0].host
        for agent in self.site.agents:
            agent.client_address = "127.0.0.1"
        options = "-database %s -scope patroni -dbname shop" % site_files.listed(agents)
        options += " -replica-port 5432 -pg-data-dir /var/lib/postgresql/pg"
        options += " -pg-version " + pathlib.Path(database.pg_bin()).parent.name
        self.site.binary = creator
        path = site_files.create(self.site, options + " -app " + site_files.listed(self.apps))
        self.site.binary = BINARY
        self.directory = site_files.Directory(path.parent)
        self.directory.write("local/patroni/patroni.hcl", json.dumps(LOCAL))
        run_program([creator, "site", "generate"], cwd=path.parent, check=True)
        self.passwords = json.loads(self.directory.read("secrets.json"))["passwords"]
        self.cluster = PatroniCluster(self.site, agents, app=self.app, pgbouncer=False)
        self.members = self.cluster.members
        # A directory of 1.3.0 has no role for the application.
        self.has_role = "patroni/role/shop" in self.passwords
        user, key = ("shop", "role/shop") if self.has_role else ("postgres", "superuser")
        self.login = {"user": user, "password": self.passwords["patroni/" + key]}

    def __enter__(self) -> "EncryptedSite":
        self.site.__enter__()
        with setting_up():
            for agent in self.site.agents:
                agent.start()
            self.site.settle(self.site.agents, 180)
        return self

    def __exit__(self, *exception: Any) -> None:
        self.site.__exit__(*exception)

    # --- files ---

    def install_member(self, member: Member) -> None:
        files = self.directory.path / "hosts" / member.agent.name
        site_files.install_certificates(files, member.directory)
        text = (files / "config-patroni.yml").read_text("utf-8")
        text = re.sub("/etc/patroni|/var/lib/postgresql|/run/postgresql", member.directory, text)
        member.extra = dict.fromkeys(member.config()) | yaml.safe_load(text)
        member.name = member.extra["name"]
        member.connect_options = {"password": self.passwords["patroni/superuser"]}

    def install_pgbouncer(self) -> str:
        files = self.directory.path / "hosts" / self.app.name
        for path in files.glob("database-ca.pem"):
            self.app.write(path.name, path.read_text("utf-8"))
        users = '"{user}" "{password}"\n'.format(**self.login)
        if self.has_role:
            users = (files / "pgbouncer-users.txt").read_text("utf-8")
        self.app.write("userlist.txt", users)
        text = (files / "pgbouncer.ini").read_text("utf-8")
        text += "resolv_conf = %s\n" % self.app.write("resolv.conf", "nameserver 127.0.0.1\n")
        return self.app.write("pgbouncer.ini", text.replace("/etc/pgbouncer", self.app.directory))

    # --- programs ---

    def start_cluster(self) -> Member:
        """Starts all members and PgBouncer, and returns the primary."""
        first = self.members[0]
        with setting_up():
            for member in self.members:
                self.install_member(member)
                member.start()
                require("a primary", first.is_primary)
            self.wait_healthy()
            script = "CREATE DATABASE shop"
            if self.has_role:
                script = self.directory.read("roles/patroni/create.sql")
            psql = [database.pg_bin() + "/psql", "-h", first.directory, "-U", "postgres"]
            run_program(psql, input=script, cwd="/", check=True, **first.owner)
            first.sql(database.CREATE_TABLE, dbname="shop", **self.login)
            database.start_dnsmasq(self.app, "no-resolv\n" + self.directory.read("dnsmasq.conf"))
            command = [os.environ.get("PGBOUNCER", "pgbouncer"), self.install_pgbouncer()]
            self.app.start("pgbouncer", *command, **run_as_owner(self.app.directory))
        return first

    def patronictl(self, member: Member, *arguments: str) -> str:
        command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
        command += ["-c", member.write_config(), *arguments]
        with member.host.inside():
            done = run_program(command, timeout=120, check=True)
        return done.stdout + done.stderr

    def wait_healthy(self) -> Member:
        """Returns the primary, once all replicas stream and the agents' checks pass."""

        def healthy() -> Member | None:
            primary, server = self.cluster.healthy(), self.site.servers[0]
            readers = server.get_json("/v1/health/service/db-replica?passing")
            return primary if len(readers) == len(self.members) - 1 else None

        return require("a healthy cluster", healthy)

    # --- the application ---

    def writer(self) -> database.Inserter:
        def connect() -> Any:
            options = {"port": 6432, "dbname": "shop", "connect_timeout": 10}
            return database.connect(self.app, "127.0.0.1", **options, **self.login)

        everywhere: list[Any] = [types.SimpleNamespace(address="0.0.0.0")]
        return database.Inserter(everywhere, connect, ROW, pause=lambda: 0.1)

    @staticmethod
    def check_rows(writer: database.Inserter, primary: Member) -> None:
        numbers = {commit.number for commit in list(writer.commits)}
        lost = numbers - {number for (number,) in primary.sql("SELECT n FROM t", dbname="shop")}
        print("%d commits, %d errors, %d lost" % (len(numbers), writer.errors, len(lost)))
        assert numbers and not lost

    def capture(self) -> Capture:
        secrets = {name: password.encode() for name, password in self.passwords.items()}
        basic = base64.b64encode(b"patroni:" + secrets["patroni/restapi"])
        # PostgreSQL names the method in each login, and stores it with each password's hash.
        secrets |= {"row": ROW.encode(), "REST login": basic, "SQL login": b"SCRAM-SHA-256"}
        return Capture([*(member.host for member in self.members), self.app], secrets)
