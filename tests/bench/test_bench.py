"""Tests that the benchmarks parse their tools' output and evaluate their targets correctly, and
that the scripts run."""
import argparse
import json
import os
import pathlib
import runpy
import sys
import threading
import types

import pytest

import growth_report
import incident_report
import incident_site
import intruder_scenes
import loads
import machine
import naming
import reader_scenes
import reader_scores
import report
import wide_bench
import wide_report
from harness import BINARY, ROOT, run_program

HERE = os.path.dirname(os.path.abspath(__file__))
PAGE = pathlib.Path(ROOT, "docs/internals/performance.md")
QUIET = dict.fromkeys(("failed", "moved", "two", "lost", "lost_synchronous", "stall", "stops"), 0)
DNSPERF = """
  Queries sent:         1000
  Queries completed:    998 (99.80%)
  Queries lost:         2 (0.20%)

  Response codes:       CODES
  Average packet size:  request 47, response 64
  Run time (s):         2.000000
  Queries per second:   499.0

  Average Latency (s):  0.000751 (min 0.000040, max 0.010)
"""


@pytest.fixture(name="consul")
def program_that_calls_itself_consul(tmp_path):
    program = tmp_path / "consul"
    program.write_text("#!/bin/sh\necho Consul v1.16.4\n")
    program.chmod(0o755)
    return str(program)


def help_of(script):
    return run_program([sys.executable, os.path.join(HERE, script), "--help"], check=True).stdout


@pytest.mark.parametrize(
    "codes, good",
    [
        ("NOERROR 998 (100.00%)", 998),
        ("NOERROR 90 (9.00%), NXDOMAIN 908 (91.00%)", 90),
        ("NXDOMAIN 998 (100.00%)", 0),
    ],
)
def test_only_noerror_responses_are_counted(codes, good):
    figures = loads.parse_dnsperf(DNSPERF.replace("CODES", codes))
    assert figures["operations"] == good
    assert figures["errors"] == 1000 - good
    assert figures["duration_s"] == 2
    assert figures["latency_ms"] == pytest.approx(0.751)


def test_output_without_figures_is_an_error_and_not_a_zero():
    with pytest.raises(loads.LoadError):
        loads.parse_dnsperf("Error: unable to connect")
    with pytest.raises(loads.LoadError):
        loads.parse_wrk("unable to connect to 127.0.0.1:8500 Connection refused")


class FixedClock:
    def read(self):
        return 2.0, 1.0


def test_a_write_that_hangs_does_not_prolong_a_failover():
    released, writes, timeouts = threading.Event(), [], []

    def put(key, _value, timeout):
        writes.append(key)
        if len(writes) > 3:
            return True
        released.wait(timeout)
        timeouts.append(key)
        raise TimeoutError

    loads.first_acknowledgment([types.SimpleNamespace(put=put)])
    assert len(writes) > 3 and not timeouts
    released.set()


def test_a_load_that_mostly_fails_gives_no_figures():
    figures = loads.rates(1000, 10, 2, FixedClock(), {})
    assert (figures["per_s"], figures["cpu_us"], figures["strangers_pct"]) == (500, 2000, 1)
    for operations, errors in ((1000, 11), (0, 5), (0, 0)):
        with pytest.raises(loads.LoadError):
            loads.rates(operations, errors, 2, FixedClock(), {})


@pytest.mark.parametrize(
    "bar, ratio, met",
    [
        ((report.AT_LEAST, 4), 4.0, True),
        ((report.AT_LEAST, 4), 3.99, False),
        ((report.AT_MOST, 0.25), 0.25, True),
        ((report.AT_MOST, 0.25), 0.26, False),
    ],
)
def test_a_target_is_met_by_an_equal_figure(bar, ratio, met):
    assert report.bar_met(bar, ratio) is met


def test_the_table_has_medians_ratios_and_missed_targets():
    ours = report.medians({"put-64": [{"per_s": rate, "cpu_us": 50} for rate in (900, 800, 100)]})
    theirs = report.medians({"put-64": [{"per_s": 100, "cpu_us": 100}] * 3})
    lines, missed = report.table(ours, theirs)
    assert lines[1:] == [
        ("PUT, 64 connections", "800 /s", "100 /s", "8.00", "≥ 4", "yes"),
        ("PUT, 64 connections, CPU per request", "50 µs", "100 µs", "0.50", "≤ 0.25", "**no**"),
    ]
    assert missed == ["PUT, 64 connections, CPU per request"]


