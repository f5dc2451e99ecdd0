"""Shows a switchover and a fenced failover of a real Patroni cluster on this machine.

`sh server/run.sh --demo` starts the five servers and then this program, which adds three database
hosts and an application host. A "host" is a loopback address with its own client agent. The program
runs until it gets SIGTERM, and then stops everything that it has started.
"""
import argparse
import base64
import contextlib
import ctypes
import json
import os
import pathlib
import pwd
import queue
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import urllib.request

import dns.exception
import dns.resolver
import psutil
import psycopg2
import yaml

PRIMARY_NAME = "master.patroni.service.consul"
REPLICA_NAME = "db-replica.service.consul"
# An installed PostgreSQL or Patroni may have the usual ports. run.sh checks that these are free.
POSTGRES_PORT, PATRONI_PORT = 15432, 18008
TTL_S = 20  # Patroni's minimum
MAX_REPLICA_LAG_S = 3  # The default is 30.
# `proconsul site create` writes these settings to recommended-dcs.yml, with a longer ttl and
# retry_timeout.
RECOMMENDED = {
    "failsafe_mode": True,
    "loop_wait": 3,
    "postgresql": {"parameters": {"wal_sender_timeout": "5s"}},
}
# What every local user may do. The README's examples need no more.
ANONYMOUS_RULES = """
key_prefix "" { policy = "write" }
key_prefix "service/" { policy = "read" }
session_prefix "" { policy = "read" }
session_prefix "server-" { policy = "write" }
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
operator = "read"
"""
ANONYMOUS_ACCESSOR = "00000000-0000-0000-0000-000000000002"
PASSWORD = secrets.token_hex(16)  # of PostgreSQL's users
API_LOGIN = {"username": "patroni", "password": secrets.token_hex(16)}
FENCE_KEY = base64.b64encode(secrets.token_bytes(32)).decode()
TIMEOUT_S = 120
STOPPED_STATUSES = (0, -signal.SIGINT, -signal.SIGTERM, -signal.SIGKILL)
PR_SET_CHILD_SUBREAPER = 36  # from <linux/prctl.h>
NOT_READY = (OSError, psycopg2.Error, dns.exception.DNSException)


class DemoError(Exception):
    pass


def connect(address, kind="read-write"):
    """Returns a context manager for a connection to the database. By default, it fails on a
    replica."""
    connection = psycopg2.connect(
        host=address,
        port=POSTGRES_PORT,
        user="postgres",
        password=PASSWORD,
        target_session_attrs=kind,
        connect_timeout=5,
    )
    connection.autocommit = True
    return contextlib.closing(connection)


def get_json(address, port, path):
    with urllib.request.urlopen(f"http://{address}:{port}{path}", timeout=10) as response:
        return json.load(response)


def write_private(path, text):
    """Writes a file that only its owner can read."""
    path.touch(0o600)
    path.write_text(text)


class Host:
    """A host that runs a client agent."""

    def __init__(self, options, directory, name, number):
        self.options = options
        self.name = name
        self.address = f"{options.network}.{number}"
        self.directory = directory / name
        self.directory.mkdir(0o700)
        self.processes = {}  # by the path of their log
        self.restarts = {}  # the functions that start them again, by the same paths

    def log_of(self, program):
        return self.options.run / f"{self.name}-{program}.log"

    def spawn(self, program, command, **arguments):
        path = self.log_of(program)
        with path.open("a") as log:
            self.processes[path] = subprocess.Popen(command, stdout=log, stderr=log, **arguments)
        self.restarts[path] = lambda: self.spawn(program, command, **arguments)

    def start_agent(self, services=()):
        config = {
            "node_name": self.name,
            "bind_addr": self.address,
            "client_addr": self.address,
            "data_dir": str(self.options.run / self.name),
            "retry_join": [f"{self.options.network}.{number}" for number in range(1, 6)],
            "services": services,
            "acl": {"tokens": {"config_file_service_registration": self.options.token}},
        }
        path = self.options.run / f"{self.name}.json"
        path.write_text(json.dumps(config, indent=2))
        files = ["-config-dir", self.options.run / "common", "-config-file", path]
        self.spawn("agent", [self.options.binary, "agent", *files])

    def check(self, restart):
        """Fails if a program has exited. With `restart`, one that the user has stopped is started
        again instead, as by a service manager."""
        for path, process in self.processes.items():
            status = process.poll()
            if restart and status in STOPPED_STATUSES:
                print(f"   {path.stem} has stopped; starting it again.")
                self.restarts[path]()
            elif status is not None:
                end = "\n".join(path.read_text(errors="replace").splitlines()[-15:])
                raise DemoError(f"a program on {self.name} has exited. {path} ends with:\n{end}")

    def resolve(self, name):
        """Returns the addresses that this host's agent gives for a DNS name."""
        resolver = dns.resolver.Resolver(configure=False)
        resolver.port = 8600
        resolver.nameservers = [self.address]
        return [record.address for record in resolver.resolve(name)]


