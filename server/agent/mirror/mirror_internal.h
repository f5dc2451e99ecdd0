#ifndef SERVER_AGENT_MIRROR_MIRROR_INTERNAL_H
#define SERVER_AGENT_MIRROR_MIRROR_INTERNAL_H

/* The state of a mirror. mirror.c decides which entries exist. Each entry is kept current either by
 * the subscription (mirror_subscription.c) or by a blocking query of its own (mirror_query.c). */

#include <sys/queue.h>

#include "kv/util/hash_table.h"
#include "kv/util/units.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/base/rate.h"

enum {
    /* Delay before a mirror entry is fetched again if the server's last response was invalid or
     * could not be stored. */
    MIRROR_UNUSABLE_MS = 8000,
    MIRROR_LATER_MS = 100, /* How long a fetch is postponed if it would exceed a rate limit. */
};

enum entry_state {
    ENTRY_QUERIED,  /* It has a slot for a blocking query. */
    ENTRY_UNLISTED, /* It must be added to the subscription. */
    ENTRY_LISTED,   /* It has been added, but its records have not arrived. */
    ENTRY_FOLLOWED, /* The subscription keeps it current. */
};

/* The part of an entry that only mirror_query.c uses. */
struct entry_query {
    unsigned slot;
    bool fetching;   /* A fetch is in progress. */
    bool stale;      /* Any server, not only the leader, may respond to the fetch. */
    bool confirming; /* mirror_confirm is waiting for the fetch. */
    /* True if the entry's last response came from the leader, and arrived after startup and the
     * last mirror_refresh. Only then is its index used for a blocking query. */
    bool vouched;
    unsigned failures; /* Failed fetches since the last response. */
    uint64_t hash;     /* Of the last response. */
    struct rate_bucket changes;
};

struct mirror_entry {
    struct hash_link link;
    TAILQ_ENTRY(mirror_entry) by_use; /* In mirror.present or mirror.absent. */
    TAILQ_ENTRY(mirror_entry) behind; /* In subscription.behind, unless queried or followed. */
    enum dns_mirror_kind kind;
    enum entry_state state;
    bool saved;          /* The entry was loaded from disk and has not been fetched since. */
    bool provisional;    /* The store has an empty response that no leader has confirmed. */
    bool exists;         /* False if the name does not exist or has not been fetched yet. */
    bool has_patroni;    /* The last response had a member of a Patroni cluster. */
    uint64_t patroni_ms; /* When housekeeping last found that so, or 0 if that was long ago. */
    uint64_t index;      /* Raft index of the last response, or 0 if there has never been one. */
    uint64_t due_ms;     /* When to fetch it, or to add it to the subscription. */
    uint64_t good_ms;    /* When it was last known to be up to date, unless it is now. */
    /* When a DNS query last used the entry. Read it through entry_queried_ms, which refreshes it.
     */
    uint64_t queried_ms;
    uint64_t linked_ms; /* The value of queried_ms when the entry moved to the end of its list. */
    uint64_t digest;    /* The server's digest of the stored records, or 0. */
    uint64_t stale_ms;  /* When any server may be asked for a new entry. */
    struct entry_query query;
    size_t name_size;
    char name[];
};

TAILQ_HEAD(mirror_entries, mirror_entry);

struct mirror_subscription {
    /* The servers have no change feed, so every entry has a blocking query. */
    bool unsupported;
    uint64_t id, position; /* From the last response, or 0. */
    size_t count;          /* The number of entries that belong to the subscription. */
    struct mirror_entries behind;
    struct buffer removals; /* The edits for entries that have been dropped. */
    bool polling;           /* A request is in progress in MIRROR_SLOT_POLL. */
    bool waits;             /* That request waits for a change. */
    bool falling_back;      /* A request is in progress in MIRROR_SLOT_STALE. */
    bool more;              /* The last response was incomplete. */
    /* mirror_confirm needs a request, or is waiting for the one in progress. */
    bool confirm_wanted, confirm_sent;
    unsigned failures; /* Failed polls since the last response. */
    uint64_t due_ms;   /* When the next poll may be sent. */
    uint64_t good_ms;  /* When the last complete response arrived. */
    struct rate_bucket changes;
};

