/* Builds the access control settings: ACLs, TLS and network allow lists. Consul has renamed many of
 * these keys over time. If several names are set, the newest one wins. */

#include <arpa/inet.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "kv/util/uuid.h"
#include "server/base/json.h"
#include "server/config/config_builder.h"

/* --- ACLs --- */

static void build_tokens(struct config_builder *builder)
{
    static const char *const paths[ACL_USES][4] = {
        [ACL_USE_DEFAULT] = {"acl_token", "acl.tokens.default"},
        [ACL_USE_AGENT] = {"acl_agent_token", "acl.tokens.agent"},
        [ACL_USE_RECOVERY] = {"acl_agent_master_token", "acl.tokens.agent_master",
                              "acl.tokens.agent_recovery"},
        [ACL_USE_DNS] = {"acl.tokens.dns"},
        [ACL_USE_FILES] = {"acl.tokens.config_file_service_registration"},
        [ACL_USE_REPLICATION] = {"acl_replication_token", "acl.tokens.replication"},
        [ACL_USE_MANAGEMENT] = {"acl_master_token", "acl.tokens.master",
                                "acl.tokens.initial_management"},
        [ACL_USE_SITE_KEY] = {"acl.tokens.site_key"},
    };

    for (size_t use = 0; use < ACL_USES; use++) {
        for (const char *const *path = paths[use]; *path != NULL; path++) {
            const struct slice secret = json_slice(builder_get(builder, *path));

            if (!acl_secret_valid(secret)) {
                builder_fail(builder, "%s must have at most %d bytes, and no control characters",
                             *path, ACL_SECRET_BYTES_MAX);
            } else if (secret.size > 0) {
                (void)slice_copy_text(secret, builder->config->acl.tokens[use],
                                      ACL_SECRET_BYTES_MAX + 1);
            }
        }
    }
}

/* Anyone who knows the site key can sign tokens, so it must not be in use as a token. */
static void check_site_key(struct config_builder *builder)
{
    const struct acl_settings *acl = &builder->config->acl;
    const char *key = acl->tokens[ACL_USE_SITE_KEY];
    struct uuid parsed;
    bool good = builder->config->server && uuid_parse(slice_from_text(key), &parsed);

    for (size_t use = 0; use < ACL_USES; use++) {
        good = good && (use == ACL_USE_SITE_KEY || strcmp(acl->tokens[use], key) != 0);
    }
    if (key[0] != '\0' && !good) {
        builder_fail(builder, "acl.tokens.site_key must be a UUID that differs from all other "
                              "tokens, and can only be used on a server");
    }
}

static void build_revoked_tokens(struct config_builder *builder)
{
    struct config *config = builder->config;

    builder_strings(builder, "revoked_tokens", &config->revoked_tokens,
                    &config->revoked_token_count, SIZE_MAX);
    for (size_t i = 0; !builder->failed && i < config->revoked_token_count; i++) {
        if (!uuid_parse(slice_from_text(config->revoked_tokens[i]), &(struct uuid){0})) {
            builder_fail(builder,
                         "revoked_tokens must list accessor IDs, but entry %zu is not a UUID",
                         i + 1);
        }
    }
}

static void build_acl(struct config_builder *builder)
{
    struct acl_settings *acl = &builder->config->acl;
    const char *policy = builder_text(builder, "acl.default_policy",
                                      builder_text(builder, "acl_default_policy", "allow"));
    const char *down = builder_text(builder, "acl.down_policy",
                                    builder_text(builder, "acl_down_policy", "extend-cache"));
    const uint32_t policy_ms = builder_ms(builder, "acl.policy_ttl", 30 * NS_PER_S);
    const uint32_t token_ms =
        builder_ms(builder, "acl.token_ttl", builder_duration(builder, "acl_ttl", 30 * NS_PER_S));

    acl->enabled = builder_bool(builder, "acl.enabled",
                                builder_text(builder, "acl_datacenter", "")[0] != '\0');
    acl->allow = strcmp(policy, "allow") == 0;
    acl->key_list = builder_bool(builder, "acl.enable_key_list_policy",
                                 builder_bool(builder, "acl_enable_key_list_policy", false));
    acl->token_replication =
        builder_bool(builder, "acl.enable_token_replication",
                     builder_bool(builder, "enable_acl_replication",
                                  builder_text(builder, "acl_replication_token", "")[0] != '\0'));
    acl->ttl_ms = policy_ms < token_ms ? policy_ms : token_ms;
    if (!acl->allow && strcmp(policy, "deny") != 0) {
        builder_fail(builder, "Unsupported default ACL policy: %.100s", policy);
    }
    if (strcmp(down, "allow") == 0) {
        acl->down_policy = ACL_DOWN_ALLOW;
    } else if (strcmp(down, "deny") == 0) {
        acl->down_policy = ACL_DOWN_DENY;
    } else if (strcmp(down, "extend-cache") != 0 && strcmp(down, "async-cache") != 0) {
        builder_fail(builder, "Unsupported down ACL policy: %.100s", down);
    }
    if (!acl->enabled && (!acl->allow || acl->key_list)) {
        log_write(LOG_WARN, "agent",
                  "%s has no effect, because ACLs are disabled; set acl.enabled to true",
                  acl->allow ? "acl.enable_key_list_policy" : "acl.default_policy");
    }
    builder->config->persistence_chosen =
        builder_get(builder, "acl.enable_token_persistence") != NULL;
    build_tokens(builder);
    check_site_key(builder);
    build_revoked_tokens(builder);
    /* Only a server checks ACLs when it answers DNS queries. A client agent gets its DNS data from
     * the servers, which have already removed what its token may not read. */
    builder->config->dns.restricted = acl->enabled && builder->config->server;
}

