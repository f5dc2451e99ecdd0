/* Tests a client agent that relays HTTP requests to two servers. The agent's clients must receive
 * the same bytes as they would directly from a server. The failure of a server must affect the
 * clients as little as possible. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/cluster/forward/upstream.c" /* The tests drive its timers directly. */
#include "tests/unit/support/relay_fixture.h"
#include "tests/unit/support/unit.h"

#define HEAD_END " HTTP/1.1\r\nHost: x\r\n"
#define GET(path) "GET " path HEAD_END "\r\n"
#define PUT(path, size, value) "PUT " path HEAD_END "Content-Length: " size "\r\n\r\n" value

enum { LONG_BYTES = 3 * 1000 * 1000 };

/* Returns a copy of the received data with the Date headers masked. The caller frees it. */
static char *without_dates(const struct client *client)
{
    char *text = strdup(client->data == NULL ? "" : client->data);
    char *at = text;

    while ((at = strstr(at, "Date: ")) != NULL) {
        memset(at, '-', strcspn(at, "\r"));
    }
    return text;
}

/* Sends `request` to `port` and returns everything received until the connection closes. The caller
 * frees the result. */
static char *send_request(struct relay *relay, uint16_t port, const char *request)
{
    struct client client;
    const uint16_t agent_port = relay->fixture.port;

    relay->fixture.port = port;
    client_open(&relay->fixture, &client);
    relay->fixture.port = agent_port;
    client_send(&relay->fixture, &client, request);
    client_expect_close(&relay->fixture, &client);
    char *text = without_dates(&client);

    client_close(&client);
    return text;
}

#define LAST "GET /v1/status/leader" HEAD_END "Connection: close\r\n\r\n"

static void test_responses_are_relayed_unchanged(void **state)
{
    static const struct {
        const char *name, *request;
    } cases[] = {
        {"read", GET("/v1/kv/a") LAST},
        {"missing key", GET("/v1/kv/none") LAST},
        {"raw", GET("/v1/kv/a?raw") GET("/v1/kv/a?raw") LAST},
        {"listing", GET("/v1/kv/?recurse&pretty") LAST},
        {"head", "HEAD /v1/kv/a" HEAD_END "\r\n" LAST},
        {"options", "OPTIONS /v1/kv/a" HEAD_END "\r\n" LAST},
        {"write", PUT("/v1/kv/b", "3", "abc") GET("/v1/kv/b?raw") LAST},
        {"chunked write",
         "PUT /v1/kv/c" HEAD_END
         "Transfer-Encoding: chunked\r\n\r\n2\r\nxy\r\n1;e=f\r\nz\r\n0\r\n\r\n" GET("/v1/kv/c?raw")
             LAST},
        {"delete", "DELETE /v1/kv/b" HEAD_END "\r\n" LAST},
        {"body that is not wanted", "GET /v1/kv/a" HEAD_END "Content-Length: 3\r\n\r\nabc" LAST},
        {"unknown session",
         PUT("/v1/kv/a?acquire=11111111-2222-3333-4444-555555555555", "1", "1") LAST},
        {"bad parameter", GET("/v1/kv/a?index=x") LAST},
        {"other method", "PATCH /v1/kv/a" HEAD_END "\r\n" LAST},
        {"path that is not clean", GET("/v1//status/../kv/a") LAST},
        {"no endpoint", GET("/v1/nonsense") LAST},
        {"root", GET("/") LAST},
        {"http 1.0", "GET /v1/kv/a HTTP/1.0\r\n\r\n"},
        {"http 1.0, kept", "GET /v1/kv/a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" LAST},
        {"garbage", "garbage\r\n\r\n"},
    };
    struct relay *relay = *state;

    http_fixture_put(&relay->fixture, "a", "1", 1);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char *direct = send_request(relay, relay->direct_port, cases[i].request);
        char *relayed = send_request(relay, relay->fixture.port, cases[i].request);

        if (strcmp(direct, relayed) != 0 || direct[0] == '\0') {
            fail_msg("%s: \"%s\", but through the agent \"%s\"", cases[i].name, direct, relayed);
        }
        free(direct);
        free(relayed);
    }
}

