/* Tests the store while commits to its disk stall or fail. This file replaces mdb_txn_commit. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <dlfcn.h>
#include <errno.h>
#include <lmdb.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

enum {
    POLL_US = 200,
    KEYS = 40,
    LONG_KEY_BYTES = 2 * STORE_KEY_INLINE_BYTES + 7,
    MEMORY_BYTES = 8 << 20,
    VALUE_BYTES = 64 * 1024,
    STALL_US = 300 * 1000, /* longer than the store waits before it makes a copy */
};

static pthread_t main_thread;
static atomic_bool disk_stalled;
static atomic_int disk_error;
static int (*real_commit)(MDB_txn *txn);

/* Savepoints, which only the main thread uses, and transactions on a copy never stall. */
int mdb_txn_commit(MDB_txn *txn)
{
    if (pthread_equal(main_thread, pthread_self()) ||
        mdb_env_get_userctx(mdb_txn_env(txn)) != NULL) {
        return real_commit(txn);
    }
    while (atomic_load(&disk_stalled)) {
        (void)usleep(POLL_US);
    }
    const int error = atomic_load(&disk_error);

    if (error != 0) {
        mdb_txn_abort(txn);
        return error;
    }
    return real_commit(txn);
}

static void start(struct fixture *fixture, uint64_t memory_bytes)
{
    atomic_store(&disk_stalled, false);
    atomic_store(&disk_error, 0);
    fixture_init(fixture);
    check_ok(store_writer_start(fixture->store, memory_bytes, NULL));
}

static void reopen(struct fixture *fixture)
{
    store_close(fixture->store);
    fixture_open(fixture, FIXTURE_BOOT, 0);
}

static void await_disk(struct store *store)
{
    atomic_store(&disk_stalled, false);
    while (store_is_diverted(store)) {
        (void)usleep(POLL_US);
    }
}

static int set_index(struct store *store, uint64_t index)
{
    struct store_txn txn;
    int rc = store_write_begin(store, &txn);

    rc = rc != STORE_OK ? rc : store_applied_set(&txn, 1, index);
    return rc != STORE_OK ? rc : store_write_commit(&txn);
}

static uint64_t index_in(struct store_txn *txn)
{
    uint64_t term, index;

    return store_applied_get(txn, &term, &index) == STORE_OK ? index : UINT64_MAX;
}

static uint64_t index_of(struct store *store)
{
    struct store_txn txn;

    check_ok(store_read_begin(store, &txn));
    const uint64_t index = index_in(&txn);

    store_read_end(&txn);
    return index;
}

static void a_stalled_commit_is_visible_and_reaches_the_disk_later(void **state)
{
    struct fixture fixture;
    struct store_txn before, during;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    check_ok(set_index(fixture.store, 1));
    await_disk(fixture.store);
    check_ok(store_read_begin(fixture.store, &before));
    const uint64_t id = store_read_id(&before);

    atomic_store(&disk_stalled, true);
    check_ok(set_index(fixture.store, 2));
    assert_true(store_is_diverted(fixture.store));
    check_ok(store_read_begin(fixture.store, &during));
    check_ok(set_index(fixture.store, 3));
    assert_int_equal(index_in(&before), 1);
    store_read_reset(&before);
    check_ok(store_read_renew(&before));
    assert_int_equal(index_in(&before), 3);
    assert_int_not_equal(store_read_id(&before), id);

    await_disk(fixture.store);
    check_ok(set_index(fixture.store, 4));
    assert_int_equal(index_in(&during), 2); /* The reader keeps the copy alive. */
    store_read_reset(&before);
    check_ok(store_read_renew(&before));
    assert_int_equal(index_in(&before), 4);
    store_read_end(&before);
    store_read_end(&during);
    reopen(&fixture);
    assert_int_equal(index_of(fixture.store), 4);
    fixture_deinit(&fixture);
}

/* Repeats a write until the error that the disk returned reaches the caller. */
static int await_error(struct store *store)
{
    struct store_txn txn;
    int rc;

    while ((rc = store_write_begin(store, &txn)) == STORE_OK) {
        store_write_abort(&txn);
    }
    return rc;
}

static void a_disk_that_is_full_after_the_stall_loses_nothing(void **state)
{
    struct fixture fixture;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    atomic_store(&disk_stalled, true);
    check_ok(set_index(fixture.store, 1));
    check_ok(set_index(fixture.store, 2));
    atomic_store(&disk_error, ENOSPC);
    atomic_store(&disk_stalled, false);
    check_rc(await_error(fixture.store), STORE_EFULL);
    assert_int_equal(index_of(fixture.store), 2);
    atomic_store(&disk_error, 0);
    await_disk(fixture.store);
    assert_int_equal(index_of(fixture.store), 2);
    check_ok(set_index(fixture.store, 3));
    fixture_deinit(&fixture);
}

