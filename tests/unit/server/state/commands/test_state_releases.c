/* Tests that the logs of each release in tests/stability/fixtures give the same results and the
 * same state as with that release. Otherwise the servers of a site would diverge during an
 * upgrade. */

#include <glob.h>
#include <inttypes.h>
#include <limits.h>
#include <string.h>

#include "tests/stability/fixtures/replay.h"
#include "tests/unit/support/unit.h"

/* The command types that no release has yet, each surrounded by spaces. */
static const char unreleased_types[] = " COMMAND_SEQUENCED COMMAND_HISTORY_ERASE ";

/* The types of the replayed commands that have changed the state. */
static bool effective[UINT8_MAX + 1];

static void read_fixture(const char *directory, const char *name, struct buffer *out)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s%s", directory, name);
    if (!replay_read_file(path, out)) {
        fail_msg("cannot read %s; restore it from git", path);
    }
}

static void note_effect(const struct command *command)
{
    effective[command->type] = true;
    effective[COMMAND_JOURNALED] |= command->journaled;
    effective[COMMAND_GUARDED] |= command->guard.size > 0;
    effective[COMMAND_SEQUENCED] |= command->sequenced;
}

static void compare_outcomes(const char *directory, struct replay *replay, struct reader *outcomes)
{
    while (replay_next(replay)) {
        if (replay->outcome != reader_u16(outcomes)) {
            fail_msg("%s: at level %d, entry %" PRIu64 " (command type %d) of a log from %.*s has "
                     "another outcome than with that release. Keep the old encoding and rules "
                     "below a new feature level; see docs/internals/feature-level.md",
                     directory, replay->level, replay->index, replay->command.type,
                     (int)replay->source.size, replay->source.data);
        }
        if (replay->changed_state && replay->level >= FEATURE_LEVEL_STORED_MIN) {
            note_effect(&replay->command);
        }
    }
}

static void replay_release(const char *directory)
{
    struct buffer logs = {0}, recorded = {0};

    read_fixture(directory, "logs.gz", &logs);
    read_fixture(directory, "outcomes.gz", &recorded);
    struct reader outcomes = reader_from(buffer_slice(&recorded));
    const enum feature_level lowest = reader_u8(&outcomes);
    const enum feature_level highest = reader_u8(&outcomes);

    if (lowest < FEATURE_LEVEL_REPLAY_MIN) {
        fail_msg("%s: a log can have level %d, so FEATURE_LEVEL_REPLAY_MIN must not be higher",
                 directory, lowest);
    }
    for (enum feature_level level = lowest; level <= highest; level++) {
        struct replay replay;

        replay_open(&replay, buffer_slice(&logs), level, highest);
        compare_outcomes(directory, &replay, &outcomes);
        replay_close(&replay);
    }
    assert_true(reader_done(&outcomes));
    buffer_deinit(&logs);
    buffer_deinit(&recorded);
}

static void every_type_of_command_has_the_outcomes_that_it_had_in_each_release(void **state)
{
    glob_t releases;

    (void)state;
    assert_int_equal(glob(RELEASE_FIXTURES "/[0-9]*/", 0, NULL, &releases), 0);
    for (size_t i = 0; i < releases.gl_pathc; i++) {
        replay_release(releases.gl_pathv[i]);
    }
    globfree(&releases);

#define ENUMERATOR(type)                                                                           \
    if (!effective[type] && strstr(unreleased_types, " " #type " ") == NULL) {                     \
        fail_msg("no log has a " #type " that changes the state. Add a new type to "               \
                 "unreleased_types until its release; see tests/stability/fixtures/README.md");    \
    }
#include "command_type.inc"
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_type_of_command_has_the_outcomes_that_it_had_in_each_release),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
