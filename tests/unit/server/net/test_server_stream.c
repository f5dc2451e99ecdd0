/* Tests streams over real connections. Plain and TLS streams must give the same guarantees. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <sys/un.h>

#include "server/net/address.h"
#include "tests/unit/support/stream_fixture.h"
#include "tests/unit/support/unit.h"

enum { MUCH_BYTES = 8 * 1024 * 1024 }; /* more than the socket buffers hold */

/* Runs the following block twice, without and with TLS. */
#define for_both(secure) for (int secure = 0; secure <= 1; secure++)

/* Returns the test data byte at offset `at`. */
static char pattern(size_t at)
{
    return (char)(at * 2654435761u >> 24);
}

static struct buffer pattern_bytes(size_t from, size_t size)
{
    struct buffer out = {0};
    char *at = buffer_reserve(&out, size);

    assert_non_null(at);
    for (size_t i = 0; i < size; i++) {
        at[i] = pattern(from + i);
    }
    out.size = size;
    return out;
}

static void assert_pattern(const struct buffer *got, size_t size)
{
    assert_int_equal(got->size, size);
    for (size_t i = 0; i < size; i++) {
        if (got->data[i] != pattern(i)) {
            fail_msg("byte %zu of %zu differs", i, size);
        }
    }
}

/* The state of an asynchronous write. Its completion callback increments `*count` and stores the
 * result in `*status`. */
struct counted {
    struct stream_write write;
    struct buffer bytes;
    unsigned *count;
    int *status;
};

static void counted_on_written(struct stream_write *write, int status)
{
    struct counted *counted = write->context;

    ++*counted->count;
    *counted->status = status;
    buffer_deinit(&counted->bytes);
    free(counted);
}

static void counted_write(struct stream *stream, size_t from, size_t size, unsigned *count,
                          int *status)
{
    struct counted *counted = calloc(1, sizeof(*counted));

    assert_non_null(counted);
    *counted = (struct counted){
        .write = {.on_written = counted_on_written, .context = counted},
        .bytes = pattern_bytes(from, size),
        .count = count,
        .status = status,
    };
    /* Write in two parts, like an HTTP head and body. */
    const uv_buf_t parts[2] = {
        uv_buf_init(counted->bytes.data, (unsigned)(size / 3)),
        uv_buf_init(counted->bytes.data + size / 3, (unsigned)(size - size / 3))};

    assert_int_equal(stream_write(stream, &counted->write, parts, 2), 0);
}

static void many_small_writes_of_all_kinds_arrive_in_order(void **state)
{
    enum { WRITES = 3000 };

    (void)state;
    for_both(secure)
    {
        struct pair pair;
        unsigned written = 0, requested = 0;
        size_t sent = 0;
        int status = 0;

        pair_open(&pair, secure);
        assert_int_equal(stream_read_start(&pair.server.stream), 0);
        for (size_t i = 0; i < WRITES; i++) {
            const size_t size = 1 + i % 7;
            struct buffer bytes = pattern_bytes(sent, size);
            const uv_buf_t part = uv_buf_init(bytes.data, (unsigned)size);

            if (i % 3 == 0) {
                assert_int_equal(stream_send(&pair.client.stream, &bytes), 0);
                sent += size;
            } else if (i % 3 == 1) {
                const int rc = stream_try_write(&pair.client.stream, &part, 1);

                assert_true(rc == UV_EAGAIN || rc > 0);
                sent += rc > 0 ? (size_t)rc : 0;
            } else {
                counted_write(&pair.client.stream, sent, size, &written, &status);
                requested++;
                sent += size;
            }
            buffer_deinit(&bytes);
            if (i % 100 == 0) {
                (void)uv_run(&pair.loop, UV_RUN_NOWAIT);
            }
        }
        loop_until(&pair.loop, pair.server.in.size >= sent && written == requested);
        assert_pattern(&pair.server.in, sent);
        assert_int_equal(status, 0);
        pair_shut(&pair);
    }
}

