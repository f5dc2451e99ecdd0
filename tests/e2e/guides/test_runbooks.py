"""Causes each fault on a generated site, follows the page that the program names first, and checks
that the site recovers without harm. `-rP` shows that page, who has named it, and Patroni's version.

`-k disk-full` selects a runbook or a fault. RECORD=1 writes the commands' output into the pages.
The tests mostly wait, so they run at once on several sites, whose number is in SITES.

The page is the first that `status` names for 10 s. If `status` sees nothing, the test asks
Prometheus, `doctor` and the index. A run fails if the page is another than expected, if a command
does not end, if the site does not recover with the expected primary, or if a committed row is
neither on the primary nor in a saved copy. Some faults run with Debian 13's Patroni too, and some
must stop a reader who chooses the wrong steps.
"""
import concurrent.futures
import contextlib
import os
import queue
import re

import pytest

from harness.sources import blocks
from harness.topics.recent_patroni import recent_patroni
from harness.topics.runbook_faults import (
    BOTH,
    DATA,
    FAULTS,
    PATRONI_FILE,
    UNREPLICATED_ROWS,
    add_firewall_rule,
    add_unreplicated_rows,
    boot,
    wait_successor,
)
from harness.topics.runbook_site import DATABASES, PATRONICTL, RunbookSite, ids_in
from harness.topics.runbook_sources import INDEX, first_page
from harness.topics.runbooks import DIRECTORY, EndlessCommand, Reader, commands_in, faults_of
from harness.waiting import wait_for

pytestmark = pytest.mark.default

HEADINGS = ["Symptom", "Impact", "Confirm", "Repair", "Check"]


@pytest.mark.parametrize("path", sorted(DIRECTORY.glob("*.md")), ids=lambda path: path.stem)
def test_a_runbook_has_the_headings_and_only_blocks_that_run(path):
    page, faults = path.read_text(), faults_of(path.stem)
    commands = commands_in(page)
    assert re.findall(r"(?m)^## (.*)", page) == HEADINGS
    assert page.count("```") == 2 * page.count("```console")
    assert faults and {command.fault for command in commands} <= {"", *faults}
    for fault in faults:
        labels = ("", fault, *FAULTS[fault].like)
        assert {one.section for one in commands if one.fault in labels} == set(HEADINGS[2:])
    shown = "".join(one.output for one in commands if one.section == "Confirm")
    for sign in FAULTS[faults[0]].signs:
        assert re.search(sign.replace(" ", r"\s+"), shown), "record the output again"


def test_only_one_runbook_rebuilds_a_replica():
    pages = [path.stem for path in DIRECTORY.glob("*.md") if "reinit" in path.read_text()]
    assert pages == ["replica-down"]


def repair(site, reader):
    reader.repair()


def assert_rebuild_is_refused(site, reader, reason):
    site.run("db-13", "touch %s/not-deleted" % DATA)
    output = reader.refused_repair()
    assert re.search(reason, output), output
    assert "reinitialize" not in output
    site.run("db-13", "rm %s/not-deleted" % DATA)


def repair_blocked_replication(site, reader):
    """The reader first tries both ways to rebuild the replica, which must refuse."""
    for mistake in ("replica-damaged", "other-system-id"):
        assert_rebuild_is_refused(site, Reader(site, mistake, reader.path.stem), "timeout expired")
    reader.repair()


def repair_password(site, reader):
    reader.read("Write the new password into `postgresql.authentication.replication`")
    for name in DATABASES:
        site.run(name, "sed -i '/^ *replication:/,+2 s/PASSWORD/ROTATED/' " + PATRONI_FILE)
    reader.repair()


def repair_clock(site, reader):
    """A real command would set the clock of the machine that runs the tests."""
    reader.read("correct it with your NTP client")
    site.set_clock("db-13", 0)
    reader.repair()


def repair_dead_host(site, reader):
    """The first page ends the outage. The next one lets the host rejoin when it has booted."""
    reader.repair()
    wait_successor(site)
    wait_for("a commit", lambda: site.try_write() == "", interval=1)
    boot(site, "db-11")
    reader.read("run `proconsul status` again")
    Reader(site, reader.name, first_page(site, reader.fault)[1]).repair()


