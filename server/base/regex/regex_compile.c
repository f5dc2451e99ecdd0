/* Compiles a pattern into a program in one pass. An operator follows the item to which it applies,
 * so the item has already been compiled when the operator is read. The compiler then copies the
 * item's steps and puts branches around them, to repeat the item, make it optional, or turn it into
 * an alternative. */

#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/regex/regex_internal.h"

#define NOWHERE SIZE_MAX
/* The upper bound of a repetition that has none. */
#define ENDLESS INT16_MAX

enum regex_flag { FLAG_FOLD = 1, FLAG_LINES = 2, FLAG_DOT_ALL = 4, FLAG_LAZY = 8 };

struct regex_group {
    size_t from; /* index of the group's first step */
    /* index of the jump that ends the previous alternative and has no target yet, or NOWHERE */
    size_t jump;
    unsigned flags;  /* flags to restore when the group closes */
    uint32_t number; /* the group's number if it captures, and otherwise 0 */
};

struct compiler {
    struct regex_program *program;
    struct slice pattern;
    size_t at;
    const char *fault; /* the first error, or NULL */
    struct slice part; /* the part of the pattern that caused the error */
    unsigned flags;
    struct regex_group groups[REGEX_DEPTH_MAX + 1]; /* groups[0] is the whole pattern */
    size_t depth;
    size_t item;        /* first step of the item to which a repetition would apply, or NOWHERE */
    size_t repetition;  /* pattern offset of the repetition operator just read, or NOWHERE */
    uint32_t captures;  /* number of capturing groups so far */
    bool no_more_names; /* The rest of the pattern has no ":]", so it need not be searched again. */
    struct regex_class class;
    struct regex_step repeated[REGEX_STEPS_MAX]; /* a copy of the item that is being repeated */
};

/* --- reading the pattern --- */

/* Records the first error. It quotes the pattern from `from` to the current position. */
static void compile_fail(struct compiler *compiler, const char *fault, size_t from)
{
    if (compiler->fault == NULL) {
        compiler->fault = fault;
        compiler->part = slice_from(compiler->pattern.data + from, compiler->at - from);
    }
}

/* Like compile_fail(), but quotes the pattern from `from` to its end. */
static void compile_fail_to_end(struct compiler *compiler, const char *fault, size_t from)
{
    compiler->at = compiler->pattern.size;
    compile_fail(compiler, fault, from);
}

/* Returns the byte `ahead` positions after the current one, or -1 past the end. */
static int compile_peek(const struct compiler *compiler, size_t ahead)
{
    if (ahead >= compiler->pattern.size - compiler->at) {
        return -1;
    }
    return (unsigned char)compiler->pattern.data[compiler->at + ahead];
}

static uint32_t compile_next(struct compiler *compiler)
{
    return rune_next(compiler->pattern, &compiler->at);
}

static struct slice compile_rest(const struct compiler *compiler)
{
    return slice_from(compiler->pattern.data + compiler->at, compiler->pattern.size - compiler->at);
}

/* Consumes `text` if it comes next. Returns false if it does not. */
static bool compile_text(struct compiler *compiler, const char *text)
{
    if (!slice_starts_with(compile_rest(compiler), slice_from_text(text))) {
        return false;
    }
    compiler->at += strlen(text);
    return true;
}

/* --- emitting steps --- */

static void compile_fail_size(struct compiler *compiler)
{
    compile_fail_to_end(compiler, "expression too large", 0);
}

/* Inserts space for `count` steps at index `at`. Returns false if the program becomes too large. */
static bool compile_insert(struct compiler *compiler, size_t at, size_t count)
{
    struct regex_program *program = compiler->program;

    if (count > REGEX_STEPS_MAX - program->count - program->discarded_count) {
        compile_fail_size(compiler);
        return false;
    }
    memmove(&program->steps[at + count], &program->steps[at],
            (program->count - at) * sizeof(program->steps[0]));
    program->count += count;
    return true;
}

/* Inserts a branch step at index `at` that jumps to index `to`. Both indexes refer to the program
 * as it is after the insertion. */
static bool compile_branch(struct compiler *compiler, size_t at, enum regex_kind kind, size_t to)
{
    if (!compile_insert(compiler, at, 1)) {
        return false;
    }
    compiler->program->steps[at] =
        (struct regex_step){.kind = (uint8_t)kind, .to = (int16_t)((int)to - (int)at)};
    return true;
}

/* Appends a single step to the program, and makes it the item to which a following repetition
 * operator applies. */
