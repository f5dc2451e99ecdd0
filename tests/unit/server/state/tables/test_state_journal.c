/* Tests the size and age limits of the journal, which an end-to-end test would take too long to
 * reach. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "server/state/tables/feature_level.h"
#include "session/session.h"
#include "tests/unit/support/unit.h"

#define NOW_MS UINT64_C(1800000000000)
#define DAY_MS (UINT64_C(24) * 3600 * 1000)

/* Appends an entry with `bytes` bytes of text. */
static void add(struct fixture *fixture, uint64_t time_ms, size_t bytes)
{
    static const char filler[JOURNAL_TEXT_BYTES_MAX];
    struct journal_entry entry = {.kind = JOURNAL_LOCK_LOST, .time_ms = time_ms};

    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        entry.text[field] = journal_cut(slice_from(filler, bytes));
        bytes -= entry.text[field].size;
    }
    journal_append(&fixture->txn, &entry);
}

static uint64_t count(struct fixture *fixture)
{
    return store_table_count(&fixture->txn, STORE_JOURNAL);
}

static void the_pages_stay_within_the_bound_whatever_the_sizes(void **state)
{
    static const size_t sizes[] = {150, 480, 700, 1000, 1340, 2010, 3800};
    struct store_usage usage;
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        fixture_begin(&fixture);
        for (size_t written = 0; written < JOURNAL_BYTES_MAX; written += sizes[i]) {
            add(&fixture, NOW_MS, sizes[i]);
        }
        fixture_commit(&fixture);
        store_usage(fixture.store, &usage);
        assert_in_range(usage.used_bytes, JOURNAL_BYTES_MAX / 5, JOURNAL_BYTES_MAX);
    }
    fixture_close(&fixture);
}

static void old_entries_expire_but_a_clock_jump_removes_few(void **state)
{
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (uint64_t day = 0; day < 100; day++) {
        add(&fixture, NOW_MS + day * DAY_MS, 10);
    }
    assert_int_equal(count(&fixture), JOURNAL_DAYS_MAX + 1);
    add(&fixture, UINT64_MAX, 10);
    add(&fixture, NOW_MS, 10);
    assert_int_equal(count(&fixture), JOURNAL_DAYS_MAX + 1);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* Appends entries of this kind until more than `bytes` of the journal's limit are used. */
static void flood(struct fixture *fixture, enum journal_kind kind, const char *key, size_t bytes)
{
    static const char filler[JOURNAL_TEXT_BYTES_MAX];
    struct journal_entry entry = {
        .kind = kind, .time_ms = NOW_MS, .text[JOURNAL_KEY] = slice_from_text(key)};

    for (int field = JOURNAL_STATUS; field < JOURNAL_FIELDS; field++) {
        entry.text[field] = slice_from(filler, sizeof(filler));
    }
    /* A large record counts four times. */
    for (size_t written = 0; written <= bytes; written += 4 * 8 * sizeof(filler)) {
        journal_append(&fixture->txn, &entry);
    }
}

static size_t count_kind(struct fixture *fixture, enum journal_kind kind, const char *key)
{
    struct journal_entry entry;
    struct journal_scan scan;
    size_t found = 0;

    journal_scan_begin(&scan, &fixture->txn, 0, 0);
    while (journal_scan_next(&scan, &entry)) {
        found += entry.kind == kind && slice_equal(entry.text[JOURNAL_KEY], slice_from_text(key));
    }
    journal_scan_end(&scan);
    return found;
}

/* Begins a transaction in which the cluster "pg" has had a failover after a host's failure. */
static void begin_failover(struct fixture *fixture, enum feature_level level)
{
    struct command_result result;
    struct buffer command = {0};

    fixture_open_at(fixture, level);
    fixture_begin(fixture);
    command_encode_kv(&command, COMMAND_KV_SET, SLICE_LITERAL("pg/initialize"), SLICE_EMPTY, 0, 0,
                      NULL);
    assert_int_equal(command_apply(&fixture->txn, 1, 1, buffer_slice(&command), NULL, &result), 0);
    buffer_deinit(&command);
    flood(fixture, JOURNAL_MEMBER_FAILED, "", 0);
    flood(fixture, JOURNAL_LOCK_LOST, "pg/leader", 0);
}

/* Flapping checks of other services once erased the failover of the night before. */
static void no_entry_displaces_one_of_a_higher_rank(void **state)
{
    const size_t all_bytes = JOURNAL_BYTES_MAX + 2 * JOURNAL_TIER_BYTES_MAX;
    struct store_usage usage;
    struct fixture fixture;

    (void)state;
    begin_failover(&fixture, FEATURE_LEVEL_0_8);
    flood(&fixture, JOURNAL_CHECK_CHANGED, "", all_bytes);
    flood(&fixture, JOURNAL_LOCK_LOST, "web/leader", all_bytes);
    assert_int_equal(count_kind(&fixture, JOURNAL_CHECK_CHANGED, ""), 0);
    assert_int_equal(count_kind(&fixture, JOURNAL_MEMBER_FAILED, ""), 1);
    flood(&fixture, JOURNAL_MEMBER_ALIVE, "", all_bytes);
    assert_int_equal(count_kind(&fixture, JOURNAL_MEMBER_FAILED, ""), 0);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_LOST, "pg/leader"), 1);
    flood(&fixture, JOURNAL_LOCK_ACQUIRED, "pg/leader", all_bytes);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_LOST, "pg/leader"), 0);
    fixture_commit(&fixture);
    store_usage(fixture.store, &usage);
    assert_in_range(usage.used_bytes, all_bytes / 5, all_bytes);
    fixture_close(&fixture);
}

