/* Writes JSON exactly as Go does, and provides helpers for reading JSON. */

#include "server/base/json.h"

#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "server/base/rune.h"

static const char HEX[] = "0123456789abcdef";

static void json_put_escape(struct buffer *out, unsigned char c)
{
    static const char *const named[0x80] = {
        ['"'] = "\\\"", ['\\'] = "\\\\", ['\n'] = "\\n", ['\r'] = "\\r", ['\t'] = "\\t"};
    const char numbered[] = {'\\', 'u', '0', '0', HEX[c >> 4], HEX[c & 15], '\0'};

    assert(c < ARRAY_COUNT(named));
    buffer_append_text(out, named[c] != NULL ? named[c] : numbered);
}

/* Returns true if Go's encoder copies the byte unchanged. One bit test replaces seven comparisons.
 */
static bool json_is_plain(unsigned char c)
{
    static const uint64_t plain[4] = {
        UINT64_MAX << 0x20 & ~(1ULL << '"' | 1ULL << '&' | 1ULL << '<' | 1ULL << '>'),
        ~(1ULL << ('\\' - 64)),
    };

    return (plain[c / 64] >> c % 64 & 1) != 0;
}

/* Like json_is_plain, for eight bytes at once. An ASCII byte gets its top bit from a subtraction
 * only if it, or a byte before it, is smaller than what is subtracted. */
static bool json_word_is_plain(uint64_t word)
{
    const uint64_t each = UINT64_MAX / 0xff;
    const uint64_t control = word - each * ' ';
    const uint64_t quote_or_ampersand = ((word | each * ('"' ^ '&')) ^ each * '&') - each;
    const uint64_t angle = ((word | each * ('<' ^ '>')) ^ each * '>') - each;
    const uint64_t backslash = (word ^ each * '\\') - each;

    return ((word | control | quote_or_ampersand | angle | backslash) & each * 0x80) == 0;
}

/* Copies the plain bytes at the start of `text`, and returns their number. `to` must have room for
 * all of `text`. */
static size_t json_copy_plain(char *to, struct slice text)
{
    uint64_t word;
    size_t at = 0;

    while (at < text.size && text.size >= sizeof(word)) {
        const size_t start = min_u64(at, text.size - sizeof(word)); /* The last word may overlap. */

        memcpy(&word, text.data + start, sizeof(word));
        if (!json_word_is_plain(word)) {
            break;
        }
        memcpy(to + start, &word, sizeof(word));
        at = start + sizeof(word);
    }
    for (; at < text.size && json_is_plain((unsigned char)text.data[at]); at++) {
        to[at] = text.data[at];
    }
    return at;
}

/* Appends the first character of `text`, which is not plain. Returns its size in `text`. */
static size_t json_put_special(struct buffer *out, struct slice text)
{
    const unsigned char *bytes = (const unsigned char *)text.data;

    if (bytes[0] < 0x80) {
        json_put_escape(out, bytes[0]);
        return 1;
    }
    const size_t size = rune_size(text, 0);

    if (size == 0) {
        buffer_append_text(out, "\\ufffd");
        return 1;
    }
    if (size == 3 && bytes[0] == 0xe2 && bytes[1] == 0x80 && (bytes[2] & 0xfe) == 0xa8) {
        buffer_append_text(out, bytes[2] == 0xa8 ? "\\u2028" : "\\u2029");
    } else {
        buffer_append(out, text.data, size);
    }
    return size;
}

void json_put_string(struct buffer *out, struct slice text)
{
    char *to = buffer_reserve(out, text.size + sizeof("\"\"") - 1);

    if (to != NULL) {
        *to++ = '"';
    }
    while (to != NULL) {
        size_t done = json_copy_plain(to, text);

        out->size = (size_t)(to + done - out->data);
        if (done == text.size) {
            out->data[out->size++] = '"';
            return;
        }
        done += json_put_special(out, slice_from(text.data + done, text.size - done));
        text = slice_from(text.data + done, text.size - done);
        to = buffer_reserve(out, text.size + 1);
    }
}

void json_put_u64(struct buffer *out, uint64_t value)
{
    char text[20];
    size_t at = sizeof(text);

    do {
        text[--at] = (char)('0' + value % 10);
        value /= 10;
    } while (value != 0);
    buffer_append(out, text + at, sizeof(text) - at);
}

