#ifndef SERVER_MIRROR_MIRROR_INTERNAL_H
#define SERVER_MIRROR_MIRROR_INTERNAL_H

/* What the store of a mirror holds, apart from who asks for it and when.
 *
 * Beside the catalog's records there is a mark for each subject that was told, be it that it does
 * not exist: DNS answers about nothing without one. Indexes are the cluster's in the marks, and the
 * mirror's own in the records. */

#include "server/mirror/mirror.h"

/* The name of the only subject of its kind: all addresses. */
#define MIRROR_ALL SLICE_LITERAL("all")

struct mirror_told {
    bool exists; /* there is anything of that name */
    bool news;   /* it is not what the last answer said */
};

/* Puts what a server told of a subject in the place of what was there, in one transaction.
 * `*exists` tells whether there is anything. `known` are hashes of the records that the subject's
 * last answer had, zeroed at first: the same ones are not applied again, and large services seldom
 * change as a whole. It gets those of this answer. Errors: the store's, and MIRROR_EINVAL for an
 * answer that cannot be what it should be; then nothing has changed. */
int mirror_store_put(struct store *store, enum dns_mirror_kind kind, struct slice name,
                     uint64_t index, struct slice records, struct buffer *known,
                     struct mirror_told *out, struct errmsg *err);
/* Forgets the subject, and records that no other one needs. */
int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name);
/* Calls `visit` for each subject. */
int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context);

#endif
