/* Tests the DNS server on a mirror. A mirror is a client agent's partial copy of the catalog, and
 * holds only the entries that DNS clients have queried. The first query for a name waits until its
 * entry has been fetched. If a response needs several entries, the server requests them one after
 * another. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <sys/socket.h>

#include "dns/transport/dns_server_internal.h"
#include "tests/unit/support/dns_fixture.h"
#include "tests/unit/support/unit.h"

enum { WAIT_MS = 60000, SILENCE_MS = 60, START_TRIES = 20 };

static struct dns_fixture fixture;
static struct dns_server *server;

/* --- a mirror that the test fills by hand --- */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
/* The distinct mirror entries that the DNS server has requested, as text such as "service web, node
 * db, ". */
static char wants[32 * 1024];
static unsigned want_count;   /* the number of entries in `wants` */
static unsigned repeat_count; /* the number of requests for entries that were already in `wants` */

static struct slice mirror_key(char out[300], enum dns_mirror_kind kind, struct slice name)
{
    static const char *const kinds[] = {"service", "node", "address"};
    const int size = snprintf(out, 300, "%s %.*s", kinds[kind], (int)name.size, name.data);

    return slice_from(out, (size_t)size);
}

static bool mirror_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                        struct dns_mirrored *out)
{
    char key[300];
    struct slice value;

    if (!store_find(txn, STORE_SETTING, mirror_key(key, kind, name), &value)) {
        return false;
    }
    *out = (struct dns_mirrored){.name = value};
    return true;
}

static void mirror_want(void *context, enum dns_mirror_kind kind, struct slice name)
{
    char key[300 + 2];

    (void)context;
    (void)mirror_key(key, kind, name);
    strcat(key, ", ");
    pthread_mutex_lock(&lock);
    if (strstr(wants, key) != NULL) {
        repeat_count++;
    } else if (strlen(wants) + strlen(key) < sizeof(wants)) {
        strcat(wants, key);
        want_count++;
    }
    pthread_mutex_unlock(&lock);
}

/* Waits until the DNS server has requested `count` distinct mirror entries. Then compares the list
 * of those entries with `expected`, unless `expected` is NULL. */
static void expect_wants(unsigned count, const char *expected)
{
    unsigned seen = 0;

    for (int i = 0; i < WAIT_MS && seen < count; i++) {
        pthread_mutex_lock(&lock);
        seen = want_count;
        pthread_mutex_unlock(&lock);
        if (seen < count) {
            (void)poll(NULL, 0, 1);
        }
    }
    pthread_mutex_lock(&lock);
    assert_int_equal(want_count, count);
    if (expected != NULL) {
        assert_string_equal(wants, expected);
    }
    pthread_mutex_unlock(&lock);
}

/* Marks a mirror entry as complete and notifies the server. */
static void mirror_fill(enum dns_mirror_kind kind, const char *name, const char *value)
{
    char key[300];

    dns_fixture_begin(&fixture);
    store_put(&fixture.txn, STORE_SETTING, mirror_key(key, kind, slice_from_text(name)),
              slice_from_text(value));
    dns_fixture_commit(&fixture);
    dns_server_wake(server);
}

/* --- clients --- */

/* The start of an NXDOMAIN response. The rest of the SOA record is left out because it contains the
 * current time. */
#define NXDOMAIN "NXDOMAIN aa rd|ns consul 0 SOA ns.consul hostmaster.consul"

static void start(uint64_t wait_ms)
{
    struct errmsg err = {""};
    const struct dns_mirror mirror = {.find = mirror_find, .want = mirror_want, .wait_ms = wait_ms};
    const struct dns_options options = {.store = fixture.store,
                                        .config = &fixture.config,
                                        .addresses = {"127.0.0.1"},
                                        .address_count = 1,
                                        .seed = 1,
                                        .mirror = &mirror};
    int rc = -1;

    wants[0] = '\0';
    want_count = repeat_count = 0;
    for (int tries = 0; rc != 0 && tries < START_TRIES; tries++) {
        rc = dns_server_start(&options, &server, &err);
    }
    assert_int_equal(rc, 0);
}

