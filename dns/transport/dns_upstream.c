/* Sends one query to one recursor, and receives the response. dns_forward.c chooses the recursor.
 *
 * Messages are passed on unchanged, apart from the query's ID. Each query has a random ID and a
 * connected socket of its own, and therefore its own source port (RFC 5452).
 * c-ares cannot do this job, because version 1.34 replaces the ID and the cookie of a raw query. */

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <unistd.h>

#include "dns/transport/dns_server_internal.h"

enum { RCODE_MASK = 0xf };

/* --- responses --- */

enum match { MATCH_NOT, MATCH_FAILURE, MATCH_RESPONSE };

/* Checks whether `message` is the recursor's response to our query. Returns MATCH_NOT if it is
 * unrelated, MATCH_FAILURE if its rcode means that the next recursor should be tried, and otherwise
 * MATCH_RESPONSE. For MATCH_RESPONSE, it also sets upstream->question_end. */
static enum match upstream_match(struct dns_upstream *upstream, const uint8_t *message, size_t size)
{
    struct dns_reader reader = dns_reader_from(message, size);
    struct dns_reader sent = dns_reader_from(upstream->question, upstream->question_size);
    struct dns_name_text name, queried_name;
    const uint16_t id = dns_reader_u16(&reader);
    const uint16_t flags = dns_reader_u16(&reader);
    const uint16_t question_count = dns_reader_u16(&reader);
    const unsigned rcode = flags & RCODE_MASK;
    const bool failure = rcode != DNS_NOERROR && rcode != DNS_NXDOMAIN;

    (void)dns_reader_bytes(&reader, 6);
    if (reader.failed || id != upstream->id || (flags & DNS_FLAG_QR) == 0) {
        return MATCH_NOT;
    }
    if (question_count != 1) { /* Old servers omit the question from error responses. */
        return question_count == 0 && failure ? MATCH_FAILURE : MATCH_NOT;
    }
    (void)dns_reader_bytes(&sent, DNS_HEADER_BYTES);
    dns_reader_name(&reader, &name);
    dns_reader_name(&sent, &queried_name);
    if (!slice_equal_nocase(slice_from((const char *)name.wire, name.size),
                            slice_from((const char *)queried_name.wire, queried_name.size))) {
        return MATCH_NOT;
    }
    const uint32_t kind = dns_reader_u32(&reader); /* Type and class. */

    if (reader.failed ||
        (!sent.failed && dns_reader_left(&sent) >= 4 && kind != dns_reader_u32(&sent))) {
        return MATCH_NOT;
    }
    upstream->question_end = (size_t)(reader.at - message);
    return failure ? MATCH_FAILURE : MATCH_RESPONSE;
}

static uint8_t *upstream_message(const struct dns_upstream *upstream)
{
    return upstream->worker->tcp_out + DNS_FRAME_BYTES;
}

/* --- attempts --- */

void dns_upstream_init(struct dns_upstream *upstream)
{
    *upstream = (struct dns_upstream){.source = {DNS_SOURCE_MAGIC, DNS_SOURCE_FORWARD, -1}};
}

static void upstream_close_socket(struct dns_upstream *upstream)
{
    if (upstream->source.fd >= 0) {
        dns_source_close(upstream->worker, &upstream->source);
    }
}

void dns_upstream_stop(struct dns_upstream *upstream)
{
    upstream_close_socket(upstream);
    upstream->state = DNS_UPSTREAM_IDLE;
    free(upstream->body);
    upstream->body = NULL;
    free(upstream->cut);
    upstream->cut = NULL;
}

static enum dns_upstream_state upstream_state_after_error(void)
{
    return errno == EAGAIN || errno == EINTR ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
}

/* Sends as much of the query as the socket accepts. A TCP socket accepts nothing until it has
 * connected. Then polls the socket for the next step, using the epoll `operation`. */
static enum dns_upstream_state upstream_write(struct dns_upstream *upstream, int operation)
{
    uint8_t frame[DNS_FRAME_BYTES + DNS_UDP_QUERY_BYTES_MAX];
    struct dns_writer writer = {.data = frame, .limit = sizeof(frame)};

    if (upstream->tcp) {
        dns_writer_u16(&writer, (uint16_t)upstream->question_size);
    }
    dns_writer_u16(&writer, upstream->id);
    dns_writer_bytes(&writer, upstream->question + 2, upstream->question_size - 2);
    assert(!writer.failed);
    const ssize_t rc = send(upstream->source.fd, frame + upstream->sent,
                            writer.size - upstream->sent, MSG_NOSIGNAL);

    if (rc >= 0) {
        upstream->sent += (size_t)rc;
    } else if (upstream_state_after_error() == DNS_UPSTREAM_FAILED) {
        return DNS_UPSTREAM_FAILED;
    }
    upstream->written = upstream->sent == writer.size;
    struct epoll_event event = {.events = upstream->written ? EPOLLIN : EPOLLOUT,
                                .data.ptr = &upstream->source};

    return epoll_ctl(upstream->worker->epoll_fd, operation, upstream->source.fd, &event) == 0
               ? DNS_UPSTREAM_WAITING
               : DNS_UPSTREAM_FAILED;
}

