"""Gives the checker histories with and without each fault that it must find."""
import datetime
import json
import pathlib
import xml.etree.ElementTree

import pytest
import yaml

import campaign
import checks
import downtime
import experiment
import fences
import history
import identities
import incidents
import names
import schedules
import statuses
from changes import ChangeInjector
from commands import Operator
from harness import BINARY, ROOT, run_program
from harness.database import DNSMASQ, GENERATED_DELAY, PGBOUNCER, RECOMMENDED
from harness.sources import blocks
from harness.topics.deployment import TIMING
from harness.topics.isolation import FAILURES_FILE
from injector import Injector

DATABASES = ["pg1", "pg2", "pg3"]
HOSTS = DATABASES + ["app"]
MOVE, END = 40, 130
PLANNED = {"kind": "cut", "at": 2, "seconds": 73}
OK = ("ok", "ok", "")
FENCED = RECOMMENDED | {"fenced": True, "proconsul": {"early_failover": GENERATED_DELAY}}
SHORT = {"fenced": True, "failsafe_mode": True, "proconsul": {"early_failover": 6}}


def event(kind, hosts, start=10, end=MOVE, **details):
    return {
        "kind": kind,
        "role": "any",
        "hosts": hosts.split(),
        "start": start,
        "end": end,
    } | details


def link(kind, host, peers, port=None, direction="both", **details):
    return event(kind, host, peers=peers.split(), port=port, direction=direction, **details)


