#ifndef SERVER_GOSSIP_SERF_DIR_H
#define SERVER_GOSSIP_SERF_DIR_H

/* What a member keeps in data_dir/serf over a restart, in Consul's files and forms, so that either
 * program goes on where the other has stopped: whom it knew (local.snapshot), and its keys
 * (local.keyring). Files are written by workers, each as a whole: a crash leaves the old one. */

#include <stdbool.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/gossip/core/keyring.h"

enum {
    SERF_DIR_MEMBERS_BYTES_MAX = 16 * 1024 * 1024, /* Consul compacts its file at 128 KiB */
    SERF_DIR_KEYS_BYTES_MAX = 64 * 1024,
};

enum serf_file { SERF_FILE_MEMBERS, SERF_FILE_KEYS, SERF_FILES };

struct serf_dir;

/* Makes the folder. */
int serf_dir_new(uv_loop_t *loop, const char *data_dir, struct serf_dir **out, struct errmsg *err);
/* What was to be written is written still. NULL is accepted. */
void serf_dir_free(struct serf_dir *dir);

/* Appends the addresses ("ip:port", each with a NUL) of those who were alive, and returns how many.
 * None if this member has left since; `after_leave`: even then (rejoin_after_leave).
 * `event_clock`: the next user event's, unchanged if it is not known. Of a damaged file, what can
 * be read. */
size_t serf_dir_read_members(const struct serf_dir *dir, bool after_leave, struct buffer *out,
                             uint64_t *event_clock);
/* A file that is there and cannot be read is an error: without the right key nobody is reached.
 * `out` has no keys if there is no file. */
int serf_dir_read_keys(const struct serf_dir *dir, struct gossip_keyring *out, struct errmsg *err);

/* Writes a file; takes what `content` holds. Of several that wait only the last is written. */
void serf_dir_write(struct serf_dir *dir, enum serf_file file, struct buffer *content);
void serf_dir_write_keys(struct serf_dir *dir, const struct gossip_keyring *keyring);

#endif
