/* Tests the parsing of request targets into paths and parameters, and the JSON writer, without
 * sockets. The tables list what Go's net/url, net/http, strconv and encoding/json produce for the
 * same input. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <openssl/evp.h>

#include "server/api/http/http_dispatch.h"
#include "server/base/url_path.h"
#include "tests/unit/support/http_fixture.h"
#include "tests/unit/support/unit.h"

static void assert_text(const char *name, struct buffer *out, const char *expected)
{
    assert_false(out->failed);
    buffer_append_char(out, '\0');
    if (strcmp(out->data, expected) != 0) {
        fail_msg("%s: \"%s\", not \"%s\"", name, out->data, expected);
    }
    buffer_deinit(out);
}

static void test_paths_are_cleaned_as_go_cleans_them(void **state)
{
    static const struct {
        const char *path, *clean;
    } cases[] = {
        {"/", "/"},
        {"//", "/"},
        {"/a", "/a"},
        {"/a/", "/a/"},
        {"/a//b", "/a/b"},
        {"/a/./b", "/a/b"},
        {"/a/../b", "/b"},
        {"/../a", "/a"},
        {"/a/..", "/"},
        {"/a/b/../..", "/"},
        {"/a/b/..", "/a"},
        {"/a/b/../", "/a/"},
        {"/a/.", "/a"},
        {"/a/./", "/a/"},
        {"/.a/..b/c..", "/.a/..b/c.."},
        {"/a/...", "/a/..."},
        {"a", "/a"},
        {"", "/"},
        {"/v1/kv//../../x", "/x"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};

        url_path_clean(&out, slice_from_text(cases[i].path));
        assert_text(cases[i].path, &out, cases[i].clean);
    }
}

static void test_paths_are_escaped_as_go_escapes_them(void **state)
{
    static const struct {
        const char *path, *escaped;
    } cases[] = {
        {"/v1/kv/b+c'()*!", "/v1/kv/b+c%27%28%29%2A%21"},
        {"/a b?c#d%", "/a%20b%3Fc%23d%25"},
        {"/$&+,/:;=@", "/$&+,/:;=@"},
        {"/\xc5\xbe", "/%C5%BE"},
        {"/-_.~", "/-_.~"},
        {"/<\">", "/%3C%22%3E"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};

        http_path_escape(&out, slice_from_text(cases[i].path));
        assert_text(cases[i].path, &out, cases[i].escaped);
    }
}

static void test_printable_characters_match_go(void **state)
{
    static const struct {
        const char *name, *path;
        bool printable;
    } cases[] = {
        {"ASCII", "/azAZ09 ~!", true},
        {"tab", "/a\tb", false},
        {"DEL", "/a\x7f", false},
        {"escape", "/\x1b[0m", false},
        {"C1", "/\xc2\x85", false},
        {"no-break space", "/\xc2\xa0x", false},
        {"soft hyphen", "/\xc2\xad", false},
        {"letter", "/\xc5\xbe", true},
        {"zero width space", "/\xe2\x80\x8bx", false},
        {"line separator", "/\xe2\x80\xa8", false},
        {"right-to-left override", "/\xe2\x80\xae", false},
        {"private use", "/\xee\x80\x80", false},
        {"BOM", "/\xef\xbb\xbf", false},
        {"horse", "/\xf0\x9f\x90\x8e", true},
        {"no UTF-8", "/\xff", true},
        {"cut UTF-8", "/\xe2\x80", true},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        if (http_path_printable(slice_from_text(cases[i].path)) != cases[i].printable) {
            fail_msg("%s", cases[i].name);
        }
    }
    assert_false(http_path_printable((struct slice){"/a\0b", 4}));
}

static void test_unsigned_numbers_fail_with_gos_messages(void **state)
{
    static const struct {
        const char *text;
        uint64_t value;
        const char *error;
    } cases[] = {
        {"0", 0, NULL},
        {"007", 7, NULL},
        {"18446744073709551615", UINT64_MAX, NULL},
        {"18446744073709551616", 0,
         "strconv.ParseUint: parsing \"18446744073709551616\": value out of range"},
        {"99999999999999999999x", 0,
         "strconv.ParseUint: parsing \"99999999999999999999x\": invalid syntax"},
        {"", 0, "strconv.ParseUint: parsing \"\": invalid syntax"},
        {"-1", 0, "strconv.ParseUint: parsing \"-1\": invalid syntax"},
        {"+1", 0, "strconv.ParseUint: parsing \"+1\": invalid syntax"},
        {"1_0", 0, "strconv.ParseUint: parsing \"1_0\": invalid syntax"},
        {"\"<&\n", 0, "strconv.ParseUint: parsing \"\\\"<&\\n\": invalid syntax"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};
        uint64_t value = 0;
        const bool parsed = http_parse_u64(slice_from_text(cases[i].text), &value, &err);

        if (parsed != (cases[i].error == NULL) || value != cases[i].value ||
            (!parsed && strcmp(err.text, cases[i].error) != 0)) {
            fail_msg("\"%s\": %d, \"%s\"", cases[i].text, parsed, err.text);
        }
    }
}

/* The result of parse(): a dummy connection that holds the parsed request, and the HTTP error
 * status from parsing its target (0 on success). */
