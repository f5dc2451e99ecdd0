#ifndef TESTS_UNIT_SUPPORT_AGENT_STEPS_H
#define TESTS_UNIT_SUPPORT_AGENT_STEPS_H

/* The steps and assertions that the tests of the agent share. Include this file after cmocka.h. */

#include "tests/unit/support/agent_fixture.h"

static inline int setup(void **state)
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

static inline int teardown(void **state)
{
    fixture_free(*state);
    return 0;
}

/* Runs the event loop until the agent is idle: none of its catalog writes is in flight, and no sync
 * with the catalog is due. */
static inline void wait_idle(struct fixture *fixture)
{
    for (int quiet = 0; quiet < 20;) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        const bool busy = fixture->agent->proposals_in_flight > 0 ||
                          uv_timer_get_due_in(&fixture->agent->sync_timer) == 0;
        quiet = busy ? 0 : quiet + 1;
    }
}

static inline int register_service(struct fixture *fixture, const char *text, struct errmsg *err)
{
    json_t *json = json_loads(text, JSON_DECODE_ANY, NULL);

    assert_non_null(json);
    const int rc = agent_service_register(fixture->agent, NULL, json, false, err);
    json_decref(json);
    return rc;
}

static inline int register_check(struct fixture *fixture, const char *text, struct errmsg *err)
{
    json_t *json = json_loads(text, JSON_DECODE_ANY, NULL);

    assert_non_null(json);
    const int rc = agent_check_register(fixture->agent, NULL, json, err);
    json_decref(json);
    return rc;
}

static inline void must_register_service(struct fixture *fixture, const char *text)
{
    struct errmsg err = {""};
    const int rc = register_service(fixture, text, &err);

    if (rc != AGENT_OK) {
        print_error("%s\n", err.text);
    }
    assert_int_equal(rc, AGENT_OK);
}

static inline const char *catalog_has(struct fixture *fixture, const char *node, const char *id)
{
    return fake_service_has(&fixture->http.consensus, node, id);
}

static inline const char *catalog_check_has(struct fixture *fixture, const char *node,
                                            const char *id)
{
    return fake_check_has(&fixture->http.consensus, node, id);
}

static inline void apply(struct fixture *fixture, struct buffer *command)
{
    struct command_result result;

    assert_false(command->failed);
    fake_apply(&fixture->http.consensus, command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(command);
}

static inline void compare_now(struct fixture *fixture)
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
static inline void assert_patroni_is_critical(struct fixture *fixture)
{
    assert_memory_equal(catalog_check_has(fixture, "node1", "service:batman/postgres-0"),
                        "critical: ", strlen("critical: "));
}

/* Registers a service with four checks, so that both limits of the agent are reached together. */
static inline int register_leftover(struct fixture *fixture, unsigned number, struct errmsg *err)
{
    char text[256];

    (void)snprintf(text, sizeof(text),
                   "{\"name\":\"app\",\"id\":\"app/%u\",\"checks\":[{\"ttl\":\"1h\"},"
                   "{\"ttl\":\"1h\"},{\"ttl\":\"1h\"},{\"ttl\":\"1h\"}]}",
                   number);
    return register_service(fixture, text, err);
}

struct waiting {
    struct agent_waiter waiter;
    unsigned wakes;
};

static inline void on_wake(struct agent_waiter *waiter)
{
    struct waiting *waiting = (struct waiting *)(void *)waiter;

    waiting->wakes++;
}

#endif