/* A log can begin at level 6, and must give the same state as in every earlier version. */
static void entries_have_no_rank_below_level_7(void **state)
{
    struct fixture fixture;

    (void)state;
    begin_failover(&fixture, FEATURE_LEVEL_0_6);
    flood(&fixture, JOURNAL_CHECK_CHANGED, "", JOURNAL_BYTES_MAX);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_LOST, "pg/leader"), 0);
    assert_int_equal(journal_thinned_ms(&fixture.txn, JOURNAL_RANK_ROUTINE), 0);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* Regression test: IDs stay ahead after such an entry, and every explanation then claimed that the
 * journal lacked its period. */
static void an_entry_from_the_future_does_not_move_the_thinned_period(void **state)
{
    struct fixture fixture;

    (void)state;
    begin_failover(&fixture, FEATURE_LEVEL_0_8);
    add(&fixture, NOW_MS + 10 * DAY_MS, 10);
    flood(&fixture, JOURNAL_CHECK_CHANGED, "", 2 * JOURNAL_BYTES_MAX);
    assert_int_equal(journal_thinned_ms(&fixture.txn, JOURNAL_RANK_ROUTINE), NOW_MS);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* Applies and clears `command`. */
static void apply_now(struct fixture *fixture, struct buffer *command)
{
    struct buffer journaled = {0};
    struct command_result result;

    command_encode_journaled(&journaled, &(struct journal_entry){.time_ms = NOW_MS},
                             buffer_slice(command));
    assert_int_equal(command_apply(&fixture->txn, 1, 2, buffer_slice(&journaled), NULL, &result),
                     0);
    buffer_deinit(&journaled);
    buffer_deinit(command);
}

static void entries_from_the_future_do_not_hide_a_repeated_refusal_from_level_9_on(void **state)
{
    (void)state;
    for (enum feature_level level = FEATURE_LEVEL_0_9; level <= FEATURE_LEVEL_1_0; level++) {
        struct buffer command = {0};
        struct fixture fixture;

        begin_failover(&fixture, level);
        for (int i = 0; i < 300; i++) {
            add(&fixture, NOW_MS + DAY_MS, 10);
        }
        command_encode_register(&command, &(struct catalog_registration){
                                              .node = {.name = text("n"), .address = text("1")}});
        apply_now(&fixture, &command);
        for (uint8_t id = 1; id <= 2; id++) {
            const struct session session = {.id = {{id}}, .node = text("n")};

            command_encode_session_create(&command, &session);
            apply_now(&fixture, &command);
            for (int i = 0; i < 3; i++) {
                command_encode_kv(&command, COMMAND_KV_LOCK, text("k"), SLICE_EMPTY, 0, 0,
                                  &session.id);
                apply_now(&fixture, &command);
            }
        }
        assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_REFUSED, "k"),
                         level == FEATURE_LEVEL_1_0 ? 1 : 3);
        fixture_commit(&fixture);
        fixture_close(&fixture);
    }
}

