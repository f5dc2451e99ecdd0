"""Tests that an honest client that writes more than the disks take is slowed down, not refused."""
import collections
import concurrent.futures
import contextlib

from harness import Site
from harness.topics.storage import slow_syncs

WRITERS, ROUNDS, VALUE = 128, 2, b"x" * 400_000


def test_no_write_of_a_heavy_writer_is_refused():
    """A write waits for those of all other writers, which takes longer than rpc_hold_timeout."""
    with Site(3) as site, contextlib.ExitStack() as stack:
        leader = site.wait_leader()
        for server in site.servers:
            stack.enter_context(slow_syncs(server.process.pid, 0.25))

        def write(number):
            path = "/v1/kv/heavy/%d" % (number % WRITERS)
            return leader.request("PUT", path, VALUE, timeout=120)[::2]

        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            results = collections.Counter(pool.map(write, range(WRITERS * ROUNDS)))
    assert results == {(200, b"true"): WRITERS * ROUNDS}