struct parsed {
    struct http_conn conn;
    int status;
};

static void parse(struct parsed *parsed, const char *target)
{
    memset(parsed, 0, sizeof(*parsed));
    parsed->conn.request.conn = &parsed->conn;
    parsed->conn.request.private = &parsed->conn.private;
    parsed->conn.request.method = HTTP_METHOD_GET;
    parsed->status = http_request_parse_target(&parsed->conn.request, slice_from_text(target));
}

static void test_targets_become_paths_and_parameters(void **state)
{
    static const struct {
        const char *target, *path, *params;
        int status;
        bool bad_query;
    } cases[] = {
        {"/v1/kv/a", "/v1/kv/a", "", 0, false},
        {"/v1/kv/a+b%2Fc%20d", "/v1/kv/a+b/c d", "", 0, false},
        {"/a?b", "/a", "b=", 0, false},
        {"/a?b=1&c=2&b=3", "/a", "b=1&b=3&c=2", 0, false},
        {"/a?z=1;y=2", "/a", "y=2&z=1", 0, false},
        {"/a?x=a+b%20c&y=%2B", "/a", "x=a+b+c&y=%2B", 0, false},
        {"/a?&&b&", "/a", "b=", 0, false},
        {"/a?=v", "/a", "=v", 0, false},
        {"/a?a=b=c", "/a", "a=b%3Dc", 0, false},
        {"/a?b?c", "/a", "b%3Fc=", 0, false},
        {"/a?", "/a", "", 0, false},
        {"/a?x=%zz", "/a", "", 0, true},
        {"/a?%", "/a", "", 0, true},
        {"/a?x=1&y=%4", "/a", "x=1", 0, true},
        {"http://h/a?b=1", "/a", "b=1", 0, false},
        {"HTTPS://h:1/a/b", "/a/b", "", 0, false},
        {"http://h", "/", "", 0, false},
        {"/a%zz", "", "", 400, false},
        {"/a%4", "", "", 400, false},
        {"a", "", "", 400, false},
        {"*", "", "", 400, false},
        {"h:80", "", "", 400, false},
        {"/a\x01", "", "", 400, false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer path = {0};
        struct buffer params = {0};
        struct parsed parsed;

        parse(&parsed, cases[i].target);
        if (parsed.status != cases[i].status ||
            parsed.conn.private.bad_query != cases[i].bad_query) {
            fail_msg("%s: %d", cases[i].target, parsed.status);
        }
        if (parsed.status == 0) {
            buffer_append_slice(&path, parsed.conn.request.path);
            http_params_encode(&params, &parsed.conn.request);
            assert_text(cases[i].target, &path, cases[i].path);
            assert_text(cases[i].target, &params, cases[i].params);
        }
        free(parsed.conn.private.text);
    }
}

static void test_parameters_are_limited(void **state)
{
    char target[3 + 2 * (HTTP_PARAMS_MAX + 1) + 1] = "/?a";
    struct parsed parsed;

    (void)state;
    for (int i = 1; i < HTTP_PARAMS_MAX; i++) {
        strcat(target, "&b");
    }
    parse(&parsed, target);
    assert_false(parsed.conn.private.bad_query);
    assert_int_equal(parsed.conn.request.param_count, HTTP_PARAMS_MAX);
    free(parsed.conn.private.text);
    strcat(target, "&c");
    parse(&parsed, target);
    assert_true(parsed.conn.private.bad_query);
    free(parsed.conn.private.text);
}

static void test_strings_are_escaped_as_go_escapes_them(void **state)
{
    static const struct {
        const char *text, *json;
    } cases[] = {
        {"plain", "\"plain\""},
        {"\"\\/", "\"\\\"\\\\/\""},
        {"\n\r\t\b\f\x01\x7f", "\"\\n\\r\\t\\u0008\\u000c\\u0001\x7f\""},
        {"<a&b>", "\"\\u003ca\\u0026b\\u003e\""},
        {"\xe2\x80\xa8\xe2\x80\xa9\xe2\x80\xaa", "\"\\u2028\\u2029\xe2\x80\xaa\""},
        {"\xff"
         "a\xc3",
         "\"\\ufffda\\ufffd\""},
        /* a UTF-16 surrogate, which is invalid in UTF-8 */
        {"\xed\xa0\x80", "\"\\ufffd\\ufffd\\ufffd\""},
        {"\xc0\xaf", "\"\\ufffd\\ufffd\""}, /* an overlong UTF-8 encoding of "/" */
        {"\xf4\x90\x80\x80", "\"\\ufffd\\ufffd\\ufffd\\ufffd\""},
        {"\xf0\x9f\x90\x8e", "\"\xf0\x9f\x90\x8e\""},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};

        json_put_string(&out, slice_from_text(cases[i].text));
        assert_text(cases[i].text, &out, cases[i].json);
    }
}

