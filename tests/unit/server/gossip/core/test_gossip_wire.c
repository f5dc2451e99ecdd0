/* Tests that packets recorded from Consul 1.8.7 agents (tests/conformance/gossip/vectors) are
 * decoded and re-encoded byte for byte, and that invalid packets are rejected. */

#include <dirent.h>
#include <jansson.h>
#include <openssl/evp.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "server/gossip/core/gossip_internal.h"
#include "tests/unit/support/unit.h"

/* VECTORS is the number of recorded Consul packets. INFLATED_MAX is the maximum size of a
 * decompressed packet in bytes. */
enum { VECTORS = 101, INFLATED_MAX = 1024 * 1024 };

static size_t bytes_from_hex(const char *hex, char *out, size_t out_bytes)
{
    const size_t size = strlen(hex) / 2;

    assert_true(size <= out_bytes);
    for (size_t i = 0; i < size; i++) {
        const char digits[3] = {hex[2 * i], hex[2 * i + 1], '\0'};
        out[i] = (char)strtoul(digits, NULL, 16);
    }
    return size;
}

static void expect_same(const char *name, struct slice got, struct slice expected)
{
    if (!slice_equal(got, expected)) {
        fail_msg("%s: written again it has other bytes (%zu, not %zu)", name, got.size,
                 expected.size);
    }
}

/* Decodes a message of `type` and asserts that encoding it gives the same bytes. */
static struct message again(const char *name, enum message_type type, struct reader *reader)
{
    struct buffer out = {0};
    struct message message;
    const char *begin = reader->at;

    if (type < MESSAGE_NODE) {
        (void)reader_u8(reader);
    }
    if (!message_read(reader, &message)) {
        fail_msg("%s: a message of type %d cannot be read", name, type);
    }
    message_write(&out, type, &message);
    expect_same(name, buffer_slice(&out), slice_from(begin, (size_t)(reader->at - begin)));
    buffer_deinit(&out);
    return message;
}

static void again_payload(const char *name, struct slice payload)
{
    struct reader reader = reader_from(payload);

    if (payload.size > 1 && payload.data[0] >= MESSAGE_MEMBER - MESSAGE_SERF &&
        payload.data[0] <= MESSAGE_KEY_RESPONSE - MESSAGE_SERF) {
        (void)again(name, MESSAGE_SERF + payload.data[0], &reader);
    }
}

static void again_message(const char *name, struct slice bytes)
{
    struct reader reader = reader_from(bytes);
    const uint8_t type = (uint8_t)bytes.data[0];
    struct buffer out = {0};

    if (type == MESSAGE_USER) {
        (void)reader_u8(&reader);
        const struct message message = again(name, MESSAGE_SERF + *reader.at, &reader);
        again_payload(name, message.payload);
        return;
    }
    const struct message message = again(name, type, &reader);
    if (type == MESSAGE_ACK && message.payload.size > 0) {
        struct gossip_coordinate coordinate;

        assert_true(gossip_coordinate_read(message.payload, &coordinate));
        gossip_coordinate_write(&coordinate, &out);
        expect_same(name, buffer_slice(&out), message.payload);
    }
    if (type == MESSAGE_PUSH_PULL) {
        for (uint32_t i = 0; i < message.nodes; i++) {
            (void)again(name, MESSAGE_NODE, &reader);
        }
        (void)again(name, MESSAGE_STATE, &reader);
    }
    assert_true(reader_done(&reader));
    buffer_deinit(&out);
}

static void again_packet(const char *name, const char *hex, const struct gossip_keyring *keyring,
                         bool stream)
{
    char bytes[64 * 1024];
    struct slice packet = slice_from(bytes, bytes_from_hex(hex, bytes, sizeof(bytes)));
    struct buffer opened = {0};
    struct buffer encrypted = {0};
    struct buffer inflated = {0};
    struct slice message;

    if (stream) {
        struct gossip_scan scan = {0};

        for (size_t size = 0; size < packet.size; size++) {
            assert_false(gossip_scan_stream(&scan, slice_from(bytes, size)));
        }
        assert_true(gossip_scan_stream(&scan, packet));
    }
    if (keyring->count > 0) {
        const size_t head = stream ? 5 : 0;
        const struct slice extra = slice_from(bytes, head);
        const struct slice body = slice_from(bytes + head, packet.size - head);

        assert_true(keyring_decrypt(keyring, body, extra, &opened));
        keyring_encrypt(keyring, (const uint8_t *)body.data + 1, buffer_slice(&opened), extra,
                        &encrypted);
        expect_same(name, buffer_slice(&encrypted), body);
        packet = buffer_slice(&opened);
    }
    if (!gossip_unwrap(packet, INFLATED_MAX, &inflated, &message)) {
        fail_msg("%s: cannot be unwrapped", name);
    }
    if (message.data[0] == MESSAGE_COMPOUND) {
        const size_t count = (uint8_t)message.data[1];
        const char *at = message.data + 2 + 2 * count;

        for (size_t i = 0; i < count; i++) {
            const uint8_t *size = (const uint8_t *)message.data + 2 + 2 * i;
            again_message(name, slice_from(at, (size_t)(size[0] << 8 | size[1])));
            at += size[0] << 8 | size[1];
        }
    } else {
        again_message(name, message);
    }
    buffer_deinit(&opened);
    buffer_deinit(&encrypted);
    buffer_deinit(&inflated);
}

