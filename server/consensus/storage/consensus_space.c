/* Monitors the free space for the Raft log and the store.
 *
 * A leader refuses writes once its free space falls below a reserve, even though the other servers
 * could accept the writes. Such a leader therefore transfers leadership to a server that has space.
 * A server counts as short of space if it has less than twice the reserve, and it reports that to
 * the other servers. If all disks are about equally full, no server qualifies. The leader then
 * stays, so that leadership does not keep moving between servers. */

#include "server/consensus/storage/consensus_space.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_volume.h"

/* A leader that is out of space keeps trying to transfer leadership, and doubles the delay after
 * each attempt. This is the most times that the delay is doubled. */
enum { SPACE_TRIES_MAX = 6 };

/* A leader waits this long before its first attempt. Small volumes of the same size fill up at
 * almost the same moment, and the other servers need the time to report that. */
enum { SPACE_REPORT_WAIT_MS = 3 * CONSENSUS_SWEEP_MS };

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

/* --- the replicated limit --- */

uint64_t consensus_space_own_limit(const struct consensus *consensus)
{
    if (consensus->options.state_bytes_max != 0) {
        return consensus->options.state_bytes_max;
    }
    return min_u64(consensus->memory_bytes, consensus->space.volume.size_bytes) /
           SPACE_LIMIT_DIVISOR;
}

/* Returns the lowest limit of all servers. One that has reported none counts with `assumed`. */
static uint64_t space_lowest_limit(const struct consensus *consensus, uint64_t assumed)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    uint64_t lowest = consensus_space_own_limit(consensus);

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, id);

        if (peer != NULL && peer->state.limit_bytes != 0) {
            lowest = min_u64(lowest, peer->state.limit_bytes);
        } else if (id != consensus->id) {
            lowest = min_u64(lowest, assumed);
        }
    }
    return lowest;
}

uint64_t consensus_space_new_limit(const struct consensus *consensus)
{
    const struct state_size *state = &consensus->space.state;
    const uint64_t configured = consensus->options.state_bytes_max, current = state->limit_bytes;

    if (configured != 0) {
        return configured == current ? 0 : configured;
    }
    /* The size must be recent. A new leader may still have much of its log to apply. */
    if (consensus->space.state_term != consensus->term) {
        return 0;
    }
    const uint64_t ceiling = current != 0 ? current : UINT64_MAX;
    const uint64_t needed = state->bytes + state->bytes / SPACE_ROOM_DIVISOR + SPACE_ROOM_BYTES;
    const uint64_t margin = current / SPACE_CHANGE_DIVISOR;
    uint64_t limit = space_lowest_limit(consensus, ceiling);

    if (limit < ceiling && limit < needed) {
        limit = min_u64(needed, ceiling);
    }
    return limit < current - margin || limit > current + margin ? limit : 0;
}

uint64_t consensus_state_limit(const struct consensus *consensus)
{
    const uint64_t limit_bytes = consensus->space.state.limit_bytes;

    return limit_bytes != 0 ? limit_bytes : consensus_space_own_limit(consensus);
}

uint64_t consensus_snapshot_bytes(const struct consensus *consensus)
{
    return atomic_load(&consensus->volume.state_bytes);
}

void consensus_space_read_state(struct consensus *consensus)
{
    struct consensus_space *space = &consensus->space;
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const struct state_size state = state_size_get(&txn);

    if (store_read_end(&txn) != STORE_OK) {
        return;
    }
    const uint64_t usable = state_reserve_start(state.limit_bytes);
    const bool large = state.bytes > usable - usable / SPACE_LARGE_DIVISOR;

    if (large != space->state_large) {
        log_write(
            large ? LOG_WARN : LOG_INFO, CONSENSUS_LOG,
            large
                ? "the state is close to its size limit, at which writes that add data are "
                  "refused; delete unused keys or raise limits.state_max_size: size=%llu limit=%llu"
                : "the state is well below its size limit again: size=%llu limit=%llu",
            (unsigned long long)state.bytes, (unsigned long long)state.limit_bytes);
    }
    space->state = state;
    /* The logical size omits the journal, which the last snapshot includes. */
    const uint64_t snapshot_bytes =
        min_u64(consensus->snapshots.newest.bytes, space->usage.used_bytes);

    atomic_store(&consensus->volume.state_bytes,
                 state.bytes > snapshot_bytes ? state.bytes : snapshot_bytes);
    space->state_index = consensus->apply.index;
    space->state_term = consensus->apply.term;
    space->state_large = large;
}

/* --- this server --- */

void consensus_space_grown(struct consensus *consensus, int64_t bytes)
{
    consensus->space.unchecked_bytes += bytes > 0 ? (size_t)bytes : 0;
}

bool consensus_space_spares(struct consensus *consensus, struct slice command)
{
    struct store_txn txn;

    if (command_type_of(command_unwrap(command)) == COMMAND_ACL) {
        return true;
    }
    store_read_begin(consensus->store, &txn);
    const bool serves = command_serves_patroni(&txn, command);

    return store_read_end(&txn) == STORE_OK && serves;
}

