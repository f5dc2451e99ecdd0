/* Tests which clusters the history remembers, and what wrong times in the journal do to it. */

#include "tests/unit/support/state_fixture.h"

#include "kv/kv.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain.h"
#include "server/diagnostics/explain/history.h"
#include "server/state/tables/journal.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/unit.h"

static const struct {
    const char *leader_key;
    uint64_t lost_minutes_ago;
    bool remembered;
} clusters[] = {
    {"service/shop/leader", 600, true}, /* It is down, but has its configuration. */
    {"service/sho/leader", 16, false},
    {"service/recent/leader", 5, true},
};

/* Regression test: each removed cluster kept its record, until they displaced those of others. */
static void a_removed_cluster_is_forgotten(void **state)
{
    struct history history = {0};
    struct store *store;
    struct store_txn txn;
    struct errmsg err;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){0}, &store, &err), STORE_OK);
    store_write_begin(store, &txn);
    kv_set(&txn, 1, SLICE_LITERAL("service/shop/config"), SLICE_EMPTY, 0);
    for (size_t i = 0; i < ARRAY_COUNT(clusters); i++) {
        const struct journal_entry entry = {
            .kind = JOURNAL_LOCK_LOST,
            .time_ms = wall_now_ms() - clusters[i].lost_minutes_ago * 60 * 1000,
            .text[JOURNAL_KEY] = slice_from_text(clusters[i].leader_key)};

        journal_append(&txn, &entry);
    }
    assert_int_equal(store_write_commit(&txn), STORE_OK);
    store_changes_free(&txn);

    assert_int_equal(history_update(&history, store), 0);
    for (size_t i = 0; i < ARRAY_COUNT(clusters); i++) {
        const json_t *record = history_find(&history, slice_from_text(clusters[i].leader_key));

        if ((record != NULL) != clusters[i].remembered) {
            fail_msg("%s", clusters[i].leader_key);
        }
    }
    history_deinit(&history);
    store_close(store);
}

#define LEADER_KEY "service/shop/leader"
#define HOUR_MS (INT64_C(3600) * 1000)
#define YEAR_MS (365 * 24 * HOUR_MS)

/* Appends an entry about the member `node` of the cluster "shop". */
static void append(struct fixture *fixture, enum journal_kind kind, const char *node,
                   const char *status, int64_t time_ms)
{
    struct journal_entry entry = {
        .kind = kind,
        .index = 1,
        .time_ms = (uint64_t)time_ms,
        .text = {[JOURNAL_NODE] = text(node), [JOURNAL_STATUS] = text(status)}};
    char name[32];

    (void)snprintf(name, sizeof(name), "shop-%s", node);
    if (kind == JOURNAL_LOCK_ACQUIRED || kind == JOURNAL_LOCK_LOST) {
        entry.text[JOURNAL_KEY] = text(LEADER_KEY);
        entry.text[JOURNAL_SESSION] = entry.text[JOURNAL_SESSION_NAME] = text(name);
        entry.text[JOURNAL_TTL] = text("10s");
    } else if (kind == JOURNAL_CHECK_CHANGED) {
        entry.text[JOURNAL_SERVICE] = entry.text[JOURNAL_CHECK] = text("shop");
    } else if (kind == JOURNAL_LEADER_ELECTED) {
        entry.since_ms = entry.time_ms - 60 * 1000;
    }
    if (kind == JOURNAL_LOCK_LOST) {
        entry.cause = JOURNAL_TTL_EXPIRED;
        entry.since_ms = entry.time_ms - 20 * 1000;
    }
    journal_append(&fixture->txn, &entry);
}

static const struct {
    enum journal_kind kind;
    const char *node, *status;
    int64_t at_s;
} failover[] = {
    {JOURNAL_LOCK_ACQUIRED, "a", "", -7200}, {JOURNAL_CHECK_CHANGED, "a", "passing", -7000},
    {JOURNAL_MEMBER_FAILED, "a", "", 7},     {JOURNAL_LOCK_LOST, "a", "", 20},
    {JOURNAL_LOCK_ACQUIRED, "b", "", 21},    {JOURNAL_CHECK_CHANGED, "b", "passing", 24},
};

struct wrong_entry {
    size_t before; /* the step of `failover` that follows it */
    enum journal_kind kind;
    const char *node;
    int64_t error_ms;
};

