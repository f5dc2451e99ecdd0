/* Tests the agent against a fake consensus module that has a store but no Raft (http_fixture.h).
 * The tests cover what the agent writes to the catalog, what it persists on disk, and which version
 * of a service or check wins when the agent's and the catalog's differ. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/state/commands/restore.h"
#include "tests/unit/support/agent_fixture.h"
#include "tests/unit/support/unit.h"

static int setup(void **state)
{
    struct fixture *fixture = fixture_new();

    strcpy(fixture->data_dir, "/tmp/proconsul-agent-XXXXXX");
    assert_non_null(mkdtemp(fixture->data_dir));
    fixture->http.config.data_dir = fixture->data_dir;
    fixture->http.config.reloadable.check_update_interval_ms = 300000;
    agent_open(fixture);
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    fixture_free(*state);
    return 0;
}

/* Runs the event loop until the agent is idle: none of its catalog writes is in flight, and no sync
 * with the catalog is due. */
static void wait_idle(struct fixture *fixture)
{
    for (int quiet = 0; quiet < 20;) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        const bool busy = fixture->agent->proposals_in_flight > 0 ||
                          uv_timer_get_due_in(&fixture->agent->sync_timer) == 0;
        quiet = busy ? 0 : quiet + 1;
    }
}

static int register_service(struct fixture *fixture, const char *text, struct errmsg *err)
{
    json_t *json = json_loads(text, JSON_DECODE_ANY, NULL);

    assert_non_null(json);
    const int rc = agent_service_register(fixture->agent, NULL, json, false, err);
    json_decref(json);
    return rc;
}

static int register_check(struct fixture *fixture, const char *text, struct errmsg *err)
{
    json_t *json = json_loads(text, JSON_DECODE_ANY, NULL);

    assert_non_null(json);
    const int rc = agent_check_register(fixture->agent, NULL, json, err);
    json_decref(json);
    return rc;
}

static void must_register_service(struct fixture *fixture, const char *text)
{
    struct errmsg err = {""};
    const int rc = register_service(fixture, text, &err);

    if (rc != AGENT_OK) {
        print_error("%s\n", err.text);
    }
    assert_int_equal(rc, AGENT_OK);
}

static const char *catalog_has(struct fixture *fixture, const char *node, const char *id)
{
    return fake_service_has(&fixture->http.consensus, node, id);
}

static const char *catalog_check_has(struct fixture *fixture, const char *node, const char *id)
{
    return fake_check_has(&fixture->http.consensus, node, id);
}

