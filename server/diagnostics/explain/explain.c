/* Builds the explanation of what happened to a key, node or service. The input is the journal, the
 * servers' record of cluster events.
 *
 * A single scan of the journal collects two lists. "Events" are the entries about the requested
 * key, node or service. "Clues" are all entries that involve no session, such as changes of
 * members, checks and leaders. To find the cause of an event, the event is then matched with the
 * clues recorded shortly before and after it.
 *
 * A server with a wrong clock can give an entry any time. The IDs show the true order of writing,
 * so one entry's time never ends a search. */

#include <stdlib.h>

#include "kv/kv.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/state/patroni/patroni_read.h"
#include "session/session.h"

enum {
    STEP_ENTRIES = 4096,
    STEP_EVENTS = 16,
    /* To find the cause of an event, at most this many related journal entries ("clues") are
     * examined before it, and as many after it. */
    CLUES_REACH = 4096,
    RECENT_MS = 2 * 60 * 1000,
    DEMOTION_MS = 60 * 1000, /* the time that a primary may take to stop when it is demoted */
    /* A scan for one entry ends after this many entries that seem too late to concern it. */
    LATE_ENTRIES_MAX = 1024,
    CONFIG_EVENTS_MAX = 32,
};

struct event {
    uint64_t id, time_ms;
    /* The number of clues that the scan had collected when it reached this event. A clue is a
     * journal entry that may explain an event. The search for this event's cause is centered on
     * that position. */
    size_t clues;
};

struct explain {
    struct store_txn *txn;
    struct explain_question question;
    uint64_t after, index;  /* ID of the last entry scanned; highest Raft index seen */
    struct buffer response; /* the JSON result; empty until the scan is complete */
    size_t reported;        /* number of events processed for `response` so far */
    struct buffer clues; /* array of struct clue: the journal entries that may explain an event */
    /* The journal entries to explain. During the scan this is a ring buffer that keeps the newest
     * ones. Afterwards it is sorted by ID. */
    struct event events[EXPLAIN_EVENTS_MAX];
    const struct event *by_time[EXPLAIN_EVENTS_MAX]; /* the order in which they are shown */
    /* The last changes of a cluster's "config", in a ring of their own so that they cannot displace
     * its incidents. */
    struct event configs[CONFIG_EVENTS_MAX];
    size_t config_count;
    uint64_t last_ms; /* the time of the entry question.last_id */
    size_t late;      /* number of entries that explain_is_late has skipped */
    size_t count;     /* number of events found; capped at EXPLAIN_EVENTS_MAX after the scan */
    bool missed;   /* The journal lacks the current holder's acquisition, so outages are unknown. */
    bool filtered; /* The caller may not see a change of the lock. */
    uint64_t begins_ms;                 /* time of the oldest journal entry */
    uint64_t thinned_ms[JOURNAL_RANKS]; /* the results of journal_thinned_ms */
    bool muted;                         /* The last event is a notice about a muted client. */
    /* scratch space for the clues about the node of the event that is being explained */
    const struct clue *of_node[2 * CLUES_REACH];
};

void explain_put_time(struct buffer *out, const char *name, uint64_t ms)
{
    char text[WALL_TEXT_BYTES];

    if (ms != 0) {
        json_member_text(out, name, wall_format(ms, text));
    }
}

void explain_put_entry(struct buffer *out, const struct journal_entry *entry)
{
    json_open(out, '{');
    json_member_u64(out, "ID", entry->id);
    json_member_u64(out, "Index", entry->index);
    explain_put_time(out, "Time", entry->time_ms);
    json_member_text(out, "Kind", journal_kind_names[entry->kind]);
    if (entry->cause != JOURNAL_NO_CAUSE) {
        json_member_text(out, "Cause", journal_cause_names[entry->cause]);
    }
    explain_put_time(out, "Since", entry->since_ms);
    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        if (entry->text[field].size > 0) {
            json_member_string(out, journal_field_names[field], entry->text[field]);
        }
    }
    buffer_append_char(out, '}');
}

bool explain_is_about(const struct journal_entry *entry, enum journal_field field,
                      struct slice name)
{
    if (field == JOURNAL_KEY) {
        return slice_equal(entry->text[field], journal_cut(name));
    }
    return slice_equal_nocase(entry->text[field], journal_cut(name));
}

/* --- collecting events and clues --- */

static bool is_of_member(enum journal_kind kind)
{
    return kind >= JOURNAL_MEMBER_ALIVE && kind <= JOURNAL_MEMBER_LEFT;
}

