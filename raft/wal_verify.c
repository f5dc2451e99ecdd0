/* Looks for damage in the segments of an open log. The writer thread appends and deletes meanwhile,
 * so only synced records are examined, and a segment that has been trimmed does not count. */

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "raft/wal_internal.h"

/* Returns the segment with this id, or NULL. The caller must hold the lock. */
static const struct wal_segment *verify_find(const struct wal_segments *segments, uint64_t id)
{
    const uint64_t position = id - segments->items[0]->id;

    return position < segments->count ? segments->items[position] : NULL;
}

/* Reads the first `size` bytes of a segment from the disk. Returns 0 or a negative errno. */
static int verify_read(const struct wal *wal, const struct wal_segment *segment, uint8_t *out,
                       size_t size)
{
    const struct wal_files *files = wal->files;
    char name[WAL_NAME_BYTES_MAX];
    uint64_t file_bytes = 0;

    wal_segment_name(segment->id, name);
    const int fd = files->open(files->context, wal->dir_fd, name, WAL_FILE_READ);

    if (fd < 0) {
        return fd;
    }
    int error = files->size(files->context, fd, &file_bytes);

    files->forget(files->context, fd);
    if (error == 0 && wal_read_all(files, fd, out, size, 0) != 0) {
        error = -EIO;
    }
    files->close(files->context, fd);
    return file_bytes < segment->bytes ? -EIO : error;
}

/* Returns whether a segment has a valid header, and valid records up to `size` or its seal. */
static bool verify_records(const struct wal *wal, const uint8_t *bytes, size_t size)
{
    struct wal_header header;
    struct wal_record record = {0};

    if (wal_header_decode(&wal->crc32c, bytes, size, &header) != WAL_OK) {
        return false;
    }
    for (uint64_t offset = WAL_FIRST_OFFSET; offset < size && record.type != WAL_RECORD_SEAL;
         offset += wal_record_span(record.size)) {
        if (!wal_record_decode(&wal->crc32c, header.salt, bytes, size, offset, &record)) {
            return false;
        }
    }
    return true;
}

static bool verify_segment(const struct wal *wal, const struct wal_segment *segment, size_t size)
{
    uint8_t *bytes = malloc(size);
    const int error = bytes == NULL ? -ENOMEM : verify_read(wal, segment, bytes, size);
    const bool valid = error == 0 && verify_records(wal, bytes, size);

    free(bytes);
    return valid || error == -ENOMEM || error == -EMFILE || error == -ENFILE;
}

bool wal_verify(struct wal *wal, char *message)
{
    struct wal_shared *shared = &wal->shared;
    bool intact = true;

    /* Trimming a segment also removes those before it, so the search begins at the end. */
    (void)pthread_mutex_lock(&shared->lock);
    struct wal_segment segment = *shared->segments.items[shared->segments.count - 1];
    size_t size = (size_t)shared->synced_end;

    for (;;) {
        (void)pthread_mutex_unlock(&shared->lock);
        intact = verify_segment(wal, &segment, size);
        (void)pthread_mutex_lock(&shared->lock);
        intact = intact || verify_find(&shared->segments, segment.id) == NULL;
        const struct wal_segment *previous = verify_find(&shared->segments, segment.id - 1);

        if (!intact || previous == NULL) {
            break;
        }
        segment = *previous;
        size = (size_t)segment.bytes;
    }
    if (!intact) {
        atomic_store(&shared->damaged_id, segment.id);
        (void)pthread_cond_signal(&shared->wake);
        (void)wal_error(message, WAL_ECORRUPT,
                        "%s/%016" PRIx64 ".wal cannot be read or has a wrong checksum",
                        wal->options.dir, segment.id);
    }
    (void)pthread_mutex_unlock(&shared->lock);
    return intact;
}

raft_index wal_first_intact(struct wal *wal)
{
    const uint64_t id = atomic_load(&wal->shared.damaged_id);
    raft_index first = 0;

    if (id == 0) {
        return 0;
    }
    (void)pthread_mutex_lock(&wal->shared.lock);
    const struct wal_segment *next = verify_find(&wal->shared.segments, id + 1);

    if (next != NULL && verify_find(&wal->shared.segments, id) != NULL) {
        first = next->first;
    }
    (void)pthread_mutex_unlock(&wal->shared.lock);
    return first;
}
