/* Tests the yamux implementation without sockets. It must reproduce the frames that a Consul agent
 * and server exchanged. It must also deliver data between two Proconsul endpoints, no matter how
 * the bytes are split. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>
#include <jansson.h>

#include "server/net/mux.h"
#include "tests/unit/support/unit.h"

enum { CHANNELS = 40, STEPS = 200000 };

struct side {
    struct mux mux;
    struct mux_channel channels[CHANNELS];
    size_t opened;
    uint64_t written[CHANNELS], read[CHANNELS];
    /* for each channel, how it ended (enum mux_end), or -1 if it has not ended */
    int ends[CHANNELS];
    bool refuses;
    /* simulate a reader that does not consume its data: never call mux_taken(), so the sender's
     * window is not replenished */
    bool holds;
    uint32_t go_away;
};

static size_t index_of(const struct side *side, const struct mux_channel *channel)
{
    return (size_t)(channel - side->channels);
}

static struct mux_channel *side_on_open(void *context)
{
    struct side *side = context;

    return side->refuses || side->opened == CHANNELS ? NULL : &side->channels[side->opened++];
}

/* Returns the test data byte at offset `at` of a channel. */
static char byte_at(size_t channel, uint64_t at)
{
    return (char)(at * 31 + channel * 7 + at / 4099);
}

static void side_on_data(void *context, struct mux_channel *channel, struct slice bytes)
{
    struct side *side = context;
    const size_t index = index_of(side, channel);

    assert_true(bytes.size > 0);
    for (size_t i = 0; i < bytes.size; i++) {
        if (bytes.data[i] != byte_at(index, side->read[index] + i)) {
            fail_msg("channel %zu: byte %llu is another one", index,
                     (unsigned long long)(side->read[index] + i));
        }
    }
    side->read[index] += bytes.size;
    if (!side->holds) {
        mux_taken(&side->mux, channel, bytes.size);
    }
}

static void side_on_window(void *context, struct mux_channel *channel)
{
    assert_true(index_of(context, channel) < CHANNELS);
}

static void side_on_end(void *context, struct mux_channel *channel, enum mux_end end)
{
    struct side *side = context;

    side->ends[index_of(side, channel)] = (int)end;
}

static void side_on_go_away(void *context, uint32_t reason)
{
    ((struct side *)context)->go_away = reason + 1;
}

static const struct mux_handlers handlers = {
    .on_open = side_on_open,
    .on_data = side_on_data,
    .on_window = side_on_window,
    .on_end = side_on_end,
    .on_go_away = side_on_go_away,
};

static void side_init(struct side *side, bool opens)
{
    memset(side, 0, sizeof(*side));
    for (size_t i = 0; i < CHANNELS; i++) {
        side->ends[i] = -1;
    }
    mux_init(&side->mux, opens, 12345, &handlers, side);
}

static void side_deinit(struct side *side)
{
    mux_break(&side->mux);
    mux_deinit(&side->mux);
}

static void side_write(struct side *side, size_t index, size_t size)
{
    char *bytes = malloc(size + 1);

    for (size_t i = 0; i < size; i++) {
        bytes[i] = byte_at(index, side->written[index] + i);
    }
    mux_write(&side->mux, &side->channels[index], slice_from(bytes, size));
    side->written[index] += size;
    free(bytes);
}

/* Delivers up to `max` bytes of one side's output to the other side. */
static void carry(struct side *from, struct side *to, size_t max)
{
    struct buffer *out = &from->mux.out;
    const size_t size = out->size < max ? out->size : max;

    mux_sent(&from->mux);
    assert_true(mux_feed(&to->mux, slice_from(out->data, size)));
    memmove(out->data, out->data + size, out->size - size);
    out->size -= size;
}

/* --- recorded conversations --- */

static void take_header(struct side *side, struct buffer *headers)
{
    struct buffer *out = &side->mux.out;

    for (size_t at = 0; at < out->size; at += MUX_HEADER_BYTES) {
        const unsigned char *header = (unsigned char *)out->data + at;

        buffer_append(headers, header, MUX_HEADER_BYTES);
        if (header[1] == 0) {
            at += (size_t)header[9] << 16 | (size_t)header[10] << 8 | header[11];
        }
    }
    mux_sent(&side->mux);
    buffer_clear(out);
}

static void unhex(const char *hex, struct buffer *out)
{
    for (; hex[0] != '\0'; hex += 2) {
        buffer_append_char(out, (char)(slice_hex(hex[0]) * 16 + slice_hex(hex[1])));
    }
}

