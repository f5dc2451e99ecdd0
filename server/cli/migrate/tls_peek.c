/* Reads a TLS server's certificate without trusting the server. */

#include "server/cli/migrate/tls_peek.h"

#include <openssl/ssl.h>

/* Keeps the certificate as soon as it arrives. With TLS 1.2, the handshake fails after that if the
 * server demands a client certificate. */
static int certificate_keep(X509_STORE_CTX *chain, void *context)
{
    X509 **out = context;

    X509_free(*out);
    *out = X509_dup(X509_STORE_CTX_get0_cert(chain));
    return 1;
}

X509 *tls_peek_certificate(int fd)
{
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    X509 *certificate = NULL;

    if (context == NULL) {
        return NULL;
    }
    SSL_CTX_set_cert_verify_callback(context, certificate_keep, (void *)&certificate);
    SSL *ssl = SSL_new(context);

    if (ssl != NULL && SSL_set_fd(ssl, fd) == 1) {
        (void)SSL_connect(ssl); /* Only the certificate matters. */
    }
    SSL_free(ssl);
    SSL_CTX_free(context);
    return certificate;
}