void json_put_i64(struct buffer *out, int64_t value)
{
    if (value < 0) {
        buffer_append_char(out, '-');
        json_put_u64(out, 0 - (uint64_t)value);
    } else {
        json_put_u64(out, (uint64_t)value);
    }
}

/* This matches Go's strconv.FormatFloat(value, format, -1, 64), with the format 'f' or 'e' chosen
 * as in encoding/json. */
void json_put_double(struct buffer *out, double value)
{
    char text[32];
    int precision = 0;

    assert(isfinite(value));
    do { /* Find the shortest precision that round-trips. 17 digits are always enough. */
        (void)snprintf(text, sizeof(text), "%.*e", precision, value);
    } while (strtod(text, NULL) != value && ++precision < 17);
    const char *e = strchr(text, 'e');

    assert(e != NULL); /* %e always writes an exponent. */
    const int exponent = (int)strtol(e + 1, NULL, 10);

    if (exponent < -6 || exponent >= 21) {
        buffer_printf(out, "%.*se%+d", (int)(e - text), text, exponent); /* e.g. 1e-7 or 1e+21 */
    } else if (precision >= exponent) {
        buffer_printf(out, "%.*f", precision - exponent, value);
    } else {
        /* Not %.0f: after the shortest digits, Go writes zeros instead of the exact value. */
        for (const char *at = text; at < e; at++) {
            if (*at != '.') {
                buffer_append_char(out, *at);
            }
        }
        buffer_printf(out, "%0*d", exponent - precision, 0);
    }
}

void json_put_bool(struct buffer *out, bool value)
{
    buffer_append_text(out, value ? "true" : "false");
}

void json_put_strings(struct buffer *out, struct strings list)
{
    struct reader it = strings_begin(list);
    struct slice text;

    if (list.null) {
        buffer_append_text(out, "null");
        return;
    }
    buffer_append_char(out, '[');
    while (strings_next(&it, &text)) {
        json_next(out);
        json_put_string(out, text);
    }
    buffer_append_char(out, ']');
}

void json_put_map(struct buffer *out, struct strings pairs)
{
    struct reader it = strings_begin(pairs);
    struct slice name;
    struct slice value;

    if (pairs.null) {
        buffer_append_text(out, "null");
        return;
    }
    buffer_append_char(out, '{');
    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        json_member_named(out, name);
        json_put_string(out, value);
    }
    buffer_append_char(out, '}');
}

/* Returns whether `out` ends with a value, in which case the next value needs a comma. */
static bool json_ends_in_value(const struct buffer *out)
{
    const char last = out->size == 0 ? '[' : out->data[out->size - 1];

    return last != '[' && last != '{' && last != ',' && last != ':';
}

void json_next(struct buffer *out)
{
    if (json_ends_in_value(out)) {
        buffer_append_char(out, ',');
    }
}

void json_open(struct buffer *out, char bracket)
{
    json_next(out);
    buffer_append_char(out, bracket);
}

void json_member_format(struct buffer *out, const char *name, const char *format, ...)
{
    char text[1024];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    json_member_text(out, name, text);
}

void json_member_named(struct buffer *out, struct slice name)
{
    json_next(out);
    json_put_string(out, name);
    buffer_append_char(out, ':');
}

void json_member_plain(struct buffer *out, struct slice name)
{
    char *to = buffer_reserve(out, name.size + sizeof(",\"\":") - 1);

    if (to == NULL) {
        return;
    }
    if (json_ends_in_value(out)) {
        *to++ = ',';
    }
    *to++ = '"';
    memcpy(to, name.data, name.size);
    to += name.size;
    *to++ = '"';
    *to++ = ':';
    out->size = (size_t)(to - out->data);
}

static void json_indent_line(struct buffer *out, size_t depth, size_t blanks)
{
    buffer_append_char(out, '\n');
    for (size_t i = 0; i < depth; i++) {
        buffer_append(out, "    ", blanks);
    }
}

size_t json_string_end(struct slice json, size_t at)
{
    const char *const end = json.data + json.size;
    const char *quote = json.data + at;

    while ((quote = memchr(quote + 1, '"', (size_t)(end - quote - 1))) != NULL) {
        const char *escapes = quote;

        /* The opening quote ends this loop at the latest. */
        while (escapes[-1] == '\\') {
            escapes--;
        }
        if ((quote - escapes) % 2 == 0) {
            return (size_t)(quote + 1 - json.data);
        }
    }
    return json.size;
}

