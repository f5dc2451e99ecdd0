/* Passes each message from another server, and each change of a link, to the code that handles it.
 */

#include "server/consensus/consensus_receive.h"

#include "server/base/log.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_append.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_deadlines.h"
#include "server/consensus/consensus_early.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_metrics.h"
#include "server/consensus/consensus_pace.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_failure_report.h"
#include "server/consensus/membership/consensus_fitness.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_operator.h"
#include "server/consensus/membership/consensus_peer_status.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_rejoin.h"
#include "server/consensus/storage/consensus_snapshot_fetch.h"
#include "server/consensus/storage/consensus_snapshot_send.h"
#include "server/consensus/storage/consensus_space.h"

static void consensus_on_raft(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct raft_message message;
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .now_ms = consensus_clock_ms(consensus)};

    if (!message_get_raft(payload, &message, consensus->entries) || message.from != from ||
        message.to != consensus->id) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed Raft message");
        return;
    }
    if (consensus->rejoin.active) {
        return;
    }
    consensus_catch_up_allow_first_vote(consensus, &message);
    if (message.type == RAFT_TIMEOUT_NOW && !consensus->catch_up.active) {
        consensus_journal_handed_over(consensus);
    } else if (message.type == RAFT_APPEND_RESPONSE) {
        consensus_pace_on_response(consensus, &message);
    }
    event.message = &message;
    event.entries = consensus->entries;
    event.entry_count = message.entry_count;
    const uint64_t start_ns = uv_hrtime();
    const raft_term term_before = consensus->term;
    const int rc = consensus_step(consensus, &event);

    if (message.type == RAFT_TIMEOUT_NOW && message.term == term_before &&
        consensus->term == term_before + 1) {
        consensus_succession_accepted(consensus, from);
    }
    consensus_metrics_message(consensus, &message, start_ns);
    if (rc == RAFT_EINVAL) {
        consensus_conflict_rejected(consensus, &event);
    } else if (rc == RAFT_OK) {
        consensus_fitness_heard(consensus, &message);
    }
    consensus_catch_up_record(consensus, &message, rc == RAFT_EINVAL);
    if (raft_last_index(consensus->raft) > 0) {
        membership_bootstrapped(consensus->membership);
    }
}

/* All messages that servers exchange, indexed by the frame's type. A type without a row belongs to
 * another version, and is ignored. */
static const struct {
    void (*handle)(struct consensus *consensus, raft_id from, struct slice payload);
    enum peers_repetition repetition;
} consensus_messages[UINT8_MAX + 1] = {
    [MESSAGE_RAFT] = {consensus_on_raft, PEERS_ONCE},
    [MESSAGE_PROPOSE] = {consensus_on_propose, PEERS_ONCE},
    [MESSAGE_PROPOSED] = {consensus_on_proposed, PEERS_ONCE},
    [MESSAGE_READ] = {consensus_on_read, PEERS_ONCE},
    [MESSAGE_READ_AT] = {consensus_on_read_at, PEERS_ONCE},
    [MESSAGE_RENEW] = {consensus_on_renew, PEERS_ONCE},
    [MESSAGE_RENEWED] = {consensus_on_renewed, PEERS_ONCE},
    [MESSAGE_SNAPSHOT_GET] = {consensus_on_snapshot_get, PEERS_ONCE},
    [MESSAGE_SNAPSHOT_CHUNK] = {consensus_on_snapshot_chunk, PEERS_ONCE},
    [MESSAGE_OPERATE] = {consensus_on_operate, PEERS_ONCE},
    [MESSAGE_OPERATED] = {consensus_on_operated, PEERS_ONCE},
    [MESSAGE_SPACE] = {consensus_on_space, PEERS_ROUTINE},
    [MESSAGE_PEER_STATUS] = {consensus_on_peer_status, PEERS_ROUTINE},
    [MESSAGE_FAILURE_REPORT] = {consensus_on_failure_report, PEERS_REPEATED},
    [MESSAGE_VITALS] = {consensus_on_vitals, PEERS_ROUTINE},
    [MESSAGE_PRIMARY] = {consensus_on_primary, PEERS_ROUTINE},
    [MESSAGE_FITNESS] = {consensus_on_fitness, PEERS_REPEATED},
    [MESSAGE_ACL] = {consensus_on_acl, PEERS_ROUTINE},
    [MESSAGE_FEATURE_LEVEL] = {consensus_on_feature_level, PEERS_ROUTINE},
    [MESSAGE_TIMERS] = {consensus_on_timers, PEERS_ONCE},
    [MESSAGE_EARLY_POLL] = {consensus_on_early_poll, PEERS_ONCE},
    [MESSAGE_EARLY_SETTING] = {consensus_on_early_setting, PEERS_ONCE},
    [MESSAGE_UNREACHED] = {consensus_on_unreached, PEERS_ROUTINE},
    [MESSAGE_STATE_REPORT] = {consensus_on_state_report, PEERS_REPEATED},
    [MESSAGE_AGENT_HEARTBEATS] = {consensus_on_agent_heartbeats, PEERS_ROUTINE},
    [MESSAGE_REJOIN] = {consensus_on_rejoin, PEERS_ONCE},
    [MESSAGE_DEADLINES] = {consensus_on_deadlines, PEERS_ROUTINE},
    [MESSAGE_SILENT_AGENTS] = {consensus_on_silent_agents, PEERS_ROUTINE},
    [MESSAGE_WATCHED] = {consensus_on_watched, PEERS_ROUTINE},
    [MESSAGE_CLOCK] = {consensus_on_clock, PEERS_ROUTINE},
};

