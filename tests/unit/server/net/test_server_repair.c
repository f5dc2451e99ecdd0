/* Tests stream repair between two ends in simulated time. This file replaces the stream, TCP and
 * the event loop. Each end writes a known pattern, and every byte that arrives is checked. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "server/net/repair.h"
#include "server/net/tcp.h"
#include "tests/unit/support/unit.h"

enum { SOCKET_BYTES = 32 * 1024, DATAGRAMS_MAX = 256, TIMEOUT_MS = 10000, SEGMENT_BYTES = 1400 };

struct datagram {
    uint64_t due_ms;
    size_t size;
    char data[REPAIR_PACKET_BYTES];
};

static struct end {
    struct stream stream;
    struct repairs repairs;
    struct repair repair;
    uv_timer_cb on_timer;
    uint64_t timer_ms;
    struct buffer socket;         /* Written to TCP and not yet delivered. */
    struct stream_write *pending; /* Completes when `socket` has shrunk below SOCKET_BYTES. */
    uint64_t retransmit_ms, back_off_ms;
    struct datagram inbox[DATAGRAMS_MAX], last;
    uint64_t written, read, sent, lost, socket_total;
    uint64_t read_ms, longest_gap_ms;
    bool blocked, unauthorized;
    unsigned timeout_ms;
    int error;
} ends[2];

static struct {
    unsigned tcp_loss, udp_loss; /* In percent. */
    unsigned delay_ms, jitter_ms;
    bool peer_full;
} network;
static uint64_t now_ms, seed;

static unsigned draw(unsigned below)
{
    seed = seed * 6364136223846793005U + 1442695040888963407U;
    return (unsigned)(seed >> 33) % below;
}

static char pattern(uint64_t offset)
{
    return (char)(offset * 0x9E3779B97F4A7C15U >> 56);
}

static struct end *other(const struct end *end)
{
    return &ends[end == &ends[0]];
}

/* --- replacements --- */

uint64_t uv_now(const uv_loop_t *loop)
{
    (void)loop;
    return now_ms;
}

int uv_timer_init(uv_loop_t *loop, uv_timer_t *timer)
{
    timer->loop = loop;
    return 0;
}

int uv_timer_start(uv_timer_t *timer, uv_timer_cb callback, uint64_t timeout, uint64_t repeat)
{
    struct end *end = &ends[timer == &ends[1].repairs.timer];

    (void)repeat;
    end->on_timer = callback;
    end->timer_ms = now_ms + timeout;
    return 0;
}

int uv_timer_stop(uv_timer_t *timer)
{
    ends[timer == &ends[1].repairs.timer].timer_ms = 0;
    return 0;
}

int stream_descriptor(const struct stream *stream)
{
    return stream == &ends[1].stream;
}

size_t stream_queue_bytes(const struct stream *stream)
{
    (void)stream;
    return 0;
}

bool stream_is_authorized(const struct stream *stream)
{
    return !ends[stream_descriptor(stream)].unauthorized;
}

int stream_peer(const struct stream *stream, struct sockaddr_storage *out)
{
    (void)stream;
    out->ss_family = AF_INET;
    return 0;
}

int stream_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count)
{
    struct end *end = &ends[stream_descriptor(stream)];

    assert_int_equal(count, 1);
    if (end->socket.size >= SOCKET_BYTES) {
        return UV_EAGAIN;
    }
    const size_t space = SOCKET_BYTES - end->socket.size;
    const size_t size = parts->len < space ? parts->len : space;

    buffer_append(&end->socket, parts->base, size);
    return (int)size;
}

int stream_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                 unsigned count)
{
    struct end *end = &ends[stream_descriptor(stream)];

    assert_int_equal(count, 1);
    assert_null(end->pending);
    buffer_append(&end->socket, parts->base, parts->len);
    end->pending = write;
    return 0;
}

struct tcp_progress tcp_progress(int fd)
{
    return (struct tcp_progress){.queued_bytes = ends[fd].socket.size,
                                 .peer_full = network.peer_full};
}

void tcp_set_retransmission(int fd, unsigned timeout_ms, bool linear)
{
    (void)linear;
    ends[fd].timeout_ms = timeout_ms;
}

/* --- the two ends --- */

static void on_send(void *context, const struct sockaddr *to, struct slice bytes)
{
    struct end *end = context;

    (void)to;
    end->sent++;
    end->last =
        (struct datagram){now_ms + network.delay_ms + draw(network.jitter_ms + 1), bytes.size, {0}};
    memcpy(end->last.data, bytes.data, bytes.size);
    for (size_t i = 0; i < DATAGRAMS_MAX; i++) {
        if (other(end)->inbox[i].size == 0) {
            if (draw(100) >= network.udp_loss) {
                other(end)->inbox[i] = end->last;
            }
            return;
        }
    }
}

