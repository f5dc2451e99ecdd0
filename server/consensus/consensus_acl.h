#ifndef SERVER_CONSENSUS_CONSENSUS_ACL_H
#define SERVER_CONSENSUS_CONSENSUS_ACL_H

/* Keeps one ACL policy for the whole cluster. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/membership/consensus_peer_status.h"

struct consensus_acl {
    uint8_t cluster; /* the cluster's restrictions (enum acl_restriction) */
    bool confirmed;  /* a leader has confirmed `cluster` since this server started */
    /* The file was unreadable, and nothing has replaced it yet. `cluster` may lack restrictions. */
    bool unknown;
    uint64_t warn_ms;              /* when to warn of weaker settings next */
    uint64_t warned_configuration; /* index of the Raft configuration at the last warning */
};

/* Reads the cluster's ACL restrictions from data_dir. If the file is unreadable, this server
 * enforces all restrictions until it has learned the cluster's. */
void consensus_acl_open(struct consensus *consensus);
/* Tries the file again if the restrictions are still unknown. Call it when the storage works. */
void consensus_acl_resume(struct consensus *consensus);
/* Takes in the payload of a MESSAGE_ACL from `peer`. */
void consensus_acl_hear(struct consensus *consensus, struct consensus_peer_status *peer,
                        struct slice payload);
/* Lets the leader decide the cluster's restrictions, and warns of servers that lack some. */
void consensus_acl_sweep(struct consensus *consensus, uint64_t now_ms);

#endif
