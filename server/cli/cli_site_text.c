/* Produces the contents of the files that the `site` commands write. */

#include "server/base/json.h"
#include "server/cli/cli_site.h"

void site_put_common(struct buffer *out, const struct site_settings *settings)
{
    const char *comma = "";

    buffer_printf(out,
                  "# The settings of every host. `proconsul site add` copies this file from the "
                  "site's directory.\n\n"
                  "datacenter = \"%s\"\n"
                  "data_dir   = \"%s\"\n"
                  "retry_join = [",
                  settings->datacenter, settings->data_dir);
    for (size_t i = 0; i < settings->host_count; i++) {
        const struct site_host *host = &settings->hosts[i];

        if (host->server) {
            buffer_printf(out, strchr(host->address, ':') != NULL ? "%s\"[%s]\"" : "%s\"%s\"",
                          comma, host->address);
            comma = ", ";
        }
    }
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
                   struct slice common, bool alone)
{
    buffer_printf(out,
                  "# The settings of this host only.\n\n"
                  "node_name = \"%s\"\n"
                  "bind_addr = \"%s\"\n",
                  host->name, host_address(host, common));
    if (alone) {
        buffer_append_text(out, "\nbootstrap_expect = 1\n");
    }
    if (!host->server) {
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

void site_put_patroni(struct buffer *out, const struct site_host *host, struct slice scope,
                      const struct site_token *token)
{
    buffer_printf(out,
                  "# Add this to Patroni's configuration on %s.\n"
                  "scope: \"%.*s\"\n"
                  "consul:\n"
                  "  host: 127.0.0.1:8500\n"
                  "  token: \"%s\"\n"
                  "  register_service: true   # publish the role of this host in DNS\n"
                  "  checks: []               # keep the lock during a brief network outage\n"
                  "  service_check_interval: 2s\n",
                  host->name, (int)scope.size, scope.data, token->secret);
}
