#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_AUTOPILOT_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_AUTOPILOT_H

/* Tracks the health of the servers on the leader. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/gossip/membership.h"

enum {
    CONSENSUS_AUTOPILOT_MS = 500, /* interval between autopilot's health checks */
    /* Autopilot considers a server dead if it has not responded to the leader for this long and
     * gossip does not report it as alive. consensus_extended_ms applies to this time. */
    CONSENSUS_DEAD_MS = 5 * 1000,
    /* A voter that was demoted for its files waits only this fraction of server_stabilization_time
     * for its promotion. */
    CONSENSUS_RETURN_FRACTION = 10,
    /* A server that is demoted again within this time is flapping, and waits the full time. */
    CONSENSUS_FLAPPING_MS = 10 * 60 * 1000,
};

/* The health history that the leader keeps for one server in the configuration. */
struct consensus_watched {
    raft_id id;
    bool healthy;
    uint64_t stable_ms; /* when `healthy` last changed; stable_s is the same in Unix time */
    int64_t stable_s;
    uint64_t dead_ms; /* when the server was first found dead; 0 if it is alive */
};

/* What each server remembers about the vote of a server in the configuration. */
struct consensus_voting {
    raft_id id;
    bool voter;
    uint64_t demoted_ms; /* when the server last lost its vote; 0 if that was never seen */
    bool returning;      /* The server has lost its vote, and is not flapping. */
};

/* The servers' health, which only the leader tracks, and the history of their votes. */
struct consensus_autopilot {
    /* The followers keep this list too, because the leader may change during a repair. Unused
     * elements are zero. */
    struct consensus_voting voting[RAFT_SERVERS_MAX];
    /* the leadership in which the data below was collected; 0 if there is no data */
    uint64_t leadership;
    uint64_t since_ms;
    uint64_t next_ms;
    struct autopilot_config config;
    size_t count;
    struct consensus_watched servers[RAFT_SERVERS_MAX];
};

/* Appends to `out` the command that stores the first autopilot settings, if the cluster has none.
 */
void consensus_autopilot_start(struct consensus *consensus, struct buffer *out);
/* Returns the MinQuorum in this server's current state. If that cannot be read, returns UINT64_MAX,
 * so that no server counts as surplus. */
uint64_t consensus_autopilot_min_quorum(struct consensus *consensus);
void consensus_autopilot_sweep(struct consensus *consensus, uint64_t now_ms);
/* The first function returns the next server to promote to voter, and the second returns the next
 * server to remove. Both return 0 if there is none. */
raft_id consensus_autopilot_promotion(const struct consensus *consensus, uint64_t now_ms);
raft_id consensus_autopilot_removal(const struct consensus *consensus, uint64_t now_ms);
/* Returns a server that was removed as a surplus voter and has not returned, or NULL. Gossip would
 * list it as failed for days. The pointer is valid until the members change. */
const struct member *consensus_autopilot_terminated(const struct consensus *consensus);
/* Returns whether a server has been dead for server_stabilization_time. */
bool consensus_autopilot_is_dead(struct consensus *consensus, raft_id id);
/* Appends the autopilot health report in the format that consensus_health_decode reads. A server
 * other than the leader reports no server as healthy. */
void consensus_health_encode(struct consensus *consensus, struct buffer *out);

#endif
