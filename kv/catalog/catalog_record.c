/* The fields of catalog records, and their binary encoding in the store and in Raft commands.
 *
 * To add a field to a service:
 * 1. Add a member to struct catalog_service in catalog.h.
 * 2. Add a row at the end of service_fields. It gives the type and the member, the name in the
 *    API, the name in /v1/catalog/service, and the number in Consul's protobuf message, or 0.
 *    Never reorder or remove rows, because their order is the stored format.
 * 3. Add the key to config_service_keys, so that configuration files may contain it.
 * 4. Put any rule for its value in review_service. test_catalog_fields tests the encoding.
 * 5. Describe it in docs/reference/agent.md, and run `tests/lint/check_docs.py --write`.
 *
 * The same row adds a field to a node or a check in the catalog API. An agent builds these two
 * records itself, in agent_sync_node and agent_check_record. The import of Consul snapshots also
 * lists the fields of a node, in take_registration. */

#include <stdlib.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/macros.h"

/* --- fields --- */

/* These macros give a row's type and offset. They do not compile if the member has another type. */
#define FIELD(record, type, member)                                                                \
    CATALOG_##type, _Generic(((record *)NULL)->member, C_TYPE_##type: offsetof(record, member))
#define NODE(type, member) FIELD(struct catalog_node, type, member)
#define SERVICE(type, member) FIELD(struct catalog_service, type, member)
#define CHECK(type, member) FIELD(struct catalog_check, type, member)
#define C_TYPE_INDEX uint64_t
#define C_TYPE_NUMBER uint32_t
#define C_TYPE_BOOL bool
#define C_TYPE_STRING struct slice
#define C_TYPE_LIST struct strings
#define C_TYPE_MAP struct strings
#define C_TYPE_ADDRESSES struct strings
#define C_TYPE_LOCALITY struct catalog_locality

/* The columns are: type and member, name, instance name, protobuf number. The order of the rows is
 * the stored format. */
static const struct catalog_field node_fields[] = {
    {NODE(INDEX, create_index), NULL, NULL, 0},
    {NODE(INDEX, modify_index), NULL, NULL, 0},
    {NODE(STRING, id), "ID", "ID", 1},
    {NODE(STRING, name), "Node", NULL, 2},
    {NODE(STRING, address), "Address", "Address", 3},
    {NODE(STRING, datacenter), "Datacenter", "Datacenter", 4},
    {NODE(MAP, tagged_addresses), "TaggedAddresses", "TaggedAddresses", 5},
    {NODE(MAP, meta), "Meta", "NodeMeta", 6},
    /* Optional fields. Add new ones at the end. */
    {NODE(LOCALITY, locality), "Locality", NULL, 10},
};

static const struct catalog_field service_fields[] = {
    {SERVICE(INDEX, create_index), NULL, NULL, 0},
    {SERVICE(INDEX, modify_index), NULL, NULL, 0},
    {SERVICE(STRING, node), NULL, "Node", 0},
    {SERVICE(STRING, kind), "Kind", "ServiceKind", 1},
    {SERVICE(STRING, id), "ID", "ServiceID", 2},
    {SERVICE(STRING, name), "Service", "ServiceName", 3},
    {SERVICE(LIST, tags), "Tags", "ServiceTags", 4},
    {SERVICE(MAP, meta), "Meta", "ServiceMeta", 6},
    {SERVICE(STRING, address), "Address", "ServiceAddress", 5},
    {SERVICE(ADDRESSES, tagged_addresses), "TaggedAddresses", "ServiceTaggedAddresses", 15},
    {SERVICE(NUMBER, port), "Port", "ServicePort", 7},
    {SERVICE(NUMBER, weight_passing), NULL, NULL, 0},
    {SERVICE(NUMBER, weight_warning), NULL, NULL, 0},
    {SERVICE(BOOL, enable_tag_override), "EnableTagOverride", "ServiceEnableTagOverride", 9},
    {SERVICE(STRING, extra), NULL, NULL, 0},
    /* Optional fields. Add new ones at the end. */
};

static const struct catalog_field check_fields[] = {
    {CHECK(INDEX, create_index), NULL, NULL, 0},
    {CHECK(INDEX, modify_index), NULL, NULL, 0},
    {CHECK(STRING, node), "Node", NULL, 1},
    {CHECK(STRING, id), "CheckID", NULL, 2},
    {CHECK(STRING, name), "Name", NULL, 3},
    {CHECK(STRING, status), "Status", NULL, 4},
    {CHECK(STRING, notes), "Notes", NULL, 5},
    {CHECK(STRING, output), "Output", NULL, 6},
    {CHECK(STRING, service_id), "ServiceID", NULL, 7},
    {CHECK(STRING, service_name), "ServiceName", NULL, 8},
    {CHECK(LIST, service_tags), "ServiceTags", NULL, 9},
    {CHECK(STRING, type), "Type", NULL, 12},
    {CHECK(STRING, definition), NULL, NULL, 0},
    /* Optional fields. Add new ones at the end. */
};

