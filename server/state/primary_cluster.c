/* The second step of an update: computes the flags of all ties to a leader key. */

#include "server/state/primary_internal.h"

#include <assert.h>
#include <stdlib.h>

#include "server/state/patroni.h"

void primary_update_cluster_later(struct primary_update *update, struct slice prefix,
                                  struct slice rest)
{
    buffer_put_u32(&update->clusters, (uint32_t)(prefix.size + rest.size));
    buffer_append_slice(&update->clusters, prefix);
    buffer_append_slice(&update->clusters, rest);
    update->cluster_count++;
}

struct cluster {
    struct store_txn *txn;
    struct slice prefix;
    struct buffer records; /* Encoded copies of the stored ties, into which `ties` points. */
    struct primary_tie *ties;
    size_t count;
    /* The Patroni member that holds the leader key, or empty if none does. */
    struct catalog_name holder;
    struct uuid session;
    /* The node of the session that holds the leader key; borrows from the store. */
    struct slice node;
    /* The positions in `ties` of the instances that certainly belong to the member that holds the
     * leader key (cluster_proves). There is rarely more than one. */
    size_t *proven;
    size_t proven_count;
};

static int cluster_read_ties(struct cluster *cluster, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct buffer record = {0};
    int rc = primary_scan_cluster(&scan, cluster->txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        buffer_clear(&record);
        primary_tie_encode(&record, &tie);
        buffer_put_string(&cluster->records, buffer_slice(&record));
        cluster->records.failed |= record.failed;
        cluster->count++;
    }
    primary_scan_end(&scan);
    buffer_deinit(&record);
    if (rc != STORE_ENOTFOUND || cluster->count == 0) {
        return unless_missing(rc);
    }
    cluster->ties = calloc(cluster->count, sizeof(*cluster->ties));
    cluster->proven = calloc(cluster->count, sizeof(*cluster->proven));
    if (cluster->ties == NULL || cluster->proven == NULL || cluster->records.failed) {
        return STORE_ENOMEM;
    }
    struct reader it = reader_from(buffer_slice(&cluster->records));

    for (size_t i = 0; i < cluster->count; i++) {
        const bool decoded = primary_tie_decode(reader_string(&it), &cluster->ties[i]);

        assert(decoded); /* The same ties were decoded above. */
    }
    return STORE_OK;
}

static int cluster_read_holder(struct cluster *cluster, struct slice leader_key)
{
    struct session session;
    struct slice value, scope;
    const int rc = primary_lock_get(cluster->txn, leader_key, &value, &session);

    if (rc == STORE_OK && value.size <= CATALOG_NAME_BYTES_MAX &&
        patroni_session_matches(session.name, cluster->prefix, value, &scope)) {
        catalog_name_copy(&cluster->holder, value);
        cluster->session = session.id;
        cluster->node = session.node;
    }
    return unless_missing(rc);
}

/* Recomputes the tie's flags that depend on its Patroni member key: PRIMARY_LIVE and
 * PRIMARY_LEADING. cluster_evaluate later clears PRIMARY_LEADING unless the member holds the leader
 * key. */
static int cluster_read_member(const struct cluster *cluster, struct primary_tie *tie)
{
    struct buffer key = {0};
    struct primary_member member;
    int rc = STORE_ENOMEM;

    buffer_append_slice(&key, cluster->prefix);
    buffer_append_slice(&key, PATRONI_MEMBERS);
    buffer_append_slice(&key, tie->member);
    if (!key.failed) {
        rc = (tie->flags & PRIMARY_DECLARED) != 0
                 ? primary_member_get(cluster->txn, buffer_slice(&key), &member)
                 : primary_member_match(cluster->txn, buffer_slice(&key), tie, &member);
    }
    tie->flags &= PRIMARY_DECLARED | PRIMARY_KEPT;
    if (rc == STORE_OK && slice_equal_nocase(member.node, tie->node)) {
        tie->flags |= PRIMARY_LIVE | (patroni_member_leads(member.value) ? PRIMARY_LEADING : 0);
    }
    buffer_deinit(&key);
    return unless_missing(rc);
}

/* Returns true if the tie's instance certainly belongs to the member that holds the leader key. The
 * member names must be equal, but that is not enough. A tie that is declared in the service's
 * metadata must also be on the node of the lock's session. Any other tie must have a matching
 * member key that is currently locked. */
static bool cluster_proves(const struct cluster *cluster, const struct primary_tie *tie)
{
    return slice_equal(tie->member, catalog_name_slice(&cluster->holder)) &&
           ((tie->flags & PRIMARY_DECLARED) != 0 ? slice_equal_nocase(tie->node, cluster->node)
                                                 : (tie->flags & PRIMARY_LIVE) != 0);
}

/* Returns true if some instance of the same service as `tie` certainly belongs to the member that
 * holds the leader key. Only ties that arose in the same way as `tie` count: both declared in
 * service metadata, or both found through a member key. */
static bool cluster_has_proven(const struct cluster *cluster, const struct primary_tie *tie)
{
    for (size_t i = 0; i < cluster->proven_count; i++) {
        const struct primary_tie *other = &cluster->ties[cluster->proven[i]];

        if (((other->flags ^ tie->flags) & PRIMARY_DECLARED) == 0 &&
            slice_equal_nocase(other->service, tie->service)) {
            return true;
        }
    }
    return false;
}

