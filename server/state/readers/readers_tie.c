/* Ties each instance of a service that has opted in to the Patroni member that responds to its
 * check. The servers decide this themselves, so it works with every kind of agent. */

#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/node_members.h"
#include "server/state/readers/readers_internal.h"
#include "server/state/tables/feature_level.h"

/* --- records --- */

void readers_tie_put(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key;
    struct buffer bytes = {0};
    const struct slice at =
        primary_key_of_instance(&key, PRIMARY_RECORD_READER, tie->node, tie->service_id);

    readers_tie_encode(&bytes, tie);
    store_put_buffer(txn, STORE_PRIMARY, at, &bytes);
}

/* Copies `*tie` into `bytes`, so that its slices stay valid across writes. Returns store_ok. */
static bool tie_detach(struct store_txn *txn, struct primary_tie *tie, struct buffer *bytes)
{
    readers_tie_encode(bytes, tie);
    return store_require(txn, readers_tie_decode(store_bytes(txn, bytes), tie));
}

static bool tie_has_member(const struct primary_tie *tie)
{
    return tie->leader_key.size > 0;
}

/* Returns the number of keys that start with `prefix`. */
static size_t records_count(struct store_txn *txn, struct slice prefix)
{
    struct store_scan scan;
    struct slice key, value;
    size_t count = 0;

    store_scan_begin(&scan, txn, STORE_PRIMARY, prefix);
    while (store_scan_next(&scan, &key, &value)) {
        count++;
    }
    store_scan_end(&scan);
    return count;
}

static bool node_is_full(struct store_txn *txn, struct slice node)
{
    struct primary_key key;
    const struct slice ties =
        primary_key_of_instance(&key, PRIMARY_RECORD_READER, node, SLICE_EMPTY);

    return records_count(txn, ties) >= READERS_NODE_TIES_MAX;
}

static bool cluster_is_full(struct store_txn *txn, struct slice leader_key)
{
    struct primary_key key;
    const struct slice ties = primary_key_of_cluster(&key, PRIMARY_RECORD_READERS, leader_key);

    return records_count(txn, ties) >= READERS_CLUSTER_TIES_MAX;
}

/* Has the cluster's omissions and its status evaluated again. */
static void cluster_touch(struct primary_update *update, struct slice leader_key)
{
    primary_update_cluster_later(update, leader_key, SLICE_EMPTY);
    store_note(update->txn, STORE_TOPIC_PATRONI, leader_key);
}

/* Removes a stored tie, which must not borrow from the store. */
static void tie_remove(struct primary_update *update, const struct primary_tie *tie)
{
    struct store_txn *txn = update->txn;
    struct primary_key key;
    const struct slice at =
        primary_key_of_instance(&key, PRIMARY_RECORD_READER, tie->node, tie->service_id);

    store_require(txn, store_delete(txn, STORE_PRIMARY, at));
    if (!tie_has_member(tie)) {
        return;
    }
    const struct slice listed = primary_key_listed(&key, PRIMARY_RECORD_READERS, tie);

    store_require(txn, store_delete(txn, STORE_PRIMARY, listed));
    cluster_touch(update, tie->leader_key);
    if (tie_is(tie, PRIMARY_NO_READERS)) {
        readers_announce(update, tie, NULL);
    }
}

/* Stores a new tie, which must not borrow from the store. A node's limit drops it, and a cluster's
 * limit leaves it without a member. */
static void tie_add(struct primary_update *update, struct primary_tie tie)
{
    struct store_txn *txn = update->txn;
    struct primary_key key, value;

    if (node_is_full(txn, tie.node)) {
        return;
    }
    if (tie_has_member(&tie) && !cluster_is_full(txn, tie.leader_key)) {
        store_put(txn, STORE_PRIMARY, primary_key_listed(&key, PRIMARY_RECORD_READERS, &tie),
                  primary_key_of_instance(&value, PRIMARY_RECORD_READER, tie.node, tie.service_id));
        cluster_touch(update, tie.leader_key);
    } else {
        tie.leader_key = tie.member = SLICE_EMPTY;
    }
    readers_tie_put(txn, &tie);
}

/* --- finding an instance's member --- */

/* Returns who has responded to the instance's checks. The scope is empty if no Patroni has. */
static struct patroni_identity sender_of(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_identity sender = {.scope = SLICE_EMPTY, .name = SLICE_EMPTY};
    struct catalog_subset checks;
    struct catalog_check check;

    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (sender.scope.size == 0 && catalog_subset_next(&checks, &check)) {
        sender = patroni_api_identity(check.output);
    }
    catalog_subset_end(&checks);
    return sender;
}

