/* Parses a filter expression into an array of comparisons and a program in reverse Polish notation
 * that combines them. Parsing and evaluation use explicit stacks, so neither is recursive. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/api/filter/filter_internal.h"
#include "server/base/rune.h"

static const char *const comparison_names[] = {
    "Equal", "Not Equal", "In", "Not In", "Is Empty", "Is Not Empty", "Matches", "Not Matches",
};

void filter_free(struct filter *filter)
{
    if (filter == NULL) {
        return;
    }
    for (size_t i = 0; i < filter->match_count; i++) {
        regex_free(filter->matches[i].regex);
    }
    free(filter->matches);
    free(filter->program);
    free(filter->text);
    free(filter);
}

/* --- comparisons --- */

static bool match_is_allowed(const struct filter_match *match)
{
    switch (match->comparison) {
    case OPERATOR_EQUAL:
    case OPERATOR_NOT_EQUAL:
        return match->type == TYPE_STRING || match->type == TYPE_INT || match->type == TYPE_BOOL;
    case OPERATOR_IN:
    case OPERATOR_NOT_IN:
        return match->type == TYPE_STRING || match->type == TYPE_STRINGS || match->type == TYPE_MAP;
    case OPERATOR_EMPTY:
    case OPERATOR_NOT_EMPTY:
        return match->type == TYPE_STRINGS || match->type == TYPE_MAP || match->type == TYPE_LIST;
    case OPERATOR_MATCHES:
    case OPERATOR_NOT_MATCHES:
        return match->type == TYPE_STRING;
    }
    return false;
}

/* Determines the type of the field that the selector names. Returns false if there is no such
 * field. */
static bool match_resolve(const struct filter_field *fields, struct filter_match *match)
{
    enum filter_type type = TYPE_STRUCT;

    if (match->selector.count > FILTER_COMPONENTS_MAX) {
        return false; /* No field is nested that deeply. */
    }
    for (size_t i = 0; i < match->selector.count; i++) {
        if (type == TYPE_MAP) {
            match->path[i].name = NULL;
            type = fields == NULL ? TYPE_STRING : TYPE_STRUCT;
            continue;
        }
        if ((type != TYPE_STRUCT && type != TYPE_LIST) ||
            !filter_field_find(fields, match->selector.components[i], &match->path[i])) {
            return false;
        }
        type = match->path[i].type;
        fields = match->path[i].fields;
    }
    match->type = type;
    return true;
}

/* Removes a base prefix (0x, 0o, 0b, or a plain 0 for octal) and returns the base. */
static unsigned number_base(struct slice *text)
{
    static const struct {
        char letter;
        unsigned base;
    } prefixes[] = {{'x', 16}, {'o', 8}, {'b', 2}};

    if (text->data[0] != '0') {
        return 10;
    }
    for (size_t i = 0; i < ARRAY_COUNT(prefixes); i++) {
        if (text->size >= 3 && slice_lower(text->data[1]) == prefixes[i].letter) {
            *text = slice_from(text->data + 2, text->size - 2);
            return prefixes[i].base;
        }
    }
    *text = slice_from(text->data + 1, text->size - 1);
    return 8;
}

/* Parses an integer like Go's strconv.ParseInt() with base 0. */
static bool coerce_int(struct slice text, int64_t *number, const char **fault)
{
    const bool negative = text.size > 0 && text.data[0] == '-';
    const uint64_t limit = (uint64_t)INT64_MAX + (negative ? 1 : 0);
    uint64_t value = 0;
    bool fits = true;

    *fault = "invalid syntax";
    if (text.size > 0 && (negative || text.data[0] == '+')) {
        text = slice_from(text.data + 1, text.size - 1);
    }
    if (text.size == 0) {
        return false;
    }
    const unsigned base = number_base(&text);
    /* As in Go, an underscore may separate digits. It may also follow a base prefix, as in "0_7" or
     * "0x_f". */
    bool after_digit = base != 10;

    for (size_t i = 0; i < text.size; i++) {
        const unsigned digit = (unsigned)slice_hex(text.data[i]); /* -1 exceeds every base */

        if (text.data[i] == '_' && after_digit && i + 1 < text.size) {
            after_digit = false;
            continue;
        }
        if (digit >= base) {
            return false;
        }
        after_digit = true;
        fits = fits && value <= (limit - digit) / base;
        value = fits ? value * base + digit : value;
    }
    *fault = "value out of range";
    *number = negative ? (int64_t)(0 - value) : (int64_t)value;
    return fits;
}

