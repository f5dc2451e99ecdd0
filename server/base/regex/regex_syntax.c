/* Checks a pattern against Go's syntax, and translates it into PCRE2's.
 *
 * No option makes PCRE2 read a pattern as Go does. It rejects [\w-.] and ^*, gives another meaning
 * to \v, \s and a{,2}, and accepts recursion and verbs that change its limits. PCRE2 therefore
 * never sees the client's text, but only the few constructs that this file writes. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/base/regex/regex_internal.h"
#include "server/base/rune.h"

#define NOWHERE SIZE_MAX

enum regex_flag { FLAG_FOLD = 1, FLAG_LINES = 2, FLAG_DOT_ALL = 4, FLAG_LAZY = 8 };

/* The start of a character, a class, an anchor or a group. */
struct regex_item {
    size_t offset; /* in the output, or NOWHERE */
    size_t steps;  /* the number of steps before the item */
    bool bare;     /* PCRE2 can repeat the item only within a group. */
};

struct regex_group {
    struct regex_item item;
    unsigned flags; /* flags to restore when the group closes */
    bool folding;
};

struct translator {
    struct buffer *out;
    struct regex_shape shape;
    bool captures;
    struct slice pattern;
    size_t at;
    const char *fault; /* the first error, or NULL */
    struct slice part; /* the part of the pattern that caused the error */
    unsigned flags;
    bool folding; /* (?i) is active at the end of the output. */
    struct regex_group groups[REGEX_DEPTH_MAX];
    size_t depth;
    size_t branch_steps; /* the number of steps before the current outermost alternative */
    bool no_more_names; /* The rest of the pattern has no ":]", so it need not be searched again. */
    struct regex_item item; /* the item to which a repetition would apply */
    size_t repetition;      /* pattern offset of the repetition operator just read, or NOWHERE */
};

static bool regex_is_word(uint32_t rune)
{
    return (rune >= '0' && rune <= '9') || (rune >= 'A' && rune <= 'Z') || rune == '_' ||
           (rune >= 'a' && rune <= 'z');
}

/* --- reading the pattern --- */

/* Records the first error. It quotes the pattern from `from` to the current position. */
static void syntax_fail(struct translator *translator, const char *fault, size_t from)
{
    if (translator->fault == NULL) {
        translator->fault = fault;
        translator->part = slice_from(translator->pattern.data + from, translator->at - from);
    }
}

/* Like syntax_fail(), but quotes the pattern from `from` to its end. */
static void syntax_fail_to_end(struct translator *translator, const char *fault, size_t from)
{
    translator->at = translator->pattern.size;
    syntax_fail(translator, fault, from);
}

/* Returns the byte `ahead` positions after the current one, or -1 past the end. */
static int syntax_peek(const struct translator *translator, size_t ahead)
{
    return ahead < translator->pattern.size - translator->at
               ? (unsigned char)translator->pattern.data[translator->at + ahead]
               : -1;
}

static uint32_t syntax_next(struct translator *translator)
{
    return rune_next(translator->pattern, &translator->at);
}

static bool syntax_text(struct translator *translator, const char *text)
{
    const struct slice rest = slice_from(translator->pattern.data + translator->at,
                                         translator->pattern.size - translator->at);

    if (!slice_starts_with(rest, slice_from_text(text))) {
        return false;
    }
    translator->at += strlen(text);
    return true;
}

/* --- writing the translation --- */

/* Starts an item of `steps` steps with `text`. */
static void syntax_put(struct translator *translator, const char *text, size_t steps)
{
    const bool folding = (translator->flags & FLAG_FOLD) != 0;

    if (folding != translator->folding) {
        buffer_append_text(translator->out, folding ? "(?i)" : "(?-i)");
        translator->folding = folding;
    }
    translator->item =
        (struct regex_item){.offset = translator->out->size, .steps = translator->shape.steps};
    translator->shape.steps += steps;
    buffer_append_text(translator->out, text);
}

