/* Composes the configuration of PgBouncer for the application hosts, and fits their pools into
 * PostgreSQL's max_connections. */

#include <inttypes.h>
#include <limits.h>

#include "kv/util/decimal.h"
#include "server/cli/site/site_internal.h"

enum {
    POOL_SIZE = 20,                   /* PgBouncer's default_pool_size */
    POSTGRESQL_MAX_CONNECTIONS = 100, /* the default of PostgreSQL and Patroni */
    /* What the pools must leave to Patroni, administrators and direct clients. */
    RESERVED_CONNECTIONS = 20,
    /* Patroni ignores a lower value, and PostgreSQL does not start with a higher one. */
    MAX_CONNECTIONS_MIN = 25,
    MAX_CONNECTIONS_MAX = 262143,
};

/* Returns the service through which applications reach a cluster. With Citus, the service that
 * Patroni registers also leads to the workers. */
static const char *application_service(struct site *site, const char *scope)
{
    if (site_has_coordinator(site, scope)) {
        return site_coordinator_service(site, scope);
    }
    return site_service_of(site, scope);
}

static const char login_settings[] =
    "[pgbouncer]\n"
    "listen_addr = 127.0.0.1\n"
    "; The directory that PgBouncer's user may write to differs between distributions.\n"
    "unix_socket_dir =\n"
    "auth_type = scram-sha-256\n"
    "auth_file = /etc/pgbouncer/userlist.txt\n"
    "; Without this setting, PgBouncer refuses the logins of pgjdbc 42.5 and lib/pq 1.10.\n"
    "ignore_startup_parameters = extra_float_digits\n";

static const char session_settings[] =
    "pool_mode = session\n"
    "; A client that finds its pool full gets an error after this many seconds.\n"
    "query_wait_timeout = 15\n";

static const char failover_settings[] =
    "; Without the settings below, PgBouncer can use a former primary for up to an hour.\n"
    "dns_max_ttl = 0\n"
    "dns_nxdomain_ttl = 0\n"
    "dns_zone_check_period = 0.1\n"
    "server_fast_close = 1\n"
    "server_lifetime = 60\n"
    "server_login_retry = 0.1\n"
    "server_connect_timeout = 2\n"
    "tcp_user_timeout = 5000\n"
    "tcp_keepidle = 1\n"
    "tcp_keepintvl = 1\n";

/* A `resolv_conf` in pgbouncer.ini could set the option too, but would hide the host's search list.
 */
static const char pgbouncer_drop_in[] =
    "# For /etc/systemd/system/pgbouncer.service.d. Without this setting, c-ares 1.18 repeats an\n"
    "# unanswered query at growing intervals, and PgBouncer recovers long after the agent.\n"
    "[Service]\n"
    "Environment=RES_OPTIONS=retry:1\n";

/* Returns the DNS name under which applications find the primary of `scope`. */
static const char *primary_name(struct site *site, const char *scope)
{
    const char *service = json_get_text(json_object_get(site->clusters, scope), "alias");

    if (service[0] == '\0') {
        service = application_service(site, scope);
    }
    return site_format(site, "master.%s.service.consul", service);
}

static bool pools_sessions(const json_t *cluster)
{
    return site_chooses(cluster, "pool_mode", "session");
}

/* Returns true if all clusters that the host uses have session pooling. */
static bool pools_only_sessions(const struct site *site, const json_t *host)
{
    const char *scope;

    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        if (!pools_sessions(json_object_get(site->clusters, scope))) {
            return false;
        }
    }
    return true;
}

/* There is no entry `*`, because it would lead the databases of all other clusters into one. */
static void put_pgbouncer(struct buffer *out, struct site *site, const json_t *host)
{
    const bool sessions = pools_only_sessions(site, host);
    /* A database's own mode would override a local setting. */
    const bool mixed = !sessions && json_object_get(site->pgbouncer, "pool_mode") == NULL;
    const char *scope, *item;

    buffer_append_text(out, SITE_GENERATED "[databases]\n");
    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        const json_t *cluster = json_object_get(site->clusters, scope);
        const int port = (int)json_integer_value(json_object_get(cluster, "port"));

        for (size_t k = 0; port != 0 && (item = site_item(cluster, "databases", k)) != NULL; k++) {
            const char *equals = strchr(item, '=');

            buffer_printf(out, "%s = host=%s port=%d dbname=%s%s\n", site_database_name(site, item),
                          primary_name(site, scope), port, equals != NULL ? equals + 1 : item,
                          mixed && pools_sessions(cluster) ? " pool_mode=session" : "");
        }
    }
    buffer_printf(out, "\n%s%s%s", login_settings,
                  sessions ? session_settings : "pool_mode = transaction\n", failover_settings);
}

/* Appends the names of the primaries that an application host must be able to resolve. */
static void put_primary_names(struct buffer *out, struct site *site, const json_t *host)
{
    const char *scope;

    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        buffer_printf(out, "%s\n", primary_name(site, scope));
    }
}

