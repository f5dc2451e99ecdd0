/* Adds the certificates of auto_encrypt to the TLS contexts. A reload creates new contexts from the
 * configured files, so the certificates are kept here and added again afterwards.
 *
 * A server with auto_encrypt.ca_key_file signs its own certificate. That needs no other server, no
 * endpoint and no write to a disk, so it works after an outage of any length. The key never leaves
 * the process, and in particular is not part of the replicated state. */

#include <errno.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/wall.h"
#include "server/daemon/daemon_internal.h"
#include "server/net/pki/pki.h"

enum {
    CA_KEY_BYTES_MAX = 64 * 1024,
    RENEW_RETRY_MS = 10 * 1000, /* the pause after a server has failed to sign its certificate */
};

static bool keep(struct buffer *copy, struct slice pem)
{
    buffer_deinit(copy);
    buffer_append_slice(copy, pem);
    return !copy->failed;
}

static int daemon_auto_encrypt_apply(struct daemon *daemon, struct errmsg *err)
{
    const struct daemon_auto_encrypt *saved = &daemon->auto_encrypt;
    struct tls_context *const contexts[] = {daemon->trust.certified, daemon->https.context};
    const bool files[] = {saved->rpc_has_file, saved->https_has_file};
    int rc = 0;

    for (size_t i = 0; rc == 0 && i < ARRAY_COUNT(contexts); i++) {
        if (contexts[i] != NULL && saved->agent_cas.size > 0) {
            rc = tls_context_accept_agents(contexts[i], buffer_slice(&saved->agent_cas), err);
        }
        /* As in Consul, a configured certificate takes precedence. */
        if (rc == 0 && contexts[i] != NULL && saved->certificate.size > 0 && !files[i]) {
            rc = tls_context_use(contexts[i], buffer_slice(&saved->certificate),
                                 buffer_slice(&saved->key), err);
        }
    }
    if (rc == 0 && saved->server_cas.size > 0) {
        rc = tls_context_trust(daemon->trust.certified, buffer_slice(&saved->server_cas), err);
    }
    daemon->trust.verify_server_hostname |= saved->verify_server_hostname;
    return rc;
}

bool daemon_trust_agents(void *context, struct slice cas, uint64_t change_ms)
{
    struct daemon *daemon = context;
    struct errmsg err;

    daemon->auto_encrypt.ca_change_ms = change_ms;
    return keep(&daemon->auto_encrypt.agent_cas, cas) &&
           daemon_auto_encrypt_apply(daemon, &err) == 0;
}

int daemon_use_issued(struct daemon *daemon, const struct issued_certificate *issued,
                      struct errmsg *err)
{
    struct daemon_auto_encrypt *saved = &daemon->auto_encrypt;

    /* The servers' CAs are taken from the first reply, and only if none is configured. */
    if ((daemon->trust.lacks_ca && !keep(&saved->server_cas, issued->server_cas)) ||
        !keep(&saved->agent_cas, issued->agent_cas) ||
        !keep(&saved->certificate, issued->certificate) || !keep(&saved->key, issued->key)) {
        return errmsg_set(err, -1, "out of memory");
    }
    saved->verify_server_hostname = issued->verify_server_hostname;
    const int rc = daemon_auto_encrypt_apply(daemon, err);

    daemon->trust.lacks_ca = daemon->trust.lacks_ca && rc != 0;
    return rc;
}

bool daemon_uses_agent_ca(const struct daemon *daemon)
{
    return daemon->config->auto_encrypt.tls && daemon->config->https_port >= 0 &&
           !daemon->auto_encrypt.https_has_file;
}

/* --- a server's own certificate --- */

/* Appends a new certificate for the server that `config` describes, and its key. */
static int server_issue(const struct config *config, const struct tls_context *context,
                        const struct buffer *ca_key, struct buffer *certificate, struct buffer *key,
                        struct errmsg *err)
{
    const struct config_auto_encrypt *wanted = &config->auto_encrypt;
    const struct pki_names names = {.dns = wanted->dns_names,
                                    .dns_count = wanted->dns_name_count,
                                    .ips = wanted->ips,
                                    .ip_count = wanted->ip_count};
    char name[PKI_NAME_BYTES * 2];
    struct buffer cas = {0};

