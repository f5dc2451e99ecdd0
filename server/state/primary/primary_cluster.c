/* The second step of an update: reads the facts about all ties to a leader key, and stores what
 * primary_decide makes of them. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>
#include <stdlib.h>

#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_check.h"
#include "server/state/primary/primary_rule.h"
#include "server/state/readers/readers.h"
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
    struct slice lock_node;   /* It borrows from the store, so it is valid until the first write. */
    bool config_read, paused; /* The configuration may be long, so it is parsed once at most. */
};

/* --- the catalog --- */

bool primary_node_is_server(struct store_txn *txn, struct slice node)
{
    struct catalog_key key;

    return catalog_key_begin(&key, node) &&
           catalog_key_add(&key, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID)) &&
           store_has(txn, STORE_SERVICE, catalog_key_slice(&key));
}

bool primary_agent_is_beside(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_node node;

    if (!primary_node_is_server(txn, tie->node)) {
        return true;
    }
    const char *dot = memchr(tie->address.data, '.', tie->address.size);
    struct slice label = tie->address;

    if (dot != NULL) {
        label.size = (size_t)(dot - label.data);
    }
    return slice_equal_nocase(tie->node, tie->address) || slice_equal_nocase(tie->node, label) ||
           (catalog_node_find(txn, tie->node, &node) &&
            slice_equal_nocase(node.address, tie->address));
}

/* Returns the ModifyIndex of the node's serfHealth check if that is critical, and otherwise 0. */
static uint64_t node_failed_index(struct store_txn *txn, struct slice node)
{
    struct catalog_check check;

    if (catalog_check_find(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) &&
        catalog_check_is_critical(&check)) {
        return check.modify_index;
    }
    return 0;
}

static bool node_has_failed(struct store_txn *txn, struct slice node)
{
    return node_failed_index(txn, node) != 0;
}

/* Returns true if the instance's node is healthy, and its checks have reached the member. A failing
 * response counts too, or a moved copy would stay in DNS despite the tag noloadbalance. */
static bool instance_is_working(const struct cluster *cluster, const struct primary_tie *tie)
{
    if (node_has_failed(cluster->txn, tie->node)) {
        return false;
    }
    if (!primary_own_check_is_critical(cluster->txn, tie)) {
        return true;
    }
    return cluster->level >= FEATURE_LEVEL_1_0 && primary_failures_get(cluster->txn, tie).refused;
}

/* --- the ties and the lock --- */

/* Copies the stored ties to cluster->instances. Returns false if there are none. */
static bool cluster_read_ties(struct cluster *cluster, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    size_t count = 0;

    primary_scan_cluster(&scan, cluster->txn, leader_key);
    while (primary_scan_next(&scan, &tie)) {
        primary_tie_pack(cluster->txn, &cluster->records, &tie);
        count++;
    }
    primary_scan_end(&scan);
    if (count == 0) {
        return false;
    }
    cluster->instances = calloc(count, sizeof(*cluster->instances));
    if (!store_require_memory(cluster->txn, cluster->instances != NULL)) {
        return false;
    }
    for (struct reader it = reader_from(buffer_slice(&cluster->records));
         primary_tie_unpack(cluster->txn, &it, &tie);) {
        cluster->instances[cluster->count++].tie = tie;
    }
    return true;
}

static void cluster_read_holder(struct cluster *cluster, struct slice leader_key)
{
    struct patroni_lock lock;

    /* Service metadata can name any key. A key that does not end with "/leader" has no holder. */
    if (!patroni_leader_key(leader_key, &cluster->prefix) ||
        !patroni_lock_find(cluster->txn, leader_key, &lock)) {
        return;
    }
    /* Only a member's own session makes that member the holder. */
    if (lock.own_session && lock.holder.size <= CATALOG_NAME_BYTES_MAX) {
        catalog_name_copy(&cluster->holder, lock.holder);
        cluster->lock_session = lock.session.id;
        cluster->lock_node = lock.session.node;
    }
}

/* --- the facts about one instance --- */

