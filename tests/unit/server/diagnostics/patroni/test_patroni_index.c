/* Tests that the index of Patroni clusters agrees with a new search after any change, that a change
 * costs work only for its own cluster, and that a severity follows the duration of a state. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

struct site {
    struct fixture fixture;
    struct watch_table *watches;
    struct dns_config dns;
    struct patroni_index *index;
    struct patroni_cache *cache;
    struct buffer command;
    uint64_t applied;
};

/* A Patroni member. Its session is named after its scope and its name. */
struct actor {
    char prefix[32], scope[16], name[8], node[8];
    struct uuid session;
};

#define RECORD(member, listed, silent)                                                             \
    "{\"member\":\"" member                                                                        \
    "\",\"tenure\":7,\"stamp\":1,\"delay_ms\":18000,\"early\":true,\"listed\":[" listed            \
    "],\"silent\":[" silent "]}"
#define WITHDRAWN "{\"tenure\":7,\"reason\":\"withdrawn\",\"time_ms\":1}"

static const struct caller anyone = {.unrestricted = true};

/* Applies the pending command, which the state machine may refuse. */
static void apply(struct site *site)
{
    struct store_txn *txn = &site->fixture.txn;
    struct command_result result;

    fixture_begin(&site->fixture);
    assert_int_equal(
        command_apply(txn, 1, ++site->applied, buffer_slice(&site->command), NULL, &result), 0);
    store_applied_set(txn, 1, site->applied);
    assert_int_equal(store_write_commit(txn), 0);
    watch_table_wake(site->watches, txn);
    store_changes_free(txn);
    buffer_clear(&site->command);
}

static void site_open(struct site *site)
{
    *site =
        (struct site){.dns = {.domain = "consul", .datacenter = "dc1", .resolve_host_names = true}};
    fixture_open(&site->fixture);
    assert_int_equal(watch_table_new(&site->watches), 0);
    site->index = patroni_index_new(site->fixture.store, site->watches);
    site->cache = patroni_cache_new(site->index, &site->dns);
    command_encode_feature_level(&site->command, FEATURE_LEVEL_MAX);
    apply(site);
    command_encode_primary_switch(&site->command, true);
    apply(site);
}

static void site_close(struct site *site)
{
    patroni_cache_free(site->cache);
    patroni_index_free(site->index);
    watch_table_free(site->watches);
    fixture_close(&site->fixture);
    buffer_deinit(&site->command);
}

/* Returns a member of the cluster NAMESPACE/pgSCOPE. */
static struct actor actor_of(const char *namespace, unsigned scope, unsigned number)
{
    struct actor actor = {.session = {{(uint8_t)namespace[0], (uint8_t)scope, (uint8_t)(scope >> 8),
                                       (uint8_t)number}}};

    (void)snprintf(actor.scope, sizeof(actor.scope), "pg%u", scope);
    (void)snprintf(actor.prefix, sizeof(actor.prefix), "%s/pg%u", namespace, scope);
    (void)snprintf(actor.name, sizeof(actor.name), "m%u", number % 10);
    (void)snprintf(actor.node, sizeof(actor.node), "%c%u", namespace[0], number % 10);
    return actor;
}

static void put(struct site *site, const struct actor *actor, enum command_kv_verb verb,
                const char *suffix, const char *value)
{
    char key[96];

    (void)snprintf(key, sizeof(key), "%s/%s", actor->prefix, suffix);
    command_encode_kv(&site->command, verb, text(key), text(value), 0, 0,
                      verb == COMMAND_KV_LOCK ? &actor->session : NULL);
    apply(site);
}

static void report(struct site *site, const struct actor *actor, const char *role)
{
    char key[32], value[160];

    (void)snprintf(key, sizeof(key), "members/%s", actor->name);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://%s:5432/db\",\"role\":\"%s\",\"state\":\"running\","
                   "\"xlog_location\":5}",
                   actor->node, role);
    put(site, actor, COMMAND_KV_LOCK, key, value);
}

