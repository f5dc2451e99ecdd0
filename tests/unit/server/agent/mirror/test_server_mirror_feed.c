/* Tests a DNS mirror together with the server's change feed. Both are real, and the test carries
 * the requests and responses between them. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/cluster/feed/subscription.h"
#include "server/state/commands/command.h"
#include "server/state/tables/derived.h"
#include "tests/unit/support/mirror_fixture.h"
#include "tests/unit/support/unit.h"

/* A request of the mirror. */
struct call {
    enum { CALL_NONE, CALL_SENT, CALL_PARKED, CALL_RESPONDED } state;
    bool woken, stale;
    struct subscription_poll poll;
    struct buffer edits, response;
    enum mirror_outcome outcome;
};

static struct world {
    struct store *catalog, *store;
    struct watch_table *watches;
    struct feed *feed;
    struct subscriptions *subscriptions;
    struct budget *budget;
    struct caller caller;
    struct mirror *mirror;
    struct call calls[2];
    uint64_t now_ms, index;
    bool quiet;      /* DNS gets no queries. */
    bool leaderless; /* Only stale requests are served. */
    size_t bytes;    /* The size of the responses that the mirror has received. */
    unsigned queries, confirmed, unconfirmed;
} world;

/* --- the network --- */

static void on_wake(struct subscription_poll *poll)
{
    CONTAINER_OF(poll, struct call, poll)->woken = true;
}

static bool on_fetch(void *context, unsigned slot, const struct mirror_fetch *fetch)
{
    (void)context;
    if (fetch->feed == NULL) {
        world.queries++;
        return true;
    }
    struct call *call = &world.calls[slot - MIRROR_SLOT_POLL];

    assert_int_equal(call->state, CALL_NONE);
    assert_true(feed_edits_valid(fetch->feed->edits));
    *call = (struct call){
        .state = CALL_SENT,
        .stale = fetch->stale,
        .poll = {.request = *fetch->feed, .budget = world.budget, .on_wake = on_wake}};
    buffer_append_slice(&call->edits, fetch->feed->edits);
    call->poll.request.edits = buffer_slice(&call->edits);
    return true;
}

static void on_cancel(void *context, unsigned slot)
{
    (void)context;
    if (slot < MIRROR_SLOT_POLL) {
        world.queries--;
        return;
    }
    struct call *call = &world.calls[slot - MIRROR_SLOT_POLL];

    assert_int_not_equal(call->state, CALL_NONE);
    subscription_poll_end(&call->poll, world.now_ms);
    buffer_deinit(&call->edits);
    buffer_deinit(&call->response);
    call->state = CALL_NONE;
}

/* Lets the server work on a request. Returns false if there was nothing to do. */
static bool serve(struct call *call)
{
    struct store_txn txn;

    if ((call->state != CALL_SENT && (call->state != CALL_PARKED || !call->woken)) ||
        (world.leaderless && !call->stale)) {
        return false;
    }
    call->woken = false;
    store_read_begin(world.catalog, &txn);
    const enum subscription_result result =
        subscription_poll_run(world.subscriptions, &call->poll, &txn, &world.caller,
                              call->poll.request.waits, &call->response);

    assert_int_equal(store_read_end(&txn), 0);
    call->state = result == SUBSCRIPTION_WAITS ? CALL_PARKED : CALL_RESPONDED;
    call->outcome = result == SUBSCRIPTION_GONE ? MIRROR_GONE : MIRROR_RESPONDED;
    if (call->state == CALL_RESPONDED) {
        subscription_poll_end(&call->poll, world.now_ms);
    }
    return true;
}

static void deliver(struct call *call, enum mirror_outcome outcome)
{
    const unsigned slot = MIRROR_SLOT_POLL + (unsigned)(call - world.calls);
    struct buffer response = call->response;

    call->response = (struct buffer){0};
    on_cancel(NULL, slot);
    world.bytes += response.size;
    mirror_on_feed(world.mirror, world.now_ms, slot, outcome, buffer_slice(&response));
    buffer_deinit(&response);
}

