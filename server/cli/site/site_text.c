/* Generates the contents of all files from the description, the secrets and the local settings. */

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

#include "server/cli/site/site_internal.h"
#include "server/config/config.h"
#include "server/state/patroni/patroni.h"

static bool is_ipv6(const char *address)
{
    return inet_pton(AF_INET6, address, &(struct in6_addr){0}) == 1;
}

/* Appends the quoted addresses of the present or the former servers, each followed by `suffix`. */
static void put_servers(struct buffer *out, struct site *site, bool former, const char *suffix)
{
    const char *comma = "", *address;
    json_t *name;

    json_object_foreach(site->servers, address, name)
    {
        if (site_is_former_server(site, address) == former) {
            const bool ipv6 = is_ipv6(address);

            buffer_append_text(out, comma);
            json_put_string(
                out, slice_from_text(site_format(site, ipv6 ? "[%s]%s" : "%s%s", address, suffix)));
            comma = ", ";
        }
    }
}

/* --- the agents --- */

static void put_common(struct buffer *out, struct site *site)
{
    buffer_printf(out,
                  SITE_GENERATED "datacenter = \"%s\"\n"
                                 "data_dir   = \"%s\"\n"
                                 "retry_join = [",
                  site_setting(site, "datacenter"), site_setting(site, "data_dir"));
    put_servers(out, site, false, "");
    buffer_append_text(out, "]\n\n# The gossip key.\nencrypt = ");
    json_put_string(out, json_get_slice(site->secrets, "gossip_key"));
    buffer_printf(out,
                  "\n\n"
                  "tls {\n"
                  "  defaults {\n"
                  "    ca_file         = \"%s/ca.pem\"\n"
                  "    verify_outgoing = true\n"
                  "  }\n"
                  "  internal_rpc { verify_server_hostname = true }\n"
                  "}\n\n"
                  "acl {\n"
                  "  enabled        = true\n"
                  "  default_policy = \"deny\"\n"
                  "}\n\n"
                  "telemetry {\n"
                  "  prometheus_retention_time = \"1m\"\n"
                  "  disable_hostname          = true\n"
                  "}\n",
                  site_setting(site, "config_dir"));
    if (json_object_get(site->files, SITE_DATABASE_CA) != NULL) {
        buffer_printf(out,
                      "\n# This CA only verifies Patroni's REST API, and admits no agent.\n"
                      "check_ca_file = \"%s/" SITE_DATABASE_CA "\"\n",
                      site_setting(site, "config_dir"));
    }
}

/* New servers must not found a second cluster beside the running one. A cluster is therefore
 * founded only if all servers are empty, and they also contact the former servers. */
static void put_bootstrap(struct buffer *out, struct site *site)
{
    struct buffer list = {0};

    put_servers(&list, site, true, "");
    const char *former = json_string_value(site_keep_buffer(site, &list));

    buffer_printf(out, "bootstrap_expect = %zu\n", site_server_count(site));
    if (former[0] != '\0') {
        buffer_printf(out, "retry_join = [%s] # former servers\n", former);
    }
}

static void put_server(struct buffer *out, struct site *site)
{
    const char *id;
    json_t *owner;

    buffer_append_text(out, SITE_GENERATED "server = true\n");
    put_bootstrap(out, site);
    buffer_printf(out,
                  "\n"
                  "# A server stays in the cluster even if it is down for a while.\n"
                  "autopilot { min_quorum = %zu }\n\n"
                  "# The servers issue and renew their own certificates and those of the client "
                  "agents.\n"
                  "tls {\n"
                  "  internal_rpc { verify_incoming = true }\n"
                  "}\n"
                  "auto_encrypt {\n"
                  "  allow_tls   = true\n"
                  "  ca_key_file = \"%s/ca-key.pem\"\n"
                  "}\n"
                  "connect {\n"
                  "  ca_config { leaf_cert_ttl = \"720h\" }\n"
                  "}\n\n"
                  "backup {\n"
                  "  directory = \"%s-backups\"\n"
                  "  interval  = \"1h\"\n"
                  "  retain    = 48\n"
                  "}\n\n"
                  "acl {\n"
                  "  tokens {\n"
                  "    # The token that has all permissions.\n"
                  "    initial_management = \"%s\"\n"
                  "    # The key with which `proconsul site` signs the other tokens.\n"
                  "    site_key = \"%s\"\n"
                  "  }\n"
                  "}\n",
                  site_server_count(site), site_setting(site, "config_dir"),
                  site_setting(site, "data_dir"), json_get_text(site->secrets, "management_token"),
                  json_get_text(site->secrets, "site_key"));
    if (json_is_true(json_object_get(site->settings, "authenticate_first"))) {
        buffer_append_text(out, "\n# A request without permissions is denied before it is parsed.\n"
                                "http_config { authenticate_first = true }\n");
    }
    if (json_object_size(site->revoked) > 0) {
        buffer_append_text(out, "\nrevoked_tokens = [\n");
        json_object_foreach(site->revoked, id, owner)
        {
            buffer_printf(out, "  \"%s\",\n", id);
        }
        buffer_append_text(out, "]\n");
    }
}

