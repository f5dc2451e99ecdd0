#ifndef SERVER_CLUSTER_FEED_FEED_RECORD_H
#define SERVER_CLUSTER_FEED_FEED_RECORD_H

/* The record in which a server sends a service instance to a DNS mirror or another datacenter.
 * docs/internals/formats.md#records gives the format, and the rules for extending it. */

#include "kv/catalog/instance_view.h"
#include "server/cluster/feed/tie_facts.h"

struct feed_record {
    struct catalog_registration registration; /* As in the catalog: the view is not applied. */
    struct instance_view view;
    bool has_facts;
    struct tie_facts facts;
};

/* Fills in the record of an instance from a server's store, without facts. With `brief`, a check
 * has only what DNS needs. `health` is scratch space for this transaction. `out` borrows from the
 * transaction and from `checks`, which is overwritten. */
void feed_record_read(struct store_txn *txn, struct catalog_health *health,
                      const struct catalog_node *node, const struct catalog_service *service,
                      bool brief, struct buffer *checks, struct feed_record *out);
/* Appends the record of an instance, and sets out->failed if memory runs out. */
void feed_record_encode(struct buffer *out, const struct feed_record *record);
/* Takes the next record from an untrusted list of strings. It may also be a registration command,
 * as for a node, or from Consul. `out` borrows from the list. Returns false at the end.
 * For a record that is malformed or not fully understood, it also sets list->failed. */
bool feed_record_next(struct reader *list, struct feed_record *out);

/* Stores the view and the facts in a DNS mirror, which must have the instance. A change advances
 * the service's index to `index`. Only the facts may borrow from the store. */
void feed_record_store(struct store_txn *txn, uint64_t index, const struct feed_record *record);
/* Removes what feed_record_store has stored for an instance, if anything. */
void feed_record_forget(struct store_txn *txn, struct slice node, struct slice service_id);

#endif
