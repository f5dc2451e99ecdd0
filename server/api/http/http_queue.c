/* Queues the work for which an event loop iteration has no time, and serves the queues fairly.
 *
 * Apart from commands (command_cost.c), the steps of the event loop have this work at worst. S
 * and C are an agent's own services and checks.
 * - A chunk of a listing or a prepared query: 1 ms, plus one record. An iteration runs at most
 *   four such steps. An instance costs its own and the node-level checks, and its tags times 64
 *   `tag` parameters, or 256 of a query. A filter adds FILTER_RECORD_WORK_MAX.
 * - A poll of the change feed: twice 24 MiB of records, plus a scan of the service.
 * - An agent's sync, removal of critical services, or update of ties: (S + C) * log C.
 * - A registration on an agent: its checks times log C, or times C with local aliases.
 * - /v1/agent/services and /v1/agent/checks without a filter: the bytes of S or C.
 * - The results of a transaction that writes: 256 KiB, plus one record.
 * - /v1/agent/health/service/: 32 MiB.
 * - Checks that begin: 32, or 4 aliases that read a node, and 32 more of Patroni. The others try
 *   again at random times.
 * - Blocking queries for an agent's services or events: 64 responses.
 * - The leader's review of a cluster's replicas, or its status: its keys, and each tied
 *   instance's checks. The status also reads the node-level ones.
 * - The comparison of the catalog with the members: all nodes. Its metrics: all service names.
 * - A received user event: EVENT_WORK_MAX.
 * - Resolving a token: its rules, at most 8 MiB, once for each change.
 *
 * A write needs many iterations, and would wait for a long step in each. If a step of listings,
 * of a transaction's results or of /v1/agent/health/service/ has taken 15 ms, that work
 * therefore rests for as long as the step took, up to 0.5 s. Patroni's reads do not rest. */

#include "server/api/http/http_queue.h"

#include <assert.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"

static void rest_on_timer(uv_timer_t *timer)
{
    http_scheduler_start(timer->data);
}

void http_rest_after(struct http_server *http, uint64_t began_ns)
{
    const uint64_t step_ms = (uv_hrtime() - began_ns) / NS_PER_MS;

    if (step_ms >= HTTP_LONG_STEP_MS) {
        uv_update_time(http->loop);
        /* This fails only while the server closes. */
        (void)uv_timer_start(&http->rest_timer, rest_on_timer, min_u64(step_ms, HTTP_REST_MS_MAX),
                             0);
    }
}

static bool work_rests(const struct http_server *http, enum http_work work)
{
    return work >= HTTP_WORK_CHUNK && uv_is_active((const uv_handle_t *)&http->rest_timer);
}

static_assert(2 * sizeof(struct http_queues) <= BUDGET_QUEUES_BYTES, "a budget has space for two");

static struct http_queues *queues_of(struct http_conn *conn)
{
    if (conn->charge.budget == NULL) {
        return &conn->http->common_queues;
    }
    /* HTTP/1.1, which Patroni uses, does not wait behind the HTTP/2 streams of its address. */
    return (struct http_queues *)budget_queues(conn->charge.budget) + http_conn_is_direct(conn);
}

static void work_on_prepare(uv_prepare_t *prepare)
{
    struct http_server *http = prepare->data;

    http->work_until_ns = 0;
    (void)uv_prepare_stop(prepare);
}

static void work_begin(struct http_server *http, uint64_t budget_us)
{
    http->work_until_ns = uv_hrtime() + budget_us * NS_PER_US;
    (void)uv_prepare_start(&http->work_prepare, work_on_prepare); /* Cannot fail. */
}

/* Returns true if requests have time left in this event loop iteration. uv_now cannot identify the
 * iteration, because the consensus module updates it for each read. */
static bool work_has_time(struct http_server *http)
{
    if (http->work_until_ns == 0) {
        work_begin(http, HTTP_WORK_US_MAX);
        return true;
    }
    return uv_hrtime() < http->work_until_ns;
}

bool http_has_backlog(struct http_conn *conn, enum http_work work)
{
    return !TAILQ_EMPTY(&queues_of(conn)->of[work].conns);
}

bool http_may_work(struct http_conn *conn, enum http_work work)
{
    if (conn->client == NULL) {
        return true;
    }
    const struct http_server *http = conn->http;

    if (work == HTTP_WORK_HANDLER) {
        /* A handler can be slow, and a request that has not been parsed yet may be Patroni's. */
        return (http->resuming == conn && conn->work == work) ||
               (TAILQ_EMPTY(&http->queues[HTTP_WORK_REQUEST]) && !http_has_backlog(conn, work) &&
                work_has_time(conn->http));
    }
    if (work != HTTP_WORK_REQUEST && work != HTTP_WORK_WATCH) {
        /* Work that can be a listing must not use the time for requests while other work waits. A
         * request that has not been parsed yet may be Patroni's renewal. */
        return http->queued_count == 0 && !work_rests(http, work) && work_has_time(conn->http);
    }
    /* New work must not overtake the peer's queue. */
    return (!http_has_backlog(conn, work) || conn->http->resuming == conn) &&
           work_has_time(conn->http);
}