static bool node_runs(struct store_txn *txn, struct slice node, struct slice name)
{
    struct catalog_scan scan;
    struct catalog_service service;
    bool runs = false;

    if (node.size == 0) {
        return false;
    }
    catalog_services_begin(&scan, txn, node);
    while (!runs && catalog_services_next(&scan, &service)) {
        runs = slice_equal_nocase(service.name, name);
    }
    catalog_scan_end(&scan);
    return runs;
}

/* Returns true if the journal entry belongs in this explanation. These entries do:
 * - entries about the requested key, node or service;
 * - snapshot restores, leader elections, and jumps of the leader's clock;
 * - for a service, membership changes of the nodes that run it;
 * - for a key or node, notices that the journal omitted a client's requests (JOURNAL_SENDER_MUTED).
 *
 * Until a first entry has been selected, membership changes and jumps are skipped, and so are
 * elections that do not record when the cluster lost its leader. A cluster's history has only the
 * first of consecutive notices, so that other clients cannot displace its incidents. */
static bool explain_wants(const struct explain *explain, const struct journal_entry *entry)
{
    const struct explain_question *question = &explain->question;

    if (entry->kind == JOURNAL_HOLDER_REPORTED || entry->kind == JOURNAL_SWITCHOVER_REQUESTED) {
        return false; /* They only date an outage, and would displace the incidents. */
    }
    if (question->target != EXPLAIN_SERVERS &&
        explain_is_about(entry, question->target, question->name)) {
        return question->target == JOURNAL_KEY || entry->text[JOURNAL_KEY].size == 0 ||
               caller_may(question->caller, RESOURCE_KEY, entry->text[JOURNAL_KEY],
                          question->key_access);
    }
    if (entry->kind == JOURNAL_STATE_RESTORED ||
        (entry->kind == JOURNAL_CLOCK_JUMPED && explain->count > 0) ||
        (entry->kind == JOURNAL_LEADER_ELECTED &&
         (explain->count > 0 || entry->since_ms != 0 || question->target == EXPLAIN_SERVERS))) {
        return true;
    }
    return question->target == JOURNAL_SERVICE
               ? explain->count > 0 && is_of_member(entry->kind) &&
                     node_runs(explain->txn, entry->text[JOURNAL_NODE], question->name)
               : entry->kind == JOURNAL_SENDER_MUTED && !(question->of_cluster && explain->muted);
}

static bool entry_registers_tag(const struct journal_entry *entry, const char *tag)
{
    const struct slice tags = entry->text[JOURNAL_DETAIL];

    return entry->kind == JOURNAL_SERVICE_REGISTERED && tags.size > 0 &&
           memmem(tags.data, tags.size, tag, strlen(tag)) != NULL;
}

static enum clue_shows entry_shows(const struct journal_entry *entry)
{
    if (entry_registers_tag(entry, "standby-leader")) {
        return SHOWS_STANDBY_LEADER;
    }
    if (entry_registers_tag(entry, "primary") || entry_registers_tag(entry, "master")) {
        return SHOWS_PRIMARY;
    }
    if (slice_equal(entry->text[JOURNAL_STATUS], SLICE_LITERAL("passing"))) {
        return SHOWS_HEALTH;
    }
    return SHOWS_NOTHING;
}

/* Returns true if the entry is about the key "config" of the requested cluster. */
static bool is_own_config(const struct explain_question *question,
                          const struct journal_entry *entry)
{
    struct slice key = entry->text[JOURNAL_KEY], prefix;

    return question->of_cluster && journal_is_of_config(entry->kind) &&
           patroni_leader_key(question->name, &prefix) && slice_take_suffix(&key, PATRONI_CONFIG) &&
           slice_equal(key, prefix);
}

/* Like journal_redact, but shows a host the history of a cluster, without sessions and tokens. */
static bool explain_redact(const struct explain *explain, struct journal_entry *entry)
{
    const struct explain_question *question = &explain->question;

    if (!question->of_cluster || !caller_is_host(question->caller) ||
        !(journal_is_of_cluster(entry->kind) || is_own_config(question, entry) ||
          slice_equal(entry->text[JOURNAL_KEY], question->name))) {
        return journal_redact(question->caller, entry);
    }
    entry->text[JOURNAL_ACCESSOR] = entry->text[JOURNAL_TOKEN] = SLICE_EMPTY;
    if (entry->text[JOURNAL_SESSION].size > 0) {
        entry->text[JOURNAL_SESSION] = SLICE_LITERAL("hidden");
    }
    return true;
}

