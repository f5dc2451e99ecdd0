#ifndef SERVER_BASE_RUNE_H
#define SERVER_BASE_RUNE_H

/* Decodes and encodes single UTF-8 characters. As in Go, decoding rejects overlong forms,
 * surrogates and values above U+10FFFF. The functions are inline because they run for every byte of
 * a request. */

#include "kv/util/slice.h"

enum {
    RUNE_BAD = 0xfffd, /* the replacement character, returned for an invalid byte */
    /* The highest Unicode code point. */
    RUNE_MAX = 0x10ffff,
};

/* Returns the length in bytes of the character at text[at], or 0 if it is not valid UTF-8. `at`
 * must be less than `text.size`. */
static inline size_t rune_size(struct slice text, size_t at)
{
    const unsigned char *bytes = (const unsigned char *)text.data + at;
    const unsigned char first = bytes[0];

    if (first < 0x80) {
        return 1;
    }
    if (first < 0xc2 || first > 0xf4) {
        return 0;
    }
    const size_t size = first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
    if (text.size - at < size) {
        return 0;
    }
    for (size_t i = 1; i < size; i++) {
        if ((bytes[i] & 0xc0) != 0x80) {
            return 0;
        }
    }
    /* Reject overlong forms, surrogates and values above U+10FFFF. */
    if ((first == 0xe0 && bytes[1] < 0xa0) || (first == 0xf0 && bytes[1] < 0x90) ||
        (first == 0xed && bytes[1] > 0x9f) || (first == 0xf4 && bytes[1] > 0x8f)) {
        return 0;
    }
    return size;
}

/* Returns the character at text[*at] and advances `*at` past it. For invalid UTF-8, returns
 * RUNE_BAD and advances by one byte. */
static inline uint32_t rune_next(struct slice text, size_t *at)
{
    static const unsigned char first_bits[] = {0, 0x7f, 0x1f, 0x0f, 0x07}; /* indexed by size */
    const unsigned char *bytes = (const unsigned char *)text.data + *at;
    const size_t size = rune_size(text, *at);

    *at += size == 0 ? 1 : size;
    if (size == 0) {
        return RUNE_BAD;
    }
    uint32_t rune = bytes[0] & first_bits[size];
    for (size_t i = 1; i < size; i++) {
        rune = rune << 6 | (bytes[i] & 0x3f);
    }
    return rune;
}

/* Writes the UTF-8 encoding of `rune` to `out` and returns its length, 1 to 4 bytes. The code point
 * is not validated. */
static inline size_t rune_encode(uint32_t rune, char out[4])
{
    if (rune < 0x80) {
        out[0] = (char)rune;
        return 1;
    }
    if (rune < 0x800) {
        out[0] = (char)(0xc0 | rune >> 6);
        out[1] = (char)(0x80 | (rune & 0x3f));
        return 2;
    }
    if (rune < 0x10000) {
        out[0] = (char)(0xe0 | rune >> 12);
        out[1] = (char)(0x80 | (rune >> 6 & 0x3f));
        out[2] = (char)(0x80 | (rune & 0x3f));
        return 3;
    }
    out[0] = (char)(0xf0 | rune >> 18);
    out[1] = (char)(0x80 | (rune >> 12 & 0x3f));
    out[2] = (char)(0x80 | (rune >> 6 & 0x3f));
    out[3] = (char)(0x80 | (rune & 0x3f));
    return 4;
}

/* Returns the number of code points in UTF-8 text. Stray continuation bytes are not counted. */
static inline size_t rune_count(struct slice text)
{
    size_t count = 0;

    for (size_t i = 0; i < text.size; i++) {
        count += ((unsigned char)text.data[i] & 0xc0) != 0x80 ? 1 : 0;
    }
    return count;
}

#endif
