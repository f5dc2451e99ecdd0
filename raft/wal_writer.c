/* The writer thread. It writes all queued chunks as one batch with one system call, syncs once, and
 * reports the batch durable. The next batch accumulates during the sync (group commit).
 *
 * The thread also preallocates the next segment (the "spare") and deletes trimmed segments. When
 * the log is idle, it appends a record that proves that the last batch was synced (the "closing
 * mark"). */

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "raft/wal_internal.h"

/* Space that must be left in a segment after a batch's records. It holds three more records: the
 * batch's commit record, the one that wal_writer_mark appends when the log is idle, and the seal
 * that ends the segment. */
enum { WAL_RESERVE_BYTES = 3 * WAL_RECORD_BYTES };

/* An internal result in addition to enum wal_error: the disk is full, so retry later. */
enum { WAL_FULL = 1 };

/* The log waits for a trim only if it has at least this many segments. A shorter log may not have
 * had the time to drop its previous segment. */
enum { WAL_TRIM_WAIT_SEGMENTS = 3 };

static const char wal_spare_name[] = "spare";

static bool wal_is_full(int error)
{
    return error == -ENOSPC || error == -EDQUOT;
}

/* Returns true for errors that may be temporary: no disk space or no file descriptor. */
static bool wal_is_passing(int error)
{
    return wal_is_full(error) || error == -EMFILE || error == -ENFILE;
}

static uint64_t wal_now_us(const struct wal *wal)
{
    return wal->files->now_us(wal->files->context);
}

/* --- segments --- */

/* Updates writer.segment_bytes, and returns the space by which the log may grow without a trim. */
static uint64_t wal_writer_allowance(struct wal *wal)
{
    if (wal->options.on_allocate == NULL) {
        return UINT64_MAX;
    }
    const struct wal_allowance allowance =
        wal->options.on_allocate(wal->options.context, wal_disk_bytes(wal));

    assert(allowance.segment_bytes >= WAL_SEGMENT_BYTES_MIN);
    assert(allowance.segment_bytes % WAL_ALIGN_BYTES == 0);
    wal->writer.segment_bytes = allowance.segment_bytes < wal->options.segment_bytes
                                    ? allowance.segment_bytes
                                    : wal->options.segment_bytes;
    return allowance.growth_bytes;
}

/* Returns true if the log must wait for a trim before it grows by `bytes`. */
static bool wal_writer_awaits_trim(struct wal *wal, uint64_t bytes, uint64_t growth_bytes)
{
    struct wal_writer *writer = &wal->writer;

    (void)pthread_mutex_lock(&wal->shared.lock);
    const size_t count = wal->shared.segments.count;
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (bytes <= growth_bytes || count < WAL_TRIM_WAIT_SEGMENTS) {
        return false;
    }
    if (!writer->awaits_trim) {
        writer->awaits_trim = true;
        writer->awaits_trim_us = wal_now_us(wal);
    }
    return wal_now_us(wal) - writer->awaits_trim_us < (uint64_t)WAL_TRIM_WAIT_MS * 1000;
}

static int wal_writer_spare_make(struct wal *wal, uint64_t bytes, char *message, int *error)
{
    const struct wal_files *files = wal->files;
    const char *what = "delete the old spare file before creating";
    int fd = -1;

    *error = files->unlink(files->context, wal->dir_fd, wal_spare_name);
    if (*error != 0 && *error != -ENOENT) {
        goto fail;
    }
    /* Ask only now, so that the space of an old spare file counts as free. */
    const uint64_t growth_bytes = wal_writer_allowance(wal);

    if (bytes < wal->writer.segment_bytes) {
        bytes = wal->writer.segment_bytes;
    }
    what = "create";
    if (wal_writer_awaits_trim(wal, bytes, growth_bytes)) {
        *error = -ENOSPC;
        goto fail;
    }
    fd = files->open(files->context, wal->dir_fd, wal_spare_name, WAL_FILE_CREATE);
    if (fd < 0) {
        *error = fd;
        goto fail;
    }
    what = "preallocate";
    *error = files->allocate(files->context, fd, bytes);
    if (*error != 0) {
        goto fail;
    }
    /* Sync now, so that later syncs of the segment do not have to write its size. */
    what = "sync";
    *error = files->fdatasync(files->context, fd);
    if (*error != 0) {
        goto fail;
    }
    wal->writer.spare_fd = fd;
    wal->writer.spare_bytes = bytes;
    wal->writer.awaits_trim = false;
    atomic_fetch_add(&wal->shared.disk_bytes, bytes);
    *error = 0;
    return WAL_OK;

fail:
    if (fd >= 0) {
        /* Remove the unfinished file. Errors are ignored, because it holds no data. */
        files->close(files->context, fd);
        (void)files->unlink(files->context, wal->dir_fd, wal_spare_name);
    }
    return wal_error(message, WAL_EIO, "%s/%s: failed to %s a segment of %" PRIu64 " bytes: %s",
                     wal->options.dir, wal_spare_name, what, bytes, strerror(-*error));
}