/* Returns true if the member is the sender, and its token may write the cluster's service. */
static bool member_has_sent(struct store_txn *txn, const struct node_member *member,
                            const struct patroni_identity *sender)
{
    struct patroni_key key;
    struct slice prefix;

    return patroni_leader_key(member->leader_key, &prefix) &&
           patroni_identity_compare(sender, member->scope, member->name) == PATRONI_MATCH_SAME &&
           primary_member_is_trusted(txn, patroni_key(&key, prefix, PATRONI_MEMBERS, member->name));
}

/* Returns the members of a node, which borrow from the update. They are the same for all of the
 * node's instances, because an update writes no key. */
static struct slice members_of(struct primary_update *update, struct slice node)
{
    const bool first = memo_is_first(&update->memo, update->txn, MEMO_MEMBERS, node);
    struct buffer *members = memo_find(&update->memo, MEMO_MEMBERS, node);

    if (first) {
        node_members_list_names(update->txn, node, members);
    }
    return members != NULL ? buffer_slice(members) : SLICE_EMPTY;
}

/* Sets the leader key and the member of `tie`, which has those of the stored tie. They may then
 * borrow from the update. A tie outlasts the member key and a silent Patroni. */
static void tie_choose_member(struct primary_update *update, struct primary_tie *tie)
{
    struct store_txn *txn = update->txn;
    const struct patroni_identity sender = sender_of(txn, tie);
    struct node_member member;
    struct slice prefix;
    size_t count = 0;

    if (sender.scope.size == 0) {
        return;
    }
    for (struct reader it = reader_from(members_of(update, tie->node));
         node_members_next(&it, &member);) {
        if (member_has_sent(txn, &member, &sender)) {
            tie->leader_key = member.leader_key;
            tie->member = member.name;
            count++;
        }
    }
    if (count > 1 || !patroni_leader_key(tie->leader_key, &prefix) ||
        patroni_identity_compare(&sender, prefix, tie->member) == PATRONI_MATCH_DIFFERENT) {
        tie->leader_key = tie->member = SLICE_EMPTY;
    }
}

/* The update of one instance's tie. instance_update frees the buffers. */
struct retie {
    bool stored, wanted;
    struct primary_tie before, after;
    struct buffer before_bytes, after_bytes;
};

static void retie_read(struct primary_update *update, struct slice node, struct slice service_id,
                       struct retie *retie)
{
    struct store_txn *txn = update->txn;
    struct catalog_service service;

    retie->stored = readers_tie_find(txn, node, service_id, &retie->before) &&
                    tie_detach(txn, &retie->before, &retie->before_bytes);
    if (!catalog_service_find(txn, node, service_id, &service) ||
        readers_mode_of(&service) == READERS_MODE_UNSET) {
        return;
    }
    retie->after = (struct primary_tie){.node = service.node,
                                        .service_id = service.id,
                                        .service = service.name,
                                        .leader_key = SLICE_EMPTY,
                                        .member = SLICE_EMPTY};
    if (retie->stored) {
        retie->after.leader_key = retie->before.leader_key;
        retie->after.member = retie->before.member;
    }
    tie_choose_member(update, &retie->after);
    retie->wanted = tie_detach(txn, &retie->after, &retie->after_bytes);
}

static bool tie_continues(const struct primary_tie *before, const struct primary_tie *after)
{
    return slice_equal(before->leader_key, after->leader_key) &&
           slice_equal(before->member, after->member) &&
           slice_equal(before->service, after->service);
}

static void retie_store(struct primary_update *update, const struct retie *retie)
{
    if (retie->stored && retie->wanted && tie_continues(&retie->before, &retie->after)) {
        /* The instance's checks or its mode may have changed. The status reads those too. */
        if (tie_has_member(&retie->before)) {
            cluster_touch(update, retie->before.leader_key);
        }
        return;
    }
    if (retie->stored) {
        tie_remove(update, &retie->before);
    }
    if (retie->wanted) {
        tie_add(update, retie->after);
    }
}

/* Creates, updates or removes an instance's tie. `key` is the instance's key in STORE_SERVICE, and
 * must not borrow from the store. */
static void instance_update(struct primary_update *update, struct slice key)
{
    struct retie retie = {.stored = false};
    struct slice node, service_id;

    if (!store_require(update->txn, primary_instance_split(key, &node, &service_id))) {
        return;
    }
    retie_read(update, node, service_id, &retie);
    retie_store(update, &retie);
    buffer_deinit(&retie.before_bytes);
    buffer_deinit(&retie.after_bytes);
}

/* --- following a command --- */

