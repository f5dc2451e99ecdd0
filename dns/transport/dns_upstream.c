/* Sends one query to one recursor. c-ares opens, connects and closes the socket, and reports when
 * to write. This file handles the messages and the timeout.
 *
 * A forwarder must pass messages on unchanged, but c-ares is a stub resolver and changes them.
 * Version 1.34 parses and rewrites both the query and the response, and replaces the ID and the
 * EDNS cookie. It also rejects some valid names, caches responses, and derives its timeout from
 * earlier response times. Most of this behaviour cannot be switched off. Therefore c-ares only gets
 * a placeholder query. Our send function writes the real query instead, and responses are read
 * directly from the socket. This works the same way with every c-ares version, whichever headers
 * the program was built with.
 *
 * Each waiting query has its own c-ares channel, and therefore its own source port (RFC 5452). An
 * idle channel has no socket. It is kept for reuse, because a channel takes up to 75 KB.
 * dns_forward.c chooses the next recursor, so each channel is configured with one server and one
 * try. */

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <unistd.h>

#include "dns/transport/dns_server_internal.h"

enum {
    RCODE_MASK = 0xf,
    /* Maximum idle time before a c-ares channel is replaced. When a channel is used again, c-ares
     * 1.18 runs one loop iteration for each second that the channel was idle. */
    CHANNEL_IDLE_MS_MAX = 600000,
};

/* A placeholder query for the root's NS records. c-ares is given this query so that it opens a
 * socket, and upstream_send then sends the real query in its place. */
static const uint8_t placeholder[] = {0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1};

/* --- responses --- */

enum match { MATCH_NOT, MATCH_FAILURE, MATCH_ANSWER };

/* Checks whether `message` is the recursor's response to our query. Returns MATCH_NOT if it is
 * unrelated, MATCH_FAILURE if its rcode means that the next recursor should be tried, and otherwise
 * MATCH_ANSWER. For MATCH_ANSWER, it also sets upstream->question_end. */
static enum match upstream_match(struct dns_upstream *upstream, const uint8_t *message, size_t size)
{
    struct dns_reader reader = dns_reader_from(message, size);
    struct dns_reader asked = dns_reader_from(upstream->question, upstream->question_size);
    struct dns_name_text name, asked_name;
    const uint16_t id = dns_reader_u16(&reader);
    const uint16_t flags = dns_reader_u16(&reader);
    const uint16_t question_count = dns_reader_u16(&reader);
    const unsigned rcode = flags & RCODE_MASK;
    const bool failure = !upstream->chase && rcode != DNS_NOERROR && rcode != DNS_NXDOMAIN;

    (void)dns_reader_bytes(&reader, 6);
    if (reader.failed || id != upstream->id || (flags & DNS_FLAG_QR) == 0) {
        return MATCH_NOT;
    }
    if (question_count != 1) { /* Old servers omit the question from error responses. */
        return question_count == 0 && failure ? MATCH_FAILURE : MATCH_NOT;
    }
    (void)dns_reader_bytes(&asked, DNS_HEADER_BYTES);
    dns_reader_name(&reader, &name);
    dns_reader_name(&asked, &asked_name);
    if (!slice_equal_nocase(slice_from((const char *)name.wire, name.size),
                            slice_from((const char *)asked_name.wire, asked_name.size))) {
        return MATCH_NOT;
    }
    const uint32_t kind = dns_reader_u32(&reader); /* Type and class. */

    if (reader.failed ||
        (!asked.failed && dns_reader_left(&asked) >= 4 && kind != dns_reader_u32(&asked))) {
        return MATCH_NOT;
    }
    upstream->question_end = (size_t)(reader.at - message);
    return failure ? MATCH_FAILURE : MATCH_ANSWER;
}

static uint8_t *upstream_message(const struct dns_upstream *upstream)
{
    return upstream->worker->tcp_out + DNS_FRAME_BYTES;
}

/* The c-ares callback for the placeholder query. c-ares never sees a response, so this runs only
 * when the query is cancelled or the socket fails. */
static void upstream_on_end(void *context, int status, int timeouts, unsigned char *message,
                            int size)
{
    struct dns_upstream *upstream = context;

    (void)status;
    (void)timeouts;
    (void)message;
    (void)size;
    upstream->pending = false;
}

/* --- socket functions for c-ares --- */

static bool upstream_is_tcp(const struct dns_upstream *upstream)
{
    return upstream->kind == DNS_UPSTREAM_TCP;
}

