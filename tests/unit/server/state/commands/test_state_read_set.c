/* Applies random commands and restores to a small state. Whenever a proof accepts a series of them,
 * its read set must be the same after each. Set the environment variable SEED to get other
 * commands.
 */

#include "tests/unit/support/limit_fixture.h"

#include "server/state/commands/read_set.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/unit.h"

enum { SERIES = 3000, SERIES_COMMANDS_MAX = 4, SESSIONS = 6 };

static const char *const keys[] = {"service/a/initialize",
                                   "service/a/leader",
                                   "service/a/config",
                                   "service/a/members/m",
                                   "service/a/status",
                                   "service/a/note",
                                   "service/b/initialize",
                                   "service/b/config",
                                   "service/b/status2",
                                   "app/x",
                                   "app/xy",
                                   "app/.lock"};
static const char *const prefixes[] = {
    "service/",         "service/a/",         "service/b/", "service/a/leader",
    "service/b/status", "service/a/members/", "app/",       "app/x"};
static const char *const nodes[] = {"n0", "n1", "N1", "n2", "n3"};
static const char *const node_ids[] = {"", "", "6c0d1a5e-0000-4000-8000-00000000000a",
                                       "6C0D1A5E-0000-4000-8000-00000000000A",
                                       "6c0d1a5e-0000-4000-8000-00000000000b"};
static const struct uuid restore_id = {{7, 7}};

#define ANY(list) text((list)[below(ARRAY_COUNT(list))])

/* --- commands --- */

static struct catalog_node any_node(void)
{
    return (struct catalog_node){.name = ANY(nodes), .id = ANY(node_ids), .address = text("::1")};
}

static struct catalog_check any_check(void)
{
    const bool follows = below(3) == 0;

    return (struct catalog_check){.id = text("c"),
                                  .status = text(below(4) == 0 ? "critical" : "passing"),
                                  .type = text(follows ? "session" : ""),
                                  .definition = text(follows ? "{\"SessionName\":\"s\"}" : "")};
}

static void make_key_write(struct buffer *out)
{
    static const enum command_kv_verb verbs[] = {
        COMMAND_KV_SET,  COMMAND_KV_SET,    COMMAND_KV_SET,    COMMAND_KV_CAS,
        COMMAND_KV_LOCK, COMMAND_KV_LOCK,   COMMAND_KV_LOCK,   COMMAND_KV_LOCK,
        COMMAND_KV_LOCK, COMMAND_KV_UNLOCK, COMMAND_KV_DELETE, COMMAND_KV_DELETE_PREFIX};
    const enum command_kv_verb verb = verbs[below(ARRAY_COUNT(verbs))];
    const struct uuid session = id_of(below(SESSIONS));

    command_encode_kv(out, verb, verb == COMMAND_KV_DELETE_PREFIX ? ANY(prefixes) : ANY(keys),
                      numbered("729000000000000000", below(2)), 0, 0, &session);
}

static void make_session_write(struct buffer *out)
{
    const size_t number = below(SESSIONS);
    const struct uuid id = id_of(number);

    if (below(4) == 0) {
        command_encode_session_destroy(out, &id, text("test"));
    } else {
        encode_session(out, number, ANY(nodes), text("s"), text(below(2) == 0 ? "c0" : ""));
    }
}

static void make_node_write(struct buffer *out)
{
    const struct catalog_registration registration = {.node = any_node()};
    const size_t kind = below(8);

    if (kind == 0) {
        command_encode_deregister(out, ANY(nodes), SLICE_EMPTY, text(below(2) == 0 ? "c0" : ""));
    } else if (kind == 1) {
        command_encode_member(out, (enum catalog_member_status)(CATALOG_MEMBER_ALIVE + below(5)),
                              &registration);
    } else if (kind == 2) {
        command_encode_register(out, &registration);
    } else {
        encode_checks(out, ANY(nodes), NULL, any_check(), 0, 1);
    }
}

static void make_transaction(struct buffer *out)
{
    struct buffer ops = {0};

    for (size_t count = 1 + below(2); count > 0; count--) {
        struct txn_op op = {.kind = (enum txn_kind)(TXN_KV + below(4)),
                            .verb = below(3) == 0 ? TXN_DELETE : TXN_SET,
                            .key = ANY(keys),
                            .value = text("v"),
                            .node = any_node(),
                            .service = {.node = ANY(nodes), .id = text("s"), .name = text("s")},
                            .check = any_check()};

        if (op.kind == TXN_KV && below(3) == 0) {
            op.verb = TXN_DELETE_TREE;
            op.key = ANY(prefixes);
        }
        op.check.node = ANY(nodes);
        op.check.id = text("c0");
        txn_op_encode(&ops, &op);
    }
    command_encode_txn(out, buffer_slice(&ops));
    buffer_deinit(&ops);
}

