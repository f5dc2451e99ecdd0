/* Implements the /v1/internal/ endpoints. Client agents call them, and they are served only on the
 * server port.
 *
 * Catalog data is sent as the Raft registration commands that would recreate it. Each command is
 * preceded by its size as a little-endian u32. So are the records of a service (feed_record.h).
 *
 * A read with an unknown ACL token gets an empty result instead of an error. A client agent answers
 * DNS queries from its copy of this data. After an error it would keep returning the old data, such
 * as a former database primary. */

#include "kv/catalog/primary.h"
#include "kv/util/decimal.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"
#include "server/base/wall.h"
#include "server/cluster/feed/feed_record.h"
#include "server/state/commands/command.h"
#include "server/state/commands/validate.h"
#include "server/state/json/catalog_json.h"
#include "server/state/primary/node_members.h"

enum { INTERNAL_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS };

/* Returns true unless ACLs hide the registration's node or service from the caller. */
static bool internal_shows(struct listing *listing, const struct catalog_registration *registration)
{
    return http_shows(listing->request,
                      caller_sees(&listing->request->caller, registration->node.name,
                                  registration->service.name));
}

/* Returns `index`, or that of the ACLs if it is higher, because they decide what a caller sees. */
static uint64_t internal_index(struct store_txn *txn, uint64_t index)
{
    return max_u64(index, acl_index(txn));
}

/* Appends `registration` as a size-prefixed command, with the checks of its service, or with those
 * of its node if it has none. */
static void internal_put(struct listing *listing, struct catalog_registration *registration)
{
    const struct catalog_check *check;

    if (!internal_shows(listing, registration)) {
        return;
    }
    catalog_health_begin(&listing->health, listing->txn, registration->node.name,
                         registration->service.id);
    buffer_clear(&listing->scratch);
    while ((check = catalog_health_next(&listing->health)) != NULL) {
        if (!registration->has_service || check->service_id.size > 0) {
            catalog_registration_add_check(registration, &listing->scratch, check);
        }
    }
    const size_t start = buffer_string_begin(listing->out);

    command_encode_register(listing->out, registration);
    buffer_string_end(listing->out, start);
    listing->out->failed |= listing->scratch.failed;
}

/* --- One node with its checks, followed by its services with their checks ---
 * With ?restored, restore_history_mark is applied to the services. */

/* Returns the Raft index of the last change to the ACL records, nodes, services or checks. */
static uint64_t internal_node_index(struct store_txn *txn)
{
    return internal_index(txn, catalog_index_all(txn));
}

static void internal_node_begin(struct http_request *request, struct store_txn *txn,
                                struct catalog_scan *scan)
{
    struct catalog_node node;
    const bool known = catalog_node_resolve(txn, request->rest, &node);

    /* For an unknown node, scan under the requested name. That scan finds no services, so the
     * response is empty. */
    catalog_services_begin(scan, txn, known ? node.name : request->rest);
}

/* Appends the node that the path names. Returns false if there is none. */
static bool internal_put_node(struct listing *listing)
{
    struct catalog_registration registration = {0};

    if (!catalog_node_resolve(listing->txn, listing->request->rest, &registration.node)) {
        return false;
    }
    internal_put(listing, &registration);
    return true;
}

static bool internal_put_node_service(struct listing *listing)
{
    struct catalog_registration registration = {.has_service = true, .skip_node_update = true};

    if (!listing->chunk->begun) {
        listing->chunk->begun = true;
        if (!internal_put_node(listing)) {
            return false;
        }
    }
    if (!catalog_services_next(&listing->scan, &registration.service)) {
        return false;
    }
    if (http_param(listing->request, "restored") != NULL) {
        restore_history_mark(&v1_of(listing->request)->restores, listing->txn,
                             &registration.service);
    }
    registration.node.name = registration.service.node;
    internal_put(listing, &registration);
    return true;
}

