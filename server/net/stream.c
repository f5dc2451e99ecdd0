/* Implements streams and listeners on libuv sockets, with optional TLS. Calls for channels are
 * passed to mux_channel.c. */

#include "server/net/stream.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/net/mux_conn.h"
#include "server/net/tcp.h"
#include "server/net/tls.h"

enum {
    STREAM_CIPHER_BYTES = 64 * 1024, /* Size of one socket read with TLS. */
    /* Maximum amount of plaintext that one call to stream_try_write encrypts on a TLS stream. */
    STREAM_PLAIN_BYTES = 64 * 1024,
};

/* A write that owns its data. */
struct stream_parcel {
    uv_write_t uv;
    struct buffer bytes;
    struct stream_write *write; /* The caller's write that was encrypted into `bytes`, or NULL. */
};

static struct stream *stream_of(void *data)
{
    struct stream *stream = data;

    assert(stream->open || stream->closing);
    return stream;
}

static bool stream_has_socket(const struct stream *stream)
{
    return stream->open && stream->mux_conn == NULL && stream->carrier == NULL;
}

int stream_address(const char *ip, uint16_t port, struct sockaddr_storage *out)
{
    memset(out, 0, sizeof(*out));
    return uv_ip4_addr(ip, port, (struct sockaddr_in *)out) == 0 ||
                   uv_ip6_addr(ip, port, (struct sockaddr_in6 *)out) == 0
               ? 0
               : UV_EINVAL;
}

/* --- lifecycle --- */

static void stream_open(struct stream *stream, uv_loop_t *loop, int family,
                        const struct stream_handlers *handlers, void *context)
{
    memset(stream, 0, sizeof(*stream));
    const int rc = family == AF_UNIX ? uv_pipe_init(loop, &stream->uv.pipe, 0)
                                     : uv_tcp_init(loop, &stream->uv.tcp);
    assert(rc == 0); /* This cannot fail, because no socket is created yet. */
    if (family != AF_UNIX) {
        /* TCP_NODELAY is only an optimization, so a failure to set it is ignored. */
        (void)uv_tcp_nodelay(&stream->uv.tcp, 1);
    }
    stream->uv.handle.data = stream;
    stream->handlers = handlers;
    stream->context = context;
    stream->open = true;
}

static void stream_on_connect(uv_connect_t *connect, int status)
{
    struct stream *stream = stream_of(connect->handle->data);

    free(connect);
    if (stream->open && status == 0 && stream->announcement != 0) {
        status = stream_secure(stream, stream->tls);
        if (status == 0) {
            return;
        }
    }
    if (stream->open) {
        stream->handlers->on_connect(stream, status);
    }
}

enum address_scope { SCOPE_NONE, SCOPE_LOOPBACK, SCOPE_NETWORK };

/* Classifies an address as loopback or network. Returns SCOPE_NONE for a wildcard, an IPv4-mapped
 * IPv6 address or a Unix socket. */
static enum address_scope address_scope(const struct sockaddr *address)
{
    if (address->sa_family == AF_INET) {
        const uint32_t ip =
            ntohl(((const struct sockaddr_in *)(const void *)address)->sin_addr.s_addr);

        if (ip == INADDR_ANY) {
            return SCOPE_NONE;
        }
        return ip >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET ? SCOPE_LOOPBACK : SCOPE_NETWORK;
    }
    if (address->sa_family == AF_INET6) {
        const struct in6_addr *ip =
            &((const struct sockaddr_in6 *)(const void *)address)->sin6_addr;

        if (IN6_IS_ADDR_UNSPECIFIED(ip) || IN6_IS_ADDR_V4MAPPED(ip)) {
            return SCOPE_NONE;
        }
        return IN6_IS_ADDR_LOOPBACK(ip) ? SCOPE_LOOPBACK : SCOPE_NETWORK;
    }
    return SCOPE_NONE;
}

static bool source_reaches(const struct sockaddr *source, const struct sockaddr *target)
{
    return source->sa_family == target->sa_family && address_scope(target) != SCOPE_NONE &&
           address_scope(source) >= address_scope(target);
}

