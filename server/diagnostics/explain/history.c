/* Notes which leader locks have changed, and explains the part of the journal around each change.
 */

#include "server/diagnostics/explain/history.h"

#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/patroni/patroni.h"

enum {
    HISTORY_KEYS_MAX = 16384, /* Beyond this, the least recently changed key is forgotten. */
    UPDATE_ENTRIES = 32768,
    /* Patroni rides out a shorter outage of the servers, so it is not a cluster's last outage. */
    SERVERS_OUTAGE_S_MIN = 7,
    UPDATE_MS = 10, /* The explanations of one update begin within this time. */
    /* A cluster without keys keeps its record for this long after its lock has ended. */
    REMOVED_KEPT_MS = 15 * 60 * 1000,
    FORGET_INTERVAL_MS = 60 * 1000,
};

static const struct caller anyone = {.unrestricted = true};

/* Replaces the record of a cluster. Takes `record`. */
static void history_store(struct history *history, struct slice key, json_t *record)
{
    (void)json_object_deln(history->clusters, key.data, key.size);
    (void)json_object_setn_new_nocheck(history->clusters, key.data, key.size, record);
    if (json_object_size(history->clusters) > HISTORY_KEYS_MAX) {
        const char *oldest = json_object_iter_key(json_object_iter(history->clusters));

        (void)json_object_del(history->pending, oldest);
        (void)json_object_del(history->clusters, oldest);
    }
}

static void record_set(json_t *record, const char *name, uint64_t value)
{
    (void)json_object_set_new(record, name, json_integer((json_int_t)value));
}

/* Has the record's last change described again, from the journal up to the entry `last_id`. */
static void history_review(struct history *history, json_t *record, struct slice key,
                           uint64_t last_id)
{
    if (json_get_u64(record, "ChangeID") != 0) {
        record_set(record, "LastID", last_id);
        (void)json_object_setn_nocheck(history->pending, key.data, key.size, record);
    } else {
        (void)json_object_deln(history->pending, key.data, key.size);
    }
}

/* Returns an owned reference to the record of a cluster, or a new record. */
static json_t *history_edit(const struct history *history, struct slice key)
{
    const json_t *old = history_find(history, key);

    return old != NULL ? json_incref(json_unconst(old)) : json_object();
}

/* Puts back the record from before the lock's end, if `entry` shows that the primary has not
 * changed. Returns true in that case. The periods end nevertheless, as in every release. */
static bool history_resume(struct history *history, struct store_txn *txn, const json_t *ended,
                           const struct journal_entry *entry)
{
    json_t *record = json_object_get(ended, "Before");
    struct journal_entry end;

    if (record == NULL || entry->kind != JOURNAL_LOCK_ACQUIRED ||
        json_get_u64(record, "DemotedID") != 0 ||
        !journal_find(txn, json_get_u64(ended, "EndedID"), &end) ||
        !explain_keeps_lock(&end, entry)) {
        return false;
    }
    if (history_open_period(record, "no-commits") != NULL) {
        (void)json_object_del(record, "LastBlock");
    }
    (void)json_object_del(record, "Open");
    record_set(record, "Moved", entry->time_ms);
    history_review(history, record, entry->text[JOURNAL_KEY], json_get_u64(record, "LastID"));
    history_store(history, entry->text[JOURNAL_KEY], json_incref(record));
    history->version++;
    return true;
}

