/* Tests that a store transaction keeps its first error. After the error, reads find nothing, writes
 * do nothing, and the committed state stays as it was. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/resource.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

enum { SAMPLE_STORE_BYTES = 2 << 20 };

static const char zeros[SAMPLE_STORE_BYTES];
#define LONG_KEY slice_from(zeros, 2 * STORE_KEY_INLINE_BYTES + 1)

/* Writes something for each kind of lookup to find. The repeated index is not saved yet, and the
 * write transaction has cached the small records. */
static void sample_write(struct store_txn *txn)
{
    store_put(txn, STORE_KV, text("a"), text("1"));
    store_put(txn, STORE_KV, text("b"), text("2"));
    store_put(txn, STORE_KV, LONG_KEY, text("3"));
    store_put(txn, STORE_STAGED, text("a"), text("4"));
    store_applied_set(txn, 5, 6);
    store_index_set(txn, text("kvs"), 7);
    store_index_set(txn, text("kvs"), 8);
    store_note(txn, STORE_TOPIC_KV, text("a"));
    check_ok(txn->failure);
}

/* Opens a small store that holds the sample, and returns its checksum. */
static uint64_t sample_open(struct fixture *fixture)
{
    struct store_txn txn;

    fixture_open(fixture, SAMPLE_STORE_BYTES);
    store_write_begin(fixture->store, &txn);
    sample_write(&txn);
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
    return fixture_read_checksum(fixture);
}

static void check_key_is_hidden(struct store_txn *txn, enum store_table table, struct slice name)
{
    struct store_scan scan;
    struct store_visit visit;
    struct slice key, value = text("untouched");

    assert_false(store_find(txn, table, name, &value));
    assert_false(store_find_small(txn, table, name, &value));
    assert_true(slice_equal(value, text("untouched")));
    assert_false(store_has(txn, table, name));
    assert_false(store_has_prefix(txn, table, name));
    store_scan_from(&scan, txn, table, SLICE_EMPTY, name);
    assert_false(store_scan_next(&scan, &key, &value));
    store_scan_end(&scan);
    store_visit_begin(&visit, txn, table, name);
    assert_false(store_visit_next(&visit, &key, &value));
    store_visit_end(&visit);
    assert_int_equal(store_table_count(txn, table), 0);
}

/* Checks that a failed transaction finds nothing of the sample, and keeps `error`. */
static void check_reads_find_nothing(struct store_txn *txn, int error)
{
    uint64_t term = 1, index = 1;

    check_rc(txn->failure, error);
    check_key_is_hidden(txn, STORE_INDEX, text("kvs"));
    check_key_is_hidden(txn, STORE_KV, text("a"));
    check_key_is_hidden(txn, STORE_KV, LONG_KEY);
    assert_int_equal(store_index_get(txn, text("kvs")), 0);
    assert_int_equal(store_size_get(txn), 0);
    assert_int_equal(store_staged_size_get(txn), 0);
    assert_int_equal(store_checksum(txn), 0);
    store_applied_get(txn, &term, &index);
    assert_int_equal(term, 0);
    assert_int_equal(index, 0);

    assert_false(store_require(txn, true));
    assert_false(store_require(txn, false));
    assert_false(store_require_memory(txn, true));
    assert_false(store_require_memory(txn, false));
    assert_false(store_fail(txn, STORE_EIO));
    assert_false(store_ok(txn));
    check_rc(txn->failure, error);
}

/* Tries each kind of write in a failed transaction, which must keep `error`. */
static void try_writes(struct store_txn *txn, int error)
{
    const size_t changes_bytes = txn->changes.size;
    struct store_savepoint savepoint;
    struct buffer value = {0};

    store_put(txn, STORE_KV, text("new"), text("v"));
    store_put(txn, STORE_KV, LONG_KEY, slice_from(zeros, sizeof(zeros)));
    store_put_parts(txn, STORE_KV, text("a"), text("head"), text("tail"));
    buffer_append_text(&value, "v");
    store_put_buffer(txn, STORE_KV, text("b"), &value);
    assert_null(value.data);
    assert_false(store_delete(txn, STORE_KV, text("a")));
    assert_false(store_delete(txn, STORE_KV, LONG_KEY));
    store_table_clear(txn, STORE_KV);
    store_table_clear(txn, STORE_STAGED);
    store_applied_set(txn, 50, 60);
    store_index_set(txn, text("kvs"), 70);
    store_index_set(txn, text("kvs"), 80);
    store_note(txn, STORE_TOPIC_KV, text("new"));
    store_savepoint_begin(txn, &savepoint);
    store_savepoint_commit(txn, &savepoint);
    store_savepoint_begin(txn, &savepoint);
    store_savepoint_rollback(txn, &savepoint);
    assert_int_equal(txn->changes.size, changes_bytes);
    check_rc(txn->failure, error);
}

