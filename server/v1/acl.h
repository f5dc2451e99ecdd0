#ifndef SERVER_V1_ACL_H
#define SERVER_V1_ACL_H

/* Converts ACL tokens, policies and roles to and from JSON. Source: tests/conformance/http-acl. */

#include "server/state/acl.h"
#include "server/v1/v1.h"

/* A token, policy or role that was parsed from a request body. Initialize it to zero and release it
 * with acl_form_deinit. `record` is the result, and it borrows from the other fields. */
struct acl_form {
    struct acl_record record;
    json_t *root;
    const json_t *datacenters, *policies, *roles, *services, *nodes;
    struct slice auth_method, expiration;
    int64_t ttl_ns;
    struct buffer packed[6];
};

/* Parses the request body and fills the string fields of form->record. On failure, sends a 400
 * response and returns false. */
bool acl_form_read(struct http_request *request, enum acl_kind kind, struct acl_form *form);
/* Validates everything that does not need the store, and fills the record's lists and timestamps.
 * Returns 0, or -1 with Consul's message in `err`. */
int acl_form_check(struct acl_form *form, enum acl_verb verb, struct errmsg *err);
/* Compiles the policy rules in `form` and fills the lists of form->record, as acl_form_check does,
 * but skips that function's validation. Returns 0, or -1 with a message in `err`. */
int acl_form_pack(struct acl_form *form, struct errmsg *err);
/* Frees the memory that `form` owns. It is safe to call after a failure and on a zeroed form. */
void acl_form_deinit(struct acl_form *form);

enum acl_view {
    ACL_VIEW_WHOLE,
    ACL_VIEW_HIDDEN,    /* shows "<hidden>" instead of a token's secret */
    ACL_VIEW_LISTED,    /* for lists: omits a token's secret and a policy's rules */
    ACL_VIEW_BOOTSTRAP, /* for the bootstrap response: also shows the token's secret as "ID" */
};
/* Appends the record as a JSON object. Linked policies and roles are shown with their current names
 * in `txn`, and links to deleted ones are omitted. A failed allocation sets `out->failed`. */
void acl_put_record(struct buffer *out, struct store_txn *txn, const struct acl_record *record,
                    enum acl_view view);

#endif
