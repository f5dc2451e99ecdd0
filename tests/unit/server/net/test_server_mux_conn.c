/* Tests multiplexed connections through the server port on loopback: data transfer, back pressure,
 * the ways in which a channel can end, and peers that die or stop responding. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "server/net/mux_conn.c" /* The tests drive its timers directly. */
#include "server/net/port.h"
#include "tests/unit/support/stream_fixture.h"
#include "tests/unit/support/unit.h"

enum { CHANNELS = 20, LONG_BYTES = 1500 * 1000 };

struct side {
    struct mux_conns mux_conns;
    struct mux_conn *mux_conn;
    struct end ends[CHANNELS];
    size_t count;
    bool up, refuses, yields, closed;
    uint32_t status;
    uint32_t reason; /* 1 + the reason code of the received go-away frame, or 0 if none arrived */
    const char *down;
};

struct fixture {
    uv_loop_t loop;
    struct port *port;
    struct side client, server;
};

static void on_up(struct mux_conn *mux_conn)
{
    ((struct side *)mux_conn_context(mux_conn))->up = true;
}

/* Handles the greeting at the start of a connection. Accepts "dc1.", and rejects any other as
 * coming from another datacenter. */
static int on_hello(struct mux_conn *mux_conn, struct slice bytes)
{
    ((struct side *)mux_conn_context(mux_conn))->up = true;
    return bytes.size < 4 ? 0 : memcmp(bytes.data, "dc1.", 4) == 0 ? 4 : -MUX_OTHER_DATACENTER;
}

static void on_channel(struct mux_conn *mux_conn)
{
    struct side *side = mux_conn_context(mux_conn);

    if (!side->refuses) {
        struct end *end = &side->ends[side->count++];

        end->read_buffer_bytes = READ_BUFFER_BYTES;
        mux_conn_accept(mux_conn, &end->stream, &end_handlers, end);
        assert_int_equal(stream_read_start(&end->stream), 0);
    }
}

static void on_go_away(struct mux_conn *mux_conn, uint32_t reason)
{
    ((struct side *)mux_conn_context(mux_conn))->reason = reason + 1;
}

static void on_down(struct mux_conn *mux_conn, const char *reason)
{
    struct side *side = mux_conn_context(mux_conn);

    side->down = reason;
    side->mux_conn = NULL;
}

static void on_status(struct mux_conn *mux_conn, uint32_t status)
{
    ((struct side *)mux_conn_context(mux_conn))->status = status;
}

static bool yields(struct mux_conn *mux_conn)
{
    return ((struct side *)mux_conn_context(mux_conn))->yields;
}

static const struct mux_conn_handlers handlers = {.on_up = on_up,
                                                  .on_status = on_status,
                                                  .yields = yields,
                                                  .on_hello = on_hello,
                                                  .on_channel = on_channel,
                                                  .on_go_away = on_go_away,
                                                  .on_down = on_down};

static void take(void *context, struct stream *stream)
{
    struct fixture *fixture = context;

    fixture->server.mux_conn =
        mux_conn_take(&fixture->server.mux_conns, stream, &handlers, &fixture->server);
    assert_non_null(fixture->server.mux_conn);
}

static void dial(struct fixture *fixture, const char *hello)
{
    struct sockaddr_storage address;

    assert_int_equal(stream_address("127.0.0.1", port_number(fixture->port), &address), 0);
    fixture->client.mux_conn =
        mux_conn_connect(&fixture->client.mux_conns, (struct sockaddr *)&address,
                         slice_from_text(hello), &handlers, &fixture->client);
    assert_non_null(fixture->client.mux_conn);
}

static struct fixture *fixture_open(const char *hello)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));
    struct errmsg err = {""};

    assert_non_null(fixture);
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    mux_conns_init(&fixture->client.mux_conns, &fixture->loop);
    mux_conns_init(&fixture->server.mux_conns, &fixture->loop);
    assert_int_equal(port_new(&fixture->loop, "127.0.0.1", 0, &fixture->port, &err), 0);
    port_serve(fixture->port, 'A', take, fixture);
    dial(fixture, hello);
    loop_until(&fixture->loop,
               (fixture->client.up || fixture->client.reason != 0) && fixture->server.up);
    return fixture;
}

