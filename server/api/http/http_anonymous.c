/* Bounds the memory of all connections whose clients have shown no credential.
 *
 * The budgets (budget.h) never refuse a small request, and the limits on connections apply to each
 * address, so neither stops a client that has many addresses. At this total, the oldest connections
 * are closed. Refusing the newest would lock out the clients that have yet to send their token.
 *
 * The clients on the agent's own host, such as Patroni, do not count. Nor does anybody without
 * ACLs, where no client could show a credential. */

#include <assert.h>
#include <stdlib.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"
#include "server/net/http/h2.h"

enum {
    /* Maximum memory for the connections from other hosts that have shown no credential. */
    HTTP_ANONYMOUS_BYTES_MAX = 192 * 1024 * 1024,
    /* An estimate of the state and the buffers of TLS, which OpenSSL does not report. */
    TLS_BYTES = 64 * 1024,
};

struct http_anonymous {
    TAILQ_ENTRY(http_anonymous) entry;
    size_t bytes;           /* 0 once the connection no longer counts. */
    struct http_conn *conn; /* NULL for an HTTP/2 connection, which has `session` instead. */
    struct h2_session *session;
};

static bool anonymous_counts(const struct http_anonymous *member)
{
    return member != NULL && member->bytes > 0;
}

static void anonymous_leave(struct http_server *http, struct http_anonymous *member)
{
    if (anonymous_counts(member)) {
        TAILQ_REMOVE(&http->anonymous, member, entry);
        http->anonymous_bytes -= member->bytes;
        member->bytes = 0;
    }
}

static void anonymous_close_oldest(struct http_server *http)
{
    static const struct rate lines = {.limited = true, .per_second = 0.1, .burst = 1};
    struct http_anonymous *oldest = TAILQ_FIRST(&http->anonymous);

    if (rate_take(&http->anonymous_warnings, &lines, uv_hrtime())) {
        log_write(LOG_WARN, "agent.http",
                  "closing the oldest connections without a token because they hold too much "
                  "memory; check the clients of the HTTP and HTTPS ports");
    }
    anonymous_leave(http, oldest);
    if (oldest->conn != NULL) {
        http_conn_close(oldest->conn);
    } else {
        h2_close(oldest->session);
    }
}

static void anonymous_set(struct http_server *http, struct http_anonymous *member, size_t bytes)
{
    assert(bytes > 0);
    if (member->bytes == 0) {
        TAILQ_INSERT_TAIL(&http->anonymous, member, entry);
    }
    http->anonymous_bytes = http->anonymous_bytes - member->bytes + bytes;
    member->bytes = bytes;
    while (http->anonymous_bytes > HTTP_ANONYMOUS_BYTES_MAX) {
        anonymous_close_oldest(http);
    }
}

/* A request or a response that is larger than a small one counts against its address's budget. */
static size_t conn_uncharged_bytes(const struct http_conn *conn)
{
    const size_t request = conn->private.text_bytes + conn->request.owned_bytes + conn->in.size;
    const size_t response = conn->state == HTTP_CONN_WRITE ? conn->write_queued : 0;

    return sizeof(*conn) + (conn->https ? TLS_BYTES : 0) + min_u64(request, BUDGET_SMALL_BYTES) +
           conn->ahead.size + min_u64(response, BUDGET_SMALL_BYTES);
}

bool http_anonymous_admit(struct http_conn *conn)
{
    if (!conn->http->options.acl->enabled || conn->client == NULL || conn->client->local) {
        return true;
    }
    conn->anonymous = calloc(1, sizeof(*conn->anonymous));
    if (conn->anonymous == NULL) {
        return false;
    }
    conn->anonymous->conn = conn;
    anonymous_set(conn->http, conn->anonymous, conn_uncharged_bytes(conn));
    return true;
}

void http_anonymous_update(struct http_conn *conn)
{
    if (!conn->is_h2 && anonymous_counts(conn->anonymous)) {
        anonymous_set(conn->http, conn->anonymous, conn_uncharged_bytes(conn));
    }
}

struct http_anonymous *http_anonymous_pass_on(struct http_conn *conn, struct h2_session *session)
{
    struct http_anonymous *member = conn->anonymous;

    conn->anonymous = NULL;
    if (anonymous_counts(member)) {
        member->conn = NULL;
        member->session = session;
        /* Each connection may come from another address, and use that one's guaranteed memory. */
        anonymous_set(conn->http, member, TLS_BYTES + BUDGET_GUARANTEED_BYTES);
    }
    return member;
}

void http_anonymous_trust(struct http_conn *conn)
{
    anonymous_leave(conn->http, conn->anonymous);
}

void http_anonymous_free(struct http_server *http, struct http_anonymous *member)
{
    anonymous_leave(http, member);
    free(member);
}
