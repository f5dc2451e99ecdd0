/* Starts the WAN pool of a server, passes the servers of other datacenters to the router, and
 * publishes the metrics of the links. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/gossip/wan.h"
#include "server/role/server.h"

/* Round-trip times change without a gossip event, so the router gets them at this interval. */
enum { SERVER_WAN_REFRESH_MS = 1000 };

enum wan_gauge { WAN_REACHABLE, WAN_SERVERS, WAN_ROUND_TRIP, WAN_REQUESTS, WAN_GAUGES };

/* The gauges of one other datacenter. An entry is reused after its datacenter has left. */
struct wan_gauges {
    char datacenter[GOSSIP_NAME_BYTES_MAX + 1]; /* empty if the entry is free */
    bool added;
    int metrics[WAN_GAUGES];
};

static int wan_compare_servers(const void *a, const void *b)
{
    const struct slice left = slice_from_text(((const struct wan_server *)a)->member.name);
    const struct slice right = slice_from_text(((const struct wan_server *)b)->member.name);
    const int order = slice_compare(wan_datacenter(left), wan_datacenter(right));

    return order != 0 ? order : slice_compare(left, right);
}

static struct slice wan_datacenter_of(const struct wan_server *server)
{
    return wan_datacenter(slice_from_text(server->member.name));
}

/* Returns the servers that have not left, sorted by datacenter. The caller frees the array. Returns
 * NULL if memory runs out. */
static struct wan_server *wan_list_servers(const struct wan *wan, size_t *count)
{
    struct wan_server server;
    size_t capacity = 1;

    for (size_t position = 0; wan_next(wan, &position, &server);) {
        capacity++;
    }
    struct wan_server *servers = calloc(capacity, sizeof(*servers));

    *count = 0;
    for (size_t position = 0; servers != NULL && wan_next(wan, &position, &servers[*count]);) {
        *count += servers[*count].member.status != MEMBER_LEFT;
    }
    if (servers != NULL) {
        qsort(servers, *count, sizeof(*servers), wan_compare_servers);
    }
    return servers;
}

/* Returns whether Consul has the data of the datacenter with these `count` servers. During its
 * migration a datacenter has both kinds of server, and only one kind may get requests. A Consul
 * server counts even if it has failed, because it may only be cut off from this server. */
static bool wan_consul_has_data(const struct wan_server *servers, size_t count)
{
    bool consul = false;

    for (size_t i = 0; i < count; i++) {
        const struct member *member = &servers[i].member;

        if (member_owns_data(member)) {
            return false;
        }
        consul |= member_is_consul_server(member);
    }
    return consul;
}

/* Tells the router the live ones among the `count` servers of one datacenter. */
static void wan_route(struct router *router, const struct wan_server *servers, size_t count)
{
    struct upstream_server live[UPSTREAM_SERVERS_MAX];
    const bool consul = wan_consul_has_data(servers, count);
    size_t live_count = 0;

    for (size_t i = 0; i < count && live_count < UPSTREAM_SERVERS_MAX; i++) {
        const struct member *member = &servers[i].member;
        const uint16_t port = (uint16_t)member_tag_number(member, "port", UINT16_MAX);

        if (member->status != MEMBER_FAILED && port != 0 &&
            member_is_consul_server(member) == consul) {
            live[live_count++] = (struct upstream_server){.id = member->id,
                                                          .name = member->name,
                                                          .address = member->address,
                                                          .port = port,
                                                          .consul = consul};
        }
    }
    /* A datacenter that the router cannot take stays unknown. */
    (void)router_set_servers(router, wan_datacenter_of(servers), live, live_count);
}

