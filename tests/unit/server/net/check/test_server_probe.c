/* Tests HTTP and TCP health probes against a scripted server on the same loop. The tests check the
 * reported status and output for good, bad, malicious and missing responses. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include <signal.h>

#include "server/net/check/probe.h"
#include "tests/unit/support/unit.h"

enum { TIMEOUT_MS = 60000 }; /* probe timeout for the cases that expect a response */

struct peer {
    uv_loop_t loop;
    uv_tcp_t listener;
    uint16_t port;
    /* the response to send, or NULL to send nothing and leave the connection open */
    const char *response;
    const char *second; /* response on later connections; NULL to repeat `response` */
    bool stalls;        /* leave the connection open after the response */
    unsigned connections;
    char request[4096];
    size_t request_bytes;
    char read_buffer[4096];
};

struct peer_conn {
    uv_tcp_t tcp;
    uv_write_t write;
    struct peer *peer;
    bool responded;
};

struct outcome {
    bool done;
    enum probe_status status;
    char output[8192];
    size_t output_bytes;
};

static void peer_on_closed(uv_handle_t *handle)
{
    free(handle->data);
}

static void peer_close(struct peer_conn *conn)
{
    if (!uv_is_closing((uv_handle_t *)&conn->tcp)) {
        uv_close((uv_handle_t *)&conn->tcp, peer_on_closed);
    }
}

static void peer_on_written(uv_write_t *write, int status)
{
    struct peer_conn *conn = write->data;

    (void)status;
    if (!conn->peer->stalls) {
        peer_close(conn);
    }
}

static void peer_on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *out)
{
    struct peer_conn *conn = handle->data;

    (void)suggested;
    *out = uv_buf_init(conn->peer->read_buffer, sizeof(conn->peer->read_buffer));
}

static void peer_on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buffer)
{
    struct peer_conn *conn = stream->data;
    struct peer *peer = conn->peer;

    if (count < 0) {
        peer_close(conn);
        return;
    }
    for (ssize_t i = 0; i < count && peer->request_bytes < sizeof(peer->request) - 1; i++) {
        peer->request[peer->request_bytes++] = buffer->base[i];
    }
    peer->request[peer->request_bytes] = '\0';
    const char *response =
        peer->connections > 1 && peer->second != NULL ? peer->second : peer->response;
    if (response == NULL || conn->responded) {
        return;
    }
    conn->responded = true;
    union {
        const char *in;
        char *out;
    } pun = {.in = response};
    uv_buf_t out = uv_buf_init(pun.out, (unsigned)strlen(response));
    conn->write.data = conn;
    assert_int_equal(uv_write(&conn->write, stream, &out, 1, peer_on_written), 0);
}

static void peer_on_connection(uv_stream_t *listener, int status)
{
    struct peer *peer = listener->data;
    struct peer_conn *conn = calloc(1, sizeof(*conn));

    assert_int_equal(status, 0);
    assert_non_null(conn);
    conn->peer = peer;
    conn->tcp.data = conn;
    peer->connections++;
    peer->request_bytes = 0;
    assert_int_equal(uv_tcp_init(&peer->loop, &conn->tcp), 0);
    assert_int_equal(uv_accept(listener, (uv_stream_t *)&conn->tcp), 0);
    assert_int_equal(uv_read_start((uv_stream_t *)&conn->tcp, peer_on_alloc, peer_on_read), 0);
}

static void peer_open(struct peer *peer)
{
    struct sockaddr_in address;
    int size = sizeof(address);

    memset(peer, 0, sizeof(*peer));
    assert_int_equal(uv_loop_init(&peer->loop), 0);
    assert_int_equal(uv_tcp_init(&peer->loop, &peer->listener), 0);
    peer->listener.data = peer;
    assert_int_equal(uv_ip4_addr("127.0.0.1", 0, &address), 0);
    assert_int_equal(uv_tcp_bind(&peer->listener, (const struct sockaddr *)&address, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)&peer->listener, 16, peer_on_connection), 0);
    assert_int_equal(uv_tcp_getsockname(&peer->listener, (struct sockaddr *)&address, &size), 0);
    peer->port = ntohs(address.sin_port);
}