static void a_slow_reader_queues_writes_and_gets_all_data(void **state)
{
    (void)state;
    for_both(secure)
    {
        struct pair pair;
        struct buffer rest;
        unsigned written = 0;
        size_t sent = 0;
        int status = -1;
        int rc;

        pair_open(&pair, secure);
        do {
            struct buffer bytes = pattern_bytes(sent, 100 * 1000);
            const uv_buf_t part = uv_buf_init(bytes.data, (unsigned)bytes.size);

            rc = stream_try_write(&pair.client.stream, &part, 1);
            sent += rc > 0 ? (size_t)rc : 0;
            buffer_deinit(&bytes);
        } while (rc > 0);
        assert_int_equal(rc, UV_EAGAIN);
        counted_write(&pair.client.stream, sent, MUCH_BYTES, &written, &status);
        sent += MUCH_BYTES;
        rest = pattern_bytes(sent, 1000);
        assert_int_equal(stream_send(&pair.client.stream, &rest), 0);
        assert_null(rest.data); /* The stream has taken ownership of the buffer. */
        sent += 1000;
        assert_true(stream_queue_bytes(&pair.client.stream) > MUCH_BYTES / 2);
        assert_int_equal(written, 0);
        assert_int_equal(stream_read_start(&pair.server.stream), 0);
        loop_until(&pair.loop, pair.server.in.size >= sent && written > 0);
        assert_pattern(&pair.server.in, sent);
        assert_int_equal(status, 0);
        assert_int_equal(stream_queue_bytes(&pair.client.stream), 0);
        pair_shut(&pair);
    }
}

/* A reader that repeatedly pauses and resumes must receive all data. With TLS, the next data may
 * already be buffered in memory when the reader resumes, so the socket raises no event for it.
 * stream_read_start() must therefore schedule the delivery itself. */
static void a_paused_reader_loses_nothing(void **state)
{
    (void)state;
    for_both(secure)
    {
        struct pair pair;
        struct buffer bytes = pattern_bytes(0, 5000);

        pair_open(&pair, secure);
        pair.server.stops = true;
        pair.server.read_buffer_bytes = 99;
        assert_int_equal(stream_send(&pair.client.stream, &bytes), 0);
        assert_int_equal(stream_shutdown(&pair.client.stream), 0);
        while (pair.server.status != UV_EOF) {
            const size_t before = pair.server.in.size;

            assert_int_equal(stream_read_start(&pair.server.stream), 0);
            /* stream_read_start() never delivers data before it returns. */
            assert_int_equal(pair.server.in.size, before);
            loop_until(&pair.loop, !pair.server.stream.reading || pair.server.status == UV_EOF);
            assert_in_range(pair.server.in.size - before, 0, 99);
            for (int i = 0; i < 3; i++) { /* A stopped reader receives nothing. */
                (void)uv_run(&pair.loop, UV_RUN_NOWAIT);
            }
            assert_in_range(pair.server.in.size - before, 0, 99);
        }
        assert_pattern(&pair.server.in, 5000);
        pair_shut(&pair);
    }
}

static void a_half_closed_stream_still_reads(void **state)
{
    (void)state;
    for_both(secure)
    {
        struct pair pair;
        struct buffer question = pattern_bytes(0, MUCH_BYTES);
        struct buffer response = pattern_bytes(0, 1000);

        pair_open(&pair, secure);
        assert_int_equal(stream_read_start(&pair.client.stream), 0);
        assert_int_equal(stream_read_start(&pair.server.stream), 0);
        assert_int_equal(stream_send(&pair.client.stream, &question), 0);
        /* The shutdown must not discard the data that is still queued: the peer sees EOF only after
         * all of it. */
        assert_int_equal(stream_shutdown(&pair.client.stream), 0);
        loop_until(&pair.loop, pair.server.status != 0);
        assert_int_equal(pair.server.status, UV_EOF);
        assert_pattern(&pair.server.in, MUCH_BYTES);
        assert_int_equal(stream_send(&pair.server.stream, &response), 0);
        loop_until(&pair.loop, pair.client.in.size >= 1000);
        assert_pattern(&pair.client.in, 1000);
        assert_int_equal(pair.client.status, 0);
        pair_shut(&pair);
    }
}

static void a_lost_peer_is_reported_to_reader_and_writer(void **state)
{
    const struct linger reset = {.l_onoff = 1, .l_linger = 0};

    (void)state;
    for_both(secure)
    {
        struct pair pair;
        unsigned written = 0;
        int status = 0;

        pair_open(&pair, secure);
        assert_int_equal(stream_read_start(&pair.client.stream), 0);
        counted_write(&pair.client.stream, 0, MUCH_BYTES, &written, &status);
        assert_int_equal(setsockopt(stream_descriptor(&pair.server.stream), SOL_SOCKET, SO_LINGER,
                                    &reset, sizeof(reset)),
                         0);
        stream_close(&pair.server.stream);
        loop_until(&pair.loop, pair.client.status != 0 && written > 0);
        /* The kernel reports the reset only once. Whichever of the reader and the writer comes
         * second just sees a closed connection. */
        assert_true(pair.client.status == UV_ECONNRESET || pair.client.status == UV_EOF);
        assert_true(status == UV_ECONNRESET || status == UV_EPIPE);
        pair_shut(&pair);
    }
}

