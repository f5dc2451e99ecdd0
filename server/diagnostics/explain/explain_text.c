/* Determines the cause of a journal entry and describes it in English.
 *
 * The sentences have these placeholders (placeholder.h):
 * - {Node}, {Key} and other field names insert that field of the entry.
 * - {Holder} inserts the session's name or ID.
 * - {Member} inserts the name of its Patroni member, or else the same as {Holder}. Advice about
 *   Patroni or PostgreSQL uses it, because {Node} is the agent, which members can share.
 * - {Span} inserts the duration from the entry's Since to its Time.
 * - {When} inserts how long before or after the explained entry this entry occurred. */

#include <stdio.h>

#include "server/base/json.h"
#include "server/base/placeholder.h"
#include "server/diagnostics/explain/explain_internal.h"

enum { FLAPS_MIN = 4, OUTAGE_S = 3 };

struct diagnosis {
    const char *name; /* value of the Cause field; NULL to use the name of the journal's cause */
    const char *reason;
    const char *advice;
};

static const char *const summaries[JOURNAL_KINDS] = {
    [JOURNAL_ORIGIN] = "",
    [JOURNAL_SESSION_CREATED] = "Session {Holder} was created on {Node}[ with a TTL of {TTL}]",
    [JOURNAL_SESSION_ENDED] = "Session {Holder} ended",
    [JOURNAL_LOCK_ACQUIRED] = "{Holder} on {Node} acquired {Key}",
    [JOURNAL_LOCK_RELEASED] = "{Holder} released {Key}",
    [JOURNAL_LOCK_LOST] = "{Holder} LOST {Key}",
    [JOURNAL_LOCK_REFUSED] = "{Holder} failed to acquire {Key}",
    [JOURNAL_CHECK_CHANGED] = "Check {Check} on {Node} changed to {Status}",
    [JOURNAL_SERVICE_REGISTERED] =
        "Service {Service} was registered on {Node}[ with tags {Detail}]",
    [JOURNAL_SERVICE_REMOVED] = "Service {Service} was deregistered from {Node}",
    [JOURNAL_MEMBER_ALIVE] = "{Node} joined the site or became reachable again",
    [JOURNAL_MEMBER_FAILED] = "{Node} was marked as failed",
    [JOURNAL_MEMBER_LEFT] = "{Node} left the site",
    [JOURNAL_NODE_PAUSED] = "{Node} resumed after a pause of {Span}",
    [JOURNAL_AGENT_STOPPED] = "The agent on {Node} received a shutdown request",
    [JOURNAL_LEADER_ELECTED] = "{Node} became the Raft leader[ after {Span} without a leader]",
    [JOURNAL_LEADER_MISSED] = ("{Node} had no leader for {Span}, could reach {Status} servers, and "
                               "rejected {Detail} requests"),
    [JOURNAL_SERVER_UNREACHABLE] = "{Server} lost its connection to {Node}",
    [JOURNAL_SERVERS_CHANGED] = "The set of servers changed to {Detail}",
    [JOURNAL_STATE_RESTORED] = "A snapshot was restored",
    [JOURNAL_SENDER_MUTED] =
        ("The client at {Address}[ (agent {Agent})] sent too many lock and session requests. The "
         "journal omitted these requests until the rate dropped, but still recorded lost locks"),
    [JOURNAL_PRIMARY_OMITTED] = ("Instance {Check} on {Node} was omitted from the primary's name, "
                                 "because another member holds the lock[ ({Detail} holds {Key})]"),
    [JOURNAL_PRIMARY_ADMITTED] = "Instance {Check} on {Node} is no longer omitted",
    [JOURNAL_PRIMARY_KEPT] = ("Instance {Check} stays in DNS although {Node} was marked as failed, "
                              "because its member still renews its session"),
    [JOURNAL_PRIMARY_EXCUSED] = ("Instance {Check} on {Node} stays in DNS although Patroni does "
                                 "not respond to its check, because its member holds the lock"),
    [JOURNAL_PRIMARY_REMOVED] = ("Instance {Check} on {Node} was deregistered while it was omitted "
                                 "from the primary's name"),
    [JOURNAL_FORMER_SILENT] = ("The former primary {Status} has NOT reported its "
                               "demotion[, and {Detail} now holds {Key}]"),
    [JOURNAL_FORMER_DEMOTED] = "The former primary {Status} reported its demotion",
    [JOURNAL_FORMER_RETURNED] = "The former primary {Status} returned, and may be accepting writes",
    [JOURNAL_FORMER_DISMISSED] = ("The warning about the former primary {Status} was dismissed"
                                  "[, because {Detail} runs at its address]"),
    [JOURNAL_COMMITS_BLOCKED] = "The primary had been unable to commit[ for {Span}][ ({Status})]",
    [JOURNAL_COMMITS_UNBLOCKED] = "The prediction for commits changed to {Status}",
    [JOURNAL_READER_OMITTED] = "Instance {Check} on {Node} was omitted for readers[ ({Detail})]",
    [JOURNAL_READER_ADMITTED] = "Instance {Check} on {Node} is no longer omitted for readers",
    [JOURNAL_PROBLEM_BEGAN] = "The cluster had a problem[ ({Status})]",
    [JOURNAL_PROBLEM_ENDED] = "The cluster's problem[ ({Status})] ended",
    [JOURNAL_CLUSTER_DEMOTED] = "The primary {Status} was demoted",
    [JOURNAL_HOLDER_DEMOTED] = "{Member} reported that it had been demoted, but still held {Key}",
    [JOURNAL_CONFIG_CHANGED] = "{Key} was changed[ ({Detail})][, and the cluster was {Status}]",
    [JOURNAL_CONFIG_DELETED] = "{Key} was deleted",
    [JOURNAL_POSTGRES_STOPPED] = "Patroni on {Node} reported in {Key} that PostgreSQL had stopped",
    [JOURNAL_FENCE_STOPPED] = "The fence of {Status} reported that it had stopped PostgreSQL",
    [JOURNAL_HOLDER_STOPPED] = "{Member} no longer reported a running leader[ ({Status})]",
    [JOURNAL_HOLDER_REPORTED] = "{Member} reported a new state or role[ ({Status}, {Detail})]",
    [JOURNAL_SWITCHOVER_REQUESTED] = "A switchover from {Member} was requested",
    [JOURNAL_DATABASE_REPLACED] = "The database has been REPLACED",
    [JOURNAL_CLUSTER_PROMOTED] = "The standby cluster was promoted",
    [JOURNAL_CLOCK_JUMPED] =
        ("The journal's times jumped {Detail}, because the clock of {Node} was "
         "set, or differs from that of the previous Raft leader"),
};

