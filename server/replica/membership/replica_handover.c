/* Chooses the server that takes over in a leadership transfer. Transfers leadership before a
 * graceful stop, and away from a faulty disk. */

#include "server/replica/membership/replica_handover.h"

#include <assert.h>

#include "server/base/log.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_succession.h"
#include "server/replica/storage/replica_space.h"

static int handover_step(struct replica *replica, const raft_id *avoid, size_t avoid_count)
{
    const struct raft_event event = {.type = RAFT_EVENT_TRANSFER,
                                     .now_ms = replica_clock_ms(replica),
                                     .avoid = avoid,
                                     .avoid_count = avoid_count};

    return replica_step(replica, &event);
}

int replica_transfer(struct replica *replica)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    raft_id avoid[2 * RAFT_SERVERS_MAX];
    size_t catching_up_count = 0;

    assert(replica->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct replica_peer_status *peer_status =
            replica_peer_status_of(replica, configuration->servers[i].id);

        if (peer_status != NULL && peer_status->status.catching_up) {
            avoid[catching_up_count++] = configuration->servers[i].id;
        }
    }
    size_t count = catching_up_count;
    for (size_t i = 0; i < configuration->count; i++) {
        if (replica_space_is_short(replica, configuration->servers[i].id)) {
            avoid[count++] = configuration->servers[i].id;
        }
    }
    int rc = handover_step(replica, avoid, count);
    if (rc == RAFT_EINVAL && count > catching_up_count) {
        rc = handover_step(replica, avoid, catching_up_count);
    }
    assert(rc != RAFT_ENOTLEADER);
    return rc;
}

void replica_hand_over(struct replica *replica, void (*done)(void *context), void *context)
{
    assert(replica->hand_over.done == NULL);
    replica->hand_over.done = done;
    replica->hand_over.context = context;
    replica->hand_over.deadline_ms = replica_clock_ms(replica);
    if (replica->role == RAFT_LEADER && replica_transfer(replica) == RAFT_OK) {
        const uint64_t wait_ms = replica_extended_ms(replica, REPLICA_HAND_OVER_MS);

        replica->hand_over.started = true;
        replica->hand_over.deadline_ms +=
            wait_ms < REPLICA_HAND_OVER_MS_MAX ? wait_ms : REPLICA_HAND_OVER_MS_MAX;
        /* If no transfer was started, the deadline has already passed, and the next
         * replica_end_iteration calls `done`. */
    }
    replica_wake(replica);
}

void replica_hand_over_check(struct replica *replica, uint64_t now_ms)
{
    void (*done)(void *context) = replica->hand_over.done;

    if (done == NULL) {
        return;
    }
    if (replica->hand_over.started && replica->role != RAFT_LEADER && replica->leader != 0) {
        /* The leadership transfer has succeeded. The other servers keep sending requests here until
         * they learn of the new leader, so stay up briefly to tell them to retry. */
        replica->hand_over.started = false;
        replica->hand_over.deadline_ms = now_ms + REPLICA_LINGER_MS;
    }
    if (now_ms < replica->hand_over.deadline_ms ||
        (replica_succession_is_sending(replica) &&
         now_ms < replica->hand_over.deadline_ms + REPLICA_TIMERS_WAIT_MS)) {
        return;
    }
    replica->hand_over.done = NULL;
    done(replica->hand_over.context);
}

/* --- transfers away from a faulty disk --- */

struct handover_avoid {
    raft_id ids[RAFT_SERVERS_MAX];
    size_t count;
};

/* Returns whether `server` can store a vote, and has stored the log up to `index`. */
static bool handover_can_vote(const struct replica *replica, const struct raft_server *server,
                              raft_index index, uint64_t now_ms)
{
    const uint64_t election_ms = REPLICA_ELECTION_MS * (uint64_t)replica->options.raft_multiplier;
    const struct replica_peer_status *peer_status = replica_peer_status_of(replica, server->id);
    struct raft_progress progress;

    if (!server->voter || !raft_progress(replica->raft, server->id, now_ms, &progress) ||
        progress.match_index < index) {
        return false;
    }
    if (server->id == replica->id) {
        return !replica->disk.stalled && !atomic_load(&replica->log.full);
    }
    return progress.last_contact_ms < election_ms &&
           (peer_status == NULL || !peer_status->status.catching_up);
}

/* Returns whether `candidate` has enough space to lead, and reaches a majority that can vote. */
static bool handover_can_succeed(const struct replica *replica, const struct raft_server *candidate,
                                 raft_index index, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    size_t voters = 0, votes = 0;

    if (candidate->id == replica->id || replica_space_is_short(replica, candidate->id) ||
        !handover_can_vote(replica, candidate, index, now_ms)) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        voters += server->voter;
        votes += handover_can_vote(replica, server, index, now_ms) &&
                 replica_peer_reaches(replica, candidate->id, server->id);
    }
    return votes > voters / 2;
}

/* Lists the servers that cannot succeed this leader, and returns whether any other remains. */
static bool handover_has_successor(const struct replica *replica, raft_index index, uint64_t now_ms,
                                   struct handover_avoid *avoid)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    avoid->count = 0;
    for (size_t i = 0; i < configuration->count; i++) {
        if (!handover_can_succeed(replica, &configuration->servers[i], index, now_ms)) {
            avoid->ids[avoid->count++] = configuration->servers[i].id;
        }
    }
    return avoid->count < configuration->count;
}

/* Returns how quickly the servers must store the probe. They must be clearly faster than a disk
 * that counts as stalled, so that equally slow servers never pass leadership around. */
static uint64_t handover_probe_ms(const struct replica *replica)
{
    const uint64_t quarter_ms = (replica->options.disk_stall_timeout_ms + UINT64_C(3)) / 4;

    if (!replica->disk.stalled) {
        return REPLICA_PROBE_MS_MAX;
    }
    return quarter_ms < REPLICA_PROBE_MS_MAX ? quarter_ms : REPLICA_PROBE_MS_MAX;
}

bool replica_hand_over_if_helpful(struct replica *replica, const char *reason)
{
    struct replica_probe *probe = &replica->hand_over.probe;
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = replica_clock_ms(replica),
                                     .entries = &entry,
                                     .entry_count = 1};
    /* A probe delays other writes. It is pointless unless the majority has stored the previous
     * probe, and the entry for which a stalled disk keeps this server waiting. */
    raft_index index = replica->disk.stalled ? raft_durable_index(replica->raft) + 1 : 0;
    struct handover_avoid avoid;

    assert(replica->role == RAFT_LEADER);
    if (probe->term == replica->term && probe->index > index) {
        index = probe->index;
    }
    if (!handover_has_successor(replica, index, event.now_ms, &avoid)) {
        return false;
    }
    if (replica_step(replica, &event) == RAFT_OK) {
        *probe = (struct replica_probe){.term = replica->term,
                                        .index = raft_last_index(replica->raft),
                                        .deadline_ms = event.now_ms + handover_probe_ms(replica),
                                        .reason = reason};
    }
    return true;
}

void replica_hand_over_probe_check(struct replica *replica, uint64_t now_ms)
{
    struct replica_probe *probe = &replica->hand_over.probe;
    struct handover_avoid avoid;

    if (now_ms > probe->deadline_ms || replica->role != RAFT_LEADER ||
        probe->term != replica->term ||
        !handover_has_successor(replica, probe->index, now_ms, &avoid)) {
        return;
    }
    probe->deadline_ms = 0;
    if (handover_step(replica, avoid.ids, avoid.count) == RAFT_OK) {
        log_write(LOG_WARN, REPLICA_LOG, "%s", probe->reason);
    }
}
