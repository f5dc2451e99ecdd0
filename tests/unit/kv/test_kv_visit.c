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
enum { RECORD_COUNT = 600, LONG_KEY_BYTES = 1200 };

static void key_of(struct buffer *key, unsigned number)
{
    buffer_clear(key);
    buffer_printf(key, "p/%04u", number);
    while (number % 3 == 0 && key->size < LONG_KEY_BYTES) {
        buffer_append_char(key, 'x');
    }
}

/* Checks each record, then deletes every second one and overwrites every fifth of the rest. Fails
 * the transaction at record `fail_at`, counting from 1. Returns the number of records seen. */
static unsigned write_behind(struct store_txn *txn, unsigned fail_at)
{
    struct store_visit visit;
    struct buffer expected = {0};
    struct slice key, value;
    unsigned seen = 0;

    store_visit_begin(&visit, txn, STORE_TOMBSTONE, SLICE_LITERAL("p/"));
    while (store_visit_next(&visit, &key, &value)) {
        key_of(&expected, seen++);
        assert_true(slice_equal(key, buffer_slice(&expected)));
        assert_true(slice_equal(value, SLICE_LITERAL("value")));
        if (seen == fail_at) {
            store_fail(txn, STORE_EIO);
        } else if (seen % 2 == 0) {
            assert_true(store_delete(txn, STORE_TOMBSTONE, key));
        } else if (seen % 5 == 0) {
            store_put(txn, STORE_TOMBSTONE, key, SLICE_LITERAL("again"));
        }
    }
    store_visit_end(&visit);
    buffer_deinit(&expected);
    return seen;
}

static void fill(struct store_txn *txn)
{
    struct buffer key = {0};

    for (unsigned i = 0; i < RECORD_COUNT; i++) {
        key_of(&key, i);
        store_put(txn, STORE_TOMBSTONE, buffer_slice(&key), SLICE_LITERAL("value"));
    }
    buffer_deinit(&key);
    store_put(txn, STORE_TOMBSTONE, SLICE_LITERAL("o"), SLICE_LITERAL("before"));
    store_put(txn, STORE_TOMBSTONE, SLICE_LITERAL("q"), SLICE_LITERAL("behind"));
}

static void every_record_is_visited_once_although_the_visitor_writes(void **state)
{
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    fill(&txn);
    assert_int_equal(write_behind(&txn, 0), RECORD_COUNT);
    assert_int_equal(store_table_count(&txn, STORE_TOMBSTONE), RECORD_COUNT / 2 + 2);
    check_ok(txn.failure);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

static void a_visit_ends_with_the_first_failure(void **state)
{
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    fill(&txn);
    assert_int_equal(write_behind(&txn, RECORD_COUNT / 2), RECORD_COUNT / 2);
    check_rc(store_write_commit(&txn), STORE_EIO);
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
