#ifndef SERVER_STATE_JSON_REGISTRATION_JSON_H
#define SERVER_STATE_JSON_REGISTRATION_JSON_H

/* Decodes catalog registrations. Transactions and the import of Consul snapshots use the same
 * decoders for services and checks. */

#include <jansson.h>

#include "kv/catalog/catalog.h"
#include "kv/util/errmsg.h"
#include "server/state/json/service_json.h"
#include "server/state/tables/catalog_write.h"

/* Parses a service, including its ModifyIndex. The ID defaults to the name. `*out` borrows from
 * `json` and `buffers`. On invalid input, returns false with Go's message in `err`. `type_name` is
 * the Go type to name in that message. The caller must call catalog_service_buffers_deinit whatever
 * the result. */
bool registration_json_read_service(const json_t *json, const char *type_name,
                                    struct catalog_service_buffers *buffers,
                                    struct catalog_service *out, struct errmsg *err);
/* Parses a check and appends it to `out` as a u32 size followed by catalog_check_encode's bytes.
 * `node` is the default for the check's node. Set `in_txn` for a transaction, which accepts fewer
 * definition members. On invalid input, returns false with Go's message in `err`. */
bool registration_json_read_check(const json_t *json, bool in_txn, struct slice node,
                                  struct buffer *out, struct errmsg *err);

/* A decoded body of /v1/catalog/register. Initialize it to zero, and free it with
 * registration_form_deinit. */
struct registration_form {
    /* Borrows from the JSON and from the buffers below. The node's datacenter is the one that the
     * request names, and may be empty.  */
    struct catalog_registration registration;

    bool out_of_memory; /* A list of the registration is incomplete. */
    struct fields_json_buffers node;
    struct catalog_service_buffers service;
    struct buffer checks;
};
/* Decodes a registration. Returns false with Go's message in `err` if a member is unknown, has the
 * wrong type, or selects a namespace, partition or peer. */
bool registration_form_read(struct registration_form *form, const json_t *json, struct errmsg *err);
/* Frees the buffers. It is safe to call after a failure. */
void registration_form_deinit(struct registration_form *form);

#endif
