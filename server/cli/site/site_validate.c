/* Checks the description. Its names become file names, permissions and unescaped parts of
 * configuration files, so nothing is generated from a description that has not passed. */

#include <arpa/inet.h>
#include <ctype.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "raft/raft.h"
#include "server/cli/site/site_internal.h"
#include "server/state/patroni/patroni_fence.h"

enum { NAME_BYTES_MAX = 63 };
/* The rules of pg_hba need SCRAM, which came with version 10, and is initdb's default since 14. */
enum { PG_VERSION_MIN = 10, PG_NEW_VERSION_MIN = 14, PG_VERSION_MAX = 99 };
enum { RETAINED_WAL_MB_MIN = 16 }; /* Patroni ignores a lower wal_keep_size. */
enum { UNPRIVILEGED_PORT_MIN = 1024, PGBOUNCER_PORT = 6432 };

/* A name begins with a letter or digit, and otherwise has only these and `punctuation`. */
struct name_rule {
    const char *what, *punctuation;
    bool capitals;
};

static const struct name_rule host_rule = {"host name", "-.", false};
static const struct name_rule member_rule = {"name with member_suffix", "-_.", false};
static const struct name_rule scope_rule = {"scope", "-_.", true};
static const struct name_rule service_rule = {"service name", "-_.", false};
static const struct name_rule alias_rule = {"alias", "-_", false};
static const struct name_rule database_rule = {"database name", "-_.", true};
static const struct name_rule datacenter_rule = {"datacenter", "-_", false};
static const struct name_rule namespace_rule = {"namespace", "-_./", true};

static bool check_name(struct site *site, const json_t *block, const char *key,
                       const struct name_rule *rule, const char *name)
{
    bool good = name[0] != '\0' && strlen(name) <= NAME_BYTES_MAX;

    for (size_t i = 0; good && name[i] != '\0'; i++) {
        const unsigned char c = (unsigned char)name[i];

        good = islower(c) || isdigit(c) || (rule->capitals && isupper(c)) ||
               (i > 0 && strchr(rule->punctuation, c) != NULL);
    }
    return good || site_error_at(site, block, key,
                                 "Invalid %s \"%s\": use 1 to %d %sletters, digits or the "
                                 "characters \"%s\", and begin with a letter or digit",
                                 rule->what, name, NAME_BYTES_MAX,
                                 rule->capitals ? "" : "lower-case ", rule->punctuation);
}

/* Records that `name` belongs to `owner`. Returns its previous owner, or NULL if it had none. */
static const char *claim(json_t *owners, const char *name, const char *owner)
{
    const char *previous = json_string_value(json_object_get(owners, name));

    if (previous == NULL) {
        site_set(owners, name, owner);
    }
    return previous;
}

/* --- settings --- */

static bool check_path(struct site *site, const json_t *block, const char *key, const char *option)
{
    if (json_object_get(block, key) == NULL) {
        return true;
    }
    const char *path = json_get_text(block, key);
    bool good = path[0] == '/' && path[strlen(path) - 1] != '/' &&
                site_keep(site, json_string(path)) != NULL; /* It must be valid UTF-8. */

    for (; good && *path != '\0'; path++) {
        good = (unsigned char)*path >= ' ' && strchr("\"\\$", *path) == NULL;
    }
    return good || site_error_at(site, block, key,
                                 "%s or %s must be an absolute path without a final slash, and "
                                 "without the characters \", \\ and $",
                                 key, option);
}

static bool check_settings(struct site *site)
{
    const char *namespace = site_setting(site, "namespace");
    const json_t *settings = site->settings;

    if (strstr(namespace, "//") != NULL) {
        return site_error_at(site, settings, "namespace",
                             "Invalid namespace: it has a double slash");
    }
    if (site_server_count(site) == 0 || site_server_count(site) > RAFT_SERVERS_MAX) {
        return site_error_at(site, settings, "", "A site needs 1 to %d servers", RAFT_SERVERS_MAX);
    }
    return check_name(site, settings, "namespace", &namespace_rule, namespace) &&
           check_name(site, settings, "datacenter", &datacenter_rule,
                      site_setting(site, "datacenter")) &&
           check_path(site, settings, "config_dir", "-config-dir") &&
           check_path(site, settings, "data_dir", "-data-dir");
}

/* --- clusters --- */

static bool check_range(struct site *site, const json_t *cluster, const char *key, int min, int max)
{
    const json_int_t value = site_number(cluster, key, min);

    return (value >= min && value <= max) ||
           site_error_at(site, cluster, key, "The %s must be between %d and %d", key, min, max);
}

static bool check_port(struct site *site, const char *scope, const json_t *cluster)
{
    const json_int_t port = json_integer_value(json_object_get(cluster, "port"));
    const char *rival = site_port_rival(site, cluster, port);

    return rival == NULL ||
           site_error_at(site, cluster, "port",
                         "The clusters %s and %s share a host, so they need different ports", scope,
                         rival);
}

