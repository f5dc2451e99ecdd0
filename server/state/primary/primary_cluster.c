/* The second step of an update: reads the facts about all ties to a leader key, and stores what
 * primary_decide makes of them. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>
#include <stdlib.h>

#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_check.h"
#include "server/state/primary/primary_rule.h"
#include "server/state/tables/feature_level.h"

/* Maximum number of copies whose checks are read to decide whether they replace a moved one. */
enum { COPIES_TRIED = 8 };

/* A tied instance of the cluster that is being updated. */
struct instance {
    struct primary_tie tie; /* It borrows from cluster.records. */
    struct primary_facts facts;
    struct uuid member_session; /* The session of the member key, or zero unless facts.live. */
    bool writes;                /* The member key does not report a read-only role. */
};

struct cluster {
    const struct primary_update *update;
    struct store_txn *txn;
    enum feature_level level;
    struct slice prefix;
    struct buffer records; /* Encoded copies of the stored ties, as packed strings. */
    struct instance *instances;
    size_t count;
    /* The Patroni member that holds the leader key, or empty if none does. */
    struct catalog_name holder;
    struct uuid lock_session;
    struct slice lock_node; /* It borrows from the store, so it is valid until the first write. */
};

/* --- the catalog --- */

int primary_node_is_server(struct store_txn *txn, struct slice node, bool *is)
{
    struct catalog_key key;
    struct slice value;

    *is = false;
    if (!catalog_key_begin(&key, node) ||
        !catalog_key_add(&key, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID))) {
        return STORE_OK;
    }
    const int rc = store_get(txn, STORE_SERVICE, catalog_key_slice(&key), &value);

    *is = rc == STORE_OK;
    return store_ignore_missing(rc);
}

/* Gets the ModifyIndex of the node's serfHealth check if that is critical, and otherwise 0. */
static int node_failed_index(struct store_txn *txn, struct slice node, uint64_t *index)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);

    *index = 0;
    if (rc == STORE_OK && catalog_check_is_critical(&check)) {
        *index = check.modify_index;
    }
    return store_ignore_missing(rc);
}

int primary_own_check_is_critical(struct store_txn *txn, const struct primary_tie *tie,
                                  bool *critical)
{
    static const char prefix[] = "service:";
    const size_t head = sizeof(prefix) - 1;
    char id[sizeof(prefix) + PRIMARY_ID_BYTES_MAX];
    struct catalog_check check;

    assert(tie->service_id.size <= PRIMARY_ID_BYTES_MAX); /* primary_tie_decode checks it. */
    memcpy(id, prefix, head);
    memcpy(id + head, tie->service_id.data, tie->service_id.size);
    const int rc =
        catalog_check_get(txn, tie->node, slice_from(id, head + tie->service_id.size), &check);

    *critical = rc == STORE_OK && catalog_check_is_critical(&check);
    return store_ignore_missing(rc);
}

/* Sets `*working` if the instance's node is healthy, and its checks have reached the member. A
 * failing response counts too, or a moved copy would stay in DNS despite the tag noloadbalance. */
