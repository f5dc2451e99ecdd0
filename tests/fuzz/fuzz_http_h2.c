/* Fuzzes the translation between HTTP/2 and HTTP/1.1. The input is a script for a client, which
 * opens streams, sends and resets them, and reads their responses slowly. A stream must never
 * become more than one request, every response must be valid HTTP/2, and all memory must be
 * released. */

#include "kv/util/macros.h"
#include "server/api/http/http_conn.h"
#include "tests/unit/support/h2_peer.h"
#include "tests/unit/support/http_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_STEPS_MAX = 100 };

static struct http_fixture fixture;
static size_t requests; /* How many have reached a handler. */

static bool fuzz_count(void *context, struct http_request *request)
{
    (void)context;
    (void)request;
    requests++;
    return true;
}

/* Returns one of the `known` texts, or else a text from the script. */
static struct slice fuzz_pick(struct reader *script, const char *const *known, size_t count)
{
    const size_t choice = reader_u8(script) % (count + 1);

    return choice < count ? slice_from_text(known[choice]) : peer_script_text(script);
}

static void fuzz_request(struct h2_peer *peer, struct reader *script)
{
    static const char *const methods[] = {"GET", "PUT", "HEAD", "DELETE", "OPTIONS"};
    static const char *const paths[] = {"/v1/kv/a", "/v1/kv/large?raw", "/v1/kv/b?index=99999999",
                                        "/v1/snapshot", "/v1//kv/"};
    static const char *const names[] = {
        "content-length",    "expect",     "host", "accept-encoding",
        "transfer-encoding", "connection", "te"};
    static const char *const values[] = {"0",    "5",       "20000", "100-continue",
                                         "gzip", "chunked", "close"};
    const uint8_t shape = reader_u8(script);
    struct h2_header headers[8] = {{SLICE_LITERAL(":scheme"), SLICE_LITERAL("https")},
                                   {SLICE_LITERAL(":authority"), SLICE_LITERAL("x")}};
    size_t count = (shape & 8) == 0 ? 2 : 1;

    headers[count].name = SLICE_LITERAL(":method");
    headers[count++].value = fuzz_pick(script, methods, ARRAY_COUNT(methods));
    headers[count].name = SLICE_LITERAL(":path");
    headers[count++].value = fuzz_pick(script, paths, ARRAY_COUNT(paths));
    for (unsigned more = shape % 4; more > 0; more--) {
        headers[count].name = fuzz_pick(script, names, ARRAY_COUNT(names));
        headers[count++].value = fuzz_pick(script, values, ARRAY_COUNT(values));
    }
    peer_request(peer, headers, count, (shape & 4) != 0);
}

static void fuzz_open(struct h2_peer *peer, uint32_t window)
{
    static const char large[3 * H2_QUEUE_BYTES];
    static struct http_client client = {.count =
                                            1}; /* The extra count keeps it from being freed. */

    if (fixture.server.http == NULL) {
        http_fixture_open(&fixture, -1); /* Do not open a listener. */
        fixture.server.http->options.gate = fuzz_count;
        http_fixture_put(&fixture, "large", large, sizeof(large));
    }
    struct http_conn *conn = http_conn_new(fixture.server.http);

    assert(conn != NULL);
    assert(client.count == 1 && client.quotas[HTTP_QUOTA_GENERAL] == 0);
    assert(client.quotas[HTTP_QUOTA_WATCH] == 0);
    peer_open(peer, &fixture.loop, window, &conn->stream, &http_stream_handlers, conn);
    conn->client = &client;
    conn->quota = HTTP_QUOTA_GENERAL;
    client.count++;
    client.quotas[HTTP_QUOTA_GENERAL]++;
    http_h2_take(conn);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct reader script = reader_from(slice_from((const char *)data, size));
    struct h2_peer peer;

    requests = 0;
    fuzz_open(&peer, reader_u8(&script) * 1000U);
    for (unsigned i = 0; i < FUZZ_STEPS_MAX && script.at < script.end; i++) {
        const uint8_t choice = reader_u8(&script) % 4;

        if (choice == 0) {
            fuzz_request(&peer, &script);
        } else if (choice == 1) {
            peer_script_stream(&peer, &script);
        } else {
            peer_step(&peer);
        }
    }
    peer_step(&peer);
    peer_close(&peer);
    while (fixture.server.http->conn_count > 0 || !LIST_EMPTY(&fixture.server.http->h2s)) {
        (void)uv_run(&fixture.loop, UV_RUN_NOWAIT);
    }
    assert(requests <= peer.count);
    assert(watch_table_count(fixture.server.watches) == 0);
    /* This reference avoids an unused-function warning. All inputs share the fixture, so it is
     * never closed. */
    (void)http_fixture_close;
    return 0;
}
