#ifndef KV_UTIL_ASCII_H
#define KV_UTIL_ASCII_H

/* Tests of ASCII text. Unlike those of ctype.h, they do not depend on the locale. */

#include "kv/util/slice.h"

static inline bool ascii_is_digit(char c)
{
    return c >= '0' && c <= '9';
}

static inline bool ascii_is_letter(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
}

/* Returns true if `text` has only letters, digits and characters of `others`, or is empty. */
static inline bool ascii_is_name(struct slice text, const char *others)
{
    for (size_t i = 0; i < text.size; i++) {
        const char c = text.data[i];

        if (!ascii_is_letter(c) && !ascii_is_digit(c) && (c == '\0' || strchr(others, c) == NULL)) {
            return false;
        }
    }
    return true;
}

/* Returns true if `text` has a control character, with which it could forge a line of a log. */
static inline bool ascii_has_control(struct slice text)
{
    for (size_t i = 0; i < text.size; i++) {
        if ((unsigned char)text.data[i] < ' ' || text.data[i] == 0x7f) {
            return true;
        }
    }
    return false;
}

#endif
