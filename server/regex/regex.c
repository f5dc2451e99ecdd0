/* Matches text against a compiled expression by following all paths through its program at once
 * (Thompson's algorithm). */

#include "server/regex/regex.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/regex/regex_internal.h"

struct regex {
    size_t count; /* Number of steps. Reaching position `count` means a match. */
    struct regex_step *steps;
    struct regex_range *ranges;
    /* The program positions that the matcher has reached: one list for the current character, and
     * one for the next. To avoid duplicates, a position is marked when it is visited for the next
     * list, by setting marks[position] to `mark`. */
    uint16_t *lists[2];
    uint16_t *stack;
    uint64_t *marks;
    uint64_t mark;
    bool matched;
};

struct regex *regex_new(struct slice pattern, struct errmsg *err)
{
    struct regex_program *program = malloc(sizeof(*program));
    struct regex *regex = NULL;

    if (program == NULL) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    if (regex_compile(program, pattern, err) == 0) {
        const size_t positions = program->count + 1;

        /* Allocate everything in one block, with the most strictly aligned arrays first. The stack
         * needs one entry per position. */
        regex = calloc(1, sizeof(*regex) + positions * sizeof(uint64_t) +
                              program->count * sizeof(struct regex_step) +
                              program->range_count * sizeof(struct regex_range) +
                              3 * positions * sizeof(uint16_t));
        if (regex == NULL) {
            (void)errmsg_set(err, -1, "out of memory");
        } else {
            regex->count = program->count;
            regex->marks = (uint64_t *)(regex + 1);
            regex->steps = (struct regex_step *)(regex->marks + positions);
            regex->ranges = (struct regex_range *)(regex->steps + program->count);
            regex->lists[0] = (uint16_t *)(regex->ranges + program->range_count);
            regex->lists[1] = regex->lists[0] + positions;
            regex->stack = regex->lists[1] + positions;
            memcpy(regex->steps, program->steps, program->count * sizeof(*regex->steps));
            memcpy(regex->ranges, program->ranges, program->range_count * sizeof(*regex->ranges));
        }
    }
    free(program);
    return regex;
}

void regex_free(struct regex *regex)
{
    free(regex);
}

size_t regex_steps(const struct regex *regex)
{
    return regex->count;
}

/* --- matching --- */

/* stands for the missing character before the start and after the end of the text */
#define RUNE_NONE UINT32_MAX

/* Returns the mask of regex_condition values that hold between two characters. */
static unsigned match_conditions(uint32_t before, uint32_t after)
{
    const bool edge = regex_is_word(before) != regex_is_word(after);

    return (before == RUNE_NONE ? AT_TEXT_BEGIN | AT_LINE_BEGIN : 0U) |
           (before == '\n' ? AT_LINE_BEGIN : 0U) |
           (after == RUNE_NONE ? AT_TEXT_END | AT_LINE_END : 0U) |
           (after == '\n' ? AT_LINE_END : 0U) | (edge ? AT_WORD_EDGE : AT_NO_WORD_EDGE);
}

/* Adds to `list` all positions that are reachable from `position` without consuming a character. */
static void match_add(struct regex *regex, uint16_t *list, size_t *count, size_t position,
                      unsigned conditions)
{
    size_t depth = 0;

    regex->stack[depth++] = (uint16_t)position;
    while (depth > 0) {
        size_t at = regex->stack[--depth];

        /* A split step has two successors. Follow one immediately, and push only the other on the
         * stack. */
        while (regex->marks[at] != regex->mark) {
            regex->marks[at] = regex->mark;
            if (at == regex->count) {
                regex->matched = true;
                return;
            }
            const struct regex_step *step = &regex->steps[at];

            if (step->kind == STEP_SPLIT) {
                assert(depth <= regex->count);
                regex->stack[depth++] = (uint16_t)((int)at + step->to);
                at++;
            } else if (step->kind == STEP_JUMP) {
                at = (size_t)((ptrdiff_t)at + step->to);
            } else if (step->kind != STEP_IF) {
                list[(*count)++] = (uint16_t)at;
            } else if ((step->rune & conditions) != 0) {
                at++;
            }
        }
    }
}

/* Returns whether one of the sorted ranges contains `rune`. */
static bool ranges_have(const struct regex_range *ranges, size_t count, uint32_t rune)
{
    size_t low = 0;

    while (low < count) {
        const size_t middle = low + (count - low) / 2;

        if (rune < ranges[middle].low) {
            count = middle;
        } else if (rune > ranges[middle].high) {
            low = middle + 1;
        } else {
            return true;
        }
    }
    return false;
}

static bool step_takes(const struct regex *regex, const struct regex_step *step, uint32_t rune)
{
    switch ((enum regex_kind)step->kind) {
    case STEP_RUNE:
        return step->rune == rune;
    case STEP_FOLD:
        return step->rune == regex_fold(rune);
    case STEP_ANY:
        return true;
    case STEP_LINE:
        return rune != '\n';
    case STEP_CLASS:
        return ranges_have(regex->ranges + step->rune, step->count, rune);
    case STEP_SPLIT:
    case STEP_JUMP:
    case STEP_IF:
        break; /* These steps consume no character, so match_add() never puts them into a list. */
    }
    return false;
}

bool regex_matches(struct regex *regex, struct slice text)
{
    size_t at = 0;
    size_t counts[2] = {0, 0};
    uint32_t rune = text.size == 0 ? RUNE_NONE : rune_next(text, &at);

    regex->mark++;
    regex->matched = false;
    match_add(regex, regex->lists[0], &counts[0], 0, match_conditions(RUNE_NONE, rune));
    for (unsigned now = 0; !regex->matched && rune != RUNE_NONE; now = 1 - now) {
        const uint32_t next = at == text.size ? RUNE_NONE : rune_next(text, &at);
        const unsigned conditions = match_conditions(rune, next);

        counts[1 - now] = 0;
        regex->mark++;
        for (size_t i = 0; i < counts[now]; i++) {
            const size_t position = regex->lists[now][i];

            if (step_takes(regex, &regex->steps[position], rune)) {
                match_add(regex, regex->lists[1 - now], &counts[1 - now], position + 1, conditions);
            }
        }
        /* The search is not anchored, so also start a new match attempt at the next character. */
        match_add(regex, regex->lists[1 - now], &counts[1 - now], 0, conditions);
        rune = next;
    }
    return regex->matched;
}
