/* Tests how a client agent reads and writes the catalog, through the server port of a real HTTP
 * server in the same process. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/http_client.h"

#include "kv/util/macros.h"
#include "server/agent/agent_internal.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_relay.h"
#include "server/daemon/client/client_catalog.h"
#include "server/net/port.h"
#include "tests/unit/support/unit.h"

struct fixture {
    struct http_fixture http;
    struct port *port;
    struct upstream *upstream;
    struct client_catalog catalog;
    struct agent *agent;  /* NULL unless the test starts one */
    unsigned comparisons; /* how often that agent has read the catalog */
    uint8_t switches;     /* determines the ID of the server */
    struct slice token;   /* the token of send_service */
    /* a transcript of the catalog callbacks so far, one per line, which the tests compare with the
     * expected text */
    char transcript[1024];
};

static void say(struct fixture *fixture, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
static void say(struct fixture *fixture, const char *format, ...)
{
    const size_t size = strlen(fixture->transcript);
    va_list list;

    va_start(list, format);
    (void)vsnprintf(fixture->transcript + size, sizeof(fixture->transcript) - size, format, list);
    va_end(list);
}

static void set_servers(struct fixture *fixture, size_t count)
{
    const struct upstream_server server = {.id = {{1, fixture->switches}},
                                           .name = "server-1",
                                           .address = "127.0.0.1",
                                           .port = port_number(fixture->port)};

    upstream_set_servers(fixture->upstream, &server, count);
}

static int fixture_setup(void **state)
{
    static const struct http_route *tables[sizeof(fake_routes) / sizeof(fake_routes[0]) + 1];
    struct fixture *fixture = calloc(1, sizeof(*fixture));
    struct errmsg err = {""};
    size_t count = 0;

    assert_non_null(fixture);
    http_fixture_open(&fixture->http, 0);
    for (; fake_routes[count] != NULL; count++) {
        tables[count] = fake_routes[count];
    }
    tables[count] = v1_routes_internal;
    http_routes_set(fixture->http.server.http, tables);

    const struct upstream_options options = {
        .loop = &fixture->http.loop, .datacenter = "dc1", .node_name = "agent1", .hold_ms = 600};

    assert_int_equal(port_new(&fixture->http.loop, "127.0.0.1", 0, &fixture->port, &err), 0);
    http_server_serve_agents(fixture->http.server.http, fixture->port);
    assert_int_equal(upstream_new(&options, &fixture->upstream, &err), 0);
    set_servers(fixture, 1);
    client_catalog_init(&fixture->catalog, &fixture->http.loop, fixture->upstream,
                        &fixture->http.config.acl);
    *state = fixture;
    return 0;
}

static int fixture_teardown(void **state)
{
    struct fixture *fixture = *state;

    agent_free(fixture->agent);
    client_catalog_deinit(&fixture->catalog);
    upstream_free(fixture->upstream);
    http_server_drain(fixture->http.server.http, 0, NULL, NULL);
    port_free(fixture->port);
    http_fixture_close(&fixture->http);
    free(fixture);
    return 0;
}

/* --- reading --- */

static void on_node(void *context, const struct catalog_node *node)
{
    say(context, "node %.*s %.*s\n", (int)node->name.size, node->name.data, (int)node->address.size,
        node->address.data);
}

static void on_service(void *context, const struct catalog_service *service)
{
    say(context, "service %.*s %u\n", (int)service->id.size, service->id.data,
        (unsigned)service->port);
}

static void on_check(void *context, const struct catalog_check *check)
{
    say(context, "check %.*s %.*s\n", (int)check->id.size, check->id.data, (int)check->status.size,
        check->status.data);
}

static void on_read(void *context, const char *failure)
{
    say(context, "done %s\n", failure == NULL ? "" : failure);
}

static const char *fetch(struct fixture *fixture, const char *node)
{
    const struct agent_catalog catalog = client_catalog_of(&fixture->catalog);
    const struct agent_catalog_reader reader = {.context = fixture,
                                                .on_node = on_node,
                                                .on_service = on_service,
                                                .on_check = on_check,
                                                .on_done = on_read};

    fixture->transcript[0] = '\0';
    catalog.fetch(catalog.context, slice_from_text(node), false, &reader);
    step_until(&fixture->http, strstr(fixture->transcript, "done") != NULL);
    return fixture->transcript;
}

/* --- writing --- */

static void on_written(void *context, int error, const struct command_result *result)
{
    struct fixture *fixture = context;
    const struct agent_catalog catalog = client_catalog_of(&fixture->catalog);

    if (error != 0) {
        say(fixture, "failed: %s\n", catalog.strerror(catalog.context, error));
    } else {
        say(fixture, "%s%s\n", result->status == COMMAND_REFUSED ? "refused: " : "written",
            result->error.text);
    }
}

static void send_service(struct fixture *fixture, const char *address, const char *service)
{
    const struct agent_catalog catalog = client_catalog_of(&fixture->catalog);
    struct catalog_check check = {.id = SLICE_LITERAL("c"),
                                  .name = SLICE_LITERAL("c"),
                                  .status = SLICE_LITERAL("passing"),
                                  .service_id = slice_from_text(service)};
    struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("Agent1"), .address = slice_from_text(address)},
        .has_service = true,
        .service = {.id = slice_from_text(service),
                    .name = slice_from_text(service),
                    .port = 80,
                    .weight_passing = 1},
        .check_count = 1};
    struct buffer record = {0};
    struct buffer checks = {0};

    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    registration.checks = buffer_slice(&checks);
    buffer_clear(&record);
    command_encode_register(&record, &registration);
    catalog.send(catalog.context, fixture->token, &record, on_written, fixture);
    buffer_deinit(&record);
    buffer_deinit(&checks);
}

