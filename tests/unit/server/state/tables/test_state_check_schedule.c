/* Tests the stored form of a check's interval and timeout, which any agent can send. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/validate.h"
#include "server/state/tables/check_schedule.h"
#include "tests/unit/support/unit.h"

static void expect_damage_is_rejected(char *text, size_t size)
{
    struct check_schedule schedule;

    for (size_t at = 0; at < size; at++) {
        const char was = text[at];

        assert_false(check_schedule_parse(slice_from(text, at), &schedule));
        text[at] = '\\';
        assert_false(check_schedule_parse(slice_from(text, size), &schedule));
        text[at] = was;
    }
}

static void a_schedule_round_trips_and_a_damaged_one_is_rejected(void **state)
{
    char text[CHECK_SCHEDULE_BYTES];
    struct check_schedule schedule;
    const struct slice stored = check_schedule_format(INT64_MAX, 1500, text);

    (void)state;
    assert_true(check_schedule_parse(stored, &schedule));
    assert_true(slice_equal(schedule.interval, SLICE_LITERAL("2562047h47m16.854775807s")));
    assert_true(slice_equal(schedule.timeout, SLICE_LITERAL("1.5\xc2\xb5s")));
    expect_damage_is_rejected(text, stored.size);
    assert_true(check_schedule_parse(check_schedule_format(INT64_MAX, INT64_MAX, text), &schedule));
    assert_int_equal(check_schedule_format(0, 1, text).size, 0);
}

/* Servers of earlier releases accept the text only if it is a valid Definition. */
static void a_schedule_with_a_server_name_is_also_a_definition(void **state)
{
    char text[CHECK_SCHEDULE_BYTES], name[CHECK_SCHEDULE_NAME_BYTES_MAX + 1];
    struct check_schedule schedule;
    struct slice stored =
        check_schedule_format_named(1000000000, 0, SLICE_LITERAL("pg_1.example"), text);
    json_t *definition = validate_parse_definition(stored);

    (void)state;
    assert_string_equal(json_string_value(json_object_get(definition, "TLSServerName")),
                        "pg_1.example");
    json_decref(definition);
    assert_true(check_schedule_parse(stored, &schedule));
    assert_true(slice_equal(schedule.tls_server_name, SLICE_LITERAL("pg_1.example")));
    assert_true(slice_equal(schedule.interval, SLICE_LITERAL("1s")));
    assert_int_equal(schedule.timeout.size, 0);
    expect_damage_is_rejected(text, stored.size);
    memset(name, 'a', sizeof(name));
    stored =
        check_schedule_format_named(INT64_MAX, INT64_MAX, slice_from(name, sizeof(name) - 1), text);
    assert_int_equal(check_schedule_server_name(stored).size, sizeof(name) - 1);
    stored = check_schedule_format_named(1, 1, slice_from(name, sizeof(name)), text);
    assert_true(check_schedule_parse(stored, &schedule) && schedule.tls_server_name.size == 0);
    stored = check_schedule_format_named(1, 1, SLICE_LITERAL("a\"b"), text);
    assert_true(check_schedule_parse(stored, &schedule) && schedule.tls_server_name.size == 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_schedule_round_trips_and_a_damaged_one_is_rejected),
        cmocka_unit_test(a_schedule_with_a_server_name_is_also_a_definition),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
