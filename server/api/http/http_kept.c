/* Holds the kept bodies of a server or agent within their limit. */

#include "server/api/http/http_kept.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"

void http_kept_drop(struct http_server *http, struct http_kept *kept)
{
    struct http_kept_table *table = &http->sharing.kept;

    assert(kept->pins == 0);
    hash_table_remove(&table->by_hash, &kept->link);
    TAILQ_REMOVE(&table->by_use, kept, entry);
    table->bytes -= kept->bytes;
    budget_pool_set(BUDGET_SHARED, &kept->bytes, 0);
    if (kept->body != NULL) {
        kept->body->is_kept = false;
    }
    http_body_unref(kept->body);
    buffer_deinit(&kept->key);
    free(kept);
}

/* Drops the least recently used entries until `bytes` more fit. Returns false if they do not. */
static bool kept_make_space(struct http_server *http, size_t bytes)
{
    const struct http_kept_table *table = &http->sharing.kept;
    struct http_kept *next = TAILQ_FIRST(&table->by_use);

    while (next != NULL && table->bytes + bytes > HTTP_KEPT_BYTES_MAX) {
        struct http_kept *kept = next;

        next = TAILQ_NEXT(kept, entry);
        if (kept->pins == 0) {
            http_kept_drop(http, kept);
        }
    }
    return table->bytes + bytes <= HTTP_KEPT_BYTES_MAX &&
           !budget_pool_is_full(BUDGET_SHARED, bytes);
}

struct http_kept *http_kept_add(struct http_server *http, uint32_t hash, struct slice key,
                                uint64_t id, size_t size)
{
    struct http_kept_table *table = &http->sharing.kept;
    const size_t bytes = sizeof(struct http_kept) + sizeof(struct http_body) + key.size + size;

    if (!kept_make_space(http, bytes) || !hash_table_reserve(&table->by_hash)) {
        return NULL;
    }
    struct http_kept *kept = calloc(1, sizeof(*kept));

    if (kept == NULL) {
        return NULL;
    }
    kept->id = id;
    budget_pool_set(BUDGET_SHARED, &kept->bytes, bytes);
    table->bytes += bytes;
    hash_table_insert(&table->by_hash, &kept->link, hash);
    TAILQ_INSERT_TAIL(&table->by_use, kept, entry);
    buffer_append_slice(&kept->key, key);
    if (kept->key.failed) {
        http_kept_drop(http, kept);
        return NULL;
    }
    return kept;
}

bool http_kept_fill(struct http_kept *kept, struct buffer *bytes)
{
    assert(kept->body == NULL);
    kept->body = bytes->failed ? NULL : http_body_new(bytes);
    if (kept->body == NULL) {
        buffer_deinit(bytes);
        return false;
    }
    kept->body->is_kept = true;
    return true;
}

struct http_kept *http_kept_find(struct http_server *http, uint32_t hash, struct slice key,
                                 uint64_t id)
{
    struct http_kept_table *table = &http->sharing.kept;

    for (struct hash_link *link = hash_table_find(&table->by_hash, hash); link != NULL;
         link = hash_table_find_next(link)) {
        struct http_kept *kept = CONTAINER_OF(link, struct http_kept, link);

        if (kept->id == id && slice_equal(buffer_slice(&kept->key), key)) {
            TAILQ_REMOVE(&table->by_use, kept, entry);
            TAILQ_INSERT_TAIL(&table->by_use, kept, entry);
            return kept;
        }
    }
    return NULL;
}

void http_kept_close(struct http_server *http)
{
    struct http_kept_table *table = &http->sharing.kept;

    while (!TAILQ_EMPTY(&table->by_use)) {
        http_kept_drop(http, TAILQ_FIRST(&table->by_use));
    }
    assert(table->bytes == 0);
    hash_table_deinit(&table->by_hash);
    free(table->latest);
    table->latest = NULL;
}
