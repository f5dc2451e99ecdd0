/* Tests the responses that equal blocking queries share, and the order in which queries are served.
 * The tests use a listing of their own, whose reads they count and can keep from finishing. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#define HTTP_FIXTURE_AGENT
#include "kv/kv.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_read.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

enum { CROWD = 8, MIB = 1024 * 1024 };

#define SECRET "22222222-2222-4222-8222-222222222222"
#define TOKEN "X-Consul-Token: " SECRET "\r\n"
#define PATRONI "User-Agent: Patroni/4\r\n"

static struct {
    bool stalls;    /* No read finishes while this is set. */
    size_t padding; /* Number of bytes before the value. */
    unsigned reads; /* Number of finished reads. */
    char order[64]; /* The first letter of each finished read's path, after the route. */
} listing;

/* Lists the padding, and then the value of the key "k". */
static void test_chunk(struct http_request *request, struct store_txn *txn,
                       struct http_chunk *chunk)
{
    struct kv_entry entry;

    assert_true(kv_find(txn, SLICE_LITERAL("k"), &entry));
    chunk->index = entry.modify_index;
    chunk->indexed = true;
    if (listing.stalls) {
        return;
    }
    if (chunk->offset < listing.padding) {
        memset(buffer_reserve(chunk->out, MIB), ' ', MIB);
        chunk->out->size += MIB;
        chunk->offset += MIB;
        return;
    }
    buffer_append_slice(chunk->out, entry.value);
    assert_true(listing.reads < sizeof(listing.order) - 1);
    listing.order[listing.reads++] = request->rest.data[0];
    chunk->done = true;
}

static void test_handle(struct http_request *request)
{
    const struct http_read_spec spec = {
        .flags = HTTP_READ_INDEX_HEADERS | HTTP_READ_SHARED,
        .watches = {{.topic = STORE_TOPIC_KV, .key = SLICE_LITERAL("k")}},
        .watch_count = 1,
        .chunk = test_chunk,
    };

    http_read_start(request, &spec);
}

const struct http_route fake_routes_agent[] = {
    {"/v1/test/", HTTP_METHOD_GET, "OPTIONS,GET", RESOURCE_KEY, .handler = test_handle},
    {.path = NULL},
};

static void put(struct http_fixture *fixture, const char *key, const char *value)
{
    http_fixture_put(fixture, key, value, strlen(value));
}

/* Gives the key "k" the index 2. A small send buffer makes an unread response stall. */
static int listing_setup(void **state)
{
    const int rc = setup(state);
    struct http_fixture *fixture = *state;
    uv_handle_t *listener = (uv_handle_t *)&fixture->server.http->listeners[0].uv;

    assert_int_equal(uv_send_buffer_size(listener, &(int){256 * 1024}), 0);
    memset(&listing, 0, sizeof(listing));
    put(fixture, "k", "<old>");
    return rc;
}

/* Returns true if no work is queued, apart from the steps of long listings. */
static bool only_listings_run(const struct http_server *http)
{
    for (enum http_work work = 0; work < HTTP_WORK_CLASSES; work++) {
        if (work != HTTP_WORK_FIRST_CHUNK && work != HTTP_WORK_CHUNK &&
            !TAILQ_EMPTY(&http->queues[work])) {
            return false;
        }
    }
    return true;
}

/* Sends a query, and returns the server's connection once it has done all that it can for it. */
static struct http_conn *query_from(struct http_fixture *fixture, struct client *client,
                                    const char *from, const char *target, const char *headers)
{
    const struct http_server *http = fixture->server.http;
    char request[256];

    (void)snprintf(request, sizeof(request), "GET /v1/%s HTTP/1.1\r\nHost: x\r\n%s\r\n", target,
                   headers);
    client_open_from(fixture, client, from);
    step_until(fixture, http->conns != NULL && http->conns->private.route == NULL);
    client_send(fixture, client, request);
    step_until(fixture, http->conns->private.route != NULL && only_listings_run(http) &&
                            http_chunks_next(fixture->server.http) == NULL);
    return http->conns;
}

static struct http_conn *query(struct http_fixture *fixture, struct client *client,
                               const char *target)
{
    return query_from(fixture, client, "127.0.0.1", target, "");
}

static void query_all(struct http_fixture *fixture, struct client *clients, size_t count,
                      const char *target)
{
    for (size_t i = 0; i < count; i++) {
        (void)query(fixture, &clients[i], target);
    }
}