#define FIRST_ADDRESS_IN(network)                                                                  \
    CONFIG_AUTOMATIC_ADDRESS                                                                       \
    "{{ GetAllInterfaces | include `flags` `up` | include `network` `" network                     \
    "` | attr `address` }}"

/* A host without a given address chooses its own. The template is the last resort. A change
 * to it would need a restart of every agent. */
static const char *host_address(const struct site *site, const json_t *host)
{
    const char *server = json_object_iter_key(json_object_iter(site->servers));

    if (json_object_get(host, "address") != NULL) {
        return json_get_text(host, "address");
    }
    if (is_ipv6(server) && slice_lower(server[0]) == 'f') {
        return FIRST_ADDRESS_IN("fc00::/7");
    }
    if (is_ipv6(server)) {
        return FIRST_ADDRESS_IN("2000::/3");
    }
    return CONFIG_AUTOMATIC_ADDRESS "{{ GetPrivateIP }}";
}

static void put_host(struct buffer *out, struct site *site, const char *name, const char *token)
{
    const json_t *host = json_object_get(site->hosts, name);

    buffer_printf(out, SITE_GENERATED "node_name = \"%s\"\nbind_addr = \"%s\"\n", name,
                  host_address(site, host));
    if (site_is_server(host)) {
        buffer_printf(out,
                      "\n# Prometheus reads the metrics from this port.\n"
                      "addresses { https = \"%s\" }\n"
                      "ports { https = " SITE_HTTPS_PORT " }\n",
                      host_address(site, host));
    } else {
        buffer_append_text(out, "\n# The agent gets its certificate from the servers, and renews "
                                "it.\nauto_encrypt { tls = true }\n");
    }
    buffer_printf(out,
                  "\n"
                  "# This token can change only this node, and the services that the token names.\n"
                  "acl {\n"
                  "  tokens {\n"
                  "    agent                            = \"%s\"\n"
                  "    dns                              = \"%s\"\n"
                  "    config_file_service_registration = \"%s\"\n"
                  "  }\n"
                  "}\n",
                  token, token, token);
}

/* Returns the scope of the host's cluster that has PostgreSQL at `port`. A port such as that of
 * a pooler belongs to the host's only cluster. Otherwise the result is NULL. */
static const char *replica_scope(const struct site *site, const char *name, const char *port)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_list_has(cluster, "hosts", name) &&
            site_number(cluster, "port", 0) == strtol(port, NULL, 10)) {
            return scope;
        }
    }
    return site_only_cluster(site, name);
}

static void put_replica_services(struct buffer *out, struct site *site, const char *name)
{
    const json_t *host = json_object_get(site->hosts, name);
    const char *port;

    buffer_append_text(out,
                       SITE_GENERATED "# The current replicas. See docs/reference/readers.md.\n");
    for (size_t i = 0; (port = site_item(host, "replica_ports", i)) != NULL; i++) {
        buffer_printf(out,
                      "services {\n"
                      "  name   = \"" SITE_REPLICA_SERVICE "\"\n"
                      "  id     = \"" SITE_REPLICA_SERVICE "-%s\"\n"
                      "  port   = %s\n"
                      "  meta { patroni-readers = \"stale\" }\n"
                      "  checks = [{ %s, interval = \"2s\" }]\n"
                      "}\n",
                      port, port,
                      site_check_request(site, replica_scope(site, name, port), name, "/replica"));
    }
}

/* The agent ties this service to the lock of the group whose Patroni responds to its check. */
static void put_coordinator_service(struct buffer *out, struct site *site, const char *name)
{
    const char *scope = site_only_cluster(site, name);
    const json_t *cluster = json_object_get(site->clusters, scope);

    buffer_printf(out,
                  SITE_GENERATED
                  "# The primary of Citus group 0. See docs/how-to/applications.md#citus.\n"
                  "services {\n"
                  "  name   = \"%s\"\n"
                  "  tags   = [\"primary\", \"master\"]\n"
                  "  port   = %d\n"
                  "  checks = [{ %s, interval = \"2s\" }]\n"
                  "}\n",
                  site_coordinator_service(site, scope), (int)site_number(cluster, "port", 0),
                  site_check_request(site, scope, name, "/primary"));
}

/* --- other programs --- */

/* Appends a line of YAML. Debian's pg_createconfig_patroni pastes the line into a sed command,
 * which a plain slash would end. Both sed and YAML read an escaped slash as a slash. */
