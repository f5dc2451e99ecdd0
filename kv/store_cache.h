#ifndef KV_STORE_CACHE_H
#define KV_STORE_CACHE_H

/* Remembers the records that the write transaction has used last. Every command reads the same few
 * settings, and every put needs the size of the record that it replaces. Without the cache, these
 * lookups take a quarter of the time that applying a write needs. The functions cannot fail. */

#include <string.h>

#include "kv/util/slice.h"

enum {
    STORE_CACHE_SLOTS = 32,
    STORE_CACHE_KEY_BYTES_MAX = 96,
    STORE_CACHE_VALUE_BYTES_MAX = 16,
};

struct store_cached {
    uint8_t table;
    uint8_t key_size; /* 0 if the slot is free */
    bool exists;
    size_t value_size;
    char key[STORE_CACHE_KEY_BYTES_MAX];
    char value[STORE_CACHE_VALUE_BYTES_MAX]; /* Valid only if the whole value fits. */
};

struct store_cache {
    struct store_cached slots[STORE_CACHE_SLOTS];
};

static inline void store_cache_clear(struct store_cache *cache)
{
    for (size_t i = 0; i < STORE_CACHE_SLOTS; i++) {
        cache->slots[i].key_size = 0;
    }
}

static inline struct store_cached *store_cache_slot(struct store_cache *cache, unsigned table,
                                                    struct slice key)
{
    return &cache->slots[((size_t)table * 7 + key.size) % STORE_CACHE_SLOTS];
}

/* Returns what is known about a record, or NULL. The result is valid until the next
 * store_cache_set. */
static inline const struct store_cached *store_cache_find(struct store_cache *cache, unsigned table,
                                                          struct slice key)
{
    const struct store_cached *slot = store_cache_slot(cache, table, key);

    return key.size > 0 && slot->key_size == key.size && slot->table == table &&
                   memcmp(slot->key, key.data, key.size) == 0
               ? slot
               : NULL;
}

/* Records the current value of a record. A NULL `value` means that it does not exist. */
static inline void store_cache_set(struct store_cache *cache, unsigned table, struct slice key,
                                   const struct slice *value)
{
    struct store_cached *slot = store_cache_slot(cache, table, key);

    if (key.size == 0 || key.size > STORE_CACHE_KEY_BYTES_MAX) {
        return;
    }
    slot->table = (uint8_t)table;
    slot->key_size = (uint8_t)key.size;
    slot->exists = value != NULL;
    slot->value_size = value != NULL ? value->size : 0;
    memcpy(slot->key, key.data, key.size);
    if (value != NULL && value->size > 0 && value->size <= STORE_CACHE_VALUE_BYTES_MAX) {
        memcpy(slot->value, value->data, value->size);
    }
}

#endif
