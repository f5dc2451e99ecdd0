/* Reading, writing, locking and deleting KV entries. */

#include "kv/kv.h"

#include <assert.h>
#include <endian.h>

#include "kv/journal_hook.h"
#include "kv/store_internal.h"

/* A record consists of flags, LockIndex, CreateIndex and ModifyIndex (u64 each), the session ID,
 * and then the value. */
enum { KV_RECORD_HEAD_BYTES = 4 * sizeof(uint64_t) + UUID_BYTES };

/* Keys under a prefix are collected and then deleted in batches of this size, because a write would
 * invalidate a running scan. */
enum { KV_BATCH_COUNT = 256 };

#define KV_INDEX_NAME SLICE_LITERAL("kvs")
/* The key in STORE_SETTING of the tombstone at which the next step of the reaping begins. */
#define KV_REAP_FROM_KEY SLICE_LITERAL("reap-from")
#define KV_TOMBSTONE_INDEX_NAME SLICE_LITERAL("tombstones")

static const struct uuid kv_no_session;

int kv_entry_decode(struct slice key, struct slice record, struct kv_entry *out)
{
    struct reader reader = reader_from(record);
    struct kv_entry entry = {.key = key};

    entry.flags = reader_u64(&reader);
    entry.lock_index = reader_u64(&reader);
    entry.create_index = reader_u64(&reader);
    entry.modify_index = reader_u64(&reader);
    entry.session = reader_uuid(&reader);
    if (reader.failed || entry.create_index == 0 || entry.create_index > entry.modify_index) {
        return STORE_ECORRUPT;
    }
    entry.value = slice_from(reader.at, (size_t)(reader.end - reader.at));
    *out = entry;
    return STORE_OK;
}

static void kv_entry_encode_head(const struct kv_entry *entry, char head[KV_RECORD_HEAD_BYTES])
{
    const uint64_t numbers[] = {htole64(entry->flags), htole64(entry->lock_index),
                                htole64(entry->create_index), htole64(entry->modify_index)};

    assert(entry->create_index > 0);
    assert(entry->create_index <= entry->modify_index);
    memcpy(head, numbers, sizeof(numbers));
    memcpy(head + sizeof(numbers), entry->session.bytes, UUID_BYTES);
}

void kv_entry_encode(struct buffer *out, const struct kv_entry *entry)
{
    char head[KV_RECORD_HEAD_BYTES];

    kv_entry_encode_head(entry, head);
    buffer_append(out, head, sizeof(head));
    buffer_append_slice(out, entry->value);
}

static int kv_entry_put(struct store_txn *txn, const struct kv_entry *entry)
{
    char head[KV_RECORD_HEAD_BYTES];

    kv_entry_encode_head(entry, head);
    return store_put_parts(txn, STORE_KV, entry->key, slice_from(head, sizeof(head)), entry->value);
}

/* --- reading --- */

int kv_get(struct store_txn *txn, struct slice key, struct kv_entry *out)
{
    struct slice record;
    const int rc = store_get(txn, STORE_KV, key, &record);

    if (rc != 0) {
        return rc;
    }
    return kv_entry_decode(key, record, out);
}

int kv_index(struct store_txn *txn, uint64_t *index)
{
    uint64_t changed;
    uint64_t deleted;

    int rc = store_index_get(txn, KV_INDEX_NAME, &changed);
    if (rc == 0) {
        rc = store_index_get(txn, KV_TOMBSTONE_INDEX_NAME, &deleted);
    }
    if (rc == 0) {
        *index = changed > deleted ? changed : deleted;
    }
    return rc;
}

int kv_scan_begin(struct kv_scan *scan, struct store_txn *txn, struct slice prefix)
{
    return store_scan_begin(&scan->scan, txn, STORE_KV, prefix);
}

int kv_scan_from(struct kv_scan *scan, struct store_txn *txn, struct slice prefix,
                 struct slice from)
{
    return store_scan_from(&scan->scan, txn, STORE_KV, prefix, from);
}

int kv_scan_next(struct kv_scan *scan, struct kv_entry *out)
{
    struct slice key;
    struct slice record;
    const int rc = store_scan_next(&scan->scan, &key, &record);

    if (rc != 0) {
        return rc;
    }
    return kv_entry_decode(key, record, out);
}

void kv_scan_end(struct kv_scan *scan)
{
    store_scan_end(&scan->scan);
}