def test_the_previous_release_has_a_column_but_no_part_in_the_ratio():
    ours, theirs, previous = ({("put-64", "per_s"): rate} for rate in (800, 100, 700))
    lines, _ = report.table(ours, theirs, previous=previous)
    assert report.as_markdown(lines, []).splitlines() == [
        "| measured | previous release | Proconsul | Consul | ratio | target | met |",
        "|---|--:|--:|--:|--:|--:|---|",
        "| PUT, 64 connections | 700 /s | 800 /s | 100 /s | 8.00 | ≥ 4 | yes |",
    ]


def test_a_single_product_has_no_ratio_and_misses_no_target():
    lines, missed = report.table(report.medians({"put-64": [{"per_s": 1}]}), {})
    assert lines[1:] == [("PUT, 64 connections", "1 /s", "–", "–", "≥ 4", "")]
    assert missed == []


def test_updating_the_table_preserves_the_surrounding_text():
    page = "before\n%s\nold\n%s\nafter\n" % (report.BEGIN, report.END)
    assert report.replace_table(page, "new") == page.replace("old", "new")
    with pytest.raises(ValueError):
        report.replace_table("no marks", "new")
    report.replace_table(PAGE.read_text(encoding="utf-8"), "new")


def test_only_consuls_servers_get_its_fast_log_store_and_the_report_names_it(consul, tmp_path):
    for binary, is_server, has_wal in ((consul, 1, True), (consul, 0, False), (BINARY, 1, False)):
        agent = types.SimpleNamespace(binary=binary, is_server=is_server, extra={})
        machine.use_fast_log_store(agent)
        assert agent.extra == ({"raft_logstore": {"backend": "wal"}} if has_wal else {})
    facts = machine.facts(argparse.Namespace(dir=str(tmp_path)), {"consul": consul})
    assert "`wal`" in dict(facts)["Consul's log store"]


def test_a_missing_consul_is_reported_before_anything_starts(tmp_path):
    program = tmp_path / "proconsul"
    program.write_text("#!/bin/sh\nexit 1\n")
    program.chmod(0o755)
    environment = {
        **os.environ,
        "PROCONSUL_BINARY": str(program),
        "CONSUL_BINARY": str(tmp_path / "none"),
    }
    done = run_program([sys.executable, HERE + "/run", "--dir", tmp_path], env=environment)
    assert done.returncode == 2
    assert "CONSUL_BINARY" in done.stderr


@pytest.mark.deep
@pytest.mark.parametrize(
    "command, row",
    [
        (
            "site --product=proconsul --agents=4 --clusters=1 --rounds=1 --seconds=1 --warm-up=0"
            " --fences",
            "idle, with fences: wake-ups",
        ),
        ("longest-step --nodes=10 --connections=1 --seconds=0", "| Gossip |"),
    ],
)
def test_the_scripts_of_the_speed_page_run(command, row, tmp_path):
    script, *arguments = command.split()
    command = [sys.executable, os.path.join(HERE, script), *arguments, "--dir", tmp_path]
    done = run_program(command, timeout=300)
    assert done.returncode == ("target missed" in done.stdout) and row in done.stdout, done
    assert "error: " not in done.stderr  # A process has failed, which also gives the status 1.


@pytest.mark.deep
def test_the_watchers_benchmark_runs():
    arguments = ["a=" + BINARY, "b=" + BINARY, *"--secure --watchers=8 --runs=1 --rounds=1".split()]
    done = run_program([sys.executable, HERE + "/watchers", *arguments], timeout=300)
    assert done.returncode == ("missed" in done.stdout) and "`peak_mib`" in done.stdout, done


@pytest.mark.deep
def test_the_intruders_benchmark_runs():
    arguments = "--seconds=0.5 --connections=1 --scale=0.001".split()
    done = run_program([sys.executable, HERE + "/intruders", *arguments], timeout=900)
    assert done.returncode in (0, 1) and "Traceback" not in done.stderr, done
    for scene in intruder_scenes.SCENES:
        assert "| %s | %s |" % (scene.token, scene.name) in done.stdout


