#ifndef KV_KV_H
#define KV_KV_H

/* Key-value entries, with the semantics of Consul 1.8 (conformance NOTES, section KV).
 *
 * The functions are deterministic. Each write runs in the caller's write transaction, at the given
 * Raft index, which must be positive. The key and value of a write are copied, and must not point
 * into memory read from that transaction.
 *
 * This module does not check that the session of a lock exists. session_lock in session/session.h
 * does that before it calls kv_lock. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

/* Default for the maximum size of a KV value, as in Consul. */
enum { KV_VALUE_BYTES_MAX_DEFAULT = 512 * 1024 };

/* A KV entry. Its slices borrow from the transaction that read it. */
struct kv_entry {
    struct slice key;
    struct slice value;
    uint64_t flags;
    uint64_t lock_index;
    uint64_t create_index;
    uint64_t modify_index;
    struct uuid session; /* The session that holds the lock, or zero if the key is not locked. */
};

/* Appends the entry's STORE_KV record, which does not include the key, to `out`. Sets out->failed
 * if memory runs out. */
void kv_entry_encode(struct buffer *out, const struct kv_entry *entry);
/* Decodes a STORE_KV record. `out` borrows from `key` and `record`. Returns false if the record is
 * invalid. */
bool kv_entry_decode(struct slice key, struct slice record, struct kv_entry *out);

/* Reads an entry. `out` borrows from `key` and the transaction. Returns false if the key does not
 * exist. */
bool kv_find(struct store_txn *txn, struct slice key, struct kv_entry *out);
/* Returns the index of the last change to any key, including deletions, or 0 if there has been
 * none. This is the X-Consul-Index for a missing key. */
uint64_t kv_index(struct store_txn *txn);

/* An iterator over the entries under a prefix, in byte order. */
struct kv_scan {
    struct store_scan scan;
};
/* Begins a scan of the entries under `prefix`, which is borrowed until the caller calls
 * kv_scan_end. */
void kv_scan_begin(struct kv_scan *scan, struct store_txn *txn, struct slice prefix);
/* Like kv_scan_begin, but starts at the first key >= `from`. `from` must start with `prefix`, and
 * is borrowed only for the call. */
void kv_scan_from(struct kv_scan *scan, struct store_txn *txn, struct slice prefix,
                  struct slice from);
/* Reads the next entry, or returns false at the end. The entry's key is valid only until the scan
 * advances or ends. */
bool kv_scan_next(struct kv_scan *scan, struct kv_entry *out);
/* Ends a scan and frees its resources. */
void kv_scan_end(struct kv_scan *scan);
/* Raises `*index` to the Raft index of the latest deletion (tombstone) under `prefix`, if that is
 * higher. A listing needs this because its X-Consul-Index is the maximum of that index and the
 * ModifyIndex of the listed entries. If there are neither entries nor tombstones, or the prefix is
 * empty, the listing uses kv_index instead.
 *
 * One call reads at most `max` tombstones, starting at the key in `from`. Set `from` to the prefix
 * before the first call. Returns true at the end. Otherwise updates `from` for the next call. */
bool kv_tombstone_index(struct store_txn *txn, struct slice prefix, struct buffer *from, size_t max,
                        uint64_t *index);

/* Creates or overwrites an entry. As in Consul, the write keeps Session but resets LockIndex to 0.
 * If the value, flags and LockIndex are all unchanged, ModifyIndex stays the same and no waiter is
 * woken. */
void kv_set(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
            uint64_t flags);
/* Like kv_set, but writes only if the entry's ModifyIndex equals `cas`. A `cas` of 0 requires that
 * the key does not exist. Returns true if the condition held. */
bool kv_cas(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
            uint64_t flags, uint64_t cas);
/* Deletes an entry, even if it is locked, and leaves a tombstone. Deleting a missing key changes
 * nothing. */
void kv_delete(struct store_txn *txn, uint64_t index, struct slice key);
/* Like kv_delete, but deletes only if the entry's ModifyIndex equals `cas`. Returns true if the key
 * was deleted or did not exist. */
bool kv_delete_cas(struct store_txn *txn, uint64_t index, struct slice key, uint64_t cas);

/* Acquires the lock on `key` for `session` and stores the value and flags. If another session holds
 * the lock, returns false and changes nothing. LockIndex increases by 1 unless `session` already
 * held the lock. The caller must have checked that the session exists and that no lock-delay is in
 * effect. */
bool kv_lock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
             uint64_t flags, const struct uuid *session);
/* Releases the lock on `key` and stores the value and flags. If `session` does not hold the lock,
 * returns false and changes nothing. */
bool kv_unlock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
               uint64_t flags, const struct uuid *session);

/* Releases the lock on `key`, no matter which session holds it. LockIndex, the value and the flags
 * stay the same. This function is used when a session with behavior "release" is invalidated.
 * Returns false if the key does not exist. */
bool kv_lock_clear(struct store_txn *txn, uint64_t index, struct slice key);

/* Sets the entry's ModifyIndex to `index` and changes nothing else, so that a check-and-set with an
 * earlier index fails. Returns false if the key does not exist. */
bool kv_touch(struct store_txn *txn, uint64_t index, struct slice key);

/* The functions that lock, unlock and delete keys also maintain the STORE_SESSION_KEY table. Scan
 * that table to find the keys that a session holds. */

/* --- removing many records in steps --- */

enum {
    /* One step handles at most this many keys. It also ends once their keys and values have reached
     * this size. The state machine depends on both, so they need a new feature level to change. */
    KV_STEP_KEYS_MAX = 65536,
    KV_STEP_BYTES_MAX = 256 * 1024 * 1024,
};

/* What one step has handled. Initialize it to zero. Several calls may share a step. */
struct kv_step {
    size_t keys;
    size_t bytes;
    bool unfinished; /* The step has ended before all keys were handled. */
};
/* Deletes the entries whose keys start with `prefix`, until the step ends, and leaves a tombstone
 * for each. */
void kv_delete_prefix_step(struct store_txn *txn, uint64_t index, struct slice prefix,
                           struct kv_step *step);
/* Removes the tombstones of deletions at or before `index`, until the step ends. It stores its
 * position, and the next call continues there. */
void kv_tombstones_reap_step(struct store_txn *txn, uint64_t index, struct kv_step *step);

#endif