/* Returns why a member of the cluster cannot listen on `port`, or NULL. */
static const char *port_obstacle(const struct site *site, const json_t *cluster, json_int_t port)
{
    static const int agent_ports[] = {8300, 8301, 8302, 8500, 8501, 8600};
    const char *name;

    for (size_t i = 0; i < ARRAY_COUNT(agent_ports); i++) {
        if (port == agent_ports[i]) {
            return "Proconsul uses that port";
        }
    }
    for (size_t i = 0; (name = site_item(cluster, "hosts", i)) != NULL; i++) {
        if (port == PGBOUNCER_PORT &&
            site_item(json_object_get(site->hosts, name), "uses", 0) != NULL) {
            return "PgBouncer uses that port on a host of the cluster";
        }
    }
    if (port < UNPRIVILEGED_PORT_MIN && site_configures_patroni(cluster)) {
        return "only root can listen on a port below 1024";
    }
    return NULL;
}

/* A cluster that already runs at such a port shows that the operator has made room for it. */
static bool check_port_is_free(struct site *site, const char *scope, const char *key,
                               const char *option)
{
    const json_t *cluster = json_object_get(site->clusters, scope);
    const json_int_t port = site_number(cluster, key, 0);
    const char *obstacle = port != 0 ? port_obstacle(site, cluster, port) : NULL;

    return obstacle == NULL ||
           !(site_is_new(site, scope) ||
             site_list_has(site_options(site), option, site_format(site, "%lld", port))) ||
           site_error_at(site, cluster, key, "The %s of %s cannot be %lld, because %s", key, scope,
                         port, obstacle);
}

/* PostgreSQL recognizes its synchronous standby by the first 63 bytes of the member's name. */
static bool check_member_names(struct site *site, const json_t *cluster)
{
    const char *suffix = json_get_text(cluster, "member_suffix"), *host;
    bool good = true;

    for (size_t i = 0; good && suffix[0] != '\0' && (host = site_item(cluster, "hosts", i)) != NULL;
         i++) {
        good = check_name(site, cluster, "member_suffix", &member_rule,
                          site_format(site, "%s%s", host, suffix));
    }
    return good;
}

/* Returns the cluster's REST port, or 0 if the description does not determine it. */
static int known_rest_port(const json_t *cluster)
{
    const bool known =
        site_configures_patroni(cluster) || json_object_get(cluster, "rest_port") != NULL;

    return known ? site_rest_port(cluster) : 0;
}

/* Returns what `other` has that the configuration of the cluster `scope` needs, or NULL. */
static const char *patroni_conflict(struct site *site, const char *scope, const char *other)
{
    const json_t *cluster = json_object_get(site->clusters, scope);
    const json_t *neighbor = json_object_get(site->clusters, other);

    if (!site_clusters_meet(cluster, neighbor)) {
        return NULL;
    }
    if (site_rest_port(cluster) == known_rest_port(neighbor) ||
        site_rest_port(cluster) == site_number(neighbor, "port", 0)) {
        return "rest_port";
    }
    if (site_number(cluster, "port", -1) == known_rest_port(neighbor) &&
        !site_configures_patroni(neighbor)) {
        return "port";
    }
    const bool same = strcmp(site_pg_data_dir(site, scope), site_pg_data_dir(site, other)) == 0;

    return same && site_configures_patroni(neighbor) ? "pg_data_dir" : NULL;
}

static bool check_delay(struct site *site, const json_t *cluster)
{
    const int min = PATRONI_FENCE_DELAY_MS_MIN / 1000, max = PATRONI_FENCE_DELAY_MS_MAX / 1000;
    const json_int_t delay = site_number(cluster, "early_failover", 0);

    return delay == 0 || (delay >= min && delay <= max) ||
           site_error_at(site, cluster, "early_failover",
                         "The early_failover must be between %d and %d, or 0 for the whole ttl",
                         min, max);
}

static bool check_patroni(struct site *site, const char *scope, const json_t *cluster)
{
    const char *name, *key;
    json_t *other;

    if (!site_configures_patroni(cluster)) {
        return true;
    }
    if (site_rest_port(cluster) == site_number(cluster, "port", 0)) {
        return site_error_at(site, cluster, "port", "The port and the rest_port must differ");
    }
    json_object_foreach(site->clusters, name, other)
    {
        if ((key = patroni_conflict(site, scope, name)) != NULL) {
            return site_error_at(site, cluster, key,
                                 "The clusters %s and %s share a host, so %s needs another %s",
                                 scope, name, scope, key);
        }
    }
    return check_path(site, cluster, "pg_data_dir", "-pg-data-dir") &&
           check_range(site, cluster, "pg_version",
                       site_is_new(site, scope) ? PG_NEW_VERSION_MIN : PG_VERSION_MIN,
                       PG_VERSION_MAX) &&
           check_range(site, cluster, "retained_wal_mb", RETAINED_WAL_MB_MIN, INT32_MAX) &&
           check_member_names(site, cluster) && site_check_networks(site, cluster) &&
           check_delay(site, cluster);
}

