"""Gives the checker histories with and without each fault that it must find."""
import subprocess
import xml.etree.ElementTree

import pytest

import campaign
import checks
import history
import schedules
from cluster import BINARY
from injector import Injector
from patroni_host import DNSMASQ, PGBOUNCER

pytestmark = pytest.mark.default

DATABASES = ["pg1", "pg2", "pg3"]
HOSTS = DATABASES + ["app"]
MOVE, END = 40, 120


def event(kind, hosts, start=10, end=MOVE, **details):
    return {
        "kind": kind,
        "role": "any",
        "hosts": hosts.split(),
        "start": start,
        "end": end,
    } | details


def link(kind, host, peers, port=None, **details):
    return event(kind, host, peers=peers.split(), port=port, **details)


def failover(*events, pause=2, product="proconsul"):
    """Returns a history of three combined hosts, in which pg2 takes over from pg1. By default, the
    reason is a switchover."""

    def primary(time):
        return "pg1" if time < MOVE else "pg2"

    commits = [
        [time, writer, 2 * time + number, primary(time), True]
        for time in range(END)
        for number, writer in enumerate(["direct", "pgbouncer"])
        if not MOVE <= time < MOVE + pause
    ]
    return {key: [] for key in history.LISTS} | {
        "schedule": schedules.generate(1),
        "product": product,
        "hosts": HOSTS,
        "servers": DATABASES,
        "databases": DATABASES,
        "events": list(events) or [event("switchover", "pg1")],
        "commits": commits,
        "names": [[n / 4, {host: [primary(n / 4)] for host in HOSTS}] for n in range(4 * END)],
        "lock": [[0, "pg1"], [MOVE, "pg2"]],
        "roles": [[0, "pg1", "primary"], [MOVE, "pg1", "standby"], [MOVE, "pg2", "primary"]],
        "end": END,
        "final": {
            "failing": [],
            "rows": [commit[2] for commit in commits],
            "streaming": 2,
            "upgraded": True,
            "audit": {"Status": "ok", "Findings": []},
        },
    }


def name_former_primary(record, host, until):
    for time, responses in record["names"]:
        if time < until:
            responses[host] = ["pg1"]
    return record


def assert_passes(record):
    assert checks.evaluate(record) == ("passed", [])


def assert_fails(record, text):
    result, (complaint,) = checks.evaluate(record)
    assert result == "failed" and text in complaint


def test_only_a_synchronous_commit_must_survive():
    record = failover()
    record["final"]["rows"].remove(78)
    assert_fails(record, "1 synchronous commits are lost, the first from 39.0 s")
    record["commits"][78][4] = False
    assert_passes(record)
    assert history.figures(record)["lost rows"] == 1


def test_a_former_primary_may_be_named_for_one_second():
    assert_passes(name_former_primary(failover(), "app", MOVE + 1))
    assert_fails(name_former_primary(failover(), "app", MOVE + 1.25), "app named pg1 from 41.0")


def test_only_a_host_without_contact_may_keep_the_former_name():
    cut = link("cut", "pg1", "pg2 pg3 app", end=60)
    assert_passes(name_former_primary(failover(cut), "pg1", 74))
    assert_fails(name_former_primary(failover(cut), "pg1", 75), "pg1 named pg1 from 74.0")
    assert_fails(name_former_primary(failover(cut), "app", 45), "app named pg1")


NEEDLESS = {
    "one link": [link("cut", "pg1", "pg2")],
    "gossip": [link("cut", "pg1", "pg2 pg3", port=8301)],
    "short cut": [link("cut", "pg1", "pg2 pg3", start=37)],
    "later cut": [link("cut", "pg1", "pg2 pg3", start=41, end=90)],
    "old cut": [link("cut", "pg1", "pg2 pg3", start=-50, end=-10)],
    "slow link": [link("delay", "pg1", "pg2 pg3", round_trip=0.7)],
    "minority": [event("power", "pg3")],
    "frozen disks": [event("snapshot", "pg1 pg2 pg3"), event("kill", "app", program="agent")],
    "restart": [event("restart", "pg1", start=39, program="agent")],
    "replica": [event("kill", "pg3", program="postgres")],
}
JUSTIFIED = {
    "two links": [link("cut", "pg1", "pg2"), link("cut", "pg3", "pg1", port=8300)],
    "majority": [event("power", "pg2"), event("pause", "pg3", program="agent")],
    "election on frozen disks": [event("freeze", "pg1 pg2"), event("power", "pg3", end=12)],
    "agent": [event("kill", "pg1", program="agent")],
    "patroni": [event("pause", "pg1", program="patroni")],
    "new patroni": [event("kill", "pg1", start=39, program="patroni")],
    "reboot": [event("power", "pg1", start=39)],
}


