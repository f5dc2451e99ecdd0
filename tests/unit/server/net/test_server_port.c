/* Tests how the server port and HTTPS divide the event loop among TLS handshakes. The tests count
 * event loop iterations, and do not depend on time. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <poll.h>
#include <signal.h>
#include <unistd.h>

/* The tests examine the queues of these files. */
#include "server/net/handshake.c"
#include "server/net/port.c"
#include "tests/unit/support/unit.h"

enum { SOCKETS_MAX = HANDSHAKE_CROWD };

struct fixture {
    uv_loop_t loop;
    struct handshake_queue queue;
    struct port *port;
    struct trust trust; /* of both the port and `client` */
    struct sockaddr_storage address;
    int sockets[SOCKETS_MAX];
    size_t socket_count;
    struct stream client;
    bool admitted; /* The port has handed `client` over. */
};

static struct slice key_at(void *context, size_t position)
{
    (void)context;
    if (position > 0) {
        return SLICE_EMPTY;
    }
    return SLICE_LITERAL("0123456789abcdef");
}

static bool is_server(void *context, const char *ip)
{
    (void)context;
    return strcmp(ip, "127.0.0.2") == 0;
}

static void take(void *context, struct stream *stream)
{
    (void)stream;
    ((struct fixture *)context)->admitted = true;
}

static int setup(void **state)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));
    struct errmsg err = {""};

    assert_non_null(fixture);
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    fixture->trust =
        (struct trust){.keys = {.at = key_at}, .key_incoming = true, .key_outgoing = true};
    assert_int_equal(tls_context_new(&(struct tls_options){.own_authorities = true},
                                     &fixture->trust.keyed, &err),
                     0);
    assert_int_equal(port_new(&fixture->loop, "127.0.0.1", 0, &fixture->port, &err), 0);
    assert_int_equal(stream_address("127.0.0.1", port_number(fixture->port), &fixture->address), 0);
    port_guard(fixture->port, &fixture->trust);
    port_limit(fixture->port, 0);
    handshake_queue_init(&fixture->queue, &fixture->loop);
    port_queue_handshakes(fixture->port, &fixture->queue);
    port_prefer(fixture->port, is_server, NULL);
    port_serve(fixture->port, PORT_BYTE_LINK, take, fixture);
    *state = fixture;
    return 0;
}

static void close_sockets(struct fixture *fixture)
{
    while (fixture->socket_count > 0) {
        assert_int_equal(close(fixture->sockets[--fixture->socket_count]), 0);
    }
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;

    close_sockets(fixture);
    stream_close(&fixture->client);
    port_free(fixture->port);
    handshake_queue_close(&fixture->queue);
    assert_int_equal(uv_run(&fixture->loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    tls_context_free(fixture->trust.keyed);
    free(fixture);
    return 0;
}

static size_t stage_count(const struct fixture *fixture, enum guest_stage stage)
{
    return fixture->port->stages[stage].count;
}

static size_t step_count(const struct fixture *fixture)
{
    return fixture->queue.steps[HANDSHAKE_SERVER_PORT].count;
}

/* Runs one iteration. On a busy machine, no guest must time out, and the iteration must still count
 * as short. */
static void iterate(struct fixture *fixture)
{
    (void)uv_timer_stop(&fixture->port->timer);
    fixture->queue.waiting_since_ms = UINT64_MAX;
    (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
}

/* Runs the event loop until `condition` holds, without advancing any queued handshake. */
#define hold_until(fixture, condition)                                                             \
    while (!(condition)) {                                                                         \
        (void)uv_idle_stop(&(fixture)->queue.idle);                                                \
        iterate(fixture);                                                                          \
    }

static void resume_handshakes(struct fixture *fixture)
{
    fixture->queue.accepted = false;
    assert_int_equal(uv_idle_start(&fixture->queue.idle, queue_on_idle), 0);
}

static void send_to_all(const struct fixture *fixture, char byte)
{
    for (size_t i = 0; i < fixture->socket_count; i++) {
        assert_int_equal(send(fixture->sockets[i], &byte, 1, 0), 1);
    }
}

static void open_socket(struct fixture *fixture)
{
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    assert_int_equal(connect(fd, (struct sockaddr *)&fixture->address, sizeof(struct sockaddr_in)),
                     0);
    fixture->sockets[fixture->socket_count++] = fd;
}

/* Queues `count` connections that announce TLS and then send nothing. */
static void queue_sockets(struct fixture *fixture, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        open_socket(fixture);
    }
    send_to_all(fixture, PORT_BYTE_KEY);
    hold_until(fixture, stage_count(fixture, GUEST_QUEUED) == count);
    resume_handshakes(fixture);
}

static void client_on_connect(struct stream *stream, int status)
{
    struct buffer protocol = {0};

    assert_int_equal(status, 0);
    buffer_put_u8(&protocol, PORT_BYTE_LINK);
    assert_int_equal(stream_send(stream, &protocol), 0);
}

static void client_on_close(struct stream *stream)
{
    (void)stream;
}

/* Begins a complete handshake from the address `ip`, and then claims to be a server. */
static void client_connect(struct fixture *fixture, const char *ip)
{
    static const struct stream_handlers handlers = {.on_connect = client_on_connect,
                                                    .on_close = client_on_close};

    assert_int_equal(stream_address(ip, 0, &fixture->trust.source), 0);
    assert_int_equal(port_connect_to(&fixture->trust, NULL, &fixture->client, &fixture->loop,
                                     (struct sockaddr *)&fixture->address, &handlers, fixture),
                     0);
}

static void test_an_iteration_begins_and_advances_only_a_few_handshakes(void **state)
{
    struct fixture *fixture = *state;
    const size_t count = 2 * (size_t)HANDSHAKE_BATCH_STEPS;

    queue_sockets(fixture, count);
    for (size_t begun = HANDSHAKE_BATCH_STARTS; begun <= count; begun += HANDSHAKE_BATCH_STARTS) {
        iterate(fixture);
        assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), begun);
    }
    send_to_all(fixture, 0x16); /* the first byte of a TLS handshake record */
    hold_until(fixture, step_count(fixture) == count);
    resume_handshakes(fixture);
    iterate(fixture);
    assert_int_equal(step_count(fixture), HANDSHAKE_BATCH_STEPS);
    iterate(fixture);
    assert_int_equal(step_count(fixture), 0);
    assert_false(uv_is_active((uv_handle_t *)&fixture->queue.idle));
}

