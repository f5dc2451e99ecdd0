"""A site with real Patroni on which the commands of the guides run as written.

Each host boots a real systemd in its own network namespace. Its /etc/proconsul.d, /etc/patroni,
/var/lib and /run are directories that the test can read. A script stands in for apt-get."""
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
import types
from collections.abc import Callable, Iterator
from typing import Any, ContextManager, Self

import dns.message
import dns.rcode
import yaml

from harness import database
from harness.agent import DNS_PORT, Config
from harness.database import CREATE_TABLE, Inserter, pg_bin
from harness.network import SUBNET
from harness.site import Site
from harness.sources import ROOT, blocks
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.site_files import give_passwords, install_certificates
from harness.waiting import StallMeter, wait_for

Step = Callable[["GuideHost"], object]

TUTORIAL = blocks("tutorial/patroni.md")
RESOLV_CONF = blocks("how-to/deploy.md")["/etc/resolv.conf"]
DEMOTED = "demoting self because DCS is not accessible and I was a leader"
PATRONICTL = "patronictl -c /etc/patroni/config.yml "
APT_GET = '#!/bin/sh\nexec install "$2" /usr/bin/proconsul\n'
LOGIN = {"password": "PASSWORD", "connect_timeout": 0}
# A test that needs the superuser behind PgBouncer lists it itself, and adds the database's name.
USERLIST = '"postgres" "PASSWORD"\n'
POOLED_PRIMARY = "PGPASSWORD=PASSWORD psql -h 127.0.0.1 -p 6432 -U postgres -Atc '%s' " % (
    "SELECT inet_server_addr(), txid_current()"
)
# These guides put no token into the environment, so their commands must work without one.
TOKENLESS_PAGES = ("certificates", "deploy", "monitoring")
tokenless_blocks: set[str] = set()
# An operator's own configuration of Patroni, for the sites that have no generated one.
OWN_PATRONI = """name: NAME
restapi:
  listen: 0.0.0.0:8008
  connect_address: ADDRESS:8008
  thread_pool_size: 64
  authentication: {username: patroni, password: PASSWORD}
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 3
    retry_timeout: 10
    postgresql: {use_pg_rewind: true}
  initdb: [data-checksums, encoding: UTF8]
  pg_hba: [local all all peer]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: ADDRESS:5432
  data_dir: /var/lib/postgresql/patroni
  bin_dir: /usr/lib/postgresql/15/bin
  parameters: {unix_socket_directories: /run/postgresql}
  authentication:
    superuser: {username: postgres, password: PASSWORD}
    rewind: {username: postgres, password: PASSWORD}
    replication: {username: replicator, password: PASSWORD}
  pg_hba:
    - host all all samenet scram-sha-256
    - host replication replicator samenet scram-sha-256
"""


def guide(page: str, block: str, **replacements: str) -> str:
    """Returns a code block of a how-to guide, with the test's subnet and with placeholders
    replaced."""
    text = blocks("how-to/%s.md" % page)[block]
    for placeholder, value in replacements.items():
        assert placeholder in text, placeholder
        text = text.replace(placeholder, value)
    text = text.replace("10.0.0.", SUBNET)
    if page in TOKENLESS_PAGES:
        tokenless_blocks.add(text)
    return text


def secret_in(output: str) -> str:
    return re.findall(r"SecretID: +(\S+)", output)[0]


def lookup(address: str, name: str, seconds: float) -> list[str] | str | None:
    """Returns the addresses that an agent gives, "SERVFAIL", or None if it does not respond."""
    with socket.socket(type=socket.SOCK_DGRAM) as client, contextlib.suppress(OSError):
        client.settimeout(seconds)
        client.connect((address, DNS_PORT))  # Only a connected socket notices a closed port.
        client.send(dns.message.make_query(name, "A").to_wire())
        response = dns.message.from_wire(client.recv(4096))
        if response.rcode() == dns.rcode.SERVFAIL:
            return "SERVFAIL"
        return [item.address for records in response.answer for item in records]
    return None


