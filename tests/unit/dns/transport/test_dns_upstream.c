/* Tests the exchange of one query with one recursor. Messages must pass unchanged, without retries
 * or caching. The tests cover datagram sizes, error codes, truncation, broken TCP connections,
 * timeouts, and running out of descriptors. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <sys/resource.h>
#include <time.h>

#include "tests/unit/support/dns_recursors.h"
#include "tests/unit/support/unit.h"

static const struct slice a_record = {A_RECORD, sizeof(A_RECORD) - 1};

static void query_and_respond(const char *question, const char *expected)
{
    const int fd = send_query(question, 0);

    upstream_response(0, 0, 1, a_record);
    expect(fd, expected);
}

/* Sets the recursor timeout for subsequent queries. */
static void set_timeout(uint32_t timeout_ms)
{
    struct dns_config config = fixture.config;

    config.recursor_timeout_ms = timeout_ms;
    assert_int_equal(dns_server_reload(server, &config), 0);
}

static int upstream_accept(size_t index)
{
    wait_readable(listeners[index]);
    const int fd = accept(listeners[index], NULL, NULL);

    assert_true(fd >= 0);
    return fd;
}

static void upstream_receive_tcp(int fd, struct upstream_query *query)
{
    uint8_t head[DNS_FRAME_BYTES];

    assert_int_equal(recv(fd, head, sizeof(head), MSG_WAITALL), sizeof(head));
    query->size = (size_t)((head[0] << 8) | head[1]);
    assert_true(query->size <= sizeof(query->bytes));
    assert_int_equal(recv(fd, query->bytes, query->size, MSG_WAITALL), query->size);
}

static void upstream_respond_tcp(int fd, unsigned flags, unsigned answer_count, struct slice answer)
{
    static uint8_t out[DNS_FRAME_BYTES + MESSAGE_BYTES];
    struct upstream_query query;

    upstream_receive_tcp(fd, &query);
    const size_t size =
        upstream_compose(&query, flags, answer_count, answer, out + DNS_FRAME_BYTES);

    out[0] = (uint8_t)(size >> 8);
    out[1] = (uint8_t)size;
    assert_int_equal(send(fd, out, DNS_FRAME_BYTES + size, 0), DNS_FRAME_BYTES + size);
}

static int query_tcp(const char *question)
{
    uint8_t framed[DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(question, 0, framed + 2, sizeof(framed) - 2);
    const int fd = client_open(SOCK_STREAM);

    framed[0] = 0;
    framed[1] = (uint8_t)size;
    assert_int_equal(send(fd, framed, size + 2, 0), size + 2);
    return fd;
}

static void expect_tcp(int fd, const char *expected)
{
    struct buffer text = {0};
    uint8_t head[DNS_FRAME_BYTES];

    wait_readable(fd);
    assert_int_equal(recv(fd, head, sizeof(head), MSG_WAITALL), sizeof(head));
    const size_t size = (size_t)((head[0] << 8) | head[1]);

    assert_int_equal(recv(fd, message, size, MSG_WAITALL), size);
    dns_fixture_print(message, size, &text);
    assert_string_equal(text.data, expected);
    buffer_deinit(&text);
    (void)close(fd);
}

static void datagrams_of_any_size_are_passed_on_whole(void **state)
{
    static const size_t sizes[] = {513, 1232, 4095, 4096, 4097, 4098, 16384, 60000};
    static char tail[MESSAGE_BYTES];
    static uint8_t sent[MESSAGE_BYTES];

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        struct upstream_query query;
        const int fd = send_query(WWW, 65535);

        upstream_receive(0, &query);
        /* Fill the answer section with arbitrary bytes. */
        for (size_t at = 0; at < sizeof(tail); at++) {
            tail[at] = (char)(at * 7 + i);
        }
        const size_t size =
            upstream_compose(&query, 0, 1, slice_from(tail, sizes[i] - query.size), sent);

        upstream_send(recursors[0], &query, sent, size);
        wait_readable(fd);
        assert_int_equal(recv(fd, message, sizeof(message), 0), sizes[i]);
        assert_memory_equal(message + 2, sent + 2, size - 2);
        (void)close(fd);
    }
}

