"""Evaluates histories, as docs/internals/chaos.md describes. Each check yields its complaints."""
import itertools
import signal

import contact
from history import DNS_PERIOD, commits, figures, lock_spans, lost_commits, pauses, primaries

# All times are in seconds.
STALL = 1
REASON_LASTS = 45  # Patroni's ttl and loop_wait, and an election
SHORTEST_REASON = 5  # half of retry_timeout, and the delay of early failover
LONG_OUTAGE = 40
CYCLE = 10
LAST_COMMIT_AGE_MAX = 5
# Proconsul may exceed Consul's figures by this much. Four writes are one for each writer.
MARGINS = {"failovers": 0, "lost rows": 4, "refused writes": 4, "longest pause": CYCLE}
CRASHES = (-signal.SIGABRT, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGILL, -signal.SIGFPE)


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


def check_name(history):
    for lock, host in itertools.product(lock_spans(history), history["hosts"]):
        # The lock's last second does not count, because its end may have been observed late.
        wrong = [
            (time, "+".join(responses[host]))
            for time, responses in history["names"]
            if lock.value and lock.start + 1 <= time < lock.end - 1
            if set(responses.get(host, [])) - {lock.value}
            if contact.guarantee_applies(history, host, time)
        ]
        if wrong:
            details = (host, wrong[0][1], wrong[0][0], wrong[-1][0], lock.value)
            yield "%s named %s from %.1f to %.1f s, while %s held the lock" % details


def has_reason(history, host, time):
    """Follows "When the primary moves" in docs/reference/failure-detection.md."""
    since = time - REASON_LASTS
    seconds = contact.seconds_without_majority(history, host, since, time)
    for event in history["events"]:
        if host not in event["hosts"] or event["start"] > time or event["end"] < since:
            continue
        kind = event["kind"]
        stopped = contact.stops(event, "postgres") or contact.stops(event, "patroni")
        if kind == "switchover" or (stopped and kind not in ("pause", "starve")):
            return True
        if event.get("program") in ("patroni", "postgres") and kind != "reload":
            seconds += min(event["end"], time) - event["start"]
    return seconds >= SHORTEST_REASON


def check_failovers(history):
    for _, end, host in primaries(history):
        if end < history["end"] and not has_reason(history, host, end):
            yield "%s ceased to be the primary at %.1f s without a reason" % (host, end)


def possible_findings(history):
    """Returns the codes of the doctor's findings that can be true when all faults have ended."""
    final, settings = history["final"], history["schedule"]["settings"]
    kinds = {event["kind"] for event in history["events"]}
    recent = {event["kind"] for event in history["events"] if event["end"] > history["end"] - 75}
    degraded = final["streaming"] < 2
    conditions = {
        "packet-loss": recent & {*contact.LINK_KINDS, *contact.MACHINE_KINDS, "pause"},
        "disk-slow": recent & {"freeze", "snapshot"},
        "backup-failed": "fill" in kinds,
        "server-versions": not final["upgraded"],
        "agent-versions": not final["upgraded"],
        "check-critical": degraded,
        "patroni-no-replica": final["streaming"] == 0,
        "patroni-degraded": degraded,
        "patroni-lossy-failover": degraded,
        "early-failover-armed": settings["early_failover"] and final["streaming"] > 0,
        "early-failover-not-armed": settings["early_failover"]
        and (settings["installed_patroni"] or degraded),
    }
    return {code for code, condition in conditions.items() if condition}


def check_recovery(history):
    final = history["final"]
    since = history["end"] - LAST_COMMIT_AGE_MAX
    # Only these two writers have the timeouts that the guides recommend.
    stuck = {"direct", "pgbouncer"} - {one.writer for one in commits(history) if one.time > since}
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
    """An agent may exit with an error only if its disk has been full."""
    filled = {host for one in history["events"] if one["kind"] == "fill" for host in one["hosts"]}
    for time, host, program, status in history["exits"]:
        if program == "agent" and (status in CRASHES or (status >= 0 and host not in filled)):
            yield "the agent of %s exited with status %d at %.1f s" % (host, status, time)
            return


def stalls(history):
    """Yields the evidence that the test machine has added a fault of its own."""
    for (before, _), (after, _) in itertools.pairwise(history["names"]):
        if after - before > DNS_PERIOD + STALL:
            yield "the test did not run for %.1f s at %.1f s" % (after - before, before)
    for time, seconds in history["cpu_waits"]:
        if seconds > STALL:
            yield "an agent waited %.1f s for a CPU at %.1f s" % (seconds, time)


def evaluate(history):
    """Returns "passed", "failed" or "inconclusive", and the complaints. No stall excuses a lost
    commit or a crash."""
    certain = [*check_durability(history), *check_crashes(history)]
    timed = (check_name, check_failovers, check_recovery, check_doctor)
    complaints = certain + [text for check in timed for text in check(history)]
    stall = next(stalls(history), None)
    if stall and not certain:
        return "inconclusive", [stall] + complaints
    return "failed" if complaints else "passed", complaints


def pays_for_early_failover(history):
    """Returns whether a lock has ended while its holder was silent, with early failover on."""

    def silences(event, host):
        if event["kind"] == "cut":
            return event["port"] is None and host in event["hosts"] + event["peers"]
        whole = contact.stops(event, "patroni") and contact.stops(event, "postgres")
        return whole and host in event["hosts"]

    return history["schedule"]["settings"]["early_failover"] and any(
        silences(event, lock.value) and event["start"] < lock.end < event["end"] + SHORTEST_REASON
        for lock in lock_spans(history)
        for event in history["events"]
    )


def compare(proconsul, consul):
    """Takes the runs of one schedule, and yields the figures in which Proconsul's best run is
    worse than Consul's worst."""
    margins = MARGINS
    if all(map(pays_for_early_failover, proconsul)):  # docs/how-to/early-failover.md lists these.
        margins = MARGINS | {"failovers": 1, "longest pause": 3 * CYCLE}
    for name, margin in margins.items():
        best = min(figures(history)[name] for history in proconsul)
        worst = max(figures(history)[name] for history in consul)
        if best > worst + margin:
            yield "%s: %.0f, but %.0f with Consul" % (name, best, worst)
