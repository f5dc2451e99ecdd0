/* Bounds the memory and the time that one peer can take from the others.
 *
 * The memory of a connection on the server port, or of an HTTP/2 stream, is charged to the peer's
 * budget (budget.h).
 *
 * Requests may use HTTP_WORK_US_MAX of each event loop iteration, so that Raft's heartbeats are
 * sent in time under any load. Further work waits in one queue per peer. The queues are served in
 * rotation, so a peer with thousands of requests delays another peer by only one of them. */

#include <assert.h>
#include <stdlib.h>

#include "kv/util/units.h"
#include "server/api/http/http_internal.h"

enum {
    /* The part of a buffer's unused capacity that counts as used. The pages behind it have normally
     * never been touched. */
    SLACK_BYTES = 4096,
};

static const char REFUSAL[] = "too many requests are in progress";

/* --- memory --- */

static size_t buffer_cost(const struct buffer *buffer)
{
    return buffer->capacity - buffer->size < SLACK_BYTES ? buffer->capacity
                                                         : buffer->size + SLACK_BYTES;
}

size_t http_conn_cost(const struct http_conn *conn)
{
    return sizeof(*conn) + buffer_cost(&conn->in) + buffer_cost(&conn->ahead) +
           conn->private.text_bytes + conn->request.held_bytes +
           (conn->call != NULL ? http_call_cost(conn) : 0);
}

static bool conn_fits(struct http_conn *conn)
{
    return conn->charge.budget == NULL || budget_set(&conn->charge, http_conn_cost(conn));
}

bool http_conn_charge(struct http_conn *conn)
{
    if (conn_fits(conn)) {
        return true;
    }
    /* A response is possible only for an HTTP request that has not reached its handler. */
    if (conn->call == NULL && conn->in.size > 0 &&
        (conn->state == HTTP_CONN_HEAD || conn->state == HTTP_CONN_BODY)) {
        /* The path may be unknown, so the request may be Patroni's (see http_overload_status). */
        http_conn_refuse(conn, 500, REFUSAL);
    }
    http_conn_close(conn);
    return false;
}

static void request_free_kept(struct http_request *request)
{
    buffer_deinit(request->state);
    free(request->state);
}

bool http_request_keep(struct http_request *request, struct buffer *bytes)
{
    struct buffer *kept = bytes->failed ? NULL : malloc(sizeof(*kept));

    if (kept == NULL) {
        buffer_deinit(bytes);
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return false;
    }
    *kept = *bytes;
    *bytes = (struct buffer){0};
    request->state = kept;
    request->on_free = request_free_kept;
    request->held_bytes += (uint32_t)buffer_cost(kept);
    return true;
}

bool http_request_charge(struct http_request *request)
{
    if (conn_fits(request->conn)) {
        return true;
    }
    http_reply_error(request, 500, "%s", REFUSAL);
    return false;
}

struct budget *http_peer_budget(const struct http_request *request)
{
    return request->conn->charge.budget;
}

bool http_body_charge(struct http_body *body, const struct http_conn *conn)
{
    if (body->charge.budget != NULL || conn->charge.budget == NULL) {
        return true;
    }
    budget_attach(&body->charge, conn->charge.budget);
    if (budget_set(&body->charge, buffer_cost(&body->bytes))) {
        return true;
    }
    budget_release(&body->charge); /* Another peer may still send this body, and pays then. */
    return false;
}

/* --- time --- */

/* The connections of one peer whose work has been deferred. It exists only while there are any. */
struct http_queue {
    TAILQ_ENTRY(http_queue) entry;
    struct http_conn_list conns;
    void **home; /* The peer's pointer to this queue. */
};

static void **queue_home(struct http_conn *conn)
{
    if (conn->charge.budget != NULL) {
        return budget_queue(conn->charge.budget);
    }
    return conn->client != NULL ? &conn->client->queue : NULL;
}

static void work_on_prepare(uv_prepare_t *prepare)
{
    struct http_server *http = prepare->data;

    http->work_until_ns = 0;
    (void)uv_prepare_stop(prepare);
}

/* Returns true if requests have time left in this event loop iteration. uv_now cannot identify the
 * iteration, because the consensus module updates it for each read. */
static bool work_has_time(struct http_server *http)
{
    const uint64_t now_ns = uv_hrtime();

    if (http->work_until_ns == 0) {
        http->work_until_ns = now_ns + (uint64_t)HTTP_WORK_US_MAX * NS_PER_US;
        (void)uv_prepare_start(&http->work_prepare, work_on_prepare); /* Cannot fail. */
    }
    return now_ns < http->work_until_ns;
}

bool http_enqueue(struct http_conn *conn, void (*resume)(struct http_conn *conn))
{
    struct http_server *http = conn->http;
    void **home = queue_home(conn);

    assert(conn->resume == NULL);
    assert(conn->state != HTTP_CONN_CLOSED);
    if (home == NULL) {
        return false;
    }
    struct http_queue *queue = *home;

    if (queue == NULL) {
        if ((queue = malloc(sizeof(*queue))) == NULL) {
            return false;
        }
        TAILQ_INIT(&queue->conns);
        queue->home = home;
        *home = queue;
        TAILQ_INSERT_TAIL(&http->queues, queue, entry);
    }
    conn->resume = resume;
    TAILQ_INSERT_TAIL(&queue->conns, conn, deferred);
    http_scheduler_start(http);
    return true;
}

bool http_defer(struct http_conn *conn, void (*resume)(struct http_conn *conn))
{
    struct http_server *http = conn->http;
    void **home = queue_home(conn);

    assert(conn->resume == NULL);
    assert(conn->state != HTTP_CONN_CLOSED);
    /* New work must not overtake the peer's queue. */
    if (home == NULL || ((*home == NULL || http->resuming == conn) && work_has_time(http))) {
        return false;
    }
    return http_enqueue(conn, resume);
}

void http_defer_cancel(struct http_conn *conn)
{
    if (conn->resume == NULL) {
        return;
    }
    struct http_queue *queue = *queue_home(conn);

    conn->resume = NULL;
    TAILQ_REMOVE(&queue->conns, conn, deferred);
    if (TAILQ_EMPTY(&queue->conns)) {
        TAILQ_REMOVE(&conn->http->queues, queue, entry);
        *queue->home = NULL;
        free(queue);
    }
}

void http_defer_run(struct http_server *http)
{
    struct http_queue *queue;

    http->work_until_ns = 0;
    while ((queue = TAILQ_FIRST(&http->queues)) != NULL && work_has_time(http)) {
        struct http_conn *conn = TAILQ_FIRST(&queue->conns);
        void (*const resume)(struct http_conn *conn) = conn->resume;

        TAILQ_REMOVE(&http->queues, queue, entry);
        TAILQ_INSERT_TAIL(&http->queues, queue, entry);
        http_defer_cancel(conn);
        if (conn->private.phase == HTTP_PHASE_DEFERRED) {
            http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
        }
        http->resuming = conn;
        resume(conn);
        http->resuming = NULL;
    }
}

void http_request_run(struct http_request *request, void (*run)(struct http_conn *conn))
{
    assert(request->private->phase == HTTP_PHASE_HANDLER);
    if (http_defer(request->conn, run)) {
        http_request_set_phase(request, HTTP_PHASE_DEFERRED);
    } else {
        run(request->conn);
    }
}
