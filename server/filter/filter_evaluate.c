/* Evaluates a parsed filter against a JSON object. */

#include <assert.h>
#include <string.h>

#include "server/filter/filter_internal.h"

static struct slice json_slice(const json_t *value)
{
    return json_is_string(value) ? slice_from(json_string_value(value), json_string_length(value))
                                 : SLICE_EMPTY;
}

/* Looks up a member by a name that need not be NUL-terminated. */
static const json_t *json_piece(const json_t *object, struct slice name)
{
    return json_is_object(object) ? json_object_getn(object, name.data, name.size) : NULL;
}

static bool value_contains(const struct filter_match *match, const json_t *value)
{
    size_t i;
    json_t *item;

    if (match->type == TYPE_MAP) {
        return json_piece(value, match->value) != NULL;
    }
    if (match->type == TYPE_STRINGS) {
        json_array_foreach(value, i, item)
        {
            if (slice_equal(json_slice(item), match->value)) {
                return true;
            }
        }
        return false;
    }
    const struct slice text = json_slice(value);
    return match->value.size == 0 ||
           (text.size > 0 &&
            memmem(text.data, text.size, match->value.data, match->value.size) != NULL);
}

static bool value_equals(const struct filter_match *match, const json_t *value)
{
    if (match->type == TYPE_INT) {
        return json_integer_value(value) == match->number;
    }
    if (match->type == TYPE_BOOL) {
        return json_is_true(value) == match->flag;
    }
    return slice_equal(json_slice(value), match->value);
}

/* Evaluates one comparison against one value. `value` is NULL if the object omits the field. */
static bool value_matches(const struct filter_match *match, const json_t *value)
{
    switch (match->comparison) {
    case OPERATOR_EQUAL:
        return value_equals(match, value);
    case OPERATOR_NOT_EQUAL:
        return !value_equals(match, value);
    case OPERATOR_IN:
        return value_contains(match, value);
    case OPERATOR_NOT_IN:
        return !value_contains(match, value);
    case OPERATOR_EMPTY:
        return json_object_size(value) == 0 && json_array_size(value) == 0;
    case OPERATOR_NOT_EMPTY:
        return json_object_size(value) > 0 || json_array_size(value) > 0;
    case OPERATOR_MATCHES:
        return regex_matches(match->regex, json_slice(value));
    case OPERATOR_NOT_MATCHES:
        return !regex_matches(match->regex, json_slice(value));
    }
    return false;
}

/* Evaluates a comparison on a value nested in `object`. It finds the value by following the
 * components of the selector (the dotted field path) from number `piece` onwards. These components
 * must not pass through a list. */
static bool match_below(const struct filter_match *match, const json_t *object, size_t piece)
{
    for (; piece < match->selector.count; piece++) {
        object = json_piece(object, match->selector.pieces[piece]);
    }
    if (object == NULL && match->of_map) {
        return match->comparison != OPERATOR_EQUAL && match->comparison != OPERATOR_IN;
    }
    return value_matches(match, object);
}

/* Evaluates one comparison against an object. If the selector passes through a list, the result is
 * true if any element matches. */
static bool match_run(const struct filter_match *match, const json_t *object)
{
    size_t i;
    json_t *item;

    for (size_t piece = 0; piece < match->selector.count; piece++) {
        object = json_piece(object, match->selector.pieces[piece]);
        if (piece == match->list_piece) { /* A missing list counts as empty. */
            json_array_foreach(object, i, item)
            {
                if (match_below(match, item, piece + 1)) {
                    return true;
                }
            }
            return false;
        }
    }
    return match_below(match, object, match->selector.count);
}

bool filter_matches(struct filter *filter, const json_t *object)
{
    bool stack[FILTER_DEPTH_MAX + FILTER_MATCHES_MAX];
    size_t depth = 0;
    size_t next = 0;

    for (size_t i = 0; i < filter->program_count; i++) {
        switch ((enum filter_step)filter->program[i]) {
        case STEP_MATCH:
            assert(next < filter->match_count);
            stack[depth++] = match_run(&filter->matches[next++], object);
            break;
        case STEP_NOT:
            assert(depth > 0);
            stack[depth - 1] = !stack[depth - 1];
            break;
        case STEP_AND:
        case STEP_OR:
            assert(depth > 1);
            depth--;
            if (filter->program[i] == STEP_AND) {
                stack[depth - 1] = stack[depth - 1] && stack[depth];
            } else {
                stack[depth - 1] = stack[depth - 1] || stack[depth];
            }
            break;
        case STEP_OPEN:
            assert(false); /* The parser never emits parentheses. */
            break;
        }
    }
    assert(depth == 1);
    return stack[0];
}
