#ifndef TESTS_UNIT_SUPPORT_DNS_RECURSORS_H
#define TESTS_UNIT_SUPPORT_DNS_RECURSORS_H

/* Fixture that runs a DNS server while the test acts as its clients and its recursors, on real
 * sockets and from a single thread. Include this file after cmocka.h. */

#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>

#include "dns/transport/dns_server_internal.h"
#include "tests/unit/support/dns_fixture.h"

enum {
    WAIT_MS = 60000,          /* how long to wait for an expected message */
    SILENCE_MS = 60,          /* how long to wait to confirm that no message arrives */
    TIMEOUT_LONG_MS = 120000, /* recursor timeout for tests that must never reach it */
    /* recursor timeout for tests in which one recursor is silent and another must respond */
    TIMEOUT_MIDDLE_MS = 5000,
    TIMEOUT_SHORT_MS = 400, /* recursor timeout when all recursors are silent */
    RECURSORS = 2,
    MESSAGE_BYTES = 65535,
};

static struct dns_fixture fixture;
static struct dns_server *server;
static int recursors[RECURSORS]; /* the UDP sockets of the fake recursors */
/* The fake recursors' TCP sockets, on the same ports. They are bound, but a test must call listen()
 * on them. */
static int listeners[RECURSORS];
static char recursor_texts[RECURSORS][32];
static uint8_t message[MESSAGE_BYTES];

static inline void wait_readable(int fd)
{
    struct pollfd wait = {.fd = fd, .events = POLLIN};

    assert_int_equal(poll(&wait, 1, WAIT_MS), 1);
}

static inline bool is_silent(int fd)
{
    struct pollfd wait = {.fd = fd, .events = POLLIN};

    return poll(&wait, 1, SILENCE_MS) == 0;
}

/* Returns a socket bound to a loopback port, or -1 if the port is in use. Port 0 selects a free
 * port. Writes the address to `text`. SO_REUSEADDR is not set, because the kernel would then
 * occasionally give the same port to a test that runs in parallel. */
static inline int bound_open(int type, uint16_t port, char text[32])
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof(address);
    const int fd = socket(AF_INET, type | SOCK_CLOEXEC, 0);

    assert_true(fd >= 0);
    if (bind(fd, (const struct sockaddr *)&address, size) != 0) {
        assert_int_equal(errno, EADDRINUSE);
        (void)close(fd);
        return -1;
    }
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &size), 0);
    (void)snprintf(text, 32, "127.0.0.1:%u", ntohs(address.sin_port));
    return fd;
}

static inline int client_open(int type)
{
    const struct sockaddr_in address = {.sin_family = AF_INET,
                                        .sin_port = htons(dns_server_port(server)),
                                        .sin_addr = {htonl(INADDR_LOOPBACK)}};
    const int fd = socket(AF_INET, type | SOCK_CLOEXEC, 0);

    assert_true(fd >= 0);
    assert_int_equal(connect(fd, (const struct sockaddr *)&address, sizeof(address)), 0);
    return fd;
}

/* Sends a query over UDP, and returns the client socket to pass to expect(). */
static inline int send_query(const char *question, uint16_t edns_size)
{
    const int fd = client_open(SOCK_DGRAM);
    const size_t size = dns_fixture_query(question, edns_size, message, sizeof(message));

    assert_int_equal(send(fd, message, size, 0), size);
    return fd;
}

/* Checks that the response on `fd`, formatted as text, equals `expected`. Then closes the
 * socket. */
static inline void expect(int fd, const char *expected)
{
    struct buffer text = {0};

    wait_readable(fd);
    const ssize_t size = recv(fd, message, sizeof(message), 0);

    assert_true(size > 0);
    dns_fixture_print(message, (size_t)size, &text);
    assert_string_equal(text.data, expected);
    buffer_deinit(&text);
    (void)close(fd);
}

/* A query as a recursor receives it. */
struct upstream_query {
    uint8_t bytes[DNS_UDP_BYTES_DEFAULT];
    size_t size;
    struct sockaddr_in from;
};

static inline void upstream_receive(size_t index, struct upstream_query *query)
{
    socklen_t size = sizeof(query->from);

    wait_readable(recursors[index]);
    const ssize_t rc = recvfrom(recursors[index], query->bytes, sizeof(query->bytes), 0,
                                (struct sockaddr *)&query->from, &size);

    assert_true(rc >= DNS_HEADER_BYTES);
    query->size = (size_t)rc;
}

