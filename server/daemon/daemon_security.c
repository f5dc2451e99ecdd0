/* This agent's credentials: certificates, the gossip key as a pass for the server port, tokens. */

#include <limits.h>
#include <string.h>
#include <unistd.h>

#include "server/daemon/daemon_internal.h"
#include "server/daemon/process.h"

#define TOKENS_FILE "acl-tokens.json"
#define TLS_LOG "agent.tls"

enum { DAY_S = 24 * 3600, CERTIFICATE_WARN_DAYS = 30 };

/* --- certificates --- */

/* `always`: also for a port without files. */
static int certificates_read_port(const struct config_tls *tls, bool always,
                                  struct tls_context **out, struct errmsg *err)
{
    const struct tls_options options = {.ca_file = tls->ca_file,
                                        .ca_folder = tls->ca_path,
                                        .certificate_file = tls->cert_file,
                                        .key_file = tls->key_file,
                                        .cipher_suites = tls->cipher_suites,
                                        .only_1_3 = tls->only_1_3,
                                        .own_authorities = !always};

    *out = NULL;
    return always || tls->ca_file != NULL || tls->ca_path != NULL || tls->cert_file != NULL ||
                   tls->cipher_suites != NULL
               ? tls_context_new(&options, out, err)
               : 0;
}

int host_certificates_read(const struct config *config, struct host_certificates *out,
                           struct errmsg *err)
{
    const struct config_tls *rpc = &config->tls_rpc;

    *out = (struct host_certificates){0};
    /* Checks believe the system's authorities where the agent has none. */
    if (certificates_read_port(&config->tls_https, false, &out->https, err) != 0 ||
        certificates_read_port(
            rpc, config->tls_for_checks && rpc->ca_file == NULL && rpc->ca_path == NULL, &out->rpc,
            err) != 0) {
        host_certificates_free(out);
        return -1;
    }
    return 0;
}

void host_certificates_free(const struct host_certificates *certificates)
{
    tls_context_free(certificates->https);
    tls_context_free(certificates->rpc);
}

/* A context stays where it is, even if its files are no longer named: running checks borrow it. */
static void certificates_take_port(struct tls_context **place, struct tls_context *context)
{
    if (*place == NULL) {
        *place = context;
    } else if (context != NULL) {
        tls_context_replace(*place, context);
    }
}

static void certificates_take(struct host *host, const struct config *config,
                              const struct host_certificates *certificates)
{
    certificates_take_port(&host->https.context, certificates->https);
    certificates_take_port(&host->trust.certified, certificates->rpc);
    host->https.verify_incoming = config->tls_https.verify_incoming;
    host->https.handshake_ms = config->https_handshake_ms;
    host->trust.verify_incoming = config->tls_rpc.verify_incoming;
    host->trust.verify_outgoing = config->tls_rpc.verify_outgoing;
    host->trust.verify_server_hostname = config->tls_rpc.verify_server_hostname;
    host->trust.allowed = config->rpc_allowed;
    host->trust.keyless = config->consul_agents;
    host->certificates_due_ms = 0;
    host_certificates_watch(host);
}

/* Returns how many faults a port has; lowers `*least_s` to the time that is left of its files. */
static unsigned certificates_judge(const struct tls_context *context, const char *port, bool needed,
                                   bool logs, int64_t *least_s)
{
    unsigned faults = needed && (context == NULL || !tls_context_is_for(context, NULL));

    if (faults > 0 && logs) {
        log_write(
            LOG_ERROR, TLS_LOG,
            "no certificate, so every handshake will fail; set cert_file and key_file: port=%s",
            port);
    }
    for (int authority = 0; context != NULL && authority < 2; authority++) {
        const int64_t left_s = tls_context_seconds_left(context, authority);

        *least_s = left_s < *least_s ? left_s : *least_s;
        faults += left_s < CERTIFICATE_WARN_DAYS * DAY_S;
        if (left_s < CERTIFICATE_WARN_DAYS * DAY_S && logs) {
            log_write(left_s < 0 ? LOG_ERROR : LOG_WARN, TLS_LOG,
                      "the %s %s; replace it and reload: port=%s days_left=%lld",
                      authority ? "authority" : "certificate",
                      left_s < 0 ? "has expired" : "expires soon", port,
                      (long long)(left_s / DAY_S));
        }
    }
    return faults;
}

