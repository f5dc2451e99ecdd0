#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_ANNOUNCE_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_ANNOUNCE_H

/* Sends this server's status to the other servers. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* Tells the leader whether this server has primary_follows_lock set. */
void consensus_primary_announce(struct consensus *consensus);
/* Sends a MESSAGE_ACL to server `to`, or to all servers if `to` is 0. */
void consensus_acl_announce(struct consensus *consensus, raft_id to);
/* Sends this server's status to server `id`, or to all servers if `id` is 0. */
void consensus_peer_status_announce_to(struct consensus *consensus, raft_id id);
/* Sends this server's status to all servers, if it has changed or must be repeated. */
void consensus_peer_status_announce(struct consensus *consensus, uint64_t now_ms);
/* Announces to the other servers that this server chooses server `id` to bootstrap a new cluster.
 * If a different server is currently chosen, the call only withdraws that choice. A later call can
 * make the new choice once CONSENSUS_CHOICE_MS has passed. An `id` of 0 withdraws any choice. */
void consensus_choose(struct consensus *consensus, raft_id id);

#endif