static void history_see_lock(struct history *history, struct store_txn *txn,
                             const struct journal_entry *entry)
{
    const struct slice key = entry->text[JOURNAL_KEY];
    const json_t *old = history_find(history, key);

    if (history_resume(history, txn, old, entry)) {
        return;
    }
    json_t *record = json_object();

    record_set(record, "LockID", entry->id);
    record_set(record, "Moved", entry->time_ms);
    if (entry->kind == JOURNAL_LOCK_ACQUIRED) {
        record_set(record, "Acquired", entry->time_ms);
        record_set(record, "Changed", entry->time_ms);
        record_set(record, "EndedID", json_get_u64(old, "EndedID"));
        record_set(record, "Ended", json_get_u64(old, "Ended"));
    } else {
        record_set(record, "EndedID", entry->id);
        record_set(record, "Ended", entry->time_ms);
        (void)json_object_del(json_unconst(old), "Before");
        (void)json_object_set_new(record, "Before", history_edit(history, key));
    }
    record_set(record, "ChangeID", json_get_u64(record, "EndedID"));
    record_set(record, "Began", json_get_u64(record, "Ended"));
    history_review(history, record, key, entry->id);
    history_store(history, key, record);
}

/* Follows a demotion in which the lock keeps its holder. A repeated entry changes nothing. */
static void history_see_demotion(struct history *history, const struct journal_entry *entry)
{
    json_t *record = history_edit(history, entry->text[JOURNAL_KEY]);

    if (entry->kind == JOURNAL_CLUSTER_DEMOTED) {
        record_set(record, "DemotedID", 0);
    } else if (entry->kind == JOURNAL_HOLDER_DEMOTED) {
        record_set(record, "DemotedID", entry->id);
        record_set(record, "Demoted", entry->time_ms);
    } else {
        const bool expected = json_get_u64(record, "Demoted") == entry->since_ms;

        /* The entry may arrive after a later change, or its demotion may have been dropped. */
        if ((expected && json_get_u64(record, "DemotedID") != 0) ||
            entry->since_ms > json_get_u64(record, "Began")) {
            record_set(record, "ChangeID", entry->id);
            record_set(record, "LockID", entry->id);
            record_set(record, "Began", entry->since_ms);
            record_set(record, "Changed", entry->time_ms);
            history_review(history, record, entry->text[JOURNAL_KEY], entry->id);
            if (history_open_period(record, "no-commits") == NULL) {
                (void)json_object_del(record, "LastBlock");
            }
        }
        if (expected) {
            record_set(record, "DemotedID", 0);
        }
    }
    history_store(history, entry->text[JOURNAL_KEY], record);
    history->version++;
}

/* Returns the owned Incident of an open period without commits, without the texts that age. */
static json_t *block_incident(const struct journal_entry *begin)
{
    struct buffer json = {0};

    explain_put_period(&json, &(struct explain_case){.entry = *begin}, &(struct journal_entry){0},
                       begin->time_ms);
    json_t *incident = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);

    (void)json_object_del(incident, "Steps");
    (void)json_object_del(incident, "Summary");
    buffer_deinit(&json);
    return incident;
}

/* Sets or ends the record's LastBlock. */
static void record_see_commits(json_t *record, const struct journal_entry *entry)
{
    if (entry->kind == JOURNAL_COMMITS_BLOCKED) {
        (void)json_object_set_new(record, "LastBlock", block_incident(entry));
        record_set(record, "BlockedID", entry->id);
        record_set(record, "BlockedSince", entry->since_ms);
    } else if (entry->kind == JOURNAL_COMMITS_UNBLOCKED) {
        const double seconds =
            explain_seconds(json_get_u64(record, "BlockedSince"), entry->time_ms);

        (void)json_object_set_new(json_object_get(record, "LastBlock"), "OutageSeconds",
                                  json_real(seconds));
    }
}

/* Has the last change described again if a member's report may have ended or narrowed its outage.
 */
static void history_see_report(struct history *history, const struct journal_entry *entry)
{
    json_t *record = json_unconst(history_find(history, entry->text[JOURNAL_KEY]));
    const json_t *change = json_object_get(record, "LastChange");

    if (entry->time_ms < json_get_u64(record, "Changed") + EXPLAIN_AFTER_MS ||
        json_object_get(change, "MinSeconds") == NULL) {
        history_review(history, record, entry->text[JOURNAL_KEY], entry->id);
    }
}

