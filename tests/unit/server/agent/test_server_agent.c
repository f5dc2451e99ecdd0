/* Tests which definitions the agent accepts, and which of them it restores after a restart. The
 * agent runs against a fake consensus module that has a store but no Raft (http_fixture.h). */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/agent_steps.h"
#include "tests/unit/support/unit.h"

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
    assert_string_equal(err.text, "service definition 2 (): Missing service name");
    json_decref(changed.services);
    wait_idle(fixture);
    /* No part of the failed reload took effect: service "t" still has port 2, not 3. */
    assert_string_equal(catalog_has(fixture, "node1", "t"), "t t  2");
}

static void a_changed_service_wakes_its_waiters(void **state)
{
    struct fixture *fixture = *state;
    struct waiting a = {.waiter = {.on_wake = on_wake, .deadline_ms = UINT64_MAX}};
    struct waiting b = {.waiter = {.on_wake = on_wake, .deadline_ms = UINT64_MAX}};
    struct waiting due = {.waiter = {.on_wake = on_wake, .deadline_ms = 1}};

    must_register_service(fixture, "{\"Name\":\"s\",\"Port\":1}");
    (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT); /* This change must not wake the waiters. */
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
    assert_int_equal(a.wakes, 0); /* No waiter runs in the middle of a change. */
    (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
    assert_int_equal(a.wakes, 1);
    assert_int_equal(b.wakes, 0);
    assert_true(hash != agent_service_hash(agent_service_find(fixture->agent, SLICE_LITERAL("s"))));
}

static void many_waiters_are_woken_in_steps(void **state)
{
    struct fixture *fixture = *state;
    struct waiting all[4 * AGENT_WAKES_MAX];

    for (size_t i = 0; i < ARRAY_COUNT(all); i++) {
        all[i] = (struct waiting){.waiter = {.on_wake = on_wake, .deadline_ms = UINT64_MAX}};
        agent_wait(fixture->agent, &all[i].waiter);
    }
    agent_wake(fixture->agent, UINT64_MAX);
    assert_int_equal(all[AGENT_WAKES_MAX].wakes, 0);
    while (all[ARRAY_COUNT(all) - 1].wakes == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    for (size_t i = 0; i < ARRAY_COUNT(all); i++) {
        assert_int_equal(all[i].wakes, 1);
    }
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_patroni_service_is_registered_and_deregistered),
        TEST(other_services_cannot_take_the_slot_of_patroni),
        TEST(definitions_are_refused_with_consuls_messages),
        TEST(a_definition_that_the_catalog_would_refuse_is_refused_at_once),
        TEST(registrations_survive_a_restart),
        TEST(an_unreadable_directory_is_reported_and_skipped),
        TEST(configured_services_replace_registered_ones_and_can_change),
        TEST(a_changed_service_wakes_its_waiters),
        TEST(many_waiters_are_woken_in_steps),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