static void on_packet(void *context, const struct sockaddr_storage *peer, uint64_t lost)
{
    (void)peer;
    ((struct end *)context)->lost += lost;
}

static void on_data(struct repair *repair, struct slice bytes)
{
    struct end *end = repair->context;

    for (size_t i = 0; i < bytes.size; i++) {
        if (bytes.data[i] != pattern(end->read++)) {
            fail_msg("wrong byte at offset %llu", (unsigned long long)end->read - 1);
        }
    }
    if (bytes.size > 0) {
        const uint64_t gap_ms = now_ms - end->read_ms;

        end->longest_gap_ms = gap_ms > end->longest_gap_ms ? gap_ms : end->longest_gap_ms;
        end->read_ms = now_ms;
    }
}

static void on_writable(struct repair *repair)
{
    ((struct end *)repair->context)->blocked = false;
}

static void on_error(struct repair *repair, int error)
{
    ((struct end *)repair->context)->error = error;
    repair_stop(repair);
}

static void connect_ends(uint64_t first_seed, bool negotiate)
{
    static const struct repair_handlers handlers = {on_data, on_writable, on_error};
    struct buffer offers[2] = {{0}};

    memset(ends, 0, sizeof(ends));
    memset(&network, 0, sizeof(network));
    network.delay_ms = 1;
    now_ms = 1000;
    seed = first_seed;
    for (int i = 0; i < 2; i++) {
        struct end *end = &ends[i];

        repairs_init(&end->repairs, NULL);
        end->repairs.port = 8301;
        end->repairs.send = on_send;
        end->repairs.on_packet = on_packet;
        end->repairs.context = end;
        end->read_ms = now_ms;
        repair_start(&end->repair, &end->stream, 0, &handlers, end);
        assert_true(repair_offer(&end->repair, &end->repairs, TIMEOUT_MS, &offers[i]));
        assert_int_equal(offers[i].size, REPAIR_OFFER_BYTES);
    }
    for (int i = 0; i < 2; i++) {
        repair_accept(&ends[i].repair, negotiate ? buffer_slice(&offers[1 - i]) : SLICE_EMPTY);
        buffer_deinit(&offers[1 - i]);
    }
}

static void close_ends(void)
{
    for (int i = 0; i < 2; i++) {
        repair_stop(&ends[i].repair);
        if (ends[i].pending != NULL) {
            ends[i].pending->on_written(ends[i].pending, UV_ECANCELED);
        }
        buffer_deinit(&ends[i].socket);
    }
}

/* Writes the next `size` bytes of the pattern, unless the end is waiting for on_writable. */
static void write_bytes(struct end *end, size_t size)
{
    struct buffer bytes = {0};

    if (end->blocked || end->error != 0) {
        return;
    }
    for (size_t i = 0; i < size; i++) {
        buffer_append_char(&bytes, pattern(end->written + i));
    }
    const int rc = repair_write(&end->repair, &bytes, false);

    assert_true(rc == 0 || rc == UV_EAGAIN);
    end->blocked = rc == UV_EAGAIN;
    end->written += rc == 0 ? size : 0;
    buffer_deinit(&bytes);
}

/* Delivers one segment, or backs off as TCP does. */
static void tcp_step(struct end *end)
{
    const size_t size = end->socket.size < SEGMENT_BYTES ? end->socket.size : SEGMENT_BYTES;

    if (size == 0 || now_ms < end->retransmit_ms || network.peer_full) {
        return;
    }
    if (draw(100) < network.tcp_loss) {
        end->back_off_ms = end->back_off_ms == 0 ? 200 : 2 * end->back_off_ms;
        end->retransmit_ms = now_ms + (end->back_off_ms < 6400 ? end->back_off_ms : 6400);
        end->back_off_ms = end->retransmit_ms - now_ms;
        return;
    }
    const size_t known = repair_read(&other(end)->repair, size);

    on_data(&other(end)->repair, slice_from(end->socket.data + known, size - known));
    end->back_off_ms = 0;
    end->socket_total += size;
    end->socket.size -= size;
    memmove(end->socket.data, end->socket.data + size, end->socket.size);
    if (end->pending != NULL && end->socket.size < SOCKET_BYTES) {
        struct stream_write *write = end->pending;

        end->pending = NULL;
        write->on_written(write, 0);
    }
}

static bool receive(struct end *end, struct datagram datagram)
{
    return repairs_receive(&end->repairs, slice_from(datagram.data, datagram.size));
}