/* Returns true if the connection's token is known, and has no request in `queue`. Patroni sends one
 * request at a time, so that holds for it, but for only one request of a flood. */
static bool queue_lacks_token(const struct http_conn_list *queue, const struct http_conn *conn)
{
    const struct permissions *own = conn->request.caller.permissions;
    const struct http_conn *other;

    if (own == NULL) {
        return false;
    }
    TAILQ_FOREACH_REVERSE(other, queue, http_conn_list, deferred)
    {
        const struct permissions *theirs = other->request.caller.permissions;

        if (theirs != NULL && slice_equal(theirs->accessor, own->accessor)) {
            return false;
        }
    }
    return true;
}

void http_enqueue_as(struct http_conn *conn, enum http_work work,
                     void (*resume)(struct http_conn *conn))
{
    struct http_server *http = conn->http;
    struct http_queues *queues = queues_of(conn);

    assert(conn->resume == NULL);
    assert(conn->state != HTTP_CONN_CLOSED);
    if (TAILQ_EMPTY(&queues->of[work].conns)) {
        TAILQ_INIT(&queues->of[work].conns);
        TAILQ_INSERT_TAIL(&http->queues[work], queues, of[work].entry);
    }
    if ((work == HTTP_WORK_PATRONI || work == HTTP_WORK_HANDLER) &&
        queue_lacks_token(&queues->of[work].conns, conn)) {
        TAILQ_INSERT_HEAD(&queues->of[work].conns, conn, deferred);
    } else {
        TAILQ_INSERT_TAIL(&queues->of[work].conns, conn, deferred);
    }
    http->queued_count++;
    conn->resume = resume;
    conn->work = (uint8_t)work;
    http_scheduler_start(http);
}

bool http_enqueue(struct http_conn *conn, void (*resume)(struct http_conn *conn))
{
    if (conn->client == NULL) {
        return false;
    }
    http_enqueue_as(conn, HTTP_WORK_REQUEST, resume);
    return true;
}

bool http_defer(struct http_conn *conn, void (*resume)(struct http_conn *conn))
{
    assert(conn->resume == NULL);
    assert(conn->state != HTTP_CONN_CLOSED);
    return !http_may_work(conn, HTTP_WORK_REQUEST) && http_enqueue(conn, resume);
}

void http_defer_cancel(struct http_conn *conn)
{
    if (conn->resume == NULL) {
        return;
    }
    struct http_queues *queues = queues_of(conn);
    const enum http_work work = conn->work;

    conn->resume = NULL;
    TAILQ_REMOVE(&queues->of[work].conns, conn, deferred);
    if (TAILQ_EMPTY(&queues->of[work].conns)) {
        TAILQ_REMOVE(&conn->http->queues[work], queues, of[work].entry);
    }
    conn->http->queued_count--;
}

/* Resumes the first connection of the peer whose turn it is. */
static void defer_run_next(struct http_server *http, enum http_work work)
{
    struct http_queues *queues = TAILQ_FIRST(&http->queues[work]);
    struct http_conn *conn = TAILQ_FIRST(&queues->of[work].conns);
    void (*const resume)(struct http_conn *conn) = conn->resume;

    TAILQ_REMOVE(&http->queues[work], queues, of[work].entry);
    TAILQ_INSERT_TAIL(&http->queues[work], queues, of[work].entry);
    http_defer_cancel(conn);
    if (conn->private.phase == HTTP_PHASE_DEFERRED) {
        http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
    }
    http->resuming = conn;
    resume(conn);
    http->resuming = NULL;
}

void http_request_run(struct http_request *request, void (*run)(struct http_conn *conn))
{
    assert(request->private->phase == HTTP_PHASE_HANDLER);
    if (http_may_work(request->conn, HTTP_WORK_HANDLER)) {
        run(request->conn);
    } else {
        http_request_set_phase(request, HTTP_PHASE_DEFERRED);
        http_enqueue_as(request->conn, HTTP_WORK_HANDLER, run);
    }
}

static void step_resume(struct http_conn *conn)
{
    http_conn_enter(conn);
    conn->private.wait.step(&conn->request);
    http_conn_leave(conn);
}

