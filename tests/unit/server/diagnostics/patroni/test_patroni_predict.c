/* Tests the parts of the prediction that depend on the passing of time or on Patroni's version. */

#include "server/diagnostics/patroni/patroni_predict.h"
#include "server/state/patroni/patroni_timing.h"
#include "tests/unit/support/unit.h"

#define REMOTE_APPLY                                                                               \
    "{'synchronous_mode':true,'postgresql':{'parameters':{'synchronous_commit':'remote_apply'}}}"
#define ENDLESS "'parameters':{'max_standby_streaming_delay':-1}"
#define RUNNING "'state':'running','timeline':1,'xlog_location':9000"
#define REPLICA "{'role':'replica','replication_state':'streaming'," RUNNING

/* The primary "a", its synchronous standby "b", and whatever else a test adds. */
struct scene {
    struct patroni_history history;
    struct patroni_facts facts;
    struct prediction prediction;
    uint64_t index;
    char texts[8192];
    size_t texts_size;
};

/* Formats JSON in which single quotes stand for double ones. The result borrows from the scene. */
__attribute__((format(printf, 2, 3))) static struct slice json(struct scene *scene,
                                                               const char *format, ...)
{
    char *text = scene->texts + scene->texts_size;
    va_list arguments;

    va_start(arguments, format);
    const int size = vsnprintf(text, sizeof(scene->texts) - scene->texts_size, format, arguments);

    va_end(arguments);
    scene->texts_size += (size_t)size;
    assert_true(scene->texts_size < sizeof(scene->texts));
    for (char *quote = strchr(text, '\''); quote != NULL; quote = strchr(quote, '\'')) {
        *quote = '"';
    }
    return slice_from_text(text);
}

static void scene_open(struct scene *scene, const char *config)
{
    *scene = (struct scene){0};
    scene->facts = (struct patroni_facts){
        .config = patroni_config_parse(json(scene, "%s", config)),
        .sync = patroni_sync_parse(json(scene, "{'leader':'a','sync_standby':'b'}")),
        .status = patroni_status_parse(json(scene, "{'optime':9000}")),
        .holder = SLICE_LITERAL("a"),
        .history = &scene->history,
        .now_ms = 1,
        .count = 2,
        .reports = {{.name = SLICE_LITERAL("a")}, {.name = SLICE_LITERAL("b")}}};
    scene->facts.reports[0].key =
        patroni_report_parse(json(scene, "{'role':'primary'," RUNNING "}"));
    scene->facts.reports[1].key = patroni_report_parse(json(scene, REPLICA "}"));
}

/* Returns the reasons that apply after this many seconds. */
static const bool *after(struct scene *scene, unsigned seconds)
{
    scene->facts.now_ms += 1000 * (uint64_t)seconds;
    patroni_predict(&scene->facts, &scene->prediction);
    return scene->prediction.applies;
}

/* Lets the check of "b" report its positions 5 s later, and returns the reasons that apply. */
static const bool *check(struct scene *scene, unsigned received, unsigned replayed)
{
    scene->facts.reports[1].body = patroni_report_parse(json(
        scene, "{'xlog':{'received_location':%u,'replayed_location':%u}}", received, replayed));
    scene->facts.reports[1].body_index = ++scene->index;
    return after(scene, 5);
}

static void blocked_replay_stops_commits_only_under_remote_apply(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, REMOTE_APPLY);
    assert_false(check(&scene, 9000, 8000)[PREDICT_REMOTE_APPLY]);
    assert_true(check(&scene, 9000, 8000)[PREDICT_REMOTE_APPLY]);
    assert_true(check(&scene, 2 * 8192, 8000)[PREDICT_REMOTE_APPLY]);
    assert_false(check(&scene, 9000, 8008)[PREDICT_REMOTE_APPLY]);

    scene_open(&scene, "{'synchronous_mode':true}");
    check(&scene, 9000, 8000);
    assert_false(check(&scene, 9000, 8000)[PREDICT_REMOTE_APPLY]);
    assert_true(scene.prediction.applies[PREDICT_CANDIDATE_REPLAYING]);
}

