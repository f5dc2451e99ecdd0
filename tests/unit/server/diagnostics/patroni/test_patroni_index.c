/* Tests that the index of Patroni clusters agrees with a new search after any change, and that a
 * change costs work only for its own cluster. */

#include "tests/unit/support/patroni_site_fixture.h"

#include "tests/unit/support/unit.h"

/* --- random changes --- */

static unsigned draw(uint64_t *state, unsigned count)
{
    *state = *state * 6364136223846793005U + 1442695040888963407U;
    return (unsigned)(*state >> 33) % count;
}

static void change_something(struct site *site, uint64_t *random)
{
    static const char *const keys[][2] = {{"config", "{\"pause\":true}"},
                                          {"config", "{\"synchronous_mode\":true}"},
                                          {"config", "{\"failsafe_mode\":true}"},
                                          {"fence", RECORD("m0", "\"m1\"", "")},
                                          {"fenced/m0", WITHDRAWN},
                                          {"initialize", "1"},
                                          {"status", "{\"optime\":7}"},
                                          {"status", "{\"optime\":9}"},
                                          {"sync", "{\"sync_standby\":\"m0\"}"},
                                          {"sync", "{\"sync_standby\":\"m1\"}"}};
    static const char *const statuses[] = {"passing", "passing", "warning", "critical"};
    const char *namespace = draw(random, 2) == 0 ? "service" : "other";
    const unsigned scope = draw(random, 2);
    const struct actor actor = actor_of(namespace, scope, draw(random, 2));
    const char *role = draw(random, 2) == 0 ? "primary" : "replica";
    const char *const *key = keys[draw(random, ARRAY_COUNT(keys))];
    const char *status = statuses[draw(random, ARRAY_COUNT(statuses))];
    const unsigned choice = draw(random, 100);

    if (choice < 20) {
        join(site, &actor);
    } else if (choice < 28) {
        report(site, &actor, role);
    } else if (choice < 43) {
        put(site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    } else if (choice < 53) {
        expire(site, &actor);
    } else if (choice < 70) {
        advertise(site, &actor, role, status, choice < 57);
    } else if (choice < 82) {
        put(site, &actor, choice < 80 ? COMMAND_KV_SET : COMMAND_KV_DELETE_PREFIX, key[0], key[1]);
    } else if (choice < 84) {
        put(site, &actor, COMMAND_KV_DELETE_PREFIX, "", "");
    } else if (choice < 92) {
        dismiss(site, &actor, choice < 90 ? actor.name : "");
    } else if (choice < 97) {
        command_encode_deregister(&site->command, text(actor.node), text(""), text(""));
        apply(site);
    } else {
        command_encode_primary_switch(&site->command, choice < 99);
        apply(site);
    }
}

/* Evaluates each cluster that a new index finds, without using any stored result. */
static void list_slowly(struct site *site, const struct patroni_view *view, struct buffer *out)
{
    struct patroni_index *fresh = patroni_index_new(site->fixture.store, site->watches);
    struct patroni_cache *cache = patroni_cache_new(fresh, &site->dns);
    struct store_txn txn;

    run((struct patroni_scan){.cache = cache}, out);
    patroni_cache_free(cache);
    patroni_index_free(fresh);
    json_t *clusters = json_loads(out->data, 0, NULL);

    buffer_clear(out);
    buffer_append_char(out, '[');
    store_read_begin(site->fixture.store, &txn);
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const struct slice key = json_get_slice(json_array_get(clusters, i), "LeaderKey");

        if (caller_may(view->caller, RESOURCE_KEY, key, ACCESS_READ)) {
            patroni_evaluate(view, &txn, key, out, &(struct patroni_health){0});
        }
    }
    assert_int_equal(store_read_end(&txn), 0);
    buffer_append(out, "]", 2);
    json_decref(clusters);
}

static void on_wake(struct watch *watch)
{
    (void)watch;
}

