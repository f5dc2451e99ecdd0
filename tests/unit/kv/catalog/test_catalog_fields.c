/* Tests the tables of fields of nodes, services and checks, and the encoding that they define. */

#include <string.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/macros.h"
#include "tests/unit/support/unit.h"

#define TEXT(text) {(text), sizeof(text) - 1}
#define LIST(number, bytes) {.count = (number), .packed = TEXT(bytes)}

/* --- the format of 0.4.0 --- */

/* Every field has a different value, so that exchanging two rows changes the bytes. */
static const struct catalog_node sample_node = {
    .id = TEXT("id"),
    .name = TEXT("Db1"),
    .address = TEXT("10.0.0.1"),
    .datacenter = TEXT("dc1"),
    .tagged_addresses = LIST(2, "\3\0\0\0wan\1\0\0\0w"),
    .meta = LIST(4, "\1\0\0\0z\1\0\0\0v\1\0\0\0k\0\0\0\0"), /* Not sorted. */
    .create_index = 1,
    .modify_index = 2,
};
static const struct catalog_locality sample_locality = {TEXT("eu"), TEXT("")};
static const struct catalog_service sample_service = {
    .node = TEXT("Db1"),
    .kind = TEXT("kind"),
    .id = TEXT("pg/1"),
    .name = TEXT("pg"),
    .tags = LIST(1, "\7\0\0\0primary"),
    .meta = {.null = true},
    .address = TEXT("::1"),
    .tagged_addresses = LIST(3, "\3\0\0\0lan\1\0\0\0l\2\0\0\00080"),
    .port = 5432,
    .weight_passing = 3,
    .weight_warning = 4,
    .enable_tag_override = true,
    .extra = TEXT("{\"SocketPath\":\"/s\"}"),
    .create_index = 5,
    .modify_index = 6,
};
static const struct catalog_check sample_check = {
    .node = TEXT("Db1"),
    .id = TEXT("c1"),
    .name = TEXT("up"),
    .status = TEXT("passing"),
    .notes = TEXT("note"),
    .output = TEXT("ok"),
    .service_id = TEXT("pg/1"),
    .service_name = TEXT("pg"),
    .service_tags = LIST(1, "\1\0\0\0t"),
    .type = TEXT("http"),
    .definition = TEXT("{}"),
    .create_index = 7,
    .modify_index = 8,
};

static struct catalog_registration sample_registration(struct buffer *checks)
{
    struct buffer check = {0};

    catalog_check_encode(&check, &sample_check);
    buffer_put_string(checks, buffer_slice(&check));
    buffer_deinit(&check);
    return (struct catalog_registration){.node = sample_node,
                                         .has_service = true,
                                         .service = sample_service,
                                         .check_count = 1,
                                         .checks = buffer_slice(checks)};
}

/* Proconsul 0.4.0 produced these bytes from the samples above. They must never change. */
#define GOLDEN_NODE                                                                                \
    "01000000000000000200000000000000020000006964030000004462310800000031302e302e302e31030000"     \
    "0064633100020000000300000077616e01000000770004000000010000006b00000000010000007a01000000"     \
    "76"
#define GOLDEN_LOCALITY "02000000657500000000"
#define GOLDEN_SERVICE                                                                             \
    "0500000000000000060000000000000003000000446231040000006b696e640400000070672f310200000070"     \
    "670001000000070000007072696d6172790100000000030000003a3a310003000000030000006c616e010000"     \
    "006c02000000383038150000030000000400000001130000007b22536f636b657450617468223a222f73227d"
#define GOLDEN_CHECK                                                                               \
    "0700000000000000080000000000000003000000446231020000006331020000007570070000007061737369"     \
    "6e67040000006e6f7465020000006f6b0400000070672f310200000070670001000000010000007404000000"     \
    "68747470020000007b7d"
#define GOLDEN_REGISTRATION                                                                        \
    "0001" GOLDEN_NODE GOLDEN_SERVICE "010000006600000062000000" GOLDEN_CHECK

/* Compares `bytes` with the hexadecimal text `expected`, and frees them. */
static void expect_bytes(struct buffer *bytes, const char *expected)
{
    struct buffer hex = {0};

    for (size_t i = 0; i < bytes->size; i++) {
        buffer_printf(&hex, "%02x", (unsigned char)bytes->data[i]);
    }
    buffer_append_char(&hex, '\0');
    assert_string_equal(hex.data, expected);
    buffer_deinit(&hex);
    buffer_deinit(bytes);
}

/* Checks the record's encoding, and that decoding and encoding it again gives the same bytes. */
static void expect_record(const struct catalog_schema *schema, const void *record,
                          const char *expected)
{
    struct buffer bytes = {0}, again = {0};
    union catalog_record decoded;

    catalog_record_encode(&bytes, schema, record);
    assert_true(catalog_record_decode(buffer_slice(&bytes), schema, &decoded));
    catalog_record_encode(&again, schema, &decoded);
    expect_bytes(&bytes, expected);
    expect_bytes(&again, expected);
}

