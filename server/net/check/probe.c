/* Runs one check over the network, follows HTTP redirects, and builds the check's output. */

#include "server/net/check/probe.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/errmsg.h"
#include "server/base/deadline.h"
#include "server/net/address.h"
#include "server/net/check/probe_h2.h"
#include "server/net/check/probe_request.h"
#include "server/net/check/probe_stream.h"
#include "server/net/check/probe_url.h"
#include "server/net/http/http_response.h"

#define PROBE_MAGIC 0x50524F42u
#define PROBE_BODY_MARK " Output: "

enum {
    /* An HTTP check stops reading after this many bytes and treats the response as complete. */
    PROBE_RESPONSE_BYTES_MAX = 1 << 20,
};

struct probe {
    uint32_t magic;
    uv_loop_t *loop;
    uv_timer_t timer; /* fires once to start the probe, and again at the timeout */
    struct deadline deadline;
    uint64_t timeout_ms;
    uint64_t extension_ms; /* The timeout is extended once by this much if there is a connection. */
    bool begun;
    bool over; /* The probe has finished or was cancelled, and libuv is closing its handles. */

    bool http;
    enum probe_protocol protocol; /* unless `http` is set */
    bool use_tls;
    bool connected;
    struct buffer url;     /* the URL from the check definition, used in the output */
    struct buffer current; /* the URL after any redirects, or the address of another check */
    unsigned redirects;
    struct probe_request request;
    struct http_response response;
    uint64_t output_bytes_max;
    struct buffer output;

    struct tls_context *tls_context; /* borrowed from the agent, which outlives its probes */
    struct probe_stream_target target;
    struct probe_stream *stream; /* NULL if there is no connection */
    struct probe_h2 *h2; /* has the connection of a gRPC or H2PING check once it is established */

    probe_done done;
    void (*on_tls_needed)(void *context);
    void *context;
};

const char *probe_status_text(enum probe_status status)
{
    switch (status) {
    case PROBE_PASSING:
        return "passing";
    case PROBE_WARNING:
        return "warning";
    case PROBE_CRITICAL:
        return "critical";
    }
    return "critical";
}

/* --- finishing --- */

static void probe_on_timer_closed(uv_handle_t *handle)
{
    struct probe *probe = handle->data;

    assert(probe->magic == PROBE_MAGIC);
    assert(probe->stream == NULL);
    buffer_deinit(&probe->url);
    buffer_deinit(&probe->current);
    buffer_deinit(&probe->output);
    probe_request_deinit(&probe->request);
    http_response_deinit(&probe->response);
    probe->magic = 0;
    free(probe);
}

static void probe_close_stream(struct probe *probe)
{
    probe_stream_close(probe->stream);
    probe->stream = NULL;
}

static void probe_end(struct probe *probe)
{
    assert(!probe->over);
    probe->over = true;
    probe_close_stream(probe);
    probe_h2_close(probe->h2);
    uv_close((uv_handle_t *)&probe->timer, probe_on_timer_closed);
}

static void probe_finish(struct probe *probe, enum probe_status status)
{
    probe_end(probe);
    probe->done(probe->context, status, buffer_slice(&probe->output));
}

void probe_cancel(struct probe *probe)
{
    assert(probe->magic == PROBE_MAGIC);
    probe_end(probe);
}

/* Finishes the probe as critical. The output starts as Consul's does for the protocol, for example
 * with `Get "http://...": `. */
static void probe_fail(struct probe *probe, const char *text)
{
    buffer_clear(&probe->output);
    if (probe->http) {
        const struct slice method = buffer_slice(&probe->request.method);

        for (size_t i = 0; i < method.size; i++) {
            buffer_append_char(&probe->output,
                               i == 0 ? method.data[i] : slice_lower(method.data[i]));
        }
        buffer_append_text(&probe->output, " \"");
        probe_url_put_masked(&probe->output, buffer_slice(&probe->current));
        buffer_append_text(&probe->output, "\": ");
    } else if (probe->protocol == PROBE_GRPC) {
        buffer_printf(&probe->output, "rpc error: code = %s desc = ",
                      probe->connected ? "DeadlineExceeded" : "Unavailable");
    } else if (probe->protocol == PROBE_H2PING && probe->connected) {
        buffer_append_text(&probe->output, "HTTP2 ping failed: ");
    } else if (probe->protocol == PROBE_H2PING) {
        buffer_append_text(&probe->output, "Failed to dial to ");
        buffer_append_slice(&probe->output, buffer_slice(&probe->current));
        buffer_append_text(&probe->output, ": ");
    }
    buffer_append_text(&probe->output, text);
    probe_finish(probe, PROBE_CRITICAL);
}

/* --- the response --- */

