/* Manages the gossip keyring, and encrypts and decrypts messages with AES-GCM. */

#include "server/gossip/core/keyring.h"

#include <assert.h>
#include <openssl/evp.h>

enum { ENCRYPTION_VERSION = 1, TAG_BYTES = 16 };

static const EVP_CIPHER *cipher_of(size_t key_bytes)
{
    switch (key_bytes) {
    case 16:
        return EVP_aes_128_gcm();
    case 24:
        return EVP_aes_192_gcm();
    case 32:
        return EVP_aes_256_gcm();
    }
    return NULL;
}

/* Returns the index of `key`, or keyring->count if it is not installed. */
static size_t keyring_position(const struct gossip_keyring *keyring, struct slice key)
{
    size_t position = 0;

    while (position < keyring->count &&
           !slice_equal(key,
                        slice_from(keyring->keys[position].bytes, keyring->keys[position].size))) {
        position++;
    }
    return position;
}

const char *keyring_install(struct gossip_keyring *keyring, struct slice key)
{
    if (cipher_of(key.size) == NULL) {
        return "key size must be 16, 24 or 32 bytes";
    }
    if (keyring_position(keyring, key) < keyring->count) {
        return NULL;
    }
    if (keyring->count == KEYRING_KEYS_MAX) {
        return "the key ring is full: remove a key first";
    }
    struct gossip_key *added = &keyring->keys[keyring->count++];
    added->size = (uint8_t)key.size;
    memcpy(added->bytes, key.data, key.size);
    return NULL;
}

const char *keyring_use(struct gossip_keyring *keyring, struct slice key)
{
    const size_t position = keyring_position(keyring, key);

    if (position == keyring->count) {
        return "Requested key is not in the keyring";
    }
    const struct gossip_key chosen = keyring->keys[position];
    memmove(&keyring->keys[1], &keyring->keys[0], position * sizeof(chosen));
    keyring->keys[0] = chosen;
    return NULL;
}

const char *keyring_remove(struct gossip_keyring *keyring, struct slice key)
{
    const size_t position = keyring_position(keyring, key);

    if (position == keyring->count) {
        return NULL;
    }
    if (position == 0) {
        return "Removing the primary key is not allowed";
    }
    keyring->count--;
    memmove(&keyring->keys[position], &keyring->keys[position + 1],
            (keyring->count - position) * sizeof(keyring->keys[0]));
    return NULL;
}

bool keyring_has(const struct gossip_keyring *keyring, const struct gossip_key *key)
{
    return keyring_position(keyring, slice_from(key->bytes, key->size)) < keyring->count;
}

void keyring_rotate(struct gossip_keyring *keyring, const struct keyring_setting *setting)
{
    const struct slice key = slice_from(setting->key.bytes, setting->key.size);

    if (keyring_install(keyring, key) != NULL) {
        keyring->keys[KEYRING_KEYS_MAX - 1] = setting->key;
    }
    if (setting->stage >= KEYRING_STAGE_USE) {
        (void)keyring_use(keyring, key); /* The key is installed. */
    }
    if (setting->stage == KEYRING_STAGE_FINISH) {
        keyring->count = 1;
    }
}

void keyring_encrypt(const struct gossip_keyring *keyring, const uint8_t nonce[KEYRING_NONCE_BYTES],
                     struct slice plain, struct slice extra, struct buffer *out)
{
    const struct gossip_key *key = &keyring->keys[0];
    int size = 0;

    assert(keyring->count > 0);
    assert(plain.size < INT32_MAX);
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    char *at = buffer_reserve(out, plain.size + KEYRING_OVERHEAD_BYTES);
    if (context == NULL || at == NULL) {
        out->failed = true;
        EVP_CIPHER_CTX_free(context);
        return;
    }
    unsigned char *body = (unsigned char *)at + 1 + KEYRING_NONCE_BYTES;
    at[0] = ENCRYPTION_VERSION;
    memcpy(at + 1, nonce, KEYRING_NONCE_BYTES);
    const bool encrypted =
        EVP_EncryptInit_ex(context, cipher_of(key->size), NULL, (const unsigned char *)key->bytes,
                           nonce) == 1 &&
        EVP_EncryptUpdate(context, NULL, &size, (const unsigned char *)extra.data,
                          (int)extra.size) == 1 &&
        EVP_EncryptUpdate(context, body, &size, (const unsigned char *)plain.data,
                          (int)plain.size) == 1 &&
        EVP_EncryptFinal_ex(context, body + plain.size, &size) == 1 &&
        EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, TAG_BYTES, body + plain.size) == 1;
    EVP_CIPHER_CTX_free(context);
    if (encrypted) {
        out->size += plain.size + KEYRING_OVERHEAD_BYTES;
    } else {
        out->failed = true;
    }
}

bool keyring_decrypt(const struct gossip_keyring *keyring, struct slice encrypted,
                     struct slice extra, struct buffer *out)
{
    bool opened = false;
    int size = 0;

    if (encrypted.size < KEYRING_OVERHEAD_BYTES || encrypted.size > INT32_MAX ||
        encrypted.data[0] != ENCRYPTION_VERSION) {
        return false;
    }
    const size_t plain_bytes = encrypted.size - KEYRING_OVERHEAD_BYTES;
    const unsigned char *nonce = (const unsigned char *)encrypted.data + 1;
    const unsigned char *body = nonce + KEYRING_NONCE_BYTES;
    char tag[TAG_BYTES];
    memcpy(tag, body + plain_bytes, TAG_BYTES);

    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    unsigned char *at = (unsigned char *)buffer_reserve(out, plain_bytes);
    for (size_t i = 0; i < keyring->count && context != NULL && at != NULL && !opened; i++) {
        const struct gossip_key *key = &keyring->keys[i];

        opened = EVP_DecryptInit_ex(context, cipher_of(key->size), NULL,
                                    (const unsigned char *)key->bytes, nonce) == 1 &&
                 EVP_DecryptUpdate(context, NULL, &size, (const unsigned char *)extra.data,
                                   (int)extra.size) == 1 &&
                 EVP_DecryptUpdate(context, at, &size, body, (int)plain_bytes) == 1 &&
                 EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_SET_TAG, TAG_BYTES, tag) == 1 &&
                 EVP_DecryptFinal_ex(context, at + plain_bytes, &size) == 1;
    }
    EVP_CIPHER_CTX_free(context);
    out->size += opened ? plain_bytes : 0;
    return opened;
}
