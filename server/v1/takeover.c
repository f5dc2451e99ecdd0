/* Implements /v1/operator/takeover, through which `proconsul migrate` reads and changes the phase
 * of a migration from Consul (docs/internals/migration.md). */

#include <stdlib.h>

#include "kv/util/hash.h"
#include "server/gossip/membership.h"
#include "server/net/port.h"
#include "server/state/takeover.h"
#include "server/v1/v1.h"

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

/* Returns the settings that decide whether a request succeeds, under the names of their
 * configuration keys. They must be equal on all servers. The caller owns the result, from which
 * members are missing if memory runs out. */
static json_t *takeover_settings(const struct v1 *v1)
{
    const struct config *config = v1->config;
    const struct config_reloadable *now = &config->reloadable;
    const struct trust *trust = v1->trust;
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
        {"session_ttl_min", json_real((double)config->session_ttl_min_ns / 1e9)},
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

    for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++) {
        (void)json_object_set_new(out, settings[i].name, settings[i].value);
    }
    return out;
}

uint64_t v1_takeover_digest(const struct v1 *v1)
{
    json_t *settings = takeover_settings(v1);
    char *text = json_dumps(settings, JSON_COMPACT);
    const uint64_t digest = text == NULL ? 0 : hash_slice(HASH_INITIAL, slice_from_text(text));

    free(text);
    json_decref(settings);
    return digest;
}

static int takeover_read(struct http_request *request, struct store_txn *txn,
                         struct http_read_result *result)
{
    const struct v1 *v1 = v1_of(request);
    struct takeover record;
    const int rc = takeover_get(txn, &record);

    if (rc != STORE_OK) {
        return rc;
    }
    json_t *json = json_pack(
        "{s:s, s:I, s:b, s:o, s:o, s:I}", "Phase", takeover_phase_name(record.phase), "Serial",
        (json_int_t)record.serial, "Standby", v1->standby, "Settings", takeover_settings(v1),
        "Digest", json_sprintf("%016llx", (unsigned long long)v1_takeover_digest(v1)),
        "SecondsSinceExpulsion", (json_int_t)membership_expelled_age_s(v1->membership));
    char *text = json_dumps(json, JSON_COMPACT);

    json_decref(json);
    if (text == NULL) {
        return STORE_ENOMEM;
    }
    buffer_append_text(&result->body, text);
    free(text);
    result->status = 200;
    return STORE_OK;
}

static void takeover_handle(struct http_request *request)
{
    struct takeover change = {.phase = TAKEOVER_STANDBY};
    struct errmsg err;

    if (request->method == HTTP_METHOD_GET) {
        http_read_start(request, &(struct http_read_spec){.run = takeover_read});
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    while (change.phase < TAKEOVER_PHASES &&
           !slice_equal(http_param_value(request, "phase"),
                        slice_from_text(takeover_phase_name(change.phase)))) {
        change.phase++;
    }
    if (change.phase == TAKEOVER_PHASES ||
        !http_parse_u64(http_param_value(request, "cas"), &change.serial, &err)) {
        http_reply_error(request, 400,
                         "phase must be the name of a phase, and cas must be "
                         "the current Serial");
    } else {
        struct buffer *command = http_command(request);

        command_encode_takeover(command, &change);
        http_write_start(request, buffer_slice(command), NULL);
    }
}

const struct http_route v1_routes_takeover[] = {
    {"/v1/operator/takeover", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT",
     RESOURCE_OPERATOR, .handler = takeover_handle},
    {.path = NULL},
};
