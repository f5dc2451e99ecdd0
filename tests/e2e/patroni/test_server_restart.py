"""Tests that the wait of a starting server is too short to cost Patroni its lock."""
import pytest

from harness import Site, wait_for
from harness.topics.raft import leads

pytestmark = pytest.mark.deep


def test_a_restart_while_another_server_is_down_demotes_no_primary():
    with Site(3) as site:
        cluster = site.start_patroni(2)
        primary = cluster.wait_primary()
        timeline = primary.timeline()
        site.others(site.wait_leader())[0].kill()
        with cluster.writer() as writer:
            for restarts_leader in (True, False):
                site.wait_leader()
                server = next(one for one in site.live() if leads(one) == restarts_leader)
                server.kill()
                server.start()
                server.store("after", "the restart")
                cycles = primary.log().count("the leader with the lock")
                wait_for(
                    "two more cycles of Patroni",
                    lambda: primary.log().count("the leader with the lock") >= cycles + 2,
                )
                writer.wait_progress()
        assert "demot" not in primary.log().lower()
        assert primary.is_primary() and primary.timeline() == timeline
        writer.check(primary)