/* A large UDP query must be forwarded over UDP, even if it has more than 512 bytes. */
static void queries_of_any_size_stay_on_their_transport(void **state)
{
    uint8_t forwarded[DNS_UDP_QUERY_BYTES_MAX] = {0};
    static uint8_t got[MESSAGE_BYTES];

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const size_t start = dns_fixture_query(WWW, 1232, forwarded, sizeof(forwarded));

    for (size_t size = 500; size <= sizeof(forwarded); size += 899) {
        const size_t padding = size - start;
        const int fd = client_open(SOCK_DGRAM);

        forwarded[start - 2] = (uint8_t)(padding >> 8); /* length of the OPT record's data */
        forwarded[start - 1] = (uint8_t)padding;
        forwarded[start + 1] = 12; /* option code 12, padding */
        forwarded[start + 2] = (uint8_t)((padding - 4) >> 8);
        forwarded[start + 3] = (uint8_t)(padding - 4);
        assert_int_equal(send(fd, forwarded, size, 0), size);
        wait_readable(recursors[0]);
        assert_int_equal(recv(recursors[0], got, sizeof(got), 0), size);
        assert_memory_equal(got + 2, forwarded + 2, size - 2);
        (void)close(fd);
    }
}

/* An old recursor without EDNS support responds with FORMERR. The server must send the same query
 * to the next recursor instead of retrying without EDNS. */
static void formerr_leads_to_the_next_recursor_with_the_same_query(void **state)
{
    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    for (unsigned edns = 0; edns < 2; edns++) {
        struct upstream_query first, second;
        uint8_t out[DNS_UDP_BYTES_DEFAULT];
        const int fd = send_query(WWW, edns == 0 ? 0 : 1232);

        upstream_receive(0, &first);
        size_t size = upstream_compose(&first, DNS_FORMERR, 0, SLICE_EMPTY, out);

        if (edns == 1) {
            size -= 11; /* Remove the OPT record. */
            out[11] = 0;
        }
        upstream_send(recursors[0], &first, out, size);
        upstream_receive(1, &second);
        assert_int_equal(second.size, first.size);
        assert_memory_equal(second.bytes + 2, first.bytes + 2, first.size - 2);
        assert_true(is_silent(recursors[0]));
        (void)close(fd);
    }
}

static void an_error_without_a_question_section_leads_to_the_next_recursor(void **state)
{
    uint8_t out[DNS_UDP_BYTES_DEFAULT];
    struct upstream_query query;

    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    (void)upstream_compose(&query, DNS_SERVFAIL, 0, SLICE_EMPTY, out);
    out[5] = 0; /* Set the question count to 0. */
    upstream_send(recursors[0], &query, out, DNS_HEADER_BYTES);
    upstream_response(1, 0, 1, a_record);
    expect(fd, WWW_RESPONSE);
}

/* A client's query ends after the name, so its type and class both count as zero. The server
 * forwards it, and must accept a response from the recursor whose type and class are zero. */
static void a_response_to_a_truncated_question_is_accepted(void **state)
{
    uint8_t out[DNS_UDP_BYTES_DEFAULT];
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const size_t size = dns_fixture_query(WWW, 0, out, sizeof(out)) - 4;
    const int fd = client_open(SOCK_DGRAM);

    assert_int_equal(send(fd, out, size, 0), size);
    upstream_receive(0, &query);
    assert_int_equal(query.size, size);
    const size_t response_size = upstream_compose(&query, 0, 0, slice_from("\0\0\0\0", 4), out);

    upstream_send(recursors[0], &query, out, response_size);
    wait_readable(fd);
    assert_int_equal(recv(fd, message, sizeof(message), 0), response_size);
    (void)close(fd);
}

static void truncated_responses_are_passed_to_the_client(void **state)
{
    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_response(0, DNS_FLAG_TC, 1, a_record);
    expect(fd, "NOERROR tc rd ra|an www.example.org 300 A 192.0.2.10");
    assert_true(is_silent(listeners[0]));
}

#define ALIAS "an ext.node.consul 0 CNAME alias.example.org"

static void truncated_host_name_lookups_are_retried_over_tcp(void **state)
{
    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query("ext.node.consul A", 0);

    upstream_response(0, DNS_FLAG_TC, 0, SLICE_EMPTY);
    const int upstream = upstream_accept(0);

    upstream_respond_tcp(upstream, 0, 1, a_record);
    expect(fd, "NOERROR aa rd ra|an alias.example.org 300 A 192.0.2.10|" ALIAS);
    (void)close(upstream);
}

/* The server looks up a node's external host name, and the recursor's UDP response is truncated. If
 * the retry over TCP is refused, is closed or times out, the server must use the records from the
 * truncated response. */
