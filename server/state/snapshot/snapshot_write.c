/* Writes a snapshot. The whole file is first encoded in memory, so that the read transaction has
 * ended before the disk is touched. LMDB cannot reuse pages while that transaction is open, and a
 * stalled disk would make the store grow with every write. */

#include <stdlib.h>
#include <time.h>

#include "kv/util/units.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/state/snapshot/snapshot_internal.h"
#include "server/state/tables/feature_level.h"

enum {
    /* The writer syncs after this many bytes. That keeps the final sync short and avoids delaying
     * the syncs of other files. */
    SNAPSHOT_SYNC_BYTES = 4 * 1024 * 1024,
    /* longest sleep of a throttled writer between checks for cancellation */
    SNAPSHOT_NAP_MS_MAX = 50,
};

struct snapshot_writer {
    struct snapshot_dir *dir;
    struct store_txn txn;
    struct snapshot_meta meta;
    struct snapshot_task *task;
    struct errmsg *err;
    char name[SNAPSHOT_NAME_BYTES_MAX]; /* the temporary file name */
    int fd;
    uint64_t offset;
    uint64_t records;
    uint32_t crc;
    uint64_t start_ms;
    struct buffer block;
    uint32_t block_records;
    struct buffer content; /* the encoded file */
};

struct written_by snapshot_written_by(struct store_txn *txn)
{
    return written_by_self((uint8_t)feature_level_get(txn));
}

int snapshot_writer_begin(struct snapshot_dir *dir, struct store *store,
                          const struct raft_configuration *configuration,
                          struct snapshot_writer **out, struct errmsg *err)
{
    struct snapshot_writer *writer = calloc(1, sizeof(*writer));

    if (writer == NULL) {
        return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
    }
    writer->dir = dir;
    writer->fd = -1;
    writer->meta.configuration = *configuration;
    store_read_begin(store, &writer->txn);
    store_applied_get(&writer->txn, &writer->meta.term, &writer->meta.index);
    writer->meta.written_by = snapshot_written_by(&writer->txn);
    if (!store_ok(&writer->txn)) {
        const int rc = store_read_end(&writer->txn);

        snapshot_writer_free(writer);
        return errmsg_set(err, rc == STORE_ENOMEM ? SNAPSHOT_ENOMEM : SNAPSHOT_EIO,
                          "cannot read the state: %s", store_strerror(rc));
    }
    if (writer->meta.index == 0) {
        snapshot_writer_free(writer);
        return errmsg_set(err, SNAPSHOT_EINVAL,
                          "cannot take a snapshot: no log entry has been applied yet");
    }
    /* The Raft configuration must not be newer than the snapshot. Otherwise a server that loads the
     * snapshot would see membership changes before it has their log entries. */
    assert(configuration->index <= writer->meta.index);
    *out = writer;
    return SNAPSHOT_OK;
}

void snapshot_writer_set_level(struct snapshot_writer *writer, uint8_t level)
{
    writer->meta.written_by.level = level;
}

void snapshot_writer_free(struct snapshot_writer *writer)
{
    if (writer == NULL) {
        return;
    }
    if (writer->fd >= 0) {
        writer->dir->ops->close(writer->dir->ops->context, writer->fd);
    }
    buffer_deinit(&writer->block);
    buffer_deinit(&writer->content);
    store_read_abort(&writer->txn);
    free(writer);
}

/* --- Blocks and tables --- */

/* Reports progress, checks for cancellation, and sleeps as needed to respect the task's rate
 * limit. */
static int snapshot_writer_throttle(struct snapshot_writer *writer)
{
    struct snapshot_task *task = writer->task;

    if (task == NULL) {
        return SNAPSHOT_OK;
    }
    atomic_store(&task->bytes, writer->offset);
    for (;;) {
        if (atomic_load(&task->cancel)) {
            return errmsg_set(writer->err, SNAPSHOT_ECANCELLED, "the snapshot was cancelled");
        }
        if (task->bytes_per_s_max == 0) {
            return SNAPSHOT_OK;
        }
        const uint64_t due_ms =
            writer->start_ms + writer->offset / task->bytes_per_s_max * 1000 +
            writer->offset % task->bytes_per_s_max * 1000 / task->bytes_per_s_max;
        const uint64_t now_ms = monotonic_now_ms();
        if (now_ms >= due_ms) {
            return SNAPSHOT_OK;
        }
        const uint64_t left_ms = due_ms - now_ms;
        const struct timespec nap = {
            .tv_nsec =
                NS_PER_MS * (long)(left_ms < SNAPSHOT_NAP_MS_MAX ? left_ms : SNAPSHOT_NAP_MS_MAX)};
        (void)nanosleep(&nap, NULL); /* The loop handles an early wakeup. */
    }
}