static void join(struct site *site, const struct actor *actor)
{
    char name[32];

    (void)snprintf(name, sizeof(name), "%s-%s", actor->scope, actor->name);
    command_encode_register(&site->command,
                            &(struct catalog_registration){
                                .node = {.name = text(actor->node), .address = text(actor->node)}});
    apply(site);
    command_encode_session_create(&site->command, &(struct session){.id = actor->session,
                                                                    .name = text(name),
                                                                    .node = text(actor->node),
                                                                    .ttl = text("15s"),
                                                                    .ttl_ms = 15000,
                                                                    .behavior = SESSION_DELETE});
    apply(site);
    report(site, actor, "replica");
}

static void expire(struct site *site, const struct actor *actor)
{
    command_encode_session_destroy(&site->command, &actor->session, text(""));
    apply(site);
}

/* Registers the member as Patroni does, or under a shared service name with a declared lock. */
static void advertise(struct site *site, const struct actor *actor, const char *tag,
                      const char *status, bool declared)
{
    struct buffer tags = {0}, meta = {0}, check = {0}, checks = {0};
    char id[32], leader[48];

    (void)snprintf(id, sizeof(id), declared ? "%s" : "%s/%s", actor->scope, actor->name);
    (void)snprintf(leader, sizeof(leader), "%s/leader", actor->prefix);
    strings_pack_add(&tags, text(tag));
    const char *const pairs[] = {PRIMARY_META_KEY, leader, PRIMARY_META_MEMBER, actor->name};

    for (size_t i = 0; declared && i < ARRAY_COUNT(pairs); i++) {
        strings_pack_add(&meta, text(pairs[i]));
    }
    catalog_check_encode(
        &check,
        &(struct catalog_check){.name = text(id), .service_id = text(id), .status = text(status)});
    buffer_put_string(&checks, buffer_slice(&check));
    command_encode_register(
        &site->command,
        &(struct catalog_registration){
            .node = {.name = text(actor->node), .address = text(actor->node)},
            .has_service = true,
            .service = {.id = text(id),
                        .name = text(declared ? "Shared" : actor->scope),
                        .port = 5432,
                        .tags = strings_from_packed(buffer_slice(&tags), 1),
                        .meta = strings_from_packed(buffer_slice(&meta), declared ? 4 : 0)},
            .check_count = 1,
            .checks = buffer_slice(&checks)});
    apply(site);
    buffer_deinit(&tags);
    buffer_deinit(&meta);
    buffer_deinit(&check);
    buffer_deinit(&checks);
}

static void dismiss(struct site *site, const struct actor *actor, const char *member)
{
    char leader[48];

    (void)snprintf(leader, sizeof(leader), "%s/leader", actor->prefix);
    command_encode_dismiss(&site->command, &(struct claim_dismissal){text(leader), text(member)});
    apply(site);
}

/* Runs a scan to its end, and returns its work. `out` is NULL or receives a C string. */
static size_t run(struct patroni_scan scan, struct buffer *out)
{
    scan.view.key_access = ACCESS_READ;
    scan.view.caller = scan.view.caller != NULL ? scan.view.caller : &anyone;
    if (out != NULL) {
        buffer_clear(out);
    }
    for (bool done = false; !done;) {
        assert_int_equal(patroni_scan_step(&scan, out, &done), 0);
    }
    const size_t records = scan.records;

    patroni_scan_deinit(&scan);
    if (out != NULL) {
        buffer_append_char(out, '\0');
    }
    return records;
}

/* Checks the leader keys that a scan lists. `expected` has their scopes, each followed by ' '. */
static void expect_listed(struct patroni_scan scan, const char *expected)
{
    struct buffer out = {0}, scopes = {0};

    run(scan, &out);
    json_t *clusters = json_loads(out.data, 0, NULL);

    assert_non_null(clusters);
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const char *scope = strchr(
            json_string_value(json_object_get(json_array_get(clusters, i), "LeaderKey")), '/');

        buffer_printf(&scopes, "%.*s ", (int)strcspn(scope + 1, "/"), scope + 1);
    }
    buffer_append_char(&scopes, '\0');
    assert_string_equal(scopes.data, expected);
    json_decref(clusters);
    buffer_deinit(&out);
    buffer_deinit(&scopes);
}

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

