#ifndef SERVER_STATE_SNAPSHOT_SHA256_H
#define SERVER_STATE_SNAPSHOT_SHA256_H

/* Incremental SHA-256 (FIPS 180-4) for the checksums in snapshot archives. It wraps OpenSSL so that
 * errors are reported only once, by sha256_end. */

#include <stddef.h>

enum { SHA256_BYTES = 32, SHA256_TEXT_BYTES = 64 };

struct sha256 {
    /* OpenSSL's digest state, owned by this struct. It is NULL before sha256_begin, after
     * sha256_end and after an error. */
    void *context;
};

/* Starts a computation. The caller must finish it with sha256_end or sha256_free. */
void sha256_begin(struct sha256 *sha256);
/* Adds `size` bytes to the computation. Does nothing after an earlier error. */
void sha256_add(struct sha256 *sha256, const void *data, size_t size);
/* Finishes the computation, frees its memory and writes the digest to `out` as a lower-case
 * hexadecimal C string. Returns 0, or -1 with an empty `out` if memory ran out or OpenSSL does not
 * provide SHA-256. */
int sha256_end(struct sha256 *sha256, char out[SHA256_TEXT_BYTES + 1]);
/* Abandons a computation and frees its memory. It is also safe to call after sha256_end and on a
 * zeroed struct. */
void sha256_free(struct sha256 *sha256);

#endif