int wal_writer_spare(struct wal *wal, uint64_t bytes, char *message, int *error)
{
    struct wal_writer *writer = &wal->writer;
    const struct wal_files *files = wal->files;

    *error = 0;
    if (writer->spare_fd >= 0 && writer->spare_bytes >= bytes) {
        return WAL_OK;
    }
    /* A spare that is too small is replaced, not extended. After a failed sync of an extension,
     * the file's size on disk would be unknown, and recovery refuses a segment of another size. */
    if (writer->spare_fd >= 0) {
        files->close(files->context, writer->spare_fd);
        writer->spare_fd = -1;
        atomic_fetch_sub(&wal->shared.disk_bytes, writer->spare_bytes);
    }
    return wal_writer_spare_make(wal, bytes, message, error);
}

int wal_writer_seal(struct wal *wal, int fd, struct wal_segment *segment, uint64_t end,
                    uint32_t batch, char *message)
{
    uint8_t bytes[WAL_RECORD_BYTES];
    char name[WAL_NAME_BYTES_MAX];
    struct iovec iov = {.iov_base = bytes, .iov_len = sizeof(bytes)};
    struct wal_record seal = {.type = WAL_RECORD_SEAL, .index = segment->id + 1};

    assert(end + WAL_RECORD_BYTES <= segment->bytes);
    wal_record_encode(&seal, bytes);
    wal_record_seal(&wal->crc32c, segment->salt, batch, bytes);
    int error = wal_write_all(wal->files, fd, &iov, 1, end);
    if (error == 0) {
        error = wal->files->fdatasync(wal->files->context, fd);
    }
    if (error != 0) {
        wal_segment_name(segment->id, name);
        return wal_error(message, WAL_EIO, "%s/%s: failed to seal the segment: %s",
                         wal->options.dir, name, strerror(-error));
    }
    return WAL_OK;
}

/* Syncs the current segment if wal_writer_mark has appended a record to it without syncing. This
 * must happen before the next segment is created. The next segment's header records where the
 * current segment ends, so a crash must not preserve that header while losing the record. */
static int wal_writer_sync_pending(struct wal *wal, const struct wal_segment *segment,
                                   char *message)
{
    char name[WAL_NAME_BYTES_MAX];

    if (wal->writer.mark_due) {
        return WAL_OK; /* The segment ends with a synced batch, so there is nothing to sync. */
    }
    const int error = wal->files->fdatasync(wal->files->context, wal->writer.fd);
    if (error != 0) {
        wal_segment_name(segment->id, name);
        return wal_error(message, WAL_EIO, "%s/%s: failed to sync the segment: %s",
                         wal->options.dir, name, strerror(-error));
    }
    return WAL_OK;
}

/* Turns the preallocated spare file into the segment that `header` describes. Syncs the header
 * before renaming the file. */
static int wal_writer_publish(struct wal *wal, const struct wal_header *header, char *message)
{
    const struct wal_files *files = wal->files;
    uint8_t bytes[WAL_HEADER_BYTES];
    char name[WAL_NAME_BYTES_MAX];
    struct iovec iov = {.iov_base = bytes, .iov_len = sizeof(bytes)};

    wal_segment_name(header->id, name);
    wal_header_encode(&wal->crc32c, header, bytes);
    int error = wal_write_all(files, wal->writer.spare_fd, &iov, 1, 0);
    if (error == 0) {
        error = files->fdatasync(files->context, wal->writer.spare_fd);
    }
    if (error == 0) {
        error = files->rename(files->context, wal->dir_fd, wal_spare_name, name);
    }
    if (error == 0) {
        error = files->dir_sync(files->context, wal->dir_fd);
    }
    if (error != 0) {
        return wal_error(message, WAL_EIO, "%s/%s: failed to create the segment: %s",
                         wal->options.dir, name, strerror(-error));
    }
    return WAL_OK;
}

