/* Tests clients that read long KV listings slowly or not at all, and many listings at once. No
 * client may consume unbounded time, memory or store snapshots. */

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
    /* Number and size of the values in a listing that is larger, once encoded, than the server will
     * buffer for a client that does not read. */
    HUGE_COUNT = 140,
    HUGE_VALUE_BYTES = 512 * 1024,
};

static void on_no_tick(uv_timer_t *timer)
{
    (void)timer;
}

/* Disables the timer that detects clients that have stopped reading. A listing for such a client
 * then releases its store snapshot only when the test calls http_chunks_tick(), even on a slow
 * machine. Call this before the first listing. */
static void stop_ticks(struct http_fixture *fixture)
{
    (void)uv_timer_start(&fixture->server.http->stream_timer, on_no_tick, 3600 * 1000, 0);
}

static struct http_conn *run_until_stalled(struct http_fixture *fixture)
{
    for (int i = 0; i < CLIENT_WAIT_MS_MAX * 2; i++) {
        struct http_conn *conn = fixture->server.http->conns;

        loop_step(fixture);
        if (conn != NULL && conn->state == HTTP_CONN_WRITE) {
            /* Extend the connection's write timeout, so that it cannot expire on a slow machine. */
            http_conn_set_deadline(conn, 3600 * 1000);
            return conn;
        }
    }
    fail_msg("the client took everything");
    return NULL;
}

static void stall(struct http_fixture *fixture)
{
    for (int ms = 0; ms <= HTTP_CHUNKS_STALL_MS; ms += HTTP_CHUNKS_TICK_MS) {
        http_chunks_tick(TAILQ_FIRST(&fixture->server.http->streams));
    }
    step_until(fixture, fixture->server.http->stream_snapshots == 0);
}

static void a_slow_reader_releases_its_snapshot_and_gets_the_whole_listing(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    client_open(fixture, &client);
    small_window(&client);
    client_send(fixture, &client, list_request);
    (void)run_until_stalled(fixture);
    assert_int_equal(fixture->server.http->stream_snapshots, 1);
    stall(fixture);
    assert_in_range(budget_client_bytes(), HTTP_WHOLE_BYTES_MAX, BUDGET_PEER_BYTES_MAX);
    http_fixture_put_text(fixture, "long/00000/x", "is not seen");
    expect_chunks(fixture, &client, &body);
    assert_long_listing(body.data, LONG_COUNT * 4);
    assert_int_equal(client_index(&client), fixture->consensus.index - 1);
    step_until(fixture, budget_client_bytes() == 0);
    client_close(&client);
    buffer_deinit(&body);
}

static void a_stalled_reader_is_closed_if_too_much_remains(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct client client;

    put_many(fixture, HUGE_COUNT, HUGE_VALUE_BYTES);
    stop_ticks(fixture);
    http->options.limits.write_ms = 3600 * 1000; /* This rules out an eviction. */
    client_open(fixture, &client);
    small_window(&client);
    client_send(fixture, &client, list_request);
    (void)run_until_stalled(fixture);
    for (int ms = 0; !TAILQ_EMPTY(&http->streams); ms += HTTP_CHUNKS_TICK_MS) {
        assert_true(ms < 2 * HTTP_CHUNKS_STARVED_MS);
        http_chunks_tick_all(http);
        step_until(fixture, http->queued_count == 0);
        assert_true(budget_client_bytes() < BUDGET_PEER_BYTES_MAX - HTTP_READS_SPARE_BYTES);
    }
    client_expect_close(fixture, &client);
    client_close(&client);
    step_until(fixture, budget_client_bytes() == 0);
}

static void a_client_that_disconnects_during_a_listing_leaks_nothing(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    client_open(fixture, &client);
    small_window(&client);
    client_send(fixture, &client, list_request);
    (void)run_until_stalled(fixture);
    client_close(&client);
    step_until(fixture, fixture->server.http->conns == NULL);
    assert_int_equal(fixture->server.http->stream_snapshots, 0);
}

static void read_from(struct client *clients, size_t first, size_t count)
{
    for (size_t i = first; i < count; i++) {
        client_read(&clients[i]);
    }
}