/* Compiles the comparison's regular expression. Both the size of each compiled expression and the
 * total size of all expressions in the filter are limited. */
static void match_compile(struct parser *parser, struct filter_match *match)
{
    struct errmsg err = {""};

    match->regex = regex_new(match->value, &err);
    if (match->regex != NULL) {
        parser->filter->regex_steps += regex_steps(match->regex);
        if (parser->filter->regex_steps <= FILTER_STEPS_MAX) {
            return;
        }
        (void)errmsg_set(&err, -1, "expressions too large together");
    }
    parser->failed = true;
    (void)errmsg_set(parser->err, -1, "Failed to compile regular expression \"%.*s\": %.300s",
                     match->value.size > 128 ? 128 : (int)match->value.size, match->value.data,
                     err.text);
}

static void match_coerce(struct parser *parser, struct filter_match *match)
{
    const struct slice selector = match->selector.text;
    const char *fault = "invalid syntax";
    const char *call = NULL;

    if (match->comparison == OPERATOR_MATCHES || match->comparison == OPERATOR_NOT_MATCHES) {
        match_compile(parser, match);
        return;
    }
    if (match->type == TYPE_INT && !coerce_int(match->value, &match->number, &fault)) {
        call = "ParseInt";
    } else if (match->type == TYPE_BOOL && !slice_parse_bool(match->value, &match->flag)) {
        call = "ParseBool";
    }
    if (call != NULL) {
        parser->failed = true;
        const int size = match->value.size > 128 ? 128 : (int)match->value.size;
        (void)errmsg_set(parser->err, -1,
                         "Failed to coerce value \"%.*s\" for selector \"%.*s\": strconv.%s: "
                         "parsing \"%.*s\": %s",
                         size, match->value.data, selector.size > 128 ? 128 : (int)selector.size,
                         selector.data, call, size, match->value.data, fault);
    }
}

/* Checks the selector, operator and value of a comparison. As in Consul, this happens only after
 * the whole expression has been parsed, so syntax errors are reported first. */
static void match_check(struct parser *parser, struct filter_match *match)
{
    const struct slice selector = match->selector.text;
    char before[64];

    if (!match_resolve(parser->filter->fields, match)) {
        filter_parse_fail_selector(parser, "Selector ", selector, " is not valid");
    } else if (!match_is_allowed(match)) {
        (void)snprintf(before, sizeof(before), "Invalid match operator \"%s\" for selector ",
                       comparison_names[match->comparison]);
        filter_parse_fail_selector(parser, before, selector, "");
    } else {
        match_coerce(parser, match);
    }
}

/* Parses the operator after a selector. Returns false if there is none. */
static bool parse_comparison(struct parser *parser, enum filter_comparison *comparison,
                             bool *has_value)
{
    static const struct {
        const char *words;
        enum filter_comparison comparison;
        bool has_value;
    } comparisons[] = {
        {"is empty", OPERATOR_EMPTY, false}, {"is not empty", OPERATOR_NOT_EMPTY, false},
        {"contains", OPERATOR_IN, true},     {"not contains", OPERATOR_NOT_IN, true},
        {"matches", OPERATOR_MATCHES, true}, {"not matches", OPERATOR_NOT_MATCHES, true},
    };
    const size_t start = parser->at;

    *has_value = true;
    (void)filter_parse_blanks(parser);
    if (filter_parse_text(parser, "==") || filter_parse_text(parser, "!=")) {
        *comparison = parser->in.data[parser->at - 2] == '!' ? OPERATOR_NOT_EQUAL : OPERATOR_EQUAL;
        (void)filter_parse_blanks(parser);
        return true;
    }
    parser->at = start;
    for (size_t i = 0; i < ARRAY_COUNT(comparisons); i++) {
        if (filter_parse_words(parser, comparisons[i].words, comparisons[i].has_value)) {
            *comparison = comparisons[i].comparison;
            *has_value = comparisons[i].has_value;
            return true;
        }
    }
    return false;
}