static void compile_put(struct compiler *compiler, enum regex_kind kind, uint32_t rune,
                        size_t count)
{
    const size_t at = compiler->program->count;

    if (compile_insert(compiler, at, 1)) {
        compiler->program->steps[at] =
            (struct regex_step){.kind = (uint8_t)kind, .count = (uint16_t)count, .rune = rune};
        compiler->item = at;
    }
}

/* --- characters --- */

/* Returns whether (?i) is active. If it is, records an error for a character beyond ASCII. */
static bool compile_folds(struct compiler *compiler, uint32_t high)
{
    if ((compiler->flags & FLAG_FOLD) != 0 && high >= 0x80) {
        compile_fail_to_end(compiler, "(?i) with characters beyond ASCII is not supported", 0);
    }
    return (compiler->flags & FLAG_FOLD) != 0;
}

static void compile_literal(struct compiler *compiler, uint32_t rune)
{
    const uint32_t folded = regex_fold(rune);
    const bool letter = folded >= 'a' && folded <= 'z';

    if (compile_folds(compiler, rune) && letter) {
        compile_put(compiler, STEP_FOLD, folded, 0);
    } else {
        compile_put(compiler, STEP_RUNE, rune, 0);
    }
}

/* Parses the digits after \x: either exactly two, or any number in braces. Returns false if they
 * are invalid. */
