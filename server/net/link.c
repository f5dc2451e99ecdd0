/* Implements framed connections between servers, including the hello exchange and reconnection. */

#include "server/net/link.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "kv/store.h"
#include "raft/crc32c.h"
#include "server/net/address.h"
#include "server/net/budget.h"
#include "server/net/hello.h"
#include "server/net/port.h"
#include "server/net/repair.h"
#include "server/net/resolve.h"
#include "server/net/stream.h"

enum {
    LINK_MAGIC = 0x4c4e4b31,
    LINK_TYPE_HELLO = 1,
    LINK_TYPE_REFUSAL = 2,
    LINK_TYPE_REPAIR = 3, /* An offer of stream repair. */
    LINK_FRAME_HEADER_BYTES = 16,
    LINK_READ_BYTES = 64 * 1024,
    /* Maximum payload size of a frame before the hellos have been exchanged. */
    LINK_HELLO_BYTES_MAX = 1024,
    /* Maximum length of the reason text in a refusal between servers. */
    LINK_REFUSAL_BYTES_MAX = 512,
    LINK_KEEP_BUFFER_BYTES = 1024 * 1024, /* Larger buffers are freed when they become empty. */
};

enum link_state { LINK_IDLE, LINK_RESOLVING, LINK_CONNECTING, LINK_GREETING, LINK_UP };

struct link {
    unsigned magic;
    uv_loop_t *loop;
    const struct link_identity *self;
    const struct link_handlers *handlers;
    void *context;
    /* The listener that accepted this link, or NULL for an outgoing link. */
    struct link_listener *listener;
    LIST_ENTRY(link) entry; /* Neighbors in the listener's list. */

    char host_name[256];
    char address[280];
    uint16_t port;

    enum link_state state;
    bool freed;       /* link_free was called, so no more callbacks are made. */
    bool failing;     /* link_fail is running. */
    bool unreachable; /* The last attempt failed while it was connecting. */
    int handles_open; /* Number of libuv handles and streams that point to this link. */
    uint32_t reconnect_ms;
    /* Counts connection attempts, so that each attempt uses the next IP address of the host
     * name. */
    unsigned tries;
    struct stream stream;
    uv_timer_t timer;       /* Handshake timeout or reconnect delay. */
    struct resolve *lookup; /* NULL unless the state is LINK_RESOLVING. */
    struct repair repair;
    struct link_identity peer;
    struct buffer in;
    size_t in_at;                /* Offset up to which `in` has been parsed. */
    struct buffer out;           /* Queued frames. */
    struct budget_charge charge; /* The buffers of an incoming link. */
};

struct link_listener {
    struct port *port; /* The port that accepts the connections. */
    uv_loop_t *loop;
    const struct link_identity *self;
    const struct link_handlers *handlers;
    LIST_HEAD(, link) links;
    size_t link_count;
};

static void link_try(struct link *link);
static void link_fail(struct link *link, const char *reason);

/* Computes a CRC-32C. The static tables need no lock, because all links run on one thread. */
static uint32_t link_checksum(const void *data, size_t size)
{
    static struct crc32c tables;
    static bool ready;

    if (!ready) {
        crc32c_init(&tables);
        ready = true;
    }
    return crc32c_update(&tables, 0, data, size);
}

/* --- memory --- */

static struct link *link_from(void *data)
{
    struct link *link = data;

    assert(link->magic == LINK_MAGIC);
    return link;
}

static void link_unref(struct link *link)
{
    assert(link->handles_open > 0);
    link->handles_open--;
    if (link->handles_open > 0 || !link->freed) {
        return;
    }
    buffer_deinit(&link->in);
    buffer_deinit(&link->out);
    budget_release(&link->charge);
    link->magic = 0;
    free(link);
}

static void link_on_handle_closed(uv_handle_t *handle)
{
    link_unref(link_from(handle->data));
}

static void link_on_closed(struct stream *stream)
{
    link_unref(link_from(stream->context));
}

