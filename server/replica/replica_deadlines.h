#ifndef SERVER_REPLICA_REPLICA_DEADLINES_H
#define SERVER_REPLICA_REPLICA_DEADLINES_H

/* Shares the leader's next session deadlines with the followers, for replica_session_remaining. */

#include "raft/raft.h"
#include "server/replica/replica.h"

struct replica_deadlines {
    uint64_t sent_ms;       /* when this server last sent a MESSAGE_DEADLINES */
    struct buffer received; /* the leader's last one, which is validated when it is read */
    uint64_t received_ms;
};

/* On the leader, sends the deadlines to all servers once a second. */
void replica_deadlines_sweep(struct replica *replica, uint64_t now_ms);
/* Copies a MESSAGE_DEADLINES, unless it is too large or does not come from the leader. */
void replica_on_deadlines(struct replica *replica, raft_id from, struct slice payload);
/* Frees the copy of the last message. */
void replica_deadlines_deinit(struct replica *replica);

#endif
