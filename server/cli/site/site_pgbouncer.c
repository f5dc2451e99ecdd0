/* Composes the configuration of PgBouncer for the application hosts. */

#include "server/cli/site/site_internal.h"

/* Returns the service through which applications reach a cluster. With Citus, the service that
 * Patroni registers also leads to the workers. */
static const char *application_service(struct site *site, const char *scope)
{
    if (site_has_coordinator(site, scope)) {
        return site_coordinator_service(site, scope);
    }
    return site_service_of(site, scope);
}

const char site_pgbouncer_settings[] =
    "[pgbouncer]\n"
    "listen_addr = 127.0.0.1\n"
    "; The directory that PgBouncer's user may write to differs between distributions.\n"
    "unix_socket_dir =\n"
    "auth_type = scram-sha-256\n"
    "auth_file = /etc/pgbouncer/userlist.txt\n"
    "pool_mode = transaction\n"
    "; Without this setting, PgBouncer refuses the logins of pgjdbc 42.5 and lib/pq 1.10.\n"
    "ignore_startup_parameters = extra_float_digits\n"
    "; Without the settings below, PgBouncer can use a former primary for up to an hour.\n"
    "dns_max_ttl = 0\n"
    "dns_nxdomain_ttl = 0\n"
    "dns_zone_check_period = 0.1\n"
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

/* There is no entry `*`, because it would lead the databases of all other clusters into one. */
static void put_pgbouncer(struct buffer *out, struct site *site, const json_t *host)
{
    const char *scope, *item;

    buffer_append_text(out, SITE_GENERATED "[databases]\n");
    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        const json_t *cluster = json_object_get(site->clusters, scope);
        const int port = (int)json_integer_value(json_object_get(cluster, "port"));

        for (size_t k = 0; port != 0 && (item = site_item(cluster, "databases", k)) != NULL; k++) {
            const char *equals = strchr(item, '=');

            buffer_printf(out, "%s = host=%s port=%d dbname=%s\n", site_database_name(site, item),
                          primary_name(site, scope), port, equals != NULL ? equals + 1 : item);
        }
    }
    buffer_printf(out, "\n%s", site_pgbouncer_settings);
}

/* Appends the names of the primaries that an application host must be able to resolve. */
static void put_primary_names(struct buffer *out, struct site *site, const json_t *host)
{
    const char *scope;

    for (size_t i = 0; (scope = site_item(host, "uses", i)) != NULL; i++) {
        buffer_printf(out, "%s\n", primary_name(site, scope));
    }
}

/* At a second heading of its section, PgBouncer silently resets all earlier settings, including
 * those that keep it away from a former primary. */
bool site_take_pgbouncer(struct site *site, const char *name, json_t *content)
{
    (void)json_object_set(site->local, name, content);
    for (const char *line = json_string_value(content); line != NULL; line = strchr(line, '\n')) {
        line += strspn(line, " \t\r\n");
        if (slice_starts_with(slice_from_text(line), SLICE_LITERAL("[pgbouncer]"))) {
            return site_error(site,
                              "%s: delete the line [pgbouncer], after which PgBouncer would "
                              "forget the generated settings",
                              site_path(site, name));
        }
    }
    return true;
}

void site_add_pgbouncer(struct site *site, const char *name)
{
    const json_t *host = json_object_get(site->hosts, name);
    struct buffer text = {0};

    put_pgbouncer(&text, site, host);
    buffer_append_slice(&text, json_get_slice(site->local, "local/pgbouncer.ini"));
    (void)json_object_set(site->files, site_format(site, "hosts/%s/pgbouncer.ini", name),
                          site_keep_buffer(site, &text));
    site_set(site->files, site_format(site, "hosts/%s/pgbouncer-dns.conf", name),
             pgbouncer_drop_in);
    put_primary_names(&text, site, host);
    (void)json_object_set(site->files, site_format(site, "hosts/%s/primary-names", name),
                          site_keep_buffer(site, &text));
}
