/* Evaluates a parsed filter against a record. Fields are read where they are stored, so a record
 * that does not match is never printed. */

#include <assert.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/api/filter/filter_internal.h"
#include "server/base/json.h"
#include "server/state/tables/check_schedule.h"

enum {
    FIELD_WORK = 8,              /* the work of reading one field */
    PARSED_BYTE_WORK = 4,        /* the work of parsing one byte of JSON */
    SEARCHED_BYTES_PER_WORK = 4, /* the text that one unit of work searches or compares */
};

/* The value of a field. A field that the record lacks is all zero. */
struct value {
    bool missing;        /* The selector names a map key that the record lacks. */
    struct slice text;   /* TYPE_STRING */
    int64_t number;      /* TYPE_INT and TYPE_BOOL, or the length of a list of checks */
    struct strings list; /* a stored list or map, or the strings that follow a key in such a map */
    size_t stride;       /* the number of strings for each element or entry of `list` */
    const json_t *json;  /* an object or array that is kept as JSON */
};

static struct value value_of_json(const json_t *json)
{
    return (struct value){.text = json_slice(json),
                          .number = json_is_true(json) ? 1 : json_integer_value(json),
                          .json = json};
}

/* Reads `field` from the catalog record at `base`. */
static struct value value_of_member(const struct filter_field *field, const void *base)
{
    const void *member = (const char *)base + field->offset;

    switch (field->type) {
    case TYPE_STRING:
        return (struct value){.text = *(const struct slice *)member};
    case TYPE_INT:
        return (struct value){.number = *(const uint32_t *)member};
    case TYPE_BOOL:
        return (struct value){.number = *(const bool *)member};
    case TYPE_MAP: /* The only map of structs holds a name, an address and a port. */
        return (struct value){.list = *(const struct strings *)member,
                              .stride = field->fields == NULL ? 2 : 3};
    default:
        return (struct value){.list = *(const struct strings *)member, .stride = 1};
    }
}

static struct value value_of_schedule(const struct filter_field *field,
                                      const struct catalog_check *check)
{
    struct check_schedule schedule;

    if (!check_schedule_parse(check->definition, &schedule)) {
        return (struct value){0};
    }
    return value_of_member(field, &schedule);
}

/* Returns string number `position` of a map entry, both as text and as a port number. */
static struct value value_of_entry(struct strings entry, size_t position)
{
    struct reader it = strings_begin(entry);
    struct value value = {0};
    uint64_t port;

    for (size_t i = 0; i <= position; i++) {
        (void)strings_next(&it, &value.text);
    }
    if (decimal_parse(value.text, INT64_MAX, &port)) {
        value.number = (int64_t)port;
    }
    return value;
}

/* Looks up `key` in a map, or an element in a list of strings. */
static struct value value_find(const struct value *container, struct slice key)
{
    struct reader it = strings_begin(container->list);
    struct slice text;

    if (container->json != NULL) {
        struct value found = value_of_json(json_object_getn(container->json, key.data, key.size));

        found.missing = found.json == NULL;
        return found;
    }
    for (size_t i = 0; container->stride > 0 && strings_next(&it, &text); i++) {
        if (i % container->stride == 0 && slice_equal(text, key)) {
            const struct slice packed = container->list.packed;
            const char *rest = text.data + text.size;
            const struct strings entry =
                strings_from_packed(slice_from(rest, packed.size - (size_t)(rest - packed.data)),
                                    (uint32_t)container->stride - 1);

            return (struct value){.text = value_of_entry(entry, 0).text, .list = entry};
        }
    }
    return (struct value){.missing = true};
}

static bool value_contains(const struct filter_match *match, const struct value *value)
{
    if (match->type != TYPE_STRING) {
        return !value_find(value, match->value).missing;
    }
    return match->value.size == 0 ||
           (value->text.size > 0 && memmem(value->text.data, value->text.size, match->value.data,
                                           match->value.size) != NULL);
}

static bool value_equals(const struct filter_match *match, const struct value *value)
{
    if (match->type == TYPE_INT) {
        return value->number == match->number;
    }
    if (match->type == TYPE_BOOL) {
        return (value->number != 0) == match->flag;
    }
    return slice_equal(value->text, match->value);
}

static bool value_is_empty(const struct value *value)
{
    return value->list.count == 0 && value->number == 0 && json_object_size(value->json) == 0 &&
           json_array_size(value->json) == 0;
}

/* Evaluates one comparison against one value. `budget` is as in regex_matches_within. */
static bool value_matches(const struct filter_match *match, const struct value *value,
                          uint64_t *budget)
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
        return value_is_empty(value);
    case OPERATOR_NOT_EMPTY:
        return !value_is_empty(value);
    case OPERATOR_MATCHES:
        return regex_matches_within(match->regex, value->text, budget);
    case OPERATOR_NOT_MATCHES:
        return !regex_matches_within(match->regex, value->text, budget);
    }
    return false;
}

struct evaluation {
    const struct filter_record *record;
    json_t *extra;   /* the JSON for SOURCE_EXTRA, parsed when a comparison first needs it */
    uint64_t budget; /* the work that is left for this record */
};

/* Returns false if the budget does not cover `work`. */
static bool evaluation_spend(struct evaluation *evaluation, uint64_t work)
{
    evaluation->budget -= min_u64(work, evaluation->budget);
    return evaluation->budget > 0;
}

