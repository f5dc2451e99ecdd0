/* Manages this agent's credentials: TLS certificates, ACL tokens, and the use of the gossip key to
 * authenticate on the server port. */

#include <string.h>

#include "server/daemon/daemon_internal.h"
#include "server/daemon/process.h"
#include "server/gossip/wan.h"
#include "server/state/tables/site_token.h"

/* --- certificates --- */

/* Creates the TLS context for one port. Sets `*out` to NULL if the port has no TLS settings, unless
 * `always` is true. Such a context trusts the system's CAs. */
static int certificates_read_port(const struct config_tls *tls, bool always,
                                  struct tls_context **out, struct errmsg *err)
{
    const struct tls_options options = {.ca_file = tls->ca_file,
                                        .ca_directory = tls->ca_path,
                                        .certificate_file = tls->cert_file,
                                        .key_file = tls->key_file,
                                        .cipher_suites = tls->cipher_suites,
                                        .only_1_3 = tls->only_1_3,
                                        .own_authorities = !always};

    *out = NULL;
    return always || tls->automatic || tls->ca_file != NULL || tls->ca_path != NULL ||
                   tls->cert_file != NULL || tls->cipher_suites != NULL
               ? tls_context_new(&options, out, err)
               : 0;
}

int daemon_certificates_read(const struct config *config, struct daemon_certificates *out,
                             struct errmsg *err)
{
    const struct config_tls *rpc = &config->tls_rpc;
    const struct config_tls checks = {.ca_file = config->check_ca_file};

    *out = (struct daemon_certificates){0};
    /* If health checks use the agent's TLS settings and no CA is configured, create the RPC context
     * in any case and let it trust the system's CAs. */
    if (certificates_read_port(&config->tls_https, false, &out->https, err) != 0 ||
        certificates_read_port(
            rpc, config->reloadable.tls_for_checks && rpc->ca_file == NULL && rpc->ca_path == NULL,
            &out->rpc, err) != 0 ||
        certificates_read_port(&checks, false, &out->check_cas, err) != 0 ||
        daemon_ca_key_read(config, out, err) != 0) {
        daemon_certificates_free(out);
        return -1;
    }
    return 0;
}

void daemon_certificates_free(struct daemon_certificates *certificates)
{
    buffer_deinit(&certificates->ca_key);
    tls_context_free(certificates->https);
    tls_context_free(certificates->rpc);
    tls_context_free(certificates->check_cas);
}

/* Installs the newly loaded TLS context `context` in `*slot`. If `*slot` already has a context,
 * the new settings are moved into that one, because running health checks hold pointers to it. For
 * the same reason, an existing context is kept even if `context` is NULL because its files are no
 * longer configured. */
static void certificates_take_port(struct tls_context **slot, struct tls_context *context,
                                   const char *port)
{
    if (*slot == NULL) {
        *slot = context;
    } else if (context != NULL) {
        tls_context_replace(*slot, context);
    } else {
        log_write(LOG_WARN, DAEMON_TLS_LOG,
                  "the removal of ca_file, ca_path, cert_file and key_file takes effect only after "
                  "a restart: port=%s",
                  port);
    }
}

static void certificates_take(struct daemon *daemon, const struct config *config,
                              const struct daemon_certificates *certificates)
{
    certificates_take_port(&daemon->https.context, certificates->https, "https");
    certificates_take_port(&daemon->trust.certified, certificates->rpc, "server");
    struct tls_context *check_cas = certificates->check_cas;

    /* Without the file, its CAs give way to none. If that fails, the next call warns. */
    if (check_cas == NULL && daemon->check_cas != NULL) {
        (void)tls_context_new(&(struct tls_options){.own_authorities = true}, &check_cas,
                              &(struct errmsg){""});
    }
    certificates_take_port(&daemon->check_cas, check_cas, "checks");
    daemon->https.verify_incoming = config->tls_https.verify_incoming;
    daemon->https.handshake_ms = config->https_handshake_ms;
    daemon->trust.verify_incoming = config->tls_rpc.verify_incoming;
    daemon->trust.verify_outgoing = config->tls_rpc.verify_outgoing;
    daemon->trust.verify_server_hostname = config->tls_rpc.verify_server_hostname;
    daemon->trust.allowed = config->rpc_allowed;
    daemon->trust.keyless = config->consul_agents;
    daemon->certificates_due_ms = 0;
    daemon_auto_encrypt_take(daemon, config, certificates->ca_key);
    daemon_certificates_watch(daemon);
}