static void apply(struct fixture *fixture, struct buffer *command)
{
    struct command_result result;

    assert_false(command->failed);
    fake_apply(&fixture->http.consensus, command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(command);
}

/* Writes a service directly into the catalog under the agent's node, bypassing the agent. */
static void catalog_write_service(struct fixture *fixture, const char *id, const char *name,
                                  const char *tag, bool override)
{
    struct buffer command = {0};
    struct buffer tags = {0};

    strings_pack_add(&tags, slice_from_text(tag));
    const struct catalog_registration registration = {
        .node = {.id = SLICE_EMPTY,
                 .name = SLICE_LITERAL("node1"),
                 .address = SLICE_LITERAL("10.0.0.1"),
                 .datacenter = SLICE_LITERAL("dc1"),
                 .tagged_addresses = STRINGS_NULL,
                 .meta = STRINGS_NULL},
        .skip_node_update = true,
        .has_service = true,
        .service = {.node = SLICE_LITERAL("node1"),
                    .kind = SLICE_EMPTY,
                    .id = slice_from_text(id),
                    .name = slice_from_text(name),
                    .tags = strings_from_packed(buffer_slice(&tags), 1),
                    .meta = STRINGS_NULL,
                    .address = SLICE_EMPTY,
                    .tagged_addresses = STRINGS_NULL,
                    .weight_passing = 1,
                    .weight_warning = 1,
                    .enable_tag_override = override,
                    .extra = SLICE_EMPTY},
        .checks = SLICE_EMPTY,
    };
    command_encode_register(&command, &registration);
    apply(fixture, &command);
    buffer_deinit(&tags);
}

static void compare_now(struct fixture *fixture)
{
    fixture->agent->full_due_ms = 0;
    agent_sync_kick(fixture->agent);
    wait_idle(fixture);
}

static const char PATRONI[] =
    "{\"name\":\"batman\",\"enabletagoverride\":true,\"id\":\"batman/postgres-0\","
    "\"address\":\"127.0.0.1\",\"port\":5361,\"tags\":[\"replica\"],"
    "\"checks\":[{\"http\":\"http://127.0.0.1:1/replica\",\"interval\":\"5s\","
    "\"DeregisterCriticalServiceAfter\":\"150.0s\"}]}";

/* The check first runs at a random point in its interval, so it may already have an output. */
static void assert_patroni_is_critical(struct fixture *fixture)
{
    assert_memory_equal(catalog_check_has(fixture, "node1", "service:batman/postgres-0"),
                        "critical: ", strlen("critical: "));
}

static void a_patroni_service_is_registered_and_deregistered(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err;

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
    assert_patroni_is_critical(fixture);

    assert_int_equal(
        agent_service_deregister(fixture->agent, NULL, SLICE_LITERAL("batman/postgres-0"), &err),
        AGENT_OK);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"), "");
    assert_string_equal(catalog_check_has(fixture, "node1", "service:batman/postgres-0"), "");
    assert_int_equal(fixture->agent->service_count, 0);
    assert_int_equal(fixture->agent->check_count, 0);
}

/* Registers a service with four checks, so that both limits of the agent are reached together. */
static int register_leftover(struct fixture *fixture, unsigned number, struct errmsg *err)
{
    char text[256];

    (void)snprintf(text, sizeof(text),
                   "{\"name\":\"app\",\"id\":\"app/%u\",\"checks\":[{\"ttl\":\"1h\"},"
                   "{\"ttl\":\"1h\"},{\"ttl\":\"1h\"},{\"ttl\":\"1h\"}]}",
                   number);
    return register_service(fixture, text, err);
}

/* Regression test: Patroni deregisters while PostgreSQL is stopped, and could not register again
 * once another client had taken the last slot. */
static void other_services_cannot_take_the_slot_of_patroni(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err;

    agent_shut(fixture);
    fixture->http.config.data_dir = NULL; /* Saving 20,000 files would take too long. */
    agent_open(fixture);
    for (unsigned i = 0; i < AGENT_SERVICES_MAX; i++) {
        assert_int_equal(register_leftover(fixture, i, &err), AGENT_OK);
    }
    must_register_service(fixture, PATRONI);
    assert_non_null(agent_check_find(fixture->agent, SLICE_LITERAL("service:batman/postgres-0")));

    assert_int_equal(register_leftover(fixture, 0, &err), AGENT_OK);
    assert_int_equal(register_leftover(fixture, AGENT_SERVICES_MAX, &err), AGENT_EINTERNAL);
    assert_string_equal(err.text, "too many services on this agent (limit: 4096)");
    assert_int_equal(register_check(fixture, "{\"name\":\"c\",\"ttl\":\"1h\"}", &err),
                     AGENT_EINTERNAL);
    assert_string_equal(err.text, "too many checks on this agent (limit: 16384)");
    /* A replacement must not move a service into the full class. */
    assert_int_equal(register_service(fixture, "{\"name\":\"batman/postgres-0\"}", &err),
                     AGENT_EINTERNAL);
}

static void patroni_does_not_wait_for_the_writes_of_other_services(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err;

    wait_idle(fixture);
    for (unsigned i = 0; i < 3 * AGENT_PROPOSALS_MAX; i++) {
        assert_int_equal(register_leftover(fixture, i, &err), AGENT_OK);
    }
    must_register_service(fixture, PATRONI);
    agent_send_changes(fixture->agent);
    assert_true(
        agent_service_find(fixture->agent, SLICE_LITERAL("batman/postgres-0"))->sync.in_flight);
}

static void definitions_are_refused_with_consuls_messages(void **state)
{
    static const struct {
        const char *name, *text, *expected;
        bool check;
        int rc;
    } cases[] = {
        {"no name", "{}", "Missing service name", false, AGENT_EINVAL},
        {"not an object", "[]",
         "Request decode failed: json: cannot unmarshal array into Go value of type ", false,
         AGENT_EINVAL},
        {"unknown member", "{\"Name\":\"s\",\"Bogus\":1}",
         "Request decode failed: json: unknown field \"Bogus\"", false, AGENT_EINVAL},
        {"port as text", "{\"Name\":\"s\",\"Port\":\"80\"}",
         "Request decode failed: json: cannot unmarshal string into Go struct field .Port of type "
         "int",
         false, AGENT_EINVAL},
        {"any address", "{\"Name\":\"s\",\"Address\":\"0.0.0.0\"}", "Invalid service address",
         false, AGENT_EINVAL},
        {"weights", "{\"Name\":\"s\",\"Weights\":{\"Passing\":0,\"Warning\":1}}",
         "Invalid Weights: Passing must be greater than 0", false, AGENT_EINVAL},
        {"meta key", "{\"Name\":\"s\",\"Meta\":{\"a b\":\"c\"}}",
         "Invalid Service Meta: Couldn't load metadata pair ('a b', 'c'): Key contains invalid "
         "characters",
         false, AGENT_EINVAL},
        {"check without interval", "{\"Name\":\"s\",\"Check\":{\"HTTP\":\"http://x/\"}}",
         "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks", false,
         AGENT_EINVAL},
        {"check status", "{\"Name\":\"s\",\"Check\":{\"TTL\":\"1s\",\"Status\":\"bogus\"}}",
         "Status for checks must 'passing', 'warning', 'critical'", false, AGENT_EINVAL},
        {"check member ID in a service", "{\"Name\":\"s\",\"Check\":{\"ID\":\"x\",\"TTL\":\"1s\"}}",
         "Request decode failed: json: unknown field \"ID\"", false, AGENT_EINVAL},
        {"script", "{\"Name\":\"s\",\"Check\":{\"Args\":[\"/bin/true\"],\"Interval\":\"1s\"}}",
         "Scripts are disabled on this agent from remote calls; to enable, configure "
         "'enable_script_checks' to true",
         false, AGENT_EINTERNAL},
        {"check without name", "{\"TTL\":\"10s\"}", "Missing check name", true, AGENT_EINVAL},
        {"check member CheckID", "{\"CheckID\":\"c\",\"Name\":\"c\",\"TTL\":\"10s\"}",
         "Request decode failed: json: unknown field \"CheckID\"", true, AGENT_EINVAL},
        {"TTL and interval", "{\"Name\":\"c\",\"TTL\":\"10s\",\"Interval\":\"10s\"}",
         "Invalid check: Interval and TTL cannot both be specified", true, AGENT_EINVAL},
        {"negative TTL", "{\"Name\":\"c\",\"TTL\":\"-1s\"}",
         "Invalid check: TTL must be > 0 for TTL checks", true, AGENT_EINVAL},
        {"no kind", "{\"Name\":\"c\"}", "Invalid check: TTL must be > 0 for TTL checks", true,
         AGENT_EINVAL},
        {"bad status", "{\"Name\":\"c\",\"TTL\":\"10s\",\"Status\":\"x\"}", "Bad check status",
         true, AGENT_EINVAL},
        {"no such service", "{\"Name\":\"c\",\"TTL\":\"10s\",\"ServiceID\":\"none\"}",
         "ServiceID \"none\" does not exist", true, AGENT_ENOTFOUND},
    };
    struct fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};
        print_message("  %s\n", cases[i].name);
        const int rc = cases[i].check ? register_check(fixture, cases[i].text, &err)
                                      : register_service(fixture, cases[i].text, &err);
        assert_string_equal(err.text, cases[i].expected);
        assert_int_equal(rc, cases[i].rc);
        assert_int_equal(fixture->agent->service_count, 0);
        assert_int_equal(fixture->agent->check_count, 0);
    }
}

static void checks_of_a_service_are_numbered_from_its_id(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, "{\"ID\":\"a\",\"Name\":\"s\",\"Check\":{\"TTL\":\"1h\"}}");
    must_register_service(
        fixture, "{\"ID\":\"b\",\"Name\":\"s\",\"Checks\":[{\"TTL\":\"1h\"},{\"CheckID\":\"own\","
                 "\"TTL\":\"1h\"},{\"TTL\":\"1h\",\"Status\":\"passing\"}]}");
    assert_non_null(agent_check_find(fixture->agent, SLICE_LITERAL("service:a")));
    assert_non_null(agent_check_find(fixture->agent, SLICE_LITERAL("service:b:1")));
    assert_non_null(agent_check_find(fixture->agent, SLICE_LITERAL("own")));
    assert_non_null(agent_check_find(fixture->agent, SLICE_LITERAL("service:b:3")));
    assert_int_equal(fixture->agent->check_count, 4);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:b:3"), "passing: ");
}

static void a_check_registered_again_keeps_its_status(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    must_register_service(fixture, "{\"Name\":\"s\",\"Tags\":[\"replica\"],"
                                   "\"Check\":{\"TTL\":\"1h\"}}");
    assert_int_equal(agent_check_update_ttl(fixture->agent, NULL, SLICE_LITERAL("service:s"),
                                            "passing", SLICE_LITERAL("up"), &err),
                     AGENT_OK);
    must_register_service(fixture, "{\"Name\":\"s\",\"Tags\":[\"primary\"],"
                                   "\"Check\":{\"TTL\":\"1h\",\"Status\":\"critical\"}}");
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s"), "passing: up");
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s primary 0");
}

