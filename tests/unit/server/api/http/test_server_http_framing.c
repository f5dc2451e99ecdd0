/* Tests that each corner case of HTTP framing has exactly one interpretation. This file focuses on
 * requests that are accepted; test_server_http.c has more that are rejected. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <llhttp.h>

#include "server/api/http/http_conn.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

#define HOST "Host: x\r\n"
#define FOLLOW "GET /v1/status/leader HTTP/1.1\r\n" HOST "\r\n"
#define LEADER "\"127.0.0.1:8300\""

struct framing_case {
    const char *name; /* describes the case and its outcome */
    /* the request under test, which is followed on the same connection by the valid request
     * FOLLOW */
    const char *request;
    const char *status;   /* status of the first response */
    const char *expected; /* text that must occur in the responses, or NULL */
    /* true if the server must close the connection after the first response, without answering the
     * next request */
    bool closes;
};

static const struct framing_case cases[] = {
    /* Body lengths and chunks. */
    {"leading zeros of Content-Length are decimal",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 0003\r\n\r\nabc", "200 OK", "true", false},
    {"a GET's body is passed over",
     "GET /v1/kv/none HTTP/1.1\r\n" HOST "Content-Length: 45\r\n\r\n"
     "GET /v1/kv/smuggled?raw HTTP/1.1\r\nHost: x\r\n\r\n",
     "404 Not Found", NULL, false},
    {"a GET's chunked body is passed over",
     "GET /v1/kv/none HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
     "404 Not Found", NULL, false},
    {"a chunk extension is ignored",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
     "3;name=value\r\nabc\r\n0\r\n\r\n",
     "200 OK", "true", false},
    {"a quoted chunk extension is ignored",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
     "3;name=\"a;b\"\r\nabc\r\n0\r\n\r\n",
     "200 OK", "true", false},
    {"trailers are ignored",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
     "3\r\nabc\r\n0\r\nChecksum: 9\r\n\r\n",
     "200 OK", "true", false},
    /* RFC 9110, 6.5.1 forbids Content-Length as a trailer. Version 8 of the llhttp parser ignores
     * it, and version 9 rejects the request. */
    {"Content-Length in a trailer never frames a body",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
     "3\r\nabc\r\n0\r\nContent-Length: 9\r\n\r\n",
     LLHTTP_VERSION_MAJOR < 9 ? "200 OK" : "400 Bad Request", NULL, LLHTTP_VERSION_MAJOR >= 9},
    {"chunked in capitals is chunked",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding:  CHUNKED \r\n\r\n3\r\nabc\r\n0\r\n\r\n",
     "200 OK", "true", false},
    {"a chunked body of a session is passed over, as Consul does",
     "PUT /v1/session/create HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
     "5\r\n{\"TTL\r\n0\r\n\r\n",
     "200 OK", "\"ID\"", false},
    {"a chunk line with a bare LF is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n3\nabc\r\n0\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"a bare LF in a chunk extension is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n3;a\nabc\r\n0\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"a blank behind a chunk's size is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n3 \r\nabc\r\n0\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"a chunk of negative size is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n-3\r\nabc\r\n0\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"a blank before Content-Length's colon is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length : 3\r\n\r\nabc", "400 Bad Request", NULL,
     true},
    {"a blank before Transfer-Encoding is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST " Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"Content-Length of 2^64 + 3 is refused",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 18446744073709551619\r\n\r\nabc",
     "400 Bad Request", NULL, true},
    {"Content-Length of 2^62 is too large, and nothing waits for it",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 4611686018427387904\r\n\r\nabc",
     "413 Request Entity Too Large", NULL, true},

    /* Line endings and header syntax. */
    {"lines that end in LF alone are lines", "GET /v1/kv/none HTTP/1.1\nHost: x\n\n",
     "404 Not Found", NULL, false},
    {"an empty line before a request is skipped", "\r\nGET /v1/kv/none HTTP/1.1\r\n" HOST "\r\n",
     "404 Not Found", NULL, false},
    {"CR CR LF is refused", "GET / HTTP/1.1\r\r\n" HOST "\r\n", "400 Bad Request", NULL, true},
    {"a control byte in a value is refused", "GET / HTTP/1.1\r\n" HOST "A: a\x01z\r\n\r\n",
     "400 Bad Request", NULL, true},
    {"DEL in a value is refused", "GET / HTTP/1.1\r\n" HOST "A: a\x7f\r\n\r\n", "400 Bad Request",
     NULL, true},
    {"bytes above ASCII in a value are taken", "GET / HTTP/1.1\r\n" HOST "A: \xc3\xa4\xff\r\n\r\n",
     "200 OK", "Consul Agent", false},
    {"a header without a name is refused", "GET / HTTP/1.1\r\n" HOST ": a\r\n\r\n",
     "400 Bad Request", NULL, true},

    /* Connection, Upgrade and Expect headers. */
    {"close ends it", "GET / HTTP/1.1\r\n" HOST "Connection: close\r\n\r\n", "200 OK",
     "Connection: close\r\n", true},
    {"close with a tab behind it ends it", "GET / HTTP/1.1\r\n" HOST "Connection: close\t\r\n\r\n",
     "200 OK", "Connection: close\r\n", true},
    {"close with a tab before it ends it", "GET / HTTP/1.1\r\n" HOST "Connection:\tclose\r\n\r\n",
     "200 OK", "Connection: close\r\n", true},
    {"close in a list ends it", "GET / HTTP/1.1\r\n" HOST "Connection: keep-alive , Close\r\n\r\n",
     "200 OK", "Connection: close\r\n", true},
    {"close in a second header ends it",
     "GET / HTTP/1.1\r\n" HOST "Connection: keep-alive\r\nConnection: close\r\n\r\n", "200 OK",
     "Connection: close\r\n", true},
    {"HTTP/1.0 ends it", "GET / HTTP/1.0\r\n\r\n", "200 OK", "Connection: close\r\n", true},
    {"HTTP/1.0 with keep-alive goes on", "GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n",
     "200 OK", "Connection: keep-alive\r\n", false},
    {"an upgrade to h2c is ignored",
     "GET / HTTP/1.1\r\n" HOST "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
     "HTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA\r\n\r\n",
     "200 OK", "Consul Agent", false},
    {"an upgrade to a WebSocket is ignored",
     "GET / HTTP/1.1\r\n" HOST "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n", "200 OK",
     "Consul Agent", false},
    {"100-continue with its body is not told to go on",
     "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Expect: 100-continue\r\nContent-Length: 3\r\n\r\nabc",
     "200 OK", "true", false},
    {"100-continue without a body keeps the connection",
     "PUT /v1/none HTTP/1.1\r\n" HOST "Expect: 100-continue\r\nContent-Length: 0\r\n\r\n",
     "404 Not Found", NULL, false},
    {"another expectation fails", "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Expect: 200-ok\r\n\r\n",
     "417 Expectation Failed", NULL, true},

    /* Request targets. */
    {"the path of an absolute target counts, not its host",
     "GET http://elsewhere/v1/kv/none HTTP/1.1\r\n" HOST "\r\n", "404 Not Found", NULL, false},
    {"CONNECT is refused", "CONNECT x:80 HTTP/1.1\r\n" HOST "\r\n", "400 Bad Request", NULL, true},
    {"OPTIONS of the server as a whole is answered", "OPTIONS * HTTP/1.1\r\n" HOST "\r\n", "200 OK",
     NULL, false},
    {"two slashes are redirected", "GET //v1/kv/a HTTP/1.1\r\n" HOST "\r\n",
     "301 Moved Permanently", "Location: /v1/kv/a\r\n", false},
    {"dots are redirected, not followed", "GET /v1/kv/../status/leader HTTP/1.1\r\n" HOST "\r\n",
     "301 Moved Permanently", "Location: /v1/status/leader\r\n", false},
    {"escaped dots are redirected, too", "GET /v1/kv/%2e%2e/status/leader HTTP/1.1\r\n" HOST "\r\n",
     "301 Moved Permanently", "Location: /v1/status/leader\r\n", false},
    {"an escaped NUL is refused", "GET /v1/kv/a%00b HTTP/1.1\r\n" HOST "\r\n", "400 Bad Request",
     NULL, false},
    {"an escaped line end in a path is refused and no header",
     "GET //v1/kv/a%0d%0aX-Injected:1 HTTP/1.1\r\n" HOST "\r\n", "400 Bad Request", NULL, false},
    {"a redirect shows no markup as such", "GET //v1/kv/a?<script> HTTP/1.1\r\n" HOST "\r\n",
     "301 Moved Permanently", "<a href=\"/v1/kv/a?&lt;script&gt;\">", false},
    {"an unknown method shows its name as text", "SCRIPT /v1/kv/a HTTP/1.1\r\n" HOST "\r\n",
     "405 Method Not Allowed", "Content-Type: text/plain; charset=utf-8\r\n", false},
};

static void assert_responses(const struct framing_case *framing, struct client *client)
{
    char line[64];
    const int size = snprintf(line, sizeof(line), "HTTP/1.1 %s\r\n", framing->status);
    const bool old = strstr(framing->request, "HTTP/1.0") != NULL;

    line[7] = old ? '0' : '1';
    if (client->data == NULL || strncmp(client->data, line, (size_t)size) != 0 ||
        (framing->expected != NULL && strstr(client->data, framing->expected) == NULL) ||
        count_text(client, "HTTP/1.") != (framing->closes ? 1 : 2) ||
        count_text(client, "X-Injected") !=
            (strstr(framing->expected == NULL ? "" : framing->expected, "X-Injected") != NULL)) {
        fail_msg("%s: \"%s\"", framing->name, client->data == NULL ? "" : client->data);
    }
}

/* Known cause of bugs: a chunked body has extensions (CVE-2021-22960), trailers, overflowing sizes
 * or stray whitespace. Another: the `Connection` header is unusual (nodejs/llhttp#866), or the
 * client uses HTTP/1.0 or requests an upgrade. */
static void each_framing_edge_case_has_the_expected_outcome(void **state)
{
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct client client;

        client_open(fixture, &client);
        client_send(fixture, &client, cases[i].request);
        client_send(fixture, &client, FOLLOW);
        if (cases[i].closes) {
            client_expect_close(fixture, &client);
        } else {
            client_expect(fixture, &client, LEADER, 1);
        }
        assert_responses(&cases[i], &client);
        client_close(&client);
    }
}

