/* Tests gzip compression of responses and the interpretation of Accept-Encoding. The content must
 * be the same with and without gzip, for any size, framing and client speed. The number of
 * compressors must be bounded. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <zlib.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_read.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

enum {
    /* number of keys in a long listing: more than the server reads from the store in one step */
    LONG_COUNT = 3000,
    LONG_VALUE_BYTES = 1024,
    /* Maximum size of a decompressed response. */
    INFLATED_BYTES_MAX = 64 * 1024 * 1024,
};

/* --- Accept-Encoding --- */

/* The expected results are those of Consul 1.8.7, except where noted. */
static void accept_encoding_is_read_as_consul_does(void **state)
{
    static const struct {
        const char *value;
        bool expected;
    } cases[] = {
        {"gzip", true},
        {"GZip", true},
        {"x-gzip", false},
        {"*", false},
        {"*;q=1", false},
        {"identity", false},
        {"identity;q=0", false},
        {"identity;q=0, *", false},
        {"deflate", false},
        {"deflate, gzip", true},
        {"gzip, deflate, br", true},
        {"br;q=1.0, gzip;q=0.8, *;q=0.1", true},
        {"gzip;q=0", false},
        {"gzip;q=0.0", false},
        {"gzip;q=0.000", false},
        {"gzip;q=0.001", true},
        {"gzip;q=1.0", true},
        {"gzip;q=2", true},
        {"gzip;q=.5", true},
        {"gzip;q=.0", false},
        {"gzip;q=1.", true},
        {"gzip;q=.", false},
        {"gzip;q=1.0.0", false},
        {"gzip;q=-1", false},
        {"gzip; q=0", false},
        {"gzip ;q=0", false},
        {"gzip\t;\tq=0.5", true},
        {"gzip;q =0", true},
        {"gzip;q= 0", false},
        {"gzip;q=", false},
        {"gzip;q=x", false},
        {"gzip;x=1", true},
        {"gzip;q=0.9;level=9", true},
        {"gzip;x=1;q=0", false},
        {"gzip;", true},
        {"gzip;;", true},
        {"gzip,gzip;q=0", false},
        {"gzip;q=0,gzip", true},
        {"gzip;q=0, *;q=1", false},
        {"", false},
        {" ", false},
        {",", false},
        {";q=1", false},
        {",,gzip,,", true},
        {"g zip", false},
        {"gzipx", false},
        {"gzi", false},
        {"\"gzip\"", false},
        {"gzip\xa0", false},
        {"\tgzip\t", true},
        /* For the following Accept-Encoding values, we differ from Consul, which compresses its
         * response. According to RFC 9110, they either decline gzip or have an invalid weight. */
        {"gzip;Q=0", false},
        {"gzip;q=0;x=1", false},
        {"gzip;q=0;", false},
        {"gzip;q=0;q=1", false},
        {"gzip;q=1e-3", false},
        {"gzip;q=+0.5", false},
        {"gzip;q=inf", false},
        {"gzip, gzip;q=x", false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        if (http_gzip_accepted(slice_from_text(cases[i].value)) != cases[i].expected) {
            fail_msg("\"%s\": expected %d", cases[i].value, cases[i].expected);
        }
    }
}

/* --- compressors --- */

/* Fills `out` with incompressible bytes that depend on `seed`. */
static void fill_random(char *out, size_t size, uint64_t seed)
{
    uint64_t random = 88172645463325252ULL + seed;

    for (size_t i = 0; i < size; i++) {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        out[i] = (char)random;
    }
}

/* Decompresses `packed`, which must be exactly one complete gzip stream. */
static void inflate_all(struct slice packed, struct buffer *out)
{
    z_stream stream = {0};
    int rc = inflateInit2(&stream, 15 + 16);

    buffer_clear(out);
    assert_int_equal(rc, Z_OK);
    stream.next_in = (unsigned char *)(uintptr_t)packed.data;
    stream.avail_in = (unsigned)packed.size;
    while (rc == Z_OK && out->size < INFLATED_BYTES_MAX) {
        char *at = buffer_reserve(out, 65536);

        assert_non_null(at);
        stream.next_out = (unsigned char *)at;
        stream.avail_out = 65536;
        rc = inflate(&stream, Z_NO_FLUSH);
        out->size += 65536 - stream.avail_out;
    }
    assert_int_equal(rc, Z_STREAM_END);
    assert_int_equal(stream.avail_in, 0);
    assert_int_equal(inflateEnd(&stream), Z_OK);
}

/* Returns 300,000 bytes, of which the first half is incompressible. The caller frees them. */
static char *half_random(void)
{
    char *bytes = malloc(300000);

    assert_non_null(bytes);
    fill_random(bytes, 150000, 0);
    memset(bytes + 150000, 'x', 150000);
    return bytes;
}

static void a_reused_compressor_round_trips_every_body(void **state)
{
    static const size_t sizes[] = {0,     1,     2,     100,    16383, 16384, 16385,
                                   65535, 65536, 65537, 131072, 1,     300000};
    struct http_gzip_pool pool = {0};
    char *bytes = half_random();

    (void)state;
    for (size_t i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        for (size_t from = 0; from + sizes[i] <= 300000; from += 75000) {
            const struct slice in = slice_from(bytes + from, sizes[i]);
            struct buffer packed = {0};
            struct buffer out = {0};

            assert_true(http_gzip_whole(&pool, in, &packed));
            inflate_all(buffer_slice(&packed), &out);
            assert_true(slice_equal(buffer_slice(&out), in));
            buffer_deinit(&packed);
            buffer_deinit(&out);
        }
    }
    http_gzip_pool_deinit(&pool);
    free(bytes);
}

static void chunks_of_any_size_make_one_stream(void **state)
{
    static const size_t chunks[] = {1, 1000, 16384, HTTP_GZIP_CHUNK_BYTES};
    struct http_gzip_pool pool = {0};
    char *bytes = half_random();

    (void)state;
    for (size_t i = 0; i < sizeof(chunks) / sizeof(chunks[0]); i++) {
        struct http_gzip *gzip = http_gzip_new(&pool);
        struct buffer packed = {0};
        struct buffer out = {0};

        assert_non_null(gzip);
        for (size_t from = 0; from < 300000; from += chunks[i]) {
            const size_t left = 300000 - from;
            const size_t size = left < chunks[i] ? left : chunks[i];

            assert_true(http_gzip_put(gzip, slice_from(bytes + from, size), false, &packed));
        }
        assert_true(http_gzip_put(gzip, SLICE_EMPTY, true, &packed));
        inflate_all(buffer_slice(&packed), &out);
        assert_true(slice_equal(buffer_slice(&out), slice_from(bytes, 300000)));
        http_gzip_free(&pool, gzip);
        buffer_deinit(&packed);
        buffer_deinit(&out);
    }
    http_gzip_pool_deinit(&pool);
    free(bytes);
}

static void compressors_are_limited(void **state)
{
    struct http_gzip_pool pool = {0};
    struct http_gzip *used[HTTP_GZIP_MAX];

    (void)state;
    for (size_t i = 0; i < HTTP_GZIP_MAX; i++) {
        used[i] = http_gzip_new(&pool);
        assert_non_null(used[i]);
    }
    assert_null(http_gzip_new(&pool));
    http_gzip_free(&pool, used[0]);
    used[0] = http_gzip_new(&pool);
    assert_non_null(used[0]);
    for (size_t i = 0; i < HTTP_GZIP_MAX; i++) {
        http_gzip_free(&pool, used[i]);
    }
    http_gzip_pool_deinit(&pool);
}

/* --- responses --- */

/* One received response. */
struct response {
    char *head; /* status line and headers, without the final blank line; owned */
    /* the body without chunk framing: `sent` as received, and `body` after decompression */
    struct buffer sent, body;
    bool gzip, chunked;
};

static void http_response_deinit(struct response *response)
{
    buffer_deinit(&response->sent);
    buffer_deinit(&response->body);
    free(response->head);
    *response = (struct response){0};
}

static bool has_line(const struct response *response, const char *line)
{
    const char *at = strstr(response->head, line);

    return at != NULL && at[-1] == '\n';
}

/* Decodes the HTTP chunks that start at `at` and appends their data to `out`. Returns the position
 * after the final chunk, or NULL if that chunk has not arrived yet. */
static const char *take_chunks(const char *at, const char *end, struct buffer *out)
{
    for (;;) {
        const char *line = memchr(at, '\n', (size_t)(end - at));
        if (line == NULL) {
            return NULL;
        }
        const size_t size = strtoul(at, NULL, 16);
        if ((size_t)(end - line) - 1 < size + 2) {
            return NULL;
        }
        buffer_append(out, line + 1, size);
        at = line + 1 + size + 2;
        assert_memory_equal(at - 2, "\r\n", 2);
        if (size == 0) {
            return at;
        }
    }
}

/* Moves the first response from the client's data to `out`. Returns false if it is incomplete. */
static bool take_response(struct client *client, bool head_only, struct response *out)
{
    const char *blank = client->data == NULL ? NULL : strstr(client->data, "\r\n\r\n");

    if (blank == NULL) {
        return false;
    }
    http_response_deinit(out);
    out->head = strndup(client->data, (size_t)(blank - client->data) + 2);
    assert_non_null(out->head);
    const char *at = blank + 4;
    const char *end = client->data + client->size;
    const char *length = strstr(out->head, "Content-Length: ");

    out->gzip = has_line(out, "Content-Encoding: gzip\r\n");
    out->chunked = has_line(out, "Transfer-Encoding: chunked\r\n");
    assert_false(out->chunked && length != NULL);
    if (head_only) {
        end = at;
    } else if (out->chunked) {
        end = take_chunks(at, end, &out->sent);
    } else if (length != NULL) {
        const size_t size = strtoul(length + strlen("Content-Length: "), NULL, 10);

        end = (size_t)(end - at) < size ? NULL : at + size;
        buffer_append(&out->sent, at, end == NULL ? 0 : size);
    } else if (client->closed) {
        buffer_append(&out->sent, at, (size_t)(end - at));
    } else {
        end = NULL;
    }
    if (end == NULL) {
        return false;
    }
    if (out->gzip && !head_only) {
        inflate_all(buffer_slice(&out->sent), &out->body);
    } else {
        buffer_append_slice(&out->body, buffer_slice(&out->sent));
    }
    client->size -= (size_t)(end - client->data);
    memmove(client->data, end, client->size);
    client->data[client->size] = '\0';
    return true;
}

static void expect_response(struct http_fixture *fixture, struct client *client, bool head_only,
                            struct response *out)
{
    for (int i = 0; i < CLIENT_WAIT_MS_MAX * 2; i++) {
        const bool closed = client->closed;

        client_read(client);
        /* take_response() parses the response from the start each time, so call it less often once
         * much data has arrived. */
        if (i % 16 == 0 || client->closed || client->size < 65536) {
            if (take_response(client, head_only, out)) {
                return;
            }
        }
        if (closed) {
            break;
        }
        loop_step(fixture);
    }
    fail_msg("no whole answer, %zu bytes%s", client->size, client->closed ? ", closed" : "");
}

static void send_request(struct http_fixture *fixture, struct client *client, const char *request,
                         const char *headers)
{
    char text[512];

    (void)snprintf(text, sizeof(text), "%s HTTP/1.1\r\nHost: x\r\n%s\r\n", request, headers);
    client_send(fixture, client, text);
}

static const char takes_gzip[] = "Accept-Encoding: gzip\r\n";

/* Sends the request without and with gzip, and asserts that both responses have the same status and
 * content. */
static void request_both(struct http_fixture *fixture, const char *request, struct response *plain,
                         struct response *packed)
{
    const bool head_only = strncmp(request, "HEAD", 4) == 0;
    struct client client;

    client_open(fixture, &client);
    send_request(fixture, &client, request, "");
    expect_response(fixture, &client, head_only, plain);
    send_request(fixture, &client, request, takes_gzip);
    expect_response(fixture, &client, head_only, packed);
    assert_int_equal(client.size, 0);
    assert_false(plain->gzip);
    assert_int_equal(strncmp(plain->head, packed->head, strlen("HTTP/1.1 200")), 0);
    assert_true(slice_equal(buffer_slice(&plain->body), buffer_slice(&packed->body)));
    client_close(&client);
}

static void put_random(struct http_fixture *fixture, const char *key, size_t size)
{
    char *value = malloc(size);

    assert_non_null(value);
    fill_random(value, size, 0);
    http_fixture_put(fixture, key, value, size);
    free(value);
}

static void put_many(struct http_fixture *fixture, int count)
{
    char value[LONG_VALUE_BYTES];
    char key[32];

    fake_begin(&fixture->consensus);
    for (int i = 0; i < count; i++) {
        (void)snprintf(key, sizeof(key), "long/%05d/x", i);
        /* Incompressible values fill the socket buffers of a client that does not read. */
        fill_random(value, sizeof(value), (uint64_t)i);
        http_fixture_put(fixture, key, value, sizeof(value));
    }
    fake_commit(&fixture->consensus);
}

static void responses_use_gzip_where_consul_does(void **state)
{
    static const struct {
        const char *request;
        const char *status;
        bool gzip;
    } cases[] = {
        {"GET /v1/kv/key", "200", true},
        {"GET /v1/kv/key?raw", "200", true},
        {"GET /v1/kv/key?pretty", "200", true},
        {"GET /v1/kv/key?index=x", "400", true},
        {"GET /v1/kv/key?dc=zz", "500", true},
        {"GET /v1/kv/?recurse", "200", true},
        {"GET /v1/kv/?keys", "200", true},
        {"GET /v1/kv/none", "404", false}, /* not compressed, because the response has no body */
        {"GET /v1/kv/", "400", true},
        {"HEAD /v1/kv/key", "405", true},
        {"POST /v1/kv/key", "405", true},
        {"OPTIONS /v1/kv/key", "200", false},
        {"DELETE /v1/kv/none", "200", true},
        {"PUT /v1/kv/put", "200", true},
        {"GET /v1/session/list", "200", true},
        {"GET /v1/status/leader", "200", true},
        {"GET /v1/nothing", "404", false},
        {"GET /", "200", false}, /* not an API endpoint, so no Vary header */
        {"GET /v1//kv/key", "301", false},
        /* We send an empty body without gzip. Consul labels it as gzip, although it is not a valid
         * gzip stream. */
        {"GET /v1/kv/empty?raw", "200", false},
    };
    struct http_fixture *fixture = *state;

    http_fixture_put(fixture, "key", "value", 5);
    http_fixture_put(fixture, "empty", "", 0);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct response plain = {0};
        struct response packed = {0};

        request_both(fixture, cases[i].request, &plain, &packed);
        if (packed.gzip != cases[i].gzip || packed.chunked ||
            strncmp(packed.head + strlen("HTTP/1.1 "), cases[i].status, 3) != 0) {
            fail_msg("%s: %s", cases[i].request, packed.head);
        }
        if (packed.gzip) {
            assert_true(has_line(&packed, "Vary: Accept-Encoding\r\n"));
        }
        http_response_deinit(&plain);
        http_response_deinit(&packed);
    }
}

