#ifndef SERVER_AGENT_MIRROR_MIRROR_H
#define SERVER_AGENT_MIRROR_MIRROR_H

/* The mirror is the part of the catalog from which a client agent answers DNS queries. It holds the
 * services, nodes and addresses that were queried in the last few minutes, and the services of all
 * Patroni clusters that have been queried. It keeps them up to date through one subscription to the
 * servers' change feed. An entry stays valid until a server reports something else, so DNS keeps
 * working while no server is reachable and after the agent restarts.
 *
 * Entries come from the leader (default consistency), so a server that has just started or is
 * partitioned cannot empty the mirror. There is one exception: while there is no leader, any server
 * may supply a name that has not been fetched since the start, provided that the response is not
 * older than the saved entry. If such a response is empty, the entry is "provisional". It never
 * replaces other data, is fetched again while DNS uses it, and is not saved.
 *
 * Every agent, also a server, answers for each other datacenter from a further mirror. A server
 * that is behind also has one for its own datacenter.
 *
 * Saved entries may name a former primary. After a start, mirror_find therefore withholds each one
 * until a server has confirmed it or `withhold_ms` has passed.
 *
 * This module does no network I/O and reads no clock. The caller supplies both, with times in
 * milliseconds of CLOCK_MONOTONIC. DNS threads may call only mirror_find. */

#include <stdbool.h>
#include <stdint.h>

#include "dns/dns.h"
#include "kv/store.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/cluster/feed/feed_message.h"

enum {
    /* Maximum size of the records in the DNS mirror. */
    MIRROR_STORE_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum memory for the names in the DNS mirror, about 200 bytes each, without their records.
     */
    MIRROR_ENTRY_BYTES_MAX = 8 * 1024 * 1024,
    /* Maximum number of mirror entries with a blocking query of their own. Those are prepared
     * queries, and all entries if the servers have no change feed. */
    MIRROR_QUERIES_MAX = 512,
    /* Maximum number of mirror entries for names that do not exist or have not been fetched yet.
     * The limit is needed because clients can invent any number of names. */
    MIRROR_ABSENT_MAX = 64,
    /* Maximum length of a mirror entry's name. */
    MIRROR_NAME_BYTES_MAX = 255,
    /* An entry that has not been queried for this long is dropped, unless it is a Patroni
       cluster's. */
    MIRROR_IDLE_MS = 10 * 60 * 1000,
    /* A service counts as a Patroni cluster's for this long after its last member has gone, because
     * Patroni deregisters a member that is stopped for maintenance. */
    MIRROR_PATRONI_GONE_MS = 24 * 60 * 60 * 1000,
    /* Timeout for the first fetch of an entry from the leader. After that, any server may
     * respond. */
    MIRROR_FIRST_MS = 1000,
    /* For this long after startup, a query waits for a server's response instead of using data
     * saved on disk. */
    MIRROR_WITHHOLD_MS = 2 * MIRROR_FIRST_MS,
};

/* Each request has a slot. The blocking queries have the lowest, and the change feed has these. */
enum { MIRROR_SLOT_POLL = MIRROR_QUERIES_MAX, MIRROR_SLOT_STALE, MIRROR_SLOTS };

enum mirror_outcome {
    MIRROR_RESPONDED,
    MIRROR_FAILED,
    MIRROR_GONE,        /* The server responded with FEED_STATUS_GONE. */
    MIRROR_UNSUPPORTED, /* The server has no change feed. */
};

enum mirror_error { MIRROR_EINVAL = -601 /* A server's response is invalid. */ };

/* A request to be sent to a server. The `fetch` callback borrows it for the call. */
struct mirror_fetch {
    /* The request to the change feed, or NULL if the request is for the entry `kind` and `name`. */
    const struct feed_request *feed;
    enum dns_mirror_kind kind;
    struct slice name;
    uint64_t index; /* The Raft index for a blocking query; 0 requests an immediate response. */
    bool stale;     /* Any server may respond, even without a leader. */
    uint64_t timeout_ms; /* Timeout for the response; 0 means the default. */
};

struct mirror_options {
    struct store *store;
    struct metrics *metrics; /* May be NULL. */
    /* How long after startup DNS must not use entries saved by an earlier run, unless a server has
     * confirmed them. Normally MIRROR_WITHHOLD_MS; 0 allows them at once. */
    uint64_t withhold_ms;
    /* For the mirror of another datacenter, the longest time that a blocking query takes to fail
     * after the link has failed. An entry was up to date until then. Otherwise 0. */
    uint64_t silence_ms;
    void *context;
    /* Sends a request to the servers. `slot` identifies it. The implementation must report the
     * outcome later with mirror_on_feed or mirror_on_response, never from within this call. Returns
     * false if the request cannot be sent now. */
    bool (*fetch)(void *context, unsigned slot, const struct mirror_fetch *fetch);
    void (*cancel)(void *context, unsigned slot);
    /* Returns when a DNS query last used the entry, in seconds of CLOCK_MONOTONIC, or 0 if
     * never. */
    uint32_t (*queried_s)(void *context, enum dns_mirror_kind kind, struct slice name);
    /* Called when an entry may have become available to mirror_find, so that the DNS queries that
     * wait for it can be woken. */
    void (*on_update)(void *context);
    /* Called when the update that mirror_confirm started has finished. `good` is true if all its
     * fetches succeeded. */
    void (*on_confirmed)(void *context, bool good);
};

