#ifndef SERVER_BASE_HCL_H
#define SERVER_BASE_HCL_H

/* A parser for HCL version 1, which Consul accepts as an alternative to JSON in configuration
 * files. */

#include <jansson.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum { HCL_DEPTH_MAX = 32 }; /* maximum nesting depth of blocks, lists and objects */

/* Parses HCL into the equivalent JSON object, as Consul interprets it. A block becomes an object.
 * Repeated blocks become a list. Some blocks, such as `services`, `checks` and `watches`, become a
 * list even if they appear only once. The caller releases the result with json_decref. On a syntax
 * error, returns NULL with a message in `err` that starts with "line:column: ". */
json_t *hcl_parse(struct slice text, struct errmsg *err);

/* An assignment or a block, with its place in the text. */
struct hcl_item {
    struct slice text;
    const char *key;
    json_t *value;
    const char *label; /* NULL unless the item has the form `key "label" { body }` */
    struct slice body;
};
/* Parses the first item of `*rest`, and advances `*rest` past it. This lets a caller change a file
 * and keep its comments. The caller releases the result with json_decref. `*item` borrows from the
 * result and from the text. Returns NULL at the end, where `*rest` becomes empty, or on an error.
 */
json_t *hcl_next_item(struct slice *rest, struct hcl_item *item);

/* The treatment of a name that is assigned twice in one object. */
enum hcl_repeats {
    HCL_REPEATS_REPLACE, /* The later value replaces the earlier one. */
    /* Objects and lists are collected into a list, like repeated blocks. That list can contain
     * lists. Any other value replaces the earlier one. */
    HCL_REPEATS_COLLECT,
    HCL_REPEATS_AGREE, /* Like HCL_REPEATS_COLLECT, but it is an error to replace a value. */
    /* Objects are merged, and lists are concatenated. Any other value replaces the earlier one. */
    HCL_REPEATS_MERGE,
};

enum hcl_syntax {
    HCL_SYNTAX_HCL,
    /* Any JSON value. As in Consul's HCL parser, a comma may precede a closing bracket. */
    HCL_SYNTAX_LOOSE_JSON,
    HCL_SYNTAX_JSON, /* any JSON value */
};

struct hcl_options {
    enum hcl_syntax syntax;
    enum hcl_repeats repeats;
    /* If not NULL, the blocks that always become a list, in place of Consul's. It ends with NULL.
     */
    const char *const *lists;
    /* If not NULL, an object that receives the position of each member name, for hcl_position. */
    json_t *positions;
    /* If not NULL, an array that receives an object for each value that a later one has replaced,
     * in the order of the text. Its members are:
     *   "object", "name"    the object and its member
     *   "path"              the name and those of the enclosing objects, as in "acl.tokens.agent"
     *   "earlier", "later"  the two values, which may be equal
     *   "offset"            where the later name is in the text, for text_position */
    json_t *replaced;
};
/* Like hcl_parse, with options. The caller passes the text through text_read first. No message
 * quotes the text, because it may contain secrets. */
json_t *hcl_parse_with(struct slice text, struct hcl_options options, struct errmsg *err);
/* Like text_parse_json, but adds a hint to `err` if the text has comments or extra commas. */
json_t *hcl_parse_json(struct slice bytes, size_t flags, struct errmsg *err);
/* Parses HCL, or strict JSON if hcl_is_json says so. Ownership is as in hcl_parse. Returns NULL
 * with a message in `err` if the text is malformed or violates `repeats`. */
json_t *hcl_parse_either(struct slice text, enum hcl_repeats repeats, struct errmsg *err);
/* Appends ":line:column" for the member `name` of `object`. Appends nothing if its position is not
 * in `positions`. */
void hcl_position(struct buffer *out, struct slice text, const json_t *positions,
                  const json_t *object, const char *name);
/* Returns whether the first non-blank character is a brace. HCL treats such text as JSON. */
bool hcl_is_json(struct slice text);

#endif
