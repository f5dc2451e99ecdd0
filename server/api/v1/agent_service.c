/* Implements the endpoints for the services and checks that are registered with this agent. */

#include "server/api/v1/agent.h"
#include "server/api/v1/listing.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/agent/agent.h"
#include "server/api/v1/v1.h"
#include "server/base/json_decode.h"
#include "server/config/config.h"
#include "server/state/json/catalog_json.h"

/* --- Shared helpers --- */

static int agent_error_status(int rc)
{
    switch (rc) {
    case AGENT_EINVAL:
        return 400;
    case AGENT_EDENIED:
        return 403;
    case AGENT_ENOTFOUND:
        return 404;
    default:
        return 500;
    }
}

#define CLIENT(request) (&(struct agent_client){&(request)->caller, http_token_sent(request)})

static void agent_request_on_cancel(struct http_request *request)
{
    struct agent_request *wait = request->state;

    agent_wait_cancel(&wait->waiter);
}

static void agent_request_on_free(struct http_request *request)
{
    agent_request_on_cancel(request);
    free(request->state);
}

struct agent_request *agent_request_new(struct http_request *request,
                                        void (*on_wake)(struct agent_waiter *waiter))
{
    struct agent_request *wait = calloc(1, sizeof(*wait));

    if (wait != NULL) {
        wait->request = request;
        wait->waiter.on_wake = on_wake;
        wait->waiter.is_patronis = http_has_own_quotas(request);
        request->state = wait;
        request->on_free = agent_request_on_free;
        request->on_cancel = agent_request_on_cancel;
    }
    return wait;
}

/* The status of a TTL check need not be on disk, because the application repeats it anyway. */
static void agent_on_synced(struct agent_waiter *waiter)
{
    http_reply_empty(CONTAINER_OF(waiter, struct agent_request, waiter)->request, 200);
}

/* A crash would lose a change that is not on disk. Consul also returns status 500 then, which makes
 * Patroni repeat its registration in every cycle. */
static void agent_on_saved(struct agent_waiter *waiter)
{
    struct http_request *request = CONTAINER_OF(waiter, struct agent_request, waiter)->request;
    const char *reason = agent_wait_unsaved(v1_of(request)->agent, waiter);

    if (reason != NULL) {
        http_reply_error(request, 500,
                         "the change is in effect, but could not be saved for a restart: %s. "
                         "Repair the disk, and repeat the request",
                         reason);
    } else {
        http_reply_empty(request, 200);
    }
}

/* Responds to a request that changed a local service or check. `rc` is the result of the change. On
 * success, `reply` responds when the agent has synced the change to the catalog (see
 * agent_wait_synced for the limits of that wait). */
static void agent_reply_later(struct http_request *request, int rc, const struct errmsg *err,
                              void (*reply)(struct agent_waiter *waiter))
{
    if (rc != AGENT_OK) {
        http_reply_error(request, agent_error_status(rc), "%s", err->text);
        return;
    }
    struct agent_request *wait = agent_request_new(request, reply);
    if (wait == NULL) {
        http_reply_error(request, 500, "out of memory");
    } else if (!agent_wait_synced(v1_of(request)->agent, &wait->waiter)) {
        reply(&wait->waiter);
    }
}

static void agent_reply_done(struct http_request *request, int rc, const struct errmsg *err)
{
    agent_reply_later(request, rc, err, agent_on_saved);
}

/* --- Services --- */

/* Returns the service's record without the hidden tags. It may borrow from `tags`. */
static struct catalog_service agent_service_shown(const struct agent *agent,
                                                  const struct agent_service *service,
                                                  struct buffer *tags)
{
    struct catalog_service shown = *agent_service_record(service);

    agent_show_tags(agent, shown.id, &shown.tags, tags);
    return shown;
}

/* Returns the service's ContentHash, which also changes when a tag is hidden. */
static uint64_t agent_content_hash(const struct agent *agent, const struct agent_service *service)
{
    struct buffer tags = {0};
    const struct catalog_service shown = agent_service_shown(agent, service, &tags);
    const uint64_t hash = hash_slice(agent_service_hash(service), shown.tags.packed);

    buffer_deinit(&tags);
    return hash;
}