/* Opens a store with the journal of a failover that began at `start_ms`. `wrong` may be NULL. */
static void open_failover(struct fixture *fixture, int64_t start_ms,
                          const struct wrong_entry *wrong)
{
    fixture_open(fixture);
    fixture_begin(fixture);
    kv_set(&fixture->txn, 1, text("service/shop/config"), SLICE_EMPTY, 0);
    for (size_t i = 0; i < ARRAY_COUNT(failover); i++) {
        const int64_t time_ms = start_ms + failover[i].at_s * 1000;

        if (wrong != NULL && wrong->before == i) {
            append(fixture, wrong->kind, wrong->node, "critical", time_ms + wrong->error_ms);
        }
        append(fixture, failover[i].kind, failover[i].node, failover[i].status, time_ms);
    }
    fixture_commit(fixture);
}

/* Closes the store, and returns its owned LastChange, which must also be the last outage. */
static json_t *take_last_change(struct fixture *fixture)
{
    struct history history = {0};

    assert_int_equal(history_update(&history, fixture->store), 0);
    const json_t *record = history_find(&history, text(LEADER_KEY));
    json_t *change = json_incref(json_object_get(record, "LastChange"));

    assert_null(history_last_outage(&history, record));
    history_deinit(&history);
    fixture_close(fixture);
    return change;
}

static json_t *last_change(int64_t start_ms, const struct wrong_entry *wrong)
{
    struct fixture fixture;

    open_failover(&fixture, start_ms, wrong);
    return take_last_change(&fixture);
}

/* The leader's clock jumps `at_ms` after the beginning of that failover. */
static json_t *last_change_with_jump(int64_t start_ms, int64_t at_ms, int64_t jump_ms)
{
    const struct journal_entry jump = {.kind = JOURNAL_CLOCK_JUMPED,
                                       .index = 1,
                                       .time_ms = (uint64_t)(start_ms + at_ms + jump_ms),
                                       .since_ms = (uint64_t)(start_ms + at_ms)};
    struct fixture fixture;
    int64_t offset_ms = 0;

    fixture_open(&fixture);
    fixture_begin(&fixture);
    kv_set(&fixture.txn, 1, text("service/shop/config"), SLICE_EMPTY, 0);
    for (size_t i = 0; i <= ARRAY_COUNT(failover); i++) {
        const bool ended = i == ARRAY_COUNT(failover);

        if (offset_ms == 0 && (ended || failover[i].at_s * 1000 > at_ms)) {
            journal_append(&fixture.txn, &jump);
            offset_ms = jump_ms;
        }
        if (!ended) {
            append(&fixture, failover[i].kind, failover[i].node, failover[i].status,
                   start_ms + failover[i].at_s * 1000 + offset_ms);
        }
    }
    fixture_commit(&fixture);
    return take_last_change(&fixture);
}

static void a_jump_of_the_clock_gives_the_right_length_or_none(void **state)
{
    static const int64_t jumps_ms[] = {-HOUR_MS, -40000, -5000, 5000, 40000, HOUR_MS};
    const int64_t start_ms = (int64_t)wall_now_ms() - 24 * HOUR_MS;

    (void)state;
    for (unsigned number = 1; number <= 200; number++) {
        unsigned random = number;
        const int64_t at_ms =
            rand_r(&random) % (number % 2 == 0 ? 30000 : 600000) - (number % 2 == 0 ? 0 : 300000);
        json_t *change = last_change_with_jump(
            start_ms, at_ms, jumps_ms[(size_t)rand_r(&random) % ARRAY_COUNT(jumps_ms)]);
        const json_t *most = json_object_get(change, "MaxSeconds");
        const bool is_far = at_ms < -60000 || at_ms > 150000;

        assert_string_equal(json_get_text(change, "Kind"), "failover");
        if (most != NULL ? json_number_value(most) != 24
                         : is_far || json_number_value(json_object_get(change, "MinSeconds")) > 0) {
            fail_msg("seed %u: %s", number, json_dumps(change, 0));
        }
        json_decref(change);
    }
}

