/* Tests that the store's transactions are atomic and isolated, also between threads, and that they
 * record their changes and indexes. */

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

static void an_aborted_transaction_changes_nothing(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct slice value;

    (void)state;
    fixture_init(&fixture);
    put_text(&fixture, "a", "1");
    store_write_begin(fixture.store, &txn);
    store_put(&txn, STORE_KV, text("a"), text("2"));
    store_applied_set(&txn, 3, 4);
    store_note(&txn, STORE_TOPIC_KV, text("a"));
    check_ok(txn.failure);
    store_write_abort(&txn);

    uint64_t term;
    uint64_t index;
    store_read_begin(fixture.store, &txn);
    assert_true(store_find(&txn, STORE_KV, text("a"), &value));
    assert_true(slice_equal(value, text("1")));
    store_applied_get(&txn, &term, &index);
    assert_int_equal(term, 0);
    assert_int_equal(index, 0);
    check_ok(store_read_end(&txn));
    fixture_deinit(&fixture);
}

static void a_reader_sees_one_state_until_renewed(void **state)
{
    struct fixture fixture;
    struct store_txn reader;
    struct slice value;

    (void)state;
    fixture_init(&fixture);
    put_text(&fixture, "a", "1");
    store_read_begin(fixture.store, &reader);
    put_text(&fixture, "a", "2");
    assert_true(store_find(&reader, STORE_KV, text("a"), &value));
    assert_true(slice_equal(value, text("1")));
    check_ok(store_read_reset(&reader));
    store_read_renew(&reader);
    assert_true(store_find(&reader, STORE_KV, text("a"), &value));
    assert_true(slice_equal(value, text("2")));
    check_ok(store_read_end(&reader));
    check_ok(store_read_end(&reader)); /* Ending the transaction twice is harmless. */
    fixture_deinit(&fixture);
}

/* A transaction caches LMDB cursors for reuse. Nested scans need more cursors than it caches, and
 * must work all the same, also after the transaction is renewed. */
static void scans_nest_and_survive_renewal(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct slice key;
    struct slice value;

    (void)state;
    fixture_init(&fixture);
    put_text(&fixture, "a", "1");
    put_text(&fixture, "b", "2");
    store_read_begin(fixture.store, &txn);
    for (int round = 0; round < 3; round++) {
        struct store_scan outer;
        int pairs = 0;
        store_scan_begin(&outer, &txn, STORE_KV, SLICE_EMPTY);
        while (store_scan_next(&outer, &key, &value)) {
            struct store_scan inner;
            store_scan_begin(&inner, &txn, STORE_KV, SLICE_EMPTY);
            while (store_scan_next(&inner, &key, &value)) {
                pairs++;
            }
            store_scan_end(&inner);
        }
        store_scan_end(&outer);
        assert_int_equal(pairs, (2 + round) * (2 + round));
        check_ok(store_read_reset(&txn));
        put_text(&fixture, round == 0 ? "c" : "d", "3");
        store_read_renew(&txn);
    }
    check_ok(store_read_end(&txn));
    fixture_deinit(&fixture);
}

static void changes_are_recorded_in_order(void **state)
{
    static const struct {
        enum store_topic topic;
        const char *key;
    } notes[] = {{STORE_TOPIC_KV, "a"},     {STORE_TOPIC_KV, "a"}, {STORE_TOPIC_SESSION, ""},
                 {STORE_TOPIC_SESSION, ""}, {STORE_TOPIC_KV, "b"}, {STORE_TOPIC_SERVICE, "b"},
                 {STORE_TOPIC_SESSION, ""}},
      expected[] = {{STORE_TOPIC_KV, "a"},
                    {STORE_TOPIC_SESSION, ""},
                    {STORE_TOPIC_KV, "b"},
                    {STORE_TOPIC_SERVICE, "b"}};
    struct fixture fixture;
    struct store_txn txn;
    enum store_topic topic;
    struct slice key;
    size_t count = 0;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    for (size_t i = 0; i < sizeof(notes) / sizeof(notes[0]); i++) {
        store_note(&txn, notes[i].topic, text(notes[i].key));
    }
    check_ok(store_write_commit(&txn));
    struct reader it = store_changes_begin(&txn);
    while (store_changes_next(&it, &topic, &key)) {
        assert_true(count < sizeof(expected) / sizeof(expected[0]));
        assert_int_equal(topic, expected[count].topic);
        assert_true(slice_equal(key, text(expected[count].key)));
        count++;
    }
    assert_int_equal(count, sizeof(expected) / sizeof(expected[0]));
    store_changes_free(&txn);
    it = store_changes_begin(&txn);
    assert_false(store_changes_next(&it, &topic, &key));
    fixture_deinit(&fixture);
}