/* Returns the time of the first entry that can matter. */
static uint64_t question_from_ms(const struct explain_question *question)
{
    if (question->only_id != 0) {
        return question->since_ms;
    }
    return journal_horizon_ms(question->now_ms);
}

/* Returns true if the entry follows question.last_id, and is dated too long after it to matter. */
static bool explain_is_late(struct explain *explain, const struct journal_entry *entry)
{
    if (entry->id <= explain->question.last_id) {
        explain->last_ms = entry->time_ms;
    }
    return explain->question.last_id != 0 && entry->kind != JOURNAL_CLOCK_JUMPED &&
           entry->time_ms > explain->last_ms + EXPLAIN_AFTER_MS;
}

static struct clue clue_of(const struct journal_entry *entry, struct slice key)
{
    const struct slice *text = entry->text;

    return (struct clue){.id = entry->id,
                         .index = entry->index,
                         .time_ms = entry->time_ms,
                         .since_ms = entry->since_ms,
                         .node = text[JOURNAL_NODE],
                         .check = text[JOURNAL_CHECK],
                         .service = text[JOURNAL_SERVICE],
                         .status = text[JOURNAL_STATUS],
                         .detail = text[JOURNAL_DETAIL],
                         .of_cluster = explain_is_about(entry, JOURNAL_KEY, key),
                         .of_name = explain_is_of_name(entry),
                         .as_replica = entry_registers_tag(entry, "replica"),
                         .shows = entry_shows(entry),
                         .kind = entry->kind,
                         .cause = entry->cause,
                         .critical = slice_equal(text[JOURNAL_STATUS], SLICE_LITERAL("critical")),
                         .from_agent = text[JOURNAL_AGENT].size > 0 &&
                                       slice_equal_nocase(text[JOURNAL_AGENT], text[JOURNAL_NODE]),
                         .loss = journal_is_loss(entry),
                         .of_server = slice_equal(text[JOURNAL_DETAIL], SLICE_LITERAL("server"))};
}

/* Adds the entry to the clues and to the events, as far as it belongs there. */
static void explain_add(struct explain *explain, struct journal_entry *entry)
{
    const struct explain_question *question = &explain->question;
    const bool is_clue = entry->text[JOURNAL_SESSION].size == 0;
    const bool wanted = explain_wants(explain, entry);

    if (explain->begins_ms == 0 && !explain_is_after(entry->time_ms, question->now_ms)) {
        explain->begins_ms = entry->time_ms;
    }
    if (!(is_clue || wanted) || !explain_redact(explain, entry)) {
        explain->filtered |= wanted && explain_moves_lock(entry);
        return;
    }
    explain->index = entry->index > explain->index ? entry->index : explain->index;
    if (is_clue) {
        const struct clue clue = clue_of(entry, question->name);

        buffer_append(&explain->clues, &clue, sizeof(clue));
    }
    if (wanted) {
        explain->muted = entry->kind == JOURNAL_SENDER_MUTED;
        explain->events[explain->count++ % EXPLAIN_EVENTS_MAX] =
            (struct event){entry->id, entry->time_ms, explain->clues.size / sizeof(struct clue)};
    } else if (is_own_config(question, entry)) {
        explain->configs[explain->config_count++ % CONFIG_EVENTS_MAX] =
            (struct event){entry->id, entry->time_ms, 0};
    }
}

/* Takes the next entry of the scan. Returns false if no later one can matter. */
static bool explain_see(struct explain *explain, struct journal_entry *entry)
{
    explain->after = entry->id;
    if (explain_is_late(explain, entry)) {
        return ++explain->late < LATE_ENTRIES_MAX;
    }
    explain_add(explain, entry);
    return store_require_memory(explain->txn, !explain->clues.failed);
}

static void explain_collect_indexed(struct explain *explain)
{
    struct explain_selection selection;
    struct journal_entry entry;

    explain_select(&selection, &explain->question);
    /* Any entry shows when the journal begins. */
    while (explain_selection_next(&selection, explain->begins_ms == 0, &entry) &&
           explain_see(explain, &entry)) {
    }
}

