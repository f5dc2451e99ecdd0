/* Gives every combination of a tie's flags to each reader of an instance, and expects the same
 * result from all of them. Also tests how the feed's record can be extended. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/util/macros.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/cluster/feed/feed_record.h"
#include "server/cluster/feed/subscription.h"
#include "server/net/http/protobuf.h"
#include "tests/unit/support/pinned.h"
#include "tests/unit/support/records_fixture.h"
#include "tests/unit/support/unit.h"

#define NODE SLICE_LITERAL("db1")
#define SERVICE SLICE_LITERAL("pg")
#define ID SLICE_LITERAL("pg/a")

enum {
    SHOWN_FLAGS = PRIMARY_DECLARED | PRIMARY_OMITTED | PRIMARY_KEPT | PRIMARY_EXCUSED |
                  PRIMARY_LAGGING | PRIMARY_NO_READERS,
    ALL_FLAGS = 2 * PRIMARY_NO_READERS - 1,
    NEVER = 2 * PRIMARY_NO_READERS, /* No tie has this flag. */
};

/* The instance has all these tags. */
static const struct lookup {
    const char *tag;
    unsigned hidden_by;
} lookups[] = {{"master", PRIMARY_OMITTED},
               {"standby-leader", PRIMARY_OMITTED},
               {"replica", PRIMARY_LAGGING},
               {"ssd", 0}};

/* The states of serfHealth, the instance's check, and another check of the node. */
static const struct situation {
    const char *serf, *own, *other;
    unsigned needs; /* The flags without which no lookup returns the instance. */
} situations[] = {
    {"passing", "passing", "passing", 0},
    {"critical", "passing", "passing", PRIMARY_KEPT},
    {"passing", "critical", "passing", PRIMARY_EXCUSED},
    {"critical", "critical", "passing", PRIMARY_KEPT | PRIMARY_EXCUSED},
    {"passing", "passing", "critical", NEVER},
};

static bool is_expected(unsigned flags, const struct situation *situation,
                        const struct lookup *lookup)
{
    const unsigned former = PRIMARY_DECLARED | PRIMARY_OMITTED;

    return (flags & former) != former && (flags & PRIMARY_NO_READERS) == 0 &&
           (flags & lookup->hidden_by) == 0 && (flags & situation->needs) == situation->needs;
}

/* A store with a DNS thread's cache, which must notice every change. */
struct resolving {
    struct store *store;
    struct dns_resolver *resolver;
    struct dns_zone *zone;
};

static struct {
    struct http_fixture server;
    struct resolving own, mirror;
    struct buffer body;
} world;

/* --- the server's state --- */

static struct slice get(const char *format, const char *argument)
{
    char line[128];

    (void)snprintf(line, sizeof(line), format, argument);
    assert_int_equal(records_query(&world.server, line, SLICE_EMPTY, &world.body), 200);
    return buffer_slice(&world.body);
}

static void put(const char *line, struct buffer *json)
{
    assert_int_equal(records_query(&world.server, line, buffer_slice(json), &world.body), 200);
    buffer_deinit(json);
}

static void set_situation(const struct situation *situation)
{
    struct buffer json = {0};

    buffer_printf(
        &json,
        "{\"Node\":\"db1\",\"Address\":\"10.0.0.1\",\"Service\":{\"ID\":\"pg/a\","
        "\"Service\":\"pg\",\"Tags\":[\"master\",\"standby-leader\",\"replica\",\"ssd\"]},"
        "\"Checks\":[{\"Name\":\"serfHealth\",\"Status\":\"%s\"},"
        "{\"Name\":\"own\",\"ServiceID\":\"pg/a\",\"Status\":\"%s\"},"
        "{\"Name\":\"other\",\"Status\":\"%s\"}]}",
        situation->serf, situation->own, situation->other);
    put("PUT /v1/catalog/register", &json);
}

