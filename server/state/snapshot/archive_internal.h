#ifndef SERVER_STATE_SNAPSHOT_ARCHIVE_INTERNAL_H
#define SERVER_STATE_SNAPSHOT_ARCHIVE_INTERNAL_H

/* The tar format and the temporary files, which saving and opening an archive have in common. */

#include "server/state/snapshot/archive.h"
#include "server/state/snapshot/sha256.h"
#include "server/state/snapshot/snapshot_internal.h"

enum {
    TAR_BLOCK_BYTES = 512,
    TAR_NAME_BYTES = 100,
    TAR_SIZE_OFFSET = 124,
    TAR_SIZE_BYTES = 12,
    TAR_CHECKSUM_OFFSET = 148,
    TAR_CHECKSUM_BYTES = 8,
    TAR_TYPE_OFFSET = 156,
    ARCHIVE_CHUNK_BYTES = 64 * 1024,
    ARCHIVE_TAIL_BYTES_MAX = 1024 * 1024, /* unpacked bytes allowed after the tar end marker */
    ARCHIVE_PATH_BYTES_MAX = 4096,        /* buffer size for the path of a temporary file */
    GZIP_WINDOW_BITS = 15 + 16, /* Adding 16 selects the gzip wrapper instead of zlib's. */
};

/* A temporary directory for snapshot files. */
struct archive_scratch {
    char path[ARCHIVE_PATH_BYTES_MAX];
    struct snapshot_dir *dir;
    struct wal_files files; /* the system calls of `dir` */
};

/* Converts an errno value to SNAPSHOT_EFULL or SNAPSHOT_EIO. */
int archive_code(int error);
/* If `rc` is SNAPSHOT_EFULL, adds advice for the operator to the message in `err`. Returns `rc`. */
int archive_say_full(int rc, const char *directory, struct errmsg *err);

/* Writes the SHA-256 of `meta` to `sum` as text. Returns a snapshot error code and sets `err`. */
int archive_sum_meta(const struct buffer *meta, char sum[SHA256_TEXT_BYTES + 1],
                     struct errmsg *err);

/* Creates a temporary directory in `directory`. Returns a snapshot error code and sets `err`. Call
 * archive_scratch_close afterwards, also after a failure. */
int archive_scratch_open(struct archive_scratch *scratch, const char *directory,
                         struct errmsg *err);
/* Unlinks the scratch files and removes their directory. Open files stay readable. */
void archive_scratch_remove_names(struct archive_scratch *scratch);
/* Removes the directory with its files, and closes it. Cannot fail. */
void archive_scratch_close(struct archive_scratch *scratch);

#endif