def failover(*events, pause=0, product="proconsul", fenced=False, **patroni):
    """Returns a history of three combined hosts, in which pg2 takes over from pg1. By default, the
    reason is a switchover."""

    def primary(time):
        return "pg1" if time < MOVE else "pg2"

    commits = [
        [time, writer, 3 * time + number, primary(time), True]
        for time in range(END)
        for number, writer in enumerate(["direct", "pgbouncer", "reconnecting"])
        if not MOVE <= time < MOVE + pause
    ]
    return {key: [] for key in history.LISTS} | {
        "schedule": {"seed": 1, "settings": schedules.PLAIN_SETTINGS, "events": [PLANNED]},
        "patroni": TIMING | patroni,
        "leaders": [[0, "pg3"]],
        "product": product,
        "fenced": fenced,
        "hosts": HOSTS,
        "servers": DATABASES,
        "databases": DATABASES,
        "events": list(events) or [event("switchover", "pg1", start=39)],
        "commits": commits,
        "names": [
            [n / 4, {host: [primary(n / 4)] for host in [*HOSTS, "dnsmasq"]}]
            for n in range(4 * END)
        ],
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


def steady(*events, **options):
    """Returns a history in which pg1 stays the primary."""
    record = failover(*events, **options) | {"lock": [[0, "pg1"]], "roles": [[0, "pg1", "primary"]]}
    for resolver in [*HOSTS, "dnsmasq"]:
        name_former_primary(record, resolver, END)
    return record


def name_former_primary(record, host, until):
    for time, responses in record["names"]:
        if time < until:
            responses[host] = ["pg1"]
    return record


def crashed(record):
    """The former primary does not return as a standby."""
    record["roles"][1][2] = "down"
    return record


def assert_passes(record):
    assert checks.evaluate(record) == ("passed", [])


def assert_fails(record, text):
    result, (complaint,) = checks.evaluate(record)
    assert result == "failed" and text in complaint


def test_only_a_synchronous_commit_must_survive():
    record = failover()
    record["final"]["rows"].remove(117)
    assert_fails(record, "1 synchronous commits are lost, the first from 39.0 s")
    record["commits"][117][4] = False
    assert_passes(record)
    assert history.figures(record)["lost rows"] == 1


def test_a_former_primary_may_be_named_for_one_second():
    assert_passes(name_former_primary(failover(), "app", MOVE + 1))
    assert_fails(name_former_primary(failover(), "app", MOVE + 1.25), "app named pg1 from 41.0")


def test_only_a_host_without_contact_may_keep_the_former_name():
    cut = link("cut", "pg1", "pg2 pg3 app", end=60)
    assert_passes(name_former_primary(crashed(failover(cut)), "pg1", 74))
    assert_fails(name_former_primary(crashed(failover(cut)), "pg1", 75), "pg1 named pg1 from 74.0")
    assert_fails(name_former_primary(failover(cut), "app", 45), "app named pg1")


def cut_off_application(seconds, *others, **options):
    """The application's agent misses a switchover, and keeps the name for some seconds."""
    cut = link("cut", "app", "pg1 pg2 pg3", port=8300, end=100)
    record = failover(SWITCHOVER, cut, *others, **options)
    return name_former_primary(record, "app", MOVE + seconds)


def test_a_demoted_member_may_be_named_for_four_seconds_without_contact():
    assert_passes(cut_off_application(4))
    assert_fails(cut_off_application(4.25), "app named the demoted pg1 from 40.0 to 44.2 s")
    assert checks.evaluate(cut_off_application(30, product="consul")) == ("measured", [])


def test_only_an_unreachable_rest_api_excuses_the_name_of_a_demoted_member():
    assert_passes(cut_off_application(30, link("refuse", "app", "pg1", port=8008, end=70)))
    assert_passes(cut_off_application(30, event("pause", "pg1", 41, 70, program="patroni")))
    for other in (link("cut", "app", "pg2", port=8008, end=70), link("cut", "app", "pg1", 8301)):
        assert_fails(cut_off_application(30, other), "app named the demoted pg1")


def test_an_agent_must_ask_patroni_only_after_its_upgrade():
    record = cut_off_application(
        30, event("restart", "app", 50, 51, program="agent", role="upgrade")
    )
    record["schedule"]["events"].append(PLANNED | {"kind": "upgrade"})
    assert_fails(record, "app named the demoted pg1 from 52.0")


def test_only_a_long_step_of_the_clock_excuses_a_missing_name():
    def record(step):
        result = steady(event("clock", "pg1", 20, 20 + max(0, -step), step=step))
        for _, responses in result["names"][4 * 20 : 4 * 32]:
            responses["app"] = []
        return result

    assert_fails(record(-5), "app named nobody from 20.0")
    assert_fails(record(5), "app named nobody from 20.0")
    assert_passes(record(-40))
    assert_passes(record(40))


@pytest.mark.parametrize("resolver", ["app", "dnsmasq"])
def test_a_cut_of_gossip_excuses_no_wrong_name(resolver):
    record = crashed(failover())
    record["events"].append(link("cut", "app", "pg1 pg2 pg3", port=8301, end=END))
    assert_fails(name_former_primary(record, resolver, MOVE + 79), resolver + " named pg1")


@pytest.mark.parametrize("resolver", ["app", "pg2", "dnsmasq"])
@pytest.mark.parametrize("responds", [True, False])
def test_a_missing_name_fails(resolver, responds):
    record = steady(link("cut", "pg1", "pg2 pg3 app", port=8301, start=0, end=END))
    for _, responses in record["names"]:
        responses[resolver] = []
        if not responds:
            del responses[resolver]
    assert_fails(record, resolver + " named nobody from 2.0")
    record["events"].append(event("kill", "pg1", 0, END, program="patroni"))
    assert_passes(record)


def test_a_standby_whose_agent_was_recreated_may_be_named_one_cycle_late():
    def complaints(seconds, *events):
        record = failover(*events, loop_wait=3)
        for time, responses in record["names"]:
            if MOVE <= time < MOVE + seconds:
                responses["app"] = []
        return list(names.check_missing_name(record))

    recreate = event("recreate", "pg2", 10, 12, program="agent")
    assert not complaints(5, recreate)
    assert complaints(5.5, recreate)
    assert complaints(3, recreate | {"hosts": ["pg3"]})
    assert complaints(3, recreate, event("repair", "pg2", 20, 20))


def stay_writable(record, seconds):
    record["roles"][1][0] = MOVE + seconds
    return record


def test_without_a_fence_two_primaries_need_a_patroni_that_cannot_act():
    assert_fails(stay_writable(failover(), 80), "pg1 and pg2 were both writable from 40.0")
    record = stay_writable(failover(event("pause", "pg1", end=115, program="patroni")), 80)
    assert_passes(record)
    assert campaign.all_figures(record)["seconds with two primaries"] == 80
    record["events"][0]["end"] = 50
    assert_fails(record, "both writable from 75.0")


DEAD_PATRONI = event("kill", "pg1", 2, 115, program="patroni")
ISOLATION = link("cut", "pg1", "pg2 pg3 app", start=21, end=120)


def fence_fault(kind, host, start, end):
    return event(kind, host, start, end, program="fence")


@pytest.mark.parametrize(
    "faults",
    [
        [DEAD_PATRONI],
        [DEAD_PATRONI | {"kind": "pause"}],
        [DEAD_PATRONI, ISOLATION],
        [DEAD_PATRONI, fence_fault("kill", "pg2", 2, 115)],
        [DEAD_PATRONI, fence_fault("kill", "pg1", 2, 30)],
        [DEAD_PATRONI, fence_fault("stop", "pg1", 5, 15), ISOLATION],
        [ISOLATION],
        [ISOLATION, fence_fault("kill", "pg1", 15, 115)],
        [ISOLATION, fence_fault("stop", "pg1", 20, 115)],
        [ISOLATION, event("maintenance", "pg1", 2, 15)],
    ],
)
def test_a_fenced_cluster_never_has_two_primaries(faults):
    assert_passes(failover(*faults, **FENCED))
    record = stay_writable(failover(*faults, **FENCED), 0.25)
    assert_fails(record, "both writable from 40.0")
    assert campaign.all_figures(record)["seconds with two primaries"] == 0.25


@pytest.mark.parametrize(
    "limit, faults, seconds",
    [
        (fences.PAUSED_MACHINE, [event("pause", "pg1", 10, 40, program="host")], 2),
        (fences.DEAD_FENCE, [ISOLATION, fence_fault("kill", "pg1", 20, 115)], 18),
        (fences.NO_GUARD, [DEAD_PATRONI, fence_fault("pause", "pg1", 30, 60)], 22),
        (fences.END_OF_PAUSE, [ISOLATION | {"end": 50}, event("maintenance", "pg1", 2, 30)], 28),
    ],
)
def test_each_limit_of_the_fence_is_bounded_and_counted_apart(limit, faults, seconds):
    record = stay_writable(failover(*faults, **FENCED), seconds)
    assert not list(fences.check_single_primary(record))
    counted = {name: value for name, value in fences.figures(record).items() if value}
    assert counted == {"two primaries while " + limit: seconds}
    assert list(fences.check_single_primary(stay_writable(record, seconds + 0.5)))
    record["final"]["rows"].pop()
    assert "synchronous commits are lost" in checks.evaluate(record)[1][0]


def test_a_withdrawn_fence_counts_as_down_until_it_reaches_the_servers():
    record = failover(DEAD_PATRONI, fence_fault("stop", "pg1", 5, 25), ISOLATION, **FENCED)
    assert fences.figures(stay_writable(record, 30))["two primaries while " + fences.NO_GUARD] == 30


NO_SERVERS = link("cut", "pg1", "pg2 pg3", port=8300, start=20, end=60)
NO_DISKS = event("freeze", "pg1 pg2 pg3", 20, 60)
NO_PROMISES = link("cut", "pg1", "pg3", port=8008, start=20, end=60)


@pytest.mark.parametrize(
    "faults, justified, needless",
    [
        ([ISOLATION], True, 0),
        ([NO_SERVERS, NO_PROMISES], True, 0),
        ([NO_SERVERS, fence_fault("kill", "pg3", 20, 60)], True, 1),
        ([NO_SERVERS, fence_fault("stop", "pg3", 21, 60)], True, 1),
        ([NO_DISKS, NO_PROMISES], True, 1),
        ([ISOLATION | {"start": 38}, fence_fault("pause", "pg1", 20, 39)], True, 1),
        ([ISOLATION | {"start": 28}], False, None),
        ([NO_SERVERS], False, None),
        ([NO_DISKS], False, None),
        ([NO_PROMISES], False, None),
        ([NO_SERVERS, NO_PROMISES | {"kind": "refuse"}], False, None),
        ([NO_SERVERS, fence_fault("stop", "pg3", 10, 60)], False, None),
        ([fence_fault("pause", "pg1", 10, 40)], False, None),
    ],
)
def test_a_lease_ends_only_without_the_servers_and_a_member(faults, justified, needless):
    record = failover(*faults, **FENCED) | {"fences": [[MOVE, "pg1", "lease"]]}
    assert any(fences.check_stops(record)) is not justified
    assert fences.figures(record)["stops by a fence"] == 1
    if justified:
        assert fences.figures(record)["needless stops by a fence"] == needless


@pytest.mark.parametrize("reason", ["succeeded", "abandoned"])
def test_a_fence_must_not_stop_the_holder_for_another_reason(reason):
    stop = {"fences": [[MOVE, "pg1", reason]]}
    assert_passes(failover(DEAD_PATRONI, **FENCED) | stop)
    assert_fails(steady(DEAD_PATRONI, **FENCED) | stop, "the fence stopped pg1 at 40.0 s")


@pytest.mark.parametrize("kind", ["kill", "pause", "stop", "restart"])
@pytest.mark.parametrize("host", ["pg1", "pg2"])
def test_a_broken_fence_excuses_no_failover_and_no_pause(kind, host):
    fault = fence_fault(kind, host, 10, 60)
    assert_fails(failover(fault, **FENCED), "pg1 ceased to be the primary at 40.0 s")
    assert_fails(steady(fault, pause=3, **FENCED), "no writes from 39.0")


def test_a_broken_fence_adds_one_delay_to_a_failover():
    dead = fence_fault("kill", "pg2", 30, 100)
    for fault, allowed in (
        (event("switchover", "pg1", 39), 26),
        (event("power", "pg1", 39, 120), 72),
    ):
        assert_passes(failover(fault, dead, pause=allowed, **FENCED))
        assert_fails(failover(fault, dead, pause=allowed + 3, **FENCED), "no writes from 39.0")
        assert_fails(failover(fault, pause=allowed, **FENCED), "no writes from 39.0")


def test_a_fence_must_not_exit():
    record = failover(**FENCED) | {"exits": [[5, "pg3", "fence", 1]]}
    assert_fails(record, "the fence of pg3 exited with status 1")


SWITCHOVER = event("switchover", "pg1", 39)
BYSTANDERS = [
    link("degrade", "app", "pg1 pg2 pg3", start=0, end=END, drops="5%"),
    link("flap", "pg1", "pg3", port=8300, cuts=[[n, n + 0.5] for n in range(0, END, 2)]),
    event("slow", "pg1 pg2 pg3", 0, END, sync_seconds=0.1),
    event("freeze", "pg3", 0, END),
    event("power", "pg3", 110, 120),
    event("starve", "pg1", 45, 115, program="postgres"),
]


@pytest.mark.parametrize("other", BYSTANDERS)
@pytest.mark.parametrize("patroni", [{}, RECOMMENDED])
def test_an_unrelated_fault_excuses_nothing(other, patroni):
    def record(**options):
        return failover(SWITCHOVER, other, **patroni, **options)

    assert_passes(record())
    assert_fails(record(pause=74), "no writes from 39.0")
    assert_fails(name_former_primary(crashed(record()), "app", MOVE + 79), "app named pg1")
    assert_fails(stay_writable(record(), 80), "both writable")


def test_frozen_disks_must_not_remove_a_name():
    record = steady(event("freeze", "pg1 pg2 pg3", 0, END))
    record["names"][100][1]["app"] = []
    assert_fails(record, "app named nobody from 25.0")


@pytest.mark.parametrize(
    "disks, kind, time, excused",
    [
        (event("freeze", "pg1 pg2 pg3", 0, 60), "kill", 61, True),
        (event("freeze", "pg1 pg2 pg3", 0, 60), "kill", 75, False),
        (event("freeze", "pg1 pg2 pg3", 0, 60), "pause", 61, False),
        (event("freeze", "pg1 pg2 pg3", 30, 60), "kill", 61, False),
        (event("freeze", "pg1", 0, 60), "kill", 61, False),
        (event("fill", "pg1 pg2 pg3", 0, 60), "kill", 61, False),
        (event("slow", "pg1 pg2 pg3", 0, 60, sync_seconds=0.5), "kill", 61, False),
    ],
)
def test_a_killed_patroni_has_no_name_until_it_can_create_a_session(disks, kind, time, excused):
    record = steady(disks, event(kind, "pg1", 10, 12, program="patroni"))
    record["names"][4 * time][1]["app"] = []
    assert any(names.check_missing_name(record)) is not excused


NEEDLESS = {
    "old election on slow disks": [
        event("slow", "pg1 pg2 pg3", 0, 60, sync_seconds=0.5),
        event("restart", "pg3", 2, 2.5, program="agent"),
    ],
    "refused restart": [event("restart", "pg1", 39, program="postgres", result="status 409")],
    "30 s after a cut of 6 s": [link("cut", "pg1", "pg2 pg3", start=4, end=10)],
    "two harmless faults": [
        link("cut", "pg1", "pg2 pg3", port=8301),
        link("degrade", "pg1", "pg2 pg3", drops="5%"),
    ],
    "two latent faults": [
        event("freeze", "pg1 pg2 pg3"),
        link("degrade", "pg1", "pg2 pg3", drops="syn"),
    ],
    "no election on frozen disks": [event("freeze", "pg1 pg3"), event("power", "pg2")],
    "refused switchover": [event("switchover", "pg1", start=39, result="status 412: no")],
    "old switchover": [event("switchover", "pg1", end=12)],
    "loss in one direction": [link("degrade", "pg1", "pg2 pg3", direction="in", drops="30%")],
    "database port": [link("refuse", "pg1", "pg2 pg3", port=5432)],
    "brief flaps": [link("flap", "pg1", "pg2 pg3", cuts=[[n, n + 1] for n in range(10, 40, 5)])],
    "short pause": [event("pause", "pg1", start=33, program="patroni")],
    "clock ahead": [event("clock", "pg1", start=39, end=39, step=3600)],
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
    "one direction": [link("cut", "pg1", "pg2 pg3", direction="out")],
    "heavy loss": [link("degrade", "pg1", "pg2 pg3", drops="30%")],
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


def test_the_reasons_follow_patronis_timers():
    short, long = [link("cut", "pg1", "pg2 pg3", start=start) for start in (34.5, 30)]
    assert_fails(failover(short), "without a reason")
    assert_passes(failover(short, **SHORT))
    assert_fails(failover(short | {"port": 8300}, **SHORT), "without a reason")
    assert_fails(failover(short, **FENCED), "without a reason")
    assert_passes(failover(long))
    assert_fails(failover(long, ttl=60, retry_timeout=20), "without a reason")
    frozen = event("pause", "pg1", start=20, program="postgres")
    assert_passes(failover(frozen))
    assert_fails(failover(frozen, loop_wait=3), "without a reason")


def test_a_restart_of_postgresql_must_keep_the_lock():
    record = failover(event("restart", "pg1", start=35, end=37, program="postgres"))
    record["roles"][1] = [35, "pg1", "down"]
    assert_fails(record, "pg1 lost the lock at 40.0 s")


@pytest.mark.parametrize(
    "make, fault, patroni, allowed, too_long",
    [
        (failover, event("switchover", "pg1", 39), {}, 5, 74),
        (failover, event("power", "pg1", 39, 120), {}, 35, 55),
        (failover, event("power", "pg1", 39, 120), SHORT, 10, 30),
        (failover, event("power", "pg1", 39, 120), FENCED, 30, 35),
        (failover, link("cut", "pg1", "pg2 pg3 app", start=32, end=120), {}, 35, 55),
        (failover, event("kill", "pg1", 30, 120, program="agent"), {}, 35, 55),
        (steady, event("power", "pg2", 39, 120), {}, 37, 50),
        (steady, event("power", "pg2", 39, 120), RECOMMENDED, 8, 15),
        (steady, link("cut", "pg1", "pg2", start=39, end=120), {}, 63, 80),
        (steady, event("kill", "app", 39, 50, program="pgbouncer"), {}, 12, 20),
        (steady, event("freeze", "pg1 pg2 pg3", 39, 120), {}, 0, 2),
        (steady, event("restart", "pg1", 39, 39.5, program="agent"), {}, 0, 2),
        (steady, link("cut", "pg1", "pg2 pg3", port=8301, start=39, end=120), {}, 0, 2),
    ],
)
def test_each_fault_has_a_bound_on_its_pause(make, fault, patroni, allowed, too_long):
    assert_passes(make(fault, pause=allowed, **patroni))
    assert_fails(make(fault, pause=too_long, **patroni), "no writes from 39.0")


def test_a_quorum_waits_only_if_both_standbys_fail():
    record = steady(event("power", "pg2", 39, 60), pause=5)
    record["schedule"]["settings"] = schedules.PLAIN_SETTINGS | {"replication": "quorum"}
    assert_fails(record, "no writes from 39.0")
    record["events"].append(event("pause", "pg3", 30, 44, program="postgres"))
    assert_passes(record)


def test_the_second_cluster_may_notice_only_the_servers():
    for state in ("cannot write", "has no name"):
        second = {"hosts": [*HOSTS, "second"], "second": [[0, "ok"], [30, state], [50, "ok"]]}
        assert list(checks.check_second_cluster(failover(event("power", "pg1")) | second))
        assert not list(checks.check_second_cluster(failover(event("power", "pg1 pg2")) | second))


def test_the_status_must_explain_a_missing_replica():
    record = failover()
    record["final"]["streaming"] = 0
    assert_fails(record, "0 replicas stream, and the status does not say why")


def test_a_needless_demotion_fails_even_if_the_lock_stays():
    record = failover()
    record["roles"] += [[100, "pg2", "standby"], [103, "pg2", "primary"]]
    assert_fails(record, "pg2 ceased to be the primary at 100.0 s")


def test_new_connections_must_write_in_the_end():
    record = failover()
    record["final"]["failing"] = ["pgbouncer"]
    assert_fails(record, "cannot write: pgbouncer")


def test_a_writer_with_timeouts_must_resume():
    record = failover()
    record["commits"] = [one for one in record["commits"] if one[0] < 122 or one[1] == "direct"]
    record["events"].append(event("kill", "app", 121, 125, program="pgbouncer"))
    assert_fails(record, "writers have not resumed: pgbouncer, reconnecting")


def test_the_doctor_may_report_only_what_is_true():
    record = failover()
    record["final"]["audit"]["Findings"] = [{"Code": "patroni-no-replica", "Summary": "None."}]
    assert_fails(record, "doctor still reports patroni-no-replica")
    record["final"]["streaming"] = 0
    assert_passes(record)


def test_the_doctor_must_notice_a_long_outage():
    record = failover(event("power", "pg1 pg2 pg3", 39, 85), pause=50)
    record["audits"] = [[21, 20, {"Status": "critical"}], [61, 60, {"Status": "ok"}]]
    assert_fails(record, "doctor found no problem")
    record["audits"].append([71, 70, {"Status": "critical"}])
    assert_passes(record)


def with_status(record, site, cluster, start, end):
    """The status has these values from `start` to `end`, and is otherwise ok."""
    record["statuses"] = [
        [time + 0.1, time, site, cluster, "Why."] if start <= time < end else [time, time, *OK]
        for time in range(END)
    ]
    return record


@pytest.mark.parametrize("shown", ["warning", "critical", "unknown"])
def test_the_status_may_be_ok_during_a_gap_only_for_the_documented_delay(shown):
    def record(delay):
        outage = failover(event("power", "pg1 pg2 pg3", 39, 85), pause=50)
        return with_status(outage, "critical", shown, 39 + delay, 90)

    assert_passes(record(statuses.DELAY_MAX))
    assert_fails(record(statuses.DELAY_MAX + 1), "s of the gap from 39.0 to 90.0 s")
    assert statuses.alarm_seconds(record(10)) == (0 if shown == "warning" else 41, 51)


def test_the_status_may_be_critical_for_15_seconds_after_a_gap():
    assert_passes(with_status(failover(pause=5), "critical", "critical", 40, 60))
    assert_fails(with_status(failover(pause=5), "critical", "critical", 40, 61), "at 60.1 s")
    assert statuses.alarm_seconds(with_status(failover(pause=5), "ok", "ok", 0, 0)) == (0, 0)


def test_the_seconds_of_a_wrong_status_are_counted():
    record = with_status(failover(pause=20), "critical", "critical", 46, 80)
    assert statuses.figures(record) == {
        "seconds of ok in long gaps": 7,
        "seconds of false alarms": 5,
    }


def with_incident(record, kind, start, seconds, **more):
    began = 1800000000
    time = datetime.datetime.fromtimestamp(began + start, datetime.timezone.utc).isoformat()
    incident = {"Kind": kind, "Time": time, "Summary": "Down.", **more}
    if seconds is not None:
        incident["OutageSeconds"] = seconds
    return record | {"began": began, "incidents": [incident]}


def test_explain_must_state_no_outage_while_all_writers_commit():
    for record in (
        with_incident(steady(), "restart", 20, 0.01, AtLeast=True),
        with_incident(steady(), "restart", 20, 30, AtMost=True),
        with_incident(steady(), "no-commits", 20, 15),
        with_incident(steady(), "ongoing", 100, None),
        with_incident(failover(), "failover", 30, 10),
        with_incident(failover(pause=5), "failover", 10, 35),
        with_incident(failover(pause=5), "restart", 80, 5),
    ):
        assert_fails(record, "while all writers committed: Down.")


def test_the_time_between_two_pauses_counts_as_service():
    assert incidents.seconds_in_service(10, 60, [(50, 70), (8, 12), (9, 11)]) == 38
    assert incidents.seconds_in_service(10, 60, [(20, 30)]) == 40


def test_explain_may_state_a_real_outage_or_a_doubt():
    assert_passes(with_incident(failover(pause=5), "failover", 38, 7))
    assert_passes(with_incident(failover(), "switchover", 39, 1.2))
    assert_passes(with_incident(failover(), "failover", 10, 30, AtMost=True))
    assert_passes(with_incident(steady(), "lock-regained", 20, None))
    assert_passes(with_incident(steady(), "servers", 20, 30))


def test_a_critical_status_needs_a_real_problem():
    def record(fault, cluster, make=steady):
        return with_status(make(fault), "critical", cluster, 70, 80)

    server, other = [event("kill", host, 60, 85, program="agent") for host in ("pg3", "app")]
    assert_passes(record(server, "warning"))
    assert_fails(record(server, "critical"), "critical at 70.1 s without a reason: Why.")
    assert_fails(record(other, "ok"), "without a reason")
    assert_fails(record(server | {"start": 10, "end": 20}, "ok"), "without a reason")
    assert_passes(record(event("power", "pg1", 39, 85), "critical", failover))  # a former primary
    assert_fails(record(event("power", "pg1", 39, 45), "critical", failover), "without a reason")


@pytest.mark.parametrize("status", [-6, -9, 0, 1])
def test_an_agent_must_not_crash_or_run_out_of_memory(status):
    record = failover() | {"exits": [[5, "app", "agent", status]]}
    assert_fails(record, "exited with status %d" % status)


def test_a_stalled_run_never_passes_and_excuses_no_lost_commit():
    paused, starved = failover(), failover() | {"cpu_waits": [[10, 1.5]]}
    del paused["names"][20:28]
    for record in (paused, starved):
        assert checks.evaluate(record)[0] == "inconclusive"
        record["final"]["rows"].pop()
        assert_fails(record, "lost")


def test_the_figures():
    record = name_former_primary(failover(pause=7), "dnsmasq", MOVE + 3)
    record["names"][8][1]["dnsmasq"] = []
    record["commits"] += [[time, "local", 0, "pg2", True] for time in range(44, 47)]
    record["commits"].sort()
    assert history.figures(record | {"refusals": [[41, "defaults"]]}) == {
        "switchovers": 1,
        "early failovers": 0,
        "other failovers": 0,
        "interruptions": 1,
        "seconds without writes": 8,
        "seconds without writes on new connections": 8,
        "floor": 5,
        "longest pause": 8,
        "lost rows": 0,
        "refused writes": 1,
    }
    assert names.name_seconds(record) == (3, 0.25)
    assert downtime.seconds_by_cause(record) == {downtime.STANDBY: 5, downtime.RECONNECTING: 3}


@pytest.mark.parametrize("product, resolver", [("proconsul", "dnsmasq"), ("etcd", "app")])
def test_a_wrong_name_counts_only_while_the_application_can_reach_the_server(product, resolver):
    def wrong(*events, prepare=lambda record: record):
        record = prepare(failover(SWITCHOVER, *events, product=product))
        return names.name_seconds(name_former_primary(record, resolver, MOVE + 10))[0]

    assert wrong() == wrong(link("cut", "app", "pg1", port=8300, end=END)) == 10
    assert wrong(link("delay", "app", "pg1", end=END, round_trip=0.7)) == 10
    assert wrong(link("cut", "pg1", "app", end=46)) == 4
    assert wrong(link("flap", "pg1", "app", cuts=[[40, 42], [44, 46]])) == 6
    assert wrong(event("pause", "pg1", 43, 60, program="host")) == 3
    assert wrong(prepare=crashed) == 0


def test_a_primary_without_the_lock_needs_a_name_too():
    record = steady() | {"lock": [[0, "pg1"], [20, None], [50, "pg1"]]}
    for _, responses in record["names"][4 * 30 : 4 * 40]:
        responses["dnsmasq"] = []
    assert names.name_seconds(record) == (0, 10)


def test_a_failover_is_early_if_a_fence_has_ended_the_lock():
    record = failover(event("power", "pg1"), **FENCED) | {"fences": [[20, "pg3", "ended"]]}
    assert history.moves(record)["other failovers"] == 1
    record["fences"].append([MOVE, "pg3", "ended"])
    assert history.moves(record) == {"switchovers": 0, "early failovers": 1, "other failovers": 0}


def changed(kind, identity, *events, key="names", named=(50, 60)):
    """Returns a history in which pg3 is another database from 20 s on. The application's resolvers
    add it to a name for the period `named`."""
    change = event(kind, "pg3", 10, 100, program="host", stopped=10)
    record = steady(change, *events) | {"leaders": [[0, "pg2"]]}
    record["schedule"]["events"] = [PLANNED | {"kind": kind}]
    record["identities"] = [[0, host, "db"] for host in DATABASES]
    record["identities"] += [[10, "pg3", None], [20, "pg3", identity], [100, "pg3", "db"]]
    record["replica_names"] = [
        [time, dict.fromkeys(responses, ["pg2"])] for time, responses in record["names"]
    ]
    for time, responses in record[key]:
        if named[0] <= time < named[1]:
            responses["app"] = responses["dnsmasq"] = [*responses["app"], "pg3"]
    return record


def other_seconds(record):
    """Returns the seconds and the excused seconds of the primary's name and of the replicas'."""
    return list(identities.figures(record).values())


def test_any_second_with_another_database_fails():
    assert_passes(changed("rescope", "staging", named=(0, 0)))
    record = changed("rescope", "staging", key="replica_names", named=(50, 50.25))
    result, (complaint, _) = checks.evaluate(record)
    assert result == "failed"
    assert "the replicas' name on app led to the database staging on pg3 from 50.0" in complaint
    assert other_seconds(record) == [0, 0, 0.25, 0]


def test_a_free_lock_does_not_excuse_another_database():
    record = changed("exchange", "second") | {"lock": [[0, "pg1"], [45, None], [65, "pg1"]]}
    assert not list(names.check_wrong_name(record))
    assert "the primary's name on app" in next(identities.check_other_database(record))
    assert campaign.all_figures(record)["seconds with another database"] == 10


def test_only_a_running_postgresql_is_another_database():
    assert other_seconds(changed("rescope", "staging", named=(0, 22))) == [2, 0, 0, 0]
    assert other_seconds(changed("rescope", "staging", named=(99, END))) == [1, 0, 0, 0]


def test_an_agent_without_contact_may_keep_an_address_but_not_add_one():
    cut = link("cut", "app", "pg1 pg2 pg3", port=8300, start=5, end=70)
    kept = changed("rescope", "staging", cut, key="replica_names", named=(0, 60))
    assert not list(identities.check_other_database(kept))
    assert other_seconds(kept) == [0, 0, 0, 40]
    assert other_seconds(changed("rescope", "staging", cut)) == [10, 0, 0, 0]
    late_cut = cut | {"start": 55}
    assert other_seconds(changed("rescope", "staging", late_cut)) == [10, 0, 0, 0]


def test_a_copy_is_excused_only_if_the_agent_has_not_seen_its_key_expire():
    def cut_at(start):
        return link("cut", "app", "pg1 pg2 pg3", port=8300, start=start, end=70)

    assert other_seconds(changed("copy", "copy", cut_at(35))) == [0, 10, 0, 0]
    assert other_seconds(changed("copy", "copy", cut_at(45))) == [10, 0, 0, 0]
    assert other_seconds(changed("copy", "copy", named=(40, 50))) == [7, 3, 0, 0]


def add_run(seed, record):
    directory = seed.directory / ("%s-%d" % (record["product"], len(seed.runs)))
    directory.mkdir(parents=True)
    history.save(record, str(directory / "history.json.gz"))
    return seed.add(directory)


@pytest.mark.parametrize(
    "ours, theirs, result",
    [("1", "1", "passed"), ("110100", "001010", "passed"), ("111110", "000000", "failed")],
)
def test_a_seed_with_more_failovers_is_repeated(tmp_path, ours, theirs, result):
    counts = {"proconsul": list(ours), "consul": list(theirs)}
    seed = campaign.Seed(tmp_path, 1, counts)
    while missing := seed.missing_runs():
        assert seed.result() == "inconclusive"
        make = {"0": steady, "1": failover}[counts[missing[0]].pop(0)]
        add_run(seed, make(event("power", "pg1"), product=missing[0]))
    assert not any(counts.values())
    assert campaign.Seed(tmp_path, 1, counts).result() == result
    picture = xml.etree.ElementTree.parse(seed.runs[0].directory / "picture.svg").getroot()
    assert "40.0 to 130.0 s: pg2" in picture.itertext()


def test_a_failed_process_fails_a_seed_whose_run_is_inconclusive(tmp_path):
    seed = campaign.Seed(tmp_path, 1, ["proconsul"])
    run = add_run(seed, failover() | {"cpu_waits": [[10, 1.5]]})
    assert seed.result() == "inconclusive"
    (run.directory / FAILURES_FILE).write_text("agent on pg1 has ended with SIGABRT\n")
    assert seed.result() == "failed" and "SIGABRT" in seed.report()


def test_with_a_streaming_agent_wrong_names_are_compared_with_consuls(tmp_path):
    products = ["proconsul", "consul"]
    ours = failover(event("power", "pg1")) | {"streaming_agent": True}
    for _, responses in ours["names"]:
        responses["dnsmasq"] = ["pg1"]
    seed = campaign.Seed(tmp_path, 1, products, repeat="none")
    add_run(seed, ours)
    add_run(seed, failover(event("power", "pg1"), product="consul"))
    assert seed.result() == "passed"
    (complaint,) = campaign.check_totals([seed], products, streaming_agent=True)
    assert "seconds with a wrong name" in complaint


def test_the_totals_of_the_first_runs_are_judged(tmp_path):
    products = ["proconsul", "consul"]

    def seed(name, ours, theirs):
        result = campaign.Seed(tmp_path / name, 1, products, repeat="none")
        add_run(result, ours(event("power", "pg1"), pause=5))
        add_run(result, theirs(event("power", "pg1"), product="consul", pause=9))
        return result

    def complaints(seeds):
        return list(campaign.check_totals(seeds, products))

    equal = seed("equal", failover, failover)
    worse, better = seed("worse", failover, steady), seed("better", steady, failover)
    assert complaints(10 * [equal] + 4 * [worse])[0].endswith(
        "14 other failovers, but 10 with Consul"
    )
    assert complaints(20 * [equal] + 28 * [worse] + 20 * [better])
    assert complaints(60 * [equal] + 4 * [worse] + 3 * [better]) == []


def test_the_seeds_that_cut_agents_off_have_their_own_totals(tmp_path):
    products = ["proconsul", "previous", "etcd"]
    seeds = [campaign.Seed(tmp_path, number, products) for number in (2001, 3001)]
    for seed, wrong in zip(seeds, ((0, 0, 0), (2, 20, 1))):
        for product, seconds in zip(products, wrong):
            record = name_former_primary(failover(product=product), "dnsmasq", MOVE + seconds)
            add_run(seed, name_former_primary(record, "app", MOVE + seconds))
    random, cut_off = "".join(campaign.totals(seeds, products)).split("Agents are cut off (1)")
    assert "| seconds with a wrong name | 0 | 0 | 0 |" in random
    assert "name: 2.0, against 20.0 (Previous release), a ratio of 0.10" in cut_off


def test_the_previous_release_gets_the_same_checks_but_fails_no_seed(tmp_path):
    products = ["proconsul", "previous"]
    seed = campaign.Seed(tmp_path, 1, products)
    add_run(seed, cut_off_application(4))
    add_run(seed, cut_off_application(30, product="previous") | {"cpu_waits": [[10, 1.5]]})
    add_run(seed, cut_off_application(30, product="previous"))
    assert seed.result() == "passed"
    assert "previous-2/picture.svg: failed\n    app named the demoted pg1" in seed.report()
    totals = "".join(campaign.totals([seed], products))
    assert "Proconsul: 1 runs passed the checks, 0 failed, and 0 were inconclusive" in totals
    assert "release: 0 runs passed the checks, 1 failed, and 1 were inconclusive, 1 of" in totals
    add_run(seed, cut_off_application(30))
    assert seed.result() == "failed"


def test_the_dropped_runs_of_every_product_are_reported(tmp_path):
    products, stall = ["proconsul", "consul", "etcd"], {"cpu_waits": [[10, 1.5]]}
    seed = campaign.Seed(tmp_path, 1, products)
    add_run(seed, cut_off_application(30) | stall)
    add_run(seed, cut_off_application(4) | stall)
    add_run(seed, cut_off_application(4))
    add_run(seed, failover(product="consul") | stall)
    (seed.directory / "etcd-1").mkdir()
    assert [line.split("; ")[-1] for line in campaign.dropped_runs([seed], products)] == [
        "Proconsul: 2 of 3 runs were dropped",
        "failed check_demoted_name",
        "failed no check",
        "Consul with `min_quorum`: 1 of 1 runs were dropped",
        "the checks do not apply",
        "etcd and HAProxy: 1 of 1 runs were dropped",
        "  1/etcd-1: did not finish",
        "The totals omit these seeds for all products: 1",
    ]


def test_the_summary_has_both_configurations_of_consul_in_each_layout(tmp_path):
    products, power = ["consul", "consul-defaults"], event("power", "pg1")
    seeds = [campaign.Seed(tmp_path, number, products) for number in (1001, 1004, 1002, 1003)]
    *combined, dedicated, incomplete = seeds
    for seed in combined:
        add_run(seed, steady(power, product="consul", pause=29))
        record = stay_writable(failover(power, product="consul-defaults", pause=9), 5)
        record["final"]["rows"].pop()
        add_run(seed, name_former_primary(record, "dnsmasq", MOVE + 0.25))
    add_run(dedicated, steady(power, product="consul"))
    record = steady(power, product="consul-defaults", pause=END)
    record["final"]["rows"] = None
    add_run(dedicated, record)
    add_run(incomplete, steady(power, product="consul", pause=29))
    add_run(incomplete, steady(power, product="consul-defaults") | {"cpu_waits": [[10, 1.5]]})
    (incomplete.directory / "consul-defaults-2").mkdir()
    assert campaign.summary(seeds, products).splitlines()[2:] == [
        "| **Database hosts are the servers (2)** | | | | | | | | | | |",
        "| Consul with `min_quorum` | 60 | 30 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
        "| Consul without `min_quorum` | 20 | 10 | 0 | 0.5 | 10 | 0 | 2 | 2 | 0 | 0 |",
        "| **Dedicated servers (1)** | | | | | | | | | | |",
        "| Consul with `min_quorum` | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
        "| Consul without `min_quorum` | 91 | 91 | 0 | 0 | 0 | 0 | 0 | 0 | 1 | 2 |",
    ]


def test_the_seeds_of_a_commit_are_new():
    assert schedules.seeds_of_commit("0" * 40, 2) == [10000, 10001]
    seeds = [schedules.seeds_of_commit(digit * 40, 1000) for digit in "12ef"]
    assert len(set().union(*seeds)) == 4000


def test_new_seeds_restart_some_killed_agents_and_leave_others_down():
    def kills(seeds):
        events = [one for seed in seeds for one in schedules.generate(seed)["events"]]
        return {
            (one.get("supervised", False), one["seconds"] > 1)
            for one in events
            if one["kind"] == "kill" and one["program"] == "agent"
        }

    assert kills(range(1001, 1061)) == {(False, True)}
    assert kills(range(2001, 2061)) == {(False, True), (True, False)}


def test_the_schedules_are_repeatable_and_use_every_kind_of_event():
    assert schedules.generate(7) == schedules.generate(7) != schedules.generate(8)
    kinds = {
        one["kind"] for seed in range(1000, 1060) for one in schedules.generate(seed)["events"]
    }
    assert kinds == {*schedules.WEIGHTS, *schedules.MORE_WEIGHTS} <= set(vars(Injector))


def test_new_seeds_have_each_fault_of_each_members_fence():
    def faults(seeds):
        events = [one for seed in seeds for one in schedules.generate(seed)["events"]]
        return {(one["kind"], one["role"]) for one in events if one.get("program") == "fence"}

    kinds, roles = ("kill", "pause", "stop", "restart"), ("primary", "standby", "replica")
    assert faults(range(10000, 10100)) == {(kind, role) for kind in kinds for role in roles}
    assert faults(range(8000, 8100)) == faults(range(10000, 10100))
    assert not faults(range(1, 8000, 7)) and set(kinds) <= set(vars(Injector))


def test_new_seeds_have_each_command_and_keep_their_other_events(monkeypatch):
    def events():
        return [one for seed in range(10000, 10100) for one in schedules.generate(seed)["events"]]

    commands = {one["command"] for one in events() if one["kind"] == "command"}
    assert commands == set(schedules.COMMANDS) <= set(vars(Operator))
    others = [one for one in events() if one["kind"] != "command"]
    monkeypatch.setattr(schedules, "draw_commands", lambda *_: ())
    assert events() == others


@pytest.mark.parametrize(
    "seed, job, fenced",
    [
        (1001, {}, True),
        (1001, {"product": "previous"}, False),
        (1001, {"product": "consul"}, False),
        (1001, {"streaming_agent": "consul"}, False),
        (4001, {}, False),
        (6001, {}, False),
    ],
)
def test_a_cluster_is_fenced_wherever_it_can_be(seed, job, fenced):
    common = {"product": "proconsul", "patroni": "recommended", "delay": GENERATED_DELAY}
    assert experiment.is_fenced(common | job | {"schedule": schedules.generate(seed)}) is fenced


def test_each_schedule_with_a_load_balancer_exists_for_both_versions_of_patroni():
    for seed in range(6000, 6500):
        first, second = schedules.generate(seed), schedules.generate(seed + 500)
        assert first["events"] == second["events"]
        assert first["settings"]["installed_patroni"] != second["settings"]["installed_patroni"]


def test_behind_a_load_balancer_only_the_database_hosts_need_no_name():
    servers = ["s1", "s2", "s3"]
    record = failover() | {"hosts": servers + HOSTS, "servers": servers, "leaders": [[0, "s3"]]}
    record["schedule"]["settings"] = schedules.PLAIN_SETTINGS | {"layout": "balancer"}
    for _, responses in record["names"]:
        for server, database in zip(servers, DATABASES):
            responses[server] = responses.pop(database)
    assert_passes(record)
    record["names"][80][1]["s2"] = []
    assert_fails(record, "s2 named nobody from 20.0")


def test_only_new_seeds_cut_the_power_of_the_whole_site():
    def count(first):
        return sum(
            any((one["kind"], one["role"]) == ("power", "everyone") for one in schedule["events"])
            for schedule in map(schedules.generate, range(first, first + 100))
        )

    assert (count(2000), count(5000)) == (0, 100)
    assert 10 < count(10000) < 50


def test_nine_seeds_have_every_pair_of_changes():
    pairs, kinds = set(), set()
    for seed in range(4001, 4010):
        first, *events = schedules.generate(seed)["events"]
        (second,) = [one for one in events if one["kind"] in ("recreate", "restart_paused")]
        pairs.add((first["kind"], second["kind"], second.get("leaves")))
        kinds |= {one["kind"] for one in (first, *events)}
    assert len(pairs) == 9
    assert kinds <= set(dir(ChangeInjector))


def test_the_site_has_the_generated_settings(tmp_path):
    arguments = "site create -server a=10.0.0.1 -database a -scope db -app a".split()
    run_program([BINARY, *arguments], cwd=tmp_path, check=True)
    assert (tmp_path / "site/dnsmasq.conf").read_text().endswith(DNSMASQ)
    assert yaml.safe_load((tmp_path / "site/recommended-dcs.yml").read_text()) == RECOMMENDED
    assert yaml.safe_load(blocks("how-to/patroni-settings.md")["recommended"]) == RECOMMENDED
    dynamic = json.loads((tmp_path / "site/dynamic-db.json").read_text())
    assert dynamic["proconsul"] == {"early_failover": GENERATED_DELAY}
    settings = "".join("%s = %s\n" % setting for setting in PGBOUNCER.items())
    assert settings in (tmp_path / "site/hosts/a/pgbouncer.ini").read_text()
    assert settings in pathlib.Path(ROOT, "docs/how-to/dns-forwarding.md").read_text()
