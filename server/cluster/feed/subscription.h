#ifndef SERVER_CLUSTER_FEED_SUBSCRIPTION_H
#define SERVER_CLUSTER_FEED_SUBSCRIPTION_H

/* The subscriptions of DNS mirrors to the change feed. A subscription remembers the names of one
 * mirror and the views that the mirror has. The mirror polls it with one request at a time
 * (docs/internals/formats.md). This module does no I/O and reads no clock. */

#include "server/cluster/feed/feed.h"
#include "server/net/budget.h"

enum {
    /* A subscription ends if its mirror has had no request in progress for this long. */
    SUBSCRIPTION_IDLE_MS = 30 * 1000,
    /* A response of the change feed takes no further names once it has this size. */
    SUBSCRIPTION_RESPONSE_BYTES = 1024 * 1024,
    /* Maximum size of the records of one name in a DNS mirror. A larger name is refused. */
    SUBSCRIPTION_RECORDS_BYTES_MAX = 24 * 1024 * 1024,
};

struct subscriptions;

/* Creates an empty set, to be freed with subscriptions_free. `feed` is borrowed until then. Returns
 * NULL if memory runs out. */
struct subscriptions *subscriptions_new(struct feed *feed);
/* Ends all subscriptions. Their polls then no longer refer to this module. Accepts NULL. */
void subscriptions_free(struct subscriptions *all);
/* Ends the subscriptions that have been idle for SUBSCRIPTION_IDLE_MS. Accepts NULL. */
void subscriptions_expire(struct subscriptions *all, uint64_t now_ms);

/* One request. Set the first three members and zero the others. It must not move until
 * subscription_poll_end. */
struct subscription_poll {
    struct feed_request request; /* The edits must have passed feed_edits_valid. */
    struct budget *budget;       /* Pays for a new subscription; may be NULL. */
    /* Called when subscription_poll_run may have a response. It must not call this module. */
    void (*on_wake)(struct subscription_poll *poll);
    /* Results: the caller may not read a service of this response, or ACLs have hidden records. */
    bool denied, filtered;
    /* The remaining members are private. */
    bool begun;
    struct subscription *subscription;
};

/* Results of subscription_poll_run. */
enum subscription_result {
    SUBSCRIPTION_RESPONDS = 0,
    SUBSCRIPTION_WAITS, /* Nothing has changed. Call again after on_wake, or when the wait ends. */
    /* The subscription or the position is unknown, or the caller's permissions have changed. */
    SUBSCRIPTION_GONE,
};

/* Applies the request's edits, and writes the response to the empty `out`. `txn` must have the
 * latest state. If `may_wait` is false, there is a response even if nothing has changed. If `txn`
 * fails, the subscription ends, and the caller must discard the result and `out`. */
enum subscription_result subscription_poll_run(struct subscriptions *all,
                                               struct subscription_poll *poll,
                                               struct store_txn *txn, const struct caller *caller,
                                               bool may_wait, struct buffer *out);
/* Reports that the request has ended, with or without a response. */
void subscription_poll_end(struct subscription_poll *poll, uint64_t now_ms);

#endif
