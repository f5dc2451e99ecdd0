#ifndef SERVER_BASE_DATA_FORMAT_H
#define SERVER_BASE_DATA_FORMAT_H

/* The file data_dir/format of a server. It holds the feature level that a version must support to
 * use the directory, so that any other version stops before it changes anything. Above level 9, the
 * version that wrote the file follows after a space. All functions borrow their arguments. */

#include "kv/util/errmsg.h"
#include "kv/util/feature_level.h"
#include "server/base/file_queue.h"

/* Checks that this version can use `data_dir`, and marks a directory without a Raft log with
 * FEATURE_LEVEL_STORED_MIN. Also adds the file `mdb`, which makes Consul's servers refuse the
 * directory (Consul 1.8.7 and 1.16.4). Call it before anything else writes to the directory.
 * Returns 0, or -1 with `err` set if the format cannot be read or written, if a Consul server has
 * run there, or if the directory belongs to a later version, or to a cluster below
 * FEATURE_LEVEL_STORED_MIN. */
int data_format_check(const char *data_dir, struct errmsg *err);
/* Queues a durable write of `level` to the file. The queue logs a failure. */
void data_format_save(struct file_queue *queue, const char *data_dir, enum feature_level level);
/* Returns the level in the file, or FEATURE_LEVEL_STORED_MIN if there is none. `data_dir` may be
 * NULL. */
enum feature_level data_format_load(const char *data_dir);

enum data_content {
    DATA_NONE,     /* The directory has no Raft state. */
    DATA_LOG,      /* It has a Raft log, or cannot be read. */
    DATA_LOG_LOST, /* It has no log, but its other files show that it had one. */
};
/* Returns what `data_dir` contains. Changes nothing, and cannot fail. */
enum data_content data_format_content(const char *data_dir);

#endif
