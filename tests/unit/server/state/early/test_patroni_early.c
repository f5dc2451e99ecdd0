/* Tests whose reads wait for the next holder of a lock, and the command with which version 1.3
 * ends a primary's session. tests/stability replays more of those commands. In this file, JSON is
 * written with single quotes. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/macros.h"
#include "server/state/commands/command.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/primary/lock_wait.h"
#include "tests/unit/support/unit.h"

#define LEADER_KEY SLICE_LITERAL("service/pg/leader")
#define ON "'proconsul':{'early_failover':5}"
#define CONFIG(more) "{'synchronous_mode':true," ON more "}"
#define STRICT(more) CONFIG(",'synchronous_mode_strict':true," more)
#define PRIMARY(api, more)                                                                         \
    "{'conn_url':'postgres://a:5432/p','api_url':'" api "','state':'running'," more "}"
#define VERSION(text) PRIMARY("http://a:8008/patroni", "'role':'primary','version':'" text "'")
#define REPLICA(host, more)                                                                        \
    "{'conn_url':'postgres://" host ":5432/p','role':'replica','state':'running'" more "}"

struct run {
    struct fixture fixture;
    struct buffer command;
    uint64_t index;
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

    (void)snprintf(key, sizeof(key), "service/pg/%s", suffix);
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
static void run_begin(struct run *run, enum feature_level level)
{
    *run = (struct run){0};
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

static void run_end(struct run *run)
{
    fixture_abort(&run->fixture);
    fixture_close(&run->fixture);
    buffer_deinit(&run->command);
}

static void run_record(struct run *run, enum early_phase phase, uint64_t target_id)
{
    command_encode_early_record(&run->command,
                                &(struct early_record){LEADER_KEY, phase, target_id, SLICE_EMPTY});
    assert_true(run_apply(run));
}

/* Arms the rule, and returns the command that version 1.3 would then propose. */
static struct early_end run_arm(struct run *run)
{
    const uint64_t target_id = UINT64_C(0xa1c5e3182b44307c);
    struct kv_entry sync;

    assert_true(kv_find(&run->fixture.txn, text("service/pg/sync"), &sync));
    run_record(run, EARLY_PHASE_ARMED, target_id);
    return (struct early_end){.leader_key = LEADER_KEY,
                              .term = 1,
                              .target_id = target_id,
                              .written_index = sync.modify_index,
                              .delay_ms = 5000,
                              .standby = SLICE_LITERAL("b")};
}

static void encode_end(struct buffer *out, const struct early_end *end)
{
    buffer_put_u8(out, FEATURE_LEVEL_0_9);
    buffer_put_u8(out, COMMAND_EARLY_END);
    buffer_put_u64(out, 0);
    buffer_put_string(out, end->leader_key);
    buffer_put_u64(out, end->term);
    buffer_put_u64(out, end->target_id);
    buffer_put_u64(out, end->written_index);
    buffer_put_u32(out, end->delay_ms);
    buffer_put_string(out, end->standby);
}

/* Applies the command, and checks that it has done both of its jobs or neither. */
static bool run_ends(struct run *run, const struct early_end *end)
{
    struct session session;
    struct kv_entry sync;

    encode_end(&run->command, end);
    const bool ended = run_apply(run);

    assert_int_equal(session_find(&run->fixture.txn, &(struct uuid){{'a'}}, &session), !ended);
    assert_true(kv_find(&run->fixture.txn, text("service/pg/sync"), &sync));
    assert_int_equal(sync.modify_index == run->index, ended);
    return ended;
}