/* Feeds `side` a frame that opens channel `id` and carries `size` bytes. */
static void feed_opening(struct side *side, uint32_t id, size_t size)
{
    struct buffer bytes = {0};

    unhex("000000010000000000000000", &bytes);
    bytes.data[7] = (char)id;
    bytes.data[10] = (char)(size >> 8);
    for (size_t i = 0; i < size; i++) {
        buffer_append_char(&bytes, byte_at(0, i));
    }
    assert_true(mux_feed(&side->mux, buffer_slice(&bytes)));
    buffer_deinit(&bytes);
}

/* Plays the side `role` ("agent" or "server") of a yamux conversation that was recorded from
 * Consul, and asserts that our implementation sends the recorded frame headers for channel `id`.
 * Payloads are replaced with test data. `before` is the number of bytes that the agent had sent on
 * that channel before the recording began. */
static void replay(const char *file, const char *role, uint32_t id, size_t before)
{
    char path[512];
    json_error_t error;
    struct side side;
    struct buffer expected = {0}, actual = {0};
    const bool agent = strcmp(role, "agent") == 0;
    size_t at;
    json_t *frame;

    (void)snprintf(path, sizeof(path), "%s/%s", NET_VECTORS, file);
    json_t *root = json_load_file(path, 0, &error);

    assert_non_null(root);
    side_init(&side, agent);
    side.mux.next_id = id;
    if (before > 0) {
        feed_opening(&side, id, before);
    }
    json_array_foreach(json_object_get(root, "frames"), at, frame)
    {
        struct buffer bytes = {0};
        const size_t length = (size_t)json_integer_value(json_object_get(frame, "length"));
        const char *type = json_string_value(json_object_get(frame, "type"));
        const bool sent = strcmp(json_string_value(json_object_get(frame, "from")), role) == 0;

        unhex(json_string_value(json_object_get(frame, "hex")), &bytes);
        const unsigned char flags = (unsigned char)bytes.data[3];
        const bool data = strcmp(type, "data") == 0;
        const bool known = json_integer_value(json_object_get(frame, "stream")) <= id;

        if (sent && known) {
            buffer_append(&expected, bytes.data, MUX_HEADER_BYTES);
            if (data) {
                side_write(&side, 0, length);
            } else if (strcmp(type, "ping") == 0 && (flags & 1) != 0) {
                mux_ping(&side.mux, 0);
            } else if ((flags & 1) != 0) {
                assert_true(mux_open(&side.mux, &side.channels[0]));
            } else if ((flags & 4) != 0) {
                mux_finish(&side.mux, &side.channels[0]);
            }
        } else if (!sent) {
            bytes.size = MUX_HEADER_BYTES;
            for (size_t i = 0; data && i < length; i++) {
                buffer_append_char(&bytes, byte_at(0, side.read[0] + i));
            }
            assert_true(mux_feed(&side.mux, buffer_slice(&bytes)));
        }
        take_header(&side, &actual);
        buffer_deinit(&bytes);
    }
    assert_int_equal(actual.size, expected.size);
    for (size_t i = 0; i < expected.size; i += MUX_HEADER_BYTES) {
        if (memcmp(actual.data + i, expected.data + i, MUX_HEADER_BYTES) != 0) {
            fail_msg("%s as %s: frame %zu is another one", file, role, i / MUX_HEADER_BYTES);
        }
    }
    buffer_deinit(&actual);
    buffer_deinit(&expected);
    json_decref(root);
    side_deinit(&side);
}

static void test_both_sides_match_a_recorded_start(void **state)
{
    (void)state;
    replay("yamux-start.json", "server", 1, 0);
    replay("yamux-start.json", "agent", 1, 0);
}

static void test_window_updates_match_the_recording(void **state)
{
    (void)state;
    replay("yamux-big.json", "server", 15, 4096);
}

/* --- two Proconsul endpoints --- */

static uint32_t next_random(uint32_t *random)
{
    *random = *random * 1664525 + 1013904223;
    return *random >> 8;
}