/* Creates the cluster service/pgSCOPE with a primary that DNS names. */
static struct actor create(struct site *site, unsigned scope)
{
    const struct actor actor = actor_of("service", scope, 0);

    join(site, &actor);
    put(site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    advertise(site, &actor, "primary", "passing", false);
    return actor;
}

static void depose(struct site *site, unsigned scope)
{
    const struct actor old = actor_of("service", scope, 0), heir = actor_of("service", scope, 1);

    expire(site, &old);
    join(site, &heir);
    put(site, &heir, COMMAND_KV_LOCK, "leader", heir.name);
}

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

/* --- severities --- */

/* Lets time pass without any request for the status. */
static void elapse(struct site *site, unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++) {
        patroni_index_tick(site->index, 1000);
    }
}

static bool describe(void *context, struct slice leader_key, const struct patroni_health *health)
{
    struct patroni_scan *scan = context;

    buffer_printf(&scan->json, "%s, %s", patroni_severity_names[health->severity],
                  patroni_outcome_names[health->outcomes[PATRONI_COMMITS]]);
    if (health->severity != PATRONI_OK) {
        buffer_append_text(&scan->json, ": ");
        patroni_put_worst_fact(&scan->json, leader_key, health, scan->view.now_ms);
    }
    return true;
}

/* Checks the severity, the answer for commits and the worst fact of the only cluster. */
static void expect_verdict(struct site *site, const char *expected)
{
    struct patroni_scan scan = {.cache = site->cache, .view.caller = &anyone, .selects = describe};

    scan.context = &scan;
    for (bool done = false; !done;) {
        assert_int_equal(patroni_scan_step(&scan, NULL, &done), 0);
    }
    buffer_append_char(&scan.json, '\0');
    assert_string_equal(scan.json.data, expected);
    patroni_scan_deinit(&scan);
}

/* Opens a site with the healthy cluster pg0, and returns its only member. */
static struct actor open_healthy(struct site *site)
{
    site_open(site);
    const struct actor actor = create(site, 0);

    report(site, &actor, "primary");
    put(site, &actor, COMMAND_KV_SET, "config", "{}");
    elapse(site, 10);
    expect_verdict(site, "ok, yes");
    return actor;
}

static void an_outage_of_commits_is_critical_after_15_s_whatever_its_reasons(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "sync", "{\"leader\":\"m0\",\"sync_standby\":\"m1\"}");
    for (int round = 0; round < 2; round++) {
        put(&site, &actor, COMMAND_KV_SET, "config", "{}");
        elapse(&site, 1);
        expect_verdict(&site, "ok, yes");
        put(&site, &actor, COMMAND_KV_SET, "config", "{\"synchronous_mode\":true}");
        elapse(&site, 10);
        expect_verdict(&site, "warning, no: pg0 cannot commit.");
    }
    report(&site, &actor, "promoted");
    elapse(&site, 5);
    expect_verdict(&site, "warning, no: pg0 cannot commit.");
    elapse(&site, 1);
    expect_verdict(&site, "critical, no: pg0 has been unable to commit for at least 15 s.");
    expire(&site, &actor);
    elapse(&site, 5);
    expect_verdict(&site, "critical, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void an_outage_that_alternates_between_the_name_and_commits_is_one(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    for (int round = 0; round < 3; round++) {
        advertise(&site, &actor, "primary", "critical", false);
        report(&site, &actor, "primary");
        elapse(&site, 4);
        report(&site, &actor, "promoted");
        advertise(&site, &actor, "primary", "passing", false);
        elapse(&site, 4);
        expect_verdict(&site, round == 0 ? "warning, no: pg0 cannot commit."
                                         : "critical, no: pg0 cannot commit.");
    }
    report(&site, &actor, "primary");
    expect_verdict(&site, "ok, yes");
    site_close(&site);
}

