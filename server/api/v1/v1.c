/* Lists the route tables of a server and of a client agent. */

#include "server/api/v1/v1.h"

/* A server's route tables. The KV routes come first because they receive the most requests, and the
 * HTTP server has a fast path for the first route of the first table. */
const struct http_route *const v1_routes[] = {
    v1_routes_kv,
    v1_routes_session,
    v1_routes_status,
    v1_routes_agent,
    v1_routes_catalog,
    v1_routes_health,
    v1_routes_acl,
    v1_routes_acl_unsupported,
    v1_routes_misc,
    v1_routes_txn,
    v1_routes_query,
    v1_routes_event,
    v1_routes_event_list,
    v1_routes_operator,
    v1_routes_migration,
    v1_routes_overview,
    v1_routes_journal,
    v1_routes_ui_keys,
    v1_routes_harm,
    v1_routes_key_history,
    v1_routes_doctor,
    v1_routes_snapshot,
    v1_routes_coordinate,
    v1_routes_auto_encrypt,
    v1_routes_internal, /* endpoints that only client agents call */
    NULL,
};

const struct http_route *const v1_client_routes[] = {
    http_relay_routes,
    v1_routes_agent,
    v1_routes_event_list,
    NULL,
};
