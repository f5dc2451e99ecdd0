/* Serves reads, including consistency modes and blocking queries.
 *
 * A read is served from the local store once the consensus module reports that the store is
 * current enough for the consistency mode. If the client already has the result's index, the
 * request is "parked": it waits in the watch table. A parked request keeps its path and parameters
 * and frees its other memory.
 *
 * When a change wakes the request, the store has just applied that change, so it can be read
 * without asking the consensus module again (http_queue.c schedules the read). When the wait
 * time expires instead, the consensus module is asked again, because this server may have lost its
 * quorum in the meantime. A fence's watch asks only before it responds (read_parks_first). */

#include <assert.h>
#include <string.h>

#include "kv/kv.h"
#include "kv/util/hash.h"
#include "kv/util/units.h"
#include "kv/watch.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"

enum {
    BODY_KEEP_BYTES = 1024 * 1024,
    /* A query whose index may be void waits this long, in case this server is merely behind. */
    READ_VOID_WAIT_MS = 1000,
    READ_FENCE_STEP_MS = 2000, /* The fences' watches time out at multiples of this time. */
};

/* --- running --- */

void http_read_unwatch(struct http_request *request)
{
    struct http_request_private *private = request->private;

    for (size_t i = 0; i < private->spec.watch_count; i++) {
        watch_remove(request->conn->http->options.watches, &private->wait.watches[i].watch);
    }
}

void http_read_set_watch(struct http_request *request, size_t index, struct slice key)
{
    assert(index < request->private->spec.watch_count);
    request->private->spec.watches[index].key = key;
}

const char *http_read_consistency(const struct http_request *request)
{
    static const char *const names[] = {[CONSENSUS_DEFAULT] = "leader",
                                        [CONSENSUS_CONSISTENT] = "consistent",
                                        [CONSENSUS_STALE] = "stale"};

    return names[request->private->consistency];
}

struct http_meta http_read_meta(const struct http_request *request,
                                const struct http_read_result *result,
                                const struct consensus_freshness *freshness)
{
    const struct http_request_private *private = request->private;

    /* An error response gets no X-Consul headers, except for a 500 on endpoints with
     * HTTP_READ_ERROR_HEADERS. A 403 does not count as an error here. It reports that the requested
     * token or policy does not exist, and gets the same headers as a success. */
    if (result->error && result->status != 403) {
        return (struct http_meta){.index = result->status == 500 &&
                                           (private->spec.flags & HTTP_READ_ERROR_HEADERS) != 0};
    }
    /* On endpoints with HTTP_READ_BARE_404, a 404 has no index headers. This imitates Consul, which
     * sets them only after it has written the response head, so the client never gets them. With
     * gzip, Consul writes the head later, and the headers are included. */
    const bool bare =
        result->status == 404 && !private->gzip && (private->spec.flags & HTTP_READ_BARE_404) != 0;

    return (struct http_meta){
        .index = (private->spec.flags & HTTP_READ_INDEX_HEADERS) != 0 && !bare,
        .index_value = result->index,
        .leader = (private->spec.flags & HTTP_READ_LEADER_HEADERS) != 0,
        .known_leader = freshness->known_leader,
        .last_contact_ms = freshness->last_contact_ms,
        .effective = (private->spec.flags & HTTP_READ_EFFECTIVE) != 0
                         ? http_read_consistency(request)
                         : NULL,
    };
}

/* Prepares a result for sending. It drops the body of a 404, and indents JSON for ?pretty. */
static void read_finish(const struct http_request *request, struct http_read_result *result)
{
    if (result->error) {
        result->content_type = "text/plain; charset=utf-8";
    } else if (result->status == 404) {
        buffer_clear(&result->body);
        result->content_type = NULL;
    } else if (request->pretty && result->content_type != NULL &&
               strcmp(result->content_type, "application/json") == 0) {
        struct buffer pretty = {0};

        json_indent(&pretty, buffer_slice(&result->body));
        buffer_deinit(&result->body);
        result->body = pretty;
    }
}

