/* Lets a response wait until there is memory for it.
 *
 * A response that is too large for the socket stays in memory until its client has read it. A read
 * can be repeated, so it drops a response that does not fit, and runs again later. Meanwhile it
 * holds no more than a blocking query does. A relayed read is sent to the server again.
 *
 * While anybody waits, the connection that has the most memory and does not read is closed, as in
 * Valkey. A client that keeps reading is never closed for that, so a wait also has a deadline. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/net/tcp.h"

enum {
    ROOM_TICK_MS = 20, /* Memory is freed in many places, so the waiting requests poll for it. */
    /* A listing takes its memory some time after its start. More of them would read in vain. */
    ROOM_WAKES_MAX = 64,
    ROOM_EVICT_TICK_MS = 250,
    ROOM_STALLS_PER_TIMEOUT =
        6, /* A client has stalled after this fraction of the write timeout. */
    /* A channel gets this many times as long. It shows progress only with a window update, and its
     * agent, which sees more, closes a stopped client itself. */
    ROOM_CHANNEL_STALLS = 4,
    ROOM_WAIT_TIMEOUTS_MAX = 2,
};

static uint64_t room_timeout_ms(const struct http_server *http)
{
    return http->options.limits.write_ms != 0 ? http->options.limits.write_ms
                                              : HTTP_WRITE_TIMEOUT_MS;
}

static bool room_never_waits(const struct http_request *request, size_t bytes)
{
    const struct http_request_private *private = request->private;

    if (!http_limits_of(request->conn)->waits || private->route->agents_only ||
        request->conn->no_body || request->conn->client == NULL || bytes <= HTTP_COPY_BYTES_MAX) {
        return true;
    }
    /* A small response is free on a direct connection. A Consul agent's call may be Patroni's. */
    return bytes + HTTP_SLACK_BYTES <= BUDGET_SMALL_BYTES &&
           (http_conn_is_direct(request->conn) ||
            (http_is_call(request) && private->min_index == 0));
}

bool http_room_is_free(const struct http_request *request)
{
    const size_t bytes = request->private->room_bytes;
    const struct budget_charge *charge = &request->conn->charge;
    const size_t spare = budget_is_crowded(charge) ? HTTP_READS_SPARE_BYTES : HTTP_SLACK_BYTES;

    return bytes == 0 || budget_fits(charge, bytes + spare);
}

bool http_room_admit(struct http_request *request, const struct http_body *shared, size_t bytes)
{
    struct http_request_private *private = request->private;
    const struct http_conn *conn = request->conn;
    const bool has_waited = private->room_bytes > 0;
    size_t needed = shared != NULL && shared->charge.budget != NULL ? 0 : bytes;

    if (room_never_waits(request, bytes)) {
        return true;
    }
    if (conn->call != NULL) {
        needed += bytes; /* its translation */
    } else if (conn->is_h2) {
        needed += min_u64(bytes, H2_QUEUE_BYTES);
    }
    /* A larger response might wait forever. It is tried, and ends the connection if it fails. */
    private->room_bytes = (uint32_t)min_u64(needed, BUDGET_PEER_BYTES_MAX / 2);
    return needed == 0 ||
           ((has_waited || conn->client->room_waiters == 0) && http_room_is_free(request));
}

/* --- eviction --- */

/* Returns true if the client has read nothing for a while. `sent` changes when the client reads. So
 * does the socket's queue in the kernel, and for a slow reader much sooner. */
static bool room_is_stalled(const struct http_server *http, struct http_unread *unread,
                            uint64_t sent, const struct stream *socket)
{
    const uint64_t mark = sent + tcp_progress(stream_descriptor(socket)).queued_bytes;

    if (unread->since_ms == 0 || unread->mark != mark) {
        unread->mark = mark;
        unread->since_ms = uv_now(http->loop);
    }
    const uint64_t stalls = socket->mux_conn != NULL ? ROOM_CHANNEL_STALLS : 1;

    return uv_now(http->loop) - unread->since_ms >=
           stalls * room_timeout_ms(http) / ROOM_STALLS_PER_TIMEOUT;
}

/* Returns the memory of the response that the connection is sending. */
static size_t room_unread_bytes(const struct http_conn *conn)
{
    const struct http_request_private *private = &conn->private;

    /* A connection with deferred work waits for this agent, and a file needs little memory. */
    if (conn->state != HTTP_CONN_WRITE || conn->resume != NULL || conn->file != NULL) {
        return 0;
    }
    return conn->unread.bytes + (private->chunks != NULL ? private->chunks->charge.bytes : 0) +
           (private->relay != NULL ? MUX_WINDOW_BYTES : 0);
}

static bool room_conn_is_stalled(struct http_conn *conn)
{
    const struct stream *stream = &conn->stream;
    /* A channel is not to blame for a slow link to its agent. */
    const size_t link_bytes =
        stream->mux_conn != NULL ? stream_queue_bytes(mux_conn_socket(stream->mux_conn)) : 0;

    return room_is_stalled(conn->http, &conn->unread, stream_queue_bytes(stream) + link_bytes,
                           stream);
}

/* An HTTP/2 connection is closed as a whole, or its other streams would take the memory next. A
 * connection stays if its peer has little memory, and lacks none. So does one of Patroni's. */
