#ifndef SERVER_JSON_SESSION_JSON_H
#define SERVER_JSON_SESSION_JSON_H

/* Converts sessions to and from JSON. Source: tests/conformance/http/session. */

#include "kv/util/buffer.h"
#include "session/session.h"

/* Appends a session as a JSON object in Consul's format. Sets `out->failed` if memory runs out. */
void session_json_put(struct buffer *out, const struct session *session);

#endif
