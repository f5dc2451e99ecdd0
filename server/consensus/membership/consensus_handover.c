/* Chooses the server that takes over in a leadership transfer. Transfers leadership before a
 * graceful stop, and away from a faulty disk or a starved process. */

#include "server/consensus/membership/consensus_handover.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/membership/consensus_pauses.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_space.h"

struct handover_avoid {
    raft_id ids[RAFT_SERVERS_MAX];
    size_t count;
};

static int handover_step(struct consensus *consensus, const struct handover_avoid *avoid)
{
    const struct raft_event event = {.type = RAFT_EVENT_TRANSFER,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .avoid = avoid->ids,
                                     .avoid_count = avoid->count};

    return consensus_step(consensus, &event);
}

/* How well a server would lead, from best to worst. */
enum handover_rank { HANDOVER_FIT, HANDOVER_STARVED, HANDOVER_SHORT_OF_SPACE, HANDOVER_UNABLE };

static enum handover_rank handover_rank(const struct consensus *consensus, raft_id id)
{
    const struct message_peer_status status = consensus_last_status(consensus, id);

    if (status.catching_up || status.terminating) {
        return HANDOVER_UNABLE;
    }
    if (consensus_space_is_short(consensus, id)) {
        return HANDOVER_SHORT_OF_SPACE;
    }
    return status.paused_ms >= CONSENSUS_STARVED_MS ? HANDOVER_STARVED : HANDOVER_FIT;
}

int consensus_transfer(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    int rc = RAFT_EINVAL;

    assert(consensus->role == RAFT_LEADER);
    for (enum handover_rank worst = HANDOVER_FIT; worst < HANDOVER_UNABLE && rc == RAFT_EINVAL;
         worst++) {
        struct handover_avoid avoid = {0};

        for (size_t i = 0; i < configuration->count; i++) {
            if (handover_rank(consensus, configuration->servers[i].id) > worst) {
                avoid.ids[avoid.count++] = configuration->servers[i].id;
            }
        }
        rc = handover_step(consensus, &avoid);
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

/* --- transfers away from a faulty disk or a starved process --- */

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

/* Returns whether an election would be quick with server `id`, unlike with this starved leader. The
 * leader's pauses can hide a slow disk from the probe, so the server's own report counts too. */
static bool handover_runs_steadily(const struct consensus *consensus, raft_id id)
{
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);

    return consensus_peer_status_is_recent(consensus, peer_status) &&
           peer_status->status.paused_ms * CONSENSUS_STARVED_RATIO <=
               consensus_last_status(consensus, consensus->id).paused_ms &&
           peer_status->condition.sync_us / 1000 <= CONSENSUS_PROBE_MS_MAX;
}

static bool handover_passes(const struct consensus *consensus, const struct raft_server *server,
                            const struct consensus_probe *probe, uint64_t now_ms)
{
    return consensus_server_can_vote(consensus, server, probe->index, now_ms) &&
           (!probe->starved || handover_runs_steadily(consensus, server->id));
}

/* Returns whether `candidate` has enough space to lead, and reaches a majority that can vote. A
 * server that does not report its pauses may be one of that majority, but relieves nobody. */
static bool handover_can_succeed(const struct consensus *consensus,
                                 const struct raft_server *candidate,
                                 const struct consensus_probe *probe, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t voters = 0, votes = 0;

    if (candidate->id == consensus->id || consensus_space_is_short(consensus, candidate->id) ||
        !handover_passes(consensus, candidate, probe, now_ms) ||
        (probe->starved && !consensus_last_status(consensus, candidate->id).relieves)) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        voters += server->voter;
        votes += handover_passes(consensus, server, probe, now_ms) &&
                 consensus_peer_reaches(consensus, candidate->id, server->id);
    }
    return votes > voters / 2;
}

/* Lists the servers that cannot succeed this leader, and returns whether any other remains. */
static bool handover_has_successor(const struct consensus *consensus,
                                   const struct consensus_probe *probe, uint64_t now_ms,
                                   struct handover_avoid *avoid)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    avoid->count = 0;
    for (size_t i = 0; i < configuration->count; i++) {
        if (!handover_can_succeed(consensus, &configuration->servers[i], probe, now_ms)) {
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

static uint64_t handover_probe_now_ms(const struct consensus *consensus,
                                      const struct consensus_probe *probe, uint64_t now_ms)
{
    return probe->starved ? consensus->loop.running_ms : now_ms;
}

/* Works as consensus_hand_over_if_helpful does. `probe` needs only `starved` and `reason`. */
static bool handover_probe_start(struct consensus *consensus, struct consensus_probe probe)
{
    const struct consensus_probe *previous = &consensus->hand_over.probe;
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .entries = &entry,
                                     .entry_count = 1};
    struct handover_avoid avoid;

    assert(consensus->role == RAFT_LEADER);
    /* A probe delays other writes. It is pointless unless the majority has stored the previous
     * probe, and the entry for which a stalled disk keeps this server waiting. */
    probe.index = consensus->disk.sync_stalled ? raft_durable_index(consensus->raft) + 1 : 0;
    if (previous->term == consensus->term && previous->index > probe.index) {
        probe.index = previous->index;
    }
    if (!handover_has_successor(consensus, &probe, event.now_ms, &avoid)) {
        return false;
    }
    if (consensus_step(consensus, &event) == RAFT_OK) {
        probe.term = consensus->term;
        probe.index = raft_last_index(consensus->raft);
        probe.deadline_ms =
            handover_probe_now_ms(consensus, &probe, event.now_ms) + handover_probe_ms(consensus);
        consensus->hand_over.probe = probe;
    }
    return true;
}

bool consensus_hand_over_if_helpful(struct consensus *consensus, const char *reason)
{
    return handover_probe_start(consensus, (struct consensus_probe){.reason = reason});
}

static void handover_probe_check(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_probe *probe = &consensus->hand_over.probe;
    struct handover_avoid avoid;

    if (handover_probe_now_ms(consensus, probe, now_ms) > probe->deadline_ms ||
        consensus->role != RAFT_LEADER || probe->term != consensus->term ||
        !handover_has_successor(consensus, probe, now_ms, &avoid)) {
        return;
    }
    probe->deadline_ms = 0;
    if (handover_step(consensus, &avoid) != RAFT_OK) {
        return;
    }
    log_write(LOG_WARN, CONSENSUS_LOG, "%s", probe->reason);
    if (probe->starved) {
        consensus->hand_over.rest_until_ms = now_ms + CONSENSUS_REST_MS;
    }
}

/* Starts one probe after each pause of a starved leader. A server that has recovered stays. */
static void handover_watch_pauses(struct consensus *consensus, uint64_t now_ms)
{
    const uint64_t resumed_ms = consensus->loop.resumed_ms;
    const struct consensus_probe probe = {
        .starved = true,
        .reason = "transferring leadership because this server is paused again and again"};

    if (consensus->role == RAFT_LEADER && resumed_ms != consensus->hand_over.probed_pause_ms &&
        duration_since_ms(resumed_ms, now_ms) < CONSENSUS_PAUSE_MS &&
        consensus_pauses_starve(&consensus->loop.pauses, now_ms) &&
        handover_probe_start(consensus, probe)) {
        consensus->hand_over.probed_pause_ms = resumed_ms;
    }
}

void consensus_hand_over_tick(struct consensus *consensus, uint64_t now_ms)
{
    handover_probe_check(consensus, now_ms);
    handover_watch_pauses(consensus, now_ms);
}