static void a_close_completes_every_pending_write(void **state)
{
    (void)state;
    for_both(secure)
    {
        struct pair pair;
        struct buffer bytes = pattern_bytes(0, MUCH_BYTES);
        unsigned written = 0;
        int status = 0;

        pair_open(&pair, secure);
        for (size_t i = 0; i < 5; i++) {
            counted_write(&pair.client.stream, i, MUCH_BYTES, &written, &status);
        }
        assert_int_equal(stream_send(&pair.client.stream, &bytes), 0);
        (void)uv_run(&pair.loop, UV_RUN_NOWAIT);
        stream_close(&pair.client.stream);
        assert_int_equal(written, 0);
        assert_int_equal(pair.client.closed, 0);
        loop_until(&pair.loop, pair.client.closed > 0);
        assert_int_equal(written, 5);
        assert_int_equal(status, UV_ECANCELED);
        pair_shut(&pair);
    }
}

static void a_closed_port_refuses_the_connection(void **state)
{
    struct sockaddr_storage address;
    struct sockaddr_in name = {.sin_family = AF_INET};
    socklen_t size = sizeof(name);
    struct pair pair;
    const int holder = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0); /* reserves a free port */

    (void)state;
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(bind(holder, (struct sockaddr *)&name, size), 0);
    assert_int_equal(getsockname(holder, (struct sockaddr *)&name, &size), 0);
    assert_int_equal(stream_address("127.0.0.1", ntohs(name.sin_port), &address), 0);
    pair_init(&pair);
    assert_int_equal(stream_connect(&pair.client.stream, &pair.loop,
                                    (const struct sockaddr *)&address, &end_handlers, &pair.client),
                     0);
    loop_until(&pair.loop, pair.client.status != 0);
    assert_int_equal(pair.client.status, UV_ECONNREFUSED);
    pair_shut(&pair);
    assert_int_equal(close(holder), 0);
}

/* A stream that is closed while it is still connecting must not get a connect callback. To make the
 * attempt hang, the test fills the listener's backlog. */
static void a_cancelled_connect_gets_no_callback(void **state)
{
    const unsigned limit_ms = 10;
    struct sockaddr_in name = {.sin_family = AF_INET};
    socklen_t size = sizeof(name);
    struct pair pair;
    int fillers[3];
    const int full = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    (void)state;
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(bind(full, (struct sockaddr *)&name, size), 0);
    assert_int_equal(listen(full, 0), 0);
    assert_int_equal(getsockname(full, (struct sockaddr *)&name, &size), 0);
    for (int i = 0; i < 3; i++) {
        fillers[i] = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        (void)connect(fillers[i], (struct sockaddr *)&name, size);
    }
    pair_init(&pair);
    assert_int_equal(stream_connect(&pair.client.stream, &pair.loop, (struct sockaddr *)&name,
                                    &end_handlers, &pair.client),
                     0);
    assert_int_equal(uv_run(&pair.loop, UV_RUN_NOWAIT), 1);
    stream_close(&pair.client.stream);
    loop_until(&pair.loop, pair.client.closed > 0);
    /* The status is unchanged, so the on_connect callback was not called. */
    assert_int_equal(pair.client.status, 0);
    assert_false(pair.client.up);

    /* In contrast, if the stream stays open and the kernel times the attempt out, the error is
     * reported. */
    pair.client.closed = 0;
    assert_int_equal(stream_connect(&pair.client.stream, &pair.loop, (struct sockaddr *)&name,
                                    &end_handlers, &pair.client),
                     0);
    assert_int_equal(setsockopt(stream_descriptor(&pair.client.stream), IPPROTO_TCP,
                                TCP_USER_TIMEOUT, &limit_ms, sizeof(limit_ms)),
                     0);
    loop_until(&pair.loop, pair.client.status != 0);
    assert_int_equal(pair.client.status, UV_ETIMEDOUT);
    pair_shut(&pair);
    for (int i = 0; i < 3; i++) {
        assert_int_equal(close(fillers[i]), 0);
    }
    assert_int_equal(close(full), 0);
}