static void test_long_response_waits_for_a_slow_client(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    char *value = malloc(LONG_BYTES / 10);
    struct client client;

    memset(value, 'v', LONG_BYTES / 10);
    for (int i = 0; i < 10; i++) {
        char key[8];

        (void)snprintf(key, sizeof(key), "long%d", i);
        http_fixture_put(fixture, key, value, LONG_BYTES / 10);
    }
    free(value);
    client_open(fixture, &client);
    client_send(fixture, &client, GET("/v1/kv/long?recurse"));
    loop_steps(fixture, 100);
    client_send(fixture, &client, LAST);
    client_expect_close(fixture, &client);
    assert_true(client.size > LONG_BYTES / 3 * 4);
    assert_int_equal(count_text(&client, "\"Key\":\"long"), 10);
    assert_int_equal(count_text(&client, "127.0.0.1:8300"), 1);
    client_close(&client);
}

/* The agent must stream a long request body through to the server. The server's snapshot endpoint
 * in this fixture writes the whole body to a file and then responds with 404, so 404 means that the
 * upload succeeded. */
static void test_long_bodies_pass_through(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    char *body = malloc(LONG_BYTES);
    struct client client;

    memset(body, 'b', LONG_BYTES);
    client_open(fixture, &client);
    client_send(fixture, &client, "PUT /v1/snapshot" HEAD_END "Content-Length: 3000000\r\n\r\n");
    client_send_bytes(fixture, &client, body, LONG_BYTES);
    client_expect(fixture, &client, "404 Not Found", 1);
    client_send(fixture, &client,
                "PUT /v1/snapshot" HEAD_END "Transfer-Encoding: chunked\r\n\r\n2dc6c0\r\n");
    client_send_bytes(fixture, &client, body, LONG_BYTES);
    client_send(fixture, &client, "\r\n0\r\n\r\n" GET("/v1/status/leader"));
    client_expect(fixture, &client, "404 Not Found", 2);
    client_expect(fixture, &client, "127.0.0.1:8300", 1);
    client_close(&client);

    /* An oversized body is rejected before all of it has arrived. */
    client_open(fixture, &client);
    client_send(fixture, &client, "PUT /v1/kv/large" HEAD_END "Content-Length: 3000000\r\n\r\n");
    client_send_bytes(fixture, &client, body, LONG_BYTES / 2);
    client_expect(fixture, &client, "413 Request Entity Too Large", 1);
    client_close(&client);
    free(body);
}

static void test_waiting_query_moves_on_when_its_server_dies(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client client;

    http_fixture_put(fixture, "a", "1", 1);
    client_open(fixture, &client);
    struct relay_server *used = relay_used(relay);

    client_send(fixture, &client, GET("/v1/kv/a?index=1000&wait=60s"));
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    relay_kill(used);
    step_until(fixture, watch_table_count(fixture->server.watches) == 0);
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    assert_ptr_not_equal(relay_used(relay), used);
    fixture->consensus.index = 2000;
    http_fixture_put(fixture, "a", "2", 1);
    client_expect(fixture, &client, "\"Value\":\"Mg==\"", 1);
    assert_int_equal(count_text(&client, "HTTP/1.1"), 1);
    client_close(&client);
}

static void test_a_server_that_replies_to_pings_keeps_a_slow_request(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client client;

    (void)relay_used(relay);
    const struct line *line = relay->upstream->line;
    const uint64_t dialled_ms = relay->upstream->dialled_ms;

    fixture->consensus.hold = true;
    client_open(fixture, &client);
    client_send(fixture, &client, PUT("/v1/kv/a", "1", "1"));
    step_until(fixture, fixture->consensus.first != NULL);
    for (int i = 0; i < 4; i++) {
        const uint64_t heard_ms = mux_conn_heard_ms(line->mux_conn);

        step_until(fixture, mux_conn_heard_ms(line->mux_conn) > heard_ms);
    }
    assert_int_not_equal(line->pinged_ms, 0);
    assert_int_equal(relay->upstream->dialled_ms, dialled_ms);
    fixture->consensus.hold = false;
    fake_step(&fixture->consensus.step_timer);
    client_expect(fixture, &client, "\r\n\r\ntrue", 1);
    client_close(&client);
}

