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

/* The problems that a cluster can have, the most severe first. */
enum patroni_problem {
    /* A member without the leader lock has not reported its demotion. */
    PATRONI_FORMER_PRIMARY,
    PATRONI_NO_PRIMARY, /* Nobody holds the leader lock. */
    /* DNS returns a member as the primary that does not hold the leader lock. */
    PATRONI_WRONG_NAME,
    PATRONI_SHARED_NAME, /* DNS returns another cluster's primary under the same name. */
    PATRONI_NOT_IN_DNS,  /* DNS does not return the holder of the leader lock as the primary. */
    /* A healthy member without the leader lock still claims to be the primary, and DNS omits it. */
    PATRONI_STALE_CLAIM,
    PATRONI_HIDDEN,      /* The caller may not read all of the cluster's instances. */
    PATRONI_UNPROTECTED, /* DNS would not omit a former primary. */
    PATRONI_NO_REPLICA,  /* The cluster has had a replica, but none is running. */
    PATRONI_PROBLEMS
};

/* Whose view of the clusters is computed. */
struct patroni_view {
    const struct caller *caller;   /* Borrowed. What this caller may not read is omitted. */
    enum caller_access key_access; /* the access that the caller needs to see a key */
    bool only_passing; /* dns_config.only_passing: DNS also omits instances with a warning */
};

struct patroni_health {
    bool has[PATRONI_PROBLEMS];
    bool paused;
    size_t records; /* the number of records read, as a measure of the work done */
};

/* Evaluates the cluster of `leader_key`, which the caller must be allowed to read. Appends its JSON
 * object to the open array in `out`, unless that is NULL. The result depends only on the cluster's
 * keys, sessions, ties and claims, on the instances of its services, and on whether
 * primary_follows_lock is on. Sets `*health` in any case. Returns 0 or a store error. */
int patroni_evaluate(const struct patroni_view *view, struct store_txn *txn,
                     struct slice leader_key, struct buffer *out, struct patroni_health *health);

/* Numbers of clusters, for the patroni.* gauges of the same names. */
struct patroni_counts {
    unsigned clusters, former_primary, no_primary, name_mismatch, unprotected, no_replica, paused;
};

/* A scan in progress. Set `view` and zero the rest. */
struct patroni_scan {
    struct patroni_view view;
    struct patroni_counts counts; /* the result */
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
