#ifndef SERVER_NET_REPAIR_HISTORY_H
#define SERVER_NET_REPAIR_HISTORY_H

/* Keeps the output of a connection until the peer has received it, so that stream repair (repair.h)
 * can repeat it. Each write is kept as one chunk. Large writes are not copied. */

#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"

/* The data of one write. It is reference counted, because the history and an incomplete socket
 * write may need it for different lengths of time. */
struct repair_chunk {
    struct repair_chunk *next;
    unsigned references;
    size_t size;
    char *data; /* Points to `copy` or to a separate allocation. */
    char copy[];
};

/* A contiguous part of the stream. A zeroed struct is an empty history. */
struct repair_history {
    struct repair_chunk *first, *last;
    uint64_t start;    /* The stream offset of `first`. */
    size_t held_bytes; /* The memory of all chunks. */
};

/* Moves the contents of `bytes` into a new chunk, and leaves the buffer empty. The caller owns one
 * reference. Returns NULL and changes nothing if memory runs out. */
struct repair_chunk *repair_chunk_new(struct buffer *bytes);
/* Drops a reference, and frees the chunk if it was the last. Accepts NULL. */
void repair_chunk_release(struct repair_chunk *chunk);

/* Appends `chunk`, which starts at the stream offset `offset`, and takes a reference to it. The
 * chunk must continue the history, unless the history is empty. Cannot fail. */
void repair_history_append(struct repair_history *history, uint64_t offset,
                           struct repair_chunk *chunk);
/* Copies `size` bytes from the stream offset `offset` to `out`. The history must contain them. */
void repair_history_read(const struct repair_history *history, uint64_t offset, size_t size,
                         char *out);
/* Releases the chunks that end at or before `offset`. UINT64_MAX empties the history. */
void repair_history_trim(struct repair_history *history, uint64_t offset);

#endif
