#ifndef SERVER_NET_TLS_H
#define SERVER_NET_TLS_H

/* TLS 1.2 and 1.3 on memory buffers, without any socket I/O. Callers create a session here and pass
 * it to stream_secure (stream.h), which does the rest. Only stream.c uses the last section of this
 * header. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

/* The CAs, certificate and settings for TLS sessions. Creating a context takes milliseconds, so
 * reuse it. */
struct tls_context;
struct tls; /* The TLS session of one connection. */

/* Options for tls_context_new. The files are in PEM format, and each pointer may be NULL. */
struct tls_options {
    const char *ca_file; /* File with the trusted CAs. */
    /* A directory in which every file, at any depth, is a trusted CA. If both this field and
     * ca_file are NULL, the system's CAs are used. */
    const char *ca_directory;
    /* This side's certificate chain. A server needs one, and a client may be asked for one. */
    const char *certificate_file;
    const char *key_file;
    /* Comma-separated TLS 1.2 cipher suites under Go's names, or NULL for the defaults. */
    const char *cipher_suites;
    bool only_1_3;
    /* Never use the system's CAs, and limit the default suites to ECDHE with AEAD. */
    bool own_authorities;
};

/* Loads the files and creates a context, to be freed with tls_context_free. Returns 0, or -1 with
 * `err` if a file or cipher suite cannot be used or memory runs out. */
int tls_context_new(const struct tls_options *options, struct tls_context **out,
                    struct errmsg *err);
/* Moves the settings of `from` into `context` and frees `from`. Pointers to `context` stay valid,
 * and only new sessions use the new settings. */
void tls_context_replace(struct tls_context *context, struct tls_context *from);
/* Makes the sessions of tls_check_new also trust the CAs of `cas`. No other session does. `cas` may
 * be NULL, and is borrowed until the next call or the last such session has been created. */
void tls_context_trust_for_checks(struct tls_context *context, const struct tls_context *cas);
/* Frees the context. Existing sessions are not affected. Accepts NULL. */
void tls_context_free(struct tls_context *context);

/* --- certificates of auto_encrypt. The arguments are PEM text and are borrowed for the call. Only
 * new sessions are affected. The functions return 0, or -1 with `err` set. --- */

/* Replaces this side's certificate and key. Intermediate CAs may follow the certificate. */
int tls_context_use(struct tls_context *context, struct slice certificate, struct slice key,
                    struct errmsg *err);
/* Adds trusted CAs. Fails if `cas` holds none. */
int tls_context_trust(struct tls_context *context, struct slice cas, struct errmsg *err);
/* Sets the CAs that are trusted for the certificates of incoming connections only. Any agent can
 * obtain such a certificate, so the names in it mean nothing to tls_peer_is. */
int tls_context_accept_agents(struct tls_context *context, struct slice cas, struct errmsg *err);
/* Appends the configured CAs to `out`. Sets out->failed if memory runs out. */
void tls_context_write_authorities(const struct tls_context *context, struct buffer *out);

/* --- properties and sessions --- */

struct tls_validity {
    int64_t seconds_left; /* negative after the expiry; INT64_MAX if there is no certificate */
    int64_t lifetime_s;   /* the length of the whole period of validity */
    bool not_yet_valid;
};
/* Returns the validity of the context's own certificate, or of its CA if `ca` is true. That is the
 * trusted CA that has signed the own certificate. Among several such CAs, or if there is none, the
 * one that expires last counts. Accepts NULL. */
struct tls_validity tls_context_validity(const struct tls_context *context, bool ca);
/* Returns true if the context has a certificate of its own, which a server needs. Accepts NULL. */
bool tls_context_has_certificate(const struct tls_context *context);
/* Returns true if the context has a certificate that is valid for this host name. */
bool tls_context_is_for(const struct tls_context *context, const char *name);

/* Creates a client session, or returns NULL if memory runs out. `server_name` is the host name or
 * IP address that the server's certificate must match, and NULL accepts any name. A host name is
 * also sent as SNI. `skip_verify` disables all certificate checks. The context may be freed before
 * the session. */
struct tls *tls_client_new(struct tls_context *context, const char *server_name, bool skip_verify);
/* Like tls_client_new, for a health check or a request to Patroni. It also accepts the certificates
 * that Go accepts and OpenSSL does not, so agents must not use it for each other. `server_name` is
 * not NULL, and may end with a dot. */
struct tls *tls_check_new(struct tls_context *context, const char *server_name, bool skip_verify);
/* Whether a server ignores, requests or requires a client certificate. TLS_CALLERS_UNCHECKED
 * requests one, but completes the handshake even if it is invalid, which tls_peer_is then shows. */