/* Parses the rest of `value in selector` or `value not in selector`, after the value. */
static void parse_in(struct parser *parser, struct filter_match *match)
{
    if (filter_parse_words(parser, "in", true)) {
        match->comparison = OPERATOR_IN;
    } else if (filter_parse_words(parser, "not in", true)) {
        match->comparison = OPERATOR_NOT_IN;
    } else {
        (void)filter_parse_blanks(parser);
        filter_parse_fail(parser, parser->at, FILTER_NO_MATCH);
        return;
    }
    if (!filter_parse_selector(parser, &match->selector)) {
        filter_parse_fail(parser, parser->at, "rule \"match\": Invalid selector");
    }
}

static void parse_match(struct parser *parser)
{
    struct filter *filter = parser->filter;
    bool has_value;

    if (filter->match_count == FILTER_MATCHES_MAX) {
        filter_parse_fail(parser, parser->at, "expression has too many comparisons");
        return;
    }
    struct filter_match *match = &filter->matches[filter->match_count];
    *match = (struct filter_match){.value = SLICE_EMPTY};
    if (!filter_parse_selector(parser, &match->selector)) {
        if (!parser->failed && filter_parse_value(parser, &match->value)) {
            parse_in(parser, match);
        }
    } else if (parse_comparison(parser, &match->comparison, &has_value)) {
        if (has_value) {
            (void)filter_parse_value(parser, &match->value);
        }
    } else {
        match->value = match->selector.text;
        parse_in(parser, match);
    }
    if (!parser->failed) {
        filter->match_count++;
        filter->program[filter->program_count++] = STEP_MATCH;
    }
}

/* --- expressions --- */

static void parse_push(struct parser *parser, enum filter_step step)
{
    if (parser->depth == FILTER_DEPTH_MAX) {
        filter_parse_fail(parser, parser->at, "expression nests too deeply");
        return;
    }
    parser->stack[parser->depth++] = (uint8_t)step;
}

/* Moves the operators that bind at least as tightly as `step` from the stack to the program. */
static void parse_pop(struct parser *parser, enum filter_step step)
{
    struct filter *filter = parser->filter;

    while (parser->depth > 0 && parser->stack[parser->depth - 1] != STEP_OPEN &&
           parser->stack[parser->depth - 1] <= step) {
        assert(filter->program_count < PROGRAM_STEPS_MAX);
        filter->program[filter->program_count++] = parser->stack[--parser->depth];
    }
}

/* Consumes the operator "not" and the whitespace after it. Returns false if there is none, or if
 * "not" is an operand, as in "not in Tags". */
static bool parse_not(struct parser *parser)
{
    static const char *const comparisons[] = {"in ", "== ", "!= ", "not in ", NULL};
    const size_t start = parser->at;

    if (!filter_parse_text(parser, "not") || filter_parse_blanks(parser) == 0) {
        parser->at = start;
        return false;
    }
    for (size_t i = 0; comparisons[i] != NULL; i++) {
        if (filter_parse_text(parser, comparisons[i])) {
            parser->at = start;
            return false;
        }
    }
    return true;
}

/* Parses any opening parentheses and "not" operators, and then one comparison. */
static void parse_operand(struct parser *parser)
{
    for (;;) {
        (void)filter_parse_blanks(parser);
        if (parser->failed) {
            return;
        }
        if (filter_parse_peek(parser, 0) == '(') {
            parser->at++;
            parse_push(parser, STEP_OPEN);
        } else if (parse_not(parser)) {
            parse_push(parser, STEP_NOT);
        } else {
            parse_match(parser);
            return;
        }
    }
}

/* Parses any closing parentheses, and then "and", "or" or the end of the input. Returns true if
 * another operand follows. */
