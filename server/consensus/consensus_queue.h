#ifndef SERVER_CONSENSUS_CONSENSUS_QUEUE_H
#define SERVER_CONSENSUS_CONSENSUS_QUEUE_H

/* Creates proposals, and moves them between their lists. */

#include "server/consensus/consensus_write.h"

/* Returns a proposal with a copy of `command`, which is in no list and has no callback. */
struct consensus_proposal *consensus_queue_new(struct consensus *consensus, struct slice command);
/* Like consensus_propose, for a `sender` as in consensus_propose_for. */
void consensus_queue_submit(struct consensus *consensus, uint64_t sender, struct slice command,
                            consensus_propose_done done, void *context);
/* Records that this leader has appended a queued proposal to its log. */
void consensus_queue_appended(struct consensus *consensus, struct consensus_proposal *proposal,
                              raft_term term, raft_index index);
/* Appends a proposal that is in no list to the queue. */
void consensus_queue_add(struct consensus *consensus, struct consensus_proposal *proposal);
/* Starts a proposal on its way, or its next step. Only the write of a client can be held. */
void consensus_queue_begin(struct consensus *consensus, struct consensus_proposal *proposal);
/* Takes a proposal out of the queue, or out of the held ones. */
void consensus_queue_remove(struct consensus *consensus, struct consensus_proposal *proposal);
/* Makes a proposal that is in no list wait until the entry at `index` has been applied. */
void consensus_queue_add_logged(struct consensus *consensus, struct consensus_proposal *proposal,
                                uint64_t term, uint64_t index);
/* Takes a proposal out of those that wait for the leader's response. */
void consensus_queue_remove_sent(struct consensus *consensus, struct consensus_proposal *proposal);
/* Takes a proposal out of those that wait for their entries. */
void consensus_queue_remove_logged(struct consensus *consensus,
                                   struct consensus_proposal *proposal);

#endif
