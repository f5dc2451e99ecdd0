/* Implements the /v1/acl/ endpoints for tokens, policies and roles. Auth methods and binding rules
 * cannot be created, and their endpoints respond like a Consul cluster that has none. */

#include "server/v1/acl.h"

#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/json_decode.h"
#include "server/base/random.h"
#include "server/base/wall.h"
#include "server/state/authorize.h"
#include "server/state/cluster_id.h"
#include "server/state/site_token.h"
#include "server/v1/acl_secondary.h"
#include "server/v1/listing.h"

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

static bool path_is_below(const struct http_request *request, const char *prefix)
{
    return slice_starts_with(request->path, slice_from_text(prefix));
}

static enum acl_kind kind_of(const struct http_request *request)
{
    return path_is_below(request, "/v1/acl/polic")  ? ACL_POLICY
           : path_is_below(request, "/v1/acl/role") ? ACL_ROLE
                                                    : ACL_TOKEN;
}

/* Parses the UUID at the end of the path into request->id. On failure, sends an error response and
 * returns false. `before` is a prefix for the message about a malformed UUID. */
static bool check_path_id(struct http_request *request, const char *before, const char *what)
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

static void read_start_chunks(struct http_request *request,
                              int (*chunk)(struct http_request *, struct store_txn *,
                                           struct http_chunk *))
{
    struct http_read_spec spec = {.flags = ACL_FLAGS, .chunk = chunk};

    listing_watch(&spec, STORE_TOPIC_ACL);
    http_read_start(request, &spec);
}

static void read_start(struct http_request *request,
                       int (*run)(struct http_request *, struct store_txn *,
                                  struct http_read_result *))
{
    struct http_read_spec spec = {.flags = ACL_FLAGS, .run = run};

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

/* Builds the response to a request for one token, policy or role. `rc` is the result of looking up
 * `record` in the store. An expired token is treated as not found. */
static int read_show(struct http_request *request, struct store_txn *txn, int rc,
                     const struct acl_record *record, enum acl_view view,
                     struct http_read_result *result)
{
    if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (rc == STORE_OK && !acl_is_expired(record->expires_ms, wall_now_ms())) {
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
    } else if (kind_of(request) == ACL_ROLE) {
        result->status = 404;
    } else {
        /* Consul 1.15 and later tell a missing record apart from an unknown token of the caller. A
         * Consul agent words that response itself. */
        const bool policy = kind_of(request) == ACL_POLICY;

        result->status = policy && !http_is_call(request) ? 404 : 403;
        result->error = true;
        buffer_printf(&result->body, "%sACL not found",
                      is_self(request) || http_is_call(request) ? ""
                      : policy ? "Requested policy does not exist: "
                               : "token does not exist: ");
    }
    return acl_index(txn, &result->index);
}

static int run_by_id(struct http_request *request, struct store_txn *txn,
                     struct http_read_result *result)
{
    struct acl_record record;
    const int rc = acl_get(txn, kind_of(request), request->rest, &record);

    return read_show(request, txn, rc, &record, token_view(request), result);
}

static int run_by_name(struct http_request *request, struct store_txn *txn,
                       struct http_read_result *result)
{
    struct acl_record record;
    const int rc = acl_find(txn, kind_of(request), request->rest, &record);

    return read_show(request, txn, rc, &record, ACL_VIEW_WHOLE, result);
}

static void acl_by_name(struct http_request *request)
{
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Bad request: Missing %s Name",
                         acl_kind_name(kind_of(request)));
    } else if (!acl_secondary_serve(request, kind_of(request))) {
        read_start(request, run_by_name);
    }
}

/* Returns whether the request has a token, either one that the client sent or the agent's default
 * token. Consul's token/self and logout endpoints treat a missing token like an unknown one. */
static bool has_token(const struct http_request *request)
{
    return http_token_sent(request).size > 0 ||
           !slice_equal(http_token_secret(request), SLICE_LITERAL(ACL_ANONYMOUS_SECRET));
}

