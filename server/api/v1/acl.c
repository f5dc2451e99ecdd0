/* Routes the /v1/acl/ endpoints for tokens, policies and roles, and implements those that read. */

#include "server/api/v1/acl.h"

#include "server/api/v1/acl_secondary.h"
#include "server/api/v1/listing.h"
#include "server/base/wall.h"
#include "server/state/tables/cluster_id.h"

enum {
    ACL_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS | HTTP_READ_BARE_404,
    /* maximum number of checks in one request to /v1/internal/acl/authorize */
    ACL_QUESTIONS_MAX = 64,
};

bool v1_acl_enabled(struct http_request *request)
{
    const struct config *config = v1_of(request)->config;

    if (!config->acl.enabled) {
        http_reply_text(request, 401, SLICE_LITERAL("ACL support disabled"));
    } else if (acl_is_secondary(config) && http_has_param(request, ACL_PRIMARY_PARAM)) {
        http_reply_error(request, 500,
                         "%s is not the primary datacenter: its primary_datacenter is %s",
                         config->datacenter, config->primary_datacenter);
    } else {
        return true;
    }
    return false;
}

bool acl_path_is_below(const struct http_request *request, const char *prefix)
{
    return slice_starts_with(request->path, slice_from_text(prefix));
}

enum acl_kind acl_kind_of(const struct http_request *request)
{
    return acl_path_is_below(request, "/v1/acl/polic")  ? ACL_POLICY
           : acl_path_is_below(request, "/v1/acl/role") ? ACL_ROLE
                                                        : ACL_TOKEN;
}

bool acl_check_path_id(struct http_request *request, const char *before, const char *what)
{
    struct errmsg err;

    if (uuid_parse(request->rest, &request->id)) {
        return true;
    }
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Bad request: Missing %s ID", what);
        return false;
    }
    (void)errmsg_set(&err, 0, "%sfailed acl %s lookup: index error: %s", before, what,
                     request->rest.size != UUID_TEXT_BYTES ? "UUID must be 36 characters"
                                                           : "Invalid UUID");
    http_reply_failure(request, request->method == HTTP_METHOD_GET ? ACL_FLAGS : 0, err.text);
    return false;
}

/* --- Reading --- */

void acl_read_start(struct http_request *request, struct http_read_spec spec)
{
    spec.flags = ACL_FLAGS;
    listing_watch(&spec, STORE_TOPIC_ACL);
    http_read_start(request, &spec);
}

static bool is_self(const struct http_request *request)
{
    return slice_equal(request->path, SLICE_LITERAL("/v1/acl/token/self"));
}

/* Returns the view of a token for this caller. Secrets require acl:write. */
static enum acl_view token_view(const struct http_request *request)
{
    return caller_may(&request->caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_WRITE) ? ACL_VIEW_WHOLE
                                                                                 : ACL_VIEW_HIDDEN;
}

/* Builds the response to a request for one token, policy or role. `record` is NULL if there is
 * none. An expired token is treated as not found. */
static void read_show(struct http_request *request, struct store_txn *txn,
                      const struct acl_record *record, enum acl_view view,
                      struct http_read_result *result)
{
    if (record != NULL && !acl_is_expired(record->expires_ms, wall_now_ms())) {
        const bool expanded =
            record->kind == ACL_TOKEN && !is_self(request) && http_has_param(request, "expanded");
        /* The additional members are in the token for HTTP, but next to it in an RPC reply. */
        const bool nested = expanded && http_is_call(request);

        buffer_append_text(&result->body, nested ? "{\"Token\":" : "");
        acl_put_record(&result->body, txn, record, view);
        if (expanded && !result->body.failed) {
            result->body.size -= nested ? 0 : 1; /* Reopen the token's object. */
            acl_put_expansion(&result->body, txn, record, v1_of(request)->config);
            buffer_append_char(&result->body, '}');
        }
    } else if (acl_kind_of(request) == ACL_ROLE) {
        result->status = 404;
    } else {
        /* Consul 1.15 and later tell a missing record apart from an unknown token of the caller. A
         * Consul agent words that response itself. */
        const bool policy = acl_kind_of(request) == ACL_POLICY;

        result->status = policy && !http_is_call(request) ? 404 : 403;
        result->error = true;
        buffer_printf(&result->body, "%sACL not found",
                      is_self(request) || http_is_call(request) ? ""
                      : policy ? "Requested policy does not exist: "
                               : "token does not exist: ");
    }
    result->index = acl_index(txn);
}

