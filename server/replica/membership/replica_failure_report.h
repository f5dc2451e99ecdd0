#ifndef SERVER_REPLICA_MEMBERSHIP_REPLICA_FAILURE_REPORT_H
#define SERVER_REPLICA_MEMBERSHIP_REPLICA_FAILURE_REPORT_H

/* Exchanges the lists of unreachable members with the other servers. */

#include "raft/raft.h"
#include "server/replica/replica.h"

enum {
    /* how often a server resends its list of unreachable members */
    REPLICA_FAILURE_REPORT_MS = 10 * 1000,
};

/* The latest failure report from another server, which lists the gossip members that this other
 * server cannot reach. */
struct replica_reporter {
    raft_id id;               /* the reporting server; 0 if the slot is free */
    struct buffer failed_ids; /* node IDs of the unreachable members, in ascending order */
};

/* The failure reports of this server and of the other servers. A failure report lists the gossip
 * members that one server cannot reach. */
struct replica_failure_reports {
    /* node IDs of the members that this server cannot reach, in ascending order */
    struct buffer failed_ids;
    uint64_t sent_ms;
    struct replica_reporter reporters[RAFT_SERVERS_MAX];
};

void replica_on_failure_report(struct replica *replica, raft_id from, struct slice payload);
void replica_failure_report_announce_to(struct replica *replica, raft_id id);
void replica_failure_report_announce(struct replica *replica, uint64_t now_ms);
void replica_failure_report_deinit(struct replica *replica);

#endif