static void responses_of_all_sizes_are_the_same_with_gzip(void **state)
{
    static const size_t sizes[] = {1,     1000,  12287, 12288,  16383,  16384,  16385,     65536,
                                   65537, 98000, 99000, 131072, 131073, 200000, 512 * 1024};
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        static const char *const requests[] = {"GET /v1/kv/key", "GET /v1/kv/key?raw",
                                               "GET /v1/kv/key?pretty"};

        put_random(fixture, "key", sizes[i]);
        for (size_t r = 0; r < 3; r++) {
            struct response plain = {0};
            struct response packed = {0};

            request_both(fixture, requests[r], &plain, &packed);
            assert_true(packed.gzip);
            assert_int_equal(fixture->server.http->gzip.count, 0);
            if (plain.body.size > HTTP_GZIP_WHOLE_BYTES_MAX) {
                assert_true(packed.chunked);
            }
            http_response_deinit(&plain);
            http_response_deinit(&packed);
        }
    }
}

static void a_long_listing_is_the_same_with_gzip(void **state)
{
    static const char *const requests[] = {"GET /v1/kv/long/?recurse", "GET /v1/kv/long/?keys",
                                           "GET /v1/kv/long/?recurse&pretty"};
    struct http_fixture *fixture = *state;

    put_many(fixture, LONG_COUNT);
    for (size_t i = 0; i < sizeof(requests) / sizeof(requests[0]); i++) {
        struct response plain = {0};
        struct response packed = {0};

        request_both(fixture, requests[i], &plain, &packed);
        assert_true(packed.gzip);
        assert_true(packed.sent.size < plain.sent.size);
        assert_int_equal(fixture->server.http->gzip.count, 0);
        http_response_deinit(&plain);
        http_response_deinit(&packed);
    }
}