static void probe_send(struct probe *probe);

static bool probe_is_method(const struct probe *probe, struct slice method)
{
    return slice_equal(buffer_slice(&probe->request.method), method);
}

/* Prepares the request for a redirect to probe->current. If the redirect leads to another host,
 * removes the headers that only the original host may see. `named` and `with_body` are passed to
 * probe_request_redirect(). */
static void probe_lead_to(struct probe *probe, bool named, bool with_body)
{
    struct probe_url first;
    struct probe_url to;
    struct buffer problem = {0};

    if (probe_url_parse(buffer_slice(&probe->url), &first, &problem) &&
        probe_url_parse(buffer_slice(&probe->current), &to, &problem)) {
        probe_request_redirect(&probe->request, &first, &to, named, with_body);
    } /* If the new URL is invalid, probe_send() rejects it. */
    buffer_deinit(&problem);
}

/* If the response is a redirect that should be followed, sets `current` to the new URL and returns
 * true. */
static bool probe_redirect(struct probe *probe)
{
    const unsigned code = http_response_status(&probe->response);
    const struct slice location = http_response_location(&probe->response);

    if (code != 301 && code != 302 && code != 303 && code != 307 && code != 308) {
        return false;
    }
    if (location.size == 0 || probe->redirects >= PROBE_REDIRECTS_MAX ||
        !(probe_is_method(probe, SLICE_LITERAL("GET")) ||
          probe_is_method(probe, SLICE_LITERAL("HEAD")))) {
        return false;
    }
    probe->redirects++;
    struct probe_url base;
    struct buffer next = {0};
    const bool parsed = probe_url_parse(buffer_slice(&probe->current), &base, &next);
    assert(parsed); /* Parsing cannot fail, because we have already sent a request to this URL. */
    probe_url_resolve(&base, location, &next);
    buffer_deinit(&probe->current);
    probe->current = next;
    probe_lead_to(probe, probe_location_names_host(location), code == 307 || code == 308);
    return true;
}

static void probe_on_response(struct probe *probe)
{
    const unsigned code = http_response_status(&probe->response);

    if (probe_redirect(probe)) {
        probe_close_stream(probe);
        probe_send(probe);
        return;
    }
    buffer_clear(&probe->output);
    buffer_append_text(&probe->output, "HTTP ");
    buffer_append_slice(&probe->output, buffer_slice(&probe->request.method));
    buffer_append_char(&probe->output, ' ');
    probe_url_put_masked(&probe->output, buffer_slice(&probe->url));
    buffer_printf(&probe->output, ": %u ", code);
    buffer_append_slice(&probe->output, http_response_reason(&probe->response));
    buffer_append_text(&probe->output, PROBE_BODY_MARK);
    buffer_append_slice(&probe->output, http_response_body(&probe->response));
    probe_finish(probe, code >= 200 && code < 300 ? PROBE_PASSING
                        : code == 429             ? PROBE_WARNING
                                                  : PROBE_CRITICAL);
}

struct slice probe_output_body(struct slice output)
{
    while (output.size > 0 && !slice_take_prefix(&output, SLICE_LITERAL(PROBE_BODY_MARK))) {
        output = slice_from(output.data + 1, output.size - 1);
    }
    return output;
}

struct slice probe_response_header(const struct probe *probe, const char *name)
{
    return http_head_value(http_response_head(&probe->response), name);
}

static struct probe *probe_of(void *context)
{
    struct probe *probe = context;

    assert(probe->magic == PROBE_MAGIC);
    assert(!probe->over);
    return probe;
}

/* Finishes a TCP or UDP check as passing. */
static void probe_pass(struct probe *probe)
{
    buffer_append_text(&probe->output, probe->protocol == PROBE_UDP ? "UDP"
                                       : probe->use_tls             ? "TCP+TLS"
                                                                    : "TCP");
    buffer_append_text(&probe->output, " connect ");
    buffer_append_slice(&probe->output, buffer_slice(&probe->current));
    buffer_append_text(&probe->output, ": Success");
    probe_finish(probe, PROBE_PASSING);
}

static void probe_on_receive(void *context, struct slice bytes)
{
    struct probe *probe = probe_of(context);
    const char *problem = NULL;

    if (!probe->http) {
        probe_pass(probe); /* Any response to a datagram will do. */
        return;
    }
    if (!http_response_feed(&probe->response, bytes, &problem)) {
        return;
    }
    if (problem != NULL) {
        probe_fail(probe, problem);
    } else {
        probe_on_response(probe);
    }
}

static void probe_on_end(void *context, const char *problem)
{
    struct probe *probe = probe_of(context);

    /* The connection has ended. That is the normal end of a response body without a declared
     * length. Even if the body was cut short, the HTTP status decides the result once it has
     * arrived. */
    if (probe->http && http_response_has_status(&probe->response)) {
        probe_on_response(probe);
    } else {
        probe_fail(probe, problem);
    }
}

