#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CLUSTER_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CLUSTER_H

/* Assigns and persists the cluster ID. */

#include "server/consensus/consensus.h"

/* This server's knowledge of the cluster ID, a random UUID that tells this cluster apart from
 * others. */
struct consensus_cluster {
    struct uuid id; /* all zeros while it is unknown */
};

/* Loads consensus->cluster.id, which stays zero if this server does not know the cluster ID yet.
 * Call it after opening the store and before connecting to other servers. */
void consensus_cluster_open(struct consensus *consensus);
/* Loads and announces the ID if it is still unknown. Call it when the storage works again. */
void consensus_cluster_resume(struct consensus *consensus);
/* Appends to `out` the command that assigns a cluster ID, if the cluster has none. If two IDs are
 * proposed, the first one to be applied wins. */
void consensus_cluster_start(struct consensus *consensus, struct buffer *out);
/* Runs periodically until the cluster ID is known. Checks whether an ID has appeared in the store.
 */
void consensus_cluster_sweep(struct consensus *consensus);

#endif
