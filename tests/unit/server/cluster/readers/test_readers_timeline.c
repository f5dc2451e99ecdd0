/* Tests which replicas DNS omits after failovers and recoveries. The member "a" is the primary, and
 * "b" at 10.0.0.2 and "c" at 10.0.0.3 are replicas. Set SEED to get other histories. */

#include <inttypes.h>

#include "tests/unit/support/unit.h"

#include "kv/util/macros.h"
#include "server/cluster/readers/patroni_index.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/primary_script.h"

enum { ROUNDS = 20, EVENTS = 12, PAGE_BYTES = 8192, MIB = 1 << 20 };

#define PROMOTION "no recovery target specified"
#define RECOVERY "before 2027-01-09 10:00:00.5+00"

static struct run scene;
static struct watch_table *watches;
static struct patroni_index *levels;
static const char *prefix;

/* --- the cluster --- */

static void step(const char *format, ...) __attribute__((format(printf, 1, 2)));
static void step(const char *format, ...)
{
    char text[256];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    run_step(&scene, text);
}

static void put(const char *name, const char *value)
{
    char key[64];

    (void)snprintf(key, sizeof(key), "%s/%s", prefix, name);
    command_encode_kv(&scene.command, COMMAND_KV_SET, slice_from_text(key), slice_from_text(value),
                      0, 0, NULL);
    run_apply(&scene);
}

/* `more` has further members of the JSON object, each after a comma. */
static void report(char member, uint64_t timeline, uint64_t position, const char *more)
{
    const char session[] = {'p', 'g', '-', member, '\0'};
    const struct uuid id = session_id(slice_from_text(session));
    char key[64], value[256];

    (void)snprintf(key, sizeof(key), "%s/members/%c", prefix, member);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://10.0.0.%d:5432/postgres\",\"state\":\"running\","
                   "\"role\":\"%s\",\"xlog_location\":%" PRIu64 ",\"timeline\":%" PRIu64 "%s}",
                   1 + member - 'a', member == 'a' ? "primary" : "replica", position, timeline,
                   more);
    command_encode_lock(&scene.command, slice_from_text(key), slice_from_text(value), 0, &id,
                        LOCK_TRUSTED);
    run_apply(&scene);
}

/* The check of "b" passes with this response. */
static void respond(uint64_t timeline, uint64_t position)
{
    char output[256];

    (void)snprintf(output, sizeof(output),
                   "HTTP GET http://10.0.0.2:8008/replica: 200 OK Output: {\"state\": \"running\", "
                   "\"role\": \"replica\", \"xlog\": {\"received_location\": null, "
                   "\"replayed_location\": %" PRIu64 "}, \"timeline\": %" PRIu64 "}",
                   position, timeline);
    scene.words[1] = (char[]){"b"};
    encode_one_check(&scene, &(struct catalog_check){.id = SLICE_LITERAL("service:pg/b"),
                                                     .status = SLICE_LITERAL("passing"),
                                                     .output = slice_from_text(output),
                                                     .service_id = SLICE_LITERAL("pg/b")});
    run_apply(&scene);
}

/* Does what the Raft leader does once a second. Returns the level that its command needs, or 0. */
static unsigned evaluate(void)
{
    struct patroni_entry *entry = levels->entries[0];
    struct store_txn txn;

    store_read_begin(scene.store, &txn);
    patroni_levels_evaluate(levels, &txn, entry, &(size_t){0});
    assert_int_equal(store_read_end(&txn), 0);
    if (entry->proposal.size == 0) {
        return 0;
    }
    const unsigned level = (uint8_t)entry->proposal.data[0];

    buffer_append_slice(&scene.command, buffer_slice(&entry->proposal));
    buffer_clear(&entry->proposal);
    run_apply(&scene);
    return level;
}

/* `hosts` has the last digits of the replicas' addresses, or "-". */
static void expect(const char *hosts)
{
    step("ask replica %s", hosts);
    step("ask - 1%s", hosts[0] == '-' ? "" : hosts);
}

static int teardown(void **state)
{
    (void)state;
    if (scene.store == NULL) {
        return 0;
    }
    expect_same_in_one_batch(&scene);
    patroni_index_free(levels);
    watch_table_free(watches);
    run_deinit(&scene);
    scene = (struct run){0};
    return 0;
}