static const char *write_service(struct fixture *fixture, const char *address)
{
    fixture->transcript[0] = '\0';
    send_service(fixture, address, "web");
    /* The result callback must not run before send_service() has returned. */
    assert_string_equal(fixture->transcript, "");
    step_until(&fixture->http, fixture->transcript[0] != '\0');
    return fixture->transcript;
}

static void written_records_are_read_back(void **state)
{
    struct fixture *fixture = *state;
    const struct agent_catalog catalog = client_catalog_of(&fixture->catalog);

    assert_string_equal(fetch(fixture, "agent1"), "done \n");
    assert_string_equal(write_service(fixture, "10.0.0.1"), "written\n");
    assert_string_equal(fetch(fixture, "agent1"),
                        "node Agent1 10.0.0.1\nservice web 80\ncheck c passing\ndone \n");
    fixture->transcript[0] = '\0';
    struct buffer command = {0};

    command_encode_deregister(&command, SLICE_LITERAL("agent1"), SLICE_LITERAL("web"), SLICE_EMPTY);
    catalog.send(catalog.context, SLICE_EMPTY, &command, on_written, fixture);
    buffer_deinit(&command);
    step_until(&fixture->http, fixture->transcript[0] != '\0');
    assert_string_equal(fixture->transcript, "written\n");
    assert_string_equal(fetch(fixture, "agent1"), "node Agent1 10.0.0.1\ndone \n");
}

/* The agent must be able to distinguish a catalog write that failed (for example without a leader)
 * from one that the servers refused as invalid. It resends a failed write, whereas after a refusal
 * it reads the catalog again. */
static void a_refusal_is_distinct_from_a_failure(void **state)
{
    struct fixture *fixture = *state;

    assert_string_equal(write_service(fixture, ""), "refused: Must provide address if "
                                                    "SkipNodeUpdate is not set\n");
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    assert_string_equal(write_service(fixture, "10.0.0.1"), "failed: No cluster leader\n");
    fixture->http.consensus.failure = CONSENSUS_OK;
    set_servers(fixture, 0);
    assert_string_equal(write_service(fixture, "10.0.0.1"), "failed: No known Consul servers\n");
    assert_string_equal(fetch(fixture, "agent1"), "done No known Consul servers\n");
}

/* Every pending call must complete at shutdown, because the agent frees the call's memory in its
 * callback. */
static void all_pending_calls_complete_at_shutdown(void **state)
{
    struct fixture *fixture = *state;
    const struct agent_catalog catalog = client_catalog_of(&fixture->catalog);
    const struct agent_catalog_reader reader = {.context = fixture, .on_done = on_read};

    fixture->http.consensus.hold = true;
    for (int i = 0; i < AGENT_PROPOSALS_MAX; i++) {
        send_service(fixture, "10.0.0.1", "web");
    }
    catalog.fetch(catalog.context, SLICE_LITERAL("agent1"), false, &reader);
    loop_steps(&fixture->http, 20);
    assert_string_equal(fixture->transcript, "");
    client_catalog_deinit(&fixture->catalog);
    assert_string_equal(fixture->transcript,
                        "done the request was cancelled\nfailed: the request was cancelled\n"
                        "failed: the request was cancelled\nfailed: the request was cancelled\n"
                        "failed: the request was cancelled\n");
}