int wal_writer_roll(struct wal *wal, uint64_t bytes, char *message, int *error)
{
    struct wal_writer *writer = &wal->writer;
    struct wal_segment *old = writer->segment;

    int rc = wal_writer_spare(wal, WAL_FIRST_OFFSET + bytes + WAL_RESERVE_BYTES, message, error);
    if (rc != WAL_OK) {
        return rc;
    }
    struct wal_header header = {
        .version = WAL_FORMAT_VERSION,
        .id = old == NULL ? 1 : old->id + 1,
        .bytes = writer->spare_bytes,
        .next = writer->next,
        .prev_term = writer->last_term,
        .term = writer->term,
        .vote = writer->vote,
        .prev_end = old == NULL ? 0 : writer->end,
    };
    int rc_random = wal->files->random(wal->files->context, &header.salt, sizeof(header.salt));
    if (rc_random != 0) {
        return wal_error(message, WAL_EIO, "failed to generate a random salt for a new segment: %s",
                         strerror(-rc_random));
    }
    rc = old == NULL ? WAL_OK : wal_writer_sync_pending(wal, old, message);
    if (rc == WAL_OK) {
        rc = wal_writer_publish(wal, &header, message);
    }
    if (rc != WAL_OK) {
        return rc;
    }
    /* Now write the seal record that ends the old segment. It must not be written before the new
     * segment has its final name, because recovery rejects a sealed segment without a successor. It
     * must be written before the event loop sees the new segment, because wal_trim may then free
     * the old one. */
    if (old != NULL) {
        rc = wal_writer_seal(wal, writer->fd, old, writer->end, writer->batch, message);
        if (rc != WAL_OK) {
            return rc;
        }
        /* A close error is harmless, because the file is fully synced. */
        wal->files->close(wal->files->context, writer->fd);
        writer->fd = -1;
    }
    struct wal_segment *segment = wal_segment_new(&header);
    if (segment == NULL) {
        return wal_error(message, WAL_ENOMEM, "out of memory for a segment's index");
    }
    (void)pthread_mutex_lock(&wal->shared.lock);
    rc = wal_segments_add(&wal->shared.segments, segment);
    wal->shared.synced_end = WAL_FIRST_OFFSET;
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (rc != WAL_OK) {
        wal_segment_free(segment);
        return wal_error(message, rc, "out of memory for the list of segments");
    }
    writer->segment = segment;
    writer->fd = writer->spare_fd;
    writer->spare_fd = -1;
    writer->end = WAL_FIRST_OFFSET;
    writer->zeroed = WAL_FIRST_OFFSET;
    writer->batch = 1;
    writer->mark_due = false;
    return WAL_OK;
}

/* --- failures and trimming --- */

static void wal_writer_fail(struct wal *wal)
{
    (void)pthread_mutex_lock(&wal->shared.lock);
    wal->shared.failed = true;
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (wal->options.on_failed != NULL) {
        wal->options.on_failed(wal->options.context, wal->writer.message);
    }
}

static void wal_writer_full_set(struct wal *wal, bool full)
{
    if (full && wal->writer.awaits_trim &&
        wal_now_us(wal) - wal->writer.awaits_trim_us < (uint64_t)WAL_TRIM_QUIET_MS * 1000) {
        return;
    }
    if (wal->writer.full != full) {
        wal->writer.full = full;
        if (wal->options.on_full != NULL) {
            wal->options.on_full(wal->options.context, full);
        }
    }
}

/* Deletes the oldest trimmed segment, and syncs the directory, so that a crash cannot leave a gap
 * between the remaining segments. On a slow disk, a series of these syncs would stop all commits.
 * Deletions therefore alternate with waiting writes, unless the log needs the space. */
static int wal_writer_trim(struct wal *wal)
{
    const struct wal_files *files = wal->files;
    struct wal_writer *writer = &wal->writer;
    const bool may_yield =
        writer->trimmed && writer->spare_fd >= 0 && !writer->full && !writer->stuck;
    char name[WAL_NAME_BYTES_MAX];

    (void)pthread_mutex_lock(&wal->shared.lock);
    const uint64_t id = wal->shared.trim_from;
    writer->trimmed = id < wal->shared.trim_to && !(may_yield && wal->shared.queue.head != NULL);
    wal->shared.trim_from += writer->trimmed;
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (!writer->trimmed) {
        return WAL_OK;
    }
    wal_segment_name(id, name);
    int error = files->unlink(files->context, wal->dir_fd, name);
    if (error == 0 || error == -ENOENT) {
        error = files->dir_sync(files->context, wal->dir_fd);
    }
    if (error != 0) {
        return wal_error(writer->message, WAL_EIO, "%s/%s: failed to delete the segment: %s",
                         wal->options.dir, name, strerror(-error));
    }
    return WAL_OK;
}

/* --- batches --- */

