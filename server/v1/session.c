/* Implements the /v1/session/ endpoints, which create, renew, destroy and list sessions. */

#include <string.h>

#include "server/base/random.h"
#include "server/config/config.h"
#include "server/json/session_json.h"
#include "server/state/session_request.h"
#include "server/v1/v1.h"
#include "session/session.h"

#define NS_PER_S 1000000000LL
/* Consul interprets a lock delay below this value as seconds instead of nanoseconds. */
#define LOCK_DELAY_SECONDS_BELOW 1000

static const struct slice SERF_HEALTH = {"serfHealth", 10};

/* --- Creating --- */

/* A session parsed from a request, and the buffers that its lists point into. */
struct session_form {
    struct session session;
    struct slice behavior; /* as sent by the client, not yet validated */
    struct buffer checks;
    struct buffer node_checks;
    struct buffer service_checks;
};

static bool form_fail(struct http_request *request, const char *field, const char *wanted)
{
    http_reply_error(request, 400,
                     "Request decode failed: json: cannot unmarshal value into Go struct field "
                     ".%s of type %s",
                     field, wanted);
    return false;
}

/* Reads a string member into `*out`, borrowed from `root`. A missing or null member leaves `*out`
 * unchanged. */
static bool form_string(struct http_request *request, const json_t *root, const char *name,
                        struct slice *out)
{
    const json_t *value = json_find(root, name);

    if (value == NULL || json_is_null(value)) {
        return true;
    }
    if (!json_is_string(value)) {
        return form_fail(request, name, "string");
    }
    *out = (struct slice){json_string_value(value), json_string_length(value)};
    return true;
}

static bool form_strings(struct http_request *request, const json_t *root, const char *name,
                         struct buffer *packed, struct strings *out)
{
    const json_t *value = json_find(root, name);
    uint32_t count = 0;

    if (value == NULL) {
        return true;
    }
    if (json_is_null(value)) {
        *out = STRINGS_NULL;
        return true;
    }
    if (!json_is_array(value)) {
        return form_fail(request, name, "[]string");
    }
    buffer_clear(packed);
    for (size_t i = 0; i < json_array_size(value); i++) {
        const json_t *item = json_array_get(value, i);

        if (json_is_null(item)) {
            continue; /* Skip a null item, which Consul does not reject either. */
        }
        if (json_is_string(item)) {
            strings_pack_add(packed,
                             (struct slice){json_string_value(item), json_string_length(item)});
        } else {
            return form_fail(request, name, "string");
        }
        count++;
    }
    *out = strings_from_packed(buffer_slice(packed), count);
    return true;
}

static bool form_service_checks(struct http_request *request, const json_t *root,
                                struct session_form *form)
{
    const json_t *value = json_find(root, "ServiceChecks");
    uint32_t count = 0;

    if (value == NULL || json_is_null(value)) {
        return true; /* A missing or null ServiceChecks keeps the default. */
    }
    if (!json_is_array(value)) {
        return form_fail(request, "ServiceChecks", "[]structs.ServiceCheck");
    }
    for (size_t i = 0; i < json_array_size(value); i++) {
        const json_t *item = json_array_get(value, i);
        struct slice id = SLICE_EMPTY;
        struct slice name_space = SLICE_EMPTY;

        if (!json_is_object(item) && !json_is_null(item)) {
            return form_fail(request, "ServiceChecks", "structs.ServiceCheck");
        }
        if (!form_string(request, item, "ID", &id) ||
            !form_string(request, item, "Namespace", &name_space)) {
            return false;
        }
        strings_pack_add(&form->service_checks, id);
        strings_pack_add(&form->service_checks, name_space);
        count += 2;
    }
    form->session.service_checks = strings_from_packed(buffer_slice(&form->service_checks), count);
    return true;
}

static int64_t real_to_ns(double value)
{
    /* Imitate Go, which converts a float outside the int64 range to the minimum int64. */
    if (!(value > -9.2e18 && value < 9.2e18)) {
        return INT64_MIN;
    }
    return (int64_t)value;
}

static bool form_lock_delay(struct http_request *request, const json_t *root,
                            struct session_form *form)
{
    const json_t *value = json_find(root, "LockDelay");
    struct errmsg err;
    int64_t ns = 0;

    if (value == NULL || json_is_null(value)) {
        return true;
    }
    if (json_is_string(value)) {
        const struct slice text = {json_string_value(value), json_string_length(value)};

        if (!duration_parse(text, &ns, &err)) {
            http_reply_error(request, 400, "Request decode failed: %s", err.text);
            return false;
        }
    } else if (json_is_number(value)) {
        /* Convert through a double even for an integer, because Consul decodes this number as a Go
         * float64. */
        ns = real_to_ns(json_number_value(value));
    }
    if (ns < LOCK_DELAY_SECONDS_BELOW && !http_is_call(request)) {
        /* A small number means seconds, so convert it to nanoseconds. For a large negative number
         * the product overflows and wraps, as it does in Consul. */
        ns = (int64_t)((uint64_t)ns * (uint64_t)NS_PER_S);
    }
    form->session.lock_delay_ns = (uint64_t)ns;
    return true;
}