const struct catalog_schema catalog_node_schema = {node_fields, ARRAY_COUNT(node_fields), 8};
const struct catalog_schema catalog_service_schema = {service_fields, ARRAY_COUNT(service_fields),
                                                      15};
const struct catalog_schema catalog_check_schema = {check_fields, ARRAY_COUNT(check_fields), 13};

static_assert(ARRAY_COUNT(node_fields) <= CATALOG_FIELDS_MAX, "raise CATALOG_FIELDS_MAX");
static_assert(ARRAY_COUNT(service_fields) <= CATALOG_FIELDS_MAX, "raise CATALOG_FIELDS_MAX");
static_assert(ARRAY_COUNT(check_fields) <= CATALOG_FIELDS_MAX, "raise CATALOG_FIELDS_MAX");

/* --- values --- */

enum { PAIR_WIDTH = 2, TRIPLE_WIDTH = 3 };

/* One entry of a map. It consists of `width` strings, of which the first is the key. */
struct tuple {
    struct slice key;
    struct slice packed;
};

/* Reads the next map entry. Returns false at the end. */
static bool tuple_next(struct reader *it, uint32_t width, struct tuple *out)
{
    const char *begin = it->at;
    struct slice part;

    if (!strings_next(it, &out->key)) {
        return false;
    }
    for (uint32_t i = 1; i < width; i++) {
        if (!strings_next(it, &part)) {
            return false;
        }
    }
    out->packed = slice_from(begin, (size_t)(it->at - begin));
    return true;
}

/* Orders entries by key. qsort is not stable, so entries with equal keys are compared by their
 * input position. */
static int tuple_compare(const void *left, const void *right)
{
    const struct tuple *a = left;
    const struct tuple *b = right;
    const int order = slice_compare(a->key, b->key);

    if (order != 0) {
        return order;
    }
    return (a->packed.data > b->packed.data) - (a->packed.data < b->packed.data);
}

static bool tuples_sorted(struct strings map, uint32_t width)
{
    struct reader it = strings_begin(map);
    struct tuple previous, next;

    if (!tuple_next(&it, width, &previous)) {
        return true;
    }
    while (tuple_next(&it, width, &next)) {
        if (slice_compare(previous.key, next.key) >= 0) {
            return false;
        }
        previous = next;
    }
    return true;
}

/* Appends a map, sorted by key. The last of several equal keys wins, and an incomplete entry at the
 * end is dropped. */
static void map_put(struct buffer *out, struct strings map, uint32_t width)
{
    if (map.count % width == 0 && tuples_sorted(map, width)) {
        buffer_put_strings(out, map);
        return;
    }
    struct tuple *tuples = calloc(map.count / width + 1, sizeof(*tuples));
    if (tuples == NULL) {
        out->failed = true;
        return;
    }
    struct reader it = strings_begin(map);
    size_t count = 0;
    while (count < map.count / width && tuple_next(&it, width, &tuples[count])) {
        count++;
    }
    qsort(tuples, count, sizeof(*tuples), tuple_compare);

    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        if (i + 1 == count || !slice_equal(tuples[i].key, tuples[i + 1].key)) {
            tuples[kept++] = tuples[i];
        }
    }
    buffer_put_u8(out, 0);
    buffer_put_u32(out, (uint32_t)kept * width);
    for (size_t i = 0; i < kept; i++) {
        buffer_append_slice(out, tuples[i].packed);
    }
    free(tuples);
}

static struct strings map_read(struct reader *reader, uint32_t width)
{
    const struct strings map = reader_strings(reader);

    if (map.count % width != 0) {
        reader->failed = true;
    }
    return map;
}

static bool bool_read(struct reader *reader)
{
    const uint8_t value = reader_u8(reader);

    if (value > 1) {
        reader->failed = true;
    }
    return value == 1;
}

/* DNS queries and listings process many records. The functions below are therefore inlined, and the
 * loops over required fields are unrolled. For a constant schema, that gives straight-line code. */
#define ALWAYS_INLINE inline __attribute__((always_inline))

