/* Follows the journal for what a cluster's present records cannot show: which members have
 * vanished, and whether the records are older than a restart of all servers.
 *
 * `unconfirmed` applies on a restarted server if the leader, too, has restarted and has found no
 * leader. Without the journal, any election that a restarted server has missed counts. With over
 * 127 sessions, a follower can need ttl to confirm an idle member.
 *
 * For member-lost, a deleted key counts after loop_wait plus 5 s, because a running Patroni
 * replaces it. A member gets the delay of a planned stop if its key changed from "running" to
 * "stopped", and it did not renew its session more than a cycle later. With a ttl above 45 s, it
 * can show as member-down until its key expires. A server remembers the last 16 losses of each
 * cluster, until the cluster is removed. `dismiss -no-replica` hides them until the cluster has
 * a second member again. A restore can undo a dismissal. Without the journal, a dismissal covers
 * every later loss of that member too. */

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/patroni/patroni_internal.h"

enum {
    LOST_MS = 24 * 3600 * MS_PER_S, /* A member that is missing for longer is forgotten. */
    CLOCK_POLL_MS = 10000,          /* A step of the wall clock does not notify the index. */
    RESTART_MS = 60000, /* This long after a power cut, the dead hosts are marked as failed. */
    STOPS_MAX = 4 * PATRONI_CLUSTERS_MAX,
};

/* --- following the journal --- */

/* Adds `value`, which it takes, as the newest member of `map`. A full map drops its oldest. */
static void map_put(struct store_txn *txn, json_t *map, size_t size_max, struct slice key,
                    json_t *value)
{
    (void)json_object_deln(map, key.data, key.size);
    store_require_memory(txn, json_object_setn_new_nocheck(map, key.data, key.size, value) == 0);
    if (json_object_size(map) > size_max) {
        void *oldest = json_object_iter(map);

        (void)json_object_deln(map, json_object_iter_key(oldest), json_object_iter_key_len(oldest));
    }
}

static void journal_see_member(struct patroni_journal *journal, struct store_txn *txn,
                               const struct journal_entry *entry, struct slice prefix,
                               struct slice name)
{
    const struct slice node = entry->text[JOURNAL_NODE];
    struct slice session = entry->text[JOURNAL_SESSION_NAME];

    /* Patroni names its session SCOPE-MEMBER. Other programs' locks must not fill the map. */
    if (!slice_take_suffix(&session, name) || !slice_take_suffix(&session, SLICE_LITERAL("-"))) {
        return;
    }
    json_t *members = json_object_getn(journal->losses, prefix.data, prefix.size);

    if (entry->kind == JOURNAL_LOCK_ACQUIRED) {
        const struct slice key = entry->text[JOURNAL_KEY];

        (void)json_object_deln(members, name.data, name.size);
        (void)json_object_deln(journal->stops, key.data, key.size);
        return;
    }
    members = members != NULL ? json_incref(members) : json_object();
    map_put(txn, members, PATRONI_HISTORY_MEMBERS, name,
            json_pack("{s:I,s:I,s:I,s:o,s:b,s:b}", "index", (json_int_t)entry->index, "time",
                      (json_int_t)entry->time_ms, "renewed", (json_int_t)entry->since_ms, "node",
                      json_stringn_nocheck(node.size > 0 ? node.data : "", node.size), "expired",
                      entry->cause == JOURNAL_TTL_EXPIRED, "paused",
                      slice_equal(entry->text[JOURNAL_STATUS], JOURNAL_PAUSED)));
    map_put(txn, journal->losses, PATRONI_CLUSTERS_MAX, prefix, members);
}