static void a_client_of_http_1_0_gets_gzip_without_chunks(void **state)
{
    static const struct {
        const char *target;
        bool closes;
    } cases[] = {{"/v1/kv/key", false}, {"/v1/kv/big", true}, {"/v1/kv/long/?recurse", true}};
    struct http_fixture *fixture = *state;

    http_fixture_put(fixture, "key", "value", 5);
    put_random(fixture, "big", 200000);
    put_many(fixture, LONG_COUNT);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct response response = {0};
        struct client client;
        char text[160];

        (void)snprintf(text, sizeof(text), "GET %s HTTP/1.0\r\nConnection: keep-alive\r\n%s\r\n",
                       cases[i].target, takes_gzip);
        client_open(fixture, &client);
        client_send(fixture, &client, text);
        expect_response(fixture, &client, false, &response);
        assert_true(response.gzip);
        assert_false(response.chunked);
        assert_int_equal(client.closed, cases[i].closes);
        assert_true(has_line(&response, cases[i].closes ? "Connection: close\r\n"
                                                        : "Connection: keep-alive\r\n"));
        assert_memory_equal(response.body.data, "[{\"LockIndex\":0,", 16);
        http_response_deinit(&response);
        client_close(&client);
    }
}

/* The client sends all requests at once and then closes its sending side. The responses must arrive
 * in order, each compressed or not according to its own request's Accept-Encoding. */