int kv_tombstone_index(struct store_txn *txn, struct slice prefix, struct buffer *from, size_t max,
                       uint64_t *index, bool *more)
{
    struct store_scan scan;
    struct slice key = SLICE_EMPTY;
    struct slice record;
    uint64_t highest = *index;
    size_t count = 0;

    int rc = store_scan_from(&scan, txn, STORE_TOMBSTONE, prefix, buffer_slice(from));
    if (rc != 0) {
        return rc;
    }
    while (count < max && (rc = store_scan_next(&scan, &key, &record)) == 0) {
        uint64_t deleted;

        rc = store_number_decode(record, &deleted);
        if (rc != 0) {
            break;
        }
        if (deleted > highest) {
            highest = deleted;
        }
        count++;
    }
    if (rc == 0) {
        buffer_clear(from);
        buffer_append_slice(from, key);
        /* Appending a NUL gives the smallest key after `key`, where the next call resumes. */
        buffer_append_char(from, '\0');
    }
    store_scan_end(&scan);
    if (from->failed) {
        return STORE_ENOMEM;
    }
    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    *more = rc == 0;
    *index = highest;
    return STORE_OK;
}

/* --- writing --- */

/* Adds or removes the STORE_SESSION_KEY record that says that `session` holds `key`. */
static int kv_holding_change(struct store_txn *txn, const struct uuid *session, struct slice key,
                             bool held)
{
    struct buffer name = {0};
    int rc = STORE_ENOMEM;

    buffer_append(&name, session->bytes, UUID_BYTES);
    buffer_append_slice(&name, key);
    if (!name.failed) {
        rc = held ? store_put(txn, STORE_SESSION_KEY, buffer_slice(&name), SLICE_EMPTY)
                  : store_delete(txn, STORE_SESSION_KEY, buffer_slice(&name));
    }
    buffer_deinit(&name);
    return !held && rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
}

/* Records that the lock on `key` passes from one session to another, and notifies the journal hook.
 * A zero UUID means no holder. `to` is NULL if the key is being deleted. */
static int kv_holder_change(struct store_txn *txn, struct slice key, const struct uuid *from,
                            const struct uuid *to)
{
    int rc = STORE_OK;

    if (to != NULL && uuid_equal(from, to)) {
        return STORE_OK;
    }
    if (!uuid_is_zero(from)) {
        journal_hook_notify(txn, to == NULL ? JOURNAL_HOOK_DELETED : JOURNAL_HOOK_RELEASED, from,
                            key);
        rc = kv_holding_change(txn, from, key, false);
    }
    if (rc == 0 && to != NULL && !uuid_is_zero(to)) {
        journal_hook_notify(txn, JOURNAL_HOOK_ACQUIRED, to, key);
        rc = kv_holding_change(txn, to, key, true);
    }
    return rc;
}

/* Reads the entry that a write is about to replace, or an all-zero entry if there is none. The
 * slices in `previous` are valid until the next write. */
static int kv_find(struct store_txn *txn, struct slice key, struct kv_entry *previous)
{
    const int rc = kv_get(txn, key, previous);

    if (rc == STORE_ENOTFOUND) {
        *previous = (struct kv_entry){.key = key, .value = SLICE_EMPTY};
        return STORE_OK;
    }
    return rc;
}

static bool kv_entry_same(const struct kv_entry *a, const struct kv_entry *b)
{
    return a->flags == b->flags && a->lock_index == b->lock_index &&
           uuid_equal(&a->session, &b->session) && slice_equal(a->value, b->value);
}

/* Stores `next` with `index` as its ModifyIndex, and wakes the queries that wait for it. */
static int kv_store(struct store_txn *txn, uint64_t index, struct kv_entry *next)
{
    next->modify_index = index;
    int rc = kv_entry_put(txn, next);

    if (rc == 0) {
        rc = store_index_set(txn, KV_INDEX_NAME, index);
    }
    if (rc == 0) {
        store_note(txn, STORE_TOPIC_KV, next->key);
    }
    return rc;
}

/* Replaces the entry `previous` with `next`, and fills in the CreateIndex and ModifyIndex of
 * `next`. If the two entries are equal, nothing changes, not even ModifyIndex. `next` must not
 * point into the store. */
static int kv_replace(struct store_txn *txn, uint64_t index, const struct kv_entry *previous,
                      struct kv_entry *next)
{
    /* Save the old lock holder before the entry is overwritten. */
    const struct uuid holder = previous->session;
    const bool exists = previous->create_index > 0;

    assert(index > 0);
    if (exists && kv_entry_same(previous, next)) {
        return STORE_OK;
    }
    next->create_index = exists ? previous->create_index : index;

    int rc = kv_store(txn, index, next);
    if (rc == 0) {
        rc = kv_holder_change(txn, next->key, &holder, &next->session);
    }
    return rc;
}

/* Writes a value without acquiring or releasing the lock. As in Consul, Session is kept and
 * LockIndex is reset to 0. */
static int kv_overwrite(struct store_txn *txn, uint64_t index, const struct kv_entry *previous,
                        struct slice key, struct slice value, uint64_t flags)
{
    struct kv_entry next = {
        .key = key, .value = value, .flags = flags, .session = previous->session};