/* Runs for `ms`. Each end writes up to `bytes_max` bytes every 50 ms. */
static void run(unsigned ms, unsigned bytes_max)
{
    for (const uint64_t end_ms = now_ms + ms; now_ms < end_ms; now_ms++) {
        for (struct end *end = ends; end < ends + 2; end++) {
            if (bytes_max > 0 && now_ms % 50 == 0) {
                write_bytes(end, 1 + draw(bytes_max));
            }
            tcp_step(end);
            for (size_t i = 0; i < DATAGRAMS_MAX && other(end)->sent > 0; i++) {
                if (end->inbox[i].size > 0 && end->inbox[i].due_ms <= now_ms) {
                    assert_true(receive(end, end->inbox[i]));
                    end->inbox[i].size = 0;
                }
            }
            if (end->timer_ms != 0 && end->timer_ms <= now_ms) {
                end->timer_ms = 0;
                end->on_timer(&end->repairs.timer);
            }
        }
    }
}

static void assert_all_delivered(void)
{
    for (struct end *end = ends; end < ends + 2; end++) {
        assert_int_equal(end->error, 0);
        assert_false(end->blocked);
        assert_int_equal(other(end)->read, end->written);
    }
}

/* --- tests --- */

static void a_clean_connection_sends_no_datagrams(void **state)
{
    (void)state;
    connect_ends(1, true);
    run(2000, 100);
    run(1000, 200 * 1000); /* More than TCP can carry, so data waits in the socket. */
    network.peer_full = true;
    run(2 * TIMEOUT_MS, 100);
    network.peer_full = false;
    run(1000, 0);
    assert_all_delivered();
    assert_int_equal(ends[0].sent + ends[1].sent, 0);
    assert_int_equal(ends[0].timer_ms, 0);
    assert_true(ends[0].repair.out.history.held_bytes <= 4096);
    close_ends();
}

static void a_response_cancels_the_check_only_if_everything_has_arrived(void **state)
{
    (void)state;
    connect_ends(1, true);
    for (int lost = 0; lost < 2; lost++) {
        write_bytes(&ends[0], 100);
        if (!lost) {
            tcp_step(&ends[0]);
        }
        assert_int_not_equal(ends[0].timer_ms, 0);
        write_bytes(&ends[1], 100);
        tcp_step(&ends[1]);
        assert_int_equal(ends[0].timer_ms != 0, lost);
    }
    network.tcp_loss = 100;
    run(2 * REPAIR_STALL_MS, 0);
    assert_all_delivered();
    close_ends();
}

static void a_check_with_slack_runs_when_other_traffic_wakes_the_process(void **state)
{
    (void)state;
    connect_ends(1, true);
    ends[0].repairs.slack_ms = REPAIR_SLACK_MS;
    ends[0].retransmit_ms = UINT64_MAX;
    write_bytes(&ends[0], 100);
    run(REPAIR_STALL_MS + 20, 0);
    assert_int_equal(ends[0].sent, 0);
    write_bytes(&ends[1], 100);
    run(5, 0);
    assert_all_delivered();
    close_ends();
}

static void slack_delays_only_the_first_repair(void **state)
{
    (void)state;
    connect_ends(1, true);
    ends[0].repairs.slack_ms = REPAIR_SLACK_MS;
    network.tcp_loss = 100;
    write_bytes(&ends[0], 100);
    run(REPAIR_STALL_MS + REPAIR_SLACK_MS - 1, 0);
    assert_int_equal(ends[0].sent, 0);
    run(5, 0);
    assert_all_delivered();
    run(1000, 0);
    write_bytes(&ends[0], 100);
    run(REPAIR_STALL_MS + 20, 0);
    assert_all_delivered();
    close_ends();
}

static void loss_silences_plain_tcp_but_not_a_repaired_connection(void **state)
{
    (void)state;
    for (int negotiate = 0; negotiate < 2; negotiate++) {
        connect_ends(2, negotiate);
        network.tcp_loss = 50;
        network.udp_loss = 30;
        run(60 * 1000, 200);
        if (negotiate) {
            assert_in_range(ends[0].longest_gap_ms, 0, 500);
            assert_in_range(100 * ends[0].lost / ends[1].sent, 25, 35);
            assert_int_equal(ends[0].timeout_ms, REPAIR_UNACKNOWLEDGED_MS);
            network.tcp_loss = network.udp_loss = 0;
            run(REPAIR_LOSSY_MS + 2000, 0);
            assert_int_equal(ends[0].timeout_ms, TIMEOUT_MS);
        } else {
            assert_true(ends[0].longest_gap_ms > 2000);
            assert_int_equal(ends[0].sent, 0);
        }
        close_ends();
    }
}

