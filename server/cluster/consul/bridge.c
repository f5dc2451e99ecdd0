/* Moves the bytes of a translated call between its stream and the Consul server.
 *
 * Events only record what has happened and schedule bridge_step, which does the rest. The owner's
 * handlers are therefore never called from inside a stream function. */

#include <assert.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/cluster/consul/bridge_internal.h"
#include "server/net/port.h"

enum { BRIDGE_READ_BYTES = 64 * 1024 };

struct bridge {
    struct bridge_target target;
    struct bridge_call call;
    struct stream *stream; /* The owner's stream. */
    /* The owner's write. It completes when its bytes have been passed to the server. */
    struct stream_write *request_write;
    uv_timer_t timer;
    uint64_t deadline_ms;
    uint64_t release_ms; /* The response is withheld until this time. 0 if it is not yet known. */
    size_t delivered;    /* Bytes of call.to_client that the owner has received. */
    int error;
    bool ended; /* The owner has received UV_EOF or an error. */
    struct buffer sending;
    struct stream_write write;
    bool writing;
    /* The connection of a snapshot. The channel then carries only a ping, but it still fails if
     * the server stops responding. */
    struct stream *socket;
    bool connected, shut;
    unsigned handles;      /* How many of the timer and the socket have not finished closing. */
    struct stream channel; /* Must be the last member (mux_conn_channel_owner). */
};

/* Each read is processed before the next one, so all bridges can share this buffer. */
static char bridge_input[BRIDGE_READ_BYTES];

static void bridge_step(uv_timer_t *timer);

static void bridge_schedule(struct bridge *bridge, uint64_t after_ms)
{
    if (!uv_is_closing((uv_handle_t *)&bridge->timer)) {
        (void)uv_timer_start(&bridge->timer, bridge_step, after_ms, 0); /* Cannot fail. */
    }
}

static void bridge_progress(struct bridge *bridge)
{
    const uint64_t wait_ms = bridge->call.wait_ms;

    bridge->deadline_ms =
        uv_now(bridge->target.loop) +
        (bridge->socket != NULL ? BRIDGE_SNAPSHOT_MS
                                : BRIDGE_REPLY_MS + wait_ms + duration_wait_jitter_ms(wait_ms));
    bridge_schedule(bridge, 0);
}

static void bridge_break(struct bridge *bridge, int error)
{
    if (bridge->error == 0 && bridge->call.phase != BRIDGE_DONE) {
        bridge->error = error;
    }
    bridge_schedule(bridge, 0);
}

/* --- the server's side --- */

static uv_buf_t server_on_alloc(struct stream *stream)
{
    (void)stream;
    return uv_buf_init(bridge_input, sizeof(bridge_input));
}

static void server_on_read(struct stream *stream, ssize_t count)
{
    struct bridge *bridge = stream->context;
    const bool unused = stream == &bridge->channel && bridge->socket != NULL;

    if (count == 0 || (unused && count > 0) || bridge->error != 0) {
        return;
    }
    if (count < 0) {
        stream_read_stop(stream);
    }
    if (count < 0 && count != UV_EOF) {
        /* UV_ECONNREFUSED promises that the server has seen nothing of the request. */
        bridge_break(bridge, bridge->socket != NULL ? UV_ECONNRESET : (int)count);
    } else if (unused ||
               !bridge_call_reply(&bridge->call,
                                  slice_from(bridge_input, count > 0 ? (size_t)count : 0))) {
        bridge_break(bridge, UV_ECONNRESET);
    } else if (bridge->socket != NULL) {
        /* Read on only when the owner has taken this part of the snapshot. */
        if (bridge->call.phase == BRIDGE_DOWNLOAD) {
            stream_read_stop(stream);
        }
        bridge_progress(bridge);
    } else {
        bridge_schedule(bridge, 0);
    }
}

static void server_on_connect(struct stream *stream, int status)
{
    struct bridge *bridge = stream->context;
    struct buffer protocol = {0};

    buffer_put_u8(&protocol, PORT_BYTE_SNAPSHOT);
    if (status == 0 && stream_send(stream, &protocol) == 0 && stream_read_start(stream) == 0) {
        bridge->connected = true;
        bridge_progress(bridge);
    } else {
        buffer_deinit(&protocol);
        bridge_break(bridge, UV_ECONNRESET);
    }
}

