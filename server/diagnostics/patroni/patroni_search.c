/* Decides which Patroni clusters exist. The search fills an empty index with the leader keys that
 * may have a cluster. From then on, the index learns of new clusters from the changes.
 *
 * From FEATURE_LEVEL_0_9 on, the state machine records each cluster. Below that level, a cluster
 * can only be guessed from its ties and keys. */

#include "server/diagnostics/patroni/patroni_index.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/feature_level.h"

/* maximum number of names below the default namespace that the search examines */
enum { SCOPES_REACH = 16384 };

/* --- one cluster --- */

/* Finds a tie that shows the cluster to exist. Any service can declare any leader key, so such a
 * tie only sets `*declared`. */
static int find_tie(struct store_txn *txn, struct slice leader_key, bool *declared)
{
    struct primary_scan scan;
    struct primary_tie tie;
    int rc = primary_scan_cluster(&scan, txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK &&
           (tie.flags & (PRIMARY_DECLARED | PRIMARY_HOLDER)) == PRIMARY_DECLARED) {
        *declared = true;
    }
    primary_scan_end(&scan);
    return rc;
}

static int find_claim(struct store_txn *txn, enum claim_state state, struct slice prefix)
{
    struct primary_scan scan;
    int rc = claim_scan_begin(&scan, txn, state, prefix);

    if (rc == STORE_OK) {
        rc = claim_scan_next(&scan, &(struct claim){0});
        primary_scan_end(&scan);
    }
    return rc;
}

/* The keys "initialize" and "config" remain even when no member is running. */
static int find_initialized(struct store_txn *txn, struct slice prefix)
{
    struct kv_entry entry;
    const int rc = patroni_get(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);

    return rc != STORE_OK ? rc : patroni_get(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry);
}

static int find_member(struct store_txn *txn, struct slice prefix, size_t *records)
{
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry entry;
    const struct slice members = patroni_key(&key, prefix, PATRONI_MEMBERS, SLICE_EMPTY);
    int rc = members.size > 0 ? kv_scan_begin(&scan, txn, members) : STORE_ENOTFOUND;

    if (rc != STORE_OK) {
        return rc;
    }
    rc = STORE_ENOTFOUND;
    for (int i = 0; i < PATRONI_RECORDS_MAX && rc == STORE_ENOTFOUND &&
                    (rc = kv_scan_next(&scan, &entry)) == STORE_OK;
         i++) {
        (void)slice_take_prefix(&entry.key, members);
        rc = patroni_member_get(txn, prefix, entry.key, &(struct patroni_member){0});
        *records += 2;
    }
    kv_scan_end(&scan);
    return rc;
}

static int find_leftovers(struct store_txn *txn, struct slice leader_key, size_t *records)
{
    struct slice prefix;
    bool declared = false;
    int rc = find_tie(txn, leader_key, &declared);

    if (rc != STORE_ENOTFOUND || !patroni_leader_key(leader_key, &prefix) || prefix.size == 0) {
        return rc;
    }
    if (patroni_in_default_namespace(prefix)) {
        rc = find_initialized(txn, prefix);
    } else if (declared) {
        rc = patroni_get(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &(struct kv_entry){0});
    }
    rc = rc != STORE_ENOTFOUND ? rc : find_claim(txn, CLAIM_FORMER, prefix);
    return rc != STORE_ENOTFOUND ? rc : find_member(txn, prefix, records);
}

/* A member that may accept writes shows a cluster too, even if no key is left, or if the full table
 * has dropped the cluster's own record. */
static int find_record(struct store_txn *txn, struct slice leader_key)
{
    struct slice prefix;
    int rc = STORE_ENOTFOUND;

    if (!patroni_leader_key(leader_key, &prefix) || prefix.size == 0) {
        return STORE_ENOTFOUND;
    }
    for (int state = CLAIM_CLUSTER; rc == STORE_ENOTFOUND && state <= CLAIM_FORMER; state++) {
        rc = find_claim(txn, (enum claim_state)state, prefix);
    }
    return rc;
}

int patroni_search_confirm(struct store_txn *txn, struct slice leader_key, size_t *records)
{
    enum feature_level level;
    const int rc = feature_level_get(txn, &level);

    *records += 3;
    if (rc != STORE_OK) {
        return rc;
    }
    if (level < FEATURE_LEVEL_0_9) {
        return find_leftovers(txn, leader_key, records);
    }
    return find_record(txn, leader_key);
}

/* --- all clusters: each phase returns STORE_ENOTFOUND when it is complete --- */

/* Adds the leader key `prefix` + `suffix`, if it has a cluster. */
static int search_add(struct patroni_index *index, struct store_txn *txn, struct slice prefix,
                      struct slice suffix, size_t *records)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, prefix, suffix, SLICE_EMPTY);

    if (index->count >= patroni_search_max(index)) {
        index->overflowed = true;
        return STORE_OK;
    }
    if (key.size == 0 || patroni_index_find(index, key) != NULL) {
        return STORE_OK;
    }
    const int rc = patroni_search_confirm(txn, key, records);

    if (rc == STORE_OK) {
        return patroni_index_add(index, key);
    }
    return store_ignore_missing(rc);
}

