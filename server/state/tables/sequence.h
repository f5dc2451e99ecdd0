#ifndef SERVER_STATE_TABLES_SEQUENCE_H
#define SERVER_STATE_TABLES_SEQUENCE_H

/* Keeps a write that has failed from taking effect after a later one.
 *
 * A failed write may still lie in a paused server's socket, or in a cut link. The agent to which
 * the client is connected therefore numbers its writes, and says with each one which of the earlier
 * ones it has given up. Every server stores that in STORE_SEQUENCE when it applies the write, and
 * refuses those earlier writes from then on. The order of the log decides, so no clock is compared
 * with another. These rules must not change without a new feature level. */

#include "kv/store.h"
#include "kv/util/uuid.h"

enum {
    SEQUENCE_SPARED_MAX = 256,    /* Maximum count of the numbers in sequence.spared. */
    SEQUENCE_RECORDS_MAX = 16384, /* A further agent replaces a record that has long not changed. */
};

/* The position of one write among those of its agent. */
struct write_sequence {
    /* Identifies the agent. It is a secret, because whoever knows it can make that agent's writes
     * fail. The node's name and ID are public. */
    struct uuid source;
    uint64_t start;  /* Rises with each start of the agent, which ends all its earlier writes. */
    uint64_t number; /* Rises with each write of that process. */
    /* The writes with a number below `cut` have ended, except those in `spared`. For each of these,
     * `spared` has a u32 with the distance of its number from `cut`. While `cut` stays the same,
     * numbers only leave the list. */
    uint64_t cut;
    struct slice spared;
};

/* Appends the encoded sequence to `out`. Sets out->failed if memory runs out. */
void sequence_encode(struct buffer *out, const struct write_sequence *sequence);
/* Decodes untrusted bytes, from which `out` borrows. Returns false if they are malformed. */
bool sequence_decode(struct slice bytes, struct write_sequence *out);

/* Stores what the write at the Raft index `index` says about the earlier writes of its agent.
 * Returns false if the write itself must be refused, because its agent has given it up.
 * `sequence` must not borrow from `txn`. */
bool sequence_admit(struct store_txn *txn, uint64_t index, const struct write_sequence *sequence);

#endif