void host_certificates_watch(struct host *host)
{
    const struct trust *trust = &host->trust;
    const bool logs = uv_now(host->loop) >= host->certificates_due_ms;
    const bool server = host->config->server;
    int64_t least_s = INT64_MAX;
    unsigned faults = certificates_judge(trust->certified, "server",
                                         server && trust->verify_outgoing, logs, &least_s);

    if (host->https.port >= 0) {
        faults += certificates_judge(host->https.context, "https", true, logs, &least_s);
    }
    if (server && trust->verify_server_hostname &&
        !tls_context_is_for(trust->certified, trust->server_name)) {
        faults++;
        if (logs) {
            log_write(LOG_ERROR, TLS_LOG,
                      "the certificate is not for %s, so others will refuse this server; make one "
                      "with `tls cert create -server`",
                      trust->server_name);
        }
    }
    if (logs) {
        host->certificates_due_ms = uv_now(host->loop) + DAY_S * UINT64_C(1000);
    }
    if (least_s != INT64_MAX) {
        metrics_gauge(host->metrics, METRIC_AGENT_TLS_CERT_EXPIRY, (double)least_s);
    }
    metrics_gauge(host->metrics, METRIC_AGENT_TLS_FAULTS, faults);
}

/* --- the gossip key --- */

static struct slice keys_at(void *context, size_t position)
{
    const struct host *host = context;
    const struct gossip_keyring *ring =
        host->membership == NULL ? NULL
                                 : gossip_keyring(pool_gossip(membership_pool(host->membership)));

    return ring == NULL || position >= ring->count
               ? SLICE_EMPTY
               : slice_from(ring->keys[position].bytes, ring->keys[position].size);
}

int host_security_use_keys(struct host *host, struct errmsg *err)
{
    if (keys_at(host, 0).size == 0) {
        return 0; /* A ring that begins empty stays so. */
    }
    process_keep_secrets();
    host->trust.keys = (struct tls_keys){host, keys_at};
    host->trust.key_incoming = host->config->encrypt_verify_incoming;
    host->trust.key_outgoing = host->config->encrypt_verify_outgoing;
    return tls_context_new(&(struct tls_options){.own_authorities = true}, &host->trust.keyed, err);
}

/* --- tokens --- */

/* Those that were kept win over the configuration's. */
static void tokens_apply_kept(struct host *host)
{
    const char *name;
    json_t *value;

    json_object_foreach(host->tokens, name, value)
    {
        const enum acl_use use = acl_use_from(slice_from_text(name));

        if (use != ACL_USES && json_string_length(value) > 0 &&
            acl_secret_valid(json_slice(value))) {
            (void)slice_copy_text(json_slice(value), host->config->acl.tokens[use],
                                  ACL_SECRET_BYTES_MAX + 1);
        }
    }
}

/* A damaged file does not stop the start: the host's programs need their agent. */
static void tokens_load(struct host *host)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/" TOKENS_FILE, host->config->data_dir);
    host->tokens = json_load_file(path, 0, NULL);
    if (!json_is_object(host->tokens) && access(path, F_OK) == 0) {
        log_write(LOG_ERROR, "agent", "cannot read the kept tokens; set them again: file=%s", path);
    }
    tokens_apply_kept(host);
}

static int tokens_keep(struct host *host, enum acl_use use, struct slice secret, struct errmsg *err)
{
    json_t *next = json_is_object(host->tokens) ? json_copy(host->tokens) : json_object();
    char *text =
        json_object_set_new(next, acl_use_name(use), json_stringn(secret.data, secret.size)) == 0
            ? json_dumps(next, JSON_COMPACT)
            : NULL;
    const int rc = text == NULL
                       ? errmsg_set(err, -1, "out of memory")
                       : process_write_file(host->config->data_dir, TOKENS_FILE, text, err);

    free(text);
    json_decref(rc == 0 ? host->tokens : next);
    host->tokens = rc == 0 ? next : host->tokens;
    return rc;
}