static void run_by_id(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result)
{
    struct acl_record record;
    const bool found = acl_find_by_id(txn, acl_kind_of(request), request->rest, &record);

    read_show(request, txn, found ? &record : NULL, token_view(request), result);
}

static void run_by_name(struct http_request *request, struct store_txn *txn,
                        struct http_read_result *result)
{
    struct acl_record record;
    const bool found = acl_find_by_name(txn, acl_kind_of(request), request->rest, &record);

    read_show(request, txn, found ? &record : NULL, ACL_VIEW_WHOLE, result);
}

static void acl_by_name(struct http_request *request)
{
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Bad request: Missing %s Name",
                         acl_kind_name(acl_kind_of(request)));
    } else if (!acl_secondary_serve(request, acl_kind_of(request))) {
        acl_read_start(request, (struct http_read_spec){.run = run_by_name});
    }
}

bool acl_has_token(const struct http_request *request)
{
    return http_token_sent(request).size > 0 ||
           !slice_equal(http_token_secret(request), SLICE_LITERAL(ACL_ANONYMOUS_SECRET));
}

/* Adds the cluster ID (struct acl_source) and the index of the last restore of the ACLs to the
 * anonymous token, for a secondary datacenter. */
static void put_source(struct restore_history *restores, struct store_txn *txn,
                       struct http_read_result *result)
{
    struct buffer *token = &result->body;
    struct uuid id;

    if (!cluster_id_find(txn, &id)) {
        buffer_clear(token);
        buffer_append_text(token, "the cluster has no ID yet");
        result->status = 500;
        result->error = true;
        return;
    }
    if (!token->failed) {
        token->size--; /* Reopen the token's object. */
        json_member_text(token, "ClusterID", uuid_text(&id).text);
        json_member_u64(token, "RestoreIndex", restore_history_acl_index(restores, txn));
        buffer_append_char(token, '}');
    }
}

static void run_self(struct http_request *request, struct store_txn *txn,
                     struct http_read_result *result)
{
    struct acl_record record;
    const struct slice secret = http_token_secret(request);
    const bool found = acl_find_by_secret(txn, secret, &record);

    read_show(request, txn, found ? &record : NULL, ACL_VIEW_WHOLE, result);
    if (found && http_is_remote(request) && http_has_param(request, ACL_PRIMARY_PARAM) &&
        slice_equal(secret, SLICE_LITERAL(ACL_ANONYMOUS_SECRET))) {
        put_source(&v1_of(request)->restores, txn, result);
    }
}

static void acl_self(struct http_request *request)
{
    /* A request without a token must get "ACL not found". run_by_id produces that response, because
     * this path contains no ID and the lookup of an empty ID finds nothing. */
    acl_read_start(request,
                   (struct http_read_spec){.run = acl_has_token(request) ? run_self : run_by_id});
}

/* Returns true if the token has a service identity or a builtin/service template for `service`. */
static bool token_is_for(const struct acl_record *token, struct slice service)
{
    struct reader it = strings_begin(token->services);
    struct slice name, variable, where;
    bool found = false;

    while (!found && strings_next(&it, &variable) && strings_next(&it, &where)) {
        found = slice_equal_nocase(variable, service);
    }
    it = strings_begin(token->templates);
    while (!found && strings_next(&it, &name) && strings_next(&it, &variable) &&
           strings_next(&it, &where)) {
        found = slice_equal(name, SLICE_LITERAL(ACL_TEMPLATE_SERVICE)) &&
                slice_equal_nocase(variable, service);
    }
    return found;
}

