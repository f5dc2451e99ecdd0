/* Implements PUT /v1/txn, which parses a list of operations, runs them atomically and returns their
 * results. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/list.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/v1/v1.h"
#include "server/base/json_decode.h"
#include "server/base/json_flags.h"
#include "server/config/config.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/txn.h"
#include "server/state/json/catalog_json.h"
#include "server/state/json/record_json.h"
#include "server/state/json/registration_json.h"
#include "server/state/json/service_json.h"

/* --- Parsing --- */

struct txn_kv_json {
    struct slice verb;
    struct slice key;
    struct slice value;
    struct slice session;
    uint64_t flags;
    int64_t index;
};
static const struct json_field txn_kv_fields[] = {
    {"Verb", JSON_FIELD_STRING, offsetof(struct txn_kv_json, verb)},
    {"Key", JSON_FIELD_STRING, offsetof(struct txn_kv_json, key)},
    {"Value", JSON_FIELD_STRING, offsetof(struct txn_kv_json, value)},
    {"Flags", JSON_FIELD_FLAGS, offsetof(struct txn_kv_json, flags)},
    {"Index", JSON_FIELD_INT, offsetof(struct txn_kv_json, index)},
    {"Session", JSON_FIELD_STRING, offsetof(struct txn_kv_json, session)},
    {"Namespace", JSON_FIELD_ANY, 0},
    {"Partition", JSON_FIELD_UNSET, 0},
};

/* An operation on a node, service or check, which consists of a verb and a record. */
struct txn_record_json {
    struct slice verb;
    struct slice node;
    const json_t *record;
};
static const struct json_field txn_node_fields[] = {
    {"Verb", JSON_FIELD_STRING, offsetof(struct txn_record_json, verb)},
    {"Node", JSON_FIELD_OBJECT, offsetof(struct txn_record_json, record)},
};
static const struct json_field txn_service_fields[] = {
    {"Verb", JSON_FIELD_STRING, offsetof(struct txn_record_json, verb)},
    {"Node", JSON_FIELD_STRING, offsetof(struct txn_record_json, node)},
    {"Service", JSON_FIELD_OBJECT, offsetof(struct txn_record_json, record)},
};
static const struct json_field txn_check_fields[] = {
    {"Verb", JSON_FIELD_STRING, offsetof(struct txn_record_json, verb)},
    {"Check", JSON_FIELD_OBJECT, offsetof(struct txn_record_json, record)},
};

struct txn_node_json {
    struct fields_json fields;
    const json_t *locality;
    int64_t modify_index;
};
static const struct json_field txn_node_record_fields[] = {
    {"Locality", JSON_FIELD_OBJECT, offsetof(struct txn_node_json, locality)},
    {"ModifyIndex", JSON_FIELD_INT, offsetof(struct txn_node_json, modify_index)},
    {"CreateIndex", JSON_FIELD_ANY, 0},
    {"Partition", JSON_FIELD_UNSET, 0},
    {"PeerName", JSON_FIELD_UNSET, 0},
};
static const struct fields_json_request txn_node_request = {
    .schema = &catalog_node_schema,
    .members = txn_node_record_fields,
    .member_count = ARRAY_COUNT(txn_node_record_fields),
};

struct txn_op_json {
    const json_t *kv;
    const json_t *node;
    const json_t *service;
    const json_t *check;
};
static const struct json_field txn_op_fields[] = {
    {"KV", JSON_FIELD_OBJECT, offsetof(struct txn_op_json, kv)},
    {"Node", JSON_FIELD_OBJECT, offsetof(struct txn_op_json, node)},
    {"Service", JSON_FIELD_OBJECT, offsetof(struct txn_op_json, service)},
    {"Check", JSON_FIELD_OBJECT, offsetof(struct txn_op_json, check)},
};

/* The state of parsing a /v1/txn request. `ops` holds the encoded operations that have been parsed
 * so far. */
