/* Tests the texts of the consensus module's errors. Servers send errors to each other as text, so
 * each text must identify exactly one error. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/consensus/consensus_error.h"
#include "tests/unit/support/unit.h"

static void each_error_is_recognised_by_its_text(void **state)
{
    (void)state;
    for (int error = CONSENSUS_ENOLEADER; error >= CONSENSUS_EREFUSED; error--) {
        const char *text = consensus_strerror((enum consensus_error)error);

        assert_string_not_equal(text, consensus_strerror(CONSENSUS_OK));
        assert_int_equal(consensus_error_from(slice_from_text(text)), error);
    }
}

static void an_unknown_error_text_is_a_refusal(void **state)
{
    (void)state;
    assert_int_equal(consensus_error_from(SLICE_LITERAL("no more writes on Sundays")),
                     CONSENSUS_EREFUSED);
    assert_int_equal(consensus_error_from(SLICE_EMPTY), CONSENSUS_EREFUSED);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_error_is_recognised_by_its_text),
        cmocka_unit_test(an_unknown_error_text_is_a_refusal),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