void http_read_reply(struct http_request *request, struct http_read_result *result,
                     const struct consensus_freshness *freshness)
{
    read_finish(request, result);
    const struct http_meta meta = http_read_meta(request, result, freshness);
    struct http_body *body = NULL;

    if (request->private->shared == NULL || result->body.failed ||
        (result->body.size > 0 && (body = http_body_new(&result->body)) == NULL)) {
        http_shared_leave(request);
        /* A deferred result would not come about by another read. */
        if (result->deferred || http_room_admit(request, NULL, result->body.size)) {
            http_reply_buffer(request, result->status, result->content_type, &meta, &result->body);
        } else {
            http_room_wait(request);
        }
        return;
    }
    struct http_shared_response *shared = http_shared_publish(request, result, body);

    if (shared == NULL || !http_kept_reply(request, shared, &meta)) {
        http_room_reply_shared(request, result, &meta, body);
    }
    http_body_unref(body);
}

void http_read_finish(struct http_request *request, struct buffer *json)
{
    struct http_read_result result = {
        .status = 200, .content_type = "application/json", .body = *json, .deferred = true};
    struct consensus_freshness freshness;

    consensus_freshness(request->conn->http->options.consensus, &freshness);
    http_read_reply(request, &result, &freshness);
    *json = result.body;
}

static void read_on_wake(struct watch *watch);

/* Call this function in the same event loop callback as the read which found that the query must
 * wait. Otherwise a change could be applied between the read and the watch, and would be missed. */
bool http_read_watch(struct http_request *request)
{
    struct http_request_private *private = request->private;
    struct watch_table *table = request->conn->http->options.watches;

    memset(&private->wait, 0, sizeof(private->wait));
    for (size_t i = 0; i < private->spec.watch_count; i++) {
        struct http_watch *waiter = &private->wait.watches[i];
        int rc;

        waiter->request = request;
        waiter->watch.on_wake = read_on_wake;
        if (private->spec.watches[i].prefix) {
            rc = watch_add_prefix(table, &waiter->watch, private->spec.watches[i].topic,
                                  private->spec.watches[i].key);
        } else {
            rc = watch_add_key(table, &waiter->watch, private->spec.watches[i].topic,
                               private->spec.watches[i].key);
        }
        if (rc != 0) {
            http_read_unwatch(request);
            return false;
        }
    }
    return true;
}

/* Each confirmation wakes all servers, so the watches of fences end together and share one. They
 * end early, because a fence takes a late response for a failure. */
static uint64_t read_wait_ms(struct http_request *request)
{
    const uint64_t wait_ms = request->private->wait_ms;

    if (!request->private->unconfirmed || wait_ms < 2 * READ_FENCE_STEP_MS) {
        return http_wait_ms(request);
    }
    return wait_ms - (uv_now(request->conn->http->loop) + wait_ms) % READ_FENCE_STEP_MS;
}

static void read_park(struct http_request *request)
{
    struct http_conn *conn = request->conn;

    http_request_set_phase(request, HTTP_PHASE_PARKED);
    request->private->starved_ms = 0;
    /* Set the deadline only on the first wait. A query that was woken without a new result and
     * waits again keeps its original deadline. */
    if (conn->deadline_ms == UINT64_MAX) {
        http_conn_shrink(conn);
        http_conn_set_deadline(conn, read_wait_ms(request));
    }
}

/* Limits the remaining wait of a parked request. */
static void read_shorten_wait(struct http_request *request, uint64_t wait_ms)
{
    struct http_conn *conn = request->conn;

    if (uv_now(conn->http->loop) + wait_ms < conn->deadline_ms) {
        http_conn_set_deadline(conn, wait_ms);
    }
}

/* Returns true if the client's index is above `index`, and may belong to a state that has been
 * replaced. The client would keep that state's data until the wait ends. Apart from these two
 * cases, a client may pass any index, as with Consul. */