static const char fence_advice[] =
    "PostgreSQL on {Status} may still accept writes. Check that it is stopped or read-only. The "
    "warning ends when {Status} reports again, when its fence confirms a stop, or with "
    "`proconsul operator patroni dismiss`.";

static const struct diagnosis causes[JOURNAL_CAUSES] = {
    [JOURNAL_DESTROYED] = {NULL, "a client destroyed the session", NULL},
    [JOURNAL_CHECK_CRITICAL] =
        {NULL, "the session depends on a health check that became critical",
         "Fix the problem that the check reports. If this check should not release the lock, "
         "remove it from the session's checks (consul.checks in Patroni)."},
    [JOURNAL_CHECK_REMOVED] = {NULL, "the session depends on a health check that was deregistered",
                               "Find out who deregistered the check[ {Check}] or its service."},
    [JOURNAL_NODE_FAILED] = {NULL, "the session's node was marked as failed",
                             "Check that {Node} is running and reachable."},
    [JOURNAL_NODE_REMOVED] = {NULL, "the session's node was removed from the catalog",
                              "Find out who deregistered, renamed or replaced {Node}."},
    [JOURNAL_DELETED] =
        {NULL, "a client deleted the key",
         "Find out who sent the request[ from {Address}][ to the agent on {Agent}]. Use "
         "`patronictl switchover` to move a primary safely, and use ACLs to protect "
         "the key."},
    [JOURNAL_STEPPED_DOWN] = {NULL, "Patroni gave up the lock, and no switchover was due",
                              "Check the Patroni log of {Member}. Patroni steps down when it is "
                              "stopped or cannot run PostgreSQL."},
    [JOURNAL_SWITCHOVER] = {NULL, "a switchover was requested",
                            "No action is needed if the switchover was planned. The Patroni log of "
                            "{Member} shows the request."},
    [JOURNAL_HELD] = {NULL, "another session held the lock", NULL},
    [JOURNAL_LOCK_DELAY] = {NULL, "the previous holder's lock-delay had not expired",
                            "To shorten this wait, create the sessions with a shorter LockDelay."},
    [JOURNAL_HANDED_OVER] = {NULL, "{Detail} transferred leadership", NULL},
    [JOURNAL_CONNECTION_LOST] =
        {"raft-leader-gone", "the connection to the previous leader, {Detail}, was closed",
         "Check that {Detail} is running, and read its log. A Raft election does not release any "
         "locks."},
    [JOURNAL_SILENCE] = {"raft-leader-gone", "the previous leader, {Detail}, stopped responding",
                         "Check that {Detail} is running and reachable. A Raft election does not "
                         "release any locks."},
    [JOURNAL_NOT_DEMOTED] = {NULL, "{Status} had not reported its demotion", fence_advice},
    [JOURNAL_PORT_OPEN] =
        {NULL, "its member holds the lock, and its port accepts connections",
         "Check the agent on {Node}. Patroni cannot renew its session without it."},
    [JOURNAL_EARLY_FAILOVER] =
        {NULL, "the primary's host was silent for the delay of early failover",
         "Check the host of {Member} and its network. If the host kept running, commits that did "
         "not wait for a standby may be lost."},
};

