/* Tells a command whether its change would harm a running Patroni cluster. These endpoints change
 * nothing, and the others accept the change whatever they say.
 *
 * A response has the list "Harms", and "Unchecked" with the reason if that list may be incomplete.
 * Neither depends on the state of a cluster that the caller may not see. A caller that may not
 * make the change is denied, or gets an empty list. */

#include "server/api/v1/harm.h"

#include "kv/catalog/instance_view.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/patroni/patroni_report.h"
#include "server/state/primary/claim.h"

enum {
    /* A member's key ends with its session, so a longer search only passes keys written by hand. */
    MEMBER_KEYS_MAX = 64,
    PREFIX_KEYS_MAX = 128,    /* keys that are examined for a prefix within one cluster */
    HARMS_MAX = 16,           /* A response names no more than this. */
    UNTIED_SEARCHES_MAX = 16, /* Each reads a record of every cluster. */
};

static const char hidden_key[] = "the token may not read the cluster's leader key";

/* --- A cluster's facts --- */

static struct patroni_report report_of(struct slice value)
{
    return patroni_report_parse(patroni_head(value));
}

static bool some_member_runs(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key bytes;
    struct kv_scan scan;
    struct kv_entry entry;
    const struct slice members = patroni_key(&bytes, prefix, PATRONI_MEMBERS, SLICE_EMPTY);
    bool runs = false;

    if (members.size == 0) {
        return false;
    }
    kv_scan_begin(&scan, txn, members);
    for (int i = 0; !runs && i < MEMBER_KEYS_MAX && kv_scan_next(&scan, &entry); i++) {
        runs = !uuid_is_zero(&entry.session) && report_of(entry.value).state == PATRONI_PG_RUNNING;
    }
    kv_scan_end(&scan);
    return runs;
}

bool harm_target_read(const struct http_request *request, struct store_txn *txn,
                      struct slice prefix, struct harm_target *out)
{
    struct patroni_lock lock = {.holder = SLICE_EMPTY};

    out->leader_key = patroni_key(&out->bytes, prefix, PATRONI_LEADER, SLICE_EMPTY);
    out->visible = caller_may(&request->caller, RESOURCE_KEY, out->leader_key, ACCESS_READ);
    out->cluster = (struct harm_cluster){0};
    out->holder = SLICE_EMPTY;
    const bool locked = out->leader_key.size > 0 && patroni_lock_find(txn, out->leader_key, &lock);

    /* Other programs also elect their leader with a key such as service/NAME/leader. An undo must
     * also know a cluster that a restore has brought back, and of which no member has reported. */
    if (!lock.own_session && !patroni_search_is_cluster(txn, out->leader_key, &(size_t){0}) &&
        !(http_has_param(request, "undo") && journal_cluster_exists(txn, prefix))) {
        return false;
    }
    if (out->visible) {
        out->cluster.locked = locked;
        out->cluster.member_runs = !locked && some_member_runs(txn, prefix);
        out->holder = lock.holder.size <= PRIMARY_ID_BYTES_MAX ? lock.holder : SLICE_EMPTY;
    }
    return true;
}

static void harm_put(struct buffer *out, const struct harm_target *target, const struct harm *harm)
{
    const struct slice holder = target->holder.size > 0 ? target->holder : SLICE_LITERAL("");

    json_open(out, '{');
    json_member_string(out, "Cluster", patroni_name_of(target->leader_key));
    json_member_format(out, "Summary", "%s the primary%s%.*s%s", harm->before,
                       holder.size > 0 ? " " : "", (int)holder.size, holder.data, harm->after);
    buffer_append_char(out, '}');
}

void harm_put_effects(struct buffer *out, const struct http_request *request, struct store_txn *txn,
                      const struct harm_target *target, struct slice key, bool mild)
{
    struct harm_change change = {.action =
                                     http_has_param(request, "delete") ? HARM_DELETE : HARM_WRITE,
                                 .value = request->body};
    struct kv_entry old = {.value = SLICE_EMPTY};
    struct harm_effects effects;
    struct slice prefix;

    if (!patroni_key_split(key, &prefix, &change.suffix)) {
        return;
    }
    (void)kv_find(txn, key, &old);
    harm_effects_list(target->visible ? &target->cluster : HARM_MAY_RUN, &change, old.value,
                      target->visible ? patroni_holder_version(txn, prefix) : 0, &effects);
    for (size_t i = 0; i < effects.count && (mild || effects.count > effects.mild_count); i++) {
        harm_put(out, target, &effects.list[i]);
    }
}