struct txn_read {
    const struct http_request *request;
    const struct config *config;
    struct buffer body; /* the request's body, from json_quote_flags */
    struct buffer ops;
    struct store_txn txn; /* for v1_lock_trust */
    bool writes;
    bool reads_trees;
    bool abbreviated; /* The operations were parsed from the result of json_abbreviate. */
    struct errmsg err;
    /* the error message for the first KV value that exceeds kv_max_value_size, or empty */
    struct buffer too_large;
};

/* Checks the length of a verb or session ID. If it is too long, sets read->err and returns
 * false. */
static bool txn_text_fits(struct txn_read *read, const char *name, struct slice text)
{
    if (text.size <= TXN_TEXT_BYTES_MAX) {
        return true;
    }
    return errmsg_fail(&read->err, "%s is longer than %d bytes", name, TXN_TEXT_BYTES_MAX);
}

static void txn_put_op(struct txn_read *read, struct txn_op *op, struct slice verb)
{
    struct uuid session;

    op->verb = txn_verb_from(op->kind, verb);
    /* The result of a "get" without permission is filtered out, as in Consul. Its failure must not
     * reveal that the key is missing. */
    if (op->kind == TXN_KV && op->verb == TXN_GET &&
        !caller_may(&read->request->caller, RESOURCE_KEY, op->key, ACCESS_READ)) {
        op->verb = TXN_GET_OR_EMPTY;
    }
    if (op->verb == TXN_LOCK && uuid_parse(op->session, &session)) {
        op->trust = v1_lock_trust(read->request, &read->txn, op->key, &session);
    }
    op->verb_text = op->verb == TXN_UNKNOWN ? verb : SLICE_EMPTY;
    read->writes = read->writes || txn_verb_writes(op->kind, op->verb);
    read->reads_trees = read->reads_trees || op->verb == TXN_GET_TREE;
    txn_op_encode(&read->ops, op);
}

static bool txn_number_fits(struct txn_read *read, const char *name, int64_t number)
{
    if (number >= 0) {
        return true;
    }
    return errmsg_fail(&read->err,
                       "json: cannot unmarshal number %lld into Go struct field KVTxnOp.KV.%s of "
                       "type uint64",
                       (long long)number, name);
}

static bool txn_read_kv(struct txn_read *read, const json_t *json)
{
    struct txn_kv_json input = {
        .verb = SLICE_EMPTY, .key = SLICE_EMPTY, .value = SLICE_EMPTY, .session = SLICE_EMPTY};
    struct buffer value = {0};
    struct errmsg fault = {""};

    if (!json_decode(json, "api.KVTxnOp", txn_kv_fields, ARRAY_COUNT(txn_kv_fields), &input,
                     &read->err) ||
        !txn_number_fits(read, "Index", input.index) || !txn_text_fits(read, "Verb", input.verb) ||
        !txn_text_fits(read, "Session", input.session)) {
        return false;
    }
    if (input.key.size > COMMAND_KEY_BYTES_MAX) {
        return errmsg_fail(&read->err, "Key is longer than %d bytes", COMMAND_KEY_BYTES_MAX);
    }
    if (read->abbreviated) {
        input.value = json_expand(buffer_slice(&read->body), input.value);
    }
    if (!json_base64_decode(&value, input.value, &read->err)) {
        buffer_deinit(&value);
        return false;
    }
    if (value.size > read->config->reloadable.kv_value_bytes_max && read->too_large.size == 0) {
        buffer_append_text(&read->too_large, "Value for key ");
        buffer_append_quoted(&read->too_large, input.key);
        buffer_printf(&read->too_large, " is too large (%zu > %llu bytes)", value.size,
                      (unsigned long long)read->config->reloadable.kv_value_bytes_max);
    }
    if (input.session.size > 0) {
        (void)session_check_id(input.session, &fault);
    }
    struct txn_op op = {.kind = TXN_KV,
                        .index = (uint64_t)input.index,
                        .key = input.key,
                        .value = buffer_slice(&value),
                        .flags = input.flags,
                        .session = input.session,
                        .session_fault = slice_from_text(fault.text)};
    txn_put_op(read, &op, input.verb);
    read->ops.failed = read->ops.failed || value.failed;
    buffer_deinit(&value);
    return true;
}

