#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_REJOIN_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_REJOIN_H

/* Brings a server whose Raft log or snapshots are unusable back into its cluster. */

#include <sys/types.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/storage/consensus_files.h"

enum { REJOIN_VOLUMES = 3 }; /* those of data_dir, the log and the snapshots */

struct consensus_rejoin {
    /* This server's files are unusable. It has an empty log in memory, and takes no part in Raft.
     */
    bool active;
    bool damaged; /* At the last attempt, the files failed although the storage was writable. */
    bool granted; /* The old files are being replaced or given up, and are never tried again. */
    raft_term permission_term; /* of the leader's permission to replace them, or 0 */
    uint64_t since_ms;         /* when the files were found unusable */
    uint64_t tried_ms;         /* when the last attempt ended */
    uint64_t retry_ms;         /* when to try them again */
    struct errmsg cause;       /* why the files are unusable, or why they could not be replaced */
    uint64_t request;          /* matches the leader's permission to this run of the server */
    uint64_t request_ms;       /* when to repeat the request */
    uint64_t log_ms;           /* when to repeat the log message */
    uint64_t alarm_until_ms;   /* until when the replaced files are reported as damage */
    /* The volumes when the files were found unusable. Each is 0 if it was unknown. */
    dev_t devices[REJOIN_VOLUMES];
    /* The request of another server that this leader is handling. */
    struct {
        raft_id id; /* 0 if there is none */
        uint64_t request;
        bool confirmed; /* A quorum has confirmed the leadership since the request arrived. */
        struct consensus_read read;
    } peer;
};

/* Returns CONSENSUS_EUNUSABLE if a replacement of the files has begun and not finished, STORE_EIO
 * if that is unknown, and otherwise 0. Sets `err` unless it returns 0. It may run on any thread. */
int consensus_rejoin_check_marker(const struct consensus *consensus, struct errmsg *err);
/* Takes this server out of Raft. Call it during consensus_open. `cause` is copied. */
void consensus_rejoin_begin(struct consensus *consensus, const struct errmsg *cause);
/* Like consensus_rejoin_begin, for a running server whose files are never to be used again. */
void consensus_rejoin_give_up(struct consensus *consensus, const struct errmsg *cause);
/* Handles a MESSAGE_REJOIN from server `from`. Borrows `payload`, and drops a malformed one. */
void consensus_on_rejoin(struct consensus *consensus, raft_id from, struct slice payload);
/* Tries this server's unusable files again, or has them replaced. On the leader, acts on the
 * request of another server. */
void consensus_rejoin_sweep(struct consensus *consensus, uint64_t now_ms);
/* Calls consensus_files_reopen, unless a marker says that the files must not be used. */
int consensus_rejoin_open_files(struct consensus *consensus, struct consensus_files *files,
                                struct errmsg *err);

#endif
