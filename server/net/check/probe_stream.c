/* Implements the connection of a health check: name lookup, connecting, TLS and reading. */

#include "server/net/check/probe_stream.h"

#include <assert.h>
#include <netinet/in.h>
#include <stdlib.h>

#include "kv/util/errmsg.h"
#include "server/net/address.h"
#include "server/net/resolve.h"

#define PROBE_STREAM_MAGIC 0x50535452u

enum { PROBE_READ_BYTES = 16 * 1024 };

struct probe_stream {
    uint32_t magic;
    uv_loop_t *loop;
    struct resolve *lookup; /* NULL once the host has been resolved. */
    struct stream tcp;
    uv_udp_t udp;
    bool udp_open; /* `udp` has been initialized, and has not finished closing. */
    bool accepted; /* The TCP connection has been established. */
    bool closed;   /* The caller has closed the stream, but libuv callbacks may still be pending. */

    struct probe_stream_target target;
    struct buffer request;
    const struct probe_stream_events *events;
    void *context;

    struct resolve_result resolved;
    size_t address_next;
    /* Go's error message for the first address that failed, or "" if none has failed. */
    struct errmsg first_error;
};

/* All checks share this read buffer. That is safe because each read is processed before the next
 * one, on the same thread. */
static char probe_input[PROBE_READ_BYTES];

/* --- closing --- */

static void probe_stream_free_when_idle(struct probe_stream *stream)
{
    if (!stream->closed || stream->tcp.open || stream->tcp.closing || stream->udp_open) {
        return;
    }
    buffer_deinit(&stream->request);
    stream->magic = 0;
    free(stream);
}

static void probe_stream_try_address(struct probe_stream *stream);
static void probe_stream_end(struct probe_stream *stream, const char *problem);

static struct probe_stream *probe_stream_of(void *data)
{
    struct probe_stream *stream = data;

    assert(stream->magic == PROBE_STREAM_MAGIC);
    return stream;
}

static void probe_stream_socket_closed(struct probe_stream *stream)
{
    if (stream->closed) {
        probe_stream_free_when_idle(stream);
    } else if (stream->address_next < stream->resolved.count) {
        probe_stream_try_address(stream);
    } else {
        probe_stream_end(stream, stream->first_error.text);
    }
}

static void probe_stream_on_closed(struct stream *tcp)
{
    probe_stream_socket_closed(probe_stream_of(tcp->context));
}

static void probe_stream_on_udp_closed(uv_handle_t *handle)
{
    struct probe_stream *stream = probe_stream_of(handle->data);

    stream->udp_open = false;
    probe_stream_socket_closed(stream);
}

static void probe_stream_close_socket(struct probe_stream *stream)
{
    if (stream->udp_open && !uv_is_closing((uv_handle_t *)&stream->udp)) {
        uv_close((uv_handle_t *)&stream->udp, probe_stream_on_udp_closed);
    }
    stream_close(&stream->tcp);
}

struct stream *probe_stream_connection(struct probe_stream *stream)
{
    return &stream->tcp;
}

void probe_stream_close(struct probe_stream *stream)
{
    if (stream == NULL) {
        return;
    }
    assert(stream->magic == PROBE_STREAM_MAGIC);
    assert(!stream->closed);
    stream->closed = true;
    resolve_cancel(stream->lookup);
    probe_stream_close_socket(stream);
    probe_stream_free_when_idle(stream);
}

/* Reports the end of the connection. The stream may have been freed when this returns. */
static void probe_stream_end(struct probe_stream *stream, const char *problem)
{
    assert(!stream->closed);
    stream->events->on_end(stream->context, problem);
}

/* Returns Go's message for a system error. Go's messages start with a lowercase letter. */
static const char *probe_stream_errno_text(int uv_code)
{
    /* For the other common errors, libuv has the same texts as Go. */
    return uv_code == UV_EHOSTUNREACH ? "no route to host" : uv_strerror(uv_code);
}

/* --- sending and receiving --- */

