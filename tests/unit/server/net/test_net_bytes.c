/* Pins the bytes with which connections to the server port begin, and those of stream repair. They
 * are the bytes of version 1.2.0. Never change them. */

#include "kv/util/feature_level.h"
#include "server/net/hello.h"
#include "server/net/mux.h"
#include "server/net/port.h"
#include "server/net/repair_packet.h"
#include "tests/unit/support/pinned.h"
#include "tests/unit/support/unit.h"

static const struct repair_offer offer = {.port = 2, .id = 3, .key = {4, [31] = 5}};

static void the_codes_of_a_connection_keep_their_numbers(void **state)
{
    (void)state;
    EXPECT_NUMBER(PORT_BYTE_KEY, 'K');
    EXPECT_NUMBER(PORT_BYTE_LINK, 'P');
    EXPECT_NUMBER(PORT_BYTE_AGENT, 'A');
    EXPECT_NUMBER(PORT_BYTE_REMOTE, 'D');

    EXPECT_NUMBER(MUX_STOPPING, 0);
    EXPECT_NUMBER(MUX_PROTOCOL_ERROR, 1);
    EXPECT_NUMBER(MUX_INTERNAL_ERROR, 2);
    EXPECT_NUMBER(MUX_OTHER_DATACENTER, 16);
    EXPECT_NUMBER(MUX_BAD_HELLO, 17);
    EXPECT_NUMBER(HELLO_HOST_REMOVED, 18);
    EXPECT_NUMBER(MUX_WINDOW_BYTES, 262144);

    EXPECT_NUMBER(HELLO_SERVER_UNFIT, 1);
    EXPECT_NUMBER(hello_cluster_bits(&(struct uuid){{0x1f, 0x32, 0x54, 0x76, 0x98}}), 0x76543210);
}

/* A hello starts with the supported level, which rises. */
static void expect_hello(struct buffer *hello, const char *hex)
{
    assert_int_equal(hello->data[0], FEATURE_LEVEL_MAX);
    expect_hex("a hello", slice_from(hello->data + 1, hello->size - 1), hex);
    buffer_deinit(hello);
}

static void the_hellos_of_agents_and_other_datacenters_keep_their_bytes(void **state)
{
    struct buffer out = {0};
    struct hello_agent hello;
    struct slice origin;

    (void)state;
    hello_agent_put(&out, "d", "n");
    expect_hello(&out, "0164 016e");
    hello_remote_put(&out, "d", "n", "o");
    expect_hello(&out, "0164 016e 016f");

    assert_int_equal(hello_remote_get(SLICE_LITERAL("\11\1d\1n\1o"), &hello, &origin), 7);
    assert_int_equal(hello.level, 9);
    expect_hex("the datacenter", hello.datacenter, "64");
    expect_hex("the node", hello.node, "6e");
    expect_hex("the origin", origin, "6f");
}

static void recode_offer(struct slice bytes, struct buffer *out)
{
    struct repair_offer read;

    assert_true(repair_offer_get(bytes, &read));
    repair_offer_put(out, &read);
}

static void put_packet(struct buffer *out, const struct repair_packet *packet)
{
    char datagram[REPAIR_PACKET_BYTES];

    buffer_append(out, datagram, repair_packet_encrypt(&offer, packet, datagram));
}

static void recode_packet(struct slice bytes, struct buffer *out)
{
    char plain[REPAIR_PACKET_BYTES];
    struct repair_packet packet;

    assert_true(repair_packet_decrypt(&offer, bytes, plain, &packet));
    put_packet(out, &packet);
}

static void stream_repair_keeps_its_bytes(void **state)
{
    struct buffer out = {0};

    (void)state;
    repair_offer_put(&out, &offer);
    expect_codec("an offer", &out, recode_offer,
                 "01 0200 0300000000000000"
                 "0400000000000000000000000000000000000000000000000000000000000005");
    put_packet(&out, &(struct repair_packet){.sequence = 6,
                                             .reply = true,
                                             .time_ms = 7,
                                             .received = 9,
                                             .socket_at = 8,
                                             .skip_seen = 10,
                                             .held = 11,
                                             .skip = 12,
                                             .offset = 13,
                                             .data = SLICE_LITERAL("d")});
    expect_codec("a datagram", &out, recode_packet,
                 "52 0300000000000000 0600000000000000"
                 "ef13fb0375c4a11ba0a0566b3c9d0382ad9eaf7ca398ea0efc776754b430b857a255408bfc36e8fc"
                 "c4a5c530d24df642c9a44f9c47c489fdc8ddc2f2e031fe54");
    EXPECT_NUMBER(REPAIR_BLOCK_BYTES, 1024);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_codes_of_a_connection_keep_their_numbers),
        cmocka_unit_test(the_hellos_of_agents_and_other_datacenters_keep_their_bytes),
        cmocka_unit_test(stream_repair_keeps_its_bytes),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