/* Sends each request in `cases` byte by byte, so that the parser has to pause at every position.
 * The outcomes must not change. */
static void each_edge_case_has_the_same_outcome_byte_by_byte(void **state)
{
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct client client;

        if (strstr(cases[i].request, "100-continue") != NULL) {
            /* Skip this case: its body would arrive after the headers, so the server would send an
             * extra 100 Continue. */
            continue;
        }
        client_open(fixture, &client);
        for (const char *at = cases[i].request; *at != '\0'; at++) {
            client_send_bytes(fixture, &client, at, 1);
            (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
        }
        client_send(fixture, &client, FOLLOW);
        if (cases[i].closes) {
            client_expect_close(fixture, &client);
        } else {
            client_expect(fixture, &client, LEADER, 1);
        }
        assert_responses(&cases[i], &client);
        client_close(&client);
    }
}

/* --- key names --- */

static void escapes_in_a_key_are_decoded_once(void **state)
{
    static const struct {
        const char *target, *listed;
    } keys[] = {
        {"/v1/kv/slash%2Fin", "[\"slash/in\"]"},
        {"/v1/kv/twice%252Fin", "[\"twice%2Fin\"]"},
        {"/v1/kv/mark%3Fx=1", "[\"mark?x=1\"]"},
        {"/v1/kv/hash%23x", "[\"hash#x\"]"},
        {"/v1/kv/blank%20x", "[\"blank x\"]"},
        {"/v1/kv/plus+x", "[\"plus+x\"]"},
        {"/v1/kv/percent%25", "[\"percent%\"]"},
        {"/v1/kv/quote%22x", "[\"quote\\\"x\"]"},
        {"/v1/kv/umlaut%C3%A4", "[\"umlaut\xc3\xa4\"]"},
        {"/v1/kv/lt%3Cx", "[\"lt\\u003cx\"]"},
    };
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++) {
        struct client client;
        char request[256];

        client_open(fixture, &client);
        (void)snprintf(request, sizeof(request),
                       "PUT %s HTTP/1.1\r\n" HOST "Content-Length: 1\r\n\r\n1"
                       "GET %s?keys HTTP/1.1\r\n" HOST "\r\n",
                       keys[i].target, keys[i].target);
        client_send(fixture, &client, request);
        client_expect(fixture, &client, keys[i].listed, 1);
        client_close(&client);
    }
}