/* Gives the stream a socket that is bound to `source`. */
static int stream_bind(struct stream *stream, const struct sockaddr *source)
{
    const int on = 1;
    const socklen_t size =
        source->sa_family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
    const int fd = socket(source->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

    if (fd < 0) {
        return uv_translate_sys_error(errno);
    }
    /* Let connect() choose the source port, so that connections to different peers can share a
     * port. If this option is unavailable, bind() still works but reserves a port for each
     * connection. */
    (void)setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &on, sizeof(on));
    const int rc = bind(fd, source, size) == 0 ? uv_tcp_open(&stream->uv.tcp, fd)
                                               : uv_translate_sys_error(errno);

    if (rc != 0) {
        (void)close(fd);
    }
    return rc;
}

int stream_connect(struct stream *stream, uv_loop_t *loop, const struct sockaddr *address,
                   const struct stream_handlers *handlers, void *context)
{
    return stream_connect_from(stream, loop, NULL, address, handlers, context);
}

int stream_connect_from(struct stream *stream, uv_loop_t *loop,
                        const struct sockaddr_storage *source, const struct sockaddr *address,
                        const struct stream_handlers *handlers, void *context)
{
    const struct sockaddr *from = (const struct sockaddr *)source;
    uv_connect_t *connect = malloc(sizeof(*connect));
    int rc = 0;

    stream_open(stream, loop, address->sa_family, handlers, context);
    if (connect == NULL) {
        return UV_ENOMEM;
    }
    if (address->sa_family == AF_UNIX) {
        uv_pipe_connect(connect, &stream->uv.pipe,
                        ((const struct sockaddr_un *)(const void *)address)->sun_path,
                        stream_on_connect);
    } else {
        if (from != NULL && source_reaches(from, address)) {
            rc = stream_bind(stream, from);
        }
        if (rc == UV_EADDRNOTAVAIL) {
            log_write(LOG_WARN, "agent",
                      "bind_addr is no longer an address of this host; restart the agent if the "
                      "address has changed");
            rc = 0;
        }
        if (rc == 0) {
            rc = uv_tcp_connect(connect, &stream->uv.tcp, address, stream_on_connect);
        }
    }
    if (rc != 0) {
        free(connect);
    }
    return rc;
}

void stream_carry(struct stream *stream, const struct stream_carrier *carrier, void *carried,
                  const struct stream_handlers *handlers, void *context)
{
    memset(stream, 0, STREAM_CHANNEL_BYTES);
    stream->carrier = carrier;
    stream->uv.carried = carried;
    stream->handlers = handlers;
    stream->context = context;
    stream->open = true;
}

void stream_announce(struct stream *stream, uint8_t byte, struct tls *tls)
{
    stream->announcement = byte;
    stream->tls = tls;
}

static void stream_on_closed(uv_handle_t *handle)
{
    struct stream *stream = stream_of(handle->data);

    if (stream->lease != NULL) {
        stream->lease->on_end(stream->lease);
        stream->lease = NULL;
    }
    tls_session_free(stream->tls);
    stream->tls = NULL;
    stream->closing = false;
    stream->handlers->on_close(stream);
}

void stream_close(struct stream *stream)
{
    if (!stream->open) {
        return;
    }
    stream->open = false;
    stream->closing = true;
    if (stream->carrier != NULL) {
        stream->carrier->close(stream);
    } else if (stream->mux_conn != NULL) {
        mux_conn_channel_close(stream);
    } else {
        uv_close(&stream->uv.handle, stream_on_closed);
    }
}

/* --- writing --- */

static void stream_pump(struct stream *stream);

static void parcel_on_written(uv_write_t *uv, int status)
{
    struct stream_parcel *parcel = uv->data;
    struct stream *stream = stream_of(uv->handle->data);
    struct stream_write *write = parcel->write;

    buffer_deinit(&parcel->bytes);
    free(parcel);
    if (write != NULL) {
        write->on_written(write, status);
    }
    if (stream->open && stream->secure && tls_holds_input(stream->tls)) {
        stream_pump(stream);
    }
}

/* Queues `bytes` from offset `at`, and takes ownership of the buffer. */
static int stream_queue(struct stream *stream, struct buffer *bytes, size_t at,
                        struct stream_write *write)
{
    struct stream_parcel *parcel = bytes->failed ? NULL : malloc(sizeof(*parcel));
    int rc = UV_ENOMEM;

