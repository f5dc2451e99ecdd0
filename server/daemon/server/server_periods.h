#ifndef SERVER_DAEMON_SERVER_SERVER_PERIODS_H
#define SERVER_DAEMON_SERVER_SERVER_PERIODS_H

/* Records in the journal when a cluster has a problem that makes its status critical, and when that
 * ends. It also records the promotion of a holder that had been demoted. The entries are only
 * history, and affect no lock or name. */

#include "server/daemon/server/server_report.h"

/* Compares a cluster's health with its history, and queues the entries that the journal lacks. Call
 * it on the leader, from report->scan. Borrows the arguments. Returns true if it must be called
 * again even though the cluster does not change. */
bool server_periods_follow(struct server_report *report, struct slice leader_key,
                           const struct patroni_health *health);

#endif
