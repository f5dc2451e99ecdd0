/* The second step of an update: computes the flags of all ties to a leader key. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>
#include <stdlib.h>

#include "server/state/patroni/patroni.h"

/* Maximum number of copies whose checks are read to decide whether they replace a moved one. */
enum { COPIES_TRIED = 8 };

void primary_update_cluster_later(struct primary_update *update, struct slice prefix,
                                  struct slice rest)
{
    buffer_put_u32(&update->clusters, (uint32_t)(prefix.size + rest.size));
    buffer_append_slice(&update->clusters, prefix);
    buffer_append_slice(&update->clusters, rest);
    update->cluster_count++;
}

struct cluster {
    const struct primary_update *update;
    struct store_txn *txn;
    struct slice prefix;
    struct buffer records; /* Encoded copies of the stored ties, into which `ties` points. */
    struct primary_tie *ties;
    struct uuid *member_sessions; /* For each tie, the session of its member key. */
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

    while (rc == STORE_OK && (rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        buffer_clear(&record);
        primary_tie_encode(&record, &tie);
        buffer_put_string(&cluster->records, buffer_slice(&record));
        cluster->records.failed |= record.failed;
        cluster->count++;
    }
    primary_scan_end(&scan);
    buffer_deinit(&record);
    if (rc != STORE_ENOTFOUND || cluster->count == 0) {
        return store_ignore_missing(rc);
    }
    cluster->ties = calloc(cluster->count, sizeof(*cluster->ties));
    cluster->proven = calloc(cluster->count, sizeof(*cluster->proven));
    cluster->member_sessions = calloc(cluster->count, sizeof(*cluster->member_sessions));
    if (cluster->ties == NULL || cluster->proven == NULL || cluster->member_sessions == NULL ||
        cluster->records.failed) {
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
    return store_ignore_missing(rc);
}

int primary_node_is_server(struct store_txn *txn, struct slice node, bool *is)
{
    struct catalog_key key;
    struct slice value;
    const bool valid = catalog_key_begin(&key, node) &&
                       catalog_key_add(&key, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID));
    const int rc =
        valid ? store_get(txn, STORE_SERVICE, catalog_key_slice(&key), &value) : STORE_ENOTFOUND;

    *is = rc == STORE_OK;
    return store_ignore_missing(rc);
}

/* Returns true if the flags say that Patroni registered the instance in a leader's role. */
static bool flags_claim_leader(unsigned flags)
{
    return (flags & (PRIMARY_TAGGED | PRIMARY_REPLICA)) == PRIMARY_TAGGED;
}

/* Sets PRIMARY_REMOTE and PRIMARY_OUTDATED for an instance that its member key describes. Patroni
 * registers or deregisters at every change of its role or state, but behind a load balancer that
 * request may reach another node. */
static int cluster_read_remote(const struct cluster *cluster, const struct primary_member *member,
                               struct primary_tie *tie)
{
    bool remote = (tie->flags & PRIMARY_MOVED) != 0 || !slice_equal_nocase(member->node, tie->node);
    const int rc = remote ? STORE_OK : primary_node_is_server(cluster->txn, tie->node, &remote);

    tie->flags &= ~(unsigned)(PRIMARY_REMOTE | PRIMARY_OUTDATED);
    if (remote) {
        const bool current = flags_claim_leader(tie->flags)
                                 ? (tie->flags & PRIMARY_LEADING) != 0
                                 : patroni_member_replicates(member->value);

        tie->flags |= PRIMARY_REMOTE | (current ? 0 : PRIMARY_OUTDATED);
    }
    return rc;
}

/* Recomputes the tie's flags that depend on its Patroni member key. PRIMARY_REMOTE and
 * PRIMARY_OUTDATED keep their last values when the key is gone. cluster_evaluate later clears
 * PRIMARY_LEADING unless the member holds the leader key. `*session` is set to the session of the
 * member key if the tie is live. */
static int cluster_read_member(const struct cluster *cluster, struct primary_tie *tie,
                               struct uuid *session)
{
    const bool declared = (tie->flags & PRIMARY_DECLARED) != 0;
    struct buffer key = {0};
    struct primary_member member;
    int rc = STORE_ENOMEM;

