/* An intrusive hash table that keeps at least as many buckets as items. */

#include "kv/util/hash_table.h"

#include <assert.h>
#include <stdlib.h>

enum { BUCKETS_MIN = 16 }; /* Must be a power of two. */

static struct hash_link **table_bucket(const struct hash_table *table, uint32_t hash)
{
    assert(table->bucket_count > 0);
    return &table->buckets[hash & (table->bucket_count - 1)];
}

void hash_table_deinit(struct hash_table *table)
{
    free(table->buckets);
    *table = (struct hash_table){0};
}

bool hash_table_reserve(struct hash_table *table)
{
    const size_t old_count = table->bucket_count;

    if (table->count < old_count) {
        return true;
    }
    const size_t new_count = old_count == 0 ? BUCKETS_MIN : 2 * old_count;
    struct hash_link **buckets = calloc(new_count, sizeof(struct hash_link *));

    if (buckets == NULL) {
        return old_count > 0;
    }
    /* One more bit of the hash splits each chain in two. Appending keeps the items in order. */
    for (size_t i = 0; i < old_count; i++) {
        struct hash_link **tails[2] = {&buckets[i], &buckets[i + old_count]};

        for (struct hash_link *link = table->buckets[i]; link != NULL; link = link->next) {
            const size_t half = (link->hash & old_count) != 0;

            *tails[half] = link;
            tails[half] = &link->next;
        }
        *tails[0] = NULL;
        *tails[1] = NULL;
    }
    free(table->buckets);
    table->buckets = buckets;
    table->bucket_count = new_count;
    return true;
}

void hash_table_insert(struct hash_table *table, struct hash_link *link, uint32_t hash)
{
    struct hash_link **bucket = table_bucket(table, hash);

    *link = (struct hash_link){.next = *bucket, .hash = hash};
    *bucket = link;
    table->count++;
}

void hash_table_remove(struct hash_table *table, struct hash_link *link)
{
    struct hash_link **at = table_bucket(table, link->hash);

    while (*at != link) {
        assert(*at != NULL);
        at = &(*at)->next;
    }
    *at = link->next;
    table->count--;
}

struct hash_link *hash_table_first_from(const struct hash_table *table, size_t *position)
{
    for (; *position < table->bucket_count; (*position)++) {
        if (table->buckets[*position] != NULL) {
            return table->buckets[*position];
        }
    }
    return NULL;
}