static void a_ttl_that_lapses_becomes_critical(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    assert_int_equal(
        register_check(fixture, "{\"Name\":\"c\",\"TTL\":\"30ms\",\"Status\":\"passing\"}", &err),
        AGENT_OK);
    assert_int_equal(agent_check_update_ttl(fixture->agent, NULL, SLICE_LITERAL("c"), "passing",
                                            SLICE_LITERAL("ok"), &err),
                     AGENT_OK);
    while (strstr(catalog_check_has(fixture, "node1", "c"), "critical") == NULL) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_string_equal(catalog_check_has(fixture, "node1", "c"),
                        "critical: TTL expired (last output before timeout follows): ok");
}

/* A check's output may differ on every run, for example if it contains a response time. A change of
 * the output alone must not cause a catalog write on every run. */
static void a_change_of_output_alone_is_deferred(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    assert_int_equal(
        register_check(fixture, "{\"Name\":\"c\",\"TTL\":\"1h\",\"Status\":\"passing\"}", &err),
        AGENT_OK);
    wait_idle(fixture);
    const uint64_t index = fixture->http.consensus.index;
    assert_int_equal(agent_check_update_ttl(fixture->agent, NULL, SLICE_LITERAL("c"), "passing",
                                            SLICE_LITERAL("12 ms"), &err),
                     AGENT_OK);
    compare_now(fixture);
    assert_int_equal(fixture->http.consensus.index, index);
    assert_string_equal(catalog_check_has(fixture, "node1", "c"), "passing: ");

    agent_check_find(fixture->agent, SLICE_LITERAL("c"))->output_due_ms = 0;
    agent_sync_kick(fixture->agent);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "c"), "passing: 12 ms");
}

static void a_write_that_failed_without_a_leader_is_retried(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    must_register_service(fixture, PATRONI);
    while (fixture->agent->backoff_ms == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"), "");

    fixture->http.consensus.failure = CONSENSUS_OK;
    fixture->agent->retry_at_ms = 0;
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
}

/* Regression test: catalog writes that keep being rejected must not block other changes. The agent
 * has at most four writes in flight and used to retry rejected ones first, so four of those blocked
 * all other changes forever. */
static void refused_writes_do_not_block_other_changes(void **state)
{
    static const char *const services[] = {"s1", "s2", "s3", "s4", "s5"};
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    char text[96];

    for (size_t i = 0; i < 5; i++) {
        (void)snprintf(text, sizeof(text), "{\"Name\":\"%s\",\"Check\":{\"TTL\":\"1h\"}}",
                       services[i]);
        must_register_service(fixture, text);
    }
    wait_idle(fixture);
    /* Remove the services from the catalog without the agent's knowledge, and then update their
     * checks. The catalog rejects each update, because the check's service is missing. */
    for (size_t i = 0; i < 5; i++) {
        struct buffer command = {0};

        command_encode_deregister(&command, SLICE_LITERAL("node1"), slice_from_text(services[i]),
                                  SLICE_EMPTY);
        apply(fixture, &command);
        (void)snprintf(text, sizeof(text), "service:%s", services[i]);
        (void)agent_check_update_ttl(fixture->agent, NULL, slice_from_text(text), "passing",
                                     SLICE_EMPTY, &err);
    }
    assert_int_equal(register_check(fixture, "{\"Name\":\"zzz\",\"TTL\":\"1h\"}", &err), AGENT_OK);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s1"), "");
    assert_string_equal(catalog_check_has(fixture, "node1", "zzz"), "critical: ");
    compare_now(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s5"), "passing: ");
}

/* The service's ID is taken between the authorization of the agent's write and its application. */
static void an_outdated_write_is_sent_again_without_a_delay(void **state)
{
    struct fixture *fixture = *state;
    struct consensus *consensus = &fixture->http.consensus;
    struct buffer command = {0};

    wait_idle(fixture);
    command_encode_feature_level(&command, FEATURE_LEVEL_MAX);
    apply(fixture, &command);
    http_fixture_deny(&fixture->http, "root");
    strcpy(fixture->http.config.acl.tokens[ACL_USE_DEFAULT], "root");
    consensus->hold = true;
    must_register_service(fixture, "{\"Name\":\"web\"}");
    while (consensus->first == NULL) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    catalog_write_service(fixture, "web", "db", "t", false);
    consensus->hold = false;
    fake_step(&consensus->step_timer);
    assert_string_equal(catalog_has(fixture, "node1", "web"), "web db t 0");
    assert_int_equal(fixture->agent->backoff_ms, 0);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "web"), "web web  0");
}

static void a_definition_that_the_catalog_would_refuse_is_refused_at_once(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    char text[AGENT_ID_BYTES_MAX + 64];

    (void)snprintf(text, sizeof(text), "{\"Name\":\"s\",\"ID\":\"%0*d\"}", AGENT_ID_BYTES_MAX, 1);
    must_register_service(fixture, text);
    (void)snprintf(text, sizeof(text), "{\"Name\":\"%0*d\"}", AGENT_ID_BYTES_MAX + 1, 1);
    assert_int_equal(register_service(fixture, text, &err), AGENT_EINVAL);
    assert_string_equal(err.text,
                        "service ID or name is longer than 1024 bytes or contains a NUL byte");
}

static void extra_catalog_records_are_removed(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    catalog_write_service(fixture, "foreign", "foreign", "t", false);
    /* The Raft leader manages the service "consul", so the agent must leave it in the catalog
     * although it never registered it. */
    catalog_write_service(fixture, "consul", "consul", "t", false);
    assert_string_equal(catalog_has(fixture, "node1", "foreign"), "foreign foreign t 0");
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "foreign"), "");
    assert_string_equal(catalog_has(fixture, "node1", "consul"), "consul consul t 0");
    assert_string_equal(catalog_check_has(fixture, "node1", "serfHealth"), "passing: ");
    assert_int_equal(fixture->agent->service_count, 0);
}

static void missing_catalog_records_are_registered_again(void **state)
{
    struct fixture *fixture = *state;
    struct buffer command = {0};

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    command_encode_deregister(&command, SLICE_LITERAL("node1"), SLICE_EMPTY, SLICE_EMPTY);
    apply(fixture, &command);
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
    assert_patroni_is_critical(fixture);
}

/* Regression test: the leader removed a leaving node from the catalog, and the node's agent kept
 * registering it again. */
