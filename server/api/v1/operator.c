/* Implements the /v1/operator/ endpoints for Raft peers, leadership transfer, autopilot and
 * usage. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"
#include "server/base/json_decode.h"
#include "server/base/version.h"
#include "server/config/config.h"
#include "server/gossip/membership.h"
#include "server/state/json/record_json.h"
#include "server/state/tables/autopilot.h"

/* --- Requests that the leader handles --- */

struct operator_call {
    void (*done)(struct http_request *request, struct slice response);
};

/* Receives the result of an operation that the Raft leader performed for this request, and passes
 * it to the callback stored in request->state. That callback is wrapped in a struct because C
 * cannot convert a function pointer to void *. */
static void operator_on_response(void *context, const char *failure, struct slice response)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;
    const struct operator_call *call = request->state;

    http_conn_enter(conn);
    if (http_request_unpin(request)) {
        request->state = NULL;
        if (failure != NULL) {
            http_reply_failure(request, 0, failure);
        } else {
            call->done(request, response);
        }
    }
    http_conn_leave(conn);
}

static void operator_submit(struct http_request *request, enum consensus_operation operation,
                            struct slice argument, struct operator_call *call)
{
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    request->state = call;
    http_request_pin(request);
    consensus_operate(v1_of(request)->consensus, operation, argument, operator_on_response,
                      request);
}

/* --- The Raft configuration --- */

/* Returns the index up to which `server` has applied the log, as far as it has reported that. The
 * reports are up to a second old, so the result is limited to the leader's index. Consul's
 * `list-peers` subtracts the two without a sign. */
static uint64_t raft_peer_index(const struct consensus_vitals *server,
                                const struct consensus_vitals *all, size_t count)
{
    const uint64_t index = server->condition.applied_index;

    for (size_t i = 0; i < count; i++) {
        if (all[i].peer.leader && all[i].condition.applied_index < index) {
            return all[i].condition.applied_index;
        }
    }
    return index;
}

static void raft_run_configuration(struct http_request *request, struct store_txn *txn,
                                   struct http_read_result *result)
{
    struct consensus *consensus = v1_of(request)->consensus;
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(consensus, servers, CONSENSUS_HEALTH_MAX);
    struct buffer *out = &result->body;

    (void)txn;
    buffer_append_char(out, '{');
    json_member_open(out, "Servers", '[');
    for (size_t i = 0; i < count; i++) {
        const struct consensus_peer *peer = &servers[i].peer;

        json_open(out, '{');
        json_member_text(out, "ID", peer->id);
        json_member_text(out, "Node", peer->name[0] != 0 ? peer->name : "(unknown)");
        json_member_text(out, "Address", peer->address);
        json_member_bool(out, "Leader", peer->leader);
        json_member_text(out, "ProtocolVersion", "3");
        json_member_bool(out, "Voter", peer->voter);
        json_member_u64(out, "LastIndex", raft_peer_index(&servers[i], servers, count));
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
    json_member_u64(out, "Index", consensus_peers_index(consensus));
    buffer_append_char(out, '}');
}

static void raft_get_configuration(struct http_request *request)
{
    const struct http_read_spec spec = {.run = raft_run_configuration,
                                        .flags = HTTP_READ_STATELESS};

    http_read_start(request, &spec);
}

static void raft_on_removed(struct http_request *request, struct slice response)
{
    (void)response;
    http_reply_empty(request, 200);
}

static void raft_remove_peer(struct http_request *request)
{
    static struct operator_call removed = {raft_on_removed};
    const bool id = http_has_param(request, "id");
    const bool address = http_has_param(request, "address");

    if (!id && !address) {
        http_reply_error(request, 400,
                         "Bad request: Must specify either ?id with the server's ID or ?address "
                         "with IP:port of peer to remove");
    } else if (id && address) {
        http_reply_error(request, 400, "Bad request: Must specify only one of ?id or ?address");
    } else {
        operator_submit(request, id ? CONSENSUS_REMOVE_ID : CONSENSUS_REMOVE_ADDRESS,
                        http_param_value(request, id ? "id" : "address"), &removed);
    }
}

static void raft_on_transferred(struct http_request *request, struct slice response)
{
    (void)response;
    http_reply_json(request, SLICE_LITERAL("{\"Success\":true}"));
}

static void raft_transfer_leader(struct http_request *request)
{
    static struct operator_call transferred = {raft_on_transferred};

    operator_submit(request, CONSENSUS_TRANSFER, http_param_value(request, "id"), &transferred);
}

/* --- The autopilot configuration --- */

static void autopilot_run_configuration(struct http_request *request, struct store_txn *txn,
                                        struct http_read_result *result)
{
    struct autopilot_config config;

