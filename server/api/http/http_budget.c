/* Bounds the memory that one peer can take from the others.
 *
 * The memory of a connection on the server port, or of an HTTP/2 stream, is charged to the peer's
 * budget (budget.h). */

#include <stdlib.h>

#include "server/api/http/http_internal.h"

enum {
    /* The part of a buffer's unused capacity that counts as used. The pages behind it have normally
     * never been touched. */
    SLACK_BYTES = 4096,
};

static const char REFUSAL[] = "too many requests are in progress";

static size_t buffer_cost(const struct buffer *buffer)
{
    return buffer->capacity - buffer->size < SLACK_BYTES ? buffer->capacity
                                                         : buffer->size + SLACK_BYTES;
}

size_t http_conn_cost(const struct http_conn *conn)
{
    return sizeof(*conn) + buffer_cost(&conn->in) + buffer_cost(&conn->ahead) +
           conn->private.text_bytes + conn->request.held_bytes +
           (conn->call != NULL ? http_call_cost(conn) : 0);
}

static bool conn_fits(struct http_conn *conn)
{
    return conn->charge.budget == NULL || budget_set(&conn->charge, http_conn_cost(conn));
}

bool http_conn_charge(struct http_conn *conn)
{
    if (conn_fits(conn)) {
        return true;
    }
    /* A response is possible only for an HTTP request that has not reached its handler. */
    if (conn->call == NULL && conn->in.size > 0 &&
        (conn->state == HTTP_CONN_HEAD || conn->state == HTTP_CONN_BODY)) {
        /* The path may be unknown, so the request may be Patroni's (see http_overload_status). */
        http_conn_refuse(conn, 500, REFUSAL);
    }
    http_conn_close(conn);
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
    request->held_bytes += (uint32_t)buffer_cost(kept);
    return true;
}

bool http_request_charge(struct http_request *request)
{
    if (conn_fits(request->conn)) {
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
    budget_attach(&body->charge, conn->charge.budget);
    if (budget_set(&body->charge, buffer_cost(&body->bytes))) {
        return true;
    }
    budget_release(&body->charge); /* Another peer may still send this body, and pays then. */
    return false;
}