/* Regression test: an agent whose gossip port was blocked dropped all servers. */
static void test_servers_that_respond_are_used_whatever_gossip_says(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct relay_server *used = relay_used(relay);
    const struct line *line = relay->upstream->line;
    struct client client;

    relay->servers[0].doubtful = relay->servers[1].doubtful = true;
    relay_know(relay, 0, RELAY_SERVERS);
    assert_ptr_equal(relay->upstream->line, line);
    relay_kill(used);
    step_until(fixture, relay_used(relay) != used);
    client_open(fixture, &client);
    client_send(fixture, &client, PUT("/v1/kv/a", "1", "1"));
    client_expect(fixture, &client, "\r\n\r\ntrue", 1);
    client_close(&client);
}

/* Another cluster's server may have taken over the address of the failed one. */
static void test_a_failed_server_is_not_dialed_while_gossip_reports_a_live_one(void **state)
{
    struct relay *relay = *state;
    struct relay_server *used = relay_used(relay);
    struct client client;

    relay->servers[used == relay->servers ? 1 : 0].doubtful = true;
    relay_know(relay, 0, RELAY_SERVERS);
    relay_kill(used);
    client_open(&relay->fixture, &client);
    client_send(&relay->fixture, &client, GET("/v1/kv/a"));
    client_expect(&relay->fixture, &client, "500 Internal Server Error", 1);
    client_close(&client);
}

static void on_drained(void *context)
{
    *(bool *)context = true;
}

/* A server that shuts down gracefully hands its blocking queries back to the agent and finishes the
 * requests in progress. */
static void test_a_graceful_server_stop_fails_no_request(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client waiting, writing;
    bool drained = false;

    http_fixture_put(fixture, "a", "1", 1);
    client_open(fixture, &waiting);
    client_open(fixture, &writing);
    struct relay_server *used = relay_used(relay);

    client_send(fixture, &waiting, GET("/v1/kv/a?index=1000&wait=60s"));
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    fixture->consensus.hold = true;
    client_send(fixture, &writing, PUT("/v1/kv/b", "1", "1"));
    step_until(fixture, fixture->consensus.first != NULL);
    http_server_drain(used->http, 60000, on_drained, &drained);
    step_until(fixture, relay_used(relay) != used);
    fixture->consensus.hold = false;
    fake_step(&fixture->consensus.step_timer);
    client_expect(fixture, &writing, "\r\n\r\ntrue", 1);
    step_until(fixture, drained);
    relay_kill(used);
    client_send(fixture, &writing, PUT("/v1/kv/b", "1", "2"));
    client_expect(fixture, &writing, "\r\n\r\ntrue", 2);
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    assert_int_equal(waiting.size, 0);
    client_close(&waiting);
    step_until(fixture, watch_table_count(fixture->server.watches) == 0);
    client_close(&writing);
}

/* The server dies while a KV write and a session renewal are in flight. The write may have been
 * applied, so the agent returns an error and lets the client decide whether to repeat it. The
 * renewal is safe to repeat, so the agent retries it on the other server. */
static void test_write_of_unknown_outcome_is_an_error(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client writing, renewing;

    client_open(fixture, &writing);
    client_open(fixture, &renewing);
    struct relay_server *used = relay_used(relay);

    fixture->consensus.hold = true;
    client_send(fixture, &writing, PUT("/v1/kv/b", "1", "1"));
    client_send(fixture, &renewing,
                PUT("/v1/session/renew/11111111-2222-3333-4444-555555555555", "0", ""));
    step_until(fixture, fixture->consensus.first != NULL && fixture->consensus.first->next != NULL);
    relay_kill(used);
    client_expect(fixture, &writing, "500 Internal Server Error", 1);
    client_expect(fixture, &writing, "\r\n\r\nrpc error making call: EOF", 1);
    fixture->consensus.hold = false;
    fake_step(&fixture->consensus.step_timer);
    /* The agent has retried the renewal on the surviving server, which responds with 404 because
     * the session does not exist. */
    client_expect(fixture, &renewing, "404 Not Found", 1);
    assert_int_equal(count_text(&renewing, "HTTP/1.1"), 1);
    client_close(&writing);
    client_close(&renewing);
}

