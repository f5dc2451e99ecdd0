/* Moves a snapshot between an exchange with a server and a file, one chunk at a time. */

#include "server/api/consul/migrate/snapshot_relay.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file_queue.h"
#include "server/net/http/http_response.h"
#include "server/net/http/http_writer.h"
#include "server/state/snapshot/archive.h"

enum { RELAY_CHUNK_BYTES = 128 * 1024 };

struct snapshot_relay {
    uv_loop_t *loop;
    const char *directory;
    upstream_done done;
    void *context;
    struct upstream_exchange *exchange; /* NULL once it has ended */
    struct http_response response;
    struct errmsg problem; /* why the request has failed, or empty */
    bool uploads;
    bool freed; /* snapshot_relay_free has left the memory to the worker's callback */
    /* While this is set, only a worker thread may use the fields below. */
    bool busy;
    uv_work_t work;
    int fd;
    uint64_t bytes, bytes_max; /* the size of the file, and its limit */
    uint64_t offset;           /* how much of the file the upload has read */
    struct buffer chunk;
    struct errmsg err; /* why the file cannot be used, or empty */
};

/* --- on a worker thread --- */

static void relay_on_write(uv_work_t *work)
{
    struct snapshot_relay *relay = work->data;

    if (relay->fd < 0) {
        relay->bytes_max = archive_file_bytes_max(relay->directory);
        if (archive_file_open(relay->directory, &relay->fd, &relay->err) != SNAPSHOT_OK) {
            return;
        }
    }
    if (relay->bytes + relay->chunk.size > relay->bytes_max) {
        (void)errmsg_set(&relay->err, 0,
                         "the snapshot takes more than a quarter of the free space in %s",
                         relay->directory);
    } else if (archive_file_write(relay->directory, relay->fd, buffer_slice(&relay->chunk),
                                  relay->bytes, &relay->err) == SNAPSHOT_OK) {
        relay->bytes += relay->chunk.size;
    }
}

static void relay_on_read(uv_work_t *work)
{
    struct snapshot_relay *relay = work->data;
    const ssize_t count =
        pread(relay->fd, relay->chunk.data, RELAY_CHUNK_BYTES, (off_t)relay->offset);

    if (count <= 0) {
        (void)errmsg_set_errno(&relay->err, 0, "cannot read the snapshot in %s", relay->directory);
        return;
    }
    relay->chunk.size = (size_t)count;
    relay->offset += (uint64_t)count;
}

/* --- on the event loop --- */

static void relay_on_worked(uv_work_t *work, int status);

static void relay_start_work(struct snapshot_relay *relay, uv_work_cb run)
{
    relay->busy = true;
    /* This fails only for a missing callback. */
    (void)uv_queue_work(relay->loop, &relay->work, run, relay_on_worked);
}

static void relay_close(struct snapshot_relay *relay)
{
    if (relay->exchange != NULL) {
        upstream_close(relay->exchange);
        relay->exchange = NULL;
    }
}

/* Ends the exchange with an error, which relay_advance reports. */
static void relay_fail(struct snapshot_relay *relay, const char *problem)
{
    (void)errmsg_set(&relay->problem, 0, "%s", problem);
    relay_close(relay);
}

/* Returns true if the body of the response is the snapshot, and not a message. */
static bool relay_receives(const struct snapshot_relay *relay)
{
    return !relay->uploads && http_response_has_status(&relay->response) &&
           http_response_status(&relay->response) == 200;
}

/* Writes what has arrived to the file, or reports the result once nothing is left to do. */
static void relay_advance(struct snapshot_relay *relay)
{
    const struct slice body = http_response_body(&relay->response);
    const bool failed = relay->problem.text[0] != '\0';
    struct upstream_response result = {.body = slice_from_text(relay->problem.text)};

    if (relay->busy) {
        return;
    }
    if (!failed && relay_receives(relay) && body.size > 0) {
        const struct buffer spare = relay->chunk;

        relay->chunk = relay->response.body;
        relay->response.body = spare;
        http_response_drop_body(&relay->response);
        relay_start_work(relay, relay_on_write);
    }
    if (relay->exchange != NULL || relay->busy) {
        return;
    }
    if (!failed) {
        result = (struct upstream_response){.status = http_response_status(&relay->response),
                                            .index = http_response_index(&relay->response),
                                            .body = body};
    }
    relay->done(relay->context, &result);
}