static void internal_run_node_page(struct http_request *request, struct store_txn *txn,
                                   struct http_read_result *result)
{
    result->index = internal_node_index(txn);
    result->content_type = "application/octet-stream";
    v1_put_node_page(request, txn, &result->body);
}

static void internal_node(struct http_request *request)
{
    static const struct listing_source source = {.index = internal_node_index,
                                                 .begin = internal_node_begin,
                                                 .put = internal_put_node_service,
                                                 .fixed = true,
                                                 .bare = true};
    struct http_read_spec spec = {.flags = INTERNAL_FLAGS,
                                  .run = http_has_param(request, "page") ? internal_run_node_page
                                                                         : NULL};

    if (http_check_named(request, INTERNAL_FLAGS, "Missing node name") &&
        listing_watch_named(request, &spec, STORE_TOPIC_NODE) &&
        listing_watch_named(request, &spec, STORE_TOPIC_SERVICES) &&
        listing_watch_named(request, &spec, STORE_TOPIC_CHECK)) {
        listing_start(request, &spec, &source);
    }
}

/* --- The instances of one service, each with its node and all checks that affect it --- */

static bool internal_put_instance(struct listing *listing)
{
    struct catalog_service service;
    struct catalog_node node;
    struct feed_record record;

    if (!catalog_instances_next(&listing->scan, &service, &node)) {
        return false;
    }
    feed_record_read(listing->txn, &listing->health, &node, &service, false, &listing->scratch,
                     &record);
    if (!store_ok(listing->txn)) {
        return false; /* The record's checks may be incomplete. */
    }
    if (!internal_shows(listing, &record.registration)) {
        return true;
    }
    const size_t start = buffer_string_begin(listing->out);

    feed_record_encode(listing->out, &record);
    buffer_string_end(listing->out, start);
    return true;
}

static void internal_service(struct http_request *request)
{
    static const struct listing_source source = {
        .index = acl_index, .put = internal_put_instance, .fixed = true, .bare = true};

    /* This makes the agent warn of its DNS token, even if that token is anonymous or unknown. */
    if (!caller_may(&request->caller, RESOURCE_SERVICE, request->rest, ACCESS_READ)) {
        http_note_hidden(request);
    }
    if (http_check_named(request, INTERNAL_FLAGS, "Missing service name")) {
        listing_start_service(request, INTERNAL_FLAGS, STORE_TOPIC_SERVICE, &source);
    }
}

/* --- The instances on one node that are tied to a Patroni leader key. Each is sent as its service
 * ID (a string) and its enum primary_flag bits (u32). --- */

static void internal_run_ties(struct http_request *request, struct store_txn *txn,
                              struct http_read_result *result)
{
    struct primary_scan scan;
    struct primary_tie tie;

    result->index = internal_index(txn, primary_index(txn));
    result->content_type = "application/octet-stream";
    if (!caller_sees(&request->caller, request->rest, SLICE_EMPTY)) {
        return;
    }
    /* An agent's token often covers only its node, and not the services on it. A caller that may
     * write the node therefore sees the node's instances without needing permission for their
     * services. */
    const bool own = caller_may(&request->caller, RESOURCE_NODE, request->rest, ACCESS_WRITE);

    primary_scan_node(&scan, txn, request->rest);
    while (primary_scan_next(&scan, &tie)) {
        if (own || caller_sees(&request->caller, tie.node, tie.service)) {
            buffer_put_string(&result->body, tie.service_id);
            buffer_put_u32(&result->body, primary_agent_flags(txn, &tie));
        }
    }
    primary_scan_end(&scan);
}

static void internal_ties(struct http_request *request)
{
    struct http_read_spec spec = {.flags = INTERNAL_FLAGS, .run = internal_run_ties};

    if (http_check_named(request, INTERNAL_FLAGS, "Missing node name") &&
        listing_watch_named(request, &spec, STORE_TOPIC_PRIMARY)) {
        http_read_start(request, &spec);
    }
}