static void indexes_are_stored_by_name(void **state)
{
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    assert_int_equal(store_index_get(&txn, text("kvs")), 0);
    store_index_set(&txn, text("kvs"), 7);
    store_index_set(&txn, text("kv"), 8);
    assert_int_equal(store_index_get(&txn, text("kvs")), 7);
    check_ok(txn.failure);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

enum { THREADS_ROUNDS = 300, THREADS_KEYS = 8 };

struct threads {
    struct store *store;
    atomic_bool over;
    atomic_int bad;
};

/* Reader thread. Each commit writes the same number to all keys and to the applied index, so a read
 * transaction must never see two different numbers. */
static void *threads_read(void *argument)
{
    struct threads *threads = argument;
    struct store_txn txn;
    bool good = true;

    store_read_begin(threads->store, &txn);
    while (good && !atomic_load(&threads->over)) {
        struct store_scan scan;
        struct slice key;
        struct slice value;
        uint64_t term;
        uint64_t index;

        store_applied_get(&txn, &term, &index);
        store_scan_begin(&scan, &txn, STORE_KV, SLICE_EMPTY);
        while (good && store_scan_next(&scan, &key, &value)) {
            good = value.size == sizeof(index) && memcmp(value.data, &index, sizeof(index)) == 0;
        }
        store_scan_end(&scan);
        good &= store_read_reset(&txn) == STORE_OK;
        store_read_renew(&txn);
    }
    if (store_read_end(&txn) != STORE_OK || !good) {
        atomic_fetch_add(&threads->bad, 1);
    }
    return NULL;
}

static void readers_in_threads_see_whole_commits(void **state)
{
    struct fixture fixture;
    struct threads threads = {0};
    pthread_t ids[2];
    char key[600];

    (void)state;
    fixture_init(&fixture);
    threads.store = fixture.store;
    for (size_t i = 0; i < 2; i++) {
        assert_int_equal(pthread_create(&ids[i], NULL, threads_read, &threads), 0);
    }
    memset(key, 'k', sizeof(key));
    for (uint64_t round = 1; round <= THREADS_ROUNDS; round++) {
        struct store_txn txn;
        store_write_begin(fixture.store, &txn);
        for (char i = 0; i < THREADS_KEYS; i++) {
            key[0] = i;
            store_put(&txn, STORE_KV, slice_from(key, i % 2 == 0 ? 20 : sizeof(key)),
                      slice_from((const char *)&round, sizeof(round)));
        }
        store_applied_set(&txn, 1, round);
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
    }
    atomic_store(&threads.over, true);
    for (size_t i = 0; i < 2; i++) {
        assert_int_equal(pthread_join(ids[i], NULL), 0);
    }
    assert_int_equal(atomic_load(&threads.bad), 0);
    fixture_deinit(&fixture);
}

/* Savepoints let a multi-operation command be rolled back as a whole, without affecting the other
 * commands in its batch. */
static void a_savepoint_is_undone_or_kept_as_a_whole(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct store_savepoint savepoint;
    enum store_topic topic;
    struct slice key;
    char long_key[3 * STORE_KEY_INLINE_BYTES];
    uint64_t checksum[3];

    (void)state;
    memset(long_key, 'x', sizeof(long_key));
    const struct slice deep = slice_from(long_key, sizeof(long_key));
    fixture_init(&fixture);
    put_text(&fixture, "a", "1");
    store_write_begin(fixture.store, &txn);
    store_put(&txn, STORE_KV, text("b"), text("1"));
    store_note(&txn, STORE_TOPIC_KV, text("b"));
    checksum[0] = store_checksum(&txn);

    store_savepoint_begin(&txn, &savepoint);
    store_put(&txn, STORE_KV, text("a"), text("2"));
    store_put(&txn, STORE_KV, deep, text("2"));
    assert_true(store_delete(&txn, STORE_KV, text("b")));
    store_note(&txn, STORE_TOPIC_KV, text("a"));
    store_note(&txn, STORE_TOPIC_SESSION, SLICE_EMPTY);
    store_savepoint_rollback(&txn, &savepoint);
    checksum[1] = store_checksum(&txn);
    assert_int_equal(checksum[0], checksum[1]);

    store_savepoint_begin(&txn, &savepoint);
    store_put(&txn, STORE_KV, deep, text("3"));
    store_note(&txn, STORE_TOPIC_SESSION, SLICE_EMPTY);
    store_savepoint_commit(&txn, &savepoint);
    checksum[2] = store_checksum(&txn);
    assert_int_not_equal(checksum[0], checksum[2]);
    check_ok(store_write_commit(&txn));

    struct reader it = store_changes_begin(&txn);
    assert_true(store_changes_next(&it, &topic, &key));
    assert_int_equal(topic, STORE_TOPIC_KV);
    assert_true(slice_equal(key, text("b")));
    assert_true(store_changes_next(&it, &topic, &key));
    assert_int_equal(topic, STORE_TOPIC_SESSION);
    assert_false(store_changes_next(&it, &topic, &key));
    store_changes_free(&txn);
    store_read_begin(fixture.store, &txn);
    checksum[0] = store_checksum(&txn);
    assert_int_equal(checksum[0], checksum[2]);
    check_ok(store_read_end(&txn));
    fixture_deinit(&fixture);
}

static void expect_index(struct store_txn *txn, const char *name, uint64_t expected)
{
    assert_int_equal(store_index_get(txn, slice_from_text(name)), expected);
    check_ok(txn->failure);
}

/* A write transaction caches small records. The names "a" and "b" share a slot. */
static void cached_records_follow_every_kind_of_change(void **state)
{
    struct store *store;
    struct store_savepoint savepoint;
    struct store_txn txn;
    struct errmsg err;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){0}, &store, &err), STORE_OK);
    store_write_begin(store, &txn);
    expect_index(&txn, "a", 0);
    store_index_set(&txn, SLICE_LITERAL("a"), 1);
    expect_index(&txn, "b", 0);
    expect_index(&txn, "a", 1);
    store_savepoint_begin(&txn, &savepoint);
    store_index_set(&txn, SLICE_LITERAL("a"), 2);
    expect_index(&txn, "a", 2);
    store_savepoint_rollback(&txn, &savepoint);
    expect_index(&txn, "a", 1);
    assert_true(store_delete(&txn, STORE_INDEX, SLICE_LITERAL("a")));
    expect_index(&txn, "a", 0);
    store_index_set(&txn, SLICE_LITERAL("a"), 3);
    store_table_clear(&txn, STORE_INDEX);
    expect_index(&txn, "a", 0);
    store_index_set(&txn, SLICE_LITERAL("a"), 4);
    check_ok(txn.failure);
    store_write_abort(&txn);
    store_write_begin(store, &txn);
    expect_index(&txn, "a", 0);
    check_ok(txn.failure);
    store_write_abort(&txn);
    store_close(store);
}