static void test_requests_wait_for_a_server(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client reading, watching;

    relay_know(relay, 0, 0);
    client_open(fixture, &reading);
    client_open(fixture, &watching);
    client_send(fixture, &reading, PUT("/v1/kv/a", "1", "1"));
    loop_steps(fixture, 20);
    relay_know(relay, 1, 1);
    client_expect(fixture, &reading, "\r\n\r\ntrue", 1);

    relay_know(relay, 0, 0);
    const uint64_t begin_ms = uv_hrtime() / 1000000;

    client_send(fixture, &watching, GET("/v1/kv/a?index=1&wait=5s"));
    client_send(fixture, &reading, GET("/v1/kv/a"));
    client_expect(fixture, &reading, "\r\n\r\nNo known Consul servers", 1);
    assert_true(uv_hrtime() / 1000000 - begin_ms >= RELAY_HOLD_MS - 5);
    /* While no server is known, the agent holds a blocking query even longer than an ordinary
     * request before it fails the query, because the client would otherwise retry in a tight
     * loop. */
    client_expect(fixture, &watching, "\r\n\r\nNo known Consul servers", 1);
    assert_true(uv_hrtime() / 1000000 - begin_ms >= UPSTREAM_HOLD_MS_MIN - 5);
    client_close(&reading);
    client_close(&watching);
}

/* An agent that is stopping fetches the current result for each pending blocking query and sends it
 * to the client, however the query states its wait time. */
static void test_stopping_agent_completes_waiting_queries(void **state)
{
    static const char *const requests[] = {
        GET("/v1/kv/a?wait=60s&index=1000"),   GET("/v1/kv/a?consistent=&index=1000"),
        GET("/v1/kv/a?index=1000&wait=0s"),    GET("/v1/kv/a?index=1000&wait="),
        GET("/v1/kv/a?index=1000&wait=%360s"), GET("/v1/kv/a?index=1000&wait=99999h"),
    };
    enum { COUNT = sizeof(requests) / sizeof(requests[0]) };
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client clients[COUNT], late;
    bool drained = false;

    http_fixture_put(fixture, "a", "1", 1);
    client_open(fixture, &late);
    client_send(fixture, &late, "GET /v1/kv/a?index=1000");
    for (size_t i = 0; i < COUNT; i++) {
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i], requests[i]);
    }
    step_until(fixture, watch_table_count(fixture->server.watches) == COUNT);
    http_server_drain(relay->agent, 60000, on_drained, &drained);
    client_send(fixture, &late, HEAD_END "\r\n");
    client_expect(fixture, &late, "\"Value\":\"MQ==\"", 1);
    client_close(&late);
    for (size_t i = 0; i < COUNT; i++) {
        client_expect(fixture, &clients[i], "\"Value\":\"MQ==\"", 1);
        client_close(&clients[i]);
    }
    step_until(fixture, drained);
}