static void make_command(struct buffer *out)
{
    static void (*const makers[])(struct buffer *) = {
        make_key_write,     make_key_write,  make_key_write,  make_key_write,
        make_session_write, make_node_write, make_transaction};

    makers[below(ARRAY_COUNT(makers))](out);
}

/* --- restores --- */

struct backup {
    struct buffer records;
    uint64_t count;
};

static void save(struct machine *machine, struct backup *backup)
{
    buffer_clear(&backup->records);
    backup->count = 0;
    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        store_scan_begin(&scan, &machine->txn, table, SLICE_EMPTY);
        while (restore_takes(table) && store_scan_next(&scan, &key, &value)) {
            restore_record_put(&backup->records, table, key, value);
            backup->count++;
        }
        store_scan_end(&scan);
    }
}

/* Stages the backup, and encodes the last command in `out`. */
static void stage(struct machine *machine, const struct backup *backup,
                  struct restore_options options, struct buffer *out)
{
    struct uuid id = restore_id;

    memcpy(id.bytes + 2, &machine->index, sizeof(machine->index));
    command_encode_restore(&machine->command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    assert_true(machine_apply(machine));
    command_encode_restore(&machine->command, COMMAND_RESTORE_ADD, &id,
                           buffer_slice(&backup->records), 0);
    assert_true(machine_apply(machine));
    command_encode_restore_with(out, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY, backup->count,
                                options);
}

/* --- the property --- */

/* Replaces `out` by all that a read of the read set returns. */
static void observe(struct store_txn *txn, struct read_set set, struct buffer *out)
{
    struct store_scan scan;
    struct slice key, value;

    buffer_clear(out);
    if (set.session != NULL) {
        store_scan_begin(&scan, txn, STORE_SESSION,
                         slice_from((const char *)set.session->bytes, UUID_BYTES));
    } else {
        store_scan_begin(&scan, txn, STORE_KV, set.prefix);
    }
    while (store_scan_next(&scan, &key, &value)) {
        buffer_put_string(out, key);
        buffer_put_string(out, value);
    }
    store_scan_end(&scan);
}

struct witness {
    struct uuid session;
    struct read_set set;
    struct read_proof proof;
    struct buffer before;
    bool holds;
    size_t accepted, restores;
};

static void witness_add(struct witness *witness, struct machine *machine, struct slice command)
{
    struct buffer after = {0};

    witness->holds = witness->holds && read_proof_add(&witness->proof, command);
    observe(&machine->txn, witness->set, &after);
    if (witness->holds && !slice_equal(buffer_slice(&after), buffer_slice(&witness->before))) {
        fail_msg("entry %zu of type %d has changed the read set '%.*s'", (size_t)machine->index,
                 command_type_of(command), (int)witness->set.prefix.size, witness->set.prefix.data);
    }
    witness->accepted += witness->holds;
    witness->restores += witness->holds && command_replaces_state(command);
    buffer_deinit(&after);
}

enum { WITNESSES = ARRAY_COUNT(prefixes) + SESSIONS };

static void run_series(struct machine *machine, const struct backup *backup,
                       struct witness witnesses[WITNESSES])
{
    const size_t count = 1 + below(SERIES_COMMANDS_MAX), restore_at = below(16);
    struct buffer restore = {0}, command = {0};
    struct store_txn before;

