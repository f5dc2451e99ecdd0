#ifndef SERVER_RECONCILE_RECONCILE_RULES_H
#define SERVER_RECONCILE_RECONCILE_RULES_H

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
#include "server/state/catalog_write.h"

enum {
    /* A node that gossip does not know counts as failed after this time. */
    RECONCILE_UNSEEN_MS = 30 * 1000,
    /* A follower tries to join a node that its gossip has not known for this long. A new member
     * normally becomes known sooner. */
    RECONCILE_SEEK_AFTER_MS = 5 * 1000,
    /* Maximum number of nodes unknown to gossip in one server's failure report. */
    RECONCILE_REPORTED_MAX = 16384,
    /* A node that gossip does not know counts as gone after this time. */
    RECONCILE_FORGET_MS = 3600 * 1000,
    /* Maximum number of catalog changes that the leader proposes per comparison. */
    RECONCILE_SAID_MAX = 512,
};

/* --- one member --- */

/* A member's status according to this server's own gossip. */
enum reconcile_gossip_status { RECONCILE_ALIVE = 1, RECONCILE_FAILED, RECONCILE_LEFT };

struct reconcile_evidence {
    enum reconcile_gossip_status gossip_status;
    /* How long gossip_status has lasted. A new leader counts from its election. */
    uint64_t since_ms;
    size_t reporters; /* number of voters that have observed the member's failure themselves */
    size_t voters;    /* total number of voters */
    bool unsynced;    /* The member's agent has not yet synced its services and checks. */
    uint64_t session_check_grace_ms;
    bool leave_ends_sessions;
};

struct reconcile_verdict {
    enum catalog_member_status status; /* 0 if undecided, which leaves the catalog unchanged */
    bool unsynced; /* The member is alive, but a critical serfHealth must stay critical for now. */
    /* Time from now until the decision changes by itself, or UINT64_MAX if it never does. */
    uint64_t until_ms;
};

/* Decides a member's status. A member has failed when a majority of the voters report it
 * unreachable. It is alive when there is no such majority and this server's gossip sees it as
 * alive. A member that left gracefully is gone, whatever the reports say. Cannot fail. */
struct reconcile_verdict reconcile_judge(const struct reconcile_evidence *evidence);

/* --- all members --- */

/* A member and the decision about it. The slices are borrowed. */
struct reconcile_member {
    struct slice id; /* node id as text */
    struct slice name;
    struct slice address;
    uint16_t server_port;              /* 0 for a client agent */
    enum catalog_member_status status; /* see struct reconcile_verdict */
    bool unsynced;
};

/* Records the time at which each orphan node was first found. An orphan is a catalog node whose
 * member gossip no longer knows. Zero the struct before the first use and whenever leadership
 * changes. */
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
    uint64_t session_check_grace_ms;
};

/* The callbacks that receive the results of a comparison. Their arguments are borrowed for the
 * call. */
struct reconcile_findings {
    void *context;
    /* Reports a difference between a member and the catalog. Applying `command` corrects it. */
    void (*say)(void *context, enum catalog_member_status status, struct slice name,
                const struct buffer *command);
    /* Reports the address of a catalog node that has no gossip member. The node's agent may still
     * be running at that address. May be NULL. */
    void (*seek)(void *context, struct slice address);
};

/* Compares the catalog in `txn` with `view`, reports the differences to `findings`, and updates
 * view->orphans. Read errors and lack of memory are not reported; the next comparison tries again.
 * Returns false if the comparison stopped after RECONCILE_SAID_MAX differences. The caller should
 * then apply the corrections and compare again. */
bool reconcile_compare(struct store_txn *txn, const struct reconcile_view *view,
                       const struct reconcile_findings *findings);

/* --- failure reports about orphan nodes --- */

/* The input of reconcile_survey(). The arguments of the callbacks are borrowed for the call. */
struct reconcile_survey {
    uint64_t now_ms;
    struct reconcile_orphans *orphans; /* must not be shared with a reconcile_view */
    void *context;
    /* Returns whether this server's gossip has a member with this id, in any status. */
    bool (*knows)(void *context, const struct uuid *id);
    void (*seek)(void *context, struct slice address); /* as in reconcile_findings; may be NULL */
};

/* Appends to `ids` the 16-byte id of each catalog node that this server's gossip has not known for
 * RECONCILE_UNSEEN_MS, in no particular order. The server must report these nodes as failed. A
 * restarted server never hears of a member that is already dead, so a majority of such servers
 * would otherwise never confirm the failure.
 *
 * Returns the time at which the next orphan is due to be joined or reported, or UINT64_MAX. Read
 * errors shorten the list, and lack of memory sets ids->failed. */
uint64_t reconcile_survey(struct store_txn *txn, const struct reconcile_survey *survey,
                          struct buffer *ids);

#endif