    return kv_replace(txn, index, previous, &next);
}

int kv_set(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
           uint64_t flags)
{
    struct kv_entry previous;
    const int rc = kv_find(txn, key, &previous);

    if (rc != 0) {
        return rc;
    }
    return kv_overwrite(txn, index, &previous, key, value, flags);
}

int kv_cas(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
           uint64_t flags, uint64_t cas, bool *done)
{
    struct kv_entry previous;

    int rc = kv_find(txn, key, &previous);
    if (rc != 0) {
        return rc;
    }
    /* cas=0 means "only if the key does not exist". A missing entry has a ModifyIndex of 0 here, so
     * the same comparison covers that case. */
    if (previous.modify_index != cas) {
        *done = false;
        return STORE_OK;
    }
    rc = kv_overwrite(txn, index, &previous, key, value, flags);
    if (rc == 0) {
        *done = true;
    }
    return rc;
}

int kv_lock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
            uint64_t flags, const struct uuid *session, bool *granted)
{
    struct kv_entry previous;

    assert(!uuid_is_zero(session));
    int rc = kv_find(txn, key, &previous);
    if (rc != 0) {
        return rc;
    }
    const bool held = uuid_equal(&previous.session, session);
    if (!held && !uuid_is_zero(&previous.session)) {
        journal_hook_notify(txn, JOURNAL_HOOK_REFUSED, session, key);
        *granted = false;
        return STORE_OK;
    }
    struct kv_entry next = {.key = key, .value = value, .flags = flags, .session = *session};
    next.lock_index = held ? previous.lock_index : previous.lock_index + 1;
    rc = kv_replace(txn, index, &previous, &next);
    if (rc == 0) {
        *granted = true;
    }
    return rc;
}

int kv_unlock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
              uint64_t flags, const struct uuid *session, bool *released)
{
    struct kv_entry previous;

    int rc = kv_find(txn, key, &previous);
    if (rc != 0) {
        return rc;
    }
    if (uuid_is_zero(session) || !uuid_equal(&previous.session, session)) {
        *released = false;
        return STORE_OK;
    }
    struct kv_entry next = {
        .key = key, .value = value, .flags = flags, .lock_index = previous.lock_index};
    rc = kv_replace(txn, index, &previous, &next);
    if (rc == 0) {
        *released = true;
    }
    return rc;
}

int kv_lock_clear(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry previous;
    struct buffer value = {0};

    int rc = kv_get(txn, key, &previous);
    if (rc != 0) {
        return rc;
    }
    buffer_append_slice(&value, previous.value);
    if (value.failed) {
        return STORE_ENOMEM;
    }
    struct kv_entry next = previous;
    next.value = buffer_slice(&value);
    next.session = kv_no_session;
    rc = kv_replace(txn, index, &previous, &next);
    buffer_deinit(&value);
    return rc;
}

int kv_touch(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry entry;
    struct buffer value = {0};
    int rc = kv_get(txn, key, &entry);

    if (rc == 0) {
        buffer_append_slice(&value, entry.value);
        entry.value = buffer_slice(&value);
        rc = value.failed ? STORE_ENOMEM : kv_store(txn, index, &entry);
    }
    buffer_deinit(&value);
    return rc;
}

/* --- deleting --- */

/* Deletes an existing entry and writes its tombstone. The caller must then call kv_removed to
 * update the Raft indexes of the tables. `key` must not point into the store. */
static int kv_remove_entry(struct store_txn *txn, uint64_t index, struct slice key,
                           const struct uuid *session)
{
    const struct uuid holder = *session;
    struct buffer record = {0};

    assert(index > 0);
    int rc = store_delete(txn, STORE_KV, key);
    if (rc == 0) {
        rc = kv_holder_change(txn, key, &holder, NULL);
    }
    if (rc == 0) {
        buffer_put_u64(&record, index);
        rc = store_put_buffer(txn, STORE_TOMBSTONE, key, &record);
    }
    if (rc == 0) {
        store_note(txn, STORE_TOPIC_KV, key);
    }
    return rc;
}

/* Updates the KV and tombstone indexes after a deletion at `index`. */
static int kv_removed(struct store_txn *txn, uint64_t index)
{
    const int rc = store_index_set(txn, KV_INDEX_NAME, index);

    if (rc != 0) {
        return rc;
    }
    return store_index_set(txn, KV_TOMBSTONE_INDEX_NAME, index);
}

static int kv_remove(struct store_txn *txn, uint64_t index, struct slice key,
                     const struct uuid *session)
{
    const int rc = kv_remove_entry(txn, index, key, session);

    if (rc != 0) {
        return rc;
    }
    return kv_removed(txn, index);
}

