"""Replaces servers as an autoscaling group does."""
import concurrent.futures
import contextlib
import pathlib
import threading
import time
from collections.abc import Iterator, Sequence

from harness.agent import Agent, Config
from harness.site import Site
from harness.topics.raft import leads, voters
from harness.waiting import wait_for

REPLACEABLE: Config = {
    "leave_on_terminate": True,
    # Without the cleanup of dead servers, only their own requests can remove them.
    "autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s"},
}


def wait_exact_voters(servers: Sequence[Agent]) -> None:
    """Waits until these servers, and no others, vote. The last one must be running."""

    def agrees() -> bool:
        return voters(servers[-1]) == {server.node_id() for server in servers}

    wait_for("the voters " + " ".join(server.name for server in servers), agrees, 120)


def launch(site: Site, count: int, extra: Config | None = None) -> list[Agent]:
    """Starts empty servers at new addresses, and returns them when they vote."""
    servers = [site.add_server(extra) for _ in range(count)]
    for server in servers:
        server.start()
    wait_for("new voters", lambda: all(one.node_id() in voters(one) for one in servers), 120)
    return servers


def make_leader(server: Agent) -> None:
    """Transfers the leadership to `server`."""
    path = "/v1/operator/raft/transfer-leader?id=" + server.node_id()
    wait_for("the transfer", lambda: server.request("POST", path) and leads(server))
    server.site.wait_leader()


def terminate(servers: Sequence[Agent], pause: float = 0) -> None:
    """Sends SIGTERM to the servers, `pause` seconds apart, and waits for their end."""
    for server in servers:
        server.process.terminate()
        time.sleep(pause)
    for server in servers:
        server.process.wait_exit(1, 90)  # A surplus server waits for up to 60 s.


@contextlib.contextmanager
def local_client(server: Agent) -> Iterator[list[float]]:
    """Renews a session and writes a key with it through `server`, until the block ends or the
    server closes its port. Yields the times of the completed rounds. No request is repeated, and a
    response with an error is raised at the end of the block."""
    session = server.create_session(TTL="120s", Checks=[])
    rounds: list[float] = []
    over = threading.Event()

    def repeat() -> None:
        with contextlib.suppress(ConnectionError):
            while not over.wait(0.02):
                assert server.call("PUT", "/v1/session/renew/" + session)
                assert server.put("client/" + session, "value", "?acquire=" + session)
                rounds.append(time.monotonic())

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        client = pool.submit(repeat)
        try:
            yield rounds
        finally:
            over.set()
        client.result()


def write_program(directory: pathlib.Path, name: str, script: str) -> pathlib.Path:
    """Writes or atomically replaces a shell script, and returns its path."""
    path = directory / (name + ".new")
    path.write_text("#!/bin/sh\n" + script + "\n")
    path.chmod(0o755)
    return path.replace(directory / name)
