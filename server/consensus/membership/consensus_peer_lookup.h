#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PEER_LOOKUP_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PEER_LOOKUP_H

/* Looks up the last status of each server. */

#include "server/consensus/membership/consensus_peer_status.h"

/* Returns the last status that server `id` reported, or NULL if it has reported none. The pointer
 * is valid until the next message is received. */
const struct consensus_peer_status *consensus_peer_status_of(const struct consensus *consensus,
                                                             raft_id id);
/* Returns the last known status of server `id`, which may be this server, or all zeros. */
struct message_peer_status consensus_last_status(const struct consensus *consensus, raft_id id);
/* Returns whether the status arrived within the last CONSENSUS_PEER_STATUS_MS. Returns false for
 * NULL. */
bool consensus_peer_status_is_recent(const struct consensus *consensus,
                                     const struct consensus_peer_status *peer_status);
/* Returns false if server `from` has reported that it cannot exchange messages with `to`. */
bool consensus_peer_reaches(const struct consensus *consensus, raft_id from, raft_id to);

#endif
