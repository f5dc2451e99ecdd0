"""Tests that writes resume without waiting for Patroni's timers when a primary shuts down. The
timers are so long that a test would time out first."""
import signal

import pytest

from harness import Site, setting_up, wait_for
from harness.host import send_signal
from harness.topics.registrations import SCRIPTS, scripted, statuses

pytestmark = pytest.mark.system

TTL = 1200


def configure(site, cluster, **settings):
    """Waits until all members use the settings. Each then has a session with the new TTL."""

    def in_use():
        sessions = site.servers[0].get_json("/v1/session/list")
        ttls = {session["ID"]: float(session["TTL"].rstrip("s")) for session in sessions}
        keys = site.servers[0].get_json("/v1/kv/service/?recurse")
        held = [ttls.get(key["Session"]) for key in keys if "Session" in key]
        return held == [TTL / 2] * (len(cluster.members) + 1)

    with setting_up():
        cluster.configure(ttl=TTL, **settings)
        wait_for("the new settings", in_use, 120)


def hangs(member):
    try:
        member.request("GET", "/liveness", timeout=1.5)
    except TimeoutError:
        return True
    return False


def test_an_agent_that_is_stopped_with_patroni_lets_it_release_the_lock(tmp_path):
    with Site(1) as site:
        cluster = site.start_patroni(2)
        configure(site, cluster)
        old = cluster.wait_primary()

        # The agent does not wait for a Patroni that keeps running.
        old.agent.stop()
        assert "neither responds nor releases" not in old.agent.log()
        assert cluster.holder() is old
        flag = tmp_path / "flag"
        old.agent.extra.update(SCRIPTS, services=[scripted("flag", "test -e %s" % flag)])
        old.agent.start()
        wait_for("the cluster", cluster.healthy, 120)
        cluster.wait_dns(old)

        # It does wait for one that is frozen, and keeps working until that one responds again.
        old.process.pause()
        try:
            old.agent.process.terminate()
            assert hangs(old)
            flag.touch()
            wait_for("the script", lambda: statuses(old.agent)["service:flag"] == "passing", 60)
            assert old.agent.put("key", "value")
        finally:
            old.process.resume()
        old.agent.process.wait()
        assert cluster.holder() is old
        old.agent.start()
        wait_for("the cluster", cluster.healthy, 120)
        cluster.wait_dns(old)

        postmaster = [old.postmaster()]
        send_signal(postmaster, signal.SIGSTOP)  # PostgreSQL is slow to shut down.
        try:
            old.process.terminate()
            wait_for("Patroni to stop its REST API", lambda: hangs(old), 60)
            old.agent.process.terminate()
            assert hangs(old) and hangs(old) and old.agent.alive()
        finally:
            send_signal(postmaster, signal.SIGCONT)
        cluster.wait_primary(other_than=old)
        old.agent.process.wait()


@pytest.mark.deep
def test_a_new_strict_primary_need_not_wait_for_a_sleeping_replica():
    with Site(1) as site:
        cluster = site.start_patroni(3)
        configure(site, cluster, synchronous_mode_strict=True, loop_wait=TTL // 3)
        old = cluster.wait_primary()
        with cluster.writer() as writer:
            old.stop()
            new = cluster.wait_primary(other_than=old)
            writer.wait_progress(60)
        writer.check(new)
