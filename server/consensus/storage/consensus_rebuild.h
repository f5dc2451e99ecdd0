#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_REBUILD_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_REBUILD_H

/* Rebuilds the store at startup, and keeps it out of use until it is current. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum consensus_rebuild_phase {
    REBUILD_BEHIND,     /* The store may lack committed writes. */
    REBUILD_CONFIRMING, /* The read that would prove the opposite is pending. */
    REBUILD_CONFIRMED,  /* The next sweep puts the store into use. */
    REBUILD_DONE,
};

struct consensus_rebuild {
    enum consensus_rebuild_phase phase;
    struct consensus_read read;
    raft_index last_index; /* The end of the log at startup. */
};

struct consensus_files;

/* Fills the empty store from the newest usable snapshot that the log continues, and records that in
 * `files`. Returns 0, or an error code with `err` set. A snapshot that does not fit in memory is an
 * error, and changes no file. It may run on a worker thread. */
int consensus_rebuild_load(const struct consensus *consensus, struct consensus_files *files,
                           struct errmsg *err);
/* Lets the rebuild continue with the log of `files`, after the loaded snapshot. Cannot fail. */
void consensus_rebuild_begin(struct consensus *consensus, const struct consensus_files *files);
/* Advances the phase. Call it at each sweep, before consensus_options.on_sweep. */
void consensus_rebuild_sweep(struct consensus *consensus);
/* Returns true if a sweep would advance the phase, and should therefore not wait. */
bool consensus_rebuild_needs_sweep(const struct consensus *consensus);

#endif
