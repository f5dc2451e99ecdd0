#ifndef SERVER_API_V1_V1_H
#define SERVER_API_V1_V1_H

/* Consul's HTTP API, with one source file per family of endpoints. The handlers reach the rest of
 * the server through struct v1, which is the context of every request. */

#include <stdbool.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/api/consul/consul_ca.h"
#include "server/api/http/http.h"
#include "server/base/metrics.h"
#include "server/cluster/forward/upstream.h"
#include "server/config/config.h"
#include "server/state/commands/restore_history.h"
#include "server/state/tables/coordinate.h"

struct acl_lookups;
struct agent;
struct doctor;
struct backup_status;
struct certificate_report;
struct coordinate_batch;
struct events;
struct gossip_event;
struct history;
struct listing;
struct membership;
struct monitor;
struct patroni_cache;
struct snapshot_request;
struct subscriptions;
struct trust;
struct wan;

/* The parts of the running agent that the HTTP handlers use. All pointers are borrowed. During
 * shutdown, `agent` and `monitor` become NULL once those components have stopped. */
struct v1 {
    uv_loop_t *loop;
    const struct config *config;
    const char *node_id;
    /* directory for temporary files, such as snapshots, that can be as large as the whole state */
    const char *spool_dir;
    const struct trust *trust; /* the TLS settings of the server port */
    const struct certificate_report *certificates;
    const struct backup_status *backup; /* NULL on a client agent */
    struct store *store;
    struct consensus *consensus;
    struct router *router; /* the connections to other datacenters; NULL on a client agent */
    struct membership *membership;
    struct wan *wan; /* the WAN pool; NULL on a client agent */
    struct agent *agent;
    const struct doubt *doubt; /* NULL unless DNS may ask Patroni */
    struct doctor *doctor;     /* NULL on a client agent, and during shutdown */
    struct events *events;     /* the recent user events */
    /* coordinate updates that wait to be written to the Raft log */
    struct coordinate_batch *coordinates;
    struct snapshot_request *last_save; /* the end of the queue of snapshots to save, or NULL */
    struct monitor *monitor;
    struct metrics *metrics;
    LIST_HEAD(, metrics_stream) metrics_streams; /* clients that stream the metrics */
    /* keyring requests that wait for the gossip members' responses */
    LIST_HEAD(, keyring_request) keyring_requests;
    struct acl_lookups *acl_lookups;     /* NULL on a client agent */
    struct patroni_cache *patroni;       /* NULL on a client agent */
    struct history *history;             /* NULL on a client agent */
    struct subscriptions *subscriptions; /* those of DNS mirrors; NULL on a client agent */
    struct restore_history restores;
    struct consul_ca agent_ca; /* keeps the CAs of auto_encrypt parsed; the server frees it */
    bool standby;              /* This server waits for a migration from Consul to complete. */
    /* v1_routes_with_ui builds the web UI's route in `ui`, and the complete list of route tables in
     * `tables`. */
    struct http_route ui[2];
    const struct http_route *tables[32];

    void *context; /* the first argument of the callbacks below */
    int (*reload)(void *context, struct errmsg *err); /* Reloads the configuration, like SIGHUP. */
    /* Changes the ACL token that this agent uses for the purpose `use`. The caller has validated
     * `secret` with acl_secret_valid. */
    int (*set_token)(void *context, enum acl_use use, struct slice secret, struct errmsg *err);
    /* Makes this agent leave the cluster and stop, unless the cluster needs it. v1_left is called
     * later in either case. Returns false if the agent is already stopping without a leave. */
    bool (*leave)(void *context);
    void *leaves; /* The first request that waits for v1_left, or NULL. */
    void (*read_metrics)(
        void *context); /* Refreshes the gauges that are polled from other modules. */
    /* On a client agent, returns the name of the server that requests are forwarded to, or NULL if
     * there is none. */
    const char *(*server_name)(void *context);
};

/* Returns the struct v1 of the agent that is serving the request. The pointer is borrowed. */
static inline struct v1 *v1_of(const struct http_request *request)
{
    return request->context;
}

/* Handles GET /v1/operator/status. */
void v1_site_status(struct http_request *request);

/* Returns the borrowed node name of the agent that the client is connected to. That is either this
 * agent or the client agent that forwarded the request. */
static inline struct slice v1_node_of(const struct http_request *request)
{
    const char *node = http_agent_node(request);

    return slice_from_text(node != NULL ? node : v1_of(request)->config->node_name);
}

/* The `methods` and `allow` of a route. */
#define V1_GET HTTP_METHOD_GET, "OPTIONS,GET"
#define V1_PUT HTTP_METHOD_PUT, "OPTIONS,PUT"
#define V1_POST HTTP_METHOD_POST, "OPTIONS,POST"
#define V1_GET_PUT_DELETE                                                                          \
    HTTP_METHOD_GET | HTTP_METHOD_PUT | HTTP_METHOD_DELETE, "OPTIONS,GET,PUT,DELETE"

/* Route tables for http_options.routes. v1_routes lists a server's tables. v1_client_routes lists
 * those of a client agent, which serves its own endpoints and forwards all others. The remaining
 * tables each hold one family of endpoints. */
