"""Tests sessions and locks when servers fail. A session must survive failures that it does not
depend on, and a new leader must honor existing lock-delays and TTLs."""
import json
import time

import pytest

from harness import PATIENT, Site, wait_for

TTL_S = 10
LOCK_DELAY_S = 10
GRACE_S = 15


def there(server, session):
    return len(server.get_json("/v1/session/info/" + session)) == 1


def renew(server, session):
    assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200


def acquire(server, key, session):
    """Tries to acquire a lock. Returns True or False, or None if the request failed."""
    status, _, body = server.request("PUT", "/v1/kv/%s?acquire=%s" % (key, session), b"x")
    return json.loads(body) if status == 200 else None


def unreachable(server, node):
    checks = server.get_json("/v1/health/node/" + node)
    return any(
        check["CheckID"] == "serfHealth" and check["Status"] == "critical" for check in checks
    )


def test_a_session_with_an_empty_check_list_lives_on_when_its_server_loses_the_network():
    """Covers the problem reported in hashicorp/consul#20424."""
    with Site(size=3, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        home = cluster.others(leader)[0]
        free = home.create_session(TTL="%ds" % TTL_S, Checks=[])
        bound = home.create_session()
        node = leader.get_json("/v1/session/info/" + free)[0]["Node"]
        assert acquire(leader, "free", free)
        home.pause()
        try:
            end = time.monotonic() + 60
            while not unreachable(leader, node):
                assert time.monotonic() < end, "the others do not notice"
                renew(leader, free)
                time.sleep(1)

            def gone():
                renew(leader, free)
                return not there(leader, bound)

            wait_for("the end of the session that depends on it", gone, 60)
            renew(leader, free)
            assert there(leader, free)
            assert leader.get_json("/v1/kv/free")[0]["Session"] == free
        finally:
            home.resume()


def test_a_new_leader_keeps_lock_delays_and_restarts_session_ttls():
    # Known bug (Consul): a lock-delay is forgotten when the leader changes.
    with Site(size=3) as cluster:
        any_one = cluster.servers[0]
        holder = any_one.create_session(LockDelay="%ds" % LOCK_DELAY_S, Checks=[])
        waiter = any_one.create_session(Checks=[])
        mortal = any_one.create_session(TTL="%ds" % TTL_S, Checks=[])
        wait_for("the lock of the first", lambda: acquire(any_one, "lock", holder) is True, 60)
        # Look up the leader only now; a busy machine may have changed it.
        leader = cluster.wait_leader()
        other = cluster.others(leader)[0]
        destroyed = time.monotonic()
        other.call("PUT", "/v1/session/destroy/" + holder)
        killed = time.monotonic()
        leader.kill()

        wait_for("the lock", lambda: acquire(other, "lock", waiter) is True, 60)
        assert time.monotonic() - destroyed >= LOCK_DELAY_S, "granted in lock-delay"
        wait_for("the end of the session that nobody renews", lambda: not there(other, mortal), 90)
        assert (
            time.monotonic() - killed >= 2 * TTL_S
        ), "the new leader took over an earlier deadline"


@pytest.mark.deep
def test_the_grace_period_starts_again_under_a_new_leader():
    with Site(3, PATIENT | {"session_check_grace": "%ds" % GRACE_S}) as cluster:
        agent, server = cluster.start_agent(), cluster.servers[0]
        session = server.create_session(Node=agent.name)
        agent.kill()
        wait_for("the failure", lambda: unreachable(server, agent.name))
        time.sleep(GRACE_S / 3)
        transferred = time.monotonic()
        server.call("PUT", "/v1/operator/raft/transfer-leader")
        wait_for("the end of the session", lambda: not there(server, session))
        assert time.monotonic() - transferred >= GRACE_S