static bool read_index_may_be_void(const struct http_request *request, uint64_t index)
{
    const struct http_server *http = request->conn->http;
    const uint64_t min_index = request->private->min_index;

    if (index >= min_index || min_index == 1) {
        return false;
    }
    /* The records of a Consul snapshot keep their indexes, so its restore can lower an index. */
    if (min_index < http->restore_index_max) {
        return true;
    }
    /* The cache of a Consul agent always uses stale reads, and outlasts a rebuilt cluster. */
    return request->conn->call != NULL && http_has_param(request, "stale") &&
           consensus_lag_ms(http->options.consensus) < READ_VOID_WAIT_MS / 2;
}

void http_read_park_at(struct http_request *request, uint64_t index)
{
    read_park(request);
    if (read_index_may_be_void(request, index)) {
        read_shorten_wait(request, READ_VOID_WAIT_MS);
    }
}

bool http_read_blocks(const struct http_request *request, uint64_t index)
{
    const struct http_request_private *private = request->private;

    /* An agent of another datacenter that has a later index got it before this cluster was rebuilt.
     * It would keep that cluster's data until the wait ends. */
    if ((index > 0 ? index : 1) < private->min_index && http_is_remote(request) &&
        private->route->agents_only) {
        return false;
    }
    return private->min_index > 0 && (index > 0 ? index : 1) <= private->min_index &&
           !private->timed_out && !request->conn->http->draining && private->spec.watch_count > 0;
}

struct store_txn *http_read_txn(struct http_server *http)
{
    if (http->txn.store == NULL) {
        store_read_begin(http->options.store, &http->txn);
    } else {
        store_read_renew(&http->txn);
    }
    return &http->txn;
}

bool http_check_store(struct http_request *request, int rc)
{
    if (rc != STORE_OK) {
        http_reply_failure(request, 0, store_strerror(rc));
    }
    return rc == STORE_OK;
}

bool http_read_end(struct http_request *request, struct store_txn *txn)
{
    return http_check_store(request, store_read_end(txn));
}

void http_read_fail(struct http_request *request, int error)
{
    request->private->headers.size = request->private->headers_before;
    http_reply_failure(request, request->private->spec.flags, http_read_strerror(request, error));
}

/* Returns true if the request may read more than one chunk of a listing in its turn. A stream would
 * repeat that work, and might have to wait for a snapshot. */
static bool read_persists(const struct http_request *request)
{
    /* Every client that may write some keys can fill its host's queue with long listings. */
    if (http_limits_of(request->conn)->reads_first &&
        http_has_backlog(request->conn, HTTP_WORK_PATRONI)) {
        return false;
    }
    return request->private->woken || request->private->shared != NULL ||
           http_limits_of(request->conn)->lists_first;
}

/* Runs the endpoint's read and fills `result`. If the result is a long listing, reads only its
 * start and returns false. */
static bool read_call(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result)
{
    const struct http_read_spec *spec = &request->private->spec;
    struct http_chunk chunk = {.out = &result->body};

    /* Drop the headers that an earlier run added. */
    request->private->headers.size = request->private->headers_before;
    if (spec->chunk == NULL) {
        spec->run(request, txn, result);
        return true;
    }
    const bool persists = read_persists(request);
    const uint64_t until_ns = uv_hrtime() + (uint64_t)HTTP_WHOLE_US_MAX * NS_PER_US;

    do {
        spec->chunk(request, txn, &chunk);
    } while (persists && store_ok(txn) && !chunk.done &&
             result->body.size <= HTTP_WHOLE_BYTES_MAX && uv_hrtime() < until_ns);
    const bool whole = chunk.done;

    result->status = http_chunk_status(&chunk);
    result->index = chunk.index;
    result->error = chunk.error;
    result->denied = chunk.denied;
    result->deferred = chunk.deferred;
    http_chunk_deinit(&chunk);
    return whole;
}

/* Parks the request if its endpoint wants to delay the response. Returns true if it has. */
static bool read_hold(struct http_request *request)
{
    struct http_request_private *private = request->private;
    struct http_conn *conn = request->conn;
    const uint64_t hold_ms =
        private->spec.hold_ms == NULL || private->timed_out || conn->http->draining
            ? 0
            : private->spec.hold_ms(request);

    if (hold_ms == 0 || !http_read_watch(request)) {
        return false;
    }
    read_park(request);
    read_shorten_wait(request, hold_ms);
    return true;
}

