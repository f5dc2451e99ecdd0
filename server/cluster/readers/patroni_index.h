#ifndef SERVER_CLUSTER_READERS_PATRONI_INDEX_H
#define SERVER_CLUSTER_READERS_PATRONI_INDEX_H

/* Each server's index of the Patroni clusters. It follows the changes of the store, keeps each
 * cluster's history, and evaluates the replicas' levels. An observer can cache a result in each
 * entry. Use the index only from the event loop, and change its fields only through its functions.
 *
 * Nothing from a failed transaction enters the index. The entry stays outdated instead, so that the
 * next sweep evaluates it again. */

#include "kv/util/hash_table.h"
#include "kv/watch.h"
#include "server/cluster/readers/patroni_lag.h"
#include "server/state/primary/claim.h"

enum {
    PATRONI_CLUSTERS_MAX = CLAIMS_MAX, /* Each cluster has at least one record there. */
    PATRONI_SERVICES_MAX = 4,          /* At most this many services of a cluster are examined. */
    /* Data of this age gives no verdict, because Patroni may be about to demote its primary. */
    PATRONI_OUTDATED_MS = 7000,
    /* Limits the work of one step. Once it has read this many records, it finishes the current
     * cluster and returns. */
    PATRONI_STEP_RECORDS = 2048,
};

/* Lets a change of a service find a cluster that has read it. */
struct patroni_dependency {
    struct hash_link link;
    struct patroni_entry *entry;
};

/* A cluster, or a leader key that may turn out to have one. */
struct patroni_entry {
    bool current; /* Nothing has changed since. Otherwise the next three fields are empty. */
    struct buffer proposal; /* a COMMAND_READERS, if the lagging replicas have changed */
    void *result;           /* The observer may set it to one allocation, which the index takes. */
    uint64_t expires_ms;    /* when either may change by itself, or 0 for never */
    /* The levels depend on up to PATRONI_SERVICES_MAX services, and the status on one more. */
    struct patroni_dependency services[2 * PATRONI_SERVICES_MAX + 1];
    size_t service_count;
    struct patroni_history history;
    struct patroni_lag_history lag;
    size_t key_size;
    char key[];
};

/* The parts of the search for clusters, in order. */
enum patroni_search_phase {
    SEARCH_UNUSED, /* Nobody has needed the index, and it is empty. */
    SEARCH_RECORDS,
    SEARCH_DONE,
};

/* Receives each entry that a tick has made current. Adds its work to `*records`. */
typedef void patroni_observer(void *context, struct store_txn *txn, struct patroni_entry *entry,
                              size_t *records);

struct patroni_index {
    struct watch_observer observer;
    struct store *store;
    struct watch_table *watches;
    struct patroni_entry **entries; /* sorted by leader key */
    size_t count, capacity, current_count;
    struct hash_table services; /* struct patroni_dependency, by the hash of the service's name */
    uint64_t now_ms;            /* It starts at 1, because 0 stands for never. */
    bool expiring;              /* A current entry may have an expires_ms. */
    bool outdated;              /* The data is at least PATRONI_OUTDATED_MS old. */
    size_t sweep_at;       /* the next entry that patroni_index_tick evaluates if it has changed */
    uint64_t sweep_due_ms; /* when it starts with the first entry again */
    uint64_t version;
    uint64_t disturbed_ms;     /* when Patroni last may have been unable to report, or 0 */
    patroni_observer *observe; /* or NULL */
    void *observe_context;
    bool proposing; /* An entry may have a proposal. */
    bool discarded; /* The next tick must wake the waiters. */
    bool changed;   /* `version` must grow. */
    enum patroni_search_phase search_phase;
};

static inline struct slice patroni_entry_key(const struct patroni_entry *entry)
{
    return slice_from(entry->key, entry->key_size);
}

/* --- patroni_index.c --- */

