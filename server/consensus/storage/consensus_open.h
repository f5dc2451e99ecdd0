#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_OPEN_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_OPEN_H

/* Starts the store and the Raft core from the files. */

#include <assert.h>

#include "server/consensus/consensus.h"
#include "server/consensus/storage/consensus_files.h"
#include "server/net/link.h"

enum {
    /* A follower whose connection to the leader breaks waits a random time of up to this long
     * before it starts an election, so that the followers do not split the vote. */
    CONSENSUS_LOST_SPREAD_MS = 25,
    /* Target size of the entries in one append request. */
    CONSENSUS_APPEND_BYTES_MAX = 128 * 1024,
    CONSENSUS_INFLIGHT_MAX = 64, /* most unacknowledged append requests to one follower */
    /* Most uncommitted entries in the leader's log before new writes must wait. */
    CONSENSUS_UNCOMMITTED_MAX = 64 * 1024,
    CONSENSUS_TERM_SKIP_MAX = 4096, /* raft_options.term_skip_max */
    /* A rejected log gets no pre-vote for this long. The majority may need a server with the
     * largest raft_multiplier, which campaigns within 20 s. */
    CONSENSUS_WITHHOLD_MS = 30 * 1000,
};

static_assert(CONSENSUS_APPEND_BYTES_MAX * CONSENSUS_INFLIGHT_MAX <= (int)LINK_QUEUE_BYTES_MAX / 2,
              "what is in flight to a follower fits its link");

/* Opens the store, the log and the snapshots, and creates the Raft core. Unusable files are no
 * failure; see consensus_rejoin.c. Returns 0, or an error code with `err` set. After a failure,
 * consensus_free cleans up. */
int consensus_open_parts(struct consensus *consensus, struct errmsg *err);

/* Restarts the Raft core of a server that has run without files, and takes ownership of the content
 * of `files`. Ends the process after an error that would also fail a start. */
void consensus_open_resume(struct consensus *consensus, struct consensus_files *files);
/* Closes the files of a running server, empties its store, and continues as if the files had been
 * damaged at startup. `cause` is copied. The server must not lead, and no worker may be using the
 * files or writing to the store. Returns false, and changes nothing, if memory is short. */
bool consensus_open_give_up(struct consensus *consensus, const struct errmsg *cause);

#endif
