#ifndef KV_WATCH_H
#define KV_WATCH_H

/* The table in which blocking queries wait for changes to the store. A commit wakes exactly the
 * waiters whose key or prefix it changed.
 *
 * The caller embeds each waiter (struct watch) in its own struct, so starting a wait allocates at
 * most one hash table entry. The table is not thread-safe; use it only from the event loop. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/queue.h>

#include "kv/store.h"
#include "kv/util/slice.h"

struct watch_table;

/* A waiter. Initialize it to zero and set on_wake. It must not move in memory while it waits. */
struct watch {
    /* Called once per wake-up, after the waiter has been removed from the table. The callback may
     * remove any other waiter. It may also add this waiter again; the waiter is not called a second
     * time in the same wake-up. */
    void (*on_wake)(struct watch *watch);
    /* The remaining fields are private to the watch table. */
    TAILQ_ENTRY(watch) link;
    void *slot; /* The list that the waiter is in, or NULL if it is not waiting. */
};

/* Creates an empty table, which the caller frees with watch_table_free. Returns 0 or
 * STORE_ENOMEM. */
int watch_table_new(struct watch_table **out);
/* Frees the table. All waiters must have been removed before this call. Accepts NULL. */
void watch_table_free(struct watch_table *table);

/* Makes `watch` wait for a change of exactly `key` in `topic`. Pass an empty key for topics that
 * cover a whole table. The key is copied, and `watch` must not be waiting already. Returns 0 or
 * STORE_ENOMEM. */
int watch_add_key(struct watch_table *table, struct watch *watch, enum store_topic topic,
                  struct slice key);
/* Like watch_add_key, but waits for a change of any key that starts with `prefix`. */
int watch_add_prefix(struct watch_table *table, struct watch *watch, enum store_topic topic,
                     struct slice prefix);
/* Removes a waiter without calling it. Does nothing if it is not waiting. */
void watch_remove(struct watch_table *table, struct watch *watch);

/* Sees every change, before any waiter is called. It must not move in memory while it is used. */
struct watch_observer {
    /* `key` is valid during the call. The callbacks must not add or remove waiters or observers.
     * `on_change` may be NULL. */
    void (*on_change)(struct watch_observer *observer, enum store_topic topic, struct slice key);
    void (*on_replaced)(struct watch_observer *observer); /* The whole state has been replaced. */
    struct watch_observer *next;                          /* Private to the watch table. */
};
/* Adds an observer, which the table borrows until watch_table_ignore. */
void watch_table_observe(struct watch_table *table, struct watch_observer *observer);
/* Removes an observer, which must have been added. */
void watch_table_ignore(struct watch_table *table, struct watch_observer *observer);
/* Makes the current wake-up include the waiters for `key`. Call it only from an observer. */
void watch_table_signal(struct watch_table *table, enum store_topic topic, struct slice key);

/* Wakes each waiter that matches a change recorded in `committed` (see store_note). A waiter is
 * called once even if several changes match. Cannot fail. */
void watch_table_wake(struct watch_table *table, const struct store_txn *committed);
/* Wakes the waiters for `key`, for a result that has changed without a commit. Cannot fail. */
void watch_table_wake_key(struct watch_table *table, enum store_topic topic, struct slice key);
/* Wakes every waiter. Call it after the whole state has been replaced. Cannot fail. */
void watch_table_wake_all(struct watch_table *table);
/* For an on_wake callback: sets `*changes` to an iterator over all changes of the commit, for
 * store_changes_next. Returns false if they are not known, as after watch_table_wake_all. */
bool watch_table_changes(const struct watch_table *table, struct reader *changes);
/* Returns the number of waiters, including those whose callback is about to run. */
size_t watch_table_count(const struct watch_table *table);

#endif
