"""A test site: servers, client agents and other hosts, with addresses and files of their own."""
import atexit
import contextlib
import os
import pathlib
import secrets
import shutil
import sys
import tempfile
from collections.abc import Callable
from typing import Any, final

from . import acl as acls
from . import network, sandbox
from .agent import Agent, Config
from .host import Host
from .logs import LOGS
from .patroni import PatroniCluster
from .process import FAILURES, ProcessFailure, close_processes
from .sources import BINARY, is_proconsul
from .tls import CertificateAuthority
from .waiting import setting_up, wait_for

# A host may lack the units, so the log shows the result.
STOP_UNITS = "systemctl stop proconsul.socket proconsul.service"


@final
class Site:
    """A `with` block starts `size` servers and waits until they have settled. At its end, the site
    stops all processes, and raises ProcessFailure if one has failed. Without the block, call
    close().

    `extra` overrides keys of the configuration of all agents. The other options are:

    binary      the program of the agents, which may be Consul or an older release
    parent_dir  where to create the site's directory; see sandbox.py for the default
    settled     if False, the start waits only for a leader, and start_agent() for nothing. This is
                for the tests of the first seconds, and for sites whose catalog stays empty.
    acl         enables ACLs that deny by default; the test's requests use the management token
    tls         creates the CA `ca`, and requires its certificates between the agents
    namespaces  gives each host a network namespace, for network faults; needs root. The calling
                thread moves to a further namespace, from which it reaches all hosts.
    systemd     implies `namespaces`, and lets a host boot systemd; see Host.boot()
    subnet      the first three bytes of the addresses in the namespaces
    prepare     is called with each new Agent, to set its attributes"""

    def __init__(
        self,
        size: int = 5,
        extra: Config | None = None,
        binary: str = BINARY,
        parent_dir: str | os.PathLike[str] | None = None,
        *,
        settled: bool = True,
        acl: bool = False,
        tls: bool = False,
        namespaces: bool = False,
        systemd: bool = False,
        subnet: str = network.SUBNET,
        prepare: Callable[[Agent], object] = lambda agent: None,
    ) -> None:
        self.size, self.binary, self.prepare = size, binary, prepare
        self.settled = settled
        self.extra = dict(extra or {})
        if acl:
            role = "initial_management" if is_proconsul(binary) else "master"
            self.extra = acls.settings({role: acls.MASTER, "agent": acls.MASTER}) | self.extra
        tokens = self.extra.get("acl", {}).get("tokens", {})
        self.token: str | None = acls.MASTER if acl else tokens.get("initial_management")
        self.hosts: list[Host] = []
        self.servers: list[Agent] = []
        self.agents: list[Agent] = []  # the client agents
        self.cleanup = contextlib.ExitStack()  # is closed after the processes have ended
        self._earlier_failures = len(FAILURES)
        self.dir = self._create_directory(parent_dir or sandbox.storage_dir, systemd)
        self.log_dir = self.dir  # of the programs other than the agents
        atexit.register(self.close)
        self.namespace = ""
        self.systemd = systemd
        # Each boot copies these files into the host. Unless the test supplies a directory, the
        # first boot installs the program and its units there.
        self.image = pathlib.Path(self.dir, "image")
        self.root = pathlib.Path("/")  # the system of which a booted host gets an overlay
        if namespaces or systemd:
            self.network = subnet
            self._create_bridge()
        else:
            self.network, claim = network.free_network()
            self.cleanup.enter_context(claim)
        self.ca = CertificateAuthority(pathlib.Path(self.dir)) if tls else None
        for _ in range(size):
            self.add_server()

    def __enter__(self) -> "Site":
        try:
            with setting_up():
                self.start()
        # Includes KeyboardInterrupt: nothing else would stop the servers that have started.
        except BaseException:
            self.close(failed=True)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close(failed=kind is not None)

    def _create_directory(self, parent: str | os.PathLike[str], systemd: bool) -> str:
        # When the agent's unit stops, systemd deletes all files of its user in /dev/shm. Such a
        # site therefore gets a file system of its own, in another place.
        mounts = systemd and parent == sandbox.MEMORY_DIR
        if mounts:
            parent = sandbox.DISK_DIR
        directory = tempfile.mkdtemp(prefix="proconsul-e2e-", dir=parent)
        self.cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
        if mounts:
            network.run("mount", "-t", "tmpfs", "none", directory)
            self.cleanup.callback(network.run, "umount", "--lazy", directory)
        os.chmod(directory, 0o755)
        return directory

    def _create_bridge(self) -> None:
        self.namespace = "pc" + secrets.token_hex(4)
        network.run("ip", "netns", "add", self.namespace)
        self.cleanup.callback(network.run, "ip", "netns", "del", self.namespace)
        with network.inside(self.namespace):
            address = "addr add %s254/24 dev br0" % self.network
            network.ip("link set lo up", "link add br0 up type bridge", address)

    # --- hosts and agents ---

    def address_of(self, number: int) -> str:
        if number < 255:
            return self.network + str(number)
        # free_network() never chooses a second byte above 250.
        return "127.%d.%s.%d" % (250 + number // 254, self.network.split(".")[2], 1 + number % 254)

    def add_host(self, name: str, number: int) -> Host:
        """Adds a host without an agent. `number` is the last byte of its address."""
        host = Host(self, name, self.address_of(number))
        self.hosts.append(host)
        if host.namespace:
            self.cleanup.callback(host.remove_namespace)
        return host

    def _add(self, is_server: bool, name: str, number: int, extra: Config | None) -> Agent:
        agent = Agent(self, self.add_host(name, number), number, is_server)
        self.prepare(agent)
        agent.extra |= extra or {}
        return agent

    def add_server(self, extra: Config | None = None, name: str = "", number: int = 0) -> Agent:
        """Adds a server on a new host, and does not start it. `extra` overrides keys of its
        configuration."""
        number = number or 1 + len(self.servers)
        self.servers.append(self._add(True, name or "server-%d" % number, number, extra))
        return self.servers[-1]

    def add_agent(self, extra: Config | None = None, name: str = "", number: int = 0) -> Agent:
        """Like add_server(), for a client agent."""
        number = number or 100 + len(self.agents)
        self.agents.append(self._add(False, name or "agent-%d" % number, number, extra))
        return self.agents[-1]

    def _should_settle(self) -> bool:
        """A site that denies requests by default shows its catalog only to a test with a token."""
        return self.settled and bool(self.token or not self.servers[0].denies_by_default())

    def start_agent(self, extra: Config | None = None, settled: bool = True) -> Agent:
        """Adds a client agent, starts it, and waits until it has settled. For an agent that cannot
        join, or whose first seconds are under test, set `settled` to False."""
        agent = self.add_agent(extra)
        agent.start()
        if settled and self._should_settle():
            self.settle([agent])
        return agent

    def start(self) -> None:
        """Starts the servers, and waits until they have a leader and have settled."""
        if self.namespace:
            self.cleanup.enter_context(network.inside(self.namespace))
        for server in self.servers:
            server.start()
        if self.servers:
            self.wait_leader()
            if self._should_settle():
                self.settle()

    def start_patroni(self, count: int = 3) -> PatroniCluster:
        """Adds `count` client agents with a Patroni member each. Returns their cluster when it has
        a primary, a synchronous standby, the primary's name, and the table for its writer."""
        with setting_up():
            agents = [self.start_agent() for _ in range(count)]
            cluster = PatroniCluster(self, agents, pgbouncer=False)
            cluster.start()
            cluster.wait_ready()
        return cluster

    def heal(self) -> None:
        """Reconnects all hosts."""
        for host in self.hosts:
            host.reconnect()

    def close(self, failed: bool = False) -> None:
        """Ends all processes, and removes the files and namespaces. The agents receive SIGTERM,
        unless the test has `failed` already."""
        with self.cleanup:
            atexit.unregister(self.close)
            for host in self.hosts:
                self.cleanup.callback(host.power_off)  # in case one of the scripts times out
            for host in self.hosts:
                if host.systemd and not failed:
                    host.shell(STOP_UNITS, check=False)
                host.power_off()
            for host in self.hosts:
                host.kill(*({*host.programs, *host.descendants} - {"agent"}))
                if failed:
                    host.kill("agent")
            # The servers come last, because the client agents report to them that they leave.
            close_processes(agent.process for agent in self.agents if agent.alive())
            close_processes(process for host in self.hosts for process in host.programs.values())
            failures = FAILURES[self._earlier_failures :]
            LOGS.save(self.dir)
            if (failed or failures) and "pytest" not in sys.modules:
                print(LOGS.keep(), file=sys.stderr)
        if failures:
            raise ProcessFailure("; ".join(failures))

    # --- the state of the servers ---

    def live(self) -> list[Agent]:
        """Returns the servers that are running."""
        return [server for server in self.servers if server.alive()]

    def others(self, server: Agent) -> list[Agent]:
        return [other for other in self.servers if other is not server]

    def wait_leader(self, seconds: float = 60) -> Agent:
        """Waits until all live servers report the same live leader, and returns it."""

        def agreed() -> Agent | None:
            reported = {server.leader().rpartition(":")[0] for server in self.live()}
            return next((server for server in self.live() if {server.address} == reported), None)

        return wait_for("a leader that all know", agreed, seconds)

    def wait_members(self, seconds: float = 60, only_servers: bool = False) -> None:
        """Waits until all servers, and the client agents that are running, are in the catalog with
        a passing serfHealth check. Unlike settle(), this also waits for servers that are down."""
        agents = [agent for agent in self.agents if agent.alive() and not only_servers]
        self._wait_passing(self.servers + agents, seconds)

    def _wait_passing(self, agents: list[Agent], seconds: float) -> None:
        def all_passing() -> bool:
            checks = self.live()[0].get_json("/v1/health/state/passing?stale") or []
            nodes = {check["Node"] for check in checks if check["CheckID"] == "serfHealth"}
            return {agent.node_name() for agent in agents} <= nodes

        wait_for("all agents in the catalog", all_passing, seconds)

    def settle(self, agents: list[Agent] | None = None, seconds: float = 60) -> None:
        """Waits until the start of the `agents` causes no further writes, and every server can show
        the result. The default is all servers and client agents that are running.

        The leader writes a node's serfHealth check, which a session needs. The agent adds the
        node's tagged addresses in its first sync. These two writes come in either order."""
        if agents is None:
            agents = [agent for agent in self.servers + self.agents if agent.alive()]
        syncing = {agent.node_name() for agent in agents if agent.may_sync()}

        def all_synced() -> bool:
            nodes = self.live()[0].get_json("/v1/catalog/nodes?stale")
            return syncing <= {node["Node"] for node in nodes if node["TaggedAddresses"]}

        self._wait_passing(agents, seconds)
        wait_for("the first sync of all agents", all_synced, seconds)
        self.wait_applied(seconds)

    def wait_applied(self, seconds: float = 60) -> None:
        """Waits until every live server has applied what any of them has applied now."""

        def applied() -> list[int]:
            selves = [server.get_json("/v1/agent/self") for server in self.live()]
            return [int(one["Stats"]["raft"]["applied_index"]) for one in selves]

        index = max(wait_for("the applied indexes", applied, seconds))
        wait_for("all servers to catch up", lambda: min(applied()) >= index, seconds)

    def wait_equal(self, seconds: float = 60) -> dict[str, Any]:
        """Waits until stale reads on all live servers return the same keys, sessions and catalog.
        Returns {path: response}."""
        paths = (
            "/v1/kv/?recurse&stale",
            "/v1/session/list?stale",
            "/v1/catalog/nodes?stale",
            "/v1/health/state/any?stale",
        )

        def common_state() -> dict[str, Any] | None:
            states = [{path: server.get_json(path) for path in paths} for server in self.live()]
            if all(state == states[0] for state in states):
                return states[0]
            return None

        # A server that is behind relays even stale reads, so they cannot show its own progress.
        self.wait_applied(seconds)
        return wait_for("equal stores", common_state, seconds)