/* --- the gossip key --- */

static struct slice keys_at(void *context, size_t position)
{
    const struct daemon *daemon = context;
    const struct gossip_keyring *ring =
        daemon->membership == NULL
            ? NULL
            : gossip_keyring(pool_gossip(membership_pool(daemon->membership)));

    return ring == NULL || position >= ring->count
               ? SLICE_EMPTY
               : slice_from(ring->keys[position].bytes, ring->keys[position].size);
}

int daemon_security_use_keys(struct daemon *daemon, struct errmsg *err)
{
    if (keys_at(daemon, 0).size == 0) {
        /* Gossip is not encrypted. No key can be added at run time, so there is nothing to set
         * up. */
        return 0;
    }
    process_keep_secrets();
    daemon->trust.keys = (struct tls_keys){daemon, keys_at};
    daemon->trust.key_incoming = daemon->config->encrypt_verify_incoming;
    daemon->trust.key_outgoing = daemon->config->encrypt_verify_outgoing;
    return tls_context_new(&(struct tls_options){.own_authorities = true}, &daemon->trust.keyed,
                           err);
}

/* --- tokens --- */

static void credentials_changed(struct daemon *daemon, bool redial)
{
    const struct slice token = acl_secret_for(&daemon->config->acl, ACL_USE_AGENT);

    if (daemon->membership != NULL) {
        membership_set_token_id(daemon->membership, site_token_accessor(token));
    }
    daemon->role->on_credentials(daemon, redial);
    if (daemon->agent != NULL) {
        /* Retry the registrations that ACLs denied, because they may succeed with the new
         * credentials. */
        agent_catalog_changed(daemon->agent);
    }
}

int daemon_set_token(void *context, enum acl_use use, struct slice secret, struct errmsg *err)
{
    struct daemon *daemon = context;
    struct acl_settings *acl = &daemon->config->acl;

    /* A full disk must not keep the agent from getting a working token. */
    const int rc = daemon_tokens_save(daemon, use, secret, err);

    /* The buffer is large enough for every valid secret. */
    (void)slice_copy_text(secret, acl->tokens[use], sizeof(acl->tokens[use]));
    log_write(LOG_INFO, "agent", "Updated agent's ACL token: token=%s", acl_use_name(use));
    credentials_changed(daemon, false);
    return rc;
}

/* --- life cycle --- */

static void secrets_guard(const struct config *config)
{
    static const struct acl_settings none;

    if (config->acl.enabled || config->tls_rpc.automatic || config->auto_encrypt.tls ||
        memcmp(config->acl.tokens, none.tokens, sizeof(none.tokens)) != 0 ||
        config->tls_rpc.key_file != NULL || config->tls_https.key_file != NULL) {
        process_keep_secrets();
    }
}

int daemon_security_start(struct daemon *daemon, struct errmsg *err)
{
    const struct config *config = daemon->config;
    struct daemon_certificates certificates;

    secrets_guard(config);
    if (daemon_certificates_read(config, &certificates, err) != 0) {
        return -1;
    }
    (void)snprintf(daemon->trust.server_name, sizeof(daemon->trust.server_name), "server.%s.%s",
                   config->datacenter, config->dns.domain);
    /* The configuration has validated the address. */
    (void)stream_address(config->bind_addr, 0, &daemon->trust.source);
    daemon->https.addresses = config->https_address;
    daemon->https.port = config->https_port;
    daemon->https.handshakes = &daemon->handshakes;
    daemon->trust.lacks_ca = config->auto_encrypt.tls && config->tls_rpc.ca_file == NULL &&
                             config->tls_rpc.ca_path == NULL;
    if (daemon->trust.lacks_ca) {
        log_write(LOG_WARN, DAEMON_TLS_LOG,
                  "auto_encrypt.tls is set without a CA, so the agent trusts the first server that "
                  "responds; set ca_file");
    }
    certificates_take(daemon, config, &certificates);
    daemon_tokens_restore(daemon);
    return 0;
}

