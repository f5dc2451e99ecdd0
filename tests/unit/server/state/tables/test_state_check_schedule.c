/* Tests the stored form of a check's interval and timeout, which any agent can send. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/tables/check_schedule.h"
#include "tests/unit/support/unit.h"

static void a_schedule_round_trips_and_a_damaged_one_is_rejected(void **state)
{
    char text[CHECK_SCHEDULE_BYTES];
    struct check_schedule schedule;
    const struct slice stored = check_schedule_format(INT64_MAX, 1500, text);

    (void)state;
    assert_true(check_schedule_parse(stored, &schedule));
    assert_true(slice_equal(schedule.interval, SLICE_LITERAL("2562047h47m16.854775807s")));
    assert_true(slice_equal(schedule.timeout, SLICE_LITERAL("1.5\xc2\xb5s")));
    for (size_t at = 0; at < stored.size; at++) {
        const char was = text[at];

        assert_false(check_schedule_parse(slice_from(text, at), &schedule));
        text[at] = '\\';
        assert_false(check_schedule_parse(stored, &schedule));
        text[at] = was;
    }
    assert_true(check_schedule_parse(check_schedule_format(INT64_MAX, INT64_MAX, text), &schedule));
    assert_int_equal(check_schedule_format(0, 1, text).size, 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_schedule_round_trips_and_a_damaged_one_is_rejected),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