static void an_io_error_after_the_stall_discards_the_file(void **state)
{
    struct fixture fixture;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    atomic_store(&disk_stalled, true);
    check_ok(set_index(fixture.store, 1));
    atomic_store(&disk_error, EROFS);
    atomic_store(&disk_stalled, false);
    check_rc(await_error(fixture.store), STORE_EIO);
    atomic_store(&disk_error, 0);
    reopen(&fixture);
    assert_true(fixture.wiped);
    fixture_deinit(&fixture);
}

static void *write_from_a_worker(void *store)
{
    return set_index(store, 1) == STORE_OK ? store : NULL;
}

static void a_worker_does_not_wait_either(void **state)
{
    struct fixture fixture;
    pthread_t worker;
    void *result;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    atomic_store(&disk_stalled, true);
    assert_int_equal(pthread_create(&worker, NULL, write_from_a_worker, fixture.store), 0);
    assert_int_equal(pthread_join(worker, &result), 0);
    assert_non_null(result);
    assert_int_equal(index_of(fixture.store), 1);
    atomic_store(&disk_stalled, false);
    fixture_deinit(&fixture);
}

static void a_submitted_commit_reports_its_result_later(void **state)
{
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    atomic_store(&disk_stalled, true);
    check_ok(store_write_begin(fixture.store, &txn));
    check_ok(store_applied_set(&txn, 1, 1));
    store_write_submit(&txn);
    assert_int_equal(index_of(fixture.store), 0);
    check_ok(store_write_commit(&txn));
    assert_int_equal(index_of(fixture.store), 1);
    atomic_store(&disk_stalled, false);
    fixture_deinit(&fixture);
}

/* --- the cases that wait for the disk --- */

static void *end_stall(void *context)
{
    (void)usleep(STALL_US);
    atomic_store(&disk_stalled, false);
    return context;
}

/* Checks that a write finishes only after the current stall, which another thread ends. */
static void check_waits(struct store *store, int (*begin)(struct store *, struct store_txn *))
{
    struct store_txn txn;
    pthread_t thread;

    assert_int_equal(pthread_create(&thread, NULL, end_stall, NULL), 0);
    check_ok(begin(store, &txn));
    check_ok(store_applied_set(&txn, 1, 7));
    check_ok(store_write_commit(&txn));
    const bool stalled = atomic_load(&disk_stalled);

    assert_int_equal(pthread_join(thread, NULL), 0);
    assert_false(stalled);
    assert_int_equal(index_of(store), 7);
}

/* Adds `bytes` of values to `table`, in one transaction. */
static void fill(struct store *store, enum store_table table, size_t bytes)
{
    static const char value[VALUE_BYTES];
    struct store_txn txn;

    check_ok(store_write_begin(store, &txn));
    for (size_t i = 0; i < bytes / VALUE_BYTES; i++) {
        check_ok(store_put(&txn, table, slice_from((const char *)&i, sizeof(i)),
                           slice_from(value, sizeof(value))));
    }
    check_ok(store_write_commit(&txn));
}

static uint64_t checksum_of(struct store *store)
{
    struct store_txn txn;
    uint64_t checksum;

    check_ok(store_read_begin(store, &txn));
    check_ok(store_checksum(&txn, &checksum));
    store_read_end(&txn);
    return checksum;
}

static void memory_use_is_limited(void **state)
{
    struct fixture fixture;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    fill(fixture.store, STORE_KV, MEMORY_BYTES / 4);
    await_disk(fixture.store);
    const uint64_t checksum = checksum_of(fixture.store);

    /* This state fits, although it must be copied in several steps. */
    atomic_store(&disk_stalled, true);
    check_ok(set_index(fixture.store, 1));
    assert_int_equal(checksum_of(fixture.store), checksum);

    /* The copy and the backlog grow too large. */
    fill(fixture.store, STORE_NODE, MEMORY_BYTES / 2);
    check_waits(fixture.store, store_write_begin);

    /* The state is now too large for a copy. */
    await_disk(fixture.store);
    atomic_store(&disk_stalled, true);
    check_waits(fixture.store, store_write_begin);
    fixture_deinit(&fixture);
}

static void a_write_on_disk_follows_the_backlog(void **state)
{
    struct fixture fixture;

    (void)state;
    start(&fixture, MEMORY_BYTES);
    atomic_store(&disk_stalled, true);
    check_ok(set_index(fixture.store, 1));
    check_ok(set_index(fixture.store, 2));
    check_waits(fixture.store, store_write_begin_on_disk);
    reopen(&fixture);
    assert_int_equal(index_of(fixture.store), 7);
    fixture_deinit(&fixture);
}

/* --- random transactions, compared with a store that has no writer thread --- */