bool harm_forbids_undo(struct store_txn *txn, struct slice key)
{
    /* The beginnings of the names of a cluster's keys. Its directory can have many other keys. */
    static const char *const starts[] = {"/config",     "/fail",   "/fence",    "/history",
                                         "/initialize", "/leader", "/members/", "/optime/",
                                         "/status",     "/sync"};
    struct patroni_key bytes;
    struct kv_scan scan;
    struct kv_entry entry;
    struct slice prefix;
    bool forbids = false;

    if (!harm_key_may_forbid_undo(key, &prefix)) {
        return false;
    }
    for (size_t i = 0; !forbids && i < ARRAY_COUNT(starts); i++) {
        kv_scan_begin(&scan, txn,
                      patroni_key(&bytes, prefix, slice_from_text(starts[i]), SLICE_EMPTY));
        for (int k = 0; !forbids && k < MEMBER_KEYS_MAX && kv_scan_next(&scan, &entry); k++) {
            forbids = harm_entry_forbids_undo(&entry, key);
        }
        kv_scan_end(&scan);
    }
    return forbids;
}

/* --- The response --- */

struct review {
    const struct http_request *request;
    struct store_txn *txn;
    struct buffer *out;
    size_t harms, searches;
    const char *unchecked, *refusal;
};

static struct review review_begin(const struct http_request *request, struct store_txn *txn,
                                  struct buffer *out)
{
    json_open(out, '{');
    json_member_open(out, "Harms", '[');
    return (struct review){.request = request, .txn = txn, .out = out};
}

static void review_end(const struct review *review)
{
    buffer_append_char(review->out, ']');
    if (review->unchecked != NULL) {
        json_member_text(review->out, "Unchecked", review->unchecked);
    }
    if (review->refusal != NULL) {
        json_member_text(review->out, "Refusal", review->refusal);
    }
    buffer_append_char(review->out, '}');
}

static bool review_may(const struct review *review, enum caller_resource resource,
                       struct slice name, enum caller_access access)
{
    return caller_may(&review->request->caller, resource, name, access);
}

static void review_change(struct review *review, const struct harm_target *target,
                          const struct harm_change *change)
{
    const struct harm *harm =
        harm_decide(target->visible ? &target->cluster : HARM_MAY_RUN, change);

    if (harm != NULL && !target->visible) {
        review->unchecked = hidden_key;
    } else if (harm != NULL && review->harms++ < HARMS_MAX) {
        harm_put(review->out, target, harm);
    }
}

/* --- Keys --- */

static void review_key(struct review *review, struct slice key, enum harm_action action)
{
    struct harm_change change = {.action = action, .value = review->request->body};
    struct harm_target target;
    struct slice prefix;

    if (patroni_key_split(key, &prefix, &change.suffix)) {
        (void)harm_target_read(review->request, review->txn, prefix, &target);
        review_change(review, &target, &change);
    }
}

/* Whole clusters are found without a pass over their keys, of which a prefix can have millions. */
static void review_prefix(struct review *review, struct slice prefix)
{
    struct primary_scan clusters;
    struct claim claim;
    struct kv_scan keys;
    struct kv_entry entry;

    claim_scan_begin(&clusters, review->txn, CLAIM_CLUSTER, SLICE_EMPTY);
    while (review->harms < HARMS_MAX && claim_scan_next(&clusters, &claim)) {
        struct harm_target target;
        const struct slice directory =
            patroni_key(&target.bytes, claim.prefix, SLICE_LITERAL("/"), SLICE_EMPTY);

        if (slice_starts_with(directory, prefix) &&
            harm_target_read(review->request, review->txn, claim.prefix, &target)) {
            review_change(review, &target, &(struct harm_change){.action = HARM_DELETE_ALL});
        }
    }
    primary_scan_end(&clusters);
    kv_scan_begin(&keys, review->txn, prefix);
    for (int i = 0; review->harms == 0 && i < PREFIX_KEYS_MAX && kv_scan_next(&keys, &entry); i++) {
        review_key(review, entry.key, HARM_DELETE);
    }
    kv_scan_end(&keys);
    if (claim_table_is_full(review->txn)) {
        review->unchecked = "the site has more clusters than the servers can list";
    }
}

