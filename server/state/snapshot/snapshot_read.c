/* Reads, verifies and loads snapshot files. All validation of their content happens here. A file
 * may have been damaged on disk or by the server that sent it. The error then names the file and
 * the offset. */

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/state/snapshot/snapshot_internal.h"

/* To load a snapshot, the store needs free space for the file's size plus a margin. The margin is
 * the file's size divided by this number. */
enum { SNAPSHOT_LOAD_MARGIN_FRACTION = 8 };

static int snapshot_reader_corrupt(const struct snapshot_reader *reader, uint64_t offset,
                                   const char *what)
{
    return errmsg_set(reader->err, SNAPSHOT_ECORRUPT, "%s/%s: offset %" PRIu64 ": %s",
                      reader->dir->path, reader->name, offset, what);
}

/* Reads exactly `size` bytes. The caller has checked that the file is long enough. */
static int snapshot_reader_bytes(const struct snapshot_reader *reader, uint64_t offset, char *out,
                                 size_t size)
{
    const int error = wal_read_all(reader->dir->ops, reader->fd, out, size, offset);

    if (error == -ENODATA) {
        return snapshot_reader_corrupt(reader, offset,
                                       "the file was truncated while it was being read");
    }
    if (error != 0) {
        return errmsg_set(reader->err, SNAPSHOT_EIO, "%s/%s: read at offset %" PRIu64 ": %s",
                          reader->dir->path, reader->name, offset, strerror(-error));
    }
    return SNAPSHOT_OK;
}

/* --- Header and trailer --- */

void snapshot_reader_rewind(struct snapshot_reader *reader)
{
    reader->offset = reader->header_bytes;
    reader->crc = reader->header_crc;
    reader->records = 0;
    reader->left = 0;
    reader->table = STORE_META;
}

/* Parses the fixed header fields. `*configuration_size` receives the size of the Raft configuration
 * that follows them. */
static int snapshot_reader_head(struct snapshot_reader *reader, uint64_t file_bytes,
                                const char bytes[SNAPSHOT_HEAD_BYTES], size_t *configuration_size)
{
    struct reader head = reader_from(slice_from(bytes, SNAPSHOT_HEAD_BYTES));
    const struct slice magic = reader_bytes(&head, 8);
    const uint32_t version = reader_u32(&head);
    const uint32_t size = reader_u32(&head);

    if (!slice_equal(magic, SLICE_LITERAL("PCSNAPSH"))) {
        return snapshot_reader_corrupt(reader, 0, "not a snapshot");
    }
    /* Check the version before the checksum, because a newer format may store the checksum
     * elsewhere. */
    if (version > SNAPSHOT_FORMAT_VERSION) {
        return errmsg_set(reader->err, SNAPSHOT_EFORMAT,
                          "%s/%s: written in format %u, newer than the supported format %d; run "
                          "the newer version of Proconsul",
                          reader->dir->path, reader->name, version, SNAPSHOT_FORMAT_VERSION);
    }
    if (version == 0 || size > RAFT_CONFIGURATION_BYTES_MAX ||
        file_bytes < (uint64_t)SNAPSHOT_HEAD_BYTES + size + SNAPSHOT_HEAD_END_BYTES +
                         SNAPSHOT_TRAILER_BYTES) {
        return snapshot_reader_corrupt(reader, 8, "invalid header");
    }
    reader->meta.index = reader_u64(&head);
    reader->meta.term = reader_u64(&head);
    reader->meta.configuration.index = reader_u64(&head);
    const uint8_t level = reader_u8(&head);

    reader->meta.written_by =
        written_by_other(reader_bytes(&head, WRITTEN_BY_VERSION_BYTES), level);
    *configuration_size = size;
    return SNAPSHOT_OK;
}

static int snapshot_reader_check_level(const struct snapshot_reader *reader)
{
    char path[ERRMSG_BYTES_MAX];

    (void)snprintf(path, sizeof(path), "%s/%s", reader->dir->path, reader->name);
    return written_by_check(&reader->meta.written_by, path, SNAPSHOT_ELEVEL, reader->err);
}