static void syntax_put_anchor(struct translator *translator, const char *text)
{
    syntax_put(translator, text, 1);
    translator->item.bare = true;
}

/* --- characters --- */

static void syntax_put_rune(struct translator *translator, uint32_t rune)
{
    /* PCRE2 takes milliseconds to find the other cases of a wide range. */
    if (translator->folding && rune >= 0x80) {
        syntax_fail_to_end(translator, "(?i) with characters beyond ASCII is not supported", 0);
    }
    buffer_printf(translator->out, "\\x{%x}", (unsigned)rune);
}

static void syntax_literal(struct translator *translator, uint32_t rune)
{
    syntax_put(translator, "", 1);
    syntax_put_rune(translator, rune);
}

/* Parses the digits after \x: either exactly two, or any number in braces. Returns false if they
 * are invalid. */
static bool syntax_hex(struct translator *translator, uint32_t *rune)
{
    const bool braces = syntax_text(translator, "{");
    size_t digits = 0;

    for (*rune = 0; *rune <= RUNE_MAX && (braces || digits < 2); digits++) {
        const int c = syntax_peek(translator, 0);

        if (c < 0) {
            return false;
        }
        (void)syntax_next(translator);
        if (braces && c == '}') {
            return digits > 0;
        }
        if (slice_hex((char)c) < 0) {
            return false;
        }
        *rune = *rune << 4 | (uint32_t)slice_hex((char)c);
    }
    return !braces;
}

/* Parses the rest of an escape sequence that denotes one character. Returns false if it is
 * invalid. */
static bool syntax_escaped(struct translator *translator, uint32_t *rune)
{
    static const char from[] = "afnrtv";
    static const char to[] = "\a\f\n\r\t\v";
    const uint32_t c = syntax_next(translator);
    const int next = syntax_peek(translator, 0);

    *rune = c;
    if (c >= 0x80) {
        return false;
    }
    if (c == '0' || (c >= '1' && c <= '7' && next >= '0' && next <= '7')) {
        *rune = c - '0';
        for (int i = 1, digit; i < 3 && (digit = syntax_peek(translator, 0)) >= '0' && digit <= '7';
             i++) {
            *rune = *rune * 8 + (uint32_t)(digit - '0');
            translator->at++;
        }
        return true;
    }
    if (c == 'x') {
        return syntax_hex(translator, rune);
    }
    const char *found = c == 0 ? NULL : strchr(from, (int)c);
    if (found != NULL) {
        *rune = (unsigned char)to[found - from];
        return true;
    }
    return c == '_' || !regex_is_word(c);
}

/* Consumes and returns one character, which may be escaped. */
static uint32_t syntax_rune(struct translator *translator)
{
    const size_t from = translator->at;
    uint32_t rune = syntax_next(translator);

    if (rune != '\\') {
        return rune;
    }
    if (syntax_peek(translator, 0) < 0) {
        syntax_fail(translator, "trailing backslash at end of expression", translator->at);
    } else if (!syntax_escaped(translator, &rune)) {
        syntax_fail(translator, "invalid escape sequence", from);
    }
    return rune;
}

/* --- classes --- */

/* Parses \d, \s or \w, or their uppercase complements, and returns their translation for use within
 * brackets. Returns NULL if none of them comes next. */
static const char *syntax_class_escape(struct translator *translator)
{
    /* Go's \s lacks the vertical tab. */
    static const char *const escapes[][2] = {{"\\d", "\\d"},           {"\\D", "\\D"},
                                             {"\\w", "\\w"},           {"\\W", "\\W"},
                                             {"\\s", "\\t\\n\\f\\r "}, {"\\S", "\\S\\x0b"}};

    for (size_t i = 0; i < ARRAY_COUNT(escapes); i++) {
        if (syntax_text(translator, escapes[i][0])) {
            return escapes[i][1];
        }
    }
    return NULL;
}

