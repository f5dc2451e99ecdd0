/* Builds "DebugConfig" for /v1/agent/self, which shows this agent's configuration under Consul's
 * field names. Monitoring tools and clients read the ports, addresses, domain and metrics prefix
 * from it.
 *
 * A plain key is reported by its row in config_keys.c. This file adds the computed values. */

#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/v1/agent.h"
#include "server/api/v1/v1.h"
#include "server/base/duration.h"
#include "server/base/version.h"
#include "server/gossip/discovery.h"

static const char *debug_text(const char *text)
{
    return text == NULL ? "" : text;
}

static json_t *debug_duration(int64_t ns)
{
    char text[64];

    duration_format(ns, text, sizeof(text));
    return json_string(text);
}

/* Formats an address such as "tcp://127.0.0.1:8500". Returns "" if the port is disabled. */
static json_t *debug_address(const char *scheme, const char *host, int port)
{
    const bool v6 = strchr(host, ':') != NULL;

    if (port >= 0 && strncmp(host, "unix://", 7) == 0) {
        return json_string_nocheck(host);
    }
    return port < 0
               ? json_string("")
               : json_sprintf("%s://%s%s%s:%d", scheme, v6 ? "[" : "", host, v6 ? "]" : "", port);
}

/* Appends one address to `list` for each of the space-separated `hosts`. */
static void debug_addresses(json_t *list, const char *scheme, const char *hosts, int port)
{
    char *words = strdup(hosts);
    char *rest = words;

    for (char *word = words == NULL ? NULL : strtok_r(words, " \t\n", &rest);
         word != NULL && port >= 0; word = strtok_r(NULL, " \t\n", &rest)) {
        (void)json_array_append_new(list, scheme == NULL ? json_string(word)
                                                         : debug_address(scheme, word, port));
    }
    free(words);
}

static json_t *debug_identity(const struct v1 *v1)
{
    const struct config *config = v1->config;

    return json_pack(
        "{s:s, s:s, s:s, s:s, s:s, s:b, s:i, s:b, s:b, s:s, s:s, s:b, s:b, s:o}", "Datacenter",
        config->datacenter, "PrimaryDatacenter", config->primary_datacenter, "NodeName",
        config->node_name, "NodeID", v1->node_id, "Version", PROCONSUL_CONSUL_VERSION, "Bootstrap",
        config->bootstrap, "BootstrapExpect", (int)config->bootstrap_expect, "ServerMode",
        config->server, "DevMode", config->dev, "DataDir", debug_text(config->data_dir), "PidFile",
        debug_text(config->pid_file), "SkipLeaveOnInt", config->skip_leave_on_interrupt,
        "ACLsEnabled", config->acl.enabled, "NodeMeta",
        config->node_meta == NULL ? json_object() : json_incref(config->node_meta));
}

static json_t *debug_joins(char *const *entries, size_t count)
{
    json_t *joins = json_array();

    for (size_t i = 0; i < count; i++) {
        const struct slice label = discovery_label(entries[i]);

        (void)json_array_append_new(joins, json_stringn(label.data, label.size));
    }
    return joins;
}

static json_t *debug_network(const struct config *config)
{
    json_t *clients = json_array(), *https = json_array(), *names = json_array();
    json_t *joins = debug_joins(config->retry_join, config->retry_join_count);

    debug_addresses(clients, NULL, config->client_addr, 0);
    debug_addresses(https, "tcp", config->http_address, config->http_port);
    debug_addresses(names, "tcp", config->dns_address, config->dns_port);
    debug_addresses(names, "udp", config->dns_address, config->dns_port);
    return json_pack(
        "{s:s, s:s, s:o, s:o, s:o, s:i, s:i, s:i, s:i, s:o, s:o, s:o, s:o, s:o}",
        "AdvertiseAddrLAN", config->advertise_addr, "BindAddr", config->bind_addr, "ClientAddrs",
        clients, "HTTPAddrs", https, "DNSAddrs", names, "HTTPPort", config->http_port, "DNSPort",
        config->dns_port, "ServerPort", config->server_port, "SerfPortLAN", config->serf_lan_port,
        "RPCAdvertiseAddr", debug_address("tcp", config->advertise_addr, config->server_port),
        "RPCBindAddr", debug_address("tcp", config->bind_addr, config->server_port),
        "SerfAdvertiseAddrLAN", debug_address("tcp", config->advertise_addr, config->serf_lan_port),
        "SerfBindAddrLAN", debug_address("tcp", config->serf_lan, config->serf_lan_port),
        "RetryJoinLAN", joins);
}

static json_t *debug_wan(const struct config *config)
{
    const struct config_wan *wan = &config->wan;
    json_t *joins = debug_joins(wan->join, wan->join_count);

    return json_pack(
        "{s:s, s:o, s:o, s:o}", "AdvertiseAddrWAN", wan->advertise_addr, "SerfAdvertiseAddrWAN",
        debug_address("tcp", wan->advertise_addr, config->serf_wan_port), "SerfBindAddrWAN",
        debug_address("tcp", wan->bind_addr, config->serf_wan_port), "RetryJoinWAN", joins);
}