/* Reads the member key `key`. Returns false unless it is locked and describes `tie`. */
static bool instance_find_member(struct store_txn *txn, const struct primary_tie *tie,
                                 struct slice key, struct primary_member *member)
{
    /* A declaration gives only the name, so the node must confirm it. */
    if (tie_is(tie, PRIMARY_DECLARED)) {
        return primary_member_find(txn, key, member) && slice_equal_nocase(member->node, tie->node);
    }
    return primary_member_matches(txn, key, tie, member);
}

static void instance_read_member(const struct cluster *cluster, struct instance *instance)
{
    struct store_txn *txn = cluster->txn;
    const struct primary_tie *tie = &instance->tie;
    struct primary_facts *facts = &instance->facts;
    struct primary_member member;
    struct buffer key = {0};

    buffer_append_slice(&key, cluster->prefix);
    buffer_append_slice(&key, PATRONI_MEMBERS);
    buffer_append_slice(&key, tie->member);
    facts->live = instance_find_member(txn, tie, store_bytes(txn, &key), &member);
    buffer_deinit(&key); /* The member's node and value borrow from the store. */
    if (!facts->live) {
        return;
    }
    instance->member_session = member.session;
    instance->writes = patroni_member_writes(member.value, true);
    facts->leads = patroni_member_leads(member.value);
    facts->replicates = patroni_member_replicates(member.value);
    facts->elsewhere =
        !slice_equal_nocase(member.node, tie->node) || primary_node_is_server(txn, tie->node);
}

static bool instance_was_superseded(const struct cluster *cluster, const struct primary_tie *tie)
{
    if (cluster->level < FEATURE_LEVEL_1_3 || !tie_is(tie, PRIMARY_OMITTED)) {
        return false;
    }
    /* Every declared replica is omitted too. If that lasted, a cluster that has moved to another
     * lock manager would have no name after its next failover. */
    return !tie_is(tie, PRIMARY_DECLARED) || !primary_failures_get(cluster->txn, tie).replica;
}