static void expect_all(struct http_fixture *fixture, struct client *clients, size_t count,
                       const char *text)
{
    for (size_t i = 0; i < count; i++) {
        client_expect(fixture, &clients[i], text, 1);
        client_close(&clients[i]);
    }
}

/* Gives a queued query its turn, without running the event loop. */
static void run_queued(struct http_conn *conn)
{
    void (*const resume)(struct http_conn *conn) = conn->resume;

    assert_non_null(resume);
    http_defer_cancel(conn);
    resume(conn);
}

static void woken_queries_share_one_read_despite_other_writes(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[CROWD];

    query_all(fixture, clients, CROWD, "test/a?index=2");
    listing.reads = 0;
    put(fixture, "k", "<new>");
    for (struct http_conn *conn = fixture->server.http->conns; conn != NULL; conn = conn->next) {
        run_queued(conn);
        put(fixture, "other", "1");
    }
    assert_int_equal(listing.reads, 1);
    expect_all(fixture, clients, CROWD, "<new>");
    step_until(fixture, fixture->server.http->sharing.by_key.count == 0);
}

static void an_unknown_parameter_disables_sharing(void **state)
{
    struct client clients[CROWD];

    query_all(*state, clients, CROWD, "test/a?index=1&unknown");
    expect_all(*state, clients, CROWD, "<old>");
    assert_int_equal(listing.reads, CROWD);
}

static void a_query_does_not_use_a_read_from_before_an_earlier_write(void **state)
{
    struct client early[2], late[CROWD];

    listing.stalls = true;
    query_all(*state, early, 2, "test/a?index=1");
    put(*state, "k", "<new>");
    query_all(*state, late, CROWD, "test/a?index=1");
    listing.stalls = false;
    expect_all(*state, late, CROWD, "<new>");
    expect_all(*state, early, 2, "200 OK");
    assert_int_equal(listing.reads, 2);
}

static void a_query_does_not_park_on_an_outdated_index(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[3];

    listing.stalls = true;
    struct http_conn *first = query(fixture, &clients[0], "test/a?index=1");
    const struct http_conn *second = query(fixture, &clients[1], "test/a?index=1");

    /* The second read begins after this query has arrived, and the key changes during it. */
    (void)query(fixture, &clients[2], "test/a?index=2");
    http_conn_close(first);
    step_until(fixture, second->private.chunks != NULL && second->private.chunks->txn_open);
    put(fixture, "k", "<new>");
    listing.stalls = false;
    expect_all(fixture, &clients[2], 1, "<new>");
    expect_all(fixture, &clients[1], 1, "<old>");
    client_close(&clients[0]);
}

static void a_response_does_not_outlast_a_replaced_state(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[2];

    (void)query(fixture, &clients[0], "test/a?index=1");
    watch_table_wake_all(fixture->server.watches);
    (void)query(fixture, &clients[1], "test/a?index=1");
    expect_all(fixture, clients, 2, "<old>");
    assert_int_equal(listing.reads, 2);
}

static void all_equal_queries_with_an_index_from_before_a_restore_return(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[CROWD];

    query_all(fixture, clients, CROWD, "test/a?index=3");
    put(fixture, "other", "1");
    put(fixture, "other", "2");
    watch_table_wake_all(fixture->server.watches);
    expect_all(fixture, clients, CROWD, "<old>");
}

static void clients_that_disconnect_or_stall_hold_up_no_other(void **state)
{
    struct client gone[2], stalled, others[2];

    listing.stalls = true;
    listing.padding = 3 * MIB;
    struct http_conn *reader = query(*state, &gone[0], "test/a?index=1");
    struct http_conn *waiter = query(*state, &gone[1], "test/a?index=1");

    (void)query(*state, &stalled, "test/a?index=1");
    query_all(*state, others, 2, "test/a?index=1");
    http_conn_close(waiter);
    http_conn_close(reader);
    step_until(*state, only_listings_run(((struct http_fixture *)*state)->server.http));
    listing.stalls = false;
    expect_all(*state, others, 2, "<old>");
    assert_int_equal(listing.reads, 1);
    client_close(&gone[0]);
    client_close(&gone[1]);
    client_close(&stalled);
}