/* Starts to send the query on a new socket, with the full timeout. */
static enum dns_upstream_state upstream_begin(struct dns_upstream *upstream, bool tcp)
{
    const struct dns_worker *worker = upstream->worker;
    const uint32_t timeout_ms = worker->zone->config.recursor_timeout_ms;
    const struct sockaddr *address = (const struct sockaddr *)&upstream->recursor.address;
    const int type = (tcp ? SOCK_STREAM : SOCK_DGRAM) | SOCK_NONBLOCK | SOCK_CLOEXEC;

    assert(upstream->source.fd < 0);
    upstream->source.fd = socket(address->sa_family, type, 0);
    if (upstream->source.fd < 0 ||
        (connect(upstream->source.fd, address, upstream->recursor.address_size) != 0 &&
         errno != EINPROGRESS)) {
        return DNS_UPSTREAM_FAILED;
    }
    /* Add a millisecond because now_ms is rounded down. Cap the timeout at INT_MAX, because poll
     * takes an int. */
    upstream->deadline_ms = worker->now_ms + (timeout_ms < INT_MAX ? timeout_ms + 1 : INT_MAX);
    upstream->tcp = tcp;
    upstream->sent = 0;
    upstream->frame_bytes = 0;
    return upstream_write(upstream, EPOLL_CTL_ADD);
}

bool dns_upstream_query(struct dns_worker *worker, struct dns_upstream *upstream,
                        enum dns_upstream_kind kind, const struct dns_recursor *recursor,
                        const uint8_t *question, size_t size)
{
    assert(upstream->state == DNS_UPSTREAM_IDLE);
    assert(size >= DNS_HEADER_BYTES && size <= DNS_UDP_QUERY_BYTES_MAX);
    upstream->worker = worker;
    upstream->recursor = *recursor;
    upstream->kind = kind;
    upstream->question = question;
    upstream->question_size = size;
    if (getrandom(&upstream->id, sizeof(upstream->id), GRND_NONBLOCK) !=
            (ssize_t)sizeof(upstream->id) ||
        upstream_begin(upstream, kind == DNS_UPSTREAM_TCP) == DNS_UPSTREAM_FAILED) {
        dns_upstream_stop(upstream);
        return false;
    }
    upstream->state = DNS_UPSTREAM_WAITING;
    return true;
}

/* Repeats the query over TCP. The truncated response is kept as a fallback in case TCP fails. */
static enum dns_upstream_state upstream_retry_over_tcp(struct dns_upstream *upstream)
{
    upstream->cut = malloc(upstream->received);
    if (upstream->cut == NULL) {
        return DNS_UPSTREAM_RESPONDED;
    }
    upstream->cut_size = upstream->received;
    memcpy(upstream->cut, upstream_message(upstream), upstream->cut_size);
    upstream_close_socket(upstream);
    return upstream_begin(upstream, true);
}

/* Reads one datagram per call, so that a flood on this socket cannot starve the others. */
static enum dns_upstream_state upstream_read_udp(struct dns_upstream *upstream)
{
    uint8_t *message = upstream_message(upstream);
    const ssize_t rc = recv(upstream->source.fd, message, DNS_MESSAGE_BYTES_MAX, 0);

    if (rc < 0) {
        return upstream_state_after_error();
    }
    const enum match match = upstream_match(upstream, message, (size_t)rc);

    if (match != MATCH_RESPONSE) { /* A datagram that does not match may be forged: keep waiting. */
        return match == MATCH_NOT ? DNS_UPSTREAM_WAITING : DNS_UPSTREAM_FAILED;
    }
    upstream->received = (size_t)rc;
    if (upstream->kind == DNS_UPSTREAM_LOOKUP && (message[2] & DNS_FLAG_TC >> 8) != 0) {
        return upstream_retry_over_tcp(upstream);
    }
    return DNS_UPSTREAM_RESPONDED;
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
        const ssize_t rc = recv(upstream->source.fd, to, DNS_FRAME_BYTES + size - at, 0);

        if (rc <= 0) {
            return rc == 0 ? DNS_UPSTREAM_FAILED : upstream_state_after_error();
        }
        upstream->frame_bytes += (size_t)rc;
    }
    if (size < DNS_HEADER_BYTES ||
        upstream_match(upstream, upstream->body, size) != MATCH_RESPONSE) {
        return DNS_UPSTREAM_FAILED;
    }
    memcpy(upstream_message(upstream), upstream->body, size);
    upstream->received = size;
    return DNS_UPSTREAM_RESPONDED;
}

/* Records the new state. If the retry over TCP failed, falls back to the truncated UDP response. */
static enum dns_upstream_state upstream_set_state(struct dns_upstream *upstream,
                                                  enum dns_upstream_state state)
{
    if (state == DNS_UPSTREAM_FAILED && upstream->cut != NULL) {
        upstream->received = upstream->cut_size;
        memcpy(upstream_message(upstream), upstream->cut, upstream->received);
        state = DNS_UPSTREAM_RESPONDED;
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
        state = upstream_write(upstream, EPOLL_CTL_MOD);
    } else if (upstream->tcp) {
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
