/* A memo as a tree of the C library. */

#include "kv/memo.h"

#include <search.h>
#include <stdlib.h>

struct memo_entry {
    enum memo_kind kind;
    struct slice name; /* In a stored entry, its bytes follow the struct. */
    struct buffer value;
};

static int entry_compare(const void *left, const void *right)
{
    const struct memo_entry *a = left, *b = right;

    if (a->kind != b->kind) {
        return a->kind < b->kind ? -1 : 1;
    }
    return a->kind < MEMO_CHANGE ? slice_compare_nocase(a->name, b->name)
                                 : slice_compare(a->name, b->name);
}

static void entry_free(void *entry)
{
    buffer_deinit(&((struct memo_entry *)entry)->value);
    free(entry);
}

struct buffer *memo_find(const struct memo *memo, enum memo_kind kind, struct slice name)
{
    const struct memo_entry wanted = {.kind = kind, .name = name};
    struct memo_entry *const *found = tfind(&wanted, &memo->root, entry_compare);

    return found != NULL ? &(*found)->value : NULL;
}

struct buffer *memo_get(struct memo *memo, struct store_txn *txn, enum memo_kind kind,
                        struct slice name)
{
    struct buffer *value = memo_find(memo, kind, name);

    if (value != NULL) {
        return value;
    }
    struct memo_entry *entry = malloc(sizeof(*entry) + name.size);

    if (entry != NULL) {
        *entry = (struct memo_entry){.kind = kind, .name = {(const char *)(entry + 1), name.size}};
        if (name.size > 0) {
            memcpy(entry + 1, name.data, name.size);
        }
        if (tsearch(entry, &memo->root, entry_compare) != NULL) {
            return &entry->value;
        }
    }
    free(entry);
    store_fail(txn, STORE_ENOMEM);
    return NULL;
}

bool memo_is_first(struct memo *memo, struct store_txn *txn, enum memo_kind kind, struct slice name)
{
    return memo == NULL ||
           (memo_find(memo, kind, name) == NULL && memo_get(memo, txn, kind, name) != NULL);
}

void memo_clear(struct memo *memo)
{
    tdestroy(memo->root, entry_free);
    memo->root = NULL;
}