static void form_defaults(struct http_request *request, struct session_form *form)
{
    memset(form, 0, sizeof(*form));
    form->session.node = v1_node_of(request);
    form->session.name = SLICE_EMPTY;
    form->session.ttl = SLICE_EMPTY;
    form->behavior = SLICE_EMPTY;
    form->session.service_checks = form->session.checks = form->session.node_checks = STRINGS_NULL;
    if (http_is_call(request)) {
        return;
    }
    form->session.lock_delay_ns = SESSION_LOCK_DELAY_NS_DEFAULT;
    strings_pack_add(&form->checks, SERF_HEALTH);
    form->session.checks = strings_from_packed(buffer_slice(&form->checks), 1);
    strings_pack_add(&form->node_checks, SERF_HEALTH);
    form->session.node_checks = strings_from_packed(buffer_slice(&form->node_checks), 1);
}

static bool form_decode(struct http_request *request, const json_t *root, struct session_form *form)
{
    if (json_is_null(root)) {
        return true;
    }
    if (!json_is_object(root)) {
        http_reply_error(request, 400,
                         "Request decode failed: json: cannot unmarshal value into Go value of "
                         "type structs.Session");
        return false;
    }
    return form_string(request, root, "Name", &form->session.name) &&
           form_string(request, root, "Node", &form->session.node) &&
           form_string(request, root, "Behavior", &form->behavior) &&
           form_string(request, root, "TTL", &form->session.ttl) &&
           form_lock_delay(request, root, form) &&
           form_strings(request, root, "Checks", &form->checks, &form->session.checks) &&
           form_strings(request, root, "NodeChecks", &form->node_checks,
                        &form->session.node_checks) &&
           form_service_checks(request, root, form);
}

static void session_created(struct http_request *request, const struct command_result *result)
{
    char id[UUID_TEXT_BYTES + 1];
    char json[UUID_TEXT_BYTES + 16];

    (void)result;
    uuid_format(&request->id, id);
    const int size = snprintf(json, sizeof(json), "{\"ID\":\"%s\"}", id);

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
    if (!http_is_call(request)) {
        session_request_settle_checks(&form->session);
    }
    const int rc =
        session_request_encode(command, &form->session, form->behavior,
                               (int64_t)v1_of(request)->config->session_ttl_min_ns, &fault);

    if (rc != 0) {
        request->session_ttl_refused = request->session_ttl_refused || rc == SESSION_REQUEST_ETTL;
        http_reply_text(request, 500, buffer_slice(&fault));
    } else if (command->failed || form->checks.failed || form->node_checks.failed ||
               form->service_checks.failed) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
    } else {
        http_write_start(request, buffer_slice(command), session_created);
    }
    buffer_deinit(&fault);
}

