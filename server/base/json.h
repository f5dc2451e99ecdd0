#ifndef SERVER_BASE_JSON_H
#define SERVER_BASE_JSON_H

/* JSON output and input. Output is appended directly to a buffer and matches Go's encoding/json
 * byte for byte. The output functions report a failed allocation only through `out->failed`. Input
 * is parsed by jansson, and the helpers here add Go's leniency, such as case-insensitive member
 * names. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

/* --- Writing values --- */

/* Appends `text` as a quoted string. As in Go, <, >, &, U+2028 and U+2029 are escaped, and invalid
 * UTF-8 becomes U+FFFD. */
void json_put_string(struct buffer *out, struct slice text);
/* Appends `bytes` as a quoted base64 string, or null if `bytes` is empty. */
void json_put_base64(struct buffer *out, struct slice bytes);
/* Appends an unsigned decimal integer. */
void json_put_u64(struct buffer *out, uint64_t value);
/* Appends a signed decimal integer. */
void json_put_i64(struct buffer *out, int64_t value);
/* Appends the shortest decimal that parses back to `value`, as Go does. `value` must be finite. */
void json_put_double(struct buffer *out, double value);
/* Appends true or false. */
void json_put_bool(struct buffer *out, bool value);
/* Appends an array of strings, or null if `list.null` is set. */
void json_put_strings(struct buffer *out, struct strings list);
/* Appends an object built from alternating names and values, or null if `pairs.null` is set. */
void json_put_map(struct buffer *out, struct strings pairs);

/* --- Writing array items and object members. Each function first appends a comma, unless `out` is
 * empty or ends with '[', '{', ',' or ':'. --- */

/* Appends only the separating comma, if one is needed. */
void json_next(struct buffer *out);
/* Starts an array or an object with `bracket`, either as an item or as a member's value. */
void json_open(struct buffer *out, char bracket);
/* Appends `"name":` with the name escaped. Use it for names that come from data. */
void json_member_named(struct buffer *out, struct slice name);
/* Appends `"name":` without escaping. Use it only for names that are fixed in the program. */
void json_member_plain(struct buffer *out, struct slice name);

/* Like json_member_plain, but takes a C string. This function and the ones below are inline so that
 * the length of a literal is computed at compile time. */
static inline void json_member(struct buffer *out, const char *name)
{
    json_member_plain(out, slice_from_text(name));
}

/* Appends `"name":` and the opening `bracket` (or quote) of a value that the caller completes. */
static inline void json_member_open(struct buffer *out, const char *name, char bracket)
{
    json_member(out, name);
    buffer_append_char(out, bracket);
}

/* Defines json_member_string, json_member_u64, json_member_i64, json_member_double,
 * json_member_bool, json_member_strings and json_member_map. Each appends `"name":` and then writes
 * the value with the matching json_put function. */
#define JSON_MEMBER(kind, type)                                                                    \
    static inline void json_member_##kind(struct buffer *out, const char *name, type value)        \
    {                                                                                              \
        json_member(out, name);                                                                    \
        json_put_##kind(out, value);                                                               \
    }