/* The following causes are not recorded in the journal. They are inferred from related entries. */
static const struct diagnosis paused = {
    "machine-paused", "the machine {Node} was paused",
    "Find out what paused the machine. Common causes are a migration or snapshot of the virtual "
    "machine, swapping, and CPU throttling."};
static const struct diagnosis stopped = {
    "agent-stopped", "the agent on {Node} was stopped or left the site",
    "Start the agent. If it does not start, run `journalctl -u proconsul` on {Node}. Next time, "
    "run `patronictl switchover` or "
    "`patronictl pause` before you stop it."};
static const struct diagnosis server_gone = {
    "server-gone", "the client connects directly to a server, {Node}, which became unavailable",
    "Restart {Node}. To avoid this, connect the client to a client agent on its own host. A client "
    "agent switches to another server automatically."};
static const struct diagnosis unreachable = {
    "host-unreachable", "{Node} became unreachable (host down, network partition or agent crash)",
    "Check {Node} and its network. If the host and its agent were running the whole time, the "
    "cause was the network."};
static const struct diagnosis rebooted = {
    "host-unreachable", "the host {Node} went down, and came back before its lock expired",
    "Find out why {Node} crashed or restarted. Its kernel log may show that."};
static const struct diagnosis postgres_stopped = {
    "postgres-stopped", "PostgreSQL crashed, or was stopped or restarted",
    "No action is needed if that was planned. Otherwise check PostgreSQL's log on {Member}."};
static const struct diagnosis silent = {
    "holder-stopped",
    "the client stopped renewing the session, although the agent on {Node} was still running",
    "The client process (for example, Patroni) crashed, hung or could not reach its agent. "
    "Patroni also hangs while PostgreSQL does, as on a stalled disk. Check the logs of {Member}, "
    "and check its host's kernel log for I/O errors and out-of-memory kills."};
static const struct diagnosis stopped_in_pause = {
    "patroni-paused", "Patroni stopped renewing the session while its cluster was paused",
    "This is expected if Patroni was stopped on purpose: during a pause, it leaves PostgreSQL "
    "running and lets its keys expire. Start Patroni on {Member} before you resume the cluster. If "
    "nobody stopped it, check its log."};
static const struct diagnosis retaken = {
    "lock-retaken",
    "Patroni gave up the lock and took it again, as it does when it starts or ttl changes", NULL};
static const struct diagnosis not_demoted = {"not-demoted", NULL, fence_advice};
static const struct diagnosis demoted = {
    "cluster-demoted", "standby_cluster was set in the cluster's configuration",
    "A standby cluster takes no writes. If that was not intended, remove standby_cluster with "
    "`patronictl edit-config`."};
static const struct diagnosis cluster_promoted = {
    "cluster-promoted", "standby_cluster was removed from the cluster's configuration",
    "Patroni then makes its leader writable. Check that the cluster that it has followed takes no "
    "writes."};
static const struct diagnosis replaced = {
    "database-replaced",
    "the key initialize was deleted, and written again with a new system identifier",
    "That is expected after pg_upgrade. Otherwise the new database may be empty, so stop the "
    "applications, and keep the other members' data directories. `proconsul kv history` shows the "
    "identifiers."};