/* Updates the readers' ties on a node. With `only_unknown`, it skips those that have a member. */
static void node_update(struct primary_update *update, struct slice node, bool only_unknown)
{
    struct primary_key prefix;
    struct store_visit visit;
    struct primary_tie tie;
    struct slice key, value;

    store_visit_begin(&visit, update->txn, STORE_PRIMARY,
                      primary_key_of_instance(&prefix, PRIMARY_RECORD_READER, node, SLICE_EMPTY));
    while (store_visit_next(&visit, &key, &value) &&
           store_require(update->txn, readers_tie_decode(value, &tie))) {
        if (!only_unknown || !tie_has_member(&tie)) {
            instance_update(update, slice_from(key.data + 1, key.size - 1));
        }
    }
    store_visit_end(&visit);
}

/* A check decides which instances can take readers, and its output says who has responded. */
static void follow_checks(struct primary_update *update, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_node(&scan, update->txn, node);
    while (primary_scan_next(&scan, &tie)) {
        if (tie_is(&tie, PRIMARY_REPLICA)) {
            primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
    }
    primary_scan_end(&scan);
    node_update(update, node, false);
}

static void follow_key(struct primary_update *update, struct slice key)
{
    struct primary_member member;
    struct slice prefix, suffix;

    if (patroni_leader_key(key, &prefix)) {
        primary_update_cluster_later(update, key, SLICE_EMPTY);
    }
    /* The members' keys, the history and the configuration show which timelines are abandoned. */
    if (feature_level_get(update->txn) >= FEATURE_LEVEL_1_4 &&
        patroni_own_key_split(key, &prefix, &suffix)) {
        primary_update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    /* A check can pass before its member has a key. */
    if (primary_is_member_key(key) && primary_member_find(update->txn, key, &member) &&
        (memo_is_first(&update->memo, update->txn, MEMO_READERS_UPDATED, member.node) ||
         feature_level_get(update->txn) < FEATURE_LEVEL_1_3)) {
        node_update(update, member.node, true);
    }
}

static bool readers_is_on(struct store_txn *txn)
{
    return feature_level_get(txn) >= FEATURE_LEVEL_0_9 && primary_is_on(txn);
}

void readers_update(const struct primary_write *write, struct slice changes)
{
    struct primary_update update = {.write = write, .txn = write->txn};
    enum store_topic topic;
    struct slice key;

    if (!readers_is_on(write->txn)) {
        return;
    }
    for (struct reader it = reader_from(changes); store_changes_next(&it, &topic, &key);) {
        if (key.size == 0) {
            continue;
        }
        if (topic == STORE_TOPIC_TIE) {
            instance_update(&update, key);
        } else if (topic == STORE_TOPIC_CHECK) {
            follow_checks(&update, key);
        } else if (topic == STORE_TOPIC_PATRONI) {
            primary_update_cluster_later(&update, key, SLICE_EMPTY);
        } else if (topic == STORE_TOPIC_KV) {
            follow_key(&update, key);
        }
    }
    primary_update_finish_with(&update, readers_cluster_update);
}

/* --- all instances at once --- */

bool readers_owns_record(struct slice key)
{
    return key.size > 0 &&
           (key.data[0] == PRIMARY_RECORD_READER || key.data[0] == PRIMARY_RECORD_READERS ||
            key.data[0] == PRIMARY_RECORD_LAGGING);
}

/* The records may come from a backup, so nothing relies on their values. */
static void delete_records(const struct primary_update *update, enum primary_record kind)
{
    const char prefix = (char)kind;
    struct store_visit visit;
    struct primary_tie tie;
    struct slice key, value;

    store_visit_begin(&visit, update->txn, STORE_PRIMARY, slice_from(&prefix, 1));
    while (store_visit_next(&visit, &key, &value)) {
        if (kind == PRIMARY_RECORD_READER && readers_tie_decode(value, &tie) &&
            tie_is(&tie, PRIMARY_NO_READERS)) {
            readers_announce(update, &tie, NULL);
        }
        store_delete(update->txn, STORE_PRIMARY, key);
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
        if (readers_mode_of(&service) != READERS_MODE_UNSET) {
            instance_update(update, key);
        }
    }
    store_visit_end(&visit);
}

/* The keys still show which timelines are abandoned, also in a cluster without a reader's tie. */
static void rebuild_clusters(struct primary_update *update)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, update->txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    }
    primary_scan_end(&scan);
}

void readers_rebuild(const struct primary_write *write)
{
    struct primary_update update = {.write = write, .txn = write->txn};

    delete_records(&update, PRIMARY_RECORD_READER);
    delete_records(&update, PRIMARY_RECORD_READERS);
    delete_records(&update, PRIMARY_RECORD_LAGGING);
    if (readers_is_on(write->txn)) {
        rebuild_instances(&update);
        if (feature_level_get(write->txn) >= FEATURE_LEVEL_1_4) {
            rebuild_clusters(&update);
        }
    }
    primary_update_finish_with(&update, readers_cluster_update);
}
