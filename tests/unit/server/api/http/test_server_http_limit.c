/* Tests HTTP rate limits. The token buckets do not refill, so the results do not depend on the
 * clock. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

#define GET_KEY "GET /v1/kv/a"
#define PUT_KEY "PUT /v1/kv/a"
#define GET_NODES "GET /v1/catalog/nodes"
#define PUT_NODE "PUT /v1/catalog/register"
#define GET_EVENTS "GET /v1/event/list"
#define RETRY "the request rate is too high, try again"
#define ELSEWHERE "rate limit exceeded, try again later or against a different server"
#define LATER                                                                                      \
    "rate limit exceeded for operation that can only be performed by the leader, try again later"

static const struct rate two = {.limited = true, .per_second = 0, .burst = 2};

static struct http_limits *limits(struct http_fixture *fixture)
{
    return &fixture->server.http->options.limits;
}

/* Sends one request on a new connection. The response must have `status` and contain `text`. */
static void expect(struct http_fixture *fixture, const char *what, int status, const char *text)
{
    struct client client;
    char request[256];
    char line[32];

    (void)snprintf(request, sizeof(request),
                   "%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
                   what);
    (void)snprintf(line, sizeof(line), "HTTP/1.1 %d ", status);
    client_open(fixture, &client);
    client_send(fixture, &client, request);
    client_expect_close(fixture, &client);
    assert_non_null(client.data);
    if (strncmp(client.data, line, strlen(line)) != 0 || strstr(client.data, text) == NULL) {
        fail_msg("%s: \"%s\"", what, client.data);
    }
    client_close(&client);
}

static void nothing_is_limited_by_default(void **state)
{
    for (int i = 0; i < 20; i++) {
        expect(*state, PUT_KEY, 200, "true");
        expect(*state, GET_KEY, 200, "LockIndex");
    }
}

static void reads_and_writes_are_limited_each_by_its_own_rate(void **state)
{
    struct http_fixture *fixture = *state;

    limits(fixture)->reads = limits(fixture)->writes = two;
    limits(fixture)->enforced = true;
    expect(fixture, PUT_KEY, 200, "true");
    expect(fixture, PUT_KEY, 200, "true");
    /* The third write exceeds the limit. This server is the leader and every write goes through it,
     * so trying another server would not help. The status is therefore 503 ("try again later")
     * instead of 429 ("try a different server"). */
    expect(fixture, PUT_NODE, 503, LATER);
    expect(fixture, GET_KEY, 200, "LockIndex");
    expect(fixture, GET_KEY, 200, "LockIndex");
    expect(fixture, GET_NODES, 429, ELSEWHERE);
    expect(fixture, "DELETE /v1/kv/a", 500, RETRY);
    fixture->consensus.failure = CONSENSUS_ENOLEADER;
    /* This server is no longer the leader, so another server might accept the write, and the status
     * is 429. */
    expect(fixture, PUT_NODE, 429, ELSEWHERE);
    fixture->consensus.failure = CONSENSUS_OK;
    /* Endpoints that the agent serves from its own state are not rate limited. */
    expect(fixture, GET_EVENTS, 200, "[]");
    expect(fixture, "GET /", 200, "Consul Agent");
}

/* Regression test: Patroni retries status 500, but a single 429 or 503 demotes its primary. */
static void requests_for_keys_and_sessions_are_refused_with_500(void **state)
{
    static const char *const requests[] = {
        "GET /v1/kv/service/pg/?recurse=1",
        "PUT /v1/kv/service/pg/leader?acquire=11111111-2222-3333-4444-555555555555",
        "PUT /v1/session/renew/11111111-2222-3333-4444-555555555555",
        "PUT /v1/session/create",
        "PUT /v1/txn",
    };
    static const struct rate none = {.limited = true};
    struct http_fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(requests) / sizeof(requests[0]); i++) {
        limits(fixture)->requests = none;
        expect(fixture, requests[i], 500, RETRY);
        limits(fixture)->requests = (struct rate){0};
        limits(fixture)->reads = limits(fixture)->writes = none;
        limits(fixture)->enforced = true;
        expect(fixture, requests[i], 500, RETRY);
    }
}

static void permissive_mode_refuses_nothing(void **state)
{
    struct http_fixture *fixture = *state;

    limits(fixture)->reads = limits(fixture)->writes = two;
    for (int i = 0; i < 5; i++) {
        expect(fixture, PUT_KEY, 200, "true");
        expect(fixture, GET_KEY, 200, "LockIndex");
    }
}

static void rpc_rate_counts_reads_and_writes_together(void **state)
{
    struct http_fixture *fixture = *state;

    limits(fixture)->requests = two;
    expect(fixture, PUT_KEY, 200, "true");
    expect(fixture, GET_KEY, 200, "LockIndex");
    expect(fixture, PUT_NODE, 429, "Content-Length: 0\r\n");
    expect(fixture, GET_NODES, 429, "Content-Length: 0\r\n");
    expect(fixture, GET_EVENTS, 200, "[]");
}

static void a_changed_limit_applies_at_once(void **state)
{
    struct http_fixture *fixture = *state;

    limits(fixture)->requests = two;
    limits(fixture)->requests.burst = 0;
    expect(fixture, GET_NODES, 429, "");
    limits(fixture)->requests.per_second = 1e9;
    /* At the new rate, the empty token bucket refills within nanoseconds, so the next request is
     * admitted (404, because the key does not exist). */
    limits(fixture)->requests.burst = 2;
    expect(fixture, GET_KEY, 404, "");
    limits(fixture)->requests = (struct rate){0};
    for (int i = 0; i < 5; i++) {
        expect(fixture, GET_KEY, 404, "");
    }
    limits(fixture)->requests = two;
    expect(fixture, GET_KEY, 404, "");
    expect(fixture, GET_KEY, 404, "");
    expect(fixture, GET_NODES, 429, "");
}