/* Carries requests and responses until there are no more. Returns the size of the responses. */
static size_t exchange(void)
{
    const size_t before = world.bytes;

    for (bool busy = true; busy;) {
        busy = false;
        (void)mirror_tick(world.mirror, world.now_ms);
        for (struct call *call = world.calls; call < world.calls + 2; call++) {
            busy = serve(call) || busy;
            if (call->state == CALL_RESPONDED) {
                deliver(call, call->outcome);
                busy = true;
            }
        }
    }
    return world.bytes - before;
}

/* Like exchange, but also waits out the mirror's delays. */
static size_t settle(void)
{
    const size_t bytes = exchange();

    world.now_ms += 1000;
    return bytes + exchange();
}

/* --- the two sides --- */

static uint32_t on_queried_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    (void)context;
    (void)kind;
    (void)name;
    return world.quiet ? 0 : (uint32_t)(world.now_ms / 1000);
}

static void on_update(void *context)
{
    (void)context;
}

static void on_confirmed(void *context, bool good)
{
    (void)context;
    ++*(good ? &world.confirmed : &world.unconfirmed);
}

static void restart_server(void)
{
    subscriptions_free(world.subscriptions);
    world.subscriptions = subscriptions_new(world.feed);
    world.calls[0].woken = true;
}

static void start_mirror(void)
{
    const struct mirror_options options = {.store = world.store,
                                           .withhold_ms = MIRROR_WITHHOLD_MS,
                                           .fetch = on_fetch,
                                           .cancel = on_cancel,
                                           .queried_s = on_queried_s,
                                           .on_update = on_update,
                                           .on_confirmed = on_confirmed};

    mirror_free(world.mirror);
    assert_int_equal(mirror_new(&options, world.now_ms, &world.mirror, NULL), 0);
}

static int setup(void **state)
{
    const struct store_options options = {.bytes_max = 64 << 20};

    (void)state;
    world = (struct world){.now_ms = 1000000, .index = 10, .caller.unrestricted = true};
    check_output = SLICE_EMPTY;
    assert_int_equal(
        store_open(&(struct store_options){.derive = derived_tables}, &world.catalog, NULL), 0);
    assert_int_equal(store_open(&options, &world.store, NULL), 0);
    assert_int_equal(watch_table_new(&world.watches), 0);
    world.feed = feed_new(world.watches, "dc1");
    restart_server();
    start_mirror();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    mirror_free(world.mirror);
    subscriptions_expire(world.subscriptions, world.now_ms + SUBSCRIPTION_IDLE_MS);
    assert_int_equal(watch_table_count(world.watches), 0);
    subscriptions_free(world.subscriptions);
    feed_free(world.feed);
    watch_table_free(world.watches);
    store_close(world.catalog);
    store_close(world.store);
    return 0;
}

static const char *numbered(const char *prefix, unsigned number)
{
    static char texts[4][32];
    static unsigned next;
    char *text = texts[next++ % 4];

    (void)snprintf(text, sizeof(texts[0]), "%s%u", prefix, number);
    return text;
}

/* Registers an instance with one check, or removes the node if `service` is NULL. A service whose
 * name starts with "patroni" is registered as Patroni does it. */
static void write_catalog(const char *node, const char *address, const char *service,
                          const char *status, struct slice service_address)
{
    const struct session_stamp stamp = {.term = 1, .now_ms = 1};
    struct buffer checks = {0}, ended = {0}, tags = {0};
    struct store_txn txn;
    struct errmsg err;

    store_write_begin(world.catalog, &txn);
    if (service == NULL) {
        catalog_deregister(&txn, ++world.index, stamp, slice_from_text(node), SLICE_EMPTY,
                           SLICE_EMPTY, &ended);
    } else {
        struct catalog_registration registration = {
            .node = {.name = slice_from_text(node), .address = slice_from_text(address)},
            .has_service = true,
            .service = {.id = slice_from_text(service),
                        .name = slice_from_text(service),
                        .address = service_address}};

        if (slice_starts_with(registration.service.name, SLICE_LITERAL("patroni"))) {
            strings_pack_add(&tags, SLICE_LITERAL("primary"));
            registration.service.id = SLICE_LITERAL("patroni/member");
            registration.service.tags = strings_from_packed(buffer_slice(&tags), 1);
        }
        add_check(&checks, &registration, status, false);
        registration.checks = buffer_slice(&checks);
        assert_int_equal(catalog_register(&txn, ++world.index, stamp, &registration, &ended, &err),
                         0);
    }
    assert_int_equal(store_write_commit(&txn), 0);
    watch_table_wake(world.watches, &txn);
    store_changes_free(&txn);
    buffer_deinit(&checks);
    buffer_deinit(&ended);
    buffer_deinit(&tags);
}

