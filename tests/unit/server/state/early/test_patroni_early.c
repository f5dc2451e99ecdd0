/* Tests the conditions for early failover in a cluster's keys, and the command that ends the
 * primary's session. In this file, JSON is written with single quotes. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/macros.h"
#include "server/state/commands/command.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_json.h"
#include "tests/unit/support/unit.h"

#define LEADER_KEY SLICE_LITERAL("service/pg/leader")
#define ON "'proconsul':{'early_failover':5}"
#define CONFIG(more) "{'synchronous_mode':true," ON more "}"
#define DELAY(value) "{'synchronous_mode':true,'proconsul':{'early_failover':" value "}}"
#define COMMIT(value) CONFIG(",'postgresql':{'parameters':{" value "}}")
#define PRIMARY(api, more)                                                                         \
    "{'conn_url':'postgres://a:5432/p','api_url':'" api "','state':'running'," more "}"
#define VERSION(text) PRIMARY("http://a:8008/patroni", "'role':'primary','version':'" text "'")
#define LOCAL_IN(section) CONFIG(",'postgresql':{'" section "':{'synchronous_commit':'local'}}")
#define REPLICA(host, more)                                                                        \
    "{'conn_url':'postgres://" host ":5432/p','role':'replica','state':'running'" more "}"

/* Each case changes one key of a cluster that meets all conditions. */
static const struct {
    const char *key, *value;
    enum early_reason reason;
} cases[] = {
    {"config", "{'synchronous_mode':true}", EARLY_OFF},
    {"config", "{'synchronous_mode':true,'x':{" ON "}}", EARLY_OFF},
    {"config", DELAY("0"), EARLY_OFF},
    {"config", DELAY("null"), EARLY_OFF},
    {"config", DELAY("3"), EARLY_READY},
    {"config", DELAY("3.5"), EARLY_READY},
    {"config", DELAY("2.999"), EARLY_BAD_DELAY},
    {"config", DELAY("-5"), EARLY_BAD_DELAY},
    {"config", DELAY("true"), EARLY_BAD_DELAY},
    {"config", DELAY("'5s'"), EARLY_BAD_DELAY},
    {"config", DELAY("4294972.296"), EARLY_BAD_DELAY},
    {"config", "{'synchronous_mode':true," ON, EARLY_BAD_CONFIG},
    {"config", CONFIG("") "x", EARLY_BAD_CONFIG},
    {"config", CONFIG(",'x':[1,]"), EARLY_BAD_CONFIG},
    {"config", CONFIG(",'x':[{},[],-1.5e+3,'\\u00e9\\n',null]"), EARLY_READY},
    {"config", CONFIG(",'ttl':'20s'"), EARLY_BAD_CONFIG},
    {"config", CONFIG(",'ttl':'20'"), EARLY_READY},
    {"config", "{" ON "}", EARLY_ASYNCHRONOUS},
    {"config", "{'x':{'synchronous_mode':true}," ON "}", EARLY_ASYNCHRONOUS},
    {"config", CONFIG(",'synchronous_mode':false"), EARLY_ASYNCHRONOUS},
    {"config", CONFIG(",'synchronous_mod\\u0065':false"), EARLY_BAD_DELAY},
    {"config", "{ 'synchronous_mode' : 'On' , " ON " }", EARLY_READY},
    {"config", "{'synchronous_mode':'quorum'," ON "}", EARLY_QUORUM},
    {"config", COMMIT("'synchronous_commit':'remote_apply'"), EARLY_READY},
    {"config", COMMIT("'synchronous_commit':'local'"), EARLY_LOCAL_COMMIT},
    {"config", COMMIT("'Synchronous_Commit':false"), EARLY_LOCAL_COMMIT},
    {"config", LOCAL_IN("parameters_primary"), EARLY_LOCAL_COMMIT},
    {"config", LOCAL_IN("recovery_conf"), EARLY_LOCAL_COMMIT},
    {"config", CONFIG(",'pause':false,'standby_cluster':null,'primary_race_backoff':0"),
     EARLY_READY},
    {"config", CONFIG(",'pause':true"), EARLY_PAUSED},
    {"config", CONFIG(",'standby_cluster':{'host':'x'}"), EARLY_STANDBY_CLUSTER},
    {"config", CONFIG(",'standby_cluster':{'host':null,'primary_slot_name':'x'}"), EARLY_READY},
    {"config", CONFIG(",'primary_race_backoff':10"), EARLY_RACE_BACKOFF},
    {"failover", "{}", EARLY_READY},
    {"failover", "{'leader':'a'}", EARLY_FAILOVER_KEY},
    {"leader", "b", EARLY_NO_PRIMARY},
    {"members/a", PRIMARY("http://a:8008/", "'role':'replica'"), EARLY_NO_PRIMARY},
    {"members/a", PRIMARY("http://a:8008/", "'role':'standby_leader'"), EARLY_STANDBY_CLUSTER},
    {"members/a", PRIMARY("http://a:8008/", "'role':'master','pause':true"), EARLY_PAUSED},
    {"members/a", PRIMARY("http://elsewhere:8008/", "'role':'master'"), EARLY_ADDRESS},
    {"members/a", PRIMARY("http://a:73544/", "'role':'master'"), EARLY_ADDRESS},
    {"members/a", "{'conn_url':'postgres://x/p','role':'master','state':'running'}", EARLY_UNTIED},
    {"members/a", VERSION(""), EARLY_OLD_PATRONI},
    {"members/a", VERSION("3.3.9"), EARLY_OLD_PATRONI},
    {"members/a", VERSION("4.0"), EARLY_OLD_PATRONI},
    {"members/a", VERSION("4.0.5"), EARLY_OLD_PATRONI},
    {"members/a", VERSION("4.0.10"), EARLY_READY},
    {"members/a", VERSION("4.1.0"), EARLY_READY},
    {"members/a", VERSION("10.0.0"), EARLY_READY},
    {"sync", "{'leader':'a','sync_standby':null}", EARLY_NO_SYNC},
    {"sync", "{'leader':'c','sync_standby':'b'}", EARLY_NO_SYNC},
    {"sync", "{'leader':'a','sync_standby':'b,c','quorum':1}", EARLY_NO_SYNC},
    {"sync", "{'leader':'a','sync_standby':'b'", EARLY_NO_SYNC},
    {"sync", "{'leader':'a','sync_standby':'x,B','quorum':0}", EARLY_READY},
    {"sync", "{'leader':'a','sync_standby':'a,bb'}", EARLY_NO_SUCCESSOR},
    {"members/b", REPLICA("b", ",'tags':{'nofailover':false,'failover_priority':1}"), EARLY_READY},
    {"members/b", REPLICA("b", ",'tags':{'nofailover':true}"), EARLY_NO_SUCCESSOR},
    {"members/b", REPLICA("b", ",'tags':{'nofailover':'false'}"), EARLY_NO_SUCCESSOR},
    {"members/b", REPLICA("b", ",'tags':{'failover_priority':0}"), EARLY_NO_SUCCESSOR},
    {"members/b", "{'conn_url':'postgres://b:5432/p','role':'replica','state':'starting'}",
     EARLY_NO_SUCCESSOR},
};

