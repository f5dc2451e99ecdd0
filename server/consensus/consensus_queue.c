/* Creates proposals, and moves them between the lists of struct consensus_writes. It calls no
 * callback, so every part of the module may propose. consensus_write.c sends the proposals on, and
 * reports their outcome. */

#include "server/consensus/consensus_queue.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_quota.h"
#include "server/consensus/consensus_write.h"

void consensus_queue_add(struct consensus *consensus, struct consensus_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    proposal->state = PROPOSAL_QUEUED;
    TAILQ_INSERT_TAIL(&consensus->writes.queued, proposal, entry);
    consensus->writes.queued_bytes += consensus_write_bytes(proposal);
    consensus->writes.queued_count++;
}

struct consensus_proposal *consensus_queue_new(struct consensus *consensus, struct slice command)
{
    struct consensus_proposal *proposal = malloc(sizeof(*proposal) + command.size);

    if (proposal == NULL) {
        consensus_fatal("out of memory");
    }
    proposal->done = NULL;
    proposal->sender = 0;
    proposal->quota = NULL;
    proposal->cost_us = 0;
    proposal->from = 0;
    proposal->state = PROPOSAL_UNLISTED;
    proposal->start_ms = consensus_now_ms(consensus);
    proposal->start_ns = uv_hrtime();
    proposal->malformed = !command_valid(command);
    proposal->batched = false;
    proposal->alone = !proposal->malformed && command_replaces_state(command);
    proposal->request = 0;
    proposal->position = 0;
    proposal->term = 0;
    proposal->index = 0;
    proposal->result.unfinished = false;
    proposal->result.cost = 0;
    proposal->command_size = command.size;
    memcpy(proposal->command, command.data, command.size);
    return proposal;
}

void consensus_queue_begin(struct consensus *consensus, struct consensus_proposal *proposal)
{
    if (proposal->sender != 0 && !proposal->malformed) {
        consensus_quota_hold(consensus, proposal);
    } else {
        consensus_queue_add(consensus, proposal);
    }
    consensus_wake(consensus);
}

void consensus_queue_submit(struct consensus *consensus, uint64_t sender, struct slice command,
                            consensus_propose_done done, void *context)
{
    struct consensus_proposal *proposal = consensus_queue_new(consensus, command);

    proposal->sender = sender;
    proposal->done = done;
    proposal->context = context;
    consensus_queue_begin(consensus, proposal);
}

void consensus_propose(struct consensus *consensus, struct slice command,
                       consensus_propose_done done, void *context)
{
    consensus_queue_submit(consensus, 0, command, done, context);
}

void consensus_queue_remove(struct consensus *consensus, struct consensus_proposal *proposal)
{
    if (proposal->state == PROPOSAL_HELD) {
        consensus_quota_take(consensus, proposal);
        return;
    }
    assert(proposal->state == PROPOSAL_QUEUED);
    assert(CONSENSUS_IS_LISTED(proposal));
    TAILQ_REMOVE(&consensus->writes.queued, proposal, entry);
    assert(TAILQ_FIRST(&consensus->writes.queued) != proposal);
    assert(TAILQ_LAST(&consensus->writes.queued, consensus_proposals) != proposal);
    assert(consensus->writes.queued_bytes >= consensus_write_bytes(proposal));
    consensus->writes.queued_bytes -= consensus_write_bytes(proposal);
    consensus->writes.queued_count--;
    proposal->state = PROPOSAL_UNLISTED;
    assert((consensus->writes.queued_count == 0) == TAILQ_EMPTY(&consensus->writes.queued));
    assert((consensus->writes.queued_count == 0) == (consensus->writes.queued_bytes == 0));
}

void consensus_queue_add_logged(struct consensus *consensus, struct consensus_proposal *proposal,
                                uint64_t term, uint64_t index)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(index > consensus->apply.index); /* Otherwise nothing would complete the write. */
    proposal->state = PROPOSAL_LOGGED;
    proposal->term = term;
    proposal->index = index;
    TAILQ_INSERT_TAIL(&consensus->writes.logged[consensus_write_bucket(index)], proposal, entry);
    consensus->writes.logged_count++;
}

void consensus_queue_appended(struct consensus *consensus, struct consensus_proposal *proposal,
                              raft_term term, raft_index index)
{
    consensus_queue_remove(consensus, proposal);
    consensus_queue_add_logged(consensus, proposal, term, index);
}

void consensus_queue_remove_sent(struct consensus *consensus, struct consensus_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_SENT);
    assert(CONSENSUS_IS_LISTED(proposal));
    TAILQ_REMOVE(&consensus->writes.sent, proposal, entry);
    assert(TAILQ_FIRST(&consensus->writes.sent) != proposal);
    proposal->state = PROPOSAL_UNLISTED;
}

void consensus_queue_remove_logged(struct consensus *consensus, struct consensus_proposal *proposal)
{
    const size_t bucket = consensus_write_bucket(proposal->index);

    assert(proposal->state == PROPOSAL_LOGGED);
    assert(CONSENSUS_IS_LISTED(proposal));
    assert(consensus->writes.logged_count > 0);
    TAILQ_REMOVE(&consensus->writes.logged[bucket], proposal, entry);
    proposal->state = PROPOSAL_UNLISTED;
    consensus->writes.logged_count--;
    assert(consensus->writes.logged_count > 0 || TAILQ_EMPTY(&consensus->writes.logged[bucket]));
}
