#include "server/v1/v1.h"

/* KV comes first: most requests are for it (http_options.routes). */
const struct http_route *const v1_routes[] = {
    v1_routes_kv,
    v1_routes_session,
    v1_routes_status,
    v1_routes_agent,
    v1_routes_catalog,
    v1_routes_health,
    v1_routes_acl,
    v1_routes_misc,
    v1_routes_txn,
    v1_routes_event,
    v1_routes_event_list,
    v1_routes_operator,
    v1_routes_journal,
    v1_routes_snapshot,
    v1_routes_coordinate,
    v1_routes_internal, /* for client agents alone */
    NULL,
};

const struct http_route *const v1_client_routes[] = {
    http_relay_routes,
    v1_routes_agent,
    v1_routes_event_list,
    NULL,
};