/* Opens or ends a period. A repeated entry changes nothing. */
static void history_see_period(struct history *history, const struct journal_entry *entry)
{
    const struct slice key = entry->text[JOURNAL_KEY], node = entry->text[JOURNAL_NODE];
    const struct slice problem = explain_problem_of(entry);
    const json_t *old = history_find(history, key);
    const bool opens = journal_begins_period(entry->kind);

    if (opens ==
        (json_object_getn(json_object_get(old, "Open"), problem.data, problem.size) != NULL)) {
        return;
    }
    json_t *record = history_edit(history, key);

    if (json_object_get(record, "Open") == NULL) {
        (void)json_object_set_new(record, "Open", json_object());
    }
    json_t *open = json_object_get(record, "Open");

    if (opens) {
        (void)json_object_setn_new_nocheck(
            open, problem.data, problem.size,
            json_stringn_nocheck(node.size > 0 ? node.data : "", node.size));
    } else {
        (void)json_object_deln(open, problem.data, problem.size);
    }
    record_see_commits(record, entry);
    if (explain_is_of_name(entry) && opens) {
        record_set(record, "Unnamed", entry->since_ms);
    }
    /* The last change is published only when the name returns. */
    if (explain_is_of_name(entry) &&
        json_get_u64(record, "Unnamed") < json_get_u64(record, "Changed") + EXPLAIN_AFTER_MS) {
        history_review(history, record, key, entry->id);
    }
    history_store(history, key, record);
    history->version++;
}

/* Sets `*incident` to the owned Incident of the entry question->only_id, or to NULL if it has none.
 * Returns false on an error. */
static bool history_explain(struct store_txn *txn, const struct explain_question *question,
                            json_t **incident)
{
    struct explain *explain = explain_begin(question);
    struct buffer json = {0};

    if (explain == NULL) {
        return store_fail(txn, STORE_ENOMEM);
    }
    while (!explain_step(explain, txn, &json, &(uint64_t){0})) {
    }
    store_require_memory(txn, !json.failed);
    json_t *response = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);
    const json_t *event = json_array_get(json_object_get(response, "Events"), 0);
    const bool explained = store_ok(txn) && response != NULL;

    if (explained) {
        *incident = json_incref(json_object_get(event, "Incident"));
    }
    json_decref(response);
    buffer_deinit(&json);
    explain_free(explain);
    return explained;
}

/* Looks whether the last election has ended a long outage of the servers. */
static void history_see_election(struct history *history, struct store_txn *txn)
{
    const struct explain_question question = {.target = EXPLAIN_SERVERS,
                                              .caller = &anyone,
                                              .since_ms =
                                                  duration_since_ms(SLACK_MS, history->election_ms),
                                              .now_ms = wall_now_ms(),
                                              .only_id = history->election_id,
                                              .last_id = history->election_id};
    json_t *incident = NULL;

    if (history_explain(txn, &question, &incident) &&
        json_number_value(json_object_get(incident, "OutageSeconds")) >= SERVERS_OUTAGE_S_MIN) {
        json_decref(history->servers);
        history->servers = json_incref(incident);
        history->servers_id = history->election_id;
    }
    json_decref(incident);
}

/* Returns true if the entry may be about the end of a long time without a leader. */
static bool may_end_outage(const struct journal_entry *entry)
{
    if (entry->kind != JOURNAL_LEADER_ELECTED && entry->kind != JOURNAL_LEADER_MISSED) {
        return false;
    }
    return entry->since_ms == 0 ||
           explain_seconds(entry->since_ms, entry->time_ms) >= SERVERS_OUTAGE_S_MIN;
}

