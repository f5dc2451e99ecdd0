#ifndef KV_UTIL_HASH_TABLE_H
#define KV_UTIL_HASH_TABLE_H

/* A growing hash table with chaining. It is intrusive: each item embeds a struct hash_link, and the
 * table allocates only its buckets. The table knows hashes but not keys, so a lookup yields every
 * item with the given hash, and the caller compares their keys.
 *
 * The low bits of a hash select the bucket. If an attacker can choose the keys, the caller must
 * seed its hash function. The table never shrinks, and is not thread-safe. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The fields are private. An item must not move while it is in a table. */
struct hash_link {
    struct hash_link *next; /* The next item in the same bucket. */
    uint32_t hash;
};

/* A zeroed struct is an empty table. The owner may read `count`. */
struct hash_table {
    struct hash_link **buckets;
    size_t bucket_count; /* 0 or a power of two. */
    size_t count;
};

/* Frees the buckets and leaves the table empty. Does not touch the items. */
void hash_table_deinit(struct hash_table *table);

/* Prepares the table for one more item. Returns false only if the table has no buckets yet and
 * memory runs out. A table that cannot grow still works, with longer chains. */
bool hash_table_reserve(struct hash_table *table);
/* Adds an item, which the table borrows until it is removed. Call hash_table_reserve first, unless
 * the item replaces one that was removed. Cannot fail. */
void hash_table_insert(struct hash_table *table, struct hash_link *link, uint32_t hash);
/* Removes an item, which must be in the table. */
void hash_table_remove(struct hash_table *table, struct hash_link *link);

/* Returns the first item in bucket `*position` or a later one, and advances `*position` to that
 * bucket. Returns NULL if there is none. To empty a table, start at position 0 and remove each
 * item that this function returns. */
struct hash_link *hash_table_first_from(const struct hash_table *table, size_t *position);

static inline struct hash_link *hash_chain_find(struct hash_link *link, uint32_t hash)
{
    while (link != NULL && link->hash != hash) {
        link = link->next;
    }
    return link;
}

/* Returns the most recently inserted item with this hash, or NULL. */
static inline struct hash_link *hash_table_find(const struct hash_table *table, uint32_t hash)
{
    if (table->count == 0) {
        return NULL;
    }
    return hash_chain_find(table->buckets[hash & (table->bucket_count - 1)], hash);
}

/* Returns the next older item with the same hash as `link`, or NULL. */
static inline struct hash_link *hash_table_find_next(const struct hash_link *link)
{
    return hash_chain_find(link->next, link->hash);
}

#endif