static void pipelined_responses_keep_their_order_and_encoding(void **state)
{
    static const struct {
        const char *request, *headers;
        bool gzip;
    } requests[] = {
        {"GET /v1/kv/key?raw", "Accept-Encoding: gzip\r\n", true},
        {"GET /v1/kv/key?raw", "", false},
        {"GET /v1/kv/big?raw", "Accept-Encoding: gzip\r\n", true},
        {"GET /v1/kv/big?raw", "Accept-Encoding: gzip;q=0\r\n", false},
        {"GET /v1/kv/long/?recurse", "Accept-Encoding: deflate, gzip\r\n", true},
        {"GET /v1/kv/key?raw", "Accept-Encoding: deflate\r\nAccept-Encoding: gzip\r\n", false},
        {"GET /v1/kv/key?raw", "ACCEPT-ENCODING:gzip\r\nAccept-Encoding: br\r\n", true},
        {"GET /v1/kv/key?raw", "", false},
    };
    enum { COUNT = sizeof(requests) / sizeof(requests[0]) };
    struct http_fixture *fixture = *state;
    struct client client;

    put_random(fixture, "key", 100);
    put_random(fixture, "big", 200000);
    put_many(fixture, LONG_COUNT);
    client_open(fixture, &client);
    for (size_t i = 0; i < COUNT; i++) {
        send_request(fixture, &client, requests[i].request, requests[i].headers);
    }
    assert_int_equal(shutdown(client.fd, SHUT_WR), 0);
    for (size_t i = 0; i < COUNT; i++) {
        struct response response = {0};

        expect_response(fixture, &client, false, &response);
        assert_int_equal(response.gzip, requests[i].gzip);
        assert_true(response.body.size >= 100);
        http_response_deinit(&response);
    }
    client_expect_close(fixture, &client);
    assert_int_equal(client.size, 0);
    client_close(&client);
}

