/* Sends a file as a response body. A worker thread reads the file in chunks, and each chunk is read
 * only after the previous one has been written to the client. */

#include <assert.h>
#include <stdlib.h>

#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"

enum { FILE_CHUNK_BYTES = 128 * 1024 };

struct http_file {
    struct http_server *http;
    /* The connection that receives the file. NULL if it was closed while a worker thread was
     * reading the file. */
    struct http_conn *conn;
    int fd;
    uint64_t bytes;
    uint64_t offset;        /* Number of bytes read so far. */
    struct http_body *body; /* Buffer for the current chunk. */
    bool reading;
    uv_fs_t read;
};

struct http_file *http_file_new(struct http_conn *conn, int fd, uint64_t bytes)
{
    struct http_file *file = calloc(1, sizeof(*file));
    struct buffer chunk = {0};

    if (file != NULL && buffer_reserve(&chunk, FILE_CHUNK_BYTES) != NULL) {
        file->body = http_body_new(&chunk);
    }
    if (file == NULL || file->body == NULL) {
        buffer_deinit(&chunk);
        free(file);
        return NULL;
    }
    file->http = conn->http;
    file->conn = conn;
    file->fd = fd;
    file->bytes = bytes;
    conn->http->saves++;
    return file;
}

void http_file_free(struct http_file *file)
{
    if (file == NULL) {
        return;
    }
    file->conn = NULL;
    if (file->reading) {
        /* A worker thread is still reading. file_on_read calls this function again when the read
         * has finished. */
        return;
    }
    assert(file->http->saves > 0);
    file->http->saves--;
    file_close_later(file->http->loop, file->fd);
    http_body_unref(file->body);
    free(file);
}

uint64_t http_file_read_bytes(const struct http_file *file)
{
    return file->offset;
}

static void file_on_read(uv_fs_t *read)
{
    struct http_file *file = read->data;
    struct http_server *http = file->http;
    struct http_conn *conn = file->conn;
    const ssize_t got = read->result;

    uv_fs_req_cleanup(read);
    file->reading = false;
    if (conn == NULL) {
        http_file_free(file);
    } else if (got <= 0) {
        log_write(LOG_ERROR, "agent.http",
                  "aborted a snapshot download, failed to read the temporary file: %s",
                  got == 0 ? "unexpected end of file" : uv_strerror((int)got));
        /* The client notices the failure because it receives fewer bytes than Content-Length
         * announced. */
        http_conn_close(conn);
    } else {
        file->offset += (uint64_t)got;
        file->body->bytes.size = (size_t)got;
        http_conn_enter(conn);
        http_conn_send(conn, SLICE_EMPTY, file->body);
        http_conn_leave(conn);
    }
    http_server_release(http);
}

/* Reads the next chunk, or finishes the response at the end of the file. */
void http_file_sent(struct http_conn *conn)
{
    struct http_file *file = conn->file;
    const uint64_t left = file->bytes - file->offset;

    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
    if (left == 0) {
        http_conn_responded(conn);
        return;
    }
    const uv_buf_t buf = uv_buf_init(file->body->bytes.data,
                                     left < FILE_CHUNK_BYTES ? (unsigned)left : FILE_CHUNK_BYTES);

    file->reading = true;
    file->read.data = file;
    file->http->handles++; /* The server must not be freed before the worker is done. */
    const int rc = uv_fs_read(file->http->loop, &file->read, file->fd, &buf, 1,
                              (int64_t)file->offset, file_on_read);

    assert(rc == 0); /* uv_fs_read fails immediately only if it is given invalid arguments. */
}
