"""Evaluates histories. Each check yields its complaints.

1. No synchronous commit is lost.
2. Every agent and dnsmasq keep the guarantee for the primary's name, and the name is not missing. A
   demoted member whose REST API is reachable leaves the name within 4 s. A new primary is named
   within 2 s, or one loop_wait later if its agent was recreated since Patroni registered.
3. A primary moves, or is stopped by its fence, only for a documented reason.
4. A fenced cluster never has two writable primaries, apart from the limits in fences.py. Any other
   has them only while the older one's Patroni cannot act.
5. No pause exceeds its bound in downtime.py.
6. The second cluster does not notice the first one's faults.
7. In the end, the writers have resumed, and replication has recovered or `doctor` says why not.
   `doctor` also notices any outage of 40 s.
8. No agent or fence crashes or is killed for lack of memory.
9. `status`, which runs every second, shows the cluster as ok for at most 25 s of a gap. After 15 s
   of working writes, it is critical only for another real problem.
10. After changes, no name leads to another database. An agent without contact may keep its last
    answer, and a copy is excused until the agent has seen the member's key expire.
11. `explain` states no outage as a fact while all writers were committing. An estimate may begin
    loop_wait + retry_timeout early. Incidents after a step of a server's clock are not judged.
12. Wherever the primary has stopped or changed, `explain` bounds the gap of all writers, and gives
    the fault as the cause or says that it is unknown. See outage_bounds.py.
"""
import itertools

import contact
import downtime
import failovers
import fences
import identities
import incidents
import names
import schedules
import statuses
from history import (
    DNS_PERIOD,
    PEERS,
    RECONNECTING_WRITER,
    WRITERS,
    commits,
    lost_commits,
    pauses,
    spans,
    timers,
)

# All times are in seconds.
STALL = 1
LONG_OUTAGE = 40
LAST_COMMIT_AGE_MAX = 5
REPLICATION_FINDINGS = {"patroni-no-replica", "patroni-degraded", "patroni-lossy-failover"}


def check_durability(history):
    # Patroni releases a waiting commit when it turns synchronous replication off. The writer's
    # next commit then shows the new setting.
    ordered = sorted(commits(history), key=lambda commit: (commit.writer, commit.host, commit.time))
    released = {
        a.row
        for a, b in itertools.pairwise(ordered)
        if (a.writer, a.host) == (b.writer, b.host) and b.time - a.time < 1 and not b.waited
    }
    lost = [one for one in lost_commits(history) if one.waited and one.row not in released]
    if lost:
        yield "%d synchronous commits are lost, the first from %.1f s" % (len(lost), lost[0].time)


def check_second_cluster(history):
    """The second cluster may notice only that its own host cannot use the servers."""
    reach = contact.Contact(history)
    for start, _, state in spans(history["second"], history["end"]):
        if state == "cannot write" and failovers.may_lose_lock(history, "second", start):
            continue
        if state == "has no name" and reach.outage("second", start - timers(history).ttl, start):
            continue
        if state != "ok":
            yield "the second cluster %s at %.1f s" % (state, start)


def possible_findings(history):
    """Returns the codes of the doctor's findings that can be true when all faults have ended."""
    final, settings = history["final"], history["schedule"]["settings"]
    kinds = {event["kind"] for event in history["events"]}
    recent = {event["kind"] for event in history["events"] if event["end"] > history["end"] - 75}
    degraded = final["streaming"] < 2
    conditions = {
        "packet-loss": recent & {*contact.LINK_KINDS, *contact.MACHINE_KINDS, "pause"},
        "disk-slow": recent & {"freeze", "snapshot", "slow"},
        "patroni-no-failsafe": True,
        "patroni-asynchronous": True,
        "site-files-differ": True,  # The harness writes each host's own paths into its files.
        "patroni-slow-standby-detection": timers(history).wal_sender_timeout > 5,
        "clock-differs": "clock" in kinds,
        "backup-failed": "fill" in kinds,
        "writes-lost": "revert" in kinds,
        "server-versions": not final["upgraded"],
        "agent-versions": not final["upgraded"],
        "check-critical": degraded,
        "patroni-no-replica": final["streaming"] == 0,
        "patroni-degraded": degraded,
        "patroni-lossy-failover": degraded,
        "patroni-unfenced": not history["fenced"] or settings["second_cluster"] or degraded,
        "early-failover-armed": timers(history).early,
        "early-failover-not-armed": timers(history).early and (degraded or not final["upgraded"]),
    }
    return {code for code, condition in conditions.items() if condition}


