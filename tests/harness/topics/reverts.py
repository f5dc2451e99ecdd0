"""Reverts a server's disk to a snapshot, and observes what becomes of a lock."""
import os
import shutil
import subprocess

from harness.agent import Agent
from harness.site import Site
from harness.topics.raft import another_leads, leads
from harness.waiting import setting_up, wait_for

LOCK = "service/shop/leader"


def copy_disk(server: Agent) -> str:
    """Copies the data_dir of a running server, as a snapshot of its disk does. Returns the path."""
    copy = server.data_dir + ".copy"
    server.pause()
    subprocess.run(["cp", "-a", "--sparse=always", server.data_dir, copy], check=True)
    server.resume()
    return copy


def revert_disk(server: Agent, copy: str) -> None:
    """Kills the server, and replaces its data_dir by the copy."""
    server.kill()
    shutil.rmtree(server.data_dir)
    os.rename(copy, server.data_dir)


def acquire(server: Agent, member: str) -> bool:
    """Requests the lock with a new session that never expires, and returns the result."""
    session = wait_for(
        "a session", lambda: server.create_session(Name=member, NodeChecks=[], Checks=[])
    )
    return wait_for("a response", lambda: [server.put(LOCK, member, "?acquire=" + session)])[0]


def holder(server: Agent) -> str | None:
    """Returns the holder according to a consistent read. Raises ValueError if the read fails."""
    status, _, body = server.request("GET", "/v1/kv/%s?consistent&raw" % LOCK, timeout=10)
    if status not in (200, 404):
        raise ValueError("%s: %d %r" % (server.name, status, body))
    return body.decode() or None


def wait_holder(server: Agent) -> str | None:
    """Returns the holder according to the first consistent read that succeeds."""
    return wait_for("a consistent read", lambda: [holder(server)], 90)[0]


def grant_and_revert(site: Site, behind: Agent, writes: int = 0) -> tuple[Agent, Agent]:
    """Takes a snapshot of one of three servers, and kills `behind`. The other two grant the lock
    to db-1 after `writes` other writes. Then the first server is stopped and reverted. Returns
    that server and the intact one, which keeps running."""
    with setting_up():
        site.wait_equal()
        reverted, intact = sorted(site.others(behind), key=leads)
        copy = copy_disk(reverted)
        behind.kill()
        for number in range(1 + writes):
            intact.store("other", str(number))
        wait_for("the lock", lambda: acquire(intact, "db-1"))
        wait_for("the holder", lambda: holder(intact) == "db-1")
        revert_disk(reverted, copy)
    return reverted, intact


def start_together(site: Site, intact: Agent) -> None:
    """Starts the other servers once `intact` has given up its leadership."""
    with setting_up():
        wait_for("the loss of the quorum", lambda: not leads(intact))
    for server in site.others(intact):
        server.start()


def elect_without(site: Site, intact: Agent) -> Agent:
    """Cuts `intact` off, and starts the other servers. Returns the leader that they elect."""
    intact.host.cut()
    for server in site.others(intact):
        server.start()
    return another_leads(site, intact)
