/* Chooses the server that takes over in a leadership transfer, and transfers leadership before a
 * graceful stop. */

#include "server/replica/replica_handover.h"

#include <assert.h>

#include "server/replica/replica_internal.h"
#include "server/replica/replica_peer_status.h"
#include "server/replica/replica_space.h"
#include "server/replica/replica_succession.h"

static int handover_step(struct replica *replica, const raft_id *avoid, size_t avoid_count)
{
    const struct raft_event event = {.type = RAFT_EVENT_TRANSFER,
                                     .now_ms = replica_clock_ms(replica),
                                     .avoid = avoid,
                                     .avoid_count = avoid_count};
    int rc;

    replica_step(replica, &event, &rc);
    return rc;
}

int replica_transfer(struct replica *replica, bool short_too)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    raft_id avoid[2 * RAFT_SERVERS_MAX];
    size_t catching_up_count = 0;
    size_t count;
    int rc;

    assert(replica->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct replica_peer_status *peer_status =
            replica_peer_status_of(replica, configuration->servers[i].id);

        if (peer_status != NULL && peer_status->status.catching_up) {
            avoid[catching_up_count++] = configuration->servers[i].id;
        }
    }
    count = catching_up_count;
    for (size_t i = 0; i < configuration->count; i++) {
        if (replica_space_is_short(replica, configuration->servers[i].id)) {
            avoid[count++] = configuration->servers[i].id;
        }
    }
    rc = handover_step(replica, avoid, count);
    if (rc == RAFT_EINVAL && short_too && count > catching_up_count) {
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
    if (replica->role == RAFT_LEADER && replica_transfer(replica, true) == RAFT_OK) {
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
