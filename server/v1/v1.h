#ifndef SERVER_V1_V1_H
#define SERVER_V1_V1_H

/* Consul's HTTP endpoints, one file a family: parameters in, JSON out. They work with the parts of
 * the server that struct v1 lends them; it is the context of each request. */

#include <stdbool.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/base/metrics.h"
#include "server/config/config.h"
#include "server/http/http.h"
#include "server/state/coordinate.h"

struct agent;
struct coordinates;
struct events;
struct gossip_event;
struct keyring_request;
struct kv_entry;
struct listing;
struct membership;
struct metrics_stream;
struct monitor;

/* All of it is borrowed. `agent` and `monitor` are NULL when they have stopped. */
struct v1 {
    uv_loop_t *loop;
    const struct config *config;
    const char *node_id;
    const char *spool_dir; /* a folder for files that are as large as the state */
    struct store *store;
    struct replica *replica;
    struct membership *membership;
    struct agent *agent;
    struct events *events;           /* v1_events_new */
    struct coordinates *coordinates; /* v1_coordinates_new */
    struct monitor *monitor;
    struct metrics *metrics;
    LIST_HEAD(, metrics_stream) metrics_streams;   /* clients that follow them: metrics_stream.c */
    LIST_HEAD(, keyring_request) keyring_requests; /* that wait for members: keyring.c */
    struct http_route ui[2];                       /* v1_routes_with_ui */
    const struct http_route *tables[24];

    void *host;                                    /* the argument of these: */
    int (*reload)(void *host, struct errmsg *err); /* reads the configuration, as SIGHUP does */
    /* changes a token of this agent; `secret` is acl_secret_valid */
    int (*set_token)(void *host, enum acl_use use, struct slice secret, struct errmsg *err);
    /* makes this server leave the cluster and stop, unless it is stopping */
    void (*leave)(void *host);
    void (*read_metrics)(void *host); /* updates the gauges that are read off the parts */
    /* On a client agent: the server that it hands its requests on to; NULL: none. */
    const char *(*server_name)(void *host);
};

static inline struct v1 *v1_of(const struct http_request *request)
{
    return request->context;
}

/* The node of the agent that the client is connected to: this one, or a client agent that has
 * handed the request on. */
static inline struct slice v1_node_of(const struct http_request *request)
{
    const char *node = http_agent_node(request);

    return slice_from_text(node != NULL ? node : v1_of(request)->config->node_name);
}

/* For http_options.routes: all tables of a server; those of a client agent, which answers for
 * itself alone and hands on the rest; and those of each family. */
extern const struct http_route *const v1_routes[];
extern const struct http_route *const v1_client_routes[];
extern const struct http_route v1_routes_acl[];
extern const struct http_route v1_routes_agent[];
extern const struct http_route v1_routes_catalog[];
extern const struct http_route v1_routes_coordinate[];
extern const struct http_route v1_routes_event[];
extern const struct http_route v1_routes_event_list[];
extern const struct http_route v1_routes_health[];
extern const struct http_route v1_routes_internal[]; /* for client agents alone */
extern const struct http_route v1_routes_journal[];
extern const struct http_route v1_routes_kv[];
extern const struct http_route v1_routes_misc[]; /* fixed answers: debug, ... */
extern const struct http_route v1_routes_operator[];
extern const struct http_route v1_routes_session[];
extern const struct http_route v1_routes_snapshot[];
extern const struct http_route v1_routes_status[];
extern const struct http_route v1_routes_txn[];
/* The tables, and the page where the configuration wants it. Valid as long as `v1`. */
const struct http_route *const *v1_routes_with_ui(struct v1 *v1,
                                                  const struct http_route *const *tables);

/* The user events that this server knows. Their filters are matched with its node's name and the
 * agent's services: `v1` must outlive them. NULL without memory. */
struct events *v1_events_new(struct v1 *v1);
/* For membership_options.on_event: user events are listed, news of a leader has the agent compare
 * the catalog, responses go to the request that waits for them. */
void v1_hear(struct v1 *v1, const struct gossip_event *event);
/* This server has become the leader: all agents are told. */
void v1_tell_leader(struct v1 *v1);

/* Gathers the coordinates that nodes tell, and puts them into the log together every few seconds.
 * NULL without memory. */
struct coordinates *v1_coordinates_new(uv_loop_t *loop, struct replica *replica);
void v1_coordinates_free(struct coordinates *coordinates); /* NULL is accepted */
/* How many nodes' coordinates wait to be put into the log: for tests. */
size_t v1_coordinates_count(const struct coordinates *coordinates);

/* Where this node is in the network; its name is borrowed from the configuration. */
struct coordinate v1_own_coordinate(const struct v1 *v1);
/* Has a server put its own coordinate into the log. */
void v1_tell_coordinate(struct v1 *v1);
/* The member "Coord":{..}. */
void v1_put_coord(struct buffer *out, const struct coordinate *coordinate);
/* {"Node":..,"Segment":"","Coord":{..}}, as /v1/coordinate/update takes it, too. */
void v1_put_coordinate(struct buffer *out, const struct coordinate *coordinate);

/* An interval of the metrics is over: sends them to the clients that follow them. */
void v1_metrics_turned(struct v1 *v1);

/* --- what families share --- */

/* For http_route.check. False: ACLs are off, and it has answered. */
bool v1_acl_enabled(struct http_request *request);

void v1_keyring(struct http_request *request); /* of operator.c's table */
void v1_keyring_hear(struct v1 *v1, const struct gossip_event *event);

/* For http_route.exists: whether the store has a key, a node or a service of this name. */
bool v1_is_stored(const struct http_request *request, enum caller_resource resource,
                  struct slice name);

/* {"LockIndex":..,"Key":..,"Flags":..,"Value":..,..} */
void v1_put_kv_entry(struct buffer *out, const struct kv_entry *entry);

/* {"ID":..,"Name":..,"Node":..,..} */
void v1_put_session(struct buffer *out, const struct session *session);
/* Lists {"Node":..,"Service":..,"Checks":..}, if it is as healthy as was asked. Returns 0 or a
 * store error. */
int v1_put_health(struct listing *listing, const struct catalog_node *node,
                  const struct catalog_service *service);

/* {"CleanupDeadServers":..,..} */
void v1_put_autopilot(struct buffer *out, struct autopilot_config config);

#endif