static void the_member_key_shows_blocked_replay_without_a_check(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, REMOTE_APPLY);
    for (unsigned i = 0; i < 2; i++) {
        scene.facts.reports[1].key = patroni_report_parse(
            json(&scene, REPLICA ",'receive_lsn':%u,'replay_lsn':8000}", 9000 + i));
        scene.facts.reports[1].value_index++;
        assert_int_equal(after(&scene, 10)[PREDICT_REMOTE_APPLY], i == 1);
    }
}

static void a_healthy_backlog_is_not_taken_for_blocked_replay(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, REMOTE_APPLY);
    for (unsigned replayed = 8000; replayed < 8100; replayed += 8) {
        assert_false(check(&scene, 9000, replayed)[PREDICT_REMOTE_APPLY]);
    }
    /* An agent sends the next output only after minutes. */
    assert_false(after(&scene, 400)[PREDICT_REMOTE_APPLY]);
    /* An open transaction leaves a part of a record at the end of a page. */
    check(&scene, 8192, 8150);
    assert_false(check(&scene, 8192, 8150)[PREDICT_REMOTE_APPLY]);
}

static void only_a_conflict_without_a_limit_is_a_problem_in_itself(void **state)
{
    static const struct {
        const char *config;
        bool warns;
    } cases[] = {
        {"{'postgresql':{" ENDLESS "}}", true},
        {"{'postgresql':{" ENDLESS ",'recovery_conf':{'recovery_min_apply_delay':'1h'}}}", false},
        {"{}", false},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        scene_open(&scene, cases[i].config);
        check(&scene, 9000, 8000);
        assert_false(check(&scene, 9000, 8000)[PREDICT_REPLAY_BLOCKED]);
        assert_int_equal(after(&scene, 40)[PREDICT_REPLAY_BLOCKED], cases[i].warns);
    }
}

/* Lets the member "c" report a state, and returns whether it counts as down after `seconds`. */
static bool stays_down(struct scene *scene, const char *state, unsigned seconds)
{
    scene->facts.count = 3;
    scene->facts.reports[2].name = SLICE_LITERAL("c");
    scene->facts.reports[2].key =
        patroni_report_parse(json(scene, "{'role':'replica','state':'%s'}", state));
    after(scene, 0);
    return after(scene, seconds)[PREDICT_MEMBER_DOWN];
}

static void a_member_that_stays_down_is_reported_but_no_restart_or_base_backup(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, "{}");
    assert_false(stays_down(&scene, "creating replica", 3600));
    assert_false(stays_down(&scene, "restarting", 100));
    assert_false(stays_down(&scene, "starting", 30));
    assert_false(stays_down(&scene, "running", 1));
    assert_false(stays_down(&scene, "starting", 30));
    assert_false(stays_down(&scene, "start failed", 14));
    assert_int_equal(scene.prediction.expires_ms, scene.facts.now_ms + 1000);
    assert_true(stays_down(&scene, "starting", 1));
    assert_true(scene.prediction.applies[PREDICT_CANDIDATE]);
    /* With a full disk, Patroni 4 reports this in between, without a position. */
    scene.facts.reports[2].key = patroni_report_parse(
        json(&scene, "{'role':'replica','state':'running','version':'4.0.7'}"));
    assert_true(after(&scene, 1)[PREDICT_MEMBER_DOWN]);
    scene.facts.reports[2].key = patroni_report_parse(SLICE_EMPTY);
    assert_false(after(&scene, 0)[PREDICT_MEMBER_DOWN]);
}

static void a_nosync_replica_satisfies_strict_mode_only_if_postgresql_waits_for_it(void **state)
{
    static const struct {
        const char *version, *sync_state;
        bool waits;
    } cases[] = {
        {"4.1.4", "async", true},
        {"4.1.4", "sync", false},
        {"4.0.7", "async", false}, /* This output must be out of date. */
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct patroni_member_facts *reports = scene.facts.reports;

        scene_open(&scene, "{'synchronous_mode':true,'synchronous_mode_strict':true}");
        scene.facts.sync = patroni_sync_parse(json(&scene, "{'leader':'a'}"));
        reports[0].key = patroni_report_parse(
            json(&scene, "{'role':'primary','version':'%s'," RUNNING "}", cases[i].version));
        reports[0].body = patroni_report_parse(
            json(&scene,
                 "{'xlog':{'location':9000},'replication':[{'application_name':'b',"
                 "'state':'streaming','sync_state':'%s'}]}",
                 cases[i].sync_state));
        reports[1].key = patroni_report_parse(json(&scene, REPLICA ",'tags':{'nosync':true}}"));
        assert_int_equal(after(&scene, 0)[PREDICT_STRICT_MODE], cases[i].waits);
    }
}

