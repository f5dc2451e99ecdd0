/* Tests restoring a snapshot archive. A restore replaces the state atomically, and no index may
 * decrease. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "server/state/tables/coordinate.h"
#include "tests/unit/support/compacting.h"
#include "tests/unit/support/unit.h"

static const struct uuid session_id = {{1, 2, 3, 4}};
static const struct uuid restore_id = {{7, 7}}, other_id = {{8, 8}};

static struct command_result apply(struct fixture *fixture, uint64_t index, struct buffer *command)
{
    struct command_result result;

    assert_false(command->failed);
    assert_true(command_valid(buffer_slice(command)));
    assert_true(command_stamp(command->data, command->size, index * 1000));
    fixture_begin(fixture);
    assert_int_equal(command_apply(&fixture->txn, 1, index, buffer_slice(command), NULL, &result),
                     0);
    fixture_commit(fixture);
    buffer_clear(command);
    return result;
}

static void put(struct fixture *fixture, uint64_t index, const char *key, const char *value)
{
    struct buffer command = {0};

    command_encode_kv(&command, COMMAND_KV_SET, text(key), text(value), 0, 0, NULL);
    assert_true(apply(fixture, index, &command).ok);
    buffer_deinit(&command);
}

static void register_service(struct fixture *fixture, uint64_t index, const char *node,
                             const char *service)
{
    const struct catalog_registration registration = {
        .node = {.name = text(node), .address = text("10.0.0.1")},
        .has_service = true,
        .service = {.name = text(service), .weight_passing = 1, .weight_warning = 1}};
    struct buffer command = {0};

    command_encode_register(&command, &registration);
    assert_true(apply(fixture, index, &command).ok);
    buffer_deinit(&command);
}

/* Creates a node with a service and a coordinate, a session, and three keys: a plain one, a long
 * one and a locked one. */
static void make_state(struct fixture *fixture)
{
    struct session session = {.id = session_id,
                              .node = text("N1"),
                              .ttl = text("15s"),
                              .ttl_ms = 15000,
                              .service_checks = STRINGS_NULL,
                              .checks = STRINGS_NULL};
    const struct coordinate coordinate = {.node = text("N1"), .vec = {0.25}, .height = 0.5};
    struct buffer command = {0}, record = {0}, batch = {0};
    char key[1201];

    memset(key, 'k', sizeof(key) - 1);
    key[sizeof(key) - 1] = '\0';
    register_service(fixture, 2, "N1", "Db");
    command_encode_session_create(&command, &session);
    assert_true(apply(fixture, 3, &command).ok);
    put(fixture, 4, "a", "old");
    put(fixture, 5, key, "long");
    command_encode_kv(&command, COMMAND_KV_LOCK, text("lock"), text("v"), 42, 0, &session_id);
    assert_true(apply(fixture, 6, &command).ok);
    coordinate_encode(&record, &coordinate);
    buffer_put_string(&batch, buffer_slice(&record));
    command_encode_coordinates(&command, buffer_slice(&batch));
    assert_true(apply(fixture, 7, &command).ok);
    buffer_deinit(&command);
    buffer_deinit(&record);
    buffer_deinit(&batch);
}

/* Collects the records that a snapshot archive of the store would contain, and counts them. */
static void dump(struct fixture *fixture, struct buffer *records, uint64_t *record_count)
{
    struct store_txn txn;

    store_read_begin(fixture->store, &txn);
    for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        if (!restore_takes((enum store_table)table)) {
            continue;
        }
        store_scan_begin(&scan, &txn, (enum store_table)table, SLICE_EMPTY);
        while (store_scan_next(&scan, &key, &value)) {
            restore_record_put(records, (enum store_table)table, key, value);
            (*record_count)++;
        }
        store_scan_end(&scan);
    }
    assert_int_equal(store_read_end(&txn), 0);
    assert_false(records->failed);
}

static struct command_result step(struct fixture *fixture, uint64_t index,
                                  enum command_restore_step what, const struct uuid *id,
                                  struct slice records, uint64_t record_count)
{
    struct buffer command = {0};

    command_encode_restore(&command, what, id, records, record_count);
    assert_int_equal(command_replaces_state(buffer_slice(&command)),
                     what == COMMAND_RESTORE_FINISH);
    const struct command_result result = apply(fixture, index, &command);
    buffer_deinit(&command);
    return result;
}

static struct kv_entry entry(struct store_txn *txn, const char *key)
{
    struct kv_entry found;

