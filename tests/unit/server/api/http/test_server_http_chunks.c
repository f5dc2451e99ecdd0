/* Tests long KV listings, which the server sends while it is still reading them from the store.
 * Each response must be complete and come from one store snapshot. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_read.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/long_listing.h"
#include "tests/unit/support/unit.h"

enum {
    /* number of deleted keys: more tombstones than the server scans in one step */
    DELETED_COUNT = 20000,
};

static void delete_key(struct http_fixture *fixture, const char *key)
{
    const struct uuid none = {0};
    struct buffer command = {0};
    struct command_result result;

    command_encode_kv(&command, COMMAND_KV_DELETE, slice_from_text(key), SLICE_EMPTY, 0, 0, &none);
    fake_apply(&fixture->consensus, &command, &result);
    buffer_deinit(&command);
}

/* Discards the data received so far. */
static void client_forget(struct client *client)
{
    client->size = 0;
    client->data[0] = '\0';
}

static void a_long_listing_is_sent_in_chunks_and_whole(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    client_open(fixture, &client);
    client_send(fixture, &client, list_request);
    expect_chunks(fixture, &client, &body);
    assert_long_listing(body.data, LONG_COUNT);
    assert_int_equal(count_text(&client, "Transfer-Encoding: chunked\r\n"), 1);
    assert_int_equal(count_text(&client, "Content-Length"), 0);
    assert_int_equal(count_text(&client, "Content-Type: application/json\r\n"), 1);
    assert_int_equal(client_index(&client), fixture->consensus.index);
    assert_int_equal(fixture->server.http->stream_snapshots, 0);
    client_forget(&client);
    /* The connection is still usable. */
    client_send(fixture, &client, "GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "Consul Agent", 1);
    client_close(&client);
    buffer_deinit(&body);
}

static void a_long_listing_includes_deletions_in_its_index(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    http_fixture_put_text(fixture, "long/gone", "1");
    delete_key(fixture, "long/gone");
    const uint64_t deleted = fixture->consensus.index;
    http_fixture_put_text(fixture, "elsewhere", "1");
    client_open(fixture, &client);
    client_send(fixture, &client, list_request);
    expect_chunks(fixture, &client, &body);
    assert_int_equal(client_index(&client), deleted);
    client_close(&client);
    buffer_deinit(&body);
}

static void a_client_of_http_1_0_gets_a_long_listing_without_chunks(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/kv/long/?recurse HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "Transfer-Encoding"), 0);
    assert_int_equal(count_text(&client, "Connection: close\r\n"), 1);
    assert_long_listing(strstr(client.data, "\r\n\r\n") + 4, LONG_COUNT);
    client_close(&client);
}

static void folded_names_are_listed_once_across_chunks(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;
    char key[32];

    fake_begin(&fixture->consensus);
    for (int i = 0; i < LONG_COUNT * 2; i++) {
        (void)snprintf(key, sizeof(key), "fold/%d/%05d", i / LONG_COUNT, i);
        http_fixture_put_text(fixture, key, "");
    }
    fake_commit(&fixture->consensus);
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/fold/?keys&separator=/ HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "[\"fold/0/\",\"fold/1/\"]", 1);
    assert_int_equal(client_index(&client), fixture->consensus.index);
    client_close(&client);
}

static void chunks_that_fold_into_the_previous_name_do_not_end_the_listing(void **state)
{
    enum { NAMES = 2200, NAME_BYTES = 600, FOLDED = 3 * 2048 };
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;
    char key[NAME_BYTES + 1];

    memset(key, 'k', sizeof(key));
    fake_begin(&fixture->consensus);
    for (int i = 0; i < NAMES; i++) { /* enough names for a chunked response */
        (void)snprintf(key + NAME_BYTES - 8, 9, "%08d", i);
        http_fixture_put_text(fixture, key, "");
    }
    for (int i = 0; i < FOLDED; i++) {
        (void)snprintf(key, sizeof(key), "l/%08d", i);
        http_fixture_put_text(fixture, key, "");
    }
    http_fixture_put_text(fixture, "m", "");
    fake_commit(&fixture->consensus);
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/?keys&separator=/ HTTP/1.1\r\nHost: x\r\n\r\n");
    expect_chunks(fixture, &client, &body);
    assert_non_null(strstr(body.data, ",\"l/\",\"m\"]"));
    client_close(&client);
    buffer_deinit(&body);
}

static void names_of_a_long_listing_are_whole(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    put_many(fixture, LONG_COUNT, 1);
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/?keys HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "\"long/02999/x\"]", 1);
    assert_int_equal(count_text(&client, "\"long/"), LONG_COUNT);
    client_close(&client);
}

static void overlong_keys_survive_a_chunk_boundary(void **state)
{
    enum { KEY_BYTES = 700 };
    struct http_fixture *fixture = *state;
    struct client client;
    char key[KEY_BYTES + 16];

    memset(key, 'k', KEY_BYTES);
    fake_begin(&fixture->consensus);
    for (int i = 0; i < 2048 + 2; i++) {
        (void)snprintf(key + KEY_BYTES, 16, "%05d", i);
        http_fixture_put_text(fixture, key, "");
    }
    fake_commit(&fixture->consensus);
    client_open(fixture, &client);
    client_send(fixture, &client, "GET /v1/kv/kkk?keys&pretty HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &client, "kkk02049\"\n]", 1);
    assert_int_equal(count_text(&client, "    \"kkk"), 2048 + 2);
    client_close(&client);
}