static void session_create_handler(struct http_request *request)
{
    struct session_form form;
    json_t *root = NULL;
    bool decoded = true;

    form_defaults(request, &form);
    /* Consul 1.8 ignores a body that has no Content-Length. */
    if (request->has_content_length && request->content_length > 0) {
        root = http_body_json(request, "Request decode failed");
        decoded = root != NULL && form_decode(request, root, &form);
    }
    if (decoded) {
        session_create_form(request, &form);
    }
    json_decref(root);
    buffer_deinit(&form.checks);
    buffer_deinit(&form.node_checks);
    buffer_deinit(&form.service_checks);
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
 * session's node. If the permission is missing, sends a "Permission denied" response and returns
 * false. Sets `*exists` to false if there is no such session. */
static bool session_may_write(struct http_request *request, const struct uuid *id, bool *exists)
{
    struct store_txn txn;
    struct session session;
    bool may = request->caller.unrestricted || !*exists;

    if (!may && store_read_begin(v1_of(request)->store, &txn) == STORE_OK) {
        const int rc = session_get(&txn, id, &session);

        *exists = rc != STORE_ENOTFOUND;
        may = !*exists || (rc == STORE_OK && caller_may(&request->caller, RESOURCE_SESSION,
                                                        session.node, ACCESS_WRITE));
        store_read_end(&txn);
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
    if (command->failed) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    http_write_start(request, buffer_slice(command), NULL);
}

static void session_not_found(struct http_request *request)
{
    http_reply_error(request, 404, "Session id '%.*s' not found", (int)request->rest.size,
                     request->rest.data);
}

static void session_show(struct http_request *request)
{
    struct store_txn txn;
    struct session session;
    struct buffer json = {0};
    int rc = store_read_begin(v1_of(request)->store, &txn);

    if (rc == 0) {
        rc = session_get(&txn, &request->id, &session);
        if (rc == 0) {
            buffer_append_char(&json, '[');
            session_json_put(&json, &session);
            buffer_append_char(&json, ']');
        }
        store_read_end(&txn);
    }
    if (rc == STORE_ENOTFOUND) {
        session_not_found(request);
    } else if (rc != 0) {
        http_reply_failure(request, 0, store_strerror(rc));
    } else {
        http_reply_json(request, buffer_slice(&json));
    }
    buffer_deinit(&json);
}

static void session_on_renewed(void *context, enum replica_error error, bool found)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (http_request_release(request)) {
        if (error != REPLICA_OK) {
            http_reply_failure(request, 0, replica_strerror(error));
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
    const struct journal_entry sender = http_evidence(request);

    http_request_hold(request);
    replica_session_renew(v1_of(request)->replica, &request->id, &sender, session_on_renewed,
                          request);
}

/* --- Reading --- */

enum { SESSION_READ_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS };

/* Starts a read. A blocking query watches the session `id`, or all sessions if `id` is NULL. */
static void session_read(struct http_request *request, const struct uuid *id,
                         int (*run)(struct http_request *, struct store_txn *,
                                    struct http_read_result *))
{
    struct http_read_spec spec = {.flags = SESSION_READ_FLAGS, .watch_count = 1, .run = run};

    spec.watches[0].topic = STORE_TOPIC_SESSION;
    spec.watches[0].key =
        id == NULL ? SLICE_EMPTY : slice_from((const char *)id->bytes, sizeof(id->bytes));
    spec.watches[0].prefix = id == NULL;
    http_read_start(request, &spec);
}

static void session_put_seen(const struct http_request *request, struct buffer *out,
                             const struct session *session)
{
    if (http_shows(request,
                   caller_may(&request->caller, RESOURCE_SESSION, session->node, ACCESS_READ))) {
        session_json_put(out, session);
    }
}

static int session_run_info(struct http_request *request, struct store_txn *txn,
                            struct http_read_result *result)
{
    struct session session;
    struct uuid id;
    int rc = STORE_ENOTFOUND;

    buffer_append_char(&result->body, '[');
    if (uuid_parse(request->rest, &id)) {
        rc = session_get(txn, &id, &session);
    }
    if (rc == 0) {
        session_put_seen(request, &result->body, &session);
    } else if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    buffer_append_char(&result->body, ']');
    return session_index(txn, &result->index);
}

static int session_put_scan(const struct http_request *request, struct session_scan *scan,
                            struct http_read_result *result)
{
    struct session session;
    int rc;

    buffer_append_char(&result->body, '[');
    while ((rc = session_scan_next(scan, &session)) == 0 &&
           result->body.size <= HTTP_ANSWER_BYTES_MAX) {
        session_put_seen(request, &result->body, &session);
    }
    buffer_append_char(&result->body, ']');
    if (rc == 0) {
        buffer_clear(&result->body);
        buffer_append_text(&result->body, "Result too large");
        result->status = 500;
        result->error = true;
        return 0;
    }
    return rc == STORE_ENOTFOUND ? 0 : rc;
}

static int session_run_scan(struct http_request *request, struct store_txn *txn,
                            struct http_read_result *result)
{
    struct session_scan scan;
    int rc = request->rest.size == 0 ? session_scan_begin(&scan, txn)
                                     : session_scan_begin_node(&scan, txn, request->rest);

    if (rc == 0) {
        rc = session_put_scan(request, &scan, result);
        session_scan_end(&scan);
    }
    return rc == 0 ? session_index(txn, &result->index) : rc;
}

static void session_info(struct http_request *request)
{
    bool exists;

    if (http_parse_common(request) &&
        session_path_id(request, SESSION_READ_FLAGS, &request->id, &exists)) {
        session_read(request, &request->id, session_run_info);
    }
}

static void session_list(struct http_request *request)
{
    session_read(request, NULL, session_run_scan);
}

static void session_node(struct http_request *request)
{
    if (!http_parse_common(request)) {
        return;
    }
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Missing node name");
        return;
    }
    session_read(request, NULL, session_run_scan);
}

const struct http_route v1_routes_session[] = {
    {"/v1/session/create", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_create_handler},
    {"/v1/session/destroy/", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_destroy},
    {"/v1/session/renew/", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_renew},
    {"/v1/session/info/", HTTP_METHOD_GET, "OPTIONS,GET", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_info},
    {"/v1/session/list", HTTP_METHOD_GET, "OPTIONS,GET", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_list},
    {"/v1/session/node/", HTTP_METHOD_GET, "OPTIONS,GET", RESOURCE_SESSION, HTTP_JUDGE_NAMES,
     .handler = session_node},
    {.path = NULL},
};
