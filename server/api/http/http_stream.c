/* Streams long listings. A listing is read from one store snapshot, and is encoded and sent in
 * chunks that each take a bounded amount of time.
 *
 * A listing is first encoded into memory. If it is short, it is sent like any other result. If it
 * is long, the stream first reads ahead to the end to compute the index for the response headers.
 * It then encodes and sends each chunk once the previous one has been written.
 *
 * An open snapshot prevents the database from reusing free pages, so a slow client must not hold
 * one for long. After a client has stalled for HTTP_STREAM_STALL_MS (less if other listings are
 * queued), the stream buffers the rest of the listing, up to a limit, and closes the snapshot.
 *
 * Snapshots and buffer memory are shared fairly among client addresses. The next snapshot goes to
 * the address that holds the fewest. If the buffers grow too large in total, the address that uses
 * the most memory loses a connection. */

#include <assert.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "kv/store.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"

static struct http_server *listing_server(const struct http_stream *stream)
{
    return stream->request->conn->http;
}

/* Returns the client that the stream is charged to. All clients with an unknown address count as
 * one. */
static struct http_client *listing_client(const struct http_stream *stream)
{
    struct http_client *client = stream->request->conn->client;

    return client != NULL ? client : &listing_server(stream)->nobody;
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
static void listing_close_snapshot(struct http_stream *stream)
{
    struct http_server *http = listing_server(stream);

    http_chunk_forget(&stream->chunk);
    http_chunk_forget(&stream->scout);
    if (stream->txn_open) {
        store_read_abort(&stream->txn); /* listing_read has asked it after each chunk. */
        stream->txn_open = false;
        http->stream_snapshots--;
        listing_client(stream)->stream_snapshots--;
        if (!TAILQ_EMPTY(&http->streams_queued)) {
            http_scheduler_start(http);
        }
    }
}

/* Frees the stream. The caller must then respond to the request, park it or finish it. */
static void listing_free(struct http_stream *stream)
{
    struct http_server *http = listing_server(stream);

    listing_close_snapshot(stream);
    TAILQ_REMOVE(stream->state == HTTP_STREAM_QUEUED ? &http->streams_queued : &http->streams,
                 stream, entry);
    assert(http->stream_copied_bytes >= stream->copied_bytes);
    http->stream_copied_bytes -= stream->copied_bytes;
    listing_client(stream)->stream_copied_bytes -= stream->copied_bytes;
    http_chunk_deinit(&stream->chunk);
    http_chunk_deinit(&stream->scout);
    buffer_deinit(&stream->body);
    buffer_deinit(&stream->packed);
    http_gzip_free(&http->gzip, stream->gzip);
    http_body_unref(stream->whole);
    stream->request->private->stream = NULL;
    free(stream);
}

/* Makes the stream responsible for the request's response. */
static void listing_attach(struct http_stream *stream)
{
    struct http_request_private *private = stream->request->private;

    /* Clear the union, so that the watches in it count as unregistered. */
    memset(&private->wait, 0, sizeof(private->wait));
    http_request_set_phase(stream->request, HTTP_PHASE_STREAM);
    private->stream = stream;
}

void http_stream_start(struct http_request *request, const struct consensus_freshness *freshness,
                       bool first)
{
    struct http_server *http = request->conn->http;
    struct http_stream *stream = calloc(1, sizeof(*stream));

    assert(request->private->stream == NULL);
    if (stream == NULL) {
        http_reply_failure(request, request->private->spec.flags, store_strerror(STORE_ENOMEM));
        return;
    }
    stream->request = request;
    stream->freshness = *freshness;
    listing_attach(stream);
    if (first) {
        TAILQ_INSERT_HEAD(&http->streams_queued, stream, entry);
    } else {
        TAILQ_INSERT_TAIL(&http->streams_queued, stream, entry);
    }
    http_scheduler_start(http);
    http_scheduler_start_timer(http);
}

void http_stream_cancel(struct http_request *request)
{
    http_read_unwatch(request);
    listing_free(request->private->stream);
}

/* --- steps: each takes a bounded time, and a step that ends the response frees the stream --- */

/* Reads the next chunk of the listing. Every read of a stream goes through this function, so that
 * nothing is sent, shared or waited for after a store error. Returns false if the read has failed
 * or was denied. The response has then ended, and the stream has been freed. */
static bool listing_read(struct http_stream *stream, struct http_chunk *chunk)
{
    struct http_request *request = stream->request;
    struct http_conn *conn = request->conn;

    request->private->spec.chunk(request, &stream->txn, chunk);
    store_require_memory(&stream->txn, !stream->body.failed);
    if (store_ok(&stream->txn) && !chunk->denied) {
        return true;
    }
    const int rc = stream->txn.failure;

    if (stream->state == HTTP_STREAM_SEND) {
        log_write(LOG_ERROR, "agent.http",
                  "aborted a list response, failed to read from the state store: %s",
                  store_strerror(rc));
        /* The response head has been sent, so an error status is no longer possible. The client
         * sees that the response is truncated. */
        http_conn_close(conn);
        return false;
    }
    http_read_unwatch(request);
    listing_free(stream);
    http_conn_enter(conn);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (rc != STORE_OK) {
        http_read_fail(request, rc);
    } else {
        http_reply_denied(request);
    }
    http_conn_leave(conn);
    return false;
}

/* Opens a store snapshot and, for a blocking query, starts watching for later changes. */
static void listing_begin(struct http_stream *stream)
{
    struct http_request *request = stream->request;
    struct http_server *http = listing_server(stream);

    store_read_begin(http->options.store, &stream->txn);
    stream->txn_open = true;
    http->stream_snapshots++;
    listing_client(stream)->stream_snapshots++;
    TAILQ_REMOVE(&http->streams_queued, stream, entry);
    TAILQ_INSERT_TAIL(&http->streams, stream, entry);
    stream->state = HTTP_STREAM_COLLECT;
    stream->chunk.out = &stream->body;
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
static bool listing_parks(struct http_stream *stream, uint64_t index)
{
    struct http_request *request = stream->request;
    struct http_conn *conn = request->conn;

    if (!http_read_blocks(request, index)) {
        http_read_unwatch(request);
        return false;
    }
    listing_free(stream);
    http_shared_publish(request, &(struct http_read_result){.index = index}, NULL);
    if (request->private->changed) {
        http_read_repeat(request);
        return true;
    }
    http_conn_enter(conn);
    http_read_park_at(request, index);
    http_conn_leave(conn);
    return true;
}

static void listing_respond_whole(struct http_stream *stream)
{
    struct http_request *request = stream->request;
    struct http_conn *conn = request->conn;
    const struct consensus_freshness freshness = stream->freshness;
    struct http_read_result result = {
        .status = http_chunk_status(&stream->chunk),
        .content_type = "application/json",
        .index = stream->chunk.index,
        .body = stream->body,
        .error = stream->chunk.error,
        .deferred = stream->chunk.deferred,
    };

    if (!result.error && listing_parks(stream, result.index)) {
        return;
    }
    http_read_unwatch(request);
    stream->body = (struct buffer){0};
    listing_free(stream);
    http_conn_enter(conn);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    if (!result.deferred) {
        http_read_reply(request, &result, &freshness);
    }
    buffer_deinit(&result.body);
    http_conn_leave(conn);
}

/* Sends whatever the caller has put into http->out, such as the response head, followed by `bytes`
 * as one HTTP chunk. */
static void listing_send_chunk(struct http_stream *stream, struct buffer *bytes)
{
    struct http_conn *conn = stream->request->conn;
    struct buffer *out = &conn->http->out;

    if (!conn->http_1_0) {
        char header[HTTP_CHUNK_HEADER_BYTES_MAX];

        buffer_append_slice(out, http_chunk_header(header, bytes->size));
        buffer_append_slice(bytes, HTTP_CHUNK_END);
        buffer_append_slice(bytes, stream->last ? HTTP_LAST_CHUNK : SLICE_EMPTY);
    }
    struct http_body *body = bytes->failed ? NULL : http_body_new(bytes);

    if (body == NULL || out->failed) {
        http_body_unref(body);
        http_conn_close(conn);
        return;
    }
    stream->waits = true;
    http_conn_send(conn, buffer_slice(out), body);
    http_body_unref(body);
}

/* Sends the output that has been encoded so far. */
static void listing_send(struct http_stream *stream)
{
    stream->last = stream->chunk.done;
    stream->sent_bytes += stream->body.size;
    listing_send_chunk(stream, &stream->body);
}

/* --- with gzip, or from a complete body --- */

/* Returns the output that has been encoded but not yet compressed or sent. */
static struct slice listing_rest(const struct http_stream *stream)
{
    const struct buffer *from = stream->whole != NULL ? &stream->whole->bytes : &stream->body;

    assert(stream->taken <= from->size);
    return stream->taken == from->size
               ? SLICE_EMPTY
               : slice_from(from->data + stream->taken, from->size - stream->taken);
}

/* Compresses the next chunk, and sends the compressed output once enough has accumulated. */
static void listing_pack(struct http_stream *stream)
{
    struct slice next = listing_rest(stream);
    const bool all = next.size <= HTTP_GZIP_CHUNK_BYTES;

    if (!all) {
        next.size = HTTP_GZIP_CHUNK_BYTES;
    }
    stream->last = all && stream->chunk.done;
    if (!http_gzip_put(stream->gzip, next, stream->last, &stream->packed)) {
        http_conn_close(stream->request->conn);
        return;
    }
    stream->taken += next.size;
    /* Count uncompressed bytes, which is the unit in which the check for stalled clients measures
     * their speed. */
    stream->sent_bytes += next.size;
    if (all && stream->whole == NULL) {
        buffer_deinit(&stream->body);
        stream->taken = 0;
    }
    /* Compressors are limited in number, so release this one as soon as the output is complete,
     * without waiting for the client to read it. */
    if (stream->last) {
        http_gzip_free(&listing_server(stream)->gzip, stream->gzip);
        stream->gzip = NULL;
    }
    if (stream->last || stream->packed.size >= HTTP_COPY_BYTES_MAX) {
        buffer_clear(&listing_server(stream)->out);
        listing_send_chunk(stream, &stream->packed);
    }
}

/* Sends the next chunk of a complete body as it is. */
static void listing_slice(struct http_stream *stream)
{
    struct slice next = listing_rest(stream);

    stream->last = next.size <= HTTP_CHUNK_BYTES;
    if (!stream->last) {
        next.size = HTTP_CHUNK_BYTES;
    }
    stream->taken += next.size;
    buffer_append_slice(&stream->body, next);
    buffer_clear(&listing_server(stream)->out);
    listing_send_chunk(stream, &stream->body);
}

/* Sends only the head of a response. */
static void listing_send_head(struct http_stream *stream, int status, const char *content_type,
                              const struct http_meta *meta)
{
    struct http_request *request = stream->request;
    struct http_conn *conn = request->conn;
    struct buffer *out = &conn->http->out;

    if (stream->gzip != NULL) {
        http_add_header(request, "Content-Encoding", "gzip");
    }
    http_reply_open(request, status, content_type, meta);
    if (out->failed || request->private->headers.failed) {
        http_conn_close(conn);
        return;
    }
    stream->waits = true;
    http_conn_send(conn, buffer_slice(out), NULL);
}

bool http_stream_body(struct http_request *request, int status, const char *content_type,
                      const struct http_meta *meta, struct http_body *body, bool compress)
{
    struct http_conn *conn = request->conn;
    struct http_server *http = conn->http;

    assert(request->private->phase == HTTP_PHASE_HANDLER);
    assert(request->private->stream == NULL);
    if (conn->no_body || conn->state == HTTP_CONN_CLOSED || !http_body_charge(body, conn)) {
        return false;
    }
    struct http_stream *stream = calloc(1, sizeof(*stream));

    if (stream == NULL || (compress && (stream->gzip = http_gzip_new(&http->gzip)) == NULL)) {
        free(stream);
        return false;
    }
    stream->request = request;
    stream->state = HTTP_STREAM_SEND;
    stream->chunk.done = true;
    stream->whole = http_body_ref(body);
    listing_attach(stream);
    /* The stream completes the response from here on, so the handler need not be told if the client
     * disconnects. */
    request->on_cancel = NULL;
    request->sleeps = false;
    TAILQ_INSERT_TAIL(&http->streams, stream, entry);
    listing_send_head(stream, status, content_type, meta);
    return true;
}

/* Sends the response head and the output that has been encoded so far. */
static void listing_open(struct http_stream *stream, uint64_t index)
{
    struct http_request *request = stream->request;

    if (listing_parks(stream, index)) {
        return;
    }
    const struct http_read_result result = {
        .status = 200, .content_type = "application/json", .index = index};
    const struct http_meta meta = http_read_meta(request, &result, &stream->freshness);

    stream->state = HTTP_STREAM_SEND;
    /* X-Consul-Index is in the response head, so later chunks need not compute it. */
    stream->chunk.indexed = true;
    if (http_reply_compresses(request)) {
        stream->gzip = http_gzip_new(&listing_server(stream)->gzip);
    }
    if (stream->gzip != NULL) {
        listing_send_head(stream, 200, result.content_type, &meta);
    } else {
        http_reply_open(request, 200, result.content_type, &meta);
        listing_send(stream);
    }
}

/* Discards what was collected for equal queries and cannot be shared after all. A slow client would
 * otherwise hold that memory outside of any limit. */
static void listing_restart(struct http_stream *stream)
{
    http_chunk_deinit(&stream->chunk);
    buffer_deinit(&stream->body);
    stream->chunk.out = &stream->body;
}

static void listing_collect(struct http_stream *stream)
{
    struct http_request *request = stream->request;
    const size_t whole_max = request->pretty ? HTTP_PRETTY_BYTES_MAX : HTTP_WHOLE_BYTES_MAX;
    const bool was_long = stream->body.size > whole_max;

    if (!listing_read(stream, &stream->chunk)) {
        return;
    }
    const bool fits = stream->body.size <= whole_max || http_shared_grow(request, &stream->body);

    if (!fits && was_long) {
        listing_restart(stream);
    } else if (stream->chunk.done) {
        listing_respond_whole(stream);
    } else if (!fits && stream->chunk.indexed) {
        listing_open(stream, stream->chunk.index);
    } else if (!fits) {
        stream->state = HTTP_STREAM_INDEX;
        stream->scout = (struct http_chunk){
            .begun = true, .listed = stream->chunk.listed, .index = stream->chunk.index};
        buffer_append_slice(&stream->scout.last, buffer_slice(&stream->chunk.last));
        store_require_memory(&stream->txn, !stream->scout.last.failed);
    }
}

static void listing_index(struct http_stream *stream)
{
    if (listing_read(stream, &stream->scout) && stream->scout.done) {
        listing_open(stream, stream->scout.index);
    }
}

static void listing_give_up(struct http_stream *stream)
{
    log_write(
        LOG_WARN, "agent.http",
        "closed an HTTP connection because the client reads a large list response too slowly");
    http_conn_close(stream->request->conn);
}

/* Finds the client address that has the most buffered bytes, and returns that client's stream with
 * the largest buffer. */
static struct http_stream *listing_hoarder(struct http_server *http)
{
    struct http_stream *stream;
    struct http_stream *most = NULL;

    TAILQ_FOREACH(stream, &http->streams, entry)
    {
        const uint64_t bytes = listing_client(stream)->stream_copied_bytes;
        const uint64_t most_bytes = most == NULL ? 0 : listing_client(most)->stream_copied_bytes;

        if (bytes > most_bytes ||
            (most != NULL && bytes == most_bytes && stream->copied_bytes > most->copied_bytes)) {
            most = stream;
        }
    }
    assert(most != NULL && most->copied_bytes > 0);
    return most;
}

/* While the client reads too slowly, encodes the next chunk of the listing into memory instead of
 * waiting, so that the store snapshot can be closed sooner. */
static void listing_copy(struct http_stream *stream)
{
    struct http_server *http = listing_server(stream);
    const size_t before = stream->body.size;

    if (!listing_read(stream, &stream->chunk)) {
        return;
    }
    const size_t grown = stream->body.size - before;

    stream->copied_bytes += grown;
    http->stream_copied_bytes += grown;
    listing_client(stream)->stream_copied_bytes += grown;
    if (stream->chunk.done) {
        listing_close_snapshot(stream);
    }
    if (stream->body.size > HTTP_STREAM_COPY_BYTES_MAX) {
        listing_give_up(stream);
    } else if (http->stream_copied_bytes > HTTP_STREAM_COPIES_BYTES_MAX) {
        listing_give_up(listing_hoarder(http));
    }
}

static void listing_go_on(struct http_stream *stream)
{
    struct http_request *request = stream->request;

    if (stream->last) {
        struct http_conn *conn = request->conn;

        listing_free(stream);
        http_request_finish(request);
        http_conn_responded(conn);
        return;
    }
    if (stream->gzip != NULL && (stream->chunk.done || listing_rest(stream).size > 0)) {
        listing_pack(stream);
        return;
    }
    if (stream->whole != NULL) {
        listing_slice(stream);
        return;
    }
    if (!stream->chunk.done && !listing_read(stream, &stream->chunk)) {
        return;
    }
    if (stream->chunk.done) {
        listing_close_snapshot(stream);
    }
    if (stream->body.size == 0) {
        /* The filter removed every entry of this chunk. Send nothing, because an empty HTTP chunk
         * would end the response. */
        return;
    }
    if (stream->gzip != NULL) {
        return; /* The next step compresses the output. */
    }
    buffer_clear(&listing_server(stream)->out);
    listing_send(stream);
}

/* Returns the fewest store snapshots that any client holds which waits for this listing. Equal
 * queries of other hosts must not wait for the backlog of the host that reads for them. */
static unsigned listing_rank(const struct http_stream *stream)
{
    const struct http_shared_response *shared = stream->request->private->shared;
    unsigned least = listing_client(stream)->stream_snapshots;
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

struct http_stream *http_stream_next(struct http_server *http)
{
    struct http_stream *stream;
    struct http_stream *next = NULL;
    unsigned least = UINT_MAX;

    if (http->stream_snapshots >= HTTP_STREAMS_MAX) {
        return NULL;
    }
    TAILQ_FOREACH(stream, &http->streams_queued, entry)
    {
        const unsigned rank = listing_rank(stream);

        if (rank < least) {
            /* Prefer the client that holds the fewest store snapshots. On a tie, the stream that
             * was queued first wins. */
            next = stream;
            least = rank;
        }
        if (least == 0) {
            break;
        }
    }
    return next;
}

bool http_stream_can_step(const struct http_stream *stream)
{
    return !stream->waits || (stream->copies && !stream->chunk.done);
}

void http_stream_step(struct http_stream *stream)
{
    switch (stream->state) {
    case HTTP_STREAM_QUEUED:
        listing_begin(stream);
        break;
    case HTTP_STREAM_COLLECT:
        listing_collect(stream);
        break;
    case HTTP_STREAM_INDEX:
        listing_index(stream);
        break;
    case HTTP_STREAM_SEND:
        if (stream->waits) {
            listing_copy(stream);
        } else {
            listing_go_on(stream);
        }
        break;
    }
}

void http_stream_sent(struct http_conn *conn)
{
    struct http_stream *stream = conn->private.stream;

    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
    stream->waits = false;
    http_scheduler_start(conn->http);
}

void http_stream_tick(struct http_stream *stream)
{
    const struct http_server *http = listing_server(stream);
    const bool slow = stream->waits && stream->sent_bytes < HTTP_STREAM_RATE_BYTES;
    const bool wanted =
        http->stream_snapshots >= HTTP_STREAMS_MAX && !TAILQ_EMPTY(&http->streams_queued);

    stream->sent_bytes = 0;
    if (!slow || !stream->txn_open) {
        return;
    }
    stream->stalled_ms += HTTP_STREAM_TICK_MS;
    if (stream->stalled_ms >= (wanted ? HTTP_STREAM_WANTED_MS : HTTP_STREAM_STALL_MS) &&
        !stream->copies) {
        stream->copies = true;
        http_scheduler_start(listing_server(stream));
    }
}
