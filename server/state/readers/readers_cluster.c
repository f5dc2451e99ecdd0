/* Reads the facts about the instances that serve a cluster's readers, and stores what readers_omits
 * makes of them. */

#include <stdlib.h>

#include "kv/catalog/instance_view.h"
#include "server/state/readers/readers_internal.h"
#include "server/state/readers/readers_timeline.h"
#include "server/state/tables/catalog_write.h"
#include "server/state/tables/feature_level.h"

struct instance {
    struct primary_tie tie; /* It borrows from cluster.records. */
    bool opted_in;          /* The tie is a reader's tie. */
    bool serves;            /* The instance is under a name for readers. */
    bool counts;            /* It is its member's first passing instance under that name. */
    bool abandoned;         /* No name may lead to it, so it counts as failing its checks. */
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
    /* An instance has opted in or is omitted, or the site's level omits abandoned timelines. */
    bool may_change;
    /* These borrow from the store, so they are valid until the first write. */
    struct slice list, holder;
    struct readers_lineage lineage;
};

/* --- reading --- */

void readers_scan_begin(struct readers_scan *scan, struct store_txn *txn, struct slice leader_key)
{
    scan->txn = txn;
    scan->leader_key = leader_key;
    scan->opted_in = false;
    primary_scan_cluster(&scan->ties, txn, leader_key);
}

bool readers_scan_next(struct readers_scan *scan, struct primary_tie *out)
{
    struct primary_scan *ties = &scan->ties;
    struct slice key, listed, value;

    if (!scan->opted_in) {
        while (primary_scan_next(ties, out)) {
            if (!tie_is(out, PRIMARY_DECLARED)) {
                return true;
            }
        }
        primary_scan_end(ties);
        store_scan_begin(
            &ties->scan, scan->txn, STORE_PRIMARY,
            primary_key_of_cluster(&ties->prefix, PRIMARY_RECORD_READERS, scan->leader_key));
        scan->opted_in = true;
    }
    return store_scan_next(&ties->scan, &key, &listed) &&
           store_require(scan->txn, store_find(scan->txn, STORE_PRIMARY, listed, &value)) &&
           store_require(scan->txn, readers_tie_decode(value, out));
}

void readers_scan_end(struct readers_scan *scan)
{
    primary_scan_end(&scan->ties);
}

/* A warning does not pass, because dns_config.only_passing and ?passing would drop the instance. */
static bool check_passes(const struct instance_view *view, const struct catalog_check *check)
{
    return catalog_check_is_passing(check) || instance_view_ignores_check(view, check);
}

static bool instance_passes(struct store_txn *txn, const struct primary_tie *tie)
{
    const struct instance_view view = instance_view_of(tie->flags);
    struct catalog_subset checks;
    struct catalog_check check;
    bool passes = catalog_tally(txn, tie->node, CATALOG_TALLY_FAILING) == 0;

    /* The tally leaves out the only node-level check that a view can ignore. */
    if (passes &&
        catalog_check_find(txn, tie->node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) &&
        check.service_id.size == 0) {
        passes = check_passes(&view, &check);
    }
    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (passes && catalog_subset_next(&checks, &check)) {
        passes = check_passes(&view, &check);
    }
    catalog_subset_end(&checks);
    return passes;
}

bool readers_instance_serves(struct store_txn *txn, const struct primary_tie *tie, bool opted_in)
{
    return (opted_in || tie_is(tie, PRIMARY_REPLICA)) && instance_passes(txn, tie);
}

/* Copies the ties to cluster->records, and counts them. */
static void cluster_copy_ties(struct cluster *cluster, struct slice leader_key)
{
    struct readers_scan scan;
    struct primary_tie tie;

    readers_scan_begin(&scan, cluster->txn, leader_key);
    while (readers_scan_next(&scan, &tie)) {
        buffer_put_u8(&cluster->records, scan.opted_in);
        primary_tie_pack(cluster->txn, &cluster->records, &tie);
        cluster->count++;
        if (scan.opted_in || tie_is(&tie, PRIMARY_LAGGING)) {
            cluster->may_change = true;
        }
    }
    readers_scan_end(&scan);
}

