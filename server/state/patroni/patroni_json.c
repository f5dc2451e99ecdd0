/* A strict JSON reader that needs no memory. */

#include "server/state/patroni/patroni_json.h"

#include <math.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/base/rune.h"

static bool take(struct slice *rest, char c)
{
    return slice_take_prefix(rest, slice_from(&c, 1));
}

/* Skips the characters that are in `set`, and returns their number. */
static size_t skip(struct slice *rest, const char *set)
{
    size_t count = 0;

    while (count < rest->size && rest->data[count] != '\0' &&
           strchr(set, rest->data[count]) != NULL) {
        count++;
    }
    if (count > 0) {
        *rest = slice_from(rest->data + count, rest->size - count);
    }
    return count;
}

static void skip_space(struct slice *rest)
{
    if (rest->size > 0 && rest->data[0] <= ' ') {
        (void)skip(rest, " \t\r\n");
    }
}

static bool take_token(struct slice *rest, char c)
{
    skip_space(rest);
    return take(rest, c);
}

/* Takes an escape sequence after its backslash. */
static bool take_escape(struct slice *rest)
{
    if (take(rest, 'u')) {
        return skip(rest, "0123456789abcdefABCDEF") >= 4;
    }
    return rest->size > 0 && rest->data[0] != '\0' && strchr("\"\\/bfnrt", rest->data[0]) != NULL &&
           take(rest, rest->data[0]);
}

/* Takes a string after its opening quote. */
static bool take_string(struct slice *rest)
{
    while (rest->size > 0) {
        const char c = rest->data[0];

        *rest = slice_from(rest->data + 1, rest->size - 1);
        if (c == '"') {
            return true;
        }
        if ((unsigned char)c < ' ' || (c == '\\' && !take_escape(rest))) {
            return false;
        }
    }
    return false;
}

static bool take_digits(struct slice *rest)
{
    return skip(rest, "0123456789") > 0;
}

static bool take_number(struct slice *rest)
{
    (void)take(rest, '-');
    if ((!take(rest, '0') && !take_digits(rest)) || (take(rest, '.') && !take_digits(rest))) {
        return false;
    }
    if (take(rest, 'e') || take(rest, 'E')) {
        (void)(take(rest, '+') || take(rest, '-'));
        return take_digits(rest);
    }
    return true;
}

static bool take_scalar(struct slice *rest)
{
    if (take_token(rest, '"')) {
        return take_string(rest);
    }
    return slice_take_prefix(rest, SLICE_LITERAL("true")) ||
           slice_take_prefix(rest, SLICE_LITERAL("false")) ||
           slice_take_prefix(rest, SLICE_LITERAL("null")) || take_number(rest);
}

/* Takes a member's name and the colon after it. */
static bool take_name(struct slice *rest, struct slice *name)
{
    if (!take_token(rest, '"')) {
        return false;
    }
    *name = *rest;
    if (!take_string(rest)) {
        return false;
    }
    name->size -= rest->size + 1;
    return take_token(rest, ':');
}

/* `enclosing` is the number of open brackets that count towards the limit of the depth. */
static bool take_value(struct slice *rest, size_t enclosing)
{
    char closers[PATRONI_JSON_DEPTH_MAX];
    size_t depth = 0;
    struct slice name;

    for (;;) {
        if (depth > 0 && closers[depth - 1] == '}' && !take_name(rest, &name)) {
            return false;
        }
        const bool object = take_token(rest, '{');

        if (object || take(rest, '[')) {
            if (enclosing + depth == PATRONI_JSON_DEPTH_MAX) {
                return false;
            }
            closers[depth++] = object ? '}' : ']';
            if (!take_token(rest, closers[depth - 1])) {
                continue;
            }
            depth--;
        } else if (!take_scalar(rest)) {
            return false;
        }
        while (depth > 0 && take_token(rest, closers[depth - 1])) {
            depth--;
        }
        if (depth == 0 || !take_token(rest, ',')) {
            return depth == 0;
        }
    }
}

bool patroni_json_is_object(struct slice text)
{
    skip_space(&text);
    const bool valid = slice_starts_with(text, SLICE_LITERAL("{")) && take_value(&text, 0);

    skip_space(&text);
    return valid && text.size == 0;
}