static void a_standby_cluster_is_critical_only_without_its_name(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"standby_cluster\":{\"port\":1}}");
    elapse(&site, 60);
    expect_verdict(&site, "ok, no");
    advertise(&site, &actor, "primary", "critical", false);
    elapse(&site, 15);
    expect_verdict(&site, "warning, no: pg0 has no standby leader in DNS.");
    elapse(&site, 1);
    expect_verdict(&site, "critical, no: pg0 has no standby leader in DNS.");
    site_close(&site);
}

static void failsafe_mode_leaves_open_whether_the_primary_runs(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"failsafe_mode\":true}");
    advertise(&site, &actor, "primary", "critical", false);
    expect_verdict(&site, "warning, yes: pg0 has no healthy primary in the catalog, so DNS may "
                          "name none.");
    expire(&site, &actor);
    expect_verdict(&site, "warning, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void old_data_gives_no_verdict(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    patroni_index_set_age(site.index, 6999);
    expect_verdict(&site, "ok, yes");
    patroni_index_set_age(site.index, 7000);
    expect_verdict(&site, "info, unknown: pg0 was not fully checked.");
    patroni_index_set_age(site.index, 0);
    expire(&site, &actor);
    elapse(&site, 21);
    patroni_index_set_age(site.index, 7000);
    expect_verdict(&site, "info, unknown: pg0 was not fully checked.");
    patroni_index_set_age(site.index, 0);
    expect_verdict(&site, "critical, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void a_pause_is_a_warning_after_a_day(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"pause\":true}");
    elapse(&site, 24 * 3600);
    expect_verdict(&site, "ok, yes");
    elapse(&site, 1);
    expect_verdict(&site, "warning, yes: pg0 has been paused for more than a day.");
    put(&site, &actor, COMMAND_KV_SET, "config", "{}");
    expect_verdict(&site, "ok, yes");
    site_close(&site);
}

static void a_critical_cluster_is_listed_before_a_brief_problem(void **state)
{
    struct site site;
    const struct actor brief = open_healthy(&site), lasting = create(&site, 1);

    (void)state;
    report(&site, &lasting, "promoted");
    elapse(&site, 20);
    expire(&site, &brief);
    expect_listed((struct patroni_scan){.cache = site.cache, .by_status = true}, "pg1 pg0 ");
    site_close(&site);
}

/* Makes the check of the member's instance fail with a refused connection. */
static void refuse(struct site *site, const struct actor *actor)
{
    struct buffer check = {0}, checks = {0};
    char id[32];

    (void)snprintf(id, sizeof(id), "%s/%s", actor->scope, actor->name);
    catalog_check_encode(&check, &(struct catalog_check){.name = text(id),
                                                         .service_id = text(id),
                                                         .status = text("critical"),
                                                         .output = text("connection refused")});
    buffer_put_string(&checks, buffer_slice(&check));
    command_encode_register(&site->command,
                            &(struct catalog_registration){
                                .node = {.name = text(actor->node), .address = text(actor->node)},
                                .check_count = 1,
                                .checks = buffer_slice(&checks)});
    apply(site);
    buffer_deinit(&check);
    buffer_deinit(&checks);
}

/* Returns true if the only cluster has the reason api-silent after that many seconds. */
static bool is_silent_after(struct site *site, unsigned seconds)
{
    struct buffer out = {0};

    elapse(site, seconds);
    run((struct patroni_scan){.cache = site->cache}, &out);
    const bool silent = strstr(out.data, "api-silent") != NULL;

    buffer_deinit(&out);
    return silent;
}

