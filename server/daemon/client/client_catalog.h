#ifndef SERVER_DAEMON_CLIENT_CLIENT_CATALOG_H
#define SERVER_DAEMON_CLIENT_CLIENT_CATALOG_H

/* A client agent's access to the cluster catalog. It sends HTTP requests to a server, which handles
 * them in server/api/v1/internal.c. */

#include <sys/queue.h>
#include <uv.h>

#include "server/agent/agent.h"
#include "server/cluster/forward/blocking_query.h"

enum { CLIENT_EFAILED = -1 }; /* A catalog write has failed. client_catalog.failure says why. */

/* A catalog write in progress. */
struct client_write {
    struct client_catalog *catalog;
    agent_catalog_done done; /* NULL if this struct is not in use */
    void *context;
    struct upstream_call *call; /* NULL if the call could not be allocated */
};

struct client_catalog {
    uv_loop_t *loop;
    struct upstream *upstream;
    const struct acl_settings *acl;
    char failure[256]; /* why the last write failed */
    struct client_write writes[AGENT_PROPOSALS_MAX];
    LIST_HEAD(, client_read) reads;
    /* The blocking query that waits for changes to this node's catalog records. The fields from
     * here to `repair_streak` belong to this "watch". */
    struct blocking_query watch;
    struct agent *watcher; /* the agent to notify; NULL before client_catalog_watch */
    const char *watched;   /* name of the watched node */
    /* Hash of this node's records in the watch's last response, used to detect a change. Setting it
     * to 0 makes the next response count as a change. */
    uint64_t watched_hash;
    /* hash of the watch's last response; unlike watched_hash, it is never reset */
    uint64_t last_hash;
    /* Number of consecutive responses that were treated as a change although their content was the
     * same as before. */
    unsigned rechecks;
    struct uuid last_server; /* the server that sent the watch's last response */
    bool denied;             /* ACLs have denied a write since the last comparison began. */
    /* How often the agent has had to undo someone else's changes to this node's records
     * (agent_repairs), as of the last change that the watch saw. */
    uint64_t repairs;
    uint64_t repaired_ms;   /* when the watch last saw `repairs` increase */
    unsigned repair_streak; /* number of times in quick succession that `repairs` has increased */
    /* Timer that fails the writes whose request could not be allocated, so that their callbacks do
     * not run inside the call that started them. */
    uv_timer_t unsent;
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
/* Moves the watch to the current server if the agent has switched. The old server may be cut off or
 * stuck, and would then never report a change. Call it about once per second. */
void client_catalog_tick(struct client_catalog *catalog);
/* Fails all reads and writes in progress, calling their callbacks, and closes the timers. Call it
 * before upstream_free. Does nothing for a zeroed struct. */
void client_catalog_deinit(struct client_catalog *catalog);

#endif