/* The store defers repeated writes of one index, which no kind of read may notice. */
static void a_repeated_index_has_its_last_value(void **state)
{
    struct store *store;
    struct store_savepoint savepoint;
    struct store_scan scan;
    struct store_txn txn;
    struct slice key, value;
    struct errmsg err;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){0}, &store, &err), STORE_OK);
    for (uint64_t way = 0; way < 6; way++) {
        const uint64_t last = 10 * way + 2;

        store_write_begin(store, &txn);
        store_index_set(&txn, SLICE_LITERAL("a"), last - 1);
        const struct store_work work = txn.work;
        store_index_set(&txn, SLICE_LITERAL("a"), last);
        assert_int_equal(txn.work.bytes, 2 * work.bytes);
        if (way == 1) {
            assert_true(store_find(&txn, STORE_INDEX, SLICE_LITERAL("a"), &value));
            assert_int_equal(value.data[0], last);
        } else if (way == 2) {
            store_scan_begin(&scan, &txn, STORE_INDEX, SLICE_EMPTY);
            assert_true(store_scan_next(&scan, &key, &value));
            assert_int_equal(value.data[0], last);
            store_scan_end(&scan);
        } else if (way == 3) {
            store_index_set(&txn, SLICE_LITERAL("b"), 1);
        } else if (way == 4) {
            store_savepoint_begin(&txn, &savepoint);
            store_index_set(&txn, SLICE_LITERAL("a"), 98);
            store_index_set(&txn, SLICE_LITERAL("a"), 99);
            store_savepoint_rollback(&txn, &savepoint);
        } else if (way == 5) {
            assert_true(store_delete(&txn, STORE_INDEX, SLICE_LITERAL("a")));
        }
        expect_index(&txn, "a", way == 5 ? 0 : last);
        assert_int_equal(store_write_commit(&txn), STORE_OK);
        store_changes_free(&txn);
        store_read_begin(store, &txn);
        expect_index(&txn, "a", way == 5 ? 0 : last);
        check_ok(store_read_end(&txn));
    }
    store_close(store);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_aborted_transaction_changes_nothing),
        cmocka_unit_test(a_reader_sees_one_state_until_renewed),
        cmocka_unit_test(scans_nest_and_survive_renewal),
        cmocka_unit_test(changes_are_recorded_in_order),
        cmocka_unit_test(indexes_are_stored_by_name),
        cmocka_unit_test(cached_records_follow_every_kind_of_change),
        cmocka_unit_test(readers_in_threads_see_whole_commits),
        cmocka_unit_test(a_savepoint_is_undone_or_kept_as_a_whole),
        cmocka_unit_test(a_repeated_index_has_its_last_value),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
