"""Reverts a server's disk to a snapshot, and observes what becomes of a lock."""
import os
import shutil
import subprocess

from harness.agent import Agent
from harness.site import Site
from harness.topics.raft import another_leads, leads, raft_stat
from harness.waiting import setting_up, wait_for

LOCK = "service/shop/leader"
TERM_SKIP_MAX = 4096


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


def lead_in_a_late_term(site: Site, intact: Agent, reverted: Agent, behind: Agent) -> str:
    """Copies the disk of `reverted`, and kills `behind`. Then `intact` leads and commits some
    writes, in a later term than the other two can choose after a revert. Returns the copy."""
    with setting_up():
        site.wait_equal()
        copy = copy_disk(reverted)
        first_term = raft_stat(behind, "term")
        behind.kill()

        def term_is_late() -> bool:
            for server in (intact, reverted):
                server.kill()
                server.start()
            intact.store("key", "value")
            return raft_stat(intact, "term") > first_term + TERM_SKIP_MAX + 100

        def intact_leads() -> bool:
            if not leads(intact):
                reverted.request("PUT", "/v1/operator/raft/transfer-leader")
            return leads(intact)

        wait_for("a late term", term_is_late, 180)
        wait_for("its leadership", intact_leads, interval=1)
        for number in range(60):
            intact.store("key", str(number))
    return copy


def start_other_history(reverted: Agent, behind: Agent) -> None:
    """Starts the two servers, which commit a write without the third."""
    with setting_up():
        for server in (reverted, behind):
            server.start()
        for server in (reverted, behind):
            server.store("other", "history")
