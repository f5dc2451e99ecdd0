/* Tests snapshot files. Loading restores exactly the state that was written, equal states produce
 * equal files, and all corruption is detected. */

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "server/base/file.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/state/tables/feature_level.h"
#include "tests/unit/support/snapshot_fixture.h"
#include "tests/unit/support/unit.h"

static struct snapshot_fixture fixture;

static int setup(void **state)
{
    (void)state;
    snapshot_fixture_init(&fixture);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    snapshot_fixture_deinit(&fixture);
    return 0;
}

static struct snapshot_meta take(void)
{
    struct snapshot_meta meta;

    check_snapshot(&fixture,
                   snapshot_write(fixture.dir, fixture.store.store, &fixture.configuration, NULL,
                                  &meta, &fixture.err),
                   SNAPSHOT_OK);
    return meta;
}

static void check_same(const struct snapshot_meta *a, const struct snapshot_meta *b)
{
    assert_int_equal(a->index, b->index);
    assert_int_equal(a->term, b->term);
    assert_int_equal(a->bytes, b->bytes);
    assert_int_equal(a->checksum, b->checksum);
    assert_int_equal(a->configuration.index, b->configuration.index);
    assert_int_equal(a->configuration.count, b->configuration.count);
    for (size_t i = 0; i < a->configuration.count; i++) {
        const struct raft_server *left = &a->configuration.servers[i];
        const struct raft_server *right = &b->configuration.servers[i];
        assert_int_equal(left->id, right->id);
        assert_int_equal(left->voter, right->voter);
        assert_int_equal(left->info_size, right->info_size);
        assert_memory_equal(left->info, right->info, left->info_size);
    }
}

/* --- writing and loading --- */

static void test_a_snapshot_round_trips(void **state)
{
    (void)state;
    static const int counts[] = {0, 1, 5, 400};
    for (size_t i = 0; i < sizeof(counts) / sizeof(counts[0]); i++) {
        struct fixture other;
        uint64_t term;
        uint64_t index;
        snapshot_fill(fixture.store.store, i, counts[i], false, 3 + i, 100 + i);
        const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
        const struct snapshot_meta meta = take();
        struct snapshot_meta latest;
        check_snapshot(&fixture, snapshot_latest(fixture.dir, &latest, &fixture.err), SNAPSHOT_OK);
        check_same(&meta, &latest);
        assert_int_equal(latest.index, 100 + i);
        assert_int_equal(latest.term, 3 + i);
        assert_int_equal(latest.configuration.count, 2);

        fixture_init(&other);
        /* Put unrelated records into the target store. Loading the snapshot must remove them. */
        snapshot_fill(other.store, 77, 60, false, 1, 1);
        check_snapshot(&fixture, snapshot_load(fixture.dir, &meta, other.store, NULL, &fixture.err),
                       SNAPSHOT_OK);
        assert_int_equal(snapshot_sum(other.store, &term, &index), sum);
        assert_int_equal(term, 3 + i);
        assert_int_equal(index, 100 + i);

        /* The loaded store must be fully usable. Its record counts must be right. Later writes,
         * including writes of long keys, must produce the same state as in the original store. */
        struct store_txn txn;
        store_write_begin(other.store, &txn);
        for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
            assert_int_equal(store_table_count(&txn, (enum store_table)table), counts[i]);
        }
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
        snapshot_fill(other.store, 78, 500, false, 9, 900);
        snapshot_fill(fixture.store.store, 78, 500, false, 9, 900);
        assert_int_equal(snapshot_sum(other.store, &term, &index),
                         snapshot_sum(fixture.store.store, &term, &index));
        fixture_deinit(&other);
        /* Start the next case with an empty store. */
        fixture_deinit(&fixture.store);
        fixture_init(&fixture.store);
    }
}

