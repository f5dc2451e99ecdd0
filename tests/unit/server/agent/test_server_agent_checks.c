/* Tests the status of the agent's checks: TTLs, thresholds, maintenance and restarts. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/agent_steps.h"
#include "tests/unit/support/unit.h"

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

/* Returns the modify index of check `id` in the catalog. The index rises with every visible
 * change. */
static uint64_t checks_index(struct fixture *fixture, const char *id)
{
    struct catalog_check check;
    struct store_txn txn;

    store_read_begin(fixture->http.server.store, &txn);
    assert_true(catalog_check_find(&txn, SLICE_LITERAL("node1"), slice_from_text(id), &check));
    const uint64_t index = check.modify_index;

    assert_int_equal(store_read_end(&txn), 0);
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

static void delete_states(const struct fixture *fixture)
{
    char command[128];

    (void)snprintf(command, sizeof(command), "rm -r %s/check-states/*", fixture->data_dir);
    assert_int_equal(system(command), 0);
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
            delete_states(fixture);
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
    delete_states(fixture);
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

static void the_checks_of_a_crowded_agent_run_at_common_times(void **state)
{
    const uint64_t interval_ms = 10000ULL * 3600 * 1000;
    struct flaky flaky = {.fixture = *state};
    uv_loop_t *loop = &flaky.fixture->http.loop;
    char text[64];

    for (int i = 0; i < 100; i++) {
        (void)snprintf(text, sizeof(text), "{\"Name\":\"c%d\",\"TTL\":\"1h\"}", i);
        assert_int_equal(register_check(flaky.fixture, text, &(struct errmsg){""}), AGENT_OK);
    }
    flaky_open(&flaky);
    flaky_register(&flaky, "critical");
    flaky_expect(&flaky, "-", "c");
    struct agent_check *check = agent_check_find(flaky.fixture->agent, SLICE_LITERAL("flaky"));

    for (int i = 0; i < 5; i++) {
        const uint64_t began_ms = uv_now(loop);

        agent_check_run_now(check);
        while (check->deadline.due_ms < began_ms + interval_ms - 25) {
            (void)uv_run(loop, UV_RUN_NOWAIT);
        }
        assert_int_equal(check->deadline.due_ms % 25, 0);
        assert_true(check->deadline.due_ms <= uv_now(loop) + interval_ms);
    }
    assert_int_equal(close(flaky.listener), 0);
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

static void few_aliases_read_the_catalog_at_once(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;
    struct errmsg err = {""};
    char text[64];

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    for (int i = 0; i < 3 * AGENT_ALIAS_READS_MAX; i++) {
        (void)snprintf(text, sizeof(text), "{\"Name\":\"a%d\",\"AliasNode\":\"node2\"}", i);
        assert_int_equal(register_check(fixture, text, &err), AGENT_OK);
    }
    for (size_t left = 3 * AGENT_ALIAS_READS_MAX; left > 0;) {
        size_t reading = 0, last = 0;

        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        for (size_t i = 0; i < agent->check_count; i++) {
            if (agent->checks[i]->alias_fetch != NULL) {
                reading++;
                last = i;
            }
        }
        assert_true(reading <= AGENT_ALIAS_READS_MAX);
        if (reading == min_u64(left, AGENT_ALIAS_READS_MAX)) {
            left--;
            (void)snprintf(text, sizeof(text), "%s", agent->checks[last]->id);
            assert_int_equal(agent_check_deregister(agent, NULL, slice_from_text(text), &err),
                             AGENT_OK);
        }
    }
    assert_int_equal(agent->alias_reads, 0);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(checks_of_a_service_are_numbered_from_its_id),
        TEST(a_check_registered_again_keeps_its_status),
        TEST(a_ttl_that_lapses_becomes_critical),
        TEST(a_change_of_output_alone_is_deferred),
        TEST(a_script_with_too_many_arguments_is_rejected),
        TEST(checks_keep_their_status_over_a_restart),
        TEST(a_failure_never_improves_a_status),
        TEST(only_a_new_check_takes_its_first_result_at_once),
        TEST(the_checks_of_a_crowded_agent_run_at_common_times),
        TEST(a_service_that_stays_critical_is_deregistered),
        TEST(maintenance_keeps_its_first_reason),
        TEST(an_alias_can_be_removed_during_its_catalog_read),
        TEST(few_aliases_read_the_catalog_at_once),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
