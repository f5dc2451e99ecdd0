/* Adds the certificates of auto_encrypt to the TLS contexts. A reload creates new contexts from the
 * configured files, so the certificates are kept here and added again afterwards. */

#include "kv/util/macros.h"
#include "server/daemon/daemon_internal.h"

static bool keep(struct buffer *copy, struct slice pem)
{
    buffer_deinit(copy);
    buffer_append_slice(copy, pem);
    return !copy->failed;
}

int daemon_auto_encrypt_apply(struct daemon *daemon, struct errmsg *err)
{
    const struct daemon_auto_encrypt *saved = &daemon->auto_encrypt;
    struct tls_context *const contexts[] = {daemon->trust.certified, daemon->https.context};
    const bool files[] = {daemon->config->tls_rpc.cert_file != NULL,
                          daemon->config->tls_https.cert_file != NULL};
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

bool daemon_trust_agents(struct daemon *daemon, struct slice cas)
{
    struct errmsg err;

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

void daemon_auto_encrypt_stop(struct daemon *daemon)
{
    buffer_deinit(&daemon->auto_encrypt.certificate);
    buffer_deinit(&daemon->auto_encrypt.key);
    buffer_deinit(&daemon->auto_encrypt.server_cas);
    buffer_deinit(&daemon->auto_encrypt.agent_cas);
}
