/* Tests the command that sets the phase of a migration from Consul. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

static const struct {
    const char *name;
    struct migration_record change, stored;
    bool done;
} story[] = {
    {"a serial number from the future",
     {MIGRATION_SWITCHED, false, 1},
     {MIGRATION_NONE, false, 0},
     false},
    {"the first server's", {MIGRATION_STANDBY, true, 0}, {MIGRATION_STANDBY, true, 1}, true},
    {"a slower server's", {MIGRATION_ESTABLISHED, false, 0}, {MIGRATION_STANDBY, true, 1}, false},
    {"a rehearsal", {MIGRATION_STANDBY, false, 1}, {MIGRATION_STANDBY, true, 2}, true},
    {"the switch", {MIGRATION_SWITCHED, false, 2}, {MIGRATION_SWITCHED, true, 3}, true},
    {"a concurrent run", {MIGRATION_SWITCHING, false, 2}, {MIGRATION_SWITCHED, true, 3}, false},
};

static void a_change_needs_the_current_serial_number(void **state)
{
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(story) / sizeof(story[0]); i++) {
        struct buffer command = {0};
        struct command_result result;

        command_encode_migration(&command, &story[i].change);
        fixture_begin(&fixture);
        assert_int_equal(
            command_apply(&fixture.txn, 1, i + 1, buffer_slice(&command), NULL, &result), 0);
        const struct migration_record stored = migration_get(&fixture.txn);

        if (result.ok != story[i].done || stored.phase != story[i].stored.phase ||
            stored.hidden != story[i].stored.hidden || stored.serial != story[i].stored.serial) {
            fail_msg("%s: done %d, phase %s, hidden %d, serial %llu", story[i].name, result.ok,
                     migration_phase_name(stored.phase), stored.hidden,
                     (unsigned long long)stored.serial);
        }
        fixture_commit(&fixture);
        buffer_deinit(&command);
    }
    fixture_close(&fixture);
}

static void malformed_commands_are_invalid(void **state)
{
    struct buffer command = {0};

    (void)state;
    for (enum migration_phase phase = MIGRATION_NONE; phase <= MIGRATION_PHASES; phase++) {
        buffer_clear(&command);
        command_encode_migration(&command, &(struct migration_record){.phase = phase});

        assert_int_equal(command_valid(buffer_slice(&command)),
                         phase != MIGRATION_NONE && phase != MIGRATION_PHASES);
        assert_false(command_valid(slice_from(command.data, command.size - 1)));
    }
    buffer_deinit(&command);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_change_needs_the_current_serial_number),
        cmocka_unit_test(malformed_commands_are_invalid),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
