#ifndef SERVER_BASE_REGEX_REGEX_INTERNAL_H
#define SERVER_BASE_REGEX_REGEX_INTERNAL_H

/* Declarations shared by regex_syntax.c, which checks and translates a pattern, and regex.c, which
 * calls PCRE2. */

#include "kv/util/buffer.h"
#include "server/base/regex/regex.h"

/* The number of the callout that the translation puts before each "|". */
enum { REGEX_CALLOUT_ALTERNATIVE = 1 };

/* The properties of a pattern on which the cost of matching depends. */
struct regex_shape {
    size_t steps;
    size_t alternatives; /* the number of "|" operators */
    size_t captures;
    size_t wide_ranges; /* the ranges in classes that reach beyond ASCII */
    size_t least_max;   /* the highest n of a {n,m} repetition of one step */
};

/* Checks that `pattern` has Go's syntax, and appends it to `out` in PCRE2's. The result needs the
 * options PCRE2_MULTILINE, PCRE2_ALT_CIRCUMFLEX and PCRE2_DOTALL. Groups capture only if `captures`
 * is set. Returns 0 and sets `*shape`, or returns -1 with a message in `err`. */
int regex_translate(struct slice pattern, bool captures, struct buffer *out,
                    struct regex_shape *shape, struct errmsg *err);

#endif