/* Hides the gauges of the datacenters that are no longer known. */
static void wan_gauges_release(struct server *server)
{
    for (size_t i = 0; server->wan.gauges != NULL && i < ROUTER_DATACENTERS_MAX; i++) {
        struct wan_gauges *gauges = &server->wan.gauges[i];

        if (gauges->datacenter[0] != '\0' &&
            router_state(server->router, slice_from_text(gauges->datacenter)) == ROUTER_UNKNOWN) {
            gauges->datacenter[0] = '\0';
            for (size_t k = 0; k < WAN_GAUGES; k++) {
                metrics_gauge_end(server->daemon.metrics, gauges->metrics[k]);
            }
        }
    }
}

/* Returns the gauges of `datacenter`, and adds them if necessary. Returns NULL if that fails. */
static const struct wan_gauges *wan_gauges_of(struct server *server, struct slice datacenter)
{
    static const char *const texts[WAN_GAUGES][2] = {
        [WAN_REACHABLE] = {"wan.datacenter.reachable",
                           "1 if a server of this datacenter responds, otherwise 0."},
        [WAN_SERVERS] = {"wan.datacenter.servers",
                         "Servers of this datacenter that are alive in the WAN pool."},
        [WAN_ROUND_TRIP] = {"wan.datacenter.rtt",
                            "Round-trip time to this datacenter, in milliseconds."},
        [WAN_REQUESTS] = {"wan.datacenter.requests", "Requests in progress in this datacenter."},
    };
    struct wan_gauges *unused = NULL;
    char label[GOSSIP_NAME_BYTES_MAX + 16];

    if (server->wan.gauges == NULL) {
        server->wan.gauges = calloc(ROUTER_DATACENTERS_MAX, sizeof(*server->wan.gauges));
    }
    for (size_t i = 0; server->wan.gauges != NULL && i < ROUTER_DATACENTERS_MAX; i++) {
        struct wan_gauges *gauges = &server->wan.gauges[i];

        if (slice_equal(slice_from_text(gauges->datacenter), datacenter)) {
            return gauges;
        }
        unused = unused == NULL && gauges->datacenter[0] == '\0' ? gauges : unused;
    }
    if (unused == NULL ||
        !slice_copy_text(datacenter, unused->datacenter, sizeof(unused->datacenter))) {
        return NULL;
    }
    (void)snprintf(label, sizeof(label), "datacenter=%s", unused->datacenter);
    for (size_t k = 0; k < WAN_GAUGES; k++) {
        if (unused->added) {
            metrics_relabel(server->daemon.metrics, unused->metrics[k], label);
        } else {
            unused->metrics[k] =
                metrics_add(server->daemon.metrics, METRIC_GAUGE, texts[k][0], label, texts[k][1]);
        }
    }
    unused->added = true;
    return unused;
}

/* Updates the distance and the gauges of one datacenter from its `count` servers. */
static void wan_measure(struct server *server, const struct wan_server *servers, size_t count)
{
    const struct slice datacenter = wan_datacenter_of(servers);
    const struct upstream *upstream = router_upstream(server->router, datacenter);
    struct metrics *metrics = server->daemon.metrics;
    uint32_t shortest_us = UINT32_MAX;
    unsigned alive = 0;

    if (upstream == NULL) {
        return; /* This is the own datacenter, or one that the router could not take. */
    }
    for (size_t i = 0; i < count; i++) {
        alive += servers[i].member.status == MEMBER_ALIVE;
        if (servers[i].round_trip_us != 0 && servers[i].round_trip_us < shortest_us) {
            shortest_us = servers[i].round_trip_us;
        }
    }
    const struct wan_gauges *gauges = wan_gauges_of(server, datacenter);

    if (shortest_us != UINT32_MAX) {
        /* Whole milliseconds keep equally distant datacenters in a stable order. */
        const uint32_t distance_ms = shortest_us / 1000;

        router_set_distance(server->router, datacenter, distance_ms / 1000.0);
        metrics_gauge(metrics, gauges == NULL ? -1 : gauges->metrics[WAN_ROUND_TRIP],
                      shortest_us / 1000.0);
    }
    if (gauges != NULL) {
        metrics_gauge(metrics, gauges->metrics[WAN_REACHABLE],
                      router_state(server->router, datacenter) == ROUTER_REACHABLE);
        metrics_gauge(metrics, gauges->metrics[WAN_SERVERS], alive);
        metrics_gauge(metrics, gauges->metrics[WAN_REQUESTS],
                      (double)upstream_exchange_count(upstream));
    }
}

