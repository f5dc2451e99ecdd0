#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CATCH_UP_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_CATCH_UP_H

/* Preserves across restarts that a server is catching up, and therefore does not vote. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* In a new cluster, a server chooses which server should bootstrap it, and may change that
     * choice. This is the most choices that a server remembers. */
    CATCH_UP_CHOSEN_MAX = 8,
};

/* The content of data_dir/catching-up. */
struct consensus_catch_up {
    bool active;     /* raft_catch_up() is not RAFT_CAUGHT_UP. */
    bool unverified; /* It is RAFT_CATCHING_UP_UNVERIFIED. Valid only with `active`. */
    raft_id
        chosen[CATCH_UP_CHOSEN_MAX]; /* the servers that this one chose to bootstrap the cluster */
    size_t chosen_count;
    /* This server has voted in a new cluster's first election but has no log entry yet. Until it
     * has one, it keeps the file data_dir/catching-up, which lets it vote for the same candidate
     * again after a restart. */
    bool voted;
};

/* Sets state->catch_up for a server whose log has `state`. Returns 0, or STORE_EIO with `err` set.
 */
int consensus_catch_up_open(struct consensus *consensus, struct raft_state *state,
                            struct errmsg *err);
/* Ends the catch-up phase if `message` requests a vote in a new cluster's first election, and this
 * server has chosen its sender. Call it before the Raft core gets the message. */
void consensus_catch_up_allow_first_vote(struct consensus *consensus,
                                         const struct raft_message *message);
/* Records on disk that this server chose server `id` to bootstrap the cluster. */
void consensus_catch_up_chose(struct consensus *consensus, raft_id id);
/* Logs and stores any change of raft_catch_up(). Call it after the Raft core has accepted or
 * `rejected` the message. */
void consensus_catch_up_record(struct consensus *consensus, const struct raft_message *message,
                               bool rejected);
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
