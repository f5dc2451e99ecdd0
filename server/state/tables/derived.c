/* Names the function that derives the keys of each table. */

#include "server/state/tables/derived.h"

#include "kv/catalog/catalog_subset.h"
#include "server/state/tables/acl.h"
#include "session/session.h"

store_derive_fn *const derived_tables[STORE_TABLE_COUNT] = {
    [STORE_SESSION] = session_derive_needs, [STORE_SESSION_KEY] = catalog_locks_derive,
    [STORE_NODE] = catalog_node_derive,     [STORE_SERVICE] = catalog_service_derive,
    [STORE_CHECK] = catalog_check_derive,   [STORE_ACL] = acl_derive,
};
