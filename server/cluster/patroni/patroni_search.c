/* Decides which Patroni clusters exist. The search fills an empty index with the leader keys that
 * have a record in the state. From then on, the index learns of new clusters from the changes. */

#include "server/cluster/patroni/patroni_index.h"

/* --- one cluster --- */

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

/* A member that may accept writes shows a cluster too, even if no key is left, or if the full table
 * has dropped the cluster's own record. */
int patroni_search_confirm(struct store_txn *txn, struct slice leader_key, size_t *records)
{
    struct slice prefix;
    int rc = STORE_ENOTFOUND;

    *records += 3;
    if (!patroni_leader_key(leader_key, &prefix) || prefix.size == 0) {
        return STORE_ENOTFOUND;
    }
    for (int state = CLAIM_CLUSTER; rc == STORE_ENOTFOUND && state <= CLAIM_FORMER; state++) {
        rc = find_claim(txn, (enum claim_state)state, prefix);
    }
    return rc;
}

/* Returns true if the claim describes the holder's own PostgreSQL. After a rename, the old name
 * keeps the lock until its session expires. */
static bool holder_runs_at(struct store_txn *txn, struct slice name, const struct claim *claim)
{
    struct patroni_member holder;

    return claim->address.size > 0 &&
           patroni_member_get(txn, claim->prefix, name, &holder) == STORE_OK &&
           slice_equal_nocase(holder.node, claim->node) &&
           slice_equal(patroni_member_address(holder.value), claim->address) &&
           patroni_member_runs(holder.value);
}

/* Visits the members other than the holder that have a claim in this state. */
static int visit_claims(struct store_txn *txn, enum claim_state state, struct slice prefix,
                        struct slice holder, void (*visit)(void *, const struct claim *),
                        void *context)
{
    struct primary_scan scan;
    struct claim claim;
    int rc = claim_scan_begin(&scan, txn, state, prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = claim_scan_next(&scan, &claim)) == STORE_OK) {
        if (!slice_equal(claim.member, holder) && !holder_runs_at(txn, holder, &claim)) {
            visit(context, &claim);
        }
    }
    primary_scan_end(&scan);
    return store_ignore_missing(rc);
}

int patroni_search_formers(struct store_txn *txn, struct slice leader_key,
                           void (*visit)(void *context, const struct claim *claim), void *context)
{
    struct patroni_lock lock;
    struct slice prefix;

    if (!patroni_leader_key(leader_key, &prefix)) {
        return STORE_OK;
    }
    int rc = patroni_lock_get(txn, leader_key, &lock);

    /* While the lock is free, a member that says that it is the primary is the only one. */
    if (rc == STORE_ENOTFOUND) {
        return visit_claims(txn, CLAIM_FORMER, prefix, SLICE_EMPTY, visit, context);
    }
    if (rc == STORE_OK) {
        rc = visit_claims(txn, CLAIM_FORMER, prefix, lock.holder, visit, context);
    }
    if (rc == STORE_OK) {
        rc = visit_claims(txn, CLAIM_ACTIVE, prefix, lock.holder, visit, context);
    }
    return rc;
}

/* --- all clusters --- */

/* Adds the cluster with this prefix, which has a claim. */
static int search_add(struct patroni_index *index, struct store_txn *txn, struct slice prefix,
                      size_t *records)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, prefix, PATRONI_LEADER, SLICE_EMPTY);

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
        return store_ignore_missing(rc);
    }
    while (rc == STORE_OK && (rc = claim_scan_next(&scan, &claim)) == STORE_OK) {
        rc = search_add(index, txn, claim.prefix, records);
    }
    primary_scan_end(&scan);
    return store_ignore_missing(rc);
}

int patroni_search_step(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    int rc = STORE_OK;

    switch (index->search_phase) {
    case SEARCH_FORMER_PRIMARIES:
        /* These clusters come first, so that patroni_search_max does not exclude them. */
        rc = search_claims(index, txn, CLAIM_FORMER, records);
        break;
    case SEARCH_RECORDS:
        rc = search_claims(index, txn, CLAIM_ACTIVE, records);
        if (rc == STORE_OK) {
            rc = search_claims(index, txn, CLAIM_CLUSTER, records);
        }
        break;
    case SEARCH_UNUSED:
        break;
    case SEARCH_DONE:
        return STORE_OK;
    }
    if (rc != STORE_OK) {
        patroni_index_reset(index);
        return rc;
    }
    index->search_phase++;
    return STORE_OK;
}
