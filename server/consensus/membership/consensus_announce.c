/* Sends this server's status to the other servers: whether it is still catching up, whether it has
 * a leader, and which server it chose to bootstrap a new cluster. Gossip does not carry that. The
 * status goes to all connected peers when it changes. It is also repeated regularly, because
 * messages can be lost.
 *
 * A server must never be part of two different first configurations. It therefore withdraws its
 * choice for CONSENSUS_CHOICE_MS before it makes a new one, and the chosen server relies only on
 * statuses received within the last CONSENSUS_PEER_STATUS_MS. */

#include "server/consensus/membership/consensus_announce.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_vitals.h"
#include "server/consensus/storage/consensus_space.h"

static_assert(2 * CONSENSUS_PEER_STATUS_MS <= CONSENSUS_CHOICE_MS,
              "nobody counts on a choice any more when the next one is made");

void consensus_primary_announce(struct consensus *consensus)
{
    const char settings[] = {consensus->options.primary_follows_lock ? 1 : 0,
                             consensus->options.allow_early_failover ? 1 : 0};

    /* Only the leader needs the settings. A lost frame is sent again with the next peer status. */
    if (consensus->leader != 0 && consensus->leader != consensus->id) {
        (void)peers_send(consensus->peers, consensus->leader, MESSAGE_PRIMARY,
                         slice_from(settings, sizeof(settings)));
    }
}

void consensus_acl_announce(struct consensus *consensus, raft_id to)
{
    const uint8_t message[] = {consensus->options.acl_restrictions, consensus->acl.cluster};

    const struct slice payload = slice_from((const char *)message, sizeof(message));

    /* A lost frame is sent again with the next peer status. */
    if (to == 0) {
        peers_send_all(consensus->peers, MESSAGE_ACL, payload);
    } else {
        (void)peers_send(consensus->peers, to, MESSAGE_ACL, payload);
    }
}

/* Reports to the leader which voters this server cannot reach, if their number has changed or
 * `repeat` is set. The leader sees only its own links, but its successor needs the others. */
static void peer_status_send_unreached(struct consensus *consensus, bool repeat)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct message_unreached unreached = {0};

    if (consensus->leader == 0 || consensus->leader == consensus->id) {
        return;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;

        if (configuration->servers[i].voter && id != consensus->id &&
            !(peers_reaches(consensus->peers, id) &&
              consensus_peer_status_is_recent(consensus,
                                              consensus_peer_status_of(consensus, id)))) {
            unreached.ids[unreached.count++] = id;
        }
    }
    if (repeat || unreached.count != consensus->peer_statuses.unreached_count) {
        consensus->peer_statuses.unreached_count = unreached.count;
        buffer_clear(&consensus->scratch);
        message_put_unreached(&consensus->scratch, &unreached);
        consensus_send_scratch(consensus, consensus->leader, MESSAGE_UNREACHED);
    }
}

/* Sends this server's status and health data to server `to`, or to all connected servers if `to` is
 * 0. */
static void peer_status_send(struct consensus *consensus, raft_id to,
                             const struct message_peer_status *status)
{
    const struct consensus_condition condition = consensus_own_condition(consensus);
    const struct message_state_report state = consensus_state_report(consensus);

    buffer_clear(&consensus->scratch);
    message_put_peer_status(&consensus->scratch, status);
    consensus_send_scratch(consensus, to, MESSAGE_PEER_STATUS);
    buffer_clear(&consensus->scratch);
    message_put_vitals(&consensus->scratch, &condition);
    consensus_send_scratch(consensus, to, MESSAGE_VITALS);
    buffer_clear(&consensus->scratch);
    message_put_state_report(&consensus->scratch, &state);
    consensus_send_scratch(consensus, to, MESSAGE_STATE_REPORT);
    consensus_primary_announce(consensus);
    consensus_acl_announce(consensus, to);
    consensus_feature_level_announce(consensus, to);
    consensus_clock_announce(consensus, to);
}

void consensus_peer_status_announce_to(struct consensus *consensus, raft_id id)
{
    const struct message_peer_status now = consensus_last_status(consensus, consensus->id);

    peer_status_send(consensus, id, &now);
}

void consensus_peer_status_announce(struct consensus *consensus, uint64_t now_ms)
{
    const struct message_peer_status now = consensus_last_status(consensus, consensus->id);
    const struct message_peer_status *last = &consensus->peer_statuses.announced;
    const uint64_t interval_ms =
        CONSENSUS_PEER_STATUS_ANNOUNCE_MS * (now.led && !now.catching_up ? 2 : 1);
    const bool due =
        now.catching_up != last->catching_up || now.led != last->led ||
        now.choice != last->choice || now.paused_ms > last->paused_ms ||
        duration_since_ms(consensus->peer_statuses.announced_ms, now_ms) >= interval_ms;

    peer_status_send_unreached(consensus, due);
    if (due) {
        consensus->peer_statuses.announced = now;
        consensus->peer_statuses.announced_ms = now_ms;
        peer_status_send(consensus, 0, &now);
        consensus_space_broadcast(consensus);
    }
}

void consensus_choose(struct consensus *consensus, raft_id id)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (consensus->peer_statuses.choice == id || now_ms < consensus->peer_statuses.choose_from_ms) {
        return;
    }
    if (consensus->peer_statuses.choice == 0) {
        consensus->peer_statuses.choice = id;
    } else {
        consensus->peer_statuses.choice = 0;
        consensus->peer_statuses.choose_from_ms = now_ms + CONSENSUS_CHOICE_MS;
    }
    consensus_peer_status_announce(consensus, now_ms);
}