static void a_connection_leaves_from_its_source_if_that_can_reach_the_target(void **state)
{
    static const struct {
        const char *source, *target, *seen;
    } cases[] = {
        {"127.0.0.7", "127.0.0.1", "127.0.0.7"},  {"0.0.0.0", "127.0.0.1", "127.0.0.1"},
        {"::", "127.0.0.1", "127.0.0.1"},         {"2001:db8::1", "127.0.0.1", "127.0.0.1"},
        {"::1", "::ffff:127.0.0.1", "127.0.0.1"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct sockaddr_storage source, target, peer;
        struct pair pair;
        char seen[INET6_ADDRSTRLEN];

        pair_init(&pair);
        assert_int_equal(stream_address(cases[i].source, 0, &source), 0);
        assert_int_equal(
            stream_address(cases[i].target, stream_listener_port(&pair.listener), &target), 0);
        assert_int_equal(stream_connect_from(&pair.client.stream, &pair.loop, &source,
                                             (struct sockaddr *)&target, &end_handlers,
                                             &pair.client),
                         0);
        loop_until(&pair.loop, pair.client.status != 0 || (pair.client.up && pair.server.up));
        assert_int_equal(pair.client.status, 0);
        assert_int_equal(stream_peer(&pair.server.stream, &peer), 0);
        assert_int_equal(address_format_ip((struct sockaddr *)&peer, seen, sizeof(seen)), 0);
        assert_string_equal(seen, cases[i].seen);
        pair_shut(&pair);
    }
}

static void a_source_that_this_host_has_lost_is_not_used(void **state)
{
    static const char *const cases[][2] = {{"192.0.2.1", "127.0.0.1"}, {"2001:db8::1", "::1"}};

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct sockaddr_storage source, target;
        struct pair pair;

        pair_init(&pair);
        assert_int_equal(stream_address(cases[i][0], 0, &source), 0);
        assert_int_equal(stream_address(cases[i][1], stream_listener_port(&pair.listener), &target),
                         0);
        assert_int_equal(stream_connect_from(&pair.client.stream, &pair.loop, &source,
                                             (struct sockaddr *)&target, &end_handlers,
                                             &pair.client),
                         0);
        pair_shut(&pair);
    }
}

static void a_unix_socket_is_a_stream_like_others(void **state)
{
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    struct buffer question = pattern_bytes(0, 1000);
    struct pair pair;
    char got[1000];

    (void)state;
    pair_init(&pair);
    (void)snprintf(name.sun_path, sizeof(name.sun_path), "%s/socket", pair.directory);
    const int listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(listener, (struct sockaddr *)&name, sizeof(name)), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(stream_connect(&pair.client.stream, &pair.loop, (struct sockaddr *)&name,
                                    &end_handlers, &pair.client),
                     0);
    loop_until(&pair.loop, pair.client.up);
    assert_int_equal(stream_read_start(&pair.client.stream), 0);
    assert_int_equal(stream_send(&pair.client.stream, &question), 0);
    const int peer = accept(listener, NULL, NULL);
    assert_int_equal(recv(peer, got, sizeof(got), MSG_WAITALL), sizeof(got));
    assert_int_equal(send(peer, got, sizeof(got), MSG_NOSIGNAL), sizeof(got));
    assert_int_equal(close(peer), 0);
    loop_until(&pair.loop, pair.client.status != 0);
    assert_int_equal(pair.client.status, UV_EOF);
    assert_pattern(&pair.client.in, 1000);
    assert_int_equal(close(listener), 0);
    assert_int_equal(unlink(name.sun_path), 0);
    pair_shut(&pair);
}

static void a_zeroed_stream_discards_writes_and_reads_nothing(void **state)
{
    static char bytes[100];
    const uv_buf_t parts[2] = {uv_buf_init(bytes, 60), uv_buf_init(bytes, 40)};
    struct buffer owned = pattern_bytes(0, 100);
    struct stream stream = {0};

    (void)state;
    assert_int_equal(stream_try_write(&stream, parts, 2), 100);
    assert_int_equal(stream_send(&stream, &owned), 0);
    assert_null(owned.data);
    assert_int_equal(stream_read_start(&stream), 0);
    stream_read_stop(&stream);
    assert_int_equal(stream_queue_bytes(&stream), 0);
    assert_int_equal(stream_descriptor(&stream), -1);
    assert_int_equal(stream_shutdown(&stream), 0);
    stream_close(&stream);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(many_small_writes_of_all_kinds_arrive_in_order),
        cmocka_unit_test(a_slow_reader_queues_writes_and_gets_all_data),
        cmocka_unit_test(a_paused_reader_loses_nothing),
        cmocka_unit_test(a_half_closed_stream_still_reads),
        cmocka_unit_test(a_lost_peer_is_reported_to_reader_and_writer),
        cmocka_unit_test(a_close_completes_every_pending_write),
        cmocka_unit_test(a_closed_port_refuses_the_connection),
        cmocka_unit_test(a_cancelled_connect_gets_no_callback),
        cmocka_unit_test(a_connection_leaves_from_its_source_if_that_can_reach_the_target),
        cmocka_unit_test(a_source_that_this_host_has_lost_is_not_used),
        cmocka_unit_test(a_unix_socket_is_a_stream_like_others),
        cmocka_unit_test(a_zeroed_stream_discards_writes_and_reads_nothing),
    };

    (void)signal(SIGPIPE, SIG_IGN); /* Ignore SIGPIPE, as the Proconsul daemon does. */
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