/* Starts a cluster on timeline 1. `level` is the script's step that sets the feature level. */
static void start(const char *level, const char *keys)
{
    char leader_key[64];

    (void)teardown(NULL);
    run_init(&scene);
    prefix = keys;
    step("%s", level);
    step("on");
    for (char member = 'a'; member <= 'c'; member++) {
        step("session pg-%c %c", member, member);
        report(member, 1, MIB + 8, "");
        step("reg %c pg/%c %d %s", member, member, 1 + member - 'a',
             member == 'a' ? "primary" : "replica");
    }
    step("lock %s/leader pg-a a", prefix);
    (void)snprintf(leader_key, sizeof(leader_key), "%s/leader", prefix);
    assert_int_equal(watch_table_new(&watches), 0);
    levels = patroni_index_new(scene.store, watches);
    assert_true(patroni_index_insert(levels, slice_from_text(leader_key)));
}

/* --- one report against one history --- */

static void the_evidence_decides_at_once(void **state)
{
    (void)state;
    enum { END = 4 * MIB + 8, PAGE = 4 * MIB + PAGE_BYTES, FAR = 8 * MIB, AHEAD = 9 * MIB + 8 };
#define LINE(timeline, reason) "[" #timeline ",4194312,\"" reason "\"]"
#define PROMOTED "[" LINE(1, PROMOTION) "]"
#define RECOVERED "[" LINE(1, RECOVERY) "]"
    static const struct {
        const char *name, *history;
        uint64_t holder_timeline, timeline, position;
        const char *hosts, *more, *holder_more, *config;
    } rows[] = {
        {"at the end", PROMOTED, 2, 1, END, .hosts = "23"},
        {"before the end", PROMOTED, 2, 1, MIB, .hosts = "23"},
        {"with a part of a record", PROMOTED, 2, 1, PAGE, .hosts = "23"},
        {"with a whole record", PROMOTED, 2, 1, END + 8, .hosts = "3"},
        {"with a replayed page", PROMOTED, 2, 1, PAGE, .hosts = "3",
         .more = ",\"replay_lsn\":4202496"},
        {"with further segments", PROMOTED, 2, 1, FAR, .hosts = "3"},
        {"ahead of the holder's report", PROMOTED, 1, 2, FAR, .hosts = "23"},
        {"without a timeline", RECOVERED, 2, 0, FAR, .hosts = "23"},
        {"before a time", RECOVERED, 2, 1, MIB, .hosts = "3"},
        {"before a transaction", "[" LINE(1, "after transaction 7") "]", 2, 1, MIB, .hosts = "3"},
        {"before a name", "[" LINE(1, "at restore point \\\"x\\\"") "]", 2, 1, MIB, .hosts = "3"},
        {"before a backup's end", "[" LINE(1, "reached consistency") "]", 2, 1, MIB, .hosts = "3"},
        {"before an earlier failover", "[" LINE(1, PROMOTION) "," LINE(2, RECOVERY) "]", 3, 1, MIB,
         .hosts = "3"},
        {"after a recovery", "[" LINE(1, RECOVERY) "," LINE(2, PROMOTION) "]", 3, 2, END,
         .hosts = "23"},
        {"passed over", "[" LINE(1, PROMOTION) "," LINE(3, PROMOTION) "]", 4, 2, MIB, .hosts = "3"},
        {"passed over by the holder", RECOVERED, 3, 2, FAR, .hosts = "3"},
        {"before the history is written", RECOVERED, 3, 2, FAR, .hosts = "23",
         .holder_more = ",\"checkpoint_after_promote\":false"},
        {"with a history that is late", PROMOTED, 3, 2, FAR, .hosts = "23"},
        {"before a shortened history", "[" LINE(3, PROMOTION) "]", 4, 1, MIB, .hosts = "23"},
        {"with the history of another database", RECOVERED, 1, 1, FAR, .hosts = "23"},
        {"without a history", "", 2, 1, FAR, .hosts = "23"},
        {"with a malformed history", "[[1,\"x\"],7", 2, 1, FAR, .hosts = "23"},
        {"beyond the holder", "", 2, 1, AHEAD + 8, .hosts = "3"},
        {"without a limit", RECOVERED, 2, 1, FAR, .hosts = "3",
         .config = "{\"proconsul\":{\"max_replica_lag\":\"off\"}}"},
        {"in a pause", RECOVERED, 2, 1, FAR, .hosts = "3", .config = "{\"pause\":true}"},
        {"in a standby cluster", RECOVERED, 2, 1, FAR, .hosts = "23",
         .config = "{\"standby_cluster\":{\"host\":\"x\"}}"},
        {"beyond a standby leader", "", 2, 1, AHEAD + 8, .hosts = "3",
         .config = "{\"standby_cluster\":{\"host\":\"x\"}}"},
    };

    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        print_message("%s\n", rows[i].name);
        start("upgrade", "service/pg");
        put("config", rows[i].config != NULL ? rows[i].config : "{}");
        report('a', rows[i].holder_timeline, AHEAD,
               rows[i].holder_more != NULL ? rows[i].holder_more : "");
        report('c', rows[i].holder_timeline, AHEAD, "");
        report('b', rows[i].timeline, rows[i].position, rows[i].more != NULL ? rows[i].more : "");
        put("history", rows[i].history);
        expect(rows[i].hosts);
        assert_int_equal(evaluate(), strlen(rows[i].hosts) == 1 ? FEATURE_LEVEL_1_4 : 0);
        expect(rows[i].hosts);
    }
}