static void a_restore_adds_old_incidents_to_a_full_journal(void **state)
{
    static const char *const keys[] = {"pg/leader", "web/leader"};
    struct fixture fixture;

    (void)state;
    begin_failover(&fixture, FEATURE_LEVEL_0_8);
    flood(&fixture, JOURNAL_CHECK_CHANGED, "", 2 * JOURNAL_BYTES_MAX);
    for (size_t i = 0; i < 2; i++) {
        const struct journal_entry old = {.kind = JOURNAL_LOCK_RELEASED,
                                          .time_ms = NOW_MS - DAY_MS,
                                          .text[JOURNAL_KEY] = slice_from_text(keys[i])};
        struct buffer record = {0};
        uint64_t bytes;
        const struct slice key = journal_key_behind(0, old.time_ms + i, &bytes);

        journal_encode(&record, &old);
        journal_merge(&fixture.txn, 2, key, buffer_slice(&record));
        buffer_deinit(&record);
    }
    flood(&fixture, JOURNAL_CHECK_CHANGED, "", JOURNAL_BYTES_MAX);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_RELEASED, "pg/leader"), 1);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_RELEASED, "web/leader"), 0);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* Returns true if a token sees the entry, when it may read everything except `denied`. */
static bool is_seen_without(enum caller_resource denied, struct journal_entry entry)
{
    struct buffer encoded = {0};

    permissions_put_head(&encoded, SLICE_LITERAL("accessor"), 0, true);
    permissions_put_rule(&encoded, denied, SLICE_EMPTY, true, ACCESS_DENY);
    struct permissions *permissions = permissions_new(buffer_slice(&encoded));

    assert_non_null(permissions);
    const bool seen = journal_redact(&(struct caller){.permissions = permissions}, &entry);

    free(permissions);
    buffer_deinit(&encoded);
    return seen;
}

static void entries_about_commits_need_access_to_the_key_and_the_session(void **state)
{
    struct journal_entry entry = {.text = {[JOURNAL_KEY] = SLICE_LITERAL("service/shop/leader"),
                                           [JOURNAL_NODE] = SLICE_LITERAL("db-1"),
                                           [JOURNAL_STATUS] = SLICE_LITERAL("strict-mode")}};

    (void)state;
    for (entry.kind = JOURNAL_COMMITS_BLOCKED; entry.kind <= JOURNAL_COMMITS_UNBLOCKED;
         entry.kind++) {
        assert_true(is_seen_without(RESOURCE_SERVICE, entry));
        assert_false(is_seen_without(RESOURCE_KEY, entry));
        assert_false(is_seen_without(RESOURCE_SESSION, entry));
    }
}

static void a_journaled_command_is_not_nested_and_gets_the_leaders_time(void **state)
{
    struct journal_entry entry = {.kind = JOURNAL_LEADER_ELECTED};
    struct buffer once = {0}, twice = {0};
    struct command_result result;
    struct journal_scan scan;
    struct fixture fixture;

    (void)state;
    command_encode_journaled(&once, &entry, SLICE_EMPTY);
    command_encode_journaled(&twice, &entry, buffer_slice(&once));
    assert_false(command_valid(buffer_slice(&twice)));
    command_stamp_wall(once.data, NOW_MS);
    fixture_open(&fixture);
    fixture_begin(&fixture);
    assert_int_equal(command_apply(&fixture.txn, 1, 7, buffer_slice(&once), NULL, &result), 0);
    journal_scan_begin(&scan, &fixture.txn, 0, NOW_MS);
    assert_true(journal_scan_next(&scan, &entry));
    assert_true(entry.index == 7 && entry.time_ms == NOW_MS);
    journal_scan_end(&scan);
    fixture_commit(&fixture);
    fixture_close(&fixture);
    buffer_deinit(&once);
    buffer_deinit(&twice);
}

/* Servers of the previous release must store the same bytes. */
static void a_switchover_that_is_not_due_keeps_its_encoding(void **state)
{
    const struct journal_entry origin = {.cause = JOURNAL_NOT_DUE};
    const uint64_t id = 0;
    struct journal_entry entry = {.kind = JOURNAL_LOCK_LOST, .cause = JOURNAL_SWITCHOVER}, read;
    struct buffer bytes = {0}, expected = {0};

    (void)state;
    journal_encode(&bytes, &origin);
    journal_encode(&expected, &(struct journal_entry){.since_ms = 1});
    assert_true(slice_equal(buffer_slice(&bytes), buffer_slice(&expected)));
    assert_true(journal_decode(buffer_slice(&bytes), &read));
    assert_true(read.cause == JOURNAL_NOT_DUE && read.since_ms == 0);

    buffer_clear(&bytes);
    buffer_clear(&expected);
    journal_encode_effect(&bytes, &entry, &origin);
    entry.since_ms = 1;
    journal_encode(&expected, &entry);
    assert_true(slice_equal(buffer_slice(&bytes), buffer_slice(&expected)));
    assert_true(journal_record_decode(slice_from((const char *)&id, sizeof(id)),
                                      buffer_slice(&bytes), &read));
    assert_true(read.cause == JOURNAL_STEPPED_DOWN && read.since_ms == 0);
    buffer_deinit(&bytes);
    buffer_deinit(&expected);
}

