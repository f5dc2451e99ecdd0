#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_MEMBERSHIP_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_MEMBERSHIP_H

/* Changes the Raft configuration on the leader. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/membership/consensus_majority.h"
#include "server/gossip/membership.h"

enum {
    /* A server that an operator removed is not added again for this long. */
    CONSENSUS_BAN_MS = 60 * 1000,
};

/* The leader's bookkeeping for adding servers to the Raft configuration. */
struct consensus_admission {
    /* Servers that an operator removed are not added again before until_ms. */
    struct {
        raft_id id;
        uint64_t until_ms;
    } removed[RAFT_SERVERS_MAX];
    /* Servers that left and that gossip has already forgotten, as after `force-leave -prune`. All
     * servers keep this list, because the leader may change. Unused elements are 0. */
    raft_id pruned[RAFT_SERVERS_MAX];
    /* the check before the removal of a server that has left, and that server or 0 */
    struct consensus_majority_probe left_probe;
    raft_id left_id;
    uint64_t removed_log_ms; /* when the refusal of a removed host may be logged again */
    bool too_many_logged;    /* the warning about too many servers was logged */
    /* when the refusal to add a server of another cluster was last logged */
    uint64_t foreign_logged_ms;
};

/* Closes links that are no longer needed. On the leader, also proposes at most one configuration
 * change that adds, promotes, updates or removes a server. */
void consensus_membership_sweep(struct consensus *consensus, uint64_t now_ms);
/* Proposes a configuration without server `id`. Returns RAFT_OK, RAFT_EINVAL if the server is
 * unknown or is the last voter, or another error of RAFT_EVENT_PROPOSE. Unless the server is
 * known to be dead, consensus_majority_without must have allowed this. */
int consensus_membership_remove(struct consensus *consensus, raft_id id);
/* Returns true if this server leads, and `id` is a non-voter in its committed configuration. If
 * `id` is a voter, proposes to make it a non-voter, unless another change is in progress. */
bool consensus_membership_demote(struct consensus *consensus, raft_id id);
/* Prevents a server that an operator removed from being added again for CONSENSUS_BAN_MS. */
void consensus_membership_ban(struct consensus *consensus, raft_id id, uint64_t now_ms);
/* Lets a removed server be added again, once its connection closes. The server has presumably
 * stopped, and an operator who restarts it wants it to rejoin. */
void consensus_membership_unban(struct consensus *consensus, raft_id id);

#endif
