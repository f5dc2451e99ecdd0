/* Pins what client agents and servers exchange below /v1/internal/ and through gossip, and what a
 * DNS mirror saves. The requests and the bytes are those of version 1.2.0. Never change them. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/catalog/catalog.h"
#include "kv/util/macros.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/cluster/feed/feed_message.h"
#include "server/cluster/feed/feed_record.h"
#include "server/cluster/feed/subscription.h"
#include "server/gossip/membership_internal.h"
#include "server/state/primary/node_members.h"
#include "server/state/tables/derived.h"
#include "tests/unit/support/pinned.h"
#include "tests/unit/support/records_fixture.h"
#include "tests/unit/support/unit.h"

#define TEXT SLICE_LITERAL

/* Besides its own node, the server has the node "n" with one instance and its check. */
static struct {
    struct http_fixture server;
    struct feed *feed;
    struct buffer body;
} world;

static struct slice get(const char *line)
{
    assert_int_equal(records_query(&world.server, line, SLICE_EMPTY, &world.body), 200);
    return buffer_slice(&world.body);
}

/* --- the catalog --- */

static void the_records_of_a_node_and_of_a_service_keep_their_bytes(void **state)
{
    (void)state;
    expect_hex("a page of a node", get("GET /v1/internal/node/n?level=9&page="),
               "4a000000010500000000000000000000020000000000000002000000000000000000000001000000"
               "6e0800000031302e302e302e31030000006463310100000000010000000000000000000000008e00"
               "00000105000000000000000001010000000000000000000000000000000000000000010000006e00"
               "000000000000000000000000000000000002000000000000000200000000000000010000006e0000"
               "000001000000690100000073010000000001000000000800000031302e302e302e32010000000003"
               "0000000100000001000000000000000000000000000000008c000000010500000000000000000100"
               "0000000000000000000000000000000000000000010000006e000000000000000000000000000000"
               "000000010000004d0000004900000002000000000000000200000000000000010000006e01000000"
               "6301000000630700000070617373696e670000000000000000010000006901000000730100000000"
               "0000000000000000");
    expect_hex("a service", get("GET /v1/internal/service/s?level=9"),
               "e300000000dc00000000010200000000000000020000000000000000000000010000006e08000000"
               "31302e302e302e310300000064633101000000000100000000020000000000000002000000000000"
               "00010000006e0000000001000000690100000073010000000001000000000800000031302e302e30"
               "2e3201000000000300000001000000010000000000000000010000004d0000004900000002000000"
               "000000000200000000000000010000006e010000006301000000630700000070617373696e670000"
               "00000000000001000000690100000073010000000000000000000000000000");

    /* A cursor starts with 's' among the services, and with 'c' among the checks. */
    assert_int_not_equal(get("GET /v1/internal/node/n?level=9&page=sz").size, 0);
    assert_int_equal(get("GET /v1/internal/node/n?level=9&page=cz").size, 0);
}

/* Fetches one name from the change feed. The result is valid until the next request. */
static struct feed_section fetch(const char *edit)
{
    struct feed_section section;
    struct feed_head head;
    struct reader it;
    char line[128];

    (void)snprintf(line, sizeof(line),
                   "GET /v1/internal/feed?level=9&subscription=0&position=0&once&edits=%s", edit);
    assert_true(feed_response_get(get(line), &head, &it));
    assert_true(feed_section_next(&it, &section));
    return section;
}

/* A mirror takes the digest from one server to the next, so all versions must agree on it. */
static void expect_copy(const char *edit, uint64_t digest, const char *hex)
{
    const struct feed_section section = fetch(edit);

    assert_int_equal(section.type, FEED_COPY);
    expect_hex(edit, section.added, hex);
    EXPECT_NUMBER(section.digest, digest);
}