/* Parks a blocking query whose client already has the result with this index. */
static void read_block(struct http_request *request, uint64_t index)
{
    if (!http_read_watch(request)) {
        /* There is no memory for the watch, so the query cannot wait. The client already has the
         * current result, so respond with an error instead of repeating it. */
        http_reply_failure(request, request->private->spec.flags, store_strerror(STORE_ENOMEM));
        return;
    }
    http_read_park_at(request, index);
}

static enum http_work read_work(const struct http_request *request)
{
    const struct http_request_private *private = request->private;
    const bool blocking = private->min_index > 0 || private->woken;

    if (http_limits_of(request->conn)->reads_first) {
        return HTTP_WORK_PATRONI;
    }
    if (private->spec.chunk == NULL || private->route->agents_only) {
        return blocking ? HTTP_WORK_WATCH : HTTP_WORK_HANDLER;
    }
    return blocking ? HTTP_WORK_WATCH_LISTING : HTTP_WORK_LISTING;
}

/* Patroni never waits for another client's read. A new query for one record usually only parks,
 * which costs less than looking for an equal query. A client passes ?cached if it repeats a query
 * often. It gets a shared response by the same rules, so that is never older than its own read. */
static bool read_may_share(const struct http_request *request)
{
    const struct http_request_private *private = request->private;

    return (private->spec.flags & HTTP_READ_SHARED) != 0 && !private->unconfirmed &&
           (private->min_index > 0 || private->is_cached) &&
           !http_limits_of(request->conn)->lists_first &&
           (private->spec.chunk != NULL || private->woken);
}

/* Suspends a query that may use a shared response later. Its watches tell it then whether it would
 * miss a change by parking on that response's index. */
static void read_suspend(struct http_request *request)
{
    if (!http_read_watch(request)) {
        request->private->changed = true;
    }
    http_request_set_phase(request, HTTP_PHASE_QUEUED);
}

static void read_reply_shared(struct http_request *request, struct http_shared_response *shared,
                              const struct consensus_freshness *freshness)
{
    struct http_request_private *private = request->private;
    const struct http_meta meta = http_read_meta(request, &shared->result, freshness);

    /* The request keeps its own headers, such as X-Cache. */
    private->headers.size = private->headers_before;
    buffer_append_slice(&private->headers, buffer_slice(&shared->headers));
    if (http_kept_reply(request, shared, &meta)) {
        return;
    }
    if (shared->body != NULL && http_reply_takes_gzip(request, shared->body->bytes.size) &&
        http_shared_compress(request->conn->http, shared)) {
        /* Each query compresses one chunk in its turn, so that none depends on another. */
        read_suspend(request);
        http_read_enqueue(request);
    } else {
        http_room_reply_shared(request, &shared->result, &meta, shared->body);
    }
}

/* Serves the request from the read of an equal query. Returns false if it must read itself. */
static bool read_share(struct http_request *request, const struct consensus_freshness *freshness)
{
    struct http_shared_response *shared = http_shared_find(request);

    if (shared == NULL) {
        return false;
    }
    if (shared->reader != NULL) {
        read_suspend(request);
    } else if (shared->result.status == 0 || http_read_blocks(request, shared->result.index)) {
        read_block(request, shared->result.index);
    } else {
        read_reply_shared(request, shared, freshness);
    }
    return true;
}

static void read_confirm(struct http_request *request);