static void listings_queue_for_snapshots_and_all_complete(void **state)
{
    enum { CLIENTS = HTTP_CHUNKS_SNAPSHOTS_MAX + 8 };
    struct http_fixture *fixture = *state;
    struct client clients[CLIENTS];
    struct buffer body = {0}, first = {0};

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    stop_ticks(fixture);
    for (size_t i = 0; i < CLIENTS; i++) {
        client_open(fixture, &clients[i]);
        small_window(&clients[i]);
        client_send(fixture, &clients[i], list_request);
    }
    step_until(fixture, fixture->server.http->stream_snapshots == HTTP_CHUNKS_SNAPSHOTS_MAX);
    /* Extend the connections' timeouts, so that they cannot expire on a slow machine. */
    for (struct http_conn *conn = fixture->server.http->conns; conn != NULL; conn = conn->next) {
        http_conn_set_deadline(conn, 3600 * 1000);
    }
    loop_steps(fixture, 50);
    assert_int_equal(fixture->server.http->stream_snapshots, HTTP_CHUNKS_SNAPSHOTS_MAX);
    for (size_t i = 0; i < CLIENTS; i++) {
        /* Read from all remaining clients, so that none of them times out on a slow machine. */
        step_until(fixture, (read_from(clients, i, CLIENTS), has_end(&clients[i])));
        expect_chunks(fixture, &clients[i], &body);
        if (i == 0) {
            assert_long_listing(body.data, LONG_COUNT);
            buffer_append_slice(&first, buffer_slice(&body));
        }
        assert_true(slice_equal(buffer_slice(&body), buffer_slice(&first)));
        client_close(&clients[i]);
    }
    buffer_deinit(&first);
    buffer_deinit(&body);
}

static void a_stalled_reader_yields_its_snapshot_to_a_waiting_listing(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct client client, other;
    struct buffer body = {0};

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    stop_ticks(fixture);
    client_open(fixture, &client);
    small_window(&client);
    client_send(fixture, &client, list_request);
    struct http_chunks *chunks = run_until_stalled(fixture)->private.chunks;
    assert_non_null(chunks);
    /* At most HTTP_CHUNKS_SNAPSHOTS_MAX listings may hold a store snapshot at once. Pretend that
     * this limit is reached, so that the next listing has to queue. */
    http->stream_snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX - 1;
    client_open(fixture, &other);
    client_send(fixture, &other, list_request);
    step_until(fixture, !TAILQ_EMPTY(&http->streams_queued));
    chunks->sent_bytes = 0;
    http_chunks_tick(chunks);
    assert_true(chunks->copies);
    http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_MAX - 1;
    expect_chunks(fixture, &other, &body);
    assert_long_listing(body.data, LONG_COUNT * 4);
    client_close(&other);
    client_close(&client);
    buffer_deinit(&body);
}

static size_t queued(const struct http_fixture *fixture)
{
    const struct http_chunks *chunks;
    size_t count = 0;

    TAILQ_FOREACH(chunks, &fixture->server.http->streams_queued, entry)
    {
        count++;
    }
    return count;
}

static void run_until_queued(struct http_fixture *fixture, size_t count)
{
    step_until(fixture, queued(fixture) == count);
}

/* Connects `client` from the IP address `from` and requests the long KV listing, but does not read
 * the response. */
static void request_and_stop(struct http_fixture *fixture, struct client *client, const char *from)
{
    client_open_from(fixture, client, from);
    small_window(client);
    client_send(fixture, client, list_request);
}

/* Regression test: one client with a thousand slow connections kept all other clients waiting for a
 * minute. The number of store snapshots for listings is limited. The next free snapshot must go to
 * the client address that holds the fewest. */