    if (!autopilot_config_find(txn, &config)) {
        /* The cluster has not stored an autopilot configuration yet. Show this server's own
         * settings, which a new leader stores as the initial configuration. */
        config = v1_of(request)->config->autopilot;
    }
    record_json_autopilot(&result->body, config);
}

/* The body of PUT /v1/operator/autopilot/configuration. As in Consul 1.16, a missing member gets
 * its default. */
struct autopilot_body {
    bool cleanup_dead_servers;
    bool disable_upgrade_migration;
    int64_t last_contact_threshold_ns;
    int64_t max_trailing_logs;
    int64_t min_quorum;
    int64_t server_stabilization_time_ns;
    int64_t ignored;
    struct slice redundancy_zone_tag;
    struct slice upgrade_version_tag;
};

#define AUTOPILOT_FIELD(name, type, member) {name, type, offsetof(struct autopilot_body, member)}

static const struct json_field autopilot_fields[] = {
    AUTOPILOT_FIELD("CleanupDeadServers", JSON_FIELD_BOOL, cleanup_dead_servers),
    AUTOPILOT_FIELD("LastContactThreshold", JSON_FIELD_DURATION_ONLY, last_contact_threshold_ns),
    AUTOPILOT_FIELD("MaxTrailingLogs", JSON_FIELD_INT, max_trailing_logs),
    AUTOPILOT_FIELD("MinQuorum", JSON_FIELD_INT, min_quorum),
    AUTOPILOT_FIELD("ServerStabilizationTime", JSON_FIELD_DURATION_ONLY,
                    server_stabilization_time_ns),
    AUTOPILOT_FIELD("RedundancyZoneTag", JSON_FIELD_STRING, redundancy_zone_tag),
    AUTOPILOT_FIELD("DisableUpgradeMigration", JSON_FIELD_BOOL, disable_upgrade_migration),
    AUTOPILOT_FIELD("UpgradeVersionTag", JSON_FIELD_STRING, upgrade_version_tag),
    AUTOPILOT_FIELD("CreateIndex", JSON_FIELD_INT, ignored),
    AUTOPILOT_FIELD("ModifyIndex", JSON_FIELD_INT, ignored),
};

static bool autopilot_from_body(const json_t *root, struct autopilot_config *out,
                                struct errmsg *err)
{
    struct autopilot_body body = {.cleanup_dead_servers = true,
                                  .last_contact_threshold_ns = AUTOPILOT_LAST_CONTACT_NS,
                                  .max_trailing_logs = AUTOPILOT_TRAILING_LOGS,
                                  .server_stabilization_time_ns = AUTOPILOT_STABILIZATION_NS,
                                  .redundancy_zone_tag = SLICE_EMPTY,
                                  .upgrade_version_tag = SLICE_EMPTY};