/* Adds the cluster ID (struct acl_source) and the index of the last restore to the anonymous token,
 * for a secondary datacenter. */
static int put_source(struct restore_history *restores, struct store_txn *txn, struct buffer *token)
{
    char text[UUID_TEXT_BYTES + 1];
    struct uuid id;
    int rc = cluster_id_get(txn, &id);

    rc = rc != STORE_OK ? rc : restore_history_update(restores, txn);
    if (rc == STORE_OK && !token->failed) {
        uuid_format(&id, text);
        token->size--; /* Reopen the token's object. */
        json_member_text(token, "ClusterID", text);
        json_member_u64(token, "RestoreIndex", restores->indexes[0]);
        buffer_append_char(token, '}');
    }
    return rc;
}

static int run_self(struct http_request *request, struct store_txn *txn,
                    struct http_read_result *result)
{
    struct acl_record record;
    const struct slice secret = http_token_secret(request);
    const int found = acl_identify(txn, secret, &record);
    const int rc = read_show(request, txn, found, &record, ACL_VIEW_WHOLE, result);

    return rc == STORE_OK && found == STORE_OK && http_is_remote(request) &&
                   http_has_param(request, ACL_PRIMARY_PARAM) &&
                   slice_equal(secret, SLICE_LITERAL(ACL_ANONYMOUS_SECRET))
               ? put_source(&v1_of(request)->restores, txn, &result->body)
               : rc;
}

static void acl_self(struct http_request *request)
{
    /* A request without a token must get "ACL not found". run_by_id produces that response, because
     * this path contains no ID and the lookup of an empty ID finds nothing. */
    read_start(request, has_token(request) ? run_self : run_by_id);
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

static int list_index(struct http_request *request, struct store_txn *txn, uint64_t *index)
{
    (void)request;
    return acl_index(txn, index);
}

static void list_one(void *context, const struct acl_record *record)
{
    struct listing *listing = context;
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

static int list_chunk(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk)
{
    struct listing listing = listing_of(request, txn, chunk);
    int rc;

    if (listing_is_waited_for(request, txn, chunk, list_index, &rc)) {
        return rc;
    }
    do {
        rc = acl_visit_from(txn, kind_of(request), &chunk->last, 1, list_one, &listing);
    } while (rc == STORE_OK && chunk->last.size > 0 && !listing_full(&listing));
    if (chunk->last.size == 0) {
        listing_close(&listing);
    }
    return rc;
}

static void acl_list(struct http_request *request)
{
    if (!acl_secondary_serve(request, kind_of(request))) {
        read_start_chunks(request, list_chunk);
    }
}

static bool batch_has_tokens(const struct http_request *request)
{
    return path_is_below(request, "/v1/internal/acl/token");
}

static enum caller_access batch_access(const struct http_request *request)
{
    return batch_has_tokens(request) ? ACCESS_WRITE : ACCESS_READ;
}

/* request->state holds the packed IDs. */
static int batch_chunk(struct http_request *request, struct store_txn *txn,
                       struct http_chunk *chunk)
{
    const struct slice ids = buffer_slice(request->state);
    const enum acl_kind kind = batch_has_tokens(request) ? ACL_TOKEN : ACL_POLICY;
    struct listing listing = listing_of(request, txn, chunk);
    struct reader it = reader_from(ids);
    struct acl_record record;
    int rc;

    if (!caller_may(&request->caller, RESOURCE_ACL, SLICE_EMPTY, batch_access(request))) {
        return CALLER_EDENIED;
    }
    if (listing_is_waited_for(request, txn, chunk, list_index, &rc)) {
        return rc;
    }
    (void)reader_bytes(&it, chunk->offset);
    while (it.at < it.end) {
        rc = acl_get(txn, kind, reader_string(&it), &record);
        if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
            return rc;
        }
        if (rc == STORE_OK && !record.local && !acl_is_expired(record.expires_ms, wall_now_ms())) {
            listing_open(&listing);
            acl_put_record(chunk->out, txn, &record, ACL_VIEW_WHOLE);
        }
        if (listing_full(&listing)) {
            chunk->offset = (size_t)(it.at - ids.data);
            return STORE_OK;
        }
    }
    listing_close(&listing);
    return STORE_OK;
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
        read_start_chunks(request, batch_chunk);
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
        has = acl_get(txn, ACL_ROLE, id, &role) == STORE_OK && is_linked(role.policies, record->id);
    }
    return has;
}

