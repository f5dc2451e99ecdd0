/* Reads the facts from which the levels of a cluster's replicas follow, and prepares the command
 * that changes the stored levels. patroni_lag.c has the rules about lag.
 *
 * The list also has the replicas on an abandoned timeline, even if max_replica_lag is off. Such a
 * replica stays there until it reports the holder's timeline, because the evidence against it can
 * vanish, as when the lock is free or the holder passes its position. */

#include "kv/util/macros.h"
#include "server/base/wall.h"
#include "server/cluster/readers/patroni_index.h"
#include "server/state/commands/command.h"
#include "server/state/readers/readers_timeline.h"

struct reading {
    struct patroni_index *index;
    struct patroni_entry *entry;
    struct store_txn *txn;
    struct slice leader_key, prefix;
    struct slice list; /* the stored one */
    struct patroni_facts facts;
    enum readers_branch branches[PATRONI_MEMBERS_MAX]; /* of each member in `facts` */
    bool has_readers; /* The cluster has an instance that the rule concerns. */
    size_t records;
};

static void reading_add_member(void *context, const struct patroni_member_key *key)
{
    struct reading *reading = context;
    struct patroni_member_facts *report = patroni_facts_member(&reading->facts, key->name);

    if (report != NULL) {
        report->node = key->session.node;
        report->key = patroni_report_parse(
            patroni_facts_admit(&reading->facts, key->entry.value, &reading->records));
        report->value_index = key->entry.modify_index;
    }
}

/* Returns the value of one of the cluster's keys, which is empty if it is missing or too large. */
static struct slice reading_get(struct reading *reading, struct slice suffix)
{
    struct kv_entry entry;

    if (!patroni_find(reading->txn, reading->prefix, suffix, SLICE_EMPTY, &entry)) {
        return SLICE_EMPTY;
    }
    return patroni_facts_admit(&reading->facts, entry.value, &reading->records);
}

static void reading_add_keys(struct reading *reading)
{
    struct patroni_facts *facts = &reading->facts;

    facts->config = patroni_config_parse(reading_get(reading, PATRONI_CONFIG));
    facts->status = patroni_status_parse(reading_get(reading, PATRONI_STATUS));
    facts->sync = patroni_sync_parse(reading_get(reading, PATRONI_SYNC));
    facts->failover = patroni_failover_parse(reading_get(reading, PATRONI_FAILOVER));
    patroni_members_visit(reading->txn, reading->prefix, reading_add_member, reading,
                          &reading->records);
}

/* Adds the checks of the tied instances, among which is the holder's. Any service can declare any
 * leader key, so a declared tie counts only while its member runs. */
static void reading_add_ties(struct reading *reading)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, reading->txn, reading->leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if ((tie.flags & (PRIMARY_DECLARED | PRIMARY_LIVE)) == PRIMARY_DECLARED) {
            continue;
        }
        patroni_facts_add_checks(&reading->facts, reading->txn, &tie, &reading->records);
        if (reading->entry->service_count < PATRONI_SERVICES_MAX) {
            patroni_index_depend(reading->index, reading->txn, reading->entry, tie.service);
        }
    }
    primary_scan_end(&scan);
}

static void reading_add_readers(struct reading *reading)
{
    const struct readers_lineage lineage =
        readers_lineage_read(reading->txn, reading->leader_key, reading->facts.holder);
    struct readers_scan scan;
    struct primary_tie tie;

    readers_scan_begin(&scan, reading->txn, reading->leader_key);
    while (readers_scan_next(&scan, &tie)) {
        struct patroni_member_facts *report = patroni_facts_member(&reading->facts, tie.member);

        reading->has_readers = true;
        /* A service from a file may have the only checks that call Patroni's REST API. */
        if (scan.opted_in) {
            patroni_facts_add_checks(&reading->facts, reading->txn, &tie, &reading->records);
        }
        if (report == NULL) {
            continue;
        }
        enum readers_branch *known = &reading->branches[report - reading->facts.reports];
        const enum readers_branch branch = readers_branch_of(reading->txn, &lineage, &tie);

        if (branch > *known) {
            *known = branch;
        }
        if (!report->serves) {
            report->serves = readers_instance_serves(reading->txn, &tie, scan.opted_in);
        }
    }
    readers_scan_end(&scan);
}