static void journal_see_entry(struct patroni_journal *journal, struct store_txn *txn,
                              const struct journal_entry *entry)
{
    const struct slice key = entry->text[JOURNAL_KEY];

    if (entry->kind == JOURNAL_LOCK_ACQUIRED || entry->kind == JOURNAL_LOCK_LOST ||
        entry->kind == JOURNAL_LOCK_RELEASED) {
        struct slice prefix = SLICE_EMPTY, name;

        /* A truncated key names no member. */
        while (key.size < JOURNAL_TEXT_BYTES_MAX && patroni_member_key_next(key, &prefix, &name)) {
            journal_see_member(journal, txn, entry, prefix, name);
        }
    } else if (entry->kind == JOURNAL_CONFIG_DELETED) {
        struct slice prefix = key;

        if (slice_take_suffix(&prefix, PATRONI_CONFIG) && !journal_cluster_exists(txn, prefix) &&
            store_ok(txn)) {
            (void)json_object_deln(journal->losses, prefix.data, prefix.size);
        }
    } else if (entry->kind == JOURNAL_POSTGRES_STOPPED) {
        map_put(txn, journal->stops, STOPS_MAX, key, json_integer((json_int_t)entry->time_ms));
    } else if (entry->kind == JOURNAL_LEADER_ELECTED) {
        journal->elected |= entry->index > journal->start_index;
        /* The Status says that the winner has restarted, and has found no leader. */
        if (entry->text[JOURNAL_STATUS].size > 0 &&
            (journal->elected || entry->time_ms + RESTART_MS > wall_now_ms())) {
            journal->restart_index = entry->index;
        }
    }
}

uint64_t patroni_journal_follow(struct patroni_journal *journal, struct store_txn *txn)
{
    struct journal_scan scan;
    struct journal_entry entry;
    bool continued = journal->after != 0;
    uint64_t term, applied;

    journal_scan_begin(&scan, txn, journal->after, 0);
    while (journal_scan_next(&scan, &entry)) {
        journal_see_entry(journal, txn, &entry);
        if (store_ok(txn)) {
            journal->after = entry.id;
        }
        /* A restore inserts older entries, so the journal must be read again. */
        if (entry.kind == JOURNAL_STATE_RESTORED && continued) {
            continued = false;
            journal->after = 0;
            journal_scan_end(&scan);
            journal_scan_begin(&scan, txn, 0, 0);
        }
    }
    journal_scan_end(&scan);
    store_applied_get(txn, &term, &applied);
    if (journal->start_index == 0) {
        return 0;
    }
    /* A leader records its election a moment after it has begun to serve. */
    if (term > journal->start_term && !journal->elected) {
        return UINT64_MAX;
    }
    return journal->restart_index;
}

/* --- lost members --- */

uint64_t patroni_stopped_ms(const struct patroni_cluster *cluster, struct slice member)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, cluster->prefix, PATRONI_MEMBERS, member);

    if (cluster->view->journal == NULL) {
        return 0;
    }
    const struct patroni_facts *facts = &cluster->facts;
    const json_t *recorded = json_object_getn(cluster->view->journal->stops, key.data, key.size);
    const uint64_t seen_ms = patroni_history_of(facts->history, member).stopped_ms;

    /* The journal comes first, so that a server that has restarted since agrees with the others.
     * It lacks the stop if the server that handled the write has not recorded it. */
    if (recorded != NULL || seen_ms == 0) {
        return (uint64_t)json_integer_value(recorded);
    }
    return facts->wall_ms - duration_since_ms(seen_ms, facts->now_ms);
}

bool patroni_was_lost_before(const struct patroni_cluster *cluster, struct slice member,
                             uint64_t index, uint64_t time_ms)
{
    const struct patroni_journal *journal = cluster->view->journal;

    if (journal == NULL) {
        return false;
    }
    const json_t *members =
        json_object_getn(journal->losses, cluster->prefix.data, cluster->prefix.size);
    const json_t *loss = json_object_getn(members, member.data, member.size);
    const uint64_t renewed_ms = json_get_u64(loss, "renewed");

    return loss != NULL && json_get_u64(loss, "index") < index &&
           (renewed_ms != 0 ? renewed_ms : json_get_u64(loss, "time")) < time_ms &&
           !patroni_find(cluster->txn, cluster->prefix, PATRONI_MEMBERS, member,
                         &(struct kv_entry){0});
}

/* Returns the Unix time from which the loss of a member's key counts. */
static uint64_t loss_due_ms(const struct patroni_cluster *cluster, struct slice name,
                            const json_t *loss)
{
    const uint64_t lost_ms = json_get_u64(loss, "time");
    const uint64_t stopped_ms = patroni_stopped_ms(cluster, name);

    if (loss == NULL) {
        return 0;
    }
    /* A Patroni that is stopped reports that state, and leaves its key to expire (shutdown in
     * ha.py). After a later renewal, it was only PostgreSQL that had stopped. */
    if (stopped_ms != 0 &&
        json_get_u64(loss, "renewed") <= stopped_ms + patroni_cycle_ms(&cluster->facts)) {
        return stopped_ms + PATRONI_STOPPED_MS;
    }
    /* In a pause, it reports nothing. */
    if (json_is_true(json_object_get(loss, "paused"))) {
        return lost_ms + PATRONI_STOPPED_MS;
    }
    if (json_is_true(json_object_get(loss, "expired"))) {
        return 0;
    }
    /* A running Patroni replaces a deleted key or session in its next cycle. */
    return lost_ms + patroni_cycle_ms(&cluster->facts);
}

