/* Receives the statuses that consensus_announce.c sends, and passes on what other parts must act
 * on. */

#include "server/consensus/membership/consensus_peer_status.h"

#include <assert.h>

#include "server/base/log.h"
#include "server/consensus/consensus_acl.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_conflict.h"

void consensus_set_certificate_alarm(struct consensus *consensus, enum certificate_alarm alarm)
{
    consensus->peer_statuses.certificate_alarm = alarm;
}

/* Returns the slot of server `id`, creating it if necessary. If all slots are in use, the server
 * that has been silent for longest loses its slot. */
static struct consensus_peer_status *peer_status_slot(struct consensus *consensus, raft_id id)
{
    struct consensus_peer_status *slot = &consensus->peer_statuses.list[0];

    assert(consensus->peer_statuses.count <= PEERS_MAX);
    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        if (consensus->peer_statuses.list[i].id == id) {
            return &consensus->peer_statuses.list[i];
        }
        if (consensus->peer_statuses.list[i].heard_ms < slot->heard_ms) {
            slot = &consensus->peer_statuses.list[i];
        }
    }
    if (consensus->peer_statuses.count < PEERS_MAX) {
        slot = &consensus->peer_statuses.list[consensus->peer_statuses.count++];
    }
    *slot = (struct consensus_peer_status){.id = id};
    return slot;
}

void consensus_on_peer_status(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_peer_status message;

    if (!message_get_peer_status(payload, &message)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed peer status message");
        return;
    }
    if (consensus_peer_status_of(consensus, from) == NULL) {
        /* This is the first status from this peer. The peer may only just have learned about us and
         * have dropped the status that we sent earlier, so send ours again. */
        consensus_peer_status_announce_to(consensus, from);
    }
    struct consensus_peer_status *peer_status = peer_status_slot(consensus, from);
    peer_status->heard_ms = consensus_now_ms(consensus);
    peer_status->heard_running_ms = consensus->loop.running_ms;
    if (peer_status->status.led != message.led) {
        peer_status->led_changed_ms = peer_status->heard_ms;
    }
    const bool chose = peer_status->status.choice != message.choice;

    peer_status->status = message;
    if (chose) {
        consensus_bootstrap_consider(consensus);
    }
}

void consensus_on_vitals(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) == NULL) {
        return;
    }
    struct consensus_peer_status *peer_status = peer_status_slot(consensus, from);

    peer_status->has_vitals = message_get_vitals(payload, &peer_status->condition);
}

void consensus_on_state_report(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) == NULL) {
        return;
    }
    struct message_state_report *report = &peer_status_slot(consensus, from)->state;
    struct raft_position position = {0};

    if (!message_get_state_report(payload, report)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed report about a server's state");
        return;
    }
    /* A server without a cluster ID has links to the servers of any cluster. */
    if (!uuid_is_zero(&report->cluster_id) &&
        uuid_equal(&report->cluster_id, &consensus->cluster.id)) {
        position = report->position;
    }
    consensus_conflict_hear(consensus, from, &position);
}

void consensus_on_unreached(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) != NULL &&
        !message_get_unreached(payload, &peer_status_slot(consensus, from)->unreached)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed list of unreachable servers");
    }
}

void consensus_on_feature_level(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) != NULL) {
        peer_status_slot(consensus, from)->accepted_level =
            consensus_feature_level_receive(consensus, payload);
    }
}

void consensus_on_acl(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) != NULL) {
        consensus_acl_hear(consensus, peer_status_slot(consensus, from), payload);
    }
}

void consensus_on_primary(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) != NULL && payload.size >= 1) {
        struct consensus_peer_status *peer_status = peer_status_slot(consensus, from);

        peer_status->knows_primary = true;
        peer_status->wants_primary = payload.data[0] != 0;
        peer_status->announces_early = payload.size >= 2;
        if (peer_status->announces_early) {
            peer_status->knows_early = true;
            peer_status->allows_early = payload.data[1] != 0;
        }
    }
}

void consensus_on_early_setting(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (consensus_peer_status_of(consensus, from) != NULL && payload.size > sizeof(uint64_t)) {
        struct consensus_peer_status *peer_status = peer_status_slot(consensus, from);

        peer_status->knows_early = true;
        peer_status->allows_early = payload.data[sizeof(uint64_t)] != 0;
    }
}

bool consensus_vitals_forget(struct consensus *consensus, raft_id id)
{
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);
    const bool had = peer_status != NULL && peer_status->has_vitals;

    if (had) {
        peer_status_slot(consensus, id)->has_vitals = false;
        peer_status_slot(consensus, id)->knows_primary = false;
        peer_status_slot(consensus, id)->knows_early = false;
        peer_status_slot(consensus, id)->accepted_level = 0;
        peer_status_slot(consensus, id)->unreached.count = 0;
        peer_status_slot(consensus, id)->state = (struct message_state_report){0};
    }
    return had;
}