static struct link *link_new(uv_loop_t *loop, const struct link_identity *self,
                             const struct link_handlers *handlers)
{
    struct link *link = calloc(1, sizeof(*link));

    if (link == NULL) {
        return NULL;
    }
    link->magic = LINK_MAGIC;
    link->loop = loop;
    link->self = self;
    link->handlers = handlers;
    link->reconnect_ms = LINK_RECONNECT_MS_MIN;
    link->timer.data = link;
    uv_timer_init(loop, &link->timer);
    link->handles_open = 1;
    return link;
}

static void link_unlist(struct link *link)
{
    struct link_listener *listener = link->listener;

    if (listener == NULL) {
        return;
    }
    LIST_REMOVE(link, entry);
    assert(listener->link_count > 0);
    listener->link_count--;
    link->listener = NULL;
}

void link_free(struct link *link)
{
    if (link == NULL || link->freed) {
        return;
    }
    assert(link->magic == LINK_MAGIC);
    link->freed = true;
    link_unlist(link);
    repair_stop(&link->repair);
    stream_close(&link->stream);
    resolve_cancel(link->lookup);
    uv_close((uv_handle_t *)&link->timer, link_on_handle_closed);
}

/* --- sending frames --- */

size_t link_queue_bytes(const struct link *link)
{
    return link->out.size + repair_queue_bytes(&link->repair);
}

static bool link_queue(struct link *link, uint8_t type, struct slice payload)
{
    assert(payload.size <= LINK_FRAME_BYTES_MAX);
    if (link_queue_bytes(link) > LINK_QUEUE_BYTES_MAX) {
        return false;
    }
    char *header = buffer_reserve(&link->out, LINK_FRAME_HEADER_BYTES + payload.size);
    if (header == NULL) {
        /* Out of memory. Clear the buffer's error flag, because only this frame is lost and the
         * frames queued earlier can still be sent. */
        link->out.failed = false;
        return false;
    }
    buffer_put_u32(&link->out, (uint32_t)payload.size);
    buffer_put_u8(&link->out, LINK_VERSION);
    buffer_put_u8(&link->out, type);
    buffer_put_u16(&link->out, 0);
    buffer_put_u32(&link->out, link_checksum(payload.data, payload.size));
    buffer_put_u32(&link->out, link_checksum(header, 12));
    buffer_append_slice(&link->out, payload);
    return true;
}

bool link_send(struct link *link, uint8_t type, struct slice payload)
{
    assert(type >= LINK_TYPE_FIRST);
    if (link->state != LINK_UP || link->freed) {
        return false;
    }
    return link_queue(link, type, payload);
}

static void link_trim_buffer(struct buffer *buffer)
{
    if (buffer->capacity > LINK_KEEP_BUFFER_BYTES) {
        buffer_deinit(buffer);
    } else {
        buffer_clear(buffer);
    }
}

void link_flush(struct link *link)
{
    link_flush_as(link, false);
}

void link_flush_as(struct link *link, bool routine)
{
    if (link->freed || link->out.size == 0 || link->state < LINK_GREETING) {
        return;
    }
    const int rc = repair_write(&link->repair, &link->out, routine);

    if (rc == 0) {
        link_trim_buffer(&link->out);
    } else if (rc != UV_EAGAIN) {
        link_fail(link, uv_strerror(rc));
    }
}

void link_endpoint(char *out, size_t out_bytes, const char *ip, uint16_t port)
{
    (void)snprintf(out, out_bytes, strchr(ip, ':') != NULL ? "[%s]:%u" : "%s:%u", ip, port);
}

/* --- hello --- */

static void link_send_hello(struct link *link)
{
    const struct trust *trust = link->handlers->trust;
    struct buffer hello = {0};
    struct buffer offer = {0};

    hello_put(&hello, link->self);
    if (!hello.failed) {
        (void)link_queue(link, LINK_TYPE_HELLO,
                         buffer_slice(&hello)); /* If this fails, the handshake times out. */
    }
    if (trust != NULL &&
        repair_offer(&link->repair, trust->repairs, LINK_UNACKNOWLEDGED_MS, &offer) &&
        !offer.failed) {
        (void)link_queue(link, LINK_TYPE_REPAIR, buffer_slice(&offer)); /* Repair is optional. */
    }
    buffer_deinit(&hello);
    buffer_deinit(&offer);
    link_flush(link);
}

