/* Streams long listings. A listing is read from one store snapshot, and is encoded and sent in
 * chunks that each take a bounded amount of time.
 *
 * A listing is first encoded into memory. If it is short, it is sent like any other result. If it
 * is long, the stream first reads ahead to the end to compute the index for the response headers.
 * It then encodes and sends each chunk once the previous one has been written.
 *
 * An open snapshot prevents the database from reusing free pages, so a slow client must not hold
 * one for long. After a client has stalled for HTTP_CHUNKS_STALL_MS (less if other listings are
 * queued), the stream buffers the rest of the listing within its peer's budget, and closes the
 * snapshot. The next snapshot goes to the address that has the fewest. */

#include <assert.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "kv/store.h"
#include "server/api/filter/filter.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/base/log.h"

static struct http_server *chunks_server(const struct http_chunks *chunks)
{
    return chunks->request->conn->http;
}

/* Returns the client that the stream is charged to. All clients with an unknown address count as
 * one. */
static struct http_client *chunks_client(const struct http_chunks *chunks)
{
    struct http_client *client = chunks->request->conn->client;

    return client != NULL ? client : &chunks_server(chunks)->nobody;
}

/* Frees the state that is kept between chunks. It can be large, for example the sort order for
 * ?near. */
static void http_chunk_forget(struct http_chunk *chunk)
{
    buffer_deinit(&chunk->last);
    buffer_deinit(&chunk->name);
    if (chunk->state != NULL) {
        chunk->on_free(chunk->state);
        chunk->state = NULL;
    }
}

void http_chunk_deinit(struct http_chunk *chunk)
{
    http_chunk_forget(chunk);
    *chunk = (struct http_chunk){0};
}

/* Releases the store snapshot and the read state once nothing more will be read. */
static void chunks_close_snapshot(struct http_chunks *chunks)
{
    struct http_server *http = chunks_server(chunks);

    http_chunk_forget(&chunks->chunk);
    http_chunk_forget(&chunks->scout);
    if (chunks->txn_open) {
        if (!chunks->request->private->is_local_listing) {
            store_read_abort(&chunks->txn); /* chunks_read has asked it after each chunk. */
        }
        chunks->txn_open = false;
        http->call_snapshots -= chunks->request->conn->call != NULL;
        http->stream_snapshots--;
        chunks_client(chunks)->stream_snapshots--;
        http_scheduler_start(http);
    }
}

/* Frees the stream. The caller must then respond to the request, park it or finish it. */
static void chunks_free(struct http_chunks *chunks)
{
    struct http_server *http = chunks_server(chunks);

    chunks_close_snapshot(chunks);
    TAILQ_REMOVE(chunks->state == HTTP_CHUNKS_QUEUED ? &http->streams_queued : &http->streams,
                 chunks, entry);
    budget_release(&chunks->charge);
    buffer_deinit(&chunks->body);
    buffer_deinit(&chunks->packed);
    http_gzip_free(&http->gzip, chunks->gzip);
    http_body_unref(chunks->whole);
    chunks->request->private->chunks = NULL;
    free(chunks);
}

/* Makes the stream responsible for the request's response. */
static void chunks_attach(struct http_chunks *chunks)
{
    struct http_request_private *private = chunks->request->private;

    /* Clear the union, so that the watches in it count as unregistered. */
    memset(&private->wait, 0, sizeof(private->wait));
    http_request_set_phase(chunks->request, HTTP_PHASE_STREAM);
    private->chunks = chunks;
}

void http_chunks_start(struct http_request *request, const struct consensus_freshness *freshness)
{
    struct http_server *http = request->conn->http;
    struct http_chunks *chunks = calloc(1, sizeof(*chunks));

    assert(request->private->chunks == NULL);
    if (chunks == NULL) {
        http_reply_failure(request, request->private->spec.flags, store_strerror(STORE_ENOMEM));
        return;
    }
    chunks->request = request;
    chunks->freshness = *freshness;
    budget_attach(&chunks->charge, request->conn->charge.budget);
    budget_set_anonymous(&chunks->charge, request->conn->charge.anonymous);
    chunks_attach(chunks);
    if (http_limits_of(request->conn)->lists_first) {
        TAILQ_INSERT_HEAD(&http->streams_queued, chunks, entry);
    } else {
        TAILQ_INSERT_TAIL(&http->streams_queued, chunks, entry);
    }
    http_scheduler_start(http);
    http_scheduler_start_timer(http);
}

