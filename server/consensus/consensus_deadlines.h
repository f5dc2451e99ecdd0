#ifndef SERVER_CONSENSUS_CONSENSUS_DEADLINES_H
#define SERVER_CONSENSUS_CONSENSUS_DEADLINES_H

/* Shares the leader's next session deadlines with the followers, for consensus_session_remaining.
 */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

struct consensus_deadlines {
    uint64_t sent_ms;       /* when this server last sent a MESSAGE_DEADLINES */
    struct buffer received; /* the leader's last one, which is validated when it is read */
    uint64_t received_ms;
};

/* On the leader, sends the deadlines to all servers once a second. */
void consensus_deadlines_sweep(struct consensus *consensus, uint64_t now_ms);
/* Copies a MESSAGE_DEADLINES, unless it is too large or does not come from the leader. */
void consensus_on_deadlines(struct consensus *consensus, raft_id from, struct slice payload);
/* Frees the copy of the last message. */
void consensus_deadlines_deinit(struct consensus *consensus);

#endif
