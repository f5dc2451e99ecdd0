#ifndef KV_UTIL_SPLITMIX_H
#define KV_UTIL_SPLITMIX_H

/* The SplitMix64 generator (Steele, Lea and Flood, 2014). It is small and works with any seed, but
 * must not be used for secrets. */

#include <stdint.h>

/* Returns `value` scrambled, so that each of its bits affects all bits of the result. Agents
 * compare hashes that are derived from it, so its results must never change. */
static inline uint64_t splitmix_finalize(uint64_t value)
{
    value = (value ^ (value >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    value = (value ^ (value >> 27)) * UINT64_C(0x94d049bb133111eb);
    return value ^ (value >> 31);
}

/* Advances `*state`, which starts as the seed, and returns the next number. */
static inline uint64_t splitmix_next(uint64_t *state)
{
    *state += UINT64_C(0x9e3779b97f4a7c15);
    return splitmix_finalize(*state);
}

#endif