    buffer_append_slice(&key, cluster->prefix);
    buffer_append_slice(&key, PATRONI_MEMBERS);
    buffer_append_slice(&key, tie->member);
    if (!key.failed) {
        rc = declared ? primary_member_get(cluster->update, buffer_slice(&key), &member)
                      : primary_member_match(cluster->update, buffer_slice(&key), tie, &member);
    }
    tie->flags &= PRIMARY_INSTANCE_FLAGS | PRIMARY_KEPT | PRIMARY_REMOTE | PRIMARY_OUTDATED;
    if (rc == STORE_OK && (!declared || slice_equal_nocase(member.node, tie->node))) {
        tie->flags |= PRIMARY_LIVE | (patroni_member_leads(member.value) ? PRIMARY_LEADING : 0);
        *session = member.session;
        if (!declared) {
            rc = cluster_read_remote(cluster, &member, tie);
        }
    }
    buffer_deinit(&key);
    return store_ignore_missing(rc);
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
 * service metadata, or both found through a member key. With `same_address`, the instance must also
 * have the address and port of `tie`. */
static bool cluster_has_proven(const struct cluster *cluster, const struct primary_tie *tie,
                               bool same_address)
{
    for (size_t i = 0; i < cluster->proven_count; i++) {
        const struct primary_tie *other = &cluster->ties[cluster->proven[i]];

        if (((other->flags ^ tie->flags) & PRIMARY_DECLARED) == 0 &&
            slice_equal_nocase(other->service, tie->service) &&
            (!same_address || primary_same_address(other, tie))) {
            return true;
        }
    }
    return false;
}

/* Gets the ModifyIndex of the node's serfHealth check if that is critical, and otherwise 0. */
static int node_failed_index(struct store_txn *txn, struct slice node, uint64_t *index)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);

    *index = rc == STORE_OK && catalog_check_is_critical(&check) ? check.modify_index : 0;
    return store_ignore_missing(rc);
}

int primary_own_check_is_critical(struct store_txn *txn, const struct primary_tie *tie,
                                  bool *critical)
{
    static const char prefix[] = "service:";
    const size_t head = sizeof(prefix) - 1;
    char id[sizeof(prefix) + PRIMARY_ID_BYTES_MAX];
    struct catalog_check check;

    memcpy(id, prefix, head);
    memcpy(id + head, tie->service_id.data, tie->service_id.size);
    const int rc =
        catalog_check_get(txn, tie->node, slice_from(id, head + tie->service_id.size), &check);

    *critical = rc == STORE_OK && catalog_check_is_critical(&check);
    return store_ignore_missing(rc);
}

/* Marks the moved instance `moved` as outdated if its member has a healthy instance on a real node
 * again, for example because the server has returned. */
static int cluster_supersede(const struct cluster *cluster, struct primary_tie *moved)
{
    const unsigned mask = PRIMARY_DECLARED | PRIMARY_LIVE | PRIMARY_OUTDATED | PRIMARY_MOVED;
    int rc = STORE_OK;

    for (size_t i = 0, tried = 0; rc == STORE_OK && i < cluster->count && tried < COPIES_TRIED;
         i++) {
        const struct primary_tie *other = &cluster->ties[i];
        uint64_t failed_index = 0;
        bool critical = false;

        if ((other->flags & mask) != PRIMARY_LIVE || !slice_equal(other->member, moved->member) ||
            !slice_equal_nocase(other->service, moved->service)) {
            continue;
        }
        tried++;
        rc = node_failed_index(cluster->txn, other->node, &failed_index);
        rc = rc != STORE_OK ? rc : primary_own_check_is_critical(cluster->txn, other, &critical);
        moved->flags |= failed_index == 0 && !critical ? PRIMARY_OUTDATED : 0;
    }
    return rc;
}

/* Returns true if the instance belongs to the member that holds the leader key. A member that has
 * moved to another host can leave an old instance with the same member name behind. The name alone
 * therefore counts only if no instance is proven to be the holder's. */