/* A commit would discard the writes anyway, so the error is lifted for a moment to see that nothing
 * has reached the tables. */
static void check_writes_do_nothing(struct store_txn *txn, int error, uint64_t sum)
{
    uint64_t term, index;

    try_writes(txn, error);
    txn->failure = STORE_OK;
    txn->work_max = (struct store_work){0};
    assert_int_equal(store_checksum(txn), sum);
    store_applied_get(txn, &term, &index);
    assert_int_equal(index, 6);
    txn->failure = error;
}

/* Makes a write transaction fail with `error`, in the way that this error arises. */
static void cause_error(struct store_txn *txn, int error)
{
    if (error == STORE_EWORK) {
        txn->work_max = txn->work;
        assert_false(store_has(txn, STORE_KV, text("a")));
    } else if (error == STORE_EFULL) {
        store_put(txn, STORE_KV, text("large"), slice_from(zeros, sizeof(zeros)));
    } else if (error == STORE_ENOMEM) {
        store_put_buffer(txn, STORE_KV, text("a"), &(struct buffer){.failed = true});
    } else if (error == STORE_ECORRUPT) {
        store_require(txn, store_has(txn, STORE_KV, text("missing")));
    } else {
        store_fail(txn, error);
    }
    check_rc(txn->failure, error);
}

static void after_an_error_a_writer_finds_nothing_and_writes_nothing(void **state)
{
    struct fixture fixture;
    const uint64_t committed = sample_open(&fixture);

    (void)state;
    for (int error = STORE_EWORK; error < STORE_OK; error++) {
        struct store_txn txn;

        store_write_begin(fixture.store, &txn);
        store_put(&txn, STORE_KV, text("earlier"), text("v"));
        const uint64_t sum = store_checksum(&txn);

        cause_error(&txn, error);
        check_writes_do_nothing(&txn, error, sum);
        check_rc(store_write_commit(&txn), error);

        store_write_begin(fixture.store, &txn);
        sample_write(&txn);
        cause_error(&txn, error);
        check_reads_find_nothing(&txn, error);
        check_rc(store_write_commit(&txn), error);
        assert_int_equal(txn.changes.size, 0);
        store_write_abort(&txn); /* Ending the transaction twice is harmless. */
        assert_int_equal(fixture_read_checksum(&fixture), committed);
    }
    fixture_deinit(&fixture);
}

static void an_error_ends_the_scans_and_visits_that_are_open(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct store_scan scan;
    struct store_visit visit;
    struct slice key, value;

    (void)state;
    sample_open(&fixture);
    store_read_begin(fixture.store, &txn);
    store_scan_begin(&scan, &txn, STORE_KV, SLICE_EMPTY);
    store_visit_begin(&visit, &txn, STORE_KV, SLICE_EMPTY);
    assert_true(store_scan_next(&scan, &key, &value));
    assert_true(store_visit_next(&visit, &key, &value)); /* It has now copied all records. */
    store_fail(&txn, STORE_EIO);
    assert_false(store_scan_next(&scan, &key, &value));
    assert_false(store_visit_next(&visit, &key, &value));
    store_scan_end(&scan);
    store_visit_end(&visit);
    check_rc(store_read_end(&txn), STORE_EIO);
    fixture_deinit(&fixture);
}

/* A rollback is for refusals. It must not let a transaction commit after a store error. */
static void an_error_outlives_its_savepoint(void **state)
{
    struct fixture fixture;
    const uint64_t committed = sample_open(&fixture);

    (void)state;
    for (int error = STORE_EWORK; error < STORE_OK; error++) {
        for (int keeps = 0; keeps < 2; keeps++) {
            struct store_savepoint savepoint;
            struct store_txn txn;

            store_write_begin(fixture.store, &txn);
            store_put(&txn, STORE_KV, text("before"), text("v"));
            store_savepoint_begin(&txn, &savepoint);
            sample_write(&txn);
            cause_error(&txn, error);
            if (keeps) {
                store_savepoint_commit(&txn, &savepoint);
            } else {
                store_savepoint_rollback(&txn, &savepoint);
            }
            check_reads_find_nothing(&txn, error);
            check_rc(store_write_commit(&txn), error);
            assert_int_equal(fixture_read_checksum(&fixture), committed);
        }
    }
    fixture_deinit(&fixture);
}