/* Parses a named class such as [:alpha:] or [:^alpha:]. Returns false if none comes next. */
static bool syntax_class_named(struct translator *translator)
{
    /* Only a complement keeps its name. PCRE2 10.42 forgets the characters above U+00FF of a
     * complement if another named class follows. */
    static const char *const names[][2] = {{"alnum", "0-9A-Za-z"},
                                           {"alpha", "A-Za-z"},
                                           {"ascii", "\\x00-\\x7f"},
                                           {"blank", "\\t "},
                                           {"cntrl", "\\x00-\\x1f\\x7f"},
                                           {"digit", "0-9"},
                                           {"graph", "!-~"},
                                           {"lower", "a-z"},
                                           {"print", " -~"},
                                           {"punct", "!-/:-@\\[-`{-~"},
                                           {"space", "\\t-\\r "},
                                           {"upper", "A-Z"},
                                           {"word", "0-9A-Za-z_"},
                                           {"xdigit", "0-9A-Fa-f"}};
    const size_t from = translator->at;

    if (translator->no_more_names || !syntax_text(translator, "[:")) {
        return false;
    }
    const char *begin = translator->pattern.data + translator->at;
    const char *end = memmem(begin, translator->pattern.size - translator->at, ":]", 2);
    if (end == NULL) {
        translator->no_more_names = true;
        translator->at = from;
        return false;
    }
    struct slice name = slice_from(begin, (size_t)(end - begin));
    const bool negated = slice_take_prefix(&name, SLICE_LITERAL("^"));
    translator->at = (size_t)(end + 2 - translator->pattern.data);
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        if (!slice_equal(name, slice_from_text(names[i][0]))) {
            continue;
        }
        if (negated) {
            buffer_printf(translator->out, "[:^%s:]", names[i][0]);
        } else {
            buffer_append_text(translator->out, names[i][1]);
        }
        return true;
    }
    syntax_fail(translator, "invalid character class range", from);
    return true;
}

/* Records an error if a Unicode class such as \p{Greek} comes next. Returns false if none does. */
static bool syntax_refuse_unicode(struct translator *translator)
{
    const size_t from = translator->at;
    const int letter = syntax_peek(translator, 1);

    if (syntax_peek(translator, 0) != '\\' || (letter != 'p' && letter != 'P')) {
        return false;
    }
    translator->at += 2;
    syntax_fail(translator, "Unicode classes are not supported", from);
    return true;
}

static void syntax_bracket_range(struct translator *translator)
{
    const size_t from = translator->at;
    const uint32_t low = syntax_rune(translator);
    uint32_t high = low;

    if (translator->fault == NULL && syntax_peek(translator, 0) == '-' &&
        syntax_peek(translator, 1) >= 0 && syntax_peek(translator, 1) != ']') {
        translator->at++;
        high = syntax_rune(translator);
        if (high < low) {
            syntax_fail(translator, "invalid character class range", from);
        }
    }
    syntax_put_rune(translator, low);
    buffer_append_char(translator->out, '-');
    syntax_put_rune(translator, high);
    if (high >= 0x80) {
        translator->shape.wide_ranges++;
    }
}

static void syntax_bracket(struct translator *translator)
{
    const size_t from = translator->at++;
    const char *escape;

    syntax_put(translator, syntax_text(translator, "^") ? "[^" : "[", 1);
    for (bool first = true; translator->fault == NULL; first = false) {
        if (syntax_peek(translator, 0) < 0) {
            syntax_fail(translator, "missing closing ]", from);
        } else if (!first && syntax_text(translator, "]")) {
            buffer_append_char(translator->out, ']');
            return;
        } else if ((escape = syntax_class_escape(translator)) != NULL) {
            buffer_append_text(translator->out, escape);
        } else if (!syntax_class_named(translator) && !syntax_refuse_unicode(translator)) {
            syntax_bracket_range(translator);
        }
    }
}

/* --- repetitions --- */