static ALWAYS_INLINE void field_put(struct buffer *out, const struct catalog_field *field,
                                    const void *record)
{
    const void *value = catalog_field_value(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
        buffer_put_u64(out, *(const uint64_t *)value);
        break;
    case CATALOG_NUMBER:
        buffer_put_u32(out, *(const uint32_t *)value);
        break;
    case CATALOG_BOOL:
        buffer_put_u8(out, *(const bool *)value ? 1 : 0);
        break;
    case CATALOG_STRING:
        buffer_put_string(out, *(const struct slice *)value);
        break;
    case CATALOG_LIST:
        buffer_put_strings(out, *(const struct strings *)value);
        break;
    case CATALOG_MAP:
        map_put(out, *(const struct strings *)value, PAIR_WIDTH);
        break;
    case CATALOG_ADDRESSES:
        map_put(out, *(const struct strings *)value, TRIPLE_WIDTH);
        break;
    case CATALOG_LOCALITY:
        buffer_put_string(out, ((const struct catalog_locality *)value)->region);
        buffer_put_string(out, ((const struct catalog_locality *)value)->zone);
        break;
    }
}

static ALWAYS_INLINE void field_read(struct reader *reader, const struct catalog_field *field,
                                     void *record)
{
    void *target = catalog_field_target(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
        *(uint64_t *)target = reader_u64(reader);
        break;
    case CATALOG_NUMBER:
        *(uint32_t *)target = reader_u32(reader);
        break;
    case CATALOG_BOOL:
        *(bool *)target = bool_read(reader);
        break;
    case CATALOG_STRING:
        *(struct slice *)target = reader_string(reader);
        break;
    case CATALOG_LIST:
        *(struct strings *)target = reader_strings(reader);
        break;
    case CATALOG_MAP:
        *(struct strings *)target = map_read(reader, PAIR_WIDTH);
        break;
    case CATALOG_ADDRESSES:
        *(struct strings *)target = map_read(reader, TRIPLE_WIDTH);
        break;
    case CATALOG_LOCALITY:
        ((struct catalog_locality *)target)->region = reader_string(reader);
        ((struct catalog_locality *)target)->zone = reader_string(reader);
        break;
    }
}

/* --- records --- */

static ALWAYS_INLINE void required_put(struct buffer *out, const struct catalog_schema *schema,
                                       const void *record)
{
#pragma GCC unroll 16
    for (size_t i = 0; i < schema->required_count; i++) {
        field_put(out, &schema->fields[i], record);
    }
}

static void optional_put(struct buffer *out, const struct catalog_schema *schema,
                         const void *record)
{
    const size_t count = catalog_record_field_count(schema, record);

    for (size_t i = schema->required_count; i < count; i++) {
        field_put(out, &schema->fields[i], record);
    }
}

static ALWAYS_INLINE void required_read(struct reader *reader, const struct catalog_schema *schema,
                                        void *record)
{
#pragma GCC unroll 16
    for (size_t i = 0; i < schema->required_count; i++) {
        field_read(reader, &schema->fields[i], record);
    }
}

/* Reads optional fields until the input ends. The last one must be set. Each record then has one
 * encoding. */
static ALWAYS_INLINE void optional_read(struct reader *reader, const struct catalog_schema *schema,
                                        void *record)
{
    size_t count = schema->required_count;

    while (count < schema->count && reader->at < reader->end) {
        field_read(reader, &schema->fields[count++], record);
    }
    if (count != catalog_record_field_count(schema, record)) {
        reader->failed = true;
    }
}

static ALWAYS_INLINE bool record_decode(struct slice bytes, const struct catalog_schema *schema,
                                        void *record)
{
    struct reader reader = reader_from(bytes);

    required_read(&reader, schema, record);
    if (reader.at < reader.end) {
        optional_read(&reader, schema, record);
    }
    return reader_done(&reader);
}

void catalog_record_encode(struct buffer *out, const struct catalog_schema *schema,
                           const void *record)
{
    required_put(out, schema, record);
    optional_put(out, schema, record);
}

bool catalog_record_decode(struct slice bytes, const struct catalog_schema *schema, void *record)
{
    for (size_t i = schema->required_count; i < schema->count; i++) {
        catalog_field_clear(&schema->fields[i], record);
    }
    return record_decode(bytes, schema, record);
}

void catalog_node_encode(struct buffer *out, const struct catalog_node *node)
{
    required_put(out, &catalog_node_schema, node);
    optional_put(out, &catalog_node_schema, node);
}

bool catalog_node_decode(struct slice bytes, struct catalog_node *out)
{
    *out = (struct catalog_node){0};
    return record_decode(bytes, &catalog_node_schema, out);
}

void catalog_service_encode(struct buffer *out, const struct catalog_service *service)
{
    required_put(out, &catalog_service_schema, service);
    optional_put(out, &catalog_service_schema, service);
}

bool catalog_service_decode(struct slice bytes, struct catalog_service *out)
{
    *out = (struct catalog_service){0};
    return record_decode(bytes, &catalog_service_schema, out);
}

