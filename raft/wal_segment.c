/* Helpers for segments: their file names, the in-memory index of their entries, and functions
 * that continue after short reads and writes. */

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "raft/wal_internal.h"

int wal_error(char *message, int code, const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    /* A long message is truncated. */
    (void)vsnprintf(message, WAL_ERROR_BYTES_MAX, format, arguments);
    va_end(arguments);
    return code;
}

int wal_write_all(const struct wal_files *files, int file, struct iovec *iov, size_t count,
                  uint64_t offset)
{
    while (count > 0) {
        ssize_t written = files->pwritev(files->context, file, iov, (int)count, offset);
        if (written == -EINTR) {
            continue;
        }
        if (written <= 0) {
            return written == 0 ? -EIO : (int)written;
        }
        offset += (uint64_t)written;
        size_t left = (size_t)written;
        while (count > 0 && left >= iov->iov_len) {
            left -= iov->iov_len;
            iov++;
            count--;
        }
        if (left > 0) {
            assert(count > 0);
            iov->iov_base = (uint8_t *)iov->iov_base + left;
            iov->iov_len -= left;
        }
    }
    return 0;
}

int wal_read_all(const struct wal_files *files, int file, void *out, size_t bytes, uint64_t offset)
{
    for (size_t done = 0; done < bytes;) {
        const ssize_t got =
            files->pread(files->context, file, (char *)out + done, bytes - done, offset + done);

        if (got > 0) {
            done += (size_t)got;
        } else if (got != -EINTR) {
            return got == 0 ? -ENODATA : (int)got;
        }
    }
    return 0;
}

void wal_segment_name(uint64_t id, char out[WAL_NAME_BYTES_MAX])
{
    (void)snprintf(out, WAL_NAME_BYTES_MAX, "%016" PRIx64 ".wal", id);
}

bool wal_segment_name_parse(const char *name, uint64_t *id)
{
    if (strspn(name, "0123456789abcdef") != 16 || strcmp(name + 16, ".wal") != 0) {
        return false;
    }
    *id = strtoull(name, NULL, 16);
    return true;
}

struct wal_segment *wal_segment_new(const struct wal_header *header)
{
    struct wal_segment *segment = calloc(1, sizeof(*segment));

    if (segment != NULL) {
        segment->id = header->id;
        segment->bytes = header->bytes;
        segment->salt = header->salt;
        segment->first = header->next;
    }
    return segment;
}

void wal_segment_free(struct wal_segment *segment)
{
    if (segment != NULL) {
        free(segment->positions);
        free(segment);
    }
}

int wal_segments_add(struct wal_segments *segments, struct wal_segment *segment)
{
    if (segments->count == segments->capacity) {
        size_t capacity = segments->capacity == 0 ? 16 : 2 * segments->capacity;
        struct wal_segment **items =
            realloc(segments->items, capacity * sizeof(struct wal_segment *));
        if (items == NULL) {
            return WAL_ENOMEM;
        }
        segments->items = items;
        segments->capacity = capacity;
    }
    segments->items[segments->count++] = segment;
    return WAL_OK;
}

void wal_segments_deinit(struct wal_segments *segments)
{
    for (size_t i = 0; i < segments->count; i++) {
        wal_segment_free(segments->items[i]);
    }
    free(segments->items);
    *segments = (struct wal_segments){0};
}

void wal_segments_truncate(struct wal_segments *segments, raft_index from)
{
    for (size_t i = segments->count; i-- > 0;) {
        struct wal_segment *segment = segments->items[i];
        if (segment->first < from) {
            if (segment->first + segment->count > from) {
                segment->count = (size_t)(from - segment->first);
            }
            break;
        }
        segment->first = from;
        segment->count = 0;
    }
}

void wal_segments_reset(struct wal_segments *segments, raft_index next)
{
    for (size_t i = 0; i < segments->count; i++) {
        segments->items[i]->first = next;
        segments->items[i]->count = 0;
    }
}

void wal_segments_drop(struct wal_shared *shared, size_t drop)
{
    struct wal_segments *segments = &shared->segments;

    /* The last segment is never dropped, because it is still being written. */
    assert(drop < segments->count);
    if (drop == 0) {
        return;
    }
    if (shared->trim_from == shared->trim_to) {
        shared->trim_from = segments->items[0]->id;
    }
    for (size_t i = 0; i < drop; i++) {
        shared->trim_to = segments->items[i]->id + 1;
        atomic_fetch_sub(&shared->disk_bytes, segments->items[i]->bytes);
        wal_segment_free(segments->items[i]);
    }
    segments->count -= drop;
    memmove(segments->items, segments->items + drop,
            segments->count * sizeof(struct wal_segment *));
}

struct wal_segment *wal_segments_find(const struct wal_segments *segments, raft_index index)
{
    size_t low = 0;
    size_t high = segments->count;

    /* Find the last segment that begins at or before `index`. An empty segment begins at the same
     * index as its successor, so the search skips it. */
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (segments->items[middle]->first <= index) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    if (low == 0) {
        return NULL;
    }
    struct wal_segment *segment = segments->items[low - 1];
    return index - segment->first < segment->count ? segment : NULL;
}

int wal_positions_grow(const struct wal_segment *segment, size_t more, struct wal_position **grown,
                       size_t *capacity)
{
    size_t needed = segment->count + more;

    *grown = NULL;
    if (needed <= segment->capacity) {
        return WAL_OK;
    }
    *capacity = segment->capacity == 0 ? 256 : segment->capacity;
    while (*capacity < needed) {
        *capacity *= 2;
    }
    *grown = malloc(*capacity * sizeof(**grown));
    if (*grown == NULL) {
        return WAL_ENOMEM;
    }
    if (segment->count > 0) {
        memcpy(*grown, segment->positions, segment->count * sizeof(**grown));
    }
    return WAL_OK;
}