static void link_refused(struct link *link, const char *reason)
{
    if (link->handlers->on_refused != NULL) {
        link->handlers->on_refused(link->handlers->context, link, reason);
    }
    link_reject(link, reason);
}

/* Returns true if the peer passes hello_fits. Otherwise, refuses the link. */
static bool link_check_peer(struct link *link)
{
    char reason[LINK_REFUSAL_BYTES_MAX + 1];

    if (hello_fits(link->self, &link->peer, reason, sizeof(reason))) {
        return true;
    }
    link_refused(link, reason);
    return false;
}

/* Handles a repeated hello, which the peer sends when it has learned its cluster ID. */
static void link_on_hello_again(struct link *link, struct slice payload)
{
    struct link_identity peer;

    if (!hello_get(payload, &peer) || !uuid_equal(&peer.id, &link->peer.id)) {
        link_fail(link, "the peer sent a malformed handshake");
        return;
    }
    link->peer.cluster_id = peer.cluster_id;
    (void)link_check_peer(link);
}

static void link_on_hello(struct link *link, struct slice payload)
{
    if (!hello_get(payload, &link->peer)) {
        link_fail(link, "the peer sent a malformed handshake");
        return;
    }
    if (!link_check_peer(link)) {
        return;
    }
    if (link->listener != NULL) {
        link_send_hello(link);
        if (link->state != LINK_GREETING || link->freed) {
            return;
        }
    }
    (void)uv_timer_stop(&link->timer);
    link->state = LINK_UP;
    link->reconnect_ms = LINK_RECONNECT_MS_MIN;
    link->handlers->on_up(link->handlers->context, link, &link->peer);
}

/* --- receiving frames --- */

static void link_on_refusal(struct link *link, struct slice payload)
{
    char reason[LINK_REFUSAL_BYTES_MAX + sizeof("refused: ")];

    (void)snprintf(reason, sizeof(reason), "refused: %.*s",
                   payload.size < LINK_REFUSAL_BYTES_MAX ? (int)payload.size
                                                         : LINK_REFUSAL_BYTES_MAX,
                   payload.data);
    link_refused(link, reason);
}

static void link_on_frame(struct link *link, uint8_t type, struct slice payload)
{
    if (type == LINK_TYPE_REFUSAL && link->listener == NULL) {
        link_on_refusal(link, payload);
    } else if (link->state == LINK_UP) {
        if (type >= LINK_TYPE_FIRST) {
            link->handlers->on_frame(link->handlers->context, link, type, payload);
        } else if (type == LINK_TYPE_HELLO) {
            link_on_hello_again(link, payload);
        } else if (type == LINK_TYPE_REPAIR) {
            repair_accept(&link->repair, payload);
        }
    } else if (type == LINK_TYPE_HELLO) {
        link_on_hello(link, payload);
    } else {
        link_fail(link, "the peer sent data before the handshake");
    }
}

/* Processes one frame from `in`. Returns false if no complete frame is available or the link has
 * failed. */
static bool link_parse_frame(struct link *link)
{
    const char *at = link->in.data + link->in_at;
    const size_t left = link->in.size - link->in_at;

    if (left < LINK_FRAME_HEADER_BYTES) {
        return false;
    }
    struct reader header = reader_from(slice_from(at, LINK_FRAME_HEADER_BYTES));
    const uint32_t size = reader_u32(&header);
    const uint8_t version = reader_u8(&header);
    const uint8_t type = reader_u8(&header);
    (void)reader_u16(&header);
    const uint32_t checksum = reader_u32(&header);

    if (reader_u32(&header) != link_checksum(at, 12) || version != LINK_VERSION ||
        size > (link->state == LINK_UP ? LINK_FRAME_BYTES_MAX : LINK_HELLO_BYTES_MAX)) {
        link_fail(link, "received a malformed frame");
        return false;
    }
    if (left - LINK_FRAME_HEADER_BYTES < size) {
        return false;
    }
    if (checksum != link_checksum(at + LINK_FRAME_HEADER_BYTES, size)) {
        link_fail(link, "received a frame with a wrong checksum");
        return false;
    }
    link->in_at += LINK_FRAME_HEADER_BYTES + size;
    link_on_frame(link, type, slice_from(at + LINK_FRAME_HEADER_BYTES, size));
    return link->state >= LINK_GREETING && !link->freed && !link->stream.closing;
}