/* The rule for the primary's name is off, so no command changes this tie. */
static void set_flags(unsigned flags)
{
    struct consensus *consensus = &world.server.consensus;
    struct buffer record = {0};
    struct primary_key key;

    primary_tie_encode(&record,
                       &(struct primary_tie){.node = NODE,
                                             .service_id = ID,
                                             .service = SERVICE,
                                             .leader_key = SLICE_LITERAL("service/pg/leader"),
                                             .member = SLICE_LITERAL("a"),
                                             .flags = flags});
    fake_begin(consensus);
    store_put_buffer(&consensus->txn, STORE_PRIMARY, primary_key_of_tie(&key, NODE, ID), &record);
    catalog_touch_instance(&consensus->txn, ++consensus->index, NODE, SERVICE);
    fake_commit(consensus);
}

/* --- mirrors --- */

static int mirror_put(struct slice records)
{
    const struct mirror_update update = {.kind = DNS_MIRROR_SERVICE,
                                         .name = SERVICE,
                                         .source = MIRROR_FROM_POLL,
                                         .index = 2,
                                         .records = records};
    struct errmsg err;
    bool exists;

    return mirror_store_put(world.mirror.store, &update, &exists, &err);
}

/* Copies the service from the change feed. */
static void mirror_update(void)
{
    struct feed *feed = feed_new(world.server.server.watches, "dc1");
    struct subscriptions *all = subscriptions_new(feed);
    struct buffer edits = {0}, response = {0};
    struct feed_section section;
    struct feed_head head;
    struct reader sections;
    struct store_txn txn;

    assert_true(feed_edit_put(&edits, &(struct feed_edit){.kind = FEED_SERVICE, .name = SERVICE}));
    struct subscription_poll poll = {.request = {.edits = buffer_slice(&edits), .once = true}};

    store_read_begin(world.own.store, &txn);
    assert_int_equal(subscription_poll_run(all, &poll, &txn, &(struct caller){.unrestricted = true},
                                           false, &response),
                     SUBSCRIPTION_RESPONDS);
    assert_int_equal(store_read_end(&txn), 0);
    assert_true(feed_response_get(buffer_slice(&response), &head, &sections));
    assert_true(feed_section_next(&sections, &section));
    assert_int_equal(mirror_put(section.added), 0);
    subscriptions_free(all);
    feed_free(feed);
    buffer_deinit(&edits);
    buffer_deinit(&response);
}

/* Checks that a mirror has the server's facts, and the instance as it is registered. */
static void mirror_expect_facts(void)
{
    struct catalog_health health = {0};
    struct store_txn server, mirror;
    struct catalog_service service;
    struct catalog_node node;
    struct tie_facts derived, stored;

    store_read_begin(world.own.store, &server);
    store_read_begin(world.mirror.store, &mirror);
    assert_true(catalog_node_find(&mirror, NODE, &node));
    assert_true(catalog_service_find(&mirror, NODE, ID, &service));
    assert_true(
        tie_facts_find(&server, &health, &(struct tie_silence){0}, &node, &service, &derived));
    assert_true(tie_facts_find_mirrored(&mirror, &service, &stored));
    assert_int_equal(stored.flags, derived.flags);
    assert_true(slice_equal(stored.member, derived.member));
    const uint64_t check_count = store_table_count(&mirror, STORE_CHECK);

    assert_true(check_count == 3 && service.tags.count == ARRAY_COUNT(lookups));
    assert_int_equal(store_read_end(&mirror), 0);
    assert_int_equal(store_read_end(&server), 0);
    catalog_health_deinit(&health);
}

/* --- the readers: each returns true if a lookup of healthy instances by `tag` finds one --- */

static bool resolves(struct resolving *dns, const char *tag)
{
    static uint8_t response[DNS_MESSAGE_BYTES_MAX];
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    struct store_txn txn;
    char question[64];
    uint64_t seed = 1;

    (void)snprintf(question, sizeof(question), "%s.pg.service.consul A", tag);
    const size_t size = dns_fixture_query(question, 0, query, sizeof(query));

    store_read_begin(dns->store, &txn);
    dns_cache_renew(dns->resolver->cache, &txn);
    assert_true(dns_resolver_respond(dns->resolver, dns->zone, &txn, query, size, true,
                                     DNS_FIXTURE_NOW_S, &seed, response,
                                     sizeof(response)) >= DNS_HEADER_BYTES);
    assert_int_equal(store_read_end(&txn), 0);
    return response[7] == 1; /* the number of answers */
}

