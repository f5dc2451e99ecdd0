/* Tests the store. Its tables must behave like sorted arrays for keys of any length, and its
 * transactions must be atomic and isolated. A full store must still allow deletions. */

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/compacting.h"
#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

/* --- the reference model: a sorted array --- */

enum { MODEL_RECORDS_MAX = 4096, MODEL_KEY_BYTES_MAX = 2400 };

struct model_record {
    char *key;
    size_t key_size;
    uint64_t value;
};

struct model {
    struct model_record records[MODEL_RECORDS_MAX];
    size_t count;
};

static struct slice model_key(const struct model_record *record)
{
    return slice_from(record->key, record->key_size);
}

/* Returns the position of the first record whose key is not less than `key`. */
static size_t model_position(const struct model *model, struct slice key)
{
    size_t at = 0;

    while (at < model->count && slice_compare(model_key(&model->records[at]), key) < 0) {
        at++;
    }
    return at;
}

static bool model_has(const struct model *model, size_t at, struct slice key)
{
    return at < model->count && slice_equal(model_key(&model->records[at]), key);
}

static void model_put(struct model *model, struct slice key, uint64_t value)
{
    const size_t at = model_position(model, key);

    if (!model_has(model, at, key)) {
        assert_true(model->count < MODEL_RECORDS_MAX);
        memmove(&model->records[at + 1], &model->records[at],
                (model->count - at) * sizeof(model->records[0]));
        model->count++;
        model->records[at].key = malloc(key.size + 1);
        memcpy(model->records[at].key, key.data, key.size);
        model->records[at].key_size = key.size;
    }
    model->records[at].value = value;
}

static bool model_delete(struct model *model, struct slice key)
{
    const size_t at = model_position(model, key);

    if (!model_has(model, at, key)) {
        return false;
    }
    free(model->records[at].key);
    model->count--;
    memmove(&model->records[at], &model->records[at + 1],
            (model->count - at) * sizeof(model->records[0]));
    return true;
}

static void model_free(struct model *model)
{
    for (size_t i = 0; i < model->count; i++) {
        free(model->records[i].key);
    }
    free(model);
}

/* Returns a random key. The store splits a key that is too long for LMDB into parts, and the key's
 * length is chosen near one of those split points. The keys share long prefixes and differ in bytes
 * with very low or very high values. Such keys expose errors in the sort order. */
static struct slice draw_key(uint64_t *seed, char out[MODEL_KEY_BYTES_MAX])
{
    static const size_t sizes[] = {0,   1,   2,   10,  478, 479, 480,  481,  482, 500,
                                   511, 512, 513, 959, 960, 961, 1439, 1440, 2000};
    const size_t size = sizes[fixture_random(seed) % (sizeof(sizes) / sizeof(sizes[0]))];

    memset(out, 'm', size);
    for (uint64_t changes = fixture_random(seed) % 3; size > 0 && changes > 0; changes--) {
        static const char bytes[] = {'\0', 'a', 'm', 'z', '\xff'};
        static const size_t positions[] = {0,   1,   9,   470, 479, 480, 481,
                                           510, 958, 959, 960, 961, 1439};
        size_t position =
            positions[fixture_random(seed) % (sizeof(positions) / sizeof(positions[0]))];
        if (position >= size) {
            position = size - 1;
        }
        out[position] = bytes[fixture_random(seed) % sizeof(bytes)];
    }
    return slice_from(out, size);
}

static void check_scan(struct store_txn *txn, const struct model *model, struct slice prefix,
                       struct slice from)
{
    struct store_scan scan;
    struct slice key;
    struct slice value;

    size_t at = model_position(model, from);
    store_scan_from(&scan, txn, STORE_KV, prefix, from);
    while (store_scan_next(&scan, &key, &value)) {
        if (at == model->count || !slice_equal(key, model_key(&model->records[at]))) {
            fail_msg("scan gives a key of %zu bytes out of turn", key.size);
        }
        assert_true(slice_starts_with(key, prefix));
        assert_int_equal(value.size, sizeof(uint64_t));
        assert_memory_equal(value.data, &model->records[at].value, sizeof(uint64_t));
        at++;
    }
    assert_false(store_scan_next(&scan, &key, &value));
    check_ok(txn->failure);
    if (at < model->count && slice_starts_with(model_key(&model->records[at]), prefix)) {
        fail_msg("scan below %zu bytes ended before a key of %zu bytes", prefix.size,
                 model->records[at].key_size);
    }
    store_scan_end(&scan);
}

static void check_all(struct store_txn *txn, const struct model *model, uint64_t *seed)
{
    char buffer[MODEL_KEY_BYTES_MAX];

    assert_int_equal(store_table_count(txn, STORE_KV), model->count);
    check_scan(txn, model, SLICE_EMPTY, SLICE_EMPTY);
    for (int i = 0; i < 20; i++) {
        const struct slice from = draw_key(seed, buffer);
        const size_t prefix_size = from.size == 0 ? 0 : fixture_random(seed) % (from.size + 1);
        check_scan(txn, model, from, from);
        check_scan(txn, model, slice_from(from.data, prefix_size), from);
    }
}

