/* Exchanges status that gossip does not carry: whether a server is still catching up, whether it
 * has a leader, and which server it chose to bootstrap a new cluster. Each server sends its status
 * to all connected peers when the status changes. It also repeats the status regularly, because
 * messages can be lost.
 *
 * A server must never be part of two different first configurations. It therefore withdraws its
 * choice for REPLICA_CHOICE_MS before it makes a new one, and the chosen server relies only on
 * statuses received within the last REPLICA_PEER_STATUS_MS. */

#include "server/replica/membership/replica_peer_status.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_internal.h"
#include "server/replica/storage/replica_space.h"

static_assert(2 * REPLICA_PEER_STATUS_MS <= REPLICA_CHOICE_MS,
              "nobody counts on a choice any more when the next one is made");

/* --- this server --- */

static struct replica_condition peer_status_condition(const struct replica *replica)
{
    return (struct replica_condition){.version = PROCONSUL_VERSION,
                                      .applied_index = replica->apply.index,
                                      .sync_us = atomic_load(&replica->disk.sync_us),
                                      .state_bytes = replica->space.usage.used_bytes,
                                      .disk_free_bytes = replica->space.volume.free_bytes,
                                      .short_of_space =
                                          replica->space.low || replica->space.state_large,
                                      .disk_stalled = replica->disk.stalled};
}

struct message_state_report replica_state_report(const struct replica *replica)
{
    struct message_state_report report = replica->compare.own;

    report.wanted_index = replica->compare.differs ? replica->apply.index : 0;
    report.limit_bytes = replica_space_own_limit(replica);
    report.mismatch = replica_now_ms(replica) < replica->compare.alarm_until_ms;
    report.damage = replica_now_ms(replica) < replica->snapshots.alarm_until_ms ||
                    replica_now_ms(replica) < replica->rejoin.alarm_until_ms;
    report.unusable = replica->rejoin.active;
    return report;
}

void replica_send_scratch(struct replica *replica, raft_id to, uint8_t type)
{
    if (replica->scratch.failed) {
        return; /* Out of memory. The status is sent again soon. */
    }
    if (to == 0) {
        peers_send_all(replica->peers, type, buffer_slice(&replica->scratch));
    } else {
        (void)peers_send(replica->peers, to, type, buffer_slice(&replica->scratch));
    }
}

/* Reports to the leader which voters this server cannot reach, if their number has changed or
 * `repeat` is set. The leader sees only its own links, but its successor needs the others. */
static void peer_status_send_unreached(struct replica *replica, bool repeat)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    struct message_unreached unreached = {0};

    if (replica->leader == 0 || replica->leader == replica->id) {
        return;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;

        if (configuration->servers[i].voter && id != replica->id &&
            !(peers_reaches(replica->peers, id) &&
              replica_peer_status_is_recent(replica, replica_peer_status_of(replica, id)))) {
            unreached.ids[unreached.count++] = id;
        }
    }
    if (repeat || unreached.count != replica->peer_statuses.unreached_count) {
        replica->peer_statuses.unreached_count = unreached.count;
        buffer_clear(&replica->scratch);
        message_put_unreached(&replica->scratch, &unreached);
        replica_send_scratch(replica, replica->leader, MESSAGE_UNREACHED);
    }
}

/* Sends this server's status and health data to server `to`, or to all connected servers if `to` is
 * 0. */
static void peer_status_send(struct replica *replica, raft_id to,
                             const struct message_peer_status *status)
{
    const struct replica_condition condition = peer_status_condition(replica);
    const struct message_state_report state = replica_state_report(replica);

    buffer_clear(&replica->scratch);
    message_put_peer_status(&replica->scratch, status);
    replica_send_scratch(replica, to, MESSAGE_PEER_STATUS);
    buffer_clear(&replica->scratch);
    message_put_vitals(&replica->scratch, &condition);
    replica_send_scratch(replica, to, MESSAGE_VITALS);
    buffer_clear(&replica->scratch);
    message_put_state_report(&replica->scratch, &state);
    replica_send_scratch(replica, to, MESSAGE_STATE_REPORT);
    replica_primary_announce(replica);
    replica_acl_announce(replica, to);
    replica_feature_level_announce(replica, to);
}