void v1_agent_put_service(struct buffer *out, const struct v1 *v1,
                          const struct agent_service *service, bool hash)
{
    const struct catalog_service *record = agent_service_record(service);
    struct buffer tags = {0};

    buffer_append_char(out, '{');
    if (record->kind.size > 0) {
        json_member_string(out, "Kind", record->kind);
    }
    json_member_string(out, "ID", record->id);
    json_member_string(out, "Service", record->name);
    json_member(out, "Tags");
    catalog_json_tags(out, agent_service_shown(v1->agent, service, &tags).tags);
    out->failed |= tags.failed;
    buffer_deinit(&tags);
    json_member(out, "Meta");
    catalog_json_map(out, record->meta);
    json_member_u64(out, "Port", record->port);
    json_member_string(out, "Address", record->address);
    if (record->tagged_addresses.count > 0) {
        json_member(out, "TaggedAddresses");
        catalog_json_tagged_addresses(out, record);
    }
    json_member(out, "Weights");
    catalog_json_weights(out, record);
    json_member_bool(out, "EnableTagOverride", record->enable_tag_override);
    /* `extra` holds the fields that are stored but not interpreted (Proxy, Connect) as a JSON
     * object. Copy its members without the braces. */
    if (record->extra.size > 2) {
        json_next(out);
        buffer_append(out, record->extra.data + 1, record->extra.size - 2);
    }
    catalog_json_optional(out, &catalog_service_schema, record);
    json_member_text(out, "Datacenter", v1->config->datacenter);
    if (hash) {
        json_member(out, "ContentHash");
        buffer_printf(out, "\"%016" PRIx64 "\"", agent_content_hash(v1->agent, service));
    }
    buffer_append_char(out, '}');
}

/* Ends a chunk after the record `id`, or the whole object if `id` is NULL. Records can come and go
 * between two chunks, so only their order by ID is reliable. */
static void agent_listing_end(struct listing *listing, const struct slice *id)
{
    if (id != NULL) {
        listing_pause(listing, *id);
    } else {
        buffer_append_text(listing->out, listing->chunk->begun ? "}" : "{}");
        listing->chunk->done = true;
    }
    store_require_memory(listing->txn, !listing->tags.failed);
    listing_deinit(listing);
}

static void agent_chunk_services(struct http_request *request, struct store_txn *txn,
                                 struct http_chunk *chunk)
{
    const struct agent *agent = v1_of(request)->agent;
    struct listing listing = listing_of(request, txn, chunk);
    size_t position = agent_service_seek(agent, buffer_slice(&chunk->last));
    const struct agent_service *service;

    while ((service = agent_service_next(agent, &position)) != NULL) {
        const struct catalog_service shown = agent_service_shown(agent, service, &listing.tags);

        if (http_shows(request,
                       caller_may(&request->caller, RESOURCE_SERVICE, shown.name, ACCESS_READ)) &&
            listing_filter_matches(request, txn, &(struct filter_record){.service = &shown})) {
            listing_open_member(&listing, shown.id);
            v1_agent_put_service(listing.out, v1_of(request), service, false);
        }
        if (listing_full(&listing)) {
            agent_listing_end(&listing, &shown.id);
            return;
        }
    }
    agent_listing_end(&listing, NULL);
}

void v1_agent_services(struct http_request *request)
{
    if (listing_filter_begin(request, FILTER_NODE_SERVICE, false)) {
        http_list_local(request, agent_chunk_services);
    }
}

/* Responds to GET /v1/agent/service/<id>. If the request is a blocking query and the service's
 * content hash still equals the client's ?hash, the request keeps waiting until its deadline
 * instead. */
static void agent_service_reply(struct agent_request *wait)
{
    struct http_request *request = wait->request;
    struct agent *agent = v1_of(request)->agent;
    const struct agent_service *service = agent_service_find(agent, request->rest);
    struct buffer body = {0};
    char hash[17];

    if (service == NULL) {
        http_reply_error(request, 404, "unknown service ID: %.*s", (int)request->rest.size,
                         request->rest.data);
        return;
    }
    if (!http_reauthorize(request) ||
        !http_may(request, RESOURCE_SERVICE, agent_service_record(service)->name, ACCESS_READ)) {
        return;
    }
    if (wait->blocks && agent_content_hash(agent, service) == wait->seen &&
        !http_is_draining(request) && uv_now(v1_of(request)->loop) < wait->waiter.deadline_ms &&
        agent_wait(agent, &wait->waiter)) {
        return;
    }
    (void)snprintf(hash, sizeof(hash), "%016" PRIx64, agent_content_hash(agent, service));
    http_add_header(request, "X-Consul-Contenthash", hash);
    v1_agent_put_service(&body, v1_of(request), service, true);
    http_reply_json_take(request, &body);
}

