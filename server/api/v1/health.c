/* Implements the /v1/health/ endpoints, which list checks and service instances from the local
 * store. */

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/instance_view.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"
#include "server/diagnostics/doctor/doctor.h"
#include "server/state/json/catalog_json.h"

enum {
    HEALTH_FLAGS =
        HTTP_READ_INDEX_HEADERS | HTTP_READ_EFFECTIVE | HTTP_READ_ERROR_HEADERS | HTTP_READ_SHARED,
};

/* --- Lists of checks --- */

static bool health_is_by_node(const struct http_request *request)
{
    return slice_starts_with(request->path, SLICE_LITERAL("/v1/health/node/"));
}

static bool health_is_by_state(const struct http_request *request)
{
    return slice_starts_with(request->path, SLICE_LITERAL("/v1/health/state/"));
}

/* Returns whether the path names a state other than "any" and "passing". */
static bool health_is_by_failure(const struct http_request *request)
{
    return health_is_by_state(request) && !slice_equal(request->rest, SLICE_LITERAL("any")) &&
           !slice_equal(request->rest, SLICE_LITERAL("passing"));
}

/* Returns whether the check has the node, state or service that the path names. */
static bool health_check_is_named(const struct http_request *request,
                                  const struct catalog_check *check)
{
    if (health_is_by_node(request)) {
        return slice_equal_nocase(check->node, request->rest);
    }
    if (health_is_by_state(request)) {
        return slice_equal(request->rest, SLICE_LITERAL("any")) ||
               slice_equal(request->rest, check->status);
    }
    /* Match by service name alone, because a node-level check, which has no service ID, can also
     * have a service name. */
    return slice_equal_nocase(check->service_name, request->rest);
}

/* Returns whether the check's node matches ?node-meta. The parameter is ignored if the path already
 * names the node. */
static bool health_check_meta_matches(const struct http_request *request, struct store_txn *txn,
                                      const struct catalog_check *check)
{
    struct catalog_node node;

    if (!http_has_param(request, "node-meta") || health_is_by_node(request)) {
        return true;
    }
    return catalog_node_find(txn, check->node, &node) &&
           listing_meta_matches(request, node.meta, NULL);
}

static void health_checks_scan(struct http_request *request, struct store_txn *txn,
                               struct catalog_scan *scan)
{
    catalog_checks_begin(scan, txn, health_is_by_node(request) ? request->rest : SLICE_EMPTY);
}

/* Lets the scan skip checks, after one that the path does not name. */
static void health_checks_miss(const struct http_request *request, struct catalog_scan *scan)
{
    if (health_is_by_failure(request)) {
        catalog_scan_miss(scan, (struct catalog_group){CATALOG_GROUP_STATUS, request->rest});
    } else if (!health_is_by_state(request) && !health_is_by_node(request)) {
        catalog_scan_miss(scan, (struct catalog_group){CATALOG_GROUP_SERVICE, request->rest});
    }
}

static bool health_put_check(struct listing *listing)
{
    struct catalog_check check;

    if (!catalog_checks_next(&listing->scan, &check)) {
        return false;
    }
    if (!health_check_is_named(listing->request, &check)) {
        health_checks_miss(listing->request, &listing->scan);
        return true;
    }
    listing_show_tags(listing, check.node, check.service_id, &check.service_tags);
    if (health_check_meta_matches(listing->request, listing->txn, &check) &&
        listing_admit(listing, check.node, check.service_name,
                      &(struct filter_record){.checks = &check, .check_count = 1})) {
        /* Only the web UI sends this parameter. */
        if (catalog_check_is_critical(&check) &&
            http_has_param(listing->request, "mark-expected") &&
            doctor_check_is_expected(listing->txn, &listing->request->caller, &check)) {
            check.status = SLICE_LITERAL("expected");
        }
        listing_open(listing);
        listing_put_check(listing, &check);
    }
    return true;
}

/* Starts a listing of checks. If `named` is set, a blocking query watches `topic` for the name in
 * the path. Otherwise it watches the whole topic. */
static void health_start_checks(struct http_request *request, const char *missing, bool named,
                                enum store_topic topic)
{
    static const struct listing_source source = {
        .index = catalog_index_checks, .begin = health_checks_scan, .put = health_put_check};
    struct http_read_spec spec = {.flags = HEALTH_FLAGS};

    if (!http_check_named(request, HEALTH_FLAGS, missing) ||
        !listing_filter_begin(request, FILTER_CHECK, true)) {
        return;
    }
    if (!named) {
        listing_watch(&spec, topic);
    } else if (!listing_watch_named(request, &spec, topic)) {
        return;
    }
    if (http_has_param(request, "node-meta")) {
        listing_watch(&spec, STORE_TOPIC_NODE);
    }
    listing_start(request, &spec, &source);
}

static void health_node(struct http_request *request)
{
    health_start_checks(request, "Missing node name", true, STORE_TOPIC_CHECK);
}

static void health_state_checks(struct http_request *request)
{
    /* A change of a node's metadata does not advance the index of the checks. A query with
     * ?node-meta learns of it from the next change of any check. New permissions show with the
     * next wake-up too. */
    if (health_is_by_failure(request) && catalog_name_valid(request->rest) &&
        !http_has_param(request, "node-meta")) {
        health_start_checks(request, "Missing check state", true, STORE_TOPIC_STATUS);
    } else {
        health_start_checks(request, "Missing check state", false, STORE_TOPIC_CHECK);
    }
}