static bool txn_read_node(struct txn_read *read, const json_t *json)
{
    struct txn_record_json input = {.verb = SLICE_EMPTY};
    struct txn_node_json node = {0};
    struct fields_json_buffers buffers = {0};

    if (!json_decode(json, "api.NodeTxnOp", txn_node_fields, ARRAY_COUNT(txn_node_fields), &input,
                     &read->err) ||
        !txn_text_fits(read, "Verb", input.verb) ||
        !fields_json_decode(&txn_node_request, input.record != NULL ? input.record : json_null(),
                            "api.Node", &node.fields, &read->err) ||
        !service_json_read_locality(node.locality, &node.fields.record.node.locality, &read->err)) {
        return false;
    }
    struct txn_op op = {.kind = TXN_NODE,
                        .index = node.modify_index < 0 ? 0 : (uint64_t)node.modify_index,
                        .node = fields_json_pack(&node.fields, &buffers).node};

    if (op.node.datacenter.size == 0) {
        op.node.datacenter = slice_from_text(read->config->datacenter);
    }
    txn_put_op(read, &op, input.verb);
    read->ops.failed = read->ops.failed || buffers.failed;
    fields_json_buffers_deinit(&buffers);
    return true;
}

static bool txn_read_service(struct txn_read *read, const json_t *json)
{
    struct txn_record_json input = {.verb = SLICE_EMPTY, .node = SLICE_EMPTY};
    struct catalog_service_buffers buffers = {.extra = NULL};
    struct txn_op op = {.kind = TXN_SERVICE};
    json_t *none = json_object();
    bool ok = json_decode(json, "api.ServiceTxnOp", txn_service_fields,
                          ARRAY_COUNT(txn_service_fields), &input, &read->err) &&
              txn_text_fits(read, "Verb", input.verb) &&
              registration_json_read_service(input.record != NULL ? input.record : none,
                                             "api.AgentService", &buffers, &op.service, &read->err);

    if (ok) {
        /* registration_json_read_service uses the service's name as its ID if the ID is missing.
         * Undo that default here, because a "get" operation looks up a service by ID only and must
         * see that the ID is missing. */
        if (json_slice(json_find(input.record, "ID")).size == 0) {
            op.service.id = SLICE_EMPTY;
        }
        op.service.node = input.node;
        op.index = op.service.modify_index;
        txn_put_op(read, &op, input.verb);
        read->ops.failed = read->ops.failed || buffers.fields.failed;
    }
    catalog_service_buffers_deinit(&buffers);
    json_decref(none);
    return ok;
}

static bool txn_read_check(struct txn_read *read, const json_t *json)
{
    struct txn_record_json input = {.verb = SLICE_EMPTY};
    struct buffer record = {0};
    struct txn_op op = {.kind = TXN_CHECK};
    json_t *none = json_object();
    bool ok = json_decode(json, "api.CheckTxnOp", txn_check_fields, ARRAY_COUNT(txn_check_fields),
                          &input, &read->err) &&
              txn_text_fits(read, "Verb", input.verb) &&
              registration_json_read_check(input.record != NULL ? input.record : none, true,
                                           SLICE_EMPTY, &record, &read->err);

    if (ok && !record.failed) {
        struct reader it = reader_from(buffer_slice(&record));

        ok = catalog_check_decode(reader_string(&it), &op.check);
        assert(ok); /* The record was encoded just above. */
        if (json_slice(json_find(input.record, "CheckID")).size == 0) {
            op.check.id = SLICE_EMPTY;
        }
        /* Consul 1.8 does not store a check's Type when the check is written by a transaction. A
         * check that follows a session would not work without it. */
        if (!session_check_is(&op.check)) {
            op.check.type = SLICE_EMPTY;
        }
        op.index = op.check.modify_index;
        txn_put_op(read, &op, input.verb);
    }
    read->ops.failed = read->ops.failed || record.failed;
    buffer_deinit(&record);
    json_decref(none);
    return ok;
}

