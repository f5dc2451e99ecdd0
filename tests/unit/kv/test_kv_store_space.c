/* Tests the store's use of memory. A full store must still allow deletions, and a compaction must
 * return the free pages. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/compacting.h"
#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

enum { FULL_LIMIT_BYTES = 2 << 20, FULL_VALUE_BYTES = 3000 };

static int full_put(struct fixture *fixture, int number, size_t value_size)
{
    static char value[512 * 1024];
    char key[32];
    struct store_txn txn;

    (void)snprintf(key, sizeof(key), "key/%06d", number);
    store_write_begin(fixture->store, &txn);
    store_put(&txn, STORE_KV, text(key), slice_from(value, value_size));
    const int rc = store_write_commit(&txn);

    store_changes_free(&txn);
    return rc;
}

static uint64_t full_count(struct fixture *fixture)
{
    struct store_txn txn;

    store_read_begin(fixture->store, &txn);
    const uint64_t count = store_table_count(&txn, STORE_KV);

    check_ok(store_read_end(&txn));
    return count;
}

static void a_full_store_reads_and_can_be_emptied(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct store_usage usage;
    int count = 0;
    int rc;

    (void)state;
    fixture_open(&fixture, FULL_LIMIT_BYTES);
    for (int round = 0; round < 3; round++) {
        while ((rc = full_put(&fixture, count, FULL_VALUE_BYTES)) == STORE_OK) {
            count++;
        }
        check_rc(rc, STORE_EFULL);
        assert_true(count > FULL_LIMIT_BYTES / (3 * FULL_VALUE_BYTES));
        assert_int_equal(full_count(&fixture), count);
        store_usage(fixture.store, &usage);
        assert_true(usage.used_bytes <= FULL_LIMIT_BYTES);
        assert_true(usage.used_bytes > FULL_LIMIT_BYTES / 2);

        /* Although the store is full, an overwrite that needs no extra space succeeds. So do
         * deletions, along with their tombstones and index updates. */
        check_ok(full_put(&fixture, 0, FULL_VALUE_BYTES));
        check_rc(full_put(&fixture, 0, 8 * FULL_VALUE_BYTES), STORE_EFULL);
        while (count > 0) {
            char key[32];
            store_write_begin(fixture.store, &txn);
            (void)snprintf(key, sizeof(key), "key/%06d", --count);
            assert_true(store_delete(&txn, STORE_KV, text(key)));
            store_put(&txn, STORE_TOMBSTONE, text(key), text("12345678"));
            store_index_set(&txn, text("kvs"), 1);
            store_applied_set(&txn, 1, 1);
            check_ok(store_write_commit(&txn));
            store_changes_free(&txn);
        }
        assert_int_equal(full_count(&fixture), 0);
    }
    fixture_deinit(&fixture);
}

/* A full store must still accept writes to its bookkeeping tables, such as those for indexes,
 * tombstones and lock-delays. Deleting a key or ending a session writes to those tables, and would
 * otherwise be impossible. */
static void a_full_store_accepts_only_bookkeeping_writes(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    int count = 0;

    (void)state;
    fixture_open(&fixture, FULL_LIMIT_BYTES);
    for (size_t size = FULL_VALUE_BYTES; size > 0; size /= 4) {
        while (full_put(&fixture, count, size) == STORE_OK) {
            count++;
        }
    }
    for (int table = 0; table < STORE_TABLE_COUNT; table++) {
        const bool taken = table == STORE_META || table == STORE_INDEX ||
                           table == STORE_TOMBSTONE || table == STORE_LOCK_DELAY ||
                           table == STORE_JOURNAL || table == STORE_PRIMARY || table >= STORE_CLAIM;
        store_write_begin(fixture.store, &txn);
        store_put(&txn, (enum store_table)table, text("new"), text("value"));
        check_rc(txn.failure, taken ? STORE_OK : STORE_EFULL);
        store_write_abort(&txn);
    }
    fixture_deinit(&fixture);
}

/* After an operation has failed, the transaction must refuse to commit. */
static void a_failed_transaction_does_not_commit(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    static char value[512 * 1024];

    (void)state;
    fixture_open(&fixture, FULL_LIMIT_BYTES);
    store_write_begin(fixture.store, &txn);
    for (char letter = 'a'; store_ok(&txn) && letter <= 'z'; letter++) {
        store_note(&txn, STORE_TOPIC_KV, slice_from(&letter, 1));
        store_put(&txn, STORE_KV, slice_from(&letter, 1), slice_from(value, sizeof(value)));
    }
    check_rc(txn.failure, STORE_EFULL);
    store_note(&txn, STORE_TOPIC_KV, text("a"));
    check_rc(store_write_commit(&txn), STORE_EFULL);
    assert_int_equal(txn.changes.size, 0);
    assert_int_equal(full_count(&fixture), 0);
    fixture_deinit(&fixture);
}

/* Returns the number of the stores' files in memory that this process has mapped. */
static int mapped_files(void)
{
    FILE *maps = fopen("/proc/self/maps", "re");
    char line[4096];
    int count = 0;

    assert_non_null(maps);
    while (fgets(line, sizeof(line), maps) != NULL) {
        count += strstr(line, "memfd:proconsul-store") != NULL;
    }
    assert_int_equal(fclose(maps), 0);
    return count;
}

/* A reader keeps the old memory only while it reads, and not while its transaction is reset. */
static void compacting_keeps_the_state_and_returns_free_pages(void **state)
{
    static char large[4 << 20];
    struct fixture fixture;
    struct store_txn txn, busy, idle;
    struct store_usage usage;
    uint64_t before, after, term;

    (void)state;
    fixture_init(&fixture);
    const int files = mapped_files();

    store_write_begin(fixture.store, &txn);
    store_put(&txn, STORE_KV, text("large"), slice_from(large, sizeof(large)));
    store_put(&txn, STORE_KV, slice_from(large, 1000), slice_from(large, 300000));
    store_put(&txn, STORE_CLAIM, text("last"), text("table"));
    store_applied_set(&txn, 3, 7);
    check_ok(store_write_commit(&txn));
    store_write_begin(fixture.store, &txn);
    assert_true(store_delete(&txn, STORE_KV, text("large")));
    check_ok(store_write_commit(&txn));
    store_read_begin(fixture.store, &busy);
    store_read_begin(fixture.store, &idle);
    before = store_checksum(&idle);
    check_ok(store_read_reset(&idle));

    compact_store(fixture.store);
    store_usage(fixture.store, &usage);
    assert_in_range(usage.memory_bytes, 1, sizeof(large) / 2);
    after = store_checksum(&busy);
    assert_int_equal(after, before);
    const uint64_t id = store_read_id(&busy);

    assert_true(mapped_files() > files);
    check_ok(store_read_end(&busy));
    assert_int_equal(mapped_files(), files);

    store_read_renew(&idle);
    assert_int_not_equal(store_read_id(&idle), id);
    after = store_checksum(&idle);
    assert_int_equal(after, before);
    store_applied_get(&idle, &term, &after);
    assert_int_equal(after, 7);
    check_ok(store_read_end(&idle));
    fixture_deinit(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_full_store_reads_and_can_be_emptied),
        cmocka_unit_test(compacting_keeps_the_state_and_returns_free_pages),
        cmocka_unit_test(a_full_store_accepts_only_bookkeeping_writes),
        cmocka_unit_test(a_failed_transaction_does_not_commit),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
