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
    struct store_txn txn;

    store_read_begin(fixture->store, &txn);
    const enum feature_level level = feature_level_get(&txn);

    assert_int_equal(store_read_end(&txn), 0);
    return level;
}

static void the_level_rises_and_never_falls(void **state)
{
    const struct uuid restore = {{9}};
    struct buffer command = {0};
    struct fixture fixture;

    (void)state;
    fixture_open_at(&fixture, FEATURE_LEVEL_0_4);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_4);
    command_encode_feature_level(&command, FEATURE_LEVEL_0_5);
    apply(&fixture, 2, &command);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_5);

    fixture_begin(&fixture);
    feature_level_raise(&fixture.txn, FEATURE_LEVEL_0_4);
    fixture_commit(&fixture);
    command_encode_restore(&command, COMMAND_RESTORE_BEGIN, &restore, SLICE_EMPTY, 0);
    apply(&fixture, 3, &command);
    command_encode_restore(&command, COMMAND_RESTORE_FINISH, &restore, SLICE_EMPTY, 0);
    apply(&fixture, 4, &command);
    assert_int_equal(stored_level(&fixture), FEATURE_LEVEL_0_5);
    fixture_close(&fixture);
}

/* Version 0.9.0 records no index, and must reach the same state. */
static void only_a_rise_to_level_9_or_higher_records_its_index(void **state)
{
    static const struct {
        enum feature_level levels[3]; /* of the entries 1 to 3 */
        uint64_t rise_index;
    } cases[] = {
        {{FEATURE_LEVEL_0_6, FEATURE_LEVEL_0_8, FEATURE_LEVEL_0_9}, 0},
        {{FEATURE_LEVEL_1_0, FEATURE_LEVEL_1_0, FEATURE_LEVEL_1_0}, 0},
        {{FEATURE_LEVEL_0_9, FEATURE_LEVEL_1_0, FEATURE_LEVEL_1_0}, 2},
        {{FEATURE_LEVEL_0_6, FEATURE_LEVEL_1_0, FEATURE_LEVEL_0_9}, 2},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer command = {0};
        struct fixture fixture;
        struct store_txn txn;

        fixture_open_at(&fixture, FEATURE_LEVEL_0_4);
        for (uint64_t index = 1; index <= 3; index++) {
            command_encode_feature_level(&command, cases[i].levels[index - 1]);
            apply(&fixture, index, &command);
        }
        store_read_begin(fixture.store, &txn);
        const uint64_t rise_index = feature_level_rise_get(&txn);

        assert_int_equal(store_read_end(&txn), 0);
        assert_int_equal(rise_index, cases[i].rise_index);
        fixture_close(&fixture);
    }
}

static void the_version_of_a_command_gives_the_level_that_it_needs(void **state)
{
    static const struct {
        uint8_t version;
        enum feature_level level; /* 0 if the command is invalid */
    } cases[] = {{0, 0},
                 {COMMAND_VERSION, FEATURE_LEVEL_0_4},
                 {2, 0},
                 {3, 0},
                 {4, 0},
                 {FEATURE_LEVEL_0_5, FEATURE_LEVEL_0_5},
                 {FEATURE_LEVEL_MAX + 1, 0}};

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer command = {0}, journaled = {0};

        command_encode_leader_start(&command);
        command.data[0] = (char)cases[i].version;
        command_encode_journaled(&journaled, &(struct journal_entry){0}, buffer_slice(&command));
        assert_int_equal(command_valid(buffer_slice(&command)), cases[i].level != 0);
        if (cases[i].level != 0) {
            assert_int_equal(command_feature_level(buffer_slice(&command)), cases[i].level);
            assert_int_equal(command_feature_level(buffer_slice(&journaled)), cases[i].level);
        }
        buffer_deinit(&command);
        buffer_deinit(&journaled);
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
                         level >= FEATURE_LEVEL_0_5 && level <= FEATURE_LEVEL_MAX);
    }
    buffer_deinit(&command);
}

/* Returns whether the command needs the old rules, and frees it. */
static bool needs_old_rules(struct fixture *fixture, struct buffer *command)
{
    struct buffer journaled = {0};
    struct store_txn txn;

    command_encode_journaled(&journaled, &(struct journal_entry){0}, buffer_slice(command));
    store_read_begin(fixture->store, &txn);
    const bool plain = command_needs_old_rules(&txn, buffer_slice(command));
    const bool wrapped = command_needs_old_rules(&txn, buffer_slice(&journaled));

    assert_int_equal(store_read_end(&txn), 0);
    buffer_deinit(&journaled);
    buffer_deinit(command);
    assert_int_equal(plain, wrapped);
    return plain;
}