@pytest.mark.deep
def test_the_wide_benchmark_runs(tmp_path):
    arguments = [BINARY, "--size=0.1", "--seconds=0", "--dir", tmp_path, "--json", tmp_path / "out"]
    done = run_program([sys.executable, HERE + "/wide", *arguments], timeout=900)
    assert done.returncode == 0, done
    # The 133 rows with a peer, two floors, and seven rows that only Proconsul has
    assert len(json.loads((tmp_path / "out").read_text())) == 133 + 2 + 7


def test_the_wide_benchmark_summarizes_medians_and_ignores_an_earlier_release():
    table = wide_report.Report(["consul", "etcd", "old", "new"], peers=["consul", "etcd"])
    runs = {"fast": (1, 2, 90), "even": (10, 10, 10), "slow": (5, 30, 40), "floor_x": (99, 99, 99)}
    for name, figures in runs.items():
        for own in figures:
            walls = {"consul": 20, "etcd": 10, "old": 1, "new": own}
            table.add(name, wide_report.Row(walls, {}, None))
    table.add("alone", wide_report.Row({"old": 1, "new": 99}, {}, 1))
    for name, floor in ("near_floor", 8), ("far_from_floor", 7):
        table.add(name, wide_report.Row({"etcd": 11, "new": 10}, {}, floor))
    *totals, worst, second, third = table.summary()
    assert totals == [
        "rows with a peer: 5",
        "slower than the best peer: 1",
        "above 0.5: 4",
        "of those, also above 1.3 times their floor: 3",
        "median ratio: 0.91",
    ]
    assert worst.startswith("slow ") and worst.split()[-2:] == ["3.00!", "30.00"]
    assert second.startswith("even ") and "1.00*" in second
    assert third.startswith("far_from_floor ")
    # The runs of the row `slow` differ by more than its median differs from the earlier release's.
    count, worse = table.regressions()
    assert count.endswith(": 1") and worse.startswith("even ")


class IdleProduct:
    program, etcd, idle_ms_per_s = "product", False, 0

    def cpu_ms(self):
        return 0


@pytest.mark.parametrize("wrong", [0, 1, 25, 50])
def test_the_wide_benchmark_rejects_a_wrong_response(wrong):
    responses = iter([number != wrong for number in range(51)])
    table = wide_report.Report(["product"], peers=[])
    options = types.SimpleNamespace(rows="", seconds=3600)
    bench = wide_bench.Bench([IdleProduct()], options, table, recursor=None, run=0)
    with pytest.raises(wide_bench.WrongResponse):
        bench.row("row", lambda _: wide_bench.Job(lambda: next(responses), bool), most=10)
    assert not table.runs


@pytest.mark.deep
def test_the_growth_benchmark_runs():
    arguments = ["a=" + BINARY, "b=" + BINARY, "--sizes=1", "--rounds=1"]
    done = run_program([sys.executable, HERE + "/growth", *arguments], timeout=900)
    assert done.returncode == 0, done
    for row in [*growth_report.TARGETS, "catch_up_peak_mib"]:
        assert "`%s`" % row in done.stdout


def test_the_growth_benchmark_reports_ranges_ratios_and_missed_targets():
    results = growth_report.Results(["old", "new"])
    for old, new in ((100, 230), (200, 250), (600, 260)):
        results.add("status", 10, "old", old, 7)
        results.add("status", 10, "new", new, None)
    cells = ["200 (100–600)", "250 (230–260)", "1.250", "7 / –", "1.2, **missed**"]
    assert results.line("status", 10)[2:] == cells
    assert results.problems() == ["target missed: status"]


@pytest.mark.parametrize(
    "body, exact, agrees",
    [
        (b'[{"Node":"ab","ModifyIndex":12345}]', True, True),
        (b'[{"Node":"a","ModifyIndex":12}]', True, False),
        (b'[{"Node":"a","ModifyIndex":12}]', False, True),
        (b"[]", False, False),
    ],
)
def test_the_growth_benchmark_notices_a_shorter_response(body, exact, agrees):
    def run(response):
        lengths = [growth_report.comparable_length(response)]
        return types.SimpleNamespace(lengths=lengths, exact=exact, is_proconsul=True, size=1)

    results = growth_report.Results(["old", "new"])
    runs = {"old": run(b'[{"Node":"ab","ModifyIndex":9}]'), "new": run(body)}
    results.compare_lengths("node", runs)
    assert (results.problems() == []) is agrees