/* Moves as many queued chunks as fit into the current batch. The caller must hold the lock. */
static void wal_writer_take(struct wal *wal)
{
    struct wal_writer *writer = &wal->writer;
    struct wal_batch *batch = &writer->current;
    struct wal_chunk_list *queue = &wal->shared.queue;
    uint64_t space = WAL_BATCH_BYTES_MAX;

    assert(batch->count == 0);
    *batch = (struct wal_batch){0};
    if (!wal->memory && queue->head != NULL) {
        uint64_t used = writer->end + WAL_RESERVE_BYTES;
        space = used < writer->segment->bytes ? writer->segment->bytes - used : 0;
        if (queue->head->size > space) {
            batch->roll = true;
            space = writer->segment_bytes - WAL_FIRST_OFFSET - WAL_RESERVE_BYTES;
        }
        space = space < WAL_BATCH_BYTES_MAX ? space : WAL_BATCH_BYTES_MAX;
    }
    wal->shared.current_us = queue->head == NULL ? 0 : queue->head->queued_us;
    while (queue->head != NULL && batch->count < WAL_BATCH_WRITES_MAX &&
           (batch->count == 0 || batch->bytes + queue->head->size <= space)) {
        struct wal_chunk *chunk = queue->head;
        queue->head = chunk->next;
        if (queue->head == NULL) {
            queue->tail = NULL;
        }
        wal_chunk_list_push(&batch->chunks, chunk);
        batch->count++;
        batch->bytes += chunk->size;
        batch->sequence = chunk->sequence;
    }
}

/* Prepares a batch for writing: sets each record's batch number and checksum, and updates the
 * writer's next index, term and vote from the records. Returns the number of log entries in the
 * batch. */
static size_t wal_writer_locate(struct wal *wal, const struct wal_batch *batch)
{
    struct wal_writer *writer = &wal->writer;
    size_t entries = 0;

    for (struct wal_chunk *chunk = batch->chunks.head; chunk != NULL; chunk = chunk->next) {
        for (size_t at = 0; at < chunk->size;) {
            struct wal_record record = wal_record_head(chunk->bytes + at);
            wal_record_seal(&wal->crc32c, writer->segment->salt, writer->batch, chunk->bytes + at);
            if (record.type == WAL_RECORD_ENTRY) {
                assert(record.index == writer->next);
                writer->next++;
                writer->last_term = record.term;
                entries++;
            } else if (record.type == WAL_RECORD_TRUNCATE) {
                assert(record.index <= writer->next);
                writer->next = record.index;
                writer->last_term = record.term;
            } else if (record.type == WAL_RECORD_RESET) {
                writer->next = record.index + 1;
                writer->last_term = record.term;
            } else {
                assert(record.type == WAL_RECORD_HARD_STATE);
                writer->term = record.term;
                writer->vote = record.index;
            }
            at += wal_record_span(record.size);
        }
    }
    return entries;
}

/* Pads a batch with zeros if it extends into preallocated blocks that were never written. Appends
 * the zeros to `iov` and returns the number of vectors added.
 *
 * The first write to such a block goes through the file system's journal, which roughly doubles the
 * time of a small sync. Zeroing a long range pays that cost once, and the following syncs write
 * only data. Large batches gain little and are not padded. */
static size_t wal_writer_ahead(struct wal *wal, size_t bytes, uint64_t end, struct iovec *iov)
{
    static const uint8_t zeros[WAL_ZERO_BYTES];
    struct wal_writer *writer = &wal->writer;
    size_t count = 0;

    if (end <= writer->zeroed || bytes > WAL_AHEAD_BYTES / 8) {
        return 0;
    }
    /* Zero up to the next multiple of WAL_AHEAD_BYTES, shifted by the segment's random salt. The
     * sync that includes the zeros is slower than the others. All servers write the same entries,
     * so without the shift they would all have that slow sync at the same time, which would delay
     * the quorum. */
    const uint64_t stretch = WAL_AHEAD_BYTES - (end + writer->segment->salt) % WAL_AHEAD_BYTES;
    uint64_t left = writer->segment->bytes - end;

    left = left < stretch ? left : stretch;
    writer->zeroed = end + left;
    while (left > 0) {
        size_t size = left < WAL_ZERO_BYTES ? (size_t)left : WAL_ZERO_BYTES;
        /* The cast is safe because pwritev only reads the buffer. */
        iov[count++] = (struct iovec){.iov_base = (void *)(uintptr_t)zeros, .iov_len = size};
        left -= size;
    }
    return count;
}

/* Writes the batch and its commit record `mark` at the end of the log. Then syncs, unless the batch
 * is empty. Returns WAL_FULL if the disk is full, which can happen on a copy-on-write file system
 * despite the preallocation. In that case nothing has been acknowledged, so the write can be
 * retried at the same offset. */