/* Lets the primary write the key "status" at the current time. */
static void primary_reports(struct scene *scene, unsigned position, const char *slots)
{
    const struct slice status = json(scene, "{'optime':%u,'slots':{%s}}", position, slots);

    scene->facts.status = patroni_status_parse(status);
    patroni_history_add_status(&scene->history,
                               &(struct kv_entry){.value = status, .modify_index = ++scene->index},
                               scene->facts.now_ms);
}

static void a_standby_is_stalled_only_if_it_was_reported_behind(void **state)
{
    static const struct {
        const char *name, *slots;
        bool primary_writes, primary_renews;
        unsigned standby_renews_after_s;
        bool stalled;
    } cases[] = {
        {"a late loop", "", true, true, 0, false},
        {"a renewal that may precede the position", "", true, true, 1, false},
        {"a later renewal", "", false, false, 10, true},
        {"a slot that advances", "'b_1u0043':9900", true, true, 10, false},
        {"a slot that is written again", "'b_1u0043':9000", true, false, 0, true},
        {"a slot that the primary confirms", "'b_1u0043':9000", false, true, 0, true},
        {"a slot of a late primary", "'b_1u0043':9000", false, false, 0, false},
        {"the slot of another member", "'c':9000", true, true, 0, false},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        scene_open(&scene, "{'synchronous_mode':true}");
        scene.facts.reports[1].name = SLICE_LITERAL("B-1+");
        scene.facts.sync = patroni_sync_parse(json(&scene, "{'leader':'a','sync_standby':'B-1+'}"));
        primary_reports(&scene, 9500, cases[i].slots);
        scene.facts.reports[1].renewed_ms = 1 + 1000 * (uint64_t)cases[i].standby_renews_after_s;
        assert_false(after(&scene, 10)[PREDICT_STANDBY_LOST]);
        if (cases[i].primary_writes) {
            primary_reports(&scene, 9900, cases[i].slots);
        }
        if (cases[i].primary_renews) {
            scene.facts.reports[0].renewed_ms = scene.facts.now_ms;
        }
        const bool *applies = after(&scene, 20);

        if (applies[PREDICT_STANDBY_LOST] != cases[i].stalled ||
            applies[PREDICT_STANDBY_UNREACHABLE] == cases[i].stalled) {
            fail_msg("%s", cases[i].name);
        }
    }
}

static void an_old_report_of_a_disconnection_needs_the_primarys_check(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, "{'synchronous_mode':true}");
    scene.facts.reports[1].key =
        patroni_report_parse(json(&scene, "{'role':'replica','version':'4.0.7'," RUNNING "}"));
    assert_true(after(&scene, 0)[PREDICT_STANDBY_LOST]);
    scene.facts.reports[1].silent_ms = 20000;
    assert_false(after(&scene, 20)[PREDICT_STANDBY_LOST]);
    assert_true(scene.prediction.applies[PREDICT_STANDBY_UNREACHABLE]);
    scene.facts.reports[0].body =
        patroni_report_parse(json(&scene, "{'xlog':{'location':9000},'replication':[]}"));
    assert_true(after(&scene, 0)[PREDICT_STANDBY_LOST]);
}