@pytest.mark.deep
def test_the_storage_benchmark_runs():
    arguments = "--only change transactions large waits --rounds=1 --seconds=1 --scale=0.01".split()
    done = run_program(
        [sys.executable, HERE + "/storage", "--before", BINARY, *arguments], timeout=300
    )
    assert done.returncode == 0 and "`change_peak_mib`" in done.stdout, done


@pytest.mark.parametrize(
    "holder, named, writable, expected",
    [
        # The former primary stays in DNS after a failover.
        (
            [(0, "a"), (20, None), (21, "b")],
            [(0, "a"), (24, "ab"), (90, "b")],
            [(0, "a"), (15, ""), (22, "b")],
            (68, 69, 2),
        ),
        # The new primary drops out of DNS again, so only its second appearance counts.
        (
            [(0, "a"), (20, "b")],
            [(0, "a"), (20, ""), (22, "b"), (23, ""), (25, "b")],
            [(0, "a"), (20, ""), (21, "b")],
            (4, 0, 3),
        ),
        # The holder does not change. Time before the event does not count.
        ([(0, "a")], [(0, ""), (5, "a"), (17, ""), (55, "a")], [(0, "a")], (None, 0, 38)),
    ],
)
def test_the_primary_name_benchmark_computes_its_figures(holder, named, writable, expected):
    timelines = [holder] + [
        [(when, set(members)) for when, members in timeline] for timeline in (named, writable)
    ]
    assert naming.figures(list(naming.spans(timelines, 10, 100))) == expected


@pytest.mark.parametrize(
    "script, word",
    [
        ("site-growth", "extrapolates"),
        ("growth", "store grows"),
        ("elections", "Measures elections"),
        ("overload", "large site"),
        ("steady-load", "descriptors"),
    ],
)
def test_the_benchmarks_of_large_sites_load(script, word):
    assert word in help_of(script)


def test_the_streaming_outage_benchmark_loads():
    assert "--outage" in help_of("streaming-outage")


def load_script(name):
    return runpy.run_path(os.path.join(HERE, name))


def incident_jobs(monkeypatch, *arguments):
    monkeypatch.setattr(sys, "argv", ["incidents", *arguments])
    script = load_script("incidents")
    return list(script["list_jobs"](script["arguments"]()))


@pytest.mark.parametrize(
    "incident, settings, result, violation",
    [
        ("dies", "generated", {"moved": True, "lost": 3}, None),
        ("dies", "patroni", {"lost_synchronous": 1}, "1 synchronous commits are lost"),
        ("dies", "generated", {"failed": True}, "did not recover"),
        ("patroni-dead", "patroni", {"two": 15}, None),
        ("patroni-dead", "generated", {"two": 0.1}, "two primaries"),
        ("freeze-30", "generated", {"two": 0.6, "moved": True}, None),
        ("freeze-30", "generated", {"two": 3, "moved": True}, "two primaries"),
        ("cut-12", "generated", {"moved": True}, "needlessly"),
        ("cut-12", "short", {"moved": True, "stops": 1}, None),
        ("servers-down", "short", {"stops": 1}, "needlessly"),
    ],
)
def test_an_incident_fails_if_it_breaks_a_guarantee(
    monkeypatch, incident, settings, result, violation
):
    (job,) = incident_jobs(monkeypatch, BINARY, "--only", incident, "--settings", settings)
    found = list(incident_report.violations(job, QUIET | result))
    assert [violation in text for text in found] == [True] * bool(violation)


def test_two_primaries_count_only_while_both_respond():
    new = [10 + n / 5 for n in range(50)]
    assert incident_site.overlap([[0, 0.2, 9], new]) == 0
    assert incident_site.overlap([[0, 15], new]) == pytest.approx(0.1)
    assert incident_site.overlap([[9.5, 10.3, 11.1], new]) == pytest.approx(1.2)