def check_recovery(history):
    final = history["final"]
    since = history["end"] - LAST_COMMIT_AGE_MAX
    resumed = {commit.writer for commit in commits(history) if commit.time > since}
    stuck = {*WRITERS, RECONNECTING_WRITER} - resumed
    if final["failing"]:
        yield "new connections cannot write: " + ", ".join(final["failing"])
    elif stuck:
        yield "writers have not resumed: " + ", ".join(sorted(stuck))
    elif final["rows"] is None:
        yield "the lock's last holder is not a primary"
    elif final["audit"]:
        if final["audit"]["Status"] == "unknown":
            yield "doctor fails: " + final["audit"]["Error"]
        for finding in final["audit"].get("Findings", []):
            if finding["Code"] not in possible_findings(history):
                yield "doctor still reports %(Code)s: %(Summary)s" % finding
        codes = {finding["Code"] for finding in final["audit"].get("Findings", [])}
        if final["streaming"] < 2 and not codes & REPLICATION_FINDINGS:
            yield "%d replicas stream, and the status does not say why" % final["streaming"]


def has_recovered(history):
    return history["final"]["streaming"] == 2 and not any(check_recovery(history))


def check_doctor(history):
    # The doctor does not test the application's resolver, or its path to PostgreSQL.
    invisible = [
        event
        for event in history["events"]
        if event.get("program") == "dnsmasq"
        or (event.get("port") == 5432 and "app" in event["hosts"] + event["peers"])
    ]
    for start, end in pauses(history, "direct", "pgbouncer", "defaults"):
        statuses = {
            result["Status"]
            for finished, started, result in history["audits"]
            if start < started and finished < end
        }
        excused = sum(max(0, min(end, one["end"]) - max(start, one["start"])) for one in invisible)
        if end - start - excused >= LONG_OUTAGE and statuses == {"ok"}:
            yield "doctor found no problem during the outage from %.1f to %.1f s" % (start, end)


def check_crashes(history):
    """An agent may exit with an error only if its disk has been full. No signal is excused, and
    SIGKILL means that the kernel has run out of memory."""
    filled = {host for one in history["events"] if one["kind"] == "fill" for host in one["hosts"]}
    for time, host, program, status in history["exits"]:
        if host == "app" and history.get("streaming_agent"):
            continue
        if program == "fence" or (program == "agent" and (status <= 0 or host not in filled)):
            yield "the %s of %s exited with status %d at %.1f s" % (program, host, status, time)
            return


def stalls(history):
    """Yields the evidence that the test machine has added a fault of its own."""
    for (before, _), (after, _) in itertools.pairwise(history["names"]):
        if after - before > DNS_PERIOD + STALL:
            yield "the test did not run for %.1f s at %.1f s" % (after - before, before)
    for time, seconds in history["cpu_waits"]:
        if seconds > STALL:
            yield "an agent waited %.1f s for a CPU at %.1f s" % (seconds, time)


TIMED_CHECKS = (
    names.check_wrong_name,
    names.check_demoted_name,
    names.check_missing_name,
    failovers.check_failovers,
    fences.check_stops,
    fences.check_single_primary,
    downtime.check_pauses,
    check_second_cluster,
    check_recovery,
    check_doctor,
    statuses.check_missed_gaps,
    statuses.check_false_alarms,
    incidents.check_stated_outages,
    incidents.check_bounds,
)


def timed_checks(history):
    """Returns the checks that apply to a run of Proconsul, and that a stall can make fail."""
    if history.get("streaming_agent"):  # They assume Proconsul's agents.
        return ()
    if schedules.has_changes(history["schedule"]):
        return (*TIMED_CHECKS, identities.check_other_database)
    return TIMED_CHECKS


def evaluate(history):
    """Returns "passed", "failed" or "inconclusive", and the complaints. No stall excuses a lost
    commit or a crash. A peer is only "measured", because it has not made Proconsul's promises."""
    stall = next(stalls(history), None)
    if history["product"] in PEERS:
        return ("inconclusive", [stall]) if stall else ("measured", [])
    certain = [*check_durability(history), *check_crashes(history)]
    complaints = certain + [text for check in timed_checks(history) for text in check(history)]
    if stall and not certain:
        return "inconclusive", [stall] + complaints
    return "failed" if complaints else "passed", complaints