static void a_client_with_many_listings_keeps_no_other_waiting(void **state)
{
    enum { SLOW = 6, HOLDERS = 2, OTHERS = HTTP_CHUNKS_SNAPSHOTS_MAX - HOLDERS };
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct client slow[SLOW], other;
    struct buffer body = {0};

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    stop_ticks(fixture);
    for (size_t i = 0; i < HOLDERS; i++) {
        request_and_stop(fixture, &slow[i], "127.0.0.2");
        (void)run_until_stalled(fixture);
    }
    assert_int_equal(http->stream_snapshots, HOLDERS);
    http->stream_snapshots += OTHERS;
    for (size_t i = HOLDERS; i < SLOW; i++) {
        request_and_stop(fixture, &slow[i], "127.0.0.2");
        run_until_queued(fixture, i - HOLDERS + 1);
    }
    request_and_stop(fixture, &other, "127.0.0.3");
    run_until_queued(fixture, SLOW - HOLDERS + 1);
    /* the server's end of the connection from `other`, which is first in the list because it is the
     * newest */
    const struct http_conn *conn = http->conns;
    assert_int_equal(conn->client->stream_snapshots, 0);
    client_close(&slow[0]);
    run_until_queued(fixture, SLOW - HOLDERS);
    assert_int_equal(conn->client->stream_snapshots, 1);
    http->stream_snapshots -= OTHERS;
    expect_chunks(fixture, &other, &body);
    assert_long_listing(body.data, LONG_COUNT * 4);
    for (size_t i = 1; i < SLOW; i++) {
        client_close(&slow[i]);
    }
    client_close(&other);
    buffer_deinit(&body);
}

/* Regression test: a listing read a later snapshot with the permissions that it had when it was
 * queued. The second query waits for the response of the first. */
static void a_queued_listing_is_authorized_again_after_a_change_of_its_token(void **state)
{
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .id = SLICE_LITERAL("11111111-1111-4111-8111-111111111111")};
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct buffer command = {0};
    struct command_result result;
    struct client clients[2];

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    http_fixture_deny(fixture, "secret");
    http->stream_snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX;
    for (size_t i = 0; i < 2; i++) {
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i],
                    "GET /v1/kv/long/?recurse&index=1&token=secret HTTP/1.1\r\nHost: x\r\n\r\n");
    }
    run_until_queued(fixture, 1);
    step_until(fixture, http->conns->private.shared != NULL &&
                            !TAILQ_EMPTY(&http->conns->private.shared->waiting));
    command_encode_acl(&command, ACL_DELETE, &token);
    fake_apply(&fixture->consensus, &command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(&command);
    http->stream_snapshots -= HTTP_CHUNKS_SNAPSHOTS_MAX;
    http_scheduler_start(http);
    for (size_t i = 0; i < 2; i++) {
        client_expect(fixture, &clients[i], "\r\n\r\n", 1);
        assert_int_equal(count_text(&clients[i], "HTTP/1.1 403"), 1);
        client_close(&clients[i]);
    }
}

/* Takes as much of the memory of the connection's address as reads may use. */
static void crowd(struct budget_charge *charge, const struct http_conn *conn)
{
    budget_attach(charge, conn->charge.budget);
    budget_force(charge, BUDGET_PEER_BYTES_MAX - HTTP_READS_SPARE_BYTES - budget_client_bytes());
}

/* Two clients have stalled, and a third of their address waits. The larger one's memory suffices.
 */
static void the_stalled_client_with_the_most_memory_is_closed(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct client large, small, reader;
    struct budget_charge others = {0};
    struct buffer body = {0};

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    stop_ticks(fixture);
    http->options.limits.write_ms = 3600 * 1000;
    request_and_stop(fixture, &large, "127.0.0.2");
    struct http_conn *conns[2] = {run_until_stalled(fixture)};

    stall(fixture);
    request_and_stop(fixture, &small, "127.0.0.2");
    step_until(fixture, http->conn_count == 2);
    conns[1] = run_until_stalled(fixture);
    crowd(&others, conns[0]);
    request_and_stop(fixture, &reader, "127.0.0.2");
    step_until(fixture, conns[0]->unread.since_ms > 0 && conns[1]->unread.since_ms > 0);
    assert_int_equal(http->conn_count, 3);
    /* The stall is made to look long. The kernel may still take a few bytes, which ends it. */
    http->options.limits.write_ms = (uint32_t)(uv_now(&fixture->loop) / 2);
    while (http->conn_count == 3) {
        for (struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
            conn->unread.since_ms = 1;
        }
        loop_step(fixture);
    }
    http->options.limits.write_ms = UINT32_MAX;
    client_expect_close(fixture, &large);
    budget_release(&others);
    for (size_t i = 0; i < 2; i++) {
        buffer_clear(&body);
        expect_chunks(fixture, i == 0 ? &reader : &small, &body);
        assert_long_listing(body.data, LONG_COUNT * 4);
    }
    client_close(&large);
    client_close(&small);
    client_close(&reader);
    buffer_deinit(&body);
}