static void link_parse(struct link *link)
{
    while (link_parse_frame(link)) {
    }
    if (link->in_at > 0 && !link->stream.closing) {
        link->in.size -= link->in_at;
        memmove(link->in.data, link->in.data + link->in_at, link->in.size);
        link->in_at = 0;
        if (link->in.size == 0) {
            link_trim_buffer(&link->in);
        }
    }
}

static uv_buf_t link_on_alloc(struct stream *stream)
{
    struct link *link = link_from(stream->context);
    char *space = buffer_reserve(&link->in, LINK_READ_BYTES);

    return uv_buf_init(space, space == NULL ? 0 : LINK_READ_BYTES);
}

/* Processes new input, and charges the link's buffers to the peer. */
static void link_take_input(struct link *link)
{
    link_parse(link);
    /* The input buffer grows by doubling, so at least half of it has been used. */
    const size_t in_bytes = max_u64(link->in.size, link->in.capacity / 2);

    if (!budget_set(&link->charge, in_bytes + link->out.size + repair_queue_bytes(&link->repair))) {
        link_fail(link, "the peer's links hold too much memory");
    }
}

static void link_on_read(struct stream *stream, ssize_t count)
{
    struct link *link = link_from(stream->context);

    if (count < 0) {
        link_fail(link, count == UV_EOF ? "connection closed by peer"
                                        : stream_strerror(stream, (int)count));
        return;
    }
    const size_t known = repair_read(&link->repair, (size_t)count);
    char *input = link->in.data + link->in.size;

    if (known > 0) {
        memmove(input, input + known, (size_t)count - known);
    }
    link->in.size += (size_t)count - known;
    link_take_input(link);
}

static void link_on_repaired(struct repair *repair, struct slice bytes)
{
    struct link *link = link_from(repair->context);

    buffer_append_slice(&link->in, bytes);
    if (link->in.failed) {
        link_fail(link, "out of memory");
    } else {
        link_take_input(link);
    }
}

static void link_on_writable(struct repair *repair)
{
    link_flush(link_from(repair->context));
}

static void link_on_error(struct repair *repair, int error)
{
    link_fail(link_from(repair->context), uv_strerror(error));
}

static const struct repair_handlers link_repair_handlers = {
    .on_data = link_on_repaired,
    .on_writable = link_on_writable,
    .on_error = link_on_error,
};

/* --- lifecycle --- */

static void link_on_timer(uv_timer_t *timer)
{
    struct link *link = link_from(timer->data);

    if (link->freed) {
        return;
    }
    if (link->state == LINK_IDLE) {
        link_try(link);
    } else {
        link_fail(link, "timed out");
    }
}

/* Closes the current connection. An outgoing link reconnects later, and an incoming link is
 * freed. */
static void link_fail(struct link *link, const char *reason)
{
    const bool was_up = link->state == LINK_UP;

    if (link->failing || link->freed || link->state == LINK_IDLE) {
        return;
    }
    link->failing = true;
    link->unreachable = link->state == LINK_CONNECTING;
    link->state = LINK_IDLE;
    resolve_cancel(link->lookup);
    link->lookup = NULL;
    repair_stop(&link->repair);
    stream_close(&link->stream);
    buffer_clear(&link->out);
    if (was_up) {
        link->handlers->on_down(link->handlers->context, link, reason);
    } else if (link->listener == NULL && link->handlers->on_failed != NULL) {
        link->handlers->on_failed(link->handlers->context, link, reason);
    }
    link->failing = false;
    if (link->freed) {
        return;
    }
    if (link->listener != NULL) {
        link_free(link);
        return;
    }
    (void)uv_timer_start(&link->timer, link_on_timer, link->reconnect_ms, 0);
    link->reconnect_ms = link->reconnect_ms * 2 > LINK_RECONNECT_MS_MAX ? LINK_RECONNECT_MS_MAX
                                                                        : link->reconnect_ms * 2;
}