static void a_node_that_leaves_does_not_come_back(void **state)
{
    struct fixture *fixture = *state;
    struct buffer command = {0};

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    agent_retire(fixture->agent);
    command_encode_deregister(&command, SLICE_LITERAL("node1"), SLICE_EMPTY, SLICE_EMPTY);
    apply(fixture, &command);
    agent_catalog_changed(fixture->agent);
    while (uv_is_active((uv_handle_t *)&fixture->agent->sync_timer)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"), "");
}

static void tags_changed_in_the_catalog_win_with_tag_override_only(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, "{\"Name\":\"o\",\"Tags\":[\"ours\"],"
                                   "\"EnableTagOverride\":true}");
    must_register_service(fixture, "{\"Name\":\"n\",\"Tags\":[\"ours\"]}");
    wait_idle(fixture);
    catalog_write_service(fixture, "o", "o", "theirs", true);
    catalog_write_service(fixture, "n", "n", "theirs", false);
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "o"), "o o theirs 0");
    assert_string_equal(catalog_has(fixture, "node1", "n"), "n n ours 0");
}

/* Patroni registers a new role, and the agent compares its services with the catalog before it has
 * written the new tags. Despite EnableTagOverride, the old tags in the catalog must not overwrite
 * the new ones. */
static void unsent_tags_are_not_overridden(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    must_register_service(fixture, "{\"Name\":\"batman\",\"ID\":\"batman/postgres-0\","
                                   "\"Tags\":[\"primary\",\"master\"],\"EnableTagOverride\":true}");
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman primary,master 0");
}

/* --- EnableTagOverride and older tags --- */

static void register_role(struct fixture *fixture, const char *tag)
{
    char text[128];

    (void)snprintf(text, sizeof(text),
                   "{\"Name\":\"pg\",\"tags\":[\"%s\"],\"EnableTagOverride\":true}", tag);
    must_register_service(fixture, text);
}

static void assert_role(struct fixture *fixture, const char *tag)
{
    char text[64];

    (void)snprintf(text, sizeof(text), "pg pg %s 0", tag);
    assert_string_equal(catalog_has(fixture, "node1", "pg"), text);
}

struct backup {
    struct buffer records;
    uint64_t record_count;
};

/* Returns a copy of the catalog's nodes, services and checks for backup_restore(). The caller frees
 * its `records` buffer. */
static struct backup backup_save(struct fixture *fixture)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SERVICE, STORE_CHECK};
    struct backup backup = {0};
    struct store_txn txn;

    assert_int_equal(store_read_begin(fixture->http.server.store, &txn), STORE_OK);
    for (size_t i = 0; i < sizeof(tables) / sizeof(tables[0]); i++) {
        struct store_scan scan;
        struct slice key, value;

        assert_int_equal(store_scan_begin(&scan, &txn, tables[i], SLICE_EMPTY), STORE_OK);
        while (store_scan_next(&scan, &key, &value) == STORE_OK) {
            restore_record_put(&backup.records, tables[i], key, value);
            backup.record_count++;
        }
        store_scan_end(&scan);
    }
    store_read_end(&txn);
    return backup;
}

static void backup_restore(struct fixture *fixture, const struct backup *backup, bool journal)
{
    const struct uuid id = {{(uint8_t)fixture->http.consensus.index, 1}};
    const struct journal_entry origin = {.kind = JOURNAL_STATE_RESTORED, .time_ms = 1};
    struct buffer command = {0};
    struct buffer journaled = {0};

    command_encode_restore(&command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    apply(fixture, &command);
    command_encode_restore(&command, COMMAND_RESTORE_ADD, &id, buffer_slice(&backup->records), 0);
    apply(fixture, &command);
    command_encode_restore(&command, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY,
                           backup->record_count);
    if (journal) {
        command_encode_journaled(&journaled, &origin, buffer_slice(&command));
    }
    apply(fixture, journal ? &journaled : &command);
    buffer_deinit(&command);
}

/* Regression test: restoring a snapshot from before a Patroni switchover puts the old role tags
 * back into the catalog, and agents adopted them because of EnableTagOverride. The agent must
 * overwrite restored tags, but still adopt tags that are written after the restore. */
static void restored_tags_are_overwritten_and_later_changes_are_adopted(void **state)
{
    struct fixture *fixture = *state;

    register_role(fixture, "primary");
    wait_idle(fixture);
    struct backup backup = backup_save(fixture);

    register_role(fixture, "replica");
    wait_idle(fixture);
    backup_restore(fixture, &backup, false);
    assert_role(fixture, "primary");
    compare_now(fixture);
    assert_role(fixture, "replica");

    /* When another program writes the same tag that the restore brought back, that is a deliberate
     * change, so the agent adopts it. */
    catalog_write_service(fixture, "pg", "pg", "primary", true);
    compare_now(fixture);
    assert_role(fixture, "primary");
    catalog_write_service(fixture, "pg", "pg", "theirs", true);
    compare_now(fixture);

    /* Two restores happen while the agent is down, and the first brings back the old tag. The
     * cluster's event journal holds the only record of that first restore. After its restart, the
     * agent must still recognize the tag as restored and overwrite it. */
    agent_shut(fixture);
    backup_restore(fixture, &backup, true);
    buffer_deinit(&backup.records);
    backup = backup_save(fixture);
    backup_restore(fixture, &backup, true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "theirs");

    agent_shut(fixture);
    backup_restore(fixture, &backup, true);
    catalog_write_service(fixture, "pg", "pg", "later", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "later");
    buffer_deinit(&backup.records);
}

/* Regression test: the agent stops before it has written a service's new tags to the catalog. After
 * the restart it must write them. It used to adopt the old tags from the catalog instead, because
 * of EnableTagOverride. */
static void an_unsent_registration_wins_after_a_restart(void **state)
{
    struct fixture *fixture = *state;

    register_role(fixture, "primary");
    wait_idle(fixture);
    register_role(fixture, "replica");
    agent_shut(fixture);
    assert_role(fixture, "primary");
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "replica");

    agent_shut(fixture);
    catalog_write_service(fixture, "pg", "pg", "theirs", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "theirs");
}

static void a_delayed_write_does_not_bring_old_tags_back(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    register_role(fixture, "primary");
    wait_idle(fixture);
    register_role(fixture, "replica");
    fixture->http.consensus.failure = CONSENSUS_OK;
    fixture->agent->retry_at_ms = 0;
    compare_now(fixture);
    /* Simulate that the failed write of "primary" reaches the catalog after all, later than the
     * write of "replica". */
    catalog_write_service(fixture, "pg", "pg", "primary", true);
    compare_now(fixture);
    assert_role(fixture, "replica");
}

/* --- outages --- */

static void count_call(void *context)
{
    ++*(int *)context;
}

/* When a catalog write is overdue, the agent must report through on_unsynced that the catalog's
 * view of this node may be out of date. Regression test: an agent whose whole rack was cut off from
 * the servers still heard gossip from its neighbors, and so never reported this. */