static void test_stopping_agent_does_not_wait_for_a_server_that_has_no_result(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client client;
    bool drained = false;

    client_open(fixture, &client);
    client_send(fixture, &client, GET("/v1/kv/a?index=1000"));
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    fixture->consensus.hold = true;
    http_server_drain(relay->agent, 60000, on_drained, &drained);
    client_expect(fixture, &client, "\r\n\r\nthe agent is shutting down", 1);
    step_until(fixture, drained);
    client_close(&client);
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

static void rebalance(struct relay *relay)
{
    relay->upstream->rebalance_ms = 0;
    upstream_look(relay->upstream, 0);
    loop_step(&relay->fixture);
}

/* An agent periodically picks a server at random, so that a server that was down gets its share of
 * the agents again. A pending blocking query stays on the old connection, which is closed once the
 * query has finished. */
static void test_agents_rebalance_periodically(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct client client;

    http_fixture_put(fixture, "a", "1", 1);
    client_open(fixture, &client);
    client_send(fixture, &client, GET("/v1/kv/a?index=1000&wait=60s"));
    step_until(fixture, watch_table_count(fixture->server.watches) == 1);
    const struct relay_server *used = relay_used(relay);

    /* Rebalancing picks a server at random, so repeat it until it picks the other one. */
    while (relay_used(relay) == used) {
        rebalance(relay);
    }
    assert_int_equal(line_count(relay->upstream), 2);
    fixture->consensus.index = 2000;
    http_fixture_put(fixture, "a", "2", 1);
    client_expect(fixture, &client, "\"Value\":\"Mg==\"", 1);
    upstream_look(relay->upstream, 0);
    step_until(fixture, line_count(relay->upstream) == 1);
    assert_ptr_not_equal(relay_used(relay), used);
    client_close(&client);
}

/* Gives each server a fake consensus module of its own, so that the test can set their fitness
 * separately. */
static struct consensus *own_consensus(struct relay *relay, const struct relay_server *server)
{
    static struct consensus replicas[RELAY_SERVERS];
    struct consensus *consensus = &replicas[server - relay->servers];

    if (server->http->options.consensus != consensus) {
        *consensus = (struct consensus){.server = relay->fixture.consensus.server};
        server->http->options.consensus = consensus;
    }
    return consensus;
}

static struct relay_server *other_server(struct relay *relay, const struct relay_server *server)
{
    return &relay->servers[server == &relay->servers[0]];
}

/* Returns the number of requests that the agent has open on `server`. */
static size_t requests_on(const struct relay_server *server)
{
    size_t count = 0;

    for (const struct http_conn *conn = server->http->conns; conn != NULL; conn = conn->next) {
        count += conn->state == HTTP_CONN_BUSY;
    }
    return count;
}

/* The agent stays while no server is fit, and moves with its blocking query once one is. */
static void test_the_agent_follows_the_fit_server(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct relay_server *first = relay_used(relay), *second = other_server(relay, first);
    struct client waiting, reading;

    http_fixture_put(fixture, "a", "1", 1);
    client_open(fixture, &waiting);
    client_open(fixture, &reading);
    client_send(fixture, &waiting, GET("/v1/kv/a?index=1000"));
    step_until(fixture, requests_on(first) == 1);
    own_consensus(relay, first)->fitness = CONSENSUS_UNFIT_LEADERLESS;
    own_consensus(relay, second)->fitness = CONSENSUS_UNFIT_LEADERLESS;
    step_until(fixture,
               line_count(relay->upstream) == 2 && LIST_FIRST(&relay->upstream->lines)->up);
    client_send(fixture, &reading, GET("/v1/kv/a?stale"));
    client_expect(fixture, &reading, "\"Value\":\"MQ==\"", 1);
    assert_ptr_equal(relay_used(relay), first);

    own_consensus(relay, second)->fitness = CONSENSUS_FIT;
    step_until(fixture, requests_on(first) == 0 && requests_on(second) == 1);
    assert_ptr_equal(relay_used(relay), second);
    step_until(fixture, line_count(relay->upstream) == 1);
    assert_int_equal(waiting.size, 0);
    client_close(&waiting);
    client_close(&reading);
}

static void test_an_unfit_server_is_not_chosen_at_the_start_or_for_balance(void **state)
{
    struct relay *relay = *state;

    own_consensus(relay, &relay->servers[0])->fitness = CONSENSUS_UNFIT_OTHERS_FIT;
    for (int i = 0; i < 20; i++) {
        relay_know(relay, 0, 0);
        relay_know(relay, 0, RELAY_SERVERS);
        upstream_reconnect(relay->upstream);
        assert_ptr_equal(relay_used(relay), &relay->servers[1]);
        step_until(&relay->fixture, line_count(relay->upstream) == 1);
        rebalance(relay);
        step_until(&relay->fixture, line_count(relay->upstream) == 1);
        assert_ptr_equal(relay_used(relay), &relay->servers[1]);
    }
    /* When the fit server is lost, the unfit one is better than none. */
    relay_kill(&relay->servers[1]);
    step_until(&relay->fixture, relay_used(relay) == &relay->servers[0]);
}

/* A blocking query stays on the former server after a rebalance, but only while that one is fit. */
static void test_a_query_left_behind_moves_when_its_server_becomes_unfit(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct relay_server *first = relay_used(relay);
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client, GET("/v1/kv/a?index=1000"));
    step_until(fixture, requests_on(first) == 1);
    while (relay_used(relay) == first) {
        rebalance(relay);
    }
    assert_int_equal(requests_on(first), 1);
    own_consensus(relay, first)->fitness = CONSENSUS_UNFIT;
    step_until(fixture, requests_on(first) == 0 && requests_on(other_server(relay, first)) == 1);
    assert_int_equal(client.size, 0);
    client_close(&client);
}