static bool parse_joint(struct parser *parser)
{
    for (;;) {
        const size_t start = parser->at;

        (void)filter_parse_blanks(parser);
        if (filter_parse_peek(parser, 0) != ')') {
            parser->at = start;
            break;
        }
        parse_pop(parser, STEP_OR);
        if (parser->depth == 0) {
            filter_parse_fail(parser, parser->at, FILTER_NO_MATCH);
            return false;
        }
        parser->depth--; /* Pop the opening parenthesis. */
        parse_pop(parser, STEP_NOT);
        parser->at++;
    }
    if (filter_parse_words(parser, "and", true)) {
        parse_pop(parser, STEP_AND);
        parse_push(parser, STEP_AND);
        return true;
    }
    if (filter_parse_words(parser, "or", true)) {
        parse_pop(parser, STEP_OR);
        parse_push(parser, STEP_OR);
        return true;
    }
    (void)filter_parse_blanks(parser);
    if (parser->at < parser->in.size) {
        filter_parse_fail(parser, parser->at, FILTER_NO_MATCH);
        return false;
    }
    parse_pop(parser, STEP_OR);
    if (parser->depth > 0) {
        filter_parse_fail(parser, parser->at, "rule \"grouping\": Unmatched parentheses");
    }
    return false;
}

static void parse_all(struct parser *parser)
{
    do {
        parse_operand(parser);
        if (parser->failed) {
            return;
        }
        parse_pop(parser, STEP_NOT);
    } while (parse_joint(parser) && !parser->failed);
    for (size_t i = 0; i < parser->filter->match_count && !parser->failed; i++) {
        match_check(parser, &parser->filter->matches[i]);
    }
}

/* Frees the unused comparisons, which take about 50 KiB while a blocking query waits. A copy is
 * made because realloc would leave a gap that is too small for the next filter. */
static void filter_shrink(struct filter *filter)
{
    const size_t bytes = filter->match_count * sizeof(*filter->matches);
    struct filter_match *matches = bytes == 0 ? NULL : malloc(bytes);

    if (matches != NULL) {
        memcpy(matches, filter->matches, bytes);
        free(filter->matches);
        filter->matches = matches;
    }
}

size_t filter_bytes(const struct filter *filter)
{
    /* Estimates for a compiled regular expression: per instruction, and per byte of its classes. */
    enum { REGEX_STEP_BYTES = 64, REGEX_TEXT_FACTOR = 8 };

    return sizeof(*filter) + filter->match_count * sizeof(*filter->matches) + PROGRAM_STEPS_MAX +
           filter->text_bytes * (filter->regex_steps > 0 ? REGEX_TEXT_FACTOR : 1) +
           filter->regex_steps * REGEX_STEP_BYTES;
}

struct filter *filter_new(enum filter_kind kind, struct slice expression, struct errmsg *err)
{
    struct filter *filter;
    struct parser parser = {.in = expression, .err = err};
    size_t size;

    if (expression.size > FILTER_BYTES_MAX) {
        (void)errmsg_set(err, -1, "expression is longer than %d bytes", FILTER_BYTES_MAX);
        return NULL;
    }
    for (size_t at = 0; at < expression.size; at += size) {
        size = rune_size(expression, at);
        if (size == 0) {
            filter_parse_fail(&parser, at, "invalid encoding");
            return NULL;
        }
    }
    filter = calloc(1, sizeof(*filter));
    if (filter != NULL) {
        filter->fields = filter_fields(kind);
        filter->matches = calloc(FILTER_MATCHES_MAX, sizeof(*filter->matches));
        filter->program = malloc(PROGRAM_STEPS_MAX);
        filter->text = malloc(expression.size + 1);
    }
    if (filter == NULL || filter->matches == NULL || filter->program == NULL ||
        filter->text == NULL) {
        filter_free(filter);
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    parser.filter = filter;
    parse_all(&parser);
    if (parser.failed) {
        filter_free(filter);
        return NULL;
    }
    filter_shrink(filter);
    return filter;
}