static void review_undo(struct review *review, struct slice key)
{
    struct harm_target target;
    struct slice prefix;

    if (harm_forbids_undo(review->txn, key)) {
        review->refusal = HARM_NO_UNDO;
    } else if (patroni_key_split(key, &prefix, &(struct slice){0}) &&
               harm_target_read(review->request, review->txn, prefix, &target)) {
        harm_put_effects(review->out, review->request, review->txn, &target, key, false);
    }
}

static void keys_run(struct http_request *request, struct store_txn *txn,
                     struct http_read_result *result)
{
    const struct slice key = http_param_value(request, "key");
    struct review review = review_begin(request, txn, &result->body);

    if (http_has_param(request, "recurse")) {
        review_prefix(&review, key);
    } else if (http_has_param(request, "undo")) {
        review_undo(&review, key);
    } else {
        review_key(&review, key, http_has_param(request, "delete") ? HARM_DELETE : HARM_WRITE);
    }
    review_end(&review);
}

/* Reviews a write of the body to ?key, its deletion with ?delete, or that of all keys that begin
 * with it with ?recurse. ?undo says that the body is an earlier value. The response can then have a
 * "Refusal", which -force does not override. */
static void harm_keys(struct http_request *request)
{
    if (http_may(request, RESOURCE_KEY, http_param_value(request, "key"),
                 http_has_param(request, "recurse") ? ACCESS_WRITE_TREE : ACCESS_WRITE)) {
        http_read_start(request, &(struct http_read_spec){.run = keys_run});
    }
}

/* --- Service instances --- */

static bool has_leader_tag(const struct catalog_service *service)
{
    struct slice tag;

    for (struct reader it = strings_begin(service->tags); strings_next(&it, &tag);) {
        if (instance_is_leader_tag(tag)) {
            return true;
        }
    }
    return false;
}

static bool has_critical_check(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_scan scan;
    struct catalog_check check;
    bool critical = false;

    catalog_checks_begin(&scan, txn, tie->node);
    while (!critical && catalog_checks_next(&scan, &check)) {
        critical = catalog_check_is_critical(&check) &&
                   (check.service_id.size == 0 || slice_equal(check.service_id, tie->service_id));
    }
    catalog_scan_end(&scan);
    return critical;
}

/* Returns true if another instance keeps the name, as behind a load balancer, where several servers
 * can have registered the primary. One on the same node counts only if it is known to stay. */
static bool name_remains(const struct review *review, const struct harm_target *target,
                         const struct catalog_service *leaving)
{
    const bool others_stay = http_has_param(review->request, "alone");
    const bool tagged = has_leader_tag(leaving);
    struct primary_scan scan;
    struct primary_tie tie;
    bool remains = false;

    primary_scan_cluster(&scan, review->txn, target->leader_key);
    while (!remains && primary_scan_next(&scan, &tie)) {
        const bool stays = !slice_equal_nocase(tie.node, leaving->node) ||
                           (others_stay && !slice_equal_nocase(tie.service_id, leaving->id));

        remains = stays && (tie.flags & (PRIMARY_HOLDER | PRIMARY_OUTDATED)) == PRIMARY_HOLDER &&
                  (!tagged || (tie.flags & PRIMARY_TAGGED) != 0) &&
                  slice_equal_nocase(tie.service, leaving->name) &&
                  !has_critical_check(review->txn, &tie);
    }
    primary_scan_end(&scan);
    return remains;
}

/* Reviews the withdrawal of an instance that belongs to `member` of the cluster at `prefix`. */
static void review_member(struct review *review, const struct catalog_service *service,
                          const struct harm_target *target, struct slice prefix,
                          struct slice member)
{
    struct patroni_member found = {.value = SLICE_EMPTY};

    (void)patroni_member_find(review->txn, prefix, member, &found);
    const struct patroni_report report = report_of(found.value);
    /* In a pause, a primary keeps its name while the lock is free. */
    const bool leads = target->cluster.locked ? slice_equal(target->holder, member)
                                              : patroni_report_leads(&report);

    if (!target->visible || (leads && !name_remains(review, target, service))) {
        review_change(review, target, &(struct harm_change){.action = HARM_WITHDRAW});
    }
}

