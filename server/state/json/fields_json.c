/* Decodes catalog records from JSON by means of their tables of fields. */

#include "server/state/json/fields_json.h"

#include <assert.h>
#include <string.h>

#include "server/state/json/catalog_json.h"

/* Maximum number of members of a request, in addition to the fields of its record. */
enum { FIELDS_JSON_MEMBERS_MAX = 24 };

/* Describes row number `row` of a table for json_decode. Returns false if the field has no name, or
 * if its type needs a decoder of its own. */
static bool field_describe(const struct catalog_field *field, size_t row, struct json_field *out)
{
    const size_t in_record = offsetof(struct fields_json, record) + field->offset;
    const size_t in_lists = offsetof(struct fields_json, lists) + row * sizeof(const json_t *);

    switch (field->type) {
    case CATALOG_NUMBER:
        *out = (struct json_field){field->name, JSON_FIELD_U32, in_record};
        break;
    case CATALOG_BOOL:
        *out = (struct json_field){field->name, JSON_FIELD_BOOL, in_record};
        break;
    case CATALOG_STRING:
        *out = (struct json_field){field->name, JSON_FIELD_STRING, in_record};
        break;
    case CATALOG_LIST:
        *out = (struct json_field){field->name, JSON_FIELD_STRINGS, in_lists};
        break;
    case CATALOG_MAP:
        *out = (struct json_field){field->name, JSON_FIELD_STRING_MAP, in_lists};
        break;
    case CATALOG_INDEX:
    case CATALOG_ADDRESSES:
    case CATALOG_LOCALITY:
        return false;
    }
    return field->name != NULL;
}

bool fields_json_decode(const struct fields_json_request *request, const json_t *json,
                        const char *type_name, struct fields_json *out, struct errmsg *err)
{
    const struct catalog_schema *schema = request->schema;
    struct json_field table[FIELDS_JSON_MEMBERS_MAX + CATALOG_FIELDS_MAX];
    size_t count = request->member_count;

    /* json_decode uses the first entry that matches, so the request's own members come first. */
    assert(count <= FIELDS_JSON_MEMBERS_MAX);
    memcpy(table, request->members, count * sizeof(table[0]));
    *out = (struct fields_json){.schema = schema};
    for (size_t i = 0; i < schema->count; i++) {
        catalog_field_clear(&schema->fields[i], &out->record);
        if (!field_describe(&schema->fields[i], i, &table[count])) {
            continue;
        }
        if (request->rename_from != NULL && strcmp(table[count].name, request->rename_from) == 0) {
            table[count].name = request->rename_to;
        }
        count++;
    }
    if (request->from_file) {
        return json_decode_file(json, type_name, table, count, out, err);
    }
    return json_decode(json, type_name, table, count, out, err);
}

const json_t *fields_json_list(const struct fields_json *fields, const char *name)
{
    for (size_t i = 0; i < fields->schema->count; i++) {
        if (fields->lists[i] != NULL && strcmp(fields->schema->fields[i].name, name) == 0) {
            return fields->lists[i];
        }
    }
    return NULL;
}

union catalog_record fields_json_pack(const struct fields_json *fields,
                                      struct fields_json_buffers *buffers)
{
    union catalog_record record = fields->record;

    for (size_t i = 0; i < fields->schema->count; i++) {
        const struct catalog_field *field = &fields->schema->fields[i];
        struct buffer *buffer = &buffers->lists[i];

        if (fields->lists[i] != NULL) {
            struct strings *target = catalog_field_target(field, &record);

            *target = field->type == CATALOG_MAP ? catalog_json_pack_map(buffer, fields->lists[i])
                                                 : catalog_json_pack_list(buffer, fields->lists[i]);
            buffers->failed |= buffer->failed;
        }
    }
    return record;
}

void fields_json_buffers_deinit(struct fields_json_buffers *buffers)
{
    for (size_t i = 0; i < CATALOG_FIELDS_MAX; i++) {
        buffer_deinit(&buffers->lists[i]);
    }
}