static void test_the_server_sends_100_continue(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    char *body = calloc(1, LONG_BYTES);
    struct client client;

    client_open(fixture, &client);
    client_send(fixture, &client,
                "PUT /v1/snapshot" HEAD_END
                "Expect: 100-continue\r\nContent-Length: 3000000\r\n\r\n");
    client_expect(fixture, &client, "HTTP/1.1 100 Continue\r\n\r\n", 1);
    client_send_bytes(fixture, &client, body, LONG_BYTES);
    client_expect(fixture, &client, "404 Not Found", 1);
    client_send(fixture, &client,
                "PUT /v1/kv/a" HEAD_END "Expect: 100-continue\r\nContent-Length: 3000000\r\n\r\n");
    client_expect(fixture, &client, "413 Request Entity Too Large", 1);
    assert_int_equal(count_text(&client, "100 Continue"), 1);
    client_close(&client);
    free(body);
}

static void test_a_response_before_an_expected_body_closes_the_connection(void **state)
{
#define EXPECT(start, framing) start HEAD_END "Expect: 100-continue\r\n" framing "\r\n\r\n"
    static const char *const requests[] = {
        /* The server rejects the empty key before it reads the body. */
        EXPECT("PUT /v1/kv/", "Transfer-Encoding: chunked"),
        /* The server responds to a GET without reading its body. */
        EXPECT("GET /v1/kv/a", "Content-Length: 1"),
        EXPECT("PUT /v1/nonsense", "Transfer-Encoding: chunked"),
        EXPECT("PATCH /v1/kv/a", "Content-Length: 1"),
    };
#undef EXPECT
    struct relay *relay = *state;

    for (size_t i = 0; i < sizeof(requests) / sizeof(requests[0]); i++) {
        struct client client;

        client_open(&relay->fixture, &client);
        client_send(&relay->fixture, &client, requests[i]);
        client_expect(&relay->fixture, &client, "\r\nDate: ", 1);
        assert_int_equal(count_text(&client, "Connection: close\r\n"), 1);
        client_send(&relay->fixture, &client, "G");
        client_expect_close(&relay->fixture, &client);
        client_close(&client);
    }
}

static void test_sessions_belong_to_the_agents_node(void **state)
{
    struct relay *relay = *state;
    char *text = send_request(relay, relay->fixture.port,
                              PUT("/v1/session/create", "2", "{}") GET("/v1/session/list")
                                  GET("/v1/agent/self") LAST);

    assert_non_null(strstr(text, "\"Node\":\"node1\""));
    /* The agent in this fixture relays every request, but a server does not serve /v1/agent/self on
     * an agent's behalf, so that request gets 404. */
    assert_non_null(strstr(text, "404 Not Found"));
    free(text);
}

struct outcome {
    unsigned status;
    uint64_t index;
    char body[256];
    bool done;
};

static void on_outcome(void *context, const struct upstream_response *response)
{
    struct outcome *outcome = context;

    outcome->status = response->status;
    outcome->index = response->index;
    outcome->done = true;
    (void)snprintf(outcome->body, sizeof(outcome->body), "%.*s", (int)response->body.size,
                   response->body.data);
}

