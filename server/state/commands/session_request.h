#ifndef SERVER_STATE_COMMANDS_SESSION_REQUEST_H
#define SERVER_STATE_COMMANDS_SESSION_REQUEST_H

/* The validation that Consul's servers perform before they create a session. It is the same for all
 * protocols through which a request can arrive. */

#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "session/session.h"

/* Maximum number of checks that a session depends on. Every server reads each of them. */
enum { SESSION_REQUEST_CHECKS_MAX = 256 };

enum session_request_error {
    /* The node is missing, the behavior is unknown, or the TTL is not a duration. */
    SESSION_REQUEST_EINVAL = -501,
    SESSION_REQUEST_ETTL = -502, /* The TTL is out of range. */
};

/* A session has two lists of checks: the legacy `checks`, and `node_checks`. This function decides
 * which list applies and updates both in place. Source: fixupEmptySessionChecks in Consul's HTTP
 * API. */
void session_request_resolve_checks(struct session *session);

/* Validates `session` and sets its behavior and ttl_ms. Then appends the command that creates the
 * session to `command`. The caller must have generated the session's ID. `behavior` is the client's
 * text, or empty for the default. `ttl_ns_min` is the configured minimum TTL. All arguments are
 * borrowed.
 *
 * Returns 0 or a session_request_error. On error, `command` is unchanged and Consul's message is
 * appended to `fault`. The message quotes the client's input and may be long. Sets command->failed
 * if memory runs out. */
int session_request_encode(struct buffer *command, struct session *session, struct slice behavior,
                           int64_t ttl_ns_min, struct buffer *fault);

#endif