static int snapshot_reader_header(struct snapshot_reader *reader, uint64_t file_bytes)
{
    char bytes[SNAPSHOT_HEADER_BYTES_MAX];
    size_t size = 0;

    if (file_bytes < SNAPSHOT_HEAD_BYTES) {
        return snapshot_reader_corrupt(reader, 0, "the file is too short to contain a header");
    }
    int rc = snapshot_reader_bytes(reader, 0, bytes, SNAPSHOT_HEAD_BYTES);
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_reader_head(reader, file_bytes, bytes, &size);
    }
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_reader_bytes(reader, SNAPSHOT_HEAD_BYTES, bytes + SNAPSHOT_HEAD_BYTES,
                                   size + SNAPSHOT_HEAD_END_BYTES);
    }
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    const size_t checked = SNAPSHOT_HEAD_BYTES + size;
    struct reader end = reader_from(slice_from(bytes + checked, SNAPSHOT_HEAD_END_BYTES));
    if (reader_u32(&end) != crc32c_update(&reader->dir->crc32c, 0, bytes, checked)) {
        return snapshot_reader_corrupt(reader, 0, "the header is damaged");
    }
    /* The level is checked after the checksum, so that damage does not pass for a later release. It
     * is checked before everything else, which that release may encode differently. */
    rc = snapshot_reader_check_level(reader);
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    const raft_index configuration_index = reader->meta.configuration.index;
    if (reader->meta.index == 0 || reader->meta.index > UINT64_MAX / 4 || reader->meta.term == 0 ||
        configuration_index > reader->meta.index ||
        raft_configuration_decode(bytes + SNAPSHOT_HEAD_BYTES, size, &reader->meta.configuration) !=
            RAFT_OK) {
        return snapshot_reader_corrupt(reader, 16,
                                       "invalid index, term or configuration in the header");
    }
    reader->meta.configuration.index = configuration_index;
    reader->header_bytes = checked + SNAPSHOT_HEAD_END_BYTES;
    reader->header_crc = crc32c_update(&reader->dir->crc32c, 0, bytes, reader->header_bytes);
    snapshot_reader_rewind(reader);
    return SNAPSHOT_OK;
}

static int snapshot_reader_trailer(struct snapshot_reader *reader, uint64_t file_bytes)
{
    const uint64_t offset = file_bytes - SNAPSHOT_TRAILER_BYTES;
    char bytes[SNAPSHOT_TRAILER_BYTES];
    uint64_t records = 0;
    uint64_t claimed_bytes = 0;

    const int rc = snapshot_reader_bytes(reader, offset, bytes, sizeof(bytes));
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    if (snapshot_trailer_decode(&reader->dir->crc32c, slice_from(bytes, sizeof(bytes)), &records,
                                &claimed_bytes, &reader->meta.checksum) != SNAPSHOT_OK ||
        claimed_bytes != file_bytes) {
        return snapshot_reader_corrupt(reader, offset, "the end of the file is missing or damaged");
    }
    reader->meta.bytes = file_bytes;
    return SNAPSHOT_OK;
}

/* --- Opening and closing --- */

int snapshot_reader_open(struct snapshot_reader *reader, struct snapshot_dir *dir, const char *name,
                         struct snapshot_task *task, struct errmsg *err)
{
    const struct wal_files *ops = dir->ops;
    uint64_t bytes = 0;

    *reader = (struct snapshot_reader){.dir = dir, .task = task, .err = err};
    assert(strlen(name) < sizeof(reader->name));
    memcpy(reader->name, name, strlen(name) + 1);
    reader->fd = ops->open(ops->context, dir->fd, name, WAL_FILE_READ);
    if (reader->fd == -ENOENT) {
        return errmsg_set(err, SNAPSHOT_ENOTFOUND, "%s/%s: open: %s", dir->path, name,
                          strerror(ENOENT));
    }
    if (reader->fd < 0) {
        return snapshot_error_errno(err, reader->fd, dir, name, "open");
    }
    int rc = SNAPSHOT_OK;
    const int error = ops->size(ops->context, reader->fd, &bytes);
    if (error == -EINVAL || (error == 0 && bytes > SNAPSHOT_FILE_BYTES_MAX)) {
        rc =
            snapshot_reader_corrupt(reader, 0, "not a regular file, or too large to be a snapshot");
    } else if (error != 0) {
        rc = snapshot_error_errno(err, error, dir, name, "stat");
    }
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_reader_header(reader, bytes);
    }
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_reader_trailer(reader, bytes);
    }
    if (rc != SNAPSHOT_OK) {
        snapshot_reader_close(reader);
    }
    return rc;
}

void snapshot_reader_close(struct snapshot_reader *reader)
{
    if (reader->fd >= 0) {
        reader->dir->ops->close(reader->dir->ops->context, reader->fd);
        reader->fd = -1;
    }
    buffer_deinit(&reader->block);
    buffer_deinit(&reader->key);
}

/* --- Blocks and records --- */

/* After the last block, checks that the trailer's record count and checksum match the data that was
 * read. */
