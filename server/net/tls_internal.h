#ifndef SERVER_NET_TLS_INTERNAL_H
#define SERVER_NET_TLS_INTERNAL_H

/* What the files that implement tls.h share. */

#include <openssl/ssl.h>

#include "server/net/tls.h"

struct tls_context {
    SSL_CTX *ssl;
    X509_STORE *agents;                  /* The CAs of tls_context_accept_agents, or NULL. */
    const struct tls_context *check_cas; /* See tls_context_trust_for_checks. */
    bool builds_chain; /* The certificate's file has no intermediate CAs; see tls_build_chain. */
};

struct tls {
    SSL *ssl;
    BIO *in;               /* Encrypted input. Owned by `ssl`. */
    BIO *out;              /* Encrypted output. Owned by `ssl`. */
    X509_STORE *agents;    /* A reference to tls_context.agents in a server session, or NULL. */
    X509_STORE *check_cas; /* A reference to the CAs of tls_context.check_cas, or NULL. */
    bool agent;            /* The peer's certificate is signed by one of `agents`. */
    bool begun;            /* Some input has arrived. */
    /* The client sent plain HTTP, and the error response has not been sent yet. */
    bool spoken_to_in_http;
    bool offers_h2;
    bool offers_tickets;
    bool for_check; /* The session is from tls_check_new. */
    /* If this side must prove after the handshake that it has the pre-shared key (tls_prove), the
     * byte that it sends before that proof. Otherwise 0. */
    uint8_t mark;
    const struct tls_keys *keys;
    /* The identity under which a client offers its pre-shared key in the handshake. It is derived
     * from the key. */
    unsigned char identity[TLS_PROOF_BYTES];
    struct errmsg problem;
};

/* --- tls.c --- */

/* Sets `err` to `what`, `path` and OpenSSL's oldest error, and clears its errors. Returns -1. */
int tls_context_fail(struct errmsg *err, const char *what, const char *path);
/* Refuses to supply a key passphrase. OpenSSL's default would prompt on the terminal and block the
 * process. */
int tls_no_password(char *out, int size, int writing, void *context);

/* --- tls_keys.c --- */

/* Sends the proof that tls_prove has asked for. Returns UV_ENOMEM if it cannot be derived, and
 * otherwise as tls_write. */
int tls_send_proof(struct tls *tls);

#endif