/* Returns true if a service's tags say that it is a Patroni leader. The operator's own tags may
 * include "primary" on every member. Patroni appends the actual role after those, so a last tag of
 * "replica" overrides them. */
static bool tags_claim_leader(struct strings tags)
{
    struct reader it = strings_begin(tags);
    struct slice tag;
    bool leader = false, replica = false;

    while (strings_next(&it, &tag)) {
        leader = leader || primary_is_leader_tag(tag);
        replica = slice_equal_nocase(tag, SLICE_LITERAL("replica"));
    }
    return leader && !replica;
}

/* Gets the ModifyIndex of the node's serfHealth check if that is critical, and otherwise 0. */
static int node_failed_index(struct store_txn *txn, struct slice node, uint64_t *index)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);

    *index = rc == STORE_OK && catalog_check_is_critical(&check) ? check.modify_index : 0;
    return unless_missing(rc);
}

static int cluster_evaluate(const struct cluster *cluster, struct primary_tie *tie)
{
    const bool declared = (tie->flags & PRIMARY_DECLARED) != 0;
    const bool proven = cluster_has_proven(cluster, tie);
    const struct uuid session_before = tie->session;
    struct catalog_service service;
    uint64_t failed_index = 0;
    int rc = STORE_OK;

    /* For a tie that is declared in service metadata, ignore the leader key's holder unless some
     * instance certainly belongs to that holder. Otherwise a typing error in the metadata could
     * hide every instance, including the real primary. */
    tie->holder = declared && !proven ? SLICE_EMPTY : catalog_name_slice(&cluster->holder);
    tie->session = (struct uuid){{0}};
    /* Decide whether this is the instance of the leader key's holder. A member that has moved to
     * another node can leave an old instance with the same member name behind. The name alone
     * therefore counts only if no instance is proven to be the holder's. */
    if (tie->holder.size > 0 && slice_equal(tie->member, tie->holder) &&
        (!proven || cluster_proves(cluster, tie))) {
        tie->flags |= PRIMARY_HOLDER;
        if (slice_equal_nocase(tie->node, cluster->node)) {
            tie->session = cluster->session;
        }
        if ((tie->flags & PRIMARY_KEPT) != 0 && uuid_equal(&tie->session, &session_before)) {
            rc = node_failed_index(cluster->txn, tie->node, &failed_index);
        }
        tie->flags &= failed_index == 0 ? ~(unsigned)PRIMARY_KEPT : ~0U;
        return rc;
    }
    tie->flags &= PRIMARY_DECLARED | PRIMARY_LIVE;
    if (tie->holder.size > 0) {
        rc = catalog_service_get(cluster->txn, tie->node, tie->service_id, &service);
        if (rc == STORE_OK && (declared || tags_claim_leader(service.tags))) {
            tie->flags |= PRIMARY_OMITTED;
        }
    }
    return unless_missing(rc);
}

static int cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.txn = update->txn};
    int rc = cluster_read_ties(&cluster, leader_key);

    /* Service metadata can name any key as the leader key. A key that does not end with "/leader"
     * is treated as having no holder. */
    if (rc == STORE_OK && cluster.count > 0 && patroni_leader_key(leader_key, &cluster.prefix)) {
        rc = cluster_read_holder(&cluster, leader_key);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_read_member(&cluster, &cluster.ties[i]);
        if (cluster_proves(&cluster, &cluster.ties[i])) {
            cluster.proven[cluster.proven_count++] = i;
        }
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_evaluate(&cluster, &cluster.ties[i]);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = primary_tie_put(update, cluster.ties[i]);
    }
    free(cluster.proven);
    free(cluster.ties);
    buffer_deinit(&cluster.records);
    return rc;
}

static int key_compare(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

int primary_update_finish(struct primary_update *update, int rc)
{
    struct reader it = reader_from(buffer_slice(&update->clusters));
    const size_t count = rc == STORE_OK ? update->cluster_count : 0;
    struct slice *keys = count == 0 ? NULL : calloc(count, sizeof(*keys));

    if (count > 0 && (keys == NULL || update->clusters.failed)) {
        rc = STORE_ENOMEM;
    } else if (count > 0) {
        for (size_t i = 0; i < count; i++) {
            keys[i] = reader_string(&it);
        }
        qsort(keys, count, sizeof(*keys), key_compare);
        for (size_t i = 0; rc == STORE_OK && i < count; i++) {
            if (i == 0 || !slice_equal(keys[i], keys[i - 1])) {
                rc = cluster_update(update, keys[i]);
            }
        }
    }
    free(keys);
    buffer_deinit(&update->clusters);
    return rc;
}

int primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep)
{
    const struct primary_update update = {.write = write, .txn = write->txn};
    struct primary_tie tie;
    uint64_t failed_index = 0;
    int rc = primary_tie_get(write->txn, keep->node, keep->service_id, &tie);

    rc = rc != STORE_OK ? rc : node_failed_index(write->txn, keep->node, &failed_index);
    if (rc != STORE_OK || uuid_is_zero(&tie.session) || !uuid_equal(&tie.session, &keep->session) ||
        (keep->kept && (failed_index == 0 || failed_index != keep->check_index))) {
        return unless_missing(rc);
    }
    tie.flags = keep->kept ? tie.flags | PRIMARY_KEPT : tie.flags & ~(unsigned)PRIMARY_KEPT;
    return primary_tie_put(&update, tie);
}
