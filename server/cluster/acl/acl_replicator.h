#ifndef SERVER_CLUSTER_ACL_ACL_REPLICATOR_H
#define SERVER_CLUSTER_ACL_ACL_REPLICATOR_H

/* ACL replication. The leader of a secondary datacenter waits for changes in the primary datacenter
 * with blocking queries, runs a full fetch (acl_fetch.h) after each, and stores the status. */

#include <uv.h>

#include "server/base/metrics.h"
#include "server/cluster/acl/acl_lookup.h"

/* All pointers are borrowed. */
struct acl_replicator_options {
    struct acl_fetch_options fetch;
    uv_loop_t *loop;
    struct metrics *metrics;
    struct acl_lookups *lookups;
};

/* Zero the struct and set `options`. It must not move until the consensus module has stopped. */
struct acl_replicator {
    struct acl_replicator_options options;
    struct acl_fetch *fetch;
    struct replication_watch {
        struct acl_replicator *replication;
        struct upstream_call *call;
    } watches[ACL_TABLES];
    bool leads;
    bool due; /* A fetch is needed. */
    uint64_t local_index;
    /* When the last fetch began, when the next one may begin, and when an unchanged status is
     * stored and logged again (uv_now). */
    uint64_t began_ms, pause_end_ms, report_due_ms;
    struct acl_replication_status status;
};

/* Does the work that is due. Call it several times a second and whenever leadership changes. */
void acl_replicator_tick(struct acl_replicator *replication);
/* Schedules a restart of replication. Call it when the replication token may have changed. */
void acl_replicator_restart(struct acl_replicator *replication);
/* Cancels all requests to the primary datacenter. */
void acl_replicator_stop(struct acl_replicator *replication);

#endif
