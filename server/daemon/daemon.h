#ifndef SERVER_DAEMON_DAEMON_H
#define SERVER_DAEMON_DAEMON_H

/* What a server and a client agent have in common: one process with a loop, signals, an orderly
 * stop, metrics, local services and checks, and the HTTP endpoints over all that. What differs
 * stands in a struct daemon_role. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/uuid.h"
#include "server/agent/agent.h"
#include "server/base/metrics.h"
#include "server/config/config.h"
#include "server/gossip/events.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"
#include "server/http/http.h"
#include "server/net/port.h"
#include "server/v1/v1.h"

/* `owner` is that of struct host. */
struct daemon_role {
    const char *name; /* "server": for messages */
    /* Starts the parts, each as it needs the others. After a failure `stop` is called as well. */
    int (*start)(void *context, struct errmsg *err);
    void (*stop)(void *context);
    /* A signal ends the process; host->leaving says whether for good. When what the others need to
     * know has been said it calls daemon_drain. */
    void (*end)(void *context);
    /* A member joined, failed, came back, left or changed. */
    void (*on_member)(void *context);
    /* This node was cut off from the others for some seconds, and is not any more. NULL: no need.
     */
    void (*on_back)(void *context);
    /* Takes over what it can of a new configuration, which is borrowed. Failures are logged. */
    void (*reload)(void *context, const struct config *config);
    /* This agent's tokens or certificates were set again. `redial`: servers are called in another
     * way than before. */
    void (*on_credentials)(void *context, bool redial);
    /* Updates the gauges that are read off the parts that only this role has. */
    void (*read_metrics)(void *context);
    /* Called at least once a second while all runs, `elapsed_ms` after the last time. */
    void (*tick)(void *context, uint64_t elapsed_ms);
    /* Puts this node's coordinate (v1_own_coordinate) into the catalog. If that fails the next one
     * will do. */
    void (*tell_coordinate)(void *context);
};

/* What was last told. */
struct daemon_coordinate {
    struct gossip_coordinate value;
    uint64_t look_ms;  /* when to look next; 0: it has yet to begin */
    uint64_t again_ms; /* when to tell even the same */
};

/* The parts are NULL before they have started and when they have stopped. */
struct daemon {
    const struct daemon_role *role;
    void *context;
    uv_loop_t *loop;
    struct config *config;
    struct uuid node_id;
    char node_id_text[UUID_TEXT_BYTES + 1];
    uint64_t open_files_before; /* the limit as it was found: what others get; 0: not known */
    struct metrics *metrics;
    struct membership *membership;
    struct agent *agent;
    struct events *events;
    struct monitor *monitor; /* who follows the log */
    struct http_server *http;
    struct daemon_coordinate coordinate;
    struct daemon_watch *watches; /* a list */
    unsigned statsd_batches;      /* on their way */
    struct trust trust;           /* on the server port */
    struct http_tls https;
    json_t *tokens;               /* those that acl-tokens.json has; NULL: there is no such file */
    uint64_t certificates_due_ms; /* when the log is told of their faults again */
    struct v1 v1;                 /* what the HTTP endpoints are lent of all this */
    bool stopping;
    bool leaving; /* this stop is for good: the others go on without this node */
};

/* Runs the process until SIGTERM or SIGINT; takes `config`; returns the exit status (Consul's: 0
 * when it was told to leave, leave_on_terminate, else 1). `host` is zeroed memory; it may be freed
 * afterwards. */
int daemon_run(struct daemon *daemon, const struct daemon_role *role, void *context,
               struct config *config);

/* Requests in flight are finished, then the loop ends. */
void daemon_drain(struct daemon *daemon);

/* Reads the configuration again, as for SIGHUP: services, checks, log level, limits, and what the
 * role takes over. On failure, which is logged, all stays as it was. */
int daemon_reload(struct daemon *daemon, struct errmsg *err);

/* --- parts, in the order in which a role starts them --- */

/* User events: other parts tell them before anybody listens. */
int daemon_start_events(struct daemon *daemon, struct errmsg *err);
/* What this node says of itself to the others; a client agent has no server port. */
struct link_identity daemon_identity(const struct daemon *daemon);
/* `cluster_id`: NULL for a client agent, which finds that out from its servers. */
int daemon_start_membership(struct daemon *daemon, const struct uuid *cluster_id,
                            struct errmsg *err);
/* Local services and checks, with this way into the cluster's catalog. */
int daemon_start_agent(struct daemon *daemon, const struct agent_catalog *catalog,
                       struct errmsg *err);
/* The HTTP server. `options` has what only the role knows, the rest is filled in here. */
int daemon_start_http(struct daemon *daemon, struct http_options *options, struct errmsg *err);

/* No effect on what did not start. */
void daemon_stop_membership(struct daemon *daemon);
void daemon_stop_agent(struct daemon *daemon);
/* Ends the answers to those who follow the log: nothing else does. */
void daemon_stop_monitor(struct daemon *daemon);
/* Ends all requests; what they read from must still be there. */
void daemon_stop_http(struct daemon *daemon);

#endif
