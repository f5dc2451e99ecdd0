#ifndef SERVER_GOSSIP_CORE_KEYRING_H
#define SERVER_GOSSIP_CORE_KEYRING_H

/* The keys that encrypt gossip with AES-GCM (Consul's `encrypt` setting). Messages are encrypted
 * with the first key, called the primary key. They can be decrypted with any key, so a running
 * cluster can rotate its key. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    /* Maximum number of keys in the gossip keyring. */
    KEYRING_KEYS_MAX = 16,
    /* Maximum size of a gossip key. */
    KEYRING_KEY_BYTES_MAX = 32,
    KEYRING_NONCE_BYTES = 12,
    /* Bytes that encryption adds to a message: a version byte, the nonce and the authentication
     * tag. */
    KEYRING_OVERHEAD_BYTES = 1 + KEYRING_NONCE_BYTES + 16,
};

struct gossip_key {
    uint8_t size; /* 16, 24 or 32 bytes */
    char bytes[KEYRING_KEY_BYTES_MAX];
};

/* The gossip encryption keys, with the primary key first. A zeroed struct is an empty keyring. */
struct gossip_keyring {
    size_t count;
    struct gossip_key keys[KEYRING_KEYS_MAX];
};

/* The settings `encrypt` and `encrypt_rotation`. */
struct keyring_setting {
    struct gossip_key key; /* Its size is 0 if no key is configured. */
    enum keyring_stage {
        KEYRING_STAGE_NONE,
        KEYRING_STAGE_INSTALL, /* The keyring contains the key. */
        KEYRING_STAGE_USE,     /* It is also the primary key. */
        KEYRING_STAGE_FINISH,  /* It is the only key. */
    } stage;
};

/* Returns whether `key` is installed. */
bool keyring_has(const struct gossip_keyring *keyring, const struct gossip_key *key);
/* Makes the keyring meet the condition of the setting's stage, which must not be NONE. The key must
 * have a valid size. If the keyring is full, the key replaces the last one. */
void keyring_rotate(struct gossip_keyring *keyring, const struct keyring_setting *setting);
/* Adds a copy of `key`. Installing a key that is already present succeeds and changes nothing.
 * Returns NULL on success, or a static error text if the key has an invalid size or the keyring is
 * full. */
const char *keyring_install(struct gossip_keyring *keyring, struct slice key);
/* Makes `key` the primary key. Returns NULL on success, or a static error text if the key is not
 * installed. */
const char *keyring_use(struct gossip_keyring *keyring, struct slice key);
/* Removes `key` if it is installed. Returns NULL on success, or a static error text if it is the
 * primary key. */
const char *keyring_remove(struct gossip_keyring *keyring, struct slice key);

/* Encrypts `plain` with the primary key and appends the result, which is KEYRING_OVERHEAD_BYTES
 * longer than `plain`. `extra` is additional authenticated data. It is not included in the result,
 * but the receiver must supply the same bytes to decrypt. The keyring must not be empty, and a
 * nonce must never be reused. Sets `out->failed` on error. */
void keyring_encrypt(const struct gossip_keyring *keyring, const uint8_t nonce[KEYRING_NONCE_BYTES],
                     struct slice plain, struct slice extra, struct buffer *out);
/* Decrypts `encrypted` by trying each key, and appends the plaintext. Returns false and appends
 * nothing if no key matches, the data was altered, or memory runs out. */
bool keyring_decrypt(const struct gossip_keyring *keyring, struct slice encrypted,
                     struct slice extra, struct buffer *out);

#endif