static uv_buf_t probe_stream_on_alloc(struct stream *tcp)
{
    (void)tcp;
    return uv_buf_init(probe_input, sizeof(probe_input));
}

static void probe_stream_on_read(struct stream *tcp, ssize_t count)
{
    struct probe_stream *stream = probe_stream_of(tcp->context);

    if (count > 0) {
        stream->events->on_receive(stream->context, slice_from(probe_input, (size_t)count));
    } else if (count == UV_EOF) {
        probe_stream_end(stream, "EOF");
    } else if (count == UV_EPROTO) {
        probe_stream_end(stream, stream_strerror(tcp, UV_EPROTO));
    } else if (count < 0) {
        struct errmsg err;

        (void)errmsg_set(&err, 0, "read: %s", probe_stream_errno_text((int)count));
        probe_stream_end(stream, err.text);
    }
}

/* Sends the request, if there is one. The TLS handshake, if any, has completed. */
static void probe_stream_send(struct probe_stream *stream)
{
    if (stream->request.size == 0) {
        stream->events->on_connect(stream->context);
        return;
    }
    if (stream->target.request_sent != NULL) {
        *stream->target.request_sent = true;
    }
    int rc = stream_read_start(&stream->tcp);

    if (rc == 0) {
        rc = stream_send(&stream->tcp, &stream->request);
    }
    if (rc != 0) {
        probe_stream_end(stream, stream_strerror(&stream->tcp, rc));
    }
}

static void probe_stream_on_secure(struct stream *tcp, int status)
{
    if (status == 0) {
        probe_stream_send(probe_stream_of(tcp->context));
    } else {
        probe_stream_on_read(tcp, status);
    }
}

static void probe_stream_connected(struct probe_stream *stream)
{
    const struct probe_stream_target *target = &stream->target;

    if (target->tls == NULL) {
        probe_stream_send(stream);
        return;
    }
    struct tls *tls = tls_check_new(
        target->tls, target->tls_server_name[0] != '\0' ? target->tls_server_name : target->host,
        target->tls_skip_verify);

    if (tls != NULL && target->h2) {
        tls_offer_h2(tls);
    }
    const int rc = tls == NULL ? UV_ENOMEM : stream_secure(&stream->tcp, tls);

    if (rc != 0) {
        probe_stream_end(stream, stream_strerror(&stream->tcp, rc));
    }
}

/* --- connecting --- */

/* Formats a connection error like Go: "dial tcp 127.0.0.1:80: connect: ..." or "dial tcp [::1]:80:
 * connect: ...". */
static void probe_stream_explain(const struct probe_stream *stream, int uv_code, struct errmsg *err)
{
    const union resolve_address *address = &stream->resolved.addresses[stream->address_next - 1];
    const char *network = stream->target.datagram ? "udp" : "tcp";
    const char *text = probe_stream_errno_text(uv_code);
    const bool ipv6 = address->any.sa_family == AF_INET6;
    const unsigned port = ntohs(ipv6 ? address->v6.sin6_port : address->v4.sin_port);
    char name[INET6_ADDRSTRLEN + 1] = "";

    (void)address_format_ip(&address->any, name, sizeof(name));
    (void)errmsg_set(err, uv_code,
                     ipv6 ? "dial %s [%s]:%u: connect: %s" : "dial %s %s:%u: connect: %s", network,
                     name, port, text);
}

/* Handles a failed connection attempt. Once the socket is closed, probe_stream_socket_closed()
 * tries the next address or reports the error of the first one. */
static void probe_stream_address_failed(struct probe_stream *stream, int uv_code)
{
    if (stream->first_error.text[0] == '\0') {
        probe_stream_explain(stream, uv_code, &stream->first_error);
    }
    probe_stream_close_socket(stream);
}

static void probe_stream_on_connect(struct stream *tcp, int status)
{
    struct probe_stream *stream = probe_stream_of(tcp->context);

    if (status != 0) {
        probe_stream_address_failed(stream, status);
    } else {
        stream->accepted = true;
        probe_stream_connected(stream);
    }
}