static void an_overdue_write_marks_the_agent_out_of_sync(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;
    int calls = 0;

    wait_idle(fixture);
    assert_true(agent_is_synced(agent));
    agent->on_unsynced = count_call;
    agent->context = &calls;
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    register_role(fixture, "replica");
    for (int i = 0; i < 30000 && calls == 0; i++) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        (void)usleep(1000);
    }
    assert_int_equal(calls, 1);
    assert_false(agent_is_synced(agent));

    /* Let eight more attempts fail. However long the outage lasts, the delay before the next retry
     * must not exceed 1.5 s. */
    for (int i = 0; i < 8; i++) {
        agent->retry_at_ms = 0;
        compare_now(fixture);
    }
    assert_true(agent->retry_at_ms <= uv_now(&fixture->http.loop) + 1500);
    assert_false(agent_is_synced(agent));

    fixture->http.consensus.failure = CONSENSUS_OK;
    while (!agent_is_synced(agent)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_role(fixture, "replica");
    assert_int_equal(calls, 1);
}

static void a_script_with_too_many_arguments_is_rejected(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    json_t *json = json_pack("{s:s, s:s, s:[]}", "Name", "c", "Interval", "1h", "Args");
    json_t *args = json_object_get(json, "Args");

    fixture->agent->scripts.remote = true;
    for (int i = 0; i <= SCRIPT_ARGS_MAX; i++) {
        assert_int_equal(json_array_append_new(args, json_string("/bin/true")), 0);
    }
    assert_int_equal(agent_check_register(fixture->agent, NULL, json, &err), AGENT_EINVAL);
    assert_string_equal(err.text, "Invalid check: Args has 257 elements (limit: 256)");
    assert_int_equal(fixture->agent->check_count, 0);
    assert_int_equal(json_array_remove(args, 0), 0);
    assert_int_equal(agent_check_register(fixture->agent, NULL, json, &err), AGENT_OK);
    json_decref(json);
}

static void write_file(const struct fixture *fixture, const char *name, const char *text)
{
    char path[128];
    (void)snprintf(path, sizeof(path), "%s/%s", fixture->data_dir, name);
    FILE *file = fopen(path, "w");
    assert_non_null(file);
    assert_true(fputs(text, file) >= 0);
    assert_int_equal(fclose(file), 0);
}

static void registrations_survive_a_restart(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    must_register_service(fixture, PATRONI);
    must_register_service(fixture, "{\"Name\":\"gone\",\"Check\":{\"TTL\":\"1h\"}}");
    assert_int_equal(
        register_check(fixture, "{\"Name\":\"c\",\"TTL\":\"1h\",\"Status\":\"passing\"}", &err),
        AGENT_OK);
    assert_int_equal(
        agent_node_maintenance(fixture->agent, NULL, true, SLICE_LITERAL("upgrade"), &err),
        AGENT_OK);
    assert_int_equal(agent_service_deregister(fixture->agent, NULL, SLICE_LITERAL("gone"), &err),
                     AGENT_OK);
    wait_idle(fixture);
    agent_shut(fixture);
    write_file(fixture, "services/bad", "{");
    write_file(fixture, "services/empty", "");
    write_file(fixture, "services/other", "{\"Service\":{\"ID\":\"x\",\"Bogus\":1}}");
    write_file(fixture, "services/torn.tmp", "{\"Service\":{\"ID\":\"y\",\"Name\":\"y\"}}");
    write_file(fixture, "checks/bad", "[1]");

    agent_open(fixture);
    assert_int_equal(fixture->agent->service_count, 1);
    assert_int_equal(fixture->agent->check_count, 3);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
    assert_string_equal(catalog_check_has(fixture, "node1", "c"), "passing: ");
    const struct agent_check *maintenance =
        agent_check_find(fixture->agent, SLICE_LITERAL("_node_maintenance"));
    assert_non_null(maintenance);
    assert_int_equal(maintenance->type, AGENT_CHECK_MAINTENANCE);
}

/* Returns the modify index of check `id` in the catalog. The index rises with every visible
 * change. */
static uint64_t checks_index(struct fixture *fixture, const char *id)
{
    struct catalog_check check;
    struct store_txn txn;

    assert_int_equal(store_read_begin(fixture->http.server.store, &txn), STORE_OK);
    assert_int_equal(catalog_check_get(&txn, SLICE_LITERAL("node1"), slice_from_text(id), &check),
                     STORE_OK);
    const uint64_t index = check.modify_index;

    store_read_end(&txn);
    return index;
}

static void write_serf_health(struct fixture *fixture, const char *status)
{
    struct buffer command = {0}, checks = {0}, encoded = {0};
    const struct catalog_check check = {.node = SLICE_LITERAL("node1"),
                                        .id = SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                                        .name = SLICE_LITERAL("Serf Health Status"),
                                        .status = slice_from_text(status),
                                        .service_tags = STRINGS_NULL};

    catalog_check_encode(&encoded, &check);
    buffer_put_u32(&checks, (uint32_t)encoded.size);
    buffer_append_slice(&checks, buffer_slice(&encoded));
    const struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("node1"),
                 .address = SLICE_LITERAL("10.0.0.1"),
                 .tagged_addresses = STRINGS_NULL,
                 .meta = STRINGS_NULL},
        .skip_node_update = true,
        .check_count = 1,
        .checks = buffer_slice(&checks),
    };
    command_encode_register(&command, &registration);
    apply(fixture, &command);
    buffer_deinit(&checks);
    buffer_deinit(&encoded);
}

/* Regression test: restarting the agent for an upgrade removed healthy services from DNS until
 * their checks had run again. Consul 1.8.7 has this bug. */
static void checks_keep_their_status_over_a_restart(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    must_register_service(fixture, "{\"Name\":\"s\",\"Check\":{\"TTL\":\"1h\"}}");
    must_register_service(
        fixture, "{\"Name\":\"a\",\"Check\":{\"AliasService\":\"s\",\"CheckID\":\"alias\"}}");
    assert_int_equal(agent_check_update_ttl(fixture->agent, NULL, SLICE_LITERAL("service:s"),
                                            "passing", SLICE_LITERAL("well"), &err),
                     AGENT_OK);
    wait_idle(fixture);
    const uint64_t index = checks_index(fixture, "service:s");
    const uint64_t alias_index = checks_index(fixture, "alias");

    assert_string_equal(catalog_check_has(fixture, "node1", "alias"),
                        "passing: All checks passing.");
    for (int kept = 1; kept >= 0; kept--) {
        agent_shut(fixture);
        /* In the second round, delete the saved check states, as if a full disk had prevented
         * saving them. The status must survive anyway, because the agent reads it back from the
         * catalog. */
        if (!kept) {
            char command[128];

            (void)snprintf(command, sizeof(command), "rm -r %s/check-states/*", fixture->data_dir);
            assert_int_equal(system(command), 0);
        }
        agent_open(fixture);
        wait_idle(fixture);
        assert_string_equal(catalog_check_has(fixture, "node1", "service:s"), "passing: well");
        assert_int_equal(checks_index(fixture, "service:s"), index);
        assert_int_equal(checks_index(fixture, "alias"), alias_index);
    }

    /* If the node was down long enough for its serfHealth check to turn critical, the restarted
     * agent discards the old status of its checks. */
    agent_shut(fixture);
    write_serf_health(fixture, "critical");
    agent_open(fixture);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s"), "critical: ");
}

