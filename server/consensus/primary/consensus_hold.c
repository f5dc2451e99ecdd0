/* Delays reads just after a leader key has vanished. lock_wait_ms decides whose reads wait.
 *
 * A replica that finds no leader sleeps for loop_wait, although the next primary may need it for
 * every commit. Reads of the leader key by Proconsul agents with tied members therefore wait:
 * - For at most 3 s while the lock is free in synchronous_mode_strict. That concerns the members
 *   outside the sync key, except a requested candidate.
 * - For at most 1 s while a holder whose Patroni has restarted deletes the key and takes it
 *   again. That concerns all other members.
 *
 * This ends no lock, and applies to every cluster with synchronous_mode. Each delay ends 0.3 s
 * before Patroni's timeout, a third of retry_timeout. A fence's reads never wait. */

#include "server/consensus/primary/consensus_hold.h"

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/consensus/consensus_internal.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/patroni/patroni_timing.h"
#include "server/state/primary/lock_wait.h"

enum { HOLD_SPARE_MS = 300 }; /* A delayed read leaves this much of Patroni's timeout. */

static void hold_on_change(struct watch_observer *observer, enum store_topic topic,
                           struct slice key)
{
    struct consensus *consensus = CONTAINER_OF(observer, struct consensus, hold.observer);
    struct consensus_hold_change *changes = consensus->hold.changes, *slot = &changes[0];
    struct slice prefix;

    if (topic != STORE_TOPIC_KV || !patroni_leader_key(key, &prefix)) {
        return;
    }
    const uint64_t cluster = hash_slice(HASH_INITIAL, prefix);

    for (size_t i = 1; i < CONSENSUS_HOLD_CLUSTERS_MAX && slot->cluster != cluster; i++) {
        if (changes[i].cluster == cluster || changes[i].at_ms < slot->at_ms) {
            slot = &changes[i];
        }
    }
    consensus->hold.changed_ms = consensus_now_ms(consensus);
    *slot = (struct consensus_hold_change){.cluster = cluster, .at_ms = consensus->hold.changed_ms};
}

/* A snapshot does not show when a key has vanished, so it delays no read. */
static void hold_on_replaced(struct watch_observer *observer)
{
    (void)observer;
}

/* Returns true if `key` is a leader key or, for a listing, ends with a slash. It then sets
 * `*prefix` to the prefix of the cluster's keys. */
static bool read_prefix(struct slice key, bool listing, struct slice *prefix)
{
    *prefix = key;
    return slice_take_suffix(prefix, listing ? SLICE_LITERAL("/") : PATRONI_LEADER);
}

static uint64_t ago_ms(const struct consensus *consensus, uint64_t at_ms)
{
    return at_ms == 0 ? UINT64_MAX : duration_since_ms(at_ms, consensus_now_ms(consensus));
}

/* Returns how long ago the cluster's leader key has changed, or UINT64_MAX. */
static uint64_t changed_ago_ms(const struct consensus *consensus, struct slice prefix)
{
    const uint64_t cluster = hash_slice(HASH_INITIAL, prefix);

    for (size_t i = 0; i < CONSENSUS_HOLD_CLUSTERS_MAX; i++) {
        if (consensus->hold.changes[i].cluster == cluster) {
            return ago_ms(consensus, consensus->hold.changes[i].at_ms);
        }
    }
    return UINT64_MAX;
}

bool consensus_read_is_of_cluster(const struct consensus *consensus, struct slice key, bool listing)
{
    struct slice prefix;

    return read_prefix(key, listing, &prefix) &&
           ago_ms(consensus, consensus->hold.changed_ms) < LOCK_WAIT_MS_MAX &&
           changed_ago_ms(consensus, prefix) < LOCK_WAIT_MS_MAX;
}

uint64_t consensus_read_hold_ms(struct consensus *consensus, struct slice node, struct slice key,
                                bool listing)
{
    struct patroni_key text;
    struct store_txn txn;
    struct slice prefix;

    if (!read_prefix(key, listing, &prefix)) {
        return 0;
    }
    const struct slice leader_key = patroni_key(&text, prefix, PATRONI_LEADER, SLICE_EMPTY);

    store_read_begin(consensus->store, &txn);
    uint64_t hold_ms = lock_wait_ms(&txn, leader_key, node);

    hold_ms -= min_u64(hold_ms, changed_ago_ms(consensus, prefix));
    const uint64_t request_ms = patroni_timing_find(&txn, leader_key).request_ms;

    hold_ms = min_u64(hold_ms, duration_since_ms(HOLD_SPARE_MS, request_ms));
    return store_read_end(&txn) == STORE_OK ? hold_ms : 0;
}

void consensus_hold_start(struct consensus *consensus)
{
    consensus->hold.observer =
        (struct watch_observer){.on_change = hold_on_change, .on_replaced = hold_on_replaced};
    watch_table_observe(consensus->options.watches, &consensus->hold.observer);
}

void consensus_hold_stop(struct consensus *consensus)
{
    if (consensus->hold.observer.on_change != NULL) {
        watch_table_ignore(consensus->options.watches, &consensus->hold.observer);
        consensus->hold.observer.on_change = NULL;
    }
}
