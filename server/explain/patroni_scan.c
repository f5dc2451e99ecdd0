/* Finds the Patroni clusters in the store, and has each of them evaluated. */

#include "server/explain/patroni_scan.h"

#include "server/base/json.h"
#include "server/state/claim.h"
#include "server/state/patroni_read.h"
#include "session/session.h"

#define DEFAULT_NAMESPACE "service/"

enum {
    /* Limits the work of one patroni_scan_step() call. Once it has read this many records, it
     * finishes the current cluster and returns. */
    STEP_RECORDS = 2048,
    /* maximum number of cluster names examined under Patroni's default key prefix, "service/" */
    SCOPES_REACH = 1024,
};

static int unless_missing(int rc)
{
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* --- finding the clusters --- */

/* Adds a Patroni cluster to the scan. Its leader key is `prefix` followed by `suffix`. Skips the
 * cluster if the scan is full or the caller may not see that key. */
static int scan_add(struct patroni_scan *scan, struct slice prefix, struct slice suffix)
{
    struct patroni_key key;
    char name[sizeof(key.text) + 1];
    const struct slice leader = patroni_key(&key, prefix, suffix, SLICE_EMPTY);

    if (leader.size == 0 || memchr(leader.data, '\0', leader.size) != NULL ||
        json_object_size(scan->keys) >= PATRONI_CLUSTERS_MAX ||
        !caller_may(scan->view.caller, RESOURCE_KEY, leader, scan->view.key_access) ||
        !slice_copy_text(leader, name, sizeof(name))) {
        return STORE_OK;
    }
    return json_object_set_new_nocheck(scan->keys, name, json_null()) == 0 ? STORE_OK
                                                                           : STORE_ENOMEM;
}

/* Examines one locked key. `record` is its STORE_SESSION_KEY key: a session ID followed by the KV
 * key. If it is a Patroni member key that is locked by the member's own session, adds the member's
 * cluster to the scan. */
static int scan_add_member(struct patroni_scan *scan, struct store_txn *txn, struct slice record)
{
    const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);
    struct slice prefix = SLICE_EMPTY, member, scope;
    struct session session;
    struct uuid id;

    if (record.size <= UUID_BYTES || key.size > PRIMARY_KEY_BYTES_MAX ||
        !patroni_member_key_next(key, &prefix, &member)) {
        return STORE_OK;
    }
    memcpy(&id, record.data, UUID_BYTES);
    const int rc = session_get(txn, &id, &session);

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    do {
        if (patroni_session_matches(session.name, prefix, member, &scope)) {
            return scan_add(scan, prefix, PATRONI_LEADER);
        }
    } while (patroni_member_key_next(key, &prefix, &member));
    return STORE_OK;
}

/* Examines the next batch of locked keys, and adds the clusters of the running Patroni members that
 * hold them. Returns STORE_ENOTFOUND once all locked keys have been examined. */
static int scan_search_locks(struct patroni_scan *scan, struct store_txn *txn)
{
    struct store_scan cursor;
    struct slice key, value;
    int rc =
        store_scan_from(&cursor, txn, STORE_SESSION_KEY, SLICE_EMPTY, buffer_slice(&scan->from));

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; rc == STORE_OK && (rc = store_scan_next(&cursor, &key, &value)) == STORE_OK;
         i++) {
        if (i == STEP_RECORDS) {
            buffer_clear(&scan->from);
            buffer_append_slice(&scan->from, key);
            break;
        }
        rc = scan_add_member(scan, txn, key);
    }
    store_scan_end(&cursor);
    return scan->from.failed ? STORE_ENOMEM : rc;
}

static int scan_search_ties(struct patroni_scan *scan, struct store_txn *txn)
{
    struct primary_scan cursor;
    struct primary_tie tie;
    int rc = primary_scan_cluster(&cursor, txn, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; i < 4 * PATRONI_CLUSTERS_MAX && rc == STORE_OK &&
                    (rc = primary_scan_next(&cursor, &tie)) == STORE_OK;
         i++) {
        rc = scan_add(scan, tie.leader_key, SLICE_EMPTY);
    }
    primary_scan_end(&cursor);
    return unless_missing(rc);
}