static struct slice member_get(struct slice rest, struct slice wanted,
                               bool (*equal)(struct slice a, struct slice b), bool stop_at_match)
{
    struct slice name, found = SLICE_EMPTY;

    if (rest.size == 0) {
        return SLICE_EMPTY;
    }
    if (!take_token(&rest, '{')) {
        return PATRONI_JSON_UNCLEAR;
    }
    for (bool first = true; !take_token(&rest, '}'); first = false) {
        if ((!first && !take(&rest, ',')) || !take_name(&rest, &name) ||
            memchr(name.data, '\\', name.size) != NULL) {
            return PATRONI_JSON_UNCLEAR;
        }
        skip_space(&rest);
        const struct slice from = rest;
        const bool matches = equal(name, wanted);

        if (!take_value(&rest, 0) || (matches && found.size > 0)) {
            return PATRONI_JSON_UNCLEAR;
        }
        if (matches) {
            found = slice_from(from.data, from.size - rest.size);
            if (stop_at_match) {
                break;
            }
        }
    }
    return slice_equal(found, SLICE_LITERAL("null")) ? SLICE_EMPTY : found;
}

struct slice patroni_json_get(struct slice object, const char *name)
{
    return member_get(object, slice_from_text(name), slice_equal, false);
}

struct slice patroni_json_get_nocase(struct slice object, const char *name)
{
    return member_get(object, slice_from_text(name), slice_equal_nocase, false);
}

struct slice patroni_json_get_first(struct slice object, const char *name)
{
    return member_get(object, slice_from_text(name), slice_equal, true);
}

struct slice patroni_json_find(struct slice object, const char *name)
{
    const struct slice wanted = slice_from_text(name);
    struct slice found;

    /* Most names are absent, which a plain search shows much faster. */
    if (object.size == 0 || memmem(object.data, object.size, wanted.data, wanted.size) == NULL) {
        return SLICE_EMPTY;
    }
    for (char c = '{'; take_token(&object, c) && take_name(&object, &found); c = ',') {
        skip_space(&object);
        const struct slice from = object;

        if (take_value(&object, 0) && slice_equal(found, wanted) && from.data[0] != 'n') {
            return slice_from(from.data, from.size - object.size);
        }
    }
    return SLICE_EMPTY;
}

/* Takes the four digits of a \u sequence. Returns UINT32_MAX if they are invalid. */
static uint32_t take_code_unit(struct slice *rest)
{
    uint32_t unit = 0;

    for (int i = 0; i < 4; i++) {
        if (rest->size == 0 || slice_hex(rest->data[0]) < 0) {
            return UINT32_MAX;
        }
        unit = unit << 4 | (uint32_t)slice_hex(rest->data[0]);
        (void)take(rest, rest->data[0]);
    }
    return unit;
}

/* Takes one byte or escape sequence from the contents of a string, which must not be empty, and
 * writes its UTF-8 bytes to `out`. Returns their number, or 0 if the sequence is invalid. */
static size_t take_decoded(struct slice *rest, char out[4])
{
    static const char letters[] = "\"\\/bfnrt";
    static const char meanings[] = "\"\\/\b\f\n\r\t";

    if (!take(rest, '\\')) {
        out[0] = rest->data[0];
        (void)take(rest, out[0]);
        return 1;
    }
    for (size_t i = 0; letters[i] != '\0'; i++) {
        if (take(rest, letters[i])) {
            out[0] = meanings[i];
            return 1;
        }
    }
    if (!take(rest, 'u')) {
        return 0;
    }
    const uint32_t unit = take_code_unit(rest);

    if (unit < 0xd800 || (unit > 0xdfff && unit <= 0xffff)) {
        return rune_encode(unit, out);
    }
    /* A character above U+FFFF is written as a pair of surrogates (RFC 8259, section 7). */
    if (unit > 0xdbff || !slice_take_prefix(rest, SLICE_LITERAL("\\u"))) {
        return 0;
    }
    const uint32_t low = take_code_unit(rest);

    if (low < 0xdc00 || low > 0xdfff) {
        return 0;
    }
    return rune_encode(0x10000 + ((unit - 0xd800) << 10) + (low - 0xdc00), out);
}