JSON_MEMBER(string, struct slice)
JSON_MEMBER(u64, uint64_t)
JSON_MEMBER(i64, int64_t)
JSON_MEMBER(double, double)
JSON_MEMBER(bool, bool)
JSON_MEMBER(strings, struct strings)
JSON_MEMBER(map, struct strings)
#undef JSON_MEMBER
/* Appends a member whose value is a formatted string, which is truncated to 1,023 bytes. */
void json_member_format(struct buffer *out, const char *name, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Appends a member whose value is the C string `value`, quoted and escaped. */
static inline void json_member_text(struct buffer *out, const char *name, const char *value)
{
    json_member_string(out, name, slice_from_text(value));
}

/* Appends a member whose value is a number in quotes, as used in Serf's tags and Consul's
 * statistics. */
static inline void json_member_quoted(struct buffer *out, const char *name, uint64_t value)
{
    json_member_open(out, name, '"');
    json_put_u64(out, value);
    buffer_append_char(out, '"');
}

/* Appends a member whose value is `json`, which must be valid JSON and is copied verbatim. */
static inline void json_member_json(struct buffer *out, const char *name, const char *json)
{
    json_member(out, name);
    buffer_append_text(out, json);
}

/* --- Reading --- */

/* Returns the content of a JSON string, borrowed from `value`. Returns an empty slice for NULL and
 * for other types. */
static inline struct slice json_slice(const json_t *value)
{
    return json_is_string(value) ? slice_from(json_string_value(value), json_string_length(value))
                                 : SLICE_EMPTY;
}

/* Returns the string member with exactly this `name`, borrowed from `object`. The result is empty
 * if `object` is NULL or has no such string. */
static inline struct slice json_get_slice(const json_t *object, const char *name)
{
    return json_slice(json_object_get(object, name));
}

/* Like json_get_slice, but returns a C string, which is never NULL. */
static inline const char *json_get_text(const json_t *object, const char *name)
{
    return json_get_slice(object, name).data;
}
/* Returns the integer in the member `name`, or 0 if there is none. */
static inline uint64_t json_get_u64(const json_t *object, const char *name)
{
    return (uint64_t)json_integer_value(json_object_get(object, name));
}

/* Removes const for jansson's functions that iterate over an object, which do not change it. */
static inline json_t *json_unconst(const json_t *value)
{
    const union {
        const json_t *in;
        json_t *out;
    } pun = {.in = value};

    return pun.out;
}

/* Returns the member `name`, borrowed from `object`, or NULL if it is missing or `object` is not an
 * object. As in Go, names are case-insensitive and the last match wins. */
json_t *json_find(const json_t *object, const char *name);

/* Decodes `text` like Go's base64.StdEncoding and appends the bytes to `out`. Padding is required
 * and line breaks are skipped. On invalid input, returns false and writes Go's error message to
 * `err`. */
bool json_base64_decode(struct buffer *out, struct slice text, struct errmsg *err);
/* Appends `json` to `out`, indented like Go's json.MarshalIndent with `blanks` spaces per level (at
 * most 4), followed by a newline. The input is not validated and must be compact JSON that this
 * program wrote. */
void json_indent_by(struct buffer *out, struct slice json, size_t blanks);
/* Calls json_indent_by with 4 spaces, which matches Consul's ?pretty output. */
void json_indent(struct buffer *out, struct slice json);
/* Repairs input that Go's decoder accepts but jansson rejects. Within strings, each invalid UTF-8
 * byte and each unpaired surrogate escape becomes U+FFFD. If anything needed repair, appends the
 * repaired document to `out` and returns true. Otherwise appends nothing and returns false. */
bool json_repair(struct buffer *out, struct slice json);
/* Estimates the memory that the untrusted `json` needs once it is parsed, apart from the text of
 * its strings. The result can be over a hundred times the size of `json`. Allocates nothing. */
size_t json_tree_bytes(struct slice json);
/* Returns the text of a member's value in the untrusted object `json`, with the blanks around it,
 * or an empty slice. `prefix` is the quoted name and the colon. The value is not parsed, and only
 * its brackets are checked, so this is fast enough for a large response that is passed on. The
 * result borrows from `json`. */
struct slice json_cut_member(struct slice json, struct slice prefix);
/* Spares jansson the long strings of a document, which it reads slowly. Appends a copy of `json` to
 * `out`, in which such a string is replaced by a short reference if it follows `prefix` inside
 * `depth` brackets. `prefix` is a quoted name and a colon. Returns false if the copy must not be
 * used. Otherwise each value of such a member must go through json_expand. */
bool json_abbreviate(struct buffer *out, struct slice json, struct slice prefix, size_t depth);
/* Returns the string of `json` to which `value` refers, or `value` if it is no reference. */
struct slice json_expand(struct slice json, struct slice value);
/* Removes the next object from `*list`, which is the rest of a list of objects, and returns it
 * unparsed. An object without an end extends to the end of `*list`. The result is empty if no
 * object is left. */
struct slice json_take_object(struct slice *list);
/* Returns the index just past the string literal whose opening quote is at `at`, or json.size if
 * the literal has no end. */
size_t json_string_end(struct slice json, size_t at);

/* Visits the string literals in JSON text. Set `json`, and zero the rest. */
struct json_literals {
    struct slice json;
    size_t at, end; /* The current literal's offsets, including its quotes. */
    size_t level;   /* The number of objects and arrays around it. */
};

/* Advances to the next literal, and borrows it. Returns false if there is none. */
bool json_literals_next(struct json_literals *it, struct slice *literal);

#endif