/* Starts the handshake on an established connection. The dialing side sends its hello first. */
static void link_greet(struct link *link)
{
    link->state = LINK_GREETING;
    link->in_at = 0;
    buffer_clear(&link->in);
    buffer_clear(&link->out);
    /* The server port has already read the protocol byte of an incoming link. */
    repair_start(&link->repair, &link->stream, link->listener != NULL ? 1 : 0,
                 &link_repair_handlers, link);
    stream_watch_peer(&link->stream, LINK_UNACKNOWLEDGED_MS, LINK_KEEPALIVE_S);
    const int rc = stream_read_start(&link->stream);
    if (rc < 0) {
        link_fail(link, uv_strerror(rc));
        return;
    }
    (void)uv_timer_start(&link->timer, link_on_timer, LINK_HANDSHAKE_MS, 0);
    if (link->listener == NULL) {
        buffer_append_char(&link->out, LINK_PROTOCOL_BYTE);
        link_send_hello(link);
    }
}

static void link_on_connect(struct stream *stream, int status)
{
    struct link *link = link_from(stream->context);
    const struct trust *trust = link->handlers->trust;
    /* The peer's address came from gossip, so the gossip key vouches for it if gossip needs one. */
    const char *problem = status < 0      ? stream_strerror(stream, status)
                          : trust == NULL ? NULL
                                          : port_link_objection(trust, stream, trust->key_incoming);

    if (problem != NULL) {
        link_fail(link, problem);
    } else {
        link_greet(link);
    }
}

static const struct stream_handlers link_stream_handlers = {
    .on_connect = link_on_connect,
    .on_alloc = link_on_alloc,
    .on_read = link_on_read,
    .on_close = link_on_closed,
};

static void link_connect(struct link *link, const struct sockaddr *address)
{
    link->state = LINK_CONNECTING;
    /* The stream cannot be reused while the previous socket is closing, so try again later. */
    if (link->stream.closing) {
        link_fail(link, "the previous connection is still closing");
        return;
    }
    link->handles_open++;
    (void)uv_timer_start(&link->timer, link_on_timer, LINK_HANDSHAKE_MS, 0);
    const int rc = port_connect_to(link->handlers->trust, NULL, &link->stream, link->loop, address,
                                   &link_stream_handlers, link);
    if (rc < 0) {
        link_fail(link, uv_strerror(rc));
    }
}

static void link_on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct link *link = link_from(context);

    assert(link->state == LINK_RESOLVING);
    link->lookup = NULL;
    if (status < 0) {
        link_fail(link, resolve_strerror(status));
        return;
    }
    /* Use the addresses in rotation. A name such as "localhost" can have several, and the peer may
     * not listen on all of them. */
    link_connect(link, &result->addresses[link->tries++ % result->count].any);
}

static void link_try(struct link *link)
{
    assert(link->listener == NULL);
    assert(link->state == LINK_IDLE);
    link->state = LINK_RESOLVING;
    link->lookup = resolve_start(link->loop, link->host_name, link->port, link_on_resolved, link);
    if (link->lookup == NULL) {
        link_fail(link, uv_strerror(UV_ENOMEM));
    }
}

bool link_redirect(struct link *link, const char *address, uint16_t default_port)
{
    if (!address_parse(address, default_port, link->host_name, sizeof(link->host_name),
                       &link->port)) {
        return false;
    }
    link_endpoint(link->address, sizeof(link->address), link->host_name, link->port);
    return true;
}

int link_dial(uv_loop_t *loop, const char *address, uint16_t default_port,
              const struct link_identity *self, const struct link_handlers *handlers,
              struct link **out, struct errmsg *err)
{
    struct link *link = link_new(loop, self, handlers);

