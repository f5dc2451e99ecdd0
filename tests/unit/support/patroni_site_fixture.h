#ifndef TESTS_UNIT_SUPPORT_PATRONI_SITE_FIXTURE_H
#define TESTS_UNIT_SUPPORT_PATRONI_SITE_FIXTURE_H

/* A state with an index of Patroni clusters, and members that write to it as Patroni does. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/commands/command.h"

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
static inline void apply(struct site *site)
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

static inline void site_open(struct site *site)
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

static inline void site_close(struct site *site)
{
    patroni_cache_free(site->cache);
    patroni_index_free(site->index);
    watch_table_free(site->watches);
    fixture_close(&site->fixture);
    buffer_deinit(&site->command);
}

/* Returns a member of the cluster NAMESPACE/pgSCOPE. */
static inline struct actor actor_of(const char *namespace, unsigned scope, unsigned number)
{
    struct actor actor = {.session = {{(uint8_t)namespace[0], (uint8_t)scope, (uint8_t)(scope >> 8),
                                       (uint8_t)number}}};

    (void)snprintf(actor.scope, sizeof(actor.scope), "pg%u", scope);
    (void)snprintf(actor.prefix, sizeof(actor.prefix), "%s/pg%u", namespace, scope);
    (void)snprintf(actor.name, sizeof(actor.name), "m%u", number % 10);
    (void)snprintf(actor.node, sizeof(actor.node), "%c%u", namespace[0], number % 10);
    return actor;
}

static inline void put(struct site *site, const struct actor *actor, enum command_kv_verb verb,
                       const char *suffix, const char *value)
{
    char key[96];

    (void)snprintf(key, sizeof(key), "%s/%s", actor->prefix, suffix);
    command_encode_kv(&site->command, verb, text(key), text(value), 0, 0,
                      verb == COMMAND_KV_LOCK ? &actor->session : NULL);
    apply(site);
}

static inline void report(struct site *site, const struct actor *actor, const char *role)
{
    char key[32], value[160];

    (void)snprintf(key, sizeof(key), "members/%s", actor->name);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://%s:5432/db\",\"role\":\"%s\",\"state\":\"running\","
                   "\"xlog_location\":5}",
                   actor->node, role);
    put(site, actor, COMMAND_KV_LOCK, key, value);
}

static inline void join(struct site *site, const struct actor *actor)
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

static inline void expire(struct site *site, const struct actor *actor)
{
    command_encode_session_destroy(&site->command, &actor->session, text(""));
    apply(site);
}

/* Registers the member as Patroni does, or under a shared service name with a declared lock. */
static inline void advertise(struct site *site, const struct actor *actor, const char *tag,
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

static inline void dismiss(struct site *site, const struct actor *actor, const char *member)
{
    char leader[48];

    (void)snprintf(leader, sizeof(leader), "%s/leader", actor->prefix);
    command_encode_dismiss(&site->command, &(struct claim_dismissal){text(leader), text(member)});
    apply(site);
}

/* Runs a scan to its end, and returns its work. `out` is NULL or receives a C string. */
static inline size_t run(struct patroni_scan scan, struct buffer *out)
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
static inline void expect_listed(struct patroni_scan scan, const char *expected)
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

/* Creates the cluster service/pgSCOPE with a primary that DNS names. */
static inline struct actor create(struct site *site, unsigned scope)
{
    const struct actor actor = actor_of("service", scope, 0);

    join(site, &actor);
    put(site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    advertise(site, &actor, "primary", "passing", false);
    return actor;
}

static inline void depose(struct site *site, unsigned scope)
{
    const struct actor old = actor_of("service", scope, 0), heir = actor_of("service", scope, 1);

    expire(site, &old);
    join(site, &heir);
    put(site, &heir, COMMAND_KV_LOCK, "leader", heir.name);
}

#endif
