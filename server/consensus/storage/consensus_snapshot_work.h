#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_WORK_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_WORK_H

/* The jobs that consensus_snapshot.c runs on worker threads, also for fetches. */

#include <uv.h>

#include "server/consensus/message.h"
#include "server/consensus/storage/consensus_snapshot.h"

enum snapshot_step {
    SNAPSHOT_TAKE,
    SNAPSHOT_RECEIVE,
    SNAPSHOT_FINISH,
    SNAPSHOT_LOAD,
    SNAPSHOT_COMPACT,
    SNAPSHOT_VERIFY
};

/* A slow snapshot operation that runs on a worker thread: writing a new snapshot, storing a
 * received chunk, verifying a received snapshot, loading one into the store, compacting the store,
 * or verifying the files. */
struct consensus_snapshot_work {
    uv_work_t request;
    struct consensus *consensus;
    enum snapshot_step step;
    struct snapshot_dir *dir;
    struct snapshot_task task;
    struct snapshot_writer *writer;
    struct snapshot_receive *receive;
    struct snapshot_meta meta;
    /* the snapshot to remove after a success, unless its index is 0 */
    struct snapshot_meta unusable;
    struct buffer data; /* the received chunk, which belongs at `offset` in the file */
    uint64_t offset;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    bool log_damaged;
    int rc;
    struct errmsg err;
};

/* Starts a job on a worker thread. Takes ownership of `writer` and `receive`, and copies
 * `meta` and `message`. */
void consensus_snapshot_start(struct consensus *consensus, enum snapshot_step step,
                              struct snapshot_writer *writer, struct snapshot_receive *receive,
                              const struct snapshot_meta *meta,
                              const struct message_snapshot *message);

#endif
