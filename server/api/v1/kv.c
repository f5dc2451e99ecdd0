/* Implements /v1/kv/: reads, listings and writes. Requests are validated in the same order as in
 * Consul. */

#include <assert.h>

#include "kv/kv.h"
#include "kv/list.h"
#include "server/api/v1/v1.h"
#include "server/config/config.h"
#include "server/state/json/record_json.h"

/* --- Validation --- */

static bool kv_check_key(struct http_request *request)
{
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "Missing key name");
        return false;
    }
    return true;
}

static bool kv_check_conflict(struct http_request *request, const char *const *names)
{
    unsigned present = 0;

    for (; *names != NULL; names++) {
        present += http_has_param(request, *names);
    }
    if (present < 2) {
        return true;
    }
    struct buffer text = {0};

    buffer_append_text(&text, "Conflicting flags: ");
    http_params_encode(&text, request);
    http_reply_text(request, 400, buffer_slice(&text));
    buffer_deinit(&text);
    return false;
}

/* Parses a numeric parameter, which defaults to 0. If it is empty or malformed, sends an error
 * response and returns false. */
static bool kv_check_number(struct http_request *request, const char *name, uint64_t *out)
{
    struct errmsg err;

    *out = 0;
    if (!http_has_param(request, name) ||
        http_parse_u64(http_param_value(request, name), out, &err)) {
        return true;
    }
    http_reply_failure(request, 0, err.text);
    return false;
}

static bool kv_check(struct http_request *request)
{
    static const char *const put_flags[] = {"cas", "acquire", "release", NULL};
    static const char *const delete_flags[] = {"recurse", "cas", NULL};
    uint64_t number;

    if (!http_parse_common(request)) {
        return false;
    }
    switch (request->method) {
    case HTTP_METHOD_GET:
        return http_has_param(request, "keys") || http_has_param(request, "recurse") ||
               kv_check_key(request);
    case HTTP_METHOD_PUT:
        return kv_check_key(request) && kv_check_conflict(request, put_flags) &&
               kv_check_number(request, "flags", &number) &&
               kv_check_number(request, "cas", &number);
    case HTTP_METHOD_DELETE:
        return kv_check_conflict(request, delete_flags) &&
               (http_has_param(request, "recurse") || kv_check_key(request)) &&
               kv_check_number(request, "cas", &number);
    case HTTP_METHOD_POST:
    case HTTP_METHOD_HEAD:
    case HTTP_METHOD_OPTIONS:
    case HTTP_METHOD_OTHER:
        break;
    }
    assert(false && "a method that the route does not let through");
    return false;
}

/* --- Reading --- */

static bool kv_may_read(const struct http_request *request, struct slice key)
{
    return caller_may(&request->caller, RESOURCE_KEY, key, ACCESS_READ);
}

static void kv_run_get(struct http_request *request, struct store_txn *txn,
                       struct http_read_result *result)
{
    struct kv_entry entry;

    if (!kv_may_read(request, request->rest)) {
        result->denied = true;
        return;
    }
    if (!kv_find(txn, request->rest, &entry)) {
        result->status = 404;
        result->index = kv_index(txn);
        return;
    }
    result->index = entry.modify_index;
    if (http_has_param(request, "raw")) {
        /* These headers stop a browser from rendering the value as a web page (CVE-2020-25864). */
        result->content_type = "text/plain";
        http_add_header(request, "X-Content-Type-Options", "nosniff");
        http_add_header(request, "Content-Security-Policy", "sandbox");
        buffer_append_slice(&result->body, entry.value);
        return;
    }
    buffer_append_char(&result->body, '[');
    record_json_kv_entry(&result->body, &entry);
    buffer_append_char(&result->body, ']');
}

static struct slice kv_separator(const struct http_request *request)
{
    const struct http_param *separator = http_param(request, "separator");

    if (separator == NULL) {
        separator = http_param(request, "seperator");
    }
    return separator == NULL ? SLICE_EMPTY : separator->value;
}

/* Appends the next entries of a listing, or their names for ?keys, until the chunk has reached its
 * limit on entries read or on JSON bytes written. */