void http_list_local(struct http_request *request,
                     void (*read)(struct http_request *request, struct store_txn *txn,
                                  struct http_chunk *chunk))
{
    struct http_request_private *private = request->private;
    struct http_read_result result = {.status = 200, .content_type = "application/json"};
    struct http_chunk chunk = {.out = &result.body};
    struct store_txn txn = {0};

    private->spec = (struct http_read_spec){.chunk = read};
    private->is_local_listing = true;
    private->headers_before = (uint32_t)private->headers.size;
    if (!http_request_charge(request)) {
        return;
    }
    /* This is the time for new requests, among which are Patroni's, so a filter does not run yet.
     */
    if (request->filter == NULL) {
        read(request, &txn, &chunk);
    }
    if (chunk.done && store_ok(&txn)) {
        http_read_reply(request, &result, &(struct consensus_freshness){0});
    } else {
        http_chunks_start(request, &(struct consensus_freshness){0});
    }
    http_chunk_deinit(&chunk);
    buffer_deinit(&result.body);
}

void http_chunks_cancel(struct http_request *request)
{
    http_read_unwatch(request);
    chunks_free(request->private->chunks);
}

/* --- steps: each takes a bounded time, and a step that ends the response frees the stream --- */

const char *http_read_strerror(const struct http_request *request, int error)
{
    const char *failure = filter_failure(request->filter);

    return failure != NULL ? failure : store_strerror(error);
}

/* Reads the next chunk of the listing. Every read of a stream goes through this function, so that
 * nothing is sent, shared or waited for after a store error. Returns false if the read has failed
 * or was denied. The response has then ended, and the stream has been freed. */
static bool chunks_read(struct http_chunks *chunks, struct http_chunk *chunk)
{
    struct http_request *request = chunks->request;
    struct http_conn *conn = request->conn;

    request->private->spec.chunk(request, &chunks->txn, chunk);
    store_require_memory(&chunks->txn, !chunks->body.failed);
    if (store_ok(&chunks->txn) && !chunk->denied) {
        return true;
    }
    const int rc = chunks->txn.failure;

    if (chunks->state == HTTP_CHUNKS_SEND) {
        log_write(LOG_ERROR, "agent.http",
                  "aborted a list response, failed to read from the state store: %s",
                  http_read_strerror(request, rc));
        /* The response head has been sent, so an error status is no longer possible. The client
         * sees that the response is truncated. */
        http_conn_close(conn);
        return false;
    }
    http_chunks_cancel(request);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (rc != STORE_OK) {
        http_read_fail(request, rc);
    } else {
        http_reply_denied(request);
    }
    return false;
}

/* Charges the output so far. If that does not fit, frees the stream and returns false. The listing
 * then starts again once there is memory for it. */
static bool chunks_take_room(struct http_chunks *chunks)
{
    struct http_request *request = chunks->request;

    budget_force(&chunks->charge, 0);
    if (http_room_admit(request, NULL, chunks->body.size)) {
        budget_force(&chunks->charge, chunks->body.size);
        return true;
    }
    http_chunks_cancel(request);
    http_room_wait(request);
    return false;
}

/* Opens a store snapshot and, for a blocking query, starts watching for later changes. */
static void chunks_begin(struct http_chunks *chunks)
{
    struct http_request *request = chunks->request;
    struct http_server *http = chunks_server(chunks);

    if (request->private->is_local_listing) {
        chunks->chunk.indexed = true;
        filter_restart(request->filter);
    } else {
        store_read_begin(http->options.store, &chunks->txn);
    }
    chunks->txn_open = true;
    http->call_snapshots += request->conn->call != NULL;
    http->stream_snapshots++;
    chunks_client(chunks)->stream_snapshots++;
    TAILQ_REMOVE(&http->streams_queued, chunks, entry);
    TAILQ_INSERT_TAIL(&http->streams, chunks, entry);
    chunks->state = HTTP_CHUNKS_COLLECT;
    chunks->chunk.out = &chunks->body;
    request->private->changed = false;
    request->private->headers.size = request->private->headers_before;
    if (http_read_blocks(request, 0) && !http_read_watch(request)) {
        /* There is no memory for the watch, so the query cannot wait. Treat it as timed out, so
         * that it responds with the current result. */
        request->private->timed_out = true;
    }
}