static void test_the_agent_can_make_its_own_calls(void **state)
{
    struct relay *relay = *state;
    struct http_fixture *fixture = &relay->fixture;
    struct outcome read = {0}, write = {0}, watch = {0}, late = {0}, large = {0};
    const struct upstream_request requests[] = {
        {.method = "PUT", .target = SLICE_LITERAL("/v1/kv/a"), .body = SLICE_LITERAL("hello")},
        {.method = "GET", .target = SLICE_LITERAL("/v1/kv/a?raw")},
        {.method = "GET", .target = SLICE_LITERAL("/v1/kv/a?raw"), .index = 5000, .wait_ms = 60000},
        {.method = "GET",
         .target = SLICE_LITERAL("/v1/kv/a?raw&index=9000&wait=60s"),
         .timeout_ms = 100},
        {.method = "GET", .target = SLICE_LITERAL("/v1/kv/a?raw"), .response_bytes_max = 100},
    };

    assert_non_null(upstream_call(relay->upstream, &requests[0], on_outcome, &write));
    step_until(fixture, write.done);
    assert_int_equal(write.status, 200);
    assert_string_equal(write.body, "true");
    assert_non_null(upstream_call(relay->upstream, &requests[1], on_outcome, &read));
    assert_non_null(upstream_call(relay->upstream, &requests[2], on_outcome, &watch));
    assert_non_null(upstream_call(relay->upstream, &requests[3], on_outcome, &late));
    assert_non_null(upstream_call(relay->upstream, &requests[4], on_outcome, &large));
    upstream_cancel(upstream_call(relay->upstream, &requests[1], on_outcome, NULL));
    step_until(fixture, read.done && late.done && large.done);
    assert_int_equal(read.status, 200);
    assert_string_equal(read.body, "hello");
    assert_int_equal(read.index, fixture->consensus.index);
    assert_int_equal(late.status, 0);
    assert_int_equal(large.status, 0);
    assert_string_equal(large.body, "the server's response is too large");

    /* Kill the server in use. The pending blocking query (`watch`) must move to the other
     * server. */
    relay_kill(relay_used(relay));
    loop_steps(fixture, 20);
    assert_false(watch.done);
    fixture->consensus.index = 6000;
    http_fixture_put(fixture, "a", "changed", 7);
    step_until(fixture, watch.done);
    assert_string_equal(watch.body, "changed");
    assert_int_equal(watch.index, 6001);
}

#define RELAY_TEST(name) cmocka_unit_test_setup_teardown(name, relay_setup, relay_teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        RELAY_TEST(test_responses_are_relayed_unchanged),
        RELAY_TEST(test_long_response_waits_for_a_slow_client),
        RELAY_TEST(test_long_bodies_pass_through),
        RELAY_TEST(test_waiting_query_moves_on_when_its_server_dies),
        RELAY_TEST(test_a_graceful_server_stop_fails_no_request),
        RELAY_TEST(test_write_of_unknown_outcome_is_an_error),
        RELAY_TEST(test_requests_wait_for_a_server),
        RELAY_TEST(test_stopping_agent_completes_waiting_queries),
        RELAY_TEST(test_stopping_agent_does_not_wait_for_a_server_that_has_no_result),
        RELAY_TEST(test_the_agent_follows_the_fit_server),
        RELAY_TEST(test_an_unfit_server_is_not_chosen_at_the_start_or_for_balance),
        RELAY_TEST(test_a_query_left_behind_moves_when_its_server_becomes_unfit),
        RELAY_TEST(test_agents_rebalance_periodically),
        RELAY_TEST(test_a_server_that_replies_to_pings_keeps_a_slow_request),
        RELAY_TEST(test_the_server_sends_100_continue),
        RELAY_TEST(test_a_response_before_an_expected_body_closes_the_connection),
        RELAY_TEST(test_sessions_belong_to_the_agents_node),
        RELAY_TEST(test_the_agent_can_make_its_own_calls),
        RELAY_TEST(test_servers_that_respond_are_used_whatever_gossip_says),
        RELAY_TEST(test_a_failed_server_is_not_dialed_while_gossip_reports_a_live_one),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
