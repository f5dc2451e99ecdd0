#ifndef KV_UTIL_HASH_H
#define KV_UTIL_HASH_H

/* The 64-bit FNV-1a hash (draft-eastlake-fnv). It offers no protection against chosen collisions.
 * Raft server IDs, file names and restore checksums are derived from it, so its results must never
 * change. */

#include <stddef.h>
#include <stdint.h>

#include "kv/util/slice.h"

#define HASH_INITIAL UINT64_C(0xcbf29ce484222325)

/* Returns `hash` extended by one value, which is usually a byte. */
static inline uint64_t hash_step(uint64_t hash, uint64_t value)
{
    return (hash ^ value) * UINT64_C(0x100000001b3);
}

/* Returns `hash` extended by `size` bytes. A new hash starts from HASH_INITIAL. */
static inline uint64_t hash_bytes(uint64_t hash, const void *bytes, size_t size)
{
    for (size_t i = 0; i < size; i++) {
        hash = hash_step(hash, ((const uint8_t *)bytes)[i]);
    }
    return hash;
}

/* Returns `hash` extended by the bytes of `text`. */
static inline uint64_t hash_slice(uint64_t hash, struct slice text)
{
    return hash_bytes(hash, text.data, text.size);
}

/* Returns `hash` extended by `text`, with its ASCII letters in lower case. */
static inline uint64_t hash_slice_nocase(uint64_t hash, struct slice text)
{
    for (size_t i = 0; i < text.size; i++) {
        hash = hash_step(hash, (uint8_t)slice_lower(text.data[i]));
    }
    return hash;
}

#endif
