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
#include "server/state/primary/readers_internal.h"
#include "server/state/tables/feature_level.h"

/* --- following a command --- */

/* Updates an instance that a member key with this `prefix` may describe. Patroni rewrites that key
 * every few seconds, so an instance that is already tied through it is skipped. */
static int follow_copy(struct primary_update *update, struct slice prefix, struct slice node,
                       struct slice service_id)
{
    struct primary_tie tie;
    struct slice tied_prefix;
    const int rc = primary_tie_get(update->txn, node, service_id, &tie);

    if (rc == STORE_OK && (tie.flags & PRIMARY_LIVE) != 0 &&
        patroni_leader_key(tie.leader_key, &tied_prefix) && slice_equal(tied_prefix, prefix)) {
        return STORE_OK;
    }
    if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
        return rc;
    }
    return primary_instance_update(update, node, service_id);
}

static int follow_member_key(struct primary_update *update, struct slice key)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct slice prefix = SLICE_EMPTY, name;
    struct buffer nodes = {0}, service = {0};
    struct primary_member member;

    for (size_t i = 0; i < PRIMARY_SPLITS_MAX && patroni_member_key_next(key, &prefix, &name);
         i++) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    int rc = primary_member_get(update, key, &member);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    const struct slice service_id = primary_member_service_id(&member, id);

    buffer_put_string(&nodes, member.node);
    patroni_service_name(&service, member.scope);
    if (nodes.failed || service.failed) {
        rc = STORE_ENOMEM;
    } else {
        rc = primary_instance_copies(update->txn, buffer_slice(&service), service_id, &nodes);
    }
    for (struct reader it = reader_from(buffer_slice(&nodes));
         rc == STORE_OK && !reader_done(&it);) {
        rc = follow_copy(update, member.prefix, reader_string(&it), service_id);
    }
    buffer_deinit(&service);
    buffer_deinit(&nodes);
    return rc;
}

/* Updates the ties on a node after the node's record or its serfHealth check has changed. The
 * record matters because instances may use the node's address. */
static int follow_node(struct primary_update *update, enum store_topic topic, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct buffer ids = {0};
    int rc = primary_scan_node(&scan, update->txn, node);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        if (topic == STORE_TOPIC_NODE) {
            buffer_put_string(&ids, tie.service_id);
        } else {
            primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
    }
    primary_scan_end(&scan);
    rc = store_ignore_missing(rc);
    if (ids.failed) {
        rc = STORE_ENOMEM;
    }
    for (struct reader it = reader_from(buffer_slice(&ids)); rc == STORE_OK && !reader_done(&it);) {
        rc = primary_instance_update(update, node, reader_string(&it));
    }
    buffer_deinit(&ids);
    return rc;
}

/* Follows a change in STORE_TOPIC_TIE_HEALTH. An instance's own check matters because a healthy
 * instance replaces a moved one. */
static int follow_health(struct primary_update *update, struct slice key)
{
    const char *nul = memchr(key.data, '\0', key.size);
    struct primary_tie tie;

    if (nul == NULL) {
        return follow_node(update, STORE_TOPIC_TIE_HEALTH, key);
    }
    const size_t size = (size_t)(nul - key.data);
    const int rc = primary_tie_get(update->txn, slice_from(key.data, size),
                                   slice_from(nul + 1, key.size - size - 1), &tie);

    if (rc == STORE_OK) {
        primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    }
    return store_ignore_missing(rc);
}

/* Follows a change of a cluster's configuration, which can begin or end a pause. */
static int follow_config(struct primary_update *update, struct slice prefix)
{
    enum feature_level level;
    const int rc = feature_level_get(update->txn, &level);

    if (rc == STORE_OK && level >= FEATURE_LEVEL_0_9) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    return rc;
}

static int follow_change(struct primary_update *update, enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_TIE) {
        return primary_instance_update_key(update, key);
    }
    if (topic == STORE_TOPIC_TIE_HEALTH) {
        return follow_health(update, key);
    }
    if (topic == STORE_TOPIC_NODE) {
        return follow_node(update, topic, key);
    }
    if (topic != STORE_TOPIC_KV) {
        return STORE_OK;
    }
    if (patroni_leader_key(key, &prefix)) {
        primary_update_cluster_later(update, key, SLICE_EMPTY);
    }
    if (primary_is_member_key(key)) {
        const int rc = follow_member_key(update, key);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    if (slice_take_suffix(&key, PATRONI_CONFIG)) {
        return follow_config(update, key);
    }
    return STORE_OK;
}