static void a_later_key_excuses_a_refused_check_only_around_a_start(void **state)
{
    struct site site;
    const struct actor replica = actor_of("service", 0, 1);

    (void)state;
    open_healthy(&site);
    join(&site, &replica);
    advertise(&site, &replica, "replica", "passing", false);
    refuse(&site, &replica);
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"conn_url\":\"postgres://s1:5432/db\",\"role\":\"replica\",\"state\":\"starting\"}");
    elapse(&site, 30);
    report(&site, &replica, "replica");
    assert_false(is_silent_after(&site, 6));
    assert_true(is_silent_after(&site, 4));
    expire(&site, &replica);
    join(&site, &replica);
    assert_false(is_silent_after(&site, 60));
    site_close(&site);
}

/* --- lost registrations --- */

/* Checks which members the only cluster's warning names, after that many seconds. */
static void expect_lost(struct site *site, unsigned seconds, const char *members)
{
    static const char start[] = "The registration of ";
    struct buffer out = {0};
    char found[32] = "";

    elapse(site, seconds);
    run((struct patroni_scan){.cache = site->cache}, &out);
    const char *names = strstr(out.data, start);

    if (names != NULL) {
        names += strlen(start);
        (void)snprintf(found, sizeof(found), "%.*s", (int)(strstr(names, " is lost") - names),
                       names);
        assert_non_null(strstr(out.data, "\"Reason\":\"registration-lost\""));
        assert_null(strstr(out.data, "no-service"));
    }
    assert_string_equal(found, members);
    buffer_deinit(&out);
}

/* Removes the member's instance, or only its check. */
static void withdraw(struct site *site, const struct actor *actor, bool only_check)
{
    char id[32];

    (void)snprintf(id, sizeof(id), "%s/%s", actor->scope, actor->name);
    command_encode_deregister(&site->command, text(actor->node), text(only_check ? "" : id),
                              text(only_check ? id : ""));
    apply(site);
}

static void leave(struct site *site, const struct actor *actor)
{
    command_encode_member(&site->command, CATALOG_MEMBER_GONE,
                          &(struct catalog_registration){
                              .node = {.name = text(actor->node), .address = text(actor->node)}});
    apply(site);
}

static void a_running_member_without_a_checked_instance_is_a_warning_after_15_s(void **state)
{
    struct site site;
    const struct actor primary = open_healthy(&site), replica = actor_of("service", 0, 1);

    (void)state;
    join(&site, &replica);
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"role\":\"replica\",\"state\":\"starting\"}");
    expect_lost(&site, 60, "");
    report(&site, &replica, "replica");
    expect_lost(&site, 15, "");
    expect_lost(&site, 1, "m1");
    advertise(&site, &replica, "replica", "critical", false);
    expect_lost(&site, 0, "");

    withdraw(&site, &primary, true);
    expect_lost(&site, 10, "");
    withdraw(&site, &replica, false);
    advertise(&site, &replica, "primary", "critical", true); /* A file does not replace it. */
    expect_lost(&site, 10, "m0");
    expect_lost(&site, 10, "m0, m1");
    expire(&site, &replica);
    expect_lost(&site, 0, "m0");
    site_close(&site);
}

static void a_cluster_without_register_service_has_no_lost_registration(void **state)
{
    struct site site;
    const struct actor primary = open_healthy(&site), replica = actor_of("service", 0, 1);

    (void)state;
    join(&site, &replica);
    withdraw(&site, &primary, false); /* Patroni does that when the setting is turned off. */
    expect_lost(&site, 60, "");
    advertise(&site, &primary, "primary", "passing", true);
    expect_lost(&site, 60, "");
    site_close(&site);
}

