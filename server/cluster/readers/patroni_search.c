/* Decides which Patroni clusters exist. The search fills an empty index with the leader keys that
 * have a record in the state. From then on, the index learns of new clusters from the changes. */

#include "server/cluster/readers/patroni_index.h"

/* --- one cluster --- */

static bool has_claim(struct store_txn *txn, enum claim_state state, struct slice prefix)
{
    struct primary_scan scan;

    claim_scan_begin(&scan, txn, state, prefix);
    const bool found = claim_scan_next(&scan, &(struct claim){0});

    primary_scan_end(&scan);
    return found;
}

/* A member that may accept writes shows a cluster too, even if no key is left, or if the full table
 * has dropped the cluster's own record. */
bool patroni_search_is_cluster(struct store_txn *txn, struct slice leader_key, size_t *records)
{
    struct slice prefix;

    *records += 3;
    if (!patroni_leader_key(leader_key, &prefix) || prefix.size == 0) {
        return false;
    }
    return has_claim(txn, CLAIM_CLUSTER, prefix) || has_claim(txn, CLAIM_ACTIVE, prefix) ||
           has_claim(txn, CLAIM_FORMER, prefix);
}

/* Returns true if the claim describes the holder's own PostgreSQL. After a rename, the old name
 * keeps the lock until its session expires. */
static bool holder_runs_at(struct store_txn *txn, struct slice name, const struct claim *claim)
{
    struct patroni_member holder;

    return claim->address.size > 0 && patroni_member_find(txn, claim->prefix, name, &holder) &&
           slice_equal_nocase(holder.node, claim->node) &&
           slice_equal(patroni_member_address(holder.value), claim->address) &&
           patroni_member_runs(holder.value);
}

/* Visits the members other than the holder that have a claim in this state. */
static void visit_claims(struct store_txn *txn, enum claim_state state, struct slice prefix,
                         struct slice holder, void (*visit)(void *, const struct claim *),
                         void *context)
{
    struct primary_scan scan;
    struct claim claim;

    claim_scan_begin(&scan, txn, state, prefix);
    while (claim_scan_next(&scan, &claim)) {
        if (!slice_equal(claim.member, holder) && !holder_runs_at(txn, holder, &claim)) {
            visit(context, &claim);
        }
    }
    primary_scan_end(&scan);
}

void patroni_search_formers(struct store_txn *txn, struct slice leader_key,
                            void (*visit)(void *context, const struct claim *claim), void *context)
{
    struct patroni_lock lock;
    struct slice prefix;

    if (!patroni_leader_key(leader_key, &prefix)) {
        return;
    }
    if (patroni_lock_find(txn, leader_key, &lock)) {
        visit_claims(txn, CLAIM_FORMER, prefix, lock.holder, visit, context);
        visit_claims(txn, CLAIM_ACTIVE, prefix, lock.holder, visit, context);
    } else {
        /* While the lock is free, a member that says that it is the primary is the only one. */
        visit_claims(txn, CLAIM_FORMER, prefix, SLICE_EMPTY, visit, context);
    }
}

/* --- all clusters --- */

/* Adds the clusters that have a claim in this state. */
static void search_claims(struct patroni_index *index, struct store_txn *txn,
                          enum claim_state state, size_t *records)
{
    struct primary_scan scan;
    struct claim claim;
    struct patroni_key bytes;

    claim_scan_begin(&scan, txn, state, SLICE_EMPTY);
    while (claim_scan_next(&scan, &claim)) {
        const struct slice key = patroni_key(&bytes, claim.prefix, PATRONI_LEADER, SLICE_EMPTY);

        if (key.size > 0 && patroni_index_find(index, key) == NULL &&
            patroni_search_is_cluster(txn, key, records)) {
            store_require_memory(txn, patroni_index_insert(index, key));
        }
    }
    primary_scan_end(&scan);
}

void patroni_search_step(struct patroni_index *index, struct store_txn *txn, size_t *records)
{
    switch (index->search_phase) {
    case SEARCH_RECORDS:
        search_claims(index, txn, CLAIM_FORMER, records);
        search_claims(index, txn, CLAIM_ACTIVE, records);
        search_claims(index, txn, CLAIM_CLUSTER, records);
        break;
    case SEARCH_UNUSED:
        break;
    case SEARCH_DONE:
        return;
    }
    if (store_ok(txn)) {
        index->search_phase++;
    }
}