    memset(out, 0, sizeof(*out));
    if (!json_is_null(root) && !json_decode(root, "api.AutopilotConfiguration", autopilot_fields,
                                            ARRAY_COUNT(autopilot_fields), &body, err)) {
        return false;
    }
    if (body.max_trailing_logs < 0 || body.min_quorum < 0) {
        const bool trailing = body.max_trailing_logs < 0;

        return errmsg_fail(err,
                           "json: cannot unmarshal number %" PRId64
                           " into Go struct field AutopilotConfiguration.%s of type %s",
                           trailing ? body.max_trailing_logs : body.min_quorum,
                           trailing ? "MaxTrailingLogs" : "MinQuorum",
                           trailing ? "uint64" : "uint");
    }
    if (!slice_copy_text(body.redundancy_zone_tag, out->redundancy_zone_tag,
                         sizeof(out->redundancy_zone_tag)) ||
        !slice_copy_text(body.upgrade_version_tag, out->upgrade_version_tag,
                         sizeof(out->upgrade_version_tag))) {
        return errmsg_fail(err, "a tag has more than %d bytes", AUTOPILOT_TAG_BYTES_MAX);
    }
    out->cleanup_dead_servers = body.cleanup_dead_servers;
    out->last_contact_threshold_ns = body.last_contact_threshold_ns;
    out->max_trailing_logs = (uint64_t)body.max_trailing_logs;
    out->min_quorum = (uint64_t)body.min_quorum;
    out->server_stabilization_time_ns = body.server_stabilization_time_ns;
    out->disable_upgrade_migration = body.disable_upgrade_migration;
    return true;
}

/* An agent of Consul 1.8 passes a partial update on with zeros for the missing members. With these
 * two at zero, no server would count as healthy. */
static void autopilot_complete(struct autopilot_config *config)
{
    if (config->last_contact_threshold_ns == 0) {
        config->last_contact_threshold_ns = AUTOPILOT_LAST_CONTACT_NS;
    }
    if (config->max_trailing_logs == 0) {
        config->max_trailing_logs = AUTOPILOT_TRAILING_LOGS;
    }
}

static void autopilot_put_configuration(struct http_request *request)
{
    struct autopilot_config config;
    struct buffer *command = http_command(request);
    struct errmsg err;
    uint64_t cas = 0;
    json_t *root = http_body_json(request, "Bad request: Error parsing autopilot config");

    if (root == NULL) {
        return;
    }
    const bool taken = autopilot_from_body(root, &config, &err);
    const bool with_cas = http_has_param(request, "cas");

    json_decref(root);
    if (!taken) {
        http_reply_error(request, 400, "Bad request: Error parsing autopilot config: %s", err.text);
        return;
    }
    if (with_cas && !http_parse_u64(http_param_value(request, "cas"), &cas, &err)) {
        http_reply_error(request, 400, "Bad request: Error parsing cas value: %s", err.text);
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    if (http_is_call(request)) {
        autopilot_complete(&config);
    }
    command_encode_autopilot(command, with_cas ? AUTOPILOT_SET_CAS : AUTOPILOT_SET, cas, &config);
    http_write_start(request, command, NULL);
}

static void autopilot_configuration(struct http_request *request)
{
    const struct http_read_spec spec = {.run = autopilot_run_configuration};

    if (request->method == HTTP_METHOD_PUT) {
        autopilot_put_configuration(request);
    } else {
        http_read_start(request, &spec);
    }
}

/* --- Autopilot health --- */

static const char *health_status(uint8_t status)
{
    static const char *const names[] = {"none", "alive", "leaving", "left", "failed"};

    return status < ARRAY_COUNT(names) ? names[status] : "none";
}

static void health_put_contact(struct buffer *out, uint64_t last_contact_ms)
{
    json_member_duration(out, "LastContact",
                         last_contact_ms > INT64_MAX / NS_PER_MS
                             ? -1 /* Consul's value for "never" */
                             : (int64_t)last_contact_ms * NS_PER_MS);
}

static void health_put_since(struct buffer *out, int64_t stable_s)
{
    const time_t seconds = (time_t)stable_s;
    struct tm parts;
    char text[32] = "0001-01-01T00:00:00Z";

    if (stable_s > 0 && gmtime_r(&seconds, &parts) != NULL) {
        (void)strftime(text, sizeof(text), "%Y-%m-%dT%H:%M:%SZ", &parts);
    }
    json_member_text(out, "StableSince", text);
}

static void health_put_server(struct buffer *out, const struct consensus_server_health *server)
{
    json_member_text(out, "ID", server->id);
    json_member_text(out, "Name", server->name);
    json_member_text(out, "Address", server->address);
    json_member_text(out, "SerfStatus", health_status(server->status));
    json_member_text(out, "Version", PROCONSUL_CONSUL_VERSION);
    json_member_bool(out, "Leader", server->leader);
    health_put_contact(out, server->last_contact_ms);
    json_member_u64(out, "LastTerm", server->last_term);
    json_member_u64(out, "LastIndex", server->last_index);
    json_member_bool(out, "Healthy", server->healthy);
    json_member_bool(out, "Voter", server->voter);
    health_put_since(out, server->stable_s);
}

static void health_on_response(struct http_request *request, struct slice response)
{
    struct consensus_health health;
    struct buffer out = {0};

    if (!consensus_health_decode(response, &health)) {
        http_reply_failure(request, 0, "cannot decode the leader's response");
        return;
    }
    buffer_append_char(&out, '{');
    json_member_bool(&out, "Healthy", health.healthy);
    json_member_u64(&out, "FailureTolerance", health.failure_tolerance);
    json_member_open(&out, "Servers", '[');
    for (size_t i = 0; i < health.count; i++) {
        json_open(&out, '{');
        health_put_server(&out, &health.servers[i]);
        buffer_append_char(&out, '}');
    }
    buffer_append_text(&out, "]}");
    http_reply_json_as(request, health.healthy ? 200 : 429,
                       health.healthy ? "application/json" : "text/plain; charset=utf-8",
                       buffer_slice(&out));
    buffer_deinit(&out);
}

static void health_submit(struct http_request *request, struct operator_call *call)
{
    const bool stale = http_has_param(request, "stale");

    operator_submit(request, CONSENSUS_HEALTH, stale ? SLICE_LITERAL("stale") : SLICE_EMPTY, call);
}

static void autopilot_health(struct http_request *request)
{
    static struct operator_call responded = {health_on_response};
    struct uuid id;

    if (!http_has_param(request, "without")) {
        health_submit(request, &responded);
    } else if (uuid_parse(http_param_value(request, "without"), &id)) {
        operator_submit(request, CONSENSUS_HEALTH, slice_from_text(uuid_text(&id).text),
                        &responded);
    } else {
        http_reply_error(request, 400, "Bad request: ?without needs the ID of a server");
    }
}

/* --- Autopilot state, which is the health in the format of Consul 1.9 and later --- */

static const char *state_status(const struct consensus_server_health *server)
{
    return server->leader ? "leader" : server->voter ? "voter" : "non-voter";
}

/* Like state_put_server, but in the nested form of the reply to the RPC Operator.AutopilotState. */
static void state_put_server_nested(struct buffer *out,
                                    const struct consensus_server_health *server)
{
    json_member_open(out, "Server", '{');
    json_member_text(out, "ID", server->id);
    json_member_text(out, "Name", server->name);
    json_member_text(out, "Address", server->address);
    json_member_text(out, "NodeStatus", health_status(server->status));
    json_member_text(out, "Version", PROCONSUL_CONSUL_VERSION);
    json_member_bool(out, "IsLeader", server->leader);
    json_member_text(out, "NodeType", "voter");
    buffer_append_char(out, '}');
    json_member_text(out, "State", state_status(server));
    json_member_open(out, "Stats", '{');
    health_put_contact(out, server->last_contact_ms);
    json_member_u64(out, "LastTerm", server->last_term);
    json_member_u64(out, "LastIndex", server->last_index);
    buffer_append_char(out, '}');
    json_member_open(out, "Health", '{');
    json_member_bool(out, "Healthy", server->healthy);
    health_put_since(out, server->stable_s);
    buffer_append_char(out, '}');
}

static void state_put_server(struct buffer *out, const struct consensus_server_health *server)
{
    json_member_text(out, "ID", server->id);
    json_member_text(out, "Name", server->name);
    json_member_text(out, "Address", server->address);
    json_member_text(out, "NodeStatus", health_status(server->status));
    json_member_text(out, "Version", PROCONSUL_CONSUL_VERSION);
    health_put_contact(out, server->last_contact_ms);
    json_member_u64(out, "LastTerm", server->last_term);
    json_member_u64(out, "LastIndex", server->last_index);
    json_member_bool(out, "Healthy", server->healthy);
    health_put_since(out, server->stable_s);
    json_member_bool(out, "ReadReplica", false);
    json_member_text(out, "Status", state_status(server));
    json_member_json(out, "Meta", "{}");
    json_member_text(out, "NodeType", "voter");
}

/* Computes OptimisticFailureTolerance as the number of healthy servers beyond a quorum, counting
 * non-voters too. */
static uint32_t state_optimistic(const struct consensus_health *health)
{
    size_t healthy = 0;

    for (size_t i = 0; i < health->count; i++) {
        healthy += health->servers[i].healthy ? 1 : 0;
    }
    const size_t quorum = health->count / 2 + 1;

    return healthy > quorum ? (uint32_t)(healthy - quorum) : 0;
}

static void state_on_response(struct http_request *request, struct slice response)
{
    struct consensus_health health;
    struct buffer out = {0};
    const char *leader = "";

    if (!consensus_health_decode(response, &health)) {
        http_reply_failure(request, 0, "cannot decode the leader's response");
        return;
    }
    buffer_append_char(&out, '{');
    json_member_bool(&out, "Healthy", health.healthy);
    json_member_u64(&out, "FailureTolerance", health.failure_tolerance);
    json_member_u64(&out, "OptimisticFailureTolerance", state_optimistic(&health));
    json_member_open(&out, "Servers", '{');
    for (size_t i = 0; i < health.count; i++) {
        json_member_named(&out, slice_from_text(health.servers[i].id));
        buffer_append_char(&out, '{');
        if (http_is_call(request)) {
            state_put_server_nested(&out, &health.servers[i]);
        } else {
            state_put_server(&out, &health.servers[i]);
        }
        buffer_append_char(&out, '}');
        leader = health.servers[i].leader ? health.servers[i].id : leader;
    }
    buffer_append_char(&out, '}');
    json_member_text(&out, "Leader", leader);
    json_member_open(&out, "Voters", '[');
    for (size_t i = 0; i < health.count; i++) {
        if (health.servers[i].voter) {
            json_next(&out);
            json_put_string(&out, slice_from_text(health.servers[i].id));
        }
    }
    buffer_append_text(&out, "]}");
    http_reply_json_take(request, &out);
}

static void autopilot_state(struct http_request *request)
{
    static struct operator_call responded = {state_on_response};

    health_submit(request, &responded);
}

/* --- Usage: node and service counts (Consul 1.14 and later) --- */

enum { USAGE_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_EFFECTIVE | HTTP_READ_ERROR_HEADERS };

struct usage_counts {
    uint64_t services; /* distinct service names */
    uint64_t instances;
    uint64_t servers; /* instances of the "consul" service */
};

/* Counts service names and instances for /v1/operator/usage. Returns true when all have been
 * counted, and false if another chunk is needed. */
static bool usage_count(struct listing *listing, struct usage_counts *counts)
{
    struct buffer *last = &listing->chunk->name;
    struct slice name;

    listing_resume(listing->chunk, &listing->scan);
    while (catalog_names_next(&listing->scan, &name)) {
        if (!slice_equal(name, buffer_slice(last))) {
            counts->services++;
            buffer_clear(last);
            buffer_append_slice(last, name);
            store_require_memory(listing->txn, !last->failed);
        }
        counts->instances++;
        counts->servers += slice_equal(name, SLICE_LITERAL("consul")) ? 1 : 0;
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            return false;
        }
    }
    return true;
}

/* Writes the usage response. Proconsul has no Connect, so all Connect counts are 0. */
static void usage_put(struct http_request *request, const struct usage_counts *counts,
                      uint64_t nodes, struct http_chunk *chunk)
{
    static const char *const kinds[] = {"connect-native", "connect-proxy", "ingress-gateway",
                                        "mesh-gateway", "terminating-gateway"};
    const struct http_read_result result = {.status = 200, .index = chunk->index};
    struct consensus_freshness freshness;
    struct buffer *out = chunk->out;

    consensus_freshness(v1_of(request)->consensus, &freshness);
    const struct http_meta meta = http_read_meta(request, &result, &freshness);

    buffer_append_char(out, '{');
    json_member_open(out, "Usage", '{');
    json_member_named(out, slice_from_text(v1_of(request)->config->datacenter));
    buffer_append_char(out, '{');
    json_member_u64(out, "Nodes", nodes);
    json_member_u64(out, "Services", counts->services);
    json_member_u64(out, "ServiceInstances", counts->instances);
    json_member_open(out, "ConnectServiceInstances", '{');
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        json_member_u64(out, kinds[i], 0);
    }
    buffer_append_char(out, '}');
    json_member_u64(out, "BillableServiceInstances", counts->instances - counts->servers);
    buffer_append_text(out, "}}");
    json_member_u64(out, "Index", chunk->index > 0 ? chunk->index : 1);
    json_member_u64(out, "LastContact", meta.last_contact_ms * NS_PER_MS);
    json_member_bool(out, "KnownLeader", meta.known_leader);
    json_member_text(out, "ConsistencyLevel", meta.effective);
    json_member_bool(out, "NotModified", false);
    json_member_u64(out, "Backend", 0);
    json_member_bool(out, "ResultsFilteredByACLs", false);
    buffer_append_char(out, '}');
    chunk->done = true;
}