static void peer_shut(struct peer *peer)
{
    uv_close((uv_handle_t *)&peer->listener, NULL);
    (void)uv_run(&peer->loop, UV_RUN_DEFAULT);
    /* Closing the loop fails if a probe has leaked a handle. */
    assert_int_equal(uv_loop_close(&peer->loop), 0);
}

static void on_done(void *context, enum probe_status status, struct slice output)
{
    struct outcome *outcome = context;

    assert_false(outcome->done);
    outcome->done = true;
    outcome->status = status;
    outcome->output_bytes = output.size;
    (void)snprintf(outcome->output, sizeof(outcome->output), "%.*s", (int)output.size,
                   output.size == 0 ? "" : output.data);
}

static void run(struct peer *peer, const struct probe_spec *spec, struct outcome *outcome)
{
    memset(outcome, 0, sizeof(*outcome));
    assert_non_null(probe_start(&peer->loop, spec, on_done, outcome));
    /* The result must arrive from the event loop, never from within probe_start(). */
    assert_false(outcome->done);
    while (!outcome->done) {
        (void)uv_run(&peer->loop, UV_RUN_ONCE);
    }
}

static void probe_reports_the_servers_response(void **state)
{
    static const struct {
        const char *name, *response;
        enum probe_status status;
        /* The expected check output after the prefix "HTTP GET <url>: ", or NULL if the output must
         * be an error that starts with `Get "<url>": `. */
        const char *output;
    } cases[] = {
        {"passing", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", PROBE_PASSING,
         "200 OK Output: hi"},
        {"Patroni's HTTP/1.0 without a length", "HTTP/1.0 200 OK\r\nServer: x\r\n\r\n{}",
         PROBE_PASSING, "200 OK Output: {}"},
        {"not in that role", "HTTP/1.0 503 Service Unavailable\r\n\r\nno", PROBE_CRITICAL,
         "503 Service Unavailable Output: no"},
        {"too many requests", "HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n",
         PROBE_WARNING, "429 Too Many Requests Output: "},
        {"no body", "HTTP/1.1 204 No Content\r\n\r\n", PROBE_PASSING, "204 No Content Output: "},
        {"chunked body",
         "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
         PROBE_PASSING, "200 OK Output: abc"},
        {"interim answer first",
         "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx",
         PROBE_PASSING, "200 OK Output: x"},
        {"redirect whose address the interim answer had",
         "HTTP/1.1 103 Early Hints\r\nLocation: /x\r\n\r\n"
         "HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n",
         PROBE_CRITICAL, "302 Found Output: "},
        {"redirect without an address", "HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n",
         PROBE_CRITICAL, "302 Found Output: "},
        {"closed at once", "", PROBE_CRITICAL, NULL},
        {"no HTTP", "SSH-2.0-OpenSSH_9.2\r\n", PROBE_CRITICAL, NULL},
        {"body cut short", "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhi", PROBE_PASSING,
         "200 OK Output: hi"},
        {"head cut short", "HTTP/1.1 200 OK\r\nContent-Le", PROBE_CRITICAL, NULL},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct peer peer;
        struct outcome outcome;
        char url[64], expected[256];

        print_message("  %s\n", cases[i].name);
        peer_open(&peer);
        peer.response = cases[i].response;
        (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/replica", (unsigned)peer.port);
        const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = TIMEOUT_MS};
        run(&peer, &spec, &outcome);
        assert_int_equal(outcome.status, cases[i].status);
        if (cases[i].output != NULL) {
            (void)snprintf(expected, sizeof(expected), "HTTP GET %s: %s", url, cases[i].output);
            assert_string_equal(outcome.output, expected);
        } else {
            (void)snprintf(expected, sizeof(expected), "Get \"%s\": ", url);
            assert_memory_equal(outcome.output, expected, strlen(expected));
        }
        peer_shut(&peer);
    }
}

