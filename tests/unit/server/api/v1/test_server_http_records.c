/* Tests that every way into the catalog applies the same rules, and that every way out survives the
 * invalid records that an older version has stored. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "tests/unit/support/records_fixture.h"
#include "tests/unit/support/unit.h"

#define DEEP "[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]"

static const char VALID[] = "n|10.0.0.1|k|v|web|t||80|80||c|passing|{\"Interval\":\"1s\"}";
static const struct {
    const char *name, *fields;
} invalid[] = {
    {"metadata value", "n|10.0.0.1|k|*|web|t||80|80||c|passing|"},
    {"metadata key", "n|10.0.0.1|*|v|web|t||80|80||c|passing|"},
    {"port", "n|10.0.0.1|k|v|web|t||65536|80||c|passing|"},
    {"tagged port", "n|10.0.0.1|k|v|web|t||80|}||c|passing|"},
    {"tagged port with a zero", "n|10.0.0.1|k|v|web|t||80|080||c|passing|"},
    {"wildcard address", "n|10.0.0.1|k|v|web|t|0.0.0.0|80|80||c|passing|"},
    {"proxy of another type", "n|10.0.0.1|k|v|web|t||80|80|{\"Proxy\":1}|c|passing|"},
    {"deep proxy", "n|10.0.0.1|k|v|web|t||80|80|{\"Proxy\":{\"a\":" DEEP "}}|c|passing|"},
    {"definition that is not JSON", "n|10.0.0.1|k|v|web|t||80|80||c|passing|{"},
    {"definition with more members", "n|10.0.0.1|k|v|web|t||80|80||c|passing|{},\"Status\":\"x\""},
    {"interval of another type", "n|10.0.0.1|k|v|web|t||80|80||c|passing|{\"Interval\":[]}"},
};

static int records_setup(void **state)
{
    *state = calloc(1, sizeof(struct http_fixture));
    assert_non_null(*state);
    records_open(*state);
    return 0;
}

static void an_agent_cannot_store_an_invalid_record(void **state)
{
    struct http_fixture *fixture = *state;
    const uint64_t index = fixture->consensus.index;

    for (size_t i = 0; i < ARRAY_COUNT(invalid); i++) {
        if (records_write(fixture, RECORDS_AGENT, slice_from_text(invalid[i].fields)) != 400) {
            fail_msg("accepted: %s", invalid[i].name);
        }
    }
    assert_int_equal(
        records_write(fixture, RECORDS_AGENT, SLICE_LITERAL("n\xff|10.0.0.1|k|v|web|t||80|80||c")),
        400);
    assert_int_equal(fixture->consensus.index, index); /* Nothing was proposed. */
    assert_int_equal(records_write(fixture, RECORDS_AGENT, slice_from_text(VALID)), 200);
}

static void node_metadata_has_the_same_limits_on_every_endpoint(void **state)
{
    for (int size = CATALOG_META_VALUE_BYTES_MAX; size <= CATALOG_META_VALUE_BYTES_MAX + 1;
         size++) {
        struct buffer inputs[RECORDS_WAYS] = {{0}};

        buffer_printf(&inputs[RECORDS_AGENT], "n|a|k|%0*d|web|t||80|80||c", size, 0);
        buffer_printf(&inputs[RECORDS_REGISTER],
                      "{\"Node\":\"n\",\"Address\":\"a\",\"NodeMeta\":{\"k\":\"%0*d\"}}", size, 0);
        buffer_printf(&inputs[RECORDS_TXN],
                      "[{\"Node\":{\"Verb\":\"set\",\"Node\":{\"Node\":\"n\",\"Meta\":{\"k\":"
                      "\"%0*d\"}}}}]",
                      size, 0);
        assert_true(record_from_json(&inputs[RECORDS_CONSUL_AGENT],
                                     buffer_slice(&inputs[RECORDS_REGISTER])));
        for (enum records_way way = 0; way < RECORDS_WAYS; way++) {
            if (way != RECORDS_OLD_LEADER) {
                assert_int_equal(records_write(*state, way, buffer_slice(&inputs[way])) == 400,
                                 size > CATALOG_META_VALUE_BYTES_MAX);
            }
            buffer_deinit(&inputs[way]);
        }
    }
}

/* Regression test: metadata that no TXT record could hold aborted every process that answered a DNS
 * query for it, and a malformed definition made all health listings unreadable. */
static void readers_survive_a_stored_record_and_a_restore_repairs_it(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer report = {0};

    for (size_t i = 0; i < 2 * ARRAY_COUNT(invalid); i++) {
        const bool consul_format = i % 2 == 1;

        assert_int_equal(
            records_write(fixture, RECORDS_OLD_LEADER, slice_from_text(invalid[i / 2].fields)),
            200);
        records_read_all(fixture);
        assert_int_equal(records_lookup(fixture, "web.service.consul SRV", false), 1);
        assert_int_equal(records_lookup(fixture, "n.node.consul ANY", true), i < 4 ? 1 : 2);
        buffer_clear(&report);
        assert_true(records_restore(fixture, consul_format, &report));
        buffer_append_char(&report, '\0');
        if (consul_format && strcmp(invalid[i / 2].name, "port") == 0) {
            assert_non_null(strstr(report.data, "Left out: the invalid service \"web\" on node"));
            assert_string_equal(fake_check_has(&fixture->consensus, "n", "c"), "");
            continue;
        }
        if (!consul_format && strstr(report.data, "Restored without its invalid fields") == NULL) {
            fail_msg("not reported: %s", invalid[i / 2].name);
        }
        assert_string_equal(fake_check_has(&fixture->consensus, "n", "c"), "passing: ");
        buffer_clear(&report);
        assert_true(records_restore(fixture, false, &report));
        assert_int_equal(report.size, 0);
    }
    buffer_deinit(&report);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, records_setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(an_agent_cannot_store_an_invalid_record),
        TEST(node_metadata_has_the_same_limits_on_every_endpoint),
        TEST(readers_survive_a_stored_record_and_a_restore_repairs_it),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