static void test_equal_states_give_equal_bytes(void **state)
{
    (void)state;
    snapshot_fill(fixture.store.store, 5, 300, false, 2, 50);
    const struct snapshot_meta meta = take();
    struct file_bytes first = snapshot_bytes(&fixture, &meta);

    fixture_deinit(&fixture.store);
    fixture_init(&fixture.store);
    /* Reach the same state by a different history: write other records, delete them all, and then
     * write the original ones. */
    snapshot_fill(fixture.store.store, 6, 350, false, 1, 20);
    struct store_txn txn;
    store_write_begin(fixture.store.store, &txn);
    for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key;
        struct slice value;
        static char copy[4096];
        for (;;) {
            store_scan_begin(&scan, &txn, (enum store_table)table, SLICE_EMPTY);
            if (!store_scan_next(&scan, &key, &value)) {
                break;
            }
            memcpy(copy, key.data, key.size);
            const size_t size = key.size;
            store_scan_end(&scan);
            assert_true(store_delete(&txn, (enum store_table)table, slice_from(copy, size)));
        }
        store_scan_end(&scan);
    }
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
    snapshot_fill(fixture.store.store, 5, 300, true, 2, 50);
    const struct snapshot_meta again = take();
    struct file_bytes second = snapshot_bytes(&fixture, &again);
    check_same(&meta, &again);
    assert_int_equal(first.size, second.size);
    assert_memory_equal(first.data, second.data, first.size);
    free(first.data);
    free(second.data);
}

/* The state keeps changing while the snapshot is written. The snapshot must contain the state from
 * when it began. */
static void test_a_snapshot_has_the_state_from_when_it_began(void **state)
{
    (void)state;
    struct snapshot_writer *writer = NULL;
    struct snapshot_meta meta;
    uint64_t term;
    uint64_t index;
    struct fixture other;

    snapshot_fill(fixture.store.store, 5, 100, false, 2, 50);
    const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
    check_snapshot(&fixture,
                   snapshot_writer_begin(fixture.dir, fixture.store.store, &fixture.configuration,
                                         &writer, &fixture.err),
                   SNAPSHOT_OK);
    snapshot_fill(fixture.store.store, 9, 200, false, 2, 60);
    check_snapshot(&fixture, snapshot_writer_run(writer, NULL, &meta, &fixture.err), SNAPSHOT_OK);
    snapshot_writer_free(writer);
    assert_int_equal(meta.index, 50);
    fixture_init(&other);
    check_snapshot(&fixture, snapshot_load(fixture.dir, &meta, other.store, NULL, &fixture.err),
                   SNAPSHOT_OK);
    assert_int_equal(snapshot_sum(other.store, &term, &index), sum);
    fixture_deinit(&other);
}

static void test_readers_keep_the_old_state_until_they_renew(void **state)
{
    (void)state;
    struct fixture other;
    struct store_txn txn;
    uint64_t term;
    uint64_t index;

    snapshot_fill(fixture.store.store, 5, 100, false, 2, 50);
    const struct snapshot_meta meta = take();
    fixture_init(&other);
    snapshot_fill(other.store, 6, 130, false, 1, 7);
    store_read_begin(other.store, &txn);
    const uint64_t before = store_checksum(&txn);

    check_snapshot(&fixture, snapshot_load(fixture.dir, &meta, other.store, NULL, &fixture.err),
                   SNAPSHOT_OK);
    const uint64_t during = store_checksum(&txn);

    store_applied_get(&txn, &term, &index);
    assert_int_equal(during, before);
    assert_int_equal(index, 7);
    check_ok(store_read_reset(&txn));
    store_read_renew(&txn);
    const uint64_t after = store_checksum(&txn);

    check_ok(store_read_end(&txn));
    assert_int_equal(after, snapshot_sum(fixture.store.store, &term, &index));
    fixture_deinit(&other);
}

/* A load temporarily needs space for both the old and the new state. A store that is near its size
 * limit must still be able to load a snapshot. */
