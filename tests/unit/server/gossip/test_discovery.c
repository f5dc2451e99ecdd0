/* Tests the forms of the entries of retry_join, and the parser of their programs' output. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/buffer.h"
#include "kv/util/macros.h"
#include "server/gossip/discovery.h"
#include "tests/unit/support/unit.h"

#define ENTRY "secret=\"abc/hidden+x1=\" provider=aws"

static void labels_omit_the_secrets(void **state)
{
    static const struct {
        const char *entry, *label;
        enum discovery_kind kind;
    } cases[] = {
        {"db.example:8301", "db.example:8301", DISCOVERY_HOST},
        {"[fe80::1%eth0]:1", "[fe80::1%eth0]:1", DISCOVERY_HOST},
        {ENTRY, "provider=aws", DISCOVERY_PROVIDER},
        {"provider=aws,secret=x", "provider=aws", DISCOVERY_PROVIDER},
        {"provider=k8s\tsecret=x", "provider=k8s", DISCOVERY_PROVIDER},
        {"exec=/bin/list provider=aws x", "exec=/bin/list", DISCOVERY_EXEC},
        {"exec=TOKEN=x list", "exec=TOKEN", DISCOVERY_EXEC},
        {"exec= ", "exec=", DISCOVERY_MALFORMED},
        {"provider = aws secret=x", "provider =", DISCOVERY_MALFORMED},
        {"a:1,b", "a:1,b", DISCOVERY_MALFORMED},
    };
    char label[64];

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        assert_true(slice_copy_text(discovery_label(cases[i].entry), label, sizeof(label)));
        assert_string_equal(label, cases[i].label);
        assert_int_equal(discovery_kind_of(cases[i].entry), cases[i].kind);
    }
}

static void only_whole_lines_of_addresses_count(void **state)
{
    const struct slice output = SLICE_LITERAL("10.0.0.9 is down\n\"10.0.0.1\"\t[::1]:9\r\n\n"
                                              "db.example\n10.0.0.1:8301 ::2");
    struct discovery_result result;

    (void)state;
    discovery_parse(ENTRY, output, true, 8301, &result);
    assert_int_equal(result.found.count, 3);
    assert_int_equal(ntohl(result.found.addresses[0].v4.sin_addr.s_addr), 0x0a000001);
    assert_int_equal(ntohs(result.found.addresses[1].v6.sin6_port), 9);
    assert_int_equal(ntohs(result.found.addresses[2].v6.sin6_port), 8301);
    discovery_parse(ENTRY, output, false, 8301, &result);
    assert_int_equal(result.found.count, 0);
    assert_string_equal(result.failure.text, "db.example");
}

static void a_long_list_is_cut(void **state)
{
    struct buffer output = {0};
    struct discovery_result result;

    (void)state;
    for (int i = 0; i < 2 * RESOLVE_ADDRESSES_MAX; i++) {
        buffer_printf(&output, "10.0.0.%d ", i);
    }
    discovery_parse(ENTRY, buffer_slice(&output), true, 8301, &result);
    assert_int_equal(result.found.count, RESOLVE_ADDRESSES_MAX);
    buffer_deinit(&output);
}

static void messages_omit_the_secrets(void **state)
{
    static const char *const cases[][2] = {
        {"aws refuses abc/hidden+x1=.", "aws refuses ***/***+***=."},
        {"GET /?k=abc%2Fhidden", "GET /?k=***%***"},
    };
    struct discovery_result result;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        discovery_parse(ENTRY, slice_from_text(cases[i][0]), false, 8301, &result);
        assert_string_equal(result.failure.text, cases[i][1]);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(labels_omit_the_secrets),
        cmocka_unit_test(only_whole_lines_of_addresses_count),
        cmocka_unit_test(a_long_list_is_cut),
        cmocka_unit_test(messages_omit_the_secrets),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
