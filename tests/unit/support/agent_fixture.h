#ifndef TESTS_UNIT_SUPPORT_AGENT_FIXTURE_H
#define TESTS_UNIT_SUPPORT_AGENT_FIXTURE_H

/* Fixture that runs an agent on top of the fake consensus module of http_fixture.h. Include this
 * file after cmocka.h, in only one source file per test program. */

#include "server/agent/agent_internal.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/daemon/server/server_catalog.h"
#include "tests/unit/support/http_fixture.h"

struct fixture {
    struct http_fixture http;
    struct acl_lookups lookups;
    struct server_catalog catalog;
    struct agent *agent; /* NULL while the agent is stopped */
    char data_dir[64];   /* empty if the agent persists nothing */
};

/* Creates the fixture without starting the agent, so that a test can change the configuration
 * before it calls agent_open. Free the result with fixture_free. */
static inline struct fixture *fixture_new(void)
{
    static char address[] = "10.0.0.1";
    struct fixture *fixture = calloc(1, sizeof(*fixture));

    assert_non_null(fixture);
    http_fixture_open(&fixture->http, 0);
    fixture->http.config.advertise_addr = address;
    return fixture;
}

static inline int agent_try_open(struct fixture *fixture, struct errmsg *err)
{
    fixture->lookups.options.config = &fixture->http.config;
    fixture->catalog = (struct server_catalog){.loop = &fixture->http.loop,
                                               .config = &fixture->http.config,
                                               .lookups = &fixture->lookups,
                                               .consensus = &fixture->http.consensus};
    const struct agent_options options = {.loop = &fixture->http.loop,
                                          .config = &fixture->http.config,
                                          .node_id = "99999999-2222-3333-4444-555555555555",
                                          .catalog = server_catalog_of(&fixture->catalog)};

    return agent_new(&options, &fixture->agent, err);
}

static inline void agent_open(struct fixture *fixture)
{
    struct errmsg err = {""};
    const int rc = agent_try_open(fixture, &err);

    if (rc != AGENT_OK) {
        print_error("%s\n", err.text);
    }
    assert_int_equal(rc, AGENT_OK);
}

/* Frees the agent and runs the event loop until its pending requests have completed. */
static inline void agent_shut(struct fixture *fixture)
{
    agent_free(fixture->agent);
    fixture->agent = NULL;
    for (int i = 0; i < 20 || fixture->http.loop.active_reqs.count > 0; i++) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
    }
}

static inline void fixture_free(struct fixture *fixture)
{
    char command[128];

    if (fixture->agent != NULL) {
        agent_shut(fixture);
    }
    http_fixture_close(&fixture->http);
    if (fixture->data_dir[0] != '\0') {
        (void)snprintf(command, sizeof(command), "rm -rf %s", fixture->data_dir);
        assert_int_equal(system(command), 0);
    }
    json_decref(fixture->http.config.services);
    json_decref(fixture->http.config.checks);
    free(fixture);
}

#endif