static void put(const char *node, const char *service, const char *status)
{
    write_catalog(node, "10.0.0.1", service, status, SLICE_EMPTY);
}

static void want(enum dns_mirror_kind kind, const char *name)
{
    mirror_want(world.mirror, world.now_ms, kind, slice_from_text(name));
}

/* Returns the number of instances in the mirror that are not critical, or -1 if the mirror does not
 * know the service. */
static int healthy(const char *name)
{
    struct store_txn txn;
    struct dns_mirrored found;
    struct catalog_scan scan;
    struct catalog_service service;
    int count = -1;

    store_read_begin(world.store, &txn);
    if (mirror_find(&txn, DNS_MIRROR_SERVICE, slice_from_text(name), &found)) {
        catalog_instances_begin(&scan, &txn, slice_from_text(name));
        for (count = 0; catalog_instances_next(&scan, &service, NULL);) {
            count += worst_of(&txn, &service)[0] == '\0';
        }
        catalog_scan_end(&scan);
    }
    assert_int_equal(store_read_end(&txn), 0);
    return count;
}

static void assert_reverse(const char *address, const char *name)
{
    struct store_txn txn;
    struct dns_mirrored found;
    char text[32];

    store_read_begin(world.store, &txn);
    assert_true(mirror_find(&txn, DNS_MIRROR_ADDRESS, slice_from_text(address), &found));
    assert_true(slice_copy_text(found.name, text, sizeof(text)));
    assert_int_equal(store_read_end(&txn), 0);
    assert_string_equal(text, name);
}

static bool is_fresh(void)
{
    return mirror_fresh_ms(world.mirror, UINT64_MAX) == UINT64_MAX;
}

/* Registers the service "web" with 200 instances, and adds it to the mirror. */
static void follow_web(void)
{
    for (unsigned i = 0; i < 200; i++) {
        put(numbered("host", i), "web", "passing");
    }
    want(DNS_MIRROR_SERVICE, "web");
    assert_true(settle() > 20000);
    assert_int_equal(healthy("web"), 200);
}

/* --- tests --- */

static void only_differences_are_sent(void **state)
{
    (void)state;
    follow_web();
    put("host7", "web", "critical");
    assert_in_range(settle(), 1, 1000);
    assert_int_equal(healthy("web"), 199);
    write_catalog("host8", NULL, NULL, NULL, SLICE_EMPTY);
    put("HOST80x", "web", "passing");
    put("host7", "web", "passing");
    assert_in_range(settle(), 1, 2000);
    assert_int_equal(healthy("web"), 200);
    check_output = SLICE_LITERAL("DNS does not need this");
    put("host9", "web", "passing");
    put("host9", "other", "passing");
    assert_int_equal(settle(), 0);
}

static void another_server_sends_only_the_names_that_differ(void **state)
{
    (void)state;
    follow_web();
    put("host1", "db", "passing");
    want(DNS_MIRROR_SERVICE, "db");
    (void)settle();
    restart_server();
    put("host1", "db", "critical");
    assert_in_range(settle(), 1, 1000);
    assert_int_equal(healthy("db"), 0);
    assert_true(is_fresh());
    put("host1", "web", "critical");
    assert_in_range(settle(), 1, 1000);
    assert_int_equal(healthy("web"), 199);
}