def repair_denied_replica(site, reader):
    """Each obstacle in turn stops the rebuild, which succeeds when none is left."""
    site.sql("db-11", "ALTER ROLE replicator PASSWORD 'changed'")
    assert_rebuild_is_refused(site, reader, "password authentication failed")
    site.sql("db-11", "ALTER ROLE replicator PASSWORD 'PASSWORD'")

    edit_hba = "sed -i '%%s' %s/pg_hba.conf" % DATA
    site.run("db-11", edit_hba % "1i host replication all 10.0.0.13/32 reject")
    site.sql("db-11", "SELECT pg_reload_conf()")
    assert_rebuild_is_refused(site, reader, "pg_hba.conf rejects")
    site.run("db-11", edit_hba % "1d")
    site.sql("db-11", "SELECT pg_reload_conf()")

    site.run("db-13", "mkdir /var/lib/postgresql/before-rebuild")
    assert_rebuild_is_refused(site, reader, "File exists")
    site.run("db-13", "systemctl is-active patroni; rmdir /var/lib/postgresql/before-rebuild")

    # A process with PostgreSQL's name outlives Patroni. The copy must stay empty.
    site.run("db-13", "cp /bin/sleep /opt/postgres")
    survivor = "--unit=survivor --uid=postgres --working-directory=" + DATA
    site.run("db-13", "systemd-run %s /opt/postgres infinity" % survivor)
    assert_rebuild_is_refused(site, reader, "PostgreSQL is running")
    site.run("db-13", "systemctl stop survivor; rmdir /var/lib/postgresql/before-rebuild")

    # An obstacle appears during the copy.
    with reader.replacing("cp -aLT", "patronictl pause && cp -aLT"):
        assert_rebuild_is_refused(site, reader, "Maintenance mode")
    site.run("db-13", PATRONICTL + "resume --wait; rm -r /var/lib/postgresql/before-rebuild")
    reader.repair()


def repair_after_other_rebuild(site, reader):
    assert_rebuild_is_refused(site, reader, "db-12.*creating replica")
    site.run("db-12", "nft flush ruleset")
    site.wait_output("db-11", PATRONICTL + "list", "db-12.*(running|streaming)")
    reader.repair()


def repair_diverged_replica(site, reader):
    reader.repair()
    missing = site.rows_missing_on(site.primary)
    assert len(missing) == UNREPLICATED_ROWS
    assert missing <= ids_in(site.run("db-13", "cat orders.sql"))


def repair_hanging_primary(site, reader):
    """A stalled process makes the first stop time out. Patroni must be gone before the copy."""
    site.run("db-11", "pkill -STOP -P $(head -n 1 %s/postmaster.pid) -f checkpointer" % DATA)
    with reader.replacing("-m fast", "-m fast -t 1"):
        assert "server does not shut down" in reader.refused_repair()
    with reader.replacing("-m fast", "-m immediate"):
        with reader.replacing("cp -aLT", "! pgrep -x patroni && cp -aLT"):
            reader.repair()
    assert any("server stopped" in command.output for command in reader.commands)


def assert_start_is_refused(site):
    """Three other pages start Patroni without a copy, which would rewind the former primary."""
    refusals = {"patroni-killed": "^$", "replicas-behind": "Leader", "replica-stopped": "standby"}
    for mistake, output in refusals.items():
        reader = Reader(site, mistake, FAULTS[mistake].runbook)
        for command in reader.commands:
            command.host = "db-11"
        assert re.search(output, reader.refused_repair())
        site.run("db-11", "! systemctl is-active patroni")


def repair_crashed_primary(site, reader):
    """harm() finds the commits in the copy, and the process in the stale postmaster.pid alive."""
    assert_start_is_refused(site)
    reader.repair()
    assert len(site.rows_missing_on(site.primary)) == UNREPLICATED_ROWS


def repair_from_alert(site, reader):
    """A crash also raises the alert for a failover, whose page must do as well as the first."""
    reader = Reader(site, "primary-stopped", "failover")
    reader.confirm()
    # The last step is the earliest certain sign of the new primary, which depends on the timing.
    last_step = "published as the primary|reported that it was the leader|passed its health check"
    assert re.search(last_step, reader.commands[0].output)
    repair_crashed_primary(site, reader)


def repair_lost_majority(site, reader):
    """The servers that began with an empty log get their votes only after they have caught up."""
    reader.repair()
    site.wait_output("app-21", "proconsul status", r"3 of 3 up, leader \S+ 1 may fail")


# These faults need more than a run of the page's commands.
REPAIRS = {
    "patroni-hangs": repair_hanging_primary,
    "host-crashed": repair_crashed_primary,
    "host-rebooted": repair_from_alert,
    "primary-host-dead": repair_dead_host,
    "password-changed": repair_password,
    "clock-slow": repair_clock,
    "replication-blocked": repair_blocked_replication,
    "replica-denied": repair_denied_replica,
    "other-replica-rebuilt": repair_after_other_rebuild,
    "replica-diverged": repair_diverged_replica,
    "disks-lost": repair_lost_majority,
}


def follow(site, name):
    """Returns a line for the report."""
    fault = FAULTS[name]
    version = site.run("db-11", "patroni --version").strip()
    fault.cause(site)
    source, page = first_page(site, fault)
    reader = Reader(site, name, page)
    if fault.link:
        reader = reader.follow_link(fault.link)
    # Only this page has blocks for the fault, so no other one can repair it.
    assert (source, reader.path.stem) == (fault.source, fault.runbook)
    reader.confirm()
    REPAIRS.get(name, repair)(site, reader)
    site.wait_healthy()
    reader.check()
    assert site.harm() == []
    if os.environ.get("RECORD") and not (site.patroni_path and "installed" in fault.patroni):
        reader.record()
    return "%s: %s named %s.md first, with %s" % (name, source, page, version)