/* Decides whether a blocking query must wait, now that the listing's X-Consul-Index is known.
 * Returns true if the client already has this index. In that case the stream has been freed and the
 * request waits for a change. If a change has already arrived during the read, the listing is
 * started again instead. */
static bool chunks_parks(struct http_chunks *chunks, uint64_t index)
{
    struct http_request *request = chunks->request;

    if (!http_read_blocks(request, index)) {
        http_read_unwatch(request);
        return false;
    }
    chunks_free(chunks);
    http_shared_publish(request, &(struct http_read_result){.index = index}, NULL);
    if (request->private->changed) {
        request->private->starved_ms = 0; /* The read has had its turn. */
        http_read_repeat(request);
        return true;
    }
    http_read_park_at(request, index);
    return true;
}

static void chunks_respond_whole(struct http_chunks *chunks)
{
    struct http_request *request = chunks->request;
    const struct consensus_freshness freshness = chunks->freshness;
    struct http_read_result result = {
        .status = http_chunk_status(&chunks->chunk),
        .content_type = "application/json",
        .index = chunks->chunk.index,
        .body = chunks->body,
        .error = chunks->chunk.error,
        .deferred = chunks->chunk.deferred,
    };

    if (!result.error && chunks_parks(chunks, result.index)) {
        return;
    }
    chunks->body = (struct buffer){0};
    http_chunks_cancel(request);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (!result.deferred) {
        http_read_reply(request, &result, &freshness);
    }
    buffer_deinit(&result.body);
}

/* Sends whatever the caller has put into http->out, such as the response head, followed by `bytes`
 * as one HTTP chunk. */
static void chunks_send_chunk(struct http_chunks *chunks, struct buffer *bytes)
{
    struct http_conn *conn = chunks->request->conn;
    struct buffer *out = &conn->http->out;

    if (!conn->http_1_0) {
        char header[HTTP_CHUNK_HEADER_BYTES_MAX];

        buffer_append_slice(out, http_chunk_header(header, bytes->size));
        buffer_append_slice(bytes, HTTP_CHUNK_END);
        buffer_append_slice(bytes, chunks->last ? HTTP_LAST_CHUNK : SLICE_EMPTY);
    }
    struct http_body *body = bytes->failed ? NULL : http_body_new(bytes);

    if (body == NULL || out->failed) {
        http_body_unref(body);
        http_conn_close(conn);
        return;
    }
    chunks->waits = true;
    http_conn_send(conn, buffer_slice(out), body);
    http_body_unref(body);
}

/* Sends the output that has been encoded so far. */
static void chunks_send(struct http_chunks *chunks)
{
    chunks->last = chunks->chunk.done;
    chunks->sent_bytes += chunks->body.size;
    budget_force(&chunks->charge, 0); /* The connection is charged for what it cannot send. */
    chunks_send_chunk(chunks, &chunks->body);
}

/* --- with gzip --- */

/* Returns the output that has been encoded but not yet compressed. */
static struct slice chunks_rest(const struct http_chunks *chunks)
{
    const struct buffer *from = chunks->whole != NULL ? &chunks->whole->bytes : &chunks->body;

    assert(chunks->taken <= from->size);
    return chunks->taken == from->size
               ? SLICE_EMPTY
               : slice_from(from->data + chunks->taken, from->size - chunks->taken);
}