static void read_run(struct http_request *request, const struct consensus_freshness *freshness)
{
    struct http_request_private *private = request->private;
    struct http_server *http = request->conn->http;
    struct http_read_result result = {
        .status = 200, .content_type = "application/json", .body = http->body};

    /* Check the ACL permissions again, since the request may have waited. */
    if (!http_reauthorize(request) || read_hold(request)) {
        return;
    }
    http_classify_caller(request->conn, true);
    /* The read has waited for memory, and others have taken it since. */
    if (!http_room_is_free(request)) {
        http_room_wait(request);
        return;
    }
    /* The token may have lost the permission with which the request entered Patroni's queue. */
    if (http->resuming == request->conn && request->conn->work == HTTP_WORK_PATRONI &&
        !http_limits_of(request->conn)->reads_first) {
        read_suspend(request);
        http_read_enqueue(request);
        return;
    }
    if (read_may_share(request) && read_share(request, freshness)) {
        return;
    }
    struct store_txn *txn = http_read_txn(http);

    http->body = (struct buffer){0};
    buffer_clear(&result.body);
    const bool whole = read_call(request, txn, &result);
    const int rc = store_read_reset(txn);
    const bool blocks = !result.error && !result.denied && http_read_blocks(request, result.index);

    if (rc != STORE_OK || result.denied || result.deferred) {
        http_shared_leave(request);
    }
    /* The error comes first, because it can look like a denial, a missing key or an old index. */
    if (rc != STORE_OK) {
        http_read_fail(request, rc);
    } else if (private->unconfirmed && !(whole && blocks)) {
        read_confirm(request);
    } else if (result.denied) {
        http_reply_denied(request);
    } else if (result.deferred) {
        assert(private->phase == HTTP_PHASE_HANDLER);
    } else if (!whole) {
        http_chunks_start(request, freshness);
    } else if (blocks) {
        http_shared_publish(request, &(struct http_read_result){.index = result.index}, NULL);
        read_block(request, result.index);
    } else {
        http_read_reply(request, &result, freshness);
    }
    if (http->body.capacity == 0 && result.body.capacity <= BODY_KEEP_BYTES) {
        http->body = result.body;
    } else {
        buffer_deinit(&result.body);
    }
}

/* Runs a read that may have been deferred. The delay does not weaken consistency, because the store
 * can only become more current. */
static void read_resume(struct http_conn *conn)
{
    struct consensus_freshness freshness;

    http_conn_enter(conn);
    consensus_freshness(conn->http->options.consensus, &freshness);
    read_run(&conn->request, &freshness);
    http_conn_leave(conn);
}

/* Notes that the store is current enough for the request from now on. */
static void read_set_ready(struct http_request *request, bool changed)
{
    http_read_require_current(request);
    request->private->changed = changed;
    request->private->shared_waits = 0;
}

/* Runs the read now or in its turn. The store must be current enough for it. */
static void read_schedule(struct http_request *request, const struct consensus_freshness *freshness)
{
    struct http_server *http = request->conn->http;
    const enum http_work work = read_work(request);

    read_set_ready(request, false);
    if (http_may_work(request->conn, work)) {
        const uint64_t began_ns = work >= HTTP_WORK_LISTING ? uv_hrtime() : 0;

        read_run(request, freshness);
        if (work >= HTTP_WORK_LISTING) {
            http_rest_after(http, began_ns);
        }
    } else if (read_may_share(request)) {
        read_suspend(request);
        http_read_enqueue(request);
    } else {
        http_request_set_phase(request, HTTP_PHASE_DEFERRED);
        http_enqueue_as(request->conn, work, read_resume);
    }
}

static void read_on_fresh(void *context, enum consensus_error error,
                          const struct consensus_freshness *freshness)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    assert(request->private->phase == HTTP_PHASE_READ);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (error != CONSENSUS_OK) {
        metrics_count(request->conn->http->options.metrics, METRIC_RPC_REQUEST_ERROR, 1);
        http_reply_failure(request, request->private->spec.flags, consensus_strerror(error));
    } else {
        read_schedule(request, freshness);
    }
    http_conn_leave(conn);
}

/* A read that only a change of some keys can wake depends on nothing else. */
static struct read_set read_set_of(const struct http_read_spec *spec)
{
    const bool of_keys = spec->watch_count == 1 && spec->watches[0].topic == STORE_TOPIC_KV;

    return (struct read_set){.prefix = of_keys ? spec->watches[0].key : SLICE_EMPTY,
                             .single = !spec->watches[0].prefix};
}

