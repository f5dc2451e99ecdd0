/* Finds what keeps a working replica out of DNS, for readers now or as the next primary. Patroni
 * knows nothing of that, so it does not affect the answers of the prediction. */

#include <stdlib.h>

#include "kv/catalog/instance_view.h"
#include "kv/util/macros.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/primary/primary_check.h"
#include "server/state/readers/readers.h"

/* The IDs of an instance's failing checks. Each is empty if there is no such check. */
struct obstacles {
    struct slice any;
    struct slice lasting; /* A promotion would not make this check pass. */
};

struct lookups {
    struct patroni_cluster *cluster;
    struct slice services[2 * PATRONI_SERVICES_MAX]; /* those whose readers have been examined */
    size_t service_count;
    struct slice reader, reader_check; /* a replica that an empty name for readers omits, and why */
    /* For each possible successor: a check that would hide one of its instances, and whether it has
     * another instance that DNS would name. */
    struct slice checks[PATRONI_MEMBERS_MAX];
    bool named[PATRONI_MEMBERS_MAX];
    /* A possible successor without an instance of a service that a file defines for the holder. */
    struct slice unlisted, unlisted_service;
    size_t examined; /* the holder's instances for which that was examined */
};

static int check_compare(const void *a, const void *b)
{
    return slice_compare_nocase(((const struct catalog_check *)a)->id,
                                ((const struct catalog_check *)b)->id);
}

void patroni_checks_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id)
{
    *health = (struct catalog_health){0};
    catalog_health_begin(health, txn, node, service_id);
    if (health->checks.size > 0) {
        qsort(health->checks.data, health->checks.size / sizeof(struct catalog_check),
              sizeof(struct catalog_check), check_compare);
    }
}

static struct obstacles obstacles_find(const struct patroni_cluster *cluster,
                                       const struct primary_tie *tie,
                                       const struct patroni_member_facts *member)
{
    const bool only_passing = dns_peek_config(cluster->view->dns)->only_passing;
    const struct primary_endpoint api = primary_api_endpoint(cluster->txn, tie, member->key.text);
    bool follows_patroni = (tie->flags & PRIMARY_DECLARED) == 0;
    struct obstacles found = {SLICE_EMPTY, SLICE_EMPTY};
    struct slice other = SLICE_EMPTY;
    struct catalog_health checks;

    patroni_checks_begin(&checks, cluster->txn, tie->node, tie->service_id);
    for (const struct catalog_check *next; (next = catalog_health_next(&checks)) != NULL;) {
        const struct catalog_check check = *next;

        cluster->health->records++;
        /* The prediction has its own reasons for a failed node. */
        if (slice_equal(check.id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)) ||
            catalog_check_is_passing(&check) ||
            (!only_passing && !catalog_check_is_critical(&check))) {
            continue;
        }
        found.any = check.id;
        if (primary_check_is_of_api(&check, tie, &api, FEATURE_LEVEL_MAX) ||
            patroni_api_identity(check.output).scope.size > 0) {
            follows_patroni = true;
        } else if (check.service_id.size == 0 ||
                   slice_starts_with(check.id, PRIMARY_MAINTENANCE_PREFIX)) {
            found.lasting = check.id;
        } else {
            other = check.id;
        }
    }
    catalog_health_deinit(&checks);
    /* Unless Patroni decides the instance's role, another check must fail on every replica. */
    if (found.lasting.size == 0 && follows_patroni) {
        found.lasting = other;
    }
    return found;
}

/* --- the names for readers --- */

/* Returns the member behind an instance if it is a running replica that wants readers, or NULL. An
 * instance from a file belongs to the only member on its node. */
static const struct patroni_member_facts *reader_of(const struct patroni_cluster *cluster,
                                                    const struct catalog_service *service)
{
    const struct patroni_member_facts *found = NULL;
    struct slice name = service->id;
    const bool by_patroni =
        slice_take_prefix(&name, cluster->scope) && slice_take_prefix(&name, SLICE_LITERAL("/"));
    size_t count = 0;

    for (size_t i = 0; i < cluster->facts.count; i++) {
        const struct patroni_member_facts *member = &cluster->facts.reports[i];

        if (slice_equal_nocase(member->node, service->node) &&
            (!by_patroni || slice_equal(member->name, name))) {
            found = member;
            count++;
        }
    }
    if (count != 1 || slice_equal(found->name, cluster->holder) ||
        found->contact != PATRONI_RESPONDS || !patroni_report_replicates(&found->key) ||
        found->key.noloadbalance) {
        return NULL;
    }
    return found;
}