/* Scans up to STEP_ENTRIES more journal entries. Returns true when the scan is complete. */
static bool explain_collect(struct explain *explain)
{
    struct journal_scan scan;
    struct journal_entry entry;
    int count = 0;

    if (explain->question.index != NULL) {
        explain_collect_indexed(explain);
        return true;
    }
    journal_scan_begin(&scan, explain->txn, explain->after, question_from_ms(&explain->question));
    while (count < STEP_ENTRIES && journal_scan_next(&scan, &entry) &&
           explain_see(explain, &entry)) {
        count++;
    }
    journal_scan_end(&scan);
    return count < STEP_ENTRIES;
}

/* Returns the entry with this ID, or a zeroed entry if the ID is 0, the entry does not exist, or
 * the caller may not read it. */
static struct journal_entry explain_get(const struct explain *explain, uint64_t id)
{
    struct journal_entry entry;

    if (id != 0 && journal_find(explain->txn, id, &entry) && explain_redact(explain, &entry)) {
        return entry;
    }
    return (struct journal_entry){0};
}

/* --- finding the journal entries that explain an event --- */

static int compare_clues(const void *left, const void *right)
{
    const struct clue *a = *(const struct clue *const *)left;
    const struct clue *b = *(const struct clue *const *)right;

    return a->time_ms != b->time_ms ? (a->time_ms > b->time_ms ? 1 : -1)
                                    : (a->id > b->id) - (a->id < b->id);
}

/* Returns true if the client of the entry's session is known to run on another host than the
 * session's node. The end of a session may lack the address, so earlier events are searched too. */
static bool explain_is_remote(const struct explain *explain, const struct event *event,
                              const struct journal_entry *entry)
{
    struct slice address =
        entry->cause == JOURNAL_TTL_EXPIRED ? entry->text[JOURNAL_ADDRESS] : SLICE_EMPTY;
    struct catalog_node node;

    while (address.size == 0 && entry->text[JOURNAL_SESSION].size > 0 && event > explain->events) {
        const struct journal_entry earlier = explain_get(explain, (--event)->id);

        if (slice_equal(earlier.text[JOURNAL_SESSION], entry->text[JOURNAL_SESSION])) {
            address = earlier.text[JOURNAL_ADDRESS];
        }
    }
    if (address.size == 0 || slice_equal(address, SLICE_LITERAL("127.0.0.1")) ||
        slice_equal(address, SLICE_LITERAL("::1"))) {
        return false;
    }
    return !catalog_node_find(explain->txn, entry->text[JOURNAL_NODE], &node) ||
           !slice_equal(node.address, address);
}

/* Finds the journal entries that may explain found->entry, such as an outage of its node or a
 * leader election, and stores them and the conclusion in `found`. */
static void explain_match(struct explain *explain, const struct event *event,
                          struct explain_case *found)
{
    const struct clue *clues = (const void *)explain->clues.data;
    const size_t count = explain->clues.size / sizeof(*clues);
    const struct journal_entry *entry = &found->entry;
    uint64_t election = 0, missed = 0;
    size_t own = 0;
    bool sorted = true;

    for (size_t i = event->clues > CLUES_REACH ? event->clues - CLUES_REACH : 0;
         i < count && i < event->clues + CLUES_REACH; i++) {
        const struct clue *clue = &clues[i];
        const bool recent = clue->time_ms + RECENT_MS > entry->time_ms;

        /* The leader dates an entry about a session when it writes it, so a clue that precedes such
         * an entry with a later time has a wrong one. */
        if (entry->text[JOURNAL_SESSION].size > 0 && clue->id < entry->id &&
            explain_is_after(clue->time_ms, entry->time_ms)) {
            continue;
        }
        if (clue->kind == JOURNAL_LEADER_ELECTED && recent && clue->time_ms <= entry->time_ms) {
            election = clue->id;
        } else if (clue->kind == JOURNAL_LEADER_MISSED && clue->since_ms < entry->time_ms &&
                   clue->time_ms + SLACK_MS > entry->time_ms &&
                   clue->time_ms < entry->time_ms + SLACK_MS) {
            missed = clue->id;
        } else if (slice_equal_nocase(clue->node, entry->text[JOURNAL_NODE])) {
            sorted &= own == 0 || explain->of_node[own - 1]->time_ms <= clue->time_ms;
            explain->of_node[own++] = clue;
        }
    }
    /* The clues are not in time order if an entry was written to the journal late, for example
     * because there was no leader. */
    if (!sorted) {
        qsort((void *)explain->of_node, own, sizeof(const struct clue *), compare_clues);
    }
    explain_weigh(entry, explain->of_node, own, &found->findings);
    for (size_t i = 0; i < found->findings.evidence_count; i++) {
        found->evidence[i] = explain_get(explain, found->findings.evidence[i]);
    }
    found->txn = explain->txn;
    found->clues = clues;
    found->clue_count = count;
    found->election = explain_get(explain, election);
    found->missed = explain_get(explain, missed);
    found->remote =
        found->findings.blame == BLAME_SERVER && explain_is_remote(explain, event, entry);
    /* The winner had not seen a leader since its start, although the cluster is not new. */
    found->restarted =
        found->election.text[JOURNAL_STATUS].size > 0 ||
        (found->election.since_ms == 0 && found->election.time_ms > explain->begins_ms + SLACK_MS);
    found->sees_node =
        caller_sees(explain->question.caller, entry->text[JOURNAL_NODE], SLICE_EMPTY) &&
        duration_since_ms(explain->thinned_ms[JOURNAL_RANK_CLUE], entry->time_ms) > RECENT_MS;
}