class DatabaseHost(Host):
    """A host that also runs Patroni, PostgreSQL and the fence."""

    def fence_config(self) -> dict[str, str]:
        return {
            "prefix": "service/patroni",
            "member": self.name,
            "data_dir": str(self.directory / "data"),
            "listen": f"{self.address}:{PATRONI_PORT}",
            "key": FENCE_KEY,
            "token": self.options.token,
            "http_addr": f"{self.address}:8500",
        }

    def patroni_config(self):
        rest_api = f"{self.address}:{PATRONI_PORT}"
        database = f"{self.address}:{POSTGRES_PORT}"
        delay_s = TTL_S - RECOMMENDED["loop_wait"]
        hook = [self.options.copy, "fence", "hook", f"-delay={delay_s}s"]
        return {
            "scope": "patroni",
            "name": self.name,
            "consul": {
                "host": f"{self.address}:8500",
                "token": self.options.token,
                "register_service": True,
                "checks": [],
                "service_check_interval": "2s",
            },
            "restapi": {
                "listen": rest_api,
                "connect_address": rest_api,
                "authentication": API_LOGIN,
            },
            # Killing a Patroni that has opened the watchdog would reboot this machine.
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL_S, "retry_timeout": 8, "synchronous_mode": True, **RECOMMENDED}
                | {"proconsul": {"max_replica_lag": MAX_REPLICA_LAG_S}},
                "initdb": ["data-checksums", "no-sync", {"wal-segsize": "1"}],
            },
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": self.options.postgres,
                "data_dir": str(self.directory / "data"),
                "pgpass": str(self.directory / "pgpass"),
                "pre_promote": shlex.join([*hook, str(self.directory / "fence.conf")]),
                "use_pg_rewind": True,
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                # This method uses SCRAM, except before PostgreSQL 14, which stores MD5 hashes.
                "pg_hba": ["host all,replication all 127.0.0.0/8 md5"],
                "parameters": {
                    "shared_buffers": "16MB",
                    # These two keep PostgreSQL's files out of /run and /dev/shm.
                    "unix_socket_directories": "",
                    "dynamic_shared_memory_type": "mmap",
                },
            },
        }

    def start(self):
        check = {"http": f"http://{self.address}:{PATRONI_PORT}/replica", "interval": "1s"}
        service = {"name": "db-replica", "port": POSTGRES_PORT, "check": check}
        self.start_agent([service | {"meta": {"patroni-readers": "stale"}}])
        path, fence = self.directory / "patroni.yml", self.directory / "fence.conf"
        path.write_text(yaml.safe_dump(self.patroni_config()))
        write_private(fence, json.dumps(self.fence_config()))
        owner = {}
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root. The user postgres could change installed clusters.
            user = pwd.getpwnam("nobody")
            for owned in fence, self.directory:
                os.chown(owned, user.pw_uid, user.pw_gid)
            owner = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        self.spawn("fence", [self.options.copy, "fence", fence], cwd=self.directory, **owner)
        self.spawn("patroni", ["patroni", path], cwd=self.directory, **owner)

    def kill_patroni(self) -> None:
        process = self.processes.pop(self.log_of("patroni"))
        process.kill()
        process.wait()

    def was_fenced(self) -> bool:
        return "stopping PostgreSQL" in self.log_of("fence").read_text(errors="replace")

    def query(self, statement):
        """Returns the first column of the result."""
        with connect(self.address) as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return [row[0] for row in cursor]