/* --- sequences --- */

static void recover(void)
{
    put("history", RECOVERED);
    report('a', 2, 4 * MIB + 64, "");
}

static void not_even_the_last_replica_is_named(void **state)
{
    (void)state;
    start("upgrade", "service/pg");
    recover();
    expect("-");
    step("end pg-a");
    step("ask replica -");
    step("save");
    step("restore");
    step("ask replica -");
}

static void a_replica_without_a_key_is_known_by_its_check(void **state)
{
    (void)state;
    start("upgrade", "service/pg");
    step("end pg-b");
    step("check b pg/b critical");
    recover();
    report('c', 2, 4 * MIB + 64, "");
    respond(1, 8 * MIB);
    expect("3");
    respond(2, 4 * MIB + 64);
    expect("23");
}

static void the_omission_outlasts_its_evidence_until_the_replica_follows(void **state)
{
    (void)state;
    start("upgrade", "service/pg");
    report('b', 1, 8 * MIB, "");
    report('a', 2, 4 * MIB, "");
    assert_int_equal(evaluate(), FEATURE_LEVEL_1_4);
    report('a', 2, 9 * MIB, "");
    step("end pg-b");
    assert_int_equal(evaluate(), 0);
    expect("3");
    step("session pg-b b");
    report('b', 2, 9 * MIB, "");
    assert_int_equal(evaluate(), FEATURE_LEVEL_0_9);
    expect("23");
}

static void a_promoted_replica_gets_the_name_of_the_primary(void **state)
{
    (void)state;
    start("upgrade", "service/pg");
    recover();
    (void)evaluate();
    step("end pg-a");
    step("lock service/pg/leader pg-b b");
    step("member service/pg/members/b pg-b 2 primary");
    step("reg b pg/b 2 primary");
    step("ask primary 2");
}

static void a_citus_group_has_its_own_history(void **state)
{
    (void)state;
    start("upgrade", "service/pg/1");
    report('a', 2, 4 * MIB + 64, "");
    prefix = "service/pg/0";
    put("history", RECOVERED);
    expect("23");
    prefix = "service/pg/1";
    put("history", RECOVERED);
    expect("-");
}

static void only_the_end_of_a_long_history_is_needed(void **state)
{
    (void)state;
    enum { LINES = 1000 };
    struct buffer history = {0};

    start("upgrade", "service/pg");
    for (int line = 1; line <= LINES; line++) {
        buffer_printf(&history, "%c[%d,%d,\"" PROMOTION "\"]", line == 1 ? '[' : ',', line,
                      line * MIB + 8);
    }
    buffer_append(&history, "]", 2);
    put("history", history.data);
    report('a', LINES + 1, 2 * LINES * MIB, "");
    report('b', LINES, LINES * MIB + 16, "");
    report('c', LINES, LINES * MIB + 8, "");
    expect("3");
    buffer_deinit(&history);
}