void http_room_evict(struct http_server *http)
{
    struct http_conn *victim = NULL;
    struct http_h2 *h2, *h2_victim = NULL;
    size_t most = 0;

    if (uv_now(http->loop) < http->evict_due_ms) {
        return;
    }
    for (struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        const size_t bytes = room_unread_bytes(conn);

        if (conn->h2 != NULL) {
            conn->h2->unread.bytes += bytes;
        } else if (bytes > 0 && http_limits_of(conn)->waits && room_conn_is_stalled(conn) &&
                   bytes > most &&
                   (budget_is_crowded(&conn->charge) ||
                    (conn->client != NULL && conn->client->room_waiters > 0))) {
            victim = conn;
            most = bytes;
        }
    }
    LIST_FOREACH(h2, &http->h2s, entry)
    {
        const struct h2_output output = h2_output(h2->session);
        const size_t bytes = h2->unread.bytes + output.queued_bytes;

        h2->unread.bytes = 0;
        if (output.queued_bytes > 0 &&
            room_is_stalled(http, &h2->unread, output.sent_bytes, h2_connection(h2->session)) &&
            bytes > most && (budget_is_crowded(output.charge) || h2->client->room_waiters > 0)) {
            h2_victim = h2;
            most = bytes;
        }
    }
    http->evict_due_ms = uv_now(http->loop) + (most > 0 ? ROOM_TICK_MS : ROOM_EVICT_TICK_MS);
    http_evict(victim, h2_victim, BUDGET_EVICT);
}

/* --- waiting --- */

bool http_room_is_overdue(struct http_request *request)
{
    const struct http_server *http = request->conn->http;

    if (request->private->starved_ms == 0) {
        request->private->starved_ms = uv_now(http->loop);
    }
    return uv_now(http->loop) - request->private->starved_ms >=
           ROOM_WAIT_TIMEOUTS_MAX * room_timeout_ms(http);
}

void http_room_fail(struct http_request *request)
{
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (request->private->relay != NULL) {
        /* A compressed error can take several steps, during which the server must not respond. */
        request->on_free(request);
        request->on_free = request->on_cancel = NULL;
    }
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    request->private->headers.size = 0;
    http_reply_error(request, http_overload_status(request, 503),
                     "too many large responses are in progress, try again");
    http_conn_leave(conn);
}

static void room_remove(struct http_conn *conn)
{
    TAILQ_REMOVE(&conn->http->room_waiters, conn, deferred);
    conn->client->room_waiters--;
    conn->private.waits_for_room = false;
}

static void room_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;
    struct http_conn *next = TAILQ_FIRST(&http->room_waiters);

    for (int wakes = 0; next != NULL && wakes < ROOM_WAKES_MAX;) {
        struct http_conn *conn = next;
        const bool relayed = conn->private.relay != NULL;

        next = TAILQ_NEXT(conn, deferred);
        if (http_room_is_overdue(&conn->request)) {
            http_room_fail(&conn->request);
            wakes++;
            next = TAILQ_FIRST(&http->room_waiters); /* A response can close other connections. */
            continue;
        }
        if (!http_room_is_free(&conn->request) || (relayed && !http_relay_reserve(conn))) {
            continue;
        }
        room_remove(conn);
        wakes++;
        if (conn->private.is_local_listing) {
            http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
            http_chunks_start(&conn->request, &(struct consensus_freshness){0});
        } else if (relayed) {
            http_relay_retry(conn);
        } else {
            http_read_enqueue(&conn->request);
        }
    }
    if (TAILQ_EMPTY(&http->room_waiters)) {
        (void)uv_timer_stop(timer);
    } else {
        http_room_evict(http);
    }
}

void http_room_wait(struct http_request *request)
{
    struct http_request_private *private = request->private;
    struct http_conn *conn = request->conn;
    uv_timer_t *timer = &conn->http->room_timer;

    http_shared_leave(request);
    if (private->relay == NULL) {
        /* The read has no watches while it waits, so it must assume a change. */
        memset(&private->wait, 0, sizeof(private->wait));
        private->changed = true;
        http_request_set_phase(request, HTTP_PHASE_QUEUED);
    }
    TAILQ_INSERT_TAIL(&conn->http->room_waiters, conn, deferred);
    conn->client->room_waiters++;
    private->waits_for_room = true;
    budget_warn(&conn->charge, BUDGET_DELAY);
    if (!uv_is_active((uv_handle_t *)timer)) {
        (void)uv_timer_start(timer, room_on_timer, ROOM_TICK_MS, ROOM_TICK_MS);
    }
}

void http_room_reply_shared(struct http_request *request, const struct http_read_result *result,
                            const struct http_meta *meta, struct http_body *body)
{
    const struct http_body *sent =
        body != NULL && body->packed != NULL && http_reply_takes_gzip(request, body->bytes.size)
            ? body->packed
            : body;

    if (sent == NULL || http_room_admit(request, sent, sent->bytes.size)) {
        http_reply_body(request, result->status, result->content_type, meta, body);
    } else {
        http_room_wait(request);
    }
}

void http_room_leave(struct http_request *request)
{
    if (request->private->waits_for_room) {
        room_remove(request->conn);
    }
    request->private->room_bytes = 0;
    request->private->starved_ms = 0;
    request->private->is_local_listing = false;
}
