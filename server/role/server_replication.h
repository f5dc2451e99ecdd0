#ifndef SERVER_ROLE_SERVER_REPLICATION_H
#define SERVER_ROLE_SERVER_REPLICATION_H

/* ACL replication. The leader of a secondary datacenter waits for changes in the primary datacenter
 * with blocking queries, runs a full fetch (acl_fetch.h) after each, and stores the status. */

#include "server/v1/acl_fetch.h"

/* Zero the struct and set `v1`. It must not move until the replica has stopped. */
struct server_replication {
    struct v1 *v1;
    struct acl_fetch *fetch;
    struct replication_watch {
        struct server_replication *replication;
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
void server_replication_turn(struct server_replication *replication);
/* Schedules a restart of replication. Call it when the replication token may have changed. */
void server_replication_restart(struct server_replication *replication);
/* Cancels all requests to the primary datacenter. */
void server_replication_stop(struct server_replication *replication);

#endif
