#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_COMPACT_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_COMPACT_H

/* Returns the store's unused memory, while entries are applied as usual. */

#include "kv/store.h"
#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* The store is compacted once its free pages take this much more than half of the used ones. */
    CONSENSUS_COMPACT_FREE_BYTES = 16 * 1024 * 1024,
    /* The pages must stay free for this long, so that a burst of writes can reuse them. */
    CONSENSUS_COMPACT_DELAY_MS = 5000,
};

struct consensus_compact {
    uint64_t since_ms; /* when the store last had few free pages, or a compaction ended */
    unsigned failures; /* the copies that were discarded since the store last had few free pages */

    /* The other fields belong to the worker while a step runs. */
    enum { COMPACT_COPY, COMPACT_REPLAY, COMPACT_RELEASE } step;
    struct store *copy;
    raft_index copy_index; /* the last entry that `copy` contains */
    struct buffer entries; /* those that follow it, each as its term and its command */
    unsigned replays;
    struct store_txn replaced; /* keeps the former state, so that a worker frees it */
    int rc;
};

/* Starts a compaction if one is due. */
void consensus_compact_tick(struct consensus *consensus, uint64_t now_ms);
/* Runs the next step, on a worker thread. */
void consensus_compact_work(struct consensus *consensus);
/* Takes the result of that step, and starts the next one if there is any. */
void consensus_compact_worked(struct consensus *consensus);
/* Frees what a compaction holds. No step may be running on another thread. */
void consensus_compact_release(struct consensus *consensus);

#endif
