/* Tests the resolver's service cache. A resolver with the cache must give the same responses as one
 * without it, however the catalog changes between queries. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "dns/resolver/dns_resolver.h"
#include "server/state/tables/catalog_write.h"
#include "tests/unit/support/dns_fixture.h"
#include "tests/unit/support/unit.h"

static struct dns_fixture fixture;
static struct dns_resolver *cached, *plain;
static uint64_t choices = 7;

static unsigned below(unsigned bound)
{
    choices = choices * 6364136223846793005u + 1442695040888963407u;
    return (unsigned)((choices >> 33) % bound);
}

static size_t respond(struct dns_resolver *resolver, struct dns_zone *zone, const char *question,
                      uint16_t edns_size, bool tcp, uint64_t seed, uint8_t *out)
{
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(question, edns_size, query, sizeof(query));

    return dns_resolver_respond(resolver, zone, &fixture.txn, query, size, tcp, DNS_FIXTURE_NOW_S,
                                &seed, out, DNS_MESSAGE_BYTES_MAX);
}

/* Checks that the resolver with the cache (`cached`) and the one without (`plain`) give the same
 * response. Each resolver needs its own zone, because a zone's names remember their offsets in the
 * response for name compression. */
static void expect_equal_response(struct dns_zone *zone, struct dns_zone *other,
                                  const char *question, uint64_t seed)
{
    static uint8_t with[DNS_MESSAGE_BYTES_MAX], without[DNS_MESSAGE_BYTES_MAX];
    const uint16_t edns_size = (uint16_t)(below(2) * 1232);
    const bool tcp = below(3) == 0;
    const size_t with_size = respond(cached, zone, question, edns_size, tcp, seed, with);
    const size_t without_size = respond(plain, other, question, edns_size, tcp, seed, without);

    if (with_size != without_size || memcmp(with, without, with_size) != 0) {
        struct buffer a = {0}, b = {0};

        dns_fixture_print(with, with_size, &a);
        dns_fixture_print(without, without_size, &b);
        fail_msg("%s\nkept:  %s\nplain: %s", question, a.data, b.data);
    }
}

static void expect_equal_responses(struct dns_zone *zone, struct dns_zone *other)
{
    static const char *const questions[] = {
        "s0.service.consul A",
        "s0.service.consul SRV",
        "S1.service.consul ANY",
        "s1.service.consul SRV",
        "t1.s0.service.consul A",
        "t1.s1.service.consul SRV",
        "s2.service.consul AAAA",
        "s2.service.consul SRV",
        "consul NS",
        "consul.service.consul SRV",
        "s3.service.consul A",
        "n1.node.consul A",
        "_s0._t0.service.dc1.consul SRV",
        "none.service.consul A",
        "s4.service.consul SRV",
        "s2.service.consul CNAME",
        "1.0.0.10.in-addr.arpa PTR",
        "2.0.0.10.in-addr.arpa SOA",
        "1.0.1.10.in-addr.arpa PTR",
        "2.0.1.10.in-addr.arpa A",
        "9.9.9.9.in-addr.arpa PTR",
        "7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa PTR",
    };
    const size_t question_count = sizeof(questions) / sizeof(questions[0]);

    store_read_begin(fixture.store, &fixture.txn);
    dns_cache_renew(cached->cache, &fixture.txn);
    for (unsigned i = 0; i < 3 * question_count; i++) {
        expect_equal_response(zone, other, questions[i % question_count], i);
    }
    assert_int_equal(store_read_end(&fixture.txn), 0);
}