/* Discards up to `*left` bytes of the response, and returns true once none are left. */
static bool skip_bytes(const struct client *client, size_t *left)
{
    static char block[64 * 1024];
    const ssize_t count = recv(client->fd, block, min_u64(*left, sizeof(block)), 0);

    *left -= count > 0 ? (size_t)count : 0;
    return *left == 0;
}

/* Each round stands for one tick, in which the client reads `bytes`. Memory is short throughout. */
static void expect_no_eviction(struct http_fixture *fixture, const char *request, size_t bytes)
{
    struct http_server *http = fixture->server.http;
    struct budget_charge others = {0};
    struct client client;

    put_many(fixture, HUGE_COUNT / 2, HUGE_VALUE_BYTES);
    stop_ticks(fixture);
    client_open(fixture, &client);
    small_window(&client);
    client_send(fixture, &client, request);
    struct http_conn *conn = run_until_stalled(fixture);

    crowd(&others, conn);
    while (conn->private.chunks->starved_ms < 2 * HTTP_WRITE_TIMEOUT_MS) {
        size_t left = bytes;

        step_until(fixture, left == 0 || skip_bytes(&client, &left));
        (void)run_until_stalled(fixture);
        conn->unread.since_ms -= min_u64(conn->unread.since_ms, HTTP_CHUNKS_TICK_MS);
        http->evict_due_ms = 0;
        http_chunks_tick_all(http);
        step_until(fixture, http->queued_count == 0);
        assert_false(TAILQ_EMPTY(&http->streams));
    }
    step_until(fixture, (client_read(&client), has_end(&client)));
    budget_release(&others);
    client_close(&client);
}

static void a_slow_and_steady_reader_is_not_closed_when_memory_is_short(void **state)
{
    expect_no_eviction(*state, list_request, 256 * 1024);
}

static void patroni_is_not_evicted(void **state)
{
    expect_no_eviction(
        *state, "GET /v1/kv/long/?recurse HTTP/1.1\r\nHost: x\r\nUser-Agent: Patroni/4\r\n\r\n", 0);
}

/* Regression test: the stream of the error began while the request was still waiting. */
static void a_wait_for_memory_can_end_with_an_error_that_is_compressed_in_steps(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct budget_charge others = {0};
    struct client client;

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    client_open(fixture, &client);
    step_until(fixture, http->conn_count == 1);
    http->conns->client->local = false;
    crowd(&others, http->conns);
    client_send(fixture, &client,
                "GET /v1/kv/long/?recurse HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n");
    step_until(fixture, !TAILQ_EMPTY(&http->room_waiters));
    http->options.limits.write_ms = 1000;
    http->conns->private.starved_ms = 1;
    http->gzip_iteration_ms = uv_now(&fixture->loop);
    http->gzip_iteration_ns = UINT64_MAX;
    http->room_timer.timer_cb(&http->room_timer);
    assert_true(TAILQ_EMPTY(&http->room_waiters));
    step_until(fixture, (client_read(&client), has_end(&client)));
    assert_int_equal(count_text(&client, "HTTP/1.1 500"), 1);
    assert_int_equal(count_text(&client, "Content-Encoding: gzip"), 1);
    budget_release(&others);
    client_close(&client);
}

static void a_wait_for_memory_or_for_a_snapshot_has_a_deadline(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    http->options.limits.write_ms = 100;
    for (size_t snapshots = 0; snapshots <= HTTP_CHUNKS_SNAPSHOTS_MAX;
         snapshots += HTTP_CHUNKS_SNAPSHOTS_MAX) {
        struct budget_charge others = {0};
        struct client client;

        client_open(fixture, &client);
        step_until(fixture, http->conn_count == 1);
        if (snapshots == 0) {
            crowd(&others, http->conns);
        }
        http->stream_snapshots += snapshots;
        client_send(fixture, &client, list_request);
        client_expect(fixture, &client, "too many large responses are in progress", 1);
        assert_int_equal(count_text(&client, "HTTP/1.1 500"), 1);
        http->stream_snapshots -= snapshots;
        budget_release(&others);
        client_close(&client);
        step_until(fixture, http->conn_count == 0);
    }
}

/* Many clients request a listing at once. The server limits its work on listings per event loop
 * iteration, so it defers some requests. Each must still get its response, although its client has
 * closed its sending side. */