/* Regression test: one entry from the future hid all later failovers. */
static void a_wrong_time_does_not_change_the_description_of_a_failover(void **state)
{
    /* The time of the second error has come by now. */
    static const int64_t errors_ms[] = {YEAR_MS, 3 * HOUR_MS, -YEAR_MS};
    const int64_t start_ms = (int64_t)wall_now_ms() - 24 * HOUR_MS;
    json_t *expected = last_change(start_ms, NULL);

    (void)state;
    assert_string_equal(json_get_text(expected, "Kind"), "failover");
    assert_non_null(json_object_get(expected, "Published"));
    for (size_t i = 0; i < ARRAY_COUNT(errors_ms); i++) {
        const struct wrong_entry rows[] = {
            {0, JOURNAL_NODE_PAUSED, "other", errors_ms[i]},
            {3, JOURNAL_NODE_PAUSED, "other", errors_ms[i]},
            {4, JOURNAL_NODE_PAUSED, "other", errors_ms[i]},
            {5, JOURNAL_NODE_PAUSED, "other", errors_ms[i]},
            {1, JOURNAL_CHECK_CHANGED, "a", errors_ms[i]},
            {0, JOURNAL_LOCK_LOST, "b", errors_ms[i]},
            {0, JOURNAL_LEADER_ELECTED, "server", errors_ms[i]},
        };

        for (size_t k = 0; k < ARRAY_COUNT(rows); k++) {
            json_t *change = last_change(start_ms, &rows[k]);

            if (!json_equal(change, expected)) {
                fail_msg("error %zu, row %zu: %s instead of %s", i, k, json_dumps(change, 0),
                         json_dumps(expected, 0));
            }
            json_decref(change);
        }
    }
    json_decref(expected);
}

static void an_entry_from_the_future_is_neither_the_journals_beginning_nor_its_end(void **state)
{
    const struct explain_question question = {.target = JOURNAL_KEY,
                                              .name = text(LEADER_KEY),
                                              .caller = &(struct caller){.unrestricted = true},
                                              .now_ms = wall_now_ms(),
                                              .of_cluster = true};
    struct explain *explain = explain_begin(&question);
    struct buffer out = {0};
    struct fixture fixture;
    uint64_t begins_ms;

    (void)state;
    open_failover(&fixture, (int64_t)question.now_ms - HOUR_MS,
                  &(struct wrong_entry){0, JOURNAL_LOCK_LOST, "b", YEAR_MS});
    fixture_begin(&fixture);
    for (bool done = false; !done;) {
        done = explain_step(explain, &fixture.txn, &out, &(uint64_t){0});
    }
    fixture_commit(&fixture);
    json_t *response = json_loadb(out.data, out.size, 0, NULL);
    const json_t *first = json_array_get(json_object_get(response, "Events"), 0);

    assert_true(wall_parse(json_get_slice(response, "JournalBegins"), &begins_ms));
    assert_int_equal(begins_ms, question.now_ms - 3 * HOUR_MS);
    assert_string_equal(json_get_text(json_object_get(first, "Incident"), "From"), "b");
    assert_string_equal(json_get_text(json_object_get(first, "Incident"), "To"), "a");
    json_decref(response);
    buffer_deinit(&out);
    explain_free(explain);
    fixture_close(&fixture);
}

/* An entry about the member "b" after that failover. The times count from its start. */
struct sequel {
    enum journal_kind kind;
    const char *status;
    int64_t since_s, at_s;
};

#define UNNAMED(since_s) {JOURNAL_PROBLEM_BEGAN, "not-in-dns", since_s, (since_s) + 12}
#define NAMED(at_s) {JOURNAL_PROBLEM_ENDED, "not-in-dns", 0, at_s}
#define DEMOTED_AFTER(renewed_s) {JOURNAL_HOLDER_DEMOTED, "", renewed_s, 1000}
#define DEMOTED DEMOTED_AFTER(0)
#define PAUSED(since_s, at_s) {JOURNAL_NODE_PAUSED, "", since_s, at_s}
#define PROMOTED(at_s) {JOURNAL_PROBLEM_ENDED, "restart", 1000, at_s}