static void unauthorized_requests_do_not_count_against_the_limit(void **state)
{
    struct http_fixture *fixture = *state;

    http_fixture_deny(fixture, "secret");
    limits(fixture)->requests = two;
    for (int i = 0; i < 5; i++) {
        expect(fixture, PUT_KEY, 403, "Permission denied");
        expect(fixture, GET_KEY "?token=wrong", 403, "ACL not found");
    }
    expect(fixture, PUT_KEY "?token=secret", 200, "true");
    expect(fixture, GET_KEY "?token=secret", 200, "LockIndex");
    expect(fixture, GET_KEY "?token=secret", 500, RETRY);
    fixture->config.acl.enabled = false;
}

/* The decisions that each limit made by itself, before there was a classifier. A row's facts are in
 * the order of struct request_facts, without claims_fence. '.' stands for both values. */
static void every_combination_of_facts_keeps_its_decisions(void **state)
{
    static const struct {
        const char *facts;
        bool anonymous, patronis, reads_first, lists_first;
    } rows[] = {
        /* agent, for client, token, may write, claims, own keys, blocks */
        {"0.0.0..", true, false, false, false},  {"11000..", true, false, false, false},
        {"100.0..", false, false, false, false}, {"11010..", false, false, false, false},
        {"..1.0..", false, false, false, false},

        {"0.0.10.", true, true, false, false},   {"110010.", true, true, false, false},
        {"100.10.", false, true, false, false},  {"110110.", false, true, false, false},
        {"..1.10.", false, true, false, false},

        {"0.0.111", true, true, false, false},   {"1100111", true, true, false, false},
        {"100.111", false, true, false, false},  {"1101111", false, true, false, false},

        {"0.0.110", true, true, true, false},    {"1100110", true, true, true, false},
        {"100.110", false, true, true, false},   {"1101110", false, true, true, false},
        {"..1.11.", false, true, true, true},
    };
    enum { FACTS = 7 };

    (void)state;
    for (unsigned bits = 0; bits < 2U << FACTS; bits++) {
        const struct request_facts facts = {.from_agent = bits & 1,
                                            .for_client = bits & 2,
                                            .has_token = bits & 4,
                                            .may_write = bits & 8,
                                            .claims_patroni = bits & 16,
                                            .reads_own_keys = bits & 32,
                                            .blocks = bits & 64,
                                            .claims_fence = bits & 128};
        const struct class_limits *row = &class_limits[request_classify(&facts)];
        unsigned matches = 0;

        for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
            unsigned at = 0;

            while (at < FACTS && rows[i].facts[at] != "10"[bits >> at & 1]) {
                at++;
            }
            if (at == FACTS) {
                matches++;
                assert_int_equal(row->anonymous, rows[i].anonymous);
                assert_int_equal(row->spare_conns, rows[i].patronis ? 64 : 0);
                assert_int_equal(row->own_quotas, rows[i].patronis);
                assert_int_equal(row->waits, !rows[i].patronis);
                assert_int_equal(row->reads_first, rows[i].reads_first);
                assert_int_equal(row->lists_first, rows[i].lists_first);
            }
        }
        assert_int_equal(matches, 1);
    }
}

static void the_manual_shows_the_limits_of_each_class(void **state)
{
    static const char *const names[CLASS_COUNT] = {
        "Anonymous", "Authenticated", "Claimed, anonymous", "Claimed", "Plausible, anonymous",
        "Plausible", "Patroni"};
    static char page[128 * 1024];
    FILE *file = fopen(LIMITS_PAGE, "r");
    struct buffer table = {0};

    (void)state;
    assert_non_null(file);
    assert_in_range(fread(page, 1, sizeof(page), file), 1, sizeof(page) - 1);
    assert_int_equal(fclose(file), 0);
    buffer_append_text(&table,
                       "| Class | Memory | Spare connections | Rates and writes | If a response "
                       "does not fit | Reads | Long listings |\n|---|---|--:|---|---|---|---|\n");
    for (size_t i = 0; i < CLASS_COUNT; i++) {
        const struct class_limits *row = &class_limits[i];

        buffer_printf(
            &table, "| %s | %s | %u | %s | %s | %s | %s |\n", names[i],
            row->anonymous ? "Half" : "All", row->spare_conns,
            row->own_quotas ? "Patroni's" : "Common", row->waits ? "Waits" : "Uses the rest",
            row->reads_first ? "First" : "In turn", row->lists_first ? "First" : "In turn");
    }
    buffer_append(&table, "\n", 2);
    if (strstr(page, table.data) == NULL) {
        fail_msg("%s lacks this table:\n%s", LIMITS_PAGE, table.data);
    }
    buffer_deinit(&table);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_combination_of_facts_keeps_its_decisions),
        cmocka_unit_test(the_manual_shows_the_limits_of_each_class),
        TEST(nothing_is_limited_by_default),
        TEST(reads_and_writes_are_limited_each_by_its_own_rate),
        TEST(permissive_mode_refuses_nothing),
        TEST(rpc_rate_counts_reads_and_writes_together),
        TEST(a_changed_limit_applies_at_once),
        TEST(unauthorized_requests_do_not_count_against_the_limit),
        TEST(requests_for_keys_and_sessions_are_refused_with_500),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
