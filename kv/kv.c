/* Reading, writing, locking and deleting KV entries. */

#include "kv/kv.h"

#include <assert.h>
#include <endian.h>

#include "kv/journal_hook.h"
#include "kv/kv_hook.h"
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

bool kv_entry_decode(struct slice key, struct slice record, struct kv_entry *out)
{
    struct reader reader = reader_from(record);
    struct kv_entry entry = {.key = key};

    entry.flags = reader_u64(&reader);
    entry.lock_index = reader_u64(&reader);
    entry.create_index = reader_u64(&reader);
    entry.modify_index = reader_u64(&reader);
    entry.session = reader_uuid(&reader);
    if (reader.failed || entry.create_index == 0 || entry.create_index > entry.modify_index) {
        return false;
    }
    entry.value = slice_from(reader.at, (size_t)(reader.end - reader.at));
    *out = entry;
    return true;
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

/* --- reading --- */

bool kv_find(struct store_txn *txn, struct slice key, struct kv_entry *out)
{
    struct slice record;

    return store_find(txn, STORE_KV, key, &record) &&
           store_require(txn, kv_entry_decode(key, record, out));
}

uint64_t kv_index(struct store_txn *txn)
{
    const uint64_t changed = store_index_get(txn, KV_INDEX_NAME);
    const uint64_t deleted = store_index_get(txn, KV_TOMBSTONE_INDEX_NAME);

    return changed > deleted ? changed : deleted;
}

void kv_scan_begin(struct kv_scan *scan, struct store_txn *txn, struct slice prefix)
{
    store_scan_begin(&scan->scan, txn, STORE_KV, prefix);
}

void kv_scan_from(struct kv_scan *scan, struct store_txn *txn, struct slice prefix,
                  struct slice from)
{
    store_scan_from(&scan->scan, txn, STORE_KV, prefix, from);
}

bool kv_scan_next(struct kv_scan *scan, struct kv_entry *out)
{
    struct slice key, record;

    return store_scan_next(&scan->scan, &key, &record) &&
           store_require(scan->scan.txn, kv_entry_decode(key, record, out));
}

void kv_scan_end(struct kv_scan *scan)
{
    store_scan_end(&scan->scan);
}

bool kv_tombstone_index(struct store_txn *txn, struct slice prefix, struct buffer *from, size_t max,
                        uint64_t *index)
{
    struct store_scan scan;
    struct slice key = SLICE_EMPTY;
    struct slice record;
    size_t count = 0;

    store_scan_from(&scan, txn, STORE_TOMBSTONE, prefix, store_bytes(txn, from));
    while (count < max && store_scan_next(&scan, &key, &record)) {
        const uint64_t deleted = store_number_decode(txn, record);

        if (deleted > *index) {
            *index = deleted;
        }
        count++;
    }
    if (count == max) {
        store_key_after(from, key);
        store_require_memory(txn, !from->failed);
    }
    store_scan_end(&scan);
    return count < max;
}

/* --- writing --- */

/* Adds or removes the STORE_SESSION_KEY record that says that `session` holds `key`. */
static void kv_holding_change(struct store_txn *txn, const struct uuid *session, struct slice key,
                              bool held)
{
    struct buffer name = {0};

    buffer_append(&name, session->bytes, UUID_BYTES);
    buffer_append_slice(&name, key);
    if (held) {
        store_put(txn, STORE_SESSION_KEY, store_bytes(txn, &name), SLICE_EMPTY);
    } else {
        store_require(txn, store_delete(txn, STORE_SESSION_KEY, store_bytes(txn, &name)));
    }
    buffer_deinit(&name);
}

/* Records that the lock on `key` passes from one session to another, and notifies the journal hook.
 * A zero UUID means no holder. `to` is NULL if the key is being deleted. */
static void kv_holder_change(struct store_txn *txn, struct slice key, const struct uuid *from,
                             const struct uuid *to)
{
    if (to != NULL && uuid_equal(from, to)) {
        return;
    }
    if (!uuid_is_zero(from)) {
        journal_hook_notify(txn, to == NULL ? JOURNAL_HOOK_DELETED : JOURNAL_HOOK_RELEASED, from,
                            key);
        kv_holding_change(txn, from, key, false);
    }
    if (to != NULL && !uuid_is_zero(to)) {
        journal_hook_notify(txn, JOURNAL_HOOK_ACQUIRED, to, key);
        kv_holding_change(txn, to, key, true);
    }
}

/* Returns the entry that a write is about to replace, or an all-zero entry if there is none. Its
 * slices are valid until the next write. */
static struct kv_entry kv_previous(struct store_txn *txn, struct slice key)
{
    struct kv_entry previous = {.key = key, .value = SLICE_EMPTY};

    kv_find(txn, key, &previous);
    return previous;
}

static bool kv_entry_same(const struct kv_entry *a, const struct kv_entry *b)
{
    return a->flags == b->flags && a->lock_index == b->lock_index &&
           uuid_equal(&a->session, &b->session) && slice_equal(a->value, b->value);
}

/* Stores `next` with `index` as its ModifyIndex, and wakes the queries that wait for it. */
static void kv_store(struct store_txn *txn, uint64_t index, struct kv_entry *next)
{
    char head[KV_RECORD_HEAD_BYTES];

    next->modify_index = index;
    kv_entry_encode_head(next, head);
    store_put_parts(txn, STORE_KV, next->key, slice_from(head, sizeof(head)), next->value);
    store_index_set(txn, KV_INDEX_NAME, index);
    store_note(txn, STORE_TOPIC_KV, next->key);
}

/* Replaces the entry `previous` with `next`, and fills in the CreateIndex and ModifyIndex of
 * `next`. If the two entries are equal, nothing changes, not even ModifyIndex. `next` must not
 * point into the store. */
static void kv_replace(struct store_txn *txn, uint64_t index, const struct kv_entry *previous,
                       struct kv_entry *next)
{
    const bool exists = previous->create_index > 0;

    assert(index > 0);
    if (exists && kv_entry_same(previous, next)) {
        return;
    }
    next->create_index = exists ? previous->create_index : index;
    kv_hook_before(txn, next->key);
    kv_store(txn, index, next);
    kv_holder_change(txn, next->key, &previous->session, &next->session);
    kv_hook_after(txn, next->key, false);
}

/* Writes a value without acquiring or releasing the lock. As in Consul, Session is kept and
 * LockIndex is reset to 0. */
static void kv_overwrite(struct store_txn *txn, uint64_t index, const struct kv_entry *previous,
                         struct slice value, uint64_t flags)
{
    struct kv_entry next = {
        .key = previous->key, .value = value, .flags = flags, .session = previous->session};

    kv_replace(txn, index, previous, &next);
}

void kv_set(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
            uint64_t flags)
{
    const struct kv_entry previous = kv_previous(txn, key);

    kv_overwrite(txn, index, &previous, value, flags);
}

bool kv_cas(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
            uint64_t flags, uint64_t cas)
{
    const struct kv_entry previous = kv_previous(txn, key);

    /* cas=0 means "only if the key does not exist". A missing entry has a ModifyIndex of 0 here, so
     * the same comparison covers that case. */
    if (previous.modify_index != cas) {
        return false;
    }
    kv_overwrite(txn, index, &previous, value, flags);
    return true;
}

bool kv_lock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
             uint64_t flags, const struct uuid *session)
{
    const struct kv_entry previous = kv_previous(txn, key);
    const bool held = uuid_equal(&previous.session, session);
    struct kv_entry next = {.key = key, .value = value, .flags = flags, .session = *session};

    assert(!uuid_is_zero(session));
    if (!held && !uuid_is_zero(&previous.session)) {
        journal_hook_notify(txn, JOURNAL_HOOK_REFUSED, session, key);
        return false;
    }
    next.lock_index = held ? previous.lock_index : previous.lock_index + 1;
    kv_replace(txn, index, &previous, &next);
    return true;
}