void json_indent(struct buffer *out, struct slice json)
{
    json_indent_by(out, json, 4);
}

void json_indent_by(struct buffer *out, struct slice json, size_t blanks)
{
    size_t depth = 0;
    size_t at = 0;

    while (at < json.size) {
        const char c = json.data[at];

        if (c == '"') {
            const size_t end = json_string_end(json, at);

            buffer_append(out, json.data + at, end - at);
            at = end;
            continue;
        }
        if ((c == '[' || c == '{') && at + 1 < json.size &&
            (json.data[at + 1] == ']' || json.data[at + 1] == '}')) {
            buffer_append(out, json.data + at, 2);
            at += 2;
            continue;
        }
        if (c == ']' || c == '}') {
            depth = depth > 0 ? depth - 1 : 0;
            json_indent_line(out, depth, blanks);
        }
        buffer_append_char(out, c);
        if (c == '[' || c == '{') {
            depth++;
            json_indent_line(out, depth, blanks);
        } else if (c == ',') {
            json_indent_line(out, depth, blanks);
        } else if (c == ':') {
            buffer_append_char(out, ' ');
        }
        at++;
    }
    buffer_append_char(out, '\n');
}

/* Parses the \uXXXX escape at `at` into `*unit`. Returns false if there is no such escape. */
static bool json_escape_unit(struct slice json, size_t at, unsigned *unit)
{
    *unit = 0;
    if (json.size < at + 6 || json.data[at] != '\\' || json.data[at + 1] != 'u') {
        return false;
    }
    for (size_t i = at + 2; i < at + 6; i++) {
        const char *digit = memchr(HEX, slice_lower(json.data[i]), sizeof(HEX) - 1);

        if (digit == NULL) {
            return false;
        }
        *unit = *unit << 4 | (unsigned)(digit - HEX);
    }
    return true;
}

/* Returns the length of the escape at `at`. Sets `*bad` if the escape is an unpaired surrogate. */
static size_t json_escape_size(struct slice json, size_t at, bool *bad)
{
    unsigned unit, second;

    if (!json_escape_unit(json, at, &unit)) {
        return json.size - at < 2 ? 1 : 2; /* Leave other escapes for the parser to validate. */
    }
    if (unit < 0xd800 || unit > 0xdfff) {
        return 6;
    }
    if (unit < 0xdc00 && json_escape_unit(json, at + 6, &second) && second >= 0xdc00 &&
        second <= 0xdfff) {
        return 12;
    }
    *bad = true;
    return 6;
}

bool json_repair(struct buffer *out, struct slice json)
{
    bool in_string = false;
    size_t copied = 0, step;

    for (size_t at = 0; at < json.size; at += step) {
        const char c = json.data[at];
        bool bad = false;

        step = 1;
        if (c == '"') {
            in_string = !in_string;
        } else if (in_string && c == '\\') {
            step = json_escape_size(json, at, &bad);
        } else if (in_string) {
            step = rune_size(json, at);
            bad = step == 0;
            step = bad ? 1 : step;
        }
        if (bad) {
            buffer_append(out, json.data + copied, at - copied);
            buffer_append_text(out, "\xef\xbf\xbd");
            copied = at + step;
        }
    }
    if (copied > 0) { /* `copied` is nonzero only if something was replaced. */
        buffer_append(out, json.data + copied, json.size - copied);
    }
    return copied > 0;
}

json_t *json_find(const json_t *object, const char *name)
{
    const struct slice wanted = slice_from_text(name);
    json_t *found = NULL;
    const char *key;
    json_t *value;

    json_object_foreach(json_unconst(object), key, value)
    {
        if (slice_equal_nocase(slice_from_text(key), wanted)) {
            found = value;
        }
    }
    return found;
}