static void queries_are_served_singly_at_the_limit_on_memory(void **state)
{
    enum { PAIRS = 5 };
    struct http_fixture *fixture = *state;
    struct client pairs[PAIRS][2];
    size_t others = 0;

    /* One client of each pair never reads, so its response stays in memory. */
    listing.padding = 7 * MIB;
    for (int i = 0; i < PAIRS; i++) {
        char target[32];

        (void)snprintf(target, sizeof(target), "test/%d?index=1", i);
        budget_pool_set(BUDGET_SHARED, &others,
                        i < PAIRS - 1 ? 0 : BUDGET_SHARED_BYTES_MAX - 4 * MIB);
        listing.stalls = true;
        query_all(fixture, pairs[i], 2, target);
        listing.stalls = false;
        client_expect(fixture, &pairs[i][0], "<old>", 1);
        assert_in_range(pairs[i][0].size, listing.padding, listing.padding + 4096);
        assert_false(budget_pool_is_full(BUDGET_SHARED, 0));
        struct http_conn *stalled = fixture->server.http->conns;

        step_until(fixture, stalled->state == HTTP_CONN_WRITE);
        /* A long listing is streamed unless it is shared. */
        assert_int_equal(stalled->private.chunks != NULL, i == PAIRS - 1);
        for (; stalled != NULL; stalled = stalled->next) {
            http_conn_set_deadline(stalled, UINT64_MAX);
        }
    }
    budget_pool_set(BUDGET_SHARED, &others, 0);
    for (int i = 0; i < PAIRS; i++) {
        client_close(&pairs[i][0]);
        client_close(&pairs[i][1]);
    }
    step_until(fixture, budget_client_bytes() == 0);
}

/* Sends a query as if an agent that has the body `base_id` had relayed it, and changes the key.
 * Returns the delta of the response. */
static struct http_delta delta_with(struct http_fixture *fixture, const char *headers,
                                    unsigned path, uint64_t base_id, const char *value)
{
    struct http_delta delta;
    struct client client;
    char target[32];

    listing.reads = 0;
    listing.stalls = true;
    (void)snprintf(target, sizeof(target), "test/%u?index=1", path);
    put(fixture, "k", value);
    struct http_conn *conn = query_from(fixture, &client, "127.0.0.1", target, headers);

    conn->private.takes_delta = true;
    conn->private.base_id = base_id;
    listing.stalls = false;
    client_expect(fixture, &client, "\r\n\r\n", 1);
    assert_true(http_delta_parse(
        http_head_value(slice_from(client.data, client.size), HTTP_DELTA_HEADER), &delta));
    client_close(&client);
    assert_in_range(fixture->server.http->sharing.kept.bytes, 1, HTTP_KEPT_BYTES_MAX);
    return delta;
}

static struct http_delta delta_after_change(struct http_fixture *fixture, unsigned path,
                                            uint64_t base_id, const char *value)
{
    return delta_with(fixture, "", path, base_id, value);
}

/* The lengths in a delta would reveal something about a body that the token may not read. */
static void the_body_of_another_token_is_no_base(void **state)
{
    static char value[400 * 1000];
    struct http_fixture *fixture = *state;

    memset(value, 'a', sizeof(value) - 1);
    http_fixture_deny(fixture, SECRET);
    fixture->config.acl.allow = true; /* The anonymous token may run the same query. */
    const uint64_t secret = delta_with(*state, TOKEN, 0, 0, value).id;

    value[1000]++;
    assert_int_equal(delta_with(*state, TOKEN, 0, secret, value).prefix, 1000);
    const struct http_delta delta = delta_with(*state, "", 0, secret, value);

    assert_int_equal(delta.prefix + delta.suffix, 0);
    assert_int_equal(delta.size, sizeof(value) - 1);
    /* It does get a delta from a body that it has received itself. */
    value[2000]++;
    assert_int_equal(delta_with(*state, "", 0, delta.id, value).prefix, 2000);
}

static void a_base_must_be_a_recent_body_of_the_same_query(void **state)
{
    enum { SIZE = 400 * 1000 };
    static char value[SIZE + 1];

    memset(value, 'a', SIZE);
    const uint64_t first = delta_after_change(*state, 0, 0, value).id;

    /* An equal body keeps its ID, so it displaces no version. */
    for (int i = 0; i < 10; i++) {
        assert_int_equal(delta_after_change(*state, 0, first, value).id, first);
    }
    value[1000] = 'b';
    struct http_delta delta = delta_after_change(*state, 0, first, value);

    assert_int_equal(delta.prefix, 1000);
    assert_int_equal(delta.suffix, SIZE - 1001);
    assert_int_equal(delta_after_change(*state, 1, first, value).prefix, 0);
    for (int i = 0; i < 10; i++) {
        value[1000]++;
        delta = delta_after_change(*state, 0, delta.id, value);
        assert_int_equal(delta.prefix, 1000);
    }
    assert_int_equal(delta_after_change(*state, 0, first, value).prefix, 0);
    for (unsigned path = 2; path < 3 + HTTP_KEPT_BYTES_MAX / SIZE; path++) {
        (void)delta_after_change(*state, path, 0, value);
    }
    assert_int_equal(delta_after_change(*state, 0, delta.id, value).prefix, 0);
}

