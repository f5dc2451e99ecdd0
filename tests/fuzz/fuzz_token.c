/* Fuzzes ACL tokens in the query string and in both token headers. A fuzzed token must never
 * authorize a write. An authorized client then sends the same bytes as the body of a token, policy
 * or role. */

#include "tests/unit/support/http_fixture.h"

#include "server/api/http/http_conn.h"
#include "server/base/random.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct http_fixture fixture;
static char secret[UUID_TEXT_BYTES + 1];

/* Sends the request and frees it. */
static void fuzz_send(struct buffer *request)
{
    struct http_conn *conn = http_conn_new(fixture.server.http);

    http_conn_feed(conn, buffer_slice(request));
    for (int i = 0; i < 4; i++) {
        (void)uv_run(&fixture.loop, UV_RUN_NOWAIT);
    }
    http_conn_discard(conn);
    buffer_deinit(request);
}

static bool fuzz_was_written(void)
{
    struct store_txn txn;
    struct kv_entry entry;

    store_read_begin(fixture.server.store, &txn);
    const bool written = kv_find(&txn, SLICE_LITERAL("a"), &entry);

    const int rc = store_read_end(&txn);

    assert(rc == STORE_OK);
    return written;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const char *const positions[][2] = {{"?token=", " HTTP/1.1"},
                                               {" HTTP/1.1\r\nX-Consul-Token: ", ""},
                                               {" HTTP/1.1\r\nAuthorization: ", ""}};
    static const char *const kinds[] = {"token", "policy", "role"};
    struct buffer request = {0};

    if (fixture.server.http == NULL) {
        const struct uuid drawn = random_uuid();

        uuid_format(&drawn, secret);
        log_level_set(LOG_ERROR + 1);
        http_fixture_open(&fixture, -1);
        http_fixture_deny(&fixture, secret);
    }
    /* Use the input as the token of a KV write, in each of the three places, and check that the
     * write is denied. Skip inputs that contain a dash, as every valid secret does. Such an input
     * could be a real secret, which the fuzzer may learn from comparisons or from a token that it
     * created itself. */
    for (size_t i = 0; i < 3 && memchr(data, '-', size) == NULL; i++) {
        buffer_printf(&request, "PUT /v1/kv/a%s", positions[i][0]);
        buffer_append(&request, data, size);
        buffer_printf(&request, "%s\r\nHost: x\r\n\r\n", positions[i][1]);
        fuzz_send(&request);
        assert(!fuzz_was_written());
    }
    buffer_printf(&request,
                  "PUT /v1/acl/%s?token=%s HTTP/1.1\r\nHost: x\r\nContent-Length: %zu\r\n\r\n",
                  kinds[size % 3], secret, size);
    buffer_append(&request, data, size);
    fuzz_send(&request);
    /* This reference avoids an unused-function warning. All inputs share the fixture, so it is
     * never closed. */
    (void)http_fixture_close;
    return 0;
}
