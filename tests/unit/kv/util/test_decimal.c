/* Tests the parser of decimal numbers. */

#include "tests/unit/support/unit.h"

#include "kv/util/decimal.h"
#include "kv/util/macros.h"

enum { UNCHANGED = 77 };

static void test_parse_accepts_only_digits_up_to_the_maximum(void **state)
{
    static const struct {
        const char *text;
        uint64_t max, expected;
    } cases[] = {
        {"0", 0, 0},
        {"65535", UINT16_MAX, 65535},
        {"65536", UINT16_MAX, UNCHANGED},
        {"000000000000000000000000012", 12, 12},
        {"18446744073709551615", UINT64_MAX, UINT64_MAX},
        {"18446744073709551616", UINT64_MAX, UNCHANGED},
        {"36893488147419103240", UINT64_MAX, UNCHANGED},
        {"", 9, UNCHANGED},
        {"+1", 9, UNCHANGED},
        {"-1", UINT64_MAX, UNCHANGED},
        {" 1", 9, UNCHANGED},
        {"1/", 99, UNCHANGED},
        {"1:", 99, UNCHANGED},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        uint64_t number = UNCHANGED;
        const bool valid = decimal_parse(slice_from_text(cases[i].text), cases[i].max, &number);

        if (number != cases[i].expected || valid != (cases[i].expected != UNCHANGED)) {
            fail_msg("\"%s\": valid=%d number=%llu", cases[i].text, valid,
                     (unsigned long long)number);
        }
    }
}

static void test_take_removes_the_digits_only_on_success(void **state)
{
    struct slice text = slice_from("256.19", 5);
    uint64_t number = UNCHANGED;

    (void)state;
    assert_false(decimal_take(&text, 255, &number));
    assert_true(decimal_take(&text, 256, &number));
    assert_int_equal(number, 256);
    assert_false(decimal_take(&text, 256, &number));
    assert_true(slice_equal(text, SLICE_LITERAL(".1")));
    text = slice_from(text.data + 1, 1);
    assert_true(decimal_take(&text, 256, &number));
    assert_int_equal(number, 1);
    assert_int_equal(text.size, 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_parse_accepts_only_digits_up_to_the_maximum),
        cmocka_unit_test(test_take_removes_the_digits_only_on_success),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