static void concurrent_listings_start_over_several_loop_iterations(void **state)
{
    enum { CLIENTS = 96 };
    struct http_fixture *fixture = *state;
    struct client clients[CLIENTS];

    put_many(fixture, LONG_COUNT / 4, LONG_VALUE_BYTES);
    for (size_t i = 0; i < CLIENTS; i++) {
        client_open(fixture, &clients[i]);
    }
    step_until(fixture, fixture->server.http->conn_count == CLIENTS);
    for (size_t i = 0; i < CLIENTS; i++) {
        assert_int_equal(write(clients[i].fd, list_request, strlen(list_request)),
                         strlen(list_request));
        assert_int_equal(shutdown(clients[i].fd, SHUT_WR), 0);
    }
    /* Verify that the server has deferred some listings to a later event loop iteration. */
    step_until(fixture, fixture->server.http->queued_count > 0);
    for (size_t i = 0; i < CLIENTS; i++) {
        client_expect(fixture, &clients[i], "HTTP/1.1 200 OK", 1);
        client_close(&clients[i]);
    }
}

static void only_listings_rest_after_a_long_step(void **state)
{
    struct http_fixture *fixture = *state;
    struct http_server *http = fixture->server.http;
    struct client lister, reader;
    struct buffer body = {0};

    put_many(fixture, LONG_COUNT, LONG_VALUE_BYTES);
    http_rest_after(http, 0);
    assert_in_range(uv_timer_get_due_in(&http->rest_timer), 1, HTTP_REST_MS_MAX);
    const uv_timer_cb end_rest = http->rest_timer.timer_cb;

    assert_int_equal(uv_timer_start(&http->rest_timer, end_rest, UINT32_MAX, 0), 0);
    client_open(fixture, &lister);
    client_send(fixture, &lister, list_request);
    step_until(fixture, !TAILQ_EMPTY(&http->queues[HTTP_WORK_LISTING]));
    client_open(fixture, &reader);
    client_send(fixture, &reader, "GET /v1/kv/long/00001/x HTTP/1.1\r\nHost: x\r\n\r\n");
    client_expect(fixture, &reader, "HTTP/1.1 200 OK", 1);
    step_until(fixture, !uv_is_active((uv_handle_t *)&http->idle));
    assert_int_equal(http->queued_count, 1);
    assert_int_equal(uv_timer_start(&http->rest_timer, end_rest, 0, 0), 0);
    expect_chunks(fixture, &lister, &body);
    assert_long_listing(body.data, LONG_COUNT);
    client_close(&lister);
    client_close(&reader);
    buffer_deinit(&body);
}

static void a_server_may_stop_during_listings(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[2];

    put_many(fixture, LONG_COUNT * 4, LONG_VALUE_BYTES);
    for (size_t i = 0; i < 2; i++) {
        client_open(fixture, &clients[i]);
        small_window(&clients[i]);
        client_send(fixture, &clients[i], list_request);
        (void)run_until_stalled(fixture);
    }
    http_server_drain(fixture->server.http, 0, NULL, NULL);
    loop_steps(fixture, 10);
    for (size_t i = 0; i < 2; i++) {
        client_close(&clients[i]);
    }
    /* teardown() asserts that nothing has leaked. */
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, small_setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_slow_reader_releases_its_snapshot_and_gets_the_whole_listing),
        TEST(a_stalled_reader_is_closed_if_too_much_remains),
        TEST(a_client_that_disconnects_during_a_listing_leaks_nothing),
        TEST(listings_queue_for_snapshots_and_all_complete),
        TEST(a_stalled_reader_yields_its_snapshot_to_a_waiting_listing),
        TEST(a_client_with_many_listings_keeps_no_other_waiting),
        TEST(a_queued_listing_is_authorized_again_after_a_change_of_its_token),
        TEST(the_stalled_client_with_the_most_memory_is_closed),
        TEST(a_slow_and_steady_reader_is_not_closed_when_memory_is_short),
        TEST(patroni_is_not_evicted),
        TEST(a_wait_for_memory_can_end_with_an_error_that_is_compressed_in_steps),
        TEST(a_wait_for_memory_or_for_a_snapshot_has_a_deadline),
        TEST(concurrent_listings_start_over_several_loop_iterations),
        TEST(only_listings_rest_after_a_long_step),
        TEST(a_server_may_stop_during_listings),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