static void change_randomly(struct store_txn *txn, uint64_t *seed)
{
    static char key[LONG_KEY_BYTES], value[6000];
    const uint64_t choice = fixture_random(seed) % 100, number = fixture_random(seed) % KEYS;
    const enum store_table table = number % 2 == 0 ? STORE_KV : STORE_NODE;
    const struct slice name = slice_from(key, number % 5 == 0 ? sizeof(key) : 1);

    key[0] = (char)number;
    memset(value, (int)choice, sizeof(value));
    if (choice == 0) {
        check_ok(store_table_clear(txn, table));
    } else if (choice < 30) {
        (void)store_delete(txn, table, name); /* The key may not exist. */
    } else {
        check_ok(
            store_put(txn, table, name, slice_from(value, fixture_random(seed) % sizeof(value))));
    }
}

static void transact_randomly(struct store *store, uint64_t seed, uint64_t index)
{
    struct store_savepoint savepoint;
    struct store_txn txn;

    check_ok(store_write_begin(store, &txn));
    change_randomly(&txn, &seed);
    check_ok(store_savepoint_begin(&txn, &savepoint));
    change_randomly(&txn, &seed);
    if (fixture_random(&seed) % 2 == 0) {
        store_savepoint_rollback(&txn, &savepoint);
    } else {
        check_ok(store_savepoint_commit(&txn, &savepoint));
    }
    change_randomly(&txn, &seed);
    check_ok(store_applied_set(&txn, 1, index));
    if (fixture_random(&seed) % 8 != 0) {
        check_ok(store_write_commit(&txn));
    }
    store_write_abort(&txn);
}

static void dump(struct store *store, struct buffer *out)
{
    struct store_txn txn;

    check_ok(store_read_begin(store, &txn));
    for (enum store_table table = STORE_META; table <= STORE_NODE; table++) {
        struct store_scan scan;
        struct slice key, value;

        check_ok(store_scan_from(&scan, &txn, table, SLICE_EMPTY, SLICE_EMPTY));
        while (store_scan_next(&scan, &key, &value) == STORE_OK) {
            buffer_put_string(out, key);
            buffer_put_string(out, value);
        }
        store_scan_end(&scan);
    }
    store_read_end(&txn);
}

static void check_equal(struct store *store, struct store *model)
{
    struct buffer found = {0}, expected = {0};

    dump(store, &found);
    dump(model, &expected);
    assert_true(slice_equal(buffer_slice(&found), buffer_slice(&expected)));
    buffer_deinit(&found);
    buffer_deinit(&expected);
}

struct observer {
    struct store *store;
    atomic_uint_least64_t committed;
    atomic_bool stopping;
    bool failed;
};

/* Reads as a DNS thread does, and checks that every finished commit is visible. */
static void *observe(void *context)
{
    struct observer *observer = context;
    struct store_txn txn;

    observer->failed = store_read_begin(observer->store, &txn) != STORE_OK;
    while (!observer->failed && !atomic_load(&observer->stopping)) {
        const uint64_t committed = atomic_load(&observer->committed);

        store_read_reset(&txn);
        observer->failed = store_read_renew(&txn) != STORE_OK || index_in(&txn) < committed;
        (void)usleep(POLL_US);
    }
    store_read_end(&txn);
    return NULL;
}

static void random_stalls_change_no_result(void **state)
{
    struct fixture fixture, model;
    uint64_t seed = 1;
    pthread_t thread;

    (void)state;
    fixture_init(&model);
    start(&fixture, UINT64_MAX);
    struct observer observer = {.store = fixture.store};

    assert_int_equal(pthread_create(&thread, NULL, observe, &observer), 0);
    for (uint64_t index = 1; index <= 1500; index++) {
        if (fixture_random(&seed) % 40 == 0) {
            atomic_store(&disk_stalled, !atomic_load(&disk_stalled));
        }
        transact_randomly(model.store, seed, index);
        transact_randomly(fixture.store, seed, index);
        atomic_store(&observer.committed, index_of(model.store));
        check_equal(fixture.store, model.store);
    }
    atomic_store(&observer.stopping, true);
    assert_int_equal(pthread_join(thread, NULL), 0);
    assert_false(observer.failed);
    atomic_store(&disk_stalled, false);
    reopen(&fixture);
    check_equal(fixture.store, model.store);
    fixture_deinit(&fixture);
    fixture_deinit(&model);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_stalled_commit_is_visible_and_reaches_the_disk_later),
        cmocka_unit_test(a_disk_that_is_full_after_the_stall_loses_nothing),
        cmocka_unit_test(an_io_error_after_the_stall_discards_the_file),
        cmocka_unit_test(a_worker_does_not_wait_either),
        cmocka_unit_test(a_submitted_commit_reports_its_result_later),
        cmocka_unit_test(memory_use_is_limited),
        cmocka_unit_test(a_write_on_disk_follows_the_backlog),
        cmocka_unit_test(random_stalls_change_no_result),
    };
    void *symbol = dlsym(RTLD_NEXT, "mdb_txn_commit");

    memcpy(&real_commit, &symbol, sizeof(real_commit));
    main_thread = pthread_self();
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