static void server_on_written(struct stream_write *write, int status)
{
    struct bridge *bridge = write->context;

    bridge->writing = false;
    buffer_deinit(&bridge->sending);
    /* A failed write is also reported by the read side, possibly after a reply that explains it. */
    if (status == 0) {
        bridge_progress(bridge);
    }
}

static void bridge_release(struct bridge *bridge)
{
    if (--bridge->handles > 0) {
        return;
    }
    /* The channel closes last, because it keeps the owner of the connection alive. Consul logs an
     * error for a channel that is reset. A reset is needed only if a reply is still to come,
     * because that reply could wait forever for a window update. */
    if (bridge->socket != NULL || bridge->call.phase != BRIDGE_CALLED) {
        (void)stream_shutdown(&bridge->channel); /* Cannot fail for a channel. */
    }
    stream_close(&bridge->channel);
}

static void bridge_free(struct bridge *bridge)
{
    struct stream *stream = bridge->stream;

    if (bridge->request_write != NULL) {
        bridge->request_write->on_written(bridge->request_write, UV_ECANCELED);
    }
    bridge_call_deinit(&bridge->call);
    buffer_deinit(&bridge->sending);
    free(bridge->socket);
    free(bridge);
    stream->closing = false;
    stream->handlers->on_close(stream);
}

static void server_on_close(struct stream *stream)
{
    struct bridge *bridge = stream->context;

    if (stream == &bridge->channel) {
        bridge_free(bridge);
    } else {
        bridge_release(bridge);
    }
}

static const struct stream_handlers server_handlers = {.on_connect = server_on_connect,
                                                       .on_alloc = server_on_alloc,
                                                       .on_read = server_on_read,
                                                       .on_close = server_on_close};

static void bridge_dial(struct bridge *bridge)
{
    const struct bridge_target *target = &bridge->target;
    struct buffer ping = {0};

    /* Consul accepts no other channel until this one has sent a byte, and closes the whole
     * connection if it ends without one. */
    bridge_encode_ping(&ping);
    if (stream_send(&bridge->channel, &ping) != 0 ||
        (bridge->socket = calloc(1, sizeof(*bridge->socket))) == NULL ||
        port_connect_to_consul(target->trust, target->datacenter, bridge->socket, target->loop,
                               &target->address, &server_handlers, bridge) != 0) {
        bridge_break(bridge, UV_ECONNRESET);
    }
    bridge->handles += bridge->socket != NULL && bridge->socket->open;
}

/* Passes the pending part of the call to the server. */
static void bridge_send(struct bridge *bridge)
{
    struct bridge_call *call = &bridge->call;
    const bool snapshot = call->route != NULL && (call->route->flags & BRIDGE_SNAPSHOT) != 0;

    if (bridge->error != 0 || bridge->writing || call->phase == BRIDGE_DONE) {
        return;
    }
    if (call->to_server.failed) {
        bridge_break(bridge, UV_ENOMEM);
    } else if (snapshot && bridge->socket == NULL) {
        bridge_dial(bridge);
    } else if (snapshot && !bridge->connected) {
        return;
    } else if (call->to_server.size > 0) {
        bridge->sending = call->to_server;
        call->to_server = (struct buffer){0};
        const uv_buf_t all = stream_part(buffer_slice(&bridge->sending));
        const int rc =
            stream_write(snapshot ? bridge->socket : &bridge->channel, &bridge->write, &all, 1);

        bridge->writing = rc == 0;
        if (rc != 0) {
            bridge_break(bridge, snapshot ? UV_ECONNRESET : rc);
        }
    } else if (snapshot && call->phase == BRIDGE_CALLED && !bridge->shut) {
        /* In Consul's protocol, closing the write side ends the request. No TLS alert is sent,
         * because Consul might leave it unread and then reset the connection. */
        bridge->shut = true;
        (void)stream_shutdown_socket(bridge->socket); /* A failure ends in the timeout. */
    }
}

/* --- the owner's side --- */

/* Passes the response to the owner for as long as it reads. Returns true if nothing is left. */
static bool bridge_deliver(struct bridge *bridge)
{
    struct stream *stream = bridge->stream;
    struct buffer *out = &bridge->call.to_client;

    while (bridge->delivered < out->size) {
        if (!stream->open || !stream->reading) {
            return false;
        }
        const uv_buf_t to = stream->handlers->on_alloc(stream);
        const size_t left = out->size - bridge->delivered;
        const size_t size = left < to.len ? left : to.len;

        memcpy(to.base, out->data + bridge->delivered, size);
        bridge->delivered += size;
        stream->handlers->on_read(stream, (ssize_t)size);
    }
    bridge->delivered = 0;
    buffer_deinit(out);
    return stream->open && stream->reading;
}