static bool cluster_is_holder(const struct cluster *cluster, const struct primary_tie *tie)
{
    if (tie->holder.size == 0 || !slice_equal(tie->member, tie->holder)) {
        return false;
    }
    return cluster_proves(cluster, tie) || !cluster_has_proven(cluster, tie, false) ||
           ((tie->flags & PRIMARY_DECLARED) == 0 && cluster_has_proven(cluster, tie, true));
}

/* Returns the session whose renewals may keep the instance in DNS if its node fails, or zero.
 * Nothing checks such an instance any more, so a remote one must agree with its member key. */
static struct uuid cluster_keeping_session(const struct cluster *cluster,
                                           const struct primary_tie *tie,
                                           struct uuid member_session)
{
    const unsigned both = PRIMARY_LIVE | PRIMARY_REMOTE;
    const bool remote = (tie->flags & both) == both;
    const struct uuid none = {{0}};

    if ((tie->flags & PRIMARY_OUTDATED) != 0) {
        return none;
    }
    if ((tie->flags & PRIMARY_HOLDER) != 0) {
        return remote || slice_equal_nocase(tie->node, cluster->node) ? cluster->session : none;
    }
    return remote && !flags_claim_leader(tie->flags) ? member_session : none;
}

/* Completes the flags of a tie. `member_session` is the result of cluster_read_member. */
static int cluster_evaluate(const struct cluster *cluster, struct primary_tie *tie,
                            struct uuid member_session)
{
    const struct uuid session_before = tie->session;
    uint64_t failed_index = 0;
    int rc = (tie->flags & PRIMARY_MOVED) != 0 ? cluster_supersede(cluster, tie) : STORE_OK;

    /* For a tie that is declared in service metadata, ignore the leader key's holder unless some
     * instance certainly belongs to that holder. Otherwise a typing error in the metadata could
     * hide every instance, including the real primary. */
    tie->holder = (tie->flags & PRIMARY_DECLARED) != 0 && !cluster_has_proven(cluster, tie, false)
                      ? SLICE_EMPTY
                      : catalog_name_slice(&cluster->holder);
    if (cluster_is_holder(cluster, tie)) {
        tie->flags |= PRIMARY_HOLDER;
    } else {
        tie->flags &= ~(unsigned)PRIMARY_LEADING;
        if (tie->holder.size > 0 && (tie->flags & (PRIMARY_DECLARED | PRIMARY_TAGGED)) != 0) {
            tie->flags |= PRIMARY_OMITTED;
        }
    }
    tie->session = cluster_keeping_session(cluster, tie, member_session);
    if (uuid_is_zero(&tie->session) || !uuid_equal(&tie->session, &session_before)) {
        tie->flags &= ~(unsigned)PRIMARY_KEPT;
    }
    if (rc == STORE_OK && (tie->flags & PRIMARY_KEPT) != 0) {
        rc = node_failed_index(cluster->txn, tie->node, &failed_index);
    }
    tie->flags =
        failed_index == 0 ? tie->flags & ~(unsigned)PRIMARY_KEPT : tie->flags | PRIMARY_KEPT;
    return rc;
}

static int cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.update = update, .txn = update->txn};
    int rc = cluster_read_ties(&cluster, leader_key);

    /* Service metadata can name any key as the leader key. A key that does not end with "/leader"
     * is treated as having no holder. */
    if (rc == STORE_OK && cluster.count > 0 && patroni_leader_key(leader_key, &cluster.prefix)) {
        rc = cluster_read_holder(&cluster, leader_key);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_read_member(&cluster, &cluster.ties[i], &cluster.member_sessions[i]);
        if (cluster_proves(&cluster, &cluster.ties[i])) {
            cluster.proven[cluster.proven_count++] = i;
        }
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_evaluate(&cluster, &cluster.ties[i], cluster.member_sessions[i]);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = primary_tie_put(update, cluster.ties[i]);
    }
    free(cluster.member_sessions);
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
        return store_ignore_missing(rc);
    }
    tie.flags &= ~(unsigned)PRIMARY_KEPT;
    tie.flags |= keep->kept ? PRIMARY_KEPT : 0;
    return primary_tie_put(&update, tie);
}
