/* Keeps the responses that equal blocking queries share, and decides which query may use which. */

#include "server/api/http/http_shared_response.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"

/* --- the key, which has everything that a response depends on, except the store's contents --- */

static void key_put_permissions(struct buffer *key, const struct http_request *request)
{
    const enum caller_resource resource = request->private->route->resource;
    const struct caller *caller = &request->caller;

    buffer_put_u8(key, http_reports_hidden(request));
    if (resource == RESOURCE_KEY) {
        caller_put_readable(key, caller, RESOURCE_KEY, request->rest);
    } else if (resource == RESOURCE_SESSION) {
        caller_put_readable(key, caller, RESOURCE_SESSION, SLICE_EMPTY);
    } else if (resource == RESOURCE_SERVICE) {
        caller_put_readable(key, caller, RESOURCE_SERVICE, request->rest);
        caller_put_readable(key, caller, RESOURCE_NODE, SLICE_EMPTY);
    } else {
        caller_put_readable(key, caller, RESOURCE_SERVICE, SLICE_EMPTY);
        caller_put_readable(key, caller, RESOURCE_NODE, SLICE_EMPTY);
    }
}

/* Returns false if memory runs out, or if a parameter is unknown. Such a parameter might make the
 * response depend on the client, as ?near=_agent does. */
static bool key_put(struct buffer *key, const struct http_request *request)
{
    /* These parameters decide only whether and when a query reads. */
    static const char *const omitted[] = {"index",     "wait",   "stale", "consistent",
                                          "max_stale", "cached", "token", NULL};
    static const char *const included[] = {
        "passing", "tag",  "filter", "recurse", "dc",        "datacenter", "node-meta",     "near",
        "raw",     "keys", "pretty", "segment", "separator", "seperator",  "health-filter", NULL};

    buffer_put_string(key, request->path);
    buffer_put_u8(key, http_is_call(request));
    buffer_put_u8(key, http_shows_wan_addresses(request));
    key_put_permissions(key, request);
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];

        if (slice_is_one_of(param->name, omitted)) {
            continue;
        }
        if (!slice_is_one_of(param->name, included)) {
            return false;
        }
        buffer_put_string(key, param->name);
        buffer_put_string(key, param->value);
    }
    if (slice_equal(http_param_value(request, "near"), SLICE_LITERAL("_agent")) &&
        http_agent_node(request) != NULL) {
        buffer_put_string(key, slice_from_text(http_agent_node(request)));
    }
    return !key->failed;
}

/* --- memory --- */

static void shared_free(struct http_server *http, struct http_shared_response *shared)
{
    assert(TAILQ_EMPTY(&shared->waiting));
    if (shared->reader == NULL) {
        TAILQ_REMOVE(&http->sharing.complete, shared, entry);
    }
    hash_table_remove(&http->sharing.by_key, &shared->link);
    budget_pool_set(BUDGET_SHARED, &shared->bytes, 0);
    http_gzip_free(&http->gzip, shared->gzip);
    http_body_unref(shared->body);
    buffer_deinit(&shared->key);
    buffer_deinit(&shared->headers);
    buffer_deinit(&shared->packed);
    free(shared);
}

/* Frees the least recently used responses: `all`, or until the pool has room. A body that is still
 * being sent remains, and its peer is charged for it. */
static void sharing_shrink(struct http_server *http, bool all)
{
    while (!TAILQ_EMPTY(&http->sharing.complete) &&
           (all || budget_pool_is_full(BUDGET_SHARED, 0))) {
        shared_free(http, TAILQ_FIRST(&http->sharing.complete));
    }
}

/* Counts the memory of a response that is being read, with space for the compressed form of `body`.
 * Returns false if it exceeds a limit, and the caller must then free the response. */
static bool shared_charge(struct http_server *http, struct http_shared_response *shared,
                          const struct buffer *body)
{
    if (body->size > HTTP_SHARED_BYTES_MAX) {
        return false;
    }
    budget_pool_set(BUDGET_SHARED, &shared->bytes,
                    sizeof(*shared) + shared->key.capacity + shared->headers.capacity +
                        body->capacity + body->size);
    sharing_shrink(http, false);
    return !budget_pool_is_full(BUDGET_SHARED, 0);
}

