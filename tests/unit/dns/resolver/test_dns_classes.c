/* Tests classes of queries that name servers are known to get wrong. Each test sends raw messages
 * to the resolver and checks the responses. The tests cover names, headers, EDNS, size limits,
 * letter case, label lengths, overlapping domains and record order. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "dns/resolver/dns_resolver.h"
#include "tests/unit/support/dns_fixture.h"
#include "tests/unit/support/unit.h"

#define BYTES(text) {(text), sizeof(text) - 1}
#define SIXTY_THREE "aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffggg"

/* The number of instances of the test services "sized", "ordered", "wide" and "led",
 * respectively. */
enum { SIZED = 40, SHUFFLED = 9, WIDE = 700, LED = 100 };

static struct dns_fixture fixture;
static struct dns_resolver *resolver;
static uint64_t random_state = 1;
static uint8_t out[DNS_MESSAGE_BYTES_MAX];

/* Resolves a query into `out` and returns the size of the response. All tests share one resolver,
 * to check that no state leaks from one response into the next. */
static size_t respond_raw(const struct dns_config *config, struct slice query, bool tcp)
{
    struct dns_zone *zone = dns_zone_new(config);
    size_t size;

    DNS_REQUIRE(zone != NULL);
    store_read_begin(fixture.store, &fixture.txn);
    size = dns_resolver_respond(resolver, zone, &fixture.txn, query.data, query.size, tcp,
                                DNS_FIXTURE_NOW_S, &random_state, out, sizeof(out));
    assert_int_equal(store_read_end(&fixture.txn), 0);
    dns_zone_free(zone);
    return size;
}

static const char *response_text(size_t size)
{
    static struct buffer text;

    buffer_clear(&text);
    dns_fixture_print(out, size, &text);
    return text.data;
}

static const char *resolve(const struct dns_config *config, const char *question)
{
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(question, 0, query, sizeof(query));

    return response_text(respond_raw(config, slice_from((const char *)query, size), false));
}

/* --- names --- */

/* Reads a two-label name through a chain of `jumps` compression pointers, each of which points to
 * the previous one. */
static void compression_pointer_chains_are_bounded(void **state)
{
    static const size_t jumps[] = {0, 1, 2, 126, 127, 128, 1000, 8000};
    static uint8_t message[DNS_HEADER_BYTES + 8 + 2 * 8000];

    (void)state;
    for (size_t i = 0; i < sizeof(jumps) / sizeof(jumps[0]); i++) {
        struct dns_name_text name;
        size_t size = DNS_HEADER_BYTES;
        size_t target = size;

        memset(message, 0, sizeof(message));
        memcpy(message + size, "\2ab\2cd", 7);
        size += 7;
        for (size_t jump = 0; jump < jumps[i]; jump++) {
            message[size] = (uint8_t)(0xc0 | (target >> 8));
            message[size + 1] = (uint8_t)target;
            target = size;
            size += 2;
        }
        struct dns_reader reader = dns_reader_from(message, size);

        reader.at += target;
        dns_reader_name(&reader, &name);
        assert_false(reader.failed);
        assert_int_equal(name.size, 7);
        assert_memory_equal(name.wire, "\2ab\2cd", 7);
        assert_int_equal(dns_reader_left(&reader), 0 + (jumps[i] == 0 ? size - target - 7 : 0));
    }
}

/* A label may contain any byte. This test puts a label with each byte value into each position of a
 * name. The response must echo the question unchanged, and the name must not match anything in the
 * catalog. */