def follow_on_a_site(idle, name, patroni_path):
    """Uses a site from the queue `idle` if it suits the fault. A failure closes the site."""
    fault, site = FAULTS[name], None
    is_shared = fault.shares_site()
    with contextlib.suppress(queue.Empty):
        site = idle.get_nowait()
    if site and not (is_shared and site.patroni_path == patroni_path):
        site.close()
        site = None
    site = site or RunbookSite(patroni_path, fault.clocks, fault.fenced)
    try:
        if site.is_new:
            site.start()
        result = follow(site, name)
        if is_shared:
            site.reset()
    except BaseException:
        site.close(failed=True)
        raise
    if is_shared:
        idle.put(site)
    else:
        site.close()
    return result


@pytest.fixture(name="results", scope="module")
def follow_selected_runbooks(request):
    """Returns a future for each selected run."""
    idle = queue.SimpleQueue()
    items = [item for item in request.session.items if item.module is request.module]
    runs = [item.callspec.params["run"] for item in items if "results" in item.fixturenames]
    with contextlib.ExitStack() as stack:
        paths = {"installed": ""}
        if any(patroni == "recent" for _, patroni in runs):
            paths["recent"] = stack.enter_context(recent_patroni())
        pool = concurrent.futures.ThreadPoolExecutor(int(os.environ.get("SITES", 3)))
        stack.enter_context(pool)
        futures = {
            (name, patroni): pool.submit(follow_on_a_site, idle, name, paths[patroni])
            for name, patroni in runs
        }
        yield futures
        concurrent.futures.wait([future for future in futures.values() if not future.cancel()])
        while not idle.empty():
            idle.get().close()


def all_runs():
    """Yields each fault with each of its Patronis. Runs that can share a site are adjacent."""
    for patroni in BOTH:
        for name, fault in sorted(FAULTS.items(), key=lambda item: item[1].shares_site()):
            if patroni in fault.patroni:
                yield pytest.param((name, patroni), id="%s:%s:%s" % (fault.runbook, name, patroni))


@pytest.mark.deep
def test_an_endless_command_and_a_loss_of_rows_are_noticed():
    """Follows failover.md with two mistakes: a wait without a limit, and no copy of the data."""
    with contextlib.closing(RunbookSite()) as site:
        site.start()
        site.run("app-21", "systemctl stop application")
        add_unreplicated_rows(site, "db-11")
        site.run("db-11", "systemctl stop patroni; nft flush ruleset")
        wait_successor(site)

        reader = Reader(site, "primary-stopped", "failover")
        reader.timeout_s = 5
        with reader.replacing("mkdir before-rewind", "until false; do sleep 1; done"):
            with pytest.raises(EndlessCommand):
                reader.repair()

        reader = Reader(site, "primary-stopped", "failover")
        with reader.replacing("cp -aLT", "true"):
            reader.repair()
        site.wait_healthy()
        assert site.harm() == ["%d committed rows are lost" % UNREPLICATED_ROWS]


@pytest.mark.deep
def test_the_index_tells_apart_the_faults_that_the_status_cannot_see():
    probe = blocks("how-to/troubleshooting.md")["probe"].replace("USER", "shop password=PASSWORD")

    def assert_row(result, cause):
        site.wait_output("app-21", probe, result)
        assert re.search(r"(?m)^\|.*`%s`.*\|.*%s" % (result, cause), INDEX.read_text())
        site.wait_output("app-21", "proconsul status", "Site dc1: OK")
        site.undo.close()

    with contextlib.closing(RunbookSite()) as site:
        site.start()
        site.sql("db-11", "ALTER USER shop PASSWORD 'PASSWORD'")
        assert_row("9000", "works")
        add_firewall_rule(site, "db-11", "input", "ip saddr 10.0.0.21 tcp dport 5432 drop")
        assert_row("timeout expired", "firewall")
        add_firewall_rule(site, "app-21", "input", "tcp sport 5432 meta length > 1400 drop")
        assert_row("sending signal TERM", "MTU")
        sleep = "PGPASSWORD=PASSWORD psql -h db-11 -U shop -c 'SELECT pg_sleep(600)' postgres"
        site.run("app-21", "for i in $(seq 130); do %s >/dev/null 2>&1 & sleep 0.2; done" % sleep)
        assert_row("remaining connection slots are reserved", "max_connections")


@pytest.mark.deep
@pytest.mark.parametrize("run", list(all_runs()))
def test_the_site_recovers(results, run):
    print(results[run].result())