static void the_change_feed_keeps_the_bytes_of_each_kind_of_name(void **state)
{
    (void)state;
    expect_copy("%00%01s", 0x2704eaf5c0c7122f,
                "e000000000d900000000010000000000000000000000000000000000000000010000006e08000000"
                "31302e302e302e310300000064633101000000000100000000000000000000000000000000000000"
                "00010000006e0000000001000000690100000073010000000001000000000800000031302e302e30"
                "2e3201000000000300000001000000010000000000000000010000004a0000004600000000000000"
                "000000000000000000000000000000000100000063000000000700000070617373696e6700000000"
                "00000000010000006900000000000000000000000000000000000000");
    expect_copy("%01%01n", 0x54750e1234891fbd,
                "4a000000010500000000000000000000000000000000000000000000000000000000000001000000"
                "6e0800000031302e302e302e3103000000646331010000000001000000000000000000000000");
    expect_copy("%02%03all", 0x702e36e2dcd666b3,
                "47000000010500000000000000000000000000000000000000000000000000000000000001000000"
                "6e0800000031302e302e302e31000000000000000000000000000000000000000000008d00000001"
                "05000000000000000000010000000000000000000000000000000000000000010000006e00000000"
                "00000000000000000000000000000000000000000000000000000000000000000000000000000100"
                "0000690100000073000000000000000000000800000031302e302e302e3200000000000000000000"
                "00000000000000000000000000000000000000004c00000001050000000000000000000000000000"
                "00000000000000000000000000000000050000006e6f646531090000003132372e302e302e310000"
                "0000000000000000000000000000000000000000");
}

/* --- the saved mirror --- */

static void mirror_put(struct store *store, enum dns_mirror_kind kind, const char *name,
                       struct slice records)
{
    const struct mirror_update update = {.kind = kind,
                                         .name = slice_from_text(name),
                                         .source = MIRROR_FROM_POLL,
                                         .index = 2,
                                         .records = records};
    struct errmsg err;
    bool exists;

    assert_int_equal(mirror_store_put(store, &update, &exists, &err), 0);
}

/* The mirrors of the releases pin the catalog's records, but lack some of these settings. */
static void a_mirror_keeps_the_keys_and_the_bytes_of_its_marks(void **state)
{
    const struct {
        struct slice key;
        const char *hex;
    } pins[] = {
        {TEXT("entry ss"), "0200000000000000 01 00 00000000"},
        {TEXT("entry nn"), "0200000000000000 01 00 010000006e"},
        {TEXT("entry aall"), "0200000000000000 01 00 00000000"},
        {TEXT("entry qq"), "0200000000000000 00 00 00000000"},
        {TEXT("entry fd/1/f"), "0200000000000000 00 00 00000000"},
        {TEXT("address 10.0.0.1\0\0n"), "0000000000000000 01 00 010000006e"},
        {TEXT("address 10.0.0.2\0\1n\0i"), "0000000000000000 01 01 0100000073"},
        {TEXT("stamp"), "0300000000000000"},
        {TEXT("withhold"), "31"},
    };
    struct store *store;
    struct store_txn txn;

    (void)state;
    assert_int_equal(
        store_open(&(struct store_options){.bytes_max = 64 << 20, .derive = derived_tables}, &store,
                   NULL),
        0);
    mirror_put(store, DNS_MIRROR_SERVICE, "s", fetch("%00%01s").added);
    mirror_put(store, DNS_MIRROR_NODE, "n", fetch("%01%01n").added);
    mirror_put(store, DNS_MIRROR_ADDRESS, "all", fetch("%02%03all").added);
    mirror_put(store, DNS_MIRROR_QUERY, "q", SLICE_EMPTY);
    mirror_put(store, DNS_MIRROR_FAILOVER, "d/1/f", SLICE_EMPTY);
    assert_int_equal(mirror_stamp_put(store, 3), 0);
    assert_int_equal(mirror_store_withhold(store, true), 0);

    store_read_begin(store, &txn);
    for (size_t i = 0; i < ARRAY_COUNT(pins); i++) {
        struct slice value = SLICE_EMPTY;

        store_find(&txn, STORE_SETTING, pins[i].key, &value); /* No pin is empty. */
        expect_hex(pins[i].key.data, value, pins[i].hex);
    }
    assert_int_equal(store_read_end(&txn), 0);
    store_close(store);
}

