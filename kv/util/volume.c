/* Measures volumes, and derives the unit of disk reservations from their size. */

#include "kv/util/volume.h"

#include <sys/statvfs.h>

/* The unit is a multiple of this size, so that files consist of whole blocks. */
enum { VOLUME_UNIT_STEP_BYTES = 256 * 1024 };

struct volume volume_measure(const char *path)
{
    struct statvfs fs;

    if (statvfs(path, &fs) != 0 || fs.f_blocks == 0) {
        return (struct volume){.size_bytes = UINT64_MAX, .free_bytes = UINT64_MAX};
    }
    return (struct volume){.size_bytes = (uint64_t)fs.f_blocks * fs.f_frsize,
                           .free_bytes = (uint64_t)fs.f_bavail * fs.f_frsize};
}

uint64_t volume_unit_bytes(uint64_t size_bytes)
{
    const uint64_t bytes = size_bytes / VOLUME_UNITS;

    if (size_bytes == 0 || bytes > VOLUME_UNIT_BYTES_MAX) {
        return VOLUME_UNIT_BYTES_MAX;
    }
    if (bytes < VOLUME_UNIT_BYTES_MIN) {
        return VOLUME_UNIT_BYTES_MIN;
    }
    return bytes - bytes % VOLUME_UNIT_STEP_BYTES;
}