    (void)snprintf(name, sizeof(name), "server.%s.%s", config->datacenter, config->dns.domain);
    tls_context_write_authorities(context, &cas);
    const int rc = pki_issue_server(buffer_slice(&cas), buffer_slice(ca_key), name,
                                    config->advertise_addr, &names, certificate, key, err);

    buffer_deinit(&cas);
    return rc;
}

int daemon_ca_key_read(const struct config *config, struct daemon_certificates *certificates,
                       struct errmsg *err)
{
    const char *path = config->auto_encrypt.ca_key_file;
    struct buffer unused = {0};
    struct errmsg cause;

    if (path == NULL) {
        return 0;
    }
    errno = file_read(path, CA_KEY_BYTES_MAX, &certificates->ca_key);
    if (errno != 0) {
        return errmsg_set_errno(err, -1, "cannot read auto_encrypt.ca_key_file %s", path);
    }
    const int rc =
        server_issue(config, certificates->rpc, &certificates->ca_key, &unused, &unused, &cause);

    buffer_deinit(&unused);
    return rc == 0 ? 0
                   : errmsg_set(err, -1, "cannot use auto_encrypt.ca_key_file %s: %s", path,
                                cause.text);
}

void daemon_auto_encrypt_tick(struct daemon *daemon)
{
    struct daemon_auto_encrypt *saved = &daemon->auto_encrypt;
    struct buffer certificate = {0}, key = {0};

    /* The wall clock decides, because peers judge the certificate by theirs. A clock that goes back
     * causes no renewal, which would only shorten the validity. */
    if (saved->ca_key.size == 0 || wall_now_ms() < saved->renew_ms) {
        return;
    }
    const uint64_t now_ms = wall_now_ms();

    saved->renew_ms = now_ms + RENEW_RETRY_MS;
    if (server_issue(daemon->config, daemon->trust.certified, &saved->ca_key, &certificate, &key,
                     &saved->error) != 0) {
        buffer_deinit(&certificate);
        buffer_deinit(&key);
        return;
    }
    buffer_deinit(&saved->certificate);
    buffer_deinit(&saved->key);
    saved->certificate = certificate;
    saved->key = key;
    if (daemon_auto_encrypt_apply(daemon, &saved->error) == 0) {
        saved->error.text[0] = '\0';
        saved->renew_ms = now_ms + PKI_SERVER_DAYS * UINT64_C(24) * 3600 * 1000 / 2;
        log_write(LOG_INFO, DAEMON_TLS_LOG, "issued a new certificate for this server: days=%d",
                  PKI_SERVER_DAYS);
    }
}

/* --- life cycle --- */

void daemon_auto_encrypt_take(struct daemon *daemon, const struct config *config,
                              struct buffer ca_key)
{
    struct daemon_auto_encrypt *saved = &daemon->auto_encrypt;
    struct errmsg err;

    saved->rpc_has_file = config->tls_rpc.cert_file != NULL;
    saved->https_has_file = config->tls_https.cert_file != NULL;
    buffer_deinit(&saved->ca_key);
    saved->ca_key = ca_key;
    if (daemon_auto_encrypt_apply(daemon, &err) != 0) {
        log_write(LOG_ERROR, DAEMON_TLS_LOG, "cannot use the certificates of auto_encrypt: %s",
                  err.text);
    }
    saved->renew_ms = 0; /* The CA may have changed. */
    daemon_auto_encrypt_tick(daemon);
}

void daemon_auto_encrypt_stop(struct daemon *daemon)
{
    buffer_deinit(&daemon->auto_encrypt.ca_key);
    buffer_deinit(&daemon->auto_encrypt.certificate);
    buffer_deinit(&daemon->auto_encrypt.key);
    buffer_deinit(&daemon->auto_encrypt.server_cas);
    buffer_deinit(&daemon->auto_encrypt.agent_cas);
}
