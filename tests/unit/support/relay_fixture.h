#ifndef TESTS_UNIT_SUPPORT_RELAY_FIXTURE_H
#define TESTS_UNIT_SUPPORT_RELAY_FIXTURE_H

/* Fixture with a client agent in front of two servers, all on one event loop. The servers share one
 * store, as if both had applied the same log. Include this file after <cmocka.h>. */

#include "server/cluster/forward/upstream.h"
#include "server/net/port.h"
#include "tests/unit/support/http_client.h"

enum { RELAY_SERVERS = 2, RELAY_HOLD_MS = 700 };

struct relay_server {
    struct port *port;
    struct http_server *http; /* NULL once the server has been killed */
    char name[16];
    bool doubtful; /* relay_know reports that gossip considers the server failed */
};

struct relay {
    struct http_fixture fixture; /* fixture.port is the agent's HTTP port */
    struct relay_server servers[RELAY_SERVERS];
    uint16_t direct_port; /* HTTP port of the first server, which bypasses the agent */
    struct upstream *upstream;
    struct http_server *agent;
};

static const struct http_route *const relay_routes[] = {http_relay_routes, NULL};

/* Sets the agent's server list to the `count` servers that start at index `first`. */
HELPER void relay_know(struct relay *relay, size_t first, size_t count)
{
    struct upstream_server known[RELAY_SERVERS] = {{.port = 0}};

    for (size_t i = 0; i < count; i++) {
        const struct relay_server *server = &relay->servers[first + i];

        known[i] = (struct upstream_server){.id = {{(uint8_t)(first + i + 1)}},
                                            .name = server->name,
                                            .address = "127.0.0.1",
                                            .port = port_number(server->port),
                                            .doubtful = server->doubtful};
    }
    upstream_set_servers(relay->upstream, known, count);
}

/* Waits until the agent has chosen a server, and returns that server. */
HELPER struct relay_server *relay_used(struct relay *relay)
{
    step_until(&relay->fixture, upstream_server_name(relay->upstream) != NULL);
    return strcmp(upstream_server_name(relay->upstream), "server1") == 0 ? &relay->servers[0]
                                                                         : &relay->servers[1];
}

HELPER void relay_kill(struct relay_server *server)
{
    port_free(server->port);
    http_server_free(server->http);
    server->port = NULL;
    server->http = NULL;
}

HELPER int relay_setup(void **state)
{
    struct relay *relay = calloc(1, sizeof(*relay));
    struct http_fixture *fixture;
    struct errmsg err = {""};

    assert_non_null(relay);
    fixture = &relay->fixture;
    http_fixture_open(fixture, 0);
    relay->direct_port = fixture->port;
    relay->servers[0].http = fixture->server.http;
    fixture->server.http = NULL;
    const struct http_options options = {
        .node_name = "agent",
        .loop = &fixture->loop,
        .port = -1,
        .routes = fake_routes,
        .context = &fixture->server.v1,
        .datacenter = "dc1",
        .spool_dir = "/tmp",
        .acl = &fixture->config.acl,
        .store = fixture->server.store,
        .consensus = &fixture->consensus,
        .watches = fixture->server.watches,
    };
    assert_int_equal(http_server_new(&options, &relay->servers[1].http, &err), 0);
    relay->servers[1].http->checks_states = true;
    for (size_t i = 0; i < RELAY_SERVERS; i++) {
        struct relay_server *server = &relay->servers[i];

        (void)snprintf(server->name, sizeof(server->name), "server%zu", i + 1);
        assert_int_equal(port_new(&fixture->loop, "127.0.0.1", 0, &server->port, &err), 0);
        http_server_serve_agents(server->http, server->port);
    }
    const struct upstream_options upstream = {.loop = &fixture->loop,
                                              .datacenter = "dc1",
                                              .node_name = "node1",
                                              .hold_ms = RELAY_HOLD_MS};

    assert_int_equal(upstream_new(&upstream, &relay->upstream, &err), 0);
    const struct http_options agent = {.node_name = "agent",
                                       .loop = &fixture->loop,
                                       .addresses = "127.0.0.1",
                                       .routes = relay_routes,
                                       .datacenter = "dc1",
                                       .spool_dir = "/tmp",
                                       .acl = &fixture->config.acl,
                                       .limits = {.client_conns_max = 200},
                                       .upstream = relay->upstream};

    assert_int_equal(http_server_new(&agent, &relay->agent, &err), 0);
    relay->agent->checks_states = true;
    fixture->port = stream_listener_port(&relay->agent->listeners[0]);
    relay_know(relay, 0, RELAY_SERVERS);
    *state = relay;
    return 0;
}

HELPER int relay_teardown(void **state)
{
    struct relay *relay = *state;

    http_server_free(relay->agent);
    upstream_free(relay->upstream);
    for (size_t i = 0; i < RELAY_SERVERS; i++) {
        if (relay->servers[i].http != NULL) {
            relay_kill(&relay->servers[i]);
        }
    }
    http_fixture_close(&relay->fixture);
    free(relay);
    return 0;
}

#endif
