/* Composes the complete configuration of Patroni for the hosts of a cluster that has the attribute
 * configure_patroni. */

#include "server/cli/site/site_internal.h"

#define POSTGRES_HOME "/var/lib/postgresql"

bool site_configures_patroni(const json_t *cluster)
{
    return json_is_true(json_object_get(cluster, "configure_patroni"));
}

int site_rest_port(const json_t *cluster)
{
    return (int)site_number(cluster, "rest_port", SITE_DEFAULT_REST_PORT);
}

bool site_needs_instance(const json_t *cluster)
{
    return site_rest_port(cluster) != SITE_DEFAULT_REST_PORT;
}

const char *site_pg_data_dir(struct site *site, const char *scope)
{
    const json_t *given = json_object_get(json_object_get(site->clusters, scope), "pg_data_dir");

    return given != NULL ? json_string_value(given) : site_format(site, POSTGRES_HOME "/%s", scope);
}

json_t *site_section(struct site *site, json_t *settings, const char *path)
{
    for (struct slice rest = slice_from_text(path); rest.size > 0;) {
        const struct slice key = slice_take_field(&rest, '.');

        settings = site_child(settings, site_format(site, "%.*s", (int)key.size, key.data));
    }
    return settings;
}

json_t *site_lookup(const json_t *settings, const char *path)
{
    struct slice rest = slice_from_text(path);
    const struct slice key = slice_take_field(&rest, '.');
    json_t *value = json_object_getn(settings, key.data, key.size);

    return rest.size == 0 ? value : site_lookup(value, rest.data);
}

json_t *site_member_settings(struct site *site, const char *scope, const char *name)
{
    return json_object_get(site->members, site_format(site, "%s/%s", scope, name));
}

/* --- the generated settings --- */

/* Returns a section with the addresses at which the member listens and is reached. */
static json_t *endpoint(struct site *site, const struct site_member *member, int port)
{
    const char *address = json_get_text(member->host, "address");
    const bool ipv6 = strchr(address, ':') != NULL;

    /* The agent's checks connect through the loopback interface. */
    return json_pack("{ss ss}", "listen", site_format(site, ipv6 ? "*:%d" : "0.0.0.0:%d", port),
                     "connect_address",
                     site_format(site, ipv6 ? "[%s]:%d" : "%s:%d", address, port));
}

static json_t *login(struct site *site, const struct site_member *member, const char *user,
                     const char *purpose)
{
    return json_pack("{ss ss}", "username", user, "password",
                     site_password(site, member->scope, purpose));
}

static void put(json_t *object, const char *key, json_t *value)
{
    (void)json_object_set_new(object, key, value);
}

static json_t *restapi_section(struct site *site, const struct site_member *member)
{
    json_t *section = endpoint(site, member, site_rest_port(member->cluster));

    put(section, "thread_pool_size", json_integer(SITE_REST_THREADS));
    put(section, "authentication", login(site, member, "patroni", "restapi"));
    return section;
}

static json_t *bootstrap_section(struct site *site, const struct site_member *member)
{
    json_t *dcs = site_basic_dynamic(site, member->cluster);
    const json_int_t wal_mb = site_number(member->cluster, "retained_wal_mb", 0);
    json_t *parameters = site_section(site, dcs, "postgresql.parameters");

    /* PgBouncer abandons its connections after a short outage. With the kernel's defaults, their
     * sessions would keep their locks and their places for two hours. */
    put(parameters, "tcp_keepalives_idle", json_integer(30));
    put(parameters, "tcp_keepalives_interval", json_integer(10));
    put(parameters, "tcp_keepalives_count", json_integer(9));
    /* Before version 4, Patroni drops the slot of a member that is down for longer than the ttl. */
    if (wal_mb > 0) {
        site_set(parameters, "wal_keep_size", site_format(site, "%lldMB", wal_mb));
        site_set(parameters, "max_slot_wal_keep_size", site_format(site, "%lldMB", wal_mb));
    }
    /* Every host has the locale C.UTF-8. Patroni 3.0 does not validate without this pg_hba,
     * although postgresql.pg_hba replaces it. */
    return json_pack("{sO s[s{ss}{ss}] s[s]}", "dcs", dcs, "initdb", "data-checksums", "encoding",
                     "UTF8", "locale", "C.UTF-8", "pg_hba", "local all all peer");
}

static json_t *postgresql_section(struct site *site, const struct site_member *member)
{
    const int version = (int)site_number(member->cluster, "pg_version", SITE_DEFAULT_PG_VERSION);
    json_t *section = endpoint(site, member, (int)site_number(member->cluster, "port", 0));

    site_set(section, "data_dir", site_pg_data_dir(site, member->scope));
    site_set(section, "bin_dir", site_format(site, "/usr/lib/postgresql/%d/bin", version));
    /* Patroni overwrites this file, so only one cluster of a host can have the default one. */
    if (site_needs_instance(member->cluster)) {
        site_set(section, "pgpass", site_format(site, POSTGRES_HOME "/%s.pgpass", member->scope));
    }
    /* Patroni would otherwise log in at `localhost`, and any local user can listen on ::1. */
    put(section, "use_unix_socket", json_true());
    put(section, "use_unix_socket_repl", json_true());
    site_set(site_child(section, "parameters"), "unix_socket_directories", "/run/postgresql");
    json_t *logins = site_child(section, "authentication");

    put(logins, "superuser", login(site, member, "postgres", "superuser"));
    put(logins, "replication", login(site, member, "replicator", "replication"));
    return section;
}