/* Many clients together request more data than the server may compress in one event loop iteration.
 * The server compresses the rest in later iterations or sends it uncompressed, and every response
 * must have the right content. */
static void many_concurrent_responses_are_all_correct(void **state)
{
    enum { CLIENTS = 60, EACH = 4 };
    struct http_fixture *fixture = *state;
    struct client clients[CLIENTS];
    struct response plain = {0};
    struct response packed = {0};

    put_random(fixture, "key", 90000);
    request_both(fixture, "GET /v1/kv/key", &plain, &packed);
    for (size_t i = 0; i < CLIENTS; i++) {
        client_open(fixture, &clients[i]);
    }
    step_until(fixture, fixture->server.http->conn_count == CLIENTS);
    for (size_t i = 0; i < CLIENTS; i++) {
        static const char text[] = "GET /v1/kv/key HTTP/1.1\r\nHost: x\r\nAccept-Encoding: "
                                   "gzip\r\n\r\n";

        for (size_t j = 0; j < EACH; j++) {
            assert_int_equal(write(clients[i].fd, text, sizeof(text) - 1), sizeof(text) - 1);
        }
    }
    /* Verify that the server has deferred some responses to a later event loop iteration. In a
     * slow build, the time for requests runs out before the time for compression does. */
    step_until(fixture, !TAILQ_EMPTY(&fixture->server.http->streams) ||
                            fixture->server.http->queued_count > 0);
    for (size_t i = 0; i < CLIENTS; i++) {
        for (size_t j = 0; j < EACH; j++) {
            expect_response(fixture, &clients[i], false, &packed);
            assert_true(slice_equal(buffer_slice(&plain.body), buffer_slice(&packed.body)));
        }
        client_close(&clients[i]);
    }
    assert_int_equal(fixture->server.http->gzip.count, 0);
    http_response_deinit(&plain);
    http_response_deinit(&packed);
}

