/* Exchanges status that gossip does not carry: whether a server is still catching up, whether it
 * has a leader, and which server it chose to bootstrap a new cluster. Each server sends its status
 * to all connected peers when the status changes. It also repeats the status regularly, because
 * messages can be lost.
 *
 * A server must never be part of two different first configurations. It therefore withdraws its
 * choice for CONSENSUS_CHOICE_MS before it makes a new one, and the chosen server relies only on
 * statuses received within the last CONSENSUS_PEER_STATUS_MS. */

#include "server/consensus/membership/consensus_peer_status.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/consensus/consensus_acl.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_pauses.h"
#include "server/consensus/primary/consensus_primary.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_space.h"

static_assert(2 * CONSENSUS_PEER_STATUS_MS <= CONSENSUS_CHOICE_MS,
              "nobody counts on a choice any more when the next one is made");

/* --- this server --- */

static struct consensus_condition peer_status_condition(const struct consensus *consensus)
{
    return (struct consensus_condition){.version = PROCONSUL_VERSION,
                                        .applied_index = consensus->apply.index,
                                        .sync_us = consensus->disk.sync_us,
                                        .state_bytes = consensus->space.usage.used_bytes,
                                        .disk_free_bytes = consensus->space.volume.free_bytes,
                                        .short_of_space =
                                            consensus->space.low || consensus->space.state_large,
                                        .disk_stalled = consensus->disk.sync_stalled};
}

void consensus_set_certificate_alarm(struct consensus *consensus, enum certificate_alarm alarm)
{
    consensus->peer_statuses.certificate_alarm = alarm;
}

struct message_state_report consensus_state_report(const struct consensus *consensus)
{
    struct message_state_report report = consensus->compare.own;

    report.wanted_index = consensus->compare.differs ? consensus->apply.index : 0;
    report.limit_bytes = consensus_space_own_limit(consensus);
    report.mismatch = consensus_now_ms(consensus) < consensus->compare.alarm_until_ms;
    report.damage = consensus_now_ms(consensus) < consensus->snapshots.alarm_until_ms ||
                    consensus_now_ms(consensus) < consensus->rejoin.alarm_until_ms;
    report.unusable = consensus->rejoin.active;
    report.conflict = consensus_conflict_rejects(consensus);
    report.lost_writes = consensus_now_ms(consensus) < consensus->conflict.alarm_until_ms;
    report.certificate_alarm = consensus->peer_statuses.certificate_alarm;
    report.cluster_id = consensus->cluster.id;
    report.position = raft_position(consensus->raft);
    return report;
}

void consensus_send_scratch(struct consensus *consensus, raft_id to, uint8_t type)
{
    if (consensus->scratch.failed) {
        return; /* Out of memory. The status is sent again soon. */
    }
    if (to == 0) {
        peers_send_all(consensus->peers, type, buffer_slice(&consensus->scratch));
    } else {
        (void)peers_send(consensus->peers, to, type, buffer_slice(&consensus->scratch));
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
    const struct consensus_condition condition = peer_status_condition(consensus);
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

void consensus_peer_status_announce_to(struct consensus *consensus, raft_id id)
{
    const struct message_peer_status now = peer_status_now(consensus);

    peer_status_send(consensus, id, &now);
}

void consensus_peer_status_announce(struct consensus *consensus, uint64_t now_ms)
{
    const struct message_peer_status now = peer_status_now(consensus);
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

/* --- other servers --- */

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
    }
}

bool consensus_vitals_forget(struct consensus *consensus, raft_id id)
{
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);
    const bool had = peer_status != NULL && peer_status->has_vitals;

    if (had) {
        peer_status_slot(consensus, id)->has_vitals = false;
        peer_status_slot(consensus, id)->knows_primary = false;
        peer_status_slot(consensus, id)->accepted_level = 0;
        peer_status_slot(consensus, id)->unreached.count = 0;
        peer_status_slot(consensus, id)->state = (struct message_state_report){0};
    }
    return had;
}

/* Returns true just after an election, when a healthy peer may not have responded to the leader or
 * reported it yet. */
static bool leader_is_new(const struct consensus *consensus)
{
    return duration_since_ms(consensus->writes.leader_changed_ms, consensus_now_ms(consensus)) <
           CONSENSUS_PEER_STATUS_ANNOUNCE_MS;
}

