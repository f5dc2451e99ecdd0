/* Tests a client agent whose servers stop receiving its packets. The tests drop the packets with a
 * socket filter, for which some kernels require CAP_NET_ADMIN. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <linux/filter.h>

#include "server/cluster/forward/upstream.c" /* The tests drive its timers directly. */
#include "tests/unit/support/relay_fixture.h"
#include "tests/unit/support/unit.h"

#define HEAD_END " HTTP/1.1\r\nHost: x\r\n"
#define GET(path) "GET " path HEAD_END "\r\n"
#define PUT(path, size, value) "PUT " path HEAD_END "Content-Length: " size "\r\n\r\n" value

/* Simulates a network outage. The server's end of the connection to the agent drops every
 * packet. */
static void drop_packets(const struct relay_server *server)
{
    struct sock_filter drop = BPF_STMT(BPF_RET | BPF_K, 0);
    const struct sock_fprog program = {.len = 1, .filter = &drop};
    unsigned count = 0;

    for (int fd = 0; fd < FD_SETSIZE; fd++) {
        struct sockaddr_in own = {0}, peer;
        socklen_t own_size = sizeof(own), peer_size = sizeof(peer);

        if (getsockname(fd, (struct sockaddr *)&own, &own_size) == 0 && own.sin_family == AF_INET &&
            ntohs(own.sin_port) == port_number(server->port) &&
            getpeername(fd, (struct sockaddr *)&peer, &peer_size) == 0) {
            assert_int_equal(
                setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof(program)), 0);
            count++;
        }
    }
    assert_true(count > 0);
}

static size_t count_lines(const struct upstream *upstream, bool only_silent)
{
    const struct line *line;
    size_t count = 0;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        count += line->up && (line->silent || !only_silent);
    }
    return count;
}

/* Regression test: the read waited for the six seconds that the connection takes to time out. */
static void test_a_read_leaves_a_silent_server_before_the_connection_fails(void **state)
{
    struct relay *relay = *state;
    struct relay_server *used = relay_used(relay);
    struct client client;

    drop_packets(used);
    client_open(&relay->fixture, &client);
    client_send(&relay->fixture, &client, GET("/v1/kv/a"));
    client_expect(&relay->fixture, &client, "404 Not Found", 1);
    assert_ptr_not_equal(relay_used(relay), used);
    assert_string_equal(relay->upstream->problem, "");
    client_close(&client);
}

/* If all servers are overloaded, moving would only add to their load. */
static void test_the_agent_stays_if_all_servers_are_silent(void **state)
{
    struct relay *relay = *state;
    struct upstream *upstream = relay->upstream;
    struct client client;

    (void)relay_used(relay);
    struct line *line = upstream->line;

    /* Give the agent a spare connection, as after an earlier silence. */
    (void)upstream_end_old(upstream, 0);
    upstream->spare_until_ms = UINT64_MAX;
    line->unfit = true;
    upstream_dial(upstream, upstream_choose(upstream, UINT64_MAX), false);
    struct line *spare = LIST_FIRST(&upstream->lines);

    spare->usable_ms = UINT64_MAX;
    step_until(&relay->fixture, spare->up);
    spare->usable_ms = 0;
    line->unfit = false;
    const uint64_t dialled_ms = upstream->dialled_ms;

    drop_packets(&relay->servers[0]);
    drop_packets(&relay->servers[1]);
    client_open(&relay->fixture, &client);
    client_send(&relay->fixture, &client, GET("/v1/kv/a"));
    step_until(&relay->fixture, count_lines(upstream, true) == RELAY_SERVERS);
    assert_ptr_equal(upstream->line, line);
    assert_int_equal(upstream->dialled_ms, dialled_ms);
    client_close(&client);
}

static void test_only_a_stalled_connection_is_replaced_after_an_outage(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct upstream *upstream = relay->upstream;
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, PUT("/v1/kv/a", "1", "1"));
    client_expect(fixture, &client, "\r\n\r\ntrue", 1);
    upstream_reconnect(upstream);
    assert_non_null(upstream->line);

    /* With no other server, only upstream_reconnect can replace the connection early. */
    relay_know(relay, (size_t)(relay_used(relay) - relay->servers), 1);
    drop_packets(relay_used(relay));
    client_send(fixture, &client, GET("/v1/kv/a"));
    step_until(fixture, mux_conn_ping_age_ms(upstream->line->mux_conn) >= UPSTREAM_RACE_MS);
    upstream_reconnect(upstream);
    assert_null(upstream->line);
    client_expect(fixture, &client, "\"Value\":\"MQ==\"", 1);
    client_close(&client);
}

static void test_a_silent_server_is_dropped_as_soon_as_gossip_agrees(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct relay_server *used = relay_used(relay);
    struct client client;

    relay_know(relay, (size_t)(used - relay->servers), 1);
    drop_packets(used);
    client_open(fixture, &client);
    client_send(fixture, &client, GET("/v1/kv/a"));
    step_until(fixture, !line_responds(relay->upstream->line));
    used->doubtful = true;
    relay_know(relay, 0, RELAY_SERVERS);
    assert_null(relay->upstream->line);
    client_expect(fixture, &client, "404 Not Found", 1);
    client_close(&client);
}

#define RELAY_TEST(name) cmocka_unit_test_setup_teardown(name, relay_setup, relay_teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        RELAY_TEST(test_a_read_leaves_a_silent_server_before_the_connection_fails),
        RELAY_TEST(test_the_agent_stays_if_all_servers_are_silent),
        RELAY_TEST(test_only_a_stalled_connection_is_replaced_after_an_outage),
        RELAY_TEST(test_a_silent_server_is_dropped_as_soon_as_gossip_agrees),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