    if (parcel != NULL) {
        const uv_buf_t rest = uv_buf_init(bytes->data + at, (unsigned)(bytes->size - at));

        *parcel = (struct stream_parcel){.bytes = *bytes, .write = write};
        parcel->uv.data = parcel;
        rc = uv_write(&parcel->uv, &stream->uv.stream, &rest, 1, parcel_on_written);
    }
    if (rc != 0) {
        buffer_deinit(bytes);
        free(parcel);
    }
    *bytes = (struct buffer){0};
    return rc;
}

/* Writes `bytes` directly to the socket, bypassing TLS, and takes ownership of the buffer. */
static int stream_put(struct stream *stream, struct buffer *bytes)
{
    const uv_buf_t all = uv_buf_init(bytes->data, (unsigned)bytes->size);
    int rc = bytes->failed      ? UV_ENOMEM
             : bytes->size == 0 ? 0
                                : uv_try_write(&stream->uv.stream, &all, 1);

    if (rc == UV_EAGAIN || (rc >= 0 && (size_t)rc < bytes->size)) {
        return stream_queue(stream, bytes, rc < 0 ? 0 : (size_t)rc, NULL);
    }
    buffer_deinit(bytes);
    return rc < 0 ? rc : 0;
}

/* Encrypts up to `max` bytes of the parts and appends the result to `cipher`. Returns the number of
 * plaintext bytes consumed, or an error. */
static int stream_encrypt(struct stream *stream, const uv_buf_t *parts, unsigned count, size_t max,
                          struct buffer *cipher)
{
    size_t taken = 0;

    assert(stream->secure);
    for (unsigned i = 0; i < count && taken < max; i++) {
        const size_t size = parts[i].len < max - taken ? parts[i].len : max - taken;

        /* Encrypt in steps, because OpenSSL's output buffer never shrinks. */
        for (size_t at = 0; at < size; at += STREAM_PLAIN_BYTES) {
            const size_t step = size - at < STREAM_PLAIN_BYTES ? size - at : STREAM_PLAIN_BYTES;

            if (at > 0) {
                tls_take_output(stream->tls, cipher);
            }
            const int rc = tls_write(stream->tls, parts[i].base + at, step);

            if (rc != 0) {
                return rc;
            }
        }
        taken += size;
    }
    tls_take_output(stream->tls, cipher);
    return (int)taken;
}

int stream_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count)
{
    struct buffer cipher = {0};
    int rc = 0;

    if (!stream->open) {
        for (unsigned i = 0; i < count; i++) {
            rc += (int)parts[i].len;
        }
        return rc;
    }
    if (stream->carrier != NULL) {
        return stream->carrier->try_write(stream, parts, count);
    }
    if (stream->mux_conn != NULL) {
        return mux_conn_channel_try_write(stream, parts, count);
    }
    if (stream->tls == NULL) {
        return uv_try_write(&stream->uv.stream, parts, count);
    }
    if (stream_queue_bytes(stream) > 0) {
        return UV_EAGAIN;
    }
    const int taken = stream_encrypt(stream, parts, count, STREAM_PLAIN_BYTES, &cipher);

    /* If encryption failed, `cipher` is empty and nothing is written. */
    rc = stream_put(stream, &cipher);
    return taken < 0 || rc == 0 ? taken : rc;
}

static void stream_on_written(uv_write_t *uv, int status)
{
    struct stream_write *write = uv->data;

    write->on_written(write, status);
}

int stream_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                 unsigned count)
{
    struct buffer cipher = {0};

    assert(stream->open);
    if (stream->carrier != NULL) {
        return stream->carrier->write(stream, write, parts, count);
    }
    if (stream->mux_conn != NULL) {
        return mux_conn_channel_write(stream, write, parts, count);
    }
    if (stream->tls == NULL) {
        write->uv.socket.data = write;
        return uv_write(&write->uv.socket, &stream->uv.stream, parts, count, stream_on_written);
    }
    const int rc = stream_encrypt(stream, parts, count, SIZE_MAX, &cipher);

    if (rc < 0) {
        buffer_deinit(&cipher);
        return rc;
    }
    return stream_queue(stream, &cipher, 0, write);
}

