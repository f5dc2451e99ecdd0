/* Operations that work on any catalog record through its table of fields. */

#include "kv/catalog/catalog_fields.h"

#include "kv/util/macros.h"

bool catalog_field_is_set(const struct catalog_field *field, const void *record)
{
    const void *value = catalog_field_value(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
        return *(const uint64_t *)value != 0;
    case CATALOG_NUMBER:
        return *(const uint32_t *)value != 0;
    case CATALOG_BOOL:
        return *(const bool *)value;
    case CATALOG_STRING:
    case CATALOG_LIST:
    case CATALOG_MAP:
    case CATALOG_ADDRESSES:
    case CATALOG_LOCALITY:
        break;
    }
    return catalog_field_bytes(field, record) > 0;
}

void catalog_field_clear(const struct catalog_field *field, void *record)
{
    void *target = catalog_field_target(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
        *(uint64_t *)target = 0;
        break;
    case CATALOG_NUMBER:
        *(uint32_t *)target = 0;
        break;
    case CATALOG_BOOL:
        *(bool *)target = false;
        break;
    case CATALOG_STRING:
        *(struct slice *)target = SLICE_EMPTY;
        break;
    case CATALOG_LIST:
    case CATALOG_MAP:
    case CATALOG_ADDRESSES:
        *(struct strings *)target = STRINGS_NULL;
        break;
    case CATALOG_LOCALITY:
        *(struct catalog_locality *)target = (struct catalog_locality){SLICE_EMPTY, SLICE_EMPTY};
        break;
    }
}

size_t catalog_field_bytes(const struct catalog_field *field, const void *record)
{
    const void *value = catalog_field_value(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
    case CATALOG_NUMBER:
    case CATALOG_BOOL:
        break;
    case CATALOG_STRING:
        return ((const struct slice *)value)->size;
    case CATALOG_LIST:
    case CATALOG_MAP:
    case CATALOG_ADDRESSES:
        return ((const struct strings *)value)->packed.size;
    case CATALOG_LOCALITY: {
        const struct catalog_locality *locality = value;

        return locality->region.size + locality->zone.size;
    }
    }
    return 0;
}

static bool name_matches(const char *candidate, struct slice name)
{
    return candidate != NULL && slice_equal_nocase(slice_from_text(candidate), name);
}

const struct catalog_field *catalog_field_find_optional(struct slice name)
{
    static const struct catalog_schema *const schemas[] = {
        &catalog_node_schema, &catalog_service_schema, &catalog_check_schema};

    for (size_t s = 0; s < ARRAY_COUNT(schemas); s++) {
        for (size_t i = schemas[s]->required_count; i < schemas[s]->count; i++) {
            const struct catalog_field *field = &schemas[s]->fields[i];

            if (name_matches(field->name, name) || name_matches(field->instance_name, name)) {
                return field;
            }
        }
    }
    return NULL;
}

static bool field_equal(const struct catalog_field *field, const void *a, const void *b)
{
    const void *left = catalog_field_value(field, a);
    const void *right = catalog_field_value(field, b);

    switch (field->type) {
    case CATALOG_INDEX:
        break;
    case CATALOG_NUMBER:
        return *(const uint32_t *)left == *(const uint32_t *)right;
    case CATALOG_BOOL:
        return *(const bool *)left == *(const bool *)right;
    case CATALOG_STRING:
        return slice_equal(*(const struct slice *)left, *(const struct slice *)right);
    case CATALOG_LIST:
    case CATALOG_MAP:
    case CATALOG_ADDRESSES:
        return slice_equal(((const struct strings *)left)->packed,
                           ((const struct strings *)right)->packed);
    case CATALOG_LOCALITY: {
        const struct catalog_locality *one = left;
        const struct catalog_locality *other = right;

        return slice_equal(one->region, other->region) && slice_equal(one->zone, other->zone);
    }
    }
    return true;
}

bool catalog_record_equal(const struct catalog_schema *schema, const void *a, const void *b)
{
    for (size_t i = 0; i < schema->count; i++) {
        if (!field_equal(&schema->fields[i], a, b)) {
            return false;
        }
    }
    return true;
}

size_t catalog_record_bytes(const struct catalog_schema *schema, const void *record)
{
    size_t bytes = 0;

    for (size_t i = 0; i < schema->count; i++) {
        bytes += catalog_field_bytes(&schema->fields[i], record);
    }
    return bytes;
}

size_t catalog_record_field_count(const struct catalog_schema *schema, const void *record)
{
    size_t count = schema->count;

    while (count > schema->required_count &&
           !catalog_field_is_set(&schema->fields[count - 1], record)) {
        count--;
    }
    return count;
}
