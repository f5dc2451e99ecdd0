#ifndef TESTS_FUZZ_LINES_H
#define TESTS_FUZZ_LINES_H

/* Splits the input of a fuzz target into several arguments. */

#include <assert.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/slice.h"

/* Fills `lines` with the first `count` lines of `input`. The last one takes the rest. Each is a
 * copy of its exact size, so that the sanitizer detects a read past its end. */
static inline void lines_split(struct slice input, struct slice *lines, size_t count)
{
    size_t at = 0;

    for (size_t i = 0; i < count; i++) {
        size_t size = 0;

        while (at + size < input.size && (i + 1 == count || input.data[at + size] != '\n')) {
            size++;
        }
        lines[i] = SLICE_EMPTY;
        if (size > 0) {
            char *copy = malloc(size);

            assert(copy != NULL);
            lines[i] = slice_from(memcpy(copy, input.data + at, size), size);
        }
        at += size + 1;
    }
}

static inline void lines_free(const struct slice *lines, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (lines[i].size > 0) {
            free((void *)(uintptr_t)lines[i].data);
        }
    }
}

#endif