static int wal_writer_put(struct wal *wal, const struct wal_batch *batch, uint8_t *mark)
{
    struct wal_writer *writer = &wal->writer;
    struct iovec iov[WAL_BATCH_WRITES_MAX + 1 + WAL_AHEAD_BYTES / WAL_ZERO_BYTES];
    char name[WAL_NAME_BYTES_MAX];
    size_t count = 0;

    for (struct wal_chunk *chunk = batch->chunks.head; chunk != NULL; chunk = chunk->next) {
        iov[count++] = (struct iovec){.iov_base = chunk->bytes, .iov_len = chunk->size};
    }
    iov[count++] = (struct iovec){.iov_base = mark, .iov_len = WAL_RECORD_BYTES};
    if (batch->count > 0) {
        uint64_t end = writer->end + batch->bytes + WAL_RECORD_BYTES;
        count += wal_writer_ahead(wal, batch->bytes, end, iov + count);
    }
    int error = wal_write_all(wal->files, writer->fd, iov, count, writer->end);
    if (error != 0) {
        wal_segment_name(writer->segment->id, name);
        int rc =
            wal_error(writer->message, WAL_EIO, "%s/%s: write failed at offset %" PRIu64 ": %s",
                      wal->options.dir, name, writer->end, strerror(-error));
        return wal_is_full(error) ? WAL_FULL : rc;
    }
    if (batch->count == 0) {
        return WAL_OK;
    }
    const uint64_t before_us = wal_now_us(wal);
    error = wal->files->fdatasync(wal->files->context, writer->fd);
    writer->sync_us = wal_now_us(wal) - before_us;
    if (error != 0) {
        wal_segment_name(writer->segment->id, name);
        return wal_error(
            writer->message, WAL_EIO,
            "%s/%s: sync failed at offset %" PRIu64
            ": %s; the process must stop because the page cache can no longer be trusted",
            wal->options.dir, name, writer->end, strerror(-error));
    }
    return WAL_OK;
}

/* Adds a durable batch to the segment index. The caller must hold the lock. */
static void wal_writer_index(struct wal *wal, const struct wal_batch *batch)
{
    struct wal_segment *segment = wal->writer.segment;
    uint64_t base = wal->writer.end;

    for (struct wal_chunk *chunk = batch->chunks.head; chunk != NULL; chunk = chunk->next) {
        for (size_t at = 0; at < chunk->size;) {
            struct wal_record record = wal_record_head(chunk->bytes + at);
            if (record.type == WAL_RECORD_ENTRY) {
                assert(record.index == segment->first + segment->count);
                assert(segment->count < segment->capacity);
                segment->positions[segment->count++] = (struct wal_position){
                    .offset_units = (uint32_t)((base + at) / WAL_ALIGN_BYTES),
                    .size = record.size,
                };
            } else if (record.type == WAL_RECORD_TRUNCATE) {
                wal_segments_truncate(&wal->shared.segments, record.index);
            } else if (record.type == WAL_RECORD_RESET) {
                /* This record, which discards the whole log after a snapshot, is now durable. All
                 * segments before the current one can be deleted. */
                wal_segments_reset(&wal->shared.segments, record.index + 1);
                wal_segments_drop(&wal->shared, wal->shared.segments.count - 1);
            }
            at += wal_record_span(record.size);
        }
        base += chunk->size;
    }
}

static int wal_writer_positions(struct wal *wal, size_t more)
{
    struct wal_segment *segment = wal->writer.segment;
    struct wal_position *grown;
    size_t capacity = 0;

    /* Only this thread changes the positions, so it may read them without the lock. */
    if (wal_positions_grow(segment, more, &grown, &capacity) != WAL_OK) {
        return wal_error(wal->writer.message, WAL_ENOMEM, "out of memory for the log's index");
    }
    if (grown != NULL) {
        (void)pthread_mutex_lock(&wal->shared.lock);
        struct wal_position *old = segment->positions;
        segment->positions = grown;
        segment->capacity = capacity;
        (void)pthread_mutex_unlock(&wal->shared.lock);
        free(old);
    }
    return WAL_OK;
}

/* Encodes the commit mark that ends a batch of `bytes` bytes. */
static void wal_writer_mark_encode(struct wal *wal, size_t bytes, uint8_t mark[WAL_RECORD_BYTES])
{
    struct wal_record record = {
        .type = WAL_RECORD_COMMIT,
        .index = wal->writer.next - 1,
        .term = bytes,
    };
    wal_record_encode(&record, mark);
    wal_record_seal(&wal->crc32c, wal->writer.segment->salt, wal->writer.batch, mark);
}

static void wal_histogram_add(uint64_t histogram[WAL_HISTOGRAM_SIZE], uint64_t value)
{
    size_t at = 0;

    while (at + 1 < WAL_HISTOGRAM_SIZE && value >> at != 0) {
        at++;
    }
    histogram[at]++;
}

