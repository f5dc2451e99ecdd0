/* A client agent's way into the catalog: over the server port of a real HTTP server, in one
 * process. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/http_client.h"

#include "server/net/port.h"
#include "server/role/client_catalog.h"

struct agents_host {
    struct http_fixture http;
    struct port *port;
    struct upstream *upstream;
    struct client_catalog catalog;
    char said[1024]; /* what was told, a line each */
};

static void say(struct agents_host *host, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
static void say(struct agents_host *host, const char *format, ...)
{
    const size_t size = strlen(host->said);
    va_list list;

    va_start(list, format);
    (void)vsnprintf(host->said + size, sizeof(host->said) - size, format, list);
    va_end(list);
}

static void set_servers(struct agents_host *host, size_t count)
{
    const struct upstream_server server = {
        .id = {{1}}, .name = "server-1", .address = "127.0.0.1", .port = port_number(host->port)};

    upstream_set_servers(host->upstream, &server, count);
}

static int host_setup(void **state)
{
    static const struct http_route *tables[sizeof(fake_routes) / sizeof(fake_routes[0]) + 1];
    struct agents_host *host = calloc(1, sizeof(*host));
    struct errmsg err = {""};
    size_t count = 0;

    assert_non_null(host);
    http_fixture_open(&host->http, 0);
    for (; fake_routes[count] != NULL; count++) {
        tables[count] = fake_routes[count];
    }
    tables[count] = v1_routes_internal;
    http_routes_set(host->http.server.http, tables);

    const struct upstream_options options = {
        .loop = &host->http.loop, .datacenter = "dc1", .node_name = "agent1", .hold_ms = 600};

    assert_int_equal(port_new(&host->http.loop, "127.0.0.1", 0, &host->port, &err), 0);
    http_server_serve_agents(host->http.server.http, host->port);
    assert_int_equal(upstream_new(&options, &host->upstream, &err), 0);
    set_servers(host, 1);
    client_catalog_init(&host->catalog, &host->http.loop, host->upstream, &host->http.config.acl);
    *state = host;
    return 0;
}

static int host_teardown(void **state)
{
    struct agents_host *host = *state;

    client_catalog_deinit(&host->catalog);
    upstream_free(host->upstream);
    http_server_drain(host->http.server.http, 0, NULL, NULL);
    port_free(host->port);
    http_fixture_close(&host->http);
    free(host);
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

static const char *fetch(struct agents_host *host, const char *node)
{
    const struct agent_catalog catalog = client_catalog_of(&host->catalog);
    const struct agent_catalog_reader reader = {.context = host,
                                                .on_node = on_node,
                                                .on_service = on_service,
                                                .on_check = on_check,
                                                .on_done = on_read};

    host->said[0] = '\0';
    catalog.fetch(catalog.host, slice_from_text(node), false, &reader);
    turn_until(&host->http, strstr(host->said, "done") != NULL);
    return host->said;
}

/* --- writing --- */

static void on_written(void *context, int error, const struct command_result *result)
{
    struct agents_host *host = context;
    const struct agent_catalog catalog = client_catalog_of(&host->catalog);

    if (error != 0) {
        say(host, "failed: %s\n", catalog.strerror(catalog.host, error));
    } else {
        say(host, "%s%s\n", result->status == COMMAND_REFUSED ? "refused: " : "written",
            result->error.text);
    }
}

static void send_service(struct agents_host *host, const char *address, const char *service)
{
    const struct agent_catalog catalog = client_catalog_of(&host->catalog);
    struct catalog_check check = {.id = SLICE_LITERAL("c"),
                                  .name = SLICE_LITERAL("c"),
                                  .status = SLICE_LITERAL("passing"),
                                  .service_id = slice_from_text(service)};
    struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("Agent1"), .address = slice_from_text(address)},
        .has_service = true,
        .service = {.id = slice_from_text(service), .name = slice_from_text(service), .port = 80},
        .check_count = 1};
    struct buffer record = {0};
    struct buffer checks = {0};

    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    registration.checks = buffer_slice(&checks);
    catalog.send_register(catalog.host, SLICE_EMPTY, &registration, on_written, host);
    buffer_deinit(&record);
    buffer_deinit(&checks);
}

static const char *write_service(struct agents_host *host, const char *address)
{
    host->said[0] = '\0';
    send_service(host, address, "web");
    assert_string_equal(host->said, ""); /* Never from inside the call. */
    turn_until(&host->http, host->said[0] != '\0');
    return host->said;
}

static void what_is_written_is_read_again(void **state)
{
    struct agents_host *host = *state;
    const struct agent_catalog catalog = client_catalog_of(&host->catalog);

    assert_string_equal(fetch(host, "agent1"), "done \n");
    assert_string_equal(write_service(host, "10.0.0.1"), "written\n");
    assert_string_equal(fetch(host, "agent1"),
                        "node Agent1 10.0.0.1\nservice web 80\ncheck c passing\ndone \n");
    host->said[0] = '\0';
    catalog.send_deregister(catalog.host, SLICE_EMPTY, SLICE_LITERAL("agent1"),
                            SLICE_LITERAL("web"), SLICE_EMPTY, on_written, host);
    turn_until(&host->http, host->said[0] != '\0');
    assert_string_equal(host->said, "written\n");
    assert_string_equal(fetch(host, "agent1"), "node Agent1 10.0.0.1\ndone \n");
}

/* The agent sends a failed write again, and asks the catalog why it refuses one. */
static void a_refusal_is_no_failure(void **state)
{
    struct agents_host *host = *state;

    assert_string_equal(write_service(host, ""), "refused: Must provide address if "
                                                 "SkipNodeUpdate is not set\n");
    host->http.replica.failure = REPLICA_ENOLEADER;
    assert_string_equal(write_service(host, "10.0.0.1"), "failed: No cluster leader\n");
    host->http.replica.failure = REPLICA_OK;
    set_servers(host, 0);
    assert_string_equal(write_service(host, "10.0.0.1"), "failed: No known Consul servers\n");
    assert_string_equal(fetch(host, "agent1"), "done No known Consul servers\n");
}

/* Each call of the agent frees memory when it is answered. */
static void all_is_answered_at_the_end(void **state)
{
    struct agents_host *host = *state;
    const struct agent_catalog catalog = client_catalog_of(&host->catalog);
    const struct agent_catalog_reader reader = {.context = host, .on_done = on_read};

    host->http.replica.hold = true;
    for (int i = 0; i < AGENT_PROPOSALS_MAX; i++) {
        send_service(host, "10.0.0.1", "web");
    }
    catalog.fetch(catalog.host, SLICE_LITERAL("agent1"), false, &reader);
    turns(&host->http, 20);
    assert_string_equal(host->said, "");
    client_catalog_deinit(&host->catalog);
    assert_string_equal(host->said, "done the agent stops\nfailed: the agent stops\n"
                                    "failed: the agent stops\nfailed: the agent stops\n"
                                    "failed: the agent stops\n");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(what_is_written_is_read_again, host_setup, host_teardown),
        cmocka_unit_test_setup_teardown(a_refusal_is_no_failure, host_setup, host_teardown),
        cmocka_unit_test_setup_teardown(all_is_answered_at_the_end, host_setup, host_teardown),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
