"""Tests that autopilot keeps the voters that a site needs, and that a dead one can be replaced."""
import pytest

from harness import BINARY, Site, run_program, wait_for
from harness.topics import site_files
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


def reboot_one_and_lose_two(site):
    rebooted, running = kill_a_follower(site)
    assert rebooted.node_id() in voters(running[0])
    for server in running[:2]:
        server.kill()
    rebooted.start()
    rebooted.store("key", "value")


def test_five_servers_survive_two_failures_after_a_reboot():
    """Regression test: without min_quorum, autopilot removed one of five servers during its reboot.
    It returned without a vote, so three servers ran, but only two of the four voters."""
    with Site(5, CLEANUP) as site:
        reboot_one_and_lose_two(site)


@pytest.mark.deep
def test_a_generated_site_that_has_grown_to_five_survives_two_failures():
    """The servers keep the min_quorum of 3 that they stored when the site was founded."""
    site = Site(3)
    path = site_files.create(site)
    with site:
        new = [site.add_server(), site.add_server()]
        command = [BINARY, "site", "add", "-server", site_files.listed(new)]
        run_program(command, cwd=site.dir, check=True)
        for server in new:
            server.config_dir = path / "hosts" / server.name
            server.start()
        wait_exact_voters(site.servers)
        option = "-server-stabilization-time=1s"
        site.servers[0].cli("operator", "autopilot", "set-config", option, check=True)
        reboot_one_and_lose_two(site)


@pytest.mark.deep
def test_a_replacement_adds_tolerance_while_another_server_is_down():
    """The predecessor is removed, although the other server has been dead for longer. Regression
    test: both remained, so the next failure left three of six voters."""
    with Site(5, {"autopilot": CLEANUP["autopilot"] | {"min_quorum": 5}}) as site:
        away, (dead, *running) = kill_a_follower(site)
        dead.kill()
        wait_for(
            "the failure",
            lambda: dead.name in running[0].cli("members", "-status=failed").stdout,
            60,
        )
        running += launch(site, 1, {"node_name": dead.name})
        wait_exact_voters([away, *running])
        running[0].kill()
        running[1].store("key", "value")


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
