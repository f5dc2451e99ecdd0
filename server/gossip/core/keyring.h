#ifndef SERVER_GOSSIP_CORE_KEYRING_H
#define SERVER_GOSSIP_CORE_KEYRING_H

/* The keys that seal gossip (Consul's `encrypt`): AES-GCM. The first key seals, each may open, so
 * that a running cluster can change its key. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    KEYRING_KEYS_MAX = 16,
    KEYRING_KEY_BYTES_MAX = 32,
    KEYRING_NONCE_BYTES = 12,
    KEYRING_OVERHEAD_BYTES = 1 + KEYRING_NONCE_BYTES + 16, /* version, nonce; tag */
};

struct gossip_key {
    uint8_t size; /* 16, 24 or 32 */
    char bytes[KEYRING_KEY_BYTES_MAX];
};

/* All zero: no keys. */
struct gossip_keyring {
    size_t count;
    struct gossip_key keys[KEYRING_KEYS_MAX];
};

/* Each returns NULL, or why nothing has changed. */
const char *keyring_install(struct gossip_keyring *keyring, struct slice key); /* known: no error */
const char *keyring_use(struct gossip_keyring *keyring, struct slice key);     /* it seals now */
const char *keyring_remove(struct gossip_keyring *keyring, struct slice key);

/* Appends `plain` as sealed by the first key, KEYRING_OVERHEAD_BYTES longer. `extra` is not sent,
 * but whoever opens must know it. A nonce is used once. */
void keyring_seal(const struct gossip_keyring *keyring, const uint8_t nonce[KEYRING_NONCE_BYTES],
                  struct slice plain, struct slice extra, struct buffer *out);
/* Appends what was sealed. False: no key fits, or a bit is wrong; nothing was appended. */
bool keyring_open(const struct gossip_keyring *keyring, struct slice sealed, struct slice extra,
                  struct buffer *out);

#endif
