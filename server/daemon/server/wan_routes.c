/* Groups the members of the WAN pool by datacenter for the router and the metrics. */

#include "server/daemon/server/wan_routes.h"

#include <stdio.h>
#include <stdlib.h>

#include "server/api/consul/migrate/admission.h"

/* Round-trip times change without a gossip event, so the router gets them at this interval. */
enum { WAN_REFRESH_MS = 1000 };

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
static void wan_gauges_release(struct wan_routes *routes)
{
    for (size_t i = 0; routes->gauges != NULL && i < ROUTER_DATACENTERS_MAX; i++) {
        struct wan_gauges *gauges = &routes->gauges[i];

        if (gauges->datacenter[0] != '\0' &&
            router_state(routes->router, slice_from_text(gauges->datacenter)) == ROUTER_UNKNOWN) {
            gauges->datacenter[0] = '\0';
            for (size_t k = 0; k < WAN_GAUGES; k++) {
                metrics_gauge_end(routes->metrics, gauges->metrics[k]);
            }
        }
    }
}

/* Returns the gauges of `datacenter`, and adds them if necessary. Returns NULL if that fails. */
static const struct wan_gauges *wan_gauges_of(struct wan_routes *routes, struct slice datacenter)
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

    if (routes->gauges == NULL) {
        routes->gauges = calloc(ROUTER_DATACENTERS_MAX, sizeof(*routes->gauges));
    }
    for (size_t i = 0; routes->gauges != NULL && i < ROUTER_DATACENTERS_MAX; i++) {
        struct wan_gauges *gauges = &routes->gauges[i];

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
            metrics_relabel(routes->metrics, unused->metrics[k], label);
        } else {
            unused->metrics[k] =
                metrics_add(routes->metrics, METRIC_GAUGE, texts[k][0], label, texts[k][1]);
        }
    }
    unused->added = true;
    return unused;
}

/* Updates the distance and the gauges of one datacenter from its `count` servers. */
static void wan_measure(struct wan_routes *routes, const struct wan_server *servers, size_t count)
{
    const struct slice datacenter = wan_datacenter_of(servers);
    const struct upstream *upstream = router_upstream(routes->router, datacenter);
    struct metrics *metrics = routes->metrics;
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
    const struct wan_gauges *gauges = wan_gauges_of(routes, datacenter);

    if (shortest_us != UINT32_MAX) {
        /* Whole milliseconds keep equally distant datacenters in a stable order. */
        const uint32_t distance_ms = shortest_us / 1000;

        router_set_distance(routes->router, datacenter, distance_ms / 1000.0);
        metrics_gauge(metrics, gauges == NULL ? -1 : gauges->metrics[WAN_ROUND_TRIP],
                      shortest_us / 1000.0);
    }
    if (gauges != NULL) {
        metrics_gauge(metrics, gauges->metrics[WAN_REACHABLE],
                      router_state(routes->router, datacenter) == ROUTER_REACHABLE);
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

static void wan_refresh(struct wan_routes *routes)
{
    size_t count;
    struct wan_server *servers = wan_list_servers(routes->wan, &count);

    if (servers == NULL) {
        return; /* The next tick tries again. */
    }
    if (routes->changed) {
        wan_forget_departed(routes->router, servers, count);
    }
    wan_gauges_release(routes);
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count &&
               slice_equal(wan_datacenter_of(&servers[end]), wan_datacenter_of(&servers[first]))) {
            end++;
        }
        if (routes->changed) {
            wan_route(routes->router, &servers[first], end - first);
        }
        wan_measure(routes, &servers[first], end - first);
    }
    routes->changed = false;
    routes->refreshed_age_ms = 0;
    free(servers);
}

void wan_routes_changed(struct wan_routes *routes)
{
    routes->changed = true;
    wan_refresh(routes);
}

void wan_routes_tick(struct wan_routes *routes, uint64_t elapsed_ms)
{
    routes->refreshed_age_ms += elapsed_ms;
    if (routes->changed ||
        (wan_is_federated(routes->wan) && routes->refreshed_age_ms >= WAN_REFRESH_MS)) {
        wan_refresh(routes);
    }
}

void wan_routes_deinit(struct wan_routes *routes)
{
    free(routes->gauges);
    *routes = (struct wan_routes){0};
}