struct mirror {
    struct mirror_options options;
    struct hash_table entries;
    /* The entries that exist, roughly from least to most recently queried, and all others. */
    struct mirror_entries present, absent;
    size_t absent_count;
    size_t entry_bytes; /* The memory of all entries, without their records. */
    uint64_t housekeeping_ms;
    struct rate_bucket additions, absents;
    uint64_t version;
    /* When DNS may start to use the entries loaded from disk, or 0 if it already may. */
    uint64_t release_ms;
    /* True if the Raft indexes recorded in the store can no longer be compared with those of new
     * responses. They must be reset with mirror_store_forget_indexes before the next comparison. */
    bool indexes_void;
    bool leaderless;               /* See mirror_set_leaderless. */
    bool updated;                  /* on_update is due. */
    bool confirming, confirm_good; /* The state of mirror_confirm. */
    struct mirror_subscription subscription;
    size_t query_count;
    unsigned slot_count; /* Number of slots ever used. */
    struct mirror_entry *slots[MIRROR_QUERIES_MAX];
};

static inline struct slice entry_name(const struct mirror_entry *entry)
{
    return slice_from(entry->name, entry->name_size);
}

/* Returns true if the store has nothing about the name that an empty stale response would erase. */
static inline bool entry_is_unknown(const struct mirror_entry *entry)
{
    return entry->index == 0 || entry->provisional;
}

/* Returns true if no server has supplied the entry since this process started. */
static inline bool entry_is_new(const struct mirror_entry *entry)
{
    return entry_is_unknown(entry) || entry->saved;
}

static inline bool bucket_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ms)
{
    return rate_take(bucket, rate, now_ms * NS_PER_MS);
}

/* --- mirror.c --- */

/* Returns the entry, or NULL. */
struct mirror_entry *entry_find(const struct mirror *mirror, enum dns_mirror_kind kind,
                                struct slice name);
/* Returns the first entry of all if `entry` is NULL, and otherwise the next one or NULL. */
struct mirror_entry *entry_next(const struct mirror *mirror, const struct mirror_entry *entry);
/* Writes a response to the store, and may evict other entries to make it fit. Fills in the entry's
 * kind and name. Logs a warning and returns false on failure, which changes nothing. */
bool entry_store(struct mirror *mirror, struct mirror_entry *entry, struct mirror_update update);
/* Removes an entry's records from the store. Returns false if the store fails. */
bool entry_empty(struct mirror *mirror, struct mirror_entry *entry);
/* Removes and frees an entry. Returns false if the store cannot delete the entry now. The entry
 * then remains and must still be kept up to date. */
bool entry_drop(struct mirror *mirror, struct mirror_entry *entry);
/* Drops an entry that is unknown and that DNS no longer asks for, and returns true. */
bool entry_drop_unwanted(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms);
/* Returns true if mirror_confirm concerns the entry, because DNS has just used its records. */
bool entry_is_in_use(const struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms);
/* Returns the delay before the next attempt after `failures` earlier ones. */
uint64_t mirror_retry_ms(unsigned failures);
/* Returns the last time at which data was current, if a request for it has failed at `now_ms` and
 * the last response arrived at `good_ms`. */
uint64_t mirror_good_until_ms(const struct mirror *mirror, uint64_t good_ms, uint64_t now_ms);
/* Moves the entries of the catalog from the subscription to blocking queries, or back. */
void mirror_set_unsupported(struct mirror *mirror, bool unsupported, uint64_t now_ms);
/* Calls on_update and on_confirmed if they are due. They may call this module, so the caller must
 * keep no pointer to an entry. */
void mirror_report(struct mirror *mirror);

/* --- mirror_query.c and mirror_subscription.c, which offer the same operations --- */

/* Start to keep an entry current, at its due_ms. queries_add needs a free slot. */
void queries_add(struct mirror *mirror, struct mirror_entry *entry);
void subscription_add(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms);
/* Stop keeping an entry current. */
void queries_remove(struct mirror *mirror, struct mirror_entry *entry);
void subscription_remove(struct mirror *mirror, struct mirror_entry *entry);
/* Send the requests that are due, and return the time for the next call. */
uint64_t queries_tick(struct mirror *mirror, uint64_t now_ms);
uint64_t subscription_tick(struct mirror *mirror, uint64_t now_ms);
/* Cancel the requests, and make the next tick fetch all entries again. */
void queries_restart(struct mirror *mirror, uint64_t now_ms);
void subscription_restart(struct mirror *mirror, uint64_t now_ms);

/* Starts the fetches for mirror_confirm. */
void queries_confirm(struct mirror *mirror, uint64_t now_ms);
/* Returns true if the entry's blocking query keeps it current. */
bool query_is_current(const struct mirror_entry *entry);

/* --- mirror_patroni.c --- */

/* Returns true if the stored service belongs to a Patroni cluster, and false after an error. */
bool mirror_service_is_of_patroni(struct store *store, struct slice service);

#endif