/* --- blocking queries --- */

static void identical_blocking_queries_get_their_own_encoding(void **state)
{
    static const size_t sizes[] = {10, 20000, 60000, 400000};
    enum { WAITERS = 12 };
    struct http_fixture *fixture = *state;

    for (size_t s = 0; s < sizeof(sizes) / sizeof(sizes[0]); s++) {
        struct client clients[WAITERS];
        struct buffer first = {0};
        char request[64];

        http_fixture_put(fixture, "key", "before", 6);
        (void)snprintf(request, sizeof(request), "GET /v1/kv/key?index=%llu&wait=600s",
                       (unsigned long long)fixture->consensus.index);
        for (size_t i = 0; i < WAITERS; i++) {
            client_open(fixture, &clients[i]);
            send_request(fixture, &clients[i], request, i % 2 == 0 ? takes_gzip : "");
        }
        step_until(fixture, watch_table_count(fixture->server.watches) == WAITERS);
        put_random(fixture, "key", sizes[s]);
        for (size_t i = 0; i < WAITERS; i++) {
            struct response response = {0};

            expect_response(fixture, &clients[i], false, &response);
            assert_int_equal(response.gzip, i % 2 == 0);
            assert_true(has_line(&response, "X-Consul-Index: "));
            if (i == 0) {
                first = response.body;
                response.body = (struct buffer){0};
            } else {
                assert_true(slice_equal(buffer_slice(&response.body), buffer_slice(&first)));
            }
            http_response_deinit(&response);
            client_close(&clients[i]);
        }
        buffer_deinit(&first);
    }
}

/* --- clients that do not read --- */

static void request_and_stall(struct http_fixture *fixture, struct client *client,
                              const char *request)
{
    client_open(fixture, client);
    small_window(client);
    send_request(fixture, client, request, takes_gzip);
    step_until(fixture, fixture->server.http->conns != NULL &&
                            fixture->server.http->conns->state == HTTP_CONN_WRITE);
    /* Extend the connection's write timeout, so that it cannot expire on a slow machine. */
    http_conn_set_deadline(fixture->server.http->conns, 3600 * 1000);
}

