/* Fuzzes a server's reply to a client agent's request for a certificate, and the installation of
 * the certificates in it. */

#include <assert.h>

#include "server/daemon/client_certificate.h"
#include "server/net/tls.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void install(const struct issued_certificate *issued)
{
    static struct buffer ca, key;
    struct tls_context *context;
    struct errmsg err;

    assert(ca.size > 0 || pki_ca_create("fuzz", &ca, &key, &err) == 0);
    assert(tls_context_new(&(struct tls_options){.own_authorities = true}, &context, &err) == 0);
    (void)tls_context_trust(context, issued->server_cas, &err);
    (void)tls_context_accept_agents(context, issued->agent_cas, &err);
    /* The key is random, so no input has a certificate for it. */
    assert(tls_context_use(context, issued->certificate, buffer_slice(&key), &err) != 0);
    tls_context_free(context);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct certificate_reply reply;

    if (certificate_reply_parse(slice_from((const char *)data, size), &reply)) {
        if (reply.error.size == 0) {
            install(&reply.issued);
        }
        certificate_reply_deinit(&reply);
    }
    return 0;
}
