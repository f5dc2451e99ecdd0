/* Decides which service instances of a Patroni cluster may be listed as the primary. To do so, it
 * stores a "tie" for each instance: a record that links the instance to its cluster's leader key.
 *
 * An update has two steps. The first creates or removes the tie of each instance that a command
 * affected, and collects the leader keys involved. The second recomputes the flags of all ties to
 * each of those keys. Both steps run after the command, so that they never see half of its
 * effect. */

#include "server/state/primary_write.h"

#include "server/state/patroni.h"
#include "server/state/primary_internal.h"

/* --- following a command --- */

void primary_note_instance(struct store_txn *txn, const struct catalog_service *service)
{
    struct catalog_key key;

    if (primary_concerns(service) && catalog_key_begin(&key, service->node) &&
        catalog_key_add(&key, service->id)) {
        store_note(txn, STORE_TOPIC_TIE, catalog_key_slice(&key));
    }
}

static int follow_member_key(struct primary_update *update, struct slice key)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct slice prefix = SLICE_EMPTY, name;
    struct primary_tie tie;
    struct primary_member member;
    int rc = primary_forget_untrusted(update->txn, key);

    while (patroni_member_key_next(key, &prefix, &name)) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    rc = rc != STORE_OK ? rc : primary_member_get(update->txn, key, &member);
    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    const struct slice service_id = primary_member_service_id(&member, id);

    /* Patroni rewrites its member key every few seconds. If the member's service instance is
     * already tied to this cluster through a locked member key, skip primary_instance_update, which
     * would search all sessions of the node again. */
    rc = primary_tie_get(update->txn, member.node, service_id, &tie);
    if (rc == STORE_OK && (tie.flags & PRIMARY_LIVE) != 0 &&
        patroni_leader_key(tie.leader_key, &prefix) && slice_equal(prefix, member.prefix)) {
        return STORE_OK;
    }
    return unless_missing(rc) != STORE_OK
               ? rc
               : primary_instance_update(update, member.node, service_id);
}

/* Updates the ties on a node after the node's record or its checks have changed. The record matters
 * because instances may use the node's address. The checks matter because PRIMARY_KEPT lasts only
 * while serfHealth is critical. */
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
        } else if ((tie.flags & PRIMARY_KEPT) != 0) {
            primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
    }
    primary_scan_end(&scan);
    rc = ids.failed ? STORE_ENOMEM : unless_missing(rc);
    for (struct reader it = reader_from(buffer_slice(&ids)); rc == STORE_OK && !reader_done(&it);) {
        rc = primary_instance_update(update, node, reader_string(&it));
    }
    buffer_deinit(&ids);
    return rc;
}

static int follow_change(struct primary_update *update, enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_TIE) {
        return primary_instance_update_key(update, key);
    }
    if (topic != STORE_TOPIC_KV) {
        return follow_node(update, topic, key);
    }
    if (patroni_leader_key(key, &prefix)) {
        primary_update_cluster_later(update, key, SLICE_EMPTY);
    }
    return primary_is_member_key(key) ? follow_member_key(update, key) : STORE_OK;
}

static bool change_matters(enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_KV) {
        return key.size <= PRIMARY_KEY_BYTES_MAX &&
               (patroni_leader_key(key, &prefix) || primary_is_member_key(key));
    }
    return topic == STORE_TOPIC_TIE || topic == STORE_TOPIC_NODE || topic == STORE_TOPIC_CHECK;
}

int primary_follow(const struct primary_write *write, size_t mark)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    /* A copy of the transaction's relevant changes, because updating the ties appends to the
     * original list. */
    struct buffer changes = {0};
    enum store_topic topic;
    struct slice key;
    bool on = false;

    if (write->txn->changes.failed) {
        return STORE_ENOMEM;
    }
    for (struct reader it = store_changes_since(write->txn, mark);
         store_changes_next(&it, &topic, &key);) {
        if (change_matters(topic, key)) {
            buffer_put_u8(&changes, (uint8_t)topic);
            buffer_put_string(&changes, key);
        }
    }
    if (changes.size == 0 && !changes.failed) {
        return STORE_OK;
    }
    int rc = changes.failed ? STORE_ENOMEM : primary_is_on(write->txn, &on);

    for (struct reader it = reader_from(buffer_slice(&changes));
         rc == STORE_OK && on && store_changes_next(&it, &topic, &key);) {
        rc = follow_change(&update, topic, key);
    }
    buffer_deinit(&changes);
    return primary_update_finish(&update, rc);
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
    return primary_tie_decode(value, &tie) ? primary_tie_remove(context, tie) : STORE_ECORRUPT;
}