/* When a client stops reading a compressed KV listing, the server copies the rest of the listing
 * into memory uncompressed, so that it can release its read snapshot of the store. The response
 * keeps its compressor and a bounded amount of compressed output, and the client eventually
 * receives all of it. */
static void a_slow_gzip_reader_releases_its_snapshot_and_gets_the_whole_listing(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct response plain = {0};
    struct response packed = {0};
    struct client client;

    put_many(fixture, LONG_COUNT * 6);
    request_both(fixture, "GET /v1/kv/long/?recurse", &plain, &packed);
    step_until(fixture, http->conns == NULL);
    request_and_stall(fixture, &client, "GET /v1/kv/long/?recurse");
    const struct http_chunks *chunks = http->conns->private.chunks;

    assert_int_equal(http->gzip.count, 1);
    assert_int_equal(http->stream_snapshots, 1);
    for (int ms = 0; ms <= HTTP_CHUNKS_STALL_MS; ms += HTTP_CHUNKS_TICK_MS) {
        http_chunks_tick(TAILQ_FIRST(&http->streams));
    }
    step_until(fixture, http->stream_snapshots == 0);
    assert_in_range(budget_client_bytes(), HTTP_WHOLE_BYTES_MAX, BUDGET_PEER_BYTES_MAX);
    assert_true(chunks->packed.size <= HTTP_COPY_BYTES_MAX + 2 * HTTP_GZIP_CHUNK_BYTES);
    http_fixture_put(fixture, "long/00000/x", "is not seen", 11);
    expect_response(fixture, &client, false, &packed);
    assert_true(packed.gzip);
    assert_true(slice_equal(buffer_slice(&plain.body), buffer_slice(&packed.body)));
    step_until(fixture, budget_client_bytes() == 0);
    assert_int_equal(http->gzip.count, 0);
    client_close(&client);
    http_response_deinit(&plain);
    http_response_deinit(&packed);
}

static void responses_are_uncompressed_when_all_compressors_are_busy(void **state)
{
    static const char request[] = "GET /v1/kv/long/?recurse";
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct response response = {0};
    struct client client, other;

    put_many(fixture, LONG_COUNT * 6);
    put_random(fixture, "big", 200000);
    request_and_stall(fixture, &client, request);
    assert_int_equal(http->gzip.count, 1);
    /* Pretend that other clients use the remaining compressors. */
    http->gzip.count += HTTP_GZIP_MAX - 1;
    client_open(fixture, &other);
    send_request(fixture, &other, request, takes_gzip);
    expect_response(fixture, &other, false, &response);
    assert_false(response.gzip);
    send_request(fixture, &other, "GET /v1/kv/big?raw", takes_gzip);
    expect_response(fixture, &other, false, &response);
    assert_false(response.gzip);
    assert_int_equal(response.body.size, 200000);
    /* A small response is compressed in one step, so it is still compressed while all compressors
     * are in use. */
    send_request(fixture, &other, "GET /v1/kv/long/00000/x", takes_gzip);
    expect_response(fixture, &other, false, &response);
    assert_true(response.gzip);
    /* Closing the stalled client frees its compressor, so large responses are compressed again. */
    client_close(&client);
    step_until(fixture, http->gzip.count == HTTP_GZIP_MAX - 1);
    send_request(fixture, &other, "GET /v1/kv/big?raw", takes_gzip);
    expect_response(fixture, &other, false, &response);
    assert_true(response.gzip);
    http->gzip.count -= HTTP_GZIP_MAX - 1;
    http_response_deinit(&response);
    client_close(&other);
}

static void a_client_that_disconnects_during_gzip_leaks_nothing(void **state)
{
    static const char *const requests[] = {"GET /v1/kv/long/?recurse",
                                           "GET /v1/kv/long/?recurse&pretty"};
    struct http_fixture *fixture = *state;

    put_many(fixture, LONG_COUNT * 3);
    for (size_t i = 0; i < sizeof(requests) / sizeof(requests[0]); i++) {
        struct client client;

        request_and_stall(fixture, &client, requests[i]);
        assert_int_equal(fixture->server.http->gzip.count, 1);
        client_close(&client);
        step_until(fixture, fixture->server.http->conns == NULL);
        assert_int_equal(fixture->server.http->gzip.count, 0);
        assert_int_equal(fixture->server.http->stream_snapshots, 0);
    }
}