int stream_send(struct stream *stream, struct buffer *bytes)
{
    if (stream->open && stream->tls != NULL && !bytes->failed) {
        const uv_buf_t all = uv_buf_init(bytes->data, (unsigned)bytes->size);
        struct buffer cipher = {0};
        const int rc = stream_encrypt(stream, &all, 1, SIZE_MAX, &cipher);

        buffer_deinit(bytes);
        *bytes = cipher;
        if (rc < 0) {
            buffer_deinit(bytes);
            return rc;
        }
    }
    if (!stream->open) {
        buffer_deinit(bytes);
        return 0;
    }
    if (stream->carrier != NULL) {
        return stream->carrier->send(stream, bytes);
    }
    return stream->mux_conn != NULL ? mux_conn_channel_send(stream, bytes)
                                    : stream_put(stream, bytes);
}

size_t stream_queue_bytes(const struct stream *stream)
{
    return !stream->open              ? 0
           : stream->carrier != NULL  ? stream->carrier->queue_bytes(stream)
           : stream->mux_conn != NULL ? mux_conn_channel_queue_bytes(stream)
                                      : uv_stream_get_write_queue_size(&stream->uv.stream);
}

static void stream_on_shutdown(uv_shutdown_t *request, int status)
{
    (void)status; /* A failure means that the peer is gone, which the next read reports. */
    free(request);
}

int stream_shutdown(struct stream *stream)
{
    struct buffer cipher = {0};

    if (!stream->open) {
        return 0;
    }
    if (stream->carrier != NULL) {
        stream->carrier->shutdown(stream);
        return 0;
    }
    if (stream->mux_conn != NULL) {
        mux_conn_channel_shutdown(stream);
        return 0;
    }
    if (stream->secure) {
        tls_end(stream->tls);
        tls_take_output(stream->tls, &cipher);
        /* Send the TLS close_notify alert. An error can be ignored, because the shutdown below then
         * fails too. */
        (void)stream_put(stream, &cipher);
    }
    return stream_shutdown_socket(stream);
}

int stream_shutdown_socket(struct stream *stream)
{
    if (stream_queue_bytes(stream) == 0) {
        return shutdown(stream_descriptor(stream), SHUT_WR) == 0 ? 0 : -errno;
    }
    uv_shutdown_t *request = malloc(sizeof(*request));
    const int rc =
        request == NULL ? UV_ENOMEM : uv_shutdown(request, &stream->uv.stream, stream_on_shutdown);
    if (rc != 0) {
        free(request);
    }
    return rc;
}

/* --- reading --- */

/* All TLS streams share this read buffer. That is safe because each read is processed before the
 * next one, on the same thread. */
static char stream_cipher[STREAM_CIPHER_BYTES];

static void stream_on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *out)
{
    struct stream *stream = stream_of(handle->data);

    (void)suggested;
    *out = stream->tls == NULL ? stream->handlers->on_alloc(stream)
                               : uv_buf_init(stream_cipher, sizeof(stream_cipher));
}

/* Delivers decrypted input until none is left or the owner stops reading. */
static void stream_pump(struct stream *stream)
{
    struct buffer cipher = {0};
    ssize_t count = 1;

    while (count > 0 && stream->open && stream->reading) {
        const uv_buf_t target = stream->handlers->on_alloc(stream);

        count = target.len == 0 ? UV_ENOBUFS : tls_read(stream->tls, target.base, target.len);
        if (count < 0 && count != UV_EAGAIN) {
            stream_read_stop(stream); /* Stop reading after EOF or an error, as libuv does. */
        }
        stream->handlers->on_read(stream, count == UV_EAGAIN ? 0 : count);
    }
    if (stream->open) {
        tls_take_output(stream->tls, &cipher);
        /* Send any output that TLS produced while reading. A write error is ignored, because the
         * next read reports the broken connection. */
        (void)stream_put(stream, &cipher);
    }
}

