/* Implements the /v1/session/ endpoints, which create, renew, destroy and list sessions. */

#include "session/session.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"
#include "server/base/random.h"
#include "server/config/config.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/session_request.h"
#include "server/state/json/session_json.h"

/* Returns the accessor ID to record in a session, or an empty slice if none can be recorded. */
static struct slice session_accessor(const struct http_request *request)
{
    if (request->caller.permissions == NULL) {
        return SLICE_EMPTY;
    }
    return request->caller.permissions->accessor;
}

/* --- Creating --- */

void v1_reply_id(struct http_request *request, const struct command_result *result)
{
    char json[UUID_TEXT_BYTES + 16];

    (void)result;
    const int size = snprintf(json, sizeof(json), "{\"ID\":\"%s\"}", uuid_text(&request->id).text);

    http_reply_json(request, (struct slice){json, (size_t)size});
}

static void session_create_form(struct http_request *request, struct session_form *form)
{
    struct buffer *command = http_command(request);
    struct buffer fault = {0};

    if (!http_check_datacenter(request, 0) ||
        !http_may(request, RESOURCE_SESSION, form->session.node, ACCESS_WRITE)) {
        return;
    }
    request->id = random_uuid();
    form->session.id = request->id;
    form->session.accessor = session_accessor(request);
    form->session.scope = caller_scope(&request->caller);
    if (!http_is_call(request)) {
        session_request_resolve_checks(&form->session);
    }
    const int rc =
        session_request_encode(command, &form->session, form->behavior,
                               (int64_t)v1_of(request)->config->session_ttl_min_ns, &fault);

    if (rc != 0) {
        request->session_ttl_refused = request->session_ttl_refused || rc == SESSION_REQUEST_ETTL;
        http_reply_text(request, 500, buffer_slice(&fault));
    } else if (form->out_of_memory) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
    } else {
        http_write_start(request, command, v1_reply_id);
    }
    buffer_deinit(&fault);
}

static void session_create_handler(struct http_request *request)
{
    struct session_form form;
    json_t *root = NULL;
    struct errmsg err;

    /* Consul 1.8 ignores a body that has no Content-Length. */
    if (request->has_content_length && request->content_length > 0 &&
        (root = http_body_json(request, "Request decode failed")) == NULL) {
        return;
    }
    if (session_form_read(&form, root, v1_node_of(request), http_is_call(request), &err)) {
        session_create_form(request, &form);
    } else {
        http_reply_error(request, 400, "Request decode failed: %s", err.text);
    }
    session_form_deinit(&form);
    json_decref(root);
}

/* --- Destroying and renewing --- */

/* Parses the session ID in the request path. On failure, sends Consul's error response and returns
 * false. Some IDs pass Consul's validation but are not UUIDs. No session can have such an ID, so
 * the function then returns true and sets `*exists` to false. */
static bool session_path_id(struct http_request *request, unsigned flags, struct uuid *id,
                            bool *exists)
{
    struct errmsg err;

    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Missing session");
        return false;
    }
    if (!http_check_datacenter(request, flags)) {
        return false;
    }
    if (!session_check_id(request->rest, &err)) {
        http_reply_failure(request, flags, err.text);
        return false;
    }
    *exists = uuid_parse(request->rest, id);
    return true;
}

/* Checks that ACLs allow the caller to change the session. The required permission depends on the
 * session's node. If the permission is missing or the store cannot be read, responds and returns
 * false. Sets `*exists` to false if there is no such session. */
static bool session_may_write(struct http_request *request, const struct uuid *id, bool *exists)
{
    struct store_txn txn;
    struct session session;

    if (request->caller.unrestricted || !*exists) {
        return true;
    }
    store_read_begin(v1_of(request)->store, &txn);
    *exists = session_find(&txn, id, &session);
    const bool may = !*exists || authorize_session_write(&request->caller, &txn, &session);

    if (!http_read_end(request, &txn)) {
        return false;
    }
    if (!may) {
        http_reply_denied(request);
    }
    return may;
}

static void session_destroy(struct http_request *request)
{
    struct buffer *command = http_command(request);
    struct errmsg err;
    struct uuid id;
    bool exists;

    if (!request->caller.unrestricted && request->rest.size > 0 &&
        !session_check_id(request->rest, &err)) {
        http_reply_error(request, 500, "Session lookup failed: %s", err.text);
        return;
    }
    if (!session_path_id(request, 0, &id, &exists) || !session_may_write(request, &id, &exists)) {
        return;
    }
    if (!exists) {
        http_reply_json(request, SLICE_LITERAL("true"));
        return;
    }
    command_encode_session_destroy(command, &id, SLICE_LITERAL("destroyed by client"));
    http_write_start(request, command, NULL);
}

static void session_not_found(struct http_request *request)
{
    http_reply_error(request, 404, "Session id '%.*s' not found", (int)request->rest.size,
                     request->rest.data);
}

/* Errors are ignored, because the next renewal tries again. */
static void session_on_token_recorded(void *context, enum consensus_error error,
                                      const struct command_result *result)
{
    (void)context;
    (void)error;
    (void)result;
}

/* Responds to a renewal. If the client has changed its token, also records the new one, so that the
 * servers know which revocation would end the session. The response does not wait for that. */
