/* Tests that a reload that fails halfway leaves the agent's services and checks unchanged. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/agent_fixture.h"
#include "tests/unit/support/unit.h"

static int setup(void **state)
{
    struct fixture *fixture = fixture_new();

    fixture->http.config.services = json_pack("[{s:s}, {s:s}]", "name", "old", "name", "in both");
    fixture->http.config.checks = json_pack("[{s:s, s:s}]", "name", "old check", "ttl", "10s");
    agent_open(fixture);
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    fixture_free(*state);
    return 0;
}

/* Regression test: a check without a name aborted the reload in the middle of the list of
 * definitions. The definitions before that check had already been applied. Those after it were
 * removed, even though both the old and the new configuration contained them. */
static void a_failed_reload_changes_nothing(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;
    struct config config = fixture->http.config;
    struct errmsg err = {""};

    config.services = json_pack("[{s:s}, {s:s}]", "name", "new", "name", "in both");
    config.checks =
        json_pack("[{s:s}, {s:s, s:s}]", "ttl", "10s", "name", "old check", "ttl", "10s");
    assert_int_equal(agent_reload(agent, &config, &err), AGENT_EINVAL);
    assert_string_equal(err.text, "check definition 1: Missing check name");
    assert_non_null(agent_service_find(agent, SLICE_LITERAL("old")));
    assert_non_null(agent_service_find(agent, SLICE_LITERAL("in both")));
    assert_null(agent_service_find(agent, SLICE_LITERAL("new")));
    assert_non_null(agent_check_find(agent, SLICE_LITERAL("old check")));

    assert_int_equal(
        json_object_set_new(json_array_get(config.checks, 0), "name", json_string("new check")), 0);
    assert_int_equal(agent_reload(agent, &config, &err), AGENT_OK);
    assert_null(agent_service_find(agent, SLICE_LITERAL("old")));
    assert_non_null(agent_service_find(agent, SLICE_LITERAL("in both")));
    assert_non_null(agent_service_find(agent, SLICE_LITERAL("new")));
    assert_non_null(agent_check_find(agent, SLICE_LITERAL("old check")));
    assert_non_null(agent_check_find(agent, SLICE_LITERAL("new check")));
    json_decref(config.services);
    json_decref(config.checks);
}

/* Consul accepts some values in configuration files that it rejects in its HTTP API. Regression
 * test: Proconsul refused to start with such a file (GitLab's package sets the check status
 * "failing"). A check with an unknown status must be critical until it has run. */
static void files_accept_values_that_the_api_rejects(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;
    struct config config = fixture->http.config;
    struct errmsg err = {""};

    config.services = json_pack("[{s:s, s:s, s:{s:s, s:s}}]", "name", "git", "address", "0.0.0.0",
                                "check", "ttl", "10s", "status", "failing");
    config.checks = json_pack("[{s:s, s:s, s:s}]", "id", "c", "ttl", "10s", "status", "Passing");
    assert_int_equal(agent_reload(agent, &config, &err), AGENT_OK);
    const struct agent_check *check = agent_check_find(agent, SLICE_LITERAL("service:git"));
    assert_non_null(check);
    assert_int_equal(check->status, PROBE_CRITICAL);
    assert_non_null(agent_check_find(agent, SLICE_LITERAL("c")));

    const json_t *service = json_array_get(config.services, 0);
    assert_int_equal(agent_service_register(agent, NULL, service, false, &err), AGENT_EINVAL);
    assert_string_equal(err.text, "Invalid service address");
    json_decref(config.services);
    json_decref(config.checks);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_failed_reload_changes_nothing, setup, teardown),
        cmocka_unit_test_setup_teardown(files_accept_values_that_the_api_rejects, setup, teardown),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