/* --- The Patroni members whose sessions are on one node. Only that node's agent needs them, and
 * its token may usually read no keys. --- */

static void internal_run_members(struct http_request *request, struct store_txn *txn,
                                 struct http_read_result *result)
{
    result->content_type = "application/octet-stream";
    if (caller_may(&request->caller, RESOURCE_NODE, request->rest, ACCESS_WRITE)) {
        node_members_list(txn, request->rest, &result->body);
    }
}

static void internal_members(struct http_request *request)
{
    if (http_check_named(request, INTERNAL_FLAGS, "Missing node name")) {
        http_read_start(request, &(struct http_read_spec){.flags = INTERNAL_FLAGS,
                                                          .run = internal_run_members});
    }
}

/* --- JSON dumps for Consul's agents, which use them for reverse DNS and for their web UI --- */

static void dump_services_begin(struct http_request *request, struct store_txn *txn,
                                struct catalog_scan *scan)
{
    (void)request;
    catalog_services_begin(scan, txn, SLICE_EMPTY);
}

/* Appends the next service instance with its node and checks. If the request path ends with an
 * address, the format is that of /v1/catalog/service instead, and instances with a different
 * service address are skipped. */
static bool dump_put_service(struct listing *listing)
{
    const struct slice address = listing->request->rest;
    struct catalog_service service;
    struct catalog_node node;

    if (!catalog_services_next(&listing->scan, &service)) {
        return false;
    }
    if (address.size > 0 && !slice_equal(address, service.address)) {
        return true;
    }
    if (!store_require(listing->txn, catalog_node_find(listing->txn, service.node, &node))) {
        return false;
    }
    listing_show_tags(listing, service.node, service.id, &service.tags);
    if (address.size == 0) {
        v1_put_health(listing, &node, &service);
    } else if (listing_admit(listing, node.name, service.name, NULL)) {
        listing_open(listing);
        catalog_json_instance(listing->out, &node, &service,
                              v1_of(listing->request)->config->datacenter);
    }
    return true;
}

/* Appends a node's "Services" and "Checks" members. */
static void dump_put_parts(struct listing *listing, struct slice node)
{
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_check check;

    json_member_open(listing->out, "Services", '[');
    catalog_services_begin(&scan, listing->txn, node);
    while (catalog_services_next(&scan, &service)) {
        if (caller_sees(&listing->request->caller, node, service.name)) {
            listing_show_tags(listing, node, service.id, &service.tags);
            listing_put_service(listing, &service);
        }
    }
    catalog_scan_end(&scan);
    buffer_append_char(listing->out, ']');

    json_member_open(listing->out, "Checks", '[');
    catalog_checks_begin(&scan, listing->txn, node);
    while (catalog_checks_next(&scan, &check)) {
        if (caller_sees(&listing->request->caller, node, check.service_name)) {
            listing_show_tags(listing, node, check.service_id, &check.service_tags);
            listing_put_check(listing, &check);
        }
    }
    catalog_scan_end(&scan);
    buffer_append_char(listing->out, ']');
}

/* Appends the next node with its services and checks. If the path names a node, all others are
 * skipped. */
static bool dump_put_node(struct listing *listing)
{
    const struct slice name = listing->request->rest;
    struct buffer *out = listing->out;
    struct catalog_node node;

    if (!catalog_nodes_next(&listing->scan, &node)) {
        return false;
    }
    if ((name.size == 0 || slice_equal_nocase(name, node.name)) &&
        listing_admit(listing, node.name, SLICE_EMPTY, NULL)) {
        listing_open(listing);
        catalog_json_node(out, &node, v1_of(listing->request)->config->datacenter);
        out->size -= !out->failed; /* Remove the closing brace to add more members. */
        dump_put_parts(listing, node.name);
        buffer_append_char(out, '}');
    }
    return true;
}

