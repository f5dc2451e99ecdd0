#ifndef SERVER_REPLICA_MEMBERSHIP_REPLICA_CLUSTER_H
#define SERVER_REPLICA_MEMBERSHIP_REPLICA_CLUSTER_H

/* Assigns and persists the cluster ID. */

#include "server/replica/replica.h"

/* This server's knowledge of the cluster ID, a random UUID that tells this cluster apart from
 * others. */
struct replica_cluster {
    struct uuid id; /* all zeros while it is unknown */
};

/* Loads replica->cluster.id, which stays zero if this server does not know the cluster ID yet. Call
 * it after opening the store and before connecting to other servers. */
int replica_cluster_open(struct replica *replica, struct errmsg *err);
/* Appends to `out` the command that assigns a cluster ID, if the cluster has none. If two IDs are
 * proposed, the first one to be applied wins. */
void replica_cluster_start(struct replica *replica, struct buffer *out);
/* Runs periodically until the cluster ID is known. Checks whether an ID has appeared in the store.
 */
void replica_cluster_sweep(struct replica *replica);

#endif
