#ifndef SERVER_STATE_SNAPSHOT_SNAPSHOT_INTERNAL_H
#define SERVER_STATE_SNAPSHOT_SNAPSHOT_INTERNAL_H

/* Declarations shared within the snapshot module: the file layout
 * (docs/internals/formats.md), the directory and its file names, and the reader that
 * verifies snapshot files. */

#include <assert.h>
#include <sys/types.h>

#include "kv/util/buffer.h"
#include "raft/crc32c.h"
#include "raft/wal_file.h"
#include "server/state/snapshot/snapshot.h"

/* --- File layout --- */

enum {
    SNAPSHOT_FORMAT_VERSION = 1,
    /* size of the fixed header fields, which precede the Raft configuration */
    SNAPSHOT_HEAD_BYTES = 60,
    SNAPSHOT_HEAD_END_BYTES = 4,
    SNAPSHOT_BLOCK_HEAD_BYTES = 16,
    /* The writer starts a new block once the records in the current one reach this size. */
    SNAPSHOT_BLOCK_BYTES = 64 * 1024,
    /* The maximum payload of a block: an almost full block plus the largest record. */
    SNAPSHOT_BLOCK_BYTES_MAX = SNAPSHOT_BLOCK_BYTES + SNAPSHOT_RECORD_BYTES_MAX + 8,
    /* the table number in a block header that marks the block as the file's trailer */
    SNAPSHOT_TRAILER_TABLE = 0xffff,
    SNAPSHOT_TRAILER_BYTES = 40,
    /* The maximum size of the header, including the configuration and the checksum. */
    SNAPSHOT_HEADER_BYTES_MAX =
        SNAPSHOT_HEAD_BYTES + RAFT_CONFIGURATION_BYTES_MAX + SNAPSHOT_HEAD_END_BYTES,
};

/* Describes the state in `txn` as this program writes it. */
struct written_by snapshot_written_by(struct store_txn *txn);
void snapshot_header_encode(const struct crc32c *crc32c, const struct snapshot_meta *meta,
                            struct buffer *out);
/* Fills in the 16-byte block header at the start of `bytes`. The payload must already follow it. */
void snapshot_block_seal(const struct crc32c *crc32c, uint16_t number, uint32_t count, char *bytes,
                         size_t size);
void snapshot_trailer_encode(const struct crc32c *crc32c, uint64_t records,
                             const struct snapshot_meta *meta, struct buffer *out);
/* Decodes an untrusted trailer. Returns SNAPSHOT_ECORRUPT if it is invalid. */
int snapshot_trailer_decode(const struct crc32c *crc32c, struct slice bytes, uint64_t *records,
                            uint64_t *file_bytes, uint32_t *checksum);

/* Writes all `size` bytes at `offset`. Returns 0 or a negative errno. */
int snapshot_write_all(const struct wal_files *ops, int fd, const void *data, size_t size,
                       uint64_t offset);

/* --- The snapshot directory --- */

/* An open snapshot directory. Its fields do not change after it is opened. */
struct snapshot_dir {
    char *path;
    int fd;
    const struct wal_files *ops;
    struct crc32c crc32c;
};
/* Like snapshot_dir_open, but uses the borrowed system calls `ops`. NULL selects the real ones. */
int snapshot_dir_open_with(const char *path, const struct wal_files *ops, struct snapshot_dir **out,
                           struct errmsg *err);
/* Opens the directory without creating or syncing it. Fails with SNAPSHOT_ENOTFOUND if it is
 * missing. */
int snapshot_dir_open_existing(const char *path, struct snapshot_dir **out, struct errmsg *err);

enum snapshot_name_kind {
    SNAPSHOT_NAME_OTHER,
    SNAPSHOT_NAME_WHOLE,   /* <term>-<index>.snapshot */
    SNAPSHOT_NAME_NEW,     /* <term>-<index>.snapshot.new: being written */
    SNAPSHOT_NAME_PARTIAL, /* <term>-<index>-<bytes>-<checksum>.partial: being received */
};
void snapshot_name(const struct snapshot_meta *meta, enum snapshot_name_kind kind,
                   char out[SNAPSHOT_NAME_BYTES_MAX]);
/* Parses a name made by snapshot_name, and stores the values that it contains in `*meta`. */
enum snapshot_name_kind snapshot_name_parse(const char *name, struct snapshot_meta *meta);

/* Calls `visit` for each directory entry. Stops at the first nonzero result and returns it. */
int snapshot_dir_visit(struct snapshot_dir *dir,
                       int (*visit)(void *context, const char *name, struct errmsg *err),
                       void *context, struct errmsg *err);
int snapshot_dir_remove(struct snapshot_dir *dir, const char *name, struct errmsg *err);
/* Opens the directory's path again, and creates it if an operator has removed it. Other threads may
 * use `dir` meanwhile. After a failure, `dir` is unchanged. */
void snapshot_dir_reopen(const struct snapshot_dir *dir);
/* Renames a synced file to its final name and syncs the directory. */
int snapshot_dir_publish(struct snapshot_dir *dir, const char *from, const char *to,
                         struct errmsg *err);
/* Converts a negative errno to SNAPSHOT_EFULL or SNAPSHOT_EIO and writes a message to `err`. */
int snapshot_error_errno(struct errmsg *err, int error, const struct snapshot_dir *dir,
                         const char *name, const char *what);

/* --- Reading. Every byte is verified before it is used. --- */

struct snapshot_reader {
    struct snapshot_dir *dir; /* borrowed */
    struct snapshot_task *task;
    struct errmsg *err;
    char name[SNAPSHOT_NAME_BYTES_MAX];
    int fd;
    /* The file's metadata: `bytes` and `checksum` come from its trailer, the rest from its
     * header. */
    struct snapshot_meta meta;
    size_t header_bytes;
    uint32_t header_crc;
    uint64_t offset;        /* file offset of the next block */
    uint32_t crc;           /* CRC of all bytes before `offset` */
    uint64_t records;       /* number of records returned so far */
    enum store_table table; /* the table of `block`, or STORE_META before the first block */
    struct buffer block;
    struct reader at;  /* read position in `block` */
    uint32_t left;     /* number of unread records in `block` */
    struct buffer key; /* the previous key, used to check the sort order */
};
/* Opens a snapshot file and verifies its header and trailer. `task` may be NULL. On failure,
 * nothing is left open. Errors include SNAPSHOT_ENOTFOUND, SNAPSHOT_ECORRUPT and
 * SNAPSHOT_EFORMAT. */
int snapshot_reader_open(struct snapshot_reader *reader, struct snapshot_dir *dir, const char *name,
                         struct snapshot_task *task, struct errmsg *err);
/* Returns the next record, which is valid until the next call. SNAPSHOT_ENOTFOUND means that no
 * records are left and the whole file has been verified. */
int snapshot_reader_next(struct snapshot_reader *reader, enum store_table *table, struct slice *key,
                         struct slice *value);
/* Moves the reader back to the first record. */
void snapshot_reader_rewind(struct snapshot_reader *reader);
void snapshot_reader_close(struct snapshot_reader *reader);

#endif