/* Lets a token read its own policies and roles. Consul's client agents need them because they
 * authorize requests locally. The path ends with a comma-separated list of IDs. */
static int run_own(struct http_request *request, struct store_txn *txn,
                   struct http_read_result *result)
{
    const enum acl_kind kind =
        path_is_below(request, "/v1/internal/acl/roles/") ? ACL_ROLE : ACL_POLICY;
    struct acl_record token, record;

    if (acl_find(txn, ACL_TOKEN, http_token_secret(request), &token) != STORE_OK) {
        return CALLER_EDENIED;
    }
    buffer_append_char(&result->body, '[');
    for (size_t at = 0; at + UUID_TEXT_BYTES <= request->rest.size; at += UUID_TEXT_BYTES + 1) {
        if (acl_get(txn, kind, slice_from(request->rest.data + at, UUID_TEXT_BYTES), &record) !=
            STORE_OK) {
            continue;
        }
        if (!token_has(txn, &token, &record) || result->body.size > 2 * ACL_PERMISSIONS_BYTES_MAX) {
            return CALLER_EDENIED;
        }
        acl_put_record(&result->body, txn, &record, ACL_VIEW_WHOLE);
    }
    buffer_append_char(&result->body, ']');
    return acl_index(txn, &result->index);
}

static void acl_own(struct http_request *request)
{
    read_start(request, run_own);
}

/* --- Writing --- */

/* Reads the token, policy or role with the ID request->id from the store and appends it to `out`.
 * The format is the binary one of acl_encode if `raw` is set, and otherwise JSON. On failure, sends
 * an error response and returns false. */
static bool record_fetch(struct http_request *request, bool raw, struct buffer *out)
{
    char id[UUID_TEXT_BYTES + 1];
    struct acl_record record;
    struct store_txn txn;
    int rc = store_read_begin(v1_of(request)->store, &txn);

    if (rc == STORE_OK) {
        uuid_format(&request->id, id);
        rc = acl_get(&txn, kind_of(request), slice_from_text(id), &record);
        if (rc == STORE_OK && acl_is_expired(record.expires_ms, wall_now_ms())) {
            rc = STORE_ENOTFOUND;
        } else if (rc == STORE_OK && raw) {
            acl_encode(out, &record);
        } else if (rc == STORE_OK) {
            acl_put_record(out, &txn, &record,
                           path_is_below(request, "/v1/acl/bootstrap") ? ACL_VIEW_BOOTSTRAP
                                                                       : ACL_VIEW_WHOLE);
        }
        store_read_end(&txn);
    }
    rc = out->failed ? STORE_ENOMEM : rc;
    if (rc == STORE_ENOTFOUND) {
        http_reply_text(request, 403, SLICE_LITERAL("ACL not found"));
    } else if (rc != STORE_OK) {
        http_reply_failure(request, 0, store_strerror(rc));
    }
    return rc == STORE_OK;
}

static void write_on_done(struct http_request *request, const struct command_result *result)
{
    struct buffer json = {0};

    (void)result;
    if (record_fetch(request, false, &json)) {
        http_reply_json(request, buffer_slice(&json));
    }
    buffer_deinit(&json);
}

/* Submits an ACL write. If the record has no ID, generates a random one. A new token without a
 * secret also gets a random secret. */