bool catalog_service_decode_name(struct slice bytes, struct slice *name)
{
    struct reader reader = reader_from(bytes);
    struct catalog_service service = {0};

    for (const struct catalog_field *field = service_fields;
         field->offset != offsetof(struct catalog_service, tags); field++) {
        field_read(&reader, field, &service);
    }
    *name = service.name;
    return !reader.failed;
}

void catalog_check_encode(struct buffer *out, const struct catalog_check *check)
{
    required_put(out, &catalog_check_schema, check);
    optional_put(out, &catalog_check_schema, check);
}

bool catalog_check_decode(struct slice bytes, struct catalog_check *out)
{
    *out = (struct catalog_check){0};
    return record_decode(bytes, &catalog_check_schema, out);
}

/* --- registrations ---
 *
 * The encoding is: skip_node_update (u8), the service's form (u8), the node's required fields, the
 * service, check_count (u32), the checks (string), and the node's optional fields. */

enum service_form {
    SERVICE_ABSENT,
    SERVICE_REQUIRED_ONLY, /* The service's required fields follow without a size. */
    SERVICE_WITH_OPTIONAL, /* The whole service follows as a string. */
};

static enum service_form service_form_of(const struct catalog_registration *registration)
{
    const struct catalog_schema *schema = &catalog_service_schema;

    if (!registration->has_service) {
        return SERVICE_ABSENT;
    }
    return catalog_record_field_count(schema, &registration->service) == schema->required_count
               ? SERVICE_REQUIRED_ONLY
               : SERVICE_WITH_OPTIONAL;
}

void catalog_registration_encode(struct buffer *out,
                                 const struct catalog_registration *registration)
{
    const enum service_form form = service_form_of(registration);

    buffer_put_u8(out, registration->skip_node_update ? 1 : 0);
    buffer_put_u8(out, (uint8_t)form);
    required_put(out, &catalog_node_schema, &registration->node);
    if (form == SERVICE_REQUIRED_ONLY) {
        catalog_service_encode(out, &registration->service);
    } else if (form == SERVICE_WITH_OPTIONAL) {
        const size_t start = buffer_string_begin(out);

        catalog_service_encode(out, &registration->service);
        buffer_string_end(out, start);
    }
    buffer_put_u32(out, registration->check_count);
    buffer_put_string(out, registration->checks);
    optional_put(out, &catalog_node_schema, &registration->node);
}

void catalog_registration_add_check(struct catalog_registration *registration,
                                    struct buffer *checks, const struct catalog_check *check)
{
    const size_t start = buffer_string_begin(checks);

    catalog_check_encode(checks, check);
    buffer_string_end(checks, start);
    registration->checks = buffer_slice(checks);
    registration->check_count++;
}

bool catalog_registration_next_check(struct reader *checks, struct catalog_check *out)
{
    return checks->at < checks->end && catalog_check_decode(reader_string(checks), out);
}

bool catalog_registration_decode(struct slice bytes, struct catalog_registration *out)
{
    struct reader reader = reader_from(bytes);
    struct catalog_check check;

    *out = (struct catalog_registration){0};
    out->skip_node_update = bool_read(&reader);
    const uint8_t form = reader_u8(&reader);

    out->has_service = form != SERVICE_ABSENT;
    required_read(&reader, &catalog_node_schema, &out->node);
    if (form == SERVICE_REQUIRED_ONLY) {
        required_read(&reader, &catalog_service_schema, &out->service);
    } else if (form == SERVICE_WITH_OPTIONAL &&
               !catalog_service_decode(reader_string(&reader), &out->service)) {
        return false;
    }
    out->check_count = reader_u32(&reader);
    out->checks = reader_string(&reader);
    optional_read(&reader, &catalog_node_schema, &out->node);
    if (!reader_done(&reader) || form != service_form_of(out)) {
        return false;
    }

    struct reader checks = reader_from(out->checks);
    for (uint32_t i = 0; i < out->check_count; i++) {
        const struct slice bytes_one = reader_string(&checks);
        if (checks.failed || !catalog_check_decode(bytes_one, &check)) {
            return false;
        }
    }
    return reader_done(&checks);
}

/* --- checks --- */

bool catalog_check_is_passing(const struct catalog_check *check)
{
    return slice_equal(check->status, SLICE_LITERAL("passing"));
}

bool catalog_check_is_warning(const struct catalog_check *check)
{
    return slice_equal(check->status, SLICE_LITERAL("warning"));
}

bool catalog_check_is_critical(const struct catalog_check *check)
{
    return slice_equal(check->status, SLICE_LITERAL("critical"));
}
