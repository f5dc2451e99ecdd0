#ifndef RAFT_WAL_INSPECT_H
#define RAFT_WAL_INSPECT_H

/* Read-only inspection of a Raft log, for operators and tests. It runs the recovery code, so it
 * reaches the same result as a server would at startup, but it changes no file and holds no
 * lock. */

#include <stdio.h>

#include "raft/wal.h"

struct wal_inspect_options {
    const char *dir;
    bool records; /* print every record in addition to the segments */
    /* Called after each record with the number of entries read so far. May be NULL. */
    void (*on_progress)(uint64_t records);
};

/* Reads the log, prints one line per segment to `out`, and ends with a summary. Returns 0,
 * WAL_ENOTFOUND if there is no log, or an error of wal_open. After an error, `message`
 * (WAL_ERROR_BYTES_MAX bytes) holds the reason. WAL_ECORRUPT means that a server would refuse to
 * start. An incomplete last batch is not an error, because a server would discard that batch. If a
 * server is using the log, the output warns that the last batch may appear incomplete. */
int wal_inspect(const struct wal_inspect_options *options, FILE *out, char *message);

#endif
