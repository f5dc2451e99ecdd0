#ifndef KV_CATALOG_READERS_H
#define KV_CATALOG_READERS_H

/* Read access to the services that have opted in to the rule for readers
 * (docs/reference/readers.md). Each of their instances has a "reader's tie", which links it to a
 * Patroni member. These records are kept apart from the ties of primary.h, so that no rule for the
 * primary's name can see them. The state machine maintains them (server/state/readers/readers.h).
 *
 * A reader's tie uses the fields flags, node, service_id, service, leader_key and member of struct
 * primary_tie. The last two are empty while the member is unknown. */

#include "kv/catalog/primary.h"

#define READERS_META "patroni-readers"
/* The value that an agent gives to a service that checks Patroni's /replica, and has none. */
#define READERS_META_DEFAULT SLICE_LITERAL("stale")
/* The value with which such a service declines the rule. Any unknown value has the same effect. */
#define READERS_META_OFF SLICE_LITERAL("off")

/* What a name gives when no replica is current. */
enum readers_mode {
    READERS_MODE_UNSET, /* The service has not opted in. */
    READERS_MODE_STALE,
    READERS_MODE_NONE,
    READERS_MODE_PRIMARY,
};

/* Gets the value of READERS_META, which borrows from `service`. Returns false if it has none. */
bool readers_meta_find(const struct catalog_service *service, struct slice *value);
/* Returns the mode in the service's metadata. The result is READERS_MODE_UNSET for an unknown
 * value, and for an instance that could be under a primary's name. */
enum readers_mode readers_mode_of(const struct catalog_service *service);
/* Appends the encoded reader's tie to `out`, and sets out->failed if memory runs out. */
void readers_tie_encode(struct buffer *out, const struct primary_tie *tie);
/* Decodes a reader's tie, which borrows from `bytes`. Returns false if it is malformed. */
bool readers_tie_decode(struct slice bytes, struct primary_tie *out);
/* Looks up an instance's reader's tie, which borrows from the transaction. Returns false if it has
 * none. */
bool readers_tie_find(struct store_txn *txn, struct slice node, struct slice service_id,
                      struct primary_tie *out);

#endif