static void history_read(struct history *history, struct store_txn *txn)
{
    struct journal_scan scan;
    struct journal_entry entry;

    journal_scan_begin(&scan, txn, history->after, 0);
    for (int i = 0; i < UPDATE_ENTRIES && journal_scan_next(&scan, &entry); i++) {
        const struct slice key = entry.text[JOURNAL_KEY];

        /* A restore inserts older entries, so the journal must be read again. */
        if (entry.kind == JOURNAL_STATE_RESTORED && entry.id > history->restored) {
            history_deinit(history);
            history->restored = entry.id;
            break;
        }
        if (entry.kind == JOURNAL_LEADER_ELECTED) {
            history->election_id = entry.id;
            history->election_ms = entry.time_ms;
        }
        if (may_end_outage(&entry) && history->election_id != 0) {
            history_see_election(history, txn);
        }
        if (!store_ok(txn)) {
            break; /* The next update reads this entry again. */
        }
        history->after = entry.id;
        if (!patroni_leader_key(key, &(struct slice){0}) ||
            memchr(key.data, '\0', key.size) != NULL) {
            continue;
        }
        if (explain_moves_lock(&entry)) {
            history_see_lock(history, txn, &entry);
        } else if (entry.kind == JOURNAL_HOLDER_DEMOTED || entry.kind == JOURNAL_CLUSTER_DEMOTED ||
                   journal_is_restart(&entry)) {
            history_see_demotion(history, &entry);
        } else if (entry.kind == JOURNAL_HOLDER_REPORTED || entry.kind == JOURNAL_FENCE_STOPPED) {
            history_see_report(history, &entry);
        } else if (journal_is_of_period(entry.kind) && explain_problem_of(&entry).size > 0) {
            history_see_period(history, &entry);
        }
    }
    journal_scan_end(&scan);
}

/* Returns the time of the first entry that can matter for the record's last change. */
static uint64_t record_since_ms(const json_t *record)
{
    const uint64_t began_ms = json_get_u64(record, "Began");
    const uint64_t changed_ms = json_get_u64(record, "Changed");
    const uint64_t first_ms = changed_ms != 0 && changed_ms < began_ms ? changed_ms : began_ms;

    return duration_since_ms(EXPLAIN_BEFORE_MS, first_ms);
}

/* Sets the record's LastChange. Returns true if later entries can no longer affect it. */
static bool history_describe(struct store_txn *txn, const struct buffer *index, struct slice key,
                             json_t *record)
{
    const uint64_t changed_ms = json_get_u64(record, "Changed");
    const struct explain_question question = {.target = JOURNAL_KEY,
                                              .name = key,
                                              .caller = &anyone,
                                              .of_cluster = true,
                                              .index = index,
                                              .since_ms = record_since_ms(record),
                                              .now_ms = wall_now_ms(),
                                              .only_id = json_get_u64(record, "ChangeID"),
                                              .last_id = json_get_u64(record, "LastID")};
    json_t *incident = NULL;

    if (!history_explain(txn, &question, &incident)) {
        return false;
    }
    /* A regained lock has no length, and a later check may still show that it was a restart. */
    const bool published = json_object_get(incident, "Published") != NULL &&
                           json_object_get(incident, "OutageSeconds") != NULL;

    /* The steps are dropped to save memory, and the summary because it can go out of date. */
    if (incident != NULL) {
        (void)json_object_del(incident, "Steps");
        (void)json_object_del(incident, "Summary");
        (void)json_object_set_new(record, "LastChange", incident);
    } else {
        (void)json_object_del(record, "LastChange");
    }
    /* A change from the future would otherwise stay pending until its time has come. */
    return published || question.now_ms > changed_ms + EXPLAIN_AFTER_MS ||
           changed_ms > question.now_ms + EXPLAIN_AFTER_MS;
}