/* --- reading for others --- */

static void shared_begin(struct http_request *request, struct slice key, uint32_t hash)
{
    struct http_server *http = request->conn->http;
    struct http_shared_response *shared = calloc(1, sizeof(*shared));

    if (shared == NULL || !hash_table_reserve(&http->sharing.by_key)) {
        free(shared);
        return;
    }
    /* All responses are outdated, and no query that could still use one is queued. */
    if (http->sharing.changed == http->sharing.clock && http->queued_count == 0) {
        sharing_shrink(http, true);
    }
    hash_table_insert(&http->sharing.by_key, &shared->link, hash);
    buffer_append_slice(&shared->key, key);
    TAILQ_INIT(&shared->waiting);
    shared->began = ++http->sharing.clock;
    shared->reader = request;
    request->private->shared = shared;
    if (shared->key.failed || !shared_charge(http, shared, &(struct buffer){0})) {
        http_shared_leave(request);
    }
}

static void shared_resume_waiting(struct http_shared_response *shared)
{
    struct http_conn *conn;

    while ((conn = TAILQ_FIRST(&shared->waiting)) != NULL) {
        TAILQ_REMOVE(&shared->waiting, conn, deferred);
        conn->private.shared = NULL;
        http_read_enqueue(&conn->request);
    }
}

void http_shared_leave(struct http_request *request)
{
    struct http_shared_response *shared = request->private->shared;

    if (shared == NULL) {
        return;
    }
    request->private->shared = NULL;
    if (shared->reader == request) {
        shared_resume_waiting(shared);
        shared_free(request->conn->http, shared);
    } else {
        TAILQ_REMOVE(&shared->waiting, request->conn, deferred);
    }
}

bool http_shared_grow(struct http_request *request, const struct buffer *body)
{
    struct http_shared_response *shared = request->private->shared;
    struct http_conn *conn;

    if (shared == NULL) {
        return false;
    }
    /* Each call of a Consul agent holds its own translation of the whole listing. Only the number
     * of store snapshots keeps those within the agents' budgets. */
    if (!TAILQ_EMPTY(&shared->waiting) && !http_is_call(request) &&
        shared_charge(request->conn->http, shared, body)) {
        return true;
    }
    /* Another reader would only reach the same limit. */
    TAILQ_FOREACH(conn, &shared->waiting, deferred)
    {
        conn->private.shared_waits = HTTP_SHARED_WAITS_MAX;
    }
    http_shared_leave(request);
    return false;
}

struct http_shared_response *http_shared_publish(struct http_request *request,
                                                 const struct http_read_result *result,
                                                 struct http_body *body)
{
    struct http_request_private *private = request->private;
    struct http_shared_response *shared = private->shared;
    struct http_server *http = request->conn->http;

    if (shared == NULL) {
        return NULL;
    }
    assert(shared->reader == request);
    if (private->headers.size > private->headers_before) {
        buffer_append(&shared->headers, private->headers.data + private->headers_before,
                      private->headers.size - private->headers_before);
    }
    if (result->error || private->headers.failed || shared->headers.failed ||
        (body != NULL && !shared_charge(http, shared, &body->bytes))) {
        http_shared_leave(request);
        return NULL;
    }
    if (body != NULL) {
        shared->body = http_body_ref(body);
    }
    shared->result = *result;
    shared->result.body = (struct buffer){0};
    shared->reader = NULL;
    private->shared = NULL;
    TAILQ_INSERT_TAIL(&http->sharing.complete, shared, entry);
    shared_resume_waiting(shared);
    http_scheduler_start_timer(http);
    return shared;
}

/* --- using the response of another query --- */

void http_read_require_current(struct http_request *request)
{
    request->private->ready = request->conn->http->sharing.clock;
}

/* Notes whether the store has changed. Watches cannot tell that, because a response can depend on
 * more than its query watches, such as coordinates. Returns false if the store cannot be read. */
static bool sharing_check_store(struct http_server *http)
{
    struct store_txn *txn = http_read_txn(http);
    uint64_t term;
    uint64_t index;

    store_applied_get(txn, &term, &index);
    if (store_read_reset(txn) != STORE_OK) {
        return false;
    }
    if (index != http->sharing.applied_index) {
        http->sharing.applied_index = index;
        http->sharing.changed = http->sharing.clock;
    }
    return true;
}