/* Creates an index that follows the changes in `watches`. It wakes the waiters for the empty key of
 * STORE_TOPIC_PATRONI whenever a cluster may have changed. It reads nothing before its first use.
 * `store` and `watches` are borrowed until patroni_index_free. Returns NULL if memory runs
 * out. */
struct patroni_index *patroni_index_new(struct store *store, struct watch_table *watches);
/* Accepts NULL. */
void patroni_index_free(struct patroni_index *index);
/* Sets the only observer, or removes it if `observe` is NULL. Borrows `context` until then. */
void patroni_index_observe(struct patroni_index *index, patroni_observer *observe, void *context);
/* Sets the age of the server's data, from which patroni_index.outdated follows. */
void patroni_index_set_age(struct patroni_index *index, uint64_t age_ms);
/* Advances the index's clock, and evaluates changed clusters for a few milliseconds. Call it at
 * least once a second, but only while the server knows a leader, because Patroni cannot report
 * otherwise. */
void patroni_index_tick(struct patroni_index *index, uint64_t elapsed_ms);
/* Notes that Patroni may have been unable to report until the end of the next tick, which will last
 * `elapsed_ms`. No replica's level changes for one of Patroni's cycles after that. */
void patroni_index_disturb(struct patroni_index *index, uint64_t elapsed_ms);
/* Appends a COMMAND_READERS for each cluster whose lagging replicas have changed, as packed
 * strings. Sets commands->failed if memory runs out. */
void patroni_index_proposals(struct patroni_index *index, struct buffer *commands);
/* Gets a Raft index that grows whenever a cluster may have changed. A scan that starts afterwards
 * shows all changes up to it. Returns 0 or a store error. */
int patroni_index_version(struct patroni_index *index, uint64_t *version);

/* Returns the position of the first entry whose key is greater than `key`. */
size_t patroni_index_after(const struct patroni_index *index, struct slice key);
/* Returns the entry of a leader key, or NULL. */
struct patroni_entry *patroni_index_find(const struct patroni_index *index, struct slice key);
/* Adds an entry for `leader_key`, unless it has one or cannot be a leader key. Returns false if
 * memory runs out. */
bool patroni_index_insert(struct patroni_index *index, struct slice leader_key);
/* Frees the observer's results. The proposals remain, because diagnostics must not delay them. */
void patroni_index_discard_results(struct patroni_index *index);
/* Makes the entry at `position` current. Adds its work to `*records`. Returns false if it has
 * removed the entry, or if the transaction has failed, which removes nothing. */
bool patroni_index_make_current(struct patroni_index *index, struct store_txn *txn, size_t position,
                                size_t *records);
/* Lets a change of the service with this name make the entry outdated. */
void patroni_index_depend(struct patroni_index *index, struct store_txn *txn,
                          struct patroni_entry *entry, struct slice service);
/* Makes the entry outdated at `end_ms` on the index's clock, unless that is 0. */
void patroni_index_expire_at(struct patroni_index *index, struct patroni_entry *entry,
                             uint64_t end_ms);

/* --- patroni_levels.c --- */

/* Evaluates the levels of the cluster's replicas, and fills the empty entry->proposal if they have
 * changed. Adds its work to `*records`. */
void patroni_levels_evaluate(struct patroni_index *index, struct store_txn *txn,
                             struct patroni_entry *entry, size_t *records);

/* --- patroni_search.c --- */

/* Returns true if `leader_key` belongs to a cluster. The rules are in
 * docs/reference/patroni-status.md#which-clusters-are-found. Adds its work to `*records`. */
bool patroni_search_is_cluster(struct store_txn *txn, struct slice leader_key, size_t *records);
/* Visits the members of a cluster that may accept writes without holding its lock. */
void patroni_search_formers(struct store_txn *txn, struct slice leader_key,
                            void (*visit)(void *context, const struct claim *claim), void *context);
/* Does one step of the search that fills the index. Adds its work to `*records`. If the
 * transaction fails, the next call repeats the step. */
void patroni_search_step(struct patroni_index *index, struct store_txn *txn, size_t *records);

#endif