static const struct {
    const char *name, *kind;
    int max_s, published_s; /* 0 if they are unknown */
    struct sequel entries[5];
} sequels[] = {
    {"the name is still missing", "failover", 24, 0, {UNNAMED(21)}},
    {"the name returns", "failover", 24, 900, {UNNAMED(21), NAMED(900)}},
    {"it is lost again", "failover", 24, 50, {UNNAMED(21), NAMED(50), UNNAMED(60)}},
    {"it is lost only later", "failover", 24, 24, {UNNAMED(40), NAMED(900)}},
    {"no promotion", "failover", 24, 24, {DEMOTED}},
    {"a restart without a sign of life", "restart", 0, 0, {DEMOTED, PROMOTED(1004)}},
    {"a restart", "restart", 7, 0, {DEMOTED_AFTER(997), PROMOTED(1004)}},
    {"a repeated entry", "restart", 7, 0, {DEMOTED_AFTER(997), PROMOTED(1004), PROMOTED(1006)}},
    {"the demotion has been dropped", "restart", 0, 0, {PROMOTED(1004)}},
    {"a pause", "restart", 24, 0, {DEMOTED, PAUSED(980, 999), PROMOTED(1004)}},
    {"an old pause", "restart", 0, 0, {PAUSED(880, 899), DEMOTED, PROMOTED(1004)}},
    {"a pause before a renewal",
     "restart",
     7,
     0,
     {PAUSED(970, 980), DEMOTED_AFTER(997), PROMOTED(1004)}},
    {"a pause just before a renewal, which may have followed the demotion",
     "restart",
     24,
     0,
     {PAUSED(980, 990), DEMOTED_AFTER(997), PROMOTED(1004)}},
    {"the pause of an earlier restart",
     "restart",
     0,
     0,
     {PAUSED(960, 980), {JOURNAL_PROBLEM_ENDED, "restart", 981, 984}, DEMOTED, PROMOTED(1004)}},
    {"a stop", "restart", 34, 0, {{JOURNAL_AGENT_STOPPED, "", 0, 970}, DEMOTED, PROMOTED(1004)}},
};

static void append_sequel(struct fixture *fixture, const struct sequel *sequel, int64_t start_ms)
{
    struct journal_entry entry = {
        .kind = sequel->kind,
        .index = 2,
        .time_ms = (uint64_t)(start_ms + sequel->at_s * 1000),
        .text = {[JOURNAL_NODE] = text("b"), [JOURNAL_STATUS] = text(sequel->status)}};

    if (sequel->since_s != 0) {
        entry.since_ms = (uint64_t)(start_ms + sequel->since_s * 1000);
    }
    if (journal_is_of_period(entry.kind) || entry.kind == JOURNAL_HOLDER_DEMOTED) {
        entry.text[JOURNAL_KEY] = text(LEADER_KEY);
    }
    fixture_begin(fixture);
    journal_append(&fixture->txn, &entry);
    fixture_commit(fixture);
}

/* A server that has followed the journal must agree with one that reads it all at once. */
static void the_last_change_follows_restarts_and_the_return_of_the_name(void **state)
{
    const int64_t start_ms = (int64_t)wall_now_ms() - HOUR_MS;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(sequels); i++) {
        struct history histories[2] = {0};
        struct fixture fixture;

        open_failover(&fixture, start_ms, NULL);
        for (const struct sequel *one = sequels[i].entries; one->status != NULL; one++) {
            assert_int_equal(history_update(&histories[0], fixture.store), 0);
            append_sequel(&fixture, one, start_ms);
        }
        for (size_t k = 0; k < ARRAY_COUNT(histories); k++) {
            assert_int_equal(history_update(&histories[k], fixture.store), 0);
            const json_t *record = history_find(&histories[k], text(LEADER_KEY));
            const json_t *change = json_object_get(record, "LastChange");
            const double seconds = json_number_value(json_object_get(change, "MaxSeconds"));
            uint64_t published_ms = (uint64_t)start_ms;

            (void)wall_parse(json_get_slice(change, "Published"), &published_ms);
            if (strcmp(json_get_text(change, "Kind"), sequels[i].kind) != 0 ||
                (int)seconds != sequels[i].max_s ||
                (int64_t)published_ms != start_ms + 1000 * (int64_t)sequels[i].published_s) {
                fail_msg("%s: %s", sequels[i].name, json_dumps(record, 0));
            }
            history_deinit(&histories[k]);
        }
        fixture_close(&fixture);
    }
}

/* --- random sequences of changes --- */

enum step {
    NEW_TTL,
    FAILOVER,
    FAILSAFE,
    NEW_PATRONI,
    SEEN_AS_REPLICA,
    NEW_POSTMASTER,
    NEW_TTL_WHILE_DEMOTED,
    LONG_STOP,
    STEPS
};

static const char *const step_kinds[STEPS] = {
    [FAILOVER] = "failover",         [FAILSAFE] = "lock-regained",
    [NEW_PATRONI] = "lock-regained", [SEEN_AS_REPLICA] = "restart",
    [NEW_POSTMASTER] = "restart",    [NEW_TTL_WHILE_DEMOTED] = "restart",
    [LONG_STOP] = "restart"};