/* Parses one operation. As in Consul, an operation that has none of the members KV, Node, Service
 * and Check is skipped. */
static bool txn_read_op(struct txn_read *read, const json_t *json)
{
    struct txn_op_json input = {0};

    if (!json_decode(json, "api.TxnOp", txn_op_fields, ARRAY_COUNT(txn_op_fields), &input,
                     &read->err)) {
        return false;
    }
    if (input.kv != NULL) {
        return txn_read_kv(read, input.kv);
    }
    if (input.node != NULL) {
        return txn_read_node(read, input.node);
    }
    if (input.service != NULL) {
        return txn_read_service(read, input.service);
    }
    return input.check == NULL || txn_read_check(read, input.check);
}

/* Parses all operations. On failure, sends an error response and returns false. */
static bool txn_read_all(struct http_request *request, const json_t *list, struct txn_read *read)
{
    size_t i;
    json_t *item;

    if (!json_is_array(list) && !json_is_null(list)) {
        http_reply_error(request, 400,
                         "Failed to parse body: json: cannot unmarshal %s into Go value of type "
                         "api.TxnOps",
                         json_go_type(list));
        return false;
    }
    json_array_foreach(list, i, item)
    {
        if (json_is_null(item)) {
            http_reply_error(request, 400, "Failed to parse body: operation %zu is null", i);
            return false;
        }
        if (!txn_read_op(read, item)) {
            http_reply_error(request, 400, "Failed to parse body: %s", read->err.text);
            return false;
        }
    }
    if (json_array_size(list) > TXN_OPS_MAX) {
        http_reply_error(request, 413, "Transaction contains too many operations (%zu > %d)",
                         json_array_size(list), TXN_OPS_MAX);
        return false;
    }
    if (read->too_large.size > 0) {
        http_reply_text(request, 413, buffer_slice(&read->too_large));
        return false;
    }
    store_require_memory(&read->txn, !read->ops.failed);
    return http_read_end(request, &read->txn);
}

/* --- The response --- */

/* Appends a result to the list, unless the caller may not see it. `*begun` says whether the list
 * already has an element, which may have been sent in an earlier chunk. */
static void txn_put_result(struct buffer *out, const struct txn_result *result,
                           const struct http_request *request, bool *begun)
{
    if (!http_shows(request, authorize_txn_result(&request->caller, result))) {
        return;
    }
    buffer_append_text(out, *begun ? ",{" : "{");
    *begun = true;
    switch (result->kind) {
    case TXN_KV:
        json_member(out, "KV");
        record_json_kv_entry(out, &result->entry);
        break;
    case TXN_NODE:
        json_member(out, "Node");
        catalog_json_node(out, &result->node, v1_of(request)->config->datacenter);
        break;
    case TXN_SERVICE:
        json_member(out, "Service");
        catalog_json_service_stored(out, &result->service);
        break;
    case TXN_CHECK:
        json_member(out, "Check");
        catalog_json_check_stored(out, &result->check);
        break;
    }
    buffer_append_char(out, '}');
}

