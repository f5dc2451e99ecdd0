#ifndef SERVER_REPLICA_REPLICA_ACL_H
#define SERVER_REPLICA_REPLICA_ACL_H

/* Keeps one ACL policy for the whole cluster. */

#include "raft/raft.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica.h"

struct replica_acl {
    uint8_t cluster;               /* the cluster's restrictions (enum acl_restriction) */
    bool confirmed;                /* a leader has confirmed `cluster` since this server started */
    uint64_t warn_ms;              /* when to warn of weaker settings next */
    uint64_t warned_configuration; /* index of the Raft configuration at the last warning */
};

/* Reads the cluster's ACL restrictions from data_dir. Returns 0, or an error code with `err` set.
 */
int replica_acl_open(struct replica *replica, struct errmsg *err);
/* Sends a MESSAGE_ACL to server `to`, or to all servers if `to` is 0. */
void replica_acl_announce(struct replica *replica, raft_id to);
/* Takes in the payload of a MESSAGE_ACL from `peer`. */
void replica_acl_hear(struct replica *replica, struct replica_peer_status *peer,
                      struct slice payload);
/* Lets the leader decide the cluster's restrictions, and warns of servers that lack some. */
void replica_acl_sweep(struct replica *replica, uint64_t now_ms);

#endif