static void internal_dump(struct http_request *request)
{
    static const struct listing_source services = {.index = internal_node_index,
                                                   .begin = dump_services_begin,
                                                   .put = dump_put_service,
                                                   .fixed = true};
    static const struct listing_source nodes = {.index = internal_node_index,
                                                .begin = v1_catalog_nodes_begin,
                                                .put = dump_put_node,
                                                .fixed = true};
    const bool of_nodes =
        slice_starts_with(request->path, SLICE_LITERAL("/v1/internal/dump/nodes/"));
    struct http_read_spec spec = {.flags = INTERNAL_FLAGS};

    if (listing_filter_begin(request, of_nodes ? FILTER_NODE : FILTER_HEALTH, true)) {
        listing_watch(&spec, STORE_TOPIC_NODE);
        listing_watch(&spec, STORE_TOPIC_SERVICES);
        listing_watch(&spec, STORE_TOPIC_CHECK);
        listing_start(request, &spec, of_nodes ? &nodes : &services);
    }
}

/* Handles /v1/internal/nothing, which always responds with an empty list. A blocking query is made
 * to watch the service with the empty name. That service never changes, so the query waits until
 * its timeout. */
static void internal_nothing(struct http_request *request)
{
    http_read_start(request, &(struct http_read_spec){.flags = INTERNAL_FLAGS,
                                                      .watches = {{.topic = STORE_TOPIC_SERVICE}},
                                                      .watch_count = 1,
                                                      .run = listing_run_none});
}

/* --- Writing --- */

/* Responds to a catalog write from a client agent once Raft has processed it. Unlike other write
 * endpoints, this one responds with 409 if the state machine rejected the command, to show the
 * agent that a retry would not help. Other failures get a 500. */
static void internal_on_proposed(void *context, enum consensus_error error,
                                 const struct command_result *result)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (http_request_unpin(request)) {
        if (error != CONSENSUS_OK) {
            http_reply_error(request, 500, "%s", consensus_strerror(error));
        } else if (result->status == COMMAND_REFUSED) {
            http_reply_error(request, 409, "%s", result->error.text);
        } else {
            http_reply_json(request, SLICE_LITERAL("true"));
        }
    }
    http_conn_leave(conn);
}

static void internal_catalog(struct http_request *request)
{
    struct consensus *consensus = v1_of(request)->consensus;
    const bool valid = command_valid(request->body);
    struct errmsg err;

    if (!valid || (command_type_of(request->body) != COMMAND_REGISTER &&
                   command_type_of(request->body) != COMMAND_DEREGISTER)) {
        http_reply_error(request, 400, "the body is not a catalog command");
        return;
    }
    if (validate_feature_level(request->body, consensus_feature_level(consensus), &err) != 0) {
        http_reply_error(request, 409, "%s", err.text);
        return;
    }
    (void)http_write_propose(request, request->body, internal_on_proposed);
}

/* Handles a client agent's report that it has stalled or is stopping, which only that agent can
 * know, and records the report in the journal of cluster events. If ?paused and ?ago are given, the
 * agent stalled for `paused` milliseconds, and the stall ended `ago` milliseconds ago. Without
 * these parameters, the agent is stopping. */

static void internal_note(struct http_request *request)
{
    struct journal_entry note = {.kind = JOURNAL_AGENT_STOPPED,
                                 .text[JOURNAL_NODE] = v1_node_of(request)};
    uint64_t paused_ms, ago_ms;
    struct errmsg err;

    if (http_parse_u64(http_param_value(request, "paused"), &paused_ms, &err) &&
        http_parse_u64(http_param_value(request, "ago"), &ago_ms, &err)) {
        note.kind = JOURNAL_NODE_PAUSED;
        note.time_ms = wall_now_ms() - (uint32_t)ago_ms;
        note.since_ms = note.time_ms - (uint32_t)paused_ms;
    }
    if (http_may(request, RESOURCE_NODE, note.text[JOURNAL_NODE], ACCESS_WRITE)) {
        consensus_note(v1_of(request)->consensus, &note);
        http_reply_empty(request, 200);
    }
}