static void test_an_abandoned_connection_gets_no_handshake(void **state)
{
    struct fixture *fixture = *state;
    const struct port_guest *guest;

    queue_sockets(fixture, 10);
    close_sockets(fixture);
    TAILQ_FOREACH(guest, &fixture->port->stages[GUEST_QUEUED].guests, entry)
    {
        struct pollfd closed = {.fd = stream_descriptor(&guest->stream), .events = POLLIN};

        assert_int_equal(poll(&closed, 1, -1), 1);
    }
    queue_on_idle(&fixture->queue.idle);
    assert_int_equal(stage_count(fixture, GUEST_QUEUED), 0);
    assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), 0);
}

static void test_a_server_does_not_wait_behind_agents(void **state)
{
    struct fixture *fixture = *state;

    queue_sockets(fixture, 10);
    client_connect(fixture, "127.0.0.2");
    hold_until(fixture, fixture->admitted);
    assert_int_equal(stage_count(fixture, GUEST_QUEUED), 10);
}

/* The client claims to be a server, but lacks a server's address. */
static void test_any_other_client_waits_but_idle_connections_do_not_block_it(void **state)
{
    struct fixture *fixture = *state;

    fixture->port->stages[GUEST_HANDSHAKE].count_max = 4;
    queue_sockets(fixture, 10);
    client_connect(fixture, "127.0.0.3");
    hold_until(fixture, stage_count(fixture, GUEST_QUEUED) == 11);
    resume_handshakes(fixture);
    while (!fixture->admitted) {
        iterate(fixture);
        assert_true(stage_count(fixture, GUEST_HANDSHAKE) <= 4);
    }
}

static void test_silent_connections_displace_only_each_other(void **state)
{
    struct fixture *fixture = *state;
    char byte;

    fixture->port->stages[GUEST_SILENT].count_max = 2;
    client_connect(fixture, "127.0.0.3");
    hold_until(fixture, stage_count(fixture, GUEST_QUEUED) == 1);
    for (size_t i = 0; i < 3; i++) {
        open_socket(fixture);
    }
    hold_until(fixture, recv(fixture->sockets[0], &byte, 1, MSG_DONTWAIT) == 0);
    assert_int_equal(stage_count(fixture, GUEST_SILENT), 2);
    assert_int_equal(stage_count(fixture, GUEST_QUEUED), 1);
}

static void test_neither_new_connections_nor_long_iterations_starve_the_handshakes(void **state)
{
    struct fixture *fixture = *state;

    assert_int_equal(queue_batches(true, HANDSHAKE_YIELD_MS - 1), 0);
    assert_int_equal(queue_batches(true, HANDSHAKE_YIELD_MS), 1);
    assert_int_equal(queue_batches(false, UINT64_MAX), HANDSHAKE_BATCHES_MAX);

    queue_sockets(fixture, 10);
    fixture->queue.accepted = true;
    fixture->queue.waiting_since_ms = uv_now(&fixture->loop) - 2 * (uint64_t)HANDSHAKE_BATCH_MS;
    queue_on_idle(&fixture->queue.idle);
    assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), 3 * HANDSHAKE_BATCH_STARTS);
}

static void count_start(struct stream *stream)
{
    (*(size_t *)stream->context)++;
}