static void on_mux_conns_closed(struct mux_conns *mux_conns)
{
    struct side *side = (struct side *)(void *)mux_conns;

    static_assert(offsetof(struct side, mux_conns) == 0, "the cast above");
    side->closed = true;
}

static void fixture_close(struct fixture *fixture)
{
    struct side *sides[] = {&fixture->client, &fixture->server};

    for (size_t i = 0; i < 2; i++) {
        mux_conns_close(&sides[i]->mux_conns, on_mux_conns_closed);
        for (size_t j = 0; j < sides[i]->count; j++) {
            stream_close(&sides[i]->ends[j].stream);
        }
    }
    port_free(fixture->port);
    assert_int_equal(uv_run(&fixture->loop, UV_RUN_DEFAULT), 0);
    for (size_t i = 0; i < 2; i++) {
        assert_true(sides[i]->closed);
        for (size_t j = 0; j < sides[i]->count; j++) {
            assert_int_equal(sides[i]->ends[j].closed, 1);
            buffer_deinit(&sides[i]->ends[j].in);
        }
    }
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    free(fixture);
}

static struct end *open_channel(struct side *side)
{
    struct end *end = &side->ends[side->count++];

    end->read_buffer_bytes = READ_BUFFER_BYTES;
    assert_true(mux_conn_open(side->mux_conn, &end->stream, &end_handlers, end));
    assert_int_equal(stream_read_start(&end->stream), 0);
    return end;
}

static void send_text(struct end *end, const char *text)
{
    struct buffer bytes = {0};

    buffer_append_text(&bytes, text);
    assert_int_equal(stream_send(&end->stream, &bytes), 0);
}

static void send_long(struct end *end, size_t number)
{
    struct buffer bytes = {0};

    for (size_t i = 0; i < LONG_BYTES; i++) {
        buffer_append_char(&bytes, (char)(i * 13 + number + i / 1000));
    }
    assert_int_equal(stream_send(&end->stream, &bytes), 0);
}

static void check_long(const struct end *end, size_t number)
{
    assert_int_equal(end->in.size, LONG_BYTES);
    for (size_t i = 0; i < LONG_BYTES; i++) {
        if (end->in.data[i] != (char)(i * 13 + number + i / 1000)) {
            fail_msg("channel %zu: byte %zu is another one", number, i);
        }
    }
}

