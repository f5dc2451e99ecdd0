#ifndef SERVER_DAEMON_SERVER_SERVER_READERS_H
#define SERVER_DAEMON_SERVER_SERVER_READERS_H

/* Writes the lagging replicas that the index of Patroni clusters has found to the Raft log. */

#include "server/daemon/server/server_report.h"

/* Tells the index when Patroni may have been unable to report. Call it
 * on every tick, before the index is evaluated. `elapsed_ms` is the time since the last call. */
void server_readers_watch(struct server_report *report, uint64_t elapsed_ms, bool known_leader);
/* Proposes the index's findings if this server is the leader. Call it after patroni_index_tick. */
void server_readers_propose(struct server_report *report, uint64_t elapsed_ms);

#endif