static void write_start(struct http_request *request, enum acl_verb verb, struct acl_record record,
                        void (*done)(struct http_request *, const struct command_result *))
{
    const struct uuid drawn = random_uuid();
    struct buffer *command = http_command(request);
    char id[UUID_TEXT_BYTES + 1], secret[UUID_TEXT_BYTES + 1];

    if (!uuid_parse(record.id, &request->id)) {
        request->id = random_uuid();
    }
    uuid_format(&request->id, id);
    record.id = slice_from_text(id);
    if (record.name.size == 0 && verb != ACL_UPDATE && verb != ACL_DELETE) {
        uuid_format(&drawn, secret);
        record.name = slice_from_text(secret);
    }
    command_encode_acl(command, verb, &record);
    if (command->failed) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
    } else if (http_check_datacenter(request, 0)) {
        http_write_start(request, buffer_slice(command), done);
    }
}

/* Checks that the IDs in the path and the body are consistent. On failure, sends an error response
 * and returns false. */
static bool put_check_id(struct http_request *request, const struct acl_record *record)
{
    const bool token = record->kind == ACL_TOKEN;
    const bool creates = request->rest.size == 0;
    const char *title = token ? "Token Accessor" : record->kind == ACL_ROLE ? "Role" : "Policy";

    if (creates && record->kind == ACL_POLICY && record->id.size > 0) {
        http_reply_error(request, 400,
                         "Bad request: Cannot specify the ID when creating a new policy");
    } else if (!(creates && token) && record->id.size > 0 &&
               !slice_equal(record->id, request->rest)) {
        http_reply_error(request, 400, "Bad request: %s ID in URL and payload do not match", title);
    } else if (!creates && !token && !uuid_parse(request->rest, &request->id)) {
        http_reply_error(request, 500, "%s ID invalid UUID", title);
    } else {
        return creates || check_path_id(request, "Failed acl token lookup by accessor: ", "token");
    }
    return false;
}

/* Decodes the request body into `form`. On failure, sends a 400 response and returns false. */
static bool form_read(struct http_request *request, enum acl_kind kind, struct acl_form *form)
{
    struct errmsg err;
    char prefix[64];

    (void)snprintf(prefix, sizeof(prefix), "Bad request: %s decoding failed", acl_title(kind));
    form->root = http_body_json(request, prefix);
    if (form->root == NULL) {
        return false;
    }
    if (!acl_form_read(form, kind, &err)) {
        http_reply_error(request, 400, "%s: %s", prefix, err.text);
        return false;
    }
    return true;
}

static void acl_put(struct http_request *request)
{
    const enum acl_verb verb = request->rest.size == 0 ? ACL_CREATE : ACL_UPDATE;
    struct acl_form form = {0};
    struct errmsg err;

    if (form_read(request, kind_of(request), &form) && put_check_id(request, &form.record)) {
        form.record.id = verb == ACL_UPDATE ? request->rest : form.record.id;
        /* Terraform replaces a token whose expiration time comes back in another zone. */
        form.record.expires_zone_minutes = wall_zone_minutes(form.expiration);
        if (acl_form_check(&form, verb, &err) == 0) {
            write_start(request, verb, form.record, write_on_done);
        } else {
            http_reply_failure(request, 0, err.text);
        }
    }
    acl_form_deinit(&form);
}

static void acl_create(struct http_request *request)
{
    if (!acl_secondary_serve(request, kind_of(request))) {
        acl_put(request);
    }
}

static void acl_clone(struct http_request *request)
{
    struct acl_form form = {0};
    struct buffer bytes = {0};
    struct acl_record copy;

    if (form_read(request, ACL_TOKEN, &form) && check_path_id(request, "", "token") &&
        record_fetch(request, true, &bytes)) {
        /* record_fetch has just encoded these bytes, so decoding them cannot fail. */
        (void)acl_decode(buffer_slice(&bytes), &copy);
        copy.id = copy.name = SLICE_EMPTY;
        copy.created_ms = wall_now_ms();
        if (form.record.description.size > 0) {
            copy.description = form.record.description;
        }
        write_start(request, ACL_CLONE, copy, write_on_done);
    }
    buffer_deinit(&bytes);
    acl_form_deinit(&form);
}