static void test_everything_arrives_in_order(void **state)
{
    static struct side agent, server;
    uint32_t random = 1;
    uint64_t total = 0;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    for (size_t i = 0; i < CHANNELS; i++) {
        assert_true(mux_open(&agent.mux, &agent.channels[i]));
    }
    carry(&agent, &server, SIZE_MAX);
    assert_int_equal(server.opened, CHANNELS);
    for (int step = 0; step < STEPS; step++) {
        struct side *from = next_random(&random) % 2 == 0 ? &agent : &server;
        struct side *to = from == &agent ? &server : &agent;
        const size_t index = next_random(&random) % CHANNELS;

        if (next_random(&random) % 3 == 0) {
            const size_t window = from->channels[index].send_bytes;
            const size_t size = next_random(&random) % (step % 100 == 0 ? 300000 : 300);

            side_write(from, index, size < window ? size : window);
        } else {
            carry(from, to, next_random(&random) % 5000);
        }
    }
    for (size_t i = 0; i < CHANNELS; i++) {
        mux_finish(&agent.mux, &agent.channels[i]);
        mux_finish(&server.mux, &server.channels[i]);
    }
    for (int i = 0; i < 3; i++) {
        carry(&agent, &server, SIZE_MAX);
        carry(&server, &agent, SIZE_MAX);
    }
    for (size_t i = 0; i < CHANNELS; i++) {
        assert_int_equal(server.read[i], agent.written[i]);
        assert_int_equal(agent.read[i], server.written[i]);
        assert_int_equal(server.ends[i], MUX_FINISHED);
        assert_int_equal(agent.ends[i], MUX_FINISHED);
        total += agent.read[i] + server.read[i];
        mux_close(&agent.mux, &agent.channels[i]);
        mux_close(&server.mux, &server.channels[i]);
    }
    assert_true(total > 4 * MUX_WINDOW_BYTES);
    /* Closing a channel that both sides have finished sends no frame. */
    assert_int_equal(agent.mux.out.size, 0);
    side_deinit(&agent);
    side_deinit(&server);
}

/* A small request and its response take one frame each, because the flags that open and finish a
 * channel share a frame with the data. */
static void test_exchange_is_two_frames(void **state)
{
    static struct side agent, server;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    assert_true(mux_open(&agent.mux, &agent.channels[0]));
    side_write(&agent, 0, 100);
    assert_int_equal(agent.mux.out.size, MUX_HEADER_BYTES + 100);
    carry(&agent, &server, SIZE_MAX);
    side_write(&server, 0, 200);
    mux_finish(&server.mux, &server.channels[0]);
    mux_close(&server.mux, &server.channels[0]);
    assert_int_equal(server.mux.out.size, MUX_HEADER_BYTES + 200);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.read[0], 200);
    assert_int_equal(agent.ends[0], MUX_FINISHED);
    side_deinit(&agent);
    side_deinit(&server);
}

static void test_only_frames_that_the_peer_does_not_await_are_deferred(void **state)
{
    static struct side agent, server;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    assert_true(mux_open(&agent.mux, &agent.channels[0]));
    assert_true(mux_open(&agent.mux, &agent.channels[1]));
    assert_false(mux_out_can_wait(&agent.mux));
    carry(&agent, &server, SIZE_MAX);
    assert_true(mux_out_can_wait(&server.mux));
    mux_finish(&server.mux, &server.channels[1]); /* This only sets a flag in the ACK frame. */
    assert_false(mux_out_can_wait(&server.mux));
    assert_false(mux_out_is_routine(&server.mux));
    carry(&server, &agent, SIZE_MAX);

    mux_close(&agent.mux, &agent.channels[1]);
    assert_true(mux_out_can_wait(&agent.mux));
    mux_ping(&agent.mux, 0);
    assert_false(mux_out_can_wait(&agent.mux));
    assert_true(mux_out_is_routine(&agent.mux));
    carry(&agent, &server, SIZE_MAX);
    carry(&server, &agent, SIZE_MAX);
    mux_close(&agent.mux, &agent.channels[0]); /* The server is still working on this request. */
    assert_false(mux_out_can_wait(&agent.mux));
    assert_false(mux_out_is_routine(&agent.mux));

    for (size_t i = 2; i < CHANNELS; i++) {
        assert_true(mux_open(&agent.mux, &agent.channels[i]));
    }
    carry(&agent, &server, SIZE_MAX);
    assert_false(mux_out_can_wait(&server.mux));
    side_deinit(&agent);
    side_deinit(&server);
}

/* The side that opens a channel must be able to tell whether the peer refused it or accepted and
 * later reset it. A write request is safe to resend only after a refusal, because only then has the
 * peer certainly not processed it. */
