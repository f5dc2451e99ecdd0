/* Decides which service instances of a Patroni cluster may be listed as the primary. To do so, it
 * stores a "tie" for each instance: a record that links the instance to its cluster's leader key.
 *
 * An update has two steps. The first creates or removes the tie of each instance that a command
 * affected, and collects the leader keys involved. The second recomputes the flags of all ties to
 * each of those keys. Both steps run after the command, so that they never see half of its
 * effect. primary_rule.c has the rule that the second step applies. */

#include "server/state/primary/primary_write.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/readers/readers_internal.h"
#include "server/state/tables/feature_level.h"

/* --- following a command --- */

/* Returns true if a locked member key with this `prefix` already ties the instance. */
static bool instance_is_live_in(struct store_txn *txn, struct slice prefix, struct slice node,
                                struct slice service_id)
{
    struct primary_tie tie;
    struct slice tied_prefix;

    return primary_tie_find(txn, node, service_id, &tie) && tie_is(&tie, PRIMARY_LIVE) &&
           patroni_leader_key(tie.leader_key, &tied_prefix) && slice_equal(tied_prefix, prefix);
}

/* Updates the instances that a member key may describe: that on its session's node, and the copies
 * on other nodes. */
static void follow_member_key(struct primary_update *update, struct slice key)
{
    struct store_txn *txn = update->txn;
    char id[PRIMARY_ID_BYTES_MAX];
    struct slice prefix = SLICE_EMPTY, name, node;
    struct buffer nodes = {0}, service = {0};
    struct primary_member member;

    for (size_t i = 0; i < PRIMARY_SPLITS_MAX && patroni_member_key_next(key, &prefix, &name);
         i++) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    if (!primary_member_find(txn, key, &member)) {
        return;
    }
    const struct slice service_id = primary_member_service_id(&member, id);

    buffer_put_string(&nodes, member.node);
    patroni_service_name(&service, member.scope);
    primary_instance_copies(txn, store_bytes(txn, &service), service_id, &nodes);
    for (struct reader it = reader_from(buffer_slice(&nodes)); strings_next(&it, &node);) {
        /* Patroni rewrites the key every few seconds, so skip the instances that it ties. */
        if (!instance_is_live_in(txn, member.prefix, node, service_id)) {
            primary_instance_update(update, node, service_id);
        }
    }
    buffer_deinit(&service);
    buffer_deinit(&nodes);
}

/* Wakes the change feed for a cluster's services, because their facts include Patroni's timing. */
static void follow_timing(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key leader;
    struct catalog_key service;
    struct primary_scan scan;
    struct primary_tie tie;
    const struct slice leader_key = patroni_key(&leader, prefix, PATRONI_LEADER, SLICE_EMPTY);

    if (leader_key.size == 0) {
        return;
    }
    primary_scan_cluster(&scan, txn, leader_key);
    while (primary_scan_next(&scan, &tie) && catalog_key_begin(&service, tie.service)) {
        store_note(txn, STORE_TOPIC_SERVICE_TIE, catalog_key_slice(&service));
    }
    primary_scan_end(&scan);
}

static void follow_key(struct primary_update *update, struct slice key)
{
    struct slice prefix;

    if (patroni_leader_key(key, &prefix)) {
        primary_update_cluster_later(update, key, SLICE_EMPTY);
    }
    if (primary_is_member_key(key)) {
        follow_member_key(update, key);
    }
    /* A change of the configuration can begin or end a pause. */
    prefix = key;
    if (slice_take_suffix(&prefix, PATRONI_CONFIG) &&
        feature_level_get(update->txn) >= FEATURE_LEVEL_0_9) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
        follow_timing(update->txn, prefix);
    }
}

/* A node's record matters because its instances may use its address. */
static void follow_node(struct primary_update *update, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct buffer ids = {0};
    struct slice id;

    primary_scan_node(&scan, update->txn, node);
    while (primary_scan_next(&scan, &tie)) {
        buffer_put_string(&ids, tie.service_id);
    }
    primary_scan_end(&scan);
    for (struct reader it = reader_from(store_bytes(update->txn, &ids)); strings_next(&it, &id);) {
        primary_instance_update(update, node, id);
    }
    buffer_deinit(&ids);
}

/* Follows a change in STORE_TOPIC_TIE_HEALTH. An instance's own check matters because a healthy
 * instance replaces a moved one. */
