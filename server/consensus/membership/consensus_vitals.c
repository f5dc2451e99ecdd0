/* Describes the health of each server, from this server's own state and from the reports of the
 * others. */

#include "server/consensus/membership/consensus_vitals.h"

#include "server/base/duration.h"
#include "server/base/version.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_space.h"

bool consensus_conflict_rejects(const struct consensus *consensus)
{
    const struct raft_rival rival = raft_rival(consensus->raft);

    /* Once a later term has begun, the rejected leader is no longer a leader. */
    return rival.leader != 0 && rival.term >= consensus->term &&
           duration_since_ms(rival.rejected_ms, consensus_now_ms(consensus)) < CONSENSUS_OUTAGE_MS;
}

struct consensus_condition consensus_own_condition(const struct consensus *consensus)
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
            out[i].condition = consensus_own_condition(consensus);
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