static void session_show(struct http_request *request)
{
    const struct slice accessor = session_accessor(request);
    struct buffer *command = http_command(request);
    struct store_txn txn;
    struct session session;
    struct buffer json = {0};

    store_read_begin(v1_of(request)->store, &txn);
    const bool found = session_find(&txn, &request->id, &session);

    if (found) {
        buffer_append_char(&json, '[');
        session_json_put(&json, &session);
        buffer_append_char(&json, ']');
        if (accessor.size > 0 && !slice_equal(accessor, session.accessor)) {
            command_encode_session_token(command, &request->id, accessor);
        }
        store_require_memory(&txn, !json.failed && !command->failed);
    }
    if (!http_read_end(request, &txn)) {
        buffer_deinit(&json);
        return;
    }
    if (command->size > 0) {
        consensus_propose(v1_of(request)->consensus, buffer_slice(command),
                          session_on_token_recorded, NULL);
    }
    if (found) {
        http_reply_json(request, buffer_slice(&json));
    } else {
        session_not_found(request);
    }
    buffer_deinit(&json);
}

static void session_on_renewed(void *context, enum consensus_error error, bool found)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (http_request_unpin(request)) {
        if (error != CONSENSUS_OK) {
            http_reply_failure(request, 0, consensus_strerror(error));
        } else if (!found) {
            session_not_found(request);
        } else {
            session_show(request);
        }
    }
    http_conn_leave(conn);
}

static void session_renew(struct http_request *request)
{
    bool exists;

    /* Consul validates the common query parameters, such as ?stale and ?wait, for a renewal,
     * although it does not for a destroy. */
    if (!http_parse_common(request) || !session_path_id(request, 0, &request->id, &exists) ||
        !session_may_write(request, &request->id, &exists)) {
        return;
    }
    if (!exists) {
        session_not_found(request);
        return;
    }
    const struct journal_entry sender = http_journal_origin(request);

    http_request_pin(request);
    consensus_session_renew(v1_of(request)->consensus, &request->id, &sender, session_on_renewed,
                            request);
}

/* --- Reading --- */

enum { SESSION_READ_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS };

/* Starts a read. A blocking query watches the session `id`, or all sessions if `id` is NULL. */
static void session_read(struct http_request *request, const struct uuid *id,
                         struct http_read_spec spec)
{
    spec.flags = SESSION_READ_FLAGS | HTTP_READ_SHARED;
    spec.watch_count = 1;

    spec.watches[0].topic = STORE_TOPIC_SESSION;
    spec.watches[0].key =
        id == NULL ? SLICE_EMPTY : slice_from((const char *)id->bytes, sizeof(id->bytes));
    spec.watches[0].prefix = id == NULL;
    http_read_start(request, &spec);
}

static bool session_is_seen(const struct http_request *request, const struct session *session)
{
    return http_shows(request,
                      caller_may(&request->caller, RESOURCE_SESSION, session->node, ACCESS_READ));
}

static void session_run_info(struct http_request *request, struct store_txn *txn,
                             struct http_read_result *result)
{
    struct session session;
    struct uuid id;

    buffer_append_char(&result->body, '[');
    if (uuid_parse(request->rest, &id) && session_find(txn, &id, &session) &&
        session_is_seen(request, &session)) {
        session_json_put(&result->body, &session);
    }
    buffer_append_char(&result->body, ']');
    result->index = session_index(txn);
}

static void session_put_scan(struct listing *listing, struct session_scan *scan)
{
    struct session session;

    if (listing->chunk->last.size > 0) {
        session_scan_seek(scan, buffer_slice(&listing->chunk->last));
    }
    while (session_scan_next(scan, &session)) {
        if (session_is_seen(listing->request, &session)) {
            listing_open(listing);
            session_json_put(listing->out, &session);
        }
        if (listing_full(listing)) {
            listing_pause(listing, scan->key);
            return;
        }
    }
    listing_close(listing);
}

static void session_list_chunk(struct http_request *request, struct store_txn *txn,
                               struct http_chunk *chunk)
{
    struct listing listing = listing_of(request, txn, chunk);
    struct session_scan scan;

    if (listing_is_waited_for(request, txn, chunk, session_index)) {
        return;
    }
    if (request->rest.size == 0) {
        session_scan_begin(&scan, txn);
    } else {
        session_scan_begin_node(&scan, txn, request->rest);
    }
    session_put_scan(&listing, &scan);
    session_scan_end(&scan);
}

static void session_info(struct http_request *request)
{
    bool exists;

    if (http_parse_common(request) &&
        session_path_id(request, SESSION_READ_FLAGS, &request->id, &exists)) {
        session_read(request, &request->id, (struct http_read_spec){.run = session_run_info});
    }
}

static void session_list(struct http_request *request)
{
    session_read(request, NULL, (struct http_read_spec){.chunk = session_list_chunk});
}

static void session_node(struct http_request *request)
{
    if (http_check_named(request, SESSION_READ_FLAGS, "Missing node name")) {
        session_list(request);
    }
}

const struct http_route v1_routes_session[] = {
    {"/v1/session/create", V1_PUT, RESOURCE_SESSION, HTTP_AUTHZ_NAMES,
     .handler = session_create_handler},
    {"/v1/session/destroy/", V1_PUT, RESOURCE_SESSION, HTTP_AUTHZ_NAMES,
     .handler = session_destroy},
    {"/v1/session/renew/", V1_PUT, RESOURCE_SESSION, HTTP_AUTHZ_NAMES, .handler = session_renew},
    {"/v1/session/info/", V1_GET, RESOURCE_SESSION, HTTP_AUTHZ_NAMES, .handler = session_info},
    {"/v1/session/list", V1_GET, RESOURCE_SESSION, HTTP_AUTHZ_NAMES, .handler = session_list},
    {"/v1/session/node/", V1_GET, RESOURCE_SESSION, HTTP_AUTHZ_NAMES, .handler = session_node},
    {.path = NULL},
};
