/* Compiles and matches regular expressions with PCRE2, within a budget. */

#include "server/base/regex/regex.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/regex/regex_internal.h"
#include "server/base/rune.h"

struct regex {
    pcre2_code *code;
    size_t code_bytes;
    bool captures;
    struct regex_shape shape;
};

/* --- compiling --- */

static pcre2_code *regex_compile(struct slice translation, struct errmsg *err)
{
    /* The search for repetitions that need no backtracking is not charged to any budget. */
    const uint32_t options = PCRE2_UTF | PCRE2_MULTILINE | PCRE2_ALT_CIRCUMFLEX | PCRE2_DOTALL |
                             PCRE2_AUTO_CALLOUT | PCRE2_NO_AUTO_POSSESS;
    pcre2_compile_context *context = pcre2_compile_context_create(NULL);
    PCRE2_SIZE offset;
    int error;

    if (context == NULL) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    /* These calls fail only for invalid arguments. */
    (void)pcre2_set_newline(context, PCRE2_NEWLINE_LF);
    (void)pcre2_set_compile_extra_options(context, PCRE2_EXTRA_ALLOW_SURROGATE_ESCAPES);
    pcre2_code *code = pcre2_compile((PCRE2_SPTR)(translation.size > 0 ? translation.data : ""),
                                     translation.size, options, &error, &offset, context);

    pcre2_compile_context_free(context);
    if (code == NULL) {
        PCRE2_UCHAR reason[128] = "";

        (void)pcre2_get_error_message(error, reason, sizeof(reason)); /* It may be truncated. */
        (void)errmsg_set(err, -1, "error parsing regexp: %s", (const char *)reason);
    }
    return code;
}

static struct regex *regex_build(struct slice pattern, bool captures, struct errmsg *err)
{
    struct regex *regex = calloc(1, sizeof(*regex));
    struct buffer translation = {0};

    if (regex == NULL) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    if (regex_translate(pattern, captures, &translation, &regex->shape, err) == 0) {
        regex->code = regex_compile(buffer_slice(&translation), err);
    }
    buffer_deinit(&translation);
    if (regex->code == NULL) {
        free(regex);
        return NULL;
    }
    regex->captures = captures;
    /* A group that does not capture has no steps of its own, but it takes memory. */
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_SIZE, &regex->code_bytes);
    if (regex->shape.steps < regex->code_bytes / REGEX_STEP_BYTES) {
        regex->shape.steps = regex->code_bytes / REGEX_STEP_BYTES;
    }
    return regex;
}

struct regex *regex_new(struct slice pattern, struct errmsg *err)
{
    return regex_build(pattern, false, err);
}

struct regex *regex_new_capturing(struct slice pattern, struct errmsg *err)
{
    return regex_build(pattern, true, err);
}

void regex_free(struct regex *regex)
{
    if (regex != NULL) {
        pcre2_code_free(regex->code);
        free(regex);
    }
}

size_t regex_steps(const struct regex *regex)
{
    return regex->shape.steps;
}

/* --- the budget --- */

struct regex_meter {
    const struct regex *regex;
    /* A bit for each byte of the compiled pattern at each offset in the text, or NULL. */
    uint8_t *visited;
    size_t work_left;
    size_t position; /* the offset in the text at the previous callout */
};

/* Records that the match has reached a mark of syntax_mark_join, and returns true if it has been
 * there before at the same offset in the text. Go's syntax has no backreferences, so a second visit
 * cannot lead to a new match. Without such visits, no pattern takes exponential time. */
static bool regex_is_revisit(struct regex_meter *meter, const pcre2_callout_block *callout)
{
    if (meter->visited == NULL || callout->callout_string == NULL) {
        return false;
    }
    /* PCRE2 copies a group for each count of {n,m}, and all copies have the same pattern_position.
     * The callout's string lies within the compiled pattern, so its address tells them apart. */
    const size_t code_bytes = meter->regex->code_bytes;
    const size_t mark = (uintptr_t)callout->callout_string % code_bytes;
    const size_t index = callout->current_position * code_bytes + mark;
    const uint8_t bit = (uint8_t)(1U << (index % 8));
    const bool visited = (meter->visited[index / 8] & bit) != 0;

    meter->visited[index / 8] |= bit;
    return visited;
}

/* PCRE2 calls this function before each item of the pattern. Its own match limit would not bound
 * the time: that limit starts again at each position of the text, and does not count the characters
 * that a repetition such as [a-z]* reads. */
static int regex_on_callout(pcre2_callout_block *callout, void *context)
{
    struct regex_meter *meter = context;
    const struct regex_shape *shape = &meter->regex->shape;
    /* A repetition such as a{500} may have read many characters and failed without a callout. */
    size_t characters = shape->least_max;

    if (callout->current_position > meter->position) {
        characters += callout->current_position - meter->position;
    }
    /* PCRE2 copies all groups at each branch, and searches the ranges of a class one by one. */
    size_t work = 1 + shape->captures / 8 + (characters + 1) * (1 + shape->wide_ranges) / 4;

    if (callout->callout_number == REGEX_CALLOUT_ALTERNATIVE) {
        work += shape->alternatives / 4; /* PCRE2 now skips the remaining alternatives. */
    }
    if (work > meter->work_left) {
        meter->work_left = 0;
        return PCRE2_ERROR_MATCHLIMIT;
    }
    meter->work_left -= work;
    meter->position = callout->current_position;
    if (regex_is_revisit(meter, callout)) {
        return 1; /* A positive result makes PCRE2 backtrack. */
    }
    return 0;
}