struct run {
    struct fixture fixture;
    struct buffer command;
    uint64_t index;
    const char *prefix;
};

static bool run_apply(struct run *run)
{
    struct command_result result;

    assert_int_equal(command_apply(&run->fixture.txn, 1, ++run->index, buffer_slice(&run->command),
                                   NULL, &result),
                     0);
    buffer_clear(&run->command);
    return result.ok;
}

/* Returns a copy of `value` with double quotes, which the caller frees. */
static char *json_of(const char *value)
{
    char *json = strdup(value);

    for (char *at = strchr(json, '\''); at != NULL; at = strchr(at, '\'')) {
        *at = '"';
    }
    return json;
}

/* Writes a key. If `member` is not 0, that member's session locks it. */
static void run_put(struct run *run, const char *suffix, const char *value, char member)
{
    char key[64], *json = json_of(value);

    (void)snprintf(key, sizeof(key), "%s/%s", run->prefix, suffix);
    command_encode_kv(&run->command, member != 0 ? COMMAND_KV_LOCK : COMMAND_KV_SET, text(key),
                      text(json), 0, 0, &(struct uuid){{(uint8_t)member}});
    assert_true(run_apply(run));
    free(json);
}

static void run_session(struct run *run, char id, const char *member, const char *node)
{
    char name[8];

    (void)snprintf(name, sizeof(name), "pg-%s", member);
    command_encode_session_create(&run->command, &(struct session){.id = {{(uint8_t)id}},
                                                                   .name = text(name),
                                                                   .node = text(node),
                                                                   .ttl = text("15s"),
                                                                   .ttl_ms = 15000,
                                                                   .behavior = SESSION_DELETE});
    assert_true(run_apply(run));
}

