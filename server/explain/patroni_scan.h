#ifndef SERVER_EXPLAIN_PATRONI_SCAN_H
#define SERVER_EXPLAIN_PATRONI_SCAN_H

/* Scans the Patroni clusters in the store, and compares the holder of each leader lock with the
 * instances that DNS names as primary. The web UI and the patroni.* metrics show the result
 * (docs/reference/patroni-status.md). It has no influence on any lookup. */

#include "kv/acl/caller.h"

enum {
    /* Maximum number of Patroni clusters that the web UI and the metrics report on. Further
     * clusters are ignored. */
    PATRONI_CLUSTERS_MAX = 4096,
};

enum patroni_status {
    PATRONI_OK,
    PATRONI_NO_PRIMARY, /* Nobody holds the leader lock. */
    /* DNS returns a member as the primary that does not hold the leader lock. */
    PATRONI_WRONG_NAME,
    PATRONI_NOT_IN_DNS, /* DNS does not return the holder of the leader lock as the primary. */
    /* A healthy member without the leader lock still claims to be the primary, and DNS omits it. */
    PATRONI_STALE_CLAIM,
    PATRONI_HIDDEN, /* The caller may not read all of the cluster's instances. */
    PATRONI_STATUSES
};

/* A scan in progress. Set the public fields and zero the rest. */
struct patroni_scan {
    const struct caller *caller;   /* Borrowed. What this caller may not read is omitted. */
    enum caller_access key_access; /* the access that the caller needs to see a key */
    bool only_passing; /* dns_config.only_passing: DNS also omits instances with a warning */
    unsigned counts[PATRONI_STATUSES]; /* the result: the number of clusters with each status */
    /* The remaining fields are private. */
    struct json_t *keys; /* an object whose member names are the leader keys found so far */
    void *next;          /* the iterator of `keys` at the next cluster to report */
    struct buffer from;  /* the key in STORE_SESSION_KEY at which the search continues */
    struct buffer report;
    bool searched;
};

/* Does a few milliseconds of work at most. Call it until it sets `*done`; each call may use another
 * transaction. The last call appends a JSON array of the clusters to `out`. If only the counts are
 * needed, pass NULL for `out` in every call. Returns 0 or a store error. */
int patroni_scan_step(struct patroni_scan *scan, struct store_txn *txn, struct buffer *out,
                      bool *done);
/* Frees the scan's memory and zeroes it. */
void patroni_scan_deinit(struct patroni_scan *scan);

#endif