/* The HTTPS connections have all arrived before those of the server port. */
static void test_the_ports_alternate_within_one_limit(void **state)
{
    enum { PAIRS = 3, HTTPS_COUNT = (PAIRS + 2) * HANDSHAKE_BATCH_STARTS };
    struct fixture *fixture = *state;
    struct handshake https[HTTPS_COUNT] = {0};
    size_t https_begun = 0;
    struct stream stream = {.context = &https_begun};

    for (size_t i = 0; i < HTTPS_COUNT; i++) {
        handshake_queue_start(&fixture->queue, HANDSHAKE_HTTPS, &https[i], &stream, count_start);
    }
    queue_sockets(fixture, (size_t)PAIRS * HANDSHAKE_BATCH_STARTS);
    for (size_t pair = 1; pair <= PAIRS; pair++) {
        iterate(fixture);
        assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), pair * HANDSHAKE_BATCH_STARTS);
        assert_int_equal(https_begun, (pair - 1) * HANDSHAKE_BATCH_STARTS);
        iterate(fixture);
        assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), pair * HANDSHAKE_BATCH_STARTS);
        assert_int_equal(https_begun, pair * HANDSHAKE_BATCH_STARTS);
    }
    /* A port without waiting handshakes takes no batch, and a closed connection gets none. */
    handshake_cancel(&https[HTTPS_COUNT - 1]);
    iterate(fixture);
    iterate(fixture);
    assert_int_equal(https_begun, HTTPS_COUNT - 1);
    assert_false(uv_is_active((uv_handle_t *)&fixture->queue.idle));
}

/* Reports a stall, after which the hold lasts until the test ends it. */
static void stall(struct fixture *fixture)
{
    port_note_stall(fixture->port);
    assert_true(uv_is_active((uv_handle_t *)&fixture->queue.hold));
    assert_int_equal(uv_timer_start(&fixture->queue.hold, queue_on_hold_end, UINT32_MAX, 0), 0);
}

static void test_after_a_stall_a_crowd_waits_but_a_server_does_not(void **state)
{
    struct fixture *fixture = *state;

    queue_sockets(fixture, HANDSHAKE_CROWD);
    stall(fixture);
    client_connect(fixture, "127.0.0.2");
    while (!fixture->admitted || uv_is_active((uv_handle_t *)&fixture->queue.idle)) {
        iterate(fixture);
    }
    assert_int_equal(stage_count(fixture, GUEST_QUEUED), HANDSHAKE_CROWD);

    assert_int_equal(uv_timer_start(&fixture->queue.hold, queue_on_hold_end, 0, 0), 0);
    while (stage_count(fixture, GUEST_HANDSHAKE) < HANDSHAKE_CROWD) {
        iterate(fixture);
    }
    port_note_stall(fixture->port); /* Repeated stalls must not keep the agents out. */
    assert_false(uv_is_active((uv_handle_t *)&fixture->queue.hold));
}

static void test_after_a_stall_a_few_connections_do_not_wait(void **state)
{
    struct fixture *fixture = *state;

    queue_sockets(fixture, HANDSHAKE_CROWD - 1);
    stall(fixture);
    iterate(fixture);
    assert_int_equal(stage_count(fixture, GUEST_HANDSHAKE), HANDSHAKE_BATCH_STARTS);
}

static void test_a_connection_that_stays_in_one_stage_is_closed(void **state)
{
    struct fixture *fixture = *state;

    queue_sockets(fixture, HANDSHAKE_BATCH_STARTS + 1);
    iterate(fixture);
    open_socket(fixture);
    hold_until(fixture, stage_count(fixture, GUEST_SILENT) == 1);
    for (size_t stage = GUEST_SILENT; stage <= GUEST_HANDSHAKE; stage++) {
        struct port_guest *guest;

        assert_true(fixture->port->stages[stage].count > 0);
        TAILQ_FOREACH(guest, &fixture->port->stages[stage].guests, entry)
        {
            guest->since_ms = uv_now(&fixture->loop) - PORT_STAGE_MS;
        }
    }
    port_on_timer(&fixture->port->timer);
    for (size_t stage = 0; stage < GUEST_STAGES; stage++) {
        assert_int_equal(fixture->port->stages[stage].count, 0);
    }
}

#define PORT_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        PORT_TEST(test_an_iteration_begins_and_advances_only_a_few_handshakes),
        PORT_TEST(test_an_abandoned_connection_gets_no_handshake),
        PORT_TEST(test_a_server_does_not_wait_behind_agents),
        PORT_TEST(test_any_other_client_waits_but_idle_connections_do_not_block_it),
        PORT_TEST(test_silent_connections_displace_only_each_other),
        PORT_TEST(test_neither_new_connections_nor_long_iterations_starve_the_handshakes),
        PORT_TEST(test_the_ports_alternate_within_one_limit),
        PORT_TEST(test_after_a_stall_a_crowd_waits_but_a_server_does_not),
        PORT_TEST(test_after_a_stall_a_few_connections_do_not_wait),
        PORT_TEST(test_a_connection_that_stays_in_one_stage_is_closed),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