/* Records in the journal of cluster events that a client agent has restarted. The entry has the
 * kind JOURNAL_MEMBER_ALIVE. */
static void internal_restarted(struct http_request *request)
{
    const struct journal_entry note = {
        .kind = JOURNAL_MEMBER_ALIVE,
        .text = {
            [JOURNAL_NODE] = v1_node_of(request), [JOURNAL_DETAIL] = SLICE_LITERAL("restarted")}};

    if (http_may(request, RESOURCE_NODE, note.text[JOURNAL_NODE], ACCESS_WRITE)) {
        consensus_note(v1_of(request)->consensus, &note);
        http_reply_empty(request, 200);
    }
}

/* Takes an agent's heartbeat, and lists the servers. It is a GET so that it needs no leader. An
 * agent without a token gets an empty response, because a 403 would be logged every two seconds. */
static void internal_heartbeat(struct http_request *request)
{
    struct consensus *consensus = v1_of(request)->consensus;
    struct buffer servers = {0};
    struct uuid id;
    uint64_t state;

    if (caller_may(&request->caller, RESOURCE_NODE, v1_node_of(request), ACCESS_WRITE) &&
        uuid_parse(http_param_value(request, "id"), &id) &&
        decimal_parse(http_param_value(request, "state"), CONSENSUS_AGENT_SYNCED, &state)) {
        consensus_hear_agent(consensus, v1_node_of(request), &id,
                             (enum consensus_agent_state)state);
        consensus_put_servers(consensus, &servers);
    }
    http_reply_buffer(request, 200, "text/plain", NULL, &servers);
    buffer_deinit(&servers);
}

/* Sends the permissions of the request's token, in the encoding that permissions_new reads. */

static void internal_permissions(struct http_request *request)
{
    struct buffer bytes = {0};

    if (request->caller.unrestricted) {
        permissions_put_head(&bytes, SLICE_EMPTY, 0, true);
    } else {
        buffer_append_slice(&bytes, request->caller.permissions->bytes);
    }
    http_reply_buffer(request, 200, "application/octet-stream", NULL, &bytes);
    buffer_deinit(&bytes);
}

/* Tells the RPC adapter whether the token may send a large call, before that call is translated. */
static void internal_large_call(struct http_request *request)
{
    if (http_check_datacenter(request, 0) && http_may_send_large(request)) {
        http_reply_empty(request, 200);
    }
}

const struct http_route v1_routes_internal[] = {
    {"/v1/internal/node/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = internal_node,
     .agents_only = true},
    {"/v1/internal/service/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_ALL, .handler = internal_service,
     .agents_only = true},
    {"/v1/internal/feed", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_ALL, .handler = v1_feed,
     .agents_only = true},
    {"/v1/internal/ties/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = internal_ties,
     .agents_only = true},
    {"/v1/internal/patroni-members/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL,
     .handler = internal_members, .agents_only = true},
    {"/v1/internal/catalog", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = internal_catalog,
     .agents_only = true, .ignores_dc = true},
    {"/v1/internal/note", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = internal_note,
     .agents_only = true, .ignores_dc = true},
    {"/v1/internal/restarted", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES,
     .handler = internal_restarted, .agents_only = true, .ignores_dc = true},
    {"/v1/internal/heartbeat", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = internal_heartbeat,
     .agents_only = true, .ignores_dc = true},
    {"/v1/internal/rights", V1_GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES, .handler = internal_permissions,
     .agents_only = true},
    {"/v1/internal/dump/nodes/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = internal_dump,
     .agents_only = true},
    {"/v1/internal/dump/services", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES,
     .handler = internal_dump, .agents_only = true},
    {"/v1/internal/dump/address/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES,
     .handler = internal_dump, .agents_only = true},
    {"/v1/internal/large-call", V1_GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES,
     .handler = internal_large_call, .agents_only = true},
    {"/v1/internal/nothing", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = internal_nothing,
     .agents_only = true},
    {.path = NULL},
};
