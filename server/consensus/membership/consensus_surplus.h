#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SURPLUS_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SURPLUS_H

/* Decides whether the site can do without a voter that stops with leave_on_terminate. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* Returns NULL if server `id` is a surplus voter as far as this server knows. Otherwise returns a
 * static text that says why the server must stay. */
const char *consensus_surplus_refusal(struct consensus *consensus, raft_id id);
/* Stores the site's intended number of voters, which is 0 if nothing sets it, and the present
 * number. Returns false and stores nothing if this server cannot tell yet, because it lacks the
 * current state or the status of another server. */
bool consensus_surplus_size(struct consensus *consensus, uint64_t *intended, size_t *voters);

#endif
