#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_RECOVER_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_RECOVER_H

/* Recovers a cluster that has lost its quorum, using raft/peers.json. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* State of a recovery from lost quorum, in which an operator supplies a new Raft configuration in
 * raft/peers.json. */
struct consensus_recovery {
    bool done; /* the configuration from peers.json was appended to the log */
    /* the configuration to fall back to if a leader overwrites the entry from peers.json */
    struct raft_configuration before;
};

/* If the log ends with an entry from peers.json, adjusts `state` so that the Raft core keeps that
 * configuration even if a leader later overwrites the entry. An earlier start may have written it.
 */
void consensus_recover_complete(struct consensus *consensus, struct raft_state *state);
/* Writes the path of raft/peers.json to `out` and returns whether the file exists. */
bool consensus_recover_path(const struct consensus *consensus, char *out, size_t out_bytes);
/* If peers.json exists, appends its configuration to the log, unless the log already ends with that
 * configuration. The caller must then reopen the log. */
int consensus_recover_write(struct consensus *consensus, const struct raft_state *state,
                            struct errmsg *err);
/* Removes peers.json. Call it once the recovered configuration is durable. */
int consensus_recover_end(struct consensus *consensus, struct errmsg *err);

#endif