/* Returns for how long the peer has been silent. A stall of this server does not count, because a
 * status may be waiting in the socket. Only diagnostics may use this. */
static uint64_t peer_silent_ms(const struct consensus *consensus,
                               const struct consensus_peer_status *peer_status)
{
    return consensus->loop.running_ms - peer_status->heard_running_ms;
}

static bool peer_is_cut_off(const struct consensus *consensus, raft_id id,
                            const struct consensus_peer_status *peer_status)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    if (consensus->role != RAFT_LEADER) {
        return consensus->leader != 0 && !leader_is_new(consensus) &&
               consensus_peer_status_is_recent(consensus, peer_status) && !peer_status->status.led;
    }
    /* The followers need some time to report that they have lost the peer too. */
    if (peer_silent_ms(consensus, peer_status) < 2 * CONSENSUS_PEER_STATUS_MS) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id other = configuration->servers[i].id;
        const struct consensus_peer_status *witness = consensus_peer_status_of(consensus, other);

        if (consensus_peer_status_is_recent(consensus, witness) && witness->has_vitals &&
            consensus_peer_reaches(consensus, other, id)) {
            return true;
        }
    }
    return false;
}

/* Returns true just after a pause of this process, when responses may still be unread. */
static bool has_just_resumed(const struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    return duration_since_ms(consensus->loop.seen_ms, now_ms) > CONSENSUS_PAUSE_MS ||
           duration_since_ms(consensus->loop.resumed_ms, now_ms) < CONSENSUS_PAUSE_MS;
}

static bool peer_is_unresponsive(const struct consensus *consensus, raft_id id)
{
    struct raft_progress progress;

    return consensus->role == RAFT_LEADER && !leader_is_new(consensus) &&
           !has_just_resumed(consensus) &&
           raft_progress(consensus->raft, id, consensus_now_ms(consensus), &progress) &&
           progress.last_contact_ms >= CONSENSUS_OUTAGE_MS;
}

size_t consensus_vitals(const struct consensus *consensus, struct consensus_vitals *out,
                        size_t out_max)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count =
        consensus_peers(consensus, peers, out_max < RAFT_SERVERS_MAX ? out_max : RAFT_SERVERS_MAX);
    /* With a leader, a status is sent only every two seconds. If this server is busy, it may then
     * read the next one after more than CONSENSUS_OUTAGE_MS. */
    const uint64_t silence_ms =
        consensus->leader != 0 ? CONSENSUS_PEER_STATUS_MS : CONSENSUS_OUTAGE_MS;

    for (size_t i = 0; i < count; i++) {
        struct uuid id;

        /* Cannot fail, because uuid_format produced the text. */
        (void)uuid_parse(slice_from_text(peers[i].id), &id);
        const struct consensus_peer_status *peer_status =
            consensus_peer_status_of(consensus, peers_id(&id));
        struct message_state_report state = {0};

        out[i] = (struct consensus_vitals){.peer = peers[i]};
        if (peers_id(&id) == consensus->id) {
            out[i].heard = true;
            out[i].catching_up = consensus->catch_up.active;
            out[i].condition = peer_status_condition(consensus);
            state = consensus_state_report(consensus);
        } else if (peer_status != NULL) {
            out[i].heard =
                peers[i].connected && peer_silent_ms(consensus, peer_status) < silence_ms;
            out[i].has_leader = peer_status->status.led;
            out[i].condition = peer_status->condition;
            state = peer_status->state;
            out[i].catching_up = peer_status->status.catching_up;
            out[i].cut_off =
                peers[i].voter && peer_is_cut_off(consensus, peers_id(&id), peer_status);
        }
        out[i].mismatch = state.mismatch;
        out[i].damage = state.damage;
        out[i].unusable = state.unusable;
        out[i].conflict = state.conflict;
        out[i].lost_writes = state.lost_writes;
        out[i].certificate_alarm = state.certificate_alarm;
        out[i].unresponsive = peer_is_unresponsive(consensus, peers_id(&id));
    }
    return count;
}

bool consensus_majority_reports_leader(const struct consensus *consensus)
{
    struct consensus_vitals servers[RAFT_SERVERS_MAX];
    const size_t count = consensus_vitals(consensus, servers, RAFT_SERVERS_MAX);
    size_t voters = 0, reports = 0;

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        voters += server->peer.voter;
        reports += server->peer.voter && server->heard && server->has_leader;
    }
    return reports > voters / 2;
}