static void health_service_checks(struct http_request *request)
{
    health_start_checks(request, "Missing service name", true, STORE_TOPIC_SERVICE_CHECK);
}

/* --- Services with their checks --- */

/* Parses ?passing, which is empty (true) or a Go boolean. Returns false if the value is invalid. */
static bool health_parse_passing(const struct http_request *request, bool *passing)
{
    const struct http_param *param = http_param(request, "passing");

    *passing = param != NULL && param->value.size == 0;
    return param == NULL || param->value.size == 0 || slice_parse_bool(param->value, passing);
}

/* Returns whether the status of `check` excludes its instance from the response, for example a
 * failing check with ?passing. */
static bool health_check_excludes(const struct http_request *request,
                                  const struct catalog_check *check)
{
    bool passing;

    if (catalog_check_is_passing(check)) {
        return false;
    }
    /* RPC calls from newer Consul agents include a HealthFilterType, which arrives here as
     * ?health-filter. 1 excludes critical instances, and 2 keeps only passing ones. */
    const struct slice filter =
        http_is_call(request) ? http_param_value(request, "health-filter") : SLICE_EMPTY;

    return (health_parse_passing(request, &passing) && passing) ||
           slice_equal(filter, SLICE_LITERAL("2")) ||
           (slice_equal(filter, SLICE_LITERAL("1")) && catalog_check_is_critical(check));
}

/* Adds the instance's checks to `record`, as the response shows them. They borrow from
 * listing->scratch and from `added`. */
static void health_read_checks(struct listing *listing, struct filter_record *record,
                               struct view_check *added)
{
    struct buffer *checks = &listing->scratch;
    const struct catalog_check *check;
    const struct instance_view view = instance_view_get(listing->txn, record->service);

    catalog_health_begin(&listing->health, listing->txn, record->node->name, record->service->id);
    buffer_clear(checks);
    while ((check = catalog_health_next(&listing->health)) != NULL) {
        const struct catalog_check shown = instance_view_show_check(&view, record->service, check);

        buffer_append(checks, &shown, sizeof(shown));
    }
    if (instance_view_added_check(&view, record->service, added) != NULL) {
        buffer_append(checks, &added->check, sizeof(added->check));
    }
    record->checks = (const void *)checks->data;
    record->check_count = checks->size / sizeof(*check);
    store_require_memory(listing->txn, !checks->failed);
}

void v1_put_health(struct listing *listing, const struct catalog_node *node,
                   const struct catalog_service *service)
{
    const struct http_request *request = listing->request;
    const bool filters_checks = request->filter != NULL && filter_selects_checks(request->filter);
    struct filter_record record = {.node = node, .service = service};
    struct buffer *out = listing->out;
    struct view_check added;

    /* Reading the checks costs most, so it waits for the filter's result whenever possible. */
    if (filters_checks) {
        health_read_checks(listing, &record, &added);
    }
    if (!listing_admit(listing, node->name, service->name, &record)) {
        return;
    }
    if (!filters_checks) {
        health_read_checks(listing, &record, &added);
    }
    for (size_t i = 0; i < record.check_count; i++) {
        if (health_check_excludes(request, &record.checks[i])) {
            return;
        }
    }
    const struct catalog_node shown = listing_node_shown(request, node);

    listing_open(listing);
    buffer_append_char(out, '{');
    json_member(out, "Node");
    catalog_json_node(out, &shown, v1_of(request)->config->datacenter);
    json_member(out, "Service");
    listing_put_service(listing, service);
    json_member_open(out, "Checks", '[');
    for (size_t i = 0; i < record.check_count; i++) {
        listing_put_check(listing, &record.checks[i]);
    }
    buffer_append_text(out, "]}");
}

static bool health_put_instance(struct listing *listing)
{
    struct catalog_service service;
    struct catalog_node node;
    bool wanted;

    if (!listing_instance_next(listing, true, &service, &node, &wanted)) {
        return false;
    }
    if (wanted) {
        v1_put_health(listing, &node, &service);
    }
    return true;
}

/* Validates the parameters shared by all service health listings. On failure, sends an error
 * response and returns false. */
static bool health_check_service(struct http_request *request)
{
    bool passing;

    if (!http_check_named(request, HEALTH_FLAGS, "Missing service name") ||
        !listing_filter_begin(request, FILTER_HEALTH, true)) {
        return false;
    }
    if (!health_parse_passing(request, &passing)) {
        http_reply_error(request, 400, "Invalid value for ?passing");
        return false;
    }
    return true;
}

static void health_service(struct http_request *request)
{
    static const struct listing_source source = {.put = health_put_instance};

    if (health_check_service(request)) {
        listing_start_service(request, HEALTH_FLAGS, STORE_TOPIC_SERVICE, &source);
    }
}

/* Proconsul has no Connect, so the lists of Connect instances and ingress gateways are always
 * empty. */
static void health_connect(struct http_request *request)
{
    if (health_check_service(request)) {
        listing_start_none(request, HEALTH_FLAGS, true);
    }
}

static void health_ingress(struct http_request *request)
{
    if (health_check_service(request)) {
        listing_start_none(request, HEALTH_FLAGS, false);
    }
}

const struct http_route v1_routes_health[] = {
    {"/v1/health/node/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = health_node},
    {"/v1/health/checks/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = health_service_checks},
    {"/v1/health/state/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = health_state_checks},
    {"/v1/health/service/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = health_service},
    {"/v1/health/connect/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES, .handler = health_connect},
    {"/v1/health/ingress/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES, .handler = health_ingress},
    {.path = NULL},
};
