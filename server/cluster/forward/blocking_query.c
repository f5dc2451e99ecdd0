/* Repeats a blocking query. A running query has either a request in progress or an active timer. */

#include "server/cluster/forward/blocking_query.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/cluster/forward/upstream_internal.h"

/* A throttled query pauses for BLOCKING_QUERY_RETRY_MS plus this many times the last response time,
 * so that a slow server is polled less often. */
enum { THROTTLE_FACTOR = 10 };

static void query_on_timer(uv_timer_t *timer);

static void query_schedule(struct blocking_query *query, uint64_t delay_ms)
{
    assert(query->running);
    assert(query->call == NULL);
    (void)uv_timer_start(&query->timer, query_on_timer, delay_ms, 0); /* Cannot fail. */
}

static void query_cancel(struct blocking_query *query)
{
    upstream_cancel(query->call);
    query->call = NULL;
}

/* Returns the ID of a client agent's current server, which is zero if there is none. */
static struct uuid query_current_server(const struct blocking_query *query)
{
    const struct line *line = query->options.upstream->line;

    return line == NULL ? (struct uuid){{0}} : line->server;
}

static void query_interrupt(struct blocking_query *query)
{
    query->index = 0;
    if (query->options.on_interrupted != NULL) {
        query->options.on_interrupted(query->options.context);
    }
}

static void query_on_response(void *context, const struct upstream_response *response)
{
    struct blocking_query *query = context;

    query->call = NULL;
    if (response->status == 200) {
        /* A request with index 0 would not block, and the query would become a busy loop. */
        query->index = response->index > 0 ? response->index : 1;
        query_schedule(query, query->options.pause_ms);
    } else {
        blocking_query_restart(query, BLOCKING_QUERY_RETRY_MS);
    }
    query->options.on_response(query->options.context, response);
}

/* Returns NULL if memory runs out. */
static struct upstream_call *query_call(struct blocking_query *query)
{
    const struct blocking_query_options *options = &query->options;
    struct upstream_request request = {.method = "GET",
                                       .index = query->index,
                                       .wait_ms = options->wait_ms,
                                       .once = options->upstream != NULL};
    struct upstream_call *call;
    struct buffer target = {0};

    request.token = options->prepare(options->context, &target);
    request.target = buffer_slice(&target);
    if (target.failed) {
        call = NULL;
    } else if (options->upstream != NULL) {
        call = upstream_call(options->upstream, &request, query_on_response, query);
    } else {
        call = router_call(options->router, slice_from_text(options->datacenter), &request,
                           query_on_response, query);
    }
    buffer_deinit(&target);
    return call;
}

static void query_send(struct blocking_query *query)
{
    assert(query->call == NULL);
    if (query->options.upstream != NULL) {
        const struct uuid server = query_current_server(query);

        if (uuid_is_zero(&server)) {
            query_interrupt(query);
        } else if (!uuid_equal(&server, &query->sent_to)) {
            query->index = 0;
        }
        query->sent_to = server;
    }
    query->sent_index = query->index;
    query->sent_ms = uv_now(query->options.loop);
    query->call = query_call(query);
    if (query->call == NULL) {
        blocking_query_restart(query, BLOCKING_QUERY_RETRY_MS);
    }
}

static void query_on_timer(uv_timer_t *timer)
{
    query_send(timer->data);
}

void blocking_query_start(struct blocking_query *query,
                          const struct blocking_query_options *options)
{
    assert((options->upstream == NULL) != (options->router == NULL));
    assert(options->wait_ms > 0);
    *query = (struct blocking_query){.options = *options, .running = true};
    (void)uv_timer_init(options->loop, &query->timer); /* Cannot fail. */
    query->timer.data = query;
    query_send(query);
}

static void query_on_closed(uv_handle_t *handle)
{
    const struct blocking_query *query = handle->data;

    if (query->options.on_stopped != NULL) {
        query->options.on_stopped(query->options.context);
    }
}

void blocking_query_stop(struct blocking_query *query)
{
    if (query->running) {
        query->running = false;
        query_cancel(query);
        uv_close((uv_handle_t *)&query->timer, query_on_closed);
    }
}

void blocking_query_restart(struct blocking_query *query, uint64_t delay_ms)
{
    if (query->running) {
        query_cancel(query);
        query->index = 0;
        query->quick_count = 0;
        query_schedule(query, delay_ms);
    }
}

void blocking_query_throttle(struct blocking_query *query)
{
    const uint64_t waited_ms = duration_since_ms(query->sent_ms, uv_now(query->options.loop));

    assert(query->call == NULL);
    query->quick_count = waited_ms < BLOCKING_QUERY_QUICK_MS ? query->quick_count + 1 : 0;
    if (query->quick_count >= BLOCKING_QUERY_QUICK_MAX) {
        blocking_query_restart(query, BLOCKING_QUERY_RETRY_MS + THROTTLE_FACTOR * waited_ms);
    }
}

void blocking_query_tick(struct blocking_query *query)
{
    if (query->call == NULL || query->options.upstream == NULL) {
        return;
    }
    const struct uuid server = query_current_server(query);

    if (!uuid_equal(&server, &query->sent_to)) {
        query_cancel(query);
        query_interrupt(query);
        query_send(query);
    }
}