static void the_previous_level_keeps_its_rule(void **state)
{
    (void)state;
    start("stable", "service/pg");
    command_encode_feature_level(&scene.command, FEATURE_LEVEL_1_3);
    run_apply(&scene);
    recover();
    assert_int_equal(evaluate(), 0);
    expect("23");
    step("upgrade");
    assert_int_equal(evaluate(), FEATURE_LEVEL_1_4);
    expect("-");
}

/* --- random histories --- */

struct model {
    struct buffer history; /* without its closing bracket */
    uint64_t timeline, position, start;
};

static uint64_t some_records(void)
{
    return 16 * (1 + below(MIB));
}

/* Ends the timeline at the model's position. The new primary writes its keys in either order. */
static void begin_timeline(struct model *model, const char *reason, const char *hosts)
{
    buffer_printf(&model->history, "%c[%" PRIu64 ",%" PRIu64 ",\"%s\",\"2027-01-09\",\"a\"]",
                  model->history.size == 0 ? '[' : ',', model->timeline, model->position, reason);
    model->timeline++;
    model->start = model->position;
    if (below(2) == 0) {
        report('a', model->timeline, model->position, ",\"checkpoint_after_promote\":false");
        (void)evaluate();
        if (strcmp(hosts, "23") == 0) {
            expect(hosts);
        }
    }
    buffer_append(&model->history, "]", 2);
    put("history", model->history.data);
    model->history.size -= 2;
    report('a', model->timeline, model->position, "");
    expect(hosts);
    (void)evaluate();
    expect(hosts);
}

/* A replica is anywhere up to the end of the timeline, or in the page of an incomplete record. */
static void fail_over(struct model *model)
{
    const bool loses_wal = below(3) == 0;
    const uint64_t page = model->position + PAGE_BYTES - model->position % PAGE_BYTES;

    report('b', model->timeline, loses_wal ? model->position + some_records() : page, "");
    report('c', model->timeline, model->position - below(model->position - model->start), "");
    begin_timeline(model, PROMOTION, loses_wal ? "3" : "23");
}

/* The replica "b" may be away. Its check then has the output of any earlier time. */
static void recover_randomly(struct model *model)
{
    const bool away = below(2) == 0;

    if (away) {
        respond(model->timeline, model->start + below(model->position - model->start));
        step("end pg-b");
    }
    model->position = model->start + 16 * below((model->position - model->start) / 16);
    begin_timeline(model, RECOVERY, "-");
    if (away) {
        step("session pg-b b");
    }
}

/* All positions are 8 modulo 16, so none is at a page boundary by chance. */
static void a_replica_is_omitted_exactly_while_its_timeline_is_abandoned(void **state)
{
    (void)state;
    seed_from_environment();
    for (int round = 0; round < ROUNDS; round++) {
        struct model model = {.timeline = 1, .position = MIB + 8, .start = MIB + 8};

        start("upgrade", "service/pg");
        for (int event = 0; event < EVENTS; event++) {
            model.position += some_records();
            for (char member = 'a'; member <= 'c'; member++) {
                report(member, model.timeline, model.position, "");
            }
            (void)evaluate();
            expect("23");
            if (below(3) == 0) {
                recover_randomly(&model);
            } else {
                fail_over(&model);
            }
        }
        buffer_deinit(&model.history);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(the_evidence_decides_at_once, teardown),
        cmocka_unit_test_teardown(not_even_the_last_replica_is_named, teardown),
        cmocka_unit_test_teardown(a_replica_without_a_key_is_known_by_its_check, teardown),
        cmocka_unit_test_teardown(the_omission_outlasts_its_evidence_until_the_replica_follows,
                                  teardown),
        cmocka_unit_test_teardown(a_promoted_replica_gets_the_name_of_the_primary, teardown),
        cmocka_unit_test_teardown(a_citus_group_has_its_own_history, teardown),
        cmocka_unit_test_teardown(only_the_end_of_a_long_history_is_needed, teardown),
        cmocka_unit_test_teardown(the_previous_level_keeps_its_rule, teardown),
        cmocka_unit_test_teardown(a_replica_is_omitted_exactly_while_its_timeline_is_abandoned,
                                  teardown),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
