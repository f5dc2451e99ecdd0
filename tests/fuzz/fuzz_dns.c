/* Fuzzes DNS queries against a small catalog. The first byte selects the transport and settings,
 * and the rest is the query. Every response must be well-formed and fit the client's size limit.
 * The same bytes are also used as a recursor's response for a CNAME target. */

#include <stdint.h>

#include "dns/resolver/dns_resolver.h"
#include "tests/unit/support/dns_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_SETTINGS = 16 };

static struct dns_fixture fixture;
/* All fuzz inputs share one resolver, as the queries on one DNS thread do. This exposes state that
 * leaks from one response into the next. */
static struct dns_resolver *resolver;
static struct dns_zone *zones[FUZZ_SETTINGS];

static void fixture_empty(void)
{
    dns_cache_free(resolver->cache);
    DNS_REQUIRE(store_read_end(&fixture.txn) == STORE_OK);
    dns_fixture_close(&fixture);
    dns_resolver_free(resolver);
    for (size_t i = 0; i < FUZZ_SETTINGS; i++) {
        dns_zone_free(zones[i]);
    }
}

static void fixture_fill(void)
{
    static const struct dns_fixture_entry entries[] = {
        {.node = "n1", .address = "10.0.0.1", .meta = "rack r1", .service = "consul", .port = 8300},
        {.node = "six", .address = "2001:db8::6", .service = "web", .tags = "a.b Master"},
        {.node = "pg1", .address = "10.1.0.1", .service = "web", .service_address = "10.1.0.9"},
        {.node = "pg2", .address = "10.1.0.2", .service = "web", .check = "critical"},
        {.node = "alias", .address = "web.service.consul", .meta = "k v", .service = "inside"},
        {.node = "loop", .address = "loop.node.consul", .service = "loop"},
        {.node = "ext", .address = "www.example.org", .service = "outside"},
        {.node = "un_der.dot", .address = "10.0.0.3"},
    };
    char address[32];

    dns_fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(entries) / sizeof(entries[0]); i++) {
        dns_fixture_register(&fixture, &entries[i]);
    }
    for (unsigned i = 1; i <= 40; i++) {
        (void)snprintf(address, sizeof(address), "10.5.1.%u", i);
        dns_fixture_register(&fixture, &(struct dns_fixture_entry){.node = address,
                                                                   .address = address,
                                                                   .service = "many",
                                                                   .meta = "some metadata"});
    }
    store_read_begin(fixture.store, &fixture.txn);
    DNS_REQUIRE(store_ok(&fixture.txn));
    fixture.config.alt_domain = "alt.example";
    fixture.config.service_ttls[0] = (struct dns_service_ttl){"w*", 5};
    fixture.config.service_ttl_count = 1;
    fixture.config.recursors[0] = "127.0.0.1:1";
    for (size_t i = 0; i < FUZZ_SETTINGS; i++) {
        fixture.config.recursor_count = i & 1;
        fixture.config.disable_compression = (i & 1) != 0;
        fixture.config.enable_truncate = (i & 2) != 0;
        fixture.config.a_record_limit = (i & 4) != 0;
        fixture.config.only_passing = (i & 8) != 0;
        zones[i] = dns_zone_new(&fixture.config);
        DNS_REQUIRE(zones[i] != NULL);
    }
    resolver = dns_resolver_new();
    DNS_REQUIRE(resolver != NULL);
    resolver->cache = dns_cache_new();
    DNS_REQUIRE(resolver->cache != NULL);
    dns_cache_renew(resolver->cache, &fixture.txn);
    DNS_REQUIRE(atexit(fixture_empty) == 0);
}

static void check_readable(uint8_t *message, size_t size)
{
    struct buffer text = {0};

    message[0] = 0x12; /* dns_fixture_print expects this message id */
    message[1] = 0x34;
    dns_fixture_print(message, size, &text);
    buffer_deinit(&text);
}

/* Queries a node and a service whose address is the external name www.example.org. The bytes in
 * `received` serve as the recursor's response for that name. */
static void respond_with_recursor(const uint8_t *received, size_t size, bool tcp)
{
    static const uint8_t name[] = "\3www\7example\3org";
    static const char *const questions[] = {"ext.node.consul A", "outside.service.consul A",
                                            "outside.service.consul SRV"};
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    const struct dns_external external[] = {{name, sizeof(name), false, received, size},
                                            {name, sizeof(name), true, received, size}};
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    uint64_t random = 1;

    resolver->external = external;
    resolver->external_count = 2;
    for (size_t i = 0; i < sizeof(questions) / sizeof(questions[0]); i++) {
        const size_t query_size = dns_fixture_query(questions[i], 0, query, sizeof(query));
        const size_t response_size =
            dns_resolver_respond(resolver, zones[1], &fixture.txn, query, query_size, tcp,
                                 DNS_FIXTURE_NOW_S, &random, out, sizeof(out));

        DNS_REQUIRE(response_size > 0);
        DNS_REQUIRE(resolver->wanted_count == 0);
        DNS_REQUIRE(tcp || response_size <= DNS_UDP_BYTES_DEFAULT);
        check_readable(out, response_size);
    }
    resolver->external = NULL;
    resolver->external_count = 0;
}

/* A good query must stay good without its cookies, and a second pass must remove nothing. */
static void check_cookie_removal(uint8_t *message, size_t size)
{
    static struct dns_query query;
    const bool good = dns_query_parse(message, size, &query) == DNS_QUERY_GOOD;
    const size_t new_size = dns_remove_cookies(message, size);

    DNS_REQUIRE(new_size <= size);
    DNS_REQUIRE(!good || dns_query_parse(message, new_size, &query) == DNS_QUERY_GOOD);
    DNS_REQUIRE(dns_remove_cookies(message, new_size) == new_size);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    static struct dns_query parsed;
    uint64_t random = 1;

    if (fixture.store == NULL) {
        fixture_fill();
    }
    if (size == 0) {
        return 0;
    }
    const bool tcp = (data[0] & 1) != 0;
    struct dns_zone *zone = zones[(data[0] >> 1) % FUZZ_SETTINGS];
    /* Use an exact-size copy, so that the sanitizer detects reads past the end. */
    uint8_t *copy = malloc(size);

    DNS_REQUIRE(copy != NULL);
    memcpy(copy, data + 1, size - 1);
    uint8_t *exact = realloc(copy, size - 1 == 0 ? 1 : size - 1);

    DNS_REQUIRE(exact != NULL);
    static const struct dns_zone *zone_before;

    if (zone != zone_before) {
        dns_cache_flush(resolver->cache);
        zone_before = zone;
    }
    const size_t response_size =
        dns_resolver_respond(resolver, zone, &fixture.txn, exact, size - 1, tcp, DNS_FIXTURE_NOW_S,
                             &random, out, sizeof(out));

    if (zone == zones[1]) {
        respond_with_recursor(exact, size - 1, tcp);
    }
    check_cookie_removal(exact, size - 1);
    free(exact);
    if (response_size == 0) {
        return 0;
    }
    DNS_REQUIRE(response_size >= DNS_HEADER_BYTES);
    DNS_REQUIRE(memcmp(out, data + 1, 2) == 0);
    size_t limit = tcp ? DNS_MESSAGE_BYTES_MAX : DNS_UDP_BYTES_DEFAULT;

    if (dns_query_parse(data + 1, size - 1, &parsed) == DNS_QUERY_GOOD && parsed.edns && !tcp &&
        parsed.edns_size > limit) {
        limit = parsed.edns_size;
    }
    DNS_REQUIRE(response_size <= limit);

    check_readable(out, response_size);
    return 0;
}
