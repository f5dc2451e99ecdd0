/* Produces the contents of the files that the `site` commands write. */

#include <stdio.h>

#include "server/base/json.h"
#include "server/cli/cli_site.h"
#include "server/state/patroni/patroni.h"

#define HTTPS_PORT "8501"

/* Appends the quoted addresses of the servers, each followed by `suffix`. */
static void put_servers(struct buffer *out, const struct site_settings *settings,
                        const char *suffix)
{
    const char *comma = "";

    for (size_t i = 0; i < settings->host_count; i++) {
        const struct site_host *host = &settings->hosts[i];

        if (host->server) {
            buffer_printf(out, strchr(host->address, ':') != NULL ? "%s\"[%s]%s\"" : "%s\"%s%s\"",
                          comma, host->address, suffix);
            comma = ", ";
        }
    }
}

void site_put_common(struct buffer *out, const struct site_settings *settings)
{
    buffer_printf(out,
                  "# The settings of every host. `proconsul site add` copies this file from the "
                  "site's directory.\n\n"
                  "datacenter = \"%s\"\n"
                  "data_dir   = \"%s\"\n"
                  "retry_join = [",
                  settings->datacenter, settings->data_dir);
    put_servers(out, settings, "");
    buffer_append_text(out, "]\n\n# The gossip key.\nencrypt = ");
    json_put_base64(out, settings->gossip_key);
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
                  "# Without this setting, PgBouncer 1.24 caches an empty response for an hour.\n"
                  "dns_config { negative_ns = true }\n\n"
                  "telemetry {\n"
                  "  prometheus_retention_time = \"1m\"\n"
                  "  disable_hostname          = true\n"
                  "}\n",
                  settings->config_dir);
}

void site_put_server(struct buffer *out, const struct site_settings *settings)
{
    buffer_append_text(out, "# The settings of every server. `proconsul site add` copies this file "
                            "from the site's directory.\n\n"
                            "server = true\n");
    /* A later server with bootstrap_expect = 1 would form a cluster of its own. */
    if (settings->server_count > 1) {
        buffer_printf(out, "bootstrap_expect = %zu\n", settings->server_count);
    }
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
                  settings->server_count, settings->config_dir, settings->data_dir,
                  settings->management, settings->site_key);
}

#define FIRST_ADDRESS_IN(network)                                                                  \
    "{{ GetAllInterfaces | include `flags` `up` | include `network` `" network                     \
    "` | attr `address` }}"

static bool contains(struct slice text, const char *part)
{
    return text.size > 0 && memmem(text.data, text.size, part, strlen(part)) != NULL;
}

bool site_lists_address(struct slice common, const char *address)
{
    char quoted[INET6_ADDRSTRLEN + sizeof("\"[]\"")];

    (void)snprintf(quoted, sizeof(quoted), strchr(address, ':') != NULL ? "\"[%s]\"" : "\"%s\"",
                   address);
    return address[0] != '\0' && contains(common, quoted);
}

/* A host without a given address chooses one of the same kind as the first server's. */
static const char *host_address(const struct site_host *host, struct slice common)
{
    if (host->address[0] != '\0') {
        return host->address;
    }
    if (contains(common, "retry_join = [\"[f")) {
        return FIRST_ADDRESS_IN("fc00::/7");
    }
    if (contains(common, "retry_join = [\"[")) {
        return FIRST_ADDRESS_IN("2000::/3");
    }
    return "{{ GetPrivateIP }}";
}

void site_put_host(struct buffer *out, const struct site_host *host, const struct site_token *token,
                   struct slice common)
{
    buffer_printf(out,
                  "# The settings of this host only.\n\n"
                  "node_name = \"%s\"\n"
                  "bind_addr = \"%s\"\n",
                  host->name, host_address(host, common));
    if (host->alone) {
        buffer_append_text(out, "\nbootstrap_expect = 1\n");
    }
    if (host->server) {
        buffer_printf(out,
                      "\n# Prometheus reads the metrics from this port.\n"
                      "addresses { https = \"%s\" }\n"
                      "ports { https = " HTTPS_PORT " }\n",
                      host_address(host, common));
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
                  token->secret, token->secret, token->secret);
}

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
 * invalid. */
void site_put_patroni(struct buffer *out, const struct site_host *host, const char *namespace,
                      struct slice scope, const struct site_token *token)
{
    buffer_printf(out,
                  "# Add this to Patroni's configuration on %s.\n"
                  "scope: \"%.*s\"\n",
                  host->name, (int)scope.size, scope.data);
    put_yaml(out, "namespace", namespace);
    buffer_append_text(out, "consul:\n  host: 127.0.0.1:8500\n");
    put_yaml(out, "  token", token->secret);
    buffer_append_text(out, "  register_service: true   # publish the role of this host in DNS\n"
                            "  service_check_interval: 2s\n");
}

void site_put_pgbouncer(struct buffer *out, struct slice scope)
{
    buffer_append_text(out, "[databases]\n* = host=master.");
    patroni_service_name(out, scope);
    buffer_append_text(
        out, ".service.consul port=5432\n\n"
             "[pgbouncer]\n"
             "listen_addr = 127.0.0.1\n"
             "unix_socket_dir = /run/postgresql\n"
             "auth_type = scram-sha-256\n"
             "auth_file = /etc/pgbouncer/userlist.txt\n"
             "pool_mode = transaction\n"
             "; Without the settings below, PgBouncer can use a former primary for up to an hour.\n"
             "dns_max_ttl = 0\n"
             "dns_nxdomain_ttl = 0\n"
             "dns_zone_check_period = 0.1\n"
             "server_lifetime = 60\n"
             "server_login_retry = 0.1\n"
             "server_connect_timeout = 2\n"
             "tcp_user_timeout = 5000\n"
             "tcp_keepidle = 1\n"
             "tcp_keepintvl = 1\n");
}

void site_put_dnsmasq(struct buffer *out)
{
    buffer_append_text(out, "# Forwards the consul domain to the local agent.\n"
                            "listen-address=127.0.0.1\n"
                            "bind-interfaces\n"
                            "server=/consul/127.0.0.1#8600\n");
}

void site_put_prometheus(struct buffer *out, const struct site_settings *settings)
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
    put_servers(out, settings, ":" HTTPS_PORT);
    buffer_append_text(out, "]}]\n");
}