/* Builds a response to `query` in `out`, and returns its size. The response is a copy of the query
 * with QR, RA and `flags` set, followed by `answer` as the answer section. */
static inline size_t upstream_compose(const struct upstream_query *query, unsigned flags,
                                      unsigned answer_count, struct slice answer, uint8_t *out)
{
    memcpy(out, query->bytes, query->size);
    out[2] = (uint8_t)(out[2] | 0x80 | (flags >> 8));
    out[3] = (uint8_t)(0x80 | flags);
    out[7] = (uint8_t)answer_count;
    if (answer.size > 0) {
        memcpy(out + query->size, answer.data, answer.size);
    }
    return query->size + answer.size;
}

static inline void upstream_send(int fd, const struct upstream_query *query, const uint8_t *bytes,
                                 size_t size)
{
    assert_int_equal(
        sendto(fd, bytes, size, 0, (const struct sockaddr *)&query->from, sizeof(query->from)),
        size);
}

static inline void upstream_response(size_t index, unsigned flags, unsigned answer_count,
                                     struct slice answer)
{
    static uint8_t out[MESSAGE_BYTES];
    struct upstream_query query;

    upstream_receive(index, &query);
    upstream_send(recursors[index], &query, out,
                  upstream_compose(&query, flags, answer_count, answer, out));
}

/* The record "A 192.0.2.10". Its owner name is a compression pointer to the name in the
 * question. */
#define A_RECORD "\xc0\x0c\0\1\0\1\0\0\1\x2c\0\4\xc0\0\2\x0a"
#define WWW "www.example.org A"
#define WWW_RESPONSE "NOERROR rd ra|an www.example.org 300 A 192.0.2.10"
#define SERVFAIL_RESPONSE "SERVFAIL rd ra"

/* Starts the DNS server. Returns false if it cannot start, for example if `address` is
 * unavailable. */
static inline bool start_on(const char *address, size_t recursor_count, uint32_t timeout_ms)
{
    struct errmsg err = {""};
    struct dns_options options = {.store = fixture.store,
                                  .config = &fixture.config,
                                  .addresses = {address},
                                  .address_count = 1,
                                  .seed = 1};

    fixture.config.recursor_count = recursor_count;
    fixture.config.recursor_timeout_ms = timeout_ms;
    for (size_t i = 0; i < recursor_count; i++) {
        fixture.config.recursors[i] = recursor_texts[i];
    }
    return dns_server_start(&options, &server, &err) == 0;
}

static inline void start_with(size_t recursor_count, uint32_t timeout_ms)
{
    assert_true(start_on("127.0.0.1", recursor_count, timeout_ms));
}

static inline int open_recursors(void **state)
{
    (void)state;
    for (size_t i = 0; i < RECURSORS; i++) {
        listeners[i] = -1;
        while (listeners[i] < 0) { /* Retry until a port is free for both UDP and TCP. */
            uint16_t port;

            recursors[i] = bound_open(SOCK_DGRAM, 0, recursor_texts[i]);
            assert_int_equal(sscanf(recursor_texts[i], "127.0.0.1:%hu", &port), 1);
            listeners[i] = bound_open(SOCK_STREAM, port, recursor_texts[i]);
            if (listeners[i] < 0) {
                (void)close(recursors[i]);
            }
        }
    }
    return 0;
}

static inline int close_recursors(void **state)
{
    (void)state;
    dns_server_stop(server);
    server = NULL;
    for (size_t i = 0; i < RECURSORS; i++) {
        (void)close(listeners[i]);
        if (recursors[i] >= 0) {
            (void)close(recursors[i]);
        }
    }
    return 0;
}

static inline int setup(void **state)
{
    (void)state;
    dns_fixture_open(&fixture);
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "n1", .address = "10.0.0.1"});
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){.node = "ext",
                                                               .address = "alias.example.org",
                                                               .service = "ext",
                                                               .port = 443});
    return 0;
}

static inline int teardown(void **state)
{
    (void)state;
    dns_fixture_close(&fixture);
    return 0;
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_recursors, close_recursors)

#endif
