#ifndef SERVER_DAEMON_SERVER_SERVER_REPORT_H
#define SERVER_DAEMON_SERVER_SERVER_REPORT_H

/* What a server reports to the log, the metrics and the journal without being asked. */

#include "server/agent/doubt/doubt.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/explain/history.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/gossip/membership.h"
#include "server/net/pki/certificate_report.h"

enum {
    SERIES_STATUS,
    SERIES_PREDICTION,
    SERIES_TIME,
    SERIES_OUTAGE,
    SERIES_OMITTED,
    SERIES_PRIMARY,
    SERIES_LAG,
    SERIES_FENCE,
    SERIES_COUNT
};

/* Set the first nine members, and zero the rest. The pointers are borrowed. */
struct server_report {
    const struct config *config;
    struct patroni_cache *patroni;
    struct store *store;
    struct consensus *consensus;
    const struct membership *membership;
    struct metrics *metrics;
    const struct certificate_report *certificates;
    struct doubt *const *doubt; /* It points to NULL while DNS does not ask Patroni. */
    bool restarted;             /* This server has restarted, and has yet to record that. */
    struct history history;
    uint64_t leaderless_ms;      /* how long this server has been running without a leader */
    uint64_t leaderless_wall_ms; /* the Unix time at which that began */
    /* Controls how often the lack of a leader is logged. The next log line is due when
     * leaderless_ms exceeds this value by SERVER_LEADERLESS_LOG_FIRST_MS. */
    uint64_t leaderless_log_ms;
    /* counts the Patroni clusters for the patroni.* metrics; its cache is NULL between scans */
    struct patroni_scan scan;
    struct buffer series[SERIES_COUNT]; /* what that scan has found, for metrics_set_series */
    uint64_t scan_version; /* the sum of the versions of `patroni` and `history` at the last scan's
                              start, or 0 */
    uint64_t scan_age_ms;  /* time since the last such scan ended */
    uint64_t scan_wall_ms; /* the Unix time of its last step */
};

/* Connects the status of Patroni clusters to the sessions' timers and to DNS. Borrows `log`, which
 * describes the Raft log before consensus_start. Call it before the first tick. */
void server_report_start(struct server_report *report, const struct consensus_stats *log);
/* Updates the patroni.* gauges, and reports the lack of a leader. Call it at least once a second.
 */
void server_report_tick(struct server_report *report, uint64_t elapsed_ms);
/* Records packet loss in the journal, so that `explain` can cite it. Nodes without a session have
 * no lock to lose, and are omitted because they could displace the journal's other entries. Returns
 * true if it has recorded the loss. */
bool server_report_loss(struct server_report *report, const char *ip, double ratio,
                        uint64_t period_ms);
/* Frees the memory. Accepts a zeroed struct. */
void server_report_deinit(struct server_report *report);

#endif