static int client_open(int type)
{
    const struct timeval wait = {.tv_sec = WAIT_MS / 1000};
    const struct sockaddr_in address = {.sin_family = AF_INET,
                                        .sin_port = htons(dns_server_port(server)),
                                        .sin_addr = {htonl(INADDR_LOOPBACK)}};
    const int fd = socket(AF_INET, type | SOCK_CLOEXEC, 0);

    assert_true(fd >= 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &wait, sizeof(wait)), 0);
    assert_int_equal(connect(fd, (const struct sockaddr *)&address, sizeof(address)), 0);
    return fd;
}

static void send_query(int fd, int type, const char *question)
{
    uint8_t query[2 + DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(question, 0, query + 2, sizeof(query) - 2);
    const size_t head = type == SOCK_STREAM ? 2 : 0;

    query[0] = (uint8_t)(size >> 8);
    query[1] = (uint8_t)size;
    assert_int_equal(send(fd, query + 2 - head, size + head, MSG_NOSIGNAL), size + head);
}

static void expect(int fd, int type, const char *expected)
{
    static uint8_t response[DNS_MESSAGE_BYTES_MAX];
    struct buffer text = {0};

    if (type == SOCK_STREAM) {
        assert_int_equal(recv(fd, response, 2, MSG_WAITALL), 2);
    }
    const ssize_t size = recv(fd, response, sizeof(response), 0);

    assert_true(size > 0);
    dns_fixture_print(response, (size_t)size, &text);
    if (strcmp(expected, NXDOMAIN) == 0) {
        text.data[strlen(NXDOMAIN)] = '\0';
    }
    assert_string_equal(text.data, expected);
    buffer_deinit(&text);
}

static bool is_silent(int fd)
{
    struct pollfd wait = {.fd = fd, .events = POLLIN};

    return poll(&wait, 1, SILENCE_MS) == 0;
}

/* --- tests --- */

/* A query must wait until its mirror entry is marked as complete, even if the store already has
 * matching records. */
static void the_first_query_waits_for_its_service(void **state)
{
    static const int types[] = {SOCK_DGRAM, SOCK_STREAM};
    static const char *const services[] = {"udp", "tcp"};
    char question[64], expected[128], all[64];

    (void)state;
    start(WAIT_MS);
    for (unsigned i = 0; i < 2; i++) {
        const int fd = client_open(types[i]);

        (void)snprintf(question, sizeof(question), "%s.service.consul A", services[i]);
        (void)snprintf(expected, sizeof(expected),
                       "NOERROR aa rd|an %s.service.consul 0 A 10.0.0.7", services[i]);
        (void)snprintf(all, sizeof(all), i == 0 ? "service udp, " : "service udp, service tcp, ");
        send_query(fd, types[i], question);
        expect_wants(i + 1, all);
        dns_fixture_register(&fixture, &(struct dns_fixture_entry){.node = "n7",
                                                                   .address = "10.0.0.7",
                                                                   .service = services[i]});
        /* The mirror has changed, but this entry is still incomplete. */
        dns_server_wake(server);
        assert_true(is_silent(fd));
        mirror_fill(DNS_MIRROR_SERVICE, services[i], "");
        expect(fd, types[i], expected);
        send_query(fd, types[i], question);
        expect(fd, types[i], expected);
        expect_wants(i + 1, all);
        (void)close(fd);
    }
}

/* The mirror can hold a complete entry for a name that does not exist. A query for that name must
 * get NXDOMAIN without requesting the entry again. */
static void a_missing_name_is_mirrored_too(void **state)
{
    (void)state;
    start(WAIT_MS);
    mirror_fill(DNS_MIRROR_SERVICE, "nobody", "");
    mirror_fill(DNS_MIRROR_NODE, "nobody", "");
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "nobody.service.consul A");
    expect(fd, SOCK_DGRAM, NXDOMAIN);
    send_query(fd, SOCK_DGRAM, "nobody.node.consul A");
    expect(fd, SOCK_DGRAM, NXDOMAIN);
    expect_wants(0, "");
    (void)close(fd);
}

