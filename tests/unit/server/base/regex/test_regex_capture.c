/* Tests which text the groups of a regular expression capture, as in Go, and the budget. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/buffer.h"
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
    assert_int_not_equal(
        regex_capture(regex, text, groups, GROUPS, &(struct regex_budget){0}, &err), REGEX_ERROR);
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
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        expect_groups(cases[i].pattern, slice_from_text(cases[i].text), cases[i].expected);
    }
}

#define LABEL "ordersproductionprimaryeuropewestzoneclusternumber0123456789abc"

/* Plain backtracking would try every way to divide these names. */
static void an_ambiguous_template_stays_within_the_budget(void **state)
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

/* Matches `pattern` against `size` times 'a' and a '!'. */
static enum regex_result match_run(const char *pattern, size_t size, struct regex_budget *budget)
{
    struct errmsg err;
    struct regex *regex = regex_new(slice_from_text(pattern), &err);
    char text[4096];

    assert_non_null(regex);
    memset(text, 'a', size);
    text[size] = '!';
    const enum regex_result result = regex_match(regex, slice_from(text, size + 1), budget, &err);

    regex_free(regex);
    return result;
}

static void the_work_of_a_match_is_limited(void **state)
{
    static const struct {
        const char *pattern;
        enum regex_result expected;
    } cases[] = {
        {"a(a+)+$", REGEX_ERROR},
        /* No single position of the text needs much work. */
        {"a[a-z]*[0-9]", REGEX_ERROR},
        {"[a-z]{1000}[0-9]", REGEX_ERROR},
        /* Ordinary patterns stay within the limit. */
        {".+[0-9]", REGEX_NO_MATCH},
        {"x|\\w+[0-9]", REGEX_NO_MATCH},
        {"^a[a-z]*[0-9]", REGEX_NO_MATCH},
        {"^(.|\\n)*!$", REGEX_MATCH},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        if (match_run(cases[i].pattern, 4095, &(struct regex_budget){0}) != cases[i].expected) {
            fail_msg("%s does not give %d", cases[i].pattern, cases[i].expected);
        }
    }
}

static void the_matches_of_a_request_share_the_budget(void **state)
{
    struct regex_budget budget = {0};
    size_t count = 0;

    (void)state;
    for (size_t i = 0; i < REGEX_WORK_RESERVE; i++) {
        assert_int_equal(match_run("^a+!$", 10, &budget), REGEX_MATCH);
    }
    while (count < 100 && match_run("a(a+)+$", 10, &budget) == REGEX_NO_MATCH) {
        count++;
    }
    assert_in_range(count, 1, 99);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(groups_capture_as_in_go),
        cmocka_unit_test(an_ambiguous_template_stays_within_the_budget),
        cmocka_unit_test(the_work_of_a_match_is_limited),
        cmocka_unit_test(the_matches_of_a_request_share_the_budget),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