def test_the_targets_compare_each_variant_with_its_peer(consul, monkeypatch):
    jobs = incident_jobs(monkeypatch, BINARY, consul, "--layouts", "tutorial,gitlab")
    pauses = {"generated": 20, "short": 9, "consul": 40, "consul-defaults": 16}
    results = [QUIET | {"pause": pauses[job["consul"] or job["settings"]]} for job in jobs]
    results[[job["incident"] for job in jobs].index("servers-restart")] = None
    rows = [line.strip("| ").split(" | ") for line in incident_report.targets(jobs, results)[2:]]
    assert [[row[0].split()[-1], row[1], *row[3:]] for row in rows] == [
        ["(tutorial)", "20.0", "40.0", "0.50", "≤ 0.5", "yes"],
        ["(tutorial)", "9.0", "16.0", "0.56", "≤ 0.5", "**no**"],
        ["(tutorial)", "117.0", "208.0", "0.56", "≤ 0.8", "yes"],
        ["(gitlab)", "20.0", "40.0", "0.50", "≤ 0.5", "yes"],
        ["(gitlab)", "9.0", "16.0", "0.56", "≤ 0.5", "**no**"],
        ["(gitlab)", "20.0", "40.0", "0.50", "≤ 1.15", "yes"],
        ["(gitlab)", "240.0", "480.0", "0.50", "≤ 0.68", "yes"],
        ["(gitlab)", "108.0", "192.0", "0.56", "≤ 0.8", "yes"],
    ]


def test_the_incidents_that_a_file_has_are_not_repeated(monkeypatch, tmp_path):
    options = [BINARY, "--only", "dies", "--results", str(tmp_path / "runs")]
    runs = [
        {"job": job, "result": QUIET | {"pause": 7}} for job in incident_jobs(monkeypatch, *options)
    ]
    (tmp_path / "runs").write_text("".join(json.dumps(run) + "\n" for run in runs))
    command = [os.path.join(HERE, "incidents"), *options]
    assert "| dies tutorial sync | 7.0 | 7.0 |" in run_program(command, check=True).stdout
    other_phase = run_program([*command, "--phase", "0", "--check"])
    assert other_phase.returncode == 2 and "not measured" in other_phase.stdout
    (tmp_path / "runs").write_text("[]")
    assert "does not contain results" in run_program(command).stderr


def test_etcd_visibly_skips_the_incidents_of_agents_and_fences(monkeypatch, capsys):
    options = "--only patroni-agent-dead,fence-down --layouts tutorial,gitlab --settings generated"
    jobs = incident_jobs(monkeypatch, BINARY, "etcd", *options.split())
    assert capsys.readouterr().err.count("is skipped for etcd") == 3
    assert incident_report.table(jobs, [QUIET | {"pause": 7}] * len(jobs))[2:] == [
        "| patroni-agent-dead tutorial sync | 7.0 | 7.0 |",
        "| patroni-agent-dead gitlab sync | 7.0 | does not apply |",
        "| fence-down tutorial sync | 7.0 | does not apply |",
        "| fence-down gitlab sync | 7.0 | does not apply |",
        "| total of 1 | 7.0 | 7.0 |",
    ]


def test_stored_runs_of_etcd_need_no_program_and_are_no_release_without_a_fence(
    monkeypatch, tmp_path
):
    options = [BINARY, "etcd", "--only", "power-cut-loss", "--results", str(tmp_path / "runs")]
    runs = [
        {"job": job, "result": QUIET | {"pause": 7}} for job in incident_jobs(monkeypatch, *options)
    ]
    (tmp_path / "runs").write_text("".join(json.dumps(run) + "\n" for run in runs))
    environment = os.environ | {"ETCD_BINARY": str(tmp_path / "none")}
    output = run_program([HERE + "/incidents", *options], env=environment, check=True).stdout
    assert "| power-cut-loss tutorial sync | 7.0 | 7.0 | 7.0 |" in output
    assert "No fence" not in output


def test_the_idle_memory_is_the_median_of_each_program(monkeypatch):
    jobs = incident_jobs(monkeypatch, "ours=" + BINARY, "etcd", "--memory", "1") * 3
    results = [{"router": 8, "server": 20}, None, {"router": 9, "server": 30}, None, None, None]
    assert incident_report.memory_table(jobs, results)[2:] == [
        "| ours, generated, tutorial | 8.5 | 25.0 |",
        "| etcd, generated, tutorial | not measured | not measured |",
    ]


