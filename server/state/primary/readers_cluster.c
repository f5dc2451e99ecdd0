/* Reads the facts about the instances that serve a cluster's readers, and stores what readers_omits
 * makes of them. */

#include <assert.h>
#include <stdlib.h>

#include "kv/catalog/instance_view.h"
#include "server/state/primary/readers_internal.h"
#include "server/state/tables/catalog_write.h"

struct instance {
    struct primary_tie tie; /* It borrows from cluster.records. */
    bool opted_in;          /* The tie is a reader's tie. */
    bool serves;            /* The instance is under a name for readers. */
    bool counts;            /* It is its member's first passing instance under that name. */
    enum readers_reason reason;
    struct readers_facts facts;
};

struct cluster {
    const struct primary_update *update;
    struct store_txn *txn;
    /* For each instance, whether it has opted in (u8) and its encoded tie (string). */
    struct buffer records;
    struct instance *instances;
    size_t count;
    bool may_change; /* An instance has opted in or is omitted. */
    /* These borrow from the store, so they are valid until the first write. */
    struct slice list, holder;
};

/* --- reading --- */

static int visit_own_instances(struct store_txn *txn, struct slice leader_key,
                               readers_visit_each visit, void *context)
{
    struct primary_scan scan;
    struct primary_tie tie;
    int rc = primary_scan_cluster(&scan, txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        if ((tie.flags & PRIMARY_DECLARED) == 0) {
            rc = visit(context, &tie, false);
        }
    }
    primary_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int visit_listed_reader(struct store_txn *txn, struct slice key, readers_visit_each visit,
                               void *context)
{
    struct primary_tie tie;
    struct slice value;
    const int rc = store_get(txn, STORE_PRIMARY, key, &value);

    if (rc == STORE_ENOTFOUND || (rc == STORE_OK && !readers_tie_decode(value, &tie))) {
        return STORE_ECORRUPT;
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return visit(context, &tie, true);
}

int readers_visit(struct store_txn *txn, struct slice leader_key, readers_visit_each visit,
                  void *context)
{
    struct primary_key prefix;
    struct store_scan scan;
    struct slice key, value;
    int rc = visit_own_instances(txn, leader_key, visit, context);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = store_scan_begin(&scan, txn, STORE_PRIMARY,
                          primary_key_of_cluster(&prefix, PRIMARY_RECORD_READERS, leader_key));
    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        rc = visit_listed_reader(txn, value, visit, context);
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* A warning does not pass, because dns_config.only_passing and ?passing would drop the instance. */
static int readers_instance_passes(struct store_txn *txn, const struct primary_tie *tie,
                                   bool *passes)
{
    const struct catalog_service service = {.node = tie->node, .id = tie->service_id};
    const struct instance_view view = instance_view_of(tie->flags);
    struct catalog_scan scan;
    struct catalog_check check;
    int rc = catalog_checks_begin(&scan, txn, tie->node);

    if (rc != STORE_OK) {
        return rc;
    }
    *passes = true;
    while (*passes && (rc = catalog_checks_next(&scan, &check)) == STORE_OK) {
        *passes = catalog_check_is_passing(&check) || !catalog_check_concerns(&check, &service) ||
                  instance_view_ignores_check(&view, &check);
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

int readers_instance_serves(struct store_txn *txn, const struct primary_tie *tie, bool opted_in,
                            bool *serves)
{
    *serves = false;
    if (!opted_in && (tie->flags & PRIMARY_REPLICA) == 0) {
        return STORE_OK;
    }
    return readers_instance_passes(txn, tie, serves);
}

static int cluster_copy_tie(void *context, const struct primary_tie *tie, bool opted_in)
{
    struct cluster *cluster = context;

    buffer_put_u8(&cluster->records, opted_in);
    primary_tie_pack(&cluster->records, tie);
    cluster->count++;
    if (opted_in || (tie->flags & PRIMARY_LAGGING) != 0) {
        cluster->may_change = true;
    }
    if (cluster->records.failed) {
        return STORE_ENOMEM;
    }
    return STORE_OK;
}

/* Reads the facts that do not depend on other instances. */
static int instance_read_facts(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    struct readers_facts *facts = &instance->facts;
    struct catalog_service service;

    instance->reason = readers_lag_find(cluster->list, tie->member).reason;
    facts->level = readers_level_of(instance->reason);
    facts->holder = slice_equal(tie->member, cluster->holder);
    facts->mode = READERS_MODE_STALE;
    if (instance->opted_in) {
        const int rc = catalog_service_get(cluster->txn, tie->node, tie->service_id, &service);

        if (rc != STORE_OK) {
            return store_ignore_missing(rc);
        }
        facts->mode = readers_mode_of(&service);
    } else if ((tie->flags & PRIMARY_REPLICA) == 0 || facts->holder) {
        /* Patroni itself changes the tag of a replica that it promotes. */
        return STORE_OK;
    }
    instance->serves = true;
    return readers_instance_passes(cluster->txn, tie, &facts->passes);
}

static int cluster_read_instances(struct cluster *cluster)
{
    struct reader it = reader_from(buffer_slice(&cluster->records));

    cluster->instances = calloc(cluster->count, sizeof(*cluster->instances));
    if (cluster->instances == NULL) {
        return STORE_ENOMEM;
    }
    for (size_t i = 0; i < cluster->count; i++) {
        struct instance *instance = &cluster->instances[i];

        instance->opted_in = reader_u8(&it) == 1;
        if (!primary_tie_decode(reader_string(&it), &instance->tie)) {
            return STORE_ECORRUPT;
        }
        const int rc = instance_read_facts(cluster, instance);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    assert(reader_done(&it));
    return STORE_OK;
}

/* --- counting members --- */

/* Returns true if `other` passes its checks, and readers find it under the name of `instance`. */
static bool is_alternative(const struct instance *instance, const struct instance *other)
{
    return other->facts.passes && other->opted_in == instance->opted_in &&
           slice_equal_nocase(other->tie.service, instance->tie.service);
}

static bool is_first_of_member(const struct cluster *cluster, const struct instance *instance)
{
    for (const struct instance *other = cluster->instances; other < instance; other++) {
        if (is_alternative(instance, other) &&
            slice_equal(other->tie.member, instance->tie.member)) {
            return false;
        }
    }
    return true;
}

static void instance_count_members(const struct cluster *cluster, struct instance *instance)
{
    struct readers_facts *facts = &instance->facts;

    for (size_t i = 0; i < cluster->count; i++) {
        const struct instance *other = &cluster->instances[i];

        if (!is_alternative(instance, other)) {
            continue;
        }
        if (other->facts.holder) {
            facts->holder_serves |= other->facts.mode == READERS_MODE_PRIMARY;
        } else if (other->counts) {
            facts->current += other->facts.level == READERS_CURRENT;
            facts->behind += other->facts.level == READERS_BEHIND;
            facts->broken += other->facts.level == READERS_BROKEN;
        }
    }
}

/* --- storing --- */

int readers_announce(const struct primary_update *update, const struct primary_tie *tie,
                     const char *cause)
{
    struct journal_entry entry = {.kind = JOURNAL_READER_ADMITTED,
                                  .text = {[JOURNAL_KEY] = tie->leader_key,
                                           [JOURNAL_NODE] = tie->node,
                                           [JOURNAL_SERVICE] = tie->service,
                                           [JOURNAL_CHECK] = tie->service_id,
                                           [JOURNAL_STATUS] = tie->member}};

    if (cause != NULL) {
        entry.kind = JOURNAL_READER_OMITTED;
        entry.text[JOURNAL_DETAIL] = slice_from_text(cause);
    }
    journal_see(update->txn, &entry);
    if (update->write->report != NULL) {
        update->write->report(entry.kind, tie);
    }
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    return catalog_touch_instance(update->txn, update->write->index, tie->node, tie->service);
}

static int instance_store(const struct cluster *cluster, const struct instance *instance)
{
    const bool omitted = instance->serves && readers_omits(&instance->facts);
    struct primary_tie tie = instance->tie;
    unsigned flag = PRIMARY_LAGGING;
    int rc;

    if (instance->opted_in) {
        flag = PRIMARY_NO_READERS;
    }
    if (omitted == ((tie.flags & flag) != 0)) {
        return STORE_OK;
    }
    tie.flags ^= flag;
    if (instance->opted_in) {
        rc = readers_tie_put(cluster->txn, &tie);
    } else {
        rc = primary_tie_put(cluster->update, tie);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    if (!omitted) {
        return readers_announce(cluster->update, &tie, NULL);
    }
    if (instance->facts.holder) {
        return readers_announce(cluster->update, &tie, "primary");
    }
    return readers_announce(cluster->update, &tie, readers_reason_names[instance->reason]);
}

static int cluster_decide(struct cluster *cluster, struct slice leader_key)
{
    int rc = readers_holder_get(cluster->txn, leader_key, &cluster->holder);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = cluster_read_instances(cluster);
    for (size_t i = 0; rc == STORE_OK && i < cluster->count; i++) {
        cluster->instances[i].counts = is_first_of_member(cluster, &cluster->instances[i]);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster->count; i++) {
        instance_count_members(cluster, &cluster->instances[i]);
        rc = instance_store(cluster, &cluster->instances[i]);
    }
    return rc;
}

static int cluster_run(struct cluster *cluster, struct slice leader_key)
{
    struct primary_key key;
    int rc = readers_list_get(cluster->txn, leader_key, &cluster->list);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = readers_visit(cluster->txn, leader_key, cluster_copy_tie, cluster);
    if (rc != STORE_OK || (cluster->list.size == 0 && !cluster->may_change)) {
        return rc;
    }
    /* Nothing else would delete the list of a cluster that is gone. */
    if (cluster->count == 0) {
        return store_delete(cluster->txn, STORE_PRIMARY,
                            primary_key_of_cluster(&key, PRIMARY_RECORD_LAGGING, leader_key));
    }
    return cluster_decide(cluster, leader_key);
}

int readers_cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.update = update, .txn = update->txn};
    const int rc = cluster_run(&cluster, leader_key);

    free(cluster.instances);
    buffer_deinit(&cluster.records);
    return rc;
}