struct story {
    struct fixture fixture;
    struct history follower; /* It reads the journal at random moments. */
    unsigned seed, member, session, ttl_s;
    uint64_t index, now_ms, started_ms;
};

/* Appends an entry about the story's current member. */
static void story_add(struct story *story, enum journal_kind kind, const char *detail)
{
    struct journal_entry entry = {
        .kind = kind, .index = ++story->index, .time_ms = ++story->now_ms};
    char name[32], session[32], ttl[32];

    (void)snprintf(name, sizeof(name), "shop-pg%u", story->member);
    (void)snprintf(session, sizeof(session), "%u", story->session);
    (void)snprintf(ttl, sizeof(ttl), "%us", story->ttl_s);
    entry.text[JOURNAL_NODE] = text(name);
    if (detail != NULL) {
        entry.text[JOURNAL_SERVICE] = text("shop");
        entry.text[JOURNAL_DETAIL] = text(detail);
    } else {
        entry.text[JOURNAL_KEY] = text(LEADER_KEY);
        entry.text[JOURNAL_SESSION_NAME] = text(name);
        entry.text[JOURNAL_SESSION] = text(session);
        entry.text[JOURNAL_TTL] = text(ttl);
    }
    if (kind == JOURNAL_LOCK_RELEASED) {
        entry.cause = JOURNAL_STEPPED_DOWN;
    } else if (kind == JOURNAL_LOCK_LOST) {
        entry.cause = JOURNAL_TTL_EXPIRED;
        entry.since_ms = entry.time_ms - 20 * 1000;
    }
    fixture_begin(&story->fixture);
    journal_append(&story->fixture.txn, &entry);
    fixture_commit(&story->fixture);
    if (rand_r(&story->seed) % 2 == 0) {
        assert_int_equal(history_update(&story->follower, story->fixture.store), 0);
    }
}

static void story_take_step(struct story *story, enum step step)
{
    const bool expires = step == FAILOVER || step == FAILSAFE || step == SEEN_AS_REPLICA;
    char started[WALL_TEXT_BYTES], output[128];

    story->now_ms += 1000 * (uint64_t)(21 + rand_r(&story->seed) % 900);
    if (step == NEW_TTL_WHILE_DEMOTED) {
        story_add(story, JOURNAL_HOLDER_DEMOTED, NULL);
    }
    story_add(story, expires ? JOURNAL_LOCK_LOST : JOURNAL_LOCK_RELEASED, NULL);
    story->session++;
    if (step == NEW_TTL || step == NEW_TTL_WHILE_DEMOTED) {
        story->ttl_s++;
    } else if (step != NEW_PATRONI) {
        story->ttl_s += (unsigned)rand_r(&story->seed) % 2;
        story->now_ms += 2000;
    }
    if (step == FAILOVER) {
        story->member++;
    } else if (step == SEEN_AS_REPLICA) {
        story_add(story, JOURNAL_SERVICE_REGISTERED, "replica");
    } else if (step == NEW_POSTMASTER) {
        story->started_ms = story->now_ms;
    } else if (step == LONG_STOP || step == FAILSAFE) {
        story->now_ms += 60 * 1000;
    }
    (void)wall_format(story->started_ms, started);
    started[strlen("YYYY-MM-DD")] = ' ';
    (void)snprintf(output, sizeof(output), "Output: {\"postmaster_start_time\": \"%s\", \"ro",
                   started);
    story_add(story, JOURNAL_CHECK_CHANGED, output);
    story_add(story, JOURNAL_LOCK_ACQUIRED, NULL);
}

