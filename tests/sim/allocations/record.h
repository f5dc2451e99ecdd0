#ifndef TESTS_ALLOCATIONS_RECORD_H
#define TESTS_ALLOCATIONS_RECORD_H

/* The file that record.c writes and replay.c reads. Each command follows its header. */

#include <stdint.h>

struct record_header {
    uint64_t term, index;
    uint64_t command_bytes;
};

#endif