static void the_standbys_are_not_blamed_while_the_primary_does_not_respond(void **state)
{
    static const struct {
        const char *config;
        enum predict_reason reason;
    } cases[] = {
        {"{'synchronous_mode':true}", PREDICT_STANDBY_LOST},
        {"{'synchronous_mode':true,'synchronous_mode_strict':true}", PREDICT_STRICT_MODE},
        {"{'postgresql':{'parameters':{'synchronous_standby_names':'b'}}}", PREDICT_STANDBY_NAMES},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        scene_open(&scene, cases[i].config);
        scene.facts.reports[1].key =
            patroni_report_parse(json(&scene, "{'role':'replica','version':'4.0.7'," RUNNING "}"));
        assert_true(after(&scene, 0)[cases[i].reason]);
        assert_false(scene.prediction.applies[PREDICT_REPLICATION_LOST]);
        scene.facts.reports[0].contact = PATRONI_SILENT;
        assert_false(after(&scene, 0)[cases[i].reason]);
        assert_true(scene.prediction.applies[PREDICT_REPLICATION_LOST]);
        assert_false(scene.prediction.applies[PREDICT_NOT_REPLICATING]);
    }
}

static void an_old_report_of_a_disconnection_counts_for_nothing_after_an_election(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, "{'synchronous_mode':true,'maximum_lag_on_failover':100}");
    scene.facts.status = patroni_status_parse(json(&scene, "{'optime':9900}"));
    scene.facts.reports[1].key =
        patroni_report_parse(json(&scene, "{'role':'replica','version':'4.0.7'," RUNNING "}"));
    for (int unconfirmed = 0; unconfirmed <= 1; unconfirmed++) {
        scene.facts.reports[1].unconfirmed = unconfirmed;
        const bool *applies = after(&scene, 0);

        assert_int_equal(applies[PREDICT_STANDBY_LOST], !unconfirmed);
        assert_int_equal(applies[PREDICT_NO_FAILOVER], !unconfirmed);
        assert_int_equal(applies[PREDICT_NOT_REPLICATING], !unconfirmed);
    }
    scene.facts.reports[0].body =
        patroni_report_parse(json(&scene, "{'xlog':{'location':9900},'replication':[]}"));
    assert_true(after(&scene, 0)[PREDICT_STANDBY_LOST]);
}

static void a_failed_check_excludes_a_replica_only_if_it_shows_that_it_is_down(void **state)
{
    static const struct {
        const char *name, *config, *standby, *tags;
        enum patroni_contact contact;
        bool renews;
        enum predict_reason reason;
    } cases[] = {
        {"a timeout", "{}", "b", "", PATRONI_SILENT, false, PREDICT_REPLICA_SILENT},
        {"a refusal", "{}", "b", "", PATRONI_DOWN, false, PREDICT_REPLICA_DOWN},
        {"a refusal and a renewal", "{}", "b", "", PATRONI_DOWN, true, PREDICT_REPLICA_SILENT},
        {"a tag", "{}", "b", "'nofailover':true", PATRONI_SILENT, true, PREDICT_NOFAILOVER},
        {"another standby", "{'synchronous_mode':true}", "c", "", PATRONI_SILENT, true,
         PREDICT_NOT_SYNCHRONOUS},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        scene_open(&scene, cases[i].config);
        scene.facts.sync = patroni_sync_parse(
            json(&scene, "{'leader':'a','sync_standby':'%s'}", cases[i].standby));
        scene.facts.reports[1].key =
            patroni_report_parse(json(&scene, REPLICA ",'tags':{%s}}", cases[i].tags));
        scene.facts.reports[1].contact = cases[i].contact;
        after(&scene, 0);
        if (cases[i].renews) {
            scene.facts.reports[1].renewed_ms = 50000;
        }
        const bool *applies = after(&scene, 60);

        if (!applies[cases[i].reason] || applies[PREDICT_MEMBER_DOWN] ||
            applies[PREDICT_NO_FAILOVER] == (cases[i].reason == PREDICT_REPLICA_SILENT)) {
            fail_msg("%s", cases[i].name);
        }
    }
}

#define AT(site) ",'site':'" site "'"
#define PREFERRED ",'tags':{'failover_priority':2}"
#define DIVERGED ",'timeline':1,'xlog_location':9900,'replication_state':null"
#define CHECKED "{'check_timeline':true}"

/* Gives the members "a", "b" and "c" keys on timeline 2. Their `fields` replace the usual ones. */
static void scene_set_members(struct scene *scene, const char *version, const char *const fields[3])
{
    scene->facts.count = 3;
    scene->facts.reports[2].name = SLICE_LITERAL("c");
    for (size_t i = 0; i < 3; i++) {
        scene->facts.reports[i].key =
            patroni_report_parse(json(scene, REPLICA ",'timeline':2,'version':'%s'%s%s}", version,
                                      i == 0 ? ",'role':'primary'" : "", fields[i]));
    }
}