static void test_a_full_store_can_still_be_replaced(void **state)
{
    (void)state;
    struct fixture other;
    struct store_txn txn;
    uint64_t term;
    uint64_t index;
    static char value[4000];

    fixture_open(&other, (size_t)8 << 20);
    store_write_begin(other.store, &txn);
    for (uint32_t i = 0; store_ok(&txn); i++) {
        store_put(&txn, STORE_KV, slice_from((const char *)&i, sizeof(i)),
                  slice_from(value, sizeof(value)));
        if (i % 100 == 99 && store_ok(&txn)) {
            check_ok(store_write_commit(&txn));
            store_changes_free(&txn);
            store_write_begin(other.store, &txn);
        }
    }
    check_rc(txn.failure, STORE_EFULL);
    store_write_abort(&txn);
    /* Keep a read transaction open during the load, so that the store cannot reuse the pages of the
     * old state. */
    store_read_begin(other.store, &txn);
    snapshot_fill(fixture.store.store, 5, 300, false, 2, 50);
    const struct snapshot_meta meta = take();
    check_snapshot(&fixture, snapshot_load(fixture.dir, &meta, other.store, NULL, &fixture.err),
                   SNAPSHOT_OK);
    check_ok(store_read_end(&txn));
    assert_int_equal(snapshot_sum(other.store, &term, &index),
                     snapshot_sum(fixture.store.store, &term, &index));
    fixture_deinit(&other);
}

/* A snapshot job for a worker thread. As in a server, the main thread keeps writing while a
 * snapshot is saved, and keeps reading while one is loaded. */
struct work {
    /* the writer of the snapshot to save, or NULL if the job loads a snapshot instead */
    struct snapshot_writer *writer;
    struct store *store;
    struct snapshot_meta meta;
    struct errmsg err;
    int rc;
    atomic_bool over;
};

static void *work_run(void *arg)
{
    struct work *work = arg;
    work->rc = work->writer != NULL
                   ? snapshot_writer_run(work->writer, NULL, &work->meta, &work->err)
                   : snapshot_load(fixture.dir, &work->meta, work->store, NULL, &work->err);
    atomic_store(&work->over, true);
    return NULL;
}

static void test_workers_and_the_loop_do_not_disturb_each_other(void **state)
{
    (void)state;
    struct work work = {.rc = -1};
    struct fixture other;
    pthread_t thread;
    uint64_t term;
    uint64_t index;

    snapshot_fill(fixture.store.store, 5, 1000, false, 2, 50);
    const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
    check_snapshot(&fixture,
                   snapshot_writer_begin(fixture.dir, fixture.store.store, &fixture.configuration,
                                         &work.writer, &fixture.err),
                   SNAPSHOT_OK);
    assert_int_equal(pthread_create(&thread, NULL, work_run, &work), 0);
    /* Limit the number of writes, in case the disk is slow. The store cannot reuse pages while the
     * snapshot's read transaction is open, so every write makes it grow. */
    for (uint64_t i = 0; i < 5 || (i < 60 && !atomic_load(&work.over)); i++) {
        snapshot_fill(fixture.store.store, i, 50, i % 2 == 0, 2, 51 + i);
    }
    assert_int_equal(pthread_join(thread, NULL), 0);
    assert_int_equal(work.rc, SNAPSHOT_OK);
    snapshot_writer_free(work.writer);

    fixture_init(&other);
    snapshot_fill(other.store, 77, 60, false, 1, 1);
    const uint64_t before = snapshot_sum(other.store, &term, &index);
    work.writer = NULL;
    work.store = other.store;
    atomic_store(&work.over, false);
    assert_int_equal(pthread_create(&thread, NULL, work_run, &work), 0);
    for (bool over = false; !over;) {
        over = atomic_load(&work.over);
        const uint64_t now = snapshot_sum(other.store, &term, &index);
        assert_true((now == before && index == 1) || (now == sum && index == 50));
    }
    assert_int_equal(pthread_join(thread, NULL), 0);
    assert_int_equal(work.rc, SNAPSHOT_OK);
    assert_int_equal(snapshot_sum(other.store, &term, &index), sum);
    fixture_deinit(&other);
}

/* --- corruption --- */

static void check_refused(const struct snapshot_meta *meta, const char *what, size_t at,
                          struct store *store, uint64_t sum)
{
    uint64_t term;
    uint64_t index;