static void a_mirror_without_the_key_written_is_obsolete(void **state)
{
    struct store *store;
    struct store_txn txn;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){.bytes_max = 64 << 20}, &store, NULL), 0);
    assert_false(mirror_store_is_obsolete(store));
    mirror_put(store, DNS_MIRROR_SERVICE, "s", SLICE_EMPTY);
    assert_false(mirror_store_is_obsolete(store));
    store_write_begin(store, &txn);
    store_delete(&txn, STORE_INDEX, TEXT("written"));
    assert_int_equal(store_write_commit(&txn), 0);
    assert_true(mirror_store_is_obsolete(store));
    store_close(store);
}

/* --- Patroni --- */

static void each_flag_of_a_tie_keeps_its_bit(void **state)
{
    (void)state;
    EXPECT_NUMBER(PRIMARY_DECLARED, 1);
    EXPECT_NUMBER(PRIMARY_LIVE, 2);
    EXPECT_NUMBER(PRIMARY_HOLDER, 4);
    EXPECT_NUMBER(PRIMARY_OMITTED, 8);
    EXPECT_NUMBER(PRIMARY_KEPT, 16);
    EXPECT_NUMBER(PRIMARY_LEADING, 32);
    EXPECT_NUMBER(PRIMARY_TAGGED, 64);
    EXPECT_NUMBER(PRIMARY_REPLICA, 128);
    EXPECT_NUMBER(PRIMARY_REMOTE, 256);
    EXPECT_NUMBER(PRIMARY_OUTDATED, 512);
    EXPECT_NUMBER(PRIMARY_MOVED, 1024);
    EXPECT_NUMBER(PRIMARY_CONTRADICTED, 16384);
    EXPECT_NUMBER(PRIMARY_REFUSED, 1 << 16);
    EXPECT_NUMBER(PRIMARY_UNANSWERED, 1 << 17);
    EXPECT_NUMBER(PRIMARY_RENEWED, 1 << 18);
    EXPECT_NUMBER(PRIMARY_EXCUSED, 1 << 19);
    EXPECT_NUMBER(PRIMARY_LAGGING, 1 << 20);
    EXPECT_NUMBER(PRIMARY_NO_READERS, 1 << 21);
    EXPECT_NUMBER(PRIMARY_CONFIRMED, 1 << 22);
}

static void recode_member(struct slice bytes, struct buffer *out)
{
    struct reader it = reader_from(bytes);
    struct node_member member;

    assert_true(node_members_next(&it, &member));
    node_members_put(out, &member);
}

static void a_patroni_member_keeps_its_bytes(void **state)
{
    struct buffer out = {0};

    (void)state;
    node_members_put(&out, &(struct node_member){.leader_key = TEXT("k"),
                                                 .scope = TEXT("s"),
                                                 .name = TEXT("n"),
                                                 .api_url = TEXT("u"),
                                                 .eligible = true});
    expect_codec("a member", &out, recode_member, "010000006b 0100000073 010000006e 0100000075 01");
}

/* --- permissions --- */

