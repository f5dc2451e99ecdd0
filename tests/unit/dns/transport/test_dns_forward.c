/* Tests how the DNS server forwards queries to recursors. The test acts as both the recursors and
 * the clients, on real sockets and from a single thread. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/dns_recursors.h"
#include "tests/unit/support/unit.h"

static void a_response_is_passed_on_whole(void **state)
{
    /* The recursor's answer, which the server must pass on unchanged. It is a record of an unknown
     * type that contains a compressed name, followed by extra bytes. */
    static const char odd[] = "\xc0\x0c\xff\x01\0\1\0\0\0\5\0\3\xc0\x0c\xee"
                              "what is this";
    static uint8_t sent[MESSAGE_BYTES];
    struct upstream_query query;
    uint8_t forwarded[DNS_UDP_BYTES_DEFAULT];

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const size_t forwarded_size =
        dns_fixture_query("WwW.example.org MX", 1232, forwarded, sizeof(forwarded));
    const int fd = send_query("WwW.example.org MX", 1232);

    upstream_receive(0, &query);
    assert_int_equal(query.size, forwarded_size);
    /* The forwarded query may differ from the client's only in its ID. */
    assert_memory_equal(query.bytes + 2, forwarded + 2, forwarded_size - 2);
    const size_t size = upstream_compose(&query, 0x0470, 1, slice_from(odd, sizeof(odd) - 1), sent);

    upstream_send(recursors[0], &query, sent, size);
    wait_readable(fd);
    assert_int_equal(recv(fd, message, sizeof(message), 0), size);
    assert_memory_equal(message, forwarded, 2);
    assert_memory_equal(message + 2, sent + 2, size - 2);
    (void)close(fd);
}

static void ids_and_source_ports_are_random_for_each_query(void **state)
{
    enum { QUESTIONS = 12 };
    struct upstream_query queries[QUESTIONS];
    size_t equal_ids = 0;
    size_t equal_ports = 0;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < QUESTIONS; i++) {
        char question[32];

        (void)snprintf(question, sizeof(question), "n%zu.example.org A", i);
        (void)close(send_query(question, 0));
        upstream_receive(0, &queries[i]);
        equal_ids += i > 0 && memcmp(queries[i].bytes, queries[i - 1].bytes, 2) == 0;
        equal_ports += i > 0 && queries[i].from.sin_port == queries[i - 1].from.sin_port;
    }
    /* Consecutive queries may get the same random ID or port by chance, so allow three repeats.
     * Four repeats have a probability of only about 65536^-4. */
    assert_in_range(equal_ids, 0, 3);
    assert_in_range(equal_ports, 0, 3);
}

/* Sends a query while the first recursor's port is closed, and waits until the query reaches the
 * second recursor. The DNS server learns of the closed port from an ICMP error. The kernel
 * rate-limits these errors across all processes, so this function repeats the query if
 * necessary. */
static int query_past_a_closed_port(void)
{
    struct pollfd next = {.fd = recursors[1], .events = POLLIN};

    for (int round = 0;; round++) {
        const int fd = send_query(WWW, 0);

        if (poll(&next, 1, WAIT_MS / 20) == 1) {
            return fd;
        }
        assert_true(round < 20);
        (void)close(fd);
    }
}

