/* Tests that the work of reading a view is bounded, although its records can be far larger than
 * what is stored. */

#include "tests/unit/support/unit.h"

#include "server/cluster/feed/feed_internal.h"
#include "server/state/commands/catalog_register.h"
#include "tests/unit/support/state_fixture.h"

enum { INSTANCES = 100, RECORD_BYTES = 1000 };

static size_t encodings;

static void encode(struct feed_reading *reading, const struct catalog_node *node,
                   const struct catalog_service *service)
{
    static const char record[RECORD_BYTES];

    (void)node;
    (void)service;
    buffer_append(&reading->encoded, record, sizeof(record));
    encodings++;
}

static void register_instances(struct store_txn *txn)
{
    for (unsigned i = 0; i < INSTANCES; i++) {
        struct buffer ended = {0};
        struct errmsg err;
        char id[16];

        (void)snprintf(id, sizeof(id), "%u", i);
        const struct catalog_registration registration = {
            .node = {.name = text("node"), .address = text("10.0.0.1")},
            .has_service = true,
            .service = {.id = text(id), .name = text("web")}};

        assert_int_equal(
            catalog_register(txn, 10 + i, (struct session_stamp){0}, &registration, &ended, &err),
            0);
        buffer_deinit(&ended);
    }
}

static void a_view_is_complete_or_ends_with_the_record_that_exceeds_its_limit(void **state)
{
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    register_instances(&fixture.txn);
    for (unsigned round = 0, seed = 1; round < 100; round++) {
        const size_t bytes_max = (size_t)rand_r(&seed) % (2 * INSTANCES * RECORD_BYTES);
        const struct feed_format format = {FEED_SERVICE, encode, bytes_max};
        struct feed_reading reading = {.txn = &fixture.txn};

        encodings = 0;
        struct feed_view *view = feed_view_read(&reading, &format, text("web"), SLICE_EMPTY);

        assert_true(view->count == INSTANCES || view->bytes > bytes_max);
        assert_in_range(encodings, 1, bytes_max / RECORD_BYTES + 1);
        feed_view_unref(view);
    }
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_view_is_complete_or_ends_with_the_record_that_exceeds_its_limit),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