/* Compresses the next chunk, and sends the compressed output once enough has accumulated. */
static void chunks_pack(struct http_chunks *chunks)
{
    struct slice next = chunks_rest(chunks);
    const bool all = next.size <= HTTP_GZIP_CHUNK_BYTES;

    if (!all) {
        next.size = HTTP_GZIP_CHUNK_BYTES;
    }
    chunks->last = all && chunks->chunk.done;
    if (!http_gzip_put(chunks->gzip, next, chunks->last, &chunks->packed)) {
        http_conn_close(chunks->request->conn);
        return;
    }
    chunks->taken += next.size;
    /* Count uncompressed bytes, which is the unit in which the check for stalled clients measures
     * their speed. */
    chunks->sent_bytes += next.size;
    if (all && chunks->whole == NULL) {
        buffer_deinit(&chunks->body);
        budget_force(&chunks->charge, 0);
        chunks->taken = 0;
    }
    /* Compressors are limited in number, so release this one as soon as the output is complete,
     * without waiting for the client to read it. */
    if (chunks->last) {
        http_gzip_free(&chunks_server(chunks)->gzip, chunks->gzip);
        chunks->gzip = NULL;
    }
    if (chunks->last || chunks->packed.size >= HTTP_COPY_BYTES_MAX) {
        buffer_clear(&chunks_server(chunks)->out);
        chunks_send_chunk(chunks, &chunks->packed);
    }
}

/* Sends only the head of a response. */
static void chunks_send_head(struct http_chunks *chunks, int status, const char *content_type,
                             const struct http_meta *meta)
{
    struct http_request *request = chunks->request;
    struct http_conn *conn = request->conn;
    struct buffer *out = &conn->http->out;

    if (chunks->gzip != NULL) {
        http_add_header(request, "Content-Encoding", "gzip");
    }
    http_reply_open(request, status, content_type, meta);
    if (out->failed || request->private->headers.failed) {
        http_conn_close(conn);
        return;
    }
    chunks->waits = true;
    http_conn_send(conn, buffer_slice(out), NULL);
}

bool http_chunks_body(struct http_request *request, int status, const char *content_type,
                      const struct http_meta *meta, struct http_body *body)
{
    struct http_conn *conn = request->conn;
    struct http_server *http = conn->http;

    assert(request->private->phase == HTTP_PHASE_HANDLER);
    assert(request->private->chunks == NULL);
    if (conn->no_body || conn->state == HTTP_CONN_CLOSED || !http_body_charge(body, conn)) {
        return false;
    }
    struct http_chunks *chunks = calloc(1, sizeof(*chunks));

    if (chunks == NULL || (chunks->gzip = http_gzip_new(&http->gzip)) == NULL) {
        free(chunks);
        return false;
    }
    chunks->request = request;
    chunks->state = HTTP_CHUNKS_SEND;
    chunks->chunk.done = true;
    chunks->whole = http_body_ref(body);
    /* An error can end a wait for memory, whose list uses the same link as the stream's steps. */
    http_room_leave(request);
    chunks_attach(chunks);
    /* The stream completes the response from here on, so the handler need not be told if the client
     * disconnects. */
    request->on_cancel = NULL;
    request->sleeps = false;
    TAILQ_INSERT_TAIL(&http->streams, chunks, entry);
    chunks_send_head(chunks, status, content_type, meta);
    return true;
}

/* Sends the response head and the output that has been encoded so far. */
static void chunks_open(struct http_chunks *chunks, uint64_t index)
{
    struct http_request *request = chunks->request;

    if (chunks_parks(chunks, index) || !chunks_take_room(chunks)) {
        return;
    }
    const struct http_read_result result = {
        .status = 200, .content_type = "application/json", .index = index};
    const struct http_meta meta = http_read_meta(request, &result, &chunks->freshness);

    chunks->state = HTTP_CHUNKS_SEND;
    /* X-Consul-Index is in the response head, so later chunks need not compute it. */
    chunks->chunk.indexed = true;
    if (http_reply_compresses(request, SIZE_MAX)) {
        chunks->gzip = http_gzip_new(&chunks_server(chunks)->gzip);
    }
    if (chunks->gzip != NULL) {
        chunks_send_head(chunks, 200, result.content_type, &meta);
    } else {
        http_reply_open(request, 200, result.content_type, &meta);
        chunks_send(chunks);
    }
}