static void follow_health(struct primary_update *update, struct slice key)
{
    struct slice node, service_id;
    struct primary_scan scan;
    struct primary_tie tie;

    if (primary_instance_split(key, &node, &service_id)) {
        if (primary_tie_find(update->txn, node, service_id, &tie)) {
            primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
        return;
    }
    /* The key is the name of a node whose serfHealth check has changed. */
    primary_scan_node(&scan, update->txn, key);
    while (primary_scan_next(&scan, &tie)) {
        primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    }
    primary_scan_end(&scan);
}

bool primary_change_is_new(struct store_txn *txn, struct memo *seen, enum store_topic topic,
                           struct slice key)
{
    struct buffer change = {0};

    buffer_put_u8(&change, (uint8_t)topic);
    buffer_append_slice(&change, key);
    const bool first = memo_is_first(seen, txn, MEMO_CHANGE, store_bytes(txn, &change));

    buffer_deinit(&change);
    return first || feature_level_get(txn) < FEATURE_LEVEL_1_3;
}

static bool change_matters(enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_KV) {
        return key.size <= PRIMARY_KEY_BYTES_MAX &&
               (patroni_leader_key(key, &prefix) || primary_is_member_key(key) ||
                slice_take_suffix(&key, PATRONI_CONFIG) ||
                slice_take_suffix(&key, PATRONI_HISTORY));
    }
    return topic == STORE_TOPIC_TIE || topic == STORE_TOPIC_TIE_HEALTH ||
           topic == STORE_TOPIC_NODE || topic == STORE_TOPIC_CHECK || topic == STORE_TOPIC_PATRONI;
}

/* Appends to `copy` the relevant changes since `*mark`, moves the mark behind them, and returns all
 * of `copy`. A copy is needed because updating the ties appends to the transaction's list. One
 * change of a node can concern all its ties, so those that are in `seen` are left out. */
static struct slice changes_collect(struct store_txn *txn, size_t *mark, struct memo *seen,
                                    struct buffer *copy)
{
    enum store_topic topic;
    struct slice key;

    for (struct reader it = store_changes_since(txn, *mark);
         store_changes_next(&it, &topic, &key);) {
        if (change_matters(topic, key) && primary_change_is_new(txn, seen, topic, key)) {
            buffer_put_u8(copy, (uint8_t)topic);
            buffer_put_string(copy, key);
        }
    }
    *mark = txn->changes.size;
    /* store_changes_next does not accept a truncated list. */
    if (!store_require_memory(txn, !copy->failed)) {
        return SLICE_EMPTY;
    }
    return buffer_slice(copy);
}

/* Updates the ties of the affected instances, and then their clusters. */
static void follow_changes(const struct primary_write *write, struct slice changes)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    enum store_topic topic;
    struct slice key;

    /* Update the index of member keys first, because the instances are looked up in it. */
    for (struct reader it = reader_from(changes); store_changes_next(&it, &topic, &key);) {
        if (topic == STORE_TOPIC_KV && primary_is_member_key(key)) {
            primary_member_update(write->txn, key);
        }
    }
    for (struct reader it = reader_from(changes); store_changes_next(&it, &topic, &key);) {
        if (topic == STORE_TOPIC_TIE) {
            primary_instance_update_key(&update, key);
        } else if (topic == STORE_TOPIC_TIE_HEALTH) {
            follow_health(&update, key);
        } else if (topic == STORE_TOPIC_NODE) {
            follow_node(&update, key);
        } else if (topic == STORE_TOPIC_KV) {
            follow_key(&update, key);
        }
    }
    primary_update_finish(&update);
}

void primary_follow(const struct primary_write *write, size_t mark)
{
    struct buffer copy = {0};
    struct memo seen = {0};
    struct slice changes = changes_collect(write->txn, &mark, &seen, &copy);

    if (changes.size > 0 && primary_is_on(write->txn)) {
        follow_changes(write, changes);
        /* The rule for readers comes second, because it reads the flags of the primary's ties. It
         * therefore also follows the changes of those ties. */
        changes = changes_collect(write->txn, &mark, &seen, &copy);
        readers_update(write, changes);
    }
    buffer_deinit(&copy);
    memo_clear(&seen);
}

/* --- all ties at once --- */

static const char tie_prefix = PRIMARY_RECORD_TIE;

static void delete_derived_records(struct store_txn *txn)
{
    static const char kinds[] = {PRIMARY_RECORD_CLUSTER, PRIMARY_RECORD_MEMBER,
                                 PRIMARY_RECORD_MEMBER_KEY, PRIMARY_RECORD_EARLY};
    struct store_visit visit;
    struct slice key, value;

    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        store_visit_begin(&visit, txn, STORE_PRIMARY, slice_from(&kinds[i], 1));
        while (store_visit_next(&visit, &key, &value)) {
            store_delete(txn, STORE_PRIMARY, key);
        }
        store_visit_end(&visit);
    }
}