static void probe_on_h2_done(void *context, bool passing, struct slice output)
{
    struct probe *probe = probe_of(context);

    buffer_append_slice(&probe->output, output);
    probe_finish(probe, passing ? PROBE_PASSING : PROBE_CRITICAL);
}

static void probe_on_connect(void *context)
{
    struct probe *probe = probe_of(context);

    assert(!probe->http);
    if (probe->target.h2) {
        const struct probe_h2_spec spec = {.grpc = probe->protocol == PROBE_GRPC,
                                           .secure = probe->use_tls,
                                           .target = buffer_slice(&probe->current),
                                           .done = probe_on_h2_done,
                                           .context = probe};

        probe->h2 = probe_h2_start(probe_stream_connection(probe->stream), &spec);
        probe_close_stream(probe);
        if (probe->h2 == NULL) {
            probe_fail(probe, "out of memory");
        }
    } else if (probe->protocol == PROBE_TCP) {
        probe_pass(probe);
    }
    probe->connected = true;
}

/* --- the request --- */

static bool probe_set_target(struct probe *probe, struct slice host, struct slice port)
{
    return host.size > 0 && slice_copy_text(host, probe->target.host, sizeof(probe->target.host)) &&
           slice_copy_text(port, probe->target.port, sizeof(probe->target.port));
}

/* Sets the connection target and builds the request. On failure, appends the reason to
 * `problem`. */
static void probe_prepare_http(struct probe *probe, struct buffer *request, struct buffer *problem)
{
    struct probe_url url;

    http_response_begin(&probe->response, probe_is_method(probe, SLICE_LITERAL("HEAD")),
                        probe->output_bytes_max, PROBE_RESPONSE_BYTES_MAX);
    problem->failed = probe->current.failed;
    if (!probe_url_parse(buffer_slice(&probe->current), &url, problem)) {
        return;
    }
    const bool secure = probe_url_is_secure(&url);
    const struct slice port = probe_url_port(&url);

    probe->target.tls = secure ? probe->tls_context : NULL;
    if (secure && probe->tls_context == NULL) {
        buffer_append_text(problem, "TLS is not available");
    } else if (!probe_set_target(probe, url.host, port)) {
        buffer_append_text(problem, "http: no usable host in request URL");
    } else {
        probe_request_write(&probe->request, &url, request);
        problem->failed = problem->failed || request->failed;
    }
}

static const char *probe_network(const struct probe *probe)
{
    return probe->protocol == PROBE_UDP ? "udp" : "tcp";
}

static void probe_prepare_address(struct probe *probe, struct buffer *problem)
{
    struct slice host, port;
    const struct slice target = buffer_slice(&probe->current);
    const struct slice text = probe->protocol == PROBE_GRPC ? probe_grpc_address(target) : target;

    probe->target.tls = probe->use_tls ? probe->tls_context : NULL;
    probe->target.datagram = probe->protocol == PROBE_UDP;
    probe->target.h2 = probe->protocol == PROBE_GRPC || probe->protocol == PROBE_H2PING;
    if (probe->use_tls && probe->tls_context == NULL) {
        buffer_append_text(problem, "TLS is not available");
    } else if (!address_split(text, &host, &port) || !probe_port_is_valid(port) ||
               !probe_set_target(probe, host.size > 0 ? host : SLICE_LITERAL("localhost"), port)) {
        buffer_printf(problem, "dial %s: address ", probe_network(probe));
        buffer_append_slice(problem, text);
        buffer_append_text(problem,
                           port.size == 0 ? ": missing port in address" : ": invalid address");
    }
}

static bool probe_lacks_tls(const struct probe *probe)
{
    const struct slice https = SLICE_LITERAL("https:");

    return probe->http && probe->tls_context == NULL && probe->current.size > https.size &&
           slice_equal_nocase(slice_from(probe->current.data, https.size), https);
}

/* Connects to `current` and sends the request. This is called at the start and after each
 * redirect. */
