/* Lists and counts the Patroni clusters of the index for one caller. */

#include "server/diagnostics/patroni/patroni_internal.h"

enum {
    /* The cost of a cluster's JSON, in bytes for each record of PATRONI_STEP_RECORDS. */
    COPIED_BYTES_PER_RECORD = 1024,
    FILTERED_BYTES_PER_RECORD = 128, /* A filter may have to parse it. */
};

/* A cluster as the caller sees it. `json` is valid until the next cluster is read. */
struct row {
    struct patroni_health health;
    struct slice json;
};

/* Returns true if a cached result is also that of this caller. */
static bool scan_may_reuse(const struct patroni_scan *scan, const struct patroni_result *result)
{
    struct reader it = reader_from(result->permissions);

    if (scan->view.caller->unrestricted || !result->has_permissions) {
        return scan->view.caller->unrestricted;
    }
    while (!reader_done(&it)) {
        const enum caller_resource resource = (enum caller_resource)reader_u8(&it);

        if (!patroni_may(&scan->view, resource, reader_string(&it))) {
            return false;
        }
    }
    return true;
}

/* Reads the cluster at `position`. Returns false if its entry has been removed, or if the
 * transaction has failed. */
static bool scan_read(struct patroni_scan *scan, struct store_txn *txn, size_t position,
                      bool render, struct row *row)
{
    if (!patroni_cache_make_current(scan->cache, txn, position, render, &scan->records)) {
        return false;
    }
    struct patroni_entry *entry = scan->cache->index->entries[position];
    const struct patroni_result *result = entry->result;

    if ((result->json.size > 0 || !render) && scan_may_reuse(scan, result)) {
        *row = (struct row){result->health, result->json};
        return true;
    }
    buffer_clear(&scan->json);
    scan->view.history = &entry->history;
    scan->view.lag = &entry->lag;
    patroni_evaluate(&scan->view, txn, patroni_entry_key(entry), render ? &scan->json : NULL,
                     &row->health);
    scan->records += row->health.records;
    row->json = store_bytes(txn, &scan->json);
    return store_ok(txn);
}

static void scan_count(struct patroni_counts *counts, const struct patroni_health *health)
{
    const bool *has = health->has;

    counts->clusters++;
    counts->former_primary += has[PATRONI_FORMER_PRIMARY];
    counts->no_primary += has[PATRONI_NO_PRIMARY];
    counts->name_mismatch += has[PATRONI_WRONG_NAME] || has[PATRONI_SHARED_NAME] ||
                             has[PATRONI_NOT_IN_DNS] || has[PATRONI_STALE_CLAIM];
    counts->unprotected += has[PATRONI_UNPROTECTED];
    counts->no_replica += has[PATRONI_NO_REPLICA];
    counts->healthy += health->severity == PATRONI_OK;
    counts->failsafe += health->failsafe;
    counts->standby += health->standby;
    counts->down_replicas += health->down_replicas;
    counts->hidden += has[PATRONI_HIDDEN];
    counts->paused += health->paused;
}

static size_t rank_of(const struct patroni_health *health)
{
    if (health->severity != PATRONI_OK) {
        return (size_t)(PATRONI_CRITICAL - health->severity) * PATRONI_PROBLEMS + health->worst;
    }
    return health->paused || health->down_replicas > 0 ? PATRONI_RANK_NOTABLE : PATRONI_RANK_OK;
}

/* Returns true if the clusters found so far leave no room for another one of this rank. */
static bool scan_is_full(const struct patroni_scan *scan, size_t rank)
{
    size_t count = scan->listed;

    for (size_t i = 0; i <= rank; i++) {
        count += scan->ranks[i].count;
    }
    return scan->limit > 0 && count >= scan->limit;
}

static void scan_put(struct patroni_scan *scan, struct buffer *out, struct slice json)
{
    buffer_append_text(out, scan->listed++ > 0 ? "," : "");
    buffer_append_slice(out, json);
}

/* Counts and lists the cluster at `position`. Returns false if scan_read does. */
static bool scan_visit(struct patroni_scan *scan, struct store_txn *txn, size_t position,
                       struct buffer *out)
{
    const struct slice key = patroni_entry_key(scan->cache->index->entries[position]);
    /* Once the page is full, the JSON is needed only for a cluster that displaces another. */
    const bool render =
        out != NULL && scan->selects == NULL && !scan_is_full(scan, PATRONI_RANK_OK);
    struct row row;

    if (!patroni_may(&scan->view, RESOURCE_KEY, key)) {
        scan->counts.hidden += scan->selects != NULL && scan->selects(scan->context, key, NULL);
        /* While any entry is outdated, the change of any service wakes blocking queries. */
        return patroni_cache_make_current(scan->cache, txn, position, false, &scan->records);
    }
    if (!scan_read(scan, txn, position, render, &row)) {
        return false;
    }
    if (scan->selects != NULL && !scan->selects(scan->context, key, &row.health)) {
        return true;
    }
    const size_t rank = rank_of(&row.health);

