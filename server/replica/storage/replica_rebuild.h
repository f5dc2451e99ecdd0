#ifndef SERVER_REPLICA_STORAGE_REPLICA_REBUILD_H
#define SERVER_REPLICA_STORAGE_REPLICA_REBUILD_H

/* Rebuilds the store at startup, and keeps it out of use until it is current. */

#include "raft/raft.h"
#include "server/replica/replica.h"

enum replica_rebuild_phase {
    REBUILD_BEHIND,     /* The store may lack committed writes. */
    REBUILD_CONFIRMING, /* The read that would prove the opposite is pending. */
    REBUILD_CONFIRMED,  /* The next sweep puts the store into use. */
    REBUILD_DONE,
};

struct replica_rebuild {
    enum replica_rebuild_phase phase;
    struct replica_read read;
    raft_index last_index; /* The end of the log at startup. */
};

struct replica_files;

/* Fills the empty store from the newest usable snapshot that the log continues, and records that in
 * `files`. Returns 0, or an error code with `err` set. A snapshot that does not fit in memory is an
 * error, and changes no file. It may run on a worker thread. */
int replica_rebuild_load(const struct replica *replica, struct replica_files *files,
                         struct errmsg *err);
/* Lets the rebuild continue with the log of `files`, after the loaded snapshot. Cannot fail. */
void replica_rebuild_begin(struct replica *replica, const struct replica_files *files);
/* Advances the phase. Call it at each sweep, before replica_options.on_sweep. */
void replica_rebuild_sweep(struct replica *replica);
/* Returns true if a sweep would advance the phase, and should therefore not wait. */
bool replica_rebuild_needs_sweep(const struct replica *replica);

#endif