static void agent_service_on_wake(struct agent_waiter *waiter)
{
    agent_service_reply(CONTAINER_OF(waiter, struct agent_request, waiter));
}

/* Parses a hash of sixteen hexadecimal digits. Returns false for any other text, which cannot match
 * a service's hash. */
static bool agent_parse_hash(struct slice text, uint64_t *hash)
{
    *hash = 0;
    for (size_t i = 0; i < text.size; i++) {
        const int digit = slice_hex(text.data[i]);
        if (digit < 0) {
            return false;
        }
        *hash = *hash << 4 | (uint64_t)digit;
    }
    return text.size == 16;
}

void v1_agent_service(struct http_request *request)
{
    if (!http_parse_wait(request)) { /* This endpoint blocks on ?hash and ignores ?index. */
        return;
    }
    struct agent_request *wait = agent_request_new(request, agent_service_on_wake);
    if (wait == NULL) {
        http_reply_error(request, 500, "out of memory");
        return;
    }
    wait->waiter.deadline_ms = uv_now(v1_of(request)->loop) + http_wait_ms(request);
    wait->blocks = agent_parse_hash(http_param_value(request, "hash"), &wait->seen);
    request->sleeps = true;
    agent_service_reply(wait);
}

void v1_agent_service_register(struct http_request *request)
{
    struct agent *agent = v1_of(request)->agent;
    struct errmsg err;
    json_t *json = v1_registration_body(request);

    if (json == NULL) {
        return;
    }
    const int rc = agent_service_register(agent, CLIENT(request), json,
                                          http_has_param(request, "replace-existing-checks"), &err);
    json_decref(json);
    agent_reply_done(request, rc, &err);
}

void v1_agent_service_deregister(struct http_request *request)
{
    struct errmsg err;

    agent_reply_done(
        request,
        agent_service_deregister(v1_of(request)->agent, CLIENT(request), request->rest, &err),
        &err);
}

/* Parses ?enable as a Go boolean. If it is missing or invalid, sends an error response and returns
 * false. */
static bool agent_parse_enable(struct http_request *request, bool *enable)
{
    const struct http_param *param = http_param(request, "enable");

    if (param == NULL) {
        http_reply_error(request, 400, "Missing value for enable");
        return false;
    }
    if (slice_parse_bool(param->value, enable)) {
        return true;
    }
    http_reply_error(request, 400, "Invalid value for enable: \"%.*s\"", (int)param->value.size,
                     param->value.data);
    return false;
}

void v1_agent_service_maintenance(struct http_request *request)
{
    bool enable;
    struct errmsg err;

    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Missing service ID");
    } else if (agent_parse_enable(request, &enable)) {
        agent_reply_done(request,
                         agent_service_maintenance(v1_of(request)->agent, CLIENT(request),
                                                   request->rest, enable,
                                                   http_param_value(request, "reason"), &err),
                         &err);
    }
}

void v1_agent_node_maintenance(struct http_request *request)
{
    bool enable;
    struct errmsg err;

    if (agent_parse_enable(request, &enable) &&
        http_may(request, RESOURCE_NODE, v1_node_of(request), ACCESS_WRITE)) {
        agent_reply_done(request,
                         agent_node_maintenance(v1_of(request)->agent, CLIENT(request), enable,
                                                http_param_value(request, "reason"), &err),
                         &err);
    }
}

/* --- Checks --- */

/* Parses ?filter. As in Consul, an invalid selector is an error only if the agent has at least one
 * check. Returns false if a response has been sent. */
