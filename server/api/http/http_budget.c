/* Enters the memory of the HTTP server's clients into the account (budget.h).
 *
 * Requests and unread responses are charged to their peer. Small ones on a direct connection are
 * free, so that they are never refused. Such a connection carries one request at a time, so the
 * quotas of connections bound them for one address. */

#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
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
        /* Thousands of bodies can wait for another datacenter. */
        const bool lasts = conn->private.relay != NULL && conn->http->options.router != NULL &&
                           conn->request.owned_bytes > 0;

        return bytes <= BUDGET_SMALL_BYTES && !lasts ? 0 : bytes;
    }
    return state + buffer_cost(&conn->in) + buffer_cost(&conn->ahead) +
           (conn->call != NULL ? http_call_cost(conn) : 0);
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

void http_evict(struct http_conn *conn, struct http_h2 *h2, enum budget_action action)
{
    if (h2 != NULL) {
        budget_warn(h2_output(h2->session).charge, action);
        h2_close(h2->session);
    } else if (conn != NULL) {
        budget_warn(&conn->charge, action);
        http_conn_close(conn);
    }
}

/* --- connections without a credential ---
 *
 * No quota stops a client that has many addresses, so these connections are in a pool. If it is
 * full, the oldest are closed. Refusing the newest would lock out the clients that have yet to send
 * their token. The clients on the agent's own host, such as Patroni, do not count. Nor does anybody
 * without ACLs, where no client could show a credential. */

enum { TLS_BYTES = 64 * 1024 }; /* An estimate, because OpenSSL does not report its memory. */

void http_anonymous_leave(struct http_server *http, struct http_anonymous *member)
{
    if (member->bytes > 0) {
        TAILQ_REMOVE(&http->anonymous, member, entry);
        budget_pool_set(BUDGET_CONNS, &member->bytes, 0);
    }
}

static void anonymous_set(struct http_server *http, struct http_anonymous *member, size_t bytes)
{
    if (member->bytes == 0) {
        TAILQ_INSERT_TAIL(&http->anonymous, member, entry);
    }
    budget_pool_set(BUDGET_CONNS, &member->bytes, bytes);
    while (!TAILQ_EMPTY(&http->anonymous) && budget_pool_is_full(BUDGET_CONNS, 0)) {
        struct http_anonymous *oldest = TAILQ_FIRST(&http->anonymous);

        http_anonymous_leave(http, oldest);
        if (oldest->is_h2) {
            http_evict(NULL, CONTAINER_OF(oldest, struct http_h2, anonymous), BUDGET_CLOSE);
        } else {
            http_evict(CONTAINER_OF(oldest, struct http_conn, anonymous), NULL, BUDGET_CLOSE);
        }
    }
}

void http_anonymous_count(struct http_conn *conn)
{
    const size_t request = conn->private.text_bytes + conn->request.owned_bytes + conn->in.size;
    const size_t response = conn->state == HTTP_CONN_WRITE ? conn->write_queued : 0;

    /* A request or a response that is larger than a small one is charged to its peer. */
    anonymous_set(conn->http, &conn->anonymous,
                  sizeof(*conn) + (conn->https ? TLS_BYTES : 0) + conn->ahead.size +
                      min_u64(request, BUDGET_SMALL_BYTES) + min_u64(response, BUDGET_SMALL_BYTES));
}

void http_anonymous_pass_on(struct http_conn *conn, struct http_h2 *h2)
{
    if (conn->anonymous.bytes > 0) {
        h2->anonymous.is_h2 = true;
        /* Each connection may come from another address, and use that one's guaranteed memory. */
        anonymous_set(conn->http, &h2->anonymous, TLS_BYTES + BUDGET_GUARANTEED_BYTES);
    }
}

void http_anonymous_trust(struct http_conn *conn)
{
    http_anonymous_leave(conn->http, conn->h2 != NULL ? &conn->h2->anonymous : &conn->anonymous);
}
