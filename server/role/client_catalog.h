#ifndef SERVER_ROLE_CLIENT_CATALOG_H
#define SERVER_ROLE_CLIENT_CATALOG_H

/* A client agent's way into the cluster's catalog: it asks its servers, whose endpoints for that
 * are in server/v1/client_api.c. */

#include <sys/queue.h>
#include <uv.h>

#include "server/agent/agent.h"
#include "server/forward/upstream.h"

/* A write under way. */
struct client_write {
    struct client_catalog *catalog;
    agent_catalog_done done; /* NULL: the place is free */
    void *context;
    struct upstream_call *call; /* NULL: there was no memory for one */
};

struct client_catalog {
    struct upstream *upstream;
    const struct acl_settings *acl;
    char failure[256]; /* why the last write failed */
    struct client_write writes[AGENT_PROPOSALS_MAX];
    LIST_HEAD(, client_read) reads;
    /* The query that waits for a change of our node by others. */
    struct upstream_call *watch;
    struct agent *watcher; /* who is told; NULL: nobody yet */
    const char *watched;   /* the node */
    uint64_t watched_index;
    uv_timer_t again;  /* after a failure or change */
    uint64_t rest_ms;  /* how long after the last change */
    uint64_t begun_ms; /* when the query was sent */
    uv_timer_t unsent; /* answers writes for which there was no memory */
};

/* All is borrowed. The memory must stay until the loop has closed its timer. */
void client_catalog_init(struct client_catalog *catalog, uv_loop_t *loop, struct upstream *upstream,
                         const struct acl_settings *acl);
/* What the agent is given. */
struct agent_catalog client_catalog_of(struct client_catalog *catalog);
/* From now on the agent is told when the catalog's records of `node` change, be it by the agent
 * itself. `node` is borrowed. */
void client_catalog_watch(struct client_catalog *catalog, struct agent *agent, const char *node);
/* Ends all that is under way, each with its answer: after agent_free, before upstream_free. No
 * effect on zeroed memory. */
void client_catalog_deinit(struct client_catalog *catalog);

#endif