static bool has_tag(const struct catalog_service *service, struct slice wanted)
{
    struct slice tag;

    for (struct reader it = strings_begin(service->tags); strings_next(&it, &tag);) {
        if (slice_equal_nocase(tag, wanted)) {
            return true;
        }
    }
    return false;
}

static bool is_for_readers(const struct catalog_service *service)
{
    return has_tag(service, SLICE_LITERAL("replica")) ||
           readers_mode_of(service) != READERS_MODE_UNSET;
}

/* Examines an instance under a name for readers. Returns true if DNS answers with it. */
static bool lookups_add_reader(struct lookups *lookups, const struct catalog_service *service)
{
    const struct patroni_cluster *cluster = lookups->cluster;
    const struct patroni_member_facts *member = reader_of(cluster, service);
    const struct primary_tie untied = {.node = service->node, .service_id = service->id};

    if (dns_peek_instance(cluster->view->dns, cluster->txn, service) != DNS_OFFER_NOTHING) {
        lookups->reader = SLICE_EMPTY;
        return true;
    }
    if (member == NULL) {
        return false;
    }
    const struct slice check = obstacles_find(cluster, &untied, member).any;

    if (check.size > 0) {
        lookups->reader = member->name;
        lookups->reader_check = SLICE_EMPTY;
        if (patroni_may(cluster->view, RESOURCE_NODE, service->node) &&
            patroni_may(cluster->view, RESOURCE_SERVICE, service->name)) {
            lookups->reader_check = check;
        }
    }
    return false;
}

/* Examines the readers of a service, unless an empty name has already been found. */
static void lookups_add_service(struct lookups *lookups, struct slice name)
{
    struct catalog_service service;
    struct catalog_scan scan;
    bool listed = false;

    for (size_t i = 0; i < lookups->service_count; i++) {
        if (slice_equal_nocase(lookups->services[i], name)) {
            return;
        }
    }
    if (lookups->reader.size > 0 || lookups->service_count == ARRAY_COUNT(lookups->services)) {
        return;
    }
    lookups->services[lookups->service_count++] = name;
    patroni_depend(lookups->cluster->view, name);
    catalog_instances_begin(&scan, lookups->cluster->txn, name);
    for (int i = 0; i < PATRONI_RECORDS_MAX && !listed; i++) {
        lookups->cluster->health->records++;
        if (!catalog_instances_next(&scan, &service, NULL)) {
            break;
        }
        if (is_for_readers(&service)) {
            listed = lookups_add_reader(lookups, &service);
        }
    }
    catalog_scan_end(&scan);
}

/* --- the primary's name --- */

/* Returns true if each lookup of the primary that finds the instance `holder` would find `other`
 * after the promotion of `member`. It need not be tied, because DNS then follows its checks. */
static bool instance_succeeds(const struct patroni_cluster *cluster,
                              const struct catalog_service *holder,
                              const struct catalog_service *other,
                              const struct patroni_member_facts *member)
{
    struct primary_tie tie;
    struct slice tag;
    const bool tied = primary_tie_find(cluster->txn, other->node, other->id, &tie) &&
                      slice_equal(tie.leader_key, cluster->leader_key) &&
                      slice_equal(tie.member, member->name);

    if (tied && (tie.flags & PRIMARY_DECLARED) == 0) {
        return true; /* Patroni gives its own instance the tags of the new role. */
    }
    for (struct reader it = strings_begin(holder->tags); strings_next(&it, &tag);) {
        if (instance_is_leader_tag(tag) && !has_tag(other, tag)) {
            return false;
        }
    }
    return tied || (slice_equal_nocase(other->node, member->node) && !is_for_readers(other));
}

static bool member_has_instance(const struct patroni_cluster *cluster,
                                const struct catalog_service *holder,
                                const struct patroni_member_facts *member)
{
    struct catalog_service other;
    struct catalog_scan scan;
    bool has = false;

    catalog_instances_begin(&scan, cluster->txn, holder->name);
    for (int i = 0; !has && catalog_instances_next(&scan, &other, NULL); i++) {
        cluster->health->records++;
        /* An instance that was not examined may be the member's. */
        has = i == PRIMARY_CLUSTER_TIES_MAX || instance_succeeds(cluster, holder, &other, member);
    }
    catalog_scan_end(&scan);
    return has;
}