static void probe_sends_consuls_request(void **state)
{
    struct peer peer;
    struct outcome outcome;
    char url[64], expected[512];

    (void)state;
    peer_open(&peer);
    peer.response = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u?lag=1", (unsigned)peer.port);
    json_t *header = json_pack("{s:[s,s], s:[s], s:[s]}", "X-A", "1", "2", "X-Evil",
                               "a\r\nInjected: yes", "Connection", "keep-alive");
    const struct probe_spec spec = {
        .http = slice_from_text(url),
        .method = SLICE_LITERAL("POST"),
        .body = SLICE_LITERAL("abc"),
        .header = header,
        .timeout_ms = TIMEOUT_MS,
    };
    run(&peer, &spec, &outcome);
    (void)snprintf(expected, sizeof(expected),
                   "POST /?lag=1 HTTP/1.1\r\nHost: 127.0.0.1:%u\r\nX-A: 1\r\nX-A: 2\r\n"
                   "User-Agent: Consul Health Check\r\nAccept: text/plain, text/*, */*\r\n"
                   "Content-Length: 3\r\nConnection: close\r\nConnection: keep-alive\r\n\r\nabc",
                   (unsigned)peer.port);
    assert_string_equal(peer.request, expected);
    (void)snprintf(expected, sizeof(expected),
                   "HTTP POST http://127.0.0.1:%u?***: 200 OK Output: ", (unsigned)peer.port);
    assert_string_equal(outcome.output, expected);
    json_decref(header);
    peer_shut(&peer);
}

static void probe_follows_a_redirect(void **state)
{
    struct peer peer;
    struct outcome outcome;
    char url[64], expected[256];

    (void)state;
    peer_open(&peer);
    peer.response = "HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n";
    peer.second = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx";
    (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/a", (unsigned)peer.port);
    const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = TIMEOUT_MS};
    run(&peer, &spec, &outcome);
    assert_int_equal(outcome.status, PROBE_PASSING);
    (void)snprintf(expected, sizeof(expected), "HTTP GET %s: 200 OK Output: x", url);
    assert_string_equal(outcome.output, expected);
    assert_memory_equal(peer.request, "GET /other ", strlen("GET /other "));
    peer_shut(&peer);
}

/* A probe follows a redirect to another host, but does not send it the credentials meant for the
 * original host. Go's HTTP client behaves the same way. */
static void probe_keeps_its_credentials_from_other_hosts(void **state)
{
    static const struct {
        const char *name, *status, *location; /* "%u" in `location` stands for the port */
        bool secret, host, body;
    } cases[] = {
        {"path", "302 Found", "/b", true, true, false},
        {"path, same request", "307 Temporary Redirect", "/b", true, true, true},
        {"the same host", "301 Moved", "http://127.0.0.1:%u/b", true, false, false},
        {"another host", "302 Found", "http://localhost:%u/b", false, false, false},
        {"another host, same request", "308 Permanent", "http://localhost:%u/b", false, false,
         true},
        {"another host without a scheme", "303 See Other", "//localhost:%u/b", false, false, false},
    };
    json_t *header = json_pack("{s:[s], s:[s], s:[s], s:[s]}", "authorization", "Bearer s3cret",
                               "Cookie", "s3cret", "Host", "inner.example", "X-A", "1");

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct peer peer;
        struct outcome outcome;
        char url[64], location[128], response[256];

        print_message("  %s\n", cases[i].name);
        peer_open(&peer);
        (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/a", (unsigned)peer.port);
        const char *port = strstr(cases[i].location, "%u");
        const int before =
            (int)(port == NULL ? strlen(cases[i].location) : (size_t)(port - cases[i].location));
        char digits[8] = "";
        if (port != NULL) {
            (void)snprintf(digits, sizeof(digits), "%u", (unsigned)peer.port);
        }
        (void)snprintf(location, sizeof(location), "%.*s%s%s", before, cases[i].location, digits,
                       port == NULL ? "" : port + 2);
        (void)snprintf(response, sizeof(response),
                       "HTTP/1.1 %s\r\nLocation: %s\r\nContent-Length: 0\r\n\r\n", cases[i].status,
                       location);
        peer.response = response;
        peer.second = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        const struct probe_spec spec = {.http = slice_from_text(url),
                                        .header = header,
                                        .body = SLICE_LITERAL("abc"),
                                        .timeout_ms = TIMEOUT_MS};
        run(&peer, &spec, &outcome);
        assert_int_equal(outcome.status, PROBE_PASSING);
        assert_int_equal(peer.connections, 2);
        assert_memory_equal(peer.request, "GET /b ", strlen("GET /b "));
        assert_non_null(strstr(peer.request, "X-A: 1\r\n"));
        assert_int_equal(strstr(peer.request, "Bearer s3cret") != NULL, cases[i].secret);
        assert_int_equal(strstr(peer.request, "Cookie: s3cret") != NULL, cases[i].secret);
        assert_int_equal(strstr(peer.request, "Host: inner.example") != NULL, cases[i].host);
        assert_int_equal(strstr(peer.request, "\r\n\r\nabc") != NULL, cases[i].body);
        peer_shut(&peer);
    }
    json_decref(header);
}