/* `reserved` maps the services of the servers and of the clusters to their owners. */
static bool check_unreserved(struct site *site, const json_t *block, const char *key,
                             const json_t *reserved, const char *service)
{
    return json_object_get(reserved, service) == NULL ||
           site_error_at(site, block, key, "The service \"%s\" belongs to %s. Choose another name",
                         service, json_get_text(reserved, service));
}

static bool check_cluster(struct site *site, const char *scope, const json_t *cluster,
                          json_t *reserved)
{
    const char *item, *service = site_service_of(site, scope);

    if (!check_name(site, cluster, "", &scope_rule, scope) ||
        !check_unreserved(site, cluster, "", reserved, service)) {
        return false;
    }
    site_set(reserved, service, site_format(site, "the Patroni cluster %s", scope));
    for (size_t i = 0; (item = site_item(cluster, "hosts", i)) != NULL; i++) {
        if (json_object_get(site->hosts, item) == NULL) {
            return site_error_at(site, cluster, "hosts", "The site has no host \"%s\"", item);
        }
    }
    for (size_t i = 0; (item = site_item(cluster, "databases", i)) != NULL; i++) {
        const char *equals = strchr(item, '=');

        if (!check_name(site, cluster, "databases", &database_rule,
                        site_database_name(site, item)) ||
            (equals != NULL &&
             !check_name(site, cluster, "databases", &database_rule, equals + 1))) {
            return false;
        }
    }
    return check_range(site, cluster, "port", 1, UINT16_MAX) &&
           check_range(site, cluster, "rest_port", 1, UINT16_MAX) &&
           check_port_is_free(site, scope, "port", "port") &&
           check_port_is_free(site, scope, "rest_port", "rest-port") &&
           (json_object_get(cluster, "port") == NULL || check_port(site, scope, cluster)) &&
           site_choices_check(site, cluster) && check_patroni(site, scope, cluster);
}

/* Reserves the cluster's alias, so that no host's token can redirect it. Clusters may share an
 * alias while applications move between them. `ports` maps the aliases so far to their ports. */
static bool check_alias(struct site *site, const json_t *cluster, json_t *reserved, json_t *ports)
{
    const char *alias = json_get_text(cluster, "alias");
    const json_t *port = json_object_get(cluster, "port");

    if (json_object_get(cluster, "alias") == NULL) {
        return true;
    }
    const char *text = site_format(site, "%d", (int)json_integer_value(port));
    const char *previous = claim(ports, alias, text);

    if (previous != NULL) {
        return strcmp(previous, text) == 0 ||
               site_error_at(site, cluster, "alias",
                             "The clusters with the alias \"%s\" need the same port, because an "
                             "alias changes only the address",
                             alias);
    }
    if (!check_name(site, cluster, "alias", &alias_rule, alias) ||
        !check_unreserved(site, cluster, "alias", reserved, alias)) {
        return false;
    }
    site_set(reserved, alias, "a cluster's alias");
    return true;
}

/* --- hosts --- */

static bool check_address(struct site *site, const char *name, const json_t *host, json_t *owners)
{
    const char *given = json_get_text(host, "address");
    const int family = strchr(given, ':') != NULL ? AF_INET6 : AF_INET;
    struct in6_addr address = IN6ADDR_ANY_INIT;
    char text[INET6_ADDRSTRLEN];

    if (json_object_get(host, "address") == NULL) {
        return !site_is_server(host) ||
               site_error_at(site, host, "server", "The server %s needs an address", name);
    }
    if (inet_pton(family, given, &address) != 1 || IN6_IS_ADDR_UNSPECIFIED(&address) ||
        inet_ntop(family, &address, text, sizeof(text)) == NULL) {
        return site_error_at(site, host, "address",
                             "Invalid address \"%s\" for %s: give the IP address at which the "
                             "other hosts reach it",
                             given, name);
    }
    const char *other = claim(owners, text, name);

    return other == NULL || site_error_at(site, host, "address",
                                          "%s and %s have the same address, %s", other, name, text);
}

/* Returns true if two hosts have a cluster in common, or if neither has any. */
static bool hosts_are_peers(const struct site *site, const char *first, const char *second)
{
    bool any = false;
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        const bool has_first = site_list_has(cluster, "hosts", first);
        const bool has_second = site_list_has(cluster, "hosts", second);

        if (has_first && has_second) {
            return true;
        }
        any = any || has_first || has_second;
    }
    return !any;
}