/* Longer strings are examined a word at a time, and a single byte never is. */
static void test_every_byte_is_escaped_alike_at_every_position(void **state)
{
    static const char plain[] = " !#%'=?[]~\x7f;0aZ(. !#%'=?[";

    (void)state;
    for (unsigned byte = 0; byte <= UINT8_MAX; byte++) {
        struct buffer alone = {0};

        json_put_string(&alone, slice_from(&(char){(char)byte}, 1));
        for (size_t size = 1; size < sizeof(plain); size++) {
            for (size_t at = 0; at < size; at++) {
                struct buffer out = {0}, expected = {0};
                char text[sizeof(plain)];

                memcpy(text, plain, size);
                text[at] = (char)byte;
                buffer_printf(&expected, "\"%.*s%.*s%.*s\"%c", (int)at, plain, (int)alone.size - 2,
                              alone.data + 1, (int)(size - at - 1), plain + at + 1, '\0');
                json_put_string(&out, slice_from(text, size));
                assert_text(expected.data, &out, expected.data);
                buffer_deinit(&expected);
            }
        }
        buffer_deinit(&alone);
    }
}

static void test_base64_encodes_all_remainders(void **state)
{
    static const struct {
        const char *text, *json;
    } cases[] = {
        {"", "null"},        {"f", "\"Zg==\""},        {"fo", "\"Zm8=\""},
        {"foo", "\"Zm9v\""}, {"foob", "\"Zm9vYg==\""}, {"\xfb\xff", "\"+/8=\""},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};

        json_put_base64(&out, slice_from_text(cases[i].text));
        assert_text(cases[i].text, &out, cases[i].json);
    }
}

/* The sizes cover every split between the vector loop and the plain one, and the bytes produce
 * every digit. */
static void base64_agrees_with_openssl(void **state)
{
    unsigned char bytes[300];
    unsigned char expected[sizeof(bytes) / 3 * 4 + 1];

    (void)state;
    for (size_t size = 1; size <= sizeof(bytes); size++) {
        struct buffer text = {0};
        struct buffer decoded = {0};
        struct errmsg err;

        for (size_t i = 0; i < size; i++) {
            bytes[i] = (unsigned char)(i * 167 + size);
        }
        json_put_base64(&text, slice_from((const char *)bytes, size));
        const struct slice digits = slice_from(text.data + 1, text.size - 2);

        assert_int_equal(digits.size, EVP_EncodeBlock(expected, bytes, (int)size));
        assert_memory_equal(digits.data, expected, digits.size);
        assert_true(json_base64_decode(&decoded, digits, &err));
        assert_int_equal(decoded.size, size);
        assert_memory_equal(decoded.data, bytes, size);
        buffer_deinit(&text);
        buffer_deinit(&decoded);
    }
}

static void test_pretty_output_matches_go(void **state)
{
    static const struct {
        const char *json, *pretty;
    } cases[] = {
        {"true", "true\n"},
        {"[]", "[]\n"},
        {"{}", "{}\n"},
        {"[1,2]", "[\n    1,\n    2\n]\n"},
        {"{\"a\":{\"b\":[]},\"c\":\"[,{:\\\"}\"}",
         "{\n    \"a\": {\n        \"b\": []\n    },\n    \"c\": \"[,{:\\\"}\"\n}\n"},
        {"\"cut", "\"cut\n"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};

        json_indent(&out, slice_from_text(cases[i].json));
        assert_text(cases[i].json, &out, cases[i].pretty);
    }
}