static int instance_is_working(const struct cluster *cluster, const struct primary_tie *tie,
                               bool *working)
{
    struct primary_failures failures = {.refused = false};
    uint64_t failed_index;
    bool critical;
    int rc = node_failed_index(cluster->txn, tie->node, &failed_index);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = primary_own_check_is_critical(cluster->txn, tie, &critical);
    if (rc == STORE_OK && critical && cluster->level >= FEATURE_LEVEL_1_0) {
        rc = primary_failures_get(cluster->txn, tie, &failures);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    *working = failed_index == 0 && (!critical || failures.refused);
    return STORE_OK;
}

/* --- the ties and the lock --- */

/* Copies the stored ties to cluster->records, and counts them. */
static int cluster_copy_ties(struct cluster *cluster, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    int rc = primary_scan_cluster(&scan, cluster->txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        primary_tie_pack(&cluster->records, &tie);
        cluster->count++;
    }
    primary_scan_end(&scan);
    if (cluster->records.failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

static int cluster_read_ties(struct cluster *cluster, struct slice leader_key)
{
    const int rc = cluster_copy_ties(cluster, leader_key);

    if (rc != STORE_OK || cluster->count == 0) {
        return rc;
    }
    cluster->instances = calloc(cluster->count, sizeof(*cluster->instances));
    if (cluster->instances == NULL) {
        return STORE_ENOMEM;
    }
    struct reader it = reader_from(buffer_slice(&cluster->records));

    for (size_t i = 0; i < cluster->count; i++) {
        const bool decoded = primary_tie_decode(reader_string(&it), &cluster->instances[i].tie);

        assert(decoded); /* The scan has decoded the same ties. */
    }
    assert(reader_done(&it));
    return STORE_OK;
}

static int cluster_read_holder(struct cluster *cluster, struct slice leader_key)
{
    struct patroni_lock lock;

    /* Service metadata can name any key. A key that does not end with "/leader" has no holder. */
    if (!patroni_leader_key(leader_key, &cluster->prefix)) {
        return STORE_OK;
    }
    const int rc = patroni_lock_get(cluster->txn, leader_key, &lock);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    /* Only a member's own session makes that member the holder. */
    if (!lock.own_session || lock.holder.size > CATALOG_NAME_BYTES_MAX) {
        return STORE_OK;
    }
    catalog_name_copy(&cluster->holder, lock.holder);
    cluster->lock_session = lock.session.id;
    cluster->lock_node = lock.session.node;
    return STORE_OK;
}

/* --- the facts about one instance --- */

/* Reads the member key `key`. Returns STORE_ENOTFOUND unless it is locked and describes `tie`. */
static int instance_match_member(const struct cluster *cluster, const struct primary_tie *tie,
                                 struct slice key, struct primary_member *member)
{
    if ((tie->flags & PRIMARY_DECLARED) == 0) {
        return primary_member_match(cluster->update, key, tie, member);
    }
    const int rc = primary_member_get(cluster->update, key, member);

    if (rc != STORE_OK) {
        return rc;
    }
    /* A declaration gives only the name, so the node must confirm it. */
    if (!slice_equal_nocase(member->node, tie->node)) {
        return STORE_ENOTFOUND;
    }
    return STORE_OK;
}

static int instance_read_member(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    struct primary_facts *facts = &instance->facts;
    struct primary_member member;
    struct buffer key = {0};
    int rc = STORE_ENOMEM;

    buffer_append_slice(&key, cluster->prefix);
    buffer_append_slice(&key, PATRONI_MEMBERS);
    buffer_append_slice(&key, tie->member);
    if (!key.failed) {
        rc = instance_match_member(cluster, tie, buffer_slice(&key), &member);
    }
    buffer_deinit(&key); /* The member's node and value borrow from the store. */
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    instance->member_session = member.session;
    facts->live = true;
    facts->leads = patroni_member_leads(member.value);
    facts->replicates = patroni_member_replicates(member.value);
    instance->writes = patroni_member_writes(member.value, true);
    if (!slice_equal_nocase(member.node, tie->node)) {
        facts->elsewhere = true;
        return STORE_OK;
    }
    return primary_node_is_server(cluster->txn, tie->node, &facts->elsewhere);
}

/* Reads the facts about keeping. They matter only for an instance that is already kept. */
static int instance_read_keeping(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    uint64_t failed_index;

    if ((tie->flags & PRIMARY_KEPT) == 0) {
        return STORE_OK;
    }
    const int rc = node_failed_index(cluster->txn, tie->node, &failed_index);

    if (rc != STORE_OK) {
        return rc;
    }
    instance->facts.was_kept_by_lock = uuid_equal(&tie->session, &cluster->lock_session);
    instance->facts.was_kept_by_member = uuid_equal(&tie->session, &instance->member_session);
    instance->facts.node_failed = failed_index != 0;
    return STORE_OK;
}

/* Reads the facts that do not depend on other instances. */
static int instance_read_facts(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    const struct slice holder = catalog_name_slice(&cluster->holder);

    instance->facts = (struct primary_facts){
        .declared = (tie->flags & PRIMARY_DECLARED) != 0,
        .tagged = (tie->flags & PRIMARY_TAGGED) != 0,
        .replica = (tie->flags & PRIMARY_REPLICA) != 0,
        .moved = (tie->flags & PRIMARY_MOVED) != 0,
        .locked = holder.size > 0,
        .has_holder_name = slice_equal(tie->member, holder),
        .on_lock_node = slice_equal_nocase(tie->node, cluster->lock_node),
        .was_remote = (tie->flags & PRIMARY_REMOTE) != 0,
        .was_outdated = (tie->flags & PRIMARY_OUTDATED) != 0,
    };
    const int rc = instance_read_member(cluster, instance);

    if (rc != STORE_OK) {
        return rc;
    }
    /* A tie that was stored at a lower level has only PRIMARY_LIVE. */
    if (instance->facts.declared && cluster->level >= FEATURE_LEVEL_1_0) {
        instance->facts.confirmed =
            instance->facts.live || (tie->flags & (PRIMARY_LIVE | PRIMARY_CONFIRMED)) != 0;
    }
    return instance_read_keeping(cluster, instance);
}

/* --- the facts that involve other instances --- */

/* Lets the other instances of the same service know that `proven` belongs to the holder. */
static void cluster_share_proof(struct cluster *cluster, const struct instance *proven)
{
    for (size_t i = 0; i < cluster->count; i++) {
        struct instance *other = &cluster->instances[i];

        if (other == proven || other->facts.declared != proven->facts.declared ||
            !slice_equal_nocase(other->tie.service, proven->tie.service)) {
            continue;
        }
        other->facts.service_has_proof = true;
        if (primary_same_address(&other->tie, &proven->tie)) {
            other->facts.address_has_proof = true;
        }
    }
}

/* Searches for an instance that replaces the moved one, for example after its server's return. */
static int cluster_find_working_copy(const struct cluster *cluster, struct instance *moved)
{
    size_t tried = 0;

    for (size_t i = 0; i < cluster->count && tried < COPIES_TRIED; i++) {
        const struct instance *other = &cluster->instances[i];

        if (!primary_is_current_copy(&other->facts) ||
            !slice_equal(other->tie.member, moved->tie.member) ||
            !slice_equal_nocase(other->tie.service, moved->tie.service)) {
            continue;
        }
        const int rc = instance_is_working(cluster, &other->tie, &moved->facts.has_working_copy);

        if (rc != STORE_OK || moved->facts.has_working_copy) {
            return rc;
        }
        tried++;
    }
    return STORE_OK;
}

static int cluster_compare_instances(struct cluster *cluster)
{
    for (size_t i = 0; i < cluster->count; i++) {
        struct instance *instance = &cluster->instances[i];

        if (primary_proves_holder(&instance->facts)) {
            cluster_share_proof(cluster, instance);
        }
        if (instance->facts.moved) {
            const int rc = cluster_find_working_copy(cluster, instance);

            if (rc != STORE_OK) {
                return rc;
            }
        }
    }
    return STORE_OK;
}

/* --- updating --- */

/* Reads the ties to `leader_key` and all facts about them. It writes nothing. */
static int cluster_read(struct cluster *cluster, struct slice leader_key)
{
    int rc = cluster_read_ties(cluster, leader_key);

    if (rc != STORE_OK || cluster->count == 0) {
        return rc;
    }
    rc = feature_level_get(cluster->txn, &cluster->level);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = cluster_read_holder(cluster, leader_key);
    if (rc != STORE_OK) {
        return rc;
    }
    for (size_t i = 0; i < cluster->count; i++) {
        rc = instance_read_facts(cluster, &cluster->instances[i]);
        if (rc != STORE_OK) {
            return rc;
        }
    }
    return cluster_compare_instances(cluster);
}

/* Sets `*paused` if the cluster's configuration says so. */
static int cluster_is_paused(const struct cluster *cluster, bool *paused)
{
    struct kv_entry config;
    const int rc = patroni_get(cluster->txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &config);

    *paused = rc == STORE_OK && patroni_is_paused(config.value);
    return store_ignore_missing(rc);
}

/* Adds the flags that follow from the instance's checks to `tie`, which is the successor of `old`.
 */
static int instance_decide_checks(const struct cluster *cluster, const struct primary_tie *old,
                                  struct primary_tie *tie)
{
    struct primary_failures failures;

    if (cluster->level < FEATURE_LEVEL_0_9) {
        return STORE_OK;
    }
    int rc = primary_failures_get(cluster->txn, tie, &failures);

    if (rc != STORE_OK) {
        return rc;
    }
    struct primary_check_facts facts = {
        .unanswered = failures.unanswered,
        .other = failures.other,
        .refused = failures.refused,
        .was_refused = (old->flags & PRIMARY_REFUSED) != 0,
        .was_renewed =
            (old->flags & PRIMARY_RENEWED) != 0 && uuid_equal(&old->session, &tie->session),
    };

    if (facts.unanswered) {
        rc = cluster_is_paused(cluster, &facts.paused);
    }
    tie->flags |= primary_decide_checks(&facts);
    return rc;
}

/* Stores the instance's tie as the rule decides it. */
static int instance_decide(const struct cluster *cluster, const struct instance *instance)
{
    const struct primary_decision decision = primary_decide(&instance->facts);
    struct primary_tie tie = instance->tie;

    /* readers_update decides about PRIMARY_LAGGING. */
    tie.flags = decision.flags | (tie.flags & PRIMARY_LAGGING);
    tie.holder = SLICE_EMPTY;
    if (decision.follows_lock) {
        tie.holder = catalog_name_slice(&cluster->holder);
    }
    switch (decision.keeper) {
    case PRIMARY_KEEPER_NONE:
        tie.session = (struct uuid){{0}};
        break;
    case PRIMARY_KEEPER_LOCK:
        tie.session = cluster->lock_session;
        break;
    case PRIMARY_KEEPER_MEMBER:
        tie.session = instance->member_session;
        break;
    }
    /* A declared instance has fixed tags, so only its check can tell a standby leader from a
     * primary. */
    if (primary_may_be_excused(&decision) && (instance->writes || !instance->facts.declared)) {
        const int rc = instance_decide_checks(cluster, &instance->tie, &tie);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    return primary_tie_put(cluster->update, tie);
}

static int cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.update = update, .txn = update->txn, .lock_node = SLICE_EMPTY};
    int rc = cluster_read(&cluster, leader_key);

    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = instance_decide(&cluster, &cluster.instances[i]);
    }
    free(cluster.instances);
    buffer_deinit(&cluster.records);
    return rc;
}

void primary_update_cluster_later(struct primary_update *update, struct slice prefix,
                                  struct slice rest)
{
    buffer_put_u32(&update->clusters, (uint32_t)(prefix.size + rest.size));
    buffer_append_slice(&update->clusters, prefix);
    buffer_append_slice(&update->clusters, rest);
    update->cluster_count++;
}

static int key_compare(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

/* Updates each collected cluster once, in the order of the leader keys. */
static int update_clusters(const struct primary_update *update, primary_cluster_each each)
{
    struct reader it = reader_from(buffer_slice(&update->clusters));
    const size_t count = update->cluster_count;
    int rc = STORE_OK;

    assert(count > 0);
    if (update->clusters.failed) {
        return STORE_ENOMEM;
    }
    struct slice *keys = calloc(count, sizeof(*keys));

    if (keys == NULL) {
        return STORE_ENOMEM;
    }
    for (size_t i = 0; i < count; i++) {
        keys[i] = reader_string(&it);
    }
    assert(reader_done(&it));
    qsort(keys, count, sizeof(*keys), key_compare);
    for (size_t i = 0; rc == STORE_OK && i < count; i++) {
        if (i == 0 || !slice_equal(keys[i], keys[i - 1])) {
            rc = each(update, keys[i]);
        }
    }
    free(keys);
    return rc;
}

int primary_update_finish(struct primary_update *update, int rc)
{
    return primary_update_finish_with(update, rc, cluster_update);
}

int primary_update_finish_with(struct primary_update *update, int rc, primary_cluster_each each)
{
    if (rc == STORE_OK && update->cluster_count > 0) {
        rc = update_clusters(update, each);
    }
    buffer_deinit(&update->clusters);
    return rc;
}

/* --- keeping --- */

/* Applies a finding about the unanswered checks of the instance that has `tie`. */
static int keep_apply_to_checks(const struct primary_write *write, const struct primary_keep *keep,
                                struct primary_tie tie)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    struct primary_failures failures;
    const int rc = primary_failures_get(write->txn, &tie, &failures);

    if (rc != STORE_OK || (tie.flags & PRIMARY_UNANSWERED) == 0) {
        return rc;
    }
    if (!keep->kept) {
        tie.flags &= ~(unsigned)PRIMARY_RENEWED;
    } else if (failures.index == keep->check_index) {
        tie.flags |= PRIMARY_RENEWED;
    }
    primary_update_cluster_later(&update, tie.leader_key, SLICE_EMPTY);
    return primary_update_finish(&update, primary_tie_put(&update, tie));
}

int primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep)
{
    const struct primary_update update = {.write = write, .txn = write->txn};
    struct primary_tie tie;
    uint64_t failed_index;
    int rc = primary_tie_get(write->txn, keep->node, keep->service_id, &tie);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    /* The finding is about another session. */
    if (uuid_is_zero(&tie.session) || !uuid_equal(&tie.session, &keep->session)) {
        return STORE_OK;
    }
    if (keep->of_checks) {
        return keep_apply_to_checks(write, keep, tie);
    }
    if (!keep->kept) {
        tie.flags &= ~(unsigned)PRIMARY_KEPT;
        return primary_tie_put(&update, tie);
    }
    rc = node_failed_index(write->txn, keep->node, &failed_index);
    if (rc != STORE_OK) {
        return rc;
    }
    /* The node has recovered since the finding, and may have failed again. */
    if (failed_index == 0 || failed_index != keep->check_index) {
        return STORE_OK;
    }
    tie.flags |= PRIMARY_KEPT;
    return primary_tie_put(&update, tie);
}
