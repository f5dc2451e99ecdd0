#ifndef SERVER_CONSENSUS_CONSENSUS_AGENTS_H
#define SERVER_CONSENSUS_CONSENSUS_AGENTS_H

/* Shares the heartbeats of the agents among the servers. */

#include "kv/util/hash_table.h"
#include "raft/raft.h"
#include "server/consensus/consensus.h"

struct consensus_agents {
    struct hash_table by_name;
    TAILQ_HEAD(, consensus_agent) by_age; /* The agent that has been silent for longest is first. */
    /* The hashes (uint64_t) of the nodes whose silence has begun or ended since the last sweep. */
    struct buffer changed;
    bool state_frozen;    /* consensus_disk.state_frozen at the last sweep */
    bool wake_failed;     /* The last sweep could not announce its changes. */
    uint64_t reported_ms; /* when the silent agents were last reported to the other servers */
    /* The hashes (u64) of the nodes that sent heartbeats before this server's start. The list is
     * cleared when those that have sent none since count as silent. */
    struct buffer expected;
    uint64_t fit_ms;   /* since when this server has been fit while it expects them, or 0 */
    bool unsaved;      /* An agent has been added or forgotten since the last save. */
    uint64_t saved_ms; /* when the agents were last saved */
    /* The text of consensus_put_servers. A change of the Raft configuration empties it. */
    struct buffer servers;
};

/* Reads the agents that the previous run saved in data_dir. A missing file counts as empty. Any
 * other failure is logged, and has the same effect. */
void consensus_agents_load(struct consensus *consensus);
void consensus_on_agent_heartbeats(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_silent_agents(struct consensus *consensus, raft_id from, struct slice payload);
/* Finds the agents that have fallen silent, and announces the changes of consensus_agent_is_silent.
 * `now_ms` is uv_now, which unlike consensus_now_ms leaves out a suspension of the machine. */
void consensus_agents_sweep(struct consensus *consensus, uint64_t now_ms);
void consensus_agents_deinit(struct consensus *consensus);
/* Call this when the Raft configuration has changed, or the Raft core is replaced. */
void consensus_agents_forget_servers(struct consensus *consensus);

#endif
