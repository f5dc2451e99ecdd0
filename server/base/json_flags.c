/* Prepares the flags of keys for jansson. */

#include "server/base/json_flags.h"

#include "kv/util/decimal.h"
#include "server/base/json.h"
#include "server/base/text.h"

/* Returns the digits at the start of `value`, if they are a whole JSON number that fits. */
static struct slice flags_digits(struct slice value)
{
    const struct slice digits = slice_from(value.data, decimal_span(value));
    const char next = digits.size < value.size ? slice_lower(value.data[digits.size]) : '\0';

    if (!decimal_parse(digits, UINT64_MAX, &(uint64_t){0}) || next == '.' || next == 'e' ||
        (digits.size > 1 && digits.data[0] == '0')) {
        return SLICE_EMPTY;
    }
    return digits;
}

/* Converts the value that follows the member's name, which ends at the offset `at`. Advances
 * `*copied`, up to which `json` is in `out`. */
static void flags_put(struct buffer *out, struct slice json, size_t at, size_t *copied)
{
    struct slice value = text_trim(slice_from(json.data + at, json.size - at));

    if (!slice_take_prefix(&value, SLICE_LITERAL(":"))) {
        return;
    }
    value = text_trim(value);
    const struct slice digits = flags_digits(value);
    const bool string = slice_take_prefix(&value, SLICE_LITERAL("\""));

    buffer_append(out, json.data + *copied, (size_t)(value.data - json.data) - *copied);
    *copied = (size_t)(value.data - json.data) + digits.size;
    if (string) {
        buffer_append_char(out, ' ');
    } else if (digits.size > 0) {
        buffer_printf(out, "\"%.*s\"", (int)digits.size, digits.data);
    }
}

void json_quote_flags(struct buffer *out, struct slice json, size_t depth)
{
    struct json_literals it = {.json = json};
    struct slice literal;
    size_t copied = 0;

    while (json_literals_next(&it, &literal)) {
        if (it.level == depth && it.at >= copied &&
            slice_equal_nocase(literal, SLICE_LITERAL("\"flags\""))) {
            flags_put(out, json, it.end, &copied);
        }
    }
    if (copied < json.size) {
        buffer_append(out, json.data + copied, json.size - copied);
    }
}