static size_t again_scene(const char *path)
{
    json_t *scene = json_load_file(path, 0, NULL);
    struct gossip_keyring keyring = {0};
    const char *key = json_string_value(json_object_get(scene, "key"));
    size_t index;
    json_t *packet;

    assert_non_null(scene);
    if (key != NULL) {
        unsigned char bytes[64];
        assert_int_equal(EVP_DecodeBlock(bytes, (const unsigned char *)key, (int)strlen(key)), 33);
        assert_null(keyring_install(&keyring, slice_from((const char *)bytes, 32)));
    }
    json_array_foreach(json_object_get(scene, "packets"), index, packet)
    {
        char name[256];

        (void)snprintf(name, sizeof(name), "%s, packet %zu", strrchr(path, '/') + 1, index + 1);
        again_packet(name, json_string_value(json_object_get(packet, "hex")), &keyring,
                     strcmp(json_string_value(json_object_get(packet, "transport")), "tcp") == 0);
    }
    json_decref(scene);
    return index;
}

static void test_real_packets_are_read_and_written_again(void **state)
{
    DIR *directory = opendir(GOSSIP_VECTORS);
    struct dirent *entry;
    size_t count = 0;

    (void)state;
    assert_non_null(directory);
    while ((entry = readdir(directory)) != NULL) {
        char path[1024];

        (void)snprintf(path, sizeof(path), "%s/%s", GOSSIP_VECTORS, entry->d_name);
        count += strstr(path, ".json") != NULL ? again_scene(path) : 0;
    }
    (void)closedir(directory);
    assert_int_equal(count, VECTORS);
}

static void test_values_of_all_forms_are_read(void **state)
{
    static const struct {
        const char *name, *hex;
        enum pack_kind kind;
        uint64_t number;
    } cases[] = {
        {"nil", "c0", PACK_NIL, 0},
        {"true", "c3", PACK_BOOL, 1},
        {"small", "7f", PACK_NUMBER, 127},
        {"small negative", "ff", PACK_NUMBER, UINT64_MAX},
        {"16 bits", "cd206d", PACK_NUMBER, 8301},
        {"64 bits", "cfffffffffffffffff", PACK_NUMBER, UINT64_MAX},
        {"signed 8 bits", "d0fe", PACK_NUMBER, UINT64_MAX - 1},
        {"signed 64 bits", "d30000000000000001", PACK_NUMBER, 1},
        {"old text", "a26331", PACK_RAW, 2},
        {"new text", "d9026331", PACK_RAW, 2},
        {"bytes", "c4026331", PACK_RAW, 2},
        {"list", "dc0200", PACK_LIST, 512},
        {"map", "82", PACK_MAP, 2},
        {"extension", "c7020a0102", PACK_OTHER, 2},
        {"extension of 16 bytes", "d80a000102030405060708090a0b0c0d0e0f", PACK_OTHER, 0},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char bytes[64];
        const size_t size = bytes_from_hex(cases[i].hex, bytes, sizeof(bytes));
        struct reader reader = reader_from(slice_from(bytes, size));
        struct pack_value value;

        if (!pack_read(&reader, &value) || !reader_done(&reader) || value.kind != cases[i].kind ||
            value.number != cases[i].number) {
            fail_msg("%s: kind %d, number %llu", cases[i].name, value.kind,
                     (unsigned long long)value.number);
        }
        for (size_t cut = 0; cut < size; cut++) {
            reader = reader_from(slice_from(bytes, cut));
            assert_false(pack_read(&reader, &value));
        }
    }
}