/* --- TLS --- */

/* Looks up a TLS key first in the section `port`, such as "tls.https.", then in tls.defaults, then
 * at the top level of the configuration. Returns a borrowed value, or NULL if the key is not
 * set. */
static const json_t *tls_get(const struct config_builder *builder, const char *port,
                             const char *key)
{
    const char *const stanzas[] = {port, "tls.defaults.", ""};
    const json_t *value = NULL;
    char path[64];

    for (size_t i = 0; i < 3 && value == NULL; i++) {
        (void)snprintf(path, sizeof(path), "%s%s", stanzas[i], key);
        value = builder_get(builder, path);
    }
    return value;
}

/* Parses tls_min_version and returns whether it requires TLS 1.3. Any other valid value results in
 * a minimum of TLS 1.2: older versions are accepted in the configuration but are never
 * negotiated. */
static bool tls_only_1_3(struct config_builder *builder, struct slice version)
{
    static const char *const names[] = {"tls13",   "TLSv1_3", "tls12",   "TLSv1_2",  "tls11",
                                        "TLSv1_1", "tls10",   "TLSv1_0", "TLS_AUTO", ""};

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        if (slice_equal(version, slice_from_text(names[i]))) {
            return i < 2;
        }
    }
    builder_fail(builder,
                 "TLSMinVersion: value %.100s not supported, please specify one of [tls10, tls11, "
                 "tls12, tls13]",
                 version.data);
    return false;
}

/* Returns verify_incoming for one port. `verify_key` is Consul 1.8's key for that port. As in
 * Consul 1.16, both spellings for the port take precedence over the setting for all ports. */
static bool tls_verifies_incoming(const struct config_builder *builder, const char *port,
                                  const char *verify_key)
{
    const bool general = builder_bool(builder, "tls.defaults.verify_incoming",
                                      builder_bool(builder, "verify_incoming", false));
    const bool legacy = builder_bool(builder, verify_key, general);
    char path[64];

    (void)snprintf(path, sizeof(path), "%sverify_incoming", port);
    if (general && !legacy && builder_get(builder, path) == NULL) {
        log_write(LOG_WARN, "agent",
                  "%s = false overrides verify_incoming = true; remove it if that port must "
                  "require client certificates",
                  verify_key);
    }
    return builder_bool(builder, path, legacy);
}

/* Builds the TLS settings of one port. */
static void build_tls(struct config_builder *builder, const char *port, const char *verify_key,
                      struct config_tls *tls)
{
    tls->ca_file = builder_nonempty(tls_get(builder, port, "ca_file"));
    tls->ca_path = builder_nonempty(tls_get(builder, port, "ca_path"));
    tls->cert_file = builder_nonempty(tls_get(builder, port, "cert_file"));
    tls->key_file = builder_nonempty(tls_get(builder, port, "key_file"));
    tls->cipher_suites = builder_nonempty(tls_get(builder, port, "tls_cipher_suites"));
    tls->only_1_3 = tls_only_1_3(builder, json_slice(tls_get(builder, port, "tls_min_version")));
    tls->verify_incoming = tls_verifies_incoming(builder, port, verify_key);
    tls->automatic =
        (builder->config->auto_encrypt.tls || builder->config->auto_encrypt.ca_key_file != NULL) &&
        tls->cert_file == NULL;
    if (tls->verify_incoming && !builder->config->auto_encrypt.tls && tls->ca_file == NULL &&
        tls->ca_path == NULL) {
        builder_fail(builder, "VerifyIncoming set but no CA certificates were provided");
    }
    if (tls->verify_incoming && !tls->automatic &&
        (tls->cert_file == NULL || tls->key_file == NULL)) {
        builder_fail(builder,
                     "VerifyIncoming requires either a Cert and Key pair in the "
                     "configuration file: set cert_file and key_file, or auto_encrypt.tls");
    }
    if ((tls->cert_file == NULL) != (tls->key_file == NULL)) {
        builder_fail(builder, "cert_file and key_file must be set together");
    }
}

/* Maximum number of entries in auto_encrypt.dns_san, and in auto_encrypt.ip_san. */
enum { CONFIG_SANS_MAX = 16 };

