#ifndef SERVER_GOSSIP_SERF_DIR_H
#define SERVER_GOSSIP_SERF_DIR_H

/* The files in data_dir/serf, which survive a restart: local.snapshot lists the known members, and
 * local.keyring holds the gossip keys. The WAN pool has remote.snapshot and remote.keyring. All use
 * Consul's formats, so either program can continue from the other's files. A worker thread replaces
 * each file atomically, so a crash leaves the old version intact. */

#include <stdbool.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/gossip/core/gossip.h"

enum {
    /* Maximum size of serf/local.snapshot that is read. Consul compacts the file at 128 KiB. */
    SERF_DIR_MEMBERS_BYTES_MAX = 16 * 1024 * 1024,
    /* Maximum size of serf/local.keyring. */
    SERF_DIR_KEYS_BYTES_MAX = 64 * 1024,
};

enum serf_file {
    SERF_FILE_MEMBERS,
    SERF_FILE_KEYS,
    /* untried.keyring, a copy of local.keyring that exists while its key comes from `encrypt` and
     * the agent has not met another member. Consul and the WAN pool do not have this file. */
    SERF_FILE_UNTRIED_KEYS,
    SERF_FILE_USED_KEYS, /* used.digests, which holds membership_keys.used */
    SERF_FILES
};

struct serf_dir;

/* Creates data_dir/serf if it does not exist. If `wan` is set, the handle refers to the remote.*
 * files wherever this header says local.*. Returns 0 and stores a handle in `out`, which the
 * caller frees with serf_dir_free(). Returns -1 and fills `err` on failure. */
int serf_dir_new(uv_loop_t *loop, const char *data_dir, bool wan, struct serf_dir **out,
                 struct errmsg *err);
/* Frees the handle once all pending writes have finished. Accepts NULL. */
void serf_dir_free(struct serf_dir *dir);
/* Returns true and fills `out` if the keys could not be read, or a file cannot be written. */
bool serf_dir_problem(const struct serf_dir *dir, struct errmsg *out);

/* Reads local.snapshot and appends the members' addresses to `out` as NUL-terminated "ip:port"
 * strings. Returns the number of addresses. Addresses saved before a graceful leave are omitted
 * unless `after_leave` (rejoin_after_leave) is set. If the file records the Lamport time of user
 * events, stores the time of the next event in `event_clock`. Never fails: invalid lines are
 * skipped, and an unreadable file counts as empty. */
size_t serf_dir_read_members(const struct serf_dir *dir, bool after_leave, struct buffer *out,
                             uint64_t *event_clock);
/* Appends the content of local.snapshot to `out`. An unreadable file counts as empty. */
void serf_dir_read_snapshot(const struct serf_dir *dir, struct buffer *out);
/* Reads a file of keys into `out`. If the file does not exist, `out` is left empty. Returns 0 on
 * success. Returns -1 and fills `err` if the file is unreadable or invalid. That is an error
 * because the agent cannot reach any member without the right key. */
int serf_dir_read_keys(const struct serf_dir *dir, enum serf_file file, struct gossip_keyring *out,
                       struct errmsg *err);

/* Replaces a file in the background. Takes over the memory of `content` and leaves the buffer
 * empty. If several writes to one file are pending, only the last is performed. A write error is
 * logged. */
void serf_dir_write(struct serf_dir *dir, enum serf_file file, struct buffer *content);
/* Saves a copy of `keyring` to `file` in the background, using serf_dir_write(). */
void serf_dir_write_keys(struct serf_dir *dir, enum serf_file file,
                         const struct gossip_keyring *keyring);
/* Makes `gossip` respond to key changes only after the pending writes, and with their result.
 * `gossip` must stay valid until serf_dir_free(). Accepts a NULL `dir`. */
void serf_dir_await_keys(struct serf_dir *dir, struct gossip *gossip);
/* Removes a file in the background. The file need not exist. */
void serf_dir_remove(struct serf_dir *dir, enum serf_file file);

#endif
