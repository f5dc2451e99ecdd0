#ifndef SERVER_STATE_JSON_FIELDS_JSON_H
#define SERVER_STATE_JSON_FIELDS_JSON_H

/* Decodes a request that contains a node, service or check. The record's table of fields
 * (kv/catalog/catalog_fields.h) supplies its numbers, Booleans, strings, lists and maps, so a
 * caller lists only the other members. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/catalog/catalog_fields.h"
#include "server/base/json_decode.h"

/* The fields of a decoded record, which borrow from the JSON document. This must be the first
 * member of the request's struct. */
struct fields_json {
    /* Complete except for lists and maps, which fields_json_pack adds. */
    union catalog_record record;
    const struct catalog_schema *schema;
    const json_t *lists[CATALOG_FIELDS_MAX]; /* The lists and maps, by row of the table. */
};

/* Describes one kind of request. */
struct fields_json_request {
    const struct catalog_schema *schema;
    /* The request's other members. One that has the name of a field replaces that field. */
    const struct json_field *members;
    size_t member_count;
    /* If these are set, the field named `rename_from` is called `rename_to` in this request. */
    const char *rename_from;
    const char *rename_to;
    bool from_file; /* Names may contain underscores, as in json_decode_file. */
};

/* Decodes `json` into the struct that begins with `out`. Initializes `out` itself, whereas the
 * caller initializes the rest of that struct. Reports errors like json_decode. */
bool fields_json_decode(const struct fields_json_request *request, const json_t *json,
                        const char *type_name, struct fields_json *out, struct errmsg *err);

/* Returns the list or map that was given for the field `name`, or NULL if there was none. */
const json_t *fields_json_list(const struct fields_json *fields, const char *name);

/* The memory of a record's lists and maps. Initialize it to zero. */
struct fields_json_buffers {
    struct buffer lists[CATALOG_FIELDS_MAX];
    bool failed; /* Memory ran out, so a list is incomplete. */
};
/* Returns the complete record. It borrows from the JSON document and from `buffers`. */
union catalog_record fields_json_pack(const struct fields_json *fields,
                                      struct fields_json_buffers *buffers);
/* Frees the buffers, which invalidates the record. */
void fields_json_buffers_deinit(struct fields_json_buffers *buffers);

#endif
