/* Tests that the store's tables behave like sorted arrays for keys of any length. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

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

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(tables_behave_like_sorted_arrays),
        cmocka_unit_test(an_emptied_table_has_no_pages_left),
        cmocka_unit_test(staged_records_are_dropped_with_or_without_long_keys),
        cmocka_unit_test(tables_are_independent),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
