/* The verdict on an entry, and its sentences.
 *
 * In a sentence {Node} stands for that field of the entry, {Holder} for its session, {Span} for the
 * time from its Since on, and {When} for how long before or after the explained entry it was. A
 * part in [brackets] is left out if a field in it is empty. */

#include <assert.h>

#include "server/base/json.h"
#include "server/explain/explain_internal.h"

enum { FLAPS_MIN = 4, OUTAGE_S = 3 };

struct verdict {
    const char *name; /* NULL: that of the journal's cause */
    const char *reason;
    const char *advice;
};

static const char *const summaries[JOURNAL_KINDS] = {
    [JOURNAL_EVIDENCE] = "",
    [JOURNAL_SESSION_CREATED] = "The session {Holder} began on {Node}[, with a TTL of {TTL}]",
    [JOURNAL_SESSION_ENDED] = "The session {Holder} ended",
    [JOURNAL_LOCK_ACQUIRED] = "{Holder} on {Node} took {Key}",
    [JOURNAL_LOCK_RELEASED] = "{Holder} gave up {Key}",
    [JOURNAL_LOCK_LOST] = "{Holder} LOST {Key}",
    [JOURNAL_LOCK_REFUSED] = "{Holder} asked in vain for {Key}",
    [JOURNAL_CHECK_CHANGED] = "The check {Check} on {Node} turned {Status}",
    [JOURNAL_SERVICE_REGISTERED] = "{Service} was registered on {Node}[, tagged {Detail}]",
    [JOURNAL_SERVICE_REMOVED] = "{Service} was removed from {Node}",
    [JOURNAL_MEMBER_ALIVE] = "{Node} joined, or answered again",
    [JOURNAL_MEMBER_FAILED] = "{Node} was declared failed, and DNS stopped naming its services",
    [JOURNAL_MEMBER_LEFT] = "{Node} left the cluster",
    [JOURNAL_NODE_PAUSED] = "{Node} woke up after standing still for {Span}",
    [JOURNAL_AGENT_STOPPED] = "The agent on {Node} was told to stop",
    [JOURNAL_LEADER_ELECTED] = "{Node} became the Raft leader[ after {Span} without one]",
    [JOURNAL_LEADER_MISSED] =
        "{Node} had no leader for {Span}, heard {Status} servers, and refused {Detail} requests",
    [JOURNAL_SERVER_UNREACHABLE] = "{Server} lost its connection to {Node}",
    [JOURNAL_SERVERS_CHANGED] = "The servers are now {Detail}",
    [JOURNAL_STATE_RESTORED] =
        "A snapshot was restored: all locks, sessions and services became as they were in it",
    [JOURNAL_SENDER_MUTED] =
        "{Address}[ on {Agent}] took locks too fast: until it calmed down, only losses were noted",
};

static const struct verdict causes[JOURNAL_CAUSES] = {
    [JOURNAL_TTL_EXPIRED] = {NULL, "its session was not renewed in time",
                             "Read the holder's log on {Node} from the last renewal on."},
    [JOURNAL_DESTROYED] = {NULL, "a client destroyed its session", NULL},
    [JOURNAL_CHECK_CRITICAL] = {NULL, "its session depends on a check that turned critical",
                                "Mend what the check reports. If it should not cost the lock, take "
                                "it out of the session's checks (Patroni: consul.checks)."},
    [JOURNAL_CHECK_REMOVED] = {NULL, "its session depends on a check that was removed",
                               "Find out who deregistered the check[ {Check}] or its service."},
    [JOURNAL_NODE_FAILED] = {NULL, "its node was declared failed",
                             "Look at {Node} and its network."},
    [JOURNAL_NODE_REMOVED] = {NULL, "its node was removed from the catalog",
                              "Find out who deregistered, renamed or replaced {Node}."},
    [JOURNAL_DELETED] = {NULL, "somebody deleted the key",
                         "Ask who was at work[ at {Address}]. `patronictl switchover` moves a "
                         "primary safely, and ACLs keep others off the key."},
    [JOURNAL_STEPPED_DOWN] = {NULL, "it stepped down by itself",
                              "Patroni does so when it is stopped, or cannot run PostgreSQL. Its "
                              "log on {Node} says which."},
    [JOURNAL_SWITCHOVER] =
        {NULL, "a switchover had been requested",
         "Nothing, if that was planned. Patroni's log on {Node} shows the request."},
    [JOURNAL_HELD] = {NULL, "another session held it", NULL},
    [JOURNAL_LOCK_DELAY] = {NULL, "the lock-delay of the last holder was not over",
                            "A shorter LockDelay of the sessions shortens this gap."},
    [JOURNAL_HANDED_OVER] = {NULL, "{Detail} handed over", NULL},
    [JOURNAL_CONNECTION_LOST] =
        {"raft-leader-gone", "the process of {Detail} had ended",
         "Read the log of {Detail}, and start it again. An election takes no lock away."},
    [JOURNAL_SILENCE] = {"raft-leader-gone", "{Detail} had fallen silent",
                         "Look at {Detail} and its network. An election takes no lock away."},
};