static void step_enqueue(struct http_request *request, void (*step)(struct http_request *request))
{
    request->private->wait.step = step;
    http_request_set_phase(request, HTTP_PHASE_DEFERRED);
    http_enqueue_as(request->conn, HTTP_WORK_LISTING, step_resume);
}

void http_request_step(struct http_request *request, void (*step)(struct http_request *request))
{
    struct http_server *http = request->conn->http;
    const uint64_t began_ns = uv_hrtime();

    if (http_may_work(request->conn, HTTP_WORK_LISTING)) {
        step(request);
        http_rest_after(http, began_ns);
    } else {
        step_enqueue(request, step);
    }
}

void http_request_continue(struct http_request *request, size_t bytes,
                           void (*step)(struct http_request *request))
{
    request->owned_bytes = (uint32_t)min_u64(bytes, UINT32_MAX);
    step_enqueue(request, step);
    if (!http_conn_fits(request->conn)) {
        http_conn_close(request->conn);
    }
}

/* --- scheduling --- */

/* Runs each class of work that does not rest, for the time that it has in one iteration. */
static void scheduler_on_idle(uv_idle_t *idle)
{
    struct http_server *http = idle->data;
    uint64_t began_ns = 0;

    (void)uv_idle_stop(idle);
    http_chunks_admit(http);
    for (enum http_work work = 0; work < HTTP_WORK_CLASSES; work++) {
        if (work == HTTP_WORK_CHUNK) {
            began_ns = uv_hrtime();
        }
        if (TAILQ_EMPTY(&http->queues[work]) || work_rests(http, work)) {
            continue;
        }
        work_begin(http, work <= HTTP_WORK_HANDLER ? HTTP_WORK_US_MAX : HTTP_ITERATION_US_MAX);
        do {
            defer_run_next(http, work);
        } while (!TAILQ_EMPTY(&http->queues[work]) && work_has_time(http));
        http_scheduler_start(http);
    }
    http_rest_after(http, began_ns);
}

static void scheduler_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;

    http_chunks_tick_all(http);
    http_sharing_tick(http);
    if (TAILQ_EMPTY(&http->streams) && TAILQ_EMPTY(&http->streams_queued) &&
        TAILQ_EMPTY(&http->sharing.complete)) {
        (void)uv_timer_stop(timer);
    }
}

void http_scheduler_start(struct http_server *http)
{
    if (!uv_is_closing((uv_handle_t *)&http->idle)) {
        (void)uv_idle_start(&http->idle, scheduler_on_idle);
    }
}

void http_scheduler_start_timer(struct http_server *http)
{
    if (!uv_is_active((uv_handle_t *)&http->stream_timer)) {
        (void)uv_timer_start(&http->stream_timer, scheduler_on_timer, HTTP_CHUNKS_TICK_MS,
                             HTTP_CHUNKS_TICK_MS);
    }
}

void http_scheduler_init(struct http_server *http)
{
    for (size_t i = 0; i < HTTP_WORK_CLASSES; i++) {
        TAILQ_INIT(&http->queues[i]);
    }
    TAILQ_INIT(&http->anonymous);
    TAILQ_INIT(&http->sharing.complete);
    TAILQ_INIT(&http->sharing.kept.by_use);
    TAILQ_INIT(&http->streams);
    TAILQ_INIT(&http->streams_queued);
    TAILQ_INIT(&http->follows);
    TAILQ_INIT(&http->room_waiters);
    (void)uv_idle_init(http->loop, &http->idle); /* None of these calls can fail. */
    (void)uv_prepare_init(http->loop, &http->work_prepare);
    (void)uv_timer_init(http->loop, &http->stream_timer);
    (void)uv_timer_init(http->loop, &http->room_timer);
    (void)uv_timer_init(http->loop, &http->rest_timer);
    http->idle.data = http->work_prepare.data = http;
    http->stream_timer.data = http->room_timer.data = http->rest_timer.data = http;
    h2_scheduler_init(&http->h2_scheduler, http->loop);
    http->h2_scheduler.idle.data = http;
    http->handles += 6;
}

void http_scheduler_close(struct http_server *http, uv_close_cb closed)
{
    assert(http->queued_count == 0);
    http_sharing_close(http);
    assert(TAILQ_EMPTY(&http->streams));
    assert(TAILQ_EMPTY(&http->streams_queued));
    uv_close((uv_handle_t *)&http->idle, closed);
    uv_close((uv_handle_t *)&http->h2_scheduler.idle, closed);
    uv_close((uv_handle_t *)&http->work_prepare, closed);
    uv_close((uv_handle_t *)&http->stream_timer, closed);
    uv_close((uv_handle_t *)&http->room_timer, closed);
    uv_close((uv_handle_t *)&http->rest_timer, closed);
}