static int syntax_number(struct translator *translator)
{
    const int first = syntax_peek(translator, 0);
    int value = 0;

    if (first < '0' || first > '9' ||
        (first == '0' && syntax_peek(translator, 1) >= '0' && syntax_peek(translator, 1) <= '9')) {
        return -1;
    }
    for (int c; (c = syntax_peek(translator, 0)) >= '0' && c <= '9'; translator->at++) {
        value = value > REGEX_REPEAT_MAX ? value : value * 10 + c - '0';
    }
    return value;
}

/* Parses "{n}", "{n,}" or "{n,m}". Returns false for anything else, which is then literal text, as
 * in Go. */
static bool syntax_bounds(struct translator *translator, unsigned *low, unsigned *high)
{
    const size_t from = translator->at++;
    const int least = syntax_number(translator);
    int most = least;

    if (least >= 0 && syntax_text(translator, ",")) {
        most = syntax_peek(translator, 0) == '}' ? INT16_MAX : syntax_number(translator);
    }
    if (least < 0 || most < 0 || !syntax_text(translator, "}")) {
        translator->at = from;
        return false;
    }
    *low = (unsigned)least;
    *high = most == INT16_MAX ? UINT32_MAX : (unsigned)most;
    if (least > REGEX_REPEAT_MAX || most < least ||
        (most > REGEX_REPEAT_MAX && most != INT16_MAX)) {
        syntax_fail(translator, "invalid repeat count", from);
    }
    return true;
}

/* Returns the steps of a repetition whose item has `steps`. Each optional copy needs a branch. */
static size_t repeat_steps(size_t steps, unsigned low, unsigned high)
{
    if (high != UINT32_MAX) {
        return steps * high + (high - low);
    }
    if (low == 0) {
        return steps + 2;
    }
    return steps * low + 1;
}

/* Marks a place that a match can reach in several ways, for regex_is_revisit. A pattern without
 * captures gets no marks, because a filter matches too many texts to keep a bitmap for each. */
static void syntax_mark_join(struct translator *translator)
{
    if (translator->captures) {
        buffer_append_text(translator->out, "(?C'')");
    }
}

static void syntax_repeat(struct translator *translator, unsigned low, unsigned high)
{
    struct regex_item *item = &translator->item;
    struct regex_shape *shape = &translator->shape;
    struct buffer *out = translator->out;
    const size_t steps = shape->steps - item->steps;

    shape->steps = item->steps + repeat_steps(steps, low, high);
    if (steps == 1 && low > shape->least_max) {
        shape->least_max = low;
    }
    /* A text matches .+x if it matches .x, and the search for the latter takes linear time. */
    if (!translator->captures && translator->depth == 0 &&
        item->steps == translator->branch_steps) {
        high = low;
    }
    if (item->bare) {
        const size_t size = out->size - item->offset;

        buffer_append_text(out, "(?:)");
        if (!out->failed) {
            memmove(out->data + item->offset + 3, out->data + item->offset, size);
            memcpy(out->data + item->offset, "(?:", 3);
        }
    }
    item->bare = true;
    if (high == UINT32_MAX) {
        buffer_printf(out, "{%u,}", low);
    } else {
        buffer_printf(out, "{%u,%u}", low, high);
    }
}

/* Translates a repetition operator. Returns false if none comes next. */
static bool syntax_repetition(struct translator *translator, size_t before)
{
    const size_t from = translator->at;
    const int c = syntax_peek(translator, 0);
    unsigned low = c == '+';
    unsigned high = c == '?' ? 1 : UINT32_MAX;

    if (c == '*' || c == '+' || c == '?') {
        translator->at++;
    } else if (c != '{' || !syntax_bounds(translator, &low, &high)) {
        return false;
    }
    const bool lazy = (translator->fault == NULL && syntax_text(translator, "?")) !=
                      ((translator->flags & FLAG_LAZY) != 0);
    if (before != NOWHERE) {
        syntax_fail(translator, "invalid nested repetition operator", before);
    } else if (translator->item.offset == NOWHERE) {
        syntax_fail(translator, "missing argument to repetition operator", from);
    }
    if (translator->fault == NULL) {
        syntax_repeat(translator, low, high);
        buffer_append_text(translator->out, lazy ? "?" : "");
        syntax_mark_join(translator);
    }
    translator->repetition = from;
    return true;
}