static bool by_dns(const char *tag)
{
    return resolves(&world.own, tag);
}

static bool by_mirror(const char *tag)
{
    return resolves(&world.mirror, tag);
}

static bool contains(struct slice body, const char *text)
{
    return memmem(body.data, body.size, text, strlen(text)) != NULL;
}

static bool by_health(const char *tag)
{
    return contains(get("GET /v1/health/service/pg?passing&tag=%s", tag), "db1");
}

static bool by_filter(const char *tag)
{
    return contains(get("GET /v1/health/service/pg?passing&filter=%%22%s%%22+in+Service.Tags", tag),
                    "db1");
}

static bool by_query(const char *tag)
{
    const struct slice body = get("GET /v1/query/%s/execute", tag);

    assert_false(contains(body, "\"critical\""));
    return contains(body, "db1");
}

/* Filters the only CheckServiceNode of `view` as a Consul agent does, and frees the view. */
static bool agent_selects(struct feed_view *view, const char *tag)
{
    enum { FIELD_SERVICE = 2, FIELD_CHECK = 3, FIELD_TAGS_OR_STATUS = 4 };
    struct protobuf_field part, field;
    bool tagged = false, critical = false;

    assert_int_equal(view->count, 1);
    for (struct reader it = reader_from(view->items[0]->encoded); protobuf_next(&it, &part);) {
        for (struct reader in = reader_from(part.bytes); protobuf_next(&in, &field);) {
            if (field.number == FIELD_TAGS_OR_STATUS && part.number == FIELD_SERVICE) {
                tagged |= slice_equal(field.bytes, slice_from_text(tag));
            } else if (field.number == FIELD_TAGS_OR_STATUS && part.number == FIELD_CHECK) {
                critical |= slice_equal(field.bytes, SLICE_LITERAL("critical"));
            }
        }
    }
    feed_view_unref(view);
    return tagged && !critical;
}

static bool by_stream(const char *tag)
{
    struct feed *feed = feed_new(world.server.server.watches, "dc1");
    struct feed_follower follower = {0};
    struct store_txn txn;

    assert_true(feed_follow(feed, &follower, &view_format, SERVICE));
    store_read_begin(world.own.store, &txn);
    struct feed_view *view = feed_read(&follower, &txn);

    assert_int_equal(store_read_end(&txn), 0);
    const bool selected = agent_selects(feed_view_ref(view), tag);

    feed_unfollow(&follower);
    feed_free(feed);
    return selected;
}

static bool by_remote_stream(const char *tag)
{
    const struct slice records = get("GET /v1/internal/service/%s?level=9", "pg");
    struct feed_view *view;

    assert_int_equal(view_decode(records, "dc1", NULL, &view), 0);
    return agent_selects(view, tag);
}

static const struct {
    const char *name;
    bool (*finds)(const char *tag);
} readers[] = {
    {"DNS", by_dns},
    {"a mirror", by_mirror},
    {"health", by_health},
    {"a filter", by_filter},
    {"a prepared query", by_query},
    {"a stream", by_stream},
    {"another datacenter's stream", by_remote_stream},
};

/* --- tests --- */

static void expect_of_all_readers(unsigned flags, const struct situation *situation)
{
    for (size_t i = 0; i < ARRAY_COUNT(readers); i++) {
        for (size_t k = 0; k < ARRAY_COUNT(lookups); k++) {
            if (readers[i].finds(lookups[k].tag) != is_expected(flags, situation, &lookups[k])) {
                fail_msg("%s, tag %s, flags %#x, checks %s %s %s", readers[i].name, lookups[k].tag,
                         flags, situation->serf, situation->own, situation->other);
            }
        }
    }
}

