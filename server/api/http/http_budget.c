/* Bounds the memory that one peer can take from the others.
 *
 * The memory of requests and of unread responses is charged to the peer's budget (budget.h).
 * Small ones on a direct connection are free, so that they are never refused. Such a connection
 * carries one request at a time, so the limits on connections and http_anonymous.c bound them. */

#include <stdlib.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_relay.h"

static const char REFUSAL[] = "too many requests are in progress";

static size_t buffer_cost(const struct buffer *buffer)
{
    return buffer->capacity - buffer->size < HTTP_SLACK_BYTES ? buffer->capacity
                                                              : buffer->size + HTTP_SLACK_BYTES;
}

size_t http_conn_cost(const struct http_conn *conn)
{
    const size_t state = sizeof(*conn) + conn->private.text_bytes + conn->request.owned_bytes;

    /* Pipelined input must not end a request that may have taken effect. On a direct connection,
     * HTTP_PIPELINE_BYTES_MAX bounds it until its turn comes. */
    if (http_conn_is_direct(conn)) {
        const size_t bytes = state + conn->in.size;

        return bytes <= BUDGET_SMALL_BYTES ? 0 : bytes;
    }
    return state + buffer_cost(&conn->in) + buffer_cost(&conn->ahead) +
           (conn->call != NULL ? http_call_cost(conn) : 0);
}

static bool request_is_anonymous(const struct http_request *request)
{
    const bool has_valid_token = http_has_own_token(request);

    if (request->conn->agent == NULL) {
        return !has_valid_token;
    }
    /* The server port has admitted the agent, but that says nothing about the agent's clients. */
    return !has_valid_token && !request->private->route->relayed &&
           !caller_may_write_something(&request->caller) &&
           http_header(request, HTTP_RELAYED_HEADER).size > 0;
}

void http_conn_classify(struct http_conn *conn)
{
    const bool anonymous = request_is_anonymous(&conn->request);

    budget_set_anonymous(&conn->charge, anonymous);
    if (!anonymous) {
        http_anonymous_trust(conn);
    }
}

bool http_charge(const struct http_conn *conn, struct budget_charge *charge, size_t bytes)
{
    if (charge->budget == NULL) {
        budget_attach(charge, conn->charge.budget);
    }
    budget_set_anonymous(charge, conn->charge.anonymous);
    if (bytes <= BUDGET_SMALL_BYTES && http_conn_is_direct(conn)) {
        bytes = 0;
    }
    return budget_set(charge, bytes);
}

bool http_conn_fits(struct http_conn *conn)
{
    return conn->charge.budget == NULL || budget_set(&conn->charge, http_conn_cost(conn));
}

bool http_conn_charge(struct http_conn *conn)
{
    const bool receives = conn->state == HTTP_CONN_HEAD || conn->state == HTTP_CONN_BODY;

    if ((!receives && http_conn_is_direct(conn)) || http_conn_fits(conn)) {
        return true;
    }
    /* A response is possible only for an HTTP request that has not reached its handler. */
    if (receives && conn->call == NULL && conn->in.size > 0) {
        http_defer_cancel(conn);
        conn->unread_bytes = 0;
        /* The path may be unknown, so the request may be Patroni's (see http_overload_status). */
        http_conn_refuse(conn, 500, REFUSAL);
    }
    /* Closing a socket with unread input would reset it, and the client could miss the response. */
    if (conn->state != HTTP_CONN_LINGER || !http_conn_is_direct(conn)) {
        http_conn_close(conn);
    }
    return false;
}

static void request_free_kept(struct http_request *request)
{
    buffer_deinit(request->state);
    free(request->state);
}

bool http_request_keep(struct http_request *request, struct buffer *bytes)
{
    struct buffer *kept = bytes->failed ? NULL : malloc(sizeof(*kept));

    if (kept == NULL) {
        buffer_deinit(bytes);
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return false;
    }
    *kept = *bytes;
    *bytes = (struct buffer){0};
    request->state = kept;
    request->on_free = request_free_kept;
    request->owned_bytes += (uint32_t)buffer_cost(kept);
    return true;
}

bool http_request_charge(struct http_request *request)
{
    /* What a handler keeps of a small body must not get the request refused. */
    const bool has_small_body = http_conn_is_direct(request->conn) && request->body.size > 0 &&
                                request->body.size <= HTTP_SMALL_BODY_BYTES;

    if (http_conn_fits(request->conn) || has_small_body) {
        return true;
    }
    http_reply_error(request, 500, "%s", REFUSAL);
    return false;
}

struct budget *http_peer_budget(const struct http_request *request)
{
    return request->conn->charge.budget;
}

bool http_body_charge(struct http_body *body, const struct http_conn *conn)
{
    if (body->charge.budget != NULL || conn->charge.budget == NULL) {
        return true;
    }
    if (http_charge(conn, &body->charge, buffer_cost(&body->bytes))) {
        return true;
    }
    budget_release(&body->charge); /* Another peer may still send this body, and pays then. */
    return false;
}