/* --- groups --- */

static void syntax_open(struct translator *translator, unsigned flags, bool captures)
{
    if (translator->depth == REGEX_DEPTH_MAX) {
        syntax_fail_to_end(translator, "expression nests too deeply", 0);
        return;
    }
    if (captures) {
        syntax_put(translator, "(", 2);
        translator->shape.captures++;
    } else {
        syntax_put(translator, "(?:", 0);
    }
    translator->groups[translator->depth++] = (struct regex_group){
        .item = translator->item, .flags = translator->flags, .folding = translator->folding};
    translator->flags = flags;
    translator->item.offset = NOWHERE;
}

/* Parses the group name after "(?P<" and opens the group. */
static void syntax_open_named(struct translator *translator, size_t from)
{
    bool named = false;

    for (int c; (c = syntax_peek(translator, 0)) >= 0; named = true) {
        translator->at++;
        if (c == '>' && named) {
            syntax_open(translator, translator->flags, translator->captures);
            return;
        }
        if (!regex_is_word((uint32_t)c)) {
            break;
        }
    }
    while (syntax_peek(translator, 0) >= 0 && translator->pattern.data[translator->at - 1] != '>') {
        translator->at++;
    }
    syntax_fail(translator, "invalid named capture", from);
}

/* Parses the flags after "(?". If ")" ends them, they apply to the rest of the enclosing group. If
 * ":" ends them, they apply to a new group. */
static void syntax_open_flags(struct translator *translator, size_t from)
{
    static const char letters[] = "imsU";
    unsigned flags = translator->flags;
    bool clear = false;
    /* True after a "-" until a flag follows it. A "-" without a flag is an error. */
    bool empty = false;

    while (syntax_peek(translator, 0) >= 0) {
        const uint32_t c = syntax_next(translator);
        const char *found = c == 0 || c >= 0x80 ? NULL : strchr(letters, (int)c);

        if (found != NULL) {
            const unsigned flag = 1U << (found - letters);

            flags = clear ? flags & ~flag : flags | flag;
            empty = false;
        } else if (c == '-' && !clear) {
            clear = true;
            empty = true;
        } else if (c == ':' && !empty) {
            syntax_open(translator, flags, false);
            return;
        } else if (c == ')' && !empty) {
            translator->flags = flags;
            return;
        } else {
            break;
        }
    }
    syntax_fail(translator, "invalid or unsupported Perl syntax", from);
}

static void syntax_alternative(struct translator *translator)
{
    syntax_mark_join(translator);
    buffer_printf(translator->out, "(?C%d)|", REGEX_CALLOUT_ALTERNATIVE);
    translator->shape.steps += 2;
    translator->shape.alternatives++;
    if (translator->depth == 0) {
        translator->branch_steps = translator->shape.steps;
    }
    translator->item.offset = NOWHERE;
}

static void syntax_close(struct translator *translator)
{
    if (translator->depth == 0) {
        syntax_fail_to_end(translator, "unexpected )", 0);
        return;
    }
    const struct regex_group *group = &translator->groups[--translator->depth];

    syntax_mark_join(translator);
    buffer_append_char(translator->out, ')');
    translator->item = group->item;
    translator->flags = group->flags;
    translator->folding = group->folding;
}

/* --- the whole pattern --- */

/* Translates the text after "\Q" as literal characters, up to "\E". */
static void syntax_quoted(struct translator *translator)
{
    while (translator->at < translator->pattern.size && !syntax_text(translator, "\\E")) {
        syntax_literal(translator, syntax_next(translator));
    }
}

