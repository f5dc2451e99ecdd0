/* Keeps a server that may have lost log entries out of elections until it has caught up.
 *
 * This applies to a server that starts with an empty log, and to one that lacks an entry that it
 * has acknowledged to the leader, as after a revert to a snapshot of its machine. Such a server has
 * forgotten its votes and the entries that it acknowledged, although other servers may have relied
 * on both (dissertation 3.8). It therefore receives, acknowledges and applies entries, but neither
 * grants nor requests votes.
 *
 * The server has caught up when it holds two things: a committed entry of the current leader's
 * term, and all entries that were committed when it first heard from that leader. These include
 * every committed entry that the server could have acknowledged before.
 *
 * A reverted server may have helped to start another history before it hears of its loss. It can
 * then never catch up with the leader that reports the loss, and its own history may need its vote.
 * The report is therefore unverified until a leader's log has matched all entries that the server
 * knows to be committed. Meanwhile, the rejection of a leader ends the catch-up. That leader need
 * not be the one that has reported the loss, because a follower with the same log can succeed it.
 * Raft's safety is not affected, because a server rejects no leader while there is one history. */

#include "raft/raft_internal.h"

enum raft_catch_up raft_catch_up(const struct raft *raft)
{
    return raft->catch_up;
}

void raft_catch_up_end(struct raft *raft)
{
    raft->catch_up = RAFT_CAUGHT_UP;
    raft->catch_up_term = 0;
}

void raft_catch_up_heard(struct raft *raft, const struct raft_message *message)
{
    if (raft->catch_up == RAFT_CAUGHT_UP && message->match_index > raft->log.last_index) {
        raft->catch_up = RAFT_CATCHING_UP_UNVERIFIED;
    }
    if (raft->catch_up == RAFT_CAUGHT_UP) {
        return;
    }
    if (raft->verified_index >= raft_known_commit(raft)) {
        raft->catch_up = RAFT_CATCHING_UP;
    }
    if (raft->catch_up_term != message->term) {
        raft->catch_up_term = message->term;
        raft->catch_up_index = message->commit_index;
    }
    const raft_index index = raft_apply_index(raft);

    if (index >= raft->catch_up_index && raft->durable_index >= message->match_index &&
        raft_log_term_at(&raft->log, index) == raft->catch_up_term) {
        raft_catch_up_end(raft);
    }
}

void raft_catch_up_rejected(struct raft *raft)
{
    if (raft->catch_up != RAFT_CATCHING_UP_UNVERIFIED) {
        return;
    }
    raft_catch_up_end(raft);
    /* The timer stops while a server may not campaign. */
    if (raft->election_due_ms == RAFT_NEVER_MS) {
        raft_election_timer_start(raft);
    }
}
