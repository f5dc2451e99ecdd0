/* Looks up the statuses that consensus_peer_status.c has received. */

#include "server/consensus/membership/consensus_peer_lookup.h"

#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_pauses.h"

const struct consensus_peer_status *consensus_peer_status_of(const struct consensus *consensus,
                                                             raft_id id)
{
    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        if (consensus->peer_statuses.list[i].id == id) {
            return &consensus->peer_statuses.list[i];
        }
    }
    return NULL;
}

static struct message_peer_status peer_status_now(const struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    return (struct message_peer_status){
        .catching_up = consensus->catch_up.active,
        .led = consensus->leader != 0,
        .choice = consensus->peer_statuses.choice,
        .intended_voters = consensus->options.intended_voters,
        .terminating = consensus->operators.terminating,
        .paused_ms = consensus_pauses_total_ms(&consensus->loop.pauses, now_ms),
        .relieves =
            !consensus->operators.terminating && now_ms >= consensus->hand_over.rest_until_ms};
}

struct message_peer_status consensus_last_status(const struct consensus *consensus, raft_id id)
{
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);

    if (id == consensus->id) {
        return peer_status_now(consensus);
    }
    if (peer_status == NULL) {
        return (struct message_peer_status){0};
    }
    return peer_status->status;
}

bool consensus_peer_status_is_recent(const struct consensus *consensus,
                                     const struct consensus_peer_status *peer_status)
{
    return peer_status != NULL &&
           consensus_now_ms(consensus) - peer_status->heard_ms <= CONSENSUS_PEER_STATUS_MS;
}

bool consensus_peer_reaches(const struct consensus *consensus, raft_id from, raft_id to)
{
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, from);

    for (size_t i = 0; peer_status != NULL && i < peer_status->unreached.count; i++) {
        if (peer_status->unreached.ids[i] == to) {
            return false;
        }
    }
    return true;
}