static void register_any(void)
{
    static const char *const addresses[] = {
        NULL,           "10.1.0.1",       "10.1.0.2",          "2001:db8::7",
        "www.host.org", "n1.node.consul", "s1.service.consul", "10.1.0.1",
    };
    static const char *const statuses[] = {NULL, "passing", "passing", "warning", "critical"};
    static const char *const tags[] = {NULL, "t0", "t1", "t1 t0", "T1"};
    static const char *const metas[] = {NULL, "rack r1", "a b c d"};
    static const char *const taggeds[] = {NULL, "lan_ipv4 10.2.0.9 80", "lan_ipv6 2001:db8::9 80"};
    char node[8], service[8], id[8], node_address[24];

    (void)snprintf(node, sizeof(node), below(8) == 0 ? "b_d%u" : "n%u", below(6));
    (void)snprintf(node_address, sizeof(node_address), "10.0.0.%u", below(4));
    (void)snprintf(service, sizeof(service), below(4) == 0 ? "S%u" : "s%u", below(5));
    (void)snprintf(id, sizeof(id), "i%u", below(6));
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = node,
                                       .address = below(9) == 0 ? "node.host.org" : node_address,
                                       .meta = metas[below(3)],
                                       .service = below(12) == 0 ? "consul" : service,
                                       .id = id,
                                       .tags = tags[below(5)],
                                       .service_address = addresses[below(8)],
                                       .service_tagged = taggeds[below(3)],
                                       .port = below(3),
                                       .weight_passing = 1 + below(3),
                                       .weight_warning = 1 + below(2),
                                       .check = statuses[below(5)],
                                       .node_check = below(5) == 0 ? statuses[below(5)] : NULL});
}

static void deregister_any(void)
{
    struct buffer ended = {0};
    char node[8], id[8];

    (void)snprintf(node, sizeof(node), "n%u", below(6));
    (void)snprintf(id, sizeof(id), "i%u", below(6));
    store_write_begin(fixture.store, &fixture.txn);
    catalog_deregister(&fixture.txn, ++fixture.index,
                       (struct session_stamp){.term = 1, .now_ms = 1}, slice_from_text(node),
                       below(6) == 0 ? SLICE_EMPTY : slice_from_text(id), SLICE_EMPTY, &ended);
    assert_int_equal(store_write_commit(&fixture.txn), 0);
    store_changes_free(&fixture.txn);
    buffer_deinit(&ended);
}

static void responses_are_the_same_with_and_without_the_cache(void **state)
{
    (void)state;
    for (unsigned round = 0; round < unit_rounds(300); round++) {
        if (below(4) == 0) {
            deregister_any();
        } else {
            register_any();
        }
        fixture.config.only_passing = below(3) == 0;
        fixture.config.disable_compression = below(5) == 0;
        fixture.config.udp_answer_limit = 1 + below(5);
        struct dns_zone *zone = dns_zone_new(&fixture.config);

        struct dns_zone *other = dns_zone_new(&fixture.config);

        assert_non_null(zone);
        assert_non_null(other);
        dns_cache_flush(
            cached->cache); /* The cache must be flushed whenever the zone is replaced. */
        expect_equal_responses(zone, other);
        if (below(2) == 0) {
            register_any();
        }
        /* Compare again without a flush. The catalog may have changed, and the cache must notice
         * that by itself. */
        expect_equal_responses(zone, other);
        dns_zone_free(zone);
        dns_zone_free(other);
    }
}

static void write_key(void)
{
    store_write_begin(fixture.store, &fixture.txn);
    store_index_set(&fixture.txn, SLICE_LITERAL("kvs"), ++fixture.index);
    store_applied_set(&fixture.txn, 1, fixture.index);
    assert_int_equal(store_write_commit(&fixture.txn), 0);
    store_changes_free(&fixture.txn);
}

static void renew(void)
{
    store_read_begin(fixture.store, &fixture.txn);
    dns_cache_renew(cached->cache, &fixture.txn);
}

/* A cached service must stay cached when it or anything else changes. Queries for unknown names
 * must not use cache space. */
static void a_service_stays_cached(void **state)
{
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    char question[64];

    (void)state;
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "calm", .address = "10.0.0.1", .service = "steady"});
    dns_cache_flush(cached->cache);
    renew();
    (void)respond(cached, zone, "steady.service.consul A", 0, false, 1, out);
    assert_int_equal(cached->cache->slot_count, 1);
    const size_t noted_bytes = cached->cache->arena_used;

    (void)respond(cached, zone, "steady.service.consul A", 0, false, 1, out);
    const size_t used_bytes = cached->cache->arena_used;

    assert_true(used_bytes > noted_bytes);
    for (unsigned i = 0; i < 2 * DNS_CACHE_SLOTS; i++) {
        (void)snprintf(question, sizeof(question), "x%u.service.consul A", i);
        (void)respond(cached, zone, question, 0, false, 1, out);
    }
    assert_int_equal(store_read_end(&fixture.txn), 0);
    write_key();
    renew();
    (void)respond(cached, zone, "steady.service.consul SRV", 0, false, 1, out);
    assert_int_equal(cached->cache->slot_count, 1);
    assert_int_equal(cached->cache->arena_used, used_bytes);
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "far", .address = "10.0.0.3", .service = "other"});
    renew();
    (void)respond(cached, zone, "steady.service.consul A", 0, false, 1, out);
    assert_non_null(cached->list[0]->cached);
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "calm", .address = "10.0.0.2", .service = "steady"});
    renew();
    (void)respond(cached, zone, "steady.service.consul A", 0, false, 1, out);
    assert_non_null(cached->list[0]->cached);
    assert_true(slice_equal(cached->list[0]->node_address, SLICE_LITERAL("10.0.0.2")));
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
}