/* Fails unless `explain` lists these kinds of incidents, each followed by a space. */
static void story_expect_incidents(struct story *story, const struct buffer *expected)
{
    const struct explain_question question = {.target = JOURNAL_KEY,
                                              .name = text(LEADER_KEY),
                                              .caller = &(struct caller){.unrestricted = true},
                                              .now_ms = wall_now_ms(),
                                              .of_cluster = true};
    struct explain *explain = explain_begin(&question);
    struct buffer out = {0}, kinds = {0};
    const json_t *event;
    size_t i;

    fixture_begin(&story->fixture);
    while (!explain_step(explain, &story->fixture.txn, &out, &(uint64_t){0})) {
    }
    fixture_commit(&story->fixture);
    json_t *response = json_loadb(out.data, out.size, 0, NULL);

    json_array_foreach(json_object_get(response, "Events"), i, event)
    {
        if (json_object_get(event, "Incident") != NULL) {
            buffer_printf(&kinds, "%s ", json_get_text(json_object_get(event, "Incident"), "Kind"));
        }
    }
    if (!slice_equal(buffer_slice(&kinds), buffer_slice(expected))) {
        fail_msg("%.*sinstead of %.*s", (int)kinds.size, kinds.data, (int)expected->size,
                 expected->data);
    }
    json_decref(response);
    buffer_deinit(&out);
    buffer_deinit(&kinds);
    explain_free(explain);
}

static void expect_last_change(struct history *history, struct store *store, const char *kind,
                               uint64_t since_ms)
{
    /* An update on a busy machine may leave the description to the next one. */
    do {
        assert_int_equal(history_update(history, store), 0);
    } while (json_object_size(history->pending) > 0);
    const json_t *record = history_find(history, text(LEADER_KEY));

    assert_string_equal(json_get_text(json_object_get(record, "LastChange"), "Kind"), kind);
    assert_int_equal(json_get_u64(record, "Acquired"), since_ms);
}

static void the_history_is_that_of_the_primary_and_not_of_its_lock(void **state)
{
    (void)state;
    for (unsigned number = 1; number <= 100; number++) {
        struct story story = {.seed = number, .ttl_s = 10, .now_ms = wall_now_ms() - 24 * HOUR_MS};
        struct buffer kinds = {0};
        const char *last = "";

        fixture_open(&story.fixture);
        fixture_begin(&story.fixture);
        kv_set(&story.fixture.txn, 1, text("service/shop/config"), SLICE_EMPTY, 0);
        fixture_commit(&story.fixture);
        story_add(&story, JOURNAL_LOCK_ACQUIRED, NULL);
        uint64_t since_ms = story.now_ms;

        for (int i = 0; i < 12; i++) {
            const enum step step = (enum step)(rand_r(&story.seed) % STEPS);
            struct history restarted = {0};

            story_take_step(&story, step);
            if (step != NEW_TTL) {
                last = step_kinds[step];
                since_ms = story.now_ms;
                buffer_printf(&kinds, "%s ", last);
            }
            expect_last_change(&story.follower, story.fixture.store, last, since_ms);
            expect_last_change(&restarted, story.fixture.store, last, since_ms);
            history_deinit(&restarted);
        }
        story_expect_incidents(&story, &kinds);
        buffer_deinit(&kinds);
        history_deinit(&story.follower);
        fixture_close(&story.fixture);
    }
}

/* --- many clusters at once --- */

enum { RANDOM_CLUSTERS = 6, RANDOM_NODES = 4 * RANDOM_CLUSTERS, RANDOM_ENTRIES = 400 };

/* Appends an entry of any kind. Neighboring clusters share a node. */
static void append_random(struct store_txn *txn, uint64_t time_ms)
{
    static const char *const statuses[] = {"", "passing", "critical", "running", "stopped"};
    static const char *const details[] = {"", "primary", "replica", "restarted", "server"};
    const size_t cluster = below(RANDOM_CLUSTERS);
    struct journal_entry entry = {
        .kind = (enum journal_kind)(below(3) == 0 ? JOURNAL_LOCK_ACQUIRED + below(3)
                                                  : 1 + below(JOURNAL_KINDS - 1)),
        .cause = (enum journal_cause)below(JOURNAL_CAUSES),
        .index = 1,
        .time_ms = below(50) == 0 ? time_ms - 60 * 1000 : time_ms,
        .since_ms = below(4) == 0 ? 0 : time_ms - below(30 * 1000),
        .text = {[JOURNAL_STATUS] = text(statuses[below(ARRAY_COUNT(statuses))]),
                 [JOURNAL_DETAIL] = text(details[below(ARRAY_COUNT(details))])}};
    const bool of_lock =
        entry.kind >= JOURNAL_SESSION_CREATED && entry.kind <= JOURNAL_LOCK_REFUSED;
    const bool has_key = of_lock || (!journal_is_of_cluster(entry.kind) && below(2) == 0);
    const size_t number = has_key || below(2) == 0 ? 2 * cluster + below(3) : below(RANDOM_NODES);
    char scope[32], node[32], key[64], session[64];

    (void)snprintf(scope, sizeof(scope), "pg%zu", cluster);
    (void)snprintf(node, sizeof(node), below(8) == 0 ? "N%zu" : "n%zu", number);
    (void)snprintf(key, sizeof(key), "service/%s/leader", scope);
    (void)snprintf(session, sizeof(session), "%s-n%zu", scope, number);
    entry.text[JOURNAL_NODE] = text(node);
    entry.text[JOURNAL_KEY] = text(has_key ? key : NULL);
    if (of_lock) {
        entry.text[JOURNAL_SESSION] = entry.text[JOURNAL_SESSION_NAME] = text(session);
        entry.text[JOURNAL_TTL] = text("10s");
    } else if (below(2) == 0) {
        entry.text[JOURNAL_SERVICE] = entry.text[JOURNAL_CHECK] = text(scope);
    }
    journal_append(txn, &entry);
}