/* --- entries of later releases --- */

#define LATER_KIND ((enum journal_kind)200)
#define LATER_FIELDS SLICE_LITERAL("\100\3one\101\3two")

static void later_entries_are_restored_unchanged_and_never_shown(void **state)
{
    struct journal_entry entry = {
        .kind = LATER_KIND, .index = 2, .time_ms = NOW_MS, .later_fields = LATER_FIELDS};
    struct buffer record = {0};
    struct fixture fixture;
    struct slice stored;
    uint64_t bytes;
    const struct slice key = journal_key_behind(0, NOW_MS, &bytes);

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    journal_encode(&record, &entry);
    assert_true(journal_record_valid(key, buffer_slice(&record)));
    journal_merge(&fixture.txn, 2, key, buffer_slice(&record));
    assert_true(store_find(&fixture.txn, STORE_JOURNAL, key, &stored));
    assert_true(slice_equal(stored, buffer_slice(&record)));
    assert_int_equal(count_kind(&fixture, LATER_KIND, ""), 0);
    assert_false(journal_redact(&(struct caller){.unrestricted = true}, &entry));
    assert_false(journal_find(&fixture.txn, NOW_MS * 1000, &entry));
    fixture_commit(&fixture);
    fixture_close(&fixture);
    buffer_deinit(&record);
}

static void later_entries_are_dropped_like_routine_ones(void **state)
{
    struct fixture fixture;

    (void)state;
    begin_failover(&fixture, FEATURE_LEVEL_1_0);
    flood(&fixture, LATER_KIND, "", JOURNAL_BYTES_MAX);
    const uint64_t full = count(&fixture);

    flood(&fixture, LATER_KIND, "", JOURNAL_BYTES_MAX / 4);
    assert_int_equal(count(&fixture), full);
    assert_int_equal(count_kind(&fixture, JOURNAL_LOCK_LOST, "pg/leader"), 1);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* A restore must not give any of these to a site at level 8. */
static void only_well_formed_later_fields_are_accepted_from_level_9_on(void **state)
{
    const struct {
        const char *name;
        struct journal_entry entry;
        bool valid;
    } cases[] = {
        {"a kind", {.kind = LATER_KIND}, true},
        {"fields", {.kind = JOURNAL_LOCK_LOST, .later_fields = LATER_FIELDS}, true},
        {"a cause", {.kind = JOURNAL_LOCK_LOST, .cause = JOURNAL_CAUSES}, false},
        {"a truncated field", {.later_fields = SLICE_LITERAL("\100\3on")}, false},
        {"an empty field", {.later_fields = SLICE_LITERAL("\100\0")}, false},
        {"a repeated field", {.later_fields = SLICE_LITERAL("\100\1a\100\1b")}, false},
        {"a known field out of order", {.later_fields = SLICE_LITERAL("\2\1a\1\1b")}, false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer record = {0};
        struct journal_entry read;

        journal_encode(&record, &cases[i].entry);
        if (journal_decode(buffer_slice(&record), &read) != cases[i].valid ||
            (cases[i].valid && journal_record_level(buffer_slice(&record)) != FEATURE_LEVEL_1_0)) {
            fail_msg("%s", cases[i].name);
        }
        buffer_deinit(&record);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_pages_stay_within_the_bound_whatever_the_sizes),
        cmocka_unit_test(old_entries_expire_but_a_clock_jump_removes_few),
        cmocka_unit_test(no_entry_displaces_one_of_a_higher_rank),
        cmocka_unit_test(entries_have_no_rank_below_level_7),
        cmocka_unit_test(an_entry_from_the_future_does_not_move_the_thinned_period),
        cmocka_unit_test(entries_from_the_future_do_not_hide_a_repeated_refusal_from_level_9_on),
        cmocka_unit_test(a_restore_adds_old_incidents_to_a_full_journal),
        cmocka_unit_test(entries_about_commits_need_access_to_the_key_and_the_session),
        cmocka_unit_test(a_journaled_command_is_not_nested_and_gets_the_leaders_time),
        cmocka_unit_test(a_switchover_that_is_not_due_keeps_its_encoding),
        cmocka_unit_test(later_entries_are_restored_unchanged_and_never_shown),
        cmocka_unit_test(later_entries_are_dropped_like_routine_ones),
        cmocka_unit_test(only_well_formed_later_fields_are_accepted_from_level_9_on),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