/* What the store says about the record that a request deletes. */
struct deletion {
    bool stored;
    bool site_token;
    bool configured_key;      /* It is this server's acl.tokens.site_key. */
    bool final;               /* A configuration file or a restore must not bring it back. */
    struct buffer dependents; /* The clusters whose primaries would be demoted. */
};

static int deletion_inspect(const struct http_request *request, struct store_txn *txn,
                            struct deletion *out)
{
    const struct slice key = slice_from_text(v1_of(request)->config->acl.tokens[ACL_USE_SITE_KEY]);
    const struct slice id = request->rest;
    struct acl_record record = {0};
    const int rc = acl_get(txn, kind_of(request), id, &record);

    out->stored = rc == STORE_OK;
    if (kind_of(request) != ACL_TOKEN || store_ignore_missing(rc) != STORE_OK) {
        return store_ignore_missing(rc);
    }
    if (record.expires_ms == ACL_REVOKED_MS) {
        out->final = true;
        return STORE_OK;
    }
    out->site_token = site_token_id_is_issued(txn, id);
    out->configured_key = out->stored && slice_equal(record.name, key);
    out->final =
        site_token_id_is_reserved(id) ||
        (key.size > 0 && slice_equal(record.description, SLICE_LITERAL(ACL_INITIAL_DESCRIPTION)));
    /* Consul's clients, such as Vault, expect the deletion of an ordinary token to succeed. */
    if (!out->final && !http_has_param(request, "careful")) {
        return STORE_OK;
    }
    return site_token_put_dependents(&out->dependents, txn, id);
}

static void deletion_start(struct http_request *request, const struct deletion *deletion)
{
    const struct acl_record revocation = site_token_revocation(request->rest, wall_now_ms());
    const struct acl_record record = {.kind = kind_of(request), .id = request->rest};
    const bool forced = http_has_param(request, "force");

    /* An RPC call succeeds, because agents before 1.15 would report an internal error. */
    if (!deletion->stored && !deletion->site_token && !http_is_call(request)) {
        http_reply_error(request, 404, "Cannot find %s to delete", acl_kind_name(record.kind));
    } else if (deletion->dependents.size > 0 && !forced) {
        http_reply_error(request, 409,
                         "This may demote the primaries of these Patroni clusters: %.*s. Give "
                         "Patroni another token and wait for its next cycle, or use -force",
                         (int)deletion->dependents.size, deletion->dependents.data);
    } else if (deletion->configured_key && !forced) {
        http_reply_error(request, 409,
                         "All site tokens would stop working, because acl.tokens.site_key is set "
                         "to this key. Replace the key first, or use -force");
    } else if (deletion->final &&
               replica_feature_level(v1_of(request)->replica) >= FEATURE_LEVEL_0_6) {
        write_start(request, ACL_REVOKE, revocation, NULL);
    } else if (deletion->site_token) {
        write_start(request, deletion->stored ? ACL_UPDATE : ACL_CREATE, revocation, NULL);
    } else {
        write_start(request, ACL_DELETE, record, NULL);
    }
}

/* Deletes a token, policy or role. As in Consul 1.15 and later, a missing one gives 404. The store
 * is current, because http_acl_dispatch has caught up with the leader. */
static void acl_delete(struct http_request *request)
{
    struct deletion deletion = {0};
    struct store_txn txn;
    int rc = store_read_begin(v1_of(request)->store, &txn);

    if (rc == STORE_OK) {
        rc = deletion_inspect(request, &txn, &deletion);
        store_read_end(&txn);
    }
    if (rc != STORE_OK) {
        http_reply_failure(request, 0, store_strerror(rc));
    } else if (http_check_datacenter(request, 0)) {
        deletion_start(request, &deletion);
    }
    buffer_deinit(&deletion.dependents);
}

