#ifndef SERVER_CLUSTER_FORWARD_ROUTER_H
#define SERVER_CLUSTER_FORWARD_ROUTER_H

/* Sends the requests of a server to other datacenters.
 *
 * The router keeps one upstream (upstream.h), and so one connection, for each known datacenter.
 * Everything that crosses the WAN is an HTTP request on that connection. The other side authorizes
 * the request by its token, and never passes it on to a third datacenter.
 *
 * When a link fails, the requests in progress fail after about six seconds. Later requests fail at
 * once until a server responds again. The router keeps trying to connect meanwhile.
 *
 * Datacenter names are case-sensitive. All code runs on the event loop thread. No function in this
 * header invokes a callback before it returns. */

#include "server/cluster/forward/upstream.h"

enum {
    /* Maximum number of other datacenters. Further ones are ignored. */
    ROUTER_DATACENTERS_MAX = 64,
    /* Maximum length of a datacenter's name. */
    ROUTER_NAME_BYTES_MAX = 255,
    /* Maximum number of requests that one server has in progress in one other datacenter. Further
     * requests fail. */
    ROUTER_REQUESTS_MAX = 8192,
    /* Beyond this number of requests in progress in one other datacenter, a server refuses those of
     * clients. The rest is for its own, such as ACL replication. */
    ROUTER_CLIENT_REQUESTS_MAX = 6144,
    /* After the last server of a datacenter has stopped responding, requests wait this long for
     * another one. The datacenter then counts as unreachable. */
    ROUTER_HOLD_MS = 2000,
};

struct router;

/* Options for router_new. The pointers are borrowed for the lifetime of the router. */
struct router_options {
    uv_loop_t *loop;
    const char *datacenter; /* This server's datacenter. */
    const char *node_name;
    const struct trust *trust; /* NULL means that the connections are unencrypted. */
};

enum router_state {
    ROUTER_UNKNOWN, /* The datacenter was never known, or all its servers have left. */
    ROUTER_LOCAL,   /* It is this server's own datacenter. */
    /* A server there responds, or the connection is still being set up (ROUTER_HOLD_MS). */
    ROUTER_REACHABLE,
    ROUTER_UNREACHABLE,
};

/* Creates a router that knows no other datacenter, and has no timer or connection. Returns NULL if
 * memory runs out. */
struct router *router_new(const struct router_options *options);
/* Closes all connections and cancels pending calls without invoking their callbacks. All exchanges
 * must already be closed. Accepts NULL. */
void router_free(struct router *router);

/* Makes `datacenter` known and replaces its servers. Pass those that have neither failed nor left.
 * With no servers, the datacenter is known but unreachable. Copies the arguments, and ignores the
 * local datacenter. Returns false if the name is empty or too long, if there are too many
 * datacenters or if memory runs out. */
bool router_set_servers(struct router *router, struct slice datacenter,
                        const struct upstream_server *servers, size_t count);
/* Makes `datacenter` unknown. Its requests fail. */
void router_forget(struct router *router, struct slice datacenter);
/* Sets the round-trip time to a known datacenter, in seconds, for router_datacenters. */
void router_set_distance(struct router *router, struct slice datacenter, double distance_s);

/* Stores the names of the known datacenters in `names` and returns their number. The local one
 * comes first, and the others follow nearest first. Those without a distance come last, by name.
 * The names are valid until the next router_set_servers. */
size_t router_datacenters(const struct router *router,
                          const char *names[static ROUTER_DATACENTERS_MAX + 1]);
/* Returns whether `datacenter` is known, and whether it can be reached. */
enum router_state router_state(const struct router *router, struct slice datacenter);

/* Sends one request to another datacenter, with the contract of upstream_call. Cancel it with
 * upstream_cancel. The target needs no ?dc. The token is sent as it is, so the caller must not pass
 * a local token. If no server responds, the status is 0 and the body is UPSTREAM_NO_PATH for an
 * unknown datacenter (or the local one), and usually UPSTREAM_UNREACHABLE for a known one. Returns
 * NULL without calling `done` if memory runs out. */
struct upstream_call *router_call(struct router *router, struct slice datacenter,
                                  const struct upstream_request *request, upstream_done done,
                                  void *context);
/* Returns the upstream of another datacenter, or NULL if that is unknown. It is valid until the
 * next router_set_servers, and for as long as it has an open exchange or call. */
struct upstream *router_upstream(const struct router *router, struct slice datacenter);

#endif