static int scan_search_former_primaries(struct patroni_scan *scan, struct store_txn *txn)
{
    struct primary_scan cursor;
    struct claim claim;
    int rc = claim_scan_begin(&cursor, txn, CLAIM_FORMER, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = claim_scan_next(&cursor, &claim)) == STORE_OK) {
        rc = scan_add(scan, claim.prefix, PATRONI_LEADER);
    }
    primary_scan_end(&cursor);
    return unless_missing(rc);
}

/* Adds the Patroni cluster with this key prefix if its "initialize" and "config" keys exist. Those
 * two keys remain even when no member is running. */
static int scan_add_initialized(struct patroni_scan *scan, struct store_txn *txn,
                                struct slice prefix)
{
    struct kv_entry entry;
    int rc = patroni_get(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);

    rc = rc != STORE_OK ? rc : patroni_get(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry);
    return rc != STORE_OK ? unless_missing(rc) : scan_add(scan, prefix, PATRONI_LEADER);
}

/* Searches for clusters under Patroni's default key prefix, "service/". This finds clusters whose
 * members are all down. Their member keys have expired and their services are deregistered, so the
 * searches through locks and services miss them. */
static int scan_search_namespace(struct patroni_scan *scan, struct store_txn *txn)
{
    const struct slice root = SLICE_LITERAL(DEFAULT_NAMESPACE);
    struct buffer from = {0};
    int rc = STORE_OK;

    buffer_append_slice(&from, root);
    for (int i = 0; i < SCOPES_REACH && rc == STORE_OK; i++) {
        struct kv_scan cursor;
        struct kv_entry entry;

        rc = from.failed ? STORE_ENOMEM : kv_scan_from(&cursor, txn, root, buffer_slice(&from));
        if (rc != STORE_OK) {
            break;
        }
        if ((rc = kv_scan_next(&cursor, &entry)) == STORE_OK) {
            const char *slash = memchr(entry.key.data + root.size, '/', entry.key.size - root.size);
            const struct slice prefix = slice_from(
                entry.key.data, slash != NULL ? (size_t)(slash - entry.key.data) : entry.key.size);

            if (slash != NULL && prefix.size <= PRIMARY_KEY_BYTES_MAX) {
                rc = scan_add_initialized(scan, txn, prefix);
            }
            /* Continue after all keys below this prefix. */
            buffer_clear(&from);
            buffer_append_slice(&from, prefix);
            buffer_append_char(&from, slash != NULL ? '/' + 1 : '\0');
        }
        kv_scan_end(&cursor);
    }
    buffer_deinit(&from);
    return unless_missing(rc);
}

/* --- the scan --- */

static int scan_search(struct patroni_scan *scan, struct store_txn *txn)
{
    int rc = STORE_OK;

    if (scan->keys == NULL) {
        /* These clusters come first, so that PATRONI_CLUSTERS_MAX does not exclude them. */
        scan->keys = json_object();
        rc = scan->keys == NULL ? STORE_ENOMEM : scan_search_former_primaries(scan, txn);
    }
    rc = rc != STORE_OK ? rc : scan_search_locks(scan, txn);

    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = scan_search_ties(scan, txn);
    rc = rc != STORE_OK ? rc : scan_search_namespace(scan, txn);
    scan->searched = true;
    scan->next = json_object_iter(scan->keys);
    buffer_append_char(&scan->report, '[');
    return rc;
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
    counts->paused += health->paused;
}

int patroni_scan_step(struct patroni_scan *scan, struct store_txn *txn, struct buffer *out,
                      bool *done)
{
    int rc = scan->searched ? STORE_OK : scan_search(scan, txn);

    for (size_t records = 0; rc == STORE_OK && scan->next != NULL && records < STEP_RECORDS;) {
        struct patroni_health health;

        rc = patroni_evaluate(&scan->view, txn, slice_from_text(json_object_iter_key(scan->next)),
                              out != NULL ? &scan->report : NULL, &health);
        scan_count(&scan->counts, &health);
        scan->next = json_object_iter_next(scan->keys, scan->next);
        records += health.records;
    }
    *done = rc == STORE_OK && scan->searched && scan->next == NULL;
    if (*done && out != NULL) {
        buffer_append_slice(out, buffer_slice(&scan->report));
        buffer_append_char(out, ']');
    }
    return scan->report.failed ? STORE_ENOMEM : rc;
}

void patroni_scan_deinit(struct patroni_scan *scan)
{
    json_decref(scan->keys);
    buffer_deinit(&scan->from);
    buffer_deinit(&scan->report);
    *scan = (struct patroni_scan){0};
}
