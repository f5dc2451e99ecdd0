#ifndef SERVER_BASE_USAGE_H
#define SERVER_BASE_USAGE_H

/* The resource usage and resource limits of this process. */

#include <stdint.h>

struct usage {
    double cpu_seconds; /* user plus system time since the process started */
    double open_fds, max_fds;
    double threads;
    double resident_bytes;
    /* virtual memory in use, and its limit (RLIMIT_AS), which is 2^64 if there is none */
    double virtual_bytes, virtual_bytes_max;
};

/* Fills `*out` with the current usage and limits. It cannot fail, but a value that cannot be read
 * is 0 (-1 for `open_fds`). */
void usage_read(struct usage *out);

/* Returns the memory that this process can count on, in bytes. That is the lowest of the machine's
 * memory, the limits of the process's cgroups, and a third of its address space (RLIMIT_AS). It
 * cannot fail, because a limit that cannot be read is ignored. */
uint64_t usage_memory_bytes(void);

#endif