static bool agent_checks_filter(struct http_request *request)
{
    const struct slice expression = http_param_value(request, "filter");
    struct catalog_check check;
    struct errmsg err = {""};
    size_t position = 0;

    if (expression.size == 0) {
        return true;
    }
    request->filter = filter_new(FILTER_CHECK, expression, &err);
    if (request->filter != NULL) {
        request->owned_bytes += (uint32_t)filter_bytes(request->filter);
        return true;
    }
    if (strncmp(err.text, "Selector ", strlen("Selector ")) != 0) {
        http_reply_error(request, 500, "Failed to create boolean expression evaluator: %s",
                         err.text);
    } else if (agent_check_next(v1_of(request)->agent, &position, &check)) {
        http_reply_error(request, 500, "%s", err.text);
    } else {
        http_reply_json(request, SLICE_LITERAL("{}"));
    }
    return false;
}

static void agent_chunk_checks(struct http_request *request, struct store_txn *txn,
                               struct http_chunk *chunk)
{
    const struct agent *agent = v1_of(request)->agent;
    struct listing listing = listing_of(request, txn, chunk);
    size_t position = agent_check_seek(agent, buffer_slice(&chunk->last));
    struct catalog_check record;

    while (agent_check_next(agent, &position, &record)) {
        agent_show_tags(agent, record.service_id, &record.service_tags, &listing.tags);
        if (http_shows(request, caller_sees_check(&request->caller, &record)) &&
            listing_filter_matches(request, txn,
                                   &(struct filter_record){.checks = &record, .check_count = 1})) {
            listing_open_member(&listing, record.id);
            catalog_json_check(listing.out, &record);
        }
        if (listing_full(&listing)) {
            agent_listing_end(&listing, &record.id);
            return;
        }
    }
    agent_listing_end(&listing, NULL);
}

void v1_agent_checks(struct http_request *request)
{
    if (agent_checks_filter(request)) {
        http_list_local(request, agent_chunk_checks);
    }
}

void v1_agent_check_register(struct http_request *request)
{
    struct errmsg err;
    json_t *json = v1_registration_body(request);

    if (json == NULL) {
        return;
    }
    const int rc = agent_check_register(v1_of(request)->agent, CLIENT(request), json, &err);
    json_decref(json);
    agent_reply_done(request, rc, &err);
}

void v1_agent_check_deregister(struct http_request *request)
{
    struct errmsg err;

    agent_reply_done(
        request,
        agent_check_deregister(v1_of(request)->agent, CLIENT(request), request->rest, &err), &err);
}

static void agent_check_set(struct http_request *request, const char *status)
{
    struct errmsg err;

    agent_reply_later(request,
                      agent_check_update_ttl(v1_of(request)->agent, CLIENT(request), request->rest,
                                             status, http_param_value(request, "note"), &err),
                      &err, agent_on_synced);
}

void v1_agent_check_pass(struct http_request *request)
{
    agent_check_set(request, "passing");
}

void v1_agent_check_warn(struct http_request *request)
{
    agent_check_set(request, "warning");
}

void v1_agent_check_fail(struct http_request *request)
{
    agent_check_set(request, "critical");
}

struct agent_check_change {
    struct slice status;
    struct slice output;
};

void v1_agent_check_update(struct http_request *request)
{
    static const struct json_field fields[] = {
        {"Status", JSON_FIELD_STRING, offsetof(struct agent_check_change, status)},
        {"Output", JSON_FIELD_STRING, offsetof(struct agent_check_change, output)},
    };
    struct agent_check_change change = {SLICE_EMPTY, SLICE_EMPTY};
    struct errmsg err;
    json_t *json = http_body_json(request, "Request decode failed");

    if (json == NULL) {
        return;
    }
    if (!json_decode(json, "checkUpdate", fields, ARRAY_COUNT(fields), &change, &err)) {
        http_reply_error(request, 400, "Request decode failed: %s", err.text);
    } else if (!agent_status_valid(change.status)) {
        http_reply_error(request, 400, "Invalid check status: '%.*s'", (int)change.status.size,
                         change.status.data);
    } else {
        /* The status is a jansson string, so it is NUL-terminated. */
        const int rc = agent_check_update_ttl(v1_of(request)->agent, CLIENT(request), request->rest,
                                              change.status.data, change.output, &err);
        agent_reply_later(request, rc, &err, agent_on_synced);
    }
    json_decref(json);
}
