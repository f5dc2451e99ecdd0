#ifndef SERVER_STATE_COMMANDS_READ_SET_H
#define SERVER_STATE_COMMANDS_READ_SET_H

/* Proves, without applying them, that commands leave some keys or a session as they are. A read of
 * those need not wait for the commands. No command's result depends on this module, and it answers
 * "no" whenever it is in doubt or the proof would take too long. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

/* What a read depends on: one session, or else the keys that start with `prefix`. A zeroed read set
 * stands for the whole state. The session and the prefix are borrowed. */
struct read_set {
    const struct uuid *session;
    struct slice prefix;
    bool single; /* The read is of the key `prefix` itself. */
};

/* A proof for consecutive commands. All fields are private. */
struct read_proof {
    struct store_txn *txn;
    struct read_set set;
    struct buffer
        nodes; /* The name and the ID of each node whose sessions the read set involves. */
    size_t work_bytes;
    bool first; /* No command has been added. */
};

/* Begins a proof for the commands that follow the state in `txn`. Returns false if none is
 * possible. In any case, the caller must call read_proof_end. */
bool read_proof_begin(struct read_proof *proof, struct store_txn *txn, struct read_set set);
/* Adds the next encoded command. Returns true if it cannot change the read set, provided that the
 * proof has not failed before and `txn` ends well. Removing old tombstones does not count as a
 * change, although it can lower a listing's index. Only the first command can change ACL records,
 * if command_may_change_acls says so. */
bool read_proof_add(struct read_proof *proof, struct slice command);
void read_proof_end(struct read_proof *proof);

/* Returns true if the command is the last of a restore that may change a token, policy or role of
 * the state in `txn`. This reads all tokens of the backup. */
bool command_may_change_acls(struct store_txn *txn, struct slice command);

#endif
