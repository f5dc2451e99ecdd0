#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_LAG_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_LAG_H

/* Finds the replicas of a cluster that have fallen behind (docs/reference/readers.md#evidence). It
 * uses the facts and the conclusions of the prediction. The functions read no clock and no store,
 * and borrow their arguments. */

#include "server/diagnostics/patroni/patroni_predict.h"

enum {
    PATRONI_LAG_DEFAULT_MS = 30000,
    PATRONI_LAG_HOLD_MS = 10000, /* A level falls after this long without evidence. */
};

/* Reads proconsul.max_replica_lag in `config`, the JSON in a cluster's key "config". Sets
 * `*limit_ms`, which is 0 if the rule is off. For an invalid value, it sets the default and returns
 * false. */
bool patroni_lag_limit(struct slice config, uint64_t *limit_ms);

struct patroni_lag_input {
    const struct predict_facts *facts; /* Its history must not be NULL, and is extended. */
    const struct prediction *prediction;
    struct slice holder;   /* the result of readers_holder_get */
    struct slice list;     /* the cluster's stored list of lagging replicas */
    uint64_t disturbed_ms; /* when Patroni last may have been unable to report, or 0 */
    uint64_t wall_ms;      /* the Unix time */
};
/* Appends the list that the cluster should have to the empty buffer `out`, and sets out->failed if
 * memory runs out. Brings `*expires_ms` forward to when the same input may give another list. */
void patroni_lag_evaluate(const struct patroni_lag_input *input, struct buffer *out,
                          uint64_t *expires_ms);

#endif