@pytest.mark.parametrize("case", NEEDLESS)
def test_a_needless_failover_fails(case):
    assert_fails(failover(*NEEDLESS[case]), "pg1 ceased to be the primary at 40.0 s")


@pytest.mark.parametrize("case", JUSTIFIED)
def test_a_justified_failover_passes(case):
    assert_passes(failover(*JUSTIFIED[case]))


def test_a_needless_demotion_fails_even_if_the_lock_stays():
    record = failover()
    record["roles"] += [[100, "pg2", "standby"], [110, "pg2", "primary"]]
    assert_fails(record, "pg2 ceased to be the primary at 100.0 s")


def test_new_connections_must_write_in_the_end():
    record = failover()
    record["final"]["failing"] = ["pgbouncer"]
    assert_fails(record, "cannot write: pgbouncer")


def test_a_writer_with_timeouts_must_resume():
    record = failover()
    record["commits"] = [one for one in record["commits"] if one[0] < MOVE or one[1] == "direct"]
    assert_fails(record, "writers have not resumed: pgbouncer")


def test_the_doctor_may_report_only_what_is_true():
    record = failover()
    record["final"]["audit"]["Findings"] = [{"Code": "patroni-no-replica", "Summary": "None."}]
    assert_fails(record, "doctor still reports patroni-no-replica")
    record["final"]["streaming"] = 0
    assert_passes(record)


def test_the_doctor_must_notice_a_long_outage():
    record = failover(pause=50)
    record["audits"] = [[21, 20, {"Status": "critical"}], [61, 60, {"Status": "ok"}]]
    assert_fails(record, "doctor found no problem")
    record["audits"].append([71, 70, {"Status": "critical"}])
    assert_passes(record)


def test_a_crash_fails():
    assert_fails(failover() | {"exits": [[5, "app", "agent", -6]]}, "exited with status -6")


def test_a_stalled_run_never_passes_and_excuses_no_lost_commit():
    paused, starved = failover(), failover() | {"cpu_waits": [[10, 1.5]]}
    del paused["names"][20:28]
    for record in (paused, starved):
        assert checks.evaluate(record)[0] == "inconclusive"
        record["final"]["rows"].pop()
        assert_fails(record, "lost")


def test_the_figures():
    record = name_former_primary(failover(pause=7), "app", MOVE + 3)
    assert history.figures(record | {"refusals": [[41, "defaults"]]}) == {
        "failovers": 1,
        "interruptions": 1,
        "seconds without writes": 8,
        "longest pause": 8,
        "seconds with a wrong name": 3,
        "lost rows": 0,
        "refused writes": 1,
    }


@pytest.mark.parametrize(
    "pauses, result",
    [([12, 2], "passed"), ([13, 2, 5], "passed"), ([13, 2, 13, 2, 13, 2], "failed")],
)
def test_a_seed_is_repeated_while_proconsul_does_worse(tmp_path, pauses, result):
    for number, pause in enumerate(pauses):
        seed = campaign.Seed(tmp_path, 1, with_consul=True)
        assert seed.result() == "inconclusive"
        directory = seed.directory / str(number)
        directory.mkdir(parents=True)
        record = failover(pause=pause, product=seed.next_product())
        history.save(record, str(directory / "history.json.gz"))
    assert campaign.Seed(tmp_path, 1, with_consul=True).result() == result
    picture = xml.etree.ElementTree.parse(directory / "picture.svg").getroot()
    assert "40.0 to 120.0 s: pg2" in picture.itertext()


def test_early_failover_excuses_a_failover_only_if_the_primary_was_silent():
    consul = failover(product="consul") | {"lock": [[0, "pg1"]]}
    silent, slow = [failover(link(kind, "pg1", "pg2 pg3")) for kind in ("cut", "delay")]
    assert list(checks.compare([silent], [consul])) == ["failovers: 1, but 0 with Consul"]
    for record in (silent, slow):
        record["schedule"]["settings"]["early_failover"] = True
    assert not list(checks.compare([silent], [consul]))
    assert list(checks.compare([slow], [consul]))


def test_the_schedules_are_repeatable_and_use_every_kind_of_event():
    assert schedules.generate(7) == schedules.generate(7) != schedules.generate(8)
    kinds = {one["kind"] for seed in range(50) for one in schedules.generate(seed)["events"]}
    assert kinds == set(schedules.WEIGHTS) <= set(vars(Injector))


def test_the_site_has_the_generated_settings_for_dnsmasq_and_pgbouncer(tmp_path):
    arguments = "site create -server a=10.0.0.1 -database a -scope db -app a".split()
    subprocess.run([BINARY, *arguments], cwd=tmp_path, check=True)
    assert (tmp_path / "site/dnsmasq.conf").read_text().endswith(DNSMASQ)
    settings = "".join("%s = %s\n" % setting for setting in PGBOUNCER.items())
    assert (tmp_path / "site/hosts/a/pgbouncer.ini").read_text().endswith(settings)