static void acl_one(struct http_request *request)
{
    static const struct slice clone = SLICE_LITERAL("/clone");
    const enum acl_kind kind = kind_of(request);
    const struct slice rest = request->rest;

    if (acl_secondary_serve(request, kind)) {
        return;
    }
    if (request->method == HTTP_METHOD_PUT && kind == ACL_TOKEN && rest.size >= clone.size &&
        slice_equal(slice_from(rest.data + rest.size - clone.size, clone.size), clone)) {
        request->rest.size -= clone.size;
        acl_clone(request);
    } else if (request->method == HTTP_METHOD_PUT) {
        acl_put(request);
    } else if (request->method == HTTP_METHOD_DELETE && kind == ACL_TOKEN && rest.size > 0 &&
               !uuid_parse(rest, &request->id)) {
        http_reply_failure(request, 0, "Accessor ID is missing or an invalid UUID");
    } else if (!check_path_id(request, "", acl_kind_name(kind))) {
        return;
    } else if (request->method == HTTP_METHOD_GET) {
        read_start(request, run_by_id);
    } else if (kind == ACL_TOKEN &&
               slice_equal_nocase(rest, request->caller.permissions->accessor)) {
        http_reply_failure(request, 0,
                           "Deletion of the request's authorization token is not permitted");
    } else {
        acl_delete(request);
    }
}

/* --- ACL bootstrap --- */

/* Returns the reset index, which an operator writes to data_dir/acl-bootstrap-reset in order to
 * bootstrap ACLs again. Returns 0 if there is no such file. If `used` is set, the bootstrap has
 * succeeded, and the file is also removed. */
static uint64_t bootstrap_reset_index(const struct http_request *request, bool used)
{
    const char *dir = v1_of(request)->config->data_dir;
    char path[PATH_MAX], text[32] = "";
    FILE *file = dir != NULL && (size_t)snprintf(path, sizeof(path), "%s/acl-bootstrap-reset",
                                                 dir) < sizeof(path)
                     ? fopen(path, "re")
                     : NULL;

    if (file == NULL) {
        return 0;
    }
    text[fread(text, 1, sizeof(text) - 1, file)] = '\0';
    (void)fclose(file); /* The file was only read. */
    if (used) {
        /* If the removal fails, the file is harmless: its index is outdated now and permits no
         * further bootstrap. */
        (void)unlink(path);
    }
    return strtoull(text, NULL, 10);
}

static void bootstrap_on_done(struct http_request *request, const struct command_result *result)
{
    (void)bootstrap_reset_index(request, true);
    log_write(LOG_INFO, "agent.server.acl", "ACL bootstrap completed");
    write_on_done(request, result);
}

/* Creates the first management token, with a random secret if `secret` is empty. Anyone can request
 * this without a token. The function therefore checks locally whether bootstrapping is still
 * allowed, so that requests that are bound to fail do not reach the Raft log. */
static void bootstrap_start(struct http_request *request, struct slice secret)
{
    const struct v1 *v1 = v1_of(request);
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .name = secret,
                                     .description =
                                         SLICE_LITERAL("Bootstrap Token (Global Management)"),
                                     .created_ms = wall_now_ms(),
                                     .modify_index = bootstrap_reset_index(request, false)};
    struct errmsg err = {"the store cannot be read"};
    struct store_txn txn;
    int rc = store_read_begin(v1->store, &txn);

    if (rc == STORE_OK) {
        rc = acl_check_bootstrap(&txn, token.modify_index, &err);
        if (rc == STORE_OK && secret.size > 0 && acl_token_id_is_taken(&txn, secret)) {
            rc = errmsg_set(&err, ACL_EINVAL, "Invalid Token: SecretID is already in use");
        }
        store_read_end(&txn);
    }
    /* If the configuration specifies a management token, the cluster's first leader creates it, but
     * may not have done so yet. Reject the request anyway, so that no client can bootstrap ACLs
     * before that token exists. */
    if (rc == STORE_OK && token.modify_index == 0 &&
        v1->config->acl.tokens[ACL_USE_MANAGEMENT][0] != '\0') {
        rc = errmsg_set(&err, ACL_EBOOTSTRAPPED,
                        "Permission denied: ACL bootstrap no longer allowed: the configuration has "
                        "a management token");
    }
    if (rc == STORE_OK) {
        write_start(request, ACL_BOOTSTRAP, token, bootstrap_on_done);
    } else {
        http_reply_text(request, rc == ACL_EBOOTSTRAPPED ? 403 : 500, slice_from_text(err.text));
    }
}

