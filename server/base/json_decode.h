#ifndef SERVER_BASE_JSON_DECODE_H
#define SERVER_BASE_JSON_DECODE_H

/* Decodes a JSON object into a struct, driven by a table of fields. It behaves like Go's
 * encoding/json with DisallowUnknownFields: names are case-insensitive, null leaves a field
 * unchanged, the last duplicate wins, and error messages are Go's. An alternative spelling that
 * Consul accepts needs its own table entry. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum json_field_type {
    JSON_FIELD_STRING, /* struct slice, borrowed from the document */
    JSON_FIELD_BOOL,   /* bool */
    JSON_FIELD_INT,    /* int64_t */
    JSON_FIELD_U32,    /* uint32_t */
    JSON_FIELD_FLAGS,  /* uint64_t, in a document from json_quote_flags */
    /* int64_t nanoseconds, from a number or a duration string; other JSON types give 0 */
    JSON_FIELD_DURATION,
    JSON_FIELD_DURATION_ONLY,     /* like JSON_FIELD_DURATION, but other JSON types are errors */
    JSON_FIELD_DURATION_OR_EMPTY, /* like JSON_FIELD_DURATION, but "" is like null */
    JSON_FIELD_STRINGS,           /* const json_t *: array of strings */
    JSON_FIELD_STRING_MAP,        /* const json_t *: object of strings */
    JSON_FIELD_STRINGS_MAP,       /* const json_t *: object of arrays of strings */
    JSON_FIELD_OBJECT,            /* const json_t * */
    JSON_FIELD_ARRAY,             /* const json_t * */
    JSON_FIELD_UNSET,             /* must be null or "", and is not stored */
    JSON_FIELD_ANY,               /* accepted and ignored */
};

struct json_field {
    /* The member's name as Go spells it, such as "EnableTagOverride". NULL matches every name. */
    const char *name;
    enum json_field_type type;
    size_t offset; /* offset of the field in the struct; unused for JSON_FIELD_ANY */
};

/* End a table with this entry to ignore unknown members. */
#define JSON_FIELD_OTHERS {NULL, JSON_FIELD_ANY, 0}

/* Decodes `value` into the struct `out`, which the caller has initialized with defaults. Stored
 * slices and pointers borrow from `value`. `type_name` is the Go type to name in error messages,
 * such as "structs.RegisterRequest". On failure, returns false with Go's message in `err`, and
 * `out` may be partly filled. */
bool json_decode(const json_t *value, const char *type_name, const struct json_field *fields,
                 size_t field_count, void *out, struct errmsg *err);

/* Like json_decode, but ignores underscores in names, because configuration files may spell
 * EnableTagOverride as enable_tag_override. */
bool json_decode_file(const json_t *value, const char *type_name, const struct json_field *fields,
                      size_t field_count, void *out, struct errmsg *err);

/* Returns whether `value` is null or "". */
bool json_is_unset(const json_t *value);
/* Returns whether a member of `object`, which may be NULL, has another value than Go's zero values:
 * null, false, 0, "", "0s", [] and {}. Many clients send those for the fields that are not set. */
bool json_sets_a_member(const json_t *object);
/* Returns whether two names are equal when case and underscores are ignored. */
bool json_name_equal(const char *a, const char *b);
/* Returns a static name for the JSON type of `value`, as used in Go's "cannot unmarshal X"
 * messages. */
const char *json_go_type(const json_t *value);

#endif
