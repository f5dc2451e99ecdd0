/* Keeps the bodies of the repeated queries that an agent relays, and rebuilds the next ones. */

#include <stdlib.h>

#include "kv/util/decimal.h"
#include "kv/util/hash.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_kept.h"

enum { KEPT_SLOTS = 16384 }; /* Several times the queries that an agent relays by default. */

static struct http_kept *kept_by_id(struct http_server *http, uint64_t id)
{
    return http_kept_find(http, (uint32_t)id, SLICE_EMPTY, id);
}

/* Returns the entry for the body that the response describes, or NULL if there is no space. */
static struct http_kept *kept_for(struct http_server *http, const struct http_delta *delta)
{
    struct http_kept *kept = kept_by_id(http, delta->id);

    return kept != NULL
               ? kept
               : http_kept_add(http, (uint32_t)delta->id, SLICE_EMPTY, delta->id, delta->size);
}

/* Drops an entry that no query is using or will name. Accepts NULL. */
static void kept_drop_if_unused(struct http_server *http, struct http_kept *kept)
{
    if (kept != NULL && kept->pins == 0 && (kept->slots == 0 || kept->body == NULL)) {
        http_kept_drop(http, kept);
    }
}

static void kept_unpin(struct http_server *http, struct http_kept *kept)
{
    if (kept != NULL) {
        kept->pins--;
        kept_drop_if_unused(http, kept);
    }
}

/* Makes `kept`, which may be NULL, the base of the next queries that use `slot`. */
static void kept_set_latest(struct http_server *http, uint64_t *slot, struct http_kept *kept)
{
    struct http_kept *before = kept_by_id(http, *slot);

    *slot = kept == NULL ? 0 : kept->id;
    if (kept != NULL) {
        kept->slots++;
    }
    /* An entry that was dropped and added again does not count its earlier slots. */
    if (before != NULL && before->slots > 0) {
        before->slots--;
        kept_drop_if_unused(http, before);
    }
}

/* Clients take any connection from their pool, so the token and the query identify a watcher. */
static size_t kept_slot_of(const struct http_request *request)
{
    static const char *const varying[] = {"index", "wait", NULL};
    uint64_t hash = hash_slice(request->conn->http->tokens_seed, http_token_sent(request));

    hash = hash_slice(hash, request->path);
    for (size_t i = 0; i < request->param_count; i++) {
        if (!slice_is_one_of(request->params[i].name, varying)) {
            hash = hash_slice(hash_slice(hash, request->params[i].name), request->params[i].value);
        }
    }
    return (hash ^ hash >> 32) % KEPT_SLOTS;
}

void http_kept_query_begin(struct http_request *request, struct http_kept_query *query,
                           struct buffer *out)
{
    struct http_server *http = request->conn->http;
    struct http_kept_table *table = &http->sharing.kept;

    if (request->method != HTTP_METHOD_GET ||
        (!http_has_param(request, "index") && !http_has_param(request, "cached"))) {
        return;
    }
    if (table->latest == NULL) {
        table->latest = calloc(KEPT_SLOTS, sizeof(*table->latest));
    }
    /* A server compresses once for all watchers, but this agent would do so for each. It also could
     * not compose a response while the request's body is still being streamed. */
    if (table->latest == NULL || !request->conn->complete ||
        http_reply_compresses(request, SIZE_MAX)) {
        http_put_header_text(out, HTTP_DELTA_HEADER, "none"); /* This hides a client's own. */
        return;
    }
    query->slot = &table->latest[kept_slot_of(request)];
    struct http_kept *base = kept_by_id(http, *query->slot);

    if (base != NULL && base->body != NULL) {
        query->base = base;
        base->pins++;
    }
    http_put_header_number(out, HTTP_DELTA_HEADER, query->base == NULL ? 0 : query->base->id);
}

bool http_kept_query_read_head(struct http_kept_query *query, struct slice head)
{
    const struct slice value =
        query->slot == NULL ? SLICE_EMPTY : http_head_value(head, HTTP_DELTA_HEADER);

    query->delta = (struct http_delta){0};
    /* After an invalid header the rebuild fails, so that no part passes for a whole body. */
    return value.size > 0 &&
           (!http_delta_parse(value, &query->delta) || http_delta_needs_base(&query->delta));
}

void http_kept_query_expect(struct http_server *http, struct http_kept_query *query,
                            struct slice head)
{
    uint64_t length;

    if (query->delta.id == 0 ||
        !decimal_parse(http_head_value(head, "Content-Length"), query->delta.size, &length)) {
        return;
    }
    struct http_kept *kept = kept_for(http, &query->delta);

    /* Only the first of the queries that get this body copies it. */
    if (kept != NULL && kept->body == NULL && kept->pins == 0) {
        kept->pins++;
        query->received = kept;
        query->gzip = http_head_value(head, "Content-Encoding").size > 0;
        (void)buffer_reserve(&query->payload, length);
    }
    kept_set_latest(http, query->slot, kept);
}

void http_kept_query_add(struct http_kept_query *query, struct slice bytes)
{
    if (query->received != NULL && query->payload.size + bytes.size <= query->delta.size) {
        buffer_append_slice(&query->payload, bytes);
    } else {
        query->payload.failed = true;
    }
}

struct http_body *http_kept_query_rebuild(struct http_server *http, struct http_kept_query *query,
                                          struct slice payload)
{
    if (query->base == NULL || query->delta.id == 0) {
        return NULL;
    }
    struct http_kept *kept = kept_for(http, &query->delta);
    struct http_body *body = NULL;
    struct buffer bytes = {0};

    if (kept != NULL && kept->body != NULL) {
        body = http_body_ref(kept->body);
    } else if (http_delta_apply(&query->delta, buffer_slice(&query->base->body->bytes), payload,
                                false, &bytes)) {
        if (kept == NULL) {
            body = http_body_new(&bytes);
        } else if (http_kept_fill(kept, &bytes)) {
            body = http_body_ref(kept->body);
        }
    }
    buffer_deinit(&bytes);
    if (body == NULL) {
        kept_drop_if_unused(http, kept);
    }
    kept_set_latest(http, query->slot, body == NULL ? NULL : kept);
    return body;
}

void http_kept_query_end(struct http_server *http, struct http_kept_query *query)
{
    struct buffer bytes = {0};

    /* A body that was cut short has the wrong size, or lacks the end of its gzip member. */
    if (query->received != NULL && query->received->body == NULL && !query->payload.failed &&
        http_delta_apply(&query->delta, SLICE_EMPTY, buffer_slice(&query->payload), query->gzip,
                         &bytes)) {
        (void)http_kept_fill(query->received, &bytes); /* Without a body, the entry is dropped. */
    }
    buffer_deinit(&bytes);
    buffer_deinit(&query->payload);
    kept_unpin(http, query->received);
    kept_unpin(http, query->base);
    *query = (struct http_kept_query){0};
}
