/* Lists the settings that a migration compares. */

#include "server/api/consul/migrate/migration_settings.h"

#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/config/config.h"
#include "server/net/port.h"

static json_t *settings_networks(const struct cidr_list *list)
{
    json_t *out = json_array();

    for (const struct cidr *cidr = list->cidrs; cidr < list->cidrs + list->count; cidr++) {
        char ip[INET6_ADDRSTRLEN] = "";

        (void)uv_inet_ntop(cidr->ip_size == 4 ? AF_INET : AF_INET6, cidr->ip, ip, sizeof(ip));
        (void)json_array_append_new(out, json_sprintf("%s/%u", ip, cidr->bits));
    }
    return out;
}

static json_t *settings_texts(char *const *texts, size_t count)
{
    json_t *out = json_array();

    for (size_t i = 0; i < count; i++) {
        (void)json_array_append_new(out, json_string(texts[i]));
    }
    return out;
}

/* Returns a rate limit in requests per second, or -1 if there is none. */
static json_t *settings_rate(const struct rate *rate, bool enforced)
{
    return json_real(rate->limited && enforced ? rate->per_second : -1);
}

json_t *migration_settings(const struct config *config, const struct trust *trust)
{
    const struct config_reloadable *now = &config->reloadable;
    const struct {
        const char *name;
        json_t *value;
    } settings[] = {
        {"takeover", json_boolean(config->takeover)},
        {"primary_datacenter", json_string(config->primary_datacenter)},
        {"translate_wan_addrs", json_boolean(config->translate_wan_addrs)},
        {"acl.enabled", json_boolean(config->acl.enabled)},
        {"acl.default_policy", json_string(config->acl.allow ? "allow" : "deny")},
        {"acl.enable_key_list_policy", json_boolean(config->acl.key_list)},
        {"limits.kv_max_value_size", json_integer((json_int_t)now->kv_value_bytes_max)},
        {"limits.txn_max_req_len", json_integer((json_int_t)now->txn_request_bytes_max)},
        {"limits.rpc_max_conns_per_client", json_integer(now->rpc_conns_per_client_max)},
        {"limits.http_max_conns_per_client", json_integer(now->http_conns_per_client_max)},
        {"limits.rpc_rate", settings_rate(&now->rpc_rate, true)},
        {"limits.request_limits.read_rate",
         settings_rate(&now->read_rate, now->request_limits_enforced)},
        {"limits.request_limits.write_rate",
         settings_rate(&now->write_rate, now->request_limits_enforced)},
        {"session_ttl_min", json_real((double)config->session_ttl_min_ns / NS_PER_S)},
        {"domain", json_string(config->dns.domain)},
        {"alt_domain", json_string(config->dns.alt_domain == NULL ? "" : config->dns.alt_domain)},
        {"dns_config.only_passing", json_boolean(config->dns.only_passing)},
        {"recursors", json_boolean(config->dns.recursor_count > 0)},
        {"ports.dns", json_boolean(config->dns_port > 0)},
        {"encrypt", json_boolean(trust->keyed != NULL)},
        {"encrypt_verify_incoming", json_boolean(config->encrypt_verify_incoming)},
        {"verify_incoming_rpc", json_boolean(trust->verify_incoming)},
        {"verify_incoming_https", json_boolean(config->tls_https.verify_incoming)},
        {"verify_outgoing", json_boolean(trust->verify_outgoing)},
        {"verify_server_hostname", json_boolean(trust->verify_server_hostname)},
        {"auto_encrypt.allow_tls", json_boolean(config->auto_encrypt.allow_tls)},
        {"ports.http", json_boolean(config->http_port > 0)},
        {"ports.https", json_boolean(config->https_port > 0)},
        {"enable_script_checks", json_boolean(now->script_checks)},
        {"http_config.block_endpoints",
         settings_texts(config->http_blocked_prefixes, config->http_blocked_count)},
        {"http_config.allow_write_http_from", settings_networks(&config->http_writers)},
        {"serf_lan_allowed_cidrs",
         settings_texts(config->serf_lan_allowed, config->serf_lan_allowed_count)},
        {"rpc_allowed_cidrs", settings_networks(&trust->allowed)},
        /* Null if Consul's agents need no exemption from proving the gossip key. */
        {"consul_agent_cidrs", trust->key_incoming && !trust->verify_incoming
                                   ? settings_networks(&trust->keyless)
                                   : json_null()},
    };
    json_t *out = json_object();

    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        (void)json_object_set_new(out, settings[i].name, settings[i].value);
    }
    return out;
}

uint64_t migration_settings_digest(const struct config *config, const struct trust *trust)
{
    json_t *settings = migration_settings(config, trust);
    char *text = json_dumps(settings, JSON_COMPACT);
    const uint64_t digest = text == NULL ? 0 : hash_slice(HASH_INITIAL, slice_from_text(text));

    free(text);
    json_decref(settings);
    return digest;
}