static void a_truncated_host_name_lookup_is_used_if_tcp_fails(void **state)
{
    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned i = 0; i < 3; i++) {
        if (i == 1) {
            assert_int_equal(listen(listeners[0], 4), 0);
        } else if (i == 2) {
            set_timeout(TIMEOUT_MIDDLE_MS);
        }
        const int fd = send_query("ext.node.consul A", 0);

        upstream_response(0, DNS_FLAG_TC, 1, a_record);
        const int upstream = i == 0 ? -1 : upstream_accept(0);

        if (i == 1) {
            (void)close(upstream);
        }
        expect(fd, "NOERROR aa rd ra|an alias.example.org 300 A 192.0.2.10|" ALIAS);
        if (i == 2) {
            (void)close(upstream);
        }
    }
}

static void a_broken_tcp_connection_leads_to_the_next_recursor(void **state)
{
    (void)state;
    assert_int_equal(listen(listeners[1], 4), 0);
    start_with(2, TIMEOUT_LONG_MS);
    for (unsigned i = 0; i < 5; i++) {
        struct upstream_query query;

        /* In round 0, the first recursor was not listening and refused the connection. From now on
         * it listens. */
        if (i == 1) {
            assert_int_equal(listen(listeners[0], 4), 0);
        } else if (i == 4) {
            set_timeout(TIMEOUT_MIDDLE_MS);
        }
        const int fd = query_tcp(WWW);
        const int first = i == 0 ? -1 : upstream_accept(0);

        switch (i) {
        case 1: /* The recursor closes the connection without reading the query. */
            (void)close(first);
            break;
        case 2: /* The recursor closes the connection in the middle of a response. */
            upstream_receive_tcp(first, &query);
            assert_int_equal(send(first, "\0\x40xx", 4, 0), 4);
            (void)close(first);
            break;
        case 3: /* The recursor responds with an error code. */
            upstream_respond_tcp(first, DNS_REFUSED, 0, SLICE_EMPTY);
            break;
        default: /* The recursor never responds. */
            break;
        }
        const int second = upstream_accept(1);

        upstream_respond_tcp(second, 0, 1, a_record);
        expect_tcp(fd, WWW_RESPONSE);
        (void)close(second);
        if (i >= 3) {
            (void)close(first);
        }
    }
}

static uint32_t random_state = 1;

static uint32_t random_below(uint32_t limit)
{
    random_state = random_state * 1664525u + 1013904223u;
    return (random_state >> 8) % limit;
}

/* Corrupts a few random bytes, mostly in the second half of the message. Returns a new, random size
 * for it. */
static size_t upstream_spoil(uint8_t *bytes, size_t size, size_t space)
{
    const uint32_t changes = random_below(6);
    const size_t grown = size + random_below(3) * random_below(40);

    for (uint32_t i = 0; i < changes; i++) {
        const size_t from = random_below(4) == 0 ? 2 : size / 2;

        bytes[from + random_below((uint32_t)(size - from))] = (uint8_t)random_below(256);
    }
    if (random_below(4) == 0) {
        return size - random_below((uint32_t)size);
    }
    return grown < space ? grown : space;
}

static void clients_get_a_response_whatever_recursors_send_over_udp(void **state)
{
    enum { ITERATIONS = 1500, GUESSES = 4 };
    static const struct slice chain = {"\xc0\x0c\0\5\0\1\0\0\0\x3c\0\6\3www\xc0\x12" A_RECORD, 34};

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned iteration = 0; iteration < ITERATIONS; iteration++) {
        const int fd = send_query(iteration % 2 == 0 ? "ext.service.consul A" : WWW,
                                  iteration % 3 == 0 ? 1232 : 0);
        struct upstream_query query;
        uint8_t out[DNS_UDP_BYTES_DEFAULT];

        upstream_receive(0, &query);
        for (unsigned i = 0; i < GUESSES; i++) {
            memset(out, 0, sizeof(out));
            const size_t size = upstream_compose(&query, 0, 2, chain, out);

            out[2] = (uint8_t)(out[2] & ~(DNS_FLAG_TC >> 8));
            upstream_send(recursors[0], &query, out, upstream_spoil(out, size, sizeof(out)));
        }
        upstream_send(recursors[0], &query, out, upstream_compose(&query, 0, 2, chain, out));
        wait_readable(fd);
        assert_true(recv(fd, message, sizeof(message), 0) >= DNS_HEADER_BYTES);
        (void)close(fd);
    }
}