static void errors_and_refused_ports_lead_to_the_next_recursor(void **state)
{
    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    for (unsigned rcode = 1; rcode < 12; rcode++) {
        if (rcode == DNS_NXDOMAIN) {
            continue;
        }
        const int fd = send_query(WWW, 0);

        upstream_response(0, rcode, 0, SLICE_EMPTY);
        upstream_response(1, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
        expect(fd, WWW_RESPONSE);
    }
    int fd = send_query(WWW, 0);

    upstream_response(0, DNS_NXDOMAIN, 0, SLICE_EMPTY);
    expect(fd, "NXDOMAIN rd ra");
    (void)close(recursors[0]);
    recursors[0] = -1;
    fd = query_past_a_closed_port();
    upstream_response(1, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
    expect(fd, WWW_RESPONSE);
    fd = query_past_a_closed_port();
    upstream_response(1, DNS_REFUSED, 0, SLICE_EMPTY);
    expect(fd, SERVFAIL_RESPONSE);
}

/* recursor_strategy selects whether a query starts with the first recursor or with a random one. In
 * both cases, the server tries the others after a failure. */
static void the_first_recursor_can_be_chosen_at_random(void **state)
{
    enum { QUESTIONS = 64 };
    unsigned counts[RECURSORS] = {0};
    struct pollfd wait[RECURSORS];

    (void)state;
    fixture.config.recursor_random = true;
    start_with(RECURSORS, TIMEOUT_LONG_MS);
    fixture.config.recursor_random = false;
    for (size_t i = 0; i < RECURSORS; i++) {
        wait[i] = (struct pollfd){.fd = recursors[i], .events = POLLIN};
    }
    for (unsigned i = 0; i < QUESTIONS; i++) {
        const int fd = send_query(WWW, 0);

        assert_int_equal(poll(wait, RECURSORS, WAIT_MS), 1);
        const size_t first = wait[0].revents != 0 ? 0 : 1;

        counts[first]++;
        upstream_response(first, DNS_SERVFAIL, 0, SLICE_EMPTY);
        upstream_response(1 - first, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
        expect(fd, WWW_RESPONSE);
    }
    /* Each recursor must have been tried first at least once. This fails by chance with probability
     * 2^-63. */
    assert_in_range(counts[0], 1, QUESTIONS - 1);
    struct dns_stats stats;

    dns_server_stats(server, &stats);
    assert_int_equal(stats.forwarded, 2 * QUESTIONS);
    assert_int_equal(stats.forward_failures, QUESTIONS);
    assert_int_equal(stats.rcodes[DNS_NOERROR], QUESTIONS);
}

static void a_timeout_leads_to_the_next_recursor_and_then_to_failure(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(2, TIMEOUT_MIDDLE_MS);
    int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    upstream_response(1, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
    expect(fd, WWW_RESPONSE);
    struct dns_config config = fixture.config;

    config.recursor_timeout_ms = TIMEOUT_SHORT_MS;
    assert_int_equal(dns_server_reload(server, &config), 0);
    fd = send_query(WWW, 1232);
    upstream_receive(0, &query);
    upstream_receive(1, &query);
    expect(fd, SERVFAIL_RESPONSE "|ar edns 1232");
}

static void a_response_that_does_not_match_the_query_is_ignored(void **state)
{
    static uint8_t out[MESSAGE_BYTES];
    const struct slice answer = slice_from(A_RECORD, sizeof(A_RECORD) - 1);
    struct upstream_query query;
    char text[32];

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    const size_t size = upstream_compose(&query, 0, 1, answer, out);

    out[0] ^= 1; /* wrong ID */
    upstream_send(recursors[0], &query, out, size);
    out[0] ^= 1;
    out[2] = (uint8_t)(out[2] & 0x7f); /* a query instead of a response */
    upstream_send(recursors[0], &query, out, size);
    out[2] |= 0x80;
    out[13] = 'v'; /* wrong name */
    upstream_send(recursors[0], &query, out, size);
    out[13] = 'w';
    out[query.size - 3] = DNS_AAAA; /* wrong type */
    upstream_send(recursors[0], &query, out, size);
    out[query.size - 3] = DNS_A;
    out[5] = 2; /* two questions */
    upstream_send(recursors[0], &query, out, size);
    out[5] = 1;
    upstream_send(recursors[0], &query, out, 11); /* shorter than a header */
    const int untrusted = bound_open(SOCK_DGRAM, 0, text);

    upstream_send(untrusted, &query, out, size); /* wrong source port */
    assert_true(is_silent(fd));
    out[13] = 'W'; /* A name that differs only in case still matches. */
    upstream_send(recursors[0], &query, out, size);
    expect(fd, "NOERROR rd ra|an Www.example.org 300 A 192.0.2.10");
    (void)close(untrusted);
}

static void an_oversized_response_is_truncated_to_the_question(void **state)
{
    static char many[16 * 200];

    (void)state;
    for (size_t i = 0; i < sizeof(many); i += 16) {
        memcpy(many + i, A_RECORD, 16);
    }
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_response(0, 0, 200, slice_from(many, sizeof(many)));
    expect(fd, "NOERROR tc rd ra");
}

static void tcp_queries_are_forwarded_over_tcp(void **state)
{
    static uint8_t framed[MESSAGE_BYTES];
    const size_t size = dns_fixture_query(WWW, 0, framed + 2, sizeof(framed) - 2);
    struct upstream_query query = {.size = size};
    const int listener = listeners[0];

    (void)state;
    assert_int_equal(listen(listener, 4), 0);
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = client_open(SOCK_STREAM);

    framed[0] = 0;
    framed[1] = (uint8_t)size;
    assert_int_equal(send(fd, framed, size + 2, 0), size + 2);
    assert_int_equal(shutdown(fd, SHUT_WR), 0); /* The client stops sending but still reads. */
    wait_readable(listener);
    const int upstream = accept(listener, NULL, NULL);

    assert_true(upstream >= 0);
    uint8_t head[2];

    assert_int_equal(recv(upstream, head, 2, MSG_WAITALL), 2);
    assert_int_equal(head[1], size);
    assert_int_equal(recv(upstream, query.bytes, size, MSG_WAITALL), size);
    const size_t response_size =
        upstream_compose(&query, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1), framed + 2);

    framed[0] = 0;
    framed[1] = (uint8_t)response_size;
    for (size_t i = 0; i < response_size + 2; i++) { /* Send the response one byte at a time. */
        assert_int_equal(send(upstream, framed + i, 1, 0), 1);
    }
    assert_int_equal(recv(fd, head, 2, MSG_WAITALL), 2);
    assert_int_equal(head[1], response_size);
    assert_int_equal(recv(fd, message, response_size, MSG_WAITALL), response_size);
    struct buffer printed = {0};

    dns_fixture_print(message, response_size, &printed);
    assert_string_equal(printed.data, WWW_RESPONSE);
    buffer_deinit(&printed);
    assert_int_equal(recv(fd, message, 1, 0), 0); /* The server then closes the connection. */
    (void)close(fd);
    (void)close(upstream);
}

static void a_client_that_disconnects_leaks_nothing(void **state)
{
    uint8_t framed[DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(WWW, 0, framed + 2, sizeof(framed) - 2);
    const int listener = listeners[0];

    (void)state;
    assert_int_equal(listen(listener, 64), 0);
    start_with(1, TIMEOUT_LONG_MS);
    framed[0] = 0;
    framed[1] = (uint8_t)size;
    for (int i = 0; i < DNS_JOBS_SAME_MAX + 5; i++) { /* more than the limit on identical queries */
        const int fd = client_open(SOCK_STREAM);
        const struct linger reset = {.l_onoff = 1};
        uint8_t head[2];

        assert_int_equal(send(fd, framed, size + 2, 0), size + 2);
        wait_readable(listener);
        const int upstream = accept(listener, NULL, NULL);

        assert_true(upstream >= 0);
        assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)), 0);
        (void)close(fd);
        /* The server must cancel the forwarded query and close its connection to the recursor. */
        ssize_t rc;

        do {
            wait_readable(upstream);
            rc = recv(upstream, head, sizeof(head), 0);
        } while (rc > 0);
        (void)close(upstream);
    }
}

static void identical_queries_in_flight_are_limited(void **state)
{
    int fds[DNS_JOBS_SAME_MAX];
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < DNS_JOBS_SAME_MAX;) {
        uint8_t out[DNS_UDP_BYTES_DEFAULT];

        fds[i] = send_query(WWW, 0);
        upstream_receive(0, &query);
        if (query.bytes[0] != 0x12 || query.bytes[1] != 0x34) {
            i++;
            continue;
        }
        /* The forwarded query happens to have the same ID as the clients' queries. The server would
         * mistake the next client query for a forwarding loop, so respond to the forwarded query
         * and try again. */
        upstream_send(recursors[0], &query, out,
                      upstream_compose(&query, DNS_NXDOMAIN, 0, SLICE_EMPTY, out));
        expect(fds[i], "NXDOMAIN rd ra");
    }
    expect(send_query(WWW, 0), SERVFAIL_RESPONSE);
    const int other = send_query("other.example.org A", 0);

    upstream_receive(0, &query);
    (void)close(other);
    for (size_t i = 0; i < DNS_JOBS_SAME_MAX; i++) {
        (void)close(fds[i]);
    }
}