static bool change_matters(enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_KV) {
        return key.size <= PRIMARY_KEY_BYTES_MAX &&
               (patroni_leader_key(key, &prefix) || primary_is_member_key(key) ||
                slice_take_suffix(&key, PATRONI_CONFIG));
    }
    return topic == STORE_TOPIC_TIE || topic == STORE_TOPIC_TIE_HEALTH ||
           topic == STORE_TOPIC_NODE || topic == STORE_TOPIC_CHECK || topic == STORE_TOPIC_PATRONI;
}

/* Appends to `changes` the relevant changes since `*mark`, and moves the mark behind them. A copy
 * is needed because updating the ties appends to the transaction's list. */
static int changes_collect(const struct store_txn *txn, size_t *mark, struct buffer *changes)
{
    enum store_topic topic;
    struct slice key;

    if (txn->changes.failed) {
        return STORE_ENOMEM;
    }
    for (struct reader it = store_changes_since(txn, *mark);
         store_changes_next(&it, &topic, &key);) {
        if (change_matters(topic, key)) {
            buffer_put_u8(changes, (uint8_t)topic);
            buffer_put_string(changes, key);
        }
    }
    *mark = txn->changes.size;
    return changes->failed ? STORE_ENOMEM : STORE_OK;
}

/* The first step: updates the ties of the affected instances, and collects their clusters. */
static int follow_changes(struct primary_update *update, struct slice changes)
{
    enum store_topic topic;
    struct slice key;

    /* Update the index of member keys first, because the instances are looked up in it. */
    for (struct reader it = reader_from(changes); store_changes_next(&it, &topic, &key);) {
        if (topic != STORE_TOPIC_KV || !primary_is_member_key(key)) {
            continue;
        }
        const int rc = primary_member_update(update, key);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    for (struct reader it = reader_from(changes); store_changes_next(&it, &topic, &key);) {
        const int rc = follow_change(update, topic, key);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    return STORE_OK;
}

/* The rule for readers comes second, because it reads the flags of the primary's ties. It therefore
 * also follows the changes of those ties. */
static int follow_if_on(const struct primary_write *write, size_t mark, struct buffer *changes)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    bool on;
    int rc = primary_is_on(write->txn, &on);

    if (rc != STORE_OK || !on) {
        return rc;
    }
    rc = primary_update_finish(&update, follow_changes(&update, buffer_slice(changes)));
    if (rc == STORE_OK) {
        rc = changes_collect(write->txn, &mark, changes);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return readers_update(write, buffer_slice(changes));
}

int primary_follow(const struct primary_write *write, size_t mark)
{
    struct buffer changes = {0};
    int rc = changes_collect(write->txn, &mark, &changes);

    if (rc == STORE_OK && changes.size > 0) {
        rc = follow_if_on(write, mark, &changes);
    }
    buffer_deinit(&changes);
    return rc;
}

/* --- all ties at once --- */

static int visit_delete(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    (void)value;
    (void)context;
    return store_delete(txn, STORE_PRIMARY, key);
}

static int visit_untie(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct primary_tie tie;

    (void)txn;
    (void)key;
    if (!primary_tie_decode(value, &tie)) {
        return STORE_ECORRUPT;
    }
    return primary_tie_remove(context, tie);
}

static int visit_member_key(struct store_txn *txn, struct slice key, struct slice value,
                            void *context)
{
    (void)txn;
    (void)value;
    if (key.size < UUID_BYTES) {
        return STORE_ECORRUPT;
    }
    const struct slice locked = slice_from(key.data + UUID_BYTES, key.size - UUID_BYTES);

    if (!primary_is_member_key(locked)) {
        return STORE_OK;
    }
    return primary_member_update(context, locked);
}

/* Handles one stored tie. Adds it to the list of ties of its leader key, and then updates or
 * removes it to match the service instance. */
static int visit_tie(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct primary_update *update = context;
    struct primary_tie tie;
    bool fits;

    (void)key;
    if (!primary_tie_decode(value, &tie)) {
        return STORE_ECORRUPT;
    }
    /* In a backup, these flags mean that the session was still being renewed when the backup was
     * taken, which says nothing about the present. */
    tie.flags &= ~(unsigned)(PRIMARY_KEPT | PRIMARY_RENEWED);
    tie.flags &= ~(unsigned)PRIMARY_LAGGING; /* readers_rebuild forgets the lagging replicas. */
    int rc = primary_instance_fits(txn, &tie, &fits);

    if (rc != STORE_OK) {
        return rc;
    }
    /* primary_tie_remove expects a listed tie too. */
    rc = primary_tie_list(txn, &tie);
    if (rc != STORE_OK) {
        return rc;
    }
    if (!fits) {
        return primary_tie_remove(update, tie);
    }
    rc = primary_tie_put(update, tie);
    if (rc != STORE_OK) {
        return rc;
    }
    return primary_instance_update(update, tie.node, tie.service_id);
}

static int visit_instance(struct store_txn *txn, struct slice key, struct slice value,
                          void *context)
{
    struct catalog_service service;

    (void)txn;
    if (!catalog_service_decode(value, &service)) {
        return STORE_ECORRUPT;
    }
    if (!primary_concerns(&service)) {
        return STORE_OK;
    }
    return primary_instance_update_key(context, key);
}

static int visit_records(struct primary_update *update, enum primary_record record,
                         store_visit_each visit)
{
    const char prefix = (char)record;

    return store_visit(update->txn, STORE_PRIMARY, slice_from(&prefix, 1), visit, update);
}

/* The first step for all instances: replaces the derived records, and collects the clusters. */
static int rebuild_instances(struct primary_update *update)
{
    static const enum primary_record derived[] = {PRIMARY_RECORD_CLUSTER, PRIMARY_RECORD_MEMBER,
                                                  PRIMARY_RECORD_MEMBER_KEY, PRIMARY_RECORD_EARLY};
    int rc;

    for (size_t i = 0; i < ARRAY_COUNT(derived); i++) {
        rc = visit_records(update, derived[i], visit_delete);
        if (rc != STORE_OK) {
            return rc;
        }
    }
    rc = store_visit(update->txn, STORE_SESSION_KEY, SLICE_EMPTY, visit_member_key, update);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = visit_records(update, PRIMARY_RECORD_TIE, visit_tie);
    if (rc != STORE_OK) {
        return rc;
    }
    return store_visit(update->txn, STORE_SERVICE, SLICE_EMPTY, visit_instance, update);
}

int primary_rebuild(const struct primary_write *write)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    bool on;
    int rc = primary_is_on(write->txn, &on);

    if (rc != STORE_OK) {
        return rc;
    }
    store_note(write->txn, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    if (!on) {
        return store_table_clear(write->txn, STORE_PRIMARY);
    }
    rc = store_index_set(write->txn, PRIMARY_INDEX, write->index);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = primary_update_finish(&update, rebuild_instances(&update));
    if (rc != STORE_OK) {
        return rc;
    }
    return readers_rebuild(write);
}

/* Removes the ties one by one, so that each change is published. */
static int switch_off(const struct primary_write *write)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    int rc =
        primary_update_finish(&update, visit_records(&update, PRIMARY_RECORD_TIE, visit_untie));

    if (rc != STORE_OK) {
        return rc;
    }
    rc = store_delete(write->txn, STORE_SETTING, PRIMARY_SETTING);
    if (rc != STORE_OK) {
        return rc;
    }
    return readers_rebuild(write);
}

int primary_switch(const struct primary_write *write, bool on)
{
    bool was_on;
    int rc = primary_is_on(write->txn, &was_on);

    if (rc != STORE_OK || on == was_on) {
        return rc;
    }
    if (on) {
        rc = store_put(write->txn, STORE_SETTING, PRIMARY_SETTING, SLICE_EMPTY);
    } else {
        rc = switch_off(write);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return primary_rebuild(write);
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
