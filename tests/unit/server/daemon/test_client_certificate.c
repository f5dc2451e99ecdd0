/* Tests when a client agent asks for a new certificate. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/daemon/client_certificate.c" /* The tests call its rule directly. */
#include "tests/unit/support/unit.h"

enum { NOW_MS = 1000 * 1000, RENEW_MS = 2 * NOW_MS };

static void test_an_outage_alone_is_no_reason_to_ask(void **state)
{
    const struct client_certificate certificate = {.renew_ms = RENEW_MS};

    (void)state;
    assert_false(certificate_is_wanted(&certificate, false, NOW_MS, NOW_MS));
    assert_true(certificate_is_wanted(&certificate, false, RENEW_MS, NOW_MS));
    assert_true(certificate_is_wanted(&certificate, true, RENEW_MS, NOW_MS));
}

static void test_refusals_cause_requests_with_growing_and_varying_pauses(void **state)
{
    struct client_certificate certificate = {.renew_ms = RENEW_MS};

    (void)state;
    client_certificate_note_refusal(&certificate);
    for (unsigned tries = 0; tries <= CERTIFICATE_REFUSED_DOUBLINGS; tries++) {
        const uint64_t pause_ms = (uint64_t)CERTIFICATE_REFUSED_MS << tries;

        certificate.refused_tries = tries;
        certificate.spread = 0;
        assert_false(certificate_is_wanted(&certificate, false, NOW_MS, pause_ms - 1));
        assert_true(certificate_is_wanted(&certificate, false, NOW_MS, pause_ms));
        certificate.spread = UINT8_MAX;
        assert_false(certificate_is_wanted(&certificate, false, NOW_MS, pause_ms / 2 - 1));
        assert_true(certificate_is_wanted(&certificate, false, NOW_MS, pause_ms / 2));
    }
}

static void test_a_connection_ends_the_requests_and_their_back_off(void **state)
{
    uv_loop_t loop;
    struct client_certificate certificate = {.options.loop = &loop,
                                             .running = true,
                                             .refused_tries = 3,
                                             .renew_ms = UINT64_MAX,
                                             .renew_wall_ms = UINT64_MAX};

    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    client_certificate_note_refusal(&certificate);
    client_certificate_tick(&certificate, true);
    assert_false(certificate_is_wanted(&certificate, false, NOW_MS, NOW_MS));
    assert_int_equal(certificate.refused_tries, 0);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_an_outage_alone_is_no_reason_to_ask),
        cmocka_unit_test(test_refusals_cause_requests_with_growing_and_varying_pauses),
        cmocka_unit_test(test_a_connection_ends_the_requests_and_their_back_off),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