static void build_auto_encrypt(struct config_builder *builder)
{
    struct config_auto_encrypt *wanted = &builder->config->auto_encrypt;
    const json_t *ca = builder_get(builder, "connect.ca_config");
    const json_t *ttl = json_object_get(ca, "leaf_cert_ttl");
    int64_t ns = 72 * 3600 * NS_PER_S;
    struct errmsg err;

    if (builder->config->server ? wanted->tls : wanted->allow_tls) {
        builder_fail(builder, "%s",
                     builder->config->server
                         ? "auto_encrypt.tls can only be used on a client."
                         : "auto_encrypt.allow_tls can only be used on a server.");
    }
    if (wanted->allow_tls && ttl != NULL &&
        (!duration_parse(json_slice(ttl), &ns, &err) || ns < 5 * NS_PER_S ||
         ns > 365 * 24 * 3600 * NS_PER_S)) {
        builder_fail(builder,
                     "connect.ca_config.leaf_cert_ttl must be a duration from 5s to 8760h");
    }
    wanted->ca_key_file = builder_nonempty(builder_get(builder, "auto_encrypt.ca_key_file"));
    if (wanted->ca_key_file != NULL && !builder->config->server) {
        builder_fail(builder, "auto_encrypt.ca_key_file can only be used on a server; remove the "
                              "CA's key from this host, because it gives full access");
    }
    wanted->lifetime_s = (uint32_t)(ns / NS_PER_S);
    builder_strings(builder, "auto_encrypt.dns_san", &wanted->dns_names, &wanted->dns_name_count,
                    CONFIG_SANS_MAX);
    builder_strings(builder, "auto_encrypt.ip_san", &wanted->ips, &wanted->ip_count,
                    CONFIG_SANS_MAX);
    for (size_t i = 0; i < wanted->ip_count; i++) {
        if (!config_is_ip(wanted->ips[i])) {
            builder_fail(builder, "auto_encrypt.ip_san: not an IP address: %.100s", wanted->ips[i]);
        }
    }
}

static void build_tls_ports(struct config_builder *builder)
{
    static const char internal[] = "tls.internal_rpc.";
    struct config *config = builder->config;
    struct config_tls *rpc = &config->tls_rpc;

    build_tls(builder, "tls.https.", "verify_incoming_https", &config->tls_https);
    build_tls(builder, internal, "verify_incoming_rpc", rpc);
    rpc->verify_server_hostname =
        json_is_true(tls_get(builder, internal, "verify_server_hostname"));
    /* A server that requires TLS on incoming connections also uses TLS on outgoing ones. Otherwise
     * other servers with the same configuration would reject its connections. Either spelling
     * counts, so that no configuration loses its encryption in an upgrade. */
    const bool peers_verify = json_is_true(tls_get(builder, internal, "verify_incoming")) ||
                              builder_bool(builder, "verify_incoming_rpc", false);

    rpc->verify_outgoing = json_is_true(tls_get(builder, internal, "verify_outgoing")) ||
                           rpc->verify_server_hostname || (config->server && peers_verify);
    if (rpc->verify_outgoing && rpc->ca_file == NULL && rpc->ca_path == NULL) {
        builder_fail(builder, "VerifyOutgoing set, and no CA certificate provided!");
    }
    rpc->verify_outgoing = rpc->verify_outgoing || config->auto_encrypt.tls;
    const bool has_ca = rpc->ca_file != NULL || rpc->ca_path != NULL;

    if (config->auto_encrypt.ca_key_file != NULL && (!has_ca || rpc->cert_file != NULL)) {
        builder_fail(builder, "auto_encrypt.ca_key_file needs a CA, and replaces cert_file and "
                              "key_file; only tls.https may have its own");
    }
    if (config->auto_encrypt.allow_tls &&
        (!has_ca || (rpc->cert_file == NULL && !rpc->automatic))) {
        builder_fail(builder, "auto_encrypt.allow_tls needs a CA, cert_file and key_file, or a CA "
                              "and auto_encrypt.ca_key_file");
    }
    const char *name = builder_nonempty(builder_get(builder, "server_name"));

    config->tls_server_name = name == NULL ? NULL : builder_copy(builder, name);
    config->check_ca_file = builder_nonempty(builder_get(builder, "check_ca_file"));
}

/* --- Network allow lists --- */

static void build_allowed_hosts(struct config_builder *builder)
{
    static const char path[] = "http_config.allowed_hosts";
    const json_t *names = builder_get(builder, path);

    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = json_slice(json_array_get(names, i)).data;
        const char *rest = strncmp(name, "*.", 2) == 0 ? name + 2 : name;

        if (strcmp(name, "*") != 0 &&
            (rest[0] == '\0' || !ascii_is_name(slice_from_text(rest), "-_.") ||
             rest[strlen(rest) - 1] == '.')) {
            builder_fail(builder,
                         "%s: \"%.100s\" must be a host name such as consul.example.com or "
                         "*.example.com, without a scheme or port",
                         path, name);
        }
    }
    builder->config->http_allowed_hosts = names;
}

void config_build_security(struct config_builder *builder)
{
    build_acl(builder);
    build_auto_encrypt(builder);
    build_tls_ports(builder);
    build_allowed_hosts(builder);
    builder_cidrs(builder, "http_config.allow_write_http_from", &builder->config->http_writers);
    builder_cidrs(builder, "rpc_allowed_cidrs", &builder->config->rpc_allowed);
    builder_cidrs(builder, "consul_agent_cidrs", &builder->config->consul_agents);
}