class Writer(threading.Thread):
    """The application. It inserts numbered rows, and knows only the primary's DNS name."""

    def __init__(self, host):
        super().__init__(daemon=True)
        self.host = host
        self.number = 0
        self.committed = []
        self.last_address = self.last_time = None
        self.moves = queue.Queue()  # the address of each new primary, and the pause in seconds

    def run(self):
        while True:
            with contextlib.suppress(*NOT_READY):
                self.write_until_error(self.host.resolve(PRIMARY_NAME)[0])
            time.sleep(0.05)

    def write_until_error(self, address):
        with connect(address) as connection, connection.cursor() as cursor:
            cursor.execute("CREATE TABLE IF NOT EXISTS demo (number bigint)")
            while True:
                self.number += 1
                cursor.execute("INSERT INTO demo VALUES (%s)", [self.number])
                self.committed.append(self.number)
                now = time.monotonic()
                if self.last_address not in (None, address):
                    self.moves.put((address, now - self.last_time))
                self.last_address, self.last_time = address, now
                time.sleep(0.05)


class Demo:
    def __init__(self, options, directory):
        self.options = options
        self.app = Host(options, directory, "app", 21)
        self.members = [DatabaseHost(options, directory, f"db-{n}", 10 + n) for n in (1, 2, 3)]
        self.primary = self.members[0]
        self.unattended = True  # The user has not been invited to stop programs yet.
        self.writer = Writer(self.app)
        self.server = f"{options.network}.1"
        self.dig = f"dig +short @{self.app.address} -p 8600"
        self.patronictl = f"patronictl -c {options.run}/patronictl.yml"

    def check_hosts(self):
        for host in (self.app, *self.members):
            host.check(restart=not self.unattended)

    def wait_for(self, what, condition):
        """Returns the first true result of `condition`."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            self.check_hosts()
            with contextlib.suppress(*NOT_READY):
                if result := condition():
                    return result
            time.sleep(0.25)
        raise DemoError(f"timed out waiting for {what}; see the logs in {self.options.run}")

    def proconsul(self, command):
        """Returns the command line that runs a subcommand against the demo's servers."""
        line = f"{shlex.quote(self.options.binary)} {command}"
        if self.server != "127.0.0.1":
            line = f"CONSUL_HTTP_ADDR={self.server}:8500 {line}"
        return line

    def synchronous_standby(self):
        """Returns the standby's name once both replicas stream and are in DNS. Patroni promotes
        only the standby that it has recorded, which it does after PostgreSQL has begun to use it.
        """
        replicas = {member.address for member in self.members if member is not self.primary}
        states = self.primary.query("SELECT sync_state FROM pg_stat_replication ORDER BY 1")
        record = get_json(self.app.address, 8500, "/v1/kv/service/patroni/sync?raw")
        if states != ["async", "sync"] or record.get("leader") != self.primary.name:
            return None
        if set(self.app.resolve(REPLICA_NAME)) != replicas:
            return None
        return record.get("sync_standby")

    def is_fenced(self) -> bool:
        """Returns whether the primary's fence has heard from both others."""
        record = get_json(self.app.address, 8500, "/v1/kv/service/patroni/fence?raw")
        return record["member"] == self.primary.name and len(record["listed"]) == 2

    def report_move(self):
        """Waits until the writer has moved to another primary, and looks for its rows there."""
        self.wait_for("a commit on a new primary", self.writer.moves.qsize)
        address, pause_s = self.writer.moves.get()
        members = {member.address: member for member in self.members}
        self.primary = members[address]
        committed = set(self.writer.committed)
        # The user may have caused another move meanwhile.
        present = self.wait_for(
            "the rows", lambda: members[self.writer.last_address].query("SELECT number FROM demo")
        )
        print(
            f"   The writer moved to {self.primary.name} after a pause of {pause_s:.1f} s. "
            f"Rows lost: {len(committed - set(present))} of {len(committed)}."
        )

    def grant_access(self):
        """Writes the credentials for the user's commands, and says what others may do."""
        config = {
            "scope": "patroni",
            "consul": {"host": f"{self.app.address}:8500", "token": self.options.token},
            "restapi": {"authentication": API_LOGIN},
        }
        write_private(self.options.run / "patronictl.yml", yaml.safe_dump(config))
        write_private(self.options.run / "pgpass", f"*:{POSTGRES_PORT}:*:postgres:{PASSWORD}\n")
        write_private(self.options.run / "token", self.options.token)
        rules = self.options.run / "anonymous.hcl"
        rules.write_text(ANONYMOUS_RULES)
        token = f"-token-file {self.options.run}/token"
        for command in (
            f"acl policy create {token} -name anybody -rules @{rules}",
            f"acl token update {token} -id {ANONYMOUS_ACCESSOR} -policy-name anybody",
        ):
            run(self.proconsul(command))

    def start(self):
        print("\n1. Starting three Patroni members, and a writer that finds the primary in DNS.")
        self.grant_access()
        self.app.start_agent()
        self.primary.start()
        self.writer.start()
        self.wait_for("the first commit", lambda: self.writer.committed)
        self.primary.query("CREATE TABLE report (number bigint); SELECT 1")
        for member in self.members[1:]:
            member.start()
        self.wait_for("the replicas", self.synchronous_standby)
        show(f"{self.dig} {PRIMARY_NAME}")
        show(f"{self.dig} {REPLICA_NAME} SRV")

    def switch_over(self):
        standby = self.wait_for("the replicas", self.synchronous_standby)
        print(
            f"\n2. Switching over from {self.primary.name} to its synchronous standby, {standby}."
        )
        run(f"{self.patronictl} switchover --force --candidate {standby}")
        self.report_move()
        show(f"{self.dig} {PRIMARY_NAME}")

    def fail_over(self):
        """Returns the host whose Patroni was killed."""
        self.wait_for("the replicas", self.synchronous_standby)
        self.wait_for("the fences", self.is_fenced)
        victim = self.primary
        print(
            f"\n3. Killing the Patroni of {victim.name}. PostgreSQL keeps committing, "
            f"and the lock expires within {TTL_S} s."
        )
        victim.kill_patroni()
        self.report_move()
        self.wait_for("the fence to stop PostgreSQL", victim.was_fenced)
        print(
            f"   The fence has stopped PostgreSQL on {victim.name}, so there is only one primary."
        )
        show(f"{self.dig} {PRIMARY_NAME}")
        return victim

    def explain(self):
        print("\n4. Asking Proconsul what happened.")
        show(self.proconsul("explain patroni"))

    def rejoin(self, member):
        print(f"\n5. Starting the Patroni of {member.name} again, which makes it a replica.")
        member.restarts[member.log_of("patroni")]()
        self.wait_for(f"{member.name} to rejoin", self.synchronous_standby)
        show(f"{self.dig} {REPLICA_NAME} SRV")

    def block_replica(self):
        """A query on the asynchronous replica holds a lock that its replay needs."""
        standby = self.wait_for("the replicas", self.synchronous_standby)
        victim = next(one for one in self.members if one.name not in (self.primary.name, standby))
        print(f"\n6. Blocking the replay on {victim.name} with a long query, and ending the query.")
        with connect(victim.address, "any") as connection, connection.cursor() as cursor:
            cursor.execute("BEGIN; SELECT * FROM report")
            self.primary.query("TRUNCATE report; SELECT 1")
            self.wait_for(
                f"DNS to omit {victim.name}",
                lambda: victim.address not in self.app.resolve(REPLICA_NAME),
            )
            show(f"{self.dig} {REPLICA_NAME}")
        self.wait_for(f"{victim.name} to return", self.synchronous_standby)
        show(f"{self.dig} {REPLICA_NAME}")

    def show_status(self):
        def recovered():
            return get_json(self.server, 8500, "/v1/operator/patroni")[0]["Status"] == "ok"

        print("\n7. Checking that the cluster is ready for the next failover.")
        self.wait_for("the cluster to recover", recovered)
        # A warning about this machine, such as a slow disk, must not end the demo.
        show(self.proconsul("status"), accepted=(0, 1))

    def keep_running(self):
        leader = self.wait_for(
            "a leading server", lambda: get_json(self.app.address, 8500, "/v1/status/leader")
        )
        files = self.options.run
        number = leader.removesuffix(":8300").rpartition(".")[2]
        server_pid = int((files / f"server-{number}.pid").read_text())
        patroni_pid = self.primary.processes[self.primary.log_of("patroni")].pid
        print(
            f"""
The site keeps running, and its web UI is at http://{self.server}:8500/ui/
Try these commands in another terminal, in {os.getcwd()}:

   {self.patronictl} list
   {self.proconsul("status")}
   PGPASSFILE={files}/pgpass psql -h $({self.dig} {PRIMARY_NAME}) -p {POSTGRES_PORT} -U postgres
   kill -9 {server_pid}   # the leading server; the primary stays
   kill {patroni_pid}   # the primary's Patroni; a replica takes over
   {self.patronictl} switchover   # choose the Sync Standby

The writer reports each new primary here. Ctrl-C stops everything."""
        )
        self.unattended = False
        while True:
            self.check_hosts()
            if self.writer.moves.qsize():
                self.report_move()
            time.sleep(0.25)