static bool shared_is_usable(const struct http_shared_response *shared,
                             const struct http_request *request)
{
    const struct http_sharing *sharing = &request->conn->http->sharing;
    const struct http_request_private *private = request->private;

    if (shared->began <= sharing->replaced ||
        (shared->result.status == 0 && !http_read_blocks(request, shared->result.index))) {
        return false;
    }
    if (shared->began > sharing->changed) {
        return true;
    }
    /* The response has nothing new for the client, and may lack the change that it waits for. */
    if (private->changed && shared->result.index <= private->min_index) {
        return false;
    }
    return shared->began > private->ready;
}

struct http_shared_response *http_shared_find(struct http_request *request)
{
    struct http_server *http = request->conn->http;
    struct http_shared_response *usable = NULL;
    struct http_shared_response *unfinished = NULL;
    struct buffer *key = http_command(request); /* A read has no other use for this buffer. */

    assert(request->private->shared == NULL);
    if (!key_put(key, request) || !sharing_check_store(http)) {
        return NULL;
    }
    const uint32_t hash = (uint32_t)(hash_slice(http->tokens_seed, buffer_slice(key)) >> 24);

    /* The oldest usable response wins, because it is the most likely to be compressed already. */
    for (struct hash_link *link = hash_table_find(&http->sharing.by_key, hash); link != NULL;
         link = hash_table_find_next(link)) {
        struct http_shared_response *shared = CONTAINER_OF(link, struct http_shared_response, link);

        if (!slice_equal(buffer_slice(&shared->key), buffer_slice(key))) {
            continue;
        }
        if (shared->reader != NULL) {
            unfinished = shared;
        } else if (shared_is_usable(shared, request)) {
            usable = shared;
        }
    }
    if (usable != NULL) {
        usable->is_idle = false;
        TAILQ_REMOVE(&http->sharing.complete, usable, entry);
        TAILQ_INSERT_TAIL(&http->sharing.complete, usable, entry);
        return usable;
    }
    if (request->private->shared_waits == HTTP_SHARED_WAITS_MAX) {
        return NULL;
    }
    if (unfinished == NULL) {
        shared_begin(request, buffer_slice(key), hash);
        return NULL;
    }
    /* If this read began too early, all queries that arrive during it share the next one. */
    request->private->shared_waits++;
    request->private->shared = unfinished;
    TAILQ_INSERT_TAIL(&unfinished->waiting, request->conn, deferred);
    return unfinished;
}

bool http_shared_compress(struct http_server *http, struct http_shared_response *shared)
{
    struct http_body *body = shared->body;

    if (body == NULL || body->packed != NULL || shared->packed.failed) {
        return false;
    }
    if (shared->gzip == NULL && (shared->gzip = http_gzip_new(&http->gzip)) == NULL) {
        return false;
    }
    struct slice next =
        slice_from(body->bytes.data + shared->taken, body->bytes.size - shared->taken);
    const bool last = next.size <= HTTP_GZIP_CHUNK_BYTES;

    if (!last) {
        next.size = HTTP_GZIP_CHUNK_BYTES;
    }
    shared->taken += next.size;
    if (http_gzip_put(shared->gzip, next, last, &shared->packed)) {
        if (!last) {
            return true;
        }
        body->packed = http_body_new(&shared->packed);
    }
    shared->packed.failed = body->packed == NULL;
    http_gzip_free(&http->gzip, shared->gzip);
    shared->gzip = NULL;
    return false;
}

/* --- life cycle --- */

void http_sharing_tick(struct http_server *http)
{
    struct http_shared_response *next = TAILQ_FIRST(&http->sharing.complete);

    while (next != NULL) {
        struct http_shared_response *shared = next;

        next = TAILQ_NEXT(shared, entry);
        if (shared->is_idle) {
            shared_free(http, shared);
        } else {
            shared->is_idle = true;
        }
    }
}

void http_sharing_close(struct http_server *http)
{
    sharing_shrink(http, true);
    assert(http->sharing.by_key.count == 0);
    hash_table_deinit(&http->sharing.by_key);
    http_kept_close(http);
}