static void stream_shake_hands(struct stream *stream, int status)
{
    struct buffer cipher = {0};
    int rc = status == 0 ? tls_shake_hands(stream->tls) : status;

    /* Send the pending TLS output even if the handshake has failed, because it then holds the alert
     * that tells the peer why. */
    tls_take_output(stream->tls, &cipher);
    status = stream_put(stream, &cipher);
    rc = rc == 0 || rc == UV_EAGAIN ? (status == 0 ? rc : status) : rc;
    if (rc == UV_EAGAIN) {
        return;
    }
    stream->secure = rc == 0;
    (void)uv_read_stop(&stream->uv.stream); /* Cannot fail. */
    (stream->announcement != 0 ? stream->handlers->on_connect : stream->handlers->on_secure)(stream,
                                                                                             rc);
}

static bool stream_defers_handshake(struct stream *stream)
{
    return stream->handlers->defers_handshake != NULL && stream->handlers->defers_handshake(stream);
}

static void stream_on_read(uv_stream_t *uv, ssize_t count, const uv_buf_t *buffer)
{
    struct stream *stream = stream_of(uv->data);

    if (!stream_is_authorized(stream)) {
        stream_read_stop(stream);
        stream->handlers->on_read(stream, UV_EACCES);
        return;
    }
    if (stream->tls == NULL) {
        stream->handlers->on_read(stream, count);
        return;
    }
    const int status = count < 0 ? (int)count : tls_put(stream->tls, buffer->base, (size_t)count);

    if (!stream->secure) {
        if (count > 0 && status == 0 && stream_defers_handshake(stream)) {
            (void)uv_read_stop(uv); /* Cannot fail. */
        } else {
            stream_shake_hands(stream, status);
        }
        return;
    }
    stream_pump(stream);
    if (status < 0 && stream->open && stream->reading) {
        stream->handlers->on_read(stream, status);
    }
}

int stream_read_start(struct stream *stream)
{
    struct buffer nothing = {0};

    if (!stream->open) {
        return 0;
    }
    stream->reading = true;
    if (stream->carrier != NULL) {
        stream->carrier->read_start(stream);
        return 0;
    }
    if (stream->mux_conn != NULL) {
        mux_conn_channel_read_start(stream);
        return 0;
    }
    const int rc = uv_read_start(&stream->uv.stream, stream_on_alloc, stream_on_read);

    if (rc == 0 && stream->tls != NULL && tls_holds_input(stream->tls)) {
        /* The TLS session has buffered input, and the socket may never become readable again. Queue
         * an empty write. Its completion callback delivers the buffered input from the event
         * loop. */
        return stream_queue(stream, &nothing, 0, NULL);
    }
    return rc;
}

void stream_read_stop(struct stream *stream)
{
    stream->reading = false;
    if (stream_has_socket(stream)) {
        (void)uv_read_stop(&stream->uv.stream); /* Cannot fail. */
    }
}

int stream_secure(struct stream *stream, struct tls *tls)
{
    struct buffer cipher = {0};

    assert(stream->open);
    assert(stream->tls == NULL || stream->announcement != 0);
    assert(!stream->reading);
    stream->tls = tls;
    /* A TLS client produces its first handshake message here. A TLS server just waits. */
    int rc = tls_shake_hands(tls);

    assert(rc != 0);
    if (stream->announcement != 0) {
        buffer_put_u8(&cipher, stream->announcement);
    }
    tls_take_output(tls, &cipher);
    if (rc == UV_EAGAIN) {
        rc = stream_put(stream, &cipher);
    }
    buffer_deinit(&cipher);
    return rc != 0 ? rc : uv_read_start(&stream->uv.stream, stream_on_alloc, stream_on_read);
}

void stream_continue_handshake(struct stream *stream)
{
    assert(stream->open);
    assert(!stream->secure);
    stream_shake_hands(stream, uv_read_start(&stream->uv.stream, stream_on_alloc, stream_on_read));
}

/* --- the peer --- */

bool stream_is_authorized(const struct stream *stream)
{
    return !stream->admitted || stream->lease->holds(stream->lease, stream);
}

const char *stream_strerror(const struct stream *stream, int code)
{
    return code == UV_EPROTO && stream->tls != NULL ? tls_problem(stream->tls) : uv_strerror(code);
}

bool stream_is_unix(const struct stream *stream)
{
    return stream_has_socket(stream) && stream->uv.handle.type == UV_NAMED_PIPE;
}