/* Returns true if an instance without a tie leads to the member with this claim. It must have the
 * member's host, and either its port or the name of its cluster. */
static bool instance_leads_to(struct store_txn *txn, const struct catalog_service *service,
                              const struct claim *claim)
{
    struct patroni_member report;
    struct slice host;
    uint32_t port;

    return slice_equal_nocase(claim->node, service->node) &&
           patroni_member_find(txn, claim->prefix, claim->member, &report) &&
           patroni_member_endpoint(report.value, &host, &port) &&
           (service->address.size == 0 || slice_equal_nocase(service->address, host)) &&
           (service->port == port || patroni_prefix_has_scope(claim->prefix, service->name));
}

/* A service in a file can give the primary's name without a tie, as with a script for its check. */
static void review_untied(struct review *review, const struct catalog_service *service)
{
    struct harm_target target;
    struct primary_scan scan;
    struct claim claim;

    /* To report a hidden cluster would reveal where its primary is, so the name alone decides. */
    const struct slice usual_key =
        patroni_key(&target.bytes, PATRONI_DEFAULT_NAMESPACE, service->name, PATRONI_LEADER);

    if (!review_may(review, RESOURCE_KEY, usual_key, ACCESS_READ)) {
        review->unchecked = hidden_key;
    }
    if (review->searches++ >= UNTIED_SEARCHES_MAX) {
        review->unchecked = "the node has too many services with a primary's tag";
        return;
    }
    claim_scan_begin(&scan, review->txn, CLAIM_ACTIVE, SLICE_EMPTY);
    while (claim_scan_next(&scan, &claim)) {
        if (instance_leads_to(review->txn, service, &claim) &&
            harm_target_read(review->request, review->txn, claim.prefix, &target) &&
            target.visible) {
            review_member(review, service, &target, claim.prefix, claim.member);
        }
    }
    primary_scan_end(&scan);
}

static void review_instance(struct review *review, const struct catalog_service *service)
{
    struct harm_target target;
    struct primary_tie tie;
    struct slice prefix;

    if (!review_may(review, RESOURCE_SERVICE, service->name, ACCESS_READ)) {
        review->unchecked = "the token may not read all services of the node";
    } else if (!primary_tie_find(review->txn, service->node, service->id, &tie)) {
        if (has_leader_tag(service)) {
            review_untied(review, service);
        }
    } else if (patroni_leader_key(tie.leader_key, &prefix)) {
        (void)harm_target_read(review->request, review->txn, prefix, &target);
        /* DNS does not give an outdated or superseded instance as the primary. */
        if (!target.visible || (tie.flags & (PRIMARY_OUTDATED | PRIMARY_OMITTED)) == 0) {
            review_member(review, service, &target, prefix, tie.member);
        }
    }
}

static void services_run(struct http_request *request, struct store_txn *txn,
                         struct http_read_result *result)
{
    const struct slice node = v1_node_of(request), id = http_param_value(request, "id");
    struct review review = review_begin(request, txn, &result->body);
    struct catalog_service service;
    struct catalog_scan scan;

    if (id.size == 0) {
        catalog_services_begin(&scan, txn, node);
        while (catalog_services_next(&scan, &service)) {
            review_instance(&review, &service);
        }
        catalog_scan_end(&scan);
    } else if (catalog_service_find(txn, node, id, &service) &&
               review_may(&review, RESOURCE_SERVICE, service.name, ACCESS_WRITE)) {
        review_instance(&review, &service);
    }
    review_end(&review);
}

/* Reviews the withdrawal from DNS of the instance ?id, or else of all instances, on the node whose
 * agent has received the request. ?alone says that the node's other instances stay. */
static void harm_services(struct http_request *request)
{
    if (http_param_value(request, "id").size > 0 ||
        http_may(request, RESOURCE_NODE, v1_node_of(request), ACCESS_WRITE)) {
        http_read_start(request, &(struct http_read_spec){.run = services_run});
    }
}

const struct http_route v1_routes_harm[] = {
    {"/v1/internal/ui/harm/keys", V1_POST, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .handler = harm_keys},
    {"/v1/internal/ui/harm/services", V1_POST, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES,
     .handler = harm_services},
    {.path = NULL},
};