void consensus_space_check(struct consensus *consensus, size_t bytes)
{
    struct consensus_space *space = &consensus->space;
    const uint64_t now_ms = consensus_now_ms(consensus);
    const uint64_t unit_bytes = consensus_volume_unit_bytes(consensus);

    space->unchecked_bytes += bytes;
    if (space->unchecked_bytes >= unit_bytes / CONSENSUS_CHECKS_PER_RESERVE) {
        /* A fast client could make the state too large for the volume before the next tick. That
         * justifies this read, although it commits the open transaction early. */
        consensus_space_read_state(consensus);
    } else if (duration_since_ms(space->checked_ms, now_ms) < CONSENSUS_STALL_RETRY_MS &&
               space->checked_ms != 0) {
        return;
    }
    space->checked_ms = now_ms;
    space->unchecked_bytes = 0;
    space->volume = consensus_volume_measure(consensus);
    store_usage(consensus->store, &space->usage);
    /* The size limit normally prevents this, unless it is too high or the volume is shared. */
    const bool full =
        space->volume.free_bytes < unit_bytes || !consensus_volume_fits_state(consensus);
    space->low = full || space->volume.free_bytes < 2 * unit_bytes;
    if (full != space->store_full) {
        log_write(full ? LOG_ERROR : LOG_INFO, CONSENSUS_LOG,
                  full ? "the store is almost full, so this server refuses writes while it is the "
                         "leader; free disk space: used=%llu "
                         "limit=%llu disk_free=%llu"
                       : "the store has space again: used=%llu limit=%llu disk_free=%llu",
                  (unsigned long long)space->usage.used_bytes,
                  (unsigned long long)consensus_state_limit(consensus),
                  (unsigned long long)space->volume.free_bytes);
    }
    space->store_full = full;
}

static bool space_is_full(struct consensus *consensus)
{
    return consensus->space.store_full || consensus->apply.failed ||
           atomic_load(&consensus->log.full);
}

/* --- other servers --- */

bool consensus_space_is_short(const struct consensus *consensus, raft_id id)
{
    for (size_t i = 0; i < consensus->space.short_count; i++) {
        if (consensus->space.short_ids[i] == id) {
            return true;
        }
    }
    return false;
}

void consensus_space_forget(struct consensus *consensus, raft_id id)
{
    struct consensus_space *space = &consensus->space;

    for (size_t i = 0; i < space->short_count; i++) {
        if (space->short_ids[i] == id) {
            space->short_ids[i] = space->short_ids[--space->short_count];
            return;
        }
    }
}

void consensus_on_space(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_space *space = &consensus->space;

    if (payload.size == 0) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed disk space report");
        return;
    }
    consensus_space_forget(consensus, from);
    assert(!consensus_space_is_short(consensus, from)); /* No server is listed twice. */
    if (payload.data[0] != 0 && space->short_count < RAFT_SERVERS_MAX) {
        space->short_ids[space->short_count++] = from;
    }
}

static struct slice space_word(const struct consensus *consensus)
{
    return slice_from(consensus->space.announced ? "\1" : "\0", 1);
}

void consensus_space_broadcast(struct consensus *consensus)
{
    peers_send_all(consensus->peers, MESSAGE_SPACE, space_word(consensus));
}

void consensus_space_report_change(struct consensus *consensus)
{
    const bool runs_short =
        consensus->space.low || consensus_volume_is_short(consensus) || space_is_full(consensus);

    if (runs_short != consensus->space.announced) {
        consensus->space.announced = runs_short;
        consensus_space_broadcast(consensus);
    }
}

/* If this server is short of space, reports that to a newly connected peer, so that the peer does
 * not transfer leadership to this server. */
void consensus_space_peer_up(struct consensus *consensus, raft_id id)
{
    if (consensus->space.announced) {
        (void)peers_send(consensus->peers, id, MESSAGE_SPACE, space_word(consensus));
    }
}

/* --- periodic work --- */

/* Starts a leadership transfer from this leader, which is out of space, to a server that has space.
 * The delay between attempts grows exponentially, because the cluster accepts no writes during an
 * attempt. */
static void space_hand_over(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_space *space = &consensus->space;
    const uint64_t election_ms = CONSENSUS_ELECTION_MS * consensus->options.raft_multiplier;

    assert(space->tries <= SPACE_TRIES_MAX);
    if (now_ms < space->retry_ms) {
        return;
    }
    space->retry_ms = now_ms + election_ms;
    if (consensus_hand_over_if_helpful(
            consensus,
            "this server is out of space, transferring leadership to a server that has space")) {
        space->retry_ms = now_ms + (election_ms << space->tries);
        space->tries += space->tries < SPACE_TRIES_MAX ? 1 : 0;
        space->alone_logged = false;
    } else if (!space->alone_logged) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "no other server has enough space to take over leadership, or no majority could "
                  "elect it: writes are refused until you free space on this server");
        space->alone_logged = true;
    }
}

void consensus_space_announce(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_space *space = &consensus->space;

    consensus_space_check(consensus, 0);
    consensus_space_report_change(consensus);
    /* A read must not commit the open transaction early. After an error, the next tick tries
     * again. */
    if (space->state_index != consensus->apply.index &&
        (!consensus->apply.batch.open || now_ms >= consensus->apply.batch.due_ms)) {
        consensus_space_read_state(consensus);
    }
    if (!space_is_full(consensus)) {
        if (space->retry_ms < now_ms + SPACE_REPORT_WAIT_MS) {
            space->retry_ms = now_ms + SPACE_REPORT_WAIT_MS;
        }
        space->tries = 0;
        space->alone_logged = false;
    } else if (consensus->role == RAFT_LEADER) {
        space_hand_over(consensus, now_ms);
    }
}