static void a_held_read_never_gets_the_response_of_one_that_was_not_held(void **state)
{
    static uint64_t hold_ms;
    struct http_fixture *fixture = *state;
    struct http_conn *conns[3];
    struct client clients[3];

    fixture->consensus.read_hold_ms = &hold_ms;
    put(fixture, "service/leader", "<first>");
    for (size_t i = 0; i < 3; i++) {
        conns[i] = query(fixture, &clients[i], "kv/service/leader?raw&index=3");
    }
    put(fixture, "service/leader", "<free>");
    run_queued(conns[0]);
    hold_ms = 60000;
    run_queued(conns[1]);
    assert_int_equal(conns[1]->private.phase, HTTP_PHASE_PARKED);
    /* The third query gets its turn only after the reason for holding it has ended. */
    put(fixture, "service/leader", "<second>");
    hold_ms = 0;
    run_queued(conns[2]);
    expect_all(fixture, clients, 1, "<free>");
    expect_all(fixture, clients + 1, 2, "<second>");
}

static void the_peers_alternate(void **state)
{
    struct client clients[7];

    query_all(*state, clients, 4, "test/a?index=2&unknown");
    (void)query_from(*state, &clients[4], "127.0.0.2", "test/b1?index=2", "");
    (void)query_from(*state, &clients[5], "127.0.0.2", "test/b2?index=2", "");
    /* Patroni's header has no effect on this path. */
    (void)query_from(*state, &clients[6], "127.0.0.1", "test/p?index=2", PATRONI);
    memset(&listing, 0, sizeof(listing));
    put(*state, "k", "<new>");
    expect_all(*state, clients, 7, "<new>");
    assert_string_equal(listing.order, "ababaap");
}

/* Stores `count` values below `prefix`. Each of them fills a chunk of a listing. */
static void put_large(struct http_fixture *fixture, const char *prefix, int count)
{
    static char value[HTTP_CHUNK_BYTES];

    for (int i = 0; i < count; i++) {
        char key[32];

        (void)snprintf(key, sizeof(key), "%s%d", prefix, i);
        http_fixture_put(fixture, key, value, sizeof(value));
    }
}

/* Queues an ordinary listing for a snapshot, and then one with `headers`. Returns true if the
 * second overtakes the first. Both must be too long for the time that they get in their turn. */
static bool stream_overtakes(struct http_fixture *fixture, const char *target, const char *headers)
{
    struct http_server *http = fixture->server.http;
    struct client clients[2];

    http->stream_snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX + HTTP_CHUNKS_SNAPSHOTS_EXTRA;
    const struct http_conn *first = query_from(fixture, &clients[0], "127.0.0.1", target, TOKEN);
    const struct http_conn *second = query_from(fixture, &clients[1], "127.0.0.1", target, headers);

    /* The scheduler stops while no snapshot is free. The server starts it when it closes a
     * snapshot. These snapshots are only pretended, so the test must start it. */
    step_until(fixture, !uv_is_active((uv_handle_t *)&http->idle));
    http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_EXTRA;
    const struct http_chunks *extra = http_chunks_next(http);

    http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_MAX;
    http_scheduler_start(http);
    assert_int_equal(first->private.phase, HTTP_PHASE_STREAM);
    assert_int_equal(second->private.phase, HTTP_PHASE_STREAM);
    const bool overtakes = http_chunks_next(http) == second->private.chunks;

    assert_ptr_equal(extra, overtakes ? second->private.chunks : NULL);
    expect_all(fixture, clients, 2, "200 OK");
    step_until(fixture, http->conns == NULL);
    return overtakes;
}

static void only_a_token_gives_priority_in_scans_and_streams(void **state)
{
    put_large(*state, "short/", 2);
    put_large(*state, "long/", HTTP_WHOLE_BYTES_MAX / HTTP_CHUNK_BYTES);
    assert_false(stream_overtakes(*state, "kv/short/?recurse", PATRONI TOKEN));
    http_fixture_deny(*state, SECRET);
    assert_false(stream_overtakes(*state, "kv/short/?recurse", TOKEN));
    assert_true(stream_overtakes(*state, "kv/long/?recurse", PATRONI TOKEN));
}