static const struct diagnosis promoted_again = {
    "primary-demoted", "Patroni demoted {Member} and promoted it again, while it kept the lock",
    "Check the Patroni log of {Member}. Patroni restarts PostgreSQL as read-only if it cannot "
    "reach the servers for retry_timeout, which failsafe_mode prevents. It can also do so after "
    "PostgreSQL has stopped or crashed."};
static const struct diagnosis blocked = {
    "no-commits", NULL,
    "Check the logs of Patroni and PostgreSQL on the primary and on its synchronous standbys."};
static const struct diagnosis troubled = {
    "cluster-problem", NULL,
    "If the problem lasts, `proconsul status` gives the remedy.[ `proconsul explain node {Node}` "
    "shows the checks and services of the lock's holder.]"};
static const struct diagnosis lossy = {
    "packet-loss", "the network between {Node} and the servers was losing packets",
    "Check the network of {Node}. The metric consul.net.packet_loss shows the affected hosts."};
static const struct diagnosis unknown = {
    "unknown", "the session was not renewed in time, for an unknown reason",
    "Check the log of {Member}, starting at the last renewal. If that client is "
    "Patroni, it may have been waiting for a hung PostgreSQL."};
static const struct diagnosis omitted = {
    "not-lock-holder", NULL,
    "This is normal after a change of primary. If the instance stays omitted, check that "
    "its PostgreSQL is stopped or read-only."};
static const struct diagnosis flapping = {
    "check-flapping", "check {Check} is flapping",
    "Increase the check's timeout or failures_before_critical, "
    "and do not make sessions depend on this check."};
static const struct diagnosis outage = {
    "no-majority", "the servers had lost quorum",
    "Find out why several servers were unavailable at the same time. Locks do not expire while "
    "quorum is lost, but Patroni demotes the primary after retry_timeout unless failsafe_mode is "
    "on."};
static const struct diagnosis site_down = {
    "site-down", "the servers had been down, and have restarted",
    "Look for a cause that affected the whole site, such as a power failure. The journal has no "
    "entries for that time, so check the hosts' own logs."};

static const struct diagnosis fenced_by_lease = {
    "fence-lease", "its lease had ended, because it reached neither the servers nor all members",
    "Check the network of {Status}, and whether the servers and another member's fence were down "
    "together. Patroni starts PostgreSQL again by itself."};
static const struct diagnosis restarted_after_lease = {
    "fence-lease",
    "the fence stopped PostgreSQL when its lease ended, and Patroni started it again", NULL};
static const struct diagnosis fenced_by_successor = {
    "fence-succeeded", "another member had taken the lock while it still ran as a primary",
    "Find out why Patroni on {Status} did not demote it. That Patroni may be dead or hung."};
static const struct diagnosis fenced_when_abandoned = {
    "fence-abandoned", "its Patroni had lost its session, and did not respond",
    "Check Patroni on {Status}, which may be dead or hung."};

/* --- expanding templates --- */

/* Appends `sentence` with the values of `entry`. {When} counts from the Unix time `at_ms`. */
static void say(struct buffer *out, const char *sentence, const struct journal_entry *entry,
                uint64_t at_ms)
{
    const struct slice member = explain_member(entry, &(struct slice){0});
    struct placeholder values[JOURNAL_FIELDS + 4];
    char span[32] = "", when[32] = "";
    size_t count = 0;

    if (entry->since_ms != 0) {
        (void)snprintf(span, sizeof(span), "%.1f s",
                       explain_seconds(entry->since_ms, entry->time_ms));
    }
    if (entry->time_ms < at_ms) {
        (void)snprintf(when, sizeof(when), "%.1f s earlier",
                       explain_seconds(entry->time_ms, at_ms));
    } else if (entry->time_ms > at_ms) {
        (void)snprintf(when, sizeof(when), "%.1f s later", explain_seconds(at_ms, entry->time_ms));
    }
    values[count++] = (struct placeholder){"Holder", explain_holder(entry)};
    values[count++] =
        (struct placeholder){"Member", member.size > 0 ? member : explain_holder(entry)};
    values[count++] = (struct placeholder){"Span", slice_from_text(span)};
    values[count++] = (struct placeholder){"When", slice_from_text(when)};
    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        values[count++] = (struct placeholder){journal_field_names[field], entry->text[field]};
    }
    placeholder_expand(out, sentence, values, count);
}

