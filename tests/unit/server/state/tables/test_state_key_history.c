/* Compares the history of keys with a simple model, and tests the limits that an end-to-end test
 * would take too long to reach. */

#include "tests/unit/support/state_fixture.h"

#include "kv/kv.h"
#include "server/state/commands/command.h"
#include "server/state/commands/state_limit.h"
#include "server/state/tables/key_history.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/unit.h"

enum { CLUSTERS = 3, STEPS = 1500, DELETED = -1 };

static uint64_t last_index;

/* Applies and frees a command. Its time in the history is its index. */
static struct command_result apply(struct fixture *fixture, struct buffer *command)
{
    const struct journal_entry origin = {.time_ms = ++last_index};
    struct command_result result;
    struct buffer journaled = {0};

    command_encode_journaled(&journaled, &origin, buffer_slice(command));
    assert_int_equal(
        command_apply(&fixture->txn, 1, last_index, buffer_slice(&journaled), NULL, &result), 0);
    buffer_deinit(&journaled);
    buffer_deinit(command);
    return result;
}

static struct slice key_of(size_t cluster, const char *name)
{
    static char key[64];

    (void)snprintf(key, sizeof(key), "service/c%zu/%s", cluster, name);
    return text(key);
}

/* Returns a value of `size` bytes, which is valid until the next call. */
static struct slice value_of(int number, size_t size)
{
    static char value[KV_VALUE_BYTES_MAX_DEFAULT];

    (void)snprintf(value, sizeof(value), "%07d", number);
    return slice_from(value, size);
}

static bool kv(struct fixture *fixture, enum command_kv_verb verb, struct slice key,
               struct slice value)
{
    struct buffer command = {0};

    command_encode_kv(&command, verb, key, value, 0, UINT64_MAX, NULL);
    return apply(fixture, &command).ok;
}

static void found_cluster(struct fixture *fixture, size_t cluster)
{
    assert_true(
        kv(fixture, COMMAND_KV_SET, key_of(cluster, "initialize"), text("7300000000000000001")));
}

static void edit(struct fixture *fixture, size_t cluster, int number, size_t size)
{
    assert_true(kv(fixture, COMMAND_KV_SET, key_of(cluster, "config"), value_of(number, size)));
}

static struct key_history history_of(struct fixture *fixture, size_t cluster)
{
    struct key_history history;

    (void)key_history_read(&fixture->txn, key_of(cluster, "config"), &history);
    return history;
}

/* Checks the sizes that the table keeps of itself, and returns their sum. */
static uint64_t check_sizes(struct store_txn *txn)
{
    const uint64_t count = store_table_count(txn, STORE_KEY_HISTORY);
    struct store_scan scan;
    struct slice key, value = SLICE_EMPTY;
    uint64_t total = 0;

    store_find(txn, STORE_KEY_HISTORY_SIZE, SLICE_EMPTY, &value);
    struct reader stored = reader_from(value);

    store_scan_begin(&scan, txn, STORE_KEY_HISTORY, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        assert_true(restore_record_valid(STORE_KEY_HISTORY, key, value));
        total += key.size + value.size + KEY_HISTORY_KEY_OVERHEAD_BYTES;
    }
    store_scan_end(&scan);
    assert_int_equal(reader_u64(&stored), total);
    assert_int_equal(store_table_count(txn, STORE_KEY_HISTORY_SIZE), count + (count > 0));
    assert_true(total <= KEY_HISTORY_BYTES_MAX);
    return total;
}

static void backup_save(struct fixture *fixture, struct buffer *records, uint64_t *count)
{
    static const enum store_table tables[] = {STORE_KV, STORE_KEY_HISTORY};
    struct store_scan scan;
    struct slice key, value;

    buffer_clear(records);
    *count = 0;
    for (size_t i = 0; i < ARRAY_COUNT(tables); i++) {
        store_scan_begin(&scan, &fixture->txn, tables[i], SLICE_EMPTY);
        for (; store_scan_next(&scan, &key, &value); ++*count) {
            restore_record_put(records, tables[i], key, value);
        }
        store_scan_end(&scan);
    }
}

static void backup_restore(struct fixture *fixture, const struct buffer *records, uint64_t count)
{
    struct uuid id = {{1}};

    memcpy(id.bytes + 1, &last_index, sizeof(last_index));
    for (enum command_restore_step step = COMMAND_RESTORE_BEGIN; step <= COMMAND_RESTORE_FINISH;
         step++) {
        struct buffer command = {0};

        command_encode_restore(&command, step, &id,
                               step == COMMAND_RESTORE_ADD ? buffer_slice(records) : SLICE_EMPTY,
                               count);
        assert_true(apply(fixture, &command).ok);
    }
}

/* --- the model --- */

