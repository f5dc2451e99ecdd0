#ifndef SERVER_STATE_TABLES_GUARD_H
#define SERVER_STATE_TABLES_GUARD_H

/* The guard of a COMMAND_GUARDED: the facts on which the authorization of the command relies.
 *
 * The permissions that a write needs can depend on the records that it replaces. Those records can
 * change between the authorization and the application of the write. Authorization therefore reads
 * the store only through this module, which records each lookup and a digest of the results. The
 * command carries that record, and every server repeats the lookups before it applies the command.
 *
 * A fact covers only the fields that its function names, so that unrelated changes to the same
 * record cause no conflict. The meaning of a fact is part of the state machine and must not change.
 * The rules that use the facts are not part of it. */

#include "kv/catalog/catalog.h"
#include "kv/catalog/query.h"

/* Number of a service's instances whose spelling of its name is checked. Each of them was checked
 * against those before it, so a few stand for all. */
enum { GUARD_SPELLINGS_MAX = 16 };

/* Set `txn` and `recording`, and zero the rest. Only a struct that records needs guard_deinit. */
struct guard {
    struct store_txn *txn;
    bool recording;
    /* The remaining members are private. */
    struct slice node; /* The node of the previous lookup. */
    struct buffer lookups, results;
};
void guard_deinit(struct guard *guard);

/* Each lookup returns true if the record exists. Its results borrow from the transaction. A `node`
 * argument must stay valid until the last lookup.
 *
 * guard_node_name gets the stored spelling of a node's name. */
bool guard_node_name(struct guard *guard, struct slice node, struct slice *name);
/* Gets the name of the node that has the ID `id`. */
bool guard_node_with_id(struct guard *guard, struct slice id, struct slice *name);
/* Gets the name of the service to which an instance belongs. */
bool guard_service_name(struct guard *guard, struct slice node, struct slice id,
                        struct slice *name);
/* Gets the spellings other than `name` among the first instances of that service. Returns their
 * number. */
size_t guard_service_spellings(struct guard *guard, struct slice name,
                               struct slice others[GUARD_SPELLINGS_MAX]);
/* Gets the current name of the service to which a check belongs. The name is empty for a check of
 * the node itself. */
bool guard_check_service(struct guard *guard, struct slice node, struct slice id,
                         struct slice *name);
/* Gets a check. Any change to the check invalidates this fact. */
bool guard_check(struct guard *guard, struct slice node, struct slice id,
                 struct catalog_check *out);
/* Gets a prepared query. The fact covers its name, its session and query_is_named. */
bool guard_query(struct guard *guard, const struct uuid *id, struct query *out);

/* Ends the recording and appends the encoded facts to `out`. Appends nothing if no lookup was
 * recorded. */
void guard_encode(struct guard *guard, struct buffer *out);
/* Returns true if the untrusted `encoded` is well-formed output of guard_encode, and not empty. */
bool guard_valid(struct slice encoded);
/* Returns true if the lookups in `encoded` have the same results in `txn`. guard_valid must have
 * accepted `encoded`. */
bool guard_holds(struct store_txn *txn, struct slice encoded);

#endif
