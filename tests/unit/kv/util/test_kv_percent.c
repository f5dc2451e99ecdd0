/* Tests percent-encoding and decoding. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "tests/unit/support/unit.h"

static void assert_holds(struct buffer *buffer, const char *expected)
{
    buffer_append_char(buffer, '\0');
    assert_string_equal(buffer->data, expected);
    buffer_deinit(buffer);
}

static void encoding_keeps_only_the_literal_bytes(void **state)
{
    const struct slice text = SLICE_LITERAL("aZ0-._~/ +%\0\xff");
    struct buffer out = {0};

    (void)state;
    percent_encode(&out, text, PERCENT_UNRESERVED);
    assert_holds(&out, "aZ0-._~%2F%20%2B%25%00%FF");
    percent_encode(&out, SLICE_LITERAL("aZ"), "");
    assert_holds(&out, "%61%5A");
}

static void decoding_reports_and_copies_malformed_escapes(void **state)
{
    static const struct {
        const char *text, *decoded;
        enum percent_plus plus;
        bool valid;
    } cases[] = {
        {"", "", PERCENT_PLUS_IS_LITERAL, true},
        {"a%2fb%2F", "a/b/", PERCENT_PLUS_IS_LITERAL, true},
        {"%252F", "%2F", PERCENT_PLUS_IS_LITERAL, true},
        {"a+%2B", "a++", PERCENT_PLUS_IS_LITERAL, true},
        {"a+%2B", "a +", PERCENT_PLUS_IS_SPACE, true},
        {"%", "%", PERCENT_PLUS_IS_LITERAL, false},
        {"a%4", "a%4", PERCENT_PLUS_IS_LITERAL, false},
        {"%4g%41", "%4gA", PERCENT_PLUS_IS_LITERAL, false},
        {"%g4", "%g4", PERCENT_PLUS_IS_LITERAL, false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct buffer out = {0};

        if (percent_decode_append(&out, slice_from_text(cases[i].text), cases[i].plus) !=
            cases[i].valid) {
            fail_msg("%s", cases[i].text);
        }
        assert_holds(&out, cases[i].decoded);
    }
}

static void decoding_reverses_encoding_for_every_byte(void **state)
{
    struct buffer all = {0}, encoded = {0}, decoded = {0};

    (void)state;
    for (unsigned byte = 0; byte <= UINT8_MAX; byte++) {
        buffer_put_u8(&all, (uint8_t)byte);
    }
    percent_encode(&encoded, buffer_slice(&all), PERCENT_UNRESERVED);
    assert_true(percent_decode_append(&decoded, buffer_slice(&encoded), PERCENT_PLUS_IS_SPACE));
    assert_true(slice_equal(buffer_slice(&decoded), buffer_slice(&all)));
    buffer_deinit(&all);
    buffer_deinit(&encoded);
    buffer_deinit(&decoded);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(encoding_keeps_only_the_literal_bytes),
        cmocka_unit_test(decoding_reports_and_copies_malformed_escapes),
        cmocka_unit_test(decoding_reverses_encoding_for_every_byte),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
