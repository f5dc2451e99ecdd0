"""Runs a few schedules on real sites. The results stay in build/chaos-tests."""
import pathlib
import re
import shutil
import subprocess

import pytest

import campaign
import fences
import history
import incidents
from harness import ROOT

pytestmark = pytest.mark.deep
needs_consul = pytest.mark.consul


def run_campaign(name, arguments, check=True):
    directory = pathlib.Path(ROOT, "build", "chaos-tests", name)
    shutil.rmtree(directory, ignore_errors=True)
    subprocess.run([ROOT + "/tests/chaos/run", "--dir", directory, *arguments.split()], check=check)
    return directory


def test_proconsul_passes_the_checks():
    # These seeds have a failover, a reverted server and a snapshot of all servers.
    run_campaign("alone", "--seeds 10,43,113 --patroni defaults")


def test_the_recommended_settings_beside_etcd():
    # These seeds have a second cluster, a replaced server, a busy primary and a step of a clock.
    run_campaign("etcd", "--seeds 1005,1014 --products proconsul etcd")


def test_a_short_delay_and_an_agent_that_is_cut_off():
    run_campaign("short", "--seeds 2005,3001 --delay 6")


def test_the_fence_stops_a_primary_that_patroni_cannot():
    # The primary's Patroni is killed, once with its agent and once in a cut.
    directory = run_campaign("fence", "--seeds 8003,8007")
    for number in (8003, 8007):
        seed = campaign.Seed(directory / "recommended", number, ["proconsul"])
        (run,) = seed.conclusive("proconsul")
        assert run.figures["stops by a fence"] == 1
        assert not list(fences.overlaps(run.history))


def test_an_operators_commands_are_harmless():
    """A key is restored shortly before the first fault, which can make a later command fail."""
    directory = run_campaign("commands", "--seeds 8008")
    (run,) = campaign.Seed(directory / "recommended", 8008, ["proconsul"]).conclusive("proconsul")
    commands = run.history["commands"]
    assert [status for _, _, words, status, _ in commands if "kv put" in words] == [0]


def test_no_name_leads_to_another_database_after_changes():
    # A replica returns with another scope, another as a copy, and a primary gets another address.
    run_campaign("changes", "--seeds 4005,4006,4013")


def test_the_status_and_explain_are_true_after_a_power_cut():
    run_campaign("power", "--seeds 5102,5106")


@pytest.mark.parametrize("number", [7000, 7001, 7002])
def test_explain_gives_the_writers_gap_for_two_changes_in_a_row(number):
    """Seed 7002 has Patroni's own services, and the others have two in a file. Only 7001 loses a
    host. The estimate may miss one interval of a check at each end, and a writer must reconnect."""
    arguments = "--seeds %d" % number
    directory = run_campaign("row-%d" % number, arguments)
    (run,) = campaign.Seed(directory / "recommended", number, ["proconsul"]).conclusive("proconsul")
    gaps = history.pauses(run.history, history.RECONNECTING_WRITER)
    changes = [one for one in incidents.stated_outages(run.history) if "From" in one[2]]
    assert len(changes) == 2
    for start, end, incident in changes:
        real = sum(last - first for first, last in gaps if first < end + 1 and start - 1 < last)
        print("%s, and the writer's gap was %.1f s" % (incident["Summary"], real))
        assert abs(end - start - real) < 12


def test_a_load_balancer_causes_only_the_documented_failures():
    """This layout can fail two checks, as docs/internals/chaos.md reports, but no others. The seeds
    have a switchover with Patroni 3, and a failover with Patroni 4."""
    documented = r"\w+ named nobody |doctor still reports check-critical: The check service:db/"
    arguments = "--seeds 6101,6110"
    directory = run_campaign("balancer", arguments, check=False)
    for number in (6101, 6110):
        seed = campaign.Seed(directory / "recommended", number, ["proconsul"])
        assert seed.is_measured() and not seed.process_failures(), seed.report()
        (run,) = seed.conclusive("proconsul")
        assert [text for text in run.complaints if not re.match(documented, text)] == []
        assert run.figures["moves between servers"] >= 2
        assert sum(history.moves(run.history).values()) >= 1
        # The name can wait one cycle of Patroni for each of two moves, and two for a registration.
        assert run.figures["seconds without a name"] <= 4 * history.timers(run.history).loop_wait


@needs_consul
def test_proconsul_does_no_worse_than_consul():
    run_campaign("compared", "--seeds 21,113 --products proconsul consul --patroni defaults")