static int snapshot_reader_end(struct snapshot_reader *reader)
{
    char bytes[SNAPSHOT_TRAILER_BYTES];
    uint64_t records = 0;
    uint64_t file_bytes = 0;
    uint32_t checksum = 0;

    const int rc = snapshot_reader_bytes(reader, reader->offset, bytes, sizeof(bytes));
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    if (snapshot_trailer_decode(&reader->dir->crc32c, slice_from(bytes, sizeof(bytes)), &records,
                                &file_bytes, &checksum) != SNAPSHOT_OK ||
        file_bytes != reader->meta.bytes) {
        return snapshot_reader_corrupt(reader, reader->offset,
                                       "the end of the file is missing or damaged");
    }
    if (records != reader->records || checksum != reader->crc) {
        return snapshot_reader_corrupt(
            reader, reader->offset,
            "the file's checksum or record count does not match its content");
    }
    return SNAPSHOT_ENOTFOUND;
}

/* Reads and verifies the next block. Returns SNAPSHOT_ENOTFOUND at the end of a valid file. */
static int snapshot_reader_block(struct snapshot_reader *reader)
{
    const uint64_t end = reader->meta.bytes - SNAPSHOT_TRAILER_BYTES;
    char head[SNAPSHOT_BLOCK_HEAD_BYTES];

    assert(reader->offset <= end);
    if (reader->offset == end) {
        return snapshot_reader_end(reader);
    }
    if (end - reader->offset < sizeof(head)) {
        return snapshot_reader_corrupt(reader, reader->offset, "truncated block");
    }
    int rc = snapshot_reader_bytes(reader, reader->offset, head, sizeof(head));
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    struct reader fields = reader_from(slice_from(head, sizeof(head)));
    const uint32_t crc = reader_u32(&fields);
    const uint32_t size = reader_u32(&fields);
    const uint32_t count = reader_u32(&fields);
    const uint16_t number = reader_u16(&fields);
    if (size > SNAPSHOT_BLOCK_BYTES_MAX || size > end - reader->offset - sizeof(head)) {
        return snapshot_reader_corrupt(reader, reader->offset, "invalid block size");
    }
    buffer_clear(&reader->block);
    buffer_append(&reader->block, head, sizeof(head));
    char *payload = buffer_reserve(&reader->block, size);
    if (payload == NULL) {
        return errmsg_set(reader->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    rc = snapshot_reader_bytes(reader, reader->offset + sizeof(head), payload, size);
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    reader->block.size += size;
    const char *bytes = reader->block.data;
    if (crc != crc32c_update(&reader->dir->crc32c, 0, bytes + 4, reader->block.size - 4)) {
        return snapshot_reader_corrupt(reader, reader->offset, "damaged block (checksum mismatch)");
    }
    if (number == STORE_META || number >= STORE_TABLE_COUNT || number < reader->table ||
        count == 0 || head[14] != 0 || head[15] != 0) {
        return snapshot_reader_corrupt(reader, reader->offset,
                                       "invalid block header, or block out of order");
    }
    if (number != reader->table) {
        buffer_clear(&reader->key);
    }
    reader->table = (enum store_table)number;
    reader->left = count;
    reader->at = reader_from(slice_from(bytes + sizeof(head), size));
    reader->crc = crc32c_update(&reader->dir->crc32c, reader->crc, bytes, reader->block.size);
    reader->offset += reader->block.size;
    if (reader->task != NULL) {
        atomic_store(&reader->task->bytes, reader->offset);
        if (atomic_load(&reader->task->cancel)) {
            return errmsg_set(reader->err, SNAPSHOT_ECANCELLED, "cancelled");
        }
    }
    return SNAPSHOT_OK;
}

int snapshot_reader_next(struct snapshot_reader *reader, enum store_table *table, struct slice *key,
                         struct slice *value)
{
    const enum store_table table_before = reader->table;

    if (reader->left == 0) {
        const int rc = snapshot_reader_block(reader);
        if (rc != SNAPSHOT_OK) {
            return rc;
        }
    }
    const struct slice found_key = reader_string(&reader->at);
    const struct slice found_value = reader_string(&reader->at);
    const bool first = reader->table != table_before;
    reader->left--;
    if (reader->at.failed || (reader->left == 0 && !reader_done(&reader->at))) {
        return snapshot_reader_corrupt(reader, reader->offset,
                                       "the block that ends here is malformed");
    }
    if (!first && slice_compare(found_key, buffer_slice(&reader->key)) <= 0) {
        return snapshot_reader_corrupt(reader, reader->offset,
                                       "the block that ends here has records out of order");
    }
    buffer_clear(&reader->key);
    buffer_append_slice(&reader->key, found_key);
    if (reader->key.failed) {
        return errmsg_set(reader->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    reader->records++;
    *table = reader->table;
    *key = found_key;
    *value = found_value;
    return SNAPSHOT_OK;
}

/* --- Whole files --- */

static int snapshot_reader_drain(struct snapshot_reader *reader)
{
    enum store_table table;
    struct slice key;
    struct slice value;
    int rc;

    do {
        rc = snapshot_reader_next(reader, &table, &key, &value);
    } while (rc == SNAPSHOT_OK);
    return rc == SNAPSHOT_ENOTFOUND ? SNAPSHOT_OK : rc;
}

/* Opens the snapshot that `meta` identifies, and checks that its index, term, size and checksum
 * match. */
static int snapshot_reader_open_meta(struct snapshot_reader *reader, struct snapshot_dir *dir,
                                     const struct snapshot_meta *meta, struct snapshot_task *task,
                                     struct errmsg *err)
{
    char name[SNAPSHOT_NAME_BYTES_MAX];

    snapshot_name(meta, SNAPSHOT_NAME_WHOLE, name);
    const int rc = snapshot_reader_open(reader, dir, name, task, err);
    if (rc == SNAPSHOT_OK &&
        (reader->meta.index != meta->index || reader->meta.term != meta->term ||
         reader->meta.bytes != meta->bytes || reader->meta.checksum != meta->checksum)) {
        const int code =
            snapshot_reader_corrupt(reader, 0, "the file is not the expected snapshot");
        snapshot_reader_close(reader);
        return code;
    }
    return rc;
}

int snapshot_verify(struct snapshot_dir *dir, const struct snapshot_meta *meta,
                    struct snapshot_task *task, struct errmsg *err)
{
    struct snapshot_reader reader;
    int rc = snapshot_reader_open_meta(&reader, dir, meta, task, err);

    if (rc == SNAPSHOT_OK) {
        dir->ops->forget(dir->ops->context, reader.fd);
        rc = snapshot_reader_drain(&reader);
        snapshot_reader_close(&reader);
    }
    return rc;
}

static int snapshot_load_error(const struct snapshot_reader *reader, int store_rc)
{
    int code = SNAPSHOT_EIO;

    if (store_rc == STORE_EFULL) {
        code = SNAPSHOT_EFULL;
    } else if (store_rc == STORE_ENOMEM) {
        code = SNAPSHOT_ENOMEM;
    }
    return errmsg_set(reader->err, code, "cannot load %s/%s into the state: %s", reader->dir->path,
                      reader->name, store_strerror(store_rc));
}

/* Refuses a snapshot that cannot fit beside the current state, because the kernel might kill the
 * process during the attempt. The margin covers partly filled pages. */
static int snapshot_load_check_space(const struct snapshot_reader *reader, struct store *store)
{
    struct store_usage usage;

    store_usage(store, &usage);
    const uint64_t needed_bytes =
        usage.used_bytes + reader->meta.bytes + reader->meta.bytes / SNAPSHOT_LOAD_MARGIN_FRACTION;

    if (needed_bytes <= usage.memory_bytes_max) {
        return SNAPSHOT_OK;
    }
    return errmsg_set(reader->err, SNAPSHOT_EFULL,
                      "cannot load %s/%s into the state: it needs %" PRIu64
                      " bytes of memory, but the state may take only %" PRIu64,
                      reader->dir->path, reader->name, needed_bytes, usage.memory_bytes_max);
}

static int snapshot_load_records(struct snapshot_reader *reader, struct store *store)
{
    enum store_table table = STORE_META;
    struct store_load load;
    struct slice key = SLICE_EMPTY;
    struct slice value = SLICE_EMPTY;
    int rc = SNAPSHOT_OK;

    store_load_begin(store, &load);
    while (store_ok(&load.txn) &&
           (rc = snapshot_reader_next(reader, &table, &key, &value)) == SNAPSHOT_OK) {
        store_load_put(&load, table, key, value);
    }
    if (store_ok(&load.txn) && rc != SNAPSHOT_ENOTFOUND) {
        store_load_abort(&load);
        return rc;
    }
    const int store_rc = store_load_commit(&load, reader->meta.term, reader->meta.index);

    return store_rc == STORE_OK ? SNAPSHOT_OK : snapshot_load_error(reader, store_rc);
}

int snapshot_load(struct snapshot_dir *dir, const struct snapshot_meta *meta, struct store *store,
                  struct snapshot_task *task, struct errmsg *err)
{
    struct snapshot_reader reader;
    int rc = snapshot_reader_open_meta(&reader, dir, meta, task, err);

    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    rc = snapshot_load_check_space(&reader, store);
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_load_records(&reader, store);
    }
    snapshot_reader_close(&reader);
    return rc;
}
