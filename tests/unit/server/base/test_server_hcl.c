/* Tests that HCL is converted to the JSON that Consul treats as equivalent, and that invalid HCL is
 * rejected with the position of the error. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdlib.h>
#include <string.h>

#include "server/base/hcl.h"
#include "tests/unit/support/unit.h"

static const struct {
    /* `expected` is the JSON equivalent of `text`, or the start of the error message if `text` is
     * invalid */
    const char *name, *text, *expected;
} cases[] = {
    {"nothing", "", "{}"},
    {"comments", "# a\n// b = 1\n/* c\n */ d = 1 # e\n", "{\"d\": 1}"},
    {"values", "a = \"x\"\nb=true\nc = false\nd = -12\ne = 1.5\nf = 0x10\n",
     "{\"a\": \"x\", \"b\": true, \"c\": false, \"d\": -12, \"e\": 1.5, \"f\": 16}"},
    {"a quoted key", "\"a b\" = 1", "{\"a b\": 1}"},
    {"escapes", "a = \"\\\"\\n\\\\ \\u00e9\\x41\\101\"", "{\"a\": \"\\\"\\n\\\\ \\u00e9AA\"}"},
    {"interpolation is kept, quotes and all", "a = \"${b(\"c\")}\"",
     "{\"a\": \"${b(\\\"c\\\")}\"}"},
    {"a list over lines", "a = [\n \"x\", # one\n \"y\",\n]\n", "{\"a\": [\"x\", \"y\"]}"},
    {"an object in a list", "a = [{ b = 1, c = [2] }, {}]",
     "{\"a\": [{\"b\": 1, \"c\": [2]}, {}]}"},
    {"a block", "ports {\n http = 8500\n}\n", "{\"ports\": {\"http\": 8500}}"},
    {"blocks that are lists even alone", "services { name = \"a\" }",
     "{\"services\": [{\"name\": \"a\"}]}"},
    {"repeated blocks", "service { name = \"a\" }\nservice { name = \"b\" }",
     "{\"service\": [{\"name\": \"a\"}, {\"name\": \"b\"}]}"},
    {"labels", "a \"b\" \"c\" { d = 1 }\ne = 2", "{\"a\": {\"b\": {\"c\": {\"d\": 1}}}, \"e\": 2}"},
    {"the last of two values", "a = 1\na = 2", "{\"a\": 2}"},
    {"a heredoc", "a = <<EOF\n  x\ny\nEOF\nb = 1", "{\"a\": \"  x\\ny\\n\", \"b\": 1}"},
    {"one with its indentation cut", "a = <<-EOF\n    x\n      y\n\n    EOF\n",
     "{\"a\": \"x\\n  y\\n\\n\"}"},
    {"lines of DOS", "a = 1\r\nb {\r\n c = <<E\r\nx\r\nE\r\n}\r\n",
     "{\"a\": 1, \"b\": {\"c\": \"x\\n\"}}"},
    {"an indented heredoc of DOS", "a = <<-E\r\n  x\r\n\r\n   y\r\n  E\r\n",
     "{\"a\": \"x\\n\\n y\\n\"}"},

    {"no value in a block", "a {\n b =\n}", "3:1: expected a value"},
    {"no value", "a = \nb = 1", "2:1: unknown value"},
    {"a text without quotes", "a = 1\nb = dc1", "2:5: unknown value: strings must be quoted"},
    {"no equals sign", "a 1", "1:3: expected '=' or '{'"},
    {"an open string", "a = \"x\nb = 1", "1:5: literal not terminated"},
    {"an open block", "a {\n b = 1\n", "3:1: a block is not closed"},
    {"an open list", "a = [1,", "1:8: a list is not closed"},
    {"an open heredoc", "a = <<EOF\nx\n", "1:5: heredoc not terminated"},
    {"an open comment", "a = 1 /* b", "1:7: comment not terminated"},
    {"a bad escape", "a = \"\\q\"", "1:6: illegal char escape"},
    {"a closing brace too many", "a = 1 }", "1:7: a name is expected here"},
    {"a no-break space", "a\xc2\xa0= 1",
     "1:2: expected '=' or '{': found U+00A0, a no-break space"},
    {"a typographic quote", "a = \xe2\x80\x9cx",
     "1:5: expected a value: found U+201C, a typographic"},
    {"no UTF-8", "a = \"\xff\"", "1:5: the string is not valid UTF-8"},
};

static void hcl_is_converted_to_equivalent_json(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};
        json_t *found = hcl_parse(slice_from_text(cases[i].text), &err);
        json_t *expected = json_loads(cases[i].expected, 0, NULL);

        if ((found == NULL) != (expected == NULL) ||
            (found != NULL ? !json_equal(found, expected)
                           : strstr(err.text, cases[i].expected) != err.text)) {
            char *text = json_dumps(found, 0);

            fail_msg("%s: %s%s", cases[i].name, text == NULL ? "" : text, err.text);
        }
        json_decref(found);
        json_decref(expected);
    }
}

static void excessive_nesting_is_refused(void **state)
{
    char text[4096];
    struct errmsg err = {""};

    (void)state;
    memset(text, '[', sizeof(text));
    memcpy(text, "a = ", 4);
    assert_null(hcl_parse(slice_from(text, sizeof(text)), &err));
    assert_non_null(strstr(err.text, "nested too deeply"));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(hcl_is_converted_to_equivalent_json),
        cmocka_unit_test(excessive_nesting_is_refused),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