/* The mirror cancels its waiting poll to add a name, and the response may be on its way. */
static void a_missed_response_is_repeated(void **state)
{
    (void)state;
    follow_web();
    put("host7", "web", "critical");
    assert_true(serve(&world.calls[0]));
    want(DNS_MIRROR_SERVICE, "db");
    assert_in_range(settle(), 1, 1000);
    assert_int_equal(healthy("web"), 199);
    assert_int_equal(healthy("db"), 0);
}

/* Regression test: the mirror kept its old records, and so named a former primary. */
static void a_name_whose_update_is_invalid_is_dropped_and_fetched_again(void **state)
{
    struct call *call = &world.calls[0];

    (void)state;
    follow_web();
    put("host7", "web", "critical");
    assert_true(serve(call));
    char *node = memmem(call->response.data, call->response.size, "host7", strlen("host7"));

    assert_non_null(node);
    node[1] = '\0'; /* This is not a valid name. */
    deliver(call, MIRROR_RESPONDED);
    assert_int_equal(healthy("web"), -1);
    (void)settle();
    assert_int_equal(healthy("web"), 199);
}

static void a_check_may_spell_its_node_in_another_case(void **state)
{
    struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("db1"), .address = SLICE_LITERAL("192.0.2.1")},
        .has_service = true,
        .service = {.id = SLICE_LITERAL("pg"), .name = SLICE_LITERAL("pg")}};
    struct buffer checks = {0}, record = {0}, records = {0};
    struct errmsg err;
    bool exists;

    (void)state;
    add_check(&checks, &registration, "critical", false);
    registration.checks = buffer_slice(&checks);
    registration.node.name = SLICE_LITERAL("DB1");
    command_encode_register(&record, &registration);
    buffer_put_string(&records, buffer_slice(&record));
    const struct mirror_update update = {.kind = DNS_MIRROR_SERVICE,
                                         .name = SLICE_LITERAL("pg"),
                                         .source = MIRROR_FROM_POLL,
                                         .index = 1,
                                         .records = buffer_slice(&records),
                                         .removed = SLICE_EMPTY};

    assert_int_equal(mirror_store_put(world.store, &update, &exists, &err), 0);
    assert_true(exists);
    assert_int_equal(healthy("pg"), 0);
    buffer_deinit(&checks);
    buffer_deinit(&record);
    buffer_deinit(&records);
}

static void thousands_of_names_are_kept(void **state)
{
    enum { COUNT = 3000 }; /* Their digests do not fit in one request. */

    (void)state;
    for (unsigned i = 0; i < COUNT; i++) {
        put(numbered("host", i), numbered("pg", i), "passing");
        want(DNS_MIRROR_SERVICE, numbered("pg", i));
        if (i % 50 == 49) {
            (void)settle();
        }
    }
    restart_server();
    put(numbered("host", COUNT - 1), numbered("pg", COUNT - 1), "critical");
    mirror_confirm(world.mirror, world.now_ms);
    (void)exchange();
    assert_int_equal(world.confirmed, 1);
    assert_true(is_fresh());
    for (unsigned i = 0; i < COUNT; i++) {
        assert_int_equal(healthy(numbered("pg", i)), i < COUNT - 1);
    }
    /* Without a change feed, the number of names is limited. The mirror notices an upgrade. */
    deliver(&world.calls[0], MIRROR_UNSUPPORTED);
    (void)settle();
    assert_int_equal(world.queries, MIRROR_QUERIES_MAX);
    world.now_ms += 60 * 1000;
    (void)settle();
    assert_int_equal(world.queries, 0);
    assert_true(is_fresh());
}

static void a_slow_mirror_gets_fresh_copies(void **state)
{
    static char address[SUBSCRIPTION_RESPONSE_BYTES / 8];

    (void)state;
    for (unsigned i = 0; i < 20; i++) {
        put("host", numbered("pg", i), "passing");
        want(DNS_MIRROR_SERVICE, numbered("pg", i));
    }
    (void)settle();
    memset(address, 'x', sizeof(address));
    for (unsigned i = 0; i < 60; i++) {
        write_catalog("host", "10.0.0.1", numbered("pg", i % 20), i < 40 ? "warning" : "critical",
                      slice_from(address, sizeof(address)));
    }
    assert_true(serve(&world.calls[0]));
    assert_in_range(world.calls[0].response.size, 1,
                    SUBSCRIPTION_RESPONSE_BYTES + sizeof(address) + 1000);
    assert_in_range(settle(), 20 * sizeof(address), 21 * sizeof(address));
    for (unsigned i = 0; i < 20; i++) {
        assert_int_equal(healthy(numbered("pg", i)), 0);
    }
}

