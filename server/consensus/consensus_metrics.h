#ifndef SERVER_CONSENSUS_CONSENSUS_METRICS_H
#define SERVER_CONSENSUS_CONSENSUS_METRICS_H

/* Records the consensus module's metrics. */

#include <stdatomic.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/consensus_write.h"

/* As in Consul, a follower's metric exists twice: with its ID in the name, and in a label. */
struct consensus_follower_metric {
    int named, labeled;
};

/* The leader's measurement of a follower's response time. Only one request is timed at a time. */
struct consensus_follower {
    raft_id id;       /* 0 if the slot is free */
    uint64_t round;   /* Raft round number of the request being timed; 0 if there is none */
    uint64_t sent_ns; /* when that request was sent (uv_hrtime) */
    bool entries;     /* that request carries entries */
    struct consensus_follower_metric responses, heartbeats, logged;
};

/* Timing state for applying a run of consecutive commands of the same kind. The whole run is timed
 * at once and the average is recorded, so that the clock need not be read for each command. */
struct consensus_run {
    int metric;
    uint64_t since_ns, count;
};

/* Per-follower metrics. */
struct consensus_metrics {
    /* whether this server is the leader; atomic, because the log writer thread reads it */
    atomic_bool leads;
    struct consensus_follower followers[RAFT_SERVERS_MAX];
};

/* Updates a follower's metrics if `message` is an append request that is being sent to it. */
void consensus_metrics_sent(struct consensus *consensus, const struct raft_message *message);
/* Counts the transition into `role`. */
void consensus_metrics_role(struct consensus *consensus, enum raft_role role);
/* Records how long the Raft core took to handle `message`, starting at `start_ns` (uv_hrtime). */
void consensus_metrics_message(struct consensus *consensus, const struct raft_message *message,
                               uint64_t start_ns);
/* Measures how long commands take to apply. Call it before each command of a batch. After the last
 * command, call it once more with an empty `command`. `run` must be zeroed before the first
 * call. */
void consensus_metrics_applying(struct consensus *consensus, struct consensus_run *run,
                                struct slice command);
void consensus_metrics_write(struct consensus *consensus,
                             const struct consensus_proposal *proposal);

#endif
