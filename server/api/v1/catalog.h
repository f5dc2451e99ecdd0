#ifndef SERVER_API_V1_CATALOG_H
#define SERVER_API_V1_CATALOG_H

/* The handlers of catalog writes, whose routes are in catalog.c. */

#include "server/api/http/http.h"

/* PUT /v1/catalog/register: validates the request and submits it to Raft. Sends the response, with
 * Consul's status and message for invalid input. */
void v1_catalog_register(struct http_request *request);
/* PUT /v1/catalog/deregister: submits the removal of a node, service or check to Raft. Sends the
 * response, with Consul's status and message for invalid input. */
void v1_catalog_deregister(struct http_request *request);

#endif