    fixture.err.text[0] = '\0';
    const int rc = snapshot_load(fixture.dir, meta, store, NULL, &fixture.err);
    if (rc != SNAPSHOT_ECORRUPT && rc != SNAPSHOT_EFORMAT) {
        fail_msg("%s at %zu: error %d", what, at, rc);
    }
    assert_non_null(strstr(fixture.err.text, ".snapshot: "));
    assert_int_equal(snapshot_sum(store, &term, &index), sum);
}

static void test_a_snapshot_cut_at_any_byte_is_refused(void **state)
{
    (void)state;
    uint64_t term;
    uint64_t index;

    snapshot_fill(fixture.store.store, 5, 3, false, 2, 50);
    const struct snapshot_meta meta = take();
    const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
    struct file_bytes bytes = snapshot_bytes(&fixture, &meta);
    struct snapshot_meta found;
    for (size_t size = 0; size < bytes.size; size++) {
        snapshot_put_file(&fixture, &meta, bytes.data, size);
        check_refused(&meta, "cut", size, fixture.store.store, sum);
        if (size % 64 == 0) {
            assert_int_equal(snapshot_latest(fixture.dir, &found, &fixture.err),
                             SNAPSHOT_ENOTFOUND);
        }
    }
    bytes.data = realloc(bytes.data, bytes.size + 1);
    assert_non_null(bytes.data);
    bytes.data[bytes.size] = 0;
    snapshot_put_file(&fixture, &meta, bytes.data, bytes.size + 1);
    check_refused(&meta, "longer", bytes.size, fixture.store.store, sum);
    assert_int_equal(snapshot_files(fixture.path, ".snapshot"),
                     1); /* The corrupt file is left for inspection. */
    free(bytes.data);
}

static void test_any_flipped_bit_is_noticed(void **state)
{
    (void)state;
    uint64_t term;
    uint64_t index;

    snapshot_fill(fixture.store.store, 5, 2, false, 2, 50);
    const struct snapshot_meta meta = take();
    const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
    struct file_bytes bytes = snapshot_bytes(&fixture, &meta);
    for (size_t offset = 0; offset < bytes.size; offset++) {
        const char original = bytes.data[offset];

        for (unsigned bit = 0; bit < unit_rounds(8); bit++) {
            bytes.data[offset] = (char)(original ^ (1 << bit));
            snapshot_put_file(&fixture, &meta, bytes.data, bytes.size);
            check_refused(&meta, "bit", offset * 8 + bit, fixture.store.store, sum);
        }
        bytes.data[offset] = original;
    }
    free(bytes.data);
}

static void test_a_newer_format_is_named_as_such(void **state)
{
    (void)state;
    snapshot_fill(fixture.store.store, 5, 2, false, 2, 50);
    const struct snapshot_meta meta = take();
    struct file_bytes bytes = snapshot_bytes(&fixture, &meta);
    bytes.data[8] = 2;
    snapshot_put_file(&fixture, &meta, bytes.data, bytes.size);
    check_snapshot(&fixture, snapshot_verify(fixture.dir, &meta, NULL, &fixture.err),
                   SNAPSHOT_EFORMAT);
    assert_non_null(strstr(fixture.err.text, "newer"));
    free(bytes.data);
}

static void test_a_snapshot_names_its_version_and_level(void **state)
{
    (void)state;
    struct snapshot_meta found;
    struct store_txn txn;

    snapshot_fill(fixture.store.store, 5, 0, false, 2, 50);
    store_write_begin(fixture.store.store, &txn);
    feature_level_raise(&txn, FEATURE_LEVEL_MIN);
    assert_int_equal(store_write_commit(&txn), 0);
    store_changes_free(&txn);
    (void)take();
    check_snapshot(&fixture, snapshot_latest(fixture.dir, &found, &fixture.err), SNAPSHOT_OK);
    assert_string_equal(found.written_by.version, PROCONSUL_VERSION);
    assert_int_equal(found.written_by.level, FEATURE_LEVEL_MIN);
}