/* If a node and a service share an address, the node's name is used. */
static void addresses_follow_their_changes(void **state)
{
    (void)state;
    follow_web();
    write_catalog("db", "10.0.0.2", "pg", "passing", SLICE_LITERAL("::ffff:10.0.0.1"));
    want(DNS_MIRROR_ADDRESS, "10.0.0.1");
    (void)settle();
    assert_reverse("10.0.0.1", "host0");
    assert_reverse("10.0.0.3", "");
    write_catalog("host0", "10.0.0.3", "web", "passing", SLICE_LITERAL("10.0.0.4"));
    write_catalog("db", NULL, NULL, NULL, SLICE_EMPTY);
    assert_in_range(settle(), 1, 2000);
    assert_reverse("10.0.0.1", "host1");
    assert_reverse("10.0.0.2", "");
    assert_reverse("10.0.0.3", "host0");
    assert_reverse("10.0.0.4", "web");
}

static void permissions_filter_copies_and_changes(void **state)
{
    struct buffer bytes = {0};

    (void)state;
    follow_web();
    permissions_put_head(&bytes, SLICE_LITERAL("accessor"), 0, true);
    permissions_put_rule(&bytes, RESOURCE_NODE, SLICE_LITERAL("host1"), true, ACCESS_DENY);
    struct permissions *permissions = permissions_new(buffer_slice(&bytes));

    world.caller = (struct caller){.permissions = permissions};
    world.calls[0].woken = true;
    (void)settle();
    assert_int_equal(healthy("web"), 200 - 111);
    put("host1000", "web", "passing");
    assert_int_equal(settle(), 0);
    world.caller.permissions = NULL; /* The token has been deleted. */
    world.calls[0].woken = true;
    (void)settle();
    assert_int_equal(healthy("web"), 0);
    free(permissions);
    buffer_deinit(&bytes);
}

static void without_a_leader_any_server_supplies_new_names(void **state)
{
    (void)state;
    follow_web();
    world.leaderless = true;
    put("host1", "db", "passing");
    put("host1", "web", "critical");
    want(DNS_MIRROR_SERVICE, "db");
    want(DNS_MIRROR_SERVICE, "absent");
    assert_int_equal(exchange(), 0);
    (void)settle();
    assert_int_equal(healthy("db"), 1);
    assert_int_equal(healthy("absent"), 0);
    assert_int_equal(healthy("web"), 200);
    assert_false(is_fresh());
    mirror_confirm(world.mirror, world.now_ms);
    deliver(&world.calls[0], MIRROR_FAILED);
    assert_int_equal(world.unconfirmed, 1);
    world.leaderless = false;
    (void)settle();
    assert_int_equal(healthy("absent"), 0);
    assert_int_equal(healthy("web"), 199);
    assert_true(is_fresh());
}

static void an_empty_server_denies_no_name(void **state)
{
    (void)state;
    world.leaderless = true;
    want(DNS_MIRROR_SERVICE, "db");
    assert_true(settle() > 0);
    assert_int_equal(healthy("db"), -1);
}