static void wan_forget_departed(struct router *router, const struct wan_server *servers,
                                size_t count)
{
    const char *names[ROUTER_DATACENTERS_MAX + 1];
    const size_t name_count = router_datacenters(router, names);

    for (size_t n = 1; n < name_count; n++) {
        const struct slice name = slice_from_text(names[n]);
        bool known = false;

        for (size_t i = 0; i < count && !known; i++) {
            known = slice_equal(wan_datacenter_of(&servers[i]), name);
        }
        if (!known) {
            router_forget(router, name);
        }
    }
}

static void wan_refresh(struct server *server)
{
    size_t count;
    struct wan_server *servers = wan_list_servers(server->wan.pool, &count);

    if (servers == NULL) {
        return; /* The next tick tries again. */
    }
    if (server->wan.changed) {
        wan_forget_departed(server->router, servers, count);
    }
    wan_gauges_release(server);
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count &&
               slice_equal(wan_datacenter_of(&servers[end]), wan_datacenter_of(&servers[first]))) {
            end++;
        }
        if (server->wan.changed) {
            wan_route(server->router, &servers[first], end - first);
        }
        wan_measure(server, &servers[first], end - first);
    }
    server->wan.changed = false;
    server->wan.refreshed_age_ms = 0;
    free(servers);
}

static void wan_on_change(void *context)
{
    struct server *server = context;

    server->wan.changed = true;
    server->takeover.consul.counted = false;
    wan_refresh(server);
}

static void wan_on_response(void *context, const struct gossip_event *event)
{
    struct server *server = context;

    v1_keyring_hear(&server->daemon.v1, true, event);
}

int server_wan_start(struct server *server, struct errmsg *err)
{
    const struct config *config = server->daemon.config;
    const struct wan_options options = {
        .loop = server->daemon.loop,
        .lan = server->daemon.membership,
        .bind_addr = config->wan.bind_addr,
        .advertise_addr = config->wan.advertise_addr,
        .port = (uint16_t)(config->serf_wan_port > 0 ? config->serf_wan_port : 0),
        .join = (const char *const *)config->wan.join,
        .join_count = config->wan.join_count,
        .join_interval_ms = config->wan.retry_interval_ms,
        .join_attempts_max = config->wan.retry_max,
        .data_dir = config->data_dir,
        .rejoin_after_leave = config->rejoin_after_leave,
        .timing = daemon_gossip_timing(&config->wan.gossip),
        .forget_failed_s =
            config->wan.reconnect_timeout_s > 0 ? config->wan.reconnect_timeout_s : 72 * 3600,
        .forget_keys = config->disable_keyring_file,
        .accept_plain = !config->encrypt_verify_incoming,
        .send_plain = !config->encrypt_verify_outgoing,
        .allowed = &config->wan.allowed,
        .on_change = wan_on_change,
        .on_response = wan_on_response,
        .context = server,
    };

    server->daemon.v1.wan = server->wan.pool = wan_new(&options);
    if (server->wan.pool == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    /* The remembered datacenters must be known before the first request is served. */
    wan_on_change(server);
    return 0;
}

void server_wan_tick(struct server *server, uint64_t elapsed_ms)
{
    server->wan.refreshed_age_ms += elapsed_ms;
    if (server->wan.changed || (wan_is_federated(server->wan.pool) &&
                                server->wan.refreshed_age_ms >= SERVER_WAN_REFRESH_MS)) {
        wan_refresh(server);
    }
}

void server_wan_stop(struct server *server)
{
    wan_free(server->wan.pool);
    free(server->wan.gauges);
    server->wan.gauges = NULL;
    server->daemon.v1.wan = server->wan.pool = NULL;
}
