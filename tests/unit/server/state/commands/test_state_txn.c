/* Tests the transaction command. A transaction is atomic, each operation sees the effects of those
 * before it, and the result lists every operation that failed. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

static const struct uuid sid = {{1, 2, 3, 4}};
#define SID_TEXT "01020304-0000-0000-0000-000000000000"

/* One key-value operation of a transaction. */
struct step {
    const char *verb, *key, *value;
    uint64_t index;
    const char *session;
};

static void put_step(struct buffer *ops, const struct step *step)
{
    struct txn_op op = {.kind = TXN_KV,
                        .verb = txn_verb_from(TXN_KV, text(step->verb)),
                        .index = step->index,
                        .key = text(step->key),
                        .value = text(step->value),
                        .session = text(step->session),
                        .session_fault = SLICE_EMPTY,
                        .verb_text = SLICE_EMPTY};

    if (op.verb == TXN_UNKNOWN) {
        op.verb_text = text(step->verb);
    }
    txn_op_encode(ops, &op);
}

/* Prints the result of a transaction as "ok key=value@index ..." or as "no 1:error 2:error". */
static void response_print(struct buffer *out, struct slice response)
{
    struct reader it = reader_from(response);
    struct txn_result result;
    enum txn_part part;
    struct slice words;
    uint32_t op;
    uint8_t parts;

    if (reader_u8(&it) != 0) {
        buffer_append_text(out, "ok");
        while (txn_result_next(&it, &result)) {
            assert_int_equal(result.kind, TXN_KV);
            buffer_printf(out, " %.*s=%.*s@%llu", (int)result.entry.key.size, result.entry.key.data,
                          (int)result.entry.value.size, result.entry.value.data,
                          (unsigned long long)result.entry.modify_index);
        }
    } else {
        buffer_append_text(out, "no");
        while (txn_error_next(&it, &op, &parts)) {
            buffer_printf(out, " %u:", (unsigned)op);
            for (uint8_t i = 0; i < parts; i++) {
                assert_true(txn_error_part(&it, &part, &words));
                buffer_printf(out, part == TXN_PART_QUOTED ? "'%.*s'" : "%.*s", (int)words.size,
                              words.data);
            }
        }
    }
    assert_true(reader_done(&it));
    buffer_append_char(out, '\0');
}

/* Applies a transaction at `index` and checks its result. A failed transaction must change
 * nothing. */
static void apply(struct fixture *fixture, uint64_t index, const char *name, struct slice ops,
                  const char *expected)
{
    struct buffer command = {0};
    struct buffer responses = {0};
    struct buffer printed = {0};
    struct command_result result;
    const struct command_observer observer = {.responses = &responses};
    const uint64_t before = fixture_checksum(&fixture->txn);
    const size_t noted = fixture->txn.changes.size;

    command_encode_txn(&command, ops);
    assert_true(command_valid(buffer_slice(&command)));
    assert_int_equal(
        command_apply(&fixture->txn, 1, index, buffer_slice(&command), &observer, &result), 0);
    assert_int_equal(result.status, COMMAND_DONE);
    response_print(&printed, command_response(&result));
    if (strcmp(printed.data, expected) != 0) {
        fail_msg("%s: got \"%s\", expected \"%s\"", name, printed.data, expected);
    }
    assert_int_equal(result.ok, printed.data[0] == 'o');
    if (!result.ok) {
        assert_int_equal(fixture_checksum(&fixture->txn), before);
        assert_int_equal(fixture->txn.changes.size, noted);
    }
    buffer_deinit(&command);
    buffer_deinit(&responses);
    buffer_deinit(&printed);
}

static void make_session(struct fixture *fixture)
{
    struct session session = {
        .id = sid, .node = text("n"), .service_checks = STRINGS_NULL, .checks = STRINGS_NULL};
    struct catalog_registration registration = {
        .node = {.name = text("n"), .address = text("10.0.0.1")}};
    struct buffer command = {0};
    struct command_result result;

    command_encode_register(&command, &registration);
    assert_int_equal(command_apply(&fixture->txn, 1, 1, buffer_slice(&command), NULL, &result), 0);
    buffer_clear(&command);
    command_encode_session_create(&command, &session);
    assert_int_equal(command_apply(&fixture->txn, 1, 2, buffer_slice(&command), NULL, &result), 0);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(&command);
}

