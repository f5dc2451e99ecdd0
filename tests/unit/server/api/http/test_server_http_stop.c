/* Tests that a graceful shutdown closes the connections whose requests are still incomplete when
 * the drain period ends. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/http_client.h"
#include "tests/unit/support/unit.h"

static void on_drained(void *context)
{
    *(bool *)context = true;
}

/* Regression test: if the rest of a request arrived while the server's components were shutting
 * down, the request was passed to a freed component and the process crashed. */
static void test_what_is_incomplete_at_the_end_is_closed(void **state)
{
    static const char *const chunks[][2] = {
        {"GET /v1/agent/members HTTP/1.1\r\nHost: x\r\n", "\r\n"},
        {"PUT /v1/agent/check/pass/c HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n12", "345"},
        {"PUT /v1/session/none HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n12",
         "345GET /v1/agent/members HTTP/1.1\r\nHost: x\r\n\r\n"},
    };
    enum { CLIENTS = sizeof(chunks) / sizeof(chunks[0]) };
    struct http_fixture *fixture = *state;
    struct client clients[CLIENTS];
    bool drained = false;

    for (size_t i = 0; i < CLIENTS; i++) {
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i], chunks[i][0]);
    }
    loop_steps(fixture, 30);
    http_server_drain(fixture->server.http, 100, on_drained, &drained);
    for (int i = 0; i < 2 * CLIENT_WAIT_MS_MAX && !drained; i++) {
        loop_step(fixture);
    }
    assert_true(drained);
    for (size_t i = 0; i < CLIENTS; i++) {
        const unsigned before = (client_read(&clients[i]), count_text(&clients[i], "HTTP/1.1"));

        client_send(fixture, &clients[i], chunks[i][1]);
        client_expect_close(fixture, &clients[i]);
        assert_int_equal(count_text(&clients[i], "HTTP/1.1"), before);
        client_close(&clients[i]);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_what_is_incomplete_at_the_end_is_closed, setup,
                                        teardown),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