static void unprintable_bytes_in_a_key_are_accepted_if_configured(void **state)
{
    static const char requests[] =
        "PUT /v1/kv/odd%01%00%7F%0A HTTP/1.1\r\n" HOST "Content-Length: 1\r\n\r\n1"
        "GET /v1/kv/odd?keys HTTP/1.1\r\n" HOST "\r\n" FOLLOW;
    struct http_fixture *fixture = *state;
    struct client client;

    for (int allowed = 0; allowed < 2; allowed++) {
        fixture->server.http->options.unprintable = allowed == 1;
        client_open(fixture, &client);
        client_send(fixture, &client, requests);
        client_expect(fixture, &client, LEADER, 1);
        assert_int_equal(count_text(&client, "400 Bad Request"), allowed == 1 ? 0 : 1);
        assert_int_equal(count_text(&client, "[\"odd\\u0001\\u0000\x7f\\n\"]"), allowed);
        client_close(&client);
    }
}

static void expect_100_gets_a_continue_response(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/a HTTP/1.1\r\n" HOST
                "Expect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    client_expect(fixture, &client, "HTTP/1.1 100 Continue\r\n\r\n", 1);
    client_send(fixture, &client, "abc" FOLLOW);
    client_expect(fixture, &client, LEADER, 1);
    assert_int_equal(count_text(&client, "HTTP/1.1 200 OK"), 2);
    client_close(&client);
}

