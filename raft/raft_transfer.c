/* Leadership transfer (dissertation 3.10).
 *
 * The leader stops accepting proposals, waits until the target has its whole log, and sends
 * TIMEOUT_NOW. The target starts an election immediately, without a pre-vote. Its vote requests
 * carry the `transfer` flag, which lets voters vote even though they still hear from the leader.
 *
 * That flag bypasses the rule on which the lease depends, and TIMEOUT_NOW may arrive long after the
 * transfer was abandoned. A leader that has sent it therefore holds no lease for the rest of its
 * term, and confirms every read with a quorum. If the transfer fails, the leader accepts proposals
 * again. */

#include "raft/raft_internal.h"

#include <assert.h>

raft_id raft_transfer_target(const struct raft *raft)
{
    return raft->transfer_to;
}

static bool raft_transfer_possible(const struct raft *raft, const struct raft_peer *peer)
{
    return peer->voter && peer->responded_ms != RAFT_NEVER_MS &&
           raft->now_ms < peer->responded_ms + raft->options.election_ms;
}

static bool raft_transfer_better(const struct raft_peer *peer, const struct raft_peer *than)
{
    if (peer->match_index != than->match_index) {
        return peer->match_index > than->match_index;
    }
    /* If the logs are equally long, prefer the server that responded most recently. In an idle
     * cluster, a server that has just died still has the same match_index as the others. */
    return peer->responded_ms > than->responded_ms;
}

static bool raft_transfer_avoided(const struct raft_event *event, raft_id id)
{
    for (size_t i = 0; event != NULL && i < event->avoid_count; i++) {
        if (event->avoid[i] == id) {
            return true;
        }
    }
    return false;
}

/* Returns the best successor: the voter with the highest match_index, or on a tie the one that
 * responded last. A voter is skipped if it has not responded recently, is in event->avoid, or needs
 * a snapshot, which would take too long. `event` may be NULL. Returns NULL if no voter
 * qualifies. */
static const struct raft_peer *raft_transfer_best(const struct raft *raft,
                                                  const struct raft_event *event)
{
    const struct raft_peer *best = NULL;

    for (size_t i = 0; i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peers[i];
        if (raft_transfer_possible(raft, peer) && peer->state != RAFT_PEER_SNAPSHOT &&
            !raft_transfer_avoided(event, peer->id) &&
            (best == NULL || raft_transfer_better(peer, best))) {
            best = peer;
        }
    }
    return best;
}

static const struct raft_peer *raft_transfer_choose(const struct raft *raft,
                                                    const struct raft_event *event)
{
    const raft_id target = event->peer;

    if (target == 0) {
        return raft_transfer_best(raft, event);
    }
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (raft->peers[i].id == target && raft->peers[i].voter) {
            return &raft->peers[i];
        }
    }
    return NULL;
}

int raft_transfer_check(const struct raft *raft, const struct raft_event *event)
{
    const raft_id target = event->peer;

    if (raft->role != RAFT_LEADER) {
        return RAFT_ENOTLEADER;
    }
    if (raft->transfer_to != 0) {
        return target == 0 || target == raft->transfer_to ? RAFT_OK : RAFT_ETRANSFER;
    }
    return raft_transfer_choose(raft, event) != NULL ? RAFT_OK : RAFT_EINVAL;
}

void raft_transfer(struct raft *raft, const struct raft_event *event)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->transfer_to != 0) {
        /* A transfer is already in progress. Repeating the request does not extend its deadline. */
        return;
    }
    /* raft_transfer_check found a successor, but the clock has advanced since then, so that server
     * may no longer qualify. */
    const struct raft_peer *peer = raft_transfer_choose(raft, event);
    if (peer == NULL) {
        return;
    }
    raft->transfer_to = peer->id;
    raft->transfer_due_ms = raft->now_ms + raft->options.election_ms;
    raft->transfer_send_ms = raft->now_ms;
}

void raft_transfer_timer(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->transfer_to != 0 && raft->now_ms >= raft->transfer_due_ms) {
        raft->transfer_to = 0;
    }
}

void raft_transfer_removed(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->commit_index < raft->configuration.index ||
        raft_configuration_is_voter(&raft->configuration, raft->options.id)) {
        return;
    }
    /* This step's messages tell the followers that this leader's removal is committed (4.2.2). Ask
     * a follower to take over now, so that the cluster need not wait for an election timeout. */
    const struct raft_peer *peer = raft_transfer_best(raft, NULL);
    if (peer != NULL && peer->match_index == raft->log.last_index) {
        raft_message_add(raft, RAFT_TIMEOUT_NOW, peer->id)->round = raft_round_now(raft);
    }
    raft_become_follower(raft, raft->term, 0);
}

void raft_transfer_flush(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->transfer_to == 0 || raft->now_ms < raft->transfer_send_ms) {
        return;
    }
    const struct raft_peer *peer = raft_peer_find(raft, raft->transfer_to);
    assert(peer != NULL); /* The configuration cannot change during a transfer. */
    if (peer->match_index < raft->log.last_index) {
        return;
    }
    /* Resend TIMEOUT_NOW with every heartbeat. The message may be lost, and the receiver ignores it
     * if a newer message from the leader arrives first. */
    raft_message_add(raft, RAFT_TIMEOUT_NOW, peer->id)->round = raft_round_now(raft);
    raft->transfer_send_ms = raft->now_ms + raft->options.heartbeat_ms;
    raft->lease_given_up = true;
}