/* Updates the statistics for a synced batch and calls on_synced. */
static void wal_writer_count(struct wal *wal, const struct wal_batch *batch)
{
    struct wal_stats *stats = &wal->shared.stats;
    const uint64_t sync_us = wal->writer.sync_us;

    (void)pthread_mutex_lock(&wal->shared.lock);
    stats->batches++;
    stats->entries += batch->entries;
    stats->bytes += batch->bytes;
    stats->sync_us += sync_us;
    stats->sync_us_max = sync_us > stats->sync_us_max ? sync_us : stats->sync_us_max;
    wal_histogram_add(stats->sync_us_histogram, sync_us);
    wal_histogram_add(stats->batch_entries_histogram, batch->entries);
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (wal->options.on_synced != NULL) {
        wal->options.on_synced(wal->options.context, sync_us, batch->entries, batch->bytes);
    }
}

/* Records in the segment's first page that the segment is synced up to its current end. Recovery
 * can then tell that the end has been lost, even if nothing but zeros remains of it. The length
 * becomes durable with the next sync. It needs none of its own, because an older length is true as
 * well. For the same reason, a full disk is no error. */
static int wal_writer_put_synced(struct wal *wal)
{
    struct wal_writer *writer = &wal->writer;
    uint8_t bytes[WAL_SYNCED_BYTES];
    char name[WAL_NAME_BYTES_MAX];
    struct iovec iov = {.iov_base = bytes, .iov_len = sizeof(bytes)};

    assert(writer->mark_due); /* Nothing has been appended since the last sync. */
    writer->synced_at_us = 0;
    wal_synced_encode(&wal->crc32c, writer->segment->salt, writer->end, bytes);
    const int error = wal_write_all(wal->files, writer->fd, &iov, 1, WAL_SYNCED_OFFSET);
    if (error != 0 && !wal_is_full(error)) {
        wal_segment_name(writer->segment->id, name);
        return wal_error(writer->message, WAL_EIO, "%s/%s: write failed at offset %d: %s",
                         wal->options.dir, name, WAL_SYNCED_OFFSET, strerror(-error));
    }
    return WAL_OK;
}

/* Updates the synced length of a log that is never idle. Doing so after every batch would add a
 * page to every sync. */
static int wal_writer_put_synced_if_due(struct wal *wal)
{
    struct wal_writer *writer = &wal->writer;
    const uint64_t now_us = wal_now_us(wal);

    if (writer->synced_at_us == 0) {
        writer->synced_at_us = now_us + (uint64_t)wal->options.idle_ms * 1000;
    }
    if (now_us < writer->synced_at_us) {
        return WAL_OK;
    }
    return wal_writer_put_synced(wal);
}

/* Writes and syncs a batch. After WAL_FULL, it may be called again for the same batch. */
static int wal_writer_store(struct wal *wal, struct wal_batch *batch)
{
    struct wal_writer *writer = &wal->writer;
    uint8_t mark[WAL_RECORD_BYTES];

    if (batch->bytes == 0) {
        return WAL_OK;
    }
    if (batch->roll) {
        int error = 0;
        int rc = wal_writer_roll(wal, batch->bytes, writer->message, &error);
        if (rc != WAL_OK) {
            return wal_is_passing(error) ? WAL_FULL : rc;
        }
        batch->roll = false;
    }
    assert(writer->end + batch->bytes + WAL_RESERVE_BYTES <= writer->segment->bytes);
    if (!batch->stamped) {
        batch->entries = wal_writer_locate(wal, batch);
        int rc = wal_writer_positions(wal, batch->entries);
        if (rc != WAL_OK) {
            return rc;
        }
        batch->stamped = true;
    }
    wal_writer_mark_encode(wal, batch->bytes, mark);
    int rc = wal_writer_put(wal, batch, mark);
    if (rc != WAL_OK) {
        return rc;
    }
    (void)pthread_mutex_lock(&wal->shared.lock);
    wal_writer_index(wal, batch);
    wal->shared.synced_end = writer->end + batch->bytes + WAL_RECORD_BYTES;
    (void)pthread_mutex_unlock(&wal->shared.lock);
    writer->end += batch->bytes + WAL_RECORD_BYTES;
    wal_writer_count(wal, batch);
    writer->batch++;
    writer->mark_due = true;
    writer->mark_at_us = 0;
    return wal_writer_put_synced_if_due(wal);
}

/* Stores the batch, returns its chunks to the event loop and calls on_durable. */
static int wal_writer_commit(struct wal *wal, struct wal_batch *batch)
{
    struct wal_shared *shared = &wal->shared;
    int rc = wal->memory ? WAL_OK : wal_writer_store(wal, batch);

    if (rc != WAL_OK) {
        return rc;
    }
    const uint64_t sequence = batch->sequence;
    (void)pthread_mutex_lock(&shared->lock);
    shared->current_us = 0;
    while (batch->chunks.head != NULL) {
        struct wal_chunk *chunk = batch->chunks.head;
        batch->chunks.head = chunk->next;
        wal_chunk_list_push(&shared->done, chunk);
    }
    (void)pthread_mutex_unlock(&shared->lock);
    atomic_fetch_sub(&shared->pending_bytes, batch->bytes);
    *batch = (struct wal_batch){0};
    wal->options.on_durable(wal->options.context, sequence);
    return WAL_OK;
}