/* Finds the entries about the lock before and after found->entry, and bounds its outage. Returns
 * false if it is no incident of its own. */
static bool explain_follow(const struct explain *explain, struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;
    bool repeated = false, demoted = false;
    uint64_t standby_ms = 0; /* when the cluster next became a standby cluster */

    found->next_end_id = UINT64_MAX;
    for (size_t i = 0; i < explain->count && found->next_end_id == UINT64_MAX; i++) {
        const struct journal_entry other = explain_get(explain, explain->events[i].id);

        if (other.kind == JOURNAL_PRIMARY_OMITTED || other.kind == JOURNAL_PRIMARY_ADMITTED) {
            found->tied_service = other.text[JOURNAL_SERVICE];
        } else if (other.kind == JOURNAL_CLUSTER_DEMOTED) {
            standby_ms = explain_is_after(entry->time_ms, standby_ms) ? other.time_ms : standby_ms;
        } else if (other.id < entry->id) {
            /* A leader repeats its entry about a restart until it sees it in the journal. */
            repeated |= journal_is_restart(&other) && other.since_ms == entry->since_ms;
            demoted |= other.kind == JOURNAL_HOLDER_DEMOTED;
            if (other.kind == JOURNAL_LOCK_ACQUIRED || journal_is_restart(&other)) {
                found->promoted_id = other.id;
                found->promoted_ms = other.time_ms;
                demoted = false;
            }
        } else if (other.id > entry->id && explain_moves_lock(&other)) {
            if (explain_moves_lock(entry) && found->acquired.id == 0 &&
                other.kind == JOURNAL_LOCK_ACQUIRED) {
                found->acquired = other;
            } else {
                found->next_end_id = other.id;
            }
        }
    }
    found->outage = explain_outage(found);
    if (journal_is_restart(entry)) {
        return !repeated;
    }
    /* A stop that leads to a demotion or to the end of the lock belongs to that incident. */
    if (entry->kind == JOURNAL_HOLDER_STOPPED) {
        return found->outage.writable.ms != 0 &&
               (explain_is_after(entry->time_ms, standby_ms) ||
                explain_is_after(standby_ms, found->outage.writable.ms));
    }
    found->regained = !demoted && found->outage.stopped_ms == 0 &&
                      explain_is_same_member(entry, &found->acquired);
    found->kept = !demoted && explain_keeps_lock(entry, &found->acquired);
    return !found->kept;
}

/* Returns true if the member that `demotion` names has given up its lock in `end` as a part of that
 * demotion. Patroni reports its new role just before or after it deletes the key. A member that has
 * become the standby leader has completed its demotion, and steps down for another reason. */
static bool demotion_ends_lock(const struct explain *explain, const struct journal_entry *demotion,
                               const struct journal_entry *end)
{
    return demotion->kind == JOURNAL_CLUSTER_DEMOTED &&
           (end->cause == JOURNAL_STEPPED_DOWN || end->cause == JOURNAL_DELETED) &&
           slice_equal(explain_member(end, &(struct slice){0}), demotion->text[JOURNAL_STATUS]) &&
           end->time_ms < demotion->time_ms + DEMOTION_MS &&
           demotion->time_ms < end->time_ms + DEMOTION_MS &&
           !explain_was_standby_leader(end, (const void *)explain->clues.data,
                                       explain->clues.size / sizeof(struct clue));
}