/* No listing shows a hidden tag, neither with the service nor with one of its checks. */
static void expect_of_all_listings(unsigned flags)
{
    static const char *const paths[] = {
        "health/service/pg",    "health/checks/pg",          "health/node/db1",
        "health/state/any",     "catalog/service/pg",        "catalog/services",
        "catalog/node/db1",     "catalog/node-services/db1", "catalog/services?filter=Node==db1",
        "internal/dump/nodes/", "internal/dump/services"};
    char quoted[32];

    for (size_t k = 0; k < ARRAY_COUNT(lookups); k++) {
        (void)snprintf(quoted, sizeof(quoted), "\"%s\"", lookups[k].tag);
        for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
            if (contains(get("GET /v1/%s", paths[i]), quoted) !=
                ((flags & lookups[k].hidden_by) == 0)) {
                fail_msg("%s, tag %s, flags %#x", paths[i], quoted, flags);
            }
        }
        assert_true(contains(get("GET /v1/catalog/node/%s?stored-tags", "db1"), quoted));
    }
}

static void all_readers_agree_on_every_combination_of_flags(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(situations); i++) {
        set_situation(&situations[i]);
        for (unsigned flags = 0; flags <= SHOWN_FLAGS; flags++) {
            if ((flags & ~(unsigned)SHOWN_FLAGS) != 0) {
                continue;
            }
            set_flags(flags);
            mirror_update();
            mirror_expect_facts();
            expect_of_all_readers(flags, &situations[i]);
            expect_of_all_listings(flags);
        }
    }
}

enum { OTHER_TIES = 20000 }; /* More than one chunk of a listing reads. */

/* Adds or removes ties that sort before the instance's, and hide nothing. */
static void set_other_ties(bool present)
{
    struct consensus *consensus = &world.server.consensus;
    struct primary_key key;
    char node[16];

    fake_begin(consensus);
    for (int i = 0; i < OTHER_TIES; i++) {
        (void)snprintf(node, sizeof(node), "a%d", i);
        const struct primary_tie tie = {.node = slice_from_text(node),
                                        .service_id = ID,
                                        .service = SERVICE,
                                        .leader_key = SLICE_LITERAL("service/pg/leader"),
                                        .member = SLICE_LITERAL("a")};
        struct buffer record = {0};

        if (present) {
            primary_tie_encode(&record, &tie);
            store_put_buffer(&consensus->txn, STORE_PRIMARY, primary_key_of_tie(&key, tie.node, ID),
                             &record);
        } else {
            store_delete(&consensus->txn, STORE_PRIMARY, primary_key_of_tie(&key, tie.node, ID));
        }
    }
    fake_commit(consensus);
}

static void tags_are_hidden_behind_many_other_ties(void **state)
{
    (void)state;
    set_situation(&situations[0]);
    set_other_ties(true);
    set_flags(PRIMARY_LAGGING);
    expect_of_all_listings(PRIMARY_LAGGING);
    set_other_ties(false);
}

static void the_other_flags_do_not_change_the_view(void **state)
{
    (void)state;
    for (unsigned flags = 0; flags <= ALL_FLAGS; flags++) {
        const struct instance_view a = instance_view_of(flags);
        const struct instance_view b = instance_view_of(flags & SHOWN_FLAGS);

        if (a.hides_leader_tags != b.hides_leader_tags || a.critical != b.critical ||
            a.hides_replica_tag != b.hides_replica_tag || a.reason != b.reason ||
            a.ignores_node_failure != b.ignores_node_failure ||
            a.ignores_own_checks != b.ignores_own_checks) {
            fail_msg("flags %#x", flags);
        }
    }
}

static void a_mirror_removes_the_view_with_the_instance(void **state)
{
    struct store_txn txn;

    (void)state;
    set_situation(&situations[0]);
    set_flags(PRIMARY_OMITTED);
    mirror_update();
    assert_int_equal(mirror_put(SLICE_EMPTY), 0);
    store_read_begin(world.mirror.store, &txn);
    const uint64_t count = store_table_count(&txn, STORE_PRIMARY);

    assert_int_equal(store_read_end(&txn), 0);
    assert_int_equal(count, 0);
}