void site_add_pgbouncer(struct site *site, const char *name)
{
    const json_t *host = json_object_get(site->hosts, name);
    struct buffer text = {0};

    put_pgbouncer(&text, site, host);
    site_put_pgbouncer_tls(&text, site, name);
    buffer_append_slice(&text, json_get_slice(site->local, "local/pgbouncer.ini"));
    (void)json_object_set(site->files, site_format(site, "hosts/%s/pgbouncer.ini", name),
                          site_keep_buffer(site, &text));
    site_set(site->files, site_format(site, "hosts/%s/pgbouncer-dns.conf", name),
             pgbouncer_drop_in);
    put_primary_names(&text, site, host);
    (void)json_object_set(site->files, site_format(site, "hosts/%s/primary-names", name),
                          site_keep_buffer(site, &text));
}

/* --- PostgreSQL's connections --- */

bool site_share_applications(const json_t *cluster, const json_t *other)
{
    return cluster == other ||
           json_equal(json_object_get(cluster, "alias"), json_object_get(other, "alias"));
}

const json_t *site_used_for(const struct site *site, const json_t *host, const json_t *cluster)
{
    const json_t *uses = json_object_get(host, "uses");
    const char *scope;

    for (size_t i = 0; (scope = json_string_value(json_array_get(uses, i))) != NULL; i++) {
        const json_t *used = json_object_get(site->clusters, scope);

        if (site_share_applications(cluster, used)) {
            return used;
        }
    }
    return NULL;
}

/* Returns a number that is written with or without quotes, or `otherwise` for anything else. */
static uint64_t number_or(const json_t *value, uint64_t otherwise)
{
    uint64_t number;

    if (json_is_integer(value)) {
        return (uint64_t)json_integer_value(value);
    }
    return decimal_parse(json_slice(value), INT_MAX, &number) ? number : otherwise;
}

/* Returns the connections that all PgBouncers can open to a cluster, with one role for each
 * database. */
static uint64_t pooled_connections(const struct site *site, const json_t *cluster)
{
    const uint64_t size =
        number_or(json_object_get(site->pgbouncer, "default_pool_size"), POOL_SIZE) +
        number_or(json_object_get(site->pgbouncer, "reserve_pool_size"), 0);
    const char *name;
    uint64_t pools = 0;
    json_t *host;

    json_object_foreach(site->hosts, name, host)
    {
        pools += json_array_size(json_object_get(site_used_for(site, host, cluster), "databases"));
    }
    return pools * size;
}

/* A change needs a restart of PostgreSQL, so this leaves room for further hosts. */
static uint64_t ample_connections(const struct site *site, const json_t *cluster)
{
    return pooled_connections(site, cluster) + POSTGRESQL_MAX_CONNECTIONS;
}

bool site_connections_complete(struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_is_new(site, scope) && site_configures_patroni(cluster) &&
            json_object_get(cluster, "max_connections") == NULL) {
            (void)json_object_set_new(cluster, "max_connections",
                                      json_integer((json_int_t)ample_connections(site, cluster)));
        }
        const json_int_t limit = site_number(cluster, "max_connections", MAX_CONNECTIONS_MIN);

        if (limit < MAX_CONNECTIONS_MIN || limit > MAX_CONNECTIONS_MAX) {
            return site_error_at(site, cluster, "max_connections",
                                 "The max_connections of %s must be between %d and %d", scope,
                                 MAX_CONNECTIONS_MIN, MAX_CONNECTIONS_MAX);
        }
    }
    return true;
}

void site_add_max_connections(struct site *site, const struct site_member *member)
{
    /* This adds nothing without the attribute. */
    (void)json_object_set(
        site_section(site, member->settings, "bootstrap.dcs.postgresql.parameters"),
        "max_connections", json_object_get(member->cluster, "max_connections"));
}

void site_connections_check(struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        const char *first = site_item(cluster, "hosts", 0);
        const json_t *merged = first == NULL ? NULL : site_member_settings(site, scope, first);
        const uint64_t pooled = pooled_connections(site, cluster);
        const uint64_t limit = number_or(
            site_lookup(merged, "bootstrap.dcs.postgresql.parameters.max_connections"),
            number_or(json_object_get(cluster, "max_connections"), POSTGRESQL_MAX_CONNECTIONS));

        if (pooled > 0 && pooled + RESERVED_CONNECTIONS > limit) {
            site_note(site,
                      site_format(site,
                                  "The application hosts can open %" PRIu64 " connections to %s, "
                                  "and others need %d. By the site's files, its max_connections is "
                                  "only %" PRIu64 ". Raise it to %" PRIu64 ", as "
                                  "docs/how-to/applications.md#size-the-pools describes.",
                                  pooled, scope, RESERVED_CONNECTIONS, limit,
                                  ample_connections(site, cluster)));
        }
    }
}