static void permissions_keep_their_bytes(void **state)
{
    struct buffer out = {0};

    (void)state;
    permissions_put_head(&out, TEXT("a"), 2, true);
    permissions_put_rule(&out, RESOURCE_KEY, TEXT("k"), false, ACCESS_DENY);
    permissions_put_rule(&out, RESOURCE_KEY, TEXT("p"), true, ACCESS_READ);
    permissions_put_limits(&out, TEXT("n"), TEXT("s"));
    expect_hex("a token's permissions", buffer_slice(&out),
               "0100000061 0200000000000000 01  03 04 00 010000006b  03 00 01 0100000070"
               "06 00 00 010000006e  04 00 00 0100000073");
    struct permissions *read = permissions_new(buffer_slice(&out));
    const struct caller caller = {.permissions = read};

    assert_non_null(read);
    assert_int_equal(read->expires_ms, 2);
    expect_hex("the accessor", read->accessor, "61");
    expect_hex("the node", read->node, "6e");
    expect_hex("the scope", read->scope, "73");
    assert_false(caller_may(&caller, RESOURCE_KEY, TEXT("k"), ACCESS_READ));
    assert_true(caller_may(&caller, RESOURCE_KEY, TEXT("k2"), ACCESS_WRITE));
    assert_false(caller_may(&caller, RESOURCE_KEY, TEXT("p2"), ACCESS_WRITE));
    free(read);
    buffer_deinit(&out);

    EXPECT_NUMBER(ACCESS_LIST, 2);
    EXPECT_NUMBER(ACCESS_WRITE, 3);
    EXPECT_NUMBER(RESOURCE_ACL, 0);
    EXPECT_NUMBER(RESOURCE_AGENT, 1);
    EXPECT_NUMBER(RESOURCE_EVENT, 2);
    EXPECT_NUMBER(RESOURCE_NODE, 5);
    EXPECT_NUMBER(RESOURCE_QUERY, 7);
    EXPECT_NUMBER(RESOURCE_SERVICE, 8);
    EXPECT_NUMBER(RESOURCE_SESSION, 9);
}

/* --- members --- */

static void the_gossip_tags_and_the_list_of_servers_keep_their_texts(void **state)
{
    struct buffer out = {0};

    (void)state;
    assert_string_equal(GOSSIP_TAG_CLUSTER, "cluster");
    assert_string_equal(GOSSIP_TAG_MEMBER_OF, "member_of");
    assert_string_equal(MEMBER_TAG_UNSYNCED, "unsynced");
    assert_string_equal(MEMBER_TAG_TOKEN, "token_id");
    assert_string_equal(MEMBER_TAG_AGENT_CA, "agent_ca");
    assert_string_equal(MEMBER_TAG_MIGRATION, "takeover");
    assert_string_equal(CLUSTER_NONE, "new");
    assert_string_equal(CLUSTER_UNKNOWN, "unknown");

    /* A heartbeat's response has such lines, and the agent saves them. */
    membership_put_peer(&out, "id", "name", "address", 2);
    buffer_append_char(&out, '\0');
    assert_string_equal(out.data, "# peer: id name address 2\n");
    buffer_deinit(&out);
}

static int world_open(void **state)
{
    const struct slice registration =
        TEXT("{\"Node\":\"n\",\"Address\":\"10.0.0.1\","
             "\"Service\":{\"ID\":\"i\",\"Service\":\"s\",\"Address\":\"10.0.0.2\",\"Port\":3},"
             "\"Check\":{\"Name\":\"c\",\"ServiceID\":\"i\",\"Status\":\"passing\"}}");

    (void)state;
    records_open(&world.server);
    world.feed = feed_new(world.server.server.watches, "dc1");
    world.server.server.v1.subscriptions = subscriptions_new(world.feed);
    assert_int_equal(
        records_query(&world.server, "PUT /v1/catalog/register", registration, &world.body), 200);
    return 0;
}

static int world_close(void **state)
{
    (void)state;
    subscriptions_free(world.server.server.v1.subscriptions);
    feed_free(world.feed);
    http_fixture_close(&world.server);
    buffer_deinit(&world.body);
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_records_of_a_node_and_of_a_service_keep_their_bytes),
        cmocka_unit_test(the_change_feed_keeps_the_bytes_of_each_kind_of_name),
        cmocka_unit_test(a_mirror_keeps_the_keys_and_the_bytes_of_its_marks),
        cmocka_unit_test(a_mirror_without_the_key_written_is_obsolete),
        cmocka_unit_test(each_flag_of_a_tie_keeps_its_bit),
        cmocka_unit_test(a_patroni_member_keeps_its_bytes),
        cmocka_unit_test(permissions_keep_their_bytes),
        cmocka_unit_test(the_gossip_tags_and_the_list_of_servers_keep_their_texts),
    };

    return RUN_TESTS(argc, argv, tests, world_open, world_close);
}
