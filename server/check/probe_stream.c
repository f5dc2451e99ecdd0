/* Implements the connection of a health check: name lookup, connecting, TLS and reading. */

#include "server/check/probe_stream.h"

#include <assert.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/errmsg.h"

#define PROBE_STREAM_MAGIC 0x50535452u

enum { PROBE_READ_BYTES = 16 * 1024 };

struct probe_stream {
    uint32_t magic;
    uv_loop_t *loop;
    union {
        uv_req_t request;
        uv_getaddrinfo_t name;
        uv_work_t numeric;
    } lookup;
    struct stream tcp;
    uv_udp_t udp;
    bool udp_open;   /* `udp` has been initialized, and has not finished closing. */
    bool looking_up; /* A name lookup is in progress. */
    bool closed; /* The caller has closed the stream, but libuv callbacks may still be pending. */

    struct probe_stream_target target;
    struct buffer request;
    const struct probe_stream_events *events;
    void *context;

    struct sockaddr_storage addresses[PROBE_ADDRESSES_MAX];
    size_t address_count;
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
    if (!stream->closed || stream->looking_up || stream->tcp.open || stream->tcp.closing ||
        stream->udp_open) {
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
    } else if (stream->address_next < stream->address_count) {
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
    if (stream->looking_up) {
        /* probe_stream_looked_up() runs whether or not the cancellation succeeds, so the result
         * does not matter. */
        (void)uv_cancel(&stream->lookup.request);
    }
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
    switch (uv_code) {
    case UV_ECONNREFUSED:
        return "connection refused";
    case UV_ETIMEDOUT:
        return "connection timed out";
    case UV_ENETUNREACH:
        return "network is unreachable";
    case UV_EHOSTUNREACH:
        return "no route to host";
    case UV_ECONNRESET:
        return "connection reset by peer";
    default:
        return uv_strerror(uv_code);
    }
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
static void probe_stream_ask(struct probe_stream *stream)
{
    if (stream->request.size == 0) {
        stream->events->on_connect(stream->context);
        return;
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
        probe_stream_ask(probe_stream_of(tcp->context));
    } else {
        probe_stream_on_read(tcp, status);
    }
}

static void probe_stream_connected(struct probe_stream *stream)
{
    const struct probe_stream_target *target = &stream->target;

    if (target->tls == NULL) {
        probe_stream_ask(stream);
        return;
    }
    struct tls *tls = tls_client_new(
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
    const struct sockaddr_storage *address = &stream->addresses[stream->address_next - 1];
    const char *network = stream->target.datagram ? "udp" : "tcp";
    const char *text = probe_stream_errno_text(uv_code);
    char name[INET6_ADDRSTRLEN + 1] = "";

    if (address->ss_family == AF_INET6) {
        struct sockaddr_in6 in6;
        memcpy(&in6, address, sizeof(in6));
        (void)uv_ip6_name(&in6, name, sizeof(name));
        (void)errmsg_set(err, uv_code, "dial %s [%s]:%u: connect: %s", network, name,
                         (unsigned)ntohs(in6.sin6_port), text);
    } else {
        struct sockaddr_in in;
        memcpy(&in, address, sizeof(in));
        (void)uv_ip4_name(&in, name, sizeof(name));
        (void)errmsg_set(err, uv_code, "dial %s %s:%u: connect: %s", network, name,
                         (unsigned)ntohs(in.sin_port), text);
    }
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
        probe_stream_connected(stream);
    }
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

    assert(stream->address_next < stream->address_count);
    const struct sockaddr_storage *address = &stream->addresses[stream->address_next++];

    if (stream->target.datagram) {
        probe_stream_send_datagram(stream, (const struct sockaddr *)address);
        return;
    }
    const int rc = stream_connect(&stream->tcp, stream->loop, (const struct sockaddr *)address,
                                  &handlers, stream);

    if (rc != 0) {
        probe_stream_address_failed(stream, rc);
    }
}

/* Continues after the lookup, and frees `list`. */
static void probe_stream_looked_up(struct probe_stream *stream, int status, struct addrinfo *list)
{
    assert(stream->magic == PROBE_STREAM_MAGIC);
    stream->looking_up = false;
    for (const struct addrinfo *it = list;
         status == 0 && it != NULL && stream->address_count < PROBE_ADDRESSES_MAX;
         it = it->ai_next) {
        if (it->ai_addrlen <= sizeof(struct sockaddr_storage)) {
            memcpy(&stream->addresses[stream->address_count++], it->ai_addr, it->ai_addrlen);
        }
    }
    uv_freeaddrinfo(list);
    if (stream->closed) {
        probe_stream_free_when_idle(stream);
    } else if (stream->address_count == 0) {
        struct errmsg err;

        (void)errmsg_set(&err, 0, "dial %s: lookup %s: no such host",
                         stream->target.datagram ? "udp" : "tcp", stream->target.host);
        probe_stream_end(stream, err.text);
    } else {
        probe_stream_try_address(stream);
    }
}

static void probe_stream_on_lookup(uv_getaddrinfo_t *lookup, int status, struct addrinfo *list)
{
    probe_stream_looked_up(lookup->data, status, list);
}

static void probe_stream_no_work(uv_work_t *work)
{
    (void)work;
}

static void probe_stream_on_numeric(uv_work_t *work, int status)
{
    probe_stream_looked_up(work->data, status, NULL);
}

/* Starts the lookup. A numeric address must not queue behind the lookups of host names, which block
 * while a name server is unreachable. TCP connects at once, because switching threads would cost as
 * much as the rest of the check. UDP would call on_connect at once, so empty work defers it. */
static int probe_stream_look_up(struct probe_stream *stream)
{
    const struct addrinfo hints = {.ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM};
    const struct probe_stream_target *target = &stream->target;
    char *end;
    const unsigned long port = strtoul(target->port, &end, 10);

    stream->lookup.request.data = stream;
    stream->looking_up = true;
    if (*end == '\0' && port <= UINT16_MAX &&
        stream_address(target->host, (uint16_t)port, &stream->addresses[0]) == 0) {
        stream->address_count = 1;
        if (!target->datagram) {
            stream->looking_up = false;
            probe_stream_try_address(stream);
            return 0;
        }
        return uv_queue_work(stream->loop, &stream->lookup.numeric, probe_stream_no_work,
                             probe_stream_on_numeric);
    }
    return uv_getaddrinfo(stream->loop, &stream->lookup.name, probe_stream_on_lookup, target->host,
                          target->port, &hints);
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
    const int rc = probe_stream_look_up(stream);

    if (rc != 0) {
        free(stream);
        return rc;
    }
    stream->request = *request;
    *request = (struct buffer){0};
    *out = stream;
    return 0;
}