/* Returns true if `entry` and another event are a demotion and the end of the lock in it. */
static bool explain_pairs_demotion(const struct explain *explain, const struct journal_entry *entry)
{
    if (entry->kind != JOURNAL_CLUSTER_DEMOTED && !explain_moves_lock(entry)) {
        return false;
    }
    for (size_t i = 0; i < explain->count; i++) {
        const struct journal_entry other = explain_get(explain, explain->events[i].id);

        if (demotion_ends_lock(explain, entry, &other) ||
            demotion_ends_lock(explain, &other, entry)) {
            return true;
        }
    }
    return false;
}

/* Returns true if `entry` begins or ends a period of the problem. A change of the lock ends all. */
static bool bounds_period(const struct journal_entry *entry, struct slice problem)
{
    return explain_moves_lock(entry) ||
           (journal_is_of_period(entry->kind) && slice_equal(explain_problem_of(entry), problem));
}

/* Returns true if `event` ends the lock, and the outage of that change of primary may have
 * begun by the time `since_ms`. */
static bool explain_change_covers(struct explain *explain, const struct event *event,
                                  uint64_t since_ms)
{
    struct explain_case change = {.entry = explain_get(explain, event->id)};

    if (explain->missed ||
        (change.entry.kind != JOURNAL_LOCK_RELEASED && change.entry.kind != JOURNAL_LOCK_LOST)) {
        return false;
    }
    explain_match(explain, event, &change);
    return explain_follow(explain, &change) && !change.regained && change.outage.alive_ms != 0 &&
           !explain_is_after(change.outage.alive_ms, since_ms);
}

/* Appends the Incident for the period that found->entry opens. It appends nothing if the period was
 * already open, because a leader repeats its entry until it sees it in the journal. */
static void explain_add_period(struct explain *explain, const struct explain_case *found,
                               struct buffer *out)
{
    const struct journal_entry *begin = &found->entry;
    const struct slice problem = explain_problem_of(begin);
    struct journal_entry before = {0}, end = {0};
    const struct event *ending = NULL;

    for (size_t i = 0; i < explain->count; i++) {
        const struct journal_entry other = explain_get(explain, explain->events[i].id);

        if (!bounds_period(&other, problem)) {
            continue;
        }
        if (other.id < begin->id && other.id > before.id) {
            before = other;
        } else if (other.id > begin->id && (end.id == 0 || other.id < end.id) &&
                   !journal_begins_period(other.kind)) {
            end = other;
            ending = &explain->events[i];
        }
    }
    if (problem.size == 0 || journal_begins_period(before.kind)) {
        return;
    }
    /* A dead primary lacks its name until its lock expires, which is one outage and not two. */
    if (ending != NULL && explain_is_of_name(begin) &&
        explain_change_covers(explain, ending, begin->since_ms)) {
        return;
    }
    json_member(out, "Incident");
    explain_put_period(out, found, &end, explain->question.now_ms);
}

