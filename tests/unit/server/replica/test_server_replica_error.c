/* Tests the texts of the replica's errors. Servers send errors to each other as text, so each text
 * must identify exactly one error. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/replica/replica_error.h"
#include "tests/unit/support/unit.h"

static void each_error_is_recognised_by_its_text(void **state)
{
    (void)state;
    for (int error = REPLICA_ENOLEADER; error >= REPLICA_EREFUSED; error--) {
        const char *text = replica_strerror((enum replica_error)error);

        assert_string_not_equal(text, replica_strerror(REPLICA_OK));
        assert_int_equal(replica_error_from(slice_from_text(text)), error);
    }
}

static void an_unknown_error_text_is_a_refusal(void **state)
{
    (void)state;
    assert_int_equal(replica_error_from(SLICE_LITERAL("no more writes on Sundays")),
                     REPLICA_EREFUSED);
    assert_int_equal(replica_error_from(SLICE_EMPTY), REPLICA_EREFUSED);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_error_is_recognised_by_its_text),
        cmocka_unit_test(an_unknown_error_text_is_a_refusal),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