bool kv_unlock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
               uint64_t flags, const struct uuid *session)
{
    const struct kv_entry previous = kv_previous(txn, key);
    struct kv_entry next = {
        .key = key, .value = value, .flags = flags, .lock_index = previous.lock_index};

    if (uuid_is_zero(session) || !uuid_equal(&previous.session, session)) {
        return false;
    }
    kv_replace(txn, index, &previous, &next);
    return true;
}

bool kv_lock_clear(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry previous;
    struct buffer value = {0};

    if (!kv_find(txn, key, &previous)) {
        return false;
    }
    struct kv_entry next = previous;

    buffer_append_slice(&value, previous.value);
    next.value = store_bytes(txn, &value);
    next.session = kv_no_session;
    kv_replace(txn, index, &previous, &next);
    buffer_deinit(&value);
    return true;
}

bool kv_touch(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry entry;
    struct buffer value = {0};

    if (!kv_find(txn, key, &entry)) {
        return false;
    }
    buffer_append_slice(&value, entry.value);
    entry.value = store_bytes(txn, &value);
    kv_store(txn, index, &entry);
    buffer_deinit(&value);
    return true;
}

/* --- deleting --- */

/* Deletes an existing entry and writes its tombstone. The caller must then call kv_removed to
 * update the Raft indexes of the tables. `key` must not point into the store. */
