/* Schedules woken blocking queries and long listings within a time budget per event loop iteration.
 *
 * If one change wakes ten thousand requests, their responses are spread over several iterations.
 * Heartbeats, the Raft log and other clients are served in between. */

#include <assert.h>

#include "kv/util/units.h"
#include "server/api/http/http_internal.h"

/* --- responses that several requests share --- */

static void shared_drop(struct http_shared *shared)
{
    http_body_unref(shared->body);
    shared->body = NULL;
    shared->cached = false;
    shared->is_long = false;
    buffer_clear(&shared->headers);
}

/* Appends the key under which a blocking query's response is cached for identical queries. The key
 * contains everything that the response depends on, except the store's contents. ?index and ?wait
 * are left out, because they only affect when the response is sent. */
static void shared_identity(struct buffer *out, const struct http_request *request)
{
    buffer_put_string(out, request->caller.permissions == NULL
                               ? SLICE_EMPTY
                               : request->caller.permissions->accessor);
    buffer_put_u8(out, http_is_call(request));
    buffer_put_u8(out, http_shows_wan_addresses(request));
    buffer_put_string(out, request->path);
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];

        if (slice_equal(param->name, SLICE_LITERAL("index")) ||
            slice_equal(param->name, SLICE_LITERAL("wait"))) {
            continue;
        }
        buffer_put_string(out, param->name);
        buffer_put_u8(out, param->has_value);
        buffer_put_string(out, param->value);
        if (slice_equal(param->value, SLICE_LITERAL("_agent")) && request->conn->agent != NULL) {
            /* ?near=_agent means the agent that the client is connected to, so the response differs
             * for each forwarding agent. Add that agent's name to the key. */
            buffer_append_text(out, http_agent_node(request));
        }
    }
}

/* Returns the last Raft index that the store has applied, or 0 if it cannot be read. */
static uint64_t shared_applied(struct http_server *http)
{
    uint64_t term;
    uint64_t index = 0;

    if (http_read_txn(http) != STORE_OK) {
        return 0;
    }
    if (store_applied_get(&http->txn, &term, &index) != STORE_OK) {
        index = 0;
    }
    store_read_reset(&http->txn);
    return index;
}

bool http_shared_find(struct http_request *request)
{
    struct http_server *http = request->conn->http;
    const struct http_shared *shared = &http->shared;
    /* Borrow the command buffer for the cache key. Only handlers use it, and none is running. */
    struct buffer *identity = &http->command;

    if (!shared->cached || shared->run != request->private->spec.run ||
        shared->chunk != request->private->spec.chunk) {
        return false;
    }
    buffer_clear(identity);
    shared_identity(identity, request);
    if (identity->failed || !slice_equal(buffer_slice(identity), buffer_slice(&shared->identity)) ||
        shared->applied_index == 0 || shared_applied(http) != shared->applied_index) {
        return false;
    }
    /* Keep the request's own headers, such as X-Cache, and add those of the shared response. */
    request->private->headers.size = request->private->headers_before;
    buffer_append_slice(&request->private->headers, buffer_slice(&shared->headers));
    return true;
}

void http_shared_keep(struct http_request *request, const struct http_read_result *result,
                      struct http_body *body)
{
    struct http_shared *shared = &request->conn->http->shared;

    shared_drop(shared);
    buffer_clear(&shared->identity);
    shared_identity(&shared->identity, request);
    const struct buffer *headers = &request->private->headers;
    const size_t before = request->private->headers_before;

    if (headers->size > before) {
        buffer_append(&shared->headers, headers->data + before, headers->size - before);
    }
    if (shared->identity.failed || shared->headers.failed) {
        return;
    }
    shared->cached = true;
    shared->applied_index = shared_applied(request->conn->http);
    shared->run = request->private->spec.run;
    shared->chunk = request->private->spec.chunk;
    shared->result = *result;
    shared->result.body = (struct buffer){0};
    shared->body = body == NULL ? NULL : http_body_ref(body);
}

void http_shared_keep_long(struct http_request *request)
{
    const struct http_read_result none = {.status = 200};

    http_shared_keep(request, &none, NULL);
    request->conn->http->shared.is_long = true;
}

/* --- waking --- */

void http_wake_add(struct http_request *request)
{
    struct http_server *http = request->conn->http;

    http_request_set_phase(request, HTTP_PHASE_WOKEN);
    TAILQ_INSERT_TAIL(&http->woken, request->conn, private.wait.woken);
    http_scheduler_start(http);
}