static void txn_put_errors(struct buffer *out, struct reader *it)
{
    struct buffer text = {0};
    enum txn_part part;
    struct slice words;
    uint32_t op;
    uint8_t parts;

    json_open(out, '[');
    while (txn_error_next(it, &op, &parts)) {
        buffer_clear(&text);
        for (uint8_t i = 0; i < parts && txn_error_part(it, &part, &words); i++) {
            if (part == TXN_PART_QUOTED) {
                buffer_append_quoted(&text, words);
            } else {
                buffer_append_slice(&text, words);
            }
        }
        json_open(out, '{');
        json_member_u64(out, "OpIndex", op);
        json_member_string(out, "What", buffer_slice(&text));
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
    out->failed = out->failed || text.failed;
    buffer_deinit(&text);
}

/* Converts `response`, the encoded result of a transaction, to the JSON response body and returns
 * the HTTP status. The closing brace is left out, so that the caller can add members. */
static int txn_put_response(struct buffer *out, struct slice response,
                            const struct http_request *request)
{
    struct reader it = reader_from(response);
    const bool ok = reader_u8(&it) != 0;

    json_open(out, '{');
    if (ok) {
        struct txn_result result;
        bool begun = false;

        json_member_open(out, "Results", '[');
        while (txn_result_next(&it, &result)) {
            txn_put_result(out, &result, request, &begun);
        }
        buffer_append_char(out, ']');
        json_member_json(out, "Errors", "null");
        return 200;
    }
    json_member_json(out, "Results", "null");
    json_member(out, "Errors");
    txn_put_errors(out, &it);
    return 409;
}

static void txn_send(struct http_request *request, int status, struct buffer *body)
{
    buffer_append_char(body, '}');
    if (request->pretty && body->size <= HTTP_PRETTY_BYTES_MAX) {
        struct buffer pretty = {0};

        json_indent(&pretty, buffer_slice(body));
        buffer_deinit(body);
        *body = pretty;
    }
    http_reply_buffer(request, status, "application/json", NULL, body);
    buffer_deinit(body);
}

static void txn_reply(struct http_request *request, struct slice response)
{
    struct buffer body = {0};

    if (response.size == 0) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    txn_send(request, txn_put_response(&body, response, request), &body);
}

/* The large results of a write, which are converted to JSON in steps. */
struct txn_results {
    struct reader rest; /* borrows from `response` */
    struct buffer body;
    bool begun;
    char response[];
};

static void txn_results_free(struct http_request *request)
{
    struct txn_results *results = request->state;

    buffer_deinit(&results->body);
    free(results);
}

static void txn_results_step(struct http_request *request)
{
    struct txn_results *results = request->state;
    const char *const start = results->rest.at;
    struct txn_result result;

    while (txn_result_next(&results->rest, &result)) {
        txn_put_result(&results->body, &result, request, &results->begun);
        if (results->rest.at - start >= HTTP_CHUNK_BYTES) {
            const size_t bytes = max_u64(results->body.size, (size_t)(results->rest.end - start));

            http_request_continue(request, bytes, txn_results_step);
            return;
        }
    }
    struct buffer body = results->body; /* The response frees `results`. */

    results->body = (struct buffer){0};
    buffer_append_text(&body, "],\"Errors\":null");
    txn_send(request, 200, &body);
}

static void txn_on_applied(struct http_request *request, const struct command_result *result)
{
    const struct slice response = command_response(result);
    const bool steps = response.size > HTTP_CHUNK_BYTES && response.data[0] != 0;
    struct txn_results *results = steps ? malloc(sizeof(*results) + response.size) : NULL;

    if (results == NULL) {
        txn_reply(request, response);
        return;
    }
    *results = (struct txn_results){0};
    memcpy(results->response, response.data, response.size);
    results->rest = reader_from(slice_from(results->response + 1, response.size - 1));
    buffer_append_text(&results->body, "{\"Results\":[");
    request->state = results;
    request->on_free = txn_results_free;
    http_request_continue(request, response.size, txn_results_step);
}

/* --- Read-only transactions --- */

/* Completes the response to a read-only transaction. */
static void txn_chunk_end(const struct http_request *request, struct http_chunk *chunk)
{
    struct consensus_freshness freshness;

    consensus_freshness(v1_of(request)->consensus, &freshness);
    json_member_u64(chunk->out, "Index", 0);
    json_member_u64(chunk->out, "LastContact", freshness.last_contact_ms * NS_PER_MS);
    json_member_bool(chunk->out, "KnownLeader", freshness.known_leader);
    json_member_text(chunk->out, "ConsistencyLevel", "");
    buffer_append_char(chunk->out, '}');
    chunk->done = true;
}

/* Authorizes the operations and looks for errors before any result is written, because an error
 * changes the status. On success, chunk->state is a reader over the operations still to run. */
static void txn_chunk_begin(struct http_request *request, struct store_txn *txn,
                            struct http_chunk *chunk)
{
    const struct slice ops = buffer_slice(request->state);
    const uint64_t start_ns = uv_hrtime();
    struct buffer response = {0};
    const bool ok = authorize_txn(&request->caller, &(struct guard){.txn = txn}, ops, &response) &&
                    txn_run_dry(txn, ops, &response);

    metrics_time_ns(v1_of(request)->metrics, METRIC_TXN_READ, uv_hrtime() - start_ns);
    chunk->indexed = true;
    if (ok) {
        chunk->state = malloc(sizeof(struct reader));
        chunk->on_free = free;
        if (store_require_memory(txn, chunk->state != NULL)) {
            *(struct reader *)chunk->state = reader_from(ops);
            buffer_append_text(chunk->out, "{\"Results\":[");
        }
    } else if (store_require_memory(txn, !response.failed)) {
        chunk->status = txn_put_response(chunk->out, buffer_slice(&response), request);
        txn_chunk_end(request, chunk);
    }
    buffer_deinit(&response);
}

/* Continues a get-tree until the output has `end_bytes` or the step has read enough entries.
 * Returns true at the end of the tree. */
static bool txn_chunk_tree(const struct http_request *request, struct store_txn *txn,
                           struct http_chunk *chunk, struct slice prefix, size_t end_bytes)
{
    struct txn_result result = {.kind = TXN_KV};
    struct kv_list list;

    kv_list_begin(&list, txn, prefix, &chunk->last);
    while (kv_list_next(&list, &result.entry, &chunk->index)) {
        txn_put_result(chunk->out, &result, request, &chunk->begun);
        if (kv_list_full(&list) || chunk->out->size >= end_bytes) {
            break;
        }
    }
    return kv_list_end(&list, &chunk->last);
}

/* Runs the single encoded operation `op`, which txn_chunk_begin has found to succeed. */
static void txn_chunk_op(const struct http_request *request, struct store_txn *txn,
                         struct http_chunk *chunk, struct slice op)
{
    struct buffer response = {0};
    struct txn_result result;

    /* The first byte of the response repeats the result. */
    (void)txn_run(txn, 0, (struct session_stamp){0}, op, NULL, &response);
    struct reader it = reader_from(store_bytes(txn, &response));

    if (reader_u8(&it) != 0 && txn_result_next(&it, &result)) {
        txn_put_result(chunk->out, &result, request, &chunk->begun);
    }
    buffer_deinit(&response);
}

/* Serves a read-only transaction as a listing, so that a large tree does not block the event loop.
 * All chunks come from one store snapshot. */
static void txn_chunk(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk)
{
    const size_t end_bytes = chunk->out->size + HTTP_CHUNK_BYTES;

    if (chunk->state == NULL) {
        txn_chunk_begin(request, txn, chunk);
    }
    while (store_ok(txn) && !chunk->done && chunk->out->size < end_bytes) {
        struct reader *rest = chunk->state;
        struct reader after = *rest;
        struct txn_op op;

        if (!txn_op_next(&after, &op)) {
            buffer_append_text(chunk->out, "],\"Errors\":null");
            txn_chunk_end(request, chunk);
            return;
        }
        if (op.verb != TXN_GET_TREE) {
            txn_chunk_op(request, txn, chunk, slice_from(rest->at, (size_t)(after.at - rest->at)));
        } else if (!txn_chunk_tree(request, txn, chunk, op.key, end_bytes)) {
            return;
        }
        *rest = after;
        buffer_clear(&chunk->last);
    }
}

/* Checks the caller's ACL permissions for each operation of a writing transaction. http_write_start
 * checks them again, but cannot list the denied operations in the response, as this function does.
 * Also checks the size of the trees that it reads. If any operation is rejected or the store cannot
 * be read, sends the response and returns false. */
static bool txn_check_caller(struct http_request *request, struct slice ops)
{
    struct buffer response = {0};
    struct store_txn txn;

    store_read_begin(v1_of(request)->store, &txn);
    const bool may =
        authorize_txn(&request->caller, &(struct guard){.txn = &txn}, ops, &response) &&
        txn_trees_fit(&txn, ops, &response);
    const bool checked = http_read_end(request, &txn);

    if (checked && !may) {
        txn_reply(request, buffer_slice(&response));
    }
    buffer_deinit(&response);
    return checked && may;
}

static void txn_start_write(struct http_request *request, const struct txn_read *read)
{
    struct buffer *command = http_command(request);
    const struct slice ops = buffer_slice(&read->ops);
    /* A needless check is expensive, because its read commits the store's open transaction. */
    const bool checks = !request->caller.unrestricted || read->reads_trees;

    if (!http_check_datacenter(request, 0) || (checks && !txn_check_caller(request, ops))) {
        return;
    }
    command_encode_txn(command, ops);
    http_write_start(request, command, txn_on_applied);
}

/* Like http_body_json. The values of keys make up most of a body, and bypass the parser. No other
 * operation accepts a member of that name and depth. */
static json_t *txn_parse(struct http_request *request, struct txn_read *read)
{
    enum { VALUE_DEPTH = 3 }; /* the list, an operation, and its member "KV" */
    struct buffer shorter = {0};
    json_t *list = NULL;

    if (!http_body_json_admit(request)) {
        return NULL;
    }
    json_quote_flags(&read->body, request->body, VALUE_DEPTH);
    const struct slice body = buffer_slice(&read->body);

    if (read->body.failed) {
        http_reply_error(request, 500, "out of memory");
        return NULL;
    }
    if (json_abbreviate(&shorter, body, SLICE_LITERAL("\"Value\":"), VALUE_DEPTH)) {
        list = json_loadb(shorter.data, shorter.size, JSON_ALLOW_NUL, NULL);
    }
    buffer_deinit(&shorter);
    read->abbreviated = list != NULL;
    /* The full body gives the error message, and may still be acceptable. */
    return list != NULL ? list : http_json_parse(request, body, "Failed to parse body");
}

static void txn_handle(struct http_request *request)
{
    struct txn_read read = {.request = request, .config = v1_of(request)->config};
    json_t *list = txn_parse(request, &read);

    if (list == NULL) {
        buffer_deinit(&read.body);
        return;
    }
    if (txn_read_all(request, list, &read)) {
        if (read.writes) {
            txn_start_write(request, &read);
        } else if (http_request_keep(request, &read.ops)) {
            http_read_start(request, &(struct http_read_spec){.flags = HTTP_READ_LEADER_HEADERS,
                                                              .chunk = txn_chunk});
        }
    }
    store_read_abort(&read.txn); /* It is still open if the operations were invalid. */
    buffer_deinit(&read.body);
    buffer_deinit(&read.ops);
    buffer_deinit(&read.too_large);
    json_decref(list);
}

static uint64_t txn_body_bytes_max(const struct http_request *request)
{
    return v1_of(request)->config->reloadable.txn_request_bytes_max;
}

const struct http_route v1_routes_txn[] = {
    {"/v1/txn", V1_PUT, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .handler = txn_handle,
     .body_bytes_max = txn_body_bytes_max, .body_option = "txn_max_req_len"},
    {.path = NULL},
};