size_t json_tree_bytes(struct slice json)
{
    /* What jansson 2.14 allocates for an empty object, for an empty array, and at most for another
     * value or a member name. */
    enum { OBJECT_BYTES = 224, ARRAY_BYTES = 128, ITEM_BYTES = 96 };
    size_t bytes = 0;

    for (size_t at = 0; at < json.size; at++) {
        const char c = json.data[at];

        if (c == '"') {
            at = json_string_end(json, at) - 1;
        } else if (c == '{') {
            bytes += OBJECT_BYTES;
        } else if (c == '[') {
            bytes += ARRAY_BYTES;
        } else if (c == ',' || c == ':') {
            bytes += ITEM_BYTES;
        }
    }
    return bytes;
}

struct slice json_cut_member(struct slice json, struct slice prefix)
{
    size_t depth = 0, start = 0;

    for (size_t at = 0; at < json.size && json.data[0] == '{'; at++) {
        const char c = json.data[at];

        if (start > 0 && depth == 1 && (c == ',' || c == '}')) {
            return slice_from(json.data + start, at - start);
        }
        if (c == '"') {
            if (depth == 1 &&
                slice_starts_with(slice_from(json.data + at, json.size - at), prefix)) {
                start = at + prefix.size;
            }
            at = json_string_end(json, at) - 1;
        } else if (c == '{' || c == '[') {
            depth++;
        } else if ((c == '}' || c == ']') && --depth == 0) {
            break;
        }
    }
    return SLICE_EMPTY;
}

/* Returns true if `literal` is a long string in quotes that has only plain bytes. */
static bool json_is_long_and_plain(struct slice literal)
{
    enum { LONG_BYTES = 64 };
    bool plain = literal.size > LONG_BYTES && literal.data[literal.size - 1] == '"';
    uint64_t word;

    for (size_t at = 1; plain && at < literal.size - 1; at += sizeof(word)) {
        memcpy(&word, literal.data + min_u64(at, literal.size - 1 - sizeof(word)), sizeof(word));
        plain = json_word_is_plain(word);
    }
    return plain;
}

bool json_literals_next(struct json_literals *it, struct slice *literal)
{
    for (size_t at = it->end; at < it->json.size; at++) {
        const char c = it->json.data[at];

        if (c == '{' || c == '[') {
            it->level++;
        } else if (c == '}' || c == ']') {
            it->level--;
        } else if (c == '"') {
            it->at = at;
            it->end = json_string_end(it->json, at);
            *literal = slice_from(it->json.data + at, it->end - at);
            return true;
        }
    }
    return false;
}

/* A reference is a NUL and the offset of the string. No other value may therefore contain a NUL. */
bool json_abbreviate(struct buffer *out, struct slice json, struct slice prefix, size_t depth)
{
    struct json_literals it = {.json = json};
    struct slice literal;
    size_t copied = 0;

    while (json_literals_next(&it, &literal)) {
        struct slice before = slice_from(json.data, it.at);

        (void)slice_take_suffix(&before, SLICE_LITERAL(" ")); /* Python writes one. */
        if (it.level == depth && slice_take_suffix(&before, prefix) &&
            json_is_long_and_plain(literal)) {
            buffer_append(out, json.data + copied, it.at - copied);
            buffer_printf(out, "\"\\u0000%zu\"", it.at);
            copied = it.end;
        } else if (memmem(literal.data, literal.size, "\\u0000", 6) != NULL) {
            return false;
        }
    }
    if (copied > 0) {
        buffer_append(out, json.data + copied, json.size - copied);
    }
    return copied > 0 && !out->failed;
}

struct slice json_expand(struct slice json, struct slice value)
{
    uint64_t at;

    if (!slice_take_prefix(&value, slice_from("", 1))) {
        return value;
    }
    const bool parsed = decimal_parse(value, json.size - 1, &at);

    assert(parsed); /* Only json_abbreviate writes a NUL. */
    return slice_from(json.data + at + 1, json_string_end(json, at) - at - 2);
}

struct slice json_take_object(struct slice *list)
{
    const char *start = memchr(list->data, '{', list->size);
    size_t depth = 1, at = 1;

    if (start == NULL) {
        return SLICE_EMPTY;
    }
    const struct slice rest = slice_from(start, list->size - (size_t)(start - list->data));

    for (; at < rest.size && depth > 0; at++) {
        if (start[at] == '"') {
            at = json_string_end(rest, at) - 1;
        } else if (start[at] == '{') {
            depth++;
        } else if (start[at] == '}') {
            depth--;
        }
    }
    *list = slice_from(start + at, rest.size - at);
    return slice_from(start, at);
}