static json_t *debug_dns(const struct config *config)
{
    const struct dns_config *dns = &config->dns;
    json_t *recursors = json_array();

    for (size_t i = 0; i < dns->recursor_count; i++) {
        (void)json_array_append_new(recursors, json_string(dns->recursors[i]));
    }
    return json_pack("{s:o, s:o, s:b, s:o, s:o, s:o}", "DNSDomain",
                     json_sprintf("%s.", dns->domain), "DNSAltDomain",
                     json_string(debug_text(dns->alt_domain)), "DNSAllowStale",
                     !dns->confirm_always, "DNSMaxStale",
                     debug_duration(dns->stale_bounded ? (int64_t)dns->max_stale_ms * NS_PER_MS
                                                       : 87600 * 3600 * NS_PER_S),
                     "DNSRecursors", recursors, "DNSRecursorTimeout",
                     debug_duration(dns->recursor_timeout_ms * NS_PER_MS));
}

static json_t *debug_limits(const struct config *config)
{
    return json_pack("{s:I, s:o, s:o}", "HTTPMaxConnsPerClient",
                     (json_int_t)config->reloadable.http_conns_per_client_max, "DefaultQueryTime",
                     debug_duration(300 * NS_PER_S), "MaxQueryTime",
                     debug_duration(600 * NS_PER_S));
}

static json_t *debug_telemetry(const struct config *config)
{
    json_t *allowed = json_array(), *blocked = json_array();

    for (size_t i = 0; i < config->metrics_filter_count; i++) {
        const char *filter = config->metrics_filters[i];

        (void)json_array_append_new(filter[0] == '+' ? allowed : blocked, json_string(filter + 1));
    }
    /* Consul 1.9 and later report the retention time in "PrometheusOpts". */
    return json_pack("{s:{s:b, s:b, s:o, s:o, s:{s:o}}}", "Telemetry", "Disable", 0,
                     "DisableHostname", config->metrics_disable_hostname, "AllowedPrefixes",
                     allowed, "BlockedPrefixes", blocked, "PrometheusOpts", "Expiration",
                     debug_duration(config->prometheus_retention_ns));
}

/* Reports the security settings as they were at startup. As in Consul, secrets are shown as
 * "hidden" whether or not they are set. */
static json_t *debug_security(const struct config *config)
{
    const struct config_tls *rpc = &config->tls_rpc;
    json_t *addresses = json_array();

    debug_addresses(addresses, "tcp", config->https_address, config->https_port);
    return json_pack("{s:i, s:o, s:s, s:s, s:s, s:s, s:s, s:s, s:b, s:b, s:b, s:b, s:b}",
                     "HTTPSPort", config->https_port, "HTTPSAddrs", addresses, "ACLDefaultPolicy",
                     config->acl.allow ? "allow" : "deny", "ACLMasterToken", "hidden", "EncryptKey",
                     "hidden", "KeyFile", "hidden", "CAFile", debug_text(rpc->ca_file), "CertFile",
                     debug_text(rpc->cert_file), "VerifyIncoming",
                     rpc->verify_incoming && config->tls_https.verify_incoming, "VerifyIncomingRPC",
                     rpc->verify_incoming, "VerifyIncomingHTTPS", config->tls_https.verify_incoming,
                     "VerifyOutgoing", rpc->verify_outgoing, "VerifyServerHostname",
                     rpc->verify_server_hostname);
}

/* Consul 1.12 and later report these settings only here. */
static json_t *debug_acl_resolver(const struct config *config)
{
    static const char *const down_policies[] = {[ACL_DOWN_EXTEND_CACHE] = "extend-cache",
                                                [ACL_DOWN_DENY] = "deny",
                                                [ACL_DOWN_ALLOW] = "allow"};
    const struct acl_settings *acl = &config->acl;

    return json_pack("{s:{s:b, s:s, s:s, s:o, s:s, s:s}}", "ACLResolverSettings", "ACLsEnabled",
                     acl->enabled, "ACLDefaultPolicy", acl->allow ? "allow" : "deny",
                     "ACLDownPolicy", down_policies[acl->down_policy], "ACLTokenTTL",
                     debug_duration(acl->ttl_ms * NS_PER_MS), "Datacenter", config->datacenter,
                     "NodeName", config->node_name);
}

/* Reports which of Consul's optional features are enabled, because clients look for these fields.
 * Of these features, Proconsul has only the web UI. */
static json_t *debug_features(const struct config *config)
{
    return json_pack("{s:b, s:b, s:b, s:i, s:i, s:i, s:s}", "ConnectEnabled", 0, "EnableDebug", 0,
                     "EnableUI", config->ui_path != NULL, "GRPCPort", -1, "GRPCTLSPort", -1,
                     "SerfPortWAN", config->serf_wan_port, "Revision", "");
}

void v1_agent_put_config(struct buffer *out, const struct v1 *v1)
{
    json_t *debug = json_object();
    json_t *const parts[] = {
        debug_identity(v1),         debug_network(v1->config),  debug_wan(v1->config),
        debug_dns(v1->config),      debug_limits(v1->config),   debug_telemetry(v1->config),
        debug_security(v1->config), debug_features(v1->config), debug_acl_resolver(v1->config)};

    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        out->failed = out->failed || json_object_update_new(debug, parts[i]) != 0;
    }
    out->failed = out->failed || config_report(v1->config, debug) != 0;
    char *text = json_dumps(debug, JSON_COMPACT | JSON_SORT_KEYS);

    if (text == NULL) {
        out->failed = true;
    } else {
        buffer_append_text(out, text);
    }
    free(text);
    json_decref(debug);
}
