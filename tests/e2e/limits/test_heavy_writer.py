"""Tests that an honest client that writes more than the disks take is slowed down, not refused."""
import collections
import concurrent.futures
import contextlib
import http.client

import pytest

from harness import Site
from harness.topics.storage import slow_syncs

WRITERS, ROUNDS, VALUE = 128, 2, b"x" * 400_000


@pytest.mark.parametrize("senders, servers", [(1, 1), (WRITERS, 2)], ids=["one", "many"])
def test_no_write_of_a_heavy_writer_is_refused(senders, servers):
    """A write waits for those of all other writers, which takes longer than rpc_hold_timeout."""
    with Site(3) as site, contextlib.ExitStack() as stack:
        leader = site.wait_leader()
        targets = [leader, next(server for server in site.servers if server is not leader)]
        for server in site.servers:
            stack.enter_context(slow_syncs(server.process.pid, 0.25))

        def write(number):
            source = ("127.0.9.%d" % (1 + number % senders), 0)
            link = http.client.HTTPConnection(*targets[number % servers].endpoint(), 120, source)
            with contextlib.closing(link):
                link.request("PUT", "/v1/kv/heavy/%d" % (number % WRITERS), VALUE)
                response = link.getresponse()
                return response.status, response.read()

        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            results = collections.Counter(pool.map(write, range(WRITERS * ROUNDS)))
    assert results == {(200, b"true"): WRITERS * ROUNDS}
