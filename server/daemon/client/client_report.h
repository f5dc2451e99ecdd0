#ifndef SERVER_DAEMON_CLIENT_CLIENT_REPORT_H
#define SERVER_DAEMON_CLIENT_CLIENT_REPORT_H

/* What a client agent reports about itself: its coordinate, and events for the journal. A report
 * that cannot be sent is not an error. */

#include "server/cluster/forward/upstream.h"
#include "server/config/config.h"
#include "server/state/tables/coordinate.h"

/* Set the first three members, and zero the rest. The pointers are borrowed. */
struct client_report {
    struct upstream *upstream;
    const struct acl_settings *acl;
    bool restarted; /* This agent has restarted, and no server has confirmed the report yet. */
    /* The pending request that sends this node's coordinate or an event for the journal to a
     * server, or NULL. Only one such request runs at a time. */
    struct upstream_call *call;
    /* If this process was paused and has not reported that to the servers yet: how long the pause
     * lasted, and when it ended. paused_ms is 0 if there is nothing to report. */
    uint64_t paused_ms, woken_ms;
};

/* Reports to the journal if this process was paused or restarted. Only this agent can know about
 * either. To other nodes, a paused machine looks the same as a network partition, and a restart can
 * be too quick for gossip to notice. Call it once a second. */
void client_report_tick(struct client_report *report, uint64_t elapsed_ms);
/* Sends this node's coordinate, which is borrowed for the call. */
void client_report_coordinate(struct client_report *report, const struct coordinate *coordinate);
/* Reports to the journal that this agent is stopping. Shutdown need not wait for the response. */
void client_report_stopping(struct client_report *report);
/* Cancels the pending request. Call it before the upstream is freed. */
void client_report_cancel(struct client_report *report);

#endif
