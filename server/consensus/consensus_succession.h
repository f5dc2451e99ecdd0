#ifndef SERVER_CONSENSUS_CONSENSUS_SUCCESSION_H
#define SERVER_CONSENSUS_CONSENSUS_SUCCESSION_H

/* Passes the session timers to the successor after a leadership transfer. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "session/timers.h"

enum {
    /* How often a former leader tries to send the next message with timers. */
    CONSENSUS_TIMERS_SEND_MS = 1,
    /* Most timers that a successor stores before it can resume them. It restarts any others. */
    CONSENSUS_INHERITED_TIMERS_MAX = 1000 * 1000,
};

/* Timers that have stopped, on their way from one leader to the next. */
struct consensus_stopped_timers {
    struct session_timers *timers;
    raft_index index;    /* the applied index of the last leader on which they ran */
    uint64_t stopped_ms; /* what remains of a timer is its due_ms minus this time */
};

struct consensus_succession {
    /* The last server that this one asked to take over, and the term in which it did. The term is
     * reset to 0 when this server steps down. */
    raft_id successor;
    raft_term offered_term;
    /* The timers that are not sent yet, and the term in which this server held them. */
    struct consensus_stopped_timers outgoing;
    raft_term outgoing_term;
    /* The last term whose election this server started at a leader's request, and that leader. */
    raft_term accepted_term;
    uint64_t accepted_leadership; /* the first leadership of that term */
    raft_id predecessor;
    /* Received for `accepted_term` and not resumed yet. Their stopped_ms is always 0. */
    struct consensus_stopped_timers inherited;
};

/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool consensus_succession_init(struct consensus *consensus);
void consensus_succession_deinit(struct consensus *consensus);

/* Records that this server has sent `timeout_now`, a RAFT_TIMEOUT_NOW message. */
void consensus_succession_offered(struct consensus *consensus,
                                  const struct raft_message *timeout_now);
/* Takes the session timers for sending, if this server has stepped down after such a message. */
void consensus_succession_leader_changed(struct consensus *consensus);
/* Sends the next message with timers, if any are left and the link is not busy. */
void consensus_succession_tick(struct consensus *consensus);
/* Returns whether timers are left to send. */
bool consensus_succession_is_sending(const struct consensus *consensus);

/* Records that RAFT_TIMEOUT_NOW from `predecessor` has started the election of the current term. */
void consensus_succession_accepted(struct consensus *consensus, raft_id predecessor);
/* Handles a MESSAGE_TIMERS. Borrows `payload`. */
void consensus_on_timers(struct consensus *consensus, raft_id from, struct slice payload);
/* Replaces the provisional timers of this leader by those that it has received so far. */
void consensus_succession_resume(struct consensus *consensus);

#endif