static void a_blocking_listing_sleeps_and_sees_what_changes_while_it_is_read(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;
    char request[160];

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    (void)snprintf(request, sizeof(request),
                   "GET /v1/kv/long/?recurse&index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n",
                   (unsigned long long)fixture->consensus.index);
    client_open(fixture, &client);
    client_send(fixture, &client, request);
    step_until(fixture, fixture->server.http->conns != NULL &&
                            fixture->server.http->conns->private.phase == HTTP_PHASE_PARKED);
    const struct http_conn *conn = fixture->server.http->conns;

    assert_int_equal(fixture->server.http->stream_snapshots, 0);
    http_fixture_put_text(fixture, "elsewhere", "1");
    assert_int_equal(conn->private.phase, HTTP_PHASE_PARKED);
    http_fixture_put_text(fixture, "long/00000/x", "changed");
    expect_chunks(fixture, &client, &body);
    assert_int_equal(client_index(&client), fixture->consensus.index);

    /* Repeat the blocking query, but this time change a key while the server is already reading the
     * listing from a store snapshot. The query must notice the change instead of going to sleep. */
    client_forget(&client);
    (void)snprintf(request, sizeof(request),
                   "GET /v1/kv/long/?recurse&index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n",
                   (unsigned long long)fixture->consensus.index);
    client_send(fixture, &client, request);
    step_until(fixture, !TAILQ_EMPTY(&fixture->server.http->streams_queued));
    http_chunks_admit(fixture->server.http);
    assert_int_equal(fixture->server.http->stream_snapshots, 1);
    http_fixture_put_text(fixture, "long/00001/x", "changed");
    /* An earlier wait for a snapshot does not count against the next one. */
    fixture->server.http->conns->private.starved_ms = 1;
    fixture->server.http->stream_snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX;
    step_until(fixture, conn->private.starved_ms != 1);
    fixture->server.http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_MAX;
    http_scheduler_start(fixture->server.http);
    expect_chunks(fixture, &client, &body);
    assert_int_equal(client_index(&client), fixture->consensus.index);
    assert_long_listing(body.data, LONG_COUNT);
    client_close(&client);
    buffer_deinit(&body);
}

/* A listing scans the tombstones (records of deleted keys) under its prefix to compute its index,
 * and must spread that work over several event loop iterations. Regression test: it scanned all of
 * them in one iteration, however many there were. */
static void many_tombstones_are_scanned_in_chunks(void **state)
{
    static const struct {
        const char *target, *start, *end;
    } cases[] = {
        {"/v1/kv/long/?recurse", "HTTP/1.1 404 ", "\r\n\r\n"},
        {"/v1/kv/long/?keys", "HTTP/1.1 404 ", "\r\n\r\n"},
        {"/v1/kv/lon?keys&separator=/", "HTTP/1.1 200 ", "\r\n\r\n[\"lonely\"]"},
        {"/v1/kv/lon?recurse", "HTTP/1.1 200 ", "}]"},
    };
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct buffer command = {0};
    struct command_result result;
    struct client client;
    char request[128];

    http_fixture_put_text(fixture, "lonely", "1");
    put_many(fixture, DELETED_COUNT, 1);
    command_encode_kv(&command, COMMAND_KV_DELETE_PREFIX, SLICE_LITERAL("long/"), SLICE_EMPTY, 0, 0,
                      NULL);
    fake_apply(&fixture->consensus, &command, &result);
    buffer_deinit(&command);
    const uint64_t deleted = fixture->consensus.index;

    http_fixture_put_text(fixture, "elsewhere", "1");
    client_open(fixture, &client);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        (void)snprintf(request, sizeof(request), "GET %s HTTP/1.1\r\nHost: x\r\n\r\n",
                       cases[i].target);
        client_send(fixture, &client, request);
        step_until(fixture, !TAILQ_EMPTY(&http->streams_queued));
        client_expect(fixture, &client, cases[i].start, 1);
        client_expect(fixture, &client, cases[i].end, 1);
        assert_int_equal(client_index(&client), deleted);
        client_forget(&client);
    }

    /* A blocking query starts to wait after it has scanned the tombstones, and the next change
     * wakes it. */
    (void)snprintf(request, sizeof(request),
                   "GET /v1/kv/long/?recurse&index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n",
                   (unsigned long long)deleted);
    client_send(fixture, &client, request);
    step_until(fixture, http->conns->private.phase == HTTP_PHASE_PARKED);
    http_fixture_put_text(fixture, "long/new", "1");
    client_expect(fixture, &client, "HTTP/1.1 200 ", 1);
    client_expect(fixture, &client, "}]", 1);
    assert_int_equal(client_index(&client), fixture->consensus.index);
    client_close(&client);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, small_setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_long_listing_is_sent_in_chunks_and_whole),
        TEST(a_long_listing_includes_deletions_in_its_index),
        TEST(a_client_of_http_1_0_gets_a_long_listing_without_chunks),
        TEST(folded_names_are_listed_once_across_chunks),
        TEST(chunks_that_fold_into_the_previous_name_do_not_end_the_listing),
        TEST(names_of_a_long_listing_are_whole),
        TEST(overlong_keys_survive_a_chunk_boundary),
        TEST(a_blocking_listing_sleeps_and_sees_what_changes_while_it_is_read),
        TEST(many_tombstones_are_scanned_in_chunks),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
