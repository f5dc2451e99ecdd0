#ifndef SERVER_V1_CATALOG_H
#define SERVER_V1_CATALOG_H

/* Catalog writes, and the parsers for services and checks that transactions and the Consul import
 * also use. */

#include "kv/catalog/catalog.h"
#include "server/http/http.h"

/* PUT /v1/catalog/register: validates the request and submits it to Raft. Sends the response, with
 * Consul's status and message for invalid input. */
void v1_catalog_register(struct http_request *request);
/* PUT /v1/catalog/deregister: submits the removal of a node, service or check to Raft. Sends the
 * response, with Consul's status and message for invalid input. */
void v1_catalog_deregister(struct http_request *request);

/* The memory that a parsed service points into, in addition to the JSON document. Initialize it to
 * zero. */
struct catalog_service_buffers {
    struct buffer tags, meta, tagged;
    char *extra;
};
/* Parses a service, including its ModifyIndex. The ID defaults to the name. `*out` borrows from
 * `json` and `buffers`. On invalid input, returns false with Go's message in `err`. `type_name` is
 * the Go type to name in that message. The caller must call v1_catalog_service_deinit whatever the
 * result. */
bool v1_catalog_read_service(const json_t *json, const char *type_name,
                             struct catalog_service_buffers *buffers, struct catalog_service *out,
                             struct errmsg *err);
/* Frees the buffers, which invalidates the service that was parsed into them. */
void v1_catalog_service_deinit(struct catalog_service_buffers *buffers);
/* Parses a check and appends it to `out` as a u32 size followed by catalog_check_encode's bytes.
 * `node` is the default for the check's node. Set `in_txn` for a transaction, which accepts fewer
 * definition members. On invalid input, returns false with Go's message in `err`. */
bool v1_catalog_read_check(const json_t *json, bool in_txn, struct slice node, struct buffer *out,
                           struct errmsg *err);

#endif