int stream_peer(const struct stream *stream, struct sockaddr_storage *out)
{
    int size = sizeof(*out);

    if (stream->open && stream->carrier != NULL) {
        return stream->carrier->peer(stream, out);
    }
    if (stream_is_unix(stream)) {
        return stream_address("127.0.0.1", 0, out);
    }
    return stream_has_socket(stream)
               ? uv_tcp_getpeername(&stream->uv.tcp, (struct sockaddr *)out, &size)
               : UV_ENOTCONN;
}

void stream_address_bytes(const struct sockaddr_storage *address, unsigned char out[16])
{
    memset(out, 0, 16);
    if (address->ss_family == AF_INET) {
        memcpy(out, &((const struct sockaddr_in *)(const void *)address)->sin_addr, 4);
    } else if (address->ss_family == AF_INET6) {
        memcpy(out, &((const struct sockaddr_in6 *)(const void *)address)->sin6_addr, 16);
    }
}

int stream_descriptor(const struct stream *stream)
{
    uv_os_fd_t fd;

    return stream_has_socket(stream) && uv_fileno(&stream->uv.handle, &fd) == 0 ? fd : -1;
}

bool stream_is_abandoned(const struct stream *stream, uint64_t quiet_ms)
{
    if (stream->open && stream->carrier != NULL) {
        return stream->carrier->is_abandoned != NULL &&
               stream->carrier->is_abandoned(stream, quiet_ms);
    }
    if (stream->open && stream->mux_conn != NULL) {
        stream = mux_conn_socket(stream->mux_conn);
    }
    struct pollfd polled = {.fd = stream_descriptor(stream)};

    if (stream_is_unix(stream)) {
        return poll(&polled, 1, 0) == 1 && (polled.revents & POLLHUP) != 0;
    }
    return tcp_peer_has_closed(polled.fd, quiet_ms);
}

void stream_watch_peer(struct stream *stream, unsigned unacknowledged_ms, unsigned keepalive_s)
{
    const int fd = stream_descriptor(stream);

    /* Errors are ignored. Without these options, a dead peer is only detected later. */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacknowledged_ms,
                     sizeof(unacknowledged_ms));
    (void)uv_tcp_keepalive(&stream->uv.tcp, 1, keepalive_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &keepalive_s, sizeof(keepalive_s));
}

/* --- listening --- */

static void listener_maybe_closed(struct stream_listener *listener)
{
    if (listener->closed && !listener->spare_closing) {
        listener->on_close(listener);
    }
}

static void listener_on_closed(uv_handle_t *handle)
{
    struct stream_listener *listener = handle->data;

    listener->closed = true;
    listener_maybe_closed(listener);
}

static void listener_on_spare_closed(uv_handle_t *handle)
{
    struct stream_listener *listener = handle->data;

    listener->spare_closing = false;
    if (listener->spare_again && !uv_is_closing((uv_handle_t *)&listener->uv)) {
        stream_refuse(listener);
    } else {
        listener_maybe_closed(listener);
    }
}

static void listener_on_connection(uv_stream_t *uv, int status)
{
    struct stream_listener *listener = uv->data;

    listener->on_connection(listener, status);
}

static void listener_init(struct stream_listener *listener, uv_loop_t *loop)
{
    const int rc = uv_tcp_init(loop, &listener->uv.tcp);

    assert(rc == 0); /* This cannot fail, because no socket is created yet. */
    listener->uv.handle.data = listener;
    listener->closed = false;
}

int stream_listen(struct stream_listener *listener, uv_loop_t *loop, const struct sockaddr *address,
                  int backlog)
{
    listener_init(listener, loop);
    const int rc = uv_tcp_bind(&listener->uv.tcp, address, 0);

    return rc != 0 ? rc : uv_listen((uv_stream_t *)&listener->uv, backlog, listener_on_connection);
}

int stream_listen_for_members(struct stream_listener *listener, uv_loop_t *loop,
                              const struct sockaddr *address, int backlog)
{
    const int segment_bytes = 1200; /* fits into 1,280 bytes, the smallest MTU that IPv6 allows */
    const int rc = stream_listen(listener, loop, address, backlog);
    uv_os_fd_t fd;

    if (rc == 0 && uv_fileno((uv_handle_t *)&listener->uv, &fd) == 0) {
        (void)setsockopt(fd, IPPROTO_TCP, TCP_MAXSEG, &segment_bytes, sizeof(segment_bytes));
    }
    return rc;
}