static void a_label_may_contain_any_byte(void **state)
{
    static const struct {
        const char *name;
        struct slice before, after;
    } positions[] = {
        {"node", BYTES(""), BYTES("\4node\6consul\0")},
        {"service", BYTES(""), BYTES("\7service\6consul\0")},
        {"tag", BYTES(""), BYTES("\7ordered\7service\6consul\0")},
        {"RFC 2782", BYTES("\10_ordered"), BYTES("\7service\6consul\0")},
        {"keyword", BYTES("\2n1"), BYTES("\6consul\0")},
        {"datacenter", BYTES("\2n1\4node"), BYTES("\6consul\0")},
        {"digits", BYTES(""), BYTES("\4addr\6consul\0")},
        {"foreign", BYTES("\3www"), BYTES("\0")},
        {"reverse", BYTES(""), BYTES("\1x\1x\1x\7in-addr\4arpa\0")},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(positions) / sizeof(positions[0]); i++) {
        for (unsigned byte = 0; byte < 256; byte++) {
            uint8_t query[DNS_UDP_BYTES_DEFAULT];
            struct dns_writer writer = {.data = query, .limit = sizeof(query)};

            dns_writer_bytes(&writer, "\x12\x34\1\0\0\1\0\0\0\0\0\0", DNS_HEADER_BYTES);
            dns_writer_bytes(&writer, positions[i].before.data, positions[i].before.size);
            dns_writer_u8(&writer, 3);
            dns_writer_u8(&writer, '_');
            dns_writer_u8(&writer, (uint8_t)byte);
            dns_writer_u8(&writer, 'z');
            dns_writer_bytes(&writer, positions[i].after.data, positions[i].after.size);
            dns_writer_bytes(&writer, "\0\1\0\1", 4);
            const size_t size = respond_raw(
                &fixture.config, slice_from((const char *)query, writer.size), byte % 2 == 0);

            if (size < writer.size || memcmp(out + DNS_HEADER_BYTES, query + DNS_HEADER_BYTES,
                                             writer.size - DNS_HEADER_BYTES) != 0) {
                fail_msg("%s, byte %u: the question is not echoed", positions[i].name, byte);
            }
            const unsigned rcode = out[3] & 0xf;

            /* Consul returns an empty NOERROR response for a hexadecimal address of odd length. */
            if (rcode != DNS_NXDOMAIN && rcode != DNS_REFUSED && rcode != DNS_SERVFAIL &&
                !(rcode == DNS_NOERROR && out[7] == 0 &&
                  strcmp(positions[i].name, "digits") == 0)) {
                fail_msg("%s, byte %u: rcode %u", positions[i].name, byte, rcode);
            }
            (void)response_text(size); /* This aborts if the response is malformed. */
        }
    }
}

/* Names are case-insensitive, and the response keeps the letter case of the query. See
 * hashicorp/consul#12444. */