static void acl_bootstrap(struct http_request *request)
{
    static const struct json_field fields[] = {{"BootstrapSecret", JSON_FIELD_STRING, 0},
                                               JSON_FIELD_OTHERS};
    struct slice secret = SLICE_EMPTY;
    struct errmsg err;

    if (acl_is_secondary(v1_of(request)->config)) {
        http_reply_error(request, 401,
                         "ACL support disabled: bootstrap the primary datacenter, %s, instead",
                         v1_of(request)->config->primary_datacenter);
        return;
    }
    if (request->body.size == 0) {
        bootstrap_start(request, secret);
        return;
    }
    json_t *root = http_body_json(request, "Request decoding failed");

    if (root == NULL) {
        return;
    }
    /* An RPC call has further members. In an HTTP request, another member may be a misspelling. */
    if (!json_decode(root, "api.BootstrapRequest", fields, http_is_call(request) ? 2 : 1, &secret,
                     &err)) {
        http_reply_error(request, 400, "Request decoding failed: %s", err.text);
    } else if (acl_check_chosen_id(secret, "BootstrapSecret", &err) != 0) {
        http_reply_failure(request, 0, err.text);
    } else {
        bootstrap_start(request, secret);
    }
    json_decref(root);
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

/* --- Unsupported features: auth methods and the ACL API before Consul 1.4 --- */

static void login_list(struct http_request *request)
{
    read_start(request, listing_run_none);
}

static void login_put(struct http_request *request)
{
    const bool rule = path_is_below(request, "/v1/acl/binding-rule");
    json_t *root = http_body_json(request, rule ? "Bad request: BindingRule decoding failed"
                                                : "Bad request: AuthMethod decoding failed");
    const char *name = json_slice(json_find(root, rule ? "AuthMethod" : "Name")).data;
    const char *type = json_slice(json_find(root, "Type")).data;

    if (root == NULL) {
        return;
    }
    if (name[0] == '\0') {
        http_reply_failure(request, 0,
                           rule ? "Invalid Binding Rule: no AuthMethod is set"
                                : "Invalid Auth Method: no Name is set");
    } else if (rule) {
        http_reply_error(request, 500, "cannot find auth method with name \"%s\"", name);
    } else if (strcmp(type, "jwt") != 0 && strcmp(type, "kubernetes") != 0) {
        http_reply_failure(request, 0,
                           "Invalid Auth Method: Type should be one of: [jwt kubernetes]");
    } else {
        http_reply_error(
            request, 501,
            "Auth methods: not supported by Proconsul, see docs/reference/compatibility.md");
    }
    json_decref(root);
}

static void login_one(struct http_request *request)
{
    const bool rule = path_is_below(request, "/v1/acl/binding-rule");

    if (request->method == HTTP_METHOD_PUT) {
        login_put(request);
    } else if (!rule && request->rest.size == 0) {
        http_reply_error(request, 400, "Bad request: Missing auth method name");
    } else if (rule && !check_path_id(request, "", "binding rule")) {
        return;
    } else if (request->method == HTTP_METHOD_GET) {
        http_reply_empty(request, 404);
    } else {
        http_reply_json(request, SLICE_LITERAL("true"));
    }
}

static void acl_login(struct http_request *request)
{
    json_t *root = http_body_json(request, "Bad request: Failed to decode request body");

    if (root != NULL) {
        /* Every login fails, because Proconsul has no auth methods. */
        http_reply_text(request, 403, SLICE_LITERAL("ACL not found"));
    }
    json_decref(root);
}

/* Only a token that was created by a login can log out, and Proconsul has no such tokens. */
static void acl_logout(struct http_request *request)
{
    http_reply_error(request, 403, has_token(request) ? "Permission denied" : "ACL not found");
}

static void acl_legacy(struct http_request *request)
{
    http_reply_error(
        request, 501,
        "Legacy ACLs: not supported by Proconsul, use /v1/acl/token and /v1/acl/policy");
}

#define GET HTTP_METHOD_GET, "OPTIONS,GET"
#define PUT HTTP_METHOD_PUT, "OPTIONS,PUT"
#define POST HTTP_METHOD_POST, "OPTIONS,POST"
#define ONE HTTP_METHOD_GET | HTTP_METHOD_PUT | HTTP_METHOD_DELETE, "OPTIONS,GET,PUT,DELETE"
#define BY(function) .handler = (function), .check = v1_acl_enabled

const struct http_route v1_routes_acl[] = {
    {"/v1/acl/tokens", GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/policies", GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/roles", GET, RESOURCE_ACL, BY(acl_list)},
    {"/v1/acl/token", PUT, RESOURCE_ACL, BY(acl_create)},
    {"/v1/acl/policy", PUT, RESOURCE_ACL, BY(acl_create)},
    {"/v1/acl/role", PUT, RESOURCE_ACL, BY(acl_create)},
    {"/v1/acl/token/", ONE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/policy/", ONE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/role/", ONE, RESOURCE_ACL, BY(acl_one)},
    {"/v1/acl/policy/name/", GET, RESOURCE_ACL, BY(acl_by_name)},
    {"/v1/acl/role/name/", GET, RESOURCE_ACL, BY(acl_by_name)},
    {"/v1/acl/templated-policies", GET, RESOURCE_ACL, BY(acl_template_list)},
    {"/v1/acl/templated-policy/name/", GET, RESOURCE_ACL, BY(acl_template_read)},
    {"/v1/acl/templated-policy/preview/", POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES,
     BY(acl_template_preview)},
    {"/v1/acl/token/self", GET, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(acl_self)},
    {"/v1/acl/bootstrap", PUT, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(acl_bootstrap), .ignores_dc = true},
    {"/v1/internal/acl/authorize", POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_authorize)},
    {"/v1/internal/acl/policies/", GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_own),
     .agents_only = true},
    {"/v1/internal/acl/roles/", GET, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_own),
     .agents_only = true},
    {"/v1/internal/acl/policy-batch", POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_batch),
     .agents_only = true},
    {"/v1/internal/acl/token-batch", POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_batch),
     .agents_only = true},
    {"/v1/acl/auth-methods", GET, RESOURCE_ACL, BY(login_list)},
    {"/v1/acl/binding-rules", GET, RESOURCE_ACL, BY(login_list)},
    {"/v1/acl/auth-method", PUT, RESOURCE_ACL, BY(login_put)},
    {"/v1/acl/binding-rule", PUT, RESOURCE_ACL, BY(login_put)},
    {"/v1/acl/auth-method/", ONE, RESOURCE_ACL, BY(login_one)},
    {"/v1/acl/binding-rule/", ONE, RESOURCE_ACL, BY(login_one)},
    {"/v1/acl/login", POST, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(acl_login)},
    {"/v1/acl/logout", POST, RESOURCE_ACL, HTTP_AUTHZ_NAMES, BY(acl_logout)},
    {"/v1/acl/replication", GET, RESOURCE_PUBLIC, BY(acl_replication_read)},
    {"/v1/acl/replication/resume", PUT, RESOURCE_ACL, HTTP_AUTHZ_ALL, BY(acl_replication_resume)},
    {"/v1/acl/create", PUT, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/update", PUT, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/destroy/", PUT, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/clone/", PUT, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/info/", GET, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/list", GET, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/rules/translate/", GET, RESOURCE_ACL, BY(acl_legacy)},
    {"/v1/acl/rules/translate", POST, RESOURCE_ACL, BY(acl_legacy)},
    {.path = NULL},
};