/* Reads the facts that do not depend on other instances. */
static void instance_read_facts(const struct cluster *cluster, struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    struct readers_facts *facts = &instance->facts;
    struct catalog_service service;

    instance->reason = readers_lag_find(cluster->list, tie->member).reason;
    facts->holder = slice_equal(tie->member, cluster->holder);
    facts->mode = READERS_MODE_STALE;
    if (!instance->opted_in) {
        /* Patroni itself changes the tag of a replica that it promotes. */
        instance->serves = tie_is(tie, PRIMARY_REPLICA) && !facts->holder;
    } else if (catalog_service_find(cluster->txn, tie->node, tie->service_id, &service)) {
        instance->serves = true;
        facts->mode = readers_mode_of(&service);
    }
    /* The list would come a second or two late for a replica that returns. */
    if (instance->serves &&
        readers_branch_of(cluster->txn, &cluster->lineage, tie) == READERS_BRANCH_ABANDONED) {
        instance->reason = READERS_REASON_ABANDONED;
    }
    instance->abandoned =
        instance->serves && !facts->holder && instance->reason == READERS_REASON_ABANDONED;
    facts->level = readers_level_of(instance->reason);
    facts->passes = instance->serves && !instance->abandoned && instance_passes(cluster->txn, tie);
}

/* Fills cluster->instances from cluster->records. Returns store_ok. */
static bool cluster_read_instances(struct cluster *cluster)
{
    struct store_txn *txn = cluster->txn;
    struct reader it = reader_from(buffer_slice(&cluster->records));

    cluster->instances = calloc(cluster->count, sizeof(*cluster->instances));
    if (!store_require_memory(txn, cluster->instances != NULL)) {
        return false;
    }
    for (size_t i = 0; i < cluster->count; i++) {
        struct instance *instance = &cluster->instances[i];

        instance->opted_in = reader_u8(&it) == 1;
        if (store_require(txn, primary_tie_unpack(txn, &it, &instance->tie))) {
            instance_read_facts(cluster, instance);
        }
    }
    return store_ok(txn);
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

void readers_announce(const struct primary_update *update, const struct primary_tie *tie,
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
    primary_log(update->write, entry.kind, tie);
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    catalog_touch_instance(update->txn, update->write->index, tie->node, tie->service);
}

/* Returns those of READERS_FLAGS that the instance should have. */
static unsigned instance_flags(const struct instance *instance)
{
    if (!instance->abandoned && !(instance->serves && readers_omits(&instance->facts))) {
        return 0;
    }
    if (instance->opted_in) {
        return PRIMARY_NO_READERS;
    }
    /* A late replica only loses its tag, and so stays under the name without one. */
    return instance->abandoned ? READERS_FLAGS : PRIMARY_LAGGING;
}

static void instance_store(const struct cluster *cluster, const struct instance *instance)
{
    const unsigned flags = instance_flags(instance);
    struct primary_tie tie = instance->tie;

    if ((tie.flags & READERS_FLAGS) == flags) {
        return;
    }
    tie.flags = (tie.flags & ~(unsigned)READERS_FLAGS) | flags;
    if (instance->opted_in) {
        readers_tie_put(cluster->txn, &tie);
    } else {
        primary_tie_put(cluster->update, tie);
    }
    if (flags == 0) {
        readers_announce(cluster->update, &tie, NULL);
    } else if (instance->facts.holder) {
        readers_announce(cluster->update, &tie, "primary");
    } else {
        readers_announce(cluster->update, &tie, readers_reason_names[instance->reason]);
    }
}

static void cluster_decide(struct cluster *cluster, struct slice leader_key)
{
    cluster->holder = readers_holder_get(cluster->txn, leader_key);
    cluster->lineage = readers_lineage_read(cluster->txn, leader_key, cluster->holder);
    if (!cluster_read_instances(cluster)) {
        return;
    }
    for (size_t i = 0; i < cluster->count; i++) {
        cluster->instances[i].counts = is_first_of_member(cluster, &cluster->instances[i]);
    }
    for (size_t i = 0; i < cluster->count; i++) {
        instance_count_members(cluster, &cluster->instances[i]);
        instance_store(cluster, &cluster->instances[i]);
    }
}

void readers_cluster_update(const struct primary_update *update, struct slice leader_key)
{
    struct cluster cluster = {.update = update, .txn = update->txn};
    struct primary_key key;

    cluster.list = readers_list_get(cluster.txn, leader_key);
    cluster.may_change = feature_level_get(cluster.txn) >= FEATURE_LEVEL_1_4;
    cluster_copy_ties(&cluster, leader_key);
    if (cluster.count == 0 && cluster.list.size > 0) {
        /* Nothing else would delete the list of a cluster that is gone. */
        store_delete(cluster.txn, STORE_PRIMARY,
                     primary_key_of_cluster(&key, PRIMARY_RECORD_LAGGING, leader_key));
    } else if (cluster.count > 0 && (cluster.list.size > 0 || cluster.may_change)) {
        cluster_decide(&cluster, leader_key);
    }
    free(cluster.instances);
    buffer_deinit(&cluster.records);
}
