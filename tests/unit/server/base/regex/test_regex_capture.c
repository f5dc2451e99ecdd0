/* Tests which text the groups of a regular expression capture, and patterns that are costly for
 * a backtracking matcher. The expectations are Go's. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/buffer.h"
#include "kv/util/macros.h"
#include "server/base/regex/regex.h"
#include "tests/unit/support/unit.h"

enum { GROUPS = 4 };

/* Checks the whole match and the first three groups, which `expected` joins with '|'. */
static void expect_groups(const char *pattern, struct slice text, const char *expected)
{
    struct errmsg err;
    struct regex *regex = regex_new_capturing(slice_from_text(pattern), &err);
    struct slice groups[GROUPS];
    struct buffer joined = {0};

    assert_non_null(regex);
    assert_true(regex_capture(regex, text, groups, GROUPS));
    for (size_t i = 0; i < GROUPS; i++) {
        buffer_append_slice(&joined, groups[i]);
        buffer_append_char(&joined, i + 1 < GROUPS ? '|' : '\0');
    }
    if (strcmp(joined.data, expected) != 0) {
        fail_msg("%s captured %s, not %s", pattern, joined.data, expected);
    }
    buffer_deinit(&joined);
    regex_free(regex);
}

static void groups_capture_as_in_go(void **state)
{
    static const struct {
        const char *pattern, *text, *expected;
    } cases[] = {
        {"(.*)-(.*)", "a-b-c", "a-b-c|a-b|c|"},
        {"(.*?)-(.*)", "a-b-c", "a-b-c|a|b-c|"},
        {"(.+?)(.+)", "abc", "abc|a|bc|"},
        {"(a?\?)(a*)", "aa", "aa||aa|"},
        {"(a{1,3}?)(a{2,})", "aaaa", "aaaa|a|aaa|"},
        {"(?U)(a+)(a+?)", "aaa", "aaa|a|aa|"},
        {"(a|ab)(c|bcd)", "abcd", "abcd|a|bcd|"},
        {"(a|b|c)+", "xabcx", "abc|c||"},
        {"((a)|(b))*", "ab", "ab|b|a|b"},
        {"(?:(a)x|(a)y)", "ay", "ay||a|"},
        {"(?P<tag>\\w+)\\.(?:v)(\\d)?$", "db.v", "db.v|db||"},
        {"(a){0}(b)", "ab", "b||b|"},
        {"\\b(\u00e9|b.)\\b", "ab1 b2", "b2|b2||"},
        {"(.)(.)(.)(.)(.)", "\u00e9bcde", "\u00e9bcde|\u00e9|b|c"},
        {"(a)(b)", "ac", "|||"},
        {"()", "", "|||"},
        /* A repeated group may prefer the empty string. */
        {"(|a)*", "aa", "|||"},
        {"(a*|b)*", "ba", "|||"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        expect_groups(cases[i].pattern, slice_from_text(cases[i].text), cases[i].expected);
    }
}

#define LABEL "ordersproductionprimaryeuropewestzoneclusternumber0123456789abc"

/* Plain backtracking would try every way to divide these names. */
static void an_ambiguous_template_has_a_result(void **state)
{
    static const struct {
        const char *pattern, *text, *expected;
    } cases[] = {
        {"^([a-z0-9]+-?)+$", LABEL ".eu", "|||"},
        {"^([a-z0-9]+-?){1,10}$", LABEL ".eu", "|||"},
        {"^(\\w+\\.?)+$", LABEL "." LABEL "." LABEL "-", "|||"},
        {"^(\\w|[a-z]|..)*-$", LABEL "-eu", "|||"},
        {"^(.*)(.*)(.*)(.*)(.*)-$", LABEL "-eu", "|||"},
        {"([a-z0-9]+-?)+$", LABEL ".eu-west", "eu-west|west||"},
        /* Each copy of the group reaches an offset at which another copy has failed. */
        {"^(a+){3}$", "aaa", "aaa|a||"},
        {"^(a|aa){1,2}b", "aaaab", "aaaab|aa||"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        expect_groups(cases[i].pattern, slice_from_text(cases[i].text), cases[i].expected);
    }
}

/* An ordinary backtracking matcher would need 2^1024 steps. */
static void nested_repetition_takes_linear_time(void **state)
{
    char text[1024];

    (void)state;
    memset(text, 'a', sizeof(text));
    expect_groups("((a*)*(a+)+)+b", slice_from(text, sizeof(text)), "|||");
}

/* The text is a check's output of the default maximum size. */
static void every_pattern_has_a_result_on_a_long_text(void **state)
{
    static const struct {
        const char *pattern;
        bool matches;
    } cases[] = {
        {"a(a+)+$", false},          {"a(a+)+!$", true},       {"a[a-z]*[0-9]", false},
        {"[a-z]{1000}[0-9]", false}, {"[a-z]{1000}!", true},   {".+[0-9]", false},
        {"x|\\w+[0-9]", false},      {"^a[a-z]*[0-9]", false}, {"^(.|\\n)*!$", true},
    };
    char text[4096];

    (void)state;
    memset(text, 'a', sizeof(text));
    text[sizeof(text) - 1] = '!';
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct errmsg err;
        struct regex *regex = regex_new(slice_from_text(cases[i].pattern), &err);

        assert_non_null(regex);
        if (regex_matches(regex, slice_from(text, sizeof(text))) != cases[i].matches) {
            fail_msg("%s does not give %d", cases[i].pattern, cases[i].matches);
        }
        regex_free(regex);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(groups_capture_as_in_go),
        cmocka_unit_test(an_ambiguous_template_has_a_result),
        cmocka_unit_test(nested_repetition_takes_linear_time),
        cmocka_unit_test(every_pattern_has_a_result_on_a_long_text),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
