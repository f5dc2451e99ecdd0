/* Spools a request body that is too large for memory to an unlinked temporary file.
 *
 * A worker thread writes one chunk while the next one arrives, and reading pauses if the worker
 * falls behind. The handler is called once the whole body is in the file. */

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_timeouts.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/state/snapshot/archive.h"

enum {
    /* Size of one write to the file. Reading from the client pauses while this many bytes are
     * waiting for the next write. */
    SPOOL_CHUNK_BYTES = 128 * 1024,
};

struct http_spool {
    struct http_server *http;
    /* The connection that delivers the body. NULL after a handler has taken the spool or the
     * connection has closed. */
    struct http_conn *conn;
    const char *directory;
    uint64_t announced; /* The Content-Length, or 0 if none was given. */
    struct buffer coming;
    bool ended; /* The whole body has arrived. */
    bool freed; /* http_spool_free was called. The spool is freed when the worker has finished. */
    /* A worker thread is writing to the file. While this is set, only that thread may use the
     * fields below. */
    bool busy;
    uv_work_t work;
    struct buffer writing;
    int fd;
    uint64_t bytes;     /* Bytes written to the file. */
    uint64_t bytes_max; /* Maximum size of the file. */
    int rc;
    struct errmsg err;
};

struct http_spool *http_spool_new(struct http_conn *conn)
{
    struct http_spool *spool = calloc(1, sizeof(*spool));

    if (spool != NULL) {
        spool->http = conn->http;
        spool->conn = conn;
        spool->directory = conn->http->options.spool_dir;
        spool->announced = conn->request.content_length;
        spool->fd = -1;
        conn->http->archives++;
    }
    return spool;
}

void http_spool_free(struct http_spool *spool)
{
    if (spool == NULL) {
        return;
    }
    spool->conn = NULL;
    spool->freed = true;
    if (spool->busy) {
        return;
    }
    assert(spool->http->archives > 0);
    spool->http->archives--;
    file_close_later(spool->http->loop, spool->fd);
    buffer_deinit(&spool->coming);
    buffer_deinit(&spool->writing);
    free(spool);
}

struct http_spool *http_spool_take(struct http_request *request)
{
    struct http_conn *conn = request->conn;
    struct http_spool *spool = conn->spool;

    assert(spool != NULL && !spool->busy && spool->ended);
    conn->spool = NULL;
    spool->conn = NULL;
    return spool;
}

int http_spool_fd(const struct http_spool *spool)
{
    return spool->fd;
}

void http_spool_shut(struct http_spool *spool)
{
    if (spool->fd >= 0) {
        (void)close(spool->fd); /* The data has been read, so errors do not matter. */
        spool->fd = -1;
    }
}

bool http_spool_busy(const struct http_spool *spool)
{
    return spool->busy;
}

/* --- on a worker thread --- */

static int spool_write(struct http_spool *spool)
{
    const uint64_t end = spool->bytes + spool->writing.size;
    int rc = SNAPSHOT_OK;

    if (spool->fd < 0) {
        spool->bytes_max = archive_file_bytes_max(spool->directory);
        rc = archive_file_open(spool->directory, &spool->fd, &spool->err);
    }
    if (rc == SNAPSHOT_OK && spool->writing.failed) {
        rc = errmsg_set(&spool->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    if (rc == SNAPSHOT_OK && (end > spool->bytes_max || spool->announced > spool->bytes_max)) {
        rc = errmsg_set(&spool->err, SNAPSHOT_EFULL,
                        "no space left for the snapshot: free disk space in %s (an upload may use "
                        "at most a quarter of the free space, currently %" PRIu64 " bytes)",
                        spool->directory, spool->bytes_max);
    }
    if (rc == SNAPSHOT_OK) {
        rc = archive_file_write(spool->directory, spool->fd, buffer_slice(&spool->writing),
                                spool->bytes, &spool->err);
    }
    spool->bytes = end;
    return rc;
}

static void spool_on_work(uv_work_t *work)
{
    struct http_spool *spool = work->data;

    spool->rc = spool_write(spool);
}

/* --- on the event loop --- */

static void spool_refuse(struct http_spool *spool)
{
    struct http_conn *conn = spool->conn;

    log_write(LOG_ERROR, "agent.http", "failed to receive a snapshot for restore: %s",
              spool->err.text);
    http_conn_enter(conn);
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
    conn->close_after = conn->close_after || !conn->complete;
    http_reply_text(&conn->request, 500, slice_from_text(spool->err.text));
    http_conn_leave(conn); /* Sending the response has freed the spool. */
}

static void spool_start(struct http_spool *spool);

static void spool_on_written(uv_work_t *work, int status)
{
    struct http_spool *spool = work->data;
    struct http_server *http = spool->http;
    struct http_conn *conn = spool->conn;

    (void)status; /* This is nonzero only for cancelled work, and the work is never cancelled. */
    spool->busy = false;
    buffer_clear(&spool->writing);
    if (conn == NULL) {
        assert(spool->freed);
        http_spool_free(spool);
    } else if (spool->rc != SNAPSHOT_OK) {
        spool_refuse(spool);
    } else if (spool->ended && spool->coming.size == 0) {
        http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
        http_route_dispatch(&conn->request);
    } else if (spool->ended) {
        spool_start(spool);
    } else {
        http_spool_step(conn);
        if (conn->paused) {
            http_conn_set_deadline(conn, http_body_ms(conn));
            http_conn_resume(conn);
        }
    }
    http_server_release(http);
}

static void spool_start(struct http_spool *spool)
{
    const struct buffer empty = spool->writing;

    assert(!spool->busy && empty.size == 0);
    spool->writing = spool->coming;
    spool->coming = empty;
    spool->work.data = spool;
    spool->busy = true;
    spool->http->handles++; /* The server must not be freed before the worker is done. */
    const int rc = uv_queue_work(spool->http->loop, &spool->work, spool_on_work, spool_on_written);

    assert(rc == 0); /* uv_queue_work fails only if it is given no work callback. */
}

void http_spool_add(struct http_spool *spool, const char *data, size_t size)
{
    buffer_append(&spool->coming, data, size);
}

void http_spool_step(struct http_conn *conn)
{
    struct http_spool *spool = conn->spool;
    const bool full = spool->coming.size >= SPOOL_CHUNK_BYTES || spool->coming.failed;

    if (full && spool->busy) {
        http_conn_pause(conn);
    } else if (full) {
        spool_start(spool);
    }
}

void http_spool_end(struct http_conn *conn)
{
    conn->spool->ended = true;
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    http_request_set_phase(&conn->request, HTTP_PHASE_BODY);
    conn->deadline_ms = UINT64_MAX;
    if (!conn->spool->busy) {
        spool_start(conn->spool);
    }
}