/* Covers the bypass and the return to TCP, with datagrams that are lost and reordered. */
static void every_byte_arrives_once_and_in_order(void **state)
{
    unsigned bypassed = 0;

    (void)state;
    for (uint64_t first_seed = 0; first_seed < 20; first_seed++) {
        connect_ends(first_seed, true);
        for (int phase = 0; phase < 10; phase++) {
            network.tcp_loss = draw(3) * 45;
            network.udp_loss = draw(3) * 20;
            network.jitter_ms = draw(2) * 30;
            run(100 + draw(2000), 1U << (4 * draw(5)));
        }
        network.tcp_loss = network.udp_loss = 0;
        run(10 * 1000, 0);
        assert_all_delivered();
        bypassed += ends[0].socket_total < ends[0].written;
        /* TCP alone must work again. */
        network.udp_loss = 100;
        run(200, 100);
        assert_all_delivered();
        close_ends();
    }
    assert_true(bypassed >= 10);
}

static void an_outage_costs_few_datagrams_and_ends_promptly(void **state)
{
    (void)state;
    connect_ends(3, true);
    network.tcp_loss = network.udp_loss = 100;
    run(5000, 100);
    assert_in_range(ends[0].sent, 1, REPAIR_QUICK_TRIES + 5000 / REPAIR_PROBE_MS);
    assert_true(repair_awaits_response(&ends[0].repair));
    network.udp_loss = 0;
    run(2 * REPAIR_PROBE_MS, 0);
    assert_all_delivered();
    assert_false(repair_awaits_response(&ends[0].repair));
    /* TCP's own timeout is now long, so repair must detect a peer that is gone. */
    network.udp_loss = 100;
    run(TIMEOUT_MS, 100);
    assert_int_equal(ends[0].error, 0);
    run(2000, 100);
    assert_int_equal(ends[0].error, UV_ETIMEDOUT);
    close_ends();
}

static void the_rate_is_limited_and_falls_with_congestion(void **state)
{
    static const struct {
        unsigned delay_ms, per_second_min, per_second_max;
    } cases[] = {{1, REPAIR_CONNECTION_RATE / 2, REPAIR_CONNECTION_RATE + 10}, {300, 1, 15}};

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        connect_ends(4, true);
        network.tcp_loss = 100;
        network.delay_ms = cases[i].delay_ms;
        write_bytes(&ends[0], (size_t)4 * 1024 * 1024);
        run(5000, 0);
        assert_in_range(ends[0].sent / 5, cases[i].per_second_min, cases[i].per_second_max);
        close_ends();
    }
}

static void forged_replayed_and_unauthorized_datagrams_get_no_reply(void **state)
{
    (void)state;
    connect_ends(5, true);
    network.tcp_loss = network.udp_loss = 100;
    write_bytes(&ends[0], 100);
    run(100, 0);
    const struct datagram genuine = ends[0].last;

    for (size_t i = 0; i < genuine.size; i++) {
        struct datagram forged = genuine;

        forged.data[i] ^= 1;
        assert_int_equal(receive(&ends[1], forged), i > 0);
    }
    assert_true(receive(&ends[0], genuine)); /* Reflected to its sender. */
    assert_int_equal(ends[0].read + ends[1].read + ends[1].sent, 0);
    assert_true(receive(&ends[1], genuine));
    assert_true(receive(&ends[1], genuine));
    assert_int_equal(ends[1].read, 100);
    assert_int_equal(ends[1].sent, 1);
    assert_true(ends[1].last.size <= genuine.size);

    write_bytes(&ends[0], 100);
    run(100, 0);
    ends[1].unauthorized = true;
    assert_true(receive(&ends[1], ends[0].last));
    assert_int_equal(ends[1].error, UV_EACCES);
    assert_int_equal(ends[1].read, 100);
    close_ends();
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_clean_connection_sends_no_datagrams),
        cmocka_unit_test(a_response_cancels_the_check_only_if_everything_has_arrived),
        cmocka_unit_test(a_check_with_slack_runs_when_other_traffic_wakes_the_process),
        cmocka_unit_test(slack_delays_only_the_first_repair),
        cmocka_unit_test(loss_silences_plain_tcp_but_not_a_repaired_connection),
        cmocka_unit_test(every_byte_arrives_once_and_in_order),
        cmocka_unit_test(an_outage_costs_few_datagrams_and_ends_promptly),
        cmocka_unit_test(the_rate_is_limited_and_falls_with_congestion),
        cmocka_unit_test(forged_replayed_and_unauthorized_datagrams_get_no_reply),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