/* Returns true if the contents of a string, without its quotes, stand for `text`. */
static bool contents_equal(struct slice contents, struct slice text)
{
    while (contents.size > 0) {
        char bytes[4];
        const size_t size = take_decoded(&contents, bytes);

        if (size == 0 || !slice_take_prefix(&text, slice_from(bytes, size))) {
            return false;
        }
    }
    return text.size == 0;
}

bool patroni_json_equals(struct slice value, struct slice text)
{
    return take(&value, '"') && slice_take_suffix(&value, SLICE_LITERAL("\"")) &&
           contents_equal(value, text);
}

struct slice patroni_unescape(struct slice escaped, struct buffer *storage)
{
    if (escaped.size == 0 || memchr(escaped.data, '\\', escaped.size) == NULL) {
        return escaped;
    }
    buffer_clear(storage);
    while (escaped.size > 0) {
        char bytes[4];
        const size_t size = take_decoded(&escaped, bytes);

        if (size == 0) {
            return SLICE_EMPTY;
        }
        buffer_append(storage, bytes, size);
    }
    return storage->failed ? SLICE_EMPTY : buffer_slice(storage);
}

/* Returns the position in `names` of the name whose contents are `member`, or else `count`. */
static size_t name_find(struct slice member, const char *const *names, size_t count)
{
    const bool escaped = memchr(member.data, '\\', member.size) != NULL;

    for (size_t i = 0; i < count; i++) {
        /* The first byte rules out most names. That of an empty name is its closing quote. */
        if (escaped
                ? contents_equal(member, slice_from_text(names[i]))
                : member.data[0] == names[i][0] && slice_equal(member, slice_from_text(names[i]))) {
            return i;
        }
    }
    return count;
}

bool patroni_json_read(struct slice object, const char *const *names, struct slice *values,
                       size_t count)
{
    struct slice member;

    for (size_t i = 0; i < count; i++) {
        values[i] = SLICE_EMPTY;
    }
    if (object.size == 0) {
        return true;
    }
    if (!take_token(&object, '{')) {
        return false;
    }
    for (bool closed = take_token(&object, '}'); !closed;) {
        if (!take_name(&object, &member)) {
            return false;
        }
        skip_space(&object);
        struct slice value = object;

        if (!take_value(&object, 1)) {
            return false;
        }
        value.size -= object.size;
        closed = take_token(&object, '}');
        const bool followed = closed || take(&object, ',');
        const size_t position = name_find(member, names, count);

        /* Without what follows it, a number may be incomplete. A string has its closing quote. */
        if (position < count && (followed || value.data[0] == '"')) {
            values[position] = value;
        }
        if (!followed) {
            return false;
        }
    }
    skip_space(&object);
    return object.size == 0;
}

struct slice patroni_json_get_last(struct slice object, const char *name)
{
    struct slice found;

    return patroni_json_read(object, &name, &found, 1) ? found : SLICE_EMPTY;
}

uint64_t patroni_json_number(struct slice value)
{
    struct slice rest = value;
    uint64_t number = 0;

    if (take(&rest, '"')) {
        rest = patroni_json_text(value);
    }
    const char *digits = rest.data;
    const size_t count = skip(&rest, "0123456789");

    if ((take(&rest, '.') && !take_digits(&rest)) || rest.size > 0) {
        return 0;
    }
    for (size_t i = 0; i < count; i++) {
        const unsigned digit = (unsigned)(digits[i] - '0');

        if (number > (UINT64_MAX - digit) / 10) {
            return 0;
        }
        number = 10 * number + digit;
    }
    return number;
}

bool patroni_json_whole(struct slice value, int64_t *out)
{
    const bool quoted = slice_starts_with(value, SLICE_LITERAL("\""));
    struct slice rest = quoted ? patroni_json_text(value) : value;
    const int64_t sign = take(&rest, '-') ? -1 : 1;
    const uint64_t number = patroni_json_number(rest);

    /* In a string, int() rejects a fraction, and parse_int takes a leading zero for octal. */
    if ((number == 0 && !patroni_json_is(rest, "0 0.0")) ||
        (quoted && rest.size > 1 &&
         (rest.data[0] == '0' || memchr(rest.data, '.', rest.size) != NULL))) {
        return false;
    }
    *out = sign * (int64_t)min_u64(number, INT64_MAX / 4);
    return true;
}

