#ifndef SERVER_STATE_PATRONI_PATRONI_TIMING_H
#define SERVER_STATE_PATRONI_PATRONI_TIMING_H

/* Predicts when a primary that has lost the servers demotes itself
 * (docs/internals/primary-name.md#f-a-holder-that-is-about-to-demote-itself-is-withdrawn). The
 * functions accept any bytes, and borrow their arguments. */

#include "kv/store.h"

/* If the timeouts are unclear (patroni_config.h), nothing is predicted: `demotes` is false,
 * and `request_ms` is 0. An unclear mode only clears `demotes`. */
struct patroni_timing {
    bool demotes; /* The cluster's primary demotes itself whenever it loses the servers. */
    uint32_t loop_wait_ms;
    uint32_t request_ms; /* Patroni gives up on a request after this time, except on a watch. */
    /* The primary's name must be withdrawn this long after its last contact with the servers. */
    uint32_t withdrawal_ms;
};

/* Returns the timing that follows from `text`, the JSON in a cluster's "config" key, for a primary
 * with this PATRONI_VERSION. */
struct patroni_timing patroni_timing_of(struct slice text, uint64_t version);
/* Like patroni_timing_of, for the cluster of `leader_key`. `demotes` is false if the "config"
 * key is missing or too large. */
struct patroni_timing patroni_timing_find(struct store_txn *txn, struct slice leader_key);

/* Returns how long after a renewal the primary's name must be withdrawn. `gap_ms` is the time since
 * the renewal before it, or 0 if that is unknown. */
uint64_t patroni_withdrawal_ms(const struct patroni_timing *timing, uint64_t gap_ms);

/* Returns how long ago the sender of a response has last read its cluster's keys, to within a
 * second. `date` is the response's header Date, so both times come from the sender's clock. Returns
 * 0 if that is unknown, or if a pause or failsafe_mode keeps the sender from demoting itself. */
uint64_t patroni_isolation_ms(struct slice body, struct slice date);
/* Returns true if a primary must no longer be named. `isolation_ms` is from its last response,
 * which arrived `elapsed_ms` ago. */
bool patroni_demotion_is_due(const struct patroni_timing *timing, uint64_t isolation_ms,
                             uint64_t elapsed_ms);

#endif