/* A check that succeeds while its `listener` is open. It runs only when the test says so. */
struct flaky {
    struct fixture *fixture;
    int listener;
    struct sockaddr_in address;
};

static void flaky_register(const struct flaky *flaky, const char *initial_status)
{
    char text[256];
    struct errmsg err = {""};

    (void)snprintf(text, sizeof(text),
                   "{\"Name\":\"flaky\",\"TCP\":\"127.0.0.1:%u\",\"Interval\":\"10000h\","
                   "\"Status\":\"%s\",\"SuccessBeforePassing\":2,\"FailuresBeforeWarning\":2,"
                   "\"FailuresBeforeCritical\":4}",
                   ntohs(flaky->address.sin_port), initial_status);
    assert_int_equal(register_check(flaky->fixture, text, &err), AGENT_OK);
}

/* Reserves a port. Connections to it are refused until the socket listens. */
static void flaky_open(struct flaky *flaky)
{
    socklen_t size = sizeof(flaky->address);
    const int on = 1;

    flaky->address.sin_family = AF_INET;
    flaky->address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    flaky->listener = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(setsockopt(flaky->listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)), 0);
    assert_int_equal(bind(flaky->listener, (struct sockaddr *)&flaky->address, size), 0);
    assert_int_equal(getsockname(flaky->listener, (struct sockaddr *)&flaky->address, &size), 0);
}

/* Runs the check once for each '+' (success) or '-' (failure) in `results`. Compares the first
 * letter of the status after each run with `expected`. */
static void flaky_expect(struct flaky *flaky, const char *results, const char *expected)
{
    struct agent_check *check = agent_check_find(flaky->fixture->agent, SLICE_LITERAL("flaky"));
    char seen[16] = "";

    for (size_t i = 0; results[i] != '\0'; i++) {
        assert_int_equal(close(flaky->listener), 0);
        flaky_open(flaky);
        if (results[i] == '+') {
            assert_int_equal(listen(flaky->listener, 8), 0);
        }
        check->ran = false;
        agent_check_run_now(check);
        while (!check->ran) {
            (void)uv_run(&flaky->fixture->http.loop, UV_RUN_NOWAIT);
        }
        wait_idle(flaky->fixture);
        seen[i] = catalog_check_has(flaky->fixture, "node1", "flaky")[0];
    }
    assert_string_equal(seen, expected);
}

/* Regression test: the failures of a replica's check raised it from critical to warning, which put
 * the replica into the primary's name. */
static void a_failure_never_improves_a_status(void **state)
{
    struct flaky flaky = {.fixture = *state};

    flaky_open(&flaky);
    flaky_register(&flaky, "critical");
    flaky_expect(&flaky, "---+--++----", "cccccccppwwc");
    flaky_register(&flaky, "critical");
    flaky_expect(&flaky, "---", "ccc");
    assert_int_equal(close(flaky.listener), 0);
}

static void only_a_new_check_takes_its_first_result_at_once(void **state)
{
    struct fixture *fixture = *state;
    struct flaky flaky = {.fixture = fixture};
    struct errmsg err = {""};

    flaky_open(&flaky);
    flaky_register(&flaky, "passing");
    flaky_expect(&flaky, "-", "c");
    assert_int_equal(agent_check_deregister(fixture->agent, NULL, SLICE_LITERAL("flaky"), &err),
                     AGENT_OK);
    flaky_register(&flaky, "critical");
    flaky_expect(&flaky, "+", "p");

    flaky_register(&flaky, "critical");
    flaky_expect(&flaky, "-+", "pp");
    agent_shut(fixture);
    agent_open(fixture);
    flaky_expect(&flaky, "----", "pwwc");
    assert_int_equal(close(flaky.listener), 0);
}

/* Without its agent, Patroni would lose the lock. */
static void an_unreadable_directory_is_reported_and_skipped(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    char path[128];

    agent_shut(fixture);
    (void)snprintf(path, sizeof(path), "%s/checks", fixture->data_dir);
    assert_true(rmdir(path) == 0 && mknod(path, S_IFREG | 0600, 0) == 0);
    assert_int_equal(agent_try_open(fixture, &err), AGENT_OK);
    assert_true(agent_file_problem(fixture->agent, &err));
    assert_non_null(strstr(err.text, "Not a directory"));
}

/* With EnableTagOverride, tags that were changed in the catalog while the agent was down win over
 * the persisted tags. */
static void catalog_tags_win_over_persisted_ones(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, "{\"Name\":\"o\",\"Tags\":[\"old\"],"
                                   "\"EnableTagOverride\":true}");
    wait_idle(fixture);
    agent_shut(fixture);
    catalog_write_service(fixture, "o", "o", "new", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "o"), "o o new 0");
}

static void configured_services_replace_registered_ones_and_can_change(void **state)
{
    struct fixture *fixture = *state;
    struct config changed = fixture->http.config;
    struct errmsg err = {""};

    must_register_service(fixture, "{\"Name\":\"s\",\"Tags\":[\"client\"]}");
    wait_idle(fixture);
    agent_shut(fixture);
    fixture->http.config.services =
        json_pack("[{s:s,s:[s],s:[{s:s,s:s}]},{s:s,s:i}]", "name", "s", "tags", "file", "checks",
                  "tcp", "127.0.0.1:1", "interval", "1h", "name", "t", "port", 1);
    agent_open(fixture);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s file 0");
    assert_string_equal(catalog_has(fixture, "node1", "t"), "t t  1");

    changed.services = json_pack("[{s:s,s:i}]", "name", "t", "port", 2);
    assert_int_equal(agent_reload(fixture->agent, &changed, &err), AGENT_OK);
    json_decref(changed.services);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "");
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s"), "");
    assert_string_equal(catalog_has(fixture, "node1", "t"), "t t  2");

    changed.services = json_pack("[{s:s,s:i},{s:s}]", "name", "t", "port", 3, "address", "x");
    assert_int_equal(agent_reload(fixture->agent, &changed, &err), AGENT_EINVAL);
    assert_string_equal(err.text, "Missing service name");
    json_decref(changed.services);
    wait_idle(fixture);
    /* No part of the failed reload took effect: service "t" still has port 2, not 3. */
    assert_string_equal(catalog_has(fixture, "node1", "t"), "t t  2");
}