/* Only peers may share a service, because any other host could pose as a replica. `providers` has a
 * list of the hosts that were checked before for each service. */
static bool check_services(struct site *site, const char *name, const json_t *host,
                           const json_t *reserved, json_t *providers)
{
    const char *service, *other;

    for (size_t i = 0; (service = site_item(host, "services", i)) != NULL; i++) {
        if (!check_name(site, host, "services", &service_rule, service) ||
            !check_unreserved(site, host, "services", reserved, service)) {
            return false;
        }
        for (size_t k = 0; (other = site_item(providers, service, k)) != NULL; k++) {
            if (!hosts_are_peers(site, name, other)) {
                return site_error_at(site, host, "services",
                                     "%s already has the service \"%s\", and %s would use it for "
                                     "another purpose or Patroni cluster. Choose another name",
                                     other, service, name);
            }
        }
        site_list_add(providers, service, name);
    }
    return true;
}

static bool check_replica_ports(struct site *site, const char *name, const json_t *host)
{
    const char *item;
    uint64_t port;

    for (size_t i = 0; (item = site_item(host, "replica_ports", i)) != NULL; i++) {
        struct slice rest = slice_from_text(item);

        if (item[0] == '0' || !decimal_take(&rest, UINT16_MAX, &port) || rest.size > 0) {
            return site_error_at(site, host, "replica_ports",
                                 "Invalid replica port \"%s\" for %s: use 1 to 65535", item, name);
        }
        if (!site_list_has(host, "services", SITE_REPLICA_SERVICE)) {
            return site_error_at(
                site, host, "replica_ports",
                "%s has replica_ports, so add \"" SITE_REPLICA_SERVICE "\" to its services", name);
        }
    }
    return true;
}

/* The coordinator's check calls a fixed port. If another cluster's Patroni responded there, the
 * name would lead to that cluster. */
static bool check_coordinator(struct site *site, const char *name, const json_t *host)
{
    const char *scope = site_only_cluster(site, name);

    if (!json_is_true(json_object_get(host, "coordinator"))) {
        return true;
    }
    if (scope == NULL) {
        return site_error_at(site, host, "coordinator",
                             "%s is a coordinator, so it must belong to exactly one cluster", name);
    }
    const char *service = site_coordinator_service(site, scope);

    return site_list_has(host, "services", service) ||
           site_error_at(site, host, "coordinator",
                         "%s is a coordinator, so add \"%s\" to its services", name, service);
}

/* Checks that each database name on an application host leads to one cluster. */
static bool check_uses(struct site *site, const char *name, const json_t *host)
{
    json_t *owners = site_keep(site, json_pack("{ss}", "pgbouncer", "PgBouncer's console"));
    json_t *aliases = site_keep(site, json_object());
    const char *scope, *item;

    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        const json_t *cluster = json_object_get(site->clusters, scope);

        if (cluster == NULL) {
            return site_error_at(site, host, "uses", "The site has no cluster \"%s\"", scope);
        }
        const char *alias = json_get_text(cluster, "alias");

        if (alias[0] != '\0' && claim(aliases, alias, scope) != NULL) {
            return site_error_at(site, host, "uses",
                                 "%s uses two clusters with the alias \"%s\". Keep one of them",
                                 name, alias);
        }
        for (size_t k = 0; (item = site_item(cluster, "databases", k)) != NULL; k++) {
            const char *database = site_database_name(site, item);
            const char *other = claim(owners, database, scope);

            if (other != NULL) {
                return site_error_at(site, cluster, "databases",
                                     "On %s, the name \"%s\" would lead to both %s and %s. Give "
                                     "the new database another name, as in \"%s_%s=%s\"",
                                     name, database, other, scope, scope, database, database);
            }
        }
    }
    return true;
}

bool site_validate(struct site *site)
{
    json_t *reserved = site_keep(site, json_pack("{ss}", "consul", "the servers"));
    json_t *addresses = site_keep(site, json_object());
    json_t *providers = site_keep(site, json_object());
    json_t *alias_ports = site_keep(site, json_object());
    const char *name;
    json_t *block;

    if (!check_settings(site)) {
        return false;
    }
    json_object_foreach(site->clusters, name, block)
    {
        if (!check_cluster(site, name, block, reserved)) {
            return false;
        }
    }
    json_object_foreach(site->clusters, name, block)
    {
        if (!check_alias(site, block, reserved, alias_ports)) {
            return false;
        }
    }
    json_object_foreach(site->hosts, name, block)
    {
        if (!check_name(site, block, "", &host_rule, name) ||
            !check_address(site, name, block, addresses) ||
            !check_services(site, name, block, reserved, providers) ||
            !check_replica_ports(site, name, block) || !check_coordinator(site, name, block) ||
            !check_uses(site, name, block)) {
            return false;
        }
    }
    return true;
}
