#ifndef SERVER_STATE_SESSION_REQUEST_H
#define SERVER_STATE_SESSION_REQUEST_H

/* What Consul's servers check before they create a session, in whatever encoding a client asks for
 * it. Pure. */

#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "session/session.h"

enum session_request_error {
    SESSION_REQUEST_EINVAL = -501, /* no node, an unknown behavior, or a TTL that is no duration */
    SESSION_REQUEST_ETTL = -502,   /* the TTL is out of its range */
};

/* A session names its checks in an old list, `checks`, or in a new one, `node_checks`. Decides
 * which of the two counts, as fixupEmptySessionChecks does in Consul's HTTP API. */
void session_request_settle_checks(struct session *session);

/* Checks `session`, whose id the caller has drawn, sets its behavior and ttl_ms, and appends the
 * command that creates it. Borrows all arguments. `behavior` is the client's word, empty for the
 * default; `ttl_ns_min` the shortest TTL that the configuration allows. On an error `command` is as
 * it was, and Consul's text is appended to `fault`; the text quotes the client, so it may be long.
 * A failed allocation shows in command->failed. */
int session_request_encode(struct buffer *command, struct session *session, struct slice behavior,
                           int64_t ttl_ns_min, struct buffer *fault);

#endif