static void only_a_token_gives_priority_to_a_blocking_query(void **state)
{
    struct client clients[2];
    const struct http_conn *conn =
        query_from(*state, &clients[0], "127.0.0.1", "kv/k?raw&index=2", PATRONI TOKEN);

    put(*state, "k", "<new>");
    assert_int_equal(conn->work, HTTP_WORK_WATCH);
    expect_all(*state, clients, 1, "<new>");

    http_fixture_deny(*state, SECRET);
    conn = query_from(*state, &clients[1], "127.0.0.1", "kv/k?raw&index=3", PATRONI TOKEN);
    put(*state, "k", "<last>");
    assert_int_equal(conn->work, HTTP_WORK_PATRONI);
    expect_all(*state, clients + 1, 1, "<last>");
}

static void a_query_does_not_wait_for_the_backlog_of_the_host_that_reads(void **state)
{
    struct http_server *http = ((struct http_fixture *)*state)->server.http;
    struct client clients[4];

    listing.stalls = true;
    (void)query(*state, &clients[0], "test/a?index=1");
    http->stream_snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX;
    (void)query(*state, &clients[1], "test/b?index=1");
    const struct http_conn *reader = query(*state, &clients[2], "test/c?index=1");

    (void)query_from(*state, &clients[3], "127.0.0.2", "test/c?index=1", "");
    http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_MAX;
    assert_ptr_equal(http_chunks_next(http), reader->private.chunks);
    listing.stalls = false;
    expect_all(*state, clients, 4, "<old>");
}

static void a_server_may_stop_while_queries_wait_for_a_read(void **state)
{
    struct client clients[CROWD];

    listing.stalls = true;
    query_all(*state, clients, CROWD, "test/a?index=1");
    for (size_t i = 0; i < CROWD; i++) {
        client_close(&clients[i]);
    }
}

static struct {
    const struct http_conn *conns[64];
    size_t count;
} resumed;

static void note_resumed(struct http_conn *conn)
{
    resumed.conns[resumed.count++] = conn;
}

static void a_tokens_only_request_passes_a_flood_from_its_host(void **state)
{
    static const struct permissions tokens[] = {{.accessor = {"flood", 5}},
                                                {.accessor = {"other", 5}}};
    static struct http_conn conns[ARRAY_COUNT(resumed.conns)];
    struct http_server *http = ((struct http_fixture *)*state)->server.http;

    for (unsigned round = 0, seed = 1; round < 100; round++) {
        const size_t other = (size_t)rand_r(&seed) % ARRAY_COUNT(conns);
        struct http_client host = {0};

        resumed.count = 0;
        for (size_t i = 0; i < ARRAY_COUNT(conns); i++) {
            conns[i] = (struct http_conn){.http = http, .client = &host};
            conns[i].request.caller.permissions = &tokens[i == other];
            http_enqueue_as(&conns[i], round % 2 == 0 ? HTTP_WORK_PATRONI : HTTP_WORK_HANDLER,
                            note_resumed);
        }
        step_until(*state, http->queued_count == 0);
        assert_int_equal(resumed.count, ARRAY_COUNT(conns));
        assert_ptr_equal(resumed.conns[other == 0 ? 1 : 0], &conns[other]);
    }
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, listing_setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(woken_queries_share_one_read_despite_other_writes),
        TEST(an_unknown_parameter_disables_sharing),
        TEST(a_query_does_not_use_a_read_from_before_an_earlier_write),
        TEST(a_query_does_not_park_on_an_outdated_index),
        TEST(a_response_does_not_outlast_a_replaced_state),
        TEST(all_equal_queries_with_an_index_from_before_a_restore_return),
        TEST(clients_that_disconnect_or_stall_hold_up_no_other),
        TEST(queries_are_served_singly_at_the_limit_on_memory),
        TEST(the_body_of_another_token_is_no_base),
        TEST(a_base_must_be_a_recent_body_of_the_same_query),
        TEST(a_held_read_never_gets_the_response_of_one_that_was_not_held),
        TEST(the_peers_alternate),
        TEST(a_tokens_only_request_passes_a_flood_from_its_host),
        TEST(only_a_token_gives_priority_in_scans_and_streams),
        TEST(only_a_token_gives_priority_to_a_blocking_query),
        TEST(a_query_does_not_wait_for_the_backlog_of_the_host_that_reads),
        TEST(a_server_may_stop_while_queries_wait_for_a_read),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