/* The states of a cluster's "config", the oldest first. */
struct model {
    size_t count;
    struct {
        int number;
        uint64_t time_ms;
    } states[STEPS];
};

static void model_change(struct model *model, int number)
{
    if (number != (model->count > 0 ? model->states[model->count - 1].number : DELETED)) {
        model->states[model->count].number = number;
        model->states[model->count++].time_ms = last_index;
    }
}

/* Writes "config" in a transaction, which fails afterwards unless it `commits`. */
static void transact(struct fixture *fixture, size_t cluster, int number, bool commits)
{
    struct buffer ops = {0}, command = {0};
    struct txn_op op = {.kind = TXN_KV,
                        .verb = TXN_SET,
                        .key = key_of(cluster, "config"),
                        .value = value_of(number, 8)};

    txn_op_encode(&ops, &op);
    op.verb = commits ? TXN_GET : TXN_CHECK_NOT_EXISTS;
    txn_op_encode(&ops, &op);
    command_encode_txn(&command, buffer_slice(&ops));
    assert_int_equal(apply(fixture, &command).ok, commits);
    buffer_deinit(&ops);
}

static void random_step(struct fixture *fixture, size_t cluster, struct model *model)
{
    const int number = (int)below(6);
    const int present = model->count > 0 ? model->states[model->count - 1].number : DELETED;
    const size_t choice = below(100);
    struct buffer command = {0};

    if (choice < 60) {
        edit(fixture, cluster, number, 8);
        model_change(model, number);
    } else if (choice < 80) {
        transact(fixture, cluster, number, choice % 2 == 0);
        model_change(model, choice % 2 == 0 ? number : present);
    } else if (choice < 88) {
        assert_false(kv(fixture, COMMAND_KV_CAS, key_of(cluster, "config"), text("stale")));
    } else if (choice < 98) {
        assert_true(kv(fixture, choice % 2 == 0 ? COMMAND_KV_DELETE : COMMAND_KV_DELETE_PREFIX,
                       key_of(cluster, "config"), SLICE_EMPTY));
        model_change(model, DELETED);
    } else if (choice < 99) {
        command_encode_history_erase(&command, key_of(cluster, "config"));
        assert_true(apply(fixture, &command).ok);
        model->count = 0;
        model_change(model, present);
        model->states[0].time_ms = 0;
    } else {
        assert_true(kv(fixture, COMMAND_KV_SET, key_of(cluster, "zzz/notes"), SLICE_EMPTY));
        assert_true(kv(fixture, COMMAND_KV_DELETE_PREFIX, key_of(cluster, ""), SLICE_EMPTY));
        assert_false(store_has_prefix(&fixture->txn, STORE_KEY_HISTORY, key_of(cluster, "")));
        found_cluster(fixture, cluster);
        model->count = 0;
    }
}

static void check_model(struct fixture *fixture, size_t cluster, const struct model *model)
{
    const struct key_history history = history_of(fixture, cluster);

    assert_int_equal(history.count, min_u64(model->count, KEY_HISTORY_VERSIONS_MAX));
    for (size_t i = 0; i < history.count; i++) {
        const struct key_version *version = &history.versions[i];
        const int number = model->states[model->count - 1 - i].number;

        assert_int_equal(version->number, model->count - i);
        assert_int_equal(version->time_ms, model->states[model->count - 1 - i].time_ms);
        assert_int_equal(version->state == KEY_VERSION_DELETED, number == DELETED);
        assert_true(slice_equal(version->value, value_of(number, number == DELETED ? 0 : 8)));
    }
}

static void the_history_has_the_last_states_after_any_writes(void **state)
{
    static struct model models[CLUSTERS];
    struct fixture fixture;

    (void)state;
    seed_from_environment();
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t cluster = 0; cluster < CLUSTERS; cluster++) {
        found_cluster(&fixture, cluster);
    }
    for (size_t i = 0; i < STEPS; i++) {
        random_step(&fixture, i % CLUSTERS, &models[i % CLUSTERS]);
        for (size_t cluster = 0; cluster < CLUSTERS; cluster++) {
            check_model(&fixture, cluster, &models[cluster]);
        }
        (void)check_sizes(&fixture.txn);
    }
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

static void a_cluster_that_comes_and_goes_in_one_transaction_leaves_no_history(void **state)
{
    static const struct {
        enum txn_verb verb;
        const char *name, *value;
    } steps[] = {
        {TXN_SET, "notes", ""},
        {TXN_DELETE, "notes", ""},
        {TXN_SET, "initialize", "7300000000000000001"},
        {TXN_SET, "config", "{}"},
        {TXN_DELETE_TREE, "", ""},
    };
    struct buffer ops = {0}, command = {0};
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t i = 0; i < ARRAY_COUNT(steps); i++) {
        txn_op_encode(&ops, &(struct txn_op){.kind = TXN_KV,
                                             .verb = steps[i].verb,
                                             .key = key_of(0, steps[i].name),
                                             .value = text(steps[i].value)});
    }
    command_encode_txn(&command, buffer_slice(&ops));
    assert_true(apply(&fixture, &command).ok);
    assert_false(store_has_prefix(&fixture.txn, STORE_KEY_HISTORY, key_of(0, "")));
    buffer_deinit(&ops);
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

