/* Tests the HTTP server over a socket: framing, response order, limits, blocking queries,
 * disconnecting clients and shutdown. The conformance suite compares each endpoint's responses with
 * Consul's; this file covers what that suite cannot observe. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <inttypes.h>
#include <sys/resource.h>

#include "server/api/http/http_read.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

/* --- request smuggling --- */

/* The server rejects a request if a proxy in front of it might disagree about where the request
 * ends. The remaining bytes are not treated as another request.
 *
 * Known cause of bugs: a header has a space before the colon (CVE-2021-22959, CVE-2024-27982), a
 * stray CR (CVE-2022-35256, CVE-2023-30589, CVE-2025-23167), folding or control bytes. */
static void test_ambiguous_framing_is_refused(void **state)
{
    static const struct {
        const char *name, *request;
        int status;
    } cases[] = {
        {"CL and TE",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n"
         "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
         400},
        {"TE and CL",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
         "Content-Length: 4\r\n\r\n0\r\n\r\n",
         400},
        {"two equal CL",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n"
         "Content-Length: 1\r\n\r\na",
         400},
        {"two different CL",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n"
         "Content-Length: 2\r\n\r\nab",
         400},
        {"CL list", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1, 1\r\n\r\na", 400},
        {"negative CL", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", 400},
        {"CL with plus", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: +5\r\n\r\nabcde",
         400},
        {"CL in hex", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 0x1\r\n\r\na", 400},
        {"CL of 2^64",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Content-Length: 18446744073709551616\r\n\r\n",
         400},
        {"empty CL", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: \r\n\r\n", 400},
        {"xchunked", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: xchunked\r\n\r\n",
         501},
        {"chunked twice",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
         "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
         501},
        {"identity, chunked",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Transfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n",
         501},
        {"chunked, identity",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n",
         501},
        {"vertical tab before chunked",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Transfer-Encoding: \vchunked\r\n\r\n0\r\n\r\n",
         501},
        {"blank before colon", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length : 1\r\n\r\na",
         400},
        {"blank before a name", "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n Content-Length: 1\r\n\r\na",
         400},
        {"blank before the first name", "PUT /v1/kv/a HTTP/1.1\r\n Host: x\r\n\r\n", 400},
        {"folded line", "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nA: b\r\n c\r\n\r\n", 400},
        {"CR without LF", "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nA: b\rContent-Length: 1\r\n\r\na",
         400},
        {"CR CR LF at the end", "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nA: b\r\n\r\r\n\r\n", 400},
        {"no colon", "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nnocolon\r\n\r\n", 400},
        {"two hosts", "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n", 400},
        {"no host", "GET /v1/kv/a HTTP/1.1\r\n\r\n", 400},
        {"chunked in HTTP/1.0",
         "PUT /v1/kv/a HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n"
         "0\r\n\r\n",
         400},
        {"HTTP/0.9", "GET /v1/kv/a\r\n\r\n", 400},
        {"HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400},
        {"two blanks", "GET  /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n", 400},
        {"tab for blank", "GET\t/v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n", 400},
        {"bad escape", "GET /v1/kv/%zz HTTP/1.1\r\nHost: x\r\n\r\n", 400},
        {"bad chunk size",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
         "zz\r\n",
         400},
        {"chunk longer than said",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Transfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n0\r\n\r\n",
         400},
        {"chunk size with 0x",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
         "Transfer-Encoding: chunked\r\n\r\n0x1\r\na\r\n0\r\n\r\n",
         400},
        {"chunk size overflow",
         "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
         "\r\n11111111111111111\r\na\r\n0\r\n\r\n",
         400},
    };
    static const char follow[] = "GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n";
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct client client;
        char line[32];

        client_open(fixture, &client);
        client_send(fixture, &client, cases[i].request);
        client_send(fixture, &client, follow);
        client_expect_close(fixture, &client);
        (void)snprintf(line, sizeof(line), "HTTP/1.1 %d ", cases[i].status);
        if (count_text(&client, line) != 1 || count_text(&client, "HTTP/1.1 ") != 1 ||
            count_text(&client, "Connection: close\r\n") != 1) {
            fail_msg("%s: \"%s\"", cases[i].name, client.data == NULL ? "" : client.data);
        }
        client_close(&client);
    }
    /* No rejected request wrote anything: index 1 is the fixture's own registration of its node. */
    assert_int_equal(fixture->consensus.index, 1);
}

static void test_nul_in_a_header_is_refused(void **state)
{
    static const char request[] = "GET / HTTP/1.1\r\nHost: x\r\nA: b\0c\r\n\r\n";
    struct client client;

    client_open(*state, &client);
    client_send_bytes(*state, &client, request, sizeof(request) - 1);
    client_expect_close(*state, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 400 "), 1);
    client_close(&client);
}

/* --- response order and keep-alive --- */

/* Responses are sent in request order, so requests behind a blocking query wait for it. */
static void test_pipelined_requests_wait_for_a_parked_one(void **state)
{
    struct http_fixture *fixture = *state;
    struct client waiter;
    struct client writer;

    client_open(fixture, &waiter);
    client_open(fixture, &writer);
    client_send(fixture, &writer, "PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1");
    client_expect(fixture, &writer, "true", 1);
    client_send(fixture, &waiter,
                "GET /v1/kv/k?raw&index=2&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n"
                "GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n"
                "PUT /v1/kv/l HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nab");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    client_read(&waiter);
    assert_int_equal(waiter.size, 0);
    client_send(fixture, &writer, "PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n2");
    client_expect(fixture, &waiter, "\"127.0.0.1:8300\"", 1);
    client_send(fixture, &waiter, "c");
    client_expect(fixture, &waiter, "true", 1);
    assert_true(strstr(waiter.data, "\r\n\r\n2HTTP") < strstr(waiter.data, "127.0.0.1:8300"));
    client_close(&waiter);
    client_close(&writer);
}

static void test_a_request_may_come_byte_by_byte(void **state)
{
    static const char request[] = "PUT /v1/kv/bytes HTTP/1.1\r\nHost: x\r\n"
                                  "Transfer-Encoding: chunked\r\n\r\n"
                                  "4;x=y\r\nwiki\r\n5\r\npedia\r\n0\r\nT: u\r\n\r\n"
                                  "GET /v1/kv/bytes?raw HTTP/1.1\nHost: x\n\n";
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    for (size_t i = 0; i < sizeof(request) - 1; i++) {
        client_send_bytes(fixture, &client, request + i, 1);
        loop_step(fixture);
    }
    client_expect(fixture, &client, "wikipedia", 1);
    client_close(&client);
}

static void test_unwanted_bodies_do_not_spoil_the_connection(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "POST /v1/status/leader HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
                "5\r\nGET /\r\n0\r\n\r\n"
                "GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\n\r\n"
                "GET /v1/x HTTP/1.1\r\n"
                "GET /v1/status/peers HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "[\"127.0.0.1:8300\"]", 1);
    assert_int_equal(count_text(&client, "HTTP/1.1 "), 3);
    assert_int_equal(count_text(&client, "HTTP/1.1 405 "), 1);
    client_close(&client);
}

/* --- limits --- */

/* The size limit also applies to chunked bodies. Consul 1.8 checked only Content-Length
 * (CVE-2025-11374). */
static void test_chunked_bodies_are_limited_by_what_arrives(void **state)
{
    enum { CHUNK_BYTES = 0x8000 };
    struct http_fixture *fixture = *state;
    struct client client;
    char *chunk = malloc(CHUNK_BYTES + 16);

    assert_non_null(chunk);
    const int head = sprintf(chunk, "%x\r\n", CHUNK_BYTES);

    memset(chunk + head, 'x', CHUNK_BYTES);
    memcpy(chunk + head + CHUNK_BYTES, "\r\n", 2);
    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/kv/big HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n");
    for (int i = 0; i < 17; i++) {
        client_send_bytes(fixture, &client, chunk, (size_t)head + CHUNK_BYTES + 2);
    }
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 413 "), 1);
    assert_int_equal(count_text(&client, "too large, max size: 524288 bytes. See"), 1);
    assert_int_equal(fixture->consensus.index, 1);
    free(chunk);
    client_close(&client);
}

/* Snapshot archives are large, so the server accepts only a few at a time, however many clients
 * send one. */
static void test_concurrent_archive_uploads_are_limited(void **state)
{
    struct http_fixture *fixture = *state;
    const char *head = "PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n";
    const char *empty = "PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
    struct client senders[HTTP_ARCHIVES_MAX], late, body;

    for (size_t i = 0; i < HTTP_ARCHIVES_MAX; i++) {
        client_open(fixture, &senders[i]);
        client_send(fixture, &senders[i], head);
    }
    step_until(fixture, fixture->server.http->archives == HTTP_ARCHIVES_MAX);
    client_open(fixture, &late);
    client_send(fixture, &late, empty);
    client_expect(fixture, &late, "HTTP/1.1 503 ", 1);
    client_expect(fixture, &late, "\r\nRetry-After: 5\r\n", 1);
    client_send(fixture, &late, "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &late, "HTTP/1.1 404 ", 1);

    /* An upload stops counting against the limit on concurrent snapshot uploads when its client
     * disconnects in the middle of the body. */
    client_close(&senders[0]);
    step_until(fixture, fixture->server.http->archives < HTTP_ARCHIVES_MAX);
    /* An upload also stops counting against that limit once it has been answered, so all of these
     * consecutive uploads are accepted. The fixture responds to an accepted upload with 404. */
    for (unsigned i = 1; i <= 2 * HTTP_ARCHIVES_MAX; i++) {
        client_open(fixture, &body);
        client_send(fixture, &body, empty);
        client_expect(fixture, &body, "HTTP/1.1 404 ", 1);
        client_close(&body);
    }
    for (size_t i = 1; i < HTTP_ARCHIVES_MAX; i++) {
        client_close(&senders[i]);
    }
    client_close(&late);
    step_until(fixture, fixture->server.http->archives == 0);
}

static void open_restore(struct http_fixture *fixture, struct client *client, unsigned archives)
{
    client_open(fixture, client);
    client_send(fixture, client,
                "PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nfew");
    step_until(fixture, fixture->server.http->archives == archives);
}

static void a_slow_snapshot_upload_yields_to_waiting_ones(void **state)
{
    struct http_fixture *fixture = *state;
    struct client slow, fresh, other, late;

    assert_int_equal(HTTP_ARCHIVES_MAX, 2);
    open_restore(fixture, &slow, 1);
    struct http_conn *conn = fixture->server.http->conns;
    open_restore(fixture, &fresh, 2);
    client_open(fixture, &other);
    client_send(fixture, &other,
                "PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nfew");
    client_expect(fixture, &other, "2 snapshots are being restored, try again later", 1);
    assert_int_equal(count_text(&other, "HTTP/1.1 503 "), 1);
    assert_int_equal(count_text(&other, "Retry-After: "), 1);

    /* Pretend that the grace period of the upload from `slow` is over, with only three bytes sent.
     * The server must now close that connection to admit a new upload. */
    conn->slot_ms -= HTTP_SLOT_GRACE_MS;
    client_open(fixture, &late);
    client_send(fixture, &late,
                "PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nall");
    /* The new upload was admitted: the fixture responds to every admitted upload with 404. */
    client_expect(fixture, &late, "HTTP/1.1 404 ", 1);
    client_expect_close(fixture, &slow);
    assert_int_equal(slow.size, 0);
    assert_int_equal(fixture->server.http->archives, 1);
    assert_false(fresh.closed);
    client_close(&slow);
    client_close(&fresh);
    client_close(&other);
    client_close(&late);
}

/* The server queues coordinate updates in memory and writes them in batches. To keep that queue's
 * memory bounded, it must drop an update whose node name is too long to be valid. */
static void test_coordinates_with_invalid_node_names_are_dropped(void **state)
{
    struct http_fixture *fixture = *state;
    const size_t name_bytes = 500 * 1000;
    struct buffer body = {0}, request = {0};
    struct client client;

    buffer_append_text(&body, "{\"Node\":\"");
    memset(buffer_reserve(&body, name_bytes), 'n', name_bytes);
    body.size += name_bytes;
    buffer_append_text(&body, "\",\"Coord\":{\"Vec\":[0,0,0,0,0,0,0,0]}}");
    buffer_printf(&request,
                  "PUT /v1/coordinate/update HTTP/1.1\r\nHost: x\r\nContent-Length: %zu\r\n\r\n",
                  body.size);
    buffer_append_slice(&request, buffer_slice(&body));
    client_open(fixture, &client);
    client_send_bytes(fixture, &client, request.data, request.size);
    client_expect(fixture, &client, "HTTP/1.1 200 ", 1);
    assert_int_equal(coordinate_batch_count(fixture->server.v1.coordinates), 0);
    client_close(&client);
    buffer_deinit(&body);
    buffer_deinit(&request);
}

static void test_heads_are_limited(void **state)
{
    static const char line[] = "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n";
    struct http_fixture *fixture = *state;
    char filler[1024];
    struct client client;

    memset(filler, 'y', sizeof(filler));
    /* A header that never ends. */
    client_open(fixture, &client);
    client_send(fixture, &client, line);
    client_send(fixture, &client, "A: ");
    for (int i = 0; i < 140; i++) {
        client_send_bytes(fixture, &client, filler, sizeof(filler));
    }
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 431 "), 1);
    client_close(&client);
    /* Too many headers. */
    client_open(fixture, &client);
    client_send(fixture, &client, line);
    for (int i = 0; i <= HTTP_HEADERS_COUNT_MAX; i++) {
        client_send(fixture, &client, "A: b\r\n");
    }
    client_send(fixture, &client, "\r\n");
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 431 "), 1);
    client_close(&client);
    /* A request target that is too long. */
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/");
    for (int i = 0; i < 65; i++) {
        client_send_bytes(fixture, &client, filler, sizeof(filler));
    }
    client_send(fixture, &client, " HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 414 "), 1);
    client_close(&client);
}

static void test_too_many_connections_of_one_client_get_an_error(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[3];
    struct client extra;

    fixture->server.http->options.limits.client_conns_max = 3;
    for (size_t i = 0; i < 3; i++) {
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i], "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
        client_expect(fixture, &clients[i], "Consul Agent", 1);
    }
    client_open(fixture, &extra);
    client_expect_close(fixture, &extra);
    assert_int_equal(count_text(&extra, "HTTP/1.1 500 "), 1);
    assert_int_equal(count_text(&extra, "Your IP is issuing too many concurrent connections"), 1);
    client_close(&extra);
    client_close(&clients[0]);
    step_until(fixture, fixture->server.http->conn_count == 2);
    client_open(fixture, &clients[0]);
    client_send(fixture, &clients[0], "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &clients[0], "Consul Agent", 1);
    for (size_t i = 0; i < 3; i++) {
        client_close(&clients[i]);
    }
}

/* The server drops new connections while it has no free file descriptors, and accepts connections
 * again once it has some. */
static void test_running_out_of_descriptors_is_survived(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[8];
    struct client late;
    struct rlimit limit;

    /* Connect one client before the file descriptor limit is lowered. Its connection must survive
     * the shortage. */
    client_open(fixture, &clients[0]);
    client_send(fixture, &clients[0], "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &clients[0], "Consul Agent", 1);
    for (size_t i = 1; i < 8; i++) {
        client_open(fixture, &clients[i]);
    }
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &limit), 0);
    const struct rlimit low = {.rlim_cur = (rlim_t)clients[7].fd + 1, .rlim_max = limit.rlim_max};

    assert_int_equal(setrlimit(RLIMIT_NOFILE, &low), 0);
    /* Verify that the server really has run out of file descriptors: it must drop the last
     * connection. */
    client_expect_close(fixture, &clients[7]);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    client_send(fixture, &clients[0], "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &clients[0], "Consul Agent", 2);
    client_open(fixture, &late);
    client_send(fixture, &late, "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &late, "Consul Agent", 1);
    client_close(&late);
    for (size_t i = 0; i < 8; i++) {
        client_close(&clients[i]);
    }
}

/* Sends pipelined requests until the socket's buffers are full. */
static void send_ahead(const struct client *client)
{
    static const char more[] = "GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n";

    while (send(client->fd, more, sizeof(more) - 1, MSG_NOSIGNAL) > 0) {
    }
}

/* The server buffers a bounded amount of pipelined requests and leaves the rest in the kernel. */
static void test_pipelining_is_bounded(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/kv/none?index=1000000&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    const struct http_conn *conn = fixture->server.http->conns;

    assert_non_null(conn);
    step_until(fixture, (send_ahead(&client), conn->paused));
    send_ahead(&client);
    loop_steps(fixture, 20);
    assert_true(conn->paused);
    assert_true(conn->ahead.size + conn->in.size <= HTTP_PIPELINE_BYTES_MAX + 2 * HTTP_READ_BYTES);
    client_close(&client);
}

/* Counts a request, and pretends that it has used up the time of the event loop iteration. */
static bool count_costly(void *context, struct http_request *request)
{
    unsigned *count = context;

    ++*count;
    request->conn->http->work_until_ns = 1;
    return true;
}

static void test_pipelined_requests_wait_for_the_next_iteration(void **state)
{
    enum { COUNT = 10 };
    struct http_fixture *fixture = *state;
    struct buffer requests = {0};
    struct client client;
    unsigned count = 0;

    fixture->server.http->options.gate = count_costly;
    fixture->server.http->options.gate_context = &count;
    for (unsigned i = 0; i < COUNT; i++) {
        buffer_append_text(&requests, "GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n");
    }
    client_open(fixture, &client);
    assert_int_equal(write(client.fd, requests.data, requests.size), requests.size);
    assert_int_equal(shutdown(client.fd, SHUT_WR), 0);
    step_until(fixture, count > 0);
    assert_in_range(count, 1, 2);
    client_expect(fixture, &client, "127.0.0.1:8300", COUNT);
    client_close(&client);
    buffer_deinit(&requests);
}

/* --- clients that disconnect --- */

static void test_a_vanished_client_leaves_no_waiter(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/w?index=1000&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    client_close(&client);
    step_until(fixture, fixture->server.http->conn_count == 0);
    assert_int_equal(watch_table_count(fixture->server.watches), 0);
}

static void test_a_reset_connection_leaves_no_waiter(void **state)
{
    struct http_fixture *fixture = *state;
    const struct linger reset = {.l_onoff = 1};
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/?recurse&index=1000 HTTP/1.1\r\nHost: x\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    assert_int_equal(setsockopt(client.fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)), 0);
    client_close(&client);
    step_until(fixture, fixture->server.http->conn_count == 0);
    assert_int_equal(watch_table_count(fixture->server.watches), 0);
}

/* The server must close a connection whose client disconnects in the middle of a request body.
 * Regression test, found by fuzzing: the connection stayed open, waiting for a response that no
 * handler would send. */
static void test_a_client_may_disconnect_during_its_body(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, "PUT /v1/kv/w HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n1");
    step_until(fixture, fixture->server.http->conns != NULL &&
                            fixture->server.http->conns->state == HTTP_CONN_BODY);
    client_close(&client);
    step_until(fixture, fixture->server.http->conn_count == 0);
    assert_int_equal(fixture->consensus.index, 1);
}

/* A client resets its connection while its write is pending. The write must still be applied, and
 * the server must not free the connection until the write has completed. */
static void test_a_client_may_disconnect_during_its_write(void **state)
{
    struct http_fixture *fixture = *state;
    const struct linger reset = {.l_onoff = 1};
    struct client client;

    fixture->consensus.hold = true;
    client_open(fixture, &client);
    client_send(fixture, &client, "PUT /v1/kv/w HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1");
    step_until(fixture, fixture->consensus.first != NULL);
    assert_int_equal(setsockopt(client.fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)), 0);
    client_close(&client);
    loop_steps(fixture, 20);
    assert_int_equal(fixture->server.http->conn_count, 1);
    fake_step(&fixture->consensus.step_timer);
    step_until(fixture, fixture->server.http->conn_count == 0);
    assert_int_equal(fixture->consensus.index, 2);
}

static void test_an_abandoned_read_is_cancelled(void **state)
{
    struct http_fixture *fixture = *state;
    const struct linger reset = {.l_onoff = 1};
    struct client client;

    fixture->consensus.hold = true;
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/w HTTP/1.1\r\nHost: x\r\n\r\n");
    step_until(fixture, !TAILQ_EMPTY(&fixture->consensus.reads));
    assert_int_equal(setsockopt(client.fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)), 0);
    client_close(&client);
    step_until(fixture, fixture->server.http->conn_count == 0);
    assert_true(TAILQ_EMPTY(&fixture->consensus.reads));
    assert_int_equal(fixture->consensus.withdrawn, 1);
}

/* --- consensus module errors --- */

static void test_without_a_leader_only_stale_reads_succeed(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    fixture->consensus.failure = CONSENSUS_ENOLEADER;
    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n"
                "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
                "GET /v1/kv/a?stale HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "HTTP/1.1 404", 1);
    assert_int_equal(count_text(&client, "\r\n\r\nNo cluster leader"), 2);
    assert_int_equal(count_text(&client, "HTTP/1.1 500 Internal Server Error"), 2);
    assert_int_equal(count_text(&client, "X-Consul-Knownleader: false"), 1);
    client_close(&client);
}

/* A fence's watch parks without the leader, but no response may come from the local store alone. */
static void test_the_watch_of_a_fence_is_confirmed_before_every_response(void **state)
{
    static const struct {
        const char *query;
        bool changes;
    } cases[] = {
        {"index=1&wait=600s", false},   /* The client's index is outdated. */
        {"index=1000&wait=1ms", false}, /* The wait ends. */
        {"index=2&wait=600s", true},    /* A change wakes it. */
    };
    struct http_fixture *fixture = *state;
    struct consensus *consensus = &fixture->consensus;
    char request[256];

    http_fixture_put_text(fixture, "k/a", "1");
    consensus->hold = true;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct client client;

        (void)snprintf(request, sizeof(request),
                       "GET /v1/kv/k/?recurse&consistent&%s HTTP/1.1\r\nHost: x\r\n"
                       "User-Agent: Patroni/fence\r\n\r\n",
                       cases[i].query);
        client_open(fixture, &client);
        client_send(fixture, &client, request);
        if (cases[i].changes) {
            step_until(fixture, watch_table_count(fixture->server.watches) == 1);
            assert_true(TAILQ_EMPTY(&consensus->reads));
            http_fixture_put_text(fixture, "k/a", "2");
        }
        step_until(fixture, !TAILQ_EMPTY(&consensus->reads));
        struct consensus_read *read = TAILQ_FIRST(&consensus->reads);

        assert_int_equal(read->consistency, CONSENSUS_CONSISTENT);
        client_read(&client);
        assert_int_equal(client.size, 0);
        TAILQ_REMOVE(&consensus->reads, read, entry);
        read->done(read->context, CONSENSUS_OK, &(struct consensus_freshness){0});
        client_expect(fixture, &client, cases[i].changes ? "\"Mg==\"" : "\"MQ==\"", 1);
        client_close(&client);
    }
}

static void test_the_watches_of_fences_time_out_together_and_never_late(void **state)
{
    static const uint64_t waits_ms[] = {500000, 500001, 500999, 501999};
    struct http_fixture *fixture = *state;
    char request[256];

    http_fixture_put_text(fixture, "k/a", "1");
    for (size_t i = 0; i < ARRAY_COUNT(waits_ms); i++) {
        const uint64_t sent_ms = uv_now(fixture->server.http->loop);
        struct client client;

        (void)snprintf(request, sizeof(request),
                       "GET /v1/kv/k/?recurse&consistent&index=2&wait=%" PRIu64 "ms HTTP/1.1\r\n"
                       "Host: x\r\nUser-Agent: Patroni/fence\r\n\r\n",
                       waits_ms[i]);
        client_open(fixture, &client);
        client_send(fixture, &client, request);
        step_until(fixture, watch_table_count(fixture->server.watches) == 1);
        const uint64_t deadline_ms = fixture->server.http->conns->deadline_ms;

        assert_int_equal(deadline_ms % 2000, 0);
        assert_in_range(deadline_ms, sent_ms + waits_ms[i] - 2000,
                        uv_now(fixture->server.http->loop) + waits_ms[i]);
        client_close(&client);
        step_until(fixture, watch_table_count(fixture->server.watches) == 0);
    }
}

static void test_an_abandoned_watch_of_a_fence_fails_at_once(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    http_fixture_put_text(fixture, "k/a", "1");
    fixture->consensus.hold = true;
    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/kv/k/?recurse&consistent&index=2&wait=600s HTTP/1.1\r\nHost: x\r\n"
                "User-Agent: Patroni/fence\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    http_read_abandon(&fixture->server.http->conns->request);
    client_expect(fixture, &client, "No cluster leader", 1);
    assert_int_equal(watch_table_count(fixture->server.watches), 0);
    client_close(&client);
}

/* When a blocking query times out, its data is not necessarily still current. A server that lost
 * its leader during the wait must return an error. */
static void test_a_wait_that_ends_without_a_leader_is_an_error(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/a?index=99&wait=50ms HTTP/1.1\r\nHost: x\r\n\r\n");
    /* The test cannot miss the short 50 ms wait, because the wait never expires in the same event
     * loop iteration in which it starts. */
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    fixture->consensus.failure = CONSENSUS_ENOLEADER;
    client_expect(fixture, &client, "No cluster leader", 1);
    client_close(&client);
}

/* --- slow readers and large responses --- */

static void test_a_large_response_arrives_whole(void **state)
{
    enum { VALUE_BYTES = 500 * 1024, VALUES = 12 };
    struct http_fixture *fixture = *state;
    char *value = malloc(VALUE_BYTES);
    struct client client;
    char head[128];

    assert_non_null(value);
    memset(value, 'v', VALUE_BYTES);
    client_open(fixture, &client);
    for (int i = 0; i < VALUES; i++) {
        (void)snprintf(head, sizeof(head),
                       "PUT /v1/kv/large/%d HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", i,
                       VALUE_BYTES);
        client_send(fixture, &client, head);
        client_send_bytes(fixture, &client, value, VALUE_BYTES);
        client_expect(fixture, &client, "true", (unsigned)i + 1);
    }
    free(value);
    client_send(fixture, &client,
                "GET /v1/kv/large/?recurse HTTP/1.1\r\nHost: x\r\n\r\n"
                "GET /v1/status/peers HTTP/1.1\r\nHost: x\r\n\r\n");
    loop_steps(fixture, 50); /* The client reads nothing for a while. */
    client_expect(fixture, &client, "[\"127.0.0.1:8300\"]", 1);
    assert_int_equal(count_text(&client, "\"Key\":\"large/"), VALUES);
    client_close(&client);
}

/* --- shutdown --- */

static void on_drained(void *context)
{
    *(bool *)context = true;
}

static void test_draining_finishes_pending_requests_and_closes(void **state)
{
    struct http_fixture *fixture = *state;
    struct client idle;
    struct client waiter;
    struct client writer;
    bool drained = false;

    client_open(fixture, &idle);
    client_open(fixture, &waiter);
    client_open(fixture, &writer);
    client_send(fixture, &waiter, "GET /v1/kv/w?index=1000&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    fixture->consensus.hold = true;
    client_send(fixture, &writer, "PUT /v1/kv/w HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1");
    step_until(fixture, fixture->consensus.first != NULL);
    http_server_drain(fixture->server.http, 60000, on_drained, &drained);
    client_expect_close(fixture, &idle);
    client_expect_close(fixture, &waiter);
    assert_int_equal(count_text(&waiter, "HTTP/1.1 404 "), 1);
    loop_steps(fixture, 30);
    /* The shutdown cannot finish yet, because the write is still in progress. */
    assert_false(drained);
    fake_step(&fixture->consensus.step_timer);
    client_expect(fixture, &writer, "true", 1);
    step_until(fixture, drained);
    client_close(&idle);
    client_close(&waiter);
    client_close(&writer);
}

/* --- memory use of blocking queries --- */

/* A connection with a waiting blocking query should need about 1 KiB in addition to its socket. */
static void test_a_parked_connection_is_small(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/kv/service/batman/leader?index=1000&wait=600s HTTP/1.1\r\nHost: x\r\n"
                "User-Agent: Patroni/4.1.4 Python/3.11.2 Linux\r\nContent-Length: 0\r\n\r\n");
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    const struct http_conn *conn = fixture->server.http->conns;

    assert_int_equal(conn->private.phase, HTTP_PHASE_PARKED);
    assert_int_equal(conn->in.capacity + conn->ahead.capacity, 0);
    assert_int_equal(conn->private.headers.capacity, 0);
    assert_in_range(sizeof(*conn) - sizeof(conn->stream) + conn->private.text_bytes, 1, 1024 + 256);
    client_close(&client);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_ambiguous_framing_is_refused),
        TEST(test_nul_in_a_header_is_refused),
        TEST(test_pipelined_requests_wait_for_a_parked_one),
        TEST(test_a_request_may_come_byte_by_byte),
        TEST(test_unwanted_bodies_do_not_spoil_the_connection),
        TEST(test_chunked_bodies_are_limited_by_what_arrives),
        TEST(test_concurrent_archive_uploads_are_limited),
        TEST(a_slow_snapshot_upload_yields_to_waiting_ones),
        TEST(test_coordinates_with_invalid_node_names_are_dropped),
        TEST(test_heads_are_limited),
        TEST(test_too_many_connections_of_one_client_get_an_error),
        TEST(test_running_out_of_descriptors_is_survived),
        TEST(test_pipelining_is_bounded),
        TEST(test_pipelined_requests_wait_for_the_next_iteration),
        TEST(test_a_vanished_client_leaves_no_waiter),
        TEST(test_a_reset_connection_leaves_no_waiter),
        TEST(test_a_client_may_disconnect_during_its_body),
        TEST(test_a_client_may_disconnect_during_its_write),
        TEST(test_an_abandoned_read_is_cancelled),
        TEST(test_without_a_leader_only_stale_reads_succeed),
        TEST(test_the_watch_of_a_fence_is_confirmed_before_every_response),
        TEST(test_the_watches_of_fences_time_out_together_and_never_late),
        TEST(test_an_abandoned_watch_of_a_fence_fails_at_once),
        TEST(test_a_wait_that_ends_without_a_leader_is_an_error),
        TEST(test_a_large_response_arrives_whole),
        TEST(test_draining_finishes_pending_requests_and_closes),
        TEST(test_a_parked_connection_is_small),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