enum { FLAPPING = 24 };

/* Registers instance number `which` again, with random check statuses. The FLAPPING instances are
 * spread over four nodes with similar names. Each node has two instances of each of three
 * services. */
static void flap(unsigned which)
{
    static const char *const nodes[] = {"f", "F-1", "f_", "FZ"};
    static const char *const ids[] = {"s0", "s1", "s2", "x0", "x1", "x2"};
    static const char *const statuses[] = {"passing", "warning", "critical"};

    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = nodes[which / 6],
                                                     .address = "10.0.0.9",
                                                     .service = ids[which % 3],
                                                     .id = ids[which % 6],
                                                     .port = which,
                                                     .weight_passing = 3,
                                                     .weight_warning = 2,
                                                     .check = statuses[below(3)],
                                                     .node_check = statuses[below(3) * below(2)]});
}

static void checks_are_followed_without_reading_the_service_again(void **state)
{
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    struct dns_zone *other = dns_zone_new(&fixture.config);

    (void)state;
    for (unsigned i = 0; i < FLAPPING; i++) {
        flap(i);
    }
    dns_cache_flush(cached->cache);
    for (unsigned round = 0; round <= 100; round++) {
        /* The last round makes more changes than the store's change history can hold. Only then may
         * the cache drop a service and read it again. */
        for (unsigned i = round < 100 ? below(5) : 400; i > 0; i--) {
            flap(below(FLAPPING));
        }
        expect_equal_responses(zone, other);
        assert_int_equal(cached->cache->arena_dropped > 0, round == 100);
    }
    dns_zone_free(zone);
    dns_zone_free(other);
}

/* A cached service must be correct after any number and kind of changes between two queries for
 * it. */
static void a_cached_service_is_correct_after_any_changes(void **state)
{
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    struct dns_zone *other = dns_zone_new(&fixture.config);
    char question[32];

    (void)state;
    dns_cache_flush(cached->cache);
    for (unsigned round = 0; round < unit_rounds(3000); round++) {
        if (below(8) > 0) {
            flap(below(FLAPPING));
        } else {
            (below(3) == 0 ? deregister_any : register_any)();
        }
        (void)snprintf(question, sizeof(question), "s%u.service.consul SRV", below(5));
        renew();
        expect_equal_response(zone, other, question, round);
        assert_int_equal(store_read_end(&fixture.txn), 0);
    }
    dns_zone_free(zone);
    dns_zone_free(other);
}

/* Registers the service "huge", which has more instances than a query examines. */
static void register_huge_service(void)
{
    char node[32], address[32], own[32];

    dns_fixture_begin(&fixture);
    for (unsigned i = 0; i < DNS_INSTANCES_MAX + 100; i++) {
        (void)snprintf(node, sizeof(node), "huge-%u", i);
        (void)snprintf(address, sizeof(address), "10.9.%u.%u", i / 3 / 250, i / 3 % 250);
        (void)snprintf(own, sizeof(own), "10.8.%u.%u", i / 2 / 250, i / 2 % 250);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){.node = node,
                                                    .address = address,
                                                    .service = "huge",
                                                    .service_address = i % 4 == 0 ? own : NULL,
                                                    .tags = i % 5 == 0 ? "one two" : "two",
                                                    .port = i % 2,
                                                    .node_check = i % 7 == 0 ? "critical" : NULL});
    }
    dns_fixture_commit(&fixture);
}