/* Looks for a successor that lacks the service of the holder's declared `tie`. A missing
 * registration of Patroni has a warning of its own. */
static void lookups_find_unlisted(struct lookups *lookups, const struct primary_tie *tie)
{
    const struct patroni_cluster *cluster = lookups->cluster;
    struct catalog_service holder;

    patroni_depend(cluster->view, tie->service);
    if (!catalog_service_find(cluster->txn, tie->node, tie->service_id, &holder)) {
        return;
    }
    for (size_t i = 0; i < cluster->facts.count && lookups->unlisted.size == 0; i++) {
        const struct patroni_member_facts *member = &cluster->facts.reports[i];

        if (cluster->prediction.could_win[i] && !member_has_instance(cluster, &holder, member)) {
            lookups->unlisted = member->name;
            lookups->unlisted_service = holder.name;
        }
    }
}

static void lookups_add_tie(struct lookups *lookups, const struct primary_tie *tie)
{
    const struct patroni_cluster *cluster = lookups->cluster;

    if ((tie->flags & (PRIMARY_LIVE | PRIMARY_OUTDATED)) != PRIMARY_LIVE) {
        return;
    }
    lookups_add_service(lookups, tie->service);
    if ((tie->flags & PRIMARY_DECLARED) != 0 && slice_equal(tie->member, cluster->holder) &&
        lookups->examined++ < PATRONI_SERVICES_MAX) {
        lookups_find_unlisted(lookups, tie);
    }
    for (size_t i = 0; i < cluster->facts.count; i++) {
        const struct patroni_member_facts *member = &cluster->facts.reports[i];

        if (cluster->prediction.could_win[i] && slice_equal(member->name, tie->member)) {
            lookups->checks[i] = obstacles_find(cluster, tie, member).lasting;
            lookups->named[i] |= lookups->checks[i].size == 0;
        }
    }
}

static void lookups_read(struct lookups *lookups)
{
    const struct patroni_cluster *cluster = lookups->cluster;
    struct primary_scan ties;
    struct readers_scan readers;
    struct primary_tie tie;

    primary_scan_cluster(&ties, cluster->txn, cluster->leader_key);
    while (primary_scan_next(&ties, &tie)) {
        lookups_add_tie(lookups, &tie);
    }
    primary_scan_end(&ties);
    readers_scan_begin(&readers, cluster->txn, cluster->leader_key);
    while (readers_scan_next(&readers, &tie)) {
        lookups_add_service(lookups, tie.service);
    }
    readers_scan_end(&readers);
}

/* Warns about `member`, which is empty for none. Checks also fail for a few seconds after a
 * switchover or an agent's restart, so the state must last. */
static void cluster_warn(struct patroni_cluster *cluster, enum predict_reason reason,
                         enum patroni_state state, struct slice member)
{
    cluster->prediction.member[reason] = member;
    cluster->prediction.applies[reason] =
        patroni_state_lasts(cluster, state, member.size > 0, PATRONI_OUTAGE_MS);
}

void patroni_lookups_evaluate(struct patroni_cluster *cluster)
{
    struct lookups lookups = {.cluster = cluster};
    struct slice successor = SLICE_EMPTY;

    if (cluster->held && !cluster->facts.hidden && !cluster->facts.outdated) {
        lookups_read(&lookups);
    }
    for (size_t i = 0; i < cluster->facts.count && successor.size == 0; i++) {
        if (lookups.checks[i].size > 0 && !lookups.named[i]) {
            successor = cluster->facts.reports[i].name;
            cluster->successor_check = journal_cut(lookups.checks[i]);
        }
    }
    cluster->reader_check = journal_cut(lookups.reader_check);
    cluster->successor_service = lookups.unlisted_service;
    if (lookups.unlisted.size > 0) {
        cluster_warn(cluster, PREDICT_SUCCESSOR_UNLISTED, PATRONI_STATE_HIDDEN_SUCCESSOR,
                     lookups.unlisted);
    } else {
        cluster_warn(cluster, PREDICT_SUCCESSOR_NOT_IN_DNS, PATRONI_STATE_HIDDEN_SUCCESSOR,
                     successor);
    }
    cluster_warn(cluster, PREDICT_READERS_NOT_IN_DNS, PATRONI_STATE_NO_READERS, lookups.reader);
}
