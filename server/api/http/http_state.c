/* Changes the state of a connection and the phase of its request, and lists the legal changes.
 *
 * Only tests check the tables, because a forgotten row must not let a client stop a server. */

#include <assert.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"

#define STATE(name) (1U << HTTP_CONN_##name)
#define PHASE(name) (1U << HTTP_PHASE_##name)

/* For each state of a connection, the states that may precede it. */
static const unsigned states_before[] = {
    [HTTP_CONN_HEAD] = STATE(BUSY) | STATE(WRITE) | STATE(DRAIN),
    [HTTP_CONN_BODY] = STATE(BUSY),
    [HTTP_CONN_BUSY] = STATE(HEAD) | STATE(BODY) | STATE(BUSY) | STATE(WRITE),
    [HTTP_CONN_WRITE] = STATE(BUSY) | STATE(WRITE),
    [HTTP_CONN_DRAIN] = STATE(BUSY) | STATE(WRITE),
    [HTTP_CONN_LINGER] = STATE(BUSY) | STATE(WRITE) | STATE(DRAIN),
    [HTTP_CONN_CLOSED] = ~STATE(CLOSED),
};

/* For each phase of a request, the phases that may precede it. A request starts in the handler, and
 * returns there from every wait. It can end in any phase, because its client may disconnect. */
static const unsigned phases_before[] = {
    [HTTP_PHASE_HANDLER] = ~0U,
    [HTTP_PHASE_BODY] = PHASE(HANDLER) | PHASE(BODY),
    [HTTP_PHASE_READ] = PHASE(HANDLER) | PHASE(READ) | PHASE(PARKED),
    [HTTP_PHASE_PARKED] = PHASE(HANDLER) | PHASE(STREAM),
    [HTTP_PHASE_QUEUED] = PHASE(PARKED) | PHASE(HANDLER) | PHASE(STREAM),
    [HTTP_PHASE_DEFERRED] = PHASE(HANDLER),
    [HTTP_PHASE_STREAM] = PHASE(HANDLER) | PHASE(STREAM),
    [HTTP_PHASE_PINNED] = PHASE(HANDLER) | PHASE(PINNED),
    [HTTP_PHASE_RESPONDED] = ~0U,
};

void http_conn_init_state(struct http_conn *conn)
{
    conn->state = HTTP_CONN_HEAD;
    conn->private.phase = HTTP_PHASE_RESPONDED;
}

void http_conn_set_state(struct http_conn *conn, enum http_conn_state state)
{
    assert(!conn->http->checks_states || (states_before[state] & 1U << conn->state) != 0);
    conn->state = state;
}

void http_request_set_phase(struct http_request *request, enum http_phase phase)
{
    assert(!request->conn->http->checks_states ||
           (phases_before[phase] & 1U << request->private->phase) != 0);
    request->private->phase = phase;
}
