/* Monitors the free space for the Raft log and the store.
 *
 * A leader refuses writes once its free space falls below a reserve, even though the other servers
 * could accept the writes. Such a leader therefore transfers leadership to a server that has space.
 * A server counts as short of space if it has less than twice the reserve, and it reports that to
 * the other servers. If all disks are about equally full, no server qualifies. The leader then
 * stays, so that leadership does not keep moving between servers. */

#include "server/replica/storage/replica_space.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"
#include "server/replica/storage/replica_volume.h"

/* A leader that is out of space keeps trying to transfer leadership, and doubles the delay after
 * each attempt. This is the most times that the delay is doubled. */
enum { SPACE_TRIES_MAX = 6 };

/* A leader waits this long before its first attempt. Small volumes of the same size fill up at
 * almost the same moment, and the other servers need the time to report that. */
enum { SPACE_REPORT_WAIT_MS = 3 * REPLICA_SWEEP_MS };

/* The state counts as large once ordinary writes have used all but this fraction of their space. */
enum { SPACE_LARGE_DIVISOR = 10 };

enum {
    /* By default, the state may take this fraction of the memory and of the volume. A restore needs
     * several copies of it in both, and LMDB's pages can be half empty. */
    SPACE_LIMIT_DIVISOR = 8,
    /* A default limit that falls leaves room for this fraction of the state, and for this size. */
    SPACE_ROOM_DIVISOR = 4,
    SPACE_ROOM_BYTES = 1024 * 1024,
    /* A smaller change of the default is ignored. The size of a ZFS volume changes all the time. */
    SPACE_CHANGE_DIVISOR = 16,
};

static uint64_t space_lower(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

/* --- the replicated limit --- */

uint64_t replica_space_own_limit(const struct replica *replica)
{
    if (replica->options.state_bytes_max != 0) {
        return replica->options.state_bytes_max;
    }
    return space_lower(replica->memory_bytes, replica->space.volume.size_bytes) /
           SPACE_LIMIT_DIVISOR;
}

/* Returns the lowest limit of all servers. One that has reported none counts with `assumed`. */
static uint64_t space_lowest_limit(const struct replica *replica, uint64_t assumed)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    uint64_t lowest = replica_space_own_limit(replica);

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct replica_peer_status *peer = replica_peer_status_of(replica, id);

        if (peer != NULL && peer->state.limit_bytes != 0) {
            lowest = space_lower(lowest, peer->state.limit_bytes);
        } else if (id != replica->id) {
            lowest = space_lower(lowest, assumed);
        }
    }
    return lowest;
}

uint64_t replica_space_new_limit(const struct replica *replica)
{
    const struct state_size *state = &replica->space.state;
    const uint64_t configured = replica->options.state_bytes_max, current = state->limit_bytes;

    if (configured != 0) {
        return configured == current ? 0 : configured;
    }
    /* The size must be recent. A new leader may still have much of its log to apply. */
    if (replica->space.state_term != replica->term) {
        return 0;
    }
    const uint64_t ceiling = current != 0 ? current : UINT64_MAX;
    const uint64_t needed = state->bytes + state->bytes / SPACE_ROOM_DIVISOR + SPACE_ROOM_BYTES;
    const uint64_t margin = current / SPACE_CHANGE_DIVISOR;
    uint64_t limit = space_lowest_limit(replica, ceiling);

    if (limit < ceiling && limit < needed) {
        limit = space_lower(needed, ceiling);
    }
    return limit < current - margin || limit > current + margin ? limit : 0;
}

uint64_t replica_state_limit(const struct replica *replica)
{
    const uint64_t limit_bytes = replica->space.state.limit_bytes;

    return limit_bytes != 0 ? limit_bytes : replica_space_own_limit(replica);
}

void replica_space_read_state(struct replica *replica)
{
    struct replica_space *space = &replica->space;
    struct state_size state;
    struct store_txn txn;

    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return;
    }
    const int rc = state_size_get(&txn, &state);

    store_read_end(&txn);
    if (rc != STORE_OK) {
        return;
    }
    const uint64_t usable = state_reserve_start(state.limit_bytes);
    const bool large = state.bytes > usable - usable / SPACE_LARGE_DIVISOR;

    if (large != space->state_large) {
        log_write(
            large ? LOG_WARN : LOG_INFO, REPLICA_LOG,
            large
                ? "the state is close to its size limit, at which writes that add data are "
                  "refused; delete unused keys or raise limits.state_max_size: size=%llu limit=%llu"
                : "the state is well below its size limit again: size=%llu limit=%llu",
            (unsigned long long)state.bytes, (unsigned long long)state.limit_bytes);
    }
    space->state = state;
    /* The logical size omits the journal, which the last snapshot includes. */
    const uint64_t snapshot_bytes =
        space_lower(replica->snapshots.newest.bytes, space->usage.used_bytes);

    atomic_store(&replica->volume.state_bytes,
                 state.bytes > snapshot_bytes ? state.bytes : snapshot_bytes);
    space->state_index = replica->apply.index;
    space->state_term = replica->apply.term;
    space->state_large = large;
}

/* --- this server --- */

void replica_space_grown(struct replica *replica, int64_t bytes)
{
    replica->space.unchecked_bytes += bytes > 0 ? (size_t)bytes : 0;
}

bool replica_space_spares(struct replica *replica, struct slice command)
{
    struct store_txn txn;

    if (command_type_of(command) == COMMAND_ACL) {
        return true;
    }
    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    const bool serves = command_serves_patroni(&txn, command);

    store_read_end(&txn);
    return serves;
}

