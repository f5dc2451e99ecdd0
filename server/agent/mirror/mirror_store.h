#ifndef SERVER_AGENT_MIRROR_MIRROR_STORE_H
#define SERVER_AGENT_MIRROR_MIRROR_STORE_H

/* Functions that maintain the store of a client agent's DNS mirror. Besides catalog records, the
 * store has a "mark" record for each entry that has been fetched, even if the name does not exist.
 * DNS answers only for names that have a mark. A mark has the Raft index of the server's
 * response, whereas the indexes in the catalog records come from a local counter. */

#include "server/agent/mirror/mirror.h"

/* Returns true for the entries that contain the result of a prepared query, not catalog records. */
static inline bool mirror_kind_is_result(enum dns_mirror_kind kind)
{
    return kind == DNS_MIRROR_QUERY || kind == DNS_MIRROR_FAILOVER;
}

enum mirror_source {
    /* A blocking query. Its response may be older than that for another entry. */
    MIRROR_FROM_QUERY,
    MIRROR_FROM_POLL,  /* The subscription. Its response replaces whatever is stored. */
    MIRROR_FROM_STALE, /* The change feed of a server that may be behind. */
};

/* A server's response for one entry. feed_record_next reads its records. */
struct mirror_update {
    enum dns_mirror_kind kind;
    struct slice name;
    enum mirror_source source;
    uint64_t index;
    bool partial;         /* The entry keeps its other records, except for those in `removed`. */
    struct slice removed; /* The former versions of the records that have changed or are gone. */
    struct slice records;
};

/* Applies an untrusted response in one transaction, and sets `*exists` if the name exists in the
 * catalog. Returns 0, a store error, or MIRROR_EINVAL for an invalid response. On error, nothing
 * changes. */
int mirror_store_put(struct store *store, const struct mirror_update *update, bool *exists,
                     struct errmsg *err);
/* Removes an entry, and any records that no other entry needs. Returns 0 or a store error. */
int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name);
/* Returns true if version 0.9.0 has saved the store, whose records this version would misread.
 * Call it before any write. Returns false after an error. */
bool mirror_store_is_obsolete(struct store *store);
/* Resets the Raft indexes recorded for all stored entries, so that any later response counts as
 * newer than the stored data. Returns 0 or a store error. */
int mirror_store_forget_indexes(struct store *store);
/* Sets whether possibly outdated entries are hidden from DNS. If `withhold` is true, mirror_find
 * hides the services and nodes that have not been fetched again since mirror_store_forget_indexes.
 * Returns 0 or a store error. */
int mirror_store_withhold(struct store *store, bool withhold);
/* Calls `visit` for each entry in the store. Returns 0, or a store error if it has missed some. */
int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context);

#endif