bool probe_stream_is_accepted(const struct probe_stream *stream)
{
    return stream != NULL && stream->accepted;
}

static void probe_stream_on_udp_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buffer)
{
    (void)handle;
    (void)suggested;
    *buffer = uv_buf_init(probe_input, sizeof(probe_input));
}

static void probe_stream_on_datagram(uv_udp_t *udp, ssize_t count, const uv_buf_t *buffer,
                                     const struct sockaddr *sender, unsigned flags)
{
    struct probe_stream *stream = probe_stream_of(udp->data);

    (void)flags;
    if (count < 0) {
        probe_stream_address_failed(stream, (int)count);
    } else if (sender != NULL) {
        stream->events->on_receive(stream->context, slice_from(buffer->base, (size_t)count));
    }
}

/* The socket is connected, because only then does the kernel report ICMP errors to it. */
static void probe_stream_send_datagram(struct probe_stream *stream, const struct sockaddr *address)
{
    const uv_buf_t empty = uv_buf_init(probe_input, 0);

    (void)uv_udp_init(stream->loop, &stream->udp); /* Cannot fail: it opens no socket yet. */
    stream->udp.data = stream;
    stream->udp_open = true;
    int rc = uv_udp_connect(&stream->udp, address);

    if (rc == 0) {
        rc = uv_udp_recv_start(&stream->udp, probe_stream_on_udp_alloc, probe_stream_on_datagram);
    }
    if (rc == 0) {
        rc = uv_udp_try_send(&stream->udp, &empty, 1, NULL);
    }
    if (rc < 0) {
        probe_stream_address_failed(stream, rc);
    } else {
        stream->events->on_connect(stream->context);
    }
}

static void probe_stream_try_address(struct probe_stream *stream)
{
    static const struct stream_handlers handlers = {
        .on_connect = probe_stream_on_connect,
        .on_secure = probe_stream_on_secure,
        .on_alloc = probe_stream_on_alloc,
        .on_read = probe_stream_on_read,
        .on_close = probe_stream_on_closed,
    };

    assert(stream->address_next < stream->resolved.count);
    const struct sockaddr *address = &stream->resolved.addresses[stream->address_next++].any;

    if (stream->target.datagram) {
        probe_stream_send_datagram(stream, address);
        return;
    }
    const int rc = stream_connect(&stream->tcp, stream->loop, address, &handlers, stream);

    if (rc != 0) {
        probe_stream_address_failed(stream, rc);
    }
}

static void probe_stream_on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct probe_stream *stream = probe_stream_of(context);

    stream->lookup = NULL;
    if (status != 0) {
        struct errmsg err;

        (void)errmsg_set(&err, 0, "dial %s: lookup %s: %s", stream->target.datagram ? "udp" : "tcp",
                         stream->target.host, resolve_strerror(status));
        probe_stream_end(stream, err.text);
        return;
    }
    stream->resolved = *result;
    probe_stream_try_address(stream);
}

int probe_stream_open(uv_loop_t *loop, const struct probe_stream_target *target,
                      struct buffer *request, const struct probe_stream_events *events,
                      void *context, struct probe_stream **out)
{
    struct probe_stream *stream = calloc(1, sizeof(*stream));

    if (stream == NULL) {
        return UV_ENOMEM;
    }
    stream->magic = PROBE_STREAM_MAGIC;
    stream->loop = loop;
    stream->target = *target;
    stream->events = events;
    stream->context = context;
    /* probe_port_is_valid() has accepted the port. */
    const uint16_t port = (uint16_t)strtoul(target->port, NULL, 10);

    stream->lookup = resolve_start(loop, target->host, port, probe_stream_on_resolved, stream);
    if (stream->lookup == NULL) {
        free(stream);
        return UV_ENOMEM;
    }
    stream->request = *request;
    *request = (struct buffer){0};
    *out = stream;
    return 0;
}
