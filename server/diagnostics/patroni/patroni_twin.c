/* Finds two clusters whose primaries run copies of one database, as when a standby cluster has been
 * promoted beside its source. Each has a lock of its own, so nothing else notices.
 *
 * These healthy systems also have one system identifier, and are not reported:
 * - A standby cluster has no primary. Its promotion may overlap its source's demotion, so the state
 *   must last.
 * - The groups of one Citus cluster may come from one image.
 * - The keys of a renamed scope, or of a dead source, name a primary until their session expires.
 *   Both holders must therefore renew their sessions while the state lasts.
 * - An operator has dismissed one of them as a clone. */

#include "kv/util/decimal.h"
#include "server/diagnostics/patroni/patroni_internal.h"

enum {
    /* A renewal counts from this long after the state began, because its time is only estimated. */
    TWIN_OVERLAP_MS = 10000,
    TWIN_POLL_MS = 1000,     /* Neither renewals nor another cluster's keys notify this one. */
    ENTRIES_PER_RECORD = 64, /* the cost of the search, in terms of patroni_health.records */
};

/* A cluster's primary, as its keys describe it. */
struct primary {
    uint64_t system_id;
    struct slice formation; /* the prefix of the cluster's keys, without a Citus group */
    struct patroni_lock lock;
};

/* Returns false if the cluster has no running primary or no identifier, or is a known clone. */
static bool primary_read(struct store_txn *txn, struct slice leader_key, struct primary *out)
{
    struct patroni_member member;
    struct kv_entry key;
    struct slice prefix;

    if (!patroni_leader_key(leader_key, &prefix) ||
        !patroni_find(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &key) ||
        !decimal_parse(key.value, UINT64_MAX, &out->system_id) || out->system_id == 0 ||
        patroni_find(txn, prefix, PATRONI_CLONE, SLICE_EMPTY, &key) ||
        !patroni_lock_find(txn, leader_key, &out->lock) || !out->lock.own_session ||
        !patroni_member_find(txn, prefix, out->lock.holder, &member)) {
        return false;
    }
    const struct patroni_report report = patroni_report_parse(patroni_head(member.value));
    struct slice rest = prefix;

    out->formation = prefix;
    if (!slice_take_suffix(&rest, out->lock.scope) ||
        (rest.size > 0 && rest.data[rest.size - 1] != '/')) {
        const char *slash = memrchr(prefix.data, '/', prefix.size);

        out->formation.size = slash != NULL ? (size_t)(slash - prefix.data) : prefix.size;
    }
    return report.role == PATRONI_ROLE_PRIMARY && report.state == PATRONI_PG_RUNNING;
}

/* Returns the entry of another cluster with the same database and sets `*twin`, or returns NULL. */
static struct patroni_entry *twin_search(const struct patroni_cluster *cluster,
                                         const struct primary *own, struct primary *twin)
{
    const struct patroni_index *index = cluster->view->index;

    cluster->health->records += index->count / ENTRIES_PER_RECORD;
    for (size_t i = 0; i < index->count; i++) {
        struct patroni_entry *entry = index->entries[i];
        struct slice key = patroni_entry_key(entry);

        if (entry->history.system_id != own->system_id ||
            (slice_take_prefix(&key, own->formation) &&
             slice_starts_with(key, SLICE_LITERAL("/")))) {
            continue;
        }
        /* The history is as old as that cluster's last evaluation, so its keys decide. */
        cluster->health->records++;
        if (primary_read(cluster->txn, patroni_entry_key(entry), twin) &&
            twin->system_id == own->system_id) {
            return entry;
        }
    }
    return NULL;
}

void patroni_find_twin(struct patroni_cluster *cluster)
{
    const struct patroni_view *view = cluster->view;
    struct patroni_health *health = cluster->health;
    struct primary own, twin;
    uint64_t silent_ms;

    if (view->index == NULL || view->history == NULL || cluster->facts.hidden || view->outdated) {
        return;
    }
    const bool runs = !health->holder_down && primary_read(cluster->txn, cluster->leader_key, &own);

    view->history->system_id = runs ? own.system_id : 0;
    struct patroni_entry *entry = runs ? twin_search(cluster, &own, &twin) : NULL;
    const bool lasts =
        patroni_state_lasts(cluster, PATRONI_STATE_TWIN, entry != NULL, PATRONI_OUTAGE_MS);

    if (entry == NULL) {
        return;
    }
    const struct slice key = patroni_entry_key(entry);
    const uint64_t since_ms = health->since_ms[PATRONI_STATE_TWIN] + TWIN_OVERLAP_MS;

    patroni_expire_at(view->now_ms + TWIN_POLL_MS, &health->expires_ms);
    patroni_index_expire_at(view->index, entry, view->now_ms + TWIN_POLL_MS);
    if (lasts && patroni_renewed_ms(view, &own.lock.session, &silent_ms) > since_ms &&
        patroni_renewed_ms(view, &twin.lock.session, &silent_ms) > since_ms) {
        patroni_flag(cluster, PATRONI_SHARED_SYSTEM_ID,
                     patroni_sees(cluster, key) ? patroni_name_of(key)
                                                : SLICE_LITERAL("another cluster"));
    }
}