/* Handles one tie that was restored from a backup. Adds it to the list of ties of its leader key,
 * and then updates or removes it to match the restored service instance. */
static int visit_restored(struct store_txn *txn, struct slice key, struct slice value,
                          void *context)
{
    struct primary_tie tie;

    (void)key;
    if (!primary_tie_decode(value, &tie)) {
        return STORE_ECORRUPT;
    }
    /* PRIMARY_KEPT means that the session was still being renewed when the backup was taken, which
     * says nothing about the present. */
    tie.flags &= ~(unsigned)PRIMARY_KEPT;
    int rc = primary_tie_list(txn, &tie);

    rc = rc != STORE_OK ? rc : primary_tie_put(context, tie);
    return rc != STORE_OK ? rc : primary_instance_update(context, tie.node, tie.service_id);
}

static int visit_instance(struct store_txn *txn, struct slice key, struct slice value,
                          void *context)
{
    struct catalog_service service;

    (void)txn;
    if (!catalog_service_decode(value, &service)) {
        return STORE_ECORRUPT;
    }
    return primary_concerns(&service) ? primary_instance_update_key(context, key) : STORE_OK;
}

int primary_rebuild(const struct primary_write *write)
{
    static const char clusters = PRIMARY_RECORD_CLUSTER, ties = PRIMARY_RECORD_TIE;
    struct primary_update update = {.write = write, .txn = write->txn};
    struct store_txn *txn = write->txn;
    bool on;
    int rc = primary_is_on(txn, &on);

    if (rc != STORE_OK || !on) {
        return rc != STORE_OK ? rc : store_table_clear(txn, STORE_PRIMARY);
    }
    rc = store_index_set(txn, PRIMARY_INDEX, write->index);
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&clusters, 1), visit_delete, NULL);
    }
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&ties, 1), visit_restored, &update);
    }
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_SERVICE, SLICE_EMPTY, visit_instance, &update);
    }
    return primary_update_finish(&update, rc);
}

int primary_switch(const struct primary_write *write, bool on)
{
    static const char ties = PRIMARY_RECORD_TIE;
    struct primary_update update = {.write = write, .txn = write->txn};
    struct store_txn *txn = write->txn;
    bool was_on;
    int rc = primary_is_on(txn, &was_on);

    if (rc != STORE_OK || on == was_on) {
        return rc;
    }
    if (on) {
        rc = store_put(txn, STORE_SETTING, PRIMARY_SETTING, SLICE_EMPTY);
    } else {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&ties, 1), visit_untie, &update);
        rc = primary_update_finish(&update, rc);
        rc = rc != STORE_OK ? rc : store_delete(txn, STORE_SETTING, PRIMARY_SETTING);
    }
    return rc != STORE_OK ? rc : primary_rebuild(write);
}

bool primary_record_valid(struct slice key, struct slice value)
{
    struct primary_tie tie;
    struct primary_key own;

    if (key.size == 0 || key.size > sizeof(own.data)) {
        return false;
    }
    if (key.data[0] != PRIMARY_RECORD_TIE) {
        /* The other two kinds of record need no further validation. primary_rebuild replaces the
         * per-cluster lists of ties, and the value of a mark for an untrusted key is never read. */
        return key.data[0] == PRIMARY_RECORD_CLUSTER || key.data[0] == PRIMARY_RECORD_UNTRUSTED;
    }
    return primary_tie_decode(value, &tie) &&
           slice_equal(key, primary_key_of_tie(&own, tie.node, tie.service_id));
}
