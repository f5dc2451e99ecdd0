#ifndef SERVER_V1_CATALOG_H
#define SERVER_V1_CATALOG_H

/* PUT /v1/catalog/register and /v1/catalog/deregister. */

#include "kv/catalog/catalog.h"
#include "server/http/http.h"

void v1_catalog_register(struct http_request *request);
void v1_catalog_deregister(struct http_request *request);

/* What a service that was read from JSON borrows, beside the document. */
struct catalog_service_buffers {
    struct buffer tags, meta, tagged;
    char *extra;
};
/* Reads a service with its ModifyIndex; a missing id is the name. False with Go's error when it is
 * malformed; `type_name` is Go's for it. The caller frees the buffers in any case. */
bool v1_catalog_read_service(const json_t *json, const char *type_name,
                             struct catalog_service_buffers *buffers, struct catalog_service *out,
                             struct errmsg *err);
void v1_catalog_service_deinit(struct catalog_service_buffers *buffers);
/* Reads a check, and appends its size (u32) and catalog_check_encode's bytes. A check that names no
 * node gets `node`. `in_txn`: a transaction accepts fewer members of the definition. */
bool v1_catalog_read_check(const json_t *json, bool in_txn, struct slice node, struct buffer *out,
                           struct errmsg *err);

#endif
