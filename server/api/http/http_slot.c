/* Limits the number of concurrent snapshot uploads and downloads, because each may be large. Each
 * transfer occupies one "slot". A slow transfer is aborted only when another client needs its
 * slot. */

#include <assert.h>

#include "kv/util/units.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"

/* Stores in `*bytes` how much of a snapshot the client has uploaded (if `archives` is true) or
 * downloaded. Returns false if the connection has no such transfer, or if the transfer is waiting
 * for this server rather than for the client. */
static bool slot_moved(const struct http_conn *conn, bool archives, uint64_t *bytes)
{
    if (archives) {
        *bytes = conn->body_bytes;
        return conn->spool != NULL && conn->state == HTTP_CONN_BODY &&
               !http_spool_busy(conn->spool);
    }
    if (conn->file == NULL || conn->state != HTTP_CONN_WRITE) {
        return false;
    }
    const uint64_t read = http_file_read_bytes(conn->file);
    const size_t left = stream_queue_bytes(&conn->stream);

    /* The client has received what was read from the file, minus what is still queued. The queue
     * may also hold the response head, so it can be the larger number. */
    *bytes = read > left ? read - left : 0;
    return true;
}

/* Makes room for a new transfer by closing one that is too slow. Returns true if it has. */
static bool slot_reclaim(struct http_server *http, bool archives)
{
    for (struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        const uint64_t age_ms = uv_now(http->loop) - conn->slot_ms;
        uint64_t bytes;

        if (!slot_moved(conn, archives, &bytes) || age_ms < HTTP_SLOT_GRACE_MS ||
            bytes >= age_ms / MS_PER_S * HTTP_SLOT_RATE_BYTES) {
            continue;
        }
        log_write(LOG_WARN, "agent.http",
                  "aborted a slow snapshot %s to serve another snapshot request",
                  archives ? "upload" : "download");
        http_conn_close(conn); /* Closing the connection makes room for another transfer. */
        return true;
    }
    return false;
}

bool http_slot_admit(struct http_request *request, bool archives)
{
    struct http_server *http = request->conn->http;
    const unsigned count_max = archives ? HTTP_ARCHIVES_MAX : HTTP_SAVES_MAX;

    if ((archives ? http->archives : http->saves) == count_max && !slot_reclaim(http, archives)) {
        http_add_header(request, "Retry-After", "5");
        http_reply_error(request, 503, "%u snapshots are being %s, try again later", count_max,
                         archives ? "restored" : "saved");
        return false;
    }
    http->saves += !archives; /* An upload is counted with its spool. */
    return true;
}

void http_save_release(struct http_request *request)
{
    struct http_server *http = request->conn->http;

    assert(http->saves > 0);
    http->saves--;
}