static void expect_registration(const struct catalog_registration *registration,
                                const char *expected)
{
    struct buffer bytes = {0}, again = {0};
    struct catalog_registration decoded;

    catalog_registration_encode(&bytes, registration);
    assert_true(catalog_registration_decode(buffer_slice(&bytes), &decoded));
    catalog_registration_encode(&again, &decoded);
    expect_bytes(&bytes, expected);
    expect_bytes(&again, expected);
}

static void records_keep_the_bytes_of_0_4_0(void **state)
{
    struct catalog_node located = sample_node;
    struct buffer bytes = {0};

    (void)state;
    located.locality = sample_locality;
    catalog_node_encode(&bytes, &located);
    catalog_service_encode(&bytes, &sample_service);
    catalog_check_encode(&bytes, &sample_check);
    expect_bytes(&bytes, GOLDEN_NODE GOLDEN_LOCALITY GOLDEN_SERVICE GOLDEN_CHECK);
    expect_record(&catalog_node_schema, &sample_node, GOLDEN_NODE);
    expect_record(&catalog_node_schema, &located, GOLDEN_NODE GOLDEN_LOCALITY);
    expect_record(&catalog_service_schema, &sample_service, GOLDEN_SERVICE);
    expect_record(&catalog_check_schema, &sample_check, GOLDEN_CHECK);
}

static void registrations_keep_the_bytes_of_0_4_0(void **state)
{
    struct buffer checks = {0};
    struct catalog_registration registration = sample_registration(&checks);

    (void)state;
    expect_registration(&registration, GOLDEN_REGISTRATION);
    registration.node.locality = sample_locality;
    expect_registration(&registration, GOLDEN_REGISTRATION GOLDEN_LOCALITY);
    expect_registration(
        &(struct catalog_registration){.node = sample_node, .skip_node_update = true},
        "0100" GOLDEN_NODE "0000000000000000");
    buffer_deinit(&checks);
}

/* Such a command would pass as level 0.4, although 0.4.0 cannot decode it. */
static void a_plain_service_in_the_longer_form_is_rejected(void **state)
{
    struct buffer bytes = {0}, service = {0};
    struct catalog_registration decoded;

    (void)state;
    catalog_service_encode(&service, &sample_service);
    buffer_put_u8(&bytes, 0);
    buffer_put_u8(&bytes, 2);
    catalog_node_encode(&bytes, &sample_node);
    buffer_put_string(&bytes, buffer_slice(&service));
    buffer_put_u32(&bytes, 0);
    buffer_put_string(&bytes, SLICE_EMPTY);
    assert_false(catalog_registration_decode(buffer_slice(&bytes), &decoded));
    buffer_deinit(&bytes);
    buffer_deinit(&service);
}

/* --- every row of the tables, including future ones --- */

static const struct catalog_schema *const schemas[] = {
    &catalog_node_schema, &catalog_service_schema, &catalog_check_schema};

static void field_set(const struct catalog_field *field, void *record)
{
    void *target = catalog_field_target(field, record);

    switch (field->type) {
    case CATALOG_INDEX:
        *(uint64_t *)target = 9;
        break;
    case CATALOG_NUMBER:
        *(uint32_t *)target = 9;
        break;
    case CATALOG_BOOL:
        *(bool *)target = true;
        break;
    case CATALOG_STRING:
        *(struct slice *)target = SLICE_LITERAL("text");
        break;
    case CATALOG_LIST:
    case CATALOG_MAP:
        *(struct strings *)target = sample_node.tagged_addresses;
        break;
    case CATALOG_ADDRESSES:
        *(struct strings *)target = sample_service.tagged_addresses;
        break;
    case CATALOG_LOCALITY:
        *(struct catalog_locality *)target = sample_locality;
        break;
    }
}

static void expect_field_works(const struct catalog_schema *schema,
                               const struct catalog_field *field)
{
    union catalog_record empty, record, decoded;
    struct buffer bytes = {0};

    memset(&empty, 0, sizeof(empty));
    record = empty;
    field_set(field, &record);
    catalog_record_encode(&bytes, schema, &record);
    assert_true(catalog_record_decode(buffer_slice(&bytes), schema, &decoded));
    for (const struct catalog_field *each = schema->fields; each < schema->fields + schema->count;
         each++) {
        assert_int_equal(catalog_field_is_set(each, &decoded), each == field);
    }
    assert_true(catalog_record_equal(schema, &decoded, &record));
    assert_int_equal(catalog_record_equal(schema, &decoded, &empty), field->type == CATALOG_INDEX);
    buffer_deinit(&bytes);
}