static void the_leader_race_follows_the_release(void **state)
{
    static const struct {
        const char *name, *config, *request, *b, *c, *winners_of_4, *winners_of_5;
    } cases[] = {
        {"a diverged member", CHECKED, "", "", DIVERGED, "", "b"},
        {"one that may still catch up", CHECKED, "", "", DIVERGED ",'replay_lsn':80", "", ""},
        {"without check_timeline", "{}", "", "", DIVERGED, "c", "c"},
        {"the leader's site", "{}", "", AT("y"), AT("x"), "bc", "c"},
        {"the site before the priority", "{}", "", AT("y") PREFERRED, AT("x"), "b", "c"},
        {"no member at that site", "{}", "", AT("y") PREFERRED, AT("z"), "b", "b"},
        {"a requested site", "{}", "{'site':'y'}", AT("y"), AT("x"), "bc", "b"},
        {"an empty requested site", "{}", "{'site':'z'}", AT("y"), AT("x"), "bc", "b"},
        {"synchronous standbys", "{'synchronous_mode':true}", "", "", PREFERRED, "bc", "c"},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < 2 * ARRAY_COUNT(cases); i++) {
        const bool is_5 = i % 2 == 1;
        const char *winners = is_5 ? cases[i / 2].winners_of_5 : cases[i / 2].winners_of_4;

        scene_open(&scene, cases[i / 2].config);
        scene_set_members(&scene, is_5 ? "5.0.0" : "4.0.7",
                          (const char *[]){AT("x"), cases[i / 2].b, cases[i / 2].c});
        scene.facts.sync = patroni_sync_parse(json(&scene, "{'leader':'a','sync_standby':'b,c'}"));
        scene.facts.status =
            patroni_status_parse(json(&scene, "{'optime':9000,'current_site':'x'}"));
        scene.facts.failover = patroni_failover_parse(json(&scene, "%s", cases[i / 2].request));
        after(&scene, 0);
        if (scene.prediction.could_win[1] != (strchr(winners, 'b') != NULL) ||
            scene.prediction.could_win[2] != (strchr(winners, 'c') != NULL)) {
            fail_msg("%s, with Patroni %d", cases[i / 2].name, is_5 ? 5 : 4);
        }
    }
    scene_open(&scene, "{}");
    scene_set_members(&scene, "6.0.0", (const char *[]){"", "", ""});
    assert_true(after(&scene, 0)[PREDICT_NEWER_RELEASE]);
}

static void strict_mode_of_patroni_5_waits_for_an_eligible_standby(void **state)
{
    static const struct {
        const char *cross_site, *standbys, *a, *b;
        bool waits;
    } cases[] = {
        {"any", "", "", "", false},
        {"any", "", "", ",'tags':{'nosync':true}", true},
        {"any", "b", "", ",'tags':{'nosync':true}", false},
        {"local_only", "", AT("x"), AT("x"), false},
        {"local_only", "", AT("x"), AT("y"), true},
        {"local_only", "", AT("x"), "", true},
        {"local_only", "", "", AT("y"), false},
        {"REMOTE_ONLY", "", AT("x"), AT("x"), true},
        {"remote_only", "", AT("x"), AT("y"), false},
        {"remote_only", "", AT("x"), "", true},
        {"prefer_remote", "", AT("x"), AT("x"), false},
        {"prefer_remote", "", AT("x"), "", true},
        {"prefer_local", "", AT("x"), "", true},
        {"balanced", "", AT("x"), "", false},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        scene_open(&scene, "{}");
        scene.facts.config =
            patroni_config_parse(json(&scene,
                                      "{'synchronous_mode':true,'synchronous_mode_strict':true,"
                                      "'synchronous_cross_site':'%s'}",
                                      cases[i].cross_site));
        scene.facts.sync = patroni_sync_parse(
            json(&scene, "{'leader':'a','sync_standby':'%s'}", cases[i].standbys));
        scene_set_members(&scene, "5.0.0",
                          (const char *[]){cases[i].a, cases[i].b, ",'state':'stopped'"});
        if (after(&scene, 0)[PREDICT_STRICT_MODE] != cases[i].waits) {
            fail_msg("row %zu", i);
        }
    }
}

