/* Chooses the server that takes over in a leadership transfer. Transfers leadership before a
 * graceful stop, and away from a faulty disk. */

#include "server/consensus/membership/consensus_handover.h"

#include <assert.h>

#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/membership/consensus_peer_status.h"
#include "server/consensus/storage/consensus_space.h"

static int handover_step(struct consensus *consensus, const raft_id *avoid, size_t avoid_count)
{
    const struct raft_event event = {.type = RAFT_EVENT_TRANSFER,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .avoid = avoid,
                                     .avoid_count = avoid_count};

    return consensus_step(consensus, &event);
}

int consensus_transfer(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    raft_id avoid[2 * RAFT_SERVERS_MAX];
    size_t unable_count = 0;

    assert(consensus->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_peer_status status =
            consensus_last_status(consensus, configuration->servers[i].id);

        if (status.catching_up || status.terminating) {
            avoid[unable_count++] = configuration->servers[i].id;
        }
    }
    size_t count = unable_count;
    for (size_t i = 0; i < configuration->count; i++) {
        if (consensus_space_is_short(consensus, configuration->servers[i].id)) {
            avoid[count++] = configuration->servers[i].id;
        }
    }
    int rc = handover_step(consensus, avoid, count);
    if (rc == RAFT_EINVAL && count > unable_count) {
        rc = handover_step(consensus, avoid, unable_count);
    }
    assert(rc != RAFT_ENOTLEADER);
    return rc;
}

void consensus_hand_over_early(struct consensus *consensus)
{
    if (raft_transfer_target(consensus->raft) == 0 && consensus_transfer(consensus) == RAFT_OK) {
        consensus->hand_over.started = true;
    }
}

void consensus_hand_over(struct consensus *consensus, void (*done)(void *context), void *context)
{
    assert(consensus->hand_over.done == NULL);
    consensus->hand_over.done = done;
    consensus->hand_over.context = context;
    consensus->hand_over.deadline_ms = consensus_clock_ms(consensus);
    if (consensus->role == RAFT_LEADER && consensus_transfer(consensus) == RAFT_OK) {
        const uint64_t wait_ms = consensus_extended_ms(consensus, CONSENSUS_HAND_OVER_MS);

        consensus->hand_over.started = true;
        consensus->hand_over.deadline_ms +=
            wait_ms < CONSENSUS_HAND_OVER_MS_MAX ? wait_ms : CONSENSUS_HAND_OVER_MS_MAX;
        /* If no transfer was started, the deadline has already passed, and the next
         * consensus_end_iteration calls `done`. */
    }
    consensus_wake(consensus);
}

void consensus_hand_over_check(struct consensus *consensus, uint64_t now_ms)
{
    void (*done)(void *context) = consensus->hand_over.done;

    if (done == NULL) {
        return;
    }
    if (consensus->hand_over.started && consensus->role != RAFT_LEADER && consensus->leader != 0) {
        /* The leadership transfer has succeeded. The other servers keep sending requests here until
         * they learn of the new leader, so stay up briefly to tell them to retry. */
        consensus->hand_over.started = false;
        consensus->hand_over.deadline_ms = now_ms + CONSENSUS_LINGER_MS;
    }
    if (now_ms < consensus->hand_over.deadline_ms ||
        (consensus_succession_is_sending(consensus) &&
         now_ms < consensus->hand_over.deadline_ms + CONSENSUS_TIMERS_WAIT_MS)) {
        return;
    }
    consensus->hand_over.done = NULL;
    done(consensus->hand_over.context);
}

/* --- transfers away from a faulty disk --- */

struct handover_avoid {
    raft_id ids[RAFT_SERVERS_MAX];
    size_t count;
};