static void bridge_step(uv_timer_t *timer)
{
    struct bridge *bridge = timer->data;
    struct bridge_call *call = &bridge->call;
    struct stream_write *write = bridge->request_write;
    const uint64_t now_ms = uv_now(bridge->target.loop);

    if (bridge->ended) {
        return;
    }
    if (now_ms >= bridge->deadline_ms && call->phase < BRIDGE_DOWNLOAD && bridge->error == 0) {
        (void)bridge_fail(call, 500, "rpc error making call: the Consul server in %s did not reply",
                          call->datacenter);
    } else if (now_ms >= bridge->deadline_ms) {
        bridge_break(bridge, UV_ETIMEDOUT);
    }
    if (call->phase == BRIDGE_DONE && bridge->release_ms == 0) {
        bridge->release_ms = now_ms + call->delay_ms;
    }
    if (now_ms < bridge->release_ms) {
        bridge_schedule(bridge, bridge->release_ms - now_ms);
        return;
    }
    if (call->phase != BRIDGE_DONE && bridge->error == 0) {
        bridge_schedule(bridge, bridge->deadline_ms - now_ms);
    } else {
        (void)uv_timer_stop(timer); /* Cannot fail. */
    }
    if (call->to_client.failed) {
        buffer_deinit(&call->to_client);
        bridge->error = UV_ENOMEM;
    }
    bridge_send(bridge);
    if (write != NULL && call->to_server.size == 0) {
        bridge->request_write = NULL;
        write->on_written(write, 0);
    }
    if (!bridge_deliver(bridge)) {
        return;
    }
    if (bridge->error != 0 || call->phase == BRIDGE_DONE) {
        bridge->ended = true;
        bridge->stream->handlers->on_read(bridge->stream,
                                          bridge->error != 0 ? bridge->error : UV_EOF);
    } else if (call->phase == BRIDGE_DOWNLOAD && !bridge->socket->reading &&
               stream_read_start(bridge->socket) != 0) {
        bridge_break(bridge, UV_ECONNRESET);
    }
}

static void carrier_read_start(struct stream *stream)
{
    bridge_schedule(stream->uv.carried, 0);
}

static int carrier_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                         unsigned count)
{
    struct bridge *bridge = stream->uv.carried;

    assert(bridge->request_write == NULL);
    bridge->request_write = write;
    for (unsigned i = 0; i < count; i++) {
        bridge_call_request(&bridge->call, slice_from(parts[i].base, parts[i].len));
    }
    bridge_progress(bridge);
    return 0;
}

static void timer_on_closed(uv_handle_t *handle)
{
    bridge_release(handle->data);
}

static void carrier_close(struct stream *stream)
{
    struct bridge *bridge = stream->uv.carried;

    stream_read_stop(&bridge->channel);
    if (bridge->socket != NULL) {
        stream_close(bridge->socket);
    }
    uv_close((uv_handle_t *)&bridge->timer, timer_on_closed);
}

static const struct stream_carrier bridge_carrier = {
    .read_start = carrier_read_start, .write = carrier_write, .close = carrier_close};

bool bridge_open(const struct bridge_target *target, struct stream *stream,
                 const struct stream_handlers *handlers, void *context)
{
    struct bridge *bridge = mux_conn_channel_owner(offsetof(struct bridge, channel));

    if (bridge == NULL ||
        !mux_conn_open(target->mux_conn, &bridge->channel, &server_handlers, bridge)) {
        free(bridge);
        return false;
    }
    bridge->target = *target;
    bridge->call.datacenter = target->datacenter;
    bridge->call.node_name = target->node_name;
    bridge->stream = stream;
    bridge->write = (struct stream_write){.on_written = server_on_written, .context = bridge};
    bridge->handles = 1;
    (void)uv_timer_init(target->loop, &bridge->timer); /* Cannot fail. */
    bridge->timer.data = bridge;
    (void)stream_read_start(&bridge->channel); /* Cannot fail for a channel. */
    stream_carry(stream, &bridge_carrier, bridge, handlers, context);
    bridge_progress(bridge);
    return true;
}

bool bridge_found_no_leader(const struct stream *stream)
{
    const struct bridge *bridge = stream->uv.carried;

    assert(stream->carrier == &bridge_carrier);
    return bridge->call.no_leader;
}