static void test_objects_are_taken_from_a_list_one_by_one(void **state)
{
    static const char *const objects[] = {"{}", "{\"a\":{\"b\":[{}]}}", "{\"a\":\"}\\\"}\"}",
                                          "{\"a\":\"\\\\\"}", "{\"cut\":\"}"};
    struct buffer text = {0};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(objects); i++) {
        buffer_printf(&text, "%s%s", i == 0 ? "[" : ",\n ", objects[i]);
    }
    struct slice list = buffer_slice(&text);

    for (size_t i = 0; i < ARRAY_COUNT(objects); i++) {
        assert_true(slice_equal(json_take_object(&list), slice_from_text(objects[i])));
    }
    assert_int_equal(json_take_object(&list).size, 0);
    buffer_deinit(&text);
}

static void test_commas_appear_only_between_members_and_items(void **state)
{
    struct buffer out = {0};

    (void)state;
    json_open(&out, '{');
    json_member_text(&out, "text", "[{:,");
    json_member_open(&out, "list", '[');
    json_open(&out, '{');
    buffer_append_char(&out, '}');
    json_open(&out, '[');
    buffer_append_char(&out, ']');
    json_next(&out);
    json_put_i64(&out, -1);
    buffer_append_char(&out, ']');
    json_member(&out, "object");
    json_open(&out, '{');
    json_member_named(&out, SLICE_LITERAL("a\"<"));
    json_put_bool(&out, true);
    buffer_append_char(&out, '}');
    json_member_quoted(&out, "quoted", 7);
    json_member_json(&out, "none", "null");
    buffer_append_char(&out, '}');
    assert_text("members", &out,
                "{\"text\":\"[{:,\",\"list\":[{},[],-1],\"object\":{\"a\\\"\\u003c\":true},"
                "\"quoted\":\"7\",\"none\":null}");
}

static void test_members_match_without_case_and_the_last_wins(void **state)
{
    json_t *root = json_loads("{\"name\":1,\"NAME\":2,\"other\":3}", 0, NULL);

    (void)state;
    assert_non_null(root);
    assert_int_equal(json_integer_value(json_find(root, "Name")), 2);
    assert_null(json_find(root, "Nam"));
    json_decref(root);
}

/* As with Go's base64.StdEncoding, a value in a transaction is either decoded completely or
 * rejected. */
static void base64_is_read_as_by_go(void **state)
{
    static const struct {
        const char *text, *expected; /* `expected` is NULL if the text is invalid */
    } cases[] = {
        {"", ""},           {"YQ==", "a"},         {"YWI=", "ab"},
        {"YWJj", "abc"},    {"YWJjZA==", "abcd"},  {"YW\nJj", "abc"},
        {"YQ", NULL},       {"YQ=", NULL},         {"YQ===", NULL},
        {"YQ==YQ==", NULL}, {"!!!", NULL},         {"=", NULL},
        {"Y===", NULL},     {"YQ=a", NULL},        {"YW J", NULL},
        {"__==", NULL},     {"YWJj\xc1WJj", NULL},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer out = {0};
        struct errmsg err = {""};
        const bool ok = json_base64_decode(&out, slice_from_text(cases[i].text), &err);

        if (ok != (cases[i].expected != NULL) ||
            (ok && !slice_equal(buffer_slice(&out), slice_from_text(cases[i].expected)))) {
            fail_msg("\"%s\": got %d \"%.*s\"", cases[i].text, ok, (int)out.size,
                     out.size == 0 ? "" : out.data);
        }
        assert_true(ok || strstr(err.text, "illegal base64 data at input byte") != NULL);
        buffer_deinit(&out);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(base64_is_read_as_by_go),
        cmocka_unit_test(test_paths_are_cleaned_as_go_cleans_them),
        cmocka_unit_test(test_paths_are_escaped_as_go_escapes_them),
        cmocka_unit_test(test_printable_characters_match_go),
        cmocka_unit_test(test_unsigned_numbers_fail_with_gos_messages),
        cmocka_unit_test(test_targets_become_paths_and_parameters),
        cmocka_unit_test(test_parameters_are_limited),
        cmocka_unit_test(test_strings_are_escaped_as_go_escapes_them),
        cmocka_unit_test(test_every_byte_is_escaped_alike_at_every_position),
        cmocka_unit_test(test_base64_encodes_all_remainders),
        cmocka_unit_test(base64_agrees_with_openssl),
        cmocka_unit_test(test_pretty_output_matches_go),
        cmocka_unit_test(test_objects_are_taken_from_a_list_one_by_one),
        cmocka_unit_test(test_commas_appear_only_between_members_and_items),
        cmocka_unit_test(test_members_match_without_case_and_the_last_wins),
    };

    (void)http_fixture_open;
    (void)http_fixture_close;
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