/* Reads the facts that do not depend on other instances. */
static void instance_read_facts(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    const struct slice holder = catalog_name_slice(&cluster->holder);
    struct primary_facts *facts = &instance->facts;

    *facts = (struct primary_facts){
        .declared = tie_is(tie, PRIMARY_DECLARED),
        .tagged = tie_is(tie, PRIMARY_TAGGED),
        .replica = tie_is(tie, PRIMARY_REPLICA),
        .moved = tie_is(tie, PRIMARY_MOVED),
        .locked = holder.size > 0,
        .has_holder_name = slice_equal(tie->member, holder),
        .on_lock_node = slice_equal_nocase(tie->node, cluster->lock_node),
        .was_remote = tie_is(tie, PRIMARY_REMOTE),
        .was_outdated = tie_is(tie, PRIMARY_OUTDATED),
    };
    instance_read_member(cluster, instance);
    facts->was_superseded = !facts->locked && instance_was_superseded(cluster, tie);
    /* A tie that was stored at a lower level has only PRIMARY_LIVE. */
    if (facts->declared && cluster->level >= FEATURE_LEVEL_1_0) {
        facts->confirmed =
            facts->live || tie_is(tie, PRIMARY_LIVE) || tie_is(tie, PRIMARY_CONFIRMED);
    }
    /* The facts about keeping matter only for an instance that is already kept. */
    if (tie_is(tie, PRIMARY_KEPT)) {
        facts->was_kept_by_lock = uuid_equal(&tie->session, &cluster->lock_session);
        facts->was_kept_by_member = uuid_equal(&tie->session, &instance->member_session);
        facts->node_failed = node_has_failed(cluster->txn, tie->node);
    }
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

/* Returns true if another instance replaces the moved one, as after its server's return. */
static bool cluster_has_working_copy(const struct cluster *cluster, const struct instance *moved)
{
    size_t tried = 0;

    for (size_t i = 0; i < cluster->count && tried < COPIES_TRIED; i++) {
        const struct instance *other = &cluster->instances[i];

        if (!primary_is_current_copy(&other->facts) ||
            !slice_equal(other->tie.member, moved->tie.member) ||
            !slice_equal_nocase(other->tie.service, moved->tie.service)) {
            continue;
        }
        if (instance_is_working(cluster, &other->tie)) {
            return true;
        }
        tried++;
    }
    return false;
}

static void cluster_compare_instances(struct cluster *cluster)
{
    for (size_t i = 0; i < cluster->count; i++) {
        struct instance *instance = &cluster->instances[i];

        if (primary_proves_holder(&instance->facts)) {
            cluster_share_proof(cluster, instance);
        }
        if (instance->facts.moved) {
            instance->facts.has_working_copy = cluster_has_working_copy(cluster, instance);
        }
    }
}

/* --- updating --- */

static bool cluster_is_paused(struct cluster *cluster)
{
    struct kv_entry config;

    if (!cluster->config_read &&
        patroni_find(cluster->txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &config)) {
        cluster->paused = patroni_is_paused(config.value);
    }
    cluster->config_read = true;
    return cluster->paused;
}

static bool instance_may_be_excused(const struct cluster *cluster, const struct instance *instance,
                                    const struct primary_decision *decision)
{
    /* A declared instance has fixed tags, so only its check can tell a standby leader from a
     * primary. */
    if (instance->facts.declared && !instance->writes) {
        return false;
    }
    return cluster->level >= FEATURE_LEVEL_0_9 && primary_may_be_excused(decision);
}

/* Returns the flags that follow from the instance's checks. `tie` is the successor of `old`. */
static unsigned instance_decide_checks(struct cluster *cluster, const struct primary_tie *old,
                                       const struct primary_tie *tie)
{
    const struct primary_failures failures = primary_failures_get(cluster->txn, tie);
    const struct primary_check_facts facts = {
        .unanswered = failures.unanswered,
        .other = failures.other,
        .refused = failures.refused,
        .paused = failures.unanswered && cluster_is_paused(cluster),
        .was_refused = tie_is(old, PRIMARY_REFUSED),
        .was_renewed = tie_is(old, PRIMARY_RENEWED) && uuid_equal(&old->session, &tie->session),
    };

    return primary_decide_checks(&facts);
}

/* Returns true if `tie`, the successor of the instance's, inherits PRIMARY_OVERDUE. The expiry of
 * the lock does not undo a demotion, so only a new lock ends the flag here. */
static bool instance_stays_overdue(const struct cluster *cluster, const struct instance *instance,
                                   const struct primary_tie *tie)
{
    if (cluster->level < FEATURE_LEVEL_1_3 || !tie_is(&instance->tie, PRIMARY_OVERDUE)) {
        return false;
    }
    return !instance->facts.locked || (tie_is(tie, PRIMARY_HOLDER) &&
                                       uuid_equal(&instance->tie.session, &cluster->lock_session));
}

/* Stores the instance's tie as the rule decides it. */
static void instance_decide(struct cluster *cluster, const struct instance *instance)
{
    const struct primary_decision decision = primary_decide(&instance->facts);
    struct primary_tie tie = instance->tie;

    /* readers_update decides about its own flags. */
    tie.flags = decision.flags | (tie.flags & READERS_FLAGS);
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
    if (instance_stays_overdue(cluster, instance, &tie)) {
        tie.flags |= PRIMARY_OVERDUE;
    }
    if (instance_may_be_excused(cluster, instance, &decision)) {
        tie.flags |= instance_decide_checks(cluster, &instance->tie, &tie);
    }
    primary_tie_put(cluster->update, tie);
}

static void cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.update = update, .txn = update->txn, .lock_node = SLICE_EMPTY};

    if (cluster_read_ties(&cluster, leader_key)) {
        cluster.level = feature_level_get(cluster.txn);
        cluster_read_holder(&cluster, leader_key);
        for (size_t i = 0; i < cluster.count; i++) {
            instance_read_facts(&cluster, &cluster.instances[i]);
        }
        cluster_compare_instances(&cluster);
        /* Nothing has been written up to here. */
        for (size_t i = 0; i < cluster.count; i++) {
            instance_decide(&cluster, &cluster.instances[i]);
        }
    }
    free(cluster.instances);
    buffer_deinit(&cluster.records);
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
static void update_clusters(const struct primary_update *update, primary_cluster_each each)
{
    struct reader it = reader_from(store_bytes(update->txn, &update->clusters));
    const size_t count = update->cluster_count;
    struct slice *keys = calloc(count, sizeof(*keys));

    if (store_require_memory(update->txn, keys != NULL)) {
        for (size_t i = 0; i < count; i++) {
            keys[i] = reader_string(&it);
        }
        assert(reader_done(&it));
        qsort(keys, count, sizeof(*keys), key_compare);
        for (size_t i = 0; i < count; i++) {
            if (i == 0 || !slice_equal(keys[i], keys[i - 1])) {
                each(update, keys[i]);
            }
        }
    }
    free(keys);
}

