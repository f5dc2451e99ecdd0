/* Schedules woken blocking queries and long listings within a time budget per event loop iteration.
 *
 * If one change wakes ten thousand requests, their responses are spread over several iterations.
 * Heartbeats, the Raft log and other clients are served in between. */

#include <assert.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"

/* --- rests --- */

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

bool http_rests(const struct http_server *http, enum http_work work)
{
    return work >= HTTP_WORK_LISTING && uv_is_active((const uv_handle_t *)&http->rest_timer);
}

/* --- streams --- */

/* Patroni's listings do not rest. */
static bool stream_can_step(const struct http_server *http, const struct http_chunks *chunks)
{
    return http_chunks_can_step(chunks) && (chunks->first || !http_rests(http, HTTP_WORK_LISTING));
}

static bool streams_can_step(struct http_server *http)
{
    const struct http_chunks *chunks;

    TAILQ_FOREACH(chunks, &http->streams, entry)
    {
        if (stream_can_step(http, chunks)) {
            return true;
        }
    }
    return http_chunks_next(http) != NULL;
}

/* Steps the runnable streams round-robin until `until_ns`. */
static void scheduler_run_streams(struct http_server *http, uint64_t until_ns)
{
    do {
        struct http_chunks *chunks = http_chunks_next(http);

        if (chunks != NULL) {
            /* The stream was queued for a store snapshot. Its first step opens one and takes it off
             * the queue. */
            http_chunks_step(chunks);
            continue;
        }
        chunks = TAILQ_FIRST(&http->streams);

        TAILQ_REMOVE(&http->streams, chunks,
                     entry); /* Rotate the list, so that another stream runs next. */
        TAILQ_INSERT_TAIL(&http->streams, chunks, entry);
        if (stream_can_step(http, chunks)) {
            http_chunks_step(chunks);
        }
    } while (streams_can_step(http) && uv_hrtime() < until_ns);
}

/* --- scheduling --- */

static void scheduler_on_idle(uv_idle_t *idle)
{
    struct http_server *http = idle->data;

    http_defer_run(http, 0, HTTP_WORK_LISTING);
    const bool rests = http_rests(http, HTTP_WORK_LISTING);
    const uint64_t began_ns = uv_hrtime();

    if (streams_can_step(http)) {
        scheduler_run_streams(http, began_ns + (uint64_t)HTTP_ITERATION_US_MAX * NS_PER_US);
    }
    if (!rests) {
        http_defer_run(http, HTTP_WORK_LISTING, HTTP_WORK_CLASSES);
        http_rest_after(http, began_ns);
    }
    if (!http_defer_can_run(http) && !streams_can_step(http)) {
        (void)uv_idle_stop(idle);
    }
}

static void scheduler_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;
    struct http_chunks *chunks;

    TAILQ_FOREACH(chunks, &http->streams, entry)
    {
        http_chunks_tick(chunks);
    }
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
    http->idle.data = http;
    http->rest_timer.data = http;
    http->room_timer.data = http;
    http->stream_timer.data = http;
    http->work_prepare.data = http;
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