static void a_reader_skips_only_what_cannot_affect_a_name(void **state)
{
#define BYTES(text) {(text), sizeof(text) - 1}
    static const struct {
        const char *name, *id;
        struct slice rest; /* the view and the fields */
        bool accepted;
    } cases[] = {
        {"no fields", "pg/a", BYTES("\1\0"), true},
        {"optional fields", "pg/a", BYTES("\1\0\2\1\0\0\0x\177\0\0\0\0"), true},
        {"an unknown reason", "pg/a", BYTES("\5\177"), true},
        {"a required field", "pg/a", BYTES("\1\0\202\1\0\0\0x"), false},
        {"an unknown effect", "pg/a", BYTES("\41\0"), false},
        {"malformed facts", "pg/a", BYTES("\1\0\201\1\0\0\0x"), false},
        {"a truncated field", "pg/a", BYTES("\1\0\2\2\0\0\0x"), false},
        {"no view", "pg/a", BYTES(""), false},
        {"an instance that cannot be tied", "pg", BYTES("\1\0"), false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct buffer tags = {0}, record = {0}, list = {0};
        const struct feed_record plain = {
            .registration = {.node = {.name = NODE, .address = SLICE_LITERAL("10.0.0.1")},
                             .has_service = true,
                             .service = {.id = slice_from_text(cases[i].id),
                                         .name = SERVICE,
                                         .tags = dns_fixture_list(&tags, "master")}}};

        feed_record_encode(&record, &plain);
        buffer_put_string(&list, buffer_slice(&record));
        assert_int_equal(mirror_put(buffer_slice(&list)), 0);
        assert_true(by_mirror("master"));

        record.size -= 2; /* the view */
        buffer_append_slice(&record, cases[i].rest);
        buffer_clear(&list);
        buffer_put_string(&list, buffer_slice(&record));
        const int rc = mirror_put(buffer_slice(&list));

        if (rc != (cases[i].accepted ? 0 : MIRROR_EINVAL) || (rc == 0 && by_mirror("master"))) {
            fail_msg("%s: %d", cases[i].name, rc);
        }
        buffer_deinit(&tags);
        buffer_deinit(&record);
        buffer_deinit(&list);
    }
}

/* An agent of version 1.3.0 reads these bytes. */
static void the_list_of_a_nodes_ties_keeps_its_bytes(void **state)
{
    (void)state;
    set_situation(&situations[0]);
    set_flags(PRIMARY_LIVE | PRIMARY_LAGGING);
    expect_hex("a tie", get("GET /v1/internal/ties/%s", "db1"), "0400000070672f61 02001000");
}

static void resolving_open(struct resolving *dns, struct store *store)
{
    static const struct dns_config config = {.domain = "consul", .datacenter = "dc1"};

    *dns = (struct resolving){store, dns_resolver_new(), dns_zone_new(&config)};
    dns->resolver->cache = dns_cache_new();
}

static void resolving_close(struct resolving *dns)
{
    dns_zone_free(dns->zone);
    dns_cache_free(dns->resolver->cache);
    dns_resolver_free(dns->resolver);
}

static int world_open(void **state)
{
    struct store *mirror;

    (void)state;
    records_open(&world.server);
    resolving_open(&world.own, world.server.server.store);
    assert_int_equal(store_open(&(struct store_options){.bytes_max = 64 << 20}, &mirror, NULL), 0);
    resolving_open(&world.mirror, mirror);
    for (size_t i = 0; i < ARRAY_COUNT(lookups); i++) {
        struct buffer json = {0};

        buffer_printf(&json, "{\"Name\":\"%s\",\"Service\":{\"Service\":\"pg\",\"Tags\":[\"%s\"]}}",
                      lookups[i].tag, lookups[i].tag);
        put("POST /v1/query", &json);
    }
    return 0;
}

static int world_close(void **state)
{
    (void)state;
    resolving_close(&world.mirror);
    store_close(world.mirror.store);
    resolving_close(&world.own);
    http_fixture_close(&world.server);
    buffer_deinit(&world.body);
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(all_readers_agree_on_every_combination_of_flags),
        cmocka_unit_test(tags_are_hidden_behind_many_other_ties),
        cmocka_unit_test(the_other_flags_do_not_change_the_view),
        cmocka_unit_test(a_mirror_removes_the_view_with_the_instance),
        cmocka_unit_test(a_reader_skips_only_what_cannot_affect_a_name),
        cmocka_unit_test(the_list_of_a_nodes_ties_keeps_its_bytes),
    };

    return RUN_TESTS(argc, argv, tests, world_open, world_close);
}