enum tls_callers {
    TLS_CALLERS_ANY,
    TLS_CALLERS_REQUESTED,
    TLS_CALLERS_VERIFIED,
    TLS_CALLERS_UNCHECKED
};
/* Creates a server session, or returns NULL if memory runs out. The context may be freed before the
 * session. */
struct tls *tls_server_new(struct tls_context *context, enum tls_callers callers);
/* Returns true if the peer has presented a certificate that is signed by a trusted CA and matches
 * the host name `name`. A NULL `name` accepts any name. Returns false if `tls` is NULL. */
bool tls_peer_is(const struct tls *tls, const char *name);
/* Returns true if tls_peer_is holds for a host name that consists of `prefix`, one label and
 * `suffix`, such as "server.", "dc2" and ".consul". */
bool tls_peer_is_between(const struct tls *tls, const char *prefix, const char *suffix);
/* Returns true if the peer's certificate is trusted only through tls_context_accept_agents. Accepts
 * NULL. */
bool tls_peer_is_agent(const struct tls *tls);
/* Makes a new session negotiate HTTP/2 through ALPN (RFC 7301). A client offers only HTTP/2. A
 * server prefers it, and also accepts clients that do not offer it. If memory runs out, HTTP/2 is
 * not negotiated. */
void tls_offer_h2(struct tls *tls);
/* Makes a new server session accept and issue tickets, with which a client can resume it for a
 * short time (tls_ticket.h). A client for which tls_peer_is_agent holds gets none. */
void tls_offer_tickets(struct tls *tls);
/* Returns true if the handshake has selected HTTP/2. */
bool tls_is_h2(const struct tls *tls);
/* Frees a session that has not been passed to a stream. Accepts NULL. */
void tls_session_free(struct tls *tls);

/* --- pre-shared keys --- */

struct tls_keys {
    void *context;
    /* Returns the key at `position`, or an empty slice after the last one. This side uses the first
     * key, and accepts all of them. */
    struct slice (*at)(void *context, size_t position);
};

/* Creates a TLS 1.3 session in which both sides authenticate with a pre-shared key instead of
 * certificates (RFC 8446, section 2.2). `connects` selects the client side. `context` must trust no
 * CA. `keys` is borrowed until the handshake ends. Returns NULL if memory runs out. */
struct tls *tls_keyed_new(struct tls_context *context, const struct tls_keys *keys, bool connects);

enum { TLS_PROOF_BYTES = 32 };
/* Makes a session that authenticates with certificates also prove that this side has the first of
 * the pre-shared `keys`. Directly after the handshake, the session sends the byte `mark`, followed
 * by the proof. The proof is derived from a secret of this session (RFC 5705), so it cannot be
 * replayed in another one. `keys` is borrowed until the handshake ends. */
void tls_prove(struct tls *tls, uint8_t mark, const struct tls_keys *keys);
/* Returns true if `proof` was made by tls_prove for this session with one of `keys`. */
bool tls_proof_valid(const struct tls *tls, const struct tls_keys *keys,
                     const char proof[TLS_PROOF_BYTES]);

/* --- for stream.c --- */

/* Advances the handshake. Returns 0 when it is complete, UV_EAGAIN if more input is needed, or
 * another error code if it failed (see tls_problem for UV_EPROTO). */
int tls_shake_hands(struct tls *tls);
/* Buffers a copy of bytes that were read from the socket. Returns 0, UV_ENOMEM, or UV_EPROTO if the
 * peer responded in plain HTTP. */
int tls_put(struct tls *tls, const char *bytes, size_t size);
/* Returns true if input is buffered, so that tls_read may succeed without another tls_put. */
bool tls_holds_input(const struct tls *tls);
/* Decrypts up to `size` bytes into `to` and returns their number. Returns UV_EAGAIN if more input
 * is needed, UV_EOF after the peer's close_notify, or UV_EPROTO on error. */
ssize_t tls_read(struct tls *tls, char *to, size_t size);
/* Encrypts all `size` bytes for tls_take_output. Returns 0 or UV_EPROTO. */
int tls_write(struct tls *tls, const char *bytes, size_t size);
/* Queues a close_notify alert, which tells the peer that no more data follows. */
void tls_end(struct tls *tls);
/* Appends the pending encrypted output to `cipher`. Call it after any function above that may
 * produce output. */
void tls_take_output(struct tls *tls, struct buffer *cipher);
/* Describes the last UV_EPROTO error, in Go's wording where Go has an equivalent. The string is
 * valid until tls_session_free. */
const char *tls_problem(const struct tls *tls);

#endif