extern const struct http_route *const v1_routes[];
extern const struct http_route *const v1_client_routes[];
extern const struct http_route v1_routes_acl[];
extern const struct http_route v1_routes_acl_unsupported[];
extern const struct http_route v1_routes_agent[];
extern const struct http_route v1_routes_auto_encrypt[];
extern const struct http_route v1_routes_overview[];
extern const struct http_route v1_routes_catalog[];
extern const struct http_route v1_routes_coordinate[];
extern const struct http_route v1_routes_doctor[];
extern const struct http_route v1_routes_event[];
extern const struct http_route v1_routes_event_list[];
extern const struct http_route v1_routes_health[];
extern const struct http_route v1_routes_internal[]; /* endpoints that only client agents call */
extern const struct http_route v1_routes_journal[];
extern const struct http_route v1_routes_ui_keys[];
extern const struct http_route v1_routes_harm[];
extern const struct http_route v1_routes_key_history[];
extern const struct http_route v1_routes_kv[];
extern const struct http_route v1_routes_misc[]; /* endpoints with fixed responses */
extern const struct http_route v1_routes_operator[];
extern const struct http_route v1_routes_query[];
extern const struct http_route v1_routes_session[];
extern const struct http_route v1_routes_snapshot[];
extern const struct http_route v1_routes_status[];
extern const struct http_route v1_routes_migration[];
extern const struct http_route v1_routes_txn[];
/* Returns the NULL-terminated list `tables` plus the web UI's route, if the configuration enables
 * the UI. The result is stored in `v1` and is valid as long as `v1` is. */
const struct http_route *const *v1_routes_with_ui(struct v1 *v1,
                                                  const struct http_route *const *tables);
/* Returns the static text of a file that the program carries, such as "main.js" or "no-leader.md",
 * or NULL if there is none of that name. */
const char *v1_ui_file(struct slice name);

/* Sends the metrics to all streaming clients. Call it at the end of each metrics interval. */
void v1_metrics_rotated(struct v1 *v1);

/* --- Functions shared between endpoint families --- */

/* An http_route.check callback that returns whether ACLs are enabled. If they are not, it sends a
 * 401 response. It also rejects a request that mistakes this datacenter for the primary one. */
bool v1_acl_enabled(struct http_request *request);

/* An http_request.on_free callback that frees request->state. */
void v1_free_state(struct http_request *request);

/* Like http_body_json, but applies the stricter rules of registration_parse. */
json_t *v1_registration_body(struct http_request *request);
/* PUT /v1/catalog/register: validates the request and submits it to Raft. Sends the response, with
 * Consul's status and message for invalid input. */
void v1_catalog_register(struct http_request *request);
/* PUT /v1/catalog/deregister: submits the removal of a node, service or check to Raft. Sends the
 * response, with Consul's status and message for invalid input. */
void v1_catalog_deregister(struct http_request *request);
/* A listing_source.begin callback that scans all nodes. */
void v1_catalog_nodes_begin(struct http_request *request, struct store_txn *txn,
                            struct catalog_scan *scan);
/* Returns the index of the last change to any node or service. */
uint64_t v1_catalog_index(struct store_txn *txn);
/* An http_write_start callback that responds with request->id as {"ID":...}. */
void v1_reply_id(struct http_request *request, const struct command_result *result);

/* Handle /v1/catalog/datacenters and /v1/coordinate/datacenters. */
void v1_catalog_datacenters(struct http_request *request);
void v1_coordinate_datacenters(struct http_request *request);

/* Handles /v1/operator/keyring, whose route is in operator.c. It responds when all members have
 * replied or the query times out. The status is 500 if any member failed or did not reply. */
void v1_keyring(struct http_request *request);
/* Passes a member's query response to the keyring request that is waiting for it. Ignores the
 * response if there is no such request. `wan` says from which pool it came. */
void v1_keyring_hear(struct v1 *v1, bool wan, const struct gossip_event *event);

/* An http_route.exists callback. Returns whether the store has a key, node or service with this
 * name that the caller may read. */
bool v1_is_stored(const struct http_request *request, struct store_txn *txn,
                  enum caller_resource resource, struct slice name);

/* Returns the result of primary_lock_trust for the request's lock on `key`. Most locks need no
 * read, so `txn` starts zeroed and is begun on demand. End it before proposing the result. */
enum lock_trust v1_lock_trust(const struct http_request *request, struct store_txn *txn,
                              struct slice key, const struct uuid *session);

/* Adds {"Node":...,"Service":...,"Checks":...} to a listing, unless the request's health filter,
 * such as ?passing, excludes the instance. */
void v1_put_health(struct listing *listing, const struct catalog_node *node,
                   const struct catalog_service *service);

/* Handles /v1/internal/feed, whose route is in internal.c. */
void v1_feed(struct http_request *request);
/* Appends one page of a node's records for a client agent, as described in internal_node.c. */
void v1_put_node_page(struct http_request *request, struct store_txn *txn, struct buffer *out);

/* Responds to the requests that wait for this agent to leave the cluster. If it has left, pass
 * NULL, directly after http_server_drain. Otherwise `failure` says why it has not. */
void v1_left(struct v1 *v1, const char *failure);

#endif
