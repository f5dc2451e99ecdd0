#ifndef SERVER_CLUSTER_ACL_ACL_LOOKUP_H
#define SERVER_CLUSTER_ACL_ACL_LOOKUP_H

/* Looks up unknown tokens in the primary datacenter, and stores those that exist. A secondary
 * datacenter without token replication learns of tokens only in this way. */

#include <sys/queue.h>

#include "server/cluster/acl/acl_fetch.h"

enum {
    /* Maximum number of unknown tokens that a server looks up in the primary datacenter at one
     * time. Further ones are rejected. */
    ACL_LOOKUPS_MAX = 256,
};

/* Zero the struct and set `options`. It must not move until acl_lookups_stop. */
struct acl_lookups {
    struct acl_fetch_options options;
    LIST_HEAD(, acl_lookup) pending;
    bool stopped;
};

/* Called when a lookup has ended, whatever its result. `stopped` is true at shutdown. */
typedef void (*acl_lookup_done)(void *context, bool stopped);

/* A caller that waits for a lookup. Its fields are private. */
struct acl_lookup_waiter {
    LIST_ENTRY(acl_lookup_waiter) entry;
    acl_lookup_done done;
    void *context;
    bool waiting;
};

/* Starts a lookup in the background. Copies `secret`. Does nothing if `lookups` is NULL, in the
 * primary datacenter, or if the secret is empty or belongs to a stored token. */
void acl_lookups_add(struct acl_lookups *lookups, struct slice secret);
/* Like acl_lookups_add, but calls `done` in a later event loop iteration. `waiter` is borrowed
 * until then. Returns false, and never calls `done`, if no lookup takes place. */
bool acl_lookups_wait(struct acl_lookups *lookups, struct slice secret,
                      struct acl_lookup_waiter *waiter, acl_lookup_done done, void *context);
/* Withdraws a waiter. The lookup continues. Does nothing if its callback has been called. */
void acl_lookup_waiter_cancel(struct acl_lookup_waiter *waiter);
/* Ends all lookups and refuses new ones. Call it before the consensus module stops. */
void acl_lookups_stop(struct acl_lookups *lookups);

/* Looks up the ACL token with this secret in `txn`, and fills `*out` so that it describes a caller
 * with that token. Returns the token's permissions. `*out` points to them, and they must be
 * released with free(). Returns NULL if ACLs are disabled or the token is unknown. A
 * secondary datacenter then looks the token up in the background. The result is also NULL if `txn`
 * has failed, so ask it before refusing anything. */
struct permissions *acl_lookups_resolve(struct acl_lookups *lookups, struct store_txn *txn,
                                        struct slice secret, struct caller *out);

/* Compares two secrets in a time that does not depend on their content. */
bool acl_secret_equal(struct slice a, struct slice b);

#endif