static void clients_get_a_response_whatever_recursors_send_over_tcp(void **state)
{
    enum { ITERATIONS = 300 };

    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned iteration = 0; iteration < ITERATIONS; iteration++) {
        const int fd = query_tcp(WWW);
        const int upstream = upstream_accept(0);
        struct upstream_query query;
        uint8_t out[DNS_FRAME_BYTES + DNS_UDP_BYTES_DEFAULT] = {0};
        uint8_t head[DNS_FRAME_BYTES];

        upstream_receive_tcp(upstream, &query);
        const size_t size = upstream_compose(&query, 0, 1, a_record, out + DNS_FRAME_BYTES);

        out[0] = (uint8_t)(random_below(8) == 0 ? random_below(256) : 0);
        out[1] = (uint8_t)(random_below(4) == 0 ? random_below(256) : size);
        const size_t spoilt =
            upstream_spoil(out + DNS_FRAME_BYTES, size, DNS_UDP_BYTES_DEFAULT) + DNS_FRAME_BYTES;

        assert_int_equal(send(upstream, out, spoilt, MSG_NOSIGNAL), spoilt);
        (void)shutdown(upstream, SHUT_WR); /* The server may have closed it already. */
        wait_readable(fd);
        assert_int_equal(recv(fd, head, sizeof(head), MSG_WAITALL), sizeof(head));
        (void)close(fd);
        (void)close(upstream);
    }
}

static void each_query_has_a_new_port_and_id(void **state)
{
    enum { QUESTIONS = 12 };
    struct upstream_query queries[QUESTIONS];
    uint8_t out[DNS_UDP_BYTES_DEFAULT];
    size_t equal = 0;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < QUESTIONS; i++) {
        const int fd = send_query(WWW, 0);

        upstream_receive(0, &queries[i]);
        upstream_send(recursors[0], &queries[i], out,
                      upstream_compose(&queries[i], 0, 1, a_record, out));
        expect(fd, WWW_RESPONSE);
        equal += i > 0 && (queries[i].from.sin_port == queries[i - 1].from.sin_port ||
                           memcmp(queries[i].bytes, queries[i - 1].bytes, 2) == 0);
    }
    /* Consecutive queries may get the same random port or ID by chance, so allow three repeats.
     * Four repeats have a probability of only about 28000^-4. */
    assert_in_range(equal, 0, 3);
}

/* Mixes UDP queries, TCP queries and host name lookups. */
static void many_mixed_queries_all_get_responses(void **state)
{
    enum { MANY = 100 };
    int fds[MANY];

    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned iteration = 0; iteration < 3; iteration++) {
        for (unsigned i = 0; i < MANY; i++) {
            char question[32];

            (void)snprintf(question, sizeof(question), "n%u.example.org A", i);
            fds[i] = send_query(question, 0);
        }
        const int fd = query_tcp(WWW);
        const int upstream = upstream_accept(0);

        upstream_respond_tcp(upstream, 0, 1, a_record);
        expect_tcp(fd, WWW_RESPONSE);
        (void)close(upstream);
        for (unsigned i = 0; i < MANY; i++) {
            upstream_response(0, 0, 1, a_record);
        }
        query_and_respond("ext.node.consul A",
                          "NOERROR aa rd ra|an alias.example.org 300 A 192.0.2.10|" ALIAS);
        for (unsigned i = 0; i < MANY; i++) {
            char expected[64];

            (void)snprintf(expected, sizeof(expected),
                           "NOERROR rd ra|an n%u.example.org 300 A 192.0.2.10", i);
            expect(fds[i], expected);
        }
    }
}

static int free_descriptor(void)
{
    const int fd = dup(recursors[0]);

    assert_true(fd >= 0);
    (void)close(fd);
    return fd;
}

/* A forwarded TCP query must not be mistaken for a UDP query that had the same descriptor number.
 * The test first sends many UDP queries. It then
 * sends a TCP query, which reuses the server's slot for the last UDP query, and arranges for its
 * socket to get the descriptor number that the UDP socket had. */
