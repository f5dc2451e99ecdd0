#ifndef SERVER_MIRROR_MIRROR_INTERNAL_H
#define SERVER_MIRROR_MIRROR_INTERNAL_H

/* The contents of a mirror's store. Besides catalog records, the store has a "mark" record for each
 * entry that has been fetched, even if the name does not exist. DNS answers only for names that
 * have a mark. A mark holds the cluster's Raft index. The catalog records hold indexes that the
 * mirror assigns itself. */

#include "server/mirror/mirror.h"

/* The name of the single entry that covers all addresses. */
#define MIRROR_ALL SLICE_LITERAL("all")

struct mirror_told {
    bool exists; /* The name exists in the catalog. */
    bool news;   /* The response differs from the previous one. */
};

/* Replaces an entry's records with the records in a server's response, in one transaction. `known`
 * holds the hashes of the records in the entry's previous response. It must be empty at first, and
 * is updated on success. Unchanged records are skipped, which saves work because a large service
 * rarely changes as a whole.
 *
 * Returns 0, a store error, or MIRROR_EINVAL for an invalid response. On error, nothing changes. */
int mirror_store_put(struct store *store, enum dns_mirror_kind kind, struct slice name,
                     uint64_t index, struct slice records, struct buffer *known,
                     struct mirror_told *out, struct errmsg *err);
/* Removes an entry, and any records that no other entry needs. */
int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name);
/* Forgets the indexes of the stored responses, so that any later response counts as newer than the
 * stored data. The caller must also empty every entry's `known` buffer. Returns 0 or a store
 * error. */
int mirror_store_forget_indexes(struct store *store);
/* Turns withholding on or off. While it is on, mirror_find hides the services and nodes that have
 * not been fetched since mirror_store_forget_indexes. Returns 0 or a store error. */
int mirror_store_withhold(struct store *store, bool withhold);
/* Calls `visit` for each entry in the store. */
int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context);

#endif
