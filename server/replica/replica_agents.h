#ifndef SERVER_REPLICA_REPLICA_AGENTS_H
#define SERVER_REPLICA_REPLICA_AGENTS_H

/* Shares the heartbeats of the agents among the servers. */

#include "kv/util/hash_table.h"
#include "server/replica/replica.h"

struct replica_agents {
    struct hash_table by_name;
    TAILQ_HEAD(, replica_agent) by_age; /* The agent that has been silent for longest is first. */
    struct buffer unsent;               /* the next MESSAGE_AGENT_HEARTBEATS */
    /* The hashes (u64) of the nodes whose silence has begun or ended since the last sweep. */
    struct buffer changed;
};

void replica_on_agent_heartbeats(struct replica *replica, struct slice payload);
void replica_agents_announce(struct replica *replica);
/* Finds the agents that have fallen silent, and announces the changes of replica_agent_is_silent.
 */
void replica_agents_sweep(struct replica *replica, uint64_t now_ms);
void replica_agents_deinit(struct replica *replica);

#endif
