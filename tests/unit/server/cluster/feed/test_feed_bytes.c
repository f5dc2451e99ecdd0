/* Pins the bytes that a server sends to a DNS mirror, and those of the mirror's requests. They are
 * the bytes of version 1.3.0, whose agents work with this version's servers. Never change them. */

#include "kv/catalog/query_result.h"
#include "kv/util/macros.h"
#include "server/cluster/feed/feed_message.h"
#include "server/cluster/feed/feed_record.h"
#include "tests/unit/support/pinned.h"
#include "tests/unit/support/unit.h"

#define TEXT SLICE_LITERAL
/* A list of one string, which has one letter. */
#define LIST(letter) strings_from_packed(SLICE_LITERAL("\1\0\0\0" letter), 1)

/* --- requests and responses --- */

static void recode_edit(struct slice bytes, struct buffer *out)
{
    struct reader it = reader_from(bytes);
    struct feed_edit edit;

    assert_true(feed_edit_next(&it, &edit));
    assert_true(feed_edit_put(out, &edit));
}

static void an_edit_keeps_its_bytes(void **state)
{
    const struct {
        struct feed_edit edit;
        const char *hex;
    } pins[] = {
        {{.kind = FEED_SERVICE, .name = TEXT("s")}, "00 0173"},
        {{.kind = FEED_NODE, .name = TEXT("n")}, "01 016e"},
        {{.kind = FEED_ADDRESSES, .name = FEED_ALL}, "02 03616c6c"},
        {{.name = TEXT("s"), .removes = true}, "80 0173"},
        {{.name = TEXT("s"), .digest = 2}, "40 0173 0200000000000000"},
    };
    struct buffer out = {0};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(pins); i++) {
        assert_true(feed_edit_put(&out, &pins[i].edit));
        expect_codec("an edit", &out, recode_edit, pins[i].hex);
    }
}

static void recode_response(struct slice bytes, struct buffer *out)
{
    struct feed_section section;
    struct feed_head head;
    struct reader it;

    assert_true(feed_response_get(bytes, &head, &it));
    feed_head_put(out, &head);
    while (feed_section_next(&it, &section)) {
        feed_section_put(out, &section);
    }
}

static void a_response_keeps_its_bytes(void **state)
{
    struct feed_head head = {.subscription = 2, .position = 3, .index = 4};
    struct buffer out = {0};

    (void)state;
    feed_head_put(&out, &head);
    expect_codec("an empty response", &out, recode_response,
                 "0200000000000000 0300000000000000 0400000000000000 00");
    head.more = true;
    feed_head_put(&out, &head);
    feed_section_put(&out, &(struct feed_section){.type = FEED_REFUSED,
                                                  .kind = FEED_NODE,
                                                  .name = TEXT("n"),
                                                  .digest = 5,
                                                  .removed = TEXT("r"),
                                                  .added = TEXT("a")});
    expect_codec("a response", &out, recode_response,
                 "0200000000000000 0300000000000000 0400000000000000 01"
                 "02 01 016e 0500000000000000 0100000072 0100000061");
    EXPECT_NUMBER(FEED_COPY, 0);
    EXPECT_NUMBER(FEED_CHANGES, 1);
    EXPECT_NUMBER(FEED_REQUIRED, 0x80);
    EXPECT_NUMBER(FEED_STATUS_GONE, 410);
}

/* --- records --- */

static void recode_view(struct slice bytes, struct buffer *out)
{
    struct reader it = reader_from(bytes);
    const struct instance_view view = instance_view_decode(&it);

    assert_true(reader_done(&it));
    instance_view_encode(out, &view);
}

static void each_effect_of_a_view_keeps_its_bit(void **state)
{
    static const struct {
        struct instance_view view;
        const char *hex;
    } pins[] = {
        {{.hides_leader_tags = true}, "01 00"},  {{.hides_replica_tag = true}, "02 00"},
        {{.critical = true}, "04 00"},           {{.ignores_node_failure = true}, "08 00"},
        {{.ignores_own_checks = true}, "10 00"}, {{.reason = VIEW_OTHER_HOLDER}, "00 01"},
        {{.reason = VIEW_NOT_CURRENT}, "00 02"},
    };
    struct buffer out = {0};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(pins); i++) {
        instance_view_encode(&out, &pins[i].view);
        expect_codec("a view", &out, recode_view, pins[i].hex);
    }
}

static void each_fact_keeps_its_bit(void **state)
{
    (void)state;
    EXPECT_NUMBER(TIE_DECLARED, 1);
    EXPECT_NUMBER(TIE_LIVE, 2);
    EXPECT_NUMBER(TIE_LOCKED, 4);
    EXPECT_NUMBER(TIE_HOLDER, 8);
    EXPECT_NUMBER(TIE_UNHEARD, 16);
    EXPECT_NUMBER(TIE_REPLICA, 32);
    EXPECT_NUMBER(TIE_HIDDEN, 64);
    EXPECT_NUMBER(TIE_API_FAILING, 128);
    EXPECT_NUMBER(TIE_BLOCKED, 256);
    EXPECT_NUMBER(TIE_WARNING, 512);
    EXPECT_NUMBER(TIE_API_TLS, 1024);
    EXPECT_NUMBER(TIE_API_ON_NODE, 2048);
    EXPECT_NUMBER(TIE_API_ELSEWHERE, 4096);
    EXPECT_NUMBER(TIE_OTHER_HOLDER, 8192);
    EXPECT_NUMBER(TIE_OVERDUE, 16384);
    EXPECT_NUMBER(TIE_SILENT, 32768);
}

