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
import subprocess
import threading
import time

import yaml

import booted
from cluster import ROOT, blocks, wait_for
from network import SUBNET, NetworkCluster, NetworkServer, inside
from patroni_host import lookup, pg_bin

TUTORIAL = blocks("tutorial/patroni.md")
DEMOTED = "demoting self because DCS is not accessible and I was a leader"
APT_GET = '#!/bin/sh\nexec install "$2" /usr/bin/proconsul\n'
# These guides put no token into the environment, so their commands must work without one.
TOKENLESS_PAGES = ("certificates", "deploy", "monitoring")
tokenless_blocks = set()


def guide(page, block, **replacements):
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


def secret_in(output):
    return re.search(r"SecretID: +(\S+)", output)[1]


class Host(NetworkServer):
    """`directory` is the working directory of its commands."""

    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.name = "%s-%d" % (("server", "db", "app")[number // 10], number)
        self.roles = {self.name.partition("-")[0]}
        self.machine = None
        self.directory = pathlib.Path(self.data_dir)
        self.log_path = str(self.directory / "run" / "proconsul.log")
        self.config_dir = self.directory / "etc" / "proconsul.d"

    def provision(self):
        """Gives the host a fresh disk with the packages installed."""
        shutil.rmtree(self.directory, ignore_errors=True)
        for path in ("bin", "etc/proconsul.d", "etc/patroni", "lib/postgresql", "run/postgresql"):
            (self.directory / path).mkdir(parents=True)
        for path in ("lib/postgresql", "run/postgresql"):
            shutil.chown(self.directory / path, "postgres")
        (self.directory / "bin/apt-get").write_text(APT_GET)
        (self.directory / "bin/apt-get").chmod(0o755)
        shutil.copy(pathlib.Path(ROOT, "server", "package", "proconsul.hcl"), self.config_dir)

    def mounts(self):
        mounts = {
            self.cluster.dir: self.cluster.dir,
            self.config_dir: "/etc/proconsul.d",
            self.directory / "etc/patroni": "/etc/patroni",
            self.directory / "lib": "/var/lib",
            self.directory / "run": "/run",
        }
        modules = os.environ.get("PYTHONPATH", "")  # See recent_patroni.py.
        if os.path.isabs(modules) and os.path.isdir(modules):
            mounts[modules] = modules
        return mounts

    def boot(self):
        """Starts the host. No service is enabled after a boot."""
        shutil.rmtree(self.directory / "run/systemd", ignore_errors=True)
        # A real boot empties /run. PostgreSQL does not start if an old lock file names a live PID.
        for path in (self.directory / "run/postgresql").glob(".s.PGSQL.*"):
            path.unlink()
        self.machine = booted.Machine(
            self.cluster.image, self.directory / "boot", self.namespace, self.mounts()
        )
        self.run("hostname %s; systemctl import-environment PYTHONPATH LC_ALL" % self.name)

    def kill(self):
        if self.machine:
            self.machine.power_off()
        self.machine = None

    def attempt(self, script, token=None, stdin=""):
        """Runs a script. A host that is off boots first."""
        if not self.machine:
            self.boot()
        if token is None and any(block in script for block in tokenless_blocks):
            token = ""
        env = {
            "PATH": "%s/bin:/usr/sbin:/usr/bin:/sbin:/bin" % self.directory,
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),  # See recent_patroni.py.
            "LC_ALL": "C.UTF-8",
            "HOME": str(self.directory),
            "CONSUL_HTTP_TOKEN": self.cluster.operator if token is None else token,
        }
        return subprocess.run(
            self.machine.shell("cd\n" + script),
            env=env,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )

    def run(self, script, token=None, stdin=""):
        """Runs a script that must succeed, by default with the operator's token. Returns its
        output."""
        done = self.attempt(script, token, stdin)
        assert done.returncode == 0, "%s: %s\n%s%s" % (self.name, script, done.stdout, done.stderr)
        return done.stdout

    def api(self, path):
        return json.loads(
            self.attempt(
                'curl -fs -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" "http://127.0.0.1:8500%s"' % path
            ).stdout
        )

    def configure(self, name, content):
        (self.config_dir / name).write_text(
            content if isinstance(content, str) else json.dumps(content)
        )

    def configure_patroni(self, more):
        """Writes the tutorial's configuration of Patroni, in which `more` replaces whole
        sections."""
        text = TUTORIAL["config.yml"].replace("NAME", self.name).replace("ADDRESS", self.address)
        config = {**yaml.safe_load(text.replace("/usr/lib/postgresql/15/bin", pg_bin())), **more}
        (self.directory / "etc" / "patroni" / "config.yml").write_text(yaml.safe_dump(config))

    def edit_patroni(self, change):
        """Calls `change` with Patroni's configuration, and saves the result."""
        path = self.directory / "etc" / "patroni" / "config.yml"
        config = yaml.safe_load(path.read_text())
        change(config)
        path.write_text(yaml.safe_dump(config))

    def backups(self):
        return sorted((self.directory / "lib" / "proconsul-backups").glob("*.snap"))

    def patroni_log(self):
        return (self.directory / "run" / "patroni.log").read_text()

    def sql(self, query):
        return self.attempt(
            "PGPASSWORD=PASSWORD psql -h 127.0.0.1 -U postgres -Atc '%s'" % query
        ).stdout.strip()

    def lookup(self, name=None):
        """Returns the addresses that the host's agent gives, "SERVFAIL", or None if it does not
        respond. The default is the primary's name."""
        name = name or "%s.patroni.service.consul" % (
            "standby-leader" if self.cluster.standby else "master"
        )
        with inside(self.namespace):
            return lookup("127.0.0.1", name, 1)


class Site(NetworkCluster):
    """Three hosts each run a server and Patroni, and there is one application host. With
    `dedicated`, five servers and two database hosts replace the three. The spare hosts are off."""

    def __init__(self, dedicated=False, host_class=Host):
        super().__init__(5, host_class)
        self.dedicated = dedicated
        self.image = pathlib.Path(self.dir, "image")
        self.agents = [host_class(self, number) for number in (11, 12, 13, 14, 21, 22)]
        self.named = {host.name: host for host in self.hosts()}
        if dedicated:
            self.running = self.servers + self.agents[:2]
        else:
            self.running = self.agents[:3]
            for host in self.running:
                host.roles.add("server")
        self.running.append(self.named["app-21"])
        self.app = self.named["app-21"]  # It also serves as the operator's own machine.
        self.operator = self.management = ""
        self.standby = False  # In a standby cluster, the standby leader counts as the primary.
        self.wrong_responses = []
        self.max_silence = 60  # An agent starts within seconds, but the test machine can be busy.

    def start(self):
        self.build()
        booted.install_proconsul(self.image)
        booted.install_units(self.image, "/run/%N.log", "patroni", "prometheus")
        for host in self.hosts():
            host.provision()

    def close(self, failed=False):
        for host in self.of("db"):
            with contextlib.suppress(OSError):
                print(
                    "==== Patroni on %s\n%s"
                    % (host.name, "\n".join(host.patroni_log().splitlines()[-40:]))
                )
        super().close(True)  # pytest shows the logs only if a test has failed.

    def program(self, binary):
        """Returns a copy of the program that the hosts can read."""
        copy = pathlib.Path(self.dir, "program" + binary.replace("/", "-"))
        return copy if copy.exists() else shutil.copy(binary, copy)

    def of(self, kind):
        return [host for host in self.running if not kind or kind in host.roles]

    # --- waiting ---

    def peers(self):
        return self.app.api("/v1/operator/raft/configuration")["Servers"]

    def leader(self):
        return wait_for(
            "a leader",
            lambda: next(
                (self.named[peer["Node"]] for peer in self.peers() if peer["Leader"]), None
            ),
            60,
        )

    def lead_from_a_replica(self):
        """Moves the servers' leadership away from the primary's host, and returns the leader."""
        primary = self.wait_primary()
        if self.leader() is primary:
            self.app.run(guide("servers", "transfer"))
            wait_for("another leader", lambda: self.leader() is not primary, 60)
        return self.leader()

    def wait_servers(self):
        """Waits until exactly the running servers are voters, and healthy."""
        ids = {host.run(guide("recovery", "node-id")).strip() for host in self.of("server")}
        wait_for(
            "the voters",
            lambda: {peer["ID"] for peer in self.peers() if peer["Voter"]} == ids
            and len(self.peers()) == len(ids),
            120,
        )
        self.app.run(guide("upgrade", "wait"))

    def wait_primary(self, primary=None):
        """Waits until every host names the primary, all other databases stream from it, and the
        tutorial's service lists them."""
        primary = primary or wait_for(
            "a primary",
            lambda: next(
                (host for host in self.of("db") if self.app.lookup() == [host.address]), None
            ),
            180,
        )
        replicas = sorted(host.address for host in self.of("db") if host is not primary)
        streaming = (
            "SELECT client_addr FROM pg_stat_replication WHERE replay_lsn IS NOT NULL AND "
            "client_addr << $$%s/24$$ ORDER BY 1" % primary.address
        )
        wait_for("the replicas", lambda: primary.sql(streaming).split() == replicas, 180)
        for host in self.running:
            wait_for(
                "the primary's name on " + host.name,
                lambda host=host: host.lookup() == [primary.address],
                120,
            )
        wait_for(
            "db-replica",
            lambda: sorted(self.app.lookup("db-replica.service.consul") or []) == replicas,
            120,
        )
        assert primary.sql("SELECT pg_is_in_recovery()") == ("t" if self.standby else "f")
        return primary

    def wait_healthy(self):
        """Waits until the doctor finds nothing. A busy test machine can have slow disks and lose
        packets."""

        def healthy():
            done = self.app.attempt(
                "proconsul doctor -format=json -settle=0s -ignore=disk-slow -ignore=packet-loss"
            )
            if done.returncode != 0 or json.loads(done.stdout)["Findings"]:
                raise ValueError(done.stdout + done.stderr)
            return True

        wait_for("a healthy site", healthy, 90)

    @contextlib.contextmanager
    def undisturbed(self):
        """Fails if the block moves or demotes the primary, or if any host denies its name or gives
        another address. A host that is starting may be silent or respond with SERVFAIL until it has
        given the address once, but for no longer than `max_silence` seconds."""
        primary, self.wrong_responses, done = self.wait_primary(), [], threading.Event()

        def state():
            """A host that is replaced loses its log, so only additions count as changes."""
            logs = "".join(host.patroni_log() for host in self.of("db"))
            return {
                primary.sql("SELECT pg_postmaster_start_time(), pg_is_in_recovery()"),
                *re.findall("(?im)^.*(?:demot|promot|acquired session lock).*", logs),
            }

        def watch():
            serving, last_served = set(self.running), {}
            while not done.wait(0.1):
                last_served = {
                    host: last_served.get(host, time.monotonic()) for host in list(self.running)
                }
                for host in last_served:
                    response = host.lookup()
                    if response == [primary.address]:
                        serving.add(host)
                        last_served[host] = time.monotonic()
                    elif time.monotonic() - last_served[host] > self.max_silence:
                        self.wrong_responses.append(
                            (host.name, response, "for more than %d s" % self.max_silence)
                        )
                    elif response is None:
                        serving.discard(host)
                    elif response != "SERVFAIL" or host in serving:
                        self.wrong_responses.append((host.name, response))

        before = state()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            watcher = pool.submit(watch)
            try:
                yield primary
                self.wait_primary(primary)
                cycles = primary.patroni_log().count("leader with the lock")
                wait_for(
                    "another cycle of Patroni",
                    lambda: primary.patroni_log().count("leader with the lock") > cycles,
                    60,
                )
            finally:
                done.set()
                # A watcher that has failed has missed responses, so its exception must fail the
                # test.
                watcher.result()
        assert state() <= before, "the primary was disturbed: %r" % (state() - before)
        assert not self.wrong_responses, "the primary lost its name: %r" % self.wrong_responses[:20]

    # --- steps that several guides share ---

    def files(self, host):
        return self.app.directory / "site" / "hosts" / host.name

    def copy_files(self, host):
        shutil.rmtree(host.directory / "files", ignore_errors=True)
        shutil.copytree(self.files(host), host.directory / "files")
        if host.name.startswith("db"):
            host.configure_patroni(
                yaml.safe_load((self.files(host) / "patroni-patroni.yml").read_text())
            )

    def define_replica_service(self, host):
        host.configure("db-replica.hcl", TUTORIAL["db-replica.hcl"])

    def install_agent(self, host):
        """Follows step 2 of the deployment guide."""
        self.copy_files(host)
        if host not in self.running:
            self.running.append(host)
        if host.name.startswith("db"):
            self.define_replica_service(host)
        host.run("cd files\n" + guide("deploy", "install"))

    def install(self, host):
        """Follows steps 2 and 3 of the deployment guide."""
        self.install_agent(host)
        if host.name.startswith("db"):
            host.run("systemctl start patroni")

    def deploy(self):
        self.app.run(guide("deploy", "dedicated" if self.dedicated else "create"))
        self.operator, self.management = [
            (self.app.directory / "site" / name).read_text().strip()
            for name in ("operator.token", "management.token")
        ]
        # The servers come last, because the guide allows any order.
        for host in reversed(self.running):
            self.install(host)
        self.wait_servers()

    def remove(self, host):
        self.running.remove(host)
        host.run(guide("deploy", "leave"))
        self.app.run(guide("deploy", "revoke", NAME=host.name), token="")

    def lose(self, host):
        """Cuts the host's power, and replaces its disk."""
        self.running.remove(host)
        host.kill()
        host.provision()

    def restart_all(
        self, script="systemctl restart proconsul.service", prepare=lambda host: None, kind=""
    ):
        """Restarts the agents in the order of the upgrade guide."""
        leader = self.leader()
        for host in sorted(
            self.of(kind), key=lambda host: ("server" not in host.roles, host is leader)
        ):
            prepare(host)
            host.run(script)
            host.run(guide("upgrade", "wait"))

    def reload_all(self, name, content, kind=""):
        for host in self.of(kind):
            host.configure(name, content)
            host.run("systemctl reload proconsul")

    def policy_token(self, name):
        script = guide("security", "patroni-token", patroni=name)
        (self.app.directory / (name + ".hcl")).write_text(guide("security", name + ".hcl"))
        return secret_in(self.app.run(script, self.management))

    def give_patroni(self, token):
        for host in self.of("db"):
            registrations = host.patroni_log().count("Register service")
            host.edit_patroni(lambda config: config["consul"].update(token=token))
            host.run(guide("security", "reload-patroni"))
            wait_for(
                "a registration",
                lambda host=host, count=registrations: host.patroni_log().count("Register service")
                > count,
                60,
            )

    def switch_over(self):
        """Returns the new primary."""
        old = self.wait_primary()
        wait_for(
            "a switchover",
            lambda: "Successfully switched over" in old.attempt(TUTORIAL["switchover"]).stdout,
            120,
        )
        return self.wait_successor(old)

    def wait_successor(self, old):
        """Waits until another host than `old` is the primary, and returns it."""
        others = [[host.address] for host in self.of("db") if host is not old]
        wait_for("a new primary", lambda: self.app.lookup() in others, 180)
        return self.wait_primary()

    def bring_back(self, primary, member):
        """Brings back the Patroni cluster that a restore has paused."""

        def step(command, message):
            count = primary.patroni_log().count(message)
            primary.run(command)
            wait_for(message, lambda: primary.patroni_log().count(message) > count, 120)

        step("systemctl start patroni", "PAUSE: postgres is not running")
        step(
            guide("recovery", "start-postgres", SCOPE="patroni", MEMBER=member), "PAUSE: no action"
        )
        step(guide("recovery", "promote", MEMBER=member), "the leader with the lock")
        for host in self.of("db"):
            if host is not primary:
                host.run("systemctl start patroni")
        primary.run(guide("recovery", "resume"))
        self.wait_primary(primary)

    def restore_after_a_switchover(self, token, after_save=lambda: None):
        """Restores a snapshot that names the former primary. PostgreSQL must keep running as the
        primary."""
        self.wait_primary()
        self.app.run(guide("backup", "save") + guide("backup", "inspect"), token)
        after_save()
        primary = self.switch_over()
        started = primary.sql("SELECT pg_postmaster_start_time()")
        assert "keeps its current keys" in self.app.run(guide("backup", "dry-run"), token)
        primary.run(guide("backup", "pause"))
        self.app.run(guide("backup", "restore"), token)
        primary.run(guide("backup", "resume"))
        self.wait_primary(primary)
        assert primary.sql("SELECT pg_postmaster_start_time()") == started

    def lose_servers(self, servers):
        """Returns the primary after Patroni has demoted it. If its own server is among the lost
        ones, the hosts lose only Proconsul's data."""
        primary = self.wait_primary()
        demotions = primary.patroni_log().count(DEMOTED)
        for server in servers:
            if primary in servers:
                server.run(guide("recovery", "stop") + "rm -r /var/lib/proconsul*")
            else:
                self.lose(server)
        wait_for(
            "the demotion",
            lambda: primary.patroni_log().count(DEMOTED) > demotions
            and primary.sql("SELECT pg_is_in_recovery()") == "t",
            120,
        )
        return primary

    def rebuild(self, start, token, then=lambda token: token):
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