/* Returns true if the member has returned or has been dismissed, or if its cluster has been created
 * again. A dismissal has the time of its loss, `since`, so that it covers no later one. */
static bool loss_has_ended(const struct patroni_cluster *cluster, struct slice name,
                           const json_t *loss, const char *since)
{
    struct store_txn *txn = cluster->txn;
    struct kv_entry key;

    if (patroni_find(txn, cluster->prefix, PATRONI_MEMBERS, name, &key) &&
        !uuid_is_zero(&key.session)) {
        return true;
    }
    if (patroni_find(txn, cluster->prefix, PATRONI_LOST_MEMBER, name, &key) &&
        (loss == NULL || slice_equal(key.value, slice_from_text(since)))) {
        return true;
    }
    return loss != NULL &&
           patroni_find(txn, cluster->prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &key) &&
           key.create_index > json_get_u64(loss, "index");
}

/* Reports a member that may be lost. `loss` is NULL if the journal has no entry about that. */
static void cluster_report_loss(struct patroni_cluster *cluster, struct slice name,
                                const json_t *loss)
{
    const uint64_t wall_ms = cluster->facts.wall_ms;
    char since[WALL_TEXT_BYTES];
    struct patroni_key key;

    cluster->health->records++;
    (void)wall_format(json_get_u64(loss, "time"), since);
    if ((loss != NULL && json_get_u64(loss, "time") + LOST_MS <= wall_ms) ||
        loss_has_ended(cluster, name, loss, since)) {
        return;
    }
    if (!patroni_sees(cluster, patroni_key(&key, cluster->prefix, PATRONI_MEMBERS, name))) {
        cluster->facts.hidden = true;
        return;
    }
    const uint64_t now_ms = cluster->view->now_ms;
    const uint64_t due_ms = loss_due_ms(cluster, name, loss);
    const uint64_t left_ms = duration_until_ms(due_ms, wall_ms);

    patroni_expire_at(now_ms + CLOCK_POLL_MS, &cluster->health->expires_ms);
    if (!patroni_is_over(now_ms + left_ms, now_ms, &cluster->health->expires_ms)) {
        /* Only a loss from the journal can wait, and the array has space for all of those. */
        cluster->absences[cluster->absence_count++] = (struct patroni_absence){name, due_ms};
    } else if (cluster->facts.vanished.size == 0 ||
               !slice_equal(name, cluster->subject[PATRONI_FORMER_PRIMARY])) {
        /* The warning names one member. A former primary has a problem of its own. */
        cluster->facts.vanished = name;
        cluster->vanished_node = json_get_slice(loss, "node");
    }
    if (cluster->out != NULL) {
        json_open(cluster->out, '{');
        json_member_string(cluster->out, "Name", name);
        if (loss != NULL) {
            json_member_text(cluster->out, "Since", since);
        }
        buffer_append_char(cluster->out, '}');
    }
}

void patroni_find_lost_members(struct patroni_cluster *cluster)
{
    const struct patroni_facts *facts = &cluster->facts;
    const char *name;
    size_t size;
    json_t *loss;

    if (cluster->view->journal == NULL || !facts->replicated) {
        return;
    }
    json_t *members = json_object_getn(cluster->view->journal->losses, cluster->prefix.data,
                                       cluster->prefix.size);

    json_object_keylen_foreach(members, name, size, loss)
    {
        cluster_report_loss(cluster, slice_from(name, size), loss);
    }
    /* The journal may be turned off, or have dropped the entry. A failed instance is evidence too.
     */
    for (const struct patroni_member_facts *one = facts->reports;
         one < facts->reports + facts->count; one++) {
        if (one->contact != PATRONI_RESPONDS &&
            json_object_getn(members, one->name.data, one->name.size) == NULL) {
            cluster_report_loss(cluster, one->name, NULL);
        }
    }
}