class GuideHost:
    """A host as the guides' reader sees it. `directory` is the working directory of commands."""

    def __init__(self, owner: "GuideSite", name: str, number: int) -> None:
        self.owner, self.host = owner, owner.site.add_host(name, number)
        self.name, self.address, self.roles = name, self.host.address, {name.partition("-")[0]}
        self.directory = pathlib.Path(self.host.directory)
        self.config_dir = self.directory / "etc" / "proconsul.d"
        self.provision()

    def provision(self) -> None:
        """Gives the host a fresh disk with the packages installed."""
        shutil.rmtree(self.directory, ignore_errors=True)
        for path in ("bin", "etc/proconsul.d", "etc/patroni", "lib/postgresql", "run/postgresql"):
            (self.directory / path).mkdir(parents=True)
        for path in ("lib/postgresql", "run/postgresql"):
            shutil.chown(self.directory / path, "postgres")
        (self.directory / "bin/apt-get").write_text(APT_GET)
        (self.directory / "bin/apt-get").chmod(0o755)
        shutil.copy(pathlib.Path(ROOT, "server", "package", "proconsul.hcl"), self.config_dir)

    def mounts(self) -> dict[Any, str]:
        mounts: dict[Any, str] = {
            self.config_dir: "/etc/proconsul.d",
            self.directory / "etc/patroni": "/etc/patroni",
            self.directory / "lib": "/var/lib",
            self.directory / "run": "/run",
        }
        modules = os.environ.get("PYTHONPATH", "")  # See recent_patroni.py.
        if os.path.isabs(modules) and os.path.isdir(modules):
            mounts[modules] = modules
        return mounts

    def boot(self) -> None:
        shutil.rmtree(self.directory / "run/systemd", ignore_errors=True)
        # A real boot empties /run. PostgreSQL does not start if an old lock file names a live PID.
        for path in (self.directory / "run/postgresql").glob(".s.PGSQL.*"):
            path.unlink()
        for path in self.directory.glob("run/proconsul-fence-*"):
            shutil.rmtree(path)
        self.host.boot(self.mounts())
        self.run("hostname %s; systemctl import-environment PYTHONPATH LC_ALL" % self.name)
        self.start_fences()  # The host has forgotten which units were enabled.

    def start_fences(self) -> None:
        for path in self.directory.glob("etc/patroni/fence-*.conf"):
            self.run("systemctl enable --now proconsul-fence@" + path.stem.removeprefix("fence-"))

    def kill(self) -> None:
        self.host.power_off()

    def agent_may_exit(self, status: int) -> ContextManager[None]:
        assert self.host.systemd
        return self.host.systemd.agent_may_exit(status)

    def attempt(
        self, script: str, token: str | None = None, stdin: str = ""
    ) -> "subprocess.CompletedProcess[str]":
        """Runs a script. A host that is off boots first."""
        if not self.host.systemd:
            self.boot()
        if token is None and any(block in script for block in tokenless_blocks):
            token = ""
        env = {
            "PATH": "%s/bin:/usr/sbin:/usr/bin:/sbin:/bin" % self.directory,
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),  # See recent_patroni.py.
            "LC_ALL": "C.UTF-8",
            "HOME": str(self.directory),
        }
        if token := self.owner.operator if token is None else token:
            env["CONSUL_HTTP_TOKEN_FILE"] = self.owner.token_file(token)
        return self.host.shell(
            "cd\n" + script, check=False, env=env, input=stdin, stderr=subprocess.PIPE
        )

    def run(self, script: str, token: str | None = None, stdin: str = "") -> str:
        """Runs a script that must succeed, by default with the operator's token. Returns its
        output."""
        done = self.attempt(script, token, stdin)
        assert done.returncode == 0, "%s: %s\n%s%s" % (self.name, script, done.stdout, done.stderr)
        return done.stdout

    def api(self, path: str) -> Any:
        header = 'X-Consul-Token: $(cat "$CONSUL_HTTP_TOKEN_FILE")'
        script = 'curl -fs -H "%s" "http://127.0.0.1:8500%s"' % (header, path)
        return json.loads(self.attempt(script).stdout)

    def configure(self, name: str, content: str | Config) -> None:
        (self.config_dir / name).write_text(
            content if isinstance(content, str) else json.dumps(content)
        )

    def write_patroni(self, text: str) -> None:
        text = text.replace("/usr/lib/postgresql/15/bin", pg_bin())
        (self.directory / "etc" / "patroni" / "config.yml").write_text(text)

    def configure_patroni(self, more: Config) -> None:
        """Writes OWN_PATRONI, in which `more` replaces whole sections."""
        text = OWN_PATRONI.replace("NAME", self.name).replace("ADDRESS", self.address)
        self.write_patroni(yaml.safe_dump({**yaml.safe_load(text), **more}))

    def edit_patroni(self, change: Callable[[Config], object]) -> None:
        """Calls `change` with Patroni's configuration, and saves the result."""
        path = self.directory / "etc" / "patroni" / "config.yml"
        config = yaml.safe_load(path.read_text())
        change(config)
        path.write_text(yaml.safe_dump(config))

    def backups(self) -> list[pathlib.Path]:
        return sorted((self.directory / "lib" / "proconsul-backups").glob("*.snap"))

    def log(self) -> str:
        return self.host.unit_log()

    def patroni_log(self) -> str:
        return self.host.unit_log("patroni")

    @contextlib.contextmanager
    def patroni_logs(self, message: str) -> Iterator[None]:
        """Waits after the block until Patroni has logged the message once more than before it."""
        count = self.patroni_log().count(message)
        yield
        wait_for(message, lambda: self.patroni_log().count(message) > count, 120)

    def sql(self, query: str) -> str:
        return self.attempt(
            "PGPASSWORD=PASSWORD psql -h 127.0.0.1 -U postgres -Atc '%s'" % query
        ).stdout.strip()

    def lookup(self, name: str = "") -> list[str] | str | None:
        """Returns the addresses that the host's agent gives, "SERVFAIL", or None if it does not
        respond. The default is the primary's name."""
        name = name or "%s.patroni.service.consul" % (
            "standby-leader" if self.owner.standby else "master"
        )
        with self.host.inside():
            return lookup("127.0.0.1", name, 1)