/* --- watching --- */

/* Writes a service into the catalog, bypassing the agent. */
static void catalog_write(struct fixture *fixture, const char *node, uint32_t port)
{
    const struct catalog_registration registration = {
        .node = {.name = slice_from_text(node), .address = SLICE_LITERAL("10.0.0.1")},
        .skip_node_update = true,
        .has_service = true,
        .service = {
            .id = SLICE_LITERAL("foreign"), .name = SLICE_LITERAL("foreign"), .port = port}};
    struct buffer command = {0};
    struct command_result result;

    command_encode_register(&command, &registration);
    fake_apply(&fixture->http.consensus, &command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(&command);
}

static bool is_repaired(struct fixture *fixture)
{
    return fake_service_has(&fixture->http.consensus, "node1", "foreign")[0] == '\0';
}

/* The agent watches its node in the catalog with a blocking query, and pauses between queries. Runs
 * the loop until such a pause begins, and returns its length in milliseconds. */
static uint64_t await_pause(struct fixture *fixture)
{
    const struct blocking_query *watch = &fixture->catalog.watch;

    step_until(&fixture->http, watch->call == NULL && watch->index == 0);
    return uv_timer_get_due_in(&watch->timer);
}

static void end_pause(struct fixture *fixture)
{
    if (fixture->catalog.watch.call == NULL) {
        uv_timer_t *timer = &fixture->catalog.watch.timer;

        (void)uv_timer_stop(timer);
        timer->timer_cb(timer);
    }
}

/* Ends any pause between the agent's blocking queries on its catalog node. Returns true once the
 * agent has read that node and is waiting for its next change. */
static bool watch_waits(struct fixture *fixture)
{
    end_pause(fixture);
    return fixture->catalog.watch.index != 0 && fixture->catalog.watched_hash != 0;
}

static void fetch_counted(void *context, struct slice node, bool stale,
                          const struct agent_catalog_reader *reader)
{
    CONTAINER_OF(context, struct fixture, catalog)->comparisons++;
    client_catalog_of(context).fetch(context, node, stale, reader);
}

static void start_agent(struct fixture *fixture)
{
    static char address[] = "10.0.0.1";
    struct agent_options options = {.loop = &fixture->http.loop,
                                    .config = &fixture->http.config,
                                    .node_id = "99999999-2222-3333-4444-555555555555",
                                    .catalog = client_catalog_of(&fixture->catalog)};
    struct errmsg err = {""};

    options.catalog.fetch = fetch_counted;
    fixture->http.config.advertise_addr = address;
    assert_int_equal(agent_new(&options, &fixture->agent, &err), AGENT_OK);
    /* A huge cluster size makes the agent's periodic full sync so rare that only its blocking query
     * can notice catalog changes during the test. */
    agent_cluster_size(fixture->agent, 1000000);
    step_until(&fixture->http, !fixture->agent->resyncing);
    client_catalog_watch(&fixture->catalog, fixture->agent, "node1");
    step_until(&fixture->http, watch_waits(fixture));
}

/* The agent watches its node in the catalog with blocking queries. The pause between them may grow
 * only when another writer keeps changing that node and the agent keeps repairing it. Regression
 * test: changes to other nodes also doubled the pause, up to a minute, so the agent took that long
 * to notice a snapshot restore. */
static void the_watch_backs_off_only_from_repeated_repairs(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    uint64_t pause_ms = 0;

    start_agent(fixture);
    for (uint32_t i = 1; i <= 8; i++) {
        json_t *json = json_pack("{s:s, s:i}", "Name", "own", "Port", (int)i);

        assert_int_equal(agent_service_register(fixture->agent, NULL, json, false, &err), AGENT_OK);
        json_decref(json);
        assert_true(await_pause(fixture) <= 500);
        catalog_write(fixture, "other", i);
        step_until(&fixture->http, watch_waits(fixture));
    }
    for (uint32_t i = 1; i <= 50 && pause_ms <= 2000; i++) {
        step_until(&fixture->http, watch_waits(fixture));
        catalog_write(fixture, "node1", i);
        step_until(&fixture->http, is_repaired(fixture));
        end_pause(fixture);
        pause_ms = await_pause(fixture);
    }
    assert_true(pause_ms > 2000);
}

/* On a new server connection, the agent's blocking query on its catalog node must start again
 * without an index. Regression test: the query was resent to a rebuilt cluster with an index that
 * was too high for that cluster, so it never returned, and the agent did not notice that its
 * services were gone. */
static void the_watch_starts_again_on_a_new_connection(void **state)
{
    struct fixture *fixture = *state;

    start_agent(fixture);
    loop_steps(&fixture->http, 50);
    end_pause(fixture);
    upstream_cancel(fixture->catalog.watch.call);
    fixture->catalog.watch.call = NULL;
    fixture->catalog.watch.index = 1000000;
    end_pause(fixture);
    loop_steps(&fixture->http, 50);
    catalog_write(fixture, "node1", 1);
    set_servers(fixture, 0);
    set_servers(fixture, 1);
    step_until(&fixture->http, is_repaired(fixture));
}

/* --- denied writes --- */

/* Changes the server during a pause of the watch. Returns how many comparisons follow. */
static unsigned switch_between_polls(struct fixture *fixture)
{
    blocking_query_restart(&fixture->catalog.watch, CLIENT_WAIT_MS_MAX);
    loop_steps(&fixture->http, 20);
    step_until(&fixture->http, LIST_EMPTY(&fixture->catalog.reads));
    fixture->comparisons = 0;
    fixture->switches++;
    set_servers(fixture, 1);
    step_until(&fixture->http, upstream_server_name(fixture->upstream) != NULL);
    step_until(&fixture->http, watch_waits(fixture));
    loop_steps(&fixture->http, 20);
    return fixture->comparisons;
}

/* The new server reports the repair of a service's token only after it has denied a write. */
static void only_a_denied_agent_compares_after_a_switch_between_polls(void **state)
{
    struct fixture *fixture = *state;

    http_fixture_deny(&fixture->http, "secret");
    strcpy(fixture->http.config.acl.tokens[ACL_USE_AGENT], "secret");
    start_agent(fixture);
    assert_int_equal(switch_between_polls(fixture), 0);
    assert_non_null(strstr(write_service(fixture, "10.0.0.1"), "Permission denied"));
    assert_int_equal(switch_between_polls(fixture), 1);
    /* That comparison had nothing to write, so no denial remains. */
    assert_int_equal(switch_between_polls(fixture), 0);
}

/* Another service may still be denied. The longest interval of a full sync is 13.75 minutes. */
static void a_denial_outlasts_a_successful_write_and_then_lapses(void **state)
{
    struct fixture *fixture = *state;
    const struct http_server *http = fixture->http.server.http;

    http_fixture_deny(&fixture->http, "secret");
    assert_non_null(strstr(write_service(fixture, "10.0.0.1"), "Permission denied"));
    fixture->token = SLICE_LITERAL("secret");
    assert_string_equal(write_service(fixture, "10.0.0.1"), "written\n");

    /* A held write gives access to the server's end of the connection. */
    fixture->http.consensus.hold = true;
    send_service(fixture, "10.0.0.1", "web");
    step_until(&fixture->http, !TAILQ_EMPTY(&fixture->http.consensus.reads));
    fixture->http.loop.time += 14 * 60 * 1000;
    const bool lasts = http_agent_is_denied(http->conns);

    fixture->http.loop.time += 60 * 1000;
    const bool lapses = !http_agent_is_denied(http->conns);

    uv_update_time(&fixture->http.loop);
    assert_true(lasts);
    assert_true(lapses);
    assert_true(fixture->catalog.denied);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(written_records_are_read_back, fixture_setup,
                                        fixture_teardown),
        cmocka_unit_test_setup_teardown(the_watch_backs_off_only_from_repeated_repairs,
                                        fixture_setup, fixture_teardown),
        cmocka_unit_test_setup_teardown(the_watch_starts_again_on_a_new_connection, fixture_setup,
                                        fixture_teardown),
        cmocka_unit_test_setup_teardown(only_a_denied_agent_compares_after_a_switch_between_polls,
                                        fixture_setup, fixture_teardown),
        cmocka_unit_test_setup_teardown(a_denial_outlasts_a_successful_write_and_then_lapses,
                                        fixture_setup, fixture_teardown),
        cmocka_unit_test_setup_teardown(a_refusal_is_distinct_from_a_failure, fixture_setup,
                                        fixture_teardown),
        cmocka_unit_test_setup_teardown(all_pending_calls_complete_at_shutdown, fixture_setup,
                                        fixture_teardown),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