    if (restore_at < count) {
        stage(machine, backup, (struct restore_options){.own_backup = below(2) == 0}, &restore);
    }
    machine_commit(machine);
    store_read_begin(machine->store, &before);
    for (struct witness *witness = witnesses; witness < witnesses + WITNESSES; witness++) {
        witness->holds = read_proof_begin(&witness->proof, &before, witness->set);
        observe(&before, witness->set, &witness->before);
    }
    for (size_t i = 0; i < count; i++) {
        buffer_clear(&command);
        make_command(&command);
        const struct slice next = buffer_slice(i == restore_at ? &restore : &command);

        assert_int_equal(machine_try(machine, next), 0);
        for (size_t k = 0; k < WITNESSES; k++) {
            witness_add(&witnesses[k], machine, next);
        }
    }
    for (size_t k = 0; k < WITNESSES; k++) {
        read_proof_end(&witnesses[k].proof);
    }
    assert_int_equal(store_read_end(&before), 0);
    buffer_deinit(&restore);
    buffer_deinit(&command);
}

static void no_accepted_command_changes_its_read_set(void **state)
{
    struct witness witnesses[WITNESSES] = {0};
    struct backup backup = {0};
    struct machine machine;

    (void)state;
    seed_from_environment();
    for (size_t i = 0; i < WITNESSES; i++) {
        witnesses[i].session = id_of(i % SESSIONS);
        witnesses[i].set.session = i < SESSIONS ? &witnesses[i].session : NULL;
        witnesses[i].set.prefix = text(i < SESSIONS ? "" : prefixes[i - SESSIONS]);
    }
    machine_open(&machine, 0);
    for (size_t i = 0; i < SERIES; i++) {
        if (i == 0 || below(10) == 0) {
            save(&machine, &backup);
        }
        run_series(&machine, &backup, witnesses);
    }
    /* A proof that accepts nothing would also be right. */
    for (size_t i = 0; i < WITNESSES; i++) {
        assert_true(witnesses[i].accepted > SERIES / 20);
        assert_true(witnesses[i].restores > 0);
        buffer_deinit(&witnesses[i].before);
    }
    buffer_deinit(&backup.records);
    machine_close(&machine);
}

static void a_restore_says_whether_it_may_change_a_token(void **state)
{
    static const struct {
        bool revokes, replaces, expected;
    } rows[] = {{false, false, false}, {false, true, true}, {true, false, true}};
    const struct acl_record revoked = {.kind = ACL_TOKEN,
                                       .id = text("6c0d1a5e-0000-4000-8000-00000000000c"),
                                       .name = text("6c0d1a5e-0000-4000-8000-00000000000d"),
                                       .expires_ms = ACL_REVOKED_MS};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct restore_options options = {.own_backup = true,
                                                .replaces_acls = rows[i].replaces};
        struct machine site, source;
        struct backup backup = {0};
        struct buffer last = {0};

        machine_open(&site, 0);
        machine_open(&source, 0);
        if (rows[i].revokes) {
            acl_overwrite(&source.txn, 1, &revoked, false);
        }
        save(&source, &backup);
        stage(&site, &backup, options, &last);
        assert_int_equal(command_may_change_acls(&site.txn, buffer_slice(&last)), rows[i].expected);
        /* A revocation that the site already has changes nothing. */
        assert_int_equal(machine_try(&site, buffer_slice(&last)), 0);
        buffer_clear(&last);
        stage(&site, &backup, options, &last);
        assert_int_equal(command_may_change_acls(&site.txn, buffer_slice(&last)), rows[i].replaces);
        buffer_deinit(&last);
        buffer_deinit(&backup.records);
        machine_close(&site);
        machine_close(&source);
    }
}

static void a_proof_gives_up_on_a_large_read_set(void **state)
{
    struct read_proof proof;
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    for (size_t i = 0; i < 50000; i++) {
        kv_set(&machine.txn, 1, numbered("k/", i), text("v"), 0);
    }
    const uint64_t operations = machine.txn.work.operations;

    assert_false(read_proof_begin(&proof, &machine.txn, (struct read_set){.prefix = text("k/")}));
    assert_true(machine.txn.work.operations - operations < 5000);
    read_proof_end(&proof);
    machine_close(&machine);
}

/* The response would have the index of the whole table, which another server may have raised. */
static void no_proof_begins_for_a_missing_key(void **state)
{
    static const struct {
        const char *key;
        bool single, expected;
    } rows[] = {{"app/config", true, true},
                {"app/", false, true},
                {"app/", true, false},
                {"web/", false, false}};
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    kv_set(&machine.txn, 1, text("app/config"), text("v"), 0);
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct read_set set = {.prefix = text(rows[i].key), .single = rows[i].single};
        struct read_proof proof;

        assert_int_equal(read_proof_begin(&proof, &machine.txn, set), rows[i].expected);
        read_proof_end(&proof);
    }
    machine_close(&machine);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_accepted_command_changes_its_read_set),
        cmocka_unit_test(a_restore_says_whether_it_may_change_a_token),
        cmocka_unit_test(a_proof_gives_up_on_a_large_read_set),
        cmocka_unit_test(no_proof_begins_for_a_missing_key),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
