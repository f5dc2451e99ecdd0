/* Tests the encoding of the catalog's records. */

#include "tests/unit/support/catalog_steps.h"

#include "kv/catalog/catalog.h"
#include "tests/unit/support/unit.h"

static void test_equal_maps_have_equal_bytes(void **state)
{
    struct buffer packed[2] = {{0}, {0}}, bytes[2] = {{0}, {0}};
    struct catalog_node nodes[2] = {{.name = SLICE_LITERAL("n")}, {.name = SLICE_LITERAL("n")}};
    struct catalog_node decoded;
    struct slice string;

    (void)state;
    nodes[0].meta = pack(&packed[0], 6, "b", "old", "a", "1", "b", "2");
    nodes[1].meta = pack(&packed[1], 4, "a", "1", "b", "2");
    catalog_node_encode(&bytes[0], &nodes[0]);
    catalog_node_encode(&bytes[1], &nodes[1]);
    assert_true(slice_equal(buffer_slice(&bytes[0]), buffer_slice(&bytes[1])));
    assert_true(catalog_node_decode(buffer_slice(&bytes[0]), &decoded));
    assert_int_equal(decoded.meta.count, 4);
    struct reader it = strings_begin(decoded.meta);
    assert_true(strings_next(&it, &string));
    assert_slice(string, "a");
    for (size_t i = 0; i < 2; i++) {
        buffer_deinit(&packed[i]);
        buffer_deinit(&bytes[i]);
    }
}

static void test_truncated_records_do_not_decode(void **state)
{
    struct buffer bytes = {0}, tags = {0}, triples = {0};
    struct catalog_service service = {.id = SLICE_LITERAL("i"),
                                      .name = SLICE_LITERAL("n"),
                                      .port = 5432,
                                      .enable_tag_override = true,
                                      .meta = STRINGS_NULL,
                                      .extra = SLICE_LITERAL("{}")};
    struct catalog_service decoded;

    (void)state;
    service.tags = pack(&tags, 2, "x", "y");
    service.tagged_addresses = pack(&triples, 3, "lan", "10.0.0.1", "80");
    catalog_service_encode(&bytes, &service);
    for (size_t size = 0; size < bytes.size; size++) {
        assert_false(catalog_service_decode(slice_from(bytes.data, size), &decoded));
    }
    assert_true(catalog_service_decode(buffer_slice(&bytes), &decoded));
    assert_int_equal(decoded.port, 5432);
    assert_true(decoded.enable_tag_override);
    assert_true(decoded.meta.null);
    assert_int_equal(decoded.tags.count, 2);
    buffer_put_u8(&bytes, 0);
    assert_false(catalog_service_decode(buffer_slice(&bytes), &decoded));
    buffer_deinit(&bytes);
    buffer_deinit(&tags);
    buffer_deinit(&triples);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_equal_maps_have_equal_bytes),
        cmocka_unit_test(test_truncated_records_do_not_decode),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
