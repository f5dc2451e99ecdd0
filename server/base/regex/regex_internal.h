#ifndef SERVER_BASE_REGEX_REGEX_INTERNAL_H
#define SERVER_BASE_REGEX_REGEX_INTERNAL_H

/* Declarations shared by the regular expression files. regex_compile.c compiles a pattern into a
 * program, regex_class.c builds its character classes, and regex.c runs the program. */

#include <stdint.h>

#include "kv/util/ascii.h"
#include "server/base/regex/regex.h"
#include "server/base/rune.h"

/* The only characters beyond ASCII whose other case is an ASCII letter. */
enum { RUNE_LONG_S = 0x17f, RUNE_KELVIN = 0x212a };

enum regex_kind {
    STEP_RUNE,  /* matches `rune` */
    STEP_FOLD,  /* matches the lowercase letter `rune` in either case */
    STEP_ANY,   /* matches any character */
    STEP_LINE,  /* matches any character except a newline */
    STEP_CLASS, /* matches a character in the `count` ranges that start at index `rune` */
    STEP_SPLIT, /* continues both at the next step and at `to`; prefers `to` if `count` is 1 */
    STEP_JUMP,  /* continues at `to` */
    STEP_IF,    /* continues only if a regex_condition in the mask `rune` holds */
    STEP_SAVE,  /* records the position as the start or end of a group; `rune` is the slot */
};

enum regex_condition {
    AT_TEXT_BEGIN = 1,
    AT_TEXT_END = 2,
    AT_LINE_BEGIN = 4,
    AT_LINE_END = 8,
    AT_WORD_EDGE = 16, /* A word begins or ends here. */
    AT_NO_WORD_EDGE = 32,
};

struct regex_step {
    uint8_t kind;
    uint16_t count;
    int16_t to; /* target relative to this step, so that steps can be moved and copied */
    uint32_t rune;
};

struct regex_range {
    uint32_t low, high;
};

/* Returns the lowercase ASCII letter of which `rune` is a case, or else `rune`. */
static inline uint32_t regex_fold(uint32_t rune)
{
    if (rune >= 'A' && rune <= 'Z') {
        return rune + ('a' - 'A');
    }
    if (rune == RUNE_KELVIN) {
        return 'k';
    }
    if (rune == RUNE_LONG_S) {
        return 's';
    }
    return rune;
}

/* Returns whether \w matches `rune`. */
static inline bool regex_is_word(uint32_t rune)
{
    return rune < 0x80 &&
           (ascii_is_letter((char)rune) || ascii_is_digit((char)rune) || rune == '_');
}

/* --- regex_class.c: character classes --- */

/* A character class under construction. */
struct regex_class {
    struct regex_range ranges[REGEX_RANGES_MAX];
    size_t count;
    bool folded; /* (?i) is active, so ASCII letters are added in both cases. */
    bool full;   /* A range was dropped because `ranges` was full. */
};

/* Adds the characters from `low` to `high`, inclusive. */
void regex_class_add(struct regex_class *class, uint32_t low, uint32_t high);
/* Adds a named class, such as "d" for \d or "alpha" for [:alpha:], or its complement if `negated`
 * is set. Returns false if the name is unknown. */
bool regex_class_add_named(struct regex_class *class, struct slice name, bool negated);
/* Sorts and merges the ranges from index `from` onwards. If `negated` is set, replaces them with
 * their complement. */
void regex_class_normalize(struct regex_class *class, size_t from, bool negated);

/* --- regex_compile.c: compiling a pattern --- */

struct regex_program {
    struct regex_step steps[REGEX_STEPS_MAX];
    size_t count; /* Number of steps. Reaching position `count` means a match. */
    struct regex_range ranges[REGEX_RANGES_MAX];
    size_t range_count;
    /* The steps that {0} has removed. They count towards the limit, which bounds the time to
     * compile. */
    size_t discarded_count;
    bool captures; /* Set by the caller: groups are compiled with STEP_SAVE. */
};

/* Compiles `pattern` into `program`. Returns 0, or -1 with a message in `err`. */
int regex_compile(struct regex_program *program, struct slice pattern, struct errmsg *err);

#endif
