#ifndef SERVER_V1_ACL_SECONDARY_H
#define SERVER_V1_ACL_SECONDARY_H

/* The ACL requests for which a server of a secondary datacenter needs the primary datacenter:
 * changes of global records, reads of records that are not replicated, and tokens that are not
 * known yet. No other request waits for the primary datacenter. */

#include "server/v1/acl_fetch.h"

enum {
    /* Maximum number of unknown tokens that a server looks up in the primary datacenter at one
     * time. Further ones are rejected. */
    ACL_LOOKUPS_MAX = 256,
};

/* Looks up an unknown token in the primary datacenter in the background, and stores it if it
 * exists. Does nothing in the primary datacenter, or if the token is stored. Copies `secret`. */
void acl_secondary_look_up(struct v1 *v1, struct slice secret);
/* The callback for http_options.find_token. */
bool acl_secondary_find_token(struct http_request *request);
/* Ends all lookups. Call it before the replica stops. */
void acl_secondary_stop(struct v1 *v1);

/* Serves a request for tokens, policies or roles if this datacenter cannot serve it from its own
 * store. Returns false, and does nothing, if the caller must serve it. */
bool acl_secondary_serve(struct http_request *request, enum acl_kind kind);

/* Handles GET /v1/acl/replication. */
void acl_replication_read(struct http_request *request);
/* Handles PUT /v1/acl/replication/resume. */
void acl_replication_resume(struct http_request *request);

#endif