/* What only the entries around one tell. */
static const struct verdict paused = {"machine-paused", "{Node} stood still",
                                      "Look for what froze it: a migration or snapshot of the "
                                      "virtual machine, swapping, a CPU limit."};
static const struct verdict stopped = {
    "agent-stopped", "the agent on {Node} was stopped, or was made to leave",
    "Start the agent. Before the next stop, switch over or run `patronictl pause`."};
static const struct verdict server_gone = {"server-gone",
                                           "{Node}, the server that it talks to, was gone",
                                           "Start {Node} again. Give the holder a client agent on "
                                           "its own host: that goes on with another server."};
static const struct verdict unreachable = {
    "host-unreachable", "{Node} answered no more: it was down or cut off, or its agent had died",
    "Look at {Node} and its network. If it ran all the time, the network was at fault."};
static const struct verdict silent = {
    "holder-stopped",
    "it stopped renewing its session, while the agent on {Node} went on answering",
    "The holder's own process died or hung. On {Node}, read its log, and the kernel's for a lack "
    "of memory."};
static const struct verdict flapping = {
    "check-flapping", "the check {Check} is flapping",
    "Raise the check's timeout or its failures_before_critical, and bind no session to it."};
static const struct verdict outage = {
    "no-majority", "the servers had had no majority",
    "Find out why several servers were away at once. No lock ends in such a time, but Patroni "
    "demotes a primary after retry_timeout, unless failsafe_mode is on."};

/* --- sentences --- */

/* False: the field is empty. */
static bool say_field(struct buffer *out, struct slice name, const struct journal_entry *entry,
                      uint64_t at_ms)
{
    const size_t before = out->size;

    if (slice_equal(name, SLICE_LITERAL("Holder"))) {
        buffer_append_slice(out, explain_holder(entry));
    } else if (slice_equal(name, SLICE_LITERAL("Span")) && entry->since_ms != 0) {
        buffer_printf(out, "%.1f s", explain_seconds(entry->since_ms, entry->time_ms));
    } else if (slice_equal(name, SLICE_LITERAL("When")) && entry->time_ms != at_ms) {
        buffer_printf(out, entry->time_ms < at_ms ? "%.1f s earlier" : "%.1f s later",
                      explain_seconds(entry->time_ms, at_ms) +
                          explain_seconds(at_ms, entry->time_ms));
    }
    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        if (slice_equal(name, slice_from_text(journal_field_names[field]))) {
            buffer_append_slice(out, entry->text[field]);
        }
    }
    return out->size > before;
}

static void say(struct buffer *out, const char *sentence, const struct journal_entry *entry,
                uint64_t at_ms)
{
    size_t part = 0;
    bool whole = true;

    for (const char *at = sentence; *at != '\0'; at++) {
        if (*at == '[') {
            part = out->size;
            whole = true;
        } else if (*at == ']') {
            out->size = whole ? out->size : part;
        } else if (*at == '{') {
            const struct slice name = slice_from(at + 1, strcspn(at + 1, "}"));

            whole &= say_field(out, name, entry, at_ms);
            at += name.size + 1;
            assert(*at == '}');
        } else {
            buffer_append_char(out, *at);
        }
    }
}

/* Adds a sentence to the list, unless the entry was not found, or nothing is left of it. */
static void put_line(struct buffer *out, const struct explain_case *found,
                     const struct journal_entry *entry, const char *sentence)
{
    struct buffer line = {0};

    if (entry->kind != JOURNAL_EVIDENCE) {
        say(&line, sentence, entry, found->entry.time_ms);
    }
    if (line.size > 0) {
        json_next(out);
        json_put_string(out, buffer_slice(&line));
    }
    buffer_deinit(&line);
}

/* --- judging --- */

static bool is_outage(const struct journal_entry *entry)
{
    return entry->since_ms != 0 && explain_seconds(entry->since_ms, entry->time_ms) >= OUTAGE_S;
}

/* Whether the entry tells of a node's silence, and not why that was. */
static bool is_of_silence(const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    return entry->cause == JOURNAL_TTL_EXPIRED || entry->cause == JOURNAL_NODE_FAILED ||
           entry->kind == JOURNAL_MEMBER_FAILED ||
           (entry->cause == JOURNAL_NODE_REMOVED && found->member.index == entry->index);
}