/* An older snapshot must not take the place of one that is merely too new. */
static void test_a_later_level_names_the_release_that_it_needs(void **state)
{
    (void)state;
    struct snapshot_receive *receive;
    struct snapshot_writer *writer;
    struct snapshot_meta meta, found;

    snapshot_fill(fixture.store.store, 5, 2, false, 2, 40);
    (void)take();
    snapshot_fill(fixture.store.store, 6, 2, false, 2, 50);
    assert_int_equal(snapshot_writer_begin(fixture.dir, fixture.store.store, &fixture.configuration,
                                           &writer, NULL),
                     0);
    snapshot_writer_set_level(writer, FEATURE_LEVEL_MAX + 1);
    assert_int_equal(snapshot_writer_run(writer, NULL, &meta, &fixture.err), 0);
    snapshot_writer_free(writer);
    check_snapshot(&fixture, snapshot_latest(fixture.dir, &found, &fixture.err), SNAPSHOT_ELEVEL);
    assert_non_null(strstr(fixture.err.text, "use Proconsul " PROCONSUL_VERSION " or later"));
    check_snapshot(&fixture,
                   snapshot_load(fixture.dir, &meta, fixture.store.store, NULL, &fixture.err),
                   SNAPSHOT_ELEVEL);

    /* A server that receives the file does not keep it. */
    struct buffer bytes = {0};
    char name[SNAPSHOT_NAME_BYTES_MAX], path[PATH_MAX];

    snapshot_name(&meta, SNAPSHOT_NAME_WHOLE, name);
    (void)snprintf(path, sizeof(path), "%s/%s", fixture.dir->path, name);
    assert_int_equal(file_read(path, meta.bytes, &bytes), 0);
    assert_int_equal(snapshot_remove_all(fixture.dir, &fixture.err), 0);
    assert_int_equal(snapshot_receive_begin(fixture.dir, &meta, &receive, &fixture.err), 0);
    assert_int_equal(snapshot_receive_chunk(receive, 0, buffer_slice(&bytes), NULL), 0);
    check_snapshot(&fixture, snapshot_receive_finish(receive, &found, &fixture.err),
                   SNAPSHOT_ELEVEL);
    snapshot_receive_free(receive);
    check_snapshot(&fixture, snapshot_latest(fixture.dir, &found, &fixture.err),
                   SNAPSHOT_ENOTFOUND);
    buffer_deinit(&bytes);
}

/* --- the snapshot directory --- */

static void test_the_newest_two_are_kept_and_damaged_ones_never_removed(void **state)
{
    (void)state;
    struct snapshot_meta list[SNAPSHOT_LIST_MAX];
    struct snapshot_meta metas[5];
    size_t count = 0;

    for (uint64_t i = 0; i < 5; i++) {
        /* The last snapshot has the highest term but the lowest index, to check that snapshots are
         * ordered by term first. */
        snapshot_fill(fixture.store.store, i, 3, false, 1 + i, i == 4 ? 10 : 20 + i);
        metas[i] = take();
        if (i == 1) {
            snapshot_put_file(&fixture, &metas[0], "PCSNAPSH rubbish", 16);
        }
    }
    check_snapshot(&fixture,
                   snapshot_list(fixture.dir, list, SNAPSHOT_LIST_MAX, &count, &fixture.err),
                   SNAPSHOT_OK);
    assert_int_equal(count, 2);
    check_same(&list[0], &metas[4]);
    check_same(&list[1], &metas[3]);
    assert_int_equal(snapshot_files(fixture.path, ".snapshot"), 3);

    /* If the newest snapshot is corrupt, the previous one is used. */
    snapshot_put_file(&fixture, &metas[4], "", 0);
    check_snapshot(&fixture, snapshot_latest(fixture.dir, &list[0], &fixture.err), SNAPSHOT_OK);
    check_same(&list[0], &metas[3]);
}