static void list_one(struct listing *listing, const struct acl_record *record)
{
    const struct slice policy = http_param_value(listing->request, "policy");
    const struct slice role = http_param_value(listing->request, "role");
    const struct slice service = http_param_value(listing->request, "servicename");
    const bool token = record->kind == ACL_TOKEN;
    /* A secondary datacenter lists the global tokens, and then reads the secrets that it needs. */
    const bool global = http_has_param(listing->request, "global");

    if (!acl_is_expired(record->expires_ms, wall_now_ms()) && !(global && record->local) &&
        http_param_value(listing->request, "authmethod").size == 0 &&
        (policy.size == 0 || strings_contain_nocase(record->policies, policy)) &&
        (role.size == 0 || strings_contain_nocase(record->roles, role)) &&
        (service.size == 0 || !token || token_is_for(record, service))) {
        const enum acl_view view = global ? ACL_VIEW_HIDDEN : token_view(listing->request);

        listing_open(listing);
        acl_put_record(listing->out, listing->txn, record, token ? view : ACL_VIEW_LISTED);
    }
}

static void list_chunk(struct http_request *request, struct store_txn *txn,
                       struct http_chunk *chunk)
{
    struct listing listing = listing_of(request, txn, chunk);
    struct acl_record record;
    struct acl_scan scan;

    if (listing_is_waited_for(request, txn, chunk, acl_index)) {
        return;
    }
    const struct slice policy = http_param_value(request, "policy");
    const struct slice link = policy.size > 0 ? policy : http_param_value(request, "role");

    acl_scan_from(&scan, txn, acl_kind_of(request), link, buffer_slice(&chunk->last));
    while (acl_scan_next(&scan, &record)) {
        list_one(&listing, &record);
        if (listing_full(&listing)) {
            break;
        }
    }
    acl_scan_pause(&scan, &chunk->last);
    if (chunk->last.size == 0) {
        listing_close(&listing);
    }
}

static void acl_list(struct http_request *request)
{
    if (!acl_secondary_serve(request, acl_kind_of(request))) {
        acl_read_start(request, (struct http_read_spec){.chunk = list_chunk});
    }
}

static bool batch_has_tokens(const struct http_request *request)
{
    return acl_path_is_below(request, "/v1/internal/acl/token");
}

static enum caller_access batch_access(const struct http_request *request)
{
    return batch_has_tokens(request) ? ACCESS_WRITE : ACCESS_READ;
}

/* request->state holds the packed IDs. */
static void batch_chunk(struct http_request *request, struct store_txn *txn,
                        struct http_chunk *chunk)
{
    const struct slice ids = buffer_slice(request->state);
    const enum acl_kind kind = batch_has_tokens(request) ? ACL_TOKEN : ACL_POLICY;
    struct listing listing = listing_of(request, txn, chunk);
    struct reader it = reader_from(ids);
    struct acl_record record;

    if (!caller_may(&request->caller, RESOURCE_ACL, SLICE_EMPTY, batch_access(request))) {
        chunk->denied = chunk->done = true;
        return;
    }
    if (listing_is_waited_for(request, txn, chunk, acl_index)) {
        return;
    }
    (void)reader_bytes(&it, chunk->offset);
    while (it.at < it.end) {
        if (acl_find_by_id(txn, kind, reader_string(&it), &record) && !record.local &&
            !acl_is_expired(record.expires_ms, wall_now_ms())) {
            listing_open(&listing);
            acl_put_record(chunk->out, txn, &record, ACL_VIEW_WHOLE);
        }
        if (listing_full(&listing)) {
            chunk->offset = (size_t)(it.at - ids.data);
            return;
        }
    }
    listing_close(&listing);
}

/* Serves whole policies or global tokens, with their secrets, to a secondary datacenter. Only the
 * IDs are kept while the request waits, because the parsed body can be far larger. */
static void acl_batch(struct http_request *request)
{
    if (!http_may(request, RESOURCE_ACL, SLICE_EMPTY, batch_access(request))) {
        return;
    }
    json_t *root = http_body_json(request, "Bad request: Failed to decode request body");
    const json_t *ids = json_find(root, batch_has_tokens(request) ? "AccessorIDs" : "PolicyIDs");
    struct buffer packed = {0};

    for (size_t i = 0; i < json_array_size(ids); i++) {
        buffer_put_string(&packed, json_slice(json_array_get(ids, i)));
    }
    if (root != NULL && http_request_keep(request, &packed)) {
        acl_read_start(request, (struct http_read_spec){.chunk = batch_chunk});
    }
    json_decref(root);
}