/* Returns the work that a match may do on a text of `text_bytes`. */
static size_t regex_budget_offer(const struct regex_budget *budget, size_t text_bytes)
{
    size_t allowance = (text_bytes + 1) * REGEX_WORK_PER_BYTE;

    if (allowance > REGEX_WORK_MAX) {
        allowance = REGEX_WORK_MAX;
    }
    if (budget->expressions > 1) {
        allowance /= budget->expressions;
    }
    return allowance + REGEX_WORK_RESERVE - budget->overdrawn;
}

/* --- matching --- */

/* Returns the result of pcre2_match. As in Go, each invalid byte counts as one character. PCRE2
 * would not match such a byte at all, so it gets a copy with the control character SUB instead. */
static int regex_search(const struct regex *regex, struct slice text, pcre2_match_data *data,
                        pcre2_match_context *context)
{
    int rc = pcre2_match(regex->code, (PCRE2_SPTR)(text.size > 0 ? text.data : ""), text.size, 0, 0,
                         data, context);

    if (rc > PCRE2_ERROR_UTF8_ERR1 || rc < PCRE2_ERROR_UTF8_ERR21 || text.size == 0) {
        return rc;
    }
    PCRE2_UCHAR *copy = malloc(text.size);

    if (copy == NULL) {
        return PCRE2_ERROR_NOMEMORY;
    }
    memcpy(copy, text.data, text.size);
    for (size_t at = 0; at < text.size; (void)rune_next(text, &at)) {
        if (rune_size(text, at) == 0) {
            copy[at] = 0x1a;
        }
    }
    rc = pcre2_match(regex->code, copy, text.size, 0, 0, data, context);
    free(copy);
    return rc;
}

static enum regex_result regex_result_of(int rc, struct errmsg *err)
{
    if (rc > 0) {
        return REGEX_MATCH;
    }
    if (rc == PCRE2_ERROR_NOMATCH) {
        return REGEX_NO_MATCH;
    }
    if (rc == PCRE2_ERROR_NOMEMORY) {
        (void)errmsg_set(err, -1, "out of memory");
    } else {
        (void)errmsg_set(err, -1,
                         "the regular expression needs too much backtracking; anchor it with ^, "
                         "or remove nested and adjacent repetitions");
    }
    return REGEX_ERROR;
}

enum regex_result regex_capture(const struct regex *regex, struct slice text, struct slice *groups,
                                size_t count, struct regex_budget *budget, struct errmsg *err)
{
    struct regex_meter meter = {.regex = regex, .work_left = regex_budget_offer(budget, text.size)};
    /* The match data keeps the memory for backtracking, so it lives for only one match. */
    pcre2_match_data *data = pcre2_match_data_create_from_pattern(regex->code, NULL);
    pcre2_match_context *context = pcre2_match_context_create(NULL);
    const bool records_visits = regex->captures && text.size <= REGEX_NAME_BYTES_MAX;
    int rc = PCRE2_ERROR_NOMEMORY;

    if (records_visits) {
        meter.visited = calloc(text.size / 8 + 1, regex->code_bytes);
    }
    if (data != NULL && context != NULL && (meter.visited != NULL || !records_visits)) {
        /* These calls cannot fail. */
        (void)pcre2_set_callout(context, regex_on_callout, &meter);
        (void)pcre2_set_match_limit(context, 2 * REGEX_WORK_MAX);
        (void)pcre2_set_heap_limit(context, REGEX_HEAP_KIB_MAX);
        rc = regex_search(regex, text, data, context);
    }
    budget->overdrawn = 0;
    if (meter.work_left < REGEX_WORK_RESERVE) {
        budget->overdrawn = REGEX_WORK_RESERVE - meter.work_left;
    }
    for (size_t i = 0; i < count; i++) {
        groups[i] = SLICE_EMPTY;
        /* A positive result is the number of the last group that has matched, plus one. */
        if (rc > 0 && i < (size_t)rc) {
            const PCRE2_SIZE *ends = pcre2_get_ovector_pointer(data) + 2 * i;

            if (ends[0] < ends[1]) {
                groups[i] = slice_from(text.data + ends[0], ends[1] - ends[0]);
            }
        }
    }
    free(meter.visited);
    pcre2_match_context_free(context);
    pcre2_match_data_free(data);
    return regex_result_of(rc, err);
}

enum regex_result regex_match(const struct regex *regex, struct slice text,
                              struct regex_budget *budget, struct errmsg *err)
{
    return regex_capture(regex, text, NULL, 0, budget, err);
}