int kv_delete(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry previous;
    const int rc = kv_get(txn, key, &previous);

    if (rc == STORE_ENOTFOUND) {
        return STORE_OK;
    }
    if (rc != 0) {
        return rc;
    }
    return kv_remove(txn, index, key, &previous.session);
}

int kv_delete_cas(struct store_txn *txn, uint64_t index, struct slice key, uint64_t cas, bool *done)
{
    struct kv_entry previous;

    int rc = kv_find(txn, key, &previous);
    if (rc == 0 && previous.create_index > 0) {
        if (previous.modify_index != cas) {
            *done = false;
            return STORE_OK;
        }
        rc = kv_remove(txn, index, key, &previous.session);
    }
    if (rc == 0) {
        *done = true;
    }
    return rc;
}

/* Adds a key to the step, which may be NULL. Returns false if the step has ended before it. */
static bool kv_step_add(struct kv_step *step, size_t bytes)
{
    step->unfinished = step->keys >= KV_STEP_KEYS_MAX || step->bytes >= KV_STEP_BYTES_MAX;
    step->keys++;
    step->bytes += bytes;
    return !step->unfinished;
}

/* Collects up to KV_BATCH_COUNT entries under the prefix into `batch`. Each is stored as its
 * 16-byte session ID followed by its key as an encoded string. */
static int kv_delete_prefix_collect(struct store_txn *txn, struct slice prefix,
                                    struct kv_step *step, struct buffer *batch, size_t *count)
{
    struct kv_scan scan;
    struct kv_entry entry;

    buffer_clear(batch);
    *count = 0;
    int rc = kv_scan_begin(&scan, txn, prefix);
    if (rc != 0) {
        return rc;
    }
    while (*count < KV_BATCH_COUNT && (rc = kv_scan_next(&scan, &entry)) == 0 &&
           kv_step_add(step, entry.key.size + entry.value.size)) {
        buffer_append(batch, entry.session.bytes, UUID_BYTES);
        buffer_put_string(batch, entry.key);
        (*count)++;
    }
    kv_scan_end(&scan);
    if (batch->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

int kv_delete_prefix_step(struct store_txn *txn, uint64_t index, struct slice prefix,
                          struct kv_step *step)
{
    struct buffer batch = {0};
    bool removed = false;
    size_t count;
    int rc;

    do {
        rc = kv_delete_prefix_collect(txn, prefix, step, &batch, &count);
        struct reader it = reader_from(buffer_slice(&batch));
        for (size_t i = 0; rc == 0 && i < count; i++) {
            const struct uuid session = reader_uuid(&it);
            const struct slice key = reader_string(&it);

            assert(!it.failed);
            rc = kv_remove_entry(txn, index, key, &session);
        }
        removed = removed || count > 0;
    } while (rc == 0 && count == KV_BATCH_COUNT);
    buffer_deinit(&batch);
    return rc == 0 && removed ? kv_removed(txn, index) : rc;
}

struct kv_reaping {
    uint64_t index;
    struct kv_step *step;
};

enum { KV_STEP_ENDED = 1 }; /* Stops store_visit. It differs from all store errors. */

static int kv_tombstone_reap(struct store_txn *txn, struct slice key, struct slice record,
                             void *context)
{
    const struct kv_reaping *reaping = context;
    uint64_t deleted;

    if (!kv_step_add(reaping->step, key.size + record.size)) {
        const int rc = store_put(txn, STORE_SETTING, KV_REAP_FROM_KEY, key);
        if (rc != STORE_OK) {
            return rc;
        }
        return KV_STEP_ENDED;
    }
    const int rc = store_number_decode(record, &deleted);
    if (rc != STORE_OK || deleted > reaping->index) {
        return rc;
    }
    return store_delete(txn, STORE_TOMBSTONE, key);
}

int kv_tombstones_reap_step(struct store_txn *txn, uint64_t index, struct kv_step *step)
{
    struct kv_reaping reaping = {.index = index, .step = step};
    struct slice from = SLICE_EMPTY;

    if (index == 0) {
        return STORE_OK; /* Raft indexes start at 1, so no tombstone is that old. */
    }
    int rc = store_get(txn, STORE_SETTING, KV_REAP_FROM_KEY, &from);

    if (rc == STORE_OK || rc == STORE_ENOTFOUND) {
        rc = store_visit_from(txn, STORE_TOMBSTONE, SLICE_EMPTY, from, kv_tombstone_reap, &reaping);
    }
    if (rc == STORE_OK) {
        rc = store_delete(txn, STORE_SETTING, KV_REAP_FROM_KEY);
    }
    return rc == KV_STEP_ENDED || rc == STORE_ENOTFOUND ? STORE_OK : rc;
}