static void a_server_may_stop_during_gzip(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[2];

    put_many(fixture, LONG_COUNT * 3);
    request_and_stall(fixture, &clients[0], "GET /v1/kv/long/?recurse");
    request_and_stall(fixture, &clients[1], "GET /v1/kv/long/?recurse&pretty");
    http_server_drain(fixture->server.http, 0, NULL, NULL);
    loop_steps(fixture, 10);
    for (size_t i = 0; i < 2; i++) {
        client_close(&clients[i]);
    }
    /* teardown() asserts that nothing has leaked. */
}

static void a_local_client_gets_only_small_responses_with_gzip(void **state)
{
    static const struct {
        const char *request;
        bool gzip;
    } cases[] = {
        {"GET /v1/kv/small?raw", true},
        {"GET /v1/kv/larger?raw", false},
        {"GET /v1/kv/large", false},
        {"GET /v1/kv/long/?recurse", false},
        {"GET /v1/kv/long/000?recurse&index=1", false},
    };
    struct http_fixture *fixture = *state;
    struct response plain = {0};
    struct response response = {0};
    struct client client;

    put_random(fixture, "small", HTTP_GZIP_LOCAL_BYTES_MAX);
    put_random(fixture, "larger", HTTP_GZIP_LOCAL_BYTES_MAX + 1);
    put_random(fixture, "large", 400000);
    put_many(fixture, LONG_COUNT);
    client_open_from(fixture, &client, "127.0.0.2");
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        /* A shared response has a compressed form after this. */
        request_both(fixture, cases[i].request, &plain, &response);
        assert_true(response.gzip);
        send_request(fixture, &client, cases[i].request, takes_gzip);
        expect_response(fixture, &client, false, &response);
        assert_int_equal(response.gzip, cases[i].gzip);
        assert_true(slice_equal(buffer_slice(&plain.body), buffer_slice(&response.body)));
    }
    client_close(&client);
    http_response_deinit(&plain);
    http_response_deinit(&response);
}

/* The server's record of 127.0.0.1, which the tests keep so that it counts as another machine. */
static struct http_client *remote;

static int setup_remote(void **state)
{
    const int rc = setup(state);
    struct http_fixture *fixture = *state;
    struct client client;

    client_open(fixture, &client);
    step_until(fixture, fixture->server.http->conns != NULL);
    remote = fixture->server.http->conns->client;
    remote->local = false;
    remote->count++;
    client_close(&client);
    step_until(fixture, fixture->server.http->conns == NULL);
    return rc;
}

static int teardown_remote(void **state)
{
    struct http_fixture *fixture = *state;

    http_client_put(fixture->server.http, remote);
    return teardown(state);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup_remote, teardown_remote)
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(accept_encoding_is_read_as_consul_does),
        cmocka_unit_test(a_reused_compressor_round_trips_every_body),
        cmocka_unit_test(chunks_of_any_size_make_one_stream),
        cmocka_unit_test(compressors_are_limited),
        TEST(responses_use_gzip_where_consul_does),
        TEST(responses_of_all_sizes_are_the_same_with_gzip),
        TEST(a_long_listing_is_the_same_with_gzip),
        TEST(a_client_of_http_1_0_gets_gzip_without_chunks),
        TEST(pipelined_responses_keep_their_order_and_encoding),
        TEST(many_concurrent_responses_are_all_correct),
        TEST(identical_blocking_queries_get_their_own_encoding),
        TEST(a_slow_gzip_reader_releases_its_snapshot_and_gets_the_whole_listing),
        TEST(responses_are_uncompressed_when_all_compressors_are_busy),
        TEST(a_client_that_disconnects_during_gzip_leaks_nothing),
        TEST(a_server_may_stop_during_gzip),
        TEST(a_local_client_gets_only_small_responses_with_gzip),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
