/* Tests which instances a prepared query selects, and the result that DNS receives. */

#include "kv/catalog/primary.h"
#include "kv/catalog/query.h"
#include "kv/catalog/query_result.h"
#include "kv/util/macros.h"
#include "tests/unit/support/unit.h"

#include "tests/unit/support/kv_fixture.h"

#define TEXT(text) {(text), sizeof(text) - 1}
#define LIST(number, bytes) {.count = (number), .packed = TEXT(bytes)}

static const struct catalog_node node = {
    .name = TEXT("db1"), .address = TEXT("10.0.0.1"), .meta = LIST(2, "\4\0\0\0rack\1\0\0\0x")};
static const struct catalog_service service = {.id = TEXT("pg/1"),
                                               .name = TEXT("pg"),
                                               .tags = LIST(2, "\6\0\0\0master\3\0\0\0ssd"),
                                               .meta = LIST(2, "\1\0\0\0k\1\0\0\0v"),
                                               .port = 5432,
                                               .weight_passing = 10,
                                               .weight_warning = 3};

static void a_query_for_the_leader_tag_omits_a_former_primary(void **state)
{
    static const struct {
        const char *name;
        struct query query;
        unsigned flags;
        bool matches;
    } cases[] = {
        {"holder", {.tags = LIST(1, "\6\0\0\0MASTER")}, PRIMARY_HOLDER, true},
        {"former primary", {.tags = LIST(1, "\6\0\0\0MASTER")}, PRIMARY_OMITTED, false},
        {"its other tag", {.tags = LIST(1, "\3\0\0\0ssd")}, PRIMARY_OMITTED, true},
        {"it is no replica", {.tags = LIST(1, "\7\0\0\0!master")}, PRIMARY_OMITTED, false},
        {"declared", {.tags = LIST(1, "\3\0\0\0ssd")}, PRIMARY_OMITTED | PRIMARY_DECLARED, false},
        {"missing tag", {.tags = LIST(2, "\3\0\0\0ssd\3\0\0\0hdd")}, 0, false},
        {"node meta", {.node_meta = LIST(2, "\4\0\0\0rack\1\0\0\0x")}, 0, true},
        {"other value", {.node_meta = LIST(2, "\4\0\0\0rack\1\0\0\0y")}, 0, false},
        {"key of the node", {.service_meta = LIST(2, "\4\0\0\0rack\1\0\0\0x")}, 0, false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        const struct instance_view view = instance_view_of(cases[i].flags);

        if (query_matches(&cases[i].query, &node, &service, &view) != cases[i].matches) {
            fail_msg("%s", cases[i].name);
        }
    }
}

static void a_lagging_replica_does_not_pass_for_a_primary(void **state)
{
    const struct query query = {.tags = LIST(1, "\10\0\0\0!replica")};
    const struct instance_view lagging = instance_view_of(PRIMARY_LAGGING);
    struct catalog_service replica = service;

    (void)state;
    replica.tags = (struct strings)LIST(1, "\7\0\0\0replica");
    assert_true(query_matches(&query, &node, &service, &(struct instance_view){0}));
    assert_false(query_matches(&query, &node, &replica, &lagging));
}

static void a_check_excludes_an_instance_or_lowers_its_weight(void **state)
{
    static const struct {
        const char *id, *status;
        unsigned flags;
        bool only_passing, excluded;
        uint32_t weight;
    } cases[] = {
        {"pg", "passing", 0, true, false, 10},
        {"pg", "warning", 0, false, false, 3},
        {"pg", "warning", 0, true, true, 3},
        {"pg", "other", 0, false, false, 1},
        {"pg", "critical", PRIMARY_KEPT, false, true, 0},
        {"ignored", "critical", 0, false, false, 0},
        {"serfHealth", "critical", 0, false, true, 0},
        {"serfHealth", "critical", PRIMARY_KEPT, true, false, 10},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        const struct query query = {.only_passing = cases[i].only_passing,
                                    .ignored_checks = LIST(1, "\7\0\0\0ignored")};
        const struct catalog_check check = {.id = slice_from_text(cases[i].id),
                                            .status = slice_from_text(cases[i].status)};
        const struct instance_view view = instance_view_of(cases[i].flags);
        struct query_health health = {0};

        query_health_add(&health, &query, &view, &check);
        if (health.excluded != cases[i].excluded ||
            query_health_weight(&health, &service) != cases[i].weight) {
            fail_msg("case %zu: %s is %s", i, cases[i].id, cases[i].status);
        }
    }
}

/* Client agents receive a result over the network. */
static void a_result_is_valid_only_if_it_ends_between_instances(void **state)
{
    const struct query_instance instance = {
        .node = node, .service = service, .weight = 7, .located = true, .coordinate.height = 0.5};
    struct query_instance decoded;
    struct query_result result;
    struct buffer bytes = {0};

    (void)state;
    query_result_put_head(&bytes, &(struct query_result){.has_ttl = true, .ttl_s = 5});
    const size_t head_size = bytes.size;

    query_result_put_instance(&bytes, &instance);
    for (size_t size = 0; size <= bytes.size; size++) {
        assert_int_equal(query_result_valid(slice_from(bytes.data, size)),
                         size == 0 || size == head_size || size == bytes.size);
    }
    assert_true(query_result_decode(buffer_slice(&bytes), &result));
    assert_true(result.has_ttl && !result.failed && !result.templated);
    assert_int_equal(result.ttl_s, 5);
    struct reader it = reader_from(result.instances);

    assert_true(query_result_next(&it, &decoded));
    assert_true(slice_equal(decoded.node.address, node.address));
    assert_int_equal(decoded.service.port, 5432);
    assert_int_equal(decoded.weight, 7);
    assert_true(decoded.located && decoded.coordinate.height == 0.5);
    buffer_deinit(&bytes);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_query_for_the_leader_tag_omits_a_former_primary),
        cmocka_unit_test(a_lagging_replica_does_not_pass_for_a_primary),
        cmocka_unit_test(a_check_excludes_an_instance_or_lowers_its_weight),
        cmocka_unit_test(a_result_is_valid_only_if_it_ends_between_instances),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
