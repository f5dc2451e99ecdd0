/* Tests that a command needs the feature level of the catalog records in it.
 *
 * The real tables may have no field of a later level. This program therefore compiles its own copy
 * of them, in which every field has level 0.5. The linker then leaves out the library's copy. */

#include "kv/catalog/catalog_fields.h"

#define FEATURE_LEVEL_0_4 FEATURE_LEVEL_0_5
#include "kv/catalog/catalog_record.c" /* NOLINT(bugprone-suspicious-include) */
#undef FEATURE_LEVEL_0_4

#include "kv/util/macros.h"
#include "server/state/commands/command.h"
#include "server/state/commands/validate.h"
#include "tests/unit/support/unit.h"

static const struct catalog_node node = {
    .name = {"n", 1}, .address = {"::1", 3}, .create_index = 1, .modify_index = 1};
static const struct catalog_service service = {.node = {"n", 1},
                                               .id = {"s", 1},
                                               .name = {"s", 1},
                                               .weight_passing = 1,
                                               .create_index = 1,
                                               .modify_index = 1};
static const struct catalog_check check = {
    .node = {"n", 1}, .id = {"c", 1}, .create_index = 1, .modify_index = 1};

/* Checks the level of a command, and that it is rejected if it claims a lower one. Frees it. */
static void expect_later_level(struct buffer *command)
{
    struct errmsg err;

    assert_true(command_valid(buffer_slice(command)));
    assert_int_equal(command_feature_level(buffer_slice(command)), FEATURE_LEVEL_0_5);
    assert_int_equal(validate_command(buffer_slice(command), &err), 0);
    assert_int_equal(validate_feature_level(buffer_slice(command), FEATURE_LEVEL_0_5, &err), 0);
    assert_int_equal(validate_feature_level(buffer_slice(command), FEATURE_LEVEL_0_4, &err),
                     VALIDATE_EINVAL);
    command->data[0] = COMMAND_VERSION;
    assert_int_equal(validate_command(buffer_slice(command), &err), VALIDATE_EINVAL);
    assert_string_equal(err.text, "the command's version is too low for its content");
    buffer_deinit(command);
}

static void a_registration_needs_the_level_of_its_records(void **state)
{
    struct buffer command = {0};

    (void)state;
    command_encode_register(&command, &(struct catalog_registration){.node = node});
    expect_later_level(&command);
}

static void a_transaction_needs_the_level_of_its_records(void **state)
{
    const struct txn_op key = {.kind = TXN_KV, .verb = TXN_SET, .key = SLICE_LITERAL("k")};
    const struct txn_op records[] = {{.kind = TXN_NODE, .verb = TXN_SET, .node = node},
                                     {.kind = TXN_SERVICE, .verb = TXN_SET, .service = service},
                                     {.kind = TXN_CHECK, .verb = TXN_SET, .check = check}};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(records); i++) {
        struct buffer ops = {0}, command = {0};

        txn_op_encode(&ops, &key);
        assert_int_equal(txn_ops_level(buffer_slice(&ops)), FEATURE_LEVEL_0_4);
        txn_op_encode(&ops, &records[i]);
        txn_op_encode(&ops, &key);
        command_encode_txn(&command, buffer_slice(&ops));
        expect_later_level(&command);
        buffer_deinit(&ops);
    }
}

static void a_restore_needs_the_level_of_its_records(void **state)
{
    const struct {
        enum store_table table;
        const struct catalog_schema *schema;
        const void *record;
        struct slice id;
    } cases[] = {{STORE_NODE, &catalog_node_schema, &node, SLICE_EMPTY},
                 {STORE_SERVICE, &catalog_service_schema, &service, service.id},
                 {STORE_CHECK, &catalog_check_schema, &check, check.id}};
    const struct uuid id = {{1}};
    const char lock_delay[3 * sizeof(uint64_t)] = {0};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct buffer value = {0}, chunk = {0}, command = {0};

        restore_record_put(&chunk, STORE_LOCK_DELAY, SLICE_LITERAL("k"),
                           slice_from(lock_delay, sizeof(lock_delay)));
        assert_int_equal(restore_records_level(buffer_slice(&chunk)), FEATURE_LEVEL_0_4);
        catalog_record_encode(&value, cases[i].schema, cases[i].record);
        assert_true(restore_record_put_named(&chunk, cases[i].table, node.name, cases[i].id,
                                             buffer_slice(&value)));
        command_encode_restore(&command, COMMAND_RESTORE_ADD, &id, buffer_slice(&chunk), 0);
        assert_true(command_valid(buffer_slice(&command)));
        assert_int_equal(command_feature_level(buffer_slice(&command)), FEATURE_LEVEL_0_5);
        buffer_deinit(&value);
        buffer_deinit(&chunk);
        buffer_deinit(&command);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_registration_needs_the_level_of_its_records),
        cmocka_unit_test(a_transaction_needs_the_level_of_its_records),
        cmocka_unit_test(a_restore_needs_the_level_of_its_records),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