/* Describes the pending records from one pass over the journal. */
static void history_describe_pending(struct history *history, struct store_txn *txn)
{
    const size_t count = json_object_size(history->pending);
    char key[JOURNAL_TEXT_BYTES_MAX + 1];
    struct buffer index = {0};
    uint64_t since_ms = UINT64_MAX;

    if (count == 0) {
        return;
    }
    for (void *it = json_object_iter(history->pending); it != NULL;
         it = json_object_iter_next(history->pending, it)) {
        since_ms =
            min_u64(since_ms,
                    record_since_ms(json_object_get(history->clusters, json_object_iter_key(it))));
    }
    explain_index_read(&index, txn, since_ms);
    const uint64_t begun_ms = wall_now_ms();

    /* A record that stays pending moves to the end, so that it does not hold up the others. */
    for (size_t i = 0;
         i < count && store_ok(txn) && (i == 0 || wall_now_ms() - begun_ms < UPDATE_MS); i++) {
        (void)snprintf(key, sizeof(key), "%s",
                       json_object_iter_key(json_object_iter(history->pending)));
        json_t *record = json_object_get(history->clusters, key);

        (void)json_object_del(history->pending, key);
        if (!history_describe(txn, &index, slice_from_text(key), record)) {
            (void)json_object_set_nocheck(history->pending, key, record);
        }
    }
    history->version += count;
    buffer_deinit(&index);
}

/* Returns true if no key of the cluster is left. Its configuration outlasts any outage. */
static bool cluster_is_removed(struct store_txn *txn, struct slice leader_key)
{
    struct slice prefix;

    /* The slash excludes clusters whose names only begin with this one. */
    return patroni_leader_key(leader_key, &prefix) &&
           !store_has_prefix(txn, STORE_KV, slice_from(prefix.data, prefix.size + 1)) &&
           store_ok(txn);
}

static void history_forget_removed(struct history *history, struct store_txn *txn, uint64_t now_ms)
{
    const char *key;
    json_t *record;
    void *next;

    json_object_foreach_safe(history->clusters, next, key, record)
    {
        if (json_get_u64(record, "Ended") + REMOVED_KEPT_MS < now_ms &&
            cluster_is_removed(txn, slice_from_text(key))) {
            (void)json_object_del(history->pending, key);
            (void)json_object_del(history->clusters, key);
        }
    }
}

int history_update(struct history *history, struct store *store)
{
    const uint64_t now_ms = wall_now_ms();
    struct store_txn txn;

    store_read_begin(store, &txn);
    if (history->clusters == NULL) {
        history->clusters = json_object();
        history->pending = json_object();
    }
    history_read(history, &txn);
    if (history->forget_interval != now_ms / FORGET_INTERVAL_MS) {
        history_forget_removed(history, &txn, now_ms);
    }
    if (!store_ok(&txn)) {
        return store_read_end(&txn);
    }
    history->forget_interval = now_ms / FORGET_INTERVAL_MS;
    history_describe_pending(history, &txn);
    return store_read_end(&txn);
}

const json_t *history_find(const struct history *history, struct slice leader_key)
{
    return json_object_getn(history->clusters, leader_key.data, leader_key.size);
}

const json_t *history_open_period(const json_t *record, const char *problem)
{
    return json_object_get(json_object_get(record, "Open"), problem);
}

/* Returns the record's LastBlock if it has lasted long enough to be critical, or else NULL. */
static json_t *record_critical_block(const json_t *record)
{
    json_t *block = json_object_get(record, "LastBlock");
    const json_t *ended = json_object_get(block, "OutageSeconds");
    double seconds = explain_seconds(json_get_u64(record, "BlockedSince"), wall_now_ms());

    if (ended != NULL) {
        seconds = json_number_value(ended);
    }
    return seconds * 1000 >= PATRONI_OUTAGE_MS ? block : NULL;
}

json_t *history_last_outage(const struct history *history, const json_t *record)
{
    json_t *block = record_critical_block(record);

    if (block != NULL && (json_object_get(block, "OutageSeconds") == NULL ||
                          json_get_u64(record, "BlockedID") > history->servers_id)) {
        return block;
    }
    if (history->servers_id > json_get_u64(record, "LockID")) {
        return history->servers;
    }
    return block;
}

void history_deinit(struct history *history)
{
    json_decref(history->servers);
    json_decref(history->clusters);
    json_decref(history->pending);
    *history = (struct history){.version = history->version};
}
