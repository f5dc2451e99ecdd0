"""Tests that a server uses its own files again after a passing error, but never after a loss."""
import contextlib
import os
import pathlib
import re
import shutil
import subprocess

import pytest

from harness import Site, wait_for
from harness.topics import storage
from harness.topics.raft import voters
from harness.topics.storage import REPLACED, RESUMED, TEXT, UNUSABLE, VALUE

PAGE = 4096
VOLUME_MIB = 96
SETTINGS = {"autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s"}}


def last_segment(server):
    return max(pathlib.Path(server.data_dir).glob("raft/*.wal"))


def reads(server, key):
    return server.request("GET", "/v1/kv/%s?raw" % key)[2]


def make_thin(server):
    """Frees the blocks behind the unused part of the log in the image of the server's volume. A
    thin pool provides such blocks only when they are first written."""
    log = last_segment(server)
    used = len(log.read_bytes().rstrip(b"\0")) // PAGE + 4
    extents = subprocess.check_output(["filefrag", "-v", "-b%d" % PAGE, log], text=True)
    for extent in re.findall(r"(?m)^ *\d+: +(\d+)\.\. *(\d+): +(\d+)", extents):
        first, last, block = map(int, extent)
        start = max(first, used)
        if start <= last:
            offset, size = (block + start - first) * PAGE, (last + 1 - start) * PAGE
            command = ["fallocate", "-p", "-o%d" % offset, "-l%d" % size, server.data_dir + ".img"]
            subprocess.run(command, check=True)


def test_a_majority_resumes_after_its_thin_pool_was_full():
    site = Site(3, SETTINGS | storage.STEADY)
    pool = storage.SmallDisk(site.servers[0], "pool", 4 * VOLUME_MIB)
    size = "%dm" % VOLUME_MIB
    for server in site.servers:
        server.data_dir = site.cleanup.enter_context(storage.mounted(pool.path, server.name, size))
        subprocess.run(["fallocate", "-l", size, server.data_dir + ".img"], check=True)
    with site:
        site.servers[0].store("early", TEXT)
        site.wait_equal()
        leader = site.wait_leader()
        affected = site.others(leader)
        for server in affected:
            make_thin(server)
            server.process.expect_exit(1)
        pool.fill()
        with contextlib.suppress(TimeoutError):
            leader.request("PUT", "/v1/kv/large", VALUE, timeout=1)
        for server in affected:
            server.process.wait_exit(1)
        for server in affected:
            server.start()
            wait_for("the error", lambda: UNUSABLE in server.log())

        pool.clear()
        leader.store("late", TEXT)
        for server in affected:
            wait_for("the files", lambda: RESUMED in server.log() or REPLACED in server.log())
        # The one that resumes first completes a quorum, which may still replace the other's files.
        assert any(RESUMED in server.log() for server in affected)
        site.wait_equal()
        assert [reads(server, "early") for server in site.servers] == [TEXT] * 3


def test_a_server_waits_for_a_volume_that_is_unmounted_for_its_repair():
    with Site(3, SETTINGS) as site, storage.mounted(site.dir) as volume:
        server = site.servers[0]
        server.store("early", TEXT)
        server.stop()
        log = pathlib.Path(server.data_dir, "raft")
        shutil.move(log, volume)
        log.mkdir()

        @contextlib.contextmanager
        def attached(options):
            subprocess.run(["mount", "--bind", "-o", options, volume + "/raft", log], check=True)
            try:
                yield
            finally:
                subprocess.run(["umount", "--lazy", log], check=True)

        with attached("ro"):
            server.start()
            wait_for("the error", lambda: UNUSABLE in server.log())
        wait_for(
            "a decision", lambda: re.search("no longer on its volume|" + REPLACED, server.log())
        )
        assert REPLACED not in server.log()
        with attached("rw"):
            wait_for("the files", lambda: RESUMED in server.log())
            server.stop()


def cut_short(path, offset):
    os.truncate(path, offset)


def fill_with_zeros(path, offset):
    size = path.stat().st_size
    os.truncate(path, offset)
    os.truncate(path, size)


@pytest.mark.parametrize("damage", [cut_short, fill_with_zeros])
def test_a_server_that_has_lost_the_end_of_its_log_does_not_vote(damage):
    with Site(3, SETTINGS) as site:
        intact, damaged, behind = site.servers
        intact.store("early", os.urandom(2 * PAGE))
        site.wait_equal()
        behind.stop()
        intact.store("acknowledged", TEXT)
        intact.stop()
        damaged.stop()
        log = last_segment(damaged)
        damage(log, log.read_bytes().index(TEXT) // PAGE * PAGE)

        damaged.start()
        behind.start()
        wait_for("the refusal", lambda: behind.leader() or UNUSABLE in damaged.log())
        assert not behind.leader(), "servers without the acknowledged write have elected a leader"
        intact.start()
        wait_for("the repair", lambda: REPLACED in damaged.log())
        wait_for("the promotion", lambda: len(voters(intact)) == 3)
        site.wait_equal()
        assert [reads(server, "acknowledged") for server in site.servers] == [TEXT] * 3


def test_a_server_never_returns_to_files_that_it_began_to_replace():
    with Site(3, SETTINGS) as site:
        server, other, _ = site.servers
        server.store("early", TEXT)
        server.stop()
        pathlib.Path(server.data_dir, "replacing-files").touch()
        server.start()
        wait_for("the repair", lambda: REPLACED in server.log())
        wait_for("the promotion", lambda: len(voters(other)) == 3)
        assert RESUMED not in server.log()