static void test_all_channels_carry_long_texts(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;

    (void)state;
    for (size_t i = 0; i < CHANNELS; i++) {
        send_long(open_channel(client), i);
        assert_int_equal(stream_shutdown(&client->ends[i].stream), 0);
    }
    loop_until(&fixture->loop, server->count == CHANNELS);
    for (size_t i = 0; i < CHANNELS; i++) {
        send_long(&server->ends[i], i + 100);
        assert_int_equal(stream_shutdown(&server->ends[i].stream), 0);
        /* Building all texts can take so long that unread data makes the connection time out. */
        (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
    }
    for (size_t i = 0; i < CHANNELS; i++) {
        loop_until(&fixture->loop, server->ends[i].status != 0 && client->ends[i].status != 0);
        assert_int_equal(server->ends[i].status, UV_EOF);
        assert_int_equal(client->ends[i].status, UV_EOF);
        check_long(&server->ends[i], i);
        check_long(&client->ends[i], i + 100);
    }
    fixture_close(fixture);
}

static void test_a_small_write_passes_the_large_ones(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;

    (void)state;
    for (size_t i = 0; i < CHANNELS - 1; i++) {
        send_long(open_channel(client), i);
    }
    assert_true(client->mux_conn->mux.out.size >= MUX_CONN_QUEUE_BYTES_MAX);
    struct end *small = open_channel(client);

    send_text(small, "renew");
    assert_int_equal(stream_queue_bytes(&small->stream), 0);
    loop_until(&fixture->loop,
               server->count == CHANNELS && server->ends[CHANNELS - 1].in.size == 5);
    fixture_close(fixture);
}

/* A channel that is not being read does not block the other channels and loses no data. */
static void test_slow_reader_delays_only_itself(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;

    (void)state;
    struct end *slow = open_channel(client);
    struct end *fast = open_channel(client);

    stream_read_stop(&slow->stream);
    loop_until(&fixture->loop, server->count == 2);
    send_long(&server->ends[0], 0);
    send_long(&server->ends[1], 1);
    loop_until(&fixture->loop, fast->in.size == LONG_BYTES);
    check_long(fast, 1);
    assert_int_equal(slow->in.size, 0);
    assert_true(client->mux_conn->held_bytes <= MUX_WINDOW_BYTES);
    assert_true(stream_queue_bytes(&server->ends[0].stream) >= LONG_BYTES - MUX_WINDOW_BYTES);
    /* Make the slow reader pause again after each read, so that the loop below has to resume it
     * many times. */
    slow->stops = true;
    while (slow->in.size < LONG_BYTES) {
        const size_t before = slow->in.size;

        assert_int_equal(stream_read_start(&slow->stream), 0);
        loop_until(&fixture->loop, slow->in.size > before);
    }
    check_long(slow, 0);
    assert_int_equal(client->mux_conn->held_bytes, 0);
    fixture_close(fixture);
}

static void test_the_ways_a_channel_ends_are_distinguished(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;
    struct buffer more = {0};
    struct stream late;

    (void)state;
    struct end *finished = open_channel(client);
    struct end *given_up = open_channel(client);

    loop_until(&fixture->loop, server->count == 2);
    send_text(&server->ends[0], "bye");
    assert_int_equal(stream_shutdown(&server->ends[0].stream), 0);
    stream_close(&server->ends[0].stream);
    send_text(&server->ends[1], "half");
    stream_close(&server->ends[1].stream);
    loop_until(&fixture->loop, finished->status != 0 && given_up->status != 0);
    assert_int_equal(finished->status, UV_EOF);
    assert_int_equal(finished->in.size, 3);
    assert_int_equal(given_up->status, UV_ECONNRESET);
    buffer_append_text(&more, "x");
    assert_int_equal(stream_send(&given_up->stream, &more), UV_ECONNRESET);

    server->refuses = true;
    struct end *refused = open_channel(client);

    send_text(refused, "anybody there?");
    loop_until(&fixture->loop, refused->status != 0);
    assert_int_equal(refused->status, UV_ECONNREFUSED);

    mux_conn_go_away(server->mux_conn);
    loop_until(&fixture->loop, client->reason == MUX_STOPPING + 1);
    assert_false(mux_conn_open(client->mux_conn, &late, &end_handlers, NULL));
    fixture_close(fixture);
}

static void test_channels_fail_with_their_connection(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;

    (void)state;
    struct end *complete = open_channel(client);
    struct end *waiting = open_channel(client);

    loop_until(&fixture->loop, server->count == 2);
    stream_read_stop(&complete->stream);
    send_text(&server->ends[0], "all of it");
    assert_int_equal(stream_shutdown(&server->ends[0].stream), 0);
    loop_until(&fixture->loop, client->mux_conn->held_bytes > 0);
    mux_conn_end(server->mux_conn);
    loop_until(&fixture->loop, client->down != NULL && waiting->status != 0);
    assert_int_equal(waiting->status, UV_ECONNRESET);
    /* Although the connection is gone, a channel whose data had all arrived can still be read to
     * its end. */
    assert_int_equal(stream_read_start(&complete->stream), 0);
    loop_until(&fixture->loop, complete->status != 0);
    assert_int_equal(complete->status, UV_EOF);
    assert_int_equal(complete->in.size, 9);
    fixture_close(fixture);
}

static void test_refused_hello_is_explained(void **state)
{
    struct fixture *fixture = fixture_open("Adc2.");

    (void)state;
    loop_until(&fixture->loop, fixture->client.reason != 0);
    assert_int_equal(fixture->client.reason, MUX_OTHER_DATACENTER + 1);
    assert_int_equal(fixture->server.count, 0);
    mux_conn_end(fixture->client.mux_conn);
    loop_until(&fixture->loop, fixture->server.down != NULL);
    fixture_close(fixture);
}

/* Simulates a peer whose process is stopped. The peer's kernel still acknowledges the data, but the
 * process never responds. */
static void test_silent_peer_is_disconnected(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client;
    const uint64_t now_ms = uv_now(&fixture->loop);

    (void)state;
    (void)open_channel(client);
    loop_until(&fixture->loop, fixture->server.count == 1);
    mux_conn_tick(client->mux_conn, now_ms + MUX_CONN_SILENT_MS + 50, false);
    assert_true(client->mux_conn->pinged_ms != 0);
    /* The peer has responded to the ping that the tick sent. */
    loop_until(&fixture->loop, client->mux_conn->pinged_ms == 0);

    stream_read_stop(&fixture->server.mux_conn->stream);
    mux_conn_tick(client->mux_conn, now_ms + 10000, false);
    mux_conn_tick(client->mux_conn, now_ms + 10000 + MUX_CONN_PING_TIMEOUT_MS,
                  /* `true` reports that the local process was stalled, so the timeout for the
                   * peer's response to the ping starts again. */
                  true);
    mux_conn_tick(client->mux_conn, now_ms + 9999 + 2 * MUX_CONN_PING_TIMEOUT_MS, false);
    assert_null(client->down);
    mux_conn_tick(client->mux_conn, now_ms + 10000 + 2 * MUX_CONN_PING_TIMEOUT_MS, false);
    assert_string_equal(client->down, "no response to ping");
    loop_until(&fixture->loop, client->ends[0].status == UV_ECONNRESET);
    fixture_close(fixture);
}

static void test_after_a_stall_a_yielding_connection_pauses_and_loses_nothing(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct side *client = &fixture->client, *server = &fixture->server;
    struct mux_conns *conns = &server->mux_conns;

    (void)state;
    mux_conn_tick(server->mux_conn, uv_now(&fixture->loop), true);
    assert_false(mux_conns_have_paused(conns));

    /* The input alone reveals the stall. */
    server->yields = true;
    assert_int_equal(uv_timer_again(&conns->timer), 0);
    conns->tick_ms -= 3 * (uint64_t)MUX_CONN_TICK_MS;
    mux_conn_on_read(&server->mux_conn->stream, 0);
    assert_true(mux_conns_have_paused(conns));
    assert_false(server->mux_conn->stream.reading);
    mux_conn_set_status(server->mux_conn, 1);
    mux_conn_set_status(server->mux_conn, 2);
    assert_int_equal(server->mux_conn->status, 0);
    send_text(open_channel(client), "waiting");
    loop_until(&fixture->loop, server->ends[0].in.size == 7 && client->status == 2);
    assert_false(mux_conns_have_paused(conns));

    /* A connection can end while it is paused. */
    mux_conn_tick(server->mux_conn, uv_now(&fixture->loop), true);
    mux_conn_end(server->mux_conn);
    assert_false(mux_conns_have_paused(conns));
    fixture_close(fixture);
}

/* Stream repair does not schedule a check for a routine ping. It relies on the next ping to notice
 * a loss. */
static void test_unacknowledged_ping_is_repeated(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    const uint64_t pinged_ms = uv_now(&fixture->loop) + 10000;

    (void)state;
    (void)open_channel(&fixture->client);
    loop_until(&fixture->loop, fixture->server.count == 1);
    struct mux_conn *conn = fixture->client.mux_conn;

    for (uint64_t tick = 0; tick < 3; tick++) {
        mux_conn_tick(conn, pinged_ms + tick * MUX_CONN_TICK_MS, false);
        assert_true(mux_out_is_routine(&conn->mux));
        assert_int_equal(conn->pinged_ms, pinged_ms);
        mux_conn_flush(conn);
    }
    /* A new status must not wait for the next write if it is lost. */
    mux_conn_flush(fixture->server.mux_conn);
    mux_conn_set_status(fixture->server.mux_conn, 1);
    assert_int_equal(fixture->server.mux_conn->mux.out.size, MUX_HEADER_BYTES);
    assert_false(mux_out_is_routine(&fixture->server.mux_conn->mux));
    mux_conn_end(conn);
    loop_until(&fixture->loop, fixture->server.down != NULL);
    fixture_close(fixture);
}

/* The acknowledgement of a channel waits for the response, but only until the next tick. */
static void test_deferred_frames_are_sent_at_the_next_tick(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");

    (void)state;
    (void)uv_timer_stop(&fixture->server.mux_conns.timer);
    const struct end *end = open_channel(&fixture->client);

    loop_until(&fixture->loop, fixture->server.count == 1 && !fixture->server.mux_conn->due);
    assert_int_equal(fixture->server.mux_conn->mux.out.size, MUX_HEADER_BYTES);
    mux_conn_tick(fixture->server.mux_conn, uv_now(&fixture->loop), false);
    loop_until(&fixture->loop, end->stream.uv.channel.mux.accepted);
    fixture_close(fixture);
}

static void test_the_reset_of_a_finished_channel_waits_for_other_output(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct mux_conn *conn = fixture->client.mux_conn;
    struct end *end = open_channel(&fixture->client);

    (void)state;
    (void)uv_timer_stop(&fixture->client.mux_conns.timer);
    loop_until(&fixture->loop, fixture->server.count == 1);
    assert_int_equal(stream_shutdown(&fixture->server.ends[0].stream), 0);
    loop_until(&fixture->loop, end->status == UV_EOF);
    stream_close(&end->stream);
    mux_conn_tick(conn, conn->heard_ms + MUX_CONN_TICK_MS, false);
    mux_conn_run_deferred(conn);
    assert_int_equal(conn->mux.out.size, MUX_HEADER_BYTES);
    mux_conn_tick(conn, conn->heard_ms + MUX_CONN_IDLE_MS, false);
    mux_conn_run_deferred(conn);
    assert_int_equal(conn->mux.out.size, 0);
    fixture_close(fixture);
}

static void test_failed_connect_is_reported(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");
    struct sockaddr_storage address;

    (void)state;
    assert_int_equal(stream_address("127.0.0.1", 1, &address), 0);
    assert_non_null(mux_conn_connect(&fixture->client.mux_conns, (struct sockaddr *)&address,
                                     SLICE_EMPTY, &handlers, &fixture->client));
    assert_null(fixture->client.down);
    loop_until(&fixture->loop, fixture->client.down != NULL);
    assert_string_equal(fixture->client.down, "connection refused");
    fixture_close(fixture);
}

/* --- the server port --- */

static int connect_to(const struct port *port)
{
    struct sockaddr_storage address;
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    assert_int_equal(stream_address("127.0.0.1", port_number(port), &address), 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&address, sizeof(struct sockaddr_in)), 0);
    return fd;
}