static struct message_peer_status peer_status_now(const struct replica *replica)
{
    return (struct message_peer_status){.catching_up = replica->catch_up.active,
                                        .led = replica->leader != 0,
                                        .choice = replica->peer_statuses.choice};
}

void replica_peer_status_announce_to(struct replica *replica, raft_id id)
{
    const struct message_peer_status now = peer_status_now(replica);

    peer_status_send(replica, id, &now);
}

void replica_peer_status_announce(struct replica *replica, uint64_t now_ms)
{
    const struct message_peer_status now = peer_status_now(replica);
    const struct message_peer_status *last = &replica->peer_statuses.announced;
    const uint64_t interval_ms =
        REPLICA_PEER_STATUS_ANNOUNCE_MS * (now.led && !now.catching_up ? 2 : 1);
    const bool due = now.catching_up != last->catching_up || now.led != last->led ||
                     now.choice != last->choice ||
                     duration_since_ms(replica->peer_statuses.announced_ms, now_ms) >= interval_ms;

    peer_status_send_unreached(replica, due);
    if (due) {
        replica->peer_statuses.announced = now;
        replica->peer_statuses.announced_ms = now_ms;
        peer_status_send(replica, 0, &now);
        replica_space_broadcast(replica);
    }
}

void replica_choose(struct replica *replica, raft_id id)
{
    const uint64_t now_ms = replica_now_ms(replica);

    if (replica->peer_statuses.choice == id || now_ms < replica->peer_statuses.choose_from_ms) {
        return;
    }
    if (replica->peer_statuses.choice == 0) {
        replica->peer_statuses.choice = id;
    } else {
        replica->peer_statuses.choice = 0;
        replica->peer_statuses.choose_from_ms = now_ms + REPLICA_CHOICE_MS;
    }
    replica_peer_status_announce(replica, now_ms);
}

/* --- other servers --- */

const struct replica_peer_status *replica_peer_status_of(const struct replica *replica, raft_id id)
{
    for (size_t i = 0; i < replica->peer_statuses.count; i++) {
        if (replica->peer_statuses.list[i].id == id) {
            return &replica->peer_statuses.list[i];
        }
    }
    return NULL;
}

bool replica_peer_status_is_recent(const struct replica *replica,
                                   const struct replica_peer_status *peer_status)
{
    return peer_status != NULL &&
           replica_now_ms(replica) - peer_status->heard_ms <= REPLICA_PEER_STATUS_MS;
}

/* Returns the slot of server `id`, creating it if necessary. If all slots are in use, the server
 * that has been silent for longest loses its slot. */
static struct replica_peer_status *peer_status_slot(struct replica *replica, raft_id id)
{
    struct replica_peer_status *slot = &replica->peer_statuses.list[0];

    assert(replica->peer_statuses.count <= PEERS_MAX);
    for (size_t i = 0; i < replica->peer_statuses.count; i++) {
        if (replica->peer_statuses.list[i].id == id) {
            return &replica->peer_statuses.list[i];
        }
        if (replica->peer_statuses.list[i].heard_ms < slot->heard_ms) {
            slot = &replica->peer_statuses.list[i];
        }
    }
    if (replica->peer_statuses.count < PEERS_MAX) {
        slot = &replica->peer_statuses.list[replica->peer_statuses.count++];
    }
    *slot = (struct replica_peer_status){.id = id};
    return slot;
}

void replica_on_peer_status(struct replica *replica, raft_id from, struct slice payload)
{
    struct message_peer_status message;

    if (!message_get_peer_status(payload, &message)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed peer status message");
        return;
    }
    if (replica_peer_status_of(replica, from) == NULL) {
        /* This is the first status from this peer. The peer may only just have learned about us and
         * have dropped the status that we sent earlier, so send ours again. */
        replica_peer_status_announce_to(replica, from);
    }
    struct replica_peer_status *peer_status = peer_status_slot(replica, from);
    peer_status->heard_ms = replica_now_ms(replica);
    if (peer_status->status.led != message.led) {
        peer_status->led_changed_ms = peer_status->heard_ms;
    }
    const bool chose = peer_status->status.choice != message.choice;

    peer_status->status = message;
    if (chose) {
        replica_bootstrap_consider(replica);
    }
}

void replica_on_vitals(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) == NULL) {
        return;
    }
    struct replica_peer_status *peer_status = peer_status_slot(replica, from);

    peer_status->has_vitals = message_get_vitals(payload, &peer_status->condition);
}