/* Without a leader, services appear and disappear on the server while the agent restarts. */
static void an_empty_stale_copy_replaces_nothing_and_is_not_saved(void **state)
{
    enum { NAMES = 8 };

    for (unsigned story = 1; story <= 20; story++) {
        bool exists[NAMES] = {false}, known[NAMES] = {false}, wanted[NAMES] = {false};
        unsigned seed = story;

        (void)teardown(state);
        (void)setup(state);
        put("server", "consul", "passing");
        world.leaderless = true;
        for (unsigned step = 0; step < 60; step++) {
            const unsigned one = (unsigned)rand_r(&seed) % NAMES;
            const int action = rand_r(&seed) % 4;

            if (action == 0) {
                put(numbered("host", one), numbered("db", one), "passing");
                exists[one] = true;
            } else if (action == 1) {
                put(numbered("host", one), NULL, NULL);
                exists[one] = false;
            } else if (action == 2) {
                want(DNS_MIRROR_SERVICE, numbered("db", one));
                wanted[one] = true;
            } else {
                assert_true(mirror_remove_provisional(world.mirror, world.now_ms));
                start_mirror();
                memcpy(wanted, known, sizeof(wanted));
            }
            (void)settle();
            (void)settle();
            for (unsigned i = 0; i < NAMES; i++) {
                known[i] |= wanted[i] && exists[i];
                assert_int_equal(healthy(numbered("db", i)), wanted[i] ? known[i] : -1);
            }
        }
    }
}

/* The copy from any server voids the digests while the poll that offers them waits for a leader. */
static void a_name_is_followed_after_its_digest_became_void(void **state)
{
    (void)state;
    follow_web();
    restart_server();
    assert_true(serve(&world.calls[0]));
    world.leaderless = true;
    put("host1", "db", "passing");
    (void)exchange();
    want(DNS_MIRROR_SERVICE, "db");
    (void)settle();
    assert_int_equal(healthy("db"), 1);
    world.leaderless = false;
    (void)settle();
    put("host1", "web", "critical");
    (void)settle();
    assert_int_equal(healthy("web"), 199);
    assert_true(is_fresh());
}

static void saved_entries_wait_for_the_feed(void **state)
{
    (void)state;
    follow_web();
    start_mirror();
    put("host1", "web", "critical");
    assert_int_equal(healthy("web"), -1);
    (void)exchange();
    assert_int_equal(healthy("web"), 199);
}

/* A response that was made before mirror_confirm does not count. */
static void a_confirmation_needs_a_new_poll(void **state)
{
    (void)state;
    follow_web();
    want(DNS_MIRROR_SERVICE, "db");
    (void)mirror_tick(world.mirror, world.now_ms);
    assert_true(serve(&world.calls[0]));
    put("host1", "web", "critical");
    mirror_confirm(world.mirror, world.now_ms);
    deliver(&world.calls[0], MIRROR_RESPONDED);
    assert_int_equal(world.confirmed, 0);
    (void)exchange();
    assert_int_equal(world.confirmed, 1);
    assert_int_equal(healthy("web"), 199);
}

static void a_full_budget_refuses_only_new_names(void **state)
{
    static const unsigned char address[16];
    struct budget_charge other = {0};

    (void)state;
    world.budget = budget_new(BUDGET_SERVER, address);
    follow_web();
    budget_attach(&other, world.budget);
    budget_force(&other, (size_t)2 * BUDGET_PEER_BYTES_MAX);
    put("host1", "web", "critical");
    want(DNS_MIRROR_SERVICE, "db");
    (void)settle();
    assert_int_equal(healthy("db"), -1);
    assert_int_equal(healthy("web"), 199);
    budget_release(&other);
    world.now_ms += 10 * 1000;
    (void)settle();
    assert_int_equal(healthy("db"), 0);
    budget_unref(world.budget);
}

static void a_malformed_response_changes_nothing(void **state)
{
    (void)state;
    follow_web();
    put("host1", "web", "critical");
    assert_true(serve(&world.calls[0]));
    buffer_append_text(&world.calls[0].response, "garbage");
    (void)exchange();
    assert_int_equal(healthy("web"), 200);
    assert_false(is_fresh());
    (void)settle();
    assert_int_equal(healthy("web"), 199);
}