/* Runs the read again when the store is usable and as current as the request demands. */
static void read_confirm(struct http_request *request)
{
    struct http_request_private *private = request->private;

    private->unconfirmed = false;
    http_request_set_phase(request, HTTP_PHASE_READ);
    consensus_read_within(request->conn->http->options.consensus, &private->wait.read,
                          private->consistency, read_set_of(&private->spec), read_on_fresh,
                          request);
}

static void read_on_dequeued(struct http_conn *conn)
{
    struct http_request *request = &conn->request;

    http_conn_enter(conn);
    assert(request->private->phase == HTTP_PHASE_QUEUED);
    http_read_unwatch(request);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (consensus_has_state(conn->http->options.consensus)) {
        read_resume(conn);
    } else {
        read_confirm(request);
    }
    http_conn_leave(conn);
}

void http_read_enqueue(struct http_request *request)
{
    http_enqueue_as(request->conn, read_work(request), read_on_dequeued);
}

void http_read_repeat(struct http_request *request)
{
    request->private->woken = true;
    read_set_ready(request, true);
    http_request_set_phase(request, HTTP_PHASE_QUEUED);
    http_read_enqueue(request);
}

static void read_on_wake(struct watch *watch)
{
    struct http_watch *waiter = CONTAINER_OF(watch, struct http_watch, watch);
    struct http_request *request = waiter->request;

    /* A query can have several watches. The first one that fires wakes it, so remove the others
     * too. */
    http_read_unwatch(request);
    request->private->changed = true;
    if (request->private->phase != HTTP_PHASE_PARKED) {
        return;
    }
    /* An agent that follows its own records is in no hurry. */
    if (!request->private->route->agents_only) {
        consensus_note_watched(request->conn->http->options.consensus);
    }
    http_read_repeat(request);
}

void http_read_wake(struct http_request *request)
{
    if (request->private->phase == HTTP_PHASE_PARKED) {
        http_read_unwatch(request);
        http_read_repeat(request);
    }
}

void http_read_end_wait(struct http_request *request, bool local)
{
    struct http_request_private *private = request->private;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    assert(private->phase == HTTP_PHASE_PARKED);
    http_read_unwatch(request);
    private->timed_out = true;
    /* The store may have turned out to be wrong while the query waited. */
    if ((local || private->consistency == CONSENSUS_STALE) &&
        consensus_has_state(conn->http->options.consensus)) {
        struct consensus_freshness freshness;

        consensus_freshness(conn->http->options.consensus, &freshness);
        http_request_set_phase(request, HTTP_PHASE_HANDLER);
        read_schedule(request, &freshness);
    } else {
        read_confirm(request);
    }
    http_conn_leave(conn);
}

void http_read_abandon(struct http_request *request)
{
    struct http_request_private *private = request->private;

    if (private->phase == HTTP_PHASE_PARKED && private->unconfirmed) {
        /* It has no result that was ever current, and the fence should ask another server. */
        http_read_unwatch(request);
        http_request_set_phase(request, HTTP_PHASE_READ);
        read_on_fresh(request, CONSENSUS_ENOLEADER, &(struct consensus_freshness){0});
    } else if (private->phase == HTTP_PHASE_PARKED) {
        http_read_end_wait(request, true);
    } else if (private->phase == HTTP_PHASE_READ) {
        consensus_read_cancel(request->conn->http->options.consensus, &private->wait.read);
        read_on_fresh(request, CONSENSUS_ENOLEADER, &(struct consensus_freshness){0});
    }
}

void http_read_cancel(struct http_request *request)
{
    struct http_request_private *private = request->private;

    switch (private->phase) {
    case HTTP_PHASE_READ:
        consensus_read_cancel(request->conn->http->options.consensus, &private->wait.read);
        break;
    case HTTP_PHASE_PARKED:
    case HTTP_PHASE_QUEUED:
        http_read_unwatch(request);
        break;
    case HTTP_PHASE_STREAM:
        http_chunks_cancel(request);
        break;
    case HTTP_PHASE_BODY:
    case HTTP_PHASE_HANDLER:
    case HTTP_PHASE_DEFERRED:
    case HTTP_PHASE_PINNED:
    case HTTP_PHASE_RESPONDED:
        assert(false && "nothing of a read is under way");
        break;
    }
}

