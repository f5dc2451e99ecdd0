/* Open-ended responses, which stay open and send each new event as it happens. They serve clients
 * that stream the agent's log or metrics. */

#include <assert.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/cluster/forward/upstream.h"

enum {
    /* Maximum amount of unsent data for a client that follows the log or the metrics. Beyond it,
     * the client is disconnected. */
    FOLLOW_UNREAD_BYTES_MAX = 256 * 1024,
};

/* Sends `bytes` and takes ownership of them. Closes the connection and returns false on failure. */
static bool follow_write(struct http_follow *follow, struct buffer *bytes)
{
    struct http_conn *conn = follow->request->conn;

    if (stream_queue_bytes(&conn->stream) > FOLLOW_UNREAD_BYTES_MAX) {
        buffer_deinit(bytes);
        http_conn_close(conn);
        return false;
    }
    if (stream_send(&conn->stream, bytes) != 0) {
        http_conn_close(conn);
        return false;
    }
    return true;
}

static void follow_put_head(const struct http_follow *follow, const char *content_type,
                            struct buffer *out)
{
    const struct http_conn *conn = follow->request->conn;

    follow->request->private->status = 200;
    http_put_status_line(out, conn->http_1_0, 200);
    if (content_type != NULL) {
        http_put_header_text(out, "Content-Type", content_type);
    }
    http_put_header_text(out, "Vary", "Accept-Encoding");
    buffer_append_slice(out, buffer_slice(&conn->http->response_headers));
    http_put_header_text(out, "Date", http_reply_date(conn->http));
    if (!follow->chunked) {
        http_put_header_text(out, "Connection", "close");
    }
    http_put_head_end_streamed(out, follow->chunked);
}

bool http_follow_begin(struct http_follow *follow, struct http_request *request,
                       const char *content_type)
{
    struct buffer head = {0};

    assert(!follow->listed);
    follow->request = request;
    follow->chunked = !request->conn->http_1_0;
    follow->listed = true;
    TAILQ_INSERT_TAIL(&request->conn->http->follows, follow, entry);
    request->sleeps = true;
    request->conn->close_after = true;
    follow_put_head(follow, content_type, &head);
    return follow_write(follow, &head);
}

bool http_follow_send(struct http_follow *follow, struct slice bytes)
{
    struct buffer out = {0};

    if (bytes.size == 0) {
        return true; /* An empty chunk would end the response. */
    }
    if (follow->chunked) {
        http_put_chunk(&out, bytes);
    } else {
        buffer_append_slice(&out, bytes);
    }
    return follow_write(follow, &out);
}

void http_follow_forget(struct http_follow *follow)
{
    upstream_cancel(follow->renewal);
    follow->renewal = NULL;
    if (follow->listed) {
        TAILQ_REMOVE(&follow->request->conn->http->follows, follow, entry);
        follow->listed = false;
    }
}

void http_follow_end_all(struct http_server *http)
{
    struct http_follow *next;

    for (struct http_follow *follow = TAILQ_FIRST(&http->follows); follow != NULL; follow = next) {
        next = TAILQ_NEXT(follow, entry);
        http_follow_end(follow);
    }
}

void http_follow_end(struct http_follow *follow)
{
    struct http_conn *conn = follow->request->conn;
    const uv_buf_t end = stream_part(HTTP_LAST_CHUNK);

    if (follow->chunked) {
        /* Send the empty chunk that ends the response. If this write fails, the client still sees
         * the connection close. */
        (void)stream_try_write(&conn->stream, &end, 1);
    }
    http_conn_close(conn);
}