static void a_body_that_will_be_refused_gets_no_continue_response(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/a HTTP/1.1\r\n" HOST
                "Expect: 100-continue\r\nContent-Length: 3000000\r\n\r\n");
    client_expect(fixture, &client, "HTTP/1.1 413 ", 1);
    assert_int_equal(count_text(&client, "100 Continue"), 0);
    client_close(&client);
}

/* If a client sends "Expect: 100-continue" and gets a final response instead of 100 Continue, it
 * may or may not send the body. The server cannot tell whether the next bytes are that body or a
 * new request, so it must close the connection. */
static void a_response_before_an_expected_body_closes_the_connection(void **state)
{
    static const char *const starts[] = {
        "PUT /v1/kv/",          "PUT /v1/kv/a?cas=x", "PUT /v1//kv/a",        "PUT /v1/none",
        "PUT /v1/status/peers", "PATCH /v1/kv/a",     "GET /v1/status/peers", "DELETE /v1/kv/a",
    };
    static const char *const framings[] = {"Content-Length: 1", "Transfer-Encoding: chunked"};
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < 2 * sizeof(starts) / sizeof(starts[0]); i++) {
        struct client client;
        char requests[256];

        client_open(fixture, &client);
        (void)snprintf(requests, sizeof(requests),
                       FOLLOW "%s HTTP/1.1\r\n" HOST "Expect: 100-continue\r\n%s\r\n\r\n",
                       starts[i / 2], framings[i % 2]);
        client_send(fixture, &client, requests);
        client_expect(fixture, &client, "\r\nDate: ", 2);
        assert_int_equal(count_text(&client, "Connection: close\r\n"), 1);
        client_send(fixture, &client, FOLLOW);
        client_expect_close(fixture, &client);
        assert_int_equal(count_text(&client, "HTTP/1.1 "), 2);
        client_close(&client);
    }
}

/* --- protection against script and header injection --- */

/* Known cause of bugs: a value or an echoed input contains HTML (CVE-2020-25864) or injected
 * headers. */
static void a_raw_value_is_never_served_as_html(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 15\r\n\r\n<script></html>"
                "GET /v1/kv/a?raw HTTP/1.1\r\n" HOST "\r\n");
    client_expect(fixture, &client, "<script></html>", 1);
    assert_int_equal(count_text(&client, "Content-Type: text/plain\r\n"), 1);
    assert_int_equal(count_text(&client, "X-Content-Type-Options: nosniff\r\n"), 1);
    assert_int_equal(count_text(&client, "text/html"), 0);
    client_close(&client);
}

