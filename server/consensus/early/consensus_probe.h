#ifndef SERVER_CONSENSUS_EARLY_CONSENSUS_PROBE_H
#define SERVER_CONSENSUS_EARLY_CONSENSUS_PROBE_H

/* Every server's part of early failover: it probes the primaries, collects the reports of the
 * databases' agents, and passes both to the leader. consensus_early.h has the leader's part. */

#include <sys/queue.h>

#include "kv/watch.h"
#include "server/consensus/consensus.h"
#include "server/consensus/early/early_decision.h"
#include "server/consensus/early/early_probe.h"

/* The latest report of another prober. */
struct consensus_probe_report {
    struct early_report report;
    uint64_t at_ms; /* The report was true at this time or later. 0 marks a free slot. */
};

/* A Patroni cluster that has turned early failover on. */
struct consensus_probed {
    TAILQ_ENTRY(consensus_probed) entry;
    bool listed; /* The current refresh has found the cluster. */
    bool unread; /* No refresh has read the cluster yet, so `plan` and `phase` mean nothing. */
    struct early_plan plan;
    enum early_phase phase;    /* from the cluster's record */
    struct early_probe *probe; /* NULL unless the primary is being probed */
    struct consensus_probe_report reports[EARLY_PROBERS_MAX];
    uint64_t alive_ms;      /* the last sign of life in a report or in the keys, or 0 */
    uint64_t calm_until_ms; /* The leader reaches the primary, so the other probers may rest. */
    /* The last plan's `holder` and `lock_index`. If the same primary takes the lock again, it is
     * not probed before `retaken_until_ms`, which is 0 otherwise. */
    uint64_t holder, lock_index;
    uint64_t retaken_until_ms;
    struct slice leader_key; /* points to `key_bytes` */
    char key_bytes[];
};

/* What another server last said about its setting allow_early_failover. */
struct consensus_probe_setting {
    raft_id id;
    uint64_t at_ms;
    bool allows;
};

struct consensus_probes {
    TAILQ_HEAD(, consensus_probed) clusters;
    size_t count;
    /* When `clusters` was last compared with the store, and the applied index at that time. */
    uint64_t refreshed_ms;
    raft_index refreshed_index;
    bool awaits_primary; /* consensus_probe_awaits_primary was true for a cluster at that time. */
    /* The leader searches for clusters that want the rule once per leadership, and again when
     * `changed` is set. The observer is in use if it has callbacks. */
    struct watch_observer observer;
    uint64_t searched_leadership;
    bool changed;
    /* When this server last sent or received a poll, and the leadership at that time. */
    uint64_t polled_ms;
    uint64_t polled_leadership;
    uint64_t former_leader_ms; /* A former leader may have seen signs of life until then, or 0. */
    struct consensus_probe_setting settings[RAFT_SERVERS_MAX];
};

/* Ends all probes and forgets the clusters. */
void consensus_probe_stop(struct consensus *consensus);
/* Follows the clusters in the store. The leader also asks the other servers for their reports. */
void consensus_probe_sweep(struct consensus *consensus, uint64_t now_ms);
/* Handles a MESSAGE_PROBE_POLL. */
void consensus_on_probe_poll(struct consensus *consensus, raft_id from, struct slice payload);
/* Handles a MESSAGE_PROBE_REPORT. */
void consensus_on_probe_report(struct consensus *consensus, raft_id from, struct slice payload);
/* Returns the latest report of `prober` on the cluster's primary. `prober` may be this server or
 * its agent. Their report includes the signs of life that others have reported, or that a former
 * leader may have seen. cluster->probe must be set. */
struct early_report consensus_probe_view(const struct consensus *consensus,
                                         const struct consensus_probed *cluster, uint64_t prober);
/* Returns true if the rule was armed for this primary and its keys before all servers restarted,
 * and no server has heard its agent since. */
bool consensus_probe_awaits_primary(const struct consensus *consensus, struct store_txn *txn,
                                    const struct early_plan *plan,
                                    const struct early_record *record);
/* Returns what server `id` has said about its setting within EARLY_ABSENT_MS, or NULL. */
const struct consensus_probe_setting *consensus_probe_setting_of(const struct consensus *consensus,
                                                                 raft_id id);
/* Call it when a leader's timers restart without the last renewals, as after a restore. Every
 * primary then counts as alive until now, as it does for the time of a former leader. */
void consensus_probe_forget_renewals(struct consensus *consensus);

#endif