    return kv_find(txn, text(key), &found) ? found : (struct kv_entry){.modify_index = 0};
}

static void restored_state_is_the_saved_one_and_indexes_rise(void **state)
{
    struct fixture fixture;
    struct buffer records = {0};
    uint64_t record_count = 0;
    struct store_txn txn;
    struct session session;
    struct catalog_node node;
    struct coordinate coordinate;
    struct buffer from = {0};
    uint64_t index;

    (void)state;
    fixture_open(&fixture);
    make_state(&fixture);
    dump(&fixture, &records, &record_count);
    put(&fixture, 20, "a", "new");
    put(&fixture, 21, "b", "gone after it");
    register_service(&fixture, 22, "N2", "Web");

    (void)step(&fixture, 30, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    (void)step(&fixture, 31, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    assert_true(
        step(&fixture, 32, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);

    store_read_begin(fixture.store, &txn);
    assert_true(slice_equal(entry(&txn, "a").value, text("old")));
    /* "a" changed after the snapshot was saved, so the restore gives it the restore's own log
     * index. */
    assert_int_equal(entry(&txn, "a").modify_index, 32);
    assert_int_equal(entry(&txn, "a").create_index, 4);
    /* "lock" has not changed since the snapshot was saved, so it keeps its index. */
    assert_int_equal(entry(&txn, "lock").modify_index, 6);
    assert_int_equal(entry(&txn, "lock").flags, 42);
    const struct kv_entry locked = entry(&txn, "lock");
    assert_true(uuid_equal(&locked.session, &session_id));
    assert_int_equal(entry(&txn, "b").modify_index, 0);
    index = 0;
    buffer_append_text(&from, "b");
    assert_true(kv_tombstone_index(&txn, text("b"), &from, SIZE_MAX, &index));
    assert_int_equal(index, 32);
    buffer_deinit(&from);
    assert_true(session_find(&txn, &session_id, &session));
    assert_int_equal(session.create_index, 3);
    assert_false(catalog_node_find(&txn, text("N2"), &node));
    assert_int_equal(catalog_index_service(&txn, text("web")), 32);
    assert_int_equal(catalog_index_service(&txn, text("db")), 32);
    assert_true(coordinate_find(&txn, text("n1"), &coordinate));
    assert_true(coordinate.height == 0.5);
    /* The staging table, which collected the snapshot's records, retains only the restore's header,
     * so that a repeated finish command is recognized. */
    assert_int_equal(store_table_count(&txn, STORE_STAGED), 1);
    assert_int_equal(store_read_end(&txn), 0);

    /* The restored lock still works: destroying the session releases the key. */
    struct buffer command = {0};
    command_encode_session_destroy(&command, &session_id, text("test"));
    assert_true(apply(&fixture, 40, &command).ok);
    store_read_begin(fixture.store, &txn);
    const struct kv_entry freed = entry(&txn, "lock");
    assert_true(uuid_is_zero(&freed.session));
    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&command);
    buffer_deinit(&records);
    fixture_close(&fixture);
}

static void indexes_from_another_log_are_lowered(void **state)
{
    struct fixture from, to;
    struct buffer records = {0};
    uint64_t record_count = 0;
    struct store_txn txn;
    struct kv_entry found;

    (void)state;
    fixture_open(&from);
    fixture_open(&to);
    put(&from, 1000, "a", "x");
    dump(&from, &records, &record_count);
    (void)step(&to, 1, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    (void)step(&to, 2, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    assert_true(step(&to, 3, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);
    store_read_begin(to.store, &txn);
    found = entry(&txn, "a");
    assert_int_equal(found.create_index, 3);
    assert_int_equal(found.modify_index, 3);
    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&records);
    fixture_close(&from);
    fixture_close(&to);
}

static void incomplete_or_contradicting_restores_change_nothing(void **state)
{
    struct fixture fixture;
    struct buffer records = {0}, only_service = {0};
    uint64_t record_count = 0;
    struct command_result result;
    struct store_txn txn;
    struct slice key, value;
    struct store_scan scan;

    (void)state;
    fixture_open(&fixture);
    make_state(&fixture);
    dump(&fixture, &records, &record_count);
    store_read_begin(fixture.store, &txn);
    store_scan_begin(&scan, &txn, STORE_SERVICE, SLICE_EMPTY);
    assert_true(store_scan_next(&scan, &key, &value));
    restore_record_put(&only_service, STORE_SERVICE, key, value);
    store_scan_end(&scan);
    const struct kv_entry before = entry(&txn, "a");
    assert_int_equal(store_read_end(&txn), 0);

    (void)step(&fixture, 30, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    result = step(&fixture, 31, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count);
    assert_int_equal(result.status, COMMAND_REFUSED);
    assert_string_equal(result.error.text,
                        "part of the snapshot did not reach the servers; run the restore again");

    /* A snapshot that contains a service without its node must be rejected. */
    (void)step(&fixture, 32, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&only_service), 0);
    result = step(&fixture, 33, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, 1);
    assert_int_equal(result.status, COMMAND_REFUSED);

    /* Start a second restore, which cancels the first. */
    (void)step(&fixture, 34, COMMAND_RESTORE_BEGIN, &other_id, SLICE_EMPTY, 0);
    result = step(&fixture, 35, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    assert_int_equal(result.status, COMMAND_REFUSED);
    assert_string_equal(result.error.text,
                        "the restore was cancelled because another restore has started");
    /* An abort command affects only the restore whose ID it names. Aborting the cancelled first
     * restore does nothing, and aborting the second makes its finish command fail. */
    (void)step(&fixture, 36, COMMAND_RESTORE_ABORT, &restore_id, SLICE_EMPTY, 0);
    (void)step(&fixture, 37, COMMAND_RESTORE_ADD, &other_id, buffer_slice(&records), 0);
    (void)step(&fixture, 38, COMMAND_RESTORE_ABORT, &other_id, SLICE_EMPTY, 0);
    result = step(&fixture, 39, COMMAND_RESTORE_FINISH, &other_id, SLICE_EMPTY, record_count);
    assert_int_equal(result.status, COMMAND_REFUSED);

    store_read_begin(fixture.store, &txn);
    assert_int_equal(entry(&txn, "a").modify_index, before.modify_index);
    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&records);
    buffer_deinit(&only_service);
    fixture_close(&fixture);
}

/* Each key is only in the backup, only in the state, the same in both, or different. All 256
 * combinations for four keys are restored one after another. */
static void every_arrangement_of_differences_is_restored(void **state)
{
    enum { SAVED, CURRENT, SAME, CHANGED };
    static const char *const keys[] = {"a", "ab", "b", "c"};

    (void)state;
    for (unsigned cases = 0; cases < 256; cases++) {
        struct fixture from, to;
        struct buffer records = {0};
        uint64_t record_count = 0;
        struct store_txn txn;

        fixture_open(&from);
        fixture_open(&to);
        for (unsigned i = 0; i < 4; i++) {
            const unsigned kind = cases >> 2 * i & 3;

            if (kind != CURRENT) {
                put(&from, 1 + i, keys[i], "saved");
            }
            if (kind != SAVED) {
                put(&to, 1 + i, keys[i], kind == SAME ? "saved" : "later");
            }
        }
        dump(&from, &records, &record_count);
        (void)step(&to, 7, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
        (void)step(&to, 8, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
        assert_true(
            step(&to, 9, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);
        store_read_begin(to.store, &txn);
        for (unsigned i = 0; i < 4; i++) {
            const uint64_t indexes[] = {[SAVED] = 9, [CURRENT] = 0, [SAME] = 1 + i, [CHANGED] = 9};
            const struct kv_entry found = entry(&txn, keys[i]);

            assert_int_equal(found.modify_index, indexes[cases >> 2 * i & 3]);
            assert_true(found.modify_index == 0 || slice_equal(found.value, text("saved")));
        }
        assert_int_equal(store_read_end(&txn), 0);
        buffer_deinit(&records);
        fixture_close(&from);
        fixture_close(&to);
    }
}

/* A snapshot in which two nodes have the same ID must be rejected. The catalog maps each ID to a
 * single node, so no server could deregister the second one. */
static void two_nodes_of_one_id_are_refused(void **state)
{
    static const char id[] = "6c0d1a5e-0000-4000-8000-000000000001";
    static const char *const names[] = {"x", "y"};
    struct fixture fixture;
    struct buffer records = {0}, record = {0}, command = {0};
    uint64_t record_count = 0;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < 2; i++) {
        const struct catalog_node node = {.id = text(id),
                                          .name = text(names[i]),
                                          .address = text("10.0.0.1"),
                                          .create_index = 1,
                                          .modify_index = 1};
        buffer_clear(&record);
        catalog_node_encode(&record, &node);
        restore_record_put(&records, STORE_NODE, text(names[i]), buffer_slice(&record));
        record_count++;
    }
    (void)step(&fixture, 1, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    (void)step(&fixture, 2, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    for (uint64_t index = 3; index < 5; index++) {
        const struct command_result result =
            step(&fixture, index, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count);
        assert_int_equal(result.status, COMMAND_REFUSED);
        assert_string_equal(result.error.text, "the snapshot contains two nodes with the same ID");
    }
    for (size_t i = 0; i < 2; i++) {
        buffer_clear(&command);
        command_encode_deregister(&command, text(names[i]), SLICE_EMPTY, SLICE_EMPTY);
        assert_true(apply(&fixture, 5 + i, &command).ok);
    }
    buffer_deinit(&command);
    buffer_deinit(&record);
    buffer_deinit(&records);
    fixture_close(&fixture);
}

/* Each command of a restore (begin, add, finish) must be idempotent. If the leader fails, the
 * outcome of the last command is unknown, so it is sent again. */
static void restore_steps_are_idempotent(void **state)
{
    struct fixture fixture;
    struct buffer records = {0};
    uint64_t record_count = 0;
    struct store_txn txn;

    (void)state;
    fixture_open(&fixture);
    make_state(&fixture);
    dump(&fixture, &records, &record_count);
    for (uint64_t i = 0; i < 2; i++) {
        (void)step(&fixture, 30 + i, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    }
    for (uint64_t i = 0; i < 2; i++) {
        (void)step(&fixture, 40 + i, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    }
    assert_true(
        step(&fixture, 50, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);
    put(&fixture, 51, "a", "written after it");
    (void)step(&fixture, 52, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    assert_true(
        step(&fixture, 53, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);
    store_read_begin(fixture.store, &txn);
    assert_true(slice_equal(entry(&txn, "a").value, text("written after it")));
    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&records);
    fixture_close(&fixture);
}

static void abandoned_restores_are_discarded(void **state)
{
    struct fixture fixture;
    struct buffer records = {0}, command = {0};
    uint64_t record_count = 0;
    struct store_txn txn;

    (void)state;
    fixture_open(&fixture);
    make_state(&fixture);
    dump(&fixture, &records, &record_count);
    (void)step(&fixture, 30, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    (void)step(&fixture, 31, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0);
    for (uint64_t index = 32; index <= 31 + RESTORE_IDLE_MS / 1000; index += 100) {
        command_encode_reap(&command, 1);
        (void)apply(&fixture, index, &command);
        store_read_begin(fixture.store, &txn);
        assert_true(store_table_count(&txn, STORE_STAGED) > 1);
        assert_int_equal(store_read_end(&txn), 0);
    }
    command_encode_reap(&command, 1);
    (void)apply(&fixture, 31 + RESTORE_IDLE_MS / 1000, &command);
    store_read_begin(fixture.store, &txn);
    assert_int_equal(store_table_count(&txn, STORE_STAGED), 0);
    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&records);
    buffer_deinit(&command);
    fixture_close(&fixture);
}

static void commands_with_malformed_records_are_invalid(void **state)
{
    static const struct {
        enum store_table table;
        const char *key;
        const char *value;
    } cases[] = {
        {STORE_KV, "k", "short"},        {STORE_SESSION, "k", ""}, {STORE_NODE, "n", "x"},
        {STORE_SERVICE, "n", ""},        {STORE_CHECK, "n", "x"},  {STORE_COORDINATE, "n", "x"},
        {STORE_LOCK_DELAY, "k", "1234"},
    };
    struct buffer records = {0}, command = {0};

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        buffer_clear(&records);
        buffer_clear(&command);
        restore_record_put(&records, cases[i].table, text(cases[i].key), text(cases[i].value));
        command_encode_restore(&command, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records),
                               0);
        assert_false(command_valid(buffer_slice(&command)));
    }
    buffer_deinit(&records);
    buffer_deinit(&command);
}

/* Stages the records twice, and returns the checksum of the store. Then it aborts the restore. */
static uint64_t checksum_when_staged(struct slice records)
{
    struct fixture fixture;
    struct store_txn txn;
    uint64_t checksum, bytes, staged_bytes;

    fixture_open(&fixture);
    (void)step(&fixture, 2, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    assert_true(step(&fixture, 3, COMMAND_RESTORE_ADD, &restore_id, records, 0).ok);
    assert_true(step(&fixture, 4, COMMAND_RESTORE_ADD, &restore_id, records, 0).ok);
    compact_store(fixture.store);
    store_read_begin(fixture.store, &txn);
    checksum = store_checksum(&txn);
    bytes = store_size_get(&txn);
    staged_bytes = store_staged_size_get(&txn);
    assert_int_equal(store_read_end(&txn), 0);
    assert_true(staged_bytes > records.size);
    const uint64_t other_bytes = bytes - staged_bytes;

    (void)step(&fixture, 5, COMMAND_RESTORE_ABORT, &restore_id, SLICE_EMPTY, 0);
    store_read_begin(fixture.store, &txn);
    bytes = store_size_get(&txn);
    staged_bytes = store_staged_size_get(&txn);
    assert_int_equal(store_read_end(&txn), 0);
    assert_int_equal(bytes, other_bytes);
    assert_int_equal(staged_bytes, 0);
    fixture_close(&fixture);
    return checksum;
}

static void compact_chunks_stage_the_same_records(void **state)
{
    static const char long_key[1200] = "a";
    struct kv_entry entries[] = {
        {.key = text("plain"), .value = text("v")},
        {.key = text("empty")},
        {.key = text("flags"), .flags = 1},
        {.key = text("released"), .lock_index = 1},
        {.key = text("locked"), .session = session_id},
        {.key = slice_from(long_key, sizeof(long_key))},
    };
    struct buffer record = {0}, full = {0}, compact = {0};

    (void)state;
    for (size_t i = 0; i < sizeof(entries) / sizeof(entries[0]); i++) {
        entries[i].create_index = 3;
        entries[i].modify_index = 4;
        buffer_clear(&record);
        kv_entry_encode(&record, &entries[i]);
        restore_record_put(&full, STORE_KV, entries[i].key, buffer_slice(&record));
        restore_record_put_compact(&compact, STORE_KV, entries[i].key, buffer_slice(&record));
        assert_int_equal(checksum_when_staged(buffer_slice(&compact)),
                         checksum_when_staged(buffer_slice(&full)));
    }
    assert_true(compact.size < full.size);
    assert_int_equal(restore_records_level(buffer_slice(&compact)), FEATURE_LEVEL_0_9);
    assert_false(restore_records_valid(slice_from(compact.data, compact.size - 1)));
    compact.data[sizeof(uint32_t)] = 5; /* The first entry was created after its last change. */
    assert_false(restore_records_valid(buffer_slice(&compact)));
    buffer_deinit(&record);
    buffer_deinit(&full);
    buffer_deinit(&compact);
}

/* Regression test: a restore rejected an archive in which a node check had an overlong service
 * name. Such a name is invalid only where it becomes part of a store key. The service name of a
 * node check never does, so any value must be allowed. */
static void overlong_names_outside_keys_can_be_restored(void **state)
{
    static char long_name[CATALOG_NAME_BYTES_MAX + 1];
    struct buffer record = {0}, checks = {0}, command = {0}, records = {0};
    uint64_t record_count = 0;
    struct fixture fixture;
    struct catalog_check check = {.id = text("c"), .name = text("c")};

    (void)state;
    memset(long_name, 'x', sizeof(long_name));
    check.service_name = slice_from(long_name, sizeof(long_name));
    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    const struct catalog_registration registration = {
        .node = {.name = text("n1"), .address = text("10.0.0.1")},
        .check_count = 1,
        .checks = buffer_slice(&checks)};

    fixture_open(&fixture);
    command_encode_register(&command, &registration);
    assert_true(apply(&fixture, 2, &command).ok);
    dump(&fixture, &records, &record_count);
    assert_int_equal(record_count, 2);
    (void)step(&fixture, 3, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
    assert_true(step(&fixture, 4, COMMAND_RESTORE_ADD, &restore_id, buffer_slice(&records), 0).ok);
    assert_true(
        step(&fixture, 5, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY, record_count).ok);
    buffer_deinit(&record);
    buffer_deinit(&checks);
    buffer_deinit(&command);
    buffer_deinit(&records);
    fixture_close(&fixture);
}

static void distances_are_those_of_serf(void **state)
{
    const struct coordinate a = {.vec = {0, 3}, .height = 1};
    const struct coordinate b = {.vec = {4, 0}, .height = 1, .adjustment = -1};
    const struct coordinate c = {.vec = {4, 0}, .height = 1, .adjustment = -100};

    (void)state;
    assert_true(coordinate_distance(&a, &b) == 6);
    /* The coordinates' adjustment terms are ignored if they would make the distance negative. */
    assert_true(coordinate_distance(&a, &c) == 7);
}

static void a_site_keeps_what_it_has_in_use(void **state)
{
    enum { NOW = FEATURE_LEVEL_1_3 };
    static const struct {
        const char *name;
        struct restore_site site;
        struct restore_options options;
        bool sessions, acls;
    } rows[] = {
        {"a new site", {.level = NOW}, {0}, false, false},
        {"its own backup", {.level = NOW}, {.own_backup = true}, true, true},
        {"the option", {.level = NOW}, {.own_backup = true, .replaces_acls = true}, true, false},
        {"a token", {.level = NOW, .has_global_acls = true}, {0}, false, true},
        {"a session", {.level = NOW, .has_sessions = true}, {0}, true, false},
        {"a rebuilt secondary",
         {.level = NOW, .secondary = true, .has_global_acls = true},
         {0},
         false,
         false},
        {"a secondary in use",
         {.level = NOW, .secondary = true, .has_global_acls = true, .has_sessions = true},
         {0},
         true,
         true},
        {"a local token",
         {.level = NOW, .secondary = true, .has_local_tokens = true},
         {0},
         false,
         true},
        {"a migration",
         {.level = NOW, .migrating = true, .has_global_acls = true, .has_sessions = true},
         {0},
         false,
         false},
        {"level 9", {.level = FEATURE_LEVEL_1_0}, {.own_backup = true}, false, false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct restore_keeps keeps = restore_keeps(&rows[i].site, rows[i].options);

        if (keeps.sessions != rows[i].sessions || keeps.acls != rows[i].acls) {
            fail_msg("%s: sessions %d, ACLs %d", rows[i].name, keeps.sessions, keeps.acls);
        }
    }
}

/* The level rises during the restore. The last command is repeated, as after a change of leader. */
static void the_level_at_the_last_command_decides(void **state)
{
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .id = text("00000000-0000-0000-0000-0000000000a1"),
                                     .name = text("00000000-0000-0000-0000-0000000000a2")};

    (void)state;
    for (unsigned variant = 0; variant < 4; variant++) {
        const bool rises = (variant & 1) != 0, replaces = (variant & 2) != 0;
        struct fixture fixture;
        struct buffer command = {0};
        struct store_txn txn;

        fixture_open_at(&fixture, FEATURE_LEVEL_1_0);
        command_encode_acl(&command, ACL_CREATE, &token);
        assert_true(apply(&fixture, 1, &command).ok);
        (void)step(&fixture, 2, COMMAND_RESTORE_BEGIN, &restore_id, SLICE_EMPTY, 0);
        command_encode_feature_level(&command, rises ? FEATURE_LEVEL_1_3 : FEATURE_LEVEL_1_0);
        assert_true(apply(&fixture, 3, &command).ok);
        for (uint64_t index = 4; index <= 5; index++) {
            command_encode_restore_with(&command, COMMAND_RESTORE_FINISH, &restore_id, SLICE_EMPTY,
                                        0, (struct restore_options){.replaces_acls = replaces});
            assert_int_equal(command_feature_level(buffer_slice(&command)), FEATURE_LEVEL_0_4);
            assert_int_equal(apply(&fixture, index, &command).kept_acls, rises && !replaces);
        }
        store_read_begin(fixture.store, &txn);
        assert_int_equal(acl_token_id_is_taken(&txn, token.id), rises && !replaces);
        assert_int_equal(store_read_end(&txn), 0);
        buffer_deinit(&command);
        fixture_close(&fixture);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(restored_state_is_the_saved_one_and_indexes_rise),
        cmocka_unit_test(indexes_from_another_log_are_lowered),
        cmocka_unit_test(a_site_keeps_what_it_has_in_use),
        cmocka_unit_test(the_level_at_the_last_command_decides),
        cmocka_unit_test(incomplete_or_contradicting_restores_change_nothing),
        cmocka_unit_test(every_arrangement_of_differences_is_restored),
        cmocka_unit_test(two_nodes_of_one_id_are_refused),
        cmocka_unit_test(restore_steps_are_idempotent),
        cmocka_unit_test(abandoned_restores_are_discarded),
        cmocka_unit_test(commands_with_malformed_records_are_invalid),
        cmocka_unit_test(compact_chunks_stage_the_same_records),
        cmocka_unit_test(overlong_names_outside_keys_can_be_restored),
        cmocka_unit_test(distances_are_those_of_serf),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
