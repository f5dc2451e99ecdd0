/* Passes each message from another server, and each change of a link, to the code that handles it.
 */

#include "server/replica/replica_receive.h"

#include "server/base/log.h"
#include "server/replica/membership/replica_catch_up.h"
#include "server/replica/membership/replica_failure_report.h"
#include "server/replica/membership/replica_fitness.h"
#include "server/replica/membership/replica_membership.h"
#include "server/replica/membership/replica_operator.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/primary/replica_early.h"
#include "server/replica/primary/replica_probe.h"
#include "server/replica/replica_agents.h"
#include "server/replica/replica_deadlines.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_pace.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_rejoin.h"
#include "server/replica/storage/replica_snapshot.h"
#include "server/replica/storage/replica_snapshot_send.h"
#include "server/replica/storage/replica_space.h"

static void replica_on_raft(struct replica *replica, raft_id from, struct slice payload)
{
    struct raft_message message;
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .now_ms = replica_clock_ms(replica)};

    if (!message_get_raft(payload, &message, replica->entries) || message.from != from ||
        message.to != replica->id) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed Raft message");
        return;
    }
    if (replica->rejoin.active || !replica_catch_up_accepts(replica, &message)) {
        return;
    }
    if (message.type == RAFT_TIMEOUT_NOW) {
        replica_journal_handed_over(replica);
    } else if (message.type == RAFT_APPEND_RESPONSE) {
        replica_pace_on_response(replica, &message);
    }
    event.message = &message;
    event.entries = replica->entries;
    event.entry_count = message.entry_count;
    const uint64_t start_ns = uv_hrtime();
    const raft_term term_before = replica->term;

    const int rc = replica_step(replica, &event);
    if (message.type == RAFT_TIMEOUT_NOW && message.term == term_before &&
        replica->term == term_before + 1) {
        replica_succession_accepted(replica, from);
    }
    replica_metrics_message(replica, &message, start_ns);
    if (rc == RAFT_EINVAL) {
        log_write(LOG_WARN, REPLICA_LOG, "rejected an invalid Raft message: type=%d term=%llu",
                  (int)message.type, (unsigned long long)message.term);
    } else if (rc == RAFT_OK) {
        replica_catch_up_heard(replica, &message);
        replica_fitness_heard(replica, &message);
    }
    if (raft_last_index(replica->raft) > 0) {
        membership_bootstrapped(replica->membership);
    }
}

static void replica_on_frame(void *context, raft_id from, uint8_t type, struct slice payload)
{
    struct replica *replica = context;

    if (replica->stopping) {
        return;
    }
    switch (type) {
    case MESSAGE_RAFT:
        replica_on_raft(replica, from, payload);
        break;
    case MESSAGE_PROPOSE:
        replica_on_propose(replica, from, payload);
        break;
    case MESSAGE_PROPOSED:
        replica_on_proposed(replica, payload);
        break;
    case MESSAGE_READ:
        replica_on_read(replica, from, payload);
        break;
    case MESSAGE_READ_AT:
        replica_on_read_at(replica, payload);
        break;
    case MESSAGE_RENEW:
        replica_on_renew(replica, from, payload);
        break;
    case MESSAGE_RENEWED:
        replica_on_renewed(replica, payload);
        break;
    case MESSAGE_TIMERS:
        replica_on_timers(replica, from, payload);
        break;
    case MESSAGE_PROBE_POLL:
        replica_on_probe_poll(replica, from, payload);
        break;
    case MESSAGE_PROBE_REPORT:
        replica_on_probe_report(replica, from, payload);
        replica_early_sweep(replica);
        break;
    case MESSAGE_OPERATE:
        replica_on_operate(replica, from, payload);
        break;
    case MESSAGE_OPERATED:
        replica_on_operated(replica, from, payload);
        break;
    case MESSAGE_FITNESS:
        replica_on_fitness(replica, from, payload);
        break;
    case MESSAGE_SPACE:
        replica_on_space(replica, from, payload);
        break;
    case MESSAGE_PEER_STATUS:
        replica_on_peer_status(replica, from, payload);
        break;
    case MESSAGE_VITALS:
        replica_on_vitals(replica, from, payload);
        break;
    case MESSAGE_STATE_REPORT:
        replica_on_state_report(replica, from, payload);
        break;
    case MESSAGE_UNREACHED:
        replica_on_unreached(replica, from, payload);
        break;
    case MESSAGE_PRIMARY:
        replica_on_primary(replica, from, payload);
        break;
    case MESSAGE_ACL:
        replica_on_acl(replica, from, payload);
        break;
    case MESSAGE_FEATURE_LEVEL:
        replica_on_feature_level(replica, from, payload);
        break;
    case MESSAGE_AGENT_HEARTBEATS:
        replica_on_agent_heartbeats(replica, payload);
        break;
    case MESSAGE_FAILURE_REPORT:
        replica_on_failure_report(replica, from, payload);
        break;
    case MESSAGE_SNAPSHOT_GET:
        replica_on_snapshot_get(replica, from, payload);
        break;
    case MESSAGE_SNAPSHOT_CHUNK:
        replica_on_snapshot_chunk(replica, from, payload);
        break;
    case MESSAGE_DEADLINES:
        replica_on_deadlines(replica, from, payload);
        break;
    case MESSAGE_REJOIN:
        replica_on_rejoin(replica, from, payload);
        break;
    default:
        break; /* Ignore frame types of newer versions. */
    }
    replica_wake(replica);
}

static void replica_on_peer_up(void *context, raft_id id)
{
    struct replica *replica = context;

    replica_space_peer_up(replica, id);
    /* Send our failure report (the members that we cannot reach) before our status. The peer counts
     * our report only while it has a recent status from us. If the status came first, the peer
     * would briefly count an outdated report. */
    replica_failure_report_announce_to(replica, id);
    replica_peer_status_announce_to(replica, id);
    if (id == replica->leader) {
        replica_read_recheck(replica);
    }
    replica_wake(replica);
}

static void replica_on_peer_down(void *context, raft_id id)
{
    struct replica *replica = context;
    const struct raft_event event = {
        .type = RAFT_EVENT_PEER_LOST, .now_ms = replica_clock_ms(replica), .peer = id};

    if (replica->stopping) {
        return;
    }
    replica_write_peer_lost(replica, id);
    replica_operator_peer_lost(replica, id);
    replica_membership_unban(replica, id);
    if (id == replica->leader) {
        /* Requests to the leader or its responses may have been lost with the connection. Handle
         * this like a change of leader, which resends waiting reads and renewals. */
        replica_note_leader_changed(replica);
    }
    if (!peers_is_up(replica->peers, id)) {
        replica_space_forget(replica, id);
        /* This callback runs twice for a lost server, for the incoming and for the outgoing link.
         * replica_vitals_forget returns true only the first time, so the journal gets one entry. */
        if (replica_vitals_forget(replica, id)) {
            replica_journal_peer_lost(replica, id);
        }
    }
    /* On a follower, the event can trigger an early election. A dead leader would close both links,
     * so the loss of only the incoming link is no reason for that. */
    if (replica->role == RAFT_LEADER || !peers_is_up(replica->peers, id)) {
        (void)replica_step(replica, &event);
    }
}

struct peers_handlers replica_receive_handlers(struct replica *replica)
{
    return (struct peers_handlers){.context = replica,
                                   .on_frame = replica_on_frame,
                                   .on_up = replica_on_peer_up,
                                   .on_down = replica_on_peer_down};
}