/* Adds a member, whose name is also that of its node and its address. */
static void run_join(struct run *run, const char *name, const char *value)
{
    char id[16];

    (void)snprintf(id, sizeof(id), "pg/%s", name);
    command_encode_register(&run->command,
                            &(struct catalog_registration){
                                .node = {.name = text(name), .address = text(name)},
                                .has_service = true,
                                .service = {.id = text(id), .name = text("pg"), .port = 5432}});
    assert_true(run_apply(run));
    run_session(run, name[0], name, name);
    (void)snprintf(id, sizeof(id), "members/%s", name);
    run_put(run, id, value, name[0]);
}

/* Creates a cluster with the primary a, the synchronous standby b and the replica c. */
static void run_begin_at(struct run *run, const char *prefix, enum feature_level level)
{
    *run = (struct run){.prefix = prefix};
    fixture_open_at(&run->fixture, level);
    fixture_begin(&run->fixture);
    command_encode_feature_level(&run->command, level);
    assert_true(run_apply(run));
    command_encode_primary_switch(&run->command, true);
    assert_true(run_apply(run));
    run_join(run, "a", VERSION("4.0.6"));
    run_join(run, "b", REPLICA("b", ""));
    run_join(run, "c", REPLICA("c", ""));
    run_put(run, "leader", "a", 'a');
    run_put(run, "sync", "{'leader':'a','sync_standby':'b'}", 0);
    run_put(run, "config", CONFIG(""), 0);
}

static void run_begin(struct run *run, const char *prefix)
{
    run_begin_at(run, prefix, FEATURE_LEVEL_MAX);
}

static void run_end(struct run *run)
{
    fixture_abort(&run->fixture);
    fixture_close(&run->fixture);
    buffer_deinit(&run->command);
}

static struct early_plan run_inspect(struct run *run, struct slice leader_key)
{
    struct early_plan plan;

    early_inspect(&run->fixture.txn, leader_key, &plan);
    return plan;
}

static void run_record(struct run *run, enum early_phase phase, uint64_t target_id)
{
    command_encode_early_record(&run->command,
                                &(struct early_record){LEADER_KEY, phase, target_id, SLICE_EMPTY});
    assert_true(run_apply(run));
}

/* Arms the rule, and returns the command that the leader would then propose. */
static struct early_end run_arm(struct run *run)
{
    const struct early_plan plan = run_inspect(run, LEADER_KEY);

    assert_int_equal(plan.reason, EARLY_READY);
    run_record(run, EARLY_PHASE_ARMED, plan.target.id);
    return (struct early_end){.leader_key = LEADER_KEY,
                              .term = 1,
                              .target_id = plan.target.id,
                              .written_index = plan.written_index,
                              .delay_ms = plan.delay_ms,
                              .standby = SLICE_LITERAL("b")};
}

/* Applies the command, and checks that it has done both of its jobs or neither. */
static bool run_ends(struct run *run, const struct early_end *end)
{
    struct session session;
    struct kv_entry sync;

    command_encode_early_end(&run->command, end);
    const bool ended = run_apply(run);

    assert_int_equal(session_find(&run->fixture.txn, &(struct uuid){{'a'}}, &session), !ended);
    assert_true(kv_find(&run->fixture.txn, text("service/pg/sync"), &sync));
    assert_int_equal(sync.modify_index == run->index, ended);
    return ended;
}

/* The foreign node sorts before the members, and declares itself to be each of them. */
static void a_foreign_declaration_does_not_change_the_plan(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    const struct early_end end = run_arm(&run);

    for (const char *member = "abc"; *member != '\0'; member++) {
        struct catalog_registration foreign = {
            .node = {.name = text("0"), .address = text("x")},
            .has_service = true,
            .service = {.id = slice_from(member, 1), .name = text("web")}};
        struct buffer meta = {0};
        struct primary_tie tie;

        strings_pack_add(&meta, text(PRIMARY_META_KEY));
        strings_pack_add(&meta, LEADER_KEY);
        strings_pack_add(&meta, text(PRIMARY_META_MEMBER));
        strings_pack_add(&meta, foreign.service.id);
        foreign.service.meta = strings_from_packed(buffer_slice(&meta), 4);
        command_encode_register(&run.command, &foreign);
        buffer_deinit(&meta);
        assert_true(run_apply(&run));
        assert_true(primary_tie_find(&run.fixture.txn, text("0"), foreign.service.id, &tie));
    }
    const struct early_plan plan = run_inspect(&run, LEADER_KEY);

    assert_int_equal(plan.target.id, end.target_id);
    assert_int_equal(plan.standby_count, 1);
    assert_true(run_ends(&run, &end));
    run_end(&run);
}

