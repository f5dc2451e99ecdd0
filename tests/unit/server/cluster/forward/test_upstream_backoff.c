/* Tests when an agent dials a further server, and when it keeps a stalled connection. The servers
 * are listening sockets that nobody reads, as if their processes were frozen. The tests pass the
 * time as an argument. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>
#include <unistd.h>

#include "server/cluster/forward/upstream.c" /* The tests drive its timers directly. */
#include "server/net/mux_conn_internal.h"
#include "server/net/tcp.h"
#include "tests/unit/support/unit.h"

enum { SERVERS = 5, MAJORITY = 3 };

struct fixture {
    uv_loop_t loop;
    struct upstream *upstream;
    int listeners[SERVERS];
};

static int setup(void **state)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));
    struct upstream_server servers[SERVERS];

    assert_non_null(fixture);
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    const struct upstream_options options = {
        .loop = &fixture->loop, .datacenter = "dc1", .node_name = "agent", .hold_ms = 600 * 1000};

    assert_int_equal(upstream_new(&options, &fixture->upstream, NULL), 0);
    for (size_t i = 0; i < SERVERS; i++) {
        struct sockaddr_in address = {.sin_family = AF_INET,
                                      .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        socklen_t size = sizeof(address);
        const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

        assert_int_equal(bind(fd, (struct sockaddr *)&address, size), 0);
        assert_int_equal(listen(fd, 8), 0);
        assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &size), 0);
        fixture->listeners[i] = fd;
        servers[i] = (struct upstream_server){.id = {{(uint8_t)(i + 1)}},
                                              .name = "server",
                                              .address = "127.0.0.1",
                                              .port = ntohs(address.sin_port)};
    }
    upstream_set_servers(fixture->upstream, servers, SERVERS);
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;

    upstream_free(fixture->upstream);
    assert_int_equal(uv_run(&fixture->loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    for (size_t i = 0; i < SERVERS; i++) {
        assert_int_equal(close(fixture->listeners[i]), 0);
    }
    free(fixture);
    return 0;
}

/* Runs one event loop iteration without the upstream's timers. */
static void iterate(struct fixture *fixture)
{
    (void)uv_timer_stop(&fixture->upstream->timer);
    (void)uv_timer_stop(&fixture->upstream->mux_conns.timer);
    (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
}

/* Dials a server, and waits until its host has acknowledged the hello. */
static struct line *dial(struct fixture *fixture, size_t server)
{
    upstream_dial(fixture->upstream, &fixture->upstream->servers[server], false);
    struct line *line = LIST_FIRST(&fixture->upstream->lines);
    const struct mux_conn *conn = line->mux_conn;

    while (conn->state != MUX_CONN_HELLO || conn->mux.out.size > 0 ||
           tcp_progress(stream_descriptor(&conn->stream)).queued_bytes > 0) {
        iterate(fixture);
    }
    return line;
}

static size_t line_count(const struct upstream *upstream)
{
    const struct line *line;
    size_t count = 0;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        count++;
    }
    return count;
}

/* Runs the connections' timeouts as if `line` had been waiting for `waited_ms`. */
static void tick_after(struct fixture *fixture, struct line *line, uint64_t waited_ms)
{
    struct mux_conns *conns = &fixture->upstream->mux_conns;

    conns->tick_ms = uv_now(&fixture->loop);
    line->mux_conn->since_ms = conns->tick_ms - waited_ms;
    /* mux_conns_tick does nothing while the timer is stopped. */
    assert_int_equal(uv_timer_again(&conns->timer), 0);
    mux_conns_tick(conns, MUX_CONN_TICK_MS);
}

static void on_response(void *context, const struct upstream_response *response)
{
    (void)context;
    (void)response;
}

static void test_the_agent_backs_off_once_it_has_reached_a_majority(void **state)
{
    struct fixture *fixture = *state;
    struct upstream *upstream = fixture->upstream;
    uint64_t dialled_ms = 0;

    for (size_t i = 0; i < MAJORITY; i++) {
        assert_false(upstream_backs_off(upstream, dialled_ms));
        dialled_ms = dial(fixture, i)->dialled_ms;
    }
    assert_true(upstream_backs_off(upstream, dialled_ms + UPSTREAM_BACKOFF_MS / 2 - 1));
    assert_false(upstream_backs_off(upstream, dialled_ms + UPSTREAM_BACKOFF_MS));

    /* The timer obeys the rule. */
    upstream->dialled_ms = 0;
    LIST_FIRST(&upstream->lines)->dialled_ms = uv_now(&fixture->loop);
    upstream_on_timer(&upstream->timer);
    assert_int_equal(line_count(upstream), MAJORITY);
    LIST_FIRST(&upstream->lines)->dialled_ms -= UPSTREAM_BACKOFF_MS;
    upstream_on_timer(&upstream->timer);
    assert_int_equal(line_count(upstream), MAJORITY + 1);
}

static void test_a_waiting_client_shortens_the_back_off_but_a_heartbeat_does_not(void **state)
{
    static const unsigned char address[4] = {127, 0, 0, 1};
    static const struct upstream_handlers handlers = {0};
    const struct upstream_request heartbeat = {.method = "GET", .target = SLICE_LITERAL("/")};
    const struct upstream_terms terms = {.client = address, .client_bytes = sizeof(address)};
    struct fixture *fixture = *state;
    struct upstream *upstream = fixture->upstream;
    uint64_t dialled_ms = 0;

    for (size_t i = 0; i < MAJORITY; i++) {
        dialled_ms = dial(fixture, i)->dialled_ms;
    }
    assert_non_null(upstream_call(upstream, &heartbeat, on_response, NULL));
    assert_true(upstream_backs_off(upstream, dialled_ms + UPSTREAM_RETRY_MS_MAX));
    struct upstream_exchange *request =
        upstream_open(upstream, &terms, &(struct buffer){0}, &handlers, NULL);

    assert_true(upstream_backs_off(upstream, dialled_ms + UPSTREAM_RETRY_MS_MAX / 2 - 1));
    assert_false(upstream_backs_off(upstream, dialled_ms + UPSTREAM_RETRY_MS_MAX));
    upstream_close(request);
    assert_false(upstream_has_waiting_client(upstream, uv_now(&fixture->loop)));
    upstream_probe(upstream); /* as after a DNS query */
    assert_true(upstream_has_waiting_client(upstream, uv_now(&fixture->loop)));
}

static void test_a_client_that_waits_for_a_call_of_the_agent_counts_as_waiting(void **state)
{
    const struct upstream_request token_lookup = {
        .method = "GET", .target = SLICE_LITERAL("/"), .for_client = true};
    struct fixture *fixture = *state;
    struct upstream_call *call = upstream_call(fixture->upstream, &token_lookup, on_response, NULL);

    assert_non_null(call);
    assert_true(upstream_has_waiting_client(fixture->upstream, uv_now(&fixture->loop)));
    upstream_cancel(call);
    assert_false(upstream_has_waiting_client(fixture->upstream, uv_now(&fixture->loop)));
}

static void test_only_repeated_refusals_pause_an_idle_agent_for_long(void **state)
{
    struct upstream *upstream = ((struct fixture *)*state)->upstream;
    struct upstream_peer *server = &upstream->servers[0];
    const uint64_t now_ms = 1000;

    upstream->server_count = 1;
    upstream_peer_failed(upstream, server, true, now_ms);
    assert_ptr_equal(upstream_choose(upstream, now_ms + UPSTREAM_RETRY_MS_MIN), server);
    for (size_t i = 0; i < 10; i++) {
        upstream_peer_failed(upstream, server, false, now_ms);
    }
    assert_null(upstream_choose(upstream, now_ms + UPSTREAM_RETRY_MS_MAX / 2 - 1));
    assert_ptr_equal(upstream_choose(upstream, now_ms + UPSTREAM_RETRY_MS_MAX), server);

    upstream_peer_failed(upstream, server, true, now_ms);
    assert_null(upstream_choose(upstream, now_ms + UPSTREAM_BACKOFF_MS / 2 - 1));
    assert_ptr_equal(upstream_choose(upstream, now_ms + UPSTREAM_BACKOFF_MS), server);
    upstream->queried_until_ms = UINT64_MAX;
    assert_ptr_equal(upstream_choose(upstream, now_ms + UPSTREAM_RETRY_MS_MAX), server);
}

static void test_idle_agents_of_a_large_site_return_to_a_failed_server_gradually(void **state)
{
    struct upstream *upstream = ((struct fixture *)*state)->upstream;
    struct upstream_peer *server = &upstream->servers[0];
    const uint64_t now_ms = 1000;
    const uint64_t pause_ms = 1000 * UPSTREAM_SPREAD_MS / 2;

    upstream->spread = UPSTREAM_SPREAD_MS_MAX / 2;
    upstream_set_crowd(upstream, 1000, false);
    upstream_peer_failed(upstream, server, false, now_ms);
    assert_non_null(upstream_choose(upstream, now_ms)); /* The other servers are tried at once. */

    upstream->server_count = 1;
    assert_null(upstream_choose(upstream, now_ms + pause_ms - 1));
    assert_ptr_equal(upstream_choose(upstream, now_ms + pause_ms), server);

    for (int member = 1; member >= 0; member--) {
        const uint64_t share_ms =
            member ? UPSTREAM_MEMBER_SPREAD_MS_MAX / 2 : UPSTREAM_SPREAD_MS_MAX / 2;

        upstream_set_crowd(upstream, 100000, member);
        upstream_peer_failed(upstream, server, false, now_ms);
        assert_null(upstream_choose(upstream, now_ms + share_ms - 1));
        assert_ptr_equal(upstream_choose(upstream, now_ms + share_ms), server);
    }
    upstream->queried_until_ms = UINT64_MAX;
    assert_ptr_equal(upstream_choose(upstream, now_ms + UPSTREAM_RETRY_MS_MAX), server);
}

static void test_pauses_vary_between_agents(void **state)
{
    const uint64_t first_ms = upstream_jitter_ms(1000);
    bool varies = false;

    (void)state;
    for (size_t i = 0; i < 100; i++) {
        const uint64_t pause_ms = upstream_jitter_ms(1000);

        assert_in_range(pause_ms, 500, 1000);
        varies = varies || pause_ms != first_ms;
    }
    assert_true(varies);
}

static void test_a_stalled_connection_is_kept_for_a_limited_time(void **state)
{
    struct fixture *fixture = *state;
    struct line *line = dial(fixture, 0);

    tick_after(fixture, line, MUX_CONN_STALLED_MS - 1);
    assert_int_equal(line_count(fixture->upstream), 1);
    tick_after(fixture, line, MUX_CONN_STALLED_MS);
    assert_int_equal(line_count(fixture->upstream), 0);
    assert_false(upstream_take_refusal(fixture->upstream));
}

static void test_a_stalled_connection_ends_if_another_server_responds(void **state)
{
    struct fixture *fixture = *state;
    struct line *stalled = dial(fixture, 0);
    struct line *other = dial(fixture, 1);

    other->up = true;
    other->mux_conn->since_ms = uv_now(&fixture->loop);
    tick_after(fixture, stalled, MUX_CONN_CONNECT_MS);
    assert_int_equal(line_count(fixture->upstream), 1);
    assert_ptr_equal(LIST_FIRST(&fixture->upstream->lines), other);
}

static void test_a_connection_with_unacknowledged_data_is_not_kept(void **state)
{
    static const char filler[64 * 1024];
    struct fixture *fixture = *state;
    struct line *line = dial(fixture, 0);
    const int fd = stream_descriptor(mux_conn_socket(line->mux_conn));

    while (send(fd, filler, sizeof(filler), MSG_DONTWAIT) > 0) {
    }
    tick_after(fixture, line, MUX_CONN_CONNECT_MS);
    assert_int_equal(line_count(fixture->upstream), 0);
}

static void test_the_other_attempts_end_when_a_server_responds(void **state)
{
    struct fixture *fixture = *state;
    struct upstream *upstream = fixture->upstream;

    (void)dial(fixture, 0);
    struct line *line = dial(fixture, 1);

    assert_true(upstream_end_old(upstream, uv_now(&fixture->loop)));
    assert_int_equal(line_count(upstream), 2);
    line_on_up(line->mux_conn);
    assert_false(upstream_end_old(upstream, uv_now(&fixture->loop)));
    assert_int_equal(line_count(upstream), 1);
    assert_ptr_equal(upstream->line, line);
}

static void on_timed_out(void *context, const struct upstream_response *response)
{
    assert_int_equal(response->status, 0);
    *(bool *)context = true;
}

/* A fit server may hold a write for as long as a restore takes. */
static void test_a_patient_call_times_out_only_without_a_fit_server(void **state)
{
    struct fixture *fixture = *state;
    struct upstream_request request = {
        .method = "PUT", .target = SLICE_LITERAL("/"), .timeout_ms = 1};
    struct line line = {0};
    bool ordinary = false, patient = false;

    assert_non_null(upstream_call(fixture->upstream, &request, on_timed_out, &ordinary));
    request.patient = true;
    assert_non_null(upstream_call(fixture->upstream, &request, on_timed_out, &patient));
    fixture->upstream->line = &line;
    while (!ordinary) {
        iterate(fixture);
    }
    assert_false(patient);
    line.unfit = true;
    while (!patient) {
        iterate(fixture);
    }
    fixture->upstream->line = NULL;
}

#define BACKOFF_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        BACKOFF_TEST(test_the_agent_backs_off_once_it_has_reached_a_majority),
        BACKOFF_TEST(test_a_waiting_client_shortens_the_back_off_but_a_heartbeat_does_not),
        BACKOFF_TEST(test_a_client_that_waits_for_a_call_of_the_agent_counts_as_waiting),
        BACKOFF_TEST(test_only_repeated_refusals_pause_an_idle_agent_for_long),
        BACKOFF_TEST(test_idle_agents_of_a_large_site_return_to_a_failed_server_gradually),
        cmocka_unit_test(test_pauses_vary_between_agents),
        BACKOFF_TEST(test_a_stalled_connection_is_kept_for_a_limited_time),
        BACKOFF_TEST(test_a_stalled_connection_ends_if_another_server_responds),
        BACKOFF_TEST(test_a_connection_with_unacknowledged_data_is_not_kept),
        BACKOFF_TEST(test_the_other_attempts_end_when_a_server_responds),
        BACKOFF_TEST(test_a_patient_call_times_out_only_without_a_fit_server),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