void replica_space_check(struct replica *replica, size_t bytes)
{
    struct replica_space *space = &replica->space;
    const uint64_t now_ms = replica_now_ms(replica);
    const uint64_t unit_bytes = replica_volume_unit_bytes(replica);

    space->unchecked_bytes += bytes;
    if (space->unchecked_bytes >= unit_bytes / REPLICA_CHECKS_PER_RESERVE) {
        /* A fast client could make the state too large for the volume before the next tick. That
         * justifies this read, although it commits the open transaction early. */
        replica_space_read_state(replica);
    } else if (duration_since_ms(space->checked_ms, now_ms) < REPLICA_STALL_RETRY_MS &&
               space->checked_ms != 0) {
        return;
    }
    space->checked_ms = now_ms;
    space->unchecked_bytes = 0;
    space->volume = replica_volume_measure(replica);
    store_usage(replica->store, &space->usage);
    /* The size limit normally prevents this, unless it is too high or the volume is shared. */
    const bool full = space->volume.free_bytes < unit_bytes || !replica_volume_fits_state(replica);
    space->low = full || space->volume.free_bytes < 2 * unit_bytes;
    if (full != space->store_full) {
        log_write(full ? LOG_ERROR : LOG_INFO, REPLICA_LOG,
                  full ? "the store is almost full, so this server refuses writes while it is the "
                         "leader; free disk space: used=%llu "
                         "limit=%llu disk_free=%llu"
                       : "the store has space again: used=%llu limit=%llu disk_free=%llu",
                  (unsigned long long)space->usage.used_bytes,
                  (unsigned long long)replica_state_limit(replica),
                  (unsigned long long)space->volume.free_bytes);
    }
    space->store_full = full;
}

static bool space_is_full(struct replica *replica)
{
    return replica->space.store_full || replica->apply.failed || atomic_load(&replica->log.full);
}

/* --- other servers --- */

bool replica_space_is_short(const struct replica *replica, raft_id id)
{
    for (size_t i = 0; i < replica->space.short_count; i++) {
        if (replica->space.short_ids[i] == id) {
            return true;
        }
    }
    return false;
}

void replica_space_forget(struct replica *replica, raft_id id)
{
    struct replica_space *space = &replica->space;

    for (size_t i = 0; i < space->short_count; i++) {
        if (space->short_ids[i] == id) {
            space->short_ids[i] = space->short_ids[--space->short_count];
            return;
        }
    }
}

void replica_on_space(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_space *space = &replica->space;

    if (payload.size != 1) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed disk space report");
        return;
    }
    replica_space_forget(replica, from);
    assert(!replica_space_is_short(replica, from)); /* No server is listed twice. */
    if (payload.data[0] != 0 && space->short_count < RAFT_SERVERS_MAX) {
        space->short_ids[space->short_count++] = from;
    }
}

static struct slice space_word(const struct replica *replica)
{
    return slice_from(replica->space.announced ? "\1" : "\0", 1);
}

void replica_space_broadcast(struct replica *replica)
{
    peers_send_all(replica->peers, MESSAGE_SPACE, space_word(replica));
}

void replica_space_report_change(struct replica *replica)
{
    const bool runs_short =
        replica->space.low || replica_volume_is_short(replica) || space_is_full(replica);

    if (runs_short != replica->space.announced) {
        replica->space.announced = runs_short;
        replica_space_broadcast(replica);
    }
}

/* If this server is short of space, reports that to a newly connected peer, so that the peer does
 * not transfer leadership to this server. */
void replica_space_peer_up(struct replica *replica, raft_id id)
{
    if (replica->space.announced) {
        (void)peers_send(replica->peers, id, MESSAGE_SPACE, space_word(replica));
    }
}

/* --- periodic work --- */

/* Starts a leadership transfer from this leader, which is out of space, to a server that has space.
 * The delay between attempts grows exponentially, because the cluster accepts no writes during an
 * attempt. */
static void space_hand_over(struct replica *replica, uint64_t now_ms)
{
    struct replica_space *space = &replica->space;
    const uint64_t election_ms = REPLICA_ELECTION_MS * replica->options.raft_multiplier;

    assert(space->tries <= SPACE_TRIES_MAX);
    if (now_ms < space->retry_ms) {
        return;
    }
    space->retry_ms = now_ms + election_ms;
    if (replica_hand_over_if_helpful(
            replica,
            "this server is out of space, transferring leadership to a server that has space")) {
        space->retry_ms = now_ms + (election_ms << space->tries);
        space->tries += space->tries < SPACE_TRIES_MAX ? 1 : 0;
        space->alone_logged = false;
    } else if (!space->alone_logged) {
        log_write(LOG_WARN, REPLICA_LOG,
                  "no other server has enough space to take over leadership, or no majority could "
                  "elect it: writes are refused until you free space on this server");
        space->alone_logged = true;
    }
}

void replica_space_announce(struct replica *replica, uint64_t now_ms)
{
    struct replica_space *space = &replica->space;

    replica_space_check(replica, 0);
    replica_space_report_change(replica);
    /* A read must not commit the open transaction early. After an error, the next tick tries
     * again. */
    if (space->state_index != replica->apply.index &&
        (!replica->apply.batch.open || now_ms >= replica->apply.batch.due_ms)) {
        replica_space_read_state(replica);
    }
    if (!space_is_full(replica)) {
        if (space->retry_ms < now_ms + SPACE_REPORT_WAIT_MS) {
            space->retry_ms = now_ms + SPACE_REPORT_WAIT_MS;
        }
        space->tries = 0;
        space->alone_logged = false;
    } else if (replica->role == RAFT_LEADER) {
        space_hand_over(replica, now_ms);
    }
}
