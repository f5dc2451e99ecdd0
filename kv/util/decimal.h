#ifndef KV_UTIL_DECIMAL_H
#define KV_UTIL_DECIMAL_H

/* Parses unsigned decimal numbers. Unlike strtoul, these functions need no NUL, and accept neither
 * a sign nor spaces. Leading zeros are allowed. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"

/* Returns the number of digits at the start of `text`. */
static inline size_t decimal_span(struct slice text)
{
    size_t size = 0;

    while (size < text.size && text.data[size] >= '0' && text.data[size] <= '9') {
        size++;
    }
    return size;
}

/* Parses all of `text`. Returns false, and leaves `*out` unchanged, if the text is empty, contains
 * anything but digits, or is a number above `max`. */
static inline bool decimal_parse(struct slice text, uint64_t max, uint64_t *out)
{
    uint64_t number = 0;

    for (size_t i = 0; i < text.size; i++) {
        const char c = text.data[i];

        if (c < '0' || c > '9' || __builtin_mul_overflow(number, 10, &number) ||
            __builtin_add_overflow(number, c - '0', &number)) {
            return false;
        }
    }
    if (text.size == 0 || number > max) {
        return false;
    }
    *out = number;
    return true;
}

/* Parses the digits at the start of `*text` like decimal_parse, and removes them on success. */
static inline bool decimal_take(struct slice *text, uint64_t max, uint64_t *out)
{
    const size_t size = decimal_span(*text);

    if (!decimal_parse(slice_from(text->data, size), max, out)) {
        return false;
    }
    *text = slice_from(text->data + size, text->size - size);
    return true;
}

#endif
