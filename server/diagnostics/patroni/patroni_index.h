#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_INDEX_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_INDEX_H

/* The inside of struct patroni_index. patroni_index.c keeps the entries current, patroni_search.c
 * decides which clusters exist, and patroni_scan.c reads the entries. Functions that return int
 * return an enum store_error. */

#include "kv/util/hash_table.h"
#include "server/diagnostics/patroni/patroni_history.h"
#include "server/diagnostics/patroni/patroni_scan.h"

/* Limits the work of one step. Once it has read this many records, it finishes the current cluster
 * and returns. */
enum { PATRONI_STEP_RECORDS = 2048 };

/* Lets a change of a service find a cluster that has read it. */
struct patroni_dependency {
    struct hash_link link;
    struct patroni_entry *entry;
};

/* A cluster, or a leader key that may turn out to have one. */
struct patroni_entry {
    bool listed;   /* The cluster existed when it was last evaluated. */
    bool current;  /* Nothing has changed since. Otherwise the results below are empty. */
    bool rendered; /* The evaluation included the JSON. */
    /* The results for a caller who may read everything. They are also those of any caller who has
     * all of `permissions`. */
    struct patroni_health health;
    char *bytes; /* The memory of the next two fields, or NULL if they are too large to keep. */
    struct slice permissions; /* as in struct patroni_inputs */
    struct slice json;        /* Empty if it was not requested, or is too large to keep. */
    struct buffer proposal;   /* as in struct patroni_view */
    /* One more service is read if the first declared tie belongs to none of the examined ones. */
    struct patroni_dependency services[PATRONI_SERVICES_MAX + 1];
    size_t service_count;
    struct patroni_history history;
    size_t key_size;
    char key[];
};

/* The parts of the search for clusters, in order. */
enum patroni_search_phase {
    SEARCH_UNUSED, /* Nobody has needed the index, and it is empty. */
    SEARCH_FORMER_PRIMARIES,
    SEARCH_RECORDS,
    SEARCH_DONE,
};

struct patroni_index {
    struct watch_observer observer;
    struct store *store;
    struct watch_table *watches;
    struct patroni_entry **entries; /* sorted by leader key */
    size_t count, capacity, current_count;
    size_t listed_count, listed_max;
    bool overflowed; /* A cluster has been ignored because of `listed_max`. */
    const struct dns_config *dns_config;
    struct dns_peek *dns;       /* It has the settings with which the entries were evaluated. */
    struct hash_table services; /* struct patroni_dependency, by the hash of the service's name */
    uint64_t now_ms;            /* It starts at 1, because 0 stands for never. */
    bool expiring;              /* A current entry may have a health.expires_ms. */
    bool outdated;              /* as in the views for which the entries were evaluated */
    size_t sweep_at;       /* the next entry that patroni_index_tick evaluates if it has changed */
    uint64_t sweep_due_ms; /* when it starts with the first entry again */
    uint64_t version;
    uint64_t disturbed_ms; /* as in struct patroni_view */
    struct patroni_timers timers;
    bool proposing; /* An entry may have a proposal. */
    bool changed;   /* `version` must grow. */
    enum patroni_search_phase search_phase;
};

static inline struct slice patroni_entry_key(const struct patroni_entry *entry)
{
    return slice_from(entry->key, entry->key_size);
}

/* Returns the number of entries at which the search stops adding more. */
static inline size_t patroni_search_max(const struct patroni_index *index)
{
    return 4 * index->listed_max;
}

/* --- patroni_index.c --- */

/* Returns the position of the first entry whose key is greater than `key`. */
size_t patroni_index_after(const struct patroni_index *index, struct slice key);
/* Returns the entry of a leader key, or NULL. */
struct patroni_entry *patroni_index_find(const struct patroni_index *index, struct slice key);
/* Adds an entry for `leader_key`, unless it has one or cannot be a leader key. */
int patroni_index_add(struct patroni_index *index, struct slice leader_key);
/* Empties the index, so that the next scan searches for the clusters again. */
void patroni_index_reset(struct patroni_index *index);
/* Empties the index if a reload has changed a DNS setting on which its results depend. */
int patroni_index_follow_reload(struct patroni_index *index);
/* Makes the entry at `position` current. With `render`, also tries to provide its JSON. Adds its
 * work to `*records`. Returns STORE_ENOTFOUND if it has removed the entry. */
int patroni_index_refresh(struct patroni_index *index, struct store_txn *txn, size_t position,
                          bool render, size_t *records);

/* --- patroni_search.c --- */

/* Does one step of the search that fills the index. Adds its work to `*records`. */
int patroni_search_step(struct patroni_index *index, struct store_txn *txn, size_t *records);

#endif
