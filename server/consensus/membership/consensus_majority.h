#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_MAJORITY_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_MAJORITY_H

/* Decides on the leader whether the other voters keep a healthy majority if one is removed. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* The other voters get this long to store an entry that has been committed without them. */
enum { CONSENSUS_MAJORITY_LAG_MS = 3000 };

/* The evidence for one request. It starts zeroed, and must not be reused for a later request. */
struct consensus_majority_probe {
    uint64_t leadership; /* in which the entry at `index` was proposed, or 0 */
    raft_index index;
    uint64_t committed_ms; /* when that entry was first found committed, or 0 */
};

enum consensus_majority {
    MAJORITY_REMAINS,
    MAJORITY_UNKNOWN, /* Call again in a later event loop iteration. */
    MAJORITY_LOST,    /* A later call can still find that the others have caught up. */
};

/* Returns what would become of the majority without server `id`. May propose an entry, which
 * invalidates pointers into the Raft configuration. MAJORITY_REMAINS holds only for a removal in
 * the same event loop iteration, and resets `probe`. Only the leader may call this. */
enum consensus_majority consensus_majority_without(struct consensus *consensus, raft_id id,
                                                   struct consensus_majority_probe *probe);
/* Writes why the removal of server `id` is refused, and which voters have failed `probe`. */
void consensus_majority_explain(const struct consensus *consensus, raft_id id,
                                const struct consensus_majority_probe *probe, struct errmsg *err);

#endif
