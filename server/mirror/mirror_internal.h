#ifndef SERVER_MIRROR_MIRROR_INTERNAL_H
#define SERVER_MIRROR_MIRROR_INTERNAL_H

/* Functions that maintain the store of a client agent's DNS mirror. Besides catalog records, the
 * store has a "mark" record for each entry that has been fetched, even if the name does not exist.
 * DNS answers only for names that have a mark. A mark holds the Raft index of the server's
 * response, whereas the indexes in the catalog records come from a local counter. */

#include "server/mirror/mirror.h"

/* The name of the single mirror entry that holds all addresses for reverse lookups. */
#define MIRROR_ALL SLICE_LITERAL("all")

/* Returns true for the entries that hold the result of a prepared query, not catalog records. */
static inline bool mirror_holds_result(enum dns_mirror_kind kind)
{
    return kind == DNS_MIRROR_QUERY || kind == DNS_MIRROR_FAILOVER;
}

struct mirror_update {
    bool exists;  /* The name exists in the catalog. */
    bool changed; /* The response differs from the previous one. */
};

/* Replaces a mirror entry's records with those in a server's response, in one transaction.
 *
 * `known` belongs to the entry and holds the hashes of the records in its previous response. It
 * must be empty at first, and is updated on success. The hashes let unchanged records be skipped,
 * which saves work because a large service rarely changes as a whole. Returns 0, a store error, or
 * MIRROR_EINVAL for an invalid response. On error, nothing changes. */
int mirror_store_put(struct store *store, enum dns_mirror_kind kind, struct slice name,
                     uint64_t index, struct slice records, struct buffer *known,
                     struct mirror_update *out, struct errmsg *err);
/* Removes an entry, and any records that no other entry needs. */
int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name);
/* Resets the Raft indexes recorded for all stored entries, so that any later response counts as
 * newer than the stored data. The caller must also empty the `known` buffers that it passes to
 * mirror_store_put. Returns 0 or a store error. */
int mirror_store_forget_indexes(struct store *store);
/* Sets whether possibly outdated entries are hidden from DNS. If `withhold` is true, mirror_find
 * hides the services and nodes that have not been fetched again since mirror_store_forget_indexes.
 * Returns 0 or a store error. */
int mirror_store_withhold(struct store *store, bool withhold);
/* Calls `visit` for each entry in the store. */
int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context);

#endif