struct mirror;

/* Creates a mirror and loads the entries that the store has from an earlier run. The options are
 * copied and the store is borrowed. The caller frees `*out` with mirror_free. Returns a store
 * error, with the reason in `err`, if memory runs out or the store does not hold a valid mirror. */
int mirror_new(const struct mirror_options *options, uint64_t now_ms, struct mirror **out,
               struct errmsg *err);
/* Cancels all fetches and frees the mirror. Accepts NULL. */
void mirror_free(struct mirror *mirror);

/* Implements dns_mirror.find. Returns true if the store has the entry, and then fills in `out`,
 * which borrows from `txn`. May be called from any thread. */
bool mirror_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
/* Asks the mirror to fetch a name for which a DNS query is waiting. The next mirror_tick starts the
 * fetch. `name` is copied. The request is silently dropped if the name is too long, or if
 * MIRROR_ABSENT_MAX entries are already awaiting their first response. The caller must therefore
 * repeat the call for as long as the query waits. */
void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name);
/* Reports the outcome of the request to the change feed in `slot`. `response` is untrusted, and is
 * borrowed for the call. */
void mirror_on_feed(struct mirror *mirror, uint64_t now_ms, unsigned slot,
                    enum mirror_outcome outcome, struct slice response);
/* Reports the outcome of the request for one entry in `slot`. `records` is
 * the server's response, borrowed for the call, and `index` is its Raft index. An `index` of 0
 * means that the fetch failed; it is then retried later. */
void mirror_on_response(struct mirror *mirror, uint64_t now_ms, unsigned slot, uint64_t index,
                        struct slice records);
/* Reports, instead of mirror_on_response, that no server will supply the entry again. The entry is
 * dropped, because its failures would otherwise make the whole mirror count as out of date. */
void mirror_gone(struct mirror *mirror, uint64_t now_ms, unsigned slot);
/* Starts the fetches that are due and drops idle entries. Returns the time at which to call this
 * function again. It must also be called after every other function that changes the mirror. */
uint64_t mirror_tick(struct mirror *mirror, uint64_t now_ms);

/* Brings the mirror up to date with the leader, at least those entries that were queried in the
 * last few seconds. Then calls on_confirmed, possibly before this function returns. Do not call it
 * again until on_confirmed has been called. */
void mirror_confirm(struct mirror *mirror, uint64_t now_ms);
/* Compares all entries with the servers again, without relying on earlier responses. Call it
 * when the ACL token has changed. Also call it when the agent connects to a server after having had
 * no connection. That server may belong to a rebuilt cluster, whose indexes are unrelated. */
void mirror_refresh(struct mirror *mirror, uint64_t now_ms);
/* Sets whether the servers are known to have no leader. New names are then requested from any
 * server at once. */
void mirror_set_leaderless(struct mirror *mirror, bool leaderless);
/* Removes the provisional entries from the store, so that it can be saved. They are fetched again.
 * Returns false if the store fails. */
bool mirror_remove_provisional(struct mirror *mirror, uint64_t now_ms);
/* Drops all entries and cancels their fetches. An entry stays only if the store fails. */
void mirror_clear(struct mirror *mirror);
/* Returns true while mirror_find withholds saved entries (mirror_options.withhold_ms). */
bool mirror_withholds(const struct mirror *mirror);
/* Returns true if the subscription's last request has succeeded, and its response was complete. */
bool mirror_is_subscribed(const struct mirror *mirror);
/* Returns a number that changes whenever the mirror's contents change. */
uint64_t mirror_version(const struct mirror *mirror);
/* Returns the last time at which the mirror was known to match the cluster's catalog. The result is
 * `now_ms` while the servers are responding. It is 0 if the mirror has not been up to date since
 * startup. */
uint64_t mirror_fresh_ms(const struct mirror *mirror, uint64_t now_ms);

/* Appends the names of the Patroni clusters' services in a mirror's store to `names`, as packed
 * strings. Returns 0, or a store error if it has missed some. */
int mirror_list_patroni(struct store *store, struct buffer *names);

/* Records a Unix time in milliseconds in a mirror's store, to be saved with it. Returns 0 or a
 * store error. */
int mirror_stamp_put(struct store *store, uint64_t wall_ms);
/* Gets the time from mirror_stamp_put, or 0 if there is none. Returns 0 or a store error. */
int mirror_stamp_get(struct store *store, uint64_t *wall_ms);

#endif