static void the_command_tests_every_condition_again(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct run run;

        run_begin(&run, "service/pg");
        struct early_end end = run_arm(&run);

        run_put(&run, cases[i].key, cases[i].value, 0);
        const struct early_plan plan = run_inspect(&run, LEADER_KEY);

        if (plan.reason == EARLY_READY) {
            end = run_arm(&run);
        }
        if (plan.reason != cases[i].reason ||
            run_ends(&run, &end) != (plan.reason == EARLY_READY)) {
            fail_msg("%s = %s: reason %d", cases[i].key, cases[i].value, plan.reason);
        }
        run_end(&run);
    }
}

static void an_outdated_decision_has_no_effect(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    const struct early_end end = run_arm(&run);
    struct early_end others[] = {end, end, end, end, end};

    others[0].term++;
    others[1].target_id++;
    others[2].written_index--;
    others[3].delay_ms--;
    others[4].standby = SLICE_LITERAL("c");
    for (size_t i = 0; i < ARRAY_COUNT(others); i++) {
        assert_false(run_ends(&run, &others[i]));
    }
    run_record(&run, EARLY_PHASE_FORBIDDEN, 0);
    assert_false(run_ends(&run, &end));
    (void)run_arm(&run);
    primary_rebuild(&(struct primary_write){.txn = &run.fixture.txn, .index = run.index});
    assert_false(run_ends(&run, &end)); /* A restore disarms the rule. */
    (void)run_arm(&run);
    run_session(&run, 'y', "a", "c"); /* Anyone can use that name on another node. */
    run_session(&run, 'x', "a", "a");
    assert_false(run_ends(&run, &end)); /* Patroni has restarted. */
    command_encode_session_destroy(&run.command, &(struct uuid){{'x'}}, SLICE_EMPTY);
    assert_true(run_apply(&run));
    assert_true(run_ends(&run, &end));
    run_end(&run);
}

static void a_write_after_the_decision_voids_it(void **state)
{
    static const char *const writes[][2] = {
        {"config", CONFIG(",'ttl':40")},
        {"sync", "{'leader':'a','sync_standby':'b,c'}"},
        {"members/a", VERSION("4.0.7")},
        {"status", "{'optime':1}"},
    };
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    for (size_t i = 0; i < ARRAY_COUNT(writes); i++) {
        const struct early_end end = run_arm(&run);

        run_put(&run, writes[i][0], writes[i][1], 0);
        assert_false(run_ends(&run, &end));
    }
    run_end(&run);
}

#define ROW(name, state) "{'application_name': '" name "', 'sync_state': '" state "'}"
#define ROWS(rows) "{'replication': [" rows "]}"

