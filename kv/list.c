/* Listing of KV entries in steps of bounded size. */

#include "kv/list.h"

#include <assert.h>
#include <string.h>

int kv_list_begin(struct kv_list *list, struct store_txn *txn, struct slice prefix,
                  struct buffer *last)
{
    list->prefix = prefix;
    list->key = SLICE_EMPTY;
    list->count = 0;
    return last->size == 0 ? kv_scan_begin(&list->scan, txn, prefix)
                           : kv_scan_from(&list->scan, txn, prefix, buffer_slice(last));
}

int kv_list_next(struct kv_list *list, struct kv_entry *entry, uint64_t *index)
{
    const int rc = kv_scan_next(&list->scan, entry);

    if (rc == STORE_OK) {
        list->key = entry->key;
        list->count++;
        *index = entry->modify_index > *index ? entry->modify_index : *index;
    }
    return rc;
}

bool kv_list_full(const struct kv_list *list)
{
    return list->count >= KV_LIST_COUNT_MAX;
}

int kv_list_end(struct kv_list *list, int rc, struct buffer *last, bool *listed)
{
    if (rc == STORE_OK) {
        assert(list->count > 0);
        buffer_clear(last);
        buffer_append_slice(last, list->key);
        /* Appending a NUL gives the smallest key after the last one read, where the next step
         * resumes. */
        buffer_append_char(last, '\0');
    } else if (rc == STORE_ENOTFOUND) {
        *listed = true;
        buffer_clear(last);
        /* kv_list_index scans the tombstones next, starting at the prefix. */
        buffer_append_slice(last, list->prefix);
        rc = STORE_OK;
    }
    kv_scan_end(&list->scan); /* End the scan last, because list->key may point into its memory. */
    return last->failed ? STORE_ENOMEM : rc;
}

int kv_list_index(struct store_txn *txn, struct slice prefix, struct buffer *last, uint64_t *index,
                  bool *done)
{
    bool more = false;
    int rc = STORE_OK;

    if (prefix.size == 0) {
        /* A listing without a prefix uses the Raft index of the whole KV table, which is read below
         * if `*index` is 0. */
        *index = 0;
    } else {
        rc = kv_tombstone_index(txn, prefix, last, KV_LIST_TOMBSTONES_MAX, index, &more);
    }
    if (rc != STORE_OK || more) {
        return rc;
    }
    *done = true;
    return *index == 0 ? kv_index(txn, index) : STORE_OK;
}

bool kv_list_name(struct buffer *name, struct slice key, struct slice prefix,
                  struct slice separator)
{
    if (separator.size > 0 && key.size >= prefix.size + separator.size) {
        const char *found =
            memmem(key.data + prefix.size, key.size - prefix.size, separator.data, separator.size);

        if (found != NULL) {
            key.size = (size_t)(found - key.data) + separator.size;
        }
    }
    if (slice_equal(key, buffer_slice(name))) {
        return false;
    }
    buffer_clear(name);
    buffer_append_slice(name, key);
    return true;
}