static enum peers_repetition consensus_repetition(uint8_t type)
{
    return consensus_messages[type].repetition;
}

static void consensus_on_frame(void *context, raft_id from, uint8_t type, struct slice payload)
{
    struct consensus *consensus = context;

    if (consensus->stopping) {
        return;
    }
    if (consensus_messages[type].handle != NULL) {
        consensus_messages[type].handle(consensus, from, payload);
    }
    consensus_wake(consensus);
}

static void consensus_on_peer_up(void *context, raft_id id)
{
    struct consensus *consensus = context;

    consensus_space_peer_up(consensus, id);
    /* Send our failure report (the members that we cannot reach) before our status. The peer counts
     * our report only while it has a recent status from us. If the status came first, the peer
     * would briefly count an outdated report. */
    consensus_failure_report_announce_to(consensus, id);
    consensus_peer_status_announce_to(consensus, id);
    if (id == consensus->leader) {
        consensus_read_recheck(consensus);
    }
    if (consensus->role == RAFT_LEADER && !consensus->stopping) {
        const struct raft_event event = {
            .type = RAFT_EVENT_PEER_UP, .now_ms = consensus_clock_ms(consensus), .peer = id};

        (void)consensus_step(consensus, &event);
        if (consensus_server(consensus, id) == NULL) {
            consensus->loop.last_sweep_ms = 0; /* The next sweep can add the server. */
        }
    }
    consensus_wake(consensus);
}

static void consensus_on_peer_down(void *context, raft_id id)
{
    struct consensus *consensus = context;
    const struct raft_event event = {
        .type = RAFT_EVENT_PEER_LOST, .now_ms = consensus_clock_ms(consensus), .peer = id};

    if (consensus->stopping) {
        return;
    }
    consensus_write_peer_lost(consensus, id);
    consensus_operator_peer_lost(consensus, id);
    consensus_membership_unban(consensus, id);
    if (id == consensus->leader) {
        /* Requests to the leader or its responses may have been lost with the connection. Handle
         * this like a change of leader, which resends waiting reads and renewals. */
        consensus_note_leader_changed(consensus);
    }
    if (!peers_is_up(consensus->peers, id)) {
        consensus_space_forget(consensus, id);
        /* This callback runs twice for a lost server, for the incoming and for the outgoing link.
         * consensus_vitals_forget returns true only the first time, so the journal gets one entry.
         */
        if (consensus_vitals_forget(consensus, id)) {
            consensus_journal_peer_lost(consensus, id);
        }
    }
    /* On a follower, the event can trigger an early election. A dead leader would close both links,
     * so the loss of only the incoming link is no reason for that. */
    if (consensus->role == RAFT_LEADER || !peers_is_up(consensus->peers, id)) {
        (void)consensus_step(consensus, &event);
    }
}

struct peers_handlers consensus_receive_handlers(struct consensus *consensus)
{
    return (struct peers_handlers){.context = consensus,
                                   .repetition = consensus_repetition,
                                   .on_frame = consensus_on_frame,
                                   .on_up = consensus_on_peer_up,
                                   .on_down = consensus_on_peer_down};
}
