/* Keeps service names and their tags in one hash table. */

#include "server/api/v1/service_names.h"

#include <assert.h>
#include <stddef.h>
#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/hash_table.h"
#include "kv/util/macros.h"
#include "server/base/random.h"

/* What a name or tag counts towards the limit, beyond its text. This also bounds the number of tags
 * that one step sorts. */
enum { WORD_COST_BYTES = 256 };
enum { BLOCK_BYTES = 16 * 1024 };

/* A service name, or one of its tags. */
struct word {
    struct hash_link link;
    const struct word *owner; /* the name of a tag, or NULL for a name */
    struct word *tags;        /* the first tag of a name, or the next tag of a tag's owner */
    size_t size;
    char text[];
};

/* Memory for words. A malloc() and free() for each would take a fifth of the listing's time. */
struct block {
    struct block *next;
    size_t left; /* the number of unused units, which are the first */
    max_align_t units[];
};

struct service_names {
    struct hash_table words;
    uint64_t seed;
    struct block *blocks;
    struct listing_order *order;
    size_t bytes;
};

struct service_names *service_names_new(void)
{
    struct service_names *names = calloc(1, sizeof(*names));

    if (names == NULL || (names->order = listing_order_new()) == NULL) {
        free(names);
        return NULL;
    }
    random_bytes(&names->seed, sizeof(names->seed));
    return names;
}

void service_names_free(struct service_names *names)
{
    if (names == NULL) {
        return;
    }
    for (struct block *block; (block = names->blocks) != NULL; free(block)) {
        names->blocks = block->next;
    }
    hash_table_deinit(&names->words);
    listing_order_free(names->order);
    free(names);
}

/* Returns memory for a word, which lasts as long as `names`, or NULL. */
static struct word *word_allocate(struct service_names *names, size_t text_size)
{
    const size_t units = (sizeof(struct word) + text_size) / sizeof(max_align_t) + 1;
    struct block *block = names->blocks;

    if (block == NULL || block->left < units) {
        const size_t count = max_u64(units, BLOCK_BYTES / sizeof(max_align_t));

        block = malloc(sizeof(*block) + count * sizeof(max_align_t));
        if (block == NULL) {
            return NULL;
        }
        *block = (struct block){.next = names->blocks, .left = count};
        names->blocks = block;
    }
    block->left -= units;
    return (void *)&block->units[block->left];
}

static uint32_t word_hash(const struct service_names *names, const struct word *owner,
                          struct slice text)
{
    const uint64_t hash = hash_slice(hash_step(names->seed, (uintptr_t)owner), text);

    /* The lower half alone would depend only on the low bits of the seed. */
    return (uint32_t)(hash ^ hash >> 32);
}

static struct word *word_find(const struct service_names *names, const struct word *owner,
                              struct slice text, uint32_t hash)
{
    for (struct hash_link *link = hash_table_find(&names->words, hash); link != NULL;
         link = hash_table_find_next(link)) {
        struct word *word = CONTAINER_OF(link, struct word, link);

        if (word->owner == owner && slice_equal(slice_from(word->text, word->size), text)) {
            return word;
        }
    }
    return NULL;
}

/* Finds or adds a tag of `owner`, or a name if that is NULL. Returns NULL if `txn` has failed. */
static struct word *word_add(struct service_names *names, struct store_txn *txn, struct word *owner,
                             struct slice text)
{
    const uint32_t hash = word_hash(names, owner, text);
    struct word *word = word_find(names, owner, text, hash);

    if (word != NULL) {
        return word;
    }
    names->bytes += WORD_COST_BYTES + text.size;
    if (!listing_order_fits(txn, names->bytes)) {
        return NULL;
    }
    word = hash_table_reserve(&names->words) ? word_allocate(names, text.size) : NULL;
    if (word == NULL) {
        store_fail(txn, STORE_ENOMEM);
        return NULL;
    }
    *word = (struct word){.owner = owner, .size = text.size};
    slice_copy(text, word->text);
    hash_table_insert(&names->words, &word->link, hash);
    if (owner == NULL) {
        listing_order_add(names->order, txn, 0, text);
    } else {
        word->tags = owner->tags;
        owner->tags = word;
    }
    return word;
}

void service_names_add(struct service_names *names, struct store_txn *txn, struct slice name,
                       struct strings tags)
{
    struct word *owner = word_add(names, txn, NULL, name);
    struct reader it = strings_begin(tags);
    struct slice tag;

    while (owner != NULL && strings_next(&it, &tag)) {
        word_add(names, txn, owner, tag);
    }
}

static int tags_compare(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

bool service_names_put_next(struct service_names *names, struct listing *listing)
{
    struct buffer *sorted = &listing->scratch;
    struct slice text;

    if (!listing_order_next(names->order, &text)) {
        return false;
    }
    const struct word *name = word_find(names, NULL, text, word_hash(names, NULL, text));

    assert(name != NULL);
    buffer_clear(sorted);
    for (const struct word *tag = name->tags; tag != NULL; tag = tag->tags) {
        const struct slice one = slice_from(tag->text, tag->size);

        buffer_append(sorted, &one, sizeof(one));
    }
    struct slice *tags = (void *)sorted->data;
    const size_t count = sorted->size / sizeof(*tags);

    store_require_memory(listing->txn, !sorted->failed);
    if (count > 1) {
        qsort(tags, count, sizeof(*tags), tags_compare);
    }
    listing_open_member(listing, text);
    buffer_append_char(listing->out, '[');
    for (size_t i = 0; i < count; i++) {
        json_next(listing->out);
        json_put_string(listing->out, tags[i]);
    }
    buffer_append_char(listing->out, ']');
    return true;
}