class GuideSite:
    """Three hosts each run a server and Patroni, and there is one application host. With
    `dedicated`, five servers and two database hosts replace the three. The spare hosts are off.
    A `with` block closes the site."""

    host_class = GuideHost

    def __init__(self, dedicated: bool = False, subnet: str = SUBNET, db: str = "db-1") -> None:
        """`db` is the name of the database hosts without its last digit."""
        self.site, self.dedicated = Site(0, systemd=True, subnet=subnet), dedicated
        self.servers = [self.host_class(self, "server-%d" % n, n) for n in range(1, 6)]
        databases = [self.host_class(self, db + str(n), 10 + n) for n in range(1, 5)]
        apps = [self.host_class(self, "app-%d" % n, n) for n in (21, 22)]
        self.hosts = self.servers + databases + apps
        self.named = {host.name: host for host in self.hosts}
        self.app = apps[0]  # It also serves as the operator's own machine.
        if dedicated:
            self.running = [*self.servers, *databases[:2], self.app]
        else:
            self.running = [*databases[:3], self.app]
            for host in databases[:3]:
                host.roles.add("server")
        self.operator: str = ""
        self.management = ""
        self.standby: bool = False  # The standby leader of a standby cluster counts as the primary.
        self.wrong_responses: list[tuple[Any, ...]] = []
        self.max_silence = 60  # An agent starts within seconds, but the test machine can be busy.

    def __enter__(self) -> Self:
        self.site.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.site.close(failed=kind is not None)

    def program(self, binary: str) -> pathlib.Path:
        """Returns a copy of the program that the hosts can read."""
        copy = pathlib.Path(self.site.dir, "program" + binary.replace("/", "-"))
        return copy if copy.exists() else shutil.copy(binary, copy)

    def token_file(self, token: str) -> str:
        """Returns a new file with the token, which is how docs/how-to/deploy.md passes one."""
        descriptor, path = tempfile.mkstemp(suffix=".token", dir=self.site.dir)
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(token + "\n")
        return path

    def of(self, kind: str) -> list[GuideHost]:
        return [host for host in self.running if not kind or kind in host.roles]

    # --- waiting ---

    def peers(self) -> Any:
        return self.app.api("/v1/operator/raft/configuration")["Servers"]

    def leader(self) -> GuideHost:
        names = wait_for("a leader", lambda: [one["Node"] for one in self.peers() if one["Leader"]])
        return self.named[names[0]]

    def lead_from_a_replica(self) -> GuideHost:
        """Moves the servers' leadership away from the primary's host, and returns the leader."""
        primary = self.wait_primary()
        if self.leader() is primary:
            self.app.run(guide("servers", "transfer"))
            wait_for("another leader", lambda: self.leader() is not primary)
        return self.leader()

    def wait_servers(self) -> None:
        """Waits until exactly the running servers are voters, and healthy."""
        ids = {host.run(guide("recovery", "node-id")).strip() for host in self.of("server")}
        wait_for(
            "the voters",
            lambda: {peer["ID"] for peer in self.peers() if peer["Voter"]} == ids
            and len(self.peers()) == len(ids),
            120,
        )
        # The tests of upgrades set the site up with 1.3.0, which lacks the option.
        usage = self.app.attempt("proconsul status -h 2>&1").stdout
        self.app.run(guide("upgrade", "wait" if "-wait" in usage else "wait-earlier"))

    def wait_primary(self, expected: GuideHost | None = None) -> GuideHost:
        """Waits until every host names the primary, all other databases stream from it, and the
        tutorial's service lists them."""

        def named() -> list[GuideHost]:
            return [host for host in self.of("db") if self.app.lookup() == [host.address]]

        primary = expected or wait_for("a primary", named, 180)[0]
        replicas = sorted(host.address for host in self.of("db") if host is not primary)
        streaming = (
            "SELECT client_addr FROM pg_stat_replication WHERE replay_lsn IS NOT NULL AND "
            "client_addr << $$%s/24$$ ORDER BY 1" % primary.address
        )
        wait_for("the replicas", lambda: primary.sql(streaming).split() == replicas, 180)
        for host in self.running:
            wait_for(
                "the primary's name on " + host.name,
                lambda: host.lookup() == [primary.address],
                120,
            )
        wait_for(
            "db-replica",
            lambda: sorted(self.app.lookup("db-replica.service.consul") or []) == replicas,
            120,
        )
        assert primary.sql("SELECT pg_is_in_recovery()") == ("t" if self.standby else "f")
        return primary

    def wait_standby(self) -> None:
        """Waits until Patroni has a synchronous standby, without which it does not fail over."""
        status = "proconsul status patroni"
        wait_for("a standby", lambda: "Would fail over: yes" in self.app.attempt(status).stdout, 60)

    def wait_fenced(self) -> None:
        """Waits until the primary's fence gets promises from all other members."""

        def fenced() -> bool:
            record = self.app.api("/v1/kv/service/patroni/fence?raw")
            return len(record["listed"]) == len(self.of("db")) - 1 and not record.get("silent")

        wait_for("the fences", fenced, 60)

    def wait_healthy(self) -> None:
        """Waits until the doctor finds nothing. A busy test machine can lose packets."""

        def healthy() -> bool:
            done = self.app.attempt("proconsul doctor -format=json -settle=0s" + IGNORE_LOAD)
            if done.returncode != 0 or json.loads(done.stdout)["Findings"]:
                raise ValueError(done.stdout + done.stderr)
            return True

        wait_for("a healthy site", healthy, 90)

    @contextlib.contextmanager
    def undisturbed(self) -> Iterator[GuideHost]:
        """Fails if the block moves or demotes the primary, or if any host denies its name or gives
        another address. A host that is starting may be silent or respond with SERVFAIL until it has
        given the address once, but for no longer than `max_silence` seconds."""
        primary, self.wrong_responses, done = self.wait_primary(), [], threading.Event()

        def state() -> set[str]:
            logs = "".join(host.patroni_log() for host in self.hosts)
            return {
                primary.sql("SELECT pg_postmaster_start_time(), pg_is_in_recovery()"),
                *re.findall("(?im)^.*(?:demot|promot|acquired session lock).*", logs),
            }

        def now() -> float:
            return time.monotonic() - stalls.seconds

        def watch() -> None:
            serving = set(self.running)
            last_served: dict[GuideHost, float] = {}
            while not done.wait(0.1):
                last_served = {host: last_served.get(host, now()) for host in list(self.running)}
                for host in last_served:
                    response = host.lookup()
                    if response == [primary.address]:
                        serving.add(host)
                        last_served[host] = now()
                    elif now() - last_served[host] > self.max_silence:
                        self.wrong_responses.append(
                            (host.name, response, "for more than %d s" % self.max_silence)
                        )
                    elif response is None:
                        serving.discard(host)
                    elif response != "SERVFAIL" or host in serving:
                        self.wrong_responses.append((host.name, response))

        before = state()
        with StallMeter() as stalls, concurrent.futures.ThreadPoolExecutor() as pool:
            watcher = pool.submit(watch)
            try:
                yield primary
                self.wait_primary(primary)
                with primary.patroni_logs("leader with the lock"):
                    pass
            finally:
                done.set()
                # A watcher that has failed has missed responses, so its exception must fail the
                # test.
                watcher.result()
        assert state() <= before, "the primary was disturbed: %r" % (state() - before)
        assert not self.wrong_responses, "the primary lost its name: %r" % self.wrong_responses[:20]

    @contextlib.contextmanager
    def writing(self, pooled: bool = True, disconnects: int = 0) -> Iterator[GuideHost]:
        """Like undisturbed(), and also fails if any insert of an application fails or is lost. The
        application connects through PgBouncer if `pooled` is set, and may be disconnected
        `disconnects` times."""

        def connect() -> Any:
            if pooled:
                return database.connect(
                    self.app.host, "127.0.0.1", port=6432, dbname="shop", **LOGIN
                )
            return database.connect(self.app.host, primary.address, **LOGIN)

        with self.undisturbed() as primary:
            primary.sql("DROP TABLE IF EXISTS t; " + CREATE_TABLE)
            members: list[Any] = [types.SimpleNamespace(address="0.0.0.0")]
            with Inserter(members, connect, pause=lambda: 0.2) as writer:
                yield primary
                writer.wait_progress()
            assert writer.errors <= disconnects
            assert int(primary.sql("SELECT count(*) FROM t")) == len(writer.commits)

    # --- steps that several guides share ---

    def files(self, host: GuideHost) -> pathlib.Path:
        return self.app.directory / "site" / "hosts" / host.name

    def copy_directory(self, host: GuideHost) -> None:
        """Gives the host a copy of its generated directory, as `files`."""
        shutil.rmtree(host.directory / "files", ignore_errors=True)
        shutil.copytree(self.files(host), host.directory / "files")

    def copy_files(self, host: GuideHost) -> None:
        """Also installs Patroni's files."""
        self.copy_directory(host)
        if (complete := self.files(host) / "config-patroni.yml").exists():
            host.write_patroni(complete.read_text())
            install_certificates(self.files(host), host.directory / "etc" / "patroni")
            for path in self.files(host).glob("fence-*.conf"):
                shutil.chown(shutil.copy(path, host.directory / "etc" / "patroni"), "postgres")
        elif host.name.startswith("db"):
            settings = yaml.safe_load((self.files(host) / "patroni-patroni.yml").read_text())
            # OWN_PATRONI's section already has this setting.
            settings.pop("restapi", None)
            host.configure_patroni(settings)

    def give_passwords(self) -> None:
        """Gives the clusters the password that the guides' commands show."""
        give_passwords(self.app.directory / "site", "PASSWORD")
        self.app.run("proconsul site generate")

    def create_roles(self, primary: GuideHost, scope: str = "patroni") -> None:
        script = (self.app.directory / "site/roles" / scope / "create.sql").read_text()
        command = guide("deploy", "roles", PORT="5432").split("'")[1]
        primary.run(command, stdin=script)

    def define_replica_service(self, host: GuideHost) -> None:
        service = guide("applications", "db-replica.hcl")
        if not any(self.files(host).glob("server-*.crt")):
            service = service.replace("https:", "http:")
        host.configure("db-replica.hcl", service)

    def install_agent(self, host: GuideHost) -> None:
        """Follows step 2 of the deployment guide."""
        self.copy_files(host)
        if host not in self.running:
            self.running.append(host)
        if host.name.startswith("db"):
            self.define_replica_service(host)
        host.run("cd files\n" + guide("deploy", "install"))

    def install(self, host: GuideHost) -> None:
        """Follows steps 2 and 3 of the deployment guide."""
        self.install_agent(host)
        if host.name.startswith("db"):
            host.start_fences()
            host.run("systemctl start patroni")

    def deploy(self) -> None:
        self.app.run(guide("deploy", "dedicated" if self.dedicated else "create"))
        self.give_passwords()
        self.operator, self.management = [
            (self.app.directory / "site" / name).read_text().strip()
            for name in ("operator.token", "management.token")
        ]
        # The servers come last, because the guide allows any order.
        for host in reversed(self.running):
            self.install(host)
        self.wait_servers()

    def remove(self, host: GuideHost) -> None:
        self.running.remove(host)
        with host.agent_may_exit(0):
            host.run(guide("deploy", "leave"))
        self.app.run(guide("deploy", "revoke", NAME=host.name), token="")

    def lose(self, host: GuideHost) -> None:
        """Cuts the host's power, and replaces its disk."""
        self.running.remove(host)
        host.kill()
        host.provision()

    def restart_all(
        self,
        script: str = "systemctl restart proconsul.service",
        prepare: Step = lambda host: None,
        kind: str = "",
    ) -> None:
        """Restarts the agents in the order of the upgrade guide."""
        leader = self.leader()
        for host in sorted(
            self.of(kind), key=lambda host: ("server" not in host.roles, host is leader)
        ):
            prepare(host)
            host.run(script)
            host.run(guide("upgrade", "wait"))

    def roll_out(self) -> None:
        """Gives all agents the directory's present files, as doctor expects after a change."""
        self.restart_all(prepare=self.install_agent)

    def reload_all(self, name: str, content: str | Config, kind: str = "") -> None:
        for host in self.of(kind):
            host.configure(name, content)
            host.run("systemctl reload proconsul")

    def policy_token(self, name: str) -> str:
        script = guide("security", "patroni-token", patroni=name)
        (self.app.directory / (name + ".hcl")).write_text(guide("security", name + ".hcl"))
        return secret_in(self.app.run(script, self.management))

    def give_patroni(self, token: str) -> None:
        for host in self.of("db"):
            with host.patroni_logs("Register service"):
                host.edit_patroni(lambda config: config["consul"].update(token=token))
                host.run(guide("by-hand", "reload-patroni"))

    def switch_over(self) -> GuideHost:
        """Returns the new primary."""
        old = self.wait_primary()
        wait_for(
            "a switchover",
            lambda: "Successfully switched over" in old.attempt(TUTORIAL["switchover"]).stdout,
            120,
        )
        return self.wait_successor(old)

    def wait_successor(self, old: GuideHost) -> GuideHost:
        """Waits until another host than `old` is the primary, and returns it."""
        others = [[host.address] for host in self.of("db") if host is not old]
        wait_for("a new primary", lambda: self.app.lookup() in others, 180)
        return self.wait_primary()

    def bring_back(self, primary: GuideHost, member: str) -> None:
        """Brings back the Patroni cluster that a restore has paused."""
        with primary.patroni_logs("PAUSE: postgres is not running"):
            primary.run("systemctl start patroni")
        with primary.patroni_logs("PAUSE: no action"):
            primary.run(guide("recovery", "start-postgres", SCOPE="patroni", MEMBER=member))
        with primary.patroni_logs("the leader with the lock"):
            primary.run(guide("recovery", "promote", MEMBER=member))
        for host in self.of("db"):
            if host is not primary:
                host.run("systemctl start patroni")
        primary.run(guide("recovery", "resume"))
        self.wait_primary(primary)

    def restore_after_a_switchover(
        self, token: str, after_save: Callable[[], object] = lambda: None, options: str = ""
    ) -> None:
        """Restores a snapshot that names the former primary. PostgreSQL must keep running as the
        primary."""
        self.wait_primary()
        self.app.run(guide("backup", "save") + guide("backup", "inspect"), token)
        after_save()
        primary = self.switch_over()
        started = primary.sql("SELECT pg_postmaster_start_time()")
        assert "keeps its current keys" in self.app.run(guide("backup", "dry-run"), token)
        if options:
            primary.run(guide("backup", "pause"))
        self.app.run(
            guide("backup", "restore").replace("backup.snap", options + "backup.snap"), token
        )
        if options:
            primary.run(guide("backup", "resume"))
        self.wait_primary(primary)
        assert primary.sql("SELECT pg_postmaster_start_time()") == started

    def lose_servers(self, servers: list[GuideHost]) -> GuideHost:
        """Returns the primary after Patroni has demoted it. If its own server is among the lost
        ones, the hosts lose only Proconsul's data."""
        primary = self.wait_primary()
        primary.run(PATRONICTL + "edit-config --force -s failsafe_mode=false")
        applied = "grep -F '\"failsafe_mode\": false' /var/lib/postgresql/*/patroni.dynamic.json"
        wait_for("failsafe_mode to be off", lambda: primary.attempt(applied).stdout, 60)
        with primary.patroni_logs(DEMOTED):
            for server in servers:
                if primary in servers:
                    server.run(guide("recovery", "stop") + "rm -r /var/lib/proconsul*")
                else:
                    self.lose(server)
        wait_for("the demotion", lambda: primary.sql("SELECT pg_is_in_recovery()") == "t", 120)
        return primary

    def rebuild(
        self,
        start: Step,
        token: Callable[[GuideHost], str],
        then: Callable[[str], object] = lambda token: None,
    ) -> None:
        """Rebuilds the cluster from a backup that names the former primary."""
        self.wait_primary()
        self.app.run(guide("backup", "save"), self.management)
        self.switch_over()
        member = self.app.run("proconsul kv get service/patroni/leader", self.management).strip()
        servers = self.of("server")
        primary = self.lose_servers(servers)
        for host in self.of("db"):
            host.run("systemctl stop patroni")
        for server in servers:
            start(server)
        shutil.copy(self.app.directory / "backup.snap", servers[0].directory)
        wait_for("a leader", lambda: servers[0].api("/v1/status/leader"), 120)
        secret = token(servers[0])
        done = servers[0].attempt(guide("recovery", "restore"), secret)
        assert done.returncode == 0 and "PAUSED" in done.stdout, done
        then(secret)
        self.bring_back(primary, member)
        self.wait_servers()