/* A query examines at most DNS_INSTANCES_MAX instances of a service. A service with more instances
 * must be cached too, or every query would read all of them from the store. With the same random
 * seed, the cache must pick the same instances as an uncached lookup. */
static void large_services_are_cached(void **state)
{
    enum { QUESTIONS = 24 };
    static const char *const questions[] = {"huge.service.consul A", "huge.service.consul SRV",
                                            "one.huge.service.consul SRV",
                                            "two.huge.service.consul A"};
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    struct dns_zone *other = dns_zone_new(&fixture.config);

    (void)state;
    register_huge_service();
    dns_cache_flush(cached->cache);
    renew();
    for (unsigned i = 0; i < QUESTIONS; i++) {
        expect_equal_response(zone, other, questions[i % 4], i);
        assert_true(cached->instance_count > DNS_INSTANCES_MAX / 6);
        /* Every query after the first uses the cache. */
        assert_int_equal(cached->list[0]->cached != NULL, i > 0);
    }
    assert_int_equal(cached->instance_count, plain->instance_count);
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
    dns_zone_free(other);
}

/* Reverse lookups are cached too, including those without a result. The store is not read again
 * until dns_cache_renew reports a changed catalog. */
static void reverse_lookups_are_cached(void **state)
{
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    struct dns_zone *zone = dns_zone_new(&fixture.config);

    (void)state;
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "no\\name..", .address = "10.0.4.1"});
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "rev", .address = "10.0.4.1"});
    dns_cache_flush(cached->cache);
    renew();
    for (unsigned i = 0; i < 2; i++) {
        (void)respond(cached, zone, "2.4.0.10.in-addr.arpa PTR", 0, false, 1, out);
        assert_int_equal(out[3] & 0xf, DNS_NXDOMAIN);
    }
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_fixture_register(&fixture,
                         &(struct dns_fixture_entry){.node = "new", .address = "10.0.4.2"});
    for (unsigned renewed = 0; renewed < 2; renewed++) {
        store_read_begin(fixture.store, &fixture.txn);
        if (renewed == 1) {
            dns_cache_renew(cached->cache, &fixture.txn);
        }
        for (unsigned i = 0; i < 3; i++) {
            (void)respond(cached, zone, "2.4.0.10.in-addr.arpa PTR", 0, false, 1, out);
            assert_int_equal(out[3] & 0xf, renewed == 1 ? DNS_NOERROR : DNS_NXDOMAIN);
            (void)respond(cached, zone, "1.4.0.10.in-addr.arpa PTR", 0, false, 1, out);
            assert_int_equal(out[7], 1);
        }
        assert_int_equal(store_read_end(&fixture.txn), 0);
    }
    dns_zone_free(zone);
}

/* Each instance of the service "led" has the address "huge.service.consul", which names a large,
 * cached service. An SRV query for "led" must resolve that name only a
 * bounded number of times. */
static void cached_cname_targets_are_examined_within_a_bound(void **state)
{
    enum { LED = 40 };
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    char node[32];

    (void)state;
    register_huge_service();
    dns_fixture_begin(&fixture);
    for (unsigned i = 0; i < LED; i++) {
        (void)snprintf(node, sizeof(node), "led-%u", i);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){.node = node,
                                                    .address = "10.0.0.1",
                                                    .service = "led",
                                                    .service_address = "huge.service.consul"});
    }
    dns_fixture_commit(&fixture);
    dns_cache_flush(cached->cache);
    renew();
    for (unsigned i = 0; i < 2; i++) {
        (void)respond(cached, zone, "huge.service.consul A", 0, false, 1, out);
    }
    const size_t healthy = cached->instance_count;
    const size_t followed = (DNS_CHAIN_LOOKS_MAX + healthy - 1) / healthy;

    assert_in_range(followed, 1, LED - 1);
    for (unsigned i = 0; i < 2; i++) {
        assert_true(respond(cached, zone, "led.service.consul SRV", 0, true, 1, out) > 0);
        assert_int_equal(out[7], LED);
        assert_int_equal(out[10] << 8 | out[11], dns_zone_udp_answers_max(zone) * followed);
    }
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
}

/* Registers more services than the cache can hold, and one service that is too large for it. All of
 * them must still resolve, and those that fit must be cached. */