    if (link == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    if (!link_redirect(link, address, default_port)) {
        link_free(link);
        return errmsg_set(err, STORE_EIO, "invalid address '%s': expected host or host:port",
                          address);
    }
    /* Connect from the timer, so that no handler runs inside this call. */
    (void)uv_timer_start(&link->timer, link_on_timer, 0, 0);
    *out = link;
    return 0;
}

void link_retry(struct link *link)
{
    if (link->state == LINK_IDLE && link->unreachable) {
        (void)uv_timer_start(&link->timer, link_on_timer, 0, 0);
    }
}

void link_reject(struct link *link, const char *reason)
{
    if (link->listener != NULL) {
        (void)link_queue(link, LINK_TYPE_REFUSAL, slice_from_text(reason));
        link_flush(link);
    }
    link->reconnect_ms = LINK_RECONNECT_MS_MAX;
    link_fail(link, reason);
}

void link_identity_changed(struct link *link)
{
    if (link->freed || link->state < LINK_GREETING ||
        (link->state == LINK_GREETING && link->listener != NULL)) {
        /* This link has not sent its hello yet. When it does, the hello will carry the new cluster
         * ID. */
        return;
    }
    /* Send the new hello before checking the peer's cluster ID. A mismatch closes the link, and the
     * peer can log the cause only if it has received the hello. */
    link_send_hello(link);
    if (link_is_up(link)) {
        (void)link_check_peer(link);
    }
}

bool link_is_up(const struct link *link)
{
    return link->state == LINK_UP && !link->freed;
}

bool link_delivers(const struct link *link)
{
    return link_is_up(link) && !repair_awaits_response(&link->repair);
}

const struct link_identity *link_peer(const struct link *link)
{
    return &link->peer;
}

const char *link_address(const struct link *link)
{
    return link->address;
}

void link_set_context(struct link *link, void *context)
{
    link->context = context;
}

void *link_context(const struct link *link)
{
    return link->context;
}

/* --- listening --- */

/* Creates a link for an incoming connection. Returns NULL if memory runs out. */
static struct link *link_new_incoming(struct link_listener *listener)
{
    struct link *link = link_new(listener->loop, listener->self, listener->handlers);

    if (link == NULL) {
        return NULL;
    }
    link->handles_open++;
    link->listener = listener;
    LIST_INSERT_HEAD(&listener->links, link, entry);
    listener->link_count++;
    link->state = LINK_CONNECTING;
    return link;
}

/* Starts the handshake on an incoming link. Frees the link instead if `status` is an error or there
 * are too many links. */
static void link_admit(struct link *link, int status)
{
    struct sockaddr_storage peer;

    if (status < 0 || link->listener->link_count > LINK_INCOMING_MAX) {
        link_free(link);
        return;
    }
    if (stream_peer(&link->stream, &peer) == 0) {
        (void)address_format_ip((const struct sockaddr *)&peer, link->address,
                                sizeof(link->address));
    }
    link_greet(link);
}

/* Creates an incoming link from a connection to the server port whose first byte was
 * LINK_PROTOCOL_BYTE. */
static void link_take(void *context, struct stream *stream)
{
    struct link_listener *listener = context;
    struct link *link = link_new_incoming(listener);

    if (link != NULL) {
        budget_attach(&link->charge, stream->lease->link_budget);
        link_admit(link, stream_take(&link->stream, stream, &link_stream_handlers, link));
    }
}

int link_serve(uv_loop_t *loop, struct port *port, const struct link_identity *self,
               const struct link_handlers *handlers, struct link_listener **out, struct errmsg *err)
{
    struct link_listener *listener = calloc(1, sizeof(*listener));

    if (listener == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    listener->loop = loop;
    listener->self = self;
    listener->handlers = handlers;
    listener->port = port;
    port_serve(port, LINK_PROTOCOL_BYTE, link_take, listener);
    *out = listener;
    return 0;
}

void link_listener_identity_changed(struct link_listener *listener)
{
    struct link *next;

    for (struct link *link = LIST_FIRST(&listener->links); link != NULL; link = next) {
        next = LIST_NEXT(link, entry); /* The call below may remove `link` from the list. */
        link_identity_changed(link);
    }
}

void link_listener_free(struct link_listener *listener)
{
    if (listener == NULL) {
        return;
    }
    while (!LIST_EMPTY(&listener->links)) {
        link_free(LIST_FIRST(&listener->links));
    }
    port_serve(listener->port, LINK_PROTOCOL_BYTE, NULL, NULL);
    free(listener);
}