/* Translates an escape sequence outside of brackets. */
static void syntax_escape(struct translator *translator)
{
    static const char *const anchors[] = {"\\A", "\\z", "\\b", "\\B"};
    const char *escape;

    for (size_t i = 0; i < ARRAY_COUNT(anchors); i++) {
        if (syntax_text(translator, anchors[i])) {
            syntax_put_anchor(translator, anchors[i]);
            return;
        }
    }
    if (syntax_text(translator, "\\Q")) {
        syntax_quoted(translator);
    } else if ((escape = syntax_class_escape(translator)) != NULL) {
        syntax_put(translator, "", 1);
        buffer_printf(translator->out, "[%s]", escape);
    } else if (!syntax_refuse_unicode(translator)) {
        const uint32_t rune = syntax_rune(translator);

        if (translator->fault == NULL) {
            syntax_literal(translator, rune);
        }
    }
}

/* Translates the next element, which starts with the byte `c` and is not a repetition operator. */
static void syntax_element(struct translator *translator, int c)
{
    const size_t from = translator->at;
    const bool lines = (translator->flags & FLAG_LINES) != 0;

    if (c == '[') {
        syntax_bracket(translator);
        return;
    }
    if (c == '\\') {
        syntax_escape(translator);
        return;
    }
    const uint32_t rune = syntax_next(translator);

    switch (c) {
    case '(':
        if (syntax_peek(translator, 0) != '?') {
            syntax_open(translator, translator->flags, translator->captures);
        } else if (syntax_peek(translator, 3) >= 0 && syntax_text(translator, "?P<")) {
            syntax_open_named(translator, from);
        } else {
            translator->at++;
            syntax_open_flags(translator, from);
        }
        break;
    case ')':
        syntax_close(translator);
        break;
    case '|':
        syntax_alternative(translator);
        break;
    case '.':
        syntax_put(translator, (translator->flags & FLAG_DOT_ALL) != 0 ? "." : "\\N", 1);
        break;
    case '^':
        syntax_put_anchor(translator, lines ? "^" : "\\A");
        break;
    case '$':
        syntax_put_anchor(translator, lines ? "$" : "\\z");
        break;
    default:
        syntax_literal(translator, rune);
    }
}

static void syntax_all(struct translator *translator)
{
    for (size_t at = 0, size; at < translator->pattern.size; at += size) {
        size = rune_size(translator->pattern, at);
        if (size == 0) {
            syntax_fail_to_end(translator, "invalid UTF-8", at);
            return;
        }
    }
    while (translator->fault == NULL && translator->at < translator->pattern.size) {
        const size_t before = translator->repetition;

        translator->repetition = NOWHERE;
        if (!syntax_repetition(translator, before)) {
            syntax_element(translator, syntax_peek(translator, 0));
        }
        if (translator->shape.steps > REGEX_STEPS_MAX ||
            translator->shape.wide_ranges > REGEX_RANGES_MAX) {
            syntax_fail_to_end(translator, "expression too large", 0);
        }
    }
    if (translator->fault == NULL && translator->depth > 0) {
        syntax_fail(translator, "missing closing )", 0);
    }
}

int regex_translate(struct slice pattern, bool captures, struct buffer *out,
                    struct regex_shape *shape, struct errmsg *err)
{
    struct translator translator = {.out = out,
                                    .captures = captures,
                                    .pattern = pattern,
                                    .item.offset = NOWHERE,
                                    .repetition = NOWHERE};

    syntax_all(&translator);
    const struct slice part = translator.part;

    if (translator.fault != NULL) {
        return errmsg_set(err, -1, "error parsing regexp: %s: `%.*s`", translator.fault,
                          part.size > 200 ? 200 : (int)part.size, part.size == 0 ? "" : part.data);
    }
    if (out->failed) {
        return errmsg_set(err, -1, "out of memory");
    }
    *shape = translator.shape;
    return 0;
}
