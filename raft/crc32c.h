#ifndef RAFT_CRC32C_H
#define RAFT_CRC32C_H

/* CRC-32C (Castagnoli), as specified in RFC 3720 appendix B.4. It protects log records and the
 * frames sent between servers. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The CRC instruction can start every cycle but takes three. Long inputs are therefore processed as
 * three independent stripes of this size at a time. */
enum { CRC32C_STRIPE_BYTES = 1024 };

struct crc32c {
    bool hardware;
    uint32_t table[8][256]; /* lookup tables for processors without a CRC instruction */
    /* advances a checksum over CRC32C_STRIPE_BYTES zero bytes, with one lookup for each of its
     * bytes */
    uint32_t skip[4][256];
};

/* Builds the tables and detects hardware support. Cannot fail and allocates nothing. */
void crc32c_init(struct crc32c *crc32c);

/* Returns the checksum `crc` extended by `size` bytes of `data`. Pass 0 as `crc` to start a new
 * checksum. Borrows `data`. Cannot fail. */
uint32_t crc32c_update(const struct crc32c *crc32c, uint32_t crc, const void *data, size_t size);

#endif