static void add_basics(struct site *site, const struct site_member *member, const char *token)
{
    json_t *settings = member->settings;

    site_set(settings, "scope", member->scope);
    site_set(settings, "namespace", site_setting(site, "namespace"));
    site_set(
        settings, "name",
        site_format(site, "%s%s", member->name, json_get_text(member->cluster, "member_suffix")));
    put(settings, "consul",
        json_pack("{ss ss sb ss}", "host", "127.0.0.1:8500", "token", token, "register_service",
                  true, "service_check_interval", "2s"));
    put(settings, "restapi", restapi_section(site, member));
    put(settings, "bootstrap", bootstrap_section(site, member));
    put(settings, "postgresql", postgresql_section(site, member));
}

/* Adds every setting that a local one may replace. */
static void add_generated(struct site *site, const struct site_member *member, const char *token)
{
    add_basics(site, member, token);
    site_add_max_connections(site, member);
}

/* --- the derived settings --- */

/* Patroni takes only one option from each item. */
static void split_initdb_options(struct site *site, json_t *bootstrap)
{
    const json_t *given = json_object_get(bootstrap, "initdb");
    json_t *options = site_keep(site, json_array()), *value;
    const char *key;

    for (size_t i = 0; i < json_array_size(given); i++) {
        json_t *item = json_array_get(given, i);

        if (!json_is_object(item)) {
            (void)json_array_append(options, item);
        }
        json_object_foreach(item, key, value)
        {
            (void)json_array_append_new(options, json_pack("{sO}", key, value));
        }
    }
    (void)json_object_set(bootstrap, "initdb", options);
}

/* Patroni 3.0 does not validate without this login. It follows the local settings, because Patroni
 * would set the superuser's password to a differing one. */
static void add_rewind_login(json_t *postgresql)
{
    json_t *logins = json_object_get(postgresql, "authentication");

    if (json_object_get(logins, "rewind") == NULL) {
        (void)json_object_set(logins, "rewind", json_object_get(logins, "superuser"));
    }
}

/* Adds and checks whatever depends on settings that a local one may have replaced. */
static bool add_derived(struct site *site, const struct site_member *member)
{
    if (!site_add_patroni_tls(site, member) || !site_add_fence(site, member)) {
        return false;
    }
    split_initdb_options(site, json_object_get(member->settings, "bootstrap"));
    add_rewind_login(json_object_get(member->settings, "postgresql"));
    return site_add_access_rules(site, member);
}

/* --- the file --- */

/* Returns what the operator has yet to give, or NULL if nothing is missing. */
static const char *find_missing(struct site *site, const struct site_member *member,
                                const json_t *settings)
{
    if (json_object_get(member->host, "address") == NULL) {
        return site_format(site, "%s has the host's address", site_path(site, SITE_DESCRIPTION));
    }
    if (json_object_get(member->cluster, "port") == NULL) {
        return site_format(site, "%s has the cluster's port", site_path(site, SITE_DESCRIPTION));
    }
    /* Without their groups, the coordinator and the workers would replicate each other. */
    if (site_has_coordinator(site, member->scope) && json_object_get(settings, "citus") == NULL) {
        return site_format(site, "%s has a block citus with the host's group",
                           site_path(site, site_local_patroni(site, member->scope, member->name)));
    }
    return NULL;
}

bool site_add_patroni_config(struct site *site, const char *scope, const char *name,
                             const char *token)
{
    json_t *settings = site_keep(site, json_object());
    const struct site_member member = {scope, name, json_object_get(site->clusters, scope),
                                       json_object_get(site->hosts, name), settings};
    struct buffer text = {0};

    add_generated(site, &member, token);
    if (!site_apply_local_patroni(site, &member)) {
        return false;
    }
    const char *missing = find_missing(site, &member, settings);

    if (missing != NULL) {
        site_note(site, site_format(site, "%s gets no config-%s.yml for Patroni until %s.", name,
                                    scope, missing));
        return true;
    }
    if (!add_derived(site, &member)) {
        return false;
    }
    (void)json_object_set(site->members, site_format(site, "%s/%s", scope, name), settings);
    site_add_dynamic(site, &member);
    buffer_append_text(&text, "# Patroni reads the section bootstrap only when it creates the "
                              "cluster. Later, use `patronictl edit-config`.\n" SITE_GENERATED);
    site_put_yaml(&text, settings, 0);
    (void)json_object_set(site->files, site_format(site, "hosts/%s/config-%s.yml", name, scope),
                          site_keep_buffer(site, &text));
    return true;
}