/* Appends an empty batch (the "closing mark") without syncing it. A batch is written only after the
 * previous one was synced, so the mark proves that sync to recovery. Recovery then reports damage
 * in the previous batch as corruption, instead of discarding it as a torn write. The next batch
 * reuses the mark's batch number. Both become durable with the same sync, so a crash may preserve
 * either one without the other, and neither may count as proof that the other was synced. */
static int wal_writer_mark(struct wal *wal)
{
    struct wal_writer *writer = &wal->writer;
    struct wal_batch empty = {0};
    uint8_t mark[WAL_RECORD_BYTES];

    int rc = wal_writer_put_synced(wal);
    if (rc != WAL_OK) {
        return rc;
    }
    writer->mark_due = false;
    if (writer->end + (uint64_t)2 * WAL_RECORD_BYTES > writer->segment->bytes) {
        /* Skip the mark, because the remaining space is needed for the seal record that ends the
         * segment. Once written, the seal also proves that the last batch was synced. */
        return WAL_OK;
    }
    wal_writer_mark_encode(wal, 0, mark);
    rc = wal_writer_put(wal, &empty, mark);
    if (rc == WAL_OK) {
        writer->end += WAL_RECORD_BYTES;
    }
    /* Ignore a full disk here, because the log is valid without the closing mark. */
    return rc == WAL_FULL ? WAL_OK : rc;
}

/* --- the writer's iterations --- */

static bool wal_writer_restock_due(const struct wal *wal, uint64_t now_us)
{
    const struct wal_writer *writer = &wal->writer;

    return !wal->memory && !writer->stuck && (writer->spare_fd < 0 || writer->full) &&
           now_us >= writer->retry_at_us;
}

/* Preallocates the next segment. A temporary error does not fail the log, because the current
 * segment is still usable. A full disk is reported immediately, so that the operator can react. */
static int wal_writer_restock(struct wal *wal, uint64_t now_us)
{
    struct wal_writer *writer = &wal->writer;
    int error = 0;
    int rc = writer->spare_fd >= 0 ? WAL_OK : wal_writer_spare(wal, 0, writer->message, &error);

    if (rc == WAL_OK) {
        wal_writer_full_set(wal, false);
    } else if (wal_is_passing(error)) {
        writer->retry_at_us = now_us + (uint64_t)wal->options.full_retry_ms * 1000;
        if (wal_is_full(error)) {
            wal_writer_full_set(wal, true);
        }
        rc = WAL_OK;
    }
    return rc;
}

/* At shutdown, appends an empty batch and syncs it. The empty batch shows recovery that the last
 * real batch was synced, so that damage in it is never mistaken for a write torn by a crash. */
static int wal_writer_finish(struct wal *wal)
{
    if (wal->memory || !wal->writer.mark_due) {
        return WAL_OK;
    }
    int rc = wal_writer_mark(wal);
    if (rc != WAL_OK) {
        return rc;
    }
    int error = wal->files->fdatasync(wal->files->context, wal->writer.fd);
    if (error != 0) {
        return wal_error(wal->writer.message, WAL_EIO, "%s: failed to sync the log at shutdown: %s",
                         wal->options.dir, strerror(-error));
    }
    return WAL_OK;
}

/* Writes the current batch. Does nothing if the batch is waiting for disk space and no retry is
 * due. At shutdown, one last attempt is made anyway. */
static int wal_writer_batch(struct wal *wal, uint64_t now_us, bool stop,
                            enum wal_progress *progress)
{
    struct wal_writer *writer = &wal->writer;

    if (writer->stuck && now_us < writer->retry_at_us && !stop) {
        *progress = WAL_PROGRESS_IDLE;
        return WAL_OK;
    }
    int rc = wal_writer_commit(wal, &writer->current);
    if (rc == WAL_OK && writer->stuck) {
        writer->stuck = false;
        /* The batch that was waiting for space is written. Clear the retry delay, so that the next
         * iteration preallocates a segment and can report that the disk is no longer full. */
        writer->retry_at_us = 0;
    }
    if (rc != WAL_FULL) {
        *progress = WAL_PROGRESS_WORKED;
        return rc;
    }
    writer->stuck = true;
    writer->retry_at_us = now_us + (uint64_t)wal->options.full_retry_ms * 1000;
    wal_writer_full_set(wal, true);
    *progress = WAL_PROGRESS_IDLE;
    return stop ? WAL_EIO : WAL_OK;
}

/* Runs when no writes are queued. Once the log has been idle for idle_ms, appends the record which
 * shows that the last batch was synced (wal_writer_mark). */