static bool explain_is_of_standby_cluster(const struct explain *explain)
{
    struct slice prefix;
    struct kv_entry config;

    return explain->question.of_cluster && patroni_leader_key(explain->question.name, &prefix) &&
           patroni_find(explain->txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
           patroni_is_standby_cluster(config.value);
}

static void explain_put_event(struct explain *explain, const struct event *event,
                              struct buffer *out)
{
    struct explain_case found = {.entry = explain_get(explain, event->id)};
    const bool ends_lock =
        explain->question.of_cluster && !explain->filtered && !explain->missed &&
        (found.entry.kind == JOURNAL_LOCK_RELEASED || found.entry.kind == JOURNAL_LOCK_LOST);
    const bool keeps_lock =
        journal_is_restart(&found.entry) || found.entry.kind == JOURNAL_HOLDER_STOPPED;

    explain_match(explain, event, &found);
    found.demoted = explain_pairs_demotion(explain, &found.entry);
    found.standby = explain_is_of_standby_cluster(explain);
    const bool is_outage = (ends_lock || (explain->question.of_cluster && keeps_lock)) &&
                           explain_follow(explain, &found);

    json_open(out, '{');
    explain_put_time(out, "Time", found.entry.time_ms);
    explain_put_words(out, &found);
    if (found.entry.kind == JOURNAL_CLUSTER_DEMOTED && !found.demoted) {
        explain_put_demotion(out, &found);
    }
    if (explain->question.of_cluster && found.entry.kind == JOURNAL_FENCE_STOPPED) {
        explain_put_stop(out, &found);
    }
    if (journal_is_of_identity(found.entry.kind)) {
        explain_put_identity(out, &found);
    }
    if (is_outage) {
        explain_put_change(out, &found, explain->question.now_ms);
    }
    if (explain->question.of_cluster && !explain->filtered &&
        journal_begins_period(found.entry.kind)) {
        explain_add_period(explain, &found, out);
    }
    json_member(out, "Entry");
    explain_put_entry(out, &found.entry);
    buffer_append_char(out, '}');
}

/* --- lock holders over time --- */

/* Appends one span, which is a period in which the lock's holder did not change. `holder` is NULL
 * if the lock was free. A time of 0 means unknown. `open` is true if the span has not ended yet. */
static void explain_put_span(const struct explain *explain, const struct journal_entry *holder,
                             uint64_t from_ms, uint64_t to_ms, bool open, struct buffer *out)
{
    if ((to_ms != 0 ? to_ms : from_ms) < explain->question.since_ms ||
        (holder == NULL && (from_ms == 0 || to_ms == 0))) {
        return;
    }
    json_open(out, '{');
    if (holder != NULL) {
        json_member_string(out, "Holder", explain_holder(holder));
        json_member_string(out, "Node", holder->text[JOURNAL_NODE]);
        json_member_string(out, "Session", holder->text[JOURNAL_SESSION]);
    }
    explain_put_time(out, "From", from_ms);
    explain_put_time(out, "To", open ? 0 : to_ms);
    json_member_bool(out, "Current", open);
    if (from_ms != 0 && to_ms != 0) {
        json_member_double(out, "Seconds", explain_seconds(from_ms, to_ms));
    }
    buffer_append_char(out, '}');
}

/* Appends the period between two consecutive journal entries about the lock, `last` and `next`. The
 * two may be inconsistent, for example two acquisitions in a row. The journal has then missed a
 * change, and the time of that change is reported as unknown. */
static void explain_put_between(const struct explain *explain, const struct journal_entry *last,
                                const struct journal_entry *next, bool open, struct buffer *out)
{
    const bool held = last->kind == JOURNAL_LOCK_ACQUIRED;
    const bool ends = next->kind != JOURNAL_LOCK_ACQUIRED;
    const bool fits =
        held ? ends && slice_equal(last->text[JOURNAL_SESSION], next->text[JOURNAL_SESSION])
             : !ends;

    if (held && !fits) {
        explain_put_span(explain, last, last->time_ms, 0, false, out);
    }
    explain_put_span(explain, ends ? next : NULL, fits ? last->time_ms : 0, next->time_ms, open,
                     out);
}

static void explain_put_spans(struct explain *explain, struct buffer *out)
{
    const struct explain_question *question = &explain->question;
    /* `now` is a made-up journal entry for the current state of the lock. It ends the last period
     * in the lock's history. */
    struct journal_entry last = {0},
                         now = {.kind = JOURNAL_LOCK_ACQUIRED, .time_ms = question->now_ms};
    char id[UUID_TEXT_BYTES + 1];
    struct kv_entry key;
    struct session session;

    for (size_t i = 0; i < explain->count; i++) {
        const struct journal_entry next = explain_get(explain, explain->events[i].id);

        if (explain_moves_lock(&next)) {
            explain_put_between(explain, &last, &next, false, out);
            last = next;
        }
    }
    if (kv_find(explain->txn, question->name, &key) &&
        session_find(explain->txn, &key.session, &session)) {
        uuid_format(&session.id, id);
        now.kind = JOURNAL_LOCK_RELEASED;
        explain->missed = last.id != 0 && last.kind != JOURNAL_LOCK_ACQUIRED;
        now.text[JOURNAL_SESSION] = slice_from_text(id);
        now.text[JOURNAL_SESSION_NAME] = session.name;
        now.text[JOURNAL_NODE] = session.node;
        now.text[JOURNAL_KEY] = question->name;
        if (!explain_redact(explain, &now)) {
            now.text[JOURNAL_SESSION_NAME] = now.text[JOURNAL_NODE] = SLICE_EMPTY;
        }
    }
    explain_put_between(explain, &last, &now, true, out);
}

/* --- building the response --- */

static int compare_ids(const void *left, const void *right)
{
    const struct event *a = left, *b = right;

    return (a->id > b->id) - (a->id < b->id);
}

/* Orders events by time. This can differ from the order of their IDs. If a server observes an event
 * while there is no leader, the event is written to the journal only after the next election. */
static int compare_times(const void *left, const void *right)
{
    const struct event *a = *(const struct event *const *)left;
    const struct event *b = *(const struct event *const *)right;

    return a->time_ms == b->time_ms ? compare_ids(a, b) : a->time_ms > b->time_ms ? 1 : -1;
}

/* Fills `by_time`. An event from the future is placed before the next one that was written, because
 * it would otherwise appear to be the latest until its time has come. */
static void explain_sort_by_time(struct explain *explain)
{
    uint64_t next_ms = explain->question.now_ms;

    for (size_t i = explain->count; i-- > 0;) {
        struct event *event = &explain->events[i];

        if (explain_is_after(event->time_ms, explain->question.now_ms)) {
            event->time_ms = next_ms;
        }
        next_ms = event->time_ms;
        explain->by_time[i] = event;
    }
    qsort((void *)explain->by_time, explain->count, sizeof(const struct event *), compare_times);
}

/* Returns the time since which the explanation lacks nothing that the journal has recorded. For a
 * cluster, that refers to its incidents. */
static uint64_t explain_reach_ms(const struct explain *explain, bool truncated)
{
    uint64_t reach_ms = explain->begins_ms;

    if (!explain->question.of_cluster && explain->thinned_ms[JOURNAL_RANK_ROUTINE] > reach_ms) {
        reach_ms = explain->thinned_ms[JOURNAL_RANK_ROUTINE];
    }
    if (truncated && explain->events[0].time_ms > reach_ms) {
        reach_ms = explain->events[0].time_ms;
    }
    return reach_ms;
}

/* Appends the part of the response that precedes the events, and sorts the events. */
static void explain_put_head(struct explain *explain, struct buffer *out)
{
    const struct explain_question *question = &explain->question;
    const bool more = explain->count > EXPLAIN_EVENTS_MAX;

    explain->count = more ? EXPLAIN_EVENTS_MAX : explain->count;
    for (size_t i = 0;
         i < CONFIG_EVENTS_MAX && explain->config_count > 0 && explain->count < EXPLAIN_EVENTS_MAX;
         i++) {
        explain->events[explain->count++] =
            explain->configs[--explain->config_count % CONFIG_EVENTS_MAX];
    }
    qsort(explain->events, explain->count, sizeof(struct event), compare_ids);
    explain_sort_by_time(explain);
    json_open(out, '{');
    explain_put_time(out, "Now", question->now_ms);
    json_member_bool(out, "KnownLeader", question->known_leader);
    explain_put_time(out, "JournalBegins", explain_reach_ms(explain, more));
    json_member_bool(out, "Truncated", more && explain->events[0].time_ms >= question->since_ms);
    json_member_bool(out, "Filtered", question->of_cluster && explain->filtered);
    json_member_open(out, "Spans", '[');
    if (question->target == JOURNAL_KEY) {
        explain_put_spans(explain, out);
    }
    buffer_append_char(out, ']');
    json_member_bool(out, "Summarized", question->of_cluster && !explain->missed);
    json_member_open(out, "Events", '[');
}

struct explain *explain_begin(const struct explain_question *question)
{
    struct explain *explain = calloc(1, sizeof(*explain));

    if (explain != NULL) {
        explain->question = *question;
    }
    return explain;
}

bool explain_step(struct explain *explain, struct store_txn *txn, struct buffer *out,
                  uint64_t *index)
{
    explain->txn = txn;
    if (explain->response.size == 0) {
        if (!explain_collect(explain)) {
            return !store_ok(txn);
        }
        for (enum journal_rank rank = JOURNAL_RANK_ROUTINE; rank < JOURNAL_RANKS; rank++) {
            explain->thinned_ms[rank] = journal_thinned_ms(txn, rank);
        }
        explain_put_head(explain, &explain->response);
    }
    for (int i = 0; i < STEP_EVENTS && explain->reported < explain->count && store_ok(txn); i++) {
        const struct event *event = explain->by_time[explain->reported++];
        const struct explain_question *question = &explain->question;

        if (event->id == question->only_id ||
            (question->only_id == 0 && event->time_ms >= question->since_ms)) {
            explain_put_event(explain, event, &explain->response);
        }
    }
    if (!store_require_memory(txn, !explain->response.failed)) {
        return true;
    }
    if (explain->reported < explain->count) {
        return false;
    }
    buffer_append_slice(out, buffer_slice(&explain->response));
    buffer_append_text(out, "]}");
    *index = explain->index;
    return true;
}

void explain_free(void *explain)
{
    buffer_deinit(&((struct explain *)explain)->clues);
    buffer_deinit(&((struct explain *)explain)->response);
    free(explain);
}