/* Compares the index with list_slowly after random changes. */
static void follow_changes(uint64_t seed, const struct caller *caller)
{
    struct patroni_view view = {.caller = caller, .key_access = ACCESS_READ};
    struct buffer listed = {0}, expected = {0}, before = {0};
    struct watch watch = {.on_wake = on_wake};
    uint64_t random = seed, version = 0;
    struct site site;

    site_open(&site);
    site.dns.only_passing = seed % 2 == 0;
    view.dns = dns_peek_new(&site.dns, NULL, NULL);
    for (unsigned step = 0; step < unit_rounds(400); step++) {
        const uint64_t previous = version;

        assert_int_equal(watch_add_key(site.watches, &watch, STORE_TOPIC_PATRONI, SLICE_EMPTY), 0);
        change_something(&site, &random);
        const bool woken = watch_table_count(site.watches) == 0;

        watch_remove(site.watches, &watch);
        assert_int_equal(patroni_cache_version(site.cache, &version), 0);
        if (draw(&random, 4) == 0) {
            run((struct patroni_scan){.cache = site.cache}, NULL); /* as for the metrics */
        }
        run((struct patroni_scan){.cache = site.cache, .view.caller = caller}, &listed);
        list_slowly(&site, &view, &expected);
        if (strcmp(listed.data, expected.data) != 0) {
            (void)fprintf(stderr, "listed:   %s\nexpected: %s\n", listed.data, expected.data);
            fail_msg("seed %d, step %u", (int)seed, step);
        }
        if (step > 0 && strcmp(listed.data, before.data) != 0) {
            assert_true(woken && version > previous && version <= site.applied);
        }
        buffer_clear(&before);
        buffer_append_slice(&before, buffer_slice(&listed));
    }
    dns_peek_free(view.dns);
    site_close(&site);
    buffer_deinit(&listed);
    buffer_deinit(&expected);
    buffer_deinit(&before);
}

static void the_index_agrees_with_a_new_search_for_every_caller(void **state)
{
    static const struct {
        enum caller_resource resource;
        const char *name;
    } denied[] = {{RESOURCE_KEY, "other/"},        {RESOURCE_KEY, "service/pg0/members/m1"},
                  {RESOURCE_KEY, "service/pg1/s"}, {RESOURCE_NODE, "s0"},
                  {RESOURCE_SERVICE, "pg1"},       {RESOURCE_SESSION, "o1"}};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(denied); i++) {
        struct buffer rules = {0};

        permissions_put_head(&rules, text("token"), 0, true);
        permissions_put_rule(&rules, denied[i].resource, text(denied[i].name), true, ACCESS_DENY);
        struct permissions *permissions = permissions_new(buffer_slice(&rules));

        follow_changes(i, &anyone);
        follow_changes(100 + i, &(struct caller){.permissions = permissions});
        free(permissions);
        buffer_deinit(&rules);
    }
}

/* --- cost and limits --- */

static void only_a_changed_cluster_is_evaluated_again(void **state)
{
    enum { CLUSTERS = 200 };
    struct site site;
    uint64_t before, after;

    (void)state;
    site_open(&site);
    for (unsigned i = 0; i < CLUSTERS; i++) {
        create(&site, i);
    }
    const struct patroni_scan scan = {.cache = site.cache};
    const struct actor first = actor_of("service", 0, 0), other = actor_of("app", 0, 0);

    assert_true(run(scan, NULL) > 10 * (size_t)CLUSTERS);
    assert_int_equal(patroni_cache_version(site.cache, &before), 0);
    put(&site, &first, COMMAND_KV_SET, "notes", "[]");
    put(&site, &other, COMMAND_KV_SET, "config", "{}");
    assert_int_equal(patroni_cache_version(site.cache, &after), 0);
    assert_int_equal(after, before);
    assert_int_equal(run(scan, NULL), CLUSTERS); /* Passing a cluster counts as one record. */
    report(&site, &first, "primary");
    /* The levels and the status each read the checks of a node that all clusters share. */
    assert_in_range(run(scan, NULL), CLUSTERS + 1, 4 * CLUSTERS);
    watch_table_wake_all(site.watches);
    assert_true(run(scan, NULL) > 10 * (size_t)CLUSTERS);
    site_close(&site);
}

