#ifndef SERVER_CLUSTER_RECONCILE_RECONCILE_RULES_H
#define SERVER_CLUSTER_RECONCILE_RECONCILE_RULES_H

/* The rules by which the leader decides each member's status and finds the differences from the
 * catalog. These functions use neither the event loop nor a clock, so the simulator can run them
 * too. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/state/commands/catalog_register.h"

enum {
    /* A catalog node counts as failed once gossip has had no member for it for this long. */
    RECONCILE_UNSEEN_MS = 30 * 1000,
    /* A follower attempts a gossip join to a catalog node once its gossip has had no member for
     * that node for this long. The delay avoids needless joins, because a new member normally
     * becomes known sooner. */
    RECONCILE_SEEK_AFTER_MS = 5 * 1000,
    /* Maximum number of catalog nodes that a server reports as failed because its gossip does not
     * know them. */
    RECONCILE_REPORTED_MAX = 16384,
    /* Once gossip has had no member for a catalog node for this long, the node counts as gone and
     * its services and checks are removed. */
    RECONCILE_FORGET_MS = 3600 * 1000,
    /* Maximum number of catalog changes that the leader proposes in one comparison of the gossip
     * members with the catalog. */
    RECONCILE_PROPOSALS_MAX = 512,
};

/* --- one member --- */

/* A member's status according to this server's own gossip. */
enum reconcile_gossip_status { RECONCILE_ALIVE = 1, RECONCILE_FAILED, RECONCILE_LEFT };

struct reconcile_evidence {
    enum reconcile_gossip_status gossip_status;
    /* How long the member has had this gossip_status, but no longer than this server has been the
     * leader. */
    uint64_t since_ms;
    size_t reporters; /* Number of voters that report that they cannot reach the member. */
    size_t voters;    /* total number of voters */
    /* True if the member's gossip tags say that its agent has not yet synced its local services and
     * checks to the catalog. */
    bool unsynced;
    uint64_t session_check_grace_ms;
    bool leave_ends_sessions;
};

struct reconcile_decision {
    /* The status that the catalog should show, or 0 to leave the catalog unchanged. */
    enum catalog_member_status status;
    /* True if the member is alive but its agent has not yet synced its services to the catalog. A
     * critical serfHealth check then stays critical, because those services may be outdated. */
    bool unsynced;
    /* Time from now until `status` changes because session_check_grace ends, or UINT64_MAX if no
     * such change is pending. */
    uint64_t until_ms;
};

/* Decides a member's status. A member has failed when a majority of the voters report it
 * unreachable. It is alive when there is no such majority and this server's gossip sees it as
 * alive. A member that left gracefully is gone, whatever the reports say. Cannot fail. */
struct reconcile_decision reconcile_evaluate(const struct reconcile_evidence *evidence);

/* --- all members --- */

/* A gossip member and the status that the leader has decided for it. The slices are borrowed. */
struct reconcile_member {
    struct slice id; /* node id as text */
    struct slice name;
    struct slice address;
    uint16_t server_port; /* The member's server port, or 0 for a client agent. */
    /* `status` and `unsynced` are copied from the result of reconcile_evaluate. */
    enum catalog_member_status status;
    bool unsynced;
    bool peer; /* A connected Raft peer has this id, name and address. */
};

/* Records when each "orphan" was first noticed. An orphan is a catalog node for which gossip has no
 * member. Zero the struct before the first use and whenever leadership changes. */
struct reconcile_orphans {
    struct buffer known;
    struct buffer next;
};
/* Frees the buffers and leaves `orphans` empty and ready for reuse. */
void reconcile_orphans_deinit(struct reconcile_orphans *orphans);

struct reconcile_view {
    const char *datacenter;
    uint64_t now_ms;
    const struct reconcile_member *members;
    size_t member_count;
    const struct slice *server_ids; /* ids of the servers in the Raft configuration, as text */
    size_t server_count;
    struct reconcile_orphans *orphans;
    /* The ids of the members that have left and that gossip has forgotten, as after `force-leave
     * -prune`. Gossip may forget such a member before any comparison has seen it leave. */
    const struct uuid *pruned;
    size_t pruned_count;
    bool leave_ends_sessions;
    uint64_t session_check_grace_ms;
    /* The rest is set only with ACLs, which make gossip a mere hint. */
    bool acls;
    bool site; /* Every agent has a token, so gossip need not create nodes either. */
    void *context;
    /* Returns whether the node's heartbeats refute that it has failed or left. */
    bool (*is_live)(void *context, const struct catalog_node *node);
    /* Returns whether they also show that the node's records are current. */
    bool (*is_synced)(void *context, const struct catalog_node *node);
    /* Returns whether a majority of the voters reports the node as failed. May be NULL. */
    bool (*is_reported)(void *context, const struct catalog_node *node);
};

/* The callbacks through which reconcile_compare reports its results. Their arguments are borrowed
 * for the call. */
struct reconcile_findings {
    void *context;
    /* Reports that the catalog does not show `status` for the member `name`. `command` is the Raft
     * command that corrects this. */
    void (*say)(void *context, enum catalog_member_status status, struct slice name,
                const struct buffer *command);
    /* Reports a catalog node that has no gossip member. The node's agent may still be running at
     * its address, so the caller can attempt a gossip join. May be NULL. */
    void (*seek)(void *context, struct store_txn *txn, const struct catalog_node *node);
};

/* Compares the catalog in `txn` with `view`, reports the differences to `findings`, and updates
 * view->orphans. It does neither once `txn` has failed, as it does if memory runs out.
 * Returns false if the comparison stopped after RECONCILE_PROPOSALS_MAX differences. The caller
 * should then apply the corrections and compare again. */
bool reconcile_compare(struct store_txn *txn, const struct reconcile_view *view,
                       const struct reconcile_findings *findings);

/* --- failure reports about orphan nodes --- */

/* The input of reconcile_scan(). The arguments of the callbacks are borrowed for the call. */
struct reconcile_scan {
    uint64_t now_ms;
    /* State that is kept between calls. It must not be shared with a reconcile_view. */
    struct reconcile_orphans *orphans;
    void *context;
    /* Returns whether this server's gossip has a member with this id, in any status. */
    bool (*knows)(void *context, const struct uuid *id);
    /* Reports a catalog node that gossip does not know, so that the caller can
     * attempt a join. May be NULL. */
    void (*seek)(void *context, struct store_txn *txn, const struct catalog_node *node);
};

/* Finds the catalog nodes for which this server's gossip has had no member for RECONCILE_UNSEEN_MS,
 * and appends their 16-byte ids to `ids` in no particular order. The server must report these nodes
 * as failed. The reason is that a restarted server never hears of a member that was already dead.
 * If most servers restarted, that member's failure would otherwise never get the majority of
 * reports that it needs.
 *
 * Returns the time at which the next unknown node is due for a join attempt or a report, or
 * UINT64_MAX. Lack of memory sets ids->failed. */
uint64_t reconcile_scan(struct store_txn *txn, const struct reconcile_scan *input,
                        struct buffer *ids);

#endif