/* Expands the template `sentence` for `entry` and appends the result to the open JSON array.
 * Appends nothing if `entry` is zeroed (no such journal entry was found) or the result is empty. */
static void put_line(struct buffer *out, const struct explain_case *found,
                     const struct journal_entry *entry, const char *sentence)
{
    struct buffer line = {0};

    if (entry->kind != JOURNAL_ORIGIN) {
        say(&line, sentence, entry, found->entry.time_ms);
    }
    if (line.size > 0) {
        json_next(out);
        json_put_string(out, buffer_slice(&line));
    }
    buffer_deinit(&line);
}

/* --- determining the cause --- */

static bool is_outage(const struct journal_entry *entry)
{
    return entry->since_ms != 0 && explain_seconds(entry->since_ms, entry->time_ms) >= OUTAGE_S;
}

/* Returns true if the entry records that a node or client stopped responding, but not why. */
static bool is_of_silence(const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    return entry->cause == JOURNAL_TTL_EXPIRED || entry->cause == JOURNAL_NODE_FAILED ||
           entry->kind == JOURNAL_MEMBER_FAILED ||
           (entry->cause == JOURNAL_NODE_REMOVED && found->findings.node_left);
}

static const struct diagnosis *diagnose_stop(const struct journal_entry *entry)
{
    const struct slice reason = entry->text[JOURNAL_DETAIL];

    if (slice_equal(reason, SLICE_LITERAL("lease"))) {
        return &fenced_by_lease;
    }
    return slice_equal(reason, SLICE_LITERAL("succeeded")) ? &fenced_by_successor
                                                           : &fenced_when_abandoned;
}

static const struct diagnosis *diagnose(const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    if (entry->kind == JOURNAL_FENCE_STOPPED) {
        return diagnose_stop(entry);
    }
    if (journal_is_of_identity(entry->kind)) {
        return entry->kind == JOURNAL_DATABASE_REPLACED ? &replaced : &cluster_promoted;
    }
    if (entry->kind == JOURNAL_LEADER_ELECTED && found->missed.id != 0 &&
        (entry->since_ms == 0 || is_outage(entry))) {
        return &outage;
    }
    /* A session that was renewed after the restart has expired for another reason. */
    if (found->restarted && entry->since_ms == 0 &&
        (entry->kind == JOURNAL_LEADER_ELECTED || entry->cause == JOURNAL_TTL_EXPIRED)) {
        return &site_down;
    }
    if (entry->kind == JOURNAL_CLUSTER_DEMOTED || found->demoted) {
        return &demoted;
    }
    if (found->kept || (found->regained && entry->cause == JOURNAL_STEPPED_DOWN)) {
        return &retaken;
    }
    if (entry->cause == JOURNAL_STEPPED_DOWN && found->outage.without_servers) {
        return &site_down;
    }
    if (found->outage.rebooted) {
        return &rebooted;
    }
    if (entry->kind == JOURNAL_HOLDER_STOPPED) {
        return found->outage.fenced ? &restarted_after_lease : &postgres_stopped;
    }
    if (journal_is_restart(entry)) {
        return &promoted_again;
    }
    if (entry->kind == JOURNAL_PRIMARY_OMITTED) {
        return &omitted;
    }
    if (entry->kind == JOURNAL_COMMITS_BLOCKED) {
        return &blocked;
    }
    if (entry->kind == JOURNAL_PROBLEM_BEGAN) {
        return &troubled;
    }
    if (entry->kind == JOURNAL_FORMER_SILENT) {
        return &not_demoted;
    }
    if (found->findings.flaps >= FLAPS_MIN &&
        slice_equal(entry->text[JOURNAL_STATUS], SLICE_LITERAL("critical"))) {
        return &flapping;
    }
    if (!is_of_silence(found)) {
        return &causes[entry->cause];
    }
    if (slice_equal(entry->text[JOURNAL_STATUS], JOURNAL_PAUSED) &&
        (found->findings.blame == BLAME_CLIENT || found->findings.blame == BLAME_UNKNOWN)) {
        return &stopped_in_pause;
    }
    switch (found->findings.blame) {
    case BLAME_CLIENT:
        return &silent;
    case BLAME_STOP:
        return &stopped;
    case BLAME_PAUSE:
        return &paused;
    case BLAME_HOST:
        return &unreachable;
    case BLAME_SERVER:
        return found->remote ? &server_gone : &unreachable;
    case BLAME_LOSS:
        return &lossy;
    case BLAME_UNKNOWN:
        break;
    }
    return entry->cause == JOURNAL_TTL_EXPIRED ? &unknown : &causes[entry->cause];
}