static void an_outdated_decision_has_no_effect(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, FEATURE_LEVEL_1_3);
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
    static const struct {
        const char *key, *value;
        bool ends;
    } writes[] = {
        {"config", CONFIG(",'ttl':40"), false},
        {"sync", "{'leader':'a','sync_standby':'b,c'}", false},
        {"leader", "b", false},
        {"members/a", VERSION("4.0.7"), false},
        {"status", "{'optime':1}", false},
        {"failover", "{'leader':'a'}", false},
        {"failover", "{}", true},
        {"members/b", REPLICA("b", ",'tags':{'nofailover':'false'}"), false},
        {"members/b", REPLICA("b", ",'tags':{'failover_priority':0}"), false},
        {"members/b", REPLICA("b", ",'tags':{'failover_priority':1}"), true},
        {"members/c", "{}", true},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(writes); i++) {
        struct run run;

        run_begin(&run, FEATURE_LEVEL_1_3);
        const struct early_end end = run_arm(&run);

        run_put(&run, writes[i].key, writes[i].value, 0);
        if (run_ends(&run, &end) != writes[i].ends) {
            fail_msg("%s = %s", writes[i].key, writes[i].value);
        }
        run_end(&run);
    }
}

static uint32_t run_wait_ms(struct run *run, const char *node)
{
    return lock_wait_ms(&run->fixture.txn, LEADER_KEY, text(node));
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
    static const char *const others[] = {
        CONFIG(""),
        STRICT("'synchronous_mode':'quorum'"),
        STRICT("'pause':true"),
        STRICT("'standby_cluster':{'host':'x'}"),
        STRICT("'primary_race_backoff':10"),
        STRICT("'postgresql':{'parameters':{'synchronous_commit':'local'}}"),
    };
    struct run run;

    (void)state;
    run_begin(&run, FEATURE_LEVEL_1_3);
    run_put(&run, "config", "{'synchronous_mode':true,'synchronous_mode_strict':true}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), 0);
    run_delete_leader(&run);
    assert_int_equal(run_wait_ms(&run, "c"), LOCK_WAIT_MS_MAX);
    assert_false(run_wait_ms(&run, "a") || run_wait_ms(&run, "b") || run_wait_ms(&run, "app"));
    run_put(&run, "failover", "{'member':'c'}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), 0);
    run_put(&run, "failover", "{'leader':'a','member':'b'}", 0);
    assert_int_equal(run_wait_ms(&run, "c"), LOCK_WAIT_MS_MAX);
    for (size_t i = 0; i < ARRAY_COUNT(others); i++) {
        run_put(&run, "config", others[i], 0);
        assert_int_equal(run_wait_ms(&run, "c"), 0);
    }
    run_end(&run);
}

static void all_replicas_wait_while_a_restarted_holder_retakes_the_lock(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, FEATURE_LEVEL_1_3);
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

/* Behind a load balancer, a server says nothing about the host of a member. */
static void a_server_stands_for_a_standby_only_on_the_same_host(void **state)
{
    static const struct {
        const char *address, *member;
        bool ends;
    } standbys[] = {
        {"b", REPLICA("b", ""), true},
        {"b.example", REPLICA("b.example", ""), true},
        {"10.0.0.1", REPLICA("10.0.0.1", ""), true},
        {"10.0.0.2", REPLICA("10.0.0.2", ""), false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(standbys); i++) {
        struct catalog_registration registration = {
            .node = {.name = text("b"), .address = text("10.0.0.1")},
            .has_service = true,
            .service = {.id = text(CATALOG_CONSUL_SERVICE_ID), .name = text("consul")}};
        struct run run;

        run_begin(&run, FEATURE_LEVEL_1_3);
        command_encode_register(&run.command, &registration);
        assert_true(run_apply(&run));
        registration.service = (struct catalog_service){.id = text("pg/b"),
                                                        .name = text("pg"),
                                                        .address = text(standbys[i].address),
                                                        .port = 5432};
        command_encode_register(&run.command, &registration);
        assert_true(run_apply(&run));
        run_put(&run, "members/b", standbys[i].member, 'b');
        const struct early_end end = run_arm(&run);

        assert_int_equal(run_ends(&run, &end), standbys[i].ends);
        run_end(&run);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_outdated_decision_has_no_effect),
        cmocka_unit_test(a_write_after_the_decision_voids_it),
        cmocka_unit_test(only_a_replica_that_cannot_lead_waits_for_the_next_holder),
        cmocka_unit_test(all_replicas_wait_while_a_restarted_holder_retakes_the_lock),
        cmocka_unit_test(json_is_nested_to_a_limit),
        cmocka_unit_test(a_server_stands_for_a_standby_only_on_the_same_host),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
