#ifndef KV_CATALOG_CATALOG_FIELDS_H
#define KV_CATALOG_CATALOG_FIELDS_H

/* Describes the fields of nodes, services and checks. The tables are in catalog_record.c. They
 * drive the binary encoding, comparisons, size limits, request decoders, filters and protobuf.
 * docs/internals/contributing.md shows how to add a field.
 *
 * A record is encoded as its fields in table order. The *required* fields come first, and are
 * always present. The *optional* fields follow, up to the last one that is set. A field is set if
 * it is not zero, false or empty. A record that does not use a new field therefore keeps the bytes
 * that earlier versions can read.
 *
 * In the functions below, `record` points to the struct that `schema` describes. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"

/* Maximum number of fields of a record. */
enum { CATALOG_FIELDS_MAX = 32 };

enum catalog_type {
    CATALOG_INDEX,     /* uint64_t: a Raft index, which is not part of the record's content */
    CATALOG_NUMBER,    /* uint32_t */
    CATALOG_BOOL,      /* bool */
    CATALOG_STRING,    /* struct slice */
    CATALOG_LIST,      /* struct strings */
    CATALOG_MAP,       /* struct strings: alternating keys and values */
    CATALOG_ADDRESSES, /* struct strings: triples of name, address and decimal port */
    CATALOG_LOCALITY,  /* struct catalog_locality */
};

struct catalog_field {
    enum catalog_type type;
    size_t offset;
    /* The name in requests, responses and filters. It is NULL if Consul's API has no member of the
     * same form. Such a field needs its own code in those places. */
    const char *name;
    /* The name in /v1/catalog/service, which merges a node and a service, or NULL. */
    const char *instance_name;
    /* The number in Consul's pbservice package, or 0 if the field is not streamed on its own. */
    uint32_t protobuf;
};

struct catalog_schema {
    const struct catalog_field *fields;
    size_t count;
    size_t required_count; /* Part of the stored format, so it never changes. */
};

extern const struct catalog_schema catalog_node_schema;
extern const struct catalog_schema catalog_service_schema;
extern const struct catalog_schema catalog_check_schema;

/* Holds a record of any of the three schemas. */
union catalog_record {
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
};

/* Returns the address of the field in `record`. */
static inline const void *catalog_field_value(const struct catalog_field *field, const void *record)
{
    return (const char *)record + field->offset;
}

/* Like catalog_field_value, for a record that may be changed. */
static inline void *catalog_field_target(const struct catalog_field *field, void *record)
{
    return (char *)record + field->offset;
}

/* Returns true if the field is not zero, false or empty. */
bool catalog_field_is_set(const struct catalog_field *field, const void *record);
/* Sets the field to zero, false or empty. */
void catalog_field_clear(const struct catalog_field *field, void *record);
/* Returns the number of bytes in the field's strings, which is 0 for a number or a Boolean. */
size_t catalog_field_bytes(const struct catalog_field *field, const void *record);
/* Returns the optional field of any of the three schemas that has this name or instance name,
 * ignoring ASCII case. Returns NULL if there is none. */
const struct catalog_field *catalog_field_find_optional(struct slice name);

/* Encodes a record, as catalog_node_encode does for a node, but more slowly. */
void catalog_record_encode(struct buffer *out, const struct catalog_schema *schema,
                           const void *record);
/* Decodes a record, as catalog_node_decode does for a node, but more slowly. */
bool catalog_record_decode(struct slice bytes, const struct catalog_schema *schema, void *record);
/* Returns the number of fields that are encoded: all required fields, and the optional ones up to
 * the last that is set. */
size_t catalog_record_field_count(const struct catalog_schema *schema, const void *record);
/* Returns true if the records are equal apart from their indexes. A null list equals an empty one.
 * Maps are equal only if their entries are in the same order, as in decoded records. */
bool catalog_record_equal(const struct catalog_schema *schema, const void *a, const void *b);
/* Returns the sum of catalog_field_bytes over all fields. */
size_t catalog_record_bytes(const struct catalog_schema *schema, const void *record);

#endif
