/* Matches text against a compiled expression by following all paths through its program at once
 * (Thompson's algorithm).
 *
 * No C library that we examined gives Go's results in linear time:
 * - PCRE2 backtracks. With a limit on the work, ordinary filters failed on long host names. Its
 *   other matcher needed seconds for some texts. The code that translated the syntax and
 *   enforced the limit was almost as long as this engine.
 * - regcomp and TRE have POSIX's syntax, and choose another match than Go does.
 * - RE2 has the right behavior, but it would add C++ and its runtime to the program.
 *
 * After a change to the engine, run test_regex_capture, test_server_filter, the fuzzers
 * fuzz_filter and fuzz_query, and `sh tests/run.sh --deep -R regex_as_in_go`. */

#include "server/base/regex/regex.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/buffer.h"
#include "kv/util/macros.h"
#include "server/base/regex/regex_internal.h"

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
    size_t discarded_count;
};

/* Returns a copy of `program` with scratch space for matching, or NULL if memory runs out. */
static struct regex *regex_from_program(const struct regex_program *program)
{
    const size_t positions = program->count + 1;
    const size_t step_bytes = program->count * sizeof(struct regex_step);
    const size_t range_bytes = program->range_count * sizeof(struct regex_range);
    /* One block holds everything, with the most strictly aligned arrays first. The marks, the two
     * lists and the stack each need one entry per position. */
    struct regex *regex = calloc(1, sizeof(*regex) + positions * sizeof(uint64_t) + step_bytes +
                                        range_bytes + 3 * positions * sizeof(uint16_t));

    if (regex == NULL) {
        return NULL;
    }
    regex->count = program->count;
    regex->discarded_count = program->discarded_count;
    regex->marks = (uint64_t *)(regex + 1);
    regex->steps = (struct regex_step *)(regex->marks + positions);
    regex->ranges = (struct regex_range *)(regex->steps + program->count);
    regex->lists[0] = (uint16_t *)(regex->ranges + program->range_count);
    regex->lists[1] = regex->lists[0] + positions;
    regex->stack = regex->lists[1] + positions;
    memcpy(regex->steps, program->steps, step_bytes);
    memcpy(regex->ranges, program->ranges, range_bytes);
    return regex;
}

static struct regex *regex_build(struct slice pattern, bool captures, struct errmsg *err)
{
    struct regex_program *program = malloc(sizeof(*program));
    struct regex *regex = NULL;

    if (program == NULL) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    program->captures = captures;
    if (regex_compile(program, pattern, err) == 0) {
        regex = regex_from_program(program);
        if (regex == NULL) {
            (void)errmsg_set(err, -1, "out of memory");
        }
    }
    free(program);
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
    free(regex);
}

size_t regex_steps(const struct regex *regex)
{
    return regex->count + regex->discarded_count;
}

/* --- matching --- */

/* stands for the missing character before the start and after the end of the text */
#define RUNE_NONE UINT32_MAX

/* Returns the character at text[*at] and advances `*at` past it, or RUNE_NONE at the end. */
static uint32_t match_next(struct slice text, size_t *at)
{
    if (*at == text.size) {
        return RUNE_NONE;
    }
    return rune_next(text, at);
}

/* Returns the mask of regex_condition values that hold between two characters. */
static unsigned match_conditions(uint32_t before, uint32_t after)
{
    unsigned conditions = AT_NO_WORD_EDGE;

    if (regex_is_word(before) != regex_is_word(after)) {
        conditions = AT_WORD_EDGE;
    }
    if (before == RUNE_NONE) {
        conditions |= AT_TEXT_BEGIN | AT_LINE_BEGIN;
    } else if (before == '\n') {
        conditions |= AT_LINE_BEGIN;
    }
    if (after == RUNE_NONE) {
        conditions |= AT_TEXT_END | AT_LINE_END;
    } else if (after == '\n') {
        conditions |= AT_LINE_END;
    }
    return conditions;
}

/* Adds to `list` all positions that are reachable from `position` without consuming a character.
 * Returns the number of steps that it has visited. */
static size_t match_add(struct regex *regex, uint16_t *list, size_t *count, size_t position,
                        unsigned conditions)
{
    size_t depth = 0, visited = 0;

    regex->stack[depth++] = (uint16_t)position;
    while (depth > 0) {
        size_t at = regex->stack[--depth];

        /* A split step has two successors. Follow one immediately, and push only the other on the
         * stack. */
        while (regex->marks[at] != regex->mark) {
            regex->marks[at] = regex->mark;
            if (at == regex->count) {
                regex->matched = true;
                return visited;
            }
            const struct regex_step *step = &regex->steps[at];

            visited++;
            if (step->kind == STEP_SPLIT) {
                assert(depth <= regex->count);
                regex->stack[depth++] = (uint16_t)((int)at + step->to);
                at++;
            } else if (step->kind == STEP_JUMP) {
                at = (size_t)((ptrdiff_t)at + step->to);
            } else if (step->kind == STEP_SAVE) {
                at++;
            } else if (step->kind != STEP_IF) {
                list[(*count)++] = (uint16_t)at;
            } else if ((step->rune & conditions) != 0) {
                at++;
            }
        }
    }
    return visited;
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
    case STEP_SAVE:
        break; /* These steps consume no character, so match_add() never puts them into a list. */
    }
    return false;
}