static void rebuild_member_keys(struct store_txn *txn)
{
    struct store_visit visit;
    struct slice record, value;

    store_visit_begin(&visit, txn, STORE_SESSION_KEY, SLICE_EMPTY);
    while (store_visit_next(&visit, &record, &value) &&
           store_require(txn, record.size >= UUID_BYTES)) {
        const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);

        if (primary_is_member_key(key)) {
            primary_member_update(txn, key);
        }
    }
    store_visit_end(&visit);
}

/* Adds each stored tie to the list of its leader key, and then updates or removes it to match the
 * service instance. */
static void rebuild_ties(struct primary_update *update)
{
    struct store_txn *txn = update->txn;
    struct store_visit visit;
    struct primary_tie tie;
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_PRIMARY, slice_from(&tie_prefix, 1));
    while (store_visit_next(&visit, &key, &value) &&
           store_require(txn, primary_tie_decode(value, &tie))) {
        const bool fits = primary_instance_fits(txn, &tie);

        /* In a backup, these flags mean that the session was still being renewed when the backup
         * was taken, which says nothing about the present. */
        tie.flags &= ~(unsigned)(PRIMARY_KEPT | PRIMARY_RENEWED);
        /* readers_rebuild forgets the lagging replicas. */
        tie.flags &= ~(unsigned)READERS_FLAGS;
        primary_tie_list(txn, &tie); /* primary_tie_remove expects a listed tie too. */
        if (fits) {
            primary_tie_put(update, tie);
            primary_instance_update(update, tie.node, tie.service_id);
        } else {
            primary_tie_remove(update, tie);
        }
    }
    store_visit_end(&visit);
}

static void rebuild_instances(struct primary_update *update)
{
    struct catalog_service service;
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, update->txn, STORE_SERVICE, SLICE_EMPTY);
    while (store_visit_next(&visit, &key, &value) &&
           store_require(update->txn, catalog_service_decode(value, &service))) {
        if (primary_concerns(&service)) {
            primary_instance_update_key(update, key);
        }
    }
    store_visit_end(&visit);
}

void primary_rebuild(const struct primary_write *write)
{
    struct store_txn *txn = write->txn;
    struct primary_update update = {.write = write, .txn = txn};

    store_note(txn, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    if (!primary_is_on(txn)) {
        store_table_clear(txn, STORE_PRIMARY);
        return;
    }
    store_index_set(txn, PRIMARY_INDEX, write->index);
    delete_derived_records(txn);
    rebuild_member_keys(txn);
    rebuild_ties(&update);
    rebuild_instances(&update);
    primary_update_finish(&update);
    readers_rebuild(write);
}

/* Removes the ties one by one, so that each change is published. */
static void remove_ties(const struct primary_write *write)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    struct store_visit visit;
    struct primary_tie tie;
    struct slice key, value;

    store_visit_begin(&visit, write->txn, STORE_PRIMARY, slice_from(&tie_prefix, 1));
    while (store_visit_next(&visit, &key, &value) &&
           store_require(write->txn, primary_tie_decode(value, &tie))) {
        primary_tie_remove(&update, tie);
    }
    store_visit_end(&visit);
    primary_update_finish(&update);
}

void primary_switch(const struct primary_write *write, bool on)
{
    if (primary_is_on(write->txn) == on) {
        return;
    }
    if (on) {
        store_put(write->txn, STORE_SETTING, PRIMARY_SETTING, SLICE_EMPTY);
    } else {
        remove_ties(write);
        store_delete(write->txn, STORE_SETTING, PRIMARY_SETTING);
        readers_rebuild(write);
    }
    primary_rebuild(write);
}

bool primary_record_valid(struct slice key, struct slice value)
{
    struct primary_tie tie;
    struct primary_key own;

    if (key.size == 0) {
        return false;
    }
    if (readers_owns_record(key)) {
        return key.size <= sizeof(own.data); /* readers_rebuild replaces these records. */
    }
    switch (key.data[0]) {
    case PRIMARY_RECORD_TIE:
        return primary_tie_decode(value, &tie) &&
               slice_equal(key, primary_key_of_tie(&own, tie.node, tie.service_id));
    case PRIMARY_RECORD_REMEMBERED:
        return primary_remembered_valid(key, value);
    /* The values of the remaining records are never read. primary_rebuild replaces the lists and
     * the index, deletes the records of early failover, and a mark has no value. */
    case PRIMARY_RECORD_EARLY:
    case PRIMARY_RECORD_CLUSTER:
    case PRIMARY_RECORD_UNTRUSTED:
    case PRIMARY_RECORD_LOCAL:
    case PRIMARY_RECORD_MEMBER_KEY:
        return key.size <= sizeof(own.data);
    case PRIMARY_RECORD_MEMBER:
        return key.size <= 2 * sizeof(own.data);
    default:
        return false;
    }
}
