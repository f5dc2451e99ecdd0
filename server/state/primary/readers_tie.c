/* Ties each instance of a service that has opted in to the Patroni member that responds to its
 * check. The servers decide this themselves, so it works with every kind of agent. */

#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/node_members.h"
#include "server/state/primary/readers_internal.h"
#include "server/state/tables/feature_level.h"

/* --- records --- */

int readers_tie_put(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key;
    struct buffer bytes = {0};
    const struct slice at =
        primary_key_of_instance(&key, PRIMARY_RECORD_READER, tie->node, tie->service_id);

    readers_tie_encode(&bytes, tie);
    return store_put_buffer(txn, STORE_PRIMARY, at, &bytes);
}

/* Copies `*tie` into `bytes`, so that its slices stay valid across writes. */
static int tie_detach(struct primary_tie *tie, struct buffer *bytes)
{
    readers_tie_encode(bytes, tie);
    if (bytes->failed) {
        return STORE_ENOMEM;
    }
    if (!readers_tie_decode(buffer_slice(bytes), tie)) {
        return STORE_ECORRUPT;
    }
    return STORE_OK;
}

/* Sets `*fits` if fewer than `count_max` keys start with `prefix`. */
static int records_fit(struct store_txn *txn, struct slice prefix, size_t count_max, bool *fits)
{
    struct store_scan scan;
    struct slice key, value;
    size_t count = 0;
    int rc = store_scan_begin(&scan, txn, STORE_PRIMARY, prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        count++;
    }
    store_scan_end(&scan);
    *fits = count < count_max;
    return store_ignore_missing(rc);
}

/* Removes a stored tie, which must not borrow from the store. */
static int tie_remove(struct primary_update *update, const struct primary_tie *tie)
{
    struct primary_key key;
    int rc = store_delete(
        update->txn, STORE_PRIMARY,
        primary_key_of_instance(&key, PRIMARY_RECORD_READER, tie->node, tie->service_id));

    if (rc != STORE_OK || tie->leader_key.size == 0) {
        return rc;
    }
    rc = store_delete(update->txn, STORE_PRIMARY,
                      primary_key_listed(&key, PRIMARY_RECORD_READERS, tie));
    if (rc != STORE_OK) {
        return rc;
    }
    primary_update_cluster_later(update, tie->leader_key, SLICE_EMPTY);
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    if ((tie->flags & PRIMARY_NO_READERS) != 0) {
        return readers_announce(update, tie, NULL);
    }
    return STORE_OK;
}

/* Stores a new tie, which must not borrow from the store. A node's limit drops it, and a cluster's
 * limit leaves it without a member. */
static int tie_add(struct primary_update *update, struct primary_tie tie)
{
    struct store_txn *txn = update->txn;
    struct primary_key key, value;
    bool fits;
    int rc = records_fit(
        txn, primary_key_of_instance(&key, PRIMARY_RECORD_READER, tie.node, SLICE_EMPTY),
        READERS_NODE_TIES_MAX, &fits);

    if (rc != STORE_OK || !fits) {
        return rc;
    }
    rc = records_fit(txn, primary_key_of_cluster(&key, PRIMARY_RECORD_READERS, tie.leader_key),
                     READERS_CLUSTER_TIES_MAX, &fits);
    if (rc != STORE_OK) {
        return rc;
    }
    if (!fits || tie.leader_key.size == 0) {
        tie.leader_key = tie.member = SLICE_EMPTY;
        return readers_tie_put(txn, &tie);
    }
    rc =
        store_put(txn, STORE_PRIMARY, primary_key_listed(&key, PRIMARY_RECORD_READERS, &tie),
                  primary_key_of_instance(&value, PRIMARY_RECORD_READER, tie.node, tie.service_id));
    if (rc != STORE_OK) {
        return rc;
    }
    primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    store_note(txn, STORE_TOPIC_PATRONI, tie.leader_key);
    return readers_tie_put(txn, &tie);
}

/* --- finding an instance's member --- */

/* Reads who has responded to the instance's checks. The scope is empty if no Patroni has. */
static int sender_read(struct store_txn *txn, const struct primary_tie *tie,
                       struct patroni_identity *sender)
{
    struct catalog_scan scan;
    struct catalog_check check;
    int rc = catalog_checks_begin(&scan, txn, tie->node);

