/* Tests the placeholders of the tables of messages. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/base/placeholder.h"
#include "tests/unit/support/unit.h"

static void messages_are_expanded(void **state)
{
    const struct placeholder values[] = {{"Node", SLICE_LITERAL("db1")},
                                         {"Nodes", SLICE_LITERAL("db1 and db2")},
                                         {"Empty", SLICE_EMPTY},
                                         {"Dash", SLICE_LITERAL("-x")},
                                         {"Hostile", SLICE_LITERAL("[{Empty}] %s")}};
    static const char *const cases[][2] = {
        {"{Node}, {Nodes}", "db1, db1 and db2"},
        {"a{Empty}b", "ab"},
        {"down[ on {Node}].", "down on db1."},
        {"down[ on {Node} for {Empty}].", "down."},
        {"{Empty}[{Node}][ {Empty}][ {Node}]", "db1 db1"},
        {"Set it to [] on {Node}, or to [a].", "Set it to [] on db1, or to [a]."},
        {"[<{Hostile}>]", "<[{Empty}] %s>"},
        {"`a {Node} {Nodes} {Empty}` {Nodes}", "`a db1 'db1 and db2' ''` db1 and db2"},
        {"[`a {Empty}`]{Nodes}", "db1 and db2"},
        {"`a -b={Dash} {Node} {Dash} {Dash}` {Dash} `c {Dash}`",
         "`a -b=-x db1 -- -x -x` -x `c -- -x`"},
        {"{Unknown} {Node", "{Unknown} {Node"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct buffer out = {0};

        placeholder_expand(&out, cases[i][0], values, ARRAY_COUNT(values));
        buffer_append_char(&out, '\0');
        assert_string_equal(out.data, cases[i][1]);
        buffer_deinit(&out);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(messages_are_expanded)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
