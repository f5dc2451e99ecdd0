"""Runs `proconsul fence install` and `fence remove` for a Member, as on a host without systemd. The
member's reload() and start() would write its file again without the hook."""
import pathlib
import subprocess

from harness.patroni import Member, PatroniCluster, require
from harness.sources import BINARY


def fence_command(
    member: Member, verb: str, key: str | None = None
) -> "subprocess.CompletedProcess[str]":
    command = [BINARY, "fence", verb, "-file=" + member.fence.path]
    command += ["-key=-"] * (key is not None) + [member.directory + "/patroni.yml"]
    with member.host.inside():
        return subprocess.run(command, input=key, capture_output=True, text=True, check=False)


def start_fence(member: Member) -> None:
    """Acts as the operator's supervisor, with the file that the command has written."""
    if member.fence.alive():
        member.fence.stop()
    member.fence.text = pathlib.Path(member.fence.path).read_text(encoding="utf-8")
    member.fence.start()


def install(member: Member, primary: Member | None = None) -> str:
    """Returns the output. Any member but the primary needs that one's key."""
    key = pathlib.Path(primary.fence.path).read_text(encoding="utf-8") if primary else None
    done = fence_command(member, "install", key)
    assert "systemd does not run this fence" in done.stderr, done
    start_fence(member)
    done = fence_command(member, "install")
    assert done.returncode == 0 and "Patroni has reloaded" in done.stdout, done
    return done.stdout


def remove(member: Member) -> None:
    done = fence_command(member, "remove")
    assert "Patroni has reloaded" in done.stdout and "Stop it with SIGTERM" in done.stderr, done
    member.fence.stop()
    done = fence_command(member, "remove")
    assert done.returncode == 0 and not pathlib.Path(member.fence.path).exists(), done


def switch_over(cluster: PatroniCluster, old: Member, new: Member) -> None:
    old.request("POST", "/switchover", {"leader": old.name, "candidate": new.name}, timeout=60)
    require("the new primary", lambda: cluster.healthy() is new)