static void kv_remove_entry(struct store_txn *txn, uint64_t index, struct slice key,
                            const struct uuid *holder)
{
    struct buffer record = {0};

    assert(index > 0);
    kv_hook_before(txn, key);
    store_delete(txn, STORE_KV, key);
    kv_holder_change(txn, key, holder, NULL);
    buffer_put_u64(&record, index);
    store_put_buffer(txn, STORE_TOMBSTONE, key, &record);
    store_note(txn, STORE_TOPIC_KV, key);
    kv_hook_after(txn, key, true);
}

/* Updates the KV and tombstone indexes after a deletion at `index`. */
static void kv_removed(struct store_txn *txn, uint64_t index)
{
    store_index_set(txn, KV_INDEX_NAME, index);
    store_index_set(txn, KV_TOMBSTONE_INDEX_NAME, index);
}

void kv_delete(struct store_txn *txn, uint64_t index, struct slice key)
{
    struct kv_entry previous;

    if (kv_find(txn, key, &previous)) {
        kv_remove_entry(txn, index, key, &previous.session);
        kv_removed(txn, index);
    }
}

bool kv_delete_cas(struct store_txn *txn, uint64_t index, struct slice key, uint64_t cas)
{
    struct kv_entry previous;

    if (!kv_find(txn, key, &previous)) {
        return true;
    }
    if (previous.modify_index != cas) {
        return false;
    }
    kv_remove_entry(txn, index, key, &previous.session);
    kv_removed(txn, index);
    return true;
}

/* Adds a key to the step. Returns false if the step has ended before it. */
static bool kv_step_add(struct kv_step *step, size_t bytes)
{
    step->unfinished = step->keys >= KV_STEP_KEYS_MAX || step->bytes >= KV_STEP_BYTES_MAX;
    step->keys++;
    step->bytes += bytes;
    return !step->unfinished;
}

/* Collects up to KV_BATCH_COUNT entries under the prefix into `batch`, and returns their number.
 * Each is stored as its 16-byte session ID followed by its key as an encoded string. */
static size_t kv_delete_prefix_collect(struct store_txn *txn, struct slice prefix,
                                       struct kv_step *step, struct buffer *batch)
{
    struct kv_scan scan;
    struct kv_entry entry;
    size_t count = 0;

    buffer_clear(batch);
    kv_scan_begin(&scan, txn, prefix);
    while (count < KV_BATCH_COUNT && kv_scan_next(&scan, &entry) &&
           kv_step_add(step, entry.key.size + entry.value.size)) {
        buffer_append(batch, entry.session.bytes, UUID_BYTES);
        buffer_put_string(batch, entry.key);
        count++;
    }
    kv_scan_end(&scan);
    return count;
}

void kv_delete_prefix_step(struct store_txn *txn, uint64_t index, struct slice prefix,
                           struct kv_step *step)
{
    struct buffer batch = {0};
    bool removed = false;
    size_t count;

    do {
        count = kv_delete_prefix_collect(txn, prefix, step, &batch);
        struct reader it = reader_from(store_bytes(txn, &batch));

        for (size_t i = 0; i < count && store_ok(txn); i++) {
            const struct uuid session = reader_uuid(&it);
            const struct slice key = reader_string(&it);

            assert(!it.failed);
            kv_remove_entry(txn, index, key, &session);
            removed = true;
        }
    } while (count == KV_BATCH_COUNT);
    buffer_deinit(&batch);
    if (removed) {
        kv_removed(txn, index);
    }
}

void kv_tombstones_reap_step(struct store_txn *txn, uint64_t index, struct kv_step *step)
{
    struct store_visit visit;
    struct slice from = SLICE_EMPTY;
    struct slice key, record;
    bool finished = true;

    if (index == 0) {
        return; /* Raft indexes start at 1, so no tombstone is that old. */
    }
    store_find(txn, STORE_SETTING, KV_REAP_FROM_KEY, &from);
    store_visit_from(&visit, txn, STORE_TOMBSTONE, SLICE_EMPTY, from);
    while (finished && store_visit_next(&visit, &key, &record)) {
        if (!kv_step_add(step, key.size + record.size)) {
            store_put(txn, STORE_SETTING, KV_REAP_FROM_KEY, key);
            finished = false;
        } else if (store_number_decode(txn, record) <= index) {
            store_delete(txn, STORE_TOMBSTONE, key);
        }
    }
    store_visit_end(&visit);
    if (finished) {
        store_delete(txn, STORE_SETTING, KV_REAP_FROM_KEY);
    }
}