static void streams_are_no_datagrams_with_the_descriptor_of_one(void **state)
{
    enum { QUESTIONS = 65, FILLERS_MAX = 4 * QUESTIONS };
    static struct upstream_query queries[QUESTIONS];
    int fds[QUESTIONS], fillers[FILLERS_MAX];
    size_t filler_count = 0;
    int descriptor = -1;
    uint8_t out[DNS_UDP_BYTES_DEFAULT];

    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned i = 0; i < QUESTIONS; i++) {
        char question[32];

        (void)snprintf(question, sizeof(question), "n%u.example.org A", i);
        fds[i] = client_open(SOCK_DGRAM);
        const size_t size = dns_fixture_query(question, 0, message, sizeof(message));

        descriptor = free_descriptor();
        assert_int_equal(send(fds[i], message, size, 0), size);
        upstream_receive(0, &queries[i]);
    }
    for (unsigned i = 0; i < QUESTIONS; i++) {
        upstream_send(recursors[0], &queries[i], out,
                      upstream_compose(&queries[i], 0, 1, a_record, out));
        wait_readable(fds[i]);
    }
    const int client = query_tcp("n1.node.consul A");

    wait_readable(client); /* The server has now accepted the connection. */
    assert_true(recv(client, message, sizeof(message), 0) > 0);
    while (free_descriptor() < descriptor) {
        assert_true(filler_count < FILLERS_MAX);
        fillers[filler_count++] = dup(recursors[0]);
    }
    const size_t size = dns_fixture_query(WWW, 0, out + DNS_FRAME_BYTES, sizeof(out) - 2);

    out[0] = 0;
    out[1] = (uint8_t)size;
    assert_int_equal(send(client, out, DNS_FRAME_BYTES + size, 0), DNS_FRAME_BYTES + size);
    wait_readable(listeners[0]);
    assert_int_not_equal(free_descriptor(), descriptor);
    const int upstream = upstream_accept(0);

    upstream_respond_tcp(upstream, 0, 1, a_record);
    expect_tcp(client, WWW_RESPONSE);
    (void)close(upstream);
    while (filler_count > 0) {
        (void)close(fillers[--filler_count]);
    }
    for (unsigned i = 0; i < QUESTIONS; i++) {
        (void)close(fds[i]);
    }
}

static void a_reloaded_timeout_applies_to_the_next_query(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    query_and_respond(WWW, WWW_RESPONSE);
    set_timeout(TIMEOUT_SHORT_MS);
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    expect(fd, SERVFAIL_RESPONSE);
}

static uint64_t monotonic_ms(void)
{
    struct timespec now;

    assert_int_equal(clock_gettime(CLOCK_MONOTONIC, &now), 0);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

/* The server must wait for a recursor for the whole configured timeout, even if that is
 * long and earlier responses were fast. */
static void the_timeout_is_neither_capped_nor_adapted(void **state)
{
    enum { TIMEOUT_MS = 5500 };
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_MS);
    for (unsigned i = 0; i < 4; i++) {
        query_and_respond(WWW, WWW_RESPONSE);
    }
    const uint64_t begin_ms = monotonic_ms();
    const int fd = send_query(WWW, 0);
    struct pollfd client = {.fd = fd, .events = POLLIN};

    upstream_receive(0, &query);
    while (poll(&client, 1, 100) == 0) { /* Stray datagrams must not end the wait either. */
        upstream_send(recursors[0], &query, query.bytes, query.size);
        assert_true(monotonic_ms() - begin_ms < WAIT_MS);
    }
    expect(fd, SERVFAIL_RESPONSE);
    assert_true(monotonic_ms() - begin_ms >= TIMEOUT_MS);
    assert_true(is_silent(recursors[0]));
}

/* Every query must reach the recursor, whatever the TTL of an earlier response. */
static void responses_are_not_cached(void **state)
{
    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    for (unsigned i = 0; i < 4; i++) {
        const unsigned count = i % 2;
        const struct slice records = count == 0 ? SLICE_EMPTY : a_record;
        const char *expected = count == 0 ? "NOERROR rd ra" : WWW_RESPONSE;
        const int udp = send_query(WWW, 0);

        upstream_response(0, 0, count, records);
        expect(udp, expected);
        const int tcp = query_tcp(WWW);
        const int upstream = upstream_accept(0);

        upstream_respond_tcp(upstream, 0, count, records);
        expect_tcp(tcp, expected);
        (void)close(upstream);
    }
}

/* A TCP query and its response must pass through unchanged, apart from the ID. The query has a
 * space in its name and an unknown EDNS option, which a stub resolver would reject or drop. */