static void usage_chunk(struct http_request *request, struct store_txn *txn,
                        struct http_chunk *chunk)
{
    struct listing listing = {.request = request, .txn = txn, .chunk = chunk, .out = chunk->out};

    if (listing_is_waited_for(request, txn, chunk, v1_catalog_index)) {
        return;
    }
    if (chunk->state == NULL) {
        chunk->state = calloc(1, sizeof(struct usage_counts));
        chunk->on_free = free;
    }
    if (!store_require_memory(txn, chunk->state != NULL)) {
        return;
    }
    catalog_names_begin(&listing.scan, txn);
    if (usage_count(&listing, chunk->state)) {
        usage_put(request, chunk->state, store_table_count(txn, STORE_NODE), chunk);
    }
    catalog_scan_end(&listing.scan);
}

static void operator_usage(struct http_request *request)
{
    struct http_read_spec spec = {.flags = USAGE_FLAGS, .chunk = usage_chunk};

    listing_watch(&spec, STORE_TOPIC_SERVICES);
    listing_watch(&spec, STORE_TOPIC_NODE);
    http_read_start(request, &spec);
}

const struct http_route v1_routes_operator[] = {
    {"/v1/operator/raft/configuration", V1_GET, RESOURCE_OPERATOR,
     .handler = raft_get_configuration},
    {"/v1/operator/raft/peer", HTTP_METHOD_DELETE, "OPTIONS,DELETE", RESOURCE_OPERATOR,
     .handler = raft_remove_peer},
    {"/v1/operator/raft/transfer-leader", HTTP_METHOD_POST | HTTP_METHOD_PUT, "OPTIONS,POST,PUT",
     RESOURCE_OPERATOR, .handler = raft_transfer_leader},
    {"/v1/operator/autopilot/configuration", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT",
     RESOURCE_OPERATOR, .handler = autopilot_configuration},
    {"/v1/operator/autopilot/health", V1_GET, RESOURCE_OPERATOR, .handler = autopilot_health,
     .admits_hosts = true},
    {"/v1/operator/autopilot/state", V1_GET, RESOURCE_OPERATOR, .handler = autopilot_state},
    {"/v1/operator/usage", V1_GET, RESOURCE_OPERATOR, .handler = operator_usage},
    {"/v1/operator/keyring",
     HTTP_METHOD_GET | HTTP_METHOD_PUT | HTTP_METHOD_POST | HTTP_METHOD_DELETE,
     "OPTIONS,GET,POST,PUT,DELETE", RESOURCE_KEYRING, HTTP_AUTHZ_ALL, .handler = v1_keyring,
     .deletes_body = true, .ignores_dc = true},
    {.path = NULL},
};
