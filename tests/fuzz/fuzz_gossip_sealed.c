/* Fuzzes gossip encryption. A member with a key must reject unencrypted input. Any input must
 * survive an encrypt and decrypt round trip, and decryption must fail if one bit is changed. The
 * member then receives the input correctly encrypted. */

#include "tests/fuzz/gossip_member.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const char key[] = "0123456789abcdef";
    const struct gossip_address from = {.ip = {192, 0, 2, 9}, .ip_size = 4, .port = 8301};
    const struct slice plain = slice_from((const char *)data, size);
    struct gossip *member = fuzz_member("m1", key);
    const struct gossip_keyring *keyring = gossip_keyring(member);
    const uint8_t nonce[KEYRING_NONCE_BYTES] = {1};
    struct buffer encrypted = {0};
    struct buffer opened = {0};
    struct errmsg err;

    gossip_receive(member, 1, &from, plain);
    assert(gossip_counters(member)->dropped == 1);
    assert(!gossip_receive_response(member, 1, plain, &err));

    keyring_encrypt(keyring, nonce, plain, SLICE_LITERAL("head"), &encrypted);
    assert(keyring_decrypt(keyring, buffer_slice(&encrypted), SLICE_LITERAL("head"), &opened));
    assert(slice_equal(buffer_slice(&opened), plain));
    assert(!keyring_decrypt(keyring, buffer_slice(&encrypted), SLICE_LITERAL("heat"), &opened));
    encrypted.data[encrypted.size - 1 - size % encrypted.size] ^= 1;
    assert(!keyring_decrypt(keyring, buffer_slice(&encrypted), SLICE_LITERAL("head"), &opened));

    buffer_clear(&encrypted);
    keyring_encrypt(keyring, nonce, plain, SLICE_EMPTY, &encrypted);
    gossip_receive(member, 2, &from, buffer_slice(&encrypted));
    (void)fuzz_tick(member, 2, 3);
    buffer_deinit(&encrypted);
    buffer_deinit(&opened);
    gossip_free(member);
    return 0;
}