static void client_input_is_echoed_only_as_plain_text(void **state)
{
    static const char *const targets[] = {
        "/v1/kv/a?cas=%3Cscript%3E",
        "/v1/kv/a?flags=%3Cscript%3E",
        "/v1/kv/a?acquire=%3Cscript%3E",
        "/v1/session/destroy/%3Cscript%3E",
        "/v1/kv/a?acquire=x%0d%0aX-Injected:1",
    };
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(targets) / sizeof(targets[0]); i++) {
        struct client client;
        char request[256];

        client_open(fixture, &client);
        (void)snprintf(request, sizeof(request),
                       "PUT %s HTTP/1.1\r\n" HOST "Content-Length: 0\r\n\r\n" FOLLOW, targets[i]);
        client_send(fixture, &client, request);
        client_expect(fixture, &client, LEADER, 1);
        assert_int_equal(count_text(&client, "text/html"), 0);
        assert_int_equal(count_text(&client, "\nX-Injected"), 0);
        client_close(&client);
    }
}

/* --- slow clients --- */

static struct http_conn *only_conn(struct http_fixture *fixture)
{
    assert_non_null(fixture->server.http->conns);
    return fixture->server.http->conns;
}

static void a_trickling_body_does_not_extend_its_timeout(void **state)
{
    struct http_fixture *fixture = *state;
    char block[HTTP_RATE_BYTES];
    struct client client;

    memset(block, 'b', sizeof(block));
    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 100000\r\n\r\n");
    step_until(fixture,
               fixture->server.http->conns != NULL && only_conn(fixture)->state == HTTP_CONN_BODY);
    const uint64_t deadline_ms = only_conn(fixture)->deadline_ms;

    for (int i = 0; i < 20; i++) {
        client_send(fixture, &client, "d");
        loop_steps(fixture, 2);
    }
    assert_int_equal(only_conn(fixture)->deadline_ms, deadline_ms);
    client_send_bytes(fixture, &client, block, sizeof(block));
    step_until(fixture, only_conn(fixture)->deadline_ms > deadline_ms);
    client_close(&client);
}

static void a_trickling_head_does_not_extend_its_timeout(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, "GET ");
    step_until(fixture, fixture->server.http->conns != NULL &&
                            only_conn(fixture)->in.size == strlen("GET "));
    const uint64_t deadline_ms = only_conn(fixture)->deadline_ms;

    assert_in_range(deadline_ms, 1, uv_now(&fixture->loop) + HTTP_HEADER_TIMEOUT_MS);
    for (int i = 0; i < 20; i++) {
        client_send(fixture, &client, "/");
        loop_steps(fixture, 2);
    }
    assert_int_equal(only_conn(fixture)->deadline_ms, deadline_ms);
    client_close(&client);
}

/* A connection that makes no progress is closed when the timeout for its state expires. The
 * exception is a connection that waits for the server, such as a blocking query. */