bool regex_matches_within(struct regex *regex, struct slice text, uint64_t *budget)
{
    size_t at = 0;
    size_t counts[2] = {0, 0};
    uint32_t rune = match_next(text, &at);

    regex->mark++;
    regex->matched = false;
    uint64_t work =
        1 + match_add(regex, regex->lists[0], &counts[0], 0, match_conditions(RUNE_NONE, rune));

    for (unsigned now = 0; !regex->matched && rune != RUNE_NONE && work < *budget; now = 1 - now) {
        const uint32_t next = match_next(text, &at);
        const unsigned conditions = match_conditions(rune, next);

        counts[1 - now] = 0;
        regex->mark++;
        for (size_t i = 0; i < counts[now]; i++) {
            const size_t position = regex->lists[now][i];

            if (step_takes(regex, &regex->steps[position], rune)) {
                work += match_add(regex, regex->lists[1 - now], &counts[1 - now], position + 1,
                                  conditions);
            }
        }
        /* The search is not anchored, so also start a new match attempt at the next character. */
        work += 1 + match_add(regex, regex->lists[1 - now], &counts[1 - now], 0, conditions);
        rune = next;
    }
    *budget -= min_u64(work, *budget);
    return regex->matched;
}

bool regex_matches(struct regex *regex, struct slice text)
{
    return regex_matches_within(regex, text, &(uint64_t){UINT64_MAX});
}

/* --- capturing ---
 * The search backtracks in order of preference, as Go's does for short texts. It tries each pair of
 * step and text position only once, which keeps the time linear. */

/* A path to try later, or a saved position to restore when the paths after it have failed. */
struct capture_job {
    bool restores;
    size_t target; /* the step, or the slot to restore */
    size_t at;
};

struct capture {
    const struct regex *regex;
    struct slice text;
    uint8_t *visited; /* one bit for each pair of text position and step */
    size_t *slots;    /* the start and end of each group, or SIZE_MAX */
    size_t slot_count;
    struct buffer jobs;
};

static void capture_push(struct capture *capture, struct capture_job job)
{
    buffer_append(&capture->jobs, &job, sizeof(job));
}

/* Marks the pair of step and text position as tried. Returns false if it already was. */
static bool capture_visit_first(struct capture *capture, size_t position, size_t at)
{
    const size_t bit = at * capture->regex->count + position;
    const bool first = (capture->visited[bit / 8] & 1U << bit % 8) == 0;

    capture->visited[bit / 8] |= (uint8_t)(1U << bit % 8);
    return first;
}

/* Follows one path and queues its alternatives. Returns true if the path reaches a match. */
static bool capture_follow(struct capture *capture, size_t position, size_t at)
{
    const struct slice text = capture->text;

    while (position < capture->regex->count) {
        const struct regex_step *step = &capture->regex->steps[position];
        const size_t to = (size_t)((ptrdiff_t)position + step->to);
        size_t after = at;
        const uint32_t rune = match_next(text, &after);

        if (!capture_visit_first(capture, position++, at)) {
            return false;
        }
        if (step->kind == STEP_SPLIT && step->count == 1) {
            capture_push(capture, (struct capture_job){false, position, at});
            position = to;
        } else if (step->kind == STEP_SPLIT) {
            capture_push(capture, (struct capture_job){false, to, at});
        } else if (step->kind == STEP_JUMP) {
            position = to;
        } else if (step->kind == STEP_SAVE) {
            if (step->rune < capture->slot_count) {
                capture_push(capture,
                             (struct capture_job){true, step->rune, capture->slots[step->rune]});
                capture->slots[step->rune] = at;
            }
        } else if (step->kind == STEP_IF) {
            /* The last byte is enough, because the conditions concern only ASCII characters. */
            const uint32_t before = at == 0 ? RUNE_NONE : (unsigned char)text.data[at - 1];

            if ((step->rune & match_conditions(before, rune)) == 0) {
                return false;
            }
        } else if (rune != RUNE_NONE && step_takes(capture->regex, step, rune)) {
            at = after;
        } else {
            return false;
        }
    }
    capture->slots[1] = at;
    return true;
}

/* Returns true if a match begins at the offset `start`. */
static bool capture_from(struct capture *capture, size_t start)
{
    struct capture_job job = {.at = start};

    capture->slots[0] = start;
    capture_push(capture, job);
    while (capture->jobs.size > 0 && !capture->jobs.failed) {
        capture->jobs.size -= sizeof(job);
        memcpy(&job, capture->jobs.data + capture->jobs.size, sizeof(job));
        if (job.restores) {
            capture->slots[job.target] = job.at;
        } else if (capture_follow(capture, job.target, job.at)) {
            return true;
        }
    }
    return false;
}

bool regex_capture(const struct regex *regex, struct slice text, struct slice *groups, size_t count)
{
    struct capture capture = {.regex = regex,
                              .text = text,
                              .visited = calloc((text.size + 1) * regex->count / 8 + 1, 1),
                              .slots = calloc(2 * count, sizeof(size_t)),
                              .slot_count = 2 * count};
    const bool allocated = capture.visited != NULL && capture.slots != NULL;

    assert(count > 0);
    if (allocated) {
        memset(capture.slots, 0xff, capture.slot_count * sizeof(size_t));
        for (size_t at = 0; !capture_from(&capture, at) && at < text.size;) {
            (void)rune_next(text, &at);
        }
        for (size_t i = 0; i < count; i++) {
            const size_t start = capture.slots[2 * i], end = capture.slots[2 * i + 1];

            groups[i] = SLICE_EMPTY;
            if (end != SIZE_MAX && start < end) {
                groups[i] = slice_from(text.data + start, end - start);
            }
        }
    }
    const bool ok = allocated && !capture.jobs.failed;

    free(capture.visited);
    free(capture.slots);
    buffer_deinit(&capture.jobs);
    return ok;
}