static void credentials_changed(struct host *host, bool redial)
{
    host->role->on_credentials(host->owner, redial);
    if (host->agent != NULL) {
        agent_catalog_changed(host->agent); /* What was blocked may pass now. */
    }
}

int host_set_token(void *context, enum acl_use use, struct slice secret, struct errmsg *err)
{
    struct host *host = context;
    struct acl_settings *acl = &host->config->acl;

    if (acl->persist && host->config->data_dir != NULL &&
        tokens_keep(host, use, secret, err) != 0) {
        return -1;
    }
    (void)slice_copy_text(secret, acl->tokens[use], sizeof(acl->tokens[use])); /* It fits. */
    log_write(LOG_INFO, "agent", "Updated agent's ACL token: token=%s", acl_use_name(use));
    credentials_changed(host, false);
    return 0;
}

/* --- life --- */

static void secrets_guard(const struct config *config)
{
    static const struct acl_settings none;

    if (config->acl.enabled || memcmp(config->acl.tokens, none.tokens, sizeof(none.tokens)) != 0 ||
        config->tls_rpc.key_file != NULL || config->tls_https.key_file != NULL) {
        process_keep_secrets();
    }
}

int host_security_start(struct host *host, struct errmsg *err)
{
    const struct config *config = host->config;
    struct host_certificates certificates;

    secrets_guard(config);
    if (host_certificates_read(config, &certificates, err) != 0) {
        return -1;
    }
    (void)snprintf(host->trust.server_name, sizeof(host->trust.server_name), "server.%s.%s",
                   config->datacenter, config->dns.domain);
    host->https.addresses =
        config->https_address != NULL ? config->https_address : config->client_addr;
    host->https.port = config->https_port;
    certificates_take(host, config, &certificates);
    if (config->acl.persist && config->data_dir != NULL) {
        tokens_load(host);
    }
    return 0;
}

void host_security_reload(struct host *host, const struct config *config,
                          const struct host_certificates *certificates)
{
    const bool redial = host->trust.verify_outgoing != config->tls_rpc.verify_outgoing;
    const struct acl_settings before = host->config->acl;

    secrets_guard(config);
    certificates_take(host, config, certificates);
    memcpy(host->config->acl.tokens, config->acl.tokens, sizeof(config->acl.tokens));
    tokens_apply_kept(host);
    if (redial || memcmp(before.tokens, host->config->acl.tokens, sizeof(before.tokens)) != 0) {
        credentials_changed(host, redial);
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

void host_security_report(const struct host *host)
{
    const struct config *config = host->config;
    const bool judged = config->acl.enabled && !config->acl.allow;
    struct buffer open = {0};

    report_port(
        &open, "HTTP", config->http_address != NULL ? config->http_address : config->client_addr,
        config->http_port, judged ? "by token, not encrypted" : "anybody may read and write");
    if (!judged && !host->https.verify_incoming) {
        report_port(&open, "HTTPS", host->https.addresses, host->https.port,
                    "anybody may read and write");
    }
    if (!judged) {
        report_port(&open, "DNS",
                    config->dns_address != NULL ? config->dns_address : config->client_addr,
                    config->dns_port, "anybody may look up");
    }
    if (!host->trust.key_incoming) {
        report_port(&open, "gossip", config->serf_lan, config->serf_lan_port,
                    config->serf_lan_allowed_count > 0 ? "serf_lan_allowed_cidrs may join"
                                                       : "anybody may join");
    }
    if (config->server && !host->trust.key_incoming && !host->trust.verify_incoming) {
        report_port(&open, "RPC", config->bind_addr, config->server_port,
                    config->rpc_allowed.count > 0 ? "rpc_allowed_cidrs may act as servers"
                                                  : "anybody may act as a server");
    }
    if (open.size > 0 && !open.failed) {
        log_write(LOG_INFO, "agent", "Open ports, see docs/how-to/security.md: %.*s",
                  (int)open.size, open.data);
    }
    buffer_deinit(&open);
}

void host_security_stop(struct host *host)
{
    tls_context_free(host->https.context);
    tls_context_free(host->trust.certified);
    tls_context_free(host->trust.keyed);
    json_decref(host->tokens);
}
