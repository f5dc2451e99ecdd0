#ifndef SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_H
#define SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_H

/* Turns the journal (the servers' record of cluster events) into the history of one key, node or
 * service. Each change comes with its cause, the observations that point to that cause, and a
 * recommended action (docs/how-to/explain-failover.md). Both `proconsul explain` and the web UI
 * display the result. This module only reads the store and performs no other I/O. */

#include "server/state/tables/journal.h"

/* maximum number of events in one explanation; older events are omitted */
enum { EXPLAIN_EVENTS_MAX = 200 };

#define EXPLAIN_SERVERS JOURNAL_FIELDS

struct explain_question {
    /* The type of `name`: JOURNAL_KEY, JOURNAL_NODE or JOURNAL_SERVICE. With EXPLAIN_SERVERS, there
     * is no name, and only the events that concern the whole site are explained. */
    enum journal_field target;
    struct slice name;
    /* Journal entries that this caller may not read are neither shown nor used to infer causes. */
    const struct caller *caller;
    uint64_t since_ms, now_ms; /* start of the time range and current time, in Unix milliseconds */
    enum caller_access key_access; /* access that the caller needs to see keys other than `name` */
    /* Whether this server knows a Raft leader, reported as KnownLeader. Without a leader, the
     * journal may be out of date. */
    bool known_leader;
    /* If not 0, only the entry with this ID is explained. The journal is then read from `since_ms`
     * until shortly after the entry `last_id`, which is the same one or a later one. */
    uint64_t only_id, last_id;
    bool of_cluster; /* `name` is the leader key of a Patroni cluster. */
    /* NULL, or the result of explain_index_read, which is then read instead of the journal. That
     * needs of_cluster, and an only_id that ends the lock or restarts its holder. */
    const struct buffer *index;
};

/* Appends an index of the journal since `from_ms` to the empty buffer `index`, which the caller
 * frees. It is valid until the read transaction ends. */
void explain_index_read(struct buffer *index, struct store_txn *txn, uint64_t from_ms);

/* Starts an explanation. Copies `question`, but borrows its name and caller, which must outlive the
 * result. Returns an object to free with explain_free(), or NULL if out of memory. */
struct explain *explain_begin(const struct explain_question *question);
/* Does about a millisecond of work on the explanation. Call it repeatedly with the same transaction
 * until it returns true, which it also does if the transaction has failed. The last call appends
 * the JSON result to `out` and sets `*index` to the highest Raft index among the entries used. */
bool explain_step(struct explain *explain, struct store_txn *txn, struct buffer *out,
                  uint64_t *index);
/* Frees the result of explain_begin(). `explain` must not be NULL. */
void explain_free(void *explain);

/* Appends the entry to `out` as a JSON object, omitting empty fields. Sets `out->failed` if out of
 * memory. */
void explain_put_entry(struct buffer *out, const struct journal_entry *entry);
/* Returns true if the given field of the entry equals `name`. The journal truncates long names, so
 * `name` is truncated in the same way before the comparison. Keys are compared exactly, and other
 * names case-insensitively. */
bool explain_is_about(const struct journal_entry *entry, enum journal_field field,
                      struct slice name);

#endif