static void a_service_that_stays_critical_is_deregistered(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    must_register_service(fixture, "{\"Name\":\"s\",\"Check\":{\"TTL\":\"1h\","
                                   "\"DeregisterCriticalServiceAfter\":\"1s\"}}");
    wait_idle(fixture);
    assert_int_equal(agent_check_update_ttl(fixture->agent, NULL, SLICE_LITERAL("service:s"),
                                            "critical", SLICE_EMPTY, &err),
                     AGENT_OK);
    struct agent_check *check = agent_check_find(fixture->agent, SLICE_LITERAL("service:s"));
    const uint64_t now_ms = uv_now(fixture->http.server.loop);
    /* The check's DeregisterCriticalServiceAfter of 1 s is raised to the minimum of one minute, so
     * the service is removed only after the test has moved the start of the critical period back by
     * that much. On a machine that has just booted, now_ms may be less than a minute. */
    assert_true(check->critical_since_ms > 0);
    agent_reap(fixture->agent);
    assert_non_null(agent_service_find(fixture->agent, SLICE_LITERAL("s")));
    check->critical_since_ms = now_ms - AGENT_DEREGISTER_MS_MIN - 1;
    agent_reap(fixture->agent);
    assert_null(agent_service_find(fixture->agent, SLICE_LITERAL("s")));
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "");
}

static void maintenance_keeps_its_first_reason(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    assert_int_equal(agent_service_maintenance(fixture->agent, NULL, SLICE_LITERAL("s"), true,
                                               SLICE_EMPTY, &err),
                     AGENT_ENOTFOUND);
    assert_string_equal(err.text, "No service registered with ID \"s\"");
    must_register_service(fixture, "{\"Name\":\"s\"}");
    assert_int_equal(agent_service_maintenance(fixture->agent, NULL, SLICE_LITERAL("s"), true,
                                               SLICE_LITERAL("disk"), &err),
                     AGENT_OK);
    assert_int_equal(agent_service_maintenance(fixture->agent, NULL, SLICE_LITERAL("s"), true,
                                               SLICE_LITERAL("other"), &err),
                     AGENT_OK);
    const struct agent_check *check =
        agent_check_find(fixture->agent, SLICE_LITERAL("_service_maintenance:s"));
    assert_non_null(check);
    assert_true(slice_equal(check->spec.notes, SLICE_LITERAL("disk")));
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "_service_maintenance:s"),
                        "critical: ");
    assert_int_equal(agent_service_maintenance(fixture->agent, NULL, SLICE_LITERAL("s"), false,
                                               SLICE_EMPTY, &err),
                     AGENT_OK);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "_service_maintenance:s"), "");
}

struct waiting {
    struct agent_waiter waiter;
    unsigned wakes;
};

static void on_wake(struct agent_waiter *waiter)
{
    struct waiting *waiting = (struct waiting *)(void *)waiter;

    waiting->wakes++;
}

