/* The queue of written chunks from which stream repair repeats data. */

#include "server/net/repair_history.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

/* A write of at most this size is copied, so that the writer keeps its buffer. */
enum { CHUNK_COPY_BYTES_MAX = 16 * 1024 };

struct repair_chunk *repair_chunk_new(struct buffer *bytes)
{
    const bool copies = bytes->size <= CHUNK_COPY_BYTES_MAX;
    struct repair_chunk *chunk = malloc(sizeof(*chunk) + (copies ? bytes->size : 0));

    if (chunk == NULL) {
        return NULL;
    }
    *chunk = (struct repair_chunk){.references = 1, .size = bytes->size, .data = chunk->copy};
    if (copies) {
        memcpy(chunk->copy, buffer_slice(bytes).data, bytes->size);
    } else {
        const size_t capacity = bytes->capacity;
        char *shrunk = realloc(bytes->data, bytes->size);

        chunk->data = shrunk != NULL ? shrunk : bytes->data;
        /* A buffer that had to grow again would copy its contents several times. If the allocation
         * fails, the buffer merely starts small. */
        *bytes = (struct buffer){0};
        (void)buffer_reserve(bytes, capacity);
    }
    buffer_clear(bytes);
    return chunk;
}

void repair_chunk_release(struct repair_chunk *chunk)
{
    if (chunk == NULL || --chunk->references > 0) {
        return;
    }
    if (chunk->size > CHUNK_COPY_BYTES_MAX) {
        free(chunk->data);
    }
    free(chunk);
}

void repair_history_append(struct repair_history *history, uint64_t offset,
                           struct repair_chunk *chunk)
{
    if (history->first == NULL) {
        history->first = chunk;
        history->start = offset;
    } else {
        history->last->next = chunk;
    }
    history->last = chunk;
    history->held_bytes += sizeof(*chunk) + chunk->size;
    chunk->references++;
}

void repair_history_read(const struct repair_history *history, uint64_t offset, size_t size,
                         char *out)
{
    assert(size == 0 || offset >= history->start);
    uint64_t skip = offset - history->start;

    for (const struct repair_chunk *chunk = history->first; size > 0; chunk = chunk->next) {
        assert(chunk != NULL);
        if (skip >= chunk->size) {
            skip -= chunk->size;
            continue;
        }
        const size_t part = chunk->size - skip < size ? chunk->size - skip : size;

        memcpy(out, chunk->data + skip, part);
        out += part;
        size -= part;
        skip = 0;
    }
}

void repair_history_trim(struct repair_history *history, uint64_t offset)
{
    struct repair_chunk *chunk;

    while ((chunk = history->first) != NULL && history->start + chunk->size <= offset) {
        history->first = chunk->next;
        history->start += chunk->size;
        history->held_bytes -= sizeof(*chunk) + chunk->size;
        repair_chunk_release(chunk);
    }
}
