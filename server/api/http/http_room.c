/* Lets a response wait until there is memory for it.
 *
 * A response that is too large for the socket stays in memory until its client has read it. A read
 * can be repeated, so it drops a response that does not fit, and runs again later. Meanwhile it
 * holds no more than a blocking query does. A relayed read is sent to the server again. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"

enum {
    ROOM_TICK_MS = 20, /* Memory is freed in many places, so the waiting requests poll for it. */
    /* A listing takes its memory some time after its start. More of them would read in vain. */
    ROOM_WAKES_MAX = 64,
};

static bool room_never_waits(const struct http_request *request, size_t bytes)
{
    const struct http_request_private *private = request->private;

    if (private->claims_priority || private->route->agents_only || request->conn->no_body ||
        request->conn->client == NULL || bytes <= HTTP_COPY_BYTES_MAX) {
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

    return bytes == 0 || budget_has_room(&request->conn->charge, bytes + HTTP_SLACK_BYTES);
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
        if (!http_room_is_free(&conn->request) || (relayed && !http_relay_reserve(conn))) {
            continue;
        }
        room_remove(conn);
        wakes++;
        if (conn->private.is_local_listing) {
            http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
            http_chunks_start(&conn->request, &(struct consensus_freshness){0}, false);
        } else if (relayed) {
            http_relay_retry(conn);
        } else {
            http_read_enqueue(&conn->request);
        }
    }
    if (TAILQ_EMPTY(&http->room_waiters)) {
        (void)uv_timer_stop(timer);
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
    budget_note_delay(&conn->charge);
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
    request->private->claims_priority = false;
    request->private->is_local_listing = false;
}