static bool compile_hex(struct compiler *compiler, uint32_t *rune)
{
    const bool braces = compile_text(compiler, "{");
    size_t digits = 0;

    for (*rune = 0; *rune <= RUNE_MAX && (braces || digits < 2); digits++) {
        const int c = compile_peek(compiler, 0);

        if (c < 0) {
            return false;
        }
        (void)compile_next(compiler);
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
static bool compile_escaped(struct compiler *compiler, uint32_t *rune)
{
    static const char from[] = "afnrtv";
    static const char to[] = "\a\f\n\r\t\v";
    const uint32_t c = compile_next(compiler);
    const int next = compile_peek(compiler, 0);

    *rune = c;
    if (c >= 0x80) {
        return false;
    }
    if (c == '0' || (c >= '1' && c <= '7' && next >= '0' && next <= '7')) {
        *rune = c - '0';
        for (int i = 1, digit; i < 3 && (digit = compile_peek(compiler, 0)) >= '0' && digit <= '7';
             i++) {
            *rune = *rune * 8 + (uint32_t)(digit - '0');
            compiler->at++;
        }
        return true;
    }
    if (c == 'x') {
        return compile_hex(compiler, rune);
    }
    const char *found = c == 0 ? NULL : strchr(from, (int)c);
    if (found != NULL) {
        *rune = (unsigned char)to[found - from];
        return true;
    }
    return c == '_' || !regex_is_word(c);
}

/* Consumes and returns one character, which may be escaped. */
static uint32_t compile_rune(struct compiler *compiler)
{
    const size_t from = compiler->at;
    uint32_t rune = compile_next(compiler);

    if (rune != '\\') {
        return rune;
    }
    if (compile_peek(compiler, 0) < 0) {
        compile_fail(compiler, "trailing backslash at end of expression", compiler->at);
    } else if (!compile_escaped(compiler, &rune)) {
        compile_fail(compiler, "invalid escape sequence", from);
    }
    return rune;
}

/* --- classes --- */

static void compile_class_begin(struct compiler *compiler)
{
    compiler->class.count = 0;
    compiler->class.full = false;
    compiler->class.folded = (compiler->flags & FLAG_FOLD) != 0;
}

static void compile_class_end(struct compiler *compiler, bool negated)
{
    struct regex_program *program = compiler->program;
    struct regex_class *class = &compiler->class;

    regex_class_normalize(class, 0, negated);
    if (class->full || class->count > REGEX_RANGES_MAX - program->range_count) {
        compile_fail_size(compiler);
        return;
    }
    memcpy(&program->ranges[program->range_count], class->ranges,
           class->count * sizeof(class->ranges[0]));
    compile_put(compiler, STEP_CLASS, (uint32_t)program->range_count, class->count);
    program->range_count += class->count;
}

/* Parses \d, \s or \w, or their uppercase complements. Returns false if none of them comes next. */
static bool compile_class_escape(struct compiler *compiler)
{
    const int letter = compile_peek(compiler, 1);

    if (compile_peek(compiler, 0) != '\\' || letter <= 0 || strchr("dswDSW", letter) == NULL) {
        return false;
    }
    const char name = slice_lower((char)letter);

    compiler->at += 2;
    (void)regex_class_add_named(&compiler->class, slice_from(&name, 1), name != letter);
    return true;
}

/* Parses a named class such as [:alpha:] or [:^alpha:]. Returns false if none comes next. */
static bool compile_class_named(struct compiler *compiler)
{
    const size_t from = compiler->at;

    if (compiler->no_more_names || !compile_text(compiler, "[:")) {
        return false;
    }
    const char *begin = compiler->pattern.data + compiler->at;
    const char *end = memmem(begin, compiler->pattern.size - compiler->at, ":]", 2);
    if (end == NULL) {
        compiler->no_more_names = true;
        compiler->at = from;
        return false;
    }
    struct slice name = slice_from(begin, (size_t)(end - begin));
    const bool negated = slice_take_prefix(&name, SLICE_LITERAL("^"));
    compiler->at = (size_t)(end + 2 - compiler->pattern.data);
    if (name.size < 2 || !regex_class_add_named(&compiler->class, name, negated)) {
        compile_fail(compiler, "invalid character class range", from);
    }
    return true;
}

/* Records an error if a Unicode class such as \p{Greek} comes next. Returns false if none does. */
static bool compile_refuse_unicode(struct compiler *compiler)
{
    const size_t from = compiler->at;
    const int letter = compile_peek(compiler, 1);

    if (compile_peek(compiler, 0) != '\\' || (letter != 'p' && letter != 'P')) {
        return false;
    }
    compiler->at += 2;
    compile_fail(compiler, "Unicode classes are not supported", from);
    return true;
}

static void compile_bracket_range(struct compiler *compiler)
{
    const size_t from = compiler->at;
    const uint32_t low = compile_rune(compiler);
    uint32_t high = low;

    if (compiler->fault == NULL && compile_peek(compiler, 0) == '-' &&
        compile_peek(compiler, 1) >= 0 && compile_peek(compiler, 1) != ']') {
        compiler->at++;
        high = compile_rune(compiler);
        if (high < low) {
            compile_fail(compiler, "invalid character class range", from);
        }
    }
    if (compiler->fault == NULL) {
        (void)compile_folds(compiler, high);
        regex_class_add(&compiler->class, low, high);
    }
}

static void compile_bracket(struct compiler *compiler)
{
    const size_t from = compiler->at++;
    const bool negated = compile_text(compiler, "^");

    compile_class_begin(compiler);
    for (bool first = true; compiler->fault == NULL; first = false) {
        if (compile_peek(compiler, 0) < 0) {
            compile_fail(compiler, "missing closing ]", from);
        } else if (!first && compile_text(compiler, "]")) {
            compile_class_end(compiler, negated);
            return;
        } else if (!compile_class_named(compiler) && !compile_refuse_unicode(compiler) &&
                   !compile_class_escape(compiler)) {
            compile_bracket_range(compiler);
        }
    }
}

/* --- repetitions --- */

struct repetition {
    int low, high; /* the least and the most copies; `high` may be ENDLESS */
    bool lazy;     /* Fewer copies are preferred. */
};

/* Parses a count. Returns REGEX_REPEAT_MAX + 1 for any higher one, and -1 if none comes next. As in
 * Go, a number with a leading zero is not a count. */
static int compile_number(struct compiler *compiler)
{
    const struct slice rest = compile_rest(compiler);
    const struct slice digits = slice_from(rest.data, decimal_span(rest));
    uint64_t value;

    if (digits.size == 0 || (digits.size > 1 && digits.data[0] == '0')) {
        return -1;
    }
    compiler->at += digits.size;
    if (!decimal_parse(digits, REGEX_REPEAT_MAX, &value)) {
        return REGEX_REPEAT_MAX + 1;
    }
    return (int)value;
}

/* Parses "{n}", "{n,}" or "{n,m}". Returns false for anything else, which is then literal text, as
 * in Go. */
static bool compile_bounds(struct compiler *compiler, struct repetition *out)
{
    const size_t from = compiler->at++;
    const int low = compile_number(compiler);
    int high = low;

    if (low >= 0 && compile_text(compiler, ",")) {
        high = compile_peek(compiler, 0) == '}' ? ENDLESS : compile_number(compiler);
    }
    if (low < 0 || high < 0 || !compile_text(compiler, "}")) {
        compiler->at = from;
        return false;
    }
    out->low = low;
    out->high = high;
    if (low > REGEX_REPEAT_MAX || high < low || (high > REGEX_REPEAT_MAX && high != ENDLESS)) {
        compile_fail(compiler, "invalid repeat count", from);
    }
    return true;
}

/* Appends the first `count` steps of compiler->repeated. */
static void compile_put_copy(struct compiler *compiler, size_t count)
{
    const size_t at = compiler->program->count;

    if (compile_insert(compiler, at, count)) {
        memcpy(&compiler->program->steps[at], compiler->repeated,
               count * sizeof(compiler->repeated[0]));
    }
}

/* Appends a split that continues at the next step and at index `to`. */
static void compile_put_split(struct compiler *compiler, size_t to, bool prefers_to)
{
    const size_t at = compiler->program->count;

    if (compile_branch(compiler, at, STEP_SPLIT, to)) {
        compiler->program->steps[at].count = prefers_to;
    }
}

/* Returns whether a path leads through the `count` steps without consuming a character. A branch
 * that leads backwards reaches nothing new, so one pass is enough. */
static bool steps_may_be_empty(const struct regex_step *steps, size_t count)
{
    bool reached[REGEX_STEPS_MAX + 1] = {true};

    for (size_t i = 0; i < count; i++) {
        const uint8_t kind = steps[i].kind;

        if (reached[i] && (kind == STEP_SPLIT || kind == STEP_JUMP)) {
            reached[(ptrdiff_t)i + steps[i].to] = true;
        }
        if (reached[i] && (kind == STEP_SPLIT || kind == STEP_IF || kind == STEP_SAVE)) {
            reached[i + 1] = true;
        }
    }
    return reached[count];
}

/* Appends x*, where x is the first `count` steps of compiler->repeated. */
static void compile_put_star(struct compiler *compiler, size_t count, bool lazy)
{
    const size_t from = compiler->program->count;

    compile_put_split(compiler, from + count + 2, lazy);
    compile_put_copy(compiler, count);
    /* If x matches the empty string, a jump would return to a split that has already been tried,
     * and the search would lose its order of preference. Go compiles such an x* as (x+)?. */
    if (steps_may_be_empty(compiler->repeated, count)) {
        compile_put_split(compiler, from + 1, !lazy);
    } else {
        (void)compile_branch(compiler, compiler->program->count, STEP_JUMP, from);
    }
}

/* Replaces the item at the end of the program with its repetition. */
static void compile_repeat(struct compiler *compiler, struct repetition repetition)
{
    struct regex_program *program = compiler->program;
    const size_t count = program->count - compiler->item;

    memcpy(compiler->repeated, &program->steps[compiler->item], count * sizeof(program->steps[0]));
    program->count = compiler->item;
    program->discarded_count += repetition.high == 0 ? count : 0;
    for (int i = 0; i < repetition.low && count > 0; i++) {
        compile_put_copy(compiler, count);
    }
    if (repetition.high != ENDLESS) {
        /* A path that skips one optional copy skips all later ones too: (x(x(x)?)?)? */
        const size_t end =
            program->count + (size_t)(repetition.high - repetition.low) * (count + 1);

        for (int i = repetition.low; i < repetition.high; i++) {
            compile_put_split(compiler, end, repetition.lazy);
            compile_put_copy(compiler, count);
        }
    } else if (repetition.low > 0) {
        compile_put_split(compiler, program->count - count, !repetition.lazy);
    } else {
        compile_put_star(compiler, count, repetition.lazy);
    }
}

/* Compiles a repetition operator. Returns false if none comes next. `before` is the offset of an
 * operator that directly precedes it, or NOWHERE. */
static bool compile_repetition(struct compiler *compiler, size_t before)
{
    const size_t from = compiler->at;
    struct repetition repetition;

    if (compile_text(compiler, "*")) {
        repetition = (struct repetition){.low = 0, .high = ENDLESS};
    } else if (compile_text(compiler, "+")) {
        repetition = (struct repetition){.low = 1, .high = ENDLESS};
    } else if (compile_text(compiler, "?")) {
        repetition = (struct repetition){.low = 0, .high = 1};
    } else if (compile_peek(compiler, 0) != '{' || !compile_bounds(compiler, &repetition)) {
        return false;
    }
    repetition.lazy = (compiler->flags & FLAG_LAZY) != 0;
    if (compiler->fault == NULL && compile_text(compiler, "?")) {
        repetition.lazy = !repetition.lazy;
    }
    if (before != NOWHERE) {
        compile_fail(compiler, "invalid nested repetition operator", before);
    } else if (compiler->item == NOWHERE) {
        compile_fail(compiler, "missing argument to repetition operator", from);
    }
    if (compiler->fault == NULL) {
        compile_repeat(compiler, repetition);
    }
    compiler->repetition = from;
    return true;
}

/* --- groups --- */

static void compile_open(struct compiler *compiler, unsigned flags)
{
    if (compiler->depth == REGEX_DEPTH_MAX) {
        compile_fail_to_end(compiler, "expression nests too deeply", 0);
        return;
    }
    compiler->groups[++compiler->depth] = (struct regex_group){
        .from = compiler->program->count, .jump = NOWHERE, .flags = compiler->flags};
    compiler->flags = flags;
    compiler->item = NOWHERE;
}

/* Opens a group that captures, if the program records groups. */
static void compile_open_capture(struct compiler *compiler)
{
    const uint32_t number = compiler->program->captures ? ++compiler->captures : 0;

    if (number > 0) {
        compile_put(compiler, STEP_SAVE, 2 * number, 0);
    }
    compile_open(compiler, compiler->flags);
    compiler->groups[compiler->depth].number = number;
}

/* Parses the group name after "(?P<" and opens the group. */
static void compile_open_named(struct compiler *compiler, size_t from)
{
    bool named = false;

    for (int c; (c = compile_peek(compiler, 0)) >= 0; named = true) {
        compiler->at++;
        if (c == '>' && named) {
            compile_open_capture(compiler);
            return;
        }
        if (!regex_is_word((uint32_t)c)) {
            break;
        }
    }
    while (compile_peek(compiler, 0) >= 0 && compiler->pattern.data[compiler->at - 1] != '>') {
        compiler->at++;
    }
    compile_fail(compiler, "invalid named capture", from);
}

/* Parses the flags after "(?". If ")" ends them, they apply to the rest of the enclosing group. If
 * ":" ends them, they apply to a new group. */
static void compile_open_flags(struct compiler *compiler, size_t from)
{
    static const char letters[] = "imsU";
    unsigned flags = compiler->flags;
    bool clear = false;
    /* True after a "-" until a flag follows it. A "-" without a flag is an error. */
    bool empty = false;

    while (compile_peek(compiler, 0) >= 0) {
        const uint32_t c = compile_next(compiler);
        const char *found = c == 0 || c >= 0x80 ? NULL : strchr(letters, (int)c);

        if (found != NULL) {
            const unsigned flag = 1U << (found - letters);

            flags = clear ? flags & ~flag : flags | flag;
            empty = false;
        } else if (c == '-' && !clear) {
            clear = true;
            empty = true;
        } else if (c == ':' && !empty) {
            compile_open(compiler, flags);
            return;
        } else if (c == ')' && !empty) {
            compiler->flags = flags;
            return;
        } else {
            break;
        }
    }
    compile_fail(compiler, "invalid or unsupported Perl syntax", from);
}

/* Points the jump at the end of the previous alternative to the end of the current one. */
static void compile_end_alternative(struct compiler *compiler, const struct regex_group *group)
{
    if (group->jump != NOWHERE) {
        compiler->program->steps[group->jump].to =
            (int16_t)(compiler->program->count - group->jump);
    }
}

static void compile_alternative(struct compiler *compiler)
{
    struct regex_group *group = &compiler->groups[compiler->depth];

    /* Compile a "|". Insert a split before the group's steps so far, which leads either to them or
     * to the next alternative. Append a jump after them, which will skip the next alternative. */
    compile_end_alternative(compiler, group);
    const size_t jump = compiler->program->count + 1;

    if (compile_branch(compiler, group->from, STEP_SPLIT, jump + 1) &&
        compile_branch(compiler, jump, STEP_JUMP, jump)) {
        group->jump = jump;
    }
    compiler->item = NOWHERE;
}

static void compile_close(struct compiler *compiler)
{
    const struct regex_group *group = &compiler->groups[compiler->depth];

    if (compiler->depth == 0) {
        compile_fail_to_end(compiler, "unexpected )", 0);
        return;
    }
    compile_end_alternative(compiler, group);
    if (group->number > 0) {
        compile_put(compiler, STEP_SAVE, 2 * group->number + 1, 0);
    }
    compiler->depth--;
    compiler->item = group->from - (group->number > 0); /* Include the opening STEP_SAVE. */
    compiler->flags = group->flags;
}

/* --- the whole pattern --- */

/* Compiles the text after "\Q" as literal characters, up to "\E". */
static void compile_quoted(struct compiler *compiler)
{
    while (compiler->at < compiler->pattern.size && !compile_text(compiler, "\\E")) {
        compile_literal(compiler, compile_next(compiler));
    }
}

/* Compiles an escape sequence outside of brackets. */
static void compile_escape(struct compiler *compiler)
{
    static const struct {
        const char *text;
        enum regex_condition condition;
    } conditions[] = {{"\\A", AT_TEXT_BEGIN},
                      {"\\z", AT_TEXT_END},
                      {"\\b", AT_WORD_EDGE},
                      {"\\B", AT_NO_WORD_EDGE}};

    for (size_t i = 0; i < ARRAY_COUNT(conditions); i++) {
        if (compile_text(compiler, conditions[i].text)) {
            compile_put(compiler, STEP_IF, conditions[i].condition, 0);
            return;
        }
    }
    compile_class_begin(compiler);
    if (compile_text(compiler, "\\Q")) {
        compile_quoted(compiler);
    } else if (compile_class_escape(compiler)) {
        compile_class_end(compiler, false);
    } else if (!compile_refuse_unicode(compiler)) {
        const uint32_t rune = compile_rune(compiler);

        if (compiler->fault == NULL) {
            compile_literal(compiler, rune);
        }
    }
}

/* Compiles the next element, which starts with the byte `c` and is not a repetition operator. */
static void compile_element(struct compiler *compiler, int c)
{
    const size_t from = compiler->at;
    const bool lines = (compiler->flags & FLAG_LINES) != 0;

    if (c == '[') {
        compile_bracket(compiler);
        return;
    }
    if (c == '\\') {
        compile_escape(compiler);
        return;
    }
    const uint32_t rune = compile_next(compiler);

    switch (c) {
    case '(':
        if (compile_peek(compiler, 0) != '?') {
            compile_open_capture(compiler);
        } else if (compile_peek(compiler, 3) >= 0 && compile_text(compiler, "?P<")) {
            compile_open_named(compiler, from);
        } else {
            compiler->at++;
            compile_open_flags(compiler, from);
        }
        break;
    case ')':
        compile_close(compiler);
        break;
    case '|':
        compile_alternative(compiler);
        break;
    case '.':
        compile_put(compiler, (compiler->flags & FLAG_DOT_ALL) != 0 ? STEP_ANY : STEP_LINE, 0, 0);
        break;
    case '^':
        compile_put(compiler, STEP_IF, lines ? AT_LINE_BEGIN : AT_TEXT_BEGIN, 0);
        break;
    case '$':
        compile_put(compiler, STEP_IF, lines ? AT_LINE_END : AT_TEXT_END, 0);
        break;
    default:
        compile_literal(compiler, rune);
    }
}

static void compile_all(struct compiler *compiler)
{
    for (size_t at = 0, size; at < compiler->pattern.size; at += size) {
        size = rune_size(compiler->pattern, at);
        if (size == 0) {
            compile_fail_to_end(compiler, "invalid UTF-8", at);
            return;
        }
    }
    while (compiler->fault == NULL && compiler->at < compiler->pattern.size) {
        const size_t before = compiler->repetition;

        compiler->repetition = NOWHERE;
        if (!compile_repetition(compiler, before)) {
            compile_element(compiler, compile_peek(compiler, 0));
        }
    }
    if (compiler->fault == NULL && compiler->depth > 0) {
        compile_fail(compiler, "missing closing )", 0);
    }
    if (compiler->fault == NULL) {
        compile_end_alternative(compiler, &compiler->groups[0]);
    }
}

int regex_compile(struct regex_program *program, struct slice pattern, struct errmsg *err)
{
    struct compiler *compiler = calloc(1, sizeof(*compiler));

    if (compiler == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    program->count = 0;
    program->range_count = 0;
    program->discarded_count = 0;
    compiler->program = program;
    compiler->pattern = pattern;
    compiler->groups[0].jump = NOWHERE;
    compiler->item = NOWHERE;
    compiler->repetition = NOWHERE;
    compile_all(compiler);
    const char *fault = compiler->fault;
    const struct slice part = compiler->part;

    free(compiler);
    if (fault == NULL) {
        return 0;
    }
    return errmsg_set(err, -1, "error parsing regexp: %s: `%.*s`", fault,
                      part.size > 200 ? 200 : (int)part.size, part.size == 0 ? "" : part.data);
}