static void test_file_names_round_trip(void **state)
{
    (void)state;
    static const struct {
        const char *name;
        enum snapshot_name_kind kind;
    } cases[] = {
        {"3-17.snapshot", SNAPSHOT_NAME_WHOLE},
        {"3-17.snapshot.new", SNAPSHOT_NAME_NEW},
        {"3-17-500-0000beef.partial", SNAPSHOT_NAME_PARTIAL},
        /* The term (the first number) is too large to be valid. */
        {"18446744073709551614-1.snapshot", SNAPSHOT_NAME_OTHER},
        {"03-17.snapshot", SNAPSHOT_NAME_OTHER},
        {"3-17.snapshot~", SNAPSHOT_NAME_OTHER},
        {"3-.snapshot", SNAPSHOT_NAME_OTHER},
        {"-17.snapshot", SNAPSHOT_NAME_OTHER},
        {"3-17-500-beef.partial", SNAPSHOT_NAME_OTHER},
        {"3-17-500-1000000ff.partial", SNAPSHOT_NAME_OTHER},
        {"99999999999999999999999-1.snapshot", SNAPSHOT_NAME_OTHER},
        {"", SNAPSHOT_NAME_OTHER},
        {".", SNAPSHOT_NAME_OTHER},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct snapshot_meta meta;
        if (snapshot_name_parse(cases[i].name, &meta) != cases[i].kind) {
            fail_msg("%s", cases[i].name);
        }
    }
}

static void test_cancelling_leaves_nothing_behind(void **state)
{
    (void)state;
    struct snapshot_task task = {.bytes_per_s_max = 1000};
    struct snapshot_meta meta;

    atomic_store(&task.cancel, true);
    snapshot_fill(fixture.store.store, 5, 20, false, 2, 50);
    check_snapshot(&fixture,
                   snapshot_write(fixture.dir, fixture.store.store, &fixture.configuration, &task,
                                  &meta, &fixture.err),
                   SNAPSHOT_ECANCELLED);
    assert_int_equal(snapshot_files(fixture.path, ".new"), 0);
    assert_int_equal(snapshot_files(fixture.path, ".snapshot"), 0);

    atomic_store(&task.cancel, false);
    task.bytes_per_s_max = 100u << 20;
    check_snapshot(&fixture,
                   snapshot_write(fixture.dir, fixture.store.store, &fixture.configuration, &task,
                                  &meta, &fixture.err),
                   SNAPSHOT_OK);
    assert_int_equal(atomic_load(&task.bytes), meta.bytes);
    atomic_store(&task.cancel, true);
    uint64_t term;
    uint64_t index;
    const uint64_t sum = snapshot_sum(fixture.store.store, &term, &index);
    check_snapshot(&fixture,
                   snapshot_load(fixture.dir, &meta, fixture.store.store, &task, &fixture.err),
                   SNAPSHOT_ECANCELLED);
    assert_int_equal(snapshot_sum(fixture.store.store, &term, &index), sum);
}

static void test_a_snapshot_of_nothing_is_refused(void **state)
{
    (void)state;
    struct snapshot_meta meta;
    check_snapshot(&fixture,
                   snapshot_write(fixture.dir, fixture.store.store, &fixture.configuration, NULL,
                                  &meta, &fixture.err),
                   SNAPSHOT_EINVAL);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(test_a_snapshot_round_trips),
        TEST(test_equal_states_give_equal_bytes),
        TEST(test_a_snapshot_has_the_state_from_when_it_began),
        TEST(test_readers_keep_the_old_state_until_they_renew),
        TEST(test_workers_and_the_loop_do_not_disturb_each_other),
        TEST(test_a_full_store_can_still_be_replaced),
        TEST(test_a_snapshot_cut_at_any_byte_is_refused),
        TEST(test_any_flipped_bit_is_noticed),
        TEST(test_a_newer_format_is_named_as_such),
        TEST(test_a_snapshot_names_its_version_and_level),
        TEST(test_a_later_level_names_the_release_that_it_needs),
        TEST(test_the_newest_two_are_kept_and_damaged_ones_never_removed),
        TEST(test_file_names_round_trip),
        TEST(test_cancelling_leaves_nothing_behind),
        TEST(test_a_snapshot_of_nothing_is_refused),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
