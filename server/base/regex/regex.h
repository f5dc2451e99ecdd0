#ifndef SERVER_BASE_REGEX_REGEX_H
#define SERVER_BASE_REGEX_REGEX_H

/* Regular expressions that are safe to accept from untrusted clients. PCRE2 matches them. It
 * backtracks, so every match is charged to a budget, and fails if that runs out. Applying the log
 * must not use this module, because the limits depend on the version of PCRE2.
 *
 * The syntax is Go's, and the text is UTF-8. Unicode classes such as \p{Greek}, and (?i) with
 * non-ASCII characters, are rejected. docs/reference/compatibility.md lists the other differences.
 */

#include <stdbool.h>
#include <stddef.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum {
    /* Maximum size of a regular expression in steps, with repetitions expanded. A step is a
     * character, a class, an anchor or a branch. */
    REGEX_STEPS_MAX = 1024,
    REGEX_STEP_BYTES = 64, /* The memory of a compiled expression for each step. */
    /* Maximum number of non-ASCII ranges in all classes of a regular expression. */
    REGEX_RANGES_MAX = 1024,
    REGEX_DEPTH_MAX = 128,   /* Maximum nesting of groups in a regular expression. */
    REGEX_REPEAT_MAX = 1000, /* Maximum count in a {n,m} repetition, as in Go. */

    /* A unit of work is one attempt to match a step. */
    REGEX_WORK_RESERVE = 50000, /* The work that a request may do beyond its allowance. */
    REGEX_WORK_PER_BYTE = 128,  /* The allowance of a request for each byte of its texts. */
    REGEX_WORK_MAX = 1000000,   /* The most that one text adds to the allowance. */
    REGEX_HEAP_KIB_MAX = 4096,  /* The memory for backtracking in one match. */
    REGEX_NAME_BYTES_MAX = 255, /* The longest DNS name (RFC 1035, section 2.3.4). */
};

struct regex;

/* The work that all matches of one request share. Each text brings an allowance in proportion to
 * its size. A match that needs more takes it from the reserve, and one that needs less refills the
 * reserve. Zero all fields except `expressions` before the first match. */
struct regex_budget {
    size_t expressions; /* How many expressions share the allowance of a text. 0 means 1. */
    size_t overdrawn;   /* How much of the reserve is used. */
};

enum regex_result { REGEX_ERROR = -1, REGEX_NO_MATCH = 0, REGEX_MATCH = 1 };

/* Compiles `pattern`, which is borrowed for the call. The caller frees the result with
 * regex_free(). Returns NULL and fills `err` if the pattern is invalid, unsupported or too large,
 * or if memory runs out. The message is Go's where Go has one. */
struct regex *regex_new(struct slice pattern, struct errmsg *err);
/* Like regex_new(), for use with regex_capture(). Each capturing group costs two more steps. On a
 * text of up to REGEX_NAME_BYTES_MAX, the work grows at most with the square of the text's size. */
struct regex *regex_new_capturing(struct slice pattern, struct errmsg *err);
/* Frees a compiled expression that regex_new() returned. Accepts NULL. */
void regex_free(struct regex *regex);
/* Returns the size of the expression in steps. */
size_t regex_steps(const struct regex *regex);
/* Returns whether any part of `text` matches. Returns REGEX_ERROR and fills `err` if the budget or
 * the memory runs out. The text may then match or not, so the caller must report the error. */
enum regex_result regex_match(const struct regex *regex, struct slice text,
                              struct regex_budget *budget, struct errmsg *err);
/* Like regex_match(), but also stores the leftmost match in groups[0], and what the capturing
 * groups matched in the rest of the `count` elements. They borrow from `text`, and are empty for a
 * group that did not match. */
enum regex_result regex_capture(const struct regex *regex, struct slice text, struct slice *groups,
                                size_t count, struct regex_budget *budget, struct errmsg *err);

#endif
