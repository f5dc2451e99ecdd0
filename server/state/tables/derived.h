#ifndef SERVER_STATE_TABLES_DERIVED_H
#define SERVER_STATE_TABLES_DERIVED_H

/* The tables from which a server's store derives index keys. No command's result may depend on
 * those keys. A mirror needs none, because DNS reads none. */

#include "kv/store.h"

/* The store_options.derive of a server's store. */
extern store_derive_fn *const derived_tables[STORE_TABLE_COUNT];

#endif
