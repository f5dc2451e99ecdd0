#ifndef KV_UTIL_VOLUME_H
#define KV_UTIL_VOLUME_H

/* The size of a volume, and the unit in which a server reserves space on it.
 *
 * Every reservation is a fixed multiple of the unit: a log segment, and the free space that is kept
 * for deletes. All of them therefore shrink together on a small volume
 * (docs/reference/limits.md). */

#include <stdint.h>

enum {
    VOLUME_UNITS = 32, /* the unit is this fraction of the volume's size */
    VOLUME_UNIT_BYTES_MIN = 1024 * 1024,
    VOLUME_UNIT_BYTES_MAX = 64 * 1024 * 1024,
};

struct volume {
    uint64_t size_bytes;
    uint64_t free_bytes; /* space that an unprivileged process may use */
};

/* Measures the file system that holds `path`. Both figures are UINT64_MAX if the measurement fails
 * or the file system reports no size. May wait for the file system. */
struct volume volume_measure(const char *path);

/* Returns the unit, in bytes, for a volume of `size_bytes`. A size of 0 counts as unknown and
 * selects the largest unit. */
uint64_t volume_unit_bytes(uint64_t size_bytes);

#endif