def test_the_needed_delay_follows_the_slowest_member_in_the_longest_cut_that_patroni_survives():
    script = load_script("fence")
    assert script["needed_delay"]([[1, 1.5, 17, 17.5], [1, 17.5]], 9) == 17.5
    cuts = [{"seconds": 15.5, "kept": True, "needs": 17.5}, {"seconds": 16, "kept": False}]
    cuts = [cut | {"stall": 0} for cut in cuts]
    jobs = [{"layout": "tutorial", "phase": 0}]
    lines, met = script["delay_report"](jobs, [cuts])
    assert met and lines[2] == "| tutorial, 0 | 15.5 | 16.0 | 17.5 | 0 |"
    assert lines[-1].startswith("The shortest delay is 18 s")
    cuts[0]["needs"] = 30
    assert not script["delay_report"](jobs, [cuts])[1]


def test_the_total_of_the_incidents_omits_one_that_a_program_lacks():
    jobs = [{"row": row, "column": column} for row in ("dies", "cut") for column in "aab"]
    runs = [{"pause": 2}, {"pause": 4, "two": 1.5}, {"pause": 9}, {"pause": 1}, None, None]
    assert incident_report.table(jobs, [run and QUIET | run for run in runs])[2:] == [
        "| dies | 3.0, two for 1.5 s | 9.0 |",
        "| cut | 1.0 | not measured |",
        "| total of 1 | 3.0 | 9.0 |",
    ]


def test_the_incidents_are_added_up_for_each_layout_and_configuration(consul, monkeypatch):
    options = "--only dies,cuts --layouts tutorial,gitlab --settings generated".split()
    jobs = incident_jobs(monkeypatch, "ours=" + BINARY, consul, *options)

    def result(job):
        case = job["incident"], job["layout"], job["consul"]
        if case == ("cut-6", "gitlab", "consul"):
            return None
        if case[1:] == ("tutorial", "consul-defaults") and case[0] in ("cut-12", "cut-18"):
            return QUIET | {"pause": 1, "moved": True, "two": 1.25, "lost": 3, "stall": 2}
        return QUIET | {"pause": 10}

    lines = incident_report.summary(jobs, [result(job) for job in jobs])
    assert [line.split("**")[1] for line in lines[2:10:4]] == [
        "tutorial, sync, ordinary (1)",
        "gitlab, sync, ordinary (1)",
    ]
    assert lines[10:] == [
        "| **tutorial, sync, cuts (7)** |  |  |  |  |  |  |  |  |",
        "| ours, generated | 70 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
        "| consul with `min_quorum`, generated | 70 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
        "| consul without `min_quorum`, generated | 52 | 2 | 2.5 | 6 | 0 | 0 | 2 | 0 |",
        "| **gitlab, sync, cuts (6)** |  |  |  |  |  |  |  |  |",
        "| ours, generated | 60 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
        "| consul with `min_quorum`, generated | 60 | 0 | 0 | 0 | 0 | 0 | 0 | 1 |",
        "| consul without `min_quorum`, generated | 60 | 0 | 0 | 0 | 0 | 0 | 0 | 0 |",
    ]


def test_the_primary_name_benchmark_loads():
    report.replace_table(PAGE.read_text(encoding="utf-8"), "new", "<!-- table: primary-name -->")
    assert "gossip" in help_of("primary-name")


def test_the_readers_benchmark_runs_each_scene_once_and_the_diverged_one_last():
    assert "--replicas" in help_of("readers")
    shares = reader_scenes.distribute(list(reader_scenes.SCENES), 3)
    assert sorted(sum(shares, [])) == sorted(reader_scenes.SCENES)
    assert [share[-1] for share in shares].count("diverged") == 1


def test_a_stale_read_is_avoidable_only_while_another_replica_is_current():
    def sample(time, response, other_age):
        reads = {"old": (20, True), "other": (other_age, True), "down": None}
        return {"time": time, "scene": "one", "responses": {"name": response}, "reads": reads}

    samples = [
        sample(0, ["old", "other"], 0),
        sample(4, ["down", "old"], 5),
        sample(10, [], 0),
        sample(11, [], 0),
    ]
    total = reader_scores.score([samples])["one"]["name"]
    assert [total[measure] for measure in reader_scores.MEASURES] == [5, 2, 3, 1, 0, 1, 0, 2]


def test_one_of_two_equally_late_replicas_is_recognized():
    reads = {"one": (40, True), "equal": (41, True), "down": None}
    assert reader_scores.is_one_of_equals(["one"], reads)
    assert not reader_scores.is_one_of_equals(["one", "equal"], reads)
    assert not reader_scores.is_one_of_equals(["one"], reads | {"equal": (200, True)})
