/* Implements TLS sessions with pre-shared keys, and proofs that a peer has such a key. A separate
 * key is derived for each purpose with HMAC-SHA-256. */

#include <openssl/hmac.h>
#include <uv.h>

#include "server/net/tls_internal.h"

#define TLS_USE_IDENTITY SLICE_LITERAL("proconsul key identity")
#define TLS_USE_SESSION SLICE_LITERAL("proconsul pre-shared key")

static bool key_derive(struct slice key, struct slice use, unsigned char out[TLS_PROOF_BYTES])
{
    return key.size > 0 && HMAC(EVP_sha256(), key.data, (int)key.size,
                                (const unsigned char *)use.data, use.size, out, NULL) != NULL;
}

/* Searches for the key that yields `derived` when it is derived for the purpose `use`. Returns that
 * key, or an empty slice if none matches. */
static struct slice key_find(const struct tls_keys *keys, struct slice use, const void *derived)
{
    unsigned char ours[TLS_PROOF_BYTES];
    struct slice key;

    for (size_t i = 0; key_derive(key = keys->at(keys->context, i), use, ours); i++) {
        if (CRYPTO_memcmp(ours, derived, sizeof(ours)) == 0) {
            return key;
        }
    }
    return SLICE_EMPTY;
}

/* Returns a new PSK session that the caller owns, or NULL if `key` is empty or memory runs out. */
static SSL_SESSION *key_session(SSL *ssl, struct slice key)
{
    static const unsigned char aes_128_gcm_sha256[] = {0x13, 0x01};
    unsigned char secret[TLS_PROOF_BYTES];
    SSL_SESSION *session = key_derive(key, TLS_USE_SESSION, secret) ? SSL_SESSION_new() : NULL;

    if (session != NULL &&
        (SSL_SESSION_set1_master_key(session, secret, sizeof(secret)) != 1 ||
         SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl, aes_128_gcm_sha256)) != 1 ||
         SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) != 1)) {
        SSL_SESSION_free(session);
        session = NULL;
    }
    return session;
}

static int key_on_offer(SSL *ssl, const EVP_MD *digest, const unsigned char **identity,
                        size_t *size, SSL_SESSION **session)
{
    struct tls *tls = SSL_get_app_data(ssl);
    const struct slice key = tls->keys->at(tls->keys->context, 0);

    /* Only one cipher suite is offered, so there is no need to check which digest OpenSSL asks
     * for. */
    (void)digest;
    *identity = tls->identity;
    *size = sizeof(tls->identity);
    *session = key_derive(key, TLS_USE_IDENTITY, tls->identity) ? key_session(ssl, key) : NULL;
    return *session != NULL;
}

static int key_on_offered(SSL *ssl, const unsigned char *identity, size_t size,
                          SSL_SESSION **session)
{
    const struct tls *tls = SSL_get_app_data(ssl);

    *session = size == TLS_PROOF_BYTES
                   ? key_session(ssl, key_find(tls->keys, TLS_USE_IDENTITY, identity))
                   : NULL;
    return *session != NULL;
}

/* A peer without the pre-shared key cannot fall back to certificates, because `context` has no
 * certificate and trusts no CA. */
struct tls *tls_keyed_new(struct tls_context *context, const struct tls_keys *keys, bool connects)
{
    struct tls *tls =
        connects ? tls_client_new(context, NULL, false) : tls_server_new(context, TLS_CALLERS_ANY);

    if (tls == NULL || SSL_set_min_proto_version(tls->ssl, TLS1_3_VERSION) != 1 ||
        SSL_set_ciphersuites(tls->ssl, "TLS_AES_128_GCM_SHA256") != 1) {
        tls_session_free(tls);
        return NULL;
    }
    tls->keys = keys;
    SSL_set_psk_use_session_callback(tls->ssl, key_on_offer);
    SSL_set_psk_find_session_callback(tls->ssl, key_on_offered);
    return tls;
}

/* Exports a secret that only the two ends of this session know (RFC 5705). */
static bool tls_export(const struct tls *tls, char out[TLS_PROOF_BYTES])
{
    static const char label[] = "EXPERIMENTAL proconsul key proof";

    return SSL_export_keying_material(tls->ssl, (unsigned char *)out, TLS_PROOF_BYTES, label,
                                      sizeof(label) - 1, NULL, 0, 0) == 1;
}

void tls_prove(struct tls *tls, uint8_t mark, const struct tls_keys *keys)
{
    tls->mark = mark;
    tls->keys = keys;
}

int tls_send_proof(struct tls *tls)
{
    unsigned char proof[1 + TLS_PROOF_BYTES] = {tls->mark};
    char bound[TLS_PROOF_BYTES];

    if (!tls_export(tls, bound) || !key_derive(tls->keys->at(tls->keys->context, 0),
                                               slice_from(bound, sizeof(bound)), proof + 1)) {
        return UV_ENOMEM;
    }
    return tls_write(tls, (const char *)proof, sizeof(proof));
}

bool tls_proof_valid(const struct tls *tls, const struct tls_keys *keys,
                     const char proof[TLS_PROOF_BYTES])
{
    char bound[TLS_PROOF_BYTES];

    return tls_export(tls, bound) &&
           key_find(keys, slice_from(bound, sizeof(bound)), proof).size > 0;
}
