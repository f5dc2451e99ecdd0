/* Tests the command that sets the phase of a migration from Consul. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

static const struct {
    const char *name;
    struct takeover change, stored;
    bool done;
} story[] = {
    {"a serial number from the future",
     {TAKEOVER_SWITCHED, false, 1},
     {TAKEOVER_NONE, false, 0},
     false},
    {"the first server's", {TAKEOVER_STANDBY, true, 0}, {TAKEOVER_STANDBY, true, 1}, true},
    {"a slower server's", {TAKEOVER_ESTABLISHED, false, 0}, {TAKEOVER_STANDBY, true, 1}, false},
    {"a rehearsal", {TAKEOVER_STANDBY, false, 1}, {TAKEOVER_STANDBY, true, 2}, true},
    {"the switch", {TAKEOVER_SWITCHED, false, 2}, {TAKEOVER_SWITCHED, true, 3}, true},
    {"a concurrent run", {TAKEOVER_SWITCHING, false, 2}, {TAKEOVER_SWITCHED, true, 3}, false},
};

static void a_change_needs_the_current_serial_number(void **state)
{
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(story) / sizeof(story[0]); i++) {
        struct buffer command = {0};
        struct command_result result;
        struct takeover stored;

        command_encode_takeover(&command, &story[i].change);
        fixture_begin(&fixture);
        assert_int_equal(
            command_apply(&fixture.txn, 1, i + 1, buffer_slice(&command), NULL, &result), 0);
        assert_int_equal(takeover_get(&fixture.txn, &stored), STORE_OK);
        if (result.ok != story[i].done || stored.phase != story[i].stored.phase ||
            stored.hidden != story[i].stored.hidden || stored.serial != story[i].stored.serial) {
            fail_msg("%s: done %d, phase %s, hidden %d, serial %llu", story[i].name, result.ok,
                     takeover_phase_name(stored.phase), stored.hidden,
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
    for (enum takeover_phase phase = TAKEOVER_NONE; phase <= TAKEOVER_PHASES; phase++) {
        buffer_clear(&command);
        command_encode_takeover(&command, &(struct takeover){.phase = phase});

        assert_int_equal(command_valid(buffer_slice(&command)),
                         phase != TAKEOVER_NONE && phase != TAKEOVER_PHASES);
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
