#ifndef SERVER_RECONCILE_RECONCILE_RULES_H
#define SERVER_RECONCILE_RECONCILE_RULES_H

/* What the leader says of the members, given who they are and what the catalog has. Pure: no loop,
 * no clock, so that the simulator runs it, too. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/state/catalog_write.h"

enum {
    RECONCILE_UNSYNCED_MS = 60 * 1000, /* how long a returned member may not say what it runs */
    RECONCILE_UNSEEN_MS = 30 * 1000,   /* a node whose member nobody knows has failed after this, */
    RECONCILE_FORGET_MS = 3600 * 1000, /* and has gone after this */
    RECONCILE_SAID_MAX = 512,          /* differences that one comparison tells */
};

/* --- one member --- */

/* What this server's own gossip says of a member. */
enum reconcile_gossip_status { RECONCILE_ALIVE = 1, RECONCILE_FAILED, RECONCILE_LEFT };

struct reconcile_evidence {
    enum reconcile_gossip_status gossip_status;
    uint64_t since_ms; /* for how long; a new leader counts from its election on */
    size_t reporters;  /* voters that hold it for failed, each by its own observation, */
    size_t voters;     /* of so many */
    bool unsynced;     /* its agent has yet to say what is true of its services */
    uint64_t session_check_grace_ms;
    bool leave_ends_sessions;
};

struct reconcile_verdict {
    enum catalog_member_status status; /* 0: nobody knows; what the catalog says stays */
    bool unsynced;     /* it is alive, but where it is critical it stays so for now */
    uint64_t until_ms; /* the verdict is another one after this time; UINT64_MAX: only by news */
};

/* A member has failed when a majority of the voters say so, and is alive again when they do not and
 * it is heard. */
struct reconcile_verdict reconcile_judge(const struct reconcile_evidence *evidence);

/* --- all of them --- */

/* Borrows. */
struct reconcile_member {
    struct slice id; /* text */
    struct slice name;
    struct slice address;
    uint16_t server_port;              /* 0: a client agent */
    enum catalog_member_status status; /* as in struct reconcile_verdict */
    bool unsynced;
};

/* Nodes of the catalog that had a member which nobody knows now, and since when. Zero to begin
 * with, and again for a new leader. */
struct reconcile_orphans {
    struct buffer known;
    struct buffer next;
};
void reconcile_orphans_deinit(struct reconcile_orphans *orphans);

struct reconcile_view {
    const char *datacenter;
    uint64_t now_ms;
    const struct reconcile_member *members;
    size_t member_count;
    const struct slice *server_ids; /* text; of the Raft configuration */
    size_t server_count;
    struct reconcile_orphans *orphans;
    uint64_t session_check_grace_ms;
};

/* What a comparison finds. Arguments are borrowed for the call. */
struct reconcile_findings {
    void *context;
    /* A difference: `command` mends it. */
    void (*say)(void *context, enum catalog_member_status status, struct slice name,
                const struct buffer *command);
    /* Nobody knows the node's member, but it may live, and be found at this address. May be NULL.
     */
    void (*seek)(void *context, struct slice address);
};

/* Compares the catalog with the view. Says nothing of what cannot be read: it is compared again.
 * Returns false if there is more to say than RECONCILE_SAID_MAX: compare again when that is done.
 */
bool reconcile_compare(struct store_txn *txn, const struct reconcile_view *view,
                       const struct reconcile_findings *findings);

#endif