static bool is_linked(struct strings pairs, struct slice id)
{
    struct reader it = strings_begin(pairs);
    struct slice linked, name;
    bool found = false;

    while (!found && strings_next(&it, &linked) && strings_next(&it, &name)) {
        found = slice_equal_nocase(linked, id);
    }
    return found;
}

static bool token_has(struct store_txn *txn, const struct acl_record *token,
                      const struct acl_record *record)
{
    struct reader it = strings_begin(token->roles);
    struct acl_record role;
    struct slice id, name;
    bool has = is_linked(record->kind == ACL_ROLE ? token->roles : token->policies, record->id);

    while (!has && strings_next(&it, &id) && strings_next(&it, &name)) {
        has = acl_find_by_id(txn, ACL_ROLE, id, &role) && is_linked(role.policies, record->id);
    }
    return has;
}

/* Lets a token read its own policies and roles. Consul's client agents need them because they
 * authorize requests locally. The path ends with a comma-separated list of IDs. */
static void run_own(struct http_request *request, struct store_txn *txn,
                    struct http_read_result *result)
{
    const enum acl_kind kind =
        acl_path_is_below(request, "/v1/internal/acl/roles/") ? ACL_ROLE : ACL_POLICY;
    struct acl_record token, record;

    if (!acl_find_by_name(txn, ACL_TOKEN, http_token_secret(request), &token)) {
        result->denied = true;
        return;
    }
    buffer_append_char(&result->body, '[');
    for (size_t at = 0; at + UUID_TEXT_BYTES <= request->rest.size; at += UUID_TEXT_BYTES + 1) {
        const struct slice id = slice_from(request->rest.data + at, UUID_TEXT_BYTES);

        if (!acl_find_by_id(txn, kind, id, &record)) {
            continue;
        }
        if (!token_has(txn, &token, &record) || result->body.size > 2 * ACL_PERMISSIONS_BYTES_MAX) {
            result->denied = true;
            return;
        }
        acl_put_record(&result->body, txn, &record, ACL_VIEW_WHOLE);
    }
    buffer_append_char(&result->body, ']');
    result->index = acl_index(txn);
}

static void acl_own(struct http_request *request)
{
    acl_read_start(request, (struct http_read_spec){.run = run_own});
}

static void acl_one(struct http_request *request)
{
    const enum acl_kind kind = acl_kind_of(request);
    const struct slice rest = request->rest;

    if (acl_secondary_serve(request, kind)) {
        return;
    }
    if (request->method == HTTP_METHOD_PUT && kind == ACL_TOKEN &&
        slice_take_suffix(&request->rest, SLICE_LITERAL("/clone"))) {
        v1_acl_clone(request);
    } else if (request->method == HTTP_METHOD_PUT) {
        v1_acl_put(request);
    } else if (request->method == HTTP_METHOD_DELETE && kind == ACL_TOKEN && rest.size > 0 &&
               !uuid_parse(rest, &request->id)) {
        http_reply_failure(request, 0, "Accessor ID is missing or an invalid UUID");
    } else if (!acl_check_path_id(request, "", acl_kind_name(kind))) {
        return;
    } else if (request->method == HTTP_METHOD_GET) {
        acl_read_start(request, (struct http_read_spec){.run = run_by_id});
    } else if (kind == ACL_TOKEN &&
               slice_equal_nocase(rest, request->caller.permissions->accessor)) {
        http_reply_failure(request, 0,
                           "Deletion of the request's authorization token is not permitted");
    } else {
        v1_acl_delete(request);
    }
}

/* --- Permission queries --- */

static int authorize_one(const struct caller *caller, const json_t *question, struct buffer *out,
                         struct errmsg *err)
{
    const struct slice word = json_slice(json_find(question, "Resource"));
    const struct slice segment = json_slice(json_find(question, "Segment"));
    const struct slice level = json_slice(json_find(question, "Access"));
    const enum caller_access access = caller_access_from(level);
    enum caller_resource resource = 0;