static void each_connection_state_has_a_timeout(void **state)
{
    static const struct {
        const char *name, *sent;
        enum http_conn_state state;
        bool begun; /* true if the server has received an incomplete request line or header */
        uint64_t ms_max;
        unsigned responses; /* number of responses before the timeout */
        /* true if the server sends a response at the timeout instead of closing the connection */
        bool responded;
    } states[] = {
        {"connected and silent", "", HTTP_CONN_HEAD, false, HTTP_IDLE_TIMEOUT_MS, 0, false},
        {"idle behind an answer", FOLLOW, HTTP_CONN_HEAD, false, HTTP_IDLE_TIMEOUT_MS, 1, false},
        {"amid a head", "GET /v1/", HTTP_CONN_HEAD, true, HTTP_HEADER_TIMEOUT_MS, 0, false},
        {"amid a head behind an answer", FOLLOW "GET /v1/", HTTP_CONN_HEAD, true,
         HTTP_HEADER_TIMEOUT_MS, 1, false},
        {"amid a body", "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 3\r\n\r\na",
         HTTP_CONN_BODY, false, HTTP_BODY_TIMEOUT_MS, 0, false},
        {"amid a chunk",
         "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n3\r\na",
         HTTP_CONN_BODY, false, HTTP_BODY_TIMEOUT_MS, 0, false},
        {"amid a body that nobody wants",
         "GET /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 3\r\n\r\na", HTTP_CONN_DRAIN, false,
         HTTP_BODY_TIMEOUT_MS, 1, false},
        {"blocked", "GET /v1/kv/a?index=1000&wait=200s HTTP/1.1\r\n" HOST "\r\n", HTTP_CONN_BUSY,
         false, 213 * 1000, 0, true},
    };
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(states) / sizeof(states[0]); i++) {
        struct client client;

        client_open(fixture, &client);
        client_send(fixture, &client, states[i].sent);
        client_expect(fixture, &client, "HTTP/1.1 ", states[i].responses);
        step_until(fixture, fixture->server.http->conns != NULL &&
                                only_conn(fixture)->state == states[i].state &&
                                (only_conn(fixture)->state != HTTP_CONN_HEAD ||
                                 (only_conn(fixture)->in.size > 0) == states[i].begun));
        struct http_conn *conn = only_conn(fixture);

        /* A query gets its deadline only after the server has confirmed its first read, and a
         * pipelined request only after it has left the queue. */
        step_until(fixture, conn->deadline_ms != UINT64_MAX && conn->unread_bytes == 0);
        if (conn->deadline_ms > uv_now(&fixture->loop) + states[i].ms_max) {
            fail_msg("%s: closed too late", states[i].name);
        }
        http_conn_set_deadline(conn, 0);
        if (states[i].responded) {
            client_expect(fixture, &client, "HTTP/1.1 404", 1);
        } else {
            client_expect_close(fixture, &client);
            if (count_text(&client, "HTTP/1.1 ") != states[i].responses) {
                fail_msg("%s: \"%s\"", states[i].name, client.data);
            }
        }
        client_close(&client);
        step_until(fixture, fixture->server.http->conns == NULL);
    }
}

/* A client requests more data than fits into the socket buffers and never reads it. The server must
 * hold only a bounded amount in memory, and close the connection when the write timeout expires. */
static void a_client_that_does_not_read_its_response_is_closed(void **state)
{
    enum { COUNT = 16, BYTES = 512 * 1024 };
    struct http_fixture *fixture = *state;
    char *value = malloc(BYTES);
    struct client client;

    assert_non_null(value);
    memset(value, 'x', BYTES);
    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/a HTTP/1.1\r\n" HOST "Content-Length: 524288\r\n\r\n");
    client_send_bytes(fixture, &client, value, BYTES);
    client_expect(fixture, &client, "true", 1);
    for (int i = 0; i < COUNT; i++) {
        client_send(fixture, &client, "GET /v1/kv/a HTTP/1.1\r\n" HOST "\r\n");
    }
    struct http_conn *conn = only_conn(fixture);

    step_until(fixture, conn->state == HTTP_CONN_WRITE);
    assert_in_range(conn->deadline_ms, 1, uv_now(&fixture->loop) + HTTP_WRITE_TIMEOUT_MS);
    assert_in_range(stream_queue_bytes(&conn->stream), 1, 2 * BYTES);
    http_conn_set_deadline(conn, 0);
    step_until(fixture, fixture->server.http->conns == NULL);
    free(value);
    client_close(&client);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(each_framing_edge_case_has_the_expected_outcome),
        TEST(each_edge_case_has_the_same_outcome_byte_by_byte),
        TEST(escapes_in_a_key_are_decoded_once),
        TEST(unprintable_bytes_in_a_key_are_accepted_if_configured),
        TEST(expect_100_gets_a_continue_response),
        TEST(a_body_that_will_be_refused_gets_no_continue_response),
        TEST(a_response_before_an_expected_body_closes_the_connection),
        TEST(a_raw_value_is_never_served_as_html),
        TEST(client_input_is_echoed_only_as_plain_text),
        TEST(a_trickling_body_does_not_extend_its_timeout),
        TEST(a_trickling_head_does_not_extend_its_timeout),
        TEST(each_connection_state_has_a_timeout),
        TEST(a_client_that_does_not_read_its_response_is_closed),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