static void only_patroni_5_applies_the_parameters_of_a_role(void **state)
{
    static const struct {
        const char *version, *section;
        bool read_only;
    } cases[] = {
        {"5.0.0", "parameters_primary", true},
        {"5.0.0", "parameters_replica", false},
        {"4.1.5", "parameters_primary", false},
    };
    struct scene scene;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        scene_open(&scene, "{}");
        scene.facts.config =
            patroni_config_parse(json(&scene,
                                      "{'postgresql':{'parameters':{'default_transaction_read_only'"
                                      ":'off'},'%s':{'default_transaction_read_only':'on'}}}",
                                      cases[i].section));
        scene.facts.reports[0].key = patroni_report_parse(
            json(&scene, "{'role':'primary','version':'%s'," RUNNING "}", cases[i].version));
        assert_int_equal(after(&scene, 0)[PREDICT_READ_ONLY], cases[i].read_only);
    }
}

/* The sets of questions in patroni_reasons.h. */
enum { COMMITS = 1, FAILS_OVER = 2, LOSES_COMMITS = 4, FAILOVER = 6, ALL = 7, NONE = 0 };

static enum patroni_outcome outcome_of(const bool *applies, unsigned question)
{
    static const struct {
        unsigned questions;
        enum patroni_outcome outcome;
    } reasons[] = {
#define REASON(id, name, questions, outcome, ...) {questions, PATRONI_##outcome},
#include "server/diagnostics/patroni/patroni_reasons.h"
#undef REASON
    };

    for (size_t i = 0; i < ARRAY_COUNT(reasons); i++) {
        if (applies[i] && (reasons[i].questions & question) != 0) {
            return reasons[i].outcome;
        }
    }
    return PATRONI_UNKNOWN;
}

#define PICK(seed, choices) (choices)[(size_t)rand_r(seed) % ARRAY_COUNT(choices)]

/* Each seed gives a cluster, and then makes one of its values unclear. The last member with a name
 * counts, so the value is appended. */
static void an_unclear_value_shows_nothing_to_be_well_and_predicts_nothing(void **state)
{
    static const char *const settings[] = {"'ttl':30",
                                           "'synchronous_mode':true",
                                           "'synchronous_mode':'quorum'",
                                           "'pause':true",
                                           "'synchronous_mode_strict':true",
                                           "'failsafe_mode':true",
                                           "'check_timeline':true",
                                           "'maximum_lag_on_failover':0",
                                           "'loop_wait':'3'"};
    static const char *const numbers[] = {"ttl", "loop_wait", "retry_timeout",
                                          "maximum_lag_on_failover", "synchronous_node_count"};
    static const char *const modes[] = {
        "pause",          "failsafe_mode",   "synchronous_mode", "synchronous_mode_strict",
        "check_timeline", "standby_cluster", "postgresql"};
    static const char *const reported[] = {"'role':%s", "'state':%s", "'tags':%s",
                                           "'tags':{'failover_priority':%s}"};
    static const char *const values[] = {"'20s'", "'1MB'", "'2.5'", "'ture'", "[1]", "'\\u00e9'"};
    static const char *const versions[] = {"3.2.2", "4.0.7", "4.1.5", "5.0.0"};
    static const char *const states[] = {"running", "running", "running", "stopped"};
    struct scene scene;

    (void)state;
    for (unsigned number = 0; number < 2000; number++) {
        unsigned seed = number;
        const char *value = PICK(&seed, values), *version = PICK(&seed, versions);
        const char *first = PICK(&seed, settings), *second = PICK(&seed, settings);
        const unsigned target = number % 4; /* the member "a" or "b", a number, or a mode */
        char field[128];

        scene_open(&scene, "{}");
        if (target < 2) {
            const char *where = PICK(&seed, reported), *mark = strchr(where, '%');

            (void)snprintf(field, sizeof(field), ",%.*s%s%s", (int)(mark - where), where, value,
                           mark + 2);
        } else {
            (void)snprintf(field, sizeof(field), ",'%s':%s",
                           target == 2 ? PICK(&seed, numbers) : PICK(&seed, modes), value);
        }
        scene.facts.config =
            patroni_config_parse(json(&scene, "{%s,%s%s}", first, second, target < 2 ? "" : field));
        scene.facts.reports[0].key =
            patroni_report_parse(json(&scene, "{'role':'primary','version':'%s'," RUNNING "%s}",
                                      version, target == 0 ? field : ""));
        scene.facts.reports[1].key =
            patroni_report_parse(json(&scene, REPLICA ",'state':'%s','version':'%s'%s}",
                                      PICK(&seed, states), version, target == 1 ? field : ""));
        const bool *applies = after(&scene, 0);
        const struct patroni_config *config = &scene.facts.config;
        const bool decides_demotion = config->rejected != NULL ||
                                      config->paused == TRISTATE_UNCLEAR ||
                                      config->failsafe == TRISTATE_UNCLEAR;

        /* Only a replica that is known to be down, in known modes, can stop the commits. */
        const bool may_stop = scene.facts.reports[1].key.state == PATRONI_PG_STOPPED &&
                              config->unclear_mode == NULL && config->rejected == NULL &&
                              target != 1;

        if (!applies[target < 2 ? PREDICT_UNCLEAR_MEMBER : PREDICT_UNCLEAR_SETTING] ||
            (outcome_of(applies, COMMITS) != PATRONI_UNKNOWN &&
             !(may_stop && outcome_of(applies, COMMITS) == PATRONI_NO)) ||
            outcome_of(applies, FAILS_OVER) != PATRONI_UNKNOWN ||
            outcome_of(applies, LOSES_COMMITS) != PATRONI_UNKNOWN ||
            (target == 1 && (applies[PREDICT_REPLICA_DOWN] || scene.prediction.could_win[1])) ||
            (decides_demotion && patroni_timing_of(config->text, 0).demotes)) {
            fail_msg("seed %u: %s", number, scene.texts);
        }
    }
}