    while (resource < RESOURCE_PUBLIC &&
           !slice_equal(word, slice_from_text(caller_resource_names[resource]))) {
        resource++;
    }
    if (resource == RESOURCE_PUBLIC && !slice_equal(word, SLICE_LITERAL("intention"))) {
        return errmsg_set(err, -1, "Invalid ACL resource requested: \"%s\"", word.data);
    }
    if (access == 0 || access == ACCESS_DENY ||
        (access == ACCESS_LIST && resource != RESOURCE_KEY)) {
        return errmsg_set(err, -1, "Invalid access level for %s resource: %s", word.data,
                          level.data);
    }
    json_open(out, '{');
    json_member_string(out, "Resource", word);
    if (segment.size > 0) {
        json_member_string(out, "Segment", segment);
    }
    json_member_string(out, "Access", level);
    json_member_bool(out, "Allow",
                     resource != RESOURCE_PUBLIC && caller_may(caller, resource, segment, access));
    buffer_append_char(out, '}');
    return 0;
}

static void acl_authorize(struct http_request *request)
{
    json_t *questions = http_body_json(request, "Bad request: Failed to decode request body");
    struct buffer json = {0};
    struct errmsg err;
    int rc = 0;

    if (questions == NULL) {
        return;
    }
    if (json_array_size(questions) > ACL_QUESTIONS_MAX) {
        rc = errmsg_set(&err, -1, "Refusing to process more than %d authorizations at once",
                        ACL_QUESTIONS_MAX);
    }
    buffer_append_char(&json, '[');
    for (size_t i = 0; rc == 0 && i < json_array_size(questions); i++) {
        rc = authorize_one(&request->caller, json_array_get(questions, i), &json, &err);
    }
    buffer_append_char(&json, ']');
    if (rc == 0) {
        http_reply_json(request, buffer_slice(&json));
    } else {
        http_reply_error(request, 400, "Bad request: %s", err.text);
    }
    buffer_deinit(&json);
    json_decref(questions);
}

#define BY(function) .handler = (function), .check = v1_acl_enabled

const struct http_route v1_routes_acl[] = {
    {"/v1/acl/tokens", V1_GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/policies", V1_GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/roles", V1_GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/token", V1_PUT, RESOURCE_ACL, BY(v1_acl_create)},
    {"/v1/acl/policy", V1_PUT, RESOURCE_ACL, BY(v1_acl_create)},
    {"/v1/acl/role", V1_PUT, RESOURCE_ACL, BY(v1_acl_create)},
    {"/v1/acl/token/", V1_GET_PUT_DELETE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/policy/", V1_GET_PUT_DELETE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/role/", V1_GET_PUT_DELETE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/policy/name/", V1_GET, RESOURCE_ACL, BY(acl_by_name)},
    {"/v1/acl/role/name/", V1_GET, RESOURCE_ACL, BY(acl_by_name)},
    {"/v1/acl/templated-policies", V1_GET, RESOURCE_ACL, BY(acl_template_list)},
    {"/v1/acl/templated-policy/name/", V1_GET, RESOURCE_ACL, BY(acl_template_read)},
    {"/v1/acl/templated-policy/preview/", V1_POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES,
     BY(acl_template_preview)},
    {"/v1/acl/token/self", V1_GET, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(acl_self)},
    {"/v1/acl/bootstrap", V1_PUT, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(v1_acl_bootstrap),
     .ignores_dc = true, .public = true},
    {"/v1/internal/acl/authorize", V1_POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_authorize)},
    {"/v1/internal/acl/policies/", V1_GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_own),
     .agents_only = true},
    {"/v1/internal/acl/roles/", V1_GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_own),
     .agents_only = true},
    {"/v1/internal/acl/policy-batch", V1_POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_batch),
     .agents_only = true},
    {"/v1/internal/acl/token-batch", V1_POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_batch),
     .agents_only = true},
    {"/v1/acl/replication", V1_GET, RESOURCE_PUBLIC, BY(acl_replication_read)},
    {"/v1/acl/replication/resume", V1_PUT, RESOURCE_ACL, HTTP_AUTHZ_ALL,
     BY(acl_replication_resume)},
    {.path = NULL},
};