void http_wake_remove(struct http_request *request)
{
    TAILQ_REMOVE(&request->conn->http->woken, request->conn, private.wait.woken);
}

static void scheduler_run_woken(struct http_server *http, uint64_t until_ns)
{
    do {
        struct http_conn *conn = TAILQ_FIRST(&http->woken);

        if (conn == NULL) {
            break;
        }
        http_wake_remove(&conn->request);
        http_read_woken(&conn->request);
    } while (uv_hrtime() < until_ns);
    if (TAILQ_EMPTY(&http->woken)) {
        shared_drop(&http->shared);
    }
}

/* --- streams --- */

static bool streams_can_step(const struct http_server *http)
{
    const struct http_stream *stream;

    TAILQ_FOREACH(stream, &http->streams, entry)
    {
        if (http_stream_can_step(stream)) {
            return true;
        }
    }
    return http->stream_snapshots < HTTP_STREAMS_MAX && !TAILQ_EMPTY(&http->streams_queued);
}

/* Steps the runnable streams round-robin until `until_ns`. */
static void scheduler_run_streams(struct http_server *http, uint64_t until_ns)
{
    do {
        struct http_stream *stream = http_stream_next(http);

        if (stream != NULL) {
            /* The stream was queued for a store snapshot. Its first step opens one and takes it off
             * the queue. */
            http_stream_step(stream);
            continue;
        }
        stream = TAILQ_FIRST(&http->streams);

        TAILQ_REMOVE(&http->streams, stream,
                     entry); /* Rotate the list, so that another stream runs next. */
        TAILQ_INSERT_TAIL(&http->streams, stream, entry);
        if (http_stream_can_step(stream)) {
            http_stream_step(stream);
        }
    } while (streams_can_step(http) && uv_hrtime() < until_ns);
}

/* --- scheduling --- */

static void scheduler_on_idle(uv_idle_t *idle)
{
    struct http_server *http = idle->data;
    const uint64_t until_ns = uv_hrtime() + (uint64_t)HTTP_ITERATION_US_MAX * NS_PER_US;

    scheduler_run_woken(http, until_ns);
    if (streams_can_step(http)) {
        scheduler_run_streams(http, until_ns);
    }
    http_defer_run(http);
    if (TAILQ_EMPTY(&http->woken) && TAILQ_EMPTY(&http->queues) && !streams_can_step(http)) {
        (void)uv_idle_stop(idle);
    }
    if (TAILQ_EMPTY(&http->streams) && TAILQ_EMPTY(&http->streams_queued)) {
        (void)uv_timer_stop(&http->stream_timer);
    }
}

static void scheduler_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;
    struct http_stream *stream;

    TAILQ_FOREACH(stream, &http->streams, entry)
    {
        http_stream_tick(stream);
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
        (void)uv_timer_start(&http->stream_timer, scheduler_on_timer, HTTP_STREAM_TICK_MS,
                             HTTP_STREAM_TICK_MS);
    }
}

void http_scheduler_init(struct http_server *http)
{
    TAILQ_INIT(&http->woken);
    TAILQ_INIT(&http->queues);
    TAILQ_INIT(&http->streams);
    TAILQ_INIT(&http->streams_queued);
    TAILQ_INIT(&http->follows);
    (void)uv_idle_init(http->loop, &http->idle); /* None of these calls can fail. */
    (void)uv_prepare_init(http->loop, &http->work_prepare);
    (void)uv_timer_init(http->loop, &http->stream_timer);
    http->idle.data = http;
    http->stream_timer.data = http;
    http->work_prepare.data = http;
    h2_scheduler_init(&http->h2_scheduler, http->loop);
    http->h2_scheduler.idle.data = http;
    http->handles += 4;
}

void http_scheduler_close(struct http_server *http, uv_close_cb closed)
{
    assert(TAILQ_EMPTY(&http->woken));
    assert(TAILQ_EMPTY(&http->queues));
    shared_drop(&http->shared);
    assert(TAILQ_EMPTY(&http->streams));
    assert(TAILQ_EMPTY(&http->streams_queued));
    uv_close((uv_handle_t *)&http->idle, closed);
    uv_close((uv_handle_t *)&http->h2_scheduler.idle, closed);
    uv_close((uv_handle_t *)&http->work_prepare, closed);
    uv_close((uv_handle_t *)&http->stream_timer, closed);
}