static void probe_send(struct probe *probe)
{
    static const struct probe_stream_events events = {
        .on_connect = probe_on_connect,
        .on_receive = probe_on_receive,
        .on_end = probe_on_end,
    };
    struct buffer request = {0};
    struct buffer problem = {0};
    int rc = 0;

    assert(probe->stream == NULL);
    if (probe->on_tls_needed != NULL && probe_lacks_tls(probe)) {
        probe_end(probe);
        probe->on_tls_needed(probe->context);
        return;
    }
    if (probe->http) {
        probe_prepare_http(probe, &request, &problem);
    } else {
        probe_prepare_address(probe, &problem);
    }
    if (problem.size == 0 && !problem.failed) {
        rc = probe_stream_open(probe->loop, &probe->target, &request, &events, probe,
                               &probe->stream);
    }
    if (problem.failed) {
        probe_fail(probe, "out of memory");
    } else if (rc != 0) {
        probe_fail(probe, uv_strerror(rc));
    } else if (problem.size > 0) {
        buffer_append_char(&problem, '\0');
        probe_fail(probe, problem.failed ? "out of memory" : problem.data);
    }
    buffer_deinit(&request);
    buffer_deinit(&problem);
}

static void probe_timed_out(struct probe *probe)
{
    if (probe->connected && probe->protocol == PROBE_UDP) {
        probe_pass(probe); /* Most UDP services ignore an empty datagram. */
    } else if (probe->connected) {
        probe_fail(probe, "context deadline exceeded");
    } else if (!probe->http) {
        struct errmsg text;

        (void)errmsg_set(&text, 0, "dial %s %.*s: i/o timeout", probe_network(probe),
                         (int)probe->current.size, probe->current.data);
        probe_fail(probe, text.text);
    } else {
        /* A timeout makes the check critical even if status 200 has arrived, because the service is
         * hanging. Consul would consider only the HTTP status. */
        probe_fail(probe, http_response_has_status(&probe->response)
                              ? "context deadline exceeded (Client.Timeout or context cancellation "
                                "while reading body)"
                              : "context deadline exceeded (Client.Timeout exceeded while awaiting "
                                "headers)");
    }
}

static void probe_on_timer(uv_timer_t *timer)
{
    struct probe *probe = probe_of(timer->data);

    if (probe->extension_ms > 0 && probe_stream_is_accepted(probe->stream)) {
        deadline_start(&probe->deadline, timer, probe_on_timer, probe->extension_ms);
        probe->extension_ms = 0;
        return;
    }
    if (!probe->begun) {
        probe->begun = true;
        deadline_start(&probe->deadline, timer, probe_on_timer, probe->timeout_ms);
        probe_send(probe);
    } else if (!deadline_extend(&probe->deadline, timer, probe_on_timer)) {
        probe_timed_out(probe);
    }
}

/* --- starting --- */

static uint64_t probe_output_bytes_max(const struct probe_spec *spec)
{
    if (spec->output_bytes_max == 0) {
        return PROBE_OUTPUT_BYTES_DEFAULT;
    }
    return min_u64(spec->output_bytes_max, PROBE_OUTPUT_BYTES_MAX);
}

struct probe *probe_start(uv_loop_t *loop, const struct probe_spec *spec, probe_done done,
                          void *context)
{
    struct probe *probe = calloc(1, sizeof(*probe));

    assert(spec->timeout_ms > spec->connect_timeout_ms);
    if (probe == NULL) {
        return NULL;
    }
    probe->magic = PROBE_MAGIC;
    probe->loop = loop;
    probe->done = done;
    probe->on_tls_needed = spec->on_tls_needed;
    probe->context = context;
    probe->http = spec->http.size > 0;
    probe->protocol = spec->protocol;
    probe->use_tls = spec->use_tls && spec->protocol != PROBE_UDP;
    probe->timeout_ms = spec->timeout_ms;
    if (spec->connect_timeout_ms > 0) {
        probe->timeout_ms = spec->connect_timeout_ms;
        probe->extension_ms = spec->timeout_ms - spec->connect_timeout_ms;
    }
    probe->output_bytes_max = probe_output_bytes_max(spec);
    probe->redirects = spec->disable_redirects ? PROBE_REDIRECTS_MAX : 0;
    probe->tls_context = spec->tls;
    probe->target.request_sent = spec->request_sent;
    probe->target.tls_skip_verify = spec->tls_skip_verify;
    /* A server name that is too long for any certificate is replaced with "". The certificate must
     * then match the URL's host. */
    (void)slice_copy_text(spec->tls_server_name, probe->target.tls_server_name,
                          sizeof(probe->target.tls_server_name));
    buffer_append_slice(&probe->url, probe->http ? spec->http : spec->address);
    buffer_append_slice(&probe->current, probe->http ? spec->http : spec->address);
    probe_request_init(&probe->request, spec->method, spec->header, spec->body);

    /* Start from a timer, so that `done` is never called from inside this function. */
    int rc = uv_timer_init(loop, &probe->timer);
    assert(rc == 0); /* uv_timer_init() cannot fail. */
    probe->timer.data = probe;
    rc = uv_timer_start(&probe->timer, probe_on_timer, 0, 0);
    assert(rc == 0); /* uv_timer_start() fails only for a closing handle. */
    return probe;
}