static const struct verdict *judge(const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    if (entry->kind == JOURNAL_LEADER_ELECTED && found->missed.id != 0 &&
        (entry->since_ms == 0 || is_outage(entry))) {
        return &outage;
    }
    if (found->flaps >= FLAPS_MIN &&
        slice_equal(entry->text[JOURNAL_STATUS], SLICE_LITERAL("critical"))) {
        return &flapping;
    }
    if (!is_of_silence(found)) {
        return &causes[entry->cause];
    }
    if (found->pause.id != 0) {
        return &paused;
    }
    if (found->stop.id != 0 && found->check.id < found->stop.id) {
        return &stopped;
    }
    if (found->member.id != 0) {
        const bool server =
            entry->kind != JOURNAL_MEMBER_FAILED &&
            slice_equal(found->member.text[JOURNAL_DETAIL], SLICE_LITERAL("server"));

        return found->member.kind == JOURNAL_MEMBER_LEFT ? &stopped
               : server                                  ? &server_gone
                                                         : &unreachable;
    }
    /* An agent that has reported a check since the last renewal was alive, and reached a server. */
    return found->check.id != 0 && entry->cause == JOURNAL_TTL_EXPIRED ? &silent
                                                                       : &causes[entry->cause];
}

static void put_silence(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;

    if (entry->cause == JOURNAL_TTL_EXPIRED) {
        put_line(out, found, entry,
                 entry->since_ms != 0 ? "The last renewal came {Span} earlier[, from {Address}][, "
                                        "through the agent {Agent}][, to the server {Server}]."
                                      : "No renewal had reached the leader[ {Server}] since its "
                                        "election, or since the session began.");
        put_line(out, found, entry, "A session ends after twice its TTL, which was {TTL}.");
        put_line(out, found, &found->check,
                 "The check {Check} turned critical[ {When}][: {Detail}]");
        put_line(out, found, &found->election,
                 "[{Node} became the Raft leader {When}, after {Span} without one. All TTLs began "
                 "anew then.]");
    } else if (entry->cause == JOURNAL_NODE_FAILED) {
        put_line(out, found, entry,
                 "The session was bound to serfHealth, so it ended without waiting for a TTL.");
    }
    put_line(out, found, &found->stop,
             "The agent on {Node} reported[ {When}] that it was told to stop.");
    if (found->member.id == 0 && found->sees_node) {
        put_line(out, found, entry, "The servers did not hold {Node} for failed.");
    }
    put_line(out, found, &found->member,
             found->member.kind == JOURNAL_MEMBER_LEFT
                 ? "{Node} left the cluster[ {When}]."
                 : "The leader {Server} declared {Node} failed[ {When}][: {Witnesses} got no "
                   "answer from it].");
    put_line(out, found, &found->pause,
             "{Node} woke up[ {When}], and reported that it had stood still for {Span}.");
    put_line(out, found, &found->back, "{Node} was back[ {When}].");
}

static void put_evidence(struct buffer *out, const struct explain_case *found,
                         const struct verdict *verdict)
{
    const struct journal_entry *entry = &found->entry;

    if (is_of_silence(found)) {
        put_silence(out, found);
    } else if (verdict == &outage) {
        put_line(out, found, &found->missed, summaries[JOURNAL_LEADER_MISSED]);
    } else if (entry->text[JOURNAL_STATUS].size > 0 && entry->text[JOURNAL_CHECK].size > 0) {
        put_line(out, found, entry,
                 "The check {Check} was reported as {Status}[ through {Agent}][: {Detail}]");
    } else if (entry->text[JOURNAL_ADDRESS].size > 0 && entry->kind != JOURNAL_LOCK_REFUSED &&
               (entry->cause != JOURNAL_NO_CAUSE || entry->kind == JOURNAL_STATE_RESTORED)) {
        put_line(out, found, entry,
                 "The request came from {Address}[, through the agent {Agent}][, with the token "
                 "{Accessor}][ ({Token})].");
    }
    if (verdict == &flapping) {
        json_next(out);
        buffer_printf(out, "\"It has changed %u times in ten minutes.\"", found->flaps);
    }
}

void explain_put_words(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;
    const struct verdict *verdict = judge(found);
    struct buffer text = {0};

    json_member_text(out, "Cause",
                     verdict->name != NULL ? verdict->name : journal_cause_names[entry->cause]);
    say(&text, summaries[entry->kind], entry, 0);
    if (verdict->reason != NULL) {
        buffer_append_text(&text, ": ");
        say(&text, verdict->reason, entry, 0);
    }
    buffer_append_char(&text, '.');
    json_member_string(out, "Summary", buffer_slice(&text));
    json_member_open(out, "Evidence", '[');
    put_evidence(out, found, verdict);
    buffer_append_char(out, ']');
    buffer_clear(&text);
    say(&text, verdict->advice != NULL ? verdict->advice : "", entry, 0);
    json_member_string(out, "Advice", buffer_slice(&text));
    buffer_deinit(&text);
}