static void queries_in_flight_are_limited_per_client(void **state)
{
    int fds[DNS_JOBS_PER_CLIENT_MAX];
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < DNS_JOBS_PER_CLIENT_MAX; i++) {
        char question[64];

        (void)snprintf(question, sizeof(question), "n%zu.example.org A", i);
        fds[i] = send_query(question, 0);
        upstream_receive(0, &query);
    }
    expect(send_query(WWW, 0), SERVFAIL_RESPONSE);
    for (size_t i = 0; i < DNS_JOBS_PER_CLIENT_MAX; i++) {
        (void)close(fds[i]);
    }
}

static void a_forwarding_loop_is_detected(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    const int loop = client_open(SOCK_DGRAM); /* The recursor sends the query back to the server. */

    assert_int_equal(send(loop, query.bytes, query.size, 0), query.size);
    wait_readable(loop);
    assert_true(recv(loop, message, sizeof(message), 0) >= DNS_HEADER_BYTES);
    assert_int_equal(message[3] & 0xf, DNS_SERVFAIL);
    assert_true(is_silent(recursors[0]));
    (void)close(loop);
    (void)close(fd);
}

static void the_servers_own_address_is_not_used_as_a_recursor(void **state)
{
    struct dns_config config = fixture.config;
    char own[32];

    (void)state;
    start_with(0, TIMEOUT_LONG_MS);
    config.recursor_timeout_ms = TIMEOUT_LONG_MS;
    (void)snprintf(own, sizeof(own), "127.0.0.1:%u", dns_server_port(server));
    config.recursors[0] = own;
    config.recursor_count = 1;
    assert_int_equal(dns_server_reload(server, &config), 0);
    /* The only recursor is the DNS server itself, so the query must fail immediately. If the server
     * forwarded it and waited, this test would give up long before the recursor timeout. */
    expect(send_query(WWW, 0), SERVFAIL_RESPONSE);
    /* That is no overload, so the client can follow the CNAME itself. */
    expect(send_query("ext.node.consul A", 0),
           "NOERROR aa rd ra|an ext.node.consul 0 CNAME alias.example.org");
    config.recursors[1] = recursor_texts[0];
    config.recursor_count = 2;
    assert_int_equal(dns_server_reload(server, &config), 0);
    const int fd = send_query(WWW, 0);

    upstream_response(0, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
    expect(fd, WWW_RESPONSE);
}

/* A DNS server that listens on "::" also receives IPv4. It must therefore recognize a recursor at
 * 127.0.0.1 on its own port as itself, and must not forward queries there. */
static void an_ipv4_recursor_at_the_servers_ipv6_wildcard_is_not_used(void **state)
{
    struct dns_config config = fixture.config;
    struct dns_stats stats;
    char own[32];

    (void)state;
    if (!start_on("::", 0, TIMEOUT_LONG_MS)) {
        SKIP_BECAUSE("this machine has no IPv6");
    }
    config.recursor_timeout_ms = TIMEOUT_LONG_MS;
    (void)snprintf(own, sizeof(own), "127.0.0.1:%u", dns_server_port(server));
    config.recursors[0] = own;
    config.recursor_count = 1;
    assert_int_equal(dns_server_reload(server, &config), 0);
    expect(send_query(WWW, 0), SERVFAIL_RESPONSE);
    dns_server_stats(server, &stats);
    assert_int_equal(stats.forwarded, 0);
}

static void a_reload_adds_and_removes_recursors(void **state)
{
    (void)state;
    start_with(0, TIMEOUT_LONG_MS);
    struct dns_config config = fixture.config;

    for (int i = 0; i < 3; i++) {
        config.recursor_count = 0;
        assert_int_equal(dns_server_reload(server, &config), 0);
        expect(send_query(WWW, 0), "REFUSED rd");
        expect(send_query("n1.node.consul A", 0), "NOERROR aa rd|an n1.node.consul 0 A 10.0.0.1");
        config.recursors[0] = recursor_texts[0];
        config.recursor_count = 1;
        assert_int_equal(dns_server_reload(server, &config), 0);
        const int fd = send_query(WWW, 0);

        upstream_response(0, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
        expect(fd, WWW_RESPONSE);
        expect(send_query("n1.node.consul A", 0),
               "NOERROR aa rd ra|an n1.node.consul 0 A 10.0.0.1");
    }
}

static void a_query_in_flight_during_a_reload_gets_a_response(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    struct dns_config config = fixture.config;
    const int fd = send_query(WWW, 0);

    upstream_receive(0, &query);
    config.recursor_count = 0;
    assert_int_equal(dns_server_reload(server, &config), 0);
    expect(send_query(WWW, 0), "REFUSED rd");
    uint8_t out[DNS_UDP_BYTES_DEFAULT];

    upstream_send(recursors[0], &query, out,
                  upstream_compose(&query, DNS_SERVFAIL, 0, SLICE_EMPTY, out));
    /* The first recursor has failed, and the reload has removed the second, so the query is
     * refused. */
    expect(fd, "REFUSED rd");
}

/* The server forwards a valid query and then receives a malformed message. It must reject that
 * message with FORMERR, instead of forwarding it because of state left over from the first
 * query. */
static void a_malformed_query_is_never_forwarded(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const int waiting = send_query(WWW, 0);
    const int fd = client_open(SOCK_DGRAM);

    upstream_receive(0, &query);
    query.bytes[5] = 2; /* Set the question count to 2. */
    assert_int_equal(send(fd, query.bytes, query.size, 0), query.size);
    wait_readable(fd);
    assert_int_equal(recv(fd, message, sizeof(message), 0), DNS_HEADER_BYTES);
    assert_int_equal(message[3] & 0xf, DNS_FORMERR);
    assert_true(is_silent(recursors[0]));
    (void)close(fd);
    (void)close(waiting);
}

static void recursion_may_be_advertised_without_recursors(void **state)
{
    (void)state;
    start_with(0, TIMEOUT_LONG_MS);
    struct dns_config config = fixture.config;

    config.advertise_ra = true;
    assert_int_equal(dns_server_reload(server, &config), 0);
    expect(send_query("n1.node.consul A", 0), "NOERROR aa rd ra|an n1.node.consul 0 A 10.0.0.1");
    expect(send_query(WWW, 0), "REFUSED rd");
}

/* A recursor's answer of three records: a CNAME from alias.example.org to www.example.org
 * (compressed), the A record of www.example.org, and a record of an unknown type. The server omits
 * the third record when it uses this answer for a service. */
#define CHAIN                                                                                      \
    "\xc0\x0c\0\5\0\1\0\0\0\x3c\0\6\3www\xc0\x12"                                                  \
    "\xc0\x2f\0\1\0\1\0\0\1\x2c\0\4\xc0\0\2\x0a"                                                   \
    "\xc0\x2f\xff\x01\0\1\0\0\0\1\0\2\1x"

#define AAAA_RECORD "\xc0\x0c\0\x1c\0\1\0\0\0\0\0\x10\x20\1\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\1"
#define EXT_CNAME "|an ext.service.consul 0 CNAME alias.example.org"
#define EXT_RESPONSE "NOERROR aa rd ra|an alias.example.org 0 A 192.0.2.10" EXT_CNAME

/* Responds to the next query at the first recursor, which must have this type. */
static void respond_to_lookup(uint8_t type, unsigned answer_count, struct slice answer)
{
    uint8_t out[DNS_UDP_BYTES_DEFAULT];
    struct upstream_query query;

    upstream_receive(0, &query);
    assert_int_equal(query.bytes[query.size - 3], type);
    upstream_send(recursors[0], &query, out,
                  upstream_compose(&query, 0, answer_count, answer, out));
}

/* Returns when the server has read all earlier queries. */
static void wait_for_the_server(void)
{
    expect(send_query("n1.node.consul A", 0), "NOERROR aa rd ra|an n1.node.consul 0 A 10.0.0.1");
}

static void recursors_give_the_addresses_of_both_families(void **state)
{
    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    int fd = send_query("ext.service.consul AAAA", 0);

    respond_to_lookup(DNS_AAAA, 1, SLICE_LITERAL(AAAA_RECORD));
    expect(fd, "NOERROR aa rd ra|an alias.example.org 0 AAAA 2001:db8::1" EXT_CNAME);
    fd = send_query("ext.service.consul SRV", 0);
    respond_to_lookup(DNS_A, 0, SLICE_EMPTY);
    respond_to_lookup(DNS_AAAA, 1, SLICE_LITERAL(AAAA_RECORD));
    expect(fd, "NOERROR aa rd ra|an ext.service.consul 0 SRV 1 1 443 alias.example.org"
               "|ar alias.example.org 0 AAAA 2001:db8::1");
}

static void a_burst_shares_one_lookup_and_its_excess_gets_servfail(void **state)
{
    enum { SHARE = DNS_JOBS_PER_CLIENT_MAX / 2 };
    int fds[SHARE];

    (void)state;
    static_assert((int)SHARE > (int)DNS_JOBS_SAME_MAX, "the limit for loops does not apply");
    start_with(1, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < SHARE; i++) {
        fds[i] = send_query("ext.service.consul A", 0);
        wait_for_the_server();
    }
    expect(send_query("ext.service.consul A", 0), "SERVFAIL aa rd ra");
    expect(send_query("ext.service.consul SRV", 0),
           "NOERROR aa rd ra|an ext.service.consul 0 SRV 1 1 443 alias.example.org");
    respond_to_lookup(DNS_A, 1, SLICE_LITERAL(A_RECORD));
    for (size_t i = 0; i < SHARE; i++) {
        expect(fds[i], EXT_RESPONSE);
    }
    assert_true(is_silent(recursors[0]));
}

static void a_host_name_that_changes_during_its_lookup_is_looked_up_too(void **state)
{
    struct dns_fixture_entry entry = {
        .node = "moving", .address = "old.example.org", .service = "moving", .id = "a", .port = 1};

    (void)state;
    dns_fixture_register(&fixture, &entry);
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query("moving.service.consul A", 0);

    wait_for_the_server();
    entry.address = "new.example.org";
    dns_fixture_register(&fixture, &entry);
    respond_to_lookup(DNS_A, 0, SLICE_EMPTY);
    respond_to_lookup(DNS_A, 1, SLICE_LITERAL(A_RECORD));
    expect(fd, "NOERROR aa rd ra|an moving.service.consul 0 CNAME new.example.org"
               "|an new.example.org 0 A 192.0.2.10");
}

static void host_names_are_followed_through_recursors(void **state)
{
    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const struct slice chain = slice_from(CHAIN, sizeof(CHAIN) - 1);
    int fd = send_query("ext.service.consul A", 0);

    upstream_response(0, 0, 3, chain);
    expect(fd, "NOERROR aa rd ra|an alias.example.org 0 CNAME www.example.org"
               "|an ext.service.consul 0 CNAME alias.example.org"
               "|an www.example.org 0 A 192.0.2.10");
    fd = send_query("ext.service.consul SRV", 0);
    upstream_response(0, 0, 3, chain);
    expect(fd, "NOERROR aa rd ra|an ext.service.consul 0 SRV 1 1 443 alias.example.org"
               "|ar alias.example.org 0 CNAME www.example.org|ar www.example.org 0 A 192.0.2.10");
    fd = send_query("ext.node.consul AAAA", 0);
    respond_to_lookup(DNS_AAAA, 2, chain);
    expect(fd, "NOERROR aa rd ra|an alias.example.org 60 CNAME www.example.org"
               "|an ext.node.consul 0 CNAME alias.example.org");
    fd = send_query("ext.node.consul A", 0);
    upstream_response(0, 0, 2, chain);
    expect(fd, "NOERROR aa rd ra|an alias.example.org 60 CNAME www.example.org"
               "|an ext.node.consul 0 CNAME alias.example.org"
               "|an www.example.org 300 A 192.0.2.10");
}

static void a_failed_host_name_lookup_returns_only_the_cname(void **state)
{
    static const struct {
        const char *name;
        unsigned flags, answer_count;
        struct slice answer;
    } cases[] = {
        {"fails", DNS_SERVFAIL, 0, {"", 0}},
        {"not there", DNS_NXDOMAIN, 0, {"", 0}},
        {"empty", 0, 0, {"", 0}},
        {"promises records", 0, 9, {"", 0}},
        {"name that loops", 0, 1, {"\xc0\x23\0\5\0\1\0\0\0\1\0\2\xc0\x0c", 14}},
        {"data cut", 0, 1, {"\xc0\x0c\0\1\0\1\0\0\0\1\0\4\1\2", 14}},
        {"address of three bytes", 0, 1, {"\xc0\x0c\0\1\0\1\0\0\0\1\0\3\1\2\3", 15}},
        {"alias longer than its data", 0, 1, {"\xc0\x0c\0\5\0\1\0\0\0\1\0\1\xc0\x0c", 14}},
        {"another class", 0, 1, {"\xc0\x0c\0\1\0\3\0\0\0\1\0\4\1\2\3\4", 16}},
    };

    (void)state;
    start_with(2, TIMEOUT_LONG_MS);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const int fd = send_query("ext.node.consul A", 0);

        print_message("%s\n", cases[i].name);
        upstream_response(0, cases[i].flags, cases[i].answer_count, cases[i].answer);
        if (cases[i].flags == DNS_SERVFAIL) {
            upstream_response(1, DNS_REFUSED, 0, SLICE_EMPTY); /* The next recursor is tried. */
        }
        expect(fd, "NOERROR aa rd ra|an ext.node.consul 0 CNAME alias.example.org");
    }
}

/* A service has many instances whose addresses are external host names. The server must look up
 * each name at the recursor once, and at most DNS_EXTERNAL_MAX names in total. The remaining names
 * get no address record. */
static void host_name_lookups_are_bounded(void **state)
{
    enum { HOSTS = DNS_EXTERNAL_MAX + 4 };

    (void)state;
    for (unsigned i = 0; i < HOSTS; i++) {
        char node[32], host[32];

        (void)snprintf(node, sizeof(node), "h%u", i);
        (void)snprintf(host, sizeof(host), "h%u.example.org", i);
        dns_fixture_register(
            &fixture,
            &(struct dns_fixture_entry){
                .node = node, .address = host, .service = "hosts", .id = node, .port = 1});
    }
    start_with(1, TIMEOUT_LONG_MS);
    const int fd = send_query("hosts.service.consul SRV", 4096);

    for (size_t i = 0; i < DNS_EXTERNAL_MAX; i++) {
        upstream_response(0, 0, 1, slice_from(A_RECORD, sizeof(A_RECORD) - 1));
    }
    wait_readable(fd);
    assert_true(recv(fd, message, sizeof(message), 0) > DNS_HEADER_BYTES);
    assert_int_equal(message[7], HOSTS);
    /* the additional section also holds the OPT record */
    assert_int_equal(message[11], DNS_EXTERNAL_MAX + 1);
    assert_true(is_silent(recursors[0]));
    (void)close(fd);
}

static void the_server_stops_while_queries_wait(void **state)
{
    struct upstream_query query;

    (void)state;
    start_with(1, TIMEOUT_LONG_MS);
    const int first = send_query(WWW, 0);
    const int second = send_query("ext.node.consul A", 0);

    upstream_receive(0, &query);
    upstream_receive(0, &query);
    dns_server_stop(server);
    server = NULL;
    (void)close(first);
    (void)close(second);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(a_response_is_passed_on_whole),
        TEST(ids_and_source_ports_are_random_for_each_query),
        TEST(errors_and_refused_ports_lead_to_the_next_recursor),
        TEST(the_first_recursor_can_be_chosen_at_random),
        TEST(a_timeout_leads_to_the_next_recursor_and_then_to_failure),
        TEST(a_response_that_does_not_match_the_query_is_ignored),
        TEST(an_oversized_response_is_truncated_to_the_question),
        TEST(tcp_queries_are_forwarded_over_tcp),
        TEST(a_client_that_disconnects_leaks_nothing),
        TEST(identical_queries_in_flight_are_limited),
        TEST(queries_in_flight_are_limited_per_client),
        TEST(a_forwarding_loop_is_detected),
        TEST(the_servers_own_address_is_not_used_as_a_recursor),
        TEST(an_ipv4_recursor_at_the_servers_ipv6_wildcard_is_not_used),
        TEST(a_reload_adds_and_removes_recursors),
        TEST(a_query_in_flight_during_a_reload_gets_a_response),
        TEST(a_malformed_query_is_never_forwarded),
        TEST(recursion_may_be_advertised_without_recursors),
        TEST(host_names_are_followed_through_recursors),
        TEST(a_failed_host_name_lookup_returns_only_the_cname),
        TEST(recursors_give_the_addresses_of_both_families),
        TEST(a_burst_shares_one_lookup_and_its_excess_gets_servfail),
        TEST(a_host_name_that_changes_during_its_lookup_is_looked_up_too),
        TEST(host_name_lookups_are_bounded),
        TEST(the_server_stops_while_queries_wait),
    };

    return RUN_TESTS(argc, argv, tests, setup, teardown);
}