static void the_fence_is_read_from_the_rest_api(void **state)
{
    static const struct {
        const char *body, *standbys;
        bool fenced;
    } responses[] = {
        {ROWS(ROW("c", "async") " , " ROW("B", "sync")), "b", true},
        {ROWS(ROW("b", "sync") "," ROW("c", "sync")), "b,c", true},
        {ROWS(ROW("b", "sync") "," ROW("c", "async")), "b,c", false},
        {ROWS(ROW("b", "sync") "," ROW("c", "potential")), "b", false},
        {ROWS(ROW("b", "quorum")), "b", false},
        {ROWS(ROW("bb", "sync")), "b", false},
        {ROWS(ROW("b", "sync")), "", false},
        {ROWS(""), "b", false},
        {"{'replication':[" ROW("b", "sync") "],'pause':true}", "b", false},
        {"{'replication':[" ROW("b", "sync"), "b", false},
        {"{'state':'stopped'}", "b", false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(responses); i++) {
        char *body = json_of(responses[i].body);

        if (patroni_api_is_fenced(text(body), text(responses[i].standbys)) != responses[i].fenced) {
            fail_msg("%s with the standbys %s", body, responses[i].standbys);
        }
        free(body);
    }
}

static void an_older_level_still_arms_with_a_rejected_configuration(void **state)
{
    struct run run;

    (void)state;
    run_begin_at(&run, "service/pg", FEATURE_LEVEL_1_3);
    run_put(&run, "config", CONFIG(",'ttl':'20s'"), 0);
    assert_int_equal(run_inspect(&run, LEADER_KEY).reason, EARLY_READY);
    run_end(&run);
}

static void a_citus_group_waits_for_the_ttl(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg/1");
    assert_int_equal(run_inspect(&run, text("service/pg/1/leader")).reason, EARLY_CITUS);
    run_end(&run);
}

static uint32_t run_wait_ms(struct run *run, const char *node)
{
    return early_node_wait_ms(&run->fixture.txn, LEADER_KEY, text(node));
}

static void run_delete_leader(struct run *run)
{
    command_encode_kv(&run->command, COMMAND_KV_DELETE, LEADER_KEY, SLICE_EMPTY, 0, 0, NULL);
    assert_true(run_apply(run));
}

/* Lets a member lock its key with a second session, as Patroni does after a restart. */
static void run_renew_key(struct run *run, const char *member, const char *value, char session)
{
    char key[32];

    (void)snprintf(key, sizeof(key), "service/pg/members/%s", member);
    command_encode_kv(&run->command, COMMAND_KV_DELETE, text(key), SLICE_EMPTY, 0, 0, NULL);
    assert_true(run_apply(run));
    run_put(run, key + strlen("service/pg/"), value, session);
}

static void only_a_replica_that_cannot_lead_waits_for_the_next_holder(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    run_put(&run, "config", "{'synchronous_mode':true,'synchronous_mode_strict':true}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), 0);
    run_delete_leader(&run);
    assert_int_equal(run_wait_ms(&run, "c"), EARLY_WAIT_MS_MAX);
    assert_false(run_wait_ms(&run, "a") || run_wait_ms(&run, "b") || run_wait_ms(&run, "app"));
    run_put(&run, "failover", "{'member':'c'}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), 0);
    run_put(&run, "failover", "{'leader':'a','member':'b'}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), EARLY_WAIT_MS_MAX);
    run_put(&run, "config", CONFIG(""), 0);
    assert_int_equal(run_wait_ms(&run, "c"), 0);
    run_end(&run);
}

static void all_replicas_wait_while_a_restarted_holder_retakes_the_lock(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    run_put(&run, "config", "{'synchronous_mode':true}", 0);
    run_session(&run, 'A', "a", "a");
    assert_int_equal(run_wait_ms(&run, "b"), 0);
    run_delete_leader(&run);
    assert_int_equal(run_wait_ms(&run, "b"), 1000);
    assert_int_equal(run_wait_ms(&run, "c"), 1000);
    assert_false(run_wait_ms(&run, "a") || run_wait_ms(&run, "app"));

    /* Once its member key has the new session, a missing leader key is a release. */
    run_renew_key(&run, "a", VERSION("4.0.6"), 'A');
    assert_int_equal(run_wait_ms(&run, "b"), 0);
    run_end(&run);
}

/* The servers may have restarted before they could record that the lock was taken again. */
static void a_record_does_not_cover_a_lock_that_was_taken_again(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    struct early_end end = run_arm(&run);

    run_delete_leader(&run);
    run_put(&run, "leader", "a", 'a');
    end.written_index = run_inspect(&run, LEADER_KEY).written_index;
    assert_false(run_ends(&run, &end));
    run_end(&run);
}

static void a_restart_counts_only_if_every_standby_has_restarted(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    run_put(&run, "sync", "{'leader':'a','sync_standby':'b,c'}", 0);
    const uint64_t target_id = run_inspect(&run, LEADER_KEY).target.id, before = run.index;

    run_session(&run, 'B', "b", "b");
    run_renew_key(&run, "b", REPLICA("b", ""), 'B');
    assert_int_equal(run_inspect(&run, LEADER_KEY).restart_index, 0);
    run_session(&run, 'C', "c", "c");
    run_renew_key(&run, "c", REPLICA("c", ""), 'C');
    assert_int_equal(run_inspect(&run, LEADER_KEY).restart_index, before + 1);

    /* The primary keeps its ID while no standby is running, so that the record stays valid. */
    run_put(&run, "members/b", "{}", 'B');
    run_put(&run, "members/c", "{}", 'C');
    assert_int_equal(run_inspect(&run, LEADER_KEY).reason, EARLY_NO_SUCCESSOR);
    assert_int_equal(run_inspect(&run, LEADER_KEY).target.id, target_id);
    run_end(&run);
}

static void json_is_nested_to_a_limit(void **state)
{
    (void)state;
    for (size_t depth = PATRONI_JSON_DEPTH_MAX; depth <= PATRONI_JSON_DEPTH_MAX + 1; depth++) {
        struct buffer json = {0};

        for (size_t i = 0; i < 2 * depth; i++) {
            buffer_append_text(&json, i == depth ? "0" : "");
            buffer_append_text(&json, i < depth ? "{\"a\":" : "}");
        }
        assert_int_equal(patroni_json_is_object(buffer_slice(&json)),
                         depth == PATRONI_JSON_DEPTH_MAX);
        buffer_deinit(&json);
    }
}

static void the_status_ignores_a_record_about_another_primary(void **state)
{
    static const struct {
        enum early_phase phase;
        enum early_reason same, other;
    } phases[] = {
        {EARLY_PHASE_ARMED, EARLY_READY, EARLY_PENDING},
        {EARLY_PHASE_SILENT, EARLY_NO_RESPONSE, EARLY_PENDING},
        {EARLY_PHASE_UNREACHED, EARLY_UNREACHED, EARLY_PENDING},
        {EARLY_PHASE_UNFENCED, EARLY_UNFENCED, EARLY_PENDING},
        {EARLY_PHASE_ASKING, EARLY_NO_RESPONSE, EARLY_NO_RESPONSE},
        {EARLY_PHASE_NONE, EARLY_PENDING, EARLY_PENDING},
    };
    struct run run;

    (void)state;
    run_begin(&run, "service/pg");
    const uint64_t id = run_inspect(&run, LEADER_KEY).target.id;

    for (size_t i = 0; i < ARRAY_COUNT(phases); i++) {
        run_record(&run, phases[i].phase, id);
        assert_int_equal(early_status(&run.fixture.txn, LEADER_KEY).reason, phases[i].same);
        run_record(&run, phases[i].phase, id + 1);
        assert_int_equal(early_status(&run.fixture.txn, LEADER_KEY).reason, phases[i].other);
    }
    run_record(&run, EARLY_PHASE_ARMED, id);
    run_put(&run, "config", CONFIG(",'pause':true"), 0);
    assert_int_equal(early_status(&run.fixture.txn, LEADER_KEY).reason, EARLY_PAUSED);
    run_end(&run);
}

/* Behind a load balancer, a server's probes say nothing about what the standby can reach. */
static void a_server_probes_for_a_standby_only_on_the_same_host(void **state)
{
    static const struct {
        const char *address, *member;
        enum early_reason reason;
    } standbys[] = {
        {"b", REPLICA("b", ""), EARLY_READY},
        {"b.example", REPLICA("b.example", ""), EARLY_READY},
        {"10.0.0.1", REPLICA("10.0.0.1", ""), EARLY_READY},
        {"10.0.0.2", REPLICA("10.0.0.2", ""), EARLY_NO_AGENT},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(standbys); i++) {
        struct catalog_registration registration = {
            .node = {.name = text("b"), .address = text("10.0.0.1")},
            .has_service = true,
            .service = {.id = text(CATALOG_CONSUL_SERVICE_ID), .name = text("consul")}};
        struct run run;

        run_begin(&run, "service/pg");
        command_encode_register(&run.command, &registration);
        assert_true(run_apply(&run));
        registration.service = (struct catalog_service){.id = text("pg/b"),
                                                        .name = text("pg"),
                                                        .address = text(standbys[i].address),
                                                        .port = 5432};
        command_encode_register(&run.command, &registration);
        assert_true(run_apply(&run));
        run_put(&run, "members/b", standbys[i].member, 'b');
        assert_int_equal(run_inspect(&run, LEADER_KEY).reason, standbys[i].reason);
        run_end(&run);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_foreign_declaration_does_not_change_the_plan),
        cmocka_unit_test(the_command_tests_every_condition_again),
        cmocka_unit_test(an_outdated_decision_has_no_effect),
        cmocka_unit_test(a_write_after_the_decision_voids_it),
        cmocka_unit_test(the_fence_is_read_from_the_rest_api),
        cmocka_unit_test(an_older_level_still_arms_with_a_rejected_configuration),
        cmocka_unit_test(a_citus_group_waits_for_the_ttl),
        cmocka_unit_test(only_a_replica_that_cannot_lead_waits_for_the_next_holder),
        cmocka_unit_test(all_replicas_wait_while_a_restarted_holder_retakes_the_lock),
        cmocka_unit_test(a_record_does_not_cover_a_lock_that_was_taken_again),
        cmocka_unit_test(a_restart_counts_only_if_every_standby_has_restarted),
        cmocka_unit_test(json_is_nested_to_a_limit),
        cmocka_unit_test(the_status_ignores_a_record_about_another_primary),
        cmocka_unit_test(a_server_probes_for_a_standby_only_on_the_same_host),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