static void each_field_is_stored_and_compared_on_its_own(void **state)
{
    (void)state;
    for (size_t s = 0; s < ARRAY_COUNT(schemas); s++) {
        for (size_t i = 0; i < schemas[s]->count; i++) {
            expect_field_works(schemas[s], &schemas[s]->fields[i]);
        }
    }
}

static void a_registration_carries_all_fields(void **state)
{
    struct catalog_registration registration = {.has_service = true}, decoded;
    struct buffer bytes = {0};

    (void)state;
    for (size_t i = 0; i < catalog_node_schema.count; i++) {
        field_set(&catalog_node_schema.fields[i], &registration.node);
    }
    for (size_t i = 0; i < catalog_service_schema.count; i++) {
        field_set(&catalog_service_schema.fields[i], &registration.service);
    }
    catalog_registration_encode(&bytes, &registration);
    assert_true(catalog_registration_decode(buffer_slice(&bytes), &decoded));
    assert_true(catalog_record_equal(&catalog_node_schema, &decoded.node, &registration.node));
    assert_true(
        catalog_record_equal(&catalog_service_schema, &decoded.service, &registration.service));
    buffer_deinit(&bytes);
}

static bool names_differ(const char *a, const char *b)
{
    return a == NULL || b == NULL || strcasecmp(a, b) != 0;
}

static void rows_are_distinct(void **state)
{
    (void)state;
    for (size_t s = 0; s < ARRAY_COUNT(schemas); s++) {
        const struct catalog_field *fields = schemas[s]->fields;

        for (size_t i = 0; i < schemas[s]->count; i++) {
            if (i >= schemas[s]->required_count) {
                /* JSON is not written for these types. */
                assert_true(fields[i].type != CATALOG_INDEX && fields[i].type != CATALOG_ADDRESSES);
            }
            for (size_t before = 0; before < i; before++) {
                assert_true(names_differ(fields[before].name, fields[i].name));
                assert_true(names_differ(fields[before].instance_name, fields[i].instance_name));
                assert_true(fields[i].protobuf == 0 ||
                            fields[i].protobuf != fields[before].protobuf);
            }
        }
    }
}

/* Nothing keeps a new field from an older server or agent. Before you change these numbers, add the
 * gates that docs/internals/contributing.md lists. */
static void older_versions_know_every_field(void **state)
{
    (void)state;
    assert_int_equal(catalog_node_schema.count, 9);
    assert_int_equal(catalog_service_schema.count, 15);
    assert_int_equal(catalog_check_schema.count, 13);
}

/* --- several optional fields --- */

struct grown {
    bool required;
    struct slice old;
    uint32_t newer;
};
static const struct catalog_field grown_fields[] = {
    {CATALOG_BOOL, offsetof(struct grown, required), NULL, NULL, 0},
    {CATALOG_STRING, offsetof(struct grown, old), NULL, NULL, 0},
    {CATALOG_NUMBER, offsetof(struct grown, newer), NULL, NULL, 0},
};
static const struct catalog_schema grown_schema = {grown_fields, ARRAY_COUNT(grown_fields), 1};

static void optional_fields_are_encoded_up_to_the_last_that_is_set(void **state)
{
    struct grown record = {.old = SLICE_LITERAL("a"), .newer = 7};
    struct buffer bytes = {0};

    (void)state;
    catalog_record_encode(&bytes, &grown_schema, &record);
    expect_bytes(&bytes, "00010000006107000000");
    record.newer = 0;
    expect_record(&grown_schema, &record, "000100000061");
    catalog_record_encode(&bytes, &grown_schema, &(struct grown){.newer = 7});
    expect_bytes(&bytes, "000000000007000000");
    expect_record(&grown_schema, &(struct grown){0}, "00");
}

static void malformed_optional_fields_are_rejected(void **state)
{
    static const struct {
        const char *name;
        struct slice bytes;
    } cases[] = {
        {"the only one is not set", TEXT("\0\0\0\0\0")},
        {"the last one is not set", TEXT("\0\1\0\0\0x\0\0\0\0")},
        {"the last one is truncated", TEXT("\0\1\0\0\0x\7\0")},
        {"an unknown one follows", TEXT("\0\1\0\0\0x\7\0\0\0\1")},
    };
    struct grown record;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        if (catalog_record_decode(cases[i].bytes, &grown_schema, &record)) {
            fail_msg("accepted, although %s", cases[i].name);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(records_keep_the_bytes_of_0_4_0),
        cmocka_unit_test(registrations_keep_the_bytes_of_0_4_0),
        cmocka_unit_test(a_plain_service_in_the_longer_form_is_rejected),
        cmocka_unit_test(each_field_is_stored_and_compared_on_its_own),
        cmocka_unit_test(a_registration_carries_all_fields),
        cmocka_unit_test(rows_are_distinct),
        cmocka_unit_test(older_versions_know_every_field),
        cmocka_unit_test(optional_fields_are_encoded_up_to_the_last_that_is_set),
        cmocka_unit_test(malformed_optional_fields_are_rejected),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
