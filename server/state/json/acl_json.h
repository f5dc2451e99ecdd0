#ifndef SERVER_STATE_JSON_ACL_JSON_H
#define SERVER_STATE_JSON_ACL_JSON_H

/* Converts ACL tokens, policies and roles to and from JSON. Source: tests/conformance/http-acl. */

#include <jansson.h>

#include "server/state/tables/acl.h"
#include "server/state/tables/acl_template.h"

/* A token, policy or role that was parsed from a request body. Initialize it to zero and release it
 * with acl_form_deinit. `record` is the result, and it borrows from the other fields. */
struct acl_form {
    struct acl_record record;
    json_t *root;
    const json_t *datacenters, *policies, *roles, *services, *nodes, *templates;
    struct slice auth_method, expiration;
    int64_t ttl_ns;
    bool imported; /* The record comes from a Consul snapshot instead of a request. */
    struct buffer packed[7];
};

/* Returns "Token", "Policy" or "Role", as Consul's messages spell the kind. */
const char *acl_title(enum acl_kind kind);
/* Decodes form->root, which the form owns, and fills the string fields of form->record. Returns
 * false with Go's message in `err`. */
bool acl_form_read(struct acl_form *form, enum acl_kind kind, struct errmsg *err);
/* Validates everything that does not need the store, and fills the record's lists and timestamps.
 * Logs a policy's warnings. Returns 0, or -1 with Consul's message in `err`. */
int acl_form_check(struct acl_form *form, enum acl_verb verb, struct errmsg *err);
/* Compiles the policy rules in `form` and fills the lists of form->record, as acl_form_check does,
 * but skips that function's validation. Returns 0, or -1 with a message in `err`. */
int acl_form_pack(struct acl_form *form, struct errmsg *err);
/* Frees the memory that `form` owns. It is safe to call after a failure and on a zeroed form. */
void acl_form_deinit(struct acl_form *form);

enum acl_view {
    ACL_VIEW_WHOLE,
    ACL_VIEW_HIDDEN,    /* shows "<hidden>" instead of a token's secret */
    ACL_VIEW_LISTED,    /* for lists of policies: omits the rules */
    ACL_VIEW_BOOTSTRAP, /* for the bootstrap response: also shows the token's secret as "ID" */
};
/* Appends the record as a JSON object. Linked policies and roles are shown with their current names
 * in `txn`, and links to deleted ones are omitted. If `txn` is NULL, links have only their ID. A
 * failed allocation sets `out->failed`. */
void acl_put_record(struct buffer *out, struct store_txn *txn, const struct acl_record *record,
                    enum acl_view view);
/* Appends the member "Datacenters", unless the packed list is empty. */
void acl_put_datacenters(struct buffer *out, struct slice packed);

/* Validates the variable of a templated policy. Returns 0, or -1 with a message in `err`. */
int acl_check_variable(const struct acl_template *template, struct slice variable,
                       struct errmsg *err);
/* Validates an accessor ID or secret that the client chose. `member` names it in the message. An
 * empty `id` is valid. Returns 0, or -1 with Consul's message in `err`. */
int acl_check_chosen_id(struct slice id, const char *member, struct errmsg *err);

#endif
