#ifndef SERVER_ROLE_CLIENT_CATALOG_H
#define SERVER_ROLE_CLIENT_CATALOG_H

/* A client agent's access to the cluster catalog. It sends HTTP requests to a server, which handles
 * them in server/v1/client_api.c. */

#include <sys/queue.h>
#include <uv.h>

#include "server/agent/agent.h"
#include "server/forward/upstream.h"

/* A catalog write in progress. */
struct client_write {
    struct client_catalog *catalog;
    agent_catalog_done done; /* NULL if this struct is not in use */
    void *context;
    struct upstream_call *call; /* NULL if the call could not be allocated */
};

struct client_catalog {
    struct upstream *upstream;
    const struct acl_settings *acl;
    char failure[256]; /* why the last write failed */
    struct client_write writes[AGENT_PROPOSALS_MAX];
    LIST_HEAD(, client_read) reads;
    /* The blocking query that waits for changes to this node's catalog records. */
    struct upstream_call *watch;
    struct agent *watcher;   /* the agent to notify; NULL before client_catalog_watch */
    const char *watched;     /* name of the watched node */
    uint64_t watched_index;  /* index for the next query; 0 makes it return immediately */
    uint64_t watched_hash;   /* hash of the last response, or 0 if it may be out of date */
    uint64_t last_hash;      /* hash of the last response, even if it is out of date */
    unsigned rechecks;       /* consecutive comparisons for which the watch showed no change */
    uint64_t watched_server; /* hash of the name of the server that has the query, or 0 */
    unsigned unchanged;      /* consecutive early responses that showed no change */
    bool denied;             /* ACLs denied the last write. */
    uv_timer_t again;        /* ends a pause, or checks the server of a waiting query */
    uint64_t begun_ms;       /* when the blocking query was sent */
    uint64_t repairs;        /* agent_repairs() at the last change */
    uint64_t repaired_ms;    /* when that number last grew */
    unsigned repair_streak;  /* how often it has grown in quick succession */
    uv_timer_t unsent; /* reports failure for the writes whose request could not be allocated */
};

/* Initializes `catalog`. Cannot fail. The other arguments are borrowed. `catalog` must stay valid
 * until the event loop has closed its timers after client_catalog_deinit. */
void client_catalog_init(struct client_catalog *catalog, uv_loop_t *loop, struct upstream *upstream,
                         const struct acl_settings *acl);
/* Returns the callbacks through which the agent reads and writes the catalog. They borrow
 * `catalog`. */
struct agent_catalog client_catalog_of(struct client_catalog *catalog);
/* Starts watching the catalog records of `node`, and calls agent_catalog_changed whenever they
 * change. The agent's own writes count as changes too. `agent` and `node` are borrowed. */
void client_catalog_watch(struct client_catalog *catalog, struct agent *agent, const char *node);
/* Fails all reads and writes in progress, calling their callbacks, and closes the timers. Call it
 * after agent_free and before upstream_free. Does nothing for a zeroed struct. */
void client_catalog_deinit(struct client_catalog *catalog);

#endif