void replica_on_state_report(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) != NULL &&
        !message_get_state_report(payload, &peer_status_slot(replica, from)->state)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed report about a server's state");
    }
}

void replica_on_unreached(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) != NULL &&
        !message_get_unreached(payload, &peer_status_slot(replica, from)->unreached)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed list of unreachable servers");
    }
}

bool replica_peer_reaches(const struct replica *replica, raft_id from, raft_id to)
{
    const struct replica_peer_status *peer_status = replica_peer_status_of(replica, from);

    for (size_t i = 0; peer_status != NULL && i < peer_status->unreached.count; i++) {
        if (peer_status->unreached.ids[i] == to) {
            return false;
        }
    }
    return true;
}

void replica_on_feature_level(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) != NULL) {
        peer_status_slot(replica, from)->accepted_level =
            replica_feature_level_receive(replica, payload);
    }
}

void replica_on_acl(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) != NULL) {
        replica_acl_hear(replica, peer_status_slot(replica, from), payload);
    }
}

void replica_on_primary(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_peer_status_of(replica, from) != NULL && payload.size == 1) {
        struct replica_peer_status *peer_status = peer_status_slot(replica, from);

        peer_status->knows_primary = true;
        peer_status->wants_primary = payload.data[0] != 0;
    }
}

bool replica_vitals_forget(struct replica *replica, raft_id id)
{
    const struct replica_peer_status *peer_status = replica_peer_status_of(replica, id);
    const bool had = peer_status != NULL && peer_status->has_vitals;

    if (had) {
        peer_status_slot(replica, id)->has_vitals = false;
        peer_status_slot(replica, id)->knows_primary = false;
        peer_status_slot(replica, id)->accepted_level = 0;
        peer_status_slot(replica, id)->unreached.count = 0;
        peer_status_slot(replica, id)->state = (struct message_state_report){0};
    }
    return had;
}

static bool peer_is_cut_off(const struct replica *replica, raft_id id,
                            const struct replica_peer_status *peer_status)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    if (replica->role != RAFT_LEADER) {
        return replica->leader != 0 && replica_peer_status_is_recent(replica, peer_status) &&
               !peer_status->status.led;
    }
    /* The followers need some time to report that they have lost the peer too. */
    if (replica_now_ms(replica) - peer_status->heard_ms < 2 * REPLICA_PEER_STATUS_MS) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id other = configuration->servers[i].id;
        const struct replica_peer_status *witness = replica_peer_status_of(replica, other);

        if (replica_peer_status_is_recent(replica, witness) && witness->has_vitals &&
            replica_peer_reaches(replica, other, id)) {
            return true;
        }
    }
    return false;
}

size_t replica_vitals(const struct replica *replica, struct replica_vitals *out, size_t out_max)
{
    struct replica_peer peers[RAFT_SERVERS_MAX];
    const size_t count =
        replica_peers(replica, peers, out_max < RAFT_SERVERS_MAX ? out_max : RAFT_SERVERS_MAX);

    for (size_t i = 0; i < count; i++) {
        struct uuid id;

        /* Cannot fail, because uuid_format produced the text. */
        (void)uuid_parse(slice_from_text(peers[i].id), &id);
        const struct replica_peer_status *peer_status =
            replica_peer_status_of(replica, peers_id(&id));
        struct message_state_report state = {0};

        out[i] = (struct replica_vitals){.peer = peers[i]};
        if (peers_id(&id) == replica->id) {
            out[i].heard = true;
            out[i].catching_up = replica->catch_up.active;
            out[i].condition = peer_status_condition(replica);
            state = replica_state_report(replica);
        } else if (peer_status != NULL) {
            out[i].heard = peers[i].connected &&
                           replica_now_ms(replica) - peer_status->heard_ms < REPLICA_OUTAGE_MS;
            out[i].condition = peer_status->condition;
            state = peer_status->state;
            out[i].catching_up = peer_status->status.catching_up;
            out[i].cut_off = peers[i].voter && peer_is_cut_off(replica, peers_id(&id), peer_status);
        }
        out[i].mismatch = state.mismatch;
        out[i].damage = state.damage;
        out[i].unusable = state.unusable;
    }
    return count;
}