bool consensus_server_can_vote(const struct consensus *consensus, const struct raft_server *server,
                               raft_index index, uint64_t now_ms)
{
    const uint64_t election_ms =
        CONSENSUS_ELECTION_MS * (uint64_t)consensus->options.raft_multiplier;
    const struct consensus_peer_status *peer_status =
        consensus_peer_status_of(consensus, server->id);
    struct raft_progress progress;

    if (!server->voter || !raft_progress(consensus->raft, server->id, now_ms, &progress) ||
        progress.match_index < index) {
        return false;
    }
    if (server->id == consensus->id) {
        return !consensus->disk.sync_stalled && !atomic_load(&consensus->log.full);
    }
    return progress.last_contact_ms < election_ms &&
           (peer_status == NULL || !peer_status->status.catching_up);
}

/* Returns whether `candidate` has enough space to lead, and reaches a majority that can vote. */
static bool handover_can_succeed(const struct consensus *consensus,
                                 const struct raft_server *candidate, raft_index index,
                                 uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t voters = 0, votes = 0;

    if (candidate->id == consensus->id || consensus_space_is_short(consensus, candidate->id) ||
        !consensus_server_can_vote(consensus, candidate, index, now_ms)) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        voters += server->voter;
        votes += consensus_server_can_vote(consensus, server, index, now_ms) &&
                 consensus_peer_reaches(consensus, candidate->id, server->id);
    }
    return votes > voters / 2;
}

/* Lists the servers that cannot succeed this leader, and returns whether any other remains. */
static bool handover_has_successor(const struct consensus *consensus, raft_index index,
                                   uint64_t now_ms, struct handover_avoid *avoid)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    avoid->count = 0;
    for (size_t i = 0; i < configuration->count; i++) {
        if (!handover_can_succeed(consensus, &configuration->servers[i], index, now_ms)) {
            avoid->ids[avoid->count++] = configuration->servers[i].id;
        }
    }
    return avoid->count < configuration->count;
}

/* Returns how quickly the servers must store the probe. They must be clearly faster than a disk
 * that counts as stalled, so that equally slow servers never pass leadership around. */
static uint64_t handover_probe_ms(const struct consensus *consensus)
{
    const uint64_t quarter_ms = (consensus->options.disk_stall_timeout_ms + UINT64_C(3)) / 4;

    if (!consensus->disk.sync_stalled) {
        return CONSENSUS_PROBE_MS_MAX;
    }
    return quarter_ms < CONSENSUS_PROBE_MS_MAX ? quarter_ms : CONSENSUS_PROBE_MS_MAX;
}

bool consensus_hand_over_if_helpful(struct consensus *consensus, const char *reason)
{
    struct consensus_probe *probe = &consensus->hand_over.probe;
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .entries = &entry,
                                     .entry_count = 1};
    /* A probe delays other writes. It is pointless unless the majority has stored the previous
     * probe, and the entry for which a stalled disk keeps this server waiting. */
    raft_index index = consensus->disk.sync_stalled ? raft_durable_index(consensus->raft) + 1 : 0;
    struct handover_avoid avoid;

    assert(consensus->role == RAFT_LEADER);
    if (probe->term == consensus->term && probe->index > index) {
        index = probe->index;
    }
    if (!handover_has_successor(consensus, index, event.now_ms, &avoid)) {
        return false;
    }
    if (consensus_step(consensus, &event) == RAFT_OK) {
        *probe =
            (struct consensus_probe){.term = consensus->term,
                                     .index = raft_last_index(consensus->raft),
                                     .deadline_ms = event.now_ms + handover_probe_ms(consensus),
                                     .reason = reason};
    }
    return true;
}

void consensus_hand_over_probe_check(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_probe *probe = &consensus->hand_over.probe;
    struct handover_avoid avoid;

    if (now_ms > probe->deadline_ms || consensus->role != RAFT_LEADER ||
        probe->term != consensus->term ||
        !handover_has_successor(consensus, probe->index, now_ms, &avoid)) {
        return;
    }
    probe->deadline_ms = 0;
    if (handover_step(consensus, avoid.ids, avoid.count) == RAFT_OK) {
        log_write(LOG_WARN, CONSENSUS_LOG, "%s", probe->reason);
    }
}