static ares_socket_t upstream_socket(int family, int type, int protocol, void *context)
{
    struct dns_upstream *upstream = context;

    /* Ignore the socket type that c-ares asks for, because "use-vc" in the RES_OPTIONS environment
     * variable could make it ask for TCP. The query must use the same transport as the client
     * did. */
    type = upstream_is_tcp(upstream) ? SOCK_STREAM : SOCK_DGRAM;
    upstream->fd = socket(family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
    upstream->watched_events = 0;
    return upstream->fd;
}

static int upstream_close_socket(ares_socket_t fd, void *context)
{
    struct dns_upstream *upstream = context;

    if (fd == upstream->fd) {
        upstream->fd = -1;
    }
    return close(fd); /* This also removes it from epoll. */
}

static int upstream_connect(ares_socket_t fd, const struct sockaddr *address, ares_socklen_t size,
                            void *context)
{
    (void)context;
    return connect(fd, address, size);
}

/* The send callback for c-ares. It ignores the placeholder query that c-ares passes in `vectors`
 * and sends the real query instead. Once that has been sent completely, it returns the
 * placeholder's size, so that c-ares considers its own query sent. */
static ares_ssize_t upstream_send(ares_socket_t fd, const struct iovec *vectors, int count,
                                  void *context)
{
    struct dns_upstream *upstream = context;
    uint8_t frame[DNS_FRAME_BYTES + DNS_UDP_QUERY_BYTES_MAX];
    struct dns_writer writer = {.data = frame, .limit = sizeof(frame)};

    assert(count == 1);
    if (upstream_is_tcp(upstream)) {
        dns_writer_u16(&writer, (uint16_t)upstream->question_size);
    }
    dns_writer_u16(&writer, upstream->id);
    dns_writer_bytes(&writer, upstream->question + 2, upstream->question_size - 2);
    assert(!writer.failed);
    while (upstream->sent < writer.size) {
        const ssize_t rc =
            send(fd, frame + upstream->sent, writer.size - upstream->sent, MSG_NOSIGNAL);

        if (rc < 0) {
            return -1;
        }
        upstream->sent += (size_t)rc;
    }
    upstream->written = true;
    return (ares_ssize_t)vectors[0].iov_len;
}

/* The receive callback for c-ares. It always reports that no data has arrived, because this file
 * reads responses from the socket itself. c-ares therefore cannot cache responses, retry queries or
 * adapt its timeout. */
static ares_ssize_t upstream_receive(ares_socket_t fd, void *data, size_t size, int flags,
                                     struct sockaddr *from, ares_socklen_t *from_size,
                                     void *context)
{
    (void)fd;
    (void)data;
    (void)size;
    (void)flags;
    (void)from;
    (void)from_size;
    (void)context;
    errno = EAGAIN;
    return -1;
}

static const struct ares_socket_functions socket_functions = {
    .asocket = upstream_socket,
    .aclose = upstream_close_socket,
    .aconnect = upstream_connect,
    .arecvfrom = upstream_receive,
    .asendv = upstream_send,
};

/* --- channels --- */

static void channel_destroy(struct dns_upstream *upstream)
{
    if (upstream->kind != DNS_UPSTREAM_KINDS) {
        ares_destroy(upstream->channel);
        upstream->channel = NULL;
        upstream->pending = false;
        upstream->kind = DNS_UPSTREAM_KINDS;
    }
}

/* Ensures that the upstream has a channel of this kind. Returns false on failure. */
static bool channel_open(struct dns_upstream *upstream, enum dns_upstream_kind kind)
{
    char lookups[] = "b";
    char no_file[] = "/dev/null";
    struct ares_options options = {
        .flags = kind == DNS_UPSTREAM_TCP ? ARES_FLAG_USEVC : 0,
        .timeout = INT_MAX, /* Disable the c-ares timeout; upstream->deadline_ms applies instead. */
        .tries = 1,
        .ndots = 1,
        .lookups = lookups,
        .resolvconf_path = no_file,
    };
    /* Set every option that c-ares would otherwise take from the system's configuration. */
    int mask = ARES_OPT_FLAGS | ARES_OPT_TIMEOUTMS | ARES_OPT_TRIES | ARES_OPT_NDOTS |
               ARES_OPT_SERVERS | ARES_OPT_DOMAINS | ARES_OPT_LOOKUPS | ARES_OPT_SORTLIST |
               ARES_OPT_NOROTATE | ARES_OPT_RESOLVCONF;
    const uint64_t idle_ms = upstream->worker->now_ms - upstream->asked_ms;

#ifdef ARES_OPT_MAXTIMEOUTMS
    options.maxtimeout = INT_MAX; /* Otherwise c-ares allows only 5 s for a TCP handshake. */
    mask |= ARES_OPT_MAXTIMEOUTMS;
#endif
    upstream->asked_ms = upstream->worker->now_ms;
    if (upstream->kind == kind && idle_ms <= CHANNEL_IDLE_MS_MAX) {
        return true;
    }
    channel_destroy(upstream);
    if (ares_init_options(&upstream->channel, &options, mask) != ARES_SUCCESS) {
        return false;
    }
    ares_set_socket_functions(upstream->channel, &socket_functions, upstream);
    upstream->kind = kind;
    return true;
}

static bool channel_set_server(const struct dns_upstream *upstream)
{
    struct ares_addr_port_node node = {.family = upstream->address.ss_family};

    if (node.family == AF_INET6) {
        struct sockaddr_in6 v6;

        memcpy(&v6, &upstream->address, sizeof(v6));
        memcpy(&node.addr.addr6, &v6.sin6_addr, sizeof(node.addr.addr6));
        node.udp_port = node.tcp_port = ntohs(v6.sin6_port);
    } else {
        struct sockaddr_in v4;

        memcpy(&v4, &upstream->address, sizeof(v4));
        node.addr.addr4 = v4.sin_addr;
        node.udp_port = node.tcp_port = ntohs(v4.sin_port);
    }
    return ares_set_servers_ports(upstream->channel, &node) == ARES_SUCCESS;
}

/* Makes c-ares close the socket by cancelling its query. The channel is kept for reuse if
 * possible. */
static void channel_cancel(struct dns_upstream *upstream)
{
    if (upstream->pending) {
        ares_cancel(upstream->channel);
    }
    /* The cancellation failed because c-ares ran out of memory, so destroy the channel to close the
     * socket. */
    if (upstream->pending || upstream->fd >= 0) {
        channel_destroy(upstream);
    }
}

void dns_upstream_init(struct dns_upstream *upstream)
{
    *upstream = (struct dns_upstream){
        .source = {DNS_SOURCE_MAGIC, DNS_SOURCE_FORWARD, -1},
        .kind = DNS_UPSTREAM_KINDS,
        .fd = -1,
    };
}

void dns_upstream_close(struct dns_upstream *upstream)
{
    dns_upstream_stop(upstream);
    channel_destroy(upstream);
}

/* --- attempts --- */

void dns_upstream_stop(struct dns_upstream *upstream)
{
    channel_cancel(upstream);
    upstream->state = DNS_UPSTREAM_IDLE;
    free(upstream->body);
    upstream->body = NULL;
    free(upstream->cut);
    upstream->cut = NULL;
}

/* Polls the socket for writability until the query has been sent, and for readability afterwards.
 * Returns false if c-ares has given up or epoll fails. */
static bool upstream_watch(struct dns_upstream *upstream)
{
    struct epoll_event event = {.events = upstream->written ? EPOLLIN : EPOLLOUT,
                                .data.ptr = &upstream->source};
    const uint32_t before = upstream->watched_events;

    /* Check `fd` as well as `pending`: when c-ares 1.34 runs out of memory, it can close the socket
     * without calling the query's callback. */
    if (!upstream->pending || upstream->fd < 0) {
        return false;
    }
    upstream->watched_events = event.events;
    return before == event.events ||
           epoll_ctl(upstream->worker->epoll_fd, before == 0 ? EPOLL_CTL_ADD : EPOLL_CTL_MOD,
                     upstream->fd, &event) == 0;
}

/* Starts to send the query on a new socket, with the full timeout. */
static bool upstream_begin(struct dns_upstream *upstream, enum dns_upstream_kind kind)
{
    const struct dns_worker *worker = upstream->worker;
    const uint32_t timeout_ms = worker->zone->config.recursor_timeout_ms;

    if (!channel_open(upstream, kind) || !channel_set_server(upstream)) {
        return false;
    }
    /* Add a millisecond because now_ms is rounded down. Cap the timeout at INT_MAX, because poll
     * takes an int. */
    upstream->deadline_ms = worker->now_ms + (timeout_ms < INT_MAX ? timeout_ms + 1 : INT_MAX);
    upstream->sent = 0;
    upstream->written = false;
    upstream->frame_bytes = 0;
    upstream->pending = true;
    ares_send(upstream->channel, placeholder, sizeof(placeholder), upstream_on_end, upstream);
    return upstream_watch(upstream);
}

bool dns_upstream_ask(struct dns_worker *worker, struct dns_upstream *upstream,
                      enum dns_upstream_kind kind, const struct dns_recursor *recursor,
                      const uint8_t *question, size_t size)
{
    assert(upstream->state == DNS_UPSTREAM_IDLE);
    assert(size >= DNS_HEADER_BYTES && size <= DNS_UDP_QUERY_BYTES_MAX);
    upstream->worker = worker;
    upstream->address = recursor->address;
    upstream->chase = kind == DNS_UPSTREAM_CHASE;
    upstream->question = question;
    upstream->question_size = size;
    if (getrandom(&upstream->id, sizeof(upstream->id), GRND_NONBLOCK) !=
            (ssize_t)sizeof(upstream->id) ||
        !upstream_begin(upstream, kind)) {
        dns_upstream_stop(upstream);
        return false;
    }
    upstream->state = DNS_UPSTREAM_WAITING;
    return true;
}

static enum dns_upstream_state upstream_state_after_error(void)
{
    return errno == EAGAIN || errno == EINTR ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
}

/* Repeats the query over TCP. The truncated response is kept as a fallback in case TCP fails. */
static enum dns_upstream_state upstream_retry_over_tcp(struct dns_upstream *upstream)
{
    upstream->cut = malloc(upstream->received);
    if (upstream->cut == NULL) {
        return DNS_UPSTREAM_ANSWERED;
    }
    upstream->cut_size = upstream->received;
    memcpy(upstream->cut, upstream_message(upstream), upstream->cut_size);
    channel_cancel(upstream);
    return upstream_begin(upstream, DNS_UPSTREAM_TCP) ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
}

/* Reads one datagram per call, so that a flood on this socket cannot starve the others. */
static enum dns_upstream_state upstream_read_udp(struct dns_upstream *upstream)
{
    uint8_t *message = upstream_message(upstream);
    const ssize_t rc = recv(upstream->fd, message, DNS_MESSAGE_BYTES_MAX, 0);

    if (rc < 0) {
        return upstream_state_after_error();
    }
    const enum match match = upstream_match(upstream, message, (size_t)rc);

    if (match != MATCH_ANSWER) { /* A datagram that does not match may be forged: keep waiting. */
        return match == MATCH_NOT ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
    }
    upstream->received = (size_t)rc;
    if (upstream->chase && (message[2] & DNS_FLAG_TC >> 8) != 0) {
        return upstream_retry_over_tcp(upstream);
    }
    return DNS_UPSTREAM_ANSWERED;
}

/* Reads the recursor's response over TCP: the length prefix and then the message. Unlike over UDP,
 * the attempt fails if the first message is not a valid response to the query. */
static enum dns_upstream_state upstream_read_tcp(struct dns_upstream *upstream)
{
    size_t size = 0;

    for (;;) {
        const size_t at = upstream->frame_bytes;
        const bool in_body = at >= DNS_FRAME_BYTES;

        if (in_body) {
            size = (size_t)upstream->length[0] << 8 | upstream->length[1];
            if (at == DNS_FRAME_BYTES + size) {
                break;
            }
            if (upstream->body == NULL && (upstream->body = malloc(size)) == NULL) {
                return DNS_UPSTREAM_FAILED;
            }
        }
        uint8_t *to = in_body ? upstream->body + (at - DNS_FRAME_BYTES) : upstream->length + at;
        const ssize_t rc = recv(upstream->fd, to, DNS_FRAME_BYTES + size - at, 0);

        if (rc <= 0) {
            return rc == 0 ? DNS_UPSTREAM_FAILED : upstream_state_after_error();
        }
        upstream->frame_bytes += (size_t)rc;
    }
    if (size < DNS_HEADER_BYTES || upstream_match(upstream, upstream->body, size) != MATCH_ANSWER) {
        return DNS_UPSTREAM_FAILED;
    }
    memcpy(upstream_message(upstream), upstream->body, size);
    upstream->received = size;
    return DNS_UPSTREAM_ANSWERED;
}

/* Records the new state. If the retry over TCP failed, falls back to the truncated UDP response. */
static enum dns_upstream_state upstream_set_state(struct dns_upstream *upstream,
                                                  enum dns_upstream_state state)
{
    if (state == DNS_UPSTREAM_FAILED && upstream->cut != NULL) {
        upstream->received = upstream->cut_size;
        memcpy(upstream_message(upstream), upstream->cut, upstream->received);
        state = DNS_UPSTREAM_ANSWERED;
    }
    upstream->state = state;
    return state;
}

enum dns_upstream_state dns_upstream_serve(struct dns_upstream *upstream)
{
    enum dns_upstream_state state;

    assert(upstream->state == DNS_UPSTREAM_WAITING);
    /* The event may be outdated, but the socket is non-blocking, so reading or writing is safe even
     * if it is not ready. */
    if (!upstream->written) {
        ares_process_fd(upstream->channel, ARES_SOCKET_BAD, upstream->fd);
        state = upstream_watch(upstream) ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
    } else if (upstream_is_tcp(upstream)) {
        state = upstream_read_tcp(upstream);
    } else {
        state = upstream_read_udp(upstream);
    }
    return upstream_set_state(upstream, state);
}

enum dns_upstream_state dns_upstream_expire(struct dns_upstream *upstream)
{
    assert(upstream->state == DNS_UPSTREAM_WAITING);
    assert(upstream->deadline_ms <= upstream->worker->now_ms);
    return upstream_set_state(upstream, DNS_UPSTREAM_FAILED);
}

uint64_t dns_upstream_deadline_ms(const struct dns_upstream *upstream)
{
    assert(upstream->state == DNS_UPSTREAM_WAITING);
    return upstream->deadline_ms;
}