static void test_refusal_is_distinct_from_reset(void **state)
{
    static struct side agent, server;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    assert_true(mux_open(&agent.mux, &agent.channels[0]));
    carry(&agent, &server, SIZE_MAX);
    /* The server has accepted the channel and now closes it without sending anything. The agent
     * must see a reset. */
    mux_close(&server.mux, &server.channels[0]);
    server.refuses = true;
    assert_true(mux_open(&agent.mux, &agent.channels[1]));
    carry(&agent, &server, SIZE_MAX);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.ends[0], MUX_RESET);
    assert_int_equal(agent.ends[1], MUX_REFUSED);

    server.refuses = false;
    mux_go_away(&server.mux, MUX_STOPPING);
    /* The agent can still open a channel, because the server's go-away frame has not reached it
     * yet. The server refuses that channel. */
    assert_true(mux_open(&agent.mux, &agent.channels[2]));
    carry(&agent, &server, SIZE_MAX);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.go_away, MUX_STOPPING + 1);
    assert_int_equal(agent.ends[2], MUX_REFUSED);
    assert_false(mux_open(&agent.mux, &agent.channels[3]));
    side_deinit(&agent);
    side_deinit(&server);
}

static void test_protocol_violations_end_the_connection(void **state)
{
    static const struct {
        const char *name, *hex;
    } cases[] = {
        {"version", "010100010000000100000000"},
        {"type", "000400010000000100000000"},
        {"even channel", "000100010000000200000000"},
        {"opened twice", "000100010000000100000000000100010000000100000000"},
        {"more than the window", "000000010000000100040001"},
        {"data after the end", "0001000500000001000000000000000000000001000000010a"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct side side;
        struct buffer bytes = {0};

        side_init(&side, false);
        unhex(cases[i].hex, &bytes);
        if (mux_feed(&side.mux, buffer_slice(&bytes))) {
            fail_msg("%s: was taken", cases[i].name);
        }
        const char *last = side.mux.out.data + side.mux.out.size - MUX_HEADER_BYTES;

        assert_int_equal(last[1], 3);
        assert_int_equal(last[11], MUX_PROTOCOL_ERROR);
        buffer_deinit(&bytes);
        side_deinit(&side);
    }
}

/* Frames that were in flight when their channel was closed are skipped, including their payload. */
static void test_closed_channel_is_skipped(void **state)
{
    static struct side agent, server;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    assert_true(mux_open(&agent.mux, &agent.channels[0]));
    assert_true(mux_open(&agent.mux, &agent.channels[1]));
    side_write(&agent, 0, 5000);
    side_write(&agent, 1, 500);
    /* Deliver only part of the first channel's payload, so that the channel is closed in the middle
     * of a frame. */
    carry(&agent, &server, 1000);
    mux_close(&server.mux, &server.channels[0]);
    carry(&agent, &server, SIZE_MAX);
    assert_int_equal(server.read[1], 500);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.ends[0], MUX_RESET);
    side_deinit(&agent);
    side_deinit(&server);
}

static void test_the_window_reopens_only_as_data_is_consumed(void **state)
{
    static struct side agent, server;

    (void)state;
    side_init(&agent, true);
    side_init(&server, false);
    server.holds = true;
    assert_true(mux_open(&agent.mux, &agent.channels[0]));
    side_write(&agent, 0, MUX_WINDOW_BYTES);
    carry(&agent, &server, SIZE_MAX);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.channels[0].send_bytes, 0);
    mux_taken(&server.mux, &server.channels[0], MUX_WINDOW_BYTES / 2 - 1);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.channels[0].send_bytes, 0);
    mux_taken(&server.mux, &server.channels[0], 1);
    carry(&server, &agent, SIZE_MAX);
    assert_int_equal(agent.channels[0].send_bytes, MUX_WINDOW_BYTES / 2);
    side_deinit(&agent);
    side_deinit(&server);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_both_sides_match_a_recorded_start),
        cmocka_unit_test(test_window_updates_match_the_recording),
        cmocka_unit_test(test_everything_arrives_in_order),
        cmocka_unit_test(test_exchange_is_two_frames),
        cmocka_unit_test(test_only_frames_that_the_peer_does_not_await_are_deferred),
        cmocka_unit_test(test_refusal_is_distinct_from_reset),
        cmocka_unit_test(test_protocol_violations_end_the_connection),
        cmocka_unit_test(test_closed_channel_is_skipped),
        cmocka_unit_test(test_the_window_reopens_only_as_data_is_consumed),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