static void chunks_collect(struct http_chunks *chunks)
{
    struct http_request *request = chunks->request;
    const size_t whole_max = request->pretty ? HTTP_PRETTY_BYTES_MAX : HTTP_WHOLE_BYTES_MAX;

    if (!chunks_read(chunks, &chunks->chunk)) {
        return;
    }
    const bool fits = chunks->body.size <= whole_max || http_shared_grow(request, &chunks->body);
    const bool large = request->private->shared == NULL && chunks->body.size > HTTP_WHOLE_BYTES_MAX;

    /* Only a listing with ?pretty goes on growing, so only that can have to wait here. */
    if (large && request->pretty && !chunks_take_room(chunks)) {
        return;
    }
    budget_force(&chunks->charge, large ? chunks->body.size : 0);
    if (chunks->chunk.done) {
        chunks_respond_whole(chunks);
    } else if (!fits && chunks->chunk.indexed) {
        chunks_open(chunks, chunks->chunk.index);
    } else if (!fits) {
        chunks->state = HTTP_CHUNKS_INDEX;
        chunks->scout = (struct http_chunk){
            .begun = true, .listed = chunks->chunk.listed, .index = chunks->chunk.index};
        buffer_append_slice(&chunks->scout.last, buffer_slice(&chunks->chunk.last));
        store_require_memory(&chunks->txn, !chunks->scout.last.failed);
    }
}

static void chunks_index(struct http_chunks *chunks)
{
    if (chunks_read(chunks, &chunks->scout) && chunks->scout.done) {
        chunks_open(chunks, chunks->scout.index);
    }
}

static bool chunks_are_wanted(const struct http_server *http)
{
    return http->stream_snapshots >= HTTP_CHUNKS_SNAPSHOTS_MAX &&
           !TAILQ_EMPTY(&http->streams_queued);
}

/* While the client reads too slowly, encodes the next chunk of the listing into memory instead of
 * waiting, so that the store snapshot can be closed sooner. */
static void chunks_copy(struct http_chunks *chunks)
{
    struct http_server *http = chunks_server(chunks);

    if (budget_fits(&chunks->charge, HTTP_CHUNKS_SPARE_BYTES)) {
        if (chunks_read(chunks, &chunks->chunk)) {
            budget_force(&chunks->charge, chunks->body.size);
            if (chunks->chunk.done) {
                chunks_close_snapshot(chunks);
            }
        }
    } else if (chunks->starved_ms <
               (chunks_are_wanted(http) ? HTTP_CHUNKS_STALL_MS : HTTP_CHUNKS_STARVED_MS)) {
        chunks->starves = true;
        http_room_evict(http);
    } else {
        log_write(
            LOG_WARN, "agent.http",
            "closed an HTTP connection because the client reads a large list response too slowly");
        http_conn_close(chunks->request->conn);
    }
}

static void chunks_go_on(struct http_chunks *chunks)
{
    struct http_request *request = chunks->request;

    if (chunks->last) {
        struct http_conn *conn = request->conn;

        chunks_free(chunks);
        http_request_finish(request);
        http_conn_responded(conn);
        return;
    }
    if (chunks->gzip != NULL && (chunks->chunk.done || chunks_rest(chunks).size > 0)) {
        chunks_pack(chunks);
        return;
    }
    if (!chunks->chunk.done && !chunks_read(chunks, &chunks->chunk)) {
        return;
    }
    if (chunks->chunk.done) {
        chunks_close_snapshot(chunks);
    }
    if (chunks->body.size == 0) {
        /* The filter removed every entry of this chunk. Send nothing, because an empty HTTP chunk
         * would end the response. */
        return;
    }
    if (chunks->gzip != NULL) {
        return; /* The next step compresses the output. */
    }
    buffer_clear(&chunks_server(chunks)->out);
    chunks_send(chunks);
}

/* Returns the fewest store snapshots that any client holds which waits for this listing. Equal
 * queries of other hosts must not wait for the backlog of the host that reads for them. */
static unsigned chunks_rank(const struct http_chunks *chunks)
{
    const struct http_shared_response *shared = chunks->request->private->shared;
    unsigned least = chunks_client(chunks)->stream_snapshots;
    const struct http_conn *conn;

    if (shared == NULL) {
        return least;
    }
    TAILQ_FOREACH(conn, &shared->waiting, deferred)
    {
        if (conn->client != NULL && conn->client->stream_snapshots < least) {
            least = conn->client->stream_snapshots;
        }
    }
    return least;
}

struct http_chunks *http_chunks_next(struct http_server *http)
{
    struct http_chunks *chunks;
    struct http_chunks *next = NULL;
    unsigned least = UINT_MAX;

