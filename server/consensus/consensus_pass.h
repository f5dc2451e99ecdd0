#ifndef SERVER_CONSENSUS_CONSENSUS_PASS_H
#define SERVER_CONSENSUS_CONSENSUS_PASS_H

/* Lets reads pass a slow entry, and holds the writes back meanwhile. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

struct consensus_pass {
    /* The slow entry behind which this leader appends nothing, or 0. */
    raft_index index;
    uint64_t leadership; /* the one in which the hold began */
    bool restores;       /* that entry is the last of a restore */
    uint64_t began_ms;
    uint64_t until_ms; /* the latest end of the hold; 0 until a server has applied the entry */

    /* These four describe the entry that this server's worker applies. */
    uint64_t worker_began_ms;
    uint64_t worker_due_ms; /* when it is overdue; 0 until another server has applied it */
    bool worker_restores;
    bool worker_changes_acls;
    uint64_t restoring_ms; /* when requests last had to wait for a restore */
};

/* Records that this leader has appended the last command of a restore at `index`. Other slow
 * entries show only when they are applied. */
void consensus_pass_restore_appended(struct consensus *consensus, raft_index index);
/* Records that the worker is about to apply the next entry, which holds `command`. */
void consensus_pass_worker_starts(struct consensus *consensus, struct slice command);
/* Ends the hold when it is due. */
void consensus_pass_tick(struct consensus *consensus, uint64_t now_ms);
/* Returns whether the leader must leave new writes in their queues. */
bool consensus_pass_holds_writes(const struct consensus *consensus);
/* Returns true if the worker applies an entry, and has taken less than twice as long as any other
 * server. */
bool consensus_pass_keeps_up(const struct consensus *consensus, uint64_t now_ms);
/* Returns for how long a request has waited since `start_ms`, or since a restore last delayed it.
 */
uint64_t consensus_pass_waited_ms(const struct consensus *consensus, uint64_t start_ms,
                                  uint64_t now_ms);
/* Returns true if no entry up to the committed `index` can change `set` or a token. The store
 * then already has the result that a read of `set` would have at that index. Call it only while
 * the worker applies an entry. */
bool consensus_pass_allows(struct consensus *consensus, struct read_set set, raft_index index);

#endif
