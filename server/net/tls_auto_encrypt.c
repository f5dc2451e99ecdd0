/* Exchanges the certificates of auto_encrypt, which are PEM text, with a TLS context. */

#include <limits.h>
#include <openssl/err.h>
#include <openssl/pem.h>

#include "server/net/tls_internal.h"

static BIO *pem_open(struct slice text)
{
    return text.size > 0 && text.size <= INT_MAX ? BIO_new_mem_buf(text.data, (int)text.size)
                                                 : NULL;
}

/* Adds the certificates in `pem` to `store` and returns their number. Damaged ones are skipped. */
static size_t store_add(X509_STORE *store, struct slice pem)
{
    BIO *in = pem_open(pem);
    size_t count = 0;

    while (in != NULL && BIO_eof(in) == 0) {
        X509 *certificate = PEM_read_bio_X509(in, NULL, tls_no_password, NULL);

        count += certificate != NULL && X509_STORE_add_cert(store, certificate) == 1;
        X509_free(certificate);
    }
    BIO_free(in);
    ERR_clear_error();
    return count;
}

/* Returns the remaining certificates of `in` as an owned list, or NULL if memory runs out. */
static STACK_OF(X509) * chain_read(BIO *in)
{
    STACK_OF(X509) *chain = sk_X509_new_null();
    X509 *next;

    while (chain != NULL && (next = PEM_read_bio_X509(in, NULL, tls_no_password, NULL)) != NULL) {
        if (sk_X509_push(chain, next) <= 0) {
            X509_free(next);
            sk_X509_pop_free(chain, X509_free);
            return NULL;
        }
    }
    ERR_clear_error(); /* OpenSSL reports the end of the text as an error. */
    return chain;
}

int tls_context_use(struct tls_context *context, struct slice certificate, struct slice key,
                    struct errmsg *err)
{
    BIO *certificate_in = pem_open(certificate), *key_in = pem_open(key);
    X509 *parsed = certificate_in == NULL
                       ? NULL
                       : PEM_read_bio_X509(certificate_in, NULL, tls_no_password, NULL);
    EVP_PKEY *pair =
        key_in == NULL ? NULL : PEM_read_bio_PrivateKey(key_in, NULL, tls_no_password, NULL);
    STACK_OF(X509) *chain = parsed == NULL ? NULL : chain_read(certificate_in);
    const bool good = chain != NULL && pair != NULL &&
                      SSL_CTX_use_cert_and_key(context->ssl, parsed, pair, chain, 1) == 1;

    if (good) {
        context->builds_chain = false;
    }
    sk_X509_pop_free(chain, X509_free);
    X509_free(parsed);
    EVP_PKEY_free(pair);
    BIO_free(certificate_in);
    BIO_free(key_in);
    return good ? 0 : tls_context_fail(err, "cannot use", "the issued certificate");
}

int tls_context_trust(struct tls_context *context, struct slice cas, struct errmsg *err)
{
    return store_add(SSL_CTX_get_cert_store(context->ssl), cas) > 0
               ? 0
               : errmsg_set(err, -1, "the server sent no CA certificate");
}

int tls_context_accept_agents(struct tls_context *context, struct slice cas, struct errmsg *err)
{
    X509_STORE *store = X509_STORE_new();

    if (store == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    (void)X509_STORE_set_flags(store, X509_V_FLAG_PARTIAL_CHAIN); /* Cannot fail. */
    (void)store_add(store, cas); /* An empty store accepts nobody. */
    X509_STORE_free(context->agents);
    context->agents = store;
    return 0;
}

void tls_context_write_authorities(const struct tls_context *context, struct buffer *out)
{
    STACK_OF(X509) *all = X509_STORE_get1_all_certs(SSL_CTX_get_cert_store(context->ssl));
    BIO *pem = BIO_new(BIO_s_mem());
    char *text = NULL;

    out->failed |= all == NULL || pem == NULL;
    for (int i = 0; !out->failed && i < sk_X509_num(all); i++) {
        out->failed = PEM_write_bio_X509(pem, sk_X509_value(all, i)) != 1;
    }
    const long size = out->failed ? 0 : BIO_get_mem_data(pem, &text);

    buffer_append(out, text, (size_t)size);
    BIO_free(pem);
    sk_X509_pop_free(all, X509_free);
}