/* Proconsul does not cache responses, but some clients count cache hits. The X-Cache header
 * therefore imitates Consul: it reports a hit if the same request was made before. */
void http_read_cache_header(struct http_request *request)
{
    const struct slice filter = http_param_value(request, "filter");
    struct http_server *http = request->conn->http;
    const uint64_t hash = hash_slice(hash_slice(HASH_INITIAL, request->path), filter);

    uint64_t *slot = &http->cached[hash % HTTP_CACHED_MAX];
    http_add_header(request, "X-Cache", *slot == hash ? "HIT" : "MISS");
    if (*slot == hash) {
        http_add_header(request, "Age", "0");
    }
    *slot = hash;
}

/* A restore gives its own index to the KV table. A Raft snapshot can contain a restore, and the
 * table's index is then at least as high. After a store error, the next read tries again. */
static void read_update_restore_index(struct http_server *http)
{
    struct store_txn txn;

    store_read_begin(http->options.store, &txn);
    const uint64_t index = kv_index(&txn);

    http->restore_index_outdated = store_read_end(&txn) != STORE_OK;
    if (!http->restore_index_outdated) {
        http->restore_index_max = index;
    }
}

/* Returns true if the query is confirmed only before it responds, and not also before it parks. A
 * fence's short watch usually times out, and each confirmation wakes all servers. Other queries
 * would rather respond to a change without that round trip. */
static bool read_parks_first(const struct http_request *request)
{
    const struct http_request_private *private = request->private;

    return private->consistency == CONSENSUS_CONSISTENT && private->min_index > 0 &&
           http_is_from_fence(request) &&
           slice_starts_with(request->path, SLICE_LITERAL("/v1/kv/")) &&
           consensus_fitness(request->conn->http->options.consensus) == CONSENSUS_FIT;
}

void http_read_start(struct http_request *request, const struct http_read_spec *spec)
{
    struct http_request_private *private = request->private;

    assert(spec->watch_count <= HTTP_WATCHES_MAX);
    if (request->conn->http->restore_index_outdated) {
        read_update_restore_index(request->conn->http);
    }
    private->spec = *spec;
    private->woken = false;
    /* A read may wait for long, and its parameters and filter are larger than the bytes for which
     * it was admitted. */
    if (!http_parse_common(request) || !http_check_datacenter(request, spec->flags) ||
        !http_request_charge(request)) {
        return;
    }
    http_classify_caller(request->conn, true);
    private->is_cached =
        (spec->flags & HTTP_READ_CACHEABLE) != 0 && http_has_param(request, "cached");
    if (private->is_cached) {
        http_read_cache_header(request);
    }
    http_kept_parse(request);
    private->headers_before = (uint32_t)private->headers.size;
    metrics_count(request->conn->http->options.metrics, METRIC_RPC_QUERY, 1);
    http_request_set_phase(request, HTTP_PHASE_READ);
    private->unconfirmed = read_parks_first(request);
    if (private->unconfirmed ||
        ((spec->flags & HTTP_READ_STATELESS) != 0 && private->consistency == CONSENSUS_STALE)) {
        struct consensus_freshness freshness;

        consensus_freshness(request->conn->http->options.consensus, &freshness);
        read_on_fresh(request, CONSENSUS_OK, &freshness);
        return;
    }
    read_confirm(request);
}

/* --- restores --- */

static void read_on_replaced(struct watch_observer *observer)
{
    struct http_server *http = CONTAINER_OF(observer, struct http_server, observer);

    /* A store that has been rebuilt can have other contents at the same applied index. */
    http->sharing.replaced = http->sharing.clock;
    read_update_restore_index(http);
}

void http_read_open(struct http_server *http)
{
    if (http->options.watches != NULL) {
        http->observer.on_replaced = read_on_replaced;
        watch_table_observe(http->options.watches, &http->observer);
        read_on_replaced(&http->observer);
    }
}

void http_read_close(struct http_server *http)
{
    if (http->options.watches != NULL) {
        watch_table_ignore(http->options.watches, &http->observer);
    }
}