static bool is_restart(const struct journal_entry *entry)
{
    return explain_is_agent_start(entry->kind, entry->text[JOURNAL_DETAIL]);
}

static const char *summary_sentence(const struct journal_entry *entry)
{
    if (journal_is_restart(entry)) {
        return "The primary was restarted";
    }
    if (journal_is_loss(entry)) {
        return "{Server} did not receive {Status} of the packets from {Node}";
    }
    if (entry->kind == JOURNAL_PRIMARY_ADMITTED && entry->cause == JOURNAL_NOT_DEMOTED) {
        return "DNS may name instance {Check} on {Node} as the primary again";
    }
    if (entry->cause == JOURNAL_PORT_OPEN) {
        return "Instance {Check} stays in DNS although {Node} was marked as failed";
    }
    return is_restart(entry) ? "The agent on {Node} restarted" : summaries[entry->kind];
}

/* Returns the sentence template with which `entry` is shown as evidence for the entry that is being
 * explained. */
static const char *evidence_sentence(const struct journal_entry *entry)
{
    switch (entry->kind) {
    case JOURNAL_CHECK_CHANGED:
        return "Check {Check} became critical[ {When}][: {Detail}]";
    case JOURNAL_AGENT_STOPPED:
        return "The agent on {Node} reported a shutdown request[ {When}].";
    case JOURNAL_MEMBER_ALIVE:
        return is_restart(entry) ? "The agent on {Node} was running again[ {When}]."
                                 : "{Node} became reachable[ {When}].";
    case JOURNAL_MEMBER_LEFT:
        return "{Node} left the site[ {When}].";
    case JOURNAL_MEMBER_FAILED:
        return "The Raft leader {Server} marked {Node} as failed[ {When}][: {Witnesses} could not "
               "reach it].";
    case JOURNAL_NODE_PAUSED:
        return "{Node} resumed[ {When}] and reported that it had been paused for {Span}.";
    case JOURNAL_SERVER_UNREACHABLE:
        return "{Server} reported[ {When}] that {Status} of the packets from {Node} were lost.";
    case JOURNAL_LEADER_ELECTED:
        return "[{Node} became the Raft leader {When}, after {Span} without a leader. The election "
               "restarted all session TTLs.]";
    default:
        return "";
    }
}

/* Appends the evidence for an entry that records that a node or client stopped responding. The
 * sentences are in chronological order. */
static void put_silence(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;
    const struct journal_entry *election = &found->election;
    /* A leader election restarts all session TTLs. Mention it only if it came after the session's
     * last renewal, because an earlier one had no effect on the expiry. */
    bool elected = entry->cause == JOURNAL_TTL_EXPIRED && election->time_ms > entry->since_ms;

    if (entry->cause == JOURNAL_TTL_EXPIRED) {
        put_line(out, found, entry,
                 "The session's TTL was {TTL}. A session expires after twice its TTL.");
        put_line(out, found, entry,
                 entry->since_ms != 0 ? "The session was last renewed {Span} earlier[, from "
                                        "{Address}][, through agent {Agent}][, on server {Server}]."
                                      : "The Raft leader[ {Server}] had received no renewal since "
                                        "it was elected or the session was created.");
    } else if (entry->cause == JOURNAL_NODE_FAILED) {
        put_line(out, found, entry,
                 "The session depended on the serfHealth check, so it ended immediately, "
                 "regardless of its TTL.");
    }
    for (size_t i = 0; i < found->findings.evidence_count; i++) {
        if (elected && election->time_ms <= found->evidence[i].time_ms) {
            put_line(out, found, election, evidence_sentence(election));
            elected = false;
        }
        put_line(out, found, &found->evidence[i], evidence_sentence(&found->evidence[i]));
    }
    if (elected) {
        put_line(out, found, election, evidence_sentence(election));
    }
    if (!found->findings.node_failed && found->sees_node) {
        put_line(out, found, entry, "The servers did not mark {Node} as failed.");
    }
}

/* An entry with witnesses is from a release whose servers ended the lock. */
static void put_early_end(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    if (entry->text[JOURNAL_REPORTERS].size > 0) {
        put_line(out, found, entry, "[The probes from {Witnesses} found that {Detail}.]");
    } else {
        put_line(out, found, entry,
                 "Another member's fence ended the lock[, through agent {Agent}].");
    }
}

