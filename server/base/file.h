#ifndef SERVER_BASE_FILE_H
#define SERVER_BASE_FILE_H

/* Reading and writing small files as a whole. The operations block, borrow their arguments, and
 * return 0 or a positive errno value. New files get mode 0600. The Raft log and the snapshots use
 * separate file operations, into which tests can inject faults. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Appends everything that can be read from `fd` to `out`, and leaves `fd` open. Returns EFBIG if
 * there are more than `bytes_max` bytes. After an error, `out` may contain part of the data. */
int file_read_fd(int fd, size_t bytes_max, struct buffer *out);

/* Opens the file at `path` and reads it as file_read_fd does. */
int file_read(const char *path, size_t bytes_max, struct buffer *out);

/* Creates or truncates the file at `path`, writes `content` and syncs the file. A crash can leave
 * the file incomplete. To make the name of a new file durable, call file_sync_directory
 * afterwards. */
int file_write_synced(const char *path, struct slice content);

/* Replaces the file `name` in `directory` atomically, by way of "`name`.tmp". If `durable` is true,
 * the new content is on disk when the function returns 0. If writing or renaming fails, the old
 * file is unchanged and the temporary file is removed. */
int file_replace(const char *directory, const char *name, struct slice content, bool durable);

/* Makes the creations, renames and deletions in a directory durable. */
int file_sync_directory(const char *path);

/* Returns true if the errno value blames the disk, and not a wrong path or permission. */
bool file_is_disk_fault(int error);

#endif
