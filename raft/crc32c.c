/* Computes CRC-32C with the SSE4.2 instruction if available, and otherwise with lookup tables,
 * eight bytes at a time ("slicing by 8", Kounavis and Berry, 2005). */

#include "raft/crc32c.h"

#include <string.h>

enum { CRC32C_POLYNOMIAL = 0x82f63b78 }; /* in reflected bit order */

static uint32_t crc32c_table(const struct crc32c *crc32c, uint32_t crc, const uint8_t *at,
                             size_t size)
{
    const uint32_t(*table)[256] = crc32c->table;

    while (size >= 8) {
        crc ^=
            (uint32_t)at[0] | (uint32_t)at[1] << 8 | (uint32_t)at[2] << 16 | (uint32_t)at[3] << 24;
        crc = table[7][crc & 0xff] ^ table[6][(crc >> 8) & 0xff] ^ table[5][(crc >> 16) & 0xff] ^
              table[4][crc >> 24] ^ table[3][at[4]] ^ table[2][at[5]] ^ table[1][at[6]] ^
              table[0][at[7]];
        at += 8;
        size -= 8;
    }
    while (size > 0) {
        crc = (crc >> 8) ^ table[0][(crc ^ *at) & 0xff];
        at++;
        size--;
    }
    return crc;
}

#if defined(__x86_64__)
static uint32_t crc32c_skip(const struct crc32c *crc32c, uint64_t crc)
{
    return crc32c->skip[0][crc & 0xff] ^ crc32c->skip[1][(crc >> 8) & 0xff] ^
           crc32c->skip[2][(crc >> 16) & 0xff] ^ crc32c->skip[3][(crc >> 24) & 0xff];
}

static uint64_t crc32c_word(const uint8_t *at)
{
    uint64_t word;

    memcpy(&word, at, sizeof(word));
    return word;
}

__attribute__((target("sse4.2"))) static uint32_t
crc32c_sse42(const struct crc32c *crc32c, uint32_t crc, const uint8_t *at, size_t size)
{
    const size_t stripe = CRC32C_STRIPE_BYTES;
    uint64_t wide = crc;

    for (; size >= 3 * stripe; at += 3 * stripe, size -= 3 * stripe) {
        uint64_t second = 0;
        uint64_t third = 0;

        for (size_t i = 0; i < stripe; i += 8) {
            wide = __builtin_ia32_crc32di(wide, crc32c_word(at + i));
            second = __builtin_ia32_crc32di(second, crc32c_word(at + stripe + i));
            third = __builtin_ia32_crc32di(third, crc32c_word(at + 2 * stripe + i));
        }
        wide = crc32c_skip(crc32c, crc32c_skip(crc32c, wide) ^ second) ^ third;
    }
    for (; size >= 8; at += 8, size -= 8) {
        wide = __builtin_ia32_crc32di(wide, crc32c_word(at));
    }
    crc = (uint32_t)wide;
    while (size > 0) {
        crc = __builtin_ia32_crc32qi(crc, *at);
        at++;
        size--;
    }
    return crc;
}
#endif

/* A CRC is linear, so the entry for a byte is the XOR of the entries for its bits. */
static void crc32c_init_skip(struct crc32c *crc32c)
{
    static const uint8_t zeros[CRC32C_STRIPE_BYTES];

    for (unsigned position = 0; position < 4; position++) {
        uint32_t *skip = crc32c->skip[position];

        skip[0] = 0;
        for (uint32_t bit = 1; bit < 256; bit *= 2) {
            const uint32_t crc = crc32c_table(crc32c, bit << 8 * position, zeros, sizeof(zeros));

            for (uint32_t lower = 0; lower < bit; lower++) {
                skip[bit + lower] = crc ^ skip[lower];
            }
        }
    }
}

void crc32c_init(struct crc32c *crc32c)
{
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++) {
            crc = (crc >> 1) ^ ((crc & 1) != 0 ? (uint32_t)CRC32C_POLYNOMIAL : 0);
        }
        crc32c->table[0][byte] = crc;
    }
    for (uint32_t byte = 0; byte < 256; byte++) {
        for (size_t slice = 1; slice < 8; slice++) {
            uint32_t before = crc32c->table[slice - 1][byte];
            crc32c->table[slice][byte] = (before >> 8) ^ crc32c->table[0][before & 0xff];
        }
    }
    crc32c_init_skip(crc32c);
#if defined(__x86_64__)
    crc32c->hardware = __builtin_cpu_supports("sse4.2") != 0;
#else
    crc32c->hardware = false;
#endif
}

uint32_t crc32c_update(const struct crc32c *crc32c, uint32_t crc, const void *data, size_t size)
{
#if defined(__x86_64__)
    if (crc32c->hardware) {
        return ~crc32c_sse42(crc32c, ~crc, data, size);
    }
#endif
    return ~crc32c_table(crc32c, ~crc, data, size);
}