static void test_malformed_messages_are_refused(void **state)
{
    static const struct {
        const char *name, *hex;
    } cases[] = {
        {"nothing", ""},
        {"a checksum of something else", "0c00000000008001"},
        {"half a checksum", "0c0000"},
        {"compressed by an unknown way", "0982a4416c676f01a342756600"},
        {"compressed without an end", "0982a4416c676f00a3427566a2ffff"},
        {"a code that the table does not have yet", "0982a4416c676f00a3427566a3040300"},
        {"compressed twice",
         /* decompresses to the bytes 09 80, which start another compressed message */
         "0982a4416c676f00a3427566a409000405"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char bytes[64];
        const size_t size = bytes_from_hex(cases[i].hex, bytes, sizeof(bytes));
        struct buffer inflated = {0};
        struct slice message;

        if (gossip_unwrap(slice_from(bytes, size), 1024, &inflated, &message)) {
            fail_msg("%s: accepted", cases[i].name);
        }
        buffer_deinit(&inflated);
    }
}

/* A small packet that decompresses to more than the size limit must be rejected. The test builds
 * the LZW codes for "aaaa...", the input with the greatest expansion: each code yields one byte
 * more than the previous one. */
static void test_a_decompression_bomb_is_refused(void **state)
{
    char codes[4096];
    struct buffer inflated = {0};
    struct buffer packet = {0};
    struct slice message;
    uint32_t bits = 0;
    unsigned held = 0;
    size_t size = 0;

    (void)state;
    for (uint32_t i = 0, code = 'a'; i < 1200; i++, code = 257 + i) {
        bits |= code << held;
        held += code < 512 ? 9 : code < 1024 ? 10 : 11;
        for (; held >= 8; held -= 8, bits >>= 8) {
            codes[size++] = (char)bits;
        }
    }
    message_write(&packet, MESSAGE_COMPRESS, &(struct message){.buf = slice_from(codes, size)});
    assert_true(packet.size < 1600);
    assert_false(gossip_unwrap(buffer_slice(&packet), 64 * 1024, &inflated, &message));
    assert_in_range(inflated.size, 32 * 1024, 64 * 1024);
    buffer_deinit(&inflated);
    buffer_deinit(&packet);
}

static void test_keys_are_installed_used_and_removed(void **state)
{
    const struct slice first = SLICE_LITERAL("0123456789abcdef");
    const struct slice second = SLICE_LITERAL("fedcba9876543210fedcba9876543210");
    struct gossip_keyring keyring = {0};

    (void)state;
    assert_string_equal(keyring_install(&keyring, SLICE_LITERAL("short")),
                        "key size must be 16, 24 or 32 bytes");
    assert_null(keyring_install(&keyring, first));
    assert_null(keyring_install(&keyring, second));
    assert_null(keyring_install(&keyring, second));
    assert_int_equal(keyring.count, 2);
    assert_string_equal(keyring_remove(&keyring, first), "Removing the primary key is not allowed");
    assert_null(keyring_use(&keyring, second));
    assert_true(slice_equal(slice_from(keyring.keys[0].bytes, keyring.keys[0].size), second));
    assert_null(keyring_remove(&keyring, first));
    assert_int_equal(keyring.count, 1);
    assert_string_equal(keyring_use(&keyring, first), "Requested key is not in the keyring");
}

/* The fields must not keep their previous values, because JSON cannot represent all of them. */
static void test_missing_fields_of_a_coordinate_are_zero(void **state)
{
    static const char *const names[] = {"Adjustment", "Error", "Height"};
    struct gossip_coordinate coordinate = {.error = 1, .adjustment = 1, .height = 1};
    struct buffer bytes = {0};

    (void)state;
    gossip_coordinate_write(&coordinate, &bytes);
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        char *name = memmem(bytes.data, bytes.size, names[i], strlen(names[i]));

        assert_non_null(name);
        name[0] = 'X';
    }
    assert_true(gossip_coordinate_read(buffer_slice(&bytes), &coordinate));
    assert_true(coordinate.error == 0 && coordinate.adjustment == 0 && coordinate.height == 0);
    buffer_deinit(&bytes);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_real_packets_are_read_and_written_again),
        cmocka_unit_test(test_values_of_all_forms_are_read),
        cmocka_unit_test(test_malformed_messages_are_refused),
        cmocka_unit_test(test_a_decompression_bomb_is_refused),
        cmocka_unit_test(test_keys_are_installed_used_and_removed),
        cmocka_unit_test(test_missing_fields_of_a_coordinate_are_zero),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