static void random_step(uint64_t *seed)
{
    const unsigned choice = random_below(seed, 40);
    const unsigned entry = random_below(seed, RANDOM_ENTRIES);
    struct call *call = &world.calls[random_below(seed, 4) == 0];

    if (choice < 14) {
        change_catalog(world.catalog, world.watches, ++world.index, seed);
    } else if (choice < 24) {
        (void)serve(call);
    } else if (choice < 34 && call->state == CALL_RESPONDED) {
        deliver(call, call->outcome);
    } else if (choice == 34 && call->state != CALL_NONE) {
        deliver(call, MIRROR_FAILED);
    } else if (choice == 35) {
        restart_server();
    } else if (choice == 36 && entry == 0) {
        mirror_clear(world.mirror);
    } else if (choice == 36 && entry == 1) {
        watch_table_wake_all(world.watches);
    } else if (choice > 36) {
        want(random_kind(entry), random_names[entry]);
        want(DNS_MIRROR_SERVICE, numbered("absent", random_below(seed, 200)));
    }
    world.now_ms += 100;
    (void)mirror_tick(world.mirror, world.now_ms);
}

/* The catalog changes while requests are cancelled or fail, and while the server restarts. In every
 * other story, the services are so large that the feed reads only the changed nodes. */
static void the_mirror_converges_to_the_catalog(void **state)
{
    struct buffer expected = {0}, found = {0};

    for (uint64_t story = 1; story <= unit_rounds(40); story++) {
        uint64_t seed = story;

        (void)teardown(state);
        (void)setup(state);
        for (unsigned i = 0; i < 60 * (story % 2); i++) {
            put(numbered(i % 2 == 0 ? "m" : "N1-", i), random_names[i % 3], "passing");
        }
        for (unsigned step = 1; step <= 600; step++) {
            random_step(&seed);
            if (step % 60 != 0) {
                continue;
            }
            (void)settle();
            for (unsigned i = 0; i < RANDOM_ENTRIES; i++) {
                want(random_kind(i), random_names[i]);
            }
            (void)settle();
            print_catalog(world.catalog, false, &expected);
            print_catalog(world.store, true, &found);
            if (strcmp(expected.data, found.data) != 0) {
                fail_msg("story %u, step %u: catalog %s\nmirror %s", (unsigned)story, step,
                         expected.data, found.data);
            }
        }
    }
    buffer_deinit(&expected);
    buffer_deinit(&found);
}

/* Lets the time pass in steps of a minute, in which the mirror does its housekeeping. */
static void wait_minutes(unsigned minutes)
{
    for (unsigned i = 0; i < minutes; i++) {
        world.now_ms += 59 * 1000;
        (void)settle();
    }
}

/* Looks up more services than the mirror has space for, which do or do not exist. */
static void crowd_mirror(bool exist)
{
    for (unsigned i = 0; i < (exist ? 200 : 2 * MIRROR_ABSENT_MAX); i++) {
        want(DNS_MIRROR_SERVICE, numbered(exist ? "large" : "absent", i));
        (void)settle();
    }
    assert_int_equal(healthy(exist ? "large0" : "absent0"), -1);
}

/* A host looks a cluster up once, and is then quiet. The agent restarts, other names fill its
 * mirror, and the cluster's only member changes its health or is stopped for a while. */