static int snapshot_writer_put(struct snapshot_writer *writer, const struct buffer *bytes)
{
    buffer_append_slice(&writer->content, buffer_slice(bytes));
    if (bytes->failed || writer->content.failed) {
        return errmsg_set(writer->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    writer->crc = crc32c_update(&writer->dir->crc32c, writer->crc, bytes->data, bytes->size);
    return SNAPSHOT_OK;
}

static void snapshot_writer_block_begin(struct snapshot_writer *writer)
{
    static const char head[SNAPSHOT_BLOCK_HEAD_BYTES];

    buffer_clear(&writer->block);
    buffer_append(&writer->block, head, sizeof(head));
    writer->block_records = 0;
}

static int snapshot_writer_block_end(struct snapshot_writer *writer, uint16_t number)
{
    if (writer->block_records == 0) {
        return SNAPSHOT_OK;
    }
    if (!writer->block.failed) {
        snapshot_block_seal(&writer->dir->crc32c, number, writer->block_records, writer->block.data,
                            writer->block.size);
    }
    const int rc = snapshot_writer_put(writer, &writer->block);
    snapshot_writer_block_begin(writer);
    return rc;
}

static int snapshot_writer_table(struct snapshot_writer *writer, enum store_table table)
{
    struct store_scan scan;
    struct slice key, value;
    int rc = SNAPSHOT_OK;

    snapshot_writer_block_begin(writer);
    store_scan_begin(&scan, &writer->txn, table, SLICE_EMPTY);
    while (rc == SNAPSHOT_OK && store_scan_next(&scan, &key, &value)) {
        if ((uint64_t)key.size + value.size > SNAPSHOT_RECORD_BYTES_MAX) {
            rc = errmsg_set(
                writer->err, SNAPSHOT_EINVAL,
                "a record of table %s has %zu bytes, which exceeds the snapshot record limit",
                store_table_name(table), key.size + value.size);
            break;
        }
        buffer_put_string(&writer->block, key);
        buffer_put_string(&writer->block, value);
        writer->block_records++;
        writer->records++;
        if (writer->block.failed ||
            writer->block.size - SNAPSHOT_BLOCK_HEAD_BYTES >= SNAPSHOT_BLOCK_BYTES) {
            rc = snapshot_writer_block_end(writer, (uint16_t)table);
        }
    }
    store_scan_end(&scan);
    /* An error looks like the end of the table. */
    if (rc == SNAPSHOT_OK && !store_ok(&writer->txn)) {
        const int store_rc = store_read_end(&writer->txn);

        rc = errmsg_set(writer->err, store_rc == STORE_ENOMEM ? SNAPSHOT_ENOMEM : SNAPSHOT_EIO,
                        "cannot read table %s of the state: %s", store_table_name(table),
                        store_strerror(store_rc));
    }
    return rc == SNAPSHOT_OK ? snapshot_writer_block_end(writer, (uint16_t)table) : rc;
}

static int snapshot_writer_content(struct snapshot_writer *writer)
{
    struct buffer bytes = {0};
    struct store_usage usage;

    /* realloc can copy under the heap's lock, which would stop the event loop. The file is smaller
     * than the store's pages, and the unused rest of the buffer takes no memory. A failure shows in
     * snapshot_writer_put. */
    store_usage(writer->txn.store, &usage);
    (void)buffer_reserve(&writer->content, usage.used_bytes);
    snapshot_header_encode(&writer->dir->crc32c, &writer->meta, &bytes);
    int rc = snapshot_writer_put(writer, &bytes);
    /* STORE_META is not replicated. */
    for (int table = STORE_META + 1; rc == SNAPSHOT_OK && table < STORE_TABLE_COUNT; table++) {
        rc = snapshot_writer_table(writer, (enum store_table)table);
    }
    if (rc == SNAPSHOT_OK) {
        writer->meta.checksum = writer->crc;
        writer->meta.bytes = writer->content.size + SNAPSHOT_TRAILER_BYTES;
        buffer_clear(&bytes);
        snapshot_trailer_encode(&writer->dir->crc32c, writer->records, &writer->meta, &bytes);
        rc = snapshot_writer_put(writer, &bytes);
    }
    buffer_deinit(&bytes);
    return rc;
}

/* --- The whole file --- */

/* Creates the file under its temporary name, and writes and syncs the content. */
static int snapshot_writer_file(struct snapshot_writer *writer)
{
    const struct snapshot_dir *dir = writer->dir;
    const struct buffer *content = &writer->content;
    int rc = SNAPSHOT_OK;

    static_assert(SNAPSHOT_SYNC_BYTES % SNAPSHOT_BLOCK_BYTES == 0, "a write ends at each sync");
    snapshot_dir_reopen(dir);
    writer->fd = dir->ops->open(dir->ops->context, dir->fd, writer->name, WAL_FILE_TRUNCATE);
    if (writer->fd < 0) {
        return snapshot_error_errno(writer->err, writer->fd, dir, writer->name, "create");
    }
    while (rc == SNAPSHOT_OK && writer->offset < content->size) {
        const size_t left = content->size - writer->offset;
        const size_t size = left < SNAPSHOT_BLOCK_BYTES ? left : SNAPSHOT_BLOCK_BYTES;
        int error = snapshot_write_all(dir->ops, writer->fd, content->data + writer->offset, size,
                                       writer->offset);

        if (error != 0) {
            return snapshot_error_errno(writer->err, error, dir, writer->name, "write");
        }
        writer->offset += size;
        if (size == left || writer->offset % SNAPSHOT_SYNC_BYTES == 0) {
            error = dir->ops->fsync(dir->ops->context, writer->fd);
        }
        if (error != 0) {
            return snapshot_error_errno(writer->err, error, dir, writer->name, "sync");
        }
        rc = snapshot_writer_throttle(writer);
    }
    return rc;
}

int snapshot_writer_run(struct snapshot_writer *writer, struct snapshot_task *task,
                        struct snapshot_meta *meta, struct errmsg *err)
{
    char final_name[SNAPSHOT_NAME_BYTES_MAX];
    struct errmsg ignored = {""};

    assert(writer != NULL);
    assert(writer->fd == -1);
    struct snapshot_dir *dir = writer->dir;
    writer->task = task;
    writer->err = err;
    writer->start_ms = monotonic_now_ms();
    snapshot_name(&writer->meta, SNAPSHOT_NAME_NEW, writer->name);
    snapshot_name(&writer->meta, SNAPSHOT_NAME_WHOLE, final_name);
    int rc = snapshot_writer_content(writer);

    store_read_abort(&writer->txn); /* snapshot_writer_table has asked after each table. */
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_writer_file(writer);
    }
    buffer_deinit(&writer->content);
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_dir_publish(dir, writer->name, final_name, err);
    }
    if (rc != SNAPSHOT_OK) {
        /* Remove the unfinished file. If the removal fails, the next snapshot_prune removes it. */
        (void)snapshot_dir_remove(dir, writer->name, &ignored);
        return rc;
    }
    *meta = writer->meta;
    rc = snapshot_prune(dir, SNAPSHOT_KEPT, &ignored);
    /* A failure to remove old snapshots only wastes space, so the write still succeeds. */
    if (rc != SNAPSHOT_OK) {
        log_write(LOG_WARN, "agent.server.snapshot", "cannot remove old snapshots: %s",
                  ignored.text);
    }
    return SNAPSHOT_OK;
}

int snapshot_write(struct snapshot_dir *dir, struct store *store,
                   const struct raft_configuration *configuration, struct snapshot_task *task,
                   struct snapshot_meta *meta, struct errmsg *err)
{
    struct snapshot_writer *writer = NULL;
    int rc = snapshot_writer_begin(dir, store, configuration, &writer, err);

    if (rc == SNAPSHOT_OK) {
        rc = snapshot_writer_run(writer, task, meta, err);
    }
    snapshot_writer_free(writer);
    return rc;
}
