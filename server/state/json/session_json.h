#ifndef SERVER_STATE_JSON_SESSION_JSON_H
#define SERVER_STATE_JSON_SESSION_JSON_H

/* Converts sessions to and from JSON. Source: tests/conformance/http/session. */

#include <jansson.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "session/session.h"

/* A decoded request to create a session. */
struct session_form {
    struct session session; /* Borrows from the JSON and from the buffers below. */
    struct slice behavior;  /* As sent by the client, and not validated yet. */
    bool out_of_memory;     /* A list of the session is incomplete. */
    struct buffer checks, node_checks, service_checks;
};

/* Decodes the body of /v1/session/create, which may be NULL, and removes the null items from its
 * lists of checks. `node` is the default node. Set `from_rpc` for the call of a Consul agent, which
 * has already applied the other defaults. Returns false with Go's message in `err`. Call
 * session_form_deinit whatever the result. */
bool session_form_read(struct session_form *form, json_t *json, struct slice node, bool from_rpc,
                       struct errmsg *err);
/* Frees the buffers. */
void session_form_deinit(struct session_form *form);

/* Converts the member LockDelay of an HTTP request to nanoseconds, as Consul's agent does. A
 * missing or null value gives the default. Returns false with Go's message in `err` if the value is
 * a string but not a duration. */
bool session_json_lock_delay(const json_t *value, int64_t *ns, struct errmsg *err);

/* Appends a session as a JSON object in Consul's format. Sets `out->failed` if memory runs out. */
void session_json_put(struct buffer *out, const struct session *session);

#endif