static void messages_pass_over_tcp_unchanged_even_byte_by_byte(void **state)
{
    static const char framed[] = "\0\x43\0\7\1\0\0\1\0\0\0\0\0\1"
                                 "\12My Printer\4_ipp\4_tcp\5local\0\0\x21\0\1"
                                 "\0\0\x29\4\xd0\0\0\0\0\0\14\xfd\xe9\0\10"
                                 "unknown!";
    const size_t size = sizeof(framed) - 1;
    struct upstream_query query;
    uint8_t out[sizeof(framed)];

    (void)state;
    assert_int_equal(listen(listeners[0], 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = client_open(SOCK_STREAM);

    assert_int_equal(send(fd, framed, size, 0), size);
    const int upstream = upstream_accept(0);

    upstream_receive_tcp(upstream, &query);
    assert_int_equal(query.size, size - DNS_FRAME_BYTES);
    assert_memory_equal(query.bytes + 2, framed + DNS_FRAME_BYTES + 2, query.size - 2);
    memcpy(out, framed, DNS_FRAME_BYTES);
    (void)upstream_compose(&query, 0, 0, SLICE_EMPTY, out + DNS_FRAME_BYTES);
    for (size_t at = 0; at < size; at++) {
        /* is_silent() waits briefly, which makes the first bytes of the response arrive
         * separately. */
        assert_true(at > 3 || is_silent(fd));
        assert_int_equal(send(upstream, out + at, 1, 0), 1);
    }
    memcpy(out, framed, DNS_FRAME_BYTES + 2); /* The client gets its own query ID back. */
    wait_readable(fd);
    assert_int_equal(recv(fd, message, size, MSG_WAITALL), size);
    assert_memory_equal(message, out, size);
    (void)close(upstream);
    (void)close(fd);
}

/* Resolver libraries read the environment variables RES_OPTIONS and LOCALDOMAIN, but these must not
 * affect how the server forwards queries. */
static void the_environment_changes_nothing(void **state)
{
    struct upstream_query query;

    (void)state;
    assert_int_equal(setenv("RES_OPTIONS", "retry:9 retrans:1 rotate ndots:9 use-vc", 1), 0);
    assert_int_equal(setenv("LOCALDOMAIN", "example.net", 1), 0);
    start_with(2, TIMEOUT_SHORT_MS);
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    upstream_receive(1, &query);
    expect(fd, SERVFAIL_RESPONSE);
    assert_true(is_silent(recursors[0]));
    assert_true(is_silent(recursors[1]));
    assert_int_equal(unsetenv("RES_OPTIONS"), 0);
    assert_int_equal(unsetenv("LOCALDOMAIN"), 0);
}

static void running_out_of_descriptors_fails_queries_temporarily(void **state)
{
    struct rlimit before;

    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_response(0, 0, 1, a_record);
    expect(fd, WWW_RESPONSE);
    const int waiting = client_open(SOCK_DGRAM);
    const size_t size = dns_fixture_query(WWW, 0, message, sizeof(message));

    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);
    const struct rlimit none = {.rlim_cur = 3, .rlim_max = before.rlim_max};

    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    assert_int_equal(send(waiting, message, size, 0), size);
    wait_readable(waiting);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    expect(waiting, SERVFAIL_RESPONSE);
    query_and_respond(WWW, WWW_RESPONSE);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(datagrams_of_any_size_are_passed_on_whole),
        TEST(queries_of_any_size_stay_on_their_transport),
        TEST(formerr_leads_to_the_next_recursor_with_the_same_query),
        TEST(an_error_without_a_question_section_leads_to_the_next_recursor),
        TEST(a_response_to_a_truncated_question_is_accepted),
        TEST(truncated_responses_are_passed_to_the_client),
        TEST(truncated_host_name_lookups_are_retried_over_tcp),
        TEST(a_truncated_host_name_lookup_is_used_if_tcp_fails),
        TEST(a_broken_tcp_connection_leads_to_the_next_recursor),
        TEST(clients_get_a_response_whatever_recursors_send_over_udp),
        TEST(clients_get_a_response_whatever_recursors_send_over_tcp),
        TEST(each_query_has_a_new_port_and_id),
        TEST(many_mixed_queries_all_get_responses),
        TEST(streams_are_no_datagrams_with_the_descriptor_of_one),
        TEST(a_reloaded_timeout_applies_to_the_next_query),
        TEST(the_timeout_is_neither_capped_nor_adapted),
        TEST(responses_are_not_cached),
        TEST(messages_pass_over_tcp_unchanged_even_byte_by_byte),
        TEST(the_environment_changes_nothing),
        TEST(running_out_of_descriptors_fails_queries_temporarily),
    };

    return RUN_TESTS(argc, argv, tests, setup, teardown);
}
