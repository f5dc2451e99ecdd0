#ifndef SERVER_BASE_REGEX_REGEX_H
#define SERVER_BASE_REGEX_REGEX_H

/* Regular expressions that are safe to accept from untrusted clients. As in Go, matching takes time
 * proportional to the length of the text times the size of the expression, and uses bounded memory.
 * docs/internals/contributing.md explains why no library does this work.
 *
 * The syntax is Go's, and the text is UTF-8. Unicode classes such as \p{Greek}, and (?i) with
 * non-ASCII characters, are rejected rather than interpreted differently.
 *
 * Applying the log must not use this module, because releases differ in the patterns that they
 * accept. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum {
    /* Maximum number of steps in a compiled regular expression, with repetitions expanded. */
    REGEX_STEPS_MAX = 1024,
    /* Maximum number of character ranges in all classes of a regular expression. */
    REGEX_RANGES_MAX = 1024,
    REGEX_DEPTH_MAX = 128,   /* Maximum nesting of groups in a regular expression. */
    REGEX_REPEAT_MAX = 1000, /* Maximum count in a {n,m} repetition, as in Go. */
};

struct regex;

/* Compiles `pattern`, which is borrowed for the call. The caller frees the result with
 * regex_free(). Returns NULL and fills `err` if the pattern is invalid, unsupported or too large,
 * or if memory runs out. The message is Go's where Go has one. */
struct regex *regex_new(struct slice pattern, struct errmsg *err);
/* Like regex_new(), for use with regex_capture(). Each capturing group costs two more steps. */
struct regex *regex_new_capturing(struct slice pattern, struct errmsg *err);
/* Frees a compiled expression that regex_new() returned. Accepts NULL. */
void regex_free(struct regex *regex);
/* Returns the number of steps in the compiled expression, which bounds the cost of matching per
 * byte of text. */
size_t regex_steps(const struct regex *regex);
/* Returns whether any part of `text` matches. Cannot fail. Matching uses scratch space in `regex`,
 * so two threads must not share one. */
bool regex_matches(struct regex *regex, struct slice text);
/* Like regex_matches, for a pattern and a text that clients choose. Subtracts its work from
 * `*budget`, in units of a few nanoseconds: one for each step that it visits, and one for each
 * character. If `*budget` reaches 0, it stops, and the result means nothing. */
bool regex_matches_within(struct regex *regex, struct slice text, uint64_t *budget);
/* Finds the leftmost match that Go would choose. Stores it in groups[0], and what the capturing
 * groups matched in the rest of the `count` elements. They borrow from `text`, and are empty for a
 * group that did not match. Memory use is proportional to the length of the text times the number
 * of steps, so the caller must limit the text. Returns false only if memory runs out. */
bool regex_capture(const struct regex *regex, struct slice text, struct slice *groups,
                   size_t count);

#endif
