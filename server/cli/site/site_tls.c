/* The TLS settings of Patroni, PostgreSQL, PgBouncer and the generated checks.
 *
 * A running cluster passes two stages, so that the hosts can get the files of each in any order.
 * With tls = "offered", PostgreSQL has its certificate, and everyone trusts the CA. With
 * "required", the clients verify, and the REST API changes to HTTPS. */

#include "server/cli/site/site_internal.h"
#include "server/net/address.h"

#define GUIDE "docs/how-to/upgrade-cluster.md#require-tls"

static bool requires_tls(const json_t *cluster)
{
    return site_configures_patroni(cluster) && site_chooses(cluster, "tls", "required");
}

bool site_offers_tls(const json_t *cluster)
{
    return site_configures_patroni(cluster) && !site_chooses(cluster, "tls", "off");
}

struct site_endpoint site_endpoint(struct site *site, const json_t *settings, const char *path)
{
    struct slice host = SLICE_EMPTY, port = SLICE_EMPTY;

    (void)address_split(json_slice(site_lookup(settings, path)), &host, &port);
    return (struct site_endpoint){site_trim(site, host), site_trim(site, port)};
}

/* --- Patroni and PostgreSQL --- */

static void set_default(json_t *section, const char *key, const char *value)
{
    if (json_object_get(section, key) == NULL) {
        site_set(section, key, value);
    }
}

static const char *own_file(struct site *site, const struct site_member *member, const char *ending)
{
    return site_format(site, SITE_PATRONI_DIR "server-%s.%s", member->scope, ending);
}

/* Returns true if a parameter is set in the member's file or in the dynamic configuration. */
static bool has_parameter(struct site *site, const struct site_member *member, const char *name)
{
    return site_lookup(member->settings, site_format(site, "postgresql.parameters.%s", name)) !=
               NULL ||
           site_lookup(member->settings,
                       site_format(site, "bootstrap.dcs.postgresql.parameters.%s", name)) != NULL;
}

/* Refuses whatever would make the members reject each other. */
static bool member_check(struct site *site, const struct site_member *member)
{
    const char *config = site_format(site, "hosts/%s/config-%s.yml", member->name, member->scope);

    if (has_parameter(site, member, "ssl") || has_parameter(site, member, "ssl_cert_file") ||
        has_parameter(site, member, "ssl_key_file")) {
        return site_error_at(site, member->cluster, "tls",
                             "The local settings of %s in %s have ssl, ssl_cert_file or "
                             "ssl_key_file, but its clients would trust only the generated "
                             "certificate. Delete those settings, or set tls = \"off\" to manage "
                             "certificates yourself",
                             member->name, member->scope);
    }
    if (requires_tls(member->cluster) && json_object_get(site->checksums, config) != NULL &&
        !site_has_certificate(site, member)) {
        return site_error_at(site, member->cluster, "tls",
                             "The members of %s have no certificates yet, and would reject each "
                             "other. First set tls = \"offered\", as " GUIDE " describes",
                             member->scope);
    }
    return true;
}

/* A local certificate of the REST API stays, and needs its own cafile. */
static void add_restapi(struct site *site, const struct site_member *member, const char *checksum)
{
    json_t *restapi = site_section(site, member->settings, "restapi");

    if (json_object_get(restapi, "certfile") != NULL) {
        return;
    }
    set_default(restapi, "cafile", SITE_PATRONI_DIR SITE_DATABASE_CA);
    if (requires_tls(member->cluster)) {
        site_set(restapi, "certfile", own_file(site, member, "crt"));
        site_set(restapi, "keyfile", own_file(site, member, "key"));
        /* Patroni 3 and 4 overlook a new certificate in a reload that also changes other settings,
         * unless one of these changes too. The key needs no password, so any text will do. */
        site_set(restapi, "keyfile_password", site_format(site, "unused-%.8s", checksum));
    }
}

bool site_add_patroni_tls(struct site *site, const struct site_member *member)
{
    const char *checksum, *user;
    json_t *login;

    if (!site_offers_tls(member->cluster)) {
        return true;
    }
    if (!member_check(site, member) || (checksum = site_add_certificate(site, member)) == NULL) {
        return false;
    }
    json_t *parameters = site_section(site, member->settings, "postgresql.parameters");

    site_set(parameters, "ssl", "on");
    site_set(parameters, "ssl_cert_file", own_file(site, member, "crt"));
    site_set(parameters, "ssl_key_file", own_file(site, member, "key"));
    add_restapi(site, member, checksum);
    json_object_foreach(site_lookup(member->settings, "postgresql.authentication"), user, login)
    {
        if (requires_tls(member->cluster)) {
            set_default(login, "sslmode", "verify-full");
            set_default(login, "sslrootcert", SITE_PATRONI_DIR SITE_DATABASE_CA);
        }
    }
    return true;
}

/* --- clients --- */

/* PgBouncer has one mode for all its servers. */
void site_put_pgbouncer_tls(struct buffer *out, struct site *site, const char *name)
{
    const char *scope, *strict = NULL, *lax = NULL;
    bool offered = false;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (json_object_get(cluster, "port") != NULL &&
            site_used_for(site, json_object_get(site->hosts, name), cluster) != NULL) {
            offered = offered || site_offers_tls(cluster);
            *(requires_tls(cluster) ? &strict : &lax) = scope;
        }
    }
    if (offered && lax == NULL) {
        buffer_append_text(out, "server_tls_sslmode = verify-full\n"
                                "server_tls_ca_file = /etc/pgbouncer/" SITE_DATABASE_CA "\n");
    } else if (offered) {
        buffer_append_text(out, "server_tls_sslmode = prefer\n");
    }
    if (strict != NULL && lax != NULL) {
        site_note(site,
                  site_format(site,
                              "PgBouncer does not verify the certificates of %s where it also "
                              "connects to %s, which lacks tls = \"required\".",
                              strict, lax));
    }
}

const char *site_check_request(struct site *site, const char *scope, const char *name,
                               const char *path)
{
    static const char *const everywhere[] = {"", "*", "0.0.0.0", "::", "localhost", NULL};
    const json_t *settings = scope != NULL ? site_member_settings(site, scope, name) : NULL;
    const char *certificate = json_string_value(site_lookup(settings, "restapi.certfile"));
    struct site_endpoint api = site_endpoint(site, settings, "restapi.listen");
    struct buffer text = {0};

    if (api.port[0] == '\0') {
        api.port = site_format(site, "%d", site_rest_port(json_object_get(site->clusters, scope)));
    }
    if (slice_is_one_of(slice_from_text(api.host), everywhere)) {
        api.host = "127.0.0.1";
    }
    const bool ipv6 = strchr(api.host, ':') != NULL;

    buffer_append_text(&text, "http = ");
    json_put_string(&text, slice_from_text(site_format(
                               site, ipv6 ? "%s://[%s]:%s%s" : "%s://%s:%s%s",
                               certificate != NULL ? "https" : "http", api.host, api.port, path)));
    /* The check expects the same name as the one that Patroni registers. */
    if (certificate != NULL) {
        const char *given =
            json_string_value(site_lookup(settings, "consul.service_check_tls_server_name"));

        buffer_append_text(&text, ", tls_server_name = ");
        json_put_string(
            &text,
            slice_from_text(given != NULL
                                ? given
                                : site_endpoint(site, settings, "restapi.connect_address").host));
    }
    return json_string_value(site_keep_buffer(site, &text));
}