/* --- levels and limits --- */

static void the_first_edit_after_an_upgrade_can_be_undone(void **state)
{
    struct fixture fixture;
    struct buffer command = {0};

    (void)state;
    fixture_open_at(&fixture, FEATURE_LEVEL_1_3);
    fixture_begin(&fixture);
    found_cluster(&fixture, 0);
    edit(&fixture, 0, 1, 8);
    edit(&fixture, 0, 2, 8);
    assert_int_equal(check_sizes(&fixture.txn), 0);
    assert_int_equal(history_of(&fixture, 0).count, 0);
    command_encode_feature_level(&command, FEATURE_LEVEL_1_4);
    assert_true(apply(&fixture, &command).ok);
    edit(&fixture, 0, 3, 8);
    const struct key_history history = history_of(&fixture, 0);

    assert_int_equal(history.count, 2);
    assert_true(slice_equal(history.versions[1].value, value_of(2, 8)));
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

static void no_write_displaces_the_previous_value(void **state)
{
    static const size_t sizes[] = {8, 5000, KEY_HISTORY_VALUE_BYTES_MAX};
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    found_cluster(&fixture, 0);
    for (int i = 0; i < 100; i++) {
        const size_t size = sizes[below(ARRAY_COUNT(sizes))];
        const size_t next = KEY_HISTORY_VALUE_BYTES_MAX + below(2);

        edit(&fixture, 0, i, size);
        edit(&fixture, 0, 999, next);
        const struct key_history history = history_of(&fixture, 0);

        assert_int_equal(history.versions[0].state == KEY_VERSION_TOO_LARGE,
                         next > KEY_HISTORY_VALUE_BYTES_MAX);
        assert_true(slice_equal(history.versions[1].value, value_of(i, size)));
        (void)check_sizes(&fixture.txn);
    }
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

/* Gives the clusters from `first` on more history than the table takes, but small keys. */
static void flood(struct fixture *fixture, size_t first)
{
    for (size_t cluster = first; cluster < first + 150; cluster++) {
        found_cluster(fixture, cluster);
        edit(fixture, cluster, 1, KEY_HISTORY_VALUE_BYTES_MAX);
        edit(fixture, cluster, 2, KEY_HISTORY_VALUE_BYTES_MAX);
        edit(fixture, cluster, 3, 8);
    }
    assert_true(check_sizes(&fixture->txn) > KEY_HISTORY_BYTES_MAX - KEY_HISTORY_KEY_BYTES_MAX);
}

/* The state's limit is far below the history's, and the backup must still fit. */
static void a_full_history_refuses_nothing_and_spares_small_ones(void **state)
{
    struct fixture fixture;
    struct buffer backup = {0};
    uint64_t count;

    (void)state;
    fixture_open(&fixture);
    store_close(fixture.store); /* It is too small for the history and its staged copy. */
    assert_int_equal(
        store_open(&(struct store_options){.derive = derived_tables}, &fixture.store, NULL), 0);
    found_store_at(fixture.store, FEATURE_LEVEL_MAX);
    fixture_begin(&fixture);
    state_limit_set(&fixture.txn, 4 << 20);
    flood(&fixture, 1000);
    backup_save(&fixture, &backup, &count);
    assert_true(kv(&fixture, COMMAND_KV_DELETE_PREFIX, text("service/"), SLICE_EMPTY));
    assert_int_equal(check_sizes(&fixture.txn), 0);
    found_cluster(&fixture, 0);
    for (int i = 0; i < 30; i++) {
        edit(&fixture, 0, i, 2000);
    }
    backup_restore(&fixture, &backup, count);
    (void)check_sizes(&fixture.txn);
    assert_in_range(history_of(&fixture, 1149).count, 2, 4);
    flood(&fixture, 1000);
    assert_int_equal(history_of(&fixture, 0).count, KEY_HISTORY_VERSIONS_MAX);
    buffer_deinit(&backup);
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_history_has_the_last_states_after_any_writes),
        cmocka_unit_test(a_cluster_that_comes_and_goes_in_one_transaction_leaves_no_history),
        cmocka_unit_test(the_first_edit_after_an_upgrade_can_be_undone),
        cmocka_unit_test(no_write_displaces_the_previous_value),
        cmocka_unit_test(a_full_history_refuses_nothing_and_spares_small_ones),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