static void the_only_instance_is_missed_if_its_node_took_it_away_during_the_session(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    report(&site, &actor, "replica");
    advertise(&site, &actor, "replica", "critical", false);
    put(&site, &actor, COMMAND_KV_DELETE, "leader", "");
    leave(&site, &actor); /* A failing replica is not moved. */
    put(&site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    expect_lost(&site, 20, "m0");

    /* Patroni restarts without register_service. */
    expire(&site, &actor);
    join(&site, &actor);
    put(&site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    expect_lost(&site, 60, "");
    site_close(&site);
}

static void a_member_that_has_stopped_together_with_its_agent_is_not_reported(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    leave(&site, &actor);
    expect_lost(&site, 20, "");
    site_close(&site);
}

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
    const struct actor actor = open_healthy(&site);

    (void)state;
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

/* --- the fence --- */

#define FAILSAFE "{\"failsafe_mode\":true}"
#define EARLY(more)                                                                                \
    "{\"failsafe_mode\":true,\"synchronous_mode\":true,\"proconsul\":{\"early_failover\":18}" more \
    "}"
#define COMPLETE RECORD("m0", "\"m1\"", "")

/* Opens a site with the cluster pg0, whose primary is m0 and whose replica is m1. */
static struct actor open_pair(struct site *site, const char *config)
{
    const struct actor primary = open_healthy(site), replica = actor_of("service", 0, 1);

    join(site, &replica);
    advertise(site, &replica, "replica", "passing", false);
    put(site, &primary, COMMAND_KV_SET, "config", config);
    return primary;
}

/* `expected` has the fence's state, and then "needed" and "warning" if they apply. */
static void expect_fence(struct site *site, const char *expected)
{
    struct buffer out = {0};
    char found[64];

    run((struct patroni_scan){.cache = site->cache}, &out);
    json_t *clusters = json_loads(out.data, 0, NULL);
    const json_t *fence = json_object_get(json_array_get(clusters, 0), "Fence");

    (void)snprintf(found, sizeof(found), "%s%s%s", json_get_text(fence, "State"),
                   json_object_get(fence, "Needed") != NULL ? " needed" : "",
                   strstr(out.data, "\"unfenced\"") != NULL ? " warning" : "");
    assert_string_equal(found, expected);
    json_decref(clusters);
    buffer_deinit(&out);
}

static void a_fault_of_the_fence_is_a_warning_after_30_s(void **state)
{
    static const struct {
        const char *config, *key, *value, *at_first, *later;
    } rows[] = {
        {EARLY(""), "fence", COMPLETE, "fenced", "fenced"},
        {EARLY(""), "fence", RECORD("m\\u0030", "\"m\\u0031\",\"gone\"", "\"gone\""), "fenced",
         "fenced"},
        {EARLY(",\"pause\":true"), "fence", COMPLETE, "paused", "paused"},
        {EARLY(",\"standby_cluster\":{\"port\":1}"), "x", "", "standby-cluster", "standby-cluster"},
        {"not JSON", "fence", COMPLETE, "unknown", "unknown"},
        {"{}", "fence", COMPLETE, "no-failsafe needed", "no-failsafe needed"},
        {"{\"proconsul\":{\"early_failover\":18}}", "x", "", "no-failsafe needed",
         "no-failsafe needed warning"},
        {FAILSAFE, "x", "", "no-record needed", "no-record needed"},
        {EARLY(""), "x", "", "no-record needed", "no-record needed warning"},
        {EARLY(""), "fenced/m1", WITHDRAWN, "no-record needed", "no-record needed warning"},
        {FAILSAFE, "fenced/m0", WITHDRAWN, "withdrawn", "withdrawn needed"},
        {EARLY(""), "fenced/m0", WITHDRAWN, "withdrawn", "withdrawn needed warning"},
        {FAILSAFE, "fence", "[1]", "malformed", "malformed needed"},
        {EARLY(""), "fence", "", "malformed", "malformed needed warning"},
        {FAILSAFE, "fence", RECORD("m1", "", ""), "other-owner", "other-owner needed"},
        {EARLY(""), "fence", RECORD("m1", "", ""), "other-owner", "other-owner needed warning"},
        {FAILSAFE, "fence", RECORD("m0", "", ""), "partial", "partial needed warning"},
        {FAILSAFE, "fence", RECORD("m0", "\"m1\"", "\"m1\""), "silent", "silent needed warning"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        struct site site;
        const struct actor primary = open_pair(&site, rows[i].config);

        put(&site, &primary, COMMAND_KV_SET, rows[i].key, rows[i].value);
        elapse(&site, 30);
        expect_fence(&site, rows[i].at_first);
        elapse(&site, 1);
        expect_fence(&site, rows[i].later);
        site_close(&site);
    }
}

static void a_record_that_is_not_repeated_becomes_stale(void **state)
{
    struct site site;
    const struct actor primary = open_pair(&site, FAILSAFE);

    (void)state;
    put(&site, &primary, COMMAND_KV_SET, "fence", RECORD("m0", "\"m1\",\"m2\"", ""));
    elapse(&site, 90);
    expect_fence(&site, "fenced");
    elapse(&site, 1);
    expect_fence(&site, "stale");
    elapse(&site, 30);
    expect_fence(&site, "stale needed warning");
    put(&site, &primary, COMMAND_KV_SET, "fence", COMPLETE);
    expect_fence(&site, "fenced");
    site_close(&site);
}

static void a_reboot_and_a_slow_promotion_raise_no_warning_about_the_fence(void **state)
{
    struct site site;
    const struct actor primary = open_pair(&site, EARLY("")), replica = actor_of("service", 0, 1);

    (void)state;
    put(&site, &primary, COMMAND_KV_SET, "fence", RECORD("m0", "\"m1\"", "\"m1\""));
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"role\":\"replica\",\"state\":\"stopped\"}");
    elapse(&site, 60);
    expect_fence(&site, "silent");
    report(&site, &replica, "replica");
    expire(&site, &primary);
    elapse(&site, 60);
    expect_fence(&site, "no-primary");
    put(&site, &replica, COMMAND_KV_LOCK, "leader", "m1");
    elapse(&site, 60);
    expect_fence(&site, "no-primary");
    put(&site, &replica, COMMAND_KV_SET, "fence", RECORD("m1", "", ""));
    report(&site, &replica, "primary");
    elapse(&site, 60);
    expect_fence(&site, "fenced");
    site_close(&site);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_index_agrees_with_a_new_search_for_every_caller),
        cmocka_unit_test(only_a_changed_cluster_is_evaluated_again),
        cmocka_unit_test(pages_are_in_the_order_of_keys_or_of_statuses),
        cmocka_unit_test(another_programs_keys_show_no_cluster),
        cmocka_unit_test(an_outage_of_commits_is_critical_after_15_s_whatever_its_reasons),
        cmocka_unit_test(an_outage_that_alternates_between_the_name_and_commits_is_one),
        cmocka_unit_test(a_standby_cluster_is_critical_only_without_its_name),
        cmocka_unit_test(failsafe_mode_leaves_open_whether_the_primary_runs),
        cmocka_unit_test(old_data_gives_no_verdict),
        cmocka_unit_test(a_pause_is_a_warning_after_a_day),
        cmocka_unit_test(a_later_key_excuses_a_refused_check_only_around_a_start),
        cmocka_unit_test(a_critical_cluster_is_listed_before_a_brief_problem),
        cmocka_unit_test(a_running_member_without_a_checked_instance_is_a_warning_after_15_s),
        cmocka_unit_test(a_cluster_without_register_service_has_no_lost_registration),
        cmocka_unit_test(the_only_instance_is_missed_if_its_node_took_it_away_during_the_session),
        cmocka_unit_test(a_member_that_has_stopped_together_with_its_agent_is_not_reported),
        cmocka_unit_test(a_fault_of_the_fence_is_a_warning_after_30_s),
        cmocka_unit_test(a_record_that_is_not_repeated_becomes_stale),
        cmocka_unit_test(a_reboot_and_a_slow_promotion_raise_no_warning_about_the_fence),
        cmocka_unit_test(services_may_be_replaced_before_the_change_is_reported),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
