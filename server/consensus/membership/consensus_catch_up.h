#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CATCH_UP_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CATCH_UP_H

/* Prevents a server that may have lost log entries from voting until it has caught up. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* In a new cluster, a server chooses which server should bootstrap it, and may change that
     * choice. This is the most choices that a server remembers. */
    CATCH_UP_CHOSEN_MAX = 8,
};

/* State of the catch-up phase. While
 * `active` is set, the server does not vote, because it may have lost a log and forgotten earlier
 * votes. */
struct consensus_catch_up {
    bool active;
    raft_term term;   /* the term of the leader that this server follows */
    raft_index index; /* the leader's commit index at first contact, which this server must reach */
    raft_id
        chosen[CATCH_UP_CHOSEN_MAX]; /* the servers that this one chose to bootstrap the cluster */
    size_t chosen_count;
    /* This server has voted in a new cluster's first election but has no log entry yet. Until it
     * has one, it keeps the file data_dir/catching-up, which lets it vote for the same candidate
     * again after a restart. */
    bool voted;
};

int consensus_catch_up_open(struct consensus *consensus, const struct raft_state *state,
                            struct errmsg *err);
/* Returns whether a received message may be passed to the Raft core. A server that is catching up
 * ignores requests for its vote. */
bool consensus_catch_up_accepts(struct consensus *consensus, const struct raft_message *message);
/* Records on disk that this server chose server `id` to bootstrap the cluster. */
void consensus_catch_up_chose(struct consensus *consensus, raft_id id);
/* Checks whether this server has lost entries, or has now caught up with the leader
 * and may vote. Call it after the Raft core has accepted `message`. */
void consensus_catch_up_heard(struct consensus *consensus, const struct raft_message *message);
/* Records durably that this server is catching up. It blocks, and may run on a worker thread.
 * Returns 0 or an errno value. */
int consensus_catch_up_save(const struct consensus *consensus);
/* Ends the catch-up phase of a server that started with an empty log, so that the server may
 * vote. */
void consensus_catch_up_end(struct consensus *consensus);
/* Removes the file data_dir/catching-up, which keeps this server from voting, because an operator
 * has decided through peers.json that it may vote. Call it before consensus_catch_up_open, and only
 * if the log is not empty. */
int consensus_catch_up_forget(const struct consensus *consensus, struct errmsg *err);

#endif