static int wal_writer_silence(struct wal *wal, uint64_t now_us, enum wal_progress *progress)
{
    struct wal_writer *writer = &wal->writer;

    *progress = WAL_PROGRESS_IDLE;
    if (!writer->mark_due) {
        return WAL_OK;
    }
    if (writer->mark_at_us == 0) {
        writer->mark_at_us = now_us + (uint64_t)wal->options.idle_ms * 1000;
    }
    if (now_us < writer->mark_at_us) {
        return WAL_OK;
    }
    *progress = WAL_PROGRESS_WORKED;
    return wal_writer_mark(wal);
}

/* Returns true if the current segment must end before it is full, because of damage or wal_split,
 * and the writer can move on to the spare. */
static bool wal_writer_leaves_segment(const struct wal *wal)
{
    const struct wal_writer *writer = &wal->writer;

    return writer->spare_fd >= 0 && writer->current.count == 0 &&
           (writer->segment->id == atomic_load(&wal->shared.damaged_id) ||
            writer->segment->id == atomic_load(&wal->shared.finished_id));
}

/* Performs the writer's most urgent task. */
static int wal_writer_work(struct wal *wal, enum wal_progress *progress)
{
    struct wal_shared *shared = &wal->shared;
    struct wal_writer *writer = &wal->writer;

    *progress = WAL_PROGRESS_WORKED;
    int rc = wal_writer_trim(wal);
    if (rc != WAL_OK || writer->trimmed) {
        /* Deleting segments may have freed disk space, so retry any waiting write at once. */
        writer->retry_at_us = 0;
        return rc;
    }
    const uint64_t now_us = wal_now_us(wal);
    if (wal_writer_restock_due(wal, now_us)) {
        return wal_writer_restock(wal, now_us);
    }
    if (wal_writer_leaves_segment(wal)) {
        int error;

        return wal_writer_roll(wal, 0, writer->message, &error);
    }
    (void)pthread_mutex_lock(&shared->lock);
    if (writer->current.count == 0) {
        wal_writer_take(wal);
    }
    const bool stop = shared->stop;
    (void)pthread_mutex_unlock(&shared->lock);
    if (writer->current.count > 0) {
        return wal_writer_batch(wal, now_us, stop, progress);
    }
    if (stop) {
        *progress = WAL_PROGRESS_ENDED;
        return wal_writer_finish(wal);
    }
    return wal_writer_silence(wal, now_us, progress);
}

enum wal_progress wal_writer_step(struct wal *wal)
{
    enum wal_progress progress = WAL_PROGRESS_ENDED;

    if (wal->writer.over) {
        return WAL_PROGRESS_ENDED;
    }
    if (wal_writer_work(wal, &progress) != WAL_OK) {
        progress = WAL_PROGRESS_ENDED;
        wal_writer_fail(wal);
    }
    wal->writer.over = progress == WAL_PROGRESS_ENDED;
    return progress;
}

uint64_t wal_writer_due_us(const struct wal *wal)
{
    const struct wal_writer *writer = &wal->writer;
    uint64_t due_us = UINT64_MAX;

    if (writer->over) {
        return UINT64_MAX;
    }
    if (writer->full || writer->stuck || (writer->spare_fd < 0 && !wal->memory)) {
        due_us = writer->retry_at_us;
    }
    if (writer->mark_due && writer->current.count == 0 && writer->mark_at_us < due_us) {
        due_us = writer->mark_at_us;
    }
    return due_us;
}

/* --- the thread --- */

/* Sleeps until there is work to do. */
static void wal_writer_sleep(struct wal *wal)
{
    struct wal_shared *shared = &wal->shared;
    const uint64_t due_us = wal_writer_due_us(wal);
    const struct timespec until = {
        .tv_sec = (time_t)(due_us / 1000000),
        .tv_nsec = (long)(due_us % 1000000) * 1000,
    };
    bool due = false;

    (void)pthread_mutex_lock(&shared->lock);
    while (!due && !shared->stop && !wal_writer_leaves_segment(wal) &&
           shared->trim_from == shared->trim_to &&
           (wal->writer.stuck || shared->queue.head == NULL)) {
        if (due_us == UINT64_MAX) {
            (void)pthread_cond_wait(&shared->wake, &shared->lock);
        } else {
            due = pthread_cond_timedwait(&shared->wake, &shared->lock, &until) == ETIMEDOUT;
        }
    }
    (void)pthread_mutex_unlock(&shared->lock);
}

void *wal_writer_run(void *arg)
{
    struct wal *wal = arg;
    enum wal_progress progress;

    while ((progress = wal_writer_step(wal)) != WAL_PROGRESS_ENDED) {
        if (progress == WAL_PROGRESS_IDLE) {
            wal_writer_sleep(wal);
        }
    }
    return NULL;
}