static void pages_are_in_the_order_of_keys_or_of_statuses(void **state)
{
    struct site site;
    struct actor actors[5];

    (void)state;
    site_open(&site);
    for (unsigned i = 0; i < ARRAY_COUNT(actors); i++) {
        actors[i] = create(&site, i);
    }
    put(&site, &actors[1], COMMAND_KV_SET, "config", "{\"pause\":true}");
    put(&site, &actors[3], COMMAND_KV_SET, "config", "{}");
    expire(&site, &actors[3]);
    depose(&site, 4);
    struct patroni_scan scan = {.cache = site.cache, .by_status = true, .limit = 2};

    expect_listed(scan, "pg4 pg3 ");
    scan.limit = 0;
    expect_listed(scan, "pg4 pg3 pg1 pg0 pg2 ");
    scan = (struct patroni_scan){.cache = site.cache, .limit = 3};
    expect_listed(scan, "pg0 pg1 pg2 ");
    scan.after = text("service/pg2/leader");
    expect_listed(scan, "pg3 pg4 ");
    site_close(&site);
}

static void another_programs_keys_show_no_cluster(void **state)
{
    struct site site;

    (void)state;
    site_open(&site);
    const struct patroni_scan scan = {.cache = site.cache};

    for (unsigned i = 1; i < 4; i++) {
        create(&site, i);
    }
    expect_listed(scan, "pg1 pg2 pg3 ");
    for (unsigned i = 0; i < 100; i++) {
        const struct actor other = actor_of("app", i, 0);

        put(&site, &other, COMMAND_KV_SET, "members/x", "");
    }
    expect_listed(scan, "pg1 pg2 pg3 ");
    site_close(&site);
}

/* --- restores --- */

/* Ties many services to the actor's lock. The first half names an absent member, so the levels and
 * the status depend on different services. Each `generation` has other service names. */
static void declare_services(struct site *site, const struct actor *actor, unsigned generation)
{
    char leader[48];

    (void)snprintf(leader, sizeof(leader), "%s/leader", actor->prefix);
    for (unsigned i = 0; i < 2 * PATRONI_SERVICES_MAX; i++) {
        struct buffer meta = {0};
        char id[16], name[32];

        (void)snprintf(id, sizeof(id), "a%u", i);
        (void)snprintf(name, sizeof(name), "a%u-%u", i, generation);
        strings_pack_add(&meta, text(PRIMARY_META_KEY));
        strings_pack_add(&meta, text(leader));
        strings_pack_add(&meta, text(PRIMARY_META_MEMBER));
        if (i < PATRONI_SERVICES_MAX) {
            strings_pack_add(&meta, text("absent"));
        } else {
            strings_pack_add(&meta, text(actor->name));
        }
        command_encode_register(
            &site->command, &(struct catalog_registration){
                                .node = {.name = text(actor->node), .address = text(actor->node)},
                                .has_service = true,
                                .service = {.id = text(id),
                                            .name = text(name),
                                            .port = 5432,
                                            .meta = strings_from_packed(buffer_slice(&meta), 4)}});
        apply(site);
        buffer_deinit(&meta);
    }
}

/* A worker thread commits a restore before the event loop reports it. A request in between finds a
 * current entry, but reads the new services. */
static void services_may_be_replaced_before_the_change_is_reported(void **state)
{
    struct site site;

    (void)state;
    site_open(&site);
    const struct actor actor = create(&site, 0);

    report(&site, &actor, "primary");
    declare_services(&site, &actor, 1);
    run((struct patroni_scan){.cache = site.cache}, NULL);
    watch_table_ignore(site.watches, &site.index->observer);
    declare_services(&site, &actor, 2);
    watch_table_observe(site.watches, &site.index->observer);
    expect_listed((struct patroni_scan){.cache = site.cache}, "pg0 ");
    const struct patroni_entry *entry = site.index->entries[0];

    assert_int_equal(entry->service_count, ARRAY_COUNT(entry->services));
    site_close(&site);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_index_agrees_with_a_new_search_for_every_caller),
        cmocka_unit_test(only_a_changed_cluster_is_evaluated_again),
        cmocka_unit_test(pages_are_in_the_order_of_keys_or_of_statuses),
        cmocka_unit_test(another_programs_keys_show_no_cluster),
        cmocka_unit_test(services_may_be_replaced_before_the_change_is_reported),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