static void a_changed_service_wakes_its_waiters(void **state)
{
    struct fixture *fixture = *state;
    struct waiting a = {.waiter = {.on_wake = on_wake, .deadline_ms = UINT64_MAX}};
    struct waiting b = {.waiter = {.on_wake = on_wake, .deadline_ms = UINT64_MAX}};
    struct waiting due = {.waiter = {.on_wake = on_wake, .deadline_ms = 1}};

    must_register_service(fixture, "{\"Name\":\"s\",\"Port\":1}");
    const uint64_t hash =
        agent_service_hash(agent_service_find(fixture->agent, SLICE_LITERAL("s")));
    agent_wait(fixture->agent, &a.waiter);
    agent_wait(fixture->agent, &b.waiter);
    agent_wait(fixture->agent, &due.waiter);
    agent_wait_cancel(&b.waiter);
    while (due.wakes == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_int_equal(a.wakes, 0);
    must_register_service(fixture, "{\"Name\":\"s\",\"Port\":2}");
    assert_int_equal(a.wakes, 1);
    assert_int_equal(b.wakes, 0);
    assert_true(hash != agent_service_hash(agent_service_find(fixture->agent, SLICE_LITERAL("s"))));
}

static void an_alias_can_be_removed_during_its_catalog_read(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    assert_int_equal(register_check(fixture, "{\"Name\":\"a\",\"AliasNode\":\"node2\"}", &err),
                     AGENT_OK);
    const struct agent_check *check = agent_check_find(fixture->agent, SLICE_LITERAL("a"));
    while (check->alias_fetch == NULL) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_int_equal(agent_check_deregister(fixture->agent, NULL, SLICE_LITERAL("a"), &err),
                     AGENT_OK);
    assert_null(check->alias_fetch);
}

static bool is_stored(const struct fixture *fixture)
{
    const struct agent_store *store = fixture->agent->store;

    return store == NULL || file_queue_finished(agent_store_queue(store)) ==
                                file_queue_queued(agent_store_queue(store));
}

/* Registers a service and waits until the agent has saved it to disk. The fake consensus module
 * holds back the service's catalog write until the test calls fake_step(). */
static void hold_service(struct fixture *fixture, const char *text)
{
    fixture->http.consensus.hold = true;
    must_register_service(fixture, text);
    while (fixture->agent->proposals_in_flight == 0 || !is_stored(fixture)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
}

/* agent_wait_synced() must wake a waiter only when the changes made before the call are in the
 * catalog. Regression test: the HTTP response to a registration was sent before the service was in
 * the catalog. */
static void a_change_can_be_waited_for_until_the_catalog_has_it(void **state)
{
    struct fixture *fixture = *state;
    struct waiting first = {.waiter = {.on_wake = on_wake}};
    struct waiting second = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    /* No change is pending, so there is nothing to wait for. */
    assert_false(agent_wait_synced(fixture->agent, &first.waiter));
    hold_service(fixture, "{\"Name\":\"s\",\"Port\":1}");
    assert_true(agent_wait_synced(fixture->agent, &first.waiter));
    /* The next two changes are made after the first waiter has started, so it does not wait for
     * them. */
    must_register_service(fixture, "{\"Name\":\"s\",\"Port\":2}");
    must_register_service(fixture, "{\"Name\":\"t\"}");
    assert_true(agent_wait_synced(fixture->agent, &second.waiter));
    assert_int_equal(first.wakes, 0);
    fake_step(&fixture->http.consensus.step_timer);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s  1");
    assert_int_equal(first.wakes, 1);
    assert_int_equal(second.wakes, 0);
    fixture->http.consensus.hold = false;
    wait_idle(fixture);
    while (!is_stored(fixture)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_int_equal(second.wakes, 1);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s  2");
}

/* Regression test: the agent lost a service if it was killed right after it had acknowledged the
 * registration. */
static void a_change_can_be_waited_for_until_it_is_on_disk(void **state)
{
    struct fixture *fixture = *state;
    struct waiting waiting = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    assert_non_null(fixture->agent->store);
    /* Pretend that the catalog is unreachable, so that the waiter waits only for the disk. */
    fixture->agent->sync_is_late = true;
    must_register_service(fixture, "{\"Name\":\"s\"}");
    assert_false(is_stored(fixture));
    assert_true(agent_wait_synced(fixture->agent, &waiting.waiter));
    while (waiting.wakes == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
        assert_true(waiting.wakes == 0 || is_stored(fixture));
    }
}

/* A registration must succeed even if the cluster has no leader. Its wait for the catalog therefore
 * ends when it times out or the write fails, and later registrations do not wait for the catalog
 * until it responds again. */
static void a_wait_for_an_unreachable_catalog_ends(void **state)
{
    struct fixture *fixture = *state;
    struct waiting failed = {.waiter = {.on_wake = on_wake}};
    struct waiting late = {.waiter = {.on_wake = on_wake}};
    struct waiting next = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    hold_service(fixture, "{\"Name\":\"s\"}");
    assert_true(agent_wait_synced(fixture->agent, &late.waiter));
    late.waiter.deadline_ms = 0;
    agent_on_wait_timer(&fixture->agent->wait_timer);
    assert_int_equal(late.wakes, 1);
    assert_false(agent_wait_synced(fixture->agent, &next.waiter));
    fixture->http.consensus.hold = false;
    fake_step(&fixture->http.consensus.step_timer);

    hold_service(fixture, "{\"Name\":\"t\"}");
    /* The previous write has completed, so registrations wait for the catalog again. */
    assert_true(agent_wait_synced(fixture->agent, &failed.waiter));
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    fixture->http.consensus.hold = false;
    fake_step(&fixture->http.consensus.step_timer);
    assert_int_equal(failed.wakes, 1);
    assert_false(agent_wait_synced(fixture->agent, &next.waiter));
}

/* The agent is freed while two catalog writes and a read are pending. Their results may arrive
 * afterwards and must not touch the freed agent. */
static void the_agent_can_be_freed_with_commands_in_flight(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    must_register_service(fixture, PATRONI);
    must_register_service(fixture, "{\"Name\":\"s\"}");
    fixture->agent->full_due_ms = 0; /* Leave a catalog read pending as well. */
    for (int i = 0;
         i < 60000 && (fixture->agent->proposals_in_flight < 2 || fixture->agent->fetch == NULL);
         i++) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        (void)usleep(1000);
    }
    assert_int_equal(fixture->agent->proposals_in_flight, 2);
    assert_non_null(fixture->agent->fetch);
    agent_shut(fixture);
    fixture->http.consensus.hold = false;
}

/* A full sync with the catalog that becomes due while the previous one is still reading the catalog
 * must wait for that read. This happens without a leader, because a failed write makes a full sync
 * due. Regression test: the sync timer rearmed itself endlessly with a time in the past, and the
 * process hung. */
static void a_full_sync_waits_for_the_previous_one(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    for (int i = 0; i < 2; i++) {
        agent->full_due_ms = 0;
        (void)uv_timer_stop(&agent->sync_timer);
        agent_sync_on_timer(&agent->sync_timer);
    }
    const bool spins = uv_is_active((uv_handle_t *)&agent->sync_timer) &&
                       uv_timer_get_due_in(&agent->sync_timer) == 0;

    /* If the timer does spin, stop it, so that the test fails instead of hanging. */
    agent->full_due_ms = UINT64_MAX;
    fixture->http.consensus.hold = false;
    assert_false(spins);
    assert_true(agent->fetch_again);
}

static void on_synced(void *context)
{
    ++*(int *)context;
}

/* While this node was cut off from the servers, a failover may have made another database the
 * primary. After the node reconnects (agent_resync), it must not be advertised until its checks
 * have run again and the catalog has their results. The on_synced callback reports that moment. */
static void a_reconnected_agent_is_in_sync_once_the_catalog_is_current(void **state)
{
    struct fixture *fixture = *state;
    int synced = 0;

    fixture->agent->on_synced = on_synced;
    fixture->agent->context = &synced;
    wait_idle(fixture);
    /* A new agent syncs like one that has reconnected, so on_synced has already been called
     * once. */
    assert_int_equal(synced, 1);
    must_register_service(fixture, "{\"name\":\"db\",\"check\":{\"tcp\":\"127.0.0.1:1\","
                                   "\"interval\":\"1h\",\"status\":\"passing\"}}");
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:db"), "passing: ");

    agent_resync(fixture->agent);
    assert_false(agent_is_synced(fixture->agent));
    while (synced < 2) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_true(agent_is_synced(fixture->agent));
    assert_memory_equal(catalog_check_has(fixture, "node1", "service:db"), "critical", 8);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_patroni_service_is_registered_and_deregistered),
        TEST(other_services_cannot_take_the_slot_of_patroni),
        TEST(patroni_does_not_wait_for_the_writes_of_other_services),
        TEST(definitions_are_refused_with_consuls_messages),
        TEST(checks_of_a_service_are_numbered_from_its_id),
        TEST(a_check_registered_again_keeps_its_status),
        TEST(a_ttl_that_lapses_becomes_critical),
        TEST(a_change_of_output_alone_is_deferred),
        TEST(a_write_that_failed_without_a_leader_is_retried),
        TEST(refused_writes_do_not_block_other_changes),
        TEST(an_outdated_write_is_sent_again_without_a_delay),
        TEST(a_definition_that_the_catalog_would_refuse_is_refused_at_once),
        TEST(extra_catalog_records_are_removed),
        TEST(missing_catalog_records_are_registered_again),
        TEST(a_node_that_leaves_does_not_come_back),
        TEST(tags_changed_in_the_catalog_win_with_tag_override_only),
        TEST(restored_tags_are_overwritten_and_later_changes_are_adopted),
        TEST(an_unsent_registration_wins_after_a_restart),
        TEST(a_delayed_write_does_not_bring_old_tags_back),
        TEST(an_overdue_write_marks_the_agent_out_of_sync),
        TEST(a_script_with_too_many_arguments_is_rejected),
        TEST(unsent_tags_are_not_overridden),
        TEST(registrations_survive_a_restart),
        TEST(checks_keep_their_status_over_a_restart),
        TEST(a_failure_never_improves_a_status),
        TEST(only_a_new_check_takes_its_first_result_at_once),
        TEST(an_unreadable_directory_is_reported_and_skipped),
        TEST(catalog_tags_win_over_persisted_ones),
        TEST(configured_services_replace_registered_ones_and_can_change),
        TEST(a_service_that_stays_critical_is_deregistered),
        TEST(maintenance_keeps_its_first_reason),
        TEST(a_changed_service_wakes_its_waiters),
        TEST(an_alias_can_be_removed_during_its_catalog_read),
        TEST(a_change_can_be_waited_for_until_the_catalog_has_it),
        TEST(a_change_can_be_waited_for_until_it_is_on_disk),
        TEST(a_wait_for_an_unreachable_catalog_ends),
        TEST(the_agent_can_be_freed_with_commands_in_flight),
        TEST(a_full_sync_waits_for_the_previous_one),
        TEST(a_reconnected_agent_is_in_sync_once_the_catalog_is_current),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