/* The logs of the releases pin the other fields of nodes, services and checks. */
static struct feed_record some_record(void)
{
    return (struct feed_record){
        .registration = {.node = {.name = TEXT("n"), .address = TEXT("a")},
                         .has_service = true,
                         .service = {.id = TEXT("s/m"),
                                     .name = TEXT("s"),
                                     .tags = strings_from_packed(TEXT("\6\0\0\0master"), 1),
                                     .port = 6}},
        .facts = {.flags = 2,
                  .api_port = 3,
                  .leader_key = TEXT("k"),
                  .member = TEXT("m"),
                  .timeline = 4}};
}

#define FACTS_HEX "02000000 0300 010000006b 010000006d 0400000000000000"
#define REGISTRATION_HEX                                                                           \
    "8800000000010000000000000000000000000000000000000000010000006e010000006100000000"             \
    "0000000000000000000000000000000000000000000000000000000000000000000003000000732f"             \
    "6d01000000730001000000060000006d617374657200000000000000000000000000000600000000"             \
    "0000000000000000000000000000000000000000"

static struct feed_record record_decode(struct slice bytes, struct buffer *list)
{
    struct feed_record record;

    buffer_put_string(list, bytes);
    struct reader it = reader_from(buffer_slice(list));

    assert_true(feed_record_next(&it, &record));
    return record;
}

static void recode_record(struct slice bytes, struct buffer *out)
{
    struct buffer list = {0};
    const struct feed_record record = record_decode(bytes, &list);

    feed_record_encode(out, &record);
    buffer_deinit(&list);
}

static void a_record_keeps_its_bytes(void **state)
{
    struct feed_record record = some_record();
    struct buffer out = {0};

    (void)state;
    feed_record_encode(&out, &record);
    expect_codec("a plain record", &out, recode_record, "00" REGISTRATION_HEX "0000");
    record.view.critical = true;
    record.has_facts = true;
    feed_record_encode(&out, &record);
    expect_codec("a record with facts", &out, recode_record,
                 "00" REGISTRATION_HEX "0400 81 18000000" FACTS_HEX);
}

/* --- prepared queries --- */

static void recode_result(struct slice bytes, struct buffer *out)
{
    struct query_instance instance;
    struct query_result result;

    assert_true(query_result_decode(bytes, &result));
    query_result_put_head(out, &result);
    for (struct reader it = reader_from(result.instances); query_result_next(&it, &instance);) {
        query_result_put_instance(out, &instance);
    }
}

#define HEAD_HEX                                                                                   \
    "02000000 0300000000000000 0100000073 0100000064"                                              \
    "00 01000000 0100000066 010000006e 00 01000000 010000006f"

static void the_result_of_a_query_keeps_its_bytes(void **state)
{
    static const char *const heads[] = {"01" HEAD_HEX, "02" HEAD_HEX, "04" HEAD_HEX};
    const struct catalog_registration registration = some_record().registration;
    struct query_result result = {.ttl_s = 2,
                                  .version = 3,
                                  .service = TEXT("s"),
                                  .datacenter = TEXT("d"),
                                  .failover = LIST("f"),
                                  .near = TEXT("n"),
                                  .origins = LIST("o")};
    const struct query_instance instance = {
        .node = registration.node,
        .service = registration.service,
        .weight = 4,
        .located = true,
        .coordinate = {.node = TEXT("n"), .vec = {1, 2}, .error = 3, .adjustment = 4, .height = 5}};
    struct buffer out = {0};

    (void)state;
    query_result_put_head(&out, &result);
    query_result_put_instance(&out, &instance);
    expect_codec("a result", &out, recode_result,
                 "00" HEAD_HEX
                 "040000002c0000000000000000000000000000000000000000000000010000006e01000000610000"
                 "00000000000000000000000048000000000000000000000000000000000000000000000000000000"
                 "03000000732f6d010000007300000000000000000000000000000000000000060000000000000000"
                 "00000000000000005d000000000000000000f03f0000000000000040000000000000000000000000"
                 "00000000000000000000000000000000000000000000000000000000000000000000000000000000"
                 "0000084000000000000010400000000000001440010000006e");
    for (size_t i = 0; i < ARRAY_COUNT(heads); i++) {
        result.failed = i == 0;
        result.templated = i == 1;
        result.has_ttl = i == 2;
        query_result_put_head(&out, &result);
        expect_codec("the head of a result", &out, recode_result, heads[i]);
    }
    assert_true(slice_equal(QUERY_NEAR_IP, TEXT("_ip")));
}

static void recode_failover_key(struct slice bytes, struct buffer *out)
{
    struct query_failover_key key;
    char text[16];

    assert_true(query_failover_key_parse(bytes, &key));
    buffer_append_slice(out, query_failover_key_format(&key, text, sizeof(text)));
}

static void a_failover_key_keeps_its_text(void **state)
{
    const struct query_failover_key key = {
        .datacenter = TEXT("d"), .version = 26, .name = TEXT("q")};
    struct buffer out = {0};
    char text[16];

    (void)state;
    buffer_append_slice(&out, query_failover_key_format(&key, text, sizeof(text)));
    expect_codec("the key d/1a/q", &out, recode_failover_key, "64 2f 3161 2f 71");
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_edit_keeps_its_bytes),
        cmocka_unit_test(a_response_keeps_its_bytes),
        cmocka_unit_test(each_effect_of_a_view_keeps_its_bit),
        cmocka_unit_test(each_fact_keeps_its_bit),
        cmocka_unit_test(a_record_keeps_its_bytes),
        cmocka_unit_test(the_result_of_a_query_keeps_its_bytes),
        cmocka_unit_test(a_failover_key_keeps_its_text),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