double patroni_json_milliseconds(struct slice value)
{
    static const struct {
        const char *name;
        double ms;
    } units[] = {{"", 1},      {"us", 1e-3}, {"ms", 1},   {"s", 1e3},
                 {"min", 6e4}, {"h", 36e5},  {"d", 864e5}};
    const struct slice quoted = patroni_json_text(value);
    char text[32], *unit;

    if (!slice_copy_text(quoted.size > 0 ? quoted : value, text, sizeof(text))) {
        return 0;
    }
    const double number = strtod(text, &unit);

    for (size_t i = 0; i < ARRAY_COUNT(units) && number > 0; i++) {
        if (strcmp(unit + strspn(unit, " "), units[i].name) == 0) {
            return rint(number * units[i].ms);
        }
    }
    return 0;
}

bool patroni_json_truthy(struct slice value)
{
    if (take(&value, '"')) {
        return value.size > 1;
    }
    return value.size > 0 && !patroni_json_is(value, "false 0 0.0 [] {}");
}

/* Returns true for the valid JSON values that are false in Python, but that patroni_json_truthy can
 * miss: null, and any spelling of zero, of an empty array and of an empty object. */
static bool is_also_false(struct slice value)
{
    const bool nested = value.data[0] == '[' || value.data[0] == '{';
    const char *skipped = nested ? " \t\r\n" : "-0.";
    size_t at = nested ? 1 : 0;

    while (at < value.size && strchr(skipped, value.data[at]) != NULL) {
        at++;
    }
    return at == value.size || strchr("eE]}", value.data[at]) != NULL ||
           slice_equal(value, SLICE_LITERAL("null"));
}

bool patroni_json_is_true(struct slice value)
{
    return patroni_json_truthy(value) && !is_also_false(value);
}

bool patroni_json_is_set(struct slice value)
{
    return value.size > 0 && !slice_equal(value, SLICE_LITERAL("null"));
}

enum tristate patroni_json_switch(struct slice value)
{
    if (!patroni_json_is_set(value) || patroni_json_is(value, PATRONI_JSON_NO)) {
        return TRISTATE_NO;
    }
    return patroni_json_is(value, PATRONI_JSON_YES) ? TRISTATE_YES : TRISTATE_UNCLEAR;
}

bool patroni_json_next(struct slice *rest, struct slice *element)
{
    if (!take_token(rest, '[') && !take(rest, ',')) {
        return false;
    }
    skip_space(rest);
    const struct slice from = *rest;

    if (!take_value(rest, 0)) {
        return false;
    }
    *element = slice_from(from.data, from.size - rest->size);
    return true;
}

struct slice patroni_json_escaped(struct slice value)
{
    return take(&value, '"') && slice_take_suffix(&value, SLICE_LITERAL("\"")) ? value
                                                                               : SLICE_EMPTY;
}

struct slice patroni_json_text(struct slice value)
{
    const struct slice text = patroni_json_escaped(value);

    return memchr(text.data, '\\', text.size) == NULL ? text : SLICE_EMPTY;
}

bool patroni_json_is(struct slice value, const char *words)
{
    const bool quoted = slice_starts_with(value, SLICE_LITERAL("\""));
    const struct slice text = quoted ? patroni_json_text(value) : value;

    while (*words != '\0') {
        const size_t size = strcspn(words, " ");

        if (slice_equal_nocase(text, slice_from(words, size))) {
            return true;
        }
        words += size + (words[size] == ' ');
    }
    return false;
}

uint32_t patroni_json_thousandths(struct slice number)
{
    uint32_t whole = 0, fraction = 0, unit = 0;
    bool after_point = false;

    for (size_t i = 0; i < number.size; i++) {
        const uint32_t digit = (uint32_t)(number.data[i] - '0');

        if (number.data[i] == '.') {
            after_point = true;
            unit = 100;
        } else if (digit > 9 || (!after_point && whole >= 100000)) {
            return 0;
        } else if (after_point) {
            fraction += digit * unit;
            unit /= 10;
        } else {
            whole = 10 * whole + digit;
        }
    }
    return 1000 * whole + fraction;
}