static void put_evidence(struct buffer *out, const struct explain_case *found,
                         const struct diagnosis *diagnosis)
{
    const struct journal_entry *entry = &found->entry;

    if (is_of_silence(found)) {
        put_silence(out, found);
    } else if (entry->cause == JOURNAL_EARLY_FAILOVER) {
        put_early_end(out, found);
    } else if (entry->kind == JOURNAL_FENCE_STOPPED) {
        put_line(out, found, entry,
                 explain_stop_ms(entry) < entry->time_ms
                     ? "By that member's clock, the stop was {Span} earlier."
                     : "");
    } else if (journal_begins_period(entry->kind)) {
        put_line(out, found, entry, "{Detail}");
    } else if (diagnosis == &outage) {
        put_line(out, found, &found->missed, summaries[JOURNAL_LEADER_MISSED]);
    } else if ((entry->kind >= JOURNAL_PRIMARY_OMITTED && entry->kind <= JOURNAL_FORMER_RETURNED) ||
               entry->kind == JOURNAL_READER_OMITTED || entry->kind == JOURNAL_READER_ADMITTED) {
        /* Show no evidence. In these entries, the Check and Status fields hold a service ID and a
         * Patroni member's name, so they must not be presented as a health check. */
        return;
    } else if (entry->text[JOURNAL_STATUS].size > 0 && entry->text[JOURNAL_CHECK].size > 0) {
        put_line(out, found, entry,
                 "Check {Check} was reported as {Status}[ through agent {Agent}][: {Detail}]");
    } else if (entry->text[JOURNAL_ADDRESS].size > 0 && entry->kind != JOURNAL_LOCK_REFUSED &&
               (entry->cause != JOURNAL_NO_CAUSE || entry->kind == JOURNAL_STATE_RESTORED ||
                entry->kind == JOURNAL_FORMER_DISMISSED || journal_is_of_config(entry->kind) ||
                journal_is_of_identity(entry->kind))) {
        put_line(out, found, entry,
                 "The request came from {Address}[, through agent {Agent}][, with token "
                 "{Accessor}][ ({Token})].");
    }
    if (found->restarted &&
        (entry->kind == JOURNAL_LOCK_LOST || entry->kind == JOURNAL_LOCK_RELEASED)) {
        put_line(out, found, &found->election, "The servers came back from an outage[ {When}].");
    }
    if (diagnosis == &flapping) {
        json_next(out);
        buffer_printf(out, "\"The check changed status %u times in ten minutes.\"",
                      found->findings.flaps);
    }
}

static void put_cause(struct buffer *out, const struct explain_case *found, const char *name)
{
    json_member_text(out, "Cause", name != NULL ? name : journal_cause_names[found->entry.cause]);
}

void explain_put_reason(struct buffer *out, const struct explain_case *found)
{
    const struct diagnosis *diagnosis = diagnose(found);
    const char *reason = diagnosis->reason;
    struct buffer text = {0};

    put_cause(out, found, diagnosis->name);
    say(&text, reason != NULL ? reason : "a client released the lock", &found->entry, 0);
    buffer_append_char(&text, '.');
    json_member_string(out, "Reason", buffer_slice(&text));
    buffer_deinit(&text);
}

void explain_put_words(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;
    const struct diagnosis *diagnosis = diagnose(found);
    struct buffer text = {0};

    put_cause(out, found, diagnosis->name);
    if (entry->kind == JOURNAL_LEADER_ELECTED &&
        (diagnosis == &outage || diagnosis == &site_down)) {
        explain_put_outage(out, found);
    }
    say(&text, summary_sentence(entry), entry, 0);
    if (diagnosis->reason != NULL) {
        buffer_append_text(&text, ": ");
        say(&text, diagnosis->reason, entry, 0);
    }
    buffer_append_char(&text, '.');
    json_member_string(out, "Summary", buffer_slice(&text));
    json_member_open(out, "Evidence", '[');
    put_evidence(out, found, diagnosis);
    buffer_append_char(out, ']');
    buffer_clear(&text);
    say(&text, diagnosis->advice != NULL ? diagnosis->advice : "", entry, 0);
    json_member_string(out, "Advice", buffer_slice(&text));
    buffer_deinit(&text);
}