static void keys_change_together_or_not_at_all(void **state)
{
    static const struct {
        const char *name;
        struct step steps[4];
        const char *expected;
    } cases[] = {
        {"an empty list", {{0}}, "ok"},
        {"writes hide values, reads show them",
         {{"set", "a", "1", 0, NULL}, {"get", "a", NULL, 0, NULL}},
         "ok a=@11 a=1@11"},
        {"one refusal undoes what came before it",
         {{"set", "a", "2", 0, NULL}, {"check-not-exists", "a", NULL, 0, NULL}},
         "no 1:key 'a' exists"},
        {"every refusal is listed",
         {{"get", "x", NULL, 0, NULL}, {"get", "a", NULL, 0, NULL}, {"get", "y", NULL, 0, NULL}},
         "no 0:key 'x' doesn't exist 2:key 'y' doesn't exist"},
        {"what needs no look at others is refused first",
         {{"get", "x", NULL, 0, NULL}, {"set", NULL, "1", 0, NULL}},
         "no 1:Must provide key"},
        {"get-or-empty invents nothing but an answer",
         {{"get-or-empty", "x", NULL, 0, NULL}},
         "ok x=@0"},
        {"cas of the wrong index",
         {{"cas", "a", "2", 5, NULL}},
         "no 0:failed to set key 'a', index is stale"},
        {"cas of the right index",
         {{"cas", "a", "3", 11, NULL}, {"get", "a", NULL, 0, NULL}},
         "ok a=@17 a=3@17"},
        {"check-index",
         {{"check-index", "a", NULL, 4, NULL}},
         "no 0:failed index check for key 'a', current modify index 17 != 4"},
        {"a lock and its holder",
         {{"lock", "l", "v", 0, SID_TEXT}, {"check-session", "l", NULL, 0, SID_TEXT}},
         "ok l=@19 l=@19"},
        {"a lock by nobody", {{"lock", "l", "v", 0, NULL}}, "no 0:missing session"},
        {"a lock by a stranger",
         {{"lock", "m", "v", 0, "11111111-2222-3333-4444-555555555555"}},
         "no 0:invalid session \"11111111-2222-3333-4444-555555555555\""},
        {"an unlock by a stranger",
         {{"unlock", "l", "v", 0, "11111111-2222-3333-4444-555555555555"}},
         "no 0:failed to unlock key 'l', lock isn't held, or is held by another session"},
        {"an unlock",
         {{"unlock", "l", "w", 0, SID_TEXT}, {"get", "l", NULL, 0, NULL}},
         "ok l=@23 l=w@23"},
        {"trees",
         {{"set", "t/1", "a", 0, NULL},
          {"set", "t/2", "b", 0, NULL},
          {"get-tree", "t/", NULL, 0, NULL},
          {"delete-tree", "t/", NULL, 0, NULL}},
         "ok t/1=@24 t/2=@24 t/1=a@24 t/2=b@24"},
        {"delete-cas",
         {{"delete-cas", "a", NULL, 1, NULL}},
         "no 0:failed to delete key 'a', index is stale"},
        {"a verb that is none", {{"SET", "a", NULL, 0, NULL}}, "no 0:unknown KV verb 'SET'"},
        {"deletes are silent",
         {{"delete", "a", NULL, 0, NULL}, {"delete", "zz", NULL, 0, NULL}},
         "ok"},
        {"a failed check prevents the writes after it",
         {{"check-not-exists", "l", NULL, 0, NULL},
          {"check-not-exists", "a", NULL, 0, NULL},
          {"set", "a", "1", 0, NULL},
          {"delete", "l", NULL, 0, NULL}},
         "no 0:key 'l' exists"},
        {"a check sees the writes before it, even after a refusal",
         {{"check-not-exists", "l", NULL, 0, NULL},
          {"set", "a", "1", 0, NULL},
          {"check-not-exists", "a", NULL, 0, NULL}},
         "no 0:key 'l' exists 2:key 'a' exists"},
        {"a write without a key prevents the writes before it",
         {{"set", "a", "1", 0, NULL}, {"delete", NULL, NULL, 0, NULL}},
         "no 1:Must provide key"},
        {"a passed check allows the writes after it",
         {{"check-not-exists", "a", NULL, 0, NULL},
          {"set", "a", "1", 0, NULL},
          {"delete", "l", NULL, 0, NULL}},
         "ok a=@31"},
    };
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    make_session(&fixture);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer ops = {0};

        for (size_t j = 0; j < 4 && cases[i].steps[j].verb != NULL; j++) {
            put_step(&ops, &cases[i].steps[j]);
        }
        apply(&fixture, 10 + i, cases[i].name, buffer_slice(&ops), cases[i].expected);
        buffer_deinit(&ops);
    }
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

