/* Tests the feature level in the replicated state, and the level that a command needs. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "server/state/tables/feature_level.h"
#include "tests/unit/support/unit.h"

static void apply(struct fixture *fixture, uint64_t index, struct buffer *command)
{
    struct command_result result;

    fixture_begin(fixture);
    assert_int_equal(command_apply(&fixture->txn, 1, index, buffer_slice(command), NULL, &result),
                     0);
    fixture_commit(fixture);
    buffer_deinit(command);
    assert_true(result.ok);
}

static enum feature_level stored_level(struct fixture *fixture)
{
    enum feature_level level;
    struct store_txn txn;

    assert_int_equal(store_read_begin(fixture->store, &txn), 0);
    assert_int_equal(feature_level_get(&txn, &level), 0);
    store_read_end(&txn);
    return level;
}

static void the_level_rises_and_never_falls(void **state)
{
    const struct uuid restore = {{9}};
    struct buffer command = {0};
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_4);
    command_encode_feature_level(&command, FEATURE_LEVEL_0_5);
    apply(&fixture, 2, &command);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_5);

    fixture_begin(&fixture);
    assert_int_equal(feature_level_raise(&fixture.txn, FEATURE_LEVEL_0_4), 0);
    fixture_commit(&fixture);
    command_encode_restore(&command, COMMAND_RESTORE_BEGIN, &restore, SLICE_EMPTY, NULL);
    apply(&fixture, 3, &command);
    command_encode_restore(&command, COMMAND_RESTORE_FINISH, &restore, SLICE_EMPTY,
                           &(struct restore_sum){0});
    apply(&fixture, 4, &command);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_5);
    fixture_close(&fixture);
}

static void the_version_of_a_command_gives_the_level_that_it_needs(void **state)
{
    static const struct {
        uint8_t version;
        enum feature_level level; /* 0 if the command is invalid */
    } cases[] = {{0, 0},
                 {COMMAND_VERSION, FEATURE_LEVEL_0_4},
                 {COMMAND_VERSION_ALIAS, FEATURE_LEVEL_0_4},
                 {3, 0},
                 {4, 0},
                 {FEATURE_LEVEL_0_5, FEATURE_LEVEL_0_5},
                 {FEATURE_LEVEL_MAX + 1, 0}};

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer command = {0}, attested = {0};

        command_encode_leader_start(&command);
        command.data[0] = (char)cases[i].version;
        command_encode_attested(&attested, &(struct journal_entry){0}, buffer_slice(&command));
        assert_int_equal(command_valid(buffer_slice(&command)), cases[i].level != 0);
        if (cases[i].level != 0) {
            assert_int_equal(command_feature_level(buffer_slice(&command)), cases[i].level);
            assert_int_equal(command_feature_level(buffer_slice(&attested)), cases[i].level);
        }
        buffer_deinit(&command);
        buffer_deinit(&attested);
    }
}

static void a_command_for_an_unsupported_level_is_invalid(void **state)
{
    struct buffer command = {0};

    (void)state;
    for (int level = 0; level <= FEATURE_LEVEL_MAX + 1; level++) {
        buffer_clear(&command);
        command_encode_feature_level(&command, (enum feature_level)level);
        assert_int_equal(command_valid(buffer_slice(&command)),
                         level >= FEATURE_LEVEL_MIN && level <= FEATURE_LEVEL_MAX);
    }
    buffer_deinit(&command);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_level_rises_and_never_falls),
        cmocka_unit_test(the_version_of_a_command_gives_the_level_that_it_needs),
        cmocka_unit_test(a_command_for_an_unsupported_level_is_invalid),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