static void names_are_case_insensitive_and_their_case_is_echoed(void **state)
{
    static const struct {
        const char *name, *data;
    } cases[] = {
        {"n1.node.dc1.consul", "10.0.0.1"},
        {"first.ordered.service.consul", "10.4.0.1"},
        {"_ordered._first.service.dc1.consul", "10.4.0.1"},
        {"0a00000b.addr.consul", "10.0.0.11"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        for (unsigned iteration = 0; iteration < 64; iteration++) {
            char name[128], question[160], wanted[320];
            const size_t size = strlen(cases[i].name);

            for (size_t j = 0; j <= size; j++) {
                const bool upper = ((iteration * 0x9e3779b1u) >> (j % 29)) & 1;
                const char c = cases[i].name[j];

                name[j] = (char)(upper && c >= 'a' && c <= 'z' ? c - 32 : c);
            }
            (void)snprintf(question, sizeof(question), "%s A", name);
            const char *owner = name;
            char lower[128];

            /* Consul returns .addr names in lower case. */
            if (strstr(cases[i].name, "addr") != NULL) {
                (void)snprintf(lower, sizeof(lower), "%s", cases[i].name);
                owner = lower;
            }
            (void)snprintf(wanted, sizeof(wanted), "NOERROR aa rd|an %s 0 A %s", owner,
                           cases[i].data);
            assert_string_equal(resolve(&fixture.config, question), wanted);
        }
    }
}

/* A label has at most 63 bytes. A longer name can be registered in the catalog, but has no DNS
 * name. See hashicorp/consul#12535. */
static void labels_have_63_bytes_at_most(void **state)
{
    const char *response;

    (void)state;
    assert_string_equal(resolve(&fixture.config, SIXTY_THREE ".node.consul A"),
                        "NOERROR aa rd|an " SIXTY_THREE ".node.consul 0 A 10.0.1.63");
    assert_string_equal(resolve(&fixture.config, SIXTY_THREE ".service.consul A"),
                        "NOERROR aa rd|an " SIXTY_THREE ".service.consul 0 A 10.0.1.63");
    assert_string_equal(resolve(&fixture.config, SIXTY_THREE ".long.service.consul A"),
                        "NOERROR aa rd|an " SIXTY_THREE ".long.service.consul 0 A 10.0.1.63");
    /* One of the service's two nodes has a name that is too long. That node appears in A records
     * but not as an SRV target. */
    response = resolve(&fixture.config, "long.service.consul A");
    assert_non_null(strstr(response, "10.0.1.63"));
    assert_non_null(strstr(response, "10.0.1.64"));
    response = resolve(&fixture.config, "long.service.consul SRV");
    assert_non_null(strstr(response, SIXTY_THREE ".node.dc1.consul"));
    assert_null(strstr(response, "10.0.1.64"));
    assert_null(strstr(response, "|an long.service.consul 0 SRV 1 1 2 "));
}

/* --- headers --- */

static void unusual_headers_are_handled(void **state)
{
    static const uint8_t question[] = "\2n1\4node\6consul\0\0\1\0\1";
    uint8_t query[DNS_UDP_BYTES_DEFAULT];

    (void)state;
    memcpy(query + DNS_HEADER_BYTES, question, sizeof(question) - 1);
    const size_t size = DNS_HEADER_BYTES + sizeof(question) - 1;

    /* Try all values of the 16 flag bits. Of the values with QR set, try only a sample. */
    for (unsigned flags = 0; flags <= UINT16_MAX; flags += flags < 0x8000 ? 1 : 61) {
        const unsigned opcode = (flags >> DNS_OPCODE_SHIFT) & 0xf;

        memcpy(query, "\x12\x34\0\0\0\1\0\0\0\0\0\0", DNS_HEADER_BYTES);
        query[2] = (uint8_t)(flags >> 8);
        query[3] = (uint8_t)flags;
        if (flags % 13 != 0 && opcode != DNS_OPCODE_QUERY) {
            continue; /* Other opcodes all behave alike, so a sample is enough. */
        }
        const size_t response =
            respond_raw(&fixture.config, slice_from((const char *)query, size), false);
        const unsigned got = (unsigned)(out[2] << 8) | out[3];

        if ((flags & DNS_FLAG_QR) != 0) {
            assert_int_equal(response,
                             0); /* Responding to a response could start an endless loop. */
            continue;
        }
        assert_true(response >= DNS_HEADER_BYTES);
        assert_true((got & DNS_FLAG_QR) != 0);
        assert_int_equal((got >> DNS_OPCODE_SHIFT) & 0xf, opcode);
        assert_int_equal(got & 0x60, 0); /* Z and AD are never set. */
        if (opcode == DNS_OPCODE_QUERY) {
            assert_int_equal(got & (DNS_FLAG_RD | DNS_FLAG_CD),
                             flags & (DNS_FLAG_RD | DNS_FLAG_CD));
            assert_int_equal(got & 0xf, DNS_NOERROR);
            assert_true((got & DNS_FLAG_AA) != 0);
        } else if (opcode != DNS_OPCODE_NOTIFY) {
            assert_int_equal(got & 0xf, DNS_NOTIMP);
        }
    }
}

static void unusual_counts_classes_and_trailing_bytes_are_handled(void **state)
{
#define N1 "\2n1\4node\6consul\0"
    static const struct {
        const char *name;
        struct slice query;
        int rcode; /* -1 if no response is expected */
    } cases[] = {
        {"no question", BYTES("\x12\x34\1\0\0\0\0\0\0\0\0\0"), DNS_FORMERR},
        {"two questions", BYTES("\x12\x34\1\0\0\2\0\0\0\0\0\0" N1 "\0\1\0\1" N1 "\0\1\0\1"),
         DNS_FORMERR},
        {"65535 questions", BYTES("\x12\x34\1\0\xff\xff\0\0\0\0\0\0" N1 "\0\1\0\1"), DNS_FORMERR},
        {"65535 answers", BYTES("\x12\x34\1\0\0\1\xff\xff\0\0\0\0" N1 "\0\1\0\1"), DNS_FORMERR},
        {"65535 additional", BYTES("\x12\x34\1\0\0\1\0\0\0\0\xff\xff" N1 "\0\1\0\1"), DNS_FORMERR},
        {"class CH", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1\0\3"), DNS_NOERROR},
        {"class ANY", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1\0\xff"), DNS_NOERROR},
        {"class 0", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1\0\0"), DNS_NOERROR},
        {"type 0", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\0\0\1"), DNS_NOERROR},
        {"type 65535", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\xff\xff\0\1"), DNS_NOERROR},
        {"zeros behind", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1\0\1\0\0\0\0\0\0\0\0"),
         DNS_NOERROR},
        {"a message behind",
         BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1\0\1\x12\x34\1\0\0\1\0\0\0\0\0\0" N1
               "\0\1\0\1"),
         DNS_NOERROR},
        {"no class", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0\1"), DNS_NOERROR},
        {"half a class", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\1" N1 "\0\1\0"), DNS_NOERROR},
        {"half a type", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0\0" N1 "\0"), DNS_FORMERR},
        {"11 bytes", BYTES("\x12\x34\1\0\0\1\0\0\0\0\0"), -1},
        {"nothing", BYTES(""), -1},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        for (int tcp = 0; tcp < 2; tcp++) {
            const size_t size = respond_raw(&fixture.config, cases[i].query, tcp != 0);
            const int rcode = size == 0 ? -1 : out[3] & 0xf;

            if (rcode != cases[i].rcode) {
                fail_msg("%s: rcode %d, want %d", cases[i].name, rcode, cases[i].rcode);
            }
        }
    }
}

/* --- EDNS --- */

/* Tests unusual OPT records. As recorded from Consul, any EDNS version is treated as 0, and the
 * last OPT record counts. */
static void unusual_opt_records_are_handled(void **state)
{
#define QUERY(answers, authorities, additionals)                                                   \
    "\x12\x34\1\0\0\1\0" answers "\0" authorities "\0" additionals N1 "\0\1\0\1"
#define OPT(size, rest) "\0\0\51" size rest
    static const struct {
        const char *name;
        struct slice query;
        int rcode;
        const char *edns; /* NULL if the response must have no OPT record */
    } cases[] = {
        {"none", BYTES(QUERY("\0", "\0", "\0")), DNS_NOERROR, NULL},
        {"version 0", BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\0\0\0\0\0")), DNS_NOERROR,
         "edns 1232"},
        {"version 1", BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\1\0\0\0\0")), DNS_NOERROR,
         "edns 1232"},
        {"version 255", BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\xff\0\0\0\0")), DNS_NOERROR,
         "edns 1232"},
        {"extended rcode", BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\xff\0\0\0\0\0")),
         DNS_NOERROR, "edns 1232"},
        {"size 0", BYTES(QUERY("\0", "\0", "\1") OPT("\0\0", "\0\0\0\0\0\0")), DNS_NOERROR,
         "edns 0"},
        {"size 511", BYTES(QUERY("\0", "\0", "\1") OPT("\1\xff", "\0\0\0\0\0\0")), DNS_NOERROR,
         "edns 511"},
        {"size 65535", BYTES(QUERY("\0", "\0", "\1") OPT("\xff\xff", "\0\0\0\0\0\0")), DNS_NOERROR,
         "edns 65535"},
        {"two",
         BYTES(QUERY("\0", "\0", "\2") OPT("\4\xd0", "\0\0\0\0\0\0") OPT("\x10\0", "\0\0\0\0\0\0")),
         DNS_NOERROR, "edns 4096"},
        {"three",
         BYTES(QUERY("\0", "\0", "\3") OPT("\4\xd0", "\0\0\0\0\0\0") OPT("\4\xd0", "\0\0\0\0\0\0")
                   OPT("\4\xd0", "\0\0\0\0\0\0")),
         DNS_FORMERR, NULL},
        {"in the answer section", BYTES(QUERY("\1", "\0", "\0") OPT("\4\xd0", "\0\0\0\0\0\0")),
         DNS_NOERROR, NULL},
        {"in the authority section", BYTES(QUERY("\0", "\1", "\0") OPT("\4\xd0", "\0\0\0\0\0\0")),
         DNS_NOERROR, NULL},
        {"unknown option",
         BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\0\0\0\0\6\xfd\xe9\0\2hi")), DNS_NOERROR,
         "edns 1232"},
        {"empty option", BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\0\0\0\0\4\0\3\0\0")),
         DNS_NOERROR, "edns 1232"},
        {"option longer than its record",
         BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\0\0\0\0\4\0\3\0\1")), DNS_FORMERR, NULL},
        {"record longer than the message",
         BYTES(QUERY("\0", "\0", "\1") OPT("\4\xd0", "\0\0\0\0\0\1")), DNS_FORMERR, NULL},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const size_t size = respond_raw(&fixture.config, cases[i].query, false);

        assert_true(size >= DNS_HEADER_BYTES);
        const char *response = response_text(size);
        const char *edns = strstr(response, "edns ");
        const size_t edns_bytes = edns == NULL ? 0 : strcspn(edns, "|");

        if ((out[3] & 0xf) != cases[i].rcode || (edns == NULL) != (cases[i].edns == NULL) ||
            (edns != NULL && (edns_bytes != strlen(cases[i].edns) ||
                              strncmp(edns, cases[i].edns, edns_bytes) != 0))) {
            fail_msg("%s: %s", cases[i].name, response);
        }
    }
}

/* --- sizes --- */

static size_t count_of(const char *text, const char *part)
{
    size_t count = 0;

    for (const char *at = strstr(text, part); at != NULL; at = strstr(at + 1, part)) {
        count++;
    }
    return count;
}

static size_t query_sized(const struct dns_config *config, const char *question, bool tcp,
                          uint16_t edns_size)
{
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    const size_t size = dns_fixture_query(question, edns_size, query, sizeof(query));

    return respond_raw(config, slice_from((const char *)query, size), tcp);
}

/* Tries every EDNS buffer size from 513 bytes to just above the size of the full response. The
 * response must be complete exactly when it fits, must never exceed the buffer, and must never be
 * empty. A shortened response must have TC set when the configuration or the query type requires
 * it. See hashicorp/consul#10009. */
static void responses_fit_the_buffer_size_exactly(void **state)
{
    static const struct {
        const char *question;
        bool always_sets_tc; /* TC is set even without enable_truncate */
    } cases[] = {
        {"sized.service.consul A", false},
        {"sized.service.consul SRV", false},
        {"chatty.node.consul TXT", true},
    };
    struct dns_config config = fixture.config;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const size_t whole = query_sized(&config, cases[i].question, true, 4096);
        const size_t records = count_of(response_text(whole), "|an ");

        assert_in_range(whole, 600, 4000);
        for (size_t limit = whole + 40; limit > 512; limit--) {
            config.enable_truncate = limit % 2 == 0;
            const size_t size = query_sized(&config, cases[i].question, false, (uint16_t)limit);
            const size_t got = count_of(response_text(size), "|an ");
            const bool fits = limit >= whole;
            const bool sets_tc = (out[2] & 2) != 0;

            if (size > limit || got == 0 || (got == records && size == whole) != fits) {
                fail_msg("%s, %zu: %zu bytes, %zu of %zu, whole %zu", cases[i].question, limit,
                         size, got, records, whole);
            }
            if (sets_tc != (got < records && (config.enable_truncate || cases[i].always_sets_tc))) {
                fail_msg("%s, %zu: TC is wrong, %zu of %zu", cases[i].question, limit, got,
                         records);
            }
        }
    }
}

/* The service "both" has four instances on one node. Two use the node's IP address, and two have
 * the node's DNS name as their address, so all SRV records have the same target. A response that is
 * shortened to three of them must contain the target's A record only once. */
static void equal_names_from_different_sources_are_merged(void **state)
{
    (void)state;
    for (int i = 0; i < 50; i++) {
        const char *response = resolve(&fixture.config, "both.service.consul SRV");

        assert_int_equal(count_of(response, "|an "), 3);
        assert_int_equal(count_of(response, "|ar n1.node.dc1.consul 0 A 10.0.0.1"), 1);
    }
}

/* A TCP response contains as many records as its 16-bit length field allows. The EDNS buffer size
 * does not apply. */
static void tcp_responses_are_limited_only_by_the_length_field(void **state)
{
    struct dns_config config = fixture.config;

    (void)state;
    for (uint16_t edns_size = 0; edns_size <= 1024; edns_size = (uint16_t)(edns_size + 512)) {
        for (int sets_tc = 0; sets_tc < 2; sets_tc++) {
            config.enable_truncate = sets_tc != 0;
            size_t size = query_sized(&config, "wide.service.consul A", true, edns_size);

            assert_int_equal(count_of(response_text(size), "|an "), WIDE);
            assert_int_equal(out[2] & 2, 0);
            size = query_sized(&config, "wide.service.consul SRV", true, edns_size);
            const size_t records = count_of(response_text(size), "|an ");

            assert_in_range(size, DNS_TCP_BYTES_MAX - 200, DNS_MESSAGE_BYTES_MAX);
            assert_in_range(records, WIDE / 2, WIDE - 1);
            assert_int_equal(count_of(response_text(size), " A 10.6."), records);
            assert_int_equal((out[2] & 2) != 0, sets_tc);
        }
    }
}

/* Each instance of the service "led" has the address "wide.service.consul", which names a large
 * service. An SRV query for "led" must resolve that name only a bounded number of times, because
 * each time reads many instances from the store. */
static void cname_targets_are_read_within_a_bound(void **state)
{
    enum {
        READS_MAX = DNS_CHAIN_LOOKS_MAX / DNS_CHAIN_READ_LOOKS,
        LED_TO_MAX = (READS_MAX + WIDE - 1) / WIDE,
        ADDRESSES = 3
    };
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    const size_t query_size = dns_fixture_query("led.service.consul SRV", 0, query, sizeof(query));

    (void)state;
    assert_in_range(LED_TO_MAX, 1, LED - 1);
    /* Query twice, to check that each query gets the full allowance. */
    for (unsigned iteration = 0; iteration < 2; iteration++) {
        const size_t size =
            respond_raw(&fixture.config, slice_from((const char *)query, query_size), true);

        assert_true(size > DNS_HEADER_BYTES);
        assert_int_equal(out[6] << 8 | out[7], LED);
        assert_int_equal(out[10] << 8 | out[11], ADDRESSES * LED_TO_MAX);
    }
}

/* --- domains --- */

/* Known cause of bugs: the domain overlaps with the alternative domain or the datacenter name
 * (hashicorp/consul#10431, #11348, #14679, #17160). */
static void overlapping_domains_are_resolved(void **state)
{
    static const struct {
        const char *domain, *alt_domain, *datacenter, *name;
        bool found;
    } cases[] = {
        {"consul", "", "dc1", "n1.node.dc1.dc.consul A", true},
        {"consul", "", "dc1", "n1.node.DC1.Dc.consul A", true},
        {"consul", "", "dc1", "n1.node.dc2.dc.consul A", false},
        {"consul", "", "dc1", "n1.node.dc1.dc.dc.consul A", false},
        {"consul", "", "dc1", "n1.node.dc1.ns.consul A", false},
        {"consul", "", "dc1", "n1.node.dc1.peer.consul A", false},
        {"consul", "", "dc", "n1.node.dc.consul A", true},
        {"consul", "", "dc", "n1.node.dc.dc.consul A", true},
        /* The domain has the same name as the datacenter. */
        {"dc1", "", "dc1", "n1.node.dc1 A", true},
        {"dc1", "", "dc1", "n1.node.dc1.dc1 A", true},
        {"consul", "dc1", "dc1", "n1.node.dc1.dc1 A", true},
        {"consul", "dc1", "dc1", "n1.node.dc1.consul A", true},
        /* One domain is a subdomain of the other. The longer match wins. */
        {"consul", "dc1.consul", "dc1", "n1.node.dc1.consul A", true},
        {"consul", "dc1.consul", "dc1", "n1.node.dc1.dc1.consul A", true},
        {"consul", "dc1.consul", "dc1", "n1.node.consul A", true},
        {"dc1.consul", "consul", "dc1", "n1.node.consul A", true},
        {"dc1.consul", "consul", "dc1", "n1.node.dc1.consul A", true},
        {"consul", "test.consul", "dc1", "n1.node.test.consul A", true},
        {"consul", "test.consul", "dc1", "n1.node.dc1.test.consul A", true},
        /* The domain must match whole labels, not just the end of a label. */
        {"consul", "", "my-consul", "n1.node.my-consul.consul A", true},
        {"consul", "", "dc1", "n1.node.my-consul A", false},
        {"consul", "", "dc1", "n1.node.myconsul A", false},
        /* The root domain, written as "" and as ".". */
        {"", "", "dc1", "n1.node A", true},
        {".", "", "dc1", "n1.node.dc1 A", true},
        {".", "", "dc1", "n1.node.dc2 A", false},
        {".", "", "dc1", "n1.node.consul A", false},
        {".", "consul", "dc1", "n1.node.consul A", true},
        {"consul", ".", "dc1", "n1.node A", false},
        /* Keywords such as "node" are used as the domain or the datacenter. */
        {"node", "", "dc1", "n1.node.node A", true},
        {"node", "", "node", "n1.node.node.node A", false}, /* looks up the node "n1.node" */
        {"service", "", "dc1", "n1.node.service A", true},
        {"consul", "", "node", "n1.node.node.consul A", false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct dns_config config = fixture.config;

        config.domain = cases[i].domain;
        config.alt_domain = cases[i].alt_domain;
        config.datacenter = cases[i].datacenter;
        const char *response = resolve(&config, cases[i].name);

        if ((strstr(response, " A 10.0.0.1") != NULL) != cases[i].found) {
            fail_msg("%s, %s, %s: %s: %s", cases[i].domain, cases[i].alt_domain,
                     cases[i].datacenter, cases[i].name, response);
        }
    }
}

/* If the configured domain is the DNS root, every name except reverse names belongs to the
 * domain. */
static void the_root_may_be_the_domain(void **state)
{
    struct dns_config config = fixture.config;

    (void)state;
    config.domain = ".";
    assert_string_equal(resolve(&config, "any.thing.example A"),
                        "NXDOMAIN aa rd|ns  0 SOA ns hostmaster 1700000000 3600 600 86400 0");
    assert_string_equal(resolve(&config, "consul.service SRV"),
                        "NOERROR aa rd|an consul.service 0 SRV 1 1 8300 n1.node.dc1"
                        "|ar n1.node.dc1 0 A 10.0.0.1");
    assert_string_equal(resolve(&config, "1.0.0.10.in-addr.arpa PTR"),
                        "NOERROR aa rd|an 1.0.0.10.in-addr.arpa 0 PTR n1.node.dc1");
    assert_string_equal(resolve(&config, "x.arpa A"), "SERVFAIL rd ra");
}

/* The domain must be short enough that the names derived from it, such as hostmaster.DOMAIN, stay
 * within the length limit. */
static void the_length_of_the_domain_is_limited(void **state)
{
    struct dns_config config = fixture.config;
    char domain[DNS_NAME_BYTES_MAX];
    char question[DNS_NAME_BYTES_MAX + 8];

    (void)state;
    (void)snprintf(domain, sizeof(domain), "%s.%s.%s.%.50s", SIXTY_THREE, SIXTY_THREE, SIXTY_THREE,
                   /* The domain has 242 bytes, so hostmaster.DOMAIN has the maximum of 253. */
                   SIXTY_THREE);
    config.domain = domain;
    (void)snprintf(question, sizeof(question), "%s SOA", domain);
    assert_non_null(strstr(resolve(&config, question), " SOA ns."));
    domain[strlen(domain)] = 'x';
    domain[strlen(SIXTY_THREE) * 3 + 3 + 51] = '\0';
    assert_null(dns_zone_new(&config));
    config.domain = "consul";
    config.alt_domain = domain;
    /* An alt_domain may be longer, and then has the SOA of the domain. */
    (void)snprintf(question, sizeof(question), "%s A", domain);
    assert_non_null(strstr(resolve(&config, question), "|ns consul 0 SOA ns.consul "));
}

/* If ACLs deny everything, all catalog names appear not to exist. Names that need no catalog lookup
 * still resolve. See hashicorp/consul#17936. */
static void names_denied_by_acls_do_not_exist(void **state)
{
#define SOA "|ns consul 0 SOA ns.consul hostmaster.consul 1700000000 3600 600 86400 0"
    static const struct {
        const char *question, *response;
    } cases[] = {
        {"n1.node.consul A", "NXDOMAIN aa rd" SOA},
        {"n1.node.consul TXT", "NXDOMAIN aa rd" SOA},
        {"ordered.service.consul SRV", "NXDOMAIN aa rd" SOA},
        {"first.ordered.service.consul A", "NXDOMAIN aa rd" SOA},
        {"1.0.0.10.in-addr.arpa PTR", "NXDOMAIN aa rd"},
        {"consul NS", "NOERROR aa rd"},
        {"0a000001.addr.consul A", "NOERROR aa rd|an 0a000001.addr.consul 0 A 10.0.0.1"},
    };
    struct dns_config config = fixture.config;

    (void)state;
    struct buffer none = {0};

    permissions_put_head(&none, SLICE_EMPTY, 0, false);
    config.restricted = true;
    config.permissions = buffer_slice(&none);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        assert_string_equal(resolve(&config, cases[i].question), cases[i].response);
    }
    buffer_deinit(&none);
}

/* --- order --- */

/* Returns Pearson's chi-squared statistic for counts that should all be equal. */
static double chi_square(const unsigned *counts, size_t count, unsigned total)
{
    const double wanted = (double)total / (double)count;
    double sum = 0;

    for (size_t i = 0; i < count; i++) {
        const double difference = (double)counts[i] - wanted;

        sum += difference * difference / wanted;
    }
    return sum;
}

/* Each instance must appear at each position equally often, even if a response contains only three
 * instances. The seed is fixed, so the test is deterministic. */
static void the_order_is_uniform(void **state)
{
    enum { ITERATIONS = 3600 };
    static const struct {
        const char *question;
        bool tcp;
        size_t returned;
    } cases[] = {{"ordered.service.consul A", false, 3},
                 {"ordered.service.consul A", true, SHUFFLED},
                 {"ordered.service.consul SRV", false, 3},
                 {"ordered.service.consul SRV", true, SHUFFLED}};
    const double bound = 31.8; /* chi-squared critical value for 8 degrees of freedom, p = 0.0001 */

    (void)state;
    struct dns_zone *zone = dns_zone_new(&fixture.config);

    assert_non_null(zone);
    for (int cached = 0; cached < 2; cached++) { /* Run without the cache first, then with it. */
        store_read_begin(fixture.store, &fixture.txn);
        if (cached != 0) {
            resolver->cache = dns_cache_new();
            dns_cache_renew(resolver->cache, &fixture.txn);
        }
        for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
            unsigned counts[SHUFFLED][SHUFFLED] = {{0}};
            uint8_t query[DNS_UDP_BYTES_DEFAULT];
            const size_t size = dns_fixture_query(cases[i].question, 0, query, sizeof(query));

            for (unsigned iteration = 0; iteration < ITERATIONS; iteration++) {
                (void)dns_resolver_respond(resolver, zone, &fixture.txn, query, size, cases[i].tcp,
                                           DNS_FIXTURE_NOW_S, &random_state, out, sizeof(out));
                assert_int_equal(resolver->answer_count >= cases[i].returned, 1);
                for (size_t position = 0; position < cases[i].returned; position++) {
                    const struct dns_record *record = &resolver->answers[position];
                    const unsigned number =
                        record->type == DNS_SRV ? record->srv.port : record->address[3];

                    assert_in_range(number, 1, SHUFFLED);
                    counts[position][number - 1]++;
                }
            }
            for (size_t position = 0; position < cases[i].returned; position++) {
                const double found = chi_square(counts[position], SHUFFLED, ITERATIONS);

                if (found > bound) {
                    fail_msg("%s, place %zu: %f", cases[i].question, position, found);
                }
            }
        }
        assert_int_equal(store_read_end(&fixture.txn), 0);
    }
    dns_cache_free(resolver->cache);
    resolver->cache = NULL;
    dns_zone_free(zone);
}

static int setup(void **state)
{
    static const struct dns_fixture_entry entries[] = {
        {.node = "n1", .address = "10.0.0.1", .service = "consul", .port = 8300},
        {.node = "n1", .address = "10.0.0.1", .service = "both", .id = "b1", .port = 1},
        {.node = "n1", .address = "10.0.0.1", .service = "both", .id = "b2", .port = 2},
        {.node = "n1",
         .address = "10.0.0.1",
         .service = "both",
         .id = "b3",
         .service_address = "n1.node.dc1.consul",
         .port = 3},
        {.node = "n1",
         .address = "10.0.0.1",
         .service = "both",
         .id = "b4",
         .service_address = "n1.node.dc1.consul",
         .port = 4},
        {.node = SIXTY_THREE, .address = "10.0.1.63", .service = SIXTY_THREE, .port = 1},
        {.node = SIXTY_THREE,
         .address = "10.0.1.63",
         .service = "long",
         .tags = SIXTY_THREE,
         .port = 1},
        {.node = SIXTY_THREE "h", .address = "10.0.1.64", .service = "long", .port = 2},
    };
    char node[96], address[32], meta[2048] = "";

    (void)state;
    resolver = dns_resolver_new();
    assert_non_null(resolver);
    dns_fixture_open(&fixture);
    dns_fixture_begin(&fixture);
    for (size_t i = 0; i < sizeof(entries) / sizeof(entries[0]); i++) {
        dns_fixture_put(&fixture, &entries[i]);
    }
    for (unsigned i = 1; i <= SIZED; i++) {
        (void)snprintf(node, sizeof(node), "s%u", i);
        (void)snprintf(address, sizeof(address), "10.3.0.%u", i);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){
                            .node = node, .address = address, .service = "sized", .port = i});
    }
    for (unsigned i = 1; i <= SHUFFLED; i++) {
        (void)snprintf(node, sizeof(node), "o%u", i);
        (void)snprintf(address, sizeof(address), "10.4.0.%u", i);
        dns_fixture_put(&fixture, &(struct dns_fixture_entry){.node = node,
                                                              .address = address,
                                                              .service = "ordered",
                                                              .tags = i == 1 ? "first" : NULL,
                                                              .port = i});
    }
    for (unsigned i = 0; i < WIDE; i++) {
        (void)snprintf(node, sizeof(node), "%060u", i);
        (void)snprintf(address, sizeof(address), "10.6.%u.%u", i / 256, i % 256);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){
                            .node = node, .address = address, .service = "wide", .port = 1});
    }
    for (uint32_t i = 0; i < LED; i++) {
        (void)snprintf(node, sizeof(node), "led%u", i);
        dns_fixture_put(&fixture,
                        &(struct dns_fixture_entry){.node = node,
                                                    .address = "10.0.0.8",
                                                    .service = "led",
                                                    .service_address = "wide.service.consul",
                                                    .port = i + 1});
    }
    for (unsigned i = 0; i < 20; i++) {
        (void)snprintf(meta + strlen(meta), sizeof(meta) - strlen(meta), "%skey%u %060u",
                       i == 0 ? "" : " ", i, i);
    }
    dns_fixture_put(&fixture, &(struct dns_fixture_entry){
                                  .node = "chatty", .address = "10.0.0.9", .meta = meta});
    dns_fixture_commit(&fixture);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    dns_resolver_free(resolver);
    dns_fixture_close(&fixture);
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(compression_pointer_chains_are_bounded),
        cmocka_unit_test(a_label_may_contain_any_byte),
        cmocka_unit_test(names_are_case_insensitive_and_their_case_is_echoed),
        cmocka_unit_test(labels_have_63_bytes_at_most),
        cmocka_unit_test(unusual_headers_are_handled),
        cmocka_unit_test(unusual_counts_classes_and_trailing_bytes_are_handled),
        cmocka_unit_test(unusual_opt_records_are_handled),
        cmocka_unit_test(responses_fit_the_buffer_size_exactly),
        cmocka_unit_test(equal_names_from_different_sources_are_merged),
        cmocka_unit_test(tcp_responses_are_limited_only_by_the_length_field),
        cmocka_unit_test(cname_targets_are_read_within_a_bound),
        cmocka_unit_test(overlapping_domains_are_resolved),
        cmocka_unit_test(the_root_may_be_the_domain),
        cmocka_unit_test(the_length_of_the_domain_is_limited),
        cmocka_unit_test(names_denied_by_acls_do_not_exist),
        cmocka_unit_test(the_order_is_uniform),
    };

    return RUN_TESTS(argc, argv, tests, setup, teardown);
}