static void ended(void *context, const struct uuid *id, struct slice cause)
{
    (void)id;
    (void)cause;
    ++*(unsigned *)context;
}

/* A transaction deletes a node, which ends the node's session, but then fails and is rolled back.
 * The session must survive, and the session_ended callback must not be called. */
static void an_undone_node_delete_ends_no_session(void **state)
{
    struct txn_op node = {.kind = TXN_NODE, .verb = TXN_DELETE, .node = {.name = text("n")}};
    const struct step missing = {"get", "missing", NULL, 0, NULL};
    struct buffer ops = {0};
    struct buffer command = {0};
    struct command_result result;
    struct session session;
    struct fixture fixture;
    unsigned reported = 0;
    const struct command_observer observer = {.context = &reported, .session_ended = ended};

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    make_session(&fixture);
    txn_op_encode(&ops, &node);
    const size_t alone = ops.size;
    put_step(&ops, &missing);
    command_encode_txn(&command, buffer_slice(&ops));
    assert_int_equal(command_apply(&fixture.txn, 1, 10, buffer_slice(&command), &observer, &result),
                     0);
    assert_false(result.ok);
    assert_int_equal(reported, 0);
    assert_true(session_find(&fixture.txn, &sid, &session));

    buffer_clear(&command);
    command_encode_txn(&command, slice_from(ops.data, alone));
    assert_int_equal(command_apply(&fixture.txn, 1, 11, buffer_slice(&command), &observer, &result),
                     0);
    assert_true(result.ok);
    assert_int_equal(reported, 1);
    assert_false(session_find(&fixture.txn, &sid, &session));
    buffer_deinit(&ops);
    buffer_deinit(&command);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* A list of operations must be rejected if it is truncated at any byte or has more than TXN_OPS_MAX
 * operations. */
static void a_malformed_list_of_operations_is_refused(void **state)
{
    const struct step step = {"set", "key", "value", 7, SID_TEXT};
    struct buffer ops = {0};
    uint32_t count;

    (void)state;
    put_step(&ops, &step);
    for (size_t size = 1; size < ops.size; size++) {
        assert_false(txn_decode(slice_from(ops.data, size), &count));
    }
    for (uint32_t i = 1; i < TXN_OPS_MAX; i++) {
        put_step(&ops, &step);
    }
    assert_true(txn_decode(buffer_slice(&ops), &count));
    assert_int_equal(count, TXN_OPS_MAX);
    put_step(&ops, &step);
    assert_false(txn_decode(buffer_slice(&ops), &count));
    buffer_deinit(&ops);
}

/* Servers of the previous release read the trust from the compare-and-set index. */
static void the_trust_of_a_lock_keeps_its_encoding(void **state)
{
    static const uint64_t numbers[] = {
        [LOCK_TRUSTED] = 0, [LOCK_TRUSTED_LOCALLY] = UINT64_MAX - 1, [LOCK_UNTRUSTED] = UINT64_MAX};
    const struct slice key = SLICE_LITERAL("k");
    const struct uuid session = {{1}};

    (void)state;
    for (enum lock_trust trust = LOCK_TRUSTED; trust <= LOCK_UNTRUSTED; trust++) {
        struct txn_op op = {.kind = TXN_KV, .verb = TXN_LOCK, .key = key, .trust = trust};
        struct buffer bytes = {0}, expected = {0};

        txn_op_encode(&bytes, &op);
        struct reader it = reader_from(buffer_slice(&bytes)), fields = it;

        assert_true(txn_op_next(&it, &op));
        assert_true(op.trust == trust && op.index == 0);
        (void)reader_bytes(&fields, 2); /* the kind and the verb */
        (void)reader_string(&fields);
        assert_true(reader_u64(&fields) == numbers[trust]);

        buffer_clear(&bytes);
        command_encode_lock(&bytes, key, SLICE_EMPTY, 0, &session, trust);
        command_encode_kv(&expected, COMMAND_KV_LOCK, key, SLICE_EMPTY, 0, numbers[trust],
                          &session);
        assert_true(slice_equal(buffer_slice(&bytes), buffer_slice(&expected)));
        buffer_deinit(&bytes);
        buffer_deinit(&expected);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_trust_of_a_lock_keeps_its_encoding),
        cmocka_unit_test(keys_change_together_or_not_at_all),
        cmocka_unit_test(an_undone_node_delete_ends_no_session),
        cmocka_unit_test(a_malformed_list_of_operations_is_refused),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