/* Returns true if the other side has closed the connection. */
static bool is_closed(int fd)
{
    char byte;

    return recv(fd, &byte, 1, MSG_DONTWAIT) != -1 || errno != EAGAIN;
}

static void test_port_closes_untrusted_and_excess_connections(void **state)
{
    struct fixture *fixture = fixture_open("Adc1.");

    (void)state;
    const int untrusted = connect_to(fixture->port);

    assert_int_equal(send(untrusted, "G", 1, 0), 1);
    loop_until(&fixture->loop, is_closed(untrusted));
    assert_int_equal(close(untrusted), 0);

    /* Allow two connections per client address. The fixture's own connection is the first. */
    port_limit(fixture->port, 2);
    const int second = connect_to(fixture->port);
    const int third = connect_to(fixture->port);

    loop_until(&fixture->loop, is_closed(third));
    assert_false(is_closed(second));
    assert_int_equal(close(second), 0);
    assert_int_equal(close(third), 0);
    assert_null(fixture->client.down);
    fixture_close(fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_all_channels_carry_long_texts),
        cmocka_unit_test(test_a_small_write_passes_the_large_ones),
        cmocka_unit_test(test_slow_reader_delays_only_itself),
        cmocka_unit_test(test_the_ways_a_channel_ends_are_distinguished),
        cmocka_unit_test(test_channels_fail_with_their_connection),
        cmocka_unit_test(test_refused_hello_is_explained),
        cmocka_unit_test(test_silent_peer_is_disconnected),
        cmocka_unit_test(test_after_a_stall_a_yielding_connection_pauses_and_loses_nothing),
        cmocka_unit_test(test_unacknowledged_ping_is_repeated),
        cmocka_unit_test(test_deferred_frames_are_sent_at_the_next_tick),
        cmocka_unit_test(test_the_reset_of_a_finished_channel_waits_for_other_output),
        cmocka_unit_test(test_failed_connect_is_reported),
        cmocka_unit_test(test_port_closes_untrusted_and_excess_connections),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