    *sender = (struct patroni_identity){.scope = SLICE_EMPTY, .name = SLICE_EMPTY};
    if (rc != STORE_OK) {
        return rc;
    }
    while (sender->scope.size == 0 && (rc = catalog_checks_next(&scan, &check)) == STORE_OK) {
        if (slice_equal_nocase(check.service_id, tie->service_id)) {
            *sender = patroni_api_identity(check.output);
        }
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Sets `*sent` if the member is the sender, and its token may write the cluster's service. */
static int member_has_sent(struct store_txn *txn, const struct node_member *member,
                           const struct patroni_identity *sender, bool *sent)
{
    struct patroni_key key;
    struct slice prefix;

    *sent = false;
    if (!patroni_leader_key(member->leader_key, &prefix) ||
        patroni_identity_compare(sender, member->scope, member->name) != PATRONI_MATCH_SAME) {
        return STORE_OK;
    }
    return primary_member_is_trusted(txn, patroni_key(&key, prefix, PATRONI_MEMBERS, member->name),
                                     sent);
}

/* Sets the leader key and the member of `tie`, which has those of the stored tie. They may then
 * borrow from `members`. A tie outlasts the member key and a silent Patroni. */
static int tie_choose_member(struct store_txn *txn, struct buffer *members, struct primary_tie *tie)
{
    struct patroni_identity sender;
    struct node_member member;
    struct slice prefix;
    size_t count = 0;
    int rc = sender_read(txn, tie, &sender);

    if (rc != STORE_OK || sender.scope.size == 0) {
        return rc;
    }
    rc = node_members_list(txn, tie->node, members);
    for (struct reader it = reader_from(buffer_slice(members));
         rc == STORE_OK && node_members_next(&it, &member);) {
        bool sent;

        rc = member_has_sent(txn, &member, &sender, &sent);
        if (rc == STORE_OK && sent) {
            tie->leader_key = member.leader_key;
            tie->member = member.name;
            count++;
        }
    }
    if (count > 1 || !patroni_leader_key(tie->leader_key, &prefix) ||
        patroni_identity_compare(&sender, prefix, tie->member) == PATRONI_MATCH_DIFFERENT) {
        tie->leader_key = tie->member = SLICE_EMPTY;
    }
    return rc;
}

/* The update of one instance's tie. instance_update frees the buffers. */
struct retie {
    bool stored, wanted;
    struct primary_tie before, after;
    struct buffer before_bytes, after_bytes, members;
};

static int retie_read(struct store_txn *txn, struct slice node, struct slice service_id,
                      struct retie *retie)
{
    struct catalog_service service;
    int rc = readers_tie_get(txn, node, service_id, &retie->before);

    retie->stored = rc == STORE_OK;
    retie->after = (struct primary_tie){.leader_key = SLICE_EMPTY, .member = SLICE_EMPTY};
    if (retie->stored) {
        rc = tie_detach(&retie->before, &retie->before_bytes);
        retie->after.leader_key = retie->before.leader_key;
        retie->after.member = retie->before.member;
    }
    if (store_ignore_missing(rc) != STORE_OK) {
        return rc;
    }
    rc = catalog_service_get(txn, node, service_id, &service);
    if (rc != STORE_OK || readers_mode_of(&service) == READERS_MODE_UNSET) {
        return store_ignore_missing(rc);
    }
    retie->wanted = true;
    retie->after.node = service.node;
    retie->after.service_id = service.id;
    retie->after.service = service.name;
    rc = tie_choose_member(txn, &retie->members, &retie->after);
    if (rc != STORE_OK) {
        return rc;
    }
    return tie_detach(&retie->after, &retie->after_bytes);
}

static int retie_store(struct primary_update *update, const struct retie *retie)
{
    const struct primary_tie *before = &retie->before, *after = &retie->after;

    if (retie->stored && retie->wanted && slice_equal(before->leader_key, after->leader_key) &&
        slice_equal(before->member, after->member) &&
        slice_equal(before->service, after->service)) {
        /* The instance's checks or its mode may have changed. The status reads those too. */
        if (before->leader_key.size > 0) {
            primary_update_cluster_later(update, before->leader_key, SLICE_EMPTY);
            store_note(update->txn, STORE_TOPIC_PATRONI, before->leader_key);
        }
        return STORE_OK;
    }
    if (retie->stored) {
        const int rc = tie_remove(update, before);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    if (retie->wanted) {
        return tie_add(update, *after);
    }
    return STORE_OK;
}

/* Creates, updates or removes an instance's tie. `key` is the instance's key in STORE_SERVICE, and
 * must not borrow from the store. */
static int instance_update(struct primary_update *update, struct slice key)
{
    const size_t size = strnlen(key.data, key.size);
    struct retie retie = {.stored = false};

    if (size == key.size) {
        return STORE_ECORRUPT;
    }
    int rc = retie_read(update->txn, slice_from(key.data, size),
                        slice_from(key.data + size + 1, key.size - size - 1), &retie);

    if (rc == STORE_OK) {
        rc = retie_store(update, &retie);
    }
    buffer_deinit(&retie.before_bytes);
    buffer_deinit(&retie.after_bytes);
    buffer_deinit(&retie.members);
    return rc;
}

/* --- following a command --- */

static int visit_update(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    (void)txn;
    (void)value;
    return instance_update(context, slice_from(key.data + 1, key.size - 1));
}

/* Like visit_update, but skips an instance whose member is known. */
static int visit_untied(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct primary_tie tie;

    if (!readers_tie_decode(value, &tie)) {
        return STORE_ECORRUPT;
    }
    if (tie.leader_key.size > 0) {
        return STORE_OK;
    }
    return visit_update(txn, key, value, context);
}

static int visit_node(struct primary_update *update, struct slice node, store_visit_each visit)
{
    struct primary_key key;

    return store_visit(update->txn, STORE_PRIMARY,
                       primary_key_of_instance(&key, PRIMARY_RECORD_READER, node, SLICE_EMPTY),
                       visit, update);
}

/* A check decides which instances can take readers, and its output says who has responded. */
static int follow_checks(struct primary_update *update, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;
    int rc = primary_scan_node(&scan, update->txn, node);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        if ((tie.flags & PRIMARY_REPLICA) != 0) {
            primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
    }
    primary_scan_end(&scan);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    return visit_node(update, node, visit_update);
}

/* A check can pass before its member has a key. */
static int follow_member_key(struct primary_update *update, struct slice key)
{
    struct primary_member member;
    const int rc = primary_member_get(update, key, &member);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    return visit_node(update, member.node, visit_untied);
}

static int follow_change(struct primary_update *update, enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (key.size == 0) {
        return STORE_OK;
    }
    if (topic == STORE_TOPIC_TIE) {
        return instance_update(update, key);
    }
    if (topic == STORE_TOPIC_CHECK) {
        return follow_checks(update, key);
    }
    if (topic == STORE_TOPIC_PATRONI ||
        (topic == STORE_TOPIC_KV && patroni_leader_key(key, &prefix))) {
        primary_update_cluster_later(update, key, SLICE_EMPTY);
    }
    if (topic == STORE_TOPIC_KV && primary_is_member_key(key)) {
        return follow_member_key(update, key);
    }
    return STORE_OK;
}

static int readers_is_on(struct store_txn *txn, bool *on)
{
    enum feature_level level;
    const int rc = feature_level_get(txn, &level);

    *on = false;
    if (rc != STORE_OK || level < FEATURE_LEVEL_0_9) {
        return rc;
    }
    return primary_is_on(txn, on);
}

int readers_update(const struct primary_write *write, struct slice changes)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    struct reader it = reader_from(changes);
    enum store_topic topic;
    struct slice key;
    bool on;
    int rc = readers_is_on(write->txn, &on);

    while (rc == STORE_OK && on && store_changes_next(&it, &topic, &key)) {
        rc = follow_change(&update, topic, key);
    }
    return primary_update_finish_with(&update, rc, readers_cluster_update);
}

/* --- all instances at once --- */

bool readers_owns_record(struct slice key)
{
    return key.size > 0 &&
           (key.data[0] == PRIMARY_RECORD_READER || key.data[0] == PRIMARY_RECORD_READERS ||
            key.data[0] == PRIMARY_RECORD_LAGGING);
}

/* The records may come from a backup, so nothing relies on their values. */
static int visit_delete(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct primary_tie tie;

    if (key.data[0] == PRIMARY_RECORD_READER && readers_tie_decode(value, &tie) &&
        (tie.flags & PRIMARY_NO_READERS) != 0) {
        const int rc = readers_announce(context, &tie, NULL);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    return store_delete(txn, STORE_PRIMARY, key);
}

static int visit_service(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct catalog_service service;

    (void)txn;
    if (!catalog_service_decode(value, &service)) {
        return STORE_ECORRUPT;
    }
    if (readers_mode_of(&service) == READERS_MODE_UNSET) {
        return STORE_OK;
    }
    return instance_update(context, key);
}

int readers_rebuild(const struct primary_write *write)
{
    static const char kinds[] = {PRIMARY_RECORD_READER, PRIMARY_RECORD_READERS,
                                 PRIMARY_RECORD_LAGGING};
    struct primary_update update = {.write = write, .txn = write->txn};
    bool on;
    int rc = readers_is_on(write->txn, &on);

    for (size_t i = 0; rc == STORE_OK && i < sizeof(kinds); i++) {
        rc =
            store_visit(write->txn, STORE_PRIMARY, slice_from(&kinds[i], 1), visit_delete, &update);
    }
    if (rc == STORE_OK && on) {
        rc = store_visit(write->txn, STORE_SERVICE, SLICE_EMPTY, visit_service, &update);
    }
    return primary_update_finish_with(&update, rc, readers_cluster_update);
}