static void step(struct store_txn *txn, struct model *model, uint64_t *seed)
{
    char buffer[MODEL_KEY_BYTES_MAX];
    const struct slice key = draw_key(seed, buffer);
    const uint64_t number = fixture_random(seed);
    struct slice value;

    switch (number % 4) {
    case 0:
    case 1:
        store_put(txn, STORE_KV, key, slice_from((const char *)&number, sizeof(number)));
        model_put(model, key, number);
        break;
    case 2:
        assert_true(store_delete(txn, STORE_KV, key) == model_delete(model, key));
        break;
    default: {
        const size_t at = model_position(model, key);
        const bool there = model_has(model, at, key);
        assert_true(store_find(txn, STORE_KV, key, &value) == there);
        if (there) {
            assert_memory_equal(value.data, &model->records[at].value, sizeof(uint64_t));
        }
        break;
    }
    }
}

static void tables_behave_like_sorted_arrays(void **state)
{
    (void)state;
    for (uint64_t run = 1; run <= 6; run++) {
        struct fixture fixture;
        struct store_txn txn;
        struct model *model = calloc(1, sizeof(*model));
        uint64_t seed = run;

        print_message("seed %llu\n", (unsigned long long)run);
        fixture_init(&fixture);
        for (int batch = 0; batch < 25; batch++) {
            store_write_begin(fixture.store, &txn);
            for (int i = 0; i < 60; i++) {
                step(&txn, model, &seed);
            }
            check_all(&txn, model, &seed);
            check_ok(store_write_commit(&txn));
            store_changes_free(&txn);
            store_read_begin(fixture.store, &txn);
            check_all(&txn, model, &seed);
            check_ok(store_read_end(&txn));
        }
        fixture_deinit(&fixture);
        model_free(model);
    }
}

/* Deleting long keys must free all their pages, in whatever order they were written and deleted. */
static void an_emptied_table_has_no_pages_left(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct store_usage before;
    struct store_usage after;
    struct model *model = calloc(1, sizeof(*model));
    uint64_t seed = 99;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    store_applied_set(&txn, 1, 1); /* The store's own records keep one page. */
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
    store_usage(fixture.store, &before);
    store_write_begin(fixture.store, &txn);
    for (int i = 0; i < 500; i++) {
        step(&txn, model, &seed);
    }
    assert_true(model->count > 50);
    while (model->count > 0) {
        char key[MODEL_KEY_BYTES_MAX];
        const struct model_record *record = &model->records[fixture_random(&seed) % model->count];
        const size_t size = record->key_size;
        memcpy(key, record->key, size);
        assert_true(store_delete(&txn, STORE_KV, slice_from(key, size)));
        assert_true(model_delete(model, slice_from(key, size)));
    }
    check_all(&txn, model, &seed);
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
    store_usage(fixture.store, &after);
    assert_int_equal(after.used_bytes, before.used_bytes);
    fixture_deinit(&fixture);
    model_free(model);
}

/* Clearing STORE_STAGED needs a scan only if that table has long keys. */
static void staged_records_are_dropped_with_or_without_long_keys(void **state)
{
    static const char long_key[STORE_KEY_INLINE_BYTES + 20] = "long";
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    store_put(&txn, STORE_KV, slice_from(long_key, sizeof(long_key)), text("v"));
    for (int round = 0; round < 4; round++) {
        const bool has_long_key = round % 2 == 1;

        for (uint8_t i = 0; i < 100; i++) {
            store_put(&txn, STORE_STAGED, slice_from((const char *)&i, 1), text("v"));
        }
        if (has_long_key) {
            store_put(&txn, STORE_STAGED, slice_from(long_key, sizeof(long_key)), text("v"));
        }
        const uint64_t operations = txn.work.operations;

        store_table_clear(&txn, STORE_STAGED);
        assert_int_equal(txn.work.operations - operations > 100, has_long_key);
        assert_int_equal(store_table_count(&txn, STORE_STAGED), 0);
        assert_int_equal(store_staged_size_get(&txn), 0);
    }
    assert_true(store_has(&txn, STORE_KV, slice_from(long_key, sizeof(long_key))));
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
    fixture_deinit(&fixture);
}

