#ifndef SERVER_CONSENSUS_CONSENSUS_QUOTA_H
#define SERVER_CONSENSUS_CONSENSUS_QUOTA_H

/* Limits the work that clients can put into the log ahead of another client's request. A committed
 * entry must be applied, and later reads and writes wait for it. A client's write is therefore held
 * before it is proposed, until two rules admit it:
 *
 * 1. On each server, a sender has a quota of the work that is in progress. A sender without a write
 *    in progress never waits for its quota. That protects Patroni without having to recognize it.
 * 2. The leader admits costly writes in the order of their arrival, and only while little of such
 *    work is unapplied. This bounds a sender that uses all servers at once. Writes that have waited
 *    for a slow entry (consensus_pass.c) reach the log before it admits another.
 *
 * Each entry that is applied restarts the timeout of the held writes, so heavy writers are slowed
 * down, and not refused.
 *
 * Work is measured by an estimate of the time to apply a command, in microseconds. It decides only
 * when a command is proposed. The servers' own writes are never held. */

#include <sys/queue.h>

#include "kv/util/hash_table.h"
#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/consensus_write.h"

enum {
    /* A sender's next write waits while it has this much work in progress on this server. */
    CONSENSUS_QUOTA_US = 25 * 1000,
    /* A write of at least this much work is costly. */
    CONSENSUS_COSTLY_US = 250,
    /* A costly write waits while the leader has admitted this much of such work that it has not
     * applied. */
    CONSENSUS_BACKLOG_US = 50 * 1000,
};

/* Costly work that the leader has admitted. It is done once the entry at `index` is applied. */
struct consensus_backlog {
    uint64_t cost_us;
    raft_index index;
};

struct consensus_quotas {
    struct hash_table senders;       /* a struct consensus_quota for each sender with a write */
    struct consensus_proposals held; /* in the order of arrival */
    uint64_t passes;                 /* the number of calls of consensus_quota_admit */
    uint64_t applied_ms;             /* when an entry was last applied while a write was held */
    /* New work joins `newer`, so that a steady stream does not postpone the end of `older`. */
    struct consensus_backlog older, newer;
};

void consensus_quota_init(struct consensus *consensus);
/* No write may be in progress. */
void consensus_quota_deinit(struct consensus *consensus);
/* Holds a proposal that is in no list. It belongs to the quota of proposal->sender, unless that is
 * 0, until consensus_quota_end. */
void consensus_quota_hold(struct consensus *consensus, struct consensus_proposal *proposal);
/* Takes a held proposal out of the list, without admitting it. */
void consensus_quota_take(struct consensus *consensus, struct consensus_proposal *proposal);
/* Returns the proposal's work to its sender's quota. Does nothing if it belongs to none. */
void consensus_quota_end(struct consensus *consensus, struct consensus_proposal *proposal);
/* Call this when entries have been applied. */
void consensus_quota_applied(struct consensus *consensus);
/* Moves the held proposals that may proceed to `admitted`. If the others exceed the memory for
 * waiting writes, moves the newest to `refused`. */
void consensus_quota_admit(struct consensus *consensus, struct consensus_proposals *admitted,
                           struct consensus_proposals *refused);
/* Applies the leader's rule to `count` valid commands that a follower has forwarded. Returns true,
 * and counts their work, if they may be proposed together now. */
bool consensus_quota_admit_batch(struct consensus *consensus, struct reader commands,
                                 uint32_t count);

#endif
