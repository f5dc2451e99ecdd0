/* Composes the complete configuration of Patroni for the hosts of a cluster that has the attribute
 * configure_patroni. */

#include "server/cli/site/site_internal.h"
#include "server/state/patroni/patroni.h"

#define POSTGRES_HOME "/var/lib/postgresql"

bool site_configures_patroni(const json_t *cluster)
{
    return json_is_true(json_object_get(cluster, "configure_patroni"));
}

int site_rest_port(const json_t *cluster)
{
    return (int)site_number(cluster, "rest_port", SITE_DEFAULT_REST_PORT);
}

const char *site_pg_data_dir(struct site *site, const char *scope)
{
    const json_t *given = json_object_get(json_object_get(site->clusters, scope), "pg_data_dir");

    return given != NULL ? json_string_value(given) : site_format(site, POSTGRES_HOME "/%s", scope);
}

json_t *site_section(struct site *site, json_t *settings, const char *path)
{
    do {
        const int size = (int)strcspn(path, ".");

        settings = site_child(settings, site_format(site, "%.*s", size, path));
        path += size;
    } while (*path++ == '.');
    return settings;
}

json_t *site_lookup(const json_t *settings, const char *path)
{
    const size_t size = strcspn(path, ".");
    json_t *value = json_object_getn(settings, path, size);

    return path[size] == '\0' ? value : site_lookup(value, path + size + 1);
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

    /* The agent's checks and Patroni itself connect through the loopback interface. */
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
    json_t *delay = json_object_get(member->cluster, "early_failover");
    json_t *dcs = json_pack("{sb sb si si si}", "synchronous_mode", true, "failsafe_mode", true,
                            "ttl", SITE_TTL_S, "retry_timeout", SITE_RETRY_TIMEOUT_S, "loop_wait",
                            PATRONI_RECOMMENDED_LOOP_WAIT_S);
    json_t *postgresql = site_child(dcs, "postgresql");

    put(postgresql, "use_pg_rewind", json_true());
    site_set(site_child(postgresql, "parameters"), "wal_sender_timeout",
             site_format(site, "%ds", PATRONI_RECOMMENDED_WAL_SENDER_TIMEOUT_S));
    if (delay != NULL) {
        (void)json_object_set(site_child(dcs, "proconsul"), "early_failover", delay);
    }
    /* Patroni 3.0 does not validate without this pg_hba, although postgresql.pg_hba replaces it. */
    return json_pack("{so s[s{ss}] s[s]}", "dcs", dcs, "initdb", "data-checksums", "encoding",
                     "UTF8", "pg_hba", "local all all peer");
}

static json_t *postgresql_section(struct site *site, const struct site_member *member)
{
    const int version = (int)site_number(member->cluster, "pg_version", SITE_DEFAULT_PG_VERSION);
    json_t *section = endpoint(site, member, (int)site_number(member->cluster, "port", 0));

    site_set(section, "data_dir", site_pg_data_dir(site, member->scope));
    site_set(section, "bin_dir", site_format(site, "/usr/lib/postgresql/%d/bin", version));
    /* Patroni overwrites this file, so only one cluster of a host can have the default one. */
    if (site_rest_port(member->cluster) != SITE_DEFAULT_REST_PORT) {
        site_set(section, "pgpass", site_format(site, POSTGRES_HOME "/%s.pgpass", member->scope));
    }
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
    site_set(settings, "name", member->name);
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

/* --- access to PostgreSQL --- */

static void admit(struct site *site, json_t *postgresql, const char *source, bool replication)
{
    site_list_add(postgresql, "pg_hba", site_format(site, "host all all %s scram-sha-256", source));
    if (replication) {
        site_list_add(postgresql, "pg_hba",
                      site_format(site, "host replication replicator %s scram-sha-256", source));
    }
}

/* Appends to the operator's rules, which thus take precedence. The members and the application
 * hosts are named, because they may be in other subnets. */
static void add_access_rules(struct site *site, const struct site_member *member,
                             json_t *postgresql)
{
    const char *name;
    json_t *host;

    site_list_add(postgresql, "pg_hba", "local all all peer");
    admit(site, postgresql, "samenet", true);
    json_object_foreach(site->hosts, name, host)
    {
        const char *address = json_get_text(host, "address");
        const bool is_member = site_list_has(member->cluster, "hosts", name);
        const int bits = strchr(address, ':') != NULL ? 128 : 32;

        if (address[0] != '\0' && (is_member || site_list_has(host, "uses", member->scope))) {
            admit(site, postgresql, site_format(site, "%s/%d", address, bits), is_member);
        }
    }
}

/* --- the operator's settings --- */

/* Merges the blocks of `local` into `settings`, where any other value replaces the present one. The
 * parser makes a list of a repeated block. HCL_DEPTH_MAX bounds the recursion. */
static void merge(json_t *settings, json_t *local, bool top)
{
    const char *key;
    json_t *value;

    for (size_t i = 0; i < json_array_size(local); i++) {
        merge(settings, json_array_get(local, i), top);
    }
    json_object_foreach(local, key, value)
    {
        const json_t *present = json_object_get(settings, key);
        const bool blocks = json_is_object(json_array_get(value, 0));
        const bool is_section = json_is_object(present) || (top && present == NULL);

        if (is_section && (blocks || json_is_object(value))) {
            merge(site_child(settings, key), value, false);
        } else {
            put(settings, key, json_deep_copy(value));
        }
    }
}

static bool merge_local(struct site *site, json_t *settings, const char *name)
{
    merge(settings, json_object_get(site->local, name), true);
    const json_t *postgresql = json_object_get(settings, "postgresql");
    const json_t *rules = json_object_get(postgresql, "pg_hba");
    bool good = json_is_object(postgresql) && (rules == NULL || json_is_array(rules));

    for (size_t i = 0; good && i < json_array_size(rules); i++) {
        good = json_is_string(json_array_get(rules, i));
    }
    return good ||
           site_error(site, "%s: postgresql must be a block, and its pg_hba a list of quoted rules",
                      site_path(site, name));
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
    json_t *postgresql = json_object_get(member->settings, "postgresql");

    if (!site_add_patroni_tls(site, member)) {
        return false;
    }
    add_rewind_login(postgresql);
    add_access_rules(site, member, postgresql);
    return true;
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
    if (!merge_local(site, settings, site_local_patroni(site, scope, NULL)) ||
        !merge_local(site, settings, site_local_patroni(site, scope, name))) {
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
    buffer_append_text(&text, "# Patroni reads the section bootstrap only when it creates the "
                              "cluster. Later, use `patronictl edit-config`.\n" SITE_GENERATED);
    site_put_yaml(&text, settings, 0);
    (void)json_object_set(site->files, site_format(site, "hosts/%s/config-%s.yml", name, scope),
                          site_keep_buffer(site, &text));
    return true;
}