    if (http->stream_snapshots >= HTTP_CHUNKS_SNAPSHOTS_MAX) {
        chunks = TAILQ_FIRST(&http->streams_queued);
        return chunks != NULL && http_limits_of(chunks->request->conn)->lists_first &&
                       http->stream_snapshots <
                           HTTP_CHUNKS_SNAPSHOTS_MAX + HTTP_CHUNKS_SNAPSHOTS_EXTRA
                   ? chunks
                   : NULL;
    }
    TAILQ_FOREACH(chunks, &http->streams_queued, entry)
    {
        if (chunks->request->conn->call != NULL && http->call_snapshots >= HTTP_CHUNKS_CALLS_MAX) {
            continue;
        }
        const unsigned rank = chunks_rank(chunks);

        if (rank < least) {
            /* Prefer the client that holds the fewest store snapshots. On a tie, the stream that
             * was queued first wins. */
            next = chunks;
            least = rank;
        }
        if (least == 0) {
            break;
        }
    }
    return next;
}

static void chunks_step(struct http_conn *conn);

/* Queues the next step, unless the listing waits for its client or for memory. */
static void chunks_schedule(struct http_chunks *chunks)
{
    struct http_conn *conn = chunks->request->conn;

    if (conn->resume == NULL && chunks->state != HTTP_CHUNKS_QUEUED &&
        (!chunks->waits || (chunks->copies && !chunks->starves && !chunks->chunk.done))) {
        http_enqueue_as(conn,
                        http_limits_of(conn)->lists_first ? HTTP_WORK_FIRST_CHUNK : HTTP_WORK_CHUNK,
                        chunks_step);
    }
}

static void chunks_step(struct http_conn *conn)
{
    struct http_chunks *chunks = conn->private.chunks;

    http_conn_enter(conn);
    if (chunks->state == HTTP_CHUNKS_COLLECT) {
        chunks_collect(chunks);
    } else if (chunks->state == HTTP_CHUNKS_INDEX) {
        chunks_index(chunks);
    } else if (chunks->waits) {
        chunks_copy(chunks);
    } else {
        chunks_go_on(chunks);
    }
    if (conn->private.chunks != NULL) {
        chunks_schedule(conn->private.chunks);
    }
    http_conn_leave(conn);
}

void http_chunks_admit(struct http_server *http)
{
    struct http_chunks *chunks;

    while ((chunks = http_chunks_next(http)) != NULL) {
        chunks_begin(chunks);
        chunks_schedule(chunks);
    }
}

void http_chunks_sent(struct http_conn *conn)
{
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
    conn->private.chunks->waits = false;
    chunks_schedule(conn->private.chunks);
}

void http_chunks_tick_all(struct http_server *http)
{
    struct http_chunks *chunks;

    TAILQ_FOREACH(chunks, &http->streams, entry)
    {
        http_chunks_tick(chunks);
    }
    for (chunks = TAILQ_FIRST(&http->streams_queued); chunks != NULL;) {
        struct http_request *request = chunks->request;

        if (http_room_is_overdue(request)) {
            chunks_free(chunks);
            http_room_fail(request);
            chunks =
                TAILQ_FIRST(&http->streams_queued); /* A response can close other connections. */
        } else {
            chunks = TAILQ_NEXT(chunks, entry);
        }
    }
}

void http_chunks_tick(struct http_chunks *chunks)
{
    struct http_server *http = chunks_server(chunks);
    const bool slow = chunks->waits && chunks->sent_bytes < HTTP_CHUNKS_RATE_BYTES;

    chunks->sent_bytes = 0;
    if (!slow || !chunks->txn_open) {
        return;
    }
    chunks->stalled_ms += HTTP_CHUNKS_TICK_MS;
    chunks->starved_ms += chunks->starves ? HTTP_CHUNKS_TICK_MS : 0;
    chunks->starves = false;
    if (chunks->stalled_ms >=
        (chunks_are_wanted(http) ? HTTP_CHUNKS_WANTED_MS : HTTP_CHUNKS_STALL_MS)) {
        chunks->copies = true;
        chunks_schedule(chunks);
    }
}