static void encode_put(struct buffer *out, struct slice value)
{
    command_encode_kv(out, COMMAND_KV_SET, SLICE_LITERAL("k"), value, 0, 0, NULL);
}

static void encode_service(struct buffer *out, int number)
{
    char name[16];

    (void)snprintf(name, sizeof(name), "s%d", number);
    command_encode_register(
        out, &(struct catalog_registration){
                 .node = {.name = SLICE_LITERAL("n"), .address = SLICE_LITERAL("10.0.0.1")},
                 .has_service = true,
                 .service = {.id = slice_from_text(name), .name = slice_from_text(name)}});
}

static void encode_session(struct buffer *out)
{
    command_encode_session_create(
        out,
        &(struct session){.id = {{1}}, .node = SLICE_LITERAL("n"), .behavior = SESSION_DELETE});
}

static void a_log_without_a_level_may_only_found_the_cluster(void **state)
{
    struct buffer command = {0};
    struct fixture fixture;

    (void)state;
    fixture_open_at(&fixture, FEATURE_LEVEL_0_4);
    command_encode_leader_start(&command);
    assert_false(needs_old_rules(&fixture, &command));
    command_encode_feature_level(&command, FEATURE_LEVEL_0_5);
    assert_false(needs_old_rules(&fixture, &command));
    encode_put(&command, SLICE_EMPTY);
    assert_true(needs_old_rules(&fixture, &command));

    /* This is the state in a snapshot of an old site. */
    encode_service(&command, 0);
    apply(&fixture, 1, &command);
    command_encode_feature_level(&command, FEATURE_LEVEL_0_5);
    assert_true(needs_old_rules(&fixture, &command));
    fixture_close(&fixture);
}

/* Version 0.7.0 founds a site at level 5 if one of the servers has not reported its version yet. */
static void level_5_is_replayed_until_its_rules_could_differ(void **state)
{
    enum { LIMIT_BYTES = 64 * 1024 };
    enum { SESSION, SERVICES, SIZE, REASONS };
    static const char large[LIMIT_BYTES / 2];

    (void)state;
    for (int reason = 0; reason < REASONS; reason++) {
        struct buffer command = {0};
        struct fixture fixture;
        uint64_t index = 0;

        fixture_open_at(&fixture, FEATURE_LEVEL_0_4);
        command_encode_state_limit(&command, FEATURE_LEVEL_0_5, LIMIT_BYTES);
        apply(&fixture, ++index, &command);
        encode_service(&command, 0);
        apply(&fixture, ++index, &command);
        encode_put(&command, SLICE_EMPTY);
        assert_false(needs_old_rules(&fixture, &command));
        encode_session(&command);
        assert_true(needs_old_rules(&fixture, &command));
        command_encode_restore(&command, COMMAND_RESTORE_BEGIN, &(struct uuid){{9}}, SLICE_EMPTY,
                               0);
        assert_true(needs_old_rules(&fixture, &command));

        if (reason == SESSION) {
            encode_session(&command);
            apply(&fixture, ++index, &command);
        }
        for (int i = 1; reason == SERVICES && i < PRIMARY_SERVICE_TIES_MAX; i++) {
            encode_service(&command, i);
            apply(&fixture, ++index, &command);
        }
        if (reason == SIZE) {
            encode_put(&command, slice_from(large, sizeof(large)));
            apply(&fixture, ++index, &command);
        }
        encode_put(&command, SLICE_EMPTY);
        assert_true(needs_old_rules(&fixture, &command));

        command_encode_feature_level(&command, FEATURE_LEVEL_REPLAY_MIN);
        apply(&fixture, ++index, &command);
        encode_session(&command);
        assert_false(needs_old_rules(&fixture, &command));
        fixture_close(&fixture);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_level_rises_and_never_falls),
        cmocka_unit_test(only_a_rise_to_level_9_or_higher_records_its_index),
        cmocka_unit_test(the_version_of_a_command_gives_the_level_that_it_needs),
        cmocka_unit_test(a_command_for_an_unsupported_level_is_invalid),
        cmocka_unit_test(a_log_without_a_level_may_only_found_the_cluster),
        cmocka_unit_test(level_5_is_replayed_until_its_rules_could_differ),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