/* Returns the owned Incident of the entry question->only_id, or NULL. */
static json_t *incident_of(struct store_txn *txn, const struct explain_question *question)
{
    struct explain *explain = explain_begin(question);
    struct buffer json = {0};

    while (!explain_step(explain, txn, &json, &(uint64_t){0})) {
    }
    json_t *response = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);
    json_t *event = json_array_get(json_object_get(response, "Events"), 0);
    json_t *incident = json_incref(json_object_get(event, "Incident"));

    assert_non_null(response);
    json_decref(response);
    buffer_deinit(&json);
    explain_free(explain);
    return incident;
}

/* Compares the incident of each end of a lock with and without the index. Returns their number. */
static size_t compare_incidents(struct store_txn *txn, const struct buffer *index)
{
    struct explain_question question = {.target = JOURNAL_KEY,
                                        .caller = &(struct caller){.unrestricted = true},
                                        .of_cluster = true,
                                        .now_ms = wall_now_ms()};
    struct journal_scan scan;
    struct journal_entry entry;
    size_t count = 0;

    journal_scan_begin(&scan, txn, 0, 0);
    while (journal_scan_next(&scan, &entry)) {
        if (entry.kind != JOURNAL_LOCK_RELEASED && entry.kind != JOURNAL_LOCK_LOST) {
            continue;
        }
        question.name = entry.text[JOURNAL_KEY];
        question.since_ms = entry.time_ms - below(10 * 60 * 1000);
        question.only_id = question.last_id = entry.id;
        question.index = NULL;
        json_t *expected = incident_of(txn, &question);

        question.index = index;
        json_t *actual = incident_of(txn, &question);

        if (actual != expected && !json_equal(actual, expected)) {
            fail_msg("%s instead of %s", json_dumps(actual, 0), json_dumps(expected, 0));
        }
        count += actual != NULL;
        json_decref(actual);
        json_decref(expected);
    }
    journal_scan_end(&scan);
    return count;
}

static void the_index_changes_no_incident(void **state)
{
    size_t count = 0;

    (void)state;
    seed_from_environment();
    for (int round = 0; round < 10; round++) {
        uint64_t time_ms = wall_now_ms() - 24 * HOUR_MS;
        struct buffer index = {0};
        struct fixture fixture;

        fixture_open(&fixture);
        fixture_begin(&fixture);
        for (int i = 0; i < RANDOM_ENTRIES; i++) {
            time_ms += below(round % 2 == 0 ? 1000 : 10 * 1000);
            append_random(&fixture.txn, time_ms);
        }
        fixture_commit(&fixture);
        store_read_begin(fixture.store, &fixture.txn);
        explain_index_read(&index, &fixture.txn, 0);
        count += compare_incidents(&fixture.txn, &index);
        assert_int_equal(store_read_end(&fixture.txn), STORE_OK);
        buffer_deinit(&index);
        fixture_close(&fixture);
    }
    assert_true(count > 500);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_history_is_that_of_the_primary_and_not_of_its_lock),
        cmocka_unit_test(a_removed_cluster_is_forgotten),
        cmocka_unit_test(the_index_changes_no_incident),
        cmocka_unit_test(the_last_change_follows_restarts_and_the_return_of_the_name),
        cmocka_unit_test(a_wrong_time_does_not_change_the_description_of_a_failover),
        cmocka_unit_test(a_jump_of_the_clock_gives_the_right_length_or_none),
        cmocka_unit_test(an_entry_from_the_future_is_neither_the_journals_beginning_nor_its_end),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
