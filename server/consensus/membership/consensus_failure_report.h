#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_FAILURE_REPORT_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_FAILURE_REPORT_H

/* Exchanges the lists of unreachable members with the other servers. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* how often a server resends its list of unreachable members */
    CONSENSUS_FAILURE_REPORT_MS = 10 * 1000,
};

/* The latest failure report from another server, which lists the gossip members that this other
 * server cannot reach. */
struct consensus_reporter {
    raft_id id;               /* the reporting server; 0 if the slot is free */
    struct buffer failed_ids; /* node IDs of the unreachable members, in ascending order */
};

/* The failure reports of this server and of the other servers. A failure report lists the gossip
 * members that one server cannot reach. */
struct consensus_failure_reports {
    /* node IDs of the members that this server cannot reach, in ascending order */
    struct buffer failed_ids;
    uint64_t sent_ms;
    struct consensus_reporter reporters[RAFT_SERVERS_MAX];
};

void consensus_on_failure_report(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_failure_report_announce_to(struct consensus *consensus, raft_id id);
void consensus_failure_report_announce(struct consensus *consensus, uint64_t now_ms);
void consensus_failure_report_deinit(struct consensus *consensus);

#endif