static void relay_on_response(void *context, struct slice bytes)
{
    struct snapshot_relay *relay = context;
    const char *problem = NULL;

    (void)http_response_feed(&relay->response, bytes, &problem);
    const bool full = http_response_body(&relay->response).size >= RELAY_CHUNK_BYTES;

    if (problem != NULL) {
        relay_fail(relay, problem);
    } else if (relay->response.body.failed) {
        relay_fail(relay, "out of memory");
    } else if (full && relay_receives(relay)) {
        upstream_pause(relay->exchange);
    } else if (full) {
        http_response_drop_body(&relay->response); /* Only the end of a long message is kept. */
    }
    relay_advance(relay);
}

static void relay_on_end(void *context, const char *problem)
{
    struct snapshot_relay *relay = context;

    relay->exchange = NULL;
    if (problem != NULL) {
        relay_fail(relay, problem);
    } else if (!http_response_end(&relay->response)) {
        relay_fail(relay, "the server's response is incomplete");
    }
    relay_advance(relay);
}

static void relay_on_writable(void *context)
{
    struct snapshot_relay *relay = context;

    if (!relay->busy && relay->offset < relay->bytes) {
        relay_start_work(relay, relay_on_read);
    }
}

static void relay_on_worked(uv_work_t *work, int status)
{
    struct snapshot_relay *relay = work->data;

    (void)status; /* The work is never cancelled. */
    relay->busy = false;
    if (relay->freed) {
        snapshot_relay_free(relay);
        return;
    }
    if (relay->err.text[0] != '\0') {
        relay_fail(relay, relay->err.text);
    } else if (relay->exchange != NULL && !relay->uploads) {
        upstream_resume(relay->exchange);
    } else if (relay->exchange != NULL &&
               upstream_send(relay->exchange, buffer_slice(&relay->chunk))) {
        relay_on_writable(relay);
    }
    relay_advance(relay);
}

bool snapshot_relay_send(struct snapshot_relay *relay, struct upstream *upstream,
                         const struct upstream_request *request)
{
    static const struct upstream_handlers handlers = {
        .on_response = relay_on_response, .on_end = relay_on_end, .on_writable = relay_on_writable};
    static const unsigned char localhost[4] = {127, 0, 0, 1};
    const bool uploads = strcmp(request->method, "GET") != 0;
    const struct upstream_terms terms = {
        .client = localhost, .client_bytes = sizeof(localhost), .open_ended = uploads};
    struct buffer head = {0};

    relay->uploads = uploads;
    relay->offset = 0;
    relay->problem.text[0] = '\0';
    relay->err.text[0] = '\0';
    http_response_begin(&relay->response, false, SIZE_MAX / 2, UINT64_MAX);
    buffer_clear(&relay->chunk);
    if (buffer_reserve(&relay->chunk, RELAY_CHUNK_BYTES) == NULL) {
        return false;
    }
    http_put_request_line(&head, slice_from_text(request->method), request->target);
    http_put_header_text(&head, "Host", "consul");
    if (request->token.size > 0) {
        http_put_header(&head, SLICE_LITERAL("X-Consul-Token"), request->token);
    }
    http_put_head_end_sized(&head, relay->bytes);
    relay->exchange = upstream_open(upstream, &terms, &head, &handlers, relay);
    return relay->exchange != NULL;
}

struct snapshot_relay *snapshot_relay_new(uv_loop_t *loop, const char *directory,
                                          upstream_done done, void *context)
{
    struct snapshot_relay *relay = malloc(sizeof(*relay));

    if (relay != NULL) {
        *relay = (struct snapshot_relay){.loop = loop,
                                         .directory = directory,
                                         .done = done,
                                         .context = context,
                                         .work.data = relay,
                                         .fd = -1};
    }
    return relay;
}

void snapshot_relay_free(struct snapshot_relay *relay)
{
    if (relay == NULL) {
        return;
    }
    relay_close(relay);
    relay->freed = true;
    if (!relay->busy) {
        file_close_later(relay->loop, relay->fd);
        http_response_deinit(&relay->response);
        buffer_deinit(&relay->chunk);
        free(relay);
    }
}
