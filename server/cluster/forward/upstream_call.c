/* Composes the agent's own requests, and collects and parses their responses. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/cluster/forward/upstream_internal.h"
#include "server/net/http/http_response.h"
#include "server/net/http/http_writer.h"

struct upstream_call {
    LIST_ENTRY(upstream_call) entry;
    struct upstream_exchange *exchange; /* NULL once the exchange has ended. */
    uv_timer_t timer;                   /* Timeout for the whole response. */
    bool patient;
    size_t response_bytes_max;
    struct buffer response; /* The raw response. */
    upstream_done done;
    void *context;
};

void upstream_cancel(struct upstream_call *call)
{
    if (call == NULL) {
        return;
    }
    if (call->exchange != NULL) {
        upstream_close(call->exchange);
    }
    LIST_REMOVE(call, entry);
    buffer_deinit(&call->response);
    uv_close((uv_handle_t *)&call->timer, handle_free_data);
}

static void call_end(struct upstream_call *call, const struct upstream_response *response)
{
    call->done(call->context, response);
    upstream_cancel(call);
}

static void call_fail(struct upstream_call *call, const char *problem)
{
    call_end(call, &(struct upstream_response){.body = slice_from_text(problem)});
}

static void call_on_response(void *context, struct slice bytes)
{
    struct upstream_call *call = context;

    buffer_append_slice(&call->response, bytes);
    if (call->response.failed || call->response.size > call->response_bytes_max) {
        call_fail(call,
                  call->response.failed ? "out of memory" : "the server's response is too large");
    }
}

static void call_on_end(void *context, const char *problem)
{
    struct upstream_call *call = context;
    struct http_response parsed = {0};
    const char *server = upstream_name(call->exchange->upstream, &call->exchange->server);
    const bool resent = call->exchange->resent;

    call->exchange = NULL;
    if (problem != NULL) {
        call_fail(call, problem);
        return;
    }
    http_response_begin(&parsed, false, call->response_bytes_max, UINT64_MAX);
    (void)http_response_feed(&parsed, buffer_slice(&call->response), &problem);
    if (!http_response_end(&parsed)) {
        call_fail(call, problem != NULL ? problem : "the server's response is malformed");
    } else if (parsed.body.failed) {
        call_fail(call, "out of memory");
    } else {
        call_end(call, &(struct upstream_response){.status = http_response_status(&parsed),
                                                   .index = http_response_index(&parsed),
                                                   .body = http_response_body(&parsed),
                                                   .hidden = parsed.filtered,
                                                   .resent = resent,
                                                   .server = server});
    }
    http_response_deinit(&parsed);
}

static const struct upstream_handlers call_handlers = {
    .on_response = call_on_response,
    .on_end = call_on_end,
};

static void call_on_timer(uv_timer_t *timer)
{
    struct upstream_call *call = timer->data;

    if (!call->patient || !upstream_has_fit_server(call->exchange->upstream)) {
        call_fail(call, "timed out waiting for the server's response");
    }
}

static bool request_blocks(const struct upstream_request *request)
{
    return request->index > 0 && request->wait_ms > 0;
}

static uint64_t request_timeout_ms(const struct upstream_request *request)
{
    if (request_blocks(request)) {
        return request->wait_ms + duration_wait_jitter_ms(request->wait_ms) +
               UPSTREAM_WAIT_MARGIN_MS;
    }
    return request->timeout_ms == 0 ? UPSTREAM_TIMEOUT_MS : request->timeout_ms;
}

static void request_put_target(struct buffer *out, const struct upstream_request *request)
{
    buffer_append_slice(out, request->target);
    if (request_blocks(request)) {
        const bool has_query = memchr(request->target.data, '?', request->target.size) != NULL;

        buffer_printf(out, "%cindex=%" PRIu64 "&wait=%" PRIu64 "ms", has_query ? '&' : '?',
                      request->index, request->wait_ms);
    }
}

struct upstream_call *upstream_call(struct upstream *upstream,
                                    const struct upstream_request *request, upstream_done done,
                                    void *context)
{
    static const unsigned char localhost[4] = {127, 0, 0, 1};
    const bool reads = strcmp(request->method, "GET") == 0;
    const struct upstream_terms terms = {.client = localhost,
                                         .client_bytes = sizeof(localhost),
                                         .repeatable =
                                             !request->once && (reads || request->repeatable),
                                         .stale = request->stale,
                                         .waits = request_blocks(request)};
    struct upstream_call *call = calloc(1, sizeof(*call));
    struct buffer bytes = {0};

    if (call == NULL) {
        return NULL;
    }
    buffer_printf(&bytes, "%s ", request->method);
    request_put_target(&bytes, request);
    http_put_request_line_end(&bytes, false);
    http_put_header_text(&bytes, "Host", "consul");
    http_put_header_number(&bytes, "Content-Length", request->body.size);
    if (request->token.size > 0) {
        http_put_header(&bytes, SLICE_LITERAL("X-Consul-Token"), request->token);
    }
    if (request->translates) {
        http_put_header_text(&bytes, UPSTREAM_TRANSLATE_HEADER, "1");
    }
    http_put_head_end(&bytes);
    buffer_append_slice(&bytes, request->body);
    (void)uv_timer_init(upstream->options.loop, &call->timer); /* Cannot fail. */
    call->timer.data = call;
    call->patient = request->patient;
    call->done = done;
    call->context = context;
    call->response_bytes_max = request->response_bytes_max == 0 ? UPSTREAM_RESPONSE_BYTES_MAX
                                                                : request->response_bytes_max;
    LIST_INSERT_HEAD(&upstream->calls, call, entry);
    call->exchange = upstream_open(upstream, &terms, &bytes, &call_handlers, call);
    if (call->exchange == NULL) {
        upstream_cancel(call);
        return NULL;
    }
    call->exchange->own = !request->for_client;
    (void)uv_timer_start(&call->timer, call_on_timer, request_timeout_ms(request),
                         request_timeout_ms(request));
    return call;
}