static void services_that_do_not_fit_are_read_from_the_store(void **state)
{
    enum { META_BYTES = 32 << 10, BIG = DNS_CACHE_BYTES / META_BYTES };
    static uint8_t out[DNS_MESSAGE_BYTES_MAX];
    static char meta[META_BYTES] = "key ";
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    char node[32], service[32], question[64];

    (void)state;
    memset(meta + strlen(meta), 'x', sizeof(meta) - strlen(meta) - 1);
    dns_fixture_begin(&fixture);
    for (unsigned i = 0; i < DNS_CACHE_SERVICES_MAX + 20; i++) {
        (void)snprintf(service, sizeof(service), "many-%u", i);
        dns_fixture_put(&fixture, &(struct dns_fixture_entry){
                                      .node = "many", .address = "10.0.0.1", .service = service});
    }
    for (unsigned i = 0; i < BIG; i++) {
        (void)snprintf(node, sizeof(node), "big-%u", i);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){
                            .node = node, .address = "10.0.0.1", .meta = meta, .service = "big"});
    }
    dns_fixture_commit(&fixture);
    dns_cache_flush(cached->cache);
    renew();
    for (unsigned i = 0; i < 3; i++) {
        (void)respond(cached, zone, "big.service.consul A", 0, false, 1, out);
        assert_int_equal(out[7], 1);
        assert_null(cached->list[0]->cached);
        /* The service is too large, so the cache holds only its name. */
        assert_in_range(cached->cache->arena_used, 1, 64);
    }
    for (unsigned i = 0; i < 2 * (DNS_CACHE_SERVICES_MAX + 20); i++) {
        (void)snprintf(question, sizeof(question), "many-%u.service.consul A", i / 2);
        assert_true(respond(cached, zone, question, 0, false, 1, out) > 0);
        assert_int_equal(out[7], 1);
        assert_int_equal(cached->list[0]->cached != NULL,
                         i % 2 == 1 && i / 2 < DNS_CACHE_SERVICES_MAX - 1);
    }
    assert_int_equal(cached->cache->slot_count, DNS_CACHE_SERVICES_MAX);
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
}

/* The repair of a damaged state can change a service without changing any Raft index. The count
 * that an earlier query has noted is then wrong. */
static void a_repaired_state_may_have_another_number_of_instances(void **state)
{
    struct dns_zone *zone = dns_zone_new(&fixture.config);
    struct dns_zone *other = dns_zone_new(&fixture.config);

    (void)state;
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "r1", .address = "10.0.0.1", .service = "repaired"});
    dns_fixture_register(&fixture, &(struct dns_fixture_entry){
                                       .node = "r2", .address = "10.0.0.2", .service = "repaired"});
    renew();
    for (size_t count = 1; count <= 3; count++) {
        dns_cache_flush(cached->cache);
        dns_cache_note(cached->cache, SLICE_LITERAL("repaired"), count);
        expect_equal_response(zone, other, "repaired.service.consul SRV", count);
    }
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
    dns_zone_free(other);
}

static int setup(void **state)
{
    (void)state;
    dns_fixture_open(&fixture);
    cached = dns_resolver_new();
    plain = dns_resolver_new();
    cached->cache = dns_cache_new();
    return cached->cache == NULL || plain == NULL;
}

static int teardown(void **state)
{
    (void)state;
    dns_cache_free(cached->cache);
    dns_resolver_free(cached);
    dns_resolver_free(plain);
    dns_fixture_close(&fixture);
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(responses_are_the_same_with_and_without_the_cache),
        cmocka_unit_test(a_service_stays_cached),
        cmocka_unit_test(checks_are_followed_without_reading_the_service_again),
        cmocka_unit_test(a_cached_service_is_correct_after_any_changes),
        cmocka_unit_test(reverse_lookups_are_cached),
        cmocka_unit_test(large_services_are_cached),
        cmocka_unit_test(cached_cname_targets_are_examined_within_a_bound),
        cmocka_unit_test(services_that_do_not_fit_are_read_from_the_store),
        cmocka_unit_test(a_repaired_state_may_have_another_number_of_instances),
    };

    return RUN_TESTS(argc, argv, tests, setup, teardown);
}
