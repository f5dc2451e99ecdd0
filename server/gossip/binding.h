#ifndef SERVER_GOSSIP_BINDING_H
#define SERVER_GOSSIP_BINDING_H

/* Decides which cluster a client agent belongs to. The agent learns the cluster ID when it first
 * joins, and changes it only if its join addresses lead to another cluster and one of the following
 * is true:
 * - The join addresses have changed, and have not led to the agent's own cluster since.
 * - None of the agent's servers responds, and the other cluster has taken over the Patroni clusters
 *   that the agent depends on. An empty cluster would grant a lock that is held.
 *
 * The module does no I/O. The membership passes it the responses of other members, and carries out
 * its decisions. binding.c explains the rules. */

#include "kv/util/buffer.h"
#include "kv/util/uuid.h"
#include "server/gossip/core/gossip.h"
#include "server/gossip/scopes.h"
#include "server/gossip/serf_snapshot.h"

enum {
    /* If fewer than half of the join addresses lead to a new cluster, an agent waits this long for
     * its own servers before it moves. */
    BINDING_PATIENCE_MS = 30 * 1000,
};

/* What one response to a peek says about clusters. IDs that are not known are zero. */
struct binding_view {
    struct uuid responder; /* the ID that the responder itself advertises */
    struct uuid servers;   /* the ID of a live server; this agent's own has precedence */
    bool from_server;      /* The responder is a server with an ID. */
    bool mixed;            /* The live servers belong to several clusters. */
    bool succeeds;         /* It is a server whose cluster has all that this agent depends on. */
};

/* The responses to one scan, which peeks at the join addresses and at the known servers. */
struct binding_tally {
    size_t addresses; /* the number of join addresses */
    size_t leads;     /* how many of them lead to `cluster` */
    struct uuid cluster;
    char address[96]; /* one address that leads to `cluster` */
    bool refuted;     /* A server of the agent's own cluster, or a third cluster, has responded. */
    bool succeeds;    /* A server of `cluster` has binding_view.succeeds. */
};

/* Initialize it with binding_init(). The caller may read all fields. */
struct binding {
    struct uuid id; /* zero until the agent has learned it */
    /* A cluster that the agent has met while its own servers worked, so it has not replaced them.
     */
    struct uuid neighbor;
    uint64_t join_hash;
    /* The join_hash of the addresses that last led to `id`. See binding_is_reconfigured. */
    uint64_t proven_hash;
    struct scopes members; /* the Patroni clusters of which the agent serves a member */
    /* `members` may be incomplete, because version 1.2.0 or earlier has saved the ID. */
    bool members_unknown;
    /* `members`, and the Patroni clusters that the agent's DNS knows. The caller sets it for each
     * scan. */
    struct scopes needed;
    struct binding_view view;
    struct binding_tally tally;
    struct uuid candidate; /* the cluster that the latest scans have found */
    uint64_t candidate_ms; /* when the first of them ended */
};

/* The agent's relation to its own servers. */
enum binding_contact {
    BINDING_CONNECTED, /* Gossip reports a live server, and the agent is connected to one. */
    BINDING_DOUBTFUL,  /* Only one of the two is true. */
    BINDING_LOST,      /* Neither is true. */
};

enum binding_verdict {
    BINDING_STAY,
    BINDING_WAIT, /* The agent would move if the other cluster had all that it depends on. */
    BINDING_MOVE,
};

/* Initializes a binding without a cluster. The order of the join addresses does not matter. */
void binding_init(struct binding *binding, const char *const *join, size_t join_count);
/* Takes in one line of serf/local.snapshot. Ignores the lines of other modules. */
void binding_load(struct binding *binding, const struct serf_record *record);
/* Appends the lines that binding_load() reads to `out`. */
void binding_save(const struct binding *binding, struct buffer *out);
/* Binds the agent to the cluster `id`, and logs that. `reason` says why it leaves another one. */
void binding_set(struct binding *binding, const struct uuid *id, const char *reason);
/* Returns true if the join addresses have changed, and have not led to a cluster since. */
bool binding_is_reconfigured(const struct binding *binding);
/* Removes the scopes from binding.members that `report` calls absent. It must come from a server of
 * the agent's own cluster. Returns true if there were any. */
bool binding_forget_absent(struct binding *binding, struct slice report);

/* Adds a GOSSIP_EVENT_PEEKED to `view`, which starts zeroed for each response. The caller copies
 * the complete view to binding.view. */
void binding_observe(const struct binding *binding, struct binding_view *view,
                     const struct gossip_event *event);
/* Returns the cluster that the response in binding.view leads to. Returns zero if that is unclear,
 * or if the responder knows no live server. */
struct uuid binding_live_cluster(const struct binding *binding);
/* Decides whether the agent may join the pool in binding.view. `requested` means that an operator
 * has asked for the join. Returns NULL and stores the cluster that the agent must be bound to in
 * `*id`, which may be zero. Otherwise returns a static text with the reason for refusing. */
const char *binding_check_join(struct binding *binding, bool requested,
                               enum binding_contact contact, struct uuid *id);

/* Counts one result of a scan. `address` is the responder of binding.view, or NULL if the address
 * has not responded. */
void binding_count(struct binding *binding, const char *address, bool is_join_address);
/* Ends a scan and stores its responses in `*out`. The verdict is about out->cluster. */
enum binding_verdict binding_conclude(struct binding *binding, uint64_t now_ms,
                                      struct binding_tally *out);
/* Discards what the scans have found, because the agent has its servers again. */
void binding_reset(struct binding *binding);

#endif