static void put_yaml(struct buffer *out, const char *key, const char *value)
{
    buffer_printf(out, "%s: \"", key);
    for (; *value != '\0'; value++) {
        if (*value == '/') {
            buffer_append_char(out, '\\');
        }
        buffer_append_char(out, *value);
    }
    buffer_append_text(out, "\"\n");
}

/* `checks` keeps its default, the empty list, because Patroni 4 reports an explicit empty list as
 * invalid. The file may be concatenated with one that has a `restapi` section. A second such key
 * would replace that section with its authentication, but a YAML merge key yields to it. */
static void put_patroni(struct buffer *out, struct site *site, const char *host, const char *scope,
                        const char *token)
{
    buffer_printf(out, "# Add this to Patroni's configuration on %s.\nscope: \"%s\"\n", host,
                  scope);
    put_yaml(out, "namespace", site_setting(site, "namespace"));
    buffer_append_text(out, "consul:\n  host: 127.0.0.1:8500\n");
    put_yaml(out, "  token", token);
    buffer_append_text(out, "  register_service: true   # publish the role of this host in DNS\n"
                            "  service_check_interval: 2s\n");
    buffer_printf(out,
                  "# If the same file has a restapi section, move this setting there.\n"
                  "<<:\n  restapi:\n    thread_pool_size: %d\n",
                  SITE_REST_THREADS);
}

static const char recommended_dcs_format[] =
    "# For `patronictl edit-config --apply`, once per cluster.\n"
    "# docs/how-to/patroni-settings.md explains each setting and its price.\n"
    "\n"
    "# A primary that cannot use the servers keeps running while it reaches the REST API of all\n"
    "# members. It is then not replaced, even if the applications cannot reach it.\n"
    "failsafe_mode: true\n"
    "\n"
    "# A primary can need almost four times retry_timeout to demote itself, and its lock must\n"
    "# last longer. A failover takes 10 s longer than with the default ttl.\n"
    "ttl: %d\n"
    "retry_timeout: %d\n"
    "\n"
    "# Patroni drops a silent synchronous standby sooner. Unless the mode is strict, that\n"
    "# releases unconfirmed commits sooner. No failover is possible until another standby is\n"
    "# confirmed. The timeout also applies to remote standbys, logical subscribers and backups.\n"
    "# Keep any lower value of these two.\n"
    "loop_wait: %d\n"
    "postgresql:\n  parameters:\n    wal_sender_timeout: %ds\n";

static const char dnsmasq_settings[] = "# Forwards the consul domain to the local agent.\n"
                                       "listen-address=127.0.0.1\n"
                                       "bind-interfaces\n"
                                       "server=/consul/127.0.0.1#8600\n";

static void put_prometheus(struct buffer *out, struct site *site)
{
    buffer_append_text(out, "rule_files: [alerts.yml]\n"
                            "scrape_configs:\n"
                            "  - job_name: proconsul\n"
                            "    scrape_interval: 15s\n"
                            "    scheme: https\n"
                            "    tls_config: {ca_file: ca.pem}\n"
                            "    authorization: {credentials_file: monitoring.token}\n"
                            "    metrics_path: /v1/agent/metrics\n"
                            "    params: {format: [prometheus]}\n"
                            "    static_configs: [{targets: [");
    put_servers(out, site, false, ":" SITE_HTTPS_PORT);
    buffer_append_text(out, "]}]\n");
}

/* Appends the inventory for Ansible. */
static void put_inventory(struct buffer *out, struct site *site)
{
    const char *name;
    json_t *host;

    buffer_append_text(out, "[proconsul]\n");
    json_object_foreach(site->hosts, name, host)
    {
        const char *address = json_get_text(host, "address");

        buffer_printf(out, "%s%s%s\n", name, address[0] != '\0' ? " ansible_host=" : "", address);
    }
}

/* --- the set of files --- */

static void add_shared(struct site *site, const char *name,
                       void (*put)(struct buffer *, struct site *))
{
    struct buffer text = {0};

    put(&text, site);
    (void)json_object_set(site->files, name, site_keep_buffer(site, &text));
}

static void add_line(struct site *site, const char *name, const char *line)
{
    site_set(site->files, name, site_format(site, "%s\n", line));
}

/* Adds a file to a host's directory, unless `content` is NULL. */
static void add_file(struct site *site, const char *host, const char *name, json_t *content)
{
    (void)json_object_set(site->files, site_format(site, "hosts/%s/%s", host, name), content);
}

/* Copies local settings to a host. An agent reads its files in alphabetical order, so `name` must
 * come after the names of the other files. */
static void add_local(struct site *site, const char *host, const char *name, const char *source)
{
    add_file(site, host, name, json_object_get(site->local, source));
}

/* Copies a file of the CA to a host. The operator may keep the original elsewhere until a new host
 * needs it. */