void daemon_security_reload(struct daemon *daemon, struct config *config,
                            const struct daemon_certificates *certificates)
{
    const bool redial =
        daemon->trust.verify_outgoing != config->tls_rpc.verify_outgoing ||
        (!daemon->trust.verify_server_hostname && config->tls_rpc.verify_server_hostname);
    const struct acl_settings before = daemon->config->acl;

    DAEMON_ADOPT(daemon, config, tls_server_name);
    DAEMON_ADOPT(daemon, config, revoked_tokens);
    DAEMON_ADOPT(daemon, config, revoked_token_count);
    secrets_guard(config);
    certificates_take(daemon, config, certificates);
    memcpy(daemon->config->acl.tokens, config->acl.tokens, sizeof(config->acl.tokens));
    daemon->config->acl.persist = config->acl.persist;
    daemon->config->persistence_chosen = config->persistence_chosen;
    daemon_tokens_restore(daemon);
    if (redial || daemon->config->revoked_token_count > 0 ||
        memcmp(before.tokens, daemon->config->acl.tokens, sizeof(before.tokens)) != 0) {
        credentials_changed(daemon, redial);
    }
}

static void report_port(struct buffer *out, const char *name, const char *address, int port,
                        const char *what)
{
    if (port >= 0) {
        buffer_printf(out, "%s%s on %s port %d (%s)", out->size > 0 ? ", " : "", name, address,
                      port, what);
    }
}

void daemon_security_report(const struct daemon *daemon)
{
    const struct config *config = daemon->config;
    const bool token_required = config->acl.enabled && !config->acl.allow;
    /* A client agent gets all permissions from the servers, so their default policy applies. */
    const char *open_to =
        config->server ? "anybody may read and write"
        : config->acl.enabled
            ? "the servers' ACLs apply"
            : "anybody may control this agent, the servers' ACLs apply to the rest";
    struct buffer open = {0};

    report_port(&open, "HTTP", config->http_address, config->http_port,
                !config->acl.enabled ? open_to
                : !config->server    ? "the servers' ACLs apply, not encrypted"
                : token_required     ? "token required, not encrypted"
                                     : open_to);
    if (!token_required && !daemon->https.verify_incoming) {
        report_port(&open, "HTTPS", daemon->https.addresses, daemon->https.port, open_to);
    }
    if (!token_required) {
        report_port(&open, "DNS", config->dns_address, config->dns_port, "anybody may look up");
    }
    if (!daemon->trust.key_incoming) {
        report_port(&open, "gossip", config->serf_lan, config->serf_lan_port,
                    config->serf_lan_allowed_count > 0 ? "serf_lan_allowed_cidrs may join"
                                                       : "anybody may join");
    }
    if (!daemon->trust.key_incoming && daemon->v1.wan != NULL && wan_pool(daemon->v1.wan) != NULL) {
        report_port(&open, "WAN gossip", config->wan.bind_addr, config->serf_wan_port,
                    config->wan.allowed.count > 0 ? "serf_wan_allowed_cidrs may join"
                                                  : "anybody may join");
    }
    if (config->server && !daemon->trust.key_incoming && !daemon->trust.verify_incoming) {
        report_port(&open, "RPC", config->bind_addr, config->server_port,
                    config->rpc_allowed.count > 0 ? "rpc_allowed_cidrs may act as servers"
                                                  : "anybody may act as a server");
    } else if (config->server && !daemon->trust.key_incoming &&
               !daemon->trust.verify_server_hostname &&
               !tls_context_is_for(daemon->trust.certified, daemon->trust.server_name)) {
        report_port(&open, "RPC", config->bind_addr, config->server_port,
                    "any certificate may act as a server");
    } else if (config->server && !daemon->trust.verify_incoming &&
               config->consul_agents.count > 0) {
        report_port(&open, "RPC", config->bind_addr, config->server_port,
                    "consul_agent_cidrs may act as client agents without the gossip key");
    }
    if (config->auto_encrypt.allow_tls && !token_required) {
        report_port(&open, "auto_encrypt", config->bind_addr, config->server_port,
                    "whoever may connect gets an agent's certificate");
    }
    if (open.size > 0 && !open.failed) {
        log_write(LOG_INFO, "agent", "Open ports, see docs/how-to/security.md: %.*s",
                  (int)open.size, open.data);
    }
    buffer_deinit(&open);
}

void daemon_security_stop(struct daemon *daemon)
{
    tls_context_free(daemon->https.context);
    tls_context_free(daemon->trust.certified);
    tls_context_free(daemon->trust.keyed);
    tls_context_free(daemon->check_cas);
    json_decref(daemon->tokens);
    daemon_auto_encrypt_stop(daemon);
}
