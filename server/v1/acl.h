#ifndef SERVER_V1_ACL_H
#define SERVER_V1_ACL_H

/* The endpoints and views for templated policies, which acl.c uses. */

#include "server/json/acl_json.h"
#include "server/v1/v1.h"

/* Appends the members that ?expanded adds to a token: all its policies and roles, and the ACL
 * settings in `config`. A failed allocation sets `out->failed`. */
void acl_put_expansion(struct buffer *out, struct store_txn *txn, const struct acl_record *token,
                       const struct config *config);

/* Handles GET /v1/acl/templated-policies. */
void acl_template_list(struct http_request *request);
/* Handles GET /v1/acl/templated-policy/name/:name. */
void acl_template_read(struct http_request *request);
/* Handles POST /v1/acl/templated-policy/preview/:name, which needs only acl:read. */
void acl_template_preview(struct http_request *request);

#endif