static bool add_ca_file(struct site *site, const char *host, const char *name)
{
    const char *copy = site_format(site, "hosts/%s/%s", host, name);
    const bool keep = !site_has_file(site, name) && site_has_file(site, copy);
    json_t *content = json_object_get(site->extras, name);

    if (content == NULL && !site_read(site, keep ? copy : name, true, &content)) {
        return false;
    }
    add_file(site, host, name, content);
    return true;
}

static bool add_token_files(struct site *site, const char *name)
{
    const char *token = json_get_text(site->tokens, site_format(site, "%s/agent", name)), *scope;
    struct buffer text = {0}, ids = {0};
    json_t *cluster;
    bool good = true;

    put_host(&text, site, name, token);
    add_file(site, name, "host.hcl", site_keep_buffer(site, &text));
    buffer_printf(&ids, "%s\n", site_accessor(site, token));
    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_list_has(cluster, "hosts", name)) {
            token = json_get_text(site->tokens, site_format(site, "%s/patroni-%s", name, scope));
            put_patroni(&text, site, name, scope, token);
            add_file(site, name, site_format(site, "patroni-%s.yml", scope),
                     site_keep_buffer(site, &text));
            buffer_printf(&ids, "%s\n", site_accessor(site, token));
            if (good && site_configures_patroni(cluster)) {
                good = site_add_patroni_config(site, scope, name, token);
            }
        }
    }
    add_file(site, name, "token-ids", site_keep_buffer(site, &ids));
    return good;
}

static bool add_host(struct site *site, const char *name, const json_t *host)
{
    if (!add_token_files(site, name)) {
        return false;
    }
    add_file(site, name, "site.hcl", json_object_get(site->files, "site.hcl"));
    add_file(site, name, SITE_DATABASE_CA, json_object_get(site->files, SITE_DATABASE_CA));
    if (site_item(host, "replica_ports", 0) != NULL) {
        struct buffer text = {0};

        put_replica_services(&text, site, name);
        add_file(site, name, "replica-ports.hcl", site_keep_buffer(site, &text));
    }
    if (json_is_true(json_object_get(host, "coordinator"))) {
        struct buffer text = {0};

        put_coordinator_service(&text, site, name);
        add_file(site, name, "coordinator.hcl", site_keep_buffer(site, &text));
    }
    if (site_item(host, "uses", 0) != NULL) {
        site_add_pgbouncer(site, name);
        add_file(site, name, "dnsmasq.conf", json_object_get(site->files, "dnsmasq.conf"));
    }
    if (site_is_server(host)) {
        add_file(site, name, "server.hcl", json_object_get(site->files, "server.hcl"));
        add_local(site, name, "user-2-servers.hcl", "local/servers.hcl");
    }
    add_local(site, name, "user-1-all.hcl", "local/all.hcl");
    add_local(site, name, "user-3-host.hcl", site_format(site, "local/hosts/%s.hcl", name));
    return (!site_is_server(host) || add_ca_file(site, name, "ca-key.pem")) &&
           add_ca_file(site, name, "ca.pem");
}

bool site_generate(struct site *site)
{
    json_t *host, *cluster;
    const char *name;

    site_complete_new_members(site);
    site_choices_complete(site);
    site_fence_complete(site);
    if (!site_validate(site) || !site_secrets_update(site) || !site_local_read(site) ||
        !site_connections_complete(site)) {
        return false;
    }
    site->files = site_keep(site, json_object());
    if (!site_add_database_ca(site)) {
        return false;
    }
    add_shared(site, "site.hcl", put_common);
    add_shared(site, "server.hcl", put_server);
    add_shared(site, "prometheus.yml", put_prometheus);
    add_shared(site, "inventory.ini", put_inventory);
    site_set(site->files, "dnsmasq.conf", dnsmasq_settings);
    site_set(site->files, "recommended-dcs.yml",
             site_format(site, recommended_dcs_format, SITE_TTL_S, SITE_RETRY_TIMEOUT_S,
                         PATRONI_RECOMMENDED_LOOP_WAIT_S,
                         PATRONI_RECOMMENDED_WAL_SENDER_TIMEOUT_S));
    add_line(site, "namespace", site_setting(site, "namespace"));
    add_line(site, "management.token", json_get_text(site->secrets, "management_token"));
    add_line(site, "operator.token", json_get_text(site->tokens, "/operator"));
    add_line(site, "monitoring.token", json_get_text(site->tokens, "/monitoring"));
    json_object_foreach(site->clusters, name, cluster)
    {
        if (site_configures_patroni(cluster)) {
            add_line(site, site_password_file(site, name), site_password(site, name, "superuser"));
        }
    }
    json_object_foreach(site->hosts, name, host)
    {
        if (!add_host(site, name, host)) {
            return false;
        }
    }
    site_connections_check(site);
    return site_add_roles(site);
}
