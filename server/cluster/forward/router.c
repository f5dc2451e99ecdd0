/* Keeps one upstream for each other datacenter. */

#include "server/cluster/forward/router.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

struct route {
    struct upstream *upstream;
    /* False after router_forget. The route is kept, because its requests still have to fail. */
    bool known;
    double distance_s; /* INFINITY until it has been measured. */
    char name[];
};

struct router {
    struct router_options options;
    struct route *routes[ROUTER_DATACENTERS_MAX];
    size_t route_count;
    /* A route without a name or servers, on which the calls to unknown datacenters fail. NULL until
     * the first such call. */
    struct route *nowhere;
};

static struct route *route_new(const struct router *router, struct slice name)
{
    struct route *route = calloc(1, sizeof(*route) + name.size + 1);

    if (route == NULL) {
        return NULL;
    }
    const struct upstream_options options = {.loop = router->options.loop,
                                             .datacenter = route->name,
                                             .origin = router->options.datacenter,
                                             .node_name = router->options.node_name,
                                             .trust = router->options.trust,
                                             .hold_ms = ROUTER_HOLD_MS,
                                             .exchanges_max = ROUTER_REQUESTS_MAX};

    route->distance_s = (double)INFINITY;
    if (!slice_copy_text(name, route->name, name.size + 1) ||
        upstream_new(&options, &route->upstream, NULL) != 0) {
        free(route);
        return NULL;
    }
    return route;
}

static void route_free(struct route *route)
{
    if (route != NULL) {
        upstream_free(route->upstream);
        free(route);
    }
}

static struct route *router_find(const struct router *router, struct slice name)
{
    for (size_t i = 0; i < router->route_count; i++) {
        if (slice_equal(name, slice_from_text(router->routes[i]->name))) {
            return router->routes[i];
        }
    }
    return NULL;
}

static struct route *router_find_known(const struct router *router, struct slice name)
{
    struct route *route = router_find(router, name);

    return route != NULL && route->known ? route : NULL;
}

/* Frees the routes of forgotten datacenters whose requests have all ended. */
static void router_prune(struct router *router)
{
    for (size_t i = router->route_count; i-- > 0;) {
        struct route *route = router->routes[i];

        if (!route->known && upstream_exchange_count(route->upstream) == 0) {
            route_free(route);
            router->routes[i] = router->routes[--router->route_count];
        }
    }
}

static struct route *router_add(struct router *router, struct slice name)
{
    if (router->route_count == ROUTER_DATACENTERS_MAX) {
        router_prune(router);
    }
    if (name.size == 0 || name.size > ROUTER_NAME_BYTES_MAX ||
        router->route_count == ROUTER_DATACENTERS_MAX) {
        return NULL;
    }
    struct route *route = route_new(router, name);

    if (route != NULL) {
        router->routes[router->route_count++] = route;
    }
    return route;
}

struct router *router_new(const struct router_options *options)
{
    struct router *router = calloc(1, sizeof(*router));

    if (router != NULL) {
        router->options = *options;
    }
    return router;
}

void router_free(struct router *router)
{
    if (router == NULL) {
        return;
    }
    for (size_t i = 0; i < router->route_count; i++) {
        route_free(router->routes[i]);
    }
    route_free(router->nowhere);
    free(router);
}

bool router_set_servers(struct router *router, struct slice datacenter,
                        const struct upstream_server *servers, size_t count)
{
    if (router_state(router, datacenter) == ROUTER_LOCAL) {
        return true;
    }
    struct route *route = router_find(router, datacenter);

    if (route == NULL && (route = router_add(router, datacenter)) == NULL) {
        return false;
    }
    route->known = true;
    upstream_set_servers(route->upstream, servers, count);
    return true;
}

void router_forget(struct router *router, struct slice datacenter)
{
    struct route *route = router_find_known(router, datacenter);

    if (route != NULL) {
        route->known = false;
        route->distance_s = (double)INFINITY;
        upstream_set_servers(route->upstream, NULL, 0);
    }
}

void router_set_distance(struct router *router, struct slice datacenter, double distance_s)
{
    struct route *route = router_find_known(router, datacenter);

    if (route != NULL) {
        route->distance_s = isnan(distance_s) ? (double)INFINITY : distance_s;
    }
}

static bool route_is_nearer(const struct route *route, const struct route *other)
{
    return route->distance_s < other->distance_s ||
           (route->distance_s <= other->distance_s && strcmp(route->name, other->name) < 0);
}

size_t router_datacenters(const struct router *router,
                          const char *names[static ROUTER_DATACENTERS_MAX + 1])
{
    const struct route *sorted[ROUTER_DATACENTERS_MAX];
    size_t count = 0;

    for (size_t i = 0; i < router->route_count; i++) {
        const struct route *route = router->routes[i];
        size_t at = count;

        if (!route->known) {
            continue;
        }
        for (; at > 0 && route_is_nearer(route, sorted[at - 1]); at--) {
            sorted[at] = sorted[at - 1];
        }
        sorted[at] = route;
        count++;
    }
    names[0] = router->options.datacenter;
    for (size_t i = 0; i < count; i++) {
        names[i + 1] = sorted[i]->name;
    }
    return count + 1;
}

enum router_state router_state(const struct router *router, struct slice datacenter)
{
    if (slice_equal(datacenter, slice_from_text(router->options.datacenter))) {
        return ROUTER_LOCAL;
    }
    const struct route *route = router_find_known(router, datacenter);

    if (route == NULL) {
        return ROUTER_UNKNOWN;
    }
    return upstream_is_reachable(route->upstream) ? ROUTER_REACHABLE : ROUTER_UNREACHABLE;
}

struct upstream *router_upstream(const struct router *router, struct slice datacenter)
{
    const struct route *route = router_find_known(router, datacenter);

    return route == NULL ? NULL : route->upstream;
}

struct upstream_call *router_call(struct router *router, struct slice datacenter,
                                  const struct upstream_request *request, upstream_done done,
                                  void *context)
{
    const struct route *route = router_find_known(router, datacenter);

    if (route == NULL && router->nowhere == NULL) {
        router->nowhere = route_new(router, SLICE_EMPTY);
    }
    route = route != NULL ? route : router->nowhere;
    return route == NULL ? NULL : upstream_call(route->upstream, request, done, context);
}
