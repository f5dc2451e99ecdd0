/* Tells the agents that look for a site what this server knows of their Patroni clusters. */

#include "server/daemon/daemon_scopes.h"

#include "server/daemon/daemon.h"
#include "server/state/patroni/patroni_read.h"

/* A restore creates the "status" key of a cluster that it brings, in the same command in which it
 * writes "config" and "initialize". Patroni writes one key at a time, and never creates these
 * again, so the indexes stay equal until the cluster is removed. "initialize" keeps its index if it
 * comes from Consul, and a backup may lack "config". */
static bool is_restored(struct store_txn *txn, struct slice scope)
{
    struct kv_entry status, initialize, config;

    return patroni_find(txn, scope, PATRONI_STATUS, SLICE_EMPTY, &status) &&
           patroni_find(txn, scope, PATRONI_INITIALIZE, SLICE_EMPTY, &initialize) &&
           (initialize.modify_index == status.create_index ||
            (patroni_find(txn, scope, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
             config.create_index == status.create_index));
}

static bool is_led(struct store_txn *txn, struct slice scope)
{
    struct patroni_key key;
    const struct slice leader_key = patroni_key(&key, scope, PATRONI_LEADER, SLICE_EMPTY);
    struct primary_scan scan;
    struct primary_tie tie;
    bool led = false;

    if (leader_key.size == 0) {
        return false;
    }
    primary_scan_cluster(&scan, txn, leader_key);
    while (!led && primary_scan_next(&scan, &tie)) {
        led = (tie.flags & PRIMARY_HOLDER) != 0;
    }
    primary_scan_end(&scan);
    return led;
}

/* Any member may ask, without a token, so the result must reveal nothing about other keys. */
static bool is_present(struct store_txn *txn, struct slice scope)
{
    struct patroni_key key;
    const struct slice prefix = patroni_key(&key, scope, PATRONI_MEMBERS, SLICE_EMPTY);
    struct kv_scan scan;
    struct kv_entry entry;

    kv_scan_begin(&scan, txn, prefix);
    const bool found = prefix.size > 0 && kv_scan_next(&scan, &entry);

    kv_scan_end(&scan);
    return found || patroni_find(txn, scope, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);
}

enum scope_state daemon_scope_state(void *context, struct slice scope)
{
    const struct v1 *v1 = &((const struct daemon *)context)->v1;
    enum scope_state state = SCOPE_ABSENT;
    struct store_txn txn;

    /* A store that is outdated, or has no data yet, would make agents forget their clusters. */
    if (v1->consensus == NULL || v1->standby || !consensus_has_state(v1->consensus) ||
        consensus_fitness(v1->consensus) != CONSENSUS_FIT) {
        return SCOPE_UNREPORTED;
    }
    store_read_begin(v1->store, &txn);
    if (is_restored(&txn, scope)) {
        state = SCOPE_RESTORED;
    } else if (is_led(&txn, scope)) {
        state = SCOPE_LED;
    } else if (is_present(&txn, scope)) {
        state = SCOPE_PRESENT;
    }
    return store_read_end(&txn) == STORE_OK ? state : SCOPE_UNREPORTED;
}