static void tables_are_independent(void **state)
{
    struct fixture fixture;
    struct store_txn txn;
    struct slice value;
    char long_key[1000];

    (void)state;
    memset(long_key, 'k', sizeof(long_key));
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    for (int table = 0; table < STORE_TABLE_COUNT; table++) {
        const char letter = (char)('a' + table);
        const struct slice one = slice_from(&letter, 1);
        store_put(&txn, (enum store_table)table, text("key"), one);
        store_put(&txn, (enum store_table)table, slice_from(long_key, 1000), one);
    }
    for (int table = 0; table < STORE_TABLE_COUNT; table++) {
        assert_true(store_find(&txn, (enum store_table)table, text("key"), &value));
        assert_int_equal(value.data[0], 'a' + table);
        assert_true(store_find(&txn, (enum store_table)table, slice_from(long_key, 1000), &value));
        assert_int_equal(value.data[0], 'a' + table);
    }
    check_ok(txn.failure);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

/* --- transactions --- */

static void put_text(struct fixture *fixture, const char *key, const char *value)
{
    struct store_txn txn;

    store_write_begin(fixture->store, &txn);
    store_put(&txn, STORE_KV, text(key), text(value));
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
}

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

/* --- checksum --- */

static void equal_states_have_equal_checksums(void **state)
{
    struct fixture a;
    struct fixture b;
    struct store_txn txn;
    char key[700];

    (void)state;
    fixture_init(&a);
    fixture_init(&b);
    assert_true(fixture_read_checksum(&a) == fixture_read_checksum(&b));

    /* Give both stores the same records by different routes. The second store gets them in reverse
     * order, along with temporary long keys and different applied indexes. */
    for (int i = 0; i < 40; i++) {
        struct fixture *fixture = i < 20 ? &a : &b;
        memset(key, 'x', sizeof(key));
        key[100] = (char)('a' + (i < 20 ? i : 39 - i));
        store_write_begin(fixture->store, &txn);
        store_put(&txn, STORE_KV, slice_from(key, sizeof(key)), text("v"));
        if (i >= 20) {
            key[200] = 'q';
            store_put(&txn, STORE_KV, slice_from(key, sizeof(key)), text("v"));
            assert_true(store_delete(&txn, STORE_KV, slice_from(key, sizeof(key))));
        }
        store_applied_set(&txn, 1, (uint64_t)i);
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
    }
    assert_true(fixture_read_checksum(&a) == fixture_read_checksum(&b));

    const uint64_t before = fixture_read_checksum(&a);
    put_text(&a, "k", "v");
    assert_true(fixture_read_checksum(&a) != before);
    fixture_deinit(&a);
    fixture_deinit(&b);
}

/* The checksum must change if a byte moves between key and value, or a record moves to another
 * table. */
static void different_states_have_different_checksums(void **state)
{
    static const struct {
        enum store_table table;
        const char *key, *value;
    } cases[] = {{STORE_KV, "a", "b"},     {STORE_KV, "ab", ""}, {STORE_KV, "", "ab"},
                 {STORE_INDEX, "a", "b"},  {STORE_KV, "b", "a"}, {STORE_KV, "a", "b\x01"},
                 {STORE_SESSION, "a", "b"}};
    uint64_t sums[sizeof(cases) / sizeof(cases[0])];

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct fixture fixture;
        struct store_txn txn;
        fixture_init(&fixture);
        store_write_begin(fixture.store, &txn);
        store_put(&txn, cases[i].table, text(cases[i].key), text(cases[i].value));
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
        sums[i] = fixture_read_checksum(&fixture);
        fixture_deinit(&fixture);
        for (size_t j = 0; j < i; j++) {
            if (sums[i] == sums[j]) {
                fail_msg("cases %zu and %zu have one checksum", i, j);
            }
        }
    }
}

/* --- a full store --- */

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
                           table == STORE_JOURNAL || table == STORE_PRIMARY || table == STORE_CLAIM;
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

/* --- threads --- */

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

/* --- savepoints, errors and memory --- */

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

static void every_error_has_its_text(void **state)
{
    (void)state;
    for (int code = STORE_EWORK; code <= STORE_OK; code++) {
        assert_null(strstr(store_strerror(code), "unknown"));
    }
    assert_non_null(strstr(store_strerror(-99), "unknown"));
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
        cmocka_unit_test(tables_behave_like_sorted_arrays),
        cmocka_unit_test(an_emptied_table_has_no_pages_left),
        cmocka_unit_test(staged_records_are_dropped_with_or_without_long_keys),
        cmocka_unit_test(tables_are_independent),
        cmocka_unit_test(an_aborted_transaction_changes_nothing),
        cmocka_unit_test(a_reader_sees_one_state_until_renewed),
        cmocka_unit_test(scans_nest_and_survive_renewal),
        cmocka_unit_test(changes_are_recorded_in_order),
        cmocka_unit_test(indexes_are_stored_by_name),
        cmocka_unit_test(cached_records_follow_every_kind_of_change),
        cmocka_unit_test(equal_states_have_equal_checksums),
        cmocka_unit_test(different_states_have_different_checksums),
        cmocka_unit_test(a_full_store_reads_and_can_be_emptied),
        cmocka_unit_test(compacting_keeps_the_state_and_returns_free_pages),
        cmocka_unit_test(a_full_store_accepts_only_bookkeeping_writes),
        cmocka_unit_test(a_failed_transaction_does_not_commit),
        cmocka_unit_test(readers_in_threads_see_whole_commits),
        cmocka_unit_test(a_savepoint_is_undone_or_kept_as_a_whole),
        cmocka_unit_test(a_repeated_index_has_its_last_value),
        cmocka_unit_test(every_error_has_its_text),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
