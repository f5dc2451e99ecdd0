/* Tests blocking queries on KV keys that one change wakes together. Only the matching queries wake,
 * and each gets the complete response to its own request, even if another one disconnects. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/api/http/http_conn.h"
#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

enum { HERD = 150 };

static void a_change_wakes_the_matching_queries_and_each_gets_its_own_response(void **state)
{
    static const struct {
        const char *request, *response;
    } kinds[] = {
        {"GET /v1/kv/herd?index=%llu HTTP/1.1\r\nHost: x\r\n\r\n", "\"Value\":\"Y2hhbmdlZA==\""},
        {"GET /v1/kv/herd?raw&index=%llu HTTP/1.1\r\nHost: x\r\n\r\n", "sandbox\r\n"},
        {"GET /v1/kv/herd?pretty&index=%llu HTTP/1.1\r\nHost: x\r\n\r\n",
         "\"Value\": \"Y2hhbmdlZA==\""},
        {"GET /v1/kv/her?keys&index=%llu HTTP/1.1\r\nHost: x\r\n\r\n", "[\"herd\"]"},
        {"GET /v1/kv/other?index=%llu HTTP/1.1\r\nHost: x\r\n\r\n", NULL},
    };
    struct http_fixture *fixture = *state;
    struct client clients[HERD];
    char request[128];

    http_fixture_put_text(fixture, "herd", "1");
    for (size_t i = 0; i < HERD; i++) {
        const size_t kind = i % (sizeof(kinds) / sizeof(kinds[0]));

        client_open(fixture, &clients[i]);
        /* Vary the `index` parameter, which must not affect the response that a query gets when it
         * wakes. */
        (void)snprintf(request, sizeof(request), kinds[kind].request,
                       (unsigned long long)fixture->consensus.index + (i > HERD / 2 ? 1 : 0));
        client_send(fixture, &clients[i], request);
    }
    step_until(fixture, watch_table_count(fixture->server.watches) == HERD);
    http_fixture_put_text(fixture, "unconcerned", "1");
    /* Writing the same value is not a change and wakes no query. */
    http_fixture_put_text(fixture, "herd", "1");
    http_fixture_put_text(fixture, "herd", "changed");
    for (size_t i = 0; i < HERD; i++) {
        const size_t kind = i % (sizeof(kinds) / sizeof(kinds[0]));

        if (kinds[kind].response != NULL) {
            client_expect(fixture, &clients[i], kinds[kind].response, 1);
            assert_int_equal(client_index(&clients[i]), fixture->consensus.index);
        }
    }
    loop_steps(fixture, 20);
    for (size_t i = 0; i < HERD; i++) {
        client_read(&clients[i]);
        const size_t kind = i % (sizeof(kinds) / sizeof(kinds[0]));

        assert_int_equal(count_text(&clients[i], "HTTP/1.1 "), kinds[kind].response != NULL);
        client_close(&clients[i]);
    }
}

static void a_woken_waiter_may_disconnect_before_it_is_served(void **state)
{
    struct http_fixture *fixture = *state;
    struct client clients[2];

    http_fixture_put_text(fixture, "key", "1");
    for (size_t i = 0; i < 2; i++) {
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i],
                    "GET /v1/kv/key?index=2&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n");
    }
    step_until(fixture, watch_table_count(fixture->server.watches) == 2);
    http_fixture_put_text(fixture, "key", "2");
    assert_int_equal(fixture->server.http->conns->private.phase, HTTP_PHASE_QUEUED);
    /* Close the second client's connection (first in the list) after its query has been woken but
     * before it has been answered. */
    http_conn_close(fixture->server.http->conns);
    client_expect(fixture, &clients[0], "\"Value\":\"Mg==\"", 1);
    client_expect_close(fixture, &clients[1]);
    assert_int_equal(clients[1].size, 0);
    client_close(&clients[0]);
    client_close(&clients[1]);
}

static void a_large_value_is_encoded_once_for_all_its_waiters(void **state)
{
    enum { WAITERS = 20, BYTES = 400 * 1024 };
    struct http_fixture *fixture = *state;
    struct client clients[WAITERS];
    char *value = malloc(BYTES);

    assert_non_null(value);
    memset(value, 'v', BYTES);
    http_fixture_put_text(fixture, "key", "1");
    for (size_t i = 0; i < WAITERS; i++) {
        client_open(fixture, &clients[i]);
        small_window(&clients[i]);
        client_send(fixture, &clients[i],
                    "GET /v1/kv/key?index=2&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n");
    }
    step_until(fixture, watch_table_count(fixture->server.watches) == WAITERS);
    http_fixture_put(fixture, "key", value, BYTES);
    for (size_t i = 0; i < WAITERS; i++) {
        client_expect(fixture, &clients[i], "\"ModifyIndex\":3}]", 1);
        assert_in_range(clients[i].size, BYTES * 4 / 3, BYTES * 4 / 3 + 1024);
        client_close(&clients[i]);
    }
    free(value);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, small_setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_change_wakes_the_matching_queries_and_each_gets_its_own_response),
        TEST(a_woken_waiter_may_disconnect_before_it_is_served),
        TEST(a_large_value_is_encoded_once_for_all_its_waiters),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