static void kv_chunk_entries(struct http_request *request, struct store_txn *txn,
                             struct http_chunk *chunk, bool keys)
{
    const struct slice separator = keys ? kv_separator(request) : SLICE_EMPTY;
    struct buffer *out = chunk->out;
    const size_t began_bytes = out == NULL ? 0 : out->size;
    struct kv_list list;
    struct kv_entry entry;

    if (keys && chunk->last.size == 0 && out != NULL) {
        buffer_append_char(out, '[');
    }
    kv_list_begin(&list, txn, request->rest, &chunk->last);
    while (kv_list_next(&list, &entry, &chunk->index)) {
        const bool seen = http_shows(request, kv_may_read(request, entry.key));

        if (seen && !keys) {
            if (out != NULL) {
                buffer_append_char(out, chunk->begun ? ',' : '[');
                record_json_kv_entry(out, &entry);
            }
            chunk->begun = true;
        } else if (seen && out != NULL &&
                   kv_list_name(&chunk->name, entry.key, request->rest, separator)) {
            buffer_append_text(out, chunk->begun ? "," : "");
            json_put_string(out, buffer_slice(&chunk->name));
            chunk->begun = true;
        }
        if (kv_list_full(&list) || (out != NULL && out->size - began_bytes >= HTTP_CHUNK_BYTES)) {
            break;
        }
    }
    chunk->listed = kv_list_end(&list, &chunk->last);
    store_require_memory(txn, !chunk->name.failed);
}

static void kv_chunk(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk)
{
    const bool keys = http_has_param(request, "keys");

    if (request->caller.key_list &&
        !caller_may(&request->caller, RESOURCE_KEY, request->rest, ACCESS_LIST)) {
        chunk->done = chunk->denied = true;
        return;
    }
    if (!chunk->listed) {
        kv_chunk_entries(request, txn, chunk, keys);
    }
    /* After the last entry, read on to determine X-Consul-Index unless it is known. */
    if (chunk->listed) {
        chunk->done =
            chunk->indexed || kv_list_index(txn, request->rest, &chunk->last, &chunk->index);
    }
    chunk->missing = chunk->done && !chunk->begun && (!keys || request->rest.size > 0);
    if (chunk->out != NULL && chunk->done && (keys || chunk->begun)) {
        buffer_append_char(chunk->out, ']');
    }
}

static uint64_t kv_hold_ms(struct http_request *request)
{
    struct consensus *consensus = v1_of(request)->consensus;
    const bool listing = http_has_param(request, "recurse");

    /* The node of a Consul agent is unknown, and that of another datacenter means nothing here. */
    if (http_is_call(request) || http_is_remote(request) ||
        !consensus_read_is_of_cluster(consensus, request->rest, listing) ||
        !kv_may_read(request, request->rest)) {
        return 0;
    }
    /* A response from a moment ago may show the free lock that this node was not to see. */
    http_read_require_current(request);
    return consensus_read_hold_ms(consensus, v1_node_of(request), request->rest, listing);
}

static void kv_read(struct http_request *request)
{
    struct http_read_spec spec = {
        .flags = HTTP_READ_INDEX_HEADERS | HTTP_READ_SHARED,
        .watch_count = 1,
        .run = kv_run_get,
        /* A fence must see every change of the lock at once. */
        .hold_ms = http_is_from_fence(request) ? NULL : kv_hold_ms,
    };

    spec.watches[0].topic = STORE_TOPIC_KV;
    spec.watches[0].key = request->rest;
    if (http_has_param(request, "keys") || http_has_param(request, "recurse")) {
        spec.watches[0].prefix = true;
        spec.chunk = kv_chunk;
    }
    http_read_start(request, &spec);
}

/* --- Writing --- */

static void kv_propose(struct http_request *request, enum command_kv_verb verb, uint64_t flags,
                       uint64_t cas, const struct uuid *session)
{
    struct buffer *command = http_command(request);

    command_encode_kv(command, verb, request->rest, request->body, flags, cas, session);
    http_write_start(request, command, NULL);
}

/* Parses the session ID in ?acquire or ?release. Returns false if a response has been sent
 * instead. */