static void a_patroni_cluster_stays_until_it_is_removed(void **state)
{
    static char address[4000];

    memset(address, 'a', sizeof(address));
    for (uint64_t story = 1; story <= unit_rounds(3); story++) {
        uint64_t seed = story;

        (void)teardown(state);
        (void)setup(state);
        mirror_free(world.mirror);
        store_close(world.store);
        world.mirror = NULL;
        world.quiet = true;
        assert_int_equal(
            store_open(&(struct store_options){.bytes_max = 1 << 20}, &world.store, NULL), 0);
        start_mirror();
        for (unsigned i = 0; i < 200; i++) {
            write_catalog(numbered("host", i), "10.0.0.1", numbered("large", i), "passing",
                          slice_from(address, sizeof(address)));
        }
        put("db", "patroni", "passing");
        put("app", "web", "passing");
        want(DNS_MIRROR_SERVICE, "patroni");
        want(DNS_MIRROR_SERVICE, "web");
        (void)settle();
        assert_int_equal(healthy("web"), 1);
        wait_minutes(12);
        assert_int_equal(healthy("patroni"), 1);
        assert_int_equal(healthy("web"), -1);
        for (unsigned step = 0; step < 8; step++) {
            const unsigned choice = random_below(&seed, 4);
            const bool passes = random_below(&seed, 2) == 0;

            if (choice == 0) {
                start_mirror();
            } else if (choice == 1) {
                crowd_mirror(true);
            } else if (choice == 2) {
                put("db", NULL, NULL);
                wait_minutes(random_below(&seed, 120));
                crowd_mirror(false);
            }
            put("db", "patroni", passes ? "passing" : "critical");
            wait_minutes(1 + random_below(&seed, 30));
            assert_int_equal(healthy("patroni"), passes);
        }
        put("db", NULL, NULL);
        wait_minutes(MIRROR_PATRONI_GONE_MS / 60000 + 2);
        assert_int_equal(healthy("patroni"), -1);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

/* --- later releases --- */

static void only_optional_sections_are_skipped(void **state)
{
    static const unsigned types[] = {FEED_SECTION_TYPES, FEED_REQUIRED - 1, FEED_REQUIRED};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(types); i++) {
        struct feed_section section = {.type = types[i], .kind = FEED_KINDS, .added = FEED_ALL};
        struct feed_head head = {.index = 1};
        struct buffer response = {0};
        struct reader sections;

        feed_head_put(&response, &head);
        feed_section_put(&response, &section);
        feed_section_put(&response, &(struct feed_section){.name = SLICE_LITERAL("pg")});
        const bool valid = feed_response_get(buffer_slice(&response), &head, &sections);

        assert_int_equal(valid, types[i] < FEED_REQUIRED);
        if (valid) {
            assert_true(feed_section_next(&sections, &section));
            assert_true(slice_equal(section.name, SLICE_LITERAL("pg")));
        }
        buffer_deinit(&response);
    }
}

static int append_later_fields(struct store_txn *txn)
{
    struct store_visit visit;
    struct slice key, value;
    int count = 0;

    store_visit_begin(&visit, txn, STORE_SETTING, SLICE_LITERAL("entry "));
    while (store_visit_next(&visit, &key, &value)) {
        struct buffer longer = {0};

        buffer_append_slice(&longer, value);
        buffer_append_text(&longer, "a later field");
        store_put_buffer(txn, STORE_SETTING, key, &longer);
        count++;
    }
    store_visit_end(&visit);
    return count;
}

static void a_saved_entry_may_have_later_fields(void **state)
{
    const struct mirror_update update = {
        .kind = DNS_MIRROR_SERVICE, .name = SLICE_LITERAL("pg"), .index = 5};
    struct dns_mirrored found;
    struct store *store;
    struct store_txn txn;
    bool exists;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){0}, &store, NULL), 0);
    assert_int_equal(mirror_store_put(store, &update, &exists, NULL), 0);
    store_write_begin(store, &txn);
    assert_int_equal(append_later_fields(&txn), 1);
    assert_true(mirror_find(&txn, update.kind, update.name, &found));
    assert_true(store_ok(&txn));
    store_write_abort(&txn);
    store_close(store);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_optional_sections_are_skipped),
        cmocka_unit_test(a_saved_entry_may_have_later_fields),
        TEST(only_differences_are_sent),
        TEST(another_server_sends_only_the_names_that_differ),
        TEST(a_missed_response_is_repeated),
        TEST(a_name_whose_update_is_invalid_is_dropped_and_fetched_again),
        TEST(a_check_may_spell_its_node_in_another_case),
        TEST(thousands_of_names_are_kept),
        TEST(a_slow_mirror_gets_fresh_copies),
        TEST(addresses_follow_their_changes),
        TEST(permissions_filter_copies_and_changes),
        TEST(without_a_leader_any_server_supplies_new_names),
        TEST(an_empty_server_denies_no_name),
        TEST(an_empty_stale_copy_replaces_nothing_and_is_not_saved),
        TEST(a_name_is_followed_after_its_digest_became_void),
        TEST(saved_entries_wait_for_the_feed),
        TEST(a_confirmation_needs_a_new_poll),
        TEST(a_full_budget_refuses_only_new_names),
        TEST(a_malformed_response_changes_nothing),
        TEST(a_patroni_cluster_stays_until_it_is_removed),
        TEST(the_mirror_converges_to_the_catalog),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