int stream_listen_on(struct stream_listener *listener, uv_loop_t *loop, int fd, int backlog)
{
    listener_init(listener, loop);
    const int rc = uv_tcp_open(&listener->uv.tcp, fd);

    if (rc != 0) {
        (void)close(fd); /* Nothing was written, so errors do not matter. */
        return rc;
    }
    return uv_listen((uv_stream_t *)&listener->uv, backlog, listener_on_connection);
}

int stream_listen_unix(struct stream_listener *listener, uv_loop_t *loop, int fd, int backlog)
{
    (void)uv_pipe_init(loop, &listener->uv.pipe, 0); /* Cannot fail. */
    listener->uv.handle.data = listener;
    listener->closed = false;
    const int rc = uv_pipe_open(&listener->uv.pipe, fd);

    if (rc != 0) {
        (void)close(fd); /* Nothing was written, so errors do not matter. */
        return rc;
    }
    return uv_listen((uv_stream_t *)&listener->uv, backlog, listener_on_connection);
}

static int handle_family(const uv_handle_t *handle)
{
    return handle->type == UV_NAMED_PIPE ? AF_UNIX : AF_UNSPEC;
}

int stream_accept(struct stream_listener *listener, struct stream *stream,
                  const struct stream_handlers *handlers, void *context)
{
    stream_open(stream, listener->uv.handle.loop, handle_family(&listener->uv.handle), handlers,
                context);
    return uv_accept((uv_stream_t *)&listener->uv, &stream->uv.stream);
}

int stream_take(struct stream *stream, struct stream *from, const struct stream_handlers *handlers,
                void *context)
{
    const int fd = stream_descriptor(from);

    assert(fd >= 0);
    assert(!from->reading);
    stream_open(stream, from->uv.handle.loop, handle_family(&from->uv.handle), handlers, context);
    /* A libuv handle cannot be moved to other memory, so give the new stream its own handle with a
     * duplicate of the descriptor. */
    const int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    const bool is_unix = stream_is_unix(from);
    int rc = copy < 0  ? -errno
             : is_unix ? uv_pipe_open(&stream->uv.pipe, copy)
                       : uv_tcp_open(&stream->uv.tcp, copy);

    if (rc == 0 && !is_unix) {
        (void)uv_tcp_nodelay(&stream->uv.tcp, 1);
    }
    if (rc == 0) {
        stream->tls = from->tls;
        stream->secure = from->secure;
        stream->lease = from->lease;
        stream->admitted = from->admitted;
        from->tls = NULL;
        from->lease = NULL;
    } else if (copy >= 0) {
        (void)close(copy);
    }
    stream_close(from);
    return rc;
}

void stream_refuse(struct stream_listener *listener)
{
    listener->spare_again = listener->spare_closing;
    if (listener->spare_closing) {
        /* The spare handle is still closing the previous refused connection.
         * listener_on_spare_closed calls this function again when it is free. */
        return;
    }
    const int rc = uv_tcp_init(listener->uv.handle.loop, &listener->spare);

    assert(rc == 0); /* This cannot fail, because no socket is created yet. */
    listener->spare.data = listener;
    listener->spare_closing = true;
    (void)uv_accept((uv_stream_t *)&listener->uv, (uv_stream_t *)&listener->spare);
    uv_close((uv_handle_t *)&listener->spare, listener_on_spare_closed);
}

void stream_listener_close(struct stream_listener *listener)
{
    if (!uv_is_closing((uv_handle_t *)&listener->uv)) {
        uv_close((uv_handle_t *)&listener->uv, listener_on_closed);
    }
}

uint16_t stream_listener_port(const struct stream_listener *listener)
{
    struct sockaddr_storage address;
    int size = sizeof(address);

    if (listener->uv.handle.type == UV_NAMED_PIPE ||
        uv_tcp_getsockname(&listener->uv.tcp, (struct sockaddr *)&address, &size) != 0) {
        return 0;
    }
    /* The cast also works for IPv6, because the port is at the same offset in both address
     * families. */
    return ntohs(((struct sockaddr_in *)&address)->sin_port);
}
