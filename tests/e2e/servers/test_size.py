"""Tests that autopilot leaves a site three voters, and that a dead one can still be replaced."""
import pytest

from harness import Site, wait_for
from harness.topics.raft import voters
from harness.topics.replacement import launch, wait_exact_voters

CLEANUP = {"autopilot": {"cleanup_dead_servers": True, "server_stabilization_time": "1s"}}


def kill_a_follower(site):
    """Returns a dead server that autopilot has had time to remove, and the running servers."""
    leader = site.wait_leader()
    wait_exact_voters(site.servers)
    dead = site.others(leader)[0]
    dead.kill()

    def has_had_time():
        if dead.node_id() not in voters(leader):
            return True
        report = leader.get_json("/v1/operator/autopilot/state")["Servers"][dead.node_id()]
        contact = report["LastContact"]
        return not contact.endswith("ms") and ("m" in contact or float(contact[:-1]) > 12)

    wait_for(
        "the failure", lambda: dead.name not in leader.cli("members", "-status=alive").stdout, 60
    )
    wait_for("autopilot's time", has_had_time, 60)
    return dead, site.others(dead)


def test_a_rebooted_server_votes_when_the_next_one_goes_down():
    """Regression test: autopilot removed one of three servers during its reboot. It returned
    without a vote, so the next reboot left the two running servers without a leader."""
    with Site(3, CLEANUP) as site:
        first, (second, third) = kill_a_follower(site)
        assert first.node_id() in voters(third)
        second.kill()
        first.start()
        first.store("key", "value")


@pytest.mark.deep
@pytest.mark.parametrize(
    "way", ["new host", "same name", "same host", "force-leave", "remove-peer"]
)
def test_a_dead_third_voter_can_be_replaced_or_removed(way):
    with Site(3, CLEANUP) as site:
        dead, running = kill_a_follower(site)
        if way == "new host":
            running += launch(site, 1)
        elif way == "same name":
            running += launch(site, 1, {"node_name": dead.name})
        elif way == "same host":
            dead.replace()
            running.append(dead)
        elif way == "force-leave":
            running[0].cli("force-leave", dead.name, check=True)
        else:
            running[0].cli("operator", "raft", "remove-peer", "-id=" + dead.node_id(), check=True)
        wait_exact_voters(running)