/* Appends the members that are on an abandoned timeline to `out`. They then no longer serve. */
static void reading_list_abandoned(struct reading *reading, uint64_t wall_ms, struct buffer *out)
{
    for (size_t i = 0; i < reading->facts.count; i++) {
        struct patroni_member_facts *report = &reading->facts.reports[i];
        struct readers_lag lag = readers_lag_find(reading->list, report->name);
        const bool stays = lag.reason == READERS_REASON_ABANDONED &&
                           reading->branches[i] == READERS_BRANCH_UNKNOWN;

        if ((!stays && reading->branches[i] != READERS_BRANCH_ABANDONED) ||
            slice_equal(report->name, reading->facts.holder)) {
            continue;
        }
        if (lag.reason == READERS_REASON_NONE) {
            lag.since_ms = wall_ms;
        }
        lag.reason = READERS_REASON_ABANDONED;
        readers_lag_put(out, &lag);
        report->serves = false;
    }
}

/* Appends the elements of `list` that are about lag, apart from the members in `abandoned`. */
static void list_copy_late(struct slice list, struct slice abandoned, struct buffer *out)
{
    struct readers_lag lag;

    for (struct reader it = reader_from(list); readers_lag_next(&it, &lag);) {
        if (lag.reason != READERS_REASON_ABANDONED &&
            readers_lag_find(abandoned, lag.member).reason == READERS_REASON_NONE) {
            readers_lag_put(out, &lag);
        }
    }
}

/* Appends the list that the cluster should have to `out`. */
static void reading_evaluate(struct reading *reading, struct buffer *out)
{
    struct store_txn *txn = reading->txn;
    struct buffer abandoned = {0}, before = {0}, after = {0};
    const uint64_t wall_ms = wall_now_ms();
    uint64_t expires_ms = 0;

    reading_list_abandoned(reading, wall_ms, &abandoned);
    list_copy_late(reading->list, store_bytes(txn, &abandoned), &before);
    const struct patroni_lag_input input = {.facts = &reading->facts,
                                            .history = &reading->entry->lag,
                                            .list = store_bytes(txn, &before),
                                            .disturbed_ms = reading->index->disturbed_ms,
                                            .wall_ms = wall_ms};

    /* Incomplete facts would stay in the history, and would affect later proposals. */
    if (store_ok(txn)) {
        patroni_lag_evaluate(&input, &after, &expires_ms);
        patroni_index_expire_at(reading->index, reading->entry, expires_ms);
        list_copy_late(store_bytes(txn, &after), buffer_slice(&abandoned), out);
        buffer_append_slice(out, buffer_slice(&abandoned));
    }
    buffer_deinit(&abandoned);
    buffer_deinit(&before);
    buffer_deinit(&after);
}

/* Returns true if the lists have the same elements. Their order follows the member keys. */
static bool lists_agree(struct slice a, struct slice b)
{
    struct readers_lag lag;

    for (struct reader it = reader_from(a); readers_lag_next(&it, &lag);) {
        if (readers_lag_find(b, lag.member).reason != lag.reason) {
            return false;
        }
    }
    return a.size == b.size;
}

static void reading_propose(struct reading *reading)
{
    struct store_txn *txn = reading->txn;
    struct patroni_entry *entry = reading->entry;
    struct buffer list = {0};

    reading_evaluate(reading, &list);
    const struct readers_finding finding = {.leader_key = reading->leader_key,
                                            .holder = reading->facts.holder,
                                            .list = store_bytes(txn, &list)};

    if (store_ok(txn) && !lists_agree(finding.list, reading->list) &&
        readers_list_valid(finding.list)) {
        command_encode_readers(&entry->proposal, &finding);
        store_require_memory(txn, !entry->proposal.failed);
    }
    buffer_deinit(&list);
}

void patroni_levels_evaluate(struct patroni_index *index, struct store_txn *txn,
                             struct patroni_entry *entry, size_t *records)
{
    struct reading reading = {.index = index,
                              .entry = entry,
                              .txn = txn,
                              .leader_key = patroni_entry_key(entry),
                              .facts = {.history = &entry->history, .now_ms = index->now_ms}};

    if (index->outdated || !patroni_leader_key(reading.leader_key, &reading.prefix)) {
        return;
    }
    reading.facts.holder = readers_holder_get(txn, reading.leader_key);
    reading.list = readers_list_get(txn, reading.leader_key);
    reading_add_keys(&reading);
    reading_add_ties(&reading);
    reading_add_readers(&reading);
    *records += reading.records;
    if (reading.has_readers) {
        reading_propose(&reading);
    }
}
