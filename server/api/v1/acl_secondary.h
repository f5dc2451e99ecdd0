#ifndef SERVER_API_V1_ACL_SECONDARY_H
#define SERVER_API_V1_ACL_SECONDARY_H

/* The ACL requests for which a server of a secondary datacenter needs the primary datacenter:
 * changes of global records, reads of records that are not replicated, and tokens that are not
 * known yet. No other request waits for the primary datacenter. */

#include "server/api/v1/v1.h"
#include "server/cluster/acl/acl_lookup.h"

/* The callback for http_options.find_token. */
bool acl_secondary_find_token(struct http_request *request);

/* Serves a request for tokens, policies or roles if this datacenter cannot serve it from its own
 * store. Returns false, and does nothing, if the caller must serve it. */
bool acl_secondary_serve(struct http_request *request, enum acl_kind kind);

/* Handles GET /v1/acl/replication. */
void acl_replication_read(struct http_request *request);
/* Handles PUT /v1/acl/replication/resume. */
void acl_replication_resume(struct http_request *request);

#endif