/* The service "chain" has a node's DNS name as its address, and that node's address is the DNS name
 * of the service "end". To respond, the DNS server must request the mirror entries for all three,
 * one after another. */
static void every_name_in_a_cname_chain_is_requested(void **state)
{
    (void)state;
    start(WAIT_MS);
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "far",
                                                     .address = "10.0.0.9",
                                                     .service = "chain",
                                                     .service_address = "alias.node.consul"});
    dns_fixture_register(
        &fixture, &(struct dns_fixture_entry){.node = "alias", .address = "end.service.consul"});
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "far", .address = "10.0.0.9", .service = "end"});
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "chain.service.consul A");
    expect_wants(1, "service chain, ");
    mirror_fill(DNS_MIRROR_SERVICE, "chain", "");
    expect_wants(2, "service chain, node alias, ");
    mirror_fill(DNS_MIRROR_NODE, "alias", "alias");
    expect_wants(3, "service chain, node alias, service end, ");
    mirror_fill(DNS_MIRROR_SERVICE, "end", "");
    expect(fd, SOCK_DGRAM,
           "NOERROR aa rd|an alias.node.consul 0 CNAME end.service.consul"
           "|an chain.service.consul 0 CNAME alias.node.consul"
           "|an end.service.consul 0 A 10.0.0.9");
    /* An NS query needs the entry for the "consul" service. */
    send_query(fd, SOCK_DGRAM, "consul NS");
    expect_wants(4, "service chain, node alias, service end, service consul, ");
    mirror_fill(DNS_MIRROR_SERVICE, "consul", "");
    expect(fd, SOCK_DGRAM, "NOERROR aa rd");
    (void)close(fd);
}

/* "ab12.node.consul" refers to the node whose ID starts with ab12. The mirror entry supplies that
 * node's name. */
static void a_node_is_found_by_its_id(void **state)
{
    (void)state;
    start(WAIT_MS);
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "n1", .address = "10.0.0.1"});
    mirror_fill(DNS_MIRROR_NODE, "ab12", "n1");
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "ab12.node.consul A");
    expect(fd, SOCK_DGRAM, "NOERROR aa rd|an ab12.node.consul 0 A 10.0.0.1");
    (void)close(fd);
}

static void reverse_lookups_use_the_names_in_the_mirror(void **state)
{
    (void)state;
    start(WAIT_MS);
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "1.2.0.10.in-addr.arpa PTR");
    expect_wants(1, "address 10.0.2.1, ");
    mirror_fill(DNS_MIRROR_ADDRESS, "10.0.2.1", "n21");
    expect(fd, SOCK_DGRAM, "NOERROR aa rd|an 1.2.0.10.in-addr.arpa 0 PTR n21.node.dc1.consul");
    mirror_fill(DNS_MIRROR_ADDRESS, "10.0.2.2", "");
    send_query(fd, SOCK_DGRAM, "2.2.0.10.in-addr.arpa PTR");
    expect(fd, SOCK_DGRAM, "NXDOMAIN aa rd");
    (void)close(fd);
}

/* If the mirror entry never arrives, the query must fail before the client has given up. */
static void a_waiting_query_times_out(void **state)
{
    (void)state;
    start(50);
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "never.service.consul A");
    expect(fd, SOCK_DGRAM, "SERVFAIL aa rd");
    expect_wants(1, "service never, ");
    (void)close(fd);
}

/* A busy mirror ignores requests for entries. The DNS server must therefore repeat its request for
 * as long as a query is waiting. */