static void probe_ends_a_loop_of_redirects(void **state)
{
    struct peer peer;
    struct outcome outcome;
    char url[64];

    (void)state;
    peer_open(&peer);
    peer.response = "HTTP/1.1 302 Found\r\nLocation: /a\r\nContent-Length: 0\r\n\r\n";
    (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/a", (unsigned)peer.port);
    const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = TIMEOUT_MS};
    run(&peer, &spec, &outcome);
    assert_int_equal(outcome.status, PROBE_CRITICAL);
    assert_int_equal(peer.connections, PROBE_REDIRECTS_MAX + 1);
    peer_shut(&peer);
}

static void probe_keeps_the_end_of_a_long_response(void **state)
{
    enum { BODY_BYTES = 3 * PROBE_OUTPUT_BYTES_DEFAULT };
    struct peer peer;
    struct outcome outcome;
    char url[64];
    struct buffer response = {0};

    (void)state;
    peer_open(&peer);
    buffer_printf(&response, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", BODY_BYTES + 3);
    for (int i = 0; i < BODY_BYTES; i++) {
        buffer_append_char(&response, 'x');
    }
    buffer_append(&response, "END", 4);
    peer.response = response.data;
    (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/", (unsigned)peer.port);
    const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = TIMEOUT_MS};
    run(&peer, &spec, &outcome);
    assert_int_equal(outcome.output_bytes, strlen("HTTP GET : 200 OK Output: ") + strlen(url) +
                                               PROBE_OUTPUT_BYTES_DEFAULT);
    assert_string_equal(outcome.output + outcome.output_bytes - 4, "xEND");
    buffer_deinit(&response);
    peer_shut(&peer);
}

/* Regression test: a service that hung in the middle of its response passed the check, because it
 * had already sent a good status line. */
static void probe_times_out_on_a_stalled_response(void **state)
{
    static const struct {
        const char *name, *response;
    } cases[] = {
        {"no answer", NULL},
        {"half a head", "HTTP/1.1 200 OK\r\nContent-Le"},
        {"half a body", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhi"},
        {"half a chunked body", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n"},
        {"a body without an end", "HTTP/1.0 200 OK\r\n\r\nhi"},
        {"half a redirect", "HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 9\r\n\r\n"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct peer peer;
        struct outcome outcome;
        char url[64];

        print_message("  %s\n", cases[i].name);
        peer_open(&peer);
        peer.response = cases[i].response;
        peer.stalls = true;
        (void)snprintf(url, sizeof(url), "http://127.0.0.1:%u/", (unsigned)peer.port);
        /* The 200 ms timeout is normally long enough for the partial response to arrive first. On a
         * machine where it is not, the probe still times out, so the test passes either way. */
        const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = 200};
        run(&peer, &spec, &outcome);
        assert_int_equal(outcome.status, PROBE_CRITICAL);
        assert_non_null(strstr(outcome.output, "context deadline exceeded"));
        peer_shut(&peer);
    }
}

/* Regression test: a check whose URL contained a user name and password never sent its request. */
static void probe_sends_the_credentials_of_its_url(void **state)
{
    static const struct {
        const char *user, *header, *expected_output, *line;
    } cases[] = {
        {"u:p", NULL, "u:***", "\r\nAuthorization: Basic dTpw\r\n"},
        {"us%40er:pa%3Ass", NULL, "us%40er:***", "\r\nAuthorization: Basic dXNAZXI6cGE6c3M=\r\n"},
        {"u:p@q", NULL, "u:***", "\r\nAuthorization: Basic dTpwQHE=\r\n"},
        {"user", NULL, "***", "\r\nAuthorization: Basic dXNlcjo=\r\n"},
        {"u:p", "Bearer x", "u:***", "\r\nAuthorization: Bearer x\r\n"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct peer peer;
        struct outcome outcome;
        char url[128], expected[256];
        json_t *header =
            cases[i].header == NULL ? NULL : json_pack("{s:[s]}", "authorization", cases[i].header);

        print_message("  %s\n", cases[i].user);
        peer_open(&peer);
        peer.response = "HTTP/1.1 302 Found\r\nLocation: b\r\nContent-Length: 0\r\n\r\n";
        peer.second = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        (void)snprintf(url, sizeof(url), "http://%s@127.0.0.1:%u/a", cases[i].user,
                       (unsigned)peer.port);
        const struct probe_spec spec = {
            .http = slice_from_text(url), .header = header, .timeout_ms = TIMEOUT_MS};
        run(&peer, &spec, &outcome);
        (void)snprintf(expected, sizeof(expected), "HTTP GET http://%s@127.0.0.1:%u/a: 200 OK",
                       cases[i].expected_output, (unsigned)peer.port);
        assert_memory_equal(outcome.output, expected, strlen(expected));
        assert_memory_equal(peer.request, "GET /b ", strlen("GET /b "));
        (void)snprintf(expected, sizeof(expected), "\r\nHost: 127.0.0.1:%u\r\n",
                       (unsigned)peer.port);
        assert_non_null(strstr(peer.request, expected));
        const char *line = strcasestr(peer.request, "\r\nauthorization");
        assert_non_null(line);
        assert_true(strncasecmp(line, cases[i].line, strlen(cases[i].line)) == 0);
        assert_null(strcasestr(line + 2, "\r\nauthorization"));
        json_decref(header);
        peer_shut(&peer);
    }
}

static void probe_connects_over_tcp(void **state)
{
    struct peer peer;
    struct outcome outcome;
    char target[64], expected[128];

    (void)state;
    peer_open(&peer);
    (void)snprintf(target, sizeof(target), "127.0.0.1:%u", (unsigned)peer.port);
    const struct probe_spec spec = {.address = slice_from_text(target), .timeout_ms = TIMEOUT_MS};
    run(&peer, &spec, &outcome);
    assert_int_equal(outcome.status, PROBE_PASSING);
    (void)snprintf(expected, sizeof(expected), "TCP connect %s: Success", target);
    assert_string_equal(outcome.output, expected);

    /* A port that is bound but not listening refuses connections, and no other process can take it
     * during the test. */
    struct sockaddr_in address;
    uv_tcp_t held;
    int size = sizeof(address);

    assert_int_equal(uv_ip4_addr("127.0.0.1", 0, &address), 0);
    assert_int_equal(uv_tcp_init(&peer.loop, &held), 0);
    assert_int_equal(uv_tcp_bind(&held, (const struct sockaddr *)&address, 0), 0);
    assert_int_equal(uv_tcp_getsockname(&held, (struct sockaddr *)&address, &size), 0);
    (void)snprintf(target, sizeof(target), "127.0.0.1:%u", (unsigned)ntohs(address.sin_port));
    const struct probe_spec refused = {.address = slice_from_text(target),
                                       .timeout_ms = TIMEOUT_MS};
    run(&peer, &refused, &outcome);
    assert_int_equal(outcome.status, PROBE_CRITICAL);
    (void)snprintf(expected, sizeof(expected), "dial tcp %s: connect: connection refused", target);
    assert_string_equal(outcome.output, expected);
    uv_close((uv_handle_t *)&held, NULL);
    peer_shut(&peer);
}

static void probe_reports_an_unusable_target(void **state)
{
    static const struct {
        const char *name, *http, *tcp, *output;
    } cases[] = {
        {"no scheme", "foo", "", "Get \"foo\": unsupported protocol scheme \"\""},
        {"other scheme", "ftp://x/", "", "Get \"ftp://x/\": unsupported protocol scheme \"ftp\""},
        {"TLS", "https://127.0.0.1/", "", "Get \"https://127.0.0.1/\": TLS is not available"},
        {"line break", "http://127.0.0.1/\r\nX: y", "",
         "Get \"http://127.0.0.1/\r\nX: y\": net/url: invalid control character in URL"},
        {"no host", "http:///x", "", "Get \"http:///x\": http: no usable host in request URL"},
        {"bad port", "http://a:99999/", "",
         "Get \"http://a:99999/\": http: no usable host in request URL"},
        {"bad credentials", "http://u:p q@a/", "",
         "Get \"http://u:***@a/\": net/url: invalid userinfo"},
        {"bad escape in credentials", "http://u:%zz@a/", "",
         "Get \"http://u:***@a/\": net/url: invalid userinfo"},
        {"a name as the credential", "https://secret@a/", "",
         "Get \"https://***@a/\": TLS is not available"},
        {"a query", "https://u:p@a/x?key=secret&to=b@c#d", "",
         "Get \"https://u:***@a/x?***\": TLS is not available"},
        {"a query without a scheme", "a/?to=http://b/&secret", "",
         "Get \"a/?***\": unsupported protocol scheme \"a/?***\""},
        {"no port", "", "127.0.0.1", "dial tcp: address 127.0.0.1: missing port in address"},
        {"TCP port is no number", "", "127.0.0.1:x",
         "dial tcp: address 127.0.0.1:x: invalid address"},
        {"two colons", "", "::1:80", "dial tcp: address ::1:80: invalid address"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct peer peer;
        struct outcome outcome;

        print_message("  %s\n", cases[i].name);
        peer_open(&peer);
        const struct probe_spec spec = {.http = slice_from_text(cases[i].http),
                                        .address = slice_from_text(cases[i].tcp),
                                        .timeout_ms = TIMEOUT_MS};
        run(&peer, &spec, &outcome);
        assert_int_equal(outcome.status, PROBE_CRITICAL);
        assert_string_equal(outcome.output, cases[i].output);
        peer_shut(&peer);
    }
}

/* A check can be deregistered at any point while its probe is running. */
static void probe_can_be_cancelled_at_any_point(void **state)
{
    (void)state;
    for (unsigned iterations = 0; iterations < 12; iterations++) {
        struct peer peer;
        struct outcome outcome = {0};
        char url[64];

        peer_open(&peer);
        (void)snprintf(url, sizeof(url), "http://localhost:%u/", (unsigned)peer.port);
        const struct probe_spec spec = {.http = slice_from_text(url), .timeout_ms = TIMEOUT_MS};
        struct probe *probe = probe_start(&peer.loop, &spec, on_done, &outcome);
        assert_non_null(probe);
        for (unsigned i = 0; i < iterations; i++) {
            (void)uv_run(&peer.loop, UV_RUN_NOWAIT);
        }
        assert_false(outcome.done);
        probe_cancel(probe);
        peer_shut(&peer);
        assert_false(outcome.done);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(probe_reports_the_servers_response),
        cmocka_unit_test(probe_sends_consuls_request),
        cmocka_unit_test(probe_follows_a_redirect),
        cmocka_unit_test(probe_keeps_its_credentials_from_other_hosts),
        cmocka_unit_test(probe_ends_a_loop_of_redirects),
        cmocka_unit_test(probe_keeps_the_end_of_a_long_response),
        cmocka_unit_test(probe_times_out_on_a_stalled_response),
        cmocka_unit_test(probe_sends_the_credentials_of_its_url),
        cmocka_unit_test(probe_connects_over_tcp),
        cmocka_unit_test(probe_reports_an_unusable_target),
        cmocka_unit_test(probe_can_be_cancelled_at_any_point),
    };

    (void)signal(SIGPIPE, SIG_IGN); /* Ignore SIGPIPE, as the Proconsul daemon does. */
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