/* Adds the clusters that have a claim in this state. */
static int search_claims(struct patroni_index *index, struct store_txn *txn, enum claim_state state,
                         size_t *records)
{
    struct primary_scan scan;
    struct claim claim;
    int rc = claim_scan_begin(&scan, txn, state, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = claim_scan_next(&scan, &claim)) == STORE_OK) {
        rc = search_add(index, txn, claim.prefix, PATRONI_LEADER, records);
    }
    primary_scan_end(&scan);
    return rc;
}

/* Adds the recorded clusters, which completes the search. Does nothing below FEATURE_LEVEL_0_9. */
static int search_records(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    enum feature_level level;
    int rc = feature_level_get(txn, &level);

    if (rc != STORE_OK) {
        return rc;
    }
    if (level < FEATURE_LEVEL_0_9) {
        return STORE_ENOTFOUND;
    }
    rc = search_claims(index, txn, CLAIM_ACTIVE, records);
    if (rc == STORE_ENOTFOUND) {
        rc = search_claims(index, txn, CLAIM_CLUSTER, records);
    }
    if (rc == STORE_ENOTFOUND) {
        index->search.phase = SEARCH_DONE;
        return STORE_OK;
    }
    return rc;
}

/* Examines a record of STORE_SESSION_KEY, whose key is a session ID followed by the locked key. */
static int search_add_lock(struct patroni_index *index, struct store_txn *txn, struct slice record,
                           size_t *records)
{
    struct slice prefix = SLICE_EMPTY, member;
    int rc = STORE_OK;

    if (record.size <= UUID_BYTES || record.size > UUID_BYTES + PRIMARY_KEY_BYTES_MAX) {
        return STORE_OK;
    }
    const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);

    while (rc == STORE_OK && patroni_member_key_next(key, &prefix, &member)) {
        rc = search_add(index, txn, prefix, PATRONI_LEADER, records);
    }
    return rc;
}

/* Examines the next locked keys or the next ties. */
static int search_table(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    static const char tie_record = PRIMARY_RECORD_TIE;
    const bool locks = index->search.phase == SEARCH_LOCKS;
    const struct slice prefix = locks ? SLICE_EMPTY : slice_from(&tie_record, 1);
    struct buffer *from = &index->search.from;
    struct store_scan scan;
    struct primary_tie tie;
    struct slice key, value;
    int rc = store_scan_from(&scan, txn, locks ? STORE_SESSION_KEY : STORE_PRIMARY, prefix,
                             from->size > 0 ? buffer_slice(from) : prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        if (++*records > PATRONI_STEP_RECORDS) {
            buffer_clear(from);
            buffer_append_slice(from, key);
            break;
        }
        if (locks) {
            rc = search_add_lock(index, txn, key, records);
        } else if (primary_tie_decode(value, &tie)) {
            rc = search_add(index, txn, tie.leader_key, SLICE_EMPTY, records);
        }
    }
    store_scan_end(&scan);
    return rc;
}

/* Examines the next name below the default namespace. This finds the clusters whose members are all
 * down: their member keys have expired, and their services are deregistered. */
static int search_namespace(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    const struct slice root = PATRONI_DEFAULT_NAMESPACE;
    struct buffer *from = &index->search.from;
    struct kv_scan scan;
    struct kv_entry entry;
    int rc = index->search.scopes++ < SCOPES_REACH
                 ? kv_scan_from(&scan, txn, root, from->size > 0 ? buffer_slice(from) : root)
                 : STORE_ENOTFOUND;

    if (rc != STORE_OK) {
        return rc;
    }
    *records += 1;
    if ((rc = kv_scan_next(&scan, &entry)) == STORE_OK) {
        const char *slash = memchr(entry.key.data + root.size, '/', entry.key.size - root.size);
        const struct slice prefix = slice_from(
            entry.key.data, slash != NULL ? (size_t)(slash - entry.key.data) : entry.key.size);

        if (slash != NULL) {
            rc = search_add(index, txn, prefix, PATRONI_LEADER, records);
        }
        /* Continue after all keys below this prefix. */
        buffer_clear(from);
        buffer_append_slice(from, prefix);
        buffer_append_char(from, slash != NULL ? '/' + 1 : '\0');
    }
    kv_scan_end(&scan);
    return rc;
}

int patroni_search_step(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    int rc = STORE_ENOTFOUND;

    switch (index->search.phase) {
    case SEARCH_FORMER_PRIMARIES:
        /* These clusters come first, so that patroni_search_max does not exclude them. */
        rc = search_claims(index, txn, CLAIM_FORMER, records);
        break;
    case SEARCH_RECORDS:
        rc = search_records(index, txn, records);
        break;
    case SEARCH_LOCKS:
    case SEARCH_TIES:
        rc = search_table(index, txn, records);
        break;
    case SEARCH_NAMESPACE:
        rc = search_namespace(index, txn, records);
        break;
    case SEARCH_UNUSED:
        break;
    case SEARCH_DONE:
        return STORE_OK;
    }
    rc = index->search.from.failed ? STORE_ENOMEM : rc;
    if (rc == STORE_ENOTFOUND) {
        index->search.phase++;
        buffer_deinit(&index->search.from);
        return STORE_OK;
    }
    if (rc != STORE_OK) {
        patroni_index_reset(index);
    }
    return rc;
}