/* Checks a failed read transaction, and then resets it. */
static void check_reader_has_failed(struct store_txn *txn, int error)
{
    check_reads_find_nothing(txn, error);
    assert_int_equal(store_read_id(txn), 0);
    check_rc(store_read_reset(txn), error);
}

static void check_renewal_works(struct store_txn *txn, uint64_t sum)
{
    store_read_renew(txn);
    assert_int_not_equal(store_read_id(txn), 0);
    assert_int_equal(store_checksum(txn), sum);
    assert_true(store_has(txn, STORE_KV, LONG_KEY));
    check_ok(txn->failure);
}

static int return_code(void *context)
{
    return *(const int *)context;
}

static void a_failed_reader_finds_nothing_until_it_is_renewed(void **state)
{
    struct fixture fixture;
    const uint64_t sum = sample_open(&fixture);
    struct store_txn *others = calloc(STORE_READERS_MAX, sizeof(*others));
    struct store_txn txn;
    int pending_rc = STORE_OK;

    (void)state;
    store_before_read(fixture.store, return_code, &pending_rc);

    /* The transaction cannot begin, because no reader slot is free. */
    for (size_t i = 0; i < STORE_READERS_MAX; i++) {
        store_read_begin(fixture.store, &others[i]);
    }
    store_read_begin(fixture.store, &txn);
    check_reader_has_failed(&txn, STORE_ENOMEM);
    for (size_t i = 0; i < STORE_READERS_MAX; i++) {
        check_ok(store_read_end(&others[i]));
    }
    check_renewal_works(&txn, sum);

    store_fail(&txn, STORE_ECORRUPT);
    check_reader_has_failed(&txn, STORE_ECORRUPT);
    check_renewal_works(&txn, sum);

    /* The transaction cannot be renewed, because the pending writes fail to commit. */
    check_ok(store_read_reset(&txn));
    pending_rc = STORE_EFULL;
    store_read_renew(&txn);
    check_reader_has_failed(&txn, STORE_EFULL);
    pending_rc = STORE_OK;
    check_renewal_works(&txn, sum);

    store_fail(&txn, STORE_EIO);
    check_rc(store_read_end(&txn), STORE_EIO);
    check_rc(store_read_end(&txn), STORE_EIO);
    free(others);
    fixture_deinit(&fixture);
}

/* Tries a load whose records are in order if `table` is STORE_KV. */
static int load_try(struct store *store, enum store_table table)
{
    struct store_load load;

    store_load_begin(store, &load);
    store_load_put(&load, STORE_KV, text("x"), text("v"));
    store_load_put(&load, table, text("y"), text("v"));
    store_load_put(&load, STORE_CLAIM, LONG_KEY, slice_from(zeros, sizeof(zeros) / 2));
    return store_load_commit(&load, 1, 1);
}

static void a_failed_load_keeps_the_old_state(void **state)
{
    struct fixture fixture;
    const uint64_t sum = sample_open(&fixture);
    struct store_load load;
    struct rlimit limit;

    (void)state;
    check_rc(load_try(fixture.store, STORE_INDEX), STORE_ECORRUPT);
    assert_int_equal(fixture_read_checksum(&fixture), sum);

    /* Without descriptors, the load's write transaction cannot begin. */
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &limit), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, limit.rlim_max}), 0);
    store_load_begin(fixture.store, &load);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    check_reads_find_nothing(&load.txn, STORE_EIO);
    try_writes(&load.txn, STORE_EIO);
    store_load_put(&load, STORE_META, text("invalid"), text("v"));
    check_rc(store_load_commit(&load, 1, 1), STORE_EIO);
    assert_int_equal(fixture_read_checksum(&fixture), sum);

    check_ok(load_try(fixture.store, STORE_KV));
    assert_int_not_equal(fixture_read_checksum(&fixture), sum);
    fixture_deinit(&fixture);
}

static void every_error_has_its_text(void **state)
{
    (void)state;
    for (int code = STORE_EWORK; code <= STORE_OK; code++) {
        assert_null(strstr(store_strerror(code), "unknown"));
    }
    assert_non_null(strstr(store_strerror(-99), "unknown"));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(after_an_error_a_writer_finds_nothing_and_writes_nothing),
        cmocka_unit_test(an_error_ends_the_scans_and_visits_that_are_open),
        cmocka_unit_test(an_error_outlives_its_savepoint),
        cmocka_unit_test(a_failed_reader_finds_nothing_until_it_is_renewed),
        cmocka_unit_test(a_failed_load_keeps_the_old_state),
        cmocka_unit_test(every_error_has_its_text),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
