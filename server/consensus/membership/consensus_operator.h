#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_OPERATOR_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_OPERATOR_H

/* Forwards operator requests to the leader and executes them there. */

#include <sys/queue.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/membership/consensus_majority.h"

enum {
    CONSENSUS_OPERATE_BYTES_MAX = 1024, /* longest argument of an operator request */
    /* The leader refuses forwarded operator requests while this many are in progress. */
    CONSENSUS_REQUESTS_MAX = 256,
    CONSENSUS_LEAVE_NOTICE_MS = 250, /* time for the agents of a leaving server to find another */
    /* A leader gets this much more time for a request that needs consensus_majority_without. */
    CONSENSUS_PROBED_MS = CONSENSUS_MAJORITY_LAG_MS + 2000,
    /* A server that stops with leave_on_terminate waits this long for the leader's decision. */
    CONSENSUS_TERMINATE_MS = 5000,
    /* The same for a server that knows that it is surplus. Its removal can take an election and
     * five syncs, and the site may lose its majority if the server stops as a voter. */
    CONSENSUS_SURPLUS_MS = 60 * 1000,
};

enum consensus_request_state {
    REQUEST_QUEUED,
    REQUEST_SENT,         /* forwarded to the leader */
    REQUEST_CHANGING,     /* waiting for the configuration entry at `index` and `term` to commit */
    REQUEST_TRANSFERRING, /* a leadership transfer began in `term`; waiting for the new leader */
};

/* An operator request, received from a local client or forwarded by another server. */
struct consensus_request {
    TAILQ_ENTRY(consensus_request) entry;
    enum consensus_request_state state;
    enum consensus_operation operation;
    /* The server that forwarded the request, or 0 for a local request. Only local requests call
     * `done`. */
    raft_id from;
    uint64_t request;
    consensus_operate_done done;
    void *context;
    uint64_t start_ms;
    raft_id sent_to;
    uint64_t term;
    uint64_t index;
    struct consensus_majority_probe probe;
    size_t argument_size;
    char argument[];
};

/* Requests from operators that are in progress. */
struct consensus_operators {
    TAILQ_HEAD(, consensus_request) requests;
    void (*left_done)(void *context); /* of consensus_leave_if_surplus */
    void *left_context;
    void (*resigned_done)(void *context, const char *failure); /* of consensus_resign, or NULL */
    void *resigned_context;
    uint64_t leave_ms; /* when CONSENSUS_LEAVE_NOTICE_MS ends, or 0 if this server is not leaving */
    bool terminating;  /* consensus_leave_if_surplus has been called */
    bool was_surplus;  /* this server has found itself surplus since that call */
};

void consensus_operator_tick(struct consensus *consensus, uint64_t now_ms);
void consensus_operator_peer_lost(struct consensus *consensus, raft_id id);
/* Fails the requests that have not been sent to a leader with CONSENSUS_ENOLEADER. */
void consensus_operator_drop_queued(struct consensus *consensus);
void consensus_operator_stop(struct consensus *consensus);
void consensus_on_operate(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_operated(struct consensus *consensus, raft_id from, struct slice payload);

#endif