static void a_waiting_query_repeats_its_request(void **state)
{
    unsigned repeats = 0;

    (void)state;
    start(WAIT_MS);
    const int fd = client_open(SOCK_DGRAM);

    send_query(fd, SOCK_DGRAM, "late.service.consul A");
    for (int i = 0; i < WAIT_MS / 10 && repeats < 2; i++) {
        (void)poll(NULL, 0, 1);
        pthread_mutex_lock(&lock);
        repeats = repeat_count;
        pthread_mutex_unlock(&lock);
    }
    assert_true(repeats >= 2);
    mirror_fill(DNS_MIRROR_SERVICE, "late", "");
    expect(fd, SOCK_DGRAM, NXDOMAIN);
    (void)close(fd);
}

/* A single client may have only a limited number of waiting queries. Further queries fail
 * immediately. */
static void waiting_queries_are_limited_per_client(void **state)
{
    char question[64];

    (void)state;
    start(WAIT_MS);
    const int fd = client_open(SOCK_DGRAM);

    for (unsigned i = 0; i < DNS_WAITERS_PER_CLIENT_MAX; i++) {
        (void)snprintf(question, sizeof(question), "random%u.service.consul A", i);
        send_query(fd, SOCK_DGRAM, question);
        expect_wants(i + 1, NULL);
    }
    send_query(fd, SOCK_DGRAM, "toomany.service.consul A");
    expect(fd, SOCK_DGRAM, "SERVFAIL aa rd");
    (void)close(fd);
}

static void a_disconnect_drops_the_waiting_queries(void **state)
{
    (void)state;
    start(WAIT_MS);
    const int leaver = client_open(SOCK_STREAM);
    const int fd = client_open(SOCK_DGRAM);
    const struct linger reset = {.l_onoff = 1};

    send_query(leaver, SOCK_STREAM, "left.service.consul A");
    expect_wants(1, "service left, ");
    assert_int_equal(setsockopt(leaver, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)), 0);
    (void)close(leaver);
    send_query(fd, SOCK_DGRAM, "left.service.consul A");
    assert_true(is_silent(fd));
    mirror_fill(DNS_MIRROR_SERVICE, "left", "");
    expect(fd, SOCK_DGRAM, NXDOMAIN);
    (void)close(fd);
}

/* The mirror retains only the entries that DNS clients still query. Every query must therefore
 * update its entry's time of last use, even if the response comes from a DNS thread's cache. */
static void each_query_updates_the_time_of_last_use(void **state)
{
    (void)state;
    start(WAIT_MS);
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "n1", .address = "10.0.0.1", .service = "busy"});
    mirror_fill(DNS_MIRROR_SERVICE, "busy", "");
    const int fd = client_open(SOCK_DGRAM);

    assert_int_equal(dns_server_queried_s(server, DNS_MIRROR_SERVICE, SLICE_LITERAL("busy")), 0);
    for (int i = 0; i < 3; i++) {
        atomic_store(&server->queried[0], 0);
        for (size_t slot = 0; slot < DNS_QUERIED_SLOTS; slot++) {
            atomic_store(&server->queried[slot], 0);
        }
        send_query(fd, SOCK_DGRAM, "busy.service.consul A");
        expect(fd, SOCK_DGRAM, "NOERROR aa rd|an busy.service.consul 0 A 10.0.0.1");
        assert_int_not_equal(
            dns_server_queried_s(server, DNS_MIRROR_SERVICE, SLICE_LITERAL("busy")), 0);
    }
    (void)close(fd);
}

static int setup(void **state)
{
    (void)state;
    dns_fixture_open(&fixture);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    dns_server_stop(server);
    server = NULL;
    dns_fixture_close(&fixture);
    return 0;
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(the_first_query_waits_for_its_service),
        TEST(a_missing_name_is_mirrored_too),
        TEST(every_name_in_a_cname_chain_is_requested),
        TEST(a_node_is_found_by_its_id),
        TEST(reverse_lookups_use_the_names_in_the_mirror),
        TEST(a_waiting_query_times_out),
        TEST(a_waiting_query_repeats_its_request),
        TEST(waiting_queries_are_limited_per_client),
        TEST(a_disconnect_drops_the_waiting_queries),
        TEST(each_query_updates_the_time_of_last_use),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