static bool kv_lock_session(struct http_request *request, const char *name, bool acquire,
                            struct uuid *session)
{
    const struct slice id = http_param_value(request, name);
    struct errmsg err;

    if (id.size == 0) {
        http_reply_failure(request, 0, "missing session");
        return false;
    }
    if (acquire && !session_check_id(id, &err)) {
        http_reply_failure(request, 0, err.text);
        return false;
    }
    if (uuid_parse(id, session)) {
        return true;
    }
    /* The ID is not a UUID, so no such session exists. */
    if (acquire) {
        http_reply_error(request, 500, "invalid session \"%.*s\"", (int)id.size, id.data);
    } else {
        http_reply_json(request, SLICE_LITERAL("false"));
    }
    return false;
}

enum lock_trust v1_lock_trust(const struct http_request *request, struct store_txn *txn,
                              struct slice key, const struct uuid *session)
{
    if (request->caller.unrestricted || !primary_is_member_key(key)) {
        return LOCK_TRUSTED;
    }
    if (txn->store == NULL) {
        store_read_begin(v1_of(request)->store, txn);
    }
    return primary_lock_trust(txn, &request->caller, key, session);
}

static void kv_acquire(struct http_request *request, uint64_t flags)
{
    struct uuid session = {0};

    if (!http_may(request, RESOURCE_KEY, request->rest, ACCESS_WRITE) ||
        !kv_lock_session(request, "acquire", true, &session)) {
        return;
    }
    struct store_txn txn = {0};
    const enum lock_trust trust = v1_lock_trust(request, &txn, request->rest, &session);

    if (!http_read_end(request, &txn)) {
        return;
    }
    struct buffer *command = http_command(request);

    command_encode_lock(command, request->rest, request->body, flags, &session, trust);
    http_write_start(request, command, NULL);
}

static void kv_release(struct http_request *request, uint64_t flags)
{
    struct uuid session = {0};

    if (http_may(request, RESOURCE_KEY, request->rest, ACCESS_WRITE) &&
        kv_lock_session(request, "release", false, &session)) {
        kv_propose(request, COMMAND_KV_UNLOCK, flags, 0, &session);
    }
}

static void kv_put(struct http_request *request)
{
    uint64_t flags;
    uint64_t cas;

    if (!kv_check_number(request, "flags", &flags) || !kv_check_number(request, "cas", &cas) ||
        !http_check_datacenter(request, 0)) {
        return;
    }
    if (http_has_param(request, "acquire")) {
        kv_acquire(request, flags);
    } else if (http_has_param(request, "release")) {
        kv_release(request, flags);
    } else if (http_has_param(request, "cas")) {
        kv_propose(request, COMMAND_KV_CAS, flags, cas, NULL);
    } else {
        kv_propose(request, COMMAND_KV_SET, flags, 0, NULL);
    }
}

static void kv_remove(struct http_request *request)
{
    const struct uuid none = {0};
    uint64_t cas;

    request->body = SLICE_EMPTY;
    if (!kv_check_number(request, "cas", &cas) || !http_check_datacenter(request, 0)) {
        return;
    }
    if (http_has_param(request, "recurse")) {
        kv_propose(request, COMMAND_KV_DELETE_PREFIX, 0, 0, &none);
    } else if (http_has_param(request, "cas")) {
        kv_propose(request, COMMAND_KV_DELETE_CAS, 0, cas, &none);
    } else {
        kv_propose(request, COMMAND_KV_DELETE, 0, 0, &none);
    }
}

static void kv_handle(struct http_request *request)
{
    if (request->method == HTTP_METHOD_GET) {
        kv_read(request);
    } else if (request->method == HTTP_METHOD_PUT) {
        kv_put(request);
    } else {
        kv_remove(request);
    }
}

static uint64_t kv_body_bytes_max(const struct http_request *request)
{
    return v1_of(request)->config->reloadable.kv_value_bytes_max;
}

const struct http_route v1_routes_kv[] = {
    {"/v1/kv/", V1_GET_PUT_DELETE, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = kv_handle, .check = kv_check, .body_bytes_max = kv_body_bytes_max,
     .body_option = "kv_max_value_size"},
    {.path = NULL},
};