static void an_unclear_setting_hides_no_problem_that_is_known(void **state)
{
    struct scene scene;

    (void)state;
    scene_open(&scene, "{'ttl':'20s','synchronous_mode':'ture'}");
    scene.facts.reports[0].key =
        patroni_report_parse(json(&scene, "{'role':'primary','state':'crashed'}"));
    scene.facts.reports[1].key =
        patroni_report_parse(json(&scene, "{'role':'replica','state':'stopped'}"));
    const bool *applies = after(&scene, 0);

    assert_int_equal(outcome_of(applies, COMMITS), PATRONI_NO);
    assert_true(applies[PREDICT_REPLICA_DOWN]);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(blocked_replay_stops_commits_only_under_remote_apply),
        cmocka_unit_test(the_member_key_shows_blocked_replay_without_a_check),
        cmocka_unit_test(a_healthy_backlog_is_not_taken_for_blocked_replay),
        cmocka_unit_test(only_a_conflict_without_a_limit_is_a_problem_in_itself),
        cmocka_unit_test(a_member_that_stays_down_is_reported_but_no_restart_or_base_backup),
        cmocka_unit_test(a_nosync_replica_satisfies_strict_mode_only_if_postgresql_waits_for_it),
        cmocka_unit_test(a_standby_is_stalled_only_if_it_was_reported_behind),
        cmocka_unit_test(an_old_report_of_a_disconnection_needs_the_primarys_check),
        cmocka_unit_test(the_standbys_are_not_blamed_while_the_primary_does_not_respond),
        cmocka_unit_test(an_old_report_of_a_disconnection_counts_for_nothing_after_an_election),
        cmocka_unit_test(a_failed_check_excludes_a_replica_only_if_it_shows_that_it_is_down),
        cmocka_unit_test(the_leader_race_follows_the_release),
        cmocka_unit_test(strict_mode_of_patroni_5_waits_for_an_eligible_standby),
        cmocka_unit_test(only_patroni_5_applies_the_parameters_of_a_role),
        cmocka_unit_test(an_unclear_value_shows_nothing_to_be_well_and_predicts_nothing),
        cmocka_unit_test(an_unclear_setting_hides_no_problem_that_is_known),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