    scan_count(&scan->counts, &row.health);
    if (out == NULL || scan_is_full(scan, rank)) {
        return true;
    }
    if (!render && !scan_read(scan, txn, position, true, &row)) {
        return false;
    }
    scan->records += row.json.size /
                     (scan->matches != NULL ? FILTERED_BYTES_PER_RECORD : COPIED_BYTES_PER_RECORD);
    if (scan->matches != NULL &&
        !scan->matches(scan->context, key, slice_from_text(patroni_status(&row.health)),
                       row.json)) {
        return true;
    }
    if (scan->by_status) {
        buffer_put_string(&scan->ranks[rank].objects, row.json);
        scan->ranks[rank].count++;
    } else {
        scan_put(scan, out, row.json);
    }
    return true;
}

/* Visits the next clusters, until scan->records has reached `until`. Returns true if the scan is
 * complete. */
static bool scan_advance(struct patroni_scan *scan, struct store_txn *txn, size_t until,
                         struct buffer *out)
{
    const struct patroni_index *index = scan->cache->index;
    size_t position =
        patroni_index_after(index, scan->last.size > 0 ? buffer_slice(&scan->last) : scan->after);

    while (position < index->count && (scan->selects != NULL || !scan_is_full(scan, 0))) {
        if (!store_ok(txn) || scan->records++ >= until) {
            return false;
        }
        buffer_clear(&scan->last);
        buffer_append_slice(&scan->last, patroni_entry_key(index->entries[position]));
        store_require_memory(txn, !scan->last.failed);
        if (scan_visit(scan, txn, position, out)) {
            position++;
        }
    }
    return store_ok(txn);
}

/* Appends the clusters that were held back for sorting, and closes the array. */
static void scan_finish(struct patroni_scan *scan, struct buffer *out)
{
    for (size_t rank = 0; rank < PATRONI_RANKS && !out->failed; rank++) {
        struct reader it = reader_from(buffer_slice(&scan->ranks[rank].objects));

        out->failed = scan->ranks[rank].objects.failed;
        while (!out->failed && !reader_done(&it) &&
               (scan->limit == 0 || scan->listed < scan->limit)) {
            scan_put(scan, out, reader_string(&it));
        }
    }
    buffer_append_char(out, ']');
}

int patroni_scan_step(struct patroni_scan *scan, struct buffer *out, bool *done)
{
    struct patroni_index *index = scan->cache->index;
    struct store_txn txn;
    size_t searched = 0;
    int rc = patroni_cache_follow_dns(scan->cache);

    *done = false;
    if (rc != STORE_OK) {
        return rc;
    }
    /* An older snapshot would leave outdated results in the index. */
    store_read_begin(index->store, &txn);
    if (out != NULL && !scan->begun) {
        buffer_append_char(out, '[');
    }
    scan->begun = true;
    patroni_cache_complete_view(scan->cache, &txn, &scan->view);
    while (store_ok(&txn) && index->search_phase != SEARCH_DONE &&
           searched < PATRONI_STEP_RECORDS) {
        patroni_search_step(index, &txn, &searched);
    }
    const size_t until = scan->records + PATRONI_STEP_RECORDS;

    scan->records += searched;
    if (index->search_phase == SEARCH_DONE) {
        *done = scan_advance(scan, &txn, until, out);
    }
    if (*done && out != NULL) {
        scan_finish(scan, out);
    }
    return store_read_end(&txn);
}

int patroni_scan_render(const struct patroni_scan *scan, struct slice leader_key,
                        struct buffer *out)
{
    struct patroni_entry *entry = patroni_index_find(scan->cache->index, leader_key);
    struct patroni_view view = scan->view;
    struct store_txn txn;

    if (entry == NULL) {
        return STORE_OK;
    }
    view.history = &entry->history;
    view.lag = &entry->lag;
    store_read_begin(scan->cache->index->store, &txn);
    patroni_cache_complete_view(scan->cache, &txn, &view);
    patroni_evaluate(&view, &txn, leader_key, out, &(struct patroni_health){0});
    store_require_memory(&txn, !out->failed);
    return store_read_end(&txn);
}

void patroni_scan_deinit(struct patroni_scan *scan)
{
    buffer_deinit(&scan->last);
    buffer_deinit(&scan->json);
    for (size_t rank = 0; rank < PATRONI_RANKS; rank++) {
        buffer_deinit(&scan->ranks[rank].objects);
    }
    *scan = (struct patroni_scan){0};
}