def run(command, accepted=(0,)):
    """Runs a shell command and returns its output. Fails unless its exit status is `accepted`."""
    status, output = subprocess.getstatusoutput(command)
    if status not in accepted:
        raise DemoError(f"`{command}` failed:\n{output}")
    return output


def show(command, accepted=(0,)):
    print(textwrap.indent(f"$ {command}\n{run(command, accepted)}", "   "))


def send_signal(processes, number):
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def descendants(name=None):
    """Returns the running processes below this one, or only those that have the given name."""
    found = []
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.status() != psutil.STATUS_ZOMBIE and name in (None, process.name()):
                found.append(process)
    return found


def reap_postgres(*_):
    """Handles SIGCHLD. Patroni considers PostgreSQL running until its process has been reaped."""
    for child in psutil.Process().children():
        with contextlib.suppress(psutil.NoSuchProcess, ChildProcessError):
            if child.name() == "postgres":
                os.waitpid(child.pid, os.WNOHANG)


@contextlib.contextmanager
def supervised_processes():
    """Stops every process that was started in the `with` block, directly or not. Patroni detaches
    PostgreSQL from itself, so this process adopts orphans in place of init."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, reap_postgres)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        send_signal(descendants("patroni"), signal.SIGKILL)
        # After SIGKILL, PostgreSQL would leave a shared memory segment behind.
        postgres = descendants("postgres")
        send_signal(postgres, signal.SIGQUIT)
        psutil.wait_procs(postgres, timeout=10)
        while remaining := descendants():
            send_signal(remaining, signal.SIGKILL)
            psutil.wait_procs(remaining, timeout=1)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the program proconsul")
    parser.add_argument("postgres", help="the directory of PostgreSQL's programs")
    parser.add_argument("network", help="the first three numbers of all addresses")
    parser.add_argument("run", type=pathlib.Path, help="the directory for logs and agents' files")
    options = parser.parse_args()
    access = json.loads((options.run / "common/access.json").read_text())
    options.token = access["acl"]["tokens"]["initial_management"]
    os.umask(0o022)
    # The databases are not in the source tree, because the user nobody may have no access to it.
    with tempfile.TemporaryDirectory(prefix="proconsul-demo-") as directory, supervised_processes():
        os.chmod(directory, 0o755)
        os.environ["HOME"] = directory
        options.copy = shutil.copy(options.binary, directory)  # for the fences and their hooks
        os.chmod(options.copy, 0o755)
        demo = Demo(options, pathlib.Path(directory))
        demo.start()
        demo.switch_over()
        victim = demo.fail_over()
        demo.explain()
        demo.rejoin(victim)
        demo.block_replica()
        demo.show_status()
        demo.keep_running()


if __name__ == "__main__":
    try:
        main()
    except DemoError as error:
        sys.exit(f"The demo failed: {error}")
