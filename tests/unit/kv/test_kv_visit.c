/* Tests store_visit with a visitor that modifies the table. Each record must be visited once and in
 * order, whatever the visitor does to records that it has already seen. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

/* store_visit copies records in batches. RECORD_COUNT is large enough to need more than two
 * batches. Some of the keys exceed LMDB's key size limit. */
enum { RECORD_COUNT = 600, LONG_KEY_BYTES = 1200, FAILURE = -4711 };

struct visit {
    unsigned seen;
    unsigned fail_at; /* fail at this record, counting from 1; 0 means never */
};

static void key_of(struct buffer *key, unsigned number)
{
    buffer_clear(key);
    buffer_printf(key, "p/%04u", number);
    while (number % 3 == 0 && key->size < LONG_KEY_BYTES) {
        buffer_append_char(key, 'x');
    }
}

/* Checks each record, then deletes every second one and overwrites every fifth of the rest. */
static int write_behind(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct visit *visit = context;
    struct buffer expected = {0};

    key_of(&expected, visit->seen);
    assert_true(slice_equal(key, buffer_slice(&expected)));
    assert_true(slice_equal(value, SLICE_LITERAL("value")));
    buffer_deinit(&expected);
    visit->seen++;
    if (visit->seen == visit->fail_at) {
        return FAILURE;
    }
    if (visit->seen % 2 == 0) {
        return store_delete(txn, STORE_TOMBSTONE, key);
    }
    return visit->seen % 5 == 0 ? store_put(txn, STORE_TOMBSTONE, key, SLICE_LITERAL("again"))
                                : STORE_OK;
}

static void fill(struct store_txn *txn)
{
    struct buffer key = {0};

    for (unsigned i = 0; i < RECORD_COUNT; i++) {
        key_of(&key, i);
        check_ok(store_put(txn, STORE_TOMBSTONE, buffer_slice(&key), SLICE_LITERAL("value")));
    }
    buffer_deinit(&key);
    check_ok(store_put(txn, STORE_TOMBSTONE, SLICE_LITERAL("o"), SLICE_LITERAL("before")));
    check_ok(store_put(txn, STORE_TOMBSTONE, SLICE_LITERAL("q"), SLICE_LITERAL("behind")));
}

static void every_record_is_visited_once_although_the_visitor_writes(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct visit visit = {0};
    uint64_t left = 0;

    (void)state;
    fixture_init(&fixture);
    check_ok(store_write_begin(fixture.store, &txn));
    fill(&txn);
    check_ok(store_visit(&txn, STORE_TOMBSTONE, SLICE_LITERAL("p/"), write_behind, &visit));
    assert_int_equal(visit.seen, RECORD_COUNT);
    check_ok(store_table_count(&txn, STORE_TOMBSTONE, &left));
    assert_int_equal(left, RECORD_COUNT / 2 + 2);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

static void a_visit_ends_with_the_first_failure(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct visit visit = {.fail_at = RECORD_COUNT / 2};

    (void)state;
    fixture_init(&fixture);
    check_ok(store_write_begin(fixture.store, &txn));
    fill(&txn);
    assert_int_equal(store_visit(&txn, STORE_TOMBSTONE, SLICE_LITERAL("p/"), write_behind, &visit),
                     FAILURE);
    assert_int_equal(visit.seen, RECORD_COUNT / 2);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_record_is_visited_once_although_the_visitor_writes),
        cmocka_unit_test(a_visit_ends_with_the_first_failure),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