static const json_t *evaluation_extra(struct evaluation *evaluation, const char *name)
{
    static const char prefix[] = "Service";
    const struct filter_record *record = evaluation->record;
    const struct slice text =
        record->patroni != NULL ? record->patroni->json : record->service->extra;

    if (evaluation->extra == NULL && text.size > 0 &&
        evaluation_spend(evaluation, PARSED_BYTE_WORK * text.size)) {
        evaluation->extra = json_loadb(text.data, text.size, JSON_ALLOW_NUL, NULL);
    }
    if (strncmp(name, prefix, strlen(prefix)) == 0) {
        name += strlen(prefix);
    }
    return json_object_get(evaluation->extra, name);
}

/* Returns the value of `field` in `parent`. `element` is the position in the list of checks. */
static struct value evaluation_field(struct evaluation *evaluation,
                                     const struct filter_field *field, const struct value *parent,
                                     size_t element)
{
    const struct filter_record *record = evaluation->record;

    switch (field->source) {
    case SOURCE_JSON:
        return value_of_json(json_object_get(parent->json, field->name));
    case SOURCE_NODE:
        return value_of_member(field, record->node);
    case SOURCE_SERVICE:
        return value_of_member(field, record->service);
    case SOURCE_CHECK:
        return value_of_member(field, &record->checks[element]);
    case SOURCE_SCHEDULE:
        return value_of_schedule(field, &record->checks[element]);
    case SOURCE_PATRONI:
        return value_of_member(field, record->patroni);
    case SOURCE_CHECKS:
        return (struct value){.number = (int64_t)record->check_count};
    case SOURCE_EXTRA:
        return value_of_json(evaluation_extra(evaluation, field->name));
    case SOURCE_ENTRY:
        return value_of_entry(parent->list, field->offset);
    case SOURCE_NESTED:
    case SOURCE_UNSET:
        break;
    }
    return (struct value){0};
}

/* Evaluates a comparison on the part of `value` that the selector names from component number
 * `component` onwards. If the selector passes through a list, the result is true if any element
 * matches. The recursion is one level deep, because no list contains another. */
static bool match_run(struct evaluation *evaluation, const struct filter_match *match,
                      struct value value, size_t component, size_t element)
{
    while (component < match->selector.count) {
        const struct filter_field *field = &match->path[component];

        value = field->name == NULL ? value_find(&value, match->selector.components[component])
                                    : evaluation_field(evaluation, field, &value, element);
        component++;
        /* A list or a map is searched from its start. */
        if (!evaluation_spend(evaluation, FIELD_WORK + 2 * (uint64_t)value.list.count)) {
            return false;
        }
        if (value.missing) {
            return match->comparison != OPERATOR_EQUAL && match->comparison != OPERATOR_IN;
        }
        if (field->name != NULL && field->type == TYPE_LIST && component < match->selector.count) {
            const size_t count = field->source == SOURCE_CHECKS ? evaluation->record->check_count
                                                                : json_array_size(value.json);

            for (size_t i = 0; i < count && evaluation->budget > 0; i++) {
                if (match_run(evaluation, match, value_of_json(json_array_get(value.json, i)),
                              component, i)) {
                    return true;
                }
            }
            return false;
        }
    }
    const bool searches = match->comparison == OPERATOR_IN || match->comparison == OPERATOR_NOT_IN;
    const size_t bytes = searches ? value.text.size + value.list.packed.size
                                  : min_u64(value.text.size, match->value.size);

    return evaluation_spend(evaluation, bytes / SEARCHED_BYTES_PER_WORK) &&
           value_matches(match, &value, &evaluation->budget);
}

bool filter_selects_checks(const struct filter *filter)
{
    for (size_t i = 0; i < filter->match_count; i++) {
        if (filter->matches[i].path[0].source == SOURCE_CHECKS) {
            return true;
        }
    }
    return false;
}

bool filter_matches(struct filter *filter, const struct filter_record *record)
{
    struct evaluation evaluation = {.record = record, .budget = FILTER_RECORD_WORK_MAX};
    bool stack[FILTER_DEPTH_MAX + FILTER_MATCHES_MAX];
    size_t depth = 0;
    size_t next = 0;

    if (filter->failure != NULL) {
        return false;
    }
    for (size_t i = 0; i < filter->program_count; i++) {
        switch ((enum filter_step)filter->program[i]) {
        case STEP_MATCH:
            assert(next < filter->match_count);
            stack[depth++] = match_run(&evaluation, &filter->matches[next++],
                                       value_of_json(record->member), 0, 0);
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
    json_decref(evaluation.extra);
    assert(depth == 1);
    /* A program can have thousands of operators. */
    filter->work += FILTER_RECORD_WORK_MAX - evaluation.budget + filter->program_count;
    if (evaluation.budget == 0) {
        filter->failure = "The filter needs too much work for one record: simplify its regular "
                          "expressions, or test shorter fields";
    } else if (filter->work > FILTER_LISTING_WORK_MAX) {
        filter->failure = "The filter needs too much work for this listing: simplify its regular "
                          "expressions, or request fewer records";
    }
    return stack[0] && filter->failure == NULL;
}

const char *filter_failure(const struct filter *filter)
{
    return filter == NULL ? NULL : filter->failure;
}

uint64_t filter_work(const struct filter *filter)
{
    return filter->work;
}

void filter_restart(struct filter *filter)
{
    if (filter != NULL) {
        filter->work = 0;
        filter->failure = NULL;
    }
}