void primary_update_finish(struct primary_update *update)
{
    primary_update_finish_with(update, cluster_update);
}

void primary_update_finish_with(struct primary_update *update, primary_cluster_each each)
{
    if (update->cluster_count > 0) {
        update_clusters(update, each);
    }
    buffer_deinit(&update->clusters);
    memo_clear(&update->memo);
}

/* --- keeping --- */

/* Applies a finding about the failed node of the instance that has `tie`. */
static void keep_apply_to_node(const struct primary_write *write, const struct primary_keep *keep,
                               struct primary_tie tie)
{
    const struct primary_update update = {.write = write, .txn = write->txn};

    if (!keep->kept) {
        tie.flags &= ~(unsigned)PRIMARY_KEPT;
        primary_tie_put(&update, tie);
        return;
    }
    const uint64_t failed_index = node_failed_index(write->txn, keep->node);

    /* The node may have recovered since the finding, and may have failed again. */
    if (failed_index != 0 && failed_index == keep->check_index) {
        tie.flags |= PRIMARY_KEPT;
        primary_tie_put(&update, tie);
    }
}

/* Applies a finding about the unanswered checks of the instance that has `tie`. */
static void keep_apply_to_checks(const struct primary_write *write, const struct primary_keep *keep,
                                 struct primary_tie tie)
{
    struct primary_update update = {.write = write, .txn = write->txn};

    if (!tie_is(&tie, PRIMARY_UNANSWERED)) {
        return;
    }
    if (!keep->kept) {
        tie.flags &= ~(unsigned)PRIMARY_RENEWED;
    } else if (primary_failures_get(write->txn, &tie).index == keep->check_index) {
        tie.flags |= PRIMARY_RENEWED;
    }
    primary_update_cluster_later(&update, tie.leader_key, SLICE_EMPTY);
    primary_tie_put(&update, tie);
    primary_update_finish(&update);
}

/* Applies a finding about the renewals of the holder whose instance has `tie`. */
static void keep_apply_to_renewals(const struct primary_write *write,
                                   const struct primary_keep *keep, struct primary_tie tie)
{
    const struct primary_update update = {.write = write, .txn = write->txn};

    tie.flags &= ~(unsigned)PRIMARY_OVERDUE;
    if (!keep->kept && tie_is(&tie, PRIMARY_HOLDER)) {
        tie.flags |= PRIMARY_OVERDUE;
    }
    primary_tie_put(&update, tie);
}

void primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep)
{
    struct primary_tie tie;

    if (!primary_tie_find(write->txn, keep->node, keep->service_id, &tie)) {
        return;
    }
    /* The finding is about another session. */
    if (uuid_is_zero(&tie.session) || !uuid_equal(&tie.session, &keep->session)) {
        return;
    }
    if (keep->of_renewals) {
        keep_apply_to_renewals(write, keep, tie);
    } else if (keep->of_checks) {
        keep_apply_to_checks(write, keep, tie);
    } else {
        keep_apply_to_node(write, keep, tie);
    }
}
